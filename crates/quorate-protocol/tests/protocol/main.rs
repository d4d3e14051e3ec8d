//! Frames, batches and snapshots, with bytes that Kafka wrote and with random input.

mod batch;
#[path = "../common/mod.rs"]
mod common;
mod frames;
mod large_responses;
mod own_transport;
mod properties;
mod snapshot;
