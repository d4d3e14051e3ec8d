//! Stores the state of a [`DiskReplacement`] as an empty file, names the new disk to the leader,
//! and warns if there is no voter to replace.

use std::path::Path;

use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{Extension, VoterReplacement};
use quorate_raft::DiskReplacement;
use quorate_storage::vfs::Vfs;
use quorate_types::{DirectoryId, Uuid, VersionRange, Voter};

use super::conversions::{endpoints_from_wire, endpoints_to_wire};
use super::{Quorum, QuorumEvent};
use crate::disk::DiskJob;
use crate::io::NodeOutput;

/// The file beside `meta.properties` that exists while the replacement is in progress.
const MARKER_FILE: &str = "replacing-voter";

/// The state with which a controller starts that replaces its previous disks.
pub fn read_disk_replacement(vfs: &dyn Vfs, log_dir: &Path) -> DiskReplacement {
    if vfs.exists(&log_dir.join(MARKER_FILE)) {
        DiskReplacement::InProgress
    } else {
        DiskReplacement::Enabled
    }
}

impl Quorum {
    /// Stores a new state.
    pub(super) fn save_disk_replacement(&mut self) {
        let state = self.raft.disk_replacement();
        if state == self.config.raft.disk_replacement {
            return;
        }
        self.config.raft.disk_replacement = state;

        let exists = state == DiskReplacement::InProgress;
        self.outputs.push(NodeOutput::Disk(DiskJob::SetMarker { name: MARKER_FILE, exists }));
        if exists {
            let id = self.config.raft.local.id;
            let text = format!(
                "this directory is new, and takes the place of the previous one as voter {id} once there is a leader"
            );
            self.events.push_back(QuorumEvent::Warning(text));
        }
    }

    /// Warns once when this node learns that it stays an observer. Its operator may expect it to
    /// join.
    pub(super) fn report_missing_voter(&mut self) {
        let config = &self.config.raft;
        let voters = self.raft.voters();
        if config.disk_replacement != DiskReplacement::Enabled || config.auto_join {
            return;
        }

        let id = config.local.id;
        if voters.is_empty() || voters.contains_id(id) {
            self.has_reported_missing_voter = false;
            return;
        }

        // Until then the voter set may be outdated.
        let has_caught_up =
            self.raft.leader_high_watermark().is_some_and(|end| self.raft.log_end() >= end);
        if has_caught_up && !self.has_reported_missing_voter {
            self.has_reported_missing_voter = true;
            self.events.push_back(QuorumEvent::Warning(format!(
                "controller {id} was removed from the voters or never added, and stays an observer; \
                 `quorate quorum add` makes it a voter"
            )));
        }
    }
}

/// The tagged fields of a RemoveRaftVoter request that names the new disk of the voter.
pub(super) fn replacement_to_wire(replacement: Option<&Voter>) -> UnknownTags {
    let mut tags = UnknownTags::default();
    let Some(voter) = replacement else {
        return tags;
    };

    let message = VoterReplacement {
        directory_id: voter.directory.map_or(Uuid::ZERO, |directory| directory.0),
        listeners: endpoints_to_wire(&voter.endpoints),
        min_kraft_version: voter.kraft_versions.min,
        max_kraft_version: voter.kraft_versions.max,
        ..Default::default()
    };
    message.add_to(&mut tags);
    tags
}

/// The new disk that a RemoveRaftVoter request names.
pub(super) fn replacement_from_wire(tags: &UnknownTags) -> Option<Voter> {
    let message = VoterReplacement::find_in(tags)?;
    Some(Voter {
        directory: message.directory_id.non_zero().map(DirectoryId),
        endpoints: endpoints_from_wire(message.listeners),
        kraft_versions: VersionRange {
            min: message.min_kraft_version,
            max: message.max_kraft_version,
        },
    })
}
