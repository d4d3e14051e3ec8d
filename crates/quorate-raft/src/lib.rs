//! The Raft log and high-watermark state machine of KRaft (KIP-595), without I/O.
//!
//! [`Raft`] is the state machine of one node. It supports elections with pre-vote (KIP-996) and
//! check-quorum, replication by Fetch with long polls, truncation, observers, snapshots (KIP-630) and
//! voter changes (KIP-853). Its peers can be controllers and brokers of Kafka 4.0 to 4.4.
//!
//! It reads no clock, socket, file or random source: the time and a seeded generator are arguments,
//! [`RaftInput`]s go in, [`RaftOutput`]s come out, and [`Raft::deadline`] is the time of the next tick. Of a
//! [`RaftBatch`] it reads only the bounds and the control records. The bytes are an opaque payload, so it
//! knows neither Kafka's wire format nor metadata records.
//!
//! # Raft and KRaft
//! The safety rules are those of Raft. The comments cite the extended version of the paper, "In
//! Search of an Understandable Consensus Algorithm", as "Raft", and "Consensus: Bridging Theory and
//! Practice" as "Ongaro's thesis". The messages differ, because the followers pull:
//!
//! | Raft | KRaft |
//! |---|---|
//! | term | epoch |
//! | index | offset; the end of a log is the offset after its last record |
//! | commit index | high watermark, which is an end too |
//! | AppendEntries | the response to a Fetch |
//! | its acknowledgement | the offset of the next Fetch |
//! | heartbeat | the response to a Fetch without records; BeginQuorumEpoch for a voter that does not fetch |
//! | no-op entry of a new leader | LeaderChange record |
//! | configuration, non-voting member | voter set, observer |
//!
//! | The rules of | are in |
//! |---|---|
//! | votes, timeouts, the leader's lease | `election.rs` |
//! | roles and restarts | `role.rs` |
//! | epochs and leaders that peers report | `responses.rs`, `quorum_epoch.rs` |
//! | commits | `high_watermark.rs` |
//! | log matching and truncation | `log.rs`, `follower.rs` |
//! | voter changes | `membership.rs` |
//! | two processes with one id | `identity.rs` |
//! | snapshots | `snapshot.rs` |
//! | reads | `linearizable_reads.rs` |
//!
//! # How to drive it
//! After each [`Raft::handle`] or [`Raft::append`] take all outputs with [`Raft::poll`] and execute them
//! in order. Report finished disk operations with [`RaftInput::Durable`]. Raft withholds outputs that depend
//! on the disk, so the driver does not have to:
//!
//! | Output | is withheld until this is durable |
//! |---|---|
//! | requests and responses with an epoch, granted votes | the election state with that epoch and vote |
//! | a fetch of a controller | all records before its offset |
//! | a fetch of a broker | earlier truncations and installed snapshots, and all but 63 appends |
//! | the leader's high watermark | the records on a majority of the voters and on this node |
//! | a follower's high watermark | the records on this node |
//! | the response to a voter change with `ack_when_committed` | its record on a majority of the voters |
//!
//! A fetch response with records is not withheld, so followers may have them on disk before the leader.
//!
//! # Invariants
//! - An epoch has at most one leader. Votes and epochs are never taken back, also not by a restart.
//!   This needs disks that keep their data: only a dynamic quorum recognizes an emptied one.
//! - Records below the high watermark are never truncated. A fetch response that requires it is a
//!   [`FatalError`]. A snapshot that ends below the high watermark is refused.
//! - After a failed disk operation the node does not vote or acknowledge records any more.
//! - At most one fetch of the current role is pending over all peers.
//!
//! Assertions check only what a bug in this crate can break. What a peer or a disk can cause is
//! refused, ignored, or reported as an error.
//!
//! # Logging
//! Each decision about a vote, an epoch, a truncation or the voters is a [`tracing`] event with its
//! reason, at the level `debug` and with the target `quorate.quorum`. The fields `node` and `epoch`
//! are those of the deciding node. Without a subscriber nothing is formatted or written.
//!
//! ```text
//! Follower -> Prospective: the fetch timeout has passed node=1 epoch=4
//! denied the pre-vote of epoch 4 to node 1: its log ends at 7@4, behind 9@4 here node=2 epoch=4
//! ```
//!
//! # Differences from Kafka 4.2
//! - Only synced records count for the high watermark, also on the leader. A leader whose disk hangs
//!   resigns.
//! - A leader that responds to its followers has a lease: they deny votes, also of larger epochs.
//! - If the process of the leader is gone ([`RaftInput::PeerDown`]) or the leader has resigned, its followers
//!   campaign at once instead of after the fetch timeout.
//! - [`rpc::Request::TransferLeader`] makes the leader resign in favour of a voter that has its whole log.
//! - Valid batches before a damaged one in a fetch response are used.
//! - Contradictory messages are ignored where Kafka ends its process. A missing `quorum-state` is an error.
//! - A voter that is removed by an uncommitted record continues to campaign, because it may be the only
//!   one that can win.
//! - A voter change is refused with `NOT_ENOUGH_REPLICAS` unless a majority of the new voter set fetches
//!   after the request has arrived. Once it is appended, its only error is `REQUEST_TIMED_OUT`; see
//!   [`rpc::VoterChangeResponse::is_refusal`].
//! - A controller does not take the place of a voter with its id while that voter runs; see
//!   [`IdentityConflict`].
//!
//! With the feature `test-util`, `InMemoryCluster` drives a quorum in memory for the tests of state machines.
//!
//! # Example
//! Three nodes in memory elect a leader and commit ten records:
//!
//! ```
//! use std::collections::{BTreeMap, VecDeque};
//! use quorate_raft::{
//!     RaftBatch, Config, Destination, DiskOp, RaftInput, RaftOutput, PersistentState, Raft, RequestId, Role,
//! };
//! use quorate_types::{MonoTime, NodeId, Offset, ReplicaKey, Rng, VoterSet};
//!
//! let voters = Some(VoterSet::of_ids([1, 2, 3]));
//! let state = PersistentState { static_voters: voters, ..PersistentState::default() };
//! let mut nodes: BTreeMap<NodeId, Raft<&str>> = BTreeMap::new();
//! for id in [1, 2, 3] {
//!     let config = Config::new(ReplicaKey::new(NodeId(id), None));
//!     let raft = Raft::new(config, state.clone(), Rng::new(id as u64), MonoTime::ZERO)?;
//!     nodes.insert(NodeId(id), raft);
//! }
//!
//! // The content of the disks: here all nodes share the leader's log.
//! let mut log: Vec<RaftBatch<&str>> = Vec::new();
//! let mut callers = BTreeMap::new();
//! let mut now = MonoTime::ZERO;
//! let mut appended = false;
//! let mut committed = BTreeMap::new();
//! while committed.values().filter(|end| **end == Offset(11)).count() < 3 {
//!     // The driver executes the outputs of all nodes. Without any it advances the time.
//!     let mut inputs: VecDeque<(NodeId, RaftInput<&str>)> = VecDeque::new();
//!     for (id, raft) in &mut nodes {
//!         while let Some(output) = raft.poll() {
//!             match output {
//!                 RaftOutput::Disk { seq, op } => {
//!                     match op {
//!                         DiskOp::AppendControl { base, epoch, records } => {
//!                             log.push(RaftBatch::control(base, epoch, records, ""));
//!                         }
//!                         DiskOp::Append(batches) if raft.role() == Role::Leader => {
//!                             log.extend(batches);
//!                         }
//!                         _ => {}
//!                     }
//!                     inputs.push_back((*id, RaftInput::Durable { upto: seq }));
//!                 }
//!                 RaftOutput::SendRequest { call, to: Destination::Node { id: to, .. }, body, .. } => {
//!                     let from = RequestId(callers.len() as u64);
//!                     callers.insert(from, (*id, call));
//!                     inputs.push_back((to, RaftInput::Request { from, body }));
//!                 }
//!                 RaftOutput::SendResponse { to, body } => {
//!                     let (caller, call) = callers[&to];
//!                     let read_log = |range: std::ops::Range<Offset>| {
//!                         log.iter().filter(|batch| range.contains(&batch.base)).cloned().collect()
//!                     };
//!                     let response = body.into_peer_response(read_log, |_| (0, "")).unwrap();
//!                     inputs.push_back((caller, RaftInput::Response { call, result: Ok(response) }));
//!                 }
//!                 RaftOutput::HighWatermark(end) => {
//!                     committed.insert(*id, end);
//!                 }
//!                 _ => {}
//!             }
//!         }
//!     }
//!
//!     for raft in nodes.values_mut() {
//!         if raft.role() == Role::Leader && !appended {
//!             appended = true;
//!             let (epoch, base) = (raft.epoch(), raft.log_end());
//!             raft.append(now, epoch, base, vec![RaftBatch::data(base, 10, epoch, "ten records")])?;
//!         }
//!     }
//!
//!     if inputs.is_empty() {
//!         now = nodes.values().filter_map(Raft::deadline).min().unwrap_or(now).max(now);
//!         inputs.extend(nodes.keys().map(|id| (*id, RaftInput::Tick)));
//!     }
//!     for (id, input) in inputs {
//!         if let Some(raft) = nodes.get_mut(&id) {
//!             raft.handle(now, input);
//!         }
//!     }
//! }
//! assert_eq!(nodes.values().filter(|raft| raft.role() == Role::Leader).count(), 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod config;
mod describe_quorum;
mod disk_queue;
mod disk_replacement;
mod election;
mod explain;
mod follower;
mod high_watermark;
mod identity;
#[cfg(feature = "test-util")]
mod in_memory_cluster;
mod io;
mod leader;
mod leader_search;
mod leader_state;
mod leader_transfer;
mod linearizable_reads;
mod log;
mod membership;
mod pending_fetches;
mod persistent_state;
mod quorum_epoch;
mod raft;
mod request_manager;
mod responses;
mod role;
pub mod rpc;
mod snapshot;
mod voter_change_errors;
mod voter_set_history;
mod votes;

pub use config::Config;
pub use disk_replacement::DiskReplacement;
pub use identity::IdentityConflict;
#[cfg(feature = "test-util")]
pub use in_memory_cluster::{ClusterEvent, InMemoryCluster};
pub use io::{
    Destination, DiskOp, DiskSeq, FatalError, OutboundId, RaftAppendError, RaftBatch, RaftInput,
    RaftOutput, ReadId, RequestId, RpcError,
};
pub use membership::UpgradeError;
pub use persistent_state::{ElectionState, LogSummary, PersistentState, PersistentStateError};
pub use raft::Raft;
pub use role::Role;

/// Runs the code in the README and the documentation as doctests.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../../../docs/raft.md")]
    struct RaftPage;
}
