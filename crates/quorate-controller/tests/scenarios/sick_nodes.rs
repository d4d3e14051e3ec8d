//! What the controller does with the reports of a store's sick nodes.

use quorate_metadata::__private::watermarks;
use quorate_protocol::extensions::{ClockError, DiskReport, Extension, HandOver, StoreReport};
use quorate_protocol::records::Feature;

use crate::cluster::TestController;

const DAY_MS: i64 = 86_400_000;

/// The nodes 1 to 3 of a store, and the topic `t` with a minimum ISR of 2.
fn store() -> TestController {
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

/// Returns the error of the node's clock.
fn report(cluster: &mut TestController, id: i32, report: &impl Extension) -> Option<i64> {
    let mut request = cluster.heartbeat_request(id);
    report.add_to(&mut request.unknown_tags);
    Some(ClockError::find_in(&cluster.send_heartbeat(request).unknown_tags)?.ahead_ms)
}

fn offer(cluster: &mut TestController, id: i32, leader_epoch: i32) -> String {
    let topic_id = cluster.image().topics().by_name("t").unwrap().id().0;
    let hand_overs = vec![HandOver { topic_id, index: 0, leader_epoch, ..Default::default() }];
    report(cluster, id, &StoreReport { hand_overs, is_unanswered: true, ..Default::default() });
    cluster.partition_state("t")
}

#[test]
fn only_the_present_leader_hands_over_and_rather_to_a_node_that_is_not_sick() {
    let mut cluster = store();
    assert_eq!(offer(&mut cluster, 1, 1), "1 [1,2,3]");
    assert_eq!(offer(&mut cluster, 1, 0), "2 [1,2,3]");
    assert_eq!(offer(&mut cluster, 1, 1), "2 [1,2,3]");
    assert_eq!(offer(&mut cluster, 2, 1), "3 [1,2,3]");
    assert_eq!(offer(&mut cluster, 3, 2), "1 [1,2,3]");
}

#[test]
fn no_leadership_is_handed_to_a_node_that_hangs_or_is_full() {
    let mut cluster = store();
    report(&mut cluster, 2, &DiskReport { is_hung: true, ..Default::default() });
    let out_of_space = vec![crate::cluster::broker_directory(3)];
    report(&mut cluster, 3, &DiskReport { out_of_space, ..Default::default() });
    assert_eq!(offer(&mut cluster, 1, 0), "1 [1,2,3]");
}

#[test]
fn a_leader_below_its_minimum_swaps_places_with_a_member_of_the_elr_that_has_not_crashed() {
    let mut cluster = store();
    [2, 3].into_iter().for_each(|id| cluster.fence_broker(id));
    let epoch = cluster.partition("t", 0).leader_epoch.0;
    assert_eq!(offer(&mut cluster, 1, epoch), "1 [1] elr [3]");

    let intact = StoreReport { is_intact: true, ..Default::default() };
    report(&mut cluster, 2, &intact);
    report(&mut cluster, 3, &StoreReport::default());
    assert_eq!(offer(&mut cluster, 1, epoch), "1 [1] elr [3]");

    report(&mut cluster, 3, &intact);
    assert_eq!(offer(&mut cluster, 1, epoch), "3 [3] elr [1]");
}

#[test]
fn a_clock_is_judged_by_most_nodes_once_all_have_reported_and_not_by_the_controller() {
    let mut cluster = store();
    let mut error_of =
        |id, clock_ms| report(&mut cluster, id, &StoreReport { clock_ms, ..Default::default() });
    assert_eq!([error_of(1, DAY_MS), error_of(2, 5 * DAY_MS)], [None, None]);
    assert_eq!(error_of(3, DAY_MS), Some(0));
    assert_eq!(error_of(2, 5 * DAY_MS), Some(4 * DAY_MS));
    assert_eq!(error_of(2, DAY_MS - 120_000), Some(-120_000));
    assert_eq!(error_of(1, DAY_MS), Some(0));
}
