//! The two requests with which an operator brings offline partitions back: the first shows the
//! replicas' logs, and the second elects the replicas that the operator has chosen.

use std::collections::BTreeSet;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{SelectionPosition, select_chunk};
use quorate_metadata::{MetadataImage, PartitionId, Selection, Topic};
use quorate_protocol::messages::describe_offline_partitions::{
    ActiveBroker, DescribeOfflinePartitionsRequest, DescribeOfflinePartitionsResponse,
    OfflinePartition,
};
use quorate_protocol::messages::elect_replicas::{
    ElectReplicaResult, ElectReplicasRequest, ElectReplicasResponse, ReplicaElection,
};
use quorate_types::{BrokerEpoch, Epoch, ErrorCode, NodeId, TopicId};

use super::ReplicationControlManager;
use super::change_builder::PartitionChangeBuilder;
use super::election::Election;
use super::election_reasons::explain_wait;
use super::multi_step_requests::handle_each_in_steps;
use crate::context::{ControllerContext, ManagerProposal, check_broker_epoch};
use crate::error::{ApiError, ItemError, error_code_and_message};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::push_partition_change;

const PARTITIONS_PER_PAGE: usize = 500;

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Handles DescribeOfflinePartitions, which writes no records.
    pub fn handle_describe_offline_partitions(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &DescribeOfflinePartitionsRequest,
    ) -> DescribeOfflinePartitionsResponse {
        proposal.spend_budget(PARTITIONS_PER_PAGE);
        let image = proposal.image();
        let mut response = DescribeOfflinePartitionsResponse::default();
        if let Err(error) = check_selection(image, request) {
            response.error_code = error.code;
            response.error_message = error.message;
            return response;
        }

        let from = decode_cursor(request.cursor, proposal.epoch());
        let page = select_chunk(image.topics(), Selection::Leaderless, from, PARTITIONS_PER_PAGE);
        response.next_cursor = page.next.map_or(-1, |next| encode_cursor(next, proposal.epoch()));

        let mut brokers = BTreeSet::new();
        for (id, partition) in &page.partitions {
            if let Some(topic) = image.topics().by_id(id.topic)
                && !topic.is_single_owner()
                && request.topic.as_deref().is_none_or(|name| *name == **topic.name())
                && [-1, id.index].contains(&request.index)
            {
                let evidence = self.evidence(proposal, *id, partition);
                response.partitions.push(OfflinePartition {
                    topic: topic.name().to_string(),
                    topic_id: id.topic.0,
                    index: id.index,
                    leader_epoch: partition.leader_epoch.0,
                    reason: explain_wait(&evidence).map(|wait| wait.reason).unwrap_or_default(),
                    ..evidence.to_wire(image)
                });
                brokers.extend(partition.replicas.iter().copied());
            }
        }

        let active = ActiveBrokers::from_proposal(proposal);
        for broker in brokers.into_iter().filter_map(|id| active.get(id)) {
            response.brokers.push(ActiveBroker {
                broker_id: broker.id.0,
                listeners: broker.endpoints.iter().map(Into::into).collect(),
                ..Default::default()
            });
        }
        response
    }

    /// Handles ElectReplicas, in steps. Each election is one record, and waits for no other
    /// replica.
    pub fn handle_elect_replicas(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &ElectReplicasRequest,
    ) -> Result<ElectReplicasResponse, EarlyReturn> {
        proposal.allow_split();

        let results = handle_each_in_steps(proposal, &request.elections, |proposal, election| {
            let elected = self.elect_offline_replica(proposal, election);
            let (error_code, error_message) = error_code_and_message(elected)?;

            let topic = proposal.image().topics().by_id(TopicId(election.topic_id));
            let topic = topic.map(|topic| topic.name().to_string()).unwrap_or_default();
            Ok(ElectReplicaResult {
                topic_id: election.topic_id,
                index: election.index,
                topic,
                error_code,
                error_message,
                ..Default::default()
            })
        })?;
        Ok(ElectReplicasResponse { results, ..Default::default() })
    }

    fn elect_offline_replica(
        &self,
        proposal: &mut Proposal<'_, C>,
        election: &ReplicaElection,
    ) -> Result<(), ItemError> {
        let id = PartitionId::new(TopicId(election.topic_id), election.index);
        let winner = NodeId(election.broker_id);
        let image = proposal.image();
        let topic = image.topics().by_id(id.topic).ok_or(ErrorCode::UnknownTopicId)?;
        let partition = topic.partition(id.index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let rules = self.change_rules(proposal, id.topic).ok_or_else(|| shards_error(topic))?;

        // The choice rests on the logs as the operator has seen them. Any leader since then has
        // changed them, and a restart may have cost the winner its log.
        let outdated = |message: String| ApiError::new(ErrorCode::FencedLeaderEpoch, message);
        match partition.leader {
            Some(leader) if leader == winner => return Err(ErrorCode::ElectionNotNeeded.into()),
            Some(leader) => return Err(outdated(format!("broker {leader} leads by now")).into()),
            None if partition.leader_epoch.0 != election.leader_epoch => {
                let epoch = partition.leader_epoch;
                return Err(outdated(format!("the leader epoch is {epoch} by now")).into());
            }
            None => {}
        }
        check_broker_epoch(image, winner, BrokerEpoch(election.broker_epoch))?;

        let rules = rules.with_election(Election::Named(winner));
        let active = ActiveBrokers::from_proposal(proposal);
        let mut change = PartitionChangeBuilder::new(id, &partition);
        let record = change.build(active, &rules);
        let Some(record) = record.filter(|record| record.leader == winner.0) else {
            let message = format!("broker {winner} is not active, or has no online replica");
            return Err(ApiError::new(ErrorCode::EligibleLeadersNotAvailable, message).into());
        };

        self.log_if_unclean(proposal, &change);
        push_partition_change(proposal, Some(record))?;
        Ok(())
    }
}

/// A misspelled name must not look like a topic without offline partitions.
fn check_selection(
    image: &MetadataImage,
    request: &DescribeOfflinePartitionsRequest,
) -> Result<(), ApiError> {
    let Some(name) = &request.topic else {
        return Ok(());
    };

    let unknown = |message: String| Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message));
    match image.topics().by_name(name) {
        None => unknown(format!("there is no topic {name:.300}")),
        Some(topic) if topic.is_single_owner() => Err(shards_error(topic)),
        Some(topic) if request.index != -1 && topic.partition(request.index).is_none() => {
            unknown(format!("{name} has no partition {}", request.index))
        }
        Some(_) => Ok(()),
    }
}

fn shards_error(topic: Topic<'_>) -> ApiError {
    let message = format!("{} has shards instead of replicas; use `quorate shards`", topic.name());
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// A position is valid only in the image of one controller, so the cursor includes the epoch.
fn encode_cursor(position: SelectionPosition, epoch: Epoch) -> i64 {
    i64::from(epoch.0) << 32 | i64::from(position.0)
}

fn decode_cursor(cursor: i64, epoch: Epoch) -> SelectionPosition {
    let position = SelectionPosition(cursor as u32);
    if encode_cursor(position, epoch) == cursor { position } else { SelectionPosition::default() }
}
