//! Turns Raft's disk operations, its reads and a restart into calls of a [`RaftStorage`].
//!
//! A restart ignores the batches before the end of the snapshot. So saving a snapshot is the one
//! step that replaces the log, and no interrupted installation needs a repair.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use quorate_types::{Epoch, KRaftVersion, MonoTime, Offset, OffsetAndEpoch, Rng, VoterSet};

use super::snapshot::Snapshot;
use super::{RaftPayload, RaftStorage, RaftStorageError, failed};
use crate::rpc::{FetchResult, FetchSnapshotResponse, PeerResponse, Response};
use crate::{
    Config, DiskOp, DiskSeq, LogSummary, PersistentState, Raft, RaftBatch, RaftInput, RaftOutput,
    RequestId,
};

/// Estimates of what a batch takes in a message besides its payload.
const BATCH_HEADER_BYTES: usize = 128;
const CONTROL_RECORD_BYTES: usize = 1024;

/// A follower that has been silent for this long no longer holds back the deletion of records.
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
/// use quorate_types::{MonoTime, NodeId, ReplicaKey, Rng, VoterSet};
///
/// let now = MonoTime::ZERO;
/// let config = Config::new(ReplicaKey::new(NodeId(1), None));
/// let storage = MemoryRaftStorage::default();
/// let voters = Some(VoterSet::of_ids([1]));
/// let mut node = StoredRaft::open(config, storage, voters, Rng::new(1), now)?;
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
    raft: Raft<S::Payload>,
    storage: S,
    snapshot: Option<Arc<Snapshot>>,
    transfers: BTreeMap<OffsetAndEpoch, Transfer>,
    /// The chunks of the leader's snapshot. After a crash, Raft fetches them again.
    partial_snapshot: Vec<u8>,
    /// Raft learns of a new start only after its pending outputs.
    log_start: Offset,
    /// The epoch in the election state that was saved last, and in the one that is durable.
    saved_epoch: Option<Epoch>,
    durable_epoch: Option<Epoch>,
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
    /// Stores the initial voters of a quorum whose voters can change (KIP-853). Each of these
    /// voters needs this once, when you create the cluster. A later node can use bootstrap servers
    /// instead. Never name a replaced disk as an initial voter, or it would start a second cluster.
    ///
    /// # Errors
    /// If the storage is not empty, or fails.
    pub fn format(storage: &mut S, voters: &VoterSet) -> Result<(), RaftStorageError> {
        if storage.read_election().map_err(failed("read_election"))?.is_some()
            || storage.read_snapshot().map_err(failed("read_snapshot"))?.is_some()
            || storage.read_batch(Offset::ZERO).map_err(failed("read_batch"))?.is_some()
        {
            return Err(RaftStorageError::NotEmpty);
        }

        let snapshot = Snapshot::new(OffsetAndEpoch::default(), KRaftVersion::DYNAMIC, voters, &[]);
        storage.save_snapshot(&snapshot.bytes).map_err(failed("save_snapshot"))?;
        storage.sync().map_err(failed("sync"))
    }

    /// Starts or restarts a node. Pass `static_voters` only if the voters never change. See
    /// [`Raft::new`] for the other arguments, and call [`poll`](Self::poll) next.
    ///
    /// # Errors
    /// If the storage fails, or its content is damaged.
    pub fn open(
        config: Config,
        mut storage: S,
        static_voters: Option<VoterSet>,
        rng: Rng,
        now: MonoTime,
    ) -> Result<StoredRaft<S>, RaftStorageError> {
        // Raft treats what it finds as durable, but the last process may have died before its sync.
        storage.sync().map_err(failed("sync"))?;
        let election = storage.read_election().map_err(failed("read_election"))?;
        let snapshot = match storage.read_snapshot().map_err(failed("read_snapshot"))? {
            Some(bytes) => Some(Snapshot::decode(bytes).ok_or(RaftStorageError::DamagedSnapshot)?),
            None => None,
        };

        let log = summarize_log(&mut storage, snapshot.as_ref())?;
        let log_start = log.start;
        let raft = Raft::new(config, PersistentState { election, log, static_voters }, rng, now)?;
        storage.delete_before(log_start).map_err(failed("delete_before"))?;

        let epoch = election.map(|election| election.epoch);
        Ok(StoredRaft {
            raft,
            storage,
            snapshot: snapshot.map(Arc::new),
            transfers: BTreeMap::new(),
            partial_snapshot: Vec::new(),
            log_start,
            saved_epoch: epoch,
            durable_epoch: epoch,
            has_unsynced_changes: false,
            unreported_seq: None,
            reports: VecDeque::new(),
            failure: None,
        })
    }

    /// The state of Raft.
    pub fn raft(&self) -> &Raft<S::Payload> {
        &self.raft
    }

    /// Raft, for appends, ticks and the inputs from the network. Take its outputs only through
    /// [`poll`](Self::poll).
    pub fn raft_mut(&mut self) -> &mut Raft<S::Payload> {
        &mut self.raft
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
                if let Some(output) = node.raft.poll() {
                    node.execute(&output)?;
                    return Ok(Some(output));
                }

                if let Some(report) = node.reports.pop_front() {
                    node.raft.handle(now, report);
                } else if let Some(upto) = node.unreported_seq.take() {
                    node.sync()?;
                    node.raft.handle(now, RaftInput::Durable { upto });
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
            node.track_transfers(&body);

            // Since Raft has decided, a later leader or a snapshot may have replaced the records.
            let mut batches = Vec::new();
            if let Response::Fetch(fetch) = &body
                && let FetchResult::Records(range) = &fetch.body
                && fetch.leadership.epoch == node.raft.epoch()
                && range.start >= node.log_start
            {
                batches = node.read_for_follower(range.clone(), fetch.max_bytes.into())?;
            }

            let response = body.into_peer_response(|_| batches, |chunk| node.read_chunk(chunk));
            if let Some(end) = response.as_ref().and_then(PeerResponse::records_end) {
                node.reports.push_back(RaftInput::RecordsSent { to, end });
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
            let snapshot = self.snapshot.as_ref().ok_or(RaftStorageError::MissingBatch(from))?;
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
        let previous = self.snapshot.as_ref().map(|snapshot| snapshot.id).unwrap_or_default();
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
        self.snapshot.as_ref().map_or(Offset::ZERO, |snapshot| snapshot.id.offset)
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
                self.saved_epoch = Some(election.epoch);
                self.change().save_election(*election).map_err(failed("save_election"))?;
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
        if batches.last().map(|batch| batch.epoch) > self.durable_epoch {
            self.sync()?;
        }
        self.change().append(batches).map_err(failed("append"))
    }

    fn install_snapshot(&mut self, id: OffsetAndEpoch) -> Result<(), RaftStorageError> {
        let snapshot = Snapshot::decode(mem::take(&mut self.partial_snapshot))
            .filter(|snapshot| snapshot.id == id)
            .ok_or(RaftStorageError::DamagedTransfer)?;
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

        self.snapshot = Some(Arc::new(snapshot));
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

    fn track_transfers(&mut self, response: &Response) {
        let now = self.raft.now;
        let Some(latest) = &self.snapshot else { return };
        let needed = match response {
            Response::FetchSnapshot(chunk) => chunk.id.offset,
            Response::Fetch(fetch) => match &fetch.body {
                FetchResult::Snapshot(id) => id.offset,
                FetchResult::Records(range) if range.start < latest.id.offset => range.start,
                _ => return,
            },
            _ => return,
        };

        if needed == latest.id.offset {
            let transfer = Transfer { snapshot: latest.clone(), offered_at: now, used_at: now };
            self.transfers.insert(latest.id, transfer);
        } else if let Some((_, transfer)) =
            self.transfers.iter_mut().rfind(|(id, _)| id.offset <= needed)
        {
            transfer.used_at = now;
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

/// Reads the log from the end of the snapshot on, with one payload in memory at a time.
fn summarize_log<S: RaftStorage>(
    storage: &mut S,
    snapshot: Option<&Snapshot>,
) -> Result<LogSummary, RaftStorageError> {
    let mut batches = Vec::new();
    let mut next = snapshot.map_or(Offset::ZERO, |snapshot| snapshot.id.offset);
    while let Some(batch) = storage.read_batch(next).map_err(failed("read_batch"))? {
        if batch.base != next || !batch.has_valid_bounds() {
            return Err(RaftStorageError::MissingBatch(next));
        }
        next = batch.end;
        batches.push(batch.with_payload(()));
    }

    let Some(Snapshot { id, version, voters, bytes, .. }) = snapshot else {
        return Ok(LogSummary::of_batches(&batches)?);
    };
    Ok(LogSummary::after_snapshot(
        *id,
        bytes.len() as u64,
        Some(voters.clone()),
        *version,
        &batches,
    )?)
}

impl<S: RaftStorage> fmt::Debug for StoredRaft<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredRaft")
            .field("id", &self.raft.id())
            .field("failure", &self.failure)
            .finish_non_exhaustive()
    }
}
