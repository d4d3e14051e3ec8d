//! The effects of a delta on the replicas of one broker.

use std::sync::Arc;

use quorate_types::{DirectoryId, NodeId};

use super::Delta;
use crate::{Partition, PartitionId, Topics};

/// The changes for the replicas of one broker. Each list is ordered by partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[doc(alias = "LocalReplicaChanges")]
pub struct LocalChanges {
    /// The replicas to delete, because the topic was deleted or the replica was moved.
    pub deletes: Vec<LocalDelete>,
    /// The changed partitions that the broker leads.
    pub leaders: Vec<LocalReplica>,
    /// The changed partitions that the broker follows or that have no leader.
    pub followers: Vec<LocalReplica>,
    /// The replicas that are new on this broker or were moved to another directory.
    pub directory_ids: Vec<(PartitionId, DirectoryId)>,
}

/// A replica to delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalDelete {
    /// The partition.
    pub id: PartitionId,
    /// The name of its topic.
    pub topic_name: Arc<str>,
}

/// A replica whose partition has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalReplica {
    /// The partition.
    pub id: PartitionId,
    /// The name of its topic.
    pub topic_name: Arc<str>,
    /// The new state of the partition.
    pub partition: Partition,
    /// Whether the leader epoch has changed. Then a leader starts its epoch, and a follower
    /// restarts fetching.
    pub has_new_leader_epoch: bool,
    /// Whether the replica is new on this broker.
    pub is_new_replica: bool,
}

impl LocalChanges {
    /// The [`leaders`](Self::leaders) that were elected by this delta.
    pub fn elected_leaders(&self) -> impl Iterator<Item = &LocalReplica> {
        self.leaders.iter().filter(|leader| leader.has_new_leader_epoch)
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.deletes.is_empty()
            && self.leaders.is_empty()
            && self.followers.is_empty()
            && self.directory_ids.is_empty()
    }

    pub(super) fn new(delta: &Delta, broker: NodeId) -> LocalChanges {
        let mut changes = LocalChanges::default();
        for change in delta.partitions() {
            let here = |partition: &Partition| partition.has_replica(broker);
            let before = change.before.as_ref().filter(|partition| here(partition));
            match change.after.filter(here) {
                Some(after) => {
                    let topic = topic_name(delta.after.topics(), change.key);
                    changes.add_replica(broker, change.key, topic, before, after);
                }
                None if before.is_some() => changes.deletes.push(LocalDelete {
                    id: change.key,
                    topic_name: topic_name(delta.before.topics(), change.key),
                }),
                None => {}
            }
        }
        changes.deletes.sort_unstable_by_key(|delete| delete.id);
        changes.leaders.sort_unstable_by_key(|leader| leader.id);
        changes.followers.sort_unstable_by_key(|follower| follower.id);
        changes.directory_ids.sort_unstable_by_key(|(id, _)| *id);
        changes
    }

    /// `before` is `None` if the broker had no replica of the partition.
    fn add_replica(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        topic: Arc<str>,
        before: Option<&Partition>,
        after: Partition,
    ) {
        let directory = after.directory(broker);
        if before.and_then(|before| before.directory(broker)) != directory {
            self.directory_ids.extend(directory.map(|directory| (id, directory)));
        }

        if before.is_some_and(|before| before.partition_epoch == after.partition_epoch) {
            return;
        }

        let leads = after.leader == Some(broker);
        let replica = LocalReplica {
            id,
            topic_name: topic,
            has_new_leader_epoch: before.is_none_or(|b| b.leader_epoch != after.leader_epoch),
            is_new_replica: before.is_none(),
            partition: after,
        };
        if leads {
            self.leaders.push(replica);
        } else {
            self.followers.push(replica);
        }
    }
}

fn topic_name(topics: &Topics, id: PartitionId) -> Arc<str> {
    topics.by_id(id.topic).map_or_else(|| Arc::from(""), |topic| topic.name().clone())
}
