//! A node: the production [`Raft`], its disk, and a driver.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{
    Config, Destination, DiskOp, DiskSeq, ElectionState, OutboundId, Raft, RaftInput, RaftOutput,
    RequestId, Role, RpcError, rpc,
};
use quorate_types::{
    ControlRecord, Endpoint, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng, Uuid,
    VoterSet,
};

use super::MAX_SHORT_TIMER;
use super::disk::{FileChange, ModelBatch, NodeDisk, NodeFiles, Payload, SNAPSHOT_BYTES};
use super::fingerprint::{
    FingerprintContext, NodeRenaming, REQUESTS_PER_CALLER, fingerprint, mix_hash,
};
use super::transitions::ModelEvent;
use crate::violation::InvariantViolation;

/// The result of a call: a response, or the reason why there is none.
pub type CallResult = std::result::Result<rpc::PeerResponse<Payload>, RpcError>;

/// The messages that a node sent while it handled an event.
#[derive(Debug, Default)]
pub struct SentMessages {
    pub calls: Vec<(u8, rpc::Request)>,
    pub responses: Vec<(RequestId, CallResult)>,
    /// The id of the event's request.
    pub received_request_id: Option<RequestId>,
}

/// The configuration of a node, and its state at the first start.
#[derive(Debug)]
pub struct NodeSetup {
    pub config: Config,
    pub static_voters: Option<VoterSet>,
    pub formatted_voters: Option<VoterSet>,
    /// Whether other events can happen before a sync; otherwise each operation is synced at once.
    pub slow_disk: bool,
}

#[derive(Debug, Clone)]
pub struct ModelNode {
    setup: Arc<NodeSetup>,
    pub raft: Raft<Payload>,
    pub disk: NodeDisk,
    now: MonoTime,
    last_durable_seq: DiskSeq,
    calls: Vec<(OutboundId, u8)>,
    /// The id of the latest call, and the largest id before the last restart.
    last_call: Option<OutboundId>,
    last_old_call: Option<OutboundId>,
    /// The requests without a response, and for a vote its request.
    pending_requests: BTreeMap<RequestId, Option<rpc::VoteRequest>>,
    high_watermark: Option<Offset>,
    /// The content of the snapshot that is being loaded.
    partial_snapshot: Payload,
}

type Result<T> = std::result::Result<T, InvariantViolation>;

impl ModelNode {
    pub fn new(setup: Arc<NodeSetup>) -> Result<(ModelNode, SentMessages)> {
        let files =
            NodeFiles { formatted_voters: setup.formatted_voters.clone(), ..NodeFiles::default() };
        let disk = NodeDisk { synced: files, ..NodeDisk::default() };
        let now = MonoTime(1 << 40);
        let mut node = ModelNode {
            raft: start_raft(&setup, &disk.synced, now)?,
            setup,
            disk,
            now,
            last_durable_seq: DiskSeq(0),
            calls: Vec::new(),
            last_call: None,
            last_old_call: None,
            pending_requests: BTreeMap::new(),
            high_watermark: None,
            partial_snapshot: Payload::default(),
        };
        let sent = node.execute_outputs()?;
        Ok((node, sent))
    }

    pub fn id(&self) -> NodeId {
        self.setup.config.local.id
    }

    /// The time until the next timer expires.
    pub fn time_until_timeout(&self) -> Option<Duration> {
        self.raft.deadline().map(|at| at.since(self.now))
    }

    /// The number of calls without a response.
    pub fn open_call_count(&self) -> usize {
        self.calls.len()
    }

    /// The complete state of the node.
    pub fn text(&self) -> String {
        let parts = (&self.raft, &self.disk, &self.pending_requests, self.high_watermark);
        format!("{:?} ", (parts, self.call_with_old_id()))
    }

    /// The first open call whose id an earlier process has used too. Fingerprints ignore the ids,
    /// so an old response is assumed to have that id.
    pub fn call_with_old_id(&self) -> Option<u8> {
        let index = self.calls.iter().position(|(call, _)| Some(*call) <= self.last_old_call)?;
        Some(index as u8)
    }

    /// Handles an old response whose id is not that of an open call.
    pub fn handle_old_response(&mut self, result: CallResult) -> Result<Option<SentMessages>> {
        let call = self.last_old_call.unwrap_or_default();
        self.handle_input(RaftInput::Response { call, result }).map(Some)
    }

    /// The hash of [`ModelNode::text`] after renaming the voters.
    pub fn fingerprint(&self, text: &str, renaming: &NodeRenaming, with_calls: bool) -> u64 {
        let context = FingerprintContext {
            now: self.now,
            last_durable_seq: self.last_durable_seq,
            calls: &self.calls,
            renaming,
            with_calls,
        };
        mix_hash(fingerprint(text, &context), renaming.new_id(self.id().0 as u64))
    }

    pub fn handle_request(&mut self, caller: u8, body: rpc::Request) -> Result<SentMessages> {
        let first = u64::from(caller) * REQUESTS_PER_CALLER;
        let mut names = (first..first + REQUESTS_PER_CALLER).map(RequestId);
        let name = names.find(|name| !self.pending_requests.contains_key(name));
        let from = name.expect("few pending requests of one caller");
        let vote = match &body {
            rpc::Request::Vote(vote) if !vote.pre_vote => Some(vote.clone()),
            _ => None,
        };
        self.pending_requests.insert(from, vote);
        let sent = self.handle_input(RaftInput::Request { from, body })?;
        Ok(SentMessages { received_request_id: Some(from), ..sent })
    }

    /// Ends a call. Calls are numbered from the oldest one.
    pub fn end_call(&mut self, call: u8, result: CallResult) -> Result<SentMessages> {
        let (call, _) = self.calls.remove(call.into());
        self.handle_input(RaftInput::Response { call, result })
    }

    /// The connection of a request is closed.
    pub fn cancel_request(&mut self, from: RequestId) -> Result<SentMessages> {
        self.pending_requests.remove(&from);
        self.handle_input(RaftInput::RequestCancelled { from })
    }

    fn handle_input(&mut self, input: RaftInput<Payload>) -> Result<SentMessages> {
        self.raft.handle(self.now, input);
        self.execute_outputs()
    }

    /// Handles an event that is not a message; `None` if it is impossible in this state.
    pub fn handle_event(&mut self, event: ModelEvent) -> Result<Option<SentMessages>> {
        let input = match event {
            ModelEvent::Sync => {
                if self.disk.queue.is_empty() {
                    return Ok(None);
                }
                self.sync(1);
                return self.execute_outputs().map(Some);
            }
            ModelEvent::SyncAll if self.disk.queue.len() < 2 => return Ok(None),
            ModelEvent::SyncAll => {
                self.sync(self.disk.queue.len());
                return self.execute_outputs().map(Some);
            }

            ModelEvent::NextTimeout | ModelEvent::Timeout => {
                let Some(next) = self.raft.deadline() else {
                    return Ok(None);
                };
                self.now = match event {
                    ModelEvent::NextTimeout => next,
                    _ => self.now + MAX_SHORT_TIMER * 1000,
                };
                RaftInput::Tick
            }
            ModelEvent::Crash => {
                self.disk.queue.clear();
                self.calls.clear();
                self.last_old_call = self.last_old_call.max(self.last_call);
                self.pending_requests.clear();
                self.high_watermark = None;
                self.raft = start_raft(&self.setup, &self.disk.synced, self.now)?;
                return self.execute_outputs().map(Some);
            }
            ModelEvent::Append => {
                let epoch = self.raft.epoch();
                let base = self.raft.log_end();
                let batches = vec![ModelBatch::data(base, 1, epoch, Payload::default())];
                if self.raft.append(self.now, epoch, base, batches).is_err() {
                    return Ok(None);
                }
                return self.execute_outputs().map(Some);
            }
            ModelEvent::Resign if self.raft.role() != Role::Leader => return Ok(None),
            ModelEvent::Resign => RaftInput::Resign { epoch: self.raft.epoch() },
            ModelEvent::PeerDown(node) => RaftInput::PeerDown { node: NodeId(node.into()) },

            ModelEvent::Snapshot => {
                let end = self.high_watermark.unwrap_or_default();
                let is_done = self.disk.queue.is_empty()
                    && self.write_snapshot(end)
                    && self.compact(end, false);
                return is_done.then(|| self.execute_outputs()).transpose();
            }
            ModelEvent::SnapshotAt(end) => {
                let is_done = self.write_snapshot(Offset(end.into()));
                return is_done.then(|| self.execute_outputs()).transpose();
            }
            ModelEvent::Compact { start, keeps_snapshots } => {
                let is_done = self.compact(Offset(start.into()), keeps_snapshots);
                return is_done.then(|| self.execute_outputs()).transpose();
            }
        };

        self.handle_input(input).map(Some)
    }

    /// Writes and reports a snapshot, if a batch ends at `end`. Returns whether it is a new one.
    fn write_snapshot(&mut self, end: Offset) -> bool {
        let files = &mut self.disk.synced;
        let Some(last) = files.log.iter().find(|batch| batch.end == end) else {
            return false;
        };
        let id = OffsetAndEpoch { offset: end, epoch: last.epoch };
        if end <= files.start || !files.snapshots.insert(id) {
            return false;
        }

        self.raft.handle(self.now, RaftInput::SnapshotAdded { id, size: SNAPSHOT_BYTES });
        true
    }

    /// Deletes the batches before `start`, and reports that. Returns whether that is allowed.
    fn compact(&mut self, start: Offset, keeps_snapshots: bool) -> bool {
        let files = &mut self.disk.synced;
        let Some(&latest) = files.snapshots.last() else {
            return false;
        };
        if latest.offset < start || !files.log.iter().any(|batch| batch.end == start) {
            return false;
        }

        files.start = start;
        files.snapshots.retain(|id| keeps_snapshots || *id == latest);
        let earliest = files.snapshots.first().copied().unwrap_or(latest);
        self.raft.handle(self.now, RaftInput::LogStartMoved { log_start: start, earliest });
        true
    }

    /// Syncs that many of the oldest operations, and reports them together.
    fn sync(&mut self, count: usize) {
        for (seq, job) in self.disk.queue.drain(..count) {
            self.disk.synced.apply(&job);
            self.last_durable_seq = seq;
            if let FileChange::Install(id, _) = job {
                let (voters, version) = self.disk.synced.voters_and_version_before(id.offset);
                let installed = RaftInput::SnapshotInstalled { id, voters, version };
                self.raft.handle(self.now, installed);
            }
        }
        self.raft.handle(self.now, RaftInput::Durable { upto: self.last_durable_seq });
    }

    /// Executes all outputs, and their immediate consequences.
    fn execute_outputs(&mut self) -> Result<SentMessages> {
        let mut sent = SentMessages::default();
        loop {
            let mut failed = Vec::new();
            while let Some(output) = self.raft.poll() {
                self.execute(output, &mut sent, &mut failed)?;
            }
            if let Some(call) = failed.pop() {
                let result = Err(RpcError::Disconnected);
                self.raft.handle(self.now, RaftInput::Response { call, result });
            } else if !self.setup.slow_disk && !self.disk.queue.is_empty() {
                self.sync(1);
            } else {
                break;
            }
        }
        self.check_invariants()?;
        Ok(sent)
    }

    fn execute(
        &mut self,
        output: RaftOutput<Payload>,
        sent: &mut SentMessages,
        failed: &mut Vec<OutboundId>,
    ) -> Result<()> {
        match output {
            RaftOutput::Disk { seq, op } => {
                if let DiskOp::SaveElection(state) = op {
                    self.check_election(state)?;
                }
                if let DiskOp::Append(batches) = &op {
                    self.check_append(batches)?;
                }

                // The numbers have a gap after a restart.
                if self.disk.queue.is_empty() {
                    self.last_durable_seq = DiskSeq(seq.0 - 1);
                }
                let job = self.file_change(op);
                self.disk.queue.push_back((seq, job));
            }

            RaftOutput::SendRequest { call, to, body, .. } => match to {
                Destination::Node { id, .. } => {
                    self.check_call(&body)?;
                    self.calls.push((call, id.0 as u8));
                    self.last_call = Some(call);
                    sent.calls.push((id.0 as u8, body));
                }
                // No bootstrap server is running.
                Destination::Bootstrap(_) => failed.push(call),
            },
            RaftOutput::SendResponse { to, body } => {
                if let Some(vote) = self.pending_requests.remove(&to) {
                    let response = self.to_peer_response(body);
                    self.check_response(&response, vote)?;
                    if let Some(end) =
                        response.as_ref().ok().and_then(rpc::PeerResponse::records_end)
                    {
                        self.raft.handle(self.now, RaftInput::RecordsSent { to, end });
                    }
                    sent.responses.push((to, response));
                }
            }

            RaftOutput::HighWatermark(end) => {
                if self.high_watermark >= Some(end) {
                    return self.violation("high watermarks never decrease", format!("to {end}"));
                }
                if end > self.disk.synced.end() {
                    let synced = self.disk.synced.end();
                    let detail = format!("the high watermark is {end}, with {synced} on disk");
                    return self.violation("high watermarks do not exceed the synced log", detail);
                }
                self.high_watermark = Some(end);
            }

            RaftOutput::Fatal { reason } => {
                return self.violation("no node fails without a disk failure", reason.to_string());
            }
            RaftOutput::TruncationRefused { to, committed } => {
                let detail = format!("it is to truncate to {to}, with {committed} committed");
                return self.violation("every leader has all committed records", detail);
            }
            RaftOutput::Leader { .. }
            | RaftOutput::ReadConfirmed { .. }
            | RaftOutput::LoadSnapshot { .. }
            | RaftOutput::VotersChanged { .. }
            | RaftOutput::Stopped => {}
        }
        Ok(())
    }

    fn file_change(&mut self, op: DiskOp<Payload>) -> FileChange {
        match op {
            DiskOp::SaveElection(state) => FileChange::SaveElection(state),
            DiskOp::Append(batches) => FileChange::Append(batches),
            DiskOp::AppendControl { base, epoch, mut records } => {
                // These lists have no effect, but would make equal logs different.
                if let Some(ControlRecord::LeaderChange { voters, granting, .. }) =
                    records.first_mut()
                {
                    voters.clear();
                    granting.clear();
                }
                FileChange::Append(vec![ModelBatch::control(
                    base,
                    epoch,
                    records,
                    Payload::default(),
                )])
            }
            DiskOp::Truncate { end } => FileChange::Truncate(end),

            DiskOp::SnapshotChunk { payload, .. } => {
                self.partial_snapshot = payload;
                FileChange::Other
            }
            DiskOp::InstallSnapshot { id } => {
                FileChange::Install(id, std::mem::take(&mut self.partial_snapshot.0))
            }
            DiskOp::DropSnapshot { .. } => FileChange::Other,
        }
    }

    /// The response as the caller gets it, with its records.
    fn to_peer_response(&self, response: rpc::Response) -> CallResult {
        let read_log = |range: Range<Offset>| {
            let mut batches = self.disk.current().log;
            batches.retain(|batch| range.contains(&batch.base));
            batches.into_iter().map(|batch| (1, batch))
        };
        let read_snapshot = |response: &rpc::FetchSnapshotResponse| {
            let files = &self.disk.synced;
            let covered = |batch: &&ModelBatch| batch.end <= response.id.offset;
            let batches = files.log.iter().filter(covered).cloned().collect();
            (1, Payload(batches))
        };
        let response = response.into_peer_response(read_log, read_snapshot);
        Ok(response.expect("no node requests DescribeQuorum"))
    }

    /// Logs are compared by their epochs, which would not show that a batch of the same epoch is
    /// missing. Every data batch of the model has one record.
    fn check_append(&self, batches: &[ModelBatch]) -> Result<()> {
        let mut end = self.disk.current().end();
        for batch in batches {
            let records = batch.control_records.len().max(1) as i64;
            if batch.base != end || batch.end != end + records {
                let detail = format!("it appends {}..{} at {end}", batch.base, batch.end);
                return self.violation("a log lacks no batch", detail);
            }
            end = batch.end;
        }
        Ok(())
    }

    fn check_invariants(&mut self) -> Result<()> {
        if self.raft.deadline().is_some_and(|at| at <= self.now) {
            return self.violation("deadlines are in the future", "its deadline has passed".into());
        }
        let core = self.raft.log_end();
        let disk = self.disk.current().end();
        if core != disk {
            let detail = format!("the log ends at {core}, its file at {disk}");
            return self.violation("Raft and the disk have the same log", detail);
        }
        Ok(())
    }

    /// A request is sent only after its epoch is durable, and a fetch only after all records that
    /// it acknowledges are.
    fn check_call(&self, request: &rpc::Request) -> Result<()> {
        let epoch = match request {
            rpc::Request::Vote(vote) => vote.epoch,
            rpc::Request::BeginQuorumEpoch(begin) => begin.epoch,
            rpc::Request::EndQuorumEpoch(end) => end.epoch,
            rpc::Request::Fetch(fetch) => fetch.epoch,
            rpc::Request::FetchSnapshot(fetch) => fetch.epoch,
            _ => return Ok(()),
        };
        let synced = self.disk.synced.election.unwrap_or_default();
        if epoch > synced.epoch {
            let detail = format!("a request has epoch {epoch}, with {} on disk", synced.epoch);
            return self.violation("epochs and votes are durable before they are sent", detail);
        }
        if let rpc::Request::Fetch(fetch) = request
            && fetch.offset > self.disk.synced.end()
        {
            let synced = self.disk.synced.end();
            let detail = format!("a fetch from {}, with {synced} on disk", fetch.offset);
            return self.violation("fetches acknowledge only synced records", detail);
        }
        Ok(())
    }

    /// A response is sent only after its epoch is durable, and a granted vote only after the vote
    /// is.
    fn check_response(&self, response: &CallResult, vote: Option<rpc::VoteRequest>) -> Result<()> {
        let synced = self.disk.synced.election.unwrap_or_default();
        let Ok(response) = response else {
            return Ok(());
        };
        let named = response.leadership().map(|known| known.epoch);
        if named > Some(synced.epoch) {
            let detail = format!("a response has epoch {named:?}, with {} on disk", synced.epoch);
            return self.violation("epochs and votes are durable before they are sent", detail);
        }
        if let (rpc::PeerResponse::Vote(rpc::VoteResponse { granted: true, .. }), Some(vote)) =
            (response, vote)
        {
            let voted = synced.voted.is_some_and(|key| key.matches(vote.candidate));
            if synced.epoch < vote.epoch || (synced.epoch == vote.epoch && !voted) {
                let detail =
                    format!("a vote for {} in epoch {} is not on disk", vote.candidate, vote.epoch);
                return self.violation("epochs and votes are durable before they are sent", detail);
            }
        }
        Ok(())
    }

    /// The epoch never decreases, and the vote and the leader of an epoch do not change. Only a
    /// leader may drop its vote.
    fn check_election(&self, new: ElectionState) -> Result<()> {
        let saved = self.disk.queue.iter().rev().find_map(|(_, job)| match job {
            FileChange::SaveElection(state) => Some(*state),
            _ => None,
        });
        let old = saved.or(self.disk.synced.election).unwrap_or_default();
        let leads = new.leader == Some(self.id());
        let keeps_vote = old.voted.is_none() || old.voted == new.voted || leads;
        let keeps_leader = old.leader.is_none() || old.leader == new.leader;
        if new.epoch > old.epoch || (new.epoch == old.epoch && keeps_vote && keeps_leader) {
            return Ok(());
        }
        let detail = format!("{new:?} after {old:?}");
        self.violation("epochs and votes are never taken back", detail)
    }

    fn violation<T>(&self, invariant: &'static str, detail: String) -> Result<T> {
        Err(InvariantViolation::new(invariant, format!("node {}: {detail}", self.id())))
    }
}

fn start_raft(setup: &NodeSetup, files: &NodeFiles, now: MonoTime) -> Result<Raft<Payload>> {
    let state = files.persistent_state(setup.static_voters.clone());
    Raft::new(setup.config.clone(), state, Rng::new(1), now).map_err(|error| {
        InvariantViolation::new("nodes restart after any crash", error.to_string())
    })
}

/// The key of a replica. All have the same directory id, so that voters differ only in their ids.
pub fn replica_key(id: NodeId, dynamic: bool) -> ReplicaKey {
    let directory = dynamic.then(|| Uuid::from_bytes([0x40; 16]).into());
    ReplicaKey::new(id, directory)
}

/// The endpoints of a node in the log. All nodes have the same, so that voters differ only in their
/// ids.
pub fn voter_endpoints(dynamic: bool) -> Vec<Endpoint> {
    let endpoint = Endpoint { name: "CONTROLLER".into(), host: "localhost".into(), port: 9093 };
    dynamic.then_some(endpoint).into_iter().collect()
}

/// A request to add a voter.
pub fn add_voter_request(node: NodeId) -> rpc::Request {
    rpc::Request::AddVoter(rpc::AddVoterRequest {
        voter: replica_key(node, true),
        endpoints: voter_endpoints(true),
        ack_when_committed: true,
    })
}

/// A request to remove a voter.
pub fn remove_voter_request(node: NodeId) -> rpc::Request {
    let voter = replica_key(node, true);
    rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None })
}
