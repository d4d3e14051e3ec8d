//! Keeps the requests of peers until they have their responses, and adds the bytes of batches and
//! snapshots to Raft's responses.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::messages::Response;
use quorate_raft::rpc::{self, FetchResult, LeaderAndEpoch};
use quorate_raft::{RaftInput, RequestId, Role};
use quorate_types::{DirectoryId, ErrorCode, MonoTime, NodeId, Offset, ReplicaKey};

use super::QuorumEvent;
use super::conversions::{add_window_tag, pick_endpoint};
use super::disk_reads::{DiskReads, PendingRead};
use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use super::reader_speed::Speed;
use super::recovered_log::add_recovery_tag;
use super::response_budget::{MAX_SMALL_BYTES, ResponseBudget, UnreadResponse, WaitingResponse};
use super::responses::{
    fetch_response_to_wire, fetch_snapshot_response_to_wire, first_version_with_endpoints,
    leadership_in_response, response_to_wire,
};
use super::slow_link::LinkMonitor;
use crate::batch_cache::EncodedBatch;
use crate::disk::{DiskJob, DiskJobError};
use crate::io::{ConnId, NodeOutput, Now};

/// Hundreds of waiting readers each get a chunk of this size twice a second, outside of the send
/// window.
const SHORTENED_CHUNK_BYTES: u32 = 1 << 10;

/// Any client can claim to be a voter, and a window is exempt from flow control. So further
/// connections get no window.
const MAX_WINDOW_CONNECTIONS: usize = 16;

/// The metadata of a request.
#[derive(Debug)]
pub struct RequestInfo {
    /// Identifies the request in [`QuorumEvent::Response`].
    pub token: u64,
    /// The connection that received it.
    pub conn: ConnId,
    /// The API version.
    pub version: i16,
    /// The name of the listener that received it.
    pub listener: String,
}

/// A request without a response yet.
#[derive(Debug)]
struct PendingRequest {
    version: i16,
    /// The name of the listener that received it.
    listener: String,
    /// Whether it is a fetch of a replica that is not a voter.
    is_observer_fetch: bool,
    /// The sender of a Fetch or a FetchSnapshot, if it has an id.
    replica: Option<ReplicaKey>,
    /// The connection of a Fetch or a FetchSnapshot whose response can wait for its turn.
    reader: Option<ConnId>,
    /// Until when its response may wait for room in the budget.
    expiry: MonoTime,
    /// The limit for the records of a Fetch. A larger batch is sent alone.
    max_bytes: usize,
    /// Whether the response to a Fetch may offer a window.
    allows_window: bool,
    /// Whether the response may be redacted, which needs whole batches.
    accepts_redaction: bool,
}

/// The requests without a response.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    pending: BTreeMap<RequestId, PendingRequest>,
    budget: ResponseBudget,
    /// How fast each voter has received its last large response.
    voter_speeds: BTreeMap<NodeId, Speed>,
    /// The connections that may pipeline fetches, with the end of their last large response.
    window_connections: BTreeMap<ConnId, Offset>,
}

impl PendingRequests {
    /// Whether a request is a fetch of a replica that is not a voter.
    pub(super) fn is_observer_fetch(&self, request: RequestId) -> bool {
        self.pending.get(&request).is_some_and(|pending| pending.is_observer_fetch)
    }

    /// When a waiting response may be due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.budget.deadline()
    }
}

/// The requests, together with what their responses need.
pub(super) struct RequestHandler<'a> {
    pub(super) now: Now,
    pub(super) requests: &'a mut PendingRequests,
    pub(super) local: &'a LocalReplica,
    pub(super) disk_reads: &'a mut DiskReads,
    pub(super) link_monitor: &'a mut LinkMonitor,
    pub(super) outbox: &'a mut Outbox,
}

impl RequestHandler<'_> {
    /// Registers a request. The last four arguments come from the message of a fetch.
    pub(super) fn add_request(
        &mut self,
        info: RequestInfo,
        body: &rpc::Request,
        directory: Option<DirectoryId>,
        max_bytes: i32,
        supports_window: bool,
        accepts_redaction: bool,
    ) {
        let RequestInfo { token, conn, version, listener } = info;
        let config = &self.local.config.raft;
        let (replica, max_wait) = match body {
            rpc::Request::Fetch(fetch) => {
                let requested = Duration::from_millis(fetch.max_wait_ms.try_into().unwrap_or(0));
                (fetch.replica, requested.min(config.fetch_max_wait))
            }
            rpc::Request::FetchSnapshot(fetch) => (fetch.replica, config.fetch_max_wait),
            _ => (None, Duration::ZERO),
        };

        // A pipelined fetch may have left before the last large response arrived, and then says
        // nothing about the duration of that transfer.
        let large_end = self.requests.window_connections.get(&conn);
        let is_early = match (body, large_end) {
            (rpc::Request::Fetch(fetch), Some(end)) => fetch.window > 1 && fetch.offset < *end,
            _ => false,
        };

        let reader = (!max_wait.is_zero()).then_some(conn);
        let name = (replica.map(|replica| replica.id), directory);
        if reader.is_some()
            && !is_early
            && let Some(time) = self.requests.budget.on_request(self.now.mono, conn, name)
            && let Some(voter) = replica.filter(|_| self.is_voter(replica))
        {
            self.requests.voter_speeds.insert(voter.id, Speed::of_transfer(time));
        }

        let allows_window = supports_window && self.is_voter(replica) && self.allow_window(conn);
        let pending = PendingRequest {
            version,
            listener,
            is_observer_fetch: matches!(body, rpc::Request::Fetch(_)) && !self.is_voter(replica),
            replica,
            reader,
            expiry: self.now.mono + max_wait,
            max_bytes: config.max_fetch_bytes.min(max_bytes.try_into().unwrap_or(0)) as usize,
            allows_window,
            accepts_redaction,
        };
        let previous = self.requests.pending.insert(RequestId(token), pending);
        debug_assert!(previous.is_none(), "two requests have the token {token}");
    }

    /// Returns whether fetches may be pipelined on a voter's connection.
    fn allow_window(&mut self, conn: ConnId) -> bool {
        let connections = &mut self.requests.window_connections;
        let has_room = connections.len() < MAX_WINDOW_CONNECTIONS;
        if has_room && self.local.raft.role() == Role::Leader && !connections.contains_key(&conn) {
            connections.insert(conn, Offset::ZERO);

            // A vote and a single fetch must get past a window that the voter has abandoned.
            let requests = usize::from(self.local.config.raft.fetch_window) + 2;
            self.outbox.outputs.push(NodeOutput::AllowPipelining { conn, requests });
        }
        connections.contains_key(&conn)
    }

    pub(super) fn cancel_request(&mut self, from: RequestId) {
        if self.requests.pending.remove(&from).is_some() {
            self.disk_reads.cancel_reads(from);
            self.outbox.send_to_raft(RaftInput::RequestCancelled { from });
        }
    }

    pub(super) fn on_connection_closed(&mut self, conn: ConnId) {
        self.requests.window_connections.remove(&conn);
        self.requests.budget.on_connection_closed(self.now.mono, conn);
        self.send_due_responses();
    }

    /// Sends a response of Raft.
    pub(super) fn send_response(&mut self, to: RequestId, mut response: rpc::Response) {
        // The request may have been cancelled.
        let Some(request) = self.requests.pending.get(&to) else {
            return;
        };

        let has_endpoints = request.version >= first_version_with_endpoints(&response);
        if let Some(leadership) = leadership_in_response(&mut response) {
            self.select_leader_endpoint(leadership, &request.listener);

            // This version of the response cannot encode endpoints.
            if !has_endpoints {
                leadership.endpoints.clear();
            }
        }

        match response {
            rpc::Response::Fetch(response) => {
                self.send_within_budget(to, UnreadResponse::Fetch(response))
            }
            rpc::Response::FetchSnapshot(response) => {
                self.send_within_budget(to, UnreadResponse::Snapshot(response))
            }
            response => {
                let message =
                    response_to_wire(self.now, response, request.version, &request.listener);
                self.requests.pending.remove(&to);
                self.queue_response(to.0, message);
            }
        }
    }

    pub(super) fn queue_response(&mut self, token: u64, mut response: Response) {
        add_recovery_tag(self.local, &mut response);
        self.outbox.report(QuorumEvent::Response { token, response: Box::new(response) });
    }

    fn is_voter(&self, replica: Option<ReplicaKey>) -> bool {
        replica.is_some_and(|replica| self.local.raft.voters().contains(replica))
    }

    /// Selects the leader's endpoint on that listener. If the leader has no endpoint there, the
    /// response names no leader, except on the controllers' listener: the client could not connect
    /// to the leader, and Kafka's brokers terminate on a leader without an endpoint.
    fn select_leader_endpoint(&self, leadership: &mut LeaderAndEpoch, listener: &str) {
        let own = &self.local.config.raft;
        if leadership.leader == Some(own.local.id) && !own.endpoints.is_empty() {
            leadership.endpoints = self.local.raft.advertised_endpoints();
        }

        let is_default = listener == self.local.config.listener;

        // With one listener, there is nothing to select. This saves a copy for each fetch.
        if is_default && leadership.endpoints.len() == 1 {
            return;
        }

        // A follower that has learned of the leader from a response knows only the endpoint on the
        // controllers' listener.
        let other_leader = leadership.leader.filter(|leader| *leader != own.local.id);
        let known = pick_endpoint(&leadership.endpoints, listener)
            .filter(|endpoint| is_default || endpoint.name == listener)
            .or_else(|| self.local.stored_endpoint(other_leader?, listener))
            .cloned();
        if known.is_none() && !is_default {
            leadership.leader = None;
        }
        leadership.endpoints = known.into_iter().collect();
    }

    /// Adds the batches from the cache or from disk, and responds.
    fn send_fetch_response(&mut self, to: RequestId, response: rpc::FetchResponse) {
        let FetchResult::Records(range) = &response.body else {
            return self.complete_fetch(to, &response, &[]);
        };
        let Some(request) = self.requests.pending.get(&to) else {
            return;
        };

        let limit = request.max_bytes;
        match self.local.batch_cache.read(range.start, range.end, limit) {
            Some(batches) => {
                // A response of the leader of an epoch holds no records of a later epoch.
                let epoch = response.leadership.epoch;
                let records: Vec<_> =
                    batches.into_iter().take_while(|batch| batch.epoch <= epoch).collect();
                self.complete_fetch(to, &response, &records);
            }
            None => {
                let range = range.clone();
                let read = PendingRead::Fetch { request: to, response: Box::new(response) };
                self.disk_reads.read_batches(self.local, self.outbox, range, limit, read);
            }
        }
    }

    /// Responds to a fetch with these batches.
    pub(super) fn complete_fetch(
        &mut self,
        to: RequestId,
        response: &rpc::FetchResponse,
        records: &[EncodedBatch],
    ) {
        let Some(request) = self.requests.pending.remove(&to) else {
            return;
        };
        let bytes = records.iter().map(|batch| batch.bytes.len()).sum();
        self.count_response(&request, bytes);

        let mut message = fetch_response_to_wire(response, records, &request.listener);
        if request.allows_window {
            add_window_tag(&mut message.unknown_tags, response.max_window);

            // No records follow a large response until the voter has acknowledged it. Several large
            // responses would clog a narrow link, and an election would discard all of them.
            if let Some(&EncodedBatch { end, .. }) = records.last() {
                if bytes <= MAX_SMALL_BYTES {
                    self.outbox.send_to_raft(RaftInput::RecordsSent { to, end });
                } else if let Some(conn) = request.reader {
                    self.requests.window_connections.entry(conn).and_modify(|large| *large = end);
                }
            }
        }
        self.queue_response(to.0, Response::Fetch(message));
    }

    /// Adds the chunk from disk, and responds.
    fn send_fetch_snapshot_response(
        &mut self,
        to: RequestId,
        response: rpc::FetchSnapshotResponse,
    ) {
        let Some(&PendingRequest { accepts_redaction, .. }) = self.requests.pending.get(&to) else {
            return;
        };
        if !response.error.is_none() {
            return self.complete_fetch_snapshot(to, response, Ok(Bytes::new()));
        }

        let id = response.id;
        let position = response.position;
        let max_bytes = response.max_bytes as usize;
        let read = PendingRead::Snapshot { request: to, response: Box::new(response) };
        let job = self.disk_reads.start_read(read, |token| DiskJob::ReadSnapshot {
            token,
            id,
            position,
            max_bytes,
            has_whole_batches: accepts_redaction,
        });
        self.outbox.outputs.extend(job.map(NodeOutput::Disk));
    }

    /// Responds to a FetchSnapshot request with this chunk.
    pub(super) fn complete_fetch_snapshot(
        &mut self,
        to: RequestId,
        raft_response: rpc::FetchSnapshotResponse,
        chunk: Result<Bytes, DiskJobError>,
    ) {
        let Some(request) = self.requests.pending.remove(&to) else {
            return;
        };

        let (error, chunk) = match chunk {
            Ok(chunk) => (raft_response.error, chunk),
            // The snapshot may have been deleted meanwhile. With this error the peer returns to
            // Fetch, which names the current snapshot.
            Err(_) => (ErrorCode::SnapshotNotFound, Bytes::new()),
        };
        self.count_response(&request, chunk.len());

        let mut response =
            fetch_snapshot_response_to_wire(&raft_response.leadership, error, &request.listener);
        let partition = response.topics.first_mut().and_then(|topic| topic.partitions.first_mut());
        if let Some(partition) = partition {
            partition.snapshot_id.end_offset = raft_response.id.offset.0;
            partition.snapshot_id.epoch = raft_response.id.epoch.0;
            partition.size = i64::try_from(raft_response.size).unwrap_or(i64::MAX);
            partition.position = i64::try_from(raft_response.position).unwrap_or(i64::MAX);
            partition.unaligned_records = chunk;
        }

        self.queue_response(to.0, Response::FetchSnapshot(response));
    }
}

/// Taking turns; see `response_budget.rs`.
impl RequestHandler<'_> {
    /// Sends a response to a Fetch or a FetchSnapshot, or lets it wait for its turn.
    fn send_within_budget(&mut self, to: RequestId, response: UnreadResponse) {
        let Some(&PendingRequest { reader: Some(reader), replica, expiry, .. }) =
            self.requests.pending.get(&to)
        else {
            return self.send_with_bytes(to, response);
        };

        if self.is_voter(replica) || self.is_small(&response) {
            self.requests.budget.give_up_place(reader);
            self.send_with_bytes(to, response);

            // Commits may wait for a voter, so its read overtakes those of the observers.
            if self.is_voter(replica) {
                self.disk_reads.prioritize(to);
            }
            return;
        }

        let needs_disk = response.start() < Some(self.local.batch_cache.start_offset());

        // A response has a whole batch, however few bytes the reader has requested.
        let max_bytes = self.local.config.raft.max_fetch_bytes as usize;
        let waiting = WaitingResponse { to, reader, max_bytes, response };
        self.requests.budget.add(self.now.mono, expiry, needs_disk, waiting);
    }

    /// Sends the waiting responses for which there is room, and those that cannot wait any longer.
    pub(super) fn send_due_responses(&mut self) {
        let now = self.now.mono;
        let committed = self.local.raft.high_watermark();
        self.requests.budget.on_tick(now);

        while let Some(next) = self
            .requests
            .budget
            .take_next(now, committed, |to| self.requests.pending.contains_key(&to))
        {
            self.send_in_turn(next);
        }

        while let Some((expired, since)) = self.requests.budget.take_expired(now) {
            if expired.response.start() < committed {
                self.link_monitor.on_turn_missed(self.outbox, now, now.since(since));
            }

            if self.requests.budget.needs_new_connection(now, expired.reader) {
                self.outbox.outputs.push(NodeOutput::Close { conn: expired.reader });
            } else {
                self.send_shortened(expired);
            }
        }
    }

    /// Sends all waiting responses shortened, so that their observers send new requests.
    pub(super) fn end_waiting_responses(&mut self) {
        let latest_expiry = self.now.mono + self.local.config.raft.fetch_max_wait;
        while let Some((waiting, _)) = self.requests.budget.take_expired(latest_expiry) {
            self.send_shortened(waiting);
        }
    }

    /// Counts a response with this many bytes of the log or of a snapshot.
    fn count_response(&mut self, request: &PendingRequest, bytes: usize) {
        let PendingRequests { budget, voter_speeds, .. } = &mut *self.requests;
        let Some(reader) = request.reader else {
            return;
        };

        // If even the fastest voter is slow, the leader's own link is probably narrow. But the
        // voters' times include their syncs, so this evidence must not delay new readers for long.
        let fastest_voter = || {
            let own_id = self.local.config.raft.local.id;
            let others = self.local.raft.voters().ids().filter(|id| *id != own_id);
            let fastest = others.filter_map(|id| voter_speeds.get(&id).copied()).min();
            fastest.unwrap_or(Speed::Fast).min(Speed::Medium)
        };
        budget.on_sent(self.now.mono, reader, bytes, fastest_voter);
    }

    fn send_in_turn(&mut self, mut waiting: WaitingResponse) {
        if let UnreadResponse::Fetch(response) = &mut waiting.response {
            if !self.refresh_high_watermark(response) {
                return self.send_shortened(waiting);
            }
            if let (FetchResult::Records(range), Some(end)) =
                (&mut response.body, self.local.raft.high_watermark())
            {
                range.end = range.end.min(end);
            }
        }
        self.send_with_bytes(waiting.to, waiting.response);
    }

    /// Updates a response with the commits that happened while it waited. Brokers of Kafka 4.0 and
    /// 4.1 do not report their high watermark, and would learn of those commits only at the end of
    /// their next fetch.
    ///
    /// Returns `false` if the leadership has ended. This log may have other records by then.
    fn refresh_high_watermark(&self, response: &mut rpc::FetchResponse) -> bool {
        let is_current = self.local.raft.role() == Role::Leader
            && response.leadership.epoch == self.local.raft.epoch();
        if is_current {
            response.high_watermark = self.local.raft.leader_high_watermark();
        }
        is_current
    }

    fn send_with_bytes(&mut self, to: RequestId, response: UnreadResponse) {
        match response {
            UnreadResponse::Fetch(response) => self.send_fetch_response(to, response),
            UnreadResponse::Snapshot(response) => {
                self.send_fetch_snapshot_response(to, response);
            }
        }
    }

    fn send_shortened(&mut self, waiting: WaitingResponse) {
        match waiting.response {
            UnreadResponse::Fetch(mut response) => {
                self.refresh_high_watermark(&mut response);
                self.complete_fetch(waiting.to, &response, &[]);
            }
            UnreadResponse::Snapshot(response) => {
                let max_bytes = SHORTENED_CHUNK_BYTES;
                let response = rpc::FetchSnapshotResponse { max_bytes, ..response };
                self.send_fetch_snapshot_response(waiting.to, response);
            }
        }
    }

    /// Whether a response is known to be small, without a read of the log from disk.
    fn is_small(&self, response: &UnreadResponse) -> bool {
        match response {
            UnreadResponse::Fetch(rpc::FetchResponse {
                body: FetchResult::Records(range), ..
            }) => self.local.batch_cache.has_within(range.start, range.end, MAX_SMALL_BYTES),
            UnreadResponse::Fetch(_) => true,
            UnreadResponse::Snapshot(response) => {
                let rest = response.size.saturating_sub(response.position);
                !response.error.is_none()
                    || rest.min(response.max_bytes.into()) <= MAX_SMALL_BYTES as u64
            }
        }
    }
}
