//! What is known of the replicas of a partition without a leader, as plain data.
//!
//! The controller collects the evidence from its state, and `quorate topics
//! elect` from the controller's description. The methods state facts, and decide nothing.

use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::{LeaderEpoch, NodeId, Offset};

use crate::replication::log_epochs::LogEpochs;

/// The input of an election.
#[derive(Debug, Clone, Default)]
pub struct Evidence<'a> {
    /// The replicas, the preferred one first.
    pub replicas: Vec<ReplicaEvidence<'a>>,
    /// Whether the replicas store watermarks, as those of `quorate::store` do.
    pub has_watermarks: bool,
    /// Whether a recovery of the controllers has forgotten the ISR, the ELR and the last leader.
    pub has_unknown_isr: bool,
    /// Whether the minimum ISR and the number of replicas are above 1.
    pub commits_need_follower: bool,
    /// Whether a report in this outage shows entries that the last leader must have lost.
    pub is_last_leader_behind: bool,
    /// Whether the repair is on, or has been on and may have left copies behind.
    pub has_repair_key: bool,
    /// Whether the logs of the replicas that can lead have been known for the timeout.
    pub has_timed_out: bool,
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
    /// Whether the replica is in the ISR or the ELR, or has left the ELR to be mended.
    pub is_eligible: bool,
    /// Whether a reassignment is adding the replica.
    pub is_being_added: bool,
    /// Whether the replica has a new disk, or has lost files.
    pub is_presumed_empty: bool,
    /// Whether the replica is on another disk than its last one, which may still return.
    pub has_new_disk: bool,
    /// How the log can become known.
    pub source: LogAccess,
    /// The log of the registered process. A restart can cost entries, so no earlier one counts.
    pub log: Option<KnownLog<'a>>,
    /// Why the log of an available stock broker is unknown, if its reads keep failing.
    pub read_error: Option<&'a str>,
    /// Whether the replica runs, and has had only a few seconds to report and to be unfenced.
    pub is_expected: bool,
}

/// Whether a replica runs, and can lead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReplicaPresence {
    /// The replica can lead now, regardless of what its log contains.
    Available,
    /// The broker is active, but the replica's directory is offline.
    Offline,
    /// The broker runs but cannot lead, because it is starting or sick.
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
    /// What the log's watermark shows, if it has one.
    pub trust: Option<LogTrust>,
    /// The watermark of a log that lacks committed entries, and otherwise 0.
    pub committed_end: Offset,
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

    /// Whether the replica is being added, and was never known to be complete.
    pub(crate) fn is_copy(&self) -> bool {
        self.is_being_added && !self.is_eligible && !self.is_last_leader
    }

    pub(crate) fn trust(&self) -> Option<LogTrust> {
        self.log?.trust
    }

    /// Whether the replica is known to have lost entries, or to be on another disk.
    pub(crate) fn is_suspect(&self) -> bool {
        self.is_presumed_empty || self.trust().is_some_and(LogTrust::is_suspect)
    }

    /// Whether the replica should have all committed records.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_eligible && !self.is_suspect()
    }

    /// Whether the replica has reported a log that its watermark confirms. An earlier disk agrees
    /// with its own watermark, but lacks what was committed since.
    pub(crate) fn is_trusted(&self) -> bool {
        self.trust().is_some() && !self.is_suspect()
    }

    /// Whether the replica still has its disk and its files, and its log loses nothing in a crash.
    pub(crate) fn is_durable(&self) -> bool {
        !self.is_presumed_empty && self.log.is_some_and(|log| log.syncs)
    }

    pub(crate) fn epochs(&self) -> Option<&'a LogEpochs> {
        self.log.map(|log| log.epochs)
    }

    pub(crate) fn last_entry(&self) -> Option<(LeaderEpoch, Offset)> {
        self.epochs()?.last_entry()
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
    /// The replica on this broker, if it can lead now.
    pub fn available(&self, id: NodeId) -> Option<&ReplicaEvidence<'a>> {
        self.replicas.iter().find(|replica| replica.id == id && replica.is_available())
    }

    pub(crate) fn last_leader(&self) -> Option<&ReplicaEvidence<'a>> {
        self.replicas.iter().find(|replica| replica.is_last_leader)
    }

    /// Whether any replica meets a condition.
    pub(crate) fn has(&self, condition: impl Fn(&ReplicaEvidence<'a>) -> bool) -> bool {
        self.replicas.iter().any(condition)
    }

    /// A replica whose report is due may hang, so it is ranked only if no comparison is certain to
    /// follow.
    pub(crate) fn can_win(&self, replica: &ReplicaEvidence<'_>) -> bool {
        replica.is_available()
            && (replica.log.is_some()
                || self.replicas.len() == 1
                || self.has(|other| other.source != LogAccess::Report))
    }

    pub(crate) fn candidates(&self) -> impl DoubleEndedIterator<Item = &ReplicaEvidence<'a>> {
        self.replicas.iter().filter(|replica| self.can_win(replica))
    }

    pub(crate) fn has_only_copies(&self) -> bool {
        self.candidates().all(ReplicaEvidence::is_copy)
    }

    /// Whether the broker is a stock broker whose log could lead to an automatic election.
    pub(crate) fn needs_read(&self, id: NodeId) -> bool {
        let is_unread =
            |replica: &ReplicaEvidence| replica.source == LogAccess::Read && replica.log.is_none();
        self.available(id).is_some_and(is_unread)
            && !self
                .has(|other| other.is_complete() || (other.is_last_leader && other.has_new_disk))
    }
}
