//! The start of a replica that belongs to no deployment yet: the service is new or restored, or the replica is new or
//! has lost its disk.
//!
//! [`Discovery`] decides which it is. This module connects it to the peers and the disk, and then starts Raft.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::accepted_connections::AcceptedConnections;
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use quorate_node::disk::{DiskDone, DiskJob, DiskWrite};
use quorate_node::events::NodeEvent;
use quorate_node::founding::{Answer, Discovery, DiscoveryOutput, Founding, StatusRequest};
use quorate_node::io::{ConnId, Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics};
use quorate_node::responder::Responder;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{ApiKey, Request, RequestHeader, Response};
use quorate_raft::{DiskSeq, PersistentState, RecoveryError};
use quorate_types::{ErrorCode, MonoTime};

use crate::client_request::response_envelope;
use crate::directory::new_cluster_id;
use crate::running_replica::{
    NodeConfig, REPLICA_LISTENER_INDEX, RunningReplica, api_versions_response,
};
use crate::state_machine::StateMachine;

/// After this time a peer counts as silent for one round.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica that runs, or that does not know its deployment yet.
pub(crate) enum ReplicaNode<S: StateMachine> {
    Starting(Box<StartingReplica<S>>),
    Running(Box<RunningReplica<S>>),
}

/// What a replica without a deployment may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartMode {
    FoundOrJoin,
    Join,
}

/// A replica that founds or finds its deployment.
pub(crate) struct StartingReplica<S: StateMachine> {
    /// Taken when the replica starts.
    parts: Option<(NodeConfig<S>, PersistentState)>,
    discovery: Discovery,
    conn_ids: ConnIdAllocator,
    connections: AcceptedConnections,
    pool: ConnectionPool,
    events: VecDeque<NodeEvent>,
    outputs: VecDeque<NodeOutput>,
}

impl<S: StateMachine> ReplicaNode<S> {
    pub(crate) fn new(
        mut config: NodeConfig<S>,
        state: PersistentState,
        mode: StartMode,
        now: Now,
    ) -> Result<ReplicaNode<S>, RecoveryError> {
        if let Some(founding) = config.status.founding().cloned() {
            let (connections, conn_ids) = Default::default();
            let node = start_member(config, &founding, state, connections, conn_ids, now)?;
            return Ok(ReplicaNode::Running(Box::new(node)));
        }

        let cluster_id =
            (mode == StartMode::FoundOrJoin).then(|| new_cluster_id::<S>(&mut config.rng));
        let conn_ids = ConnIdAllocator::default();
        let client_id = config.status.node.to_string();
        let backoff = config.quorum.raft.retry_backoff;
        Ok(ReplicaNode::Starting(Box::new(StartingReplica {
            discovery: Discovery::new(config.status.clone(), cluster_id, now.mono),
            parts: Some((config, state)),
            pool: ConnectionPool::new(client_id, backoff, conn_ids.clone()),
            conn_ids,
            connections: AcceptedConnections::default(),
            events: VecDeque::new(),
            outputs: VecDeque::new(),
        })))
    }
}

/// Starts Raft in the deployment with this founding.
fn start_member<S: StateMachine>(
    mut config: NodeConfig<S>,
    founding: &Founding,
    mut state: PersistentState,
    connections: AcceptedConnections,
    conn_ids: ConnIdAllocator,
    now: Now,
) -> Result<RunningReplica<S>, RecoveryError> {
    config.quorum.cluster_id.clone_from(&founding.cluster_id);
    founding.add_initial_voters(config.status.key(), &config.quorum.listener, &mut state);
    RunningReplica::new(config, state, connections, conn_ids, now)
}

impl<S: StateMachine> StartingReplica<S> {
    fn handle(&mut self, now: Now, input: NodeInput) {
        self.connections.set_time(now.mono);
        match input {
            NodeInput::Accepted { conn, peer } => self.connections.add_connection(conn, peer),
            NodeInput::Frame { conn: conn @ ConnId::Accepted(_), frame } => {
                self.handle_request(now.mono, conn, &frame)
            }
            NodeInput::Closed { conn: conn @ ConnId::Accepted(_) } => {
                self.connections.remove_connection(conn)
            }
            // The founding is the only write before Raft starts.
            NodeInput::Disk(DiskDone::Durable { .. }) => self.discovery.on_saved(),
            NodeInput::Disk(DiskDone::Failed { error, .. }) => self
                .outputs
                .push_back(NodeOutput::Stopped { fault: Some(NodeFailure::other(error)) }),
            NodeInput::Shutdown => self.outputs.push_back(NodeOutput::Stopped { fault: None }),
            input => self.pool.handle(now.mono, input),
        }
    }

    fn handle_request(&mut self, now: MonoTime, conn: ConnId, frame: &Bytes) {
        let Some(slot) = self.connections.begin_request(conn) else {
            return;
        };
        let mut reader = Reader::from_shared(frame);
        let Ok(header) = RequestHeader::read_from(&mut reader) else {
            return self.connections.close_connection(conn);
        };

        let response: Response = match ApiKey::from_code(header.api_key) {
            api @ ApiKey::ApiVersions => {
                let request = Request::decode(api, header.api_version, &mut reader);
                let Ok(Request::ApiVersions(request)) = request else {
                    return self.connections.close_connection(conn);
                };
                let is_peer = self.connections.listener_index(conn) == REPLICA_LISTENER_INDEX;
                let request = StatusRequest::from_request(&request).filter(|_| is_peer);
                let status = request.map(|request| self.discovery.on_request(now, request));
                api_versions_response(status).into()
            }
            // The client learns that its request had no effect.
            ApiKey::Envelope => response_envelope(Err(ErrorCode::NotController)).into(),
            // The sender repeats the request, and the replica has started by then.
            _ => return self.connections.close_connection(conn),
        };
        Responder::new(slot, &header).send_response(&response, &mut self.connections);
    }

    /// Passes the answers of the peers to the discovery, and executes its outputs.
    fn drive(&mut self, now: Now) {
        self.pool.tick(now.mono);
        self.discovery.tick(now.mono);
        loop {
            if let Some(output) = self.discovery.poll() {
                self.execute(now, output);
                continue;
            }
            match self.pool.poll() {
                Some(PoolEvent::Response { id, result, .. }) => {
                    let answer = match result {
                        Ok(Response::ApiVersions(response)) => Answer::from_response(&response),
                        _ => Answer::Silent,
                    };
                    self.discovery.on_answer(now.mono, id, answer);
                }
                Some(_) => {}
                None => return self.collect_outputs(),
            }
        }
    }

    fn execute(&mut self, now: Now, output: DiscoveryOutput) {
        match output {
            DiscoveryOutput::Request { id, to, request } => {
                let request = request.to_request().into();
                self.pool.send_request(now.mono, &to, id, request, REQUEST_TIMEOUT);
            }
            DiscoveryOutput::Save(founding) => {
                let owner = self.discovery.status().key();
                let op = DiskWrite::SaveFounding { founding, owner, at: now.wall };
                self.outputs.push_back(NodeOutput::Disk(DiskJob::Write { seq: DiskSeq(0), op }));
            }
            DiscoveryOutput::Warning(text) => self.events.push_back(NodeEvent::Warning(text)),
        }
    }

    /// The replica that continues with the accepted connections, once the founding is durable.
    fn start_if_member(&mut self, now: Now) -> Option<RunningReplica<S>> {
        let founding = self.discovery.status().founding()?.clone();
        let (mut config, state) = self.parts.take()?;
        config.status = self.discovery.status().clone();
        self.pool.close_all(now.mono);
        self.collect_outputs();

        let (connections, conn_ids) = (mem::take(&mut self.connections), self.conn_ids.clone());
        match start_member(config, &founding, state, connections, conn_ids, now) {
            Ok(mut replica) => {
                replica.events = mem::take(&mut self.events);
                replica.outputs = mem::take(&mut self.outputs);
                Some(replica)
            }
            Err(error) => {
                self.outputs
                    .push_back(NodeOutput::Stopped { fault: Some(NodeFailure::other(error)) });
                None
            }
        }
    }

    fn collect_outputs(&mut self) {
        self.connections.drain_outputs(&mut self.outputs);
        self.pool.drain_outputs(&mut self.outputs);
    }
}

impl<S: StateMachine> Node for ReplicaNode<S> {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        match self {
            ReplicaNode::Starting(node) => node.handle(now, input),
            ReplicaNode::Running(node) => node.handle(now, input),
        }
    }

    fn drive(&mut self, now: Now) {
        match self {
            ReplicaNode::Running(node) => node.drive(now),
            ReplicaNode::Starting(node) => {
                node.drive(now);
                if let Some(mut started) = node.start_if_member(now) {
                    started.drive(now);
                    *self = ReplicaNode::Running(Box::new(started));
                }
            }
        }
    }

    fn poll_event(&mut self) -> Option<NodeEvent> {
        match self {
            ReplicaNode::Starting(node) => node.events.pop_front(),
            ReplicaNode::Running(node) => node.poll_event(),
        }
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        match self {
            ReplicaNode::Starting(node) => node.outputs.pop_front(),
            ReplicaNode::Running(node) => node.poll(),
        }
    }

    fn deadline(&self) -> Option<MonoTime> {
        match self {
            ReplicaNode::Starting(node) => {
                let deadlines = [node.pool.deadline(), node.discovery.deadline()];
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
