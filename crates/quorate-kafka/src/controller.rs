//! Kafka's controller. It shares the requests and tasks of a [`QuorumController`], and adds its
//! own.

use std::sync::Arc;
use std::time::Duration;

use quorate_controller::__private::{controller_with_plugins, wiring};
use quorate_controller::cluster::ClusterControlManager;
use quorate_controller::records::version_0_record;
use quorate_controller::replication::ReplicationControlManager;
use quorate_controller::{
    ApiError, ControllerContext, ControllerTask, ManagerState, QuorumController, TopicRules,
};
use quorate_engine::{CommandHandler, EarlyReturn, ReplicatedState, TransactionMarker};
use quorate_metadata::{InvalidRecord, MetadataImage, MetadataStateMachine};
use quorate_placement::ReplicaPlacer;
use quorate_protocol::messages::{Request, Response};
use quorate_protocol::records::{MetadataRecord, NoOpRecord, VersionedRecord};
use quorate_types::{ErrorCode, MonoTime, Offset};

use crate::authorizer::ClientAuthorizer;
use crate::command::{Command, RequestContext};
use crate::config::ControllerConfig;
use crate::configs::{self, TopicConfigResolver};
use crate::soft_state::SoftState;
use crate::{balancer, bootstrap, features, producer_ids, security};

/// A proposal of this controller.
pub(crate) type Proposal<'a> = quorate_engine::Proposal<'a, KafkaController>;

/// Kafka's controller: its configuration, which does not change. Its state is the
/// [`MetadataImage`], its soft state the [`SoftState`].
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
    pub(crate) base: QuorumController,
    /// Each plan that is being computed holds a clone, also if an earlier leadership has begun it.
    pub(crate) running_plans: Arc<()>,
}

impl KafkaController {
    /// A controller with this configuration.
    pub fn new(config: ControllerConfig) -> KafkaController {
        let plugins = &config.plugins;
        let cluster_id = config.cluster_id.clone();
        let base =
            controller_with_plugins(cluster_id, plugins.placer.clone(), plugins.manager.clone())
                .with_sessions(config.session_config())
                .with_topic_defaults(config.num_partitions, config.default_replication_factor)
                .with_preferred_election_interval(config.leader_imbalance_check_interval)
                .with_unclean_election_interval(config.unclean_election_interval);

        KafkaController { config, base, running_plans: Arc::new(()) }
    }

    /// The configuration of this controller.
    pub fn config(&self) -> &ControllerConfig {
        &self.config
    }

    /// Resolves topic configurations as this controller sees them.
    pub(crate) fn topic_config_resolver<'a>(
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
        wiring::cluster(self)
    }

    pub(crate) fn replication(&self) -> ReplicationControlManager<'_, KafkaController> {
        wiring::replication(self)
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
        self.base.placer()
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
    /// A task of the [`QuorumController`].
    Base(ControllerTask),
    /// Removes expired delegation tokens.
    ExpireDelegationTokens,
    /// Writes a NoOp record, so that the log advances.
    WriteNoOp,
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
    type Response = Response;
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
    ) -> Result<Response, EarlyReturn> {
        // If this command fails, only the tokens that it has taken itself are given back.
        proposal.soft_state_mut().mutation_quota.commit_quota_tokens();

        let context = &command.context;
        let cluster = self.cluster();

        // The command changes the state, so the authorizer gets a copy.
        let image = self.config.has_authorizer().then(|| proposal.state().clone());
        let authorizer = match &image {
            Some(image) => self.authorizer_for(image, context),
            None => ClientAuthorizer::allow_all(),
        };

        if let Some(response) = wiring::handle_request(self, proposal, command, &authorizer)? {
            return Ok(response);
        }

        Ok(match command.request.body() {
            Request::ControllerRegistration(request) => {
                cluster.handle_controller_registration(proposal, request)?.into()
            }
            Request::UnregisterController(request)
                if request.controller_id == self.config.node_id.0 =>
            {
                let message = "Controller cannot unregister itself while it is active.";
                command.request.error_response(&ApiError::new(ErrorCode::InvalidRequest, message))
            }
            Request::UnregisterController(request) => {
                cluster.handle_unregister_controller(proposal, request)?.into()
            }
            Request::AllocateProducerIds(request) => {
                producer_ids::allocate_producer_ids(proposal, request)?.into()
            }
            Request::AlterConfigs(request) => {
                configs::legacy_alter_configs(self, proposal, request, context, &authorizer)?.into()
            }
            Request::IncrementalAlterConfigs(request) => {
                configs::incremental_alter_configs(self, proposal, request, context, &authorizer)?
                    .into()
            }
            Request::UpdateFeatures(request) => {
                features::update_features(self, proposal, request, context)?.into()
            }
            Request::AlterClientQuotas(request) => {
                security::alter_client_quotas(proposal, request, context)?.into()
            }
            Request::AlterUserScramCredentials(request) => {
                security::alter_scram_credentials(proposal, request)?.into()
            }
            Request::CreateDelegationToken(request) => {
                security::create_token(self, proposal, request, context, &authorizer)?.into()
            }
            Request::RenewDelegationToken(request) => {
                security::renew_token(self, proposal, request, context)?.into()
            }
            Request::ExpireDelegationToken(request) => {
                security::expire_token(self, proposal, request, context)?.into()
            }
            Request::DescribeAcls(request) if self.config.has_authorizer() => {
                security::describe_acls(proposal.state().acls(), request).into()
            }
            Request::CreateAcls(request) if self.config.has_authorizer() => {
                security::create_acls(proposal, request)?.into()
            }
            Request::DeleteAcls(request) if self.config.has_authorizer() => {
                security::delete_acls(proposal, request)?.into()
            }
            _ => command.request.unsupported_request_response(),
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
        let shared = wiring::tasks(self).into_iter();
        let mut tasks: Vec<_> = shared.map(|(task, delay)| (Task::Base(task), delay)).collect();

        tasks.push((Task::Balance, balancer::IDLE_INTERVAL));
        if let Some(interval) = config.max_idle_interval {
            tasks.push((Task::WriteNoOp, interval));
        }
        if let Some(tokens) = &config.delegation_tokens {
            tasks.push((Task::ExpireDelegationTokens, tokens.check_interval));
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
            Task::Base(task) => wiring::run_task(self, proposal, task)?,
            Task::ExpireDelegationTokens => {
                let more = security::sweep_expired_tokens(proposal)?;
                let tokens = self.config.delegation_tokens.as_ref();
                tokens.map(|tokens| next_run(more, tokens.check_interval))
            }
            Task::WriteNoOp => {
                proposal.push(version_0_record(NoOpRecord::default()))?;
                self.config.max_idle_interval
            }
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
        wiring::on_command_expired::<Self>(soft, state, command);
    }

    fn on_command_appended(
        &self,
        soft: &mut SoftState,
        command: &Command,
        response: &Response,
        end: Offset,
    ) {
        soft.mutation_quota.commit_quota_tokens();
        wiring::on_command_appended::<Self>(soft, command, response, end);
    }

    fn on_command_failed(&self, soft: &mut SoftState) {
        soft.mutation_quota.roll_back_quota_tokens();
    }

    fn on_task_failed(&self, soft: &mut SoftState, task: Task) -> Option<Duration> {
        match task {
            Task::Base(task) => wiring::on_task_failed(self, soft, task),
            _ => None,
        }
    }
}
