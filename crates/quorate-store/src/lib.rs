//! An internal crate, whose API can change in any release: depend on `quorate` instead.
//!
//! This is the core of `quorate::store`: durable logs, and their replication between brokers.
//!
//! The core has no sockets, threads or clock. Its inputs are requests, the messages of peers and
//! the results of jobs. Its outputs are responses, messages and jobs. The crate `quorate` drives it
//! in production, and `quorate-sim` drives the same code under faults.
//!
//! Each module imports only those below it:
//!
//! | Module | Job |
//! |---|---|
//! | `node` | queues the inputs of each replica, and decides which replica runs next, and where |
//! | `probes` | finds the peers that this node cannot reach |
//! | `pacer` | lets the commits go before consumers that catch up, backups and restores |
//! | `jobs` | runs what may wait for the disk, and limits how much of it runs at once |
//! | `syncs` | lets concurrent syncs share one, in the journal of their directory |
//! | `storage` | opens, measures and removes replicas for the broker |
//! | `scrub` | reads all entries in the background, to find damage |
//! | `hosted` | holds the open replicas for the modules above |
//! | `replica` | gives one partition its role, its syncs and its watermark |
//! | `retention` | removes the entries that are due |
//! | `leader`, `follower`, `reads` | serve the writes, fetches and reads of that partition |
//! | `linger` | lets a batch wait for the writers of the last one |
//! | `file_reads` | loads the entries of those reads, without the replica's lock |
//! | `backup` | exports the partition for a backup, and imports one |
//! | `state` | applies the entries to the user's state, and writes and copies its checkpoints |
//! | `wakes` | submits the commands that a state asks for |
//! | `mender` | exchanges the entries that damaged logs lack |
//! | `tasks`, `turns` | run the user's code beside a replica, and queue its large work |
//! | `round` | collects what one turn of a replica produces |
//! | `callers` | ends the requests whose time is up |
//! | `messages` | the protocol between the nodes |
//! | `log` | stores the entries and the checkpoint, knows their epochs and writers, and removes them only with a proof |
//! | `watermarks` | stores how far each log is committed, so that a log notices a loss |
//! | `receipt` | the checksum of a state's replies |
//! | `backup_messages` | the protocol between a node and the commands for backups |
//! | `unreadable` | tells a lost block from a disk that cannot read for a while |
//!
//! [`PartitionReplica`](quorate_broker::replicas::PartitionReplica) makes all decisions about
//! truncations, the ISR and commits. The store adds these rules:
//!
//! 1. **An entry is committed when the leader and every in-sync replica have synced it.** The
//!    leader sends the entry before its own sync ends, so the syncs overlap. Only a topic's own
//!    setting allows commits with a single in-sync replica.
//! 2. **A follower fetches only when its whole log is synced,** because a fetch acknowledges
//!    everything.
//! 3. **A sync counts only for what was written before it began, and not across a truncation.** A
//!    failed sync is never repeated, because the system may have dropped the unwritten pages.
//! 4. **A `Latest` read waits until the followers have
//!    [confirmed](quorate_broker::replicas::PartitionReplica::begin_read) the leadership.**
//! 5. **A write whose id is in the leader's log waits for that entry,** even if the entry is not
//!    committed yet. An entry of an earlier epoch is committed only with an entry of this epoch, so
//!    a leader without writes appends an empty entry, which readers never see.
//! 6. **A log remembers the last id of each writer,** and refuses earlier ids. The module
//!    `writers` says when it forgets a writer.
//! 7. **An in-sync follower's fetch waits at the leader, without a timeout.** Any other follower
//!    repeats its fetch, because only a fetch adds it to the ISR. A new connection repeats all
//!    fetches.
//! 8. **In-sync replicas go first.** Copies take turns. Clients' reads hold no lock while they wait
//!    for the disk, and those that catch up yield to the commits.
//! 9. **A replica that may have lost entries is *suspect* until it is in the ISR.** No election
//!    relies on a suspect. All other replicas prove what is committed, even after a crash.
//! 10. **Damage is mended in place, and cuts nothing** unless the partition has gone on without
//!     the entry.
//! 11. **Only jobs touch files.** So a disk that hangs stops neither the timeouts nor the other
//!     topics, and the broker, which watches the jobs, can tell the controller.
//! 12. **Only the replicas of a partition exchange its entries and checkpoints,** apart from
//!     backups. A refusal ends no attempt, because the metadata of the refusing node may lag behind
//!     a move.
//!
//! # Locks
//!
//! A thread that holds one of these locks takes only those of a later row:
//!
//! | Lock | Held while waiting for the disk |
//! |---|---|
//! | a replica | yes |
//! | the registry of the replicas | no |
//! | a journal file's `writer`; the watermarks' `stored`; a segment's `synced_bytes` | yes |
//! | a segment's `written` | yes |
//! | a journal's `state`; a journal file's `contents`; a segment's `queue`; the watermarks' `table`; a replica's `next_role`; the turns; a task's result and output | no |
//!
//! The broker's locks, such as those behind `StoreLink`, come after all of these.
//!
//! # Example
//!
//! A driver passes a request to the node, and takes the response. This node has no replicas,
//! because no broker has given its storage any.
//!
//! ```
//! use std::sync::Arc;
//!
//! use quorate_metadata::PartitionId;
//! use quorate_storage::vfs::MemVfs;
//! use quorate_store::{Freshness, StoreCaller, StoreError, StoreNode, StoreOutput};
//! use quorate_store::{StoreRequest, StoreStorage};
//! use quorate_types::{MonoTime, Offset, Rng, TopicId, WallTime};
//!
//! let storage = StoreStorage::new(Arc::new(MemVfs::new()));
//! let mut node = StoreNode::new(storage.replicas().clone());
//!
//! let read = StoreRequest::Read { freshness: Freshness::Any, from: Offset(0), max_bytes: 100 };
//! let partition = PartitionId::new(TopicId(Rng::new(1).uuid()), 0);
//! node.request(MonoTime::ZERO, StoreCaller::new(7), partition, read);
//! node.drive(MonoTime::ZERO, WallTime(0));
//!
//! let Some(StoreOutput::Respond { request, result }) = node.poll() else { unreachable!() };
//! assert_eq!((request, result), (7, Err(StoreError::NotLeader)));
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod backup;
mod backup_messages;
mod callers;
mod codec;
mod copies;
mod epochs;
mod file_reads;
mod follower;
mod history;
mod hosted;
mod io_errors;
mod jobs;
mod leader;
mod linger;
mod log;
mod mender;
mod messages;
mod node;
mod pacer;
mod probes;
mod reads;
mod receipt;
mod replica;
mod requests;
mod retention;
mod round;
mod scrub;
mod state;
mod storage;
mod syncs;
mod tasks;
#[cfg(test)]
mod tests;
mod turns;
mod unreadable;
mod user_state;
mod wakes;
mod watermarks;
mod writers;

pub use backup::{
    BackupContents, BackupHeader, BackupPart, PartitionBackup, TopicBackupReader, TopicBackupWriter,
};
pub use backup_messages::{
    BackupHello, BackupRefusal, BackupRequest, BackupResponse, ImportedPart, LeaderDescription,
    NextStep, StateOutcome,
};
pub use callers::StoreCaller;
pub use hosted::{HostedReplicas, ReplicaProgress};
pub use jobs::{MAX_JOBS, StoreJob, StoreJobResult};
pub use log::{SegmentLog, is_log_file};
pub use messages::{Hello, MAX_MESSAGE_BYTES, Peer, PeerMessage, PeerProtocolError};
pub use node::{StoreNode, StoreOutput};
pub use requests::{
    Entry, Freshness, MAX_ENTRY_BYTES, StoreError, StoreRequest, StoreResponse, Token, WriteId,
};
pub use state::StateProgress;
pub use storage::{STATES_MARKER, StoreStorage};
pub use user_state::{
    AnyState, CheckpointWriter, StateConfig, StateFactory, StateRead, StateWorkload, Wake,
    WorkloadParts,
};
pub use writers::encode_write;
