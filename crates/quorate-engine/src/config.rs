//! The engine's limits.

use std::time::Duration;

/// The limits of an engine. The defaults are Kafka's where Kafka has them.
///
/// A limit of zero counts as one, because the engine could make no progress. The exception is
/// `max_queued_commands`, where zero rejects every command.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EngineConfig {
    /// The maximum number of records in one batch, and so in one atomic command. The default is
    /// 10,000.
    pub max_batch_records: usize,
    /// The maximum number of queued commands of each priority. Further commands fail with
    /// [`QueueFull`](crate::CommandError::QueueFull). The default is 4,096.
    pub max_queued_commands: usize,
    /// The maximum number of commands and tasks in one [round](crate::Engine::process). The default
    /// is 256.
    pub max_round_commands: usize,
    /// The number of records after which a round starts no further task or command. The records of
    /// tasks do not hold back commands. The default is 1,000.
    pub max_round_records: usize,
    /// The total [size](crate::CommandHandler::command_size) of commands, with their records and
    /// responses, after which a round starts no further command. The default is 1 MiB.
    pub max_round_bytes: usize,
    /// The number of records, or units of other work, after which a long command
    /// [pauses](crate::Proposal::pause). So much other work also ends a round. The default is
    /// 2,000.
    pub max_step_records: usize,
    /// The maximum number of uncommitted steps of long commands. The default is 32.
    ///
    /// Later responses wait for the commit of these steps. So the engine also starts no further
    /// step while the oldest and the newest uncommitted step began 25 ms or more apart.
    pub max_uncommitted_steps: usize,
    /// The number of responses waiting for their commit at which no further command is handled. The
    /// default is 65,536.
    pub max_pending_responses: usize,
    /// The time between two checks of a full log. The default is 10 ms.
    pub log_full_backoff: Duration,
    /// The time after which a failed task runs again. The default is five minutes.
    pub task_retry_backoff: Duration,
}

impl EngineConfig {
    pub(crate) fn with_nonzero_limits(mut self) -> EngineConfig {
        for limit in [
            &mut self.max_batch_records,
            &mut self.max_round_commands,
            &mut self.max_round_records,
            &mut self.max_round_bytes,
            &mut self.max_step_records,
            &mut self.max_uncommitted_steps,
            &mut self.max_pending_responses,
        ] {
            *limit = (*limit).max(1);
        }
        self
    }
}

impl Default for EngineConfig {
    fn default() -> Self {
        EngineConfig {
            max_batch_records: 10_000,
            max_queued_commands: 4_096,
            max_round_commands: 256,
            max_round_records: 1_000,
            max_round_bytes: 1 << 20,
            max_step_records: 2_000,
            max_uncommitted_steps: 32,
            max_pending_responses: 65_536,
            log_full_backoff: Duration::from_millis(10),
            task_retry_backoff: Duration::from_secs(300),
        }
    }
}
