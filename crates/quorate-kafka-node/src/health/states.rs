//! The problems of a store's states.

use std::collections::{BTreeMap, BTreeSet};

use quorate_controller::BalancerStatus;
use quorate_metadata::__private::store_settings::ACCEPTED_DIFFERENCES_CONFIG;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::StateProblem;
use quorate_types::{NodeId, TopicId};

use super::{MAX_EXAMPLES, Problem, ProblemKind};

pub(super) fn state_problem(
    status: &BalancerStatus,
    node: NodeId,
    id: PartitionId,
    problem: StateProblem,
) -> Problem {
    use ProblemKind::{FailedState, SlowState};
    let (kind, finding) = match problem {
        StateProblem::Failed(Some(offset)) => (
            FailedState,
            format!(
                "has failed at offset {offset}; the node's log has the error, so correct its program or its machine"
            ),
        ),
        StateProblem::Differs(offset) => (
            FailedState,
            format!(
                "has stopped, because its replies before offset {offset} differ from those that clients \
                 have got; run the program that gave those replies, or, if no replica can, accept the new \
                 ones with `quorate configs --topic TOPIC --set {ACCEPTED_DIFFERENCES_CONFIG}={}`",
                differences_of(status, id.topic)
            ),
        ),
        StateProblem::HasDiffered(offset) => (
            FailedState,
            format!(
                "has given other replies than a leader before offset {offset}, and runs again; make all \
                 nodes run the same deterministic program, and then restart this node"
            ),
        ),
        StateProblem::Failed(None) => {
            (FailedState, "cannot be restored; the node's log has the error".to_owned())
        }
        StateProblem::Hung(offset) => {
            let place =
                offset.map_or("in its restore".into(), |at| format!("at or after offset {at}"));
            (FailedState, format!("hangs {place}; correct the program, or restart the node"))
        }
        StateProblem::QuarantinedCheckpoint => (
            FailedState,
            format!(
                "does not use the checkpoint {id}.checkpoint.*.stray, because its log lacks the entries \
                 after that one; restore the topic from a backup or the node's whole directory, and delete that file"
            ),
        ),
        StateProblem::TooLarge => (
            ProblemKind::FullBroker,
            "grows too large for its disk, which also needs room for the next checkpoint; without that \
             room it refuses all commands, also those that remove data; remove data now, give the node a \
             larger disk or capacity, or move partitions to other nodes; the next checkpoint shows the new size"
                .to_owned(),
        ),
        StateProblem::Restoring => (SlowState, "is being restored or copied".to_owned()),
        StateProblem::FailedCheckpoint => (
            SlowState,
            "writes no checkpoint, so its log grows; the node's log has the error".to_owned(),
        ),
        _ => (SlowState, "is more than five seconds behind the commits".to_owned()),
    };

    let summary = format!("The state of the partition {id} on broker {node} {finding}");
    Problem::new(kind, Some(node), summary)
}

/// The value that accepts all present differences of a topic.
fn differences_of(status: &BalancerStatus, topic: TopicId) -> String {
    let all = status.state_problems.iter().filter_map(|(_, id, problem)| match problem {
        StateProblem::Differs(offset) if id.topic == topic => {
            Some(format!("{}@{offset}", id.index))
        }
        _ => None,
    });
    Vec::from_iter(BTreeSet::from_iter(all)).join("/")
}

/// The partitions whose last good state is on this node, because the other in-sync states have
/// failed or have differed. A rolling restart with a faulty program would stop that state too.
pub(crate) fn last_state_problems(
    image: &MetadataImage,
    status: &BalancerStatus,
    node: NodeId,
) -> Vec<Problem> {
    use StateProblem::{Differs, Failed, HasDiffered, Hung};
    let mut bad = BTreeMap::<PartitionId, Vec<NodeId>>::new();
    for (other, id, problem) in &status.state_problems {
        if matches!(problem, Failed(_) | Hung(_) | Differs(_) | HasDiffered(_)) {
            bad.entry(*id).or_default().push(*other);
        }
    }

    let last = bad.into_iter().filter(|(id, bad)| {
        let partition = image.topics().partition(*id);
        partition.is_some_and(|it| it.isr.iter().filter(|member| !bad.contains(member)).eq([&node]))
    });
    let problem = |(id, _)| {
        let summary = format!(
            "Node {node} has the last state of the partition {id} that has neither failed nor differed; \
             correct the program of the other nodes first, and restart them"
        );
        Problem::new(ProblemKind::FailedState, Some(node), summary)
    };
    last.take(MAX_EXAMPLES).map(problem).collect()
}
