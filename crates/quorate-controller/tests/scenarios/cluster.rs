//! A cluster in memory, whose records commit at once.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_controller::__private::bootstrap_records;
use quorate_controller::{
    ControllerCommand, ControllerConfig, Plugins, QuorumController, RequestContext,
};
use quorate_engine::{CommandError, CommandId, EngineConfig, Log, SingleNode};
use quorate_metadata::__private::ImageRecovery;
use quorate_metadata::authorizer::Principal;
use quorate_metadata::{
    BrokerRegistration, Features, MetadataImage, MetadataVersion, NodeList, Partition,
    SnapshotRecords,
};
use quorate_protocol::messages::alter_configs::AlterConfigsRequest;
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::create_partitions::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use quorate_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreatableTopicResult,
};
use quorate_protocol::messages::delete_topics::DeleteTopicState;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    ApiKey, BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
    BrokerRegistrationResponse, CreatePartitionsRequest, CreatePartitionsResponse,
    CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    ElectLeadersRequest, ElectLeadersResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, Request, Response, UnregisterBrokerRequest,
    UnregisterBrokerResponse,
};
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset, RecoveryPoint, TopicId, Uuid};

/// The id of every cluster here.
pub const CLUSTER_ID: &str = "stories";

/// An error, and the change of a valid request that causes it.
pub type RejectedCase<R> = (ErrorCode, fn(&mut R));

/// A registration of the broker, with one directory.
pub fn broker_registration(id: i32, incarnation: Uuid) -> BrokerRegistrationRequest {
    BrokerRegistrationRequest {
        broker_id: id,
        cluster_id: CLUSTER_ID.into(),
        incarnation_id: incarnation,
        listeners: vec![Listener {
            name: "PLAINTEXT".into(),
            host: "localhost".into(),
            port: 9092,
            security_protocol: 0,
            ..Default::default()
        }],
        features: Features::supported()
            .iter()
            .map(|(name, levels)| Feature::new(name, *levels))
            .collect(),
        log_dirs: vec![broker_directory(id)],
        ..Default::default()
    }
}

/// An active controller and its brokers.
pub struct TestController {
    pub node: SingleNode<QuorumController>,
    broker_epochs: BTreeMap<i32, i64>,
    incarnation_count: u64,
    request_version: i16,
    /// The context of all requests.
    pub request_context: RequestContext,
}

impl TestController {
    /// A cluster of the default metadata.version without brokers.
    pub fn new() -> TestController {
        TestController::with_config(|_| {})
    }

    /// The same with other settings.
    pub fn with_config(set: impl FnOnce(&mut ControllerConfig)) -> TestController {
        TestController::with_engine_limits(EngineConfig::default(), set)
    }

    /// The same with a placer or policies.
    pub fn with_plugins(plugins: Plugins) -> TestController {
        TestController::with_config(|config| config.plugins = plugins)
    }

    /// The same with other limits of the engine.
    pub fn with_engine_limits(
        limits: EngineConfig,
        set: impl FnOnce(&mut ControllerConfig),
    ) -> TestController {
        let mut config = ControllerConfig::default();
        config.bootstrap_records = Some(bootstrap_records(MetadataVersion::DEFAULT));
        config.max_idle_interval = None;
        config.leader_imbalance_check_interval = None;
        set(&mut config);

        // The tests of the balancer decide when its plans run.
        let mut node =
            SingleNode::with_config(QuorumController::new(CLUSTER_ID, config), 1, limits);
        node.hold_jobs();
        TestController {
            node,
            broker_epochs: BTreeMap::new(),
            incarnation_count: 0,
            request_version: 0,
            request_context: RequestContext::anonymous(0, MonoTime::ZERO),
        }
    }

    /// A cluster formatted at this metadata.version, with its default features.
    pub fn at_metadata_version(version: i16) -> TestController {
        TestController::at_metadata_version_with_limits(version, EngineConfig::default())
    }

    /// The same with other limits of the engine.
    pub fn at_metadata_version_with_limits(version: i16, limits: EngineConfig) -> TestController {
        TestController::with_engine_limits(limits, |config| {
            config.bootstrap_records = Some(bootstrap_records(MetadataVersion(version)));
        })
    }

    /// A cluster whose brokers 1 to `brokers` are unfenced.
    pub fn with_brokers(brokers: i32) -> TestController {
        let mut cluster = TestController::new();
        cluster.start_brokers(brokers);
        cluster
    }

    /// The same without eligible leader replicas.
    pub fn without_elr(brokers: i32) -> TestController {
        let mut cluster = TestController::at_metadata_version(25);
        cluster.start_brokers(brokers);
        cluster
    }

    /// Changes the partitions as an incomplete recovery does. Call `fail_over`
    /// or `fail_over_to` next.
    pub fn forget_isrs(&mut self) {
        let mut recovery = ImageRecovery::begin(self.image(), &RecoveryPoint::default()).unwrap();
        recovery.forget_isrs().unwrap();
        let records = SnapshotRecords::new(recovery.image().clone()).unwrap().flatten();
        let partitions: Vec<_> =
            records.filter(|record| matches!(record.data, MetadataRecord::Partition(_))).collect();

        let log = self.node.log_mut();
        log.append(log.epoch(), log.end(), &[&partitions]).unwrap();
    }

    /// Registers and unfences brokers 1 to `brokers`.
    pub fn start_brokers(&mut self, brokers: i32) {
        for id in 1..=brokers {
            self.register_broker(id);
            self.unfence_broker(id);
        }
    }

    /// Sends a request of the latest version and returns the response.
    pub fn send_request<R>(&mut self, request: impl Into<Request>) -> R
    where
        R: TryFrom<Response, Error = ApiKey>,
    {
        self.try_send_request(request).expect("the engine handles it")
    }

    /// Sends a request that the engine may reject.
    pub fn try_send_request<R>(&mut self, request: impl Into<Request>) -> Result<R, CommandError>
    where
        R: TryFrom<Response, Error = ApiKey>,
    {
        let command = self.new_command(request.into());
        let before = self.node.errors().len();
        let reply = self.node.execute(command)?;
        let faults = &self.node.errors()[before..];
        assert!(faults.is_empty(), "errors: {faults:?}");
        Ok(R::try_from(reply).unwrap_or_else(|other| panic!("unexpected response: {other:?}")))
    }

    /// Submits a request. If it takes several steps, other requests can run in between.
    pub fn submit_request(&mut self, request: impl Into<Request>) -> CommandId {
        let command = self.new_command(request.into());
        self.node.start_command(command)
    }

    /// The response to a submitted request, if it is done.
    pub fn take_response<R>(&mut self, id: CommandId) -> Option<R>
    where
        R: TryFrom<Response, Error = ApiKey>,
    {
        let reply = self.node.take_response(id)?.expect("the engine handles it");
        Some(R::try_from(reply).unwrap_or_else(|other| panic!("unexpected response: {other:?}")))
    }

    fn new_command(&self, operation: Request) -> ControllerCommand {
        let newest = operation.key().versions().map_or(0, |range| range.max);
        let version = if self.request_version > 0 { self.request_version } else { newest };
        let context = RequestContext {
            api_version: version,
            received_at: self.node.now(),
            ..self.request_context.clone()
        };
        ControllerCommand { context, request: operation }
    }

    /// Runs `act` with requests of this version.
    pub fn with_request_version<T>(
        &mut self,
        version: i16,
        act: impl FnOnce(&mut TestController) -> T,
    ) -> T {
        let before = std::mem::replace(&mut self.request_version, version);
        let result = act(self);
        self.request_version = before;
        result
    }

    /// Runs `act` with requests from this user.
    pub fn as_user<T>(&mut self, user: &str, act: impl FnOnce(&mut TestController) -> T) -> T {
        let before = std::mem::replace(&mut self.request_context.principal, Principal::user(user));
        let result = act(self);
        self.request_context.principal = before;
        result
    }

    /// A registration of a new process of the broker, with one directory.
    pub fn registration_request(&mut self, id: i32) -> BrokerRegistrationRequest {
        self.incarnation_count += 1;
        broker_registration(id, fixed_uuid(0x0a, self.incarnation_count))
    }

    /// Registers a new process of the broker and returns its epoch.
    pub fn register_broker(&mut self, id: i32) -> i64 {
        let mut request = self.registration_request(id);
        if self.image().features().has_tables() {
            request.features.push(Feature::new(Features::TABLES, Features::TABLES_LEVELS));
        }

        let response = self.send_registration(&request);
        assert_eq!(response.error_code, ErrorCode::None, "broker {id} registers");
        response.broker_epoch
    }

    /// Sends a registration. Later requests of the broker have its epoch, if it succeeds.
    pub fn send_registration(
        &mut self,
        request: &BrokerRegistrationRequest,
    ) -> BrokerRegistrationResponse {
        let response: BrokerRegistrationResponse = self.send_request(request.clone());
        if response.error_code.is_none() {
            self.broker_epochs.insert(request.broker_id, response.broker_epoch);
        }
        response
    }

    /// The epoch of the broker's last registration.
    pub fn broker_epoch(&self, id: i32) -> i64 {
        self.broker_epochs.get(&id).copied().unwrap_or(-1)
    }

    /// Reads the epochs of registrations whose responses were not awaited.
    pub fn refresh_broker_epochs(&mut self) {
        let brokers = self.node.state().brokers();
        let epochs = brokers.map(|broker| (broker.id.0, broker.epoch.0));
        self.broker_epochs.extend(epochs);
    }

    /// A heartbeat of a broker that has applied all records and requests to be unfenced.
    pub fn heartbeat_request(&self, id: i32) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: self.broker_epoch(id),
            current_metadata_offset: self.node.end().0 - 1,
            ..Default::default()
        }
    }

    /// Sends a heartbeat.
    pub fn send_heartbeat(&mut self, request: BrokerHeartbeatRequest) -> BrokerHeartbeatResponse {
        self.send_request(request)
    }

    /// Unfences the broker.
    pub fn unfence_broker(&mut self, id: i32) {
        let beat = self.heartbeat_request(id);
        let response = self.send_heartbeat(beat);
        assert!(response.error_code.is_none() && !response.is_fenced, "broker {id}: {response:?}");
    }

    /// Fences the broker at its own request.
    pub fn fence_broker(&mut self, id: i32) {
        let beat = BrokerHeartbeatRequest { want_fence: true, ..self.heartbeat_request(id) };
        let response = self.send_heartbeat(beat);
        assert!(response.error_code.is_none() && response.is_fenced, "broker {id}: {response:?}");
    }

    /// Requests a shutdown. Returns whether the broker may stop now.
    pub fn shut_down_broker(&mut self, id: i32) -> bool {
        let beat = BrokerHeartbeatRequest { want_shut_down: true, ..self.heartbeat_request(id) };
        let response = self.send_heartbeat(beat);
        assert!(response.error_code.is_none(), "broker {id}: {response:?}");
        response.should_shut_down
    }

    /// Removes the broker's registration.
    pub fn unregister_broker(&mut self, id: i32) -> ErrorCode {
        let response: UnregisterBrokerResponse =
            self.send_request(UnregisterBrokerRequest { broker_id: id, ..Default::default() });
        response.error_code
    }

    /// Creates a topic with these replicas.
    pub fn create_assigned_topic(&mut self, name: &str, assignments: &[&[i32]]) -> TopicId {
        self.create_topic_with_configs(name, assignments, &[])
    }

    /// The same, with a configuration.
    pub fn create_topic_with_configs(
        &mut self,
        name: &str,
        assignments: &[&[i32]],
        configs: &[(&str, &str)],
    ) -> TopicId {
        let result = self.create_topic(assigned_topic(name, assignments, configs));
        assert_eq!(result.error_code, ErrorCode::None, "{name}: {:?}", result.error_message);
        TopicId(result.topic_id)
    }

    /// Sends a request for one topic.
    pub fn create_topic(&mut self, topic: CreatableTopic) -> CreatableTopicResult {
        let response = self.create_topics(vec![topic]);
        assert_eq!(response.topics.len(), 1);
        response.topics.into_iter().next().expect("one result")
    }

    /// Sends a request for these topics.
    pub fn create_topics(&mut self, topics: Vec<CreatableTopic>) -> CreateTopicsResponse {
        self.send_request(CreateTopicsRequest { topics, ..Default::default() })
    }

    /// Sends a request to delete topics by name or by id.
    pub fn delete_topics(&mut self, topics: &[(Option<&str>, Uuid)]) -> DeleteTopicsResponse {
        let topics = topics.iter().map(|(name, topic_id)| DeleteTopicState {
            name: name.map(Into::into),
            topic_id: *topic_id,
            ..Default::default()
        });
        self.send_request(DeleteTopicsRequest { topics: topics.collect(), ..Default::default() })
    }

    /// Sends a request to increase the number of a topic's partitions to `count`.
    pub fn create_partitions(
        &mut self,
        name: &str,
        count: i32,
        assignments: Option<&[&[i32]]>,
    ) -> CreatePartitionsResponse {
        let assignment = |replicas: &&[i32]| CreatePartitionsAssignment {
            broker_ids: replicas.to_vec(),
            ..Default::default()
        };
        let topic = CreatePartitionsTopic {
            name: name.into(),
            count,
            assignments: assignments.map(|all| all.iter().map(assignment).collect()),
            ..Default::default()
        };
        self.send_request(CreatePartitionsRequest { topics: vec![topic], ..Default::default() })
    }

    /// Elects leaders of one partition, or of all. Returns the error of each.
    pub fn elect_leaders(
        &mut self,
        election_type: i8,
        topic: Option<(&str, i32)>,
    ) -> Vec<(String, i32, ErrorCode)> {
        use quorate_protocol::messages::elect_leaders::TopicPartitions;
        let named = topic.map(|(topic, partition)| {
            let partitions = vec![partition];
            vec![TopicPartitions { topic: topic.into(), partitions, ..Default::default() }]
        });
        let response: ElectLeadersResponse = self.send_request(ElectLeadersRequest {
            election_type,
            topic_partitions: named,
            ..Default::default()
        });
        assert_eq!(response.error_code, ErrorCode::None);
        let results = response.replica_election_results.into_iter();
        results
            .flat_map(|topic| {
                let name = topic.topic;
                let partitions = topic.partition_result.into_iter();
                partitions.map(move |result| (name.clone(), result.partition_id, result.error_code))
            })
            .collect()
    }

    /// Changes configurations of one resource: operation (0 set, 1 delete, 2 append, 3 subtract),
    /// name, value.
    pub fn alter_configs(
        &mut self,
        resource: (i8, &str),
        changes: &[(i8, &str, Option<&str>)],
    ) -> ErrorCode {
        let configs = changes.iter().map(|(operation, name, value)| AlterableConfig {
            name: (*name).into(),
            config_operation: *operation,
            value: value.map(Into::into),
            ..Default::default()
        });
        let resource = AlterConfigsResource {
            resource_type: resource.0,
            resource_name: resource.1.into(),
            configs: configs.collect(),
            ..Default::default()
        };
        let resources = vec![resource];
        let response: IncrementalAlterConfigsResponse =
            self.send_request(IncrementalAlterConfigsRequest { resources, ..Default::default() });
        assert_eq!(response.responses.len(), 1);
        response.responses[0].error_code
    }

    /// Sets one configuration of a topic.
    pub fn set_topic_config(&mut self, topic: &str, name: &str, value: &str) {
        let code = self.alter_configs((2, topic), &[(0, name, Some(value))]);
        assert_eq!(code, ErrorCode::None, "{topic}: {name}={value}");
    }

    /// Lets time pass.
    pub fn advance_time(&mut self, ms: u64) {
        self.node.advance_time(Duration::from_millis(ms));
        assert!(self.node.errors().is_empty(), "errors: {:?}", self.node.errors());
    }

    /// The metadata.
    pub fn image(&self) -> &MetadataImage {
        self.node.state()
    }

    /// The registration of a broker.
    pub fn broker(&self, id: i32) -> &BrokerRegistration {
        self.image().broker(NodeId(id)).expect("registered")
    }

    /// Whether a registered broker is fenced.
    pub fn is_fenced(&self, id: i32) -> bool {
        self.broker(id).fenced
    }

    /// A partition.
    pub fn partition(&self, topic: &str, index: i32) -> Partition {
        let topic = self.image().topics().by_name(topic).expect("the topic exists");
        topic.partition(index).expect("the partition exists")
    }

    /// Leader and ISR of partition 0, such as `"1 [1,2]"`, or with an ELR and a last known leader
    /// `"- [] elr [2] last [1]"`. `!` marks a leader that is recovering.
    pub fn partition_state(&self, topic: &str) -> String {
        let partition = self.partition(topic, 0);
        let list = |nodes: &[NodeId]| {
            let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            format!("[{}]", nodes.join(","))
        };
        let mut text = partition.leader.map_or("-".to_string(), |leader| leader.to_string());
        if partition.leader_recovery == quorate_metadata::LeaderRecovery::Recovering {
            text.push('!');
        }
        text = format!("{text} {}", list(&partition.isr));
        if !partition.elr.is_empty() {
            text = format!("{text} elr {}", list(&partition.elr));
        }
        if !partition.last_known_elr.is_empty() {
            text = format!("{text} last {}", list(&partition.last_known_elr));
        }
        text
    }

    /// The names of the records that `act` writes.
    pub fn record_names_written_by(
        &mut self,
        act: impl FnOnce(&mut TestController),
    ) -> Vec<&'static str> {
        let names = |record: VersionedRecord| record.data.name();
        self.records_written_by(act).into_iter().map(names).collect()
    }

    /// The records that `act` writes.
    pub fn records_written_by(
        &mut self,
        act: impl FnOnce(&mut TestController),
    ) -> Vec<VersionedRecord> {
        let from = self.node.end();
        act(self);
        self.records_from(from)
    }

    /// The records from `from` on.
    pub fn records_from(&self, from: Offset) -> Vec<VersionedRecord> {
        self.node.records_from(from).into_iter().map(|(_, record)| record).collect()
    }

    /// All records.
    pub fn all_records(&self) -> Vec<MetadataRecord> {
        let data = |record: VersionedRecord| record.data;
        self.records_from(Offset::ZERO).into_iter().map(data).collect()
    }
}

/// A topic with these replicas.
pub fn assigned_topic(
    name: &str,
    assignments: &[&[i32]],
    configs: &[(&str, &str)],
) -> CreatableTopic {
    CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: (0..)
            .zip(assignments)
            .map(|(partition_index, replicas)| CreatableReplicaAssignment {
                partition_index,
                broker_ids: replicas.to_vec(),
                ..Default::default()
            })
            .collect(),
        configs: configs.iter().map(|(name, value)| topic_config(name, Some(value))).collect(),
        ..Default::default()
    }
}

/// A topic whose replicas are placed.
pub fn placed_topic(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic { name: name.into(), num_partitions, replication_factor, ..Default::default() }
}

/// A configuration of a new topic.
pub fn topic_config(name: &str, value: Option<&str>) -> CreatableTopicConfig {
    CreatableTopicConfig { name: name.into(), value: value.map(Into::into), ..Default::default() }
}

/// The directory of a broker.
pub fn broker_directory(id: i32) -> Uuid {
    fixed_uuid(0x0d, id as u64)
}

/// An id that is not random.
pub fn fixed_uuid(kind: u8, number: u64) -> Uuid {
    let mut bytes = [kind; 16];
    bytes[8..].copy_from_slice(&number.to_be_bytes());
    Uuid::from_bytes(bytes)
}

/// The nodes with these ids.
pub fn node_list(ids: &[i32]) -> NodeList {
    ids.iter().map(|id| NodeId(*id)).collect()
}

/// An AlterConfigs request that replaces a topic's configuration.
pub fn replace_configs_request(topic: &str, configs: &[(&str, &str)]) -> AlterConfigsRequest {
    use quorate_protocol::messages::alter_configs::{AlterConfigsResource, AlterableConfig};
    let configs = configs.iter().map(|(name, value)| AlterableConfig {
        name: (*name).into(),
        value: Some((*value).into()),
        ..Default::default()
    });
    let resource = AlterConfigsResource {
        resource_type: 2,
        resource_name: topic.into(),
        configs: configs.collect(),
        ..Default::default()
    };
    AlterConfigsRequest { resources: vec![resource], ..Default::default() }
}

/// The context of a request that a broker has forwarded for the user and client id.
pub fn forwarded_context(user: &str, client: Option<&str>) -> RequestContext {
    RequestContext {
        principal: Principal::user(user),
        client_id: client.map(str::to_string),
        is_forwarded: true,
        ..RequestContext::anonymous(0, MonoTime::ZERO)
    }
}
