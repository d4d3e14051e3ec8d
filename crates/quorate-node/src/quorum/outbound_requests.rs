//! Requests to peers: sends Raft's requests, and converts their responses from Kafka's messages.
//! `request_messages.rs` converts the requests.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::batch::{BatchView, valid_prefix};
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{AcceptsRedaction, Extension};
use quorate_protocol::messages::{FetchRequest, FetchSnapshotRequest};
use quorate_protocol::messages::{FetchResponse, FetchSnapshotResponse, Request, Response};
use quorate_raft::rpc::{self, FetchResult, LeaderAndEpoch};
use quorate_raft::{Destination, OutboundId, RaftBatch, Role, RpcError};
use quorate_types::{
    Endpoint, Epoch, ErrorCode, MonoTime, NodeId, Offset, OffsetAndEpoch, VersionRange,
};

use super::conversions::{
    add_window_tag, pick_endpoint, port_from_wire, single_item, window_from_wire,
};
use super::local_replica::LocalReplica;
use super::observer_identity::move_replica_id_to_tag;
use super::outbox::Outbox;
use super::peer_contacts::PeerContacts;
use super::peer_errors::PeerErrors;
use super::recovered_log::PeerLog;
use super::request_messages::request_to_wire;
use super::snapshot_verifier::SnapshotVerifier;
use crate::connection_pool::{ConnectionPool, OutboundError};
use crate::io::{Address, Now};

/// Requests that are not Raft's have this id or a larger one, which Raft never uses.
const FIRST_CHECK_ID: u64 = 1 << 63;

const RAFT_CLIENT_PREFIX: &str = "raft-client-";

/// The client id in the requests of a node's Raft, as in Kafka.
pub fn raft_client_id(node: NodeId) -> String {
    format!("{RAFT_CLIENT_PREFIX}{node}")
}

/// The node in a [`raft_client_id`]. Any client can claim it.
pub fn node_of_raft_client(client_id: &str) -> Option<NodeId> {
    NodeId::from_wire(client_id.strip_prefix(RAFT_CLIENT_PREFIX)?.parse().ok()?)
}

/// The partition and the leadership in a response to an election request. Their types differ, their
/// fields do not.
macro_rules! election_response {
    ($local:expr, $response:expr) => {{
        check_response_error($response.error_code)?;
        let endpoints = &$response.node_endpoints;
        let endpoint = endpoints.first().map(|node| (node.host.clone(), node.port));
        let partition = single_partition($response.topics, |topic| topic.partitions)?;
        let epoch = partition.leader_epoch;
        let leader = partition.leader_id;
        let leadership = leader_and_epoch_from_wire($local, epoch, leader, endpoint);
        (partition, leadership)
    }};
}

/// A request without a response yet.
#[derive(Debug)]
struct OutboundRequest {
    /// The receiver, if its address is known.
    to: Option<Address>,
    /// Where the records of the response must begin, if the request determines that.
    fetch_offset: Option<Offset>,
    /// Whether the request belongs to a divergence check, and not to Raft.
    is_check: bool,
}

/// A request to a peer whose address is known.
#[derive(Debug)]
pub(super) struct PeerRequest {
    pub(super) id: OutboundId,
    pub(super) to: Address,
    pub(super) body: rpc::Request,
    pub(super) timeout: Duration,
}

/// The result of a request.
pub(super) struct CompletedRequest {
    /// The receiver, if its address is known.
    pub(super) peer: Option<Address>,
    pub(super) peer_log: PeerLog,
    /// Whether the request belongs to a check, and not to Raft.
    pub(super) is_check: bool,
    pub(super) result: Result<rpc::PeerResponse<Bytes>, RpcError>,
}

/// The connections to the peers, and the requests on them.
#[derive(Debug)]
pub(super) struct PeerClient {
    pub(super) pool: ConnectionPool,
    pub(super) contacts: PeerContacts,
    outbound_requests: BTreeMap<OutboundId, OutboundRequest>,
    check_count: u64,
    /// The ids of nodes by their addresses.
    node_ids: BTreeMap<Address, NodeId>,
    peer_errors: PeerErrors,
    next_ping_at: MonoTime,
    /// The extensions for the next fetch of Raft.
    next_fetch_tags: UnknownTags,
    pub(super) accepts_redaction: bool,
    /// Checks the snapshot that is being fetched.
    snapshot_verifier: SnapshotVerifier,
}

impl PeerClient {
    pub(super) fn new(pool: ConnectionPool) -> PeerClient {
        PeerClient {
            pool,
            contacts: PeerContacts::default(),
            outbound_requests: BTreeMap::new(),
            check_count: 0,
            node_ids: BTreeMap::new(),
            peer_errors: PeerErrors::default(),
            next_ping_at: MonoTime::ZERO,
            next_fetch_tags: UnknownTags::default(),
            accepts_redaction: false,
            snapshot_verifier: SnapshotVerifier::default(),
        }
    }

    /// An id for a request that is not Raft's.
    pub(super) fn next_check_id(&mut self) -> OutboundId {
        self.check_count += 1;
        OutboundId(FIRST_CHECK_ID + self.check_count - 1)
    }

    pub(super) fn node_at(&self, address: &Address) -> Option<NodeId> {
        self.node_ids.get(address).copied()
    }

    /// Whether a peer that still responds rejects the principal of this node.
    pub(super) fn is_denied(&self) -> bool {
        self.peer_errors.denying_peers().any(|peer| self.contacts.is_responding(peer))
    }

    /// Keeps the connections between the followers open. Otherwise a failover would wait for two
    /// handshakes: one before the votes, and one before the first fetch.
    ///
    /// The requests show that a connection still works, and their responses are ignored.
    pub(super) fn ping_other_followers(&mut self, local: &LocalReplica, now: MonoTime) {
        let is_following = local.raft.role() == Role::Follower && local.raft.has_live_leader();
        if now < self.next_ping_at || !is_following || !local.raft.is_voter() {
            return;
        }
        self.next_ping_at = now + local.config.raft.fetch_timeout;

        let is_other =
            |id: &NodeId| *id != local.config.raft.local.id && Some(*id) != local.raft.leader();
        let followers = local.raft.voters().ids().filter(is_other);
        for address in followers.filter_map(|id| local.voter_address(id)).collect::<Vec<_>>() {
            let id = self.next_check_id();
            let ping = request_to_wire(&local.config, &rpc::Request::ApiVersions);
            self.pool.send_request(now, &address, id.0, ping, local.config.raft.request_timeout);
        }
    }

    /// Finds the address for a request of Raft. Without an address, the request fails.
    pub(super) fn resolve(
        &mut self,
        local: &LocalReplica,
        request: OutboundId,
        to: &Destination,
        body: rpc::Request,
        timeout: Duration,
    ) -> Option<PeerRequest> {
        debug_assert!(request.0 < FIRST_CHECK_ID, "Raft uses the id of a check");
        let address = match to {
            Destination::Node { id, endpoints } => {
                let address = pick_endpoint(endpoints, &local.config.listener).map(Address::from);

                // The probe of a mistyped address may go to another voter, which keeps its address.
                if let Some(address) = &address
                    && self.node_ids.get(address).is_none_or(|known| {
                        known != id && local.voter_address(*known).as_ref() != Some(address)
                    })
                {
                    self.node_ids.insert(address.clone(), *id);
                }
                address
            }
            Destination::Bootstrap(index) => local.config.bootstrap_servers.get(*index).cloned(),
        };

        let Some(to) = address else {
            let sent = OutboundRequest { to: None, fetch_offset: None, is_check: false };
            self.outbound_requests.insert(request, sent);
            self.pool.fail_request(request.0);
            return None;
        };
        Some(PeerRequest { id: request, to, body, timeout })
    }

    /// Replaces the tagged fields of the next fetch.
    pub(super) fn set_next_fetch_tags(&mut self, tags: UnknownTags) {
        self.next_fetch_tags = tags;
    }

    /// Sends a request at once.
    pub(super) fn send_to_peer(&mut self, local: &LocalReplica, now: Now, request: PeerRequest) {
        let PeerRequest { id, to, body, timeout } = request;
        let is_check = id.0 >= FIRST_CHECK_ID;
        let mut message = request_to_wire(&local.config, &body);

        match &mut message {
            // A check looks at one batch only, and a response has at least one batch whatever the
            // limit.
            Request::Fetch(fetch) if is_check => fetch.max_bytes = 1,
            Request::Fetch(fetch) => fetch.unknown_tags = std::mem::take(&mut self.next_fetch_tags),
            _ => {}
        }
        if let (Request::Fetch(message), rpc::Request::Fetch(fetch)) = (&mut message, &body)
            && !is_check
            && (local.raft.is_voter() || fetch.window > 1)
        {
            add_window_tag(&mut message.unknown_tags, fetch.window);
        }
        if let Request::Fetch(FetchRequest { unknown_tags, .. })
        | Request::FetchSnapshot(FetchSnapshotRequest { unknown_tags, .. }) = &mut message
            && self.accepts_redaction
        {
            AcceptsRedaction::default().add_to(unknown_tags);
        }
        if local.may_be_mistaken_for_voter() {
            move_replica_id_to_tag(&mut message);
        }
        self.pool.send_request(now.mono, &to, id.0, message, timeout);

        // A check gets the batch around its record, and a window continues its previous response.
        let fetch_offset = match body {
            rpc::Request::Fetch(fetch) if !is_check && fetch.window <= 1 => Some(fetch.offset),
            _ => None,
        };
        let sent = OutboundRequest { to: Some(to), fetch_offset, is_check };
        let previous = self.outbound_requests.insert(id, sent);
        debug_assert!(previous.is_none(), "two requests have the id {}", id.0);
    }

    /// Decodes the result of a request. Returns `None` for a ping.
    pub(super) fn on_response(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        now: Now,
        request: OutboundId,
        result: Result<Response, OutboundError>,
        is_sent: bool,
    ) -> Option<CompletedRequest> {
        let sent = self.outbound_requests.remove(&request)?;

        if let Some(to) = &sent.to {
            let peer = (to, self.node_at(to));
            let error = result.as_ref().err();
            self.contacts.record_peer_response(local, outbox, now.mono, peer, error, is_sent);
        }

        let mut peer_log = PeerLog::default();
        let mut result = match result {
            Ok(mut response) => {
                peer_log = PeerLog::of_response(&mut response);
                self.peer_response_from_wire(local, outbox, &sent, response)
            }
            Err(OutboundError::TimedOut) => Err(RpcError::TimedOut),
            Err(OutboundError::Disconnected) => Err(RpcError::Disconnected),
            Err(OutboundError::Unsupported) => Err(RpcError::Unsupported),
            Err(OutboundError::Malformed) => Err(RpcError::Malformed),
        };

        // A login is renewed only on an idle connection. Acknowledgements would wait until a whole
        // window has expired, so the window is closed beforehand.
        if let (Some(to), Ok(rpc::PeerResponse::Fetch(fetch))) = (&sent.to, &mut result)
            && self.pool.renews_login_by(to, now.mono + local.config.raft.request_timeout)
        {
            fetch.max_window = 1;
        }

        if let (Some(to), Some(error)) = (&sent.to, request_level_error(&result))
            && let Some(text) = self.peer_errors.record_error(to, error, &local.config.cluster_id)
        {
            outbox.warn(text);
        }

        if let (Some(to), Some(is_rejected)) = (&sent.to, is_rejection(&result)) {
            self.pool.record_outcome(now.mono, to, is_rejected);
        }

        Some(CompletedRequest { peer: sent.to, peer_log, is_check: sent.is_check, result })
    }

    fn peer_response_from_wire(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        sent: &OutboundRequest,
        response: Response,
    ) -> Result<rpc::PeerResponse<Bytes>, RpcError> {
        match response {
            Response::Vote(response) => {
                let (partition, leadership) = election_response!(local, response);
                Ok(rpc::PeerResponse::Vote(rpc::VoteResponse {
                    error: partition.error_code,
                    leadership,
                    granted: partition.vote_granted,
                }))
            }
            Response::BeginQuorumEpoch(response) => {
                let (partition, leadership) = election_response!(local, response);
                Ok(rpc::PeerResponse::BeginQuorumEpoch(rpc::QuorumEpochResponse {
                    error: partition.error_code,
                    leadership,
                }))
            }
            Response::EndQuorumEpoch(response) => {
                let (partition, leadership) = election_response!(local, response);
                Ok(rpc::PeerResponse::EndQuorumEpoch(rpc::QuorumEpochResponse {
                    error: partition.error_code,
                    leadership,
                }))
            }

            Response::Fetch(response) => self.fetch_response_from_wire(local, sent, response),
            Response::FetchSnapshot(response) => {
                self.fetch_snapshot_response_from_wire(local, outbox, sent, response)
            }

            Response::AddRaftVoter(response) => {
                Ok(rpc::PeerResponse::AddVoter(rpc::VoterChangeResponse {
                    error: response.error_code,
                    message: response.error_message,
                }))
            }
            Response::RemoveRaftVoter(response) => {
                Ok(rpc::PeerResponse::RemoveVoter(rpc::VoterChangeResponse {
                    error: response.error_code,
                    message: response.error_message,
                }))
            }
            Response::UpdateRaftVoter(response) => {
                let leader = &response.current_leader;
                let endpoint = port_from_wire(leader.port).map(|port| (leader.host.clone(), port));
                Ok(rpc::PeerResponse::UpdateVoter(rpc::QuorumEpochResponse {
                    error: response.error_code,
                    leadership: leader_and_epoch_from_wire(
                        local,
                        leader.leader_epoch,
                        leader.leader_id,
                        endpoint,
                    ),
                }))
            }

            Response::ApiVersions(response) => {
                let features = &response.supported_features;
                let kraft = features.iter().find(|feature| feature.name == "kraft.version");
                Ok(rpc::PeerResponse::ApiVersions(rpc::ApiVersionsResponse {
                    error: response.error_code,
                    kraft_versions: kraft.map(|range| VersionRange {
                        min: range.min_version,
                        max: range.max_version,
                    }),
                }))
            }
            _ => Err(RpcError::Malformed),
        }
    }

    fn fetch_response_from_wire(
        &self,
        local: &LocalReplica,
        sent: &OutboundRequest,
        response: FetchResponse,
    ) -> Result<rpc::PeerResponse<Bytes>, RpcError> {
        check_response_error(response.error_code)?;
        let endpoint = response
            .node_endpoints
            .first()
            .and_then(|node| Some((node.host.clone(), port_from_wire(node.port)?)));
        let partition = single_partition(response.responses, |topic| topic.partitions)?;

        let diverging = &partition.diverging_epoch;
        let snapshot = &partition.snapshot_id;
        let mut has_damaged_batch = false;
        let body = if diverging.epoch >= 0 {
            FetchResult::Diverging(OffsetAndEpoch::new(diverging.end_offset, diverging.epoch))
        } else if snapshot.epoch >= 0 || snapshot.end_offset >= 0 {
            FetchResult::Snapshot(OffsetAndEpoch::new(snapshot.end_offset, snapshot.epoch))
        } else {
            let bytes = partition.records.unwrap_or_default();
            let mut from = sent.fetch_offset.unwrap_or_default();
            if sent.fetch_offset.is_none()
                && let Ok(Some(first)) = BatchView::first(&bytes)
            {
                from = first.base_offset();
            }
            let (batches, all_valid) = decode_valid_batches(bytes, from);
            has_damaged_batch = !all_valid;
            if batches.is_empty() { FetchResult::Nothing } else { FetchResult::Records(batches) }
        };

        let leader = &partition.current_leader;
        Ok(rpc::PeerResponse::Fetch(rpc::PeerFetchResponse {
            error: partition.error_code,
            leadership: leader_and_epoch_from_wire(
                local,
                leader.leader_epoch,
                leader.leader_id,
                endpoint,
            ),
            high_watermark: Offset::from_wire(partition.high_watermark),
            body,
            has_damaged_batch,
            max_window: window_from_wire(&response.unknown_tags).unwrap_or(1),
        }))
    }

    fn fetch_snapshot_response_from_wire(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        sent: &OutboundRequest,
        response: FetchSnapshotResponse,
    ) -> Result<rpc::PeerResponse<Bytes>, RpcError> {
        check_response_error(response.error_code)?;
        let endpoint = response.node_endpoints.first().map(|node| (node.host.clone(), node.port));
        let partition = single_partition(response.topics, |topic| topic.partitions)?;
        let leader = &partition.current_leader;
        let leadership =
            leader_and_epoch_from_wire(local, leader.leader_epoch, leader.leader_id, endpoint);

        let id = OffsetAndEpoch::new(partition.snapshot_id.end_offset, partition.snapshot_id.epoch);
        let size = partition.size;
        let position = partition.position;
        let chunk = partition.unaligned_records;

        // The disk worker would also find the damage, but as a failed write, which stops this node.
        let mut error = partition.error_code;
        if error.is_none()
            && !sent.is_check
            && let Err(corrupt) = self.snapshot_verifier.verify_chunk(id, position, size, &chunk)
        {
            if let Some(peer) = &sent.to
                && !corrupt.is_known
            {
                let problem = corrupt.problem;
                let text = format!(
                    "snapshot {id} is damaged at {peer} ({problem}); this node cannot catch up until \
                     there is another snapshot or another leader; restart that controller, which \
                     checks its files at startup"
                );
                outbox.warn(text);
            }
            // Raft drops the received chunks and fetches from the leader again.
            error = ErrorCode::SnapshotNotFound;
        }

        Ok(rpc::PeerResponse::FetchSnapshot(rpc::PeerFetchSnapshotResponse {
            error,
            leadership,
            id,
            size,
            position,
            len: chunk.len() as u64,
            payload: chunk,
        }))
    }
}

/// The leader and epoch of a response. The endpoint in it has no listener name; it is on the
/// controllers' listener.
fn leader_and_epoch_from_wire(
    local: &LocalReplica,
    epoch: i32,
    leader: i32,
    endpoint: Option<(String, u16)>,
) -> LeaderAndEpoch {
    let endpoints =
        endpoint.map(|(host, port)| Endpoint { name: local.config.listener.clone(), host, port });
    LeaderAndEpoch {
        epoch: Epoch(epoch),
        leader: NodeId::from_wire(leader),
        endpoints: endpoints.into_iter().collect(),
    }
}

/// The valid batches of a fetch response that continue a log ending at `from`, and whether all of
/// them are valid. Nothing after an invalid batch is kept, because the log must have no gap.
fn decode_valid_batches(bytes: Bytes, from: Offset) -> (Vec<RaftBatch<Bytes>>, bool) {
    let found = valid_prefix(bytes, from);
    let mut all_valid = found.error.is_none();
    let mut batches = Vec::new();

    for view in found.batches {
        let control = if view.is_control() {
            match view.control_records() {
                Ok(control) => control,
                Err(_) => {
                    all_valid = false;
                    break;
                }
            }
        } else {
            Vec::new()
        };

        batches.push(RaftBatch {
            base: view.base_offset(),
            end: view.end_offset(),
            epoch: view.epoch(),
            control_records: control,
            payload: view.into_bytes(),
        });
    }
    (batches, all_valid)
}

/// The request-level error of a response; `None` without a response.
fn request_level_error(result: &Result<rpc::PeerResponse<Bytes>, RpcError>) -> Option<ErrorCode> {
    match result {
        // Peers respond to ApiVersions even if they reject everything else.
        Ok(rpc::PeerResponse::ApiVersions(_)) => None,
        Ok(_) => Some(ErrorCode::None),
        Err(RpcError::Refused(error)) => Some(*error),
        Err(_) => None,
    }
}

/// Whether a response has an error; `None` without a response.
fn is_rejection(result: &Result<rpc::PeerResponse<Bytes>, RpcError>) -> Option<bool> {
    match result {
        Ok(response) => Some(!response.error().is_none()),
        Err(RpcError::Refused(_)) => Some(true),
        Err(_) => None,
    }
}

fn check_response_error(error: ErrorCode) -> Result<(), RpcError> {
    if error.is_none() { Ok(()) } else { Err(RpcError::Refused(error)) }
}

/// The partition of a response that has exactly one.
fn single_partition<T, P>(
    topics: Vec<T>,
    partitions: impl FnOnce(T) -> Vec<P>,
) -> Result<P, RpcError> {
    single_item(topics).and_then(|topic| single_item(partitions(topic))).ok_or(RpcError::Malformed)
}
