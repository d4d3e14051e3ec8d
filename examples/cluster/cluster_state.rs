//! The state of the cluster, from the events of its nodes.
//!
//! Every node publishes the same metadata, but at different times. The newest image counts as the
//! cluster's state, and comparing it with the previous image yields the changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate::{KafkaEvent, NodeEvent};
use quorate_metadata::{Delta, MetadataImage};
use quorate_types::{Epoch, NodeId, Offset};

use crate::nodes::ReportedEvent;

/// A change of the cluster.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// A controller has become active. `took` is how long the cluster had no active controller.
    Active { id: NodeId, epoch: Epoch, took: Duration },
    /// A broker has registered.
    Registered { broker: NodeId },
    /// A broker is unfenced.
    Unfenced { broker: NodeId },
    /// A broker is fenced. If it has crashed, `took` is the time since the crash.
    Fenced { broker: NodeId, took: Option<Duration> },
    /// A broker was shut down.
    ShutDown { broker: NodeId },
    /// A topic was created.
    Created { topic: String, partitions: usize },
    /// A topic was deleted.
    Deleted { topic: String },
    /// A partition has another leader.
    Leader { topic: String, partition: i32, from: Option<NodeId>, to: Option<NodeId> },
    /// A node has reported a warning.
    Warning { node: NodeId, text: String },
}

/// The known state of the cluster.
#[derive(Debug)]
pub struct ClusterState {
    active_controller: Option<(NodeId, Epoch)>,
    /// The highest epoch of the quorum, and its leader.
    quorum_leader: (Epoch, Option<NodeId>),
    /// Since when there has been no active controller.
    no_controller_since: Instant,
    killed_at: BTreeMap<NodeId, Instant>,
    /// The newest metadata, and the offset after its last record.
    image: MetadataImage,
    end: Offset,
}

impl ClusterState {
    /// The state at the start.
    pub fn new(started: Instant) -> ClusterState {
        ClusterState {
            active_controller: None,
            quorum_leader: (Epoch(0), None),
            no_controller_since: started,
            killed_at: BTreeMap::new(),
            image: MetadataImage::default(),
            end: Offset::ZERO,
        }
    }

    /// The active controller and its epoch.
    pub fn active_controller(&self) -> Option<(NodeId, Epoch)> {
        self.active_controller
    }

    /// The leader of the quorum, which may be a controller of another process.
    pub fn quorum_leader(&self) -> Option<NodeId> {
        self.quorum_leader.1
    }

    /// The newest metadata that a node has published.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Whether the broker is unfenced.
    pub fn is_unfenced(&self, broker: NodeId) -> bool {
        self.image.broker(broker).is_some_and(|broker| !broker.fenced)
    }

    /// Records that a node was stopped.
    pub fn on_node_killed(&mut self, at: Instant, node: NodeId) {
        self.killed_at.insert(node, at);
        if self.active_controller.is_some_and(|(id, _)| id == node) {
            self.active_controller = None;
            self.no_controller_since = at;
        }
    }

    /// Handles an event of a node. Returns the changes of the cluster.
    pub fn on_event(&mut self, reported: ReportedEvent) -> Vec<Change> {
        let ReportedEvent { at, node, event } = reported;
        match event {
            KafkaEvent::Node(NodeEvent::Active { epoch }) => {
                self.on_active(at, node, epoch).into_iter().collect()
            }
            KafkaEvent::Node(NodeEvent::Inactive) => {
                if self.active_controller.is_some_and(|(id, _)| id == node) {
                    self.active_controller = None;
                    self.no_controller_since = at;
                }
                Vec::new()
            }

            KafkaEvent::Node(NodeEvent::Warning(text)) => vec![Change::Warning { node, text }],
            KafkaEvent::Node(NodeEvent::QuorumLeader { epoch, leader }) => {
                if epoch >= self.quorum_leader.0 {
                    self.quorum_leader = (epoch, leader);
                }
                Vec::new()
            }

            // Several nodes publish the same records. Report each change only the first time.
            KafkaEvent::Published(new) if new.end > self.end => {
                let before = std::mem::replace(&mut self.image, new.image.clone());
                self.end = new.end;

                let delta = Delta::new(before, new.image);
                let mut changes = self.broker_changes(at, &delta);
                changes.extend(topic_changes(&delta));
                changes
            }
            _ => Vec::new(),
        }
    }

    fn on_active(&mut self, at: Instant, id: NodeId, epoch: Epoch) -> Option<Change> {
        if self.active_controller.is_some_and(|(_, known)| known >= epoch) {
            return None;
        }
        self.active_controller = Some((id, epoch));
        Some(Change::Active { id, epoch, took: at.duration_since(self.no_controller_since) })
    }

    fn broker_changes(&mut self, at: Instant, delta: &Delta) -> Vec<Change> {
        let mut changes = Vec::new();
        for change in delta.brokers() {
            let broker = change.key;
            let Some(after) = change.after else { continue };
            if change.before.is_none_or(|before| before.epoch != after.epoch) {
                changes.push(Change::Registered { broker });
            }

            let was_fenced = change.before.is_none_or(|before| before.fenced);
            if was_fenced == after.fenced {
                continue;
            }
            if !after.fenced {
                self.killed_at.remove(&broker);
                changes.push(Change::Unfenced { broker });
            } else if after.in_controlled_shutdown {
                changes.push(Change::ShutDown { broker });
            } else {
                let took = self.killed_at.remove(&broker).map(|killed| at.duration_since(killed));
                changes.push(Change::Fenced { broker, took });
            }
        }
        changes
    }
}

fn topic_changes(delta: &Delta) -> Vec<Change> {
    let mut changes = Vec::new();
    for topic in delta.topics_deleted() {
        changes.push(Change::Deleted { topic: topic.name().to_string() });
    }
    for topic in delta.topics_created() {
        let partitions = topic.partition_count();
        changes.push(Change::Created { topic: topic.name().to_string(), partitions });
    }

    for change in delta.leader_changes() {
        let Some(topic) = delta.after().topics().by_id(change.partition.topic) else { continue };
        changes.push(Change::Leader {
            topic: topic.name().to_string(),
            partition: change.partition.index,
            from: change.before,
            to: change.after,
        });
    }
    changes
}
