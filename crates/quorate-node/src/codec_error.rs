//! The error of code that encodes or decodes the records and snapshots of a state machine.

use std::error::Error;

use quorate_types::{OffsetAndEpoch, Panic};

/// Why a [`Codec`](crate::replica::Codec) cannot encode or decode a record or a snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// An error of the codec's format.
    #[error(transparent)]
    Format(Box<dyn Error + Send + Sync>),
    /// A snapshot cannot be loaded.
    #[error("snapshot {id}: {reason}")]
    Snapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// What is wrong with it.
        reason: Box<dyn Error + Send + Sync>,
    },
    /// The codec has panicked while it decoded a batch.
    #[error("a record cannot be decoded: {0}")]
    DecoderPanicked(Panic),
}

impl CodecError {
    /// Wraps an error of the codec's format, or a message.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> CodecError {
        CodecError::Format(error.into())
    }

    /// Wraps the reason why the snapshot `id` cannot be loaded.
    pub fn in_snapshot(
        id: OffsetAndEpoch,
        reason: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> CodecError {
        CodecError::Snapshot { id, reason: reason.into() }
    }
}
