//! One shard on a worker: what the metadata asks for, what the owner has done, and the next call.
//!
//! | The metadata says | The owner has | Call | Report |
//! |---|---|---|---|
//! | prepare | nothing | `prepare` | prepared, or prepare failed |
//! | own | nothing, or has prepared | `open` | opened, or failed |
//! | close | opened it | `close` | closed, deleted, or failed |
//! | anything | opened it, with a grant that has ended | `close` as lost | failed, before the call, if the grant was released |
//! | nothing | prepared | `discard` | |
//! | own, while the worker stops | opened it | `close` | closed, or failed |
//! | own or close, while the worker stops | not opened it | none; a running `open` is cancelled | closed |
//!
//! A grant always ends before the report that lets the controller give the shard to another worker.

use std::sync::Arc;

use quorate_metadata::Partition;
use quorate_metadata::shards::ShardPhase;
use quorate_protocol::extensions::ShardReport;
use quorate_types::{LeaderEpoch, MonoTime, NodeId, PartitionEpoch};

use super::call::{Cancellation, Method};
use super::{CloseReason, Grant};

/// What the metadata asks this worker to do with a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    None,
    Prepare(PartitionEpoch),
    /// This worker has prepared the shard, and waits for the current owner to close it.
    Wait,
    Own(LeaderEpoch),
    Close(LeaderEpoch, CloseReason),
}

impl Duty {
    /// The duty of `worker`. A shard that closes has the reason that `close_reason` returns for its
    /// target.
    pub(super) fn of(
        shard: &Partition,
        worker: NodeId,
        close_reason: impl FnOnce(Option<NodeId>) -> CloseReason,
    ) -> Duty {
        let phase = ShardPhase::of(shard);
        match phase {
            ShardPhase::Closing { owner, target } if owner == worker => {
                Duty::Close(shard.leader_epoch, close_reason(target))
            }
            _ if phase.owner() == Some(worker) => Duty::Own(shard.leader_epoch),
            ShardPhase::Preparing { target, .. } if target == worker => {
                Duty::Prepare(shard.partition_epoch)
            }
            _ if phase.target() == Some(worker) => Duty::Wait,
            _ => Duty::None,
        }
    }

    /// The epoch of the grant that the metadata names.
    fn grant_epoch(self) -> Option<LeaderEpoch> {
        match self {
            Duty::Own(epoch) | Duty::Close(epoch, _) => Some(epoch),
            Duty::None | Duty::Prepare(_) | Duty::Wait => None,
        }
    }
}

/// The next call for a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Prepare(PartitionEpoch),
    Discard,
    Open(LeaderEpoch),
    Close(CloseReason),
}

/// The queue in which a call waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// Closes, discards, and the opens of shards that have not failed.
    Regular,
    /// The opens of shards that have failed. If these calls hang, they must not use up a lowered
    /// concurrency limit.
    Retry,
    Prepare,
}

/// A call that has not returned.
#[derive(Debug)]
pub(super) struct RunningCall {
    pub(super) step: Step,
    pub(super) lane: Lane,
    /// Measured with the lease's clock.
    pub(super) started_at: MonoTime,
    pub(super) deadline: MonoTime,
    pub(super) has_timed_out: bool,
    pub(super) cancellation: Cancellation,
}

/// A report without its shard: the kind, the epoch, and the reason of a failure.
pub(super) type Outcome = (i8, i32, String);

#[derive(Debug)]
pub(super) struct LocalShard {
    pub(super) topic: Arc<str>,
    duty: Duty,
    /// Set from the start of `open` until `open` fails or `close` returns.
    grant: Option<Grant>,
    /// The grant whose report `OPENING` the controller has acknowledged.
    pub(super) announced: Option<LeaderEpoch>,
    /// The move for which `prepare` was called. Cleared when `open` or `discard` is called.
    prepared_for: Option<PartitionEpoch>,
    /// The duty whose final report has been made. The metadata keeps showing this duty until the
    /// controller has acted on the report.
    finished: Option<Duty>,
    is_stopping: bool,
    pub(super) call: Option<RunningCall>,
}

impl LocalShard {
    pub(super) fn new(topic: Arc<str>) -> LocalShard {
        LocalShard {
            topic,
            duty: Duty::None,
            grant: None,
            announced: None,
            prepared_for: None,
            finished: None,
            is_stopping: false,
            call: None,
        }
    }

    /// Whether the owner holds no state for this shard. A shard whose call has timed out also
    /// counts as closed.
    pub(super) fn is_closed(&self) -> bool {
        match &self.call {
            Some(call) => call.has_timed_out,
            None => self.grant.is_none() && self.prepared_for.is_none(),
        }
    }

    /// Whether `open` has returned, and `close` has not.
    pub(super) fn is_open(&self) -> bool {
        self.grant.is_some() && !self.is_opening()
    }

    /// Whether the last request has dropped the shard.
    pub(super) fn is_drained(&self) -> bool {
        self.grant.as_ref().is_some_and(Grant::is_drained)
    }

    fn is_opening(&self) -> bool {
        matches!(self.call, Some(RunningCall { step: Step::Open(_), .. }))
    }

    /// Whether the entry can be dropped.
    pub(super) fn is_unused(&self) -> bool {
        self.duty == Duty::None && self.call.is_none() && self.is_closed()
    }

    pub(super) fn set_duty(&mut self, duty: Duty) {
        self.duty = duty;

        // A different leader epoch means that the shard was taken away, even if it has come back
        // since.
        if let Some(grant) = &self.grant
            && duty.grant_epoch() != Some(grant.epoch())
        {
            grant.end();
        }

        // A warm-up must not delay the shard of a dead owner, and is wasted after a cancelled move.
        if let Some(RunningCall { step: Step::Prepare(epoch), cancellation, .. }) = &self.call
            && duty != Duty::Prepare(*epoch)
        {
            cancellation.cancel();
        }
    }

    /// Updates the grant after the topic has gained shards, or its deletion has begun.
    pub(super) fn set_shard_count(&self, count: i32) {
        if let Some(grant) = &self.grant {
            grant.set_shard_count(count);
        }
    }

    /// The worker stops, and takes no further part in moves.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
        self.set_duty(match self.duty {
            Duty::Own(epoch) => Duty::Close(epoch, CloseReason::WorkerStops),
            Duty::Close(..) => self.duty,
            Duty::None | Duty::Prepare(_) | Duty::Wait => Duty::None,
        });

        if let Some(grant) = &self.grant {
            grant.begin_closing();
        }
        // The shard has served nobody, so it has nothing to flush.
        if let Some(call) = self.call.as_ref().filter(|_| self.is_opening()) {
            call.cancellation.cancel();
        }
    }

    /// A worker that stops opens nothing, and gives the shard back instead. Returns what to report.
    pub(super) fn decline_open(&mut self) -> Option<Outcome> {
        if !self.is_stopping || !matches!(self.next_step(), Some(Step::Open(_))) {
            return None;
        }
        self.finish(ShardReport::CLOSED, String::new())
    }

    /// Ends the grant and cancels the running call, as if the worker had crashed.
    pub(super) fn abandon(&self) {
        if let Some(grant) = &self.grant {
            grant.end();
        }
        if let Some(call) = &self.call {
            call.cancellation.cancel();
        }
    }

    /// The holder has given up the grant with that epoch. Returns what to report.
    pub(super) fn on_released(&mut self, epoch: LeaderEpoch, reason: String) -> Option<Outcome> {
        self.grant.as_ref().filter(|grant| grant.epoch() == epoch)?;

        // A flush that has begun may still succeed, so the successor waits for it. Otherwise the
        // report does not wait for `close`, which is likely to hang on the storage that has failed.
        let is_flushing = self.call.as_ref().is_some_and(
            |call| matches!(call.step, Step::Close(reason) if reason != CloseReason::Lost),
        );
        if is_flushing || self.duty.grant_epoch() != Some(epoch) {
            return None;
        }
        self.fail(reason)
    }

    /// The next call, unless one is running.
    pub(super) fn next_step(&self) -> Option<Step> {
        if self.call.is_some() {
            return None;
        }

        match (&self.grant, self.duty) {
            (Some(grant), _) if grant.has_ended() => Some(Step::Close(CloseReason::Lost)),
            (Some(_), Duty::Close(_, reason)) => Some(Step::Close(reason)),
            (Some(_), _) => None,

            // Open the shard even if it must be closed at once, so that the owner can delete its
            // data.
            (None, Duty::Own(epoch) | Duty::Close(epoch, _)) if !self.is_finished() => {
                Some(Step::Open(epoch))
            }
            (None, Duty::Prepare(epoch)) if self.prepared_for.is_none() && !self.is_finished() => {
                Some(Step::Prepare(epoch))
            }
            (None, Duty::Prepare(epoch)) if self.prepared_for == Some(epoch) => None,
            (None, Duty::Wait) => None,
            (None, _) => self.prepared_for.map(|_| Step::Discard),
        }
    }

    /// Starts the next step. `new_grant` is called if the step opens the shard.
    pub(super) fn start_step(
        &mut self,
        step: Step,
        lane: Lane,
        started_at: MonoTime,
        deadline: MonoTime,
        new_grant: impl FnOnce(LeaderEpoch) -> Grant,
    ) -> (Method, Cancellation) {
        self.prepared_for = None;
        let method = match step {
            Step::Prepare(epoch) => {
                self.prepared_for = Some(epoch);
                Method::Prepare
            }
            Step::Discard => Method::Discard,
            Step::Open(epoch) => Method::Open(self.grant.insert(new_grant(epoch)).clone()),
            Step::Close(reason) => {
                self.grant.iter().for_each(Grant::begin_closing);
                Method::Close(reason)
            }
        };

        let cancellation = Cancellation::default();
        self.call = Some(RunningCall {
            step,
            lane,
            started_at,
            deadline,
            has_timed_out: false,
            cancellation: cancellation.clone(),
        });
        (method, cancellation)
    }

    /// The call for `step` has returned. Returns what to report.
    pub(super) fn on_returned(
        &mut self,
        step: Step,
        result: Result<(), String>,
    ) -> Option<Outcome> {
        match (step, result) {
            (Step::Discard, _) => None,
            (Step::Prepare(epoch), _) if self.duty != Duty::Prepare(epoch) => None,
            (Step::Prepare(_), Ok(())) => self.finish(ShardReport::PREPARED, String::new()),
            (Step::Prepare(_), Err(reason)) => self.fail(reason),

            (Step::Open(epoch), Ok(())) => {
                let is_granted = self.grant.as_ref().is_some_and(|grant| !grant.has_ended());
                is_granted.then(|| (ShardReport::OPENED, epoch.0, String::new()))
            }
            (Step::Open(_) | Step::Close(_), result) => {
                let grant = self.grant.take()?;
                grant.end();

                if self.duty.grant_epoch() != Some(grant.epoch()) {
                    return None;
                }
                match (step, result) {
                    // The release or the timeout that has ended the grant is reported already.
                    (Step::Close(CloseReason::Lost), _) => self.fail(String::new()),
                    // The `open` was cancelled, which is not the shard's fault.
                    (Step::Open(_), _) if self.is_stopping => {
                        self.finish(ShardReport::CLOSED, String::new())
                    }
                    (_, Err(reason)) => self.fail(reason),
                    (Step::Close(CloseReason::Deleted), Ok(())) => {
                        self.finish(ShardReport::DELETED, String::new())
                    }
                    (_, Ok(())) => self.finish(ShardReport::CLOSED, String::new()),
                }
            }
        }
    }

    /// The running call has reached its deadline. The current duty cannot proceed until that call
    /// returns, so the duty is reported as failed.
    pub(super) fn on_timeout(&mut self, reason: String) -> Option<Outcome> {
        self.abandon();
        self.fail(reason)
    }

    fn fail(&mut self, reason: String) -> Option<Outcome> {
        let is_owner = self.duty.grant_epoch().is_some();
        self.finish(
            if is_owner { ShardReport::FAILED } else { ShardReport::PREPARE_FAILED },
            reason,
        )
    }

    /// Makes the final report of the current duty, once.
    fn finish(&mut self, kind: i8, reason: String) -> Option<Outcome> {
        let epoch = match self.duty {
            _ if self.is_finished() => return None,
            Duty::None | Duty::Wait => return None,
            Duty::Prepare(epoch) => epoch.0,
            Duty::Own(epoch) | Duty::Close(epoch, _) => epoch.0,
        };
        self.finished = Some(self.duty);
        Some((kind, epoch, reason))
    }

    /// Whether the final report of the current duty has been made. `Own` and `Close` with the same
    /// grant count as one duty.
    fn is_finished(&self) -> bool {
        self.finished.is_some_and(|finished| {
            finished == self.duty
                || (finished.grant_epoch().is_some()
                    && finished.grant_epoch() == self.duty.grant_epoch())
        })
    }
}
