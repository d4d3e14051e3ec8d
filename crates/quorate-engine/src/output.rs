//! The engine's outputs and errors, as plain data.

use quorate_types::{Epoch, Offset, Panic};

use crate::BackgroundJob;
use crate::state_machine::ApplyError;

/// Identifies a submitted command and its one response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u64);

/// An output of the engine. `R` is the controller's response, `E` the state machine's error, and
/// `T` the controller's task.
///
/// The order of outputs matters: [`Stable`](EngineOutput::Stable) comes before the responses that
/// depend on it. A caller that publishes the state before it takes the next output lets clients
/// read their own writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineOutput<R, E, T> {
    /// The stable state now holds everything before `end`: committed records outside an open
    /// transaction.
    Stable {
        /// The new end.
        end: Offset,
    },
    /// The response to a command. `Ok` only once the command's records, and the records that the
    /// command has seen, are stable.
    Response {
        /// The command.
        id: CommandId,
        /// The controller's response, or why there is none.
        result: Result<R, CommandError>,
    },
    /// This node is active: it has applied everything before its epoch and appended the bootstrap
    /// records.
    Active {
        /// The epoch that it leads.
        epoch: Epoch,
    },
    /// This node is no longer active.
    Inactive {
        /// The epoch that it led.
        epoch: Epoch,
    },
    /// Work that you must run outside the event loop.
    Job(BackgroundJob),
    /// An error that an operator should see. Stop the node if it is [fatal](EngineError::is_fatal).
    Error(EngineError<E, T>),
}

/// The reason why a command got no response from the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// This node is not active. Nothing was appended.
    #[error("this node is not active")]
    NotActive,
    /// The command expired in the queue, or was cancelled there. Nothing was appended.
    #[error("the command expired in the queue")]
    Expired,
    /// The command needs more records or bytes than one batch may have. Nothing was appended.
    #[error("the command needs more than one batch")]
    TooLarge,
    /// Too many commands of this priority are queued. Nothing was appended.
    #[error("too many commands are queued")]
    QueueFull,
    /// Some or all records were appended, but the leadership was lost, or their transaction
    /// aborted, before they were stable. They may be committed or not.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
    /// The controller panicked, a record could not be applied, a later step was too large, or this
    /// node has failed. Nothing was appended, except by the earlier steps of a command in steps.
    #[error("the command failed")]
    Failed,
    /// Another command with this id is still pending, and is not affected. Nothing was appended.
    #[error("another command with this id is pending")]
    DuplicateId,
}

/// An error that should never happen. `E` and `T` are the controller's error and task types.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EngineError<E, T> {
    /// A new leader could not bootstrap. Nothing was appended, and the leader resigned.
    #[error("cannot become active in epoch {epoch}: {cause}")]
    Bootstrap {
        /// The epoch.
        epoch: Epoch,
        /// The cause.
        cause: ErrorCause<E>,
    },
    /// A command failed. Its last step appended nothing; its [`EngineOutput::Response`] follows.
    #[error("a command failed in epoch {epoch}: {cause}")]
    Command {
        /// The epoch.
        epoch: Epoch,
        /// The command.
        id: CommandId,
        /// The cause.
        cause: ErrorCause<E>,
    },
    /// The controller panicked while it updated its soft state for appended records, or a failed
    /// command or task. The records stand, and the leader resigned.
    #[error("cannot continue as leader of epoch {epoch}: {cause}")]
    SoftState {
        /// The epoch.
        epoch: Epoch,
        /// The cause.
        cause: ErrorCause<E>,
    },
    /// A periodic task failed. Nothing was appended; the task runs again later.
    #[error("task {task:?} failed in epoch {epoch}: {cause}")]
    Task {
        /// The epoch.
        epoch: Epoch,
        /// The task.
        task: T,
        /// The cause.
        cause: ErrorCause<E>,
    },
    /// The driver of a `RaftEngine` has passed no committed batch to it for several seconds,
    /// although there are some. The node cannot become active until it receives them.
    #[error(
        "the committed batches from offset {offset} on are not applied; read them from the log, \
         and pass them to RaftEngine::apply_committed"
    )]
    Unapplied {
        /// The first offset that the engine lacks.
        offset: Offset,
    },
    /// The Raft of a `RaftEngine` has failed, or has found that the leader lacks committed records.
    #[error("Raft cannot continue: {reason}")]
    Raft {
        /// What Raft has reported.
        reason: String,
    },
    /// Raft has had a higher high watermark than the `RaftEngine` for several seconds.
    #[error(
        "the high watermark has passed {offset}, but the engine was not told; pass all outputs of \
         Raft to RaftEngine::on_raft_output"
    )]
    UnreportedCommit {
        /// The high watermark that the engine knows.
        offset: Offset,
    },
    /// Raft has led for several seconds, but the `RaftEngine` has not. The leader resigned.
    #[error(
        "Raft leads epoch {epoch}, but the engine does not; pass all outputs of Raft to \
         RaftEngine::on_raft_output, in their order"
    )]
    UnreportedLeadership {
        /// The epoch.
        epoch: Epoch,
    },
    /// Raft has confirmed a read that the `RaftEngine` has not started. The report was ignored.
    #[error("read {read} is confirmed, but the engine has not started it")]
    UnknownRead {
        /// The number of the read.
        read: u64,
    },
    /// The reported start of an epoch lies within earlier epochs. The leader resigned.
    #[error("epoch {epoch} cannot start at {start}: earlier epochs reach to {applied_end}")]
    InvalidEpochStart {
        /// The epoch.
        epoch: Epoch,
        /// Its reported start.
        start: Offset,
        /// The end of the applied records of earlier epochs.
        applied_end: Offset,
    },
    /// [`Log::end`](crate::Log::end) contradicts the start of the epoch, or the records that the
    /// leader has applied or appended. The leader resigned.
    #[error("cannot lead epoch {epoch}: the log ends at {log_end} instead of {expected}")]
    LogEndMismatch {
        /// The epoch.
        epoch: Epoch,
        /// The end according to the engine.
        expected: Offset,
        /// The end according to the log.
        log_end: Offset,
    },
    /// A committed batch cannot be applied, or a batch, snapshot or high watermark contradicts what
    /// the engine knows. This is final: the engine applies nothing more.
    #[error("cannot apply a committed batch: {cause}")]
    Committed {
        /// The cause.
        cause: ErrorCause<E>,
    },
}

impl<E, T> EngineError<E, T> {
    /// Whether the node must stop, because it would keep its vote but could never lead. After any
    /// other error, log it and continue.
    pub fn is_fatal(&self) -> bool {
        match self {
            EngineError::Committed { .. } | EngineError::Raft { .. } => true,
            EngineError::Bootstrap { cause, .. } => !matches!(cause, ErrorCause::Panicked(_)),
            _ => false,
        }
    }
}

/// The cause of an [`EngineError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ErrorCause<E> {
    /// A record cannot be applied to the state.
    #[error("{0}")]
    ApplyFailed(ApplyError<E>),
    /// A task or the bootstrap has more records or bytes than one batch may have.
    #[error("too large for one batch")]
    TooLarge,
    /// The controller or the state machine panicked.
    #[error("{0}")]
    Panicked(Panic),
    /// The controller [gave up](crate::Proposal::abandon), for this reason.
    #[error("{0}")]
    Abandoned(String),
    /// This version of the controller does not [support](crate::CommandHandler::check_state) the
    /// committed state, for this reason.
    #[error("{0}")]
    Unsupported(String),
    /// The driver has reported the commit of records that the leader's log does not have.
    #[error("the high watermark {high_watermark} is beyond the end of the log at {log_end}")]
    CommitBeyondLog {
        /// The reported high watermark.
        high_watermark: Offset,
        /// The end of the log.
        log_end: Offset,
    },
    /// The log has a batch that the leader's state lacks. Either the batch has bypassed the engine,
    /// or the driver has reported a wrong start of the epoch, or has not reported its end.
    #[error("the engine leads, but has not appended the batch {base}..{end} of epoch {epoch}")]
    ForeignBatch {
        /// The start of the batch.
        base: Offset,
        /// The end of the batch.
        end: Offset,
        /// The epoch of the batch.
        epoch: Epoch,
    },
}
