//! Runs a user's state inside the simulator's own, and compares all its replicas and replays.
//!
//! The checks of the log know only the simulator's writes. So each write stands for a command of
//! the user, and a wake that is due takes the place of that command.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use quorate_metadata::PartitionId;
use quorate_store::{AnyState, CheckpointWriter, Entry, StateWorkload, WorkloadParts};
use quorate_types::{LeaderEpoch, Offset, Rng, catch_panic};

use crate::violation::{CheckResult, InvariantViolation};

const AGREE: &str = "each replica and each replay of your state has the same replies and views";
const APPLIES: &str = "your state applies each of your commands";

/// The reply to a command, and the view of the state after it.
type Outcome = (Bytes, String);

pub(super) struct UserRun {
    workload: WorkloadParts,
    seed: u64,
    outcomes: Mutex<BTreeMap<(PartitionId, Offset, LeaderEpoch), Outcome>>,
    violation: OnceLock<InvariantViolation>,
}

impl UserRun {
    pub(super) fn new(seed: u64, workload: StateWorkload) -> UserRun {
        let workload = WorkloadParts::of(workload);
        UserRun { workload, seed, outcomes: Mutex::default(), violation: OnceLock::new() }
    }

    pub(super) fn restore(
        self: &Arc<Self>,
        directory: &Path,
        checkpoint: Option<&mut dyn Read>,
    ) -> io::Result<UserState> {
        let state = self.workload.factory.restore(directory, checkpoint)?;
        Ok(UserState { state, run: self.clone() })
    }

    pub(super) fn check(&self) -> CheckResult {
        self.violation.get().cloned().map_or(Ok(()), Err)
    }
}

pub(super) struct UserState {
    state: Box<dyn AnyState>,
    run: Arc<UserRun>,
}

impl UserState {
    pub(super) fn apply(&mut self, write: &Entry) -> io::Result<Bytes> {
        let run = self.run.clone();
        let writer = u128::from_be_bytes(*write.id.writer.as_bytes()) as u64;
        let mut rng =
            Rng::new(run.seed ^ writer.rotate_left(48) ^ write.id.sequence.rotate_left(24));
        let command = (run.workload.command)(&mut rng);

        let result = catch_panic(|| self.apply_with_wake(write, &command));
        let result =
            result.unwrap_or_else(|panic| Err(io::Error::other(format!("it has {panic}"))));
        let outcome = result.inspect_err(|error| {
            let detail = format!("the command {command:?} has failed: {error}");
            run.violation.get_or_init(|| InvariantViolation::new(APPLIES, detail));
        })?;

        let mut outcomes = run.outcomes.lock().unwrap_or_else(PoisonError::into_inner);
        let place = (write.token.partition, write.offset, write.token.epoch);
        let first = outcomes.entry(place).or_insert_with(|| outcome.clone());
        if *first != outcome {
            let detail =
                format!("after {command:?} at offset {}: {first:?} and {outcome:?}", place.1);
            run.violation.get_or_init(|| InvariantViolation::new(AGREE, detail));
        }
        Ok(outcome.0)
    }

    fn apply_with_wake(&mut self, write: &Entry, command: &Bytes) -> io::Result<Outcome> {
        // A state that always asks must get other commands too.
        let wake = self.state.next_wake().filter(|wake| wake.time <= write.time);
        let wake = wake.filter(|_| write.offset.0 % 2 == 0);
        let data = wake.map_or_else(|| command.clone(), |wake| wake.command);
        let reply = self.state.apply(&Entry::new(write.token, write.id, write.time, data))?;
        Ok((reply, (self.run.workload.view)(&*self.state)))
    }

    pub(super) fn checkpoint(&mut self) -> io::Result<CheckpointWriter> {
        self.state.checkpoint()
    }
}
