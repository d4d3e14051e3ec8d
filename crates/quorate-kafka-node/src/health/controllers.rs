//! The problems of single controllers, and those that show only in the reports of several.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::MetadataImage;
use quorate_node::io::Address;
use quorate_node::metrics::{Readiness, StorageMetrics};
use quorate_node::quorum::LOST_LOG_ADVICE;
use quorate_raft::WrongAddress;
use quorate_types::{NodeId, ReplicaKey, Uuid};

use super::{HealthReport, Problem, ProblemKind, VoterAddress};

const SPLIT_BRAIN_ADVICE: &str = "each quorum accepts changes that the others never see; keep the one that the brokers \
                                  follow, stop the other controllers, and let them join with new directories";

/// The problems of a controller's storage.
pub fn storage_problems(node: NodeId, storage: &StorageMetrics) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some((fault, description)) = &storage.fault {
        let summary = format!("The storage of controller {node} {fault}");
        problems.push(Problem {
            detail: Some(description.clone()),
            ..Problem::new(ProblemKind::FailedStorage, Some(node), summary)
        });
    }

    if let Some(bytes) = storage.available_bytes.filter(|_| storage.is_nearly_full) {
        let summary =
            format!("The disk of controller {node} is nearly full, with {bytes} bytes left");
        problems.push(Problem::new(ProblemKind::NearlyFullDisk, Some(node), summary));
    }
    problems
}

/// The problem of a controller whose log and settings name no voters.
pub(crate) fn unknown_voters_problem(node: NodeId) -> Problem {
    let summary = format!("Controller {node} does not know the voters");
    Problem {
        detail: Some(Readiness::VotersUnknown.to_string()),
        ..Problem::new(ProblemKind::NotVoting, Some(node), summary)
    }
}

/// The problem of a voter that abstains from elections.
pub(crate) fn lost_log_problem(node: NodeId) -> Problem {
    let summary = format!("Controller {node} has lost its log");
    Problem {
        detail: Some(LOST_LOG_ADVICE.to_owned()),
        ..Problem::new(ProblemKind::NotVoting, Some(node), summary)
    }
}

/// Why SCRAM must not be the mechanism between controllers, and what to use instead.
pub const SCRAM_BETWEEN_CONTROLLERS: &str = "the users of SCRAM are part of the metadata, which a \
    controller reads only once there is a leader, so several voters elect none after all have \
    stopped; use PLAIN or certificates between controllers";

/// The problem of a controller that logs in to its peers with SCRAM.
pub(crate) fn scram_problem(node: NodeId) -> Problem {
    let summary = format!("Controller {node} logs in to other controllers with SCRAM");
    Problem {
        detail: Some(SCRAM_BETWEEN_CONTROLLERS.to_owned()),
        ..Problem::new(ProblemKind::ScramBetweenControllers, Some(node), summary)
    }
}

/// The problem of a voter that does not respond at its advertised address.
pub(crate) fn wrong_address_problem(wrong: &WrongAddress) -> Problem {
    let summary = format!("The advertised address of controller {} does not work", wrong.voter);
    Problem {
        detail: Some(wrong.to_string()),
        ..Problem::new(ProblemKind::WrongAddress, Some(wrong.voter), summary)
    }
}

/// The problem of a recovered leader that refuses the fetches of these brokers, if there are any.
/// Their heartbeats are accepted, so nothing else shows that they act on outdated metadata.
pub(crate) fn refused_brokers_problem<'a>(
    image: &MetadataImage,
    refused: impl Iterator<Item = (ReplicaKey, &'a str)>,
) -> Option<Problem> {
    let mut refused = refused.peekable();
    let (_, first_reason) = *refused.peek()?;

    let name = |(key, _): (ReplicaKey, &str)| match key.directory {
        None => format!("broker {}", key.id),
        Some(directory) => {
            match image.brokers().find(|known| known.directories.contains(&directory)) {
                Some(broker) => format!("broker {}", broker.id),
                None => format!("the broker with the directory id {directory}"),
            }
        }
    };
    let names = refused.map(name).collect::<Vec<_>>().join(", ");

    let summary = format!("The recovered quorum gives no metadata to {names}");
    Some(Problem {
        detail: Some(format!("{first_reason}; see docs/recovery.md#a-broker-has-a-newer-log")),
        ..Problem::new(ProblemKind::RefusedBroker, None, summary)
    })
}

/// The problem of a leader that knows leaders of other quorums, if there are any.
pub(crate) fn split_brain_problem<'a>(
    node: NodeId,
    others: impl Iterator<Item = (NodeId, &'a Address)>,
) -> Option<Problem> {
    let others: Vec<_> = others.map(|(id, at)| format!("controller {id} at {at}")).collect();
    if others.is_empty() {
        return None;
    }

    let summary =
        format!("Split brain: controller {node} is not the only leader with this cluster id");
    Some(Problem {
        detail: Some(format!("other leaders: {}; {SPLIT_BRAIN_ADVICE}", others.join(", and "))),
        ..Problem::new(ProblemKind::SplitBrain, Some(node), summary)
    })
}

/// Extends the problems of the quorum with the problems that its controllers report, and with
/// disagreements between their reports. If a report reveals the cause of a problem, the cause
/// replaces the symptom. Several reports may come from the same controller.
pub fn add_controller_problems(problems: &mut Vec<Problem>, reports: &[&HealthReport]) {
    let by_process: BTreeMap<_, _> = reports
        .iter()
        .map(|report| ((report.node_id, report.incarnation_id, report.epoch), *report))
        .collect();
    let mut found: Vec<Problem> =
        by_process.values().flat_map(|report| &report.own_problems).map(Problem::from).collect();

    // Both a voter and its leader may report its address.
    let mut reported = BTreeSet::new();
    found.retain(|problem| {
        problem.kind != ProblemKind::WrongAddress || reported.insert(problem.node)
    });

    // One problem names all leaders. They may not have noticed each other yet.
    let leads = |report: &&HealthReport| report.has_leader && report.leader_id == report.node_id;
    let leaders: Vec<&HealthReport> = by_process.values().copied().filter(leads).collect();
    let latest = leaders.iter().copied().max_by_key(|report| report.epoch);
    if let Some(latest) = latest {
        if leaders.iter().any(|other| is_other_quorum(other, latest)) {
            found.retain(|problem| problem.kind != ProblemKind::SplitBrain);
            found.insert(0, several_leaders_problem(&leaders));
        } else {
            found.extend(
                by_process.values().filter_map(|report| other_leader_problem(report, latest)),
            );
        }
    }

    // Its peers see only that such a voter is silent, and would blame the network.
    let failed = found.iter().filter(|problem| problem.kind == ProblemKind::FailedStorage);
    let failed: BTreeSet<_> = failed.map(|problem| problem.node).collect();
    problems.retain(|problem| {
        let is_symptom =
            matches!(problem.kind, ProblemKind::SilentVoter | ProblemKind::LaggingController);
        !is_symptom || !failed.contains(&problem.node)
    });
    problems.splice(..0, found);
}

/// Whether a leader belongs to another quorum than the leader of the latest epoch. Within one
/// quorum an epoch has one leader, and the successor of a leader is one of its voters.
fn is_other_quorum(leader: &HealthReport, latest: &HealthReport) -> bool {
    if leader.epoch == latest.epoch {
        return (leader.node_id, leader.incarnation_id) != (latest.node_id, latest.incarnation_id);
    }
    !voter_entry(leader, latest.node_id).is_some_and(|entry| has_directory(entry, latest))
}

fn several_leaders_problem(leaders: &[&HealthReport]) -> Problem {
    let describe = |leader: &&HealthReport| {
        let address = voter_entry(leader, leader.node_id).and_then(|voter| voter.address.as_ref());
        let at = address.map(|address| format!(" at {address}")).unwrap_or_default();
        format!("controller {}{at} leads in epoch {}", leader.node_id, leader.epoch)
    };
    let list = leaders.iter().map(describe).collect::<Vec<_>>().join(", ");

    let summary = format!("Split brain: there are {} leaders with one cluster id", leaders.len());
    Problem {
        detail: Some(format!("{list}; {SPLIT_BRAIN_ADVICE}")),
        ..Problem::new(ProblemKind::SplitBrain, None, summary)
    }
}

/// The problem of a controller that has a live leader, but another one. That is normal for a moment
/// during a failover.
fn other_leader_problem(report: &HealthReport, leader: &HealthReport) -> Option<Problem> {
    let is_same = (report.leader_id, report.epoch) == (leader.node_id, leader.epoch)
        && voter_entry(report, leader.node_id).is_none_or(|entry| has_directory(entry, leader));
    if is_same || !report.has_leader {
        return None;
    }

    let summary = format!(
        "Controller {} follows leader {} in epoch {}, but controller {} leads in epoch {}; unless a \
         failover is under way, that is a split brain",
        report.node_id, report.leader_id, report.epoch, leader.node_id, leader.epoch
    );
    Some(Problem::new(ProblemKind::LaggingController, Some(NodeId(report.node_id)), summary))
}

fn voter_entry(report: &HealthReport, id: i32) -> Option<&VoterAddress> {
    report.voters.iter().find(|voter| voter.id == id)
}

/// Static voters have no directory.
fn has_directory(entry: &VoterAddress, controller: &HealthReport) -> bool {
    entry.directory_id == Uuid::ZERO || entry.directory_id == controller.directory_id
}
