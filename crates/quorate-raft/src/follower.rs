//! The follower: it fetches from the leader. The response extends the log, truncates it, or names a
//! snapshot to load. Once the logs match, a voter can pipeline its fetches (`fetch_window.rs`).
//!
//! The leader decides how the logs relate (`log.rs`), and the follower obeys, because the leader
//! has all committed records (Raft, 5.3 and 5.4). The follower only checks what would break its own
//! log: batches must continue it, and committed records stay.

use quorate_types::{Epoch, KRaftVersion, MonoTime, Offset, OffsetAndEpoch, ReplicaKey, Voter};

use crate::explain::{explain, format_voters};
use crate::request_manager::{Peer, PeerReadiness, RequestKind};
use crate::role::{PartialSnapshot, RoleState};
use crate::rpc::{
    AddVoterRequest, FetchRequest, FetchResult, PeerFetchResponse, RemoveVoterRequest, Request,
    UpdateVoterRequest,
};
use crate::timer::Timer;
use crate::{DiskOp, Raft, RaftBatch, RaftOutput};

/// Fetched records stay in memory until they are written, so a broker whose disk hangs must stop
/// fetching.
const MAX_BROKER_PENDING_APPENDS: usize = 64;

impl<P> Raft<P> {
    /// Without a known leader, sends a fetch to a peer that may know it.
    pub(crate) fn discover_leader(&mut self) {
        if self.requests.is_fetching() || !self.can_fetch() {
            return;
        }

        let mut peers = self.discovery_peers();
        peers.retain(|peer| self.is_peer_ready(*peer));

        // The choice is random, so that a peer that knows no leader is not asked forever.
        if let Some(peer) = peers.get(self.rng.index(peers.len())) {
            self.send_fetch(*peer);
        }
    }

    /// The peers to request the leader from: the bootstrap servers. An observer, or a node without
    /// bootstrap servers, also uses the voters.
    pub(crate) fn discovery_peers(&self) -> Vec<Peer> {
        let servers = self.config.bootstrap_server_count;
        let mut peers: Vec<Peer> = (0..servers).map(Peer::Bootstrap).collect();
        if servers == 0 || !self.is_voter() {
            peers.extend(self.other_voters().into_iter().map(Peer::Node));
        }
        peers
    }

    /// Fills the window if it is open. Otherwise sends one request to the leader at a time: a due
    /// voter update, the next chunk of a snapshot, or a fetch. While the leader is in backoff,
    /// another peer is asked for the current leader.
    pub(crate) fn fetch_from_leader(&mut self) {
        let Some(leader) = self.election.leader else {
            return;
        };

        if let Some(window) = self.follower_window() {
            return self.fill_window(Peer::Node(leader), window);
        }

        // The response to a single fetch only fits the log end that the fetch has named.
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

    /// Whether the disk allows the next fetch.
    fn can_fetch(&self) -> bool {
        // The log is about to be replaced, so its end would be wrong.
        if self.installing.is_some() {
            return false;
        }

        // A fetch acknowledges all records before its offset. If a crash could still lose those
        // records, the leader would commit records that no majority has (Ongaro's thesis, 3.8).
        // This also holds for a controller that is an observer: the leader may have made it a voter
        // already. And the leader counts every replica in the voter set, even a replica that is
        // configured as a broker.
        if self.config.is_controller || self.voters().contains(self.config.local) {
            return self.log.is_durable();
        }

        // No commit depends on a broker, and it can fetch lost records again. So it does not wait
        // for each append. It waits for a truncation, which is rare: until then its disk has other
        // records at the offsets that it would fetch.
        !self.log.has_pending_truncation() && self.log.pending_len() < MAX_BROKER_PENDING_APPENDS
    }

    fn send_fetch(&mut self, peer: Peer) {
        self.send_fetch_after(peer, self.log.end_offset_and_epoch(), 1);
    }

    pub(crate) fn send_fetch_after(&mut self, peer: Peer, last: OffsetAndEpoch, window: u8) {
        debug_assert!(
            !self.is_voter() || self.log.durable_end() == last.offset,
            "a voter acknowledges records that are not durable"
        );
        debug_assert!(self.installing.is_none(), "a fetch describes a log that is being replaced");

        // Report the high watermark that the leader has sent, even if this disk is behind.
        // Otherwise the leader would send that high watermark again at once.
        let leader_hw = match &self.role {
            RoleState::Follower(follower) => follower.leader_hw,
            _ => None,
        };
        let high_watermark = self.high_watermark.max(leader_hw);

        // Neither the lease nor a timeout may expire between two responses of an idle leader.
        let config = &self.config;
        let timeout = config.election_timeout.min(config.fetch_timeout).min(config.request_timeout);
        let max_wait = config.fetch_max_wait.min(timeout / 2);

        let fetch = FetchRequest {
            replica: Some(self.config.local),
            epoch: self.election.epoch,
            offset: last.offset,
            last_epoch: last.epoch,
            max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
            high_watermark: Offset(Offset::to_wire(high_watermark)),
            window,
        };
        let kind = if window > 1 {
            RequestKind::PipelinedFetch
        } else {
            RequestKind::Fetch { offset: last.offset, sent_at: self.now }
        };
        self.send_request(peer, kind, Request::Fetch(fetch));
    }

    /// Handles the leader's response to a fetch from `offset` that was sent at `sent_at`.
    pub(crate) fn on_fetch_response(
        &mut self,
        peer: Peer,
        offset: Offset,
        sent_at: MonoTime,
        response: PeerFetchResponse<P>,
    ) {
        // Only the leader of this epoch may change the log, and its response is only valid for the
        // log that it has compared.
        if !self.is_from_followed_leader(&response) || offset != self.log.end() {
            return self.back_off(peer);
        }

        let batches = match response.body {
            FetchResult::Diverging(theirs) => return self.on_log_diverged(peer, theirs),
            FetchResult::Snapshot(id) => return self.on_snapshot_offered(peer, id),
            FetchResult::Records(batches) => batches,
            FetchResult::Nothing => Vec::new(),
        };

        // A busy leader lets observers take turns, and responds without records if the maximum wait
        // ends first. The observer must fetch from it again at once, or it misses its turn. That is
        // no busy loop if the response has taken as long as a backoff.
        let may_be_waiting_for_turn =
            !self.is_voter() && self.now.since(sent_at) >= self.config.retry_backoff;

        // If the leader has more records but none of them arrives intact, the fetch has failed. The
        // fetch timer keeps running, so that a leader whose log cannot be read can be replaced.
        let leader_has_more = !batches.is_empty()
            || response.has_damaged_batch
            || (response.high_watermark > Some(self.log.end()) && !may_be_waiting_for_turn);
        let has_appended = self.append_batches(batches);
        if leader_has_more && !has_appended {
            explain!(self, "the leader has sent no batch that continues the log at {offset}");
            return self.back_off(peer);
        }

        self.on_fetch_succeeded(response.high_watermark);
        self.accept_window(peer, response.max_window, offset);
    }

    pub(crate) fn is_from_followed_leader(&self, response: &PeerFetchResponse<P>) -> bool {
        matches!(self.role, RoleState::Follower(_))
            && response.leadership.leader == self.election.leader
    }

    /// Appends the batches that continue this log, up to the first that does not. Returns whether
    /// there were any.
    pub(crate) fn append_batches(&mut self, mut batches: Vec<RaftBatch<P>>) -> bool {
        let base = self.log.end().0;
        let mut count = 0;
        for batch in &batches {
            if !self.continues_log(batch) {
                break;
            }
            self.append_to_memory(batch);
            count += 1;
        }
        if count == 0 {
            return false;
        }

        let end = self.log.end().0;
        tracing::debug!(
            target: "quorate.requests",
            step = "fetched",
            node = self.config.local.id.0,
            base,
            end,
            "records {base}..{end} from the leader"
        );

        batches.truncate(count);
        self.append_to_disk(batches);
        true
    }

    fn continues_log(&self, batch: &RaftBatch<P>) -> bool {
        let has_next_offsets = batch.base == self.log.end() && batch.has_valid_bounds();

        // Votes and fetches describe a log by its last epoch, so epochs must not decrease. A batch
        // of a later epoch than the current epoch is not from the log that this leader has
        // compared: the driver reads the bytes after the comparison, possibly after a change of
        // leader.
        let has_possible_epoch =
            self.log.last_epoch() <= batch.epoch && batch.epoch <= self.election.epoch;

        has_next_offsets && has_possible_epoch
    }

    /// The leader has responded, which renews its lease.
    pub(crate) fn on_leader_contact(&mut self) {
        self.restart_timer(Timer::Fetch);
        self.postpone_leader_search();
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
    pub(crate) fn on_fetch_succeeded(&mut self, leader_hw: Option<Offset>) {
        self.on_leader_contact();
        self.has_fetched_since_join_request = true;

        // The leader may have responded as a bootstrap server. A further search would let the lease
        // expire.
        if let Some(leader) = self.election.leader {
            self.requests.end_backoff(Peer::Node(leader));
        }

        // The high watermark is taken only here. In a log that may still diverge, it would commit
        // records that the leader does not have (Raft, figure 2).
        if let RoleState::Follower(follower) = &mut self.role {
            follower.leader_hw = follower.leader_hw.max(leader_hw);
        }
        self.advance_high_watermark();
    }

    /// Truncates the records that the leader's log does not have. They are not committed, because a
    /// leader has all committed records (Raft, 5.4).
    ///
    /// The rest can still diverge in an earlier epoch, which the next fetch finds out (KIP-595).
    fn on_log_diverged(&mut self, peer: Peer, theirs: OffsetAndEpoch) {
        if theirs.offset.0 < 0 || theirs.epoch < Epoch(0) {
            explain!(self, "not truncating: the leader's end {theirs} is negative");
            return self.back_off(peer);
        }

        let own = self.log.end_offset_and_epoch();
        let to = self.log.truncation_point(theirs);

        // Every leader has all committed records (Leader Completeness; Raft, 5.4.3). A leader that
        // lacks them is forged, or was elected by voters that have lost their disks. The state
        // machine may have applied these records and cannot undo them, and this log may be their
        // last copy.
        let committed = self.high_watermark.unwrap_or_default().max(self.log.start());
        if to < committed {
            explain!(self, "not truncating to {to}: the records before {committed} are committed");
            self.push_output(RaftOutput::TruncationRefused { to, committed });
            return self.back_off(peer);
        }

        // Epochs end between batches. A disk would drop the whole batch, and leave a gap.
        if self.log.splits_batch(to) {
            explain!(self, "not truncating: {to} is within a batch");
            return self.back_off(peer);
        }

        // The next fetch would get the same response, so it is not sent at once.
        if to >= own.offset {
            explain!(self, "not truncating: the log ends at {own}, within the leader's {theirs}");
            return self.back_off(peer);
        }

        explain!(self, "truncating {own} to {to}: the leader's log matches at most up to {theirs}");
        let seq = self.submit_disk_op(DiskOp::Truncate { end: to });
        self.log.truncate(to, seq);

        // A voter set is in force while it is in the log, so it goes with its record (Ongaro's
        // thesis, 4.1).
        let loses_voters = self.voter_set_history.last_voters_offset() >= Some(to);
        self.voter_set_history.truncate(to);
        if loses_voters {
            let voters = self.voters();
            explain!(self, "the truncation restores the voters {}", format_voters(voters));
        }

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
    pub(crate) fn send_update_voter(&mut self, leader: Peer) -> bool {
        let again = self.now + self.config.fetch_timeout;
        let RoleState::Follower(follower) = &mut self.role else {
            return false;
        };

        // The request takes the place of a fetch. Sending at most one request in each fetch timeout
        // leaves time to fetch the resulting voter set.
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
            endpoints: self.advertised_endpoints(),
            kraft_versions: self.config.kraft_versions,
        };
        self.send_request(leader, RequestKind::UpdateVoter, Request::UpdateVoter(update));
        true
    }

    /// Requests to become a voter.
    fn send_join_request(&mut self, leader: Peer) {
        let local = self.config.local;
        self.has_fetched_since_join_request = false;

        // An id is in the voter set only once, so the entry of a previous disk is removed first
        // (KIP-853).
        if let Some(previous) = self.voters().get(local.id) {
            let voter = ReplicaKey::new(local.id, previous.directory);
            explain!(self, "requesting the removal of {voter}, a previous disk of this node");
            self.begin_disk_replacement();

            // The leader adds a replacement without connecting to it. If this node's address is
            // wrong, its own request for the addition fails instead.
            let replacement = self.identity.is_reachable.then(|| Voter {
                directory: local.directory,
                endpoints: self.config.endpoints.clone(),
                kraft_versions: self.config.kraft_versions,
            });
            let remove = Request::RemoveVoter(RemoveVoterRequest { voter, replacement });
            return self.send_request(leader, RequestKind::RemoveVoter, remove);
        }

        let reason = match self.config.auto_join {
            true => "auto-join is enabled",
            false => "this node has removed its previous disk",
        };
        explain!(self, "requesting to become a voter, because {reason}");

        // The commit may need a fetch of this node, which does not fetch before it has the
        // response.
        let add = AddVoterRequest {
            voter: local,
            endpoints: self.config.endpoints.clone(),
            ack_when_committed: false,
        };
        self.send_request(leader, RequestKind::AddVoter, Request::AddVoter(add));
    }

    /// Whether this node is an observer that should request to become a voter.
    pub(crate) fn wants_to_join(&self) -> bool {
        let config = &self.config;
        let may_join = config.auto_join || self.can_replace_previous_disk();
        let can_join = may_join && config.is_controller && !config.endpoints.is_empty();
        can_join && self.kraft_version() > KRaftVersion::STATIC && !self.is_voter()
    }

    /// Delays the requests by which an observer becomes a voter by itself, or ends that delay. A
    /// node can so check the replicated state first, and stop without having changed the voters.
    pub fn pause_joining(&mut self, is_paused: bool) {
        self.is_joining_paused = is_paused;
    }

    /// Whether this node is on its way to becoming a voter: it is an observer that joins by itself,
    /// or its addition is not committed yet. Until then the quorum cannot count on its vote.
    pub fn is_joining(&self) -> bool {
        if !self.is_voter() {
            return self.wants_to_join();
        }

        let committed = self.high_watermark.max(self.leader_high_watermark());
        committed
            .is_some_and(|end| !self.version_and_voters_before(end).1.contains(self.config.local))
    }

    pub(crate) fn needs_update_voter(&self) -> bool {
        let RoleState::Follower(follower) = &self.role else {
            return false;
        };
        if self.config.endpoints.is_empty() || !self.config.is_controller {
            return false;
        }

        // The request would displace a voter that may run; see `identity.rs`.
        if self.is_identity_contested() {
            return false;
        }

        if !self.is_voter() {
            // The entry of a previous disk is replaced only when the new disk can take its place.
            // Until then the voter set in this log may be outdated, and the previous disk may still
            // return.
            let has_caught_up = follower.leader_hw.is_some_and(|end| self.log.end() >= end);
            let has_previous_entry = self.voters().contains_id(self.config.local.id);
            let is_log_recent = if self.config.auto_join {
                has_caught_up || !has_previous_entry
            } else {
                // The last request may have succeeded, and an operator may have removed this node
                // since.
                has_caught_up && self.has_fetched_since_join_request
            };
            let may_request = !self.is_joining_paused && self.has_address_to_itself();
            return self.wants_to_join() && may_request && is_log_recent;
        }

        // Every leader refuses an update without a directory id. The retries would interrupt the
        // fetches forever, and the window would never open.
        if self.config.local.directory.is_none() {
            return false;
        }
        if self.kraft_version() > KRaftVersion::STATIC {
            return self.own_voter_if_changed().is_some();
        }

        // The leader of a static quorum keeps the reports in memory, so each new leader needs a new
        // report.
        !follower.is_voter_updated
    }

    /// The correct entry of this node in the voter set, if the current entry differs.
    pub(crate) fn own_voter_if_changed(&self) -> Option<Voter> {
        let entry = self.voters().get(self.config.local.id)?;
        if !self.is_voter() || self.config.endpoints.is_empty() {
            return None;
        }

        let own = Voter { directory: entry.directory, ..self.own_voter() };
        if own == *entry { None } else { Some(own) }
    }

    /// The leader has applied the update or does not support it.
    pub(crate) fn on_update_voter_response(&mut self, settled: bool) {
        if settled {
            self.restart_timer(Timer::Fetch);
        }
        if let RoleState::Follower(follower) = &mut self.role {
            follower.is_voter_updated |= settled;
        }
    }
}
