//! Snapshot files, including `bootstrap.checkpoint`.
//!
//! A snapshot consists of a header batch, data batches and a footer batch. A file without a footer
//! is incomplete. The offsets start at 0 and are independent of the log's. All batches have the
//! epoch of the snapshot's id.
//!
//! [`SnapshotWriter`] returns one batch after the other to be stored or sent. [`SnapshotReader`]
//! accepts the bytes in chunks of any size.
//!
//! ```
//! use bytes::Bytes;
//! use quorate_protocol::snapshot::{SnapshotEntry, SnapshotHeader, SnapshotReader, SnapshotWriter};
//! use quorate_types::{Epoch, WallTime};
//!
//! let header =
//!     SnapshotHeader { last_contained_log_timestamp: WallTime(7), ..SnapshotHeader::default() };
//! let (mut writer, file) = SnapshotWriter::new(Epoch(3), &header, WallTime(9))?;
//! let mut file = file.to_vec();
//! file.extend(writer.encode_data_batch(WallTime(9), &[Bytes::from_static(b"record")])?);
//! file.extend(writer.finish(WallTime(9))?);
//!
//! let mut reader = SnapshotReader::new();
//! reader.feed(Bytes::from(file));
//! assert_eq!(reader.next_entry()?, Some(SnapshotEntry::Header(header)));
//! let entry = reader.next_entry()?;
//! assert!(matches!(entry, Some(SnapshotEntry::Data(batch)) if batch.record_count() == 1));
//! assert_eq!(reader.next_entry()?, Some(SnapshotEntry::Footer));
//! assert!(reader.is_complete());
//! # Ok::<(), quorate_protocol::snapshot::SnapshotError>(())
//! ```

use bytes::{Bytes, BytesMut};
use quorate_types::{
    ControlRecord, Epoch, EpochStart, KRaftVersion, Offset, RecoveryPoint, VoterSet, WallTime,
};

use crate::batch::{self, BatchError, BatchView};

/// The content of a snapshot's header batch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotHeader {
    /// The append time of the last batch in the snapshot; 0 in `bootstrap.checkpoint`.
    pub last_contained_log_timestamp: WallTime,
    /// The `kraft.version` and the voters at the end of the snapshot; `None` at version 0, whose
    /// log contains neither. The set is empty if no voters are recorded.
    pub quorum: Option<(KRaftVersion, VoterSet)>,
    /// The starts of the latest epochs in the snapshot, in ascending order. The starts identify the
    /// history of a log whose records are deleted. Kafka neither reads nor writes this tagged
    /// field.
    pub epochs: Vec<EpochStart>,
    /// The disaster recoveries of the log, oldest first. Kafka ignores this tagged field too.
    pub recoveries: Vec<RecoveryPoint>,
}

/// The errors of reading and writing snapshots.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// A batch is malformed.
    #[error("position {position}: {error}")]
    Batch {
        /// The position of the batch in the file.
        position: u64,
        /// The error of the batch.
        error: BatchError,
    },
    /// The file is not a header, data batches and a footer.
    #[error("position {position}: {reason}")]
    InvalidStructure {
        /// The position in the file.
        position: u64,
        /// The reason.
        reason: &'static str,
    },
    /// A batch cannot be encoded.
    #[error(transparent)]
    Write(#[from] BatchError),
}

/// Encodes the batches of a snapshot in order. Append each returned batch to the file.
#[derive(Debug, Clone)]
pub struct SnapshotWriter {
    snapshot_epoch: Epoch,
    next_offset: Offset,
}

impl SnapshotWriter {
    /// Starts a snapshot of that epoch and returns the header batch.
    pub fn new(
        epoch: Epoch,
        header: &SnapshotHeader,
        timestamp: WallTime,
    ) -> Result<(SnapshotWriter, Bytes), SnapshotError> {
        let mut records = vec![ControlRecord::SnapshotHeader {
            last_contained_log_timestamp: header.last_contained_log_timestamp,
            epochs: header.epochs.clone(),
            recoveries: header.recoveries.clone(),
        }];
        if let Some((version, voters)) = &header.quorum {
            records.push(ControlRecord::KRaftVersion(*version));
            if !voters.is_empty() {
                records.push(ControlRecord::Voters(voters.clone()));
            }
        }
        let batch = batch::encode_control_batch(Offset::ZERO, epoch, timestamp, &records)?;
        let next_offset = Offset(records.len() as i64);
        Ok((SnapshotWriter { snapshot_epoch: epoch, next_offset }, batch))
    }

    /// Encodes the next data batch. There must be at least one value.
    pub fn encode_data_batch(
        &mut self,
        timestamp: WallTime,
        values: &[impl AsRef<[u8]>],
    ) -> Result<Bytes, SnapshotError> {
        let records = values.iter().map(|value| (0, value.as_ref()));
        self.encode_data_batch_with_attributes(timestamp, records)
    }

    /// Like [`encode_data_batch`](Self::encode_data_batch), with the attributes byte of each record
    /// before its value.
    pub fn encode_data_batch_with_attributes<'a>(
        &mut self,
        timestamp: WallTime,
        records: impl ExactSizeIterator<Item = (u8, &'a [u8])> + Clone,
    ) -> Result<Bytes, SnapshotError> {
        let base = self.next_offset;
        let count = records.len() as i64;
        let batch = batch::encode_data_batch_with_attributes(
            base,
            self.snapshot_epoch,
            timestamp,
            records,
        )?;
        self.next_offset += count;
        Ok(batch)
    }

    /// Encodes the footer batch, which completes the snapshot.
    pub fn finish(self, timestamp: WallTime) -> Result<Bytes, SnapshotError> {
        let footer = [ControlRecord::SnapshotFooter];
        Ok(batch::encode_control_batch(self.next_offset, self.snapshot_epoch, timestamp, &footer)?)
    }
}

/// An entry of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotEntry {
    /// The first entry.
    Header(SnapshotHeader),
    /// A data batch, with the file's offsets.
    Data(BatchView),
    /// The last entry.
    Footer,
}

/// Decodes a snapshot. It checks the checksum, offsets, epoch and order of the batches.
#[derive(Debug, Clone, Default)]
pub struct SnapshotReader {
    buffer: Bytes,
    position: u64,
    next_offset: Offset,
    epoch: Option<Epoch>,
    has_read_footer: bool,
}

impl SnapshotReader {
    /// A reader at the start of a snapshot.
    pub fn new() -> SnapshotReader {
        SnapshotReader::default()
    }

    /// Appends a chunk. A chunk of whole batches is not copied.
    pub fn feed(&mut self, bytes: Bytes) {
        if self.buffer.is_empty() {
            self.buffer = bytes;
        } else {
            let mut joined = BytesMut::with_capacity(self.buffer.len() + bytes.len());
            joined.extend_from_slice(&self.buffer);
            joined.extend_from_slice(&bytes);
            self.buffer = joined.freeze();
        }
    }

    /// The next entry; `None` if more bytes are needed or the snapshot is complete.
    pub fn next_entry(&mut self) -> Result<Option<SnapshotEntry>, SnapshotError> {
        if self.has_read_footer {
            return if self.buffer.is_empty() {
                Ok(None)
            } else {
                Err(self.invalid_structure("there are bytes after the footer"))
            };
        }
        let first = BatchView::first(&self.buffer).map_err(|error| self.invalid_batch(error))?;
        let Some(batch) = first else {
            return Ok(None);
        };
        let entry = self.parse_entry(&batch)?;
        self.buffer = self.buffer.slice(batch.size()..);
        self.position += batch.size() as u64;
        self.next_offset = batch.end_offset();
        self.epoch = Some(batch.epoch());
        self.has_read_footer = entry == SnapshotEntry::Footer;
        Ok(Some(entry))
    }

    /// Whether the footer was read and no bytes follow.
    pub fn is_complete(&self) -> bool {
        self.has_read_footer && self.buffer.is_empty()
    }

    /// The epoch of the snapshot; `None` before the first entry.
    pub fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// The number of decoded bytes.
    pub fn position(&self) -> u64 {
        self.position
    }

    fn parse_entry(&self, batch: &BatchView) -> Result<SnapshotEntry, SnapshotError> {
        batch.verify_crc().map_err(|error| self.invalid_batch(error))?;
        if batch.base_offset() != self.next_offset {
            return Err(self
                .invalid_structure("the base offset is not the end offset of the previous batch"));
        }
        if self.epoch.is_some_and(|epoch| epoch != batch.epoch()) {
            return Err(self.invalid_structure("the batch and the header have different epochs"));
        }
        if !batch.is_control() {
            return match self.epoch {
                Some(_) => Ok(SnapshotEntry::Data(batch.clone())),
                None => Err(self.invalid_structure("the first batch is not a snapshot header")),
            };
        }
        let records = batch.control_records().map_err(|error| self.invalid_batch(error))?;
        match (self.epoch, &records[..]) {
            (None, records) => self.parse_header(records).map(SnapshotEntry::Header),
            (Some(_), [ControlRecord::SnapshotFooter]) => Ok(SnapshotEntry::Footer),
            (Some(_), _) => {
                Err(self.invalid_structure("the control batch is not a snapshot footer"))
            }
        }
    }

    fn parse_header(&self, records: &[ControlRecord]) -> Result<SnapshotHeader, SnapshotError> {
        let [
            ControlRecord::SnapshotHeader {
                last_contained_log_timestamp: last_contained,
                epochs,
                recoveries,
            },
            quorum @ ..,
        ] = records
        else {
            return Err(self.invalid_structure("the first batch is not a snapshot header"));
        };

        let quorum = match quorum {
            [] => None,
            [ControlRecord::KRaftVersion(version), ControlRecord::Voters(voters)] => {
                Some((*version, voters.clone()))
            }
            [ControlRecord::KRaftVersion(version)] => Some((*version, VoterSet::default())),
            _ => {
                return Err(
                    self.invalid_structure("the header batch has unexpected control records")
                );
            }
        };

        Ok(SnapshotHeader {
            last_contained_log_timestamp: *last_contained,
            quorum,
            epochs: epochs.clone(),
            recoveries: recoveries.clone(),
        })
    }

    fn invalid_batch(&self, error: BatchError) -> SnapshotError {
        SnapshotError::Batch { position: self.position, error }
    }

    fn invalid_structure(&self, reason: &'static str) -> SnapshotError {
        SnapshotError::InvalidStructure { position: self.position, reason }
    }
}
