//! Runs the calls of a [`ShardOwner`], and holds its open shards for the request path.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::ops::Deref;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, RwLock};
use quorate_metadata::PartitionId;
use quorate_types::{TopicId, catch_panic};

use super::call::{Cancellation, Method};
use super::{
    CloseReason, Grant, NotOwner, ShardCall, ShardCallResult, ShardError, ShardInfo, ShardOwner,
    ShardRef,
};

/// The open shards by topic name and index. An entry is a list, because a lost shard can coexist
/// with a shard of a new topic that has the same name.
type ShardMap<S> = BTreeMap<Arc<str>, BTreeMap<i32, Vec<OpenShard<S>>>>;

/// An owner with its open shards.
pub struct ShardRunner<O: ShardOwner> {
    owner: O,
    shards: RwLock<ShardMap<O::Shard>>,
}

impl<O: ShardOwner> ShardRunner<O> {
    /// A runner without open shards.
    pub fn new(owner: O) -> Arc<ShardRunner<O>> {
        Arc::new(ShardRunner { owner, shards: RwLock::default() })
    }

    /// The owner.
    pub fn owner(&self) -> &O {
        &self.owner
    }

    /// The shard that a router has chosen, for one request.
    ///
    /// # Errors
    /// If the shard is not open here, has begun to close, or the lease has expired. Also if the
    /// router used a different topic id or number of shards.
    pub fn shard(&self, topic: &str, routed: ShardRef) -> Result<OpenShard<O::Shard>, NotOwner> {
        let shard = self.unconfirmed_shard(topic, routed)?;
        shard.grant().check()?;
        Ok(shard)
    }

    /// Like [`shard`](Self::shard), but also when the lease has expired. The request must
    /// [confirm](Grant::confirm) the grant before it responds.
    ///
    /// # Errors
    /// If the shard is not open here, or has begun to close. Also if the router used a different
    /// topic id or number of shards.
    pub fn unconfirmed_shard(
        &self,
        topic: &str,
        routed: ShardRef,
    ) -> Result<OpenShard<O::Shard>, NotOwner> {
        let shard = self.find(topic, routed.index)?;
        if shard.0.topic != routed.topic_id || shard.grant().shard_count() != routed.shard_count {
            return Err(NotOwner::RouteMismatch);
        }
        Ok(shard)
    }

    /// Like [`shard`](Self::shard), but it accepts a request from an outdated router.
    ///
    /// # Errors
    /// If the shard is not open here, has begun to close, or the lease has expired.
    pub fn shard_without_route_check(
        &self,
        topic: &str,
        index: i32,
    ) -> Result<OpenShard<O::Shard>, NotOwner> {
        let shard = self.find(topic, index)?;
        shard.grant().check()?;
        Ok(shard)
    }

    fn find(&self, topic: &str, index: i32) -> Result<OpenShard<O::Shard>, NotOwner> {
        let shards = self.shards.read();
        let mut found = shards.get(topic).and_then(|topic| topic.get(&index)).into_iter().flatten();
        let shard = found.find(|shard| !shard.grant().is_closing()).ok_or(NotOwner::NotOpen)?;

        // The topic is being deleted, and the controller has not reached this shard yet.
        if shard.grant().shard_count() == 0 {
            return Err(NotOwner::NotOpen);
        }
        Ok(shard.clone())
    }

    /// The topic and the index of each shard that is open here, in order.
    pub fn open_shards(&self) -> Vec<(Arc<str>, i32)> {
        let mut open = Vec::new();
        for (topic, shards) in self.shards.read().iter() {
            let indexes = shards
                .iter()
                .filter(|(_, shards)| shards.iter().any(|shard| !shard.grant().has_ended()));
            open.extend(indexes.map(|(index, _)| (topic.clone(), *index)));
        }
        open
    }

    /// Asks the owner for the [load](ShardOwner::load) of each open shard. Call this method about
    /// once a second, and pass the result to
    /// [`Broker::on_shard_loads`](crate::Broker::on_shard_loads). A shard for which the owner
    /// panics has no load.
    pub fn measure_loads(&self) -> BTreeMap<PartitionId, u64> {
        // The owner may use this runner, so the lock is released first.
        let mut open = Vec::new();
        for (index, shards) in self.shards.read().values().flatten() {
            open.extend(shards.iter().map(|shard| (*index, shard.clone())));
        }

        let loads = open.into_iter().filter(|(_, shard)| !shard.grant().has_ended());
        let mut loads = loads.filter_map(|(index, shard)| {
            let load = catch_panic(|| self.owner.load(&shard)).ok()??;
            Some((PartitionId::new(shard.0.topic, index), load))
        });
        collect_loads(&mut loads)
    }

    /// Runs a call until it returns, panics, or is cancelled by the broker.
    pub async fn run(self: Arc<Self>, call: ShardCall) -> ShardCallResult {
        let ShardCall { shard, method, cancellation } = call;

        // Remove the shard from the request path first, in case the call is cancelled before it
        // starts.
        let open = matches!(method, Method::Close(_)).then(|| self.remove(&shard)).flatten();

        let call = async {
            match (method, open) {
                (Method::Prepare, _) => self.owner.prepare(&shard).await?,
                (Method::Discard, _) => self.owner.discard(&shard).await,
                (Method::Open(grant), _) => self.open(&shard, grant).await?,
                (Method::Close(reason), Some(open)) => self.close(open, reason).await?,
                (Method::Close(_), None) => {}
            }
            Ok(())
        };
        ShardCallResult { shard: shard.id, result: run_contained(call, &cancellation).await }
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<(), ShardError> {
        let value = Some(self.owner.open(shard, grant.clone()).await?);
        let shared =
            SharedShard { value, grant, topic: shard.topic_id(), handback: Arc::default() };

        let mut shards = self.shards.write();
        let of_topic = shards.entry(shard.topic.clone()).or_default();
        of_topic.entry(shard.index()).or_default().push(OpenShard(Arc::new(shared)));
        Ok(())
    }

    async fn close(
        &self,
        open: OpenShard<O::Shard>,
        reason: CloseReason,
    ) -> Result<(), ShardError> {
        // A request that is still running may change the shard, and the flush must include that
        // change.
        let handback = open.0.handback.clone();
        let grant = open.grant().clone();
        drop(open);
        let value = poll_fn(|context| {
            let mut handback = handback.lock();
            handback.waker = Some(context.waker().clone());
            handback.value.take().map_or(Poll::Pending, Poll::Ready)
        });
        let value = value.await;

        grant.set_drained();
        self.owner.close(value, reason).await
    }

    fn remove(&self, shard: &ShardInfo) -> Option<OpenShard<O::Shard>> {
        let mut shards = self.shards.write();
        let of_topic = shards.get_mut(shard.topic())?;
        let of_index = of_topic.get_mut(&shard.index())?;
        let position = of_index.iter().position(|open| open.0.topic == shard.topic_id())?;

        let removed = of_index.swap_remove(position);
        if of_index.is_empty() {
            of_topic.remove(&shard.index());
        }
        if of_topic.is_empty() {
            shards.remove(shard.topic());
        }
        Some(removed)
    }
}

impl<O: ShardOwner> fmt::Debug for ShardRunner<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardRunner").finish_non_exhaustive()
    }
}

/// Building a map sorts its entries. With `dyn`, that sort is not compiled for each owner.
fn collect_loads(
    loads: &mut dyn Iterator<Item = (PartitionId, u64)>,
) -> BTreeMap<PartitionId, u64> {
    loads.collect()
}

/// Runs the user's future. Its panic and its cancellation become errors.
async fn run_contained(
    call: impl Future<Output = Result<(), ShardError>>,
    cancellation: &Cancellation,
) -> Result<(), String> {
    let mut call = Box::pin(async { call.await.map_err(|error| error_with_causes(&*error)) });
    let result = poll_fn(|context| {
        if cancellation.poll(context.waker()) {
            return Poll::Ready(Err("it was cancelled".to_owned()));
        }
        catch_panic(|| call.as_mut().poll(context))
            .unwrap_or_else(|panic| Poll::Ready(Err(format!("it {panic}"))))
    });
    let result = result.await;

    // The broker waits for a result even if a destructor panics.
    catch_panic(|| drop(call)).map_err(|panic| format!("it {panic}")).and(result)
}

/// The outermost error often says only what was attempted, and its sources say why that failed.
fn error_with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        // Many errors repeat their source in their own text.
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// An open shard, for the time of one request. It dereferences to your [`ShardOwner::Shard`].
///
/// The shard is closed only when every `OpenShard` for it is dropped, so do not keep an `OpenShard`
/// beyond its request. A long request should end when [`Grant::closing`] completes.
pub struct OpenShard<S>(Arc<SharedShard<S>>);

struct SharedShard<S> {
    /// Always `Some` until `drop` takes the value.
    value: Option<S>,
    grant: Grant,
    topic: TopicId,
    handback: Arc<Mutex<Handback<S>>>,
}

/// Passes a shard from its last request to the call that closes it.
struct Handback<S> {
    value: Option<S>,
    waker: Option<Waker>,
}

impl<S> Default for Handback<S> {
    fn default() -> Handback<S> {
        Handback { value: None, waker: None }
    }
}

impl<S> Drop for SharedShard<S> {
    fn drop(&mut self) {
        let waker = {
            let mut handback = self.handback.lock();
            handback.value = self.value.take();
            handback.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<S> OpenShard<S> {
    /// The shard's grant. [Check](Grant::check) the grant after each read.
    pub fn grant(&self) -> &Grant {
        &self.0.grant
    }
}

impl<S> Deref for OpenShard<S> {
    type Target = S;

    fn deref(&self) -> &S {
        self.0.value.as_ref().expect("the value is there until the last reference is dropped")
    }
}

impl<S> Clone for OpenShard<S> {
    fn clone(&self) -> OpenShard<S> {
        OpenShard(self.0.clone())
    }
}

impl<S> fmt::Debug for OpenShard<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenShard").field("grant", self.grant()).finish_non_exhaustive()
    }
}
