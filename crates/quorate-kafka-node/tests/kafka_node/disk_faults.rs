//! Disks that fail, fill up or hang: nothing is acknowledged that is not on a majority of disks,
//! the node reports why it stops, and the others continue.

use std::time::Duration;

use quorate_sim::kafka::test_cluster::CLIENT_ID;
use quorate_storage::vfs::Crash;
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

/// The other two of three controllers.
fn others(active: NodeId) -> [NodeId; 2] {
    match active.0 {
        1 => [controller(2), controller(3)],
        2 => [controller(1), controller(3)],
        _ => [controller(1), controller(2)],
    }
}

/// Creates a topic on the active controller and returns the response, if there is one.
fn create_topic(cluster: &mut TestCluster, active: NodeId, topic: &str) -> Option<ErrorCode> {
    cluster
        .call(active, &create_topics_request(&[topic]))
        .map(|response| first_topic_error(&response))
}

/// Asserts that a controller with a failed disk has stopped with a reason, and that the other two
/// continue.
fn assert_stopped(cluster: &mut TestCluster, broken: NodeId, reason: &str) {
    let fault = cluster.failure(broken).expect("it has failed").to_string();
    assert!(fault.contains("/data/__cluster_metadata-0/"), "{fault}");
    assert!(fault.contains(reason), "{fault}");
    assert!(!cluster.is_running(broken));
    let active = cluster.wait_until_ready();
    assert_ne!(active, broken);
    assert_eq!(create_topic(cluster, active, "afterwards"), Some(ErrorCode::None));
}

#[test]
fn nothing_is_acknowledged_before_a_majority_has_synced_it() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let [first, second] = others(active);
    cluster.set_disk_hung(first, true);
    cluster.set_disk_hung(second, true);
    let (conn, _) = cluster.start_request(active, &create_topics_request(&["orders"]));
    // Less than the time after which a leader without followers resigns.
    cluster.run_for(Duration::from_millis(900));
    assert_eq!(cluster.received_count(conn), 0, "only the leader has synced the record");
    assert!(!cluster.has_topic(active, "orders"));
    cluster.set_disk_hung(second, false);
    assert!(
        cluster.run_until(Duration::from_millis(100), |cluster| cluster.received_count(conn) > 0)
    );
    assert!(cluster.has_topic(active, "orders"));
}

#[test]
fn acknowledged_records_survive_a_power_failure_of_all_nodes() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let conn = cluster.connect(active);
    for number in 0..20 {
        cluster.send_request(conn, 7, &create_topics_request(&[&format!("topic-{number}")]));
    }
    // The power fails after the tenth response.
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.received_count(conn) >= 10));
    let acknowledged = cluster.received_count(conn);
    for id in (1..=3).map(controller) {
        cluster.kill(id);
        cluster.disk(id).crash(Crash::LoseUnsynced);
    }
    for id in (1..=3).map(controller) {
        cluster.start(id);
    }
    let active = cluster.wait_until_ready();
    for number in 0..acknowledged {
        assert!(cluster.has_topic(active, &format!("topic-{number}")), "{number}");
    }
}

#[test]
fn changes_are_published_before_they_are_acknowledged() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let conn = cluster.connect(active);
    cluster.run_for(FRAME_DELAY * 2);
    cluster.start_recording();
    cluster.send_request(conn, 7, &create_topics_request(&["orders"]));
    cluster.receive(conn).unwrap();

    let recording = cluster.recording().iter();
    let done: Vec<&NodeActivity> =
        recording.filter(|(id, _)| *id == active).map(|(_, it)| it).collect();
    let has_topic = |activity: &&NodeActivity| match activity {
        NodeActivity::Published(published) => published.image.topics().by_name("orders").is_some(),
        _ => false,
    };
    let is_response =
        |activity: &&NodeActivity| matches!(activity, NodeActivity::Response { to: CLIENT_ID, .. });
    let published = done.iter().position(has_topic).unwrap();
    let acknowledged = done.iter().position(is_response).unwrap();
    assert!(published < acknowledged, "{done:?}");
}

#[test]
fn an_active_controller_stops_with_the_reason_when_a_sync_fails() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    cluster.disk(active).fail_syncs(0, u64::MAX);
    assert_eq!(create_topic(&mut cluster, active, "orders"), None);
    assert_stopped(&mut cluster, active, "sync");
}

#[test]
fn an_active_controller_stops_with_the_reason_when_its_disk_is_full() {
    for space in [0, 1, 60] {
        let (mut cluster, active) = TestCluster::running(3, 1);
        cluster.disk(active).set_space_left(Some(space));
        assert_eq!(create_topic(&mut cluster, active, "orders"), None);
        assert_stopped(&mut cluster, active, "space");
    }
}

#[test]
fn a_single_controller_with_a_full_disk_acknowledges_nothing_and_restarts_with_space() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    assert_eq!(create_topic(&mut cluster, active, "before"), Some(ErrorCode::None));
    cluster.disk(active).set_space_left(Some(30));
    assert_eq!(create_topic(&mut cluster, active, "lost"), None);
    assert!(cluster.failure(active).unwrap().to_string().contains("space"));
    cluster.disk(active).set_space_left(None);
    cluster.start(active);
    cluster.wait_until_ready();
    assert!(cluster.has_topic(active, "before"));
    assert!(!cluster.has_topic(active, "lost"));
    assert_eq!(create_topic(&mut cluster, active, "after"), Some(ErrorCode::None));
}

#[test]
fn a_follower_with_a_failed_disk_stops_and_the_others_continue() {
    for full in [false, true] {
        let (mut cluster, active) = TestCluster::running(3, 1);
        let [follower, _] = others(active);
        let disk = cluster.disk(follower);
        if full {
            disk.set_space_left(Some(10));
        } else {
            disk.fail_syncs(0, u64::MAX);
        }
        assert_eq!(create_topic(&mut cluster, active, "orders"), Some(ErrorCode::None));
        cluster.run_for(Duration::from_millis(100));
        assert_eq!(cluster.active_controller(), Some(active), "the leader stays");
        assert_stopped(&mut cluster, follower, if full { "space" } else { "sync" });
    }
}

#[test]
fn a_restarted_controller_with_a_repaired_disk_catches_up() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    cluster.disk(active).set_space_left(Some(40));
    create_topic(&mut cluster, active, "orders");
    let next = cluster.wait_until_ready();
    assert_eq!(create_topic(&mut cluster, next, "afterwards"), Some(ErrorCode::None));
    cluster.disk(active).set_space_left(None);
    cluster.start(active);
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.has_topic(active, "afterwards")));
}

#[test]
fn a_leader_with_a_hanging_disk_resigns_and_acknowledges_nothing() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    cluster.set_disk_hung(active, true);
    let (conn, _) = cluster.start_request(active, &create_topics_request(&["orders"]));
    // 1.5 times the fetch timeout of two seconds, and one disk round.
    let resigned =
        cluster.run_until(Duration::from_millis(3100), |cluster| !cluster.is_leader(active));
    assert!(resigned);
    if let Some(frame) = cluster.receive(conn) {
        let response = decode(create_topics_request(&[]).key(), 7, 1, &frame);
        assert_ne!(first_topic_error(&response), ErrorCode::None);
    }
    let has_new_leader = cluster
        .run_until(TIMEOUT, |cluster| cluster.active_controller().is_some_and(|id| id != active));
    assert!(has_new_leader);
    let next = cluster.active_controller().unwrap();
    assert_eq!(create_topic(&mut cluster, next, "afterwards"), Some(ErrorCode::None));
    cluster.set_disk_hung(active, false);
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.has_topic(active, "afterwards")));
}

#[test]
fn an_unreadable_log_stops_the_node() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let [follower, _] = others(active);
    // After the restart it has to read the log again.
    cluster.kill(follower);
    cluster.start(follower);
    cluster.disk(follower).fail_reads_of(Some("00000000000000000000.log"));
    assert!(cluster.run_until(TIMEOUT, |cluster| !cluster.is_running(follower)));
    assert_stopped(&mut cluster, follower, "read");
}

#[test]
fn a_broker_stops_with_the_reason_when_its_disk_fails() {
    for full in [false, true] {
        let (mut cluster, active) = TestCluster::running(3, 2);
        let disk = cluster.disk(broker(1));
        if full {
            disk.set_space_left(Some(10));
        } else {
            disk.fail_syncs(0, u64::MAX);
        }
        assert_eq!(create_topic(&mut cluster, active, "orders"), Some(ErrorCode::None));
        assert!(cluster.run_until(TIMEOUT, |cluster| !cluster.is_running(broker(1))));
        let fault = cluster.failure(broker(1)).unwrap().to_string();
        assert!(fault.contains("/data/__cluster_metadata-0/"), "{fault}");
        // The broker is fenced when its session expires.
        let fenced = cluster.run_until(Duration::from_secs(15), |cluster| {
            let image = cluster.active_controller().and_then(|id| cluster.image(id));
            image.is_some_and(|image| image.broker(broker(1)).is_some_and(|broker| broker.fenced))
        });
        assert!(fenced);
        assert_eq!(cluster.active_controller(), Some(active));
    }
}
