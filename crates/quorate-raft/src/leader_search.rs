//! The search of a broker or another observer for the successor of a silent leader.
//!
//! No leader announces itself to an observer. An observer that waits for its fetch to time out, and
//! then tries one peer at a time, loses a request timeout for each silent peer that it picks. A
//! broker can lose its session meanwhile.
//!
//! So once the leader's response is overdue, the observer asks all other peers at once, and again
//! at an interval. The fetch stays pending, so a leader that is only slow loses nothing.

use std::time::Duration;

use quorate_types::{Epoch, MonoTime, Offset};

use crate::request_manager::{Peer, PeerReadiness, RequestKind};
use crate::role::Role;
use crate::rpc::{FetchRequest, PeerResponse, Request};
use crate::{Config, Raft, RpcError};

/// The backoff is this fraction of the time without a leader, so it prolongs an outage by no more
/// than that.
const BACKOFF_DIVISOR: u32 = 8;

/// The timer of the search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaderSearch {
    interval: Duration,
    /// The last response of a leader, or the start of this node.
    last_contact: MonoTime,
    due: MonoTime,
}

impl LeaderSearch {
    /// The timer after a contact at `now`. A controller has no such timer: it campaigns, or a
    /// leader announces itself to it.
    pub(crate) fn new(config: &Config, now: MonoTime) -> Option<LeaderSearch> {
        let interval = config.leader_search_interval.filter(|_| !config.is_controller)?;
        let interval = interval.max(config.retry_backoff).max(Duration::from_millis(1));

        // A leader without new records holds a fetch for the maximum wait.
        let due = now + config.fetch_max_wait + interval;
        Some(LeaderSearch { interval, last_contact: now, due })
    }
}

impl<P> Raft<P> {
    /// The leader has responded.
    pub(crate) fn postpone_leader_search(&mut self) {
        self.leader_search = LeaderSearch::new(&self.config, self.now);
    }

    /// Asks all peers for the leader if that is due.
    pub(crate) fn search_leader(&mut self) {
        let Some(search) = &mut self.leader_search else {
            return;
        };
        let is_due = search.due <= self.now;
        if is_due {
            search.due = self.now + search.interval;
        }
        let due = search.due;
        self.schedule_tick(due);
        if !is_due {
            return;
        }

        // No leader has epoch 0, so each peer rejects this fetch at once, and names its epoch and
        // leader.
        let fetch = FetchRequest {
            replica: None,
            epoch: Epoch(0),
            offset: Offset::ZERO,
            last_epoch: Epoch(0),
            max_wait_ms: 0,
            high_watermark: Offset(-1),
            window: 1,
        };
        let followed = self.election.leader.filter(|_| self.role() == Role::Follower);
        for peer in self.discovery_peers() {
            let is_ready = self.requests.readiness(peer, self.now) == PeerReadiness::Ready;
            if is_ready && Some(peer) != followed.map(Peer::Node) {
                self.send_request(peer, RequestKind::LeaderSearch, Request::Fetch(fetch.clone()));
            }
        }
    }

    /// Follows the leader that a peer names. That ends the wait for the pending fetch.
    pub(crate) fn on_leader_search_result(
        &mut self,
        peer: Peer,
        result: Result<PeerResponse<P>, RpcError>,
    ) {
        if let Some(leadership) = result.as_ref().ok().and_then(PeerResponse::leadership) {
            self.update_leadership(leadership, peer);
        }
    }

    /// The delay before a peer that has failed is tried again. It grows during an outage, so that
    /// hundreds of brokers do not flood controllers that restart.
    pub(crate) fn retry_backoff(&self) -> Duration {
        let grown = self.leader_search.map_or(Duration::ZERO, |search| {
            (self.now.since(search.last_contact) / BACKOFF_DIVISOR).min(search.interval)
        });
        grown.max(self.config.retry_backoff)
    }
}
