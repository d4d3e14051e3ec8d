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
//!
//! Each of these concerns is a type with private state. Those types read the `LocalReplica`, and
//! put their results into the `Outbox`. [`Quorum`] passes the inputs to them (`dispatch.rs`).

mod conversions;
mod disk_reads;
mod dispatch;
mod divergence;
mod divergence_check;
mod handover;
mod local_replica;
mod log_reads;
mod membership;
mod metrics;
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
use quorate_protocol::batch::{self, MAX_BATCH_BYTES};
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::Extension;
use quorate_protocol::messages::{DescribeQuorumResponse, Response};
use quorate_raft::{
    Config, PersistentState, PersistentStateError, Raft, RaftBatch, RaftInput, ReadId, Role,
    UpgradeError,
};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{
    Epoch, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, RecoveryPoint, Rng,
};

use self::disk_reads::DiskReads;
pub use self::divergence::Divergence;
use self::divergence_check::DivergenceChecks;
use self::handover::Handover;
use self::local_replica::LocalReplica;
use self::log_reads::CommittedReader;
use self::membership::MembershipReporter;
pub use self::membership::read_disk_replacement;
use self::outbound_requests::PeerClient;
pub use self::outbound_requests::{node_of_raft_client, raft_client_id};
use self::outbox::Outbox;
use self::peer_hosts::PeerHosts;
use self::readiness::ReadinessMonitor;
use self::recovered_log::RecoveryChecks;
use self::request_handler::PendingRequests;
pub use self::request_handler::RequestInfo;
use self::responses::describe_quorum_response_to_wire;
use self::slow_link::LinkMonitor;
use crate::batch_cache::{BatchCache, EncodedBatch};
use crate::connection_pool::{ConnIdAllocator, ConnectionPool};
use crate::disk::DiskJob;
use crate::events::NodeEvent;
use crate::io::{Address, LookupProblem, NodeFailure, NodeOutput, Now};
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
    local: LocalReplica,
    peers: PeerClient,
    peer_hosts: PeerHosts,
    requests: PendingRequests,
    divergence_checks: DivergenceChecks,
    recovery_checks: RecoveryChecks,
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
        config.raft.fetch_window = request_handler::FETCH_WINDOW;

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
            local: LocalReplica { config, raft, batch_cache, epoch_history },
        };

        quorum.divergence_checker().plan_startup_checks(now);
        quorum.process_raft_outputs(now);
        Ok(quorum)
    }

    /// Handles expired timers.
    pub fn tick(&mut self, now: Now) {
        self.clean_snapshots(now);
        self.divergence_checker().continue_startup(now);
        self.peers.ping_other_followers(&self.local, now.mono);
        self.peers.pool.tick(now.mono);
        self.process_pending_inputs(now);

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

    /// The leader, if it is live. Operators and clients get this one:
    /// [`Raft::leader`](quorate_raft::Raft::leader) stays the same until the next election, also if
    /// that leader is dead or has resigned.
    pub fn live_leader(&self, now: MonoTime) -> Option<NodeId> {
        self.readiness.live_high_watermark(&self.local, now).and(self.local.raft.leader())
    }

    /// Whether any records that this node lacks are on their way, or wait for their commit: a
    /// response is arriving, or the leader responds.
    pub fn is_catching_up(&self, now: MonoTime) -> bool {
        self.link_monitor.is_receiving(&self.local, now) || self.live_leader(now).is_some()
    }

    /// Returns what the state machine has to apply next: the chunks of a snapshot, or the committed
    /// batches from `from` on. These are about `max_bytes`, but at least one batch if there is one.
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

    /// The recoveries of this log, the oldest first.
    pub fn recoveries(&self) -> &[RecoveryPoint] {
        self.local.epoch_history.recoveries()
    }

    /// The current process of a replica has registered with the committed record at that offset. It
    /// has started after all recoveries before that record, so their snapshots may replace its log.
    pub fn set_registration_offset(&mut self, replica: NodeId, offset: Offset) {
        self.recovery_checks.set_registration_offset(replica, offset);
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
