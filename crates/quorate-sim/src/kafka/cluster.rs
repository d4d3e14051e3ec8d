//! Kafka's nodes in the simulation: controllers, brokers and clients.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_controller::__private::default_feature_levels;
use quorate_controller::heartbeat::FenceReason;
use quorate_kafka_node::broker::BrokerNodeConfig;
use quorate_kafka_node::controller::{ControllerNode, ControllerNodeConfig, VoterHistory};
use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::startup::BootstrapError;
use quorate_metadata::{Features, MetadataVersion};
use quorate_node::io::{Address, ConnId, Now};
use quorate_node::quorum::QuorumConfig;
use quorate_node::startup::initial_raft_state;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{FormatSpec, LogConfig, MetaProperties, RecoveredState, format};
use quorate_types::{DirectoryId, IncarnationId, NodeId, ReplicaKey, Rng, VoterSet};

use super::broker::BrokerProcess;
use super::client::{ChangeOutcome, Client, ClientEvent, ClusterInfo};
use super::direct_requests::DirectRequests;
use super::invariants::KafkaInvariants;
use super::node_configs;
use super::operator_errors::OperatorErrors;
use super::process::KafkaProcess;
use super::spec::{ClusterSpec, PORT};
use crate::cluster::SimulatedCluster;
use crate::history::RunHistory;
use crate::machine::{ClockRate, DIRECTORY, MachineRole, host_name};
use crate::reference_log::ReferenceBatch;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// A simulated Kafka cluster.
#[derive(Debug)]
pub struct KafkaCluster {
    /// The nodes and their parameters.
    pub spec: ClusterSpec,
    /// The invariants of Kafka's metadata.
    pub invariants: KafkaInvariants,
    /// Statistics of the requests.
    pub requests: RequestCounts,
    /// The incarnation id of each broker's current or last process.
    pub incarnations: BTreeMap<NodeId, IncarnationId>,
    /// The operator errors.
    pub operator_errors: OperatorErrors,
    pub(super) direct_requests: DirectRequests,
}

/// Statistics of the requests in a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// Times that forged requests were sent.
    pub forged: u64,
    /// Voters that were added or removed.
    pub voter_changes: u64,
    /// Metadata responses that clients got from brokers.
    pub metadata_responses: u64,
    /// Responses after which a client did not know the outcome of its request.
    pub unknown_outcomes: u64,
}

impl Simulation<KafkaCluster> {
    /// The simulation of a cluster whose machines are not [started](Self::start_cluster) yet.
    pub fn of_cluster(
        spec: ClusterSpec,
        mut rng: Rng,
        history: RunHistory,
    ) -> Simulation<KafkaCluster> {
        let timing = spec.timing;
        let cluster = KafkaCluster {
            spec,
            invariants: KafkaInvariants::default(),
            requests: RequestCounts::default(),
            incarnations: BTreeMap::new(),
            operator_errors: OperatorErrors::default(),
            direct_requests: DirectRequests::default(),
        };
        Simulation::new(cluster, timing, rng.fork(), history)
    }

    /// Creates all machines of the cluster and starts their processes.
    ///
    /// # Errors
    /// If a process does not start.
    pub fn start_cluster(&mut self) -> CheckResult {
        let spec = self.cluster.spec.clone();
        for (id, directory) in &spec.controllers {
            let directory = self.format_spec(*id, *directory, spec.voters_to_format(*id));
            self.add_replica(MachineRole::Controller, &directory)?;
        }
        for (id, directory) in &spec.brokers {
            let directory = self.format_spec(*id, *directory, None);
            self.add_replica(MachineRole::Observer, &directory)?;
        }
        spec.clients.iter().try_for_each(|id| self.add_client(*id))
    }

    /// Formats the empty disk of a machine.
    pub(super) fn format_disk(
        &self,
        id: NodeId,
        directory: DirectoryId,
        initial_voters: Option<VoterSet>,
    ) -> CheckResult {
        let spec = self.format_spec(id, directory, initial_voters);
        format(self.machines[&id].disk.vfs(), Path::new(DIRECTORY), &spec).map_err(|error| {
            InvariantViolation::new("a directory can be formatted", error.to_string())
        })?;
        Ok(())
    }

    fn format_spec(
        &self,
        node: NodeId,
        directory: DirectoryId,
        initial_voters: Option<VoterSet>,
    ) -> FormatSpec {
        let levels = default_feature_levels(MetadataVersion::DEFAULT)
            .into_iter()
            .filter(|(name, _)| self.cluster.spec.has_elr || *name != Features::ELR);
        let mut spec = FormatSpec::new(
            self.cluster.spec.cluster_id.clone(),
            node,
            directory,
            self.clock(node).wall,
        );
        spec.features = levels.map(|(name, level)| (name.to_owned(), level)).collect();
        spec.initial_voters = initial_voters;
        spec
    }

    fn on_client_event(&mut self, id: NodeId, event: &ClientEvent) -> CheckResult {
        let counts = &mut self.cluster.requests;
        match event {
            ClientEvent::ChangeCompleted(op, outcome) => {
                let unknown = matches!(outcome, ChangeOutcome::Unknown(_));
                counts.unknown_outcomes += u64::from(unknown);
                self.note(Some(id), || format!("{op}: {outcome}"));
            }
            ClientEvent::MetadataReceived(..) => counts.metadata_responses += 1,
            ClientEvent::VoterChangeCompleted(outcome) => {
                counts.voter_changes += u64::from(outcome.ends_with("NONE"));
                self.note(Some(id), || outcome);
            }
            ClientEvent::ChangeSent(_) | ClientEvent::MetadataRequested(_) => {}
        }

        if self.invariants.is_raft_exceeded() {
            return Ok(());
        }
        self.cluster.invariants.on_client_event(id, event)
    }
}

impl SimulatedCluster for KafkaCluster {
    type Process = KafkaProcess;

    fn log_config(&self, _: NodeId) -> LogConfig {
        let mut config = LogConfig::default();
        config.segment_bytes = self.spec.segment_bytes;
        config
    }

    fn clock_rate(&self, id: NodeId) -> ClockRate {
        self.spec.clock_rates.get(&id).copied().unwrap_or(ClockRate::EXACT)
    }

    fn fetch_timeout(&self) -> Duration {
        self.spec.fetch_timeout
    }

    fn new_process(
        &mut self,
        id: NodeId,
        disk: Option<(&MemVfs, &RecoveredState)>,
        rng: &mut Rng,
        now: Now,
    ) -> Result<KafkaProcess, Box<dyn Error>> {
        let spec = &self.spec;
        let Some((vfs, recovered)) = disk else {
            let client = new_client(id, spec, rng.fork());
            return Ok(KafkaProcess::Client(Box::new(client)));
        };

        let dir = Path::new(DIRECTORY);
        let properties = MetaProperties::read(vfs, dir)?;
        properties.check_owner(dir, &spec.cluster_id, id)?;
        self.invariants.on_start(id);

        let static_voters = (!spec.dynamic).then(|| spec.initial_voters());
        let is_controller = spec.controllers.iter().any(|(controller, _)| *controller == id);
        let state = initial_raft_state(recovered, static_voters, is_controller)?;
        let local = ReplicaKey::new(id, properties.directory);
        let mut quorum = quorum_config(spec, local, is_controller);
        quorum.raft.auto_join = properties.directory != Some(spec.directory(id));

        if is_controller {
            let config = controller_config(spec, vfs, quorum, rng)?;
            let history = VoterHistory::read(vfs, dir, &state)?;
            let mut node = ControllerNode::new(config, state, rng.fork(), now)?;
            node.set_voter_history(now, history);
            return Ok(KafkaProcess::Controller(Box::new(node)));
        }

        let config = broker_config(spec, vfs, quorum, rng)?;
        self.incarnations.insert(id, config.lifecycle.incarnation);
        let storage = spec.storages.get(&id).cloned();
        let node = BrokerProcess::new(config, storage, state, rng.fork(), now)?;
        Ok(KafkaProcess::Broker(Box::new(node)))
    }

    fn on_event(simulation: &mut Simulation<Self>, id: NodeId, event: KafkaEvent) -> CheckResult {
        simulation.note(Some(id), || &event);
        match event {
            KafkaEvent::Node(event) => simulation.check_node_event(id, &event),
            KafkaEvent::BrokerFenced { broker, reason: Some(FenceReason::Crashed), .. } => {
                simulation.on_crash_fencing(broker)
            }
            KafkaEvent::Published(published) if !simulation.invariants.is_raft_exceeded() => {
                simulation.history.add_to_hash(published.end.0 as u64);
                simulation.cluster.invariants.on_publish(id, *published)
            }
            _ => Ok(()),
        }
    }

    fn on_commit(&mut self, batches: &[ReferenceBatch]) -> CheckResult {
        batches.iter().try_for_each(|batch| self.invariants.on_commit(batch))
    }

    fn on_outputs_executed(simulation: &mut Simulation<Self>, id: NodeId) -> CheckResult {
        let events = simulation
            .machines
            .get_mut(&id)
            .and_then(|machine| machine.process.as_mut())
            .map_or_else(Vec::new, KafkaProcess::take_client_events);
        for event in &events {
            simulation.on_client_event(id, event)?;
        }
        Ok(())
    }

    fn on_frame_to_cluster(&mut self, _: NodeId, conn: ConnId, frame: Bytes) {
        self.direct_requests.on_response(conn, frame);
    }
}

fn quorum_config(spec: &ClusterSpec, local: ReplicaKey, is_controller: bool) -> QuorumConfig {
    let address = is_controller.then(|| node_address(local.id));
    let servers = bootstrap_addresses(&spec.controllers);
    let mut config = node_configs::quorum_config(local, spec.cluster_id.clone(), address, servers);

    config.raft.election_timeout = spec.election_timeout;
    config.raft.fetch_timeout = spec.fetch_timeout;
    config.raft.request_timeout = spec.fetch_timeout;
    config.raft.fetch_max_wait = spec.fetch_timeout / 2;
    config.raft.retry_backoff = spec.retry_backoff;
    config.batch_cache_bytes = spec.batch_cache_bytes;
    config.snapshots = spec.snapshots.clone();
    config
}

fn controller_config(
    spec: &ClusterSpec,
    vfs: &MemVfs,
    quorum: QuorumConfig,
    rng: &mut Rng,
) -> Result<ControllerNodeConfig, BootstrapError> {
    let mut settings = spec.controller.clone();
    let own_timeout = spec.other_session_timeouts.get(&quorum.raft.local.id);
    settings.broker_session_timeout = own_timeout.copied().unwrap_or(spec.session_timeout);
    settings.unclean_recovery_timeout = spec.unclean_recovery_timeout;
    settings.shards_enable |= spec.has_shards;
    settings.fence_crashed_brokers = spec.fences_crashed_brokers;
    settings.max_idle_interval = settings.max_idle_interval.filter(|_| spec.has_idle_records);
    settings.broker_heartbeat_interval = spec.heartbeat_interval;

    let controller = node_configs::new_controller(&quorum, settings, vfs)?;
    let incarnation = IncarnationId(rng.uuid());
    let mut config = node_configs::controller_node_config(quorum, controller, incarnation);
    config.engine = spec.engine.clone();
    Ok(config)
}

fn broker_config(
    spec: &ClusterSpec,
    vfs: &MemVfs,
    quorum: QuorumConfig,
    rng: &mut Rng,
) -> Result<BrokerNodeConfig, BootstrapError> {
    let id = quorum.raft.local.id;
    let incarnation = IncarnationId(rng.uuid());
    let mut config = node_configs::broker_node_config(quorum, node_address(id), incarnation, vfs)?;

    config.lifecycle.rack = spec.rack(id);
    config.lifecycle.heartbeat_interval = spec.heartbeat_interval;
    config.lifecycle.controlled_shutdown_timeout = spec.session_timeout;
    Ok(config)
}

fn new_client(id: NodeId, spec: &ClusterSpec, rng: Rng) -> Client {
    let cluster = ClusterInfo {
        controllers: bootstrap_addresses(&spec.controllers),
        brokers: {
            let ids = spec.brokers.iter().map(|(id, _)| *id);
            ids.zip(bootstrap_addresses(&spec.brokers)).collect()
        },
        changeable_voters: if spec.has_standby_controller()
            || (spec.dynamic && spec.has_operator_errors)
        {
            spec.controllers.clone()
        } else {
            Vec::new()
        },
        cluster_id: spec.cluster_id.clone(),
        partitions_max: usize::try_from(spec.partitions_max).unwrap_or(1),
    };
    Client::new(id, cluster, spec.client_pause, spec.client_timeout, rng)
}

pub(super) fn bootstrap_addresses(nodes: &[(NodeId, DirectoryId)]) -> Vec<Address> {
    nodes.iter().map(|(id, _)| node_address(*id)).collect()
}

pub(super) fn node_address(id: NodeId) -> Address {
    Address::new(host_name(id), PORT)
}
