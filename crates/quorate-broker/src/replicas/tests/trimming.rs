//! Logs that are trimmed, checkpointed or have gaps.

use std::io;

use proptest::prelude::*;
use quorate_types::{ErrorCode, LeaderEpoch, Offset};

use super::replication::{EPOCH, assign, fetch, following, leading, log, replica};
use crate::replicas::checked_log::CheckedLog;
use crate::replicas::*;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TrimmedLog {
    pub start: LogPosition,
    pub checkpoint: Option<LogPosition>,
    pub entries: Vec<LogEntry>,
    pub accepts_gaps: bool,
    /// The node crashes after so many resets and checkpoints.
    pub steps_left: Option<usize>,
    pub defect: Option<Defect>,
}

/// A way in which a log breaks its contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    ReadReturnsNothing,
    ReadStartsTooEarly,
    ResetKeepsEntries,
    ResetForgetsEpoch,
}

pub(super) fn position(epochs: &[i32], offset: usize) -> LogPosition {
    log(&epochs[..offset]).last().map(LogPosition::after).unwrap_or_default()
}

impl TrimmedLog {
    pub fn new(epochs: &[i32], start: usize, checkpoint: Option<usize>) -> TrimmedLog {
        TrimmedLog {
            start: position(epochs, start),
            checkpoint: checkpoint.map(|offset| position(epochs, offset)),
            entries: log(epochs).split_off(start),
            ..TrimmedLog::default()
        }
    }

    fn step(&mut self) -> io::Result<()> {
        if let Some(left) = &mut self.steps_left {
            *left = left.checked_sub(1).ok_or(io::Error::other("a crash"))?;
        }
        Ok(())
    }

    pub fn store(&mut self, position: LogPosition) -> io::Result<()> {
        self.step()?;
        self.checkpoint = self.checkpoint.map(|_| position);
        Ok(())
    }
}

impl ReplicaLog for TrimmedLog {
    fn start(&self) -> LogPosition {
        self.start
    }

    fn checkpoint(&self) -> Option<LogPosition> {
        self.checkpoint
    }

    fn accepts_gaps(&self) -> bool {
        self.accepts_gaps
    }

    fn end(&self) -> Offset {
        self.entries.end().max(self.start.offset)
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        assert!((self.start.offset..self.end()).contains(&offset));
        self.entries.epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        assert!((self.start.offset..self.end()).contains(&from));
        match self.defect {
            Some(Defect::ReadReturnsNothing) => Ok(Vec::new()),
            Some(Defect::ReadStartsTooEarly) => self.entries.read(Offset(from.0 - 1), max_bytes),
            _ => self.entries.read(from, max_bytes),
        }
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        ReplicaLog::append(&mut self.entries, entries)
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        assert!(end >= self.checkpoint.unwrap_or(self.start).offset);
        ReplicaLog::truncate(&mut self.entries, end)
    }

    fn trim(&mut self, start: LogPosition) -> io::Result<()> {
        self.start = start;
        self.entries.retain(|entry| entry.offset >= start.offset);
        Ok(())
    }

    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        self.step()?;
        if self.defect != Some(Defect::ResetKeepsEntries) {
            self.entries.clear();
        }
        if self.defect == Some(Defect::ResetForgetsEpoch) {
            return self.trim(LogPosition { last_epoch: None, ..start });
        }
        self.trim(start)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A follower whose entries before `high_watermark` are committed.
fn committed(log: TrimmedLog, high_watermark: i64) -> PartitionReplica<TrimmedLog> {
    let mut follower = replica(log, following());
    let (_, request) = follower.fetch_request().unwrap();
    let result =
        Ok(FetchedData::Entries { entries: Vec::new(), high_watermark: Offset(high_watermark) });
    follower.handle_fetch_response(ReplicaFetchResponse { request, result }).unwrap();
    follower
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    /// The two replicas have led in turns, and each has trimmed and checkpointed anywhere.
    #[test]
    fn a_follower_ends_with_the_log_and_the_state_of_the_leader(
        common in 0..4usize,
        turns in prop::collection::vec((0..2usize, 0..3usize), 0..6),
        cuts in any::<[[prop::sample::Index; 2]; 2]>(),
        has_checkpoints in any::<bool>(),
        steps_left in prop::option::of(0..3usize),
    ) {
        let mut epochs = [vec![0; common], vec![0; common]];
        for (epoch, (writer, count)) in (0..).zip(turns) {
            epochs[writer].extend(vec![epoch; count]);
        }
        let [of_leader, of_follower] = [0, 1].map(|node| {
            let [one, other] = cuts[node].map(|cut| cut.index(epochs[node].len() + 1));
            TrimmedLog::new(&epochs[node], one.min(other), has_checkpoints.then_some(one.max(other)))
        });
        let mut leader = replica(of_leader.clone(), leading(EPOCH));
        let mut follower = replica(TrimmedLog { steps_left, ..of_follower.clone() }, following());

        // A snapshot is needed exactly if one of the logs does not reach back to the common
        // entries.
        let common = Offset(epochs[0].iter().zip(&epochs[1]).take_while(|(one, other)| one == other).count() as i64);
        let needs_snapshot = common < of_leader.start.offset.max(of_follower.checkpoint.unwrap_or(of_follower.start).offset);

        let mut has_installed = false;
        for _ in 0..25 {
            if let Some(needed) = follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap() {
                has_installed = true;
                let position = needed.position();
                if follower.install_snapshot(needed, position, |log| log.store(position)).is_err() {
                    prop_assert_eq!(follower.log().steps_left, Some(0));
                    follower = replica(TrimmedLog { steps_left: None, ..follower.log().clone() }, following());
                }
            }
            prop_assert!(follower.directory().is_intact());
            prop_assert!(follower.high_watermark() >= follower.log().start.offset);
        }

        let found = follower.log();
        let checkpoint = found.checkpoint.map(|position| position.offset.0 as usize);
        let expected = TrimmedLog::new(&epochs[0], found.start.offset.0 as usize, checkpoint);
        prop_assert_eq!(TrimmedLog { steps_left: None, ..found.clone() }, expected);
        prop_assert_eq!(has_installed, needs_snapshot);
        prop_assert_eq!(follower.high_watermark(), leader.log().end());
    }
}

#[test]
fn trimming_stops_at_the_high_watermark_and_at_the_checkpoint() {
    let epochs = [1, 1, 2, 3];
    for (checkpoint, high_watermark, offset, start) in [
        (None, 3, 2, 2),
        (None, 3, i64::MAX, 3),
        (None, 4, 9, 4),
        (Some(1), 4, 9, 1),
        (None, 4, -1, 0),
    ] {
        let mut follower = committed(TrimmedLog::new(&epochs, 0, checkpoint), high_watermark);
        follower.trim(Offset(offset)).unwrap();
        assert_eq!(*follower.log(), TrimmedLog::new(&epochs, start, checkpoint));
    }
}

#[test]
fn trimming_splits_no_batch_and_ends_with_the_replica() {
    let entries = vec![LogEntry { end: Offset(3), ..log(&[1]).remove(0) }];
    let batch = TrimmedLog { entries, ..TrimmedLog::default() };
    let mut follower = committed(batch.clone(), 3);
    follower.trim(Offset(2)).unwrap();
    follower.save_checkpoint(position(&[1, 1], 2), |_| unreachable!()).unwrap_err();
    assert!(follower.directory().is_intact());

    follower.close().unwrap();
    follower.trim(Offset(3)).unwrap_err();
    assert_eq!(*follower.log(), batch);
}

#[test]
fn a_log_without_entries_keeps_its_end_its_epoch_and_its_high_watermark() {
    let mut leader = replica(TrimmedLog::new(&[1, 4], 2, None), leading(EPOCH));
    let reported = Vec::from_iter(leader.log().epoch_ends());
    assert_eq!(reported, [EpochEnd { epoch: LeaderEpoch(4), end: Offset(2) }]);
    assert_eq!(leader.high_watermark(), Offset(2));
    assert_eq!(leader.read_committed(Offset(1), 1), Err(ErrorCode::OffsetOutOfRange));
    assert_eq!(leader.append("next".into()).unwrap().offset, Offset(2));
}

#[test]
fn a_snapshot_is_installed_only_if_it_belongs_to_the_current_leaders_log() {
    let at = |offset, epoch| LogPosition {
        offset: Offset(offset),
        last_epoch: Some(LeaderEpoch(epoch)),
    };
    for (epoch, role, position, is_installed) in [
        (EPOCH, following(), at(3, 1), true),
        (EPOCH, following(), at(5, EPOCH), true),
        (EPOCH, following(), at(2, 1), false),
        (EPOCH, following(), at(5, 2), false),
        (EPOCH, following(), at(5, EPOCH + 1), false),
        (EPOCH + 1, following(), at(3, 1), false),
        (EPOCH + 1, leading(EPOCH + 1), at(3, 1), false),
        (EPOCH + 1, ReplicaRole::Idle, at(3, 1), false),
    ] {
        let old = TrimmedLog::new(&[1], 0, Some(0));
        let mut leader = replica(TrimmedLog::new(&[1, 1, 1], 2, Some(3)), leading(EPOCH));
        let mut follower = replica(old.clone(), following());
        let needed =
            follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap().unwrap();

        assign(&mut follower, epoch, role);
        let result = follower.install_snapshot(needed, position, |log| log.store(position));
        assert_eq!(result.is_ok(), is_installed, "{position}");
        assert_eq!(*follower.log() != old, is_installed);
        assert!(follower.directory().is_intact());
    }
}

#[test]
fn a_store_with_a_state_cannot_skip_the_snapshot() {
    let mut leader = replica(TrimmedLog::new(&[1, 1], 2, Some(2)), leading(EPOCH));
    let mut follower = replica(TrimmedLog::new(&[1], 0, Some(0)), following());
    let needed = follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap().unwrap();

    follower.install_snapshot(needed, needed.position(), |_| Ok(())).unwrap_err();
    assert!(follower.fetch_request().is_none());
    assert_eq!(follower.log().entries, log(&[1]));
}

#[test]
fn a_state_with_lost_entries_is_rebuilt_and_cannot_become_the_checkpoint() {
    let old = [1, 1, 1];
    let applied = position(&old, 3);
    let mut leader = replica(TrimmedLog::new(&[1, 1, 2, 2], 0, Some(0)), leading(EPOCH));
    let mut follower = committed(TrimmedLog::new(&old, 0, Some(1)), 3);
    assert_eq!(follower.read_unapplied(applied, 1), Ok(Unapplied::Entries(Vec::new())));

    // The log is truncated, and then grows past the applied offset again.
    for _ in 0..4 {
        follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap();
        assert_eq!(follower.read_unapplied(applied, 1), Ok(Unapplied::Rebuild(position(&old, 1))));
        assert_eq!(
            follower.save_checkpoint(applied, |_| unreachable!()),
            Err(ErrorCode::OffsetOutOfRange)
        );
    }
    assert_eq!(follower.high_watermark(), Offset(4));
}

#[test]
fn a_change_that_breaks_the_contract_takes_the_replica_offline_with_a_reason() {
    const EPOCHS: [i32; 7] = [1, 1, 2, 2, 2, 2, 2];
    let check = |change: fn(&mut TrimmedLog), reason: &str| {
        let log = TrimmedLog::new(&EPOCHS, 0, None);
        let mut follower = committed(log, 5);
        let result = follower.save_checkpoint(LogPosition::default(), |log| {
            change(log);
            Ok(())
        });

        let directory = format!("{:?}", follower.directory());
        assert!(directory.contains(reason), "{directory}");
        assert_eq!(result.is_ok(), follower.fetch_request().is_some());
    };

    check(|_| (), "failures: {}");
    check(|log| drop(log.entries.remove(0)), "lacks the offsets from 0 to 1");
    check(|log| log.entries.truncate(4), "ends at 4, before");
    check(|log| drop(log.entries.pop()), "must keep its end");
    check(|log| log.trim(position(&EPOCHS, 6)).unwrap(), "after the high watermark");
    check(|log| log.trim(position(&[2, 2], 2)).unwrap(), "know the epoch before its start");
    check(|log| log.start.offset = Offset(2), "no epoch before it");
}

#[test]
fn a_log_that_is_opened_with_a_broken_contract_goes_offline_unchanged() {
    let intact = TrimmedLog::new(&[1, 1, 1], 2, None);
    for broken in [
        TrimmedLog { start: LogPosition::default(), ..intact.clone() },
        TrimmedLog { start: LogPosition { last_epoch: None, ..intact.start }, ..intact.clone() },
        TrimmedLog { checkpoint: Some(position(&[1], 1)), ..intact.clone() },
        TrimmedLog { checkpoint: Some(position(&[1, 1, 2], 3)), ..intact.clone() },
    ] {
        let leader = replica(broken.clone(), leading(EPOCH));
        assert_eq!(leader.leader_isr(None), Err(ErrorCode::KafkaStorageError));
        assert_eq!(*leader.log(), broken);
    }
}

#[test]
fn a_gap_is_copied_only_between_compacted_logs_and_never_harms_the_follower() {
    for (leader_compacts, follower_compacts) in [(true, true), (true, false), (false, true)] {
        let mut log =
            TrimmedLog { accepts_gaps: leader_compacts, ..TrimmedLog::new(&[1, 1, 1], 0, None) };
        log.entries.remove(1);
        let mut leader = replica(log, leading(EPOCH));
        let log = TrimmedLog { accepts_gaps: follower_compacts, ..TrimmedLog::new(&[1], 0, None) };
        let mut follower = replica(log, following());

        let result = follower.handle_fetch_response(fetch(&mut leader, &follower));
        assert_eq!(result.is_ok(), leader_compacts && follower_compacts);
        assert_eq!(leader.directory().is_intact(), leader_compacts);
        assert!(follower.directory().is_intact());
    }
}

#[test]
fn entries_that_a_lost_entry_has_replaced_are_copied_again() {
    for checkpoint in [None, Some(1)] {
        let compacted =
            |epochs| TrimmedLog { accepts_gaps: true, ..TrimmedLog::new(epochs, 0, checkpoint) };
        let mut leader = replica(compacted(&[1, 1, 1]), leading(EPOCH));
        let mut log = compacted(&[1, 1, 1, 1]);
        log.entries.remove(1);

        let mut follower = committed(log, 4);
        for _ in 0..3 {
            follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap();
        }
        assert_eq!(follower.log(), leader.log());
    }
}

#[test]
fn an_earlier_snapshot_keeps_the_common_entries_and_demands_a_rebuild_at_once() {
    let old = [1, 1, 1];
    let mut leader = replica(TrimmedLog::new(&[1, 1], 0, Some(1)), leading(EPOCH));
    let mut follower = replica(TrimmedLog::new(&old, 0, Some(3)), following());
    let needed = follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap().unwrap();
    let snapshot = position(&old, 1);

    follower.install_snapshot(needed, snapshot, |log| log.store(snapshot)).unwrap();
    assert!(follower.log().entries.starts_with(&leader.log().entries));
    assert_eq!(follower.read_unapplied(position(&old, 3), 1), Ok(Unapplied::Rebuild(snapshot)));
}

#[test]
fn a_trim_and_a_checkpoint_release_only_committed_entries() {
    let epochs = [1, 1, 1];
    let mut follower = committed(TrimmedLog::new(&epochs, 0, Some(1)), 2);
    follower.trim(Offset(3)).unwrap();

    for (offset, result, released) in [(3, Err(ErrorCode::OffsetOutOfRange), 1), (2, Ok(()), 2)] {
        let at = position(&epochs, offset);
        assert_eq!(follower.save_checkpoint(at, |log| log.store(at)), result);
        assert_eq!(follower.released_end(), Offset(released));
    }
}

#[test]
fn a_consumer_has_diverged_only_if_the_log_contradicts_what_it_has_read() {
    let leader = replica(TrimmedLog::new(&[2, 2, 4], 2, None), leading(EPOCH));

    // In the last case, ListOffsets has given the consumer the epoch of the next entry.
    for (end, epoch, has_diverged) in [(2, 1, true), (1, 1, false), (3, 2, true), (2, 4, false)] {
        let divergence = leader.find_divergence(Offset(end), LeaderEpoch(epoch));
        assert_eq!(divergence.is_some(), has_diverged, "offset {end} in epoch {epoch}");
    }
}

#[test]
fn a_truncation_inside_a_committed_batch_lowers_the_high_watermark_to_its_start() {
    let entries = vec![LogEntry { end: Offset(3), ..log(&[1]).remove(0) }];
    let mut follower = committed(TrimmedLog { entries, ..TrimmedLog::default() }, 3);
    let mut leader = replica(log(&[1]), leading(EPOCH));
    follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap();
    assert_eq!(follower.high_watermark(), Offset(0));
}

#[test]
fn an_install_refuses_an_older_snapshot_and_treats_no_error_of_the_log_as_temporary() {
    for kind in [io::ErrorKind::ResourceBusy, io::ErrorKind::StorageFull] {
        let mut leader = replica(TrimmedLog::new(&[EPOCH; 2], 2, Some(2)), leading(EPOCH));
        let mut follower = replica(TrimmedLog::new(&[1; 3], 0, Some(3)), following());
        let needed =
            follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap().unwrap();
        let older = follower.install_snapshot(needed, position(&[EPOCH], 1), |_| unreachable!());
        assert_eq!(older, Err(ErrorCode::SnapshotNotFound));

        follower.install_snapshot(needed, needed.position(), |_| Err(kind.into())).unwrap_err();

        assert!(follower.fetch_request().is_none());
        assert_eq!(follower.directory().has_failed(), kind == io::ErrorKind::StorageFull);
        assert_eq!([follower.high_watermark(), follower.released_end()], [Offset(2); 2]);
    }
}

#[test]
fn a_read_or_a_reset_that_breaks_the_contract_is_invalid_data() {
    let broken = |defect| TrimmedLog { defect: Some(defect), ..TrimmedLog::new(&[1, 1], 0, None) };
    for defect in [Defect::ReadReturnsNothing, Defect::ReadStartsTooEarly] {
        let error = broken(defect).checked_read(Offset(1), 1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
    for defect in [Defect::ResetKeepsEntries, Defect::ResetForgetsEpoch] {
        let error = broken(defect).checked_reset(position(&[1], 1)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn a_compacted_log_keeps_no_entries_when_it_installs_an_earlier_snapshot() {
    let mut leader = replica(TrimmedLog::new(&[1, 1], 0, Some(1)), leading(EPOCH));
    let compacted = TrimmedLog { accepts_gaps: true, ..TrimmedLog::new(&[1, 1, 1], 0, Some(3)) };
    let mut follower = replica(compacted, following());
    let needed = follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap().unwrap();
    let snapshot = position(&[1], 1);

    follower.install_snapshot(needed, snapshot, |log| log.store(snapshot)).unwrap();
    assert_eq!((follower.log().start, follower.log().entries.len()), (snapshot, 0));
}

#[test]
fn a_truncation_of_uncommitted_entries_keeps_the_entries_after_a_gap() {
    let mut leader = replica(log(&[1, 1, 1]), leading(EPOCH));
    let mut compacted = TrimmedLog { accepts_gaps: true, ..TrimmedLog::new(&[1; 4], 0, None) };
    compacted.entries.remove(1);
    let mut follower = committed(compacted, 3);

    follower.handle_fetch_response(fetch(&mut leader, &follower)).unwrap();
    assert_eq!([follower.log().end(), follower.high_watermark()], [Offset(3); 2]);
}
