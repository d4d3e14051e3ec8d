//! The metrics of nodes during elections, creations and the loss of a broker.

use std::time::Duration;

use quorate_engine::Priority;
use quorate_kafka_node::metrics::{
    BrokerRegistrationState, CONTROLLER_METRICS, ControllerMetrics, KAFKA_METRICS, prometheus_text,
};
use quorate_node::metrics::{
    CERTIFICATE_METRICS, EventLoopMetrics, MetricDefinition, MetricKind, NODE_METRICS,
};
use quorate_protocol::messages::{ApiKey, Request};
use quorate_types::{ErrorCode, NodeId, Offset};

use crate::fixtures::*;

/// The names and the description of a metric.
struct MetricDescription {
    mbean: &'static str,
    name: &'static str,
    kind: MetricKind,
    help: &'static str,
}

fn all_metrics() -> Vec<MetricDescription> {
    fn documented<M>(metrics: &[MetricDefinition<M>]) -> impl Iterator<Item = MetricDescription> {
        metrics.iter().map(|metric| MetricDescription {
            mbean: metric.mbean,
            name: metric.name,
            kind: metric.kind,
            help: metric.help,
        })
    }
    documented(CONTROLLER_METRICS)
        .chain(documented(KAFKA_METRICS))
        .chain(documented(NODE_METRICS))
        .collect()
}

fn controller_metrics(cluster: &TestCluster, id: NodeId) -> ControllerMetrics {
    cluster.metrics(id).controller.expect("the node is no controller")
}

/// Creates a topic of two partitions with two replicas each.
fn create_replicated_topic(cluster: &mut TestCluster, active: NodeId, topic: &str) {
    let mut request = create_topics_request(&[topic]);
    if let Request::CreateTopics(request) = &mut request {
        request.topics[0].replication_factor = 2;
        request.topics[0].num_partitions = 2;
    }
    let response = cluster.call(active, &request).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
    cluster.run_for(Duration::from_secs(1));
}

#[test]
fn one_controller_is_active_and_all_report_the_same_topics() {
    let (mut cluster, active) = TestCluster::running(3, 2);
    create_replicated_topic(&mut cluster, active, "orders");
    for id in (1..=3).map(controller) {
        let controller = controller_metrics(&cluster, id);
        assert_eq!(controller.is_active, id == active, "node {id}");
        assert_eq!((controller.topic_count, controller.partition_count), (1, 2));
        assert_eq!(
            (controller.leaderless_partition_count, controller.preferred_replica_imbalance_count),
            (0, 0)
        );
        assert_eq!((controller.brokers.len(), controller.fenced_broker_count), (2, 0));
        let (last, at) = controller.last_applied.unwrap();
        let metrics = cluster.metrics(id);
        let lag_ms = metrics.node.timestamp.0 - at.0;
        assert!((0..2000).contains(&lag_ms), "{lag_ms} ms behind on node {id}");
        assert!(last + 1 >= metrics.node.quorum.high_watermark.unwrap());
    }
    let create = cluster.metrics(active).node.requests;
    let create = create.iter().find(|requests| requests.api == ApiKey::CreateTopics).unwrap();
    assert_eq!(create.count, 1);
    let took_ms = create.duration.sum().as_millis();
    assert!((1..100).contains(&took_ms), "at least the time of a sync: {took_ms} ms");
}

#[test]
fn the_quorum_metrics_show_the_leader_and_its_followers() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    // Wait until all nodes know that the first records are committed.
    cluster.run_for(Duration::from_secs(2));
    let leader = cluster.metrics(active).node.quorum;
    assert_eq!(leader.state, "leader");
    assert_eq!(leader.leader, Some(active));
    assert_eq!(leader.vote.map(|voted| voted.id), Some(active));
    assert_eq!((leader.voters.len(), leader.observer_count), (3, Some(1)));
    assert_eq!(leader.is_changing_voters, Some(false));
    assert!(leader.commit_latency.average_ms.is_some_and(|ms| ms > 0.0));
    assert!(leader.election_latency.max_ms.is_some_and(|ms| ms > 0.0));
    assert!(leader.commit_duration.sum() > Duration::ZERO);
    assert!(leader.appended_per_second > 0.0);
    assert_eq!(leader.fetched_per_second, 0.0);
    for id in (1..=3).map(controller).filter(|id| *id != active) {
        let follower = cluster.metrics(id).node.quorum;
        assert_eq!(follower.state, "follower");
        assert_eq!(follower.leader, Some(active));
        assert_eq!(follower.epoch, leader.epoch);
        assert_eq!((follower.observer_count, follower.is_changing_voters), (None, None));
        assert!(follower.fetched_per_second > 0.0);
        assert_eq!(follower.commit_latency.average_ms, None);
    }
    let broker = cluster.metrics(broker(1));
    assert_eq!(broker.node.quorum.state, "observer");
    assert_eq!(broker.controller, None);
    assert!(broker.metadata_version > 0);
}

#[test]
fn a_crashed_broker_counts_as_fenced_and_its_partitions_as_not_preferred() {
    let (mut cluster, active) = TestCluster::running(1, 2);
    create_replicated_topic(&mut cluster, active, "orders");
    let before = controller_metrics(&cluster, active);
    assert!(before.brokers.iter().all(|broker| broker.state == BrokerRegistrationState::Active));
    let since_heartbeat = before.brokers[0].since_heartbeat.unwrap();
    assert!(since_heartbeat < Duration::from_secs(3), "{since_heartbeat:?}");

    cluster.kill(broker(1));
    cluster.run_for(Duration::from_secs(15));
    let after = controller_metrics(&cluster, active);
    assert_eq!(after.fenced_broker_count, 1);
    assert_eq!(after.brokers[0].state, BrokerRegistrationState::Fenced);
    assert_eq!(after.brokers[0].since_heartbeat, Some(Duration::from_secs(9)));
    assert_eq!((after.leaderless_partition_count, after.preferred_replica_imbalance_count), (0, 1));

    cluster.kill(broker(2));
    cluster.run_for(Duration::from_secs(15));
    let after = controller_metrics(&cluster, active);
    assert_eq!((after.fenced_broker_count, after.leaderless_partition_count), (2, 2));
    assert_eq!(after.preferred_replica_imbalance_count, 2, "partitions without a leader count too");
    assert_eq!(after.counts.unclean_elections, 0);
    assert_eq!(after.counts.metadata_errors, 0);
}

#[test]
fn a_new_active_controller_counts_the_leaders_before_it() {
    let (mut cluster, active) = TestCluster::running(3, 0);
    let before = controller_metrics(&cluster, active).counts.new_active_controllers;
    assert_eq!(before, 1);
    cluster.set_disk_hung(active, true);
    cluster.run_for(Duration::from_secs(10));
    cluster.set_disk_hung(active, false);
    cluster.run_for(Duration::from_secs(3));
    let next = cluster.active_controller().unwrap();
    assert_ne!(next, active);
    assert!(controller_metrics(&cluster, next).is_active);
    let former = controller_metrics(&cluster, active);
    assert!(!former.is_active);
    assert!(former.counts.new_active_controllers > before, "the next leader counts too");
    assert_eq!(former.engine.expired(Priority::Heartbeat), 0);
    assert!(cluster.metrics(next).node.quorum.epoch > quorate_types::Epoch(1));
}

#[test]
fn commands_are_counted_when_they_start() {
    let (mut cluster, active) = TestCluster::running(1, 2);
    let before = controller_metrics(&cluster, active).engine;
    create_replicated_topic(&mut cluster, active, "orders");
    let after = controller_metrics(&cluster, active).engine;
    assert!(after.operations_started > before.operations_started);
    assert!(after.queue_time_count > before.queue_time_count);
    assert_eq!(after.total_expired(), 0);
}

#[test]
fn written_and_loaded_snapshots_are_counted() {
    let mut cluster = TestCluster::new(1, 0);
    let only = controller(1);
    cluster.config(only).snapshot_config.max_bytes_between_snapshots = 2_000;
    cluster.stop(only);
    cluster.start(only);
    cluster.wait_until_ready();
    cluster.run_for(Duration::from_secs(60));
    let written = cluster.metrics(only).node.snapshots;
    assert!(written.last_snapshot_bytes > 0);
    assert!(written.last_snapshot_age < Duration::from_secs(60));
    let loaded = written.loaded_count;
    cluster.stop(only);
    cluster.start(only);
    cluster.wait_until_ready();
    let again = cluster.metrics(only).node.snapshots;
    assert_eq!((loaded, again.loaded_count), (0, 1), "the second process loads the snapshot");
    assert_eq!(again.last_snapshot_bytes, 0, "the second process has written none");
}

#[test]
fn a_new_node_has_kafkas_initial_values() {
    let cluster = TestCluster::new(3, 0);
    let metrics = cluster.metrics(controller(1));
    assert_eq!(metrics.node.quorum.high_watermark.unwrap_or(Offset::ZERO), Offset::ZERO);
    let text = prometheus_text(&metrics);
    for line in [
        "kafka_controller_kafkacontroller_activecontrollercount 0",
        "kafka_controller_kafkacontroller_lastappliedrecordoffset -1",
        "kafka_controller_kafkacontroller_lastappliedrecordtimestamp -1",
        "kafka_server_raftmetrics_current_state{current_state=\"unattached\"} 1",
        "kafka_server_raftmetrics_current_leader -1",
        "kafka_server_raftmetrics_commit_latency_avg NaN",
    ] {
        assert!(text.lines().any(|it| it == line), "{line} is not in\n{text}");
    }
    assert!(!text.contains("number_of_observers"), "only leaders report observers");
}

#[test]
fn every_metric_of_a_leader_is_written_once_with_its_header() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    create_topic(&mut cluster, active);
    let mut metrics = cluster.metrics(active);
    metrics.node.event_loop = EventLoopMetrics {
        idle_ratio: Some(0.5),
        longest_drive_ms: Some(1.5),
        longest_round_ms: Some(2.5),
    };

    let controller = metrics.controller.as_mut().unwrap();
    controller.under_min_isr_partition_count = Some(0);
    controller.under_replicated_partition_count = Some(0);
    controller.unserved_shard_count = Some(0);
    controller.quarantined_shard_count = Some(0);
    controller.stuck_shard_count = Some(0);
    controller.plugin_times.insert("placer", Default::default());
    controller.brokers[0].ejection = Some(quorate_metadata::shards::EjectionCause::CrashLoop);
    metrics.node.storage.available_bytes = Some(1);
    metrics.node.quorum.slow_link = Some("responses arrive at 310 KB/s".into());
    let text = prometheus_text(&metrics);
    for family in all_metrics() {
        let head = format!("# TYPE {} {}\n", family.name, family.kind);
        assert_eq!(text.matches(&head).count(), 1, "{head}");
        let first = match family.kind {
            MetricKind::Summary => format!("\n{}_sum", family.name),
            MetricKind::Histogram => format!("\n{}_bucket", family.name),
            _ => format!("\n{}", family.name),
        };
        assert!(text.contains(&first), "{} has no value", family.name);
    }
    assert!(text.contains("_finalizedlevel{featureName=\"metadataVersion\"}"), "{text}");
    assert!(text.contains("_finalizedlevel{featureName=\"kraftVersion\"} 1\n"), "{text}");
    assert!(text.contains("\nquorate_link_slow 1\n"), "{text}");
    assert!(text.contains("_brokerregistrationstate{broker=\"11\"} 30\n"), "{text}");
    assert!(text.contains("_requests_total{request=\"CreateTopics\",version=\""), "{text}");
}

fn create_topic(cluster: &mut TestCluster, active: NodeId) {
    let response = cluster.call(active, &create_topics_request(&["orders"])).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
}

#[test]
fn the_documentation_lists_every_metric() {
    let document = include_str!("../../../../deploy/monitoring/metrics.md");
    let certificates = CERTIFICATE_METRICS.iter().map(|it| (it.mbean, it.name, it.help));
    let others = all_metrics().into_iter().map(|it| (it.mbean, it.name, it.help));
    for (kafka, name, help) in others.chain(certificates) {
        let row = format!("\n| `{kafka}` | `{name}` | {help} |\n");
        assert!(document.contains(&row), "deploy/monitoring/metrics.md should have{row}");
    }
}
