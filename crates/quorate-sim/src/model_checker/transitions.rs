//! The transitions of nodes. Each state of a node, each message and each transition is computed
//! once, and identified by a number.
//!
//! Millions of cluster states are combinations of a few thousand node states. So the production
//! code runs once for each node state and event, and the search only handles numbers.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate_raft::{RequestId, Role, RpcError, rpc};
use quorate_types::VoterSet;

use super::disk::ModelBatch;
use super::fingerprint::{FingerprintContext, NodeRenaming, fingerprint};
use super::log::EpochLog;
use super::node::{CallResult, ModelNode};
use super::scope::EventBudget;
use crate::violation::InvariantViolation;

/// Identifies a state of a node.
pub type NodeStateId = u32;

/// Identifies a message.
pub type MessageId = u16;

/// The response of a call that fails.
pub const FAILED_RESPONSE: MessageId = 0;

#[derive(Debug)]
pub enum ModelMessage {
    Request(rpc::Request),
    Response(CallResult),
}

/// An event of a node that is not a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModelEvent {
    /// The oldest disk operation is synced.
    Sync,
    /// Several disk operations are synced, and reported together.
    SyncAll,
    /// Time passes until the next timer expires.
    NextTimeout,
    /// Time passes until all timers expire.
    Timeout,
    /// The process crashes, loses unsynced data, and restarts.
    Crash,
    Append,
    Resign,
    /// A snapshot of all committed records is written, and the log before it is deleted.
    Snapshot,
    /// A snapshot that ends at this offset is written, and nothing is deleted.
    SnapshotAt(u8),
    /// The log before `start` is deleted.
    Compact {
        start: u8,
        keeps_snapshots: bool,
    },
    /// The node is notified that the process of another one is gone.
    PeerDown(u8),
}

impl ModelEvent {
    /// The budget that limits the event, if one does.
    pub fn budget(self) -> Option<EventBudget> {
        match self {
            ModelEvent::Sync | ModelEvent::SyncAll | ModelEvent::NextTimeout => None,
            ModelEvent::Timeout => Some(EventBudget::Timeouts),
            ModelEvent::Crash => Some(EventBudget::Crashes),
            ModelEvent::Append => Some(EventBudget::Appends),
            ModelEvent::Resign => Some(EventBudget::Resignations),
            ModelEvent::Snapshot | ModelEvent::SnapshotAt(_) => Some(EventBudget::Snapshots),
            ModelEvent::Compact { .. } => Some(EventBudget::Compactions),
            ModelEvent::PeerDown(_) => Some(EventBudget::PeerDowns),
        }
    }
}

/// What a node handles in one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModelInput {
    Request {
        caller: u8,
        request: MessageId,
    },
    /// A call ends. Calls are numbered from the oldest one.
    Response {
        call: u8,
        response: MessageId,
    },
    /// A response to an earlier process arrives.
    OldResponse(MessageId),
    /// The connection of a request is closed.
    RequestCancelled(u8),
    Event(ModelEvent),
}

/// The result of an event.
#[derive(Debug)]
pub struct Transition {
    pub next: NodeStateId,
    pub calls: Box<[(u8, MessageId)]>,
    pub responses: Box<[(u8, MessageId)]>,
    /// The id of the event's request.
    pub received_request_id: Option<u8>,
    /// Whether it only removed an open call.
    pub has_no_effect: bool,
}

/// The properties of a node for the search and the invariants.
#[derive(Debug, Clone, Copy)]
pub struct NodeView {
    pub epoch: u8,
    pub leads: bool,
    pub log: EpochLog,
    pub synced_log: EpochLog,
    pub high_watermark: u8,
    /// The voter set in force, one bit for each node.
    pub voters: u16,
    /// The last committed voter set.
    pub committed_voters: u16,
    /// The time until the next timer expires.
    pub time_until_timeout: Option<Duration>,
    /// Whether there is an unsynced disk operation.
    pub has_unsynced_ops: bool,
    /// The open call that has the id of a call before a restart, if there is one.
    pub call_with_old_id: Option<u8>,
    /// The start of the log, after a snapshot.
    pub start: u8,
}

#[derive(Debug)]
pub struct ComputedNode {
    pub node: ModelNode,
    pub view: NodeView,
    /// One for each renaming of the voters.
    pub hashes: Box<[u64]>,
    /// The hash without node ids.
    pub anonymous: u64,
    /// The hash without open calls.
    without_calls: u64,
    /// The calls that the node has abandoned, one bit for each, once computed.
    abandoned_calls: Option<u16>,
}

#[derive(Debug)]
pub struct Transitions {
    pub renamings: Vec<NodeRenaming>,
    anonymous: NodeRenaming,
    pub nodes: Vec<ComputedNode>,
    /// The messages, and the hash of each for each renaming.
    pub messages: Vec<(ModelMessage, Box<[u64]>)>,
    node_state_ids: HashMap<u64, NodeStateId, KeyHashing>,
    message_ids: HashMap<u64, MessageId, KeyHashing>,
    transitions: Vec<Transition>,
    transition_indexes: HashMap<u64, u32, KeyHashing>,
}

const IMPOSSIBLE: u32 = u32::MAX;

impl Transitions {
    pub fn new(voters: u8) -> Transitions {
        let mut transitions = Transitions {
            renamings: NodeRenaming::permutations(voters),
            anonymous: NodeRenaming::anonymous(voters),
            nodes: Vec::new(),
            messages: Vec::new(),
            node_state_ids: HashMap::default(),
            message_ids: HashMap::default(),
            transitions: Vec::new(),
            transition_indexes: HashMap::default(),
        };
        let name = transitions.intern_message(ModelMessage::Response(Err(RpcError::TimedOut)));
        debug_assert_eq!(name, FAILED_RESPONSE);
        transitions
    }

    /// The number of computed transitions.
    pub fn len(&self) -> usize {
        self.transition_indexes.len()
    }

    /// The transition of a node for an event; `None` if the event is impossible.
    pub fn get_or_compute(
        &mut self,
        node: NodeStateId,
        cause: ModelInput,
    ) -> Result<Option<&Transition>, InvariantViolation> {
        let key = u64::from(node) << 32 | u64::from(input_code(cause));
        let name = match self.transition_indexes.get(&key) {
            Some(name) => *name,
            None => {
                let name = match self.compute(node, cause)? {
                    None => IMPOSSIBLE,
                    Some(transition) => {
                        self.transitions.push(transition);
                        self.transitions.len() as u32 - 1
                    }
                };
                self.transition_indexes.insert(key, name);
                name
            }
        };
        Ok(self.transitions.get(name as usize))
    }

    fn compute(
        &mut self,
        node: NodeStateId,
        cause: ModelInput,
    ) -> Result<Option<Transition>, InvariantViolation> {
        let mut next = self.nodes[node as usize].node.clone();

        let result = catch_unwind(AssertUnwindSafe(|| match cause {
            ModelInput::Event(event) => next.handle_event(event),
            ModelInput::RequestCancelled(id) => next.cancel_request(RequestId(id.into())).map(Some),
            ModelInput::Request { caller, request } => match self.message(request) {
                ModelMessage::Request(body) => next.handle_request(caller, body.clone()).map(Some),
                ModelMessage::Response(_) => unreachable!("not a request"),
            },
            ModelInput::Response { call, response } => match self.message(response) {
                ModelMessage::Response(result) => next.end_call(call, result.clone()).map(Some),
                ModelMessage::Request(_) => unreachable!("not a response"),
            },
            ModelInput::OldResponse(response) => match self.message(response) {
                ModelMessage::Response(result) => next.handle_old_response(result.clone()),
                ModelMessage::Request(_) => unreachable!("not a response"),
            },
        }));
        let sent = result.unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<String>().cloned();
            let detail = message.unwrap_or_else(|| "a panic without a message".into());
            Err(InvariantViolation::new("no node panics", detail))
        })?;

        let Some(sent) = sent else { return Ok(None) };
        let mut calls = Vec::new();
        for (to, body) in sent.calls {
            calls.push((to, self.intern_message(ModelMessage::Request(body))));
        }
        let mut responses = Vec::new();
        for (to, body) in sent.responses {
            responses.push((to.0 as u8, self.intern_message(ModelMessage::Response(body))));
        }

        let next = self.intern_node(next);
        let without_calls = |node: NodeStateId| self.nodes[node as usize].without_calls;
        let is_silent = calls.is_empty() && responses.is_empty();
        Ok(Some(Transition {
            next,
            has_no_effect: is_silent && without_calls(next) == without_calls(node),
            calls: calls.into(),
            responses: responses.into(),
            received_request_id: sent.received_request_id.map(|request| request.0 as u8),
        }))
    }

    /// Whether the role that made a call has ended, so that its failure would have no effect.
    pub fn is_abandoned(
        &mut self,
        node: NodeStateId,
        call: u8,
    ) -> Result<bool, InvariantViolation> {
        let known = &self.nodes[node as usize];
        let calls = match known.abandoned_calls {
            Some(calls) => calls,
            None => {
                let mut calls = 0;
                for call in 0..known.node.open_call_count() as u8 {
                    let response = FAILED_RESPONSE;
                    let failed =
                        self.get_or_compute(node, ModelInput::Response { call, response })?;
                    calls |= u16::from(failed.is_some_and(|failed| failed.has_no_effect)) << call;
                }
                self.nodes[node as usize].abandoned_calls = Some(calls);
                calls
            }
        };
        Ok(calls >> call & 1 == 1)
    }

    pub fn message(&self, id: MessageId) -> &ModelMessage {
        &self.messages[usize::from(id)].0
    }

    /// The number of a node state.
    pub fn intern_node(&mut self, node: ModelNode) -> NodeStateId {
        let text = node.text();
        let hash =
            |renaming: &NodeRenaming, with_calls| node.fingerprint(&text, renaming, with_calls);
        let own = hash(&self.renamings[0], true);
        match self.node_state_ids.entry(own) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(free) => {
                let name = self.nodes.len() as NodeStateId;
                let hashes = self.renamings.iter().map(|renaming| hash(renaming, true));
                let known = ComputedNode {
                    view: node_view(&node),
                    hashes: hashes.collect(),
                    anonymous: hash(&self.anonymous, false),
                    without_calls: hash(&self.renamings[0], false),
                    abandoned_calls: None,
                    node,
                };
                self.nodes.push(known);
                *free.insert(name)
            }
        }
    }

    /// The number of a message.
    pub fn intern_message(&mut self, message: ModelMessage) -> MessageId {
        let text = format!("{message:?} ");
        let hash = |renaming| fingerprint(&text, &FingerprintContext::of_message(renaming));
        let hashes: Box<[u64]> = self.renamings.iter().map(hash).collect();
        match self.message_ids.entry(hashes[0]) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(free) => {
                let name = MessageId::try_from(self.messages.len());
                self.messages.push((message, hashes));
                *free.insert(name.expect("few messages in a scope"))
            }
        }
    }
}

fn node_view(node: &ModelNode) -> NodeView {
    let raft = &node.raft;
    let log = |batches: &[ModelBatch]| batches.iter().collect();
    let bits = |voters: &VoterSet| voters.ids().fold(0, |set, id| set | 1 << id.0);
    let high_watermark = raft.high_watermark().unwrap_or_default();
    NodeView {
        epoch: raft.epoch().0 as u8,
        leads: raft.role() == Role::Leader,
        log: log(&node.disk.current().log),
        synced_log: log(&node.disk.synced.log),
        high_watermark: high_watermark.0 as u8,
        voters: bits(raft.voters()),
        committed_voters: bits(raft.version_and_voters_before(high_watermark).1),
        time_until_timeout: node.time_until_timeout(),
        has_unsynced_ops: !node.disk.queue.is_empty(),
        call_with_old_id: node.call_with_old_id(),
        start: raft.log_start().0 as u8,
    }
}

fn input_code(cause: ModelInput) -> u32 {
    let (kind, of, message) = match cause {
        ModelInput::Request { caller, request } => (0, caller, request),
        ModelInput::Response { call, response } => (1, call, response),
        ModelInput::RequestCancelled(request) => (2, request, 0),
        ModelInput::Event(event) => match event {
            ModelEvent::Sync => (3, 0, 0),
            ModelEvent::NextTimeout => (4, 0, 0),
            ModelEvent::Timeout => (5, 0, 0),
            ModelEvent::Crash => (6, 0, 0),
            ModelEvent::Append => (7, 0, 0),
            ModelEvent::Resign => (8, 0, 0),
            ModelEvent::Snapshot => (9, 0, 0),
            ModelEvent::PeerDown(node) => (10, node, 0),
            ModelEvent::SyncAll => (11, 0, 0),
            ModelEvent::SnapshotAt(end) => (12, end, 0),
            ModelEvent::Compact { start, keeps_snapshots } => (13, start, keeps_snapshots.into()),
        },
        ModelInput::OldResponse(response) => (14, 0, response),
    };
    kind << 24 | u32::from(of) << 16 | u32::from(message)
}

/// A hasher for numbers, with the same result in every run.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyHasher(u64);

/// Builds [`KeyHasher`]s.
pub type KeyHashing = BuildHasherDefault<KeyHasher>;

impl Hasher for KeyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are numbers");
    }

    fn write_u64(&mut self, key: u64) {
        let key = u128::from(key ^ 0x2545_f491_4f6c_dd1d);
        let wide = key.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        self.0 = (wide >> 64) as u64 ^ wide as u64;
    }
}
