//! The metrics that all nodes have, with Kafka's names, and the means to define more.
//!
//! Each part of a node keeps its own counters. [`NodeMetrics`] is a copy of all values, made on
//! request ([`Node::metrics`](crate::io::Node::metrics)).
//!
//! [`NODE_METRICS`] is the table of the metrics, and [`write_metrics`] writes them in Prometheus'
//! text format.
//!
//! ```
//! use quorate_node::metrics::{NODE_METRICS, NodeMetrics, PrometheusText, write_metrics};
//! use quorate_types::Epoch;
//!
//! // A running node returns them from `Node::metrics`.
//! let mut metrics = NodeMetrics::default();
//! metrics.quorum.epoch = Epoch(3);
//! let mut text = PrometheusText::default();
//! write_metrics(&mut text, NODE_METRICS, &metrics);
//! assert!(String::from(text).contains("\nkafka_server_raftmetrics_current_epoch 3\n"));
//! ```

mod definitions;
mod histogram;
mod prometheus;
mod quorum;
mod requests;
mod windowed_stat;

use std::fmt;
use std::time::Duration;

use quorate_types::{Epoch, NodeId, Offset, OffsetAndEpoch, ReplicaKey, WallTime};

pub use self::definitions::{
    CERTIFICATE_METRICS, MetricDefinition, MetricValue, NODE_METRICS, count_to_f64, duration_to_ms,
    node_id_to_f64, offset_to_f64, write_metrics,
};
pub use self::histogram::Histogram;
pub use self::prometheus::{MetricKind, PrometheusText};
pub(crate) use self::quorum::QuorumCounts;
pub(crate) use self::requests::RequestCounts;
pub use self::requests::RequestMetrics;
pub use self::windowed_stat::WindowedStat;
use crate::io::Address;

/// The metrics of any node at one time.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct NodeMetrics {
    /// The time.
    pub timestamp: WallTime,
    /// The metrics of the quorum.
    pub quorum: QuorumMetrics,
    /// The metrics of snapshots.
    pub snapshots: SnapshotMetrics,
    /// The state of the storage.
    pub storage: StorageMetrics,
    /// The metrics of requests.
    pub requests: Vec<RequestMetrics>,
    /// The metrics of the event loop.
    pub event_loop: EventLoopMetrics,
}

/// The metrics of the event loop that drives a node.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct EventLoopMetrics {
    /// Its recent idle ratio.
    pub idle_ratio: Option<f64>,
    /// The recent maximum duration of one round in milliseconds. Inputs wait for the end of a
    /// round.
    pub longest_drive_ms: Option<f64>,
    /// The recent maximum time between two rounds in milliseconds.
    pub longest_round_ms: Option<f64>,
}

/// The metrics of snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SnapshotMetrics {
    /// The number of loaded snapshots.
    pub loaded_count: u64,
    /// The size of the last written snapshot; 0 if there is none.
    pub last_snapshot_bytes: u64,
    /// The time since the last snapshot was written, or since the start.
    pub last_snapshot_age: Duration,
}

/// The state of a node's log directory; see
/// [`StorageMonitor`](crate::storage_monitor::StorageMonitor).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct StorageMetrics {
    /// What is wrong with the storage, and a description that names the file.
    pub fault: Option<(StorageFault, String)>,
    /// The bytes that the node can still write, if that is known.
    pub available_bytes: Option<u64>,
    /// Whether the available bytes may not suffice for the next snapshot and some more records.
    pub is_nearly_full: bool,
    /// If the disk has been slow for several seconds, a clause that says how slow. A slow disk is
    /// not a fault.
    pub slow_disk: Option<String>,
    /// The time to write to the log and sync it. A node that is never a voter does not wait for the
    /// sync.
    pub sync_duration: Histogram,
}

/// What is wrong with a node's storage. It is displayed as the predicate of a sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StorageFault {
    /// No operation has returned for 5 s.
    Hanging,
    /// A file is missing, replaced or corrupt, or cannot be used.
    Damaged,
}

impl fmt::Display for StorageFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StorageFault::Hanging => "hangs",
            StorageFault::Damaged => "is damaged",
        })
    }
}

/// A recent duration in milliseconds; `None` without a recent value.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Latency {
    /// The average.
    pub average_ms: Option<f64>,
    /// The maximum.
    pub max_ms: Option<f64>,
}

/// The metrics of the quorum.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct QuorumMetrics {
    /// The state, with Kafka's name.
    pub state: &'static str,
    /// The leader, if this node leads a majority or its leader responds.
    pub leader: Option<NodeId>,
    /// The time since a leader has last responded to this node; `None` if none has yet.
    pub since_leader_response: Option<Duration>,
    /// The candidate that this node voted for: itself if it leads or campaigns.
    pub vote: Option<ReplicaKey>,
    /// The current epoch.
    pub epoch: Epoch,
    /// The high watermark, if known.
    pub high_watermark: Option<Offset>,
    /// The end of the log and the epoch of the last record.
    pub log_end: OffsetAndEpoch,
    /// All voters, in the order of their ids.
    pub voters: Vec<VoterMetrics>,
    /// Whether this node is ready, or why not.
    pub readiness: Readiness,
    /// Whether this node has no live leader, and a peer rejects its principal with
    /// `CLUSTER_AUTHORIZATION_FAILED`.
    pub is_unauthorized: bool,
    /// The requests that this node sends to voters.
    pub channel: ChannelMetrics,
    /// If a link to a peer is slow, a clause such as "responses from 10.0.0.1:9093 arrive at 310
    /// KB/s".
    pub slow_link: Option<String>,
    /// The number of observers, if this node leads.
    pub observer_count: Option<usize>,
    /// Whether a voter change is in progress, if this node leads.
    pub is_changing_voters: Option<bool>,
    /// Whether the configured voters are ignored because the log contains a voter set.
    pub ignores_static_voters: bool,
    /// The time from the append of a batch to its commit, divided by the number of records in the
    /// batch.
    pub commit_latency: Latency,
    /// The time from each append of this node as the leader to its commit.
    pub commit_duration: Histogram,
    /// The time from the start of a campaign until there is a leader.
    pub election_latency: Latency,
    /// Records fetched from a leader.
    pub fetched_per_second: f64,
    /// Records appended as the leader.
    pub appended_per_second: f64,
}

/// A voter as this node sees it.
///
/// The leader watches all voters, and a follower its leader. A voter without a live leader watches
/// all voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterMetrics {
    /// The voter.
    pub id: NodeId,
    /// Its address on the controllers' listener, if known.
    pub address: Option<Address>,
    /// The number of records by which the voter's log is shorter than the leader's. Only the leader
    /// knows the lag, after the voter's first fetch in the epoch.
    pub lag: Option<u64>,
    /// The time since the last contact, or since this node began to watch the voter if that is
    /// shorter. It is zero for this node, and `None` for a voter that this node does not watch.
    pub since_contact: Option<Duration>,
    /// Whether there has been no contact for 2.5 fetch timeouts (5 s by default), although one was
    /// expected.
    pub is_silent: bool,
    /// Whether the voter is silent and requests to its address get no response.
    pub is_unreachable: bool,
}

/// Whether a node can serve current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Readiness {
    /// The node does not lead a majority, and no leader has responded to it within the fetch
    /// timeout.
    #[default]
    NoLeader,
    /// The node has a live leader, but has not applied the committed records yet, or has fallen
    /// behind by five fetch timeouts (10 s by default).
    CatchingUp,
    /// The node has caught up and joins the voters, for example with a new disk, but its addition
    /// is not committed yet.
    Joining,
    /// The node is a controller of a static quorum, but lacks `controller.quorum.voters`. It
    /// follows the leader, but can never be elected.
    VotersUnknown,
    /// The node's own storage does not work. The node may still have a leader.
    Storage(StorageFault),
    /// The node leads, and so does a controller of another quorum with the same cluster id.
    SplitBrain,
    /// The node has a live leader and has caught up. It is a voter, or an observer that does not
    /// join by itself.
    Ready,
}

impl Readiness {
    /// Whether the node is [`Ready`](Self::Ready).
    pub fn is_ready(self) -> bool {
        self == Readiness::Ready
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Readiness::Storage(fault) => {
                return write!(
                    f,
                    "the storage of this node {fault}; its log names the file or the disk"
                );
            }
            Readiness::SplitBrain => {
                "split brain: another quorum with this cluster id has a leader too"
            }
            Readiness::NoLeader => "this node has no live leader",
            Readiness::CatchingUp => "this node has not caught up with the leader",
            Readiness::Joining => "this node is joining the voters and does not vote yet",
            Readiness::VotersUnknown => {
                "this controller knows no voters, so it cannot be elected; a static quorum needs \
                 controller.quorum.voters until its kraft.version is upgraded to 1"
            }
            Readiness::Ready => "this node has a leader and has caught up",
        })
    }
}

/// The traffic of outbound connections since the start: Kafka's `raft-channel-metrics`. Handshakes
/// and logins count, the overhead of TLS does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ChannelMetrics {
    /// The number of requests sent.
    pub(crate) request_count: u64,
    /// The number of responses received.
    pub(crate) response_count: u64,
    /// The size of the requests.
    pub(crate) outgoing_bytes: u64,
    /// The size of the responses.
    pub(crate) incoming_bytes: u64,
}

impl ChannelMetrics {
    /// The length before each frame, which the driver adds and removes.
    const PREFIX_BYTES: u64 = 4;

    pub(crate) fn record_request(&mut self, frame: &[u8]) {
        self.request_count += 1;
        self.outgoing_bytes += Self::PREFIX_BYTES + frame.len() as u64;
    }

    pub(crate) fn record_response(&mut self, frame: &[u8]) {
        self.response_count += 1;
        self.incoming_bytes += Self::PREFIX_BYTES + frame.len() as u64;
    }
}
