//! Chooses the source of a recovery, and the offset and epoch at which its log continues.
//!
//! **The source** is the newest log, as in an election (Raft, section 5.4.1). There is one
//! exception. A recovery may have missed the newest log, and then refuses that log's node, while
//! other nodes follow the recovery. Their logs are newer now, but lack the records of the missed
//! log. So during its first day a recovery is *replaced* by a new recovery from such a log. An
//! older recovery is never replaced: a forgotten directory must not undo the work of months. The
//! log of the replaced recovery is a source too, and only followers that have no more records than
//! that source receive the new snapshot.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_protocol::snapshot::SnapshotHeader;
use quorate_types::__private::{RecoveryMargins, clock_epoch, recovery_start};
use quorate_types::{
    Epoch, KRaftVersion, NodeId, Offset, OffsetAndEpoch, RecoveryPoint, ReplicaKey, VoterSet,
    WallTime,
};

use super::ContinuationError;

/// How long a recovery can be replaced, in seconds and so in epochs.
const REPLACEABLE_SECONDS: i64 = 24 * 60 * 60;

/// The number of recoveries that a log remembers.
const MAX_RECOVERIES: usize = 100;

/// A surviving copy of the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SourceSummary {
    /// The end of the log, with its uncommitted records.
    pub end: OffsetAndEpoch,
    /// The epoch in `quorum-state`; 0 without that file.
    pub quorum_epoch: Epoch,
    /// Whether it is a backup, and not the directory of a node.
    pub is_backup: bool,
    /// The voters at the end of the log.
    pub voters: VoterSet,
    /// The node whose directory it is. An empty log has none, because it may be on a new disk.
    pub owner: Option<ReplicaKey>,
    /// Whether the end of the log is damaged or missing.
    pub may_lack_tail: bool,
    /// The recoveries in the newest snapshot that lists any. Kafka's own snapshots list none.
    pub recoveries: Vec<RecoveryPoint>,
}

/// The decisions of a recovery.
///
/// ```
/// use quorate_node::recovery::{LogContinuation, SourceSummary};
/// use quorate_types::{Epoch, OffsetAndEpoch, WallTime};
///
/// let log =
///     |offset| SourceSummary { end: OffsetAndEpoch::new(offset, 5), ..SourceSummary::default() };
/// let plan = LogContinuation::new(&[log(90), log(95)], WallTime(0))?;
/// assert_eq!((plan.chosen, plan.point.start.epoch), (1, Epoch(1_005)));
/// # Ok::<(), quorate_node::recovery::ContinuationError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogContinuation {
    /// The index of the source whose state is recovered.
    pub chosen: usize,
    /// The index of the newest source that has followed a recovery which this recovery replaces.
    pub replaced: Option<usize>,
    /// The recoveries that the `replaced` source has followed and the chosen source has not, the
    /// oldest first.
    pub replaced_points: Vec<RecoveryPoint>,
    /// The indexes of the sources with records that an earlier recovery has missed, and that this
    /// one lacks too.
    pub missed: Vec<usize>,
    /// Whether no acknowledged change is missing, unless the sources are old or cut copies.
    pub is_complete: bool,
    /// This recovery.
    pub point: RecoveryPoint,
    /// The margins over the chosen source, which follow from the `point`.
    pub margins: RecoveryMargins,
    /// The time of this recovery.
    pub time: WallTime,
    /// The recoveries that the chosen source has followed.
    earlier_points: Vec<RecoveryPoint>,
}

impl LogContinuation {
    /// Plans a recovery from sources of one cluster.
    ///
    /// # Errors
    /// [`ContinuationError::NoRecords`], [`ContinuationError::OutOfRange`]
    pub fn new(
        sources: &[SourceSummary],
        now: WallTime,
    ) -> Result<LogContinuation, ContinuationError> {
        let epochs = sources.iter().map(|source| source.end.epoch.max(source.quorum_epoch));
        let seen_epoch = epochs.max().unwrap_or_default();
        let seen_offset = sources.iter().map(|source| source.end.offset).max().unwrap_or_default();
        let earlier_count = sources.iter().map(|source| source.recoveries.len()).max().unwrap_or(0);
        let start = recovery_start(seen_offset, seen_epoch, earlier_count, now)
            .map_err(|epoch| ContinuationError::OutOfRange { epoch })?;

        let (chosen, replaced) = choose_sources(sources, now)?;
        let source = &sources[chosen];
        let mut earlier_points = followed_points(sources, source.end).to_vec();
        earlier_points.drain(..earlier_points.len().saturating_sub(MAX_RECOVERIES - 1));

        let mut old_voters: BTreeSet<NodeId> = source.voters.ids().collect();
        let mut replaced_points = Vec::new();
        let mut replaced_logs = Vec::new();
        if let Some(other) = replaced.map(|index| &sources[index]) {
            old_voters.extend(other.voters.ids());
            replaced_points = points_since_parting(sources, other.end, source.end).to_vec();
            replaced_logs = logs_within(&replaced_points, other.end);
            // Whether a log may be replaced is decided by the first recovery after its end, which
            // may be an earlier recovery.
            for point in &mut earlier_points {
                let is_before = |log: &&RangeInclusive<_>| *log.end() < point.start;
                let logs: Vec<_> = replaced_logs.iter().filter(is_before).cloned().collect();
                point.replaced_logs.extend(logs);
            }
        }

        let point = RecoveryPoint {
            start,
            source: source.end,
            is_from_backup: source.is_backup,
            old_voters: old_voters.into_iter().collect(),
            replaced_logs,
        };

        let missed = missed_sources(sources, &point);
        let intact = sources.iter().filter(|source| !source.may_lack_tail);

        // A majority has every acknowledged record, and two majorities overlap. Not so across a
        // recovery. The directory of an only voter may be a copy that somebody took as a backup.
        let voters =
            intact.filter_map(|other| other.owner).filter(|owner| source.voters.contains(*owner));
        let voters: BTreeSet<NodeId> = voters.map(|owner| owner.id).collect();
        let has_majority = voters.len() >= source.voters.majority().max(2);
        Ok(LogContinuation {
            chosen,
            replaced,
            replaced_points,
            is_complete: has_majority && replaced.is_none() && missed.is_empty(),
            missed,
            margins: RecoveryMargins::of(&point),
            point,
            time: now,
            earlier_points,
        })
    }

    /// Whether an earlier recovery is replaced.
    pub fn replaces_recovery(&self) -> bool {
        self.replaced.is_some()
    }

    /// The header of the snapshot, with the voters of a dynamic quorum, or `None` for a static
    /// quorum.
    pub fn snapshot_header(&self, voters: Option<VoterSet>) -> SnapshotHeader {
        SnapshotHeader {
            last_contained_log_timestamp: self.time,
            quorum: voters.map(|voters| (KRaftVersion::DYNAMIC, voters)),
            // The followers of a replaced recovery would take the old epochs for a diverged log and
            // stop. No log is continued, so there is nothing to compare.
            epochs: Vec::new(),
            recoveries: self.earlier_points.iter().chain([&self.point]).cloned().collect(),
        }
    }
}

/// Whether a recovery in that epoch is recent enough to be replaced.
pub(crate) fn is_replaceable(epoch: Epoch, now: WallTime) -> bool {
    clock_epoch(now) - i64::from(epoch.0) <= REPLACEABLE_SECONDS
}

/// The index of the source to recover, and that of a source whose recovery is replaced.
fn choose_sources(
    sources: &[SourceSummary],
    now: WallTime,
) -> Result<(usize, Option<usize>), ContinuationError> {
    let has_records = |end: OffsetAndEpoch| end.offset > Offset::ZERO && end.epoch >= Epoch(0);
    let newest = newest_source(sources, has_records).ok_or(ContinuationError::NoRecords)?;

    // The newest log may follow a recent recovery that has missed the records of another source.
    let points = followed_points(sources, sources[newest].end);
    let refusing_point = |end| {
        let first = points.iter().find(|point| point.is_after(end));
        first.filter(|point| point.lacks_records_of(end) && is_replaceable(point.start.epoch, now))
    };
    let Some(missed) = newest_source(sources, |end| refusing_point(end).is_some()) else {
        return Ok((newest, None));
    };

    // The missed log may follow an even earlier recovery from an older source. In that case the
    // earlier recovery is replaced.
    let end = sources[missed].end;
    if let Some(point) = refusing_point(end)
        && let Some(earlier) = points_since_parting(sources, end, point.source).first()
        && earlier.source < point.source
        && is_replaceable(earlier.start.epoch, now)
    {
        return Ok((newest, Some(missed)));
    }
    Ok((missed, Some(newest)))
}

fn missed_sources(sources: &[SourceSummary], new_point: &RecoveryPoint) -> Vec<usize> {
    let followed = followed_points(sources, new_point.source);
    let is_missed = |index: &usize| {
        let end = sources[*index].end;
        let mut replaced =
            followed.iter().chain([new_point]).flat_map(|point| &point.replaced_logs);
        let next = followed.iter().find(|point| point.is_after(end));
        next.is_some_and(|point| point.lacks_records_of(end))
            && !replaced.any(|log| log.contains(&end))
    };
    (0..sources.len()).filter(is_missed).collect()
}

/// The recoveries that a log with that end has followed. A log without a list uses the list of the
/// other followers of its last recovery.
fn followed_points(sources: &[SourceSummary], end: OffsetAndEpoch) -> &[RecoveryPoint] {
    let lists = sources.iter().map(|source| {
        let count = source.recoveries.partition_point(|point| !point.is_after(end));
        &source.recoveries[..count]
    });
    lists.max_by_key(|list| list.last().map(|point| point.start)).unwrap_or_default()
}

/// The recoveries that the log with the end `own` has followed, and the log with the end `other`
/// has not.
fn points_since_parting(
    sources: &[SourceSummary],
    own: OffsetAndEpoch,
    other: OffsetAndEpoch,
) -> &[RecoveryPoint] {
    let points = followed_points(sources, own);
    let others = followed_points(sources, other);
    let is_shared = |point: &RecoveryPoint| others.iter().any(|other| other.start == point.start);
    &points[points.iter().rposition(is_shared).map_or(0, |last| last + 1)..]
}

/// All logs whose records have gone into a log with these recoveries and that end.
fn logs_within(
    points: &[RecoveryPoint],
    end: OffsetAndEpoch,
) -> Vec<RangeInclusive<OffsetAndEpoch>> {
    let ends = points.iter().skip(1).map(|next| next.source).chain([end]);
    let own = points.iter().zip(ends).map(|(point, end)| point.start..=end);
    own.chain(points.iter().flat_map(|point| point.replaced_logs.iter().cloned())).collect()
}

/// The newest of the sources whose ends pass the filter. A directory is preferred to an equal
/// backup, because brokers can go on after it.
fn newest_source(
    sources: &[SourceSummary],
    filter: impl Fn(OffsetAndEpoch) -> bool,
) -> Option<usize> {
    let candidates = sources.iter().enumerate().rev().filter(|(_, source)| filter(source.end));

    // Old controllers may have continued their log in a larger epoch than the recovered quorum.
    let last_recovery = |end| followed_points(sources, end).last().map(|point| point.start);
    let newest = candidates
        .max_by_key(|(_, source)| (last_recovery(source.end), source.end, !source.is_backup));
    newest.map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const NOW: WallTime = WallTime(1_800_000_000_000);

    fn log(offset: i64, epoch: i32) -> SourceSummary {
        let end = OffsetAndEpoch::new(offset, epoch);
        SourceSummary { end, quorum_epoch: end.epoch, ..SourceSummary::default() }
    }

    fn plan(sources: &[SourceSummary], hours: i64) -> LogContinuation {
        LogContinuation::new(sources, WallTime(NOW.0 + hours * HOUR_MS)).unwrap()
    }

    /// A log that has followed the recovery for some time.
    fn follower_of(plan: &LogContinuation) -> SourceSummary {
        let start = plan.point.start;
        let recoveries = plan.snapshot_header(None).recoveries;
        SourceSummary { recoveries, ..log(start.offset.0 + 5_000, start.epoch.0 + 3) }
    }

    #[test]
    fn the_newest_log_is_chosen_and_a_directory_before_an_equal_backup() {
        let backup = SourceSummary { is_backup: true, ..log(90, 6) };
        let plan = plan(&[log(99, 5), backup, log(90, 6), log(0, 0)], 0);
        assert_eq!((plan.chosen, plan.replaces_recovery()), (2, false));
    }

    #[test]
    fn a_second_recovery_from_the_same_backup_is_beyond_the_first_but_does_not_replace_it() {
        let backup = [SourceSummary { is_backup: true, ..log(90, 6) }];
        let first = plan(&backup, 0);
        let second = plan(&backup, 1);
        assert!(second.point.lacks_records_of(follower_of(&first).end));
        assert!(second.point.start.offset > follower_of(&first).end.offset);
        assert!(second.margins.epochs > first.margins.epochs);
        assert!(second.margins.producer_ids > first.margins.producer_ids);
    }

    #[test]
    fn recoveries_from_a_backup_of_a_young_recovery_differ_too() {
        let backup = [SourceSummary { is_backup: true, ..follower_of(&plan(&[log(90, 5)], 0)) }];
        let after = |seconds: i64| LogContinuation::new(&backup, WallTime(NOW.0 + seconds * 1_000));
        assert!(after(20).unwrap().margins.producer_ids > after(10).unwrap().margins.producer_ids);
    }

    #[test]
    fn a_missed_log_replaces_a_recovery_only_during_its_first_day() {
        let first = plan(&[log(90, 5)], 0);
        let sources = [follower_of(&first), log(95, 5), log(90, 5)];

        let second = plan(&sources, 0);
        assert_eq!((second.chosen, second.replaced), (1, Some(0)));
        assert!(second.point.is_after(sources[0].end));
        assert!(!second.point.lacks_records_of(sources[0].end));
        assert!(second.point.lacks_records_of(OffsetAndEpoch::new(96, 6)));

        let late = plan(&sources, 25);
        assert_eq!((late.chosen, late.replaces_recovery()), (0, false));
        assert_eq!(late.snapshot_header(None).recoveries, [first.point, late.point]);
    }

    #[test]
    fn a_follower_that_no_source_covers_is_refused_until_it_is_a_source() {
        let first = plan(&[log(90, 5)], 0);
        let follower = follower_of(&first);
        let lagging = SourceSummary { end: first.point.start, ..follower.clone() };
        let refused = SourceSummary { quorum_epoch: first.point.start.epoch, ..log(95, 5) };

        for sources in [vec![refused.clone()], vec![refused, lagging]] {
            let second = plan(&sources, 0);
            assert!(second.point.lacks_records_of(follower.end));

            let third = plan(&[follower_of(&second), follower.clone()], 0);
            assert_eq!((third.chosen, third.replaced), (0, Some(1)));
            assert_eq!(third.replaced_points, std::slice::from_ref(&first.point));
            let points = third.snapshot_header(None).recoveries;
            assert!(points.iter().all(|point| !point.lacks_records_of(follower.end)));
        }
    }

    #[test]
    fn a_log_that_was_recovered_long_ago_replaces_a_recovery_from_a_forgotten_directory() {
        let follower = follower_of(&plan(&[log(90, 5)], 0));
        let mistake = plan(&[log(95, 5)], 1_000);
        let repair = plan(&[follower_of(&mistake), follower], 1_000);
        assert_eq!((repair.chosen, repair.replaced), (1, Some(0)));
        assert_eq!(repair.replaced_points, [mistake.point]);
    }

    #[test]
    fn the_larger_epoch_of_old_controllers_does_not_make_their_log_the_newest() {
        let follower = follower_of(&plan(&[log(90, 5)], 0));
        let old = log(500, follower.end.epoch.0 + 9);
        assert_eq!(plan(&[old, follower], 1_000).chosen, 1);
    }

    #[test]
    fn a_third_recovery_replaces_both_earlier_ones() {
        let first = plan(&[log(90, 5)], 0);
        let second = plan(&[follower_of(&first), log(95, 5)], 0);
        let third = plan(&[follower_of(&first), follower_of(&second), log(97, 5)], 0);

        assert_eq!((third.chosen, third.replaced), (2, Some(1)));
        for earlier in [first, second] {
            assert!(!third.point.lacks_records_of(follower_of(&earlier).end));
        }
    }

    #[test]
    fn sources_without_records_or_with_implausible_numbers_are_refused() {
        let error =
            |sources: &[SourceSummary], now| LogContinuation::new(sources, now).unwrap_err();
        assert!(matches!(error(&[], NOW), ContinuationError::NoRecords));
        assert!(matches!(error(&[log(0, 0)], NOW), ContinuationError::NoRecords));
        assert!(matches!(error(&[log(1, i32::MAX)], NOW), ContinuationError::OutOfRange { .. }));
        assert!(matches!(error(&[log(i64::MAX, 1)], NOW), ContinuationError::OutOfRange { .. }));
        assert!(matches!(
            error(&[log(1, 1)], WallTime(i64::MAX)),
            ContinuationError::OutOfRange { .. }
        ));
    }
}
