//! The user's state as the core sees it, without its type.

use std::any::Any;
use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::{Rng, WallTime};

use crate::requests::Entry;

/// Writes a state as it was when this value was made.
pub type CheckpointWriter = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A command that a state wants to get at a certain time.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wake {
    /// The earliest [`Entry::time`] of the command.
    pub time: WallTime,
    /// The command.
    pub command: Bytes,
}

impl Wake {
    /// Asks for `command` at `time`, or at once if that time has passed.
    pub fn new(time: WallTime, command: impl Into<Bytes>) -> Wake {
        Wake { time, command: command.into() }
    }
}

/// The state of one replica. The core calls it only in jobs, and contains its panics.
pub trait AnyState: Any + Send {
    /// Executes a command, and returns the reply.
    fn apply(&mut self, command: &Entry) -> io::Result<Bytes>;

    /// Captures the state. The next call comes only after the result has run or was dropped.
    fn checkpoint(&mut self) -> io::Result<CheckpointWriter>;

    /// The command that the leader is to submit next.
    fn next_wake(&self) -> Option<Wake> {
        None
    }

    /// The size of the state's own files.
    fn scratch_bytes(&self) -> u64 {
        0
    }
}

/// Builds the states of a node.
pub trait StateFactory: Send + Sync {
    /// A state for a replica in this log directory, which is empty if there is no checkpoint.
    fn restore(
        &self,
        directory: &Path,
        checkpoint: Option<&mut dyn Read>,
    ) -> io::Result<Box<dyn AnyState>>;

    /// Removes what the states of an earlier process have left in a log directory.
    fn clear_scratch(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// Gives each replica of a node a state.
#[derive(Clone)]
pub struct StateConfig {
    pub(crate) factory: Arc<dyn StateFactory>,
    /// A smaller checkpoint counts as this large, when it is compared with the entries.
    pub min_checkpoint_bytes: u64,
    /// The least time between two checkpoints of a replica.
    pub min_checkpoint_interval: Duration,
}

impl StateConfig {
    /// The usual limits.
    pub fn new(factory: impl StateFactory + 'static) -> StateConfig {
        StateConfig {
            factory: Arc::new(factory),
            min_checkpoint_bytes: 1 << 20,
            min_checkpoint_interval: Duration::from_secs(10),
        }
    }
}

impl fmt::Debug for StateConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateConfig").finish_non_exhaustive()
    }
}

type ViewFunction = dyn Fn(&dyn AnyState) -> String + Send + Sync;

/// A user's state with its commands, for the simulator.
#[derive(Debug)]
pub struct StateWorkload(WorkloadParts);

/// What a [`StateWorkload`] hides from users.
pub struct WorkloadParts {
    /// Builds the states.
    pub factory: Box<dyn StateFactory>,
    /// Draws a command.
    pub command: Box<dyn Fn(&mut Rng) -> Bytes + Send + Sync>,
    /// Returns all that a read could show.
    pub view: Box<ViewFunction>,
}

impl WorkloadParts {
    /// The parts of a workload.
    pub fn of(workload: StateWorkload) -> WorkloadParts {
        workload.0
    }

    /// The workload with these parts.
    pub fn into_workload(self) -> StateWorkload {
        StateWorkload(self)
    }
}

impl fmt::Debug for WorkloadParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkloadParts")
    }
}

type ReadFunction = dyn FnOnce(&dyn AnyState) + Send;

/// A function that looks at a state, and delivers its own result.
pub struct StateRead(pub(crate) Box<ReadFunction>);

impl StateRead {
    /// The function runs in a job, or not at all.
    pub fn new(read: impl FnOnce(&dyn AnyState) + Send + 'static) -> StateRead {
        StateRead(Box::new(read))
    }
}

impl fmt::Debug for StateRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateRead")
    }
}
