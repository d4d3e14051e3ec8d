//! Explains every response of a run by one order of the requests: that of the committed log.

use std::collections::BTreeMap;

use quorate_engine::EarlyReturn;
use quorate_protocol::batch::BatchView;
use quorate_types::MonoTime;

use super::clients::{Operation, Outcome};
use super::world::World;
use super::{Invariant, Step};
use crate::completed_requests::{Completion, RequestId};
use crate::encoding::decode_records;
use crate::state_machine::{FullState, LogRecord, Propose, StateMachine, Transaction};

/// The states at all offsets of the committed log, and the requests in it.
struct Model<S: StateMachine> {
    /// The state before each offset at which it changes. Between them it stays the same.
    states: BTreeMap<i64, S::State>,
    /// The response of each request that has changed the state, and the offset after its last record.
    completed_requests: BTreeMap<RequestId, (String, i64)>,
}

impl<S: StateMachine> Model<S> {
    fn state(&self, offset: i64) -> S::State {
        let before = self.states.range(..=offset).next_back();
        before.map(|(_, state)| state.clone()).unwrap_or_default()
    }
}

/// The model of a transaction.
struct ModelProposal<S: StateMachine> {
    state: S::State,
    pushed_count: i64,
    offset: i64,
    now_ms: i64,
}

impl<S: StateMachine> Propose<S> for ModelProposal<S> {
    fn state(&self) -> &S::State {
        &self.state
    }

    fn push(&mut self, record: S::Record) -> Result<(), EarlyReturn> {
        S::apply(&mut self.state, &record);
        self.pushed_count += 1;
        Ok(())
    }

    fn now_ms(&self) -> i64 {
        self.now_ms
    }

    fn next_offset(&self) -> i64 {
        self.offset + self.pushed_count
    }
}

/// The records that lead to a state, as text that can be compared.
pub(super) fn snapshot_json<S: StateMachine>(state: S::State) -> String {
    let records: Vec<S::Record> = S::snapshot(state).collect();
    serde_json::to_string(&records).unwrap_or_else(|error| error.to_string())
}

/// An encoded response as JSON, which can be compared.
pub(super) fn response_json<S: StateMachine>(response: &[u8]) -> String {
    let response = S::decode::<S::Response>(response).map_err(|error| error.to_string());
    response
        .and_then(|response| serde_json::to_string(&response).map_err(|error| error.to_string()))
        .unwrap_or_else(|error| error)
}

pub(super) fn check_run<S: StateMachine>(
    world: &World<'_, S>,
    invariant: &Invariant<S>,
) -> Result<(), String> {
    let model = replay_committed_log(world)?;
    let ends = world.operations.iter().map(|operation| {
        let end = operation_end_offset(world, &model, operation);
        (operation.ended_at, end)
    });
    let ends: Vec<(MonoTime, i64)> = ends.collect();
    for operation in world.operations.iter() {
        let before = ends.iter().filter(|(ended, _)| *ended < operation.began_at);
        let earliest = before.map(|(_, end)| *end).max().unwrap_or(0);
        check_outcome(world, &model, operation, earliest)?;
    }
    for (request, (_, end)) in &model.completed_requests {
        // Earlier attempts were lost.
        let handled = world.simulation.cluster.handled_requests();
        let handled = handled.filter(|it| it.request_id == Some(*request) && it.offset < *end);
        if let Some(handled) = handled.max_by_key(|handled| handled.offset) {
            let step = Step {
                before: &model.state(handled.offset),
                after: &model.state(*end),
                now_ms: handled.now_ms,
            };
            invariant(&step).map_err(|reason| format!("the invariant does not hold: {reason}"))?;
        }
    }
    let last = model.states.last_key_value();
    let last = snapshot_json::<S>(last.map(|(_, state)| state.clone()).unwrap_or_default());
    for (id, committed) in &world.simulation.cluster.committed_states {
        if snapshot_json::<S>(committed.borrow().full_state.state.clone()) != last {
            return Err(format!("replica {id} has another state than the log"));
        }
    }
    Ok(())
}

/// The offset of the state that an operation has returned or led to.
fn operation_end_offset<S: StateMachine>(
    world: &World<'_, S>,
    model: &Model<S>,
    operation: &Operation,
) -> i64 {
    match (&operation.outcome, model.completed_requests.get(&operation.id)) {
        (Some(Outcome::Read { end, .. }), _) | (_, Some((_, end))) => *end,
        // Of several attempts without an effect, it is not known which one was acknowledged.
        _ => {
            let handled = world.simulation.cluster.handled_requests();
            let handled = handled.filter(|handled| handled.request_id == Some(operation.id));
            handled.map(|handled| handled.offset).min().unwrap_or(0)
        }
    }
}

/// Applies the committed log to the empty state.
fn replay_committed_log<S: StateMachine>(world: &World<'_, S>) -> Result<Model<S>, String> {
    let mut full = FullState::<S>::default();
    let mut model = Model { states: BTreeMap::new(), completed_requests: BTreeMap::new() };
    let log = world.simulation.invariants.committed_log();
    for committed in log.batches_between(log.start(), log.end()) {
        let batch = BatchView::new(committed.bytes.clone()).map_err(|error| error.to_string())?;
        if batch.is_control() {
            continue;
        }
        let mut offset = committed.base.0;
        for record in decode_records::<S>(&batch)? {
            full.apply(&record);
            offset += 1;
            if let LogRecord::Completed {
                request, completion: Completion::Response(response), ..
            } = record
                && model
                    .completed_requests
                    .insert(request, (response_json::<S>(&response), offset))
                    .is_some()
            {
                return Err(format!("request {request:?} took effect twice"));
            }
            model.states.insert(offset, full.state.clone());
        }
    }
    Ok(model)
}

/// An operation is explained if its response is that of the model at an offset that is not before the
/// operations that were acknowledged earlier.
fn check_outcome<S: StateMachine>(
    world: &World<'_, S>,
    model: &Model<S>,
    operation: &Operation,
    earliest: i64,
) -> Result<(), String> {
    let Some(outcome) = &operation.outcome else {
        return Err(format!("{operation} got no response, although all faults have ended"));
    };
    match outcome {
        Outcome::Read { state, end } => {
            if *end < earliest {
                return Err(format!("{operation} misses changes that were acknowledged before"));
            }
            if *state != snapshot_json::<S>(model.state(*end)) {
                return Err(format!("{operation} returned a state that never was committed"));
            }
            Ok(())
        }
        Outcome::Response(response) => {
            let handled = world.simulation.cluster.handled_requests();
            let mut explained = handled.filter(|handled| {
                handled.request_id == Some(operation.id) && handled.offset >= earliest
            });
            let is_explained = explained.any(|handled| {
                let mut proposal = ModelProposal::<S> {
                    state: model.state(handled.offset),
                    pushed_count: 0,
                    offset: handled.offset,
                    now_ms: handled.now_ms,
                };
                let request = serde_json::from_str(&operation.request).expect("its own encoding");
                let transaction = &mut Transaction { proposal: &mut proposal };
                let expected =
                    (world.simulation.cluster.new_service)().handle(transaction, &request);
                let expected = expected.ok().and_then(|it| serde_json::to_string(&it).ok());
                let is_committed = match model.completed_requests.get(&operation.id) {
                    Some((known, end)) => {
                        known == response && *end == handled.offset + proposal.pushed_count + 1
                    }
                    None => proposal.pushed_count == 0,
                };
                expected.as_ref() == Some(response) && is_committed
            });
            match is_explained {
                true => Ok(()),
                false => Err(format!(
                    "{operation} got the response {response}, which no order of the requests explains"
                )),
            }
        }
    }
}
