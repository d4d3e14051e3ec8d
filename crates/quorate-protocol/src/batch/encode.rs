//! Encodes batches, byte for byte like Kafka's controller.

use bytes::{BufMut, Bytes};
use quorate_types::{ControlRecord, Epoch, Offset, WallTime};

use super::header::{CONTROL_BIT, CRC_END, LENGTH_END};
use super::varint::{varint_size, write_varint};
use super::{BATCH_HEADER_BYTES, BatchError, MAX_BATCH_BYTES, ProducerSequence};
use crate::control;

/// Encodes a batch of data records with the base offset `base`. The values are usually frames of
/// metadata records. None may be empty.
pub fn encode_data_batch(
    base: Offset,
    epoch: Epoch,
    timestamp: WallTime,
    values: &[impl AsRef<[u8]>],
) -> Result<Bytes, BatchError> {
    let records = values.iter().map(|value| (0, value.as_ref()));
    encode_data_batch_with_attributes(base, epoch, timestamp, records)
}

/// Like [`encode_data_batch`], with the attributes byte of each record before its value. Kafka and
/// [`record_values`](super::BatchView::record_values) ignore that byte.
pub fn encode_data_batch_with_attributes<'a>(
    base: Offset,
    epoch: Epoch,
    timestamp: WallTime,
    records: impl ExactSizeIterator<Item = (u8, &'a [u8])> + Clone,
) -> Result<Bytes, BatchError> {
    if let Some(index) = records.clone().position(|(_, value)| value.is_empty()) {
        return Err(BatchError::Record { base: base.0, index, reason: "it has no value" });
    }
    encode_batch(base, epoch, timestamp, 0, None, records.len(), || {
        records.clone().map(|(attributes, value)| (attributes, None, value))
    })
}

/// Encodes a batch of control records with the base offset `base`.
pub fn encode_control_batch(
    base: Offset,
    epoch: Epoch,
    timestamp: WallTime,
    records: &[ControlRecord],
) -> Result<Bytes, BatchError> {
    let encoded =
        records.iter().map(control::encode_control_record).collect::<Result<Vec<_>, _>>()?;
    encode_batch(base, epoch, timestamp, CONTROL_BIT, None, records.len(), || {
        encoded.iter().map(|record| (0, Some(&record.key[..]), &record.value[..]))
    })
}

/// The size of the batch that [`encode_data_batch`] creates for values of these lengths. The limit
/// is [`MAX_BATCH_BYTES`].
pub fn data_batch_size(value_lengths: impl IntoIterator<Item = usize>) -> usize {
    value_lengths.into_iter().enumerate().fold(BATCH_HEADER_BYTES, |size, (index, length)| {
        size.saturating_add(record_size(record_body_size(index, None, length)))
    })
}

pub(super) fn encode_batch<'a, I>(
    Offset(base): Offset,
    epoch: Epoch,
    WallTime(timestamp): WallTime,
    attributes: i16,
    producer: Option<ProducerSequence>,
    count: usize,
    records: impl Fn() -> I,
) -> Result<Bytes, BatchError>
where
    I: Iterator<Item = (u8, Option<&'a [u8]>, &'a [u8])>,
{
    let size = records().enumerate().fold(BATCH_HEADER_BYTES, |size, (index, (_, key, value))| {
        let body = record_body_size(index, key.map(<[u8]>::len), value.len());
        size.saturating_add(record_size(body))
    });
    if size > MAX_BATCH_BYTES {
        return Err(BatchError::TooLarge { size });
    }
    // A record has several bytes, so the count fits if the size does.
    let count = i32::try_from(count).map_err(|_| BatchError::TooLarge { size })?;
    if count == 0 {
        return Err(BatchError::Empty);
    }

    let mut batch = Vec::with_capacity(size);
    batch.put_i64(base);
    batch.put_i32((size - LENGTH_END) as i32);
    batch.put_i32(epoch.0);
    batch.put_i8(2);
    batch.put_u32(0); // the checksum, below
    batch.put_i16(attributes);
    batch.put_i32(count - 1);
    batch.put_i64(timestamp);
    batch.put_i64(timestamp);
    batch.put_i64(producer.map_or(-1, |producer| producer.producer_id));
    batch.put_i16(producer.map_or(-1, |producer| producer.producer_epoch));
    batch.put_i32(producer.map_or(-1, |producer| producer.base_sequence));
    batch.put_i32(count);
    for (index, (attributes, key, value)) in records().enumerate() {
        write_record(&mut batch, index, attributes, key, value);
    }
    debug_assert_eq!(batch.len(), size);
    let crc = crc32c::crc32c(&batch[CRC_END..]);
    batch[CRC_END - 4..CRC_END].copy_from_slice(&crc.to_be_bytes());
    Ok(batch.into())
}

/// The size of a record without its length prefix. Sums saturate, because a size above
/// [`MAX_BATCH_BYTES`] is rejected before anything is written.
fn record_body_size(index: usize, key: Option<usize>, value: usize) -> usize {
    let attributes_timestamp_and_headers = 3;
    let key = key.map_or(1, |key| varint_size(saturating_i32(key)).saturating_add(key));
    (attributes_timestamp_and_headers + varint_size(saturating_i32(index)))
        .saturating_add(key)
        .saturating_add(varint_size(saturating_i32(value)))
        .saturating_add(value)
}

fn record_size(body: usize) -> usize {
    varint_size(saturating_i32(body)).saturating_add(body)
}

fn write_record(
    batch: &mut Vec<u8>,
    index: usize,
    attributes: u8,
    key: Option<&[u8]>,
    value: &[u8],
) {
    let body = record_body_size(index, key.map(<[u8]>::len), value.len());
    write_varint(batch, saturating_i32(body));
    batch.push(attributes);
    write_varint(batch, 0); // timestamp delta
    write_varint(batch, saturating_i32(index));
    match key {
        None => write_varint(batch, -1),
        Some(key) => {
            write_varint(batch, saturating_i32(key.len()));
            batch.extend_from_slice(key);
        }
    }
    write_varint(batch, saturating_i32(value.len()));
    batch.extend_from_slice(value);
    write_varint(batch, 0); // headers
}

fn saturating_i32(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}
