//! The simulator checks what `tick` does, what holds in the end, and requests that depend on the
//! state.

use std::error::Error;

use quorate_service::Simulation;
use quorate_service::prelude::*;
use quorate_service::simulation::{Failure, Step};

const TTL_MS: i64 = 8000;
const TICK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    ExpiresEarly,
    NeverExpires,
    /// Renewing a session ends it. Only a request with the id of a session shows that.
    RenewalCloses,
}

/// Sessions that expire. Their ids cannot be guessed.
struct Sessions(Bug);

/// The time at which each session expires.
type Deadlines = OrdMap<i64, i64>;

#[derive(Serialize, Deserialize)]
enum Request {
    Open,
    Renew(i64),
}

impl StateMachine for Sessions {
    type State = Deadlines;
    /// A session and its new deadline, or `None` if it ends.
    type Record = (i64, Option<i64>);
    type Request = Request;
    type Response = Option<i64>;

    fn apply(sessions: &mut Deadlines, (id, deadline): &Self::Record) {
        match deadline {
            Some(deadline) => sessions.insert(*id, *deadline),
            None => sessions.remove(id),
        };
    }

    fn snapshot(sessions: Deadlines) -> impl Iterator<Item = Self::Record> + Send + 'static {
        sessions.into_iter().map(|(id, deadline)| (id, Some(deadline)))
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        request: &Request,
    ) -> Result<Option<i64>, EarlyReturn> {
        let deadline = Some(changes.now_ms() + TTL_MS);
        let (id, deadline) = match *request {
            Request::Open => (changes.now_ms() * 1000 + changes.next_offset().0, deadline),
            Request::Renew(id) if !changes.state().contains_key(&id) => return Ok(None),
            Request::Renew(id) if self.0 == Bug::RenewalCloses => (id, None),
            Request::Renew(id) => (id, deadline),
        };
        changes.push((id, deadline))?;
        Ok(Some(id))
    }

    fn tick_interval(&self) -> Option<Duration> {
        Some(TICK_INTERVAL)
    }

    fn tick(&self, changes: &mut Changes<'_, Self>) -> Result<(), EarlyReturn> {
        let expired_until = match self.0 {
            Bug::ExpiresEarly => changes.now_ms() + 1000,
            Bug::NeverExpires => 0,
            Bug::None | Bug::RenewalCloses => changes.now_ms(),
        };
        for (id, deadline) in changes.state().clone() {
            if deadline <= expired_until {
                changes.push((id, None))?;
            }
        }
        Ok(())
    }
}

fn simulation(bug: Bug) -> Simulation<Sessions> {
    Simulation::of(move || Sessions(bug)).requests_from_state(|rng, sessions| {
        match sessions.keys().nth(rng.index(sessions.len() + 1)) {
            Some(id) => Request::Renew(*id),
            None => Request::Open,
        }
    })
}

fn no_session_ends_early(step: &Step<'_, Sessions>) -> Result<(), Box<dyn Error>> {
    for (id, deadline) in step.before {
        if *deadline > step.now_ms && !step.after.contains_key(id) {
            return Err(format!("session {id} has ended early").into());
        }
    }
    Ok(())
}

fn a_tick_leaves_no_expired_session(step: &Step<'_, Sessions>) -> Result<(), Box<dyn Error>> {
    if step.request.is_none() && step.after.values().any(|deadline| *deadline <= step.now_ms) {
        return Err("an expired session is left".into());
    }
    Ok(())
}

fn all_sessions_expire(simulation: Simulation<Sessions>) -> Simulation<Sessions> {
    let within = Duration::from_millis(TTL_MS as u64) + TICK_INTERVAL;
    simulation.eventually(within, |sessions| match sessions.len() {
        0 => Ok(()),
        count => Err(format!("{count} sessions are left").into()),
    })
}

/// Runs one seed, which must fail. Returns the failure and its marked line.
fn first_run_fails(simulation: Simulation<Sessions>) -> (Box<Failure>, String) {
    let failure = simulation.seeds(0..1).run().unwrap_err();
    let marked = failure.history.iter().find(|line| line.starts_with("-->")).unwrap().clone();
    (failure, marked)
}

fn assert_correct_service_passes(seeds: u64) {
    let checked = all_sessions_expire(simulation(Bug::None))
        .invariant(no_session_ends_early)
        .invariant(a_tick_leaves_no_expired_session);
    checked.seeds(0..seeds).run().unwrap();
}

#[test]
fn a_correct_service_passes_also_when_clocks_jump() {
    assert_correct_service_passes(1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_correct_service_passes_with_more_seeds() {
    assert_correct_service_passes(30);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_tick_that_breaks_an_invariant_is_found() {
    let early = all_sessions_expire(simulation(Bug::ExpiresEarly));
    let (failure, step) = first_run_fails(early.invariant(no_session_ends_early));
    assert!(failure.violation.ends_with("has ended early"), "{failure}");
    assert!(step.contains("a tick at offset") && step.contains("changes"), "{failure}");
}

#[test]
fn a_tick_that_misses_its_work_is_found() {
    let idle = simulation(Bug::NeverExpires).invariant(a_tick_leaves_no_expired_session);

    // Without the wait, a short run could end before any session is due.
    let (failure, step) = first_run_fails(all_sessions_expire(idle));
    assert!(step.contains("a tick at offset") && step.contains("unchanged"), "{failure}");
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_condition_that_never_holds_is_found() {
    let (failure, step) = first_run_fails(all_sessions_expire(simulation(Bug::NeverExpires)));
    assert!(failure.violation.contains("does not hold 8.5s after"), "{failure}");
    assert!(failure.violation.ends_with("sessions are left"), "{failure}");
    assert_eq!(failure.history.last(), Some(&step));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_bug_that_needs_an_id_from_the_state_is_found() {
    let closing = simulation(Bug::RenewalCloses).invariant(no_session_ends_early);
    let (failure, step) = first_run_fails(closing);
    assert!(step.contains(r#"the request {"Renew":"#), "{failure}");
}

/// Counts its ticks, so its state never comes to rest.
struct Ticks;

impl StateMachine for Ticks {
    type State = u64;
    type Record = u64;
    type Request = ();
    type Response = u64;

    fn apply(count: &mut u64, added: &u64) {
        *count += added;
    }

    fn snapshot(count: u64) -> impl Iterator<Item = u64> + Send + 'static {
        std::iter::once(count)
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, (): &()) -> Result<u64, EarlyReturn> {
        Ok(*changes.state())
    }

    fn tick_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(40))
    }

    fn tick(&self, changes: &mut Changes<'_, Self>) -> Result<(), EarlyReturn> {
        changes.push(1)
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_service_whose_ticks_always_change_the_state_passes() {
    let counting = Simulation::of(|| Ticks).requests(|_| ()).invariant(|step| {
        assert_eq!(*step.after, step.before + 1);
        Ok(())
    });
    counting.seeds(0..5).run().unwrap();
}
