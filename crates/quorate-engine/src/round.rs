//! One round of a leader: it handles queued commands and due tasks, and appends their records.
//!
//! 1. Continue at the end of the log, which may have appended its own records since the last round.
//!    Nobody else appends during a round.
//! 2. Handle one command or task after the other, each on the state that the previous job left.
//!    Append its records, update the soft state, and keep its response until the records are
//!    stable.
//! 3. Keep one checkpoint of the state for the whole round.
//!
//! A proposal that fails is undone by restoring the state before it, so it costs one command or
//! task only. If the controller panics after the append, or while it reverts the soft state, the
//! leader resigns: the records stand, but the soft state is invalid.
//!
//! A long command runs in steps ([`Proposal::pause`]). Each round runs one step, after the short
//! commands, and paused commands alternate. Only commands with the same
//! [ordering key](CommandHandler::ordering_key) wait for a paused command.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_types::{MonoTime, Offset, Panic, Rng, WallTime, catch_panic};

use crate::applied_state::AppliedState;
use crate::command_queue::{CommandQueue, Priority, QueuedCommand};
use crate::config::EngineConfig;
use crate::controller::CommandHandler;
use crate::leader_state::LeaderState;
use crate::log::{Confirmation, Log, LogAppendError};
use crate::output::{CommandError, CommandId, EngineError, EngineOutput, ErrorCause};
use crate::pending_responses::PendingResponses;
use crate::proposal::{EarlyReturnReason, Progress, Proposal, ProposalContext, ProposalResult};
use crate::state_machine::{ReplicatedState, TransactionMarker};
use crate::stats::EngineStats;
use crate::unconfirmed_responses::NeededConfirmation;

/// No command is handled while this many bytes of records and responses wait for the disk or for a
/// majority. Followers fetch about 1 MiB at a time, so more would only delay the commits.
const MAX_BACKLOG_BYTES: usize = 16 << 20;

/// The largest initial capacity for the records of a step, whose limit may be `usize::MAX`.
const MAX_RESERVED_RECORDS: usize = 10_000;

/// The parts of the engine that a leader needs in a round.
pub(crate) struct RoundContext<'a, C: CommandHandler> {
    pub controller: &'a C,
    pub config: &'a EngineConfig,
    pub rng: &'a mut Rng,
    pub leader: &'a mut LeaderState<C>,
    pub stable_state: &'a C::State,
    pub stable_end: Offset,
    pub queue: &'a mut CommandQueue<C::Command>,
    pub pending_responses: &'a mut PendingResponses<C::Response>,
    pub outputs: &'a mut VecDeque<EngineOutput<C::Response, C::Error, C::Task>>,
    pub log: &'a mut dyn Log<C::Record>,
    pub stats: &'a mut EngineStats,
    pub now: MonoTime,
    pub wall_time: WallTime,
    /// All responses of a round share one confirmation.
    pub confirmation: Option<Confirmation>,
}

/// This node cannot continue as leader: the log rejected an append, or the controller failed.
pub(crate) struct LeadershipLost;

/// Something to run, and the progress of its previous steps.
pub(crate) struct Job<C: CommandHandler> {
    pub kind: JobKind<C>,
    progress: Option<Progress>,
    /// Whether a previous step has appended records.
    has_appended: bool,
    /// The end of the log before the round of the first step. A command had arrived by then.
    log_end: Offset,
}

impl<C: CommandHandler> Job<C> {
    fn ordering_key(&self) -> Option<u64> {
        match &self.kind {
            JobKind::Command(command) => command.ordering_key,
            JobKind::Bootstrap | JobKind::Task(_) => None,
        }
    }
}

pub(crate) enum JobKind<C: CommandHandler> {
    Bootstrap,
    Task(C::Task),
    Command(QueuedCommand<C::Command>),
}

enum JobOutcome<R> {
    Bootstrapped,
    /// A task ran; it runs again after this delay.
    TaskDone(Option<Duration>),
    Response(R),
    Paused(Progress),
}

/// What a job returned, and what it proposed.
type OutcomeAndProposal<C> = (
    JobOutcome<<C as CommandHandler>::Response>,
    ProposalResult<<C as ReplicatedState>::Record, <C as ReplicatedState>::Error>,
);

/// The progress of a round.
struct RoundProgress<C: CommandHandler> {
    /// A state from before the latest proposal, to restore.
    restore_point: AppliedState<C>,
    /// The records appended since the restore point, by job.
    records_since_restore_point: Vec<Vec<C::Record>>,
    jobs: usize,
    records: usize,
    /// How many of `records` come from tasks that have ended.
    task_records: usize,
    /// The records of dry runs. They are not appended, but take as long to make.
    dry_run_records: usize,
    /// The budget that commands have spent without records.
    command_work: usize,
    /// Whether a task has asked to run again at once.
    has_repeating_task: bool,
    /// The total size of the commands, their records and their responses.
    bytes: usize,
    /// Whether the latest proposal has records with a size.
    has_sized_records: bool,
    /// Whether no further command starts, although no limit is reached.
    is_over: bool,
}

impl<C: CommandHandler> RoundProgress<C> {
    /// Counts the records and the response of a command, whether they are kept or not.
    fn add_result_sizes(
        &mut self,
        job: &JobKind<C>,
        result: &mut ProposalResult<C::Record, C::Error>,
        outcome: Option<&JobOutcome<C::Response>>,
    ) {
        let record_bytes = match job {
            JobKind::Command(_) => {
                result.records.iter().map(C::record_size).fold(0, usize::saturating_add)
            }
            JobKind::Bootstrap | JobKind::Task(_) => 0,
        };
        self.has_sized_records = record_bytes > 0;
        self.bytes = self.bytes.saturating_add(record_bytes);

        // The size comes from the user's code, so it is capped to keep the sums from overflowing.
        // One response of that size fills the backlog anyway.
        if let Some(JobOutcome::Response(response)) = outcome {
            result.response_bytes = C::response_size(response).min(MAX_BACKLOG_BYTES);
            self.bytes = self.bytes.saturating_add(result.response_bytes);
        }
    }
}

impl<C: CommandHandler> RoundContext<'_, C> {
    pub fn run_round(&mut self) -> Result<(), LeadershipLost> {
        if self.is_blocked() {
            for command in self.queue.take_if(|command| command.is_expired(self.now)) {
                self.expire_command(&command);
            }
            return Ok(());
        }

        // The log may have appended control records. Commands must see the true offsets of their
        // own records.
        let log_end = self.log.end();
        if log_end > self.leader.speculative.end() {
            self.leader.speculative.skip_control_records(log_end, self.leader.epoch);
        }

        let base = self.leader.speculative.end();
        let mut round = RoundProgress {
            restore_point: self.leader.speculative.clone(),
            records_since_restore_point: Vec::new(),
            jobs: 0,
            records: 0,
            task_records: 0,
            dry_run_records: 0,
            command_work: 0,
            has_repeating_task: false,
            bytes: 0,
            has_sized_records: false,
            is_over: false,
        };
        let result = self.run_jobs_of_round(&mut round).and_then(|()| self.validate_log_end());

        if round.records == 0 {
            return result;
        }

        // The checkpoint and the flush are needed even if the leadership is lost, because earlier
        // jobs of the round have appended records.
        self.leader.push_checkpoint(base, self.wall_time);
        let flushed = self.log.flush(self.leader.epoch);
        result.and(flushed.map_err(|_| LeadershipLost))
    }

    /// If the log has dropped or added records in this round, the followers apply other records
    /// than the leader, or at other offsets.
    fn validate_log_end(&mut self) -> Result<(), LeadershipLost> {
        let expected = self.leader.speculative.end();
        let log_end = self.log.end();
        if log_end != expected {
            let epoch = self.leader.epoch;
            self.report_error(EngineError::LogEndMismatch { epoch, expected, log_end });
            return Err(LeadershipLost);
        }
        Ok(())
    }

    /// Whether too many responses are pending or the log is full.
    fn is_blocked(&mut self) -> bool {
        if self.pending_responses.len() >= self.config.max_pending_responses {
            return true;
        }

        let pending_bytes = self.pending_responses.bytes() + self.leader.unconfirmed.bytes();
        let backlog_bytes = self.log.backlog_bytes().saturating_add(pending_bytes);
        let until = &mut self.leader.blocked_until;
        if until.is_none_or(|until| until <= self.now) {
            *until = if self.log.is_full() || backlog_bytes >= MAX_BACKLOG_BYTES {
                Some(self.now + self.config.log_full_backoff)
            } else {
                None
            };
        }
        until.is_some()
    }

    fn run_jobs_of_round(&mut self, round: &mut RoundProgress<C>) -> Result<(), LeadershipLost> {
        // A command that starts in this round runs its second step in a later round.
        let can_run_step = self.leader.can_run_step(self.config.max_uncommitted_steps);

        let log_end = self.leader.speculative.end();
        while let Some(kind) = self.next_job(round) {
            self.record_job_start(&kind);
            let is_command = matches!(kind, JobKind::Command(_));
            let (round_bytes, backlog_bytes) = (round.bytes, self.log.backlog_bytes());
            if let JobKind::Command(command) = &kind {
                round.bytes = round.bytes.saturating_add(command.size);
            }
            let job = Job { kind, progress: None, has_appended: false, log_end };
            self.run_controller_job(round, job)?;

            // The controller's sizes are optional, and a small command can have large records.
            // Without the log's sizes, one round could exceed the limit of the backlog many times.
            if is_command {
                let appended = self.log.backlog_bytes().saturating_sub(backlog_bytes);
                round.bytes = round.bytes.max(round_bytes.saturating_add(appended));
            }
        }

        if can_run_step && let Some(job) = self.leader.paused_jobs.pop_front() {
            let key = job.ordering_key();
            self.run_controller_job(round, job)?;

            // A job that has paused again is the last one now. Otherwise it has ended or failed.
            if let Some(key) = key
                && self.leader.paused_jobs.back().and_then(Job::ordering_key) != Some(key)
            {
                self.queue.unblock(key);
            }
        }
        Ok(())
    }

    /// The bootstrap goes first, then heartbeats, then tasks, then the other commands.
    fn next_job(&mut self, round: &RoundProgress<C>) -> Option<JobKind<C>> {
        if !self.leader.is_active {
            return if round.jobs == 0 { Some(JobKind::Bootstrap) } else { None };
        }

        // The caller drives the log on the same thread, so a long round would delay replication.
        // The records of tasks do not count against commands: a task that has much to write in
        // every round would starve them.
        if round.is_over
            || round.jobs >= self.config.max_round_commands
            || round.records - round.task_records + round.dry_run_records
                >= self.config.max_round_records
            || round.command_work >= self.config.max_step_records
            || round.bytes >= self.config.max_round_bytes
            || self.pending_responses.len() >= self.config.max_pending_responses
        {
            return None;
        }

        // A task may expire sessions, so it must first see the heartbeats that are queued. But a
        // steady stream of heartbeats must not delay the task for ever.
        let can_run_task = self.queue.is_priority_empty(Priority::Heartbeat)
            || self.leader.is_task_overdue(self.now);

        // A task without a delay is always due, and would starve the commands.
        let has_room_for_task = round.records < self.config.max_round_records
            && (!round.has_repeating_task || self.queue.is_empty());
        if can_run_task
            && has_room_for_task
            && let Some(task) = self.leader.take_due_task(self.now)
        {
            return Some(JobKind::Task(task));
        }

        while let Some(command) = self.queue.pop() {
            if !command.is_expired(self.now) {
                return Some(JobKind::Command(command));
            }
            self.expire_command(&command);
        }
        None
    }

    fn record_job_start(&mut self, job: &JobKind<C>) {
        self.stats.operations_started += 1;
        if let JobKind::Command(command) = job
            && let Some(received_at) = command.received_at
        {
            self.stats.record_queue_time(self.now.since(received_at));
        }
    }

    fn expire_command(&mut self, command: &QueuedCommand<C::Command>) {
        self.stats.record_expired(command.priority);

        let LeaderState { soft, speculative, .. } = &mut *self.leader;
        let state = speculative.latest_state();
        match catch_panic(|| self.controller.on_command_expired(soft, state, &command.command)) {
            Ok(()) => self.respond_with_error(command.id, CommandError::Expired),
            Err(panic) => self.fail_command(command.id, ErrorCause::Panicked(panic)),
        }
    }

    /// Runs a job, or its next step, and appends its records.
    fn run_controller_job(
        &mut self,
        round: &mut RoundProgress<C>,
        job: Job<C>,
    ) -> Result<(), LeadershipLost> {
        debug_assert!(
            self.leader.is_active || matches!(job.kind, JobKind::Bootstrap),
            "a job runs before the bootstrap"
        );
        round.jobs += 1;

        let base = self.leader.speculative.end();
        let (outcome, mut proposal) = match self.call_controller(round, &job) {
            Ok(handled) => handled,
            Err(cause) => return self.fail_job(round, job, cause),
        };

        let has_panicked = proposal.caught_panic.is_some();
        if let Some(cause) = proposal.caught_panic.take().map(ErrorCause::Panicked) {
            let JobKind::Command(QueuedCommand { id, .. }) = job.kind else {
                return self.fail_job(round, job, cause);
            };
            self.report_error(EngineError::Command { epoch: self.leader.epoch, id, cause });
        }

        // The records of a dry run were applied when they were pushed.
        if has_panicked || (proposal.dry_run && !proposal.records.is_empty()) {
            self.undo_proposal(round);
            round.dry_run_records += proposal.records.len();
            proposal.records.clear();
        }

        debug_assert_eq!(
            self.leader.speculative.end(),
            base + proposal.records.len() as i64,
            "the speculative state holds other records than those to append"
        );
        match self.append_records(base, &proposal) {
            Ok(()) => {
                #[cfg(feature = "tracing")]
                crate::trace::log_appended(&job.kind, base, self.leader.speculative.end());

                if let JobOutcome::TaskDone(delay) = outcome {
                    round.has_repeating_task |= delay == Some(Duration::ZERO);
                    round.task_records += proposal.records.len();
                }
                let finished = self.finish_job(base, job, outcome, &proposal);
                round.records += proposal.records.len();
                round.records_since_restore_point.push(proposal.records);
                finished
            }
            Err(LogAppendError::TooLarge) => self.fail_job(round, job, ErrorCause::TooLarge),
            Err(LogAppendError::NotLeader) => {
                if let JobKind::Command(command) = job.kind {
                    // The earlier steps of a paused command are in the log and may still be
                    // committed.
                    let error = match job.progress {
                        None => CommandError::NotActive,
                        Some(_) => CommandError::OutcomeUnknown,
                    };
                    self.respond_with_error(command.id, error);
                }
                Err(LeadershipLost)
            }
        }
    }

    fn call_controller(
        &mut self,
        round: &mut RoundProgress<C>,
        job: &Job<C>,
    ) -> Result<OutcomeAndProposal<C>, ErrorCause<C::Error>> {
        let has_uncommitted_steps = self.leader.has_uncommitted_steps();
        let context = ProposalContext {
            state: &mut self.leader.speculative,
            stable_state_behind_steps: has_uncommitted_steps.then_some(self.stable_state),
            stable_end: self.stable_end,
            soft: &mut self.leader.soft,
            rng: self.rng,
            log: self.log,
            now: self.now,
            wall_time: self.wall_time,
            epoch: self.leader.epoch,
            max_batch_records: self.config.max_batch_records,
            max_step_records: self.config.max_step_records,
            progress: job.progress.as_deref(),
        };
        let mut result = ProposalResult::default();
        if job.progress.is_some() {
            let limit = self.config.max_step_records.min(self.config.max_batch_records);
            result.records.reserve(limit.min(MAX_RESERVED_RECORDS));
        }
        let mut proposal = Proposal::new(context, &mut result);

        // The controller may be a user's code. Its panic fails this job only.
        let controller = self.controller;
        let returned = catch_panic(|| match &job.kind {
            JobKind::Bootstrap => {
                controller.bootstrap(&mut proposal).map(|()| JobOutcome::Bootstrapped)
            }
            JobKind::Task(task) => {
                controller.run_task(&mut proposal, *task).map(JobOutcome::TaskDone)
            }
            JobKind::Command(command) => {
                controller.handle(&mut proposal, &command.command).map(JobOutcome::Response)
            }
        });
        let outcome = match returned {
            Ok(outcome) => outcome,
            Err(panic) => Err(proposal.fail_with_panic(panic)),
        };

        self.outputs.extend(result.background_jobs.drain(..).map(EngineOutput::Job));
        if matches!(job.kind, JobKind::Command(_)) {
            round.command_work = round.command_work.saturating_add(result.non_record_work);
        }

        // The sizes come from the controller too. Before the append, a panic can still be undone.
        catch_panic(|| round.add_result_sizes(&job.kind, &mut result, outcome.as_ref().ok()))
            .map_err(ErrorCause::Panicked)?;

        // The proposal's reason overrides the result, because the controller may have ignored a
        // failed push.
        match (outcome, result.early_return_reason.take()) {
            (_, Some(EarlyReturnReason::Paused(progress))) => {
                Ok((JobOutcome::Paused(progress), result))
            }
            (Ok(outcome), None) => Ok((outcome, result)),
            (_, Some(EarlyReturnReason::ApplyFailed(error))) => Err(ErrorCause::ApplyFailed(error)),
            (_, Some(EarlyReturnReason::Panicked(panic))) => Err(ErrorCause::Panicked(panic)),
            (_, Some(EarlyReturnReason::Abandoned(reason))) => Err(ErrorCause::Abandoned(reason)),
            // An `EarlyReturn` that does not come from this proposal counts as too large.
            (_, Some(EarlyReturnReason::TooLarge) | None) => Err(ErrorCause::TooLarge),
        }
    }

    /// Appends the records as one batch or, if they may be split, as many as they need.
    fn append_records(
        &mut self,
        base: Offset,
        proposal: &ProposalResult<C::Record, C::Error>,
    ) -> Result<(), LogAppendError> {
        let records = &proposal.records[..];
        if records.is_empty() {
            return Ok(());
        }

        let mut batch_len = records.len();
        if proposal.allow_split {
            batch_len = batch_len.min(self.config.max_batch_records);
        }

        // Only the log knows the encoded size of a batch. A rejected append changes nothing, so it
        // can be repeated with smaller batches.
        loop {
            let batches: Vec<&[C::Record]> = records.chunks(batch_len).collect();
            match self.log.append(self.leader.epoch, base, &batches) {
                Err(LogAppendError::TooLarge) if proposal.allow_split && batch_len > 1 => {
                    batch_len = batch_len.div_ceil(2);
                }
                result => return result,
            }
        }
    }

    /// Restores the state before the latest proposal.
    fn undo_proposal(&mut self, round: &mut RoundProgress<C>) {
        // A clone before each job would make every job copy the parts of the state that it changes.
        // Failures are rare, so they pay instead: the records since the restore point are applied
        // again.
        let mut state = round.restore_point.clone();
        for record in round.records_since_restore_point.drain(..).flatten() {
            let applied = state.apply_record(&record);
            assert!(applied.is_ok(), "an appended record cannot be applied again");
        }

        round.restore_point = state.clone();
        self.leader.speculative = state;

        // The controller may have to rebuild its soft state from all uncommitted records.
        round.is_over |= round.has_sized_records;
    }

    /// Undoes a failed proposal and reports the error.
    fn fail_job(
        &mut self,
        round: &mut RoundProgress<C>,
        job: Job<C>,
        cause: ErrorCause<C::Error>,
    ) -> Result<(), LeadershipLost> {
        self.undo_proposal(round);

        let epoch = self.leader.epoch;
        match job.kind {
            JobKind::Command(command) => {
                let controller = self.controller;
                let soft = &mut self.leader.soft;
                let reverted = catch_panic(|| controller.on_command_failed(soft));

                // A command that is too large is the client's error, and nothing that an operator
                // has to see. But that response promises that nothing has changed.
                if matches!(cause, ErrorCause::TooLarge) && !job.has_appended {
                    self.respond_with_error(command.id, CommandError::TooLarge);
                } else {
                    self.fail_command(command.id, cause);
                }

                reverted.map_err(|panic| self.fail_soft_state(panic))
            }
            JobKind::Task(task) => {
                self.report_error(EngineError::Task { epoch, task, cause });

                let controller = self.controller;
                let soft = &mut self.leader.soft;
                let delay = catch_panic(|| controller.on_task_failed(soft, task))
                    .map_err(|panic| self.fail_soft_state(panic))?;
                let delay = delay.unwrap_or(self.config.task_retry_backoff);
                self.leader.schedule_task(task, self.now + delay);
                Ok(())
            }
            JobKind::Bootstrap => {
                self.report_error(EngineError::Bootstrap { epoch, cause });
                Err(LeadershipLost)
            }
        }
    }

    /// Reports and rejects a command that panicked or proposed an invalid record.
    fn fail_command(&mut self, id: CommandId, cause: ErrorCause<C::Error>) {
        let epoch = self.leader.epoch;
        self.report_error(EngineError::Command { epoch, id, cause });
        self.respond_with_error(id, CommandError::Failed);
    }

    /// Updates the soft state for appended records and keeps the response.
    fn finish_job(
        &mut self,
        base: Offset,
        job: Job<C>,
        outcome: JobOutcome<C::Response>,
        proposal: &ProposalResult<C::Record, C::Error>,
    ) -> Result<(), LeadershipLost> {
        let updated = catch_panic(|| self.update_soft_state(base, &job.kind, &outcome, proposal));

        // The records are in the log even if the controller has panicked, so the job is completed
        // before the panic is reported.
        for (offset, record) in (base.0..).zip(&proposal.records) {
            self.update_transaction_responses(C::transaction_marker(record), Offset(offset + 1));
        }
        self.process_outcome(job, outcome, proposal);

        updated.map_err(|panic| self.fail_soft_state(panic))
    }

    /// Reports that the controller panicked while it updated its soft state, which is invalid now.
    fn fail_soft_state(&mut self, panic: Panic) -> LeadershipLost {
        self.report_error(EngineError::SoftState {
            epoch: self.leader.epoch,
            cause: ErrorCause::Panicked(panic),
        });
        LeadershipLost
    }

    fn update_soft_state(
        &mut self,
        base: Offset,
        job: &JobKind<C>,
        outcome: &JobOutcome<C::Response>,
        proposal: &ProposalResult<C::Record, C::Error>,
    ) {
        let LeaderState { soft, speculative, .. } = &mut *self.leader;
        let state = speculative.latest_state();
        for (offset, record) in (base.0..).map(Offset).zip(&proposal.records) {
            self.controller.on_record_appended(soft, state, record, offset, self.now);
        }

        if let (JobKind::Command(command), JobOutcome::Response(response)) = (job, outcome)
            && !proposal.dry_run
        {
            self.controller.on_command_appended(
                soft,
                &command.command,
                response,
                speculative.end(),
            );
        }
    }

    /// Updates the responses that wait for a transaction, if the record before `end` ends it.
    fn update_transaction_responses(&mut self, marker: TransactionMarker, end: Offset) {
        match marker {
            TransactionMarker::None | TransactionMarker::Begin => {}
            TransactionMarker::End => self.pending_responses.on_transaction_end(end),
            TransactionMarker::Abort => {
                for id in self.pending_responses.take_aborted() {
                    self.respond_with_error(id, CommandError::OutcomeUnknown);
                }
            }
        }
    }

    fn process_outcome(
        &mut self,
        job: Job<C>,
        outcome: JobOutcome<C::Response>,
        proposal: &ProposalResult<C::Record, C::Error>,
    ) {
        let end = self.leader.speculative.end();
        let has_records = !proposal.records.is_empty();

        // A command always waits for its own records, which an earlier step may have appended.
        let responds_early = proposal.can_respond_early && !has_records && job.progress.is_none();

        // The commit of a record that is newer than the command confirms the leadership anyway.
        let awaits_newer_record = end > job.log_end && !responds_early;
        let confirmation = match (&job.kind, &outcome) {
            (JobKind::Command(command), JobOutcome::Response(_))
                if !awaits_newer_record
                    && (command.priority == Priority::Admin || proposal.needs_confirmation) =>
            {
                self.begin_confirmation(job.log_end)
            }
            _ => None,
        };

        let key = job.ordering_key();
        match (job.kind, outcome) {
            (kind, JobOutcome::Paused(progress)) => {
                if let Some(key) = key {
                    self.queue.block(key);
                }
                if has_records {
                    self.leader.on_step_appended(self.now, end);
                }
                self.leader.paused_jobs.push_back(Job {
                    kind,
                    progress: Some(progress),
                    has_appended: job.has_appended || has_records,
                    log_end: job.log_end,
                });
            }

            (_, JobOutcome::Bootstrapped) => {
                self.leader.is_active = true;
                let epoch = self.leader.epoch;
                self.outputs.push_back(EngineOutput::Active { epoch });
            }
            (JobKind::Task(task), JobOutcome::TaskDone(Some(delay))) => {
                self.leader.schedule_task(task, self.now + delay);
            }

            (JobKind::Command(command), JobOutcome::Response(response)) if responds_early => {
                let id = command.id;
                match confirmation {
                    Some(needed) => {
                        let bytes = proposal.response_bytes;
                        self.leader.unconfirmed.push(self.now, id, response, bytes, needed);
                    }
                    None => {
                        self.outputs.push_back(EngineOutput::Response { id, result: Ok(response) })
                    }
                }
            }
            (JobKind::Command(command), JobOutcome::Response(response)) => {
                // A command without records also waits for `end`: its response reveals the
                // speculative state, which a change of leader can still discard.
                let transaction = self.leader.speculative.transaction_start_offset();
                let bytes = proposal.response_bytes;
                let id = command.id;
                self.pending_responses.push(id, response, bytes, end, transaction, confirmation);
            }
            _ => {}
        }
    }

    /// Returns `None` if the leadership is confirmed already.
    fn begin_confirmation(&mut self, log_end: Offset) -> Option<NeededConfirmation> {
        let begin = || match self.log.confirm_leadership() {
            Confirmation::AfterRead(read) if !self.leader.unconfirmed.on_read_started(read) => {
                Confirmation::AfterCommit
            }
            confirmation => confirmation,
        };

        let read = match *self.confirmation.get_or_insert_with(begin) {
            Confirmation::AfterRead(read) => Some(read),
            Confirmation::AfterCommit => None,
            Confirmation::Immediate => return None,
        };
        Some(NeededConfirmation { log_end, read })
    }

    fn respond_with_error(&mut self, id: CommandId, error: CommandError) {
        let result = Err(error);
        self.outputs.push_back(EngineOutput::Response { id, result });
    }

    fn report_error(&mut self, error: EngineError<C::Error, C::Task>) {
        self.outputs.push_back(EngineOutput::Error(error));
    }
}
