//! Opens a log, and tells the traces of a crash from damage.
//!
//! - After a crash, a bad record in the last segment and beyond the watermark is a torn write, and
//!   the log is cut there. Valid records after it prove nothing, because a power failure reorders
//!   unsynced pages.
//! - Any other bad record, missing file or missing entry is damage. The log then opens as its
//!   readable prefix, and nothing is cut: its [`Rest`] waits to be [mended](super::mending).
//!   [`judge`] has the table.
//! - Earlier segments are read only if their headers or lengths are wrong. Other damage in them is
//!   found later.
//! - If an operator has created the file `salvage`, the log is [salvaged](super::salvage) instead.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use quorate_broker::replicas::{LogPosition, ReplicaLog};
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_types::Offset;

use super::scan::{BadRecord, Scan};
use super::segments::{Depth, Segments};
use super::{CheckpointSlot, LogFile, LogFiles, LogSizes, Proof, SegmentLimits, SegmentLog};
use crate::epochs::Epochs;
use crate::watermarks::WatermarkSlot;

/// The part of a log after its readable prefix. While there is one, the log must not change.
#[derive(Debug)]
pub(super) struct Rest {
    pub cause: String,
    /// The last segment of the range.
    pub last: u64,
    /// Whether another replica's copy of the next entry would help.
    pub is_mendable: bool,
}

/// What the readable prefix lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lack {
    Nothing,
    /// Entries that the watermark identifies.
    Commits,
    /// Its first header, entries of the last clean stop, or the watermark's history.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Whole,
    Torn,
    Damaged { is_mendable: bool },
}

/// `may_be_torn` is `None` without a bad record, and true only for readable bytes of the last
/// segment. A replica that has known of damage does not count as crashed.
///
/// | The prefix lacks | Bad record | Last stop | Verdict |
/// |---|---|---|---|
/// | commits | any | any | damaged, and other replicas can mend it |
/// | something unknown | any | any | damaged |
/// | nothing | none | any | whole |
/// | nothing | may be torn | a crash | torn |
/// | nothing | any other | any | damaged |
fn judge(lack: Lack, may_be_torn: Option<bool>, has_crashed: bool) -> Verdict {
    match (lack, may_be_torn, has_crashed) {
        (Lack::Commits, _, _) => Verdict::Damaged { is_mendable: true },
        (Lack::Nothing, None, _) => Verdict::Whole,
        (Lack::Nothing, Some(true), true) => Verdict::Torn,
        (Lack::Unknown | Lack::Nothing, _, _) => Verdict::Damaged { is_mendable: false },
    }
}

impl SegmentLog {
    /// `files` stays up to date, also after an error. `closed_end` is where the log has ended at a
    /// clean stop, and `None` after a crash.
    pub(crate) fn open(
        files: &mut LogFiles,
        watermark: WatermarkSlot,
        closed_end: Option<Offset>,
    ) -> io::Result<SegmentLog> {
        let sizes = Arc::<LogSizes>::default();
        let mut log = SegmentLog {
            files: files.clone(),
            watermark,
            segments: Segments::default(),
            rest: None,
            holes: Default::default(),
            checkpoint: CheckpointSlot::new(files, sizes.clone()),
            sizes,
            limits: SegmentLimits { bytes: u64::MAX, span: None },
            cut_count: 0,
            lacks_descriptor: Default::default(),
            journal: None,
            unsynced: None,
            recent: VecDeque::new(),
            appended_bytes: 0,
            synced_end: Offset::ZERO,
            // A killed process can leave entries and names that only the page cache has.
            has_unsynced_names: closed_end.is_none(),
            closed_end,
            read_ends: Default::default(),
            next_history: None,
        };

        let result = if files.existing.contains(&LogFile::Salvage) {
            log.salvage()
        } else {
            log.restore_range().and_then(|()| log.load(None))
        };
        let result = result.and_then(|()| log.load_checkpoint());
        files.clone_from(&log.files);
        result.map(|()| log)
    }

    /// Reads the log as far as possible. `known` is an earlier scan of the same files.
    pub(super) fn load(&mut self, known: Option<Scan>) -> io::Result<()> {
        let (first, last) = self.files.range().unwrap_or_default();
        self.files.mirror_first_header(first)?;
        let summary = read_summary(&self.files, last);
        let summarized_end = summary.as_ref().map_or(Offset::ZERO, |summary| summary.end().offset);
        let size = self.files.size(LogFile::Segment(last))?;
        let summary = summary.filter(|summary| known.is_none() && summary.bytes <= size);
        let uses_summary = summary.is_some();
        let mut bad = self.read_segments((first, last), Depth::Headers(known.or(summary)))?;

        // A copy of the directory can bring back the summary of other entries.
        let committed = self.watermark.get().committed.clone();
        let committed_end = committed.end().offset;
        let difference = |log: &Self| {
            committed.first_difference(&log.history().epochs, log.segments.tail.start.offset)
        };
        if uses_summary
            && (bad.is_some() || self.end() < committed_end || difference(self).is_some())
        {
            bad = self.read_segments((first, last), Depth::Headers(None))?;
        }

        // No two histories differ only before a common entry, so the segment has foreign bytes.
        if let Some(offset) = difference(self)
            && committed.agrees_with(&self.history().epochs) == Some(true)
        {
            self.segments.tail = Scan::new(&self.files, self.segments.tail.number)?;
            self.segments.tail.read_until(&mut self.files, Some(offset))?;
            let problem = format!("its entry at offset {offset} is not the committed one");
            bad = Some(
                self.files.damage(LogFile::Segment(self.segments.tail.number), problem).into(),
            );
        }

        let is_contradicted = committed.agrees_with(&self.history().epochs) == Some(false)
            && committed_end > self.start().offset;
        let expected_end =
            committed_end.max(summarized_end).max(self.closed_end.unwrap_or_default());
        let lack = match () {
            () if is_contradicted || self.segments.tail.number < first => Lack::Unknown,
            () if self.end() < committed_end => Lack::Commits,
            () if self.end() < expected_end => Lack::Unknown,
            () => Lack::Nothing,
        };
        let is_marked = self.files.existing.contains(&LogFile::Damaged);
        let has_crashed =
            self.closed_end.is_none() && !is_marked && !self.watermark.get().trust.is_suspect();
        let may_be_torn =
            bad.as_ref().map(|bad| bad.may_be_torn && self.segments.tail.number == last);

        let verdict = judge(lack, may_be_torn, has_crashed);
        self.rest = match verdict {
            Verdict::Whole => None,
            Verdict::Torn => self.cut_last_segment(LogPosition::default()).map(|()| None)?,
            Verdict::Damaged { is_mendable } => {
                let segment = LogFile::Segment(self.segments.tail.number);
                let problem = format!("the log lacks entries before offset {expected_end}");
                let error =
                    bad.map_or_else(|| self.files.damage(segment, problem), |bad| bad.error);
                Some(Rest { cause: error.to_string(), last, is_mendable })
            }
        };

        if is_marked || verdict == (Verdict::Damaged { is_mendable: false }) {
            self.watermark.update_durably(|watermark| watermark.trust = LogTrust::Suspect)?;
            self.files.remove(LogFile::Damaged)?;
        } else if self.rest.is_some() && self.watermark.get().trust == LogTrust::Intact {
            // The watermark says nothing about the last entries, which the fault may have hit too.
            self.watermark.update(|watermark| watermark.trust = LogTrust::Crashed);
        }
        self.finish_loading()
    }

    fn finish_loading(&mut self) -> io::Result<()> {
        let committed_end = self.watermark.end().offset.min(self.end());
        self.synced_end = match self.closed_end {
            Some(_) => self.end(),
            None => committed_end.max(self.segments.tail.start.offset),
        };
        self.on_segments_changed();
        if self.rest.is_none() {
            let range = self.files.range().unwrap_or_default();
            assert_eq!(range.0..=range.1, self.segments.numbers(), "a whole log lacks a segment");
            self.remove_left_over_segments()?;
        } else if self.synced_end < self.end() {
            self.files.sync(LogFile::Segment(self.segments.tail.number))?;
            self.synced_end = self.end();
        }
        self.measure_other_files()
    }

    /// A crash has interrupted a trim or a new segment, but perhaps also a cut that keeps its
    /// bytes.
    fn remove_left_over_segments(&mut self) -> io::Result<()> {
        for run in self.excluded_segments().chunk_by(|number, next| number + 1 == *next) {
            let proof = Proof::left_over(self, run[run.len() - 1])?;
            if proof.is_none() {
                self.note_kept_files(LogPosition::default());
            }
            self.files.sync_directory()?;
            run.iter()
                .try_for_each(|it| self.files.delete_or_keep(LogFile::Segment(*it), proof))?;
        }
        Ok(())
    }

    /// Sets the segments to the readable prefix, and returns what has ended it.
    pub(super) fn read_segments(
        &mut self,
        range: (u64, u64),
        depth: Depth,
    ) -> io::Result<Option<BadRecord>> {
        let (segments, bad) =
            Segments::read(&mut self.files, range, self.watermark.end().offset, depth)?;
        self.segments = segments;
        Ok(bad)
    }

    /// Replaces a range that is missing or ambiguous.
    fn restore_range(&mut self) -> io::Result<()> {
        let first = self.watermark.get().first_segment;
        let last = self.files.segment_numbers().last().copied().unwrap_or_default().max(first);
        if self.files.range().is_some() || (last == 0 && self.files.ranges().is_empty()) {
            return Ok(());
        }

        let path = self.files.path(LogFile::Range(first, last));
        tracing::warn!("{} is missing or has a rival, and is created again", path.display());
        self.files.replace_ranges((first, last))
    }

    /// Gives up the rest, so that the log can grow from its readable prefix. The bytes are kept.
    pub(crate) fn cut_rest(&mut self) -> io::Result<()> {
        let Some(rest) = &self.rest else {
            return Ok(());
        };
        self.files.check_reads(self.segments.tail.number)?;
        self.files.check_reads(rest.last)?;
        let committed = self.watermark.end();
        tracing::warn!("{}; the log is cut at offset {}", rest.cause, self.end());

        // A log that contradicts its watermark does not know where the two have parted.
        let epochs = &self.history().epochs;
        let is_contradicted = self.watermark.get().committed.agrees_with(epochs) == Some(false);
        self.files
            .note_loss(if is_contradicted { self.start().offset } else { self.end() }, committed);

        // The next start would otherwise find a log that agrees with its watermark.
        let first = self.segments.first().number;
        self.watermark.update_durably(|watermark| {
            watermark.trust = LogTrust::Suspect;
            watermark.committed = Epochs::default();
            watermark.first_segment = first;
        })?;
        self.files.remove(LogFile::Summary)?;

        let kept_until = if self.end() < committed.offset { committed } else { Default::default() };
        self.note_kept_files(kept_until);
        for number in self.files.segment_numbers() {
            if number > self.segments.tail.number {
                self.files.delete_or_keep(LogFile::Segment(number), None)?;
            }
        }
        if self.files.range().is_some() {
            self.files.replace_ranges((first, self.segments.tail.number))?;
        }
        self.cut_last_segment(kept_until)?;

        self.rest = None;
        self.finish_loading()
    }

    /// Durably shortens the last segment to its readable records, and keeps the other bytes.
    fn cut_last_segment(&mut self, kept_until: LogPosition) -> io::Result<()> {
        assert!(self.watermark.end().offset <= self.end(), "a log is cut below its watermark");
        let tail = self.segments.tail.clone();
        if self.files.existing.contains(&LogFile::Segment(tail.number)) {
            let proof = self.keep_bytes(&tail, kept_until)?;
            self.files.truncate(tail.number, tail.bytes, proof)?;
        }
        Ok(())
    }
}

/// The state of a segment at the last clean stop, if its summary and its header are readable.
fn read_summary(files: &LogFiles, number: u64) -> Option<Scan> {
    files.existing.get(&LogFile::Summary)?;
    let start = files.read(number, |reader| reader.read_header()).ok()?.start;
    let summary = files.read_file(LogFile::Summary, number + 1, |reader| {
        let header = reader.read_header()?;
        let history = reader.read_history(header.start)?;
        let (index, bytes) = (header.previous_index, header.previous_bytes);
        Ok(Scan { number, start, history, index, bytes })
    });
    summary.ok()
}
