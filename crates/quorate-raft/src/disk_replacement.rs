//! A controller with a new disk takes the place of its previous disk among the voters.
//!
//! Kafka's auto-join (KIP-853) also does that, but it adds every controller that is no voter, so it
//! undoes each removal. Here the operator decides which ids are voters, and a controller only
//! renews the directory of its own id.
//!
//! That takes two voter changes, a removal and an addition. Between them the log looks as if an
//! operator had removed the voter. So both sides remember the addition, and either completes it if
//! the other fails:
//!
//! - The request for the removal names the new disk (`follower.rs`), and the leader adds it right
//!   after the commit, even if the node has stopped. The id thus stays among the voters: its
//!   silence is noticed, and any later disk replaces it. The request names the new disk only if the
//!   node reaches itself at its advertised address.
//! - The node stores that it has requested the removal itself. It requests the addition if the
//!   leader changes, or if the leader is a Kafka controller.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Enabled` | the node requests the removal of its previous disk | `InProgress` |
//! | `InProgress` | a voter set with its directory is committed, and no later one has another | `Enabled` |

use quorate_types::{NodeId, Voter};

use crate::Raft;
use crate::rpc::RemoveVoterRequest;

/// Whether a controller that starts with a new disk takes the place of its previous disk in the
/// voter set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum DiskReplacement {
    /// The controller stays an observer, unless [`auto_join`](crate::Config::auto_join) is set.
    #[default]
    Disabled,
    /// The controller replaces the voter that has the same node id. If there is no such voter, the
    /// controller stays an observer.
    Enabled,
    /// The controller has requested the removal of its previous disk, so it joins even if no voter
    /// has its node id any more.
    InProgress,
}

impl<P> Raft<P> {
    /// The state of the replacement. The driver stores it and passes it as
    /// [`Config::disk_replacement`](crate::Config::disk_replacement) at the next start. If
    /// `InProgress` is lost, the node may stay an observer until an operator adds it.
    pub fn disk_replacement(&self) -> DiskReplacement {
        self.disk_replacement
    }

    /// Whether this node, which is not a voter, may take the place of its previous disk.
    pub(crate) fn can_replace_previous_disk(&self) -> bool {
        match self.disk_replacement {
            DiskReplacement::Disabled => false,
            DiskReplacement::Enabled => self.voters().contains_id(self.config.local.id),
            DiskReplacement::InProgress => true,
        }
    }

    pub(crate) fn begin_disk_replacement(&mut self) {
        if self.disk_replacement == DiskReplacement::Enabled {
            self.disk_replacement = DiskReplacement::InProgress;
        }
    }

    /// The voter that the leader adds after a removal, if the request names one that could be
    /// added.
    pub(crate) fn valid_replacement(&self, remove: &RemoveVoterRequest) -> Option<(NodeId, Voter)> {
        let id = remove.voter.id;
        let voter = remove.replacement.as_ref()?;

        // A leader resigns after its own removal.
        let is_valid = id != self.config.local.id
            && voter.directory.is_some()
            && voter.kraft_versions.contains(self.kraft_version().0)
            && self.has_default_endpoint(&voter.endpoints);
        is_valid.then(|| (id, voter.clone()))
    }

    /// Ends the replacement once the addition cannot be truncated. Any later removal comes from an
    /// operator, and may have arrived in the same fetch. An earlier time as a voter does not count:
    /// this disk may have been replaced, and have returned.
    pub(crate) fn update_disk_replacement(&mut self) {
        if self.disk_replacement == DiskReplacement::InProgress
            && let Some(committed) = self.high_watermark.max(self.leader_high_watermark())
            && self.voter_set_history.was_last_voter_before(self.config.local, committed)
        {
            self.disk_replacement = DiskReplacement::Enabled;
        }
    }
}
