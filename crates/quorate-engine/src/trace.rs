//! The log lines that follow a command through the engine.
//!
//! They contain only ids and offsets, because commands, records and responses can contain secrets.

use quorate_types::Offset;
use tracing::debug;

use crate::command_queue::Priority;
use crate::controller::CommandHandler;
use crate::output::{CommandId, EngineOutput};
use crate::round::JobKind;

const TARGET: &str = "quorate.requests";

pub(crate) fn log_queued(CommandId(command): CommandId, priority: Priority) {
    debug!(target: TARGET, step = "queued", command, "command {command}, priority {priority:?}");
}

/// Logs that a job has appended the records from `base` up to `end`, unless there are none.
pub(crate) fn log_appended<C: CommandHandler>(
    job: &JobKind<C>,
    Offset(base): Offset,
    Offset(end): Offset,
) {
    if base == end {
        return;
    }

    let command = match job {
        JobKind::Command(command) => Some(command.id.0),
        JobKind::Task(_) | JobKind::Bootstrap => None,
    };
    let name = || match job {
        JobKind::Command(command) => format!("command {}", command.id.0),
        JobKind::Task(task) => format!("the task {task:?}"),
        JobKind::Bootstrap => "the bootstrap".to_owned(),
    };
    debug!(
        target: TARGET, step = "appended", command, base, end,
        "records {base}..{end} of {}", name()
    );
}

pub(crate) fn log_output<R, E, T>(output: &EngineOutput<R, E, T>) {
    match output {
        EngineOutput::Stable { end: Offset(end) } => {
            debug!(target: TARGET, step = "applied", end, "committed records before {end}");
        }
        EngineOutput::Response { id: CommandId(command), result: Ok(_) } => {
            debug!(target: TARGET, step = "completed", command, "command {command}");
        }
        EngineOutput::Response { id: CommandId(command), result: Err(error) } => {
            debug!(target: TARGET, step = "failed", command, "command {command}: {error}");
        }
        _ => {}
    }
}
