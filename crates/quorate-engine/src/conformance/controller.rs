//! A conformance suite for controllers, for the properties that all of them share.
//!
//! A [`HandlerSuite`] runs random commands on a [`SingleNode`], some of which expire, fail or are
//! followed by a change of the leader. Its `check` names the first violated [`HandlerProperty`],
//! and [`controller_tests!`](crate::controller_tests) expands to one test for each.
//!
//! ```
//! # use quorate_engine::{CommandHandler, EarlyReturn, Proposal, ReplicatedState};
//! # use quorate_types::{MonoTime, Offset};
//! # use std::convert::Infallible;
//! use quorate_engine::conformance::controller::{HandlerProperty, HandlerSuite};
//!
//! /// Adds up the commands. `limit` is the largest one that it can handle.
//! struct Sum {
//!     limit: u64,
//! }
//! # impl ReplicatedState for Sum {
//! #     type State = u64;
//! #     type Record = u64;
//! #     type Error = Infallible;
//! #     fn apply(sum: &mut u64, more: &u64, _: Offset) -> Result<(), Infallible> {
//! #         *sum += more;
//! #         Ok(())
//! #     }
//! # }
//! # impl CommandHandler for Sum {
//! #     type Command = u64;
//! #     type Response = u64;
//! #     type SoftState = ();
//! #     type Task = ();
//! #     fn new_soft_state(&self, _: &u64, _: MonoTime) {}
//! #     fn handle(
//! #         &self,
//! #         proposal: &mut Proposal<'_, Self>,
//! #         more: &u64,
//! #     ) -> Result<u64, EarlyReturn> {
//! #         assert!(*more <= self.limit);
//! #         proposal.push(*more)?;
//! #         Ok(*proposal.state())
//! #     }
//! # }
//!
//! let suite = |limit| HandlerSuite::new(move || Sum { limit }, |rng, _| rng.below(100));
//! suite(99).check().unwrap();
//! assert_eq!(suite(50).check().unwrap_err().property, HandlerProperty::NoPanic);
//! ```

use std::cell::Cell;
use std::fmt::{self, Debug};
use std::time::Duration;

use quorate_types::Rng;

use super::{CheckFailure, Steps, Violation, check_histories, describe_difference};
use crate::applied_state::AppliedState;
use crate::controller::CommandHandler;
use crate::output::{CommandError, EngineError, ErrorCause};
use crate::single_node::SingleNode;

/// The number of steps in a history.
const STEPS_PER_HISTORY: usize = 40;

/// The longest time between two steps.
const MAX_STEP_INTERVAL: Duration = Duration::from_secs(5);

/// The number of rounds after which a command, or the tasks of a pause, should be done.
const MAX_ROUNDS: usize = 1_000;

/// A property of a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum HandlerProperty {
    /// Neither a command nor a task causes a panic.
    NoPanic,
    /// Commands that run in steps end, and tasks are not always due at once.
    Terminates,
    /// Commands and tasks propose only records that can be applied. A task whose records need
    /// several batches [allows that](crate::Proposal::allow_split).
    ValidRecords,
    /// A new leader can create its soft state and bootstrap, with an empty log and at any later
    /// time.
    Bootstrap,
    /// The soft state can be updated for every appended record and command, and after a failed
    /// command.
    SoftState,
    /// The same commands, times and random numbers lead to the same responses and records.
    Deterministic,
    /// A node that applies the log has the same state as the leader.
    SameStateOnStandby,
    /// A failed command leaves the soft state as it was; see [`CommandHandler::on_command_failed`]
    /// and [`HandlerSuite::describe_soft_state`].
    FailedCommands,
}

impl HandlerProperty {
    /// All properties, in the order in which they are checked.
    pub const ALL: [HandlerProperty; 8] = [
        HandlerProperty::NoPanic,
        HandlerProperty::Terminates,
        HandlerProperty::ValidRecords,
        HandlerProperty::Bootstrap,
        HandlerProperty::SoftState,
        HandlerProperty::Deterministic,
        HandlerProperty::SameStateOnStandby,
        HandlerProperty::FailedCommands,
    ];
}

type NewCommand<C> = Box<dyn Fn(&mut Rng, &SingleNode<C>) -> <C as CommandHandler>::Command>;
type DescribeSoftState<S> = Box<dyn Fn(&S) -> String>;

/// The controller, and the commands to run.
pub struct HandlerSuite<C: CommandHandler> {
    new_controller: Box<dyn Fn() -> C>,
    new_command: NewCommand<C>,
    describe_soft_state: Option<DescribeSoftState<C::SoftState>>,
    histories: u64,
}

impl<C: CommandHandler> fmt::Debug for HandlerSuite<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Suite").field("histories", &self.histories).finish_non_exhaustive()
    }
}

impl<C: CommandHandler> HandlerSuite<C> {
    /// A suite with 30 histories. `new_command` creates a command, which may depend on the state of
    /// the node.
    pub fn new(
        new_controller: impl Fn() -> C + 'static,
        new_command: impl Fn(&mut Rng, &SingleNode<C>) -> C::Command + 'static,
    ) -> HandlerSuite<C> {
        HandlerSuite {
            new_controller: Box::new(new_controller),
            new_command: Box::new(new_command),
            describe_soft_state: None,
            histories: 30,
        }
    }

    /// Also checks [`HandlerProperty::FailedCommands`]. `describe` returns what a command may count
    /// in the soft state.
    #[must_use]
    pub fn describe_soft_state(
        mut self,
        describe: impl Fn(&C::SoftState) -> String + 'static,
    ) -> Self {
        self.describe_soft_state = Some(Box::new(describe));
        self
    }

    /// The number of random histories for each property.
    #[must_use]
    pub fn histories(mut self, histories: u64) -> Self {
        self.histories = histories;
        self
    }
}

type CheckResult = Result<(), CheckFailure<HandlerProperty>>;

impl<C: CommandHandler> HandlerSuite<C>
where
    C::State: PartialEq + Debug,
    C::Record: Debug,
    C::Command: Debug,
    C::Response: Debug,
{
    /// Checks all properties.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), Violation<HandlerProperty>> {
        HandlerProperty::ALL.into_iter().try_for_each(|property| self.check_property(property))
    }

    /// Checks one property.
    ///
    /// # Errors
    /// The first violation. Violations of [`HandlerProperty::NoPanic`] and
    /// [`HandlerProperty::Terminates`] are always reported. The check also fails if no command
    /// writes a record.
    pub fn check_property(
        &self,
        property: HandlerProperty,
    ) -> Result<(), Violation<HandlerProperty>> {
        let has_written = Cell::new(false);
        check_histories(
            property,
            HandlerProperty::NoPanic,
            &[HandlerProperty::Terminates],
            self.histories,
            |rng, steps| {
                let mut again = rng.clone();
                let (node, results) = self.run_history(rng, steps, &has_written)?;

                match property {
                    HandlerProperty::Deterministic => {
                        *steps = Steps::default();
                        let (_, other_results) =
                            self.run_history(&mut again, steps, &has_written)?;
                        compare_results(&results, &other_results, steps)
                    }
                    HandlerProperty::SameStateOnStandby => check_standby(&node),
                    _ => Ok(()),
                }
            },
        )?;

        if !has_written.get() {
            let details =
                "no command has written a record; generate commands that the controller accepts";
            return Err(Violation::unchecked(property, details));
        }
        Ok(())
    }

    /// Runs a random history. Returns what each step led to, and sets `has_written` if a command
    /// has appended a record.
    fn run_history(
        &self,
        rng: &mut Rng,
        steps: &mut Steps,
        has_written: &Cell<bool>,
    ) -> Result<(SingleNode<C>, Vec<String>), CheckFailure<HandlerProperty>> {
        steps.add(format_args!("become the leader of an empty log"));
        let mut node = SingleNode::new((self.new_controller)(), rng.next_u64());
        let mut results = Vec::new();
        let mut errors = 0;
        check_errors(&node, &mut errors)?;

        for _ in 0..STEPS_PER_HISTORY {
            let end = node.end();
            let mut response = String::new();

            match rng.below(12) {
                0 => {
                    let time = rng.duration(Duration::ZERO, MAX_STEP_INTERVAL);
                    steps.add(format_args!("run the tasks of {time:?}"));
                    if !node.advance_time_with_round_limit(time, MAX_ROUNDS) {
                        let details = format!("a task is still due after {MAX_ROUNDS} rounds");
                        return Err((HandlerProperty::Terminates, details));
                    }
                }
                1 => {
                    steps.add(format_args!("become the leader again"));
                    node.fail_over();
                }
                2 => {
                    let command = (self.new_command)(rng, &node);
                    steps.add(format_args!("let {command:?} expire in the queue"));
                    node.expire_command(command);
                }
                3 => {
                    let command = (self.new_command)(rng, &node);
                    steps.add(format_args!("{command:?}, whose records are too large"));
                    let before = self.soft_state_description(&node);
                    let result = node.execute_as_too_large(command, MAX_ROUNDS);
                    check_errors(&node, &mut errors)?;

                    if matches!(result, Some(Err(CommandError::TooLarge))) {
                        compare_soft_states(&self.soft_state_description(&node), &before)?;
                    }
                }
                _ => {
                    let command = (self.new_command)(rng, &node);
                    steps.add(format_args!("{command:?}"));
                    let Some(result) = node.execute_with_round_limit(command, MAX_ROUNDS) else {
                        let details = format!("a command is not done after {MAX_ROUNDS} rounds");
                        return Err((HandlerProperty::Terminates, details));
                    };
                    response = format!("{result:?}");
                    has_written.set(has_written.get() || node.end() > end);
                }
            }

            check_errors(&node, &mut errors)?;
            results.push(format!("{response}, with the records {:?}", node.records_from(end)));
        }
        Ok((node, results))
    }

    /// The description of the soft state, if the suite has one.
    fn soft_state_description(&self, node: &SingleNode<C>) -> String {
        match &self.describe_soft_state {
            Some(describe) => describe(node.soft_state()),
            None => String::new(),
        }
    }
}

fn compare_soft_states(after: &String, before: &String) -> CheckResult {
    if after == before {
        return Ok(());
    }

    let difference = describe_difference(after, before);
    let details = format!("after the failed command the soft state is {difference}");
    Err((HandlerProperty::FailedCommands, details))
}

/// Checks the errors that the engine has reported since the last call.
fn check_errors<C: CommandHandler>(node: &SingleNode<C>, checked: &mut usize) -> CheckResult {
    let new = &node.errors()[*checked..];
    *checked += new.len();
    let Some(error) = new.first() else {
        return Ok(());
    };

    let property = match error {
        EngineError::Bootstrap { .. } => HandlerProperty::Bootstrap,
        // These errors come from a driver, and say nothing about the handler.
        EngineError::Unapplied { .. }
        | EngineError::Raft { .. }
        | EngineError::UnreportedCommit { .. }
        | EngineError::UnreportedLeadership { .. }
        | EngineError::UnknownRead { .. }
        | EngineError::InvalidEpochStart { .. }
        | EngineError::LogEndMismatch { .. } => return Ok(()),
        EngineError::SoftState { .. } => HandlerProperty::SoftState,
        EngineError::Command { cause, .. }
        | EngineError::Task { cause, .. }
        | EngineError::Committed { cause } => match cause {
            ErrorCause::Panicked(_) => HandlerProperty::NoPanic,
            ErrorCause::ApplyFailed(_)
            | ErrorCause::CommitBeyondLog { .. }
            | ErrorCause::ForeignBatch { .. }
            | ErrorCause::TooLarge
            | ErrorCause::Abandoned(_)
            | ErrorCause::Unsupported(_) => HandlerProperty::ValidRecords,
        },
    };
    Err((property, error.to_string()))
}

/// Compares the results of two equal histories. `steps` belongs to the second history.
fn compare_results(first: &[String], second: &[String], steps: &mut Steps) -> CheckResult {
    let Some(wrong) = first.iter().zip(second).position(|(a, b)| a != b) else {
        return Ok(());
    };

    // The first step is the election.
    steps.0.truncate(wrong + 2);
    let difference = describe_difference(&second[wrong], &first[wrong]);
    let details = format!("the second time the last step led to {difference}");
    Err((HandlerProperty::Deterministic, details))
}

/// Applies the log to an empty state.
fn check_standby<C: CommandHandler>(node: &SingleNode<C>) -> CheckResult
where
    C::State: PartialEq + Debug,
{
    let mut standby = AppliedState::<C>::new();
    let property = HandlerProperty::SameStateOnStandby;
    if let Err(error) = standby.apply_batches(node.log().batches()) {
        return Err((property, format!("a standby cannot apply the log: {error}")));
    }

    let (state, _) = standby.stable_state();
    if state == node.state() {
        return Ok(());
    }
    let difference = describe_difference(state, node.state());
    Err((property, format!("the state of a standby is {difference}")))
}

/// Expands to one test for each
/// [`HandlerProperty`](crate::conformance::controller::HandlerProperty) of a controller. The
/// argument is a [`HandlerSuite`](crate::conformance::controller::HandlerSuite), such as
/// `HandlerSuite::new(|| Locks, |rng, _| random_request(rng))`.
#[macro_export]
macro_rules! controller_tests {
    ($suite:expr) => {
        $crate::controller_tests!(@tests $suite,
            no_panic NoPanic,
            terminates Terminates,
            valid_records ValidRecords,
            bootstrap Bootstrap,
            soft_state SoftState,
            deterministic Deterministic,
            same_state_on_standby SameStateOnStandby,
            failed_commands FailedCommands
        );
    };
    (@tests $suite:expr, $($name:ident $property:ident),*) => {
        $(
            #[test]
            fn $name() {
                let property = $crate::conformance::controller::HandlerProperty::$property;
                if let Err(violation) = $suite.check_property(property) {
                    panic!("{violation}");
                }
            }
        )*
    };
}
