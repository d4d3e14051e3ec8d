//! Makes all the calls that the managers need, around a user's extension.

use std::fmt;
use std::num::NonZeroU16;
use std::time::Duration;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{CommandHandler, EarlyReturn, Proposal, ReplicatedState};
use quorate_metadata::{
    ConfigResource, Features, InvalidRecord, MetadataImage, MetadataStateMachine, MetadataVersion,
};
use quorate_placement::ReplicaPlacer;
use quorate_protocol::messages::Request;
use quorate_protocol::records::VersionedRecord;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset};

use super::{
    ControllerExtension, ExtendedCommand, ExtendedRecord, ExtendedResponse, ExtendedState,
    ExtensionTx,
};
use crate::cluster::ClusterControlManager;
use crate::configuration::static_min_insync_replicas;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::policy_error;
use crate::features::check_finalized_levels;
use crate::heartbeat::BrokerSessionConfig;
use crate::manager::{DEFAULT_TICK_INTERVAL, MIN_TICK_INTERVAL};
use crate::quorum_controller::error_responses::error_response;
use crate::quorum_controller::tasks::managers_first_runs;
use crate::records::{config_record, feature_level_record};
use crate::replication::ReplicationControlManager;
use crate::{
    ApiError, ControllerConfig, ControllerTask, ItemError, ManagerState, Plugins, QuorumController,
};

/// The three managers together with a [`ControllerExtension`], as a [`CommandHandler`] for the
/// engine. Submit each command with its [priority](ExtendedCommand::priority) and its
/// [expiry](Self::expires_at).
///
/// It handles these requests, and authorizes none of them:
///
/// | From | Requests |
/// |---|---|
/// | brokers | BrokerRegistration, BrokerHeartbeat, AlterPartition, AssignReplicasToDirs |
/// | operators | UnregisterBroker, ElectLeaders, ElectReplicas, DescribeOfflinePartitions, AlterPartitionReassignments, ListPartitionReassignments |
/// | controllers | ControllerRegistration; UnregisterController from `metadata.version` 4.4-IV2 |
///
/// Other requests to a controller fail with UNSUPPORTED_VERSION. These include CreateTopics,
/// CreatePartitions, DeleteTopics and AlterConfigs, so only your commands make such changes.
///
/// A new cluster gets the default `metadata.version`, and eligible leader replicas (KIP-966). The
/// soft state is the [`ManagerState`].
pub struct ExtendedController<E> {
    cluster_id: String,
    node_id: NodeId,
    /// Only the placer, the sessions and the minimum ISR differ from the defaults.
    pub(super) config: ControllerConfig,
    extension: E,
    tick_interval: Duration,
}

impl<E: ControllerExtension> ExtendedController<E> {
    /// Creates the controller, with the default placer and Kafka's session timeout. It rejects the
    /// brokers of other clusters than `cluster_id`.
    pub fn new(cluster_id: &str, extension: E) -> ExtendedController<E> {
        ExtendedController {
            cluster_id: cluster_id.to_owned(),
            node_id: NodeId(-1),
            config: ControllerConfig::default(),
            tick_interval: extension.tick_interval().max(MIN_TICK_INTERVAL),
            extension,
        }
    }

    /// Sets the placer, which chooses new replicas, and whose rules hold for reassignments. It sees
    /// the configurations that a topic sets itself, and the defaults of Kafka's keys.
    #[must_use]
    pub fn with_placer(mut self, placer: impl ReplicaPlacer + 'static) -> ExtendedController<E> {
        self.config.plugins = Plugins::default().with_placer(placer);
        self
    }

    /// Sets the timing of the brokers' sessions. With a value below 1 ms, the controller refuses to
    /// become active.
    #[must_use]
    pub fn with_sessions(mut self, sessions: BrokerSessionConfig) -> ExtendedController<E> {
        self.config.broker_session_timeout = sessions.timeout;
        self.config.broker_heartbeat_interval = sessions.heartbeat_interval;
        self
    }

    /// Sets `min.insync.replicas` for the topics that have no value of their own. The default is 1.
    ///
    /// Only a new cluster uses this setting. It stores the value in its log, which overrides the
    /// value in each broker's configuration.
    #[must_use]
    pub fn with_min_insync_replicas(mut self, min: NonZeroU16) -> ExtendedController<E> {
        self.config.static_configs.insert(MIN_INSYNC_REPLICAS.to_owned(), min.to_string());
        self
    }

    /// The time at which a command expires in the engine's queue. A heartbeat that expires there
    /// still extends its session, so an overloaded controller does not fence live brokers. Your own
    /// commands get no expiry here, so pass the deadline of their client instead.
    pub fn expires_at(&self, command: &ExtendedCommand<E::Command>) -> Option<MonoTime> {
        match command {
            ExtendedCommand::Kafka(command) => command.queue_expiry(&self.config),
            ExtendedCommand::Own(_) => None,
        }
    }

    fn cluster(&self) -> ClusterControlManager<'_, Self> {
        ClusterControlManager::new(self, &self.cluster_id)
    }

    fn tx<'a>(&'a self, proposal: &'a mut Proposal<'_, Self>) -> ExtensionTx<'a, E> {
        ExtensionTx { controller: self, proposal: proposal.reborrow() }
    }
}

impl<E: ControllerExtension> ReplicatedState for ExtendedController<E> {
    type State = ExtendedState<E::State>;
    type Record = ExtendedRecord<E::Record>;
    type Error = InvalidRecord;

    fn apply(
        state: &mut Self::State,
        record: &Self::Record,
        at: Offset,
    ) -> Result<(), InvalidRecord> {
        match record {
            ExtendedRecord::Kafka(record) => {
                MetadataStateMachine::apply(&mut state.image, record, at)?
            }
            ExtendedRecord::Own(record) => E::apply(&mut state.own, record),
        }
        Ok(())
    }
}

impl<E: ControllerExtension> ControllerContext for ExtendedController<E> {
    fn image(state: &Self::State) -> &MetadataImage {
        &state.image
    }

    fn record(record: VersionedRecord) -> Self::Record {
        ExtendedRecord::Kafka(record)
    }

    fn manager_state(soft: &ManagerState) -> &ManagerState {
        soft
    }

    fn manager_state_mut(soft: &mut ManagerState) -> &mut ManagerState {
        soft
    }

    fn placer(&self) -> &dyn ReplicaPlacer {
        self.config.plugins.placer()
    }

    fn effective_topic_config(
        &self,
        state: &Self::State,
        key: &str,
        own: Option<&str>,
    ) -> Option<String> {
        let of_cluster = || state.image.configs().cluster_config(key);
        let default = || self.config.plugins.topic_config_keys().get(key)?.default;
        own.or_else(of_cluster).or_else(default).map(str::to_owned)
    }
}

impl<E: ControllerExtension> CommandHandler for ExtendedController<E> {
    type Command = ExtendedCommand<E::Command>;
    type Response = ExtendedResponse<E::Response>;
    type SoftState = ManagerState;
    type Task = ControllerTask;

    fn set_node_id(&mut self, id: NodeId) {
        self.node_id = id;
    }

    fn check_state(
        &self,
        state: &Self::State,
        is_caught_up: bool,
    ) -> Result<(), Box<dyn std::error::Error>> {
        Ok(check_finalized_levels(&self.config, &state.image, is_caught_up)?)
    }

    fn new_soft_state(&self, state: &Self::State, now: MonoTime) -> ManagerState {
        ManagerState::new(&state.image, self.config.session_config(), now)
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        self.config.validate().map_err(|error| proposal.abandon(error))?;
        if proposal.image().features().has_metadata_version() {
            let supported = check_finalized_levels(&self.config, proposal.image(), true);
            return supported.map_err(|error| proposal.abandon(error));
        }

        let level = MetadataVersion::DEFAULT.level();
        proposal.push_metadata(feature_level_record(MetadataVersion::FEATURE, level))?;
        proposal.push_metadata(feature_level_record(Features::ELR, 1))?;

        // The ELR is correct only if the controller and all brokers use the same minimum ISR.
        let min_isr = static_min_insync_replicas(&self.config.static_configs);
        let cluster = ConfigResource::cluster();
        proposal.push_metadata(config_record(&cluster, MIN_INSYNC_REPLICAS, Some(&min_isr)))
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &Self::Command,
    ) -> Result<Self::Response, EarlyReturn> {
        match command {
            ExtendedCommand::Kafka(command) => {
                if let Some(response) = self.cluster().route(proposal, command, self.node_id)? {
                    return Ok(ExtendedResponse::Kafka(response));
                }

                let message =
                    format!("this controller does not handle {}", command.request.key().name());
                let error = ApiError::new(ErrorCode::UnsupportedVersion, &message);
                let response = error_response(&command.request, &error);
                response.map(ExtendedResponse::Kafka).ok_or_else(|| proposal.abandon(message))
            }

            ExtendedCommand::Own(command) => {
                let result = self.extension.handle(&mut self.tx(proposal), command);
                let result = ItemError::separate(result)?;

                // The extension may have pushed records before it failed.
                if result.is_err() {
                    proposal.set_dry_run();
                }
                Ok(ExtendedResponse::Own(result.map_err(policy_error)))
            }
        }
    }

    fn ordering_key(command: &Self::Command) -> Option<u64> {
        match command {
            ExtendedCommand::Kafka(command) => command.ordering_key(),
            ExtendedCommand::Own(_) => None,
        }
    }

    fn command_size(command: &Self::Command) -> usize {
        match command {
            ExtendedCommand::Kafka(command) => QuorumController::command_size(command),
            ExtendedCommand::Own(_) => 0,
        }
    }

    fn response_size(response: &Self::Response) -> usize {
        match response {
            ExtendedResponse::Kafka(response) => QuorumController::response_size(response),
            ExtendedResponse::Own(_) => 0,
        }
    }

    fn received_at(command: &Self::Command) -> Option<MonoTime> {
        match command {
            ExtendedCommand::Kafka(command) => QuorumController::received_at(command),
            ExtendedCommand::Own(_) => None,
        }
    }

    fn tasks(&self) -> Vec<(ControllerTask, Duration)> {
        let mut tasks = managers_first_runs(&self.config);
        tasks.push((ControllerTask::ManagerTick, self.tick_interval));
        tasks
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: ControllerTask,
    ) -> Result<Option<Duration>, EarlyReturn> {
        let replication = ReplicationControlManager::new(self);
        match task {
            ControllerTask::FenceStaleBrokers => {
                self.cluster().run_session_expiry(proposal).map(Some)
            }
            ControllerTask::ElectMissingLeaders => {
                replication.run_missing_leader_election(proposal)?;
                Ok(Some(self.config.unclean_election_interval))
            }
            ControllerTask::ElectPreferredLeaders => {
                replication.run_preferred_leader_election(proposal)?;
                Ok(self.config.leader_imbalance_check_interval)
            }
            ControllerTask::ManagerTick => {
                let result = self.extension.tick(&mut self.tx(proposal));
                ItemError::separate(result)?.map_err(|error| proposal.abandon(error))?;
                Ok(Some(self.tick_interval))
            }
            _ => Ok(None),
        }
    }

    fn on_record_appended(
        &self,
        soft: &mut ManagerState,
        _: &Self::State,
        record: &Self::Record,
        _: Offset,
        now: MonoTime,
    ) {
        if let ExtendedRecord::Kafka(record) = record {
            soft.on_record_appended(record, now);
        }
    }

    fn on_command_appended(
        &self,
        soft: &mut ManagerState,
        command: &Self::Command,
        response: &Self::Response,
        end: Offset,
    ) {
        if let (ExtendedCommand::Kafka(command), ExtendedResponse::Kafka(response)) =
            (command, response)
        {
            soft.on_request_appended(&command.request, response, end);
        }
    }

    fn on_command_expired(
        &self,
        soft: &mut ManagerState,
        state: &Self::State,
        command: &Self::Command,
    ) {
        if let ExtendedCommand::Kafka(command) = command
            && let Request::BrokerHeartbeat(request) = &command.request
        {
            soft.on_heartbeat_expired(&state.image, request, command.context.received_at);
        }
    }

    fn on_task_failed(&self, _: &mut ManagerState, task: ControllerTask) -> Option<Duration> {
        (task == ControllerTask::ManagerTick).then(|| self.tick_interval.max(DEFAULT_TICK_INTERVAL))
    }
}

impl<E> fmt::Debug for ExtendedController<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExtendedController")
            .field("cluster_id", &self.cluster_id)
            .finish_non_exhaustive()
    }
}
