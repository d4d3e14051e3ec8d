//! AlterPartition: a partition's leader proposes an ISR.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::{LeaderRecovery, Partition, PartitionId};
use quorate_protocol::messages::ApiKey;
use quorate_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, RequestPartitionData,
    ResponsePartitionData, ResponseTopicData,
};
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, PartitionEpoch, TopicId};

use super::ReplicationControlManager;
use super::change_builder::{LEADER_UNCHANGED, PartitionChangeBuilder, node_ids_to_wire};
use super::multi_step_requests::handle_each_in_steps;
use crate::context::{ControllerContext, ManagerProposal, check_broker_epoch};
use crate::error::{ApiError, ItemError};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::push_partition_change;

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Handles AlterPartition, each partition independently, in steps. `version` is the API version
    /// of the request.
    pub fn handle_alter_partition(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &AlterPartitionRequest,
        version: i16,
    ) -> Result<AlterPartitionResponse, EarlyReturn> {
        proposal.allow_split();

        let sender = NodeId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        if let Err(error) = check_broker_epoch(proposal.image(), sender, epoch) {
            let error_code = proposal.reject(ApiKey::AlterPartition, sender, error);
            return Ok(AlterPartitionResponse { error_code, ..Default::default() });
        }

        let partitions = request
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)));
        let results =
            handle_each_in_steps(proposal, partitions, |proposal, (topic, partition)| {
                let id = PartitionId::new(TopicId(topic.topic_id), partition.partition_index);
                let proposed = ProposedIsr::from_request(sender, partition, version);
                Ok(match ItemError::separate(self.change_isr(proposal, id, &proposed))? {
                    Ok(changed) => partition_response(id.index, &changed),
                    Err(error) => {
                        let error = error.for_partition(id);
                        ResponsePartitionData {
                            partition_index: id.index,
                            error_code: proposal.reject(ApiKey::AlterPartition, sender, error),
                            ..Default::default()
                        }
                    }
                })
            })?;

        let mut remaining = results.into_iter();
        let topics = request.topics.iter().map(|topic| ResponseTopicData {
            topic_id: topic.topic_id,
            partitions: remaining.by_ref().take(topic.partitions.len()).collect(),
            ..Default::default()
        });
        Ok(AlterPartitionResponse { topics: topics.collect(), ..Default::default() })
    }

    /// Changes the ISR if the proposed ISR is valid, and returns the new state of the partition.
    fn change_isr(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        proposed: &ProposedIsr,
    ) -> Result<Partition, ItemError> {
        if id.topic.0.is_zero() {
            return Err(ErrorCode::UnknownTopicId.into());
        }
        let topic = proposal.image().topics().by_id(id.topic).ok_or(ErrorCode::UnknownTopicId)?;
        let before = topic.partition(id.index).ok_or(ErrorCode::UnknownTopicOrPartition)?;

        let active = ActiveBrokers::from_proposal(proposal);
        let recovery = proposed.check_isr_change(active, &before)?;

        let rules = self.change_rules(proposal, id.topic).ok_or(ErrorCode::UnknownTopicId)?;
        let record = PartitionChangeBuilder::new(id, &before)
            .target_isr(proposed.isr.iter().map(|(node, _)| *node).collect())
            .target_recovery_state(recovery)
            .build(active, &rules);
        let leader = record.as_ref().map_or(LEADER_UNCHANGED, |record| record.leader);
        push_partition_change(proposal, record)?;

        // The new ISR may have completed a reassignment that removes the sender. The change stands,
        // but the sender must not go on as the leader of that ISR.
        if leader != LEADER_UNCHANGED && leader != proposed.sender.0 {
            return Err(ErrorCode::NewLeaderElected.into());
        }
        Ok(proposal.image().topics().partition(id).ok_or(ErrorCode::UnknownTopicOrPartition)?)
    }
}

/// The ISR that a leader proposes for one partition.
struct ProposedIsr {
    sender: NodeId,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    /// The members, each with the broker epoch that the leader knows, or −1 if it sends none.
    isr: Vec<(NodeId, BrokerEpoch)>,
    leader_recovery_state: i8,
}

impl ProposedIsr {
    fn from_request(sender: NodeId, proposed: &RequestPartitionData, version: i16) -> ProposedIsr {
        let isr = if version < 3 {
            proposed.new_isr.iter().map(|id| (NodeId(*id), BrokerEpoch(-1))).collect()
        } else {
            let member =
                |state: &BrokerState| (NodeId(state.broker_id), BrokerEpoch(state.broker_epoch));
            proposed.new_isr_with_epochs.iter().map(member).collect()
        };

        ProposedIsr {
            sender,
            leader_epoch: LeaderEpoch(proposed.leader_epoch),
            partition_epoch: PartitionEpoch(proposed.partition_epoch),
            isr,
            leader_recovery_state: proposed.leader_recovery_state,
        }
    }

    /// Checks that the partition's leader may propose this now.
    fn check_isr_change(
        &self,
        active: ActiveBrokers<'_>,
        before: &Partition,
    ) -> Result<LeaderRecovery, ApiError> {
        let epoch_error = |code| {
            let message = format!(
                "the request has leader epoch {} and partition epoch {}, the controller {} and {}",
                self.leader_epoch,
                self.partition_epoch,
                before.leader_epoch,
                before.partition_epoch
            );
            ApiError::new(code, message)
        };

        // The sender has seen newer metadata, so this controller is no longer active.
        if self.leader_epoch > before.leader_epoch || self.partition_epoch > before.partition_epoch
        {
            return Err(epoch_error(ErrorCode::NotController));
        }

        // Only the current leader knows which replicas are in sync.
        if self.leader_epoch < before.leader_epoch {
            return Err(epoch_error(ErrorCode::FencedLeaderEpoch));
        }
        if Some(self.sender) != before.leader {
            return Err(invalid_request("the sender is not the leader"));
        }

        // A proposal that is based on an older ISR would undo the changes since then.
        if self.partition_epoch < before.partition_epoch {
            return Err(epoch_error(ErrorCode::InvalidUpdateVersion));
        }

        let recovery = self.check_isr_members(before)?;
        for (node, epoch) in &self.isr {
            check_eligible_for_isr(active, *node, *epoch)?;
        }
        Ok(recovery)
    }

    fn check_isr_members(&self, before: &Partition) -> Result<LeaderRecovery, ApiError> {
        let mut members: Vec<NodeId> = self.isr.iter().map(|(node, _)| *node).collect();
        members.sort_unstable();
        let has_leader = members.contains(&self.sender);
        let are_replicas = members.iter().all(|member| before.has_replica(*member));
        let are_distinct = members.windows(2).all(|pair| pair[0] != pair[1]);
        if !has_leader || !are_replicas || !are_distinct {
            return Err(invalid_request(
                "the ISR must contain the leader, only replicas, and no duplicates",
            ));
        }

        // Nobody can follow a leader that is still recovering, and only an unclean election starts
        // a recovery (KIP-704).
        let recovery = LeaderRecovery::from_wire(self.leader_recovery_state)
            .ok_or_else(|| invalid_request("the leader recovery state is unknown"))?;
        let has_recovered = before.leader_recovery == LeaderRecovery::Recovered;
        if recovery == LeaderRecovery::Recovering && (members.len() > 1 || has_recovered) {
            return Err(invalid_request(
                "a leader that has followers or has recovered cannot be recovering",
            ));
        }
        Ok(recovery)
    }
}

/// Checks that the broker may be in an ISR, and has the epoch that the leader knows. A broker with
/// another epoch has restarted since it caught up, possibly with an empty disk (KIP-903).
fn check_eligible_for_isr(
    active: ActiveBrokers<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
) -> Result<(), ApiError> {
    let message = match active.get(node) {
        Some(broker) if epoch == BrokerEpoch(-1) || epoch == broker.epoch => return Ok(()),
        Some(broker) => format!("replica {node} has broker epoch {}, not {epoch}", broker.epoch),
        None => format!("replica {node} is fenced, shutting down or not registered"),
    };
    Err(ApiError::new(ErrorCode::IneligibleReplica, message))
}

fn invalid_request(message: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn partition_response(index: i32, partition: &Partition) -> ResponsePartitionData {
    ResponsePartitionData {
        partition_index: index,
        error_code: ErrorCode::None,
        leader_id: NodeId::to_wire(partition.leader),
        leader_epoch: partition.leader_epoch.0,
        isr: node_ids_to_wire(&partition.isr),
        leader_recovery_state: partition.leader_recovery.to_wire(),
        partition_epoch: partition.partition_epoch.0,
        ..Default::default()
    }
}
