//! Tests a `ShardOwner` in the simulator, as `docs/shards.md` describes.
//!
//! An open shard caches the epoch with which it fenced the storage. The test asserts that no
//! request reads a stale epoch from that cache.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::shards::{CloseReason, Grant, ShardError, ShardInfo, ShardOwner};
use quorate_sim::RunOptions;
use quorate_sim::kafka::shards::{ShardWorkload, SimulatedWorker, WorkerContext, run};

#[derive(Clone, Default)]
struct Store(Arc<Mutex<BTreeMap<String, i32>>>);

impl ShardOwner for Store {
    type Shard = i32;

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<i32, ShardError> {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let mut epochs = self.0.lock().unwrap();
        let epoch = epochs.entry(shard.to_string()).or_default();
        *epoch = grant.epoch().0.max(*epoch);
        Ok(*epoch)
    }

    async fn close(&self, _: i32, _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }
}

impl ShardWorkload for Store {
    type Owner = Store;

    fn new_owner(&self, _: WorkerContext) -> Store {
        self.clone()
    }

    async fn request(
        &self,
        worker: &SimulatedWorker<Store>,
        topic: &str,
        index: i32,
    ) -> Result<(), ShardError> {
        let shard = worker.shard(topic, index)?;
        tokio::time::sleep(Duration::from_millis(20)).await;
        let cached = *shard;
        shard.grant().check()?;

        assert_eq!(cached, self.0.lock().unwrap()[&format!("{topic}-{index}")], "a stale read");
        Ok(())
    }
}

fn main() {
    // Use more seeds in your own test.
    for seed in 0..1 {
        let report = run(seed, RunOptions::default(), Store::default());
        assert!(report.violation.is_none(), "{report}");
    }
}

#[test]
fn no_request_reads_a_stale_epoch() {
    main();
}
