//! Runs a plan in batches.
//!
//! 1. Cancel the reassignments that the plan replaces, and print each. A reassignment that cannot
//!    be cancelled without harm gets its new target in step 4 instead.
//! 2. Limit the replication rate of the moved replicas, if requested
//!    ([`throttle`](super::throttle)).
//! 3. [Wait](super::wait) for the moves of the selected topics that are in progress, for example
//!    those of an interrupted run.
//! 4. For each batch: wait for disk space, skip partitions that have changed, choose directories,
//!    reassign the partitions, wait until all new replicas are in sync, check the result, and elect
//!    the preferred leaders. Kafka removes a replica only after its successor is in sync, so no
//!    partition has fewer in-sync replicas than before.
//! 5. Elect the preferred leaders of the other partitions, for example those of an interrupted run.
//! 6. Remove the limits.
//!
//! If the controller refuses a reassignment, for example because of a placer's rule, the rest of
//! that batch is completed and no other batch begins.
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
use quorate::protocol::messages::elect_leaders::TopicPartitions;
use quorate::protocol::messages::metadata::{MetadataRequestTopic, MetadataResponsePartition};
use quorate::protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterReplicaLogDirsRequest, ElectLeadersRequest,
    ElectLeadersResponse, MetadataRequest,
};
use quorate::types::{ErrorCode, NodeId};

use super::super::{ClientArgs, error_text};
use super::cluster::{ClusterLayout, Partition, send_to_controller};
use super::plan::RebalancePlan;
use super::progress::CopyProgress;
use super::report::{cancellation_text, format_bytes, name_partitions};
use super::throttle::{ReplicationThrottle, ThrottledReplicas};
use super::volumes::Volumes;
use super::wait::MoveWait;
use crate::output;

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How many partitions one request elects leaders for. Kafka rejects requests that lead to more
/// than 10,000 records.
const ELECTIONS_PER_REQUEST: usize = 1000;

const LIMITS_ARE_SET: &str = "replication limits may still be set; run this command again to continue, which removes them in the end";

/// The reason for each partition whose reassignment has not changed.
type Refusals = BTreeMap<usize, String>;

pub struct PlanExecution<'a> {
    pub client: &'a ClientArgs,
    pub cluster: &'a ClusterLayout,
    pub plan: &'a RebalancePlan,
    pub volumes: &'a Volumes<'a>,
    /// How many partitions move at a time; at least 1.
    pub batch_size: usize,
    /// The moves to a broker are cancelled if it copies nothing for this long. `None` waits without
    /// a limit.
    pub cancel_after: Option<Duration>,
    /// It is called before each batch and during each wait. An error ends the run; the moves in
    /// progress continue.
    pub check_interrupt: &'a dyn Fn() -> anyhow::Result<()>,
}

impl PlanExecution<'_> {
    /// Returns whether all partitions have their planned replicas and directories. If not, the
    /// reasons are printed.
    pub fn run(&self, rate: Option<u64>) -> anyhow::Result<bool> {
        let Some(rate) = rate else {
            self.cancel_replaced_reassignments()?;
            return self.move_replicas(None);
        };

        // This is the last check that can refuse the command. Nothing changes before it.
        let batches = self
            .plan
            .changed_partitions
            .chunks(self.batch_size)
            .chain([self.plan.moving_partitions.as_slice()])
            .map(|batch| self.replicas_to_throttle(batch));
        let mut throttle = ReplicationThrottle::prepare(self.client, self.cluster, rate, batches)?;

        self.cancel_replaced_reassignments()?;
        let result = self.move_replicas(Some(&mut throttle));
        // The limits stay only for the sake of moves that continue.
        if (result.is_err() || !self.plan.background_partitions.is_empty()) && self.may_be_moving()
        {
            return result.context(LIMITS_ARE_SET);
        }
        match (result, throttle.remove_throttle()) {
            (result, Ok(())) => result,
            (Err(error), Err(_)) | (Ok(_), Err(error)) => Err(error.context(LIMITS_ARE_SET)),
        }
    }

    fn may_be_moving(&self) -> bool {
        let RebalancePlan { changed_partitions, moving_partitions, background_partitions, .. } =
            self.plan;
        let mut planned =
            changed_partitions.iter().chain(moving_partitions).chain(background_partitions);
        self.read_reassigning().map_or(true, |moving| planned.any(|at| moving.contains(at)))
    }

    fn cancel_replaced_reassignments(&self) -> anyhow::Result<()> {
        let planned: Vec<usize> = self.plan.cancelled_reassignments.keys().copied().collect();
        let kept = self.cancel_reassignments(&planned, |at| {
            let text = cancellation_text(self.cluster, self.plan, at);
            output::print_progress(format_args!("cancelled {text}"));
        })?;

        // The rest of the plan assumes the cancellations.
        if let Some(reason) = kept.values().next() {
            let names: Vec<String> =
                kept.keys().map(|at| self.cluster.partition_name(*at)).collect();
            bail!(
                "the reassignment of {} is not cancelled: {reason}. Run the command again to plan the rest",
                name_partitions(&names)
            );
        }
        Ok(())
    }

    /// Cancels those reassignments for which that [does no harm](Partition::can_cancel). Returns
    /// the reason for each reassignment that continues.
    pub fn cancel_reassignments(
        &self,
        partitions: &[usize],
        on_cancelled: impl Fn(usize),
    ) -> anyhow::Result<Refusals> {
        let mut kept = Refusals::new();
        for batch in partitions.chunks(self.batch_size) {
            // A copy may have caught up, or a leader may have died, since the plan was made. With
            // unclean elections, the controller would then delete even the last copy.
            let mut reassignments = self.cluster.read_reassignments(self.client)?;
            let mut current = self.read_partitions(batch)?;

            let mut harmless = Vec::new();
            for at in batch {
                let Some((ongoing, state)) = reassignments.remove(at).zip(current.remove(at))
                else {
                    continue;
                };
                let mut partition = Partition {
                    leader: state.leader_id,
                    isr: state.isr_nodes,
                    ..Default::default()
                };
                partition.set_reassignment(ongoing);

                if partition.can_cancel() {
                    harmless.push(*at);
                } else {
                    kept.insert(*at, "a cancellation could now delete a needed copy".to_owned());
                }
            }
            kept.extend(self.alter_reassignments(&harmless, |_| None, &on_cancelled)?);
        }
        Ok(kept)
    }

    /// Fails with the first refusal, if there is one.
    fn check_refusals(&self, refusals: &Refusals) -> anyhow::Result<()> {
        let Some(reason) = refusals.values().next() else { return Ok(()) };
        let names: Vec<_> = refusals.keys().map(|at| self.cluster.partition_name(*at)).collect();
        bail!(output::ErrorLines(vec![
            format!("the controller refuses to reassign {}: {reason}", name_partitions(&names)),
            "No further move begins. If the reason is a placement rule, run this command with --controllers, and \
             from a binary that has the controller's placer."
                .to_owned(),
        ]))
    }

    /// The replicas of partitions that are copied, and their sources. Moves in the background keep
    /// their limits.
    fn replicas_to_throttle(&self, partitions: &[usize]) -> ThrottledReplicas {
        let mut topics = ThrottledReplicas::new();
        for at in partitions.iter().chain(&self.plan.background_partitions) {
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

    fn move_replicas(
        &self,
        mut throttle: Option<&mut ReplicationThrottle<'_>>,
    ) -> anyhow::Result<bool> {
        let moving = &self.plan.moving_partitions;
        let changed = &self.plan.changed_partitions;
        let total_bytes = self.bytes_to_copy(moving).saturating_add(self.bytes_to_copy(changed));
        let mut progress =
            CopyProgress::new(moving.len() + changed.len(), total_bytes, throttle.is_some());

        if let Some(throttle) = &mut throttle {
            throttle.set_throttled_replicas(&self.replicas_to_throttle(moving))?;
            throttle.set_rates()?;
            output::print_progress(format_args!(
                "each broker copies at most {} per second; if this run is interrupted, run the command again to \
                 remove the limit",
                format_bytes(throttle.rate())
            ));
        }
        if !moving.is_empty() {
            output::print_progress("waiting for reassignments in progress");
            MoveWait::new(self, moving).run(&mut progress)?;
            progress.complete_batch(moving.len(), self.bytes_to_copy(moving));
        }

        let mut is_complete = true;
        for batch in changed.chunks(self.batch_size) {
            let mut problems = PartitionProblems::default();
            let result =
                self.move_batch(batch, throttle.as_deref_mut(), &mut progress, &mut problems);
            is_complete &= problems.0.is_empty();
            problems.print_problems();
            result?;
            progress.complete_batch(batch.len(), self.bytes_to_copy(batch));
        }
        self.elect_leaders(&self.plan.without_preferred_leader)?;
        if is_complete {
            progress.print_done();
        }
        Ok(is_complete)
    }

    fn move_batch(
        &self,
        batch: &[usize],
        throttle: Option<&mut ReplicationThrottle<'_>>,
        progress: &mut CopyProgress,
        problems: &mut PartitionProblems,
    ) -> anyhow::Result<()> {
        (self.check_interrupt)()?;
        self.volumes.wait_for_space(self.client, batch, self.check_interrupt)?;

        let is_blocked = |at| self.plan.blocked_reassignments.contains(&at);

        // For a partition that has changed, the plan could remove replicas that were added since.
        let is_unchanged = |at: usize, replicas: &[i32]| {
            let before = &self.cluster.partitions[at];
            let replica_set = BTreeSet::from_iter(replicas.iter().copied());
            let is_reordered = self.plan.cancelled_reassignments.contains_key(&at)
                && replica_set == before.replicas.iter().copied().collect();
            let is_still_blocked =
                is_blocked(at) && replica_set == before.current_replicas().collect();
            before.replicas == replicas || is_reordered || is_still_blocked
        };
        let [mut batch, skipped] = self.check_replicas(batch, is_blocked, is_unchanged)?;
        for at in skipped {
            let name = self.cluster.partition_name(at);
            problems.add_problem("changed since it was planned, so it is skipped", name);
        }

        if let Some(throttle) = throttle {
            throttle.set_throttled_replicas(&self.replicas_to_throttle(&batch))?;
        }
        self.alter_replica_log_dirs(&batch, problems)?;
        let refusals = self.reassign_partitions(&batch)?;
        batch.retain(|at| !refusals.contains_key(at));
        if batch.iter().copied().any(is_blocked) {
            self.undo_endless_reassignments(&mut batch, problems)?;
        }
        MoveWait::new(self, &batch).run(progress)?;

        // A reassignment also ends if another tool cancels or replaces it.
        let is_planned = |at: usize, replicas: &[i32]| self.plan.replicas[at] == replicas;
        let [mut moved, others] = self.check_replicas(&batch, |_| false, is_planned)?;
        for at in others {
            let name = self.cluster.partition_name(at);
            problems.add_problem("another tool has cancelled or changed the reassignment", name);
        }
        let is_avoided =
            |id: &i32| self.cluster.mark(*id).is_some() || self.cluster.is_ejected(*id);
        moved.retain(|at| !self.plan.replicas[*at].first().is_some_and(is_avoided));
        self.elect_leaders(&moved)?;
        self.check_refusals(&refusals)
    }

    /// A partition whose new target has made its reassignment [endless](Partition::is_endless) gets
    /// its old target back, and leaves the batch.
    fn undo_endless_reassignments(
        &self,
        batch: &mut Vec<usize>,
        problems: &mut PartitionProblems,
    ) -> anyhow::Result<()> {
        let mut reassignments = self.cluster.read_reassignments(self.client)?;
        let is_endless = |at: &mut usize| {
            reassignments.remove(at).is_some_and(|ongoing| {
                let mut partition = Partition::default();
                partition.set_reassignment(ongoing);
                partition.is_endless()
            })
        };
        let endless: Vec<usize> = batch.extract_if(.., is_endless).collect();

        for at in &endless {
            let problem = "its reassignment is unchanged, because Kafka's controllers can redirect it only to a broker \
                           without a replica of the partition. Start the broker that it waits for, or add a broker";
            problems.add_problem(problem, self.cluster.partition_name(*at));
        }
        let old_target = |at: usize| Some(self.cluster.partitions[at].replicas.clone());
        self.check_refusals(&self.alter_reassignments(&endless, old_target, |_| {})?)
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
    pub fn group_by_topic(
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

    pub fn partition_indices(&self, partitions: &[usize]) -> Vec<i32> {
        partitions.iter().map(|at| self.cluster.partitions[*at].index).collect()
    }

    /// The partitions that are being reassigned now.
    pub fn read_reassigning(&self) -> anyhow::Result<BTreeSet<usize>> {
        Ok(self.cluster.read_reassignments(self.client)?.into_keys().collect())
    }

    /// Returns the partitions that have the expected replicas and no unexpected reassignment, and
    /// the others. Deleted partitions are in neither list.
    fn check_replicas(
        &self,
        batch: &[usize],
        may_be_reassigning: impl Fn(usize) -> bool,
        is_expected: impl Fn(usize, &[i32]) -> bool,
    ) -> anyhow::Result<[Vec<usize>; 2]> {
        let reassigning = self.read_reassigning()?;
        let (mut others, mut open): (Vec<usize>, Vec<usize>) =
            batch.iter().partition(|at| reassigning.contains(at) && !may_be_reassigning(**at));
        let mut expected = Vec::new();

        // Brokers learn of the last change later than the controller, so other replicas count only
        // after a while.
        let until = Instant::now() + self.client.timeout();
        while !open.is_empty() {
            let current = self.read_partitions(&open)?;
            open.retain(|at| current.contains_key(at));
            expected.extend(open.extract_if(.., |at| is_expected(*at, &current[at].replica_nodes)));
            if open.is_empty() || Instant::now() > until {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        others.append(&mut open);
        Ok([expected, others])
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
                    output::print_error(format_args!("{name} no longer exists"));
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
                output::print_error(format_args!("{name} no longer exists"));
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
    fn alter_replica_log_dirs(
        &self,
        batch: &[usize],
        problems: &mut PartitionProblems,
    ) -> anyhow::Result<()> {
        let mut chosen: BTreeMap<(i32, usize), Vec<usize>> = BTreeMap::new();
        for at in batch {
            for directory in self.plan.directories_of(*at) {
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

    fn reassign_partitions(&self, batch: &[usize]) -> anyhow::Result<Refusals> {
        let is_changed = |at: &usize| {
            self.cluster.partitions[*at].replicas != self.plan.replicas[*at]
                || self.plan.cancelled_reassignments.contains_key(at)
        };
        let changed: Vec<usize> = batch.iter().copied().filter(is_changed).collect();
        self.alter_reassignments(&changed, |at| Some(self.plan.replicas[at].clone()), |_| {})
    }

    /// Reassigns partitions, or cancels their reassignments if they get no replicas. Calls
    /// `on_success` for each partition that has changed, also if another one is refused.
    fn alter_reassignments(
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

    fn elect_leaders(&self, partitions: &[usize]) -> anyhow::Result<()> {
        let mut batches = partitions.chunks(ELECTIONS_PER_REQUEST);
        batches.try_for_each(|batch| self.elect_leaders_in_batch(batch))
    }

    fn elect_leaders_in_batch(&self, batch: &[usize]) -> anyhow::Result<()> {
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

/// The partitions that have a problem, by its description. There may be thousands, so only one of
/// them is printed.
#[derive(Default)]
struct PartitionProblems(BTreeMap<String, Vec<String>>);

impl PartitionProblems {
    fn add_problem(&mut self, problem: impl Into<String>, partition: String) {
        self.0.entry(problem.into()).or_default().push(partition);
    }

    fn print_problems(self) {
        for (problem, partitions) in self.0 {
            output::print_error(format_args!("{}: {problem}", name_partitions(&partitions)));
        }
    }
}
