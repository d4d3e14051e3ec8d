//! Leader elections when brokers are fenced and unfenced, with and without eligible leader
//! replicas.

use std::time::Duration;

use quorate_engine::EngineConfig;
use quorate_types::ErrorCode;
use quorate_types::ErrorCode::None as NoError;

use crate::alter_partition::set_isr;
use crate::cluster::TestController;

/// Fences the brokers in turn, and returns the state of partition 0 of `t` after each.
fn fence_brokers_in_turn(cluster: &mut TestController, order: &[i32]) -> Vec<String> {
    let step = |id: &i32| {
        cluster.fence_broker(*id);
        cluster.partition_state("t")
    };
    order.iter().map(step).collect()
}

#[test]
fn replicas_that_leave_an_isr_below_the_minimum_join_the_elr() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    assert_eq!(
        fence_brokers_in_turn(&mut cluster, &[3, 2, 1]),
        ["1 [1,2]", "1 [1] elr [2]", "- [] elr [1,2] last [1]"]
    );
    cluster.unfence_broker(3);
    assert_eq!(cluster.partition_state("t"), "- [] elr [1,2] last [1]");
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "2 [2] elr [1]");
}

#[test]
fn the_minimum_is_capped_by_the_number_of_replicas() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "3")]);
    assert_eq!(
        fence_brokers_in_turn(&mut cluster, &[2, 1]),
        ["1 [1] elr [2]", "- [] elr [1,2] last [1]"]
    );
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "2 [2] elr [1]");
    cluster.unfence_broker(1);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2]), NoError);
    assert_eq!(cluster.partition_state("t"), "2 [1,2]");
}

#[test]
fn without_elr_the_last_member_stays_in_the_isr() {
    let mut cluster = TestController::without_elr(3);
    cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    assert_eq!(fence_brokers_in_turn(&mut cluster, &[3, 2, 1]), ["1 [1,2]", "1 [1]", "- [1]"]);
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "- [1]");
    cluster.unfence_broker(1);
    assert_eq!(cluster.partition_state("t"), "1 [1]");
}

#[test]
fn changing_the_minimum_clears_the_elr() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    fence_brokers_in_turn(&mut cluster, &[3, 2]);
    let names = cluster.record_names_written_by(|cluster| {
        cluster.set_topic_config("t", "min.insync.replicas", "1")
    });
    assert_eq!(names, ["ConfigRecord", "ClearElrRecord"]);
    assert_eq!(cluster.partition_state("t"), "1 [1]");
}

#[test]
fn the_last_known_leader_is_elected_if_isr_and_elr_are_empty() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    fence_brokers_in_turn(&mut cluster, &[2, 1]);
    cluster.advance_time(9100);
    // Both return as new processes, without reporting a clean shutdown.
    cluster.register_broker(1);
    assert_eq!(cluster.partition_state("t"), "- [] elr [2] last [1]");
    cluster.register_broker(2);
    assert_eq!(cluster.partition_state("t"), "- [] last [1]");
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "- [] last [1]");
    cluster.unfence_broker(1);
    assert_eq!(cluster.partition_state("t"), "1! [1]");
}

#[test]
fn a_broker_that_returns_with_a_new_directory_is_elected_when_it_reports_the_replica() {
    for (is_unclean, expected) in [("true", "2! [2]"), ("false", "- [] elr [1] last [1]")] {
        let mut cluster = TestController::with_brokers(2);
        let configs = [("unclean.leader.election.enable", is_unclean)];
        let topic = cluster.create_topic_with_configs("t", &[&[1, 2]], &configs);
        fence_brokers_in_turn(&mut cluster, &[2, 1]);
        cluster.advance_time(9100);

        let mut registration = cluster.registration_request(2);
        let directory = crate::cluster::fixed_uuid(0x77, 2);
        registration.log_dirs = vec![directory];
        cluster.send_registration(&registration);
        cluster.unfence_broker(2);
        assert_eq!(cluster.partition("t", 0).leader, None);

        crate::alter_partition::assign_directory(&mut cluster, 2, directory, topic, 0);
        assert_eq!(cluster.partition_state("t"), expected);
    }
}

#[test]
fn a_partition_without_a_leader_gets_its_election_with_its_reassignment() {
    for (is_unclean, expected) in [("true", Some(2)), ("false", None)] {
        let mut cluster = TestController::with_brokers(2);
        cluster.create_topic_with_configs(
            "t",
            &[&[1]],
            &[("unclean.leader.election.enable", is_unclean)],
        );
        cluster.fence_broker(1);

        crate::reassignment::reassign_partition(&mut cluster, "t", Some(&[2]));
        assert_eq!(cluster.partition("t", 0).leader.map(|leader| leader.0), expected);
    }
}

#[test]
fn a_clean_shutdown_keeps_a_broker_eligible() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    fence_brokers_in_turn(&mut cluster, &[2, 1]);
    cluster.advance_time(9100);
    let mut clean = cluster.registration_request(2);
    clean.previous_broker_epoch = cluster.broker_epoch(2);
    cluster.send_registration(&clean);
    assert_eq!(cluster.partition_state("t"), "- [] elr [1,2] last [1]");
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "2 [2] elr [1]");
    // An old request cannot report a clean shutdown.
    let mut old = cluster.registration_request(1);
    old.previous_broker_epoch = cluster.broker_epoch(1);
    cluster.with_request_version(2, |cluster| drop(cluster.send_registration(&old)));
    assert_eq!(cluster.partition_state("t"), "2 [2]");
}

#[test]
fn the_broker_epoch_is_the_first_offset_even_if_partition_changes_come_first() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    cluster.fence_broker(2);
    for _ in 0..3 {
        cluster.advance_time(4000);
        cluster.unfence_broker(1);
    }
    assert_eq!(cluster.partition_state("t"), "1 [1] elr [2]");
    let base = cluster.node.end();
    let names = cluster.record_names_written_by(|cluster| {
        cluster.register_broker(2);
    });
    assert_eq!(names, ["PartitionChangeRecord", "RegisterBrokerRecord"]);
    assert_eq!(cluster.broker_epoch(2), base.0);
    let registered = cluster.broker(2);
    assert_eq!(registered.registration_offset, base + 1);
    assert_eq!(cluster.partition_state("t"), "1 [1]");
}

#[test]
fn unclean_elections_start_at_the_next_check_after_they_are_enabled() {
    let mut cluster = TestController::without_elr(2);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "- [1]");
    cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
    assert_eq!(cluster.partition_state("t"), "- [1]");
    for _ in 0..75 {
        cluster.advance_time(4000);
        cluster.unfence_broker(2);
    }
    assert_eq!(cluster.partition_state("t"), "2! [2]");
}

#[test]
fn an_unclean_election_is_not_needed_if_there_is_a_leader() {
    let mut cluster = TestController::without_elr(2);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    let needed = |result: Vec<(String, i32, ErrorCode)>| result[0].2;
    assert_eq!(needed(cluster.elect_leaders(1, Some(("t", 0)))), ErrorCode::ElectionNotNeeded);
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    assert_eq!(
        needed(cluster.elect_leaders(1, Some(("t", 0)))),
        ErrorCode::EligibleLeadersNotAvailable
    );
    cluster.unfence_broker(2);
    assert_eq!(needed(cluster.elect_leaders(1, Some(("t", 0)))), NoError);
    assert_eq!(cluster.partition_state("t"), "2! [2]");
}

#[test]
fn a_preferred_election_moves_the_leader_only_within_the_isr() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    cluster.create_assigned_topic("u", &[&[2, 3]]);
    let preferred = |cluster: &mut TestController| cluster.elect_leaders(0, Some(("t", 0)))[0].2;
    assert_eq!(preferred(&mut cluster), ErrorCode::ElectionNotNeeded);
    cluster.fence_broker(1);
    assert_eq!(cluster.partition_state("t"), "2 [2,3]");
    assert_eq!(preferred(&mut cluster), ErrorCode::PreferredLeaderNotAvailable);
    cluster.unfence_broker(1);
    // The broker is back, but not in sync yet.
    assert_eq!(preferred(&mut cluster), ErrorCode::PreferredLeaderNotAvailable);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 3]), NoError);
    // All topics are listed, but only with partitions that needed an election.
    assert_eq!(cluster.elect_leaders(0, None), [("t".into(), 0, NoError)]);
    assert_eq!(cluster.partition_state("t"), "1 [1,2,3]");
    assert_eq!(cluster.elect_leaders(0, None), []);
}

#[test]
fn a_preferred_election_fails_if_all_replicas_are_fenced() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    fence_brokers_in_turn(&mut cluster, &[3, 2, 1]);
    assert_eq!(
        cluster.elect_leaders(0, Some(("t", 0)))[0].2,
        ErrorCode::PreferredLeaderNotAvailable
    );
}

#[test]
fn elections_for_unknown_partitions_are_rejected() {
    let mut cluster = TestController::with_brokers(1);
    cluster.create_assigned_topic("t", &[&[1]]);
    assert_eq!(cluster.elect_leaders(0, Some(("t", 1)))[0].2, ErrorCode::UnknownTopicOrPartition);
    assert_eq!(cluster.elect_leaders(0, Some(("u", 0)))[0].2, ErrorCode::UnknownTopicOrPartition);
    let response: quorate_protocol::messages::ElectLeadersResponse =
        cluster.send_request(quorate_protocol::messages::ElectLeadersRequest {
            election_type: 2,
            ..Default::default()
        });
    assert_eq!(response.error_code, ErrorCode::InvalidRequest);
}

#[test]
fn leaders_move_back_to_the_preferred_replicas_in_steps() {
    let mut limits = EngineConfig::default();
    limits.max_step_records = 2;
    let mut cluster = TestController::with_engine_limits(limits, |config| {
        config.leader_imbalance_check_interval = Some(Duration::from_secs(5));
    });
    cluster.start_brokers(2);
    for name in ["a", "b", "c"] {
        cluster.create_assigned_topic(name, &[&[1, 2]]);
    }
    cluster.fence_broker(1);
    cluster.unfence_broker(1);
    for name in ["a", "b", "c"] {
        assert_eq!(set_isr(&mut cluster, name, &[1, 2]), NoError);
        assert_eq!(cluster.partition_state(name), "2 [1,2]");
    }
    let end = cluster.node.end();
    cluster.advance_time(5000);
    let log = cluster.node.log();
    let steps = log.read(end, log.end()).into_iter();
    let steps: Vec<usize> = steps.map(|batch| batch.records.len()).collect();
    assert_eq!(steps, [2, 1]);
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.partition_state(name), "1 [1,2]");
    }
}

#[test]
fn a_no_op_is_written_every_half_second() {
    let mut cluster = TestController::with_config(|config| {
        config.max_idle_interval = Some(Duration::from_millis(500));
    });
    let names = cluster.record_names_written_by(|cluster| cluster.advance_time(2000));
    assert_eq!(names, ["NoOpRecord"; 4]);
}

#[test]
fn broker_0_is_elected_like_any_other_and_version_3_proves_a_clean_shutdown() {
    let mut cluster = TestController::new();
    let epoch = cluster.register_broker(0);
    cluster.unfence_broker(0);
    cluster.create_assigned_topic("t", &[&[0]]);
    cluster.fence_broker(0);

    let mut request = cluster.registration_request(0);
    request.previous_broker_epoch = epoch;
    cluster.with_request_version(3, |cluster| cluster.send_registration(&request));
    cluster.unfence_broker(0);
    assert_eq!(cluster.partition_state("t"), "0 [0]");
}

#[test]
fn a_small_first_partition_does_not_lower_the_minimum_isr_of_the_others() {
    let mut cluster = TestController::with_brokers(4);
    let replicas: [&[i32]; 2] = [&[4, 1, 2], &[1, 2, 3]];
    cluster.create_topic_with_configs("t", &replicas, &[("min.insync.replicas", "2")]);
    let shrunk = crate::reassignment::reassign_partition(&mut cluster, "t", Some(&[4]));
    assert_eq!(shrunk, ErrorCode::None);

    [3, 2, 1].into_iter().for_each(|broker| cluster.fence_broker(broker));
    assert_eq!(cluster.partition("t", 1).elr, crate::cluster::node_list(&[1, 2]));
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition("t", 1).leader.map(|leader| leader.0), Some(2));
}
