//! A controller for unit tests, and a node that runs calls of the managers on it.

use std::any::Any;
use std::cell::Cell;
use std::time::Duration;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{
    CommandError, CommandHandler, EarlyReturn, EngineConfig, Proposal, ReplicatedState,
};
use quorate_metadata::{
    ConfigResource, Features, InvalidRecord, MetadataImage, MetadataStateMachine, MetadataVersion,
};
use quorate_protocol::messages::BrokerHeartbeatResponse;
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::{KRaftVersion, MonoTime, NodeId, Offset};

use crate::cluster::ClusterControlManager;
use crate::context::tests::ContextProperty::{self, *};
use crate::context::tests::ManagerRequest;
use crate::context::tests::driver::Driver;
use crate::context::{ControllerContext, ManagerProposal, TopicRules};
use crate::error::ItemError;
use crate::heartbeat::BrokerSessionConfig;
use crate::manager_state::ManagerState;
use crate::records::{config_record, feature_level_record};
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
        let response = self.driver.node.execute(SandboxCommand::Run(body))?;
        Ok(*response.downcast().expect("the response is the result of the body"))
    }

    /// Sends the heartbeat with which a broker requests to be fenced.
    pub fn fence_broker(&mut self, id: NodeId) -> Result<(), String> {
        self.driver.send(self.driver.fence_request(id))
    }

    /// The metadata.
    pub fn image(&self) -> &MetadataImage {
        self.driver.image()
    }
}

pub enum SandboxCommand {
    Request(ManagerRequest, MonoTime),
    Run(CommandBody),
}

type CommandBody = Box<
    dyn Fn(
        &SandboxController,
        &mut Proposal<'_, SandboxController>,
    ) -> Result<Box<dyn Any>, EarlyReturn>,
>;

pub(super) fn to_command(request: ManagerRequest, at: MonoTime) -> Option<SandboxCommand> {
    Some(SandboxCommand::Request(request, at))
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
        ManagerRequest::AlterPartition(_) if violates(FollowersRejoin) => Box::new(()),
        ManagerRequest::AlterPartition(request) => {
            Box::new(replication.handle_alter_partition(proposal, request, 3)?)
        }
        ManagerRequest::AssignReplicasToDirs(_) if violates(DirectoriesAreRecorded) => Box::new(()),
        ManagerRequest::AssignReplicasToDirs(request) => {
            Box::new(replication.handle_assign_replicas_to_dirs(proposal, request)?)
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

thread_local! {
    /// The property to violate. This is not a field of the controller, because some functions of
    /// the traits have no `self`.
    pub(super) static VIOLATED: Cell<Option<ContextProperty>> = const { Cell::new(None) };
}

fn violates(property: ContextProperty) -> bool {
    VIOLATED.get() == Some(property)
}

/// A controller with nothing but the managers, and a switch for one mistake in each method.
pub struct SandboxController;

impl ControllerContext for SandboxController {
    fn image(state: &MetadataImage) -> &MetadataImage {
        state
    }

    fn record(record: VersionedRecord) -> VersionedRecord {
        record
    }

    fn manager_state(soft: &[ManagerState; 2]) -> &ManagerState {
        &soft[usize::from(violates(OneManagerState))]
    }

    fn manager_state_mut(soft: &mut [ManagerState; 2]) -> &mut ManagerState {
        &mut soft[0]
    }

    fn topic_rules(&self, image: &MetadataImage, topic: &str) -> TopicRules {
        let rules = TopicRules::from_image(image, topic);
        if violates(MinIsrOfBrokers) { TopicRules { min_isr: 2, ..rules } } else { rules }
    }

    fn effective_topic_config(
        &self,
        _: &MetadataImage,
        _: &str,
        own: Option<&str>,
    ) -> Option<String> {
        own.map(str::to_owned)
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
        if violates(RecordsReachImage) && matches!(record.data, MetadataRecord::Config(_)) {
            return Ok(());
        }
        MetadataStateMachine::apply(image, record, at)
    }
}

impl CommandHandler for SandboxController {
    type Command = SandboxCommand;
    type Response = Box<dyn Any>;
    type SoftState = [ManagerState; 2];
    type Task = SandboxTask;

    fn new_soft_state(&self, image: &MetadataImage, now: MonoTime) -> [ManagerState; 2] {
        let image = if violates(SessionsAfterFailOver) { &MetadataImage::default() } else { image };
        std::array::from_fn(|_| ManagerState::new(image, BrokerSessionConfig::default(), now))
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        if violates(Bootstrap) { Ok(()) } else { finalize_features(proposal) }
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &SandboxCommand,
    ) -> Result<Box<dyn Any>, EarlyReturn> {
        let (request, received_at) = match command {
            SandboxCommand::Request(request, received_at) => (request, received_at),
            SandboxCommand::Run(body) => return body(self, proposal),
        };

        if violates(MinIsrChangeClearsElr)
            && let ManagerRequest::SetMinIsr { topic, min_isr } = request
        {
            let topic = ConfigResource::topic(topic.as_str());
            let value = min_isr.to_string();
            proposal.push(config_record(&topic, MIN_INSYNC_REPLICAS, Some(&value)))?;
            return Ok(Box::new(()));
        }
        handle_request(self, proposal, request, *received_at)
    }

    fn tasks(&self) -> Vec<(SandboxTask, Duration)> {
        let mut tasks = SandboxTask::first_runs();
        if violates(MissingLeaders) {
            tasks.retain(|(task, _)| *task != SandboxTask::ElectMissingLeaders);
        }
        tasks
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: SandboxTask,
    ) -> Result<Option<Duration>, EarlyReturn> {
        let next_run = task.run(self, proposal)?;
        Ok(next_run.filter(|_| !violates(SessionsExpire)))
    }

    fn on_record_appended(
        &self,
        [soft, _]: &mut [ManagerState; 2],
        _: &MetadataImage,
        record: &VersionedRecord,
        _: Offset,
        now: MonoTime,
    ) {
        if !violates(AppendedRecords) {
            soft.on_record_appended(record, now);
        }
    }

    fn on_command_appended(
        &self,
        [soft, _]: &mut [ManagerState; 2],
        command: &SandboxCommand,
        response: &Box<dyn Any>,
        end: Offset,
    ) {
        if !violates(ControlledShutdown)
            && let SandboxCommand::Request(ManagerRequest::Heartbeat(request), _) = command
            && let Some(response) = response.downcast_ref::<BrokerHeartbeatResponse>()
        {
            soft.on_request_appended(&request.clone().into(), &response.clone().into(), end);
        }
    }

    fn on_command_expired(
        &self,
        [soft, _]: &mut [ManagerState; 2],
        image: &MetadataImage,
        command: &SandboxCommand,
    ) {
        if !violates(ExpiredHeartbeats)
            && let SandboxCommand::Request(ManagerRequest::Heartbeat(request), received_at) =
                command
        {
            soft.on_heartbeat_expired(image, request, *received_at);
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
