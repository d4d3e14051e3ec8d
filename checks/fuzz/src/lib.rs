//! What the fuzz targets check. Each check panics if an input shows a bug.
//!
//! The checks are a library, so that lints and tests cover them without libFuzzer.
//! `docs/testing.md` says how to fuzz.

pub mod key_stores;
pub mod log;
pub mod rpc;
pub mod sasl;
pub mod settings;
