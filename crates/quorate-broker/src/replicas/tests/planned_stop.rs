//! What a node with states does before its controlled shutdown.

use quorate_protocol::extensions::{Extension, StoreReport};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};

use super::*;
use crate::RequestNumber;
use crate::replicas::partition_isr::StateReadiness::{self, Cold, Ready};
use crate::testing::partition_id;

type States = [(StateReadiness, Option<i64>); 2];

/// A leader with 1,000 entries, whose stop has begun.
struct Stopping {
    test: TestReplicas,
    isr: SharedIsr,
    millis: u64,
    is_ready: bool,
}

impl Stopping {
    fn new(states: States) -> Stopping {
        let mut test = TestReplicas::with_config(&[1], |config| {
            (config.hosts_store, config.has_states) = (true, true);
        });
        test.storage.log_end = Offset(1000);
        test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2, 3], &[1, 2, 3]);
        test.publish();

        let isr = test.isr_of(partition_id(1, 0));
        let mut node = Stopping { test, isr, millis: 0, is_ready: false };
        node.set_states(states);
        node.is_ready = node.test.replicas.on_shutdown_started(at(0), at(150_000));
        node
    }

    fn set_states(&self, states: States) {
        for (id, (readiness, applied)) in [2, 3].into_iter().zip(states) {
            self.isr.update(|isr| isr.set_state(NodeId(id), readiness, applied.map(Offset)));
        }
    }

    /// Lets a second pass. Returns the successors that its heartbeat names.
    fn step(&mut self, has_controller: bool) -> Vec<i32> {
        self.millis += 1000;
        let (now, id) = (at(self.millis), RequestNumber(self.millis));
        let mut heartbeat = BrokerHeartbeatRequest::default();
        self.test.replicas.add_store_report(now, id, &mut heartbeat);
        if has_controller {
            let (response, interval) = (BrokerHeartbeatResponse::default(), at(2000).since(at(0)));
            self.test.replicas.on_heartbeat_response(now, id, &response, interval);
        }

        self.test.replicas.tick(now);
        self.is_ready |= self.test.take_outputs().contains(&ReplicasOutput::ReadyToShutDown);
        let report = StoreReport::find_in(&heartbeat.unknown_tags).unwrap();
        report.hand_overs.into_iter().flat_map(|offer| offer.successors).collect()
    }

    fn is_slowed(&self) -> bool {
        self.isr.update(|isr| isr.is_slowed)
    }
}

#[test]
fn a_stop_waits_for_nothing_if_all_states_keep_up_or_have_failed() {
    for states in [[(Ready, Some(990)); 2], [(Ready, None); 2]] {
        assert!(Stopping::new(states).is_ready);
    }
}

#[test]
fn commands_are_slowed_only_while_a_state_catches_up_which_then_gets_the_partition() {
    let mut node = Stopping::new([(Cold, None); 2]);
    (0..30).for_each(|_| _ = node.step(true));
    assert!(!node.is_slowed() && !node.is_ready);

    for applied in 0..30 {
        node.set_states([(Cold, None), (Cold, Some(applied))]);
        assert!(node.step(true).is_empty() && node.is_slowed() && !node.is_ready);
    }

    node.set_states([(Cold, Some(5)), (Ready, Some(999))]);
    node.step(true);
    assert_eq!(node.step(true), [3]);
    assert!(!node.is_slowed() && !node.is_ready);

    node.test.log.change_partition(1, 0, &[1, 2, 3], Some(3));
    node.test.publish();
    node.step(true);
    assert!(node.is_ready);
}

#[test]
fn the_wait_goes_on_if_the_only_ready_successor_stops_too() {
    let mut node = Stopping::new([(Ready, Some(999)), (Cold, Some(0))]);
    for applied in 0..30 {
        node.set_states([(Ready, None), (Cold, Some(applied))]);
        node.step(true);
        assert!(!node.is_ready);
    }
}

#[test]
fn the_wait_ends_without_progress_without_a_controller_and_at_the_deadline() {
    for (applied, has_controller, seconds) in
        [(Some(5), true, 10), (None, false, 10), (None, true, 150)]
    {
        let mut node = Stopping::new([(Cold, applied); 2]);
        while !node.is_ready {
            node.step(has_controller);
        }
        assert_eq!(node.millis, 1000 * seconds);
    }
}
