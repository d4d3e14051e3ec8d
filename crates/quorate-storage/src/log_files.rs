//! Lists the files of a metadata log, without opening the log.

use std::io;
use std::path::{Path, PathBuf};

use quorate_types::{Offset, OffsetAndEpoch};

use crate::batch_reader::BatchReader;
use crate::error::{IoContext, StorageError};
use crate::file_names::{self, LogFileKind};
use crate::snapshot_file::SnapshotFile;
use crate::vfs::Vfs;

/// The segments and snapshots of a metadata log. No file is locked, repaired or changed, so a node
/// may be running on the directory.
#[derive(Debug)]
pub struct LogFiles<'a> {
    vfs: &'a dyn Vfs,
    dir: PathBuf,
    segments: Vec<Offset>,
    snapshots: Vec<OffsetAndEpoch>,
}

impl LogFiles<'_> {
    /// Lists the files in a log directory, or in the directory of the metadata log within it.
    ///
    /// # Errors
    /// If the directory cannot be read, or [`StorageError::NoLog`].
    pub fn list<'a>(vfs: &'a dyn Vfs, dir: &Path) -> Result<LogFiles<'a>, StorageError> {
        let inner = dir.join(file_names::METADATA_PARTITION_DIR);
        let (dir, entries) = match vfs.list(&inner) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (dir.to_path_buf(), vfs.list(dir))
            }
            entries => (inner, entries),
        };

        // The entries are sorted by name, and the names have a fixed length, so both lists are
        // ascending.
        let mut files = LogFiles { vfs, segments: Vec::new(), snapshots: Vec::new(), dir };
        for entry in entries.context("read", &files.dir)? {
            match file_names::parse_file_name(&entry.name) {
                Some(LogFileKind::Segment(base)) => files.segments.push(base),
                Some(LogFileKind::Snapshot(id)) => files.snapshots.push(id),
                _ => {}
            }
        }

        if files.segments.is_empty() && files.snapshots.is_empty() {
            return Err(StorageError::NoLog { dir: files.dir });
        }
        Ok(files)
    }

    /// The directory of the files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The base offsets of the segments, ascending.
    pub fn segments(&self) -> &[Offset] {
        &self.segments
    }

    /// The snapshots, ascending.
    pub fn snapshots(&self) -> &[OffsetAndEpoch] {
        &self.snapshots
    }

    /// The path of a segment.
    pub fn segment_path(&self, base: Offset) -> PathBuf {
        self.dir.join(file_names::segment_file_name(base, "log"))
    }

    /// Opens a segment.
    pub fn open_segment(&self, base: Offset) -> Result<BatchReader, StorageError> {
        BatchReader::open(self.vfs, &self.segment_path(base))
    }

    /// Opens a snapshot.
    pub fn open_snapshot(&self, id: OffsetAndEpoch) -> Result<SnapshotFile, StorageError> {
        SnapshotFile::open(self.vfs, self.dir.join(file_names::snapshot_file_name(id)), id)
    }
}
