//! The bounds of the log, its epochs, how much of it is durable, and its snapshots.
//!
//! An epoch has one leader, which writes each offset once, and a follower appends only to a prefix
//! of its leader's log. So if two logs have a record with the same offset and epoch, they are equal
//! up to that record (Log Matching; Raft, 5.3). The offsets at which the epochs begin are therefore
//! enough to compare two logs, and the records stay with the driver.
//!
//! Invariants:
//! - `start <= end`. Every epoch in `epochs` starts before `end`, and both columns ascend.
//! - `durable_end <= end`. A crash does not remove the records before `durable_end`.
//! - Every snapshot ends within `start..=end`. There is a snapshot unless `start` is zero.
//! - Operations that are not durable yet are in `pending`, in order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_types::{Epoch, Offset, OffsetAndEpoch};

use crate::rpc::FetchResult;
use crate::{DiskSeq, LogSummary, RaftBatch};

/// The number of recent batches whose bounds are kept. The limit keeps the memory from growing with
/// the log.
const MAX_RECENT_BATCHES: usize = 1024;

/// The effect of a pending disk operation on the durable end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingOp {
    seq: DiskSeq,
    end: Offset,
    /// Whether it is a truncation or a snapshot, which a broker waits for before it fetches.
    is_truncation: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Log {
    start: Offset,
    end: Offset,
    durable_end: Offset,
    epochs: Vec<(Epoch, Offset)>,
    /// The latest data batches that have several records.
    recent_batches: VecDeque<Range<Offset>>,
    pending: VecDeque<PendingOp>,
    snapshots: BTreeMap<OffsetAndEpoch, u64>,
}

impl Log {
    /// The log after log recovery.
    pub(crate) fn from_summary(summary: &LogSummary) -> Log {
        let mut log = Log {
            start: summary.start,
            end: summary.end,
            durable_end: summary.end,
            epochs: summary.epochs.clone(),
            snapshots: summary.usable_snapshots(),
            ..Log::default()
        };
        log.trim_to_start();
        log
    }

    /// Checks the invariants of the module, once every appended batch has its disk operation.
    pub(crate) fn debug_assert_invariants(&self) {
        let Log { start, end, durable_end, .. } = *self;
        debug_assert!(start <= end, "the log starts at {start}, after its end {end}");
        debug_assert!(durable_end <= end, "the log is durable up to {durable_end}, beyond {end}");
        debug_assert!(
            durable_end == end || !self.is_durable(),
            "no disk operation makes {durable_end}..{end} durable"
        );
        debug_assert!(
            self.epochs.last().is_none_or(|(_, from)| *from < end),
            "the last epoch has no record before {end}"
        );
        debug_assert!(
            (start..=end).contains(&self.earliest_snapshot().unwrap_or_default().offset),
            "the earliest snapshot is outside the log {start}..{end}"
        );
    }

    pub(crate) fn append<P>(&mut self, batch: &RaftBatch<P>) {
        assert_eq!(batch.base, self.end, "a batch starts where the log ends");
        assert!(batch.end > batch.base, "the batch at {} has no records", batch.base);
        debug_assert!(
            self.epochs.last().is_none_or(|(last, _)| *last <= batch.epoch),
            "the epoch decreases at {}",
            batch.base
        );

        if self.epochs.last().is_none_or(|(last, _)| batch.epoch > *last) {
            self.epochs.push((batch.epoch, batch.base));
        }
        self.end = batch.end;

        if batch.end - batch.base > 1 && batch.control_records.is_empty() {
            if self.recent_batches.len() == MAX_RECENT_BATCHES {
                self.recent_batches.pop_front();
            }
            self.recent_batches.push_back(batch.base..batch.end);
        }
    }

    /// Records the disk operation of the batches that were added.
    pub(crate) fn add_append_op(&mut self, seq: DiskSeq) {
        self.pending.push_back(PendingOp { seq, end: self.end, is_truncation: false });
    }

    /// Truncates the log; `seq` is the disk operation.
    pub(crate) fn truncate(&mut self, end: Offset, seq: DiskSeq) {
        assert!(
            self.start <= end && end < self.end,
            "truncation to {end} of the log {}..{}",
            self.start,
            self.end
        );

        self.end = end;
        self.durable_end = self.durable_end.min(end);
        self.epochs.retain(|(_, start)| *start < end);
        self.recent_batches.retain(|batch| batch.end <= end);

        // Earlier appends may still be syncing. When they finish, they must not vouch for the new
        // records that will have taken these offsets.
        for op in &mut self.pending {
            op.end = op.end.min(end);
        }
        self.pending.push_back(PendingOp { seq, end, is_truncation: true });
    }

    /// Records the disk operation that replaces the log by a snapshot.
    pub(crate) fn add_install_op(&mut self, seq: DiskSeq) {
        self.pending.push_back(PendingOp { seq, end: self.durable_end, is_truncation: true });
    }

    /// Resets the log to a snapshot: it is empty and starts at the end of the snapshot.
    pub(crate) fn reset_to_snapshot(&mut self, id: OffsetAndEpoch, size: u64) {
        self.start = id.offset;
        self.end = id.offset;
        self.durable_end = id.offset;
        self.epochs.clear();
        self.recent_batches.clear();

        // As in a truncation, pending appends were for records that are gone.
        for op in &mut self.pending {
            op.end = id.offset;
        }

        self.snapshots.clear();
        self.snapshots.insert(id, size);
    }

    /// Marks the operations up to `upto` as durable.
    pub(crate) fn mark_durable(&mut self, upto: DiskSeq) {
        while let Some(op) = self.pending.front()
            && op.seq <= upto
        {
            self.durable_end = self.durable_end.max(op.end.min(self.end));
            self.pending.pop_front();
        }
    }

    /// Adds a snapshot that this node has written.
    pub(crate) fn add_snapshot(&mut self, id: OffsetAndEpoch, size: u64) {
        self.snapshots.insert(id, size);
    }

    /// The records before `start` and the snapshots before `earliest` have been deleted.
    pub(crate) fn advance_start(&mut self, start: Offset, earliest: OffsetAndEpoch) {
        self.snapshots.retain(|id, _| *id >= earliest);
        self.start = self.start.max(start);
        self.trim_to_start();
    }

    /// Forgets the snapshots and epochs before the start of the log.
    fn trim_to_start(&mut self) {
        let start = self.start;

        // The earliest snapshot stands for the deleted records when logs are compared. If that
        // snapshot ended before the start, later epochs could lie in between, and a log that has
        // diverged there would pass as a prefix.
        self.snapshots.retain(|id, _| id.offset >= start);

        // The epoch of the first remaining record now begins at the start. An empty log has none.
        let first_epoch = self.epoch_at(start);
        self.epochs.retain(|(epoch, from)| *epoch == first_epoch || *from > start);
        if let Some((_, from)) = self.epochs.first_mut() {
            *from = start.max(*from);
        }
        self.epochs.retain(|(_, from)| *from < self.end);
    }

    /// The epoch of the record before `end`, if the log contains it.
    pub(crate) fn epoch_before(&self, end: Offset) -> Option<Epoch> {
        if end <= self.start || end > self.end {
            return None;
        }
        Some(self.epoch_at(end - 1))
    }

    /// Whether `id` can be the end of records that are no longer in the log.
    pub(crate) fn is_compacted(&self, id: OffsetAndEpoch) -> bool {
        let earliest = self.earliest_snapshot().unwrap_or_default();
        let is_earlier = id.offset < earliest.offset && id.epoch <= earliest.epoch;
        (Offset::ZERO..=self.start).contains(&id.offset) && (is_earlier || id == earliest)
    }

    /// Whether `offset` is known to lie between two records of one batch.
    pub(crate) fn splits_batch(&self, offset: Offset) -> bool {
        let index = self.recent_batches.partition_point(|batch| batch.end <= offset);
        self.recent_batches.get(index).is_some_and(|batch| batch.start < offset)
    }

    pub(crate) fn start(&self) -> Offset {
        self.start
    }

    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    pub(crate) fn durable_end(&self) -> Offset {
        self.durable_end
    }

    /// The epoch of the last record or, if the log is empty, of the last snapshot. Deleting records
    /// that a snapshot covers must not make the log look older in a vote (Raft, 7).
    pub(crate) fn last_epoch(&self) -> Epoch {
        if let Some((epoch, _)) = self.epochs.last() {
            return *epoch;
        }
        match self.latest_snapshot() {
            Some(snapshot) if snapshot.offset == self.end => snapshot.epoch,
            _ => Epoch(0),
        }
    }

    /// The end of the log and the epoch of its last record, which votes compare.
    pub(crate) fn end_offset_and_epoch(&self) -> OffsetAndEpoch {
        OffsetAndEpoch { offset: self.end, epoch: self.last_epoch() }
    }

    /// Whether every operation on the log is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether a truncation, or the replacement by a snapshot, is not durable yet.
    pub(crate) fn has_pending_truncation(&self) -> bool {
        self.pending.iter().any(|op| op.is_truncation)
    }

    /// The number of operations that are not durable.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn latest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.snapshots.keys().next_back().copied()
    }

    pub(crate) fn earliest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.snapshots.keys().next().copied()
    }

    pub(crate) fn snapshot_size(&self, id: OffsetAndEpoch) -> Option<u64> {
        self.snapshots.get(&id).copied()
    }

    /// Compares the log of a fetcher that ends at `offset` with a record of `epoch`. Returns the
    /// result of its fetch.
    pub(crate) fn validate_offset_and_epoch(
        &self,
        offset: Offset,
        epoch: Epoch,
    ) -> FetchResult<Range<Offset>> {
        // The fetcher needs a snapshot if the logs may part before the records that are left to
        // compare (KIP-630). An empty fetcher receives the snapshot too, as in Kafka, instead of
        // the whole history.
        if let (Some(latest), Some(earliest)) = (self.latest_snapshot(), self.earliest_snapshot()) {
            let ends_before_start = offset < self.start;
            let differs_at_start = offset == self.start && epoch != earliest.epoch;
            let has_older_epoch = epoch < earliest.epoch;
            if offset == Offset::ZERO || ends_before_start || differs_at_start || has_older_epoch {
                return FetchResult::Snapshot(latest);
            }
        }

        // If this log has the fetcher's last epoch at least up to `offset`, the fetcher's log is a
        // prefix of it (Log Matching; Raft, 5.3). An empty log is a prefix of any log.
        let end = self.end_offset_for_epoch(epoch);
        let has_last_record = end.epoch == epoch && offset <= end.offset;
        let is_empty = self.start == Offset::ZERO && offset == Offset::ZERO;
        if !has_last_record && !is_empty {
            return FetchResult::Diverging(end);
        }

        if offset < self.end {
            FetchResult::Records(offset..self.end)
        } else {
            FetchResult::Nothing
        }
    }

    /// The largest epoch of this log that is not above `epoch`, and its end. If there is none: the
    /// snapshot that ends at the start of the log, or else `epoch` and the start of the log.
    pub(crate) fn end_offset_for_epoch(&self, epoch: Epoch) -> OffsetAndEpoch {
        if epoch >= self.last_epoch() {
            return self.end_offset_and_epoch();
        }

        let next = self.epochs.partition_point(|(known, _)| *known <= epoch);
        let end = self.epochs.get(next).map_or(self.end, |(_, start)| *start);
        if let Some((found, _)) = self.epochs[..next].last() {
            return OffsetAndEpoch { offset: end, epoch: *found };
        }

        // Only a snapshot that ends at the first record knows the epoch before it.
        match self.earliest_snapshot() {
            Some(snapshot) if snapshot.offset == end => snapshot,
            _ => OffsetAndEpoch { offset: end, epoch },
        }
    }

    /// The offset at which this log must be truncated to match the leader's log, in which
    /// `theirs.epoch` ends at `theirs.offset`.
    pub(crate) fn truncation_point(&self, theirs: OffsetAndEpoch) -> Offset {
        // No leader writes records in epoch 0, so there is no end to look up. Only the leader's
        // offset can be used.
        if theirs.epoch == Epoch(0) {
            return theirs.offset.min(self.end);
        }

        // One leader has written the records of that epoch in both logs, so they agree up to the
        // shorter end.
        let own = self.end_offset_for_epoch(theirs.epoch);
        if own.epoch == theirs.epoch {
            return theirs.offset.min(own.offset);
        }

        // This log lacks that epoch, and the leader lacks the later epochs of this log. So those
        // later epochs are truncated. The next fetch compares the earlier epochs (KIP-279).
        own.offset
    }

    fn epoch_at(&self, offset: Offset) -> Epoch {
        let after = self.epochs.partition_point(|(_, from)| *from <= offset);
        after.checked_sub(1).map_or(Epoch(0), |at| self.epochs[at].0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Epoch 1 at 0..4, epoch 3 at 4..10.
    fn two_epoch_log() -> Log {
        let mut log = Log::default();
        log.append(&RaftBatch::data(Offset(0), 4, Epoch(1), ()));
        log.append(&RaftBatch::data(Offset(4), 6, Epoch(3), ()));
        log.add_append_op(DiskSeq(1));
        log
    }

    /// The result of a fetch from `offset` that returns the rest of that log.
    fn records_from(offset: i64) -> FetchResult<Range<Offset>> {
        FetchResult::Records(Offset(offset)..Offset(10))
    }

    #[test]
    fn a_fetch_diverges_beyond_the_end_of_its_last_epoch() {
        let cases = [
            ((0, 0), records_from(0)),
            ((10, 3), FetchResult::Nothing),
            ((5, 3), records_from(5)),
            ((4, 1), records_from(4)),
            ((5, 1), FetchResult::Diverging(OffsetAndEpoch::new(4, 1))),
            ((6, 2), FetchResult::Diverging(OffsetAndEpoch::new(4, 1))),
            ((11, 3), FetchResult::Diverging(OffsetAndEpoch::new(10, 3))),
            ((12, 4), FetchResult::Diverging(OffsetAndEpoch::new(10, 3))),
            ((3, 0), FetchResult::Diverging(OffsetAndEpoch::new(0, 0))),
        ];
        for ((offset, epoch), expected) in cases {
            let got = two_epoch_log().validate_offset_and_epoch(Offset(offset), Epoch(epoch));
            assert_eq!(got, expected, "{offset}@{epoch}");
        }
    }

    #[test]
    fn a_fetch_before_the_log_start_is_sent_to_the_latest_snapshot() {
        let mut log = two_epoch_log();
        log.add_snapshot(OffsetAndEpoch::new(4, 1), 100);
        log.add_snapshot(OffsetAndEpoch::new(7, 3), 200);
        let latest = FetchResult::Snapshot(OffsetAndEpoch::new(7, 3));
        assert_eq!(log.validate_offset_and_epoch(Offset(0), Epoch(0)), latest);
        assert_eq!(log.validate_offset_and_epoch(Offset(3), Epoch(1)), records_from(3));
        log.advance_start(Offset(4), OffsetAndEpoch::new(4, 1));
        assert_eq!(log.validate_offset_and_epoch(Offset(3), Epoch(1)), latest);
        assert_eq!(log.validate_offset_and_epoch(Offset(4), Epoch(3)), latest);
        assert_eq!(log.validate_offset_and_epoch(Offset(4), Epoch(1)), records_from(4));
        log.advance_start(Offset(7), OffsetAndEpoch::new(7, 3));
        assert_eq!(log.start(), Offset(7));
        assert_eq!(log.validate_offset_and_epoch(Offset(7), Epoch(3)), records_from(7));
        assert_eq!(log.validate_offset_and_epoch(Offset(6), Epoch(3)), latest);
        assert_eq!(log.validate_offset_and_epoch(Offset(8), Epoch(1)), latest);
        assert_eq!(log.end_offset_and_epoch(), OffsetAndEpoch::new(10, 3));
    }

    #[test]
    fn truncation_ends_at_the_last_common_epoch() {
        let cases =
            [((7, 3), 7), ((12, 3), 10), ((2, 1), 2), ((9, 2), 4), ((6, 0), 6), ((20, 5), 10)];
        for ((offset, epoch), expected) in cases {
            let cut = two_epoch_log().truncation_point(OffsetAndEpoch::new(offset, epoch));
            assert_eq!(cut, Offset(expected), "{offset}@{epoch}");
        }
    }

    #[test]
    fn only_synced_records_that_were_not_truncated_are_durable() {
        let mut log = two_epoch_log();
        assert_eq!(log.durable_end(), Offset(0));
        log.truncate(Offset(6), DiskSeq(2));
        log.append(&RaftBatch::data(Offset(6), 2, Epoch(4), ()));
        log.add_append_op(DiskSeq(3));
        log.mark_durable(DiskSeq(1));
        assert_eq!(log.durable_end(), Offset(6), "what seq 1 wrote above 6 is gone");
        assert!(log.has_pending_truncation());
        log.mark_durable(DiskSeq(2));
        assert!(!log.has_pending_truncation());
        assert!(!log.is_durable());
        log.mark_durable(DiskSeq(3));
        assert_eq!(log.durable_end(), Offset(8));
        assert_eq!(log.end_offset_and_epoch(), OffsetAndEpoch::new(8, 4));
        assert!(log.is_durable());
    }

    #[test]
    fn a_snapshot_takes_the_place_of_the_log() {
        let mut log = two_epoch_log();
        log.reset_to_snapshot(OffsetAndEpoch::new(300, 5), 1000);
        log.mark_durable(DiskSeq(1));
        assert_eq!((log.start(), log.end()), (Offset(300), Offset(300)));
        assert_eq!(log.durable_end(), Offset(300));
        assert_eq!(log.end_offset_and_epoch(), OffsetAndEpoch::new(300, 5));
        assert_eq!(log.validate_offset_and_epoch(Offset(300), Epoch(5)), FetchResult::Nothing);
        log.append(&RaftBatch::data(Offset(300), 2, Epoch(5), ()));
        assert_eq!(
            log.end_offset_and_epoch(),
            OffsetAndEpoch::new(302, 5),
            "the snapshot's epoch goes on"
        );
    }

    #[test]
    fn the_end_of_an_epoch_that_this_log_lacks_does_not_truncate_earlier_epochs() {
        assert_eq!(two_epoch_log().truncation_point(OffsetAndEpoch::new(2, 2)), Offset(4));
    }

    #[test]
    fn only_a_snapshot_at_the_log_start_names_the_epoch_before_the_first_record() {
        let snapshot = OffsetAndEpoch::new(4, 1);
        let mut log = two_epoch_log();
        log.add_snapshot(snapshot, 100);
        assert_eq!(log.end_offset_for_epoch(Epoch(0)), OffsetAndEpoch::new(0, 0));

        log.advance_start(Offset(4), snapshot);
        assert_eq!(log.end_offset_for_epoch(Epoch(2)), snapshot);
    }

    #[test]
    fn the_bounds_of_a_batch_are_forgotten_with_its_records() {
        let mut log = two_epoch_log();
        log.truncate(Offset(4), DiskSeq(2));
        assert!(log.splits_batch(Offset(2)));
        assert!(!log.splits_batch(Offset(6)));

        log.reset_to_snapshot(OffsetAndEpoch::new(2, 5), 100);
        assert!(!log.splits_batch(Offset(2)));
    }

    /// A log of batches (epoch, number of records), with ascending epochs.
    fn log_of(batches: &[(i32, i64)]) -> Log {
        let mut log = Log::default();
        for (epoch, count) in batches {
            log.append(&RaftBatch::data(log.end(), *count, Epoch(*epoch), ()));
        }
        log
    }

    fn ascending_epochs(from: i32) -> impl Strategy<Value = Vec<(i32, i64)>> {
        prop::collection::vec((0..3, 1..5i64), 0..6).prop_map(move |steps| {
            let mut epoch = from;
            let ascend = |(step, count)| {
                epoch += step;
                (epoch, count)
            };
            steps.into_iter().map(ascend).collect()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// A follower that truncates its log as told ends with a prefix of the leader's log, never
        /// truncates common records, and needs no more rounds than it has epochs.
        #[test]
        fn a_follower_comes_to_agree_with_its_leader(
            common in ascending_epochs(1),
            mine in ascending_epochs(10),
            theirs in ascending_epochs(11),
        ) {
            // The epochs differ: even ones are the follower's, odd ones the leader's.
            let own = |log: &[(i32, i64)], odd| -> Vec<(i32, i64)> {
                log.iter().map(|(epoch, count)| (epoch * 2 + odd, *count)).collect()
            };
            let common_end = log_of(&common).end();
            let mut follower = log_of(&[common.clone(), own(&mine, 0)].concat());
            let leader = log_of(&[common, own(&theirs, 1)].concat());
            let mut rounds = 0;
            loop {
                let last = follower.end_offset_and_epoch();
                match leader.validate_offset_and_epoch(last.offset, last.epoch) {
                    FetchResult::Nothing | FetchResult::Records(_) => break,
                    FetchResult::Snapshot(id) => prop_assert!(false, "no snapshot {id} exists"),
                    FetchResult::Diverging(end) => {
                        let cut = follower.truncation_point(end);
                        prop_assert!(cut < follower.end(), "no progress: {last} is answered by {end}");
                        prop_assert!(cut >= common_end, "cut to {cut}, common is {common_end}");
                        follower.truncate(cut, DiskSeq(1));
                    }
                }
                rounds += 1;
                prop_assert!(rounds <= 12);
            }
            prop_assert_eq!(follower.end(), common_end);
        }
    }
}
