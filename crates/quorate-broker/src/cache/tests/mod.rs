//! Metadata, DescribeCluster and FindCoordinator.

mod api_versions;
mod recorded_responses;
mod topic_pages;

use quorate_metadata::authorizer::{
    Action, AuthorizationResult, Authorizer, AuthorizerPlugin, Principal,
};
use quorate_protocol::messages::metadata::{
    MetadataRequestTopic, MetadataResponsePartition, MetadataResponseTopic,
};
use quorate_protocol::messages::{
    DescribeClusterRequest, FindCoordinatorRequest, MetadataRequest, MetadataResponse,
    decode_response, encode_response,
};
use quorate_types::{ErrorCode, Rng, TopicId, Uuid};

use super::*;
use crate::testing::{TestMetadataLog, broker_directory, topic_id};

const PLAINTEXT: &str = "PLAINTEXT";

/// Three brokers, the third fenced; `orders` with one partition on all.
fn log_with_three_brokers() -> TestMetadataLog {
    let mut log = TestMetadataLog::new();
    for id in [1, 2, 3] {
        log.add_broker(id);
    }
    log.unfence_broker(1).unfence_broker(2);
    log.add_topic(1, "orders").add_partition(1, 0, &[1, 2, 3], &[1, 2, 3]);
    log
}

fn cache_from_log(log: &TestMetadataLog) -> MetadataCache {
    let mut cache = MetadataCache::new("cluster", MetadataCacheConfig::default());
    cache.on_metadata_update(&Delta::default(), &log.image, log.end);
    cache
}

fn metadata_request(names: &[&str]) -> MetadataRequest {
    let topic =
        |name: &&str| MetadataRequestTopic { name: Some((*name).to_owned()), ..Default::default() };
    MetadataRequest { topics: Some(names.iter().map(topic).collect()), ..Default::default() }
}

fn request_metadata(
    log: &TestMetadataLog,
    client: &ClientContext<'_>,
    request: &MetadataRequest,
) -> MetadataResult {
    cache_from_log(log).handle_metadata_request(client, request, &mut Rng::new(1))
}

fn orders_partition(
    log: &TestMetadataLog,
    listener: &str,
    version: i16,
) -> MetadataResponsePartition {
    let client = ClientContext::unrestricted(listener, version);
    let result = request_metadata(log, &client, &metadata_request(&["orders"]));
    let [topic] = result.response.topics.as_slice() else {
        panic!("one topic in {result:?}");
    };
    let [partition] = topic.partitions.as_slice() else {
        panic!("one partition in {topic:?}");
    };
    partition.clone()
}

/// A partition: error, leader, replicas, ISR, offline replicas.
type PartitionRow<'a> = (ErrorCode, i32, &'a [i32], &'a [i32], &'a [i32]);

fn partition_row(partition: &MetadataResponsePartition) -> PartitionRow<'_> {
    (
        partition.error_code,
        partition.leader_id,
        &partition.replica_nodes,
        &partition.isr_nodes,
        &partition.offline_replicas,
    )
}

#[test]
fn a_partition_has_its_leader_and_offline_replicas() {
    let partition = orders_partition(&log_with_three_brokers(), PLAINTEXT, 13);
    let all = &[1, 2, 3];
    assert_eq!(partition_row(&partition), (ErrorCode::None, 1, all as _, all as _, &[3] as _));
}

#[test]
fn a_partition_without_a_leader_has_its_leader_epoch() {
    let mut log = log_with_three_brokers();
    log.change_partition(1, 0, &[3], Some(-1));
    for version in [0, 5, 6, 13] {
        let partition = orders_partition(&log, PLAINTEXT, version);
        assert_eq!(partition.error_code, ErrorCode::LeaderNotAvailable);
        assert_eq!((partition.leader_id, partition.leader_epoch), (-1, 1));
    }
}

#[test]
fn an_unregistered_leader_is_omitted() {
    let mut log = log_with_three_brokers();
    log.add_topic(2, "moved").add_partition(2, 0, &[9], &[9]);
    let client = ClientContext::unrestricted(PLAINTEXT, 13);
    let result = request_metadata(&log, &client, &metadata_request(&["moved"]));
    let expected: PartitionRow<'_> = (ErrorCode::LeaderNotAvailable, -1, &[9], &[9], &[9]);
    assert_eq!(partition_row(&result.response.topics[0].partitions[0]), expected);
}

#[test]
fn a_fenced_leader_is_returned() {
    let mut log = log_with_three_brokers();
    log.change_partition(1, 0, &[3], Some(3));
    let partition = orders_partition(&log, PLAINTEXT, 13);
    assert_eq!((partition.error_code, partition.leader_id), (ErrorCode::None, 3));
}

#[test]
fn a_leader_without_the_listener_gives_listener_not_found_from_version_6_on() {
    let log = log_with_three_brokers();
    let rows = [
        (5, ErrorCode::LeaderNotAvailable),
        (6, ErrorCode::ListenerNotFound),
        (13, ErrorCode::ListenerNotFound),
    ];
    for (version, error) in rows {
        let partition = orders_partition(&log, "EXTERNAL", version);
        assert_eq!((partition.error_code, partition.leader_id), (error, -1));
        assert_eq!(partition.offline_replicas, [1, 2, 3]);
    }
}

#[test]
fn metadata_response_version_0_omits_fenced_replicas() {
    let log = log_with_three_brokers();
    let expected: PartitionRow<'_> = (ErrorCode::ReplicaNotAvailable, 1, &[1, 2], &[1, 2], &[3]);
    assert_eq!(partition_row(&orders_partition(&log, PLAINTEXT, 0)), expected);
    let partition = orders_partition(&log, PLAINTEXT, 1);
    assert_eq!(partition.error_code, ErrorCode::None);
    assert_eq!(partition.replica_nodes, [1, 2, 3]);
}

#[test]
fn a_replica_in_a_failed_directory_is_offline() {
    let mut log = log_with_three_brokers();
    log.add_topic(2, "spread").add_partition_with(2, 0, &[1, 2], &[1, 2], |partition| {
        partition.directories = vec![broker_directory(1).0, broker_directory(3).0];
    });
    let client = ClientContext::unrestricted(PLAINTEXT, 13);
    let result = request_metadata(&log, &client, &metadata_request(&["spread"]));
    assert_eq!(result.response.topics[0].partitions[0].offline_replicas, [2]);
}

#[test]
fn all_unfenced_brokers_are_returned_even_if_they_are_shutting_down() {
    let mut log = log_with_three_brokers();
    log.change_registration(2, 0, 1);
    let client = ClientContext::unrestricted(PLAINTEXT, 13);
    let result = request_metadata(&log, &client, &metadata_request(&[]));
    let brokers: Vec<(i32, &str, i32)> = result
        .response
        .brokers
        .iter()
        .map(|broker| (broker.node_id, broker.host.as_str(), broker.port))
        .collect();
    assert_eq!(brokers, [(1, "localhost", 9001), (2, "localhost", 9002)]);
    assert_eq!(result.response.topics, []);
    assert_eq!(result.response.cluster_id.as_deref(), Some("cluster"));
}

#[test]
fn any_unfenced_broker_with_a_listener_is_returned_as_the_controller() {
    let mut log = log_with_three_brokers();
    log.add_broker_with(4, |worker| worker.end_points.clear()).unfence_broker(4);
    let cache = cache_from_log(&log);
    let mut rng = Rng::new(5);
    let client = ClientContext::unrestricted(PLAINTEXT, 13);
    let named: std::collections::BTreeSet<i32> = (0..50)
        .map(|_| {
            cache
                .handle_metadata_request(&client, &metadata_request(&[]), &mut rng)
                .response
                .controller_id
        })
        .collect();
    assert_eq!(named.into_iter().collect::<Vec<_>>(), [1, 2]);
    let empty = MetadataCache::new("cluster", MetadataCacheConfig::default());
    let result = empty.handle_metadata_request(&client, &MetadataRequest::default(), &mut rng);
    assert_eq!(result.response.controller_id, -1);
}

fn topic_errors(topics: &[MetadataResponseTopic]) -> Vec<(Option<&str>, ErrorCode)> {
    topics.iter().map(|topic| (topic.name.as_deref(), topic.error_code)).collect()
}

#[test]
fn missing_topics_are_unknown_or_invalid() {
    let log = log_with_three_brokers();
    let client = ClientContext::unrestricted(PLAINTEXT, 13);
    let mut request = metadata_request(&["missing", "a/b", "orders"]);
    let result = request_metadata(&log, &client, &request);
    let expected = [
        (Some("a/b"), ErrorCode::InvalidTopicException),
        (Some("missing"), ErrorCode::UnknownTopicOrPartition),
        (Some("orders"), ErrorCode::None),
    ];
    assert_eq!(topic_errors(&result.response.topics), expected);
    assert_eq!(result.topics_to_create, ["missing"]);
    assert_eq!(result.response.topics[0].topic_id, Uuid::ZERO);

    request.allow_auto_topic_creation = false;
    let result = request_metadata(&log, &client, &request);
    assert_eq!(topic_errors(&result.response.topics), expected);
    assert!(result.topics_to_create.is_empty());
}

#[test]
fn topic_ids_are_accepted_from_version_12_on() {
    let log = log_with_three_brokers();
    let by_id =
        |id: TopicId| MetadataRequestTopic { topic_id: id.0, name: None, ..Default::default() };
    let request = MetadataRequest {
        topics: Some(vec![by_id(topic_id(1)), by_id(topic_id(9))]),
        ..Default::default()
    };
    let result = request_metadata(&log, &ClientContext::unrestricted(PLAINTEXT, 12), &request);
    let expected = [(Some("orders"), ErrorCode::None), (None, ErrorCode::UnknownTopicId)];
    assert_eq!(topic_errors(&result.response.topics), expected);
    assert_eq!(result.response.topics[1].topic_id, topic_id(9).0);

    let result = request_metadata(&log, &ClientContext::unrestricted(PLAINTEXT, 11), &request);
    let rejected = (Some(""), ErrorCode::InvalidRequest);
    assert_eq!(topic_errors(&result.response.topics), [rejected, rejected]);
    assert_eq!(result.response.brokers, []);
}

#[test]
fn a_null_topic_list_requests_all_topics_and_an_empty_one_only_in_version_0() {
    let mut log = log_with_three_brokers();
    log.add_topic(2, "audit").add_partition(2, 0, &[1], &[1]);
    let all = [(Some("audit"), ErrorCode::None), (Some("orders"), ErrorCode::None)];
    let none: &[_] = &[];
    let null = MetadataRequest { topics: None, ..Default::default() };
    let rows: [(i16, MetadataRequest, &[_]); 4] = [
        (1, null.clone(), &all),
        (13, null, &all),
        (0, metadata_request(&[]), &all),
        (1, metadata_request(&[]), none),
    ];
    for (version, request, expected) in rows {
        let result =
            request_metadata(&log, &ClientContext::unrestricted(PLAINTEXT, version), &request);
        assert_eq!(topic_errors(&result.response.topics), expected, "version {version}");
    }
}

/// Allows to describe `orders` and `new`, and to create nothing.
struct RestrictedAuthorizer;

impl Authorizer for RestrictedAuthorizer {
    fn authorize(&self, action: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
        match (action.operation, action.resource_name) {
            (AclOperation::DESCRIBE, "orders" | "new") => AuthorizationResult::Allowed,
            _ => AuthorizationResult::Denied,
        }
    }
}

#[test]
fn topics_that_a_client_may_not_describe_have_no_details() {
    let mut log = log_with_three_brokers();
    log.add_topic(2, "secret").add_partition(2, 0, &[1], &[1]);
    let plugin = AuthorizerPlugin::new(RestrictedAuthorizer);
    let image = MetadataImage::default();
    let authorizer =
        ClientAuthorizer::new(None, Some(&plugin), &image, &Principal::anonymous(), "");
    let client = ClientContext { listener: PLAINTEXT, api_version: 13, authorizer };
    let all = MetadataRequest { topics: None, ..Default::default() };
    let result = request_metadata(&log, &client, &all);
    assert_eq!(topic_errors(&result.response.topics), [(Some("orders"), ErrorCode::None)]);

    let result = request_metadata(&log, &client, &metadata_request(&["secret", "new", "absent"]));
    let denied = ErrorCode::TopicAuthorizationFailed;
    let expected = [(Some("absent"), denied), (Some("new"), denied), (Some("secret"), denied)];
    assert_eq!(topic_errors(&result.response.topics), expected);
    assert!(result.response.topics.iter().all(|topic| topic.topic_id.is_zero()));
    assert!(result.topics_to_create.is_empty());

    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            topic_id: topic_id(2).0,
            name: None,
            ..Default::default()
        }]),
        ..Default::default()
    };
    let result = request_metadata(&log, &client, &request);
    assert_eq!(topic_errors(&result.response.topics), [(None, denied)]);
    assert_eq!(result.response.topics[0].topic_id, topic_id(2).0);

    let cache = cache_from_log(&log);
    for (names, error) in [(&[][..], ErrorCode::None), (&["__consumer_offsets"], denied)] {
        let request = topic_pages::paged_request(names, 9, None);
        let topics = cache.describe_topic_partitions(&client, &request).topics;
        assert!(
            topics.iter().map(|topic| (topic.error_code, topic.is_internal)).eq([(error, false)])
        );
    }
}

#[test]
fn a_missing_topic_is_created_only_if_that_is_enabled_and_the_topic_is_not_internal() {
    for (auto_create_topics, count) in [(true, 1), (false, 0)] {
        let config = MetadataCacheConfig { auto_create_topics, ..Default::default() };
        let cache = MetadataCache::new("cluster", config);
        let client = ClientContext::unrestricted(PLAINTEXT, 0);
        let request = metadata_request(&["new", "__consumer_offsets"]);
        let result = cache.handle_metadata_request(&client, &request, &mut Rng::new(1));
        assert_eq!(result.topics_to_create.len(), count);
    }
}

#[test]
fn authorized_operations_are_returned_on_request() {
    let log = log_with_three_brokers();
    let request = MetadataRequest {
        include_cluster_authorized_operations: true,
        include_topic_authorized_operations: true,
        ..metadata_request(&["orders"])
    };
    let rows = [
        (7, AUTHORIZED_OPERATIONS_OMITTED, AUTHORIZED_OPERATIONS_OMITTED),
        (8, 8096, 3576),
        (10, 8096, 3576),
        (11, AUTHORIZED_OPERATIONS_OMITTED, 3576),
    ];
    for (version, cluster, topic) in rows {
        let response =
            request_metadata(&log, &ClientContext::unrestricted(PLAINTEXT, version), &request)
                .response;
        assert_eq!(response.cluster_authorized_operations, cluster, "version {version}");
        assert_eq!(response.topics[0].topic_authorized_operations, topic);
    }
}

#[test]
fn responses_can_be_encoded_in_every_version() {
    let log = log_with_three_brokers();
    for version in 0..=13 {
        let client = ClientContext::unrestricted(PLAINTEXT, version);
        let response = request_metadata(&log, &client, &metadata_request(&["orders"])).response;
        let frame = encode_response(3, version, 7, &response).expect("encodable");
        let (_, decoded): (_, MetadataResponse) =
            decode_response(version, &frame).expect("readable");
        assert_eq!(decoded.topics[0].partitions[0].leader_id, 1);
    }
}

#[test]
fn fenced_brokers_are_described_on_request() {
    let cache = cache_from_log(&log_with_three_brokers());
    let client = ClientContext::unrestricted(PLAINTEXT, 2);
    let mut request = DescribeClusterRequest::default();
    let ids = |request: &_| -> Vec<(i32, bool)> {
        let response = cache.describe_cluster(&client, request, &mut Rng::new(1));
        let broker =
            |broker: &quorate_protocol::messages::describe_cluster::DescribeClusterBroker| {
                (broker.broker_id, broker.is_fenced)
            };
        response.brokers.iter().map(broker).collect()
    };
    assert_eq!(ids(&request), [(1, false), (2, false)]);
    request.include_fenced_brokers = true;
    assert_eq!(ids(&request), [(1, false), (2, false), (3, true)]);
}

#[test]
fn endpoint_types_other_than_brokers_are_rejected() {
    let cache = cache_from_log(&log_with_three_brokers());
    let rows = [
        (1, 2, ErrorCode::MismatchedEndpointType),
        (2, 0, ErrorCode::UnsupportedEndpointType),
        (2, 77, ErrorCode::UnsupportedEndpointType),
        (0, 2, ErrorCode::InvalidRequest),
    ];
    for (version, endpoint_type, error) in rows {
        let request = DescribeClusterRequest { endpoint_type, ..Default::default() };
        let client = ClientContext::unrestricted(PLAINTEXT, version);
        let response = cache.describe_cluster(&client, &request, &mut Rng::new(1));
        assert_eq!(response.error_code, error);
        assert!(response.brokers.is_empty());
    }
}

#[test]
fn there_is_no_coordinator_in_any_version() {
    for version in 0..=6 {
        let mut request = FindCoordinatorRequest::default();
        if version < 4 {
            request.key = "group".to_owned();
        } else {
            request.coordinator_keys = vec!["one".to_owned(), "two".to_owned()];
        }
        let response = find_coordinator(version, &request);
        encode_response(10, version, 1, &response).expect("encodable");
        if version < 4 {
            assert_eq!(response.error_code, ErrorCode::CoordinatorNotAvailable);
        } else {
            let keys: Vec<&str> = response.coordinators.iter().map(|c| c.key.as_str()).collect();
            assert_eq!(keys, ["one", "two"]);
        }
    }
}

/// Allows to describe everything, and any other operation only on the resource with this name.
struct OwnerOf(&'static str);

impl Authorizer for OwnerOf {
    fn authorize(&self, action: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
        if action.operation == AclOperation::DESCRIBE || action.resource_name == self.0 {
            return AuthorizationResult::Allowed;
        }
        AuthorizationResult::Denied
    }
}

#[test]
fn automatic_creation_needs_the_permission_on_either_the_cluster_or_the_topic() {
    let log = TestMetadataLog::new();
    for (resource, allow_auto_topic_creation, error, created_count) in [
        ("kafka-cluster", true, ErrorCode::UnknownTopicOrPartition, 1),
        ("new", true, ErrorCode::UnknownTopicOrPartition, 1),
        ("other", true, ErrorCode::TopicAuthorizationFailed, 0),
        ("other", false, ErrorCode::UnknownTopicOrPartition, 0),
    ] {
        let plugin = AuthorizerPlugin::new(OwnerOf(resource));
        let authorizer =
            ClientAuthorizer::new(None, Some(&plugin), &log.image, &Principal::anonymous(), "");
        let client = ClientContext { listener: PLAINTEXT, api_version: 13, authorizer };
        let request = MetadataRequest { allow_auto_topic_creation, ..metadata_request(&["new"]) };

        let result = request_metadata(&log, &client, &request);
        assert_eq!(topic_errors(&result.response.topics), [(Some("new"), error)], "{resource}");
        assert_eq!(result.topics_to_create.len(), created_count);
    }
}

#[test]
fn before_version_12_a_topic_must_have_a_name_and_no_id() {
    for (name, topic_id) in [(None, Uuid::ZERO), (Some("orders".to_owned()), topic_id(1).0)] {
        let topic = MetadataRequestTopic { name, topic_id, ..Default::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
        let client = ClientContext::unrestricted(PLAINTEXT, 11);
        let result = request_metadata(&log_with_three_brokers(), &client, &request);
        assert_eq!(result.response.topics[0].error_code, ErrorCode::InvalidRequest);
    }
}
