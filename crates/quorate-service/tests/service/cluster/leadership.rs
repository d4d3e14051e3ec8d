//! A node tells in which epoch it leads, and that epoch fences the work of earlier leaders.

use quorate_service::prelude::*;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::notes::{Notes, Request, add, start_notes, start_three};
use crate::common::peers;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The index of the first node that leads, and its epoch.
async fn wait_for_leader(nodes: &[RunningService<Notes>]) -> (usize, Epoch) {
    let mut waiting = JoinSet::new();
    for (index, leadership) in nodes.iter().map(RunningService::leadership).enumerate() {
        waiting.spawn(async move { (index, leadership.acquired().await.unwrap()) });
    }
    timeout(TIMEOUT, waiting.join_next()).await.expect("a leader").unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stops_is_followed_by_one_with_a_larger_epoch_and_all_its_changes() {
    for is_clean in [true, false] {
        let directory = TempDir::new().unwrap();
        let mut nodes = start_three(&directory, &peers(1..=3)).await;
        nodes[0].submit(add("first")).await.unwrap();
        let (leader, old_epoch) = wait_for_leader(&nodes).await;
        let leader = nodes.remove(leader);
        assert!(nodes.iter().all(|it| it.leadership().epoch() != Some(old_epoch)));

        let leadership = leader.leadership();
        let waiter = leader.leadership();
        let waiter = tokio::spawn(async move { waiter.lost(old_epoch).await });
        if is_clean {
            leader.shutdown().await.unwrap();
        } else {
            drop(leader);
        }
        assert_eq!(leadership.epoch(), None);
        assert_eq!(leadership.acquired().await, None);
        timeout(TIMEOUT, waiter).await.unwrap().unwrap();

        let (next, epoch) = wait_for_leader(&nodes).await;
        assert!(epoch > old_epoch);
        assert_eq!(nodes[next].local_state().unwrap().state.notes, ["first"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_loses_its_epoch_and_its_late_work_is_fenced() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let mut nodes = start_three(&directory, &peers).await;
    nodes[0].submit(add("first")).await.unwrap();
    let (index, old_epoch) = wait_for_leader(&nodes).await;
    let leader = nodes.remove(index);
    let leadership = leader.leadership();

    drop(nodes);
    timeout(TIMEOUT, leadership.lost(old_epoch)).await.expect("the leader resigns");
    assert_eq!(leadership.epoch(), None);

    // Whichever node leads next, the old epoch is over, also for a caller that has missed the
    // change.
    let other_id = (index as i32 + 1) % 3 + 1;
    let nodes = [leader, start_notes(&directory, other_id, &peers).await];
    let (_, epoch) = wait_for_leader(&nodes).await;
    assert!(epoch > old_epoch);
    timeout(TIMEOUT, leadership.lost(old_epoch)).await.unwrap();

    let late = Request::AddAsLeader { epoch: old_epoch.0, note: "late".into() };
    assert_eq!(nodes[0].submit(late).await, Ok(None));
    // A slow machine may have further elections.
    let current = async {
        loop {
            let (_, epoch) = wait_for_leader(&nodes).await;
            let request = Request::AddAsLeader { epoch: epoch.0, note: "current".into() };
            if let Some(count) = nodes[0].submit(request).await.unwrap() {
                return count;
            }
        }
    };
    assert_eq!(timeout(TIMEOUT, current).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_leads_until_it_stops_and_in_a_later_epoch_after_a_restart() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=1);
    crate::common::bootstrap_alone(Notes::<true>, &peers, &directory.path().join("1")).await;
    let mut last_epoch = Epoch(0);
    for count in 0..3 {
        let node = start_notes(&directory, 1, &peers).await;
        let leadership = node.leadership();
        let epoch = leadership.acquired().await.unwrap();
        assert!(epoch > last_epoch);
        last_epoch = epoch;
        assert_eq!(node.local_state().unwrap().state.notes.len(), count);

        tokio::select! {
            biased;
            () = leadership.lost(epoch) => panic!("it still leads"),
            response = node.submit(add("note")) => assert_eq!(response, Ok(Some(count + 1))),
        }
        assert_eq!(leadership.epoch(), Some(epoch));
    }
}
