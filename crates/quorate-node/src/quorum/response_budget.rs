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
//! 4. Readers wait only behind readers like themselves; see [`QueueId`]. So neither a slow reader
//!    nor a node that starts delays a healthy node that serves.
//! 5. The voters go first: a large response has only committed records, and waits for their commit.
//! 6. A reader that has given up a transfer gets a new connection while it waits. TCP remembers the
//!    congestion on the old connection, where the next transfer would be too slow on any link.
//!
//! Responses to voters and small responses never wait. Neither does a Fetch that allows no wait,
//! such as that of a divergence check.
//!
//! # Limits
//! - A new reader waits for the first turns of other new readers, and all readers are new to a new
//!   leader. Each 2 MiB for slow readers ahead in the queue cost half a second.
//! - A narrow link that only the readers share is overloaded until each reader has had one turn.
//!   The leader cannot tell that link from some slow readers, and favours the healthy readers.
//! - Below about 2 Mbit/s at the leader, the turns no longer limit the number of transfers.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::RequestId;
use quorate_raft::rpc::{self, FetchResult};
use quorate_types::{DirectoryId, MonoTime, NodeId, Offset};

use super::reader_speed::{ReaderHistory, Speed};
use super::send_window::SendWindow;
use crate::io::ConnId;

/// The bytes of a small response. A socket accepts them at once, so they need no memory.
pub(super) const MAX_SMALL_BYTES: usize = 16 << 10;

/// A reader sends its next request within this time after a shortened response.
const MAX_ABSENCE: Duration = Duration::from_millis(250);

/// A reader that has given up a transfer connects again within this time.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

/// The age at which rule 6 closes a connection.
const MAX_CONGESTED_CONNECTION_AGE: Duration = Duration::from_secs(3);

/// The number of disconnected readers that are remembered: far more than a cluster has brokers.
const MAX_DISCONNECTED_READERS: usize = 10_000;

/// A response of Raft that still lacks its bytes.
#[derive(Debug)]
pub(super) enum UnreadResponse {
    Fetch(rpc::FetchResponse),
    Snapshot(rpc::FetchSnapshotResponse),
}

impl UnreadResponse {
    /// The offset of its first record, if it has records.
    pub(super) fn start(&self) -> Option<Offset> {
        match self {
            UnreadResponse::Fetch(rpc::FetchResponse {
                body: FetchResult::Records(range), ..
            }) => Some(range.start),
            _ => None,
        }
    }
}

/// What the readers of one queue have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    /// Nodes that start need a snapshot or old records. Nodes that serve need only the cache.
    needs_disk: bool,
    speed: Option<Speed>,
    /// Readers that have given up a transfer have a smaller [window](SendWindow).
    pub(super) has_given_up: bool,
}

/// The id and the directory that a reader claims.
pub(super) type ReaderName = (Option<NodeId>, Option<DirectoryId>);

/// A place in a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    rank: MonoTime,
    /// When the reader began to wait, and with which request.
    since: MonoTime,
    first_request: RequestId,
}

#[derive(Debug)]
struct Reader {
    name: ReaderName,
    connected_at: MonoTime,
    history: ReaderHistory,
}

#[derive(Debug)]
pub(super) struct WaitingResponse {
    pub(super) to: RequestId,
    pub(super) reader: ConnId,
    pub(super) max_bytes: usize,
    pub(super) response: UnreadResponse,
}

#[derive(Debug, Default)]
struct ResponseQueue {
    /// In the order of the turns: the end of the wait, and the first offset unless it is a
    /// snapshot.
    turns: BTreeMap<(Place, RequestId), (MonoTime, Option<Offset>)>,
    /// The readers between a shortened response and their next request, and until when nobody
    /// overtakes them.
    absent: BTreeMap<Place, MonoTime>,
}

impl ResponseQueue {
    /// Takes the request whose turn it is, with the end of its wait.
    fn take_next(
        &mut self,
        now: MonoTime,
        high_watermark: Option<Offset>,
    ) -> Option<(MonoTime, RequestId)> {
        let (&(place, to), &(expiry, _)) =
            self.turns.iter().find(|((place, to), (expiry, start))| {
                // A reader may have stopped during its first wait. Its next request rules that out.
                let has_first_wait_ended =
                    place.first_request == *to && place.since < now && *expiry <= now;
                !has_first_wait_ended && *start < high_watermark
            })?;
        if self.absent.first_key_value().is_some_and(|(absent, _)| *absent < place) {
            return None;
        }

        self.turns.remove(&(place, to));
        Some((expiry, to))
    }
}

/// The large responses to observers that are in flight, and those that wait.
#[derive(Debug, Default)]
pub(super) struct ResponseBudget {
    window: SendWindow,
    queues: BTreeMap<QueueId, ResponseQueue>,
    /// By the end of their maximum wait. Each has one turn in its queue.
    waiting: BTreeMap<(MonoTime, RequestId), (QueueId, Place, WaitingResponse)>,
    readers: BTreeMap<ConnId, Reader>,
    /// The places of the readers that get shortened responses. Every response looks up this small
    /// map, so it is kept apart from the many `readers`.
    kept_places: BTreeMap<ConnId, (QueueId, Place)>,
    /// The histories of closed connections, because a slow reader gives up and connects again. A
    /// name is only a claim, so it has no effect on an open connection.
    disconnected: BTreeMap<ReaderName, (MonoTime, ReaderHistory)>,
}

impl ResponseBudget {
    /// A reader has sent a request, so its last response has arrived. Returns how long that
    /// response has taken, if it was large.
    pub(super) fn on_request(
        &mut self,
        now: MonoTime,
        conn: ConnId,
        name: ReaderName,
    ) -> Option<Duration> {
        let reader = self.readers.entry(conn).or_insert_with(|| {
            let history = match self.disconnected.remove(&name) {
                Some((at, history)) if now.since(at) < RECONNECT_TIME => history,
                _ => ReaderHistory::new(now),
            };
            Reader { name, connected_at: now, history }
        });

        let had_given_up = reader.history.has_given_up();
        let time = reader.history.on_request(now)?;
        if had_given_up {
            self.window.on_retry_succeeded();
        }

        // Kafka's readers all have an id.
        let (id, _) = name;
        self.window.on_acknowledged(conn, time, id.is_some());
        Some(time)
    }

    /// A response with this many bytes is sent. `default_speed` is assumed for a new reader.
    pub(super) fn on_sent(
        &mut self,
        now: MonoTime,
        conn: ConnId,
        bytes: usize,
        default_speed: impl FnOnce() -> Speed,
    ) {
        let reader = if bytes > MAX_SMALL_BYTES { self.readers.get_mut(&conn) } else { None };
        let Some(reader) = reader else {
            return self.window.release(conn);
        };

        reader.history.on_sent(now);
        let speed = reader.history.speed().unwrap_or_else(default_speed);
        self.window.on_sent(conn, bytes, now + speed.timeout());
    }

    pub(super) fn on_connection_closed(&mut self, now: MonoTime, conn: ConnId) {
        self.window.release(conn);
        self.give_up_place(conn);
        let Some(Reader { name, mut history, .. }) = self.readers.remove(&conn) else {
            return;
        };

        if history.on_closed(now) {
            self.window.on_given_up();
        }
        if name != (None, None) && history.speed().is_some() {
            if self.disconnected.len() >= MAX_DISCONNECTED_READERS {
                self.disconnected.pop_last();
            }
            self.disconnected.insert(name, (now, history));
        }
    }

    /// Lets a response wait for its turn, but not beyond `expiry`.
    pub(super) fn add(
        &mut self,
        now: MonoTime,
        expiry: MonoTime,
        needs_disk: bool,
        waiting: WaitingResponse,
    ) {
        let WaitingResponse { to, reader, .. } = waiting;
        let history =
            self.readers.get(&reader).map_or(ReaderHistory::new(now), |reader| reader.history);
        let queue =
            QueueId { needs_disk, speed: history.speed(), has_given_up: history.has_given_up() };
        let rank = history.rank(now);
        let new_place = Place { rank, since: rank.min(now), first_request: to };
        let place = self.take_place(reader).unwrap_or(new_place);

        let turn = (expiry, waiting.response.start());
        self.queues.entry(queue).or_default().turns.insert((place, to), turn);
        let previous = self.waiting.insert((expiry, to), (queue, place, waiting));
        debug_assert!(previous.is_none(), "request {} has two responses", to.0);
    }

    /// Rule 6.
    pub(super) fn needs_new_connection(&self, now: MonoTime, conn: ConnId) -> bool {
        self.readers.get(&conn).is_some_and(|reader| {
            reader.history.has_given_up()
                && now.since(reader.connected_at) >= MAX_CONGESTED_CONNECTION_AGE
        })
    }

    /// The reader no longer needs a large response.
    pub(super) fn give_up_place(&mut self, conn: ConnId) {
        self.take_place(conn);
    }

    pub(super) fn on_tick(&mut self, now: MonoTime) {
        self.queues.retain(|_, queue| {
            while let Some(gone) = queue.absent.first_entry().filter(|first| *first.get() <= now) {
                gone.remove();
            }
            !queue.turns.is_empty() || !queue.absent.is_empty()
        });
        debug_assert_eq!(
            self.queues.values().map(|queue| queue.turns.len()).sum::<usize>(),
            self.waiting.len(),
            "each waiting response has one turn"
        );

        if !self.waiting.is_empty() {
            self.window.on_tick(now);
        }
    }

    /// Takes a response whose turn it is, if there is room for it. `is_pending` is false for a
    /// request that was cancelled.
    pub(super) fn take_next(
        &mut self,
        now: MonoTime,
        high_watermark: Option<Offset>,
        is_pending: impl Fn(RequestId) -> bool,
    ) -> Option<WaitingResponse> {
        for (id, queue) in &mut self.queues {
            while self.window.has_room(*id)
                && let Some(key) = queue.take_next(now, high_watermark)
            {
                let (.., next) = self.waiting.remove(&key)?;
                if is_pending(next.to) {
                    self.window.reserve(now, next.reader, *id, next.max_bytes);
                    return Some(next);
                }
            }
        }
        None
    }

    /// Takes a response whose maximum wait ends at `until` or earlier, with the time at which its
    /// reader began to wait. The reader keeps its place.
    pub(super) fn take_expired(&mut self, until: MonoTime) -> Option<(WaitingResponse, MonoTime)> {
        let (id, place, expired) =
            self.waiting.first_entry().filter(|first| first.key().0 <= until)?.remove();
        let queue = self.queues.entry(id).or_default();
        queue.turns.remove(&(place, expired.to));

        if self.readers.contains_key(&expired.reader) {
            self.kept_places.insert(expired.reader, (id, place));

            // Otherwise readers could wait for each other's absences in turn, and block the queue
            // although nothing is in flight.
            if !self.window.has_room(id) {
                queue.absent.insert(place, until + MAX_ABSENCE);
            }
        }
        Some((expired, place.since))
    }

    /// When a waiting response may be due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let ((expiry, _), _) = self.waiting.first_key_value()?;
        let absence_ends = self.queues.values().filter_map(|queue| queue.absent.values().next());
        absence_ends.chain([expiry]).copied().chain(self.window.deadline()).min()
    }

    fn take_place(&mut self, conn: ConnId) -> Option<Place> {
        let (id, place) = self.kept_places.remove(&conn)?;
        if let Some(queue) = self.queues.get_mut(&id) {
            queue.absent.remove(&place);
        }
        Some(place)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{ErrorCode, OffsetAndEpoch};

    use super::*;

    const MIB: usize = 1 << 20;
    const STEP: Duration = Duration::from_millis(10);
    const SECOND: Duration = Duration::from_secs(1);

    #[derive(Default)]
    struct Leader {
        budget: ResponseBudget,
        now: MonoTime,
    }

    impl Leader {
        fn acknowledge(&mut self, reader: u64) {
            let name = (Some(NodeId(reader as i32)), None);
            self.budget.on_request(self.now, ConnId::Accepted(reader), name);
        }

        fn request(&mut self, reader: u64, max_bytes: usize) {
            self.acknowledge(reader);
            let response = UnreadResponse::Snapshot(rpc::FetchSnapshotResponse {
                error: ErrorCode::None,
                leadership: rpc::LeaderAndEpoch::default(),
                id: OffsetAndEpoch::new(1, 1),
                size: 0,
                position: 0,
                max_bytes: 0,
            });
            let to = RequestId(reader);
            let waiting =
                WaitingResponse { to, reader: ConnId::Accepted(reader), max_bytes, response };
            self.budget.add(self.now, self.now + 1000 * SECOND, false, waiting);
        }

        /// Sends the responses that have their turn, and returns their readers.
        fn step(&mut self, default_speed: Speed) -> Vec<u64> {
            self.budget.on_tick(self.now);
            let mut served = Vec::new();
            while let Some(next) = self.budget.take_next(self.now, Some(Offset(1)), |_| true) {
                self.budget.on_sent(self.now, next.reader, next.max_bytes, || default_speed);
                served.push(next.to.0);
            }
            self.now = self.now + STEP;
            served
        }
    }

    /// Sends 100 responses of 512 KiB over a shared link, to readers that connect again after two
    /// seconds, as Kafka's brokers do. Returns the number of such retries, and the total time.
    fn send_over_link(bytes_per_second: usize, voter_speed: Speed) -> (usize, Duration) {
        let mut leader = Leader::default();
        (0..100).for_each(|reader| leader.request(reader, MIB / 2));

        let mut transfers = Vec::new();
        let mut retries = 0;
        while !transfers.is_empty() || leader.budget.deadline().is_some() {
            assert!(retries < 1000, "the link has collapsed");
            let now = leader.now;
            transfers.extend(leader.step(voter_speed).into_iter().map(|reader| (reader, now, 0)));

            let share = bytes_per_second / 100 / transfers.len();
            transfers.retain_mut(|(reader, sent_at, received)| {
                *received += share;
                if *received >= MIB / 2 {
                    leader.acknowledge(*reader);
                } else if now.since(*sent_at) >= 2 * SECOND {
                    leader.budget.on_connection_closed(now, ConnId::Accepted(*reader));
                    leader.request(*reader, MIB / 2);
                    retries += 1;
                } else {
                    return true;
                }
                false
            });
        }
        (retries, leader.now.since(MonoTime::ZERO))
    }

    #[test]
    fn a_narrow_link_stays_busy_with_transfers_that_meet_the_timeout_of_kafka() {
        for mib_per_second in [2, 5, 20] {
            let voter_speed = Speed::of_transfer(2 * SECOND / mib_per_second as u32);
            let (retries, total) = send_over_link(mib_per_second * MIB, voter_speed);
            assert_eq!(retries, 0, "at {mib_per_second} MiB/s");
            assert!(total.as_secs_f64() < 1.1 * 50.0 / mib_per_second as f64, "{total:?}");
        }
    }

    #[test]
    fn a_narrow_link_that_only_the_readers_share_does_not_collapse() {
        for (bytes_per_second, ideal_seconds) in [(5 * MIB / 2, 20), (MIB / 2, 100)] {
            let (_, total) = send_over_link(bytes_per_second, Speed::Fast);
            assert!(total < 2 * ideal_seconds * SECOND, "{total:?}");
        }
    }

    /// A broker that has just started can be slow for a moment, although its link is fast.
    #[test]
    fn a_reader_that_has_been_slow_does_not_wait_behind_readers_that_give_up() {
        const HEALTHY: u64 = 0;

        for transfers_ms in [&[10][..], &[700], &[3000, 3000]] {
            let mut leader = Leader::default();
            for ms in transfers_ms {
                leader.request(HEALTHY, MIB);
                leader.step(Speed::Fast);
                leader.now = leader.now + Duration::from_millis(*ms);
                leader.acknowledge(HEALTHY);

                for reader in 1..=12 {
                    leader.request(reader, MIB);
                    leader.step(Speed::Fast);
                    leader.budget.on_connection_closed(leader.now, ConnId::Accepted(reader));
                }
            }

            (1..=12).for_each(|reader| leader.request(reader, MIB));
            leader.step(Speed::Fast);
            leader.request(HEALTHY, MIB);
            assert_eq!(leader.step(Speed::Fast), [HEALTHY], "after {transfers_ms:?}");
        }
    }

    #[test]
    fn a_hundred_hostile_readers_delay_a_healthy_reader_by_one_timeout_at_most() {
        const HEALTHY: u64 = 0;

        // The milliseconds that a hostile reader takes for its responses, in turn. Optionally it
        // then returns with another name.
        for delays in [[60_000, 60_000], [490, 490], [0, 600], [0, 5000]] {
            for changes_name in [false, true] {
                let mut leader = Leader::default();
                leader.request(HEALTHY, MIB);
                leader.step(Speed::Fast);
                leader.acknowledge(HEALTHY);
                leader.now = leader.now + 30 * SECOND;

                let mut due = BTreeMap::from_iter((0..=100).map(|reader| (reader, leader.now)));
                let mut turn_counts = BTreeMap::new();
                let mut healthy_due = leader.now;
                for _ in 0..6000 {
                    due.retain(|reader, at| {
                        if *at <= leader.now {
                            leader.request(*reader, MIB);
                        }
                        *at > leader.now
                    });

                    for reader in leader.step(Speed::Fast) {
                        if reader == HEALTHY {
                            leader.acknowledge(HEALTHY);
                            healthy_due = leader.now + SECOND / 10;
                            due.insert(HEALTHY, healthy_due);
                            continue;
                        }
                        let count = turn_counts.entry(reader).or_insert(0);
                        let next = if changes_name && *count == 1 { reader + 100 } else { reader };
                        due.insert(next, leader.now + Duration::from_millis(delays[*count % 2]));
                        *count += 1;
                    }

                    let wait = leader.now.since(healthy_due);
                    assert!(
                        wait <= SECOND / 2 + STEP,
                        "{delays:?}, {changes_name}: {}",
                        leader.now
                    );
                }
            }
        }
    }
}
