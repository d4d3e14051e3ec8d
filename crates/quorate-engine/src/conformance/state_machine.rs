//! A conformance suite for state machines.
//!
//! A [`StateSuite`] applies random logs as the nodes of a cluster do: at once or in pieces, after a
//! snapshot, and on clones of the state. All must end with the same state. Its `check` names the
//! first violated [`StateProperty`], and [`state_machine_tests!`](crate::state_machine_tests)
//! expands to one test for each.
//!
//! ```
//! use std::collections::BTreeMap;
//! use std::convert::Infallible;
//!
//! use quorate_engine::ReplicatedState;
//! use quorate_engine::conformance::state_machine::{StateProperty, StateSuite};
//! use quorate_types::Offset;
//!
//! /// A map from names to values.
//! struct Values;
//!
//! impl ReplicatedState for Values {
//!     type State = BTreeMap<String, u64>;
//!     type Record = (String, u64);
//!     type Error = Infallible;
//!
//!     fn apply(
//!         values: &mut Self::State,
//!         (name, value): &Self::Record,
//!         _: Offset,
//!     ) -> Result<(), Infallible> {
//!         values.insert(name.clone(), *value);
//!         Ok(())
//!     }
//! }
//!
//! let suite = || {
//!     StateSuite::<Values>::new(|rng| {
//!         let records = 0..rng.below(20);
//!         records.map(|value| (format!("name-{}", rng.below(5)), value)).collect()
//!     })
//! };
//! suite().check().unwrap();
//!
//! // A snapshot that loses the last value.
//! let suite = suite().with_snapshots(|values| {
//!     let mut loaded = values.clone();
//!     loaded.pop_last();
//!     Ok(loaded)
//! });
//! assert_eq!(suite.check().unwrap_err().property, StateProperty::Snapshot);
//! ```

use std::cell::Cell;
use std::error::Error;
use std::fmt::{self, Debug};

use quorate_types::{Epoch, Rng, WallTime};

use super::{CheckFailure, Steps, Violation, check_histories, describe_difference};
use crate::applied_state::{AppliedState, StateSnapshot};
use crate::state_machine::{ApplyError, DecodedBatch, ReplicatedState};

/// A property of a state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum StateProperty {
    /// No record causes a panic.
    NoPanic,
    /// Some records change the state. Otherwise the suite would test nothing.
    ChangesState,
    /// The same records lead to the same state, and none of them is rejected the second time.
    Deterministic,
    /// A clone of the state does not change with the original.
    IndependentClones,
    /// A log that is applied in pieces, each on a clone of the state, leads to the same state as at
    /// once.
    Pieces,
    /// A state equals the state that is loaded from its snapshot.
    Snapshot,
    /// Further records have the same effect on a loaded state.
    ContinuesAfterSnapshot,
    /// A rejected record does not change the state. The engine does not need this: see
    /// [`StateSuite::errors_keep_state`].
    ErrorsKeepState,
}

impl StateProperty {
    /// All properties, in the order in which they are checked.
    pub const ALL: [StateProperty; 8] = [
        StateProperty::NoPanic,
        StateProperty::ChangesState,
        StateProperty::Deterministic,
        StateProperty::IndependentClones,
        StateProperty::Pieces,
        StateProperty::Snapshot,
        StateProperty::ContinuesAfterSnapshot,
        StateProperty::ErrorsKeepState,
    ];
}

type NewRecords<M> = Box<dyn Fn(&mut Rng) -> Vec<<M as ReplicatedState>::Record>>;
type Reload<S> = Box<dyn Fn(&S) -> Result<S, Box<dyn Error>>>;

/// The logs to apply, and what the state machine promises.
pub struct StateSuite<M: ReplicatedState> {
    new_records: NewRecords<M>,
    reload: Option<Reload<M::State>>,
    errors_keep_state: bool,
    histories: u64,
}

impl<M: ReplicatedState> fmt::Debug for StateSuite<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Suite")
            .field("has_snapshot", &self.reload.is_some())
            .field("errors_keep_state", &self.errors_keep_state)
            .field("histories", &self.histories)
            .finish_non_exhaustive()
    }
}

impl<M: ReplicatedState> StateSuite<M> {
    /// A suite with 100 random logs. `new_records` creates one log. A record that is rejected is
    /// skipped, so the records need not all be valid.
    pub fn new(new_records: impl Fn(&mut Rng) -> Vec<M::Record> + 'static) -> StateSuite<M> {
        StateSuite {
            new_records: Box::new(new_records),
            reload: None,
            errors_keep_state: false,
            histories: 100,
        }
    }

    /// Also checks snapshots. `reload` writes a snapshot of a state and loads it again.
    #[must_use]
    pub fn with_snapshots(
        mut self,
        reload: impl Fn(&M::State) -> Result<M::State, Box<dyn Error>> + 'static,
    ) -> Self {
        self.reload = Some(Box::new(reload));
        self
    }

    /// Also checks [`StateProperty::ErrorsKeepState`].
    #[must_use]
    pub fn errors_keep_state(mut self) -> Self {
        self.errors_keep_state = true;
        self
    }

    /// The number of random logs for each property.
    #[must_use]
    pub fn histories(mut self, histories: u64) -> Self {
        self.histories = histories;
        self
    }
}

type CheckResult = Result<(), CheckFailure<StateProperty>>;

impl<M: ReplicatedState> StateSuite<M>
where
    M::State: PartialEq + Debug,
    M::Record: Debug,
{
    /// Checks all properties.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), Violation<StateProperty>> {
        StateProperty::ALL.into_iter().try_for_each(|property| self.check_property(property))
    }

    /// Checks one property.
    ///
    /// # Errors
    /// The first violation. A panic is a violation of [`StateProperty::NoPanic`]. If no record
    /// changes the state, every check reports [`StateProperty::ChangesState`].
    pub fn check_property(&self, property: StateProperty) -> Result<(), Violation<StateProperty>> {
        let changed = Cell::new(false);
        let rejected = Cell::new(false);
        check_histories(property, StateProperty::NoPanic, &[], self.histories, |rng, steps| {
            let history = History::<M>::new(self.new_valid_records(rng, steps, &rejected)?, steps)?;
            changed.set(changed.get() || *history.state.latest_state() != M::State::default());
            history.check(property, self.reload.as_ref(), rng, steps)
        })?;

        // Every property holds for a state that never changes.
        if !changed.get() {
            let details = format!(
                "no record of {} logs has changed the state; generate records that can be applied",
                self.histories
            );
            return Err(Violation::new(StateProperty::ChangesState, details));
        }
        if property == StateProperty::ErrorsKeepState && self.errors_keep_state && !rejected.get() {
            let details = "no record was rejected; generate some invalid records too";
            return Err(Violation::unchecked(property, details));
        }
        Ok(())
    }

    /// The valid records of a random log. Sets `rejected` if the log also has invalid records.
    fn new_valid_records(
        &self,
        rng: &mut Rng,
        steps: &mut Steps,
        rejected: &Cell<bool>,
    ) -> Result<Vec<M::Record>, CheckFailure<StateProperty>> {
        steps.add(format_args!("create the records"));
        let mut state = AppliedState::<M>::new();
        let mut records = Vec::new();

        for record in (self.new_records)(rng) {
            let before = state.clone();
            let Err(error) = apply_next_record(&mut state, &record, steps) else {
                records.push(record);
                continue;
            };

            let content = state.latest_state();
            let expected = before.latest_state();
            if self.errors_keep_state && content != expected {
                let difference = describe_difference(content, expected);
                let details = format!("after \"{error}\" the state is {difference}");
                return Err((StateProperty::ErrorsKeepState, details));
            }
            rejected.set(true);
            state = before;
        }
        Ok(records)
    }
}

/// Applies a record at the end, and adds that to the steps.
fn apply_next_record<M: ReplicatedState>(
    state: &mut AppliedState<M>,
    record: &M::Record,
    steps: &mut Steps,
) -> Result<(), ApplyError<M::Error>>
where
    M::Record: Debug,
{
    steps.add(format_args!("apply {record:?} at offset {}", state.end()));
    state.apply_record(record)
}

/// Valid records, and the state after them.
struct History<M: ReplicatedState> {
    records: Vec<M::Record>,
    state: AppliedState<M>,
}

impl<M: ReplicatedState> History<M>
where
    M::State: PartialEq + Debug,
    M::Record: Debug,
{
    fn new(
        records: Vec<M::Record>,
        steps: &mut Steps,
    ) -> Result<Self, CheckFailure<StateProperty>> {
        let mut state = AppliedState::new();
        apply_valid_records(StateProperty::Deterministic, &mut state, &records, steps)?;
        Ok(History { records, state })
    }

    fn check(
        &self,
        property: StateProperty,
        reload: Option<&Reload<M::State>>,
        rng: &mut Rng,
        steps: &mut Steps,
    ) -> CheckResult {
        let (first, rest) = self.records.split_at(rng.index(self.records.len() + 1));
        match property {
            StateProperty::Deterministic => {
                steps.add(format_args!("apply the same records to another state"));
                let mut state = AppliedState::<M>::new();
                apply_valid_records(property, &mut state, &self.records, steps)?;
                compare_states(property, &state, &self.state)
            }
            StateProperty::IndependentClones => {
                let mut state = AppliedState::<M>::new();
                let mut expected = AppliedState::new();
                apply_valid_records(property, &mut state, first, steps)?;
                apply_valid_records(property, &mut expected, first, steps)?;

                steps.add(format_args!("clone the first state, and continue with the original"));
                let clone = state.clone();
                apply_valid_records(property, &mut state, rest, steps)?;
                compare_states(property, &clone, &expected)
            }
            StateProperty::Pieces => self.apply_in_batches(rng, steps),
            StateProperty::Snapshot | StateProperty::ContinuesAfterSnapshot => {
                let mut state = AppliedState::<M>::new();
                apply_valid_records(property, &mut state, first, steps)?;

                // There are no snapshots during a transaction.
                let Some((reload, snapshot)) = reload.zip(state.snapshot()) else {
                    return Ok(());
                };

                let StateSnapshot { state: content, end, last_append_time } = snapshot;
                steps.add(format_args!("write a snapshot at offset {}, and load it", end.offset));
                let loaded = reload(content).map_err(|error| {
                    let details = format!("the snapshot cannot be loaded: {error}");
                    (StateProperty::Snapshot, details)
                })?;
                let mut loaded = AppliedState::from_snapshot(loaded, end, last_append_time);
                compare_states(StateProperty::Snapshot, &loaded, &state)?;

                let property = StateProperty::ContinuesAfterSnapshot;
                apply_valid_records(property, &mut loaded, rest, steps)?;
                compare_states(property, &loaded, &self.state)
            }
            StateProperty::NoPanic
            | StateProperty::ChangesState
            | StateProperty::ErrorsKeepState => Ok(()),
        }
    }

    /// Applies the records in batches, as a standby does.
    fn apply_in_batches(&self, rng: &mut Rng, steps: &mut Steps) -> CheckResult {
        let mut state = AppliedState::<M>::new();
        let mut rest = &self.records[..];
        while !rest.is_empty() {
            let (piece, later) = rest.split_at(1 + rng.index(rest.len()));
            rest = later;

            let batch = DecodedBatch::data(state.end(), Epoch(1), WallTime(0), piece.to_vec());
            steps.add(format_args!(
                "clone the state, and apply a batch with the records {}..{}",
                batch.base, batch.end
            ));
            state = state.clone();
            if let Err(error) = state.apply_batch(&batch) {
                let details = format!("the records were accepted before, but now \"{error}\"");
                return Err((StateProperty::Pieces, details));
            }
        }

        compare_states(StateProperty::Pieces, &state, &self.state)
    }
}

/// Applies records that were accepted before.
fn apply_valid_records<M: ReplicatedState>(
    property: StateProperty,
    state: &mut AppliedState<M>,
    records: &[M::Record],
    steps: &mut Steps,
) -> CheckResult
where
    M::Record: Debug,
{
    for record in records {
        if let Err(error) = apply_next_record(state, record, steps) {
            let details = format!("the last record was accepted before, but now \"{error}\"");
            return Err((property, details));
        }
    }
    Ok(())
}

fn compare_states<M: ReplicatedState>(
    property: StateProperty,
    state: &AppliedState<M>,
    expected: &AppliedState<M>,
) -> CheckResult
where
    M::State: PartialEq + Debug,
{
    let state = state.latest_state();
    let expected = expected.latest_state();
    if state == expected {
        return Ok(());
    }
    let difference = describe_difference(state, expected);
    Err((property, format!("the state is {difference}")))
}

/// Expands to one test for each [`StateProperty`](crate::conformance::state_machine::StateProperty)
/// of a state machine. The argument is a
/// [`StateSuite`](crate::conformance::state_machine::StateSuite).
///
/// ```
/// # use quorate_engine::{ReplicatedState, conformance::state_machine::StateSuite};
/// # struct Sum;
/// # impl ReplicatedState for Sum {
/// #     type State = u64;
/// #     type Record = u64;
/// #     type Error = std::convert::Infallible;
/// #     fn apply(sum: &mut u64, more: &u64, _: quorate_types::Offset) -> Result<(), Self::Error> {
/// #         *sum += more;
/// #         Ok(())
/// #     }
/// # }
/// # #[cfg(test)]
/// mod sum {
///     # use super::*;
///     quorate_engine::state_machine_tests!(StateSuite::<Sum>::new(|rng| vec![rng.below(9); 9]));
/// }
/// ```
#[macro_export]
macro_rules! state_machine_tests {
    ($suite:expr) => {
        $crate::state_machine_tests!(@tests $suite,
            no_panic NoPanic,
            changes_state ChangesState,
            deterministic Deterministic,
            independent_clones IndependentClones,
            pieces Pieces,
            snapshot Snapshot,
            continues_after_snapshot ContinuesAfterSnapshot,
            errors_keep_state ErrorsKeepState
        );
    };
    (@tests $suite:expr, $($name:ident $property:ident),*) => {
        $(
            #[test]
            fn $name() {
                let property = $crate::conformance::state_machine::StateProperty::$property;
                if let Err(violation) = $suite.check_property(property) {
                    panic!("{violation}");
                }
            }
        )*
    };
}
