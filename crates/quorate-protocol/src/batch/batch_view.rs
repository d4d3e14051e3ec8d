//! A whole batch as bytes.

use bytes::Bytes;
use quorate_types::{ControlRecord, Epoch, EpochHistory, EpochStart, Offset, WallTime};

use super::header::CRC_END;
use super::{BATCH_HEADER_BYTES, BatchError, BatchHeader, RawRecord, RawRecords, RecordValues};
use crate::control;

/// A whole batch in a shared buffer. A clone does not copy the bytes.
///
/// The header is validated. The checksum is not until [`BatchView::verify_crc`] is called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchView {
    header: BatchHeader,
    bytes: Bytes,
}

impl BatchView {
    /// A buffer with exactly one batch.
    pub fn new(bytes: Bytes) -> Result<BatchView, BatchError> {
        let left = bytes.len();
        match BatchView::first(&bytes)? {
            Some(batch) if batch.size() == left => Ok(batch),
            Some(batch) => Err(BatchError::Trailing { left: left - batch.size() }),
            None => Err(BatchError::Trailing { left }),
        }
    }

    /// The first batch of a buffer; `None` if it is incomplete.
    pub fn first(bytes: &Bytes) -> Result<Option<BatchView>, BatchError> {
        Ok(BatchHeader::parse(bytes)?
            .filter(|header| header.size <= bytes.len())
            .map(|header| BatchView { header, bytes: bytes.slice(..header.size) }))
    }

    /// The header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The offset of the first record.
    pub fn base_offset(&self) -> Offset {
        self.header.base_offset
    }

    /// The offset after the last record.
    pub fn end_offset(&self) -> Offset {
        self.header.end_offset()
    }

    /// The epoch of the leader that wrote the batch.
    pub fn epoch(&self) -> Epoch {
        self.header.epoch
    }

    /// Whether the batch holds control records.
    pub fn is_control(&self) -> bool {
        self.header.is_control()
    }

    /// The append time of the first record, by the leader's clock.
    pub fn timestamp(&self) -> WallTime {
        self.header.timestamp
    }

    /// The number of records, at least 1.
    pub fn record_count(&self) -> usize {
        self.header.count as usize
    }

    /// The size in bytes, including the header.
    pub fn size(&self) -> usize {
        self.header.size
    }

    /// The batch's bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The batch's bytes.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Verifies the checksum.
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        let computed = crc32c::crc32c(&self.bytes[CRC_END..]);
        let stored = self.header.crc;
        if computed == stored { Ok(()) } else { Err(BatchError::Crc { stored, computed }) }
    }

    /// The values of a data batch. The iterator returns an error for a control batch, a compressed
    /// batch and a record that Kafka's reader rejects.
    pub fn record_values(&self) -> RecordValues {
        RecordValues(if self.is_control() {
            RawRecords::from_error(self.wrong_kind_error())
        } else {
            self.raw_records()
        })
    }

    /// The decoded records of a control batch.
    pub fn control_records(&self) -> Result<Vec<ControlRecord>, BatchError> {
        if !self.is_control() {
            return Err(self.wrong_kind_error());
        }
        self.raw_records()
            .enumerate()
            .map(|(index, record)| self.decode_control_record(index, &record?))
            .collect()
    }

    /// The start of the batch's epoch, if this is its first batch.
    pub fn epoch_start(&self) -> Option<EpochStart> {
        let records = self.control_records().ok()?;
        if !matches!(records.first(), Some(ControlRecord::LeaderChange { .. })) {
            return None;
        }
        Some(EpochStart {
            epoch: self.epoch(),
            offset: self.base_offset(),
            checksum: self.header.crc,
        })
    }

    /// Updates the history of a log to which this batch is appended.
    pub fn add_to_history(&self, history: &mut EpochHistory) {
        if !self.is_control() {
            history.add_data_batch(self.epoch());
        } else if let Some(start) = self.epoch_start() {
            history.add_epoch(start);
        }
    }

    /// The raw records of a data or control batch.
    pub fn raw_records(&self) -> RawRecords {
        match self.header.compression() {
            0 => RawRecords::new(
                self.base_offset().0,
                self.is_control(),
                self.record_count(),
                self.bytes.slice(BATCH_HEADER_BYTES..),
            ),
            codec => RawRecords::from_error(BatchError::Compressed { codec }),
        }
    }

    /// The bytes of this batch of data, with those values for which `replace` returns another.
    /// Returns `None` if the batch is malformed, or if a new value has another length.
    pub fn with_replaced_values(
        &self,
        mut replace: impl FnMut(&[u8]) -> Option<Bytes>,
    ) -> Option<Bytes> {
        let mut changed: Option<Vec<u8>> = None;
        let mut values = self.record_values();
        while let Some(value) = values.next_borrowed() {
            let value = value.ok()?;
            let Some(new) = replace(value) else { continue };
            if new.len() != value.len() {
                return None;
            }

            let start = value.as_ptr().addr().checked_sub(self.bytes.as_ptr().addr())?;
            let bytes = changed.get_or_insert_with(|| self.bytes.to_vec());
            bytes.get_mut(start..start + new.len())?.copy_from_slice(&new);
        }

        let Some(mut bytes) = changed else {
            return Some(self.bytes.clone());
        };
        let crc = crc32c::crc32c(&bytes[CRC_END..]).to_be_bytes();
        bytes[CRC_END - crc.len()..CRC_END].copy_from_slice(&crc);
        Some(bytes.into())
    }

    fn decode_control_record(
        &self,
        index: usize,
        record: &RawRecord,
    ) -> Result<ControlRecord, BatchError> {
        let base = self.base_offset().0;
        // `RawRecords` has rejected control records without a key.
        let key = record.key.clone().unwrap_or_default();
        control::decode_control_record(&key, &record.value).map_err(|error| BatchError::Control {
            base,
            index,
            error,
        })
    }

    fn wrong_kind_error(&self) -> BatchError {
        BatchError::WrongKind { base: self.base_offset().0, control: self.is_control() }
    }
}
