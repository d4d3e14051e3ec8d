//! The order of commands and tasks.

use std::convert::Infallible;
use std::time::Duration;

use quorate_engine::{
    CommandHandler, CommandId, EarlyReturn, Engine, EngineConfig, EngineError, EngineOutput,
    MemoryLog, Priority, Proposal, ReplicatedState, SingleNode,
};
use quorate_types::{MonoTime, Offset, Rng, WallTime};

use crate::lease::{Command, TTL};
use crate::test_node::{TestNode, acquire, look};

#[test]
fn heartbeats_go_first_and_no_priority_starves() {
    let mut config = EngineConfig::default();
    config.max_round_commands = 10;
    let mut node = TestNode::with_config(config);
    let admin = node.submit_with_priority(Priority::Admin, look("a"));
    let cluster = node.submit_with_priority(Priority::Cluster, look("a"));
    let beats: Vec<CommandId> =
        (0..40).map(|_| node.submit_with_priority(Priority::Heartbeat, look("a"))).collect();
    let mut order = Vec::new();
    while node.engine.deadline() == Some(MonoTime::ZERO) {
        node.process();
        for outputs in node.outputs() {
            if let EngineOutput::Response { id, .. } = outputs {
                order.push(id);
            }
        }
    }
    let at = |id| order.iter().position(|other| *other == id).unwrap();
    assert_eq!(order[..10], beats[..10]);
    assert!(at(cluster) < at(admin));
    assert!(at(admin) < at(beats[20]), "heartbeats starve the others");
    assert_eq!(order.len(), 42);
}

#[test]
fn tasks_run_when_due_and_only_on_the_leader() {
    let mut node = TestNode::active();
    node.submit(acquire("a", 1));
    node.process();
    node.commit();
    let mut runs = 0;
    let begin = node.now;
    while node.engine.state().held.contains_key("a") {
        node.now = node.engine.deadline().unwrap();
        node.process();
        node.commit();
        runs += 1;
    }
    assert_eq!(node.now, begin + TTL, "expired at the wrong time");
    assert_eq!(runs, 10);
    node.engine.step_down();
    assert_eq!(node.engine.deadline(), None);
}

#[test]
fn queued_heartbeats_are_handled_before_a_task_expires_sessions() {
    let mut node = TestNode::active();
    node.submit(acquire("a", 1));
    node.process();
    node.now = node.now + TTL;
    let name = "a".to_string();
    node.submit_with_priority(Priority::Heartbeat, Command::Renew { name });
    node.process();
    node.commit();
    assert!(node.engine.state().held.contains_key("a"), "expired unheard");
}

/// Submits more heartbeats than a round handles until the lease has expired; returns how long that
/// took.
fn time_until_expiry(node: &mut TestNode) -> Duration {
    let begin = node.now;
    for _ in 0..8 {
        for _ in 0..8 {
            node.submit_with_priority(Priority::Heartbeat, look("a"));
        }
        node.process();
        node.commit();
        if !node.engine.state().held.contains_key("a") {
            return node.now.since(begin);
        }
        node.now = node.now + Duration::from_millis(200);
    }
    panic!("never expired");
}

#[test]
fn heartbeats_delay_a_task_for_a_bounded_time() {
    let mut config = EngineConfig::default();
    config.max_round_commands = 4;
    let mut node = TestNode::with_config(config);
    for _ in 0..2 {
        node.submit_with_priority(Priority::Heartbeat, acquire("a", 1));
        while node.engine.deadline() == Some(MonoTime::ZERO) {
            node.process();
            node.commit();
        }
        node.now = node.now + TTL;
        assert_eq!(time_until_expiry(&mut node), Duration::from_secs(1));
    }
}

/// A counter that cannot exceed three.
struct Counter;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("that is too much")]
struct TooMuch;

impl ReplicatedState for Counter {
    type State = u64;
    type Record = u64;
    type Error = TooMuch;

    fn apply(count: &mut u64, more: &u64, _at: Offset) -> Result<(), TooMuch> {
        *count += more;
        if *count > 3 { Err(TooMuch) } else { Ok(()) }
    }
}

impl CommandHandler for Counter {
    type Command = Infallible;
    type Response = ();
    type SoftState = ();
    type Task = &'static str;

    fn new_soft_state(&self, _: &u64, _: MonoTime) {}

    fn handle(&self, _: &mut Proposal<'_, Self>, never: &Infallible) -> Result<(), EarlyReturn> {
        match *never {}
    }

    fn tasks(&self) -> Vec<(&'static str, Duration)> {
        let second = Duration::from_secs(1);
        vec![("count", second), ("once", second)]
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: &'static str,
    ) -> Result<Option<Duration>, EarlyReturn> {
        proposal.push(1)?;
        Ok((task == "count").then_some(Duration::from_secs(1)))
    }
}

#[test]
fn a_failed_task_is_reported_and_retried_later() {
    let mut node = SingleNode::new(Counter, 1);
    node.advance_time(Duration::from_secs(2));
    assert_eq!(*node.state(), 3);
    assert!(node.errors().is_empty());
    node.advance_time(Duration::from_secs(299));
    assert_eq!(node.errors().len(), 1, "{:?}", node.errors());
    assert!(matches!(&node.errors()[0], EngineError::Task { task: "count", .. }));
    node.advance_time(Duration::from_secs(10));
    assert_eq!(node.errors().len(), 2, "not tried again");
    assert_eq!(*node.state(), 3);
    assert!(node.log().is_leader(), "resigned for a task");
}

const BUSY_INTERVAL: Duration = Duration::from_millis(10);

/// Counts its commands. Its task is due in every round.
struct BusyTask {
    records: usize,
    delay: Duration,
}

impl ReplicatedState for BusyTask {
    type State = u64;
    type Record = u64;
    type Error = Infallible;

    fn apply(count: &mut u64, more: &u64, _at: Offset) -> Result<(), Infallible> {
        *count += more;
        Ok(())
    }
}

impl CommandHandler for BusyTask {
    type Command = ();
    type Response = ();
    type SoftState = ();
    type Task = ();

    fn new_soft_state(&self, _: &u64, _: MonoTime) {}

    fn handle(&self, proposal: &mut Proposal<'_, Self>, (): &()) -> Result<(), EarlyReturn> {
        proposal.push(1)
    }

    fn tasks(&self) -> Vec<((), Duration)> {
        vec![((), BUSY_INTERVAL)]
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        (): (),
    ) -> Result<Option<Duration>, EarlyReturn> {
        (0..self.records).try_for_each(|_| proposal.push(0))?;
        Ok(Some(self.delay))
    }
}

#[test]
fn a_task_that_fills_every_round_does_not_starve_commands() {
    let records = EngineConfig::default().max_round_records;
    assert_commands_are_handled(BusyTask { records, delay: BUSY_INTERVAL });
}

#[test]
fn a_task_without_a_delay_does_not_starve_commands() {
    assert_commands_are_handled(BusyTask { records: 0, delay: Duration::ZERO });
}

fn assert_commands_are_handled(task: BusyTask) {
    let mut engine = Engine::new(task, Rng::new(1), EngineConfig::default());
    let mut log = MemoryLog::new();
    let (epoch, start) = log.become_leader();
    engine.become_leader(epoch, start);
    let mut now = MonoTime::ZERO;
    engine.process(now, WallTime(0), &mut log);

    // Each round takes as long as the interval, so the task is due in all of them.
    for round in 1..=3 {
        for id in 10 * round..10 * round + 10 {
            engine.submit(CommandId(id), Priority::Admin, (), None);
        }
        now = now + BUSY_INTERVAL;
        engine.process(now, WallTime(0), &mut log);
        engine.update_high_watermark(log.end());
        assert_eq!(*engine.state(), 10 * round);
    }
}
