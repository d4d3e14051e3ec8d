//! Brokers, a controller whose records commit at once, and a network that delays and loses
//! messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::SingleNode;
use quorate_metadata::{RegisteredListener, SecurityProtocol};
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_protocol::messages::{CreateTopicsRequest, Request, Response, UnregisterBrokerRequest};
use quorate_types::{BrokerEpoch, IncarnationId, NodeId, Rng, Uuid};

use crate::broker::*;
use crate::lifecycle::ShutdownReason;
use crate::replicas::{AssignedReplica, ReplicaRole};
use crate::testing::{EmptyStorage, broker_directory};

pub(super) const BROKER_IDS: [i32; 3] = [1, 2, 3];

const FETCH_INTERVAL: Duration = Duration::from_millis(250);

fn broker_config(id: i32, incarnation: u8) -> LifecycleConfig {
    let incarnation = IncarnationId(Uuid::from_bytes([incarnation; 16]));
    let mut config = LifecycleConfig::new(NodeId(id), "cluster", incarnation, Vec::new());
    config.listeners = vec![RegisteredListener {
        name: "PLAINTEXT".to_owned(),
        host: "localhost".to_owned(),
        port: 9000,
        security_protocol: SecurityProtocol::PLAINTEXT,
    }];
    config
}

/// A process of a broker. Messages to this process never reach the next process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BrokerProcess {
    id: i32,
    incarnation: u8,
}

/// A message in the network.
enum Message {
    ToController(BrokerProcess, BrokerRequestId, Request),
    /// The replicas of a broker, each of which fetches from its leader.
    Fetch(Vec<AssignedReplica>),
    Response(BrokerProcess, BrokerRequestId, Option<Response>),
    Image(BrokerProcess, Box<MetadataImage>, Offset),
}

pub(super) struct BrokersWithController {
    pub(super) controller: SingleNode<QuorumController>,
    rng: Rng,
    /// On average, one message in this many is lost. 0 disables the loss.
    pub(super) loss_one_in: u64,
    pub(super) brokers: BTreeMap<i32, Broker>,
    storages: BTreeMap<i32, EmptyStorage>,
    /// The brokers whose jobs wait for the test.
    slow_brokers: BTreeSet<i32>,
    next_fetch: MonoTime,
    incarnations: BTreeMap<i32, u8>,
    start_count: u8,
    /// The end of the last image that was sent to all brokers.
    published_end: Offset,
    messages: BTreeMap<(MonoTime, u64), Message>,
    sent_count: u64,
    pub(super) stopped_brokers: BTreeMap<i32, ShutdownReason>,
    pub(super) warnings: Vec<String>,
    /// The storage cannot open the partitions with this index.
    pub(super) damaged_index: Option<i32>,
    /// The number of requests that the controller has received.
    pub(super) request_count: usize,
}

impl BrokersWithController {
    pub(super) fn new(seed: u64, loss: u64) -> BrokersWithController {
        let mut config = ControllerConfig::default();
        config.max_idle_interval = None;
        let mut cluster = BrokersWithController {
            controller: SingleNode::new(QuorumController::new("cluster", config), seed),
            rng: Rng::new(seed),
            loss_one_in: loss,
            brokers: BTreeMap::new(),
            storages: BTreeMap::new(),
            slow_brokers: BTreeSet::new(),
            next_fetch: MonoTime::ZERO,
            incarnations: BTreeMap::new(),
            start_count: 0,
            published_end: Offset::ZERO,
            messages: BTreeMap::new(),
            sent_count: 0,
            stopped_brokers: BTreeMap::new(),
            warnings: Vec::new(),
            damaged_index: None,
            request_count: 0,
        };
        for id in BROKER_IDS {
            cluster.start_broker(id);
        }
        cluster
    }

    pub(super) fn image(&self) -> &MetadataImage {
        self.controller.state()
    }

    /// The epoch of the broker's registration.
    pub(super) fn broker_epoch(&self, id: i32) -> Option<BrokerEpoch> {
        self.image().broker(NodeId(id)).map(|broker| broker.epoch)
    }

    /// Starts a broker whose jobs take no time, and whose followers fetch.
    pub(super) fn start_broker(&mut self, id: i32) {
        self.slow_brokers.remove(&id);
        self.start_process(id, &[broker_directory(id)]);
    }

    /// Starts a broker whose jobs wait for
    /// [`run_storage_jobs`](BrokersWithController::run_storage_jobs), and which does not fetch.
    pub(super) fn start_broker_with_storage(&mut self, id: i32, directories: &[DirectoryId]) {
        self.slow_brokers.insert(id);
        self.start_process(id, directories);
    }

    fn start_process(&mut self, id: i32, directories: &[DirectoryId]) {
        self.start_count += 1;
        self.incarnations.insert(id, self.start_count);

        let directories = directories.iter().map(|id| (*id, "/data".into()));
        let storage = ReplicaStorageConfig::new(directories.collect());
        let config = broker_config(id, self.start_count);
        self.brokers.insert(id, Broker::new(config, MetadataCacheConfig::default(), storage));
        self.storages.insert(id, EmptyStorage::default());

        self.send_input(id, BrokerInput::Start);
        self.send_image_to(id);
    }

    pub(super) fn run_storage_jobs(&mut self, id: i32) {
        self.storages.get_mut(&id).expect("a running broker").damaged_index = self.damaged_index;
        self.run_jobs(id);
        self.send_outputs(id);
    }

    fn run_jobs(&mut self, id: i32) {
        let Some((broker, storage)) = self.brokers.get_mut(&id).zip(self.storages.get_mut(&id))
        else {
            return;
        };
        while let Some(job) = broker.poll_storage_job() {
            broker.on_storage_job_done(self.controller.now(), job.run(storage));
        }
    }

    fn send_fetches(&mut self) {
        for id in BROKER_IDS {
            if self.brokers.contains_key(&id) && !self.slow_brokers.contains(&id) {
                let replicas = self.storages[&id].replicas.values().cloned().collect();
                self.lose_or_send(Message::Fetch(replicas));
            }
        }
    }

    /// Tells the leader of a replica that this follower has caught up.
    fn deliver_fetch(&self, replica: &AssignedReplica) {
        if let ReplicaRole::Follower(leader) = &replica.role
            && self.brokers.contains_key(&leader.id.0)
            && let Some(led) = self.storages[&leader.id.0].replicas.get(&replica.partition)
            && let ReplicaRole::Leader(isr) = &led.role
        {
            // A follower that is rejected fetches again.
            let _ = isr.on_follower_caught_up(
                self.controller.now(),
                leader.follower,
                leader.follower_epoch,
                replica.leader_epoch,
                Offset::ZERO,
            );
        }
    }

    /// Passes an input to a broker and sends its outputs.
    pub(super) fn send_input(&mut self, id: i32, input: BrokerInput) {
        let now = self.controller.now();
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.handle(now, input);
            self.send_outputs(id);
        }
    }

    fn current_process_id(&self, id: i32) -> BrokerProcess {
        let incarnation = self.incarnations.get(&id).copied().unwrap_or(0);
        BrokerProcess { id, incarnation }
    }

    fn send_message(&mut self, message: Message) {
        let delay = Duration::from_micros(200 + self.rng.below(3000));
        self.sent_count += 1;
        let arrival = self.controller.now() + delay;
        self.messages.insert((arrival, self.sent_count), message);
    }

    fn lose_or_send(&mut self, message: Message) {
        if !self.rng.one_in(self.loss_one_in) {
            self.send_message(message);
        }
    }

    /// Sends the current image. Older images that arrive later are ignored.
    pub(super) fn send_image_to(&mut self, id: i32) {
        let image = Box::new(self.image().clone());
        let end = self.controller.end();
        self.send_message(Message::Image(self.current_process_id(id), image, end));
    }

    fn send_outputs(&mut self, id: i32) {
        if !self.slow_brokers.contains(&id) {
            self.run_jobs(id);
        }

        let process = self.current_process_id(id);
        while let Some(output) = self.brokers.get_mut(&id).and_then(Broker::poll) {
            match output {
                BrokerOutput::Send { id: request_id, request } => {
                    self.lose_or_send(Message::ToController(process, request_id, request))
                }
                BrokerOutput::Lifecycle(LifecycleOutput::Stopped(reason)) => {
                    self.stopped_brokers.insert(id, reason);
                }
                BrokerOutput::Warning(text) => self.warnings.push(text),
                BrokerOutput::Lifecycle(_) => {}
            }
        }
    }

    pub(super) fn run_for(&mut self, millis: u64) {
        let until = self.controller.now() + Duration::from_millis(millis);
        for step in 0.. {
            if self.published_end != self.controller.end() {
                self.published_end = self.controller.end();
                BROKER_IDS.into_iter().for_each(|id| self.send_image_to(id));
            }
            let now = self.controller.now();
            assert!(step < 100_000, "endless loop at {now}");
            if self.next_fetch <= now {
                self.next_fetch = now + FETCH_INTERVAL;
                self.send_fetches();
            }

            let message = self.messages.keys().next().map(|(at, _)| *at);
            let deadlines = self.brokers.values().filter_map(Broker::deadline);
            let next = deadlines.chain(message).fold(self.next_fetch, MonoTime::min);
            let next = next.clamp(now, until);
            self.controller.advance_time(next.since(now));
            if next == until {
                break;
            }
            match self.messages.first_entry() {
                Some(first) if first.key().0 <= next => {
                    let message = first.remove();
                    self.deliver(message);
                }
                _ => {}
            }
            for id in BROKER_IDS {
                self.send_input(id, BrokerInput::Tick);
            }
        }
    }

    fn deliver(&mut self, message: Message) {
        let now = self.controller.now();
        match message {
            Message::ToController(process, id, request) => {
                self.request_count += 1;
                let response = self.send_request(request);
                self.lose_or_send(Message::Response(process, id, Some(response)));
            }
            Message::Fetch(replicas) => {
                replicas.iter().for_each(|replica| self.deliver_fetch(replica))
            }
            Message::Response(process, id, response)
                if self.current_process_id(process.id) == process =>
            {
                self.send_input(process.id, BrokerInput::Response { id, response });
            }
            Message::Image(process, image, end)
                if self.current_process_id(process.id) == process =>
            {
                if let Some(broker) = self.brokers.get_mut(&process.id)
                    && end > broker.metadata_cache().end()
                {
                    broker.publish_image(now, *image, end);
                    self.send_outputs(process.id);
                }
            }
            Message::Response(..) | Message::Image(..) => {}
        }
    }

    /// Sends a request to the controller.
    pub(super) fn send_request(&mut self, request: impl Into<Request>) -> Response {
        let operation = request.into();
        let version = operation.key().versions().map_or(0, |range| range.max);
        let context = RequestContext::anonymous(version, self.controller.now());
        let response = self.controller.execute(ControllerCommand { context, request: operation });
        response.expect("the controller is active")
    }

    /// Creates a topic whose partitions have replicas on all brokers.
    pub(super) fn create_topic(&mut self, name: &str, partitions: i32) {
        let assignment = |index: i32| {
            let mut broker_ids = BROKER_IDS.to_vec();
            broker_ids.rotate_left((index % 3) as usize);
            CreatableReplicaAssignment { partition_index: index, broker_ids, ..Default::default() }
        };
        self.send_request(CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: name.to_owned(),
                num_partitions: -1,
                replication_factor: -1,
                assignments: (0..partitions).map(assignment).collect(),
                ..Default::default()
            }],
            ..Default::default()
        });
    }

    pub(super) fn unregister_broker(&mut self, broker_id: i32) {
        self.send_request(UnregisterBrokerRequest { broker_id, ..Default::default() });
    }

    pub(super) fn isr_sizes(&self) -> Vec<usize> {
        let topics = self.image().topics().iter();
        let partitions = topics.flat_map(|topic| topic.partitions().collect::<Vec<_>>());
        partitions.map(|(_, partition)| partition.isr.len()).collect()
    }

    /// Checks that all brokers run, have the roles of the metadata and are in sync.
    pub(super) fn check_converged(&self) {
        for (id, broker) in &self.brokers {
            let state = broker.lifecycle().state();
            assert_eq!(state, BrokerState::Running, "broker {id}");
            assert!(!broker.lifecycle().is_fenced(), "broker {id}");
            assert_eq!(broker.metadata_cache().image(), self.image(), "broker {id}");
            let counts = self.image().topics().broker_counts(NodeId(*id));
            let expected = (counts.leaders, counts.replicas - counts.leaders);
            assert_eq!(broker.replicas().role_counts(), expected, "broker {id}");
        }
        let isr_sizes = self.isr_sizes();
        assert!(isr_sizes.iter().all(|size| *size == 3), "{isr_sizes:?}");
    }
}
