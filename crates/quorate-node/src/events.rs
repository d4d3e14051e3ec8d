//! Events that all nodes report to operators: elections, snapshots, errors.
//!
//! They are reported after the fact and need no reaction. Tools print them, and tests wait for
//! them.

use std::fmt;
use std::time::Duration;

use quorate_types::{Epoch, NodeId, OffsetAndEpoch};
use tracing::{error, info, warn};

use crate::io::Address;
use crate::loggers::{CONNECTIONS, EVENTS, METADATA, QUORUM};

/// An event of any node. Nodes may have more events of their own
/// ([`Node::Event`](crate::io::Node::Event)).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// The quorum has a new leader or none, as this node knows it.
    QuorumLeader {
        /// The epoch.
        epoch: Epoch,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// This node is the active controller: it has applied everything before its epoch.
    Active {
        /// The epoch in which it is active.
        epoch: Epoch,
    },
    /// This node is no longer the active controller.
    Inactive,
    /// A voter has become silent; see
    /// [`VoterMetrics::is_silent`](crate::metrics::VoterMetrics::is_silent). The loss is reported
    /// once, and [`PeerBack`](Self::PeerBack) follows if the voter returns while this node still
    /// watches it.
    PeerLost {
        /// The voter.
        id: NodeId,
        /// Its address, if known.
        address: Option<Address>,
        /// The time since the last contact, or since this node began to expect one.
        silent_for: Duration,
        /// Whether requests to the voter get no response. Otherwise the voter responds but does not
        /// fetch.
        is_unreachable: bool,
    },
    /// A lost voter is in contact again.
    PeerBack {
        /// The voter.
        id: NodeId,
        /// How long it was silent.
        silent_for: Duration,
    },
    /// This voter has replaced its state with a snapshot: its own snapshot at startup, or the
    /// leader's.
    SnapshotLoaded {
        /// The id of the snapshot: its end offset and epoch.
        id: OffsetAndEpoch,
    },
    /// This node wrote a snapshot of its state.
    SnapshotWritten {
        /// The id of the snapshot: its end offset and epoch.
        id: OffsetAndEpoch,
    },
    /// A connection was rejected, delayed or closed.
    Connection {
        /// The listener.
        listener: String,
        /// The client's address.
        from: String,
        /// The kind of error.
        kind: ConnectionErrorKind,
        /// A description.
        what: String,
    },
    /// A problem that an operator should look at. The node continues.
    Warning(String),
    /// A request, a periodic task or a leader's bootstrap failed because of a bug in quorate or in
    /// code that it runs: it panicked or produced an invalid record. The node continues.
    Fault(String),
}

/// The kinds of connection errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionErrorKind {
    /// The length of a request is invalid or exceeds the limit.
    InvalidLength,
    /// A request is invalid or not supported.
    InvalidRequest,
    /// The TLS handshake failed.
    Tls,
    /// There are too many connections, or they arrive too fast.
    TooManyConnections,
    /// The connections use too much memory.
    MemoryLimit,
}

impl NodeEvent {
    /// Logs this event with its level, its target and its fields, which are the same for every kind
    /// of node. `text` is the message, such as the event after the name of the node.
    pub fn log(&self, text: impl fmt::Display) {
        match self {
            NodeEvent::QuorumLeader { epoch, leader } => info!(
                target: QUORUM, event = "quorum_leader",
                epoch = epoch.0,
                leader = NodeId::to_wire(*leader),
                "{text}"
            ),
            NodeEvent::Active { epoch } => {
                info!(target: QUORUM, event = "active", epoch = epoch.0, "{text}")
            }
            NodeEvent::Inactive => info!(target: QUORUM, event = "inactive", "{text}"),
            NodeEvent::PeerLost { id, .. } => {
                warn!(target: QUORUM, event = "peer_lost", voter = id.0, "{text}")
            }
            NodeEvent::PeerBack { id, .. } => {
                info!(target: QUORUM, event = "peer_back", voter = id.0, "{text}")
            }

            NodeEvent::Connection { listener, from, kind, .. } => {
                let listener = listener.as_str();
                let from = from.as_str();
                match kind {
                    ConnectionErrorKind::TooManyConnections => {
                        warn!(target: CONNECTIONS, event = "connection_limit", listener, from, "{text}");
                    }
                    ConnectionErrorKind::MemoryLimit => {
                        warn!(target: CONNECTIONS, event = "memory_limit", listener, from, "{text}")
                    }
                    ConnectionErrorKind::InvalidLength => {
                        info!(target: CONNECTIONS, event = "bad_length", listener, from, "{text}")
                    }
                    ConnectionErrorKind::InvalidRequest => {
                        info!(target: CONNECTIONS, event = "bad_request", listener, from, "{text}")
                    }
                    ConnectionErrorKind::Tls => {
                        info!(target: CONNECTIONS, event = "tls_failed", listener, from, "{text}")
                    }
                }
            }

            NodeEvent::Warning(_) => warn!(target: EVENTS, event = "warning", "{text}"),
            NodeEvent::Fault(_) => error!(target: EVENTS, event = "fault", "{text}"),
            _ => info!(target: METADATA, "{text}"),
        }
    }
}

impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeEvent::QuorumLeader { epoch, leader: Some(leader) } => {
                write!(f, "controller {leader} leads the quorum in epoch {epoch}")
            }
            NodeEvent::QuorumLeader { epoch, leader: None } => {
                write!(f, "the quorum has no leader in epoch {epoch}")
            }
            NodeEvent::Active { epoch } => write!(f, "active controller in epoch {epoch}"),
            NodeEvent::Inactive => write!(f, "not the active controller any more"),
            NodeEvent::PeerLost { id, address, silent_for, is_unreachable } => {
                let at =
                    address.as_ref().map(|address| format!(" at {address}")).unwrap_or_default();
                let seconds = silent_for.as_secs();
                if *is_unreachable {
                    write!(
                        f,
                        "voter {id} does not respond{at}, and has been silent for {seconds} s"
                    )
                } else {
                    write!(f, "voter {id}{at} has not fetched for {seconds} s; see its log")
                }
            }
            NodeEvent::PeerBack { id, silent_for } => {
                write!(f, "voter {id} is back after {} s", silent_for.as_secs())
            }
            NodeEvent::SnapshotLoaded { id } => write!(f, "snapshot {id} loaded"),
            NodeEvent::SnapshotWritten { id } => write!(f, "snapshot {id} written"),
            NodeEvent::Connection { listener, from, what, .. } => {
                write!(f, "connection from {from} on {listener} {what}")
            }
            NodeEvent::Warning(text) | NodeEvent::Fault(text) => f.write_str(text),
        }
    }
}
