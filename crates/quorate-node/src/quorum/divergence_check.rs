//! Compares the log of this node with that of a leader before the node follows it.
//!
//! Raft matches logs by offsets and epochs alone (Raft, section 5.3). That is wrong once a majority
//! has lost its disks, because the new quorum uses the same offsets and epochs for other records. A
//! follower would acknowledge records that it does not have, and continue its log with those of a
//! diverged log.
//!
//! So the first fetch of each epoch and of each connection waits for a check. Its requests are
//! fetches without a replica id, which acknowledge nothing and which Kafka's leaders serve too:
//!
//! 1. Fetch the last record of this log from the leader. While the leader does not have it, go back
//!    as a truncation would, but change nothing. Going back beyond a committed record is a
//!    conflict.
//! 2. Compare the bytes of the last batch that both logs have. Its timestamp and content are
//!    unique, and its writer had compared its own log in the same way, so all earlier batches are
//!    equal too.
//! 3. If this node has deleted that batch, compare the first batch of its epoch by the checksum in
//!    the [`EpochHistory`].
//! 4. If the leader has deleted that batch, compare the epoch histories. The header of the leader's
//!    snapshot contains its history, unless Kafka has written the snapshot.
//!
//! A node that starts also checks all of its peers at once, and takes no part in elections
//! meanwhile. Otherwise the larger epoch of an old directory would depose the leader of the new
//! log. The old directory would win the election, and all other nodes would stop instead of this
//! node.
//!
//! # Limits
//! After a restart, a node knows only that two things are committed: its latest snapshot, and the
//! first record of the last epoch that contains data records. A difference behind both counts as an
//! uncommitted tail, and is truncated.
//!
//! The epoch history has the last 1,000 epochs, in a tagged field that Kafka skips. There is
//! nothing to compare in these cases:
//!
//! - The logs share no batch, and Kafka wrote the snapshot or the shared epoch is older than the
//!   history. A node that is behind loads the leader's snapshot, which replaces all of its state.
//!   But if one log starts exactly where the other ends, in the same epoch, the node appends the
//!   leader's records.
//! - The leader's log starts exactly at this node's last record, and that record begins an epoch
//!   that is in the leader's log but not in its snapshot. The leader then sends its snapshot
//!   instead of the batch.
//!
//! A single voter elects itself without contacting anyone, even if it was started from a copy that
//! predates the growth of the quorum.
//!
//! Some operator errors cause no divergence at all. A broker or observer with an empty or outdated
//! log fetches the log again. A dynamic voter with an empty disk and a new directory id joins as an
//! observer. If the addresses of two controllers are swapped, the quorum may have no leader until
//! they are corrected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::batch::{BatchHeader, BatchView};
use quorate_protocol::snapshot::{SnapshotEntry, SnapshotReader};
use quorate_raft::rpc::{self, FetchResult, PeerResponse};
use quorate_raft::{OutboundId, RaftInput, RequestId, Role, RpcError};
use quorate_types::{Epoch, EpochHistory, EpochStart, ErrorCode, MonoTime, Offset, OffsetAndEpoch};

use super::QuorumEvent;
use super::conversions::pick_endpoint;
use super::disk_reads::{DiskReads, PendingRead};
use super::divergence::{Divergence, LeaderHistory};
use super::local_replica::LocalReplica;
use super::outbound_requests::{PeerClient, PeerRequest};
use super::outbox::Outbox;
use crate::io::{Address, ConnId, NodeFailure, Now};

/// The bytes of a snapshot that are requested at a time. They nearly always contain the whole
/// header.
const HEADER_CHUNK_BYTES: i32 = 64 * 1024;

/// The running checks of a node, and the result of the last check.
#[derive(Debug, Default)]
pub(super) struct DivergenceChecks {
    running: BTreeMap<OutboundId, Check>,
    /// The connection and epoch of the last leader that has passed. The process behind another
    /// connection may have another log, also with the same id and epoch.
    verified_leader: Option<(ConnId, Epoch)>,
    startup: Option<Startup>,
    has_found_conflict: bool,
}

/// The messages that wait for the checks of a node that has just started.
#[derive(Debug)]
struct Startup {
    /// When the node continues although a peer has not responded.
    deadline: MonoTime,
    unchecked_peers: BTreeSet<Address>,
    received: Vec<(RequestId, rpc::Request)>,
    outbound: Vec<PeerRequest>,
}

/// The comparison with the log of one peer.
#[derive(Debug)]
struct Check {
    peer: Address,
    /// The epoch that the peer is assumed to lead.
    leader_epoch: Epoch,
    /// Whether the check starts again if the peer is in another epoch.
    can_change_epoch: bool,
    /// The end of this log when the check began.
    log_end: OffsetAndEpoch,
    /// The connection of the peer's first response. All later responses must use the same
    /// connection.
    connection: Option<ConnId>,
    step: Step,
    /// The fetch of Raft that is sent when the peer has passed.
    pending_fetch: Option<PeerRequest>,
}

/// What a check waits for.
#[derive(Debug)]
enum Step {
    /// The peer's batch with the last record that both logs may have.
    LastCommonRecord { offset: Offset, epoch: Epoch },
    /// This node's batch with that record, from the disk.
    OwnBatch { offset: Offset, theirs: BatchView },
    /// The peer's first batch of an epoch.
    EpochStart(EpochStart),
    /// The first batch of a leader of an older epoch.
    FirstBatch,
    /// The header of the peer's snapshot.
    SnapshotHeader { id: OffsetAndEpoch, reader: SnapshotReader, position: i64 },
}

/// The result of a step.
enum Outcome {
    Continue(Step),
    /// Nothing shows that the logs have diverged.
    Passed,
    /// A log has changed during the check, or the response is not usable.
    Inconclusive,
    Conflict(Divergence),
}

impl From<Result<(), Divergence>> for Outcome {
    fn from(comparison: Result<(), Divergence>) -> Outcome {
        comparison.map_or_else(Outcome::Conflict, |()| Outcome::Passed)
    }
}

impl DivergenceChecks {
    /// This log gets records from elsewhere, which the verified leader was not compared with.
    pub(super) fn forget_verified_leader(&mut self) {
        self.verified_leader = None;
    }

    /// When [`DivergenceChecker::continue_startup`] is due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let startup = self.startup.as_ref().filter(|_| !self.has_found_conflict)?;
        if startup.unchecked_peers.is_empty() {
            Some(startup.deadline)
        } else {
            Some(MonoTime::ZERO)
        }
    }
}

/// The checks, together with the parts of the quorum that they use.
pub(super) struct DivergenceChecker<'a> {
    pub(super) checks: &'a mut DivergenceChecks,
    pub(super) local: &'a LocalReplica,
    pub(super) peers: &'a mut PeerClient,
    pub(super) disk_reads: &'a mut DiskReads,
    pub(super) outbox: &'a mut Outbox,
}

/// When checks begin and end.
impl DivergenceChecker<'_> {
    /// Lets elections wait until all known peers are checked, but for less than an election
    /// timeout.
    pub(super) fn plan_startup_checks(&mut self, now: Now) {
        let listener = &self.local.config.listener;
        let voters = self.local.raft.voters().iter();
        let endpoints = voters.filter_map(|(_, voter)| pick_endpoint(&voter.endpoints, listener));
        let mut peers: BTreeSet<Address> = endpoints.map(Address::from).collect();
        peers.extend(self.local.config.bootstrap_servers.iter().cloned());
        for own in &self.local.config.raft.endpoints {
            peers.remove(&Address::from(own));
        }
        if peers.is_empty() || self.local.raft.log_end() == Offset::ZERO {
            return;
        }

        self.checks.startup = Some(Startup {
            deadline: now.mono + self.local.config.raft.election_timeout / 2,
            unchecked_peers: peers,
            received: Vec::new(),
            outbound: Vec::new(),
        });
    }

    /// Begins the checks of a starting node, or ends the wait for them. They do not begin when the
    /// quorum is created, because its credentials are set afterwards.
    pub(super) fn continue_startup(&mut self, now: Now) {
        let Some(startup) = &mut self.checks.startup else {
            return;
        };
        for peer in std::mem::take(&mut startup.unchecked_peers) {
            // The peer rejects epoch 0 and names its own epoch. The epoch of this node could be
            // larger, and a leader resigns if it sees a larger epoch repeatedly, as it would when
            // this node is restarted.
            self.begin_check(now, peer, Epoch(0), None);
        }
        self.end_startup_if_due(now);
    }

    /// Passes the request of a peer to Raft, unless it has to wait for the checks of the start.
    pub(super) fn handle_raft_request(&mut self, from: RequestId, body: rpc::Request) {
        // Fetches never wait: peers that start at the same time would wait for each other.
        let is_election = matches!(
            body,
            rpc::Request::Vote(_)
                | rpc::Request::BeginQuorumEpoch(_)
                | rpc::Request::EndQuorumEpoch(_)
        );
        match &mut self.checks.startup {
            Some(startup) if is_election => startup.received.push((from, body)),
            _ => self.outbox.send_to_raft(RaftInput::Request { from, body }),
        }
    }

    /// Sends a request of Raft as soon as the checks allow it.
    pub(super) fn send_after_checks(&mut self, now: Now, request: PeerRequest) {
        if let Some(startup) = &mut self.checks.startup {
            return startup.outbound.push(request);
        }

        let epoch = match &request.body {
            rpc::Request::Fetch(fetch) => fetch.epoch,
            rpc::Request::FetchSnapshot(fetch) => fetch.epoch,
            _ => return self.peers.send_to_peer(self.local, now, request),
        };
        let leader = self.peers.pool.connection(&request.to).map(|connection| (connection, epoch));
        let is_verified = leader.is_some() && leader == self.checks.verified_leader;

        // A window relies on a match with the process behind its connection. After this failure,
        // Raft sends a single fetch, which begins the check.
        if !is_verified && matches!(&request.body, rpc::Request::Fetch(fetch) if fetch.window > 1) {
            let result = Err(RpcError::Disconnected);
            return self.outbox.send_to_raft(RaftInput::Response { call: request.id, result });
        }
        if is_verified || self.local.raft.log_end() == Offset::ZERO {
            return self.peers.send_to_peer(self.local, now, request);
        }
        self.begin_check(now, request.to.clone(), epoch, Some(request));
    }

    /// A leader has responded to a fetch of Raft, which may extend this log.
    pub(super) fn on_leader_fetched(&mut self, leader: &Address, epoch: Epoch) {
        let sender = self.peers.pool.connection(leader).zip(Some(epoch));
        if self.local.raft.log_end() == Offset::ZERO {
            // All records that follow come from this leader, so there is nothing to check.
            self.checks.verified_leader = sender;
        } else if sender != self.checks.verified_leader {
            self.checks.forget_verified_leader();
        }
    }

    /// Releases the messages of a starting node when all checks have ended or the time is up.
    fn end_startup_if_due(&mut self, now: Now) {
        let checks = &mut self.checks;
        let is_done = checks.running.is_empty() || checks.verified_leader.is_some();
        let is_due = |startup: &mut Startup| is_done || startup.deadline <= now.mono;
        if checks.has_found_conflict {
            return;
        }
        let Some(startup) = checks.startup.take_if(is_due) else {
            return;
        };

        for request in startup.outbound {
            self.send_after_checks(now, request);
        }
        for (from, body) in startup.received {
            self.outbox.send_to_raft(RaftInput::Request { from, body });
        }
    }

    fn begin_check(
        &mut self,
        now: Now,
        peer: Address,
        leader_epoch: Epoch,
        pending_fetch: Option<PeerRequest>,
    ) {
        let id = self.peers.next_check_id();
        let check = Check {
            peer,
            leader_epoch,
            can_change_epoch: pending_fetch.is_none(),
            log_end: self.local.raft.end_offset_and_epoch(),
            connection: None,
            step: self.first_step(leader_epoch),
            pending_fetch,
        };
        self.start_step(now, id, check);
    }

    /// Handles the response to the request of a check.
    pub(super) fn on_check_response(
        &mut self,
        now: Now,
        id: OutboundId,
        result: Result<PeerResponse<Bytes>, RpcError>,
    ) {
        let Some(mut check) = self.checks.running.remove(&id) else {
            return;
        };
        let (error, leadership) = match &result {
            Ok(PeerResponse::Fetch(response)) => (response.error, &response.leadership),
            Ok(PeerResponse::FetchSnapshot(response)) => (response.error, &response.leadership),
            _ => return self.fail_check(now, check, result),
        };

        let is_other_epoch =
            matches!(error, ErrorCode::FencedLeaderEpoch | ErrorCode::UnknownLeaderEpoch);
        if is_other_epoch && check.can_change_epoch && leadership.leader.is_some() {
            check.can_change_epoch = false;
            check.leader_epoch = leadership.epoch;
            check.step = self.first_step(leadership.epoch);
            return self.start_step(now, id, check);
        }
        if error == ErrorCode::SnapshotNotFound {
            return self.continue_check(now, id, check, Outcome::Inconclusive);
        }
        if !error.is_none() {
            // Raft's own fetch would have got the same error, and learns of the leader from it.
            return self.fail_check(now, check, result);
        }

        check.connection = check.connection.or(self.peers.pool.connection(&check.peer));
        let outcome = match result {
            _ if !self.is_check_current(&check) => Outcome::Inconclusive,
            Ok(PeerResponse::Fetch(response)) => self.on_probe_fetched(&check, &response),
            Ok(PeerResponse::FetchSnapshot(response)) => {
                self.on_header_chunk(&mut check.step, response)
            }
            _ => Outcome::Inconclusive,
        };
        self.continue_check(now, id, check, outcome);
    }

    /// The disk has read the batch of this node that a check compares.
    pub(super) fn on_own_batch_read(&mut self, now: Now, id: OutboundId, own: Option<&Bytes>) {
        let Some(check) = self.checks.running.remove(&id) else {
            return;
        };
        let outcome = match (&check.step, own) {
            (Step::OwnBatch { offset, theirs }, Some(own)) if self.is_check_current(&check) => {
                self.compare_batches(*offset, own, theirs)
            }
            _ => Outcome::Inconclusive,
        };
        self.continue_check(now, id, check, outcome);
    }

    /// Whether the check with that id can still reach a verdict.
    pub(super) fn is_check_running_and_current(&self, id: OutboundId) -> bool {
        self.checks.running.get(&id).is_some_and(|check| self.is_check_current(check))
    }

    /// Whether the log and the peer's process are still those that the check began with.
    fn is_check_current(&self, check: &Check) -> bool {
        check.log_end == self.local.raft.end_offset_and_epoch()
            && check.connection.is_some()
            && check.connection == self.peers.pool.connection(&check.peer)
    }

    fn continue_check(&mut self, now: Now, id: OutboundId, mut check: Check, outcome: Outcome) {
        match outcome {
            Outcome::Continue(step) => {
                check.step = step;
                self.start_step(now, id, check);
            }

            // The log of a leader grows by itself, so a verdict about it does not last.
            Outcome::Passed
                if check.leader_epoch >= self.local.raft.epoch()
                    && self.local.raft.role() != Role::Leader =>
            {
                self.checks.verified_leader = check.connection.zip(Some(check.leader_epoch));
                if let Some(fetch) = check.pending_fetch {
                    self.peers.send_to_peer(self.local, now, fetch);
                }
                self.end_startup_if_due(now);
            }

            // Raft sends its fetch again after its backoff, which begins a new check.
            Outcome::Passed | Outcome::Inconclusive => {
                self.fail_check(now, check, Err(RpcError::Disconnected));
            }

            Outcome::Conflict(conflict) => {
                self.checks.has_found_conflict = true;
                let leader = check.peer;
                let leader_epoch = check.leader_epoch;
                let failure = NodeFailure::DivergedLog { leader, leader_epoch, conflict };
                self.outbox.report(QuorumEvent::Fatal(failure));
            }
        }
    }

    /// Ends a check without a verdict. `result` ends the fetch that waits for it.
    fn fail_check(
        &mut self,
        now: Now,
        check: Check,
        result: Result<PeerResponse<Bytes>, RpcError>,
    ) {
        if let Some(fetch) = check.pending_fetch {
            self.outbox.send_to_raft(RaftInput::Response { call: fetch.id, result });
        }
        self.end_startup_if_due(now);
    }
}

/// The steps of a check.
impl DivergenceChecker<'_> {
    fn first_step(&self, leader_epoch: Epoch) -> Step {
        // A leader of an older epoch may lack committed records. It does have the start of its own
        // epoch, and the start of the log.
        if leader_epoch < self.local.raft.epoch() {
            let own_start = self.local.epoch_history.start_of_epoch(leader_epoch);
            return own_start.map_or(Step::FirstBatch, Step::EpochStart);
        }

        let end = self.local.raft.end_offset_and_epoch();
        Step::LastCommonRecord { offset: end.offset - 1, epoch: end.epoch }
    }

    /// Sends the request or starts the read that the step of a check waits for.
    fn start_step(&mut self, now: Now, id: OutboundId, check: Check) {
        debug_assert!(!self.checks.running.contains_key(&id), "a check runs two steps at once");

        let fetch_at = |offset, last_epoch| {
            rpc::Request::Fetch(rpc::FetchRequest {
                replica: None,
                epoch: check.leader_epoch,
                offset,
                last_epoch,
                max_wait_ms: 0,
                high_watermark: Offset(-1),
                window: 1,
            })
        };
        let body = match &check.step {
            // With the record's own epoch the leader judges the request as it will judge Raft's
            // fetch. Otherwise the check could go back to common records although Raft truncates
            // nothing.
            Step::LastCommonRecord { offset, epoch } => fetch_at(*offset, *epoch),
            // A leader whose log starts at the offset responds with its snapshot unless the request
            // has the epoch of the record before.
            Step::EpochStart(start) => {
                fetch_at(start.offset, self.local.epoch_before(start.offset).unwrap_or(start.epoch))
            }
            Step::FirstBatch => fetch_at(Offset::ZERO, Epoch(0)),
            Step::SnapshotHeader { id, position, .. } => {
                rpc::Request::FetchSnapshot(rpc::FetchSnapshotRequest {
                    replica: None,
                    epoch: check.leader_epoch,
                    id: *id,
                    position: *position,
                    max_bytes: HEADER_CHUNK_BYTES,
                })
            }
            Step::OwnBatch { offset, .. } => {
                let range = *offset..self.local.raft.log_end();
                self.checks.running.insert(id, check);
                return self.disk_reads.read_batches(
                    self.local,
                    self.outbox,
                    range,
                    1,
                    PendingRead::DivergenceCheck { id },
                );
            }
        };

        let to = check.peer.clone();
        let timeout = self.local.config.raft.request_timeout;
        self.checks.running.insert(id, check);
        self.peers.send_to_peer(self.local, now, PeerRequest { id, to, body, timeout });
    }

    /// Evaluates a fetch response without an error.
    fn on_probe_fetched(&self, check: &Check, response: &rpc::PeerFetchResponse<Bytes>) -> Outcome {
        if has_impossible_offset(&response.body) {
            return Outcome::Inconclusive;
        }
        if let FetchResult::Snapshot(id) = response.body {
            let reader = SnapshotReader::new();
            return Outcome::Continue(Step::SnapshotHeader { id, reader, position: 0 });
        }
        let first_batch = match &response.body {
            FetchResult::Records(batches) => batches.first(),
            _ => None,
        };
        let first_batch = first_batch.and_then(|batch| BatchView::new(batch.payload.clone()).ok());

        match (&check.step, &response.body, first_batch) {
            (Step::FirstBatch, _, Some(first)) if first.base_offset() == Offset::ZERO => {
                let is_committed = response.high_watermark > Some(Offset::ZERO);
                let leader = LeaderHistory {
                    epochs: first.epoch_start().into_iter().collect(),
                    committed_end: Offset(is_committed.into()),
                    last_epoch: first.epoch(),
                };
                leader.compare_epochs(self.local).into()
            }

            (Step::EpochStart(own), _, Some(theirs)) if theirs.epoch_start() == Some(*own) => {
                Outcome::Passed
            }
            (Step::EpochStart(own), FetchResult::Diverging(_), _)
            | (Step::EpochStart(own), _, Some(_)) => {
                let epoch = own.epoch;
                let offset = own.offset;
                Outcome::Conflict(Divergence::DifferentRecords { epoch, offset })
            }

            // From here on the leader must have all records that this node knows to be committed.
            // That holds only for a leader of the current epoch (Raft, section 5.4.1).
            _ if check.leader_epoch < self.local.raft.epoch() => Outcome::Inconclusive,

            (Step::LastCommonRecord { offset, .. }, FetchResult::Diverging(theirs), _) => {
                self.go_back_to(self.local.raft.truncation_point(*theirs).min(*offset))
            }
            (Step::LastCommonRecord { offset, epoch }, _, Some(theirs)) => {
                self.on_last_common_batch(*offset, *epoch, theirs)
            }
            // The leader's log ends before the record. In other cases a response without a batch
            // comes from a read that has lost a race with a deletion.
            (Step::LastCommonRecord { offset, epoch }, FetchResult::Nothing, None)
                if *epoch == check.leader_epoch
                    && response.high_watermark <= Some(*offset)
                    && !response.has_damaged_batch =>
            {
                self.go_back_to(*offset)
            }

            _ => Outcome::Inconclusive,
        }
    }

    /// The logs have at most the records before `end` in common.
    fn go_back_to(&self, end: Offset) -> Outcome {
        if end < self.local.known_committed_end() {
            let offset = self.local.known_committed_end() - 1;
            return Outcome::Conflict(Divergence::MissingCommittedRecord { offset });
        }

        match self.local.epoch_before(end) {
            Some(epoch) => Outcome::Continue(Step::LastCommonRecord { offset: end - 1, epoch }),
            // This log has only records of first leaders that never reached a majority.
            None => Outcome::Passed,
        }
    }

    /// The leader has sent its batch at `offset`, where this log has a record of `epoch`.
    fn on_last_common_batch(&self, offset: Offset, epoch: Epoch, theirs: BatchView) -> Outcome {
        if !(theirs.base_offset()..theirs.end_offset()).contains(&offset) {
            return Outcome::Inconclusive;
        }

        // In the leader's log the epoch ends just before the record, or the log begins with another
        // epoch.
        if theirs.epoch() > epoch || (theirs.epoch() < epoch && offset == Offset::ZERO) {
            return self.go_back_to(offset);
        }
        if theirs.epoch() < epoch {
            return Outcome::Conflict(Divergence::DifferentRecords { epoch, offset });
        }

        if offset < self.local.raft.log_start() {
            return match self.local.epoch_history.start_of_epoch(epoch) {
                Some(start) => Outcome::Continue(Step::EpochStart(start)),
                // This log has only a snapshot that Kafka has written.
                None => Outcome::Passed,
            };
        }
        let cached = self.local.batch_cache.read(offset, self.local.raft.log_end(), 1);
        match cached.as_ref().and_then(|batches| batches.first()) {
            Some(own) => self.compare_batches(offset, &own.bytes, &theirs),
            None => Outcome::Continue(Step::OwnBatch { offset, theirs }),
        }
    }

    /// Compares the batches that contain `offset` in both logs.
    fn compare_batches(&self, offset: Offset, own: &Bytes, theirs: &BatchView) -> Outcome {
        // Whether a batch arrives with its secrets depends on the ACLs at the time of the fetch.
        let is_same_header = |own: BatchView| {
            BatchHeader { crc: theirs.header().crc, ..*own.header() } == *theirs.header()
        };
        let is_same = own == theirs.bytes()
            || (self.peers.accepts_redaction
                && BatchView::new(own.clone()).is_ok_and(is_same_header));
        if is_same {
            return Outcome::Passed;
        }
        Outcome::Conflict(Divergence::DifferentRecords { epoch: theirs.epoch(), offset })
    }

    /// Reads a chunk of the leader's snapshot, and compares the epochs once its header is complete.
    fn on_header_chunk(
        &self,
        step: &mut Step,
        response: rpc::PeerFetchSnapshotResponse<Bytes>,
    ) -> Outcome {
        let Step::SnapshotHeader { id, reader, position } = step else {
            return Outcome::Inconclusive;
        };
        if (response.id, response.position) != (*id, *position) || response.payload.is_empty() {
            return Outcome::Inconclusive;
        }

        let id = *id;
        let position = *position + response.payload.len() as i64;
        reader.feed(response.payload);
        let epochs = match reader.next_entry() {
            Ok(Some(SnapshotEntry::Header(header))) => header.epochs.into_iter().collect(),
            Ok(None) if position < response.size => {
                let reader = std::mem::take(reader);
                return Outcome::Continue(Step::SnapshotHeader { id, reader, position });
            }
            // A damaged snapshot is reported when Raft fetches it, and is never installed.
            _ => EpochHistory::default(),
        };

        let leader = LeaderHistory { epochs, committed_end: id.offset, last_epoch: id.epoch };
        leader.compare_epochs(self.local).into()
    }
}

/// Whether a response names an offset that no log has. A damaged response must not stop this node.
fn has_impossible_offset<R>(result: &FetchResult<R>) -> bool {
    match result {
        FetchResult::Diverging(end) => end.offset < Offset::ZERO,
        FetchResult::Snapshot(id) => id.offset <= Offset::ZERO || id.epoch <= Epoch(0),
        FetchResult::Nothing | FetchResult::Records(_) => false,
    }
}
