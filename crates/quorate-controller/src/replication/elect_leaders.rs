//! ElectLeaders, and the periodic elections of preferred and of missing leaders.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId, Selection};
use quorate_protocol::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
    TopicPartitions,
};
use quorate_types::__private::shorten_name;
use quorate_types::{ErrorCode, NodeId, TopicId};

use super::ReplicationControlManager;
use super::change_builder::PartitionChangeBuilder;
use super::election::Election;
use super::election_reasons::explain_forced_wait;
use super::multi_step_requests::handle_each_in_steps;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::{ApiError, ItemError, error_code_and_message};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::{for_each_selected, push_partition_change};
use crate::shards::is_single_owner;

/// The results of an election for all partitions, a list for each step.
type ResultsOfSteps = Vec<Arc<Vec<(PartitionId, PartitionResult)>>>;

/// The progress of an election for all partitions: the next position, and the results so far.
struct ElectAllProgress {
    next: SelectionPosition,
    results: ResultsOfSteps,
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Handles ElectLeaders for the named partitions or for all, in steps.
    pub fn handle_elect_leaders(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &ElectLeadersRequest,
    ) -> Result<ElectLeadersResponse, EarlyReturn> {
        proposal.allow_split();

        let mode = match request.election_type {
            0 => Election::Preferred,
            1 => Election::Requested,
            other => {
                let message = format!("Unknown election type {other}");
                let error = ApiError::new(ErrorCode::InvalidRequest, message);
                return Ok(elect_leaders_error_response(request, &error));
            }
        };

        let replica_election_results = match &request.topic_partitions {
            None => self.handle_all_partitions(proposal, mode)?,
            Some(topics) => self.handle_named_partitions(proposal, topics, mode)?,
        };
        Ok(ElectLeadersResponse { replica_election_results, ..Default::default() })
    }

    /// The periodic task that moves leaders back to the preferred replicas, in steps. Marked
    /// brokers are skipped.
    pub fn run_preferred_leader_election(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<(), EarlyReturn> {
        let from = proposal.progress().copied().unwrap_or_default();
        let next =
            for_each_selected(proposal, Selection::NotPreferred, from, |proposal, id, _| {
                // A partition whose preferred replica cannot lead now waits for the next run.
                error_code_and_message(self.elect_leader(proposal, id, Election::Preferred))?;
                Ok(())
            })?;

        match next {
            Some(position) => Err(proposal.pause(position)),
            None => Ok(()),
        }
    }

    /// The periodic task that elects leaders of leaderless partitions, in steps. This can succeed
    /// after a topic has allowed unclean elections.
    ///
    /// A new active controller must run this task immediately. Its predecessor may have been
    /// interrupted while it fenced a broker. That broker is then still unfenced, but has lost
    /// partitions that only it can lead.
    pub fn run_missing_leader_election(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<(), EarlyReturn> {
        let from = proposal.progress().copied().unwrap_or_default();
        match self.elect_missing_leaders(proposal, from)? {
            Some(position) => Err(proposal.pause(position)),
            None => Ok(()),
        }
    }

    /// Makes an in-sync replica the leader of its partition, unless it leads already. The order of
    /// the replicas stays, so the next election of preferred leaders undoes this.
    ///
    /// # Errors
    /// If the partition does not exist or is a shard, or `leader` is not in its ISR or not active.
    pub fn elect_in_sync_replica(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        leader: NodeId,
    ) -> Result<(), ItemError> {
        let partition = proposal.image().topics().partition(id);
        let partition = partition
            .ok_or_else(|| ApiError::with_default_message(ErrorCode::UnknownTopicOrPartition))?;
        let Some(rules) = self.change_rules(proposal, id.topic) else {
            let message = "A shard needs a handover instead of an election; move it.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, message).into());
        };

        // Any other replica may lack acknowledged records.
        let active = ActiveBrokers::from_proposal(proposal);
        if !partition.isr.contains(&leader) || !active.can_lead(&partition, leader) {
            let message =
                format!("Broker {leader} is not an active, in-sync replica of the partition.");
            return Err(ApiError::new(ErrorCode::EligibleLeadersNotAvailable, message).into());
        }

        let rules = rules.with_election(Election::Named(leader));
        let record = PartitionChangeBuilder::new(id, &partition).build(active, &rules);
        push_partition_change(proposal, record)?;
        Ok(())
    }

    fn handle_named_partitions(
        &self,
        proposal: &mut Proposal<'_, C>,
        topics: &[TopicPartitions],
        mode: Election,
    ) -> Result<Vec<ReplicaElectionResult>, EarlyReturn> {
        let partitions = topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |index| (&topic.topic, *index)));
        let results = handle_each_in_steps(proposal, partitions, |proposal, (topic, index)| {
            let elected = self.elect_leader_by_name(proposal, topic, index, mode);
            Ok(partition_election_result(index, error_code_and_message(elected)?))
        })?;

        let mut remaining = results.into_iter();
        let of_topic = |topic: &TopicPartitions| ReplicaElectionResult {
            topic: topic.topic.clone(),
            partition_result: remaining.by_ref().take(topic.partitions.len()).collect(),
            ..Default::default()
        };
        Ok(topics.iter().map(of_topic).collect())
    }

    fn handle_all_partitions(
        &self,
        proposal: &mut Proposal<'_, C>,
        mode: Election,
    ) -> Result<Vec<ReplicaElectionResult>, EarlyReturn> {
        let (from, mut results) = match proposal.progress::<ElectAllProgress>() {
            Some(earlier) => (earlier.next, earlier.results.clone()),
            None => Default::default(),
        };

        // Partitions that need no election are not in the response, so they are not selected.
        let selection = match mode {
            Election::Preferred => Selection::NotPreferred,
            _ => Selection::Leaderless,
        };
        let mut found = Vec::new();
        let next = for_each_selected(proposal, selection, from, |proposal, id, _| {
            let elected = self.elect_leader(proposal, id, mode);
            let result = partition_election_result(id.index, error_code_and_message(elected)?);
            if result.error_code != ErrorCode::ElectionNotNeeded {
                found.push((id, result));
            }
            Ok(())
        })?;
        results.push(Arc::new(found));

        match next {
            Some(next) => Err(proposal.pause(ElectAllProgress { next, results })),
            None => Ok(results_of_all_topics(proposal.image(), &results)),
        }
    }

    fn elect_leader_by_name(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: &str,
        index: i32,
        mode: Election,
    ) -> Result<(), ItemError> {
        let Some(found) = proposal.image().topics().by_name(topic) else {
            let message = format!("No such topic as {}", shorten_name(topic));
            return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message).into());
        };

        let id = PartitionId::new(found.id(), index);
        self.elect_leader(proposal, id, mode)
    }

    fn elect_leader(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        mode: Election,
    ) -> Result<(), ItemError> {
        let topics = proposal.image().topics();
        let Some(partition) = topics.partition(id) else {
            let name = topics.by_id(id.topic).map_or("", |topic| topic.name());
            let message = format!("No such partition as {name}-{}", id.index);
            return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message).into());
        };

        if mode == Election::Requested && is_single_owner(proposal.image(), id.topic) {
            return self.shards().retry_shard(proposal, id, ShardPhase::of(&partition));
        }

        let is_needed = match mode {
            Election::Preferred => !partition.has_preferred_leader(),
            _ => partition.leader.is_none(),
        };
        if !is_needed {
            return Err(ApiError::with_default_message(ErrorCode::ElectionNotNeeded).into());
        }

        // The requested kind of election overrides the topic's.
        let rules = self
            .change_rules(proposal, id.topic)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?
            .with_election(mode);
        let active = ActiveBrokers::from_proposal(proposal);
        let mut change = PartitionChangeBuilder::new(id, &partition);
        if let Some(record) = change.build(active, &rules) {
            self.log_if_unclean(proposal, &change);
            push_partition_change(proposal, Some(record))?;
            return Ok(());
        }

        if mode == Election::Requested
            && let Some(message) = explain_forced_wait(&self.evidence(proposal, id, &partition))
        {
            return Err(ApiError::new(ErrorCode::EligibleLeadersNotAvailable, message).into());
        }

        let code = match mode {
            Election::Preferred => ErrorCode::PreferredLeaderNotAvailable,
            _ => ErrorCode::EligibleLeadersNotAvailable,
        };
        Err(ApiError::with_default_message(code).into())
    }
}

/// The response to an ElectLeaders request that fails as a whole, for example for lack of
/// permission. The error is repeated for each partition that the request names.
pub(crate) fn elect_leaders_error_response(
    request: &ElectLeadersRequest,
    error: &ApiError,
) -> ElectLeadersResponse {
    let failed =
        |index: &i32| partition_election_result(*index, (error.code, error.message.clone()));
    let results = request.topic_partitions.iter().flatten().map(|topic| ReplicaElectionResult {
        topic: topic.topic.clone(),
        partition_result: topic.partitions.iter().map(failed).collect(),
        ..Default::default()
    });

    ElectLeadersResponse {
        error_code: error.code,
        replica_election_results: results.collect(),
        ..Default::default()
    }
}

/// As in Kafka, the response lists every topic, but only the partitions that needed an election.
fn results_of_all_topics(
    image: &MetadataImage,
    steps: &ResultsOfSteps,
) -> Vec<ReplicaElectionResult> {
    let mut by_topic: BTreeMap<TopicId, BTreeMap<i32, PartitionResult>> = BTreeMap::new();
    for (id, result) in steps.iter().flat_map(|results| results.iter()) {
        by_topic.entry(id.topic).or_default().insert(id.index, result.clone());
    }

    let results = image.topics().iter().map(|topic| ReplicaElectionResult {
        topic: topic.name().to_string(),
        partition_result: by_topic.remove(&topic.id()).unwrap_or_default().into_values().collect(),
        ..Default::default()
    });
    results.collect()
}

fn partition_election_result(
    partition_id: i32,
    (error_code, error_message): (ErrorCode, Option<String>),
) -> PartitionResult {
    PartitionResult { partition_id, error_code, error_message, ..Default::default() }
}
