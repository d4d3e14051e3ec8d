//! Services on real sockets and files, and in the simulator.

mod addresses;
mod backup;
mod bootstrap;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod conformance;
mod faulty_services;
mod frozen_nodes;
mod large_values;
mod released_formats;
mod restored_tokens;
mod simulated_ticks;
mod simulation;
mod tls;
mod unknown_fields;
mod versions;
