//! The simplest controller that conforms, and a node that runs calls of the managers on it.

use std::any::Any;
use std::time::Duration;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{
    CommandError, CommandHandler, EarlyReturn, EngineConfig, Proposal, ReplicatedState,
};
use quorate_metadata::{
    Features, InvalidRecord, MetadataImage, MetadataStateMachine, MetadataVersion,
};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{KRaftVersion, MonoTime, NodeId, Offset};

use super::ManagerRequest;
use super::driver::Driver;
use crate::cluster::ClusterControlManager;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ItemError;
use crate::heartbeat::BrokerSessionConfig;
use crate::manager_state::ManagerState;
use crate::records::feature_level_record;
use crate::replication::ReplicationControlManager;

/// A cluster in memory whose commands are closures. Records are committed at once, ELR is on, and
/// sessions last 9 s.
pub struct ManagerSandbox {
    driver: Driver<SandboxController>,
}

impl ManagerSandbox {
    /// The id of the cluster.
    pub const CLUSTER_ID: &'static str = "sandbox";

    /// A cluster whose brokers 1 to `count` are unfenced.
    pub fn with_brokers(count: i32) -> ManagerSandbox {
        let to_command = |request, at| Some(SandboxController::command(request, at));
        let limits = EngineConfig::default();
        let mut driver = Driver::new(SandboxController, limits, Self::CLUSTER_ID, to_command);
        driver.start_brokers(count).expect("the controller of the sandbox accepts its brokers");
        ManagerSandbox { driver }
    }

    /// Runs `body` as a command, once for each step, and returns its result.
    ///
    /// # Errors
    /// If it panics, or its records are invalid or too many.
    pub fn run<T: 'static>(
        &mut self,
        body: impl Fn(
            &SandboxController,
            &mut Proposal<'_, SandboxController>,
        ) -> Result<T, EarlyReturn>
        + 'static,
    ) -> Result<T, CommandError> {
        let body: CommandBody =
            Box::new(move |controller, proposal| Ok(Box::new(body(controller, proposal)?)));
        let response = self.driver.node.execute(SandboxCommand(CommandKind::Run(body)))?;
        Ok(*response.downcast().expect("the response is the result of the body"))
    }

    /// A valid registration of a new process of the broker.
    pub fn registration_request(&mut self, id: NodeId) -> BrokerRegistrationRequest {
        self.driver.registration(id)
    }

    /// Sends the heartbeat with which a broker requests to be fenced.
    ///
    /// # Errors
    /// If the engine rejects it.
    pub fn fence_broker(&mut self, id: NodeId) -> Result<(), CommandError> {
        let request = self.driver.fence_request(id);
        self.driver.node.execute(SandboxController::command(request, self.driver.node.now()))?;
        Ok(())
    }

    /// Lets time pass without heartbeats, and runs the periodic tasks.
    pub fn advance_time(&mut self, time: Duration) {
        self.driver.node.advance_time(time);
    }

    /// The metadata.
    pub fn image(&self) -> &MetadataImage {
        self.driver.image()
    }
}

/// A controller with nothing but the managers.
#[derive(Debug, Clone, Copy)]
pub struct SandboxController;

/// A command of the [`SandboxController`].
pub struct SandboxCommand(CommandKind);

enum CommandKind {
    Request(ManagerRequest, MonoTime),
    Run(CommandBody),
}

type CommandBody = Box<
    dyn Fn(
        &SandboxController,
        &mut Proposal<'_, SandboxController>,
    ) -> Result<Box<dyn Any>, EarlyReturn>,
>;

impl SandboxController {
    /// The command for a request that was received at this time.
    pub fn command(request: ManagerRequest, received_at: MonoTime) -> SandboxCommand {
        SandboxCommand(CommandKind::Request(request, received_at))
    }
}

impl SandboxCommand {
    fn heartbeat(&self) -> Option<(&BrokerHeartbeatRequest, MonoTime)> {
        match &self.0 {
            CommandKind::Request(ManagerRequest::Heartbeat(request), at) => Some((request, *at)),
            _ => None,
        }
    }
}

/// Passes a request to its manager, and returns the manager's result.
pub(super) fn handle_request<C: ControllerContext>(
    controller: &C,
    proposal: &mut Proposal<'_, C>,
    request: &ManagerRequest,
    received_at: MonoTime,
) -> Result<Box<dyn Any>, EarlyReturn> {
    let cluster = ClusterControlManager::new(controller, ManagerSandbox::CLUSTER_ID);
    let replication = ReplicationControlManager::new(controller);

    Ok(match request {
        ManagerRequest::RegisterBroker(request) => Box::new(cluster.handle_broker_registration(
            proposal,
            request,
            4,
            KRaftVersion::STATIC,
        )?),
        ManagerRequest::Heartbeat(request) => {
            Box::new(cluster.handle_heartbeat(proposal, request, received_at)?)
        }
        ManagerRequest::CreateTopic(topic) => {
            Box::new(ItemError::separate(replication.create_topic(proposal, topic))?)
        }
        ManagerRequest::SetMinIsr { topic, min_isr } => {
            let value = min_isr.to_string();
            let set =
                replication.set_topic_config(proposal, topic, MIN_INSYNC_REPLICAS, Some(&value));
            Box::new(ItemError::separate(set)?)
        }
    })
}

/// Finalizes the default `metadata.version` and ELR in an empty log.
pub(super) fn finalize_features<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
) -> Result<(), EarlyReturn> {
    if proposal.image().features().has_metadata_version() {
        return Ok(());
    }

    let level = MetadataVersion::DEFAULT.level();
    proposal.push_metadata(feature_level_record(MetadataVersion::FEATURE, level))?;
    proposal.push_metadata(feature_level_record(Features::ELR, 1))
}

impl ControllerContext for SandboxController {
    fn image(state: &MetadataImage) -> &MetadataImage {
        state
    }

    fn record(record: VersionedRecord) -> VersionedRecord {
        record
    }

    fn manager_state(soft: &ManagerState) -> &ManagerState {
        soft
    }

    fn manager_state_mut(soft: &mut ManagerState) -> &mut ManagerState {
        soft
    }
}

impl ReplicatedState for SandboxController {
    type State = MetadataImage;
    type Record = VersionedRecord;
    type Error = InvalidRecord;

    fn apply(
        image: &mut MetadataImage,
        record: &VersionedRecord,
        at: Offset,
    ) -> Result<(), InvalidRecord> {
        MetadataStateMachine::apply(image, record, at)
    }
}

impl CommandHandler for SandboxController {
    type Command = SandboxCommand;
    type Response = Box<dyn Any>;
    type SoftState = ManagerState;
    type Task = SandboxTask;

    fn new_soft_state(&self, image: &MetadataImage, now: MonoTime) -> ManagerState {
        ManagerState::new(image, BrokerSessionConfig::default(), now)
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        finalize_features(proposal)
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &SandboxCommand,
    ) -> Result<Box<dyn Any>, EarlyReturn> {
        match &command.0 {
            CommandKind::Request(request, at) => handle_request(self, proposal, request, *at),
            CommandKind::Run(body) => body(self, proposal),
        }
    }

    fn tasks(&self) -> Vec<(SandboxTask, Duration)> {
        SandboxTask::first_runs()
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: SandboxTask,
    ) -> Result<Option<Duration>, EarlyReturn> {
        task.run(self, proposal)
    }

    fn on_record_appended(
        &self,
        soft: &mut ManagerState,
        _: &MetadataImage,
        record: &VersionedRecord,
        _: Offset,
        now: MonoTime,
    ) {
        soft.on_record_appended(record, now);
    }

    fn on_command_appended(
        &self,
        soft: &mut ManagerState,
        command: &SandboxCommand,
        response: &Box<dyn Any>,
        end: Offset,
    ) {
        if let (Some((request, _)), Some(response)) = (command.heartbeat(), response.downcast_ref())
        {
            soft.on_heartbeat_appended(request, response, end);
        }
    }

    fn on_command_expired(
        &self,
        soft: &mut ManagerState,
        image: &MetadataImage,
        command: &SandboxCommand,
    ) {
        if let Some((request, received_at)) = command.heartbeat() {
            soft.on_heartbeat_expired(image, request, received_at);
        }
    }
}

/// The periodic tasks of the [`SandboxController`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SandboxTask {
    /// Fences brokers whose session has expired.
    ExpireSessions,
    /// Elects leaders of leaderless partitions, once for each leadership.
    ElectMissingLeaders,
}

impl SandboxTask {
    /// The tasks with the delays of their first runs.
    pub(super) fn first_runs() -> Vec<(SandboxTask, Duration)> {
        vec![
            (SandboxTask::ExpireSessions, BrokerSessionConfig::default().check_interval()),
            (SandboxTask::ElectMissingLeaders, Duration::ZERO),
        ]
    }

    /// Runs the task, and returns the delay of its next run.
    pub(super) fn run<C: ControllerContext>(
        self,
        controller: &C,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<Option<Duration>, EarlyReturn> {
        match self {
            SandboxTask::ExpireSessions => {
                let cluster = ClusterControlManager::new(controller, ManagerSandbox::CLUSTER_ID);
                cluster.run_session_expiry(proposal).map(Some)
            }
            SandboxTask::ElectMissingLeaders => {
                ReplicationControlManager::new(controller).run_missing_leader_election(proposal)?;
                Ok(None)
            }
        }
    }
}
