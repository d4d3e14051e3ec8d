//! Disk jobs that must not delay the log.
//!
//! A [`BackgroundWorker`] runs concurrently with the [`DiskWorker`](crate::disk::DiskWorker), which
//! owns the log. It reads, writes the content of the node's own snapshots, and deletes old files.
//! Publishing and installing snapshots is left to the owner of the log.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_protocol::batch::BatchView;
use quorate_storage::{LogReader, MetadataLog, RetentionCleaner, StorageError};
use quorate_types::Offset;

use crate::disk::{DiskDone, DiskJob, DiskJobError};
use crate::snapshot_files::SnapshotFileWriter;
use crate::snapshots::SnapshotStep;

/// The bytes of the log that one [`DiskJob::Verify`] reads.
const VERIFY_BYTES: usize = 128 * 1024;

/// Executes [background jobs](DiskJob::is_background). Clones work on the same files.
#[derive(Debug, Clone)]
pub struct BackgroundWorker {
    reader: LogReader,
    cleaner: RetentionCleaner,
    snapshot_writer: Arc<Mutex<SnapshotFileWriter>>,
}

impl BackgroundWorker {
    pub(crate) fn new(log: &MetadataLog) -> BackgroundWorker {
        BackgroundWorker {
            reader: log.reader(),
            cleaner: log.cleaner(),
            snapshot_writer: Arc::default(),
        }
    }

    /// The snapshot that this node is writing.
    pub(crate) fn snapshot_writer(&self) -> MutexGuard<'_, SnapshotFileWriter> {
        self.snapshot_writer.lock()
    }

    /// Executes a job. `None` if it is not a background job.
    pub fn execute_job(&self, job: DiskJob) -> Option<DiskDone> {
        match job {
            DiskJob::Read { token, from, end, max_bytes } => {
                let result = self.read_batches(from, end, max_bytes).map_err(DiskJobError::from);
                Some(DiskDone::Read { token, result })
            }
            DiskJob::ReadSnapshot { token, id, position, max_bytes, has_whole_batches } => {
                let result = self.reader.open_snapshot(id).and_then(|file| {
                    if has_whole_batches {
                        file.read_whole_batches(position, max_bytes as u64)
                    } else {
                        file.read_chunk(position, max_bytes as u64)
                    }
                });
                let result = result.map_err(DiskJobError::from);
                Some(DiskDone::ReadSnapshot { token, result })
            }

            DiskJob::Snapshot { id, step: SnapshotStep::NextBatch } => {
                let result = self.snapshot_writer().write_next_batch(id);
                Some(DiskDone::Snapshot { id, result })
            }
            DiskJob::Clean { retention, now } => {
                let result = self.cleaner.clean(&retention, now).map_err(DiskJobError::from);
                Some(DiskDone::Cleaned { result })
            }
            DiskJob::Verify { from, end } => {
                let result = self.reader.verify_batches(from, end, VERIFY_BYTES);
                Some(DiskDone::Verified { result: result.map_err(DiskJobError::from) })
            }

            DiskJob::Write { .. }
            | DiskJob::CheckFiles
            | DiskJob::Snapshot { .. }
            | DiskJob::SetMarker { .. }
            | DiskJob::WriteOnClose { .. } => None,
        }
    }

    fn read_batches(
        &self,
        from: Offset,
        end: Offset,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StorageError> {
        let batches = match self.reader.read(from, max_bytes) {
            // The start or the end of the log has moved since the job was created. The reader will
            // notice.
            Err(StorageError::OffsetOutOfRange { .. }) => return Ok(Vec::new()),
            read => read?,
        };

        // The log's thread may be truncating or appending after `end`.
        Ok(batches
            .into_iter()
            .take_while(|batch| batch.end_offset() <= end)
            .map(BatchView::into_bytes)
            .collect())
    }
}
