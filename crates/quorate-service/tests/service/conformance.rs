//! Services conform to the suite for their records, or it names their fault.

use quorate_service::conformance::{self, StateProperty, StateSuite, state_machine_tests};
use quorate_service::prelude::*;

/// Locks and their owners.
struct Locks;

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Change {
    Held(String, u64),
    Freed(String),
}

impl StateMachine for Locks {
    type State = OrdMap<String, u64>;
    type Record = Change;
    type Request = Change;
    type Response = ();

    fn apply(locks: &mut Self::State, change: &Change) {
        match change.clone() {
            Change::Held(name, owner) => drop(locks.insert(name, owner)),
            Change::Freed(name) => drop(locks.remove(&name)),
        }
    }

    fn snapshot(locks: Self::State) -> impl Iterator<Item = Change> + Send + 'static {
        locks.into_iter().map(|(name, owner)| Change::Held(name, owner))
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, change: &Change) -> Result<(), EarlyReturn> {
        changes.push(change.clone())
    }
}

fn lock_suite() -> StateSuite<conformance::RecordStateMachine<Locks>> {
    conformance::suite(|rng| {
        let changes = (0..rng.below(50)).map(|owner| match rng.below(8) {
            name @ 0..5 => Change::Held(name.to_string(), owner),
            name => Change::Freed((name - 5).to_string()),
        });
        changes.collect()
    })
}

state_machine_tests!(lock_suite());

/// A number that is not in the records' JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct UnserializedNumber {
    #[serde(skip)]
    number: Option<u64>,
}

/// Expects a field that is lost in the log.
struct LosesAField;

impl StateMachine for LosesAField {
    type State = u64;
    type Record = UnserializedNumber;
    type Request = u64;
    type Response = ();

    fn apply(sum: &mut u64, record: &UnserializedNumber) {
        *sum += record.number.expect("a number");
    }

    fn snapshot(sum: u64) -> impl Iterator<Item = UnserializedNumber> + Send + 'static {
        std::iter::once(UnserializedNumber { number: Some(sum) })
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, number: &u64) -> Result<(), EarlyReturn> {
        let number = Some(*number);
        changes.push(UnserializedNumber { number })
    }
}

#[test]
fn records_are_applied_as_they_are_read_from_the_log() {
    let suite = conformance::suite::<LosesAField>(|_| vec![UnserializedNumber { number: Some(1) }]);
    let violation = suite.check().unwrap_err();
    assert_eq!(violation.property, StateProperty::NoPanic, "{violation}");
    assert!(violation.details.contains("a number"), "{violation}");
}
