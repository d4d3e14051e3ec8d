//! Lets a voter keep several fetches pending, so that a commit takes one round trip.
//!
//! A leader can send records only in response to a fetch. With Kafka's single fetch, records that
//! are appended while a response is in flight wait for a second round trip. With a *window* of
//! fetches, the leader responds to the next fetch at once, from where its last response ended.
//!
//! A *single* fetch is Kafka's: no other fetch is pending, and it describes the follower's whole
//! log. A *pipelined* fetch belongs to a window, and describes only the durable part of that log.
//!
//! | The follower's window | Next | When |
//! |---|---|---|
//! | closed | open | a single fetch succeeds, and the leader offers a window |
//! | open | closed | a response fails, overtakes another, or does not continue the log |
//! | open | closed | the role changes, the leader withdraws its offer, or a voter update is due |
//!
//! Kafka's controllers and all observers use a single fetch, and so have Kafka's latency. No
//! records follow a response of more than 16 KiB until the voter has acknowledged that response, so
//! a window cannot clog a narrow link.
//!
//! # Safety
//! The argument relies on the follower alone. If the leader responds from a wrong offset, or
//! messages are lost, repeated or reordered, only time is lost.
//!
//! 1. **While the window is open, the follower's log is a prefix of the leader's log.** The single
//!    fetch has shown that. Since then the follower has appended only this leader's batches, each
//!    exactly at the end of its log, and a leader never changes its log within its epoch. So the
//!    next such batch fits too, and the leader's high watermark is valid for this log.
//! 2. **A fetch acknowledges only durable records,** so commits are counted as without a window.
//! 3. **Only a single fetch leads to a truncation or a snapshot.** Closing the window abandons all
//!    its fetches, so no response is applied to a log that may have changed in another way.
//! 4. **A fetch is evidence of a working voter,** for check-quorum, transfers and voter changes. It
//!    counts once, when it arrives. A follower with unsynced records fetches only after a sync has
//!    ended, so a voter whose disk hangs falls silent, as it does without a window.
//!
//! # Progress
//! 5. An unsynced append keeps the place of its fetch. That bounds the follower's memory, and
//!    leaves a place for the acknowledgement.
//! 6. The leader continues from the acknowledged offset when no records are in flight: its last
//!    response is acknowledged, or the whole window waits. That repairs any wrong idea of what it
//!    has sent.
//! 7. Only a full window spends a fetch on a new high watermark alone. Otherwise another
//!    fetch is about to arrive, and the waiting fetches are needed for records.
//! 8. In an idle quorum only the oldest fetch expires, so the traffic is that of a single fetch. If
//!    no new fetch follows, the others expire soon after, because the follower's other requests
//!    may wait behind them on its connection.

use std::collections::VecDeque;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::time::Duration;

use quorate_types::{MonoTime, Offset, OffsetAndEpoch, ReplicaKey};

use crate::explain::explain;
use crate::request_manager::Peer;
use crate::role::RoleState;
use crate::rpc::{FetchRequest, FetchResult, PeerFetchResponse, Response};
use crate::{Raft, RequestId};

/// The leader's side of one voter's window.
#[derive(Debug, Clone)]
pub(crate) struct LeaderWindow {
    /// The waiting fetches, oldest first.
    waiting: VecDeque<RequestId>,
    /// The newest fetch, whose values replace those of the older fetches.
    latest: FetchRequest,
    cursor: Cursor,
    max_wait: Duration,
    expires_at: MonoTime,
    /// Whether a fetch has expired since the newest fetch arrived.
    has_expired: bool,
}

/// Where the next response begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cursor {
    At(Offset),
    /// After this response, which begins at that offset, and whose end the driver has not reported.
    After(RequestId, Offset),
}

impl LeaderWindow {
    fn new(now: MonoTime, fetch: &FetchRequest) -> LeaderWindow {
        LeaderWindow {
            waiting: VecDeque::new(),
            latest: fetch.clone(),
            cursor: Cursor::At(fetch.offset),
            max_wait: Duration::ZERO,
            expires_at: now,
            has_expired: false,
        }
    }

    fn is_full(&self) -> bool {
        self.waiting.len() >= usize::from(self.latest.window)
    }

    fn add(&mut self, now: MonoTime, from: RequestId, fetch: &FetchRequest, wait_limit: Duration) {
        self.waiting.push_back(from);
        self.latest = fetch.clone();

        // The wait applies to the whole window. Without a limit, a client that fetches in a voter's
        // name could make that voter's own fetches time out.
        let requested = Duration::from_millis(fetch.max_wait_ms.unsigned_abs().into());
        self.max_wait = requested.min(wait_limit);
        self.expires_at = now + self.max_wait;
        self.has_expired = false;

        // Rule 6. A follower syncs and acknowledges each response as a whole.
        let (Cursor::At(begun) | Cursor::After(_, begun)) = self.cursor;
        if fetch.offset > begun || self.is_full() {
            self.cursor = Cursor::At(fetch.offset);
        }
    }

    /// Takes the oldest fetch if it is due, together with its part of `log`.
    fn take_due(
        &mut self,
        now: MonoTime,
        log: &Range<Offset>,
        high_watermark: Offset,
    ) -> Option<(RequestId, FetchResult<Range<Offset>>)> {
        let oldest = *self.waiting.front()?;
        let body = match self.cursor {
            Cursor::At(next) if log.contains(&next) => {
                self.cursor = Cursor::After(oldest, next);
                FetchResult::Records(next..log.end)
            }
            // Rule 7.
            _ if self.is_full() && self.latest.high_watermark < high_watermark => {
                FetchResult::Nothing
            }
            // Rule 8.
            _ if self.expires_at <= now => {
                if !self.has_expired {
                    self.has_expired = true;
                    self.expires_at = now + self.max_wait / 2;
                }
                FetchResult::Nothing
            }
            _ => return None,
        };

        self.waiting.pop_front();
        Some((oldest, body))
    }

    /// Lets the oldest fetch expire, so that the voter sends a new fetch as a sign of life.
    pub(crate) fn expire(&mut self, now: MonoTime) {
        self.expires_at = now;
    }

    pub(crate) fn next_expiry(&self) -> Option<MonoTime> {
        self.waiting.front().map(|_| self.expires_at)
    }

    pub(crate) fn cancel(&mut self, from: RequestId) {
        self.waiting.retain(|waiting| *waiting != from);
    }

    pub(crate) fn into_fetches(self) -> impl Iterator<Item = (RequestId, FetchRequest)> {
        self.waiting.into_iter().map(move |from| (from, self.latest.clone()))
    }
}

/// The leader.
impl<P> Raft<P> {
    /// Adds a voter's valid fetch to its window. Returns `false` if the fetch must be handled as a
    /// single fetch instead.
    pub(crate) fn add_to_window(
        &mut self,
        voter: ReplicaKey,
        from: RequestId,
        fetch: &FetchRequest,
    ) -> bool {
        if fetch.window <= 1 || fetch.window > self.config.fetch_window {
            return false;
        }

        // Two processes with one id can overfill a window. If a new fetch displaced an old fetch,
        // those processes would displace each other in a busy loop.
        let window = self.pending_fetches.windows.entry(voter.id);
        let window = window.or_insert_with(|| LeaderWindow::new(self.now, fetch));
        if window.is_full() {
            return false;
        }

        window.add(self.now, from, fetch, self.config.fetch_max_wait);
        self.serve_windows();
        true
    }

    /// Ends the fetches that a replica has abandoned, because its next response waits behind them.
    pub(crate) fn discard_window(&mut self, replica: ReplicaKey) {
        // An observer can have the id of a voter, for example after its disk was replaced.
        let window = match self.pending_fetches.windows.entry(replica.id) {
            Entry::Occupied(entry) if entry.get().latest.replica == Some(replica) => entry.remove(),
            _ => return,
        };

        for (from, _) in window.into_fetches() {
            let response = self.fetch_response(FetchResult::Nothing, false);
            self.respond(from, Response::Fetch(response));
        }
    }

    /// Responds to the pipelined fetches that are due.
    pub(crate) fn serve_windows(&mut self) {
        let RoleState::Leader(leader_state) = &self.role else {
            return;
        };
        let high_watermark = Offset(Offset::to_wire(leader_state.high_watermark));

        let now = self.now;
        let log = self.log.start()..self.log.end();
        let take_due = |window: &mut LeaderWindow| window.take_due(now, &log, high_watermark);
        while let Some((from, body)) = self.pending_fetches.windows.values_mut().find_map(take_due)
        {
            let response = self.fetch_response(body, true);
            self.respond(from, Response::Fetch(response));
        }
    }

    pub(crate) fn on_records_sent(&mut self, to: RequestId, end: Offset) {
        let mut windows = self.pending_fetches.windows.values_mut();
        if let Some(window) =
            windows.find(|window| matches!(window.cursor, Cursor::After(id, _) if id == to))
        {
            window.cursor = Cursor::At(end);
            self.serve_windows();
        }
    }
}

/// The follower's side of an open window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FollowerWindow {
    size: u8,
    /// The offset of the last fetch.
    acknowledged: Offset,
}

/// The follower.
impl<P> Raft<P> {
    pub(crate) fn follower_window(&self) -> Option<FollowerWindow> {
        match &self.role {
            RoleState::Follower(follower) => follower.window,
            _ => None,
        }
    }

    fn set_window(&mut self, window: Option<FollowerWindow>) {
        if let RoleState::Follower(follower) = &mut self.role {
            follower.window = window;
        }
    }

    /// Accepts the offer in the successful response to a single fetch from `acknowledged`.
    pub(crate) fn accept_window(&mut self, peer: Peer, offered: u8, acknowledged: Offset) {
        // A bootstrap server is reached on another connection than the following fetches use. A
        // voter update would wait behind the whole window, so that update goes first.
        let size = offered.min(self.config.fetch_window);
        if size > 1 && self.is_known_leader(peer) && self.is_voter() && !self.needs_update_voter() {
            self.set_window(Some(FollowerWindow { size, acknowledged }));
        }
    }

    /// Rule 3.
    pub(crate) fn close_window(&mut self, reason: &str) {
        if self.follower_window().is_some() {
            explain!(self, "returning to a single fetch: {reason}");
            self.set_window(None);
            self.requests.abandon_fetches();
        }
    }

    /// Sends a fetch for each free place in the window.
    pub(crate) fn fill_window(&mut self, leader: Peer, window: FollowerWindow) {
        // Rules 2 and 4.
        let offset = self.log.durable_end();
        let last = match self.log.epoch_before(offset) {
            _ if self.log.is_durable() => self.log.end_offset_and_epoch(),
            Some(epoch) if offset > window.acknowledged => OffsetAndEpoch { offset, epoch },
            _ => return,
        };

        // Rule 5.
        let occupied = self.requests.fetch_count() + self.log.pending_len();
        let free = usize::from(window.size).saturating_sub(occupied);
        if free == 0 {
            return;
        }
        if self.send_update_voter(leader) {
            return self.close_window("the entry of this voter needs an update");
        }

        self.set_window(Some(FollowerWindow { acknowledged: last.offset, ..window }));
        for _ in 0..free {
            self.send_fetch_after(leader, last, window.size);
        }
    }

    /// Handles the leader's response to a pipelined fetch.
    pub(crate) fn on_pipelined_response(&mut self, leader: Peer, response: PeerFetchResponse<P>) {
        // The response itself may have named another leader, which has closed the window.
        if self.follower_window().is_none() {
            return;
        }

        let is_complete = match response.body {
            FetchResult::Records(batches) => self.append_batches(batches),
            FetchResult::Nothing => response.high_watermark <= Some(self.log.end()),
            FetchResult::Diverging(_) | FetchResult::Snapshot(_) => false,
        };
        if !is_complete || response.has_damaged_batch {
            return self.close_window("a response does not continue the log");
        }

        // The other fetches have waited behind this response, so their time begins now.
        self.requests.postpone_expiry(leader, self.now + self.config.request_timeout);
        self.on_fetch_succeeded(response.high_watermark);

        if self.follower_window().is_some_and(|window| response.max_window < window.size) {
            self.close_window("the leader has withdrawn the window");
        }
    }
}
