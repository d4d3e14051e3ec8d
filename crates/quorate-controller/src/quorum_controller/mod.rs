//! The controller: it owns the managers, and passes them its commands and periodic tasks.

mod bootstrap;
pub(crate) mod command;
pub(crate) mod config;
mod dispatch;
pub(crate) mod error_responses;
pub(crate) mod soft_state;
pub(crate) mod steps;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
pub(crate) mod topics;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Once};
use std::time::Duration;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{CommandHandler, EarlyReturn, ReplicatedState, TransactionMarker};
use quorate_metadata::__private::{Durability, parse_min_isr};
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{
    AclOperation, Features, InvalidRecord, MetadataImage, MetadataStateMachine,
};
use quorate_placement::ReplicaPlacer;
use quorate_protocol::extensions::{BrokerSession, Extension};
use quorate_protocol::messages::controller_registration::Feature;
use quorate_protocol::messages::{ControllerRegistrationRequest, Request, Response};
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::{IncarnationId, MonoTime, NodeId, Offset};

use crate::NodeSetting;
use crate::acls::node_identity::{check_node_request, sending_node};
use crate::acls::required_operations::{cluster_authorization_error, denied_cluster_operation};
use crate::cluster::ClusterControlManager;
use crate::configuration::TopicConfigResolver;
use crate::plugins::timer::{Clock, Operation, PluginTime, PluginTimer, TimedPlacer};
use crate::replication::ReplicationControlManager;
use crate::replication::default_factor::DEFAULT_REPLICATION_FACTOR;
use crate::replication::log_reads::LogReader;
use crate::replication::reported_logs::TrustedBroker;
use crate::{
    ApiError, ControllerCommand, ControllerConfig, ControllerContext, ControllerSoftState,
    ControllerTask, ManagerState, RequestContext, TopicRules,
};

/// A proposal of this controller.
pub(crate) type Proposal<'a> = quorate_engine::Proposal<'a, QuorumController>;

/// Kafka's controller, which the `quorate` binary runs too. It registers and fences brokers, elects
/// partition leaders, and manages topics, configurations, features, ACLs, quotas and credentials.
///
/// The controller is a [`CommandHandler`](quorate_engine::CommandHandler), so the engine runs it on
/// any replicated log. The value contains only the [`ControllerConfig`], and learns its node's id
/// from the log. The [crate's front page](crate) has an example.
///
/// # Requests
///
/// Wrap a request in a [`ControllerCommand`], and submit it with the
/// command's [priority](crate::ControllerCommand::priority) and
/// [expiry](crate::ControllerCommand::expires_at). The controller handles these APIs:
///
/// | Sender | APIs |
/// |---|---|
/// | brokers and workers | BrokerRegistration, BrokerHeartbeat, AlterPartition, AssignReplicasToDirs, AllocateProducerIds |
/// | controllers | ControllerRegistration |
/// | administrators, for topics | CreateTopics, DeleteTopics, CreatePartitions, ElectLeaders, DescribeOfflinePartitions, ElectReplicas, AlterPartitionReassignments, ListPartitionReassignments |
/// | administrators, for the cluster | AlterConfigs, IncrementalAlterConfigs, UpdateFeatures, UnregisterBroker, UnregisterController |
/// | administrators, for security | CreateAcls, DeleteAcls, DescribeAcls, AlterClientQuotas, AlterUserScramCredentials, CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken |
/// | clients of your [manager](crate::manager) | CallManager |
///
/// The result is Kafka's [`Response`] to that API, and a
/// rejected request has an error code in it. Responses to brokers have no field for a message, so
/// their reasons are logged, and kept in [`ManagerState::rejections`]. For any other API, the
/// engine reports an error that names the API, and the command fails.
///
/// # What the driver does
///
/// `RaftController` sends the registration for you.
///
/// | Duty of the driver | Failure if omitted |
/// |---|---|
/// | runs each [`BackgroundJob`](quorate_engine::BackgroundJob) | the balancer moves nothing, and the engine reports an error |
/// | sends the [registration](Self::registration) of each controller after its start | UpdateFeatures is refused |
/// | sets the [connection](crate::RequestContext::connection_id) of each request, if clients pipeline their requests | a request can overtake a large one |
/// | passes a [clock](Self::with_clock) | slow plugins are not logged |
///
/// A log of your own must also name its [voters](quorate_engine::Log::other_voters), or
/// UpdateFeatures is refused. `RaftEngine` does that.
#[doc(
    alias = "ConfigurationControlManager",
    alias = "FeatureControlManager",
    alias = "AclControlManager",
    alias = "ClientQuotaControlManager",
    alias = "ScramControlManager",
    alias = "DelegationTokenControlManager",
    alias = "ProducerIdControlManager"
)]
pub struct QuorumController {
    pub(crate) cluster_id: String,
    /// The engine sets this before the first command.
    pub(crate) node_id: NodeId,
    config: ControllerConfig,
    placer: TimedPlacer,
    pub(crate) timer: Arc<PluginTimer>,
    /// The reference count is the number of running plans, plus one. Each plan holds a clone, even
    /// if it began in an earlier leadership.
    pub(crate) running_plans: Arc<()>,
    min_isr_warning: Once,
    log_reader: Option<LogReader>,
    is_full_node: bool,
}

/// Gives new topics three replicas in every cluster, and describes a configured factor. An own
/// driver may have brokers that cannot replicate, so only the full node calls this.
pub fn for_full_node(mut controller: QuorumController) -> QuorumController {
    // The user's code may have changed the factor of the file.
    let ControllerConfig { described_settings, default_replication_factor: factor, .. } =
        &mut controller.config;
    described_settings.retain(|setting| setting.name() != DEFAULT_REPLICATION_FACTOR);
    if *factor != -1 {
        let value = factor.to_string();
        described_settings.push(NodeSetting::new(
            DEFAULT_REPLICATION_FACTOR,
            Some(&value),
            true,
            None,
        ));
    }
    QuorumController { is_full_node: true, ..controller }
}

/// Lets the elections of a controller compare the logs of stock brokers.
pub fn with_log_reader(controller: QuorumController, reader: LogReader) -> QuorumController {
    QuorumController { log_reader: Some(reader), ..controller }
}

impl QuorumController {
    /// Creates a controller, which rejects brokers with another `cluster_id`.
    pub fn new(cluster_id: impl Into<String>, config: ControllerConfig) -> QuorumController {
        QuorumController::from_parts(cluster_id.into(), config, None)
    }

    fn from_parts(
        cluster_id: String,
        config: ControllerConfig,
        clock: Option<Clock>,
    ) -> QuorumController {
        let timer = Arc::new(PluginTimer::new(clock));
        let placer = TimedPlacer { placer: config.plugins.placer.clone(), timer: timer.clone() };
        let running_plans = Arc::new(());
        QuorumController {
            cluster_id,
            node_id: NodeId(-1),
            config,
            placer,
            timer,
            running_plans,
            min_isr_warning: Once::new(),
            log_reader: None,
            is_full_node: false,
        }
    }

    /// Measures the placer, the manager and the policies with `clock`, such as
    /// `move || start.elapsed()`. A plugin that takes 200 ms for one request is logged as a
    /// warning. No decision depends on this clock.
    #[must_use]
    pub fn with_clock(self, clock: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        let timed =
            QuorumController::from_parts(self.cluster_id, self.config, Some(Arc::new(clock)));
        QuorumController { log_reader: self.log_reader, is_full_node: self.is_full_node, ..timed }
    }

    /// The [measured](Self::with_clock) times of the plugins that have run, by name: `placer`,
    /// `manager`, `create_topic_policy` and `alter_config_policy`.
    pub fn plugin_times(&self) -> BTreeMap<&'static str, PluginTime> {
        self.timer.totals()
    }

    /// The request or task that has taken [longest](Self::with_clock) since the last call, such as
    /// `the request DeleteAcls of User:alice`, and its time; `None` if none has taken more than a
    /// millisecond. Call this after each round, to explain a slow one.
    pub fn take_slowest_operation(&self) -> Option<(String, Duration)> {
        self.timer.take_slowest()
    }

    /// The request with which the controller `id` announces its supported feature levels (KIP-919).
    /// Draw a random `incarnation` at each start, and keep sending the request to the active
    /// controller while the image lacks that incarnation. An upgrade needs all voters to register.
    pub fn registration(
        &self,
        id: NodeId,
        incarnation: IncarnationId,
    ) -> ControllerRegistrationRequest {
        let mut ranges = Vec::from_iter(self.config.feature_ranges());
        Features::sort_supported_like_kafka(&mut ranges, |(name, _)| name);

        ControllerRegistrationRequest {
            controller_id: id.0,
            incarnation_id: incarnation.0,
            features: ranges.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
            ..Default::default()
        }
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
        TopicConfigResolver::new(image, self.node_id, &self.config.static_configs)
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

    /// The first controller stores its own minimum ISR as the cluster's default, which then
    /// overrides all files. An operator who raises the value in the files would not notice that.
    fn warn_if_min_isr_is_overridden(&self, image: &MetadataImage) {
        let own = self.config.static_configs.get(MIN_INSYNC_REPLICAS);
        if let Some(own) = own.and_then(|own| parse_min_isr(own))
            && let Some(stored) = Durability::new(image).min_isr(None)
            && stored < own
        {
            self.min_isr_warning.call_once(|| {
                tracing::warn!(
                    target: "quorate.events",
                    "this controller's settings have {MIN_INSYNC_REPLICAS}={own}, but the cluster's \
                     stored default of {stored} overrides all properties files; to correct it, run \
                     `quorate configs --cluster --set {MIN_INSYNC_REPLICAS}={own}`"
                );
            });
        }
    }

    /// Checks the permission on the cluster that the API needs, unless the server has done that.
    fn authorize_api(
        &self,
        command: &ControllerCommand,
        image: &MetadataImage,
        authorizer: &ClientAuthorizer<'_>,
    ) -> Result<(), ApiError> {
        if command.context.is_api_authorized {
            return check_role_again(&command.request, image, authorizer);
        }
        let denied =
            denied_cluster_operation(&self.config.plugins, authorizer, command.request.key());
        denied.map_or(Ok(()), |operation| Err(cluster_authorization_error(operation)))
    }

    pub(crate) fn cluster(&self) -> ClusterControlManager<'_, QuorumController> {
        ClusterControlManager::new(self, &self.cluster_id)
    }

    pub(crate) fn replication(&self) -> ReplicationControlManager<'_, QuorumController> {
        ReplicationControlManager::new(self).with_topic_defaults(
            self.config.num_partitions,
            self.config.default_replication_factor,
            self.is_full_node,
        )
    }
}

/// The server has checked the request of a worker or a broker by the committed metadata. The id may
/// have been registered in the other role since, and its epoch is easy to guess.
fn check_role_again(
    request: &Request,
    image: &MetadataImage,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<(), ApiError> {
    let operation = AclOperation::CLUSTER_ACTION;
    let Some(id) = sending_node(request).filter(|_| !authorizer.allows_cluster(operation)) else {
        return Ok(());
    };

    // Without either permission, the server has admitted the client by rules of its own.
    if !authorizer.allows_worker(id) && !authorizer.allows_broker(id) {
        return Ok(());
    }
    check_node_request(authorizer, image, id, request)
        .map_err(|_| cluster_authorization_error(operation))
}

impl ControllerContext for QuorumController {
    fn image(state: &MetadataImage) -> &MetadataImage {
        state
    }

    fn record(record: VersionedRecord) -> VersionedRecord {
        record
    }

    fn manager_state(soft: &ControllerSoftState) -> &ManagerState {
        &soft.managers
    }

    fn manager_state_mut(soft: &mut ControllerSoftState) -> &mut ManagerState {
        &mut soft.managers
    }

    /// The settings of this node count too. With ELR on, the cluster always has a minimum ISR and
    /// nodes cannot override it, so the result equals the minimum that brokers use.
    fn topic_rules(&self, image: &MetadataImage, topic: &str) -> TopicRules {
        let settings = Durability::new(image).of_node(self.node_id);
        TopicRules::new(settings.with_static_configs(&self.config.static_configs), topic)
    }

    fn unclean_recovery_timeout(&self) -> Duration {
        self.config.unclean_recovery_timeout
    }

    fn placer(&self) -> &dyn ReplicaPlacer {
        &self.placer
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

impl ReplicatedState for QuorumController {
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

impl CommandHandler for QuorumController {
    type Command = ControllerCommand;
    type Response = Response;
    type SoftState = ControllerSoftState;
    type Task = ControllerTask;

    fn set_node_id(&mut self, id: NodeId) {
        self.node_id = id;
    }

    fn check_state(
        &self,
        image: &MetadataImage,
        is_caught_up: bool,
    ) -> Result<(), Box<dyn std::error::Error>> {
        if is_caught_up {
            self.warn_if_min_isr_is_overridden(image);
        }
        Ok(crate::features::check_finalized_levels(&self.config, image, is_caught_up)?)
    }

    fn new_soft_state(&self, state: &MetadataImage, now: MonoTime) -> ControllerSoftState {
        ControllerSoftState::new(state, &self.config, now)
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_>) -> Result<(), EarlyReturn> {
        bootstrap::push_bootstrap_records(self, proposal)
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_>,
        command: &ControllerCommand,
    ) -> Result<Response, EarlyReturn> {
        // Commit earlier quota charges, so that a failure of this command refunds only its own
        // tokens.
        proposal.soft_state_mut().mutation_quota.commit_quota_tokens();

        let context = &command.context;

        // The command changes the state, so the authorizer gets a copy.
        let image = self.config.has_authorizer().then(|| proposal.state().clone());
        let authorizer = match &image {
            Some(image) => self.authorizer_for(image, context),
            None => ClientAuthorizer::allow_all(),
        };

        if let Err(error) = self.authorize_api(command, proposal.state(), &authorizer) {
            return dispatch::reject(proposal, command, &error);
        }

        // A data node may register any address, so only a broker with the permission of a stock
        // broker is trusted with a login.
        if let Request::BrokerHeartbeat(heartbeat) = &command.request
            && let Some(broker) = proposal.state().broker(NodeId(heartbeat.broker_id))
            && broker.epoch.0 == heartbeat.broker_epoch
        {
            let id = broker.id;
            let holds_replicas = broker.holds_replicas();
            let has_listener = !broker.endpoints.is_empty();
            let is_trusted =
                has_listener && authorizer.allows_cluster(AclOperation::CLUSTER_ACTION);

            // Only our own lifecycle asks for its session, and such a broker may serve any
            // protocol.
            let is_readable = self.log_reader.is_some()
                && BrokerSession::find_in(&heartbeat.unknown_tags).is_none();
            let managers = &mut proposal.soft_state_mut().managers;
            let trust = (is_trusted && holds_replicas).then_some(TrustedBroker { is_readable });
            managers.reported_logs.set_trust(id, trust);

            if has_listener && !is_trusted {
                managers.untrusted_listeners.insert(id);
            } else {
                managers.untrusted_listeners.remove(&id);
            }
        }

        let handle = || dispatch::handle_request(self, proposal, command, &authorizer);
        let operation = Operation::Request(command.request.key(), &context.principal);
        let mut response = self.timer.time_request(operation, handle)?;

        // The tool logs in at these listeners.
        if let Response::DescribeOfflinePartitions(offline) = &mut response
            && self.config.has_authorizer()
        {
            let logs = &proposal.soft_state().managers.reported_logs;
            for broker in &mut offline.brokers {
                broker.listeners.retain(|_| logs.is_trusted(NodeId(broker.broker_id)));
            }
        }
        Ok(response)
    }

    fn ordering_key(command: &ControllerCommand) -> Option<u64> {
        command.ordering_key()
    }

    fn command_size(command: &ControllerCommand) -> usize {
        command.context.request_bytes
    }

    fn response_size(response: &Response) -> usize {
        match response {
            Response::CallManager(response) => response.payload.len(),
            Response::CreateTopics(response) => {
                let configs = response.topics.iter().flat_map(|topic| &topic.configs).flatten();
                configs.map(|config| size_of_val(config) + config.name.len()).sum()
            }
            Response::DescribeOfflinePartitions(_) => response.size(0).unwrap_or_default(),
            _ => 0,
        }
    }

    fn received_at(command: &ControllerCommand) -> Option<MonoTime> {
        Some(command.context.received_at)
    }

    fn tasks(&self) -> Vec<(ControllerTask, Duration)> {
        let mut tasks = tasks::first_runs(&self.config);
        tasks.extend(self.log_reader.as_ref().map(|_| (ControllerTask::ReadLogs, Duration::ZERO)));
        tasks
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_>,
        task: ControllerTask,
    ) -> Result<Option<Duration>, EarlyReturn> {
        self.timer.time_request(Operation::Task(task), || tasks::run(self, proposal, task))
    }

    fn on_record_appended(
        &self,
        soft: &mut ControllerSoftState,
        state: &MetadataImage,
        record: &VersionedRecord,
        offset: Offset,
        now: MonoTime,
    ) {
        soft.managers.on_record_appended(record, now);
        soft.mover.core.on_record_appended(state, &record.data, offset, now);

        let token_secrets = &mut soft.token_secrets;
        match &record.data {
            MetadataRecord::DelegationToken(record) => token_secrets.add_token(&record.token_id),
            MetadataRecord::RemoveDelegationToken(record) => {
                token_secrets.remove_token(&record.token_id);
            }
            MetadataRecord::TableEntry(record) => soft.applied_calls.on_entry_appended(record, now),
            _ => {}
        }
    }

    fn on_command_expired(
        &self,
        soft: &mut ControllerSoftState,
        state: &MetadataImage,
        command: &ControllerCommand,
    ) {
        // A client without the permission must not keep a dead broker alive.
        let authorizer = self.authorizer_for(state, &command.context);
        if let Request::BrokerHeartbeat(request) = &command.request
            && self.authorize_api(command, state, &authorizer).is_ok()
        {
            soft.managers.on_heartbeat_expired(state, request, command.context.received_at);
        }
    }

    fn on_command_appended(
        &self,
        soft: &mut ControllerSoftState,
        command: &ControllerCommand,
        response: &Response,
        end: Offset,
    ) {
        soft.mutation_quota.commit_quota_tokens();
        soft.managers.on_request_appended(&command.request, response, end);
    }

    fn on_command_failed(&self, soft: &mut ControllerSoftState) {
        soft.mutation_quota.roll_back_quota_tokens();
    }

    fn on_task_failed(
        &self,
        soft: &mut ControllerSoftState,
        task: ControllerTask,
    ) -> Option<Duration> {
        match task {
            ControllerTask::ManagerTick => {
                let interval = self.config.plugins.manager.as_ref()?.tick_interval;
                Some(soft.user_state.on_tick_failed().max(interval))
            }
            ControllerTask::Balance | ControllerTask::MoveReplicas => {
                Some(crate::planner::IDLE_INTERVAL)
            }
            _ => None,
        }
    }
}

/// A clone has the same settings, for another node.
impl Clone for QuorumController {
    fn clone(&self) -> QuorumController {
        let clock = self.timer.clock.clone();
        let clone =
            QuorumController::from_parts(self.cluster_id.clone(), self.config.clone(), clock);
        QuorumController { log_reader: self.log_reader.clone(), ..clone }
    }
}

impl fmt::Debug for QuorumController {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumController")
            .field("cluster_id", &self.cluster_id)
            .finish_non_exhaustive()
    }
}
