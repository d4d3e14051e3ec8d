//! What the controller does with the reports of a store's sick nodes.

use quorate_metadata::__private::watermarks;
use quorate_protocol::extensions::{ClockError, DiskReport, Extension, HandOver, StoreReport};
use quorate_protocol::records::Feature;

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

fn report(cluster: &mut TestController, id: i32, report: &impl Extension) -> Option<ClockError> {
    let mut request = cluster.heartbeat_request(id);
    report.add_to(&mut request.unknown_tags);
    ClockError::find_in(&cluster.send_heartbeat(request).unknown_tags)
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
