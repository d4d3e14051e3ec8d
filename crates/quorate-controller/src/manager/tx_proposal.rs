//! Hides the controller's type from a [`Tx`](super::Tx), so that one manager runs in any
//! controller.

use quorate_engine::Proposal;
use quorate_metadata::{ConfigResource, MetadataImage};
use quorate_protocol::messages::alter_partition_reassignments::ReassignablePartition;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::records::VersionedRecord;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset, Rng, TopicId, WallTime};

use super::leader_state::UserLeaderState;
use crate::quorum_controller::extension::ControllerExtension;
use crate::quorum_controller::topics::plan_topic;
use crate::quorum_controller::wiring::{cluster, replication};
use crate::records::config_record;
use crate::{ApiError, ItemError};

/// A change that a manager requests.
pub(super) enum TxChange<'a> {
    WriteEntry(VersionedRecord),
    CreatePartitions(&'a CreatePartitionsTopic),
    Reassign { topic: &'a str, target: &'a ReassignablePartition },
    DeleteTopic(TopicId),
    SetTopicConfig { topic: &'a str, key: &'a str, value: Option<&'a str> },
    SetBrokerConfig { resource: &'a ConfigResource, key: &'a str, value: Option<&'a str> },
    UnregisterBroker(NodeId),
}

/// A [`Proposal`] of any controller. Changes pass that controller's checks.
pub(super) trait TxProposal {
    fn state(&self) -> &MetadataImage;
    fn records(&self) -> &[VersionedRecord];
    fn next_offset(&self) -> Offset;
    fn remaining_batch_records(&self) -> usize;
    fn now(&self) -> MonoTime;
    fn wall_time(&self) -> WallTime;
    fn rng(&mut self) -> &mut Rng;
    fn user_state(&mut self) -> &mut UserLeaderState;
    fn check_tables_enabled(&self) -> Result<(), ApiError>;
    fn create_topic(&mut self, topic: &CreatableTopic) -> Result<TopicId, ItemError>;
    fn apply(&mut self, change: TxChange<'_>) -> Result<(), ItemError>;
}

/// A controller and its current proposal.
pub(super) struct ControllerProposal<'a, 'p, C: ControllerExtension> {
    pub(super) controller: &'a C,
    pub(super) proposal: &'a mut Proposal<'p, C>,
}

impl<C: ControllerExtension> TxProposal for ControllerProposal<'_, '_, C> {
    fn state(&self) -> &MetadataImage {
        self.proposal.state()
    }

    fn records(&self) -> &[VersionedRecord] {
        self.proposal.records()
    }

    fn next_offset(&self) -> Offset {
        self.proposal.next_offset()
    }

    fn remaining_batch_records(&self) -> usize {
        self.proposal.remaining_batch_records()
    }

    fn now(&self) -> MonoTime {
        self.proposal.now()
    }

    fn wall_time(&self) -> WallTime {
        self.proposal.wall_time()
    }

    fn rng(&mut self) -> &mut Rng {
        self.proposal.rng()
    }

    fn user_state(&mut self) -> &mut UserLeaderState {
        C::user_state(self.proposal.soft_state_mut())
    }

    fn check_tables_enabled(&self) -> Result<(), ApiError> {
        self.controller.check_tables_enabled(self.proposal.state())
    }

    fn create_topic(&mut self, topic: &CreatableTopic) -> Result<TopicId, ItemError> {
        let (plan, _) = plan_topic(self.controller, self.proposal, topic)?;
        Ok(replication(self.controller).write_topic(self.proposal, plan)?)
    }

    fn apply(&mut self, change: TxChange<'_>) -> Result<(), ItemError> {
        let controller = self.controller;
        let proposal = &mut *self.proposal;
        let replication = replication(controller);

        match change {
            TxChange::WriteEntry(record) => Ok(proposal.push(record)?),
            TxChange::CreatePartitions(request) => replication.create_partitions(proposal, request),
            TxChange::Reassign { topic, target } => {
                replication.reassign_partition(proposal, topic, target)
            }

            TxChange::DeleteTopic(_) if !controller.is_topic_deletion_enabled() => {
                Err(ApiError::with_default_message(ErrorCode::TopicDeletionDisabled).into())
            }
            TxChange::DeleteTopic(id) => {
                let Some(topic) = proposal.state().topics().by_id(id) else {
                    return Ok(());
                };
                controller.check_topic_deletion(topic.name())?;
                replication.delete_topic(proposal, id)
            }

            TxChange::SetTopicConfig { topic, key, value } => {
                let resource = ConfigResource::topic(topic);
                controller.check_configs(proposal.state(), &resource, &[(key, value)])?;
                replication.set_topic_config(proposal, topic, key, value)
            }
            TxChange::SetBrokerConfig { resource, key, value } => {
                controller.check_configs(proposal.state(), resource, &[(key, value)])?;
                Ok(proposal.push(config_record(resource, key, value))?)
            }
            TxChange::UnregisterBroker(id) => {
                cluster(controller).unregister_drained_broker(proposal, id)
            }
        }
    }
}
