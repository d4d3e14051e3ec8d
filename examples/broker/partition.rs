//! One replica of a partition: its log, and what it does as the leader or as a follower.
//!
//! The library decides the role, and keeps the ISR and the high watermark of a leader in a
//! [`SharedIsr`]. The leader only reports two things to it: its appends, and its followers'
//! fetches.

use std::io;

use bytes::Bytes;
use quorate::broker::replicas::{
    AssignedReplica, FollowedLeader, ReplicaDirectory, ReplicaRole, SharedIsr,
};
use quorate::metadata::PartitionId;
use quorate::protocol::batch::{UserBatch, UserBatchHeader};
use quorate::protocol::messages::fetch::{EpochEndOffset, FetchPartition, PartitionData};
use quorate::protocol::messages::list_offsets::ListOffsetsPartitionResponse;
use quorate::types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use super::compression::decompress;
use super::log::PartitionLog;

/// How much a follower requests of each partition.
const FETCH_BYTES_MAX: i32 = 1 << 20;

/// A replica on this broker.
#[derive(Debug)]
pub struct PartitionReplica {
    id: PartitionId,
    log: PartitionLog,
    directory: ReplicaDirectory,
    /// The topic and the partition's number, for log lines.
    name: String,
    role: ReplicaRole,
    leader_epoch: LeaderEpoch,
    /// The high watermark while this replica does not lead. It is 0 after a restart.
    high_watermark: Offset,
    /// The leader's error for the last fetch, so that it is logged only once.
    fetch_error: ErrorCode,
}

/// A batch in the leader's log. It is committed when the high watermark of `isr` reaches its end.
#[derive(Debug)]
pub struct AppendedBatch {
    /// The header in the log, with the offsets.
    pub header: UserBatchHeader,
    /// The ISR in the leader epoch of the request.
    pub isr: SharedIsr,
}

/// The sender of a Fetch.
#[derive(Debug, Clone, Copy)]
pub enum FetchSender {
    /// It reads up to the high watermark.
    Consumer,
    /// It reads up to the end of the log.
    Follower {
        /// Its broker.
        id: NodeId,
        /// The epoch of its broker.
        broker_epoch: BrokerEpoch,
        /// When the request arrived. `None` if it has waited and is read again: it is then no
        /// news about the follower, which may have crashed meanwhile.
        received_at: Option<MonoTime>,
    },
}

impl PartitionReplica {
    /// A replica without a role.
    pub fn new(
        id: PartitionId,
        log: PartitionLog,
        directory: ReplicaDirectory,
    ) -> PartitionReplica {
        PartitionReplica {
            id,
            log,
            directory,
            name: String::new(),
            role: ReplicaRole::Idle,
            leader_epoch: LeaderEpoch(-1),
            high_watermark: Offset::ZERO,
            fetch_error: ErrorCode::None,
        }
    }

    /// Takes the role that the library has assigned.
    pub fn assign(&mut self, assigned: &AssignedReplica) {
        self.name = format!("{}-{}", assigned.topic_name, assigned.partition.index);
        self.high_watermark = self.high_watermark();
        self.role = assigned.role.clone();
        self.leader_epoch = assigned.leader_epoch;
        if let ReplicaRole::Leader(isr) = &self.role {
            isr.start(self.log.end(), self.high_watermark);
        }
    }

    /// The directory of the log.
    pub fn directory(&self) -> &ReplicaDirectory {
        &self.directory
    }

    /// Stops all appends and makes the log durable.
    pub fn close(&mut self) -> io::Result<()> {
        self.high_watermark = self.high_watermark();
        self.role = ReplicaRole::Idle;
        self.log.sync()
    }

    /// Stops all appends and deletes the log.
    pub fn delete(&mut self) -> io::Result<()> {
        self.role = ReplicaRole::Idle;
        self.log.delete()
    }

    /// All batches and the high watermark, in any role.
    pub fn read_all(&self) -> io::Result<(Bytes, Offset)> {
        let batches = self.log.read(Offset::ZERO, self.log.end(), usize::MAX, true)?;
        Ok((batches, self.high_watermark()))
    }

    fn high_watermark(&self) -> Offset {
        match &self.role {
            ReplicaRole::Leader(isr) => isr.high_watermark(),
            _ => self.high_watermark,
        }
    }

    /// Gives up this replica if its records are damaged, and the directory after any other I/O
    /// error. The controller then elects other leaders.
    fn fail(&self, error: io::Error) -> ErrorCode {
        // Too many open files (ENFILE, EMFILE) are no fault of the disk, and nothing was written.
        if matches!(error.raw_os_error(), Some(23 | 24)) {
            tracing::warn!("{}: {error}; raise the limit with `ulimit -n`", self.name);
        } else if error.kind() == io::ErrorKind::InvalidData {
            self.directory.fail_replica(self.id, error);
        } else {
            self.directory.fail(format_args!("{}: {error}", self.name));
        }
        ErrorCode::KafkaStorageError
    }
}

// As the leader.
impl PartitionReplica {
    /// The ISR, if this replica leads in the requested epoch. -1 accepts any epoch.
    pub fn leader_isr(&self, requested_epoch: i32) -> Result<SharedIsr, ErrorCode> {
        if self.directory.has_failed() {
            return Err(ErrorCode::KafkaStorageError);
        }
        let ReplicaRole::Leader(isr) = &self.role else {
            return Err(ErrorCode::NotLeaderOrFollower);
        };
        isr.check_leader_epoch((requested_epoch >= 0).then_some(LeaderEpoch(requested_epoch)))?;
        Ok(isr.clone())
    }

    /// Appends a validated batch, unless it is in the log already. `Producers::check_sequence`
    /// explains `may_overtake`.
    pub fn produce(
        &mut self,
        batch: &UserBatch,
        is_acks_all: bool,
        may_overtake: bool,
    ) -> Result<AppendedBatch, ErrorCode> {
        let isr = self.leader_isr(-1)?;
        isr.check_append(is_acks_all)?;

        // The original of a duplicate may not be committed yet. So its response must wait for the
        // high watermark too, or a record that only this replica has would be acknowledged.
        if let Some(header) = self.log.producers().find_duplicate(batch.header()) {
            return Ok(AppendedBatch { header, isr });
        }
        self.log.producers().check_sequence(batch.header(), may_overtake)?;

        let batch = batch.with_position(self.log.end(), self.leader_epoch);
        self.log.append(&batch).map_err(|error| self.fail(error))?;
        isr.on_append(self.log.end());
        Ok(AppendedBatch { header: *batch.header(), isr })
    }

    /// Handles one partition of a Fetch. `PartitionLog::read` explains the limits.
    pub fn fetch(
        &self,
        sender: FetchSender,
        request: &FetchPartition,
        max_bytes: usize,
        needs_one_batch: bool,
    ) -> Result<PartitionData, ErrorCode> {
        let isr = self.leader_isr(request.current_leader_epoch)?;
        let offset = Offset(request.fetch_offset);

        // A follower whose last epoch is not in our log, or ends earlier here, has records that we
        // do not have. Its offset says nothing about our records, so the ISR must not hear of it.
        if request.last_fetched_epoch >= 0 {
            let (epoch, end) = self.log.end_of_epoch(LeaderEpoch(request.last_fetched_epoch));
            if epoch.0 < request.last_fetched_epoch || end < offset {
                let diverging_epoch =
                    EpochEndOffset { epoch: epoch.0, end_offset: end.0, ..Default::default() };
                return Ok(PartitionData { diverging_epoch, ..empty_response(&isr) });
            }
        }
        if offset < Offset::ZERO || offset > self.log.end() {
            return Err(ErrorCode::OffsetOutOfRange);
        }

        if let FetchSender::Follower { id, broker_epoch, received_at: Some(now) } = sender {
            let leader_epoch = LeaderEpoch(request.current_leader_epoch);
            isr.on_follower_fetch(now, id, broker_epoch, leader_epoch, offset)?;
        }

        // Records above the high watermark can be lost with this broker, so consumers do not see
        // them.
        let response = empty_response(&isr);
        let end = match sender {
            FetchSender::Consumer => Offset(response.high_watermark),
            FetchSender::Follower { .. } => self.log.end(),
        };
        let records = self.log.read(offset, end, max_bytes, needs_one_batch);
        Ok(PartitionData { records: Some(records.map_err(|error| self.fail(error))?), ..response })
    }

    /// Handles one partition of ListOffsets. The default response says that there is no such
    /// record.
    pub fn list_offset(
        &self,
        requested_epoch: i32,
        timestamp: i64,
        version: i16,
        is_follower: bool,
    ) -> Result<ListOffsetsPartitionResponse, ErrorCode> {
        const LATEST: i64 = -1;
        const EARLIEST: i64 = -2;
        const MAX_TIMESTAMP: i64 = -3;
        const EARLIEST_LOCAL: i64 = -4;
        const LATEST_TIERED: i64 = -5;
        const EARLIEST_PENDING_UPLOAD: i64 = -6;

        let isr = self.leader_isr(requested_epoch)?;
        let end = if is_follower { self.log.end() } else { isr.high_watermark() };
        let first_epoch = self.log.first_epoch().unwrap_or(self.leader_epoch);

        let time = match (timestamp, version) {
            (EARLIEST, _) | (EARLIEST_LOCAL, 8..) => return Ok(listed(Offset::ZERO, first_epoch)),
            // The previous leader may have reported a higher offset (KIP-207).
            _ if end < isr.epoch_start() => return Err(ErrorCode::OffsetNotAvailable),
            (LATEST, _) => return Ok(listed(end, self.leader_epoch)),
            (0.., _) => Some(WallTime(timestamp)),
            (MAX_TIMESTAMP, 7..) => self.log.max_timestamp(),
            (LATEST_TIERED, 9..) | (EARLIEST_PENDING_UPLOAD, 11..) => None,
            _ => return Err(ErrorCode::UnsupportedVersion),
        };

        let found = time.map_or(Ok(None), |time| self.find_time(time));
        let found = found.map_err(|error| self.fail(error))?;
        Ok(found.filter(|found| found.offset < end.0).unwrap_or_default())
    }

    /// The first record at `time` or later.
    fn find_time(&self, time: WallTime) -> io::Result<Option<ListOffsetsPartitionResponse>> {
        let Some(batch) = self.log.find_time(time)? else {
            return Ok(None);
        };
        let header = batch.header();
        let record = decompress(&batch).ok().and_then(|payload| {
            batch.scan_records(payload).flatten().find(|record| record.timestamp >= time)
        });

        // A stock leader may have compacted the record away. A consumer that starts at the batch
        // misses nothing.
        let (offset, WallTime(timestamp)) = match record {
            Some(record) => (record.offset, record.timestamp),
            None => (header.base_offset, header.max_timestamp),
        };
        Ok(Some(ListOffsetsPartitionResponse { timestamp, ..listed(offset, header.leader_epoch) }))
    }

    /// Handles one partition of OffsetForLeaderEpoch, with which consumers detect truncations
    /// (KIP-320). Returns -1 for an unknown epoch.
    pub fn end_of_epoch(
        &self,
        requested_epoch: i32,
        epoch: LeaderEpoch,
    ) -> Result<(LeaderEpoch, Offset), ErrorCode> {
        self.leader_isr(requested_epoch)?;
        if epoch.0 < 0 || epoch > self.leader_epoch {
            return Ok((LeaderEpoch(-1), Offset(-1)));
        }
        if epoch == self.leader_epoch {
            return Ok((epoch, self.log.end()));
        }
        Ok(self.log.end_of_epoch(epoch))
    }
}

/// With the epoch, a consumer notices if its position is truncated later (KIP-320).
fn listed(offset: Offset, epoch: LeaderEpoch) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse { offset: offset.0, leader_epoch: epoch.0, ..Default::default() }
}

/// A response without records.
fn empty_response(isr: &SharedIsr) -> PartitionData {
    // Without transactions all committed records are stable, and without retention the log starts
    // at 0.
    let Offset(high_watermark) = isr.high_watermark();
    PartitionData {
        high_watermark,
        last_stable_offset: high_watermark,
        log_start_offset: 0,
        records: Some(Bytes::new()),
        ..Default::default()
    }
}

// As a follower.
impl PartitionReplica {
    /// The leader to fetch from.
    pub fn followed_leader(&self) -> Option<&FollowedLeader> {
        match &self.role {
            ReplicaRole::Follower(leader) if !self.directory.has_failed() => Some(leader),
            _ => None,
        }
    }

    /// The request for the next records. It also acknowledges all earlier ones.
    pub fn fetch_request(&self, index: i32) -> FetchPartition {
        FetchPartition {
            partition: index,
            current_leader_epoch: self.leader_epoch.0,
            fetch_offset: self.log.end().0,
            last_fetched_epoch: self.log.last_epoch().map_or(-1, |epoch| epoch.0),
            log_start_offset: 0,
            partition_max_bytes: FETCH_BYTES_MAX,
            ..Default::default()
        }
    }

    /// Appends the leader's records, or removes those that the leader does not have.
    pub fn handle_fetch_response(
        &mut self,
        leader: NodeId,
        request: &FetchPartition,
        response: &PartitionData,
    ) {
        // The role, the epoch or the log may have changed while the request was in flight.
        let is_following = self.followed_leader().is_some_and(|followed| followed.id == leader);
        if !is_following || *request != self.fetch_request(request.partition) {
            return;
        }

        let result = if !response.error_code.is_none() {
            Err(response.error_code)
        } else if response.diverging_epoch.end_offset >= 0 {
            self.truncate(&response.diverging_epoch)
        } else {
            self.append_fetched(response)
        };

        let error = result.err().unwrap_or(ErrorCode::None);
        if error != self.fetch_error && !error.is_none() {
            tracing::info!("{}: cannot fetch from broker {leader}: {error}", self.name);
        }
        self.fetch_error = error;
    }

    /// Both logs agree at most up to the earlier of their ends of the epoch. If they differ before
    /// that, the next fetch shows it (KIP-279).
    fn truncate(&mut self, leaders: &EpochEndOffset) -> Result<(), ErrorCode> {
        let (_, our_end) = self.log.end_of_epoch(LeaderEpoch(leaders.epoch));
        let end = our_end.min(Offset(leaders.end_offset));
        tracing::info!("{}: truncating from offset {} to {end}", self.name, self.log.end());

        self.log.truncate(end).map_err(|error| self.fail(error))?;
        self.high_watermark = self.high_watermark.min(self.log.end());
        Ok(())
    }

    fn append_fetched(&mut self, response: &PartitionData) -> Result<(), ErrorCode> {
        for batch in UserBatch::split(response.records.clone().unwrap_or_default()) {
            let batch = batch.map_err(|_| ErrorCode::CorruptMessage)?;
            if !self.log.can_append(batch.header()) {
                return Err(ErrorCode::CorruptMessage);
            }
            self.log.append(&batch).map_err(|error| self.fail(error))?;
        }

        self.high_watermark = Offset(response.high_watermark).clamp(Offset::ZERO, self.log.end());
        Ok(())
    }
}
