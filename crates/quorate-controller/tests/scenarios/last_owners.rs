//! The workers that routers try while a shard has no successor.

use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_protocol::extensions::ShardReport;
use quorate_protocol::records::MetadataRecord;
use quorate_types::{ErrorCode, NodeId};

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

#[test]
fn the_entries_of_abandoned_shards_are_removed_before_their_topic() {
    let mut cluster = Shards::new(2, 1);
    cluster.run(2 * SESSION, &[1]);
    cluster.0.set_topic_config("t", "quorate.placement.pool", "missing=label");
    cluster.run(2 * SESSION, &[]);
    cluster.add_worker(2);
    cluster.run(SESSION, &[2]);
    assert_eq!((entry_count(&cluster), cluster.failure(0).is_some()), (2, true));

    cluster.delete();
    cluster.delete();
    let from = cluster.0.node.end();
    cluster.run(SESSION, &[2]);
    assert!(cluster.0.image().topics().is_empty());

    // With a million shards, the removal of the topic would otherwise take seconds on every node.
    let batches = cluster.0.node.log().read(from, cluster.0.node.end());
    let records = batches.iter().flat_map(|batch| batch.records.iter());
    let removals = records.filter(
        |record| matches!(&record.data, MetadataRecord::TableEntry(entry) if entry.value.is_none()),
    );
    assert_eq!(removals.count(), 4);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_last_owner_is_found_behind_more_shards_than_one_run_searches() {
    let mut cluster = settled(1);
    cluster.run(2 * SESSION, &[]);
    for (name, count) in [("first", 6_000), ("second", 6_000), ("last", 1)] {
        assert_eq!(cluster.create(name, count, 1), ErrorCode::None);
    }

    // Worker 2 gets only the last shard, and worker 3 gets none.
    for name in ["t", "first", "second"] {
        cluster.0.set_topic_config(name, "quorate.placement.pool", "missing=label");
    }
    cluster.add_worker(2);
    cluster.run(SESSION, &[2]);
    cluster.open_all(2);
    assert_eq!(cluster.register_worker(3), ErrorCode::None);

    cluster.run(LONG_TIME, &[]);
    let registered = cluster.0.image().brokers().map(|worker| worker.id.0);
    assert_eq!(Vec::from_iter(registered), [1, 2]);
}
