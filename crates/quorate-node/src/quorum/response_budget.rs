//! Limits the bytes of the log and of snapshots that are on their way to observers.
//!
//! After a large change, or when they all start, a thousand brokers need a megabyte each. Sent at
//! once, these responses would exceed the memory for connections, and the driver would disconnect
//! brokers that do nothing wrong. So they take turns:
//!
//! 1. A large response is *in flight* until the next request of its observer shows that it has
//!    arrived, or until [`IN_FLIGHT_TIMEOUT`].
//! 2. While [`IN_FLIGHT_BYTES_MAX`] are in flight, further large responses wait, without their bytes.
//! 3. A response that waits until the end of its request's maximum wait is sent *shortened*: a Fetch
//!    gets no records, and a FetchSnapshot a small chunk. So the observer keeps its leader.
//! 4. That observer keeps its place in the queue for its next request, so none starves.
//!
//! Responses to voters and small responses never wait. Neither do those to observers without an id,
//! whose next request cannot be recognized.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_raft::rpc::{self, FetchResult};
use quorate_raft::{RequestId, Role};
use quorate_types::{MonoTime, NodeId, Offset};

use super::Quorum;
use super::requests::PendingRequest;

/// A quarter of the default memory for connections.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

/// An observer that has stopped must not hold up the others for longer.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_millis(500);

/// The bytes of a small response. A socket accepts them at once, so they need no memory.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The largest number of places that are kept; far more than a cluster has brokers.
const PLACES_MAX: usize = 10_000;

/// A response of Raft that still lacks its bytes.
#[derive(Debug)]
pub(super) enum UnreadResponse {
    Fetch(rpc::FetchResponse),
    Snapshot(rpc::FetchSnapshotResponse),
}

#[derive(Debug)]
struct WaitingResponse {
    to: RequestId,
    observer: NodeId,
    place: u64,
    response: UnreadResponse,
}

/// What is needed to choose the next of the waiting responses.
#[derive(Debug)]
struct Turn {
    /// The end of its maximum wait.
    expiry: MonoTime,
    /// The offset of its first record; `None` for a snapshot.
    start: Option<Offset>,
}

#[derive(Debug)]
struct InFlightResponse {
    observer: NodeId,
    bytes: usize,
    timeout_at: MonoTime,
}

/// The large responses to observers that are in flight, and those that wait.
#[derive(Debug, Default)]
pub(super) struct ResponseBudget {
    /// The oldest first.
    in_flight: VecDeque<InFlightResponse>,
    /// By the end of their maximum wait.
    waiting: BTreeMap<(MonoTime, RequestId), WaitingResponse>,
    /// The waiting responses in the order of their turns.
    turns: BTreeMap<(u64, RequestId), Turn>,
    /// The places in that order of the observers that have not had their turn yet.
    places: BTreeMap<NodeId, u64>,
    last_place: u64,
}

impl ResponseBudget {
    /// A replica has sent a request, so its last response has arrived.
    pub(super) fn record_request(&mut self, observer: NodeId) {
        self.in_flight.retain(|response| response.observer != observer);
    }

    /// When a waiting response may be due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let ((expiry, _), _) = self.waiting.first_key_value()?;
        let timeout_at = self.in_flight.front().map(|response| response.timeout_at);
        Some(timeout_at.map_or(*expiry, |at| at.min(*expiry)))
    }

    fn forget_timed_out_responses(&mut self, now: MonoTime) {
        while self.in_flight.front().is_some_and(|response| response.timeout_at <= now) {
            self.in_flight.pop_front();
        }
    }

    fn has_room(&self) -> bool {
        self.in_flight.iter().map(|response| response.bytes).sum::<usize>() < IN_FLIGHT_BYTES_MAX
    }

    fn add(&mut self, to: RequestId, observer: NodeId, expiry: MonoTime, response: UnreadResponse) {
        // Any client can fetch with any id, so the map needs a limit.
        if self.places.len() >= PLACES_MAX {
            self.places.pop_last();
        }
        self.last_place += 1;
        let place = *self.places.entry(observer).or_insert(self.last_place);

        let start = match &response {
            UnreadResponse::Fetch(rpc::FetchResponse {
                body: FetchResult::Records(range), ..
            }) => Some(range.start),
            _ => None,
        };
        self.turns.insert((place, to), Turn { expiry, start });
        self.waiting.insert((expiry, to), WaitingResponse { to, observer, place, response });
    }

    /// Takes the response whose turn it is, if there is room for it. Unless the disk can be read, only
    /// those with records from `cache_start` on have a turn.
    fn take_next(&mut self, can_read_disk: bool, cache_start: Offset) -> Option<WaitingResponse> {
        if self.turns.is_empty() || !self.has_room() {
            return None;
        }
        let mut turns = self.turns.iter();
        let (&(place, to), &Turn { expiry, .. }) =
            turns.find(|(_, turn)| can_read_disk || turn.start >= Some(cache_start))?;
        self.turns.remove(&(place, to));
        let next = self.waiting.remove(&(expiry, to))?;
        self.places.remove(&next.observer);
        Some(next)
    }

    /// Takes a response whose maximum wait ends at `until` or earlier.
    fn take_expired(&mut self, until: MonoTime) -> Option<WaitingResponse> {
        let expired = self.waiting.first_entry().filter(|first| first.key().0 <= until)?.remove();
        self.turns.remove(&(expired.place, expired.to));
        Some(expired)
    }
}

impl Quorum {
    /// Sends a response to a Fetch or a FetchSnapshot, or lets it wait for its turn.
    pub(super) fn send_within_budget(
        &mut self,
        now: MonoTime,
        to: RequestId,
        response: UnreadResponse,
    ) {
        let Some(request) = self.pending_requests.get(&to) else {
            return;
        };

        match self.observer_of(request) {
            Some(observer) if !self.is_small(&response) => {
                self.response_budget.add(to, observer, request.expiry, response);
            }
            _ => self.send_with_bytes(now, to, response),
        }
    }

    /// Sends the waiting responses for which there is room, and those that cannot wait any longer.
    pub(super) fn send_due_responses(&mut self, now: MonoTime) {
        self.response_budget.forget_timed_out_responses(now);

        // The size of a response from disk is known only after the read. So no more reads are started
        // than can run, which also keeps a voter's read from waiting behind those of all observers.
        while let Some(next) = self
            .response_budget
            .take_next(self.disk_reads.can_start_peer_read(), self.batch_cache.start_offset())
        {
            self.send_in_turn(now, next);
        }

        while let Some(expired) = self.response_budget.take_expired(now) {
            self.send_shortened(now, expired);
        }
    }

    /// Sends all waiting responses shortened, so that their observers send new requests.
    pub(super) fn end_waiting_responses(&mut self, now: MonoTime) {
        let latest_expiry = now + self.config.raft.fetch_max_wait;
        while let Some(waiting) = self.response_budget.take_expired(latest_expiry) {
            self.send_shortened(now, waiting);
        }
    }

    /// Counts a response with so many bytes of the log or of a snapshot.
    pub(super) fn count_response(&mut self, now: MonoTime, request: &PendingRequest, bytes: usize) {
        if bytes > SMALL_BYTES_MAX
            && let Some(observer) = self.observer_of(request)
        {
            let response =
                InFlightResponse { observer, bytes, timeout_at: now + IN_FLIGHT_TIMEOUT };
            self.response_budget.in_flight.push_back(response);
        }
    }

    /// The sender of a request, if it has an id and is not a voter by now.
    fn observer_of(&self, request: &PendingRequest) -> Option<NodeId> {
        let observer = request.replica.filter(|replica| !self.raft.voters().contains(*replica))?;
        Some(observer.id)
    }

    fn send_in_turn(&mut self, now: MonoTime, mut waiting: WaitingResponse) {
        if let UnreadResponse::Fetch(response) = &mut waiting.response {
            // After its leadership this node may have truncated its log, and have other records there.
            if self.raft.role() != Role::Leader || response.leadership.epoch != self.raft.epoch() {
                return self.send_shortened(now, waiting);
            }

            // Brokers of Kafka 4.0 and 4.1 do not report their high watermark. They would learn of a
            // commit during the wait only at the end of their next fetch.
            if response.high_watermark.is_some() {
                response.high_watermark = self.raft.high_watermark();
            }
        }
        self.send_with_bytes(now, waiting.to, waiting.response);
    }

    fn send_with_bytes(&mut self, now: MonoTime, to: RequestId, response: UnreadResponse) {
        match response {
            UnreadResponse::Fetch(response) => self.send_fetch_response(now, to, response),
            UnreadResponse::Snapshot(response) => {
                self.send_fetch_snapshot_response(now, to, response);
            }
        }
    }

    fn send_shortened(&mut self, now: MonoTime, waiting: WaitingResponse) {
        match waiting.response {
            UnreadResponse::Fetch(response) => self.complete_fetch(now, waiting.to, &response, &[]),
            UnreadResponse::Snapshot(response) => {
                let max_bytes = SMALL_BYTES_MAX as u32;
                let response = rpc::FetchSnapshotResponse { max_bytes, ..response };
                self.send_fetch_snapshot_response(now, waiting.to, response);
            }
        }
    }

    /// Whether a response is known to be small, without a read of the log from disk.
    fn is_small(&self, response: &UnreadResponse) -> bool {
        match response {
            UnreadResponse::Fetch(rpc::FetchResponse {
                body: FetchResult::Records(range), ..
            }) => self.batch_cache.has_within(range.start, range.end, SMALL_BYTES_MAX),
            UnreadResponse::Fetch(_) => true,
            UnreadResponse::Snapshot(response) => {
                let rest = response.size.saturating_sub(response.position);
                !response.error.is_none()
                    || rest.min(response.max_bytes.into()) <= SMALL_BYTES_MAX as u64
            }
        }
    }
}
