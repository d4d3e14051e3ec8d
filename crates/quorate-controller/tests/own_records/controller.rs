//! A controller for a search engine, with a record type and a state of its own. An index is one of
//! Kafka's topics together with a schema.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use quorate_controller::cluster::ClusterControlManager;
use quorate_controller::heartbeat::BrokerSessionConfig;
use quorate_controller::records::feature_level_record;
use quorate_controller::replication::ReplicationControlManager;
use quorate_controller::{ApiError, ControllerContext, ItemError, ManagerState};
use quorate_engine::{CommandHandler, EarlyReturn, Proposal, ReplicatedState, StateSnapshot};
use quorate_metadata::{
    Features, InvalidRecord, MetadataImage, MetadataStateMachine, MetadataVersion,
};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, AssignReplicasToDirsRequest,
    AssignReplicasToDirsResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerRegistrationRequest, BrokerRegistrationResponse,
};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{KRaftVersion, MonoTime, Offset, OffsetAndEpoch};

pub const CLUSTER_ID: &str = "search";

/// The versions of the requests that the brokers send.
const REGISTRATION_VERSION: i16 = 4;
const ALTER_PARTITION_VERSION: i16 = 3;

pub struct SearchController;

#[derive(Debug, Clone)]
pub enum Record {
    Kafka(Box<VersionedRecord>),
    Schema { index: String, schema: String },
}

/// The engine clones the state in every round, so a large state needs a persistent map.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    pub image: MetadataImage,
    pub schemas: BTreeMap<String, String>,
}

pub enum Command {
    RegisterBroker(BrokerRegistrationRequest),
    Heartbeat { request: BrokerHeartbeatRequest, received_at: MonoTime },
    AlterPartition(AlterPartitionRequest),
    AssignDirectories(AssignReplicasToDirsRequest),
    CreateIndex { topic: CreatableTopic, schema: String },
    SetMinIsr { index: String, min_isr: usize },
}

#[derive(Debug, PartialEq)]
pub enum Response {
    Registration(BrokerRegistrationResponse),
    Heartbeat(BrokerHeartbeatResponse),
    AlterPartition(AlterPartitionResponse),
    AssignDirectories(AssignReplicasToDirsResponse),
    Admin(Result<(), ApiError>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    ExpireSessions,
    ElectMissingLeaders,
}

impl SearchController {
    fn cluster(&self) -> ClusterControlManager<'_, Self> {
        ClusterControlManager::new(self, CLUSTER_ID)
    }

    fn replication(&self) -> ReplicationControlManager<'_, Self> {
        ReplicationControlManager::new(self)
    }

    /// Both changes are one batch, so no node ever sees the topic without its schema.
    fn create_index(
        &self,
        proposal: &mut Proposal<'_, Self>,
        topic: &CreatableTopic,
        schema: &str,
    ) -> Result<(), ItemError> {
        self.replication().create_topic(proposal, topic)?;
        proposal.push(Record::Schema { index: topic.name.clone(), schema: schema.to_owned() })?;
        Ok(())
    }
}

impl ReplicatedState for SearchController {
    type State = State;
    type Record = Record;
    type Error = InvalidRecord;

    fn apply(state: &mut State, record: &Record, at: Offset) -> Result<(), InvalidRecord> {
        match record {
            Record::Kafka(record) => MetadataStateMachine::apply(&mut state.image, record, at),
            Record::Schema { index, schema } => {
                state.schemas.insert(index.clone(), schema.clone());
                Ok(())
            }
        }
    }
}

impl ControllerContext for SearchController {
    fn image(state: &State) -> &MetadataImage {
        &state.image
    }

    fn record(record: VersionedRecord) -> Record {
        Record::Kafka(Box::new(record))
    }

    fn manager_state(soft: &ManagerState) -> &ManagerState {
        soft
    }

    fn manager_state_mut(soft: &mut ManagerState) -> &mut ManagerState {
        soft
    }
}

impl CommandHandler for SearchController {
    type Command = Command;
    type Response = Response;
    type SoftState = ManagerState;
    type Task = Task;

    fn new_soft_state(&self, state: &State, now: MonoTime) -> ManagerState {
        ManagerState::new(&state.image, BrokerSessionConfig::default(), now)
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        // Every new leader calls this method, but only the first one finds an empty log.
        if proposal.state().image.features().has_metadata_version() {
            return Ok(());
        }

        let level = MetadataVersion::DEFAULT.level();
        proposal.push(Self::record(feature_level_record(MetadataVersion::FEATURE, level)))?;
        proposal.push(Self::record(feature_level_record(Features::ELR, 1)))
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &Command,
    ) -> Result<Response, EarlyReturn> {
        match command {
            Command::RegisterBroker(request) => {
                let response = self.cluster().handle_broker_registration(
                    proposal,
                    request,
                    REGISTRATION_VERSION,
                    KRaftVersion::STATIC,
                )?;
                Ok(Response::Registration(response))
            }
            Command::Heartbeat { request, received_at } => {
                let response = self.cluster().handle_heartbeat(proposal, request, *received_at)?;
                Ok(Response::Heartbeat(response))
            }

            Command::AlterPartition(request) => {
                let response = self.replication().handle_alter_partition(
                    proposal,
                    request,
                    ALTER_PARTITION_VERSION,
                )?;
                Ok(Response::AlterPartition(response))
            }
            Command::AssignDirectories(request) => {
                let response =
                    self.replication().handle_assign_replicas_to_dirs(proposal, request)?;
                Ok(Response::AssignDirectories(response))
            }

            Command::CreateIndex { topic, schema } => {
                let result = self.create_index(proposal, topic, schema);
                Ok(Response::Admin(ItemError::separate(result)?))
            }
            Command::SetMinIsr { index, min_isr } => {
                let key = "min.insync.replicas";
                let value = min_isr.to_string();
                let result =
                    self.replication().set_topic_config(proposal, index, key, Some(&value));
                Ok(Response::Admin(ItemError::separate(result)?))
            }
        }
    }

    fn tasks(&self) -> Vec<(Task, Duration)> {
        vec![
            (Task::ExpireSessions, BrokerSessionConfig::default().check_interval()),
            (Task::ElectMissingLeaders, Duration::ZERO),
        ]
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: Task,
    ) -> Result<Option<Duration>, EarlyReturn> {
        match task {
            Task::ExpireSessions => self.cluster().run_session_expiry(proposal).map(Some),
            Task::ElectMissingLeaders => {
                self.replication().run_missing_leader_election(proposal)?;
                Ok(None)
            }
        }
    }

    fn on_record_appended(
        &self,
        soft: &mut ManagerState,
        _: &State,
        record: &Record,
        _: Offset,
        now: MonoTime,
    ) {
        if let Record::Kafka(record) = record {
            soft.on_record_appended(record, now);
        }
    }

    fn on_command_appended(
        &self,
        soft: &mut ManagerState,
        command: &Command,
        response: &Response,
        end: Offset,
    ) {
        if let Command::Heartbeat { request, .. } = command
            && let Response::Heartbeat(response) = response
        {
            soft.on_heartbeat_appended(request, response, end);
        }
    }

    fn on_command_expired(&self, soft: &mut ManagerState, state: &State, command: &Command) {
        if let Command::Heartbeat { request, received_at } = command {
            soft.on_heartbeat_expired(&state.image, request, *received_at);
        }
    }
}

/// Encodes the length of the schemas, the schemas as JSON, and the image in Kafka's format.
pub fn encode_snapshot(snapshot: &StateSnapshot<'_, State>) -> Result<Bytes, Box<dyn Error>> {
    let schemas = serde_json::to_vec(&snapshot.state.schemas)?;
    let mut file = Vec::new();
    file.put_u32(schemas.len().try_into()?);
    file.put_slice(&schemas);

    let StateSnapshot { state, end, last_append_time } = *snapshot;
    let image = StateSnapshot { state: &state.image, end, last_append_time };
    file.extend(quorate_metadata::encode_snapshot(&image)?);
    Ok(file.into())
}

/// Decodes the snapshot that replaces the log before `end`.
pub fn decode_snapshot(mut file: Bytes, end: OffsetAndEpoch) -> Result<State, Box<dyn Error>> {
    let length = file.try_get_u32()? as usize;
    let schemas = serde_json::from_slice(file.get(..length).ok_or("the snapshot is truncated")?)?;

    let image = quorate_metadata::decode_snapshot(end, &file[length..])?.image;
    Ok(State { image, schemas })
}
