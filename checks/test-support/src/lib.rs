//! Clusters on real sockets, for the tests of several packages and for the benchmarks.
//!
//! This package is not published. The helpers for users are behind the feature `test-util` of
//! `quorate`.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // The helpers wait.

mod dataless_broker;
mod files;
mod ports;
mod tcp_quorum;

pub use dataless_broker::DatalessBroker;
pub use files::copy_directory;
#[cfg(target_os = "linux")]
pub use ports::bind_wildcard_on_loopback;
pub use ports::{PortRange, bind_free_port, free_port};
pub use tcp_quorum::*;
