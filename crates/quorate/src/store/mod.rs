//! A replicated, durable log for each partition. This module needs the feature `store`.
//!
//! A [`Store`] hosts the replicas that the controllers assign to its node. It syncs their entries,
//! replicates them to the other nodes, detects retries, and confirms its leadership before a read.
//! You decide what the entries mean, and serve your own clients, which find the leader with
//! [`Routes::call`](crate::routing::Routes::call). [`States`] also applies the entries to a state
//! of yours, and keeps its checkpoints. The guide is `docs/replicated-store.md`.
//!
//! ```
//! use quorate::routing::{Retry, Routes};
//! use quorate::store::{Freshness, Store, StoreConfig, WriteIds};
//! use quorate::types::Offset;
//! use quorate::{BrokerSpec, ControllerSpec, NodeId};
//! # use quorate::protocol::messages::{CreateTopicsRequest, create_topics::CreatableTopic};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let data = directory.path();
//! # let controller = ControllerSpec::standalone(data.join("1"), "127.0.0.1:0")?.start().await?;
//! # let controllers = controller.address().to_string();
//! // Your clients connect to the first address, and the other nodes to the second.
//! let spec = BrokerSpec::new(NodeId(11), data.join("11"), &controllers)?.with_address("me:7311");
//! let (store, broker) = Store::start(spec, StoreConfig::new("127.0.0.1:0")?).await?;
//! # let topic = CreatableTopic {
//! #     name: "events".into(), num_partitions: 1, replication_factor: 1, ..Default::default()
//! # };
//! # let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
//! # quorate::client::Client::connect(&controllers).await?.send_to_controller(&request).await?;
//!
//! // A client keeps these two. It would send its write to `route.address`.
//! let routes = Routes::follow(&controllers).await?;
//! let mut ids = WriteIds::new();
//!
//! // A retry has the same id, so it is not stored twice.
//! let id = ids.next_id();
//! let write = routes.call("events", 0, async |route| {
//!     Retry::if_retriable(store.write(route.partition(), id, "hello").await)
//! });
//! let token = write.await??;
//!
//! let entries = store.entries(token.partition, Freshness::Latest, Offset(0), 1 << 20).await?;
//! assert_eq!(entries[0].data, "hello");
//! broker.shutdown().await?;
//! # Ok(()) }
//! ```
//!
//! # Threads
//!
//! One thread drives the core of the store, which is in `quorate-store`, and owns the connections
//! to the other nodes. It touches no file: the writes, the syncs, the reads and the code of a state
//! run as jobs in a pool.

mod backup;
mod connections;
mod event_loop;
mod job_pool;
#[cfg(feature = "http")]
mod metrics;
mod scratch;
mod start;
#[cfg(feature = "conformance")]
mod state_suite;
#[cfg(feature = "conformance")]
mod state_workload;
mod states;
mod waiters;
mod write_ids;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::PartitionId;
#[cfg(feature = "conformance")]
#[doc(inline)]
pub use quorate_store::StateWorkload;
#[doc(inline)]
pub use quorate_store::{
    Entry, Freshness, MAX_ENTRY_BYTES, PartitionBackup, ReplicaProgress, StateProgress, StoreError,
    Token, Wake, WriteId,
};
use quorate_store::{HostedReplicas, StoreCaller, StoreRequest, StoreResponse};
use quorate_types::Offset;
use tokio::sync::{Semaphore, mpsc, oneshot};

pub use self::backup::{BackupProgress, BackupStep, RestoredTopic, TopicBackup, TopicBackupError};
use self::event_loop::{Event, Waiter};
pub use self::start::{PEERS_LABEL, StoreConfig};
#[cfg(feature = "conformance")]
pub use self::state_suite::{PartitionStateSuite, StateViolation};
#[cfg(feature = "conformance")]
pub use self::state_workload::state_workload;
pub use self::states::{CheckpointJob, PartitionState, States};
pub use self::write_ids::WriteIds;
use crate::BrokerHandle;

/// The memory of all requests that wait on a node. Each counts with its data and this overhead.
const MAX_REQUEST_MEMORY: usize = 128 << 20;
const REQUEST_OVERHEAD: usize = 1024;

/// The replicas of one node. Clones share them, but do not keep the node running.
///
/// A request fails after ten seconds, whatever the disk does. You may drop its future earlier,
/// which saves its I/O, but a write can then still take effect. At most 128 MiB of requests wait on
/// a node, and further ones are refused.
#[derive(Clone)]
pub struct Store {
    events: mpsc::UnboundedSender<Event>,
    memory: Arc<Semaphore>,
    request_count: Arc<AtomicU64>,
    replicas: HostedReplicas,
    broker: BrokerHandle,
}

impl Store {
    /// Appends `data` to a partition that this node leads. Returns when the leader and all in-sync
    /// replicas have synced the entry. Concurrent writes share their syncs.
    ///
    /// If the partition has a write with this id, the call returns that write's token, and ignores
    /// `data`. So retry with the same id and the same partition, on whichever node leads by then.
    ///
    /// # Errors
    /// Each [`StoreError`] says whether to retry, and whether the write may have taken effect.
    pub async fn write(
        &self,
        partition: PartitionId,
        id: WriteId,
        data: impl Into<Bytes>,
    ) -> Result<Token, StoreError> {
        match self.call_write(partition, id, data.into()).await? {
            StoreResponse::Written(token) => Ok(token),
            other => unreachable!("a write has ended with {other:?}"),
        }
    }

    /// Reads committed entries in order, beginning with the first whose offset is at least `from`.
    ///
    /// The result has about `max_bytes` of data at most, and never much more than 4 MiB, but at
    /// least one entry. It is empty only if no entry follows that `freshness` demands. So continue
    /// after the last entry's offset until the result is empty.
    ///
    /// # Errors
    /// [`StoreError::Expired`] if the retention has removed `from`. The other errors of a read are
    /// [retriable](StoreError::is_retriable), except for [`StoreError::UnknownToken`].
    pub async fn entries(
        &self,
        partition: PartitionId,
        freshness: Freshness,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        self.call_read(partition, StoreRequest::Read { freshness, from, max_bytes }).await
    }

    /// Returns about 1 MiB of the entries after a token, or from the beginning, as soon as this
    /// replica knows that one is committed. The result is empty after about eight seconds without
    /// an entry, so call again with the last token that you have.
    ///
    /// Any replica serves the call, and waiting costs nothing. Clients reach a follower with
    /// [`Routes::call_follower`](crate::routing::Routes::call_follower).
    ///
    /// # Errors
    /// No entry is ever skipped: [`StoreError::Expired`] if the next entry is trimmed, and
    /// [`StoreError::UnknownToken`] if a forced election has removed the token's entry. The other
    /// errors are [retriable](StoreError::is_retriable).
    pub async fn next(
        &self,
        partition: PartitionId,
        after: Option<Token>,
    ) -> Result<Vec<Entry>, StoreError> {
        self.call_read(partition, StoreRequest::Next(after)).await
    }

    /// The offsets, the size and the lag of each replica on this node. The call blocks while a
    /// replica waits for the disk, so make it on a thread that may block.
    pub fn progress(&self) -> Vec<ReplicaProgress> {
        self.replicas.progress(Duration::MAX)
    }

    /// The [level of your program](crate::BrokerSpec::with_program_levels) that the cluster has
    /// finalized, as far as this node knows. Write entries in a new format only from its level on.
    pub fn program_level(&self) -> i16 {
        self.broker.metadata().image.program_level()
    }

    async fn call_write(
        &self,
        partition: PartitionId,
        id: WriteId,
        data: Bytes,
    ) -> Result<StoreResponse, StoreError> {
        if data.len() > MAX_ENTRY_BYTES {
            return Err(StoreError::TooLarge { bytes: data.len() });
        }
        self.call(partition, data.len(), StoreRequest::Write(id, data)).await
    }

    async fn call_read(
        &self,
        partition: PartitionId,
        request: StoreRequest,
    ) -> Result<Vec<Entry>, StoreError> {
        match self.call(partition, 0, request).await? {
            StoreResponse::Entries(entries) => Ok(entries),
            other => unreachable!("a read has ended with {other:?}"),
        }
    }

    async fn call(
        &self,
        partition: PartitionId,
        bytes: usize,
        request: StoreRequest,
    ) -> Result<StoreResponse, StoreError> {
        let memory = self.memory.clone().try_acquire_many_owned((REQUEST_OVERHEAD + bytes) as u32);
        let (sender, response) = oneshot::channel();
        let waiter =
            Waiter { response: sender, _memory: memory.map_err(|_| StoreError::Overloaded)? };
        let caller = StoreCaller::new(self.request_count.fetch_add(1, Ordering::Relaxed));
        let _guard = GiveUpOnDrop(caller.clone());

        // A node that has stopped drops the waiter.
        let _ = self.events.send(Event::Request(caller, partition, request, waiter));
        response.await.unwrap_or(Err(StoreError::Unavailable))
    }
}

struct GiveUpOnDrop(StoreCaller);

impl Drop for GiveUpOnDrop {
    fn drop(&mut self) {
        self.0.give_up();
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}
