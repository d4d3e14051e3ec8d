//! One turn of a replica: its time, whether it may wait for the disk, and what it has produced.

use std::fmt;
use std::time::Duration;

use quorate_broker::replicas::LogPosition;
use quorate_metadata::PartitionId;
use quorate_types::{MonoTime, WallTime};

use crate::callers::StoreCaller;
use crate::log::LogSync;
use crate::messages::{Body, Peer, PeerMessage};
use crate::requests::{StoreError, StoreResponse};
use crate::user_state::StateRead;

/// How often a replica with waiting requests runs. The broker's thread can advance a high
/// watermark, and nothing else tells the replica of that.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A response, with the number of its request.
pub(crate) type Response = (u64, Result<StoreResponse, StoreError>);

/// A request that waits until the replica's state has reached a position.
#[derive(Debug)]
pub(crate) struct Query {
    pub caller: StoreCaller,
    pub position: LogPosition,
    /// `None` for the writer of the entry before that position.
    pub read: Option<StateRead>,
}

/// What a job does beside the replica, and under no lock.
pub(crate) struct Work(pub Box<dyn FnOnce() + Send>);

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Work")
    }
}

#[derive(Debug)]
pub(crate) struct Round {
    pub partition: PartitionId,
    pub now: MonoTime,
    pub wall: WallTime,
    /// The node's own clock, before the correction that gives `wall`.
    pub own_wall: WallTime,
    /// A time that has passed even if one clock is wrong, if the node knows one.
    pub confirmed: Option<WallTime>,
    /// The time since which the wall clock has not jumped back.
    pub steady_since: WallTime,
    /// How long a sync takes on this node.
    pub sync_time: Duration,
    /// How many [paced](crate::pacer) jobs wait on this node.
    pub paced_jobs: usize,
    /// Whether too many entries of the topic wait for the disk.
    pub is_backlogged: bool,
    is_in_job: bool,

    pub responses: Vec<Response>,
    /// The requests that the replica's state takes over in the same round.
    pub queries: Vec<Query>,
    pub work: Vec<Work>,
    /// The work that reads the log's files, each with its bytes and whether it is paced.
    pub reads: Vec<(Work, usize, bool)>,
    /// Each message, with whether later messages may overtake it.
    pub messages: Vec<(Peer, PeerMessage, bool)>,
    /// The sync that is to run beside the replica.
    pub sync: Option<LogSync>,
    /// Whether work is left that may wait for the disk.
    pub needs_job: bool,
    /// Whether the replica is being restored, so that its jobs are paced.
    pub is_restoring: bool,
    /// Whether the round has taken a step of a backup.
    pub has_exported: bool,
    /// Whether the replica has entries that it has not synced yet.
    pub has_unsynced: bool,
    /// When the replica must run again without an input.
    pub deadline: Option<MonoTime>,
    /// The same, but not rounded to share a wakeup.
    pub exact_deadline: Option<MonoTime>,
}

impl Round {
    pub(crate) fn new(partition: PartitionId, now: MonoTime, wall: WallTime) -> Round {
        Round {
            partition,
            now,
            wall,
            own_wall: wall,
            confirmed: None,
            steady_since: wall,
            sync_time: Duration::ZERO,
            paced_jobs: 0,
            is_backlogged: false,
            is_in_job: false,
            responses: Vec::new(),
            queries: Vec::new(),
            work: Vec::new(),
            reads: Vec::new(),
            messages: Vec::new(),
            sync: None,
            needs_job: false,
            is_restoring: false,
            has_exported: false,
            has_unsynced: false,
            deadline: None,
            exact_deadline: None,
        }
    }

    /// A round on the storage's thread, which only responds to requests.
    pub(crate) fn without_time(partition: PartitionId) -> Round {
        Round::new(partition, MonoTime::ZERO, WallTime(0))
    }

    pub(crate) fn in_job(self) -> Round {
        Round { is_in_job: true, ..self }
    }

    /// Whether a step may wait for the disk.
    pub(crate) fn is_in_job(&self) -> bool {
        self.is_in_job
    }

    /// Repeats the round in a job, for a step that was left undone because it may wait.
    pub(crate) fn request_job(&mut self) {
        self.needs_job = true;
    }

    /// Whether a write waits for the outputs of this round.
    pub(crate) fn advances_write(&self) -> bool {
        let is_written = |(_, result): &(_, _)| matches!(result, Ok(StoreResponse::Written(_)));
        self.sync.is_some() || self.responses.iter().any(is_written)
    }

    /// Drops a value in a job, because that runs the user's code or frees a large file.
    pub(crate) fn discard(&mut self, value: impl Send + 'static) {
        self.work.push(Work(Box::new(move || drop(value))));
    }

    pub(crate) fn wake_at(&mut self, at: MonoTime) {
        self.deadline = Some(self.deadline.map_or(at, |earlier| earlier.min(at)));
    }

    /// Returns whether the caller keeps waiting, or else ends its request.
    pub(crate) fn keep_waiting(&mut self, caller: &StoreCaller) -> bool {
        if caller.has_given_up() {
            self.fail(caller, StoreError::TimedOut);
            return false;
        }
        self.wake_at(self.now + POLL_INTERVAL);
        true
    }

    pub(crate) fn respond(
        &mut self,
        caller: &StoreCaller,
        result: Result<StoreResponse, StoreError>,
    ) {
        self.responses.push((caller.number(), result));
    }

    pub(crate) fn fail(&mut self, caller: &StoreCaller, error: StoreError) {
        self.respond(caller, Err(error));
    }

    pub(crate) fn send(&mut self, to: Peer, body: Body, is_copy: bool) {
        let message = PeerMessage { partition: self.partition, body };
        self.messages.push((to, message, is_copy));
    }
}
