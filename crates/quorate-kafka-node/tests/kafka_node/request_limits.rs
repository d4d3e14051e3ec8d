//! What a request may cost: the limit of its entries, and the quota of a principal whose requests
//! are rejected.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::codec::{RawTaggedField, UnknownTags};
use quorate_protocol::messages::alter_partition::{RequestPartitionData, RequestTopicData};
use quorate_protocol::messages::{
    AlterPartitionRequest, ApiVersionsRequest, CreateTopicsRequest, DescribeClusterRequest,
    DescribeConfigsRequest, DescribeUserScramCredentialsRequest, ElectLeadersRequest,
    EnvelopeRequest, Request, RequestHeader, Response, SaslAuthenticateRequest, elect_leaders,
    encode_request,
};
use quorate_types::{ErrorCode, NodeId};

use crate::authorization::{cluster_that_allows, cluster_with_authorizer, envelope};
use crate::fixtures::*;

const CLUSTER_ACTION: i8 = 9;

/// A request of about 250 kB whose topics have distinct names.
fn large_create() -> CreateTopicsRequest {
    let names: Vec<String> = (0..1000).map(|index| format!("{index:0240}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let Request::CreateTopics(request) = create_topics_request(&names) else { unreachable!() };
    request
}

pub fn alter_partitions(count: usize) -> Request {
    let partition = RequestPartitionData { new_isr_with_epochs: Vec::new(), ..Default::default() };
    let topic = RequestTopicData { partitions: vec![partition; count], ..Default::default() };
    AlterPartitionRequest { topics: vec![topic], ..Default::default() }.into()
}

fn unknown_tags(count: u32) -> UnknownTags {
    (0..count).map(|tag| RawTaggedField { tag, data: Bytes::from_static(&[0; 32]) }).collect()
}

fn is_closed_by(cluster: &mut TestCluster, node: NodeId, request: &Request) -> bool {
    cluster.frame_closes_connection(node, frame(newest_version(request), 1, request))
}

/// The error of the Envelope itself.
fn forward_as(cluster: &mut TestCluster, node: NodeId, user: &str, request: &Request) -> ErrorCode {
    match cluster.call(node, &envelope(user, [10, 0, 0, 1], request).into()) {
        Some(Response::Envelope(response)) => response.error_code,
        other => panic!("{other:?} is no Envelope response"),
    }
}

#[test]
fn a_request_with_too_many_entries_is_refused_also_in_an_envelope() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let request = create_topics_request(&["a-topic-name"; 100_001]);

    assert!(is_closed_by(&mut cluster, active, &request));
    let reason = "CreateTopics has more than 100000 entries; split it";
    assert!(cluster.events(active).iter().any(|event| event.to_string().contains(reason)));
    assert_eq!(forward_as(&mut cluster, active, "alice", &request), ErrorCode::InvalidRequest);
}

#[test]
fn the_numbers_of_partitions_are_no_entries() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let topic = elect_leaders::TopicPartitions {
        topic: "orders".into(),
        partitions: vec![0; 100_001],
        ..Default::default()
    };
    let request = ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() };
    assert!(cluster.call(active, &request.into()).is_some());
}

#[test]
fn only_a_broker_may_name_any_number_of_partitions() {
    let request = alter_partitions(100_001);
    let (mut cluster, active) = cluster_that_allows(Some(CLUSTER_ACTION));
    assert!(cluster.call(active, &request).is_some());

    let (mut cluster, active) = cluster_that_allows(None);
    assert!(is_closed_by(&mut cluster, active, &request));
}

#[test]
fn a_header_with_very_many_tags_closes_the_connection() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let unknown_tags = unknown_tags(101);
    let header = RequestHeader { api_key: 18, api_version: 3, unknown_tags, ..Default::default() };
    let frame = encode_request(&header, &ApiVersionsRequest::default()).unwrap();
    assert!(cluster.frame_closes_connection(active, frame));
}

#[test]
fn large_requests_of_a_denied_principal_are_not_decoded_for_a_while() {
    let denied = large_create();
    let expired = CreateTopicsRequest { timeout_ms: 0, ..large_create() };
    let validated = CreateTopicsRequest { validate_only: true, ..large_create() };
    let duplicates = create_topics_request(&[&*"x".repeat(240); 1000]);

    for request in
        [denied.into(), expired.into(), validated.into(), duplicates, alter_partitions(15_000)]
    {
        let (mut cluster, active) = cluster_that_allows(None);

        // An interval of the quota may end during the first requests.
        let answered = (0..20).take_while(|_| cluster.call(active, &request).is_some()).count();
        assert!((5..20).contains(&answered), "{answered} of {}", request.key());

        let small = cluster.call(active, &create_topics_request(&["orders"])).unwrap();
        assert_eq!(first_topic_error(&small), ErrorCode::TopicAuthorizationFailed);
        cluster.run_for(Duration::from_secs(10));
        assert!(cluster.call(active, &request).is_some());
    }
}

#[test]
fn the_quota_of_a_forwarded_client_holds_on_every_controller_and_affects_nobody_else() {
    let (mut cluster, _) = cluster_with_authorizer(3);
    let request = Request::from(large_create());

    for node in (1..=3).map(controller) {
        let mut is_refused =
            |user| forward_as(&mut cluster, node, user, &request) == ErrorCode::InvalidRequest;
        assert!((0..20).any(|_| is_refused("mallory")));
        assert!(!is_refused("alice"));
        assert!((0..12).all(|_| !is_refused("ANONYMOUS")), "a super user has no quota");
    }
}

#[test]
fn no_api_lets_a_principal_without_permissions_keep_sending_large_requests() {
    let tags = || unknown_tags(10_000);
    let requests: [Request; 5] = [
        ApiVersionsRequest { unknown_tags: tags(), ..Default::default() }.into(),
        DescribeClusterRequest { unknown_tags: tags(), ..Default::default() }.into(),
        DescribeConfigsRequest { unknown_tags: tags(), ..Default::default() }.into(),
        DescribeUserScramCredentialsRequest { unknown_tags: tags(), ..Default::default() }.into(),
        SaslAuthenticateRequest { unknown_tags: tags(), ..Default::default() }.into(),
    ];

    let unlimited = requests.iter().filter(|request| {
        let (mut cluster, active) = cluster_that_allows(None);
        (0..20).all(|_| cluster.call(active, request).is_some())
    });
    assert_eq!(unlimited.map(Request::key).collect::<Vec<_>>(), []);
}

#[test]
fn an_envelope_is_denied_before_it_is_decoded() {
    let (mut cluster, active) = cluster_that_allows(None);
    let request = EnvelopeRequest { unknown_tags: unknown_tags(100_001), ..Default::default() };
    let Some(Response::Envelope(response)) = cluster.call(active, &request.into()) else {
        panic!("it was decoded")
    };
    assert_eq!(response.error_code, ErrorCode::ClusterAuthorizationFailed);
}
