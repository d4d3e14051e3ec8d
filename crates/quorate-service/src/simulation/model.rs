//! The committed log of a run, applied to the empty state. It uses no snapshots, so it is the
//! reference for all checks.

use std::collections::BTreeMap;

use quorate_protocol::batch::BatchView;
use quorate_types::{Epoch, catch_panic};

use super::linearizability::response_json;
use super::world::World;
use crate::completed_requests::{Completion, ServiceRequestId};
use crate::encoding::{apply_change, decode_records};
use crate::state_machine::{HandlerCall, LogRecord, StateMachine};

/// The states at all offsets of the committed log, and the requests and ticks that led to them.
pub(super) struct Model<S: StateMachine> {
    /// The state before each offset at which it changes. Between them it stays the same.
    states: BTreeMap<i64, S::State>,
    /// The response of each request that the log has, and the offset after its last record.
    pub(super) completed_requests: BTreeMap<ServiceRequestId, (String, i64)>,
    /// All calls of `handle` and `tick`, also those whose records were lost.
    pub(super) calls: Vec<HandlerCall>,
    /// The calls whose resulting state was committed, in the order of the log.
    pub(super) committed_calls: Vec<HandlerCall>,
}

impl<S: StateMachine> Model<S> {
    pub(super) fn replay(world: &World<'_, S>) -> Result<Model<S>, String> {
        let mut model = Model {
            states: BTreeMap::new(),
            completed_requests: BTreeMap::new(),
            calls: world.simulation.cluster.handler_calls(),
            committed_calls: Vec::new(),
        };

        let mut epoch_ends = BTreeMap::new();
        let log = world.simulation.invariants.committed_log();
        for committed in log.batches_between(log.start(), log.end()) {
            epoch_ends.insert(committed.epoch, committed.end.0);
            let batch =
                BatchView::new(committed.bytes.clone()).map_err(|error| error.to_string())?;
            if !batch.is_control() {
                let applied = catch_panic(|| model.apply_batch(&batch));
                applied.map_err(|panic| format!("a record cannot be applied: {panic}"))??;
            }
        }

        model.committed_calls = committed_calls(&model.calls, &epoch_ends);
        Ok(model)
    }

    fn apply_batch(&mut self, batch: &BatchView) -> Result<(), String> {
        let base = batch.base_offset().0;
        let mut state = self.state(base);
        let records = decode_records(batch).map_err(|error| error.to_string())?;
        for (end, record) in (base + 1..).zip(records) {
            if let LogRecord::Change(change) = &record {
                apply_change::<S>(&mut state, change).map_err(|error| error.to_string())?;
                self.states.insert(end, state.clone());
            }
            if let LogRecord::Completed { request, completion, .. } = &record
                && let Completion::Response(response) = completion
            {
                let completed = (response_json::<S>(response), end);
                if self.completed_requests.insert(*request, completed).is_some() {
                    return Err(format!("request {request:?} took effect twice"));
                }
            }
        }
        Ok(())
    }

    /// The state with all records before an offset.
    pub(super) fn state(&self, offset: i64) -> S::State {
        let before = self.states.range(..=offset).next_back();
        before.map(|(_, state)| state.clone()).unwrap_or_default()
    }

    /// The calls of `handle` for a request.
    pub(super) fn calls_of(&self, request: ServiceRequestId) -> impl Iterator<Item = &HandlerCall> {
        self.calls.iter().filter(move |call| call.request_id == Some(request))
    }
}

/// An epoch has one leader, which only appends. So a call is committed if its epoch is, up to the
/// call's end.
fn committed_calls(calls: &[HandlerCall], epoch_ends: &BTreeMap<Epoch, i64>) -> Vec<HandlerCall> {
    let mut calls = calls.to_vec();
    calls.sort_by_key(|call| call.epoch);

    let mut committed = Vec::new();
    for (index, call) in calls.iter().enumerate() {
        // The next call gets the same offsets if the records were refused as too large.
        let next = calls.get(index + 1).filter(|next| next.epoch == call.epoch);
        let is_appended = next.is_none_or(|next| next.offset >= call.end);
        if is_appended && epoch_ends.get(&call.epoch).is_some_and(|end| call.end <= *end) {
            committed.push(*call);
        }
    }
    committed
}
