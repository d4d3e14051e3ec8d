//! A broker: it follows the metadata log as an observer, keeps its registration alive, leads and
//! follows replicas or owns shards. It accepts no connections: the driver serves clients with the
//! node's [router](BrokerNode::router).
//!
//! [`Node::drive`] repeats these steps until there is nothing left to do:
//! 1. Let the [`ObserverNode`] load committed batches.
//! 2. Publish its new images, first to the broker's own parts.
//! 3. Send requests to the active controller, and process their responses.

mod forwarder;
mod requests;
pub mod routing;
mod session_timing;

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use quorate_broker::__private::{
    FIRST_WORKER_HEARTBEAT_INTERVAL, LeaseClock, ShardCall, ShardCallResult, WorkerConfig,
};
use quorate_broker::cache::MetadataCacheConfig;
use quorate_broker::clean_shutdown::ClosedReplicas;
use quorate_broker::lifecycle::{LifecycleConfig, LifecycleOutput, ShutdownReason};
use quorate_broker::replicas::{ReplicaStorageConfig, StorageJob, StorageJobResult};
use quorate_broker::{Broker, BrokerInput, BrokerOutput, BrokerRequestId, clean_shutdown};
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{Features, PartitionId};
use quorate_node::connection_pool::ConnIdAllocator;
use quorate_node::disk::DiskJob;
use quorate_node::events::NodeEvent;
use quorate_node::io::{Node, NodeInput, NodeOutput, Now};
use quorate_node::metrics::EventLoopMetrics;
use quorate_node::quorum::{KRAFT_VERSIONS, Quorum, QuorumConfig};
use quorate_raft::{PersistentState, PersistentStateError};
use quorate_types::{ErrorCode, MonoTime, Rng};

use self::forwarder::{OutboundChannel, RequestForwarder, RequestOrigin};
use self::requests::BrokerClients;
use self::session_timing::{fit_to_heartbeat_interval, heartbeat_timeout};
use crate::events::KafkaEvent;
use crate::metrics::KafkaMetrics;
use crate::observer::ObserverNode;

/// The configuration of a broker node.
#[derive(Debug, Clone)]
pub struct BrokerNodeConfig {
    /// Raft as an observer, and its peers.
    pub quorum: QuorumConfig,
    /// The broker's identity. Its first listener is for clients and other brokers.
    pub lifecycle: LifecycleConfig,
    /// The configuration of the metadata cache.
    pub cache: MetadataCacheConfig,
    /// The broker's settings by name: the defaults of topic configurations.
    pub static_configs: BTreeMap<String, String>,
}

/// A broker node. It does no I/O itself.
pub struct BrokerNode {
    conn_ids: ConnIdAllocator,
    observer: ObserverNode,
    broker: Broker,
    clients: BrokerClients,
    forwarder: RequestForwarder,
    registration_error: Option<ErrorCode>,
    is_stopping: bool,
    has_shutdown_timed_out: bool,
    events: VecDeque<KafkaEvent>,
    outputs: VecDeque<NodeOutput>,
}

impl BrokerNode {
    /// Creates a broker from its recovered state. `kraft.version` is added to
    /// `config.lifecycle.features`.
    ///
    /// The driver has a [`ReplicaStorage`](quorate_broker::replicas::ReplicaStorage).
    /// It runs the [jobs](BrokerNode::poll_storage_job), and sets a [waker](BrokerNode::set_waker).
    ///
    /// # Errors
    /// If the recovered state does not allow this node to take part safely.
    pub fn new(
        config: BrokerNodeConfig,
        storage: ReplicaStorageConfig,
        recovered: PersistentState,
        rng: Rng,
        now: Now,
    ) -> Result<BrokerNode, PersistentStateError> {
        let new_broker = |lifecycle, cache| Broker::new(lifecycle, cache, storage);
        BrokerNode::create(config, new_broker, recovered, rng, now)
    }

    /// Creates the node of a worker, whose driver has a
    /// `ShardRunner`. The driver runs its
    /// [calls](BrokerNode::poll_shard_call), and sets a [waker](BrokerNode::set_waker).
    ///
    /// # Errors
    /// If the recovered state does not allow this node to take part safely.
    pub fn for_worker(
        mut config: BrokerNodeConfig,
        worker: WorkerConfig,
        clock: LeaseClock,
        recovered: PersistentState,
        rng: Rng,
        now: Now,
    ) -> Result<BrokerNode, PersistentStateError> {
        config.lifecycle.heartbeat_interval = FIRST_WORKER_HEARTBEAT_INTERVAL;
        // The topics that its clients create automatically can only be shards.
        config.static_configs.insert(SINGLE_OWNER_CONFIG.to_owned(), "true".to_owned());

        let new_broker = |lifecycle, cache| Broker::for_worker(lifecycle, cache, worker, clock);
        let mut node = BrokerNode::create(config, new_broker, recovered, rng, now)?;

        // A worker keeps its log only in memory, so no recovery can use the blanked records.
        node.observer.accept_redaction();
        Ok(node)
    }

    fn create(
        mut config: BrokerNodeConfig,
        new_broker: impl FnOnce(LifecycleConfig, MetadataCacheConfig) -> Broker,
        recovered: PersistentState,
        mut rng: Rng,
        now: Now,
    ) -> Result<BrokerNode, PersistentStateError> {
        let mut lifecycle = config.lifecycle;
        lifecycle.features.insert("kraft.version".to_owned(), KRAFT_VERSIONS);
        let node = lifecycle.node_id;

        // Until an image shows a manager, the registration has the bytes of a stock broker's.
        lifecycle.features.remove(Features::TABLES);

        fit_to_heartbeat_interval(&mut config.quorum.raft, lifecycle.heartbeat_interval);
        let conn_ids = ConnIdAllocator::default();
        let forwarder = RequestForwarder::new(node, &config.quorum.cluster_id, &conn_ids);
        let mut observer = ObserverNode::with_conn_ids(
            config.quorum,
            recovered,
            rng.fork(),
            now,
            conn_ids.clone(),
        )?;

        // A worker fetches without a replica id. The controller still has to know its connection to
        // notice a crash.
        observer.quorum.set_client_node(node);
        observer.set_program_levels(lifecycle.program_levels);
        observer.removed_topics = Some(Vec::new());

        let mut broker = new_broker(lifecycle, config.cache);
        broker.handle(now.mono, BrokerInput::Start);
        let clients = BrokerClients::new(&broker, config.static_configs);

        Ok(BrokerNode {
            conn_ids,
            observer,
            broker,
            clients,
            forwarder,
            registration_error: None,
            is_stopping: false,
            has_shutdown_timed_out: false,
            events: VecDeque::new(),
            outputs: VecDeque::new(),
        })
    }

    /// See [`Broker::restore_known_topics`]. Call it before the first round.
    pub fn restore_known_topics(&mut self, file: &[u8]) {
        self.broker.restore_known_topics(file);
    }

    /// The quorum, for inspection.
    pub fn quorum(&self) -> &Quorum {
        self.observer.quorum()
    }

    /// The source of the node's connection ids. A driver that opens connections on the same network
    /// must use it too.
    pub fn conn_ids(&self) -> &ConnIdAllocator {
        &self.conn_ids
    }

    /// The broker's own parts, for inspection.
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Sets the waker with which the storage's threads request a call of [`drive`](Node::drive).
    pub fn set_waker(&mut self, waker: Waker) {
        self.broker.set_waker(waker);
    }

    /// The next job for the storage, unless one is running. Call this method after
    /// [`drive`](Node::drive), and run the job on another thread.
    pub fn poll_storage_job(&mut self) -> Option<StorageJob> {
        self.broker.poll_storage_job()
    }

    /// The storage has done its job. Call [`drive`](Node::drive) afterwards.
    pub fn on_storage_job_done(&mut self, now: Now, result: StorageJobResult) {
        self.broker.on_storage_job_done(now.mono, result);
    }

    /// The next call to make on the worker's shard owner. After [`drive`](Node::drive), poll until
    /// no call is left, and run the calls concurrently.
    pub fn poll_shard_call(&mut self, now: Now) -> Option<ShardCall> {
        self.broker.poll_shard_call(now.mono)
    }

    /// A call has ended. Call [`drive`](Node::drive) afterwards.
    pub fn on_shard_call_done(&mut self, result: ShardCallResult) {
        self.broker.on_shard_call_done(result);
    }

    /// See [`BrokerInput::WantFence`]. Call [`drive`](Node::drive) afterwards.
    pub fn set_want_fence(&mut self, now: Now, is_wanted: bool) {
        self.broker.handle(now.mono, BrokerInput::WantFence(is_wanted));
    }

    /// Sets the measured loads of a worker's shards.
    pub fn on_shard_loads(&mut self, loads: BTreeMap<PartitionId, u64>) {
        self.broker.on_shard_loads(loads);
    }

    /// The error of the last registration that was reported as rejected, until a registration
    /// succeeds.
    pub fn registration_error(&self) -> Option<ErrorCode> {
        self.registration_error
    }

    /// Whether the broker has stopped without the controller, which has not responded in time.
    pub fn has_shutdown_timed_out(&self) -> bool {
        self.has_shutdown_timed_out
    }

    fn push_event(&mut self, event: NodeEvent) {
        self.events.push_back(event.into());
    }

    /// Loads committed batches and publishes new images. Returns whether there was anything new.
    fn run_observer(&mut self, now: Now) -> bool {
        self.observer.process_quorum(now);
        for topic in self.observer.removed_topics.iter_mut().flat_map(|topics| topics.drain(..)) {
            self.broker.on_topic_removed(topic);
        }

        let mut any = false;
        while let Some(event) = self.observer.poll_event() {
            any = true;
            if let KafkaEvent::Published(new) = &event {
                if let Some(point) = self.observer.quorum().recoveries().last() {
                    self.broker.set_last_recovery(point.start.offset);
                }
                self.broker.set_log_history(self.observer.quorum().history(), new.end);
                self.broker.publish_image(now.mono, new.image.clone(), new.end);
            }
            self.events.push_back(event);
        }
        while let Some(output) = self.observer.poll() {
            any = true;
            self.is_stopping |= matches!(output, NodeOutput::Stopped { .. });
            self.outputs.push_back(output);
        }
        any
    }

    /// Executes the outputs of the broker's parts. Returns whether there were any.
    fn process_broker_outputs(&mut self, now: Now) -> bool {
        let mut any = false;
        while let Some(output) = self.broker.poll() {
            any = true;
            match output {
                BrokerOutput::Send { id, request } => {
                    let channel = match id {
                        BrokerRequestId::Lifecycle(_) => OutboundChannel::Lifecycle,
                        BrokerRequestId::Isr(_) | BrokerRequestId::Directories(_) => {
                            OutboundChannel::PartitionUpdates
                        }
                    };
                    let mut timeout = id.timeout();
                    if channel == OutboundChannel::Lifecycle && self.broker.is_worker() {
                        timeout = self.broker.lifecycle().request_timeout();
                        self.forwarder.heartbeat_timeout = timeout;
                    } else if channel == OutboundChannel::Lifecycle {
                        let interval = self.broker.lifecycle().heartbeat_interval();
                        self.forwarder.heartbeat_timeout = heartbeat_timeout(interval);
                    }
                    let origin = RequestOrigin::Broker(id);
                    let timeout = Some(timeout);
                    self.forwarder.send_request(now.mono, channel, request, origin, timeout);
                }
                BrokerOutput::Lifecycle(output) => self.process_lifecycle_output(now, output),
                BrokerOutput::Warning(text) => self.push_event(NodeEvent::Warning(text)),
            }
        }
        any
    }

    fn process_lifecycle_output(&mut self, now: Now, output: LifecycleOutput) {
        match output {
            LifecycleOutput::Registered { .. } => self.registration_error = None,
            LifecycleOutput::RegistrationRejected(error) => {
                self.registration_error = Some(error);
                let mut text = format!(
                    "the controller rejected the registration with {error}; this node retries"
                );
                if error == ErrorCode::ClusterAuthorizationFailed {
                    let role = if self.broker.is_worker() { "worker" } else { "broker" };
                    text += &format!(
                        ". It needs Write on the topic quorate:{role}:ID with its own id, or ClusterAction, which \
                         a Kafka listener always needs; the audit log of the active controller names what is missing"
                    );
                } else if error == ErrorCode::PolicyViolation {
                    text += ". It advertises a listener beyond loopback, so the controllers need an authorizer \
                             (authorizer.class.name) that admits no anonymous client, or quorate.open.access=true";
                } else if error == ErrorCode::UnsupportedVersion && self.broker.is_worker() {
                    text += ". A worker needs a manager or quorate.shards.enable on all controllers, and a cluster \
                             without Kafka's own nodes, at a level that its program supports";
                } else {
                    text += ". The log of the active controller gives the reason";
                }
                self.push_event(NodeEvent::Warning(text));
            }
            LifecycleOutput::Stopped(reason) => {
                // As in Kafka, a stop is clean if the records are durable, also if no controller
                // has granted it.
                if let Some(epoch) = self.broker.clean_shutdown_epoch() {
                    for (name, content) in [
                        (ClosedReplicas::FILE_NAME, self.broker.closed_replicas().encode(epoch)),
                        (clean_shutdown::FILE_NAME, clean_shutdown::encode_broker_epoch(epoch)),
                    ] {
                        let job = DiskJob::WriteOnClose { name, content: content.into() };
                        self.outputs.push_back(NodeOutput::Disk(job));
                    }
                }

                if !self.is_stopping {
                    let mut text = format!("this node shuts down on its own: {reason:?}");
                    if reason == ShutdownReason::SeveralDirectoriesUnsupported {
                        text += "; several log.dirs need metadata.version 3.7-IV2, so upgrade that \
                                 version, or give a new broker only one directory";
                    }
                    self.push_event(NodeEvent::Warning(text));
                } else if reason == ShutdownReason::ControlledShutdownTimedOut {
                    self.has_shutdown_timed_out = true;
                    let text = "the controller did not grant the shutdown in time";
                    self.push_event(NodeEvent::Warning(text.to_owned()));
                }

                self.observer.handle(now, NodeInput::Shutdown);
            }
            _ => {}
        }
    }

    /// Sends due requests and processes finished ones. Returns whether there were any.
    fn run_forwarder(&mut self, now: Now) -> bool {
        let controller = self.quorum().leader_address().map(|(_, address)| address);
        if let Some(address) = &controller
            && self.forwarder.on_leader_known(now.mono, self.quorum().raft().epoch(), address)
        {
            self.broker.handle(now.mono, BrokerInput::ControllerChanged);
            self.process_broker_outputs(now);
        }

        let ended = self.forwarder.process_requests(now.mono, controller.as_ref());
        let any = !ended.is_empty();
        for (origin, result) in ended {
            self.on_request_ended(now, origin, result);
        }
        any
    }
}

impl Node for BrokerNode {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        match input {
            NodeInput::Shutdown => {
                self.is_stopping = true;
                self.broker.handle(now.mono, BrokerInput::BeginControlledShutdown);
            }
            input => match self.forwarder.pool_of_input(&input) {
                Some(pool) => pool.handle(now.mono, input),
                None => self.observer.handle(now, input),
            },
        }
    }

    fn drive(&mut self, now: Now) {
        self.observer.tick(now);
        self.broker.set_wall_time(now.mono, now.wall);
        self.broker.set_metadata_delay(self.quorum().disk_delay(now.mono));
        self.broker.set_catching_up(self.quorum().is_catching_up(now.mono));
        if self.broker.deadline().is_some_and(|deadline| deadline <= now.mono) {
            self.broker.handle(now.mono, BrokerInput::Tick);
        }
        loop {
            let mut any = self.run_observer(now);
            any |= self.process_broker_outputs(now);
            any |= self.run_forwarder(now);
            if !any {
                break;
            }
        }
        self.update_router();
        self.report_denials(now.mono);
        self.forwarder.drain_outputs(&mut self.outputs);
    }

    fn poll_event(&mut self) -> Option<KafkaEvent> {
        self.events.pop_front()
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        [self.observer.deadline(), self.broker.deadline(), self.forwarder.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<KafkaMetrics> {
        self.observer.metrics(now, event_loop)
    }
}
