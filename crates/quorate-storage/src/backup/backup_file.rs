//! The file of a backup.
//!
//! | Part | Content |
//! |---|---|
//! | magic | the line `quorate backup 1`, whose number is the version of the format |
//! | snapshot | the bytes of a snapshot file; none if the log starts at offset 0 |
//! | log | the batches after the snapshot, as in a segment |
//! | cluster id | UTF-8 |
//! | trailer | the time (i64), the snapshot's offset (i64) and epoch (i32), the sizes of the snapshot and the log (u64) |
//! | checksum | the CRC-32C of all bytes before it |
//!
//! Numbers are big-endian. The checksums of the batches would not be enough: they cover neither
//! offsets and epochs, nor the loss of whole batches at the end.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use quorate_protocol::batch::BatchView;
use quorate_protocol::snapshot::SnapshotReader;
use quorate_types::{OffsetAndEpoch, WallTime};

use super::LogSource;
use crate::error::{IoContext, StorageError};
use crate::vfs::{OpenMode, Vfs, VfsFile, read_chunk};

/// The start of a backup of any version.
const MAGIC_PREFIX: &[u8] = b"quorate backup ";

/// The start of a backup of this version.
const MAGIC: &[u8] = b"quorate backup 1\n";

const TRAILER_BYTES: u64 = 8 + 8 + 4 + 8 + 8;
const CHECKSUM_BYTES: u64 = 4;

/// The longest string of Kafka's protocol.
const MAX_CLUSTER_ID_BYTES: u64 = i16::MAX as u64;

/// The size of a read.
const READ_CHUNK_BYTES: u64 = 1024 * 1024;

/// The metadata that is stored in a backup file about the backup itself.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// When the backup was taken.
    pub created_at: WallTime,
    /// The checksum of the file, which also distinguishes the backup from other backups.
    pub checksum: u32,
    /// The size of the file in bytes.
    pub size: u64,
}

/// Writes a backup under a temporary name. The file is renamed when it is complete, and is removed
/// if the writer is dropped earlier.
#[derive(Debug)]
pub struct BackupWriter<'a> {
    vfs: &'a dyn Vfs,
    path: PathBuf,
    temporary: PathBuf,
    file: Arc<dyn VfsFile>,
    size: u64,
    checksum: u32,
    snapshot_id: Option<OffsetAndEpoch>,
    snapshot_reader: SnapshotReader,
    snapshot_bytes: u64,
    end: OffsetAndEpoch,
}

impl<'a> BackupWriter<'a> {
    /// Begins a backup that starts with this snapshot, or else at offset 0. `serial` has to be
    /// random, because another backup to the same path may be running.
    ///
    /// # Errors
    /// If the file cannot be written, or `path` holds anything but a backup.
    pub fn create(
        vfs: &'a dyn Vfs,
        path: &Path,
        snapshot_id: Option<OffsetAndEpoch>,
        serial: u64,
    ) -> Result<BackupWriter<'a>, StorageError> {
        // A wrong path could name a segment or a configuration. An empty file is what `mktemp`
        // leaves.
        if vfs.exists(path) {
            let file = vfs.open(path, OpenMode::Read).context("read", path)?;
            let start = read_chunk(&*file, 0, MAGIC.len() as u64).context("read", path)?;
            if !MAGIC.starts_with(&start) {
                return Err(invalid(path, "only a backup is replaced; choose another file"));
            }
        }

        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{serial:016x}.tmp"));
        let temporary = PathBuf::from(temporary);
        let mut writer = BackupWriter {
            vfs,
            path: path.to_path_buf(),
            file: vfs.open(&temporary, OpenMode::Truncate).context("create", path)?,
            temporary,
            size: 0,
            checksum: 0,
            snapshot_id,
            snapshot_reader: SnapshotReader::new(),
            snapshot_bytes: 0,
            end: snapshot_id.unwrap_or_default(),
        };
        writer.write(MAGIC)?;
        Ok(writer)
    }

    /// The end of the snapshot and of the batches so far.
    pub fn end(&self) -> OffsetAndEpoch {
        self.end
    }

    /// Appends the next bytes of the snapshot, which may end within a batch.
    ///
    /// # Errors
    /// If they do not continue a valid snapshot, or cannot be written.
    pub fn append_snapshot(&mut self, bytes: &Bytes) -> Result<(), StorageError> {
        if self.snapshot_id.is_none() {
            return Err(invalid(&self.path, "it was begun without a snapshot"));
        }

        self.snapshot_reader.feed(bytes.clone());
        let damaged = |error| StorageError::InvalidSnapshot { path: self.path.clone(), error };
        while self.snapshot_reader.next_entry().map_err(damaged)?.is_some() {}

        self.snapshot_bytes += bytes.len() as u64;
        self.write(bytes)
    }

    /// Appends a committed batch.
    ///
    /// # Errors
    /// If the snapshot is incomplete, or the batch is corrupt, does not continue the log, or cannot
    /// be written.
    pub fn append_batch(&mut self, batch: &BatchView) -> Result<(), StorageError> {
        self.check_snapshot_is_complete()?;
        batch.verify_crc()?;
        self.end = batch.header().check_continues(self.end)?;
        self.write(batch.bytes())
    }

    /// Completes the file, makes it durable, reads it back, and renames it to its final name.
    ///
    /// The rename replaces an earlier backup, unless the earlier backup is intact and has more
    /// records, or `reason_to_keep` returns a reason. That function receives the earlier backup and
    /// the new backup.
    ///
    /// # Errors
    /// [`StorageError::BackupNotReplaced`]. Also if the snapshot is incomplete, or the file cannot
    /// be written.
    pub fn finish(
        mut self,
        cluster_id: &str,
        at: WallTime,
        reason_to_keep: impl FnOnce(&LogSource, &LogSource) -> Option<String>,
    ) -> Result<BackupInfo, StorageError> {
        self.check_snapshot_is_complete()?;
        if cluster_id.len() as u64 > MAX_CLUSTER_ID_BYTES {
            return Err(invalid(&self.path, "the cluster id is too long"));
        }

        let snapshot_id = self.snapshot_id.unwrap_or_default();
        let mut trailer = cluster_id.as_bytes().to_vec();
        trailer.put_i64(at.0);
        trailer.put_i64(snapshot_id.offset.0);
        trailer.put_i32(snapshot_id.epoch.0);
        trailer.put_u64(self.snapshot_bytes);
        trailer.put_u64(self.size - MAGIC.len() as u64 - self.snapshot_bytes);
        self.write(&trailer)?;
        let checksum = self.checksum;
        self.write(&checksum.to_be_bytes())?;

        // The content is durable before the rename. Otherwise a crash could cost both backups.
        self.file.sync().context("sync", &self.path)?;
        self.check_may_replace(reason_to_keep)?;
        self.vfs.rename(&self.temporary, &self.path).context("replace", &self.path)?;
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        self.vfs.sync_dir(parent).context("sync", parent)?;
        Ok(BackupInfo { created_at: at, checksum, size: self.size })
    }

    /// A job that runs every night also runs after a disaster, when the earlier backup is needed.
    fn check_may_replace(
        &self,
        reason_to_keep: impl FnOnce(&LogSource, &LogSource) -> Option<String>,
    ) -> Result<(), StorageError> {
        let new = LogSource::open(self.vfs, &self.temporary)?;
        if !self.vfs.exists(&self.path) {
            return Ok(());
        }
        let earlier = match LogSource::open(self.vfs, &self.path) {
            Ok(earlier) => earlier,
            // Nothing can be restored from it.
            Err(StorageError::InvalidBackup { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };

        let before = earlier.end();
        let now = new.end();
        let has_gone_back = now.offset < before.offset || now.epoch < before.epoch;
        let reason = reason_to_keep(&earlier, &new).or_else(|| {
            has_gone_back.then(|| format!("its log ends at {before}, but the present one at {now}"))
        });
        match reason {
            Some(reason) => {
                Err(StorageError::BackupNotReplaced { path: self.path.clone(), reason })
            }
            None => Ok(()),
        }
    }

    fn check_snapshot_is_complete(&self) -> Result<(), StorageError> {
        if self.snapshot_id.is_some() && !self.snapshot_reader.is_complete() {
            return Err(StorageError::IncompleteSnapshot { path: self.path.clone() });
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.file.write_at(self.size, bytes).context("write", &self.path)?;
        self.size += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        Ok(())
    }
}

impl Drop for BackupWriter<'_> {
    fn drop(&mut self) {
        // After the rename there is no such file.
        let _ = self.vfs.remove(&self.temporary);
    }
}

/// The parts of a backup whose checksum is correct.
pub(super) struct BackupParts {
    pub(super) file: Arc<dyn VfsFile>,
    pub(super) info: BackupInfo,
    pub(super) cluster_id: String,
    /// The position of the snapshot; empty if there is none.
    pub(super) snapshot: Range<u64>,
    /// `0-0` if there is no snapshot.
    pub(super) snapshot_id: OffsetAndEpoch,
    pub(super) log: Range<u64>,
}

impl BackupParts {
    pub(super) fn read(vfs: &dyn Vfs, path: &Path) -> Result<BackupParts, StorageError> {
        let file = vfs.open(path, OpenMode::Read).context("open", path)?;
        let read = |range: Range<u64>| {
            let len = range.end - range.start;
            let bytes = read_chunk(&*file, range.start, len).context("read", path)?;
            if (bytes.len() as u64) < len {
                return Err(invalid(path, "it was truncated while it was read"));
            }
            Ok(bytes)
        };

        let size = file.len().context("read", path)?;
        let content_start = MAGIC.len() as u64;
        let magic = read(0..content_start.min(size))?;
        if !magic.starts_with(MAGIC_PREFIX) {
            return Err(invalid(path, "it does not begin like one"));
        }
        if size < content_start + TRAILER_BYTES + CHECKSUM_BYTES {
            return Err(invalid(path, "it is incomplete; use another copy"));
        }
        if magic != MAGIC {
            return Err(invalid(path, "its version is unknown; use the software that wrote it"));
        }

        let checksum_start = size - CHECKSUM_BYTES;
        let mut checksum = 0;
        for start in (0..checksum_start).step_by(READ_CHUNK_BYTES as usize) {
            let end = checksum_start.min(start + READ_CHUNK_BYTES);
            checksum = crc32c::crc32c_append(checksum, &read(start..end)?);
        }
        if checksum != read(checksum_start..size)?.get_u32() {
            let problem = "its checksum is wrong, so it is damaged or incomplete; use another copy";
            return Err(invalid(path, problem));
        }

        let trailer_start = checksum_start - TRAILER_BYTES;
        let mut trailer = read(trailer_start..checksum_start)?;
        let created_at = WallTime(trailer.get_i64());
        let snapshot_id = OffsetAndEpoch::new(trailer.get_i64(), trailer.get_i32());
        let snapshot = content_start..content_start.saturating_add(trailer.get_u64());
        let log = snapshot.end..snapshot.end.saturating_add(trailer.get_u64());
        let is_plausible = log.end <= trailer_start
            && trailer_start - log.end <= MAX_CLUSTER_ID_BYTES
            && snapshot_id.offset.0 >= 0
            && snapshot_id.epoch.0 >= 0;
        if !is_plausible {
            return Err(invalid(path, "its trailer does not fit its content"));
        }

        let cluster_id = String::from_utf8_lossy(&read(log.end..trailer_start)?).into_owned();
        let info = BackupInfo { created_at, checksum, size };
        Ok(BackupParts { file, info, cluster_id, snapshot, snapshot_id, log })
    }
}

/// Whether a file begins like a backup.
pub(super) fn is_backup(vfs: &dyn Vfs, path: &Path) -> bool {
    let start = vfs
        .open(path, OpenMode::Read)
        .and_then(|file| read_chunk(&*file, 0, MAGIC_PREFIX.len() as u64));
    start.is_ok_and(|start| start == MAGIC_PREFIX)
}

pub(super) fn invalid(path: &Path, problem: &'static str) -> StorageError {
    StorageError::InvalidBackup { path: path.to_path_buf(), problem }
}
