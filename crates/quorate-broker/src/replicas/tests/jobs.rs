//! The jobs that the metadata causes.

use quorate_types::ErrorCode;

use quorate_metadata::ConfigKind;
use quorate_metadata::balancing::REGISTERED_ADDRESS_CONFIG;
use quorate_protocol::records::{ConfigRecord, MetadataRecord};

use super::*;
use crate::testing::partition_id;

/// The ends of the images that were reported as applied.
fn applied_ends(test: &mut TestReplicas) -> Vec<Offset> {
    let end = |output| match output {
        ReplicasOutput::Applied { end, .. } => Some(end),
        _ => None,
    };
    let mut ends: Vec<_> = test.take_outputs().into_iter().filter_map(end).collect();
    ends.dedup();
    ends
}

#[test]
fn replicas_are_removed_first_then_led_then_followed() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "old").add_partition(1, 0, &[1, 2], &[1, 2]);
    assert_eq!(test.publish(), ["lead old-0@0"]);

    test.log.remove_topic(1);
    test.log.add_topic(2, "old").add_partition(2, 0, &[2, 1], &[2, 1]);
    test.log.add_topic(3, "new").add_partition(3, 0, &[1], &[1]);
    test.log.add_topic(4, "elsewhere").add_partition(4, 0, &[2, 3], &[2, 3]);
    assert_eq!(test.publish(), ["remove old-0", "lead new-0@0", "follow old-0@0"]);
    assert_eq!(test.replicas.role_counts(), (1, 1));
}

#[test]
fn a_role_waits_for_at_most_eight_opens_and_the_reported_offset_for_all() {
    let mut test = TestReplicas::new();
    test.log.add_topic(9, "older").add_partition(9, 0, &[2, 1], &[2, 1]);
    test.publish();
    test.take_outputs();

    test.log.add_topic(1, "new");
    for index in 0..2000 {
        test.log.add_partition(1, index, &[1, 2], &[1, 2]);
    }
    test.apply_metadata();
    let running = test.replicas.poll_job().expect("a job");
    test.log.change_partition(9, 0, &[1], Some(1));
    test.apply_metadata();
    test.finish_job(running);
    assert_eq!(applied_ends(&mut test), []);

    let calls = test.run_jobs();
    assert_eq!((calls.len(), &*calls[8]), (2001, "lead older-0@1"));
    assert_eq!(applied_ends(&mut test), [test.log.end]);
}

#[test]
fn all_removals_precede_a_new_log_and_the_end_of_the_storage() {
    for is_stopped in [false, true] {
        let mut test = TestReplicas::new();
        test.log.add_topic(2, "t");
        for index in 0..20 {
            test.log.add_partition(2, index, &[1], &[1]);
        }
        test.publish();

        test.log.remove_topic(2).add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
        test.apply_metadata();
        if is_stopped {
            test.replicas.close();
        }
        let calls = test.run_jobs();
        assert!(calls[..20].iter().all(|call| call.starts_with("remove")), "{calls:?}");
        assert_eq!(calls[20..], [if is_stopped { "close" } else { "lead t-0@0" }]);
    }
}

#[test]
fn a_topic_that_was_created_and_deleted_between_two_jobs_is_ignored() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "brief").add_partition(1, 0, &[1], &[1]);
    test.apply_metadata();
    test.log.remove_topic(1);
    assert!(test.publish().is_empty());
}

#[test]
fn a_replica_is_assigned_again_only_if_its_role_or_epoch_changes() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[2, 1, 3], &[2, 1, 3]);
    assert_eq!(test.publish(), ["follow t-0@0"]);
    let leader = FollowedLeader {
        id: NodeId(2),
        address: Some("localhost:9002".to_owned()),
        follower: LOCAL_BROKER,
        follower_epoch: BrokerEpoch(test.log.broker_epoch(1)),
        is_in_isr: true,
    };
    assert_eq!(test.storage.replicas[&partition_id(1, 0)].role, ReplicaRole::Follower(leader));

    test.log.change_partition(1, 0, &[2, 1], None);
    assert!(test.publish().is_empty(), "another replica has left the ISR");
    test.log.change_partition(1, 0, &[2, 1], Some(2));
    assert_eq!(test.publish(), ["follow t-0@1"], "the same leader, elected again");
    test.log.change_partition(1, 0, &[1], Some(1));
    assert_eq!(test.publish(), ["lead t-0@2"]);
    test.log.change_partition(1, 0, &[1], Some(-1));
    assert_eq!(test.publish(), ["idle t-0@3"], "no leader");
    assert!(test.publish().is_empty(), "nothing new");
}

#[test]
fn a_new_address_of_a_leader_reaches_only_its_followers() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t");
    test.log.add_partition(1, 0, &[2, 1], &[2, 1]).add_partition(1, 1, &[3, 1], &[3, 1]);
    test.publish();

    test.log.push_record(MetadataRecord::Config(ConfigRecord {
        resource_type: ConfigKind::BROKER.0,
        resource_name: "2".to_owned(),
        name: REGISTERED_ADDRESS_CONFIG.to_owned(),
        value: Some("moved:1".to_owned()),
        ..Default::default()
    }));
    assert_eq!(test.publish(), ["follow t-0@0"]);

    let role = &test.storage.replicas[&partition_id(1, 0)].role;
    let ReplicaRole::Follower(leader) = role else { panic!("{role:?}") };
    assert_eq!(leader.address.as_deref(), Some("moved:1"));
}

#[test]
fn a_changed_configuration_reaches_the_storage_and_keeps_the_isr() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    test.log.add_topic(2, "u").add_partition(2, 0, &[1], &[1]);
    test.publish();
    let isr = test.isr_of(partition_id(1, 0));

    test.log.set_topic_config("t", "retention.ms", "5");
    assert_eq!(test.publish(), ["lead t-0@0"]);
    assert_eq!(test.storage.replicas[&partition_id(1, 0)].configs.get("retention.ms"), Some("5"));
    assert_eq!(test.isr_of(partition_id(1, 0)), isr);
}

#[test]
fn in_a_controlled_shutdown_a_follower_outside_the_isr_stops_fetching() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2], &[1, 2]);
    test.publish();

    assert!(test.replicas.on_shutdown_started(MonoTime::ZERO, MonoTime::ZERO));
    test.log.change_partition(1, 0, &[2], Some(2));
    assert_eq!(test.publish(), ["idle t-0@1"]);

    test.log.add_partition(1, 1, &[2, 1], &[2, 1]);
    assert_eq!(test.publish(), ["follow t-1@0"], "commits wait for a member of the ISR");
}

#[test]
fn nothing_is_recovered_or_led_with_the_metadata_of_an_earlier_process() {
    let mut test = TestReplicas::with_directories(&[1]);
    test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2], &[1, 2]);
    test.replicas.on_registered(BrokerEpoch(test.log.end.0 + 1));
    assert!(test.publish().is_empty());

    test.log.change_partition(1, 0, &[2], Some(2)).add_broker(1);
    assert_eq!(test.publish(), ["recover 1", "follow t-0@1"]);
}

#[test]
fn a_process_whose_id_another_one_has_taken_has_no_roles() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    test.publish();

    test.log.add_broker(1).unfence_broker(1).change_partition(1, 0, &[1], Some(1));
    assert_eq!(test.publish(), ["idle t-0@1"]);
}

#[test]
fn a_replica_that_is_removed_during_the_recovery_is_removed_after_it() {
    let mut test = TestReplicas::with_directories(&[1]);
    test.storage.on_disk = vec![(partition_id(1, 0), broker_directory(1))];
    test.log.add_topic(1, "t").add_partition(1, 0, &[2, 1], &[2]);
    test.apply_metadata();
    let recover = test.replicas.poll_job().expect("a job");

    test.log.remove_topic(1);
    test.apply_metadata();
    test.finish_job(recover);
    assert_eq!(test.run_jobs(), ["recover 1", "remove ?-0"]);
}

#[test]
fn an_offset_is_applied_only_when_its_jobs_are_done() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2], &[1, 2]);
    let first_end = test.log.end;
    test.apply_metadata();
    let first = test.replicas.poll_job().expect("a job");

    test.log.change_partition(1, 0, &[1, 2], Some(2));
    test.apply_metadata();
    test.log.change_partition(1, 0, &[1, 2], Some(2));
    test.apply_metadata();
    assert!(test.replicas.poll_job().is_none(), "one job at a time");
    assert_eq!(applied_ends(&mut test), []);

    test.finish_job(first);
    assert_eq!(applied_ends(&mut test), [first_end]);
    assert_eq!(test.run_jobs(), ["lead t-0@0", "follow t-0@2"], "the changes are merged");
    assert_eq!(applied_ends(&mut test), [test.log.end]);
}

#[test]
fn a_leadership_ends_before_a_slow_storage_learns_of_it() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2], &[1, 2]);
    test.publish();
    let isr = test.isr_of(partition_id(1, 0));
    isr.on_append(Offset(1));

    test.log.change_partition(1, 0, &[2], Some(2));
    test.apply_metadata();
    assert_eq!(isr.check_append(false), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(isr.is_committed(Offset(1)), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn close_waits_for_the_running_job() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    test.apply_metadata();
    let job = test.replicas.poll_job().expect("a job");

    test.replicas.close();
    assert!(test.replicas.poll_job().is_none());
    test.finish_job(job);
    assert!(!test.replicas.is_closed());
    assert_eq!(test.run_jobs(), ["lead t-0@0", "close"]);
    assert!(test.replicas.is_closed());

    let isr = test.isr_of(partition_id(1, 0));
    assert_eq!(isr.check_append(false), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn a_crash_is_not_repaired_by_a_process_that_stops_before_it_assigns_its_replicas() {
    let mut test = TestReplicas::with_directories(&[1]);
    test.log.add_topic(1, "orders").add_partition(1, 0, &[2, 1], &[2]);
    test.apply_metadata();
    let recover = test.replicas.poll_job().unwrap();
    test.finish_job(recover);

    test.replicas.close();
    test.run_jobs();
    assert!(test.replicas.is_closed() && !test.replicas.is_repaired());
}

#[test]
fn a_deletion_or_a_lost_registration_ends_a_leadership_at_once() {
    for is_deleted in [true, false] {
        let mut test = TestReplicas::new();
        let id = partition_id(1, 0);
        test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
        test.publish();

        let _ = if is_deleted { test.log.remove_topic(1) } else { test.log.add_broker(1) };
        test.apply_metadata();
        assert_eq!(test.isr_of(id).check_append(false), Err(ErrorCode::NotLeaderOrFollower));
        assert!(test.take_outputs().contains(&ReplicasOutput::WithdrawIsr(id)));
    }
}

#[test]
fn a_stop_during_the_recovery_assigns_nothing_and_reports_no_offset() {
    let mut test = TestReplicas::with_directories(&[1]);
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    test.apply_metadata();
    let recover = test.replicas.poll_job().expect("a job");

    test.replicas.close();
    test.finish_job(recover);
    assert_eq!(test.run_jobs(), ["recover 1", "close"]);
    assert_eq!(test.take_outputs(), [ReplicasOutput::RecoveryStarted]);
}

#[test]
fn an_image_without_work_is_not_applied_before_the_running_job() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]);
    test.apply_metadata();
    let _running = test.replicas.poll_job();

    test.log.add_broker(4);
    test.apply_metadata();
    assert_eq!(applied_ends(&mut test), []);
}

#[test]
fn a_new_registration_restores_the_roles_without_a_second_recovery() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[1]).add_broker(1);
    assert!(test.replicas.is_repaired());
    assert_eq!(test.publish(), ["idle t-0@0"]);

    test.replicas.on_registered(BrokerEpoch(test.log.broker_epoch(1)));
    assert_eq!(test.run_jobs(), ["lead t-0@0"]);
}
