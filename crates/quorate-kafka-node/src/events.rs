//! Events of controllers and brokers for operators: fencing, topics, leaders, logins.
//!
//! Events are reported after the fact and need no reaction. Tools print them, and tests wait for
//! them.
//!
//! A node does not report the changes of the metadata that were committed before it started. Its
//! first images contain them.

use std::fmt;

use quorate_controller::BalancerEvent;
use quorate_controller::heartbeat::FenceReason;
use quorate_metadata::MetadataImage;
use quorate_metadata::shards::EjectionCause;
use quorate_node::events::NodeEvent;
use quorate_types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, TopicId};

use crate::audit::{AuditEvent, SuppressedLines};

/// An event of a controller or broker, or of the metadata that it has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KafkaEvent {
    /// An event that all nodes have.
    Node(NodeEvent),
    /// A broker registered.
    BrokerRegistered {
        /// The broker.
        broker: NodeId,
        /// Whether the broker is a worker.
        is_worker: bool,
        /// The broker's new epoch.
        epoch: BrokerEpoch,
    },
    /// A broker was unfenced: it may lead partitions.
    BrokerUnfenced {
        /// The broker.
        broker: NodeId,
        /// Whether the broker is a worker.
        is_worker: bool,
    },
    /// A broker was fenced: it leads no partitions.
    BrokerFenced {
        /// The broker.
        broker: NodeId,
        /// Whether the broker is a worker.
        is_worker: bool,
        /// Whether the broker is in a controlled shutdown.
        shutting_down: bool,
        /// Why the broker was fenced. The log does not record the reason, so only the controller
        /// that has fenced the broker knows it.
        reason: Option<FenceReason>,
    },
    /// The controller keeps shards away from a worker.
    WorkerEjected {
        /// The worker.
        worker: NodeId,
        /// Why.
        cause: EjectionCause,
    },
    /// A shard is quarantined because it crashes its owners. No worker receives the shard until the
    /// quarantine ends.
    ShardQuarantined {
        /// The shard's topic.
        topic: String,
        /// The shard's index.
        shard: i32,
    },
    /// The ejection of a worker has ended.
    WorkerReadmitted {
        /// The worker.
        worker: NodeId,
    },
    /// A broker's registration was removed.
    BrokerRemoved {
        /// The broker.
        broker: NodeId,
        /// Whether the broker is a worker.
        is_worker: bool,
    },
    /// A topic was created.
    TopicCreated {
        /// The topic's name.
        topic: String,
        /// The topic's id.
        id: TopicId,
        /// The number of its partitions.
        partitions: usize,
    },
    /// A topic was deleted.
    TopicDeleted {
        /// The topic's name.
        topic: String,
    },
    /// A partition has another leader.
    LeaderChanged {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// The leader before.
        from: Option<NodeId>,
        /// The leader now.
        to: Option<NodeId>,
        /// The epoch of the new leader.
        epoch: LeaderEpoch,
    },
    /// Too many leaders have changed to report each.
    LeadersChanged {
        /// The number of partitions.
        partitions: usize,
    },
    /// The balancer of this controller has started moves, or is unable to start moves.
    Balancer(BalancerEvent),
    /// This controller has handled an administrative request, or this controller or broker has
    /// denied a request.
    Audit(Box<AuditEvent>),
    /// This broker has denied more requests than it has reported.
    AuditSuppressed(SuppressedLines),
    /// A client failed to authenticate.
    LoginFailed {
        /// The listener.
        listener: String,
        /// The client's address.
        from: String,
        /// The reason.
        reason: String,
    },
    /// New metadata was published. This event follows the events that describe the individual
    /// changes.
    Published(Box<PublishedMetadata>),
}

/// Published metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedMetadata {
    /// The metadata.
    pub image: MetadataImage,
    /// The offset after the last record in the image.
    pub end: Offset,
}

impl From<NodeEvent> for KafkaEvent {
    fn from(event: NodeEvent) -> KafkaEvent {
        KafkaEvent::Node(event)
    }
}

fn role_name(is_worker: bool) -> &'static str {
    if is_worker { "worker" } else { "broker" }
}

fn format_node(id: Option<NodeId>) -> String {
    id.map_or_else(|| "none".into(), |id| id.to_string())
}

impl fmt::Display for KafkaEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KafkaEvent::Node(event) => event.fmt(f),
            KafkaEvent::BrokerRegistered { broker, is_worker, epoch } => {
                let role = role_name(*is_worker);
                write!(f, "{role} {broker} registered, {role} epoch {epoch}")
            }
            KafkaEvent::BrokerUnfenced { broker, is_worker } => {
                write!(f, "{} {broker} unfenced", role_name(*is_worker))
            }
            KafkaEvent::BrokerFenced { broker, is_worker, shutting_down, reason } => {
                write!(f, "{} {broker} fenced", role_name(*is_worker))?;
                match reason {
                    _ if *shutting_down => write!(f, " after its controlled shutdown"),
                    Some(reason) => write!(f, ": {reason}"),
                    None => Ok(()),
                }
            }
            KafkaEvent::WorkerEjected { worker, cause } => {
                write!(f, "worker {worker} ejected: {cause}")
            }
            KafkaEvent::ShardQuarantined { topic, shard } => {
                write!(f, "shard {topic}-{shard} quarantined: its workers die when they open it")
            }
            KafkaEvent::WorkerReadmitted { worker } => {
                write!(f, "worker {worker} is no longer ejected")
            }
            KafkaEvent::BrokerRemoved { broker, is_worker } => {
                write!(f, "{} {broker} unregistered", role_name(*is_worker))
            }

            KafkaEvent::TopicCreated { topic, partitions, .. } => {
                write!(f, "topic {topic} created, {partitions} partitions")
            }
            KafkaEvent::TopicDeleted { topic } => write!(f, "topic {topic} deleted"),
            KafkaEvent::LeaderChanged { topic, partition, from, to, epoch } => write!(
                f,
                "{topic}-{partition} led by {} (was {}), leader epoch {epoch}",
                format_node(*to),
                format_node(*from)
            ),
            KafkaEvent::LeadersChanged { partitions } => {
                write!(f, "{partitions} partitions have other leaders")
            }

            KafkaEvent::Balancer(event) => event.fmt(f),
            KafkaEvent::Audit(event) => event.fmt(f),
            KafkaEvent::AuditSuppressed(lines) => lines.fmt(f),
            KafkaEvent::LoginFailed { listener, from, reason } => {
                write!(f, "login from {from} on {listener} failed: {reason}")
            }

            KafkaEvent::Published(new) => write!(f, "metadata published up to {}", new.end),
        }
    }
}
