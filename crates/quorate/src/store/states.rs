//! A state for each partition, which the store applies, checkpoints and copies.

use std::any::Any;
use std::fmt;
use std::io::{self, Read, Write};
use std::marker::PhantomData;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::PartitionId;
use quorate_runtime::StartError;
use quorate_store::{AnyState, StateConfig, StateRead, StoreRequest, StoreResponse};
use quorate_types::Offset;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::scratch::{Factory, WithScratch};
use super::start::start_boxed;
use super::{
    Entry, Freshness, ReplicaProgress, Store, StoreConfig, StoreError, Token, Wake, WriteId,
};
use crate::{BrokerSpec, RunningBroker};

/// A replica that is cut off would keep its waiters for ever.
const MAX_WAIT: Duration = Duration::from_secs(8);

/// The state of one replica: the result of all commands of its partition, in their order.
///
/// The state is only a cache. The store keeps the commands and the checkpoints durable, and builds
/// the state anew at each start, so you need neither syncs nor a recovery. All methods run on
/// threads that may block, and `tokio::spawn` there uses the runtime that has called
/// [`States::start`]. Code that makes no progress for 30 s counts as failed.
///
/// `PartitionStateSuite` (feature `conformance`) tests an implementation.
pub trait PartitionState: Sized + Send + 'static {
    /// Builds the state from what a [`CheckpointJob`] has written, or else the empty state.
    /// `scratch` is an empty directory for the state's own files, which is deleted with the state.
    /// On Unix, only the node's account can enter it.
    ///
    /// The store also calls this method to verify each new checkpoint, so two states of one
    /// partition can exist at once.
    ///
    /// # Errors
    /// The store tries again after a pause. A checkpoint that cannot be restored replaces nothing.
    fn restore(scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Self>;

    /// Executes a committed command, and returns its reply. The result may depend only on the state
    /// and on `command`: use [`Entry::time`] as your clock, and no randomness or order of a
    /// `HashMap`. If the state's rules forbid a command, such as an overdraft, say so in the reply.
    ///
    /// # Errors
    /// For a fault of this machine, and for a command that you cannot decode wholly, even if only
    /// one field is unknown. A newer program may have written that command, and a reply would make
    /// this replica differ. So validate each command before you submit it.
    ///
    /// After an error or a panic, the store drops the state, restores it, and applies the same
    /// command again. No command is ever skipped.
    fn apply(&mut self, command: &Entry) -> io::Result<Bytes>;

    /// Captures the state quickly, for example as a clone of a persistent map, because commands
    /// wait meanwhile. The job writes the capture while later commands are applied. A state has one
    /// job at a time.
    ///
    /// # Errors
    /// The log then keeps its entries until a later checkpoint succeeds.
    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<Self>>;

    /// The command that the state wants to get next, and when, for example to end a lease. The
    /// store asks after it has applied commands, and the leader submits the command at that time.
    ///
    /// The state keeps asking until a command changes its answer, so no failover loses a wake. A
    /// command may arrive although the state no longer needs it, so compare [`Entry::time`] with
    /// what is due. A state gets at most 100 wakes a second.
    fn next_wake(&self) -> Option<Wake> {
        None
    }

    /// The keys whose [waiters](States::wait) should look at the state again. The store calls this
    /// method after each command.
    fn take_changed_keys(&mut self) -> Vec<Bytes> {
        Vec::new()
    }
}

/// A closure that writes a captured [state](PartitionState). The writer is buffered.
pub trait CheckpointJob: FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static {}

impl<F: FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static> CheckpointJob for F {}

/// The replicas of one node, each with a state. Clones share them, but do not keep the node
/// running. Requests have the limits of a [`Store`].
///
/// ```
/// use std::io::{self, Read, Write};
/// use std::path::Path;
///
/// use bytes::Bytes;
/// use quorate::admin::{AdminClient, TopicSpec};
/// use quorate::routing::{Retry, Routes};
/// use quorate::store::{CheckpointJob, Entry, Freshness, PartitionState, States};
/// use quorate::store::{StoreConfig, WriteIds};
/// use quorate::{BrokerSpec, ControllerSpec, NodeId};
///
/// struct Counter(u64);
///
/// impl PartitionState for Counter {
///     fn restore(_scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Counter> {
///         let mut bytes = [0; 8];
///         checkpoint.map_or(Ok(()), |reader| reader.read_exact(&mut bytes))?;
///         Ok(Counter(u64::from_be_bytes(bytes)))
///     }
///
///     fn apply(&mut self, _command: &Entry) -> io::Result<Bytes> {
///         self.0 += 1;
///         Ok(self.0.to_string().into())
///     }
///
///     fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<>> {
///         let count = self.0;
///         Ok(move |writer: &mut dyn Write| writer.write_all(&count.to_be_bytes()))
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let data = directory.path();
/// # let controller = ControllerSpec::standalone(data.join("1"), "127.0.0.1:0")?.start().await?;
/// # let controllers = controller.address().to_string();
/// let spec = BrokerSpec::new(NodeId(11), data.join("11"), &controllers)?.with_address("me:7311");
/// let (states, broker) = States::<Counter>::start(spec, StoreConfig::new("127.0.0.1:0")?).await?;
/// AdminClient::new(&controllers)?.create_topic(TopicSpec::new("visits", 1, 1)).await?;
///
/// let routes = Routes::follow(&controllers).await?;
/// let id = WriteIds::new().next_id();
/// let submit = routes.call("visits", 0, async |route| {
///     Retry::if_retriable(states.submit(route.partition(), id, "count").await)
/// });
/// let (token, reply) = submit.await??;
/// assert_eq!(reply, "1");
///
/// let (_, count) = states.read(token.partition, Freshness::Latest, |counter| counter.0).await?;
/// assert_eq!(count, 1);
/// broker.shutdown().await?;
/// # Ok(()) }
/// ```
pub struct States<S> {
    store: Store,
    state: PhantomData<fn() -> S>,
}

impl<S: PartitionState> States<S> {
    /// Like [`Store::start`], for a node on which every replica of every topic has a state. The
    /// states are restored in the background.
    ///
    /// # Errors
    /// As [`Store::start`]. Also if a log directory has the logs of a [`Store`].
    pub async fn start(
        spec: BrokerSpec,
        config: StoreConfig,
    ) -> Result<(States<S>, RunningBroker), StartError> {
        let states = StateConfig::new(Factory::<S>::default());
        let (store, broker) = start_boxed(spec, config, Some(states)).await?;
        Ok((States { store, state: PhantomData }, broker))
    }

    /// Commits a command in a partition that this node leads, and returns its token and the state's
    /// reply.
    ///
    /// Retry with the same id and the same partition, on whichever node leads by then. The command
    /// is applied only once, and the retry gets the first reply. A partition keeps the last reply
    /// of each writer for five minutes, up to 256 KiB each and 1 MiB in all.
    ///
    /// # Errors
    /// [`StoreError::AlreadyApplied`] if the command has taken effect, but its reply is gone.
    /// [`StoreError::StateUnavailable`], and the errors of [`Store::write`].
    pub async fn submit(
        &self,
        partition: PartitionId,
        id: WriteId,
        command: impl Into<Bytes>,
    ) -> Result<(Token, Bytes), StoreError> {
        match self.store.call_write(partition, id, command.into()).await? {
            StoreResponse::Applied(token, reply) => Ok((token, reply)),
            other => unreachable!("a command has ended with {other:?}"),
        }
    }

    /// Calls `read` with the state, once that is as fresh as you demand. Returns the token of the
    /// last command that the state had applied, and the result.
    ///
    /// The partition's commands wait during the call, so capture what you need and return. A panic
    /// continues in your task, and leaves the state running.
    ///
    /// # Errors
    /// [`StoreError::UnknownToken`], or an error that is [retriable](StoreError::is_retriable).
    pub async fn read<T: Send + 'static>(
        &self,
        partition: PartitionId,
        freshness: Freshness,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<(Option<Token>, T), StoreError> {
        self.read_with_waiters(partition, freshness, |state| read(&state.state)).await
    }

    /// Like [`read`](Self::read), but if `find` yields nothing, calls it again after later commands
    /// until it does. The result is `None` after about eight seconds, so call again.
    ///
    /// With a `key`, `find` runs only after the commands that [name that
    /// key](PartitionState::take_changed_keys), so idle callers cost nothing. Without a key, it
    /// runs after every command. Wait at the leader, because a follower applies its commands up to
    /// half a second later.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn wait<T: Send + 'static>(
        &self,
        partition: PartitionId,
        freshness: Freshness,
        key: Option<&[u8]>,
        mut find: impl FnMut(&S) -> Option<T> + Send + 'static,
    ) -> Result<(Option<Token>, Option<T>), StoreError> {
        let (sender, later) = oneshot::channel();
        let key = key.map(Bytes::copy_from_slice);
        let first = self.read_with_waiters(partition, freshness, move |state| {
            if let Some(found) = find(&state.state) {
                return Some(found);
            }
            let mut sender = Some(sender);
            let waiter = move |change: Option<(&S, Token)>| {
                if let Some((state, token)) = change
                    && let Some(found) =
                        panic::catch_unwind(AssertUnwindSafe(|| find(state))).transpose()
                {
                    sender.take().map(|sender| sender.send((token, found)));
                }
                sender.as_ref().is_some_and(|sender| !sender.is_closed())
            };
            state.waiters.borrow_mut().add(key, Box::new(waiter));
            None
        });

        let (token, found) = first.await?;
        if found.is_some() {
            return Ok((token, found));
        }
        match timeout(MAX_WAIT, later).await {
            Ok(Ok((token, Ok(found)))) => Ok((Some(token), Some(found))),
            Ok(Ok((_, Err(payload)))) => panic::resume_unwind(payload),
            Ok(Err(_)) => Err(StoreError::StateUnavailable),
            Err(_) => Ok((token, None)),
        }
    }

    async fn read_with_waiters<T: Send + 'static>(
        &self,
        partition: PartitionId,
        freshness: Freshness,
        read: impl FnOnce(&WithScratch<S>) -> T + Send + 'static,
    ) -> Result<(Option<Token>, T), StoreError> {
        let (sender, mut result) = oneshot::channel();
        let read = StateRead::new(move |state: &dyn AnyState| {
            let state = (state as &dyn Any).downcast_ref().expect("one type");
            let _ = sender.send(panic::catch_unwind(AssertUnwindSafe(|| read(state))));
        });

        let response = self.store.call(partition, 0, StoreRequest::ReadState(freshness, read));
        match (response.await?, result.try_recv()) {
            (StoreResponse::StateRead(token), Ok(Ok(value))) => Ok((token, value)),
            (_, Ok(Err(payload))) => panic::resume_unwind(payload),
            (other, _) => unreachable!("a read has ended with {other:?}"),
        }
    }

    /// As [`Store::entries`]. [`StoreError::Expired`] names the first command that is not trimmed.
    ///
    /// # Errors
    /// As [`Store::entries`].
    pub async fn entries(
        &self,
        partition: PartitionId,
        freshness: Freshness,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        self.store.entries(partition, freshness, from, max_bytes).await
    }

    /// As [`Store::next`]. Old commands are trimmed, so begin with the token of a
    /// [`read`](Self::read), or of one of the [`entries`](Self::entries).
    ///
    /// # Errors
    /// As [`Store::next`].
    pub async fn next(
        &self,
        partition: PartitionId,
        after: Option<Token>,
    ) -> Result<Vec<Entry>, StoreError> {
        self.store.next(partition, after).await
    }

    /// As [`Store::progress`].
    pub fn progress(&self) -> Vec<ReplicaProgress> {
        self.store.progress()
    }

    /// As [`Store::program_level`]. Ask before you submit a command, and never in `apply`, because
    /// the nodes learn a new level at different times.
    pub fn program_level(&self) -> i16 {
        self.store.program_level()
    }
}

impl<S> Clone for States<S> {
    fn clone(&self) -> States<S> {
        States { store: self.store.clone(), state: PhantomData }
    }
}

impl<S> fmt::Debug for States<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("States").finish_non_exhaustive()
    }
}
