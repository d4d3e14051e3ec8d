//! Makes a log whole again after an operator has given up its damaged entries.
//!
//! 1. The log begins at its first readable header, and is read whole.
//! 2. If a checkpoint covers the first damage, the log begins after that damage instead. So a state
//!    loses nothing.
//! 3. The log is cut at any other damage.
//!
//! All bytes that leave the log are quarantined. A crash only repeats these steps.

use std::cmp::Reverse;
use std::io;

use quorate_broker::replicas::{LogEntry, LogPosition, ReplicaLog};

use super::recovery::Rest;
use super::scan::{BadRecord, Scan};
use super::segments::Depth;
use super::{LogFile, LogFiles, SegmentLog};
use crate::history::LogHistory;
use crate::io_errors::{Refusal, catch_damage};
use crate::unreadable::read_readable;

impl SegmentLog {
    pub(super) fn salvage(&mut self) -> io::Result<()> {
        self.files.remove(LogFile::Summary)?;
        self.files.remove(LogFile::Damaged)?;
        let mut numbers = self.files.segment_numbers();
        if let Some((first, last)) = self.files.range() {
            numbers.retain(|number| (first..=last).contains(number));
        }
        while let Some(&first) = numbers.first()
            && self.confirm_damage(first, |log| Scan::new(&log.files, first))?.is_none()
        {
            self.files.quarantine(LogFile::Segment(numbers.remove(0)), "has a damaged header")?;
        }

        let [first, last] = [numbers.first(), numbers.last()].map(|it| it.copied().unwrap_or(0));
        let mut range = (first, last);
        let bad = loop {
            self.files.replace_ranges(range)?;
            let bad = self.read_up_to_damage(range)?;

            // A copy begins after the stored segments, and one copy is enough.
            let number = self.segments.tail.number;
            match self.confirm_damage(number, SegmentLog::read_checkpoint_history)? {
                Some(saved) if range.0 <= last && self.is_covered_by(&saved) => {
                    range = self.skip_damage(&saved, last)?;
                }
                _ => break bad,
            }
        };

        for number in self.excluded_segments().into_iter().filter(|number| *number < range.0) {
            self.files.quarantine(LogFile::Segment(number), "is left out by the salvage")?;
        }
        let cause = bad.map_or_else(
            || format!("{} exists", self.files.path(LogFile::Salvage).display()),
            |bad| bad.error.to_string(),
        );
        self.rest = Some(Rest { cause, last: range.1, is_mendable: false });
        self.cut_rest()?;

        self.sync()?;
        self.files.quarantine_kept()?;
        self.files.remove(LogFile::Salvage)?;
        self.files.sync_directory()?;
        self.measure_other_files()
    }

    /// `None` only if the damage is still there after the disk has read a segment, because a failed
    /// read looks like damage.
    fn confirm_damage<T>(
        &self,
        number: u64,
        read: impl Fn(&SegmentLog) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let retry = |_| self.files.check_reads(number).and_then(|()| read(self));
        Ok(catch_damage(catch_damage(read(self))?.or_else(retry))?.ok())
    }

    /// Reads until two attempts end at the same entry.
    fn read_up_to_damage(&mut self, range: (u64, u64)) -> io::Result<Option<BadRecord>> {
        let mut earlier_end = None;
        loop {
            let bad = self.read_segments(range, Depth::Entries)?;
            if bad.is_none() || earlier_end.replace(self.end()) == Some(self.end()) {
                return Ok(bad);
            }
            self.files.check_reads(self.segments.tail.number.max(range.0))?;
        }
    }

    /// Verifies the whole checkpoint.
    fn read_checkpoint_history(&self) -> io::Result<LogHistory> {
        let file = self.checkpoint.files.open()?;
        let (history, _, mut state) = file.read(&|| Ok(()))?;
        io::copy(&mut state, &mut io::sink()).map(|_| history)
    }

    /// Whether a checkpoint with this history has the readable prefix, and more of the same log.
    fn is_covered_by(&self, saved: &LogHistory) -> bool {
        saved.end().offset > self.end()
            && saved.epochs.contains(self.history().end())
            && self.watermark.get().committed.agrees_with(&saved.epochs) != Some(false)
    }

    /// Returns a range that begins after the readable prefix, but not after the checkpoint.
    fn skip_damage(&mut self, saved: &LogHistory, last: u64) -> io::Result<(u64, u64)> {
        let damaged = self.segments.tail.number;
        for number in damaged + 1..=last {
            let scan = catch_damage(Scan::new(&self.files, number))?;
            if scan.is_ok_and(|scan| scan.start.offset <= saved.end().offset) {
                return Ok((number, last));
            }
        }

        // Each header has the length of the previous segment, so all later ones are copied too.
        let mut copy = Scan { number: last, history: saved.clone(), ..Scan::default() };
        for number in damaged..=last {
            let mut entries = find_entries(&self.files, number, copy.end())?.into_iter();
            if entries.len() > 0 || (number, copy.number) == (last, last) {
                let history = copy.history.clone();
                let (next, bytes) = copy.encode_next(&self.files, history, |_| entries.next());
                self.files.create_durably(LogFile::Segment(next.number), &bytes)?;
                copy = next;
            }
        }
        Ok((last + 1, copy.number))
    }
}

/// The entries of a damaged segment that continue a log at `end`.
fn find_entries(files: &LogFiles, number: u64, end: LogPosition) -> io::Result<Vec<LogEntry>> {
    let path = files.path(LogFile::Segment(number));
    let Ok(file) = catch_damage(read_readable(&*files.vfs, &path, 0..u64::MAX))? else {
        return Ok(Vec::new());
    };

    // A record has its offset after its length and its checksum.
    let records = file.bytes.array_windows::<16>().zip(0..);
    let candidates = records.filter(|(record, _)| record[8..] == end.offset.0.to_be_bytes());
    files.read(number, |reader| {
        let runs = candidates.map(|(_, position)| {
            reader.seek(position);
            let mut entries = Vec::new();
            while let Ok(entry) = reader.read_entry(entries.last().map_or(end, LogPosition::after))
            {
                entries.push(entry);
            }
            (reader.position, entries)
        });

        // A user's bytes can look like records, but no earlier run reaches as far as the real one.
        let runs = runs.filter(|(_, entries)| !entries.is_empty());
        let (_, entries) = runs.min_by_key(|(position, _)| Reverse(*position)).unwrap_or_default();
        if reader.has_read_error && !file.has_lost_blocks {
            return Err(Refusal::NoReads("a read has failed, so try again".into()).into());
        }
        Ok(entries)
    })
}
