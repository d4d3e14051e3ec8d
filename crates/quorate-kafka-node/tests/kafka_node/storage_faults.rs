//! Faults of the storage that fail no write. `health_property.rs` combines them at random.

use std::time::Duration;

use quorate_node::metrics::{Readiness, StorageFault};
use quorate_types::NodeId;

use crate::fixtures::*;
use crate::health::{quorum_health, warnings};
use crate::health_property::{Fault, SEGMENT, can_commit};

const DETECTION_TIME: Duration = Duration::from_secs(7);

fn readiness(cluster: &TestCluster, node: NodeId) -> Readiness {
    cluster.metrics(node).node.quorum.readiness
}

#[test]
fn a_hanging_disk_is_logged_once_and_so_is_its_return() {
    let (mut cluster, voter) = TestCluster::running(1, 1);
    cluster.run_for(DETECTION_TIME);
    for node in [broker(1), voter] {
        cluster.set_disk_hung(node, true);
        cluster.run_for(DETECTION_TIME);
        assert_eq!(readiness(&cluster, node), Readiness::Storage(StorageFault::Hanging));

        cluster.run_for(DETECTION_TIME);
        cluster.set_disk_hung(node, false);
        cluster.run_for(DETECTION_TIME);
        assert_eq!(readiness(&cluster, node), Readiness::Ready);

        let logged = warnings(&cluster, node, "the storage of this node");
        assert!(logged[0].contains("hangs") && logged[0].contains(METADATA_LOG_DIR), "{logged:?}");
        assert!(
            logged[logged.len() - 1].contains("works again") && logged.len() <= 3,
            "{logged:?}"
        );
    }
}

#[test]
fn nothing_is_acknowledged_that_a_restart_would_not_find() {
    for fault in [Fault::Moved(SEGMENT), Fault::ReplacedByCopy(SEGMENT)] {
        let (mut cluster, voter) = TestCluster::running(1, 0);
        fault.begin(&mut cluster, voter);
        cluster.run_for(Duration::from_millis(1_100));
        assert!(!can_commit(&mut cluster));
        assert_eq!(warnings(&cluster, voter, SEGMENT).len(), 1);

        fault.end(&mut cluster, voter);
        assert!(can_commit(&mut cluster));
        cluster.start(voter);
        cluster.wait_until_ready();
    }
}

#[test]
fn a_node_that_has_lost_another_file_works_and_is_not_ready() {
    for name in ["meta.properties", ".lock", "__cluster_metadata-0/quorum-state"] {
        let (mut cluster, voter) = TestCluster::running(1, 0);
        cluster.start(voter);
        cluster.wait_until_ready();

        Fault::Moved(name).begin(&mut cluster, voter);
        cluster.run_for(DETECTION_TIME);
        assert_eq!(readiness(&cluster, voter), Readiness::Storage(StorageFault::Damaged), "{name}");
        assert_eq!(warnings(&cluster, voter, name).len(), 1);
        assert!(can_commit(&mut cluster));
    }
}

#[test]
fn a_leader_that_cannot_write_resigns() {
    for fault in [Fault::HangingDisk, Fault::Moved(SEGMENT)] {
        let (mut cluster, leader) = TestCluster::running(3, 0);
        fault.begin(&mut cluster, leader);
        cluster.run_for(DETECTION_TIME * 2);
        assert_ne!(cluster.active_controller(), Some(leader));
        assert!(can_commit(&mut cluster));
    }
}

#[test]
fn hanging_disks_are_not_blamed_on_the_network_and_no_recovery_is_advised() {
    for hanging in [&[1, 2][..], &[1, 3], &[2, 3], &[1, 2, 3]] {
        let (mut cluster, _) = TestCluster::running(3, 1);
        cluster.run_for(DETECTION_TIME);
        hanging.iter().for_each(|id| cluster.set_disk_hung(controller(*id), true));
        cluster.run_for(Duration::from_secs(60));

        for id in cluster.ids() {
            for text in ["recover", "nothing responds"] {
                assert_eq!(warnings(&cluster, id, text), [""; 0], "{hanging:?} at {id}");
            }
            let voters = cluster.metrics(id).node.quorum.voters;
            let is_hanging = hanging.contains(&id.0);
            assert!(is_hanging || voters.iter().all(|it| !it.is_unreachable), "{voters:?}");
        }
    }
}

#[test]
fn a_slow_disk_that_completes_its_writes_does_not_hang() {
    let (mut cluster, voter) = TestCluster::running(1, 0);
    for _ in 0..10 {
        cluster.set_disk_hung(voter, true);
        cluster.run_for(Duration::from_millis(3_900));
        cluster.set_disk_hung(voter, false);
        cluster.run_for(Duration::from_micros(1));
    }
    assert_eq!(warnings(&cluster, voter, "the storage of this node"), [""; 0]);
}

#[test]
fn snapshots_that_keep_failing_are_a_fault_until_a_retry_succeeds() {
    let mut cluster = TestCluster::formatted(1, 0);
    let voter = controller(1);
    cluster.config(voter).snapshot_config.max_bytes_between_snapshots = 1;
    cluster.config(voter).snapshot_config.expansion_factor = 0;
    cluster.config(voter).controller.max_idle_interval = None;
    cluster.start(voter);
    cluster.wait_until_ready();
    cluster.run_for(DETECTION_TIME);

    // There is space for the change, but not for its snapshot. Only retries follow, because the log
    // does not grow.
    cluster.disk(voter).set_space_left(Some(300));
    assert!(can_commit(&mut cluster));
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(warnings(&cluster, voter, "a snapshot could not be written").len(), 1);
    assert_eq!(readiness(&cluster, voter), Readiness::Ready);

    cluster.run_for(DETECTION_TIME);
    assert_eq!(readiness(&cluster, voter), Readiness::Storage(StorageFault::Damaged));
    assert!(quorum_health(&mut cluster, &[voter])[0].to_string().contains(".checkpoint.part"));

    cluster.disk(voter).set_space_left(None);
    cluster.run_for(DETECTION_TIME * 2);
    assert_eq!(readiness(&cluster, voter), Readiness::Ready);
}

#[test]
fn the_checks_of_an_idle_node_change_no_file() {
    let mut cluster = TestCluster::formatted(1, 0);
    let voter = controller(1);
    cluster.config(voter).controller.max_idle_interval = None;
    cluster.start(voter);
    cluster.wait_until_ready();
    cluster.run_for(DETECTION_TIME);

    let files = cluster.disk(voter).files();
    let syncs = cluster.disk(voter).sync_count();
    cluster.run_for(Duration::from_secs(60));
    assert_eq!(cluster.disk(voter).files(), files);
    assert!(cluster.disk(voter).sync_count() - syncs <= 2 * 60);
}
