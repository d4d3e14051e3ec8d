//! When the lease has expired, a request confirms its grant by reading the storage. This module
//! lets concurrent requests share those reads.
//!
//! A read of the storage that shows the owner's fence as the newest proves that no successor had
//! served anything when that read *began*. So a request may use only a check that began after the
//! request had read or written. One check runs at a time, and the requests that arrive meanwhile
//! share the next check.

use parking_lot::Mutex;

use super::NotOwner;
use super::waiters::Waiters;

/// Why [`Grant::confirm`](super::Grant::confirm) has failed. Refuse a read. The outcome of a write
/// that is already durable is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfirmError {
    /// The grant has ended, or the storage does not show its fence as the newest.
    #[error(transparent)]
    NotOwner(#[from] NotOwner),
    /// The storage could not be read. The value is the text of the read error.
    #[error("the worker has no lease, and the storage has not confirmed its ownership: {0}")]
    Storage(String),
}

/// The checks of one grant, numbered from 1.
#[derive(Default)]
pub(super) struct StorageChecks {
    state: Mutex<ChecksState>,
    waiters: Waiters,
}

#[derive(Default)]
struct ChecksState {
    started_count: u64,
    is_running: bool,
    /// The last check that has returned, and its result.
    finished: Option<(u64, Result<(), ConfirmError>)>,
}

enum Turn<'a> {
    Shared(Result<(), ConfirmError>),
    Own(RunningCheck<'a>),
}

/// A guard that lets the next check begin, even if the request that runs this check is dropped or
/// panics.
struct RunningCheck<'a> {
    checks: &'a StorageChecks,
    number: u64,
}

impl StorageChecks {
    /// Returns the result of a check that begins after this call. Either runs `check`, or shares
    /// the check of another request.
    pub(super) async fn run_or_share(
        &self,
        check: impl Future<Output = Result<(), ConfirmError>>,
    ) -> Result<(), ConfirmError> {
        let first_usable = self.state.lock().started_count + 1;
        let running = match self.waiters.wait_for(|| self.take_turn(first_usable)).await {
            Turn::Shared(result) => return result,
            Turn::Own(running) => running,
        };

        let result = check.await;
        self.state.lock().finished = Some((running.number, result.clone()));
        result
    }

    fn take_turn(&self, first_usable: u64) -> Option<Turn<'_>> {
        let mut state = self.state.lock();
        if let Some((number, result)) = &state.finished
            && *number >= first_usable
        {
            return Some(Turn::Shared(result.clone()));
        }
        if state.is_running {
            return None;
        }

        state.is_running = true;
        state.started_count += 1;
        Some(Turn::Own(RunningCheck { checks: self, number: state.started_count }))
    }
}

impl Drop for RunningCheck<'_> {
    fn drop(&mut self) {
        self.checks.state.lock().is_running = false;
        self.checks.waiters.wake_all();
    }
}
