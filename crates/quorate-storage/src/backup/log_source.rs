//! A log from which a quorum can be recovered: a log directory or a backup.

use std::io;
use std::path::{Path, PathBuf};

use quorate_types::{Epoch, EpochStart, Offset, OffsetAndEpoch, ReplicaKey};

use super::backup_file::{self, BackupInfo, BackupParts};
use super::file_view::FileView;
use crate::error::{IoContext, ParseError, StorageError};
use crate::file_names::{self, LogFileKind, META_PROPERTIES, METADATA_PARTITION_DIR, QUORUM_STATE};
use crate::log::{RepairAction, plan_recovery};
use crate::log_files::LogFiles;
use crate::meta_properties::MetaProperties;
use crate::recovered_state::{RecoveredState, RecoveredVote, RepairNote};
use crate::vfs::Vfs;

/// How often a directory is read. A running node may delete a file between the listing and the
/// opening.
const MAX_ATTEMPTS: usize = 3;

/// A verified log in a log directory or a backup. No file is locked or changed, so a node may be
/// running on the directory. The source then ends at the last whole batch, and does not see the
/// node's later changes.
///
/// ```
/// use std::path::Path;
/// use bytes::Bytes;
/// use quorate_protocol::batch::{BatchView, encode_data_batch};
/// use quorate_storage::vfs::{MemVfs, Vfs};
/// use quorate_storage::{BackupWriter, LogSource};
/// use quorate_types::{Epoch, Offset, OffsetAndEpoch, WallTime};
///
/// let disk = MemVfs::new();
/// let path = Path::new("/backups/monday");
/// disk.create_dir_all(Path::new("/backups"))?;
/// let batch = encode_data_batch(Offset(0), Epoch(1), WallTime(7), &[Bytes::from("value")])?;
///
/// let mut backup = BackupWriter::create(&disk, path, None, 42)?;
/// backup.append_batch(&BatchView::new(batch)?)?;
/// backup.finish("my-cluster", WallTime(8), |_earlier, _new| None)?;
///
/// let source = LogSource::open(&disk, path)?;
/// assert_eq!((source.cluster_id(), source.end()), ("my-cluster", OffsetAndEpoch::new(1, 1)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct LogSource {
    view: FileView,
    dir: PathBuf,
    cluster_id: String,
    owner: Option<ReplicaKey>,
    backup: Option<BackupInfo>,
    state: RecoveredState,
}

impl LogSource {
    /// Reads and verifies a backup, a log directory, or the directory of the metadata log within a
    /// log directory.
    ///
    /// # Errors
    /// If the path holds no log, or a log with damage that neither a crash explains nor a snapshot
    /// covers.
    pub fn open(vfs: &dyn Vfs, path: &Path) -> Result<LogSource, StorageError> {
        if vfs.exists(path) {
            return LogSource::open_backup(vfs, path);
        }

        let dir = match path.parent().filter(|_| path.ends_with(METADATA_PARTITION_DIR)) {
            Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
            Some(parent) => parent,
            None => path,
        };
        for _ in 1..MAX_ATTEMPTS {
            if let Ok(source) = LogSource::open_directory(vfs, dir) {
                return Ok(source);
            }
        }
        LogSource::open_directory(vfs, dir)
    }

    /// Whether a path is a file that begins like a backup.
    pub fn is_backup(vfs: &dyn Vfs, path: &Path) -> bool {
        backup_file::is_backup(vfs, path)
    }

    /// A read-only file system in which [`dir`](Self::dir) is a log directory without damage, also
    /// for a backup.
    pub fn vfs(&self) -> &dyn Vfs {
        &self.view
    }

    /// The log directory in [`vfs`](Self::vfs).
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The cluster of the log.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The ids of the node and of the directory; `None` for a backup.
    pub fn owner(&self) -> Option<ReplicaKey> {
        self.owner
    }

    /// The description of a backup; `None` for a directory.
    pub fn backup(&self) -> Option<&BackupInfo> {
        self.backup.as_ref()
    }

    /// The state of the log. The [notes](RecoveredState::notes) list the damaged parts that
    /// [`vfs`](Self::vfs) leaves out.
    pub fn state(&self) -> &RecoveredState {
        &self.state
    }

    /// The end of the log and its last epoch.
    pub fn end(&self) -> OffsetAndEpoch {
        OffsetAndEpoch { offset: self.state.end, epoch: self.state.last_epoch() }
    }

    /// The highest epoch that the node has known. Failed elections raise this epoch above the log's
    /// last epoch.
    pub fn highest_epoch(&self) -> Epoch {
        match &self.state.vote {
            RecoveredVote::Known(vote) => vote.epoch.max(self.state.last_epoch()),
            _ => self.state.last_epoch(),
        }
    }

    /// An offset at which `other` contradicts this log. A tail that was never committed does not
    /// count as a conflict.
    pub fn find_conflict(&self, other: &LogSource) -> Option<Offset> {
        let own = &self.state().history;
        let theirs = &other.state().history;

        // An epoch has one leader, which writes one first batch.
        let differs = |start: &&EpochStart| {
            theirs.start_of_epoch(start.epoch).is_some_and(|other| other != **start)
        };
        if let Some(start) = own.starts_before(Offset(i64::MAX)).iter().find(differs) {
            return Some(start.offset);
        }

        // The leader of a later epoch has all committed records (Raft, section 5.4).
        let other_end = other.end();
        let is_lost = |end: &OffsetAndEpoch| {
            if other_end.offset < end.offset {
                return other_end.epoch > end.epoch;
            }
            theirs.start_of_epoch_at(end.offset - 1).is_some_and(|start| start.epoch > end.epoch)
        };
        self.committed_ends().find(is_lost).map(|end| end.offset - 1)
    }

    /// The ends and epochs of the records that this log proves to be committed.
    fn committed_ends(&self) -> impl Iterator<Item = OffsetAndEpoch> {
        let state = self.state();
        let offset = state.history.committed_end();
        let in_log = state.history.start_of_epoch_at(offset - 1);
        let ends = [
            in_log.map(|start| OffsetAndEpoch { offset, epoch: start.epoch }),
            state.latest_snapshot(),
            self.backup().map(|_| self.end()),
        ];
        ends.into_iter().flatten().filter(|end| end.offset > Offset::ZERO)
    }

    fn open_backup(vfs: &dyn Vfs, path: &Path) -> Result<LogSource, StorageError> {
        let parts = BackupParts::read(vfs, path)?;
        let log = path.join(METADATA_PARTITION_DIR);
        let mut view = FileView::default();
        if !parts.snapshot.is_empty() {
            let name = file_names::snapshot_file_name(parts.snapshot_id);
            view.add(log.join(name), parts.file.clone(), parts.snapshot);
        }
        let name = file_names::segment_file_name(parts.snapshot_id.offset, "log");
        view.add(log.join(name), parts.file, parts.log);

        // No crash tears a backup, so it never needs a repair.
        let state = hide_damage(&mut view, path)?;
        if !state.notes.is_empty() {
            return Err(backup_file::invalid(path, "it contains an invalid batch"));
        }

        let dir = path.to_path_buf();
        let cluster_id = parts.cluster_id;
        Ok(LogSource { view, dir, cluster_id, owner: None, backup: Some(parts.info), state })
    }

    fn open_directory(vfs: &dyn Vfs, dir: &Path) -> Result<LogSource, StorageError> {
        vfs.list(dir).context("read", dir)?;
        let log = dir.join(METADATA_PARTITION_DIR);
        let entries = match vfs.list(&log) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(StorageError::NoLog { dir: dir.to_path_buf() });
            }
            entries => entries.context("read", &log)?,
        };

        // The lengths are taken after the listing, so only the last segment can end early.
        let mut view = FileView::default();
        for entry in entries.iter().filter(|entry| !entry.is_dir && is_needed(&entry.name)) {
            let path = log.join(&entry.name);
            view.add_file(vfs, &path).context("open", &path)?;
        }
        LogFiles::list(&view, dir).map_err(|_| StorageError::NoLog { dir: log })?;

        let path = dir.join(META_PROPERTIES);
        view.add_file(vfs, &path).context("open", &path)?;
        let MetaProperties { cluster_id, node, directory } = MetaProperties::read(&view, dir)?;
        let Some(cluster_id) = cluster_id else {
            return Err(StorageError::Parse { path, error: ParseError::Missing("cluster.id") });
        };

        let state = hide_damage(&mut view, dir)?;
        let owner = node.map(|node| ReplicaKey::new(node, directory));
        Ok(LogSource { view, dir: dir.to_path_buf(), cluster_id, owner, backup: None, state })
    }
}

/// Whether a file in the log's directory says something about the log or the vote.
fn is_needed(name: &str) -> bool {
    match file_names::parse_file_name(name) {
        Some(LogFileKind::Temporary) => false,
        Some(LogFileKind::Derived(_)) => name.ends_with(".snapshot"),
        Some(_) => true,
        None => name == QUORUM_STATE,
    }
}

/// Verifies the log, and makes in the view the repairs that a node would make on the disk.
fn hide_damage(view: &mut FileView, dir: &Path) -> Result<RecoveredState, StorageError> {
    let plan = plan_recovery(view, dir)?;
    for action in &plan.actions {
        match action {
            RepairAction::Remove(path) => view.hide(path),
            RepairAction::Truncate(path, len) => view.shorten(path, *len),
            RepairAction::Create(path) => view.shorten(path, 0),
            RepairAction::CopyTail { from, position, to } => view.add_tail(from, *position, to),
        }
    }
    for note in &plan.recovered.notes {
        if let RepairNote::InvalidSnapshot { path, .. } = note {
            view.hide(path);
        }
    }
    Ok(plan.recovered)
}
