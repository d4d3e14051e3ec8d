//! Large requests do not end the leadership.

use quorate_engine::CommandError;
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::{
    AlterClientQuotasRequest, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, CreateAclsRequest, CreatePartitionsRequest,
    CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use quorate_types::{ErrorCode, NodeId, Offset};

use crate::cluster::{TestController, placed_topic};

/// Creates two topics with `partitions` partitions altogether.
fn create_two_topics(cluster: &mut TestController, partitions: i32) {
    for (name, count) in [("a", partitions / 2), ("b", partitions - partitions / 2)] {
        let result = cluster.create_topic(placed_topic(name, count, 1));
        assert_eq!(result.error_code, ErrorCode::None);
    }
}

/// The number of records in each batch since `from`.
fn batch_sizes(cluster: &TestController, from: Offset) -> Vec<usize> {
    let batches = cluster.node.log().read(from, cluster.node.end());
    batches.iter().map(|batch| batch.records.len()).collect()
}

#[test]
fn a_broker_with_many_partitions_is_fenced_and_unfenced_in_steps() {
    let mut cluster = TestController::with_brokers(1);
    create_two_topics(&mut cluster, 9_999);
    let from = cluster.node.end();
    cluster.fence_broker(1);
    assert_eq!(batch_sizes(&cluster, from), [2_000; 5]);
    assert_eq!(cluster.image().topics().leaderless_count(), 9_999);
    let from = cluster.node.end();
    cluster.unfence_broker(1);
    assert_eq!(batch_sizes(&cluster, from), [2_000; 5]);
    assert_eq!(cluster.image().topics().broker_counts(NodeId(1)).leaders, 9_999);
}

#[test]
fn a_request_that_creates_too_many_partitions_is_rejected_as_a_whole() {
    let mut cluster = TestController::with_brokers(1);
    let mut request = CreateTopicsRequest {
        topics: vec![placed_topic("a", 5_000, 1), placed_topic("b", 5_001, 1)],
        ..Default::default()
    };
    let response: CreateTopicsResponse = cluster.send_request(request.clone());
    let codes: Vec<_> = response.topics.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [ErrorCode::PolicyViolation; 2]);
    // 10,000 partitions are allowed, but with their topics there are too many records.
    request.topics[1].num_partitions = 5_000;
    let refused = cluster.try_send_request::<CreateTopicsResponse>(request).expect_err("too large");
    assert_eq!(refused, CommandError::TooLarge);
    assert_eq!(
        quorate_controller::__private::command_api_error(refused, None).code,
        ErrorCode::PolicyViolation
    );
    assert!(cluster.image().topics().is_empty());
}

#[test]
fn creating_more_partitions_than_fit_in_a_batch_fails() {
    let mut cluster = TestController::with_brokers(1);
    cluster.create_assigned_topic("a", &[&[1]]);
    cluster.create_assigned_topic("b", &[&[1]]);
    let topic = |name: &str| CreatePartitionsTopic {
        name: name.into(),
        count: 6_000,
        assignments: None,
        ..Default::default()
    };
    let request =
        CreatePartitionsRequest { topics: vec![topic("a"), topic("b")], ..Default::default() };
    let refused =
        cluster.try_send_request::<CreatePartitionsResponse>(request).expect_err("too large");
    assert_eq!(refused, CommandError::TooLarge);
    assert_eq!(cluster.image().topics().partition_count(), 2);
}

/// As in a stock controller, whose list of records is limited to 10,000.
#[test]
fn a_request_reassigns_at_most_ten_thousand_partitions() {
    let mut cluster = TestController::with_brokers(2);
    create_two_topics(&mut cluster, 9_000);
    let result = cluster.create_topic(placed_topic("c", 1_500, 1));
    assert_eq!(result.error_code, ErrorCode::None);
    let topic = |name: &str, partitions: i32| ReassignableTopic {
        name: name.into(),
        partitions: (0..partitions)
            .map(|partition_index| ReassignablePartition {
                partition_index,
                replicas: Some(vec![1, 2]),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    };
    let request = AlterPartitionReassignmentsRequest {
        allow_replication_factor_change: true,
        topics: vec![topic("a", 4_500), topic("b", 4_500), topic("c", 1_501)],
        ..Default::default()
    };
    let response: AlterPartitionReassignmentsResponse = cluster.send_request(request);
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let codes: Vec<ErrorCode> = partitions.map(|it| it.error_code).collect();
    assert_eq!(codes[..10_000], [ErrorCode::None; 10_000]);
    assert_eq!(codes[10_000..10_500], [ErrorCode::PolicyViolation; 500]);
    assert_eq!(codes[10_500..], [ErrorCode::UnknownTopicOrPartition]);
}

#[test]
fn requests_for_disabled_features_fail_with_kafkas_error() {
    let mut cluster = TestController::new();
    let acls: DescribeAclsResponse = cluster.send_request(DescribeAclsRequest::default());
    assert_eq!(acls.error_code, ErrorCode::SecurityDisabled);
    let request =
        CreateAclsRequest { creations: vec![Default::default(); 2], ..Default::default() };
    let acls: quorate_protocol::messages::CreateAclsResponse = cluster.send_request(request);
    let codes: Vec<_> = acls.results.iter().map(|result| result.error_code).collect();
    assert_eq!(codes, [ErrorCode::SecurityDisabled; 2]);
    let _: quorate_protocol::messages::AlterClientQuotasResponse =
        cluster.send_request(AlterClientQuotasRequest::default());
}
