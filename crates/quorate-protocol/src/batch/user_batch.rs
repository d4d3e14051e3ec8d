//! Batches of users' topics, for brokers that store them.
//!
//! They have the format of the metadata log's batches, with fewer restrictions: they may be
//! compressed, their records have keys, headers and timestamps, a producer sends them without a
//! leader epoch, and compaction leaves gaps in them.

use std::io::BufRead;

use bytes::{Bytes, BytesMut};
use quorate_types::{Epoch, LeaderEpoch, Offset, WallTime};

use super::encode::encode_batch;
use super::header::{COMPRESSION_MASK, CONTROL_BIT, CRC_END, LENGTH_END, array_at, i32_at, i64_at};
use super::user_records::RecordScanner;
use super::{BATCH_HEADER_BYTES, BatchError, ScannedRecord};

const LOG_APPEND_TIME_BIT: i16 = 0x08;
const TRANSACTIONAL_BIT: i16 = 0x10;
/// The id of zstd, Kafka's newest compression codec.
const MAX_CODEC: u8 = 4;

/// The idempotent producer of a batch, and the position of the batch among the producer's batches
/// (KIP-98).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerSequence {
    /// The id from InitProducerId.
    pub producer_id: i64,
    /// The producer's epoch. Each epoch starts at sequence 0.
    pub producer_epoch: i16,
    /// The sequence of the first record. After `i32::MAX` comes 0.
    pub base_sequence: i32,
}

/// The header of a [`UserBatch`] (61 bytes). It is never compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserBatchHeader {
    /// The offset of the first record; 0 from producers.
    pub base_offset: Offset,
    /// The size of the batch in bytes, header included.
    pub size: usize,
    /// The epoch of the leader that appended the batch; -1 or 0 from producers.
    pub leader_epoch: LeaderEpoch,
    /// Bits 0–2: compression; 3: the leader set the timestamps; 4: transactional; 5: control batch.
    pub attributes: i16,
    /// The number of offsets that the batch occupies, at least 1.
    pub offset_count: i64,
    /// The number of records. Compaction makes this number smaller than `offset_count`.
    pub record_count: i32,
    /// The timestamp of the first record.
    pub base_timestamp: WallTime,
    /// The largest timestamp of the records.
    pub max_timestamp: WallTime,
    /// The producer, if it is idempotent.
    pub producer: Option<ProducerSequence>,
}

impl UserBatchHeader {
    /// Decodes the header at the start of `bytes`; `None` if there are fewer than 61 bytes.
    ///
    /// The size can be up to 2 GiB, so check it before you allocate for the batch.
    ///
    /// # Errors
    /// If the format is not 2, or the length, the offsets or the record count are impossible.
    pub fn parse(bytes: &[u8]) -> Result<Option<UserBatchHeader>, BatchError> {
        let Some(bytes) = bytes.first_chunk::<BATCH_HEADER_BYTES>() else {
            return Ok(None);
        };

        let length = i32_at(bytes, 8);
        let size = usize::try_from(length).map_or(0, |length| length + LENGTH_END);
        if size < BATCH_HEADER_BYTES {
            return Err(BatchError::Length { length });
        }
        let magic = i8::from_be_bytes([bytes[16]]);
        if magic != 2 {
            return Err(BatchError::Magic { magic });
        }

        let producer = ProducerSequence {
            producer_id: i64_at(bytes, 43),
            producer_epoch: i16::from_be_bytes(array_at(bytes, 51)),
            base_sequence: i32_at(bytes, 53),
        };
        let header = UserBatchHeader {
            base_offset: Offset(i64_at(bytes, 0)),
            size,
            leader_epoch: LeaderEpoch(i32_at(bytes, 12)),
            attributes: i16::from_be_bytes(array_at(bytes, 21)),
            offset_count: i64::from(i32_at(bytes, 23)) + 1,
            record_count: i32_at(bytes, 57),
            base_timestamp: WallTime(i64_at(bytes, 27)),
            max_timestamp: WallTime(i64_at(bytes, 35)),
            producer: (producer.producer_id >= 0).then_some(producer),
        };
        header.validate()?;
        Ok(Some(header))
    }

    /// The offset after the last record.
    pub fn end_offset(&self) -> Offset {
        self.base_offset + self.offset_count
    }

    /// Whether the records are compressed.
    pub fn is_compressed(&self) -> bool {
        self.codec() != 0
    }

    /// Whether the batch belongs to a transaction.
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL_BIT != 0
    }

    /// Whether the batch holds a control record, such as the end of a transaction.
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL_BIT != 0
    }

    /// Whether the leader's time, which is `max_timestamp`, replaces the timestamps of all records.
    pub fn has_log_append_time(&self) -> bool {
        self.attributes & LOG_APPEND_TIME_BIT != 0
    }

    /// The compression: 0 for none, 1 for gzip, 2 for snappy, 3 for lz4, 4 for zstd.
    pub fn codec(&self) -> u8 {
        (self.attributes & COMPRESSION_MASK) as u8
    }

    fn validate(&self) -> Result<(), BatchError> {
        let field = |field, value| Err(BatchError::Header { field, value });
        let Offset(base) = self.base_offset;
        if self.offset_count < 1 {
            return field("last offset delta", self.offset_count - 1);
        }
        if base < 0 || base.checked_add(self.offset_count).is_none() {
            return field("base offset", base);
        }
        if !(0..=self.offset_count).contains(&i64::from(self.record_count)) {
            return field("record count", i64::from(self.record_count));
        }
        Ok(())
    }
}

/// A whole batch of a user's topic with a valid checksum. A clone does not copy the bytes.
///
/// ```
/// use bytes::Bytes;
/// use quorate_protocol::batch::UserBatch;
/// use quorate_types::{LeaderEpoch, Offset, WallTime};
///
/// // A producer sends a batch.
/// let sent = UserBatch::encode(None, WallTime(1), &[Bytes::from("one"), Bytes::from("two")])?;
///
/// // The leader checks it, and gives it a position in its log.
/// let batch = UserBatch::from_producer(sent.bytes())?.with_position(Offset(40), LeaderEpoch(3));
/// assert_eq!(batch.header().end_offset(), Offset(42));
///
/// // A follower or a consumer reads a fetch response.
/// for fetched in UserBatch::split(batch.bytes().clone()) {
///     assert_eq!(fetched?.records().count(), 2);
/// }
/// # Ok::<(), quorate_protocol::batch::BatchError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserBatch {
    header: UserBatchHeader,
    bytes: Bytes,
}

/// A record of a [`UserBatch`], without its headers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserRecord {
    /// The offset.
    pub offset: Offset,
    /// The timestamp.
    pub timestamp: WallTime,
    /// The key; `None` if it is null.
    pub key: Option<Bytes>,
    /// The value; `None` if it is null.
    pub value: Option<Bytes>,
}

impl UserBatch {
    /// Encodes values without keys and without compression, byte for byte like Kafka's producer.
    ///
    /// # Errors
    /// If there is no value, or the batch is larger than
    /// [`MAX_BATCH_BYTES`](super::MAX_BATCH_BYTES).
    pub fn encode(
        producer: Option<ProducerSequence>,
        timestamp: WallTime,
        values: &[Bytes],
    ) -> Result<UserBatch, BatchError> {
        let records = || values.iter().map(|value| (0, None, &value[..]));
        let bytes =
            encode_batch(Offset::ZERO, Epoch(-1), timestamp, 0, producer, values.len(), records)?;
        UserBatch::first(&bytes)?.ok_or(BatchError::Empty)
    }

    /// The first batch of a buffer; `None` if it is incomplete.
    ///
    /// # Errors
    /// If the header is invalid or the checksum is wrong.
    pub fn first(bytes: &Bytes) -> Result<Option<UserBatch>, BatchError> {
        let Some(header) =
            UserBatchHeader::parse(bytes)?.filter(|header| header.size <= bytes.len())
        else {
            return Ok(None);
        };

        let bytes = bytes.slice(..header.size);
        let stored = u32::from_be_bytes(std::array::from_fn(|index| bytes[CRC_END - 4 + index]));
        let computed = crc32c::crc32c(&bytes[CRC_END..]);
        if stored != computed {
            return Err(BatchError::Crc { stored, computed });
        }
        Ok(Some(UserBatch { header, bytes }))
    }

    /// Iterates over the batches of a fetch response or a log, and ends after the first error. An
    /// incomplete last batch is not an error, because fetch responses may end within a batch.
    pub fn split(mut bytes: Bytes) -> impl Iterator<Item = Result<UserBatch, BatchError>> {
        std::iter::from_fn(move || {
            let first = UserBatch::first(&bytes).transpose()?;
            bytes = first.as_ref().map_or(Bytes::new(), |batch| bytes.slice(batch.header.size..));
            Some(first)
        })
    }

    /// Checks the records of one partition in a Produce request, and corrects the largest timestamp
    /// in the header, as Kafka's leader does. Some producers send -1 there.
    ///
    /// This crate has no codecs. For a compressed batch, do both with
    /// [`scan_records`](Self::scan_records) and [`with_max_timestamp`](Self::with_max_timestamp).
    ///
    /// # Errors
    /// Unless the bytes are exactly one data batch with well-formed records at consecutive offsets.
    pub fn from_producer(bytes: &Bytes) -> Result<UserBatch, BatchError> {
        let batch = UserBatch::first(bytes)?.ok_or(BatchError::Trailing { left: bytes.len() })?;
        let header = batch.header;
        let Offset(base) = header.base_offset;
        if header.size < bytes.len() {
            return Err(BatchError::Trailing { left: bytes.len() - header.size });
        }
        if header.is_control() {
            return Err(BatchError::WrongKind { base, control: true });
        }

        let field = |field, value: i32| Err(BatchError::Header { field, value: i64::from(value) });
        if i64::from(header.record_count) != header.offset_count {
            return field("record count", header.record_count);
        }
        if header.codec() > MAX_CODEC {
            return field("compression codec", i32::from(header.codec()));
        }
        if let Some(producer) = header.producer.filter(|producer| producer.base_sequence < 0) {
            return field("base sequence", producer.base_sequence);
        }

        if header.is_compressed() {
            return Ok(batch);
        }

        let mut max_timestamp = WallTime(-1);
        for record in batch.scan_records(batch.payload()) {
            max_timestamp = max_timestamp.max(record?.timestamp);
        }
        Ok(batch.with_max_timestamp(max_timestamp))
    }

    /// The batch with this largest timestamp in its header.
    #[must_use]
    pub fn with_max_timestamp(&self, max_timestamp: WallTime) -> UserBatch {
        self.with_timestamp_fields(self.header.attributes, max_timestamp)
    }

    /// The batch with the leader's time as the timestamp of all records, for a topic whose
    /// `message.timestamp.type` is `LogAppendTime`.
    #[must_use]
    pub fn with_log_append_time(&self, now: WallTime) -> UserBatch {
        self.with_timestamp_fields(self.header.attributes | LOG_APPEND_TIME_BIT, now)
    }

    fn with_timestamp_fields(&self, attributes: i16, max_timestamp: WallTime) -> UserBatch {
        let header = UserBatchHeader { attributes, max_timestamp, ..self.header };
        if header == self.header {
            return self.clone();
        }

        let mut bytes = BytesMut::from(&self.bytes[..]);
        bytes[21..23].copy_from_slice(&attributes.to_be_bytes());
        bytes[35..43].copy_from_slice(&max_timestamp.0.to_be_bytes());
        let crc = crc32c::crc32c(&bytes[CRC_END..]);
        bytes[CRC_END - 4..CRC_END].copy_from_slice(&crc.to_be_bytes());
        UserBatch { header, bytes: bytes.freeze() }
    }

    /// A copy of the batch at this offset of a log, appended in this epoch. The checksum does not
    /// cover these two fields, so compressed records stay as they are.
    #[must_use]
    pub fn with_position(&self, base_offset: Offset, leader_epoch: LeaderEpoch) -> UserBatch {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        bytes[..8].copy_from_slice(&base_offset.0.to_be_bytes());
        bytes[LENGTH_END..LENGTH_END + 4].copy_from_slice(&leader_epoch.0.to_be_bytes());
        let header = UserBatchHeader { base_offset, leader_epoch, ..self.header };
        UserBatch { header, bytes: bytes.freeze() }
    }

    /// The header.
    pub fn header(&self) -> &UserBatchHeader {
        &self.header
    }

    /// The batch's bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The bytes after the header: the records, compressed with the header's codec.
    pub fn payload(&self) -> &[u8] {
        &self.bytes[BATCH_HEADER_BYTES..]
    }

    /// Iterates over the records, and ends after the first error. A compressed batch yields only
    /// [`BatchError::Compressed`].
    pub fn records(&self) -> impl Iterator<Item = Result<UserRecord, BatchError>> + '_ {
        let codec = self.header.codec();
        let error = (codec != 0).then_some(Err(BatchError::Compressed { codec }));
        let scanned = (codec == 0).then(|| self.scan_records(self.payload()));

        let field = |range| self.bytes.slice_ref(&self.payload()[range]);
        error.into_iter().chain(scanned.into_iter().flatten()).map(move |record| {
            let ScannedRecord { offset, timestamp, key, value, .. } = record?;
            Ok(UserRecord { offset, timestamp, key: key.map(field), value: value.map(field) })
        })
    }

    /// Iterates over the records in a stream of the uncompressed [`payload`](Self::payload),
    /// without keeping any of it in memory. The iterator ends after the first error: a malformed
    /// record, an offset that does not increase, bytes after the last record, or an error of the
    /// stream.
    pub fn scan_records<R: BufRead>(
        &self,
        uncompressed: R,
    ) -> impl Iterator<Item = Result<ScannedRecord, BatchError>> + use<R> {
        RecordScanner::new(self.header, uncompressed)
    }
}
