//! Versions of a service's state that cost no copy of it.
//!
//! The engine keeps a version of the state for each round, to publish it or to return to it. If those were clones, the
//! next change would copy a path of nodes of the user's map with all their keys and values, which takes longer than
//! everything else that a replica does for a request. So the user's state is changed in place, and a [`StateVersion`] is
//! only the list of records that lead from the committed state to it:
//!
//! - Every replica has the committed state. [`StateVersion::commit`] applies records to it.
//! - The leader also has a [`SpeculativeState`], to which it applies records when they are pushed. It begins as a clone of the
//!   committed state, and shares less with it the more is changed.
//! - Only readers and snapshots clone the committed state, and so does the leader to undo a failed request.
//! - Readers wait while the committed state changes. So a large commit is applied to a clone, which then replaces it.
//!
//! A version is valid until a later one is committed. The engine never returns to such a version.

use std::sync::Arc;

use im::Vector;
use parking_lot::Mutex;
use quorate_types::{Panic, catch_panic};

use crate::state_dropper::StateDropper;
use crate::state_machine::StateMachine;

/// A commit with more records is applied to a clone, so that readers wait for a few milliseconds at most.
const IN_PLACE_RECORDS_MAX: usize = 1000;

/// The committed state and some records after it.
pub(crate) struct StateVersion<S: StateMachine> {
    /// All versions that derive from one snapshot share it.
    base: Arc<Mutex<BaseState<S>>>,
    /// The latest records of this version, among them all that the base does not have.
    records: Vector<Arc<S::Record>>,
    /// The number of records since the snapshot.
    record_count: u64,
}

struct BaseState<S: StateMachine> {
    /// `None` after a panic of `apply`, which may have left half of a change.
    state: Option<S::State>,
    record_count: u64,
}

impl<S: StateMachine> StateVersion<S> {
    /// The version that is this committed state.
    pub(crate) fn new(state: S::State) -> StateVersion<S> {
        let base = BaseState { state: Some(state), record_count: 0 };
        StateVersion { base: Arc::new(Mutex::new(base)), records: Vector::new(), record_count: 0 }
    }

    pub(crate) fn push(&mut self, record: Arc<S::Record>) {
        let uncommitted_count = self.count_after(&self.base.lock());
        while self.records.len() > uncommitted_count {
            self.records.pop_front();
        }

        self.records.push_back(record);
        self.record_count += 1;
    }

    /// The state of this version, if it has too many new records to commit them in place.
    ///
    /// # Errors
    /// If `apply` panics.
    pub(crate) fn prepare_commit(&self) -> Result<Option<S::State>, Panic> {
        let is_large = self.count_after(&self.base.lock()) > IN_PLACE_RECORDS_MAX;
        is_large.then(|| catch_panic(|| self.to_state())).transpose()
    }

    /// Makes this version the committed state, with the result of [`prepare_commit`](Self::prepare_commit). Returns the
    /// state that it has replaced, if any.
    ///
    /// # Errors
    /// If `apply` panics or has panicked. No version has a state from then on.
    pub(crate) fn commit(
        &self,
        prepared: Result<Option<S::State>, Panic>,
    ) -> Result<Option<S::State>, Panic> {
        let mut base = self.base.lock();
        let earlier = base.state.take();
        let (state, replaced) = match prepared? {
            Some(state) => (state, earlier),
            None => catch_panic(|| {
                let mut state = earlier.expect(STATE_LOST);
                self.apply_records(&mut state, self.count_after(&base));
                (state, None)
            })?,
        };
        *base = BaseState { state: Some(state), record_count: self.record_count };
        Ok(replaced)
    }

    /// Whether both versions derive from one snapshot.
    pub(crate) fn has_base_of(&self, other: &StateVersion<S>) -> bool {
        Arc::ptr_eq(&self.base, &other.base)
    }

    /// The state of this version.
    ///
    /// # Panics
    /// If `apply` panics, or did so in a commit.
    pub(crate) fn to_state(&self) -> S::State {
        let base = self.base.lock();
        let (mut state, count) = (base.state.clone().expect(STATE_LOST), self.count_after(&base));
        drop(base);

        self.apply_records(&mut state, count);
        state
    }

    /// The number of records that the base does not have.
    fn count_after(&self, base: &BaseState<S>) -> usize {
        let count = self.record_count.checked_sub(base.record_count);
        count.expect("no later version is committed") as usize
    }

    /// Applies the last `count` records.
    fn apply_records(&self, state: &mut S::State, count: usize) {
        for record in self.records.iter().skip(self.records.len() - count) {
            S::apply(state, record);
        }
    }
}

const STATE_LOST: &str = "the state is lost, because a committed record could not be applied";

impl<S: StateMachine> Clone for StateVersion<S> {
    fn clone(&self) -> Self {
        StateVersion { base: Arc::clone(&self.base), records: self.records.clone(), ..*self }
    }
}

/// The state of the leader's latest version.
pub(crate) struct SpeculativeState<S: StateMachine> {
    state: S::State,
    record_count: u64,
    dropper: StateDropper,
}

impl<S: StateMachine> Drop for SpeculativeState<S> {
    fn drop(&mut self) {
        self.dropper.drop_state(std::mem::take(&mut self.state));
    }
}

impl<S: StateMachine> SpeculativeState<S> {
    pub(crate) fn new(version: &StateVersion<S>, dropper: &StateDropper) -> SpeculativeState<S> {
        let (state, record_count) = (version.to_state(), version.record_count);
        SpeculativeState { state, record_count, dropper: dropper.clone() }
    }

    /// Whether this is the state of the leader's version. It is not if the engine has dropped the records of a request.
    pub(crate) fn is_state_of(&self, version: &StateVersion<S>) -> bool {
        self.record_count == version.record_count
    }

    pub(crate) fn state(&self) -> &S::State {
        &self.state
    }

    /// Applies a record that was pushed to the leader's version.
    pub(crate) fn apply(&mut self, record: &S::Record) {
        // It is counted first, so that a state which a panic has damaged is that of no version.
        self.record_count += 1;
        S::apply(&mut self.state, record);
    }
}
