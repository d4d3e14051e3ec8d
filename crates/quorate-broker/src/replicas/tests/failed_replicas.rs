//! Replicas that fail while their directory works.

use quorate_protocol::records::{MetadataRecord, PartitionChangeRecord};
use quorate_types::ErrorCode;

use super::directories::{
    add_partition, failure_reasons, reported_directories, with_two_directories,
};
use super::*;
use crate::testing::{partition_id, topic_id};

fn warnings(outputs: &[ReplicasOutput]) -> Vec<&str> {
    let warnings = outputs.iter().filter_map(|output| match output {
        ReplicasOutput::ReplicaOffline(text) => Some(text.as_str()),
        _ => None,
    });
    warnings.collect()
}

#[test]
fn an_error_or_a_panic_in_assign_costs_only_that_replica() {
    for (panics, problem) in [(false, "bad sector"), (true, "panicked: a bug")] {
        let mut test = TestReplicas::new();
        test.storage.broken = Some(broker_directory(1));
        test.storage.panics = panics;
        test.log.add_topic(1, "t");
        add_partition(&mut test, 0, broker_directory(1));
        assert_eq!(test.publish(), ["lead t-0@0", "idle t-0@0"]);

        let outputs = test.take_outputs();
        let [warning] = warnings(&outputs)[..] else { panic!("{outputs:?}") };
        assert!(warning.starts_with("the replica of t-0 in /d1") && warning.contains(problem));
        let report = ReplicasOutput::ReportDirectory(partition_id(1, 0), DirectoryId::LOST);
        assert!(outputs.contains(&report), "{outputs:?}");

        test.storage.broken = None;
        test.log.change_partition(1, 0, &[1], Some(1));
        add_partition(&mut test, 1, broker_directory(1));
        assert_eq!(test.publish(), ["lead t-1@0"]);
    }
}

#[test]
fn a_failure_outside_a_job_ends_the_leadership_and_the_replica_can_be_removed() {
    let mut test = TestReplicas::new();
    let id = partition_id(1, 0);
    test.log.add_topic(1, "t");
    add_partition(&mut test, 0, broker_directory(1));
    test.publish();
    let isr = test.isr_of(id);

    test.storage.replicas[&id].directory.fail_replica(id, "bad checksum");
    assert_eq!(reported_directories(&mut test), [(0, DirectoryId::LOST)]);
    assert_eq!(isr.check_append(false), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(test.run_jobs(), ["idle t-0@0"]);

    test.log.remove_topic(1);
    assert_eq!(test.publish(), ["remove t-0"]);
}

#[test]
fn the_directory_fails_if_the_metadata_version_has_no_directories() {
    let mut test = TestReplicas::new();
    test.log.set_feature_level("metadata.version", 14);
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    test.storage.broken = Some(broker_directory(1));
    test.publish();

    let reason = "the replica of t-0 has failed: the storage could not assign it: bad sector";
    assert_eq!(failure_reasons(&mut test), [reason]);
}

#[test]
fn a_lost_replica_stays_offline_if_a_copy_may_be_an_older_one() {
    let copy = |directory| (partition_id(1, 0), broker_directory(directory));
    for (on_disk, broken) in [(vec![copy(1), copy(9)], None), (vec![copy(1)], Some(9))] {
        let mut test = with_two_directories();
        add_partition(&mut test, 0, DirectoryId::LOST);
        test.storage.on_disk = on_disk;
        test.storage.broken = broken.map(broker_directory);

        assert_eq!(test.publish(), ["recover 1", "recover 1"]);
        assert!(warnings(&test.take_outputs())[0].contains("may have a newer copy than /d1"));
    }
}

#[test]
fn a_failure_affects_neither_another_copy_nor_a_later_replica_of_the_partition() {
    let mut test = with_two_directories();
    add_partition(&mut test, 0, broker_directory(1));
    test.publish();
    let directories = Vec::from_iter(test.replicas.directories().cloned());
    directories[1].fail_replica(partition_id(1, 0), "bad checksum");
    assert_eq!(reported_directories(&mut test), []);

    // The failed replica moves away, and comes back to the directory that it has left empty.
    directories[0].fail_replica(partition_id(1, 0), "bad checksum");
    test.run_jobs();
    test.log.add_partition(1, 0, &[2], &[2]);
    test.publish();
    add_partition(&mut test, 0, DirectoryId::UNASSIGNED);
    assert_eq!(test.publish(), ["lead t-0@0"]);
}

#[test]
fn a_leader_that_the_storage_does_not_start_goes_offline() {
    let mut test = TestReplicas::new();
    test.storage.skips_start = true;
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);

    assert_eq!(test.publish(), ["lead t-0@0", "idle t-0@0"]);
    assert!(warnings(&test.take_outputs())[0].contains("SharedIsr::start"));
}

/// `leader` is `None` if the leader epoch goes on.
fn change_partition(
    test: &mut TestReplicas,
    leader: Option<i32>,
    isr: &[i32],
    elr: &[i32],
    own: DirectoryId,
) -> Vec<String> {
    test.log.push_record(MetadataRecord::PartitionChange(PartitionChangeRecord {
        topic_id: topic_id(1).0,
        partition_id: 0,
        leader: leader.unwrap_or(-2),
        isr: Some(isr.to_vec()),
        eligible_leader_replicas: Some(elr.to_vec()),
        directories: Some(vec![own.0, broker_directory(2).0]),
        ..Default::default()
    }));
    test.publish()
}

/// A store whose replica follows broker 2, and has just been reported as failed.
fn with_failed_follower() -> TestReplicas {
    let mut test = TestReplicas::with_config(&[1], |config| config.hosts_store = true);
    test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2], &[1, 2]);
    fail_follower(&mut test);
    test
}

fn fail_follower(test: &mut TestReplicas) {
    change_partition(test, Some(2), &[1, 2], &[], broker_directory(1));
    test.take_outputs();
    let id = partition_id(1, 0);
    test.storage.replicas[&id].directory.fail_replica(id, "bad checksum");
    assert_eq!(reported_directories(test), [(0, DirectoryId::LOST)]);
}

#[test]
fn a_store_rebuilds_a_failed_replica_when_it_has_left_the_elr_and_its_epoch_has_ended() {
    let mut test = with_failed_follower();
    change_partition(&mut test, None, &[2], &[1], DirectoryId::LOST);
    assert_eq!(reported_directories(&mut test), [(0, DirectoryId::INCOMPLETE)]);

    // A controller of Kafka begins no epoch, so a fetch of the old log may still count.
    change_partition(&mut test, None, &[2], &[], broker_directory(1));
    assert_eq!(reported_directories(&mut test), [(0, DirectoryId::LOST)]);
    change_partition(&mut test, None, &[2], &[], DirectoryId::LOST);
    assert_eq!(reported_directories(&mut test), []);
    assert_eq!(test.storage.removals, []);

    let calls = change_partition(&mut test, Some(2), &[2], &[], DirectoryId::LOST);
    assert!(calls[0] == "remove t-0" && calls[1].starts_with("follow t-0"), "{calls:?}");
    assert_eq!(test.storage.removals, [(partition_id(1, 0), RemovalReason::Unknown)]);
    assert_eq!(reported_directories(&mut test), [(0, broker_directory(1))]);
    assert!(test.replicas.directories().all(ReplicaDirectory::is_intact));
}

#[test]
fn a_store_keeps_a_failed_replica_that_may_be_the_best_copy_or_may_be_elected() {
    let mut test = with_failed_follower();
    change_partition(&mut test, Some(-1), &[], &[2], DirectoryId::LOST);
    assert_eq!(reported_directories(&mut test), []);

    change_partition(&mut test, Some(2), &[2], &[1], DirectoryId::LOST);
    assert_eq!(test.storage.removals, []);
}

#[test]
fn a_store_rebuilds_a_replica_only_three_times() {
    let mut test = with_failed_follower();
    for expected in [1, 2, 3, 3] {
        if !test.storage.removals.is_empty() {
            fail_follower(&mut test);
        }
        change_partition(&mut test, Some(2), &[2], &[], DirectoryId::LOST);
        assert_eq!(test.storage.removals.len(), expected);
    }
}

#[test]
fn a_store_commits_with_one_replica_only_if_the_topic_says_so() {
    let mut test = TestReplicas::with_config(&[1], |config| config.hosts_store = true);
    test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2], &[1]).add_partition(1, 1, &[1], &[1]);
    test.publish();
    let [of_two, of_one] = [0, 1].map(|index| test.isr_of(partition_id(1, index)));
    assert_eq!(of_two.check_append(true), Err(ErrorCode::NotEnoughReplicas));
    assert_eq!(of_one.check_append(true), Ok(()));

    test.log.set_topic_config("t", "min.insync.replicas", "1");
    test.publish();
    assert_eq!(of_two.check_append(true), Ok(()));
}
