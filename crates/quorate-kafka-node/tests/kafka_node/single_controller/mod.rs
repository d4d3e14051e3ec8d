//! Tests of a single controller without a network: the order of its requests and outputs, large
//! responses to many observers, its registration, and SASL on its listeners and on outbound
//! connections.

pub mod fixture;
mod large_responses;
mod output_order;
mod registration;
mod request_order;
mod sasl_client;
mod sasl_listener;
