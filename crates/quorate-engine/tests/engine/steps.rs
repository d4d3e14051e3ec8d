//! Commands that run in several steps.

use std::time::Duration;

use quorate_engine::{CommandError, EngineConfig, EngineOutput, Priority};
use quorate_types::{MonoTime, Offset};

use crate::lease::{Command, Record, Response, TTL};
use crate::test_node::{TestNode, TestOutput, acquire, acquire_all, look, ok, rejected, stable};

/// A node whose steps have up to three records.
fn node_with_small_steps() -> TestNode {
    let mut config = EngineConfig::default();
    config.max_step_records = 3;
    TestNode::with_config(config)
}

fn acquire_in_steps(owner: u32, count: u32) -> Command {
    Command::AcquireInSteps { names: (0..count).map(|n| format!("{owner}-{n}")).collect(), owner }
}

fn responses(node: &mut TestNode) -> Vec<TestOutput> {
    let mut outputs = node.outputs();
    outputs.retain(|outputs| matches!(outputs, EngineOutput::Response { .. }));
    outputs
}

#[test]
fn other_commands_run_between_the_steps_of_a_long_one() {
    let mut node = node_with_small_steps();
    let long = node.submit(acquire_in_steps(1, 7));
    node.process();
    node.commit();
    assert_eq!(node.outputs(), [stable(5)]);
    assert_eq!(node.engine.paused_job_count(), 1);
    let short = node.submit(acquire("1-6", 2));
    node.process();
    node.commit();
    let token = Offset(5);
    assert_eq!(responses(&mut node), [ok(short, Response::Granted { token })]);
    // It sees the effect of the commands in between.
    node.process();
    node.commit();
    assert_eq!(responses(&mut node), [ok(long, Response::Acquired(6))]);
    assert_eq!(node.engine.paused_job_count(), 0);
}

#[test]
fn the_number_of_uncommitted_steps_is_limited() {
    let mut config = EngineConfig::default();
    config.max_step_records = 3;
    config.max_uncommitted_steps = 2;
    let mut node = TestNode::with_config(config);
    let long = node.submit(acquire_in_steps(1, 9));
    node.process();
    node.process();
    assert_eq!(node.end(), Offset(8));
    assert_ne!(node.engine.deadline(), Some(MonoTime::ZERO), "it waits");
    node.process();
    assert_eq!(node.end(), Offset(8));
    // Other commands do not wait for that.
    let short = node.submit(look("1-0"));
    node.process();
    node.engine.update_high_watermark(Offset(5));
    assert_eq!(node.engine.deadline(), Some(MonoTime::ZERO), "it goes on");
    node.process();
    assert_eq!(node.end(), Offset(11));
    node.commit();
    let held = Response::Held { by: 1, token: Offset(2) };
    let expected = [ok(short, held), ok(long, Response::Acquired(9))];
    assert_eq!(responses(&mut node), expected);
}

#[test]
fn many_fast_steps_are_uncommitted_but_only_two_slow_ones() {
    for (step_ms, steps) in [(0, 32), (1, 26), (10, 4), (100, 2)] {
        let mut node = node_with_small_steps();
        let from = node.end();
        node.submit(acquire_in_steps(1, 120));
        for _ in 0..33 {
            node.process();
            node.now = node.now + Duration::from_millis(step_ms);
        }
        assert_eq!(node.appended(from).len(), steps, "steps of {step_ms} ms");

        node.commit();
        assert_eq!(node.engine.deadline(), Some(MonoTime::ZERO), "it goes on");
    }
}

fn early(name: &str, command: Command) -> Command {
    Command::Early { name: name.to_string(), command: Box::new(command) }
}

#[test]
fn a_response_overtakes_uncommitted_steps_only_if_they_do_not_affect_it() {
    let mut node = node_with_small_steps();
    node.submit(acquire_in_steps(1, 9));
    node.process();
    node.submit(early("1-0", look("1-0")));
    node.submit(look("other"));
    let unaffected = node.submit(early("other", look("other")));
    node.process();
    assert_eq!(responses(&mut node), [ok(unaffected, Response::Free)]);
}

#[test]
fn a_response_overtakes_nothing_without_uncommitted_steps() {
    let mut node = node_with_small_steps();
    node.submit(acquire("a", 1));
    node.submit(early("other", look("other")));
    node.process();
    assert_eq!(responses(&mut node), []);
}

#[test]
fn a_response_never_overtakes_the_records_of_its_own_command() {
    let mut node = node_with_small_steps();
    // The second step finds its name taken, so it has no records.
    let names = ["a", "b", "c", "a"].map(String::from).to_vec();
    node.submit(early("other", Command::AcquireInSteps { names, owner: 1 }));
    node.process();
    node.submit(early("other", acquire("d", 2)));
    node.process();
    assert_eq!(node.engine.paused_job_count(), 0);
    assert_eq!(responses(&mut node), []);
    node.commit();
    assert_eq!(responses(&mut node).len(), 2);
}

#[test]
fn long_commands_alternate() {
    let mut node = node_with_small_steps();
    let from = node.end();
    let one = node.submit(acquire_in_steps(1, 9));
    let two = node.submit(acquire_in_steps(2, 5));
    while node.engine.deadline() == Some(MonoTime::ZERO) {
        node.process();
        node.commit();
    }
    let owner = |batch: &Vec<Record>| match &batch[0] {
        Record::Granted { owner, .. } => *owner,
        other => panic!("{other:?}"),
    };
    let owners: Vec<u32> = node.appended(from).iter().map(owner).collect();
    assert_eq!(owners, [1, 2, 1, 2, 1]);
    let expected = [ok(two, Response::Acquired(5)), ok(one, Response::Acquired(9))];
    assert_eq!(responses(&mut node), expected);
}

#[test]
fn a_full_log_keeps_a_step_waiting_and_loses_none() {
    let mut node = node_with_small_steps();
    let long = node.submit(acquire_in_steps(1, 5));
    node.process();
    node.log.is_full = true;
    node.process();
    node.commit();
    // Nothing is in flight any more, and still there is no room.
    node.process();
    assert_eq!(responses(&mut node), []);
    node.log.is_full = false;
    node.now = node.engine.deadline().expect("it is tried again");
    node.process();
    node.commit();
    assert_eq!(responses(&mut node), [ok(long, Response::Acquired(5))]);
}

#[test]
fn a_long_command_fails_when_its_leader_steps_down() {
    let mut node = node_with_small_steps();
    let long = node.submit(acquire_in_steps(1, 9));
    node.process();
    node.commit();
    node.engine.step_down();
    assert_eq!(responses(&mut node), [rejected(long, CommandError::OutcomeUnknown)]);
    node.become_leader();
    node.process();
    node.commit();
    node.process();
    assert_eq!(node.engine.paused_job_count(), 0);
    assert_eq!(node.engine.state().held.len(), 3);
}

#[test]
fn a_step_that_is_too_large_does_not_claim_that_nothing_was_appended() {
    let mut node = node_with_small_steps();
    let long = node.submit(acquire_in_steps(1, 9));
    node.process();
    node.commit();

    node.log.inner.max_batch_records = 0;
    node.process();

    assert_eq!(responses(&mut node), [rejected(long, CommandError::Failed)]);
    assert_eq!(node.engine.state().held.len(), 3);
}

#[test]
fn a_task_in_steps_runs_once_at_a_time() {
    let mut node = node_with_small_steps();
    node.submit(acquire_all(8, 1, true));
    node.process();
    node.commit();
    node.now = node.now + TTL;
    let mut left = Vec::new();
    while node.engine.deadline().is_some_and(|due| due <= node.now) {
        node.process();
        node.commit();
        left.push(node.engine.state().held.len());
    }
    assert_eq!(left, [5, 2, 0]);
    assert_eq!(node.engine.deadline(), Some(node.now + TTL / 10));
}

#[test]
fn a_stream_of_heartbeats_does_not_delay_a_long_command() {
    let mut config = EngineConfig::default();
    config.max_step_records = 3;
    config.max_round_commands = 2;
    let mut node = TestNode::with_config(config);
    let long = node.submit(acquire_in_steps(1, 9));
    node.process();
    for _ in 0..2 {
        for _ in 0..8 {
            node.submit_with_priority(Priority::Heartbeat, look("a"));
        }
        node.process();
        node.commit();
    }
    assert!(responses(&mut node).contains(&ok(long, Response::Acquired(9))));
}
