//! A Kafka cluster that a test controls step by step: it starts and kills nodes, sends requests,
//! and lets time pass.
//!
//! Nothing happens that the test has not asked for. A frame takes [`FRAME_DELAY`], a round of a
//! disk [`SYNC_DELAY`], and the nodes have Kafka's default timeouts. The same steps give the same
//! history.
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_protocol::messages::create_topics::CreatableTopic;
//! use quorate_protocol::messages::CreateTopicsRequest;
//! use quorate_sim::kafka::test_cluster::{TestCluster, broker};
//!
//! let (mut cluster, active) = TestCluster::running(3, 1);
//! let name = "orders".to_owned();
//! let topic =
//!     CreatableTopic { name, num_partitions: 1, replication_factor: 1, ..Default::default() };
//! let request =
//!     CreateTopicsRequest { topics: vec![topic], timeout_ms: 5000, ..Default::default() };
//! cluster.call(broker(1), &request.into()).expect("the broker responds");
//!
//! cluster.kill(active);
//! let next = cluster.wait_until_ready();
//! assert!(cluster.has_topic(next, "orders"));
//!
//! cluster.start(active);
//! let timeout = Duration::from_secs(5);
//! assert!(cluster.run_until(timeout, |cluster| cluster.has_topic(active, "orders")));
//! ```
//!
//! To test your own manager and storage, begin with [`TestCluster::formatted`], and use
//! [`set_controller_config`](TestCluster::set_controller_config),
//! [`set_storage`](TestCluster::set_storage) and [`call_manager`](TestCluster::call_manager).

mod client;
mod config;
mod inspection;
pub(crate) mod internals;
mod manager;
mod nodes;
mod storage;

use std::path::Path;
use std::time::Duration;

use quorate_controller::__private::default_feature_levels;
use quorate_controller::ControllerConfig;
use quorate_metadata::{MetadataImage, MetadataVersion};
#[doc(inline)]
pub use quorate_node::io::ConnId;
use quorate_node::io::{Address, LookupProblem, NodeInput};
use quorate_node::recovery::LogContinuation;
use quorate_protocol::messages::ApiKey;
use quorate_storage::vfs::{Crash, MemVfs};
use quorate_storage::{FormatSpec, format};
use quorate_types::{
    DirectoryId, Endpoint, MonoTime, NodeId, Rng, VersionRange, Voter, VoterSet, WallTime,
};

pub use self::client::{CLIENT_ID, RESPONSE_TIMEOUT};
pub use self::config::MachineConfig;
pub use self::inspection::NodeActivity;
use self::nodes::{TestNode, TestNodes};
pub use self::storage::STORAGE_DIRECTORY;
use self::storage::new_storage_disk;
use super::process::KafkaProcess;
use super::recovered_disk::{NewVoter, RecoveredDisk, SourceDisk};
use super::spec::{ClusterSpec, PORT};
use crate::cpu_costs::CpuCosts;
use crate::disk::{DiskHealth, SimDisk};
use crate::faults::CrashKind;
use crate::history::RunHistory;
pub use crate::machine::DIRECTORY;
use crate::machine::{Machine, MachineRole, host_name};
pub use crate::net::ConnectionId;
use crate::simulation::{FIRST_WALL_MS, Simulation, Timing};
use crate::violation::{CheckResult, InvariantViolation};

/// The cluster id of [`TestCluster::new`] and [`format_spec`].
pub const CLUSTER_ID: &str = "a-cluster";

/// The time from sending a frame to its arrival.
pub const FRAME_DELAY: Duration = Duration::from_micros(200);

/// The duration of a round of disk jobs.
pub const SYNC_DELAY: Duration = Duration::from_millis(1);

const TIMING: Timing = Timing {
    network_latency: (FRAME_DELAY, FRAME_DELAY),
    disk_latency: (SYNC_DELAY, SYNC_DELAY),
    connect_timeout: Duration::from_millis(500),
    input_wait_max: Duration::ZERO,
    costs: CpuCosts { per_frame: Duration::ZERO, per_record: Duration::ZERO },
};

/// The id of the `n`th controller: 1, 2, …
pub fn controller(n: i32) -> NodeId {
    NodeId(n)
}

/// The id of the `n`th broker: 11, 12, …
pub fn broker(n: i32) -> NodeId {
    NodeId(10 + n)
}

/// The address of a new machine.
pub fn address(id: NodeId) -> Address {
    Address::new(host_name(id), PORT)
}

/// A log directory as `kafka-storage format` writes it by default. Machines expect it in
/// [`DIRECTORY`].
pub fn format_spec(
    node: NodeId,
    directory: DirectoryId,
    initial_voters: Option<VoterSet>,
) -> FormatSpec {
    let levels = default_feature_levels(MetadataVersion::DEFAULT).into_iter();
    let mut spec = FormatSpec::new(CLUSTER_ID, node, directory, WallTime(FIRST_WALL_MS));
    spec.features = levels.map(|(name, level)| (name.to_owned(), level)).collect();
    spec.initial_voters = initial_voters;
    spec
}

/// Controllers and brokers in a simulation without random faults, and the test as their client.
///
/// # Panics
/// Methods panic if there is no machine with the given id. They also panic, and so fail the test,
/// if a node violates an invariant of Raft or reports a bug.
pub struct TestCluster {
    simulation: Simulation<TestNodes>,
    last_conn: u64,
    last_correlation_id: i32,
    last_manager_call: i64,
}

/// The machines.
impl TestCluster {
    /// A cluster without machines.
    pub fn empty() -> TestCluster {
        TestCluster::empty_with_seed(42)
    }

    /// A cluster without machines whose nodes draw other random numbers, such as their election
    /// timeouts.
    pub fn empty_with_seed(seed: u64) -> TestCluster {
        let nodes = TestNodes::new(Rng::new(seed));
        let simulation = Simulation::new(nodes, TIMING, Rng::new(seed), RunHistory::new(false));
        TestCluster { simulation, last_conn: 0, last_correlation_id: 0, last_manager_call: 0 }
    }

    /// The voters of a dynamic quorum and brokers, which have just started. Their ids are those of
    /// [`controller`] and [`broker`].
    pub fn new(controller_count: i32, broker_count: i32) -> TestCluster {
        let mut cluster = TestCluster::formatted(controller_count, broker_count);
        cluster.start_all();
        cluster
    }

    /// A [new](Self::new) cluster that has not started yet, so that it can be configured first.
    pub fn formatted(controller_count: i32, broker_count: i32) -> TestCluster {
        assert!(controller(controller_count) < broker(1), "there are ids for ten controllers");
        let mut cluster = TestCluster::empty();
        let controllers: Vec<NodeId> = (1..=controller_count).map(controller).collect();
        let ids = controllers.iter().copied().chain((1..=broker_count).map(broker));
        let rng = &mut cluster.simulation.cluster.rng;
        let directories: Vec<_> = ids.map(|id| (id, DirectoryId(rng.uuid()))).collect();

        let voter = |(id, directory): &(NodeId, DirectoryId)| {
            let voter = Voter {
                directory: Some(*directory),
                endpoints: vec![ClusterSpec::controller_endpoint(*id)],
                kraft_versions: VersionRange { min: 0, max: 1 },
            };
            (*id, voter)
        };
        let voters: VoterSet = directories.iter().take(controllers.len()).map(voter).collect();

        for (id, directory) in directories {
            let is_controller = controllers.contains(&id);
            let spec = format_spec(id, directory, is_controller.then(|| voters.clone()));
            let disk = MemVfs::new();
            format(&disk, Path::new(DIRECTORY), &spec).expect("an empty disk can be formatted");
            cluster.add_machine(id, disk, is_controller);
            cluster.config(id).bootstrap_servers =
                controllers.iter().copied().map(address).collect();
        }
        cluster
    }

    /// A [new](Self::new) cluster that is [ready](Self::wait_until_ready), and its active
    /// controller.
    pub fn running(controller_count: i32, broker_count: i32) -> (TestCluster, NodeId) {
        let mut cluster = TestCluster::formatted(controller_count, broker_count);
        let active = cluster.start_until_ready();
        (cluster, active)
    }

    /// Starts all machines that are not running, and [waits](Self::wait_until_ready) until the
    /// cluster is ready. Returns the active controller.
    ///
    /// In a new quorum, one controller starts an election timeout before the other nodes. They
    /// would otherwise poll each other for that long, which is most of the work of a short test.
    ///
    /// # Panics
    /// If the cluster does not become ready.
    pub fn start_until_ready(&mut self) -> NodeId {
        let is_new = self.simulation.now == MonoTime::ZERO && !self.is_running(controller(1));
        if is_new && self.ids().starts_with(&[controller(1), controller(2)]) {
            self.start(controller(1));
            self.run_for(Duration::from_secs(2));
        }

        self.start_all();
        self.wait_until_ready()
    }

    /// Adds a machine with that disk, without starting it. The new machine replaces a machine with
    /// the same id.
    pub fn add_machine(&mut self, id: NodeId, disk: MemVfs, is_controller: bool) {
        if self.simulation.machines.contains_key(&id) {
            self.replace_disk(id, disk.clone());
        }

        let role = if is_controller { MachineRole::Controller } else { MachineRole::Observer };
        let machine = self.simulation.machines.entry(id).or_insert_with(|| Machine::new(id, role));
        machine.role = role;
        machine.disk = SimDisk::with_files(disk);
        if is_controller {
            self.simulation.invariants.add_controller(id);
        }

        self.simulation.cluster.nodes.insert(id, TestNode::new(id, is_controller));
        self.add_address(id, address(id));
    }

    /// The configuration with which a machine starts the next time.
    pub fn config(&mut self, id: NodeId) -> &mut MachineConfig {
        &mut self.simulation.cluster.node_mut(id).config
    }

    /// Sets [`MachineConfig::controller`] on all machines, from their next start on.
    pub fn set_controller_config(&mut self, config: ControllerConfig) {
        for id in self.ids() {
            self.config(id).controller = config.clone();
        }
    }

    /// Changes the address that a machine advertises after its next start. Its old address still
    /// leads to it.
    pub fn set_address(&mut self, id: NodeId, address: Address) {
        self.add_address(id, address.clone());
        self.config(id).address = address;
    }

    /// Lets one more address lead to a machine. Connections to unknown addresses are refused.
    pub fn add_address(&mut self, id: NodeId, address: Address) {
        self.simulation.cluster.addresses.insert(address, id);
    }

    /// Removes an address, so that it no longer leads to any machine.
    pub fn remove_address(&mut self, address: &Address) {
        self.simulation.cluster.addresses.remove(address);
    }

    /// Starts the node of a machine. If the node is already running, it is killed first.
    ///
    /// # Panics
    /// If the node does not start.
    pub fn start(&mut self, id: NodeId) {
        expect_no_violation(self.try_start(id));
    }

    /// Starts all nodes that are not running.
    pub fn start_all(&mut self) {
        for id in self.ids() {
            if !self.is_running(id) {
                self.start(id);
            }
        }
    }

    /// Like [`start`](Self::start).
    ///
    /// # Errors
    /// If the node does not start from its disk.
    pub fn try_start(&mut self, id: NodeId) -> CheckResult {
        self.kill(id);
        let node = self.simulation.cluster.node_mut(id);
        node.published = None;
        node.failure = None;
        node.is_stop_requested = false;
        node.warnings.clear();
        self.simulation.start(id)
    }

    /// Requests a node to shut down. The shutdown may take some time.
    pub fn stop(&mut self, id: NodeId) {
        self.simulation.cluster.node_mut(id).is_stop_requested = true;
        expect_no_violation(self.simulation.shut_down(id));
    }
}

/// Faults. Those of single files are injected through [`TestCluster::disk`].
impl TestCluster {
    /// Reports to a node that its DNS lookups of these machines have a problem, and that all other
    /// lookups work. Connections still work.
    pub fn report_lookup_problem(&mut self, id: NodeId, peers: &[NodeId], problem: LookupProblem) {
        let problems = peers.iter().map(|peer| (address(*peer).host, problem)).collect();
        let pid = self.simulation.machines[&id].pid;
        expect_no_violation(self.simulation.send_input(
            id,
            pid,
            NodeInput::LookupProblems { problems },
        ));
    }

    /// Kills the node of a machine. Its connections are closed, and its files stay as they are.
    pub fn kill(&mut self, id: NodeId) {
        // A disk that hangs does not finish its round, which the simulation would otherwise decide
        // at random.
        let health = self.machine(id).disk.health();
        self.simulation.set_disk_health(id, DiskHealth::Hanging);
        self.simulation.crash(id, CrashKind::Killed);
        self.simulation.set_disk_health(id, health);

        let node = self.simulation.cluster.node_mut(id);
        node.storage = None;
        node.is_stop_requested = true;
    }

    /// Turns a machine off, which loses a part of its unsynced data. Its peers never learn that
    /// their connections are gone, as behind a firewall that drops the packets of unknown
    /// connections.
    pub fn lose_power(&mut self, id: NodeId) {
        self.simulation.crash(id, CrashKind::PowerLoss);
        self.simulation.net.forget_connections(id);

        let node = self.simulation.cluster.node_mut(id);
        node.storage = None;
        node.storage_disk.crash(Crash::LoseUnsynced);
    }

    /// Blocks the network between a machine and all others, including the test. Its node keeps
    /// running.
    pub fn cut_off(&mut self, id: NodeId) {
        self.simulation.isolate(id);
        self.simulation.net.block(id, CLIENT_ID);
        self.simulation.net.block(CLIENT_ID, id);
    }

    /// Resets the connections of a machine, and refuses new connections to and from the machine for
    /// some time. Its node keeps running.
    pub fn refuse_connections(&mut self, id: NodeId, time: Duration) {
        self.simulation.refuse_connections(id, time);
    }

    /// Reconnects all machines that are [cut off](Self::cut_off).
    pub fn heal_network(&mut self) {
        self.simulation.heal_network();
    }

    /// Kills the node of a machine and gives the machine another disk. Raft assumes that a voter
    /// never loses its state, so replacing a controller's disk breaks Raft's assumptions.
    pub fn replace_disk(&mut self, id: NodeId, disk: MemVfs) {
        self.kill(id);
        let is_replaced_by_recovery = self.simulation.invariants.lacks_recovered_log(id);
        self.simulation.replace_disk(id, disk);
        self.simulation.cluster.node_mut(id).storage_disk = new_storage_disk();
        if self.machine(id).role == MachineRole::Controller && !is_replaced_by_recovery {
            self.simulation.invariants.exceed_raft();
        }
    }

    /// Kills a broker and deletes its metadata log.
    pub fn remove_metadata_log(&mut self, id: NodeId) {
        self.kill(id);
        expect_no_violation(self.simulation.remove_metadata_log(id));
    }

    /// Gives a controller a new disk that continues the log of the sources, as `quorate recover`
    /// does, and starts the controller as the only voter.
    pub fn recover(&mut self, id: NodeId, sources: &[SourceDisk]) {
        self.recover_and_return_plan(id, sources);
    }

    fn recover_and_return_plan(&mut self, id: NodeId, sources: &[SourceDisk]) -> LogContinuation {
        let Address { host, port } = self.config(id).address.clone();
        let endpoint = Endpoint { host, port, ..ClusterSpec::controller_endpoint(id) };
        let voter =
            NewVoter { id, directory: DirectoryId(self.simulation.cluster.rng.uuid()), endpoint };
        let now = self.simulation.clock(id).wall;
        let recovered = expect_no_violation(RecoveredDisk::write(sources, voter, now));

        self.replace_disk(id, recovered.files);
        self.simulation.invariants.on_recovery(recovered.plan.point.start);
        self.config(id).static_voters = None;
        self.start(id);
        recovered.plan
    }

    /// Makes the disk of a machine hang or continue.
    pub fn set_disk_hung(&mut self, id: NodeId, is_hung: bool) {
        let health = if is_hung { DiskHealth::Hanging } else { DiskHealth::Good };
        self.simulation.set_disk_health(id, health);
    }

    /// Drops all requests of that API between nodes. `None` ends the fault.
    pub fn drop_requests(&mut self, api: Option<ApiKey>) {
        self.simulation.cluster.dropped_api = api;
    }

    /// Lets nodes report [bugs](quorate_node::events::NodeEvent::Fault), such as a panic of a
    /// placer.
    pub fn allow_faults(&mut self) {
        self.simulation.cluster.allows_faults = true;
    }

    /// Stops checking the invariants of Raft. The invariants assume that the nodes of this cluster
    /// have written all logs, that each node has the id of its machine, and that only these nodes
    /// send requests for elections.
    pub fn disable_invariants(&mut self) {
        self.simulation.invariants.disable();
    }
}

/// The virtual time.
impl TestCluster {
    /// The current time. It begins at zero.
    pub fn now(&self) -> MonoTime {
        self.simulation.now
    }

    /// Lets time pass.
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Lets time pass until a condition holds, at most `within`. Returns whether the condition
    /// holds.
    pub fn run_until(&mut self, within: Duration, holds: impl Fn(&TestCluster) -> bool) -> bool {
        let until = self.now() + within;
        while !holds(self) {
            expect_no_violation(self.serve_storages());
            let has_stepped = expect_no_violation(self.simulation.step(until));
            if !has_stepped {
                self.simulation.now = until;
                return holds(self);
            }
        }
        true
    }

    /// Waits until a controller is active and all running brokers know that they are unfenced.
    /// Returns that controller.
    ///
    /// # Panics
    /// If that takes more than 30 s, or if a broker has stopped with a [failure](Self::failure).
    /// If the test expects that failure, [kill](Self::kill) or start the broker first.
    pub fn wait_until_ready(&mut self) -> NodeId {
        let is_ready = self.run_until(Duration::from_secs(30), TestCluster::is_ready);
        for (id, node) in &self.simulation.cluster.nodes {
            if let Some(failure) = &node.failure
                && !node.is_stop_requested
                && self.machine(*id).role == MachineRole::Observer
            {
                panic!("broker {id} has stopped: {failure}");
            }
        }

        let active = self.active_controller().filter(|_| is_ready);
        active.expect("the cluster does not become ready")
    }

    fn is_ready(&self) -> bool {
        let Some(active_image) = self.active_controller().and_then(|id| self.image(id)) else {
            return false;
        };

        let machines = self.simulation.machines.values();
        let mut brokers = machines
            .filter(|machine| machine.role == MachineRole::Observer && machine.process.is_some());
        brokers.all(|machine| {
            let Some(KafkaProcess::Broker(node)) = &machine.process else {
                return false;
            };

            // After a crash, the registration of the previous process stays unfenced for a while.
            let epoch = node.broker().lifecycle().epoch();
            let is_unfenced = |image: &MetadataImage| {
                let registration = image.broker(machine.id);
                registration.is_some_and(|broker| !broker.fenced && Some(broker.epoch) == epoch)
            };
            is_unfenced(active_image) && self.image(machine.id).is_some_and(is_unfenced)
        })
    }
}

/// Fails the test if an invariant is violated.
fn expect_no_violation<T>(result: Result<T, InvariantViolation>) -> T {
    result.unwrap_or_else(|violation| panic!("{violation}"))
}

#[cfg(test)]
mod tests {
    use quorate_storage::vfs::{OpenMode, Vfs};

    use super::*;

    #[test]
    #[should_panic(expected = "synced data survives crashes")]
    fn a_violated_invariant_fails_the_test() {
        let (mut cluster, active) = TestCluster::running(3, 0);
        cluster.kill(active);

        let segment = Path::new(DIRECTORY).join("__cluster_metadata-0/00000000000000000000.log");
        cluster.disk(active).open(&segment, OpenMode::Truncate).unwrap();
        cluster.start(active);
    }
}
