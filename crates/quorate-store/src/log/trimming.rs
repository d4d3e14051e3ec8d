//! Where a log ends its segments, and which of them a [retention](crate::retention) can remove.
//!
//! With a retention by time, the stamps of a segment's entries lie in one *window*. So a replica
//! that copies old entries expires them at the same times as its leader.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use quorate_broker::replicas::{LogEntry, ReplicaLog};
use quorate_types::{Offset, WallTime};

use super::records::{ENTRY_OVERHEAD, stored_bytes};
use super::scan::Scan;
use super::{LogFile, MAX_SEGMENT_BYTES, Proof, SegmentLog};
use crate::history::LogHistory;
use crate::io_errors::Refusal;
use crate::writers::time_of_write;

/// A segment has an eighth of the log's size, but at least this much. So a lower retention can free
/// most of any log, and the scan after a crash is short.
const MIN_SEGMENT_BYTES: u64 = 1 << 20;

/// The entries of a rewrite are in memory, and the writes of the partition wait for it.
const MAX_REWRITTEN_BYTES: u64 = 8 << 20;
const MAX_REWRITTEN_SEGMENTS: usize = 64;

/// What a topic's retention demands of the segments.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentLimits {
    pub bytes: u64,
    /// The length of a window.
    pub span: Option<Duration>,
}

/// The entries that stay in a rewrite, and the history before them.
#[derive(Debug)]
pub(crate) struct Rewrite {
    history: LogHistory,
    entries: VecDeque<LogEntry>,
    bytes: u64,
}

impl Rewrite {
    pub(crate) fn start(&self) -> Offset {
        self.history.end().offset
    }
}

impl SegmentLog {
    pub(crate) fn set_segment_limits(&mut self, limits: SegmentLimits) {
        self.limits = limits;
    }

    /// Each partition has other boundaries, so that a topic's segments do not all begin at once.
    fn window(&self, time: WallTime) -> Option<i128> {
        let span = self.limits.span?.as_millis().cast_signed();
        let shift = (span * i128::from(self.files.checksum_seed(0))) >> u32::BITS;
        Some((i128::from(time.0) + shift).div_euclid(span))
    }

    /// Whether the next append begins a segment, which takes syncs. `time` is its first stamp.
    pub(crate) fn is_segment_full(&self, time: Option<WallTime>) -> bool {
        self.is_full(&self.segments.tail, time)
    }

    fn is_full(&self, segment: &Scan, time: Option<WallTime>) -> bool {
        let Some(&(_, header_bytes)) = segment.index.first() else {
            return false;
        };
        let by_size = (self.sizes.segment_bytes() / 8).clamp(MIN_SEGMENT_BYTES, MAX_SEGMENT_BYTES);
        let last = segment.history.writers.last_write().map(|(_, time)| time);

        // With many writers the header is large, and must not make up most of the log.
        segment.bytes - header_bytes >= by_size.min(self.limits.bytes).max(header_bytes)
            || last.zip(time).is_some_and(|(last, time)| self.window(last) != self.window(time))
    }

    /// How many of these entries may share a segment, and so one append.
    pub(crate) fn count_in_one_window(&self, entries: &[LogEntry]) -> usize {
        if self.limits.span.is_none() {
            return entries.len();
        }

        // An empty entry has no stamp, and belongs to the window of the log's last write.
        let last = self.history().writers.last_write().map(|(_, time)| time);
        let first = entries.first().and_then(|entry| time_of_write(&entry.data)).or(last);
        let window = first.and_then(|time| self.window(time));
        let fits = |time| self.window(time) == window;
        entries.iter().take_while(|entry| time_of_write(&entry.data).is_none_or(fits)).count()
    }

    /// The latest start up to `limit` that keeps at least `retention_bytes`, if that removes a
    /// segment.
    pub(crate) fn start_for_size(&self, retention_bytes: u64, limit: Offset) -> Option<Offset> {
        let mut kept = self.sizes.segment_bytes();
        let due = self.segments.iter().take_while(|(offsets, bytes)| {
            kept -= bytes;
            kept >= retention_bytes && offsets.end <= limit && !offsets.is_empty()
        });
        due.last().map(|(offsets, _)| offsets.end)
    }

    /// The end and the latest stamp of each segment that has entries, and ends by `limit`.
    pub(crate) fn segment_times(
        &self,
        limit: Offset,
    ) -> impl Iterator<Item = io::Result<(Offset, WallTime)>> {
        let ranges = self.segments.iter().map(|(offsets, _)| offsets);
        ranges.take_while(move |range| !range.is_empty() && range.end <= limit).map(|range| {
            let time_in = |history: &LogHistory| history.writers.latest_time_from(range.start);
            if range.end == self.end() {
                return Ok((range.end, time_in(self.history())));
            }

            let next = self.segments.containing(range.end);
            let history = self.read_history_before(next);
            Ok((range.end, time_in(&history.map_err(|error| self.holes.note(next.number, error))?)))
        })
    }

    /// What stays of the log, if its segments exceed the limits, and the log is small enough
    /// to be written again. Entries before `limit` go if they precede the last `retention_bytes`,
    /// or have stamps up to `cutoff`.
    pub(crate) fn plan_rewrite(
        &mut self,
        retention_bytes: Option<u64>,
        cutoff: Option<WallTime>,
        limit: Offset,
    ) -> io::Result<Option<Rewrite>> {
        let first = self.segments.first();
        if self.start().offset == self.end()
            || self.sizes.segment_bytes() - first.bytes > MAX_REWRITTEN_BYTES
        {
            return Ok(None);
        }

        let has_windows = self.limits.span.is_some() && self.has_segment_with_several_windows()?;
        let excess = self.sizes.segment_bytes().saturating_sub(retention_bytes.unwrap_or(u64::MAX));
        if !has_windows && excess <= self.limits.bytes {
            return Ok(None);
        }

        let history = self.read_first_history()?;
        let mut plan = Rewrite { history, entries: VecDeque::new(), bytes: 0 };
        let mut from = first.start.offset;
        while from < self.end() && plan.bytes <= MAX_REWRITTEN_BYTES {
            for entry in self.read(from, MIN_SEGMENT_BYTES as usize)? {
                from = entry.end;
                plan.bytes += stored_bytes(&entry);
                plan.entries.push_back(entry);
            }

            while let Some(due) = plan.entries.pop_front_if(|entry| {
                let is_excess =
                    retention_bytes.is_some_and(|it| plan.bytes - stored_bytes(entry) >= it);
                let is_old = cutoff.is_some() && time_of_write(&entry.data) <= cutoff;
                entry.end <= limit && (is_excess || is_old)
            }) {
                plan.bytes -= stored_bytes(&due);
                plan.history.apply(&due);
            }
        }

        let has_effect = has_windows || plan.start() > first.start.offset;
        Ok((from == self.end() && has_effect).then_some(plan))
    }

    fn has_segment_with_several_windows(&self) -> io::Result<bool> {
        let mut start = self.start().offset;
        for segment in self.segment_times(self.end()) {
            let (end, latest) = segment?;
            let entries = self.read(std::mem::replace(&mut start, end), 2 * ENTRY_OVERHEAD)?;
            let earliest = entries.iter().find_map(|entry| time_of_write(&entry.data));
            if earliest.is_some_and(|time| self.window(time) != self.window(latest)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Replaces all segments. The new ones count only when the range names them (crash rule 2).
    pub(crate) fn rewrite(&mut self, plan: Rewrite, proof: Proof) -> io::Result<()> {
        self.sync()?;
        self.create_range()?;
        let space = self.files.vfs.space(&self.files.directory).ok().flatten();
        if space.is_some_and(|space| space.available_bytes < plan.bytes) {
            return Err(Refusal::NoRoom("the log lacks room for a rewrite".into()).into());
        }

        let first = self.segments.tail.number + 1;
        let written = self.write_segments(plan).and_then(|segments| {
            self.files.sync_directory()?;
            self.set_range(first, first + segments.len() as u64 - 1)?;
            Ok(segments)
        });
        let mut segments = match written {
            Ok(segments) => segments,
            Err(error) => return self.remove_excluded_segments(Some(proof)).and(Err(error)),
        };

        let tail = segments.pop().expect("a log has a segment");
        assert_eq!(tail.end(), self.segments.tail.end(), "a rewrite changes the end of the log");
        self.segments.finished = segments.iter().map(Scan::segment).collect();
        self.segments.tail = tail;
        self.on_segments_changed();
        self.delete_excluded_segments(proof)
    }

    /// Only the last of the results has its history.
    fn write_segments(&mut self, plan: Rewrite) -> io::Result<Vec<Scan>> {
        let Rewrite { history, mut entries, .. } = plan;
        let mut segments =
            vec![Scan { number: self.segments.tail.number, history, ..Scan::default() }];
        while segments.len() == 1 || !entries.is_empty() {
            let is_last = segments.len() == MAX_REWRITTEN_SEGMENTS;
            let previous = segments.last_mut().expect("the list only grows");
            let history = std::mem::take(&mut previous.history);
            let (scan, bytes) = previous.encode_next(&self.files, history, |scan| {
                entries.pop_front_if(|it| is_last || !self.is_full(scan, time_of_write(&it.data)))
            });
            self.files.create_durably(LogFile::Segment(scan.number), &bytes)?;
            segments.push(scan);
        }
        Ok(segments.split_off(1))
    }
}
