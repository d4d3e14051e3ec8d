//! Creating and deleting topics, and creating partitions.

use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use quorate_protocol::records::MetadataRecord;
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{ErrorCode, NodeId, Uuid};

use crate::cluster::{
    TestController, assigned_topic, broker_directory, fixed_uuid, node_list, placed_topic,
    topic_config,
};
use crate::operator_settings::cluster_with_shards;

/// The replicas of new partitions.
type Assignments<'a> = &'a [&'a [i32]];

/// Deletes the topic with this name.
pub fn delete_topic(cluster: &mut TestController, name: &str) {
    let errors = deletion_errors(cluster, &[(Some(name), Uuid::ZERO)]);
    assert_eq!(errors, [(Some(name.to_string()), NoError)]);
}

/// Deletes topics and returns the names and errors of the response, sorted.
fn deletion_errors(
    cluster: &mut TestController,
    topics: &[(Option<&str>, Uuid)],
) -> Vec<(Option<String>, ErrorCode)> {
    let results = cluster.delete_topics(topics).responses.into_iter();
    let mut errors: Vec<_> = results.map(|topic| (topic.name, topic.error_code)).collect();
    errors.sort();
    errors
}

/// Creates topics and returns the names and errors of the response.
fn creation_errors(
    cluster: &mut TestController,
    topics: Vec<CreatableTopic>,
) -> Vec<(String, ErrorCode)> {
    let results = cluster.create_topics(topics).topics.into_iter();
    results.map(|topic| (topic.name, topic.error_code)).collect()
}

/// The error of a request to create partitions.
/// The error of a request that grows a topic to `count` partitions.
pub fn partitions_error(
    cluster: &mut TestController,
    name: &str,
    count: i32,
    assignments: Option<&[&[i32]]>,
) -> ErrorCode {
    cluster.create_partitions(name, count, assignments).results[0].error_code
}

#[test]
fn a_topic_is_written_as_topic_then_configs_then_partitions() {
    let mut cluster = TestController::with_brokers(2);
    let records = cluster.records_written_by(|cluster| {
        let configs = [("retention.ms", "1000"), ("min.insync.replicas", "2")];
        cluster.create_topic_with_configs("t", &[&[1, 2], &[2, 1]], &configs);
    });
    let names: Vec<_> = records.iter().map(|record| record.data.name()).collect();
    assert_eq!(
        names,
        [
            "TopicRecord",
            "ConfigRecord",
            "ConfigRecord",
            "ClearElrRecord",
            "PartitionRecord",
            "PartitionRecord"
        ]
    );
    let MetadataRecord::Partition(partition) = &records[4].data else { panic!("no partition") };
    assert_eq!(records[4].version, 2);
    assert_eq!((partition.leader, partition.leader_epoch, partition.partition_epoch), (1, 0, 0));
    assert_eq!(
        (&partition.isr, &partition.directories),
        (&vec![1, 2], &vec![broker_directory(1), broker_directory(2)])
    );
    assert_eq!(partition.eligible_leader_replicas, None);
}

#[test]
fn record_versions_follow_from_the_metadata_version() {
    for (version, expected) in [(7, 0), (16, 0), (17, 1), (22, 1), (23, 2)] {
        let mut cluster = TestController::at_metadata_version(version);
        cluster.start_brokers(1);
        let records = cluster.records_written_by(|cluster| {
            cluster.create_assigned_topic("t", &[&[1]]);
        });
        assert_eq!(records[1].version, expected, "at {version}");
    }
}

#[test]
fn the_response_describes_the_new_topic() {
    let mut cluster = TestController::with_brokers(3);
    let mut topic = placed_topic("t", 4, 2);
    topic.configs.push(topic_config("retention.ms", Some("1000")));
    let result = cluster.create_topic(topic);
    assert_eq!((result.num_partitions, result.replication_factor), (4, 2));
    let configs = result.configs.expect("configs");
    assert_eq!(configs.len(), 37);
    assert!(configs.windows(2).all(|pair| pair[0].name < pair[1].name));
    let find = |name: &str| {
        let config = configs.iter().find(|config| config.name == name).expect(name);
        (config.value.as_deref(), config.config_source)
    };
    assert_eq!(find("retention.ms"), (Some("1000"), 1));
    assert_eq!(find("min.insync.replicas"), (Some("1"), 3));
    assert_eq!(find("cleanup.policy"), (Some("delete"), 5));
    let first = cluster.partition("t", 0);
    assert_eq!((first.replicas.len(), first.isr.len()), (2, 2));
}

#[test]
fn defaults_come_from_the_controllers_configuration() {
    let mut cluster = TestController::with_config(|config| {
        config.num_partitions = 5;
        config.default_replication_factor = 2;
    });
    cluster.start_brokers(2);
    let result = cluster.create_topic(placed_topic("t", -1, -1));
    assert_eq!((result.num_partitions, result.replication_factor), (5, 2));
}

#[test]
fn invalid_topics_are_rejected_with_the_first_error() {
    let mut cluster = TestController::with_brokers(2);
    cluster.register_broker(3);
    cluster.create_assigned_topic("taken", &[&[1]]);
    cluster.create_assigned_topic("foo.bar", &[&[1]]);

    let with = |topic: CreatableTopic, name: &str, value: Option<&str>| CreatableTopic {
        configs: vec![topic_config(name, value)],
        ..topic
    };
    let long = "x".repeat(250);
    let mut gap = assigned_topic("gap", &[&[1], &[2]], &[]);
    gap.assignments[1].partition_index = 2;
    let mut doubled = assigned_topic("doubled", &[&[1], &[2]], &[]);
    doubled.assignments[1].partition_index = 0;
    let mut counted = assigned_topic("counted", &[&[1]], &[]);
    counted.num_partitions = 1;

    let cases = [
        (
            ErrorCode::InvalidTopicException,
            vec![
                placed_topic("", 1, 1),
                placed_topic("a b", 1, 1),
                placed_topic(&long, 1, 1),
                placed_topic("foo_bar", 1, 1),
            ],
        ),
        (
            ErrorCode::TopicAlreadyExists,
            vec![placed_topic("foo.bar", 1, 1), placed_topic("taken", 0, 0)],
        ),
        (
            ErrorCode::InvalidConfig,
            vec![
                with(placed_topic("no-value", 1, 1), "retention.ms", None),
                with(placed_topic("unknown", 1, 1), "no.such", Some("1")),
                with(placed_topic("bad", 0, 1), "retention.ms", Some("x")),
            ],
        ),
        (
            ErrorCode::InvalidReplicationFactor,
            vec![
                placed_topic("none", 1, 0),
                placed_topic("neg", 1, -2),
                placed_topic("wide", 1, 4),
            ],
        ),
        (
            ErrorCode::InvalidPartitions,
            vec![placed_topic("empty", 0, 1), placed_topic("negative", -2, 1)],
        ),
        (ErrorCode::InvalidRequest, vec![counted]),
        (
            ErrorCode::InvalidReplicaAssignment,
            vec![
                gap,
                doubled,
                assigned_topic("nobody", &[&[]], &[]),
                assigned_topic("stranger", &[&[1, 9]], &[]),
                assigned_topic("twice", &[&[1, 1]], &[]),
                assigned_topic("uneven", &[&[1, 2], &[1]], &[]),
                assigned_topic("asleep", &[&[3]], &[]),
            ],
        ),
        (NoError, vec![assigned_topic("good", &[&[3, 1]], &[])]),
    ];

    let cases = cases.into_iter().flat_map(|(code, topics)| {
        let topics = topics.into_iter();
        topics.map(move |topic| (topic.clone(), (topic.name, code)))
    });
    let (topics, expected): (Vec<_>, Vec<_>) = cases.unzip();
    assert_eq!(creation_errors(&mut cluster, topics), expected);
    assert_eq!(cluster.image().topics().len(), 3);
    assert_eq!(cluster.partition_state("good"), "1 [1]");
}

#[test]
fn duplicate_names_and_the_metadata_topic_are_rejected() {
    let mut cluster = TestController::with_brokers(1);
    let topics =
        ["b", "a", "b", "__cluster_metadata", "c"].map(|name| placed_topic(name, 1, 1)).to_vec();
    let expected = [
        ("a", NoError),
        ("c", NoError),
        ("b", ErrorCode::InvalidRequest),
        ("__cluster_metadata", ErrorCode::InvalidRequest),
    ];
    let expected: Vec<_> = expected.map(|(name, code)| (name.to_string(), code)).to_vec();
    assert_eq!(creation_errors(&mut cluster, topics), expected);
}

#[test]
fn names_of_one_request_do_not_collide_with_each_other() {
    let mut cluster = TestController::with_brokers(1);
    let topics = ["foo.bar", "foo_bar"].map(|name| placed_topic(name, 1, 1)).to_vec();
    let codes: Vec<_> =
        creation_errors(&mut cluster, topics).into_iter().map(|(_, code)| code).collect();
    assert_eq!(codes, [NoError; 2]);
}

#[test]
fn a_name_is_free_again_once_its_topic_is_deleted() {
    let mut cluster = TestController::with_brokers(1);
    let first = cluster.create_assigned_topic("foo.bar", &[&[1]]);
    let refused = cluster.create_topic(placed_topic("foo_bar", 1, 1));
    assert_eq!(refused.error_code, ErrorCode::InvalidTopicException);
    delete_topic(&mut cluster, "foo.bar");
    cluster.create_assigned_topic("foo_bar", &[&[1]]);
    delete_topic(&mut cluster, "foo_bar");
    assert_ne!(cluster.create_assigned_topic("foo.bar", &[&[1]]), first);
}

#[test]
fn validate_only_has_the_same_response_and_writes_nothing() {
    let mut cluster = TestController::with_brokers(1);
    let request = CreateTopicsRequest {
        topics: vec![placed_topic("t", 2, 1), placed_topic("u", 1, 2), placed_topic("t2", 1, 1)],
        validate_only: true,
        ..Default::default()
    };
    let names = cluster.record_names_written_by(|cluster| {
        let response: CreateTopicsResponse = cluster.send_request(request);
        let codes: Vec<_> = response.topics.iter().map(|topic| topic.error_code).collect();
        let expected = [NoError, ErrorCode::InvalidReplicationFactor, NoError];
        assert_eq!(codes, expected);
        assert_eq!(response.topics[0].num_partitions, 2);
    });
    assert!(names.is_empty());
    assert!(cluster.image().topics().is_empty());
}

#[test]
fn fenced_brokers_get_replicas_but_are_not_in_sync() {
    let mut cluster = TestController::with_brokers(2);
    cluster.fence_broker(1);
    let result = cluster.create_topic(placed_topic("t", 1, 2));
    assert_eq!(result.error_code, NoError);
    let partition = cluster.partition("t", 0);
    assert_eq!((partition.leader, partition.isr), (Some(NodeId(2)), node_list(&[2])));
    cluster.fence_broker(2);
    let refused = cluster.create_topic(placed_topic("u", 1, 1));
    assert_eq!(refused.error_code, ErrorCode::InvalidReplicationFactor);
}

#[test]
fn topics_are_deleted_by_name_or_by_id() {
    let mut cluster = TestController::with_brokers(1);
    let a = cluster.create_topic_with_configs("a", &[&[1]], &[("retention.ms", "7")]);
    let b = cluster.create_assigned_topic("b", &[&[1]]);
    let c = cluster.create_assigned_topic("c", &[&[1]]);

    let named = |name: &str, code| (Some(name.to_string()), code);
    let responses = deletion_errors(
        &mut cluster,
        &[
            (Some("a"), Uuid::ZERO),
            (None, b.0),
            (Some("gone"), Uuid::ZERO),
            (None, fixed_uuid(9, 9)),
            (Some("c"), c.0),
            (None, Uuid::ZERO),
        ],
    );
    assert_eq!(
        responses,
        [
            (None, ErrorCode::InvalidRequest),
            (None, ErrorCode::UnknownTopicId),
            named("a", NoError),
            named("b", NoError),
            named("c", ErrorCode::InvalidRequest),
            named("gone", ErrorCode::UnknownTopicOrPartition),
        ]
    );
    assert_eq!(cluster.image().configs().topic_config("a", "retention.ms"), None);
    assert!(cluster.image().topics().by_id(a).is_none());

    // The same topic twice by name, twice by id, and once by each.
    for topics in [
        vec![(Some("c"), Uuid::ZERO), (Some("c"), Uuid::ZERO)],
        vec![(None, c.0), (None, c.0)],
        vec![(Some("c"), Uuid::ZERO), (None, c.0)],
    ] {
        let responses = deletion_errors(&mut cluster, &topics);
        assert!(!responses.is_empty());
        assert!(
            responses.iter().all(|(_, code)| *code == ErrorCode::InvalidRequest),
            "{responses:?}"
        );
    }
    assert_eq!(cluster.image().topics().len(), 1);
}

#[test]
fn deletion_can_be_disabled() {
    let mut cluster = TestController::with_config(|config| config.delete_topic_enable = false);
    for (version, expected) in [
        (1, ErrorCode::InvalidRequest),
        (2, ErrorCode::InvalidRequest),
        (3, ErrorCode::TopicDeletionDisabled),
    ] {
        let response: DeleteTopicsResponse = cluster.with_request_version(version, |cluster| {
            cluster.send_request(DeleteTopicsRequest {
                topic_names: vec!["t".into()],
                ..Default::default()
            })
        });
        assert_eq!(response.responses[0].error_code, expected, "in version {version}");
    }
}

#[test]
fn a_topic_with_an_offline_partition_can_be_deleted() {
    let mut cluster = TestController::with_brokers(1);
    cluster.create_assigned_topic("t", &[&[1]]);
    cluster.fence_broker(1);
    assert_eq!(cluster.image().topics().leaderless_count(), 1);
    delete_topic(&mut cluster, "t");
    assert_eq!(cluster.image().topics().leaderless_count(), 0);
}

#[test]
fn partitions_are_created_by_placement_or_by_assignment() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    assert_eq!(partitions_error(&mut cluster, "t", 3, None), NoError);
    assert_eq!(cluster.partition("t", 2).replicas.len(), 2);
    assert_eq!(partitions_error(&mut cluster, "t", 5, Some(&[&[3, 1], &[2, 3]])), NoError);
    assert_eq!(cluster.partition("t", 4).replicas, node_list(&[2, 3]));
    let cases: [(&str, i32, Option<Assignments<'_>>, ErrorCode); 9] = [
        ("u", 2, None, ErrorCode::UnknownTopicOrPartition),
        ("t", 5, None, ErrorCode::InvalidPartitions),
        ("t", 1, None, ErrorCode::InvalidPartitions),
        ("t", -1, None, ErrorCode::InvalidPartitions),
        ("t", 7, Some(&[&[1, 2]]), ErrorCode::InvalidReplicaAssignment),
        ("t", 6, Some(&[&[1]]), ErrorCode::InvalidReplicaAssignment),
        ("t", 6, Some(&[&[1, 1]]), ErrorCode::InvalidReplicaAssignment),
        ("t", 6, Some(&[&[1, 9]]), ErrorCode::InvalidReplicaAssignment),
        ("t", i32::MAX, None, ErrorCode::PolicyViolation),
    ];
    for (name, count, assignments, expected) in cases {
        assert_eq!(
            partitions_error(&mut cluster, name, count, assignments),
            expected,
            "{name} to {count}"
        );
    }
    assert_eq!(cluster.image().topics().partition_count(), 5);
    cluster.fence_broker(1);
    cluster.fence_broker(2);
    cluster.fence_broker(3);
    assert_eq!(partitions_error(&mut cluster, "t", 6, None), ErrorCode::InvalidReplicationFactor);
    assert_eq!(
        partitions_error(&mut cluster, "t", 6, Some(&[&[1, 2]])),
        ErrorCode::InvalidReplicaAssignment
    );
}

#[test]
fn duplicate_topics_get_no_new_partitions() {
    let mut cluster = TestController::with_brokers(1);
    cluster.create_assigned_topic("t", &[&[1]]);
    cluster.create_assigned_topic("u", &[&[1]]);
    let topic = |name: &str, count| CreatePartitionsTopic {
        name: name.into(),
        count,
        assignments: None,
        ..Default::default()
    };
    let request = CreatePartitionsRequest {
        topics: vec![topic("t", 2), topic("u", 2), topic("t", 3)],
        ..Default::default()
    };
    let validate_only = CreatePartitionsRequest { validate_only: true, ..request.clone() };
    for (request, grown) in [(validate_only, 1), (request, 2)] {
        let response: CreatePartitionsResponse = cluster.send_request(request);
        let responses: Vec<_> =
            response.results.iter().map(|topic| (topic.name.as_str(), topic.error_code)).collect();
        assert_eq!(responses, [("t", ErrorCode::InvalidRequest), ("u", NoError)]);
        let topics = cluster.image().topics();
        assert_eq!(topics.by_name("u").expect("there").partition_count(), grown);
    }
}

#[test]
fn a_protected_topic_is_deleted_neither_by_name_nor_by_id() {
    let protected =
        quorate_controller::ProtectedTopics::new("orders|hidden", |name| name == "orders");
    let mut cluster =
        TestController::with_config(|config| config.protected_topics = Some(protected));
    cluster.start_brokers(1);
    let id = cluster.create_assigned_topic("orders", &[&[1]]);
    cluster.create_assigned_topic("scratch", &[&[1]]);

    for topic in [(Some("orders"), Uuid::ZERO), (None, id.0)] {
        let refusal = &cluster.delete_topics(&[topic]).responses[0];
        assert_eq!(refusal.error_code, ErrorCode::PolicyViolation);
        let message = refusal.error_message.as_deref().unwrap();
        assert!(message.contains("protected by quorate.protected.topics"), "{message}");
        assert!(!message.contains("hidden"), "the client may not know other topics: {message}");
    }

    cluster.delete_topics(&[(Some("orders"), Uuid::ZERO), (Some("scratch"), Uuid::ZERO)]);
    let topics = cluster.image().topics();
    assert!(topics.by_name("orders").is_some() && topics.by_name("scratch").is_none());
}

#[test]
fn an_invalid_number_of_replicas_or_partitions_is_explained() {
    let mut cluster = TestController::with_config(|config| config.default_replication_factor = 3);
    cluster.start_brokers(2);
    let too_many = vec![&[1][..]; 10_001];
    for (topic, reason) in [
        (placed_topic("t", 1, 0), "must be larger than 0"),
        (placed_topic("t", 1, -1), "3 time(s)"),
        (assigned_topic("t", &[&[1, 2, 1]], &[]), "more than once"),
        (CreatableTopic { replication_factor: 1, ..assigned_topic("t", &[&[1]], &[]) }, "not set"),
        (assigned_topic("t", &too_many, &[]), "Excessively large"),
        (placed_topic("t", 10_001, 1), "Excessively large"),
    ] {
        let message = cluster.create_topic(topic).error_message.unwrap();
        assert!(message.contains(reason), "{message}");
        assert!(!message.contains(" 0 broker(s)"), "none is cordoned or drained: {message}");
    }

    cluster.create_assigned_topic("t", &[&[1], &[2]]);
    for (count, reason) in [(2, "already has 2"), (1, "would not be an increase")] {
        let result = cluster.create_partitions("t", count, None).results.remove(0);
        assert!(result.error_message.unwrap().contains(reason));
    }
}

#[test]
fn the_directory_name_of_a_new_partition_fits_255_bytes() {
    let mut cluster = TestController::with_brokers(1);
    let name = "n".repeat(249);
    cluster.create_topic(placed_topic(&name, 5_000, 1));
    for count in (10_000..=100_000).step_by(5_000) {
        assert_eq!(cluster.create_partitions(&name, count, None).results[0].error_code, NoError);
    }

    let listed: Assignments<'_> = &[&[1]];
    for assignments in [None, Some(listed)] {
        let refusal = cluster.create_partitions(&name, 100_001, assignments).results.remove(0);
        assert_eq!(refusal.error_code, ErrorCode::InvalidPartitions);
        assert!(refusal.error_message.unwrap().contains("at most 100000 partitions"));
    }
    assert_eq!(cluster.image().topics().partition_count(), 100_000);
}

#[test]
fn without_the_full_node_the_default_is_one_replica() {
    let mut cluster = TestController::with_brokers(3);
    assert_eq!(cluster.create_topic(placed_topic("t", 1, -1)).replication_factor, 1);
}

#[test]
fn a_topic_that_a_request_names_three_times_is_not_deleted() {
    let mut cluster = TestController::with_brokers(1);
    let by_id = (None, cluster.create_assigned_topic("t", &[&[1]]).0);
    for third in [by_id, (Some("t"), Uuid::ZERO)] {
        let errors = deletion_errors(&mut cluster, &[by_id, by_id, third]);
        assert!(errors.iter().all(|(_, code)| *code == ErrorCode::InvalidRequest), "{errors:?}");
    }
}

#[test]
fn new_partitions_inherit_the_leader_epoch_only_in_a_cluster_with_tables() {
    for (mut cluster, epoch) in [(TestController::new(), 0), (cluster_with_shards(), 1)] {
        cluster.start_brokers(2);
        cluster.create_assigned_topic("t", &[&[1, 2]]);
        cluster.fence_broker(1);

        cluster.create_partitions("t", 2, None);
        assert_eq!(cluster.partition("t", 1).leader_epoch.0, epoch);
    }
}

#[test]
fn shards_must_be_enabled_and_are_neither_assigned_nor_added_during_a_deletion() {
    let topic = assigned_topic("t", &[], &[(SINGLE_OWNER_CONFIG, "true")]);
    let refused = TestController::new().create_topic(topic.clone());
    assert_eq!(refused.error_code, ErrorCode::InvalidConfig);

    let mut cluster = cluster_with_shards();
    cluster.start_brokers(1);
    assert_eq!(cluster.create_topic(topic).replication_factor, 1);
    assert_ne!(partitions_error(&mut cluster, "t", 2, Some(&[&[1]])), NoError);
    assert_eq!(partitions_error(&mut cluster, "t", 2, None), NoError);

    delete_topic(&mut cluster, "t");
    assert_eq!(partitions_error(&mut cluster, "t", 3, None), ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn partitions_are_added_only_for_kafkas_clients_or_with_the_setting() {
    for (is_enabled, error) in [(false, ErrorCode::PolicyViolation), (true, ErrorCode::None)] {
        let mut cluster =
            TestController::with_config(|config| config.create_partitions_enable = is_enabled);
        let mut registration = cluster.registration_request(1);
        registration.listeners.clear();
        cluster.send_registration(&registration);
        cluster.refresh_broker_epochs();
        cluster.unfence_broker(1);
        cluster.create_assigned_topic("store", &[&[1]]);
        assert_eq!(cluster.create_partitions("store", 2, None).results[0].error_code, error);

        cluster.register_broker(2);
        assert_eq!(
            cluster.create_partitions("store", 3, None).results[0].error_code,
            ErrorCode::None
        );
    }
}
