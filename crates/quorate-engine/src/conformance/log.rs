//! A conformance suite for logs: everything that an engine relies on.
//!
//! Implement [`LogUnderTest`] for your log and a way to elect this node and to commit. [`check`]
//! then appends to the log in random rounds, and names the first violated [`LogProperty`].
//! [`log_tests!`](crate::log_tests) expands to one test for each property.
//!
//! ```
//! use quorate_engine::conformance::log::{self, LogUnderTest, LogProperty};
//! use quorate_engine::{LogAppendError, DecodedBatch, Log, MemoryLog};
//! use quorate_types::{Epoch, NodeId, Offset};
//!
//! /// A log that appends wherever it ends, not where the engine expects.
//! struct Careless(MemoryLog<u64>);
//!
//! impl Log<u64> for Careless {
//!     fn node_id(&self) -> NodeId {
//!         self.0.node_id()
//!     }
//!
//! #   fn confirm_leadership(&mut self) -> quorate_engine::Confirmation {
//! #       self.0.confirm_leadership()
//! #   }
//!     fn end(&self) -> Offset {
//!         self.0.end()
//!     }
//!
//!     fn append(
//!         &mut self,
//!         epoch: Epoch,
//!         _: Offset,
//!         new: &[&[u64]],
//!     ) -> Result<(), LogAppendError> {
//!         self.0.append(epoch, self.0.end(), new)
//!     }
//!
//!     fn resign(&mut self, epoch: Epoch) {
//!         self.0.resign(epoch);
//!     }
//! }
//!
//! impl LogUnderTest for Careless {
//!     type Record = u64;
//!
//!     fn log(&mut self) -> impl Log<u64> {
//!         self
//!     }
//!
//!     fn record(&self, number: u64) -> u64 {
//!         number
//!     }
//!
//!     fn become_leader(&mut self) -> (Epoch, Offset) {
//!         self.0.become_leader()
//!     }
//!
//!     fn commit(&mut self) -> Vec<DecodedBatch<u64>> {
//!         self.0.batches().to_vec()
//!     }
//! }
//!
//! let violation = log::check(|| Careless(MemoryLog::new())).unwrap_err();
//! assert_eq!(violation.property, LogProperty::UnexpectedBase);
//! ```

use std::fmt::Debug;

use quorate_types::{Epoch, Offset, Rng, WallTime};

use super::{CheckFailure, Steps, Violation, check_histories};
use crate::log::{Log, LogAppendError};
use crate::memory_log::MemoryLog;
use crate::state_machine::DecodedBatch;

/// The number of random histories for each property.
const HISTORIES: u64 = 30;

/// The suite tries to fill a log with this many rounds without a commit. That is more than the
/// 1,024 appends that `quorate-raft` lets wait for its disk by default.
const UNCOMMITTED_ROUNDS: usize = 1_100;

/// A property of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LogProperty {
    /// The log does not panic.
    NoPanic,
    /// The leader's log accepts small batches at its end, several times in a round.
    AcceptsAppends,
    /// [`Log::end`] includes appended records at once, also before the flush.
    End,
    /// Committed records are those that were appended, at the same offsets and in the same epochs.
    Order,
    /// The records of a batch are committed in one batch, so that no node ever applies a part of
    /// them.
    WholeBatches,
    /// [`Log::is_full`] returns true before the log refuses appends, and false when everything is
    /// committed.
    IsFull,
    /// An append that does not start at the end of the log fails with
    /// [`LogAppendError::NotLeader`].
    UnexpectedBase,
    /// If one batch is too large, none is appended, and the next append starts at the same offset.
    AllOrNothing,
    /// Committed records stay when a leader is elected.
    KeepsCommitted,
    /// An append in an earlier epoch fails with [`LogAppendError::NotLeader`], at the latest in its
    /// flush.
    StaleEpoch,
    /// After [`Log::resign`] appends fail until the next election.
    Resign,
    /// Resigning from an earlier epoch has no effect.
    StaleResign,
}

impl LogProperty {
    /// All properties, in the order in which they are checked.
    pub const ALL: [LogProperty; 12] = [
        LogProperty::NoPanic,
        LogProperty::AcceptsAppends,
        LogProperty::End,
        LogProperty::Order,
        LogProperty::WholeBatches,
        LogProperty::IsFull,
        LogProperty::UnexpectedBase,
        LogProperty::AllOrNothing,
        LogProperty::KeepsCommitted,
        LogProperty::StaleEpoch,
        LogProperty::Resign,
        LogProperty::StaleResign,
    ];
}

/// A log, and the cluster around it.
///
/// Let disks and peers make progress only in [`become_leader`](Self::become_leader) and
/// [`commit`](Self::commit). The suite can then fill the log, as a stalled disk would.
pub trait LogUnderTest {
    /// The records of the log.
    type Record: Clone + Debug + PartialEq;

    /// The log, as the engine gets it for one round.
    fn log(&mut self) -> impl Log<Self::Record>;

    /// A small record. Different numbers give different records.
    fn record(&self, number: u64) -> Self::Record;

    /// A batch that exceeds the maximum size, if there is one.
    fn oversized_batch(&self) -> Option<Vec<Self::Record>> {
        None
    }

    /// Makes this node the leader of a new epoch. Returns the epoch and its first offset.
    fn become_leader(&mut self) -> (Epoch, Offset);

    /// Waits until everything is committed. Returns all committed batches since the start of the
    /// log. Control batches may be omitted.
    fn commit(&mut self) -> Vec<DecodedBatch<Self::Record>>;
}

/// Each append is committed at once. [`MemoryLog::max_batch_records`] determines which batches are
/// too large.
impl LogUnderTest for MemoryLog<u64> {
    type Record = u64;

    fn log(&mut self) -> impl Log<u64> {
        self
    }

    fn record(&self, number: u64) -> u64 {
        number
    }

    fn oversized_batch(&self) -> Option<Vec<u64>> {
        // Without a low limit an oversized batch would be too expensive to build.
        if self.max_batch_records >= 10_000 {
            return None;
        }
        Some(vec![0; self.max_batch_records + 1])
    }

    fn become_leader(&mut self) -> (Epoch, Offset) {
        self.become_leader()
    }

    fn commit(&mut self) -> Vec<DecodedBatch<u64>> {
        self.batches().to_vec()
    }
}

/// Checks all properties, each with new logs.
///
/// # Errors
/// The first violation.
pub fn check<L: LogUnderTest>(new_log: impl Fn() -> L) -> Result<(), Violation<LogProperty>> {
    LogProperty::ALL.into_iter().try_for_each(|property| check_property(property, &new_log))
}

/// Checks one property.
///
/// # Errors
/// The first violation. A panic is a violation of [`LogProperty::NoPanic`].
pub fn check_property<L: LogUnderTest>(
    property: LogProperty,
    new_log: impl Fn() -> L,
) -> Result<(), Violation<LogProperty>> {
    check_histories(property, LogProperty::NoPanic, &[], HISTORIES, |rng, steps| {
        let model = ExpectedLog {
            rng,
            steps,
            epoch: Epoch(0),
            accepted: Vec::new(),
            last_record: 0,
            suspected_property: None,
        };
        History { log_under_test: new_log(), model }.run_history(property)
    })
}

type CheckResult = Result<(), CheckFailure<LogProperty>>;

/// A random history of a log.
struct History<'a, L: LogUnderTest> {
    log_under_test: L,
    model: ExpectedLog<'a, L::Record>,
}

/// What the log should contain.
struct ExpectedLog<'a, R> {
    rng: &'a mut Rng,
    steps: &'a mut Steps,
    /// The epoch that this node leads.
    epoch: Epoch,
    accepted: Vec<DecodedBatch<R>>,
    last_record: u64,
    /// The property to which any further failure is attributed, because the history was correct up
    /// to the step that tests this property.
    suspected_property: Option<LogProperty>,
}

impl<L: LogUnderTest> History<'_, L> {
    fn run_history(&mut self, property: LogProperty) -> CheckResult {
        if self.log_under_test.record(1) == self.log_under_test.record(2) {
            let details = "record(1) equals record(2), so the suite cannot check their order";
            return Err((LogProperty::Order, details.to_owned()));
        }

        // The history starts with correct use, so that a later fault is due to the step in the
        // middle.
        self.become_leader();
        self.run_rounds()?;
        self.check_committed()?;

        match property {
            LogProperty::IsFull => self.append_until_full()?,
            LogProperty::UnexpectedBase => self.append_at_unexpected_bases()?,
            LogProperty::AllOrNothing => self.append_oversized_batch()?,
            LogProperty::KeepsCommitted => {
                self.model.suspected_property = Some(property);
                self.become_leader();
            }
            LogProperty::StaleEpoch => {
                let stale = self.model.epoch;
                self.become_leader();
                self.model.suspected_property = Some(property);
                self.append_without_leadership(stale)?;
            }
            LogProperty::Resign => {
                let epoch = self.model.epoch;
                self.resign(epoch);
                self.model.suspected_property = Some(property);
                self.append_without_leadership(epoch)?;
                self.become_leader();
            }
            LogProperty::StaleResign => {
                let stale = self.model.epoch;
                self.become_leader();
                self.model.suspected_property = Some(property);
                self.resign(stale);
            }
            _ => {}
        }

        // Some damage shows only when the log is used again.
        self.run_rounds()?;
        self.check_committed()
    }

    fn become_leader(&mut self) {
        self.model.steps.add(format_args!("become the leader"));
        let (epoch, _) = self.log_under_test.become_leader();
        self.model.epoch = epoch;
    }

    fn resign(&mut self, epoch: Epoch) {
        self.model.steps.add(format_args!("resign({epoch})"));
        self.log_under_test.log().resign(epoch);
    }

    /// Appends as the engine does: several times in a round, then a flush, and only if the log is
    /// not full.
    fn run_rounds(&mut self) -> CheckResult {
        for _ in 0..1 + self.model.rng.index(3) {
            if self.log_under_test.log().is_full() {
                self.check_committed()?;
            }
            if self.log_under_test.log().is_full() {
                let details = "is_full() returns true, but everything is committed";
                return self.model.fail(LogProperty::IsFull, details.to_owned());
            }

            self.run_round()?;
        }
        Ok(())
    }

    fn run_round(&mut self) -> CheckResult {
        let append_count = 1 + self.model.rng.index(3);
        let appends: Vec<_> = (0..append_count).map(|_| self.new_batches()).collect();

        let mut log = self.log_under_test.log();
        for batches in appends {
            self.model.append(&mut log, batches)?;
        }
        self.model.flush(&mut log)
    }

    fn append_until_full(&mut self) -> CheckResult {
        self.model.suspected_property = Some(LogProperty::IsFull);
        for _ in 0..UNCOMMITTED_ROUNDS {
            if self.log_under_test.log().is_full() {
                break;
            }
            self.run_round()?;
        }
        Ok(())
    }

    fn append_at_unexpected_bases(&mut self) -> CheckResult {
        let valid = self.new_batches();
        let invalid = self.new_batches();

        let mut log = self.log_under_test.log();
        self.model.append(&mut log, valid)?;

        self.model.suspected_property = Some(LogProperty::UnexpectedBase);
        let end = log.end();
        for base in [end - 1, end + 1] {
            self.model.append_invalid(&mut log, base, &invalid, LogAppendError::NotLeader)?;
        }

        self.model.flush(&mut log)
    }

    fn append_oversized_batch(&mut self) -> CheckResult {
        let Some(oversized) = self.log_under_test.oversized_batch() else {
            return Ok(());
        };

        let first = self.new_batches();
        let mut invalid = self.new_batches();
        let last = self.new_batches();
        invalid.push(oversized);

        let mut log = self.log_under_test.log();
        self.model.append(&mut log, first)?;

        self.model.suspected_property = Some(LogProperty::AllOrNothing);
        let end = log.end();
        self.model.append_invalid(&mut log, end, &invalid, LogAppendError::TooLarge)?;

        self.model.append(&mut log, last)?;
        self.model.flush(&mut log)
    }

    fn append_without_leadership(&mut self, epoch: Epoch) -> CheckResult {
        let batches = self.new_batches();
        let mut log = self.log_under_test.log();
        let base = log.end();

        // A log that buffers appends may notice only in the flush that it does not lead.
        let mut result = self.model.try_append(&mut log, epoch, base, &batches);
        if result.is_ok() {
            result = self.model.try_flush(&mut log, epoch);
        }

        match result {
            Err(LogAppendError::NotLeader) => Ok(()),
            Err(error) => {
                let details = format!("the append failed with {error:?} instead of NotLeader");
                self.model.fail(LogProperty::StaleEpoch, details)
            }
            Ok(()) => {
                let details = format!("an append succeeded in epoch {epoch}, which is over");
                self.model.fail(LogProperty::StaleEpoch, details)
            }
        }
    }

    /// A few small batches.
    fn new_batches(&mut self) -> Vec<Vec<L::Record>> {
        let ExpectedLog { rng, last_record, .. } = &mut self.model;
        let mut new_record = || {
            *last_record += 1;
            self.log_under_test.record(*last_record)
        };

        let lens: Vec<u64> = (0..1 + rng.below(3)).map(|_| 1 + rng.below(4)).collect();
        lens.into_iter().map(|len| (0..len).map(|_| new_record()).collect()).collect()
    }

    /// Commits everything and compares it with the accepted batches.
    fn check_committed(&mut self) -> CheckResult {
        self.model.steps.add(format_args!("commit"));
        let committed = self.log_under_test.commit();

        let found = records(&committed);
        let expected = records(&self.model.accepted);
        let count = found.len().max(expected.len());
        if let Some(wrong) = (0..count).find(|at| found.get(*at) != expected.get(*at)) {
            let describe = |record: Option<&(Offset, Epoch, &L::Record)>| match record {
                Some((offset, epoch, record)) => {
                    format!("{record:?} at offset {offset} in epoch {epoch}")
                }
                None => "no more records".to_owned(),
            };
            let details = format!(
                "committed: {}; appended: {}",
                describe(found.get(wrong)),
                describe(expected.get(wrong))
            );
            return self.model.fail(LogProperty::Order, details);
        }

        // A log may merge batches, but must not split one.
        let is_whole = |batch: &&DecodedBatch<L::Record>| {
            let index = committed.partition_point(|whole| whole.end < batch.end);
            committed.get(index).is_some_and(|whole| whole.base <= batch.base)
        };
        match self.model.accepted.iter().find(|batch| !is_whole(batch)) {
            Some(DecodedBatch { base, end, .. }) => {
                let details = format!("the batch {base}..{end} is split");
                self.model.fail(LogProperty::WholeBatches, details)
            }
            None => Ok(()),
        }
    }
}

/// The records of batches, with their offsets and epochs.
fn records<R>(batches: &[DecodedBatch<R>]) -> Vec<(Offset, Epoch, &R)> {
    let mut records = Vec::new();
    for batch in batches {
        for (offset, record) in (batch.base.0..).zip(&batch.records) {
            records.push((Offset(offset), batch.epoch, record));
        }
    }
    records
}

impl<R: Clone + Debug> ExpectedLog<'_, R> {
    fn fail(&self, property: LogProperty, details: String) -> CheckResult {
        Err((self.suspected_property.unwrap_or(property), details))
    }

    /// Appends valid batches at the end.
    fn append(&mut self, log: &mut dyn Log<R>, batches: Vec<Vec<R>>) -> CheckResult {
        let mut end = log.end();
        if let Err(error) = self.try_append(log, self.epoch, end, &batches) {
            let details = format!("an append at the end failed with {error:?}");
            return self.fail(LogProperty::AcceptsAppends, details);
        }

        for records in batches {
            let batch = DecodedBatch::data(end, self.epoch, WallTime(0), records);
            end = batch.end;
            self.accepted.push(batch);
        }

        let found = log.end();
        if found != end {
            let details = format!("after the append end() returns {found} instead of {end}");
            return self.fail(LogProperty::End, details);
        }
        Ok(())
    }

    /// Appends batches that the log must refuse with this error.
    fn append_invalid(
        &mut self,
        log: &mut dyn Log<R>,
        base: Offset,
        batches: &[Vec<R>],
        error: LogAppendError,
    ) -> CheckResult {
        let end = log.end();
        let result = self.try_append(log, self.epoch, base, batches);
        let new_end = log.end();
        if result == Err(error) && new_end == end {
            return Ok(());
        }

        let details = format!(
            "an append at {base} returned {result:?} instead of Err({error:?}), and the end moved from {end} to {new_end}"
        );
        self.fail(LogProperty::UnexpectedBase, details)
    }

    fn flush(&mut self, log: &mut dyn Log<R>) -> CheckResult {
        match self.try_flush(log, self.epoch) {
            Ok(()) => Ok(()),
            Err(error) => {
                let details = format!("the flush failed with {error:?}");
                self.fail(LogProperty::AcceptsAppends, details)
            }
        }
    }

    fn try_append(
        &mut self,
        log: &mut dyn Log<R>,
        epoch: Epoch,
        base: Offset,
        batches: &[Vec<R>],
    ) -> Result<(), LogAppendError> {
        self.steps.add(format_args!("append({epoch}, {base}, {batches:?})"));
        let batches: Vec<&[R]> = batches.iter().map(Vec::as_slice).collect();
        log.append(epoch, base, &batches)
    }

    fn try_flush(&mut self, log: &mut dyn Log<R>, epoch: Epoch) -> Result<(), LogAppendError> {
        self.steps.add(format_args!("flush({epoch})"));
        log.flush(epoch)
    }
}

/// Expands to one test for each [`LogProperty`](crate::conformance::log::LogProperty) of a log.
///
/// ```
/// # #[cfg(test)]
/// mod memory_log {
///     quorate_engine::log_tests!(quorate_engine::MemoryLog::<u64>::new());
/// }
/// ```
#[macro_export]
macro_rules! log_tests {
    ($log:expr) => {
        $crate::log_tests!(@tests $log,
            no_panic NoPanic,
            accepts_appends AcceptsAppends,
            end End,
            order Order,
            whole_batches WholeBatches,
            is_full IsFull,
            unexpected_base UnexpectedBase,
            all_or_nothing AllOrNothing,
            keeps_committed KeepsCommitted,
            stale_epoch StaleEpoch,
            resign Resign,
            stale_resign StaleResign
        );
    };
    (@tests $log:expr, $($name:ident $property:ident),*) => {
        $(
            #[test]
            fn $name() {
                use $crate::conformance::log::{LogProperty, check_property};
                if let Err(violation) = check_property(LogProperty::$property, || $log) {
                    panic!("{violation}");
                }
            }
        )*
    };
}
