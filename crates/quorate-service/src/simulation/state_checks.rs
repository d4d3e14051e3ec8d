//! The checks of the states of a run: snapshots, the invariants of the user, and what must hold in
//! the end.

use std::error::Error;
use std::fmt::Debug;
use std::time::Duration;

use quorate_types::{MonoTime, NodeId, Offset, catch_panic};

use super::history::FailedStep;
use super::model::Model;
use super::world::World;
use super::{Eventually, Invariant, Step};
use crate::conformance::reload_snapshot;
use crate::service::CommittedState;
use crate::state_machine::{HandlerCall, StateMachine};

/// How often a condition is checked that must hold eventually.
const EVENTUALLY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// At the end of a run a node may miss what was handled within this time, because ticks never end.
const MAX_NODE_LAG: Duration = Duration::from_secs(3);

/// Checks the snapshot and the invariants after each committed change and each tick, in the order
/// of the log.
pub(super) fn check_steps<S: StateMachine<State: PartialEq + Debug>>(
    world: &World<'_, S>,
    model: &Model<S>,
    invariants: &[Invariant<S>],
) -> Result<(), FailedStep> {
    for call in &model.committed_calls {
        if call.request_id.is_some() && !call.has_records() {
            continue;
        }
        let operation =
            world.operations.iter().find(|operation| Some(operation.id) == call.request_id);
        let request = operation.map(|operation| operation.decode_request::<S>());
        let before = model.state(call.offset);
        let after = model.state(call.end);
        let step =
            Step { before: &before, after: &after, request: request.as_ref(), now_ms: call.now_ms };

        if let Err(violation) = check_step(&step, call.has_records(), invariants) {
            let cause = operation.map_or_else(|| "a tick".to_owned(), ToString::to_string);
            let effect = if call.has_records() {
                format!("changes {before:?} to {after:?}")
            } else {
                format!("leaves {before:?} unchanged")
            };
            let description = format!("{cause} at offset {} {effect}", call.offset);
            return Err(FailedStep { at: call.at, description, violation });
        }
    }
    Ok(())
}

fn check_step<S: StateMachine<State: PartialEq + Debug>>(
    step: &Step<'_, S>,
    has_records: bool,
    invariants: &[Invariant<S>],
) -> Result<(), String> {
    // Nodes load only a few snapshots in a run, and later changes can hide what those have lost.
    if has_records {
        let loaded = catch_panic(|| reload_snapshot::<S>(step.after))
            .map_err(|panic| format!("a snapshot fails: {panic}"))?;
        if loaded != *step.after {
            return Err(format!("the snapshot of {:?} is loaded as {loaded:?}", step.after));
        }
    }

    for invariant in invariants {
        let result = run_check(|| invariant(step));
        result.map_err(|reason| format!("the invariant does not hold: {reason}"))?;
    }
    Ok(())
}

/// Runs a check of the user, which may fail with an assertion.
fn run_check(check: impl FnOnce() -> Result<(), Box<dyn Error>>) -> Result<(), Box<dyn Error>> {
    catch_panic(check)?
}

/// Checks that every node has caught up, and has the state of the log.
pub(super) fn check_nodes<S: StateMachine<State: PartialEq + Debug>>(
    world: &World<'_, S>,
    model: &Model<S>,
) -> Result<(), String> {
    let is_due = |call: &&HandlerCall| call.at + MAX_NODE_LAG <= world.simulation.now;
    let due_end = model.committed_calls.iter().filter(is_due).map(|call| call.end).max();
    for (id, committed) in &world.simulation.cluster.committed_states {
        let CommittedState { state, end: Offset(end) } = committed.borrow().to_state();
        if Some(end) < due_end {
            return Err(format!("node {id} stays at offset {end}, although all faults have ended"));
        }
        let expected = model.state(end);
        if state != expected {
            return Err(format!("node {id} has {state:?}, but the log leads to {expected:?}"));
        }
    }
    Ok(())
}

impl<S: StateMachine> World<'_, S> {
    /// The newest state that a node knows to be committed.
    pub(super) fn committed_state(&self) -> S::State {
        let states = self
            .simulation
            .cluster
            .committed_states
            .values()
            .map(|committed| committed.borrow().to_state());
        states.max_by_key(|applied| applied.end).map(|applied| applied.state).unwrap_or_default()
    }

    /// Continues the run until each condition has held once.
    pub(super) fn run_until_conditions_hold(
        &mut self,
        conditions: &[Eventually<S>],
    ) -> Result<(), String> {
        if conditions.is_empty() {
            return Ok(());
        }
        self.synchronize_clocks();

        let start = self.simulation.now;
        let mut pending: Vec<&Eventually<S>> = conditions.iter().collect();
        while !pending.is_empty() {
            let state = self.committed_state();
            let elapsed = self.simulation.now.since(start);
            for eventually in std::mem::take(&mut pending) {
                let Eventually { within, condition } = eventually;
                match run_check(|| condition(&state)) {
                    Ok(()) => {}
                    Err(_) if elapsed < *within => pending.push(eventually),
                    Err(reason) => {
                        return Err(format!(
                            "the condition does not hold {within:?} after the last request and fault: {reason}"
                        ));
                    }
                }
            }
            self.run_for(EVENTUALLY_CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Sets all clocks to the one that was furthest ahead. Otherwise a deadline that a leader has
    /// computed with such a clock could be minutes away, and a correct service would miss any time
    /// limit.
    fn synchronize_clocks(&mut self) {
        let offset_ms = |wall_ms: i64, at: MonoTime| wall_ms - (at.0 / 1000) as i64;
        let calls = self.simulation.cluster.handler_calls();
        let Some(furthest) = calls.iter().map(|call| offset_ms(call.now_ms, call.at)).max() else {
            return;
        };

        self.note(|| "all clocks are set to the one that was furthest ahead".to_owned());
        let ids: Vec<NodeId> = self.simulation.machines.keys().copied().collect();
        for id in ids {
            let clock = self.simulation.clock(id);
            self.simulation.jump_clocks(&[id], furthest - offset_ms(clock.wall.0, clock.mono));
        }
    }
}
