//! The traits through which the engine and the managers use a [`QuorumController`].

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_config::{MIN_INSYNC_REPLICAS, Scope, config_key};
use quorate_engine::{CommandHandler, EarlyReturn, Proposal, ReplicatedState, TransactionMarker};
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{
    ConfigKind, ConfigResource, Features, InvalidRecord, MetadataImage, MetadataStateMachine,
    MetadataVersion,
};
use quorate_placement::ReplicaPlacer;
use quorate_protocol::extensions::{Extension, WorkerRegistration};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfigs};
use quorate_protocol::messages::{
    BrokerHeartbeatResponse, BrokerRegistrationResponse, Request, Response,
};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset};

use super::extension::{ControllerExtension, RequestView};
use super::{ControllerSoftState, QuorumController, config_values, wiring};
use crate::manager::leader_state::UserLeaderState;
use crate::records::{config_record, feature_level_record};
use crate::replication::TopicPlan;
use crate::{ApiError, ControllerCommand, ControllerContext, ControllerTask, ManagerState};

/// Kafka's `DYNAMIC_TOPIC_CONFIG`: the source of a value that is set for the topic itself.
const TOPIC_CONFIG_SOURCE: i8 = 1;

impl ReplicatedState for QuorumController {
    type State = MetadataImage;
    type Record = VersionedRecord;
    type Error = InvalidRecord;

    fn apply(
        image: &mut MetadataImage,
        record: &VersionedRecord,
        offset: Offset,
    ) -> Result<(), InvalidRecord> {
        MetadataStateMachine::apply(image, record, offset)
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

    fn new_soft_state(&self, image: &MetadataImage, now: MonoTime) -> ControllerSoftState {
        let managers = ManagerState::new(image, self.sessions, now);
        ControllerSoftState { managers, user_state: UserLeaderState::new(now) }
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        if !proposal.state().features().has_metadata_version() {
            let level = MetadataVersion::DEFAULT.level();
            proposal.push(feature_level_record(MetadataVersion::FEATURE, level))?;
            proposal.push(feature_level_record(Features::ELR, 1))?;

            // The ELR is safe only if the brokers use the controller's minimum ISR. Without a value
            // in the metadata, each broker would use its own setting.
            let cluster = ConfigResource::cluster();
            proposal.push(config_record(&cluster, MIN_INSYNC_REPLICAS, Some("1")))?;
        }

        // A later version of the user's program may add its first manager to an existing cluster.
        if self.manager.is_some() && !proposal.state().features().has_tables() {
            proposal.push(feature_level_record(Features::TABLES, 1))?;
        }
        Ok(())
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &ControllerCommand,
    ) -> Result<Response, EarlyReturn> {
        let request = command.view().body;
        if let Some(refusal) = refuse_worker(proposal, request) {
            return Ok(refusal);
        }

        let authorizer = ClientAuthorizer::allow_all();
        wiring::handle_request(self, proposal, command, &authorizer)?.ok_or_else(|| {
            proposal.abandon(format_args!(
                "a QuorumController does not handle {}; its documentation lists the supported APIs",
                request.key().name()
            ))
        })
    }

    fn command_size(command: &ControllerCommand) -> usize {
        let request = command.view();
        request.body.size(request.api_version).unwrap_or_default()
    }

    fn response_size(response: &Response) -> usize {
        match response {
            Response::CallManager(response) => response.payload.len(),
            _ => 0,
        }
    }

    fn received_at(command: &ControllerCommand) -> Option<MonoTime> {
        Some(command.view().received_at)
    }

    fn tasks(&self) -> Vec<(ControllerTask, Duration)> {
        wiring::tasks(self)
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: ControllerTask,
    ) -> Result<Option<Duration>, EarlyReturn> {
        wiring::run_task(self, proposal, task)
    }

    fn on_record_appended(
        &self,
        soft: &mut ControllerSoftState,
        _: &MetadataImage,
        record: &VersionedRecord,
        _: Offset,
        now: MonoTime,
    ) {
        soft.managers.on_record_appended(record, now);
    }

    fn on_command_appended(
        &self,
        soft: &mut ControllerSoftState,
        command: &ControllerCommand,
        response: &Response,
        end: Offset,
    ) {
        wiring::on_command_appended::<Self>(soft, command, response, end);
    }

    fn on_command_expired(
        &self,
        soft: &mut ControllerSoftState,
        image: &MetadataImage,
        command: &ControllerCommand,
    ) {
        wiring::on_command_expired::<Self>(soft, image, command);
    }

    fn on_task_failed(
        &self,
        soft: &mut ControllerSoftState,
        task: ControllerTask,
    ) -> Option<Duration> {
        wiring::on_task_failed(self, soft, task)
    }
}

/// Returns the refusal for a request of a worker, and `None` for any other request.
///
/// The response to a worker's heartbeat renews its lease. That is safe only if a majority has just
/// confirmed the leader, and this controller cannot know whether its driver does that.
fn refuse_worker(
    proposal: &mut Proposal<'_, QuorumController>,
    request: &Request,
) -> Option<Response> {
    let error_code = ErrorCode::UnsupportedVersion;
    let (id, response) = match request {
        Request::BrokerRegistration(request) => {
            WorkerRegistration::find_in(&request.unknown_tags)?;
            let response = BrokerRegistrationResponse { error_code, ..Default::default() };
            (request.broker_id, response.into())
        }
        // The metadata may come from the snapshot of a full node.
        Request::BrokerHeartbeat(request) => {
            proposal.state().worker(NodeId(request.broker_id))?;
            (request.broker_id, BrokerHeartbeatResponse { error_code, ..Default::default() }.into())
        }
        _ => return None,
    };

    let now = proposal.now();
    let rejections = &mut proposal.soft_state_mut().managers.rejections;
    rejections.record(now, request.key(), NodeId(id), shards_unsupported(error_code));
    Some(response)
}

fn shards_unsupported(code: ErrorCode) -> ApiError {
    let message = "a QuorumController supports neither workers nor single-owner topics, because it \
                   cannot guarantee their leases; run the controllers with quorate::ControllerSpec";
    ApiError::new(code, message)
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

    fn placer(&self) -> &dyn ReplicaPlacer {
        &*self.placer
    }

    /// A placer sees Kafka's defaults, as it does in the full node.
    fn effective_topic_config(
        &self,
        _: &MetadataImage,
        key: &str,
        own: Option<&str>,
    ) -> Option<String> {
        own.or_else(|| config_key(Scope::Topic, key)?.default).map(str::to_owned)
    }
}

impl ControllerExtension for QuorumController {
    type Quota = ();

    fn base(&self) -> &QuorumController {
        self
    }

    fn request(command: &ControllerCommand) -> RequestView<'_> {
        command.view()
    }

    fn user_state(soft: &mut ControllerSoftState) -> &mut UserLeaderState {
        &mut soft.user_state
    }

    fn check_tables_enabled(&self, image: &MetadataImage) -> Result<(), ApiError> {
        debug_assert!(image.features().has_tables(), "the bootstrap enables tables for a manager");
        Ok(())
    }

    fn check_shards_enabled(&self, _: &MetadataImage) -> Result<(), ApiError> {
        Err(shards_unsupported(ErrorCode::InvalidConfig))
    }

    fn check_configs(
        &self,
        _: &MetadataImage,
        resource: &ConfigResource,
        changes: &[(&str, Option<&str>)],
    ) -> Result<(), ApiError> {
        for (name, value) in changes {
            let Some(value) = value else { continue };
            config_values::check_length(value)?;

            if resource.kind != ConfigKind::TOPIC {
                config_values::check_broker_value(resource, name, value)?;
            } else if *name == SINGLE_OWNER_CONFIG {
                return Err(shards_unsupported(ErrorCode::InvalidConfig));
            } else {
                config_values::check_topic_value(name, config_key(Scope::Topic, name), value)?;
            }
        }
        Ok(())
    }

    fn check_new_topic(
        &self,
        _: &CreatableTopic,
        _: &BTreeMap<String, String>,
        _: &TopicPlan,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    fn describe_new_topic(
        &self,
        _: &MetadataImage,
        configs: &BTreeMap<String, String>,
    ) -> Vec<CreatableTopicConfigs> {
        let described = configs.iter().map(|(name, value)| CreatableTopicConfigs {
            name: name.clone(),
            value: Some(value.clone()),
            config_source: TOPIC_CONFIG_SOURCE,
            ..Default::default()
        });
        described.collect()
    }

    fn is_topic_deletion_enabled(&self) -> bool {
        true
    }

    fn check_topic_deletion(&self, _: &str) -> Result<(), ApiError> {
        Ok(())
    }
}
