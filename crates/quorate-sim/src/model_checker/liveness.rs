//! Liveness: after the last fault a leader is elected and commits a new record.
//!
//! This is checked from every state, in a quiet network: no message is lost, no process crashes,
//! and timers expire in order. The steps of a quiet network are deterministic, so a check ends at a
//! state from which an earlier one reached a commit. On average that takes one step.

use std::collections::HashSet;
use std::time::Duration;

use super::MAX_SHORT_TIMER;
use super::cluster_model::{ClusterModel, ModelAction};
use super::log::EpochLog;
use super::scope::EventBudget;
use super::state::{ClusterState, MAX_NODES};
use super::transitions::{KeyHashing, ModelEvent, NodeView};
use crate::violation::{CheckResult, InvariantViolation};

/// Many more steps than an election and a commit take.
const MAX_STEPS: usize = 2000;

/// Many more epochs than a search reaches and an election adds.
const MAX_EPOCH: u8 = 15;

/// The states from which a quiet network reaches a commit.
#[derive(Debug, Default)]
pub struct RecoveringStates(HashSet<u64, KeyHashing>);

/// The state of a quiet network.
#[derive(Debug, Default)]
struct QuietNetwork {
    /// When the last short and the last long timer of each node expired.
    last_timeouts: [[Duration; MAX_NODES]; 2],
    /// The states since the last long timer expired.
    seen: HashSet<u64, KeyHashing>,
    /// The log that ends with the new record.
    expected: Option<EpochLog>,
    /// A node that handles no event, and that no call reaches.
    isolated: Option<u8>,
}

impl QuietNetwork {
    fn has_committed(&self, state: &ClusterState) -> bool {
        let expected = self.expected;
        expected.is_some_and(|expected| state.committed.starts_with(expected))
    }
}

impl ClusterModel {
    /// Checks that a quiet network elects a leader and commits a record.
    ///
    /// # Errors
    /// A violation of this or another invariant on the way.
    pub fn check_recovery(
        &mut self,
        state: &ClusterState,
        recovering: &mut RecoveringStates,
    ) -> CheckResult {
        let mut state = *state;
        let mut quiet = QuietNetwork::default();
        state.used[EventBudget::LateMessages as usize] = u8::MAX;
        state.old_response = None;
        let mut passed = Vec::new();
        let coverage = self.coverage;

        while !quiet.has_committed(&state) {
            let name = self.fingerprint(&state);
            if recovering.0.contains(&name) {
                break;
            }
            if self.has_reached_limits(&state, passed.len()) {
                let invariant = "a quiet network elects a leader and commits";
                let detail = format!("no record was committed in {} steps", passed.len());
                return Err(InvariantViolation::new(invariant, detail));
            }
            passed.push(name);
            (_, state) = self.quiet_step(&state, &mut quiet)?;
        }

        recovering.0.extend(passed);
        self.coverage = coverage;
        Ok(())
    }

    /// Whether the limits of steps or epochs are reached without a commit.
    fn has_reached_limits(&self, state: &ClusterState, steps: usize) -> bool {
        let views = self.node_ids().map(|node| self.view(state.node(node)));
        let epochs = views.map(|view| view.epoch);
        steps >= MAX_STEPS || epochs.max() >= Some(MAX_EPOCH)
    }

    /// The steps of a quiet network until a commit, or until the limits are reached.
    pub fn quiet_steps(&mut self, state: &ClusterState) -> (Vec<ModelAction>, CheckResult) {
        let mut state = *state;
        let mut quiet = QuietNetwork::default();
        state.used[EventBudget::LateMessages as usize] = u8::MAX;
        let mut actions = Vec::new();
        while !quiet.has_committed(&state) && !self.has_reached_limits(&state, actions.len()) {
            match self.quiet_step(&state, &mut quiet) {
                Ok((action, next)) => {
                    actions.push(action);
                    state = next;
                }
                Err(violation) => return (actions, Err(violation)),
            }
        }
        (actions, Ok(()))
    }

    /// The state after a leader has committed a record and no message is in flight.
    pub fn settle(
        &mut self,
        first: &ClusterState,
        isolated: Option<u8>,
    ) -> Result<ClusterState, InvariantViolation> {
        let mut state = *first;
        let mut quiet = QuietNetwork { isolated, ..QuietNetwork::default() };
        let is_idle = |state: &ClusterState| state.calls.iter().all(|call| call.is_pending());
        while !quiet.has_committed(&state) || !is_idle(&state) {
            (_, state) = self.quiet_step(&state, &mut quiet)?;
        }
        state.used = first.used;
        Ok(state)
    }

    /// The leader of a settled cluster appends a record and is cut off, until its successor has
    /// committed a record.
    pub fn depose_leader(
        &mut self,
        settled: &ClusterState,
    ) -> Result<ClusterState, InvariantViolation> {
        let leader = self.node_ids().find(|node| self.view(settled.node(*node)).leads);
        let append = ModelAction::Event(leader.expect("a settled leader"), ModelEvent::Append);
        let mut state = self.apply(settled, append)?.expect("a leader can append");
        state.used = settled.used;
        self.settle(&state, leader)
    }

    fn quiet_step(
        &mut self,
        state: &ClusterState,
        quiet: &mut QuietNetwork,
    ) -> Result<(ModelAction, ClusterState), InvariantViolation> {
        let action = self.quiet_action(state, quiet);
        let next = self.apply(state, action)?.expect("the steps of a quiet network are possible");
        if let ModelAction::Event(node, ModelEvent::Append) = action {
            quiet.expected = Some(self.view(next.node(node)).log);
        }
        Ok((action, next))
    }

    /// The order is: messages arrive, disks sync, the latest leader appends a record, timers
    /// expire.
    fn quiet_action(&self, state: &ClusterState, quiet: &mut QuietNetwork) -> ModelAction {
        if let Some(call) = state.calls.iter().position(|call| !call.is_pending()) {
            if Some(state.calls[call].to) == quiet.isolated {
                return ModelAction::Lose(call as u8);
            }
            return ModelAction::Deliver(call as u8);
        }

        let nodes = self.node_ids().filter(|node| Some(*node) != quiet.isolated);
        let views: Vec<(u8, NodeView)> =
            nodes.map(|node| (node, *self.view(state.node(node)))).collect();
        if let Some((node, _)) = views.iter().find(|(_, view)| view.has_unsynced_ops) {
            return ModelAction::Event(*node, ModelEvent::Sync);
        }

        let leaders = views.iter().filter(|(_, view)| view.leads);
        if let Some((leader, view)) = leaders.max_by_key(|(_, view)| view.epoch)
            && !quiet.expected.is_some_and(|expected| view.log.starts_with(expected))
        {
            return ModelAction::Event(*leader, ModelEvent::Append);
        }

        let next = |clocks: &[Duration], wait: &dyn Fn(&NodeView) -> Option<Duration>| {
            let due = views.iter().filter_map(|(node, view)| {
                let last = clocks[usize::from(*node) - 1];
                Some((last + wait(view)?, *node))
            });
            due.min()
        };

        // Short timers can be restarted again and again. If that leads back to an earlier state,
        // the next long timer expires.
        let is_new = quiet.seen.insert(self.fingerprint(state));
        let short =
            |view: &NodeView| view.time_until_timeout.filter(|wait| *wait < MAX_SHORT_TIMER);
        if is_new && let Some((at, node)) = next(&quiet.last_timeouts[0], &short) {
            quiet.last_timeouts[0][usize::from(node) - 1] = at;
            return ModelAction::Event(node, ModelEvent::NextTimeout);
        }
        quiet.seen.clear();

        // The timeout of a leader without its followers is longer than that of followers without a
        // leader.
        let long = |view: &NodeView| {
            view.time_until_timeout.map(|_| MAX_SHORT_TIMER * if view.leads { 30 } else { 15 })
        };
        let (at, node) = next(&quiet.last_timeouts[1], &long).expect("some node has a timer");
        quiet.last_timeouts[1][usize::from(node) - 1] = at;
        ModelAction::Event(node, ModelEvent::Timeout)
    }
}
