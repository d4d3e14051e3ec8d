//! The limits on what a user can store, and on the work of requests about long values.

use quorate_controller::__private::{DescribeConfigsContext, describe_configs};
use quorate_controller::{ConfigKey, ConfigType, Plugins};
use quorate_engine::CommandError;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::extensions::{BrokerLabels, Extension, WorkerLabel, WorkerRegistration};
use quorate_protocol::messages::alter_partition_reassignments::ReassignableTopic;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    AlterConfigsResponse, AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    CreatePartitionsRequest, CreatePartitionsResponse, DescribeConfigsRequest, ElectLeadersRequest,
    ElectLeadersResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate_protocol::records::{Feature, MetadataRecord};
use quorate_types::ErrorCode::{self, InvalidConfig, InvalidRegistration, None as NoError};
use quorate_types::NodeId;

use crate::cluster::{
    TestController, assigned_topic, placed_topic, replace_configs_request, topic_config,
};
use crate::configs::{BROKER, GROUP, TOPIC};
use crate::shards::Shards;
use crate::stored_values::cluster_with_value;

const SET: i8 = 0;
const DELETE: i8 = 1;
const THROTTLE: &str = "leader.replication.throttled.replicas";

/// A valid number of that many bytes.
fn padded(number: u32, bytes: usize) -> String {
    format!("{number:0bytes$}")
}

fn long_throttle() -> String {
    vec!["1:1"; 8_000].join(",")
}

fn labels(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| format!("{number}=x"))).join(",")
}

/// A request that sets one value of each named resource.
fn set_each(kind: i8, names: &[String], key: &str, value: &str) -> IncrementalAlterConfigsRequest {
    let config =
        AlterableConfig { name: key.into(), value: Some(value.into()), ..Default::default() };
    let resource = |name: &String| AlterConfigsResource {
        resource_type: kind,
        resource_name: name.clone(),
        configs: vec![config.clone()],
        ..Default::default()
    };
    let resources = names.iter().map(resource).collect();
    IncrementalAlterConfigsRequest { resources, ..Default::default() }
}

/// A cluster with topics that have a long list of throttled replicas, and their names.
fn cluster_with_throttles(count: usize) -> (TestController, Vec<String>) {
    let mut cluster = TestController::with_brokers(1);
    let names = Vec::from_iter((0..count).map(|number| format!("t{number}")));
    for name in &names {
        cluster.create_topic_with_configs(name, &[&[1]], &[(THROTTLE, &long_throttle())]);
    }
    (cluster, names)
}

#[test]
fn each_key_has_a_limit_that_its_error_names() {
    let own_keys = Plugins::default()
        .with_topic_config(ConfigKey::new("own.short", ConfigType::Int))
        .with_topic_config(ConfigKey::new("own.long", ConfigType::Int).with_max_value_bytes(999));
    let mut cluster = TestController::with_plugins(own_keys);
    cluster.start_brokers(1);
    cluster.create_assigned_topic("t", &[&[1]]);

    for (kind, key, limit) in [
        (TOPIC, "retention.ms", 256),
        (TOPIC, "own.short", 256),
        (TOPIC, "own.long", 999),
        (TOPIC, "quorate.placement.spread", 512),
        (GROUP, "consumer.session.timeout.ms", 256),
    ] {
        let mut set = |bytes| {
            let request = set_each(kind, &["t".to_owned()], key, &padded(50_000, bytes));
            cluster.send_request::<IncrementalAlterConfigsResponse>(request).responses.remove(0)
        };
        assert_eq!(set(limit).error_code, NoError, "{key}");

        let refused = set(limit + 1);
        assert_eq!(refused.error_code, InvalidConfig, "{key}");
        assert!(refused.error_message.unwrap().contains(&format!("limit of {limit} bytes")));
    }

    let configs = vec![topic_config("retention.ms", Some(&padded(1, 257)))];
    let topic = CreatableTopic { configs, ..placed_topic("new", 1, 1) };
    assert_eq!(cluster.create_topic(topic).error_code, InvalidConfig);
}

#[test]
fn throttled_replicas_and_the_keys_of_nodes_keep_the_limit_of_kafka() {
    let (mut cluster, _) = cluster_with_throttles(1);
    let change = (SET, "log.retention.ms", Some(&*padded(1, 32_767)));
    assert_eq!(cluster.alter_configs((BROKER, ""), &[change]), NoError);
}

#[test]
fn a_longer_stored_value_can_be_kept_written_back_and_deleted() {
    let long = padded(1, 30_000);
    let mut cluster = cluster_with_value((TOPIC, "old"), "retention.ms", &long);
    cluster.set_topic_config("old", "segment.ms", "1");
    cluster.set_topic_config("old", "retention.ms", &long);

    let request = replace_configs_request("old", &[("retention.ms", &long)]);
    let response: AlterConfigsResponse = cluster.send_request(request);
    assert_eq!(response.responses[0].error_code, NoError);

    let other = padded(2, 30_000);
    let topic = (TOPIC, "old");
    assert_eq!(cluster.alter_configs(topic, &[(SET, "retention.ms", Some(&other))]), InvalidConfig);
    assert_eq!(cluster.alter_configs(topic, &[(DELETE, "retention.ms", None)]), NoError);
}

#[test]
fn only_a_new_group_needs_a_short_name() {
    let key = "share.delivery.count.limit";
    let stored = "s".repeat(30_000);
    let mut cluster = cluster_with_value((GROUP, &stored), key, "3");

    for (name, expected) in [
        (stored, NoError),
        ("n".repeat(1024), NoError),
        ("n".repeat(1025), ErrorCode::InvalidRequest),
    ] {
        assert_eq!(cluster.alter_configs((GROUP, &name), &[(SET, key, Some("4"))]), expected);

        // A retry of the deletion succeeds too.
        for _ in 0..2 {
            assert_eq!(cluster.alter_configs((GROUP, &name), &[(DELETE, key, None)]), NoError);
        }
    }
}

#[test]
fn a_node_has_at_most_64_labels_unless_they_are_stored_already() {
    let stored = labels(100);
    let mut cluster = cluster_with_value((BROKER, "1"), "quorate.labels", &stored);
    cluster.start_brokers(1);
    assert_eq!(cluster.image().broker_settings(NodeId(1)).labels.len(), 100);

    for (value, expected) in [(stored, NoError), (labels(65), InvalidConfig), (labels(64), NoError)]
    {
        let change = (SET, "quorate.labels", Some(&*value));
        assert_eq!(cluster.alter_configs((BROKER, "1"), &[change]), expected);
    }
}

#[test]
fn both_kinds_of_labels_in_the_registration_of_a_worker_count() {
    let mut cluster = Shards::new(1, 1);
    let mut ids = 2..;
    let mut register = |label_count: usize, more_labels: usize, address_bytes: usize| {
        let label = |number| WorkerLabel { name: format!("w{number}"), ..Default::default() };
        let worker = WorkerRegistration {
            labels: (0..label_count).map(label).collect(),
            address: "a".repeat(address_bytes),
            ..Default::default()
        };

        let mut request = cluster.registration(ids.next().unwrap());
        request.log_dirs.clear();
        worker.add_to(&mut request.unknown_tags);
        BrokerLabels { labels: Some(labels(more_labels)), ..Default::default() }
            .add_to(&mut request.unknown_tags);
        cluster.0.send_registration(&request).error_code
    };

    assert_eq!(register(60, 4, 1024), NoError);
    assert_eq!(register(65, 0, 1), InvalidRegistration);
    assert_eq!(register(60, 5, 1), InvalidRegistration);
    assert_eq!(register(0, 0, 1025), InvalidRegistration);
}

#[test]
fn a_registration_has_at_most_64_features() {
    let mut cluster = TestController::new();
    for (count, expected) in [(65, InvalidRegistration), (64, NoError)] {
        let mut request = cluster.registration_request(1);
        let unknown = |number: usize| Feature { name: number.to_string(), ..Default::default() };
        request.features.extend((request.features.len()..count).map(unknown));
        assert_eq!(cluster.send_registration(&request).error_code, expected);
    }
}

#[test]
fn one_request_places_a_limited_number_of_replicas_for_a_topic() {
    let mut cluster = TestController::with_brokers(20);
    let mut create =
        |partitions, factor| cluster.create_topic(placed_topic("t", partitions, factor));
    assert_eq!(create(5_001, 20).error_code, ErrorCode::PolicyViolation);
    assert_eq!(create(5_001, 21).error_code, ErrorCode::InvalidReplicationFactor);
    assert_eq!(create(5_000, 20).error_code, NoError);
}

#[test]
fn an_error_quotes_only_the_start_of_a_name() {
    let mut cluster = TestController::with_brokers(1);
    let long = "x".repeat(30_000);
    let configs = vec![topic_config(&long, Some("1"))];

    for topic in [placed_topic(&long, 1, 1), CreatableTopic { configs, ..placed_topic("t", 1, 1) }]
    {
        let message = cluster.create_topic(topic).error_message.unwrap();
        assert!(message.contains(&long[..249]) && !message.contains(&long[..250]), "{message}");
    }

    // These responses have a message for each partition.
    let topic = TopicPartitions { topic: long.clone(), partitions: vec![0], ..Default::default() };
    let request = ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() };
    let elected: ElectLeadersResponse = cluster.send_request(request);

    let topic = ReassignableTopic {
        name: long.clone(),
        partitions: vec![Default::default()],
        ..Default::default()
    };
    let request = AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() };
    let reassigned: AlterPartitionReassignmentsResponse = cluster.send_request(request);

    for message in [
        &elected.replica_election_results[0].partition_result[0].error_message,
        &reassigned.responses[0].partitions[0].error_message,
    ] {
        let message = message.as_ref().unwrap();
        assert!(message.contains(&long[..249]) && !message.contains(&long[..250]), "{message}");
    }
}

#[test]
fn changes_of_long_configurations_take_steps_that_each_clear_their_elrs() {
    let (mut cluster, names) = cluster_with_throttles(100);
    let from = cluster.node.end();
    let request = set_each(TOPIC, &names, "min.insync.replicas", "2");
    let response: IncrementalAlterConfigsResponse = cluster.send_request(request);

    let changed = response.responses.iter().filter(|result| result.error_code == NoError);
    assert!(changed.map(|result| &result.resource_name).eq(&names));

    // A failover between two batches must not leave a new minimum with the old ELR.
    let batches = cluster.node.log().read(from, cluster.node.end());
    assert!(batches.len() > 3);
    for batch in batches {
        let mut configured = Vec::new();
        let mut cleared = Vec::new();
        for record in batch.records.iter() {
            match &record.data {
                MetadataRecord::Config(record) => configured.push(record.resource_name.clone()),
                MetadataRecord::ClearElr(record) => cleared.push(record.topic_name.clone()),
                _ => {}
            }
        }
        assert_eq!(configured, cleared);
    }
}

#[test]
fn a_minimum_isr_changes_in_steps_if_its_topics_have_many_partitions() {
    let (mut cluster, _) = cluster_with_throttles(0);
    let names = Vec::from_iter((0..4).map(|number| format!("large-{number}")));
    for name in &names {
        assert_eq!(cluster.create_topic(placed_topic(name, 9_000, 1)).error_code, NoError);
    }

    let from = cluster.node.end();
    let request = set_each(TOPIC, &names, "min.insync.replicas", "2");
    let _: IncrementalAlterConfigsResponse = cluster.send_request(request);
    assert!(cluster.node.log().read(from, cluster.node.end()).len() > 1);
}

#[test]
fn large_topics_grow_in_steps_although_they_gain_few_partitions() {
    let (mut cluster, _) = cluster_with_throttles(0);
    let names = Vec::from_iter((0..6).map(|number| format!("large-{number}")));
    for name in &names {
        assert_eq!(cluster.create_topic(placed_topic(name, 9_000, 1)).error_code, NoError);
    }

    let from = cluster.node.end();
    let topics = names.into_iter().map(|name| CreatePartitionsTopic {
        name,
        count: 9_001,
        assignments: None,
        ..Default::default()
    });
    let request = CreatePartitionsRequest { topics: topics.collect(), ..Default::default() };
    let response: CreatePartitionsResponse = cluster.send_request(request);
    assert!(response.results.iter().all(|topic| topic.error_code == NoError));
    assert!(cluster.node.log().read(from, cluster.node.end()).len() > 1);
}

#[test]
fn more_changes_than_fit_into_a_batch_still_fail_as_a_whole() {
    let mut cluster = TestController::new();
    let from = cluster.node.end();
    let names = Vec::from_iter((0..10_001).map(|number| number.to_string()));

    let request = set_each(GROUP, &names, "share.delivery.count.limit", "3");
    let result = cluster.try_send_request::<IncrementalAlterConfigsResponse>(request);
    assert_eq!(result.err(), Some(CommandError::TooLarge));
    assert_eq!(cluster.node.end(), from);
}

#[test]
fn a_description_counts_only_the_stored_bytes_that_it_returns() {
    let (cluster, names) = cluster_with_throttles(200);
    let described_count = |key: &str, is_broker, topic_count: usize| {
        let context = DescribeConfigsContext {
            image: cluster.image(),
            node_id: NodeId(1),
            is_broker,
            static_configs: &Default::default(),
            described_settings: &[],
            topic_config_keys: &Default::default(),
            loggers: None,
            authorizer: ClientAuthorizer::allow_all(),
        };
        let resources = (0..200).map(|index: usize| DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: names[index % topic_count].clone(),
            configuration_keys: Some(vec![key.to_owned()]),
            ..Default::default()
        });
        let request =
            DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
        let results = describe_configs(&context, &request).results;
        results.iter().filter(|result| result.error_code == NoError).count()
    };

    let limit = (4_usize << 20).div_ceil(long_throttle().len());
    assert_eq!(described_count("retention.ms", false, 1), 200);
    assert_eq!([1, 200].map(|topics| described_count(THROTTLE, false, topics)), [limit; 2]);

    // A broker has no thread of Raft to protect, but one topic must not fill its memory.
    assert_eq!(described_count(THROTTLE, true, 200), 200);
    assert!((limit..=limit + 1).contains(&described_count(THROTTLE, true, 1)));
}

#[test]
fn listed_replicas_are_limited_by_the_length_of_the_rules() {
    let mut cluster = TestController::with_brokers(1);
    let rule = format!("rack!={}", "x".repeat(494));
    let mut create = |count| {
        let topic =
            assigned_topic("t", &vec![&[1][..]; count], &[("quorate.placement.pool", &rule)]);
        cluster.create_topic(topic).error_code
    };
    assert_eq!(create(8_001), ErrorCode::PolicyViolation);
    assert_eq!(create(8_000), NoError);
}

#[test]
fn a_request_names_at_most_1000_keys_of_a_topic() {
    let (mut cluster, names) = cluster_with_throttles(1);
    let keys = Vec::from_iter((0..1_001).map(|number| number.to_string()));
    let configs = Vec::from_iter(keys.iter().map(|key| (key.as_str(), "")));

    let mut topic = placed_topic("new", 1, 1);
    topic.configs = Vec::from_iter(keys.iter().map(|key| topic_config(key, Some(""))));
    let created = cluster.create_topic(topic).error_message;
    let mut altered: AlterConfigsResponse =
        cluster.send_request(replace_configs_request(&names[0], &configs));
    for message in [created, altered.responses.remove(0).error_message] {
        assert!(message.unwrap().contains("the limit is 1000"));
    }
}
