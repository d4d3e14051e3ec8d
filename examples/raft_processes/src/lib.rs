//! Two programs that run in separate processes, with a transport and a storage of their own.
//!
//! - `failover` is a controller for replicated databases, built from the four crates.
//! - `numbers` replicates a set of numbers with `quorate-raft` alone.
//!
//! Both use [`storage`], [`transport`] and [`raft_node`]. [`processes`] starts and kills the nodes
//! on one machine.

pub mod encoding;
pub mod failover;
pub mod processes;
pub mod raft_node;
pub mod storage;
pub mod transport;
pub mod warnings;
