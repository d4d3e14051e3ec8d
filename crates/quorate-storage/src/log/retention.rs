//! Deletes old snapshots and segments, by size and by age.
//!
//! As in Kafka, data is deleted only if a later snapshot covers it. So the latest snapshot and the
//! log after it always stay.

use std::sync::Weak;

use quorate_types::{Offset, OffsetAndEpoch, WallTime};

use super::reader::LogReader;
use crate::error::{IoContext, StorageError};
use crate::file_names;
use crate::snapshot_file::SnapshotInfo;
use crate::vfs::LockGuard;

/// How much data is kept. The defaults are Kafka's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    /// The maximum size of the log and its snapshots (`metadata.max.retention.bytes`), if there is
    /// one.
    pub bytes: Option<u64>,
    /// The maximum age of a snapshot's last record in milliseconds (`metadata.max.retention.ms`),
    /// if there is one.
    pub age_ms: Option<i64>,
}

impl Retention {
    /// Limits of the size in bytes and of the age in milliseconds. `None` means no limit.
    pub const fn new(bytes: Option<u64>, age_ms: Option<i64>) -> Retention {
        Retention { bytes, age_ms }
    }
}

impl Default for Retention {
    fn default() -> Retention {
        Retention { bytes: Some(100 * 1024 * 1024), age_ms: Some(7 * 24 * 60 * 60 * 1000) }
    }
}

/// Deletes old snapshots and segments of a log that another thread writes. The writer never waits
/// for the cleaner.
///
/// Deletions are not synced, since a durable snapshot covers the deleted data. Files that remain
/// after a power failure or an error are found at the next start, and deleted later.
#[derive(Debug, Clone)]
pub struct RetentionCleaner {
    reader: LogReader,
    /// The lock of the directory. Once the log is closed, another process may use the directory.
    lock: Weak<dyn LockGuard>,
}

impl RetentionCleaner {
    pub(super) fn new(reader: LogReader, lock: Weak<dyn LockGuard>) -> RetentionCleaner {
        RetentionCleaner { reader, lock }
    }

    /// Deletes the data that exceeds the maximum size or age. Returns the earliest remaining
    /// snapshot if anything was deleted. Kafka does this once a minute.
    ///
    /// # Errors
    /// If a snapshot cannot be read or a file cannot be removed. The log can still be used.
    pub fn clean(
        &self,
        retention: &Retention,
        now: WallTime,
    ) -> Result<Option<OffsetAndEpoch>, StorageError> {
        match self.delete_expired(retention, now) {
            // A snapshot from the leader has replaced the log meanwhile.
            Err(StorageError::SnapshotNotFound { .. }) => Ok(None),
            result => result,
        }
    }

    /// Moves the log's start to the end of a snapshot. Deletes earlier snapshots, and segments that
    /// end before the new start.
    ///
    /// # Errors
    /// If the snapshot does not exist or is ahead of the log, or a file cannot be removed. The log
    /// can still be used.
    pub fn delete_before_snapshot(&self, id: OffsetAndEpoch) -> Result<(), StorageError> {
        // Holding the lock keeps other processes out of the directory until the files are deleted.
        let Some(_lock) = self.lock.upgrade() else {
            return Ok(());
        };

        // The state changes first, so no new read finds a file that is being deleted.
        let LogReader { vfs, dir, state: shared } = &self.reader;
        let (segments, snapshots) = {
            let mut state = shared.write();
            if !state.snapshots.iter().any(|snapshot| snapshot.id == id) {
                return Err(StorageError::SnapshotNotFound { id });
            }
            if id.offset > state.end {
                return Err(StorageError::OffsetOutOfRange {
                    offset: id.offset.0,
                    start: state.start.0,
                    end: state.end.0,
                });
            }
            if id.offset <= state.start {
                return Ok(());
            }

            // A segment ends where the next one starts. The last segment always stays.
            state.start = id.offset;
            let covered =
                state.segments().skip(1).take_while(|next| next.base <= id.offset).count();
            let segments: Vec<_> = state.older_segments.drain(..covered).collect();
            (segments, state.take_snapshots_before(id))
        };

        for snapshot in snapshots {
            let path = dir.join(file_names::snapshot_file_name(snapshot.id));
            vfs.remove(&path).context("remove", &path)?;
        }
        for segment in segments {
            segment.remove_files(&**vfs)?;
        }
        Ok(())
    }

    fn delete_expired(
        &self,
        retention: &Retention,
        now: WallTime,
    ) -> Result<Option<OffsetAndEpoch>, StorageError> {
        let earliest = self.earliest_snapshot_to_keep(retention, now)?;
        if let Some(earliest) = earliest {
            self.delete_before_snapshot(earliest)?;
        }
        Ok(earliest)
    }

    /// The earliest snapshot to keep, if earlier ones can be deleted.
    fn earliest_snapshot_to_keep(
        &self,
        retention: &Retention,
        now: WallTime,
    ) -> Result<Option<OffsetAndEpoch>, StorageError> {
        // The sizes are copied, because the state must not be locked while a snapshot's header is
        // read.
        let (range, snapshots, segments) = {
            let state = self.reader.state.read();
            let segments: Vec<(Offset, u64)> =
                state.segments().map(|segment| (segment.base, segment.size)).collect();
            (state.start..state.end, state.snapshots.clone(), segments)
        };

        let snapshot_bytes: u64 = snapshots.iter().map(|snapshot| snapshot.size).sum();
        let segment_bytes: u64 = segments.iter().map(|(_, size)| size).sum();
        let mut bytes = snapshot_bytes + segment_bytes;

        let mut oldest_segments = segments.windows(2).peekable();
        let mut earliest = None;
        for (index, pair) in snapshots.windows(2).enumerate() {
            let [oldest, next] = pair else { break };
            let is_too_large = retention.bytes.is_some_and(|limit| bytes > limit);
            if !is_too_large && !self.is_first_too_old(&snapshots[index..], retention, now)? {
                break;
            }

            // The log will start at the end of `next`, so that offset has to be in the log.
            if next.id.offset <= range.start || next.id.offset > range.end {
                break;
            }

            earliest = Some(next.id);
            bytes -= oldest.size;
            while let Some([(_, size), _]) =
                oldest_segments.next_if(|pair| pair[1].0 <= next.id.offset)
            {
                bytes -= size;
            }
        }
        Ok(earliest)
    }

    /// Whether the first of these snapshots exceeds the maximum age.
    fn is_first_too_old(
        &self,
        snapshots: &[SnapshotInfo],
        retention: &Retention,
        now: WallTime,
    ) -> Result<bool, StorageError> {
        let Some(limit) = retention.age_ms else {
            return Ok(false);
        };

        // A time in the future is that of a wrong clock. Such a snapshot is at least as old as the
        // next one, and must not keep all later ones.
        for snapshot in snapshots {
            let header = self.reader.open_snapshot(snapshot.id)?.header()?;
            let age_ms = now.0.saturating_sub(header.last_contained_log_timestamp.0);
            if age_ms >= 0 {
                return Ok(age_ms > limit);
            }
        }
        Ok(false)
    }
}
