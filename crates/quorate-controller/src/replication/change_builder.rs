//! Builds the record of a partition change, if one is needed.
//!
//! The caller sets the changes in a [`PartitionChangeBuilder`]. [`PartitionChangeBuilder::build`]
//! completes them:
//!
//! 1. A reassignment completes if the added replicas are in sync. If it removes more replicas than
//!    it adds, all its targets must be in sync. It must not [leave too few](leaves_too_few) copies.
//! 2. With ELR on, members that leave an ISR below the minimum size join the ELR.
//! 3. A leader is elected. A leader from the ELR becomes the only member of the ISR, which may
//!    complete a reassignment, and clears the ELR if the minimum size is 1. An uncleanly elected
//!    leader also becomes the only member, and must recover before a reassignment can complete. If
//!    there was no leader before, unavailable members leave the ISR.
//! 4. If a replica is removed or has lost its entries, the leader epoch increases, which fences the
//!    earlier fetches of that replica.
//! 5. ELR and ISR are written if they differ. Without ELR an ISR never becomes empty.
//! 6. Before metadata.version 12 a smaller ISR increases the leader epoch.
//! 7. With ELR on, a partition that loses its leader records that replica as the last known leader.
//! 8. Directories, replicas and recovery state are written if they differ. Once there is a leader
//!    to copy from, no replica is presumed empty any more.
//!
//! The image increases the partition epoch with every record, and the leader epoch with every
//! record that names a leader.

use std::borrow::Cow;
use std::time::Duration;

use quorate_metadata::{
    DirectoryList, LeaderRecovery, MetadataVersion, NodeList, Partition, PartitionId,
};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{DirectoryId, NodeId, Uuid};

use super::election::{Election, LeaderCandidates, elect_leader};
use super::unclean_recovery::{Winner, can_lead_from_elr, collect_evidence, decide, is_returning};
use crate::partitions::active_brokers::{ActiveBrokers, default_directory};

/// The leader field of a record that does not change the leader.
pub(super) const LEADER_UNCHANGED: i32 = -2;

/// The settings that a change depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartitionChangeRules {
    /// The finalized metadata.version.
    pub metadata_version: MetadataVersion,
    /// Whether ELR is on.
    pub elr_enabled: bool,
    /// The ISR size at or above which the ELR is empty: the topic's `min.insync.replicas`. A leader
    /// with fewer replicas commits with all of them, and then none is left for the ELR.
    pub min_isr: usize,
    /// How a leader is elected.
    pub election: Election,
    /// How long an unclean recovery waits for replicas that are down.
    pub recovery_timeout: Duration,
}

impl PartitionChangeRules {
    /// The same rules with another kind of election.
    pub fn with_election(self, election: Election) -> PartitionChangeRules {
        PartitionChangeRules { election, ..self }
    }
}

/// Builds the record of a change of one partition.
#[derive(Debug, Clone)]
pub(super) struct PartitionChangeBuilder<'a> {
    id: PartitionId,
    partition: &'a Partition,
    target_isr: NodeList,
    target_elr: NodeList,
    target_replicas: Cow<'a, NodeList>,
    target_removing: Cow<'a, NodeList>,
    target_adding: Cow<'a, NodeList>,
    target_recovery_state: LeaderRecovery,
    unclean_shutdown_replica: Option<NodeId>,
    unclean_winner: Option<Winner>,
}

impl<'a> PartitionChangeBuilder<'a> {
    /// A builder without changes.
    #[inline(always)]
    pub fn new(id: PartitionId, partition: &'a Partition) -> PartitionChangeBuilder<'a> {
        PartitionChangeBuilder {
            id,
            partition,
            target_isr: NodeList::from(&partition.isr[..]),
            target_elr: NodeList::from(&partition.elr[..]),
            target_replicas: Cow::Borrowed(&partition.replicas),
            target_removing: Cow::Borrowed(&partition.removing),
            target_adding: Cow::Borrowed(&partition.adding),
            target_recovery_state: partition.leader_recovery,
            unclean_shutdown_replica: None,
            unclean_winner: None,
        }
    }

    /// The partition's id.
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// The new leader, if [`build`](Self::build) has elected one that may lack committed records.
    pub fn unclean_winner(&self) -> Option<Winner> {
        self.unclean_winner
    }

    /// The partition before the change.
    pub fn partition(&self) -> &'a Partition {
        self.partition
    }

    /// Sets the ISR.
    pub fn target_isr(mut self, isr: NodeList) -> Self {
        self.target_isr = isr;
        self
    }

    /// Removes `node` from the ISR.
    pub fn remove_from_isr(&mut self, node: NodeId) {
        self.target_isr.retain(|member| *member != node);
    }

    /// Removes `node` from the ISR after an unclean shutdown, so that it does not join the ELR.
    pub fn remove_after_unclean_shutdown(&mut self, node: NodeId) {
        self.unclean_shutdown_replica = Some(node);
        self.remove_from_isr(node);
    }

    /// Sets the recovery state of the leader.
    pub fn target_recovery_state(mut self, recovery: LeaderRecovery) -> Self {
        self.target_recovery_state = recovery;
        self
    }

    /// Sets the replicas, and those among them that are being removed and added.
    pub fn target_assignment(
        mut self,
        replicas: NodeList,
        removing: NodeList,
        adding: NodeList,
    ) -> Self {
        self.target_replicas = Cow::Owned(replicas);
        self.target_removing = Cow::Owned(removing);
        self.target_adding = Cow::Owned(adding);
        self
    }

    /// Completes the change with the brokers that are active now. Returns its record, or `None` if
    /// nothing differs.
    ///
    /// Call this method only once. It borrows the builder, because moving a builder for each of
    /// millions of partitions is costly.
    pub fn build(
        &mut self,
        active: ActiveBrokers<'_>,
        rules: &PartitionChangeRules,
    ) -> Option<PartitionChangeRecord> {
        let mut record = unchanged_record(self.id);

        self.complete_reassignment(active, rules);
        self.populate_target_elr(rules);

        let unclean = self.elect_leader(rules, active, &mut record);
        if !unclean {
            // If the ISR is now a single leader from the ELR, that leader may be the only target of
            // a reassignment, which then completes.
            self.complete_reassignment(active, rules);
            let replicas = &self.target_replicas;
            self.target_elr.retain(|node| replicas.contains(node));
        }

        debug_assert!(
            self.target_elr.iter().all(|node| !self.target_isr.contains(node)),
            "a replica is in both the ISR and the ELR"
        );

        self.bump_epoch_if_replicas_removed(&mut record);
        self.write_elr(rules, unclean, &mut record);
        self.write_isr(rules, unclean, &mut record);
        self.record_last_known_leader(rules, &mut record);
        let directory = |node| default_directory(active.image, node);
        self.write_assignment(rules, directory, &mut record);
        if !unclean && self.target_recovery_state != self.partition.leader_recovery {
            record.leader_recovery_state = self.target_recovery_state.to_wire();
        }

        if is_empty_change(&record) { None } else { Some(record) }
    }

    /// Step 1.
    #[inline]
    fn complete_reassignment(&mut self, active: ActiveBrokers<'_>, rules: &PartitionChangeRules) {
        if !self.target_removing.is_empty() || !self.target_adding.is_empty() {
            self.complete_pending_reassignment(active, rules);
        }
    }

    #[cold]
    fn complete_pending_reassignment(
        &mut self,
        active: ActiveBrokers<'_>,
        rules: &PartitionChangeRules,
    ) {
        let stays = |node: &&NodeId| !self.target_removing.contains(node);
        let isr: NodeList = self.target_isr.iter().filter(stays).copied().collect();
        let replicas: NodeList = self.target_replicas.iter().filter(stays).copied().collect();
        if isr.is_empty() || replicas.is_empty() {
            return;
        }

        // Without ELR, the last leader stays in the ISR although it has lost its disk. The removed
        // replicas may then hold the only copies.
        if isr.iter().all(|node| self.partition.is_presumed_empty(*node)) {
            return;
        }

        // A member that leaves the ISR with this change still has all committed records.
        // A removed replica that returns from a crash is usually as good, and must not be deleted.
        let has_copy = |node| {
            self.target_isr.contains(&node)
                || self.partition.is_in_isr(node)
                || self.partition.is_in_elr(node)
                || is_returning(active, self.partition, node)
        };
        let required = required_in_isr(&replicas, &self.target_adding, &self.target_removing);
        if required.iter().all(|node| isr.contains(node))
            && !leaves_too_few(&replicas, &isr, rules.min_isr, &self.target_removing, has_copy)
        {
            self.target_isr = isr;
            self.target_replicas = Cow::Owned(replicas);
            self.target_removing = Cow::default();
            self.target_adding = Cow::default();
        }
    }

    /// Step 2. Only replicas are eligible, so a reassignment also drops the removed replicas from
    /// the ELR.
    fn populate_target_elr(&mut self, rules: &PartitionChangeRules) {
        // With enough ISR members the leader commits records again, which the ELR does not receive.
        if !rules.elr_enabled || self.target_isr.len() >= rules.min_isr {
            self.target_elr.clear();
            return;
        }

        // Otherwise the leader commits nothing, so the members that leave now keep all committed
        // records.
        let mut elr = std::mem::take(&mut self.target_elr);
        elr.extend(self.partition.isr.iter().copied());
        elr.sort_unstable();
        elr.dedup();
        elr.retain(|node| {
            !self.target_isr.contains(node)
                && self.unclean_shutdown_replica != Some(*node)
                && self.target_replicas.contains(node)
        });
        self.target_elr = elr;
    }

    /// Step 3. Returns whether the election was unclean.
    fn elect_leader(
        &mut self,
        rules: &PartitionChangeRules,
        active: ActiveBrokers<'_>,
        record: &mut PartitionChangeRecord,
    ) -> bool {
        let candidates = LeaderCandidates {
            current_leader: self.partition.leader,
            replicas: &self.target_replicas,
            isr: &self.target_isr,
            elr: &self.target_elr,
        };
        let partition = self.partition;
        let acceptable = |node| active.can_lead(partition, node);

        let is_electable = |node| {
            acceptable(node)
                && (!self.target_isr.is_empty()
                    || can_lead_from_elr(active, self.id, partition, node))
        };
        let clean =
            elect_leader(rules.election, candidates, is_electable, |node| active.is_marked(node));
        let winner = if clean.is_none() { self.recover(rules, active) } else { None };
        let elected = clean.or(winner.map(|winner| winner.id));
        if elected == self.partition.leader {
            return false;
        }

        record.leader = NodeId::to_wire(elected);
        let Some(leader) = elected else {
            return false;
        };
        self.unclean_winner = winner.filter(|winner| !winner.is_proven);

        // The logs of the other replicas may differ from the log of a leader from outside the ISR,
        // so they must catch up with that leader first.
        if self.unclean_winner.is_some() {
            self.target_isr = NodeList::from([leader]);
            self.target_elr.clear();
            if self.partition.leader_recovery != LeaderRecovery::Recovering {
                record.leader_recovery_state = LeaderRecovery::Recovering.to_wire();
            }
        } else if winner.is_some() || self.target_elr.contains(&leader) {
            // A proven winner is as good as a member of the ELR, and raises no alarm.
            if self.partition.has_unknown_isr() {
                self.target_recovery_state = LeaderRecovery::Recovered;
            }
            self.target_isr = NodeList::from([leader]);
            self.target_elr.retain(|node| *node != leader);

            // This leader commits records alone, and the other members would not receive them.
            if self.target_isr.len() >= rules.min_isr {
                self.target_elr.clear();
            }
        } else if self.partition.leader.is_none() {
            // Replicas that are unavailable now cannot follow the new leader.
            self.target_isr.retain(|node| acceptable(*node));
        }
        debug_assert!(self.target_isr.contains(&leader), "the leader {leader} is outside the ISR");
        self.unclean_winner.is_some()
    }

    /// Step 3, if no replica is known to have all committed records.
    fn recover(&self, rules: &PartitionChangeRules, active: ActiveBrokers<'_>) -> Option<Winner> {
        // Fencing the last brokers takes this path for each of their partitions.
        if self.partition.replicas.iter().all(|node| active.get(*node).is_none()) {
            return None;
        }

        let mut evidence =
            collect_evidence(active, self.id, self.partition, rules.recovery_timeout);

        // A replica that this change removes is neither elected nor awaited.
        evidence.replicas.retain(|replica| self.target_replicas.contains(&replica.id));
        for replica in &mut evidence.replicas {
            replica.is_eligible &= self.unclean_shutdown_replica != Some(replica.id);
        }
        decide(&evidence, rules.election.recovery_mode()).ok()
    }

    /// Step 4.
    fn bump_epoch_if_replicas_removed(&self, record: &mut PartitionChangeRecord) {
        let removed =
            self.partition.replicas.iter().any(|node| !self.target_replicas.contains(node));
        let is_emptied = self.partition.leader.is_some()
            && self.partition.directories.contains(&DirectoryId::INCOMPLETE);
        if (removed || is_emptied) && record.leader == LEADER_UNCHANGED {
            record.leader = NodeId::to_wire(self.partition.leader);
        }
    }

    /// Step 5, the ELR.
    fn write_elr(
        &mut self,
        rules: &PartitionChangeRules,
        unclean: bool,
        record: &mut PartitionChangeRecord,
    ) {
        if unclean || !rules.elr_enabled {
            self.target_elr.clear();
        }
        if self.target_elr != self.partition.elr {
            record.eligible_leader_replicas = Some(node_ids_to_wire(&self.target_elr));
        }
    }

    /// Steps 5 and 6, the ISR.
    fn write_isr(
        &self,
        rules: &PartitionChangeRules,
        unclean: bool,
        record: &mut PartitionChangeRecord,
    ) {
        // Without ELR, the last member stays: it is the only record of which replica has all data.
        let differs = self.target_isr != self.partition.isr
            && (rules.elr_enabled || !self.target_isr.is_empty());
        if unclean || differs {
            record.isr = Some(node_ids_to_wire(&self.target_isr));
        }

        if rules.metadata_version.bumps_leader_epoch_on_shrink()
            && record.leader == LEADER_UNCHANGED
            && record.isr.is_some()
            && self.partition.isr.iter().any(|member| !self.target_isr.contains(member))
        {
            record.leader = NodeId::to_wire(self.partition.leader);
        }
    }

    /// Step 7. A last known leader that is no longer a replica is removed.
    fn record_last_known_leader(
        &mut self,
        rules: &PartitionChangeRules,
        record: &mut PartitionChangeRecord,
    ) {
        // An outdated value would make an election trust the wrong log. So the value is also
        // cleared while ELR is off, and is overwritten if Kafka's controller has left one behind.
        let known = &self.partition.last_known_elr;
        if rules.elr_enabled && record.leader == -1 && self.partition.leader.is_some() {
            record.last_known_elr = Some(node_ids_to_wire(self.partition.leader.as_slice()));
        } else if !known.is_empty()
            && (record.leader >= 0 || known.iter().any(|node| !self.target_replicas.contains(node)))
        {
            record.last_known_elr = Some(Vec::new());

            // A recovering partition without any list would count as one with an unknown ISR.
            if record.leader < 0 && self.partition.leader.is_none() {
                self.target_recovery_state = LeaderRecovery::Recovered;
            }
        }

        record.last_known_elr.take_if(|new| *new == node_ids_to_wire(known));
    }

    /// Step 8.
    fn write_assignment(
        &self,
        rules: &PartitionChangeRules,
        directory: impl Fn(NodeId) -> DirectoryId,
        record: &mut PartitionChangeRecord,
    ) {
        if *self.target_replicas != self.partition.replicas {
            record.replicas = Some(node_ids_to_wire(&self.target_replicas));
        }

        // A placeholder is replaced as if the replica were new. Its broker sees that change, and
        // assigns the real directory if that is another one.
        let has_leader = record.leader >= 0 || self.partition.leader.is_some();
        let is_obsolete = |known: &DirectoryId| has_leader && known.is_placeholder();
        if rules.metadata_version.has_directories()
            && (record.replicas.is_some() || self.partition.directories.iter().any(is_obsolete))
        {
            let known = |node| self.partition.directory(node).filter(|known| !is_obsolete(known));
            let all = self.target_replicas.iter().copied();
            let directories: DirectoryList =
                all.map(|node| known(node).unwrap_or_else(|| directory(node))).collect();
            if directories != self.partition.directories {
                record.directories = Some(directory_ids_to_wire(&directories));
            }
        }

        if *self.target_removing != self.partition.removing {
            record.removing_replicas = Some(node_ids_to_wire(&self.target_removing));
        }
        if *self.target_adding != self.partition.adding {
            record.adding_replicas = Some(node_ids_to_wire(&self.target_adding));
        }
    }
}

/// The replicas that must be in sync before a reassignment to `target` completes.
fn required_in_isr<'a>(
    target: &'a [NodeId],
    adding: &'a [NodeId],
    removing: &[NodeId],
) -> &'a [NodeId] {
    // A replica that stays and is down does not hold up the move of another replica, as in
    // Kafka 4.4. But if more replicas are removed than added, the ISR would lose members
    // without a replacement.
    if adding.len() < removing.len() { target } else { adding }
}

/// Whether a `removed` replica has a copy of the committed records, and fewer of the `remaining`
/// ones are in sync than a commit needs. One failed disk could then lose acknowledged records. A
/// remaining member of the ELR does not count, because it may be dead for good.
pub(super) fn leaves_too_few(
    remaining: &[NodeId],
    isr: &[NodeId],
    min_isr: usize,
    removed: &[NodeId],
    has_copy: impl Fn(NodeId) -> bool,
) -> bool {
    let in_sync = remaining.iter().filter(|node| isr.contains(node)).count();
    in_sync < min_isr.min(remaining.len()) && removed.iter().any(|node| has_copy(*node))
}

/// The replicas that the partition's reassignment waits for.
pub(crate) fn awaited_replicas(partition: &Partition, min_isr: usize) -> NodeList {
    let target = partition.target_replicas();
    let lagging = |nodes: &[NodeId]| -> NodeList {
        nodes.iter().copied().filter(|node| !partition.is_in_isr(*node)).collect()
    };
    let has_copy = |node| partition.is_in_isr(node) || partition.is_in_elr(node);

    let required = lagging(required_in_isr(&target, &partition.adding, &partition.removing));
    if required.is_empty()
        && leaves_too_few(&target, &partition.isr, min_isr, &partition.removing, has_copy)
    {
        return lagging(&target);
    }
    required
}

/// The record that assigns the replica on `node` to `directory`; `None` if it is there already, or
/// if `node` has no replica.
///
/// Only directories change, with one exception: if the replica may have lost its records
/// (`is_empty`), it leaves the ELR.
pub(super) fn assign_directory_record(
    id: PartitionId,
    partition: &Partition,
    node: NodeId,
    directory: DirectoryId,
    is_empty: bool,
) -> Option<PartitionChangeRecord> {
    let directories: DirectoryList = replica_directories(partition)
        .map(|(replica, known)| if replica == node { directory } else { known })
        .collect();
    if directories == partition.directories {
        return None;
    }

    let mut record = unchanged_record(id);
    record.directories = Some(directory_ids_to_wire(&directories));
    if is_empty && partition.is_in_elr(node) {
        let others = partition.elr.iter().filter(|member| **member != node);
        record.eligible_leader_replicas = Some(others.map(|member| member.0).collect());
    }
    Some(record)
}

/// Every replica with its directory; [`DirectoryId::MIGRATING`] if it has none.
fn replica_directories(partition: &Partition) -> impl Iterator<Item = (NodeId, DirectoryId)> {
    partition.replicas.iter().enumerate().map(|(at, node)| {
        (*node, partition.directories.get(at).copied().unwrap_or(DirectoryId::MIGRATING))
    })
}

/// The record of a partition without changes.
pub(super) fn unchanged_record(id: PartitionId) -> PartitionChangeRecord {
    PartitionChangeRecord {
        topic_id: id.topic.0,
        partition_id: id.index,
        leader: LEADER_UNCHANGED,
        ..Default::default()
    }
}

/// Node ids as records hold them.
pub(crate) fn node_ids_to_wire(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

/// Directory ids as records hold them.
pub(super) fn directory_ids_to_wire(directories: &[DirectoryId]) -> Vec<Uuid> {
    directories.iter().map(|directory| directory.0).collect()
}

/// Node ids as the image holds them.
pub(super) fn node_ids_from_wire(wire: &[i32]) -> Vec<NodeId> {
    wire.iter().map(|id| NodeId(*id)).collect()
}

fn is_empty_change(record: &PartitionChangeRecord) -> bool {
    record.leader == LEADER_UNCHANGED
        && record.isr.is_none()
        && record.eligible_leader_replicas.is_none()
        && record.last_known_elr.is_none()
        && record.replicas.is_none()
        && record.removing_replicas.is_none()
        && record.adding_replicas.is_none()
        && record.directories.is_none()
        && record.leader_recovery_state == -1
}
