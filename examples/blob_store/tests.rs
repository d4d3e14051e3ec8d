//! The store's manager and placer in memory.

use std::time::Duration;

use quorate::controller::ControllerConfig;
use quorate::controller::manager::ManagerHarness;
use quorate::types::{NodeId, WallTime};

use super::control::{BUCKETS, BucketRequest, Buckets, plugins};

#[test]
fn a_bucket_is_placed_on_ssds_and_expires() {
    let mut harness = ManagerHarness::<Buckets>::with_config(ControllerConfig::new(plugins()), 0);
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
