//! Opens a log: locks the directory, repairs the log, and opens its segments.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::LogConfig;
use super::metadata_log::MetadataLog;
use super::recovery::{LogRepairPlan, RepairAction, TEMPORARY_SEGMENT_EXTENSION, plan_recovery};
use super::shared_log::{LogState, Segment, SharedLogState};
use super::vote_marker;
use crate::error::{IoContext, StorageError};
use crate::file_names;
use crate::recovered_state::RecoveredState;
use crate::vfs::{LockGuard, OpenMode, Vfs, read_chunk, replace_file};

/// The content of `partition.metadata`: the topic id of the metadata log.
const PARTITION_METADATA: &[u8] = b"version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAQ";

const COPY_CHUNK_BYTES: u64 = 1024 * 1024;

impl MetadataLog {
    /// Locks a log directory, and opens or creates its log. Repairs the damage that a crash can
    /// cause, or that the latest snapshot covers. The returned state is durable.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        log_dir: &Path,
        config: LogConfig,
    ) -> Result<(MetadataLog, RecoveredState), StorageError> {
        let dir = log_dir.join(file_names::METADATA_PARTITION_DIR);

        // The lock comes before the repair: the last batch of a running node can look like a torn
        // write.
        vfs.create_dir_all(&dir).context("create", &dir)?;
        let lock = lock_log_dir(&*vfs, log_dir)?;
        let plan = plan_recovery(&*vfs, log_dir)?;
        apply_repairs(&*vfs, &dir, &plan.actions)?;

        let partition_metadata = dir.join(file_names::PARTITION_METADATA);
        if !vfs.exists(&partition_metadata) {
            replace_file(&*vfs, &partition_metadata, PARTITION_METADATA)
                .context("write", &partition_metadata)?;
        }

        let state = open_segments(&*vfs, &dir, &plan)?;
        // A killed process may have written data that is not on the disk yet. Raft takes the
        // recovered log for durable and acknowledges it, so it must be.
        state.last_segment.file.sync().context("sync", &state.last_segment.path)?;
        vfs.sync_dir(&dir).context("sync", &dir)?;

        // Kafka writes no marker, and a crash can come between a vote and its marker.
        let has_vote = vote_marker::has_quorum_state(&*vfs, log_dir);
        if has_vote {
            vote_marker::write_vote_marker(&*vfs, log_dir)?;
        }

        let shared = SharedLogState::new(state);
        let log_dir = log_dir.to_path_buf();
        let log = MetadataLog::new(vfs, log_dir, config, shared, plan.epochs, lock, has_vote);
        Ok((log, plan.recovered))
    }

    /// Returns the state that [`MetadataLog::open`] would return, without changing any file.
    pub fn verify(vfs: &dyn Vfs, log_dir: &Path) -> Result<RecoveredState, StorageError> {
        plan_recovery(vfs, log_dir).map(|plan| plan.recovered)
    }
}

pub(crate) fn lock_log_dir(
    vfs: &dyn Vfs,
    log_dir: &Path,
) -> Result<Box<dyn LockGuard>, StorageError> {
    let path = log_dir.join(file_names::LOCK);
    match vfs.lock(&path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(StorageError::Locked { path })
        }
        lock => lock.context("lock", &path),
    }
}

/// Performs the actions in order. Each is durable before the next, so the next start can complete
/// an interrupted repair.
fn apply_repairs(vfs: &dyn Vfs, dir: &Path, actions: &[RepairAction]) -> Result<(), StorageError> {
    for action in actions {
        match action {
            RepairAction::Remove(path) => vfs.remove(path).context("remove", path)?,
            RepairAction::Truncate(path, len) => {
                let file = vfs.open(path, OpenMode::Write).context("open", path)?;
                file.truncate(*len).context("truncate", path)?;
                file.sync().context("sync", path)?;
            }
            RepairAction::Create(path) => {
                let file = vfs.open(path, OpenMode::Truncate).context("create", path)?;
                file.sync().context("sync", path)?;
            }
            RepairAction::CopyTail { from, position, to } => copy_tail(vfs, from, *position, to)?,
        }
        vfs.sync_dir(dir).context("sync", dir)?;
    }
    Ok(())
}

fn copy_tail(vfs: &dyn Vfs, from: &Path, start: u64, to: &Path) -> Result<(), StorageError> {
    let temporary = &to.with_extension(TEMPORARY_SEGMENT_EXTENSION);
    let source = vfs.open(from, OpenMode::Read).context("open", from)?;
    let copy = vfs.open(temporary, OpenMode::Truncate).context("create", temporary)?;

    let mut copied = 0;
    loop {
        let chunk = read_chunk(&*source, start + copied, COPY_CHUNK_BYTES).context("read", from)?;
        if chunk.is_empty() {
            break;
        }
        copy.write_at(copied, &chunk).context("write", temporary)?;
        copied += chunk.len() as u64;
    }

    copy.sync().context("sync", temporary)?;
    vfs.rename(temporary, to).context("rename", temporary)
}

fn open_segments(
    vfs: &dyn Vfs,
    dir: &Path,
    plan: &LogRepairPlan,
) -> Result<LogState, StorageError> {
    let open = |base, size, index| -> Result<Segment, StorageError> {
        let path = dir.join(file_names::segment_file_name(base, "log"));
        let file = vfs.open(&path, OpenMode::Write).context("open", &path)?;
        Ok(Segment { base, path, file, size, index })
    };

    let mut older = Vec::new();
    for segment in &plan.segments {
        older.push(open(segment.base, segment.size, segment.index.clone())?);
    }

    let recovered = &plan.recovered;
    let last = match older.pop() {
        Some(last) => last,
        None => open(recovered.end, 0, Default::default())?,
    };

    Ok(LogState {
        start: recovered.log_start,
        end: recovered.end,
        older_segments: older,
        last_segment: last,
        snapshots: recovered.snapshots.clone(),
    })
}
