//! Frames, batches and snapshots, with bytes that Kafka wrote and with random input.

mod batch;
#[path = "../common/mod.rs"]
mod common;
mod frames;
mod properties;
mod snapshot;
