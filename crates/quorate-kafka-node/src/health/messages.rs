//! Converts problems to and from the messages of `quorate health`.

use quorate_protocol::extensions::{PartitionExampleData, ProblemData};
use quorate_types::NodeId;

use super::{PartitionExample, PartitionList, Problem, ProblemKind};

impl From<Problem> for ProblemData {
    fn from(problem: Problem) -> ProblemData {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let examples = problem.partitions.examples.iter().map(|example| PartitionExampleData {
            topic: example.topic.to_string(),
            index: example.index,
            leader_id: NodeId::to_wire(example.leader),
            replicas: ids(&example.replicas),
            isr: ids(&example.isr),
            min_isr: i32::try_from(example.min_isr).unwrap_or(i32::MAX),
            shard_state: example.shard_state.clone().unwrap_or_default(),
            offline_reason: example.offline_reason.clone().unwrap_or_default(),
            ..Default::default()
        });
        ProblemData {
            kind: problem.kind.name().to_owned(),
            node_id: NodeId::to_wire(problem.node),
            summary: problem.summary,
            detail: problem.detail,
            partition_count: i64::try_from(problem.partitions.count).unwrap_or(i64::MAX),
            partitions: examples.collect(),
            ..Default::default()
        }
    }
}

impl From<&ProblemData> for Problem {
    fn from(data: &ProblemData) -> Problem {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect();
        let examples = data.partitions.iter().map(|example| PartitionExample {
            topic: example.topic.as_str().into(),
            index: example.index,
            leader: NodeId::from_wire(example.leader_id),
            replicas: nodes(&example.replicas),
            isr: nodes(&example.isr),
            min_isr: usize::try_from(example.min_isr).unwrap_or(0),
            shard_state: Some(example.shard_state.clone()).filter(|state| !state.is_empty()),
            offline_reason: Some(example.offline_reason.clone())
                .filter(|reason| !reason.is_empty()),
        });
        Problem {
            kind: ProblemKind::from_name(&data.kind),
            node: NodeId::from_wire(data.node_id),
            summary: data.summary.clone(),
            detail: data.detail.clone(),
            partitions: PartitionList {
                count: usize::try_from(data.partition_count).unwrap_or(0),
                examples: examples.collect(),
            },
        }
    }
}
