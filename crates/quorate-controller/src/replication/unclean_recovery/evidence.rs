//! What is known of the replicas of a partition without a leader, as plain data.
//!
//! The controller collects the evidence from its state, and `quorate topics
//! elect` from the controller's description. The methods state facts, and decide nothing.

use std::time::Duration;

use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::{NodeId, Offset};

use crate::replication::log_epochs::LogEpochs;

/// The input of an election.
#[derive(Debug, Clone, Default)]
pub struct Evidence<'a> {
    /// The replicas, the preferred one first.
    pub replicas: Vec<ReplicaEvidence<'a>>,
    /// The last log that each broker has reported in this outage, also by an earlier process.
    pub reported_logs: Vec<&'a LogEpochs>,
    /// Whether Kafka would elect the last leader, because the ISR and the ELR are or become empty.
    pub is_last_leader_next: bool,
    /// Whether the last leader has committed nothing alone, because the minimum ISR is above 1.
    pub commits_need_follower: bool,
    /// Whether one replica can stay away while a commit still has a copy, and another log is left.
    pub has_spare_copy: bool,
    /// Whether a recovery of the controllers has forgotten the ISR, the ELR and the last leader.
    pub has_unknown_isr: bool,
    /// Whether the feature ELR is on.
    pub has_elr: bool,
    /// How long an election waits for a replica that is down, if it may skip that replica.
    pub timeout: Duration,
}

/// What is known of one replica.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReplicaEvidence<'a> {
    /// The replica's broker.
    pub id: NodeId,
    /// Whether the replica runs, and can lead.
    pub status: ReplicaPresence,
    /// Whether its broker is registered. A broker can run for a moment without that.
    pub is_registered: bool,
    /// Whether its broker should lead only if no other can.
    pub is_marked: bool,
    /// Whether the replica has led last.
    pub is_last_leader: bool,
    /// Whether the replica is in the ISR or the ELR, unless it reports a crash or a loss since.
    pub is_eligible: bool,
    /// Whether the replica is in the ELR, or has left it since the last leadership.
    pub is_in_elr: bool,
    /// Whether the replica stores a watermark.
    pub has_watermarks: bool,
    /// What that watermark shows, once the replica has reported its log.
    pub trust: Option<LogTrust>,
    /// Whether a reassignment is adding the replica.
    pub is_being_added: bool,
    /// Whether the replica is being added, and was never known to be complete.
    pub is_unfinished_copy: bool,
    /// Whether the replica has a new disk, or has lost files.
    pub is_presumed_empty: bool,
    /// Whether the replica has a new disk. Its old disk may still return.
    pub has_new_disk: bool,
    /// How the log can become known.
    pub source: LogAccess,
    /// The log of the registered process. A restart can cost entries, so no earlier one counts.
    pub log: Option<KnownLog<'a>>,
    /// Why the log of an available stock broker is unknown, if its reads keep failing.
    pub read_error: Option<&'a str>,
    /// The time since the first contact with the broker's process.
    pub running_for: Duration,
    /// The time since the last contact with a broker that is not active.
    pub silent_for: Option<Duration>,
}

/// Whether a replica runs, and can lead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReplicaPresence {
    /// The replica can lead now, regardless of what its log contains.
    Available,
    /// The broker is active, but the replica's directory is offline.
    Offline,
    /// The broker runs and stays fenced, because it is starting or sick.
    Starting,
    /// The broker has asked to be unfenced.
    Unfencing,
    /// The broker is fenced, and a new active controller has not heard from it yet.
    Unheard,
    /// The broker has stopped, or has been silent for a session.
    #[default]
    Down,
}

/// How the log of a replica can become known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogAccess {
    /// The broker reports the log in a heartbeat.
    #[default]
    Report,
    /// The controller reads the log from a stock broker.
    Read,
    /// Nobody can learn the log.
    Unknown,
}

/// A log that was reported or read.
#[derive(Debug, Clone, Copy)]
pub struct KnownLog<'a> {
    /// The epochs of the log.
    pub epochs: &'a LogEpochs,
    /// The log start offset. The epochs of a compacted log can begin later.
    pub start: Offset,
    /// Whether the log loses no acknowledged entry in a crash.
    pub syncs: bool,
    /// How many uncommitted entries a crash can have taken from such a log while it led.
    pub max_unsynced_entries: i32,
    /// The time since the log became known.
    pub age: Duration,
}

impl<'a> ReplicaEvidence<'a> {
    pub(crate) fn is_available(&self) -> bool {
        self.status == ReplicaPresence::Available
    }

    pub(crate) fn is_running(&self) -> bool {
        use ReplicaPresence::{Available, Starting, Unfencing};
        matches!(self.status, Available | Starting | Unfencing)
    }

    /// Whether the replica is not presumed empty, and may be able to lead soon.
    pub(crate) fn may_return_with_data(&self) -> bool {
        !self.is_presumed_empty && (self.is_running() || self.status == ReplicaPresence::Unheard)
    }

    /// Whether the replica is known to have all committed records.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_eligible && !self.is_presumed_empty
    }

    /// Whether the replica has reported a log that its watermark confirms.
    pub(crate) fn is_trusted(&self) -> bool {
        self.trust.is_some_and(|trust| !trust.is_suspect())
    }

    /// Whether the replica still has its disk and its files, and its log loses nothing in a crash.
    pub(crate) fn is_durable(&self) -> bool {
        !self.is_presumed_empty && self.log.is_some_and(|log| log.syncs)
    }

    pub(crate) fn epochs(&self) -> Option<&'a LogEpochs> {
        self.log.map(|log| log.epochs)
    }

    /// The log, if the replica can lead now.
    pub(crate) fn candidate_log(&self) -> Option<&'a LogEpochs> {
        self.epochs().filter(|_| self.is_available())
    }

    pub(crate) fn has_entries(&self) -> bool {
        self.epochs().is_some_and(|log| log.last_entry().is_some())
    }

    /// Whether the election of this replica is proven to erase nothing on `other`.
    pub fn covers(&self, other: &ReplicaEvidence<'_>) -> bool {
        let has_led = self.is_last_leader && !self.is_presumed_empty;
        match (self.epochs(), other.epochs()) {
            // The last leader has committed its own records at all those offsets.
            (Some(own), Some(theirs)) if has_led && theirs.end() <= own.start => true,
            // Without an epoch, nothing shows that this log is no abandoned branch.
            (Some(own), theirs) if own.last_entry().is_none() && own.start > Offset::ZERO => {
                Some(own) == theirs
            }
            (Some(own), Some(theirs)) => own.covers(theirs) && !self.lacks_start_of(other),
            (None, Some(theirs)) => theirs.end() == Offset::ZERO,
            (_, None) => self.id == other.id,
        }
    }

    /// Whether this replica covers `other`, or has entries of a later epoch.
    pub fn supersedes(&self, other: &ReplicaEvidence<'_>) -> bool {
        let last_epoch = |replica: &ReplicaEvidence| Some(replica.epochs()?.last_entry()?.0);
        let epochs = last_epoch(self).zip(last_epoch(other));
        self.covers(other) || epochs.is_some_and(|(own, theirs)| own > theirs)
    }

    /// Whether this replica has everything of `other`, and more.
    pub fn is_ahead_of(&self, other: &ReplicaEvidence<'_>) -> bool {
        self.covers(other) && !other.covers(self)
    }

    /// Whether `other` has records before the start of this log, which this replica may have lost.
    ///
    /// A late start usually means that retention has deleted those records on purpose. But a new
    /// disk may have received only the last segments of its old log.
    pub fn lacks_start_of(&self, other: &ReplicaEvidence<'_>) -> bool {
        self.log.zip(other.log).is_some_and(|(own, theirs)| {
            self.is_presumed_empty && theirs.epochs.has_entries() && theirs.start < own.start
        })
    }
}

impl<'a> Evidence<'a> {
    pub(crate) fn replica(&self, id: NodeId) -> Option<&ReplicaEvidence<'a>> {
        self.replicas.iter().find(|replica| replica.id == id)
    }

    pub(crate) fn last_leader(&self) -> Option<&ReplicaEvidence<'a>> {
        self.replicas.iter().find(|replica| replica.is_last_leader)
    }

    /// The replicas that can lead now, with their logs.
    pub(crate) fn candidates(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&ReplicaEvidence<'a>, &'a LogEpochs)> + Clone {
        self.replicas.iter().filter_map(|replica| Some((replica, replica.candidate_log()?)))
    }

    /// The ids of the replicas that meet a condition.
    pub(crate) fn ids(&self, condition: impl Fn(&ReplicaEvidence<'a>) -> bool) -> Vec<NodeId> {
        self.replicas
            .iter()
            .filter(|replica| condition(replica))
            .map(|replica| replica.id)
            .collect()
    }

    pub(crate) fn are_all_presumed_empty(&self) -> bool {
        self.replicas.iter().all(|replica| replica.is_presumed_empty)
    }

    /// The time since each known log has become known.
    pub(crate) fn log_ages(&self) -> impl Iterator<Item = Duration> {
        self.replicas.iter().filter_map(|replica| Some(replica.log?.age))
    }

    /// Whether a replica that has or may have led last is presumed empty. Its old disk may hold
    /// records that no other disk has.
    pub(crate) fn may_have_lost_leaders_disk(&self) -> bool {
        match self.last_leader() {
            Some(leader) => leader.is_presumed_empty,
            None => self.replicas.iter().any(|replica| replica.is_presumed_empty),
        }
    }

    /// Whether the old disk of `replica` may hold records that no other disk has.
    pub(crate) fn is_disk_missing(&self, replica: &ReplicaEvidence<'_>) -> bool {
        // If the leader syncs and commits nothing alone, a follower has synced each commit too.
        let has_other_copy = replica.is_last_leader
            && self.commits_need_follower
            && replica.log.is_some_and(|log| log.syncs || replica.has_watermarks)
            && self.ids(|other| other.is_presumed_empty) == [replica.id];
        let is_replaceable =
            has_other_copy || self.last_leader().is_some_and(ReplicaEvidence::is_durable);
        replica.has_new_disk && !is_replaceable && !self.are_all_presumed_empty()
    }

    /// The available stock brokers whose logs an automatic election lacks.
    pub(crate) fn logs_to_read(&self) -> Vec<NodeId> {
        let is_compared = self.has_stock_logs()
            && !self.replicas.iter().any(ReplicaEvidence::is_complete)
            && !self.may_have_lost_leaders_disk();
        self.ids(|replica| {
            let is_unread = replica.source == LogAccess::Read && replica.log.is_none();
            (is_compared || self.has_unknown_isr) && is_unread && replica.is_available()
        })
    }

    /// Whether the logs are compared although some are those of stock brokers.
    pub(crate) fn has_stock_logs(&self) -> bool {
        let has_source = |source| self.replicas.iter().any(|replica| replica.source == source);
        self.replicas.len() > 1
            && self.has_elr
            && has_source(LogAccess::Read)
            && !has_source(LogAccess::Unknown)
    }

    /// Whether the last leader can lead, with a complete log as far as the controller can tell.
    pub(crate) fn is_last_leader_intact(&self) -> bool {
        self.last_leader().is_some_and(ReplicaEvidence::is_available)
            && self.is_leaders_log_intact()
    }

    /// Whether the last leader has reported a durable log, and nothing suggests a loss of entries.
    pub(crate) fn is_leaders_log_intact(&self) -> bool {
        let leader = self.last_leader().filter(|leader| leader.is_durable());
        let Some((leader, log)) = leader.and_then(|leader| Some((leader, leader.log?))) else {
            return false;
        };

        // A follower with more entries shows that the leader has lost some, but not how many. A
        // replica that is down may have the rest. The report of an earlier process proves that too.
        // Only a leader that sends before its own sync can lose an uncommitted tail.
        let sent_end = log.epochs.end().0.saturating_add(log.max_unsynced_entries.max(0).into());
        let mut reported = self.reported_logs.iter();
        if reported.any(|other| other.extends(log.epochs) && other.end().0 > sent_end) {
            return false;
        }

        // A second empty log suggests that the partition is empty, unless that log is new.
        let is_empty_and_alone = self.candidates().all(|(replica, _)| {
            let is_new = replica.is_presumed_empty || replica.is_being_added;
            !replica.has_entries() && (replica.id == leader.id || is_new)
        });
        !is_empty_and_alone
    }
}
