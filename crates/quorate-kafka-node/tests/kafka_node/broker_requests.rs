//! Requests of clients to a broker: served from its cache, forwarded to the active controller, or
//! rejected.

use std::time::Duration;

use bytes::Bytes;
use quorate_controller::Plugins;
use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use quorate_protocol::messages::metadata::MetadataRequestTopic;
use quorate_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, CreateDelegationTokenRequest, DescribeConfigsRequest,
    FindCoordinatorRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse, ProduceRequest,
    Request, Response,
};
use quorate_types::{ErrorCode, NodeId, Rng};

use crate::fixtures::*;

fn metadata_request(topics: Option<&[&str]>, create: bool) -> Request {
    let named =
        |name: &&str| MetadataRequestTopic { name: Some((*name).to_owned()), ..Default::default() };
    Request::from(MetadataRequest {
        topics: topics.map(|topics| topics.iter().map(named).collect()),
        allow_auto_topic_creation: create,
        ..Default::default()
    })
}

fn fetch_metadata(cluster: &mut TestCluster, node: NodeId, request: &Request) -> MetadataResponse {
    match cluster.call(node, request) {
        Some(Response::Metadata(response)) => response,
        other => panic!("unexpected response {other:?}"),
    }
}

fn produce_request(acks: i16) -> Request {
    Request::from(ProduceRequest {
        acks,
        topic_data: vec![TopicProduceData {
            name: "orders".into(),
            partition_data: vec![PartitionProduceData {
                records: Some(Bytes::from_static(b"records")),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    })
}

#[test]
fn a_topic_created_through_a_broker_is_in_the_metadata_of_every_broker() {
    let (mut cluster, _) = TestCluster::running(3, 2);
    let response = cluster.call(broker(1), &create_topics_request(&["orders"])).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
    for node in [broker(1), broker(2)] {
        assert!(cluster.run_until(TIMEOUT, |cluster| cluster.has_topic(node, "orders")));
        let response = fetch_metadata(&mut cluster, node, &metadata_request(None, false));
        let brokers: Vec<(i32, &str)> =
            response.brokers.iter().map(|broker| (broker.node_id, broker.host.as_str())).collect();
        assert_eq!(brokers, [(11, "m11"), (12, "m12")]);
        assert_eq!(response.cluster_id.as_deref(), Some(CLUSTER));
        let topic = &response.topics[0];
        assert_eq!(topic.name.as_deref(), Some("orders"));
        assert_eq!(topic.partitions[0].error_code, ErrorCode::None);
        assert!([11, 12].contains(&topic.partitions[0].leader_id));
    }
}

#[test]
fn configurations_are_described_from_the_brokers_own_metadata() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    cluster.call(active, &create_topics_request(&["orders"])).unwrap();
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.has_topic(broker(1), "orders")));
    let resource = |name: &str| DescribeConfigsResource {
        resource_type: 2,
        resource_name: name.into(),
        ..Default::default()
    };
    let request = Request::from(DescribeConfigsRequest {
        resources: vec![resource("orders"), resource("nothing")],
        ..Default::default()
    });
    // The broker needs no controller for this.
    cluster.kill(active);
    let Some(Response::DescribeConfigs(response)) = cluster.call(broker(1), &request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.results[0].error_code, ErrorCode::None);
    let mut configs = response.results[0].configs.iter();
    let policy = configs.find(|config| config.name == "cleanup.policy").unwrap();
    assert_eq!(policy.value.as_deref(), Some("delete"));
    assert_eq!(response.results[1].error_code, ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn a_create_is_retried_when_the_active_controller_is_down() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    // This connects the broker to the controller.
    cluster.call(broker(1), &create_topics_request(&["before"])).unwrap();
    let conn = cluster.connect(broker(1));
    let correlation = cluster.send_request(conn, 7, &create_topics_request(&["orders"]));
    // The broker has received the request, the controller has not.
    cluster.run_for(FRAME_DELAY);
    cluster.kill(active);
    let response = cluster.receive(conn).unwrap();
    let response = decode(create_topics_request(&[]).key(), 7, correlation, &response);
    assert_eq!(first_topic_error(&response), ErrorCode::None);
    cluster.run_for(TIMEOUT);
    assert_eq!(cluster.received_count(conn), 0, "no second response");
    let next = cluster.active_controller().unwrap();
    assert!(next != active && cluster.has_topic(next, "orders"));
}

#[test]
fn a_create_in_progress_is_retried_when_the_active_controller_dies() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    cluster.call(broker(1), &create_topics_request(&["before"])).unwrap();
    let followers: Vec<NodeId> = (1..=3).map(controller).filter(|id| *id != active).collect();
    for follower in &followers {
        cluster.set_disk_hung(*follower, true);
    }
    let (conn, correlation) = cluster.start_request(broker(1), &create_topics_request(&["orders"]));
    cluster.run_for(Duration::from_millis(50));
    assert_eq!(cluster.received_count(conn), 0);
    cluster.kill(active);
    for follower in &followers {
        cluster.set_disk_hung(*follower, false);
    }
    let response = cluster.receive(conn).unwrap();
    let response = decode(create_topics_request(&[]).key(), 7, correlation, &response);
    // If the followers have synced the first attempt, the second one finds the topic.
    let error = first_topic_error(&response);
    let done = [ErrorCode::None, ErrorCode::TopicAlreadyExists];
    assert!(done.contains(&error), "{error}");
    cluster.run_for(TIMEOUT);
    assert_eq!(cluster.received_count(conn), 0, "no second response");
    assert!(cluster.has_topic(cluster.active_controller().unwrap(), "orders"));
}

#[test]
fn a_create_goes_to_the_next_leader_when_the_active_controller_loses_power() {
    // A single controller is its own successor.
    for controllers in [1, 3] {
        let (mut cluster, active) = TestCluster::running(controllers, 1);
        cluster.call(broker(1), &create_topics_request(&["before"])).unwrap();
        cluster.lose_power(active);
        let request = create_topics_request(&["orders"]);
        let (conn, correlation) = cluster.start_request(broker(1), &request);
        if controllers == 1 {
            cluster.start(active);
        }
        let response = cluster.receive(conn).expect("a response before the attempt times out");
        let response = decode(request.key(), 7, correlation, &response);
        assert_eq!(first_topic_error(&response), ErrorCode::None);
    }
}

#[test]
fn a_create_is_not_retried_if_its_receiver_is_the_next_leader() {
    // At some of these times the request arrives before the broker knows the new epoch.
    for downtime_ms in (0..100).step_by(2) {
        let (mut cluster, active) = TestCluster::running(1, 1);
        cluster.kill(active);
        cluster.run_for(Duration::from_millis(downtime_ms));
        cluster.start(active);
        assert!(cluster.run_until(TIMEOUT, |cluster| cluster.active_controller().is_some()));
        let response = cluster.call(broker(1), &create_topics_request(&["orders"])).unwrap();
        assert_eq!(first_topic_error(&response), ErrorCode::None, "after {downtime_ms} ms");
    }
}

#[test]
fn a_create_without_an_active_controller_times_out() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    cluster.kill(active);
    let (conn, correlation) = cluster.start_request(broker(1), &create_topics_request(&["orders"]));
    cluster.run_for(Duration::from_secs(59));
    assert_eq!(cluster.received_count(conn), 0);
    let response = cluster.receive(conn).unwrap();
    let response = decode(create_topics_request(&[]).key(), 7, correlation, &response);
    assert_eq!(first_topic_error(&response), ErrorCode::RequestTimedOut);
}

#[test]
fn a_coordinator_is_never_available() {
    let (mut cluster, _) = TestCluster::running(1, 1);
    let request = Request::from(FindCoordinatorRequest {
        coordinator_keys: vec!["group".into()],
        ..Default::default()
    });
    let Some(Response::FindCoordinator(response)) = cluster.call(broker(1), &request) else {
        panic!("unexpected response");
    };
    let error = response.coordinators[0].error_code;
    assert_eq!(error, ErrorCode::CoordinatorNotAvailable);
}

#[test]
fn produce_and_list_offsets_are_rejected() {
    let (mut cluster, _) = TestCluster::running(1, 1);
    let Some(Response::Produce(response)) =
        cluster.call_version(broker(1), 9, &produce_request(-1))
    else {
        panic!("unexpected response");
    };
    let partition = &response.responses[0].partition_responses[0];
    assert_eq!(partition.error_code, ErrorCode::InvalidRequest);
    assert!(partition.error_message.as_deref().unwrap().contains("no records"));

    let request = Request::from(ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: "orders".into(),
            partitions: vec![ListOffsetsPartition::default()],
            ..Default::default()
        }],
        ..Default::default()
    });
    let Some(Response::ListOffsets(response)) = cluster.call(broker(1), &request) else {
        panic!("unexpected response");
    };
    let partition = &response.topics[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::InvalidRequest);
}

#[test]
fn produce_with_acks_0_closes_the_connection() {
    let (mut cluster, _) = TestCluster::running(1, 1);
    assert!(cluster.frame_closes_connection(broker(1), frame(9, 1, &produce_request(0))));
}

#[test]
fn brokers_do_not_accept_controller_requests() {
    let (mut cluster, _) = TestCluster::running(1, 1);
    let heartbeat = Request::from(BrokerHeartbeatRequest::default());
    assert!(cluster.frame_closes_connection(broker(1), frame(1, 1, &heartbeat)));
}

#[test]
fn a_metadata_request_creates_a_missing_topic_if_allowed() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    let response =
        fetch_metadata(&mut cluster, broker(1), &metadata_request(Some(&["orders"]), false));
    let error = response.topics[0].error_code;
    assert_eq!(error, ErrorCode::UnknownTopicOrPartition);
    cluster.run_for(Duration::from_secs(1));
    assert!(!cluster.has_topic(active, "orders"));

    let request = metadata_request(Some(&["orders"]), true);
    for _ in 0..3 {
        let response = fetch_metadata(&mut cluster, broker(1), &request);
        assert_ne!(response.topics[0].error_code, ErrorCode::None);
    }
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.has_topic(broker(1), "orders")));
    let response = fetch_metadata(&mut cluster, broker(1), &request);
    assert_eq!(response.topics[0].error_code, ErrorCode::None);
    assert!(!response.topics[0].partitions.is_empty());
}

#[test]
fn a_metadata_request_creates_no_internal_topic() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    let names = ["__consumer_offsets", "__transaction_state", "orders"];
    fetch_metadata(&mut cluster, broker(1), &metadata_request(Some(&names), true));
    cluster.run_for(TIMEOUT);
    assert_eq!(names.map(|name| cluster.has_topic(active, name)), [false, false, true]);
}

#[test]
fn delegation_tokens_are_not_available_on_a_plaintext_listener() {
    let (mut cluster, _) = TestCluster::running(3, 1);
    let request = Request::from(CreateDelegationTokenRequest::default());
    let Some(Response::CreateDelegationToken(response)) = cluster.call(broker(1), &request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, ErrorCode::DelegationTokenRequestNotAllowed);
}

struct PanickingPlacer;

impl ReplicaPlacer for PanickingPlacer {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        _: PlacementSpec,
        _: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        panic!("placer bug")
    }
}

#[test]
fn a_panicking_placer_fails_its_request_but_not_the_controller() {
    let (mut cluster, _) = TestCluster::running(3, 1);
    cluster.allow_faults();
    for id in [controller(1), controller(2), controller(3)] {
        let settings = &mut cluster.config(id).controller;
        settings.plugins = Plugins::default().with_placer(PanickingPlacer);
        cluster.kill(id);
        cluster.start(id);
    }
    let active = cluster.wait_until_ready();
    for node in [broker(1), active] {
        let response = cluster.call(node, &create_topics_request(&["orders"])).unwrap();
        assert_eq!(first_topic_error(&response), ErrorCode::UnknownServerError, "at {node}");
    }
    let faults = |id: NodeId| -> Vec<String> {
        let events = cluster.events(id).iter();
        let faults = events.filter(|event| matches!(event, KafkaEvent::Node(NodeEvent::Fault(_))));
        faults.map(ToString::to_string).collect()
    };
    let text = "a CreateTopics request failed with UNKNOWN_SERVER_ERROR: panicked: placer bug";
    assert_eq!(faults(active), [text, text]);
    for id in [controller(1), controller(2), controller(3)] {
        assert!(cluster.is_running(id));
        assert!(id == active || faults(id).is_empty());
    }
    assert_eq!(cluster.active_controller(), Some(active));
}
