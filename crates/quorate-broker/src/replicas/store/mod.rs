//! The core of `quorate::store`: durable logs, and their replication between brokers.
//!
//! The core has no sockets, threads or clock. Its inputs are requests, the messages of peers and
//! the results of jobs. Its outputs are responses, messages and jobs. The crate `quorate` drives it
//! in production, and `quorate-sim` drives the same code under faults.
//!
//! | Part | Job |
//! |---|---|
//! | [`node`] | queues the inputs of each replica, and decides which replica runs next, and where |
//! | [`storage`] | opens, measures and removes replicas for the broker |
//! | [`replica`], [`leader`], [`follower`] | serve the writes, reads and fetches of one partition |
//! | [`log`] | stores the entries, and knows their epochs and writers |
//! | [`messages`] | the protocol between the nodes |
//!
//! [`PartitionReplica`](super::PartitionReplica) and [`PartitionIsr`](super::PartitionIsr) make all
//! decisions about truncations, the ISR and commits. The store adds these rules:
//!
//! 1. **An entry is committed when the leader and every in-sync replica have synced it.** The
//!    leader sends the entry before its own sync ends, so the syncs overlap. Only a topic's own
//!    setting allows commits with a single in-sync replica.
//! 2. **A follower fetches only when its whole log is synced,** because a fetch acknowledges
//!    everything.
//! 3. **A sync counts only for what was written before it began, and not across a truncation.** A
//!    failed sync is never repeated, because the system may have dropped the unwritten pages.
//! 4. **A `Latest` read waits until each electable follower has echoed a number that was sent after
//!    the read arrived.** Any successor of this leader is among those followers, so none had begun
//!    to lead by then. A lease would not do, because the controller moves a leadership without
//!    waiting. Neither would a fetch, which may have waited in the socket of a frozen leader.
//! 5. **A write whose id is in the leader's log waits for that entry,** even if the entry is not
//!    committed yet. An entry of an earlier epoch is committed only with an entry of this epoch, so
//!    a leader without writes appends an empty entry, which readers never see.
//! 6. **A log remembers the last id of each writer,** and refuses earlier ids. The module
//!    [`writers`] says when it forgets a writer.
//! 7. **An in-sync follower's fetch waits at the leader, without a timeout.** Any other follower
//!    repeats its fetch, because only a fetch adds it to the ISR. A new connection repeats all
//!    fetches.
//! 8. **In-sync replicas go first.** Copies take turns, and old entries are read in jobs.

mod codec;
mod confirmations;
mod copies;
mod follower;
mod history;
mod leader;
mod log;
mod messages;
mod node;
mod replica;
mod requests;
mod round;
mod storage;
#[cfg(test)]
mod tests;
mod writers;

/// What the drivers need.
pub mod exports {
    pub use super::log::{SegmentLog, is_log_file};
    pub use super::messages::{Hello, MAX_MESSAGE_BYTES, Peer, PeerMessage, PeerProtocolError};
    pub use super::node::{StoreJob, StoreJobResult, StoreNode, StoreOutput};
    pub use super::requests::{
        Entry, Freshness, MAX_ENTRY_BYTES, StoreError, StoreRequest, StoreResponse, Token, WriteId,
    };
    pub use super::storage::{HostedReplicas, ReplicaProgress, StoreStorage};
    pub use super::writers::encode_write;
}
