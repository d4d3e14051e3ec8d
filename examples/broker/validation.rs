//! The checks of a producer's batch, with the configuration of its topic.
//!
//! A consumer cannot get past a batch that it cannot read, so the leader reads every record first.

use std::str::FromStr;

use bytes::Bytes;
use quorate::ClientRequest;
use quorate::protocol::batch::{BatchError, ScannedRecord, UserBatch};
use quorate::types::{ErrorCode, Offset, WallTime};

use super::compression::{ZSTD, decompress};

const NO_TIMESTAMP: WallTime = WallTime(-1);

/// The configurations of a topic that concern its producers.
#[derive(Debug)]
pub struct TopicConfig {
    /// Whether the leader's time replaces the producer's timestamps.
    pub has_log_append_time: bool,
    is_compacted: bool,
    batch_bytes_max: usize,
    decompressed_record_bytes_max: usize,
    timestamp_before_ms_max: i64,
    timestamp_after_ms_max: i64,
}

impl TopicConfig {
    /// The values at the time of a request, with the defaults of the broker and the cluster.
    pub fn of(client: &ClientRequest, topic: &str) -> TopicConfig {
        fn number<T: FromStr + Default>(text: String) -> T {
            text.parse().unwrap_or_default()
        }

        let get = |key| client.topic_config(topic, key).unwrap_or_default();
        TopicConfig {
            has_log_append_time: get("message.timestamp.type") == "LogAppendTime",
            is_compacted: get("cleanup.policy").contains("compact"),
            batch_bytes_max: number(get("max.message.bytes")),
            decompressed_record_bytes_max: number(get("max.decompressed.message.bytes")),
            timestamp_before_ms_max: number(get("message.timestamp.before.max.ms")),
            timestamp_after_ms_max: number(get("message.timestamp.after.max.ms")),
        }
    }

    fn allows_timestamp(&self, record: &ScannedRecord, now: WallTime) -> bool {
        let earliest = now.0.saturating_sub(self.timestamp_before_ms_max);
        let latest = now.0.saturating_add(self.timestamp_after_ms_max);
        self.has_log_append_time
            || record.timestamp == NO_TIMESTAMP
            || (earliest..=latest).contains(&record.timestamp.0)
    }
}

/// Checks the bytes for a partition in a Produce request of this version. Returns the batch to
/// append.
pub fn validate_batch(
    bytes: &Bytes,
    version: i16,
    config: &TopicConfig,
    now: WallTime,
) -> Result<UserBatch, ErrorCode> {
    if bytes.len() > config.batch_bytes_max {
        return Err(ErrorCode::MessageTooLarge);
    }
    let batch = UserBatch::from_producer(bytes).map_err(|error| match error {
        BatchError::Crc { .. } => ErrorCode::CorruptMessage,
        _ => ErrorCode::InvalidRecord,
    })?;

    let header = batch.header();
    if header.codec() == ZSTD && version < 7 {
        return Err(ErrorCode::UnsupportedCompressionType);
    }
    if header.is_transactional() || header.base_offset != Offset::ZERO {
        return Err(ErrorCode::InvalidRecord);
    }
    if header.has_log_append_time() {
        return Err(ErrorCode::InvalidTimestamp);
    }

    // A search by time relies on the header's maximum timestamp, which some producers leave unset.
    let max_timestamp = validate_records(&batch, config, now)?;
    Ok(batch.with_max_timestamp(max_timestamp))
}

/// Checks every record of a batch, and returns the largest timestamp.
fn validate_records(
    batch: &UserBatch,
    config: &TopicConfig,
    now: WallTime,
) -> Result<WallTime, ErrorCode> {
    let mut max_timestamp = NO_TIMESTAMP;
    let payload = decompress(batch).map_err(|_| ErrorCode::InvalidRecord)?;
    for record in batch.scan_records(payload) {
        let record = record.map_err(|_| ErrorCode::InvalidRecord)?;
        let is_too_large =
            batch.header().is_compressed() && record.size > config.decompressed_record_bytes_max;
        if is_too_large || (config.is_compacted && record.key.is_none()) {
            return Err(ErrorCode::InvalidRecord);
        }
        if !config.allows_timestamp(&record, now) {
            return Err(ErrorCode::InvalidTimestamp);
        }
        max_timestamp = max_timestamp.max(record.timestamp);
    }
    Ok(max_timestamp)
}
