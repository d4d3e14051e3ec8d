//! A leader confirms a read at once, and only with a majority.

use std::time::Duration;

use quorate_protocol::extensions::{ConfirmedRead, Extension};
use quorate_protocol::messages::{FetchRequest, Response};
use quorate_types::{NodeId, OffsetAndEpoch};

use crate::fixtures::*;

/// Asks for the end of the log, as a client does that wants the latest metadata.
fn is_confirmed(cluster: &mut TestCluster, leader: NodeId) -> bool {
    let epoch = cluster.raft(leader).unwrap().epoch();
    let mut request =
        FetchRequest::anonymous(CLUSTER, epoch, OffsetAndEpoch::new(1 << 60, epoch.0));
    ConfirmedRead::default().add_to(&mut request.unknown_tags);

    match cluster.call(leader, &request.into()) {
        Some(Response::Fetch(response)) => ConfirmedRead::find_in(&response.unknown_tags).is_some(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_idle_leader_responds_without_waiting_for_a_timer() {
    for controllers in [1, 3] {
        let (mut cluster, leader) = TestCluster::running(controllers, 0);
        for _ in 0..10 {
            cluster.run_for(Duration::from_millis(170));
            let sent_at = cluster.now();
            assert!(is_confirmed(&mut cluster, leader));
            assert!(
                cluster.now().since(sent_at) < 12 * FRAME_DELAY,
                "{:?}",
                cluster.now().since(sent_at)
            );
        }
    }
}

#[test]
fn a_leader_without_a_majority_confirms_nothing() {
    let (mut cluster, leader) = TestCluster::running(3, 0);
    for other in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.cut_off(other);
    }
    assert!(!is_confirmed(&mut cluster, leader));
}
