//! Mends a log in place, with the entries of other replicas.
//!
//! A *hole* is an entry that the log cannot read. There are two kinds:
//! - **A read finds a hole in an open log.** The log knows all its epochs and writers, so it stays
//!   in use. Only the reads of that entry wait.
//! - **The start finds a hole that hides the end of the log.** The log is only its readable prefix
//!   until the [rest](super::recovery::Rest) is mended or cut.
//!
//! An entry is taken only if the epochs prove that it is the lost one. After a forced election,
//! another entry can have its offset.

use std::io;

use quorate_broker::replicas::{LogEntry, LogPosition, ReplicaLog};
use quorate_types::Offset;

use super::records::stored_bytes;
use super::recovery::Rest;
use super::scan::Scan;
use super::segments::stored_end;
use super::{LogFile, MAX_SEGMENT_BYTES, SegmentLog};
use crate::epochs::Epochs;
use crate::io_errors::{catch_damage, fails_directory, is_damage};

/// The entries that one replica supplies to another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Supply {
    /// The position before the entries.
    pub start: LogPosition,
    pub entries: Vec<LogEntry>,
    /// The supplier's watermark, if its log agrees with it.
    pub committed: Epochs,
}

impl Supply {
    /// The entries that continue a scan up to `limit`, and are known to be those of `own`.
    fn matching(&self, scan: &Scan, own: &Epochs, limit: Offset) -> &[LogEntry] {
        if self.start != scan.end() {
            return &[];
        }

        // One entry with a known epoch proves all earlier ones, and so does a common watermark.
        let is_known = |entry: &&LogEntry| own.epoch_at(entry.offset) == Some(entry.epoch);
        let mut end = self.entries.iter().rfind(is_known).map_or(Offset::ZERO, |entry| entry.end);
        if own.agrees_with(&self.committed) == Some(true) {
            end = end.max(own.end().offset.min(self.committed.end().offset));
        }
        &self.entries[..self.entries.partition_point(|entry| entry.end <= end.min(limit))]
    }
}

impl SegmentLog {
    /// Whether the log has a hole, or a segment that must be searched for one.
    pub(crate) fn is_damaged(&self) -> bool {
        self.rest.is_some() || !self.holes.segments.borrow().is_empty()
    }

    /// Why the log is only a prefix, if it is.
    pub(crate) fn cause_of_rest(&self) -> Option<&str> {
        self.rest.as_ref().map(|rest| &*rest.cause)
    }

    /// The offsets of the entries that other replicas should supply.
    pub(crate) fn holes(&self) -> Vec<Offset> {
        let damaged = self.holes.segments.borrow();
        let at_end = self.rest.as_ref().filter(|rest| rest.is_mendable).map(|_| self.end());
        damaged.values().flatten().map(|scan| scan.end().offset).chain(at_end).collect()
    }

    /// A start reads the last segment only up to a hole, and skips the earlier segments.
    pub(crate) fn end_damaged_segment(&mut self) -> io::Result<()> {
        let tail = self.segments.tail.start.offset..self.end();
        if self.rest.is_none() && self.holes().iter().any(|hole| tail.contains(hole)) {
            self.begin_segment(self.history().clone(), self.segments.first().number)?;

            // An idle log has no further sync that would include its new range.
            self.files.sync_directory()?;
        }
        Ok(())
    }

    /// The error for a hole that this log cannot go on with. It is temporary while the whole disk
    /// cannot read, or such a fault would take all replicas offline.
    pub(crate) fn fail_at(&mut self, hole: Offset, is_hopeless: bool) -> io::Result<()> {
        self.files.check_reads(self.segments.containing(hole).number)?;
        self.holes.hopeless = is_hopeless.then_some(hole);
        let text = format!("no replica supplies its damaged entry at offset {hole}");
        Err(io::Error::new(io::ErrorKind::InvalidData, text))
    }

    /// Cuts a failed log at its hopeless hole, which a start would overlook in a finished segment.
    /// If that is not possible now, the next log finds the hole again.
    pub(crate) fn cut_hopeless_hole(&mut self) -> io::Result<()> {
        let mut scans = self.holes.segments.take().into_values().flatten();
        let Some(scan) = scans.find(|scan| Some(scan.end().offset) == self.holes.hopeless) else {
            return Ok(());
        };

        self.abandon_files();
        let cause = format!("no replica has the damaged entry of {}", self.files.partition);
        self.rest = Some(Rest { cause, last: self.segments.tail.number, is_mendable: false });
        self.segments.end_with(scan);
        self.cut_rest().or_else(|error| if fails_directory(&error) { Err(error) } else { Ok(()) })
    }

    /// Reads each damaged segment on up to its next hole. Headers are mended on the way.
    pub(crate) fn find_holes(&mut self) -> io::Result<()> {
        // A mended header may move the last segment to a new file.
        self.sync()?;
        if self.rest.is_some() {
            self.load(Some(self.segments.tail.clone()))?;
        } else {
            self.files.mirror_first_header(self.segments.first().number)?;
        }

        for number in Vec::from_iter(self.holes.segments.get_mut().keys().copied()) {
            let scan = self.holes.segments.get_mut().insert(number, None).flatten();
            let found = self.find_hole(number, scan);
            if found.as_ref().is_err_and(is_damage) {
                self.files.check_reads(number)?;
            }
            if let Some(scan) = found? {
                self.holes.segments.get_mut().insert(number, Some(scan));
            } else {
                tracing::info!("{} is whole", self.files.path(LogFile::Segment(number)).display());
                self.holes.segments.get_mut().remove(&number);
            }
        }
        Ok(())
    }

    /// Writes a damaged header again while the segments before it exist. Without them, the log
    /// could not be opened.
    pub(super) fn mend_header(&mut self, number: u64) -> io::Result<()> {
        if catch_damage(Scan::new(&self.files, number))?.is_ok() {
            return Ok(());
        }
        if number == self.segments.tail.number {
            self.sync()?;
        }

        // Further damage must not prevent the trim that removes it.
        catch_damage(self.find_hole(number, None)).map(drop)
    }

    fn find_hole(&mut self, number: u64, scan: Option<Scan>) -> io::Result<Option<Scan>> {
        let begin = || Scan::at_or_before(&self.files, self.segments.first().number, number);
        let mut scan = scan.map_or_else(begin, Ok)?;
        while scan.number <= number {
            let end = self.segments.end_of(scan.number);
            if scan.read_until(&mut self.files, Some(end))?.is_some() {
                return Ok(Some(scan));
            }
            if scan.number == self.segments.tail.number {
                break;
            }
            scan = scan.next_segment(&mut self.files)?;
        }
        Ok(None)
    }

    /// Writes the supplied entries into their hole. Returns whether any of them was the lost one.
    pub(crate) fn mend(&mut self, supply: &Supply) -> io::Result<bool> {
        // A mended file may be another one than the file that is open for appends.
        self.sync()?;

        let mut has_mended = false;
        let scans = Vec::from_iter(self.holes.segments.get_mut().values().flatten().cloned());
        for mut scan in scans {
            let end = self.segments.end_of(scan.number);
            let entries = supply.matching(&scan, &self.history().epochs, end);

            // Longer entries would overwrite good ones. A segment from another replica can end
            // elsewhere than this log's.
            let bytes = scan.bytes + entries.iter().map(stored_bytes).sum::<u64>();
            if !entries.is_empty() && bytes <= self.segments.containing(scan.end().offset).bytes {
                scan.write(&mut self.files, entries)?;
                has_mended = true;
            }
        }

        // Once all files of a long log are lost, nothing shows where its segments have ended.
        let has_room = self.segments.tail.bytes < 2 * MAX_SEGMENT_BYTES;
        if let Some(rest) = self.rest.as_ref().filter(|rest| rest.is_mendable && has_room) {
            let end = stored_end(&self.files, self.segments.tail.number, rest.last)?;
            let committed = &self.watermark.get().committed;
            let entries =
                supply.matching(&self.segments.tail, committed, end.unwrap_or(Offset(i64::MAX)));
            if !entries.is_empty() {
                self.remove_summary()?;
                self.segments.tail.write(&mut self.files, entries)?;
                has_mended = true;
            }
        }
        Ok(has_mended)
    }

    /// About `max_bytes` of entries for another replica, which are none if this log never had or no
    /// longer has `from`. The result is `None` if the log cannot tell because of its own damage.
    pub(crate) fn supply(&self, from: Offset, max_bytes: usize) -> io::Result<Option<Supply>> {
        if self.rest.is_some() && from >= self.end() {
            return Ok(None);
        }
        if from < self.start().offset || from >= self.end() {
            return Ok(Some(Supply::default()));
        }

        let is_consistent = self.rest.as_ref().is_none_or(|rest| rest.is_mendable);
        let committed = is_consistent.then_some(&self.watermark.get().committed);
        Ok(Some(Supply {
            start: LogPosition { offset: from, last_epoch: self.epoch_at(from - 1) },
            entries: self.read(from, max_bytes)?,
            committed: committed.cloned().unwrap_or_default(),
        }))
    }

    /// Reads about `max_bytes` from the device, to find damage. Returns where to continue, and how
    /// many bytes were read.
    pub(crate) fn scrub(&self, from: Offset, max_bytes: usize) -> io::Result<(Offset, usize)> {
        let mut from = from.max(self.start().offset);
        let mut bytes = 0;
        while !self.has_in_memory(from) && bytes < max_bytes {
            let segment = self.segments.containing(from);
            let mut entries = Vec::new();
            self.files.drop_cache(LogFile::Segment(segment.number));
            let mut result = self.read_segment(from, max_bytes - bytes, &mut entries);
            if from == segment.start.offset {
                result = result.and_then(|()| self.read_history_before(segment).map(drop));
            }

            bytes += entries.iter().map(|entry| 64 + entry.data.len()).sum::<usize>();
            from = entries.last().map_or(from, |last| last.end);
            if let Err(damage) = catch_damage(result)? {
                // The search for the hole reads the rest of this segment.
                self.holes.note(segment.number, damage);
                return Ok((self.segments.end_of(segment.number), bytes));
            }
        }
        Ok((if self.has_in_memory(from) { self.end() } else { from }, bytes))
    }
}
