//! The start of a replica with an empty directory: either the service is new, or the replica has lost its disk.
//!
//! Replicas that have lost their disks must not elect a leader among themselves, because it would delete what
//! the others still have. So a new service starts only when all of its replicas are running:
//!
//! 1. An empty replica requests the `kraft.version` of all others (ApiVersions) until all have responded.
//! 2. Version 0 everywhere: the service is new, and the replica takes part with the configured voters.
//! 3. Version 1 anywhere: the service exists, and the replica joins it. Leaders raise the version as soon as
//!    all replicas have reported their directories.
//! 4. Version 0 everywhere, but some replicas were restored from a backup: the replica takes part if those without
//!    data are too few to elect a leader. Otherwise it waits until others are restored too.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use quorate_node::accepted_connections::AcceptedConnections;
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use quorate_node::events::NodeEvent;
use quorate_node::io::{Address, ConnId, Input, Node, Now, Output};
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics};
use quorate_node::responder::Responder;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, Request, RequestHeader, Response,
};
use quorate_raft::{PersistentState, RecoveryError};
use quorate_types::{KRaftVersion, MonoTime};

use crate::running_replica::{NodeConfig, RunningReplica, SNAPSHOT_FEATURE, api_versions_response};
use crate::state_machine::StateMachine;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// How often the replicas that do not respond are reported.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A replica that runs, or that does not know yet whether the service is new.
pub(crate) enum ReplicaNode<S: StateMachine> {
    Starting(Box<StartingReplica<S>>),
    Running(Box<RunningReplica<S>>),
}

/// The features of another replica.
#[derive(Debug, Clone, Copy)]
struct PeerFeatures {
    kraft_version: i16,
    has_snapshot: bool,
}

/// An empty replica that requests the versions of the others.
pub(crate) struct StartingReplica<S: StateMachine> {
    /// Taken when the replica starts.
    config: Option<NodeConfig<S>>,
    state: PersistentState,
    /// The other replicas, each with its features once it has responded.
    others: BTreeMap<u64, (Address, Option<PeerFeatures>)>,
    /// Whether the service was restored from a backup, but not on enough replicas.
    has_restored_peers: bool,
    request_at: MonoTime,
    warn_at: MonoTime,
    conn_ids: ConnIdAllocator,
    connections: AcceptedConnections,
    pool: ConnectionPool,
    events: VecDeque<NodeEvent>,
    outputs: VecDeque<Output>,
}

impl<S: StateMachine> ReplicaNode<S> {
    /// `others` are the addresses of the other configured replicas.
    pub(crate) fn new(
        config: NodeConfig<S>,
        state: PersistentState,
        others: Vec<Address>,
        now: Now,
    ) -> Result<ReplicaNode<S>, RecoveryError> {
        let is_empty = state.election.is_none() && state.log.end.0 == 0;
        if !is_empty || others.is_empty() || state.static_voters.is_none() {
            let (connections, conn_ids) = Default::default();
            let node = RunningReplica::new(config, state, connections, conn_ids, now)?;
            return Ok(ReplicaNode::Running(Box::new(node)));
        }
        let conn_ids = ConnIdAllocator::default();
        let client_id = config.quorum.raft.local.id.to_string();
        let others = others.into_iter().map(|address| (address, None));
        let backoff = config.quorum.raft.retry_backoff;
        Ok(ReplicaNode::Starting(Box::new(StartingReplica {
            pool: ConnectionPool::new(client_id, backoff, conn_ids.clone()),
            config: Some(config),
            state,
            others: (1..).zip(others).collect(),
            has_restored_peers: false,
            request_at: now.mono,
            warn_at: now.mono + WARNING_INTERVAL,
            conn_ids,
            connections: AcceptedConnections::default(),
            events: VecDeque::new(),
            outputs: VecDeque::new(),
        })))
    }
}

impl<S: StateMachine> StartingReplica<S> {
    fn handle(&mut self, now: Now, input: Input) {
        self.connections.set_time(now.mono);
        match input {
            Input::Accepted { conn, peer } => self.connections.add_connection(conn, peer),
            Input::Frame { conn: conn @ ConnId::Accepted(_), frame } => {
                let mut reader = Reader::from_shared(&frame);
                let header = RequestHeader::read_from(&mut reader).ok();
                let header = header.filter(|it| it.api_key == ApiKey::ApiVersions.code());
                let slot = self.connections.begin_request(conn);
                match header.zip(slot) {
                    Some((header, slot)) => Responder::new(slot, &header).send_response(
                        &api_versions_response(KRaftVersion::STATIC, false).into(),
                        &mut self.connections,
                    ),
                    // The sender repeats the request, and the replica has started by then.
                    None => self.connections.close_connection(conn),
                }
            }
            Input::Closed { conn: conn @ ConnId::Accepted(_) } => {
                self.connections.remove_connection(conn)
            }
            Input::Shutdown => self.outputs.push_back(Output::Stopped { fault: None }),
            input => self.pool.handle(now.mono, input),
        }
    }

    /// Requests the missing versions. Returns the state to start with once it is known.
    fn find_initial_state(&mut self, now: MonoTime) -> Option<PersistentState> {
        self.pool.tick(now);
        while let Some(event) = self.pool.poll() {
            if let PoolEvent::Response { id, result: Ok(Response::ApiVersions(response)) } = event
                && let Some((_, features)) = self.others.get_mut(&id)
            {
                *features = Some(PeerFeatures {
                    kraft_version: finalized_feature_level(&response, "kraft.version"),
                    has_snapshot: finalized_feature_level(&response, SNAPSHOT_FEATURE) > 0,
                });
            }
        }
        if now >= self.request_at {
            self.request_at = now + REQUEST_INTERVAL;
            for (id, (address, _)) in self.others.iter().filter(|(_, (_, it))| it.is_none()) {
                let request = Request::from(ApiVersionsRequest::from_quorate());
                self.pool.send_request(now, address, *id, request, REQUEST_TIMEOUT);
            }
        }
        let features = self.others.values().filter_map(|(_, features)| *features);
        let mut known = features.clone();
        if known.any(|it| it.kraft_version >= KRaftVersion::DYNAMIC.0) {
            self.state.static_voters = None;
            return Some(self.state.clone());
        }
        if features.clone().count() == self.others.len() {
            let restored = features.filter(|it| it.has_snapshot).count();
            let all = self.others.len() + 1;
            // Replicas without data must not elect a leader, because it would delete what was restored.
            if restored == 0 || 2 * (all - restored) <= all {
                return Some(self.state.clone());
            }
            self.has_restored_peers = true;
            self.others.values_mut().for_each(|(_, it)| *it = None);
        }
        if now >= self.warn_at {
            self.warn_at = now + WARNING_INTERVAL;
            self.events.push_back(NodeEvent::Warning(self.missing_replicas_warning()));
        }
        None
    }

    /// Why this replica has not started yet.
    fn missing_replicas_warning(&self) -> String {
        if self.has_restored_peers {
            return "the directory of this replica is empty, but the service was restored from a backup; restore \
                    this replica too"
                .to_owned();
        }
        let missing = self.others.values().filter(|(_, it)| it.is_none());
        let missing: Vec<String> = missing.map(|(address, _)| address.to_string()).collect();
        format!(
            "the directory of this replica is empty; it starts when {} responds, because a new service needs all of \
             its replicas once",
            missing.join(" and ")
        )
    }

    /// The replica that continues with the accepted connections.
    fn start(&mut self, state: PersistentState, now: Now) -> RunningReplica<S> {
        self.pool.close_all(now.mono);
        self.collect_outputs();
        let config = self.config.take().expect("a replica starts once");
        let (connections, conn_ids) = (mem::take(&mut self.connections), self.conn_ids.clone());
        let replica = RunningReplica::new(config, state, connections, conn_ids, now);
        let mut replica = replica.expect("an empty directory is valid");
        replica.events = mem::take(&mut self.events);
        replica.outputs = mem::take(&mut self.outputs);
        replica
    }

    fn collect_outputs(&mut self) {
        self.connections.drain_outputs(&mut self.outputs);
        self.pool.drain_outputs(&mut self.outputs);
    }
}

/// The level of a feature, or 0.
fn finalized_feature_level(response: &ApiVersionsResponse, name: &str) -> i16 {
    let features = response.finalized_features.iter();
    let found = features.filter(|feature| feature.name == name);
    found.map(|it| it.max_version_level).max().unwrap_or(0)
}

impl<S: StateMachine> Node for ReplicaNode<S> {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, now: Now, input: Input) {
        match self {
            ReplicaNode::Starting(node) => node.handle(now, input),
            ReplicaNode::Running(node) => node.handle(now, input),
        }
    }

    fn drive(&mut self, now: Now) {
        match self {
            ReplicaNode::Running(node) => node.drive(now),
            ReplicaNode::Starting(node) => match node.find_initial_state(now.mono) {
                None => node.collect_outputs(),
                Some(state) => {
                    let mut started = node.start(state, now);
                    started.drive(now);
                    *self = ReplicaNode::Running(Box::new(started));
                }
            },
        }
    }

    fn poll_event(&mut self) -> Option<NodeEvent> {
        match self {
            ReplicaNode::Starting(node) => node.events.pop_front(),
            ReplicaNode::Running(node) => node.poll_event(),
        }
    }

    fn poll(&mut self) -> Option<Output> {
        match self {
            ReplicaNode::Starting(node) => node.outputs.pop_front(),
            ReplicaNode::Running(node) => node.poll(),
        }
    }

    fn deadline(&self) -> Option<MonoTime> {
        match self {
            ReplicaNode::Starting(node) => {
                let deadlines = [node.pool.deadline(), Some(node.request_at)];
                deadlines.into_iter().flatten().min()
            }
            ReplicaNode::Running(node) => node.deadline(),
        }
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<NodeMetrics> {
        match self {
            ReplicaNode::Starting(_) => Some(NodeMetrics::default()),
            ReplicaNode::Running(node) => node.metrics(now, event_loop),
        }
    }
}
