//! Makes the ids by which a store recognizes retries.

use quorate_runtime::{Clock, os_random_bytes};
use quorate_types::{Uuid, WallTime};

use super::WriteId;
use crate::sequence::next_sequence;

/// The ids of one writer, which has one write in flight at a time.
///
/// Make the ids in the client that retries, and send them to the node. Take the next id when a
/// write has succeeded or you have given it up. Concurrent writes each need their own `WriteIds`.
///
/// Keep a `WriteIds` for many writes: a partition accepts 20,000 different writers in five minutes,
/// and refuses further ones as [overloaded](super::StoreError::Overloaded).
#[derive(Debug)]
pub struct WriteIds {
    last: WriteId,
    clock: Clock,
    /// The process that has drawn the writer's id.
    process: u32,
}

impl WriteIds {
    /// A new writer with a random id.
    pub fn new() -> WriteIds {
        let random = os_random_bytes();
        let writer = Uuid::from_bytes(std::array::from_fn(|index| random[index]));
        let last = WriteId { writer, sequence: 0, time: WallTime(0) };
        WriteIds { last, clock: Clock::new(), process: std::process::id() }
    }

    /// The id for the next write and all its retries.
    pub fn next_id(&mut self) -> WriteId {
        // The writes of a forked process would otherwise count as retries of its parent's.
        if self.process != std::process::id() {
            *self = WriteIds::new();
        }

        self.last.sequence = next_sequence(self.last.sequence.cast_signed()).cast_unsigned();
        self.last.time = self.clock.now().wall;
        self.last
    }
}

impl Default for WriteIds {
    fn default() -> WriteIds {
        WriteIds::new()
    }
}
