//! Record batches, version 2: the unit in which the metadata log is written, replicated and stored.
//!
//! A batch is a header of 61 bytes followed by records, with one CRC-32C. Raft and the storage
//! handle whole batches as received. Only the state machine decodes the records.
//!
//! - [`BatchHeader`] decodes and validates the header.
//! - [`BatchView`] is a whole batch in a shared buffer.
//! - [`split_batches`] iterates over the batches in a buffer. For bytes from a peer,
//!   [`valid_prefix`] also verifies checksums and consecutive offsets.
//! - [`encode_data_batch`] and [`encode_control_batch`] write the same bytes as Kafka.
//! - [`UserBatch`] is a batch of a user's topic, to which the following restrictions do not apply.
//!
//! Like Kafka's metadata reader, this module rejects bad checksums, timestamp deltas, headers, keys
//! of data records, empty values and unknown control records. It also rejects compressed batches,
//! which Kafka can read but never writes to the metadata log.
//!
//! ```
//! use bytes::Bytes;
//! use quorate_protocol::batch::{encode_data_batch, split_batches};
//! use quorate_types::{Epoch, Offset, WallTime};
//!
//! let values = [Bytes::from_static(b"one"), Bytes::from_static(b"two")];
//! let bytes = encode_data_batch(Offset(40), Epoch(3), WallTime(1), &values)?;
//! let batch = split_batches(bytes).next().expect("one batch")?;
//! batch.verify_crc()?;
//! assert_eq!((batch.base_offset(), batch.end_offset()), (Offset(40), Offset(42)));
//! let read = batch.record_values().collect::<Result<Vec<Bytes>, _>>()?;
//! assert_eq!(read, values);
//! # Ok::<(), quorate_protocol::batch::BatchError>(())
//! ```

mod batch_iter;
mod batch_view;
mod encode;
mod error;
mod header;
mod records;
mod user_batch;
mod user_records;
mod varint;

pub use batch_iter::{BatchIter, ValidPrefix, split_batches, valid_prefix};
pub use batch_view::BatchView;
pub use encode::{
    data_batch_size, encode_control_batch, encode_data_batch, encode_data_batch_with_attributes,
};
pub use error::BatchError;
pub use header::BatchHeader;
pub use records::{RawRecord, RawRecords, RecordValues};
pub use user_batch::{ProducerSequence, UserBatch, UserBatchHeader, UserRecord};
pub use user_records::ScannedRecord;

/// The largest batch that is written or read, including its header: 8 MiB, Kafka's limit for the
/// metadata log.
pub const MAX_BATCH_BYTES: usize = 8 * 1024 * 1024;

/// The size of a batch's header.
pub const BATCH_HEADER_BYTES: usize = 61;
