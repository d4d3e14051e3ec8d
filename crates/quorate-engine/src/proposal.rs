//! The records that a command proposes, and the state as they change it.
//!
//! A pushed record is applied at once, so the rest of the command sees its effect. Other commands
//! see the record only after it is appended. If a record cannot be applied, the whole proposal is
//! dropped.
//!
//! A command that is too long for one round runs in steps: see [`Proposal::pause`].

use std::any::Any;
use std::fmt::Display;

use quorate_types::{Epoch, MonoTime, NodeId, Offset, Panic, Rng, WallTime};

use crate::applied_state::AppliedState;
use crate::controller::CommandHandler;
use crate::state_machine::ApplyError;
use crate::{BackgroundJob, Log};

/// Ends a command early: it failed ([`Proposal::push`]) or continues in a later round
/// ([`Proposal::pause`]). The proposal remembers the reason; the controller passes this on with
/// `?`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the proposal was halted")]
pub struct EarlyReturn {
    _private: (),
}

const EARLY_RETURN: EarlyReturn = EarlyReturn { _private: () };

/// The progress of a paused command, in the controller's own type.
pub(crate) type Progress = Box<dyn Any + Send>;

/// The reason for an [`EarlyReturn`].
#[derive(Debug)]
pub(crate) enum EarlyReturnReason<E> {
    /// The command continues in a later round.
    Paused(Progress),
    /// There are more records than one batch may have.
    TooLarge,
    /// A record cannot be applied.
    ApplyFailed(ApplyError<E>),
    /// The controller panicked.
    Panicked(Panic),
    /// The controller gave up.
    Abandoned(String),
}

/// Collects the records of one command, task or bootstrap, and gives it access to the state.
#[doc(alias = "ControllerResult")]
pub struct Proposal<'a, C: CommandHandler> {
    context: ProposalContext<'a, C>,
    base: Offset,
    result: &'a mut ProposalResult<C::Record, C::Error>,
}

/// What a proposal is based on.
pub(crate) struct ProposalContext<'a, C: CommandHandler> {
    /// The leader's speculative state.
    pub state: &'a mut AppliedState<C>,
    /// The stable state, while steps of a long command are uncommitted.
    pub stable_state_behind_steps: Option<&'a C::State>,
    pub stable_end: Offset,
    pub soft: &'a mut C::SoftState,
    pub rng: &'a mut Rng,
    pub log: &'a dyn Log<C::Record>,
    pub now: MonoTime,
    pub wall_time: WallTime,
    pub epoch: Epoch,
    /// Records in one batch.
    pub max_batch_records: usize,
    /// Records, or other work, after which a step should pause.
    pub max_step_records: usize,
    /// The progress of the previous steps.
    pub progress: Option<&'a (dyn Any + Send)>,
}

/// What a proposal consists of.
pub(crate) struct ProposalResult<R, E> {
    pub records: Vec<R>,
    /// Work of this step other than records.
    pub non_record_work: usize,
    /// The size of the response, which the round sets after the handler has returned.
    pub response_bytes: usize,
    pub allow_split: bool,
    pub dry_run: bool,
    /// Whether the response need not wait for earlier records.
    pub can_respond_early: bool,
    pub needs_confirmation: bool,
    pub background_jobs: Vec<BackgroundJob>,
    /// A panic that the command has caught, and responds to.
    pub caught_panic: Option<Panic>,
    pub early_return_reason: Option<EarlyReturnReason<E>>,
}

impl<R, E> Default for ProposalResult<R, E> {
    fn default() -> ProposalResult<R, E> {
        ProposalResult {
            records: Vec::new(),
            non_record_work: 0,
            response_bytes: 0,
            allow_split: false,
            dry_run: false,
            can_respond_early: false,
            needs_confirmation: false,
            background_jobs: Vec::new(),
            caught_panic: None,
            early_return_reason: None,
        }
    }
}

impl<'a, C: CommandHandler> Proposal<'a, C> {
    pub(crate) fn new(
        context: ProposalContext<'a, C>,
        result: &'a mut ProposalResult<C::Record, C::Error>,
    ) -> Proposal<'a, C> {
        Proposal { base: context.state.end(), context, result }
    }

    /// The same proposal with a shorter lifetime, which a struct with one lifetime can hold.
    pub fn reborrow(&mut self) -> Proposal<'_, C> {
        let own = &mut self.context;
        let context = ProposalContext { state: own.state, soft: own.soft, rng: own.rng, ..*own };
        Proposal { context, base: self.base, result: self.result }
    }

    /// Adds a record and applies it to [`state`](Self::state).
    ///
    /// # Errors
    /// When the record cannot be applied, or exceeds the size of an atomic proposal. From then on
    /// every push fails, and the proposal is dropped whatever the controller returns.
    #[inline]
    pub fn push(&mut self, record: C::Record) -> Result<(), EarlyReturn> {
        // A controller may ignore the error of a push. The state can be half changed by then, so no
        // further record may be applied to it.
        if self.result.early_return_reason.is_some() {
            return Err(EARLY_RETURN);
        }

        if !self.result.allow_split && self.result.records.len() >= self.context.max_batch_records {
            self.result.early_return_reason = Some(EarlyReturnReason::TooLarge);
            return Err(EARLY_RETURN);
        }

        // The record is applied before it is appended. Once it is committed, a record that cannot
        // be applied stops every node.
        if let Err(error) = self.context.state.apply_record(&record) {
            self.result.early_return_reason = Some(EarlyReturnReason::ApplyFailed(error));
            return Err(EARLY_RETURN);
        }

        self.result.records.push(record);
        Ok(())
    }

    /// Runs `push_records`, and drops its records if it returns an error. The proposal then goes on
    /// as before the call, even if a push has failed meanwhile. Changes to the soft state stay.
    ///
    /// # Errors
    /// The error of `push_records`.
    pub fn attempt<T, E>(
        &mut self,
        push_records: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let state = self.context.state.clone();
        let record_count = self.result.records.len();
        let had_failed = self.result.early_return_reason.is_some();

        push_records(self).inspect_err(|_| {
            *self.context.state = state;
            self.result.non_record_work += self.result.records.drain(record_count..).len();
            self.result.early_return_reason.take_if(|_| !had_failed);
        })
    }

    /// Allows any number of records, split into several batches at any point. Call it before
    /// pushing more than fit in one batch.
    ///
    /// Without this call the proposal is atomic: all its records are in one batch.
    pub fn allow_split(&mut self) {
        self.result.allow_split = true;
    }

    /// Lets the batch of this atomic proposal exceed its limit by so many `records`. This is for a
    /// few records of bookkeeping, which must be committed together with a change of any size.
    pub fn extend_batch(&mut self, records: usize) {
        self.context.max_batch_records = self.context.max_batch_records.saturating_add(records);
    }

    /// How many more records fit in the batch of an atomic proposal. Check this number to reject or
    /// split a large change before you add its records.
    pub fn remaining_batch_records(&self) -> usize {
        self.context.max_batch_records.saturating_sub(self.result.records.len())
    }

    /// How many more records, or units of other work, this step should have at most.
    pub fn remaining_budget(&self) -> usize {
        let done = self.result.records.len() + self.result.non_record_work;
        self.context.max_step_records.saturating_sub(done)
    }

    /// Whether this step has used its budget and should [`pause`](Self::pause).
    pub fn is_budget_spent(&self) -> bool {
        self.remaining_budget() == 0
    }

    /// Counts work that leads to no record. One unit takes about as long as a record.
    pub fn spend_budget(&mut self, work: usize) {
        self.result.non_record_work += work;
    }

    /// Ends this step: return the result as `Err`. The records of the step are appended, and the
    /// command continues in a later round, where [`progress`](Self::progress) returns the given
    /// `progress`. Its response waits for the last step.
    ///
    /// Other commands run between two steps, and a new leader does not continue the command. So
    /// each step must leave a valid state, and must check again what it relies on.
    pub fn pause(&mut self, progress: impl Any + Send) -> EarlyReturn {
        // An earlier failure takes precedence: the records of this step must not be appended.
        self.result
            .early_return_reason
            .get_or_insert_with(|| EarlyReturnReason::Paused(Box::new(progress)));
        EARLY_RETURN
    }

    /// Gives up: return the result as `Err`. The records are dropped, and `reason` is reported as
    /// an [`EngineError`](crate::EngineError). This is for tasks, which have no response to carry
    /// an error.
    pub fn abandon(&mut self, reason: impl Display) -> EarlyReturn {
        // An earlier failure is kept, because it is the real cause. An earlier pause is replaced,
        // because it would keep the records.
        if matches!(self.result.early_return_reason, None | Some(EarlyReturnReason::Paused(_))) {
            self.result.early_return_reason =
                Some(EarlyReturnReason::Abandoned(reason.to_string()));
        }
        EARLY_RETURN
    }

    /// Fails the command with [`TooLarge`](crate::CommandError::TooLarge), as a push beyond the
    /// size of a batch does: return the result as `Err`. The records of this step are dropped.
    pub fn reject_as_too_large(&mut self) -> EarlyReturn {
        self.result.early_return_reason.get_or_insert(EarlyReturnReason::TooLarge);
        EARLY_RETURN
    }

    /// What the previous step passed to [`pause`](Self::pause); `None` in the first step.
    pub fn progress<P: Any>(&self) -> Option<&'a P> {
        self.context.progress?.downcast_ref()
    }

    /// Makes this command a dry run: the engine sends its response, but discards its records.
    pub fn set_dry_run(&mut self) {
        self.result.dry_run = true;
    }

    /// Whether the engine will discard the records, after [`set_dry_run`](Self::set_dry_run) or
    /// [`report_panic`](Self::report_panic).
    pub fn is_dry_run(&self) -> bool {
        self.result.dry_run
    }

    /// Lets the response overtake the uncommitted steps of long commands, if `is_valid` returns
    /// `true`. `is_valid` receives the stable state and [`state`](Self::state). It must check that
    /// the response is the same in both, so that the response reveals nothing that a change of
    /// leader can still discard.
    ///
    /// This has no effect while no step is uncommitted, or if the command has records or earlier
    /// steps.
    pub fn respond_early_if(&mut self, is_valid: impl FnOnce(&C::State, &C::State) -> bool) {
        if let Some(stable) = self.context.stable_state_behind_steps {
            self.result.can_respond_early = is_valid(stable, self.state());
        }
    }

    /// Holds the response back until the log has [confirmed](Log::confirm_leadership) that this
    /// node still leads, for example because the response renews a lease. Commands of
    /// [`Priority::Admin`](crate::Priority::Admin) always wait for that.
    pub fn require_confirmation(&mut self) {
        self.result.needs_confirmation = true;
    }

    /// Hands `work` to the driver as a [`BackgroundJob`], also if this proposal fails.
    pub fn spawn(&mut self, work: impl FnOnce() + Send + 'static) {
        self.result.background_jobs.push(BackgroundJob::new(Box::new(work)));
    }

    /// Reports a panic that this command has caught in order to tell its client. The engine drops
    /// the records and outputs an error, as for any panic, but sends the command's response.
    ///
    /// The command must revert its own changes to the soft state, because the engine does not call
    /// [`CommandHandler::on_command_failed`].
    pub fn report_panic(&mut self, panic: Panic) {
        self.result.dry_run = true;
        self.result.early_return_reason = None;
        self.result.caught_panic = Some(panic);
    }

    /// The [voters except this node](Log::other_voters), if the log knows them.
    pub fn other_voters(&self) -> Option<Vec<NodeId>> {
        self.context.log.other_voters()
    }

    /// Mutable access to the soft state. The engine does not undo such changes if the command
    /// fails, so revert them in [`CommandHandler::on_command_failed`].
    pub fn soft_state_mut(&mut self) -> &mut C::SoftState {
        self.context.soft
    }

    /// Borrows the random generator and the state at the same time, for a random choice that
    /// depends on the state.
    pub fn rng_and_state(&mut self) -> (&mut Rng, &C::State) {
        (self.context.rng, self.context.state.latest_state())
    }

    /// The random generator.
    pub fn rng(&mut self) -> &mut Rng {
        self.context.rng
    }

    /// The state with every record pushed so far.
    pub fn state(&self) -> &C::State {
        self.context.state.latest_state()
    }

    /// The soft state.
    pub fn soft_state(&self) -> &C::SoftState {
        self.context.soft
    }

    /// The monotonic time.
    pub fn now(&self) -> MonoTime {
        self.context.now
    }

    /// The wall-clock time.
    pub fn wall_time(&self) -> WallTime {
        self.context.wall_time
    }

    /// The epoch of this leader.
    pub fn epoch(&self) -> Epoch {
        self.context.epoch
    }

    /// The offset that the next pushed record will have.
    pub fn next_offset(&self) -> Offset {
        self.base + self.result.records.len() as i64
    }

    /// The end of the committed records, apart from those of an open transaction. A response that
    /// waits for later records has not been sent yet.
    pub fn stable_end(&self) -> Offset {
        self.context.stable_end
    }

    /// The records pushed so far.
    pub fn records(&self) -> &[C::Record] {
        &self.result.records
    }

    /// The offset at which the open transaction begins, if there is one. Pushing an abort marker
    /// restores the [`state`](Self::state) from before the transaction.
    pub fn open_transaction(&self) -> Option<Offset> {
        self.context.state.transaction_start_offset()
    }

    /// Halts the proposal because the controller panicked.
    pub(crate) fn fail_with_panic(&mut self, panic: Panic) -> EarlyReturn {
        self.result.early_return_reason = Some(EarlyReturnReason::Panicked(panic));
        EARLY_RETURN
    }
}
