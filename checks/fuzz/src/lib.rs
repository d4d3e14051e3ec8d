//! What the fuzz targets check. Each check panics if an input shows a bug.
//!
//! The checks are a library, so that lints and tests cover them without libFuzzer.
//! `docs/testing.md` says how to fuzz.

// Only the targets use it. `Cargo.toml` says why it is not optional.
use libfuzzer_sys as _;

pub mod key_stores;
pub mod log;
pub mod rpc;
pub mod sasl;
pub mod settings;
pub mod topic_backup;
