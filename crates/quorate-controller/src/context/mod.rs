//! The trait through which the managers see the controller that contains them.

#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use quorate_engine::{CommandHandler, EarlyReturn, Proposal};
use quorate_metadata::__private::Durability;
use quorate_metadata::{BrokerRegistration, MetadataImage};
use quorate_placement::{LabelPlacer, ReplicaPlacer};
use quorate_protocol::messages::ApiKey;
use quorate_protocol::records::VersionedRecord;
use quorate_types::{BrokerEpoch, ErrorCode, NodeId};

use crate::error::ApiError;
use crate::manager_state::ManagerState;
use crate::replication::DEFAULT_RECOVERY_TIMEOUT;

/// A controller that contains the managers. Its state contains a [`MetadataImage`], its records
/// include Kafka's, and its soft state contains a [`ManagerState`].
///
/// Users implement the narrower `ControllerExtension` instead. Each of our two controllers must do
/// the following in its [`CommandHandler`], and `ContextSuite` in the tests checks each row.
///
/// | Place | Requirement | Failure if omitted |
/// |---|---|---|
/// | `bootstrap` | finalizes `metadata.version` in an empty log | brokers do not know the versions of the records |
/// | `apply` | applies Kafka's records to the image, with [`MetadataStateMachine`](quorate_metadata::MetadataStateMachine) | the managers do not see their own decisions |
/// | `new_soft_state` | calls [`ManagerState::new`] with the image | a broker that dies during a failover is never fenced |
/// | `handle` | calls [`handle_broker_registration`](crate::cluster::ClusterControlManager::handle_broker_registration) and [`handle_heartbeat`](crate::cluster::ClusterControlManager::handle_heartbeat) | no broker starts |
/// | `on_record_appended` | calls [`ManagerState::on_record_appended`] | a broker stays excluded from elections after it has registered |
/// | `on_command_appended` | calls [`ManagerState::on_request_appended`] | a broker stops while others still treat it as a leader |
/// | `on_command_expired` | calls [`ManagerState::on_heartbeat_expired`] | an overloaded controller fences live brokers |
/// | a periodic task | calls [`run_session_expiry`](crate::cluster::ClusterControlManager::run_session_expiry) | dead brokers keep their partitions |
/// | a task that a new leader runs at once | calls [`run_missing_leader_election`](crate::replication::ReplicationControlManager::run_missing_leader_election) | partitions stay without a leader after an interrupted fencing |
/// | `handle` | calls [`handle_alter_partition`](crate::replication::ReplicationControlManager::handle_alter_partition) | no follower ever returns to an ISR |
/// | `handle` | calls [`handle_assign_replicas_to_dirs`](crate::replication::ReplicationControlManager::handle_assign_replicas_to_dirs) | a replica on a failed or replaced disk is not recognized |
pub(crate) trait ControllerContext: CommandHandler {
    /// Returns the metadata image inside the replicated state.
    fn image(state: &Self::State) -> &MetadataImage;

    /// Wraps one of Kafka's records in the controller's record type.
    fn record(record: VersionedRecord) -> Self::Record;

    /// Returns the managers' state inside the soft state.
    fn manager_state(soft: &Self::SoftState) -> &ManagerState;

    /// Returns the same value as [`manager_state`](Self::manager_state), mutably.
    fn manager_state_mut(soft: &mut Self::SoftState) -> &mut ManagerState;

    /// The rules for the partitions of a topic. The default is [`TopicRules::from_image`].
    ///
    /// The ELR (KIP-966) relies on two things. Otherwise a replica that lacks acknowledged records
    /// can be elected as if it had them all.
    ///
    /// - **Brokers use the same minimum ISR.** A replica that leaves an ISR below the minimum stays
    ///   eligible because the leader commits nothing more. A leader with a lower minimum would
    ///   continue to commit. Brokers read `min.insync.replicas` from the image.
    /// - **A change of the minimum clears the ELR,** in the same batch. Use
    ///   [`set_topic_config`](crate::replication::ReplicationControlManager::set_topic_config) or
    ///   [`clear_elr`](crate::replication::ReplicationControlManager::clear_elr).
    fn topic_rules(&self, state: &Self::State, topic: &str) -> TopicRules {
        TopicRules::from_image(Self::image(state), topic)
    }

    /// How long an election that compares the logs of a partition waits for replicas that are down.
    /// The default is one minute. The election waits without a limit if the last leader has lost
    /// its log.
    fn unclean_recovery_timeout(&self) -> Duration {
        DEFAULT_RECOVERY_TIMEOUT
    }

    /// The one placer of this controller. It chooses the replicas of new partitions and the owners
    /// of shards, and its rules apply to manual assignments and reassignments.
    ///
    /// A cluster has single-owner topics only if it has finalized the feature for tables. Its
    /// controller must then run
    /// [`run_shard_maintenance`](crate::cluster::ClusterControlManager::run_shard_maintenance) as a
    /// periodic task.
    fn placer(&self) -> &dyn ReplicaPlacer {
        &LabelPlacer
    }

    /// The value of the topic configuration `key` that a placer sees, if the topic's own value is
    /// `own`.
    fn effective_topic_config(
        &self,
        state: &Self::State,
        key: &str,
        own: Option<&str>,
    ) -> Option<String>;
}

/// The settings of a topic that elections and the ELR depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicRules {
    /// `min.insync.replicas`: the leader of a smaller ISR commits no records.
    pub min_isr: usize,
    /// `unclean.leader.election.enable`: whether a replica that may lack acknowledged records can
    /// become leader if no other replica can.
    pub allows_unclean_election: bool,
}

impl TopicRules {
    /// The rules that the metadata sets for a topic, whichever node asks.
    pub fn from_image(image: &MetadataImage, topic: &str) -> TopicRules {
        TopicRules::new(Durability::new(image), topic)
    }

    pub fn new(settings: Durability<'_>, topic: &str) -> TopicRules {
        TopicRules {
            min_isr: settings.min_isr(Some(topic)).unwrap_or(1),
            allows_unclean_election: settings.allows_unclean_election(topic),
        }
    }
}

/// Returns the broker's registration, if the registration has this epoch. Call this function before
/// you act on a broker's request, which may come from a process that has been replaced.
///
/// # Errors
/// `STALE_BROKER_EPOCH` if the broker is not registered, or is registered with another epoch.
pub fn check_broker_epoch(
    image: &MetadataImage,
    id: NodeId,
    epoch: BrokerEpoch,
) -> Result<&BrokerRegistration, ApiError> {
    let message = match image.broker(id) {
        Some(broker) if broker.epoch == epoch => return Ok(broker),
        Some(broker) => {
            format!("broker {id} is registered with epoch {}, not {epoch}", broker.epoch)
        }
        None => format!("broker {id} is not registered"),
    };
    Err(ApiError::new(ErrorCode::StaleBrokerEpoch, message))
}

/// The parts of a proposal that the managers use.
pub(crate) trait ManagerProposal {
    /// The metadata with every record pushed so far.
    fn image(&self) -> &MetadataImage;

    /// Pushes one of Kafka's records.
    fn push_metadata(&mut self, record: VersionedRecord) -> Result<(), EarlyReturn>;

    fn managers(&self) -> &ManagerState;

    fn managers_mut(&mut self) -> &mut ManagerState;

    /// Records why a request of `node` is rejected, and returns the error code for the response.
    fn reject(&mut self, api: ApiKey, node: NodeId, error: ApiError) -> ErrorCode;
}

impl<C: ControllerContext> ManagerProposal for Proposal<'_, C> {
    fn image(&self) -> &MetadataImage {
        C::image(self.state())
    }

    #[inline]
    fn push_metadata(&mut self, record: VersionedRecord) -> Result<(), EarlyReturn> {
        self.push(C::record(record))
    }

    fn managers(&self) -> &ManagerState {
        C::manager_state(self.soft_state())
    }

    fn managers_mut(&mut self) -> &mut ManagerState {
        C::manager_state_mut(self.soft_state_mut())
    }

    fn reject(&mut self, api: ApiKey, node: NodeId, error: ApiError) -> ErrorCode {
        let now = self.now();
        self.managers_mut().rejections.record(now, api, node, error)
    }
}
