//! The trait of a worker's own code.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::TopicId;

use super::Grant;

/// Any error of a [`ShardOwner`]. The worker logs the error with its sources, and reports the
/// beginning of that text for operators.
pub type ShardError = Box<dyn Error + Send + Sync>;

/// Opens and closes the shards that the controller gives to this worker.
///
/// In a planned move, the new owner's [`prepare`](Self::prepare) returns before the old owner's
/// [`close`](Self::close) begins, and `close` returns before the new owner's [`open`](Self::open)
/// begins. If an owner dies or is cut off, the next owner opens the shard when the old owner's
/// lease has ended, without a `prepare`.
///
/// Calls for one shard are in order, and calls for different shards run concurrently. Calls must
/// not block the thread. A call that fails or panics affects only its own shard. The same holds for
/// a call that exceeds its timeout, whose future is dropped.
///
/// With the default timeouts, a failed call has these effects:
///
/// | Failure | What happens |
/// |---|---|
/// | `prepare` fails or takes over two minutes. | The move is cancelled. If the current owner is shutting down, the shard moves without a warm-up. |
/// | `open` fails, panics or takes over 30 s. | Another worker immediately tries to open the shard. Further attempts use exponential backoff, with delays of up to 10 s. |
/// | `close` fails, panics or takes over 30 s. | The next owner opens the shard anyway, as it would after a crash. |
pub trait ShardOwner: Send + Sync + 'static {
    /// An open shard.
    type Shard: Send + Sync + 'static;

    /// Warms up for a shard that another worker still serves and changes. This method must not
    /// write the shard's data. The next call for the shard is `open` or [`discard`](Self::discard),
    /// even if `prepare` has failed or was dropped.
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
    /// write any more, and then read the shard's data.
    ///
    /// Do not mistake missing data for a new shard: this worker may have been given the wrong
    /// storage. Create the data before the topic, or check first that the storage belongs to this
    /// cluster.
    ///
    /// A shard without an owner is also opened to be deleted. If an earlier deletion has failed, a
    /// part of its data is gone; [`MetadataImage::is_being_deleted`] identifies this case.
    ///
    /// # Errors
    /// The controller tries another worker, with increasing backoff.
    fn open(
        &self,
        shard: &ShardInfo,
        grant: Grant,
    ) -> impl Future<Output = Result<Self::Shard, ShardError>> + Send;

    /// Closes a shard when no request uses it any more. Unless the shard is
    /// [lost](CloseReason::Lost), flush here: the next owner waits for the flush as long as this
    /// worker has its session. A pause or a network fault can end the session at any time, so the
    /// flush has to be fenced like every write.
    ///
    /// # Errors
    /// The next owner opens the shard anyway, as after a crash. A deletion is tried again.
    fn close(
        &self,
        shard: Self::Shard,
        reason: CloseReason,
    ) -> impl Future<Output = Result<(), ShardError>> + Send;

    /// The present load of an open shard, in a unit that all workers and topics share. The balancer
    /// evens out the total loads of the workers. Without loads, which is the default, the balancer
    /// evens out the numbers of shards.
    ///
    /// This method is called once a second for each shard. Return a present value, such as bytes in
    /// memory, or the work since the last call, such as `shard.requests.swap(0, Relaxed)`. Do not
    /// average: the library averages over about a minute, and keeps the average when the shard
    /// moves. An average below 0.1 counts as 0.1.
    ///
    /// An average of your own would restart at zero after each move, so the new owner would look
    /// underloaded and attract more and more shards.
    fn load(&self, shard: &Self::Shard) -> Option<u64> {
        let _ = shard;
        None
    }
}

/// The owner of shards that have no state, for a worker that only needs to know which shards it
/// owns, or that owns no shards.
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
    /// The shard moves to another worker, which waits for the close.
    Moved,
    /// This worker stops, and no other worker has prepared for the shard.
    WorkerStops,
    /// The shard's topic is being deleted. Delete the shard's data; no other reason allows that.
    Deleted,
    /// The grant has ended without a handover, and another worker may own the shard already. Free
    /// the shard's memory. A flush is safe behind the fence of the storage, which rejects the flush
    /// if another owner has opened the shard.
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
    /// The name of the shard's topic.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The id of the shard's topic. Key shared data by this id and not by the name: a topic that is
    /// created again has the same name, and its epochs start at zero.
    pub fn topic_id(&self) -> TopicId {
        self.id.topic
    }

    /// The shard's index in the topic, from 0.
    pub fn index(&self) -> i32 {
        self.id.index
    }

    /// The finalized [level of your program](MetadataImage::program_level) when the call began.
    /// Write a new data format only once the level that introduced the format is finalized. The
    /// level can rise while the shard is open.
    pub fn program_level(&self) -> i16 {
        self.image.program_level()
    }

    /// The metadata when the call began, with the topic's configuration and a manager's tables. Do
    /// not keep the image for long, because it retains the old version of everything that changes
    /// afterwards.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }
}

impl fmt::Display for ShardInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.id.index)
    }
}
