//! The engine's controller, which passes every command to its handler.

use std::sync::Arc;
use std::time::Duration;

use quorate_controller::cluster::ClusterControlManager;
use quorate_controller::records::version_0_record;
use quorate_controller::replication::{ReplicationControlManager, list_reassignments};
use quorate_controller::{ApiError, ControllerContext, ManagerState, TopicRules};
use quorate_engine::{CommandHandler, EarlyReturn, ReplicatedState, TransactionMarker};
use quorate_metadata::{InvalidRecord, MetadataImage, MetadataStateMachine};
use quorate_placement::ReplicaPlacer;
use quorate_protocol::records::{MetadataRecord, NoOpRecord, VersionedRecord};
use quorate_types::{ErrorCode, MonoTime, Offset};

use crate::authorizer::ClientAuthorizer;
use crate::command::{Command, ControllerRequest, ControllerResponse, RequestContext};
use crate::config::ControllerConfig;
use crate::configs::{self, TopicConfigResolver};
use crate::soft_state::SoftState;
use crate::{balancer, bootstrap, features, manager, producer_ids, security, topics};

/// A proposal of this controller.
pub(crate) type Proposal<'a> = quorate_engine::Proposal<'a, KafkaController>;

/// Kafka's controller: its configuration, which does not change. Its state is the [`MetadataImage`],
/// its soft state the [`SoftState`].
#[doc(
    alias = "ConfigurationControlManager",
    alias = "FeatureControlManager",
    alias = "AclControlManager",
    alias = "ClientQuotaControlManager",
    alias = "ScramControlManager",
    alias = "DelegationTokenControlManager",
    alias = "ProducerIdControlManager"
)]
pub struct KafkaController {
    config: ControllerConfig,
    /// Each plan that is being computed holds a clone, also if an earlier leadership has begun it.
    pub(crate) running_plans: Arc<()>,
}

impl KafkaController {
    /// A controller with this configuration.
    pub fn new(config: ControllerConfig) -> KafkaController {
        KafkaController { config, running_plans: Arc::new(()) }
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

    /// The permissions of the client, in `image`.
    pub fn authorizer_for<'a>(
        &'a self,
        image: &'a MetadataImage,
        context: &'a RequestContext,
    ) -> ClientAuthorizer<'a> {
        let config = self.config.authorizer.as_ref();
        let plugin = self.config.plugins.authorizer();
        ClientAuthorizer::new(config, plugin, image, &context.principal, &context.host)
    }

    pub(crate) fn cluster(&self) -> ClusterControlManager<'_, KafkaController> {
        ClusterControlManager::new(self, &self.config.cluster_id)
    }

    pub(crate) fn replication(&self) -> ReplicationControlManager<'_, KafkaController> {
        ReplicationControlManager::new(self)
            .with_topic_defaults(self.config.num_partitions, self.config.default_replication_factor)
    }
}

impl ControllerContext for KafkaController {
    fn image(state: &MetadataImage) -> &MetadataImage {
        state
    }

    fn record(record: VersionedRecord) -> VersionedRecord {
        record
    }

    fn manager_state(soft: &SoftState) -> &ManagerState {
        &soft.managers
    }

    fn manager_state_mut(soft: &mut SoftState) -> &mut ManagerState {
        &mut soft.managers
    }

    /// The settings of this node count too. With ELR on, the cluster always has a minimum ISR, and
    /// nodes have none of their own, so it is the one that brokers use.
    fn topic_rules(&self, image: &MetadataImage, topic: &str) -> TopicRules {
        let configs = self.topic_config_resolver(image);
        TopicRules {
            min_isr: configs.min_insync_replicas(topic),
            allows_unclean_election: configs.is_unclean_election_enabled(topic),
        }
    }

    fn placer(&self) -> &dyn ReplicaPlacer {
        &*self.config.plugins.placer
    }

    fn effective_topic_config(
        &self,
        image: &MetadataImage,
        key: &str,
        own: Option<&str>,
    ) -> Option<String> {
        let key = self.config.plugins.topic_config_keys().get(key)?;
        self.topic_config_resolver(image).effective_config_with_own_value(key, own).value
    }
}

/// The periodic tasks of an active controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// Fences brokers whose session has expired, or that have crashed.
    FenceStaleBrokers,
    /// Moves leaders back to the preferred replicas.
    ElectPreferredLeaders,
    /// Elects leaders of leaderless partitions, also uncleanly if the topic allows it.
    ElectMissingLeaders,
    /// Removes expired delegation tokens.
    ExpireDelegationTokens,
    /// Writes a NoOp record, so that the log advances.
    WriteNoOp,
    /// The [tick](crate::manager::Manager::tick) of a user's manager.
    ManagerTick,
    /// Gives unowned shards to workers, and completes the deletion of their topics.
    MaintainShards,
    /// Begins a plan of the [balancer], or starts its moves.
    Balance,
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
        // If this command fails, only the tokens that it has taken itself are given back.
        proposal.soft_state_mut().mutation_quota.commit_quota_tokens();

        let context = &command.context;
        let version = context.api_version;
        let cluster = self.cluster();
        let replication = self.replication();

        // The command changes the state, so the authorizer gets a copy.
        let image = self.config.has_authorizer().then(|| proposal.state().clone());
        let authorizer = match &image {
            Some(image) => self.authorizer_for(image, context),
            None => ClientAuthorizer::allow_all(),
        };

        Ok(match &command.request {
            ControllerRequest::BrokerHeartbeat(request) => {
                cluster.handle_heartbeat(proposal, request, context.received_at)?.into()
            }
            ControllerRequest::BrokerRegistration(request) => {
                let kraft_version = context.kraft_version;
                cluster
                    .handle_broker_registration(proposal, request, version, kraft_version)?
                    .into()
            }
            ControllerRequest::ControllerRegistration(request) => {
                cluster.handle_controller_registration(proposal, request)?.into()
            }
            ControllerRequest::UnregisterBroker(request) => {
                cluster.handle_unregister_broker(proposal, request)?.into()
            }
            ControllerRequest::UnregisterController(request)
                if request.controller_id == self.config.node_id.0 =>
            {
                let message = "Controller cannot unregister itself while it is active.";
                command.request.error_response(&ApiError::new(ErrorCode::InvalidRequest, message))
            }
            ControllerRequest::UnregisterController(request) => {
                cluster.handle_unregister_controller(proposal, request)?.into()
            }
            ControllerRequest::AlterPartition(request) => {
                replication.handle_alter_partition(proposal, request, version)?.into()
            }
            ControllerRequest::AssignReplicasToDirs(request) => {
                replication.handle_assign_replicas_to_dirs(proposal, request)?.into()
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
                replication.handle_elect_leaders(proposal, request)?.into()
            }
            ControllerRequest::AlterPartitionReassignments(request) => {
                replication.handle_alter_partition_reassignments(proposal, request)?.into()
            }
            ControllerRequest::ListPartitionReassignments(request) => {
                list_reassignments(proposal.state(), request).into()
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
            ControllerRequest::DescribeAcls(request) if self.config.has_authorizer() => {
                security::describe_acls(proposal.state().acls(), request).into()
            }
            ControllerRequest::CreateAcls(request) if self.config.has_authorizer() => {
                security::create_acls(proposal, request)?.into()
            }
            ControllerRequest::DeleteAcls(request) if self.config.has_authorizer() => {
                security::delete_acls(proposal, request)?.into()
            }
            ControllerRequest::CallManager(request) => {
                manager::handle_call(self, proposal, request, context).into()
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
            (Task::FenceStaleBrokers, config.session_config().check_interval()),
            // The first run is at once, because the previous leader may have been interrupted while
            // it fenced a broker.
            (Task::ElectMissingLeaders, Duration::ZERO),
            (Task::Balance, balancer::IDLE_INTERVAL),
        ];

        if let Some(interval) = config.leader_imbalance_check_interval {
            tasks.push((Task::ElectPreferredLeaders, interval));
        }
        if let Some(interval) = config.max_idle_interval {
            tasks.push((Task::WriteNoOp, interval));
        }
        if let Some(tokens) = &config.delegation_tokens {
            tasks.push((Task::ExpireDelegationTokens, tokens.check_interval));
        }
        if let Some(manager) = &config.plugins.manager {
            tasks.push((Task::ManagerTick, manager.tick_interval));
        }
        if config.supports_tables() {
            tasks.push((Task::MaintainShards, Duration::ZERO));
        }
        tasks
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_>,
        task: Task,
    ) -> Result<Option<Duration>, EarlyReturn> {
        let next_run = |more: bool, interval| if more { TASK_CONTINUE_DELAY } else { interval };

        Ok(match task {
            Task::FenceStaleBrokers => Some(self.cluster().run_session_expiry(proposal)?),
            Task::ElectMissingLeaders => {
                self.replication().run_missing_leader_election(proposal)?;
                Some(self.config.unclean_election_interval)
            }
            Task::ElectPreferredLeaders => {
                // The balancer does the same gradually.
                if !proposal.state().balancer_settings().returns_leaders {
                    self.replication().run_preferred_leader_election(proposal)?;
                }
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
            Task::ManagerTick => manager::run_tick(self, proposal)?,
            Task::MaintainShards => Some(self.cluster().run_shard_maintenance(proposal)?),
            Task::Balance => Some(balancer::run_task(self, proposal)?),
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
        soft.managers.on_record_appended(record, now);

        let token_secrets = &mut soft.token_secrets;
        match &record.data {
            MetadataRecord::DelegationToken(record) => token_secrets.add_token(&record.token_id),
            MetadataRecord::RemoveDelegationToken(record) => {
                token_secrets.remove_token(&record.token_id);
            }
            _ => {}
        }
    }

    fn on_command_expired(&self, soft: &mut SoftState, state: &MetadataImage, command: &Command) {
        if let ControllerRequest::BrokerHeartbeat(request) = &command.request {
            soft.managers.on_heartbeat_expired(state, request, command.context.received_at);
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
            soft.managers.on_heartbeat_appended(request, response, end);
        }
    }

    fn on_command_failed(&self, soft: &mut SoftState) {
        soft.mutation_quota.roll_back_quota_tokens();
    }

    fn on_task_failed(&self, soft: &mut SoftState, task: Task) -> Option<Duration> {
        let manager = self.config.plugins.manager.as_ref().filter(|_| task == Task::ManagerTick)?;
        Some(soft.user_state.on_tick_failed().max(manager.tick_interval))
    }
}
