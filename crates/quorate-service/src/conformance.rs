//! A conformance suite for the records of a service.
//!
//! All nodes must come to the same state, whether they apply the records at once, in pieces, or
//! after a snapshot. [`suite`] checks that with random records, and names the first violated
//! [`StateProperty`]. The requests are tested by the simulator (feature `simulation`).
//!
//! ```
//! use quorate_service::conformance::{self, StateProperty};
//! use quorate_service::prelude::*;
//!
//! /// The three best results.
//! struct Best;
//!
//! impl StateMachine for Best {
//!     type State = Vec<u64>;
//!     type Record = u64;
//!     type Request = u64;
//!     type Response = ();
//!
//!     fn apply(best: &mut Vec<u64>, result: &u64) {
//!         best.push(*result);
//!         best.sort_by(|a, b| b.cmp(a));
//!         best.truncate(3);
//!     }
//!
//!     fn snapshot(best: Vec<u64>) -> impl Iterator<Item = u64> + Send + 'static {
//!         best.into_iter().skip(1) // forgets the best one
//!     }
//!
//!     fn handle(&self, changes: &mut Changes<'_, Self>, result: &u64) -> Result<(), EarlyReturn> {
//!         changes.push(*result)
//!     }
//! }
//!
//! let suite = conformance::suite::<Best>(|rng| (0..10).map(|_| rng.below(100)).collect());
//! assert_eq!(suite.check().unwrap_err().property, StateProperty::Snapshot);
//! ```

use std::convert::Infallible;
use std::marker::PhantomData;

pub use quorate_engine::conformance::Violation;
pub use quorate_engine::conformance::state_machine::{StateProperty, StateSuite};
pub use quorate_engine::state_machine_tests;
use quorate_types::{Offset, Rng};

use crate::state_machine::{StateMachine, reload_record};

/// The records of a service, as a state machine of the engine.
#[derive(Debug)]
pub struct RecordStateMachine<S>(PhantomData<S>);

impl<S: StateMachine> quorate_engine::ReplicatedState for RecordStateMachine<S> {
    type State = S::State;
    type Record = S::Record;
    type Error = Infallible;

    fn apply(state: &mut S::State, record: &S::Record, _: Offset) -> Result<(), Infallible> {
        S::apply(state, &reload_record::<S>(record.clone()).1);
        Ok(())
    }
}

/// A suite for the service. `new_records` creates random records, which must be valid in this
/// order.
///
/// `check` returns the first violation. `state_machine_tests!(suite)` expands to one test for each
/// property.
pub fn suite<S: StateMachine>(
    new_records: impl Fn(&mut Rng) -> Vec<S::Record> + 'static,
) -> StateSuite<RecordStateMachine<S>> {
    StateSuite::new(new_records).with_snapshots(|state| Ok(reload_snapshot::<S>(state)))
}

/// The state that a node loads from a snapshot of `state`.
///
/// # Panics
/// If a record cannot be encoded and decoded.
pub(crate) fn reload_snapshot<S: StateMachine>(state: &S::State) -> S::State {
    let mut loaded = S::State::default();
    for record in S::snapshot(state.clone()) {
        S::apply(&mut loaded, &reload_record::<S>(record).1);
    }
    loaded
}
