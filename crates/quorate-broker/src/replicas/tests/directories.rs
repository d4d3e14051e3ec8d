//! Several directories, and their failure.

use quorate_types::ErrorCode;

use super::*;
use crate::testing::partition_id;

/// Adds a partition whose only replica the metadata has in that directory.
pub(super) fn add_partition(test: &mut TestReplicas, index: i32, directory: DirectoryId) {
    test.log.add_partition_with(1, index, &[1], &[1], |partition| {
        partition.directories = vec![directory.0];
    });
}

/// Broker 1 with directories 1 and 9, and a topic without partitions.
pub(super) fn with_two_directories() -> TestReplicas {
    let mut test = TestReplicas::with_directories(&[1, 9]);
    test.log.add_topic(1, "t");
    test
}

pub(super) fn reported_directories(test: &mut TestReplicas) -> Vec<(i32, DirectoryId)> {
    let reported = |output| match output {
        ReplicasOutput::ReportDirectory(partition, directory) => Some((partition.index, directory)),
        _ => None,
    };
    test.take_outputs().into_iter().filter_map(reported).collect()
}

pub(super) fn failure_reasons(test: &mut TestReplicas) -> Vec<String> {
    let reason = |output| match output {
        ReplicasOutput::DirectoryFailed { reason, .. } => Some(reason),
        _ => None,
    };
    test.take_outputs().into_iter().filter_map(reason).collect()
}

#[test]
fn new_replicas_are_spread_and_reported_once() {
    let mut test = with_two_directories();
    add_partition(&mut test, 0, broker_directory(1));
    add_partition(&mut test, 1, DirectoryId::UNASSIGNED);
    add_partition(&mut test, 2, DirectoryId::UNASSIGNED);
    test.publish();
    let expected = [(1, broker_directory(9)), (2, broker_directory(1))];
    assert_eq!(reported_directories(&mut test), expected);

    test.log.change_partition(1, 1, &[1], Some(1));
    test.publish();
    assert_eq!(reported_directories(&mut test), []);
}

#[test]
fn a_replica_stays_where_it_is_found_and_the_metadata_decides_between_two_copies() {
    let mut test = with_two_directories();
    add_partition(&mut test, 0, broker_directory(1));
    add_partition(&mut test, 1, broker_directory(9));
    test.storage.on_disk = vec![
        (partition_id(1, 0), broker_directory(9)),
        (partition_id(1, 1), broker_directory(1)),
        (partition_id(1, 1), broker_directory(9)),
    ];
    test.publish();

    assert_eq!(reported_directories(&mut test), [(0, broker_directory(9))]);
    let mut replicas = test.storage.replicas.values();
    assert!(replicas.all(|replica| replica.directory.id() == broker_directory(9)));
}

#[test]
fn an_error_or_a_panic_in_a_removal_costs_only_its_directory() {
    for (panics, problem) in [(false, "bad sector"), (true, "panicked: a bug")] {
        let mut test = with_two_directories();
        add_partition(&mut test, 0, broker_directory(9));
        test.log.add_topic(2, "u").add_partition_with(2, 0, &[1], &[1], |partition| {
            partition.directories = vec![broker_directory(9).0];
        });
        test.publish();
        test.storage.broken = Some(broker_directory(9));
        test.storage.panics = panics;
        test.log.remove_topic(2);
        add_partition(&mut test, 1, broker_directory(1));

        assert_eq!(test.publish(), ["remove u-0", "lead t-1@0", "idle t-0@0"]);
        let reason = format!("the storage could not remove {}: {problem}", partition_id(2, 0));
        assert_eq!(failure_reasons(&mut test), [reason]);

        add_partition(&mut test, 2, broker_directory(9));
        assert_eq!(test.publish(), ["lead t-2@0"]);
        assert_eq!(reported_directories(&mut test), [(2, broker_directory(1))]);
    }
}

#[test]
fn a_failure_outside_a_job_ends_the_leaderships_in_the_directory() {
    let mut test = with_two_directories();
    add_partition(&mut test, 0, broker_directory(9));
    test.publish();
    let isr = test.isr_of(partition_id(1, 0));

    test.storage.replicas[&partition_id(1, 0)].directory.fail("no space");
    assert_eq!(test.replicas.deadline(), Some(MonoTime::ZERO));
    assert_eq!(failure_reasons(&mut test), ["no space"]);
    assert_eq!(isr.check_append(false), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(test.run_jobs(), ["idle t-0@0"]);
}

#[test]
fn a_replica_that_may_be_in_a_failed_directory_is_not_created_again() {
    let mut test = with_two_directories();
    test.storage.broken = Some(broker_directory(9));
    add_partition(&mut test, 0, broker_directory(9));
    add_partition(&mut test, 1, DirectoryId::UNASSIGNED);
    add_partition(&mut test, 2, broker_directory(1));

    assert_eq!(test.publish(), ["recover 3", "recover 3", "lead t-2@0"]);
    assert_eq!(reported_directories(&mut test), [(1, DirectoryId::LOST)]);
}

#[test]
fn a_replica_in_a_directory_that_is_offline_at_the_start_is_not_replaced() {
    let mut test = TestReplicas::with_config(&[1], |config| config.has_offline_directory = true);
    test.log.add_topic(1, "t");
    add_partition(&mut test, 0, broker_directory(9));
    add_partition(&mut test, 1, broker_directory(9));
    add_partition(&mut test, 2, DirectoryId::UNASSIGNED);
    add_partition(&mut test, 3, broker_directory(1));
    test.storage.on_disk = vec![(partition_id(1, 1), broker_directory(1))];
    assert_eq!(test.publish(), ["recover 4", "lead t-3@0"]);

    let partition = partition_id(1, 1);
    let used = broker_directory(9);
    let ignored = ReplicasOutput::CopyIgnored { partition, path: "/d1".into(), used };
    assert!(test.take_outputs().contains(&ignored));
}

#[test]
fn the_replicas_of_a_directory_that_was_replaced_are_created_again() {
    let mut test = TestReplicas::with_directories(&[1]);
    test.log.add_topic(1, "t");
    add_partition(&mut test, 0, broker_directory(9));
    assert_eq!(test.publish(), ["recover 1", "lead t-0@0"]);
}

#[test]
fn a_directory_that_fails_before_or_during_a_job_receives_no_further_work() {
    let mut test = with_two_directories();
    test.publish();
    add_partition(&mut test, 0, broker_directory(1));
    test.apply_metadata();
    let job = test.replicas.poll_job().expect("a job");
    add_partition(&mut test, 1, broker_directory(1));
    test.apply_metadata();

    test.replicas.directories().next().unwrap().fail("no space");
    test.finish_job(job);
    assert_eq!(test.run_jobs(), ["idle t-0@0"]);

    test.log.set_topic_config("t", "retention.ms", "5");
    (2..5).for_each(|index| add_partition(&mut test, index, DirectoryId::UNASSIGNED));
    assert_eq!(test.publish(), ["lead t-2@0", "lead t-3@0", "lead t-4@0"]);
}

#[test]
fn a_copy_in_a_working_directory_is_used_although_another_directory_is_offline() {
    for (found, ignored_count) in [(&[9][..], 0), (&[1, 9], 1)] {
        let mut test =
            TestReplicas::with_config(&[1, 9], |config| config.has_offline_directory = true);
        let id = partition_id(1, 0);
        test.log.add_topic(1, "t");
        add_partition(&mut test, 0, broker_directory(1));
        test.storage.on_disk = found.iter().map(|n| (id, broker_directory(*n))).collect();
        test.publish();

        assert_eq!(test.storage.replicas[&id].directory.id(), broker_directory(found[0]));
        let mut outputs = test.take_outputs();
        outputs.retain(|output| matches!(output, ReplicasOutput::CopyIgnored { .. }));
        assert_eq!(outputs.len(), ignored_count);
    }
}

#[test]
fn directories_are_reported_as_soon_as_the_metadata_version_has_them() {
    let mut test = with_two_directories();
    test.log.add_partition_with(1, 0, &[1, 2], &[1, 2], |partition| {
        partition.directories = vec![DirectoryId::MIGRATING.0; 2];
    });
    for (version, expected) in [(14, vec![]), (29, vec![(0, broker_directory(1))])] {
        test.log.set_feature_level("metadata.version", version);
        test.publish();
        assert_eq!(reported_directories(&mut test), expected);
    }
}
