//! Which voters have run before, according to the directory of a controller.
//!
//! A voter with an empty log asks its peers that, and the answer matters most while there is no
//! leader. But a controller that restarts publishes no metadata until it has a leader. So it reads
//! the registrations from its files when it starts.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_metadata::decode_records;
use quorate_node::quorum::has_abstention_marker;
use quorate_protocol::batch::BatchView;
use quorate_protocol::records::MetadataRecord;
use quorate_protocol::snapshot::SnapshotEntry;
use quorate_raft::PersistentState;
use quorate_storage::vfs::Vfs;
use quorate_storage::{LogFiles, StorageError};
use quorate_types::{ControlRecord, NodeId, Offset};

/// What the directory of a controller says about earlier runs of the voters.
#[derive(Debug, Default)]
pub struct VoterHistory {
    /// The controllers with a registration in the snapshot or the log, committed or not.
    pub(super) registered: BTreeSet<NodeId>,
    /// Whether this voter has lost its log, and has not caught up yet.
    pub(super) is_abstaining: bool,
}

impl VoterHistory {
    /// Reads the directory from which `state` was recovered. The search ends once all voters are
    /// found, which is usually in the first batches of the snapshot.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn read(
        vfs: &dyn Vfs,
        log_dir: &Path,
        state: &PersistentState,
    ) -> Result<VoterHistory, StorageError> {
        let is_abstaining = has_abstention_marker(vfs, log_dir);
        let mut history = VoterHistory { registered: BTreeSet::new(), is_abstaining };

        let in_log = state.log.control_records.iter().rev().find_map(|(_, record)| match record {
            ControlRecord::Voters(voters) => Some(voters),
            _ => None,
        });
        let voters = in_log.or(state.static_voters.as_ref());
        let Some(voters) = voters.filter(|_| state.log.end > Offset::ZERO) else {
            return Ok(history);
        };
        let has_all =
            |history: &VoterHistory| voters.ids().all(|id| history.registered.contains(&id));

        let files = LogFiles::list(vfs, log_dir)?;
        let snapshot = state.log.snapshots.keys().next_back();
        if let Some(id) = snapshot {
            for entry in files.open_snapshot(*id)?.entries() {
                if let SnapshotEntry::Data(batch) = entry? {
                    history.add_registrations(&batch);
                }
                if has_all(&history) {
                    return Ok(history);
                }
            }
        }

        // The snapshot covers the segments before the one in which it ends.
        let start = snapshot.map_or(Offset::ZERO, |id| id.offset);
        let first = files.segments().iter().filter(|base| **base <= start).max();
        for base in files.segments().iter().filter(|base| Some(*base) >= first) {
            let mut segment = files.open_segment(*base)?;
            while !has_all(&history)
                && let Some((_, batch)) = segment.next_batch()?
            {
                if batch.base_offset() >= start && !batch.is_control() {
                    history.add_registrations(&batch);
                }
            }
        }
        Ok(history)
    }

    /// A record that cannot be decoded may be uncommitted. Otherwise applying it reports the error.
    fn add_registrations(&mut self, batch: &BatchView) {
        for record in decode_records(batch).unwrap_or_default() {
            if let MetadataRecord::RegisterController(registration) = record.data {
                self.registered.insert(NodeId(registration.controller_id));
            }
        }
    }
}
