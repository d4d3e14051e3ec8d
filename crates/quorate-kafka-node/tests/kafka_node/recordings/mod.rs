//! Replays recordings of two stock Kafka 4.2.0 clusters against quorate's controllers. Brokers and
//! tools must get the same responses.
//!
//! `data/*-quorum.txt` contain a selection of the requests to the controllers' listeners, with
//! their responses. [`replay::Replay`] sends the requests, translates ids and offsets that differ
//! between clusters ([`translation`]), and compares the bytes.
//!
//! `data/states.txt` and `data/errors.txt` contain single requests with the errors of stock
//! controllers ([`cases`]).

mod cases;
mod dynamic_quorum;
mod error_text;
mod errors;
mod kafka_4_4;
mod peers;
mod recording;
mod replay;
mod setup;
mod states;
mod static_quorum;
mod translation;
