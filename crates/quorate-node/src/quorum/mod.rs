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
//! - A controller with an empty log finds out whether it has lost one (`lost_log.rs`).
//! - After a recovery, Raft gets no messages of the lost quorum (`recovered_log.rs`).
//!
//! Each of these concerns is a type with private state. Those types read the `LocalReplica`, and
//! put their results into the `Outbox`. [`Quorum`] passes the inputs to them, and executes Raft's
//! outputs.

mod conversions;
mod disk_reads;
mod divergence;
mod divergence_check;
mod handover;
mod local_replica;
mod log_reads;
mod lost_log;
mod membership;
mod metrics;
mod observer_identity;
mod outbound_requests;
mod outbox;
mod peer_contacts;
mod peer_errors;
mod peer_hosts;
mod reader_speed;
mod readiness;
mod recovered_log;
mod request_handler;
mod request_messages;
mod requests;
mod response_budget;
mod responses;
mod send_window;
mod slow_link;
mod snapshot_verifier;
mod snapshots;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::batch::{self, BatchView, MAX_BATCH_BYTES};
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{AcceptsRedaction, Extension};
use quorate_protocol::messages::{DescribeQuorumResponse, Request, Response, VoteResponse};
use quorate_raft::{
    Config, DiskOp, DiskSeq, FatalError, OutboundId, PersistentState, PersistentStateError, Raft,
    RaftBatch, RaftInput, ReadId, RequestId, Role, RpcError, UpgradeError, rpc,
};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{
    Endpoint, Epoch, EpochHistory, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch,
    RecoveryPoint, ReplicaKey, Rng,
};

use self::conversions::{to_encoded_batch, window_from_wire};
use self::disk_reads::{DiskReads, PendingRead};
pub use self::divergence::Divergence;
use self::divergence_check::{DivergenceChecker, DivergenceChecks};
use self::handover::{Handover, OWN_REQUEST};
use self::local_replica::LocalReplica;
use self::log_reads::CommittedReader;
pub use self::lost_log::{LOST_LOG_ADVICE, has_abstention_marker};
use self::lost_log::{LostLogCheck, second_cluster_error};
use self::membership::MembershipReporter;
pub use self::membership::read_disk_replacement;
pub use self::observer_identity::restore_observer_id;
use self::outbound_requests::{CompletedRequest, PeerClient};
pub use self::outbound_requests::{node_of_raft_client, raft_client_id};
use self::outbox::Outbox;
use self::peer_hosts::PeerHosts;
use self::readiness::ReadinessMonitor;
use self::recovered_log::{REFUSAL, RecoveryChecker, RecoveryChecks, fetcher_directory};
pub use self::request_handler::RequestInfo;
use self::request_handler::{PendingRequests, RequestHandler};
use self::requests::RequestDecoder;
use self::responses::describe_quorum_response_to_wire;
use self::slow_link::LinkMonitor;
use crate::batch_cache::{BatchCache, EncodedBatch};
use crate::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use crate::disk::{self, DiskDone, DiskJob, DiskJobError};
use crate::events::NodeEvent;
use crate::io::{Address, ConnId, LookupProblem, NodeFailure, NodeInput, NodeOutput, Now};
use crate::metrics::QuorumCounts;
use crate::snapshots::{SnapshotConfig, SnapshotScheduler};
use crate::sync_timer::SyncTimer;

/// The settings of a [`Quorum`].
#[derive(Debug, Clone)]
pub struct QuorumConfig {
    /// Raft's own settings. The number of bootstrap servers is set by [`Quorum::new`].
    pub raft: Config,
    /// The cluster id. Requests with another cluster id are rejected.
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
        /// All reads up to this id are confirmed.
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
    /// The next chunk of a snapshot, which replaces the applied state. The last chunk is empty.
    Snapshot {
        /// The snapshot. If the id differs from the previous chunk's, start loading again.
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
    local: LocalReplica,
    peers: PeerClient,
    peer_hosts: PeerHosts,
    requests: PendingRequests,
    divergence_checks: DivergenceChecks,
    recovery_checks: RecoveryChecks,
    lost_log_check: LostLogCheck,
    disk_reads: DiskReads,
    reader: CommittedReader,
    last_read_id: ReadId,
    readiness: ReadinessMonitor,
    link_monitor: LinkMonitor,
    handover: Handover,
    membership: MembershipReporter,
    snapshot_scheduler: SnapshotScheduler,
    counts: QuorumCounts,
    /// The quorum reports its writes to this timer, and the `StorageMonitor` drives it.
    pub(crate) sync_timer: SyncTimer,
    outbox: Outbox,
}

/// Raft's defaults, with the fetch window that the connections of a [`Quorum`] support. With many
/// writers, a record then waits about one sixteenth of a round trip for a fetch.
pub fn default_raft_config(local: quorate_types::ReplicaKey) -> Config {
    let mut config = Config::new(local);
    config.fetch_window = 16;
    config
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
        config.raft.defers_first_election = !config.bootstrap_servers.is_empty();

        let end = boot.log.end;
        let epoch_history = boot.log.history.clone();
        let client_id = raft_client_id(config.raft.local.id);
        let snapshots =
            SnapshotScheduler::new(config.snapshots.clone(), end, now.mono, &mut rng.clone());
        let raft = Raft::new(config.raft.clone(), boot, rng, now.mono)?;

        let pool = ConnectionPool::new(client_id, config.raft.retry_backoff, conn_ids);
        let batch_cache = BatchCache::new(end, config.batch_cache_bytes);
        let mut quorum = Quorum {
            peers: PeerClient::new(pool),
            peer_hosts: PeerHosts::default(),
            requests: PendingRequests::default(),
            divergence_checks: DivergenceChecks::default(),
            recovery_checks: RecoveryChecks::default(),
            lost_log_check: LostLogCheck::default(),
            disk_reads: DiskReads::default(),
            reader: CommittedReader::default(),
            last_read_id: ReadId::default(),
            readiness: ReadinessMonitor::default(),
            link_monitor: LinkMonitor::default(),
            handover: Handover::default(),
            membership: MembershipReporter::new(config.raft.disk_replacement),
            snapshot_scheduler: snapshots,
            counts: QuorumCounts::new(raft.role(), now.mono),
            sync_timer: SyncTimer::default(),
            outbox: Outbox::default(),
            local: LocalReplica {
                config,
                raft,
                batch_cache,
                epoch_history,
                registered_endpoints: BTreeMap::new(),
            },
        };

        quorum.divergence_checker().plan_startup_checks(now);
        quorum.process_raft_outputs(now);
        Ok(quorum)
    }

    /// Lets a voter of a Kafka cluster find out whether it has lost its log, and abstain from
    /// elections if so. Call it before the first round and after
    /// [`set_credentials`](Self::set_credentials), with the result of [`has_abstention_marker`].
    pub fn check_for_lost_log(&mut self, now: Now, has_marker: bool) {
        self.lost_log_check = LostLogCheck::new(&self.local, has_marker, now.mono);
        if has_marker {
            self.abstain(now);
        }
        self.process_raft_outputs(now);
    }

    fn abstain(&mut self, now: Now) {
        if self.local.raft.is_first_election_deferred() {
            return self.outbox.report(QuorumEvent::Fatal(second_cluster_error(&self.local)));
        }

        self.local.raft.abstain_until_caught_up(now.mono);
        if self.local.raft.is_abstaining() {
            let id = self.local.raft.id();
            self.outbox.warn(format!(
                "controller {id} has run before, but has lost its log; {LOST_LOG_ADVICE}"
            ));
        }
        self.execute_raft_outputs(now);
    }

    /// Handles expired timers.
    pub fn tick(&mut self, now: Now) {
        self.start_due_snapshot_jobs(now);
        self.divergence_checker().continue_startup(now);
        self.peers.ping_other_followers(&self.local, now.mono);
        self.peers.pool.tick(now.mono);
        self.process_pending_inputs(now);

        if self.lost_log_check.first_election_due(&self.local).is_some_and(|at| at <= now.mono) {
            self.local.raft.allow_first_election(now.mono);
            self.process_raft_outputs(now);
        }
        if self.local.raft.deadline().is_some_and(|deadline| deadline <= now.mono) {
            self.step_raft(now, RaftInput::Tick);
        }

        self.request_handler(now).send_due_responses();
        self.handover.resign_if_disk_is_slow(&self.local, &mut self.outbox, now, &self.sync_timer);
        self.process_pending_inputs(now);
        self.update_monitors(now.mono);
    }

    fn update_monitors(&mut self, now: MonoTime) {
        let Quorum { local, outbox, .. } = self;
        self.link_monitor.expire_slow_link(outbox, now);
        self.readiness.update_readiness(local, now);

        let contacts = &mut self.peers.contacts;
        let has_live_leader = self.readiness.live_high_watermark(local, now).is_some();
        contacts.check_peer_contacts(local, outbox, now, has_live_leader);

        // A slow link is reported as such. It makes requests fail although all voters run.
        let has_leader = has_live_leader || self.link_monitor.slow_link().is_some();
        contacts.report_missing_leader(local, outbox, now, &self.peer_hosts, has_leader);
        self.peer_hosts.update(local, outbox, now);
    }

    /// When [`tick`](Quorum::tick) is due.
    pub fn deadline(&self) -> Option<MonoTime> {
        let deadlines = [
            self.local.raft.deadline(),
            self.peers.pool.deadline(),
            self.divergence_checks.deadline(),
            self.lost_log_check.first_election_due(&self.local),
            self.requests.deadline(),
            Some(self.snapshot_scheduler.deadline()),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The next event.
    pub fn poll(&mut self) -> Option<QuorumEvent> {
        self.outbox.events.pop_front()
    }

    /// Whether there are no events.
    pub(crate) fn has_no_events(&self) -> bool {
        self.outbox.events.is_empty()
    }

    /// Whether there are outputs to drain.
    pub(crate) fn has_outputs(&self) -> bool {
        !self.outbox.outputs.is_empty() || self.peers.pool.has_outputs()
    }

    /// Moves the outputs to `out`.
    pub fn drain_outputs(&mut self, out: &mut impl Extend<NodeOutput>) {
        self.peers.pool.drain_outputs(&mut self.outbox.outputs);
        out.extend(self.outbox.outputs.drain(..));
    }

    /// Submits a job of another part of the node.
    pub(crate) fn submit_disk_job(&mut self, job: DiskJob) {
        self.outbox.outputs.push(NodeOutput::Disk(job));
    }

    /// Reports a warning of another part of the node.
    pub(crate) fn warn(&mut self, text: String) {
        self.outbox.warn(text);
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

    /// Appends records as the leader, each item of `batches` as one batch. A record is its
    /// attributes byte and its value. Call this only after the first record of the epoch is
    /// committed: followers take data records as the proof of that.
    ///
    /// # Errors
    /// Nothing was appended; see [`QuorumAppendError`].
    pub(crate) fn append(
        &mut self,
        now: Now,
        epoch: Epoch,
        base: Offset,
        batches: &[Vec<(u8, &[u8])>],
    ) -> Result<(), QuorumAppendError> {
        let mut next = base;
        let mut encoded = Vec::with_capacity(batches.len());
        for values in batches {
            let records = values.iter().copied();
            let bytes = batch::encode_data_batch_with_attributes(next, epoch, now.wall, records)
                .map_err(|_| QuorumAppendError::TooLarge)?;
            if bytes.len() > MAX_BATCH_BYTES {
                return Err(QuorumAppendError::TooLarge);
            }
            let batch = RaftBatch::data(next, values.len() as i64, epoch, bytes);
            next = batch.end;
            encoded.push(batch);
        }

        self.local.raft.append(now.mono, epoch, base, encoded)?;
        self.handover.on_append(now.mono, next);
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
        let upgraded = self.local.raft.upgrade_kraft_version(now.mono, epoch, to, validate_only);
        self.process_raft_outputs(now);
        upgraded
    }

    /// Begins a linearizable read. Returns `None` if this node does not lead.
    ///
    /// [`QuorumEvent::ReadConfirmed`] follows, unless there is a [`QuorumEvent::Leader`] before:
    /// then the read has failed.
    pub fn begin_linearizable_read(&mut self, now: Now) -> Option<ReadId> {
        if self.local.raft.role() != Role::Leader {
            return None;
        }

        self.last_read_id = ReadId(self.last_read_id.0 + 1);
        let id = self.last_read_id;
        self.step_raft(now, RaftInput::Read { id });
        Some(id)
    }

    /// The Raft state machine.
    pub fn raft(&self) -> &Raft<Bytes> {
        &self.local.raft
    }

    /// The quorum's settings.
    pub fn config(&self) -> &QuorumConfig {
        &self.local.config
    }

    /// The leader and its address on the controllers' listener, if known.
    pub fn leader_address(&self) -> Option<(NodeId, Address)> {
        let leader = self.local.raft.leader()?;
        Some((leader, self.local.voter_address(leader)?))
    }

    /// The leader, if it is live. Report this leader to operators and clients, because
    /// [`Raft::leader`](quorate_raft::Raft::leader) stays the same until the next election, also if
    /// that leader is dead or has resigned.
    pub fn live_leader(&self, now: MonoTime) -> Option<NodeId> {
        self.readiness.live_high_watermark(&self.local, now).and(self.local.raft.leader())
    }

    /// How long the running write of the log has taken so far, if it is slow.
    pub fn disk_delay(&self, now: MonoTime) -> Duration {
        self.sync_timer.slow_round_age(now)
    }

    /// Whether any records that this node lacks are on their way, or wait for their commit: a
    /// response is arriving, or the leader responds.
    pub fn is_catching_up(&self, now: MonoTime) -> bool {
        self.link_monitor.is_receiving(&self.local, now) || self.live_leader(now).is_some()
    }

    /// Returns what the state machine has to apply next: the chunks of a snapshot, or the committed
    /// batches from `from` on. The batches total about `max_bytes`, but an available batch is
    /// returned even if it is larger.
    pub fn read_committed(&mut self, from: Offset, max_bytes: usize) -> CommittedRead {
        let Quorum { local, outbox, disk_reads, .. } = self;
        let read = self.reader.read_committed(local, outbox, disk_reads, from, max_bytes);

        match &read {
            CommittedRead::Batches(batches) => {
                for batch in batches {
                    debug_assert!(
                        Some(batch.end) <= local.raft.high_watermark(),
                        "an uncommitted batch is applied"
                    );
                    self.snapshot_scheduler.on_batch_read(batch.base, batch.end, batch.bytes.len());
                }
            }
            CommittedRead::Snapshot { chunk, .. } if chunk.is_empty() => {
                self.counts.snapshots_loaded += 1
            }
            CommittedRead::Snapshot { .. } | CommittedRead::Pending => {}
        }
        read
    }

    /// Transfers the leadership to `successor` to end an outage, and logs the `reason`. Call it
    /// again while the reason holds: after recent changes of leader, it does nothing for up to 30
    /// s.
    pub fn hand_over(&mut self, now: Now, successor: NodeId, reason: &str) {
        self.handover.hand_over(&self.local, &mut self.outbox, now, successor, reason);
        self.process_pending_inputs(now);
    }

    /// Sends an extension to the current leader with the next fetch, once. It can be lost.
    pub fn add_to_next_fetch(&mut self, extension: &impl Extension) {
        let mut tags = UnknownTags::default();
        extension.add_to(&mut tags);
        self.peers.set_next_fetch_tags(tags);
    }

    /// The hosts of other voters whose lookups are slow or fail.
    pub fn lookup_problems(&self) -> BTreeMap<String, LookupProblem> {
        self.peer_hosts.lookup_problems(&self.local)
    }

    /// The response to a DescribeQuorum request of that version, with the directories of static
    /// voters.
    pub fn describe(&self, now: Now, version: i16) -> DescribeQuorumResponse {
        describe_quorum_response_to_wire(now, &self.local.raft.describe_quorum(now.mono), version)
    }

    /// The latest epochs of this log.
    pub fn history(&self) -> &EpochHistory {
        &self.local.epoch_history
    }

    /// The recoveries of this log, the oldest first.
    pub fn recoveries(&self) -> &[RecoveryPoint] {
        self.local.epoch_history.recoveries()
    }

    /// The brokers whose fetches this leader refuses after a recovery, each with the reason and the
    /// remedy. A broker that fetches without an id has the id -1 and a directory.
    pub fn refused_brokers(&self, now: MonoTime) -> impl Iterator<Item = (ReplicaKey, &str)> {
        self.recovery_checks.refused_brokers(now)
    }

    /// The current process of a replica has registered with the committed record at that offset.
    /// That process has started after all recoveries before that record, so their snapshots may
    /// replace its log.
    pub fn set_registration_offset(&mut self, replica: NodeId, offset: Offset) {
        self.recovery_checks.set_registration_offset(replica, offset);
    }

    /// Sets the endpoints that the controllers have registered. A follower names the leader by them
    /// on a listener for which Raft knows no endpoint.
    pub fn set_registered_endpoints(&mut self, endpoints: BTreeMap<NodeId, Vec<Endpoint>>) {
        self.local.registered_endpoints = endpoints;
    }

    /// See [`Raft::pause_joining`](quorate_raft::Raft::pause_joining).
    pub fn pause_joining(&mut self, is_paused: bool) {
        self.local.raft.pause_joining(is_paused);
    }

    /// Lets the leader blank the secrets in the log, which this node then must never store.
    pub fn accept_redaction(&mut self) {
        self.peers.accepts_redaction = true;
    }

    /// Names this node in the client id of its requests, as a replica with that id would. Call it
    /// before the first request.
    pub fn set_client_node(&mut self, node: NodeId) {
        self.peers.pool.set_client_id(raft_client_id(node));
    }

    /// Sets the credentials for peers that require authentication.
    pub fn set_credentials(&mut self, credentials: Credentials, nonces: Nonces) {
        self.peers.pool.set_credentials(credentials, nonces);
    }

    /// Whether this controller has records, but neither they nor its settings name any voters.
    pub fn lacks_voters(&self) -> bool {
        self.local.lacks_voters()
    }
}

/// Constructors for the parts that borrow other parts.
impl Quorum {
    fn request_handler(&mut self, now: Now) -> RequestHandler<'_> {
        let Quorum { requests, local, disk_reads, link_monitor, outbox, .. } = self;
        RequestHandler { now, requests, local, disk_reads, link_monitor, outbox }
    }

    fn divergence_checker(&mut self) -> DivergenceChecker<'_> {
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

        let accepts_redaction = AcceptsRedaction::is_in(&request);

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

        if let rpc::Request::Vote(vote) = &body
            && self.lost_log_check.delays_vote(&self.local, vote, now.mono)
        {
            let refusal = VoteResponse { error_code: REFUSAL, ..Default::default() };
            return self.request_handler(now).queue_response(from.0, refusal.into());
        }

        self.request_handler(now).add_request(
            info,
            &body,
            directory,
            max_bytes,
            supports_window,
            accepts_redaction,
        );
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
    fn process_pending_inputs(&mut self, now: Now) {
        loop {
            self.lost_log_check.update(&self.local, &mut self.peers, &mut self.outbox, now.mono);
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
                if self.lost_log_check.on_response(local, id, &result) {
                    return self.abstain(now);
                }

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
            if fetch.leadership.leader.is_some_and(|id| self.lost_log_check.is_waiting_for(id)) {
                let result = Err(RpcError::Disconnected);
                return self.step_raft(now, RaftInput::Response { call, result });
            }

            // The late response of a deposed leader cannot change this log. A needless new check
            // would wait behind the window at the current leader.
            if fetch.leadership.epoch >= self.local.raft.epoch() {
                self.divergence_checker().on_leader_fetched(&peer, fetch.leadership.epoch);
            }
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
            // A deposed leader may have read the records that replaced its own. Those records can
            // belong to an earlier epoch than the leader's, so the peer would append them to
            // records that they do not follow (Log Matching, Raft, section 5.3). A truncation also
            // makes a read fail.
            _ if read.as_ref().is_some_and(|read| self.is_outdated_read(read)) => Vec::new(),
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

    fn process_raft_outputs(&mut self, now: Now) {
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
