//! What the parts of a [`Quorum`](super::Quorum) produce. They never call Raft or the node.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_raft::RaftInput;

use super::QuorumEvent;
use crate::io::NodeOutput;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) events: VecDeque<QuorumEvent>,
    pub(super) outputs: Vec<NodeOutput>,
    /// These inputs wait until all outputs of Raft's previous input are executed.
    pub(super) raft_inputs: VecDeque<RaftInput<Bytes>>,
}

impl Outbox {
    pub(super) fn report(&mut self, event: QuorumEvent) {
        self.events.push_back(event);
    }

    pub(super) fn warn(&mut self, text: String) {
        self.report(QuorumEvent::Warning(text));
    }

    pub(super) fn send_to_raft(&mut self, input: RaftInput<Bytes>) {
        self.raft_inputs.push_back(input);
    }
}
