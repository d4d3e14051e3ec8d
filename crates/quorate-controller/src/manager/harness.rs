//! Runs a user's manager in a unit test, without a node.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use quorate_engine::{CommandError, EngineError, SingleNode};
use quorate_metadata::authorizer::Principal;
use quorate_metadata::balancing::{BrokerMark, MARK_CONFIG, format_labels};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{
    ConfigKind, Features, InvalidRecord, MetadataImage, PartitionId, ProgramLevelError,
};
use quorate_protocol::extensions::{
    BrokerLabels, DiskReport, Extension, ShardLoad, ShardLoads, ShardReport, ShardReports,
    WorkerLabel, WorkerRegistration,
};
use quorate_protocol::messages::alter_partition::{
    BrokerState, RequestPartitionData, RequestTopicData,
};
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    AlterPartitionRequest, BrokerHeartbeatRequest, BrokerRegistrationRequest,
    IncrementalAlterConfigsRequest, Request, Response, UnregisterBrokerRequest,
    UpdateFeaturesRequest,
};
use quorate_types::{NodeId, Offset, Rng};

use super::{Manager, decode_response, encode_request};
use crate::features::feature_upgrade;
use crate::quorum_controller::command::command_api_error;
use crate::{
    ApiError, BalancerStatus, ControllerCommand, ControllerConfig, ControllerTask, Plugins,
    QuorumController,
};

const CLUSTER_ID: &str = "harness";

/// Longer than the virtual time of any test, so that brokers need no heartbeats.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How often the workers act while the balancer runs.
const BALANCER_STEP: Duration = Duration::from_millis(50);

/// How often brokers report their disks while the balancer runs, and the size of those disks.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const DISK_BYTES: i64 = 1 << 40;

/// Kafka's controller with a manager, in memory. Needs the feature `test-util`.
///
/// Records are committed at once, time passes only on request, and brokers stay alive until they
/// are [fenced](Self::fence_broker). Requests and responses are encoded as on the network. For
/// crashes and partitions, use the simulator `quorate-sim`.
///
/// ```
/// use quorate_controller::ApiError;
/// use quorate_controller::manager::{Manager, ManagerHarness, TopicSpec, Tx};
/// use quorate_metadata::Table;
///
/// const SCHEMAS: Table<String, String> = Table::new("schemas");
///
/// struct Search;
///
/// impl Manager for Search {
///     /// The name and the schema of a new collection.
///     type Request = (String, String);
///     type Response = ();
///
///     fn handle(&self, tx: &mut Tx<'_>, (name, schema): Self::Request) -> Result<(), ApiError> {
///         // The request has been retried.
///         if tx.get(SCHEMAS, &name)?.as_ref() == Some(&schema) {
///             return Ok(());
///         }
///
///         // The topic and its schema are committed together, and deleted together.
///         let topic = tx.create_topic(&TopicSpec::new(&name, 8, 3))?;
///         tx.put_for_topic(SCHEMAS, topic, &name, &schema)
///     }
/// }
///
/// let mut cluster = ManagerHarness::new(Search, 3);
/// cluster.call(&("books".to_owned(), "title, author".to_owned()))?;
/// assert_eq!(SCHEMAS.get(cluster.image(), "books")?.unwrap(), "title, author");
/// assert_eq!(cluster.image().topics().by_name("books").unwrap().partition_count(), 8);
/// # Ok::<(), ApiError>(())
/// ```
pub struct ManagerHarness<M> {
    node: SingleNode<QuorumController>,
    principal: Principal,
    /// The features of the brokers and workers that register next.
    features: Vec<Feature>,
    loads: BTreeMap<PartitionId, u64>,
    rng: Rng,
    manager: PhantomData<fn(M)>,
}

impl<M: Manager> ManagerHarness<M> {
    /// A cluster whose brokers 1 to `broker_count` are unfenced.
    pub fn new(manager: M, broker_count: i32) -> ManagerHarness<M> {
        let config = ControllerConfig::new(Plugins::default().with_manager(manager));
        ManagerHarness::with_config(config, broker_count)
    }

    /// Like [`new`](Self::new), with a configuration whose manager is an `M`. The cluster starts at
    /// the highest of its [program levels](Plugins::with_program_levels).
    ///
    /// So that only the test and the manager change the metadata, the harness overrides three
    /// settings: sessions never expire, there are no NoOp records, and leaders are not rebalanced.
    pub fn with_config(config: ControllerConfig, broker_count: i32) -> ManagerHarness<M> {
        let controller = new_controller(config);
        let features = listed_features(controller.config());
        let mut harness = ManagerHarness {
            node: SingleNode::new(controller, 1),
            principal: Principal::anonymous(),
            features,
            loads: BTreeMap::new(),
            rng: Rng::new(2),
            manager: PhantomData,
        };

        for id in 1..=broker_count {
            harness.add_broker(NodeId(id), None, &[]);
        }
        harness
    }

    /// Adds an unfenced broker with this rack and these labels, which the placer sees. To choose
    /// them for all brokers, create the harness with a `broker_count` of 0.
    ///
    /// # Panics
    /// If a broker or worker has that id, or if a label is invalid.
    pub fn add_broker(&mut self, id: NodeId, rack: Option<&str>, labels: &[(&str, &str)]) {
        let name = "PLAINTEXT".to_owned();
        let host = format!("broker-{id}");
        let mut request = self.registration_request(id);
        request.listeners = vec![Listener { name, host, port: 9092, ..Default::default() }];
        request.log_dirs = vec![self.rng.uuid()];
        request.rack = rack.map(str::to_owned);

        if !labels.is_empty() {
            let labels = labels.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
            let labels = Some(format_labels(&BTreeMap::from_iter(labels)));
            BrokerLabels { labels, ..Default::default() }.add_to(&mut request.unknown_tags);
        }
        self.register(request);
    }

    /// Adds an active worker with these labels, which can own shards. Its address is `worker-ID`.
    ///
    /// The worker performs the steps of a handover only in [`run_workers`](Self::run_workers). To
    /// kill it, [fence](Self::fence_broker) it.
    ///
    /// # Panics
    /// If a broker or worker has that id.
    pub fn add_worker(&mut self, id: NodeId, labels: &[(&str, &str)]) {
        let labels = labels.iter().map(|(name, value)| WorkerLabel {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
            ..Default::default()
        });
        let address = format!("worker-{id}");
        let labels = labels.collect();

        let mut request = self.registration_request(id);
        WorkerRegistration { address, labels, ..Default::default() }
            .add_to(&mut request.unknown_tags);
        self.register(request);
    }

    /// Lets the workers prepare, close, open and delete shards until no worker has anything left to
    /// do. Time does not pass, so call [`advance_time`](Self::advance_time) with a second before
    /// and after to run the controller's periodic work, such as deleting a topic. There is one
    /// exception: after the first worker has started, this method lets the second pass in which
    /// unowned shards wait for more workers.
    pub fn run_workers(&mut self) {
        while self.image().topics().leaderless_count() > 0
            && self.node.soft_state().managers.is_waiting_for_workers()
        {
            self.advance_time(BALANCER_STEP);
        }

        loop {
            let end = self.log_end();
            let workers = self.image().workers().filter(|broker| !broker.fenced);
            for id in workers.map(|worker| worker.id).collect::<Vec<_>>() {
                let reports = due_reports(self.image(), id);
                self.send_heartbeat(id, false, reports);
            }

            if self.log_end() == end {
                return;
            }
        }
    }

    /// Lets the unfenced replicas of all pending reassignments catch up, so that their leaders add
    /// them to the ISRs. This completes each reassignment that has a leader and waits for no fenced
    /// broker.
    pub fn complete_moves(&mut self) {
        let image = self.image().clone();
        for (id, partition) in image.topics().reassigning() {
            let leader = partition.leader.and_then(|leader| image.broker(leader));
            let Some(leader) = leader.filter(|leader| leader.holds_replicas()) else {
                continue;
            };

            let brokers = partition.replicas.iter().filter_map(|node| image.broker(*node));
            let isr = brokers.filter(|broker| broker.is_active()).map(|broker| BrokerState {
                broker_id: broker.id.0,
                broker_epoch: broker.epoch.0,
                ..Default::default()
            });
            let partitions = vec![RequestPartitionData {
                partition_index: id.index,
                leader_epoch: partition.leader_epoch.0,
                partition_epoch: partition.partition_epoch.0,
                new_isr_with_epochs: isr.collect(),
                ..Default::default()
            }];
            let request = AlterPartitionRequest {
                broker_id: leader.id.0,
                broker_epoch: leader.epoch.0,
                topics: vec![RequestTopicData {
                    topic_id: id.topic.0,
                    partitions,
                    ..Default::default()
                }],
                ..Default::default()
            };
            self.execute(request).expect("no plugin can fail a change of the ISR");
        }
    }

    /// Lets `time` pass while the balancer plans, and the [workers](Self::run_workers) and the
    /// [new replicas](Self::complete_moves) follow at once. Returns the number of moves that the
    /// balancer has started.
    ///
    /// The balancer plans once a second, and fills a new worker after three seconds, so ten seconds
    /// are enough for most tests. To test your placer through the death of a broker, set
    /// [`ControllerConfig::replace_after`], [fence](Self::fence_broker) the broker, and add that
    /// delay to `time`. All brokers report a large, empty disk.
    pub fn run_balancer(&mut self, time: Duration) -> u64 {
        let started =
            |harness: &Self| harness.balancer_status().started_moves.values().sum::<u64>();
        let before = started(self);
        let end = self.node.now() + time;

        let mut next_reports = self.node.now();
        while self.node.now() < end {
            if self.node.now() >= next_reports {
                next_reports = self.node.now() + REPORT_INTERVAL;
                let running = self.image().data_brokers().filter(|broker| broker.is_active());
                for id in Vec::from_iter(running.map(|broker| broker.id)) {
                    self.send_heartbeat(id, false, Vec::new());
                }
            }
            self.run_workers();
            self.advance_time(BALANCER_STEP.min(end.since(self.node.now())));
            self.complete_moves();
        }
        self.run_workers();
        started(self) - before
    }

    /// Lets the owner of a shard report this average load from now on.
    ///
    /// # Panics
    /// If there is no such topic.
    pub fn set_shard_load(&mut self, topic: &str, shard: i32, load: u64) {
        let found = self.image().topics().by_name(topic);
        let topic = found.unwrap_or_else(|| panic!("there is no topic {topic}")).id();
        self.loads.insert(PartitionId::new(topic, shard), load);
    }

    /// What the balancer has done in this leadership, and what it leaves undone.
    pub fn balancer_status(&self) -> &BalancerStatus {
        self.node.soft_state().balancer.status()
    }

    /// Sends a request to the manager.
    ///
    /// # Errors
    /// The error that a client would get.
    pub fn call(&mut self, request: &M::Request) -> Result<M::Response, ApiError> {
        self.call_as::<M>(request)
    }

    /// Sends a request as a client of another [version](Self::deploy_controller) of the program,
    /// whose manager is an `N`.
    ///
    /// # Errors
    /// The error that a client would get.
    pub fn call_as<N: Manager>(&mut self, request: &N::Request) -> Result<N::Response, ApiError> {
        match self.execute(encode_request::<N>(request, Duration::MAX)?) {
            Ok(Response::CallManager(response)) => decode_response::<N>(response),
            Ok(other) => unreachable!("{other:?} is the response to another request"),
            Err(error) => Err(command_api_error(error, None)),
        }
    }

    /// Sends a request, fails over, and sends the request again, as a program does after a timeout.
    /// Returns the response to the retry. A `ManagerClient` that retries by itself gets that
    /// response only if it equals the first.
    ///
    /// # Errors
    /// If the first request is refused.
    ///
    /// # Panics
    /// If the manager refuses the retry, or changes the metadata again.
    #[track_caller]
    pub fn call_with_retry(&mut self, request: &M::Request) -> Result<M::Response, ApiError> {
        self.call(request)?;
        self.fail_over();

        let end = self.log_end();
        let retried = self.call(request);
        if let Err(error) = &retried {
            panic!("the manager refuses the retry of a request that it has accepted: {error}");
        }
        let written = self.node.records_from(end);
        assert!(written.is_empty(), "the retry of a request has written {written:?}");
        retried
    }

    /// Sends the following requests as this principal.
    pub fn set_principal(&mut self, principal: Principal) {
        self.principal = principal;
    }

    /// Lets time pass, and runs the ticks and the plans of the balancer that become due.
    pub fn advance_time(&mut self, time: Duration) {
        self.node.advance_time(time);
    }

    /// Begins a new leadership. The metadata stays, and the leader state is dropped.
    pub fn fail_over(&mut self) {
        self.node.fail_over();
    }

    /// Fences a broker as if it had failed. Its partitions get other leaders, and its shards other
    /// owners.
    ///
    /// # Panics
    /// If there is no such broker.
    pub fn fence_broker(&mut self, id: NodeId) {
        self.send_heartbeat(id, true, Vec::new());
    }

    /// Marks a broker or worker as `quorate brokers drain` and `demote` do. `None` removes the
    /// mark.
    ///
    /// # Panics
    /// If there is no such broker.
    pub fn mark_broker(&mut self, id: NodeId, mark: Option<BrokerMark>) {
        let value = mark.map(|mark| mark.name().to_owned());
        let resources = vec![AlterConfigsResource {
            resource_type: ConfigKind::BROKER.0,
            resource_name: id.to_string(),
            configs: vec![AlterableConfig::set_or_delete(MARK_CONFIG, value)],
            ..Default::default()
        }];
        let response =
            self.execute(IncrementalAlterConfigsRequest { resources, ..Default::default() });
        assert_eq!(self.image().broker_mark(id), mark, "broker {id} was not marked: {response:?}");
    }

    /// Unfences a broker. The broker does not rejoin the ISRs, since nothing is replicated here.
    ///
    /// # Panics
    /// If there is no such broker.
    pub fn unfence_broker(&mut self, id: NodeId) {
        self.send_heartbeat(id, false, Vec::new());
    }

    /// The committed metadata.
    pub fn image(&self) -> &MetadataImage {
        self.node.state()
    }

    /// The end of the log, which advances only when the metadata changes.
    pub fn log_end(&self) -> Offset {
        self.node.end()
    }

    /// What a controller would have logged: panics and failed ticks.
    pub fn errors(&self) -> &[EngineError<InvalidRecord, ControllerTask>] {
        self.node.errors()
    }

    fn registration_request(&mut self, id: NodeId) -> BrokerRegistrationRequest {
        BrokerRegistrationRequest {
            broker_id: id.0,
            cluster_id: CLUSTER_ID.to_owned(),
            incarnation_id: self.rng.uuid(),
            features: self.features.clone(),
            ..Default::default()
        }
    }

    fn register(&mut self, request: BrokerRegistrationRequest) {
        let id = NodeId(request.broker_id);
        assert!(self.image().broker(id).is_none(), "the id {id} is taken");

        self.execute(request).expect("a registration runs no plugin");
        self.unfence_broker(id);
    }

    fn send_heartbeat(&mut self, id: NodeId, want_fence: bool, reports: Vec<ShardReport>) {
        let broker = self.image().broker(id).unwrap_or_else(|| panic!("there is no broker {id}"));
        let mut heartbeat = BrokerHeartbeatRequest {
            broker_id: id.0,
            broker_epoch: broker.epoch.0,
            current_metadata_offset: self.log_end().0 - 1,
            want_fence,
            ..Default::default()
        };
        if broker.is_worker() {
            ShardReports { reports, ..Default::default() }.add_to(&mut heartbeat.unknown_tags);
            self.due_loads(id).add_to(&mut heartbeat.unknown_tags);
        } else {
            let report = DiskReport {
                total_bytes_without_sizes: DISK_BYTES,
                free_bytes: DISK_BYTES,
                metadata_end: self.log_end().0,
                ..Default::default()
            };
            report.add_to(&mut heartbeat.unknown_tags);
        }
        self.execute(heartbeat).expect("no plugin can fail a heartbeat");
    }

    /// The loads of a worker that the controller lacks.
    fn due_loads(&self, worker: NodeId) -> ShardLoads {
        let known = &self.node.soft_state().managers.loads;
        let due = self.image().topics().leaders_on(worker).filter_map(|(id, _)| {
            let load = self.loads.get(&id)?.saturating_mul(ShardLoad::SCALE).min(i64::MAX as u64);
            let entry = ShardLoad {
                topic_id: id.topic.0,
                index: id.index,
                load: load as i64,
                measurement_count: ShardLoad::MAX_COUNT,
                ..Default::default()
            };
            (known.get(id) != Some(load)).then_some(entry)
        });

        let mut loads: Vec<_> = due.collect();
        let shard_count = i32::try_from(loads.len()).unwrap_or(i32::MAX);
        loads.truncate(ShardLoads::MAX_LOADS);
        ShardLoads { shard_count, loads, ..Default::default() }
    }

    fn execute(&mut self, request: impl Into<Request>) -> Result<Response, CommandError> {
        // Only calls of the manager come from the test's client, so only they can be denied.
        let mut command = ControllerCommand::new(request, self.node.now());
        command.context.is_api_authorized = !matches!(command.request, Request::CallManager(_));
        self.node.execute(command.with_principal(self.principal.clone()))
    }
}

/// Upgrades and rollbacks of your program.
impl<M: Manager> ManagerHarness<M> {
    /// Activates a controller with this configuration, as a failover during a rolling upgrade or
    /// a rollback does. The metadata stays.
    ///
    /// Running workers keep their version, and workers that are [added](Self::add_worker) from now
    /// on run the new version. [`call`](Self::call) remains a client of the first version;
    /// [`call_as`](Self::call_as) acts as a client of any other version.
    ///
    /// # Errors
    /// If that controller would stop, because it does not support the cluster's level. The previous
    /// controller stays active.
    pub fn deploy_controller(&mut self, config: ControllerConfig) -> Result<(), ProgramLevelError> {
        let controller = new_controller(config);
        let config = controller.config();
        config.program_levels().check(self.image(), true)?;

        self.features = listed_features(config);
        self.node.fail_over_to(controller);
        Ok(())
    }

    /// Stops a worker for good, and removes its registration. Its shards get other owners.
    ///
    /// # Panics
    /// If there is no such worker.
    pub fn remove_worker(&mut self, id: NodeId) {
        self.fence_broker(id);

        let request = UnregisterBrokerRequest { broker_id: id.0, ..Default::default() };
        let response = self.execute(request);
        assert!(self.image().broker(id).is_none(), "worker {id} stays registered: {response:?}");
    }

    /// Finalizes a level of the program, as `quorate features finalize` does.
    ///
    /// # Errors
    /// If the controller, a broker or a worker does not support the level, or if the level is lower
    /// than the current level.
    pub fn finalize_program_level(&mut self, level: i16) -> Result<(), ApiError> {
        let feature_updates = vec![feature_upgrade(Features::PROGRAM, level)];
        match self.execute(UpdateFeaturesRequest { feature_updates, ..Default::default() }) {
            Ok(Response::UpdateFeatures(response)) if response.error_code.is_none() => Ok(()),
            Ok(Response::UpdateFeatures(response)) => {
                Err(ApiError::new(response.error_code, response.error_message.unwrap_or_default()))
            }
            Ok(other) => unreachable!("{other:?} is the response to another request"),
            Err(error) => Err(command_api_error(error, None)),
        }
    }
}

fn new_controller(mut config: ControllerConfig) -> QuorumController {
    config.broker_session_timeout = SESSION_TIMEOUT;
    config.max_idle_interval = None;
    config.leader_imbalance_check_interval = None;
    QuorumController::new(CLUSTER_ID, config)
}

/// The features of a broker that runs the same version as this controller.
fn listed_features(config: &ControllerConfig) -> Vec<Feature> {
    config.feature_ranges().iter().map(|(name, range)| Feature::new(name, *range)).collect()
}

/// What a worker reports next if all its steps succeed.
fn due_reports(image: &MetadataImage, worker: NodeId) -> Vec<ShardReport> {
    let reports = image.topics().replicas_on(worker).filter_map(|(id, shard)| {
        let is_owner = shard.leader == Some(worker);
        let (kind, epoch) = match ShardPhase::of(&shard) {
            ShardPhase::Opening { .. } => (ShardReport::OPENED, shard.leader_epoch.0),
            ShardPhase::Preparing { .. } if !is_owner => {
                (ShardReport::PREPARED, shard.partition_epoch.0)
            }
            ShardPhase::Closing { .. } if is_owner && image.is_being_deleted(id.topic) => {
                (ShardReport::DELETED, shard.leader_epoch.0)
            }
            ShardPhase::Closing { .. } if is_owner => (ShardReport::CLOSED, shard.leader_epoch.0),
            _ => return None,
        };
        Some(ShardReport {
            topic_id: id.topic.0,
            index: id.index,
            kind,
            epoch,
            ..Default::default()
        })
    });
    reports.take(ShardReports::MAX_REPORTS).collect()
}

impl<M> fmt::Debug for ManagerHarness<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagerHarness").field("log_end", &self.node.end()).finish_non_exhaustive()
    }
}
