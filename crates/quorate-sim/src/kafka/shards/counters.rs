//! The workload of the binary: each shard is a counter, read from memory and written through to a
//! fenced storage.
//!
//! Its calls are slow. Until the liveness phase they also fail and hang at random, and it gives up
//! shards. Half of its requests rely on the lease alone, and the others ask the storage when the
//! lease has expired.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::shards::{CloseReason, Grant, NotOwner, ShardError, ShardInfo, ShardOwner};
use quorate_metadata::PartitionId;
use quorate_types::LeaderEpoch;
use tokio::time::{sleep, timeout};

use super::{ShardWorkload, SimulatedWorker, WorkerContext};

/// How long a request waits for the storage to confirm its grant.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

type Storage = Arc<Mutex<StoredCounters>>;

#[derive(Debug, Default)]
struct StoredCounters {
    /// The value of each counter, with the epoch that has fenced it.
    counters: BTreeMap<PartitionId, (LeaderEpoch, u64)>,
    /// The epoch of the owner that has deleted a counter.
    tombstones: BTreeMap<PartitionId, LeaderEpoch>,
}

impl StoredCounters {
    fn is_deleted(&self, counter: &Counter) -> bool {
        self.tombstones.get(&counter.id).is_some_and(|epoch| *epoch > counter.epoch)
    }

    /// Why the owner of this counter must not respond any more, if that is so.
    fn describe_staleness(&self, counter: &Counter) -> Option<String> {
        let in_memory = (counter.epoch, *counter.value.lock());
        match self.counters.get(&counter.id) {
            _ if self.is_deleted(counter) => Some("the counter was deleted".to_owned()),
            Some(stored) if *stored == in_memory => None,
            stored => Some(format!("epoch and value are {in_memory:?}, but {stored:?} is stored")),
        }
    }
}

/// Counters whose clients check that no read is stale.
#[derive(Debug, Default)]
pub struct Counters {
    storage: Storage,
    are_idle: bool,
}

impl Counters {
    /// Counters that all report the load 0.
    pub fn idle() -> Counters {
        Counters { are_idle: true, ..Counters::default() }
    }
}

/// The owner of [`Counters`].
#[derive(Debug)]
pub struct CounterOwner {
    storage: Storage,
    are_idle: bool,
    context: WorkerContext,
}

/// An open counter.
#[derive(Debug)]
pub struct Counter {
    id: PartitionId,
    epoch: LeaderEpoch,
    value: Mutex<u64>,
}

/// Takes a random time, which can be for ever, and sometimes fails.
async fn use_storage(context: &WorkerContext) -> Result<(), ShardError> {
    let mut rng = context.rng();
    let most = Duration::from_millis([0, 5, 30, 300][rng.index(4)]);
    sleep(rng.duration(Duration::ZERO, most)).await;
    match rng.below(40) {
        _ if !context.allows_random_failures() => Ok(()),
        0 => std::future::pending().await,
        1..=3 => Err("the storage has failed".into()),
        _ => Ok(()),
    }
}

impl ShardOwner for CounterOwner {
    type Shard = Counter;

    fn load(&self, counter: &Counter) -> Option<u64> {
        let load = 1 + u64::from(counter.id.index.unsigned_abs() % 3);
        Some(if self.are_idle { 0 } else { load })
    }

    async fn prepare(&self, _: &ShardInfo) -> Result<(), ShardError> {
        use_storage(&self.context).await
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<Counter, ShardError> {
        use_storage(&self.context).await?;

        let id = PartitionId::new(shard.topic_id(), shard.index());
        let mut storage = self.storage.lock();
        let (epoch, value) = storage.counters.entry(id).or_insert((grant.epoch(), 0));
        if *epoch > grant.epoch() {
            return Err("a later owner has fenced the storage".into());
        }
        *epoch = grant.epoch();
        Ok(Counter { id, epoch: *epoch, value: Mutex::new(*value) })
    }

    async fn close(&self, counter: Counter, reason: CloseReason) -> Result<(), ShardError> {
        use_storage(&self.context).await?;

        let mut storage = self.storage.lock();
        let is_owner =
            storage.counters.get(&counter.id).is_some_and(|stored| stored.0 == counter.epoch);
        if reason == CloseReason::Deleted && is_owner {
            let tombstone = storage.tombstones.entry(counter.id).or_insert(counter.epoch);
            *tombstone = counter.epoch.max(*tombstone);
            storage.counters.remove(&counter.id);
        }
        Ok(())
    }
}

impl ShardWorkload for Counters {
    type Owner = CounterOwner;

    fn new_owner(&self, context: WorkerContext) -> CounterOwner {
        CounterOwner { storage: self.storage.clone(), are_idle: self.are_idle, context }
    }

    async fn request(
        &self,
        worker: &SimulatedWorker<CounterOwner>,
        topic: &str,
        index: i32,
    ) -> Result<(), ShardError> {
        let mut rng = worker.context().rng();
        let asks_storage = rng.one_in(2);
        let counter = if asks_storage {
            worker.unconfirmed_shard(topic, index)?
        } else {
            worker.shard(topic, index)?
        };
        sleep(rng.duration(Duration::ZERO, Duration::from_millis(10))).await;

        match rng.below(400) {
            0 if worker.context().allows_random_failures() => {
                counter.grant().release("its memory is full");
                return Ok(());
            }
            1..200 => self.increment(&counter)?,
            _ => {}
        }

        // The request has read or written now. What it may conclude from a later check depends on
        // this moment.
        let staleness = self.storage.lock().describe_staleness(&counter);
        if asks_storage {
            let check = || self.is_newest_fence(&counter, worker.context());
            counter.grant().confirm(check).await.map_err(|_| NotOwner::LeaseExpired)?;
        } else {
            counter.grant().check()?;
        }
        staleness.map_or(Ok(()), |reason| Err(format!("a stale response: {reason}").into()))
    }
}

impl Counters {
    /// Like an append to a file, it creates a counter again that was deleted.
    fn increment(&self, counter: &Counter) -> Result<(), NotOwner> {
        let mut storage = self.storage.lock();
        let mut value = counter.value.lock();
        let (epoch, stored) = storage.counters.entry(counter.id).or_insert((counter.epoch, 0));
        if *epoch > counter.epoch {
            return Err(NotOwner::NotOpen);
        }

        *value += 1;
        *stored = *value;
        Ok(())
    }

    /// The response of the storage can be slow, so a successor can open the counter meanwhile.
    async fn is_newest_fence(
        &self,
        counter: &Counter,
        context: &WorkerContext,
    ) -> Result<bool, ShardError> {
        let is_newest = {
            let storage = self.storage.lock();
            let fence = storage.counters.get(&counter.id).map(|(epoch, _)| *epoch);
            let has_tombstone = storage.is_deleted(counter);
            fence == Some(counter.epoch) && !has_tombstone
        };
        timeout(CONFIRM_TIMEOUT, use_storage(context)).await??;
        Ok(is_newest)
    }
}
