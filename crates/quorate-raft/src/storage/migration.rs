//! Storages from before format 1 of the election state.
//!
//! In those versions the program encoded the [`ElectionState`] itself, and kept the cluster id and
//! the directory id elsewhere. Only the program can supply these three, so the migration is a call
//! of its own. The snapshot and the log already had today's form.

use std::error::Error;

use quorate_types::{ControlRecord, VoterSet};

use super::snapshot::Snapshot;
use super::stored_raft::{read_identity, summarize_log};
use super::{RaftStorage, RaftStorageError, StorageIdentity, failed};
use crate::{ElectionState, LogSummary};

/// Adds the identity to a storage whose election state your program has encoded itself, so that
/// [`StoredRaft::open`](crate::StoredRaft::open) accepts the storage. The vote, the snapshot and
/// the log stay as they are. A storage that already has this identity is left unchanged, so you can
/// repeat the call after a crash.
///
/// [`RaftStorage::read_election`] must return the old bytes, and `decode` turns them into the
/// election state. `identity` has the node id and the directory id that the node had in its
/// [`Config::local`](crate::Config::local), and the same cluster id on all nodes.
///
/// # Errors
/// If the storage or `decode` fails, or if the storage knows this node under another identity.
/// Nothing has changed then.
pub fn migrate_storage<S: RaftStorage, E: Into<Box<dyn Error + Send + Sync>>>(
    storage: &mut S,
    identity: &StorageIdentity,
    decode: impl FnOnce(&[u8]) -> Result<ElectionState, E>,
) -> Result<(), RaftStorageError> {
    let foreign = |stored| RaftStorageError::ForeignStorage {
        stored: Box::new(stored),
        cluster_id: identity.cluster_id.clone(),
        local: identity.replica_key(),
    };

    // The program's own encoding may begin like format 1, and then counts as damaged.
    let unreadable = match read_identity(storage) {
        Ok((stored, _)) if stored == *identity => return storage.sync().map_err(failed("sync")),
        Ok((stored, _)) => return Err(foreign(stored)),
        Err(error @ (RaftStorageError::OlderFormat | RaftStorageError::Damaged { .. })) => error,
        Err(error) => return Err(error),
    };
    let bytes = storage.read_election().map_err(failed("read_election"))?.ok_or(unreadable)?;
    let election = decode(&bytes).map_err(failed("read_election"))?;

    // Only the initial voters had a snapshot from the beginning.
    let stored = storage.read_snapshot().map_err(failed("read_snapshot"))?;
    let has_snapshot = stored.is_some();
    let snapshot = stored.map_or_else(|| Ok(Snapshot::without_voters()), Snapshot::decode)?;

    // Under a wrong directory id the node would silently stop being a voter.
    let log = summarize_log(storage, &snapshot)?;
    let voter = latest_voters(&log).and_then(|voters| voters.get(identity.node_id));
    if let Some(directory_id) = voter.and_then(|voter| voter.directory)
        && directory_id != identity.directory_id
    {
        return Err(foreign(StorageIdentity { directory_id, ..identity.clone() }));
    }

    // The identity becomes durable last, so that a storage which opens has its snapshot.
    if !has_snapshot {
        storage.save_snapshot(&snapshot.bytes).map_err(failed("save_snapshot"))?;
        storage.sync().map_err(failed("sync"))?;
    }
    storage.save_election(&identity.encode_with(election)).map_err(failed("save_election"))?;
    storage.sync().map_err(failed("sync"))
}

fn latest_voters(log: &LogSummary) -> Option<&VoterSet> {
    log.control_records.iter().rev().find_map(|(_, record)| match record {
        ControlRecord::Voters(voters) => Some(voters),
        _ => None,
    })
}
