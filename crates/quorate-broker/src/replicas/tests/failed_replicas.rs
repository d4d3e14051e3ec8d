//! Replicas that fail while their directory works.

use quorate_types::ErrorCode;

use super::directories::{
    add_partition, failure_reasons, reported_directories, with_two_directories,
};
use super::*;
use crate::testing::partition_id;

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
