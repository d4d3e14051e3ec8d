//! The settings and the properties of the suite for logs.

use std::io;

use quorate_types::{Rng, Violation};

use super::log_case::{Case, Step};
use crate::replicas::{LogEntry, LogPosition, ReplicaLog};

const STEPS_PER_CASE: usize = 50;

/// What a replica needs from its log. Each property also holds after a reopening, except that
/// unsynced entries may then be missing at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaLogProperty {
    /// No valid call fails or panics. A log that trims or has checkpoints also implements `reset`.
    CallsSucceed,
    /// The start lies between two entries, has the earlier one's epoch, and is not beyond what was
    /// trimmed.
    Start,
    /// The log ends after the last entry that was appended and not removed.
    End,
    /// `read` returns the appended entries: at least one, and not many more than it should.
    Entries,
    /// `epoch_at` agrees with the entries.
    Epochs,
    /// The checkpoint is the one that was stored last.
    Checkpoint,
}

pub(super) type StoreCheckpoint<L> = fn(&mut L, LogPosition) -> io::Result<()>;

/// A conformance suite for a [`ReplicaLog`] on any storage.
///
/// The suite makes random sequences of the calls that a replica makes, including the optional
/// methods that your log implements. It drops and reopens the log in between, and compares it with
/// a model. A failure lists a short sequence of calls that reproduces it. Two further
/// sequences append an entry of 1.2 MB, and 5,000 entries at once.
///
/// **Open your log with tiny segments,** of a few hundred bytes or a few entries. Most sequences
/// write only some kilobytes, so a segment of a realistic size never rolls. The suite would then
/// miss every fault in reading, truncating or trimming across segments. The same applies to the
/// sizes of caches and of index intervals.
///
/// ```
/// use std::io;
/// use std::path::Path;
///
/// use quorate_broker::replicas::ReplicaLog;
/// use quorate_broker::replicas::conformance::ReplicaLogSuite;
///
/// /// `open` opens your log at a path, or creates it.
/// fn check<L: ReplicaLog>(directory: &Path, open: fn(&Path) -> io::Result<L>) {
///     ReplicaLogSuite::new().check(|name| open(&directory.join(name))).unwrap();
/// }
/// ```
///
/// **Let `open` cut the power first,** for example with `MemVfs::crash` on a simulated disk. On
/// real files the suite cannot see a missing `fsync`. It never interrupts a call, so it does not
/// see a torn write, or what an error leaves behind.
#[derive(Debug)]
pub struct ReplicaLogSuite<L> {
    cases: u64,
    pub(super) adapt_entry: fn(LogEntry) -> LogEntry,
    pub(super) store_checkpoint: Option<StoreCheckpoint<L>>,
    pub(super) syncs_appends: bool,
}

impl<L: ReplicaLog> ReplicaLogSuite<L> {
    /// A suite with 40 random sequences. Its entries have random bytes, and some have several
    /// offsets.
    pub fn new() -> Self {
        ReplicaLogSuite {
            cases: 40,
            adapt_entry: |entry| entry,
            store_checkpoint: None,
            syncs_appends: false,
        }
    }

    /// Sets the number of random sequences, which is at least one. Each run makes the same calls.
    #[must_use]
    pub fn cases(self, cases: u64) -> Self {
        ReplicaLogSuite { cases: cases.max(1), ..self }
    }

    /// Lets `adapt` replace the `data` and the `end` of each entry, for a log that interprets its
    /// data or stores only entries with one offset.
    #[must_use]
    pub fn entries(self, adapt: fn(LogEntry) -> LogEntry) -> Self {
        ReplicaLogSuite { adapt_entry: adapt, ..self }
    }

    /// Sets the function that stores some state as the checkpoint at a position. A log that
    /// implements [`checkpoint`](ReplicaLog::checkpoint) needs it.
    #[must_use]
    pub fn checkpoints(self, store: fn(&mut L, LogPosition) -> io::Result<()>) -> Self {
        ReplicaLogSuite { store_checkpoint: Some(store), ..self }
    }

    /// Also requires that a reopening finds the entries which were appended after the last `sync`.
    /// That is required anyway of a log that [says so](ReplicaLog::syncs_appends).
    #[must_use]
    pub fn syncs_appends(self) -> Self {
        ReplicaLogSuite { syncs_appends: true, ..self }
    }

    /// Checks all properties. `open` opens the log with the given name as after a crash, and
    /// creates it if the name is new. Only one log is open at a time.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(
        &self,
        mut open: impl FnMut(&str) -> io::Result<L>,
    ) -> Result<(), Violation<ReplicaLogProperty>> {
        let random_sequences = (0..self.cases).map(|seed| {
            let mut rng = Rng::new(seed);
            (0..STEPS_PER_CASE).map(|_| Step::random(&mut rng)).collect()
        });

        let mut run_count = 0;
        for steps in random_sequences.chain(Step::large_sequences()) {
            Violation::check_and_shrink(steps, |steps| {
                run_count += 1;
                Case::run(self, &mut || open(&format!("log-{run_count}")), steps)
            })?;
        }
        Ok(())
    }
}

impl<L: ReplicaLog> Default for ReplicaLogSuite<L> {
    fn default() -> Self {
        ReplicaLogSuite::new()
    }
}
