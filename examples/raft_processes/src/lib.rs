//! Two programs that run in separate processes, with a transport and a storage of their own.
//!
//! - `failover` is a controller for replicated databases, built from the four crates.
//! - `numbers` replicates a set of numbers with `quorate-raft` alone.
//!
//! Both use [`storage`], [`transport`] and [`raft_node`]. [`processes`] starts and kills the nodes
//! on one machine.
//!
//! | File | Content |
//! |---|---|
//! | `failover/databases.rs` | the manager and the placer |
//! | `failover/controller.rs` | a `RaftController` on a voting Raft |
//! | `failover/broker.rs` | a `Loader` and a `Broker` on an observing Raft |
//! | `failover/elect.rs` | an operator's choice of a primary |
//! | `failover/data_directory.rs` | the id of a broker's disk, and the proof of its clean shutdown |
//! | `storage.rs` | `RaftStorage` on redb |
//! | `raft_node.rs`, `transport.rs` | Raft's driver on tokio |
//! | `warnings.rs` | the warnings about a wrong address or id, and about a lost majority |

pub mod encoding;
pub mod failover;
pub mod processes;
pub mod raft_node;
pub mod storage;
pub mod transport;
pub mod warnings;
