//! Faulty controllers.

use std::cell::Cell;
use std::time::Duration;

use quorate_engine::conformance::controller::{HandlerProperty, HandlerSuite};
use quorate_engine::{CommandHandler, EarlyReturn, Proposal, ReplicatedState};
use quorate_types::{MonoTime, Offset};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    RefusesEveryCommand,
    PanicsOnACommand,
    PanicsOnAnExpiredCommand,
    ProposesAnInvalidRecord,
    ProposesTooMuchInATask,
    BootstrapsTwice,
    CannotRestoreItsSoftState,
    PanicsAfterAnAppend,
    PanicsAfterAFailure,
    PausesForever,
    RunsATaskForever,
    CountsOutsideOfTheState,
    AppliesMoreOnTheLeader,
    KeepsTheQuotaOfFailedCommands,
}

const FAULTS: [(Fault, HandlerProperty); 13] = [
    (Fault::PanicsOnACommand, HandlerProperty::NoPanic),
    (Fault::PanicsOnAnExpiredCommand, HandlerProperty::NoPanic),
    (Fault::ProposesAnInvalidRecord, HandlerProperty::ValidRecords),
    (Fault::ProposesTooMuchInATask, HandlerProperty::ValidRecords),
    (Fault::BootstrapsTwice, HandlerProperty::Bootstrap),
    (Fault::CannotRestoreItsSoftState, HandlerProperty::Bootstrap),
    (Fault::PanicsAfterAnAppend, HandlerProperty::SoftState),
    (Fault::PanicsAfterAFailure, HandlerProperty::SoftState),
    (Fault::PausesForever, HandlerProperty::Terminates),
    (Fault::RunsATaskForever, HandlerProperty::Terminates),
    (Fault::CountsOutsideOfTheState, HandlerProperty::Deterministic),
    (Fault::AppliesMoreOnTheLeader, HandlerProperty::SameStateOnStandby),
    (Fault::KeepsTheQuotaOfFailedCommands, HandlerProperty::FailedCommands),
];

thread_local! {
    static COMMAND_COUNT: Cell<u64> = const { Cell::new(0) };
    /// How many records are applied twice.
    static RECORDS_TO_APPLY_TWICE: Cell<u64> = const { Cell::new(0) };
}

/// Adds up the commands.
struct Sum(Fault);

#[derive(Debug, Clone)]
enum Record {
    Start,
    Add(u64),
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("started twice")]
struct StartedTwice;

impl ReplicatedState for Sum {
    type State = Option<u64>;
    type Record = Record;
    type Error = StartedTwice;

    fn apply(sum: &mut Option<u64>, record: &Record, _: Offset) -> Result<(), StartedTwice> {
        match (record, &mut *sum) {
            (Record::Start, None) => *sum = Some(0),
            (Record::Start, Some(_)) => return Err(StartedTwice),
            (Record::Add(more), sum) => {
                let twice = RECORDS_TO_APPLY_TWICE.get();
                RECORDS_TO_APPLY_TWICE.set(twice.saturating_sub(1));
                *sum = Some(sum.unwrap_or(0) + more * if twice > 0 { 2 } else { 1 });
            }
        }
        Ok(())
    }
}

impl CommandHandler for Sum {
    type Command = u64;
    type Response = Option<u64>;
    /// The number of commands, which a quota could limit.
    type SoftState = u64;
    type Task = ();

    fn new_soft_state(&self, sum: &Option<u64>, _: MonoTime) -> u64 {
        assert!(self.0 != Fault::CannotRestoreItsSoftState || sum.is_none_or(|sum| sum < 100));
        0
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        if proposal.state().is_none() || self.0 == Fault::BootstrapsTwice {
            proposal.push(Record::Start)?;
        }
        Ok(())
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &u64,
    ) -> Result<Option<u64>, EarlyReturn> {
        *proposal.soft_state_mut() += 1;
        match self.0 {
            Fault::RefusesEveryCommand => return Ok(None),
            Fault::PanicsOnACommand => assert_ne!(*command, 13),
            Fault::ProposesAnInvalidRecord if *command == 13 => proposal.push(Record::Start)?,
            Fault::PausesForever if *command == 13 => return Err(proposal.pause(())),
            Fault::CountsOutsideOfTheState => {
                let count = COMMAND_COUNT.replace(COMMAND_COUNT.get() + 1);
                proposal.push(Record::Add(count))?;
            }
            _ => {}
        }
        proposal.push(Record::Add(*command))?;
        Ok(*proposal.state())
    }

    fn tasks(&self) -> Vec<((), Duration)> {
        vec![((), Duration::from_secs(2))]
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        (): (),
    ) -> Result<Option<Duration>, EarlyReturn> {
        if self.0 == Fault::ProposesTooMuchInATask {
            (0..20_000).try_for_each(|_| proposal.push(Record::Add(1)))?;
        }
        Ok(Some(match self.0 {
            Fault::RunsATaskForever => Duration::ZERO,
            _ => Duration::from_secs(2),
        }))
    }

    fn on_record_appended(
        &self,
        _: &mut u64,
        _: &Option<u64>,
        record: &Record,
        _: Offset,
        _: MonoTime,
    ) {
        let panics = self.0 == Fault::PanicsAfterAnAppend && matches!(record, Record::Add(13));
        assert!(!panics, "no session");
    }

    fn on_command_expired(&self, _: &mut u64, _: &Option<u64>, _: &u64) {
        assert_ne!(self.0, Fault::PanicsOnAnExpiredCommand);
    }

    fn on_command_failed(&self, soft: &mut u64) {
        assert_ne!(self.0, Fault::PanicsAfterAFailure);
        if self.0 != Fault::KeepsTheQuotaOfFailedCommands {
            *soft -= 1;
        }
    }
}

fn suite(fault: Fault) -> HandlerSuite<Sum> {
    let new_controller = move || {
        RECORDS_TO_APPLY_TWICE.set(u64::from(fault == Fault::AppliesMoreOnTheLeader) * 5);
        Sum(fault)
    };
    HandlerSuite::new(new_controller, |rng, _| rng.below(30)).describe_soft_state(u64::to_string)
}

mod sum {
    quorate_engine::controller_tests!(super::suite(super::Fault::None));
}

#[test]
fn each_faulty_controller_violates_the_expected_property() {
    for (fault, property) in FAULTS {
        super::assert_violated(&fault, suite(fault).check(), property);
    }
}

#[test]
fn a_suite_that_checks_nothing_fails() {
    for suite in [suite(Fault::RefusesEveryCommand), suite(Fault::None).histories(0)] {
        for property in HandlerProperty::ALL {
            assert!(suite.check_property(property).unwrap_err().is_unchecked, "{property:?}");
        }
    }
}

#[test]
fn a_property_does_not_pass_if_another_violation_ends_every_history() {
    let suite = suite(Fault::BootstrapsTwice).histories(3);
    let violation = suite.check_property(HandlerProperty::SameStateOnStandby).unwrap_err();
    assert_eq!(violation.property, HandlerProperty::Bootstrap);
}
