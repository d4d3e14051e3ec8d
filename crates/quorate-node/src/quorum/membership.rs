//! This node's place among the voters: stores the state of a [`DiskReplacement`] as an empty file,
//! names the new disk to the leader, and warns of a missing voter, a duplicate id or a wrong
//! address.

use std::path::Path;

use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{Extension, VoterReplacement};
use quorate_raft::{DiskReplacement, IdentityConflict, WrongAddress};
use quorate_storage::vfs::Vfs;
use quorate_types::{DirectoryId, Uuid, VersionRange, Voter};

use super::conversions::{endpoints_from_wire, endpoints_to_wire};
use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use crate::disk::DiskJob;
use crate::io::NodeOutput;
use crate::metrics::Readiness;

/// The file beside `meta.properties` that exists while the replacement is in progress.
const MARKER_FILE: &str = "replacing-voter";

/// The initial state for a controller that is configured to replace its previous disks.
pub fn read_disk_replacement(vfs: &dyn Vfs, log_dir: &Path) -> DiskReplacement {
    if vfs.exists(&log_dir.join(MARKER_FILE)) {
        DiskReplacement::InProgress
    } else {
        DiskReplacement::Enabled
    }
}

/// What has been stored and reported about this node's place among the voters.
#[derive(Debug)]
pub(super) struct MembershipReporter {
    disk_replacement: DiskReplacement,
    identity_conflict: Option<IdentityConflict>,
    wrong_addresses: Vec<WrongAddress>,
    has_reported_missing_voter: bool,
    has_reported_wrong_setting: bool,
}

impl MembershipReporter {
    pub(super) fn new(disk_replacement: DiskReplacement) -> MembershipReporter {
        MembershipReporter {
            disk_replacement,
            identity_conflict: None,
            wrong_addresses: Vec::new(),
            has_reported_missing_voter: false,
            has_reported_wrong_setting: false,
        }
    }

    pub(super) fn update(&mut self, local: &LocalReplica, outbox: &mut Outbox) {
        self.report_identity_conflict(local, outbox);
        self.save_disk_replacement(local, outbox);
        self.report_missing_voter(local, outbox);
        self.report_wrong_addresses(local, outbox);
        self.report_wrong_setting(local, outbox);
    }

    /// Warns once of a mistake that only a restart with other settings corrects.
    fn report_wrong_setting(&mut self, local: &LocalReplica, outbox: &mut Outbox) {
        if self.has_reported_wrong_setting {
            return;
        }

        let id = local.config.raft.local.id;
        let text = if local.lacks_voters() && local.has_committed_log() {
            Readiness::VotersUnknown.to_string()
        } else if !local.config.raft.is_controller && local.raft.election().leader == Some(id) {
            format!(
                "node.id={id} is also the id of the active controller, so this node cannot follow \
                 the metadata; give it another id"
            )
        } else {
            return;
        };
        self.has_reported_wrong_setting = true;
        outbox.warn(text);
    }

    fn report_wrong_addresses(&mut self, local: &LocalReplica, outbox: &mut Outbox) {
        let reported = std::mem::replace(&mut self.wrong_addresses, local.raft.wrong_addresses());
        for wrong in &self.wrong_addresses {
            if !reported.iter().any(|known| known.voter == wrong.voter) {
                outbox.warn(wrong.to_string());
            }
        }
    }

    /// Warns once when this node begins to wait for another process with its id.
    fn report_identity_conflict(&mut self, local: &LocalReplica, outbox: &mut Outbox) {
        let conflict = local.raft.identity_conflict();
        if conflict == self.identity_conflict {
            return;
        }

        if let Some(conflict) = &conflict {
            outbox.warn(conflict.to_string());
        }
        self.identity_conflict = conflict;
    }

    /// Stores a new state.
    fn save_disk_replacement(&mut self, local: &LocalReplica, outbox: &mut Outbox) {
        let state = local.raft.disk_replacement();
        if state == self.disk_replacement {
            return;
        }
        self.disk_replacement = state;

        let exists = state == DiskReplacement::InProgress;
        outbox.outputs.push(NodeOutput::Disk(DiskJob::SetMarker { name: MARKER_FILE, exists }));
        if exists {
            let id = local.config.raft.local.id;
            let text = format!(
                "this directory is new, and takes the place of the previous one as voter {id} once there is a leader"
            );
            outbox.warn(text);
        }
    }

    /// Warns once when this node learns that it stays an observer. Its operator may expect it to
    /// join.
    fn report_missing_voter(&mut self, local: &LocalReplica, outbox: &mut Outbox) {
        let config = &local.config.raft;
        let voters = local.raft.voters();
        if self.disk_replacement != DiskReplacement::Enabled || config.auto_join {
            return;
        }

        let id = config.local.id;
        if voters.is_empty() || voters.contains_id(id) {
            self.has_reported_missing_voter = false;
            return;
        }

        // Until this node has caught up, the voter set may be outdated.
        if local.has_committed_log() && !self.has_reported_missing_voter {
            self.has_reported_missing_voter = true;
            outbox.warn(format!(
                "controller {id} was removed from the voters or never added, and stays an observer; \
                 `quorate quorum add` makes it a voter"
            ));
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
