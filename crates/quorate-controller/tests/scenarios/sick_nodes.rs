//! What the controller does about a store's dead and sick nodes.

use std::time::Duration;

use quorate_metadata::__private::store_nodes::{self, LOGS_FEATURE, STATES_FEATURE};
use quorate_metadata::__private::watermarks::{self, LogTrust};
use quorate_protocol::extensions::{
    BrokerLabels, ClockError, DiskReport, Extension, HandOver, LogReport, LogReports, StoreReport,
};
use quorate_protocol::records::Feature;
use quorate_types::ErrorCode;

use crate::cluster::TestController;

const DAY_MS: i64 = 86_400_000;

/// The nodes 1 to 3 of a store, and the topic `t` with a minimum ISR of 2.
pub fn store() -> TestController {
    let mut cluster = TestController::new();
    for id in 1..=3 {
        let mut request = cluster.registration_request(id);
        request.features.push(Feature::new(watermarks::FEATURE, watermarks::LEVELS));
        cluster.send_registration(&request);
        cluster.unfence_broker(id);
    }
    cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    cluster.set_topic_config("t", "min.insync.replicas", "2");
    cluster
}

fn register(cluster: &mut TestController, id: i32, kind: &str, labels: &str) -> ErrorCode {
    let mut request = cluster.registration_request(id);
    request.features.push(Feature::new(watermarks::FEATURE, watermarks::LEVELS));
    request.features.push(Feature::new(kind, store_nodes::LEVELS));
    let labels = Some(format!("quorate.store.peers=node-{id}:7000,{labels}"));
    BrokerLabels { labels, ..Default::default() }.add_to(&mut request.unknown_tags);
    cluster.send_registration(&request).error_code
}

/// The same as [`store`], whose nodes are of 0.3. Each node has sent a report.
fn current_store(mut cluster: TestController) -> TestController {
    for id in 1..=3 {
        assert_eq!(register(&mut cluster, id, STATES_FEATURE, "zone=a"), ErrorCode::None);
        cluster.unfence_broker(id);
    }
    cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    cluster.set_topic_config("t", "min.insync.replicas", "2");
    run(&mut cluster, &[1, 2, 3], 1500);
    cluster
}

/// Lets the time pass, while these nodes send healthy reports.
fn run(cluster: &mut TestController, nodes: &[i32], ms: u64) {
    for _ in 0..ms / 500 {
        cluster.advance_time(500);
        nodes.iter().for_each(|id| _ = report(cluster, *id, &StoreReport::default()));
    }
}

fn missing(node: i32) -> StoreReport {
    StoreReport { unreachable: vec![node], ..Default::default() }
}

fn report(cluster: &mut TestController, id: i32, report: &impl Extension) -> Option<ClockError> {
    let mut request = cluster.heartbeat_request(id);
    report.add_to(&mut request.unknown_tags);
    ClockError::find_in(&cluster.send_heartbeat(request).unknown_tags)
}

fn offer(cluster: &mut TestController, id: i32, leader_epoch: i32, to: &[i32]) -> String {
    let topic_id = cluster.image().topics().by_name("t").unwrap().id().0;
    let successors = to.to_vec();
    let offer = HandOver { topic_id, index: 0, leader_epoch, successors, ..Default::default() };
    report(cluster, id, &StoreReport { hand_overs: vec![offer], ..Default::default() });
    cluster.partition_state("t")
}

#[test]
fn a_silent_node_is_fenced_after_two_seconds_and_keeps_its_session() {
    let mut cluster = current_store(TestController::new());
    run(&mut cluster, &[2, 3], 1500);
    cluster.advance_time(490);
    assert_eq!(cluster.partition_state("t"), "1 [1,2,3]");
    cluster.advance_time(20);
    assert_eq!(cluster.partition_state("t"), "2 [2,3]");

    let error = register(&mut cluster, 1, STATES_FEATURE, "zone=a");
    assert_eq!(error, ErrorCode::DuplicateBrokerRegistration);
    run(&mut cluster, &[1, 2, 3], 500);
    assert!(!cluster.is_fenced(1));
}

#[test]
fn a_new_controller_fences_a_node_that_it_has_never_heard() {
    let mut cluster = current_store(TestController::new());
    cluster.node.fail_over();
    run(&mut cluster, &[2, 3], 2500);
    assert_eq!(cluster.partition_state("t"), "2 [2,3]");
}

#[test]
fn only_the_session_fences_if_half_are_silent_or_the_timeout_is_off_or_the_node_is_of_0_3() {
    let without_timeout = TestController::with_config(|it| it.store_silence_timeout = None);
    for (mut cluster, on_time) in [
        (current_store(TestController::new()), &[3][..]),
        (current_store(without_timeout), &[2, 3]),
        (store(), &[2, 3]),
    ] {
        run(&mut cluster, on_time, 8500);
        assert_eq!(cluster.partition_state("t"), "1 [1,2,3]");
        run(&mut cluster, on_time, 1000);
        assert!(cluster.is_fenced(1));
    }
}

#[test]
fn a_stall_of_the_controller_is_no_silence_of_a_node() {
    let mut cluster = current_store(TestController::new());
    cluster.node.stall(Duration::from_secs(3));
    [2, 3].into_iter().for_each(|id| _ = report(&mut cluster, id, &StoreReport::default()));
    run(&mut cluster, &[2, 3], 1000);
    assert!(!cluster.is_fenced(1));
}

#[test]
fn a_sick_node_loses_its_leadership_and_regains_none_until_its_disk_is_quick_again() {
    let mut cluster = current_store(TestController::new());
    let slow = StoreReport { disk_delay_ms: 4000, ..Default::default() };
    for _ in 0..1000 {
        report(&mut cluster, 1, &slow);
        cluster.elect_leaders(0, Some(("t", 0)));
        assert_eq!(cluster.partition_state("t"), "2 [1,2,3]");
        run(&mut cluster, &[2, 3], 500);
    }

    run(&mut cluster, &[1, 2, 3], 500);
    cluster.elect_leaders(0, Some(("t", 0)));
    assert_eq!(cluster.partition_state("t"), "1 [1,2,3]");
}

#[test]
fn the_last_node_to_notice_the_end_of_a_common_fault_is_not_sick() {
    let mut cluster = current_store(TestController::new());
    let slow = StoreReport { disk_delay_ms: 6000, ..Default::default() };
    [2, 3].into_iter().for_each(|id| _ = report(&mut cluster, id, &slow));
    for _ in 0..4 {
        report(&mut cluster, 1, &slow);
        run(&mut cluster, &[2, 3], 500);
    }
    assert_eq!(cluster.partition_state("t"), "1 [1,2,3]");
}

#[test]
fn a_node_that_applies_no_metadata_loses_its_leadership_and_delays_no_stop() {
    let mut cluster = current_store(TestController::new());
    let mut stale = cluster.heartbeat_request(1);
    StoreReport::default().add_to(&mut stale.unknown_tags);
    cluster.create_assigned_topic("later", &[&[2, 3]]);
    for _ in 0..64 {
        run(&mut cluster, &[2, 3], 500);
        cluster.send_heartbeat(stale.clone());
    }
    assert_eq!(cluster.partition_state("t"), "2 [1,2,3]");

    cluster.shut_down_broker(2);
    run(&mut cluster, &[3], 500);
    assert!(cluster.shut_down_broker(2));
}

#[test]
fn one_broken_link_moves_only_the_partitions_that_it_stops() {
    let mut cluster = current_store(TestController::new());
    cluster.create_assigned_topic("pair", &[&[1, 2]]);
    report(&mut cluster, 2, &missing(1));
    run(&mut cluster, &[1], 500);
    assert_eq!(["t", "pair"].map(|it| cluster.partition_state(it)), ["1 [1,2,3]", "2 [1,2]"]);

    // A link that is broken in both directions lets no leadership circle.
    report(&mut cluster, 1, &missing(2));
    report(&mut cluster, 2, &missing(1));
    assert_eq!(cluster.partition_state("pair"), "2 [1,2]");
}

#[test]
fn an_unreachable_leader_below_its_minimum_leaves_the_election_to_a_witness() {
    let mut cluster = current_store(TestController::new());
    [2, 3].into_iter().for_each(|id| cluster.fence_broker(id));

    // Node 2 is no witness, so nothing could prove an election yet.
    report(&mut cluster, 2, &missing(1));
    run(&mut cluster, &[1], 500);
    assert_eq!(cluster.partition_state("t"), "1 [1] elr [3]");

    report(&mut cluster, 3, &missing(1));
    run(&mut cluster, &[1], 500);
    let partition = cluster.partition("t", 0);
    assert_eq!(partition.leader, None);

    let log = LogReport {
        topic_id: cluster.image().topics().by_name("t").unwrap().id().0,
        leader_epoch: partition.leader_epoch.0,
        epochs: Some(Vec::new()),
        is_durable: true,
        trust: LogTrust::Crashed as i8,
        ..Default::default()
    };
    for id in 1..=3 {
        let mut request = cluster.heartbeat_request(id);
        LogReports { reports: vec![log.clone()], ..Default::default() }
            .add_to(&mut request.unknown_tags);
        if id == 1 { StoreReport::default() } else { missing(1) }.add_to(&mut request.unknown_tags);
        cluster.send_heartbeat(request);
    }
    assert_eq!(cluster.partition_state("t"), "2 [2] elr [1,3]");
}

#[test]
fn only_the_present_leader_hands_over_and_only_to_a_successor_that_it_names() {
    let mut cluster = store();
    assert_eq!(offer(&mut cluster, 1, 1, &[3, 2]), "1 [1,2,3]");
    assert_eq!(offer(&mut cluster, 1, 0, &[3, 2]), "3 [1,2,3]");
    assert_eq!(offer(&mut cluster, 1, 1, &[2]), "3 [1,2,3]");
    assert_eq!(offer(&mut cluster, 3, 1, &[4]), "3 [1,2,3]");

    // A node of 0.3 names none.
    assert_eq!(offer(&mut cluster, 3, 1, &[]), "1 [1,2,3]");
}

#[test]
fn no_leadership_is_handed_to_a_node_that_hangs_or_is_full() {
    let mut cluster = store();
    report(&mut cluster, 2, &DiskReport { is_hung: true, ..Default::default() });
    let out_of_space = vec![crate::cluster::broker_directory(3)];
    report(&mut cluster, 3, &DiskReport { out_of_space, ..Default::default() });
    assert_eq!(offer(&mut cluster, 1, 0, &[2, 3]), "1 [1,2,3]");
}

#[test]
fn a_new_node_of_the_other_kind_needs_a_label_of_its_own() {
    let mut cluster = current_store(TestController::new());
    cluster.advance_time(10_000);
    for (id, labels, expected) in [
        (3, "zone=a", ErrorCode::InvalidRegistration),
        (4, "zone=a", ErrorCode::InvalidRegistration),
        (4, "zone=a,kind=logs", ErrorCode::None),
        // The node has run as this kind.
        (4, "zone=a", ErrorCode::None),
    ] {
        assert_eq!(register(&mut cluster, id, LOGS_FEATURE, labels), expected, "{id}: {labels}");
    }
}

#[test]
fn a_clock_is_judged_by_most_nodes_once_all_have_reported_and_not_by_the_controller() {
    let mut cluster = store();
    let mut error_of = |id, clock_ms| {
        let error =
            report(&mut cluster, id, &StoreReport { clock_ms, ..Default::default() }).unwrap();
        (!error.is_preliminary).then_some(error.ahead_ms).ok_or(error.uncertainty_ms)
    };
    assert_eq!(error_of(1, DAY_MS), Err(i64::MAX));
    assert!(error_of(2, 5 * DAY_MS).unwrap_err() > DAY_MS / 2);
    assert_eq!(error_of(3, DAY_MS), Ok(0));
    assert_eq!(error_of(2, 5 * DAY_MS), Ok(4 * DAY_MS));
    assert_eq!(error_of(2, DAY_MS - 120_000), Ok(-120_000));
    assert_eq!(error_of(1, DAY_MS), Ok(0));
}

#[test]
fn a_controller_that_shares_a_slow_clock_with_one_of_two_nodes_confirms_no_time() {
    let mut cluster = store();
    cluster.fence_broker(3);
    let mut error_of =
        |id, clock_ms| report(&mut cluster, id, &StoreReport { clock_ms, ..Default::default() });

    // Beside a single node, a clock that is behind is compared with the controller's.
    let of_controller = -DAY_MS - error_of(1, -DAY_MS).unwrap().ahead_ms + 1;
    error_of(1, of_controller);
    let of_later = error_of(2, of_controller + DAY_MS).unwrap();
    let of_earlier = error_of(1, of_controller).unwrap();
    assert_eq!((of_later.ahead_ms, of_later.uncertainty_ms), (0, DAY_MS));
    assert_eq!((of_earlier.ahead_ms, of_earlier.uncertainty_ms), (-DAY_MS, DAY_MS));
}
