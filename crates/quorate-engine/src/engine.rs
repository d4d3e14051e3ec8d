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
//! | any | failed | a committed batch cannot be applied, or a report contradicts the log; final |

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;

use quorate_types::{Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng, WallTime, catch_panic};

use crate::applied_state::{AppliedState, StateSnapshot};
use crate::command_queue::{CommandQueue, Priority, QueuedCommand};
use crate::config::EngineConfig;
use crate::controller::CommandHandler;
use crate::leader_state::LeaderState;
use crate::log::Log;
use crate::output::{CommandError, CommandId, EngineError, EngineOutput, ErrorCause};
use crate::pending_responses::{PendingResponse, PendingResponses};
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
///
/// The engine ignores a report that is late or repeated. For a report that contradicts what it
/// knows, it outputs an [`EngineError`] and stops leading.
#[doc(alias = "KafkaEventQueue", alias = "DeferredEventQueue")]
pub struct Engine<C: CommandHandler> {
    controller: C,
    config: EngineConfig,
    rng: Rng,
    /// The committed state. While this node leads it advances along the leader's checkpoints.
    committed: AppliedState<C>,
    role: EngineRole<C>,
    /// The latest epoch in which this node was elected.
    last_elected_epoch: Option<Epoch>,
    /// An epoch that the log may lead although the engine does not. The next round resigns it,
    /// because a leader that handles no command blocks the whole cluster.
    epoch_to_resign: Option<Epoch>,
    /// The time of the latest round.
    now: MonoTime,
    high_watermark: Offset,
    queue: CommandQueue<C::Command>,
    pending_responses: PendingResponses<C::Response>,
    outputs: VecDeque<EngineOutput<C::Response, C::Error, C::Task>>,
    /// The end in the latest [`EngineOutput::Stable`].
    reported_stable_end: Offset,
    stats: EngineStats,
}

enum EngineRole<C: CommandHandler> {
    Standby,
    Elected { epoch: Epoch, start: Offset },
    Leader(Box<LeaderState<C>>),
    Failed,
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
            last_elected_epoch: None,
            epoch_to_resign: None,
            now: MonoTime::ZERO,
            high_watermark: Offset::ZERO,
            queue: CommandQueue::new(config.max_queued_commands),
            pending_responses: PendingResponses::new(),
            outputs: VecDeque::new(),
            reported_stable_end: Offset::ZERO,
            stats: EngineStats::default(),
            config: config.with_nonzero_limits(),
        }
    }

    /// Queues a command. Exactly one [`EngineOutput::Response`] with this id follows.
    ///
    /// `expires_at` limits the time in the queue only: once handled, the command waits for its
    /// commit. The responses to commands of [`Priority::Admin`] are linearizable: without records,
    /// they wait until the log has [confirmed](Log::confirm_leadership) that this node leads.
    pub fn submit(
        &mut self,
        id: CommandId,
        priority: Priority,
        command: C::Command,
        expires_at: Option<MonoTime>,
    ) {
        let epoch = match &self.role {
            EngineRole::Leader(leader) => leader.epoch,
            EngineRole::Standby | EngineRole::Elected { .. } => {
                return self.respond(id, Err(CommandError::NotActive));
            }
            EngineRole::Failed => return self.respond(id, Err(CommandError::Failed)),
        };

        // These functions may be a user's code. Their panic fails this command only.
        let queued = catch_panic(|| QueuedCommand {
            id,
            priority,
            ordering_key: C::ordering_key(&command),
            size: C::command_size(&command),
            received_at: C::received_at(&command),
            command,
            expires_at,
        });
        match queued.map(|command| self.queue.push(command)) {
            Ok(Ok(())) => {
                #[cfg(feature = "tracing")]
                crate::trace::log_queued(id, priority);
            }
            Ok(Err(rejected)) => {
                self.note_rejected_heartbeat(epoch, &rejected);
                self.respond(id, Err(CommandError::QueueFull));
            }
            Err(panic) => {
                let error = EngineError::Command { epoch, id, cause: ErrorCause::Panicked(panic) };
                self.outputs.push_back(EngineOutput::Error(error));
                self.respond(id, Err(CommandError::Failed));
            }
        }
    }

    /// A heartbeat that finds the queue full still shows that its sender is alive. Otherwise one
    /// node could end the sessions of all others by flooding the queue.
    fn note_rejected_heartbeat(&mut self, epoch: Epoch, rejected: &QueuedCommand<C::Command>) {
        let EngineRole::Leader(leader) = &mut self.role else { return };
        if rejected.priority != Priority::Heartbeat {
            return;
        }

        let LeaderState { soft, speculative, .. } = &mut **leader;
        let state = speculative.latest_state();
        let noted =
            catch_panic(|| self.controller.on_command_expired(soft, state, &rejected.command));
        if let Err(panic) = noted {
            let cause = ErrorCause::Panicked(panic);
            let error = EngineError::Command { epoch, id: rejected.id, cause };
            self.outputs.push_back(EngineOutput::Error(error));
        }
    }

    /// Removes the matching commands from the queue, for example those whose callers are gone. They
    /// end with [`CommandError::Expired`]. A command that was handled already is not affected.
    pub fn cancel(&mut self, is_cancelled: impl Fn(CommandId) -> bool) {
        for command in self.queue.take_if(|command| is_cancelled(command.id)) {
            self.respond(command.id, Err(CommandError::Expired));
        }
    }

    /// Reports that this node leads `epoch`, whose first record is at `start`. The engine becomes
    /// active in the first [round](Self::process) after it has applied all records before `start`.
    ///
    /// A leader of the previous epoch stays active, because nobody else can have appended in
    /// between. Otherwise the engine steps down first.
    ///
    /// The engine leads an epoch only once, and not after a later epoch. If `start` contradicts the
    /// applied records or the log, the next round resigns with [`EngineError::InvalidEpochStart`]
    /// or [`EngineError::LogEndMismatch`].
    pub fn become_leader(&mut self, epoch: Epoch, start: Offset) {
        if Some(epoch) <= self.last_elected_epoch {
            // An engine that has stepped down has dropped its uncommitted records of the epoch. If
            // it led again, it would take them for control records.
            if self.leader_epoch().is_none() {
                self.epoch_to_resign = self.last_elected_epoch;
            }
            return;
        }
        self.last_elected_epoch = Some(epoch);

        match &mut self.role {
            EngineRole::Failed => self.epoch_to_resign = Some(epoch),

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
            // rebuilt from the committed records.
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
        self.epoch_to_resign = None;
        match std::mem::replace(&mut self.role, EngineRole::Standby) {
            EngineRole::Leader(leader) => self.end_leadership(*leader),
            EngineRole::Standby | EngineRole::Elected { .. } => {}
            EngineRole::Failed => self.role = EngineRole::Failed,
        }
    }

    /// Reports a change of the epoch or its leader, for a log whose leaders begin with a control
    /// record, as in KRaft. `epoch_start` is the offset of that record if this node leads.
    pub fn on_leader_changed(&mut self, epoch: Epoch, epoch_start: Option<Offset>) {
        match epoch_start {
            // The engine waits until the control record is committed, as in Kafka. Readers of a
            // stored log take any data record as proof of that commit.
            Some(Offset(start)) => self.become_leader(epoch, Offset(start.saturating_add(1))),
            None => self.step_down(),
        }
    }

    /// Reports that a majority has confirmed the [reads](crate::Confirmation::AfterRead) up to and
    /// including `upto`.
    pub fn on_read_confirmed(&mut self, upto: u64) {
        if let EngineRole::Leader(leader) = &mut self.role {
            leader.unconfirmed.on_read_confirmed(upto);

            // The confirmed responses leave the backlog, which may make room for commands.
            leader.blocked_until = None;
            self.report_stable_state();
        }
    }

    /// Reports that all records before `high_watermark` are committed.
    ///
    /// A leader assumes that these are the records which it has appended, and releases their
    /// responses. So call [`step_down`](Self::step_down) before you report a commit of another
    /// leader.
    ///
    /// A leader accepts a high watermark beyond the records that it knows only in the next
    /// [round](Self::process). If the log ends earlier, the engine fails with
    /// [`ErrorCause::CommitBeyondLog`].
    pub fn update_high_watermark(&mut self, high_watermark: Offset) {
        if high_watermark <= self.high_watermark {
            return;
        }

        // Only the log knows whether it has appended control records since the last round.
        if let EngineRole::Leader(leader) = &mut self.role
            && high_watermark > leader.known_log_end()
        {
            let unvalidated = &mut leader.unvalidated_high_watermark;
            *unvalidated = Some(high_watermark).max(*unvalidated);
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
    /// that are already applied are skipped, and so are a leader's own batches. A batch of a later
    /// epoch makes a leader step down.
    ///
    /// The engine fails with [`EngineError::Committed`] for any [`ApplyError`](crate::ApplyError),
    /// and if it leads but [has not appended](ErrorCause::ForeignBatch) one of the batches.
    pub fn apply_committed(&mut self, batches: &[DecodedBatch<C::Record>]) {
        for batch in batches {
            if self.leader_state().is_none() {
                break;
            }
            if let Err(error) = self.committed.validate_batch(batch) {
                return self.fail_permanently(ErrorCause::ApplyFailed(error));
            }
            self.validate_leadership(batch.base..batch.end, batch.epoch, batch.records.is_empty());
        }
        if self.next_apply_offset().is_none() {
            return;
        }

        // `apply_batches` undoes its changes after an error, but not after a panic. Readers must
        // not see half a batch.
        let before = self.committed.clone();
        match catch_panic(|| self.committed.apply_batches(batches)) {
            Ok(Ok(())) => self.report_if_supported(before),
            Ok(Err(error)) => self.fail_permanently(ErrorCause::ApplyFailed(error)),
            Err(panic) => {
                self.committed = before;
                self.fail_permanently(ErrorCause::Panicked(panic));
            }
        }
    }

    /// Replaces the state by that of a snapshot. Ignores a snapshot that ends before the applied
    /// records. A leader never needs a snapshot, so it resigns if the snapshot has newer records.
    ///
    /// If `end` contradicts the applied records, the engine fails with [`EngineError::Committed`].
    pub fn install_snapshot(
        &mut self,
        state: C::State,
        end: OffsetAndEpoch,
        last_append_time: WallTime,
    ) {
        if let Err(error) = self.committed.validate_position(Offset::ZERO, end) {
            return self.fail_permanently(ErrorCause::ApplyFailed(error));
        }
        if self.leader_state().is_some() && end.offset > self.committed.end() {
            self.resign();
        }

        let before = self.committed.clone();
        if self.next_apply_offset().is_some()
            && let Ok(true) = self.committed.install_snapshot(state, end, last_append_time)
        {
            self.report_if_supported(before);
        }
    }

    /// Runs one *round*: handles queued commands and due tasks, and appends their records to `log`.
    ///
    /// A round is limited by the [`EngineConfig`], so check the [`deadline`](Self::deadline) again
    /// afterwards. A newly elected node becomes active here, and a standby does nothing. `now`
    /// drives all timeouts. `wall_time` is used for timestamps, and commands can read it.
    /// If `now` goes backwards, the engine's time stands still.
    pub fn process(&mut self, now: MonoTime, wall_time: WallTime, log: &mut dyn Log<C::Record>) {
        self.now = self.now.max(now);
        let now = self.now;

        // A leader is not checked, because it has written its newer records itself.
        if let Some(applied_end) = self.next_apply_offset()
            && log.leader_high_watermark().is_some_and(|committed| committed <= applied_end)
            && let Err(cause) = self.check_state(true)
        {
            self.outputs.retain(|output| !matches!(output, EngineOutput::Stable { .. }));
            self.fail_permanently(cause);
        }

        // The log before `start` holds everything that earlier leaders have acknowledged (Raft,
        // section 5.4). A command that does not see all of those records could contradict them.
        if let EngineRole::Elected { epoch, start } = self.role
            && self.committed.end() >= start
        {
            self.start_leadership(log.node_id(), epoch, start, now);
        }

        self.validate_log(log);
        if let Some(epoch) = self.epoch_to_resign.take() {
            log.resign(epoch);
        }

        if self.deadline().is_some_and(|due| due <= now) {
            self.run_round(now, wall_time, log);
        }
    }

    /// Takes the next output. After every input, call this until it returns `None`.
    pub fn poll(&mut self) -> Option<EngineOutput<C::Response, C::Error, C::Task>> {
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
        let expiry = self.leader_state().and_then(|leader| leader.unconfirmed.deadline());
        self.next_round().into_iter().chain(expiry).min()
    }

    fn next_round(&self) -> Option<MonoTime> {
        const AT_ONCE: Option<MonoTime> = Some(MonoTime::ZERO);

        match &self.role {
            _ if self.epoch_to_resign.is_some() => AT_ONCE,
            EngineRole::Standby | EngineRole::Failed => None,
            EngineRole::Elected { start, .. } if self.committed.end() >= *start => AT_ONCE,
            EngineRole::Elected { .. } => None,
            EngineRole::Leader(leader) if leader.unvalidated_high_watermark.is_some() => AT_ONCE,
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
            EngineRole::Leader(_) | EngineRole::Failed => None,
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

    /// The epoch in which this node is elected or leads.
    pub(crate) fn leader_epoch(&self) -> Option<Epoch> {
        match self.role {
            EngineRole::Elected { epoch, .. } => Some(epoch),
            _ => self.leader_state().map(|leader| leader.epoch),
        }
    }

    /// Steps down, and lets the next round tell the log.
    fn resign(&mut self) {
        if let Some(epoch) = self.leader_epoch() {
            self.step_down();
            self.epoch_to_resign = Some(epoch);
        }
    }

    fn resign_with_error(&mut self, error: EngineError<C::Error, C::Task>) {
        self.outputs.push_back(EngineOutput::Error(error));
        self.resign();
    }

    /// Compares the end of a leader's log with the driver's reports and the leader's appends.
    fn validate_log(&mut self, log: &dyn Log<C::Record>) {
        let (epoch, expected, unvalidated) = match &mut self.role {
            EngineRole::Standby | EngineRole::Failed => return,
            EngineRole::Elected { epoch, start } => (*epoch, *start, None),
            EngineRole::Leader(leader) => {
                let expected = leader.known_log_end();
                leader.log_end = log.end();
                (leader.epoch, expected, leader.unvalidated_high_watermark.take())
            }
        };

        let log_end = log.end();
        let high_watermark = unvalidated.unwrap_or_default().max(self.high_watermark);
        if log_end < expected {
            self.resign_with_error(EngineError::LogEndMismatch { epoch, expected, log_end });
        } else if log_end < high_watermark {
            // The next records would count as committed as soon as they are appended.
            self.fail_permanently(ErrorCause::CommitBeyondLog { high_watermark, log_end });
        } else {
            self.update_high_watermark(high_watermark);
        }
    }

    /// Ends the leadership if the log has a batch that the leader's state would lack.
    pub(crate) fn validate_leadership(
        &mut self,
        batch: Range<Offset>,
        epoch: Epoch,
        is_control: bool,
    ) {
        let is_expected = match &self.role {
            EngineRole::Standby | EngineRole::Failed => true,
            EngineRole::Elected { epoch: own, .. } => is_control || epoch != *own,

            // The driver is late with `step_down`. That is harmless as long as the leader has not
            // taken the commit of this batch for the commit of its own records.
            EngineRole::Leader(leader)
                if epoch > leader.epoch && batch.start >= self.high_watermark =>
            {
                return self.resign();
            }
            EngineRole::Leader(leader) => leader.is_expected_batch(&batch, epoch, is_control),
        };

        if !is_expected {
            let Range { start: base, end } = batch;
            self.fail_permanently(ErrorCause::ForeignBatch { base, end, epoch });
        }
    }

    /// Creates the leader's state. If the controller panics, this node resigns so that another can
    /// lead.
    fn start_leadership(&mut self, id: NodeId, epoch: Epoch, start: Offset, now: MonoTime) {
        debug_assert!(self.queue.is_empty(), "commands of an earlier leadership are queued");

        // The report of the election was late: a successor has committed records already.
        if self.committed.epoch() > epoch {
            return self.resign();
        }

        // With a start that is too early, the leader may skip further records of earlier epochs.
        let applied_end = self.committed.end();
        if applied_end > start && self.committed.epoch() < epoch {
            let error = EngineError::InvalidEpochStart { epoch, start, applied_end };
            return self.resign_with_error(error);
        }

        // Nodes can have the same seed, and a restarted node starts its sequence again. No two
        // leaders have the same epoch, so this keeps a leader from repeating its predecessors' ids.
        self.rng = Rng::new(self.rng.next_u64().wrapping_add_signed(epoch.0.into()));

        let leader = catch_panic(|| {
            self.controller.set_node_id(id);
            LeaderState::new(&self.controller, epoch, start, &self.committed, now)
        });
        match leader {
            Ok(leader) => self.role = EngineRole::Leader(Box::new(leader)),
            Err(panic) => {
                let cause = ErrorCause::Panicked(panic);
                self.resign_with_error(EngineError::Bootstrap { epoch, cause });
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
            stable_end: self.committed.stable_state().1,
            queue: &mut self.queue,
            pending_responses: &mut self.pending_responses,
            outputs: &mut self.outputs,
            log: &mut *log,
            stats: &mut self.stats,
            now,
            wall_time,
            confirmation: None,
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

    /// Readers and snapshots must not see a state that this version would misinterpret.
    fn report_if_supported(&mut self, before: AppliedState<C>) {
        match self.check_state(false) {
            Ok(()) => self.report_stable_state(),
            Err(cause) => {
                self.committed = before;
                self.fail_permanently(cause);
            }
        }
    }

    fn check_state(&self, is_caught_up: bool) -> Result<(), ErrorCause<C::Error>> {
        catch_panic(|| self.controller.check_state(self.state(), is_caught_up))
            .map_err(ErrorCause::Panicked)?
            .map_err(|error| ErrorCause::Unsupported(error.to_string()))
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
            let PendingResponse { id, response, bytes, confirmation, .. } = ready;
            match (confirmation, &mut self.role) {
                (None, _) => self.respond(id, Ok(response)),
                (Some(needed), EngineRole::Leader(leader)) => {
                    leader.unconfirmed.push(self.now, id, response, bytes, needed)
                }
                (Some(_), _) => self.respond(id, Err(CommandError::NotActive)),
            }
        }

        while let EngineRole::Leader(leader) = &mut self.role
            && let Some((id, result)) = leader.unconfirmed.pop_ready(self.now, self.high_watermark)
        {
            self.respond(id, result);
        }
    }

    /// Drops the leader's state and rejects the commands that are not known to be committed.
    fn end_leadership(&mut self, leader: LeaderState<C>) {
        for id in self.pending_responses.take_uncommitted(self.high_watermark) {
            self.respond(id, Err(CommandError::OutcomeUnknown));
        }

        // The next leader does not continue a paused command, but may commit its earlier steps.
        for job in leader.paused_jobs {
            if let JobKind::Command(command) = job.kind {
                self.respond(command.id, Err(CommandError::OutcomeUnknown));
            }
        }

        // These commands have appended nothing, so it is safe to send them to the next leader.
        let queued: Vec<CommandId> = self.queue.drain().map(|command| command.id).collect();
        for id in leader.unconfirmed.ids().chain(queued) {
            self.respond(id, Err(CommandError::NotActive));
        }

        if leader.is_active {
            self.outputs.push_back(EngineOutput::Inactive { epoch: leader.epoch });
        }
    }

    /// Stops applying: a committed batch cannot be applied, so every later state would be wrong.
    pub(crate) fn fail_permanently(&mut self, cause: ErrorCause<C::Error>) {
        if matches!(self.role, EngineRole::Failed) {
            return;
        }
        self.resign();
        self.role = EngineRole::Failed;

        // The stable state never advances again, so no pending response would become ready.
        for id in self.pending_responses.take_uncommitted(Offset::ZERO) {
            self.respond(id, Err(CommandError::OutcomeUnknown));
        }

        self.outputs.push_back(EngineOutput::Error(EngineError::Committed { cause }));
    }

    fn respond(&mut self, id: CommandId, result: Result<C::Response, CommandError>) {
        self.outputs.push_back(EngineOutput::Response { id, result });
    }
}

impl<C: CommandHandler> fmt::Debug for Engine<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match &self.role {
            EngineRole::Standby => "standby".to_string(),
            EngineRole::Elected { epoch, start } => format!("elected in epoch {epoch} at {start}"),
            EngineRole::Leader(leader) => format!("leader of epoch {}", leader.epoch),
            EngineRole::Failed => "failed".to_string(),
        };

        f.debug_struct("Engine")
            .field("role", &role)
            .field("committed", &self.committed)
            .field("high_watermark", &self.high_watermark)
            .finish_non_exhaustive()
    }
}
