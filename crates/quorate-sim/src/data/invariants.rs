//! The invariants of records. They know only the committed metadata, the responses to clients, and
//! the entries of the logs.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_broker::replicas::{LogEntry, PartitionReplica, ReplicaLog};
use quorate_metadata::{LeaderRecovery, MetadataImage, Partition, PartitionId};
use quorate_types::{IncarnationId, LeaderEpoch, MonoTime, NodeId, Offset};

use super::ClientWrite;
use super::entry_archive::EntryArchive;
use super::losses::{LoggedWrite, Losses, LostWrites, UnsafeElection};
use super::run::TOPIC;
use super::settings::DurabilitySettings;
use crate::violation::{CheckResult, InvariantViolation};

const NOT_LOST: &str = "an acknowledged record is never lost";
const BEST_COPY_WINS: &str = "no election erases a better copy";
const ELECTABLE_HAS_ALL: &str = "a replica that can be elected has all acknowledged records";
const IN_SEQUENCE: &str = "no record is doubled, skipped or reordered";
const CLEAN_STOPS_MARKED: &str = "a clean stop is marked as clean";
const CLEAN_ELECTIONS: &str = "no election is unclean after at most one unclean stop";
const BELOW_HIGH_WATERMARK: &str = "consumers see nothing above the high watermark";
const REPLICAS_AGREE: &str = "replicas agree below their high watermarks";
const COPY_REMAINS: &str = "no repair removes the only copy of a committed record";
const MINIMUM_REMAINS: &str = "no move leaves fewer copies than the minimum ISR";
const VALID_ENTRIES: &str = "a log consists of intact entries without gaps";

/// The log of a replica in a running process.
pub(super) struct LogContents {
    pub(super) broker: NodeId,
    pub(super) incarnation: IncarnationId,
    /// Includes the entries that the replica has trimmed.
    pub(super) entries: Vec<LogEntry>,
    pub(super) high_watermark: Offset,
}

impl LogContents {
    pub(super) fn read(
        id: PartitionId,
        broker: NodeId,
        incarnation: IncarnationId,
        replica: &PartitionReplica<impl ReplicaLog>,
        archive: &mut EntryArchive,
    ) -> Result<LogContents, InvariantViolation> {
        let entries = archive
            .read_whole_log(replica.log())
            .map_err(|detail| violation(VALID_ENTRIES, id, format!("{broker} {detail}")))?;
        Ok(LogContents { broker, incarnation, entries, high_watermark: replica.high_watermark() })
    }
}

/// A partition that the controller has changed.
pub(super) struct ChangedPartition {
    pub(super) id: PartitionId,
    pub(super) partition: Partition,
    /// A replica that the leader has added to the ISR.
    pub(super) new_member: Option<NodeId>,
}

/// What the invariants need of a [`Replication`](super::Replication).
#[derive(Clone, Copy)]
pub(super) struct WriteFormat {
    pub(super) decode: fn(&Bytes) -> Option<ClientWrite>,
    pub(super) is_idempotent: bool,
}

pub(super) struct DataInvariants {
    format: WriteFormat,
    pub(super) settings: DurabilitySettings,
    clean_starts: BTreeMap<IncarnationId, CleanStart>,
    registrations: BTreeMap<NodeId, IncarnationId>,
    partitions: BTreeMap<PartitionId, PartitionHistory>,
    pub(super) acknowledged: u64,
    pub(super) consumed: u64,
    pub(super) leader_changes: u64,
    pub(super) forced_elections: u64,
    /// Whether the logs lose nothing in a crash.
    pub(super) syncs_appends: bool,
    /// Whether the logs notice their own losses.
    pub(super) has_watermarks: bool,
}

/// The start of a process after a stop that the simulator has seen to be clean.
struct CleanStart {
    predecessor: IncarnationId,
    /// Whether it has found the clean-shutdown file.
    is_marked_clean: bool,
}

#[derive(Default)]
struct PartitionHistory {
    state: Partition,
    /// The replicas that have registered after an unclean stop since the ISR was last full.
    unclean_stops: BTreeSet<NodeId>,
    unclean_elections: u64,
    /// The replicas that have ever lost their files.
    erased: BTreeSet<NodeId>,
    /// The replicas that are copied again after damage, until they rejoin the ISR.
    rebuilding: BTreeSet<NodeId>,
    /// The replicas whose directory in the metadata shows that their disk is new, until they are in
    /// sync again.
    replaced: BTreeSet<NodeId>,
    /// Whether a reassignment has ever added a replica, or one has begun outside the ISR.
    has_had_copies: bool,
    /// The brokers from which a repair has ever removed the replica.
    removed: BTreeSet<NodeId>,
    /// The replicas on inactive brokers or in offline directories.
    unavailable: BTreeSet<NodeId>,
    leaderless_since: Option<MonoTime>,
    /// Whether an operator has requested an unclean election since the ISR last became full.
    is_election_forced: bool,
    /// The writes that were acknowledged or consumed and are not lost, by their offsets.
    committed: BTreeMap<Offset, LoggedWrite>,
    losses: Losses,
}

impl DataInvariants {
    pub(super) fn new(settings: DurabilitySettings, format: WriteFormat) -> DataInvariants {
        DataInvariants {
            settings,
            format,
            clean_starts: BTreeMap::new(),
            registrations: BTreeMap::new(),
            partitions: BTreeMap::new(),
            acknowledged: 0,
            consumed: 0,
            leader_changes: 0,
            forced_elections: 0,
            syncs_appends: false,
            has_watermarks: false,
        }
    }

    pub(super) fn unclean_elections(&self) -> u64 {
        self.partitions.values().map(|history| history.unclean_elections).sum()
    }

    pub(super) fn lost_writes(&self) -> LostWrites {
        self.partitions
            .values()
            .fold(LostWrites::default(), |sum, history| sum + history.losses.counts)
    }

    pub(super) fn lost_writes_of(&self, id: PartitionId) -> u64 {
        self.partitions.get(&id).map_or(0, |history| history.losses.counts.total())
    }

    /// Whether the partition has had an unclean election, and no leader has served since.
    pub(super) fn has_pending_election(&self, id: PartitionId) -> bool {
        self.partitions.get(&id).is_some_and(|history| !history.losses.pending.is_empty())
    }

    pub(super) fn losses(&self, id: PartitionId) -> Option<&Losses> {
        self.partitions.get(&id).map(|history| &history.losses)
    }

    /// Whether the controller may elect the replica of this process without looking at its log.
    pub(super) fn is_electable(
        &self,
        id: PartitionId,
        broker: NodeId,
        process: IncarnationId,
    ) -> bool {
        // A process after a crash is in the ISR only until the controller learns of it.
        let history = self.partitions.get(&id);
        self.registrations.get(&broker) == Some(&process)
            && history.is_some_and(|history| history.must_be_complete(broker, self.settings))
    }

    pub(super) fn is_leaderless(&self, id: PartitionId) -> bool {
        self.partitions.get(&id).is_some_and(|history| history.state.leader.is_none())
    }

    pub(super) fn on_election_forced(&mut self, ids: &[PartitionId]) {
        self.forced_elections += 1;
        for id in ids {
            self.partitions.entry(*id).or_default().is_election_forced = true;
        }
    }

    /// The leaderless partitions that diverged logs or a lost log may leave to an operator.
    pub(super) fn undecided_partitions(&self) -> Vec<PartitionId> {
        let is_undecided = |history: &PartitionHistory| {
            let PartitionHistory { state, losses, unavailable, erased, .. } = history;
            let has_cause = if self.has_watermarks {
                let mut eligible = state.isr.iter().chain(&state.elr);
                eligible.all(|replica| state.is_presumed_empty(*replica))
                    && (!erased.is_empty() || history.has_had_copies)
            } else {
                let is_intact = |leader: NodeId| {
                    self.syncs_appends
                        && !erased.contains(&leader)
                        && losses.logs.get(&leader).is_some_and(|log| !log.is_empty())
                };
                state.replicas.iter().any(|replica| state.is_presumed_empty(*replica))
                    || (!last_leader(state).is_some_and(is_intact)
                        && losses.have_diverged(&state.replicas))
            };
            state.leader.is_none()
                && unavailable.iter().all(|replica| state.is_presumed_empty(*replica))
                && has_cause
        };
        let undecided = self.partitions.iter().filter(|(_, history)| is_undecided(history));
        undecided.map(|(id, _)| *id).collect()
    }

    pub(super) fn on_disk_lost(&mut self, broker: NodeId, is_replaced: bool) {
        for history in self.partitions.values_mut() {
            history.losses.logs.remove(&broker);
            history.erased.insert(broker);
            if is_replaced && has_real_directory(&history.state, broker) {
                history.replaced.insert(broker);
            }
        }
    }

    /// A store will discard the replica's entries.
    pub(super) fn on_replica_damaged(&mut self, id: PartitionId, broker: NodeId) {
        self.partitions.entry(id).or_default().erased.insert(broker);
    }

    pub(super) fn on_replica_failed(&mut self, id: PartitionId, broker: NodeId) {
        self.on_replica_damaged(id, broker);
        self.partitions.entry(id).or_default().rebuilding.insert(broker);
    }

    pub(super) fn is_rebuilding(&self, id: PartitionId, broker: NodeId) -> bool {
        self.partitions.get(&id).is_some_and(|history| history.rebuilding.contains(&broker))
    }

    /// A replica that begins outside the ISR lacks the log, as one does after an unclean stop.
    pub(super) fn on_partition_added(&mut self, id: PartitionId, partition: &Partition) {
        let absent = partition.replicas.iter().filter(|node| !partition.is_in_isr(**node));
        self.partitions.entry(id).or_default().unclean_stops.extend(absent);
    }

    pub(super) fn on_replicas_removed(&mut self, broker: NodeId) {
        for history in self.partitions.values_mut() {
            history.losses.logs.remove(&broker);
        }
    }

    /// The controller has removed these replicas, and their brokers will delete them.
    pub(super) fn check_removal(
        &mut self,
        id: PartitionId,
        removed: &[NodeId],
        before: &Partition,
        after: &Partition,
    ) -> CheckResult {
        let history = self.partitions.entry(id).or_default();
        let logs = &history.losses.logs;
        let has = |write: &LoggedWrite, brokers: &[NodeId]| {
            brokers
                .iter()
                .filter_map(|broker| logs.get(broker))
                .any(|log| write.find_in(log).is_some())
        };

        // The controller cannot know yet that an in-sync replica has just lost its disk or its
        // power.
        let is_trusted = |node: &NodeId| !history.may_be_damaged(*node);
        if history.losses.pending.is_empty()
            && after.isr.iter().any(is_trusted)
            && let Some(write) = history
                .committed
                .values()
                .find(|write| has(write, removed) && !has(write, &after.isr))
        {
            return Err(violation(
                COPY_REMAINS,
                id,
                format!("only {removed:?} had offset {}", write.offset),
            ));
        }

        // A topic that allows unclean elections also allows such a cancellation.
        let is_complete = |state: &Partition, node| state.is_in_isr(node) || state.is_in_elr(node);
        let copies = after.replicas.iter().filter(|node| is_complete(after, **node)).count();
        if !self.settings.allows_unclean_election
            && self.settings.has_elr
            && removed.iter().any(|node| is_complete(before, *node))
            && copies < self.settings.min_isr.min(after.replicas.len())
        {
            return Err(violation(MINIMUM_REMAINS, id, format!("{before:?} became {after:?}")));
        }

        history.losses.logs.retain(|broker, _| !removed.contains(broker));
        history.removed.extend(removed);
        Ok(())
    }

    /// Notes what a replica's disk holds at most.
    pub(super) fn remember_log(&mut self, id: PartitionId, log: &LogContents) {
        let writes = log.entries.iter().filter_map(|entry| {
            let write = (self.format.decode)(&entry.data)?;
            Some(LoggedWrite { offset: entry.offset, write, epoch: entry.epoch })
        });

        // A broker keeps a removed replica open until it learns of the removal.
        let history = self.partitions.entry(id).or_default();
        if !history.removed.contains(&log.broker) || history.state.has_replica(log.broker) {
            history.losses.remember_log(log.broker, writes.collect());
        }
    }

    /// A leader begins to serve. `logs` are the open logs of all replicas.
    pub(super) fn on_leader_started(
        &mut self,
        id: PartitionId,
        leader: NodeId,
        epoch: LeaderEpoch,
        logs: &[LogContents],
    ) -> CheckResult {
        logs.iter().for_each(|log| self.remember_log(id, log));

        let history = self.partitions.entry(id).or_default();
        let result = history.losses.on_leader_started(leader, epoch, &mut history.committed);
        result.map_err(|detail| violation(BEST_COPY_WINS, id, detail))
    }

    /// Whether a write was acknowledged or consumed at this offset, and is not lost.
    pub(super) fn is_committed(&self, id: PartitionId, offset: Offset, write: ClientWrite) -> bool {
        let committed = self.partitions.get(&id).and_then(|history| history.committed.get(&offset));
        committed.is_some_and(|committed| committed.write == write)
    }

    /// The offset of the last write that was acknowledged or consumed.
    pub(super) fn last_committed_offset(&self, id: PartitionId) -> Offset {
        let last =
            self.partitions.get(&id).and_then(|partition| partition.committed.keys().next_back());
        last.copied().unwrap_or(Offset::ZERO)
    }

    /// A process starts. `clean_predecessor` is the one before it, if that has stopped cleanly.
    pub(super) fn on_start(
        &mut self,
        process: IncarnationId,
        clean_predecessor: Option<IncarnationId>,
        is_marked_clean: bool,
    ) {
        let start =
            clean_predecessor.map(|predecessor| CleanStart { predecessor, is_marked_clean });
        self.clean_starts.extend(start.map(|start| (process, start)));
    }

    /// New metadata is committed.
    pub(super) fn on_metadata(
        &mut self,
        now: MonoTime,
        image: &MetadataImage,
    ) -> Result<Vec<ChangedPartition>, InvariantViolation> {
        // A stop counts from the next registration. Until then the ISR may be full with the dead
        // broker.
        for broker in image.brokers() {
            let before = self.registrations.insert(broker.id, broker.incarnation);
            let Some(before) = before.filter(|before| *before != broker.incarnation) else {
                continue;
            };
            match self
                .clean_starts
                .get(&broker.incarnation)
                .filter(|start| start.predecessor == before)
            {
                Some(start) if start.is_marked_clean => {}
                Some(_) => {
                    let detail = format!("{} has found no mark at its start", broker.id);
                    return Err(InvariantViolation::new(CLEAN_STOPS_MARKED, detail));
                }
                None => {
                    for history in self.partitions.values_mut() {
                        history.unclean_stops.insert(broker.id);
                    }
                }
            }
        }

        let mut changes = Vec::new();
        // The topics of a manager have other numbers of replicas and minimum ISRs, and no records.
        if let Some(topic) = image.topics().by_name(TOPIC) {
            for (index, partition) in topic.partitions() {
                let id = PartitionId::new(topic.id(), index);
                let history = self.partitions.entry(id).or_default();
                history.unavailable = unavailable_replicas(image, &partition);
                if history.state == partition {
                    continue;
                }

                let is_same_epoch = history.state.leader_epoch == partition.leader_epoch;
                self.leader_changes += u64::from(!is_same_epoch);
                let is_new = |member: &NodeId| is_same_epoch && !history.state.is_in_isr(*member);
                let new_member = partition.isr.iter().copied().find(is_new);
                if !is_same_epoch {
                    history.check_election(
                        now,
                        self.settings,
                        self.syncs_appends,
                        id,
                        &partition,
                    )?;
                }
                history.apply_state(now, &partition);
                changes.push(ChangedPartition { id, partition, new_member });
            }
        }
        Ok(changes)
    }

    /// A leader has acknowledged a write.
    pub(super) fn on_acknowledged(
        &mut self,
        id: PartitionId,
        leader: NodeId,
        leader_epoch: LeaderEpoch,
        offset: Offset,
        write: ClientWrite,
    ) -> CheckResult {
        self.acknowledged += 1;
        self.partitions.entry(id).or_default().add_committed(
            id,
            leader,
            LoggedWrite { offset, write, epoch: leader_epoch },
        )
    }

    /// A leader has responded to a consumer. Returns whether a write was not known as committed
    /// yet.
    pub(super) fn on_consumed(
        &mut self,
        id: PartitionId,
        leader: NodeId,
        leader_epoch: LeaderEpoch,
        entries: &[LogEntry],
        high_watermark: Offset,
    ) -> Result<bool, InvariantViolation> {
        let history = self.partitions.entry(id).or_default();
        let known = history.committed.len();
        for entry in entries {
            let Some(write) = (self.format.decode)(&entry.data) else {
                return Err(violation(VALID_ENTRIES, id, format!("a consumer reads {entry:?}")));
            };
            if entry.end > high_watermark {
                let detail = format!("it read to {} of {high_watermark}", entry.end);
                return Err(violation(BELOW_HIGH_WATERMARK, id, detail));
            }

            // The high watermark itself may be wrong. So the caller looks for a new write in the
            // logs.
            self.consumed += 1;
            history.add_committed(
                id,
                leader,
                LoggedWrite { offset: entry.offset, write, epoch: leader_epoch },
            )?;
        }
        Ok(history.committed.len() > known)
    }

    /// A replica of a store has shown a write to a reader.
    pub(super) fn on_read(
        &mut self,
        id: PartitionId,
        broker: NodeId,
        write: LoggedWrite,
    ) -> CheckResult {
        self.consumed += 1;
        self.partitions.entry(id).or_default().add_committed(id, broker, write)
    }

    pub(super) fn check_logs(&self, id: PartitionId, logs: &[LogContents]) -> CheckResult {
        let longest_log = logs.iter().max_by_key(|log| log.entries.len());
        let (Some(history), Some(longest_log)) = (self.partitions.get(&id), longest_log) else {
            return Ok(());
        };

        // Most logs are the start of the longest one, and need not be parsed again.
        let all = decode_log(self.format, id, longest_log)?;
        let mut committed_prefixes: Vec<(NodeId, &[LogEntry])> = Vec::new();
        for log in logs {
            let writes = if longest_log.entries.starts_with(&log.entries) {
                Cow::Borrowed(&all[..log.entries.len()])
            } else {
                Cow::Owned(decode_log(self.format, id, log)?)
            };

            let is_electable = self.is_electable(id, log.broker, log.incarnation);
            if is_electable {
                history.check_has_committed(id, log.broker, &writes)?;
            }

            // After an unclean election the others have a part of the old history until they
            // truncate.
            if is_electable || (history.unclean_elections == 0 && self.settings.has_elr) {
                let count = log.entries.partition_point(|entry| entry.end <= log.high_watermark);
                committed_prefixes.push((log.broker, &log.entries[..count]));
            }
        }

        // If each is a prefix of the longest, all agree.
        let longest = committed_prefixes.iter().max_by_key(|(_, prefix)| prefix.len());
        for (broker, prefix) in &committed_prefixes {
            if let Some((other, _)) = longest.filter(|(_, longest)| !longest.starts_with(prefix)) {
                return Err(violation(REPLICAS_AGREE, id, format!("{broker} and {other} differ")));
            }
        }
        Ok(())
    }
}

impl PartitionHistory {
    /// Whether the controller may elect the replica without looking at its log.
    fn must_be_complete(&self, broker: NodeId, settings: DurabilitySettings) -> bool {
        // A broker finds out that files are missing after it has registered.
        let is_checking_files = self.erased.contains(&broker) && self.unavailable.contains(&broker);

        // These replicas are judged when they begin to lead.
        let is_judged_later = !self.losses.pending.is_empty()
            || (!settings.has_elr && self.state.leader.is_none() && self.may_be_damaged(broker));

        (self.state.is_in_isr(broker) || self.state.is_in_elr(broker))
            && !is_checking_files
            && !is_judged_later
    }

    fn may_be_damaged(&self, broker: NodeId) -> bool {
        self.unclean_stops.contains(&broker) || self.erased.contains(&broker)
    }

    /// Notes the circumstances of an election whose winner may lack committed writes.
    fn check_election(
        &mut self,
        now: MonoTime,
        settings: DurabilitySettings,
        syncs_appends: bool,
        id: PartitionId,
        partition: &Partition,
    ) -> CheckResult {
        // One commit can contain both an election and the end of that leadership.
        let has_had_leader = partition.leader.is_some() || self.state.leader.is_none();
        let Some(leader) = last_leader(partition).filter(|_| has_had_leader) else {
            return Ok(());
        };

        // The controller reports an unclean election with this state of the new leader (KIP-704).
        let is_unclean = partition.leader_recovery == LeaderRecovery::Recovering;
        let trusts_crashed_leader = !settings.has_elr
            && *self.state.isr == [leader]
            && self.unclean_stops.contains(&leader)
            && !self.replaced.contains(&leader);
        if !is_unclean && !trusts_crashed_leader {
            return Ok(());
        }

        // That state lasts until the ISR grows, also through a clean election of the same leader.
        let is_still_recovering = self.state.leader_recovery == LeaderRecovery::Recovering
            && (self.state.is_in_isr(leader) || self.state.is_in_elr(leader));
        if settings == DurabilitySettings::SAFE
            && !is_still_recovering
            && !self.state.has_unknown_isr()
            && !self.is_election_forced
            && self.unclean_stops.union(&self.erased).count() <= 1
        {
            let detail = format!("{partition:?} after unclean stops of {:?}", self.unclean_stops);
            return Err(violation(CLEAN_ELECTIONS, id, detail));
        }

        // Without its reassignment, a partition whose older replicas are all down would wait.
        let is_older = |node: &NodeId| {
            !self.state.adding.contains(node) || last_leader(&self.state) == Some(*node)
        };
        let mut older = self.state.replicas.iter().copied().filter(is_older);
        let has_older = is_older(&leader) || older.any(|node| !self.unavailable.contains(&node));

        let may_skip = self.is_election_forced
            || (has_older
                && (settings.allows_unclean_election
                    || self.has_timed_out(now, settings, syncs_appends)));
        let skipped = self.unavailable.iter().copied().filter(|_| may_skip).collect();

        self.unclean_elections += u64::from(is_unclean);
        self.replaced.remove(&leader);
        self.losses.pending.push(UnsafeElection {
            epoch: partition.leader_epoch,
            is_forced: self.is_election_forced || settings.allows_unclean_election,
            skipped,
            crashed_leader: trusts_crashed_leader.then_some(leader),
        });
        Ok(())
    }

    /// Whether the timeout of a recovery allows an election without the unavailable replicas.
    fn has_timed_out(&self, now: MonoTime, settings: DurabilitySettings, is_durable: bool) -> bool {
        let Some((leader, since)) = last_leader(&self.state).zip(self.leaderless_since) else {
            return false;
        };
        let of_leader = self.losses.logs.get(&leader).map_or(&[][..], Vec::as_slice);
        let is_behind_follower = self.losses.logs.iter().any(|(node, log)| {
            !self.unavailable.contains(node)
                && log.len() > of_leader.len()
                && log.starts_with(of_leader)
        });
        let is_alone = self
            .state
            .replicas
            .iter()
            .all(|node| *node == leader || self.unavailable.contains(node));
        let has_lost_log = self.replaced.contains(&leader)
            || self.state.is_presumed_empty(leader)
            || is_behind_follower
            || (of_leader.is_empty() && is_alone);

        // The controller's clock may be fast.
        is_durable && !has_lost_log && now.since(since) >= settings.recovery_timeout * 9 / 10
    }

    fn apply_state(&mut self, now: MonoTime, partition: &Partition) {
        // Without ELR, a single replica stays in the ISR while it is down.
        if partition.isr.len() == partition.replicas.len() && partition.leader.is_some() {
            self.unclean_stops.clear();
            self.is_election_forced = false;
        }
        self.replaced.retain(|node| {
            let has_joined_isr = partition.is_in_isr(*node) && !self.state.is_in_isr(*node);
            !has_joined_isr && has_real_directory(partition, *node)
        });

        let is_first = self.state.replicas.is_empty();
        self.has_had_copies |= !partition.adding.is_empty()
            || (is_first && partition.isr.len() < partition.replicas.len());
        self.leaderless_since =
            partition.leader.is_none().then(|| self.leaderless_since.unwrap_or(now));
        self.rebuilding.retain(|node| self.state.is_in_isr(*node) || !partition.is_in_isr(*node));
        self.state = partition.clone();
    }

    fn add_committed(
        &mut self,
        id: PartitionId,
        leader: NodeId,
        write: LoggedWrite,
    ) -> CheckResult {
        if self.losses.is_lost_at_commit(leader, write) {
            return Ok(());
        }

        let offset = write.offset;
        if self.committed.entry(offset).or_insert(write).write != write.write {
            return Err(violation(NOT_LOST, id, format!("another one has got offset {offset}")));
        }
        Ok(())
    }

    fn check_has_committed(
        &self,
        id: PartitionId,
        broker: NodeId,
        writes: &[(Offset, ClientWrite)],
    ) -> CheckResult {
        let mut writes = writes.iter();
        for (offset, write) in &self.committed {
            if writes.find(|(found, _)| found >= offset) != Some(&(*offset, write.write)) {
                let is_leader = self.state.leader == Some(broker);
                let detail = format!("{broker} lacks offset {offset} in {:?}", self.state);
                return Err(violation(
                    if is_leader { NOT_LOST } else { ELECTABLE_HAS_ALL },
                    id,
                    detail,
                ));
            }
        }
        Ok(())
    }
}

/// The leader, or else the replica that has led last. Without ELR, that replica stays in the ISR.
fn last_leader(partition: &Partition) -> Option<NodeId> {
    partition.leader.or(partition.last_known_elr.first().or(partition.isr.first()).copied())
}

fn has_real_directory(partition: &Partition, broker: NodeId) -> bool {
    partition.directory(broker).is_some_and(|directory| !directory.is_reserved())
}

fn unavailable_replicas(image: &MetadataImage, partition: &Partition) -> BTreeSet<NodeId> {
    let is_available = |node: &NodeId| {
        let replica = image.broker(*node).zip(partition.directory(*node));
        replica.is_some_and(|(broker, directory)| {
            broker.is_active() && broker.has_online_dir(directory)
        })
    };
    partition.replicas.iter().copied().filter(|node| !is_available(node)).collect()
}

/// The writes in a log, with their offsets.
fn decode_log(
    format: WriteFormat,
    id: PartitionId,
    log: &LogContents,
) -> Result<Vec<(Offset, ClientWrite)>, InvariantViolation> {
    let mut writes = Vec::new();
    let mut next_sequences = BTreeMap::new();
    let mut end = Offset::ZERO;
    for entry in &log.entries {
        let Some(write) = (format.decode)(&entry.data).filter(|_| entry.offset == end) else {
            let detail = format!("{} has {entry:?} at offset {end}", log.broker);
            return Err(violation(VALID_ENTRIES, id, detail));
        };

        let expected = next_sequences.entry(write.client).or_insert(0);
        if format.is_idempotent && write.sequence != *expected {
            let detail = format!("{} has {write:?} at {end}, not {expected}", log.broker);
            return Err(violation(IN_SEQUENCE, id, detail));
        }
        *expected += 1;

        writes.push((entry.offset, write));
        end = entry.end;
    }
    Ok(writes)
}

pub(super) fn violation(
    invariant: &'static str,
    id: PartitionId,
    detail: impl std::fmt::Display,
) -> InvariantViolation {
    InvariantViolation::new(invariant, format!("partition {}: {detail}", id.index))
}

#[cfg(test)]
mod tests {
    use quorate_types::{TopicId, Uuid};

    use super::*;

    const ID: PartitionId = PartitionId { topic: TopicId(Uuid::ZERO), index: 0 };
    const PROCESS: IncarnationId = IncarnationId(Uuid::ZERO);

    /// The tens of `number` are the client, and the ones its sequence.
    fn write(number: u8) -> ClientWrite {
        ClientWrite { client: (number / 10).into(), sequence: (number % 10).into() }
    }

    fn entry(offset: i64, number: u8) -> LogEntry {
        let data = vec![number].into();
        LogEntry { offset: Offset(offset), end: Offset(offset + 1), epoch: LeaderEpoch(0), data }
    }

    /// A log of writes with these numbers, all below its high watermark.
    fn log(broker: i32, numbers: &[u8]) -> LogContents {
        LogContents {
            broker: NodeId(broker),
            incarnation: PROCESS,
            entries: (0..).zip(numbers).map(|(offset, number)| entry(offset, *number)).collect(),
            high_watermark: Offset(numbers.len() as i64),
        }
    }

    /// Broker 1 leads, 2 is in the ELR, and 3 in neither. The first record is acknowledged.
    fn invariants() -> DataInvariants {
        let registrations = [1, 2, 3].map(|id| (NodeId(id), PROCESS)).into();
        let format = WriteFormat { decode: |data| Some(write(data[0])), is_idempotent: true };
        let mut invariants = DataInvariants {
            registrations,
            ..DataInvariants::new(DurabilitySettings::SAFE, format)
        };
        invariants.partitions.entry(ID).or_default().state = Partition {
            replicas: [1, 2, 3].map(NodeId).into_iter().collect(),
            isr: [NodeId(1)].into_iter().collect(),
            elr: [NodeId(2)].into_iter().collect(),
            leader: Some(NodeId(1)),
            ..Partition::default()
        };
        invariants.on_acknowledged(ID, NodeId(1), LeaderEpoch(0), Offset(0), write(0)).unwrap();
        invariants
    }

    fn violated<T>(result: Result<T, InvariantViolation>) -> Option<&'static str> {
        result.err().map(|violation| violation.invariant)
    }

    #[test]
    fn wrong_logs_are_found() {
        let check = |logs: &[LogContents]| violated(invariants().check_logs(ID, logs));
        assert_eq!(check(&[log(1, &[0, 1]), log(2, &[0]), log(3, &[])]), None);
        assert_eq!(check(&[log(1, &[10])]), Some(NOT_LOST));
        assert_eq!(check(&[log(2, &[])]), Some(ELECTABLE_HAS_ALL));
        assert_eq!(check(&[log(1, &[0, 0])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 2])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 11])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 2, 1])]), Some(IN_SEQUENCE));
        assert_eq!(check(&[log(1, &[0, 1]), log(3, &[0, 10])]), Some(REPLICAS_AGREE));
    }

    #[test]
    fn wrong_responses_to_consumers_are_found() {
        let consume = |entry, end| {
            violated(invariants().on_consumed(ID, NodeId(1), LeaderEpoch(0), &[entry], Offset(end)))
        };
        assert_eq!(consume(entry(0, 0), 1), None);
        assert_eq!(consume(entry(1, 1), 1), Some(BELOW_HIGH_WATERMARK));
        assert_eq!(consume(entry(0, 1), 1), Some(NOT_LOST));
    }

    #[test]
    fn no_timeout_applies_if_a_follower_shows_that_the_last_leader_has_lost_entries() {
        for (of_leader, may_skip) in [(&[0, 1][..], true), (&[0], false), (&[], false)] {
            let mut invariants = invariants();
            invariants.remember_log(ID, &log(1, of_leader));
            invariants.remember_log(ID, &log(3, &[0, 1]));

            let mut history = invariants.partitions.remove(&ID).unwrap();
            history.leaderless_since = Some(MonoTime::ZERO);
            let later = MonoTime::ZERO + DurabilitySettings::SAFE.recovery_timeout;
            assert_eq!(history.has_timed_out(later, DurabilitySettings::SAFE, true), may_skip);
            assert!(!history.has_timed_out(later, DurabilitySettings::SAFE, false));
        }
    }

    #[test]
    fn an_unclean_election_needs_two_unclean_stops() {
        for (stops, expected) in [(&[1][..], Some(CLEAN_ELECTIONS)), (&[1, 2], None)] {
            let mut history = invariants().partitions.remove(&ID).unwrap();
            history.unclean_stops = stops.iter().copied().map(NodeId).collect();
            let elected = Partition {
                leader_epoch: LeaderEpoch(1),
                leader_recovery: LeaderRecovery::Recovering,
                ..history.state.clone()
            };
            let result = history.check_election(
                MonoTime::ZERO,
                DurabilitySettings::SAFE,
                true,
                ID,
                &elected,
            );
            assert_eq!(violated(result), expected);
        }
    }
}
