//! The trait of a worker's own code.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::TopicId;

use super::Grant;

/// Any error of a [`ShardOwner`]. Its text is logged with that of its sources, and operators see
/// its start.
pub type ShardError = Box<dyn Error + Send + Sync>;

/// Opens and closes the shards that the controller gives to this worker.
///
/// In a planned move, the new owner's [`prepare`](Self::prepare) returns before the old owner's
/// [`close`](Self::close) begins, and that returns before the new owner's [`open`](Self::open)
/// begins. If an owner dies or is cut off, the next one opens when its lease has ended, without a
/// `prepare`.
///
/// Calls for one shard are in order, and calls for different shards run concurrently. They must not
/// block the thread. A call that fails or panics costs only its shard. So does one that exceeds its
/// [timeout](super::WorkerConfig): its future is dropped.
pub trait ShardOwner: Send + Sync + 'static {
    /// An open shard.
    type Shard: Send + Sync + 'static;

    /// Warms up for a shard that another worker still serves and changes. It must not write the
    /// shard's data. The next call for the shard is `open` or [`discard`](Self::discard), also if
    /// this one has failed or was dropped.
    ///
    /// # Errors
    /// The move is cancelled. If the owner is leaving, the shard moves without a warm-up.
    fn prepare(&self, shard: &ShardInfo) -> impl Future<Output = Result<(), ShardError>> + Send {
        let _ = shard;
        async { Ok(()) }
    }

    /// Frees what `prepare` has kept, because the shard does not come here after all.
    fn discard(&self, shard: &ShardInfo) -> impl Future<Output = ()> + Send {
        let _ = shard;
        async {}
    }

    /// Opens a shard. First fence its storage with [`Grant::epoch`], so that no earlier owner can
    /// write to it any more, and then read it.
    ///
    /// Do not take missing data for a new shard: this worker may have been given the wrong storage.
    /// Create the data before the topic, or check first that the storage belongs to this cluster.
    ///
    /// A shard without an owner is also opened to be deleted. If an earlier deletion has failed, a
    /// part of its data is gone; [`MetadataImage::is_being_deleted`] tells.
    ///
    /// # Errors
    /// The controller tries another worker, after a pause that grows.
    fn open(
        &self,
        shard: &ShardInfo,
        grant: Grant,
    ) -> impl Future<Output = Result<Self::Shard, ShardError>> + Send;

    /// Closes a shard when no request uses it any more. Unless it is [lost](CloseReason::Lost),
    /// flush here: the next owner waits for that as long as this worker has its session. A pause or
    /// a network fault can end the session at any time, so the flush has to be fenced like every
    /// write.
    ///
    /// # Errors
    /// The next owner opens the shard anyway, as after a crash. A deletion is tried again.
    fn close(
        &self,
        shard: Self::Shard,
        reason: CloseReason,
    ) -> impl Future<Output = Result<(), ShardError>> + Send;

    /// The present load of an open shard, in a unit that all workers and topics share. The balancer
    /// evens out the sums. Without loads, which is the default, it evens out the numbers of shards.
    ///
    /// It is called once a second for each shard. Return a present value, such as bytes in memory,
    /// or the work since the last call, such as `shard.requests.swap(0, Relaxed)`. Do not average:
    /// the library does that over about a minute, and keeps the average when the shard moves. An
    /// average below 0.1 counts as 0.1.
    fn load(&self, shard: &Self::Shard) -> Option<u64> {
        let _ = shard;
        None
    }
}

/// The owner of shards that have no state, for a worker that only needs to know which ones it has,
/// or has none.
impl ShardOwner for () {
    type Shard = ();

    async fn open(&self, _: &ShardInfo, _: Grant) -> Result<(), ShardError> {
        Ok(())
    }

    async fn close(&self, (): (), _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }
}

/// Why a shard is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseReason {
    /// It moves to another worker, which waits for the close.
    Moved,
    /// This worker stops, and no other has prepared for the shard.
    WorkerStops,
    /// Its topic is deleted. Delete its data; only this reason allows that.
    Deleted,
    /// The grant has ended without a handover, and another worker may own the shard already. Free
    /// its memory. A flush is safe behind the fence of its storage, which rejects it if another
    /// owner has opened the shard.
    Lost,
}

/// Names a shard.
#[derive(Debug, Clone)]
pub struct ShardInfo {
    pub(super) id: PartitionId,
    pub(super) topic: Arc<str>,
    pub(super) image: MetadataImage,
}

impl ShardInfo {
    /// The name of its topic.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The id of its topic. Key shared data by this and not by the name: a topic that is created
    /// again has the same name, and its epochs start at zero.
    pub fn topic_id(&self) -> TopicId {
        self.id.topic
    }

    /// Its index in the topic, from 0.
    pub fn index(&self) -> i32 {
        self.id.index
    }

    /// The finalized [level of your program](MetadataImage::program_level) when the call began.
    /// Write a new form of the shard's data only from its level on. The level can rise while the
    /// shard is open.
    pub fn program_level(&self) -> i16 {
        self.image.program_level()
    }

    /// The metadata when the call began, with the topic's configuration and a manager's tables. Do
    /// not keep it for long: it holds the memory of everything that changes afterwards.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }
}

impl fmt::Display for ShardInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.id.index)
    }
}
