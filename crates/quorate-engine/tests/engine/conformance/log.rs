//! Faulty logs.

use quorate_engine::conformance::log::{self, LogProperty, LogUnderTest};
use quorate_engine::{DecodedBatch, Log, LogAppendError, MemoryLog};
use quorate_types::{Epoch, NodeId, Offset};

mod memory_log {
    quorate_engine::log_tests!({
        let mut log = quorate_engine::MemoryLog::<u64>::new();
        log.max_batch_records = 10;
        log
    });
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    PanicsOnThreeBatches,
    RejectsBatchesOfFour,
    EndMovesInTheFlush,
    AppendsBackwards,
    UsesTheNextEpoch,
    SplitsBatches,
    StaysFull,
    IsFullWithoutNotice,
    IgnoresTheBase,
    AppendsWhatPrecedesALargeBatch,
    RefusesEverythingAfterALargeBatch,
    LosesABatchInAnElection,
    IgnoresTheEpoch,
    IgnoresResignations,
    ResignsFromAnyEpoch,
}

const FAULTS: [(Fault, LogProperty); 15] = [
    (Fault::PanicsOnThreeBatches, LogProperty::NoPanic),
    (Fault::RejectsBatchesOfFour, LogProperty::AcceptsAppends),
    (Fault::EndMovesInTheFlush, LogProperty::End),
    (Fault::AppendsBackwards, LogProperty::Order),
    (Fault::UsesTheNextEpoch, LogProperty::Order),
    (Fault::SplitsBatches, LogProperty::WholeBatches),
    (Fault::StaysFull, LogProperty::IsFull),
    (Fault::IsFullWithoutNotice, LogProperty::IsFull),
    (Fault::IgnoresTheBase, LogProperty::UnexpectedBase),
    (Fault::AppendsWhatPrecedesALargeBatch, LogProperty::AllOrNothing),
    (Fault::RefusesEverythingAfterALargeBatch, LogProperty::AllOrNothing),
    (Fault::LosesABatchInAnElection, LogProperty::KeepsCommitted),
    (Fault::IgnoresTheEpoch, LogProperty::StaleEpoch),
    (Fault::IgnoresResignations, LogProperty::Resign),
    (Fault::ResignsFromAnyEpoch, LogProperty::StaleResign),
];

/// The number of appends that a limited log keeps before they are committed.
const MAX_UNCOMMITTED: usize = 50;

struct FaultyLog {
    inner: MemoryLog<u64>,
    fault: Fault,
    /// The number of records since the last flush.
    unflushed: i64,
    uncommitted_appends: usize,
    has_refused: bool,
}

impl FaultyLog {
    fn new(fault: Fault) -> FaultyLog {
        let mut inner = MemoryLog::new();
        inner.max_batch_records = 10;
        FaultyLog { inner, fault, unflushed: 0, uncommitted_appends: 0, has_refused: false }
    }
}

impl Log<u64> for FaultyLog {
    fn node_id(&self) -> NodeId {
        NodeId(1)
    }

    fn confirm_leadership(&mut self) -> quorate_engine::Confirmation {
        quorate_engine::Confirmation::Immediate
    }

    fn end(&self) -> Offset {
        match self.fault {
            Fault::EndMovesInTheFlush => self.inner.end() - self.unflushed,
            _ => self.inner.end(),
        }
    }

    fn is_full(&self) -> bool {
        self.fault == Fault::StaysFull && self.uncommitted_appends >= MAX_UNCOMMITTED
    }

    fn append(
        &mut self,
        mut epoch: Epoch,
        mut base: Offset,
        batches: &[&[u64]],
    ) -> Result<(), LogAppendError> {
        self.uncommitted_appends += 1;

        let mut batches: Vec<Vec<u64>> = batches.iter().map(|batch| batch.to_vec()).collect();
        match self.fault {
            Fault::PanicsOnThreeBatches => assert_ne!(batches.len(), 3),
            Fault::RejectsBatchesOfFour if batches.iter().any(|batch| batch.len() == 4) => {
                return Err(LogAppendError::TooLarge);
            }
            Fault::AppendsBackwards => batches.iter_mut().for_each(|batch| batch.reverse()),
            Fault::SplitsBatches => {
                batches = batches.concat().into_iter().map(|record| vec![record]).collect();
            }
            Fault::IsFullWithoutNotice if self.uncommitted_appends > MAX_UNCOMMITTED => {
                return Err(LogAppendError::NotLeader);
            }
            Fault::IgnoresTheBase => base = self.inner.end(),
            Fault::AppendsWhatPrecedesALargeBatch if base == self.inner.end() => {
                for batch in &batches {
                    self.inner.append(epoch, self.inner.end(), &[batch])?;
                }
                return Ok(());
            }
            Fault::RefusesEverythingAfterALargeBatch if self.has_refused => {
                return Err(LogAppendError::TooLarge);
            }
            Fault::IgnoresTheEpoch => epoch = self.inner.epoch(),
            _ => {}
        }

        let slices: Vec<&[u64]> = batches.iter().map(Vec::as_slice).collect();
        let result = self.inner.append(epoch, base, &slices);
        self.has_refused |= result == Err(LogAppendError::TooLarge);
        self.unflushed += self.inner.end() - base;
        result
    }

    fn flush(&mut self, _: Epoch) -> Result<(), LogAppendError> {
        self.unflushed = 0;
        Ok(())
    }

    fn resign(&mut self, epoch: Epoch) {
        match self.fault {
            Fault::IgnoresResignations => {}
            Fault::ResignsFromAnyEpoch => self.inner.resign(self.inner.epoch()),
            _ => self.inner.resign(epoch),
        }
    }
}

impl LogUnderTest for FaultyLog {
    type Record = u64;

    fn log(&mut self) -> impl Log<u64> {
        self
    }

    fn record(&self, number: u64) -> u64 {
        number
    }

    fn oversized_batch(&self) -> Option<Vec<u64>> {
        Some(vec![0; 11])
    }

    fn become_leader(&mut self) -> (Epoch, Offset) {
        let last = self.inner.batches().last().map(|batch| batch.base);
        if let (Fault::LosesABatchInAnElection, Some(last)) = (self.fault, last) {
            self.inner.truncate(last);
        }
        self.inner.become_leader()
    }

    fn commit(&mut self) -> Vec<DecodedBatch<u64>> {
        if self.fault != Fault::StaysFull {
            self.uncommitted_appends = 0;
        }
        let mut batches = self.inner.batches().to_vec();
        if self.fault == Fault::UsesTheNextEpoch {
            batches.iter_mut().for_each(|batch| batch.epoch = batch.epoch.next());
        }
        batches
    }
}

#[test]
fn each_faulty_log_violates_the_expected_property() {
    for (fault, property) in FAULTS {
        super::assert_violated(&fault, log::check(|| FaultyLog::new(fault)), property);
    }
}

#[test]
fn a_violation_message_ends_with_the_failed_call() {
    let result = log::check(|| FaultyLog::new(Fault::IgnoresTheBase));
    let message = result.unwrap_err().to_string();
    let (first, rest) = message.split_once('\n').unwrap();
    assert!(
        first.starts_with("UnexpectedBase is violated: an append at ")
            && first.contains(" returned Ok(()) instead of Err(NotLeader)"),
        "{message}"
    );
    let last = rest.lines().last().unwrap();
    assert!(last.starts_with("  append(1, "), "{message}");
}
