//! Faulty state machines.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use quorate_engine::conformance::state_machine::{StateProperty, StateSuite};
use quorate_engine::{ReplicatedState, TransactionMarker};
use quorate_types::{Offset, Rng};

const CORRECT: u8 = 0;
const PANICS: u8 = 1;
const DOES_NOTHING: u8 = 2;
const COUNTS_OUTSIDE_OF_THE_STATE: u8 = 3;
const ACCEPTS_A_RECORD_ONCE: u8 = 4;
const CLONES_SHARE_MEMORY: u8 = 5;
const CLONES_LOSE_A_COUNTER: u8 = 6;
const SNAPSHOT_LOSES_THE_SUM: u8 = 7;
const SNAPSHOT_CANNOT_BE_LOADED: u8 = 8;
const SNAPSHOT_LOSES_A_COUNTER: u8 = 9;
const ERRORS_CHANGE_THE_STATE: u8 = 10;

thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Adds up the records. Every tenth one counts twice.
struct Sum<const FAULT: u8>;

#[derive(Default)]
struct State<const FAULT: u8> {
    sum: Rc<Cell<u64>>,
    /// The number of records, which is not compared.
    count: u64,
}

impl<const FAULT: u8> Clone for State<FAULT> {
    fn clone(&self) -> Self {
        State {
            sum: match FAULT {
                CLONES_SHARE_MEMORY => Rc::clone(&self.sum),
                _ => Rc::new(Cell::new(self.sum.get())),
            },
            count: match FAULT {
                CLONES_LOSE_A_COUNTER => 0,
                _ => self.count,
            },
        }
    }
}

impl<const FAULT: u8> PartialEq for State<FAULT> {
    fn eq(&self, other: &Self) -> bool {
        self.sum == other.sum
    }
}

impl<const FAULT: u8> fmt::Debug for State<FAULT> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.sum.get())
    }
}

#[derive(Debug, Clone, PartialEq)]
enum Record {
    Add(u64),
    Begin,
    End,
    Abort,
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{0} is too large")]
struct TooLarge(u64);

impl<const FAULT: u8> ReplicatedState for Sum<FAULT> {
    type State = State<FAULT>;
    type Record = Record;
    type Error = TooLarge;

    fn apply(state: &mut State<FAULT>, record: &Record, _: Offset) -> Result<(), TooLarge> {
        let Record::Add(number) = record else { unreachable!("a transaction marker was applied") };
        let calls = COUNT.replace(COUNT.get() + 1);
        match FAULT {
            PANICS => assert_ne!(*number, 13),
            DOES_NOTHING => return Ok(()),
            COUNTS_OUTSIDE_OF_THE_STATE => state.count = calls,
            ACCEPTS_A_RECORD_ONCE if calls % 100 == 99 => return Err(TooLarge(0)),
            ERRORS_CHANGE_THE_STATE => state.sum.set(state.sum.get() + 1),
            _ => {}
        }
        if *number > 90 {
            return Err(TooLarge(*number));
        }
        state.count += 1;
        let factor = if state.count.is_multiple_of(10) { 2 } else { 1 };
        state.sum.set(state.sum.get() + number * factor);
        Ok(())
    }

    fn transaction_marker(record: &Record) -> TransactionMarker {
        match record {
            Record::Add(_) => TransactionMarker::None,
            Record::Begin => TransactionMarker::Begin,
            Record::End => TransactionMarker::End,
            Record::Abort => TransactionMarker::Abort,
        }
    }
}

fn suite<const FAULT: u8>() -> StateSuite<Sum<FAULT>> {
    let new_records = |rng: &mut Rng| {
        let new_record = |rng: &mut Rng| match rng.below(30) {
            0 => Record::Begin,
            1 => Record::End,
            2 => Record::Abort,
            _ => Record::Add(rng.below(100)),
        };
        (0..rng.index(60)).map(|_| new_record(rng)).collect()
    };
    StateSuite::<Sum<FAULT>>::new(new_records).errors_keep_state().with_snapshots(|state| {
        let mut loaded = state.clone();
        match FAULT {
            SNAPSHOT_LOSES_THE_SUM => loaded.sum.set(0),
            SNAPSHOT_CANNOT_BE_LOADED => return Err("the file has no footer".into()),
            SNAPSHOT_LOSES_A_COUNTER => loaded.count = 0,
            _ => {}
        }
        Ok(loaded)
    })
}

mod sum {
    quorate_engine::state_machine_tests!(super::suite::<{ super::CORRECT }>());
}

#[test]
fn each_faulty_state_machine_violates_the_expected_property() {
    fn check<const FAULT: u8>(name: &str, property: StateProperty) {
        super::assert_violated(&name, suite::<FAULT>().check(), property);
    }
    check::<PANICS>("panics on a record", StateProperty::NoPanic);
    check::<DOES_NOTHING>("ignores all records", StateProperty::ChangesState);
    let property = StateProperty::Deterministic;
    check::<COUNTS_OUTSIDE_OF_THE_STATE>("counts outside of the state", property);
    check::<ACCEPTS_A_RECORD_ONCE>("rejects records at random", property);
    let property = StateProperty::IndependentClones;
    check::<CLONES_SHARE_MEMORY>("clones share memory", property);
    check::<CLONES_LOSE_A_COUNTER>("clones lose a counter", StateProperty::Pieces);
    check::<SNAPSHOT_LOSES_THE_SUM>("the snapshot loses the sum", StateProperty::Snapshot);
    let property = StateProperty::Snapshot;
    check::<SNAPSHOT_CANNOT_BE_LOADED>("the snapshot cannot be loaded", property);
    let property = StateProperty::ContinuesAfterSnapshot;
    check::<SNAPSHOT_LOSES_A_COUNTER>("the snapshot loses a counter", property);
    let property = StateProperty::ErrorsKeepState;
    check::<ERRORS_CHANGE_THE_STATE>("a rejected record changes the state", property);
}

#[test]
fn a_violation_message_names_the_record_that_panicked() {
    let message = suite::<PANICS>().check().unwrap_err().to_string();
    assert!(message.starts_with("NoPanic is violated: the last step panicked"), "{message}");
    let last = message.lines().last().unwrap();
    assert!(last.starts_with("  apply Add(13) at offset "), "{message}");
}

#[test]
fn a_suite_that_checks_nothing_fails() {
    let no_records = StateSuite::<Sum<CORRECT>>::new(|_| Vec::new());
    for property in StateProperty::ALL {
        let violation = no_records.check_property(property).unwrap_err();
        assert_eq!(violation.property, StateProperty::ChangesState);
    }

    let no_errors = StateSuite::<Sum<CORRECT>>::new(|_| vec![Record::Add(1)]).errors_keep_state();
    assert!(no_errors.check().unwrap_err().is_unchecked);
}
