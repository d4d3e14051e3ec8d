//! The state that a node has only while it leads: the speculative state ahead of the committed
//! state, the soft state and the schedule of tasks.
//!
//! Invariants:
//! - `speculative` ends where the last checkpoint ends, or after it by the log's own records.
//! - There is one checkpoint per round that appended records, for the rounds that are not
//!   committed.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use quorate_types::{Epoch, MonoTime, Offset, WallTime};

use crate::applied_state::AppliedState;
use crate::controller::CommandHandler;
use crate::round::Job;
use crate::unconfirmed_responses::UnconfirmedResponses;

/// For how long heartbeats may delay a task that is due.
const MAX_TASK_DELAY: Duration = Duration::from_secs(1);

/// No further step runs while the uncommitted steps began at least this far apart. So only two slow
/// steps are uncommitted: more would delay responses, and followers would apply too much at once to
/// fetch in time.
const MAX_UNCOMMITTED_STEPS_SPAN: Duration = Duration::from_millis(25);

pub(crate) struct LeaderState<C: CommandHandler> {
    pub epoch: Epoch,
    /// The state with every appended record, and those of the current round.
    pub speculative: AppliedState<C>,
    pub soft: C::SoftState,
    pub unconfirmed: UnconfirmedResponses<C::Response>,
    /// Whether the bootstrap records are appended.
    pub is_active: bool,
    /// The log was full; try again at this time, or when something was committed.
    pub blocked_until: Option<MonoTime>,
    /// The end of the log when the latest round began, or the start of the epoch if that is later.
    pub log_end: Offset,
    /// A high watermark beyond the known end of the log, which the next round has to validate.
    pub unvalidated_high_watermark: Option<Offset>,
    /// The end of the committed state with which this leadership began.
    inherited_end: Offset,
    /// The offsets of this leader's records, in order. The log's own records lie in the gaps.
    appended: Vec<Range<Offset>>,
    checkpoints: VecDeque<RoundCheckpoint<C>>,
    /// The start of each epoch that this node has led without interruption.
    epoch_starts: Vec<(Offset, Epoch)>,
    task_schedule: BTreeMap<C::Task, MonoTime>,
    task_delayed_since: Option<MonoTime>,
    /// Commands and tasks that have more steps to go, in the order of their next steps.
    pub paused_jobs: VecDeque<Job<C>>,
    uncommitted_steps: VecDeque<UncommittedStep>,
}

/// A step whose records are appended and not committed.
struct UncommittedStep {
    started_at: MonoTime,
    end: Offset,
}

/// The state after a round.
struct RoundCheckpoint<C: CommandHandler> {
    base: Offset,
    state_after: AppliedState<C>,
}

impl<C: CommandHandler> LeaderState<C> {
    /// The state of a new leader whose epoch starts at `start`. `committed` holds everything before
    /// that.
    pub fn new(
        controller: &C,
        epoch: Epoch,
        start: Offset,
        committed: &AppliedState<C>,
        now: MonoTime,
    ) -> LeaderState<C> {
        let task_schedule =
            controller.tasks().into_iter().map(|(task, delay)| (task, now + delay)).collect();

        LeaderState {
            epoch,
            speculative: committed.clone(),
            soft: controller.new_soft_state(committed.latest_state(), now),
            unconfirmed: UnconfirmedResponses::new(),
            is_active: false,
            blocked_until: None,
            log_end: start,
            unvalidated_high_watermark: None,
            inherited_end: committed.end(),
            appended: Vec::new(),
            checkpoints: VecDeque::new(),
            epoch_starts: vec![(start, epoch)],
            task_schedule,
            task_delayed_since: None,
            paused_jobs: VecDeque::new(),
            uncommitted_steps: VecDeque::new(),
        }
    }

    /// The same node also leads the next epoch.
    pub fn advance_epoch(&mut self, epoch: Epoch, start: Offset) {
        self.epoch = epoch;
        self.log_end = start;
        self.epoch_starts.push((start, epoch));
    }

    /// Adds a checkpoint for the round whose records start at `base`.
    pub fn push_checkpoint(&mut self, base: Offset, wall_time: WallTime) {
        debug_assert!(base < self.speculative.end(), "the round at {base} has no records");
        debug_assert!(
            self.checkpoints.back().is_none_or(|last| last.state_after.end() <= base),
            "the round at {base} overlaps the previous round"
        );

        match self.appended.last_mut() {
            Some(last) if last.end == base => last.end = self.speculative.end(),
            _ => self.appended.push(base..self.speculative.end()),
        }

        self.speculative.set_last_append(self.epoch, wall_time);
        self.checkpoints.push_back(RoundCheckpoint { base, state_after: self.speculative.clone() });
    }

    /// The offset that the log is known to reach.
    pub fn known_log_end(&self) -> Offset {
        self.log_end.max(self.speculative.end())
    }

    /// Whether a batch of the log agrees with what this leader has appended at its offsets.
    pub fn is_expected_batch(&self, batch: &Range<Offset>, epoch: Epoch, is_control: bool) -> bool {
        if batch.is_empty() || batch.end <= self.inherited_end {
            return true;
        }

        let next = self.appended.get(self.appended.partition_point(|own| own.end <= batch.start));
        if is_control {
            return epoch <= self.epoch && next.is_none_or(|own| batch.end <= own.start);
        }
        epoch == self.epoch_before(batch.end)
            && next.is_some_and(|own| own.start <= batch.start && batch.end <= own.end)
    }

    /// The records of a step are appended and end before `end`.
    pub fn on_step_appended(&mut self, started_at: MonoTime, end: Offset) {
        self.uncommitted_steps.push_back(UncommittedStep { started_at, end });
    }

    pub fn has_uncommitted_steps(&self) -> bool {
        !self.uncommitted_steps.is_empty()
    }

    /// Whether a paused command may run its next step now.
    pub fn can_run_step(&self, max_uncommitted_steps: usize) -> bool {
        let steps = &self.uncommitted_steps;
        let are_slow = steps.front().zip(steps.back()).is_some_and(|(oldest, newest)| {
            newest.started_at.since(oldest.started_at) >= MAX_UNCOMMITTED_STEPS_SPAN
        });
        !self.paused_jobs.is_empty() && steps.len() < max_uncommitted_steps && !are_slow
    }

    /// Advances `committed` to the latest checkpoint before `high_watermark`.
    pub fn advance_committed(&mut self, high_watermark: Offset, committed: &mut AppliedState<C>) {
        self.uncommitted_steps.retain(|step| step.end > high_watermark);
        let is_committed =
            |checkpoint: &RoundCheckpoint<C>| checkpoint.state_after.end() <= high_watermark;
        while self.checkpoints.front().is_some_and(is_committed) {
            if let Some(checkpoint) = self.checkpoints.pop_front() {
                *committed = checkpoint.state_after;
            }
        }

        // The records between two checkpoints are the log's own. A round that is partly committed
        // has no state of its own, so `committed` stops at its base.
        let next_base = self.checkpoints.front().map(|checkpoint| checkpoint.base);
        let end = next_base.map_or(high_watermark, |base| base.min(high_watermark));
        if end > committed.end() {
            committed.skip_control_records(end, self.epoch_before(end));
        }

        if self.checkpoints.is_empty() && end > self.speculative.end() {
            self.speculative.skip_control_records(end, self.epoch);
        }
        debug_assert!(
            committed.end() <= self.speculative.end(),
            "the committed state is ahead of the speculative state"
        );
    }

    /// Removes the task that is due for the longest time from the schedule.
    pub fn take_due_task(&mut self, now: MonoTime) -> Option<C::Task> {
        let (task, due) = self.next_task()?;
        if due > now {
            return None;
        }

        self.task_schedule.remove(&task);
        self.task_delayed_since = None;
        Some(task)
    }

    /// Whether queued heartbeats have delayed a due task for too long.
    ///
    /// The delay counts from the first call, not from the time at which the task was due: after a
    /// pause of the whole process the heartbeats that arrived meanwhile must go first.
    pub fn is_task_overdue(&mut self, now: MonoTime) -> bool {
        if self.next_task_due().is_none_or(|due| due > now) {
            return false;
        }

        let since = *self.task_delayed_since.get_or_insert(now);
        since + MAX_TASK_DELAY <= now
    }

    pub fn schedule_task(&mut self, task: C::Task, due: MonoTime) {
        self.task_schedule.insert(task, due);
    }

    /// Makes a scheduled task due at once.
    pub fn make_task_due(&mut self, task: C::Task) {
        self.task_schedule.entry(task).and_modify(|due| *due = MonoTime::ZERO);
    }

    /// When the next task is due.
    pub fn next_task_due(&self) -> Option<MonoTime> {
        self.next_task().map(|(_, due)| due)
    }

    fn next_task(&self) -> Option<(C::Task, MonoTime)> {
        self.task_schedule.iter().map(|(task, due)| (*task, *due)).min_by_key(|(_, due)| *due)
    }

    /// The epoch of the record before `end`.
    fn epoch_before(&self, end: Offset) -> Epoch {
        self.epoch_starts
            .iter()
            .rfind(|(start, _)| *start < end)
            .map_or(self.epoch, |(_, epoch)| *epoch)
    }
}
