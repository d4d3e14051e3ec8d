//! Lets the replicas that are far behind take turns at their leader, so that their large responses
//! do not delay the commits of the other replicas on the connection.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::PartitionId;

use crate::messages::PeerMessage;

/// The most fetches of copies that one leader has to serve at a time.
const MAX_COPIES: usize = 16;

/// The fetches of copies to one leader.
#[derive(Debug, Default)]
pub(crate) struct CopyQueue {
    waiting: BTreeMap<PartitionId, PeerMessage>,
    sent: BTreeSet<PartitionId>,
    last_sent: Option<PartitionId>,
}

impl CopyQueue {
    pub(crate) fn push(&mut self, fetch: PeerMessage) {
        self.waiting.insert(fetch.partition, fetch);
    }

    /// A later fetch has skipped the queue, and the leader must not see an older one after it.
    pub(crate) fn cancel(&mut self, partition: PartitionId) {
        self.waiting.remove(&partition);
    }

    pub(crate) fn on_response(&mut self, partition: PartitionId) {
        self.sent.remove(&partition);
    }

    /// The next fetch in the order of the partitions, if it is its turn.
    pub(crate) fn pop(&mut self) -> Option<PeerMessage> {
        if self.sent.len() >= MAX_COPIES {
            return None;
        }

        let later = self.last_sent.into_iter().flat_map(|last| self.waiting.range(last..));
        let later = later.filter(|(partition, _)| Some(**partition) != self.last_sent);
        let partition = *later.chain(&self.waiting).next()?.0;
        self.last_sent = Some(partition);
        self.sent.insert(partition);
        self.waiting.remove(&partition)
    }
}
