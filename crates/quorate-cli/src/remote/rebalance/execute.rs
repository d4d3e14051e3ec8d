//! Runs a plan in batches.
//!
//! 1. Limit the replication rate of the moved replicas, if requested ([`throttle`](super::throttle)).
//! 2. Wait for reassignments that an interrupted run has started.
//! 3. For each batch: skip partitions that have changed, choose directories, reassign the partitions, wait until
//!    all new replicas are in sync, and elect the preferred leaders. Kafka removes a replica only after its successor is
//!    in sync, so no partition has fewer in-sync replicas than before.
//! 4. Elect the preferred leaders of the other partitions, for example those of an interrupted run.
//! 5. Remove the limits.
//!
//! The state is in the cluster only. A new run plans the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate::protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate::protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use quorate::protocol::messages::describe_log_dirs::DescribableLogDirTopic;
use quorate::protocol::messages::elect_leaders::TopicPartitions;
use quorate::protocol::messages::metadata::MetadataRequestTopic;
use quorate::protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterReplicaLogDirsRequest, ElectLeadersRequest,
    MetadataRequest,
};
use quorate::types::ErrorCode;

use super::super::{ClientArgs, error_text};
use super::cluster::{ClusterLayout, describe_log_dirs, list_reassignments, send_to_controller};
use super::plan::RebalancePlan;
use super::report::format_bytes;
use super::throttle::{ReplicationThrottle, ThrottledReplicas};
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// After this time without progress, a line says so.
const STALL_TIME: Duration = Duration::from_secs(20);

/// How many partitions one request elects leaders for. Kafka rejects requests that lead to more than 10,000 records.
const ELECTIONS_PER_REQUEST: usize = 1000;

pub struct PlanExecution<'a> {
    client: &'a ClientArgs,
    cluster: &'a ClusterLayout,
    plan: &'a RebalancePlan,
    batch_size: usize,
}

/// How much has been copied.
struct CopyProgress {
    started_at: Instant,
    last_printed_at: Instant,
    /// The partitions and bytes of complete batches.
    completed_partitions: usize,
    completed_bytes: u64,
    total_partitions: usize,
    total_bytes: u64,
    /// The number of copied bytes in the last line, and the time of the last line with a larger number than before.
    last_copied_bytes: u64,
    last_progress_at: Instant,
    /// Whether the replication is limited.
    is_throttled: bool,
}

/// What the receivers of partitions have.
struct CopyState {
    /// The size of the new replicas.
    copied_bytes: u64,
    /// Whether no replica is moving to another directory.
    has_no_future_replicas: bool,
    /// A receiver with a failed log directory, which may be the one that a replica was copied to.
    broker_with_failed_disk: Option<i32>,
}

impl<'a> PlanExecution<'a> {
    pub fn new(
        client: &'a ClientArgs,
        cluster: &'a ClusterLayout,
        plan: &'a RebalancePlan,
        batch_size: usize,
    ) -> PlanExecution<'a> {
        PlanExecution { client, cluster, plan, batch_size }
    }

    pub fn run(&self, throttle: Option<u64>) -> anyhow::Result<()> {
        self.check_free_space()?;
        let moving = |at: &usize| self.cluster.partitions[*at].is_moving;
        let moving: Vec<usize> = (0..self.cluster.partitions.len()).filter(moving).collect();
        let Some(rate) = throttle else {
            return self.move_replicas(&moving, None);
        };
        let replicas = self.replicas_to_throttle(&moving);
        let mut limits =
            ReplicationThrottle::set_throttle(self.client, self.cluster, rate, &replicas)?;
        output::print_progress(format_args!(
            "each broker copies at most {} per second; if this run is interrupted, run the command again to remove \
             the limit",
            format_bytes(rate)
        ));
        self.move_replicas(&moving, Some(&mut limits)).context(
            "the replication limits are still set; run this command again to continue, which removes them in the end",
        )?;
        limits.remove_throttle()
    }

    /// The replicas of partitions that are copied, and their sources.
    fn replicas_to_throttle(&self, partitions: &[usize]) -> ThrottledReplicas {
        let mut topics = ThrottledReplicas::new();
        for at in partitions {
            let partition = &self.cluster.partitions[*at];
            let mut brokers: BTreeSet<i32> =
                self.plan.receiving_brokers(self.cluster, *at).collect();
            if !brokers.is_empty() {
                // There is none if a reassignment in progress waits for a broker.
                brokers.extend(Some(partition.leader).filter(|leader| *leader >= 0));
                let replicas = brokers.into_iter().map(|id| (partition.index, id));
                let topic = self.cluster.topics[partition.topic].clone();
                topics.entry(topic).or_default().extend(replicas);
            }
        }
        topics
    }

    /// Checks that the disks have space for the new replicas of each batch.
    fn check_free_space(&self) -> anyhow::Result<()> {
        for (id, broker) in &self.cluster.brokers {
            let mut free: Vec<Option<u64>> =
                broker.directories.iter().map(|it| it.free_bytes).collect();
            for batch in self.plan.changed_partitions.chunks(self.batch_size) {
                let mut removed = vec![0_u64; free.len()];
                for at in batch {
                    let bytes = self.cluster.partitions[*at].bytes;
                    let [old, new] = self.plan.old_and_new_directory(self.cluster, *at, *id);
                    if old == new {
                        continue;
                    }
                    if let Some(new) = new
                        && let Some(Some(free)) = free.get_mut(new)
                    {
                        *free = free.checked_sub(bytes).with_context(|| {
                            format!(
                                "the disk of {} on broker {id} is too small for its new replicas. Delete data, \
                                 choose other brokers with --add-brokers, or move fewer topics with --topics",
                                broker.directories[new].path
                            )
                        })?;
                    }
                    if let Some(old) = old {
                        removed[old] = removed[old].saturating_add(bytes);
                    }
                }
                for (free, removed) in free.iter_mut().zip(removed) {
                    *free = free.map(|free| free.saturating_add(removed));
                }
            }
        }
        Ok(())
    }

    fn move_replicas(
        &self,
        moving: &[usize],
        mut limits: Option<&mut ReplicationThrottle<'_>>,
    ) -> anyhow::Result<()> {
        let now = Instant::now();
        let mut progress = CopyProgress {
            started_at: now,
            last_printed_at: now,
            completed_partitions: 0,
            completed_bytes: 0,
            total_partitions: moving.len() + self.plan.changed_partitions.len(),
            total_bytes: self.bytes_to_copy(moving)
                + self.bytes_to_copy(&self.plan.changed_partitions),
            last_copied_bytes: 0,
            last_progress_at: now,
            is_throttled: limits.is_some(),
        };
        if !moving.is_empty() {
            output::print_progress("waiting for reassignments in progress");
            self.wait_for_reassignments(moving, &mut progress)?;
            progress.completed_partitions += moving.len();
            progress.completed_bytes += self.bytes_to_copy(moving);
        }
        for batch in self.plan.changed_partitions.chunks(self.batch_size) {
            let unchanged = self.unchanged_partitions(batch)?;
            if let Some(limits) = &mut limits {
                limits.set_throttled_replicas(&self.replicas_to_throttle(&unchanged))?;
            }
            self.alter_replica_log_dirs(&unchanged)?;
            self.reassign_partitions(&unchanged)?;
            self.wait_for_reassignments(&unchanged, &mut progress)?;
            self.elect_leaders(&unchanged)?;
            progress.completed_partitions += batch.len();
            progress.completed_bytes += self.bytes_to_copy(batch);
        }
        self.elect_leaders(&self.plan.without_preferred_leader)?;
        let took = now.elapsed().as_secs();
        output::print_progress(format_args!(
            "done: {} partitions in {took} s",
            progress.total_partitions
        ));
        Ok(())
    }

    /// The number of bytes to copy to other brokers.
    fn bytes_to_copy(&self, partitions: &[usize]) -> u64 {
        let copied = partitions.iter().map(|at| {
            let receivers = self.plan.receiving_brokers(self.cluster, *at).count() as u64;
            self.cluster.partitions[*at].bytes.saturating_mul(receivers)
        });
        copied.fold(0, u64::saturating_add)
    }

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

    /// The partitions that still have the replicas that the plan starts from. For others, the plan could remove
    /// replicas that were added since.
    fn unchanged_partitions(&self, batch: &[usize]) -> anyhow::Result<Vec<usize>> {
        let topics = self.group_by_topic(batch.iter().copied()).into_keys();
        let topics =
            topics.map(|name| MetadataRequestTopic { name: Some(name), ..Default::default() });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let metadata = self.client.send_with_retries(&request, |_| ErrorCode::None)?;
        let mut unchanged = BTreeSet::new();
        for topic in metadata.topics {
            let name = topic.name.unwrap_or_default();
            for partition in topic.partitions {
                let at = self.cluster.partition_position(&name, partition.partition_index);
                let planned = at.map(|at| (at, &self.cluster.partitions[at].replicas));
                if let Some((at, replicas)) = planned
                    && *replicas == partition.replica_nodes
                {
                    unchanged.insert(at);
                }
            }
        }
        let (kept, skipped): (Vec<usize>, Vec<usize>) =
            batch.iter().partition(|at| unchanged.contains(at));
        let mut problems = PartitionProblems::default();
        for at in skipped {
            problems.add_problem(
                "changed since it was planned, so it is skipped",
                self.cluster.partition_name(at),
            );
        }
        problems.print_problems();
        Ok(kept)
    }

    /// Moves replicas to other directories of their broker, and tells brokers where to create new ones.
    fn alter_replica_log_dirs(&self, batch: &[usize]) -> anyhow::Result<()> {
        let mut chosen: BTreeMap<(i32, usize), Vec<usize>> = BTreeMap::new();
        for at in batch {
            let on_brokers = self.plan.target_directories.range((*at, i32::MIN)..=(*at, i32::MAX));
            for ((_, broker), directory) in on_brokers {
                chosen.entry((*broker, *directory)).or_default().push(*at);
            }
        }
        let mut problems = PartitionProblems::default();
        for ((id, directory), partitions) in chosen {
            let broker = &self.cluster.brokers[&id];
            let topics = self.group_by_topic(partitions.into_iter()).into_iter();
            let topics = topics.map(|(name, partitions)| AlterReplicaLogDirTopic {
                name,
                partitions: self.partition_indices(&partitions),
                ..Default::default()
            });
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
                    // A broker returns ReplicaNotAvailable for a future replica, and remembers the directory.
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
        problems.print_problems();
        Ok(())
    }

    fn reassign_partitions(&self, batch: &[usize]) -> anyhow::Result<()> {
        let is_changed =
            |at: &usize| self.cluster.partitions[*at].replicas != self.plan.replicas[*at];
        let topics = self.group_by_topic(batch.iter().copied().filter(is_changed));
        if topics.is_empty() {
            return Ok(());
        }
        let topics = topics.into_iter().map(|(name, partitions)| ReassignableTopic {
            name,
            partitions: partitions
                .into_iter()
                .map(|at| ReassignablePartition {
                    partition_index: self.cluster.partitions[at].index,
                    replicas: Some(self.plan.replicas[at].clone()),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        });
        alter_reassignments(self.client, topics.collect())
    }

    /// Waits until no partition of a batch moves any more.
    fn wait_for_reassignments(
        &self,
        batch: &[usize],
        progress: &mut CopyProgress,
    ) -> anyhow::Result<()> {
        let partitions: BTreeSet<usize> = batch.iter().copied().collect();
        let mut receivers: BTreeSet<i32> = BTreeSet::new();
        for at in batch {
            receivers.extend(self.plan.receiving_brokers(self.cluster, *at));
            let on_brokers = self.plan.target_directories.range((*at, i32::MIN)..=(*at, i32::MAX));
            receivers.extend(on_brokers.map(|((_, broker), _)| *broker));
        }
        loop {
            let pause = match self.check_reassignments(&partitions, &receivers, progress) {
                Ok(true) => return Ok(()),
                Ok(false) => POLL_INTERVAL,
                // The brokers continue to copy, so the next attempt finds out.
                Err(error) => {
                    let error = output::error_with_causes(&error);
                    output::print_error(format_args!("still waiting: {error}"));
                    PROGRESS_INTERVAL
                }
            };
            std::thread::sleep(pause);
        }
    }

    /// Whether all reassignments are complete. Otherwise prints the progress if it is time.
    fn check_reassignments(
        &self,
        partitions: &BTreeSet<usize>,
        receivers: &BTreeSet<i32>,
        progress: &mut CopyProgress,
    ) -> anyhow::Result<bool> {
        let topics = list_reassignments(self.client)?.topics;
        let moving = topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions
                .filter_map(|it| self.cluster.partition_position(&topic.name, it.partition_index))
        });
        let moving = moving.filter(|at| partitions.contains(at)).count();
        let is_due = progress.last_printed_at.elapsed() >= PROGRESS_INTERVAL;
        if moving > 0 && !is_due {
            return Ok(false);
        }
        let state = self.read_copy_state(partitions, receivers)?;
        let is_complete = moving == 0 && state.has_no_future_replicas;
        if is_due && !is_complete {
            let complete = progress.completed_partitions + partitions.len() - moving;
            progress.print_copy_progress(&state, complete);
        }
        Ok(is_complete)
    }

    /// What the receivers have of these partitions.
    fn read_copy_state(
        &self,
        partitions: &BTreeSet<usize>,
        receivers: &BTreeSet<i32>,
    ) -> anyhow::Result<CopyState> {
        let topics = self.group_by_topic(partitions.iter().copied()).into_iter();
        let topics = topics.map(|(topic, partitions)| DescribableLogDirTopic {
            topic,
            partitions: self.partition_indices(&partitions),
            ..Default::default()
        });
        let topics: Vec<DescribableLogDirTopic> = topics.collect();
        let mut state = CopyState {
            copied_bytes: 0,
            has_no_future_replicas: true,
            broker_with_failed_disk: None,
        };
        for id in receivers {
            if !self.cluster.brokers.contains_key(id) {
                continue;
            }
            let described = describe_log_dirs(self.client, *id, Some(topics.clone()));
            let described = described.with_context(|| {
                format!(
                    "broker {id} does not respond. Start it, or stop this command and run it with --remove-brokers {id}"
                )
            })?;
            let mut directories = described.results.iter();
            if directories.any(|directory| directory.error_code != ErrorCode::None) {
                state.broker_with_failed_disk = Some(*id);
            }
            for topic in described.results.iter().flat_map(|directory| &directory.topics) {
                for replica in &topic.partitions {
                    let at = self.cluster.partition_position(&topic.name, replica.partition_index);
                    let Some(at) = at.filter(|at| partitions.contains(at)) else {
                        continue;
                    };
                    state.has_no_future_replicas &= !replica.is_future_key;
                    if self.plan.receiving_brokers(self.cluster, at).any(|receiver| receiver == *id)
                    {
                        let bytes = u64::try_from(replica.partition_size).unwrap_or(0);
                        state.copied_bytes = state.copied_bytes.saturating_add(bytes);
                    }
                }
            }
        }
        Ok(state)
    }

    fn elect_leaders(&self, partitions: &[usize]) -> anyhow::Result<()> {
        let mut batches = partitions.chunks(ELECTIONS_PER_REQUEST);
        batches.try_for_each(|batch| self.elect_leaders_in_batch(batch))
    }

    fn elect_leaders_in_batch(&self, batch: &[usize]) -> anyhow::Result<()> {
        let topics = self.group_by_topic(batch.iter().copied()).into_iter();
        let topics = topics.map(|(topic, partitions)| TopicPartitions {
            topic,
            partitions: self.partition_indices(&partitions),
            ..Default::default()
        });
        let request = ElectLeadersRequest {
            topic_partitions: Some(topics.collect()),
            timeout_ms: self.client.timeout_ms(),
            ..Default::default()
        };
        let response = send_to_controller(self.client, &request, |response| response.error_code)?;
        let mut problems = PartitionProblems::default();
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
        problems.print_problems();
        Ok(())
    }
}

/// The partitions that have a problem, by its description. There may be thousands, so only one of them is printed.
#[derive(Default)]
struct PartitionProblems(BTreeMap<String, Vec<String>>);

impl PartitionProblems {
    fn add_problem(&mut self, problem: impl Into<String>, partition: String) {
        self.0.entry(problem.into()).or_default().push(partition);
    }

    fn print_problems(self) {
        for (problem, partitions) in self.0 {
            match partitions.as_slice() {
                [] => {}
                [partition] => output::print_error(format_args!("{partition}: {problem}")),
                [first, others @ ..] => output::print_error(format_args!(
                    "{first} and {} other partitions: {problem}",
                    others.len()
                )),
            }
        }
    }
}

impl CopyProgress {
    fn print_copy_progress(&mut self, state: &CopyState, complete: usize) {
        self.last_printed_at = Instant::now();
        let copied = self.completed_bytes.saturating_add(state.copied_bytes);
        let copied = copied.min(self.total_bytes);
        let mut line = format!("{complete} of {} partitions", self.total_partitions);
        if self.total_bytes > 0 {
            let [copied, total] = [copied, self.total_bytes].map(format_bytes);
            line += &format!(", {copied} of {total}");
        }
        if copied > self.last_copied_bytes {
            self.last_copied_bytes = copied;
            self.last_progress_at = self.last_printed_at;
        }
        let unchanged = self.last_progress_at.elapsed();
        if copied == self.total_bytes {
            line += ", waiting until the new replicas are in sync";
        } else if unchanged >= STALL_TIME {
            line += &format!(", nothing copied for {} s", unchanged.as_secs());
            if let Some(id) = state.broker_with_failed_disk {
                line += &format!(
                    ". Broker {id} has a failed log directory: replace the disk, or stop, and run the command with \
                     --remove-brokers {id}"
                );
            } else if self.is_throttled {
                line += ". The limit may be lower than what producers write to these partitions: stop, and run the \
                         command again with a larger --throttle";
            }
        } else if copied > 0 {
            let remaining = (self.total_bytes - copied) as f64 / copied as f64;
            let seconds = (self.started_at.elapsed().as_secs_f64() * remaining).ceil() as u64;
            line += &match seconds {
                0..120 => format!(", {seconds} s left"),
                _ => format!(", {} min left", seconds.div_ceil(60)),
            };
        }
        output::print_progress(line);
    }
}

/// Cancels reassignments that move replicas to these brokers, for example to a broker that has failed meanwhile.
/// Returns whether there were any.
pub fn cancel_reassignments_to(
    client: &ClientArgs,
    cluster: &ClusterLayout,
    brokers: &[i32],
) -> anyhow::Result<bool> {
    let mut topics: BTreeMap<&str, Vec<ReassignablePartition>> = BTreeMap::new();
    for partition in cluster.partitions.iter().filter(|it| it.is_moving) {
        if partition.replicas.iter().any(|id| brokers.contains(id)) {
            let cancelled = ReassignablePartition {
                partition_index: partition.index,
                replicas: None,
                ..Default::default()
            };
            let topic = &cluster.topics[partition.topic];
            topics.entry(topic).or_default().push(cancelled);
        }
    }
    if topics.is_empty() {
        return Ok(false);
    }
    let topics = topics.into_iter().map(|(name, partitions)| ReassignableTopic {
        name: name.to_owned(),
        partitions,
        ..Default::default()
    });
    alter_reassignments(client, topics.collect())?;
    Ok(true)
}

fn alter_reassignments(client: &ClientArgs, topics: Vec<ReassignableTopic>) -> anyhow::Result<()> {
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: client.timeout_ms(),
        topics,
        ..Default::default()
    };
    let response = send_to_controller(client, &request, |response| response.error_code)?;
    if response.error_code != ErrorCode::None {
        bail!(error_text(response.error_code, &response.error_message));
    }
    for topic in response.responses {
        for partition in topic.partitions {
            let error = error_text(partition.error_code, &partition.error_message);
            let name = format!("{}-{}", topic.name, partition.partition_index);
            match partition.error_code {
                ErrorCode::None => {}
                ErrorCode::UnknownTopicOrPartition => {
                    output::print_error(format_args!("{name} no longer exists"));
                }
                _ => bail!("cannot reassign {name}: {error}"),
            }
        }
    }
    Ok(())
}
