//! Determines the state of a log directory, and the repairs that it needs. Changes no file.
//!
//! 1. List the directory and find the latest valid snapshot.
//! 2. Read the segments in order. A gap or a corrupt batch is repaired if a crash can have caused
//!    it:
//!    - an interrupted deletion, if a snapshot covers everything before the next segment;
//!    - an interrupted truncation, if the missing segment was renamed to `.deleted`;
//!    - a torn write, if no valid batch comes after it.
//!
//!    Other damage is repaired if the snapshot covers everything before the next valid batch. The
//!    log then starts with that batch. Everything else is an error.
//! 3. If the latest snapshot is ahead of the log, clear the log. If the log does not start at 0, a
//!    snapshot must reach its start.
//! 4. Read `quorum-state`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::batch::{BatchError, BatchView};
use quorate_protocol::snapshot::SnapshotHeader;
use quorate_types::{ControlRecord, Epoch, EpochHistory, Offset, OffsetAndEpoch};

use super::leader_epochs::EpochStarts;
use super::scan::{ScanResult, find_batch_after_damage, find_valid_batch, scan_batches};
use super::sparse_index::SparseIndex;
use super::vote_marker;
use crate::error::{IoContext, StorageError};
use crate::file_names::{self, LogFileKind};
use crate::recovered_state::{RecoveredState, RecoveredVote, RepairNote};
use crate::snapshot_file::{SnapshotInfo, is_invalid_snapshot, validate_snapshot};
use crate::vfs::{OpenMode, Vfs, VfsFile};

/// The extension of a segment that a repair has not written completely.
pub(super) const TEMPORARY_SEGMENT_EXTENSION: &str = "log.tmp";

/// A segment after the repairs.
#[derive(Debug)]
pub(crate) struct ScannedSegment {
    pub(crate) base: Offset,
    pub(crate) size: u64,
    pub(crate) index: SparseIndex,
}

/// A step of a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RepairAction {
    Remove(PathBuf),
    Truncate(PathBuf, u64),
    Create(PathBuf),
    /// Atomically creates the file `to` with the bytes of `from` that start at `position`.
    CopyTail {
        from: PathBuf,
        position: u64,
        to: PathBuf,
    },
}

/// The state of a log directory, and the repairs that lead to it.
#[derive(Debug)]
pub(crate) struct LogRepairPlan {
    pub(crate) segments: Vec<ScannedSegment>,
    pub(crate) epochs: EpochStarts,
    pub(crate) recovered: RecoveredState,
    /// In the order in which they have to be performed.
    pub(crate) actions: Vec<RepairAction>,
}

/// Reads the metadata log of a log directory and plans its repair.
pub(crate) fn plan_recovery(vfs: &dyn Vfs, log_dir: &Path) -> Result<LogRepairPlan, StorageError> {
    let dir = &log_dir.join(file_names::METADATA_PARTITION_DIR);
    let mut recovery = Recovery {
        vfs,
        log_dir,
        partition_dir: dir,
        entries: PartitionDirEntries::read(vfs, dir)?,
        snapshot: None,
        segments: Vec::new(),
        epochs: EpochStarts::default(),
        history: EpochHistory::default(),
        control_records: Vec::new(),
        end: None,
        repair_notes: Vec::new(),
        repair_actions: Vec::new(),
    };

    recovery.find_latest_snapshot()?;
    recovery.forget_scanned_batches();
    recovery.read_segments()?;
    recovery.clear_log_behind_snapshot();
    recovery.ensure_segment()?;
    recovery.check_snapshot_reaches_start()?;
    recovery.remove_obsolete_files();
    recovery.finish_plan()
}

/// The relevant files of the log's directory.
#[derive(Debug, Default)]
struct PartitionDirEntries {
    segments: BTreeSet<Offset>,
    deleted_segments: BTreeSet<Offset>,
    /// The offsets of producer snapshots, which are written at the log's end.
    producer_snapshots: BTreeSet<Offset>,
    snapshots: BTreeSet<OffsetAndEpoch>,
    temporary_files: Vec<String>,
    has_quorum_state: bool,
}

impl PartitionDirEntries {
    fn read(vfs: &dyn Vfs, dir: &Path) -> Result<PartitionDirEntries, StorageError> {
        let mut result = PartitionDirEntries::default();
        let entries = match vfs.list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(result),
            entries => entries.context("list", dir)?,
        };

        for entry in entries.into_iter().filter(|entry| !entry.is_dir) {
            match file_names::parse_file_name(&entry.name) {
                Some(LogFileKind::Segment(base)) => {
                    result.segments.insert(base);
                }
                Some(LogFileKind::DeletedSegment(base)) => {
                    result.deleted_segments.insert(base);
                    result.temporary_files.push(entry.name);
                }
                Some(LogFileKind::Snapshot(id)) => {
                    result.snapshots.insert(id);
                }
                Some(LogFileKind::Temporary) => result.temporary_files.push(entry.name),
                Some(LogFileKind::Derived(at)) => {
                    if entry.name.ends_with(".snapshot") {
                        result.producer_snapshots.insert(at);
                    }
                }
                None => result.has_quorum_state |= entry.name == file_names::QUORUM_STATE,
            }
        }
        Ok(result)
    }
}

/// Where the batches of a segment are before the repairs.
#[derive(Debug, Clone, Copy)]
struct SegmentSource {
    /// The first offset of the segment.
    base: Offset,
    /// The base offset in the name of the file.
    file_base: Offset,
    /// The position of the segment's first batch in that file.
    start: u64,
}

impl SegmentSource {
    fn whole_file(base: Offset) -> SegmentSource {
        SegmentSource { base, file_base: base, start: 0 }
    }
}

struct Recovery<'a> {
    vfs: &'a dyn Vfs,
    log_dir: &'a Path,
    partition_dir: &'a Path,
    entries: PartitionDirEntries,
    /// The latest valid snapshot.
    snapshot: Option<(OffsetAndEpoch, SnapshotHeader)>,
    segments: Vec<ScannedSegment>,
    epochs: EpochStarts,
    history: EpochHistory,
    control_records: Vec<(Offset, ControlRecord)>,
    /// The end of the log so far and its last epoch; `None` before the first segment.
    end: Option<OffsetAndEpoch>,
    repair_notes: Vec<RepairNote>,
    repair_actions: Vec<RepairAction>,
}

impl Recovery<'_> {
    fn find_latest_snapshot(&mut self) -> Result<(), StorageError> {
        while let Some(id) = self.entries.snapshots.last().copied() {
            let path = self.partition_dir.join(file_names::snapshot_file_name(id));
            match validate_snapshot(self.vfs, &path, id) {
                Ok(header) => {
                    self.snapshot = Some((id, header));
                    break;
                }
                // An earlier snapshot will do if it reaches the log's start, which is checked
                // later.
                Err(error) if is_invalid_snapshot(&error) => {
                    let problem = match error {
                        StorageError::InvalidSnapshot { error, .. } => error.to_string(),
                        StorageError::IncompleteSnapshot { .. } => "it has no footer".to_owned(),
                        other => other.to_string(),
                    };
                    self.repair_notes.push(RepairNote::InvalidSnapshot { path, problem });
                    self.entries.snapshots.remove(&id);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns to what the latest snapshot alone says about the log.
    fn forget_scanned_batches(&mut self) {
        self.epochs = EpochStarts::default();
        self.control_records.clear();

        self.history = match &self.snapshot {
            Some((_, header)) => EpochHistory::of_snapshot(&header.epochs, &header.recoveries),
            None => EpochHistory::default(),
        };
    }

    fn read_segments(&mut self) -> Result<(), StorageError> {
        let bases: Vec<Offset> = self.entries.segments.iter().copied().collect();
        for (index, base) in bases.iter().copied().enumerate() {
            if !self.repair_gap_before(base)? {
                self.remove_segments_from_end(&bases[index..]);
                return Ok(());
            }

            let mut source = SegmentSource::whole_file(base);
            let mut scanned = self.read_segment(source)?;

            // Damage before the snapshot costs nothing. Whole segments are dropped if that is
            // enough, because the rest of a segment must be copied.
            let later = &bases[index + 1..];
            if let Some(error) = &scanned.error {
                if later
                    .first()
                    .is_some_and(|next| self.remove_covered_segments(*next, base, error))
                {
                    continue;
                }
                if let Some(tail) = self.find_tail_after_covered_damage(base, &scanned)? {
                    self.start_log_with_tail(tail, error);
                    source = tail;
                    scanned = self.read_segment(source)?;
                }
            }

            if let Some(error) = scanned.error {
                let end = scanned.end.offset;
                return self.repair_torn_tail(source, scanned.position, end, error, later);
            }
        }
        Ok(())
    }

    /// Whether the segment at `base` belongs to the log. If not, this and all later segments remain
    /// from an interrupted truncation.
    fn repair_gap_before(&mut self, base: Offset) -> Result<bool, StorageError> {
        let Some(OffsetAndEpoch { offset: end, .. }) = self.end else {
            self.end = Some(OffsetAndEpoch { offset: base, epoch: Epoch(0) });
            return Ok(true);
        };
        if end == base {
            return Ok(true);
        }

        let expected = end.0;
        let found = base.0;
        let gap = BatchError::Gap { expected, found };
        if self.remove_covered_segments(base, base, &gap) {
            return Ok(true);
        }

        // Kafka truncates by renaming segments to `.deleted`. Such a segment at the gap shows that
        // the later ones were about to follow.
        if self.entries.deleted_segments.contains(&end) && end < base {
            return Ok(false);
        }
        Err(StorageError::Gap { path: self.segment_path(base), expected, found })
    }

    /// Removes all segments before `base` if a snapshot covers them. The reason is an error in the
    /// segment at `damaged`.
    fn remove_covered_segments(
        &mut self,
        base: Offset,
        damaged: Offset,
        found: &BatchError,
    ) -> bool {
        let Some((snapshot, _)) = self.snapshot else {
            return false;
        };
        if snapshot.offset < base {
            return false;
        }

        self.repair_notes.push(RepairNote::DamageBeforeSnapshot {
            path: self.segment_path(damaged),
            found: found.clone(),
            snapshot,
            first: self.segment_path(base),
        });

        for segment in std::mem::take(&mut self.segments) {
            let path = self.segment_path(segment.base);
            self.repair_actions.push(RepairAction::Remove(path.clone()));
            self.repair_notes.push(RepairNote::CoveredSegment { path, snapshot });
        }

        self.forget_scanned_batches();
        self.end = Some(OffsetAndEpoch { offset: base, epoch: Epoch(0) });
        true
    }

    /// Finds the batches after the last damage that the snapshot covers, in the segment whose scan
    /// has failed. Returns `None` if that first damage is not covered.
    fn find_tail_after_covered_damage(
        &self,
        file_base: Offset,
        failed: &ScanResult,
    ) -> Result<Option<SegmentSource>, StorageError> {
        let Some((snapshot, _)) = self.snapshot else {
            return Ok(None);
        };
        let path = self.segment_path(file_base);
        let file = self.open_file(&path)?;
        let len = file.len().context("read", &path)?;

        let mut tail = None;
        let mut scanned = failed.clone();
        while scanned.error.is_some() {
            let next = find_batch_after_damage(&*file, len, &scanned, snapshot);
            let Some((start, base)) = next.context("read", &path)? else { break };

            // The new segment needs a name of its own, and each turn must make progress.
            let previous = tail.unwrap_or(SegmentSource::whole_file(file_base));
            if base > snapshot.offset || base <= previous.base {
                break;
            }

            tail = Some(SegmentSource { base, file_base, start });
            let end = OffsetAndEpoch { offset: base, epoch: Epoch(0) };
            scanned = scan_batches(&*file, start, len, end, |_, _| io::Result::Ok(()))
                .context("read", &path)?;
        }
        Ok(tail)
    }

    /// Replaces all segments so far by a copy of the intact tail of the last one.
    fn start_log_with_tail(&mut self, tail: SegmentSource, found: &BatchError) {
        // The tail may hold acknowledged records, so its copy is durable before anything is
        // removed. After a crash in between, the next start finds a covered segment before that
        // copy.
        self.repair_actions.push(RepairAction::CopyTail {
            from: self.segment_path(tail.file_base),
            position: tail.start,
            to: self.segment_path(tail.base),
        });
        self.remove_covered_segments(tail.base, tail.file_base, found);

        // The copy reuses the temporary file of an interrupted attempt.
        let reused = file_names::segment_file_name(tail.base, TEMPORARY_SEGMENT_EXTENSION);
        self.entries.temporary_files.retain(|name| *name != reused);
    }

    /// The position in the result is one in the file.
    fn read_segment(&mut self, source: SegmentSource) -> Result<ScanResult, StorageError> {
        let SegmentSource { base, file_base, start } = source;
        let path = self.segment_path(file_base);
        let file = self.open_file(&path)?;
        let len = file.len().context("read", &path)?;

        let mut index = SparseIndex::default();
        let previous = self.end.unwrap_or(OffsetAndEpoch { offset: base, epoch: Epoch(0) });
        let scanned = scan_batches(&*file, start, len, previous, |position, batch| {
            index.add_batch(base, batch.header(), position - start);
            self.epochs.add_epoch(batch.epoch(), batch.base_offset());
            batch.add_to_history(&mut self.history);
            add_control_records(&mut self.control_records, batch)
                .map_err(|error| ScanError::Batch { position, error })
        })
        .map_err(|error| error.with_path(&path))?;

        self.end = Some(scanned.end);
        self.segments.push(ScannedSegment { base, size: scanned.position - start, index });
        Ok(scanned)
    }

    /// Ends the log at `position` of a segment's file, where there is no valid batch, if that can
    /// be a torn write.
    fn repair_torn_tail(
        &mut self,
        source: SegmentSource,
        position: u64,
        end: Offset,
        error: BatchError,
        later: &[Offset],
    ) -> Result<(), StorageError> {
        let path = self.segment_path(source.file_base);
        let file = self.open_file(&path)?;
        let len = file.len().context("read", &path)?;

        // A crash tears only the unsynced end of the log. Valid data after the damage may have been
        // acknowledged, and dropping it could lose committed records.
        // A batch with a wrong offset counts as such data, unless the snapshot has its records.
        let is_covered = self.snapshot.as_ref().is_some_and(|(id, _)| end < id.offset);
        let from = if is_covered { position + 1 } else { position };
        let next_valid = find_valid_batch(&*file, from, len, end).context("read", &path)?;
        let mut is_followed = next_valid.is_some();
        for base in later {
            if is_followed {
                break;
            }
            let later_path = self.segment_path(*base);
            is_followed = self.open_file(&later_path)?.len().context("read", &later_path)? > 0;
        }
        if is_followed {
            let intact_end = self.snapshot.as_ref().map_or(end, |(id, _)| end.max(id.offset)).0;
            return Err(StorageError::CorruptLog { path, position, error, next_valid, intact_end });
        }

        self.remove_segments_from_end(later);
        let segment = self.segment_path(source.base);
        self.repair_actions.push(RepairAction::Truncate(segment, position - source.start));
        self.repair_notes.push(RepairNote::TornTail {
            path,
            position,
            bytes: len - position,
            found: error,
        });
        Ok(())
    }

    /// Removes segments from the end, so a crash leaves no gap.
    fn remove_segments_from_end(&mut self, bases: &[Offset]) {
        for base in bases.iter().rev() {
            let path = self.segment_path(*base);
            self.repair_notes.push(RepairNote::TruncatedSegment { path: path.clone() });
            self.repair_actions.push(RepairAction::Remove(path));
        }
    }

    /// Clears the log if the latest snapshot is ahead of it. A crash causes this after a snapshot
    /// was installed and before all segments were removed.
    fn clear_log_behind_snapshot(&mut self) {
        let Some((snapshot, _)) = self.snapshot else {
            return;
        };

        let end = self.end.unwrap_or_default().offset;
        let last = OffsetAndEpoch { offset: end, epoch: self.epochs.last().unwrap_or_default() };
        let is_at_snapshot = self.epochs.last().is_none() && end == snapshot.offset;

        // The replaced log can have the larger epoch, if a deposed leader has written its end.
        let is_ahead = snapshot > last || (snapshot.offset >= end && snapshot != last);
        if is_at_snapshot || !is_ahead {
            return;
        }

        for segment in std::mem::take(&mut self.segments) {
            self.repair_actions.push(RepairAction::Remove(self.segment_path(segment.base)));
        }
        if self.entries.segments.is_empty() {
            self.repair_notes.push(RepairNote::NoSegments { snapshot });
        } else {
            self.repair_notes.push(RepairNote::ClearedLog { snapshot, end });
        }

        self.forget_scanned_batches();
        self.end = Some(snapshot);
    }

    /// Creates a segment if there is none. The first segment is durable before `quorum-state` is
    /// written, so it is an error if only the latter exists.
    fn ensure_segment(&mut self) -> Result<(), StorageError> {
        let is_replaced = self.end.is_some_and(|end| end.offset > Offset::ZERO);
        if self.entries.segments.is_empty() && self.entries.has_quorum_state && !is_replaced {
            return Err(StorageError::MissingLog { dir: self.partition_dir.to_path_buf() });
        }

        if self.segments.is_empty() {
            let base = self.end.unwrap_or_default().offset;
            self.segments.push(ScannedSegment { base, size: 0, index: SparseIndex::default() });
            let path = self.segment_path(base);
            self.repair_actions.retain(|action| *action != RepairAction::Remove(path.clone()));
            self.repair_actions.push(RepairAction::Create(path));
        }
        Ok(())
    }

    /// Checks that a snapshot has the records before the log's start. Without them the node would
    /// apply the log to an incomplete state.
    fn check_snapshot_reaches_start(&mut self) -> Result<(), StorageError> {
        let start = self.log_start();
        let latest = self.snapshot.as_ref().map(|(id, _)| *id);
        if start > Offset::ZERO && latest.is_none_or(|id| id.offset < start) {
            return Err(StorageError::MissingSnapshot {
                dir: self.partition_dir.to_path_buf(),
                log_start: start.0,
                latest,
            });
        }
        Ok(())
    }

    fn remove_obsolete_files(&mut self) {
        for name in &self.entries.temporary_files {
            let path = self.partition_dir.join(name);
            self.repair_actions.push(RepairAction::Remove(path.clone()));
            self.repair_notes.push(RepairNote::TemporaryFile { path });
        }

        // A producer snapshot is written at the log's end, so one beyond it is evidence of lost
        // records.
        let start = self.log_start();
        let end = self.log_end();
        let is_reported =
            self.repair_notes.iter().any(|note| matches!(note, RepairNote::NoSegments { .. }));
        for previous_end in self.entries.producer_snapshots.iter().copied().filter(|at| *at > end) {
            let path =
                self.partition_dir.join(file_names::segment_file_name(previous_end, "snapshot"));
            self.repair_actions.push(RepairAction::Remove(path.clone()));
            if !is_reported {
                self.repair_notes.push(RepairNote::LostTail { path, end, previous_end });
            }
        }

        // The records between such a snapshot and the log's start are gone, so nobody can continue
        // from it.
        for id in self.entries.snapshots.clone() {
            if id.offset < start {
                let path = self.partition_dir.join(file_names::snapshot_file_name(id));
                self.repair_actions.push(RepairAction::Remove(path.clone()));
                self.repair_notes.push(RepairNote::OldSnapshot { path });
                self.entries.snapshots.remove(&id);
            }
        }
    }

    fn finish_plan(mut self) -> Result<LogRepairPlan, StorageError> {
        let mut snapshots = Vec::new();
        for id in &self.entries.snapshots {
            let path = self.partition_dir.join(file_names::snapshot_file_name(*id));
            let size = self.open_file(&path)?.len().context("read", &path)?;
            snapshots.push(SnapshotInfo { id: *id, size });
        }

        let start = self.log_start();
        let end = self.log_end();
        let mut recovered = RecoveredState {
            log_start: start,
            end,
            epochs: self.epochs.to_vec(),
            history: self.history.clone(),
            control: self.current_control_records(),
            snapshots,
            vote: RecoveredVote::NeverVoted,
            notes: std::mem::take(&mut self.repair_notes),
        };

        let epoch = recovered.last_epoch();
        recovered.vote = vote_marker::read_vote(self.vfs, self.log_dir, end, epoch)?;
        Ok(LogRepairPlan {
            segments: self.segments,
            epochs: self.epochs,
            recovered,
            actions: self.repair_actions,
        })
    }

    /// The voters and `kraft.version` of the latest snapshot, followed by their changes in the log
    /// after it.
    fn current_control_records(&self) -> Vec<(Offset, ControlRecord)> {
        let mut control = Vec::new();
        let mut start = Offset(i64::MIN);
        if let Some((id, header)) = &self.snapshot {
            start = id.offset;
            if let Some((version, voters)) = &header.quorum {
                let at = id.offset - 1;
                control.push((at, ControlRecord::KRaftVersion(*version)));
                if !voters.is_empty() {
                    control.push((at, ControlRecord::Voters(voters.clone())));
                }
            }
        }

        control.extend(self.control_records.iter().filter(|(at, _)| *at >= start).cloned());
        control
    }

    fn log_end(&self) -> Offset {
        self.end.map_or_else(|| self.log_start(), |end| end.offset)
    }

    fn log_start(&self) -> Offset {
        self.segments.first().map_or(Offset::ZERO, |first| first.base)
    }

    fn segment_path(&self, base: Offset) -> PathBuf {
        self.partition_dir.join(file_names::segment_file_name(base, "log"))
    }

    fn open_file(&self, path: &Path) -> Result<Arc<dyn VfsFile>, StorageError> {
        self.vfs.open(path, OpenMode::Read).context("open", path)
    }
}

/// Adds the voters and the `kraft.version` of a control batch.
fn add_control_records(
    control: &mut Vec<(Offset, ControlRecord)>,
    batch: &BatchView,
) -> Result<(), BatchError> {
    if !batch.is_control() {
        return Ok(());
    }
    for (index, record) in batch.control_records()?.into_iter().enumerate() {
        if matches!(record, ControlRecord::KRaftVersion(_) | ControlRecord::Voters(_)) {
            control.push((batch.base_offset() + index as i64, record));
        }
    }
    Ok(())
}

/// Why the scan of a segment failed.
enum ScanError {
    Io(io::Error),
    Batch { position: u64, error: BatchError },
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> ScanError {
        ScanError::Io(error)
    }
}

impl ScanError {
    fn with_path(self, path: &Path) -> StorageError {
        match self {
            ScanError::Io(error) => {
                StorageError::Io { operation: "read", path: path.to_path_buf(), error }
            }
            ScanError::Batch { position, error } => {
                StorageError::CorruptBatch { path: path.to_path_buf(), position, error }
            }
        }
    }
}
