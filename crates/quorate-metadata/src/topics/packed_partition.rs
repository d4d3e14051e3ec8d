//! A partition in 44 bytes.
//!
//! The packed form has space for three replicas. ISR, ELRs and leader are positions among these
//! replicas. Partitions that need more (more replicas, a reassignment, an ELR member that is no
//! replica) are stored out of line. Only the move of a shard has a packed form, because a worker
//! can move thousands a second.

use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{LeaderEpoch, NodeId, PartitionEpoch};

use super::directory_interner::DirectoryInterner;
use super::partition::{list_of_first, map_to_list};
use super::partition_record::{SAME_LEADER, SAME_RECOVERY};
use super::radix_tree::set_bits;
use super::topic_indexes::{IndexedFields, ReplicaRole};
use super::{LeaderRecovery, NodeList, Partition, PartitionId, PartitionLeaderChange};

const MAX_REPLICAS: usize = 3;
/// The value of an unused replica, which is no valid id.
const NO_NODE: i32 = i32::MIN;

/// A partition of a topic, packed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PackedPartition {
    replicas: [i32; MAX_REPLICAS],
    directories: [u32; MAX_REPLICAS],
    leader_epoch: i32,
    partition_epoch: i32,
    /// The slot of the partition's topic.
    pub(super) topic_slot: u32,
    isr: ReplicaPositions,
    elr: ReplicaPositions,
    last_known_elr: ReplicaPositions,
    leader: ReplicaPosition,
    layout: PackedLayout,
}

/// The layout of a packed partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PackedLayout {
    Recovered,
    Recovering,
    /// The leader is recovered, the first replica is being removed, and the others are being added.
    Moving,
    /// Only the topic, the epochs and [`PackedPartition::has_elr`] are valid.
    OutOfLine,
}

/// The index of a replica plus one; 0 for none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReplicaPosition(u8);

/// Up to four positions of four bits each, starting with the lowest bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReplicaPositions(u16);

impl PackedPartition {
    /// Packs a partition. Returns `None` if it must be stored out of line.
    pub(super) fn pack(
        partition: &Partition,
        topic: u32,
        directories: &mut DirectoryInterner,
    ) -> Option<PackedPartition> {
        let count = partition.replicas.len();
        let paired = partition.directories.len() == count;
        let is_moving = partition.leader_recovery == LeaderRecovery::Recovered
            && partition.replicas.split_at_checked(1)
                == Some((&partition.removing, &partition.adding));
        if count > MAX_REPLICAS || !paired || (partition.is_reassigning() && !is_moving) {
            return None;
        }
        if partition.replicas.contains(&NodeId(NO_NODE)) {
            return None;
        }

        let mut packed = PackedPartition {
            layout: match partition.leader_recovery {
                LeaderRecovery::Recovered if is_moving => PackedLayout::Moving,
                LeaderRecovery::Recovered => PackedLayout::Recovered,
                LeaderRecovery::Recovering => PackedLayout::Recovering,
            },
            ..PackedPartition::out_of_line(partition, topic)
        };
        for (place, replica) in partition.replicas.iter().enumerate() {
            packed.replicas[place] = replica.0;
        }

        packed.isr = packed.positions(&partition.isr)?;
        packed.elr = packed.positions(&partition.elr)?;
        packed.last_known_elr = packed.positions(&partition.last_known_elr)?;
        packed.leader = match partition.leader {
            Some(leader) => packed.position(leader)?,
            None => ReplicaPosition(0),
        };

        // The directories come last, so that a partition that cannot be packed interns no
        // directory.
        for (place, directory) in partition.directories.iter().enumerate() {
            let broker = NodeId(packed.replicas[place]);
            packed.directories[place] = directories.assign_number(broker, *directory);
        }
        Some(packed)
    }

    /// The packed form of a partition that is stored out of line.
    pub(super) fn out_of_line(partition: &Partition, topic: u32) -> PackedPartition {
        PackedPartition {
            replicas: [NO_NODE; MAX_REPLICAS],
            directories: [0; MAX_REPLICAS],
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
            topic_slot: topic,
            isr: ReplicaPositions(0),
            // Only a flag, so that `clear_elr` need not change the stored partition.
            elr: ReplicaPositions(partition.has_elr().into()),
            last_known_elr: ReplicaPositions(0),
            leader: ReplicaPosition(0),
            layout: PackedLayout::OutOfLine,
        }
    }

    /// Unpacks the partition. Returns `None` if it is stored out of line.
    #[inline(always)]
    pub(super) fn unpack(&self, directories: &DirectoryInterner) -> Option<Partition> {
        let leader_recovery = match self.layout {
            PackedLayout::Recovered | PackedLayout::Moving => LeaderRecovery::Recovered,
            PackedLayout::Recovering => LeaderRecovery::Recovering,
            PackedLayout::OutOfLine => return None,
        };
        let replicas = self.replicas();
        let numbers = &self.directories[..replicas.len()];
        let mut partition = Partition {
            directories: map_to_list(numbers, |number| directories.get(number)),
            replicas: map_to_list(replicas, NodeId),
            isr: self.nodes_at(self.isr),
            removing: NodeList::new(),
            adding: NodeList::new(),
            elr: self.nodes_at(self.elr),
            last_known_elr: self.nodes_at(self.last_known_elr),
            leader: self.leader(),
            leader_recovery,
            leader_epoch: LeaderEpoch(self.leader_epoch),
            partition_epoch: PartitionEpoch(self.partition_epoch),
        };
        if self.layout == PackedLayout::Moving {
            partition.removing = map_to_list(&replicas[..1], NodeId);
            partition.adding = map_to_list(&replicas[1..], NodeId);
        }
        Some(partition)
    }

    /// The current state of a partition that is `stored` out of line. The stored form is older if
    /// the ELR has been [cleared](Self::clear_elr).
    pub(super) fn unpack_out_of_line(&self, stored: &Partition) -> Partition {
        let mut partition = stored.clone();
        partition.partition_epoch = PartitionEpoch(self.partition_epoch);
        if !self.has_elr() {
            partition.elr.clear();
            partition.last_known_elr.clear();
        }
        partition
    }

    /// Removes the ELR and the last known ELR. One record can do that to a million partitions, so
    /// nothing is unpacked, and a partition that is stored out of line is not copied.
    pub(super) fn clear_elr(&mut self, epoch_increment: i32) {
        self.elr = ReplicaPositions(0);
        self.last_known_elr = ReplicaPositions(0);
        self.partition_epoch = self.partition_epoch.wrapping_add(epoch_increment);
    }

    /// The partition after a change that does not affect the replicas and their directories.
    /// Computes the same result as [`Partition::merged`] without unpacking the partition. Returns
    /// `None` for other changes.
    pub(super) fn merged(&self, record: &PartitionChangeRecord) -> Option<PackedPartition> {
        let moves_replicas = record.replicas.is_some()
            || record.removing_replicas.is_some()
            || record.adding_replicas.is_some()
            || record.directories.is_some();
        if moves_replicas || self.is_out_of_line() {
            return None;
        }

        let mut packed = *self;
        if let Some(isr) = &record.isr {
            packed.isr = self.positions_of_ids(isr)?;
        }
        if let Some(elr) = &record.eligible_leader_replicas {
            packed.elr = self.positions_of_ids(elr)?;
        }
        if let Some(last_known) = &record.last_known_elr {
            packed.last_known_elr = self.positions_of_ids(last_known)?;
        }

        if record.leader != SAME_LEADER {
            packed.leader = match NodeId::from_wire(record.leader) {
                Some(leader) => self.position(leader)?,
                None => ReplicaPosition(0),
            };
            packed.leader_epoch = packed.leader_epoch.wrapping_add(1);
        }
        if record.leader_recovery_state != SAME_RECOVERY {
            packed.layout =
                match (LeaderRecovery::from_wire(record.leader_recovery_state)?, self.layout) {
                    (LeaderRecovery::Recovered, PackedLayout::Moving) => PackedLayout::Moving,
                    (LeaderRecovery::Recovering, PackedLayout::Moving) => return None,
                    (LeaderRecovery::Recovered, _) => PackedLayout::Recovered,
                    (LeaderRecovery::Recovering, _) => PackedLayout::Recovering,
                };
        }

        packed.partition_epoch = packed.partition_epoch.wrapping_add(1);
        Some(packed)
    }

    /// Whether the leaders differ. That is false if either partition is stored out of line.
    #[inline]
    pub(super) fn has_other_leader(&self, other: &PackedPartition) -> bool {
        !self.is_out_of_line() && !other.is_out_of_line() && self.leader() != other.leader()
    }

    /// The change of the leader since `before`, an earlier state of the same partition.
    pub(super) fn leader_change(
        &self,
        before: &PackedPartition,
        partition: PartitionId,
    ) -> PartitionLeaderChange {
        PartitionLeaderChange {
            partition,
            before: before.leader(),
            after: self.leader(),
            epoch: LeaderEpoch(self.leader_epoch),
            is_unclean: self.is_after_unclean_election() && !before.is_after_unclean_election(),
            is_from_elr: self.leader().is_some_and(|leader| before.is_in_elr(leader)),
        }
    }

    /// As [`Partition::is_after_unclean_election`].
    fn is_after_unclean_election(&self) -> bool {
        self.layout == PackedLayout::Recovering
            && (self.isr != ReplicaPositions(0) || self.has_elr() || self.replicas().is_empty())
    }

    /// The indexed data of the partition. Not valid if it is stored out of line.
    #[inline]
    pub(super) fn indexed_fields(&self) -> IndexedFields {
        let replicas = self.replicas();
        let mut roles = [(NodeId(NO_NODE), ReplicaRole::default()); 4];
        let mut count = 0;
        for (place, replica) in replicas.iter().enumerate() {
            // A record may contain a broker twice. Positions refer to the broker's first
            // occurrence.
            if !replicas[..place].contains(replica) {
                roles[count] = (NodeId(*replica), self.role_at(place));
                count += 1;
            }
        }

        IndexedFields {
            roles: list_of_first(roles, count),
            leaderless: self.is_leaderless(),
            not_preferred: !self.has_preferred_leader(),
            reassigning: self.layout == PackedLayout::Moving,
        }
    }

    /// The brokers whose roles differ in `after`, which has the same replicas, with both roles.
    #[inline]
    pub(super) fn role_changes(
        &self,
        after: &PackedPartition,
    ) -> impl Iterator<Item = (NodeId, [ReplicaRole; 2])> {
        let changed =
            (self.isr.mask() ^ after.isr.mask()) | (self.leader.bit() ^ after.leader.bit());
        set_bits(changed.into()).map(|place| {
            (NodeId(self.replicas[place]), [self.role_at(place), after.role_at(place)])
        })
    }

    pub(super) fn is_leaderless(&self) -> bool {
        self.leader == ReplicaPosition(0)
    }

    pub(super) fn has_preferred_leader(&self) -> bool {
        self.leader() == self.replicas().first().copied().map(NodeId)
    }

    #[inline]
    fn role_at(&self, place: usize) -> ReplicaRole {
        let has_place = |mask: u8| mask >> place & 1 == 1;
        ReplicaRole {
            has_replica: true,
            leads: has_place(self.leader.bit()),
            in_isr: has_place(self.isr.mask()),
        }
    }

    /// Whether the partition is stored out of line.
    pub(super) fn is_out_of_line(&self) -> bool {
        self.layout == PackedLayout::OutOfLine
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.node_at(self.leader)
    }

    pub(super) fn is_in_isr(&self, node: NodeId) -> bool {
        self.isr.mask() & self.mask_of(node) != 0
    }

    pub(super) fn is_in_elr(&self, node: NodeId) -> bool {
        self.elr.mask() & self.mask_of(node) != 0
    }

    pub(super) fn has_elr(&self) -> bool {
        self.elr != ReplicaPositions(0) || self.last_known_elr != ReplicaPositions(0)
    }

    /// Whether the node has a replica in the directory with that number.
    pub(super) fn has_replica_in_directory(&self, node: NodeId, number: u32) -> bool {
        let place = self.replicas().iter().position(|replica| *replica == node.0);
        place.is_some_and(|place| self.directories[place] == number)
    }

    fn replicas(&self) -> &[i32] {
        let count = self.replicas.iter().take_while(|replica| **replica != NO_NODE).count();
        &self.replicas[..count]
    }

    fn node_at(&self, position: ReplicaPosition) -> Option<NodeId> {
        let place = usize::from(position.0).checked_sub(1)?;
        self.replicas.get(place).copied().map(NodeId)
    }

    #[inline]
    fn nodes_at(&self, positions: ReplicaPositions) -> NodeList {
        let mut nodes = [NodeId(NO_NODE); ReplicaPositions::MAX];
        let mut count = 0;
        for node in positions.iter().filter_map(|position| self.node_at(position)) {
            nodes[count] = node;
            count += 1;
        }
        list_of_first(nodes, count)
    }

    /// A bit for each replica that is on this broker.
    #[inline]
    fn mask_of(&self, node: NodeId) -> u8 {
        let bit = |place: usize| u8::from(self.replicas[place] == node.0) << place;
        if node.0 == NO_NODE { 0 } else { (0..MAX_REPLICAS).map(bit).sum() }
    }

    #[inline]
    fn position(&self, node: NodeId) -> Option<ReplicaPosition> {
        let mask = self.mask_of(node);
        (mask != 0).then(|| ReplicaPosition(mask.trailing_zeros() as u8 + 1))
    }

    fn positions(&self, nodes: &[NodeId]) -> Option<ReplicaPositions> {
        self.collect_positions(nodes.iter().copied())
    }

    fn positions_of_ids(&self, nodes: &[i32]) -> Option<ReplicaPositions> {
        self.collect_positions(nodes.iter().copied().map(NodeId))
    }

    fn collect_positions(&self, nodes: impl Iterator<Item = NodeId>) -> Option<ReplicaPositions> {
        let mut positions = 0;
        for (place, node) in nodes.enumerate() {
            if place >= ReplicaPositions::MAX {
                return None;
            }
            positions |= u16::from(self.position(node)?.0) << (4 * place);
        }
        Some(ReplicaPositions(positions))
    }
}

impl ReplicaPosition {
    /// The bit of the replica at this position; 0 for none.
    #[inline]
    fn bit(self) -> u8 {
        (1u32 << (self.0 & 0xf) >> 1) as u8
    }
}

impl ReplicaPositions {
    const MAX: usize = 4;

    /// A bit for each of the replicas. Unlike a search, this has no branch that depends on their
    /// order, which is random.
    #[inline]
    fn mask(self) -> u8 {
        let bit = |index| ReplicaPosition((self.0 >> (4 * index)) as u8 & 0xf).bit();
        (0..ReplicaPositions::MAX).fold(0, |mask, index| mask | bit(index))
    }

    fn iter(self) -> impl Iterator<Item = ReplicaPosition> {
        (0..ReplicaPositions::MAX)
            .map(move |place| ReplicaPosition(((self.0 >> (4 * place)) & 0xf) as u8))
            .take_while(|position| position.0 != 0)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::DirectoryId;

    use super::*;
    use crate::DirectoryList;

    fn partition() -> Partition {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<NodeList>();
        Partition {
            replicas: nodes(&[5, 0, 7]),
            directories: vec![DirectoryId::LOST, DirectoryId::UNASSIGNED, DirectoryId::MIGRATING]
                .into(),
            isr: nodes(&[7, 5]),
            elr: nodes(&[0]),
            last_known_elr: nodes(&[5]),
            leader: Some(NodeId(7)),
            leader_recovery: LeaderRecovery::Recovering,
            leader_epoch: LeaderEpoch(3),
            partition_epoch: PartitionEpoch(-1),
            ..Partition::default()
        }
    }

    #[test]
    fn a_packed_partition_takes_44_bytes_even_as_an_option() {
        assert_eq!(size_of::<PackedPartition>(), 44);
        assert_eq!(size_of::<Option<PackedPartition>>(), 44);
    }

    #[test]
    fn packing_and_unpacking_restores_the_partition() {
        let mut directories = DirectoryInterner::default();
        let whole = partition();
        let leaderless = Partition { leader: None, isr: NodeList::new(), ..partition() };
        for partition in [whole, leaderless, Partition::default()] {
            let packed = PackedPartition::pack(&partition, 9, &mut directories).unwrap();
            assert_eq!(packed.unpack(&directories), Some(partition));
            assert_eq!(packed.topic_slot, 9);
        }
    }

    #[test]
    fn a_packed_partition_answers_queries_like_the_partition() {
        let mut directories = DirectoryInterner::default();
        let partition = partition();
        let packed = PackedPartition::pack(&partition, 0, &mut directories).unwrap();
        let lost = directories.number_of(DirectoryId::LOST).unwrap();
        for node in (0..9).map(NodeId) {
            assert_eq!(packed.is_in_isr(node), partition.is_in_isr(node), "{node}");
            assert_eq!(packed.is_in_elr(node), partition.is_in_elr(node), "{node}");
            let is_lost = partition.directory(node) == Some(DirectoryId::LOST);
            assert_eq!(packed.has_replica_in_directory(node, lost), is_lost, "{node}");
        }
        assert_eq!(packed.leader(), partition.leader);
        assert!(packed.has_elr());
    }

    #[test]
    fn partitions_that_do_not_fit_are_stored_out_of_line() {
        let nodes = |count: i32| (0..count).map(NodeId).collect::<NodeList>();
        let base = Partition {
            replicas: nodes(3),
            directories: DirectoryList::from([DirectoryId::MIGRATING; 3]),
            ..Partition::default()
        };
        let out_of_line = [
            Partition {
                replicas: nodes(4),
                directories: DirectoryList::from([DirectoryId::MIGRATING; 4]),
                ..base.clone()
            },
            Partition { adding: nodes(1), ..base.clone() },
            Partition { elr: NodeList::from([NodeId(9); 1]), ..base.clone() },
            Partition { isr: NodeList::from([NodeId(1); 5]), ..base.clone() },
            Partition { leader: Some(NodeId(9)), ..base.clone() },
            Partition { replicas: NodeList::from([NodeId(NO_NODE); 3]), ..base.clone() },
        ];
        let mut directories = DirectoryInterner::default();
        assert!(PackedPartition::pack(&base, 0, &mut directories).is_some());
        for partition in out_of_line {
            assert_eq!(
                PackedPartition::pack(&partition, 0, &mut directories),
                None,
                "{partition:?}"
            );
            assert!(PackedPartition::out_of_line(&partition, 0).is_out_of_line());
        }
    }
}
