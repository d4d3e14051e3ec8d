//! Reads a node's vote, and marks the directory after the first one, so that a lost vote is
//! detected.
//!
//! If `quorum-state` is missing, the node must not vote again unless it has never voted. To
//! distinguish the two, the directory's id is written to `.lock` after the first vote. Kafka
//! creates the same file and leaves it empty. A directory whose `.lock` contains its id but which
//! has no `quorum-state` has lost its vote, even if all other files are missing too. Formatting the
//! directory again assigns a new id, which invalidates the marker.

use std::io;
use std::path::{Path, PathBuf};

use quorate_types::{DirectoryId, Epoch, Offset};

use crate::error::{IoContext, ParseError, StorageError};
use crate::file_names;
use crate::meta_properties::MetaProperties;
use crate::quorum_state::QuorumState;
use crate::recovered_state::{RecoveredVote, VoteLoss};
use crate::vfs::{OpenMode, Vfs};

/// The maximum size of a valid `quorum-state`.
const MAX_QUORUM_STATE_BYTES: u64 = 1024 * 1024;

/// The maximum size of a valid marker.
const MAX_MARKER_BYTES: u64 = 1024;

/// Reads the vote. The log ends at `end`, and its last epoch is `log_epoch`.
pub(super) fn read_vote(
    vfs: &dyn Vfs,
    log_dir: &Path,
    end: Offset,
    log_epoch: Epoch,
) -> Result<RecoveredVote, StorageError> {
    let path = quorum_state_path(log_dir);
    let lost = |path, problem| Ok(RecoveredVote::Lost { path, problem, min_epoch: log_epoch });

    if !vfs.exists(&path) {
        // A node learns of an epoch before it accepts records of it, so a log implies the file.
        if log_epoch > Epoch(0) || end > Offset::ZERO {
            return lost(path, VoteLoss::Missing);
        }
        if has_vote_marker(vfs, log_dir)? {
            return lost(path, VoteLoss::DirectoryCleared);
        }
        return Ok(RecoveredVote::NeverVoted);
    }

    let bytes = vfs.read_all(&path, MAX_QUORUM_STATE_BYTES).context("read", &path)?;
    match QuorumState::decode(&bytes) {
        // An epoch is saved before its records are appended. So this file is an old copy, and the
        // node may have voted since.
        Ok(state) if state.epoch < log_epoch => {
            lost(path, VoteLoss::Outdated { epoch: state.epoch })
        }
        Ok(state) => Ok(RecoveredVote::Known(state)),
        // The vote in a newer format is not lost, and must not be overwritten.
        Err(error @ ParseError::Version(_)) => Err(StorageError::Parse { path, error }),
        Err(problem) => lost(path, VoteLoss::Invalid(problem)),
    }
}

/// Whether `quorum-state` exists.
pub(super) fn has_quorum_state(vfs: &dyn Vfs, log_dir: &Path) -> bool {
    vfs.exists(&quorum_state_path(log_dir))
}

/// Whether `.lock` shows that the node has voted since the directory was formatted.
fn has_vote_marker(vfs: &dyn Vfs, log_dir: &Path) -> Result<bool, StorageError> {
    let Some(directory) = read_directory_id(vfs, log_dir) else {
        return Ok(false);
    };

    let path = log_dir.join(file_names::LOCK);
    match vfs.read_all(&path, MAX_MARKER_BYTES) {
        Ok(marker) => Ok(marker == vote_marker_content(directory)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error).context("read", &path),
    }
}

/// Writes the marker after a vote was made durable. The caller holds the lock on the file.
pub(super) fn write_vote_marker(vfs: &dyn Vfs, log_dir: &Path) -> Result<(), StorageError> {
    let Some(directory) = read_directory_id(vfs, log_dir) else {
        return Ok(());
    };
    if has_vote_marker(vfs, log_dir)? {
        return Ok(());
    }

    // The file is written in place. A rename would replace it by a file that nobody has locked.
    let path = log_dir.join(file_names::LOCK);
    let file = vfs.open(&path, OpenMode::Truncate).context("open", &path)?;
    file.write_at(0, &vote_marker_content(directory)).context("write", &path)?;
    file.sync().context("sync", &path)?;
    vfs.sync_dir(log_dir).context("sync", log_dir)
}

fn quorum_state_path(log_dir: &Path) -> PathBuf {
    log_dir.join(file_names::METADATA_PARTITION_DIR).join(file_names::QUORUM_STATE)
}

fn vote_marker_content(directory: DirectoryId) -> Vec<u8> {
    format!("{directory}\n").into_bytes()
}

/// The id of the directory, if it is formatted.
fn read_directory_id(vfs: &dyn Vfs, log_dir: &Path) -> Option<DirectoryId> {
    MetaProperties::read(vfs, log_dir).ok()?.directory
}
