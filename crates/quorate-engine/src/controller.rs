//! The trait for what a leader does beyond applying records: it turns commands into records.

use std::fmt::Debug;
use std::time::Duration;

use quorate_types::{MonoTime, NodeId, Offset};

use crate::proposal::{EarlyReturn, Proposal};
use crate::state_machine::ReplicatedState;

/// A state machine together with the commands that produce its records.
///
/// The implementor holds immutable configuration and policies only. A command may depend on the
/// state, the soft state, the time and the random generator, all of which the [`Proposal`]
/// provides.
#[doc(alias = "ControllerWriteOperation")]
pub trait CommandHandler: ReplicatedState {
    /// A request that may change the state.
    type Command;
    /// The response to a command, including the errors of the application.
    type Response;
    /// State that only the leader has and that is lost with the leadership, such as sessions.
    type SoftState;
    /// The name of a periodic task.
    type Task: Copy + Ord + Debug;

    /// Receives the [id of this node](crate::Log::node_id), before each leadership. All nodes can
    /// therefore be created from the same configuration.
    fn set_node_id(&mut self, id: NodeId) {
        let _ = id;
    }

    /// Checks that this version of the controller supports a committed state, before a standby
    /// shows that state or leads with it. `is_caught_up` says that the
    /// [leader](crate::Log::leader_high_watermark) has committed nothing newer. A standby calls
    /// this in each round, so keep it cheap.
    ///
    /// # Errors
    /// The engine then fails for good, with [`Unsupported`](crate::ErrorCause::Unsupported).
    fn check_state(
        &self,
        state: &Self::State,
        is_caught_up: bool,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let _ = (state, is_caught_up);
        Ok(())
    }

    /// Creates the soft state of a new leader from the replicated state.
    fn new_soft_state(&self, state: &Self::State, now: MonoTime) -> Self::SoftState;

    /// Proposes the first records of a new leader, before any command: the initial content of an
    /// empty log, or the abort of a transaction that was left open.
    ///
    /// # Errors
    /// Return what [`Proposal::push`] returned. The leader then steps down.
    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        let _ = proposal;
        Ok(())
    }

    /// Handles a command: pushes records into the proposal and returns the response, which is sent
    /// once the records are committed.
    ///
    /// If this panics or a record cannot be applied, the proposal is dropped, the command fails
    /// with [`CommandError::Failed`](crate::CommandError::Failed), the error is reported, and
    /// [`on_command_failed`](Self::on_command_failed) is called.
    ///
    /// # Errors
    /// Return what [`Proposal::push`] returned. Errors of the application are responses.
    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &Self::Command,
    ) -> Result<Self::Response, EarlyReturn>;

    /// Commands with the same key take effect in the order of their submission, for example those
    /// of one connection. They must have the same [priority](crate::Priority).
    ///
    /// Without a key, a command can overtake one that has [paused](Proposal::pause). With a key, it
    /// stays in the queue until that command has run its last step, but does not wait for the
    /// commit.
    fn ordering_key(command: &Self::Command) -> Option<u64> {
        let _ = command;
        None
    }

    /// The size of a command, if commands differ much: for example the length of the request in
    /// bytes. [`max_round_bytes`](crate::EngineConfig::max_round_bytes) limits the total in one
    /// round.
    fn command_size(command: &Self::Command) -> usize {
        let _ = command;
        0
    }

    /// The size of a record in bytes. Override this if a small command can produce large records.
    ///
    /// The size counts towards the same limit as [`command_size`](Self::command_size). A round also
    /// ends early when it has to undo records that have a size, because undoing them can be slow.
    fn record_size(record: &Self::Record) -> usize {
        let _ = record;
        0
    }

    /// The size of a response in bytes. Override this if a small command can have a large response.
    ///
    /// The size counts towards the same limit as [`command_size`](Self::command_size), and towards
    /// the [backlog](crate::Log::backlog_bytes).
    fn response_size(response: &Self::Response) -> usize {
        let _ = response;
        0
    }

    /// The time at which a command was received, if known.
    /// [`EngineStats::queue_time`](crate::EngineStats::queue_time) counts from then.
    fn received_at(command: &Self::Command) -> Option<MonoTime> {
        let _ = command;
        None
    }

    /// The periodic tasks of a leader, each with the delay of its first run.
    fn tasks(&self) -> Vec<(Self::Task, Duration)> {
        Vec::new()
    }

    /// Runs a periodic task and returns the delay of its next run; `None` if this leader need not
    /// run it again.
    ///
    /// # Errors
    /// Return what [`Proposal::push`] returned. After an error or a panic nothing is appended, the
    /// error is reported, and the task runs again [later](Self::on_task_failed).
    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: Self::Task,
    ) -> Result<Option<Duration>, EarlyReturn> {
        let _ = (proposal, task);
        Ok(None)
    }

    /// Updates the soft state for a record that was appended at `offset`.
    ///
    /// `state` includes all records of the same proposal.
    fn on_record_appended(
        &self,
        soft: &mut Self::SoftState,
        state: &Self::State,
        record: &Self::Record,
        offset: Offset,
        now: MonoTime,
    ) {
        let _ = (soft, state, record, offset, now);
    }

    /// Updates the soft state for a command whose records are all appended; they end before `end`.
    ///
    /// Called once for each command except dry runs, in the order of the log, after
    /// [`on_record_appended`](Self::on_record_appended) for its records. For a command without
    /// records `end` is the end of the log that it was handled on.
    fn on_command_appended(
        &self,
        soft: &mut Self::SoftState,
        command: &Self::Command,
        response: &Self::Response,
        end: Offset,
    ) {
        let _ = (soft, command, response, end);
    }

    /// Updates the soft state for a command that is not handled, because it has expired in the
    /// queue, or is a heartbeat that has found the queue full. The command still proves that its
    /// sender was alive.
    fn on_command_expired(
        &self,
        soft: &mut Self::SoftState,
        state: &Self::State,
        command: &Self::Command,
    ) {
        let _ = (soft, state, command);
    }

    /// Undoes the last command's changes to the soft state. The engine calls this if the command
    /// panicked, or if its records were rejected.
    fn on_command_failed(&self, soft: &mut Self::SoftState) {
        let _ = soft;
    }

    /// Returns the delay after which a failed task runs again; `None` for
    /// [`task_retry_backoff`](crate::EngineConfig::task_retry_backoff).
    fn on_task_failed(&self, soft: &mut Self::SoftState, task: Self::Task) -> Option<Duration> {
        let _ = (soft, task);
        None
    }
}
