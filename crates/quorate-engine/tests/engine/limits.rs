//! Commands beyond a limit are rejected or wait; the leader continues.

use std::time::Duration;

use quorate_engine::{
    CommandError, CommandHandler, CommandId, EarlyReturn, Engine, EngineConfig, MemoryLog,
    Priority, Proposal, ReplicatedState, SingleNode,
};
use quorate_types::{MonoTime, Offset, Rng, WallTime};

use crate::lease::{Command, Response, TTL};
use crate::test_node::{TestNode, acquire, acquire_all, look, ok, rejected, stable};

#[test]
fn records_are_split_into_full_batches() {
    let mut node = TestNode::active();
    for (count, lengths) in
        [(20_000, vec![10_000, 10_000]), (10_000, vec![10_000]), (10_001, vec![10_000, 1])]
    {
        let from = node.end();
        let id = node.submit(acquire_all(count, count, false));
        node.process();
        node.commit();
        let batches = node.appended(from);
        let cut: Vec<usize> = batches.iter().map(Vec::len).collect();
        assert_eq!(cut, lengths);
        assert_eq!(node.outputs()[1], ok(id, Response::Acquired(count as usize)));
    }
}

#[test]
fn an_atomic_command_with_too_many_records_is_rejected_alone() {
    let mut node = TestNode::active();
    let first = node.submit(acquire("a", 1));
    let large = node.submit(acquire_all(10_001, 2, true));
    let last = node.submit(acquire("b", 3));
    let fits = node.submit(acquire_all(10_000, 4, true));
    node.process();
    node.commit();
    assert_eq!(
        node.outputs(),
        [
            rejected(large, CommandError::TooLarge),
            stable(10_004),
            ok(first, Response::Granted { token: Offset(2) }),
            ok(last, Response::Granted { token: Offset(3) }),
            ok(fits, Response::Acquired(10_000)),
        ]
    );
    assert!(node.log.inner.is_leader());
}

#[test]
fn a_batch_that_is_too_large_is_rejected_alone_or_split() {
    let mut node = TestNode::active();
    node.log.inner.max_batch_records = 5;
    let first = node.submit(acquire("a", 1));
    let large = node.submit(acquire_all(6, 2, true));
    let cut = node.submit(acquire_all(12, 3, false));
    let last = node.submit(acquire("b", 4));
    while node.engine.deadline() == Some(MonoTime::ZERO) {
        node.process();
    }
    node.commit();
    let outputs = node.outputs();
    for response in [
        rejected(large, CommandError::TooLarge),
        ok(first, Response::Granted { token: Offset(2) }),
        ok(cut, Response::Acquired(12)),
        ok(last, Response::Granted { token: Offset(15) }),
    ] {
        assert!(outputs.contains(&response), "{response:?} is missing in {outputs:?}");
    }
    assert!(node.log.inner.is_leader());
}

#[test]
fn commands_wait_while_the_log_is_full() {
    let mut node = TestNode::active();
    let first = node.submit(acquire("a", 1));
    node.process();
    node.log.is_full = true;
    let second = node.submit(acquire("b", 2));
    let expiring = CommandId(99);
    let expires = node.now + Duration::from_millis(1);
    let command = acquire("c", 3);
    node.engine.submit(expiring, Priority::Admin, command, Some(expires));
    node.process();
    assert_eq!(node.outputs(), []);
    assert_eq!(node.engine.deadline(), Some(expires));
    node.now = expires;
    node.process();
    assert_eq!(node.outputs(), [rejected(expiring, CommandError::Expired)]);
    let stats = node.engine.stats();
    assert_eq!(stats.expired(Priority::Admin), 1);
    assert_eq!(stats.expired(Priority::Heartbeat), 0);
    assert_eq!(stats.total_expired(), 1);
    assert_eq!(node.engine.soft_state().unwrap().expired, [acquire("c", 3)]);
    node.log.is_full = false;
    node.commit();
    assert_eq!(node.engine.deadline(), Some(MonoTime::ZERO), "waits for nothing");
    node.process();
    node.commit();
    assert_eq!(
        node.outputs(),
        [
            stable(3),
            ok(first, Response::Granted { token: Offset(2) }),
            stable(4),
            ok(second, Response::Granted { token: Offset(3) }),
        ]
    );
}

#[test]
fn a_full_queue_does_not_affect_other_priorities() {
    let mut config = EngineConfig::default();
    config.max_queued_commands = 2;
    let mut node = TestNode::with_config(config);
    node.submit(look("a"));
    node.submit(look("a"));
    let one_too_many = node.submit(look("a"));
    node.submit_with_priority(Priority::Heartbeat, look("a"));
    assert_eq!(node.outputs(), [rejected(one_too_many, CommandError::QueueFull)]);
}

#[test]
fn a_command_expires_only_in_the_queue() {
    let mut node = TestNode::active();
    let expires = node.now + Duration::from_secs(1);
    node.engine.submit(CommandId(1), Priority::Admin, acquire("a", 1), Some(expires));
    node.process();
    node.engine.submit(CommandId(2), Priority::Admin, acquire("b", 2), Some(expires));
    node.now = expires;
    node.process();
    assert_eq!(node.outputs(), [rejected(CommandId(2), CommandError::Expired)]);
    assert_eq!(node.engine.soft_state().unwrap().expired, [acquire("b", 2)]);
    node.commit();
    let token = Offset(2);
    assert_eq!(node.outputs()[1], ok(CommandId(1), Response::Granted { token }));
}

#[test]
fn no_command_is_handled_while_too_many_responses_are_pending() {
    let mut config = EngineConfig::default();
    config.max_pending_responses = 2;
    let mut node = TestNode::with_config(config);
    for owner in 0..3 {
        node.submit(acquire(&format!("{owner}"), owner));
    }
    node.process();
    assert_eq!(node.end(), Offset(4));
    assert_eq!(node.engine.deadline(), None);
    node.process();
    assert_eq!(node.end(), Offset(4));
    node.commit();
    node.process();
    assert_eq!(node.end(), Offset(5));
}

#[test]
fn commands_keep_their_order_while_the_log_is_full() {
    let mut node = TestNode::active();
    node.submit(acquire("x", 0));
    node.process();
    node.log.is_full = true;
    for owner in 1..=3 {
        node.submit(acquire("a", owner));
    }
    node.process();
    node.log.is_full = false;
    node.commit();
    node.process();
    node.commit();
    assert_eq!(node.engine.state().held["a"], (1, Offset(3)));
}

#[test]
fn a_task_waits_while_the_log_is_full() {
    let mut node = TestNode::active();
    node.submit(acquire("a", 1));
    node.process();
    node.now = node.now + TTL;
    node.log.is_full = true;
    node.process();
    assert_eq!(node.end(), Offset(3));
    node.log.is_full = false;
    node.commit();
    node.process();
    node.commit();
    assert!(node.engine.state().held.is_empty(), "the task was forgotten");
}

#[test]
fn a_round_with_many_records_leaves_commands_for_the_next() {
    let mut config = EngineConfig::default();
    config.max_round_records = 10;
    let mut node = TestNode::with_config(config);
    for owner in 1..=3 {
        node.submit(acquire_all(6, owner, true));
    }
    node.process();
    assert_eq!(node.end(), Offset(14));
    assert_eq!(node.engine.deadline(), Some(MonoTime::ZERO));
    node.process();
    assert_eq!(node.end(), Offset(20));
}

#[test]
fn the_records_of_dry_runs_end_a_round_too() {
    let mut config = EngineConfig::default();
    config.max_round_records = 2;
    let mut node = TestNode::with_config(config);
    for owner in 1..=3 {
        node.submit(Command::Probe { name: "a".into(), owner });
    }
    node.process();
    assert_eq!(node.engine.deadline(), Some(MonoTime::ZERO));
}

/// Ignores the errors of `push`.
struct IgnoresPushErrors;

impl ReplicatedState for IgnoresPushErrors {
    type State = u64;
    type Record = ();
    type Error = std::convert::Infallible;

    fn apply(count: &mut u64, (): &(), _: Offset) -> Result<(), Self::Error> {
        *count += 1;
        Ok(())
    }
}

impl CommandHandler for IgnoresPushErrors {
    type Command = u64;
    type Response = u64;
    type SoftState = ();
    type Task = ();

    fn new_soft_state(&self, _: &u64, _: MonoTime) {}

    fn handle(&self, proposal: &mut Proposal<'_, Self>, count: &u64) -> Result<u64, EarlyReturn> {
        for _ in 0..*count {
            let _ignored = proposal.push(());
        }
        Ok(*proposal.state())
    }
}

#[test]
fn a_failed_push_cannot_be_ignored() {
    let mut node = SingleNode::new(IgnoresPushErrors, 1);
    assert_eq!(node.execute(10_002), Err(CommandError::TooLarge));
    assert_eq!(node.execute(3), Ok(3));
    assert_eq!(node.records_from(Offset::ZERO).len(), 3);
}

/// A controller whose commands have a size.
struct SizedCommands;

impl ReplicatedState for SizedCommands {
    type State = usize;
    type Record = usize;
    type Error = std::convert::Infallible;

    fn apply(carried: &mut usize, more: &usize, _: Offset) -> Result<(), Self::Error> {
        *carried += more;
        Ok(())
    }
}

impl CommandHandler for SizedCommands {
    type Command = usize;
    type Response = ();
    type SoftState = ();
    type Task = ();

    fn new_soft_state(&self, _: &usize, _: MonoTime) {}

    fn handle(&self, proposal: &mut Proposal<'_, Self>, weight: &usize) -> Result<(), EarlyReturn> {
        proposal.push(*weight)
    }

    fn command_size(weight: &usize) -> usize {
        *weight
    }
}

#[test]
fn large_commands_are_spread_over_several_rounds() {
    let mut config = EngineConfig::default();
    config.max_round_bytes = 10;
    let mut engine = Engine::new(SizedCommands, Rng::new(1), config);
    let mut log = MemoryLog::new();
    let (epoch, start) = log.become_leader();
    engine.become_leader(epoch, start);
    engine.process(MonoTime::ZERO, WallTime(0), &mut log);
    for (id, weight) in (1..).zip([4, 5, 6, 20, 30, 1]) {
        engine.submit(CommandId(id), Priority::Admin, weight, None);
    }
    let mut round = || {
        let end = log.end();
        engine.process(MonoTime::ZERO, WallTime(0), &mut log);
        log.end() - end
    };
    assert_eq!([round(), round(), round(), round(), round()], [3, 1, 1, 1, 0]);
}
