//! The store's manager and placer in memory, and its storage in the simulator.

use std::sync::Arc;
use std::time::Duration;

use quorate::broker::replicas::PartitionReplica;
use quorate::manager::ManagerHarness;
use quorate::metadata::PartitionId;
use quorate::storage::vfs::Vfs;
use quorate::types::{NodeId, WallTime};
use quorate_sim::kafka::RunOptions;
use quorate_sim::kafka::data::{self, Replication};

use super::control::{BUCKETS, BucketRequest, Buckets, plugins};
use super::storage::{Log, Storage};

#[test]
fn a_bucket_is_placed_on_ssds_and_expires() {
    let mut harness = ManagerHarness::<Buckets>::with_plugins(plugins(), 0);
    for (id, disk) in [(1, "ssd"), (2, "ssd"), (3, "ssd"), (4, "hdd")] {
        harness.add_broker(NodeId(id), None, &[("disk", disk)]);
    }

    let put = |expires_at| BucketRequest::Put { name: "photos".to_owned(), expires_at };
    let topic = harness.call_with_retry(&put(None)).unwrap();
    assert_eq!(harness.image().topics().replicas_on(NodeId(4)).count(), 0);

    harness.call(&put(Some(WallTime(0)))).unwrap();
    harness.advance_time(Duration::from_secs(5));
    assert_eq!(BUCKETS.iter(harness.image()).count(), 0);

    // A late request to delete the first bucket must spare the second.
    harness.call(&put(None)).unwrap();
    harness.call(&BucketRequest::Delete { topic }).unwrap();
    assert_eq!(BUCKETS.iter(harness.image()).count(), 1);
}

struct Simulated;

impl Replication for Simulated {
    type Storage = Storage;
    type Log = Log;

    fn new_storage(files: Arc<dyn Vfs>) -> Storage {
        Storage { files, replicas: Arc::default(), on_open: |_| {} }
    }

    fn with_replica<T>(
        storage: &mut Storage,
        partition: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<Log>) -> T,
    ) -> Option<T> {
        Some(action(&mut storage.replicas.lock().get(&partition)?.lock()))
    }
}

#[test]
fn no_fault_loses_an_acknowledged_blob() {
    let mut options = RunOptions::default();
    options.steps = 10;
    for seed in 1..=10 {
        let report = data::run::<Simulated>(seed, options);
        assert!(report.violation.is_none(), "{report}");
    }
}
