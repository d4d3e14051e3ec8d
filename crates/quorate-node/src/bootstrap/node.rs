//! Connects a [`Discovery`] to the peers and the disk.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{
    ApiKey, ApiVersionsResponse, EnvelopeResponse, Request, RequestHeader, Response,
};
use quorate_raft::DiskSeq;
use quorate_sasl::{Credentials, Mechanism, Nonces, SaslConfig};
use quorate_types::{ErrorCode, MonoTime};

use super::{Answer, Discovery, DiscoveryOutput, NodeStatus, StatusRequest};
use crate::accepted_connections::{AcceptedConnections, ResponseSlot};
use crate::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use crate::disk::{DiskDone, DiskJob, DiskWrite};
use crate::events::NodeEvent;
use crate::io::{ConnId, Node, NodeFailure, NodeInput, NodeOutput, Now};
use crate::metrics::NodeMetrics;
use crate::responder::Responder;
use crate::sasl_logins::{LoginOutcome, SaslLogins};

/// After this time a peer counts as silent for one round.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// ApiVersions has only a few tagged fields, and no other request is decoded here.
const MAX_ENTRIES: usize = 100;

/// The listener to which peers connect.
const PEER_LISTENER_INDEX: usize = 0;

/// A node that bootstraps or finds its cluster. It does no I/O itself.
///
/// A [`BootstrapNode`](super::BootstrapNode) runs it, and then the member on the same connections.
pub struct DiscoveryNode {
    discovery: Discovery,
    api_versions: ApiVersionsResponse,
    conn_ids: ConnIdAllocator,
    connections: AcceptedConnections,
    /// The configuration and the logins of the peers' listener, if it requires SASL.
    sasl: Option<(SaslConfig, SaslLogins)>,
    pool: ConnectionPool,
    events: VecDeque<NodeEvent>,
    outputs: VecDeque<NodeOutput>,
}

/// What a [`DiscoveryNode`] leaves to the member that follows it.
#[derive(Default)]
pub struct Handover {
    /// The accepted connections, which stay open.
    pub connections: AcceptedConnections,
    /// Allocates ids that the closed outbound connections did not have.
    pub conn_ids: ConnIdAllocator,
    /// The events that have not been polled.
    pub events: VecDeque<NodeEvent>,
    /// The outputs that have not been polled.
    pub outputs: VecDeque<NodeOutput>,
}

impl Handover {
    /// Closes the accepted connections, for a member that cannot continue their logins. Their
    /// clients connect again.
    pub fn close_connections(&mut self) {
        self.connections.close_all();
        self.connections.drain_outputs(&mut self.outputs);
    }
}

impl DiscoveryNode {
    /// The node responds to ApiVersions with `api_versions`, and connects to a peer again after
    /// `backoff`.
    pub fn new(
        discovery: Discovery,
        api_versions: ApiVersionsResponse,
        backoff: Duration,
    ) -> DiscoveryNode {
        let conn_ids = ConnIdAllocator::default();
        let client_id = discovery.status().node.to_string();
        DiscoveryNode {
            discovery,
            api_versions,
            pool: ConnectionPool::new(client_id, backoff, conn_ids.clone()),
            conn_ids,
            connections: AcceptedConnections::default(),
            sasl: None,
            events: VecDeque::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Requires a login on the peers' listener before the status is reported. Only the users of
    /// PLAIN can log in, because the users of SCRAM are in the log.
    pub fn require_login(&mut self, config: SaslConfig, nonces: Nonces) {
        self.sasl = Some((config, SaslLogins::new(nonces)));
    }

    /// Sets the credentials with which this node logs in to its peers.
    pub fn set_credentials(&mut self, credentials: Credentials, nonces: Nonces) {
        self.pool.set_credentials(credentials, nonces);
    }

    /// The status of this node.
    pub(crate) fn status(&self) -> &NodeStatus {
        self.discovery.status()
    }

    /// Passes the answers of the peers to the discovery, and executes its outputs.
    fn discover(&mut self, now: Now) {
        if let Some((_, logins)) = &mut self.sasl {
            logins.respond_to_failed_logins(now.mono, &mut self.connections);
        }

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
                Some(PoolEvent::LoginFailed { address, reason }) => {
                    let text = format!("cannot log in to {address}: {reason}");
                    self.events.push_back(NodeEvent::Warning(text));
                }
                Some(_) => {}
                None => return self.collect_outputs(),
            }
        }
    }

    /// Closes the connections to the peers, and hands over the accepted connections.
    pub(super) fn hand_over(&mut self, now: MonoTime) -> Handover {
        self.pool.close_all(now);
        self.collect_outputs();
        Handover {
            connections: mem::take(&mut self.connections),
            conn_ids: self.conn_ids.clone(),
            events: mem::take(&mut self.events),
            outputs: mem::take(&mut self.outputs),
        }
    }

    /// Stops the node, with the reason if it has failed.
    pub(super) fn stop(&mut self, fault: Option<NodeFailure>) {
        self.outputs.push_back(NodeOutput::Stopped { fault });
    }

    fn handle_request(&mut self, now: MonoTime, conn: ConnId, frame: &Bytes) {
        let Some(slot) = self.connections.begin_request(conn) else {
            return;
        };
        if !self.authenticate_frame(now, slot, frame) {
            return;
        }

        let mut reader = Reader::from_shared(frame).with_max_entries(MAX_ENTRIES);
        let Ok(header) = RequestHeader::read_from(&mut reader) else {
            return self.connections.close_connection(conn);
        };

        let response: Response = match ApiKey::from_code(header.api_key) {
            api @ ApiKey::ApiVersions => {
                let request = Request::decode(api, header.api_version, &mut reader);
                let Ok(Request::ApiVersions(request)) = request else {
                    return self.connections.close_connection(conn);
                };

                let mut response = self.api_versions.clone();
                super::add_cluster_identity(&request, &mut response, None, false);

                let is_peer = self.connections.listener_index(conn) == PEER_LISTENER_INDEX
                    && !self.sasl.as_ref().is_some_and(|(_, logins)| logins.is_pending(conn));
                if is_peer && let Some(request) = StatusRequest::from_request(&request) {
                    self.discovery.on_request(now, request).add_to_response(&mut response);
                }
                response.into()
            }
            // The client learns that its request had no effect.
            ApiKey::Envelope => {
                let error_code = ErrorCode::NotController;
                EnvelopeResponse { response_data: None, error_code, ..Default::default() }.into()
            }
            // The sender retries the request, and the member has started by then.
            _ => return self.connections.close_connection(conn),
        };
        Responder::new(slot, &header).send_response(&response, &mut self.connections);
    }

    /// Whether a frame is a request. Otherwise it belongs to a login and is processed here.
    fn authenticate_frame(&mut self, now: MonoTime, slot: ResponseSlot, frame: &Bytes) -> bool {
        let conn = slot.conn();
        let is_peer_listener = self.connections.listener_index(conn) == PEER_LISTENER_INDEX;
        let Some((config, logins)) = self.sasl.as_mut().filter(|_| is_peer_listener) else {
            return true;
        };

        // A client gives up after a refused login, but retries after a closed connection. The retry
        // can succeed once the member runs, which knows the SCRAM users.
        if is_scram_handshake(frame) {
            self.connections.close_connection(conn);
            return false;
        }

        let users = &mut BTreeMap::new();
        let outcome = logins.handle_frame(now, slot, frame, config, users, &mut self.connections);
        if let LoginOutcome::Close(_) = outcome {
            logins.remove_connection(conn);
            self.connections.close_connection(conn);
        }
        outcome == LoginOutcome::Request
    }

    fn execute(&mut self, now: Now, output: DiscoveryOutput) {
        match output {
            DiscoveryOutput::Request { id, to, request } => {
                // The answers so far have not ended the wait, so they may come from another node.
                self.pool.record_outcome(now.mono, &to, true);

                let request = request.to_request().into();
                self.pool.send_request(now.mono, &to, id, request, REQUEST_TIMEOUT);
            }
            DiscoveryOutput::Save(bootstrap) => {
                let owner = self.status().key();
                let op = DiskWrite::SaveBootstrap { bootstrap, owner, at: now.wall };
                self.outputs.push_back(NodeOutput::Disk(DiskJob::Write { seq: DiskSeq(0), op }));
            }
            DiscoveryOutput::Warning(text) => self.events.push_back(NodeEvent::Warning(text)),
        }
    }

    fn collect_outputs(&mut self) {
        self.connections.drain_outputs(&mut self.outputs);
        self.pool.drain_outputs(&mut self.outputs);
    }
}

fn is_scram_handshake(frame: &Bytes) -> bool {
    let mut reader = Reader::from_shared(frame);
    let header = RequestHeader::read_from(&mut reader).ok();
    let Some(header) = header.filter(|header| header.api_key == ApiKey::SaslHandshake.code())
    else {
        return false;
    };

    let request = Request::decode(ApiKey::SaslHandshake, header.api_version, &mut reader);
    matches!(request, Ok(Request::SaslHandshake(request))
        if matches!(Mechanism::from_name(&request.mechanism), Some(Mechanism::Scram(_))))
}

impl Node for DiscoveryNode {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        self.connections.set_time(now.mono);
        match input {
            NodeInput::Accepted { conn, peer } => {
                if let (Some((_, logins)), PEER_LISTENER_INDEX) =
                    (&mut self.sasl, peer.listener_index)
                {
                    logins.add_connection(conn);
                }
                self.connections.add_connection(conn, peer);
            }
            NodeInput::Frame { conn: conn @ ConnId::Accepted(_), frame } => {
                self.handle_request(now.mono, conn, &frame)
            }
            NodeInput::Closed { conn: conn @ ConnId::Accepted(_), .. } => {
                if let Some((_, logins)) = &mut self.sasl {
                    logins.remove_connection(conn);
                }
                self.connections.remove_connection(conn);
            }
            // The bootstrap is the only write before Raft starts.
            NodeInput::Disk(DiskDone::Durable { .. }) => self.discovery.on_saved(),
            NodeInput::Disk(DiskDone::Failed { error, .. }) => {
                self.stop(Some(NodeFailure::Disk(error.to_string())))
            }
            NodeInput::Shutdown => self.stop(None),
            input => self.pool.handle(now.mono, input),
        }
    }

    fn drive(&mut self, now: Now) {
        self.discover(now);
    }

    fn poll_event(&mut self) -> Option<NodeEvent> {
        self.events.pop_front()
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        let logins = self.sasl.as_ref().and_then(|(_, logins)| logins.deadline());
        [self.pool.deadline(), self.discovery.deadline(), logins].into_iter().flatten().min()
    }
}
