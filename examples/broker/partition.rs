//! One replica of a partition, in the terms of Kafka's requests.
//!
//! The library's [`PartitionReplica`] makes the decisions of replication. This file translates its
//! messages to and from Fetch, and adds what producers and consumers need.

use std::io;

use bytes::Bytes;
use quorate::broker::replicas::{
    EpochEnd, FetchedData, PartitionReplica, ReplicaFetchRequest, ReplicaLog, SharedIsr,
};
use quorate::metadata::PartitionId;
use quorate::protocol::batch::{UserBatch, UserBatchHeader};
use quorate::protocol::messages::fetch::{EpochEndOffset, FetchPartition, PartitionData};
use quorate::protocol::messages::list_offsets::ListOffsetsPartitionResponse;
use quorate::types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use super::compression::decompress;
use super::log::{PartitionLog, log_entry};

/// How much a follower requests of each partition.
const MAX_FETCH_BYTES: i32 = 1 << 20;

/// A replica on this broker.
#[derive(Debug)]
pub struct KafkaReplica {
    /// The log and its role.
    pub replica: PartitionReplica<PartitionLog>,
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
    /// A consumer, which reads up to the high watermark.
    Consumer,
    /// A follower, which reads up to the end of the log.
    Follower {
        /// The follower's broker id.
        id: NodeId,
        /// The follower's broker epoch.
        broker_epoch: BrokerEpoch,
        /// When the request arrived, or `None` when it is handled again after waiting. An old
        /// request must not count as progress, because the follower may have crashed meanwhile.
        received_at: Option<MonoTime>,
    },
}

impl KafkaReplica {
    /// The ISR, if this replica leads in the requested epoch. -1 accepts any epoch.
    pub fn leader_isr(&self, requested_epoch: i32) -> Result<SharedIsr, ErrorCode> {
        self.replica.leader_isr(epoch_from_wire(requested_epoch))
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
        if let Some(header) = self.replica.log().producers().find_duplicate(batch.header()) {
            return Ok(AppendedBatch { header, isr });
        }
        self.replica.log().producers().check_sequence(batch.header(), may_overtake)?;

        let mut header = *batch.header();
        let count = (header.end_offset().0 - header.base_offset.0) as i32;
        let appended = self.replica.append_batch(count, is_acks_all, |offset, epoch| {
            let batch = batch.with_position(offset, epoch);
            header = *batch.header();
            batch.bytes().clone()
        })?;
        Ok(AppendedBatch { header, isr: appended.isr })
    }

    /// Handles one partition of a Fetch. `PartitionLog::read_batches` explains the limits.
    pub fn fetch(
        &mut self,
        id: PartitionId,
        sender: FetchSender,
        request: &FetchPartition,
        max_bytes: usize,
        needs_one_batch: bool,
    ) -> Result<PartitionData, ErrorCode> {
        let isr = self.leader_isr(request.current_leader_epoch)?;
        let offset = Offset(request.fetch_offset);

        if let Some(EpochEnd { epoch, end }) = self.check_position(id, sender, request)? {
            let diverging_epoch =
                EpochEndOffset { epoch: epoch.0, end_offset: end.0, ..Default::default() };
            return Ok(PartitionData { diverging_epoch, ..empty_response(&isr) });
        }
        if offset < Offset::ZERO || offset > self.replica.log().end() {
            return Err(ErrorCode::OffsetOutOfRange);
        }

        // Records above the high watermark can be lost with this broker, so consumers do not see
        // them.
        let response = empty_response(&isr);
        let end = match sender {
            FetchSender::Consumer => Offset(response.high_watermark),
            FetchSender::Follower { .. } => self.replica.log().end(),
        };
        let records = self.replica.log().read_batches(offset, end, max_bytes, needs_one_batch);
        let records = records.map_err(|error| self.replica.on_log_error(error))?;
        Ok(PartitionData { records: Some(records), ..response })
    }

    /// Returns where the sender has diverged from our log, if it has. A follower's new request also
    /// acknowledges records.
    fn check_position(
        &mut self,
        id: PartitionId,
        sender: FetchSender,
        wanted: &FetchPartition,
    ) -> Result<Option<EpochEnd>, ErrorCode> {
        let FetchSender::Follower { id: follower, broker_epoch, received_at: Some(now) } = sender
        else {
            let offset = Offset(wanted.fetch_offset);
            let last_epoch = epoch_from_wire(wanted.last_fetched_epoch);
            return Ok(last_epoch.and_then(|epoch| self.replica.find_divergence(offset, epoch)));
        };

        // A limit of 0 keeps the library from reading entries. `fetch` reads the file itself.
        let request = request_from_wire(id, follower, broker_epoch, wanted);
        match self.replica.handle_fetch(now, request, 0).result? {
            FetchedData::Entries { .. } => Ok(None),
            FetchedData::Diverged { epoch_end, .. } => Ok(Some(epoch_end)),
            FetchedData::Trimmed { .. } => Err(ErrorCode::OffsetOutOfRange),
        }
    }

    /// Handles one partition of ListOffsets. The default response says that there is no such
    /// record.
    pub fn list_offset(
        &mut self,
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
        let end = if is_follower { self.replica.log().end() } else { isr.high_watermark() };
        let first_epoch = self.replica.log().first_epoch().unwrap_or(isr.leader_epoch());

        let time = match (timestamp, version) {
            (EARLIEST, _) | (EARLIEST_LOCAL, 8..) => return Ok(listed(Offset::ZERO, first_epoch)),
            // Until the high watermark reaches this epoch, the previous leader may have reported a
            // higher offset. Clients must not see offsets go backwards (KIP-207).
            _ if end < isr.epoch_start() => return Err(ErrorCode::OffsetNotAvailable),
            (LATEST, _) => return Ok(listed(end, isr.leader_epoch())),
            (0.., _) => Some(WallTime(timestamp)),
            (MAX_TIMESTAMP, 7..) => self.replica.log().max_timestamp(),
            (LATEST_TIERED, 9..) | (EARLIEST_PENDING_UPLOAD, 11..) => None,
            _ => return Err(ErrorCode::UnsupportedVersion),
        };

        let found = time.map_or(Ok(None), |time| self.find_time(time));
        let found = found.map_err(|error| self.replica.on_log_error(error))?;
        Ok(found.filter(|found| found.offset < end.0).unwrap_or_default())
    }

    /// The first record at `time` or later.
    fn find_time(&self, time: WallTime) -> io::Result<Option<ListOffsetsPartitionResponse>> {
        let Some(batch) = self.replica.log().find_time(time)? else {
            return Ok(None);
        };
        let header = batch.header();
        let record = decompress(&batch).ok().and_then(|payload| {
            batch.scan_records(payload).flatten().find(|record| record.timestamp >= time)
        });

        // An Apache Kafka leader may have removed the record by compaction. Fall back to the start
        // of the batch, so that the consumer misses nothing.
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
        let isr = self.leader_isr(requested_epoch)?;
        if epoch.0 < 0 || epoch > isr.leader_epoch() {
            return Ok((LeaderEpoch(-1), Offset(-1)));
        }
        if epoch == isr.leader_epoch() {
            return Ok((epoch, self.replica.log().end()));
        }
        let EpochEnd { epoch, end } = self.replica.end_of_epoch(epoch);
        Ok((epoch, end))
    }
}

/// A ListOffsets result. The epoch lets a consumer detect a later truncation (KIP-320).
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

fn epoch_from_wire(epoch: i32) -> Option<LeaderEpoch> {
    (epoch >= 0).then_some(LeaderEpoch(epoch))
}

/// A follower's request as a partition of a Fetch.
pub fn request_to_wire(request: &ReplicaFetchRequest) -> FetchPartition {
    FetchPartition {
        partition: request.partition.index,
        current_leader_epoch: request.leader_epoch.0,
        fetch_offset: request.offset.0,
        last_fetched_epoch: request.last_epoch.map_or(-1, |epoch| epoch.0),
        log_start_offset: 0,
        partition_max_bytes: MAX_FETCH_BYTES,
        ..Default::default()
    }
}

/// The reverse of [`request_to_wire`].
pub fn request_from_wire(
    partition: PartitionId,
    follower: NodeId,
    follower_epoch: BrokerEpoch,
    wanted: &FetchPartition,
) -> ReplicaFetchRequest {
    ReplicaFetchRequest {
        partition,
        follower,
        follower_epoch,
        leader_epoch: LeaderEpoch(wanted.current_leader_epoch),
        offset: Offset(wanted.fetch_offset),
        last_epoch: epoch_from_wire(wanted.last_fetched_epoch),
    }
}

/// Decodes one partition of a leader's response, and verifies the checksums of its batches.
pub fn response_from_wire(data: &PartitionData) -> Result<FetchedData, ErrorCode> {
    if !data.error_code.is_none() {
        return Err(data.error_code);
    }

    let EpochEndOffset { epoch, end_offset, .. } = data.diverging_epoch;
    if end_offset >= 0 {
        let epoch_end = EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end_offset) };
        // This broker never trims its log, so it needs no snapshot.
        return Ok(FetchedData::Diverged { epoch_end, snapshot: Default::default() });
    }

    let mut entries = Vec::new();
    for batch in UserBatch::split(data.records.clone().unwrap_or_default()) {
        entries.push(log_entry(&batch.map_err(|_| ErrorCode::CorruptMessage)?));
    }
    Ok(FetchedData::Entries { entries, high_watermark: Offset(data.high_watermark) })
}
