//! The state that the log's writer shares with its readers and its cleaner.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use quorate_types::{Offset, OffsetAndEpoch};

use super::sparse_index::SparseIndex;
use crate::error::{IoContext, StorageError};
use crate::file_names;
use crate::snapshot_file::SnapshotInfo;
use crate::vfs::{Vfs, VfsFile};

/// An open segment.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) base: Offset,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn VfsFile>,
    /// The written bytes, including unsynced ones.
    pub(crate) size: u64,
    pub(crate) index: SparseIndex,
}

impl Segment {
    /// Removes the segment's file and its index files. This is durable once the directory is
    /// synced.
    pub(crate) fn remove_files(&self, vfs: &dyn Vfs) -> Result<(), StorageError> {
        vfs.remove(&self.path).context("remove", &self.path)?;

        for kind in ["index", "timeindex", "snapshot"] {
            let path = self.path.with_file_name(file_names::segment_file_name(self.base, kind));
            if vfs.exists(&path) {
                vfs.remove(&path).context("remove", &path)?;
            }
        }
        Ok(())
    }
}

/// The current state of the log.
#[derive(Debug)]
pub(crate) struct LogState {
    /// At or after the first segment's base.
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// The complete segments, without gaps. The thread that removes one from here deletes its
    /// files.
    pub(crate) older_segments: Vec<Segment>,
    /// The segment that is written to.
    pub(crate) last_segment: Segment,
    /// In ascending order.
    pub(crate) snapshots: Vec<SnapshotInfo>,
}

impl LogState {
    /// The segment that contains `offset`, which must be in the log.
    pub(crate) fn segment_of(&self, offset: Offset) -> &Segment {
        if self.last_segment.base <= offset {
            return &self.last_segment;
        }

        let after = self.older_segments.partition_point(|segment| segment.base <= offset);
        self.older_segments.get(after.saturating_sub(1)).unwrap_or(&self.last_segment)
    }

    /// Removes the snapshots before `id` from the state. The caller deletes their files.
    pub(crate) fn take_snapshots_before(&mut self, id: OffsetAndEpoch) -> Vec<SnapshotInfo> {
        let later = self.snapshots.partition_point(|snapshot| snapshot.id < id);
        self.snapshots.drain(..later).collect()
    }

    /// All segments in ascending order.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.older_segments.iter().chain([&self.last_segment])
    }
}

/// The shared state. It is never locked during I/O.
#[derive(Debug, Clone)]
pub(crate) struct SharedLogState(Arc<RwLock<LogState>>);

impl SharedLogState {
    pub(crate) fn new(state: LogState) -> SharedLogState {
        SharedLogState(Arc::new(RwLock::new(state)))
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, LogState> {
        self.0.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, LogState> {
        self.0.write()
    }
}
