//! The errors of reading and writing batches.

use crate::codec::{DecodeError, EncodeError};

/// Bytes are not a valid batch, or records do not fit into a batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The length is below that of an empty batch or above [`super::MAX_BATCH_BYTES`].
    #[error("a batch cannot have a length of {length}")]
    Length {
        /// The value of the length field, which counts the bytes after itself.
        length: i32,
    },
    /// The batch format is not 2.
    #[error("unsupported batch format {magic}, expected 2")]
    Magic {
        /// The magic byte.
        magic: i8,
    },
    /// The checksum is wrong.
    #[error("the checksum is {computed:#010x}, but the header has {stored:#010x}")]
    Crc {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// An offset or epoch is negative, or the record count does not match the last offset delta.
    #[error("invalid {field} in the header: {value}")]
    Header {
        /// The field's name.
        field: &'static str,
        /// The field's value.
        value: i64,
    },
    /// The batch is compressed. Kafka never compresses the metadata log.
    #[error("the batch is compressed (codec {codec}), which is not supported on the metadata log")]
    Compressed {
        /// Kafka's id of the codec.
        codec: u8,
    },
    /// The base offset is not the end offset of the previous batch.
    #[error("the batch starts at {found}, not at {expected}")]
    Gap {
        /// The expected base offset.
        expected: i64,
        /// The actual base offset.
        found: i64,
    },
    /// The epoch is smaller than that of the previous batch.
    #[error("the batch has epoch {found}, the previous one has {before}")]
    EpochDecreased {
        /// The epoch of the previous batch.
        before: i32,
        /// The epoch of this batch.
        found: i32,
    },
    /// A record is malformed, or not valid in the metadata log.
    #[error("record {index} of the batch at {base}: {reason}")]
    Record {
        /// The batch's base offset.
        base: i64,
        /// The record's index in the batch.
        index: usize,
        /// The reason.
        reason: &'static str,
    },
    /// A control record is malformed or has an unknown type.
    #[error("control record {index} of the batch at {base}: {error}")]
    Control {
        /// The batch's base offset.
        base: i64,
        /// The record's index in the batch.
        index: usize,
        /// The error of the record.
        error: DecodeError,
    },
    /// A control record cannot be encoded.
    #[error("a control record cannot be encoded: {0}")]
    Encode(#[from] EncodeError),
    /// Data records were requested from a control batch, or control records from a data batch.
    #[error("the batch at {base} is {}a control batch", if *.control { "" } else { "not " })]
    WrongKind {
        /// The batch's base offset.
        base: i64,
        /// Whether it is a control batch.
        control: bool,
    },
    /// A batch without records cannot be encoded.
    #[error("a batch without records")]
    Empty,
    /// The batch would be larger than [`super::MAX_BATCH_BYTES`].
    #[error("a batch of {size} bytes is above the limit of {}", super::MAX_BATCH_BYTES)]
    TooLarge {
        /// The size of the batch, in bytes.
        size: usize,
    },
    /// There are bytes after the last whole batch.
    #[error("{left} trailing bytes after the last whole batch")]
    Trailing {
        /// The number of bytes.
        left: usize,
    },
}
