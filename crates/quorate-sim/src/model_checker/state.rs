//! A compact state of the cluster.

use std::ops::{Deref, DerefMut};

use super::log::EpochLog;
use super::scope::EventBudget;
use super::transitions::{MessageId, NodeStateId};

/// The maximum number of nodes.
pub const MAX_NODES: usize = 4;

/// The maximum number of open calls.
const MAX_CALLS: usize = 24;

/// The caller of a duplicated request.
pub const NO_CALLER: u8 = 0;

/// A caller that has crashed.
pub const CRASHED_CALLER: u8 = 15;

/// The phase of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallPhase {
    /// The request is in flight.
    Requested(MessageId),
    /// The peer is handling the request, which has this id there.
    Pending(u8),
    /// The response is in flight.
    Responded(MessageId),
}

/// An open call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenCall {
    pub from: u8,
    pub to: u8,
    pub phase: CallPhase,
}

impl OpenCall {
    /// Whether the caller waits for the response.
    pub fn has_caller(self) -> bool {
        !matches!(self.from, NO_CALLER | CRASHED_CALLER)
    }

    /// Whether no message is in flight, because the peer is handling the request.
    pub fn is_pending(self) -> bool {
        matches!(self.phase, CallPhase::Pending(_))
    }
}

/// The open calls of all nodes, for each caller in the order of the calls.
#[derive(Debug, Clone, Copy)]
pub struct OpenCalls {
    len: u8,
    calls: [OpenCall; MAX_CALLS],
}

impl OpenCalls {
    pub fn push(&mut self, call: OpenCall) {
        self.calls[usize::from(self.len)] = call;
        self.len += 1;
    }

    pub fn remove(&mut self, at: usize) {
        self.calls.copy_within(at + 1..usize::from(self.len), at);
        self.len -= 1;
    }

    /// The index of a call among those of its caller.
    pub fn index_at_caller(&self, at: usize) -> u8 {
        let caller = self[at].from;
        let older = self[..at].iter().filter(|call| call.from == caller);
        older.count() as u8
    }
}

impl Default for OpenCalls {
    fn default() -> OpenCalls {
        let none = OpenCall { from: NO_CALLER, to: NO_CALLER, phase: CallPhase::Pending(0) };
        OpenCalls { len: 0, calls: [none; MAX_CALLS] }
    }
}

impl Deref for OpenCalls {
    type Target = [OpenCall];

    fn deref(&self) -> &[OpenCall] {
        &self.calls[..usize::from(self.len)]
    }
}

impl DerefMut for OpenCalls {
    fn deref_mut(&mut self) -> &mut [OpenCall] {
        &mut self.calls[..usize::from(self.len)]
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct ClusterState {
    /// The states of nodes 1, 2, …
    nodes: [NodeStateId; MAX_NODES],
    pub calls: OpenCalls,
    /// The response that the transport has kept, and its receiver.
    pub old_response: Option<(u8, MessageId)>,
    /// All committed records.
    pub committed: EpochLog,
    /// The leader of each epoch, in four bits.
    pub leaders: u64,
    /// The used part of each budget.
    pub used: [u8; EventBudget::COUNT],
}

impl ClusterState {
    pub fn node(&self, node: u8) -> NodeStateId {
        self.nodes[usize::from(node) - 1]
    }

    pub fn set_node(&mut self, node: u8, state: NodeStateId) {
        self.nodes[usize::from(node) - 1] = state;
    }

    /// The leader of an epoch, or 0.
    pub fn leader(&self, epoch: u8) -> u8 {
        (self.leaders >> (4 * epoch) & 15) as u8
    }

    pub fn spend(&mut self, budget: EventBudget) {
        let used = &mut self.used[budget as usize];
        *used = used.saturating_add(1);
    }
}
