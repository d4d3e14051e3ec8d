//! What an operator sees of a disk that works, but slowly.

use std::time::Duration;

use quorate_kafka_node::health::ProblemKind;
use quorate_kafka_node::metrics::prometheus_text;
use quorate_types::NodeId;

use crate::fixtures::*;
use crate::health::{quorum_health, warnings};
use crate::health_property::{Fault, SEGMENT};

const SECOND: Duration = Duration::from_secs(1);

/// Lets the disks of these nodes complete one round each second. Calls `check` after each second.
fn run_with_slow_disks(
    cluster: &mut TestCluster,
    nodes: &[NodeId],
    seconds: u32,
    check: impl Fn(&TestCluster),
) {
    for _ in 0..seconds {
        nodes.iter().for_each(|id| cluster.set_disk_hung(*id, true));
        cluster.run_for(SECOND);
        check(cluster);
        nodes.iter().for_each(|id| cluster.set_disk_hung(*id, false));
        cluster.run_for(Duration::from_micros(10));
    }
}

#[test]
fn a_slow_disk_is_named_and_logged_once_and_its_node_stays_ready() {
    let (mut cluster, node) = TestCluster::running(1, 0);
    run_with_slow_disks(&mut cluster, &[node], 30, |cluster| {
        assert!(cluster.metrics(node).node.quorum.readiness.is_ready());
    });

    let problems = quorum_health(&mut cluster, &[node]);
    let expected = format!(
        "The disk of controller {node} is slow: writing and syncing in {METADATA_LOG_DIR} takes 1.0 s."
    );
    assert_eq!(Vec::from_iter(problems.iter().map(ToString::to_string)), [expected]);
    let metrics = cluster.metrics(node);
    assert!(prometheus_text(&metrics).contains("\nquorate_storage_slow 1\n"));
    assert!(metrics.node.storage.sync_duration.sum() > SECOND * 10);

    cluster.run_for(SECOND * 13);
    assert_eq!(quorum_health(&mut cluster, &[node]), []);
    let logged = warnings(&cluster, node, "the disk of this node");
    assert!(logged.len() == 2 && logged[1].contains("no longer slow"), "{logged:?}");
}

#[test]
fn every_slow_controller_is_named_and_no_recovery_is_suggested() {
    let (mut cluster, _) = TestCluster::running(3, 0);
    let ids = [1, 2, 3].map(controller);
    run_with_slow_disks(&mut cluster, &ids, 30, |_| {});

    let problems = quorum_health(&mut cluster, &ids);
    let slow = problems.iter().filter(|it| it.kind == ProblemKind::SlowDisk);
    assert_eq!(Vec::from_iter(slow.filter_map(|it| it.node)), ids);
    for id in ids {
        assert_eq!(warnings(&cluster, id, "quorate recover"), [""; 0]);
    }
}

#[test]
fn neither_one_stall_nor_a_missing_segment_is_a_slow_disk() {
    let (mut cluster, node) = TestCluster::running(1, 0);
    cluster.set_disk_hung(node, true);
    cluster.run_for(SECOND * 4);
    cluster.set_disk_hung(node, false);
    cluster.run_for(SECOND);
    assert_eq!(quorum_health(&mut cluster, &[node]), []);

    Fault::Moved(SEGMENT).begin(&mut cluster, node);
    cluster.run_for(SECOND * 20);
    Fault::Moved(SEGMENT).end(&mut cluster, node);
    cluster.run_for(SECOND * 2);
    assert_eq!(warnings(&cluster, node, "the disk of this node"), [""; 0]);
}
