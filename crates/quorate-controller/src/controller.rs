//! The engine's controller, which passes every command to its handler.

use std::time::Duration;

use quorate_engine::{CommandHandler, EarlyReturn, ReplicatedState, TransactionMarker};
use quorate_metadata::{InvalidRecord, MetadataImage, MetadataStateMachine};
use quorate_protocol::records::{MetadataRecord, NoOpRecord, VersionedRecord};
use quorate_types::{BrokerEpoch, MonoTime, NodeId, Offset};

use crate::authorizer::ClientAuthorizer;
use crate::cluster;
use crate::command::{Command, ControllerRequest, ControllerResponse, RequestContext};
use crate::config::ControllerConfig;
use crate::configs::{self, TopicConfigResolver};
use crate::record_builders::version_0_record;
use crate::soft_state::SoftState;
use crate::{bootstrap, features, partitions, producer_ids, security, topics};

/// A proposal of this controller.
pub(crate) type Proposal<'a> = quorate_engine::Proposal<'a, KafkaController>;

/// Kafka's controller: its configuration, which does not change. Its state is the [`MetadataImage`],
/// its soft state the [`SoftState`].
pub struct KafkaController {
    config: ControllerConfig,
}

impl KafkaController {
    /// A controller with this configuration.
    pub fn new(config: ControllerConfig) -> KafkaController {
        KafkaController { config }
    }

    /// The configuration of this controller.
    pub fn config(&self) -> &ControllerConfig {
        &self.config
    }

    /// Resolves topic configurations as this controller sees them.
    pub fn topic_config_resolver<'a>(
        &'a self,
        image: &'a MetadataImage,
    ) -> TopicConfigResolver<'a> {
        TopicConfigResolver::new(image, self.config.node_id, &self.config.static_configs)
    }

    /// The permissions of the client, by the ACLs of `image`.
    pub fn authorizer_for<'a>(
        &'a self,
        image: &MetadataImage,
        context: &'a RequestContext,
    ) -> ClientAuthorizer<'a> {
        let config = self.config.authorizer.as_ref();
        ClientAuthorizer::new(config, image, &context.principal, &context.host)
    }
}

/// The periodic tasks of an active controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// Fences brokers whose session has expired.
    FenceStaleBrokers,
    /// Moves leaders back to the preferred replicas.
    ElectPreferredLeaders,
    /// Elects leaders of leaderless partitions, also uncleanly if the topic allows it.
    ElectMissingLeaders,
    /// Removes expired delegation tokens.
    ExpireDelegationTokens,
    /// Writes a NoOp record, so that the log advances.
    WriteNoOp,
}

/// The delay before a sweep continues that stopped at its limit.
const TASK_CONTINUE_DELAY: Duration = Duration::from_millis(10);

impl ReplicatedState for KafkaController {
    type State = MetadataImage;
    type Record = VersionedRecord;
    type Error = InvalidRecord;

    fn apply(
        state: &mut MetadataImage,
        record: &VersionedRecord,
        at: Offset,
    ) -> Result<(), InvalidRecord> {
        MetadataStateMachine::apply(state, record, at)
    }

    fn transaction_marker(record: &VersionedRecord) -> TransactionMarker {
        MetadataStateMachine::transaction_marker(record)
    }
}

impl CommandHandler for KafkaController {
    type Command = Command;
    type Response = ControllerResponse;
    type SoftState = SoftState;
    type Task = Task;

    fn new_soft_state(&self, state: &MetadataImage, now: MonoTime) -> SoftState {
        SoftState::new(state, &self.config, now)
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_>) -> Result<(), EarlyReturn> {
        bootstrap::push_bootstrap_records(self, proposal)
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_>,
        command: &Command,
    ) -> Result<ControllerResponse, EarlyReturn> {
        proposal.soft_state_mut().mutation_quota.commit_quota_tokens();
        let context = &command.context;
        let version = context.api_version;
        let authorizer = self.authorizer_for(proposal.state(), context);
        Ok(match &command.request {
            ControllerRequest::BrokerHeartbeat(request) => {
                let received_at = command.context.received_at.min(proposal.now());
                cluster::handle_heartbeat(self, proposal, request, received_at)?.into()
            }
            ControllerRequest::BrokerRegistration(request) => {
                cluster::register_broker(self, proposal, request, context)?.into()
            }
            ControllerRequest::ControllerRegistration(request) => {
                cluster::register_controller(proposal, request)?.into()
            }
            ControllerRequest::UnregisterBroker(request) => {
                cluster::unregister_broker(self, proposal, request)?.into()
            }
            ControllerRequest::UnregisterController(request) => {
                cluster::unregister_controller(proposal, request)?.into()
            }
            ControllerRequest::AlterPartition(request) => {
                partitions::alter_partition(self, proposal, request, version)?.into()
            }
            ControllerRequest::AssignReplicasToDirs(request) => {
                partitions::assign_replicas_to_dirs(self, proposal, request)?.into()
            }
            ControllerRequest::AllocateProducerIds(request) => {
                producer_ids::allocate_producer_ids(proposal, request)?.into()
            }
            ControllerRequest::CreateTopics(request) => {
                topics::create_topics(self, proposal, request, context, &authorizer)?.into()
            }
            ControllerRequest::DeleteTopics(request) => {
                topics::delete_topics(self, proposal, request, context, &authorizer)?.into()
            }
            ControllerRequest::CreatePartitions(request) => {
                topics::create_partitions(self, proposal, request, context, &authorizer)?.into()
            }
            ControllerRequest::ElectLeaders(request) => {
                partitions::elect_leaders(self, proposal, request)?.into()
            }
            ControllerRequest::AlterPartitionReassignments(request) => {
                partitions::alter_partition_reassignments(self, proposal, request)?.into()
            }
            ControllerRequest::ListPartitionReassignments(request) => {
                partitions::list_reassignments(proposal.state(), request).into()
            }
            ControllerRequest::AlterConfigs(request) => {
                configs::legacy_alter_configs(self, proposal, request, context, &authorizer)?.into()
            }
            ControllerRequest::IncrementalAlterConfigs(request) => {
                configs::incremental_alter_configs(self, proposal, request, context, &authorizer)?
                    .into()
            }
            ControllerRequest::UpdateFeatures(request) => {
                features::update_features(self, proposal, request, context)?.into()
            }
            ControllerRequest::AlterClientQuotas(request) => {
                security::alter_client_quotas(proposal, request, context)?.into()
            }
            ControllerRequest::AlterUserScramCredentials(request) => {
                security::alter_scram_credentials(proposal, request)?.into()
            }
            ControllerRequest::CreateDelegationToken(request) => {
                security::create_token(self, proposal, request, context, &authorizer)?.into()
            }
            ControllerRequest::RenewDelegationToken(request) => {
                security::renew_token(self, proposal, request, context)?.into()
            }
            ControllerRequest::ExpireDelegationToken(request) => {
                security::expire_token(self, proposal, request, context)?.into()
            }
            ControllerRequest::DescribeAcls(request) if self.config.authorizer.is_some() => {
                security::describe_acls(proposal.state().acls(), request).into()
            }
            ControllerRequest::CreateAcls(request) if self.config.authorizer.is_some() => {
                security::create_acls(proposal, request)?.into()
            }
            ControllerRequest::DeleteAcls(request) if self.config.authorizer.is_some() => {
                security::delete_acls(proposal, request)?.into()
            }
            other => other.unsupported_request_response(),
        })
    }

    fn command_size(command: &Command) -> usize {
        command.context.request_bytes
    }

    fn received_at(command: &Command) -> Option<MonoTime> {
        Some(command.context.received_at)
    }

    fn tasks(&self) -> Vec<(Task, Duration)> {
        let config = &self.config;
        let mut tasks = vec![
            (Task::FenceStaleBrokers, config.broker_session_timeout / 8),
            // The first run is at once, because the previous leader may have been interrupted while
            // it fenced a broker.
            (Task::ElectMissingLeaders, Duration::ZERO),
        ];
        let balance = config.leader_imbalance_check_interval;
        tasks.extend(balance.map(|interval| (Task::ElectPreferredLeaders, interval)));
        tasks.extend(config.max_idle_interval.map(|interval| (Task::WriteNoOp, interval)));
        let tokens = config.delegation_tokens.as_ref();
        tasks.extend(tokens.map(|tokens| (Task::ExpireDelegationTokens, tokens.check_interval)));
        tasks
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_>,
        task: Task,
    ) -> Result<Option<Duration>, EarlyReturn> {
        let next_run = |more: bool, interval| if more { TASK_CONTINUE_DELAY } else { interval };
        Ok(match task {
            Task::FenceStaleBrokers => Some(cluster::fence_stale_brokers(self, proposal)?),
            Task::ElectMissingLeaders => {
                partitions::elect_missing_leaders(self, proposal)?;
                Some(self.config.unclean_election_interval)
            }
            Task::ElectPreferredLeaders => {
                partitions::elect_preferred_leaders(self, proposal)?;
                self.config.leader_imbalance_check_interval
            }
            Task::ExpireDelegationTokens => {
                let more = security::sweep_expired_tokens(proposal)?;
                let tokens = self.config.delegation_tokens.as_ref();
                tokens.map(|tokens| next_run(more, tokens.check_interval))
            }
            Task::WriteNoOp => {
                proposal.push(version_0_record(NoOpRecord::default()))?;
                self.config.max_idle_interval
            }
        })
    }

    fn on_record_appended(
        &self,
        soft: &mut SoftState,
        _state: &MetadataImage,
        record: &VersionedRecord,
        _at: Offset,
        now: MonoTime,
    ) {
        let SoftState { sessions, isr_removals, token_secrets, .. } = soft;
        match &record.data {
            MetadataRecord::DelegationToken(record) => token_secrets.add_token(&record.token_id),
            MetadataRecord::RemoveDelegationToken(record) => {
                token_secrets.remove_token(&record.token_id);
            }
            MetadataRecord::RegisterBroker(record) => {
                sessions.on_broker_registered(
                    NodeId(record.broker_id),
                    BrokerEpoch(record.broker_epoch),
                );
                isr_removals.on_registration_replaced(NodeId(record.broker_id));
            }
            MetadataRecord::UnregisterBroker(record) => {
                sessions.on_broker_unregistered(NodeId(record.broker_id));
                isr_removals.on_registration_replaced(NodeId(record.broker_id));
            }
            MetadataRecord::BrokerRegistrationChange(record) if record.fenced > 0 => {
                sessions.on_broker_fenced(NodeId(record.broker_id), now);
                isr_removals.on_broker_fenced(NodeId(record.broker_id));
            }
            _ => {}
        }
    }

    fn on_command_expired(&self, soft: &mut SoftState, state: &MetadataImage, command: &Command) {
        if let ControllerRequest::BrokerHeartbeat(request) = &command.request {
            let received_at = command.context.received_at;
            cluster::on_heartbeat_expired_in_queue(&mut soft.sessions, state, request, received_at);
        }
    }

    fn on_command_appended(
        &self,
        soft: &mut SoftState,
        command: &Command,
        response: &ControllerResponse,
        end: Offset,
    ) {
        soft.mutation_quota.commit_quota_tokens();
        if let (
            ControllerRequest::BrokerHeartbeat(request),
            ControllerResponse::BrokerHeartbeat(response),
        ) = (&command.request, response)
        {
            cluster::on_heartbeat_appended(&mut soft.sessions, request, response, end);
        }
    }

    fn on_command_failed(&self, soft: &mut SoftState) {
        soft.mutation_quota.roll_back_quota_tokens();
    }
}
