//! Turns Raft's disk operations, its reads and a restart into calls of a [`RaftStorage`].
//!
//! A restart ignores the batches before the end of the snapshot. So saving a snapshot is the one
//! step that replaces the log, and no interrupted installation needs a repair.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use quorate_types::{Epoch, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng, VoterSet};

use super::identity::ELECTION_STATE;
use super::snapshot::{SNAPSHOT, Snapshot};
use super::{
    LocalRaft, RaftPayload, RaftStorage, RaftStorageError, StorageIdentity, Survivors, failed,
};
use crate::rpc::{FetchResponse, FetchResult, FetchSnapshotResponse, PeerResponse, Response};
use crate::{
    Config, DiskOp, DiskSeq, ElectionState, LogSummary, PersistentState, PersistentStateError,
    Raft, RaftBatch, RaftInput, RaftOutput, RequestId,
};

/// Estimates of what a batch takes in a message besides its payload.
const BATCH_HEADER_BYTES: usize = 128;
const CONTROL_RECORD_BYTES: usize = 1024;

/// How long a transfer still holds back the deletion of records after its follower has caught up or
/// fallen silent.
const TRANSFER_IDLE_TIME: Duration = Duration::from_secs(30);

/// A follower that is too slow ever to catch up must not fill the disk.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(600);

/// A [`Raft`] together with its [`RaftStorage`]. It performs all of a driver's duties that concern
/// the disk, and leaves you the network and the clock.
///
/// The calls of the storage block, and the latest snapshot stays in memory. If that does not suit
/// your system, use `Raft` alone and execute its [`DiskOp`]s yourself.
///
/// ```
/// use quorate_raft::{CommittedData, Config, MemoryRaftStorage, RaftBatch, StoredRaft};
/// use quorate_types::{Endpoint, MonoTime, NodeId, ReplicaKey, Rng};
///
/// let mut config = Config::new(ReplicaKey::new(NodeId(1), None));
/// config.endpoints = vec![Endpoint { name: "RAFT".into(), host: "node-1".into(), port: 9093 }];
///
/// // Once, on the first node. A real node seeds the generator from the operating system.
/// let mut rng = Rng::new(1);
/// let mut storage = MemoryRaftStorage::default();
/// let cluster_id = StoredRaft::create(&mut storage, &config, &mut rng)?.cluster_id;
///
/// // At each start.
/// let now = MonoTime::ZERO;
/// let mut node = StoredRaft::open(storage, &cluster_id, config, rng, now)?;
///
/// // A single voter elects itself, and has nothing to send.
/// while node.poll(now)?.is_some() {}
/// let epoch = node.raft().epoch();
/// let base = node.raft().log_end();
/// let batch = RaftBatch::data(base, 1, epoch, b"record".to_vec());
/// node.raft_mut().append(now, epoch, base, vec![batch.clone()])?;
///
/// while node.poll(now)?.is_some() {}
/// assert_eq!(node.read_committed(base)?, Some(CommittedData::Batch(batch)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct StoredRaft<S: RaftStorage> {
    raft: LocalRaft<S::Payload>,
    storage: S,
    identity: StorageIdentity,
    /// At first the snapshot that formatting has stored, which is usually empty.
    snapshot: Arc<Snapshot>,
    transfers: BTreeMap<OffsetAndEpoch, Transfer>,
    /// The chunks of the leader's snapshot. After a crash, Raft fetches them again.
    partial_snapshot: Vec<u8>,
    /// Raft learns of a new start only after its pending outputs.
    log_start: Offset,
    /// The epoch in the election state that was saved last, and in the one that is durable.
    saved_epoch: Epoch,
    durable_epoch: Epoch,
    has_unsynced_changes: bool,
    /// The last executed operation, until it is reported as durable.
    unreported_seq: Option<DiskSeq>,
    reports: VecDeque<RaftInput<S::Payload>>,
    failure: Option<String>,
}

/// A snapshot that was offered to a follower. It stays available with the records after it, because
/// under steady writes the follower would otherwise need one snapshot after another.
struct Transfer {
    snapshot: Arc<Snapshot>,
    offered_at: MonoTime,
    used_at: MonoTime,
    /// The end of the log at `used_at`. A follower that fetches from a later offset has caught up.
    log_end: Offset,
}

/// The error of [`StoredRaft::receive`] for a message of another cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a message of the cluster {sender:.100} has reached a node of the cluster {own}; check the addresses"
)]
#[non_exhaustive]
pub struct ForeignMessage {
    /// The cluster id of the sender.
    pub sender: String,
    /// The cluster id of this node.
    pub own: String,
}

/// What a state machine applies next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommittedData<'a, P> {
    /// The next batch. If it has control records, it only advances the offset.
    Batch(RaftBatch<P>),
    /// The next records are deleted, so this snapshot replaces the state.
    Snapshot {
        /// The end and the epoch of the last batch that the snapshot contains.
        id: OffsetAndEpoch,
        /// The bytes that some node has passed to [`StoredRaft::save_snapshot`].
        data: &'a [u8],
    },
}

impl<S: RaftStorage> StoredRaft<S> {
    /// Formats an empty storage as the only voter of a new cluster, and returns the ids that it has
    /// drawn. Pass the cluster id on to all other nodes, which [`join`](Self::join).
    ///
    /// Outside of tests, seed `rng` from the operating system. The new cluster then shares its id
    /// with no other, so even a repeated call cannot disturb a cluster that exists.
    ///
    /// The cluster survives no failure before its third voter has joined.
    ///
    /// # Errors
    /// If the storage is not empty or fails, and if a node with this `config`
    /// [cannot vote](RaftStorageError::CannotVote). After a crash, call this function again: it
    /// completes the formatting, or names the identity that is already stored.
    pub fn create(
        storage: &mut S,
        config: &Config,
        rng: &mut Rng,
    ) -> Result<StorageIdentity, RaftStorageError> {
        let cluster_id = rng.uuid().to_string();
        create_cluster(storage, cluster_id, config, OffsetAndEpoch::default(), &[], rng)
    }

    /// Formats an empty storage for a node of the cluster `cluster_id`: a further voter, an
    /// observer, or a node whose disk was replaced. Returns the ids that it has stored.
    ///
    /// The node finds the leader through its [bootstrap servers](Config::bootstrap_server_count),
    /// and becomes a voter with [`Config::auto_join`]. Outside of tests, seed `rng` from the
    /// operating system: the quorum tells a new disk from a lost one by its random directory id.
    ///
    /// # Errors
    /// If the storage is not empty, or fails. After a crash, call this function again.
    pub fn join(
        storage: &mut S,
        cluster_id: &str,
        node_id: NodeId,
        rng: &mut Rng,
    ) -> Result<StorageIdentity, RaftStorageError> {
        let identity = StorageIdentity::draw(cluster_id.to_owned(), node_id, rng);
        format(storage, &identity, &Snapshot::without_voters())?;
        Ok(identity)
    }

    /// Like [`create`](Self::create), but the new cluster begins with a snapshot of `state`, which
    /// you have rebuilt from the `survivors` of a lost cluster.
    ///
    /// The new cluster id keeps all nodes of the old cluster out. So every other node, also an
    /// observer, needs an empty storage, with which it [joins](Self::join).
    ///
    /// # Errors
    /// As for `create`. After a crash, repeat the call on another empty storage.
    pub fn recover(
        storage: &mut S,
        config: &Config,
        survivors: &Survivors<'_, impl RaftStorage>,
        state: &[u8],
        rng: &mut Rng,
    ) -> Result<StorageIdentity, RaftStorageError> {
        // A generator with a fixed seed would draw the old id again, and admit the old nodes.
        let mut cluster_id = rng.uuid().to_string();
        if cluster_id == survivors.newest().identity.cluster_id {
            cluster_id = rng.uuid().to_string();
        }
        create_cluster(storage, cluster_id, config, survivors.start(), state, rng)
    }

    /// Formats an empty storage as one of several `voters` of a new cluster, so that a test need
    /// not wait for them to join. Needs the feature `test-util`.
    ///
    /// Never call this outside of tests. If a lost disk is formatted in this way again, its node
    /// votes without the records that it has acknowledged, and the quorum can lose them.
    ///
    /// # Errors
    /// If the storage is not empty, or fails.
    #[cfg(feature = "test-util")]
    pub fn create_with_voters(
        storage: &mut S,
        identity: &StorageIdentity,
        voters: &VoterSet,
    ) -> Result<(), RaftStorageError> {
        let snapshot = Snapshot::new(OffsetAndEpoch::default(), KRaftVersion::DYNAMIC, voters, &[]);
        format(storage, identity, &snapshot)
    }

    /// Starts or restarts a node on a formatted storage. Call [`poll`](Self::poll) next.
    ///
    /// Leave the directory id in [`Config::local`] empty, because the storage supplies it. See
    /// [`Raft::new`] for `rng` and `now`.
    ///
    /// # Errors
    /// If the storage is not formatted, or was formatted for another cluster, node id or directory
    /// id. Also if it fails, is damaged, or was written by a newer version of this crate, and if
    /// the node is a voter or asks to become one, but [cannot vote](RaftStorageError::CannotVote).
    /// For a storage from before version 0.1.0, the error names the migration.
    pub fn open(
        mut storage: S,
        cluster_id: &str,
        mut config: Config,
        rng: Rng,
        now: MonoTime,
    ) -> Result<StoredRaft<S>, RaftStorageError> {
        // Raft treats what it finds as durable, but the last process may have died before its sync.
        storage.sync().map_err(failed("sync"))?;

        let (identity, election) = read_identity(&mut storage)?;
        if identity.cluster_id != cluster_id || !identity.replica_key().matches(config.local) {
            return Err(RaftStorageError::ForeignStorage {
                stored: Box::new(identity),
                cluster_id: cluster_id.to_owned(),
                local: config.local,
            });
        }
        config.local = identity.replica_key();

        let snapshot = read_snapshot(&mut storage)?;
        let log = summarize_log(&mut storage, &snapshot)?;
        let log_start = log.start;
        let state = PersistentState { election: Some(election), log, static_voters: None };
        let raft = Raft::new(config, state, rng, now).map_err(start_error)?;

        // A joining node receives the voters with its first records. Without them, the voters of a
        // static cluster would all wait for a leader for ever.
        if raft.config.is_controller && raft.voters().is_empty() && raft.log_end() > Offset::ZERO {
            return Err(RaftStorageError::StaticVoters);
        }
        if raft.is_voter() || (raft.config.is_controller && raft.config.auto_join) {
            check_can_vote(&raft.config)?;
        }
        storage.delete_before(log_start).map_err(failed("delete_before"))?;

        Ok(StoredRaft {
            raft: LocalRaft(raft),
            storage,
            identity,
            snapshot: Arc::new(snapshot),
            transfers: BTreeMap::new(),
            partial_snapshot: Vec::new(),
            log_start,
            saved_epoch: election.epoch,
            durable_epoch: election.epoch,
            has_unsynced_changes: false,
            unreported_seq: None,
            reports: VecDeque::new(),
            failure: None,
        })
    }

    /// The identity that formatting has stored.
    pub fn identity(&self) -> &StorageIdentity {
        &self.identity
    }

    /// The state of Raft.
    pub fn raft(&self) -> &Raft<S::Payload> {
        &self.raft
    }

    /// Raft, for appends and for an engine.
    pub fn raft_mut(&mut self) -> &mut LocalRaft<S::Payload> {
        &mut self.raft
    }

    /// Passes on a peer's request or response. `cluster_id` is the id that the sender has in its
    /// [identity](Self::identity). Raft's messages do not contain that id, so your transport sends
    /// it beside them.
    ///
    /// # Errors
    /// If the sender belongs to another cluster, which uses the same node ids, epochs and offsets
    /// for other records. The message is dropped, and a request gets no response.
    pub fn receive(
        &mut self,
        now: MonoTime,
        cluster_id: &str,
        message: RaftInput<S::Payload>,
    ) -> Result<(), ForeignMessage> {
        let own = &self.identity.cluster_id;
        if cluster_id != own {
            return Err(ForeignMessage { sender: cluster_id.to_owned(), own: own.clone() });
        }
        self.raft.0.handle(now, message);
        Ok(())
    }

    /// Passes on an input that no peer has sent, such as a tick, a shutdown or a failed connection.
    /// A peer's message belongs to [`receive`](Self::receive); here it makes the next
    /// [`poll`](Self::poll) fail.
    pub fn handle(&mut self, now: MonoTime, input: RaftInput<S::Payload>) {
        if matches!(input, RaftInput::Request { .. } | RaftInput::Response { result: Ok(_), .. }) {
            let mistake = "a peer's message was passed to StoredRaft::handle; pass it to \
                           StoredRaft::receive, which checks the sender's cluster";
            self.failure.get_or_insert_with(|| mistake.to_owned());
            return;
        }
        self.raft.0.handle(now, input);
    }

    /// Stops the node without a sync, and returns its storage.
    pub fn into_storage(self) -> S {
        self.storage
    }

    /// Returns Raft's next output. After each input, call this until it returns `None`.
    ///
    /// You execute [`RaftOutput::SendRequest`], and [`RaftOutput::SendResponse`] with the help of
    /// [`peer_response`](Self::peer_response). A [`RaftOutput::Disk`] is executed already. When the
    /// outputs run out, one sync makes all these operations durable.
    ///
    /// # Errors
    /// If the node must stop. All later calls fail too.
    pub fn poll(
        &mut self,
        now: MonoTime,
    ) -> Result<Option<RaftOutput<S::Payload>>, RaftStorageError> {
        self.stop_on_error(|node| {
            loop {
                if let Some(output) = node.raft.0.poll() {
                    node.execute(&output)?;
                    return Ok(Some(output));
                }

                if let Some(report) = node.reports.pop_front() {
                    node.raft.0.handle(now, report);
                } else if let Some(upto) = node.unreported_seq.take() {
                    node.sync()?;
                    node.raft.0.handle(now, RaftInput::Durable { upto });
                } else {
                    return Ok(None);
                }
            }
        })
    }

    /// Completes a [`RaftOutput::SendResponse`] with its records or its chunk of a snapshot.
    /// Returns `None` for DescribeQuorum and TransferLeader, whose responses go to clients as they
    /// are.
    ///
    /// # Errors
    /// As for [`poll`](Self::poll).
    pub fn peer_response(
        &mut self,
        to: RequestId,
        body: Response,
    ) -> Result<Option<PeerResponse<S::Payload>>, RaftStorageError> {
        self.stop_on_error(|node| {
            node.track_snapshot_transfer(&body);

            // Since Raft has decided, a later leader or a snapshot may have replaced the records.
            let mut batches = Vec::new();
            let mut wanted = None;
            if let Response::Fetch(fetch) = &body
                && let FetchResult::Records(range) = &fetch.body
                && fetch.leadership.epoch == node.raft.epoch()
                && range.start >= node.log_start
            {
                batches = node.read_for_follower(range.clone(), fetch.max_bytes.into())?;
                wanted = Some(range.clone());
            }

            let response = body.into_peer_response(|_| batches, |chunk| node.read_chunk(chunk));
            if let Some(wanted) = wanted
                && let Some(end) = response.as_ref().and_then(PeerResponse::records_end)
            {
                node.reports.push_back(RaftInput::RecordsSent { to, end });

                let has_caught_up = wanted.start >= node.snapshot.id.offset && end >= wanted.end;
                if !has_caught_up {
                    node.prolong_transfer(wanted.start);
                }
            }
            Ok(response)
        })
    }

    /// Returns what follows the records before `from`, which your state machine has applied, or
    /// `None` if nothing more is committed. A new state machine begins at offset 0.
    ///
    /// # Errors
    /// As for [`poll`](Self::poll), and if `from` lies within a batch.
    pub fn read_committed(
        &mut self,
        from: Offset,
    ) -> Result<Option<CommittedData<'_, S::Payload>>, RaftStorageError> {
        if Some(from) >= self.raft.high_watermark() {
            return Ok(None);
        }
        if from < self.log_start {
            let snapshot = &self.snapshot;
            return Ok(Some(CommittedData::Snapshot { id: snapshot.id, data: snapshot.data() }));
        }

        self.stop_on_error(|node| {
            let batch = node.read_batch_at(from)?.ok_or(RaftStorageError::MissingBatch(from))?;
            Ok(Some(CommittedData::Batch(batch)))
        })
    }

    /// Stores `data`, which is your state after the batch with the end and the epoch in `id`. Does
    /// nothing if the latest snapshot is as new.
    ///
    /// Only the batches before the previous snapshot are deleted, so that a follower which lags
    /// slightly needs no snapshot. While a follower catches up from an older snapshot, that
    /// snapshot and the records after it stay too, for at most ten minutes.
    ///
    /// # Errors
    /// As for [`poll`](Self::poll). An `id` that names no committed batch changes nothing.
    pub fn save_snapshot(
        &mut self,
        id: OffsetAndEpoch,
        data: &[u8],
    ) -> Result<(), RaftStorageError> {
        let previous = self.snapshot.id;
        if id.offset <= previous.offset {
            return Ok(());
        }

        // Raft knows the bounds only of recent batches. No log could follow a split batch.
        self.raft.validate_snapshot_id(id)?;
        if id.offset < self.raft.durable_end()
            && self.stop_on_error(|node| node.read_batch_at(id.offset))?.is_none()
        {
            return Err(RaftStorageError::MissingBatch(id.offset));
        }

        let now = self.raft.now;
        self.transfers.retain(|_, transfer| {
            now.since(transfer.used_at) < TRANSFER_IDLE_TIME
                && now.since(transfer.offered_at) < MAX_TRANSFER_TIME
        });
        let earliest = self.transfers.keys().next().copied().unwrap_or(previous);
        let log_start = earliest.offset;

        let (version, voters) = self.raft.version_and_voters_before(id.offset);
        let snapshot = Snapshot::new(id, version, voters, data);
        let size = snapshot.bytes.len() as u64;
        self.stop_on_error(|node| node.replace_snapshot(snapshot, log_start))?;

        self.reports.push_back(RaftInput::SnapshotAdded { id, size });
        self.reports.push_back(RaftInput::LogStartMoved { log_start, earliest });
        Ok(())
    }

    /// The end of the latest snapshot, or zero. It tells you when the next snapshot is due.
    pub fn snapshot_end(&self) -> Offset {
        self.snapshot.id.offset
    }

    /// After a failed write or sync, the kernel may drop the unwritten pages. A later sync that
    /// succeeds would prove nothing, so the first error is final.
    fn stop_on_error<T>(
        &mut self,
        action: impl FnOnce(&mut Self) -> Result<T, RaftStorageError>,
    ) -> Result<T, RaftStorageError> {
        if let Some(failure) = &self.failure {
            return Err(RaftStorageError::Stopped(failure.clone()));
        }
        action(self).inspect_err(|error| self.failure = Some(error.to_string()))
    }

    fn execute(&mut self, output: &RaftOutput<S::Payload>) -> Result<(), RaftStorageError> {
        match output {
            RaftOutput::Disk { seq, op } => {
                self.unreported_seq = Some(*seq);
                self.write(op)
            }
            RaftOutput::Fatal { reason } => Err(reason.clone().into()),
            &RaftOutput::TruncationRefused { to, committed } => {
                Err(RaftStorageError::TruncationRefused { to, committed })
            }
            _ => Ok(()),
        }
    }

    fn write(&mut self, op: &DiskOp<S::Payload>) -> Result<(), RaftStorageError> {
        match op {
            DiskOp::SaveElection(election) => {
                self.saved_epoch = election.epoch;
                let bytes = self.identity.encode_with(*election);
                self.change().save_election(&bytes).map_err(failed("save_election"))?;
            }

            DiskOp::Append(batches) => self.append(batches)?,
            DiskOp::AppendControl { base, epoch, records } => {
                let payload = S::Payload::from_chunk(Vec::new());
                self.append(&[RaftBatch::control(*base, *epoch, records.clone(), payload)])?;
            }
            DiskOp::Truncate { end } => self.change().truncate(*end).map_err(failed("truncate"))?,

            DiskOp::SnapshotChunk { position, payload, .. } => {
                self.partial_snapshot.truncate(*position as usize);
                self.partial_snapshot.extend_from_slice(payload.as_chunk());
            }
            DiskOp::DropSnapshot { .. } => self.partial_snapshot = Vec::new(),
            DiskOp::InstallSnapshot { id } => self.install_snapshot(*id)?,
        }
        Ok(())
    }

    fn append(&mut self, batches: &[RaftBatch<S::Payload>]) -> Result<(), RaftStorageError> {
        // After a crash, a log that is newer than the election state would look like a lost vote.
        if batches.last().is_some_and(|batch| batch.epoch > self.durable_epoch) {
            self.sync()?;
        }
        self.change().append(batches).map_err(failed("append"))
    }

    fn install_snapshot(&mut self, id: OffsetAndEpoch) -> Result<(), RaftStorageError> {
        let snapshot = match Snapshot::decode(mem::take(&mut self.partial_snapshot)) {
            Ok(snapshot) if snapshot.id == id => snapshot,
            Err(error @ RaftStorageError::NewerFormat { .. }) => return Err(error),
            _ => return Err(RaftStorageError::DamagedTransfer),
        };
        let voters = Some(snapshot.voters.clone());
        let version = snapshot.version;

        // The leader offers a snapshot only to a log that ends or diverges before it. So later
        // batches are uncommitted, and a restart must never find them beside this snapshot.
        self.change().truncate(id.offset).map_err(failed("truncate"))?;
        self.sync()?;
        self.replace_snapshot(snapshot, id.offset)?;
        self.transfers.clear();

        self.reports.push_back(RaftInput::SnapshotInstalled { id, voters, version });
        Ok(())
    }

    fn replace_snapshot(
        &mut self,
        snapshot: Snapshot,
        log_start: Offset,
    ) -> Result<(), RaftStorageError> {
        // Until the snapshot is durable, the log is the only copy of what this node has
        // acknowledged.
        self.change().save_snapshot(&snapshot.bytes).map_err(failed("save_snapshot"))?;
        self.sync()?;

        self.snapshot = Arc::new(snapshot);
        self.log_start = log_start;
        self.change().delete_before(log_start).map_err(failed("delete_before"))
    }

    /// The storage, for a call that the next sync must cover.
    fn change(&mut self) -> &mut S {
        self.has_unsynced_changes = true;
        &mut self.storage
    }

    fn sync(&mut self) -> Result<(), RaftStorageError> {
        if mem::take(&mut self.has_unsynced_changes) {
            self.storage.sync().map_err(failed("sync"))?;
            self.durable_epoch = self.saved_epoch;
        }
        Ok(())
    }

    /// The batch that begins at `base`, if the storage has it and it matches what Raft knows.
    fn read_batch_at(
        &mut self,
        base: Offset,
    ) -> Result<Option<RaftBatch<S::Payload>>, RaftStorageError> {
        let batch = self.storage.read_batch(base).map_err(failed("read_batch"))?;
        Ok(batch.filter(|batch| {
            batch.base == base
                && batch.has_valid_bounds()
                && self.raft.epoch_before(batch.end) == Some(batch.epoch)
        }))
    }

    fn read_for_follower(
        &mut self,
        mut range: Range<Offset>,
        max_bytes: u64,
    ) -> Result<Vec<SizedBatch<S::Payload>>, RaftStorageError> {
        let mut batches = Vec::new();
        let mut total_bytes = 0;
        while !range.is_empty() && total_bytes <= max_bytes {
            // A peer can ask for any offset, and must not be able to stop this node. If the storage
            // has lost the batch, this node has to stop, or the follower would never catch up.
            let Some(batch) = self.read_batch_at(range.start)? else {
                self.check_log_before(range.start + 1)?;
                break;
            };

            let overhead = BATCH_HEADER_BYTES + CONTROL_RECORD_BYTES * batch.control_records.len();
            let bytes = batch.payload.message_bytes().saturating_add(overhead) as u64;
            total_bytes = bytes.saturating_add(total_bytes);
            range.start = batch.end;
            batches.push((bytes, batch));
        }
        Ok(batches)
    }

    fn check_log_before(&mut self, end: Offset) -> Result<(), RaftStorageError> {
        let mut next = self.log_start;
        while next < end {
            next = self.read_batch_at(next)?.ok_or(RaftStorageError::MissingBatch(next))?.end;
        }
        Ok(())
    }

    fn track_snapshot_transfer(&mut self, response: &Response) {
        let id = match response {
            Response::FetchSnapshot(chunk) => chunk.id,
            Response::Fetch(FetchResponse { body: FetchResult::Snapshot(id), .. }) => *id,
            _ => return,
        };

        if id.offset == self.snapshot.id.offset {
            let transfer = Transfer {
                snapshot: self.snapshot.clone(),
                offered_at: self.raft.now,
                used_at: self.raft.now,
                log_end: self.raft.log_end(),
            };
            self.transfers.insert(self.snapshot.id, transfer);
        } else {
            self.prolong_transfer(id.offset);
        }
    }

    /// Prolongs the transfer of the follower that needs the offset `needed`, if it has one.
    fn prolong_transfer(&mut self, needed: Offset) {
        // Right after each snapshot, even a healthy follower may fetch from before it. If that
        // prolonged a transfer, frequent snapshots would delete nothing for `MAX_TRANSFER_TIME`.
        let mut transfers = self.transfers.iter_mut();
        if let Some((_, transfer)) =
            transfers.rfind(|(id, transfer)| (id.offset..=transfer.log_end).contains(&needed))
        {
            transfer.used_at = self.raft.now;
            transfer.log_end = self.raft.log_end();
        }
    }

    fn read_chunk(&self, response: &FetchSnapshotResponse) -> (u64, S::Payload) {
        let snapshot = self.transfers.get(&response.id).map(|transfer| &transfer.snapshot);
        let rest = snapshot.and_then(|snapshot| snapshot.bytes.get(response.position as usize..));
        let rest = rest.unwrap_or_default();

        let chunk = &rest[..rest.len().min(response.max_bytes as usize)];
        (chunk.len() as u64, S::Payload::from_chunk(chunk.to_vec()))
    }
}

/// A batch with the number of bytes that it takes in a message.
type SizedBatch<P> = (u64, RaftBatch<P>);

/// Formats the only voter of a new cluster, whose log begins with the state `data` at `start`.
fn create_cluster<S: RaftStorage>(
    storage: &mut S,
    cluster_id: String,
    config: &Config,
    start: OffsetAndEpoch,
    data: &[u8],
    rng: &mut Rng,
) -> Result<StorageIdentity, RaftStorageError> {
    check_can_vote(config)?;
    let identity = StorageIdentity::draw(cluster_id, config.local.id, rng);

    let voters = VoterSet::from_iter([identity.to_voter(config)]);
    format(storage, &identity, &Snapshot::new(start, KRaftVersion::DYNAMIC, &voters, data))?;
    Ok(identity)
}

/// The other nodes learn a voter's address from the voter set, so they could not follow a leader
/// that has none.
fn check_can_vote(config: &Config) -> Result<(), RaftStorageError> {
    if !config.is_controller || config.endpoints.is_empty() {
        return Err(RaftStorageError::CannotVote(config.local.id));
    }
    Ok(())
}

fn format<S: RaftStorage>(
    storage: &mut S,
    identity: &StorageIdentity,
    snapshot: &Snapshot,
) -> Result<(), RaftStorageError> {
    match read_identity(storage) {
        Err(RaftStorageError::NotFormatted) => {}
        Err(error) => return Err(error),
        Ok((stored, _)) => return Err(RaftStorageError::AlreadyFormatted(Box::new(stored))),
    }

    storage.save_snapshot(&snapshot.bytes).map_err(failed("save_snapshot"))?;
    storage.sync().map_err(failed("sync"))?;

    // The identity becomes durable last, so that a storage which opens has its initial voters.
    let election = ElectionState { epoch: snapshot.id.epoch, ..ElectionState::default() };
    storage.save_election(&identity.encode_with(election)).map_err(failed("save_election"))?;
    storage.sync().map_err(failed("sync"))
}

pub(super) fn read_snapshot<S: RaftStorage>(storage: &mut S) -> Result<Snapshot, RaftStorageError> {
    let bytes = storage.read_snapshot().map_err(failed("read_snapshot"))?;
    Snapshot::decode(bytes.ok_or(RaftStorageError::Damaged { part: SNAPSHOT })?)
}

pub(super) fn read_identity<S: RaftStorage>(
    storage: &mut S,
) -> Result<(StorageIdentity, ElectionState), RaftStorageError> {
    match storage.read_election().map_err(failed("read_election"))? {
        Some(bytes) => StorageIdentity::decode(&bytes),
        None if has_records(storage)? => Err(RaftStorageError::Damaged { part: ELECTION_STATE }),
        None => Err(RaftStorageError::NotFormatted),
    }
}

/// Raft's own texts for the election state are about Kafka's file, and advise to restore that file.
fn start_error(error: PersistentStateError) -> RaftStorageError {
    match error {
        PersistentStateError::VoteLost { .. } | PersistentStateError::ImpossibleEpoch { .. } => {
            RaftStorageError::Damaged { part: ELECTION_STATE }
        }
        other => RaftStorageError::Inconsistent(other),
    }
}

/// Whether the log or the snapshot has records. An interrupted formatting leaves only an empty
/// snapshot.
fn has_records<S: RaftStorage>(storage: &mut S) -> Result<bool, RaftStorageError> {
    if let Some(bytes) = storage.read_snapshot().map_err(failed("read_snapshot"))?
        && Snapshot::decode(bytes)?.id.offset > Offset::ZERO
    {
        return Ok(true);
    }
    Ok(storage.read_batch(Offset::ZERO).map_err(failed("read_batch"))?.is_some())
}

/// Reads the log from the end of the snapshot on, with one payload in memory at a time.
pub(super) fn summarize_log<S: RaftStorage>(
    storage: &mut S,
    snapshot: &Snapshot,
) -> Result<LogSummary, RaftStorageError> {
    let mut batches = Vec::new();
    let mut next = snapshot.id.offset;
    while let Some(batch) = storage.read_batch(next).map_err(failed("read_batch"))? {
        if batch.base != next || !batch.has_valid_bounds() {
            return Err(RaftStorageError::MissingBatch(next));
        }
        next = batch.end;
        batches.push(batch.with_payload(()));
    }

    let Snapshot { id, version, voters, bytes, .. } = snapshot;
    LogSummary::after_snapshot(*id, bytes.len() as u64, Some(voters.clone()), *version, &batches)
        .map_err(RaftStorageError::Inconsistent)
}

impl<S: RaftStorage> fmt::Debug for StoredRaft<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredRaft")
            .field("id", &self.raft.id())
            .field("failure", &self.failure)
            .finish_non_exhaustive()
    }
}
