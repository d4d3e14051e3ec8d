//! Controllers that stop responding, but close no connection.

use std::time::Duration;

use quorate_controller::ControllerConfig;
use quorate_protocol::messages::{
    ApiKey, DescribeClusterRequest, ListPartitionReassignmentsRequest, Response,
};
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

const MILLISECOND: Duration = Duration::from_millis(1);

/// Silences the active controller and as many others as the quorum tolerates, again and again.
fn assert_failovers_fence_nobody(controller_count: i32, session_timeout: Duration, rounds: u32) {
    let mut cluster = TestCluster::formatted(controller_count, 4);
    cluster.set_controller_config(config_with_session(session_timeout));
    cluster.start_all();
    let controllers: Vec<NodeId> = (1..=controller_count).map(controller).collect();
    let has_fenced = |cluster: &TestCluster| {
        let images = controllers.iter().filter_map(|id| cluster.image(*id));
        images.flat_map(|image| image.brokers()).any(|broker| broker.fenced)
    };

    for round in 0..rounds {
        // Each round begins at another point between two heartbeats and two fetches.
        cluster.wait_until_ready();
        cluster.run_for(MILLISECOND * (4000 + 137 * round));
        let active = cluster.wait_until_ready();

        let others = controllers.iter().copied().filter(|id| *id != active);
        for id in [active].into_iter().chain(others).take(controllers.len() / 2) {
            if round % 3 == 2 {
                cluster.lose_power(id);
            } else {
                cluster.cut_off(id);
            }
        }
        let is_fenced = cluster.run_until(MILLISECOND * 7000 + session_timeout, has_fenced);
        assert!(!is_fenced, "round {round} with a session of {session_timeout:?}");
        assert_ne!(cluster.active_controller(), Some(active));

        cluster.heal_network();
        cluster.start_all();
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_silent_active_controller_costs_no_broker_its_session() {
    assert_failovers_fence_nobody(3, Duration::from_secs(3), 24);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_session_may_be_shorter_than_the_timeouts_of_raft() {
    assert_failovers_fence_nobody(3, Duration::from_secs(1), 9);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_two_silent_controllers_of_five_cost_no_broker_its_session() {
    assert_failovers_fence_nobody(5, Duration::from_secs(3), 9);
}

#[test]
fn a_broker_without_controllers_tries_them_less_and_less_often() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let survivor = (1..=3).map(controller).find(|id| *id != active).unwrap();
    for id in (1..=3).map(controller).filter(|id| *id != survivor) {
        cluster.kill(id);
    }
    cluster.run_for(Duration::from_secs(10));

    cluster.start_recording();
    cluster.run_for(Duration::from_secs(10));
    let count = cluster.recording().iter().filter(|(id, _)| *id == broker(1)).count();
    assert!((10..150).contains(&count), "{count} requests in 10 s");
}

/// Whether a controller names an active one: in DescribeCluster, in a refusal, and in its metrics.
fn names_active_controller(cluster: &mut TestCluster, id: NodeId) -> [bool; 3] {
    let endpoint_type = DescribeClusterRequest::CONTROLLERS;
    let describe = DescribeClusterRequest { endpoint_type, ..Default::default() };
    let Some(Response::DescribeCluster(described)) = cluster.call(id, &describe.into()) else {
        panic!("{id} does not describe the cluster");
    };

    let list = ListPartitionReassignmentsRequest { topics: None, ..Default::default() };
    let Some(Response::ListPartitionReassignments(listed)) = cluster.call(id, &list.into()) else {
        panic!("{id} does not respond");
    };
    let names_nobody = listed.error_message.is_some_and(|it| it.starts_with("No controller"));

    [
        described.error_code == ErrorCode::None,
        !names_nobody,
        cluster.metrics(id).node.quorum.leader.is_some(),
    ]
}

#[test]
fn a_controller_without_a_majority_names_no_active_controller() {
    for has_led in [true, false] {
        let (mut cluster, active) = TestCluster::running(3, 0);
        cluster.run_for(Duration::from_secs(1));
        let survivor = (1..=3).map(controller).find(|id| (*id == active) == has_led).unwrap();
        assert_eq!(names_active_controller(&mut cluster, survivor), [true; 3]);

        for id in (1..=3).map(controller).filter(|id| *id != survivor) {
            cluster.cut_off(id);
        }
        // The check-quorum timeout.
        cluster.run_for(MILLISECOND * 3010);
        for step in 0..50 {
            let named = names_active_controller(&mut cluster, survivor);
            assert_eq!(named, [false; 3], "step {step}, has led: {has_led}");
            cluster.run_for(MILLISECOND * 200);
        }

        // Its files name the last leader too.
        cluster.start(survivor);
        assert_eq!(names_active_controller(&mut cluster, survivor), [false; 3]);
    }
}

#[test]
fn a_lost_heartbeat_is_sent_again_within_the_session() {
    let mut cluster = TestCluster::formatted(1, 1);
    cluster.set_controller_config(config_with_session(Duration::from_secs(2)));
    let active = cluster.start_until_ready();
    cluster.run_for(Duration::from_secs(1));

    cluster.drop_requests(Some(ApiKey::BrokerHeartbeat));
    cluster.run_for(MILLISECOND * 400);
    cluster.drop_requests(None);
    let is_fenced = |it: &TestCluster| it.image(active).unwrap().broker(broker(1)).unwrap().fenced;
    assert!(!cluster.run_until(Duration::from_secs(5), is_fenced));
}

fn config_with_session(timeout: Duration) -> ControllerConfig {
    let mut config = ControllerConfig::default();
    config.broker_session_timeout = timeout;
    config.broker_heartbeat_interval = timeout / 6;
    config
}
