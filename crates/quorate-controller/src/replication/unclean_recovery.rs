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
//! 3. **After a timeout, replicas that are down are skipped,** if the last leader has reported a
//!    durable log and nothing suggests that it has lost entries. An unregistered replica is skipped
//!    under the same condition, but at once.
//! 4. **An operator chooses between diverged logs if rule 1 has no reliable basis:** the last
//!    leader is unknown, or its log may have been restored from an outdated copy. Or it may have
//!    lost entries, and two diverged logs both contain what it still has.
//! 5. **A forced election waits only briefly, and only for running replicas.** An operator or the
//!    topic has put availability first. But a replica that is presumed empty waits for as long as
//!    another replica is starting.
//! 6. **If nobody can learn the log of a replica, no logs are compared.** The
//!    [election](super::election) then follows Kafka's rules, except for replicas that are presumed
//!    empty.
//! 7. **No rule waits for a replica whose reported log the winner contains.** For example, a broker
//!    that has asked to be fenced can report for hours without being able to lead. A winner that is
//!    presumed empty proves nothing, because it may hold only the end of its old log.
//! 8. **An unfinished copy causes no election.** A replica that a reassignment is adding may hold
//!    almost nothing. So the rules above must choose a winner among the older replicas first, and
//!    the copy takes its place only with a better log. Otherwise only an operator can elect the
//!    copy. A copy that is down is awaited like any replica, because it may have been in sync.
//!    Kafka lacks this rule, so it holds only in clusters that have the repair's key.
//! 9. **A report counts only once the metadata knows its disk.** Otherwise a backup on a new disk
//!    would pass for the log that the replica had.
//!
//! # Stock brokers
//!
//! Stock brokers report nothing and do not sync, so a full node [reads](super::log_reads) their
//! logs. With ELR, these rules replace rules 1 to 4 for an election that is not forced:
//!
//! 10. **Every log must be known, and the winner must contain all others.** Nobody is skipped. A
//!     tail does not count if the last leader's log has a later epoch, which has replaced that
//!     tail.
//! 11. **A cluster with Kafka's defaults elects the last leader after the timeout,** if a running
//!     broker cannot be read. Its upgrade must not make every crash need an operator. A known log
//!     that contains the last leader's and all other known logs still wins.
//!
//! The logs of stock brokers can diverge if a new leader dies within a heartbeat interval of its
//! election. Such a partition waits for an operator.

use std::time::Duration;

use quorate_metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate_metadata::{MetadataImage, NodeList, Partition, PartitionId};
use quorate_types::{DirectoryId, MonoTime, NodeId};

use super::log_epochs::LogEpochs;
use super::reported_logs::{ReadFailure, ReceivedReport, ReportedLogs};
use crate::partitions::active_brokers::ActiveBrokers;

/// The default timeout of rule 3.
pub(crate) const DEFAULT_RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a forced election waits for the report of a running replica.
pub(super) const FORCED_ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// Rules 4 and 10.
    Diverged,
    /// Rules 6 and 11, or the partition has only one replica.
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
        if !is_forced && self.has_stock_logs() {
            return self.compare_stock_logs();
        }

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
                if !is_forced && !self.is_lossless(winner) && self.needs_operator(log) {
                    return RecoveryDecision::Diverged;
                }
                RecoveryDecision::Elect(winner)
            }
            _ => RecoveryDecision::WaitFor(awaited),
        }
    }

    /// Whether rules 10 and 11 apply.
    pub fn has_stock_logs(self) -> bool {
        let is_stock = |node| self.logs().is_stock(node);
        self.partition.replicas.len() > 1
            && self.active.image.features().is_elr_enabled()
            && self.replicas().any(is_stock)
            && self.replicas().all(|node| is_stock(node) || self.can_report(node))
    }

    /// Rules 10 and 11.
    fn compare_stock_logs(self) -> RecoveryDecision {
        if self.complete_replicas().next().is_some() {
            return RecoveryDecision::WaitForCompleteReplica;
        }

        // The old disk of the last leader may hold records that no other disk has.
        let may_have_led = |node: &NodeId| self.last_leader().is_none_or(|leader| leader == *node);
        if self.replicas().filter(may_have_led).any(|node| self.partition.is_presumed_empty(node)) {
            return RecoveryDecision::CannotCompare;
        }

        let unknown: NodeList =
            self.replicas().filter(|node| self.candidate_log(*node).is_none()).collect();
        if !unknown.is_empty() && !self.has_given_up_reading() {
            return RecoveryDecision::WaitFor(unknown);
        }
        if unknown.iter().any(may_have_led) {
            return RecoveryDecision::CannotCompare;
        }

        let last_epoch = |log: &LogEpochs| Some(log.last_entry()?.0);
        let of_leader =
            self.last_leader().and_then(|leader| last_epoch(self.candidate_log(leader)?));
        let is_replaced =
            |log| last_epoch(log).zip(of_leader).is_some_and(|(own, later)| own < later);
        let winners = self.candidates().filter(|(node, winner)| {
            !self.partition.is_presumed_empty(*node)
                && self.candidates().all(|(_, log)| winner.covers(log) || is_replaced(log))
        });

        // Among equal logs the last leader wins, as in Kafka.
        let rank = |&node: &NodeId| {
            let has_led = self.last_leader() == Some(node);
            (!has_led, self.is_unfinished_copy(node), self.active.is_marked(node))
        };
        match winners.map(|(node, _)| node).min_by_key(rank) {
            Some(winner) => RecoveryDecision::Elect(winner),
            None if unknown.is_empty() => RecoveryDecision::Diverged,
            None => RecoveryDecision::CannotCompare,
        }
    }

    /// Rule 11. The timeout runs from the first failed read, and restarts with each broker that
    /// returns.
    fn has_given_up_reading(self) -> bool {
        let failures = self.replicas().filter_map(|node| self.read_failure(node));
        let Some(failed_at) = failures.map(|failure| failure.first_at).min() else {
            return false;
        };

        let brokers = self.replicas().filter_map(|node| self.logs().brokers.get(&node));
        let since = brokers.map(|broker| broker.first_contact).fold(failed_at, MonoTime::max);
        !self.active.image.has_safe_defaults() && self.active.now.since(since) >= self.timeout
    }

    /// The running stock brokers whose logs the election lacks.
    pub fn unread_logs(self) -> NodeList {
        if self.partition.leader.is_some() || !self.has_stock_logs() {
            return NodeList::new();
        }
        // Rule 11 ends only the wait, because a later read may still succeed.
        let waiting = UncleanRecovery { timeout: Duration::MAX, ..self };
        let RecoveryDecision::WaitFor(mut nodes) = waiting.compare_stock_logs() else {
            return NodeList::new();
        };
        nodes.retain(|node| self.logs().is_stock(*node) && self.is_available(*node));
        nodes
    }

    /// Why the log of a running stock broker is unknown, if a read has failed.
    pub fn read_failure(self, node: NodeId) -> Option<&'a ReadFailure> {
        let is_unread = self.is_available(node) && self.report(node).is_none();
        self.logs().read_failure(node).filter(|_| is_unread)
    }

    /// Whether the election of `winner` is proven to lose no committed record, although that
    /// replica is in neither the ISR nor the ELR.
    pub fn is_lossless(self, winner: NodeId) -> bool {
        // Without ELR, the last leader stays in the ISR even if a crash has cut its log. A durable
        // log survives a crash, but an empty log may be what a deletion of its files has left.
        let has_elr = self.active.image.features().is_elr_enabled();
        let has_entries = |node| self.reported_log(node).and_then(LogEpochs::last_entry).is_some();
        self.complete_replicas().any(|node| has_elr || (self.is_durable(node) && has_entries(node)))
            && self.contains_complete_replicas(winner)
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
        if !self.is_last_leader_intact() {
            return false;
        }

        // A running broker registers again if an operator has unregistered it by mistake.
        if self.active.image.broker(node).is_none() {
            return !self.is_running(node);
        }

        // A placeholder hides that a replica is offline, and will therefore never report.
        let will_report = self.is_running(node) && !self.partition.is_presumed_empty(node);
        if will_report {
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
        let Some(of_leader) = self.candidate_log(leader).filter(|_| self.is_durable(leader)) else {
            return false;
        };

        // A follower with more entries shows that the leader has lost some, but not how many. A
        // replica that is down may have the rest. The report of an earlier process proves that too.
        // Only a leader that sends before its own sync can lose an uncommitted tail.
        let unsynced = self.report(leader).map_or(0, |report| report.max_unsynced_entries.max(0));
        let sent_end = of_leader.end().0.saturating_add(unsynced.into());
        let reports = self.logs().partitions.get(&self.id).into_iter().flatten();
        let mut logs = reports.filter_map(|report| report.log.as_ref());
        if logs.any(|log| log.extends(of_leader) && log.end().0 > sent_end) {
            return false;
        }

        // A second empty log suggests that the partition is empty, unless that log is new.
        let is_new =
            |node| self.partition.is_presumed_empty(node) || self.partition.adding.contains(&node);
        let is_empty_and_alone = self
            .candidates()
            .all(|(node, log)| log.last_entry().is_none() && (node == leader || is_new(node)));
        !is_empty_and_alone
    }

    /// Whether the replica still has its disk and its files, and its log loses nothing in a crash.
    fn is_durable(self, node: NodeId) -> bool {
        !self.partition.is_presumed_empty(node)
            && self.report(node).is_some_and(|report| report.is_durable)
    }

    /// Rule 4.
    fn needs_operator(self, winner: &LogEpochs) -> bool {
        let leader = self.last_leader();
        let of_leader = leader.and_then(|leader| self.reported_log(leader));

        // After a crash, deleted files look like a log that has always been empty.
        let has_entries = of_leader.is_some_and(|log| log.last_entry().is_some());
        if has_entries && leader.is_some_and(|leader| self.is_durable(leader)) {
            return false;
        }

        let may_be_outdated = leader.is_some_and(|leader| self.partition.is_presumed_empty(leader));
        self.candidates().any(|(_, log)| {
            let may_be_right = of_leader.is_none_or(|last| log.extends(last));
            (may_be_right && !winner.extends(log))
                || (may_be_outdated && log.last_entry() > winner.last_entry())
        })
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

        // Rule 9.
        let is_known = |disk: DirectoryId| disk.is_placeholder() || registered.has_online_dir(disk);
        if !self.partition.directory(node).is_none_or(is_known) {
            return None;
        }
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
