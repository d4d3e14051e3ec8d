//! Tests of a single controller without a network: the order of its outputs, large responses to
//! many observers, its registration, and SASL on its listeners and on outbound connections.

pub mod fixture;
mod large_responses;
mod output_order;
mod registration;
mod sasl_client;
mod sasl_listener;
