//! Snapshots.
//!
//! - [`SnapshotRecords`] returns the records of an image in groups of about a thousand, so that the
//!   caller can do other work in between.
//! - [`SnapshotBatches`] returns the records as the batches of a snapshot file.
//! - [`SnapshotLoader`] builds an image from a snapshot file.
//!
//! Loading a snapshot gives an equal image if the `metadata.version` is the same.

pub(crate) mod excerpt;
mod snapshot_batches;
mod snapshot_loader;
mod snapshot_records;
mod unsupported_metadata;

use bytes::Bytes;
use quorate_engine::StateSnapshot;
use quorate_types::OffsetAndEpoch;
pub use snapshot_batches::{SnapshotBatches, SnapshotWriteError};
pub use snapshot_loader::{LoadedSnapshot, SnapshotLoadError, SnapshotLoader};
pub use snapshot_records::SnapshotRecords;
pub use unsupported_metadata::{UnsupportedMetadata, UnwritableMetadataError};

use crate::MetadataImage;

/// Encodes the snapshot of an engine or a [`Loader`](crate::Loader) at once, in Kafka's format and
/// without Raft's voters. [`SnapshotBatches`] does the same in parts.
///
/// # Errors
/// If the image's `metadata.version` cannot hold its content.
pub fn encode_snapshot(
    snapshot: &StateSnapshot<'_, MetadataImage>,
) -> Result<Vec<u8>, SnapshotWriteError> {
    let StateSnapshot { state, end, last_append_time } = *snapshot;
    let mut batches =
        SnapshotBatches::new(state.clone(), &Default::default(), end.epoch, last_append_time)?;

    let mut bytes = Vec::new();
    while let Some(batch) = batches.next_batch()? {
        bytes.extend_from_slice(&batch);
    }
    Ok(bytes)
}

/// Decodes the whole snapshot with this `id`. [`SnapshotLoader`] does the same in parts.
///
/// # Errors
/// If the bytes are damaged or incomplete.
pub fn decode_snapshot(
    id: OffsetAndEpoch,
    bytes: &[u8],
) -> Result<LoadedSnapshot, SnapshotLoadError> {
    let mut loader = SnapshotLoader::new(id);
    loader.feed(Bytes::copy_from_slice(bytes))?;
    loader.finish()
}
