//! The queue of disk operations and of the responses that must not be sent before an operation is
//! durable.
//!
//! A response promises the epoch and the vote in it. If a crash took a granted vote back, the node
//! could grant a second vote in that epoch. If a crash took the epoch back, the node could
//! acknowledge records of a deposed leader. So every response waits for the election state (Raft,
//! figure 2).
//!
//! The driver executes operations in order, so one number says which of them are durable.

use std::collections::{BTreeMap, VecDeque};

use quorate_types::MonoTime;

use crate::rpc::Response;
use crate::{DiskSeq, RequestId};

/// Numbers disk operations and defers responses until the election state is durable.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskQueue {
    issued: DiskSeq,
    /// The last operation that the driver has taken from the outputs.
    polled: DiskSeq,
    durable: DiskSeq,
    /// The pending operations with their start times.
    pending: VecDeque<(DiskSeq, MonoTime)>,
    /// The last operation that saved the election state.
    election_seq: DiskSeq,
    deferred: BTreeMap<DiskSeq, Vec<(RequestId, Response)>>,
}

impl DiskQueue {
    /// A queue whose first operation follows `last`.
    pub(crate) fn after(last: DiskSeq) -> DiskQueue {
        DiskQueue { issued: last, polled: last, durable: last, ..DiskQueue::default() }
    }

    pub(crate) fn on_polled(&mut self, seq: DiskSeq) {
        self.polled = seq;
    }

    pub(crate) fn last_polled(&self) -> DiskSeq {
        self.polled
    }

    pub(crate) fn push(&mut self, now: MonoTime, saves_election: bool) -> DiskSeq {
        self.issued = DiskSeq(self.issued.0 + 1);
        self.pending.push_back((self.issued, now));
        if saves_election {
            self.election_seq = self.issued;
        }
        self.issued
    }

    /// Defers a response until the current election state is durable. Returns the response if that
    /// state is already durable.
    pub(crate) fn defer_response(&mut self, to: RequestId, body: Response) -> Option<Response> {
        if self.is_election_durable() {
            return Some(body);
        }
        self.deferred.entry(self.election_seq).or_default().push((to, body));
        None
    }

    /// Marks operations as durable. Returns the responses that have waited for them, in order.
    pub(crate) fn mark_durable(&mut self, upto: DiskSeq) -> Vec<(RequestId, Response)> {
        self.durable = self.durable.max(upto);
        while self.pending.front().is_some_and(|(seq, _)| *seq <= self.durable) {
            self.pending.pop_front();
        }

        let mut released = Vec::new();
        while let Some(first) = self.deferred.first_entry()
            && *first.key() <= self.durable
        {
            released.extend(first.remove());
        }
        released
    }

    /// Drops the response to a cancelled request. While the disk hangs, peers retry without end.
    pub(crate) fn drop_deferred_response(&mut self, to: RequestId) {
        for responses in self.deferred.values_mut() {
            responses.retain(|(request, _)| *request != to);
        }
    }

    /// Drops all deferred responses after a disk failure. Nothing becomes durable any more.
    pub(crate) fn drop_deferred_responses(&mut self) {
        self.deferred.clear();
        self.pending.clear();
    }

    /// Whether the current election state is durable.
    pub(crate) fn is_election_durable(&self) -> bool {
        self.election_seq <= self.durable
    }

    pub(crate) fn is_durable(&self, seq: DiskSeq) -> bool {
        seq <= self.durable
    }

    /// The start of the oldest pending operation.
    pub(crate) fn oldest_pending_since(&self) -> Option<MonoTime> {
        self.pending.front().map(|(_, since)| *since)
    }

    pub(crate) fn last_seq(&self) -> DiskSeq {
        self.issued
    }
}
