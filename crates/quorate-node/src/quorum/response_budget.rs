//! Limits the bytes of the log and of snapshots that are on their way to observers.
//!
//! After a large change, or when they all start, a thousand brokers need a megabyte each. Sent at
//! once, these responses would exceed the memory for connections, and crowd the voters out of a
//! narrow link. So the readers, which are known by their connections, take turns:
//!
//! 1. While the [`SendWindow`] is full, large responses wait, without their bytes.
//! 2. A response that waits until the end of its request's maximum wait is sent *shortened*: a
//!    Fetch gets no records, and a FetchSnapshot a small chunk. So the reader keeps its leader, and
//!    a reader that has stopped leaves the queue.
//! 3. The reader keeps its place in the queue for its next request, so none starves.
//! 4. Nodes that serve need only the cached end of the log. They have a queue of their own, so they
//!    never wait behind nodes that start, or for the disk.
//! 5. The voters go first: a large response has only committed records, and waits for their commit.
//!
//! Responses to voters and small responses never wait. Neither does a Fetch that allows no wait,
//! such as that of a divergence check.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::rpc::{self, FetchResult};
use quorate_raft::{RequestId, Role};
use quorate_types::{MonoTime, Offset};

use super::Quorum;
use super::requests::PendingRequest;
use super::send_window::SendWindow;
use crate::io::ConnId;

/// The bytes of a small response. A socket accepts them at once, so they need no memory.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// Hundreds of waiting readers each get a chunk of this size twice a second, outside of the window.
const SHORTENED_CHUNK_BYTES: u32 = 1 << 10;

/// A reader sends its next request within this time after a shortened response.
const ABSENCE_MAX: Duration = Duration::from_millis(250);

/// The largest number of places that are kept; far more than a cluster has brokers.
const PLACES_MAX: usize = 10_000;

/// A response of Raft that still lacks its bytes.
#[derive(Debug)]
pub(super) enum UnreadResponse {
    Fetch(rpc::FetchResponse),
    Snapshot(rpc::FetchSnapshotResponse),
}

impl UnreadResponse {
    /// The offset of its first record, if it has records.
    fn start(&self) -> Option<Offset> {
        match self {
            UnreadResponse::Fetch(rpc::FetchResponse {
                body: FetchResult::Records(range), ..
            }) => Some(range.start),
            _ => None,
        }
    }
}

/// A place in a queue: when the reader began to wait, and with which request.
type Place = (MonoTime, RequestId);

#[derive(Debug)]
struct WaitingResponse {
    to: RequestId,
    reader: ConnId,
    place: Place,
    max_bytes: usize,
    response: UnreadResponse,
}

/// The responses that wait for room in one window.
#[derive(Debug, Default)]
struct ResponseQueue {
    window: SendWindow,
    /// By the end of their maximum wait.
    waiting: BTreeMap<(MonoTime, RequestId), WaitingResponse>,
    /// In the order of the turns: the end of the wait, and the first offset unless it is a
    /// snapshot.
    turns: BTreeMap<(Place, RequestId), (MonoTime, Option<Offset>)>,
    /// The readers between a shortened response and their next request, and until when nobody
    /// overtakes them.
    absent: BTreeMap<Place, MonoTime>,
}

impl ResponseQueue {
    fn add(&mut self, expiry: MonoTime, response: WaitingResponse) {
        self.turns.insert((response.place, response.to), (expiry, response.response.start()));
        self.waiting.insert((expiry, response.to), response);
    }

    fn on_tick(&mut self, now: MonoTime) {
        while let Some(gone) = self.absent.first_entry().filter(|first| *first.get() <= now) {
            gone.remove();
        }
        if !self.turns.is_empty() {
            self.window.on_tick(now);
        }
    }

    /// Takes the response whose turn it is, if there is room for it. `is_pending` is false for a
    /// request that was cancelled.
    fn take_next(
        &mut self,
        now: MonoTime,
        high_watermark: Option<Offset>,
        is_pending: impl Fn(RequestId) -> bool,
    ) -> Option<WaitingResponse> {
        while !self.turns.is_empty() && self.window.has_room() {
            let (&(place, to), &(expiry, _)) =
                self.turns.iter().find(|((place, to), (expiry, start))| {
                    // A reader may have stopped during its first wait. Its next request rules that
                    // out.
                    let (since, first_request) = place;
                    let has_first_wait_ended =
                        first_request == to && *since < now && *expiry <= now;
                    !has_first_wait_ended && *start < high_watermark
                })?;
            if self.absent.first_key_value().is_some_and(|(absent, _)| *absent < place) {
                return None;
            }

            self.turns.remove(&(place, to));
            let next = self.waiting.remove(&(expiry, to))?;
            if is_pending(to) {
                self.window.on_sent(now, next.reader, next.max_bytes);
                return Some(next);
            }
        }
        None
    }

    /// Takes a response whose maximum wait ends at `until` or earlier.
    fn take_expired(&mut self, until: MonoTime) -> Option<WaitingResponse> {
        let expired = self.waiting.first_entry().filter(|first| first.key().0 <= until)?.remove();
        self.turns.remove(&(expired.place, expired.to));
        self.absent.insert(expired.place, until + ABSENCE_MAX);
        Some(expired)
    }

    fn deadline(&self) -> Option<MonoTime> {
        let ((expiry, _), _) = self.waiting.first_key_value()?;
        let absence_end = self.absent.values().next().copied();
        [Some(*expiry), self.window.deadline(), absence_end].into_iter().flatten().min()
    }
}

/// The large responses to observers that are in flight, and those that wait.
#[derive(Debug, Default)]
pub(super) struct ResponseBudget {
    from_cache: ResponseQueue,
    from_disk: ResponseQueue,
    /// The places of the readers whose last response was shortened.
    places: BTreeMap<ConnId, Place>,
}

impl ResponseBudget {
    /// A reader has sent a request, so its last response has arrived. Kafka's readers all have an
    /// id.
    pub(super) fn record_request(&mut self, now: MonoTime, reader: ConnId, has_id: bool) {
        self.from_cache.window.on_acknowledged(now, reader, has_id);
        self.from_disk.window.on_acknowledged(now, reader, has_id);
    }

    /// When a waiting response may be due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        [self.from_cache.deadline(), self.from_disk.deadline()].into_iter().flatten().min()
    }

    fn take_expired(&mut self, until: MonoTime) -> Option<WaitingResponse> {
        self.from_cache.take_expired(until).or_else(|| self.from_disk.take_expired(until))
    }

    fn take_place(&mut self, reader: ConnId) -> Option<Place> {
        let place = self.places.remove(&reader)?;
        self.from_cache.absent.remove(&place);
        self.from_disk.absent.remove(&place);
        Some(place)
    }

    fn keep_place(&mut self, response: &WaitingResponse) {
        // The oldest connections are the most likely to have closed.
        if self.places.len() >= PLACES_MAX {
            self.places.pop_first();
        }
        self.places.insert(response.reader, response.place);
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
        let Some(&PendingRequest { reader, replica, expiry, max_bytes, .. }) =
            self.pending_requests.get(&to)
        else {
            return;
        };

        let place = reader.and_then(|reader| self.response_budget.take_place(reader));
        let is_voter = replica.is_some_and(|replica| self.raft.voters().contains(replica));
        let Some(reader) = reader.filter(|_| !is_voter && !self.is_small(&response)) else {
            return self.send_with_bytes(to, response);
        };

        let queue = if response.start() >= Some(self.batch_cache.start_offset()) {
            &mut self.response_budget.from_cache
        } else {
            &mut self.response_budget.from_disk
        };
        let place = place.unwrap_or((now, to));
        queue.add(expiry, WaitingResponse { to, reader, place, max_bytes, response });
    }

    /// Sends the waiting responses for which there is room, and those that cannot wait any longer.
    pub(super) fn send_due_responses(&mut self, now: MonoTime) {
        self.response_budget.from_cache.on_tick(now);
        self.response_budget.from_disk.on_tick(now);
        while let Some(next) = self.take_next_response(now) {
            self.send_in_turn(next);
        }

        while let Some(expired) = self.response_budget.take_expired(now) {
            self.response_budget.keep_place(&expired);
            if expired.response.start() < self.raft.high_watermark() {
                self.on_turn_missed(now, now.since(expired.place.0));
            }
            self.send_shortened(expired);
        }
    }

    fn take_next_response(&mut self, now: MonoTime) -> Option<WaitingResponse> {
        let ResponseBudget { from_cache, from_disk, .. } = &mut self.response_budget;
        let committed = self.raft.high_watermark();
        let is_pending = |to| self.pending_requests.contains_key(&to);

        // A voter's read must not be queued behind those of all observers.
        if !self.disk_reads.can_start_peer_read() {
            return from_cache.take_next(now, committed, is_pending);
        }
        from_cache
            .take_next(now, committed, is_pending)
            .or_else(|| from_disk.take_next(now, committed, is_pending))
    }

    /// Sends all waiting responses shortened, so that their observers send new requests.
    pub(super) fn end_waiting_responses(&mut self, now: MonoTime) {
        let latest_expiry = now + self.config.raft.fetch_max_wait;
        while let Some(waiting) = self.response_budget.take_expired(latest_expiry) {
            self.response_budget.keep_place(&waiting);
            self.send_shortened(waiting);
        }
    }

    /// Counts a response with so many bytes of the log or of a snapshot.
    pub(super) fn count_response(&mut self, request: &PendingRequest, bytes: usize) {
        if let Some(reader) = request.reader {
            self.response_budget.from_cache.window.correct_size(reader, bytes);
            self.response_budget.from_disk.window.correct_size(reader, bytes);
        }
    }

    fn send_in_turn(&mut self, mut waiting: WaitingResponse) {
        if let UnreadResponse::Fetch(response) = &mut waiting.response {
            if !self.refresh_high_watermark(response) {
                return self.send_shortened(waiting);
            }
            if let (FetchResult::Records(range), Some(end)) =
                (&mut response.body, self.raft.high_watermark())
            {
                range.end = range.end.min(end);
            }
        }
        self.send_with_bytes(waiting.to, waiting.response);
    }

    /// Adds the commits during the wait of a response. Brokers of Kafka 4.0 and 4.1 do not report
    /// their high watermark, and would learn of those commits only at the end of their next fetch.
    ///
    /// Returns `false` if the leadership has ended. This log may have other records by then.
    fn refresh_high_watermark(&self, response: &mut rpc::FetchResponse) -> bool {
        let is_current =
            self.raft.role() == Role::Leader && response.leadership.epoch == self.raft.epoch();
        if is_current {
            response.high_watermark = self.raft.leader_high_watermark();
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
