//! A partition.

use quorate_types::{DirectoryId, LeaderEpoch, NodeId, PartitionEpoch, TopicId};
use smallvec::SmallVec;

/// A list of brokers. Up to four brokers need no allocation.
pub type NodeList = SmallVec<NodeId, 4>;

/// The directories of the replicas. Up to three directories need no allocation.
pub type DirectoryList = SmallVec<DirectoryId, 3>;

/// The id of a partition. A topic that is created again has another id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId {
    /// The topic.
    pub topic: TopicId,
    /// The index of the partition, from 0.
    pub index: i32,
}

/// Serializes a pair: the topic's id as text, and the index.
#[cfg(feature = "serde")]
impl serde_core::Serialize for PartitionId {
    fn serialize<S: serde_core::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.topic.to_string(), self.index).serialize(serializer)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde_core::Deserialize<'de> for PartitionId {
    fn deserialize<D: serde_core::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (topic, index) = <(String, i32)>::deserialize(deserializer)?;
        let topic = topic.parse().map_err(serde_core::de::Error::custom)?;
        Ok(PartitionId::new(TopicId(topic), index))
    }
}

impl PartitionId {
    /// Partition `index` of `topic`.
    pub fn new(topic: TopicId, index: i32) -> PartitionId {
        PartitionId { topic, index }
    }
}

impl std::fmt::Display for PartitionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

/// Whether the leader must still recover after an unclean election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum LeaderRecovery {
    /// The normal case.
    #[default]
    Recovered,
    /// The leader was elected uncleanly and has not finished its recovery.
    Recovering,
}

impl LeaderRecovery {
    /// The state with that number in records and requests.
    pub fn from_wire(code: i8) -> Option<LeaderRecovery> {
        match code {
            0 => Some(LeaderRecovery::Recovered),
            1 => Some(LeaderRecovery::Recovering),
            _ => None,
        }
    }

    /// The number in records and requests.
    pub fn to_wire(self) -> i8 {
        match self {
            LeaderRecovery::Recovered => 0,
            LeaderRecovery::Recovering => 1,
        }
    }
}

/// The state of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[doc(alias = "PartitionRegistration")]
pub struct Partition {
    /// The replicas. The first replica is the preferred leader.
    pub replicas: NodeList,
    /// The directories of the replicas, in the same order.
    pub directories: DirectoryList,
    /// The in-sync replicas.
    pub isr: NodeList,
    /// The replicas that a reassignment removes.
    pub removing: NodeList,
    /// The replicas that a reassignment adds.
    pub adding: NodeList,
    /// The eligible leader replicas: not in sync, but with all acknowledged records (KIP-966).
    pub elr: NodeList,
    /// The last known leader, which can be elected if ISR and ELR are empty.
    pub last_known_elr: NodeList,
    /// The leader.
    pub leader: Option<NodeId>,
    /// Whether the leader is still recovering.
    pub leader_recovery: LeaderRecovery,
    /// Increases with every election.
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change.
    pub partition_epoch: PartitionEpoch,
}

impl Partition {
    /// The first replica, which should lead the partition whenever it is in sync.
    pub fn preferred_leader(&self) -> Option<NodeId> {
        self.replicas.first().copied()
    }

    /// Whether the first replica is the current leader. Also true if the partition has neither
    /// replicas nor a leader.
    pub fn has_preferred_leader(&self) -> bool {
        self.leader == self.preferred_leader()
    }

    /// Whether a reassignment is pending.
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// The replicas that the partition has once its pending reassignment, if any, is complete.
    pub fn target_replicas(&self) -> NodeList {
        self.replicas.iter().copied().filter(|node| !self.removing.contains(node)).collect()
    }

    /// Whether the broker has a replica.
    pub fn has_replica(&self, broker: NodeId) -> bool {
        self.replicas.contains(&broker)
    }

    /// Whether the broker is in the ISR.
    pub fn is_in_isr(&self, broker: NodeId) -> bool {
        self.isr.contains(&broker)
    }

    /// Whether the broker is in the ELR.
    pub fn is_in_elr(&self, broker: NodeId) -> bool {
        self.elr.contains(&broker)
    }

    /// Whether nothing shows which replicas have the acknowledged records, because a recovery of
    /// the controllers may have lost changes of the partition. That lasts until the next election.
    ///
    /// A recovery stores this as [`LeaderRecovery::Recovering`] with an empty ISR, ELR and last
    /// known ELR. Older controllers and Kafka's find no replica to trust in that state either.
    pub fn has_unknown_isr(&self) -> bool {
        let is_empty = self.isr.is_empty() && self.elr.is_empty() && self.last_known_elr.is_empty();
        self.leader_recovery == LeaderRecovery::Recovering && is_empty && !self.replicas.is_empty()
    }

    /// Whether the last leader was elected uncleanly, and has not recovered.
    pub(super) fn is_after_unclean_election(&self) -> bool {
        self.leader_recovery == LeaderRecovery::Recovering && !self.has_unknown_isr()
    }

    /// Whether a reassignment is adding the replica on `node`, and that replica may still lack
    /// committed records, because it is in neither the ISR nor the ELR.
    pub fn is_unfinished_copy(&self, node: NodeId) -> bool {
        self.adding.contains(&node) && !self.is_in_isr(node) && !self.is_in_elr(node)
    }

    /// Whether the broker's replica has a new disk or has lost entries, and has had no leader to
    /// copy from since. Its directory is a [placeholder](DirectoryId::placeholder) meanwhile.
    pub fn is_presumed_empty(&self, broker: NodeId) -> bool {
        self.directory(broker).is_some_and(DirectoryId::is_placeholder)
    }

    /// The directory of the broker's replica.
    pub fn directory(&self, broker: NodeId) -> Option<DirectoryId> {
        let position = self.replicas.iter().position(|replica| *replica == broker)?;
        self.directories.get(position).copied()
    }
}

/// The list of the mapped values. For a list that needs no allocation this is faster than
/// `collect`, which checks the capacity and moves the list.
#[inline]
pub(super) fn map_to_list<A: Copy, B: Default, const N: usize>(
    values: &[A],
    map: impl Fn(A) -> B,
) -> SmallVec<B, N> {
    if values.len() > N {
        return values.iter().copied().map(map).collect();
    }
    let items = std::array::from_fn(|at| values.get(at).copied().map_or_else(B::default, &map));
    list_of_first(items, values.len())
}

/// The list of the first `count` items. A copy of a fixed size is faster than that of a slice.
#[inline]
pub(super) fn list_of_first<T, const N: usize>(items: [T; N], count: usize) -> SmallVec<T, N> {
    let mut list = SmallVec::from(items);
    list.truncate(count);
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapped_list_equals_a_collected_one_at_every_length() {
        let ids = [7, -1, 0, 3, 7, 9];
        for ids in (0..=ids.len()).map(|len| &ids[..len]) {
            let (mapped, collected): (NodeList, NodeList) =
                (map_to_list(ids, NodeId), ids.iter().copied().map(NodeId).collect());
            assert_eq!(mapped, collected);
        }
    }
}
