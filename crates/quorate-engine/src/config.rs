//! The engine's limits.

use std::time::Duration;

/// The limits of an engine. The defaults are Kafka's where Kafka has them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EngineConfig {
    /// The maximum number of records in one batch, and so in one atomic command. The default is 10,000.
    pub batch_records_max: usize,
    /// The maximum number of queued commands of each priority. Further commands fail with
    /// [`QueueFull`](crate::CommandError::QueueFull). The default is 4,096.
    pub queue_commands_max: usize,
    /// The maximum number of commands and tasks in one [round](crate::Engine::process). The default is 256.
    pub round_commands_max: usize,
    /// The number of records after which a round starts no further task or command. The records of
    /// tasks do not hold back commands. The default is 1,000.
    pub round_records_max: usize,
    /// The total [size](crate::CommandHandler::command_size) of commands, with their records and
    /// responses, after which a round starts no further command. The default is 1 MiB.
    pub round_bytes_max: usize,
    /// The number of records, or units of other work, after which a long command
    /// [pauses](crate::Proposal::pause). The default is 2,000.
    pub step_records_max: usize,
    /// The maximum number of uncommitted steps of long commands. The default is 32.
    ///
    /// Later responses wait for the commit of these steps. So the engine also starts no further step
    /// while the oldest and the newest uncommitted step began 25 ms or more apart.
    pub uncommitted_steps_max: usize,
    /// The number of responses waiting for their commit at which no further command is handled. The
    /// default is 65,536.
    pub pending_responses_max: usize,
    /// The time between two checks of a full log. The default is 10 ms.
    pub log_full_backoff: Duration,
    /// The time after which a failed task runs again. The default is five minutes.
    pub task_retry_backoff: Duration,
}

impl Default for EngineConfig {
    fn default() -> Self {
        EngineConfig {
            batch_records_max: 10_000,
            queue_commands_max: 4_096,
            round_commands_max: 256,
            round_records_max: 1_000,
            round_bytes_max: 1 << 20,
            step_records_max: 2_000,
            uncommitted_steps_max: 32,
            pending_responses_max: 65_536,
            log_full_backoff: Duration::from_millis(10),
            task_retry_backoff: Duration::from_secs(300),
        }
    }
}
