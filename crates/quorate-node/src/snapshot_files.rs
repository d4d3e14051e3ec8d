//! The files of a node's own snapshots, which are written batch by batch.
//!
//! A snapshot that cannot be written is dropped, and the node continues. Only an error of the log
//! itself stops all writes.

use quorate_storage::{MetadataLog, PartialSnapshot, StorageError};
use quorate_types::OffsetAndEpoch;

use crate::disk::DiskJobError;
use crate::snapshots::{SnapshotContent, SnapshotProgress, SnapshotStep};

/// Bytes between two syncs of the file. Larger syncs would delay the syncs of the log.
const SYNC_INTERVAL_BYTES: u64 = 1024 * 1024;

/// The snapshot that this node is writing.
#[derive(Debug, Default)]
pub(crate) struct SnapshotFileWriter {
    in_progress: Option<SnapshotInProgress>,
}

#[derive(Debug)]
struct SnapshotInProgress {
    file: PartialSnapshot,
    /// The remaining content; `None` after the last batch.
    content: Option<Box<dyn SnapshotContent>>,
}

impl SnapshotFileWriter {
    /// Executes one step. After an error the file is deleted, and later steps return `Obsolete`.
    pub(crate) fn execute_snapshot_step(
        &mut self,
        log: &mut MetadataLog,
        id: OffsetAndEpoch,
        step: SnapshotStep,
    ) -> Result<SnapshotProgress, DiskJobError> {
        let done = match step {
            SnapshotStep::Begin(content) => self.begin_snapshot(log, id, content),
            SnapshotStep::NextBatch => return self.write_next_batch(id),
            SnapshotStep::Finish => self.finish_snapshot(log, id),
        };
        done.map_err(DiskJobError::from)
    }

    /// Encodes and appends the next batch. It is durable once the file is complete.
    pub(crate) fn write_next_batch(
        &mut self,
        id: OffsetAndEpoch,
    ) -> Result<SnapshotProgress, DiskJobError> {
        let writing = match &mut self.in_progress {
            Some(writing) if writing.file.id() == id => writing,
            _ => return Ok(SnapshotProgress::Obsolete),
        };

        let appended = writing.write_next_batch();
        if appended.is_err() {
            self.discard_snapshot();
        }
        appended
    }

    /// Deletes the file: the snapshot has failed, or the leader's snapshot has replaced the log.
    pub(crate) fn discard_snapshot(&mut self) {
        if let Some(writing) = self.in_progress.take() {
            // The next start deletes the file if this fails.
            let _ = writing.file.discard();
        }
    }

    fn begin_snapshot(
        &mut self,
        log: &mut MetadataLog,
        id: OffsetAndEpoch,
        content: Box<dyn SnapshotContent>,
    ) -> Result<SnapshotProgress, StorageError> {
        self.discard_snapshot();

        // A snapshot from the leader, or a cleanup, may have moved the log since the job was
        // queued.
        if id.offset <= log.start() || id.offset > log.end() {
            return Ok(SnapshotProgress::Obsolete);
        }
        let Some(file) = log.create_snapshot(id)? else {
            return Ok(SnapshotProgress::Obsolete);
        };

        self.in_progress = Some(SnapshotInProgress { file, content: Some(content) });
        Ok(SnapshotProgress::Written)
    }

    fn finish_snapshot(
        &mut self,
        log: &mut MetadataLog,
        id: OffsetAndEpoch,
    ) -> Result<SnapshotProgress, StorageError> {
        let Some(writing) = self.in_progress.take_if(|writing| writing.file.id() == id) else {
            return Ok(SnapshotProgress::Obsolete);
        };

        // After a power failure the snapshot must not be ahead of the log.
        log.sync()?;
        let (info, _) = log.publish_snapshot(writing.file)?;
        Ok(SnapshotProgress::Published { size: info.size })
    }
}

impl SnapshotInProgress {
    fn write_next_batch(&mut self) -> Result<SnapshotProgress, DiskJobError> {
        let batch = match &mut self.content {
            Some(content) => content.next_batch()?,
            None => None,
        };
        let Some(batch) = batch else {
            self.file.sync()?;
            // This may take a while, because it frees the parts that only this image uses.
            self.content = None;
            return Ok(SnapshotProgress::Complete);
        };

        self.file.append(&batch)?;
        if self.file.unsynced_bytes() >= SYNC_INTERVAL_BYTES {
            self.file.sync()?;
        }
        Ok(SnapshotProgress::Written)
    }
}
