//! The header of a batch, and the validation of its fields.

use quorate_types::{Epoch, Offset, OffsetAndEpoch, WallTime};

use super::{BATCH_HEADER_BYTES, BatchError, MAX_BATCH_BYTES};

/// The end of the length field, which counts the bytes from here.
pub(super) const LENGTH_END: usize = 12;
/// The start of the bytes that the checksum covers.
pub(super) const CRC_END: usize = 21;
pub(super) const CONTROL_BIT: i16 = 0x20;
pub(super) const COMPRESSION_MASK: i16 = 0x07;

/// The validated header of a batch (61 bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// The offset of the first record.
    pub base_offset: Offset,
    /// The size of the batch in bytes, header included; at most [`MAX_BATCH_BYTES`].
    pub size: usize,
    /// The epoch of the leader that wrote the batch.
    pub epoch: Epoch,
    /// The CRC-32C of the bytes after this field.
    pub crc: u32,
    /// Bit 5: control batch; bits 0–2: compression.
    pub attributes: i16,
    /// The append time of the first record, by the leader's clock.
    pub timestamp: WallTime,
    /// The number of records, at least 1.
    pub count: i32,
}

impl BatchHeader {
    /// Decodes the header at the start of `bytes`; `None` if there are fewer than 61 bytes.
    pub fn parse(bytes: &[u8]) -> Result<Option<BatchHeader>, BatchError> {
        let Some(bytes) = bytes.first_chunk::<BATCH_HEADER_BYTES>() else {
            return Ok(None);
        };
        let size = checked_batch_size(i32_at(bytes, 8))?;
        let magic = i8::from_be_bytes([bytes[16]]);
        if magic != 2 {
            return Err(BatchError::Magic { magic });
        }
        let header = BatchHeader {
            base_offset: Offset(i64_at(bytes, 0)),
            size,
            epoch: Epoch(i32_at(bytes, 12)),
            crc: u32::from_be_bytes(array_at(bytes, 17)),
            attributes: i16::from_be_bytes(array_at(bytes, 21)),
            timestamp: WallTime(i64_at(bytes, 35)),
            count: i32_at(bytes, 57),
        };
        header.validate(i32_at(bytes, 23))?;
        Ok(Some(header))
    }

    /// The offset after the last record.
    pub fn end_offset(&self) -> Offset {
        self.base_offset + i64::from(self.count)
    }

    /// Checks that the batch continues a log with this end and last epoch. Returns the new end and
    /// epoch.
    pub fn check_continues(&self, end: OffsetAndEpoch) -> Result<OffsetAndEpoch, BatchError> {
        if self.base_offset != end.offset {
            return Err(BatchError::Gap { expected: end.offset.0, found: self.base_offset.0 });
        }
        if self.epoch < end.epoch {
            return Err(BatchError::EpochDecreased { before: end.epoch.0, found: self.epoch.0 });
        }
        Ok(OffsetAndEpoch { offset: self.end_offset(), epoch: self.epoch })
    }

    /// Whether the batch holds control records.
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL_BIT != 0
    }

    /// The compression codec; 0 for none.
    pub(super) fn compression(&self) -> u8 {
        (self.attributes & COMPRESSION_MASK) as u8
    }

    fn validate(&self, last_offset_delta: i32) -> Result<(), BatchError> {
        let field = |field, value| Err(BatchError::Header { field, value });
        let Offset(base) = self.base_offset;
        if base < 0 || base.checked_add(i64::from(self.count)).is_none() {
            return field("base offset", base);
        }
        if self.epoch.0 < 0 {
            return field("partition leader epoch", i64::from(self.epoch.0));
        }
        if self.count < 1 {
            return field("record count", i64::from(self.count));
        }
        if last_offset_delta != self.count - 1 {
            return field("last offset delta", i64::from(last_offset_delta));
        }
        Ok(())
    }
}

fn checked_batch_size(length: i32) -> Result<usize, BatchError> {
    usize::try_from(length)
        .ok()
        .map(|length| length.saturating_add(LENGTH_END))
        .filter(|size| (BATCH_HEADER_BYTES..=MAX_BATCH_BYTES).contains(size))
        .ok_or(BatchError::Length { length })
}

pub(super) fn array_at<const N: usize>(bytes: &[u8; BATCH_HEADER_BYTES], at: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[at + index])
}

pub(super) fn i32_at(bytes: &[u8; BATCH_HEADER_BYTES], at: usize) -> i32 {
    i32::from_be_bytes(array_at(bytes, at))
}

pub(super) fn i64_at(bytes: &[u8; BATCH_HEADER_BYTES], at: usize) -> i64 {
    i64::from_be_bytes(array_at(bytes, at))
}
