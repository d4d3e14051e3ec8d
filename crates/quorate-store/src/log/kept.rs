//! Keeps the bytes that a log cuts for a while, in case they were the last copy of an entry.
//!
//! The files go when the replica is in sync and has all that they had, or after a week, or
//! when their room is needed while the ISR has its minimum. They also expire with the
//! [retention](crate::retention).

use std::io;
use std::sync::atomic::Ordering;

use quorate_broker::replicas::LogPosition;
use quorate_types::WallTime;

use super::scan::Scan;
use super::{LogFile, Proof, SegmentLog};

impl SegmentLog {
    /// Precedes the keeping of bytes, which are needless once the log contains `until` again. With
    /// the default position, no log makes them needless.
    pub(super) fn note_kept_files(&mut self, until: LogPosition) {
        self.cut_count += 1;
        self.sizes.must_free_room.store(false, Ordering::Relaxed);
        let has_earlier = !self.files.kept().is_empty() && self.watermark.get().kept_until != until;
        self.watermark.update(|watermark| {
            watermark.kept_since = None;
            watermark.kept_until = if has_earlier { LogPosition::default() } else { until };
        });
    }

    /// How often this process has kept bytes of the log.
    pub(crate) fn cut_count(&self) -> u64 {
        self.cut_count
    }

    /// Keeps the bytes of a segment after a scan, so that they may be cut.
    pub(super) fn keep_bytes(&mut self, scan: &Scan, until: LogPosition) -> io::Result<Proof> {
        self.note_kept_files(until);
        self.files.keep_bytes(scan.number, scan.bytes)
    }

    /// Returns whether the partition has kept or quarantined files here, or a loss. Their age
    /// begins with the first time that is known after the last of them.
    pub(crate) fn update_age_of_kept_files(&mut self, now: Option<WallTime>) -> bool {
        if std::mem::take(&mut self.files.has_new_stray) {
            self.note_kept_files(self.watermark.get().kept_until);
        }
        let files = &self.files;
        let has_files = !files.kept().is_empty() || files.has_losses() || !files.strays.is_empty();
        let since = self.watermark.get().kept_since.or(now).filter(|_| has_files);
        if since != self.watermark.get().kept_since {
            self.watermark.update(|watermark| watermark.kept_since = since);
        }
        has_files
    }

    /// Counts the kept files, and the rest of a log that is only a prefix.
    pub(crate) fn measure_other_files(&mut self) -> io::Result<()> {
        let mut files = self.files.kept();
        let mut counted = 0;
        if self.rest.is_some() {
            files.extend(self.files.segment_numbers().into_iter().map(LogFile::Segment));
            counted = self.sizes.segment_bytes();
        }

        let bytes: u64 =
            files.into_iter().map(|file| self.files.size(file)).sum::<io::Result<_>>()?;
        self.sizes.other.store(bytes.saturating_sub(counted), Ordering::Relaxed);
        Ok(())
    }
}
