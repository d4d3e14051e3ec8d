//! Gray failures of workers: the process runs and sends heartbeats, but the calls of its owner do
//! not work.
//!
//! The simulator wraps the user's owner, so these faults need no support from the user's code.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::shards::{CloseReason, Grant, ShardError, ShardInfo, ShardOwner};
use quorate_types::{NodeId, Rng};
use tokio::time::sleep;

/// The shards of this topic kill each worker that opens them.
pub(super) const POISON_TOPIC: &str = "poison";

/// Concurrent calls divide a shared disk anew at this interval.
const DISK_TIME_SLICE: Duration = Duration::from_millis(10);

/// What is wrong with the storage of one machine. It outlasts the machine's processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StorageFault {
    Fails(Calls),
    Hangs(Calls),
    /// The calls take this much longer, which can be longer than their timeout.
    Slow(Calls, Duration),
    /// `open` succeeds, and the first request releases the shard, as after a failed write.
    ReadOnly,
    /// Each `open` needs this much time of a disk, which concurrent calls share evenly.
    SharedDisk(Duration),
}

/// The calls that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Calls {
    Prepare,
    Open,
    Close,
    All,
}

impl StorageFault {
    /// A random fault that makes a worker worse than the others.
    pub(super) fn random(rng: &mut Rng, call_timeout: Duration) -> StorageFault {
        let calls = [Calls::Prepare, Calls::Open, Calls::Open, Calls::Close, Calls::All];
        let calls = calls[rng.index(calls.len())];
        match rng.below(7) {
            0 | 1 => StorageFault::Fails(calls),
            2 | 3 => StorageFault::Hangs(calls),
            4 => StorageFault::Slow(calls, rng.duration(call_timeout / 4, call_timeout * 5 / 4)),
            _ => StorageFault::ReadOnly,
        }
    }
}

pub(super) type SharedFaults = Arc<Mutex<StorageFaults>>;

/// The faults that the code of all workers meets.
#[derive(Debug, Default)]
pub(super) struct StorageFaults {
    pub(super) by_machine: BTreeMap<NodeId, StorageFault>,
    /// Whether every shard acts like a poison shard.
    pub(super) is_bad_release: bool,
    /// How long after its `open` a poison shard kills the worker. With `None` the `open` never
    /// returns.
    pub(super) poison_delay: Option<Duration>,
    /// The machines whose processes the simulator has yet to kill, each with the index of the
    /// poison shard.
    pub(super) poisoned: Vec<(NodeId, i32)>,
    /// The number of calls of `prepare` and `open` on each machine.
    pub(super) attempts: BTreeMap<NodeId, u64>,
    /// Whether the user's code has to stop injecting faults of its own.
    pub(super) is_liveness_phase: bool,
    /// Whether the wait for all shards to open has lasted long. Random failures could prolong it
    /// without end.
    pub(super) is_recovery_late: bool,
}

/// The user's owner on a machine whose storage can have a fault.
pub(super) struct FaultyOwner<O> {
    pub(super) owner: O,
    machine: NodeId,
    faults: SharedFaults,
    /// Each call that uses the shared disk holds a clone.
    disk_users: Arc<()>,
}

impl<O> FaultyOwner<O> {
    pub(super) fn new(owner: O, machine: NodeId, faults: SharedFaults) -> FaultyOwner<O> {
        FaultyOwner { owner, machine, faults, disk_users: Arc::new(()) }
    }

    pub(super) fn fault(&self) -> Option<StorageFault> {
        self.faults.lock().by_machine.get(&self.machine).copied()
    }

    async fn use_storage(&self, call: Calls) -> Result<(), ShardError> {
        if call != Calls::Close {
            *self.faults.lock().attempts.entry(self.machine).or_default() += 1;
        }

        let affects = |calls| calls == call || calls == Calls::All;
        match self.fault() {
            Some(StorageFault::Fails(calls)) if affects(calls) => {
                return Err("the simulated storage has failed".into());
            }
            Some(StorageFault::Hangs(calls)) if affects(calls) => std::future::pending().await,
            Some(StorageFault::Slow(calls, time)) if affects(calls) => sleep(time).await,
            Some(StorageFault::SharedDisk(time)) if call == Calls::Open => {
                self.use_shared_disk(time).await;
            }
            _ => {}
        }
        Ok(())
    }

    async fn use_shared_disk(&self, mut remaining: Duration) {
        let user = self.disk_users.clone();
        while !remaining.is_zero() {
            sleep(DISK_TIME_SLICE).await;
            let user_count = Arc::strong_count(&user) as u32 - 1;
            remaining = remaining.saturating_sub(DISK_TIME_SLICE / user_count);
        }
    }

    /// Has the process killed, during the `open` of a poison shard or soon after it.
    async fn poison_worker(&self, index: i32) {
        let faults = self.faults.clone();
        let machine = self.machine;
        let delay = faults.lock().poison_delay;
        tokio::spawn(async move {
            sleep(delay.unwrap_or_default()).await;
            faults.lock().poisoned.push((machine, index));
        });

        if delay.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

impl<O: ShardOwner> ShardOwner for FaultyOwner<O> {
    type Shard = O::Shard;

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        self.use_storage(Calls::Prepare).await?;
        self.owner.prepare(shard).await
    }

    async fn discard(&self, shard: &ShardInfo) {
        self.owner.discard(shard).await;
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<O::Shard, ShardError> {
        self.use_storage(Calls::Open).await?;
        if shard.topic() == POISON_TOPIC || self.faults.lock().is_bad_release {
            self.poison_worker(shard.index()).await;
        }
        self.owner.open(shard, grant).await
    }

    /// The fault comes second, because an owner may rely on a `close` for each `open` that has
    /// succeeded.
    async fn close(&self, shard: O::Shard, reason: CloseReason) -> Result<(), ShardError> {
        self.owner.close(shard, reason).await?;
        self.use_storage(Calls::Close).await
    }

    fn load(&self, shard: &O::Shard) -> Option<u64> {
        self.owner.load(shard)
    }
}
