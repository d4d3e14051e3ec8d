//! Examples of the quorate crates. Run one with `cargo run --example NAME`. Those without
//! `required-features` in `Cargo.toml` build faster with
//! `-p quorate-examples --no-default-features`.

// Only examples use these crates, but a dev-dependency cannot be optional.
#[cfg(feature = "blob-store")]
use ciborium as _;
#[cfg(feature = "cli")]
use quorate_cli as _;
#[cfg(feature = "service")]
use quorate_service as _;

pub mod broker;

// The store stays one program that a reader can copy. Its tests, `rolling_upgrade` and the
// benchmarks use it from here.
#[cfg(feature = "sharded-store")]
#[allow(dead_code, reason = "its commands do not run here")]
#[path = "sharded_store/main.rs"]
pub mod sharded_store;
