//! The actions that are possible in a state of the cluster, and the states that they lead to.

use quorate_types::NodeId;

use super::MAX_SHORT_TIMER;
use super::fingerprint::{NodeRenaming, REQUESTS_PER_CALLER, mix_hash};
use super::invariants::Coverage;
use super::node::{ModelNode, add_voter_request, remove_voter_request};
use super::scope::{EventBudget, SearchScope};
use super::state::{CRASHED_CALLER, CallPhase, ClusterState, NO_CALLER, OpenCall};
use super::transitions::{
    FAILED_RESPONSE, MessageId, ModelEvent, ModelInput, ModelMessage, NodeStateId, NodeView,
    Transitions,
};
use crate::violation::InvariantViolation;

/// A step of the cluster. Node ids start at 1, indexes of calls at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModelAction {
    /// A request or response arrives.
    Deliver(u8),
    /// The same, if it ends the call. The transport keeps a copy of the response.
    DeliverAndKeep(u8),
    /// That copy arrives.
    DeliverOldResponse,
    /// A call fails, before or after its request was handled.
    Lose(u8),
    /// A request is duplicated.
    Duplicate(u8),
    /// An event of a node that is not a message.
    Event(u8, ModelEvent),
    /// The first node, a leader, gets a request to add the second one as a voter, or to remove it.
    ChangeVoter(u8, u8),
}

/// The transitions of the nodes, and the scope in which they are combined.
#[derive(Debug)]
pub struct ClusterModel {
    pub scope: SearchScope,
    pub transitions: Transitions,
    pub coverage: Coverage,
    /// The requests to add and to remove each node as a voter.
    voter_change_requests: Vec<[MessageId; 2]>,
}

/// The state after an action, or `None` if the action is impossible.
type ActionResult = Result<Option<ClusterState>, InvariantViolation>;

impl ClusterModel {
    /// A cluster and its first state.
    pub fn new(scope: SearchScope) -> Result<(ClusterModel, ClusterState), InvariantViolation> {
        let mut transitions = Transitions::new(scope.voters);
        let voter_changes = (1..=scope.node_count())
            .map(|id| {
                let id = NodeId(id.into());
                let requests = [add_voter_request(id), remove_voter_request(id)];
                requests.map(|request| transitions.intern_message(ModelMessage::Request(request)))
            })
            .collect();

        let mut state = ClusterState::default();
        for (from, setup) in (1..).zip(scope.setups()) {
            let (node, sent) = ModelNode::new(setup)?;
            state.set_node(from, transitions.intern_node(node));
            for (to, request) in sent.calls {
                let id = transitions.intern_message(ModelMessage::Request(request));
                state.calls.push(OpenCall { from, to, phase: CallPhase::Requested(id) });
            }
        }

        let mut cluster = ClusterModel {
            scope,
            transitions,
            coverage: Coverage::default(),
            voter_change_requests: voter_changes,
        };
        if cluster.scope.settled || cluster.scope.deposed {
            state = cluster.settle(&state, None)?;
        }
        if cluster.scope.deposed {
            state = cluster.depose_leader(&state)?;
        }
        Ok((cluster, state))
    }

    /// The ids of the nodes.
    pub fn node_ids(&self) -> std::ops::RangeInclusive<u8> {
        1..=self.scope.node_count()
    }

    pub fn view(&self, node: NodeStateId) -> &NodeView {
        &self.transitions.nodes[node as usize].view
    }

    /// A hash that is equal for states that differ only in the ids of the voters. It does not
    /// include the committed log, earlier leaders and the remaining budgets.
    pub fn fingerprint(&self, state: &ClusterState) -> u64 {
        self.smallest_hash(state, |renaming| self.hash_state(state, renaming))
    }

    /// [`ClusterModel::fingerprint`] with the committed log and the earlier leaders.
    pub fn fingerprint_with_past(&self, state: &ClusterState) -> u64 {
        self.smallest_hash(state, |renaming| {
            let names = &self.transitions.renamings[renaming];
            let leaders = (1..=self.scope.epochs)
                .fold(0, |leaders, epoch| leaders << 4 | names.new_id(state.leader(epoch).into()));
            let past = mix_hash(state.committed.0, leaders);
            mix_hash(self.hash_state(state, renaming), past)
        })
    }

    /// The smallest hash under the renamings that sort the voters by their state.
    fn smallest_hash(&self, state: &ClusterState, hash: impl Fn(usize) -> u64) -> u64 {
        let key = |node: u8| self.transitions.nodes[state.node(node) as usize].anonymous;
        let sorts = |renaming: &NodeRenaming| {
            let mut pairs = renaming.old_ids.windows(2);
            pairs.all(|pair| key(pair[0]) <= key(pair[1]))
        };
        let hashes = self
            .transitions
            .renamings
            .iter()
            .enumerate()
            .filter(|(_, renaming)| sorts(renaming))
            .map(|(at, _)| hash(at));
        hashes.min().expect("some renaming sorts")
    }

    fn hash_state(&self, state: &ClusterState, renaming: usize) -> u64 {
        let names = &self.transitions.renamings[renaming];
        let hash_of = |id: u16| self.transitions.messages[usize::from(id)].1[renaming];

        let mut sum = 0u64;
        for node in self.node_ids() {
            let known = &self.transitions.nodes[state.node(node) as usize];
            sum = sum.wrapping_add(known.hashes[renaming]);
        }

        if let Some((to, response)) = state.old_response {
            sum = sum.wrapping_add(mix_hash(hash_of(response), !names.new_id(to.into())));
        }

        for (at, call) in state.calls.iter().enumerate() {
            let same = |other: &&OpenCall| (other.from, other.to) == (call.from, call.to);
            let older = if call.has_caller() {
                state.calls[..at].iter().filter(same).count() as u64
            } else {
                0
            };
            let message = match call.phase {
                CallPhase::Requested(id) => hash_of(id),
                CallPhase::Responded(id) => !hash_of(id),
                CallPhase::Pending(id) => u64::from(id) % REQUESTS_PER_CALLER,
            };
            let ends = names.new_id(call.from.into()) << 8 | names.new_id(call.to.into());
            sum = sum.wrapping_add(mix_hash(message, older << 16 | ends));
        }
        sum
    }

    /// All possible actions. `may` returns whether a budget is left.
    pub fn actions(
        &self,
        state: &ClusterState,
        may: impl Fn(EventBudget) -> bool,
        into: &mut Vec<ModelAction>,
    ) {
        for (at, call) in (0..).zip(state.calls.iter()) {
            if !call.is_pending() {
                into.push(ModelAction::Deliver(at));
            }
            if !call.is_pending() && may(EventBudget::OldResponses) {
                into.push(ModelAction::DeliverAndKeep(at));
            }
            if call.has_caller() && may(EventBudget::Losses) {
                into.push(ModelAction::Lose(at));
            }
            let is_requested = matches!(call.phase, CallPhase::Requested(_));
            if call.has_caller() && is_requested && may(EventBudget::Duplicates) {
                into.push(ModelAction::Duplicate(at));
            }
        }

        if state.old_response.is_some() {
            into.push(ModelAction::DeliverOldResponse);
        }

        let has_compactions = self.scope.budget(EventBudget::Compactions) > 0;
        for node in self.node_ids() {
            let view = self.view(state.node(node));
            let others = self.node_ids().filter(|other| *other != node);
            let has_short_timer =
                view.time_until_timeout.is_some_and(|wait| wait < MAX_SHORT_TIMER);
            for (is_possible, event) in [
                (view.has_unsynced_ops, ModelEvent::Sync),
                (view.has_unsynced_ops, ModelEvent::SyncAll),
                (has_short_timer, ModelEvent::NextTimeout),
                (view.time_until_timeout.is_some(), ModelEvent::Timeout),
                (true, ModelEvent::Crash),
                (view.leads, ModelEvent::Append),
                (view.leads, ModelEvent::Resign),
                (!has_compactions, ModelEvent::Snapshot),
            ] {
                if is_possible && event.budget().is_none_or(&may) {
                    into.push(ModelAction::Event(node, event));
                }
            }

            if has_compactions {
                let events =
                    compaction_events(view).filter(|event| event.budget().is_none_or(&may));
                into.extend(events.map(|event| ModelAction::Event(node, event)));
            }
            if may(EventBudget::PeerDowns) {
                into.extend(
                    others.map(|other| ModelAction::Event(node, ModelEvent::PeerDown(other))),
                );
            }
            if view.leads && may(EventBudget::VoterChanges) {
                into.extend(self.node_ids().map(|other| ModelAction::ChangeVoter(node, other)));
            }
        }
    }

    /// The state after an action.
    pub fn apply(&mut self, state: &ClusterState, action: ModelAction) -> ActionResult {
        let mut next = *state;
        match action {
            ModelAction::Deliver(call) => self.deliver(next, call.into()),
            ModelAction::DeliverAndKeep(call) => self.deliver_and_keep(next, call.into()),
            ModelAction::DeliverOldResponse => self.deliver_old_response(next),
            ModelAction::Lose(call) => self.lose_message(next, call.into()),
            ModelAction::Duplicate(call) => {
                next.spend(EventBudget::Duplicates);
                let from = NO_CALLER;
                next.calls.push(OpenCall { from, ..state.calls[usize::from(call)] });
                Ok(Some(next))
            }

            ModelAction::Event(node, event) => {
                if let Some(budget) = event.budget() {
                    next.spend(budget);
                }
                if event == ModelEvent::Crash {
                    close_connections(&mut next, node);
                }
                self.handle_input(next, node, ModelInput::Event(event))
            }

            ModelAction::ChangeVoter(leader, node) => {
                next.spend(EventBudget::VoterChanges);

                // A voter is removed, and any other node is added.
                let removes = self.view(state.node(leader)).voters >> node & 1;
                let requests = self.voter_change_requests[usize::from(node) - 1];
                let request = requests[usize::from(removes)];
                let caller = NO_CALLER;
                self.handle_input(next, leader, ModelInput::Request { caller, request })
            }
        }
    }

    fn deliver(&mut self, mut next: ClusterState, at: usize) -> ActionResult {
        let OpenCall { from, to, phase } = next.calls[at];
        let call = next.calls.index_at_caller(at);
        let is_late = match from {
            NO_CALLER => false,
            CRASHED_CALLER => true,
            _ => self.transitions.is_abandoned(next.node(from), call)?,
        };
        if is_late {
            next.spend(EventBudget::LateMessages);
        }

        let request = match phase {
            CallPhase::Requested(request) => request,
            CallPhase::Responded(response) => return self.end_call(next, at, response),
            CallPhase::Pending(_) => return Ok(None),
        };

        let caller = if from == CRASHED_CALLER { NO_CALLER } else { from };
        let cause = ModelInput::Request { caller, request };
        if caller == NO_CALLER {
            next.calls.remove(at);
            return self.handle_input(next, to, cause);
        }

        let before = next.node(to);
        if let Some(response) = self.immediate_response(before, cause)? {
            return self.end_call(next, at, response);
        }

        let Some(handled) = self.transitions.get_or_compute(before, cause)? else {
            return Ok(None);
        };
        let id = handled.received_request_id.expect("a node gives each request an id");
        next.calls[at].phase = CallPhase::Pending(id);
        self.handle_input(next, to, cause)
    }

    fn deliver_and_keep(&mut self, mut next: ClusterState, at: usize) -> ActionResult {
        let OpenCall { from: caller, to, phase } = next.calls[at];
        let response = match phase {
            CallPhase::Responded(response) => Some(response),
            CallPhase::Requested(request) if next.calls[at].has_caller() => {
                self.immediate_response(next.node(to), ModelInput::Request { caller, request })?
            }
            _ => None,
        };
        let Some(response) = response else {
            return Ok(None);
        };

        next.spend(EventBudget::OldResponses);
        next.old_response = Some((caller, response));
        self.deliver(next, at)
    }

    fn deliver_old_response(&mut self, mut next: ClusterState) -> ActionResult {
        let Some((node, response)) = next.old_response.take() else {
            return Ok(None);
        };

        let mut calls = (0..next.calls.len()).filter(|at| next.calls[*at].from == node);
        let mistaken = self.view(next.node(node)).call_with_old_id;
        match mistaken.and_then(|call| calls.nth(call.into())) {
            Some(at) => self.end_call(next, at, response),
            None => self.handle_input(next, node, ModelInput::OldResponse(response)),
        }
    }

    /// The response that arrives in the same step as a request that does not change its receiver.
    fn immediate_response(
        &mut self,
        receiver: NodeStateId,
        request: ModelInput,
    ) -> Result<Option<MessageId>, InvariantViolation> {
        if !self.scope.slow_reads
            && let Some(handled) = self.transitions.get_or_compute(receiver, request)?
            && handled.next == receiver
            && let [(_, response)] = *handled.responses
        {
            return Ok(Some(response));
        }
        Ok(None)
    }

    fn lose_message(&mut self, mut next: ClusterState, at: usize) -> ActionResult {
        next.spend(EventBudget::Losses);
        let OpenCall { to, phase, .. } = next.calls[at];
        if let CallPhase::Pending(id) = phase {
            self.run_transition(&mut next, to, ModelInput::RequestCancelled(id))?;
        }
        self.end_call(next, at, FAILED_RESPONSE)
    }

    /// Ends a call with a response or a failure.
    fn end_call(&mut self, mut next: ClusterState, at: usize, response: MessageId) -> ActionResult {
        let caller = next.calls[at].from;
        let call = next.calls.index_at_caller(at);
        next.calls.remove(at);
        self.handle_input(next, caller, ModelInput::Response { call, response })
    }

    /// Lets a node handle an event, and then ends the calls whose result has no effect any more.
    fn handle_input(
        &mut self,
        mut next: ClusterState,
        node: u8,
        cause: ModelInput,
    ) -> ActionResult {
        if !self.run_transition(&mut next, node, cause)? {
            return Ok(None);
        }

        let used = next.used[EventBudget::LateMessages as usize];
        let may_be_late = used < self.scope.budget(EventBudget::LateMessages);
        let mut at = 0;
        while at < next.calls.len() {
            let OpenCall { from, phase, .. } = next.calls[at];
            if from == CRASHED_CALLER && !may_be_late {
                next.calls.remove(at);
                continue;
            }
            let mut response = match phase {
                CallPhase::Responded(response) => Some(response),
                _ => None,
            };

            if next.calls[at].has_caller() {
                let caller = next.node(from);
                let call = next.calls.index_at_caller(at);
                if !may_be_late && self.transitions.is_abandoned(caller, call)? {
                    response = Some(FAILED_RESPONSE);
                }
                if let Some(response) = response
                    && let Some(ended) = self
                        .transitions
                        .get_or_compute(caller, ModelInput::Response { call, response })?
                    && ended.has_no_effect
                {
                    next.set_node(from, ended.next);
                    next.calls.remove(at);
                    continue;
                }
            }
            at += 1;
        }
        Ok(Some(next))
    }

    /// Lets a node handle an event, sends its messages, and checks the invariants. Returns whether
    /// the event was possible.
    fn run_transition(
        &mut self,
        state: &mut ClusterState,
        node: u8,
        cause: ModelInput,
    ) -> Result<bool, InvariantViolation> {
        let before = state.node(node);
        let Some(transition) = self.transitions.get_or_compute(before, cause)? else {
            return Ok(false);
        };
        state.set_node(node, transition.next);

        for (request, response) in &transition.responses {
            let waits = |call: &&mut OpenCall| {
                call.to == node && call.phase == CallPhase::Pending(*request)
            };
            if let Some(call) = state.calls.iter_mut().find(waits) {
                call.phase = CallPhase::Responded(*response);
            }
        }
        for (to, id) in &transition.calls {
            state.calls.push(OpenCall { from: node, to: *to, phase: CallPhase::Requested(*id) });
        }

        self.check_node(state, node, before, cause)?;
        Ok(true)
    }
}

/// The snapshots and the deletions that a driver may choose among.
fn compaction_events(view: &NodeView) -> impl Iterator<Item = ModelEvent> {
    (view.start + 1..=view.high_watermark).flat_map(|offset| {
        let compact = |keeps_snapshots| ModelEvent::Compact { start: offset, keeps_snapshots };
        [ModelEvent::SnapshotAt(offset), compact(false), compact(true)]
    })
}

/// Closes the connections of a node that crashes. Its requests that are in flight can still arrive.
fn close_connections(state: &mut ClusterState, node: u8) {
    for at in (0..state.calls.len()).rev() {
        let call = &mut state.calls[at];
        if call.from == node && matches!(call.phase, CallPhase::Requested(_)) {
            call.from = CRASHED_CALLER;
        } else if call.from == node {
            state.calls.remove(at);
        } else if call.to == node && call.is_pending() {
            call.phase = CallPhase::Responded(FAILED_RESPONSE);
        }
    }
}
