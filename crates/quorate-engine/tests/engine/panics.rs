//! A controller that panics: before the append one command or task fails, after it the leader
//! resigns.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use quorate_engine::{
    CommandError, CommandHandler, CommandId, EarlyReturn, Engine, EngineConfig, EngineError,
    EngineOutput, MemoryLog, Priority, Proposal, ReplicatedState,
};
use quorate_types::{MonoTime, Offset, Rng, WallTime};

/// The functions of a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hook {
    Apply,
    NewSoftState,
    Bootstrap,
    Handle,
    RunTask,
    CommandExpired,
    RecordAppended,
    CommandAppended,
    CommandFailed,
}

/// The record that panics in [`Hook::Apply`].
const PANICKING_RECORD: u64 = 13;

// These functions have no `self`, so their argument selects the panic.
const PANICS_IN_ORDERING_KEY: u64 = 1001;
const PANICS_IN_COMMAND_SIZE: u64 = 1002;
const PANICS_IN_RECEIVED_AT: u64 = 1003;
const PANICS_IN_RECORD_SIZE: u64 = 1004;
const PANICS_IN_RESPONSE_SIZE: u64 = 2000;

/// A command whose own size and whose record's size overflow any sum.
const HUGE: u64 = 1005;

/// Adds up its commands, and panics in the given function.
struct Sum {
    panics_in: Cell<Option<Hook>>,
}

impl Sum {
    fn panic_if_selected(&self, hook: Hook) {
        assert_ne!(self.panics_in.get(), Some(hook), "as the test wants");
    }
}

impl ReplicatedState for Sum {
    type State = u64;
    type Record = u64;
    type Error = Infallible;

    fn apply(sum: &mut u64, more: &u64, _: Offset) -> Result<(), Infallible> {
        *sum += more;
        assert_ne!(*more, PANICKING_RECORD);
        Ok(())
    }
}

impl CommandHandler for Sum {
    type Command = u64;
    type Response = u64;
    /// The used quota: the total, and that of the latest command.
    type SoftState = (u64, u64);
    type Task = ();

    fn new_soft_state(&self, _: &u64, _: MonoTime) -> (u64, u64) {
        self.panic_if_selected(Hook::NewSoftState);
        (0, 0)
    }

    fn bootstrap(&self, _: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        self.panic_if_selected(Hook::Bootstrap);
        Ok(())
    }

    fn handle(&self, proposal: &mut Proposal<'_, Self>, more: &u64) -> Result<u64, EarlyReturn> {
        let quota = proposal.soft_state_mut();
        *quota = (quota.0 + more, *more);
        proposal.push(*more)?;
        if *more == PANICKING_RECORD + 1 {
            self.panic_if_selected(Hook::Handle);
        }
        Ok(*proposal.state())
    }

    fn ordering_key(more: &u64) -> Option<u64> {
        assert_ne!(*more, PANICS_IN_ORDERING_KEY);
        None
    }

    fn command_size(more: &u64) -> usize {
        assert_ne!(*more, PANICS_IN_COMMAND_SIZE);
        if *more == HUGE { usize::MAX } else { 1 }
    }

    fn received_at(more: &u64) -> Option<MonoTime> {
        assert_ne!(*more, PANICS_IN_RECEIVED_AT);
        None
    }

    fn record_size(more: &u64) -> usize {
        assert_ne!(*more, PANICS_IN_RECORD_SIZE);
        if *more == HUGE { usize::MAX } else { 0 }
    }

    fn response_size(sum: &u64) -> usize {
        assert!(*sum < PANICS_IN_RESPONSE_SIZE);
        1
    }

    fn tasks(&self) -> Vec<((), Duration)> {
        vec![((), Duration::from_secs(1))]
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        (): (),
    ) -> Result<Option<Duration>, EarlyReturn> {
        proposal.push(100)?;
        self.panic_if_selected(Hook::RunTask);
        Ok(None)
    }

    fn on_command_expired(&self, _: &mut (u64, u64), _: &u64, _: &u64) {
        self.panic_if_selected(Hook::CommandExpired);
    }

    fn on_record_appended(&self, _: &mut (u64, u64), _: &u64, _: &u64, _: Offset, _: MonoTime) {
        self.panic_if_selected(Hook::RecordAppended);
    }

    fn on_command_appended(&self, _: &mut (u64, u64), _: &u64, _: &u64, _: Offset) {
        self.panic_if_selected(Hook::CommandAppended);
    }

    fn on_command_failed(&self, quota: &mut (u64, u64)) {
        self.panic_if_selected(Hook::CommandFailed);
        *quota = (quota.0 - quota.1, 0);
    }
}

type TestOutput = EngineOutput<u64, Infallible, ()>;

struct Node {
    engine: Engine<Sum>,
    log: MemoryLog<u64>,
    now: MonoTime,
}

impl Node {
    fn new(panics_in: Option<Hook>) -> Node {
        let sum = Sum { panics_in: Cell::new(panics_in) };
        let mut node = Node {
            engine: Engine::new(sum, Rng::new(1), EngineConfig::default()),
            log: MemoryLog::new(),
            now: MonoTime(1),
        };
        node.become_leader();
        node
    }

    fn become_leader(&mut self) {
        let (epoch, start) = self.log.become_leader();
        let from = self.engine.next_apply_offset().unwrap_or(start);
        self.engine.apply_committed(&self.log.read(from, start));
        self.engine.become_leader(epoch, start);
        self.process();
    }

    fn process(&mut self) {
        self.engine.process(self.now, WallTime(0), &mut self.log);
        self.engine.update_high_watermark(self.log.end());
    }

    /// Submits these commands and an expired one, runs a round, and returns the outputs.
    fn run_commands(&mut self, commands: &[u64], expired: u64) -> Vec<TestOutput> {
        for more in commands {
            let id = CommandId(*more);
            self.engine.submit(id, Priority::Admin, *more, None);
        }
        let id = CommandId(expired);
        self.engine.submit(id, Priority::Admin, expired, Some(self.now));
        self.process();
        std::iter::from_fn(|| self.engine.poll()).collect()
    }
}

fn response(outputs: &[TestOutput], id: u64) -> Option<Result<u64, CommandError>> {
    let mut responses = outputs.iter().filter_map(|output| match output {
        EngineOutput::Response { id: to, result } if to.0 == id => Some(*result),
        _ => None,
    });
    let response = responses.next();
    assert_eq!(responses.next(), None, "{id} has two responses");
    response
}

fn errors(outputs: &[TestOutput]) -> usize {
    let is_error = |output: &&TestOutput| matches!(output, EngineOutput::Error(_));
    outputs.iter().filter(is_error).count()
}

#[test]
fn a_panic_before_the_append_fails_one_command() {
    let unlucky = [
        (Hook::Apply, Some(PANICKING_RECORD)),
        (Hook::Handle, Some(PANICKING_RECORD + 1)),
        (Hook::RunTask, None),
        (Hook::CommandExpired, None),
    ];
    for (hook, id) in unlucky {
        let mut node = Node::new(Some(hook));
        node.now = node.now + Duration::from_secs(u64::from(hook == Hook::RunTask));
        let commands: Vec<u64> = [1].into_iter().chain(id).chain([2]).collect();
        let outputs = node.run_commands(&commands, 9);
        assert_eq!(errors(&outputs), 1, "{hook:?}: {outputs:?}");
        if let Some(id) = id {
            assert_eq!(response(&outputs, id), Some(Err(CommandError::Failed)), "{hook:?}");
        }
        assert!(node.log.is_leader(), "{hook:?} cost the leadership");
        assert_eq!(response(&outputs, 1), Some(Ok(1)), "{hook:?}");
        assert_eq!(response(&outputs, 2), Some(Ok(3)), "{hook:?}");
        assert!(matches!(response(&outputs, 9), Some(Err(_))), "{hook:?}");
        assert_eq!(*node.engine.state(), 3, "{hook:?}");
        assert_eq!(node.engine.soft_state().unwrap().0, 3, "quota after {hook:?}");
    }
}

#[test]
fn a_panic_while_a_command_is_inspected_fails_that_command() {
    for id in [
        PANICS_IN_ORDERING_KEY,
        PANICS_IN_COMMAND_SIZE,
        PANICS_IN_RECEIVED_AT,
        PANICS_IN_RECORD_SIZE,
        PANICS_IN_RESPONSE_SIZE,
    ] {
        let mut node = Node::new(None);
        let outputs = node.run_commands(&[1, id, 2], 9);

        assert_eq!(errors(&outputs), 1, "{id}: {outputs:?}");
        assert_eq!(response(&outputs, id), Some(Err(CommandError::Failed)));
        assert_eq!(response(&outputs, 2), Some(Ok(3)), "{id}");
        assert_eq!(*node.engine.state(), 3, "{id}");
    }
}

#[test]
fn the_largest_size_overflows_nothing() {
    let mut node = Node::new(None);
    let outputs = node.run_commands(&[1, HUGE], 9);
    assert_eq!(response(&outputs, HUGE), Some(Ok(1 + HUGE)));
}

#[test]
fn a_panic_after_the_append_costs_the_leadership_but_no_record() {
    for hook in [Hook::RecordAppended, Hook::CommandAppended] {
        let mut node = Node::new(None);
        node.engine.controller().panics_in.set(Some(hook));
        let outputs = node.run_commands(&[1, 2], 9);
        let is_soft_state_error = |output: &TestOutput| {
            matches!(output, EngineOutput::Error(EngineError::SoftState { .. }))
        };
        assert!(outputs.iter().any(is_soft_state_error), "{hook:?}: {outputs:?}");
        assert!(!node.log.is_leader(), "{hook:?} did not resign");
        let unknown = Some(Err(CommandError::OutcomeUnknown));
        assert_eq!(response(&outputs, 1), unknown, "{hook:?}");
        assert_eq!(response(&outputs, 2), Some(Err(CommandError::NotActive)), "{hook:?}");
        node.engine.controller().panics_in.set(None);
        node.become_leader();
        let outputs = node.run_commands(&[4], 9);
        assert_eq!(response(&outputs, 4), Some(Ok(5)), "after {hook:?}");
    }
}

#[test]
fn a_panic_after_a_failed_command_costs_the_leadership() {
    let mut node = Node::new(Some(Hook::CommandFailed));
    let outputs = node.run_commands(&[1, PANICKING_RECORD, 2], 9);
    assert!(!node.log.is_leader(), "the soft state is invalid");
    assert_eq!(errors(&outputs), 2, "{outputs:?}");
    let failed = Some(Err(CommandError::Failed));
    assert_eq!(response(&outputs, PANICKING_RECORD), failed);
    let unknown = Some(Err(CommandError::OutcomeUnknown));
    assert_eq!(response(&outputs, 1), unknown);
    assert_eq!(response(&outputs, 2), Some(Err(CommandError::NotActive)));
}

#[test]
fn a_panic_of_a_new_leader_makes_it_resign() {
    for hook in [Hook::NewSoftState, Hook::Bootstrap] {
        let mut node = Node::new(Some(hook));
        let outputs = node.run_commands(&[1], 9);
        assert!(!node.log.is_leader(), "{hook:?} did not resign");
        assert_eq!(errors(&outputs), 1, "{hook:?}: {outputs:?}");
        assert_eq!(response(&outputs, 1), Some(Err(CommandError::NotActive)), "{hook:?}");
        node.engine.controller().panics_in.set(None);
        node.become_leader();
        let outputs = node.run_commands(&[4], 9);
        assert_eq!(response(&outputs, 4), Some(Ok(4)), "after {hook:?}");
    }
}
