//! Tests of a single controller without a network: the order of its outputs, its registration, and
//! SASL on its listeners and on outbound connections.

mod fixture;
mod output_order;
mod registration;
mod sasl_client;
mod sasl_listener;
