//! Explains every response of a run by one order of the requests: that of the committed log.

use quorate_engine::EarlyReturn;
use quorate_types::{Epoch, MonoTime, Offset, catch_panic};

use super::clients::{Operation, Outcome};
use super::history::FailedStep;
use super::model::Model;
use super::world::World;
use crate::state_machine::{Changes, HandlerCall, Propose, StateMachine, reload_record};

/// The model of a transaction.
struct ModelProposal<S: StateMachine> {
    state: S::State,
    pushed_count: i64,
    offset: i64,
    now_ms: i64,
    epoch: Epoch,
}

impl<S: StateMachine> Propose<S> for ModelProposal<S> {
    fn state(&self) -> &S::State {
        &self.state
    }

    fn push(&mut self, record: S::Record) -> Result<(), EarlyReturn> {
        S::apply(&mut self.state, &reload_record::<S>(record).1);
        self.pushed_count += 1;
        Ok(())
    }

    fn now_ms(&self) -> i64 {
        self.now_ms
    }

    fn next_offset(&self) -> Offset {
        Offset(self.offset + self.pushed_count)
    }

    fn epoch(&self) -> Epoch {
        self.epoch
    }
}

/// An encoded response as JSON, which can be compared.
pub(super) fn response_json<S: StateMachine>(response: &[u8]) -> String {
    let response = S::decode::<S::Response>(response).map_err(|error| error.to_string());
    response
        .and_then(|response| serde_json::to_string(&response).map_err(|error| error.to_string()))
        .unwrap_or_else(|error| error)
}

/// Checks the outcomes of all operations. Returns the failure that happened first.
pub(super) fn check_operations<S: StateMachine<State: PartialEq>>(
    world: &World<'_, S>,
    model: &Model<S>,
) -> Result<(), FailedStep> {
    let mut operations: Vec<&Operation<S::State>> = world.operations.iter().collect();
    operations.sort_by_key(|operation| operation.ended_at);

    let mut acknowledged: Vec<(MonoTime, i64)> = Vec::new();
    for operation in operations {
        let before = acknowledged.iter().filter(|(ended, _)| *ended < operation.began_at);
        let earliest = before.map(|(_, end)| *end).max().unwrap_or(0);
        if let Err(violation) = check_outcome(world, model, operation, earliest) {
            let description = "the operation fails".to_owned();
            return Err(FailedStep { at: operation.ended_at, description, violation });
        }
        acknowledged.push((operation.ended_at, operation_end_offset(model, operation)));
    }
    Ok(())
}

/// The offset of the state that an operation has returned or led to.
fn operation_end_offset<S: StateMachine>(model: &Model<S>, operation: &Operation<S::State>) -> i64 {
    match (&operation.outcome, model.completed_requests.get(&operation.id)) {
        (Some(Outcome::Read { end, .. }), _) | (_, Some((_, end))) => *end,
        // Of several attempts without an effect, it is not known which one was acknowledged.
        _ => model.calls_of(operation.id).map(|call| call.offset).min().unwrap_or(0),
    }
}

/// An operation is explained if its response is that of the model at an offset that is not before
/// the operations that were acknowledged earlier.
fn check_outcome<S: StateMachine<State: PartialEq>>(
    world: &World<'_, S>,
    model: &Model<S>,
    operation: &Operation<S::State>,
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
            if *state != model.state(*end) {
                return Err(format!("{operation} returned a state that never was committed"));
            }
        }
        Outcome::Response(response) => {
            let mut calls = model.calls_of(operation.id).filter(|call| call.offset >= earliest);
            if !calls.any(|call| explains_response(world, model, operation, call, response)) {
                return Err(format!(
                    "{operation} got the response {response}, which no order of the requests explains"
                ));
            }
        }
    }
    Ok(())
}

/// Whether the request has this response at the offset of the call, and the log has its records
/// there.
fn explains_response<S: StateMachine>(
    world: &World<'_, S>,
    model: &Model<S>,
    operation: &Operation<S::State>,
    call: &HandlerCall,
    response: &str,
) -> bool {
    let mut proposal = ModelProposal::<S> {
        state: model.state(call.offset),
        pushed_count: 0,
        offset: call.offset,
        now_ms: call.now_ms,
        epoch: call.epoch,
    };
    let service = (world.simulation.cluster.new_service)();
    let request = operation.decode_request::<S>();
    let expected =
        catch_panic(|| service.handle(&mut Changes { proposal: &mut proposal }, &request));
    let Ok(Ok(expected)) = expected else {
        return false;
    };

    let is_committed = match model.completed_requests.get(&operation.id) {
        Some((known, end)) => known == response && *end == proposal.next_offset().0 + 1,
        None => proposal.pushed_count == 0,
    };
    is_committed && serde_json::to_string(&expected).is_ok_and(|expected| expected == response)
}
