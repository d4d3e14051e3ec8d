//! The engine and its roles.
//!
//! | Role | Becomes | When |
//! |---|---|---|
//! | standby | elected | this node leads an epoch |
//! | elected | leader | in the next round after everything before the epoch is applied |
//! | elected | standby | this node does not lead any more, or its soft state could not be created |
//! | leader | leader | this node also leads the very next epoch |
//! | leader | elected | this node leads a later epoch |
//! | leader | standby | this node does not lead any more, the log rejected an append, or the controller failed |
//! | any | failed | a committed batch cannot be applied; final |

use std::collections::VecDeque;
use std::fmt;

use quorate_types::{Epoch, MonoTime, Offset, OffsetAndEpoch, Rng, WallTime, catch_panic};

use crate::applied_state::{AppliedState, StateSnapshot};
use crate::command_queue::{CommandQueue, Priority, QueuedCommand};
use crate::config::EngineConfig;
use crate::controller::CommandHandler;
use crate::leader_state::LeaderState;
use crate::log::Log;
use crate::output::{CommandError, CommandId, EngineError, EngineOutput, ErrorCause};
use crate::pending_responses::PendingResponses;
use crate::round::{JobKind, LeadershipLost, RoundContext};
use crate::state_machine::DecodedBatch;
use crate::stats::EngineStats;

/// A replicated state machine: its applied state, the commands that it handles while this node
/// leads, and their responses.
///
/// Report what the log does ([`become_leader`](Self::become_leader),
/// [`step_down`](Self::step_down), [`update_high_watermark`](Self::update_high_watermark),
/// [`apply_committed`](Self::apply_committed), [`install_snapshot`](Self::install_snapshot)) and
/// [`submit`](Self::submit) commands. Call [`process`](Self::process) at the
/// [`deadline`](Self::deadline), and execute the outputs of [`poll`](Self::poll) in their order.
#[doc(alias = "KafkaEventQueue", alias = "DeferredEventQueue")]
pub struct Engine<C: CommandHandler> {
    controller: C,
    config: EngineConfig,
    rng: Rng,
    /// The committed state. While this node leads it advances along the leader's checkpoints.
    committed: AppliedState<C>,
    role: EngineRole<C>,
    high_watermark: Offset,
    queue: CommandQueue<C::Command>,
    pending_responses: PendingResponses<C::Response>,
    outputs: VecDeque<EngineOutput<C::Response, C::Error>>,
    /// The end in the latest [`EngineOutput::Stable`].
    reported_stable_end: Offset,
    stats: EngineStats,
}

enum EngineRole<C: CommandHandler> {
    Standby,
    Elected { epoch: Epoch, start: Offset },
    Leader(Box<LeaderState<C>>),
    Failed { resign: Option<Epoch> },
}

impl<C: CommandHandler> Engine<C> {
    /// Creates a standby with an empty state.
    ///
    /// `rng` is the source of [`Proposal::rng`](crate::Proposal::rng). The nodes of one cluster may
    /// use the same seed, because each new leader mixes its epoch into the generator.
    pub fn new(controller: C, rng: Rng, config: EngineConfig) -> Engine<C> {
        Engine {
            controller,
            rng,
            committed: AppliedState::new(),
            role: EngineRole::Standby,
            high_watermark: Offset::ZERO,
            queue: CommandQueue::new(config.max_queued_commands),
            pending_responses: PendingResponses::new(),
            outputs: VecDeque::new(),
            reported_stable_end: Offset::ZERO,
            stats: EngineStats::default(),
            config,
        }
    }

    /// Queues a command. Exactly one [`EngineOutput::Response`] with this id follows.
    ///
    /// `expires_at` limits the time in the queue only: once handled, the command waits for its
    /// commit.
    pub fn submit(
        &mut self,
        id: CommandId,
        priority: Priority,
        command: C::Command,
        expires_at: Option<MonoTime>,
    ) {
        let command = QueuedCommand { id, priority, command, expires_at };
        match &self.role {
            EngineRole::Leader(_) => {
                if self.queue.push(command).is_err() {
                    self.respond_with_error(id, CommandError::QueueFull);
                } else {
                    #[cfg(feature = "tracing")]
                    crate::trace::log_queued(id, priority);
                }
            }
            EngineRole::Standby | EngineRole::Elected { .. } => {
                self.respond_with_error(id, CommandError::NotActive)
            }
            EngineRole::Failed { .. } => self.respond_with_error(id, CommandError::Failed),
        }
    }

    /// Removes the matching commands from the queue, for example those whose callers are gone. They
    /// end with [`CommandError::Expired`]. A command that was handled already is not affected.
    pub fn cancel(&mut self, is_cancelled: impl Fn(CommandId) -> bool) {
        for command in self.queue.take_if(|command| is_cancelled(command.id)) {
            self.respond_with_error(command.id, CommandError::Expired);
        }
    }

    /// Reports that this node leads `epoch`, whose first record is at `start`. The engine becomes
    /// active in the first [round](Self::process) after it has applied all records before `start`.
    ///
    /// A leader of the previous epoch stays active, because nobody else can have appended in
    /// between. Otherwise the engine steps down first.
    pub fn become_leader(&mut self, epoch: Epoch, start: Offset) {
        match &mut self.role {
            EngineRole::Failed { resign } => *resign = Some(epoch),
            EngineRole::Leader(leader) if epoch <= leader.epoch => {}

            // An epoch has at most one leader (Raft, section 5.2), and no epoch lies between these
            // two. So no other leader has written to the log, and the speculative state is still
            // valid.
            EngineRole::Leader(leader)
                if epoch == leader.epoch.next() && leader.speculative.end() <= start =>
            {
                leader.advance_epoch(epoch, start);
                if leader.is_active {
                    self.outputs.push_back(EngineOutput::Active { epoch });
                }
            }

            // Another leader may have replaced this node's uncommitted records, so the state is
            // rebuilt from the committed ones.
            _ => {
                self.step_down();
                self.role = EngineRole::Elected { epoch, start };
            }
        }
    }

    /// Reports that this node is no longer the leader. Does nothing on a standby.
    ///
    /// Queued commands fail with [`CommandError::NotActive`], and commands with uncommitted records
    /// with [`CommandError::OutcomeUnknown`]. Committed commands still succeed, at the latest when
    /// their records are passed to [`apply_committed`](Self::apply_committed).
    pub fn step_down(&mut self) {
        match std::mem::replace(&mut self.role, EngineRole::Standby) {
            EngineRole::Leader(leader) => self.end_leadership(*leader),
            EngineRole::Standby | EngineRole::Elected { .. } => {}
            EngineRole::Failed { .. } => self.role = EngineRole::Failed { resign: None },
        }
    }

    /// Reports that all records before `high_watermark` are committed.
    ///
    /// A leader assumes that these are the records which it has appended, and releases their
    /// responses. So call [`step_down`](Self::step_down) before you report a commit of another
    /// leader.
    pub fn update_high_watermark(&mut self, high_watermark: Offset) {
        if high_watermark <= self.high_watermark {
            return;
        }
        self.high_watermark = high_watermark;

        // A standby advances in `apply_committed`. A leader has applied its records already.
        if let EngineRole::Leader(leader) = &mut self.role {
            // The commit may have made room in a full log.
            leader.blocked_until = None;
            leader.advance_committed(high_watermark, &mut self.committed);
            self.report_stable_state();
        }
    }

    /// Applies committed batches from [`next_apply_offset`](Self::next_apply_offset) on. Batches
    /// that are already applied, or that come while this node leads, are skipped.
    pub fn apply_committed(&mut self, batches: &[DecodedBatch<C::Record>]) {
        if self.next_apply_offset().is_none() {
            return;
        }

        // `apply_batches` undoes its changes after an error, but not after a panic. Readers must
        // not see half a batch.
        let before = self.committed.clone();
        match catch_panic(|| self.committed.apply_batches(batches)) {
            Ok(Ok(())) => self.report_stable_state(),
            Ok(Err(error)) => self.fail_permanently(ErrorCause::ApplyFailed(error)),
            Err(panic) => {
                self.committed = before;
                self.fail_permanently(ErrorCause::Panicked(panic));
            }
        }
    }

    /// Replaces the state by that of a snapshot. A leader never needs one, so it steps down first.
    pub fn install_snapshot(
        &mut self,
        state: C::State,
        end: OffsetAndEpoch,
        last_append_time: WallTime,
    ) {
        if matches!(self.role, EngineRole::Leader(_)) {
            self.step_down();
        }

        if !matches!(self.role, EngineRole::Failed { .. }) {
            self.committed = AppliedState::from_snapshot(state, end, last_append_time);
            self.report_stable_state();
        }
    }

    /// Runs one *round*: handles queued commands and due tasks, and appends their records to `log`.
    ///
    /// A round is limited by the [`EngineConfig`], so check the [`deadline`](Self::deadline) again
    /// afterwards. A newly elected node becomes active here, and a standby does nothing. `now`
    /// drives all timeouts. `wall_time` is used for timestamps, and commands can read it.
    pub fn process(&mut self, now: MonoTime, wall_time: WallTime, log: &mut dyn Log<C::Record>) {
        match self.role {
            EngineRole::Failed { ref mut resign } => {
                // A failed node handles no command. As leader it would block the whole cluster.
                if let Some(epoch) = resign.take() {
                    log.resign(epoch);
                }
            }
            // The log before `start` holds everything that earlier leaders have acknowledged
            // (Raft, section 5.4). A command that does not see all of it could contradict it.
            EngineRole::Elected { epoch, start } if self.committed.end() >= start => {
                self.start_leadership(epoch, start, now, log);
            }
            _ => {}
        }

        if self.deadline().is_some_and(|due| due <= now) {
            self.run_round(now, wall_time, log);
        }
    }

    /// Takes the next output. After every input, call this until it returns `None`.
    pub fn poll(&mut self) -> Option<EngineOutput<C::Response, C::Error>> {
        let output = self.outputs.pop_front();
        if output.is_none() {
            self.pending_responses.dropped.clear();
        }

        #[cfg(feature = "tracing")]
        if let Some(output) = &output {
            crate::trace::log_output(output);
        }
        output
    }

    /// Takes the response of a command that has just failed with [`CommandError::OutcomeUnknown`].
    /// Call this before the next [`poll`](Self::poll). A command that was paused has no response.
    ///
    /// The response describes changes that may or may not be committed. Use it for an audit log,
    /// and never send it to the client.
    pub fn take_dropped_response(&mut self, id: CommandId) -> Option<C::Response> {
        self.pending_responses.dropped.remove(&id)
    }

    /// The responses that wait until their records are stable, oldest first.
    pub fn pending_responses(&self) -> impl Iterator<Item = (CommandId, &C::Response)> {
        self.pending_responses.iter()
    }

    /// When to call [`process`](Self::process) at the latest; a time in the past means at once.
    /// Every input may change it.
    pub fn deadline(&self) -> Option<MonoTime> {
        const AT_ONCE: Option<MonoTime> = Some(MonoTime::ZERO);

        match &self.role {
            EngineRole::Standby => None,
            EngineRole::Failed { resign: Some(_) } => AT_ONCE,
            EngineRole::Failed { resign: None } => None,
            EngineRole::Elected { start, .. } if self.committed.end() >= *start => AT_ONCE,
            EngineRole::Elected { .. } => None,
            EngineRole::Leader(leader) => {
                // A blocked leader handles no command, but queued commands still expire.
                if let Some(until) = leader.blocked_until {
                    let expiry = self.queue.next_expiry();
                    return Some(expiry.map_or(until, |expiry| expiry.min(until)));
                }
                if self.pending_responses.len() >= self.config.max_pending_responses {
                    return self.queue.next_expiry();
                }

                let has_work = !leader.is_active
                    || !self.queue.is_empty()
                    || leader.can_run_step(self.config.max_uncommitted_steps);
                if has_work { AT_ONCE } else { leader.next_task_due() }
            }
        }
    }

    /// Where the next batch for [`apply_committed`](Self::apply_committed) should start. `None`
    /// while this node leads, when the engine already has its own records, and after it has failed.
    pub fn next_apply_offset(&self) -> Option<Offset> {
        match self.role {
            EngineRole::Standby | EngineRole::Elected { .. } => Some(self.committed.end()),
            EngineRole::Leader(_) | EngineRole::Failed { .. } => None,
        }
    }

    /// The state with all committed records, except those of an open transaction. This *stable*
    /// state is the one to show to readers.
    pub fn state(&self) -> &C::State {
        self.committed.stable_state().0
    }

    /// The offset after the last record in [`state`](Self::state).
    pub fn stable_end(&self) -> Offset {
        self.committed.stable_state().1
    }

    /// The committed state with its offset and epoch, from which you can write a snapshot. Returns
    /// `None` while a transaction is open.
    pub fn snapshot(&self) -> Option<StateSnapshot<'_, C::State>> {
        self.committed.snapshot()
    }

    /// The offset after the last applied record, and the time at which that record was appended. On
    /// a leader, this includes uncommitted records.
    pub fn last_applied(&self) -> (Offset, WallTime) {
        let applied = self.leader_state().map_or(&self.committed, |leader| &leader.speculative);
        (applied.end(), applied.last_append_time())
    }

    /// The engine's counters.
    pub fn stats(&self) -> &EngineStats {
        &self.stats
    }

    /// The epoch in which this node is active: it leads, and its bootstrap records are appended.
    pub fn active_epoch(&self) -> Option<Epoch> {
        self.leader_state().filter(|leader| leader.is_active).map(|leader| leader.epoch)
    }

    /// How many commands and tasks are paused between two steps.
    pub fn paused_job_count(&self) -> usize {
        self.leader_state().map_or(0, |leader| leader.paused_jobs.len())
    }

    /// The total [size](CommandHandler::response_size) of the responses that wait for a commit. A
    /// [`Log`] can count it for [`is_full`](Log::is_full).
    pub fn pending_response_bytes(&self) -> usize {
        self.pending_responses.bytes()
    }

    /// The controller.
    pub fn controller(&self) -> &C {
        &self.controller
    }

    /// The controller's unreplicated [soft state](CommandHandler::SoftState), if this node leads.
    pub fn soft_state(&self) -> Option<&C::SoftState> {
        self.leader_state().map(|leader| &leader.soft)
    }

    /// Mutable access to the [soft state](Self::soft_state), for events that are not commands.
    pub fn soft_state_mut(&mut self) -> Option<&mut C::SoftState> {
        match &mut self.role {
            EngineRole::Leader(leader) => Some(&mut leader.soft),
            _ => None,
        }
    }

    /// Runs a periodic task in the next round, before its time. Does nothing if this node does not
    /// lead, or if the task has ended or is between two steps.
    pub fn make_task_due(&mut self, task: C::Task) {
        if let EngineRole::Leader(leader) = &mut self.role {
            leader.make_task_due(task);
        }
    }

    fn leader_state(&self) -> Option<&LeaderState<C>> {
        match &self.role {
            EngineRole::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// Creates the leader's state. If the controller panics, this node resigns so that another can
    /// lead.
    fn start_leadership(
        &mut self,
        epoch: Epoch,
        start: Offset,
        now: MonoTime,
        log: &mut dyn Log<C::Record>,
    ) {
        debug_assert!(self.queue.is_empty(), "commands of an earlier leadership are queued");

        // Nodes can have the same seed, and a restarted node starts its sequence again. No two
        // leaders have the same epoch, so this keeps a leader from repeating its predecessors' ids.
        self.rng = Rng::new(self.rng.next_u64().wrapping_add_signed(epoch.0.into()));

        match catch_panic(|| LeaderState::new(&self.controller, epoch, start, &self.committed, now))
        {
            Ok(leader) => self.role = EngineRole::Leader(Box::new(leader)),
            Err(panic) => {
                let cause = ErrorCause::Panicked(panic);
                self.outputs
                    .push_back(EngineOutput::Error(EngineError::Bootstrap { epoch, cause }));
                log.resign(epoch);
                self.role = EngineRole::Standby;
            }
        }
    }

    /// Runs one round, if this node leads.
    fn run_round(&mut self, now: MonoTime, wall_time: WallTime, log: &mut dyn Log<C::Record>) {
        let EngineRole::Leader(leader) = &mut self.role else {
            return;
        };

        // A new leader has yet to follow the high watermark that was reported before it started.
        leader.advance_committed(self.high_watermark, &mut self.committed);

        let epoch = leader.epoch;
        let mut round = RoundContext {
            controller: &self.controller,
            config: &self.config,
            rng: &mut self.rng,
            leader,
            stable_state: self.committed.stable_state().0,
            queue: &mut self.queue,
            pending_responses: &mut self.pending_responses,
            outputs: &mut self.outputs,
            log: &mut *log,
            stats: &mut self.stats,
            now,
            wall_time,
        };
        if let Err(LeadershipLost) = round.run_round() {
            // The log and the engine must agree on who leads. Otherwise the cluster keeps a
            // leader that handles no command.
            log.resign(epoch);
            self.step_down();
        }

        // A command without records may have nothing to wait for.
        self.report_stable_state();
    }

    /// Reports the stable state first, then the responses that waited for it. In this order a
    /// client that has its response also reads its write.
    fn report_stable_state(&mut self) {
        let (_, end) = self.committed.stable_state();
        if end > self.reported_stable_end {
            self.reported_stable_end = end;
            self.outputs.push_back(EngineOutput::Stable { end });
        }
        while let Some(ready) = self.pending_responses.pop_ready(end) {
            self.outputs
                .push_back(EngineOutput::Response { id: ready.id, result: Ok(ready.response) });
        }
    }

    /// Drops the leader's state and rejects the commands that are not known to be committed.
    fn end_leadership(&mut self, leader: LeaderState<C>) {
        for id in self.pending_responses.take_uncommitted(self.high_watermark) {
            self.respond_with_error(id, CommandError::OutcomeUnknown);
        }

        // The next leader does not continue a paused command, but may commit its earlier steps.
        for job in leader.paused_jobs {
            if let JobKind::Command(command) = job.kind {
                self.respond_with_error(command.id, CommandError::OutcomeUnknown);
            }
        }

        // These commands have appended nothing, so it is safe to send them to the next leader.
        let queued: Vec<CommandId> = self.queue.drain().map(|command| command.id).collect();
        for id in queued {
            self.respond_with_error(id, CommandError::NotActive);
        }

        if leader.is_active {
            let epoch = leader.epoch;
            self.outputs.push_back(EngineOutput::Inactive { epoch });
        }
    }

    /// Stops applying: a committed batch cannot be applied, so every later state would be wrong.
    fn fail_permanently(&mut self, cause: ErrorCause<C::Error>) {
        debug_assert!(self.leader_state().is_none(), "a leader has applied its records twice");

        let resign = match self.role {
            EngineRole::Elected { epoch, .. } => Some(epoch),
            _ => None,
        };
        self.role = EngineRole::Failed { resign };

        // The stable state never advances again, so no pending response would become ready.
        for id in self.pending_responses.take_uncommitted(Offset::ZERO) {
            self.respond_with_error(id, CommandError::OutcomeUnknown);
        }

        let error = EngineError::Committed { cause };
        self.outputs.push_back(EngineOutput::Error(error));
    }

    fn respond_with_error(&mut self, id: CommandId, error: CommandError) {
        let result = Err(error);
        self.outputs.push_back(EngineOutput::Response { id, result });
    }
}

impl<C: CommandHandler> fmt::Debug for Engine<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match &self.role {
            EngineRole::Standby => "standby".to_string(),
            EngineRole::Elected { epoch, start } => {
                format!("elected in epoch {epoch} from {start}")
            }
            EngineRole::Leader(leader) => format!("leader of epoch {}", leader.epoch),
            EngineRole::Failed { .. } => "failed".to_string(),
        };

        f.debug_struct("Engine")
            .field("role", &role)
            .field("committed", &self.committed)
            .field("high_watermark", &self.high_watermark)
            .finish_non_exhaustive()
    }
}
