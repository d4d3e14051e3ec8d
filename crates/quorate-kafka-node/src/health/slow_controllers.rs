//! Controllers with a slow disk or a slow link, and the problems that they cause for brokers and
//! workers.
//!
//! Sessions and leases expire when commits take too long. The metadata then looks as if the workers
//! had failed, and the usual advice would make an operator restart healthy workers.

use std::collections::BTreeSet;

use quorate_node::metrics::{QuorumMetrics, StorageMetrics};
use quorate_types::NodeId;

use super::shards::{CRASH_LOOP_ADVICE, NO_LEASE_ADVICE, UNOWNED_ADVICE, UNSERVED_ADVICE};
use super::{FENCED_CAUSES, Problem, ProblemKind};

/// The phrases with which a summary begins to attribute an expired session or lease to the broker
/// or worker.
const MISLEADING_ADVICE: [&str; 5] =
    [FENCED_CAUSES, CRASH_LOOP_ADVICE, NO_LEASE_ADVICE, UNOWNED_ADVICE, UNSERVED_ADVICE];

/// The slow disk and the slow link that a controller has detected.
pub fn slow_controller_problems(
    node: NodeId,
    quorum: &QuorumMetrics,
    storage: &StorageMetrics,
) -> Vec<Problem> {
    let problem = |kind, part: &str, description: &Option<String>| {
        let summary = format!("{part} of controller {node} is slow");
        Some(Problem {
            detail: Some(description.clone()?),
            ..Problem::new(kind, Some(node), summary)
        })
    };
    let disk = problem(ProblemKind::SlowDisk, "The disk", &storage.slow_disk);
    let link = problem(ProblemKind::SlowLink, "A network link", &quorum.slow_link);
    disk.into_iter().chain(link).collect()
}

/// Replaces the advice about brokers and workers with the likely cause, if commits wait for a slow
/// controller.
pub fn attribute_to_slow_controllers(
    problems: &mut [Problem],
    leader: Option<NodeId>,
    voters: &BTreeSet<NodeId>,
) {
    let Some(cause) = cause_of_slow_commits(problems, leader, voters) else {
        return;
    };

    for problem in problems {
        if let Some(start) =
            MISLEADING_ADVICE.iter().find_map(|advice| problem.summary.find(advice))
        {
            let symptom = problem.summary[..start].trim_end_matches([' ', '.', ':', ';']);
            problem.summary = format!("{symptom}. The likely cause is {cause}; fix that first");
        }
    }
}

/// A commit waits for the leader and for a majority, so one slow standby among healthy voters
/// explains nothing.
fn cause_of_slow_commits(
    problems: &[Problem],
    leader: Option<NodeId>,
    voters: &BTreeSet<NodeId>,
) -> Option<String> {
    use ProblemKind::{FailedStorage, SilentVoter, SlowDisk, SlowLink};
    let of_voters =
        problems.iter().filter(|problem| problem.node.is_some_and(|id| voters.contains(&id)));

    let impaired: BTreeSet<_> = of_voters
        .clone()
        .filter(|problem| matches!(problem.kind, SlowDisk | SlowLink | SilentVoter | FailedStorage))
        .map(|problem| problem.node)
        .collect();
    let has_healthy_majority = impaired.len() * 2 < voters.len();

    let cause = of_voters
        .filter(|problem| matches!(problem.kind, SlowDisk | SlowLink))
        .find(|problem| problem.node == leader || !has_healthy_majority)?;
    let part = if cause.kind == SlowDisk { "disk" } else { "link" };
    Some(format!("the slow {part} of controller {}", cause.node?))
}
