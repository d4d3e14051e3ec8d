//! The requests with which a plan is run. They name a partition by its position in the
//! [`ClusterLayout`], and decide nothing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use quorate::protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate::protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use quorate::protocol::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsResponse,
};
use quorate::protocol::messages::elect_leaders::TopicPartitions;
use quorate::protocol::messages::metadata::{MetadataRequestTopic, MetadataResponsePartition};
use quorate::protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterReplicaLogDirsRequest, ElectLeadersRequest,
    ElectLeadersResponse, MetadataRequest,
};
use quorate::types::{ErrorCode, NodeId};

use super::super::{ClientArgs, error_text};
use super::cluster::{ClusterLayout, describe_log_dirs, send_to_controller};
use super::plan::RebalancePlan;
use super::progress::{PartitionProblems, print_deleted_topic};

/// How many partitions one request elects leaders for. Kafka rejects requests that lead to more
/// than 10,000 records.
const ELECTIONS_PER_REQUEST: usize = 1000;

/// The reason for each partition whose reassignment has not changed.
pub type Refusals = BTreeMap<usize, String>;

#[derive(Clone, Copy)]
pub struct PartitionRequests<'a> {
    pub client: &'a ClientArgs,
    pub cluster: &'a ClusterLayout,
}

impl PartitionRequests<'_> {
    /// The partitions by the names of their topics.
    fn group_by_topic(
        &self,
        partitions: impl Iterator<Item = usize>,
    ) -> BTreeMap<String, Vec<usize>> {
        let mut topics: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for at in partitions {
            let name = &self.cluster.topics[self.cluster.partitions[at].topic];
            topics.entry(name.clone()).or_default().push(at);
        }
        topics
    }

    fn partition_indices(&self, partitions: &[usize]) -> Vec<i32> {
        partitions.iter().map(|at| self.cluster.partitions[*at].index).collect()
    }

    /// The partitions that are being reassigned now.
    pub fn read_reassigning(&self) -> anyhow::Result<BTreeSet<usize>> {
        Ok(self.cluster.read_reassignments(self.client)?.into_keys().collect())
    }

    /// The current replicas and ISRs of the existing partitions of the same topics.
    pub fn read_partitions(
        &self,
        partitions: &[usize],
    ) -> anyhow::Result<BTreeMap<usize, MetadataResponsePartition>> {
        if self.client.uses_controllers() {
            return self.read_partitions_from_controllers(partitions);
        }

        let topics = self
            .group_by_topic(partitions.iter().copied())
            .into_keys()
            .map(|name| MetadataRequestTopic { name: Some(name), ..Default::default() });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };

        let mut current = BTreeMap::new();
        for topic in self.client.send_with_retries(&request, |_| ErrorCode::None)?.topics {
            let name = topic.name.unwrap_or_default();
            match topic.error_code {
                ErrorCode::None => {}
                ErrorCode::UnknownTopicOrPartition => {
                    print_deleted_topic(&name);
                }
                code => bail!("topic {name}: {code}"),
            }
            for partition in topic.partitions {
                if let Some(at) = self.cluster.partition_position(&name, partition.partition_index)
                {
                    current.insert(at, partition);
                }
            }
        }
        Ok(current)
    }

    /// Controllers do not serve Metadata, so this reads their log.
    fn read_partitions_from_controllers(
        &self,
        partitions: &[usize],
    ) -> anyhow::Result<BTreeMap<usize, MetadataResponsePartition>> {
        let image = self.client.read_metadata()?;

        let mut current = BTreeMap::new();
        for name in self.group_by_topic(partitions.iter().copied()).into_keys() {
            let Some(topic) = image.topics().by_name(&name) else {
                print_deleted_topic(&name);
                continue;
            };
            for (index, partition) in topic.partitions() {
                let Some(at) = self.cluster.partition_position(&name, index) else { continue };
                let state = MetadataResponsePartition {
                    leader_id: NodeId::to_wire(partition.leader),
                    replica_nodes: partition.replicas.iter().map(|id| id.0).collect(),
                    isr_nodes: partition.isr.iter().map(|id| id.0).collect(),
                    ..Default::default()
                };
                current.insert(at, state);
            }
        }
        Ok(current)
    }

    /// Moves replicas to other directories of their broker, and tells brokers where to create new
    /// ones.
    pub fn alter_replica_log_dirs(
        &self,
        plan: &RebalancePlan,
        batch: &[usize],
        problems: &mut PartitionProblems,
    ) -> anyhow::Result<()> {
        let mut chosen: BTreeMap<(i32, usize), Vec<usize>> = BTreeMap::new();
        for at in batch {
            for directory in plan.directories_of(*at) {
                chosen.entry(directory).or_default().push(*at);
            }
        }

        for ((id, directory), partitions) in chosen {
            let broker = &self.cluster.brokers[&id];
            let topics = self.group_by_topic(partitions.into_iter()).into_iter().map(
                |(name, partitions)| AlterReplicaLogDirTopic {
                    name,
                    partitions: self.partition_indices(&partitions),
                    ..Default::default()
                },
            );
            let request = AlterReplicaLogDirsRequest {
                dirs: vec![AlterReplicaLogDir {
                    path: broker.directories[directory].path.clone(),
                    topics: topics.collect(),
                    ..Default::default()
                }],
                ..Default::default()
            };

            let response = self.client.send_to_broker(id, &request)?;
            for topic in response.results {
                for partition in topic.partitions {
                    // A broker returns ReplicaNotAvailable for a future replica, and remembers the
                    // directory.
                    let expected = [ErrorCode::None, ErrorCode::ReplicaNotAvailable];
                    if !expected.contains(&partition.error_code) {
                        problems.add_problem(
                            format!(
                                "its directory on broker {id} is not changed: {}",
                                partition.error_code
                            ),
                            format!("{}-{}", topic.topic_name, partition.partition_index),
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Reassigns partitions, or cancels their reassignments if they get no replicas. Calls
    /// `on_success` for each partition that has changed, also if another one is refused.
    pub fn alter_reassignments(
        &self,
        partitions: &[usize],
        replicas: impl Fn(usize) -> Option<Vec<i32>>,
        on_success: impl Fn(usize),
    ) -> anyhow::Result<Refusals> {
        if partitions.is_empty() {
            return Ok(Refusals::new());
        }
        let partition = |at: usize| ReassignablePartition {
            partition_index: self.cluster.partitions[at].index,
            replicas: replicas(at),
            ..Default::default()
        };
        let topics = self.group_by_topic(partitions.iter().copied()).into_iter().map(
            |(name, partitions)| ReassignableTopic {
                name,
                partitions: partitions.into_iter().map(partition).collect(),
                ..Default::default()
            },
        );
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.client.timeout_ms(),
            topics: topics.collect(),
            ..Default::default()
        };
        let response = send_to_controller(self.client, &request, |response| response.error_code)?;
        if response.error_code != ErrorCode::None {
            bail!(
                "cannot reassign partitions: {}",
                error_text(response.error_code, &response.error_message)
            );
        }

        let mut refusals = Refusals::new();
        for topic in response.responses {
            for partition in topic.partitions {
                let index = partition.partition_index;
                let Some(at) = self.cluster.partition_position(&topic.name, index) else {
                    continue;
                };
                match partition.error_code {
                    ErrorCode::None => on_success(at),
                    // The next check of the replicas shows what has happened.
                    ErrorCode::UnknownTopicOrPartition | ErrorCode::NoReassignmentInProgress => {}
                    code => {
                        refusals.insert(at, error_text(code, &partition.error_message));
                    }
                }
            }
        }
        Ok(refusals)
    }

    /// Elects the preferred leaders, and returns the elections that have failed.
    pub fn elect_leaders(&self, partitions: &[usize]) -> anyhow::Result<PartitionProblems> {
        let mut problems = PartitionProblems::default();
        for batch in partitions.chunks(ELECTIONS_PER_REQUEST) {
            self.elect_leaders_in_batch(batch, &mut problems)?;
        }
        Ok(problems)
    }

    fn elect_leaders_in_batch(
        &self,
        batch: &[usize],
        problems: &mut PartitionProblems,
    ) -> anyhow::Result<()> {
        let topics =
            self.group_by_topic(batch.iter().copied()).into_iter().map(|(topic, partitions)| {
                TopicPartitions {
                    topic,
                    partitions: self.partition_indices(&partitions),
                    ..Default::default()
                }
            });
        let request = ElectLeadersRequest {
            topic_partitions: Some(topics.collect()),
            timeout_ms: self.client.timeout_ms(),
            ..Default::default()
        };

        let response = send_to_controller(self.client, &request, election_error)?;
        for topic in response.replica_election_results {
            for partition in topic.partition_result {
                if !matches!(
                    partition.error_code,
                    ErrorCode::None
                        | ErrorCode::ElectionNotNeeded
                        | ErrorCode::UnknownTopicOrPartition
                ) {
                    let error = error_text(partition.error_code, &partition.error_message);
                    problems.add_problem(
                        format!("its preferred leader is not elected: {error}"),
                        format!("{}-{}", topic.topic, partition.partition_id),
                    );
                }
            }
        }
        Ok(())
    }

    /// The sizes that a broker has of these partitions.
    pub fn read_sizes(
        &self,
        broker: i32,
        partitions: &BTreeSet<usize>,
    ) -> anyhow::Result<DescribeLogDirsResponse> {
        let topics = self.group_by_topic(partitions.iter().copied()).into_iter();
        let topics = topics.map(|(topic, partitions)| DescribableLogDirTopic {
            topic,
            partitions: self.partition_indices(&partitions),
            ..Default::default()
        });
        describe_log_dirs(self.client, broker, Some(topics.collect()))
    }
}

/// The error of a whole request. With ZooKeeper, a broker that is not the controller says so for
/// each partition.
fn election_error(response: &ElectLeadersResponse) -> ErrorCode {
    let mut results =
        response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    if results.any(|result| result.error_code == ErrorCode::NotController) {
        return ErrorCode::NotController;
    }
    response.error_code
}
