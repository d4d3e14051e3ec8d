//! KRaft, Kafka's variant of the Raft consensus algorithm, as a state machine without
//! I/O.
//!
//! Raft lets a group of nodes elect a leader and agree on a log, even if a minority of the nodes
//! fails. Use this crate if you need a replicated log and want to provide the network, the disk and
//! the clock yourself. For a complete replicated service, use `quorate-service`.
//!
//! Start with [`StoredRaft`], which is one node on a [`RaftStorage`] of your choice. It does
//! everything that concerns the disk, so you only send its messages and tell it the time. Its
//! documentation has an example, and the guide `docs/raft.md` explains a whole program.
//!
//! Inside is [`Raft`], the state machine itself. Its peers can be controllers and brokers of Kafka
//! 4.0 to 4.4. It follows these Kafka Improvement Proposals (KIPs):
//!
//! - Elections and replication (KIP-595). A leader that has lost contact with the majority resigns,
//!   and *observers* follow the log without voting.
//! - Pre-vote (KIP-996): a node first asks whether it could win, so that a hopeless election does
//!   not depose the leader.
//! - Snapshots (KIP-630).
//! - Voter changes (KIP-853). A quorum whose voters can change is *dynamic*, and any other is
//!   *static*.
//!
//! The state machine reads no clock, socket, file or random source. You pass in the time, a seeded
//! random generator and [`RaftInput`]s, and you execute the [`RaftOutput`]s that come out.
//! [`Raft::deadline`] tells you when the next tick is due. The state machine reads only the offsets
//! of a [`RaftBatch`] and its *control records*, which Raft writes itself, for example for a new
//! leader. The payload is opaque, so this crate is independent of Kafka's wire format and metadata
//! records.
//!
//! # Raft and KRaft
//! KRaft follows Raft's safety rules, but uses different messages, because followers pull records
//! from the leader. The first table translates the terms. In the source comments, "Raft" cites the
//! extended version of the paper "In Search of an Understandable Consensus Algorithm", and
//! "Ongaro's thesis" cites "Consensus: Bridging Theory and Practice".
//!
//! | Raft | KRaft |
//! |---|---|
//! | term | epoch |
//! | index | offset; the end of a log is the offset after its last record |
//! | commit index | high watermark: the offset after the last committed record |
//! | AppendEntries | the response to a Fetch |
//! | the acknowledgement of AppendEntries | the offset of the next Fetch |
//! | heartbeat | an empty response to a Fetch |
//! | a new leader's first heartbeat | the request BeginQuorumEpoch, which the leader repeats while a voter does not fetch |
//! | no-op entry of a new leader | LeaderChange record |
//! | configuration, non-voting member | voter set, observer |
//!
//! These source files implement the rules:
//!
//! | Rules | File |
//! |---|---|
//! | votes, timeouts, denying votes while a leader works | `election.rs` |
//! | the timer of each role | `timer.rs` |
//! | roles and restarts | `role.rs` |
//! | epochs and leaders that peers report | `responses.rs`, `quorum_epoch.rs` |
//! | commits | `high_watermark.rs` |
//! | log matching and truncation | `log.rs`, `follower.rs` |
//! | voter changes | `membership.rs` |
//! | two processes with one id | `identity.rs` |
//! | snapshots | `snapshot.rs` |
//! | the driver's reports about its disk | `disk_reports.rs` |
//! | reads | `linearizable_reads.rs` |
//!
//! # How to drive it
//! The *driver* is your code that performs the I/O. It has the following duties.
//! [`StoredRaft`] performs those that concern the disk: 2, 3, 7, 8 and 9. Use [`Raft`] alone, with
//! all these duties, only if your disk operations must not block the thread that runs Raft.
//!
#![doc = include_str!("driver_duties.md")]
//!
//! Some outputs are only safe after a disk write. Raft withholds those outputs until the write is
//! durable, so the driver does not need to track these dependencies:
//!
//! | Output | What must be durable first |
//! |---|---|
//! | requests and responses with an epoch, granted votes | the election state with that epoch and vote |
//! | the fetch of a node that [can be a voter](Config::is_controller) | all records before the fetch offset |
//! | the fetch of any other node | earlier truncations and snapshot installations, but not the latest appends |
//! | the leader's high watermark | the records on a majority of the voters and on this node |
//! | a follower's high watermark | the records on this node |
//! | the response to a voter change with `ack_when_committed` | the record of the change on a majority of the voters |
//!
//! A fetch response with records is not withheld, so a follower may have the records on disk before
//! the leader does.
//!
//! Without a `StoredRaft`, take a snapshot in this order: sync the snapshot, pass
//! `RaftInput::SnapshotAdded`, delete the old records, and pass `RaftInput::LogStartMoved`. The
//! snapshot must contain the result of `Raft::version_and_voters_before`. At a restart, use
//! `LogSummary::after_snapshot`.
//!
//! # Invariants
//! - An epoch has at most one leader. A node never takes back a vote or returns to an earlier
//!   epoch, even after a restart. This invariant requires disks that keep their data. A dynamic
//!   quorum (KIP-853) detects a wiped disk by its new directory id, but a static quorum cannot; see
//!   [`Raft::abstain_until_caught_up`].
//! - Records below the high watermark are never truncated. A fetch response that demands such a
//!   truncation is refused, and so is a snapshot that ends below the high watermark.
//! - After a failed disk operation, the node stops voting and stops acknowledging records.
//! - A node has at most one fetch in flight across all peers, or one
//!   [window](Config::fetch_window) of fetches to its leader. Fetches that the node has abandoned,
//!   for example at a change of role, do not count.
//!
//! Assertions only check conditions that a bug in this crate would break. A bad message of a peer
//! is refused or dropped, and a late or repeated report of the driver is ignored. Only a failed
//! disk, or a report about the disk that cannot be true, stops the node with a [`FatalError`].
//!
//! # Logging
//! Each decision about a vote, an epoch, a truncation or the voter set is logged with its reason,
//! as a [`tracing`] event at the level `debug` with the target `quorate.quorum`. The fields `node`
//! and `epoch` identify the node that made the decision, and its epoch. Without a subscriber,
//! nothing is formatted or written.
//!
//! ```text
//! Follower -> Prospective: the fetch timeout has passed node=1 epoch=4
//! denied the pre-vote of epoch 4 to node 1: its log ends at 7@4, behind 9@4 here node=2 epoch=4
//! ```
//!
//! The target `quorate.requests` shows the progress of records at the same level: each fetched
//! range of offsets, and each new high watermark.
//!
//! # Differences from Kafka 4.2
//! - Only synced records count for the high watermark, also on the leader. A leader whose disk
//!   hangs resigns.
//! - Leaders have a lease: a follower that has recently received a response from the leader denies
//!   all votes, even to candidates with a higher epoch.
//! - If the leader's process is gone ([`RaftInput::PeerDown`]) or the leader has resigned, the
//!   followers start an election immediately instead of waiting for the fetch timeout.
//! - [`rpc::Request::TransferLeader`] makes the leader resign in favour of a voter that has
//!   replicated the leader's whole log.
//! - A response that arrives slowly ([`RaftInput::Receiving`]) postpones elections for a limited
//!   time.
//! - A slow disk ([`RaftInput::SlowDisk`]) and repeatedly failed campaigns lengthen the timeouts.
//! - Of two voters that send pre-votes at the same time, the voter with the larger id gives way.
//! - A voter can keep a [window](Config::fetch_window) of fetches pending, so that a commit under
//!   load takes about one round trip.
//! - If a fetch response contains a damaged batch, the valid batches before that batch are still
//!   used.
//! - Contradictory messages are ignored, whereas Kafka exits. A log without its [`ElectionState`],
//!   which Kafka keeps in the file `quorum-state`, is an error.
//! - A voter whose removal is not yet committed still stands for election, because it may be the
//!   only voter that can win.
//! - Before it changes the voters, the leader waits for a new fetch from a majority of the new
//!   voter set, which proves that they are running. Otherwise it refuses with
//!   `NOT_ENOUGH_REPLICAS`. Once the change is appended, the only possible error is
//!   `REQUEST_TIMED_OUT`; see [`rpc::VoterChangeResponse::is_refusal`].
//! - If a controller starts with the node id of a voter that is still running, the new controller
//!   does not replace that voter; see [`IdentityConflict`].
//!
//! # Cargo features
//! - `serde` implements `Serialize` and `Deserialize` for what a driver sends and stores: the
//!   messages in [`rpc`], [`RaftBatch`], [`ElectionState`] and [`DiskReplacement`]. Use a format
//!   with field names, such as CBOR. The fields that a later release adds are then safe to omit and
//!   to ignore. These forms are not Kafka's wire format, which `quorate-protocol` implements.
//! - `conformance` adds the test suite for a [`RaftStorage`].
//! - `test-util` adds `InMemoryCluster`, which runs a quorum of `StoredRaft`s in memory for tests.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod abstention;
mod config;
#[cfg(feature = "conformance")]
pub mod conformance;
mod describe_quorum;
mod disk_queue;
mod disk_replacement;
mod disk_reports;
mod election;
mod explain;
mod fetch_window;
mod follower;
mod high_watermark;
mod identity;
#[cfg(feature = "test-util")]
mod in_memory_cluster;
mod invariants;
mod io;
mod leader;
mod leader_search;
mod leader_state;
mod leader_transfer;
mod linearizable_reads;
mod log;
mod membership;
mod new_addresses;
mod peer_response;
mod pending_fetches;
mod persistent_state;
mod quorum_epoch;
mod raft;
mod request_manager;
mod responses;
mod role;
pub mod rpc;
mod slow_disks;
mod slow_links;
mod snapshot;
mod storage;
mod timer;
mod voter_change_errors;
mod voter_set_history;
mod votes;

pub use config::Config;
pub use disk_replacement::DiskReplacement;
pub use identity::IdentityConflict;
#[cfg(feature = "test-util")]
pub use in_memory_cluster::InMemoryCluster;
pub use io::{
    Destination, DiskOp, DiskSeq, FatalError, OutboundId, RaftAppendError, RaftBatch, RaftInput,
    RaftOutput, ReadId, RequestId, RpcError,
};
pub use membership::UpgradeError;
pub use new_addresses::WrongAddress;
pub use persistent_state::{ElectionState, LogSummary, PersistentState, PersistentStateError};
pub use raft::Raft;
pub use role::Role;
pub use storage::{
    CommittedData, ForeignMessage, LocalRaft, MemoryRaftStorage, RaftPayload, RaftStorage,
    RaftStorageError, StorageIdentity, StoredRaft, SurvivingLog, Survivors, SurvivorsError,
    migrate_storage,
};

/// Runs the code in the README and the documentation as doctests.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../../../docs/raft.md")]
    struct RaftPage;
}
