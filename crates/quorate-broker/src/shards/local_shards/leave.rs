//! The deadline of a worker that leaves. The worker's process is killed soon afterwards, so no
//! flush may depend on another worker.
//!
//! | Part of the timeout | From then on |
//! |---|---|
//! | none | the controller hands the shards over |
//! | a quarter | the shards no longer wait for the trial of a new worker |
//! | half | requests are told to end, and the worker closes the remaining shards itself and reports that |
//! | three quarters | the limit of concurrent calls is lifted, so that a shard which hangs does not block the flush of other shards |
//! | all | the worker stops, and names the shards that are not closed |

use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_metadata::shards::ShardPhase;
use quorate_types::MonoTime;

use super::{LocalShards, method_name};
use crate::shards::CloseReason;
use crate::shards::local_shard::{LocalShard, Step};

/// How often the worker logs what it waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

/// The maximum number of shards that a log line names.
const MAX_LOGGED_SHARDS: usize = 8;

/// The rows of the [table](self).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaveStage {
    HandingOver,
    SkippingTrials,
    Closing,
    ClosingWithoutLimit,
    Expired,
}

impl LeaveStage {
    /// The next stage, and the quarters of the timeout after which it begins.
    fn next(self) -> Option<(LeaveStage, u32)> {
        match self {
            LeaveStage::HandingOver => Some((LeaveStage::SkippingTrials, 1)),
            LeaveStage::SkippingTrials => Some((LeaveStage::Closing, 2)),
            LeaveStage::Closing => Some((LeaveStage::ClosingWithoutLimit, 3)),
            LeaveStage::ClosingWithoutLimit => Some((LeaveStage::Expired, 4)),
            LeaveStage::Expired => None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Leave {
    started_at: MonoTime,
    stage: LeaveStage,
    next_log: MonoTime,
    /// The shards whose `close` has failed or was not done at the deadline, each with the reason.
    unclosed: Vec<String>,
}

impl LocalShards {
    /// Starts the leave timeout, unless it runs already.
    pub(crate) fn begin_leaving(&mut self, now: MonoTime) {
        self.leave.get_or_insert(Leave {
            started_at: now,
            stage: LeaveStage::HandingOver,
            next_log: now + LOG_INTERVAL,
            unclosed: Vec::new(),
        });
    }

    /// Whether the leave timeout has passed, so that the worker must stop without waiting for
    /// anything.
    pub(crate) fn has_leave_expired(&self) -> bool {
        self.has_reached(LeaveStage::Expired)
    }

    pub(crate) fn unclosed_shards(&self) -> &[String] {
        self.leave.as_ref().map_or(&[], |leave| &leave.unclosed)
    }

    /// Notes that a step has failed. If the step should have flushed a shard, the leave must not
    /// end with success.
    pub(super) fn record_failed_step(&mut self, id: PartitionId, step: Step, reason: &str) {
        if matches!(step, Step::Close(CloseReason::Moved | CloseReason::WorkerStops))
            && let Some(leave) =
                self.leave.as_mut().filter(|leave| leave.stage < LeaveStage::Expired)
            && let Some(shard) = self.shards.get(&id)
        {
            leave.unclosed.push(format!("{}-{} ({reason})", shard.topic, id.index));
        }
    }

    pub(super) fn has_reached(&self, stage: LeaveStage) -> bool {
        self.leave.as_ref().is_some_and(|leave| leave.stage >= stage)
    }

    pub(super) fn leave_deadline(&self) -> Option<MonoTime> {
        let (_, begins_at) = self.next_stage()?;
        Some(begins_at.min(self.leave.as_ref()?.next_log))
    }

    pub(super) fn tick_leave(&mut self, now: MonoTime) {
        while let Some((stage, _)) = self.next_stage().filter(|(_, begins_at)| *begins_at <= now) {
            self.enter_stage(stage);
        }

        if self.next_stage().is_some()
            && let Some(leave) = self.leave.as_mut().filter(|leave| leave.next_log <= now)
        {
            leave.next_log = now + LOG_INTERVAL;
            let warning = format!("the worker is leaving, and waits for {}", self.describe_wait());
            self.warnings.push(warning);
        }
    }

    fn next_stage(&self) -> Option<(LeaveStage, MonoTime)> {
        let leave = self.leave.as_ref()?;
        let (stage, quarters) = leave.stage.next()?;
        Some((stage, leave.started_at + self.config.leave_timeout / 4 * quarters))
    }

    fn enter_stage(&mut self, stage: LeaveStage) {
        let mut unclosed = Vec::new();
        match stage {
            // Send a heartbeat at once, to tell the controller to skip the trials.
            LeaveStage::SkippingTrials => self.has_new_reports = true,
            LeaveStage::Closing if !self.is_stopped => {
                self.warnings.push(format!(
                    "half of the leave timeout of {:?} has passed, so the worker closes its shards without a \
                     handover; it was waiting for {}",
                    self.config.leave_timeout,
                    self.describe_wait()
                ));
                self.stop();
            }
            LeaveStage::Expired => {
                let open = self.shards.iter().filter(|(_, shard)| shard.is_open());
                unclosed.extend(open.map(|(id, shard)| self.describe_shard(*id, shard)));
                self.shards.values().for_each(LocalShard::abandon);
            }
            _ => {}
        }

        if let Some(leave) = &mut self.leave {
            leave.stage = stage;
            leave.unclosed.extend(unclosed);
        }
    }

    fn describe_wait(&self) -> String {
        let remaining = || self.shards.iter().filter(|(_, shard)| !shard.is_closed());
        let named = remaining().take(MAX_LOGGED_SHARDS);
        let named: Vec<_> = named.map(|(id, shard)| self.describe_shard(*id, shard)).collect();

        match remaining().count() - named.len() {
            _ if named.is_empty() => "the controller".to_owned(),
            0 => named.join(", "),
            others => format!("{} and {others} more shards", named.join(", ")),
        }
    }

    fn describe_shard(&self, id: PartitionId, shard: &LocalShard) -> String {
        let phase = self.image.topics().partition(id).map(|shard| ShardPhase::of(&shard));
        let state = match (shard.call.as_ref().map(|call| call.step), phase) {
            (Some(Step::Close(_)), _) if !shard.is_drained() => {
                "a request still uses it".to_owned()
            }
            (Some(step), _) => format!("{} is running", method_name(step)),
            _ if shard.next_step().is_some() => "its next call is queued".to_owned(),
            (_, Some(ShardPhase::Preparing { target, .. })) => {
                format!("worker {target} prepares it")
            }
            _ => "the controller has not moved it yet".to_owned(),
        };
        format!("{}-{} ({state})", shard.topic, id.index)
    }
}
