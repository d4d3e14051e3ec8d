//! Versions of a service's state that cost no copy of it.
//!
//! The engine keeps a version of the state for each round, to publish it or to return to it. If
//! those were clones, the next change would copy a path of nodes of the user's map with all their
//! keys and values, which takes longer than everything else that a node does for a request. So the
//! user's state is changed in place, and a [`StateVersion`] is only a position in the list of
//! records that follow the committed state:
//!
//! - Every node has the committed state. [`StateVersion::commit`] applies records to it.
//! - The leader also has a [`SpeculativeState`], to which it applies records when they are pushed.
//!   It begins as a clone of the committed state, and shares less with it the more is changed.
//! - Only readers and snapshots clone the committed state, and so does the leader to undo a failed
//!   request.
//! - Readers wait while the committed state changes. So a large commit is applied to a clone, which
//!   then replaces it.
//! - The list has encoded records. Each is decoded, applied and freed before the next one, so that
//!   the allocator reuses the same memory for all of them.
//!
//! A version is valid until a later one is committed, or a record is pushed to an earlier one. The
//! engine never returns to such a version: it pushes to an earlier one only when it has dropped all
//! later ones.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_node::replica::CodecError;
use quorate_types::{Panic, catch_panic};

use crate::encoding::apply_change;
use crate::state_dropper::StateDropper;
use crate::state_machine::{Change, StateMachine};

/// A commit with more records is applied to a clone, so that readers wait for a few milliseconds at
/// most.
const MAX_IN_PLACE_RECORDS: usize = 1000;

/// The size of an allocation for small records and responses.
const BUFFER_BYTES: usize = 32 * 1024;

/// The committed state and some records after it.
pub(crate) struct StateVersion<S: StateMachine> {
    /// All versions that derive from one snapshot share it.
    base: Arc<Mutex<BaseState<S>>>,
    /// The number of records since the snapshot.
    record_count: u64,
}

struct BaseState<S: StateMachine> {
    /// `None` after a failed commit, which may have left half of a change.
    state: Option<S::State>,
    /// The number of records between the snapshot and `state`.
    record_count: u64,
    /// The records from `state` to the latest version.
    later_records: VecDeque<Change>,
}

/// The reason why a version has no state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateError {
    #[error(transparent)]
    Decode(#[from] CodecError),
    #[error("cannot apply a committed batch: {0}")]
    Panicked(#[from] Panic),
    #[error("the state is lost, because a committed record could not be applied")]
    Lost,
}

impl<S: StateMachine> StateVersion<S> {
    /// The version that is this committed state.
    pub(crate) fn new(state: S::State) -> StateVersion<S> {
        let base =
            BaseState { state: Some(state), record_count: 0, later_records: VecDeque::new() };
        StateVersion { base: Arc::new(Mutex::new(base)), record_count: 0 }
    }

    /// Adds an encoded record. It replaces the records of the later versions.
    pub(crate) fn push(&mut self, record: Change) {
        let mut base = self.base.lock();
        let count = self.count_after(&base);
        base.later_records.truncate(count);
        base.later_records.push_back(record);
        self.record_count += 1;
    }

    /// The state of this version, if it has too many new records to commit them in place.
    pub(crate) fn prepare_commit(&self) -> Result<Option<S::State>, StateError> {
        let is_large = self.count_after(&self.base.lock()) > MAX_IN_PLACE_RECORDS;
        is_large.then(|| self.try_to_state()).transpose()
    }

    /// Makes this version the committed state, with the result of
    /// [`prepare_commit`](Self::prepare_commit). Returns the state that it has replaced, if any.
    /// After an error no version has a state.
    pub(crate) fn commit(
        &self,
        prepared: Result<Option<S::State>, StateError>,
    ) -> Result<Option<S::State>, StateError> {
        let mut base = self.base.lock();
        let count = self.count_after(&base);
        let earlier = base.state.take();
        base.record_count = self.record_count;

        let records = base.later_records.drain(..count);
        let (state, replaced) = match prepared? {
            Some(state) => {
                drop(records);
                (state, earlier)
            }
            None => (apply_records::<S>(earlier, records)?, None),
        };
        base.state = Some(state);
        Ok(replaced)
    }

    /// Whether both versions derive from one snapshot.
    pub(crate) fn has_base_of(&self, other: &StateVersion<S>) -> bool {
        Arc::ptr_eq(&self.base, &other.base)
    }

    /// The state of this version.
    ///
    /// # Panics
    /// If a record cannot be decoded or applied, now or in a commit.
    pub(crate) fn to_state(&self) -> S::State {
        self.try_to_state().unwrap_or_else(|error| panic!("{error}"))
    }

    fn try_to_state(&self) -> Result<S::State, StateError> {
        let base = self.base.lock();
        let state = catch_panic(|| base.state.clone())?;
        let records: Vec<Change> =
            base.later_records.range(..self.count_after(&base)).cloned().collect();
        drop(base);

        apply_records::<S>(state, records.into_iter())
    }

    /// The number of records that the committed state does not have.
    fn count_after(&self, base: &BaseState<S>) -> usize {
        let count = self.record_count.checked_sub(base.record_count);
        let count = count.expect("no later version is committed") as usize;
        assert!(count <= base.later_records.len(), "the records of a version were replaced");
        count
    }
}

fn apply_records<S: StateMachine>(
    state: Option<S::State>,
    mut records: impl Iterator<Item = Change>,
) -> Result<S::State, StateError> {
    let mut state = state.ok_or(StateError::Lost)?;
    catch_panic(move || {
        records.try_for_each(|record| apply_change::<S>(&mut state, &record))?;
        Ok(state)
    })?
}

impl<S: StateMachine> Clone for StateVersion<S> {
    fn clone(&self) -> Self {
        StateVersion { base: Arc::clone(&self.base), ..*self }
    }
}

/// The state of the leader's latest version.
pub(crate) struct SpeculativeState<S: StateMachine> {
    state: S::State,
    record_count: u64,
    /// The free room for [`store`](Self::store).
    buffer: BytesMut,
    dropper: StateDropper,
}

impl<S: StateMachine> Drop for SpeculativeState<S> {
    fn drop(&mut self) {
        self.dropper.drop_state(std::mem::take(&mut self.state));
    }
}

impl<S: StateMachine> SpeculativeState<S> {
    pub(crate) fn new(version: &StateVersion<S>, dropper: &StateDropper) -> SpeculativeState<S> {
        let state = version.to_state();
        let record_count = version.record_count;
        SpeculativeState { state, record_count, buffer: BytesMut::new(), dropper: dropper.clone() }
    }

    /// Whether this is the state of the leader's version. It is not if the engine has dropped the
    /// records of a request.
    pub(crate) fn is_state_of(&self, version: &StateVersion<S>) -> bool {
        self.record_count == version.record_count
    }

    pub(crate) fn state(&self) -> &S::State {
        &self.state
    }

    /// Keeps an encoded record or response until its commit. Small ones share an allocation,
    /// because the allocator is slow to free many at once.
    pub(crate) fn store(&mut self, encoded: Vec<u8>) -> Bytes {
        if encoded.len() > BUFFER_BYTES / 8 {
            return encoded.into();
        }

        if self.buffer.capacity() < encoded.len() {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(&encoded);
        self.buffer.split().freeze()
    }

    /// Applies a record that was pushed to the leader's version.
    pub(crate) fn apply(&mut self, record: &S::Record) {
        // It is counted first, so that a state which a panic has damaged is that of no version.
        self.record_count += 1;
        S::apply(&mut self.state, record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Changes, EarlyReturn};

    /// Its state is the list of its records.
    struct Numbers;

    impl StateMachine for Numbers {
        type State = Vec<usize>;
        type Record = usize;
        type Request = ();
        type Response = ();

        fn apply(numbers: &mut Vec<usize>, number: &usize) {
            numbers.push(*number);
        }

        fn snapshot(numbers: Vec<usize>) -> impl Iterator<Item = usize> + Send + 'static {
            numbers.into_iter()
        }

        fn handle(&self, _: &mut Changes<'_, Self>, (): &()) -> Result<(), EarlyReturn> {
            Ok(())
        }
    }

    fn with_records(
        version: &StateVersion<Numbers>,
        numbers: impl IntoIterator<Item = usize>,
    ) -> StateVersion<Numbers> {
        let mut later = version.clone();
        for number in numbers {
            later.push(Change { bytes: number.to_string().into(), is_strict: true });
        }
        later
    }

    #[test]
    fn records_of_a_dropped_version_are_replaced() {
        let committed = with_records(&StateVersion::new(vec![1]), [2]);
        assert_eq!(with_records(&committed, [3, 4]).to_state(), [1, 2, 3, 4]);

        let next = with_records(&committed, [5]);
        committed.commit(committed.prepare_commit()).unwrap();
        assert_eq!((committed.to_state(), next.to_state()), (vec![1, 2], vec![1, 2, 5]));
    }

    #[test]
    fn a_commit_of_any_size_keeps_the_later_records() {
        for count in [1, MAX_IN_PLACE_RECORDS + 1] {
            let committed = with_records(&StateVersion::new(Vec::new()), 0..count);
            let next = with_records(&committed, [count]);
            committed.commit(committed.prepare_commit()).unwrap();
            assert!(next.to_state().into_iter().eq(0..=count));
        }
    }

    #[test]
    fn after_an_unreadable_record_no_version_has_a_state() {
        let mut version = with_records(&StateVersion::new(Vec::new()), [1]);
        version.push(Change { bytes: "two".into(), is_strict: true });
        let error = version.commit(version.prepare_commit()).unwrap_err().to_string();
        assert!(error.starts_with("this version of Numbers cannot read the record two"), "{error}");

        let later = with_records(&version, [3]);
        assert!(matches!(later.commit(later.prepare_commit()), Err(StateError::Lost)));
    }
}
