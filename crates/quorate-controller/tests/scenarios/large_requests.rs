//! Large requests do not end the leadership.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_controller::Plugins;
use quorate_engine::CommandError;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::{
    AlterClientQuotasRequest, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, CreateAclsRequest, CreatePartitionsRequest,
    CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse, DescribeAclsRequest,
    DescribeAclsResponse, Request,
};
use quorate_types::{ErrorCode, NodeId, Offset, Rng};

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

/// Topics with one partition, and the names `t.0`, `t.1` and so on.
fn many_topics(count: usize) -> CreateTopicsRequest {
    let topics = (0..count).map(|index| placed_topic(&format!("t.{index}"), 1, 1));
    CreateTopicsRequest { topics: topics.collect(), ..Default::default() }
}

fn failures(response: &CreateTopicsResponse) -> Vec<(&str, ErrorCode)> {
    let results = response.topics.iter().map(|topic| (topic.name.as_str(), topic.error_code));
    results.filter(|(_, code)| !code.is_none()).collect()
}

#[test]
fn an_invalid_name_is_rejected_after_a_similar_name_in_the_same_request() {
    let mut cluster = TestController::with_brokers(1);
    let topics = vec![placed_topic("__", 1, 1), placed_topic("..", 1, 1)];

    let response = cluster.send_request(CreateTopicsRequest { topics, ..Default::default() });
    assert_eq!(failures(&response), [("..", ErrorCode::InvalidTopicException)]);
}

/// Counts its calls, and chooses the least loaded broker.
struct CountingPlacer(Arc<AtomicU64>);

impl ReplicaPlacer for CountingPlacer {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        _: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(vec![vec![brokers.iter().min_by_key(|broker| broker.replica_count).unwrap().id]])
    }
}

#[test]
fn no_round_calls_the_placer_often_enough_to_cause_an_election() {
    let calls = Arc::new(AtomicU64::new(0));
    let mut cluster =
        TestController::with_plugins(Plugins::default().with_placer(CountingPlacer(calls.clone())));
    cluster.start_brokers(3);

    let create = many_topics(600);
    let grow = create.topics.iter().map(|topic| CreatePartitionsTopic {
        name: topic.name.clone(),
        count: 2,
        assignments: None,
        ..Default::default()
    });
    let grow = CreatePartitionsRequest { topics: grow.collect(), ..Default::default() };
    let requests: [(Request, usize); 4] = [
        (CreateTopicsRequest { validate_only: true, ..create.clone() }.into(), 0),
        (create.into(), 200),
        (CreatePartitionsRequest { validate_only: true, ..grow.clone() }.into(), 200),
        (grow.into(), 400),
    ];

    for (request, replicas) in requests {
        let id = cluster.submit_request(request);
        assert!(calls.swap(0, Ordering::Relaxed) <= 250);
        cluster.advance_time(1);
        assert!(cluster.node.take_response(id).unwrap().is_ok());

        // Each call has seen the loads that the earlier calls have caused.
        calls.store(0, Ordering::Relaxed);
        assert_eq!(cluster.image().topics().broker_counts(NodeId(3)).replicas, replicas);
    }
}

#[test]
fn each_step_checks_the_names_again_but_ignores_collisions_within_the_request() {
    let mut cluster = TestController::with_brokers(1);
    let mut request = many_topics(900);
    request.topics.extend([placed_topic("t.0", 1, 1), placed_topic("t_1", 1, 1)]);
    let large = cluster.submit_request(request);

    let topics = vec![placed_topic("t.898", 1, 1), placed_topic("t_899", 1, 1)];
    cluster.submit_request(CreateTopicsRequest { topics, ..Default::default() });
    cluster.advance_time(1);

    let expected = [
        ("t.898", ErrorCode::TopicAlreadyExists),
        ("t.899", ErrorCode::InvalidTopicException),
        ("t.0", ErrorCode::InvalidRequest),
    ];
    assert_eq!(failures(&cluster.take_response(large).unwrap()), expected);
}

#[test]
fn only_the_valid_topics_of_all_steps_count_towards_the_limit_of_records() {
    let mut cluster = TestController::with_brokers(1);
    let mut request = many_topics(300);
    request.topics.push(placed_topic("large", 9_400, 1));
    let refused = cluster.try_send_request::<CreateTopicsResponse>(request.clone());
    assert_eq!(refused.unwrap_err(), CommandError::TooLarge);
    assert!(cluster.image().topics().is_empty());

    request.topics[300].replication_factor = 2;
    let response = cluster.send_request(request);
    assert_eq!(failures(&response), [("large", ErrorCode::InvalidReplicationFactor)]);
    assert_eq!(cluster.image().topics().partition_count(), 300);
}

#[test]
fn a_small_request_is_one_batch() {
    let mut cluster = TestController::with_brokers(1);
    let from = cluster.node.end();
    let _: CreateTopicsResponse = cluster.send_request(many_topics(100));
    assert_eq!(batch_sizes(&cluster, from), [200]);
}
