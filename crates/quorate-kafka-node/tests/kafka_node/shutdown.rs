//! Shutdown of nodes: they transfer their leaderships, and they stop also if other nodes or the
//! disk fail.

use std::time::Duration;

use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

fn create_topic(cluster: &mut TestCluster, topic: &str) -> ErrorCode {
    let active = cluster.active_controller().unwrap();
    first_topic_error(&cluster.call(active, &create_topics_request(&[topic])).unwrap())
}

#[test]
fn an_active_controller_transfers_its_leadership_before_it_stops() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let took = cluster.measure_shutdown(active);
    assert!(took < Duration::from_millis(500), "{took:?}");
    let has_new_leader = cluster
        .run_until(Duration::from_millis(500), |cluster| cluster.active_controller().is_some());
    assert!(has_new_leader, "the election waits for a timeout");
    assert_eq!(create_topic(&mut cluster, "orders"), ErrorCode::None);
}

#[test]
fn a_standby_stops_at_once() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let took = cluster.measure_shutdown(standby);
    assert!(took < Duration::from_millis(50), "{took:?}");
    assert_eq!(cluster.active_controller(), Some(active));
    assert_eq!(create_topic(&mut cluster, "orders"), ErrorCode::None);
}

#[test]
fn a_single_controller_stops() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    let took = cluster.measure_shutdown(active);
    assert!(took < Duration::from_secs(1), "{took:?}");
    cluster.start(active);
    cluster.wait_until_ready();
}

#[test]
fn an_active_controller_without_followers_stops() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let others: Vec<NodeId> = (1..=3).map(controller).filter(|id| *id != active).collect();
    others.into_iter().for_each(|id| cluster.kill(id));
    let took = cluster.measure_shutdown(active);
    assert!(took < Duration::from_millis(1500), "{took:?}");
}

#[test]
fn a_controller_with_a_hanging_disk_stops() {
    for is_leader in [true, false] {
        let (mut cluster, active) = TestCluster::running(3, 1);
        let is_target = |id: &NodeId| (*id == active) == is_leader;
        let hung = (1..=3).map(controller).find(is_target).unwrap();
        cluster.set_disk_hung(hung, true);
        cluster.start_request(active, &create_topics_request(&["orders"]));
        let took = cluster.measure_shutdown(hung);
        assert!(took < Duration::from_millis(1500), "{took:?}");
    }
}

#[test]
fn requests_before_a_leader_transfer_get_one_response_or_a_closed_connection() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let (conn, correlation) = cluster.start_request(active, &create_topics_request(&["orders"]));
    cluster.stop(active);
    let acknowledged = cluster.receive(conn).map(|frame| {
        let response = decode(create_topics_request(&[]).key(), 7, correlation, &frame);
        first_topic_error(&response)
    });
    let next = cluster.wait_until_ready();
    let has_topic = cluster.has_topic(next, "orders");
    assert!(acknowledged != Some(ErrorCode::None) || has_topic, "an acknowledged topic is lost");
    assert_eq!(cluster.received_count(conn), 0, "no second response");
}

#[test]
fn a_broker_moves_its_leaderships_before_it_stops() {
    let (mut cluster, active) = TestCluster::running(3, 2);
    // A broker learns with its next heartbeat that it is unfenced.
    cluster.run_for(Duration::from_millis(50));
    let topics: Vec<String> = (0..6).map(|number| format!("topic-{number}")).collect();
    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
    let mut request = create_topics_request(&topics);
    if let quorate_protocol::messages::Request::CreateTopics(request) = &mut request {
        request.topics.iter_mut().for_each(|topic| topic.replication_factor = 2);
    }
    assert_eq!(first_topic_error(&cluster.call(active, &request).unwrap()), ErrorCode::None);
    let led = |cluster: &TestCluster| {
        cluster.image(active).unwrap().topics().leaders_on(broker(1)).count()
    };
    assert!(led(&cluster) > 0);
    let took = cluster.measure_shutdown(broker(1));
    assert!(took < Duration::from_secs(3), "{took:?}");
    assert_eq!(led(&cluster), 0);
    let image = cluster.image(active).unwrap();
    assert_eq!(image.topics().leaderless_count(), 0);
    assert!(image.broker(broker(1)).unwrap().fenced);
}

#[test]
fn a_broker_without_controllers_stops_after_a_timeout() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    cluster.kill(active);
    let took = cluster.measure_shutdown(broker(1));
    // Five seconds for the controlled shutdown, the rest for Raft.
    assert!(took < Duration::from_secs(7), "{took:?}");
}
