//! The workload of the binary: each shard is a counter, read from memory and written through to a fenced storage.
//!
//! Its calls are slow. Until the liveness phase they also fail and hang at random, and it gives up shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::shards::{CloseReason, Grant, NotOwner, ShardError, ShardInfo, ShardOwner};
use quorate_metadata::PartitionId;
use quorate_types::LeaderEpoch;
use tokio::time::sleep;

use super::{ShardWorkload, SimulatedWorker, WorkerContext};

/// The value of each counter, with the epoch that has fenced it.
type Storage = Arc<Mutex<BTreeMap<PartitionId, (LeaderEpoch, u64)>>>;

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
    value: Mutex<u64>,
}

/// Takes a random time, which can be for ever, and sometimes fails.
async fn use_storage(context: &WorkerContext) -> Result<(), ShardError> {
    let mut rng = context.rng();
    let most = Duration::from_millis([0, 5, 30, 300][rng.index(4)]);
    sleep(rng.duration(Duration::ZERO, most)).await;
    match rng.below(40) {
        _ if context.is_liveness_phase() => Ok(()),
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
        let (epoch, value) = storage.entry(id).or_insert((grant.epoch(), 0));
        if *epoch > grant.epoch() {
            return Err("a later owner has fenced the storage".into());
        }
        *epoch = grant.epoch();
        Ok(Counter { id, value: Mutex::new(*value) })
    }

    async fn close(&self, _: Counter, _: CloseReason) -> Result<(), ShardError> {
        use_storage(&self.context).await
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
        let counter = worker.shard(topic, index)?;
        sleep(rng.duration(Duration::ZERO, Duration::from_millis(10))).await;

        let mut storage = self.storage.lock();
        let (epoch, stored) = storage.get_mut(&counter.id).ok_or("the counter is not stored")?;
        let mut value = counter.value.lock();
        match rng.below(400) {
            0 if !worker.context().is_liveness_phase() => {
                counter.grant().release("its memory is full")
            }
            1..200 if *epoch > counter.grant().epoch() => return Err(NotOwner::NotOpen.into()),
            1..200 => (*stored, *value) = (*value + 1, *value + 1),
            _ => {
                counter.grant().check()?;
                if *value != *stored {
                    return Err(format!("a stale read of {value}; it is {stored}").into());
                }
            }
        }
        Ok(())
    }
}
