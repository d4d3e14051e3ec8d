//! Creates and publishes snapshots, and replaces the log by a snapshot from the leader.

use std::sync::Arc;

use quorate_protocol::snapshot::SnapshotHeader;
use quorate_types::OffsetAndEpoch;

use super::leader_epochs::EpochStarts;
use super::metadata_log::MetadataLog;
use crate::error::{IoContext, StorageError};
use crate::file_names;
use crate::snapshot_file::{PartialSnapshot, SnapshotInfo};

impl MetadataLog {
    /// Creates an empty snapshot under a temporary name, or returns `None` if a snapshot with this
    /// id exists. The caller ensures that the id is not above the high watermark.
    pub fn create_snapshot(
        &mut self,
        id: OffsetAndEpoch,
    ) -> Result<Option<PartialSnapshot>, StorageError> {
        self.check_running()?;
        if self.has_snapshot(id) {
            return Ok(None);
        }

        self.snapshots_created += 1;
        let path = self
            .partition_dir
            .join(file_names::partial_snapshot_file_name(id, self.snapshots_created));
        PartialSnapshot::create(Arc::clone(&self.vfs), path, id).map(Some)
    }

    /// Makes a complete snapshot durable and visible. After an error its file is removed, and the
    /// log is unchanged.
    pub fn publish_snapshot(
        &mut self,
        mut partial: PartialSnapshot,
    ) -> Result<(SnapshotInfo, SnapshotHeader), StorageError> {
        self.check_running()?;

        let info = SnapshotInfo { id: partial.id, size: partial.size };
        let header = match self.rename_snapshot(&mut partial) {
            Ok(header) => header,
            Err(error) => {
                // If that fails, the next start removes the file.
                let _ = partial.discard();
                return Err(error);
            }
        };

        // The name is durable before the snapshot is visible, because a visible snapshot allows the
        // cleaner to delete the log before it.
        self.stop_on_error(|log| log.sync_dir())?;

        let mut state = self.state.write();
        state.snapshots.retain(|snapshot| snapshot.id != info.id);
        state.snapshots.push(info);
        state.snapshots.sort_by_key(|snapshot| snapshot.id);
        drop(state);
        Ok((info, header))
    }

    /// Replaces the log and all earlier snapshots by a snapshot from the leader, durably. The log
    /// is empty afterwards, and starts at the snapshot's end.
    pub fn install_snapshot(
        &mut self,
        partial: PartialSnapshot,
    ) -> Result<(SnapshotInfo, SnapshotHeader), StorageError> {
        // The snapshot is durable before the log is removed, so a crash never leaves neither.
        let published = self.publish_snapshot(partial)?;
        self.stop_on_error(|log| log.reset_to_snapshot(published.0.id))?;
        Ok(published)
    }

    /// The snapshots in ascending order.
    pub fn snapshots(&self) -> Vec<SnapshotInfo> {
        self.state.read().snapshots.clone()
    }

    /// Makes the content of a complete snapshot durable, and gives the file its final name.
    fn rename_snapshot(
        &self,
        partial: &mut PartialSnapshot,
    ) -> Result<SnapshotHeader, StorageError> {
        // The content is durable before the rename, so a file with a final name is always complete.
        let header = partial.header_if_complete()?;
        partial.sync()?;

        let path = self.partition_dir.join(file_names::snapshot_file_name(partial.id));
        self.vfs.set_read_only(&partial.path).context("change permissions of", &partial.path)?;
        self.vfs.rename(&partial.path, &path).context("rename", &path)?;
        Ok(header)
    }

    fn has_snapshot(&self, id: OffsetAndEpoch) -> bool {
        let state = self.state.read();
        state.snapshots.iter().any(|snapshot| snapshot.id == id)
    }

    /// Clears the log. If a crash interrupts this, the snapshot is ahead of the rest of the log,
    /// and the next start completes it.
    fn reset_to_snapshot(&mut self, id: OffsetAndEpoch) -> Result<(), StorageError> {
        // Segments that are removed from the state here are not deleted by the `RetentionCleaner`.
        let (mut old, last) = {
            let mut state = self.state.write();
            state.start = state.start.max(state.last_segment.base);
            (std::mem::take(&mut state.older_segments), state.last_segment.clone())
        };

        // Segments go from the end, so a crash leaves no gap.
        old.push(last);
        for segment in old.iter().rev() {
            self.remove_segment(segment)?;
        }

        let segment = self.create_segment(id.offset)?;
        self.sync_dir()?;
        let mut state = self.state.write();
        state.last_segment = segment;
        state.start = id.offset;
        state.end = id.offset;
        drop(state);
        self.has_unsynced_writes = false;

        self.remove_later_producer_snapshots(id.offset)?;
        self.delete_snapshots_before(id)?;
        self.epochs = EpochStarts::default();
        self.write_epoch_checkpoint()
    }

    fn delete_snapshots_before(&mut self, id: OffsetAndEpoch) -> Result<(), StorageError> {
        let deleted = self.state.write().take_snapshots_before(id);
        for snapshot in deleted {
            let path = self.partition_dir.join(file_names::snapshot_file_name(snapshot.id));
            self.vfs.remove(&path).context("remove", &path)?;
        }
        self.sync_dir()
    }
}
