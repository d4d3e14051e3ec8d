//! How Kafka's metadata is stored.

use bytes::Bytes;
use quorate_controller::QuorumController;
use quorate_engine::DecodedBatch;
use quorate_metadata::{MetadataImage, SnapshotBatches, SnapshotLoader, decode_batch};
use quorate_node::replica::{Codec, CodecError, LoadedState};
use quorate_node::snapshots::SnapshotContent;
use quorate_protocol::batch::BatchView;
use quorate_protocol::codec::Sink;
use quorate_protocol::records::VersionedRecord;
use quorate_protocol::snapshot::SnapshotHeader;
use quorate_types::{OffsetAndEpoch, WallTime};

/// Stores Kafka's metadata records in Kafka's format.
pub struct KafkaCodec;

/// The file of a snapshot that is being written.
#[derive(Debug)]
struct KafkaSnapshotContent(SnapshotBatches);

impl SnapshotContent for KafkaSnapshotContent {
    fn next_batch(&mut self) -> Result<Option<Bytes>, CodecError> {
        self.0.next_batch().map_err(CodecError::new)
    }
}

impl Codec for KafkaCodec {
    type Handler = QuorumController;
    type SnapshotLoader = SnapshotLoader;

    fn encode_record(record: &VersionedRecord, sink: &mut impl Sink) -> Result<(), CodecError> {
        record.write_frame(sink).map_err(CodecError::new)
    }

    fn decode_batch(batch: &BatchView) -> Result<DecodedBatch<VersionedRecord>, CodecError> {
        decode_batch(batch).map_err(CodecError::new)
    }

    fn snapshot_content(
        state: MetadataImage,
        header: &SnapshotHeader,
        id: OffsetAndEpoch,
        now: WallTime,
    ) -> Result<Box<dyn SnapshotContent>, CodecError> {
        let file = SnapshotBatches::new(state, header, id.epoch, now).map_err(CodecError::new)?;
        Ok(Box::new(KafkaSnapshotContent(file)))
    }

    fn load_snapshot_chunk(
        loading: &mut Option<SnapshotLoader>,
        id: OffsetAndEpoch,
        chunk: Bytes,
    ) -> Result<Option<LoadedState<MetadataImage>>, CodecError> {
        let loaded = SnapshotLoader::load_chunk(loading, id, chunk)
            .map_err(|error| CodecError::in_snapshot(id, error))?;
        Ok(loaded.map(|snapshot| LoadedState {
            warning: snapshot.warning(),
            last_append_time: snapshot.header.last_contained_log_timestamp,
            state: snapshot.image,
        }))
    }
}
