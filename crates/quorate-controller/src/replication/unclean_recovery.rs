//! Chooses the most complete log when no replica is known to have all committed records (unclean
//! recovery, the second part of KIP-966).
//!
//! Followers truncate whatever their leader lacks. Kafka elects the last leader in this situation,
//! even if that replica has lost its log, and so erases the intact copies. Our brokers instead
//! report the log of each replica whose partition has no leader, and the controller compares the
//! reports.
//!
//! # Rules
//!
//! 1. **Only logs that contain the last leader's last entry can win.** Among these logs, the
//!    highest last epoch wins, and then the highest end. The highest of all logs can be wrong: A
//!    and B hold x from epoch 1, C appends y in epoch 2, and B commits x in epoch 3. C has the
//!    highest epoch, but lacks x (Raft, figure 8).
//! 2. **The controller waits for the last leader and for all registered replicas,** because any of
//!    them may hold the only copy of a committed record.
//! 3. **After a timeout, replicas that are down are skipped,** if the last leader has reported and
//!    nothing suggests that it has lost entries.
//! 4. **An operator chooses between diverged logs if rule 1 has no reliable basis:** the last
//!    leader is unknown, or its log may have been restored from an outdated copy.
//! 5. **A forced election waits only briefly, and only for running replicas.** An operator or the
//!    topic has put availability first. But a replica that is presumed empty waits for as long as
//!    another replica is starting.
//! 6. **If a replica cannot report, no logs are compared.** The [election](super::election) then
//!    follows Kafka's rules, except for replicas that are presumed empty.
//! 7. **No rule waits for a replica whose reported log the winner contains.** For example, a broker
//!    that has asked to be fenced can report for hours without being able to lead. A winner that is
//!    presumed empty proves nothing, because it may hold only the end of its old log.
//! 8. **An unfinished copy causes no election.** A replica that a reassignment is adding may hold
//!    almost nothing. So the rules above must choose a winner among the older replicas first, and
//!    the copy takes its place only with a better log. Otherwise only an operator can elect the
//!    copy. A copy that is down is awaited only until it is dead, and at most for the timeout.
//!    Kafka lacks this rule, so it holds only in clusters that have the repair's key.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate_metadata::{BrokerRegistration, MetadataImage, NodeList, Partition, PartitionId};
use quorate_protocol::extensions::{Extension, LogReport, LogReports, WorkerRegistration};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_protocol::records::MetadataRecord;
use quorate_types::{BrokerEpoch, LeaderEpoch, MonoTime, NodeId, TopicId};

use super::change_builder::LEADER_UNCHANGED;
use super::log_epochs::LogEpochs;
use crate::partitions::active_brokers::ActiveBrokers;

/// The default timeout of rule 3.
pub(crate) const DEFAULT_RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a forced election waits for the report of a running replica.
pub(super) const FORCED_ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a silent broker stays in [`ReportedLogs`] at least.
const BROKER_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The reports that the active controller has received, and the brokers that can send more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReportedLogs {
    active_since: MonoTime,
    /// A broker that is silent for longer counts as down.
    session_timeout: Duration,
    brokers: BTreeMap<NodeId, ReportingBroker>,
    /// The reports of each leaderless partition, in its current leader epoch.
    partitions: BTreeMap<PartitionId, Vec<ReceivedReport>>,
    /// Where the next periodic check of the leaderless partitions continues, if a check is due.
    pub(super) next_check: Option<SelectionPosition>,
    last_silence_check: MonoTime,
}

/// The latest process of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReportingBroker {
    epoch: BrokerEpoch,
    /// Assumed until the first heartbeat.
    can_report: bool,
    is_stopped: bool,
    /// Whether its last heartbeat has asked to stay fenced, as a starting broker's does. Assumed
    /// until the first heartbeat.
    is_staying_fenced: bool,
    /// Whether its last heartbeat has asked to be unfenced.
    is_unfencing: bool,
    first_contact: MonoTime,
    last_contact: MonoTime,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ReceivedReport {
    broker: NodeId,
    broker_epoch: BrokerEpoch,
    leader_epoch: LeaderEpoch,
    received_at: MonoTime,
    /// `None` if the broker's storage cannot describe the log.
    log: Option<LogEpochs>,
}

impl ReportedLogs {
    pub(crate) fn new(now: MonoTime, session_timeout: Duration) -> ReportedLogs {
        ReportedLogs {
            active_since: now,
            session_timeout,
            brokers: BTreeMap::new(),
            partitions: BTreeMap::new(),
            next_check: None,
            last_silence_check: now,
        }
    }

    pub(super) fn has_reports(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// Makes a check due if a broker has come to count as down since the last call. A broker that
    /// dies while it starts is fenced already, so no record ends the wait for it.
    pub(super) fn schedule_check_after_silence(&mut self, now: MonoTime) {
        // A check that has begun must reach its end.
        if self.next_check.is_some() {
            return;
        }

        let elapsed = std::mem::replace(&mut self.last_silence_check, now)..now;
        let contacts = self.brokers.values().map(|broker| broker.last_contact);
        let mut deadlines = contacts.chain([self.active_since]).map(|at| at + self.session_timeout);
        if deadlines.any(|deadline| elapsed.contains(&deadline)) {
            self.next_check = Some(SelectionPosition::default());
        }
    }

    /// Stores the `reports` of a valid heartbeat, or notes that its sender cannot report.
    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        request: &BrokerHeartbeatRequest,
        reports: Option<&LogReports>,
        is_fenced: bool,
    ) {
        let broker = NodeId(request.broker_id);
        let broker_epoch = BrokerEpoch(request.broker_epoch);
        let sender = self.record_contact(now, broker, broker_epoch);
        sender.is_stopped = request.want_shut_down;
        sender.is_staying_fenced = is_fenced && request.want_fence;
        sender.is_unfencing = is_fenced && !request.want_fence;

        // After a failover, elections may have waited for this broker's reports in vain.
        let was_awaited = std::mem::replace(&mut sender.can_report, reports.is_some());
        let has_aborted_start = is_fenced && request.want_shut_down;
        if (was_awaited && reports.is_none() && !is_fenced) || has_aborted_start {
            self.next_check = Some(SelectionPosition::default());
        }

        for report in reports.iter().flat_map(|reports| &reports.reports) {
            let received = self.partitions.entry(reported_partition(report)).or_default();
            received.retain(|earlier| earlier.broker != broker);
            received.push(ReceivedReport {
                broker,
                broker_epoch,
                leader_epoch: LeaderEpoch(report.leader_epoch),
                received_at: now,
                log: report
                    .epochs
                    .as_ref()
                    .map(|epochs| LogEpochs::from_wire(report.start, epochs)),
            });
        }
    }

    /// Counts a fetch of the metadata as a sign of life of a fenced broker that has not stopped.
    /// `has_lost_session` says whether this controller has fenced the broker.
    pub(crate) fn on_metadata_fetch(
        &mut self,
        now: MonoTime,
        broker: &BrokerRegistration,
        has_lost_session: bool,
    ) {
        // A process that hangs or shuts down can still fetch, but will never lead. The registration
        // may also be older than the entry, because the caller's image can lag.
        let may_be_starting = match self.brokers.get(&broker.id) {
            Some(known) => known.epoch == broker.epoch && !known.is_stopped,
            None => !has_lost_session && !broker.in_controlled_shutdown,
        };
        if may_be_starting {
            self.record_contact(now, broker.id, broker.epoch);
        }
    }

    pub(crate) fn on_record_appended(&mut self, record: &MetadataRecord, now: MonoTime) {
        match record {
            MetadataRecord::PartitionChange(record) if record.leader != LEADER_UNCHANGED => {
                let id = PartitionId::new(TopicId(record.topic_id), record.partition_id);
                self.partitions.remove(&id);
            }

            MetadataRecord::RemoveTopic(record) => {
                let [first, last] =
                    [0, i32::MAX].map(|index| PartitionId::new(TopicId(record.topic_id), index));
                while let Some((&id, _)) = self.partitions.range(first..=last).next() {
                    self.partitions.remove(&id);
                }
            }

            MetadataRecord::RegisterBroker(record)
                if WorkerRegistration::find_in(&record.unknown_tags).is_none() =>
            {
                self.record_contact(
                    now,
                    NodeId(record.broker_id),
                    BrokerEpoch(record.broker_epoch),
                );
            }

            // A stock broker sends no heartbeats while it loads its logs, so its session can expire
            // before it was ever unfenced. That broker has not stopped, and may hold the only copy.
            MetadataRecord::BrokerRegistrationChange(record) if record.fenced > 0 => {
                self.brokers
                    .entry(NodeId(record.broker_id))
                    .and_modify(|broker| broker.is_stopped |= !broker.is_staying_fenced);
            }

            // This broker may still run and register again, so only long silence removes an entry.
            MetadataRecord::UnregisterBroker(_) => {
                self.brokers.retain(|_, broker| now.since(broker.last_contact) < BROKER_RETENTION);
            }

            _ => {}
        }
    }

    fn record_contact(
        &mut self,
        now: MonoTime,
        id: NodeId,
        epoch: BrokerEpoch,
    ) -> &mut ReportingBroker {
        let new = ReportingBroker {
            epoch,
            can_report: true,
            is_stopped: false,
            is_staying_fenced: true,
            is_unfencing: false,
            first_contact: now,
            last_contact: now,
        };
        let broker = self.brokers.entry(id).or_insert(new);
        if broker.epoch != epoch {
            *broker = new;
        }

        broker.last_contact = now;
        broker
    }
}

pub(super) fn reported_partition(report: &LogReport) -> PartitionId {
    PartitionId::new(TopicId(report.topic_id), report.index)
}

/// Whether a report describes a replica of `broker` in a partition that has no leader now.
pub(super) fn is_current_report(image: &MetadataImage, broker: NodeId, report: &LogReport) -> bool {
    image.topics().partition(reported_partition(report)).is_some_and(|partition| {
        partition.leader.is_none()
            && partition.leader_epoch.0 == report.leader_epoch
            && partition.has_replica(broker)
    })
}

/// Whether the repair is on, or has been on and may have left copies behind.
pub(super) fn has_repair_key(image: &MetadataImage) -> bool {
    image.configs().cluster_config(REPLACE_AFTER_CONFIG).is_some()
}

/// What the reports of a partition allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RecoveryDecision {
    /// This replica has the most complete log.
    Elect(NodeId),
    /// A replica that has all committed records is expected to return.
    WaitForCompleteReplica,
    /// These replicas must report and be able to lead first.
    WaitFor(NodeList),
    /// Rule 4.
    Diverged,
    /// Rule 6, or the partition has only one replica.
    CannotCompare,
}

/// Applies the rules to one partition.
#[derive(Clone, Copy)]
pub(super) struct UncleanRecovery<'a> {
    pub active: ActiveBrokers<'a>,
    pub id: PartitionId,
    pub partition: &'a Partition,
    /// The timeout of rule 3.
    pub timeout: Duration,
    /// Whether the unfinished copies are treated as if they did not exist (rule 8).
    ignores_copies: bool,
}

impl<'a> UncleanRecovery<'a> {
    pub fn new(
        active: ActiveBrokers<'a>,
        id: PartitionId,
        partition: &'a Partition,
        timeout: Duration,
    ) -> UncleanRecovery<'a> {
        UncleanRecovery { active, id, partition, timeout, ignores_copies: false }
    }

    /// Decides an election in which no complete replica is available, by all rules.
    pub fn decide(self, is_forced: bool) -> RecoveryDecision {
        let with_copies = self.compare_logs(is_forced);
        if !self.replicas().any(|node| self.is_unfinished_copy(node)) {
            return with_copies;
        }

        // Rule 8.
        let without_copies = UncleanRecovery { ignores_copies: true, ..self };
        match (with_copies, without_copies.compare_logs(is_forced)) {
            (RecoveryDecision::Elect(best), RecoveryDecision::Elect(older)) => {
                let has_same_log = self.candidate_log(best).map(LogEpochs::last_entry)
                    == self.candidate_log(older).map(LogEpochs::last_entry);
                RecoveryDecision::Elect(if has_same_log { older } else { best })
            }

            // A copy that cannot report must not keep the older logs from being compared.
            (RecoveryDecision::Elect(_) | RecoveryDecision::CannotCompare, decision) => decision,

            // A copy is still awaited, because it may hold records that the older replicas have
            // lost.
            (decision, _) => decision,
        }
    }

    /// Whether rule 8 applies to the replica. The last leader had all records, however new it is.
    pub fn is_unfinished_copy(self, node: NodeId) -> bool {
        self.partition.is_unfinished_copy(node)
            && self.last_leader() != Some(node)
            && has_repair_key(self.active.image)
    }

    /// Rules 1 to 7.
    pub fn compare_logs(self, is_forced: bool) -> RecoveryDecision {
        if self.partition.replicas.len() == 1 || !self.replicas().all(|node| self.can_report(node))
        {
            return RecoveryDecision::CannotCompare;
        }

        let best = self.most_complete_log();
        let may_have_more =
            |node: &NodeId| !best.is_some_and(|best| self.is_contained_in(*node, best));
        if !is_forced && self.complete_replicas().any(|node| may_have_more(&node)) {
            return RecoveryDecision::WaitForCompleteReplica;
        }

        let is_awaited = |node: &NodeId| {
            if is_forced { self.delays_forced_election(*node) } else { !self.can_skip(*node) }
        };
        let missing = self.replicas().filter(|node| self.candidate_log(*node).is_none());
        let awaited: NodeList = missing.filter(may_have_more).filter(is_awaited).collect();
        match best {
            Some((winner, log)) if awaited.is_empty() => {
                if !is_forced && self.needs_operator(log) {
                    return RecoveryDecision::Diverged;
                }
                RecoveryDecision::Elect(winner)
            }
            _ => RecoveryDecision::WaitFor(awaited),
        }
    }

    /// The replicas that are known to have all committed records.
    pub fn complete_replicas(self) -> impl Iterator<Item = NodeId> {
        let members = self.partition.isr.iter().chain(&self.partition.elr).copied();
        members.filter(move |node| !self.partition.is_presumed_empty(*node))
    }

    /// Whether `winner` has reported a log that contains those of all complete replicas (rule 7).
    /// That also holds if there is no complete replica.
    pub fn contains_complete_replicas(self, winner: NodeId) -> bool {
        let log = self.candidate_log(winner);
        self.complete_replicas()
            .all(|node| log.is_some_and(|log| self.is_contained_in(node, (winner, log))))
    }

    /// The replica that has led last. Without ELR, that replica stays in the ISR.
    pub fn last_leader(self) -> Option<NodeId> {
        match (self.partition.isr.as_slice(), self.partition.last_known_elr.as_slice()) {
            (_, [leader]) | ([leader], _) => Some(*leader),
            _ => None,
        }
    }

    /// The reported log of a replica that can lead now.
    pub fn candidate_log(self, node: NodeId) -> Option<&'a LogEpochs> {
        self.reported_log(node).filter(|_| self.is_available(node))
    }

    pub fn reported_log(self, node: NodeId) -> Option<&'a LogEpochs> {
        self.report(node)?.log.as_ref()
    }

    /// Whether the replica is not presumed empty, and may be able to lead soon.
    pub fn may_return_with_data(self, node: NodeId) -> bool {
        // A new active controller learns only from the next heartbeat that a broker is starting.
        let logs = self.logs();
        let is_unheard = !logs.brokers.contains_key(&node)
            && self.active.image.broker(node).is_some_and(|broker| broker.fenced)
            && self.active.now.since(logs.active_since) <= logs.session_timeout;

        !self.partition.is_presumed_empty(node) && (self.is_running(node) || is_unheard)
    }

    /// Whether the replica could lead, regardless of what its log contains.
    pub fn is_available(self, node: NodeId) -> bool {
        if self.partition.is_presumed_empty(node) {
            return self.active.get(node).is_some();
        }
        self.active.can_lead(self.partition, node)
    }

    pub fn replicas(self) -> impl DoubleEndedIterator<Item = NodeId> {
        let all = self.partition.replicas.iter().copied();
        all.filter(move |node| !(self.ignores_copies && self.is_unfinished_copy(*node)))
    }

    /// Rule 1. Among equal logs, the first replica on an unmarked broker wins.
    fn most_complete_log(self) -> Option<(NodeId, &'a LogEpochs)> {
        let of_last_leader = self.last_leader().and_then(|leader| self.reported_log(leader));
        self.candidates()
            .rev()
            .max_by_key(|(node, log)| log.rank(of_last_leader, self.active.is_marked(*node)))
    }

    /// Rule 7, for a replica that cannot lead now.
    fn is_contained_in(self, node: NodeId, (winner, winner_log): (NodeId, &LogEpochs)) -> bool {
        // The heartbeat that brings a report often unfences its broker too. That replica may then
        // win a clean election, or be the preferred one.
        let is_unfencing = self.logs().brokers.get(&node).is_some_and(|broker| broker.is_unfencing);
        if self.is_available(node) || (is_unfencing && self.is_running(node)) {
            return false;
        }

        !self.partition.is_presumed_empty(winner)
            && self.reported_log(node).is_some_and(|log| winner_log.contains(log) == Some(true))
    }

    /// Rules 2 and 3.
    fn can_skip(self, node: NodeId) -> bool {
        if self.active.image.broker(node).is_none() {
            // A running broker registers again if an operator has unregistered it by mistake. As in
            // Kafka, only a forced election gives up the last leader.
            let is_last_leader = self.last_leader() == Some(node);
            return !is_last_leader && !self.is_running(node);
        }

        // A placeholder hides that a replica is offline, and will therefore never report.
        let will_report = self.is_running(node) && !self.partition.is_presumed_empty(node);
        if will_report {
            return false;
        }

        // Rule 8. Without a leader, the repair could never replace a receiver that is gone.
        let is_copy = self.is_unfinished_copy(node);
        if is_copy && self.active.image.is_dead(node) {
            return true;
        }
        if !is_copy && !self.is_last_leader_intact() {
            return false;
        }

        // The timeout restarts with each replica that returns, because the others may be following
        // it. The heartbeats of an active broker do not count: its replica is offline.
        let broker = self.logs().brokers.get(&node).filter(|_| self.active.get(node).is_none());
        let contact = broker.map(|broker| broker.last_contact);
        let since = self.report_times().chain(contact).max();
        since.is_some_and(|since| self.active.now.since(since) >= self.timeout)
    }

    /// Whether the last leader has reported a complete log, as far as the controller can tell.
    pub fn is_last_leader_intact(self) -> bool {
        let Some(leader) = self.last_leader() else {
            return false;
        };
        let Some(of_leader) = self.candidate_log(leader) else {
            return false;
        };

        // A follower with more entries shows that the leader has lost some, but not how many. A
        // replica that is down may have the rest. The report of an earlier process proves that too.
        let reports = self.logs().partitions.get(&self.id).into_iter().flatten();
        let mut logs = reports.filter_map(|report| report.log.as_ref());
        if logs.any(|log| log.extends(of_leader) && log.end() > of_leader.end()) {
            return false;
        }

        // A second empty log suggests that the partition is empty, unless that log is new.
        let is_new =
            |node| self.partition.is_presumed_empty(node) || self.partition.adding.contains(&node);
        let is_empty_and_alone = self
            .candidates()
            .all(|(node, log)| log.last_entry().is_none() && (node == leader || is_new(node)));
        !self.partition.is_presumed_empty(leader) && !is_empty_and_alone
    }

    /// Rule 4.
    fn needs_operator(self, winner: &LogEpochs) -> bool {
        match self.last_leader() {
            None => self.candidates().any(|(_, log)| !winner.extends(log)),
            Some(leader) => {
                self.partition.is_presumed_empty(leader)
                    && self.candidates().any(|(_, log)| log.last_entry() > winner.last_entry())
            }
        }
    }

    /// Rule 5.
    fn delays_forced_election(self, node: NodeId) -> bool {
        let are_all_empty =
            self.candidates().all(|(node, _)| self.partition.is_presumed_empty(node));
        if are_all_empty && self.candidates().next().is_some() && self.may_return_with_data(node) {
            return true;
        }

        if !self.is_running(node) {
            return false;
        }
        let Some(first_report) = self.report_times().min() else {
            return true;
        };

        let broker = self.logs().brokers.get(&node);
        let started_at = broker.map_or(self.logs().active_since, |broker| broker.first_contact);
        self.active.now.since(first_report.max(started_at)) < FORCED_ELECTION_TIMEOUT
    }

    /// Whether the replica is online on an active broker, or its broker is starting or has asked
    /// to be fenced.
    pub fn is_running(self, node: NodeId) -> bool {
        if self.active.get(node).is_some() {
            return self.is_available(node);
        }

        let session_timeout = self.logs().session_timeout;
        self.logs().brokers.get(&node).is_some_and(|broker| {
            !broker.is_stopped && self.active.now.since(broker.last_contact) <= session_timeout
        })
    }

    pub fn can_report(self, node: NodeId) -> bool {
        self.logs().brokers.get(&node).is_none_or(|broker| broker.can_report)
            && self.report(node).is_none_or(|report| report.log.is_some())
    }

    fn candidates(self) -> impl DoubleEndedIterator<Item = (NodeId, &'a LogEpochs)> {
        self.replicas().filter_map(move |node| Some((node, self.candidate_log(node)?)))
    }

    fn report_times(self) -> impl Iterator<Item = MonoTime> {
        self.replicas().filter_map(move |node| Some(self.report(node)?.received_at))
    }

    /// Only the registered process counts, because a restart can cost the reported entries.
    fn report(self, node: NodeId) -> Option<&'a ReceivedReport> {
        let reports = self.logs().partitions.get(&self.id)?;
        let registered = self.active.image.broker(node)?;
        reports.iter().find(|report| {
            report.broker == node
                && report.broker_epoch == registered.epoch
                && report.leader_epoch == self.partition.leader_epoch
        })
    }

    fn logs(self) -> &'a ReportedLogs {
        &self.active.managers.reported_logs
    }
}
