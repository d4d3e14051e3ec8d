//! The errors of decoding and encoding.

use std::fmt;

/// Malformed input.
///
/// The details are boxed, because every read returns this type in its `Result`.
#[derive(Clone, PartialEq, Eq)]
pub struct DecodeError(Box<DecodeErrorDetails>);

#[derive(Clone, PartialEq, Eq)]
struct DecodeErrorDetails {
    kind: DecodeErrorKind,
    offset: usize,
    field: Option<&'static str>,
}

impl DecodeError {
    /// An error at that byte of the frame.
    pub fn new(kind: DecodeErrorKind, offset: usize) -> DecodeError {
        DecodeError(Box::new(DecodeErrorDetails { kind, offset, field: None }))
    }

    /// Adds the name of the field. An existing name is kept, so the innermost field is reported.
    #[must_use]
    #[cold]
    pub fn in_field(mut self, field: &'static str) -> DecodeError {
        self.0.field.get_or_insert(field);
        self
    }

    /// The kind of the error.
    pub fn kind(&self) -> DecodeErrorKind {
        self.0.kind
    }

    /// The byte of the frame at which the error was found.
    pub fn offset(&self) -> usize {
        self.0.offset
    }

    /// The field, as `Struct.field`, if known.
    pub fn field(&self) -> Option<&'static str> {
        self.0.field
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}", self.0.kind, self.0.offset)?;
        match self.0.field {
            Some(field) => write!(f, ", in {field}"),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DecodeError({self})")
    }
}

impl std::error::Error for DecodeError {}

/// The kinds of decoding errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// The frame or the tagged field ends too early.
    #[error("{needed} bytes are needed, {left} are left")]
    Truncated {
        /// The number of bytes of the value.
        needed: usize,
        /// The number of remaining bytes.
        left: usize,
    },
    /// A varint is too large for its type.
    #[error("a varint does not fit its type")]
    VarintTooLong,
    /// A string is not UTF-8.
    #[error("a string is not UTF-8")]
    NotUtf8,
    /// A null value where this version does not allow it.
    #[error("an unexpected null")]
    UnexpectedNull,
    /// A length or an element count below -1.
    #[error("a negative length: {length}")]
    NegativeLength {
        /// The length.
        length: i64,
    },
    /// A string is longer than 32,767 bytes.
    #[error("a string of {length} bytes is longer than 32767 bytes")]
    StringTooLong {
        /// The length in bytes.
        length: usize,
    },
    /// An element count is larger than the remaining bytes can hold.
    #[error("{count} elements are declared, but the remaining bytes hold at most {max}")]
    TooManyElements {
        /// The declared count.
        count: usize,
        /// The largest possible count.
        max: usize,
    },
    /// The frame has more entries than the [reader's limit](super::Reader::with_max_entries).
    #[error("more than {max} entries")]
    TooManyEntries {
        /// The limit.
        max: usize,
    },
    /// The allocations exceed the limit for the frame's size.
    #[error(
        "an allocation of {needed} bytes exceeds the limit of this frame, {left} bytes are left"
    )]
    AllocationLimit {
        /// The size of the rejected allocation, in bytes.
        needed: usize,
        /// The bytes that may still be allocated for this frame.
        left: usize,
    },
    /// The first byte of a nullable struct is neither -1 nor 1.
    #[error("a nullable struct starts with {byte}, not with -1 or 1")]
    InvalidPresence {
        /// The byte.
        byte: i8,
    },
    /// A tagged field is longer than its value.
    #[error("tagged field {tag} has {left} trailing bytes")]
    TagNotConsumed {
        /// The tag.
        tag: u32,
        /// The number of trailing bytes.
        left: usize,
    },
    /// A struct has two tagged fields with the same tag.
    #[error("tagged field {tag} appears twice")]
    DuplicateTag {
        /// The tag.
        tag: u32,
    },
    /// The frame is longer than the message.
    #[error("{left} trailing bytes")]
    Trailing {
        /// The number of trailing bytes.
        left: usize,
    },
    /// The version is not supported.
    #[error("{message} has no version {version}")]
    UnsupportedVersion {
        /// The message's name.
        message: &'static str,
        /// The version.
        version: i16,
    },
    /// The API key is unknown.
    #[error("unknown API key {key}")]
    UnknownApiKey {
        /// The key.
        key: i16,
    },
    /// The metadata record key is unknown.
    #[error("unknown metadata record key {key}")]
    UnknownRecordKey {
        /// The key.
        key: u32,
    },
    /// The frame version of a metadata record is not 1.
    #[error("unknown record frame version {version}")]
    UnknownFrameVersion {
        /// The version.
        version: u32,
    },
    /// The control record type is unknown.
    #[error("unknown control record type {kind}")]
    UnknownControlType {
        /// The type.
        kind: i16,
    },
    /// A well-formed value is invalid, for instance a duplicate voter.
    #[error("{reason}")]
    Invalid {
        /// The reason.
        reason: &'static str,
    },
}

/// A message cannot be encoded in the requested version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The version is not supported.
    #[error("{message} has no version {version}")]
    UnsupportedVersion {
        /// The message's name.
        message: &'static str,
        /// The version.
        version: i16,
    },
    /// A field has a value, but the version does not have the field.
    #[error("{field} is set, but version {version} does not have it")]
    FieldNotInVersion {
        /// The field, as `Struct.field`.
        field: &'static str,
        /// The version.
        version: i16,
    },
    /// A field is null, but the version does not allow it.
    #[error("{field} is null, but version {version} does not support that")]
    NullInVersion {
        /// The field, as `Struct.field`.
        field: &'static str,
        /// The version.
        version: i16,
    },
    /// A string is longer than 32,767 bytes, or another value is too long for its length prefix.
    #[error("a value of {length} bytes or elements is too long for its length prefix")]
    TooLong {
        /// The length.
        length: usize,
    },
    /// An unknown tagged field has the same tag as a known one.
    #[error("tagged field {tag} is set twice")]
    TagConflict {
        /// The tag.
        tag: u32,
    },
    /// The API key is unknown.
    #[error("unknown API key {key}")]
    UnknownApiKey {
        /// The key.
        key: i16,
    },
}
