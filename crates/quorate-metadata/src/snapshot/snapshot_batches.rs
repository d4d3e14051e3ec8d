//! Writes an image as a snapshot file.

use bytes::Bytes;
use quorate_protocol::codec::EncodeError;
use quorate_protocol::records::VersionedRecord;
use quorate_protocol::snapshot::{SnapshotError, SnapshotHeader, SnapshotWriter};
use quorate_types::{Epoch, WallTime};

use super::{SnapshotRecords, UnwritableMetadataError};
use crate::MetadataImage;

/// The target size of a batch in bytes. Records can be long, so a batch may be larger.
const TARGET_BATCH_BYTES: usize = 1024 * 1024;

/// Encodes an image as a snapshot file, one batch at a time. Append the batches to the file in
/// order. The encoder owns a clone of the image, so the node can keep applying records in the
/// meantime.
#[derive(Debug, Clone)]
pub struct SnapshotBatches {
    state: SnapshotBatchesState,
    records: SnapshotRecords,
    /// The records that are not in a batch yet.
    pending_records: Vec<VersionedRecord>,
    timestamp: WallTime,
}

#[derive(Debug, Clone)]
enum SnapshotBatchesState {
    Header(SnapshotWriter, Bytes),
    Data(SnapshotWriter),
    Done,
}

/// The reason why a snapshot cannot be written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotWriteError {
    /// The `metadata.version` does not support a part of the image.
    #[error(transparent)]
    Lossy(#[from] UnwritableMetadataError),
    /// A batch cannot be built.
    #[error(transparent)]
    Batch(#[from] SnapshotError),
    /// A record cannot be encoded.
    #[error(transparent)]
    Record(#[from] EncodeError),
}

impl SnapshotBatches {
    /// Begins to encode `image`. `epoch` and `at` are the epoch and the append time of the last
    /// record that the image contains. If `header` lists no recoveries, the snapshot names the
    /// image's [last recovery](MetadataImage::last_recovery).
    ///
    /// # Errors
    /// See [`SnapshotWriteError`].
    pub fn new(
        image: MetadataImage,
        header: &SnapshotHeader,
        epoch: Epoch,
        at: WallTime,
    ) -> Result<SnapshotBatches, SnapshotWriteError> {
        // A broker that did not learn of a recovery would delete the replicas of lost
        // reassignments.
        let mut header = header.clone();
        if header.recoveries.is_empty() {
            header.recoveries.extend(image.last_recovery().cloned());
        }

        let records = SnapshotRecords::new(image)?;
        let (writer, first) = SnapshotWriter::new(epoch, &header, at)?;
        Ok(SnapshotBatches {
            state: SnapshotBatchesState::Header(writer, first),
            records,
            pending_records: Vec::new(),
            timestamp: at,
        })
    }

    /// Encodes the next batch, or returns `None` when the file is complete.
    ///
    /// # Errors
    /// If a record cannot be encoded.
    pub fn next_batch(&mut self) -> Result<Option<Bytes>, SnapshotWriteError> {
        match std::mem::replace(&mut self.state, SnapshotBatchesState::Done) {
            SnapshotBatchesState::Header(writer, header) => {
                self.state = SnapshotBatchesState::Data(writer);
                Ok(Some(header))
            }
            SnapshotBatchesState::Data(mut writer) => {
                let values = self.encode_next_records()?;
                if values.is_empty() {
                    return Ok(Some(writer.finish(self.timestamp)?));
                }
                let batch = writer.encode_data_batch(self.timestamp, &values)?;
                self.state = SnapshotBatchesState::Data(writer);
                Ok(Some(batch))
            }
            SnapshotBatchesState::Done => Ok(None),
        }
    }

    fn encode_next_records(&mut self) -> Result<Vec<Bytes>, EncodeError> {
        if self.pending_records.is_empty() {
            self.pending_records = self.records.next().unwrap_or_default();
        }
        let values =
            VersionedRecord::encode_frames_until(&self.pending_records, TARGET_BATCH_BYTES)?;
        self.pending_records.drain(..values.len());
        Ok(values)
    }
}
