//! The workers that routers try while a shard has no successor.

use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_protocol::extensions::ShardReport;
use quorate_types::NodeId;

use crate::shards::{SESSION, Shards, open, opening};

/// Longer than an absent worker with a drawn id normally stays registered.
const LONG_TIME: Duration = Duration::from_secs(90);

fn last_owner(cluster: &Shards) -> Option<i32> {
    cluster.0.node.state().last_owner(cluster.id(0)).map(|last| last.worker.0)
}

fn entry_count(cluster: &Shards) -> usize {
    cluster.0.node.state().tables().entries("quorate:last-owners").count()
}

/// The only shard has been open on worker 1 for a while.
fn settled(worker_count: i32) -> Shards {
    let mut cluster = Shards::new(1, worker_count);
    cluster.run(2 * SESSION, &Vec::from_iter(1..=worker_count));
    cluster
}

#[test]
fn a_last_owner_stays_registered_until_a_successor_has_the_shard() {
    let mut cluster = settled(2);
    let epoch = cluster.0.node.state().topics().partition(cluster.id(0)).unwrap().leader_epoch;
    cluster.run(LONG_TIME, &[]);
    cluster.0.node.fail_over();
    cluster.run(LONG_TIME, &[]);

    assert_eq!((cluster.phase(0), last_owner(&cluster)), (ShardPhase::Unowned, Some(1)));
    assert_eq!(cluster.0.node.state().last_owner(cluster.id(0)).unwrap().epoch, epoch);
    assert!(cluster.0.node.state().broker(NodeId(2)).is_none(), "it has owned nothing");

    cluster.add_worker(3);
    cluster.run(Duration::from_secs(3), &[3]);
    assert_eq!((cluster.phase(0), last_owner(&cluster)), (opening(3), None));
    assert_eq!(cluster.report(3, 0, ShardReport::OPENED), open(3));
    assert_eq!(entry_count(&cluster), 0);

    cluster.run(LONG_TIME, &[3]);
    assert!(cluster.0.node.state().broker(NodeId(1)).is_none());
}

#[test]
fn a_successor_that_is_cut_off_before_it_opens_does_not_replace_the_last_owner() {
    let mut cluster = settled(2);
    cluster.run(SESSION + Duration::from_secs(2), &[2]);
    assert_eq!(cluster.phase(0), opening(2));
    assert_eq!(entry_count(&cluster), 0, "an ordinary failover writes no entry");

    cluster.run(2 * SESSION, &[]);
    assert_eq!((cluster.phase(0), last_owner(&cluster)), (ShardPhase::Unowned, Some(1)));
}

#[test]
fn a_worker_that_has_released_its_shard_is_no_last_owner() {
    let mut cluster = settled(1);
    cluster.report(1, 0, ShardReport::FAILED);

    cluster.run(2 * SESSION, &[]);
    assert_eq!((cluster.phase(0), last_owner(&cluster)), (ShardPhase::Unowned, None));
}
