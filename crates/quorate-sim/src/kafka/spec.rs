//! The random parameters of a run: the cluster, its configuration, and the latencies.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_controller::ControllerConfig;
use quorate_engine::EngineConfig;
use quorate_node::snapshots::SnapshotConfig;
use quorate_storage::Retention;
use quorate_types::{DirectoryId, Endpoint, NodeId, Rng, VersionRange, Voter, VoterSet};

use crate::cpu_costs::CpuCosts;
use crate::machine::{ClockRate, host_name};
use crate::simulation::Timing;

/// The name of the controllers' listener.
pub const CONTROLLER_LISTENER: &str = "CONTROLLER";

/// The name of the brokers' listener.
pub const BROKER_LISTENER: &str = "PLAINTEXT";

/// The port that every machine listens on.
pub const PORT: u16 = 9092;

/// The first ids of controllers, brokers and clients.
const FIRST_CONTROLLER_ID: i32 = 1;
const FIRST_BROKER_ID: i32 = 11;
const FIRST_CLIENT_ID: i32 = 101;

/// The cluster and parameters of a run.
#[derive(Debug, Clone)]
pub struct ClusterSpec {
    /// The cluster's id.
    pub cluster_id: String,
    /// The controllers and their log directories. The first ones are the initial voters, others can
    /// be added.
    pub controllers: Vec<(NodeId, DirectoryId)>,
    /// The number of initial voters.
    pub initial_voter_count: usize,
    /// The brokers and their log directories.
    pub brokers: Vec<(NodeId, DirectoryId)>,
    /// The settings of the brokers that have a [storage](crate::data). The others hold no records.
    pub storages: BTreeMap<NodeId, ReplicaStorageConfig>,
    /// The clients.
    pub clients: Vec<NodeId>,
    /// Whether the voters are in the log (`kraft.version` 1) or in the configuration.
    pub dynamic: bool,
    /// How long things take.
    pub timing: Timing,
    /// The limits of the controllers' engines.
    pub engine: EngineConfig,
    /// The settings and plugins of the controllers. The other fields of this spec override the
    /// timing of sessions and recoveries, and the detection of crashes.
    pub controller: ControllerConfig,
    /// The number of racks over which the brokers are spread; 0 for none.
    pub rack_count: i32,
    /// `controller.quorum.election.timeout.ms`
    pub election_timeout: Duration,
    /// `controller.quorum.fetch.timeout.ms`
    pub fetch_timeout: Duration,
    /// `controller.quorum.retry.backoff.ms`
    pub retry_backoff: Duration,
    /// `broker.session.timeout.ms`
    pub session_timeout: Duration,
    /// The controllers that have another `broker.session.timeout.ms`.
    pub other_session_timeouts: BTreeMap<NodeId, Duration>,
    /// The machines whose clocks drift.
    pub clock_rates: BTreeMap<NodeId, ClockRate>,
    /// Whether the controllers allow workers also without a manager.
    pub has_shards: bool,
    /// `quorate.fence.crashed.brokers`
    pub fences_crashed_brokers: bool,
    /// Whether the cluster is formatted with eligible leader replicas (ELR).
    pub has_elr: bool,
    /// `quorate.unclean.recovery.timeout.ms`
    pub unclean_recovery_timeout: Duration,
    /// Whether an idle controller writes NoOp records.
    pub has_idle_records: bool,
    /// `broker.heartbeat.interval.ms`
    pub heartbeat_interval: Duration,
    /// `metadata.log.segment.bytes`. It is small, so that the log has many segments.
    pub segment_bytes: u64,
    /// The size of the batch cache. It is small, so that nodes must read their files.
    pub batch_cache_bytes: usize,
    /// When nodes write snapshots and delete old segments.
    pub snapshots: SnapshotConfig,
    /// The most partitions of a new topic.
    pub partitions_max: i32,
    /// The pause of a client between two changes.
    pub client_pause: (Duration, Duration),
    /// The request timeout of a client.
    pub client_timeout: Duration,
    /// Whether controllers get forged requests.
    pub has_forged_requests: bool,
    /// Whether some of the faults are operator errors.
    pub has_operator_errors: bool,
}

impl ClusterSpec {
    /// Random parameters, with a given number of brokers if there is one.
    pub fn random(rng: &mut Rng, brokers: Option<usize>) -> ClusterSpec {
        let ms = Duration::from_millis;
        let us = Duration::from_micros;

        let brokers = brokers.unwrap_or_else(|| [1, 1, 1, 2, 2, 3][rng.index(6)]);
        let voters_count = [1, 2, 3, 3, 3, 3][rng.index(6)];
        let clients = 1 + rng.index(2);
        let members = |first: i32, count: usize, rng: &mut Rng| -> Vec<(NodeId, DirectoryId)> {
            let ids = (first..).take(count);
            ids.map(|id| (NodeId(id), DirectoryId(rng.uuid()))).collect()
        };
        let dynamic = rng.one_in(2);
        let standby_controllers = usize::from(dynamic && !rng.one_in(3));
        let slower = if rng.one_in(8) { 4 } else { 1 };

        ClusterSpec {
            cluster_id: rng.uuid().to_string(),
            controllers: members(FIRST_CONTROLLER_ID, voters_count + standby_controllers, rng),
            initial_voter_count: voters_count,
            brokers: members(FIRST_BROKER_ID, brokers, rng),
            storages: BTreeMap::new(),
            clients: (FIRST_CLIENT_ID..).take(clients).map(NodeId).collect(),
            dynamic,
            timing: Timing {
                input_wait_max: [Duration::ZERO, us(400), ms(2), ms(4)][rng.index(4)],
                costs: CpuCosts::MEASURED.slowed_by([0, 1, 10, 50][rng.index(4)]),
                network_latency: (us(100), ms(1 + rng.below(2) * rng.below(20))),
                disk_latency: (us(300), ms(1 + rng.below(2) * rng.below(15))),
                connect_timeout: ms(500),
            },
            engine: EngineConfig::default(),
            controller: ControllerConfig::default(),
            rack_count: 0,
            election_timeout: ms(150) * slower,
            fetch_timeout: ms(300) * slower,
            retry_backoff: ms([40, 150, 150, 150][rng.index(4)]) * slower,
            session_timeout: ms(450) * slower,
            other_session_timeouts: BTreeMap::new(),
            clock_rates: BTreeMap::new(),
            has_shards: false,
            fences_crashed_brokers: false,
            has_elr: true,
            unclean_recovery_timeout: Duration::from_secs(60),
            has_idle_records: true,
            heartbeat_interval: ms(150) * slower,
            segment_bytes: [600, 4_000, 1 << 30][rng.index(3)],
            batch_cache_bytes: [0, 1_500, 1 << 22][rng.index(3)],
            snapshots: random_snapshot_config(rng),
            partitions_max: 3,
            client_pause: (ms(1), ms(10 + rng.below(100))),
            client_timeout: ms([500, 1500][rng.index(2)]),
            has_forged_requests: rng.one_in(2),
            has_operator_errors: false,
        }
    }

    /// The rack of a broker.
    pub fn rack(&self, broker: NodeId) -> Option<String> {
        let rack = broker.0.checked_rem(self.rack_count)?;
        Some(format!("rack-{rack}"))
    }

    /// The log directory of a controller or broker.
    pub fn directory(&self, id: NodeId) -> DirectoryId {
        let mut nodes = self.controllers.iter().chain(&self.brokers);
        let found = nodes.find(|(node, _)| *node == id);
        found.map_or(DirectoryId::UNASSIGNED, |(_, directory)| *directory)
    }

    /// Whether there is a controller that is no initial voter.
    pub fn has_standby_controller(&self) -> bool {
        self.controllers.len() > self.initial_voter_count
    }

    /// The initial voters.
    pub fn initial_voters(&self) -> VoterSet {
        let voter = |(id, directory): &(NodeId, DirectoryId)| {
            let voter = Voter {
                directory: self.dynamic.then_some(*directory),
                endpoints: vec![ClusterSpec::controller_endpoint(*id)],
                kraft_versions: VersionRange { min: 0, max: 1 },
            };
            (*id, voter)
        };
        self.controllers.iter().take(self.initial_voter_count).map(voter).collect()
    }

    /// The voters that the directory of a node is formatted with. Only initial dynamic voters have
    /// any.
    pub fn voters_to_format(&self, id: NodeId) -> Option<VoterSet> {
        Some(self.initial_voters()).filter(|voters| self.dynamic && voters.contains_id(id))
    }

    /// The endpoint of a controller.
    pub fn controller_endpoint(id: NodeId) -> Endpoint {
        let name = CONTROLLER_LISTENER.to_owned();
        Endpoint { name, host: host_name(id), port: PORT }
    }
}

fn random_snapshot_config(rng: &mut Rng) -> SnapshotConfig {
    let mut snapshots = SnapshotConfig::default();
    snapshots.max_bytes_between_snapshots = [0, 1_500, 6_000][rng.index(3)];
    snapshots.expansion_factor = 1;
    snapshots.max_interval = [Duration::ZERO, Duration::from_millis(3_000)][rng.index(2)];
    snapshots.retention = Retention::new(
        [None, Some(0), Some(8_000)][rng.index(3)],
        [None, Some(2_000)][rng.index(2)],
    );
    snapshots.clean_every = Duration::from_millis(700);
    snapshots
}
