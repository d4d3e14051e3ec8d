//! The trait of a replicated state machine: a state, and the records that change it.
//!
//! Only applying a record changes the state, on every node and in the same order. So a leader, a
//! standby and a reader end up with the same state.

use quorate_types::{Epoch, Offset, OffsetAndEpoch, WallTime};

/// A deterministic state machine whose input is a log of records.
///
/// It is a set of functions, not a value: the result may depend on nothing but the state and the
/// record.
pub trait ReplicatedState: Sized {
    /// The state. It is cloned once a round, so clones must be cheap, for example by using
    /// persistent maps.
    ///
    /// Without transactions, the engine changes an earlier clone only after it has given up all
    /// later clones. So the clones may share one list of their records.
    type State: Clone + Default;
    /// One change of the state, as it is in the log.
    type Record: Clone;
    /// The reason why a record cannot be applied to a state.
    type Error: std::error::Error + Clone + Send + Sync + 'static;

    /// Applies the `record` at `offset` to `state`.
    ///
    /// After an error `state` may be half changed; the caller drops it. Never called for records
    /// whose [`transaction_marker`](ReplicatedState::transaction_marker) is not
    /// [`TransactionMarker::None`].
    fn apply(
        state: &mut Self::State,
        record: &Self::Record,
        offset: Offset,
    ) -> Result<(), Self::Error>;

    /// Whether `record` begins or ends a transaction. The default is for state machines without
    /// transactions.
    fn transaction_marker(record: &Self::Record) -> TransactionMarker {
        let _ = record;
        TransactionMarker::None
    }
}

/// The role of a record in a transaction. Records between `Begin` and `End` become visible
/// together, records between `Begin` and `Abort` never.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionMarker {
    /// An ordinary record.
    None,
    /// Begins a transaction.
    Begin,
    /// Makes the records of the transaction visible.
    End,
    /// Reverts the records of the transaction.
    Abort,
}

/// A batch of the log, decoded.
///
/// A control batch belongs to the log itself: it has no records here, but its `end` is beyond its
/// `base`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecodedBatch<R> {
    /// The offset of the first record.
    pub base: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The epoch of the leader that appended the batch.
    pub epoch: Epoch,
    /// When the leader appended it.
    pub appended_at: WallTime,
    /// The records, one per offset; empty for a control batch.
    pub records: Vec<R>,
}

impl<R> DecodedBatch<R> {
    /// A batch of `records` that starts at `base`.
    pub fn data(
        base: Offset,
        epoch: Epoch,
        appended_at: WallTime,
        records: Vec<R>,
    ) -> DecodedBatch<R> {
        let end = Offset(base.0.saturating_add(records.len() as i64));
        DecodedBatch { base, end, epoch, appended_at, records }
    }

    /// A control batch.
    pub fn control(
        base: Offset,
        end: Offset,
        epoch: Epoch,
        appended_at: WallTime,
    ) -> DecodedBatch<R> {
        DecodedBatch { base, end, epoch, appended_at, records: Vec::new() }
    }
}

/// The reason why a batch, a record or a snapshot could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError<E> {
    /// The state machine rejected the record.
    #[error("the record at offset {offset} cannot be applied: {error}")]
    Rejected {
        /// The offset of the record.
        offset: Offset,
        /// The error of the state machine.
        error: E,
    },
    /// A transaction begins within another transaction, or ends without a begin.
    #[error(
        "unexpected transaction marker {marker:?} at offset {offset}, open transaction: {open:?}"
    )]
    UnexpectedMarker {
        /// The offset of the record.
        offset: Offset,
        /// Its marker.
        marker: TransactionMarker,
        /// The offset at which the open transaction begins, if there is one.
        open: Option<Offset>,
    },
    /// The batch does not start where the applied records end.
    #[error("expected a batch at offset {expected}, got {base}..{end}")]
    OffsetGap {
        /// The offset after the last applied record.
        expected: Offset,
        /// The start of the batch.
        base: Offset,
        /// The end of the batch.
        end: Offset,
    },
    /// The batch has more or fewer records than offsets.
    #[error("the batch {base}..{end} has {records} records")]
    RecordCountMismatch {
        /// The start of the batch.
        base: Offset,
        /// The end of the batch.
        end: Offset,
        /// The number of its records.
        records: usize,
    },
    /// The batch or snapshot has a negative offset, or ends before its start.
    #[error("{base}..{end} is not a valid range of offsets")]
    InvalidOffsets {
        /// The start of the batch; zero for a snapshot.
        base: Offset,
        /// The end of the batch or snapshot.
        end: Offset,
    },
    /// The epoch of the batch or snapshot contradicts the applied records. In one log, each offset
    /// has one epoch, and epochs never decrease.
    #[error("the records up to {end} and the applied ones up to {applied} are of different logs")]
    DivergedLog {
        /// The end of the applied records.
        applied: OffsetAndEpoch,
        /// The end of the batch or snapshot.
        end: OffsetAndEpoch,
    },
}
