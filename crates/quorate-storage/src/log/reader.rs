//! Reads the log and its snapshots from threads other than the writer's.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_protocol::batch::{BatchHeader, BatchView, MAX_BATCH_BYTES, split_batches};
use quorate_types::{Offset, OffsetAndEpoch};

use super::shared_log::SharedLogState;
use crate::error::{IoContext, StorageError};
use crate::file_names;
use crate::snapshot_file::{SnapshotFile, SnapshotInfo};
use crate::vfs::{Vfs, VfsFile, read_chunk};

/// The minimum size of a read, which covers the distance from an index entry to the requested
/// batch.
const MIN_READ_BYTES: u64 = 64 * 1024;

/// Reads a log while it is written. Clones are cheap, and any thread can use a clone.
///
/// The reader also returns unsynced batches. A read during a truncation returns the old batches, an
/// error, or some old batches followed by new batches of a later epoch.
#[derive(Debug, Clone)]
pub struct LogReader {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) dir: PathBuf,
    pub(super) state: SharedLogState,
}

impl LogReader {
    /// The first offset of the log.
    pub fn start(&self) -> Offset {
        self.state.read().start
    }

    /// The end of the log, exclusive.
    pub fn end(&self) -> Offset {
        self.state.read().end
    }

    /// Reads whole batches, starting with the batch that contains `from`: at most `max_bytes` and
    /// 8 MiB, but at least one batch. Returns no batches only at the log's end, or while the log is
    /// truncated there. Checksums are verified. A read ends at the end of a segment and before a
    /// corrupt batch, even if there are more batches.
    pub fn read(&self, from: Offset, max_bytes: usize) -> Result<Vec<BatchView>, StorageError> {
        let mut batches = Vec::new();
        match self.read_into(&mut batches, from, max_bytes) {
            // The log may have been truncated meanwhile. If not, the next read returns the error.
            Err(_) if !batches.is_empty() => {}
            read => read?,
        }
        Ok(batches)
    }

    fn read_into(
        &self,
        batches: &mut Vec<BatchView>,
        from: Offset,
        max_bytes: usize,
    ) -> Result<(), StorageError> {
        let Some(found) = self.find_position(from)? else {
            return Ok(());
        };

        let max_bytes = max_bytes.min(MAX_BATCH_BYTES);
        let mut position = found.position;
        let mut read_bytes = MIN_READ_BYTES.max(max_bytes as u64);
        let mut bytes = 0;

        // Usually one iteration, and a second one for a large batch or one far from its index
        // entry.
        while batches.is_empty() && position < found.segment_size {
            let requested = read_bytes.min(found.segment_size - position);
            let chunk =
                read_chunk(&*found.file, position, requested).context("read", &found.path)?;

            let start = position;
            for batch in split_batches(chunk.clone()) {
                let bad = |error| StorageError::CorruptBatch {
                    path: found.path.clone(),
                    position,
                    error,
                };
                let batch = batch.map_err(bad)?;
                let size = batch.size();

                // The index is sparse, so the first batches may end before `from`.
                if batch.end_offset() > from {
                    bytes += size;
                    if !batches.is_empty() && bytes > max_bytes {
                        break;
                    }
                    batch.verify_crc().map_err(bad)?;
                    batches.push(batch);
                }
                position += size as u64;
            }

            // The chunk held no whole batch. If that is due to the size of the read, repeat it with
            // the size of the batch.
            if position == start {
                match BatchHeader::parse(&chunk) {
                    Ok(Some(header)) if header.size > chunk.len() && requested == read_bytes => {
                        read_bytes = header.size as u64;
                    }
                    _ => break,
                }
            }
        }
        Ok(())
    }

    /// The snapshots in ascending order.
    pub fn snapshots(&self) -> Vec<SnapshotInfo> {
        self.state.read().snapshots.clone()
    }

    /// Opens a snapshot. An open snapshot stays readable after it is deleted.
    pub fn open_snapshot(&self, id: OffsetAndEpoch) -> Result<SnapshotFile, StorageError> {
        if !self.state.read().snapshots.iter().any(|snapshot| snapshot.id == id) {
            return Err(StorageError::SnapshotNotFound { id });
        }
        SnapshotFile::open(&*self.vfs, self.dir.join(file_names::snapshot_file_name(id)), id)
    }

    /// A position at or before the batch that contains `from`, or `None` at the end of the log.
    fn find_position(&self, from: Offset) -> Result<Option<SegmentPosition>, StorageError> {
        let state = self.state.read();
        if from == state.end {
            return Ok(None);
        }
        if !(state.start..state.end).contains(&from) {
            return Err(StorageError::OffsetOutOfRange {
                offset: from.0,
                start: state.start.0,
                end: state.end.0,
            });
        }

        let segment = state.segment_of(from);
        Ok(Some(SegmentPosition {
            file: Arc::clone(&segment.file),
            path: segment.path.clone(),
            segment_size: segment.size,
            position: segment.index.find_position(segment.base, from),
        }))
    }
}

/// A position of a segment.
struct SegmentPosition {
    file: Arc<dyn VfsFile>,
    path: PathBuf,
    /// The size of the segment.
    segment_size: u64,
    position: u64,
}
