//! Turns the recovered state of a log directory into the initial state of Raft.

use std::collections::BTreeMap;

use quorate_raft::{ElectionState, LogSummary, PersistentState};
use quorate_storage::{RecoveredState, RecoveredVote, VoteLoss};
use quorate_types::__private::REJOIN_ADVICE;
use quorate_types::{ControlRecord, DirectoryId, Epoch, OffsetAndEpoch, ReplicaKey, VoterSet};

/// The file with the node's vote is lost, so it could vote twice.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the vote of this controller is lost beside a log of epoch {last_log_epoch}: {quorum_state_path}: {problem}; \
     it must not vote again with this directory; if the file was moved away, put it back. If that is \
     impossible: {REJOIN_ADVICE}. To join a Kafka cluster, format with --no-initial-controllers"
)]
pub struct VoteLost {
    /// The file, `quorum-state`.
    pub quorum_state_path: String,
    /// The error.
    pub problem: VoteLoss,
    /// The highest epoch in the log.
    pub last_log_epoch: Epoch,
}

/// The initial state of Raft. If the vote is lost, a node that `votes` cannot start, and a broker
/// continues as an observer.
///
/// # Errors
/// If the vote is lost.
pub fn initial_raft_state(
    recovered: &RecoveredState,
    static_voters: Option<VoterSet>,
    votes: bool,
) -> Result<PersistentState, VoteLost> {
    // Connections and disk threads end with the node, so no incarnation has to be stored.
    let election = match &recovered.vote {
        RecoveredVote::NeverVoted => None,
        RecoveredVote::Known(state) => Some(ElectionState {
            epoch: state.epoch,
            leader: state.leader,
            voted: state.voted,
            incarnation: 0,
        }),
        // A second vote in one epoch could elect a second leader (Raft, section 5.2).
        RecoveredVote::Lost { path, problem, min_epoch } if votes => {
            return Err(VoteLost {
                quorum_state_path: path.display().to_string(),
                problem: problem.clone(),
                last_log_epoch: *min_epoch,
            });
        }
        RecoveredVote::Lost { min_epoch, .. } => {
            Some(ElectionState { epoch: *min_epoch, ..ElectionState::default() })
        }
    };

    // The initial snapshot `0-0` holds only the first voters. As in Kafka, it is not served to
    // peers.
    let snapshots: BTreeMap<OffsetAndEpoch, u64> = recovered
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.id != OffsetAndEpoch::default())
        .map(|snapshot| (snapshot.id, snapshot.size))
        .collect();

    let log = LogSummary {
        start: recovered.log_start,
        end: recovered.end,
        epochs: recovered.epochs.clone(),
        history: recovered.history.clone(),
        control_records: recovered.control.clone(),
        snapshots,
    };
    Ok(PersistentState { election, log, static_voters })
}

/// The directory id of this node in the voter set, if it differs from the local directory id. Such
/// a node has no vote.
pub fn conflicting_directory_id(
    recovered: &RecoveredState,
    local: ReplicaKey,
) -> Option<DirectoryId> {
    let voters = recovered.control.iter().rev().find_map(|(_, record)| match record {
        ControlRecord::Voters(voters) => Some(voters),
        _ => None,
    })?;

    let known = voters.get(local.id)?.directory?;
    if local.directory == Some(known) { None } else { Some(known) }
}
