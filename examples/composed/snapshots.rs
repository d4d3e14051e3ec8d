//! Converts between the metadata and a snapshot, which lets a controller delete its old records.

use quorate_engine::StateSnapshot;
use quorate_metadata::{LoadedSnapshot, MetadataImage, SnapshotBatches, SnapshotLoader};
use quorate_types::OffsetAndEpoch;

/// Encodes an image in the format of Kafka's snapshot files.
pub fn encode(snapshot: &StateSnapshot<'_, MetadataImage>) -> anyhow::Result<Vec<u8>> {
    // The voters are fixed, so the header need not name them.
    let header = Default::default();
    let image = snapshot.state.clone();
    let mut batches =
        SnapshotBatches::new(image, &header, snapshot.end.epoch, snapshot.last_append_time)?;

    let mut bytes = Vec::new();
    while let Some(batch) = batches.next_batch()? {
        bytes.extend_from_slice(&batch);
    }
    Ok(bytes)
}

pub fn decode(id: OffsetAndEpoch, bytes: &[u8]) -> anyhow::Result<LoadedSnapshot> {
    let mut loader = SnapshotLoader::new(id);
    loader.feed(bytes.to_vec().into())?;
    Ok(loader.finish()?)
}
