//! The nodes of a service as the processes of a simulation.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::bootstrap::{BootstrapPermission, Discovery, StartMode};
use quorate_node::events::NodeEvent;
use quorate_node::io::{Address, ConnId, Now};
use quorate_node::quorum::{Quorum, QuorumConfig};
use quorate_node::startup;
use quorate_sim::__private::{DIRECTORY, Process, SimulatedCluster, Simulation};
use quorate_sim::CheckResult;
use quorate_storage::RecoveredState;
use quorate_storage::vfs::MemVfs;
use quorate_types::{DirectoryId, MonoTime, NodeId, ReplicaKey, Rng};
use tokio::sync::watch;

use super::NewService;
use crate::directory::{empty_deployment_id, node_directory};
use crate::member::{NodeConfig, ServiceMember};
use crate::peers::Peers;
use crate::service::{CommittedVersion, event_text};
use crate::service_node::{ServiceNode, ServiceParts};
use crate::spec::quorum_config;
use crate::state_dropper::StateDropper;
use crate::state_machine::{HandlerCall, StateMachine};

/// A node writes a snapshot after this many bytes of records: several in a run, so that nodes also
/// start from snapshots.
const MAX_BYTES_BETWEEN_SNAPSHOTS: u64 = 1000;

/// What the nodes share, and what they have reported.
pub(super) struct ServiceCluster<'a, S: StateMachine> {
    pub(super) new_service: &'a NewService<S>,
    pub(super) peers: Peers,
    pub(super) directory_ids: BTreeMap<NodeId, DirectoryId>,
    /// The committed state of each node's current or last process.
    pub(super) committed_states: BTreeMap<NodeId, watch::Receiver<CommittedVersion<S>>>,
    /// Responses to clients, which are not in the simulated network.
    pub(super) responses: Vec<(NodeId, ConnId, Bytes)>,
    handled_requests: Arc<Mutex<Vec<HandlerCall>>>,
    history: Option<Vec<(MonoTime, String)>>,
}

impl<'a, S: StateMachine> ServiceCluster<'a, S> {
    pub(super) fn new(
        new_service: &'a NewService<S>,
        peers: Peers,
        is_traced: bool,
    ) -> ServiceCluster<'a, S> {
        ServiceCluster {
            new_service,
            peers,
            directory_ids: BTreeMap::new(),
            committed_states: BTreeMap::new(),
            responses: Vec::new(),
            handled_requests: Arc::default(),
            history: is_traced.then(Vec::new),
        }
    }

    /// The requests and ticks that leaders have handled.
    pub(super) fn handler_calls(&self) -> Vec<HandlerCall> {
        self.handled_requests.lock().clone()
    }

    pub(super) fn note(&mut self, now: MonoTime, text: impl FnOnce() -> String) {
        if let Some(history) = &mut self.history {
            history.push((now, text()));
        }
    }

    pub(super) fn into_history(self) -> Vec<(MonoTime, String)> {
        self.history.unwrap_or_default()
    }

    fn quorum_config(&self, id: NodeId, address: &Address) -> QuorumConfig {
        let local = ReplicaKey::new(id, self.directory_ids.get(&id).copied());
        let mut config = quorum_config(local, address, &self.peers);
        config.snapshots.max_bytes_between_snapshots = MAX_BYTES_BETWEEN_SNAPSHOTS;
        config.snapshots.expansion_factor = 1;
        config
    }
}

impl<S: StateMachine> Process for ServiceMember<S> {
    fn quorum(&self) -> Option<&Quorum> {
        Some(ServiceMember::quorum(self))
    }
}

impl<S: StateMachine> SimulatedCluster for ServiceCluster<'_, S> {
    type Process = ServiceNode<S>;

    fn fetch_timeout(&self) -> Duration {
        quorate_raft::Config::new(ReplicaKey::new(NodeId(1), None)).fetch_timeout
    }

    fn new_process(
        &mut self,
        id: NodeId,
        disk: Option<(&MemVfs, &RecoveredState)>,
        rng: &mut Rng,
        now: Now,
    ) -> Result<ServiceNode<S>, Box<dyn Error>> {
        let (vfs, recovered) = disk.ok_or("a node has a disk")?;
        let address = self.peers.address_of(id)?;
        let vfs = Arc::new(vfs.clone());
        let mode = StartMode::BootstrapOrJoin;
        let directory = node_directory::<S>(vfs, Path::new(DIRECTORY), id, &self.peers, mode)?;
        let status = directory.read_status(recovered)?;
        let state = startup::initial_raft_state(recovered, None, true)?;

        let (publisher, committed) = watch::channel(CommittedVersion::empty());
        self.committed_states.insert(id, committed);
        let handled = Arc::clone(&self.handled_requests);
        let on_handled = move |request| {
            let mut handled = handled.lock();
            handled.push(request);
        };

        let mut config = NodeConfig {
            service: (self.new_service)(),
            quorum: self.quorum_config(id, &address),
            rng: rng.fork(),
            committed_state: publisher,
            leader_epoch: watch::Sender::default(),
            dropper: StateDropper::default(),
            on_handled: Some(Box::new(on_handled)),
        };
        let cluster_id = match status.bootstrap() {
            Some(bootstrap) => bootstrap.cluster_id.clone(),
            None => empty_deployment_id::<S>(&mut config.rng),
        };
        let discovery =
            Discovery::new(status, BootstrapPermission::Granted { cluster_id }, now.mono);
        Ok(ServiceParts { config, state, can_be_joined: true }.into_node(discovery, now)?)
    }

    fn on_event(simulation: &mut Simulation<Self>, id: NodeId, event: NodeEvent) -> CheckResult {
        let now = simulation.now;
        simulation.cluster.note(now, || format!("node {id}: {}", event_text(&event)));
        simulation.check_node_event(id, &event)
    }

    fn on_frame_to_cluster(&mut self, id: NodeId, conn: ConnId, frame: Bytes) {
        self.responses.push((id, conn, frame));
    }
}
