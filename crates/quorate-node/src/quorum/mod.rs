//! Connects the [`Raft`] of a node with its encoded batches, its peers and its disk.
//!
//! - Batches pass from a socket or the engine through Raft to the disk. The newest stay in the
//!   `BatchCache`.
//! - All outputs of Raft are processed before its next input.
//! - Responses to voters are sent before those to observers, because commits wait for the voters.
//! - Large responses to observers take turns, so that they fit the memory and the link
//!   (`response_budget.rs`).
//! - Committed batches are read from the cache, or from disk if the reader is too far behind
//!   (`log_reads.rs`).
//! - No fetch is sent to a leader before its log is known not to have diverged
//!   (`divergence_check.rs`).
//! - After a recovery, Raft gets no messages of the lost quorum (`recovered_log.rs`).

mod conversions;
mod disk_reads;
mod disk_replacement;
mod divergence;
mod divergence_check;
mod handover;
mod log_reads;
mod metrics;
mod outbound_requests;
mod peer_connections;
mod peer_contacts;
mod peer_errors;
mod peer_hosts;
mod readiness;
mod recovered_log;
mod request_messages;
mod requests;
mod response_budget;
mod responses;
mod send_window;
mod slow_link;
mod snapshot_verifier;
mod snapshots;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::batch::{self, BatchView, MAX_BATCH_BYTES};
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::messages::Response;
use quorate_raft::{
    Config, DiskOp, DiskSeq, FatalError, IdentityConflict, OutboundId, PersistentState,
    PersistentStateError, Raft, RaftBatch, RaftInput, ReadId, RequestId, Role, UpgradeError,
};
use quorate_types::{
    Epoch, EpochHistory, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng,
};

use self::disk_reads::{DiskReads, PendingRead, ReadAhead};
pub use self::disk_replacement::read_disk_replacement;
pub use self::divergence::Divergence;
use self::divergence_check::DivergenceChecks;
use self::handover::{Cooldown, DiskComparison};
pub use self::peer_connections::{node_of_raft_client, raft_client_id};
use self::peer_contacts::PeerContacts;
use self::peer_errors::PeerErrors;
use self::peer_hosts::PeerHosts;
use self::readiness::{CatchUp, LeaderResponse};
use self::recovered_log::RecoveryChecks;
use self::response_budget::ResponseBudget;
use self::slow_link::LinkMonitor;
use self::snapshot_verifier::SnapshotVerifier;
use self::snapshots::SnapshotLoad;
use crate::batch_cache::{BatchCache, EncodedBatch};
use crate::connection_pool::{ConnIdAllocator, ConnectionPool};
use crate::disk::{self, DiskDone, DiskJob};
use crate::events::NodeEvent;
use crate::io::{Address, NodeFailure, NodeOutput, Now};
use crate::metrics::QuorumCounts;
use crate::snapshots::{SnapshotConfig, SnapshotScheduler};
use crate::sync_timer::SyncTimer;

/// The settings of a [`Quorum`].
#[derive(Debug, Clone)]
pub struct QuorumConfig {
    /// Raft's own settings. The number of bootstrap servers is set by [`Quorum::new`].
    pub raft: Config,
    /// The cluster id. Requests with another one are rejected.
    pub cluster_id: String,
    /// The name of the controllers' listener.
    pub listener: String,
    /// `controller.quorum.bootstrap.servers`.
    pub bootstrap_servers: Vec<Address>,
    /// About how many bytes of the newest batches stay in memory.
    pub batch_cache_bytes: usize,
    /// When snapshots are written and deleted.
    pub snapshots: SnapshotConfig,
}

pub use requests::RequestInfo;

/// An event of the quorum for its node.
#[derive(Debug)]
pub enum QuorumEvent {
    /// The response to a request of a peer.
    Response {
        /// The token of the request; see [`RequestInfo::token`].
        token: u64,
        /// The response.
        response: Box<Response>,
    },
    /// All records before that offset are committed.
    HighWatermark(Offset),
    /// The epoch or its leader has changed.
    Leader {
        /// The epoch.
        epoch: Epoch,
        /// Its leader, if known.
        leader: Option<NodeId>,
        /// The start of the epoch, if this node leads it.
        epoch_start: Option<Offset>,
    },
    /// The batches or the chunk that [`Quorum::read_committed`] requested from disk are available.
    ReadReady,
    /// This node still led after these reads had begun; see [`Quorum::begin_linearizable_read`].
    ReadConfirmed {
        /// All reads up to this one are confirmed.
        upto: ReadId,
        /// The state must contain all records before this offset.
        end: Offset,
    },
    /// This node wrote a snapshot.
    SnapshotWritten(OffsetAndEpoch),
    /// A voter is lost or back: [`NodeEvent::PeerLost`] or [`NodeEvent::PeerBack`].
    Peer(NodeEvent),
    /// A problem that an operator should look at. The node continues.
    Warning(String),
    /// An error that stops the node.
    Fatal(NodeFailure),
    /// The shutdown is complete.
    Stopped,
}

/// The result of [`Quorum::read_committed`].
#[derive(Debug)]
pub enum CommittedRead {
    /// The next batches; empty if all committed batches were read.
    Batches(Vec<EncodedBatch>),
    /// The next chunk of a snapshot, which replaces the applied state. The last one is empty.
    Snapshot {
        /// The snapshot. If it is another one than before, start again.
        id: OffsetAndEpoch,
        /// The bytes of its file.
        chunk: Bytes,
    },
    /// The disk is reading. [`QuorumEvent::ReadReady`] follows.
    Pending,
}

/// A node's part in the quorum; see the [module](self).
#[derive(Debug)]
pub struct Quorum {
    config: QuorumConfig,
    raft: Raft<Bytes>,
    pool: ConnectionPool,
    batch_cache: BatchCache,
    epoch_history: EpochHistory,
    divergence_checks: DivergenceChecks,
    recovery_checks: RecoveryChecks,
    outbound_requests: BTreeMap<OutboundId, outbound_requests::OutboundRequest>,
    /// The ids of nodes by their addresses.
    node_ids: BTreeMap<Address, NodeId>,
    peer_errors: PeerErrors,
    peer_contacts: PeerContacts,
    next_ping_at: MonoTime,
    /// The extensions for the next fetch of Raft.
    next_fetch_tags: UnknownTags,
    link_monitor: LinkMonitor,
    disk_comparison: DiskComparison,
    handover_cooldown: Cooldown,
    peer_hosts: PeerHosts,
    leader_response: Option<LeaderResponse>,
    /// The time of the last response of any leader. Unlike `leader_response`, it outlasts the
    /// search for a new one.
    leader_responded_at: Option<MonoTime>,
    catch_up: CatchUp,
    /// The conflict with another process that has been reported.
    identity_conflict: Option<IdentityConflict>,
    has_reported_missing_voter: bool,
    /// Checks the snapshot that is being fetched.
    snapshot_verifier: SnapshotVerifier,
    pending_requests: BTreeMap<RequestId, requests::PendingRequest>,
    response_budget: ResponseBudget,
    disk_reads: DiskReads,
    read_ahead: Option<ReadAhead>,
    /// The snapshot that is being loaded. Committed batches are not read meanwhile.
    snapshot_load: Option<SnapshotLoad>,
    last_read_id: ReadId,
    /// Whether this node leads or has received a response of a leader. Without that it cannot know
    /// how old the state on its disk is, so it reports no progress.
    has_contacted_leader: bool,
    /// Progress to report after the first contact with a leader.
    deferred_events: VecDeque<QuorumEvent>,
    snapshot_scheduler: SnapshotScheduler,
    counts: QuorumCounts,
    /// The quorum reports its writes to this timer, and the `StorageMonitor` drives it.
    pub(crate) sync_timer: SyncTimer,
    events: VecDeque<QuorumEvent>,
    outputs: Vec<NodeOutput>,
}

impl Quorum {
    /// Starts with the state that was recovered from disk.
    ///
    /// # Errors
    /// If it is not safe to take part with that state.
    pub fn new(
        mut config: QuorumConfig,
        boot: PersistentState,
        rng: Rng,
        now: Now,
        conn_ids: ConnIdAllocator,
    ) -> Result<Quorum, PersistentStateError> {
        config.raft.bootstrap_server_count = config.bootstrap_servers.len();
        // The connection pool knows when a request was written, and whether its response arrives.
        config.raft.times_out_requests = false;

        let end = boot.log.end;
        let epoch_history = boot.log.history.clone();
        let client_id = raft_client_id(config.raft.local.id);
        let snapshots =
            SnapshotScheduler::new(config.snapshots.clone(), end, now.mono, &mut rng.clone());
        let raft = Raft::new(config.raft.clone(), boot, rng, now.mono)?;

        let mut quorum = Quorum {
            pool: ConnectionPool::new(client_id, config.raft.retry_backoff, conn_ids),
            batch_cache: BatchCache::new(end, config.batch_cache_bytes),
            epoch_history,
            divergence_checks: DivergenceChecks::default(),
            recovery_checks: RecoveryChecks::default(),
            counts: QuorumCounts::new(raft.role(), now.mono),
            sync_timer: SyncTimer::default(),
            raft,
            snapshot_scheduler: snapshots,
            config,
            outbound_requests: BTreeMap::new(),
            node_ids: BTreeMap::new(),
            peer_errors: PeerErrors::default(),
            peer_contacts: PeerContacts::default(),
            next_ping_at: now.mono,
            next_fetch_tags: UnknownTags::default(),
            link_monitor: LinkMonitor::default(),
            disk_comparison: DiskComparison::default(),
            handover_cooldown: Cooldown::default(),
            peer_hosts: PeerHosts::default(),
            leader_response: None,
            leader_responded_at: None,
            catch_up: CatchUp::default(),
            identity_conflict: None,
            has_reported_missing_voter: false,
            snapshot_verifier: SnapshotVerifier::default(),
            pending_requests: BTreeMap::new(),
            response_budget: ResponseBudget::default(),
            disk_reads: DiskReads::default(),
            read_ahead: None,
            snapshot_load: None,
            last_read_id: ReadId::default(),
            has_contacted_leader: false,
            deferred_events: VecDeque::new(),
            events: VecDeque::new(),
            outputs: Vec::new(),
        };

        quorum.plan_startup_checks(now);
        quorum.process_raft_outputs(now);
        Ok(quorum)
    }

    /// Handles expired timers.
    pub fn tick(&mut self, now: Now) {
        self.clean_snapshots(now);
        self.continue_startup(now);
        self.ping_other_followers(now.mono);
        self.pool.tick(now.mono);
        self.process_pool_events(now);

        if self.raft.deadline().is_some_and(|deadline| deadline <= now.mono) {
            self.step_raft(now, RaftInput::Tick);
        }

        self.send_due_responses(now.mono);
        self.resign_if_disk_is_slow(now);
        self.expire_slow_link(now.mono);
        self.update_readiness(now.mono);
        self.check_peer_contacts(now.mono);
        self.update_peer_hosts(now.mono);
    }

    /// When [`tick`](Quorum::tick) is due.
    pub fn deadline(&self) -> Option<MonoTime> {
        let deadlines = [
            self.raft.deadline(),
            self.pool.deadline(),
            self.divergence_checks.deadline(),
            self.response_budget.deadline(),
            Some(self.snapshot_scheduler.deadline()),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The next event.
    pub fn poll(&mut self) -> Option<QuorumEvent> {
        self.events.pop_front()
    }

    /// Whether there are no events.
    pub(crate) fn has_no_events(&self) -> bool {
        self.events.is_empty()
    }

    /// Whether there are outputs to drain.
    pub(crate) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty() || self.pool.has_outputs()
    }

    /// Moves the outputs to `out`.
    pub fn drain_outputs(&mut self, out: &mut impl Extend<NodeOutput>) {
        self.pool.drain_outputs(&mut self.outputs);
        out.extend(self.outputs.drain(..));
    }

    /// Submits a job of another part of the node.
    pub(crate) fn submit_disk_job(&mut self, job: DiskJob) {
        self.outputs.push(NodeOutput::Disk(job));
    }

    /// Reports a warning of another part of the node.
    pub(crate) fn warn(&mut self, text: String) {
        self.events.push_back(QuorumEvent::Warning(text));
    }

    /// Resigns as the leader of `epoch`.
    pub(crate) fn resign(&mut self, now: Now, epoch: Epoch) {
        self.step_raft(now, RaftInput::Resign { epoch });
    }

    /// Transfers the leadership, if this node leads, and stops within that time.
    /// [`QuorumEvent::Stopped`] follows.
    pub fn shut_down(&mut self, now: Now, within: Duration) {
        self.step_raft(now, RaftInput::Shutdown { within });
    }

    /// Appends records as the leader, each item of `batches` as one batch. Call it only after the
    /// first record of the epoch is committed: followers take data records as the proof of that.
    ///
    /// # Errors
    /// Nothing was appended; see [`QuorumAppendError`].
    pub(crate) fn append(
        &mut self,
        now: Now,
        epoch: Epoch,
        base: Offset,
        batches: &[Vec<impl AsRef<[u8]>>],
    ) -> Result<(), QuorumAppendError> {
        let mut next = base;
        let mut encoded = Vec::with_capacity(batches.len());
        for values in batches {
            let bytes = batch::encode_data_batch(next, epoch, now.wall, values)
                .map_err(|_| QuorumAppendError::TooLarge)?;
            if bytes.len() > MAX_BATCH_BYTES {
                return Err(QuorumAppendError::TooLarge);
            }
            let batch = RaftBatch::data(next, values.len() as i64, epoch, bytes);
            next = batch.end;
            encoded.push(batch);
        }

        self.raft.append(now.mono, epoch, base, encoded)?;
        self.disk_comparison.on_append(now.mono, next);
        self.process_raft_outputs(now);
        Ok(())
    }

    /// Raises `kraft.version`. The upgrade is complete when the current log is committed. With
    /// `validate_only` nothing is written.
    ///
    /// # Errors
    /// Nothing was written; see [`UpgradeError`].
    pub fn upgrade_kraft_version(
        &mut self,
        now: Now,
        epoch: Epoch,
        to: KRaftVersion,
        validate_only: bool,
    ) -> Result<(), UpgradeError> {
        let upgraded = self.raft.upgrade_kraft_version(now.mono, epoch, to, validate_only);
        self.process_raft_outputs(now);
        upgraded
    }

    /// Begins a linearizable read. Returns `None` if this node does not lead.
    ///
    /// [`QuorumEvent::ReadConfirmed`] follows, unless there is a [`QuorumEvent::Leader`] before:
    /// then the read has failed.
    pub fn begin_linearizable_read(&mut self, now: Now) -> Option<ReadId> {
        if self.raft.role() != Role::Leader {
            return None;
        }

        self.last_read_id = ReadId(self.last_read_id.0 + 1);
        let id = self.last_read_id;
        self.step_raft(now, RaftInput::Read { id });
        Some(id)
    }

    /// The Raft state machine.
    pub fn raft(&self) -> &Raft<Bytes> {
        &self.raft
    }

    /// The quorum's settings.
    pub fn config(&self) -> &QuorumConfig {
        &self.config
    }

    /// The leader and its address on the controllers' listener, if known.
    pub fn leader_address(&self) -> Option<(NodeId, Address)> {
        let leader = self.raft.leader()?;
        Some((leader, self.voter_address(leader)?))
    }

    fn on_disk_done(&mut self, now: Now, done: DiskDone) {
        match done {
            DiskDone::Durable { upto } => {
                self.step_raft(now, RaftInput::Durable { upto });
                self.batch_cache.evict_durable_batches(self.raft.durable_end());
            }
            DiskDone::Failed { seq, error } => {
                self.events.push_back(QuorumEvent::Fatal(NodeFailure::Disk(error.to_string())));
                self.step_raft(now, RaftInput::DiskFailed { seq });
            }

            DiskDone::Installed { upto, id, voters, version, epochs, recoveries } => {
                // The snapshots of Kafka's controllers list no recoveries.
                let recoveries =
                    if recoveries.is_empty() { self.recoveries() } else { &recoveries };
                self.epoch_history = EpochHistory::of_snapshot(&epochs, recoveries);
                self.batch_cache.reset(id.offset);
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
                        self.complete_fetch_snapshot(request, *response, result);
                    }
                    Some(PendingRead::Load { id }) => self.on_snapshot_chunk_read(now, id, result),
                    _ => {}
                }
                self.start_queued_reads(now);
            }
        }
    }

    /// Reports progress, but not before the first contact with a leader.
    fn report_progress(&mut self, event: QuorumEvent) {
        if self.has_contacted_leader {
            self.events.push_back(event);
        } else {
            self.deferred_events.push_back(event);
        }
    }

    /// This node leads or has received a response of a leader. Reports the deferred progress.
    fn on_leader_contact(&mut self) {
        if self.has_contacted_leader {
            return;
        }
        self.has_contacted_leader = true;

        // The last chunk of a snapshot may have been held back.
        if self.snapshot_load.is_some() {
            self.events.push_back(QuorumEvent::ReadReady);
        }
        self.events.append(&mut self.deferred_events);
    }

    /// Passes an input to Raft and processes the outputs.
    pub(crate) fn step_raft(&mut self, now: Now, input: RaftInput<Bytes>) {
        self.raft.handle(now.mono, input);
        self.process_raft_outputs(now);
    }

    fn process_raft_outputs(&mut self, now: Now) {
        let mut to_observers = Vec::new();
        self.counts.record_role_change(now.mono, self.raft.role());

        while let Some(output) = self.raft.poll() {
            use quorate_raft::RaftOutput as Raft;
            match output {
                Raft::Disk { seq, op } => self.write_to_disk(now, seq, op),
                Raft::SendResponse { to, body } if self.is_observer_fetch(to) => {
                    to_observers.push((to, body))
                }
                Raft::SendResponse { to, body } => self.send_response(now, to, body),
                Raft::SendRequest { call: request, to, body, timeout } => {
                    self.send_request(now, request, &to, body, timeout);
                }
                Raft::HighWatermark(offset) => {
                    self.counts.record_commit(now.mono, offset);
                    self.report_progress(QuorumEvent::HighWatermark(offset));
                }
                Raft::Leader { epoch, leader, epoch_start } => {
                    if epoch_start.is_some() {
                        self.divergence_checks.forget_verified_leader();
                        self.on_leader_contact();
                    }
                    if leader.is_some() {
                        self.handover_cooldown.on_leader(now.mono, epoch);
                    }
                    self.disk_comparison = DiskComparison::default();
                    self.next_fetch_tags = UnknownTags::default();
                    self.end_waiting_responses(now.mono);
                    self.events.push_back(QuorumEvent::Leader { epoch, leader, epoch_start });
                }
                Raft::LoadSnapshot { snapshot } => {
                    self.read_ahead = None;
                    self.load_snapshot(snapshot);
                }
                Raft::ReadConfirmed { upto, end } => {
                    self.events.push_back(QuorumEvent::ReadConfirmed { upto, end });
                }
                // The next commit may need a new voter whose response waits like an observer's.
                Raft::VotersChanged { .. } => self.end_waiting_responses(now.mono),
                // `on_disk_done` has reported the error.
                Raft::Fatal { reason: FatalError::Disk { .. } } => {}
                Raft::Fatal { reason } => {
                    self.events
                        .push_back(QuorumEvent::Fatal(NodeFailure::Other(reason.to_string())));
                }
                // This log may be the last copy of the records, which a snapshot would replace.
                Raft::TruncationRefused { to, committed } => {
                    let reason = format!(
                        "the leader asks to truncate to {to}, below the committed {committed}"
                    );
                    self.events.push_back(QuorumEvent::Fatal(NodeFailure::Other(reason)));
                }
                Raft::Stopped => self.events.push_back(QuorumEvent::Stopped),
            }
        }

        for (to, body) in to_observers {
            self.send_response(now, to, body);
        }
        self.send_due_responses(now.mono);
        self.report_identity_conflict();
        self.save_disk_replacement();
        self.report_missing_voter();
        self.process_pool_events(now);
    }

    fn write_to_disk(&mut self, now: Now, seq: DiskSeq, op: DiskOp<Bytes>) {
        let op = match op {
            DiskOp::SaveElection(state) => disk::DiskWrite::SaveElection {
                state,
                version: self.raft.kraft_version(),
                voters: self.raft.voters().ids().collect(),
            },
            DiskOp::Append(batches) => {
                let base = batches[0].base;
                let end = batches[batches.len() - 1].end;
                if self.raft.leader() == Some(self.config.raft.local.id) {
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
                self.batch_cache.truncate(end);
                self.epoch_history.truncate(end);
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
        self.outputs.push(NodeOutput::Disk(DiskJob::Write { seq, op }));
    }

    /// Adds batches to the cache. Returns the disk operation that appends them.
    fn append_to_cache(
        &mut self,
        batches: impl IntoIterator<Item = EncodedBatch>,
    ) -> disk::DiskWrite {
        let mut encoded = Vec::new();
        for batch in batches {
            if let Ok(view) = BatchView::new(batch.bytes.clone()) {
                view.add_to_history(&mut self.epoch_history);
            }
            encoded.push(batch.bytes.clone());
            self.snapshot_scheduler.on_batch_appended(batch.end, batch.bytes.len());
            self.batch_cache.push(batch);
        }
        disk::DiskWrite::Append { batches: encoded }
    }
}

/// The reason why records were not appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QuorumAppendError {
    /// Raft has rejected them.
    #[error(transparent)]
    Raft(#[from] quorate_raft::RaftAppendError),
    /// A batch exceeds Kafka's size limit.
    #[error("a batch is larger than {MAX_BATCH_BYTES} bytes")]
    TooLarge,
}

/// The supported levels of `kraft.version`.
pub const KRAFT_VERSIONS: quorate_types::VersionRange =
    quorate_types::VersionRange { min: KRaftVersion::STATIC.0, max: KRaftVersion::LATEST.0 };
