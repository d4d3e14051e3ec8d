//! Responses that wait until the records they depend on are stable.
//!
//! Invariants:
//! - Responses leave in the order in which they were added.
//! - A response that was made inside a transaction waits for the end of the transaction, whose
//!   offset is not known before it is appended.

use std::collections::{BTreeMap, VecDeque};

use quorate_types::Offset;

use crate::output::CommandId;
use crate::unconfirmed_responses::NeededConfirmation;

#[derive(Debug)]
pub(crate) struct PendingResponse<R> {
    pub id: CommandId,
    pub response: R,
    pub bytes: usize,
    pub confirmation: Option<NeededConfirmation>,
    /// The response waits for everything before this offset.
    wait_for: Offset,
    /// The start of the open transaction in which the response was made.
    transaction_start_offset: Option<Offset>,
}

/// The pending responses of a leader, oldest first.
#[derive(Debug)]
pub(crate) struct PendingResponses<R> {
    responses: VecDeque<PendingResponse<R>>,
    bytes: usize,
    /// The responses that were removed before they were ready, until the engine's caller has had
    /// its chance to take them.
    pub dropped: BTreeMap<CommandId, R>,
}

impl<R> PendingResponses<R> {
    pub fn new() -> PendingResponses<R> {
        PendingResponses { responses: VecDeque::new(), bytes: 0, dropped: BTreeMap::new() }
    }

    /// Adds a response that depends on everything before `wait_for` and was made in the open
    /// `transaction`.
    pub fn push(
        &mut self,
        id: CommandId,
        response: R,
        bytes: usize,
        wait_for: Offset,
        transaction: Option<Offset>,
        confirmation: Option<NeededConfirmation>,
    ) {
        debug_assert!(transaction < Some(wait_for), "a response can precede its transaction");
        debug_assert!(
            self.bytes == 0 || !self.responses.is_empty(),
            "removed responses still count"
        );

        self.bytes += bytes;
        self.responses.push_back(PendingResponse {
            id,
            response,
            bytes,
            confirmation,
            wait_for,
            transaction_start_offset: transaction,
        });
    }

    /// The open transaction ends before `end`: its responses wait for that offset.
    pub fn on_transaction_end(&mut self, end: Offset) {
        // At most one transaction is open, so its responses are the newest.
        for pending in self.responses.iter_mut().rev() {
            if pending.transaction_start_offset.is_none() {
                break;
            }
            pending.transaction_start_offset = None;
            pending.wait_for = end;
        }
    }

    /// The open transaction is aborted: removes its responses.
    pub fn take_aborted(&mut self) -> Vec<CommandId> {
        let first =
            self.responses.partition_point(|pending| pending.transaction_start_offset.is_none());
        self.take_from(first)
    }

    /// Removes the oldest response if everything it waits for is before `stable_end`.
    pub fn pop_ready(&mut self, stable_end: Offset) -> Option<PendingResponse<R>> {
        // Nothing in an open transaction is stable, so its responses are not ready.
        if self.responses.front()?.wait_for > stable_end {
            return None;
        }
        self.responses.pop_front().inspect(|ready| self.bytes -= ready.bytes)
    }

    /// Removes the responses to commands that may or may not be committed, when the leadership is
    /// lost and everything before `high_watermark` is known to be committed.
    pub fn take_uncommitted(&mut self, high_watermark: Offset) -> Vec<CommandId> {
        // The next leader may abort a transaction that is left open, even if its records are
        // committed.
        let is_committed = |pending: &PendingResponse<R>| {
            pending.transaction_start_offset.is_none() && pending.wait_for <= high_watermark
        };
        let committed = self.responses.partition_point(is_committed);
        self.take_from(committed)
    }

    fn take_from(&mut self, first: usize) -> Vec<CommandId> {
        self.bytes -= self.responses.range(first..).map(|pending| pending.bytes).sum::<usize>();

        let mut ids = Vec::new();
        for PendingResponse { id, response, .. } in self.responses.drain(first..) {
            self.dropped.insert(id, response);
            ids.push(id);
        }
        ids
    }

    pub fn iter(&self) -> impl Iterator<Item = (CommandId, &R)> {
        self.responses.iter().map(|pending| (pending.id, &pending.response))
    }

    /// The total size of the responses.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn len(&self) -> usize {
        self.responses.len()
    }
}
