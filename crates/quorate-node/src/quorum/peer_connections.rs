//! The connections of the quorum to its peers.

use quorate_raft::{self as raft, OutboundId};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{MonoTime, NodeId};

use super::{Quorum, QuorumEvent};
use crate::connection_pool::PoolEvent;
use crate::io::{NodeInput, Now};

const RAFT_CLIENT_PREFIX: &str = "raft-client-";

/// The client id in the requests of a node's Raft, as in Kafka.
pub fn raft_client_id(node: NodeId) -> String {
    format!("{RAFT_CLIENT_PREFIX}{node}")
}

/// The node in a [`raft_client_id`]. Any client can claim it.
pub fn node_of_raft_client(client_id: &str) -> Option<NodeId> {
    NodeId::from_wire(client_id.strip_prefix(RAFT_CLIENT_PREFIX)?.parse().ok()?)
}

impl Quorum {
    /// Processes the events of the connection pool.
    pub(super) fn process_pool_events(&mut self, now: Now) {
        while let Some(event) = self.pool.poll() {
            match event {
                PoolEvent::Response { id, result, is_sent } => {
                    self.on_response(now, OutboundId(id), result, is_sent);
                }
                PoolEvent::Receiving { address, bytes, elapsed } => {
                    self.on_partial_response(now.mono, &address, bytes, elapsed);
                    if let Some(node) = self.node_ids.get(&address) {
                        self.step_raft(now, raft::RaftInput::Receiving { node: *node });
                    }
                }
                PoolEvent::LoginFailed { address, reason } => {
                    let text = format!("cannot log in to {address}: {reason}");
                    self.events.push_back(QuorumEvent::Warning(text));
                }
                PoolEvent::PeerDown { address } => {
                    if let Some(node) = self.node_ids.get(&address) {
                        self.step_raft(now, raft::RaftInput::PeerDown { node: *node });
                    }
                }
            }
        }
    }

    /// Keeps the connections between the followers open. Otherwise a failover would wait for two
    /// handshakes: one before the votes, and one before the first fetch.
    ///
    /// The requests show that a connection still works, and their responses are ignored.
    pub(super) fn ping_other_followers(&mut self, now: MonoTime) {
        let is_following = self.raft.role() == raft::Role::Follower && self.raft.has_live_leader();
        if now < self.next_ping_at || !is_following || !self.raft.is_voter() {
            return;
        }
        self.next_ping_at = now + self.config.raft.fetch_timeout;

        let is_other =
            |id: &NodeId| *id != self.config.raft.local.id && Some(*id) != self.raft.leader();
        let followers = self.raft.voters().ids().filter(is_other);
        for address in Vec::from_iter(followers.filter_map(|id| self.voter_address(id))) {
            let id = self.divergence_checks.next_id();
            let ping = self.request_to_wire(&raft::rpc::Request::ApiVersions);
            self.pool.send_request(now, &address, id.0, ping, self.config.raft.request_timeout);
        }
    }

    /// Warns once when this node begins to wait for another process with its id, and once
    /// about each wrong address of a voter.
    pub(super) fn report_identity_conflict(&mut self) {
        while let Some(wrong) = self.raft.poll_wrong_address() {
            self.events.push_back(QuorumEvent::Warning(wrong.to_string()));
        }

        let conflict = self.raft.identity_conflict();
        if conflict == self.identity_conflict {
            return;
        }

        if let Some(conflict) = &conflict {
            self.events.push_back(QuorumEvent::Warning(conflict.to_string()));
        }
        self.identity_conflict = conflict;
    }

    /// Names this node in the client id of its requests, as a replica with that id would. Call it
    /// before the first request.
    pub fn set_client_node(&mut self, node: NodeId) {
        self.pool.set_client_id(raft_client_id(node));
    }

    /// Sets the credentials for peers that require authentication.
    pub fn set_credentials(&mut self, credentials: Credentials, nonces: Nonces) {
        self.pool.set_credentials(credentials, nonces);
    }

    /// Handles the result of a disk job or of lookups, or an input of a connection to a peer.
    /// Others are ignored.
    pub fn handle(&mut self, now: Now, input: NodeInput) {
        if let NodeInput::Disk(done) = input {
            return self.on_disk_done(now, done);
        }
        if let NodeInput::LookupProblems { problems } = input {
            self.peer_hosts.problems = problems;
            return;
        }

        self.pool.handle(now.mono, input);
        self.process_pool_events(now);
    }
}
