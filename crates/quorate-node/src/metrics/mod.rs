//! The metrics that all nodes have, with Kafka's names, and the means to define more.
//!
//! Each part of a node keeps its own counters. [`NodeMetrics`] is a copy of all values, made on request
//! ([`Node::metrics`](crate::io::Node::metrics)).
//!
//! [`NODE_METRICS`] is the table of the metrics, and [`write_metrics`] writes them in Prometheus' text format.
//!
//! ```
//! use quorate_node::metrics::{NODE_METRICS, NodeMetrics, PrometheusText, QuorumMetrics, write_metrics};
//!
//! // A running node returns them from `Node::metrics`.
//! let quorum = QuorumMetrics { voter_count: 3, ..Default::default() };
//! let metrics = NodeMetrics { quorum, ..Default::default() };
//! let mut text = PrometheusText::default();
//! write_metrics(&mut text, NODE_METRICS, &metrics);
//! assert!(String::from(text).contains("\nkafka_server_raftmetrics_number_of_voters 3\n"));
//! ```

mod definitions;
mod prometheus;
mod quorum;
mod requests;
mod windowed_stat;

use std::time::Duration;

use quorate_types::{Epoch, NodeId, Offset, OffsetAndEpoch, ReplicaKey, WallTime};

pub use self::definitions::{
    MetricDefinition, MetricValue, NODE_METRICS, count_to_f64, duration_to_ms, node_id_to_f64,
    offset_to_f64, write_metrics,
};
pub use self::prometheus::{MetricKind, PrometheusText};
pub(crate) use self::quorum::QuorumCounts;
pub(crate) use self::requests::RequestCounts;
pub use self::requests::RequestMetrics;
pub use self::windowed_stat::WindowedStat;

/// The metrics of any node at one time.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NodeMetrics {
    /// The time.
    pub timestamp: WallTime,
    /// The metrics of the quorum.
    pub quorum: QuorumMetrics,
    /// The metrics of snapshots.
    pub snapshots: SnapshotMetrics,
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
    /// The recent maximum duration of one round in milliseconds. Inputs wait for the end of a round.
    pub longest_drive_ms: Option<f64>,
    /// The recent maximum time between two rounds in milliseconds.
    pub longest_round_ms: Option<f64>,
}

/// The metrics of snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotMetrics {
    /// The number of loaded snapshots.
    pub loaded_count: u64,
    /// The size of the last written snapshot; 0 if there is none.
    pub last_snapshot_bytes: u64,
    /// The time since then, or since the start.
    pub last_snapshot_age: Duration,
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
pub struct QuorumMetrics {
    /// The state, with Kafka's name.
    pub state: &'static str,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The candidate that it voted for: itself if it leads or campaigns.
    pub vote: Option<ReplicaKey>,
    /// The current epoch.
    pub epoch: Epoch,
    /// The high watermark, if known.
    pub high_watermark: Option<Offset>,
    /// The end of the log and the epoch of the last record.
    pub log_end: OffsetAndEpoch,
    /// The number of voters.
    pub voter_count: usize,
    /// The number of observers, if it leads.
    pub observer_count: Option<usize>,
    /// Whether a voter change is in progress, if it leads.
    pub is_changing_voters: Option<bool>,
    /// Whether the configured voters are ignored because the log contains a voter set.
    pub ignores_static_voters: bool,
    /// The time from the append of a batch to its commit, divided by its records.
    pub commit_latency: Latency,
    /// The time from the start of a campaign until there is a leader.
    pub election_latency: Latency,
    /// Records fetched from a leader.
    pub fetched_per_second: f64,
    /// Records appended as the leader.
    pub appended_per_second: f64,
}
