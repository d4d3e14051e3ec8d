//! Passes each input to the part of the [`Quorum`] that handles it, and executes Raft's outputs.

use bytes::Bytes;
use quorate_protocol::batch::{self, BatchView};
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::messages::Request;
use quorate_raft::{DiskOp, DiskSeq, FatalError, OutboundId, RaftInput, RequestId, rpc};
use quorate_types::{EpochHistory, Offset};

use super::conversions::{to_encoded_batch, window_from_wire};
use super::disk_reads::PendingRead;
use super::divergence_check::DivergenceChecker;
use super::handover::{Handover, OWN_REQUEST};
use super::outbound_requests::CompletedRequest;
use super::recovered_log::{RecoveryChecker, fetcher_directory};
use super::request_handler::RequestHandler;
use super::requests::RequestDecoder;
use super::{Quorum, QuorumEvent, RequestInfo};
use crate::batch_cache::EncodedBatch;
use crate::connection_pool::PoolEvent;
use crate::disk::{self, DiskDone, DiskJob, DiskJobError};
use crate::io::{ConnId, NodeFailure, NodeInput, NodeOutput, Now};

/// The parts that use other parts.
impl Quorum {
    pub(super) fn request_handler(&mut self, now: Now) -> RequestHandler<'_> {
        let Quorum { requests, local, disk_reads, link_monitor, outbox, .. } = self;
        RequestHandler { now, requests, local, disk_reads, link_monitor, outbox }
    }

    pub(super) fn divergence_checker(&mut self) -> DivergenceChecker<'_> {
        let Quorum { divergence_checks: checks, local, peers, disk_reads, outbox, .. } = self;
        DivergenceChecker { checks, local, peers, disk_reads, outbox }
    }

    fn recovery_checker(&mut self) -> RecoveryChecker<'_> {
        let Quorum { recovery_checks: checks, local, peers, outbox, .. } = self;
        RecoveryChecker { checks, local, peers, outbox }
    }
}

/// Inputs.
impl Quorum {
    /// Handles a request of a peer. [`QuorumEvent::Response`] with its token follows, perhaps much
    /// later.
    ///
    /// # Panics
    /// If the API is not one of the quorum's.
    pub fn handle_request(&mut self, now: Now, info: RequestInfo, request: Request) {
        let from = RequestId(info.token);
        let directory = fetcher_directory(&request);
        let (max_bytes, supports_window) = match &request {
            Request::Fetch(fetch) => {
                (fetch.max_bytes, window_from_wire(&fetch.unknown_tags).is_some())
            }
            _ => (i32::MAX, false),
        };

        let decoder = RequestDecoder { config: &self.local.config };
        let body = match decoder.decode(request, info.version) {
            Ok(body) => body,
            Err(refusal) => return self.request_handler(now).queue_response(from.0, *refusal),
        };

        let mut recovery = self.recovery_checker();
        let refusal = recovery.refuse_old_request(now, &body);
        if let Some(refusal) =
            refusal.or_else(|| recovery.refuse_newer_directory(now, &body, directory))
        {
            return self.request_handler(now).queue_response(from.0, refusal);
        }

        self.request_handler(now).add_request(info, &body, directory, max_bytes, supports_window);
        self.peers.contacts.record_peer_request(&self.local, &mut self.outbox, now.mono, &body);
        self.divergence_checker().handle_raft_request(from, body);
        self.process_pending_inputs(now);
    }

    /// The connection of a request was closed, so it needs no response.
    pub fn cancel_request(&mut self, now: Now, token: u64) {
        self.request_handler(now).cancel_request(RequestId(token));
        self.process_pending_inputs(now);
    }

    /// An accepted connection was closed, and its requests are cancelled. That makes room for the
    /// responses to other readers.
    pub fn on_connection_closed(&mut self, now: Now, conn: ConnId) {
        self.request_handler(now).on_connection_closed(conn);
    }

    /// Handles the result of a disk job or of lookups, or an input of a connection to a peer.
    /// Others are ignored.
    pub fn handle(&mut self, now: Now, input: NodeInput) {
        match input {
            NodeInput::Disk(done) => self.on_disk_done(now, done),
            NodeInput::LookupProblems { problems } => self.peer_hosts.set_problems(problems),
            input => self.peers.pool.handle(now.mono, input),
        }
        self.process_pending_inputs(now);
    }

    /// Processes the inputs that the parts have left for Raft, and the events of the connections.
    pub(super) fn process_pending_inputs(&mut self, now: Now) {
        loop {
            if let Some(input) = self.outbox.raft_inputs.pop_front() {
                self.local.raft.handle(now.mono, input);
                self.execute_raft_outputs(now);
            } else if let Some(event) = self.peers.pool.poll() {
                self.on_pool_event(now, event);
            } else {
                return;
            }
        }
    }

    fn on_pool_event(&mut self, now: Now, event: PoolEvent) {
        let Quorum { local, peers, outbox, .. } = self;
        match event {
            PoolEvent::Response { id, result, is_sent } => {
                let call = OutboundId(id);
                if let Some(request) = peers.on_response(local, outbox, now, call, result, is_sent)
                {
                    self.on_response(now, call, request);
                }
            }
            PoolEvent::Receiving { address, bytes, elapsed } => {
                self.link_monitor.on_partial_response(outbox, now.mono, &address, bytes, elapsed);
                if let Some(node) = peers.node_at(&address) {
                    outbox.send_to_raft(RaftInput::Receiving { node });
                }
            }
            PoolEvent::LoginFailed { address, reason } => {
                outbox.warn(format!("cannot log in to {address}: {reason}"));
            }
            PoolEvent::PeerDown { address } => {
                if let Some(node) = peers.node_at(&address) {
                    outbox.send_to_raft(RaftInput::PeerDown { node });
                }
            }
        }
    }

    fn on_response(&mut self, now: Now, call: OutboundId, request: CompletedRequest) {
        let CompletedRequest { peer, peer_log, is_check, result } = request;
        let Some(peer) = peer else {
            return self.step_raft(now, RaftInput::Response { call, result });
        };

        let mut recovery = self.recovery_checker();
        let Some(result) = recovery.check_response_origin(now, call, &peer, &peer_log, result)
        else {
            return;
        };
        if is_check {
            return self.divergence_checker().on_check_response(now, call, result);
        }

        let mut has_leader_committed = false;
        if let Ok(rpc::PeerResponse::Fetch(fetch)) = &result
            && fetch.error.is_none()
        {
            self.divergence_checker().on_leader_fetched(&peer, fetch.leadership.epoch);
            has_leader_committed = fetch.high_watermark.is_some();
        }
        if let Ok(response) = &result {
            self.readiness.record_leader_response(&self.local, now.mono, response);
        }

        self.step_raft(now, RaftInput::Response { call, result });
        if has_leader_committed {
            self.reader.on_leader_contact(&mut self.outbox);
        }
    }

    fn on_disk_done(&mut self, now: Now, done: DiskDone) {
        match done {
            DiskDone::Durable { upto } => {
                self.step_raft(now, RaftInput::Durable { upto });
                self.local.batch_cache.evict_durable_batches(self.local.raft.durable_end());
            }
            DiskDone::Failed { seq, error } => {
                self.outbox.report(QuorumEvent::Fatal(NodeFailure::Disk(error.to_string())));
                self.step_raft(now, RaftInput::DiskFailed { seq });
            }

            DiskDone::Installed { upto, id, voters, version, epochs, recoveries } => {
                // The snapshots of Kafka's controllers list no recoveries.
                let recoveries =
                    if recoveries.is_empty() { self.local.recoveries() } else { &recoveries };
                self.local.epoch_history = EpochHistory::of_snapshot(&epochs, recoveries);
                self.local.batch_cache.reset(id.offset);
                self.snapshot_scheduler.on_log_reset();
                self.counts.record_truncation(Offset::ZERO);

                self.step_raft(now, RaftInput::SnapshotInstalled { id, voters, version });
                self.step_raft(now, RaftInput::Durable { upto });
            }

            DiskDone::Read { token, result } => self.on_batches_read(now, token, result),
            DiskDone::Snapshot { id, result } => self.on_snapshot_progress(now, id, result),
            DiskDone::Cleaned { result } => self.on_snapshots_cleaned(now, result),
            // These are for the `StorageMonitor`.
            DiskDone::FilesChecked(_) | DiskDone::Verified { .. } => {}

            DiskDone::ReadSnapshot { token, result } => {
                match self.disk_reads.finish_read(token) {
                    Some(PendingRead::Snapshot { request, response }) => {
                        self.request_handler(now)
                            .complete_fetch_snapshot(request, *response, result);
                    }
                    Some(PendingRead::Load { id }) => {
                        if let Some(size) =
                            self.reader.on_snapshot_chunk_read(&mut self.outbox, id, result)
                        {
                            self.snapshot_scheduler.on_snapshot_loaded(now.mono, size);
                        }
                    }
                    _ => {}
                }
                self.start_queued_reads(now);
            }
        }
    }

    /// A read from disk is not ordered with writes, so the log may have changed meanwhile.
    fn on_batches_read(&mut self, now: Now, token: u64, result: Result<Vec<Bytes>, DiskJobError>) {
        let read = self.disk_reads.finish_read(token);
        let batches = match result {
            // A deposed leader may have read the records that replaced its own. They can be of an
            // earlier epoch than its own, so the peer would append them to records that they do not
            // follow (Log Matching, Raft, section 5.3). A truncation also makes a read fail.
            _ if read.as_ref().is_some_and(|it| self.is_outdated_read(it)) => Vec::new(),
            Ok(batches) => batches,
            // The disk has lost written batches, so this node must stop.
            Err(error) => {
                self.outbox.report(QuorumEvent::Fatal(NodeFailure::Disk(error.to_string())));
                return;
            }
        };

        let batches: Vec<EncodedBatch> = batches.into_iter().filter_map(to_encoded_batch).collect();

        match read {
            Some(PendingRead::Fetch { request, response }) => {
                self.request_handler(now).complete_fetch(request, &response, &batches);
            }
            Some(PendingRead::Committed { from }) => {
                self.reader.on_batches_read(&mut self.outbox, from, batches);
            }
            Some(PendingRead::DivergenceCheck { id }) => {
                self.divergence_checker().on_own_batch_read(
                    now,
                    id,
                    batches.first().map(|batch| &batch.bytes),
                );
            }
            Some(PendingRead::Snapshot { .. } | PendingRead::Load { .. }) | None => {}
        }

        self.start_queued_reads(now);
    }

    /// Whether the log may have been truncated during the read, so that its result means nothing.
    fn is_outdated_read(&mut self, read: &PendingRead) -> bool {
        let leads = self.local.raft.leader() == Some(self.local.config.raft.local.id);
        match read {
            PendingRead::Fetch { response, .. } => {
                !leads || response.leadership.epoch < self.local.raft.epoch()
            }
            // A check that is not current any more does not keep the log from being truncated.
            PendingRead::DivergenceCheck { id } => {
                !self.divergence_checker().is_check_running_and_current(*id)
            }
            PendingRead::Snapshot { .. }
            | PendingRead::Committed { .. }
            | PendingRead::Load { .. } => false,
        }
    }

    fn start_queued_reads(&mut self, now: Now) {
        while let Some(job) = self.disk_reads.start_next_read() {
            self.outbox.outputs.push(NodeOutput::Disk(job));
        }
        self.request_handler(now).send_due_responses();
    }
}

/// Raft and its outputs.
impl Quorum {
    /// Passes an input to Raft and processes the outputs.
    pub(crate) fn step_raft(&mut self, now: Now, input: RaftInput<Bytes>) {
        self.local.raft.handle(now.mono, input);
        self.process_raft_outputs(now);
    }

    pub(super) fn process_raft_outputs(&mut self, now: Now) {
        self.execute_raft_outputs(now);
        self.process_pending_inputs(now);
    }

    fn execute_raft_outputs(&mut self, now: Now) {
        let mut to_observers = Vec::new();
        self.counts.record_role_change(now.mono, self.local.raft.role());

        while let Some(output) = self.local.raft.poll() {
            use quorate_raft::RaftOutput as Raft;
            match output {
                Raft::Disk { seq, op } => self.write_to_disk(now, seq, op),
                Raft::SendResponse {
                    to: OWN_REQUEST,
                    body: rpc::Response::TransferLeader(body),
                } => {
                    Handover::on_own_transfer_ended(&mut self.outbox, &body);
                }
                Raft::SendResponse { to, body } if self.requests.is_observer_fetch(to) => {
                    to_observers.push((to, body))
                }
                Raft::SendResponse { to, body } => {
                    self.request_handler(now).send_response(to, body)
                }
                Raft::SendRequest { call, to, body, timeout } => {
                    if let Some(request) = self.peers.resolve(&self.local, call, &to, body, timeout)
                    {
                        self.divergence_checker().send_after_checks(now, request);
                    }
                }
                Raft::HighWatermark(offset) => {
                    self.counts.record_commit(now.mono, offset);
                    self.reader
                        .report_progress(&mut self.outbox, QuorumEvent::HighWatermark(offset));
                }
                Raft::Leader { epoch, leader, epoch_start } => {
                    if epoch_start.is_some() {
                        self.divergence_checks.forget_verified_leader();
                        self.reader.on_leader_contact(&mut self.outbox);
                    }
                    self.handover.on_leader_changed(now.mono, epoch, leader);
                    self.peers.set_next_fetch_tags(UnknownTags::default());
                    self.request_handler(now).end_waiting_responses();
                    self.outbox.report(QuorumEvent::Leader { epoch, leader, epoch_start });
                }
                Raft::LoadSnapshot { snapshot } => {
                    self.reader.load_snapshot(&mut self.outbox, &mut self.disk_reads, snapshot);
                }
                Raft::ReadConfirmed { upto, end } => {
                    self.outbox.report(QuorumEvent::ReadConfirmed { upto, end });
                }
                // The next commit may need a new voter whose response waits like an observer's.
                Raft::VotersChanged { .. } => self.request_handler(now).end_waiting_responses(),
                // `on_disk_done` has reported the error.
                Raft::Fatal { reason: FatalError::Disk { .. } } => {}
                Raft::Fatal { reason } => {
                    self.outbox.report(QuorumEvent::Fatal(NodeFailure::Other(reason.to_string())));
                }
                // This log may be the last copy of the records, which a snapshot would replace.
                Raft::TruncationRefused { to, committed } => {
                    let reason = format!(
                        "the leader asks to truncate to {to}, below the committed {committed}"
                    );
                    self.outbox.report(QuorumEvent::Fatal(NodeFailure::Other(reason)));
                }
                Raft::Stopped => self.outbox.report(QuorumEvent::Stopped),
            }
        }

        for (to, body) in to_observers {
            self.request_handler(now).send_response(to, body);
        }
        self.request_handler(now).send_due_responses();
        self.membership.update(&self.local, &mut self.outbox);
        self.local.debug_assert_invariants();
    }

    fn write_to_disk(&mut self, now: Now, seq: DiskSeq, op: DiskOp<Bytes>) {
        let op = match op {
            DiskOp::SaveElection(state) => disk::DiskWrite::SaveElection {
                state,
                version: self.local.raft.kraft_version(),
                voters: self.local.raft.voters().ids().collect(),
            },
            DiskOp::Append(batches) => {
                let base = batches[0].base;
                let end = batches[batches.len() - 1].end;
                if self.local.raft.leader() == Some(self.local.config.raft.local.id) {
                    self.counts.record_append(now.mono, base, end);
                } else {
                    self.counts.record_fetch(now.mono, base, end);
                }

                let batches = batches.into_iter().map(|batch| EncodedBatch {
                    base: batch.base,
                    end: batch.end,
                    epoch: batch.epoch,
                    bytes: batch.payload,
                });
                self.append_to_cache(batches)
            }
            DiskOp::AppendControl { base, epoch, records } => {
                // Control records are small and of known kinds: encoding them cannot fail.
                let bytes = batch::encode_control_batch(base, epoch, now.wall, &records)
                    .expect("control records fit a batch");
                let end = base + records.len() as i64;
                self.counts.record_append(now.mono, base, end);
                let batch = EncodedBatch { base, end, epoch, bytes };
                self.append_to_cache([batch])
            }
            DiskOp::Truncate { end } => {
                // Fetches are served from the cache, so it must lose the batches before the disk
                // does.
                self.local.batch_cache.truncate(end);
                self.local.epoch_history.truncate(end);
                self.snapshot_scheduler.on_log_truncated(end);
                self.counts.record_truncation(end);
                disk::DiskWrite::Truncate { end }
            }
            DiskOp::SnapshotChunk { id, position, payload } => {
                disk::DiskWrite::SnapshotChunk { id, position, bytes: payload }
            }
            DiskOp::InstallSnapshot { id } => disk::DiskWrite::InstallSnapshot { id },
            DiskOp::DropSnapshot { id } => disk::DiskWrite::DropSnapshot { id },
        };

        self.sync_timer.on_write_submitted(now.mono, seq);
        self.outbox.outputs.push(NodeOutput::Disk(DiskJob::Write { seq, op }));
    }

    /// Adds batches to the cache. Returns the disk operation that appends them.
    fn append_to_cache(
        &mut self,
        batches: impl IntoIterator<Item = EncodedBatch>,
    ) -> disk::DiskWrite {
        let mut encoded = Vec::new();
        for batch in batches {
            if let Ok(view) = BatchView::new(batch.bytes.clone()) {
                view.add_to_history(&mut self.local.epoch_history);
            }
            encoded.push(batch.bytes.clone());
            self.snapshot_scheduler.on_batch_appended(batch.end, batch.bytes.len());
            self.local.batch_cache.push(batch);
        }
        disk::DiskWrite::Append { batches: encoded }
    }
}
