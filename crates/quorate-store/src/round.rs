//! One turn of a replica: its time, whether it may wait for the disk, and what it has produced.

use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::{MonoTime, WallTime};

use crate::log::LogSync;
use crate::messages::{Body, Peer, PeerMessage};
use crate::requests::{StoreError, StoreResponse};

/// How often a replica with waiting requests runs. The broker's thread can advance a high
/// watermark, and nothing else tells the replica of that.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a request may wait.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Who waits for a response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    id: u64,
    deadline: MonoTime,
}

#[derive(Debug)]
pub(crate) struct Round {
    pub partition: PartitionId,
    pub now: MonoTime,
    pub wall: WallTime,
    is_in_job: bool,

    /// Each response, with the number of its request.
    pub responses: Vec<(u64, Result<StoreResponse, StoreError>)>,
    /// Each message, with whether later messages may overtake it.
    pub messages: Vec<(Peer, PeerMessage, bool)>,
    /// The sync that is to run beside the replica.
    pub sync: Option<LogSync>,
    /// Whether work is left that may wait for the disk.
    pub needs_job: bool,
    /// When the replica must run again without an input.
    pub deadline: Option<MonoTime>,
}

impl Round {
    pub(crate) fn new(partition: PartitionId, now: MonoTime, wall: WallTime) -> Round {
        Round {
            partition,
            now,
            wall,
            is_in_job: false,
            responses: Vec::new(),
            messages: Vec::new(),
            sync: None,
            needs_job: false,
            deadline: None,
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

    pub(crate) fn wake_at(&mut self, at: MonoTime) {
        self.deadline = Some(self.deadline.map_or(at, |earlier| earlier.min(at)));
    }

    pub(crate) fn new_caller(&self, id: u64) -> Caller {
        Caller { id, deadline: self.now + REQUEST_TIMEOUT }
    }

    /// Returns whether the caller keeps waiting, or else responds with a timeout.
    pub(crate) fn keep_waiting(&mut self, caller: Caller) -> bool {
        if self.now >= caller.deadline {
            self.fail(caller, StoreError::TimedOut);
            return false;
        }
        self.wake_at(self.now + POLL_INTERVAL);
        true
    }

    pub(crate) fn respond(&mut self, caller: Caller, result: Result<StoreResponse, StoreError>) {
        self.responses.push((caller.id, result));
    }

    pub(crate) fn fail(&mut self, caller: Caller, error: StoreError) {
        self.respond(caller, Err(error));
    }

    pub(crate) fn send(&mut self, to: Peer, body: Body, is_copy: bool) {
        let message = PeerMessage { partition: self.partition, body };
        self.messages.push((to, message, is_copy));
    }
}
