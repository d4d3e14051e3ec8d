//! The verdicts of `LinearCost` for placers whose CPU time is the same on every machine.
//!
//! The suite ends with 480, 960 and 1,920 brokers. A slow call stands for another program that
//! competes for the processor's core or its caches.

use std::sync::Mutex;
use std::time::Duration;

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker};
use quorate_types::Rng;
use rustix::time::{ClockId, clock_gettime};

use super::faulty::{PlacementResult, place_striped};

/// The milliseconds of a call, from its number of brokers and the earlier calls with that number.
type Cost = fn(usize, usize) -> u64;

struct TimedPlacer {
    cost: Cost,
    earlier_sizes: Mutex<Vec<usize>>,
}

impl ReplicaPlacer for TimedPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        _: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> PlacementResult {
        let mut earlier_sizes = self.earlier_sizes.lock().unwrap();
        let calls = earlier_sizes.iter().filter(|size| **size == brokers.len()).count();
        earlier_sizes.push(brokers.len());

        let end = cpu_time() + Duration::from_millis((self.cost)(brokers.len(), calls));
        while cpu_time() < end {}
        place_striped(rng, spec, &brokers[..9])
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

fn is_rejected(cost: Cost) -> bool {
    let placer = TimedPlacer { cost, earlier_sizes: Mutex::default() };
    let Err(violation) = PlacerSuite::new().check_property(PlacerProperty::LinearCost, &placer)
    else {
        return false;
    };
    assert!(violation.details.starts_with("four times the input takes"), "{violation}");
    true
}

#[test]
fn a_quadratic_cost_of_a_few_milliseconds_is_harmless() {
    assert!(!is_rejected(|brokers, _| (brokers as u64 / 480).pow(2)));
}

#[test]
fn a_linear_cost_passes_although_its_first_large_calls_are_slow() {
    assert!(!is_rejected(|brokers, calls| match (brokers, calls) {
        (960, 0) => 60,
        (1_920, ..3) => 240,
        _ => brokers as u64 / 32,
    }));
}

#[test]
fn switching_to_a_slower_linear_algorithm_is_not_quadratic() {
    assert!(!is_rejected(|brokers, _| brokers as u64 / if brokers < 500 { 120 } else { 30 }));
    assert!(!is_rejected(|brokers, _| brokers as u64 / if brokers < 1_000 { 120 } else { 30 }));
}

#[test]
fn a_quadratic_cost_fails_although_its_first_small_calls_are_slow() {
    assert!(is_rejected(|brokers, calls| match (brokers, calls) {
        (480, ..4) => 12,
        _ => (brokers as u64 / 240).pow(2),
    }));
}

#[test]
fn a_quadratic_cost_fails_although_several_rounds_are_disturbed() {
    assert!(is_rejected(|brokers, calls| match (brokers, calls) {
        (960, ..5) => 25,
        _ => (brokers as u64 / 240).pow(2),
    }));
}

#[test]
fn a_quadratic_cost_fails_although_the_machine_pauses_once() {
    assert!(is_rejected(|brokers, calls| match (brokers, calls) {
        (960, 0) => 500,
        _ => (brokers as u64 / 240).pow(2),
    }));
}
