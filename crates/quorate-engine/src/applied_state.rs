//! A state and how much of the log it holds.
//!
//! Brokers and standby controllers use an `AppliedState` to follow the log. A leader keeps a copy
//! for each uncommitted round.
//!
//! Invariants:
//! - The *stable* state holds no record of an open transaction, however the log is split into
//!   batches and commits.
//! - A batch is applied completely or not at all.

use std::cmp::Ordering;
use std::fmt;

use quorate_types::{Epoch, Offset, OffsetAndEpoch, WallTime};

use crate::state_machine::{ApplyError, DecodedBatch, ReplicatedState, TransactionMarker};

/// The state of a state machine at an offset of the log.
///
/// ```
/// # use quorate_engine::{AppliedState, DecodedBatch, ReplicatedState, TransactionMarker};
/// # use quorate_types::{Epoch, Offset, WallTime};
/// # use std::convert::Infallible;
/// struct Sum;
/// impl ReplicatedState for Sum {
///     type State = i64;
///     type Record = Option<i64>; // `None` begins a transaction
///     type Error = Infallible;
///     fn apply(sum: &mut i64, record: &Option<i64>, _: Offset) -> Result<(), Infallible> {
///         *sum += record.unwrap_or(0);
///         Ok(())
///     }
///     fn transaction_marker(record: &Option<i64>) -> TransactionMarker {
///         match record {
///             Some(_) => TransactionMarker::None,
///             None => TransactionMarker::Begin,
///         }
///     }
/// }
///
/// let mut applied = AppliedState::<Sum>::default();
/// let batch = DecodedBatch::data(Offset(0), Epoch(1), WallTime(0), vec![Some(1), None, Some(2)]);
/// applied.apply_batch(&batch).unwrap();
/// assert_eq!(applied.end(), Offset(3));
/// assert_eq!(applied.stable_state(), (&1, Offset(1))); // without the open transaction
/// ```
#[doc(alias = "SnapshotRegistry")]
pub struct AppliedState<M: ReplicatedState> {
    state: M::State,
    end: OffsetAndEpoch,
    last_append_time: WallTime,
    transaction: Option<OpenTransaction<M::State>>,
}

/// A state from which a snapshot can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateSnapshot<'a, S> {
    /// The state.
    pub state: &'a S,
    /// The offset after its last record, and the epoch of that record.
    pub end: OffsetAndEpoch,
    /// When its last batch was appended.
    pub last_append_time: WallTime,
}

#[derive(Clone)]
struct OpenTransaction<S> {
    start_offset: Offset,
    state_before: S,
}

impl<M: ReplicatedState> AppliedState<M> {
    /// The empty state at the start of the log.
    pub fn new() -> AppliedState<M> {
        AppliedState::from_snapshot(M::State::default(), OffsetAndEpoch::default(), WallTime(0))
    }

    /// A state that holds everything before `end`, where `last_append_time` is the append time of
    /// its last batch.
    pub fn from_snapshot(
        state: M::State,
        end: OffsetAndEpoch,
        last_append_time: WallTime,
    ) -> AppliedState<M> {
        AppliedState { state, end, last_append_time, transaction: None }
    }

    /// Applies one batch. See [`apply_batches`](Self::apply_batches).
    pub fn apply_batch(
        &mut self,
        batch: &DecodedBatch<M::Record>,
    ) -> Result<(), ApplyError<M::Error>> {
        self.apply_batches(std::slice::from_ref(batch))
    }

    /// Applies consecutive committed batches and skips those that are already applied.
    ///
    /// # Errors
    /// When a record cannot be applied, or the batches do not continue the log. Nothing is changed
    /// then.
    pub fn apply_batches(
        &mut self,
        batches: &[DecodedBatch<M::Record>],
    ) -> Result<(), ApplyError<M::Error>> {
        let before = self.clone();
        for batch in batches {
            if let Err(error) = self.try_apply_batch(batch) {
                *self = before;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Replaces the state by that of a snapshot. Ignores a late snapshot, which would undo applied
    /// records. Returns whether the state was replaced.
    ///
    /// # Errors
    /// [`ApplyError::InvalidOffsets`] or [`ApplyError::DivergedLog`]. Nothing is changed then.
    pub fn install_snapshot(
        &mut self,
        state: M::State,
        end: OffsetAndEpoch,
        last_append_time: WallTime,
    ) -> Result<bool, ApplyError<M::Error>> {
        self.validate_position(Offset::ZERO, end)?;

        // The next batches continue the open transaction, which a snapshot cannot hold.
        let drops_transaction = end.offset == self.end() && self.transaction.is_some();
        if end.offset < self.end() || drops_transaction {
            return Ok(false);
        }

        *self = AppliedState::from_snapshot(state, end, last_append_time);
        Ok(true)
    }

    /// The state without the open transaction, and the end of what it holds.
    pub fn stable_state(&self) -> (&M::State, Offset) {
        match &self.transaction {
            None => (&self.state, self.end.offset),
            Some(transaction) => (&transaction.state_before, transaction.start_offset),
        }
    }

    /// The offset after the last applied batch.
    pub fn end(&self) -> Offset {
        self.end.offset
    }

    /// When the last applied batch was appended.
    pub fn last_append_time(&self) -> WallTime {
        self.last_append_time
    }

    /// The offset at which the open transaction begins, if there is one.
    pub fn transaction_start_offset(&self) -> Option<Offset> {
        self.transaction.as_ref().map(|transaction| transaction.start_offset)
    }

    /// The content of a snapshot. `None` while a transaction is open.
    pub fn snapshot(&self) -> Option<StateSnapshot<'_, M::State>> {
        // A snapshot cannot hold an open transaction: a node that loads it could not apply the
        // abort.
        if self.transaction.is_some() {
            return None;
        }

        Some(StateSnapshot {
            state: &self.state,
            end: self.end,
            last_append_time: self.last_append_time,
        })
    }

    /// The epoch of the last applied batch.
    pub(crate) fn epoch(&self) -> Epoch {
        self.end.epoch
    }

    /// The state with the records of the open transaction.
    pub(crate) fn latest_state(&self) -> &M::State {
        &self.state
    }

    /// Applies the record at the end offset. After an error the state is invalid.
    pub(crate) fn apply_record(&mut self, record: &M::Record) -> Result<(), ApplyError<M::Error>> {
        let offset = self.end.offset;
        match (M::transaction_marker(record), self.transaction_start_offset()) {
            (TransactionMarker::None, _) => {
                M::apply(&mut self.state, record, offset)
                    .map_err(|error| ApplyError::Rejected { offset, error })?;
            }
            (TransactionMarker::Begin, None) => {
                self.transaction = Some(OpenTransaction {
                    start_offset: offset,
                    state_before: self.state.clone(),
                });
            }
            (TransactionMarker::End, Some(_)) => self.transaction = None,
            (TransactionMarker::Abort, Some(_)) => {
                if let Some(transaction) = self.transaction.take() {
                    self.state = transaction.state_before;
                }
            }
            (marker, open) => return Err(ApplyError::UnexpectedMarker { offset, marker, open }),
        }

        self.end.offset += 1;
        Ok(())
    }

    /// Advances to `end` over the log's own records.
    pub(crate) fn skip_control_records(&mut self, end: Offset, epoch: Epoch) {
        debug_assert!(end >= self.end.offset, "{end} is before {}", self.end);
        self.end = OffsetAndEpoch { offset: end, epoch };
    }

    /// Sets the epoch and the append time of the last records.
    pub(crate) fn set_last_append(&mut self, epoch: Epoch, time: WallTime) {
        self.end.epoch = epoch;
        self.last_append_time = time;
    }

    /// Checks that the records from `base` to `end` can be in the same log as the applied records.
    pub(crate) fn validate_position(
        &self,
        base: Offset,
        end: OffsetAndEpoch,
    ) -> Result<(), ApplyError<M::Error>> {
        if base < Offset::ZERO || end.offset < base {
            return Err(ApplyError::InvalidOffsets { base, end: end.offset });
        }

        let applied = self.end;
        let is_same_log = match end.offset.cmp(&applied.offset) {
            // Without a record on both sides there are no epochs to compare.
            _ if base == end.offset || applied.offset == Offset::ZERO => true,
            Ordering::Less => end.epoch <= applied.epoch,
            Ordering::Equal => end.epoch == applied.epoch,
            Ordering::Greater => end.epoch >= applied.epoch,
        };
        if is_same_log { Ok(()) } else { Err(ApplyError::DivergedLog { applied, end }) }
    }

    /// Checks what must hold for every committed batch, whether it is new or repeated.
    pub(crate) fn validate_batch(
        &self,
        batch: &DecodedBatch<M::Record>,
    ) -> Result<(), ApplyError<M::Error>> {
        let DecodedBatch { base, end, epoch, .. } = *batch;
        self.validate_position(base, OffsetAndEpoch { offset: end, epoch })?;

        // A control batch has offsets but no records.
        let records = batch.records.len();
        if records > 0 && end - base != records as i64 {
            return Err(ApplyError::RecordCountMismatch { base, end, records });
        }
        Ok(())
    }

    fn try_apply_batch(
        &mut self,
        batch: &DecodedBatch<M::Record>,
    ) -> Result<(), ApplyError<M::Error>> {
        let DecodedBatch { base, end, .. } = *batch;
        let expected = self.end.offset;

        self.validate_batch(batch)?;
        if end <= expected {
            return Ok(());
        }

        // A node that skips a record, or applies one twice, differs from the others from then on.
        if base != expected {
            return Err(ApplyError::OffsetGap { expected, base, end });
        }

        for record in &batch.records {
            self.apply_record(record)?;
        }
        self.end = OffsetAndEpoch { offset: end, epoch: batch.epoch };
        self.last_append_time = batch.appended_at;
        debug_assert!(
            self.transaction_start_offset() < Some(end),
            "the stable state includes the open transaction"
        );
        Ok(())
    }
}

impl<M: ReplicatedState> Default for AppliedState<M> {
    fn default() -> Self {
        AppliedState::new()
    }
}

impl<M: ReplicatedState> Clone for AppliedState<M> {
    fn clone(&self) -> Self {
        AppliedState {
            state: self.state.clone(),
            end: self.end,
            last_append_time: self.last_append_time,
            transaction: self.transaction.clone(),
        }
    }
}

impl<M: ReplicatedState> fmt::Debug for AppliedState<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppliedState")
            .field("end", &self.end)
            .field("open_transaction", &self.transaction_start_offset())
            .finish_non_exhaustive()
    }
}
