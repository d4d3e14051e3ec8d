//! Keeps the bytes that a log cuts for a while, in case they were the last copy of an entry.
//!
//! The files go when the replica is in sync and has all that they had, or after a week, or
//! when their room is needed while the ISR has its minimum. They also expire with the
//! [retention](crate::retention).

use std::io;
use std::sync::atomic::Ordering;

use quorate_broker::replicas::LogPosition;
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::WallTime;

use super::{LogFile, SegmentLog};
use crate::watermarks::Watermark;

impl SegmentLog {
    /// Precedes the keeping of bytes, which are needless once the log contains `until` again. With
    /// the default position, no log makes them needless.
    pub(super) fn note_kept_files(&mut self, until: LogPosition) {
        self.cut_count += 1;
        self.sizes.must_free_room.store(false, Ordering::Relaxed);
        let has_earlier = self.has_kept_files() && self.watermark.get().kept_until != until;
        self.watermark.update(|watermark| {
            watermark.kept_since = None;
            watermark.kept_until = if has_earlier { LogPosition::default() } else { until };
        });
    }

    /// How often this process has kept bytes of the log.
    pub(crate) fn cut_count(&self) -> u64 {
        self.cut_count
    }

    fn has_kept_files(&self) -> bool {
        !self.files.kept().is_empty()
    }

    /// Whether the partition has kept or quarantined files here, or a loss.
    pub(crate) fn has_other_files(&self) -> bool {
        self.has_kept_files() || self.has_losses() || !self.files.strays.is_empty()
    }

    /// A time at which all those files have existed.
    pub(crate) fn kept_since(&self) -> Option<WallTime> {
        self.watermark.get().kept_since
    }

    /// Only the first call after a cut counts.
    pub(crate) fn begin_age_of_kept_files(&mut self, now: WallTime) {
        self.watermark
            .update(|watermark| watermark.kept_since = watermark.kept_since.or(Some(now)));
    }

    /// Whether kept files exist, and should go.
    pub(crate) fn are_kept_files_needless(&self, is_old: bool) -> bool {
        let Watermark { kept_until, trust, .. } = *self.watermark.get();
        let is_replaced = kept_until != LogPosition::default()
            && trust == LogTrust::Intact
            && self.history().epochs.contains(kept_until);
        let is_needless =
            is_replaced || is_old || self.sizes.must_free_room.load(Ordering::Relaxed);
        is_needless && self.has_kept_files()
    }

    pub(crate) fn delete_kept_files(&mut self, includes_strays: bool) -> io::Result<()> {
        self.files.kept().into_iter().try_for_each(|file| self.files.remove(file))?;
        if includes_strays {
            self.files.remove_strays()?;
        }
        self.measure_other_files()
    }

    /// Counts the kept files, and the rest of a log that is only a prefix.
    pub(super) fn measure_other_files(&mut self) -> io::Result<()> {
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
