//! Searches in a user's [`ReplicaLog`], and the checks of its contract.
//!
//! A log that breaks the contract would spread its mistake to the other replicas. Each check
//! therefore fails with `InvalidData`, which takes this replica offline.

use std::io;

use quorate_types::{LeaderEpoch, Offset};

use super::{EpochEnd, LogEntry, LogPosition, ReplicaLog};

impl<L: ReplicaLog> CheckedLog for L {}

pub(super) trait CheckedLog: ReplicaLog {
    /// The earliest position from which the user's state can be rebuilt.
    fn snapshot_position(&self) -> LogPosition {
        self.checkpoint().unwrap_or_else(|| self.start())
    }

    fn epoch_before(&self, end: Offset) -> Option<LeaderEpoch> {
        let start = self.start();
        if end == start.offset {
            return start.last_epoch;
        }
        if end < start.offset || end > self.end() {
            return None;
        }

        // A compacted log can begin with a gap.
        self.epoch_at(Offset(end.0 - 1)).or(start.last_epoch)
    }

    fn has_position(&self, position: LogPosition) -> bool {
        (self.start().offset..=self.end()).contains(&position.offset)
            && self.epoch_before(position.offset) == position.last_epoch
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> EpochEnd {
        // Epochs never decrease, so a binary search finds the first offset of a later epoch.
        let mut low = self.start().offset.0.max(0);
        let mut high = self.end().0;
        while low < high {
            let middle = low + (high - low) / 2;
            if self.epoch_before(Offset(middle + 1)) <= Some(epoch) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        let end = Offset(low);
        EpochEnd { epoch: self.epoch_before(end).unwrap_or(epoch).min(epoch), end }
    }

    /// The epochs that have entries, and the epoch before the start, newest first.
    fn epoch_ends(&self) -> impl Iterator<Item = EpochEnd> {
        let ending_at = |end| Some(EpochEnd { epoch: self.epoch_before(end)?, end });
        std::iter::successors(ending_at(self.end()), move |later| {
            let end = self.end_of_epoch(LeaderEpoch(later.epoch.0.saturating_sub(1))).end;
            ending_at(end).filter(|earlier| earlier.epoch < later.epoch)
        })
    }

    fn checked_read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        if from >= self.end() || max_bytes == 0 {
            return Ok(Vec::new());
        }

        let entries = self.read(from, max_bytes)?;
        if entries.first().is_none_or(|first| first.end <= from) {
            return invalid_log(format!("has not returned the entry at {from}"));
        }

        let mut next = from;
        for entry in &entries {
            if entry.offset > next && !self.accepts_gaps() {
                return invalid_log(format!(
                    "lacks the offsets from {next} to {}; a log that removes entries must move its start",
                    entry.offset
                ));
            }
            next = entry.end;
        }
        Ok(entries)
    }

    /// Rounds an offset inside a batch down to the start of that batch.
    fn entry_boundary(&self, offset: Offset) -> io::Result<Offset> {
        Ok(self.checked_read(offset, 1)?.first().map_or(offset, |entry| entry.offset.min(offset)))
    }

    /// The first offset between the snapshot position and `end` whose entry is compacted away.
    fn first_gap_before(&self, end: Offset) -> io::Result<Option<Offset>> {
        let mut next = self.snapshot_position().offset;
        while self.accepts_gaps() && next < end {
            for entry in self.checked_read(next, 1 << 20)? {
                if entry.offset > next && next < end {
                    return Ok(Some(next));
                }
                next = next.max(entry.end);
            }
        }
        Ok(None)
    }

    fn checked_append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        let Some(last) = entries.last() else { return Ok(()) };
        let old_end = self.end();
        let result = self.append(entries);

        let end = self.end();
        match result {
            Ok(()) if end != last.end => {
                invalid_log(format!("ends at {end} after an append up to {}", last.end))
            }
            // The writers would be told that nothing was appended, and followers would copy it.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && end != old_end => {
                invalid_log(format!("has kept a part of an append that it has refused: {error}"))
            }
            result => result,
        }
    }

    fn checked_reset(&mut self, start: LogPosition) -> io::Result<()> {
        self.reset(start)?;
        if self.start() != start || self.end() != start.offset {
            return invalid_log(format!(
                "starts at {} and ends at {} after a reset to {start}",
                self.start(),
                self.end()
            ));
        }
        Ok(())
    }

    /// Checks the order of the start, the checkpoint, the high watermark and the end.
    fn check_bounds(&self, high_watermark: Offset) -> io::Result<()> {
        let start = self.start();
        let end = self.end();
        let snapshot = self.snapshot_position();

        if !start.is_valid() {
            return invalid_log(format!(
                "starts at {start}; exactly offset 0 has no epoch before it"
            ));
        }
        if end < start.offset || end < high_watermark {
            return invalid_log(format!(
                "ends at {end}, before its start at {start} or the high watermark {high_watermark}"
            ));
        }
        if !self.has_position(snapshot) {
            return invalid_log(format!(
                "runs from {start} to {end}, and does not contain its checkpoint at {snapshot}; if \
                 another replica is in sync, delete this replica's files and restart the broker"
            ));
        }
        if snapshot.offset > high_watermark {
            return invalid_log(format!(
                "has its start or checkpoint at {snapshot}, after the high watermark {high_watermark}"
            ));
        }
        Ok(())
    }

    /// Runs `change`, which may remove old entries, and checks what replication needs of the rest.
    fn checked_change(
        &mut self,
        high_watermark: Offset,
        change: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        let old_start = self.start();
        let old_end = self.end();
        let epochs = Vec::from_iter(self.epoch_ends());

        let result = change(self);
        if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::ResourceBusy) {
            return result;
        }

        self.check_bounds(high_watermark)?;
        let start = self.start();
        let epoch = epochs.iter().rfind(|epoch| epoch.end >= start.offset).map(|end| end.epoch);
        let is_trimmed = start.offset > old_start.offset && start.last_epoch == epoch;
        if self.end() != old_end || (start != old_start && !is_trimmed) {
            return invalid_log(format!(
                "ran from {old_start} to {old_end}, and now runs from {start} to {}; it must keep \
                 its end, and know the epoch before its start",
                self.end()
            ));
        }

        self.checked_read(start.offset, 1)?;
        result
    }
}

pub(super) fn invalid_log<T>(text: String) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("its log {text}")))
}
