//! The nodes of a test as the processes of a simulation.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::replicas::ReplicaStorage;
use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
use quorate_node::events::NodeEvent;
use quorate_node::io::{Address, ConnId, NodeFailure, NodeInput, NodeOutput, Now, ProbeResult};
use quorate_protocol::messages::ApiKey;
use quorate_raft::Config;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, RecoveredState};
use quorate_types::{NodeId, ReplicaKey, Rng};

use super::storage::{DueBrokers, new_storage_disk};
use super::{FRAME_DELAY, MachineConfig, NodeActivity, address};
use crate::cluster::SimulatedCluster;
use crate::kafka::process::KafkaProcess;
use crate::net::{ConnectionSide, Socket};
use crate::simulation::Simulation;
use crate::violation::CheckResult;

/// The configuration of a machine, and what its nodes have reported.
pub(super) struct TestNode {
    pub(super) config: MachineConfig,
    pub(super) recovered_state: Option<RecoveredState>,
    pub(super) events: Vec<KafkaEvent>,
    pub(super) published: Option<PublishedMetadata>,
    pub(super) failure: Option<NodeFailure>,
    /// Whether the test has stopped or killed the node since its last start.
    pub(super) is_stop_requested: bool,
    /// The warnings since the last start.
    pub(super) warnings: Vec<String>,
    /// The storage of the running broker.
    pub(super) storage: Option<Box<dyn ReplicaStorage>>,
    pub(super) storage_disk: MemVfs,
}

impl TestNode {
    pub(super) fn new(id: NodeId, is_controller: bool) -> TestNode {
        TestNode {
            config: MachineConfig::new(id, is_controller),
            recovered_state: None,
            events: Vec::new(),
            published: None,
            failure: None,
            is_stop_requested: false,
            warnings: Vec::new(),
            storage: None,
            storage_disk: new_storage_disk(),
        }
    }

    fn on_stopped(&mut self, fault: Option<NodeFailure>) {
        self.failure = fault;

        // A broker that gives up shuts down gracefully. Its last warning reports that decision, and
        // the warning before it reports the cause, such as an error of the storage.
        if self.failure.is_none() && !self.is_stop_requested {
            let last_warnings = &self.warnings[self.warnings.len().saturating_sub(2)..];
            self.failure = Some(NodeFailure::Other(last_warnings.join("; ")));
        }
    }
}

/// All nodes of a test, and the faults that it has chosen for them.
pub(super) struct TestNodes {
    pub(super) nodes: BTreeMap<NodeId, TestNode>,
    pub(super) addresses: BTreeMap<Address, NodeId>,
    /// The frames that have arrived at the test.
    pub(super) inboxes: BTreeMap<ConnId, VecDeque<Bytes>>,
    pub(super) recording: Option<Vec<(NodeId, NodeActivity)>>,
    pub(super) dropped_api: Option<ApiKey>,
    pub(super) allows_faults: bool,
    pub(super) due_brokers: DueBrokers,
    /// The source of the nodes' seeds. The generator of the simulation advances with every frame,
    /// so with that one an additional request would change all later elections.
    pub(super) rng: Rng,
}

impl TestNodes {
    pub(super) fn new(rng: Rng) -> TestNodes {
        TestNodes {
            nodes: BTreeMap::new(),
            addresses: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            recording: None,
            dropped_api: None,
            allows_faults: false,
            due_brokers: DueBrokers::default(),
            rng,
        }
    }

    pub(super) fn node(&self, id: NodeId) -> &TestNode {
        self.nodes.get(&id).unwrap_or_else(|| panic!("there is no machine {id}"))
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> &mut TestNode {
        self.nodes.get_mut(&id).unwrap_or_else(|| panic!("there is no machine {id}"))
    }

    fn record(&mut self, id: NodeId, activity: impl FnOnce() -> NodeActivity) {
        if let Some(recording) = &mut self.recording {
            recording.push((id, activity()));
        }
    }

    fn is_dropped(&self, conn: ConnId, frame: &Bytes) -> bool {
        // A request starts with its API key.
        let is_request = matches!(conn, ConnId::Outbound(_));
        is_request
            && self.dropped_api.is_some_and(|api| frame.starts_with(&api.code().to_be_bytes()))
    }
}

impl SimulatedCluster for TestNodes {
    type Process = KafkaProcess;

    fn log_config(&self, id: NodeId) -> LogConfig {
        self.node(id).config.log_config.clone()
    }

    fn fetch_timeout(&self) -> Duration {
        Config::new(ReplicaKey::new(NodeId(1), None)).fetch_timeout
    }

    fn new_process(
        &mut self,
        id: NodeId,
        disk: Option<(&MemVfs, &RecoveredState)>,
        _: &mut Rng,
        now: Now,
    ) -> Result<KafkaProcess, Box<dyn Error>> {
        let (vfs, recovered) = disk.ok_or("a node has a disk")?;
        let mut rng = self.rng.fork();
        let waker = self.due_brokers.waker(id);
        let node = self.node_mut(id);
        node.recovered_state = Some(recovered.clone());
        let mut process = node.config.new_process(vfs, recovered, &mut rng, now)?;

        if let KafkaProcess::Broker(broker) = &mut process
            && let Some(new_storage) = &node.config.storage_factory
        {
            broker.set_waker(waker);
            node.storage = Some(new_storage(id, Arc::new(node.storage_disk.clone())));
        }
        Ok(process)
    }

    fn on_outputs_executed(simulation: &mut Simulation<Self>, id: NodeId) -> CheckResult {
        if simulation.cluster.node(id).storage.is_some() {
            simulation.cluster.due_brokers.driven.insert(id);
        }
        Ok(())
    }

    fn on_event(simulation: &mut Simulation<Self>, id: NodeId, event: KafkaEvent) -> CheckResult {
        match &event {
            KafkaEvent::Node(NodeEvent::Fault(_)) if simulation.cluster.allows_faults => {}
            KafkaEvent::Node(event) => simulation.check_node_event(id, event)?,
            KafkaEvent::Published(published) => {
                simulation.cluster.record(id, || NodeActivity::Published(published.clone()));
                simulation.cluster.node_mut(id).published =
                    Some(PublishedMetadata::clone(published));
            }
            _ => {}
        }

        let node = simulation.cluster.node_mut(id);
        if let KafkaEvent::Node(NodeEvent::Warning(text)) = &event {
            node.warnings.push(text.clone());
        }
        node.events.push(event);
        Ok(())
    }

    fn intercept_output(
        simulation: &mut Simulation<Self>,
        id: NodeId,
        output: NodeOutput,
    ) -> Option<NodeOutput> {
        match output {
            NodeOutput::Connect { conn, to } => simulation.route_connection(id, conn, &to),
            NodeOutput::Probe { probe, to } => simulation.route_probe(id, probe, &to),
            NodeOutput::Send { conn, ref frame } => {
                simulation.record_frame(id, conn, frame);
                if simulation.cluster.is_dropped(conn, frame) { None } else { Some(output) }
            }
            NodeOutput::Close { conn } => {
                let pid = simulation.machines[&id].pid;
                simulation.schedule_input(
                    FRAME_DELAY,
                    id,
                    pid,
                    NodeInput::Closed { conn, by_peer: false },
                );
                Some(output)
            }
            NodeOutput::Throttle { duration, .. } => {
                simulation.cluster.record(id, || NodeActivity::Throttled(duration));
                Some(output)
            }
            // The test damages files and configurations, so only it knows whether a node should
            // stop.
            NodeOutput::Stopped { fault } => {
                simulation.cluster.node_mut(id).on_stopped(fault);
                Some(NodeOutput::Stopped { fault: None })
            }
            _ => Some(output),
        }
    }

    fn on_frame_to_cluster(&mut self, _: NodeId, conn: ConnId, frame: Bytes) {
        self.inboxes.entry(conn).or_default().push_back(frame);
    }
}

impl Simulation<TestNodes> {
    /// Replaces an address by the one under which the network knows its machine, or refuses the
    /// connection.
    fn route_connection(&mut self, from: NodeId, conn: ConnId, to: &Address) -> Option<NodeOutput> {
        if let Some(machine) = self.cluster.addresses.get(to) {
            return Some(NodeOutput::Connect { conn, to: address(*machine) });
        }

        let pid = self.machines[&from].pid;
        self.schedule_input(
            FRAME_DELAY,
            from,
            pid,
            NodeInput::ConnectFailed { conn, refused: true },
        );
        None
    }

    /// The same for a probe.
    fn route_probe(&mut self, from: NodeId, probe: u64, to: &Address) -> Option<NodeOutput> {
        self.cluster.record(from, || NodeActivity::Probe(to.clone()));
        if let Some(machine) = self.cluster.addresses.get(to) {
            return Some(NodeOutput::Probe { probe, to: address(*machine) });
        }

        let pid = self.machines[&from].pid;
        let result = ProbeResult::Refused;
        self.schedule_input(FRAME_DELAY, from, pid, NodeInput::Probed { probe, result });
        None
    }

    fn record_frame(&mut self, id: NodeId, conn: ConnId, frame: &Bytes) {
        if self.cluster.recording.is_none() {
            return;
        }
        let socket = Socket { machine: id, pid: self.machines[&id].pid, conn };
        let Some((connection, side)) = self.net.connection_of(socket) else {
            return;
        };
        let Some(to) = self.net.machine(connection, side.other()) else {
            return;
        };

        let frame = frame.clone();
        self.cluster.record(id, || match side {
            ConnectionSide::Initiator => NodeActivity::Request { connection, frame },
            ConnectionSide::Acceptor => NodeActivity::Response { connection, to, frame },
        });
    }
}
