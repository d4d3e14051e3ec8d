//! Writes a metadata log.

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::batch::{BatchError, BatchHeader};
use quorate_types::{Epoch, KRaftVersion, Offset, OffsetAndEpoch};

use super::file_check::SmallFiles;
use super::leader_epochs::EpochStarts;
use super::shared_log::{Segment, SharedLogState};
use super::sparse_index::SparseIndex;
use super::truncation::plan_truncation;
use super::{LogConfig, LogReader, RetentionCleaner, vote_marker};
use crate::error::{IoContext, StorageError};
use crate::file_names::{self, LogFileKind};
use crate::quorum_state::QuorumState;
use crate::vfs::{LockGuard, OpenMode, Vfs, replace_file};

/// The producer snapshot that Kafka expects for each segment: version 1, the checksum, and no
/// entries.
const EMPTY_PRODUCER_SNAPSHOT: [u8; 10] = [0, 1, 0x48, 0x67, 0x4b, 0xc7, 0, 0, 0, 0];

/// The metadata log of a node. One thread writes the log, in the order that Raft requires: appends,
/// one sync for several appends, truncations, votes. Other threads use a [`LogReader`], and one of
/// them uses a [`RetentionCleaner`].
///
/// - There are no gaps between segments. Only the last segment is written to.
/// - A segment is synced before the next segment is created, so syncing the last segment makes the
///   whole log durable.
/// - Segments are removed from the end, and each removal is durable before the next, so a crash
///   leaves no gap.
/// - After a failed write or sync the log is stopped, and every call returns an error. The sync is
///   not repeated: Linux marks the pages of a failed sync as clean, so a second sync would succeed
///   although the data of the first is lost.
///
/// ```
/// use std::path::Path;
/// use std::sync::Arc;
/// use bytes::Bytes;
/// use quorate_protocol::batch::encode_data_batch;
/// use quorate_storage::{LogConfig, MetadataLog, vfs::MemVfs};
/// use quorate_types::{Epoch, Offset, WallTime};
///
/// let disk = Arc::new(MemVfs::new());
/// let (mut log, found) = MetadataLog::open(disk, Path::new("/data"), LogConfig::default())?;
/// assert_eq!(found.end, Offset(0));
/// let batch = encode_data_batch(Offset(0), Epoch(1), WallTime(7), &[Bytes::from("value")])?;
/// log.append(&[batch])?;
/// assert_eq!(log.sync()?, Offset(1)); // durable now
/// assert_eq!(log.reader().read(Offset(0), 1024)?.len(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[doc(alias = "KafkaMetadataLog", alias = "KafkaRaftLog")]
pub struct MetadataLog {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) log_dir: PathBuf,
    /// `__cluster_metadata-0`.
    pub(super) partition_dir: PathBuf,
    config: LogConfig,
    pub(super) state: SharedLogState,
    pub(super) epochs: EpochStarts,
    /// Whether the last segment contains unsynced bytes.
    pub(super) has_unsynced_writes: bool,
    stopped: bool,
    /// Whether `.lock` shows that the node has voted (`vote_marker.rs`).
    has_vote_marker: bool,
    /// The number of snapshots created so far, which makes the names of temporary files unique.
    pub(super) snapshots_created: u64,
    lock: Arc<dyn LockGuard>,
    pub(super) small_files: SmallFiles,
}

impl MetadataLog {
    pub(super) fn new(
        vfs: Arc<dyn Vfs>,
        log_dir: PathBuf,
        config: LogConfig,
        shared: SharedLogState,
        epochs: EpochStarts,
        lock: Box<dyn LockGuard>,
        has_vote_marker: bool,
    ) -> MetadataLog {
        MetadataLog {
            small_files: SmallFiles::read(&*vfs, &log_dir),
            vfs,
            partition_dir: log_dir.join(file_names::METADATA_PARTITION_DIR),
            log_dir,
            config,
            state: shared,
            epochs,
            has_unsynced_writes: false,
            stopped: false,
            has_vote_marker,
            snapshots_created: 0,
            lock: Arc::from(lock),
        }
    }

    /// The lock of the log directory. Hold the lock in any other thread that writes to the
    /// directory: the directory stays locked until the log and all clones of the lock are dropped.
    pub fn directory_lock(&self) -> Arc<dyn LockGuard> {
        self.lock.clone()
    }

    /// Appends batches and returns the new end of the log. The batches are durable after
    /// [`MetadataLog::sync`]. If any batch does not continue the log, none is written.
    pub fn append(&mut self, batches: &[Bytes]) -> Result<Offset, StorageError> {
        self.check_running()?;
        let headers = self.validate_batches(batches)?;
        self.stop_on_error(|log| log.write_batches(batches, &headers))
    }

    /// Makes all appended batches durable, and returns the end of the log.
    pub fn sync(&mut self) -> Result<Offset, StorageError> {
        self.check_running()?;
        self.stop_on_error(MetadataLog::sync_last_segment)?;
        Ok(self.end())
    }

    /// Truncates the log, durably, to `end` or to the start of the batch that contains `end`.
    /// Returns the new end of the log. The records of snapshots cannot be truncated.
    pub fn truncate(&mut self, end: Offset) -> Result<Offset, StorageError> {
        self.check_running()?;
        if end >= self.end() {
            return Ok(self.end());
        }

        if end < self.start() {
            return Err(StorageError::OffsetOutOfRange {
                offset: end.0,
                start: self.start().0,
                end: self.end().0,
            });
        }

        // A snapshot holds only committed records, and those are never removed (Raft, section 5.4).
        if let Some(snapshot) = self.snapshots().last().map(|snapshot| snapshot.id)
            && snapshot.offset > end
        {
            return Err(StorageError::TruncationBelowSnapshot { end: end.0, snapshot });
        }

        self.stop_on_error(|log| log.truncate_to(end))
    }

    /// Writes `quorum-state`, durably, in the format of this `kraft.version`.
    ///
    /// The epoch and the vote must be on the disk before the node acts on them. A node that forgets
    /// its vote in a crash could vote twice in one epoch, and so elect two leaders (Raft, figure 2
    /// and section 5.2).
    pub fn save_election(
        &mut self,
        state: &QuorumState,
        kraft_version: KRaftVersion,
    ) -> Result<(), StorageError> {
        self.check_running()?;
        self.stop_on_error(|log| {
            let path = log.partition_dir.join(file_names::QUORUM_STATE);
            let bytes = state.encode(kraft_version);
            replace_file(&*log.vfs, &path, &bytes).context("write", &path)?;
            log.small_files.on_replaced(path, bytes);

            // The marker follows the vote. In the other order a crash in between would look like a
            // lost vote.
            if !log.has_vote_marker {
                vote_marker::write_vote_marker(&*log.vfs, &log.log_dir)?;
                log.has_vote_marker = true;
            }
            Ok(())
        })
    }

    /// The file system and the path of the log directory, for access to other files in that
    /// directory.
    pub fn vfs_and_log_dir(&self) -> (Arc<dyn Vfs>, PathBuf) {
        (Arc::clone(&self.vfs), self.log_dir.clone())
    }

    /// Syncs the log, and writes the index files that Kafka's tools expect.
    pub fn close(mut self) -> Result<(), StorageError> {
        self.check_running()?;
        self.stop_on_error(|log| {
            log.sync_last_segment()?;
            log.write_indexes()?;
            log.write_epoch_checkpoint()
        })
    }

    /// A handle for reading the log from other threads.
    pub fn reader(&self) -> LogReader {
        LogReader {
            vfs: Arc::clone(&self.vfs),
            dir: self.partition_dir.clone(),
            state: self.state.clone(),
        }
    }

    /// A handle for deleting old snapshots and segments from one other thread.
    pub fn cleaner(&self) -> RetentionCleaner {
        RetentionCleaner::new(self.reader(), Arc::downgrade(&self.lock))
    }

    /// The first offset of the log.
    pub fn start(&self) -> Offset {
        self.state.read().start
    }

    /// The end of the log, exclusive, including unsynced batches.
    pub fn end(&self) -> Offset {
        self.state.read().end
    }

    /// The size of all segments in bytes.
    pub fn size(&self) -> u64 {
        self.state.read().segments().map(|segment| segment.size).sum()
    }

    /// Each epoch in the log with the offset of its first batch, in ascending order.
    pub fn epochs(&self) -> Vec<(Epoch, Offset)> {
        let mut epochs = self.epochs.clone();
        epochs.truncate_start(self.start(), self.end());
        epochs.to_vec()
    }

    /// Whether the log is stopped because a write or sync has failed.
    pub fn is_stopped(&self) -> bool {
        self.stopped
    }

    pub(super) fn check_running(&self) -> Result<(), StorageError> {
        if self.stopped {
            return Err(StorageError::Stopped { dir: self.partition_dir.clone() });
        }
        Ok(())
    }

    /// Runs an operation that changes files. If it fails, their state is unknown, and the log is
    /// stopped.
    pub(super) fn stop_on_error<T>(
        &mut self,
        change: impl FnOnce(&mut MetadataLog) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        debug_assert!(!self.stopped, "the log changes after a failed write or sync");

        let result = change(self);
        if result.is_err() {
            self.stopped = true;
        }
        result
    }

    /// Creates an empty segment. Its name is durable once the directory is synced.
    pub(super) fn create_segment(&self, base: Offset) -> Result<Segment, StorageError> {
        let path = self.partition_dir.join(file_names::segment_file_name(base, "log"));
        let file = self.vfs.open(&path, OpenMode::Truncate).context("create", &path)?;
        Ok(Segment { base, path, file, size: 0, index: SparseIndex::default() })
    }

    /// Removes a segment and its index files, durably.
    pub(super) fn remove_segment(&self, segment: &Segment) -> Result<(), StorageError> {
        segment.remove_files(&*self.vfs)?;
        self.sync_dir()
    }

    /// Replaces `leader-epoch-checkpoint`. It need not be durable, since it is derived from the
    /// log.
    pub(super) fn write_epoch_checkpoint(&mut self) -> Result<(), StorageError> {
        // The `RetentionCleaner` may have moved the start.
        self.epochs.truncate_start(self.start(), self.end());

        let path = self.partition_dir.join(file_names::LEADER_EPOCH_CHECKPOINT);
        let temporary =
            self.partition_dir.join(file_names::LEADER_EPOCH_CHECKPOINT.to_owned() + ".tmp");
        self.write_file(&temporary, &self.epochs.encode())?;
        self.vfs.rename(&temporary, &path).context("write", &path)
    }

    pub(super) fn sync_dir(&self) -> Result<(), StorageError> {
        self.vfs.sync_dir(&self.partition_dir).context("sync", &self.partition_dir)
    }

    /// Checks that the batches continue the log, and returns their headers.
    fn validate_batches(&self, batches: &[Bytes]) -> Result<Vec<BatchHeader>, StorageError> {
        let epoch = self.epochs.last().unwrap_or_default();
        let mut end = OffsetAndEpoch { offset: self.end(), epoch };
        let mut headers = Vec::with_capacity(batches.len());

        for batch in batches {
            // Each buffer must hold exactly one batch, because the index is built from the headers.
            let left = batch.len();
            let header = BatchHeader::parse(batch)?
                .filter(|header| header.size == left)
                .ok_or(BatchError::Trailing { left })?;
            end = header.check_continues(end)?;
            headers.push(header);
        }
        Ok(headers)
    }

    fn write_batches(
        &mut self,
        mut batches: &[Bytes],
        mut headers: &[BatchHeader],
    ) -> Result<Offset, StorageError> {
        while !batches.is_empty() {
            let count = self.count_fitting_batches(headers);
            if count == 0 {
                self.roll_segment()?;
                continue;
            }

            let (first, later) = batches.split_at(count);
            let (first_headers, later_headers) = headers.split_at(count);
            self.write_to_last_segment(first, first_headers)?;
            batches = later;
            headers = later_headers;
        }

        Ok(self.end())
    }

    /// How many of these batches fit into the last segment. An empty segment accepts at least one.
    fn count_fitting_batches(&self, headers: &[BatchHeader]) -> usize {
        let state = self.state.read();
        let base = state.last_segment.base;
        let mut size = state.last_segment.size;
        let mut first_timestamp = state.last_segment.index.first_timestamp;

        for (count, header) in headers.iter().enumerate() {
            let first = *first_timestamp.get_or_insert(header.timestamp.0);
            let is_too_large = size + header.size as u64 > self.config.segment_bytes;
            // If the clock was far ahead at the first batch, the segment would otherwise never be
            // old.
            let span_ms = header.timestamp.0.saturating_sub(first).saturating_abs();
            let is_too_old = span_ms > self.config.segment_ms;
            // Kafka's index files store offsets relative to the base, in 31 bits.
            let is_beyond_index = header.end_offset() - base > i64::from(i32::MAX);
            if size > 0 && (is_too_large || is_too_old || is_beyond_index) {
                return count;
            }
            size += header.size as u64;
        }
        headers.len()
    }

    fn write_to_last_segment(
        &mut self,
        batches: &[Bytes],
        headers: &[BatchHeader],
    ) -> Result<(), StorageError> {
        let (file, path, size) = {
            let last = &self.state.read().last_segment;
            (Arc::clone(&last.file), last.path.clone(), last.size)
        };

        self.has_unsynced_writes = true;
        let mut position = size;
        for buffer in combine_small_batches(batches) {
            file.write_at(position, &buffer).context("write", &path)?;
            position += buffer.len() as u64;
        }

        // Readers find the batches through the shared state, so it changes only after the write.
        let mut new_epoch = false;
        let mut state = self.state.write();
        for header in headers {
            debug_assert_eq!(header.base_offset, state.end, "a batch leaves a gap in the log");
            debug_assert!(
                self.epochs.last() <= Some(header.epoch),
                "the epoch of the log decreases"
            );

            let position = state.last_segment.size;
            let base = state.last_segment.base;
            state.last_segment.index.add_batch(base, header, position);
            state.last_segment.size += header.size as u64;
            state.end = header.end_offset();
            new_epoch |= self.epochs.add_epoch(header.epoch, header.base_offset);
        }
        debug_assert_eq!(
            state.last_segment.size, position,
            "readers see other bytes than were written"
        );
        drop(state);

        if new_epoch {
            self.write_epoch_checkpoint()?;
        }
        Ok(())
    }

    /// Starts a new segment.
    fn roll_segment(&mut self) -> Result<(), StorageError> {
        // Without this sync a crash could keep the new segment and lose the end of the old one,
        // which leaves a gap.
        self.sync_last_segment()?;
        self.write_indexes()?;
        debug_assert!(!self.has_unsynced_writes, "a new segment follows an unsynced segment");

        // Syncing a file does not make its name durable, and later syncs cover only the file.
        let next = self.create_segment(self.end())?;
        self.sync_dir()?;

        let mut state = self.state.write();
        let complete = std::mem::replace(&mut state.last_segment, next);
        state.older_segments.push(complete);
        Ok(())
    }

    fn sync_last_segment(&mut self) -> Result<(), StorageError> {
        if self.has_unsynced_writes {
            let (file, path) = {
                let last = &self.state.read().last_segment;
                (Arc::clone(&last.file), last.path.clone())
            };
            file.sync().context("sync", &path)?;
            self.has_unsynced_writes = false;
        }
        Ok(())
    }

    fn truncate_to(&mut self, end: Offset) -> Result<Offset, StorageError> {
        // Segments go from the end, one durable removal after the other, so a crash leaves no gap.
        while self.state.read().last_segment.base > end {
            let mut state = self.state.write();
            let Some(previous) = state.older_segments.pop() else {
                break;
            };
            let removed = std::mem::replace(&mut state.last_segment, previous);
            state.end = removed.base;
            drop(state);
            self.remove_segment(&removed)?;
        }

        let last = self.state.read().last_segment.clone();
        let truncation = plan_truncation(&last, end)?;
        self.remove_later_producer_snapshots(truncation.end)?;

        // The truncation is durable before anything is appended. Otherwise a crash could leave new
        // batches followed by removed ones.
        last.file.truncate(truncation.size).context("truncate", &last.path)?;
        last.file.sync().context("sync", &last.path)?;
        self.has_unsynced_writes = false;

        self.epochs.truncate(truncation.end);
        let mut state = self.state.write();
        state.end = truncation.end;
        state.last_segment.size = truncation.size;
        state.last_segment.index = truncation.index;
        drop(state);

        self.write_epoch_checkpoint()?;
        Ok(truncation.end)
    }

    /// Removes the producer snapshots after the new end of the log, durably.
    pub(super) fn remove_later_producer_snapshots(&self, end: Offset) -> Result<(), StorageError> {
        for entry in self.vfs.list(&self.partition_dir).context("list", &self.partition_dir)? {
            if let Some(LogFileKind::Derived(at)) = file_names::parse_file_name(&entry.name)
                && at > end
                && entry.name.ends_with(".snapshot")
            {
                let path = self.partition_dir.join(&entry.name);
                self.vfs.remove(&path).context("remove", &path)?;
            }
        }
        self.sync_dir()
    }

    /// Writes the indexes of the last segment, and the producer snapshot at the log's end.
    fn write_indexes(&self) -> Result<(), StorageError> {
        let mut state = self.state.write();
        let base = state.last_segment.base;
        let end = state.end;
        let files = [
            (base, "index", state.last_segment.index.encode()),
            (base, "timeindex", state.last_segment.index.encode_time_index()),
            (end, "snapshot", EMPTY_PRODUCER_SNAPSHOT.to_vec()),
        ];
        drop(state);

        for (offset, kind, bytes) in files {
            self.write_file(
                &self.partition_dir.join(file_names::segment_file_name(offset, kind)),
                &bytes,
            )?;
        }
        Ok(())
    }

    fn write_file(&self, path: &std::path::Path, bytes: &[u8]) -> Result<(), StorageError> {
        let file = self.vfs.open(path, OpenMode::Truncate).context("create", path)?;
        file.write_at(0, bytes).context("write", path)
    }
}

/// Combines small batches into one buffer to save system calls. Large batches are not copied.
fn combine_small_batches(batches: &[Bytes]) -> Vec<Cow<'_, [u8]>> {
    const MAX_COMBINED_BYTES: usize = 16 * 1024;
    let mut buffers: Vec<Cow<'_, [u8]>> = Vec::new();

    for batch in batches {
        match buffers.last_mut() {
            Some(last) if last.len() + batch.len() <= MAX_COMBINED_BYTES => {
                last.to_mut().extend_from_slice(batch);
            }
            _ => buffers.push(Cow::Borrowed(&batch[..])),
        }
    }
    buffers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_batches_are_combined_and_large_ones_are_not_copied() {
        let batch = |byte: u8, length: usize| Bytes::from(vec![byte; length]);
        let batches = [batch(1, 10), batch(2, 20), batch(3, 1 << 20), batch(4, 5)];
        let buffers = combine_small_batches(&batches);
        let lengths: Vec<usize> = buffers.iter().map(|buffer| buffer.len()).collect();
        assert_eq!(lengths, [30, 1 << 20, 5]);
        assert_eq!(buffers.concat(), batches.concat());
    }
}
