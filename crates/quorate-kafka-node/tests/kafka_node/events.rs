//! The events of a node: each change once, in order, before the metadata is published.

use std::time::Duration;

use quorate_controller::{ControllerConfig, Plugins};
use quorate_kafka_node::events::KafkaEvent;
use quorate_placement::balancer::{Balancer, BalancerPlan, ClusterView, MoveLimits};
use quorate_protocol::messages::delete_topics::DeleteTopicState;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{DeleteTopicsRequest, IncrementalAlterConfigsRequest, Request};
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

/// The events since the last call, without `Published` and `Audit`.
fn take_events(cluster: &mut TestCluster, id: NodeId) -> Vec<String> {
    let events = cluster.take_events(id);
    let is_shown =
        |event: &&KafkaEvent| !matches!(event, KafkaEvent::Published(_) | KafkaEvent::Audit(_));
    events.iter().filter(is_shown).map(KafkaEvent::to_string).collect()
}

fn delete_topic_request(topic: &str) -> Request {
    Request::from(DeleteTopicsRequest {
        topics: vec![DeleteTopicState { name: Some(topic.to_owned()), ..Default::default() }],
        timeout_ms: 10_000,
        ..Default::default()
    })
}

/// Creates a topic with two replicas and returns the leader of its partition.
fn create_replicated_topic(cluster: &mut TestCluster, active: NodeId, topic: &str) -> NodeId {
    let mut request = create_topics_request(&[topic]);
    if let Request::CreateTopics(request) = &mut request {
        request.topics[0].replication_factor = 2;
    }
    let response = cluster.call(active, &request).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
    let topic = cluster.image(active).unwrap().topics().by_name(topic).unwrap();
    topic.partition(0).unwrap().leader.unwrap()
}

#[test]
fn every_node_reports_created_and_deleted_topics() {
    let (mut cluster, active) = TestCluster::running(3, 2);
    // Wait until the standbys know the last broker.
    cluster.run_for(Duration::from_secs(1));
    let nodes = cluster.ids();
    for node in &nodes {
        take_events(&mut cluster, *node);
    }
    create_replicated_topic(&mut cluster, active, "orders");
    cluster.call(active, &delete_topic_request("orders")).unwrap();
    cluster.run_for(Duration::from_secs(1));
    for node in nodes {
        let expected = ["topic orders created, 1 partitions", "topic orders deleted"];
        assert_eq!(take_events(&mut cluster, node), expected, "node {node}");
    }
}

#[test]
fn a_broker_registers_and_is_unfenced_without_any_request() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    let events = take_events(&mut cluster, active);
    let position = |text: &str| events.iter().position(|event| event.starts_with(text));
    let registered = position("broker 11 registered").unwrap();
    let unfenced = position("broker 11 unfenced").unwrap();
    let led = position("controller 1 leads the quorum in epoch 1").unwrap();
    let active = position("active controller in epoch 1").unwrap();
    assert!(led < active && active < registered && registered < unfenced, "{events:?}");
}

#[test]
fn the_fencing_event_distinguishes_a_crash_from_a_shutdown() {
    let (mut cluster, active) = TestCluster::running(3, 2);
    let leader = create_replicated_topic(&mut cluster, active, "orders");
    let other = [broker(1), broker(2)].into_iter().find(|id| *id != leader).unwrap();
    take_events(&mut cluster, active);
    cluster.kill(leader);
    cluster.run_for(Duration::from_secs(15));
    let expected = [
        format!("broker {leader} fenced: its session has expired"),
        format!("orders-0 led by {other} (was {leader}), leader epoch 1"),
    ];
    assert_eq!(take_events(&mut cluster, active), expected);

    cluster.start(leader);
    cluster.wait_until_ready();
    let events = take_events(&mut cluster, active);
    assert!(events[0].starts_with(&format!("broker {leader} registered")), "{events:?}");
    // Wait until the broker is in the ISR and can become the leader.
    cluster.run_for(Duration::from_secs(5));
    take_events(&mut cluster, active);
    cluster.measure_shutdown(other);
    cluster.run_for(Duration::from_secs(1));
    let events = take_events(&mut cluster, active);
    let shut_down = format!("broker {other} fenced after its controlled shutdown");
    assert!(events.contains(&shut_down), "{events:?}");
    let moved = format!("orders-0 led by {leader} (was {other}), leader epoch 2");
    assert!(events.contains(&moved), "{events:?}");
}

#[test]
fn events_of_changes_come_before_the_published_event() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    cluster.take_events(active);
    create_topic(&mut cluster, active);
    let events = cluster.events(active);
    let kinds: Vec<&KafkaEvent> = events.iter().collect();
    assert!(
        matches!(kinds[..], [KafkaEvent::TopicCreated { .. }, KafkaEvent::Published(_), ..]),
        "{kinds:?}"
    );
    let ends: Vec<i64> = events
        .iter()
        .filter_map(|event| match event {
            KafkaEvent::Published(new) => Some(new.end.0),
            _ => None,
        })
        .collect();
    assert!(ends.is_sorted_by(|earlier, later| earlier < later), "{ends:?}");
}

fn create_topic(cluster: &mut TestCluster, active: NodeId) {
    let response = cluster.call(active, &create_topics_request(&["orders"])).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
}

#[test]
fn a_controller_reports_that_it_is_no_longer_active() {
    let (mut cluster, active) = TestCluster::running(3, 0);
    take_events(&mut cluster, active);
    cluster.set_disk_hung(active, true);
    cluster.run_for(Duration::from_secs(10));
    cluster.set_disk_hung(active, false);
    cluster.run_for(Duration::from_secs(2));
    let next = cluster.active_controller().unwrap();
    assert_ne!(next, active);
    let events = take_events(&mut cluster, active);
    let position = |text: &str| events.iter().position(|event| event.starts_with(text));
    let inactive = position("not the active controller any more").unwrap();
    let has_leader = position(&format!("controller {next} leads the quorum")).unwrap();
    assert!(inactive < has_leader, "{events:?}");
}

#[test]
fn a_restarted_node_reports_only_new_changes() {
    let (mut cluster, active) = TestCluster::running(3, 2);
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let topic_events = |cluster: &mut TestCluster, node| -> Vec<String> {
        let events = take_events(cluster, node).into_iter();
        events
            .filter(|event| event.starts_with("topic") || event.starts_with("broker 11"))
            .collect()
    };

    // The standby and the broker replay their own logs, and fetch what they have missed.
    for node in [standby, broker(2), active] {
        let leader = cluster.wait_until_ready();
        cluster.call(leader, &create_topics_request(&[&format!("before-{node}")])).unwrap();
        cluster.run_for(Duration::from_secs(1));
        cluster.kill(node);
        cluster.take_events(node);
        if node != leader {
            cluster.call(leader, &create_topics_request(&[&format!("missed-{node}")])).unwrap();
        }

        cluster.start(node);
        cluster.run_for(Duration::from_secs(5));
        let leader = cluster.wait_until_ready();
        cluster.call(leader, &create_topics_request(&[&format!("new-{node}")])).unwrap();
        cluster.run_for(Duration::from_secs(1));
        let expected = format!("topic new-{node} created, 1 partitions");
        assert_eq!(topic_events(&mut cluster, node), [expected]);
    }
}

struct PanickingBalancer;

impl Balancer for PanickingBalancer {
    fn next_moves(&self, _: &ClusterView<'_>, _: &MoveLimits) -> BalancerPlan {
        panic!("a bug")
    }
}

#[test]
fn a_failed_plan_of_the_balancer_is_reported_once() {
    let mut cluster = TestCluster::formatted(1, 2);
    let plugins = Plugins::default().with_balancer(PanickingBalancer);
    cluster.set_controller_config(ControllerConfig::new(plugins));
    cluster.start_all();
    cluster.wait_until_ready();
    let active = controller(1);
    let leader = create_replicated_topic(&mut cluster, active, "orders");

    // The balancer only plans if it has something to move.
    let mark = AlterableConfig {
        name: "quorate.mark".into(),
        value: Some("demote".into()),
        ..Default::default()
    };
    let broker = AlterConfigsResource {
        resource_type: 4,
        resource_name: leader.to_string(),
        configs: vec![mark],
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![broker], ..Default::default() };
    cluster.call(active, &request.into()).unwrap();
    cluster.run_for(Duration::from_secs(10));

    let events = take_events(&mut cluster, active);
    assert_eq!(events.iter().filter(|event| event.contains("a bug")).count(), 1, "{events:?}");
}
