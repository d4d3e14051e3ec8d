//! A cluster of nodes with in-memory disks and a network without faults.
//!
//! Time is virtual: a frame takes [`FRAME_DELAY`] and a round of a disk [`SYNC_DELAY`]. The test is
//! a client like any other: [`TestCluster::connect`], [`TestCluster::send_request`],
//! [`TestCluster::receive`].
#![allow(dead_code, reason = "each test target uses a part")]

mod client;
mod machine;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_controller::features::default_feature_levels;
use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_metadata::{MetadataImage, MetadataVersion};
use quorate_node::disk::DiskDone;
use quorate_node::events::NodeEvent;
use quorate_node::io::{AcceptedPeer, Address, ConnId, NodeInput, NodeOutput, Now};
use quorate_protocol::messages::ApiKey;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{FormatSpec, format};
use quorate_types::{
    DirectoryId, Endpoint, MonoTime, NodeId, Rng, VersionRange, Voter, VoterSet, WallTime,
};

#[allow(unused_imports, reason = "not every test target has a client")]
pub use self::client::*;
pub use self::machine::Machine;

pub const CLUSTER: &str = "a-cluster";
pub const PORT: u16 = 9092;
/// The log directory of every machine.
pub const METADATA_LOG_DIR: &str = "/data";
pub const FRAME_DELAY: Duration = Duration::from_micros(200);
pub const SYNC_DELAY: Duration = Duration::from_millis(1);

/// The id of the test itself on the network.
const TEST_CLIENT: NodeId = NodeId(0);

/// An output of a machine.
#[derive(Debug)]
pub enum Action {
    Publish(Box<PublishedMetadata>),
    Send(ConnId),
    Throttle(ConnId, Duration),
    Stop,
}

enum Event {
    Input(NodeInput),
    DiskRound,
}

/// A cluster of nodes in one thread with virtual time.
pub struct TestCluster {
    pub now: MonoTime,
    pub machines: BTreeMap<NodeId, Machine>,
    /// The outputs of all machines.
    pub actions: Vec<(NodeId, Action)>,
    /// The requests that machines sent, if the test records them.
    pub sent_requests: Option<Vec<(NodeId, Bytes)>>,
    /// The recorded requests with a response, and that response.
    pub exchanges: Vec<(Bytes, Bytes)>,
    /// The requests of machines that are dropped.
    pub dropped_api: Option<ApiKey>,
    /// Whether nodes may report panics and invalid records.
    pub allows_faults: bool,
    /// The requests without a response on each connection.
    pending_requests: BTreeMap<(NodeId, ConnId), VecDeque<Bytes>>,
    rng: Rng,
    addresses: BTreeMap<Address, NodeId>,
    queue: BTreeMap<(MonoTime, u64), (NodeId, u64, Event)>,
    last_event: u64,
    peers: BTreeMap<(NodeId, ConnId), (NodeId, ConnId)>,
    last_conn: u64,
    inbox: BTreeMap<ConnId, VecDeque<Bytes>>,
    last_correlation_id: i32,
}

pub fn controller(n: i32) -> NodeId {
    NodeId(n)
}

pub fn broker(n: i32) -> NodeId {
    NodeId(10 + n)
}

pub fn address(id: NodeId) -> Address {
    Address::new(format!("m{id}"), PORT)
}

pub fn endpoint(id: NodeId, listener: &str) -> Endpoint {
    Endpoint { name: listener.to_owned(), host: address(id).host, port: PORT }
}

impl TestCluster {
    /// A cluster without machines.
    pub fn empty() -> TestCluster {
        TestCluster {
            now: MonoTime(1_000_000),
            machines: BTreeMap::new(),
            actions: Vec::new(),
            sent_requests: None,
            exchanges: Vec::new(),
            dropped_api: None,
            allows_faults: false,
            pending_requests: BTreeMap::new(),
            rng: Rng::new(42),
            addresses: BTreeMap::new(),
            queue: BTreeMap::new(),
            last_event: 0,
            peers: BTreeMap::new(),
            last_conn: 0,
            inbox: BTreeMap::new(),
            last_correlation_id: 0,
        }
    }

    /// Controllers 1, 2, … as the voters of a dynamic quorum, and brokers 11, 12, …; all running.
    pub fn new(controllers: i32, brokers: i32) -> TestCluster {
        let mut cluster = TestCluster::empty();
        let ids = |count: i32, id: fn(i32) -> NodeId| (1..=count).map(id).collect::<Vec<_>>();
        let (controllers, brokers) = (ids(controllers, controller), ids(brokers, broker));
        let directories: BTreeMap<NodeId, DirectoryId> = controllers
            .iter()
            .chain(&brokers)
            .map(|id| (*id, DirectoryId(cluster.rng.uuid())))
            .collect();
        let voters: VoterSet = controllers
            .iter()
            .map(|id| {
                let voter = Voter {
                    directory: Some(directories[id]),
                    endpoints: vec![endpoint(*id, "CONTROLLER")],
                    kraft_versions: VersionRange { min: 0, max: 1 },
                };
                (*id, voter)
            })
            .collect();
        for (&id, &directory) in &directories {
            let initial_voters = controllers.contains(&id).then(|| voters.clone());
            let disk = MemVfs::new();
            format_disk(&disk, id, directory, initial_voters);
            cluster.add_machine(id, disk, controllers.contains(&id));
        }
        let bootstrap: Vec<Address> = controllers.iter().map(|id| address(*id)).collect();
        for id in controllers.into_iter().chain(brokers) {
            cluster.machine(id).bootstrap_servers.clone_from(&bootstrap);
            cluster.start(id);
        }
        cluster
    }

    /// A running cluster and its active controller.
    pub fn running(controllers: i32, brokers: i32) -> (TestCluster, NodeId) {
        let mut cluster = TestCluster::new(controllers, brokers);
        let active = cluster.wait_until_ready();
        (cluster, active)
    }

    /// The same cluster with another random seed.
    pub fn empty_with_seed(seed: u64) -> TestCluster {
        TestCluster { rng: Rng::new(seed), ..TestCluster::empty() }
    }

    /// Adds a machine with that disk without starting it.
    pub fn add_machine(&mut self, id: NodeId, disk: MemVfs, is_controller: bool) {
        self.addresses.insert(address(id), id);
        self.machines.insert(id, Machine::new(id, disk, is_controller));
    }

    /// Changes the address of a stopped machine.
    pub fn set_address(&mut self, id: NodeId, address: Address) {
        self.add_address(id, address.clone());
        self.machine(id).address = address;
    }

    /// Adds another host name of a machine.
    pub fn add_address(&mut self, id: NodeId, address: Address) {
        self.addresses.insert(address, id);
    }

    pub fn machine(&mut self, id: NodeId) -> &mut Machine {
        self.machines.get_mut(&id).unwrap()
    }

    /// Starts the process of a machine.
    pub fn start(&mut self, id: NodeId) {
        self.try_start(id).unwrap();
    }

    /// The same, with an error if it does not start.
    pub fn try_start(&mut self, id: NodeId) -> Result<(), String> {
        let now = self.clock();
        let mut rng = self.rng.fork();
        self.machine(id).start(&mut rng, now)?;
        self.drive(id);
        Ok(())
    }

    /// Kills the process of a machine. Its files stay as they are.
    pub fn kill(&mut self, id: NodeId) {
        self.machine(id).end_process();
        self.cut_connections(id);
    }

    /// Ends the process of a machine without closing its connections. Frames on them are lost.
    pub fn lose_power(&mut self, id: NodeId) {
        self.machine(id).end_process();
        self.peers.retain(|(from, _), (to, _)| *from != id && *to != id);
    }

    /// Shuts down the process of a machine.
    pub fn stop(&mut self, id: NodeId) {
        let incarnation = self.machine(id).incarnation;
        self.process_event(id, incarnation, Event::Input(NodeInput::Shutdown));
    }

    /// The duration of the shutdown of a machine.
    pub fn measure_shutdown(&mut self, id: NodeId) -> Duration {
        let start = self.now;
        self.stop(id);
        let within = Duration::from_secs(60);
        let stopped = self.run_until(within, |cluster| cluster.machines[&id].exit_status.is_some());
        assert!(stopped, "{id} does not stop");
        assert_eq!(self.machine(id).fault(), None);
        self.now.since(start)
    }

    /// Waits until a controller is active and all running brokers are unfenced.
    pub fn wait_until_ready(&mut self) -> NodeId {
        let settled = self.run_until(Duration::from_secs(30), |cluster| {
            let Some(image) = cluster.active_controller().and_then(|id| cluster.image(id)) else {
                return false;
            };
            let brokers = cluster.machines.values().filter(|machine| !machine.is_controller);
            let mut running = brokers.filter(|machine| machine.is_running());
            running.all(|machine| {
                let known = |image: &MetadataImage| {
                    image.broker(machine.id).is_some_and(|broker| !broker.fenced)
                };
                known(image) && cluster.image(machine.id).is_some_and(known)
            })
        });
        assert!(settled, "the cluster did not start");
        self.active_controller().unwrap()
    }

    /// The active controller.
    pub fn active_controller(&self) -> Option<NodeId> {
        let machine = self.machines.values().find(|machine| machine.is_active())?;
        Some(machine.id)
    }

    /// The metadata that a machine has published.
    pub fn image(&self, id: NodeId) -> Option<&MetadataImage> {
        let published = self.machines[&id].published.as_ref()?;
        Some(&published.image)
    }

    pub fn has_topic(&self, id: NodeId, topic: &str) -> bool {
        self.image(id).is_some_and(|image| image.topics().by_name(topic).is_some())
    }

    /// Advances the time.
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Advances the time until a condition holds. Returns whether it does within that time.
    pub fn run_until(&mut self, within: Duration, holds: impl Fn(&TestCluster) -> bool) -> bool {
        let until = self.now + within;
        loop {
            if holds(self) {
                return true;
            }
            let next_event = self.queue.keys().next().map(|(at, _)| *at);
            let deadline = self.machines.values().filter_map(Machine::deadline).min();
            let next = [next_event, deadline].into_iter().flatten().min();
            match next {
                Some(at) if at <= until => self.step(at),
                _ => {
                    self.now = until;
                    return holds(self);
                }
            }
        }
    }

    /// The current metrics of a node.
    pub fn metrics(&self, id: NodeId) -> KafkaMetrics {
        self.machines[&id].metrics(self.clock())
    }

    /// Makes the disk of a machine hang or continue.
    pub fn set_disk_hung(&mut self, id: NodeId, hung: bool) {
        let machine = self.machine(id);
        machine.is_disk_hung = hung;
        let incarnation = machine.incarnation;
        if machine.take_overdue_round() {
            self.schedule(Duration::ZERO, id, incarnation, Event::DiskRound);
        }
    }

    fn clock(&self) -> Now {
        Now { mono: self.now, wall: WallTime(1_700_000_000_000 + self.now.0 as i64 / 1000) }
    }

    fn step(&mut self, at: MonoTime) {
        self.now = self.now.max(at);
        let due = |cluster: &TestCluster| {
            cluster.queue.keys().next().is_some_and(|(at, _)| *at <= cluster.now)
        };
        if due(self) {
            if let Some((_, (id, incarnation, event))) = self.queue.pop_first() {
                self.process_event(id, incarnation, event);
            }
            return;
        }
        // A deadline that is not met by driving must not stop the clock.
        let now = self.now;
        let late = |machine: &Machine| machine.deadline().is_some_and(|at| at <= now);
        let late: Vec<NodeId> =
            self.machines.iter().filter(|(_, machine)| late(machine)).map(|(id, _)| *id).collect();
        late.into_iter().for_each(|id| self.drive(id));
        self.now = self.now + Duration::from_micros(1);
    }

    fn process_event(&mut self, id: NodeId, incarnation: u64, event: Event) {
        if id == TEST_CLIENT {
            match event {
                Event::Input(NodeInput::Frame { conn, frame }) => {
                    self.inbox.entry(conn).or_default().push_back(frame);
                }
                Event::Input(NodeInput::Closed { conn }) => {
                    self.peers.remove(&(TEST_CLIENT, conn));
                }
                _ => {}
            }
            return;
        }
        let now = self.clock();
        let machine = self.machine(id);
        if machine.incarnation != incarnation || !machine.is_running() {
            return;
        }
        match event {
            Event::Input(input) => machine.handle(now, input),
            Event::DiskRound => {
                let done: Vec<DiskDone> = machine.finish_disk_round();
                done.into_iter().for_each(|done| machine.handle(now, NodeInput::Disk(done)));
                self.start_disk_round(id);
            }
        }
        self.drive(id);
    }

    fn drive(&mut self, id: NodeId) {
        let now = self.clock();
        self.machine(id).drive(now);
        while let Some(event) = self.machine(id).poll_event() {
            self.record_event(id, event);
        }
        while let Some(output) = self.machine(id).poll() {
            self.process_output(id, output);
        }
    }

    fn record_event(&mut self, id: NodeId, event: KafkaEvent) {
        let is_fault = matches!(event, KafkaEvent::Node(NodeEvent::Fault(_)));
        assert!(self.allows_faults || !is_fault, "{id}: {event}");
        if let KafkaEvent::Published(published) = &event {
            self.actions.push((id, Action::Publish(published.clone())));
            self.machine(id).published = Some(PublishedMetadata::clone(published));
        }
        self.machine(id).events.push(event);
    }

    fn process_output(&mut self, id: NodeId, output: NodeOutput) {
        let incarnation = self.machine(id).incarnation;
        match output {
            NodeOutput::Connect { conn, to } => self.open_connection(id, incarnation, conn, &to),
            NodeOutput::Send { conn, frame } => {
                self.actions.push((id, Action::Send(conn)));
                self.record_frame(id, conn, &frame);
                if self.is_dropped(conn, &frame) {
                    return;
                }
                self.deliver(id, conn, |conn| NodeInput::Frame { conn, frame });
            }
            // Names below `.invalid` never have an address (RFC 2606).
            NodeOutput::Resolve { lookup, mut hosts } => {
                hosts.retain(|host| !host.ends_with(".invalid") && !host.contains(' '));
                let resolved = Event::Input(NodeInput::Resolved { lookup, hosts });
                self.schedule(FRAME_DELAY, id, incarnation, resolved);
            }
            NodeOutput::Authenticated { .. } => {}
            NodeOutput::Throttle { conn, duration } => {
                self.actions.push((id, Action::Throttle(conn, duration)))
            }
            NodeOutput::Close { conn } => {
                self.deliver(id, conn, |conn| NodeInput::Closed { conn });
                self.peers.remove(&(id, conn));
                let closed = Event::Input(NodeInput::Closed { conn });
                self.schedule(FRAME_DELAY, id, incarnation, closed);
            }
            NodeOutput::Disk(job) => {
                self.machine(id).jobs.push(job);
                self.start_disk_round(id);
            }
            NodeOutput::Stopped { fault } => {
                self.actions.push((id, Action::Stop));
                self.machine(id).end_process();
                self.machine(id).exit_status = Some(fault);
                self.cut_connections(id);
            }
        }
    }

    /// Whether a request is dropped.
    fn is_dropped(&self, conn: ConnId, frame: &Bytes) -> bool {
        let is_request = matches!(conn, ConnId::Outbound(_));
        let api = frame.first_chunk().map(|key| i16::from_be_bytes(*key));
        is_request && self.dropped_api.is_some_and(|dropped_api| api == Some(dropped_api.code()))
    }

    /// Records the frames of a machine.
    fn record_frame(&mut self, id: NodeId, conn: ConnId, frame: &Bytes) {
        let Some(sent_requests) = &mut self.sent_requests else {
            return;
        };
        if let ConnId::Outbound(_) = conn {
            sent_requests.push((id, frame.clone()));
            let received = self.pending_requests.entry((id, conn)).or_default();
            received.push_back(frame.clone());
            return;
        }
        let received = self.peers.get(&(id, conn));
        let received = received.and_then(|client| self.pending_requests.get_mut(client));
        if let Some(request) = received.and_then(VecDeque::pop_front) {
            self.exchanges.push((request, frame.clone()));
        }
    }

    fn start_disk_round(&mut self, id: NodeId) {
        let machine = self.machine(id);
        let incarnation = machine.incarnation;
        if machine.start_disk_round() {
            self.schedule(SYNC_DELAY, id, incarnation, Event::DiskRound);
        }
    }

    fn open_connection(&mut self, from: NodeId, incarnation: u64, conn: ConnId, to: &Address) {
        self.pending_requests.remove(&(from, conn));
        let target = self.addresses.get(to).copied();
        let listening = target.filter(|id| self.machines[id].is_running());
        let outcome = match listening {
            Some(id) => {
                self.last_conn += 1;
                let accepted = ConnId::Accepted(self.last_conn);
                self.peers.insert((from, conn), (id, accepted));
                self.peers.insert((id, accepted), (from, conn));
                let incarnation = self.machine(id).incarnation;
                let input = NodeInput::Accepted {
                    conn: accepted,
                    peer: AcceptedPeer::with_address(vec![127, 0, 0, 1]),
                };
                self.schedule(FRAME_DELAY, id, incarnation, Event::Input(input));
                NodeInput::Connected { conn }
            }
            None => NodeInput::ConnectFailed { conn, refused: true },
        };
        self.schedule(FRAME_DELAY, from, incarnation, Event::Input(outcome));
    }

    /// Passes an input to the other end of a connection.
    fn deliver(&mut self, from: NodeId, conn: ConnId, input: impl FnOnce(ConnId) -> NodeInput) {
        let Some(&(to, conn)) = self.peers.get(&(from, conn)) else {
            return;
        };
        let incarnation = self.machines.get(&to).map_or(0, |machine| machine.incarnation);
        self.schedule(FRAME_DELAY, to, incarnation, Event::Input(input(conn)));
    }

    fn cut_connections(&mut self, id: NodeId) {
        let peers = std::mem::take(&mut self.peers);
        let (own, others) = peers.into_iter().partition(|((node, _), _)| *node == id);
        self.peers = others;
        let own: BTreeMap<(NodeId, ConnId), (NodeId, ConnId)> = own;
        for (to, conn) in own.into_values() {
            let incarnation = self.machines.get(&to).map_or(0, |machine| machine.incarnation);
            let closed = Event::Input(NodeInput::Closed { conn });
            self.schedule(FRAME_DELAY, to, incarnation, closed);
        }
    }

    fn schedule(&mut self, after: Duration, id: NodeId, incarnation: u64, event: Event) {
        self.last_event += 1;
        self.queue.insert((self.now + after, self.last_event), (id, incarnation, event));
    }
}

/// Formats a disk as `kafka-storage format` would.
pub fn format_disk(
    disk: &MemVfs,
    node: NodeId,
    directory: DirectoryId,
    initial_voters: Option<VoterSet>,
) {
    format_disk_of(CLUSTER, disk, node, directory, initial_voters);
}

/// The same for a node of that cluster.
pub fn format_disk_of(
    cluster_id: &str,
    disk: &MemVfs,
    node: NodeId,
    directory: DirectoryId,
    initial_voters: Option<VoterSet>,
) {
    let levels = default_feature_levels(MetadataVersion::DEFAULT);
    let spec = FormatSpec {
        cluster_id: cluster_id.to_owned(),
        node,
        directory,
        features: levels.into_iter().map(|(name, level)| (name.to_owned(), level)).collect(),
        records: Vec::new(),
        initial_voters,
        at: WallTime(1_700_000_000_000),
    };
    format(disk, Path::new(METADATA_LOG_DIR), &spec).unwrap();
}

/// Whether a matching event was reported.
pub fn has_event(machine: &Machine, is: impl Fn(&KafkaEvent) -> bool) -> bool {
    machine.events.iter().any(is)
}
