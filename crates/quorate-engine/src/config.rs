//! The engine's limits.

use std::time::Duration;

/// The limits of an engine. The defaults are Kafka's where Kafka has them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EngineConfig {
    /// Records in one batch, and so in one atomic command.
    pub batch_records_max: usize,
    /// Queued commands of each priority.
    pub queue_commands_max: usize,
    /// Commands and tasks in one round of [`Engine::process`](crate::Engine::process).
    pub round_commands_max: usize,
    /// Records after which a round starts no further task or command. For commands, the records of tasks do not
    /// count.
    pub round_records_max: usize,
    /// Total [size](crate::CommandHandler::command_size) of commands, with their records and responses, after which a
    /// round starts no further one.
    pub round_bytes_max: usize,
    /// Records, or units of other work, after which a long command [pauses](crate::Proposal::pause).
    pub step_records_max: usize,
    /// Steps of long commands that are appended and not committed; fewer if they began 25 ms or more apart. A
    /// response waits for everything that was appended before it, unless it can be
    /// [sent early](crate::Proposal::respond_early_if).
    pub uncommitted_steps_max: usize,
    /// Responses that wait for their commit. At this limit no command is handled.
    pub pending_responses_max: usize,
    /// Time between two attempts when the log is full.
    pub log_full_backoff: Duration,
    /// Time after which a failed task runs again.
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
