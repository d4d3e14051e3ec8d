//! Batches of the log as records for the image.

use quorate_engine::DecodedBatch;
use quorate_protocol::batch::{BatchError, BatchView};
use quorate_protocol::codec::DecodeError;
use quorate_protocol::records::VersionedRecord;
use quorate_types::Offset;

/// A record that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordDecodeError {
    /// The batch is malformed.
    #[error("the batch at {base}: {error}")]
    Batch {
        /// The batch's first offset.
        base: Offset,
        /// What is wrong.
        error: BatchError,
    },
    /// The record's value is malformed or of an unknown type or version.
    #[error("the record at {at}: {error}")]
    Record {
        /// The record's offset.
        at: Offset,
        /// What is wrong.
        error: DecodeError,
    },
}

/// The records of a data batch.
pub fn decode_records(batch: &BatchView) -> Result<Vec<VersionedRecord>, RecordDecodeError> {
    let base = batch.base_offset();
    let mut records = Vec::with_capacity(batch.record_count().min(1024));
    for value in batch.record_values() {
        let value = value.map_err(|error| RecordDecodeError::Batch { base, error })?;
        let at = base + records.len() as i64;
        let record = VersionedRecord::decode_frame(&value);
        records.push(record.map_err(|error| RecordDecodeError::Record { at, error })?);
    }
    Ok(records)
}

/// A batch of the log as a state machine takes it: a control batch has no records for it.
pub fn decode_batch(batch: &BatchView) -> Result<DecodedBatch<VersionedRecord>, RecordDecodeError> {
    let records = if batch.is_control() { Vec::new() } else { decode_records(batch)? };
    Ok(DecodedBatch {
        base: batch.base_offset(),
        end: batch.end_offset(),
        epoch: batch.epoch(),
        appended_at: batch.timestamp(),
        records,
    })
}
