//! The simulator finds faults of a service, and none in a correct one.

use std::cell::Cell;

use quorate_service::Simulation;
use quorate_service::prelude::*;
use quorate_service::simulation::Failure;

/// A register that is set or incremented.
struct Register {
    /// Depends on something else than state, request and time.
    is_random: bool,
}

thread_local! {
    static CALLS: Cell<i64> = const { Cell::new(0) };
}

#[derive(Serialize, Deserialize)]
enum Request {
    Set(i64),
    Add(i64),
    Get,
}

impl StateMachine for Register {
    type State = i64;
    type Record = i64;
    type Request = Request;
    type Response = i64;

    fn apply(value: &mut i64, new: &i64) {
        *value = *new;
    }

    fn snapshot(value: i64) -> impl Iterator<Item = i64> + Send + 'static {
        std::iter::once(value)
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        request: &Request,
    ) -> Result<i64, EarlyReturn> {
        let value = *changes.state();
        match request {
            Request::Set(value) => changes.push(*value)?,
            Request::Add(value_added) => changes.push(value + value_added)?,
            Request::Get => {}
        }
        if self.is_random {
            return Ok(CALLS.with(|calls| calls.replace(calls.get() + 1)));
        }
        Ok(value)
    }
}

fn simulation(is_random: bool) -> Simulation<Register> {
    Simulation::of(move || Register { is_random }).requests(|rng| match rng.below(3) {
        0 => Request::Set(rng.below(100) as i64),
        1 => Request::Add(1 + rng.below(9) as i64),
        _ => Request::Get,
    })
}

fn assert_linearizable(seeds: usize) {
    let summary = simulation(false).seeds(0..seeds as u64).run().unwrap();
    assert_eq!(summary.runs, seeds);
    assert_eq!(summary.responses, seeds * 36);
    assert!(summary.leaders > seeds, "{summary:?}");
}

#[test]
fn a_correct_service_is_linearizable_under_faults() {
    assert_linearizable(3);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_correct_service_is_linearizable_with_more_seeds() {
    assert_linearizable(60);
}

#[test]
fn a_response_that_is_not_linearizable_is_found() {
    let failure = simulation(true).run().unwrap_err();
    assert!(failure.violation.contains("no order of the requests explains"), "{failure}");
    assert!(failing_step(&failure).contains("got the response"), "{failure}");
}

/// The one marked line of the history.
fn failing_step(failure: &Failure) -> &str {
    let marked: Vec<_> = failure.history.iter().filter(|line| line.starts_with("-->")).collect();
    assert_eq!(marked.len(), 1, "{failure}");
    marked[0]
}

/// A counter whose snapshots are empty.
struct EmptySnapshots;

impl StateMachine for EmptySnapshots {
    type State = i64;
    type Record = i64;
    type Request = i64;
    type Response = i64;

    fn apply(count: &mut i64, change: &i64) {
        *count += change;
    }

    fn snapshot(_: i64) -> impl Iterator<Item = i64> + Send + 'static {
        std::iter::empty()
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, change: &i64) -> Result<i64, EarlyReturn> {
        changes.push(*change)?;
        Ok(*changes.state())
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_snapshot_that_loses_the_state_is_found_in_every_run() {
    for seed in 0..5 {
        let simulation = Simulation::of(|| EmptySnapshots).requests(|rng| 1 + rng.below(9) as i64);
        let failure = simulation.seeds(seed..seed + 1).run().unwrap_err();
        assert!(failure.violation.ends_with("is loaded as 0"), "{failure}");
        assert!(failing_step(&failure).contains("changes 0 to"), "{failure}");
        assert!(!failure.to_string().contains("fault:"), "it needs none: {failure}");
    }
}

#[test]
fn a_broken_invariant_is_shown_with_its_history() {
    let grows = simulation(false).invariant(|step| match step.after >= step.before {
        true => Ok(()),
        false => Err(format!("{} became {}", step.before, step.after).into()),
    });
    let failure = grows.run().unwrap_err();
    assert!(failure.violation.contains("became"), "{failure}");
    let faults = failure.history.iter().filter(|line| line.contains("fault:"));
    assert_eq!(faults.count(), 0, "it needs none: {failure}");

    // The step is marked where it happened, between its request and the later ones.
    assert!(failing_step(&failure).contains(r#"the request {"Set":"#), "{failure}");
    let (before, after) = failure
        .history
        .split_at(failure.history.iter().position(|line| line.starts_with("-->")).unwrap());
    assert!(before.last().unwrap().contains("is sent to node"), "{failure}");
    assert!(after[1].contains("got the response"), "{failure}");
}

#[test]
fn every_invariant_is_checked_and_may_panic() {
    let asserting = simulation(false).invariant(|step| {
        assert!(step.after >= step.before, "it has decreased");
        Ok(())
    });
    let failure = asserting.invariant(|_| Ok(())).run().unwrap_err();
    assert!(failure.violation.contains("it has decreased"), "{failure}");
}
