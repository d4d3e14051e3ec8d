//! Keeps the bytes that a log cuts for a while, in case they were the last copy of an entry.
//!
//! The files go when the replica is in sync and has all that they had, or after [`MAX_AGE`], or
//! when their room is needed while the ISR has its minimum.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_broker::replicas::LogPosition;
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::WallTime;

use super::{LogFile, LogFiles, SegmentLog};
use crate::watermarks::Watermark;

const MAX_AGE: Duration = Duration::from_hours(7 * 24);

impl SegmentLog {
    /// Precedes the keeping of bytes, which are needless once the log contains `until` again. With
    /// the default position, no log makes them needless.
    pub(super) fn note_kept_files(&mut self, until: LogPosition) {
        self.sizes.must_free_room.store(false, Ordering::Relaxed);
        let has_earlier = self.has_kept_files() && self.watermark.get().kept_until != until;
        self.watermark.update(|watermark| {
            watermark.kept_since = None;
            watermark.kept_until = if has_earlier { LogPosition::default() } else { until };
        });
    }

    pub(crate) fn has_kept_files(&self) -> bool {
        !self.files.kept().is_empty()
    }

    /// Whether the kept files should go. The first call after a cut starts their age.
    pub(crate) fn are_kept_files_needless(&mut self, now: WallTime) -> bool {
        self.watermark.update(|watermark| {
            watermark.kept_since = Some(watermark.kept_since.map_or(now, |since| since.min(now)));
        });

        let Watermark { kept_since, kept_until, trust, .. } = *self.watermark.get();
        let age = kept_since.map_or(0, |since| now.0.abs_diff(since.0));
        let is_replaced = kept_until != LogPosition::default()
            && trust == LogTrust::Intact
            && self.tail.history.epochs.contains(kept_until);
        is_replaced
            || Duration::from_millis(age) >= MAX_AGE
            || self.sizes.must_free_room.load(Ordering::Relaxed)
    }

    pub(crate) fn delete_kept_files(&mut self) -> io::Result<()> {
        self.files.kept().into_iter().try_for_each(|file| self.files.remove(file))?;
        self.measure_other_files()
    }

    /// Keeps all segments, so that the partition's next log begins empty. Returns the files that
    /// are left, which this log must not use any more.
    pub(crate) fn keep_everything(&mut self) -> io::Result<LogFiles> {
        self.abandon_files();
        self.note_kept_files(self.watermark.get().committed.end());
        self.watermark.update_durably(|watermark| {
            let Watermark { kept_until, .. } = *watermark;
            *watermark = Watermark { kept_until, ..Watermark::default() };
        })?;

        for file in self.files.existing.clone() {
            match file {
                LogFile::Segment(number) => self.files.keep_segment(number)?,
                LogFile::Kept(..) => {}
                _ => self.files.remove(file)?,
            }
        }
        self.files.sync_directory()?;
        Ok(self.files.clone())
    }

    /// Counts the kept files, and the rest of a log that is only a prefix.
    pub(super) fn measure_other_files(&mut self) -> io::Result<()> {
        let mut files = self.files.kept();
        let mut counted = 0;
        if self.rest.is_some() {
            files.extend(self.files.segment_numbers().into_iter().map(LogFile::Segment));
            counted = self.total_bytes();
        }

        let bytes: u64 =
            files.into_iter().map(|file| self.files.size(file)).sum::<io::Result<_>>()?;
        self.sizes.other.store(bytes.saturating_sub(counted), Ordering::Relaxed);
        Ok(())
    }
}
