//! A Kafka broker that stores records, on the public API of `quorate`. `docs/broker.md` is the
//! guide.
//!
//! The library does membership, metadata and the rules of replication. This module does the
//! rest:
//!
//! | File | |
//! |---|---|
//! | `log.rs` | the file of a partition |
//! | `producers.rs` | duplicate detection |
//! | `partition.rs` | a replica in the terms of Kafka's requests |
//! | `replicas.rs` | all replicas: the storage that the library calls, and Fetch on both sides |
//! | `compression.rs` | the four codecs |
//! | `validation.rs` | the checks of a producer's batch |
//! | `produce.rs` | Produce |
//! | `requests.rs` | Fetch, ListOffsets, OffsetForLeaderEpoch, InitProducerId and FindCoordinator |
//! | `server.rs` | the start, and the tasks for connections and followers |
//!
//! The first four files use no sockets, tasks or clocks, so the simulator runs them too.
//!
//! The broker rejects requests for consumer groups and transactions. It has no retention and no
//! compaction either, so it cannot follow an Apache Kafka leader that has deleted records which
//! this broker has not copied yet. `checks/interop/intended-differences.md` lists all differences
//! from Kafka.

mod compression;
mod log;
mod partition;
mod produce;
mod producers;
mod replicas;
mod requests;
mod server;
#[cfg(test)]
mod tests;
mod validation;

pub use log::PartitionLog;
pub use partition::{AppendedBatch, KafkaReplica};
pub use replicas::Replicas;
pub use server::{start, start_with_capacity};
pub use validation::{TopicConfig, validate_batch};
