//! Lets the replicas that are far behind take turns at their leader, so that their large responses
//! do not delay the commits of the other replicas on the connection.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::PartitionId;
use quorate_types::Offset;

use crate::messages::{Body, PeerMessage};

/// The most fetches of copies that one leader has to serve at a time. A large response counts until
/// it is synced.
const MAX_COPIES: usize = 16;

/// A partition's fetch, or its request for the hole at an offset.
type Turn = (PartitionId, Option<Offset>);

fn turn_of(partition: PartitionId, body: &Body) -> Turn {
    match body {
        Body::Supply(offset) | Body::Supplied(offset, _) => (partition, Some(*offset)),
        _ => (partition, None),
    }
}

/// The fetches of copies to one leader, and the requests of damaged logs to that node.
#[derive(Debug, Default)]
pub(crate) struct CopyQueue {
    waiting: BTreeMap<Turn, PeerMessage>,
    sent: BTreeSet<Turn>,
    last_sent: Option<Turn>,
}

impl CopyQueue {
    pub(crate) fn push(&mut self, request: PeerMessage) {
        // A mender repeats its request until there is a connection.
        let turn = turn_of(request.partition, &request.body);
        if turn.1.is_none() || !self.sent.contains(&turn) {
            self.waiting.insert(turn, request);
        }
    }

    /// A later fetch has skipped the queue, and the leader must not see an older one after it.
    pub(crate) fn cancel(&mut self, partition: PartitionId) {
        self.waiting.remove(&(partition, None));
    }

    pub(crate) fn on_response(&mut self, partition: PartitionId, response: &Body) {
        self.sent.remove(&turn_of(partition, response));
    }

    pub(crate) fn on_stored(&mut self, partition: PartitionId) {
        self.sent.remove(&(partition, None));
    }

    /// The next request in the order of the partitions, if it is its turn.
    pub(crate) fn pop(&mut self) -> Option<PeerMessage> {
        if self.sent.len() >= MAX_COPIES {
            return None;
        }

        let later = self.last_sent.into_iter().flat_map(|last| self.waiting.range(last..));
        let later = later.filter(|(turn, _)| Some(**turn) != self.last_sent);
        let turn = *later.chain(&self.waiting).next()?.0;
        self.last_sent = Some(turn);
        self.sent.insert(turn);
        self.waiting.remove(&turn)
    }
}
