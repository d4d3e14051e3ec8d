//! One turn of a replica: its time, whether it may wait for the disk, and what it has produced.

use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::{MonoTime, WallTime};

use super::messages::{Body, Peer, PeerMessage};
use super::node::StoreOutput;
use super::requests::{StoreError, StoreResponse};

/// How often a replica with waiting requests runs. The broker's thread can advance a high
/// watermark, and nothing else tells the replica of that.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a request may wait.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Who waits for a response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Caller {
    id: u64,
    deadline: MonoTime,
}

#[derive(Debug)]
pub(super) struct Round {
    pub partition: PartitionId,
    pub now: MonoTime,
    pub wall: WallTime,
    is_in_job: bool,

    pub outputs: Vec<StoreOutput>,
    /// Whether work is left that may wait for the disk.
    pub needs_job: bool,
    /// When the replica must run again without an input.
    pub deadline: Option<MonoTime>,
}

impl Round {
    pub(super) fn new(partition: PartitionId, now: MonoTime, wall: WallTime) -> Round {
        let outputs = Vec::new();
        Round { partition, now, wall, is_in_job: false, outputs, needs_job: false, deadline: None }
    }

    pub(super) fn in_job(self) -> Round {
        Round { is_in_job: true, ..self }
    }

    /// Whether a step may wait for the disk now. If not, leave the step undone, and a job will
    /// repeat the round.
    pub(super) fn may_block(&mut self) -> bool {
        self.needs_job |= !self.is_in_job;
        self.is_in_job
    }

    pub(super) fn wake_at(&mut self, at: MonoTime) {
        self.deadline = Some(self.deadline.map_or(at, |earlier| earlier.min(at)));
    }

    pub(super) fn new_caller(&self, id: u64) -> Caller {
        Caller { id, deadline: self.now + REQUEST_TIMEOUT }
    }

    /// Returns whether the caller keeps waiting, or else responds with a timeout.
    pub(super) fn keep_waiting(&mut self, caller: Caller) -> bool {
        if self.now >= caller.deadline {
            self.fail(caller, StoreError::TimedOut);
            return false;
        }
        self.wake_at(self.now + POLL_INTERVAL);
        true
    }

    pub(super) fn respond(&mut self, caller: Caller, result: Result<StoreResponse, StoreError>) {
        self.outputs.push(StoreOutput::Respond { request: caller.id, result });
    }

    pub(super) fn fail(&mut self, caller: Caller, error: StoreError) {
        self.respond(caller, Err(error));
    }

    pub(super) fn send(&mut self, to: Peer, body: Body, is_copy: bool) {
        let message = PeerMessage { partition: self.partition, body };
        self.outputs.push(StoreOutput::Send { to, message, is_copy });
    }
}
