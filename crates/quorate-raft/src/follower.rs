//! The follower: it fetches from the leader, one request at a time. The response extends the log,
//! truncates it, or names a snapshot to load.
//!
//! A fetch acknowledges all records before its offset, so a controller sends it only when they are
//! durable. After a truncation every node waits until the truncation is durable.

use quorate_types::{Epoch, KRaftVersion, MonoTime, Offset, OffsetAndEpoch, Voter};

use crate::request_manager::{Peer, PeerReadiness, RequestKind};
use crate::responses::is_valid_offset;
use crate::role::{PartialSnapshot, RoleState};
use crate::rpc::{FetchRequest, FetchResult, PeerFetchResponse, Request, UpdateVoterRequest};
use crate::{Batch, DiskOp, FatalError, Raft};

impl<P> Raft<P> {
    /// Without a known leader, sends a fetch to a peer that may know it.
    pub(crate) fn discover_leader(&mut self) {
        if self.requests.is_fetching() || !self.can_fetch() {
            return;
        }
        let mut ready = Vec::new();
        for peer in self.discovery_peers() {
            if self.is_peer_ready(peer) {
                ready.push(peer);
            }
        }
        if let Some(peer) = ready.get(self.rng.index(ready.len())) {
            self.send_fetch(*peer);
        }
    }

    /// The peers to request the leader from: the bootstrap servers. An observer, or a node without
    /// bootstrap servers, also uses the voters.
    fn discovery_peers(&self) -> Vec<Peer> {
        let servers = self.config.bootstrap_server_count;
        let mut peers: Vec<Peer> = (0..servers).map(Peer::Bootstrap).collect();
        if servers == 0 || !self.is_voter() {
            peers.extend(self.other_voters().into_iter().map(Peer::Node));
        }
        peers
    }

    /// Sends one request to the leader at a time: a due voter update, the next chunk of a snapshot,
    /// or a fetch. While the leader is in backoff, another peer is asked for the current leader.
    pub(crate) fn fetch_from_leader(&mut self) {
        let Some(leader) = self.election.leader else {
            return;
        };
        if self.requests.is_fetching() {
            return;
        }
        match self.requests.readiness(Peer::Node(leader), self.now) {
            PeerReadiness::InFlight => {}
            PeerReadiness::BackingOff { until } => {
                self.schedule_tick(until);
                self.discover_leader();
            }
            PeerReadiness::Ready if self.send_update_voter(Peer::Node(leader)) => {}
            PeerReadiness::Ready if !self.can_fetch() => {}
            PeerReadiness::Ready => match self.partial_snapshot() {
                Some(partial) => self.send_fetch_snapshot(Peer::Node(leader), partial),
                None => self.send_fetch(Peer::Node(leader)),
            },
        }
    }

    /// Whether all records that a fetch would acknowledge are durable.
    fn can_fetch(&self) -> bool {
        let counts = self.config.is_controller || self.voters().contains(self.config.local);
        self.installing.is_none() && self.log.is_durable_for_fetch(counts)
    }

    fn send_fetch(&mut self, peer: Peer) {
        let last = self.log.end_offset_and_epoch();
        // The high watermark that the leader has sent, even if this disk is behind. Otherwise the
        // leader would send it again at once.
        let last_reported = match &self.role {
            RoleState::Follower(follower) => follower.leader_hw,
            _ => None,
        };
        // At most half of the lease, so that the lease does not expire between two responses.
        let wait = self.config.fetch_max_wait.min(self.config.election_timeout / 2).as_millis();
        let fetch = FetchRequest {
            replica: Some(self.config.local),
            epoch: self.election.epoch,
            offset: last.offset,
            last_epoch: last.epoch,
            max_wait_ms: i32::try_from(wait).unwrap_or(i32::MAX),
            high_watermark: Offset(Offset::to_wire(self.high_watermark.max(last_reported))),
        };
        let kind = RequestKind::Fetch { offset: last.offset };
        self.send_request(peer, kind, Request::Fetch(fetch));
    }

    /// Handles the leader's response to a fetch from `offset`.
    pub(crate) fn on_fetch_response(
        &mut self,
        peer: Peer,
        offset: Offset,
        response: PeerFetchResponse<P>,
    ) {
        let from_leader = response.leadership.leader == self.election.leader;
        if !matches!(self.role, RoleState::Follower(_)) || !from_leader || offset != self.log.end()
        {
            return self.back_off(peer);
        }
        match response.body {
            FetchResult::Diverging(theirs) => self.on_log_diverged(peer, theirs),
            FetchResult::Snapshot(id) => self.on_snapshot_offered(peer, id),
            FetchResult::Records(_) | FetchResult::Nothing => {
                let batches = match response.body {
                    FetchResult::Records(batches) => batches,
                    _ => Vec::new(),
                };
                let empty = batches.is_empty();
                let appended = self.append_batches(batches);
                // The leader has committed more than this node has, but has sent no records.
                let withheld = response.high_watermark > Some(self.log.end());
                if !appended && (response.has_damaged_batch || withheld || !empty) {
                    return self.back_off(peer);
                }
                self.on_fetch_succeeded(response.high_watermark);
            }
        }
    }

    /// Appends the batches that continue this log, up to the first that does not. Returns whether
    /// there were any.
    fn append_batches(&mut self, mut batches: Vec<Batch<P>>) -> bool {
        let mut count = 0;
        while let Some(batch) = batches.get(count)
            && self.continues_log(batch)
        {
            self.append_to_memory(batch);
            count += 1;
        }
        batches.truncate(count);
        if count > 0 {
            self.append_to_disk(batches);
        }
        count > 0
    }

    fn continues_log(&self, batch: &Batch<P>) -> bool {
        batch.base == self.log.end()
            && batch.end > batch.base
            && is_valid_offset(batch.end)
            && batch.epoch >= self.log.last_epoch()
            && batch.epoch <= self.election.epoch
            && (batch.control_records.len() as i64) <= batch.end - batch.base
    }

    /// The leader has responded, which renews its lease.
    pub(crate) fn on_leader_contact(&mut self) {
        self.restart_fetch_timer();
        self.gone_leader_epoch = None;
        if let RoleState::Follower(follower) = &mut self.role {
            follower.lease_until = self.now + self.config.election_timeout;
        }
    }

    /// The leader has failed to respond or no longer leads.
    pub(crate) fn end_leader_lease(&mut self) {
        if let RoleState::Follower(follower) = &mut self.role {
            follower.lease_until = MonoTime::ZERO;
        }
    }

    /// The leader has responded, and this log is a prefix of the leader's log.
    fn on_fetch_succeeded(&mut self, leader_hw: Option<Offset>) {
        self.on_leader_contact();
        // It may have responded as a bootstrap server. A further search would let the lease expire.
        if let Some(leader) = self.election.leader {
            self.requests.end_backoff(Peer::Node(leader));
        }
        if let RoleState::Follower(follower) = &mut self.role {
            follower.leader_hw = follower.leader_hw.max(leader_hw);
        }
        self.advance_high_watermark();
    }

    pub(crate) fn restart_fetch_timer(&mut self) {
        if matches!(self.role, RoleState::Follower(_)) {
            self.role_deadline = self.now + self.config.fetch_timeout;
        }
    }

    /// Truncates the records that the leader's log does not have. The high watermark moves only
    /// after the next fetch, because until then this log may still differ from the leader's.
    fn on_log_diverged(&mut self, peer: Peer, theirs: OffsetAndEpoch) {
        if theirs.offset.0 < 0 || theirs.epoch < Epoch(0) {
            return self.back_off(peer);
        }
        let to = self.log.truncation_point(theirs);
        let committed = self.high_watermark.unwrap_or(self.log.start());
        if to < committed {
            return self.fail_permanently(FatalError::TruncatesCommitted { to, committed });
        }
        if to >= self.log.end() {
            return self.back_off(peer);
        }
        let seq = self.submit_disk_op(DiskOp::Truncate { end: to });
        self.log.truncate(to, seq);
        self.voter_set_history.truncate(to);
        self.on_leader_contact();
    }

    fn partial_snapshot(&self) -> Option<PartialSnapshot> {
        match &self.role {
            RoleState::Follower(follower) => follower.partial_snapshot,
            _ => None,
        }
    }

    /// Sends the endpoints and versions of this voter to the leader if that is due and they have
    /// changed. An observer with auto-join sends a join request instead. Returns whether a request
    /// was sent.
    fn send_update_voter(&mut self, leader: Peer) -> bool {
        let again = self.now + self.config.fetch_timeout;
        let RoleState::Follower(follower) = &mut self.role else {
            return false;
        };
        if self.now < follower.update_voter_at {
            let at = follower.update_voter_at;
            if self.needs_update_voter() {
                self.schedule_tick(at);
            }
            return false;
        }
        follower.update_voter_at = again;
        if !self.needs_update_voter() {
            return false;
        }
        if !self.is_voter() {
            self.send_join_request(leader);
            return true;
        }
        let update = UpdateVoterRequest {
            epoch: self.election.epoch,
            voter: self.config.local,
            endpoints: self.config.endpoints.clone(),
            kraft_versions: self.config.kraft_versions,
        };
        self.send_request(leader, RequestKind::UpdateVoter, Request::UpdateVoter(update));
        true
    }

    fn needs_update_voter(&self) -> bool {
        let RoleState::Follower(follower) = &self.role else {
            return false;
        };
        if self.config.endpoints.is_empty() || !self.config.is_controller {
            return false;
        }
        let dynamic = self.kraft_version() > KRaftVersion::STATIC;
        match (self.is_voter(), dynamic) {
            (true, false) => !follower.is_voter_updated,
            (true, true) => self.own_voter_if_changed().is_some(),
            (false, _) => dynamic && self.config.auto_join,
        }
    }

    /// The correct entry of this node in the voter set, if the current entry differs.
    pub(crate) fn own_voter_if_changed(&self) -> Option<Voter> {
        let entry = self.voters().get(self.config.local.id)?;
        if !self.is_voter() || self.config.endpoints.is_empty() {
            return None;
        }
        let own = Voter {
            directory: entry.directory,
            endpoints: self.config.endpoints.clone(),
            kraft_versions: self.config.kraft_versions,
        };
        (own != *entry).then_some(own)
    }

    /// The leader has applied the update or does not support it.
    pub(crate) fn on_update_voter_response(&mut self, settled: bool) {
        if settled {
            self.restart_fetch_timer();
        }
        if let RoleState::Follower(follower) = &mut self.role {
            follower.is_voter_updated |= settled;
        }
    }
}
