//! The epochs of shards are fencing tokens, so they only grow, also across disaster recoveries.

use std::path::Path;
use std::time::Duration;

use quorate_controller::manager::{Manager, TopicSpec, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_engine::ReplicatedState;
use quorate_kafka_node::recovery::recovered_snapshot;
use quorate_metadata::directory::StoredMetadata;
use quorate_metadata::{MetadataImage, MetadataStateMachine};
use quorate_node::recovery::{LogContinuation, SourceSummary, write_directory};
use quorate_protocol::records::{PartitionRecord, VersionedRecord};
use quorate_sim::kafka::SourceDisk;
use quorate_storage::MetaProperties;
use quorate_storage::vfs::MemVfs;
use quorate_types::{NodeId, Offset, OffsetAndEpoch, WallTime};

use crate::fixtures::*;

const CONTROLLER: NodeId = NodeId(1);

/// A time after 2025, in seconds.
const NOW: i64 = 1_800_000_000;

/// A request is the number of shards that the topic `t` should have; 0 for no change.
struct Shards;

impl Manager for Shards {
    type Request = i32;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, count: i32) -> Result<(), ApiError> {
        match tx.image().topics().by_name("t") {
            _ if count == 0 => Ok(()),
            Some(_) => tx.add_partitions("t", count),
            None => tx.create_topic(&TopicSpec::single_owner("t", count)).map(drop),
        }
    }
}

fn cluster_with_shards(count: i32) -> TestCluster {
    let mut cluster = TestCluster::formatted(1, 0);
    cluster.set_controller_config(ControllerConfig::new(Plugins::default().with_manager(Shards)));
    cluster.start_all();
    cluster.call_manager::<Shards>(&count).unwrap();

    let has_tables = |cluster: &TestCluster| {
        cluster.image(CONTROLLER).is_some_and(|image| image.features().has_tables())
    };
    assert!(cluster.run_until(Duration::from_secs(30), has_tables));
    cluster
}

fn epoch_of(image: &MetadataImage, index: i32) -> i32 {
    image.topics().by_name("t").unwrap().partition(index).unwrap().leader_epoch.0
}

/// The image after a shard of `t` has reached that epoch.
fn with_epoch(image: &MetadataImage, index: i32, leader_epoch: i32) -> MetadataImage {
    let topic_id = image.topics().by_name("t").unwrap().id().0;
    let shard = PartitionRecord {
        topic_id,
        partition_id: index,
        leader: -1,
        leader_epoch,
        ..Default::default()
    };

    let mut image = image.clone();
    MetadataStateMachine::apply(&mut image, &VersionedRecord::new(0, shard), Offset::ZERO).unwrap();
    image
}

/// Recovers from a backup with that image and that epoch of the quorum, at a time in seconds.
fn recover(image: &MetadataImage, quorum_epoch: i32, seconds: i64) -> MetadataImage {
    let end = OffsetAndEpoch::new(90, quorum_epoch);
    let now = WallTime(seconds * 1000);
    let source = SourceSummary { end, is_backup: true, ..SourceSummary::default() };
    let plan = LogContinuation::new(&[source], now).unwrap();
    let mut content = recovered_snapshot(&plan, image, None, None).unwrap();

    let disk = MemVfs::new();
    let dir = Path::new(METADATA_LOG_DIR);
    let meta = MetaProperties {
        cluster_id: Some(CLUSTER.into()),
        node: Some(CONTROLLER),
        directory: None,
    };
    write_directory(&disk, dir, &meta, plan.point.start, &mut *content, now, &mut |_| {}).unwrap();
    StoredMetadata::read(&disk, dir).unwrap().image
}

#[test]
fn a_shard_that_is_added_again_after_a_recovery_repeats_no_epoch() {
    let mut cluster = cluster_with_shards(1);
    for index in 1..=2 {
        let backup = SourceDisk::Backup(cluster.disk(CONTROLLER).copy());
        cluster.call_manager::<Shards>(&(index + 1)).unwrap();
        let lost = epoch_of(cluster.image(CONTROLLER).unwrap(), index);

        cluster.kill(CONTROLLER);
        cluster.recover(CONTROLLER, &[backup]);
        cluster.call_manager::<Shards>(&(index + 1)).unwrap();

        // The lost shard may have moved many times.
        let image = cluster.image(CONTROLLER).unwrap();
        let added = epoch_of(image, index);
        assert!(added > lost + 900, "{added} after {lost}");

        // So the next test, which is about the first shard, also covers added ones.
        assert!(added >= epoch_of(image, 0));
    }
}

#[test]
fn a_later_recovery_gives_larger_epochs_whichever_backups_the_two_use() {
    let cluster = cluster_with_shards(1);
    let old = cluster.image(CONTROLLER).unwrap();

    // Between the backups the shard has moved often, or the controllers have had many elections.
    let backups = [(old.clone(), 1), (with_epoch(old, 0, 500), 1), (old.clone(), 500)];
    for (first_image, first_quorum_epoch) in &backups {
        for (image, quorum_epoch) in &backups {
            let first = epoch_of(&recover(first_image, *first_quorum_epoch, NOW), 0);
            let second = epoch_of(&recover(image, *quorum_epoch, NOW + 60), 0);
            assert!(second >= first + 60, "{second} a minute after {first}");
        }
    }
}

#[test]
fn a_shard_that_is_ahead_of_the_clock_still_gets_a_margin() {
    let cluster = cluster_with_shards(1);
    let epoch = 1_000_000_000;
    let image = with_epoch(cluster.image(CONTROLLER).unwrap(), 0, epoch);
    assert!(epoch_of(&recover(&image, 1, NOW), 0) > epoch + 1_000);
}

#[test]
fn shards_wait_for_old_leases_also_if_the_backup_is_older_than_all_workers_and_topics() {
    let cluster = cluster_with_shards(0);
    let recovered = recover(cluster.image(CONTROLLER).unwrap(), 1, NOW);
    assert!(recovered.recovery_lease_wait().is_some());
}
