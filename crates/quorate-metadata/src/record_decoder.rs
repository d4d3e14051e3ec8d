//! Batches of the log as records for the image.

use quorate_engine::DecodedBatch;
use quorate_protocol::batch::{BatchError, BatchView};
use quorate_protocol::codec::DecodeError;
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::Offset;

use crate::Features;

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
    /// The record finalizes a level that only a later version of quorate supports.
    #[error(
        "the cluster has finalized {feature} at level {level}, which quorate {version} does not support; the level \
         cannot be lowered, so use the later version of quorate that the cluster runs. The files need no repair",
        version = env!("CARGO_PKG_VERSION")
    )]
    NewerFormat {
        /// The feature.
        feature: String,
        /// The finalized level.
        level: i16,
    },
}

/// The largest initial capacity for the records of a batch, whose header may claim any number.
const MAX_INITIAL_CAPACITY: usize = 4096;

/// Decodes the metadata records of a data batch.
///
/// # Errors
/// If a record is malformed, or has an unknown type or version.
pub fn decode_records(batch: &BatchView) -> Result<Vec<VersionedRecord>, RecordDecodeError> {
    let mut records = Vec::with_capacity(batch.record_count().min(MAX_INITIAL_CAPACITY));
    for_each_record(batch, |record| {
        records.push(record);
        Ok::<(), RecordDecodeError>(())
    })?;
    Ok(records)
}

/// Decodes the records of a data batch one after the other, until the first error.
pub(crate) fn for_each_record<E: From<RecordDecodeError>>(
    batch: &BatchView,
    mut handle: impl FnMut(VersionedRecord) -> Result<(), E>,
) -> Result<(), E> {
    let base = batch.base_offset();
    let mut at = base;
    let mut values = batch.record_values();
    while let Some(value) = values.next_borrowed() {
        let value = value.map_err(|error| RecordDecodeError::Batch { base, error })?;
        let record = VersionedRecord::decode_frame(value)
            .map_err(|error| RecordDecodeError::Record { at, error })?;

        // The following records may have tagged fields that this version would drop, or types that
        // it would mistake for corruption. Logs and snapshots are all read here, so no node and no
        // tool reads past such a level.
        if let MetadataRecord::FeatureLevel(feature) = &record.data
            && Features::is_newer_format(&feature.name, feature.feature_level)
        {
            let level = feature.feature_level;
            let feature = feature.name.clone();
            return Err(RecordDecodeError::NewerFormat { feature, level }.into());
        }

        handle(record)?;
        at += 1;
    }
    Ok(())
}

/// Decodes a batch of the log for the [`Loader`](crate::Loader) or the engine. A control batch
/// keeps its offsets, but has no records in the result.
///
/// # Errors
/// If a record is malformed, or has an unknown type or version.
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
