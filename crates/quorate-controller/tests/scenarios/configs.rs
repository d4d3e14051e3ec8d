//! Changing, validating and describing configurations.

use quorate_config::ConfigType;
use quorate_controller::__private::{
    DescribeClusterContext, DescribeConfigsContext, describe_cluster, describe_configs,
};
use quorate_controller::NodeSetting;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{ConfigKind, ConfigResource, MetadataImage};
use quorate_protocol::messages::controller_registration::{
    ControllerRegistrationRequest, Listener,
};
use quorate_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult,
};
use quorate_protocol::messages::{
    AlterConfigsResponse, ControllerRegistrationResponse, DescribeClusterRequest,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate_protocol::records::{ConfigRecord, TopicRecord, VersionedRecord};
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{ErrorCode, NodeId};

use crate::cluster::{TestController, fixed_uuid, replace_configs_request};

pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;
pub const METRICS: i8 = 16;
pub const GROUP: i8 = 32;

fn cluster_with_topic() -> TestController {
    let mut cluster = TestController::with_brokers(1);
    cluster.create_assigned_topic("t", &[&[1]]);
    cluster
}

#[test]
fn values_are_set_deleted_appended_and_subtracted() {
    let mut cluster = cluster_with_topic();
    let value = |cluster: &TestController, name| {
        cluster.image().configs().topic_config("t", name).map(String::from)
    };
    cluster.set_topic_config("t", "retention.ms", "10");
    assert_eq!(value(&cluster, "retention.ms").as_deref(), Some("10"));
    let steps: [(i8, Option<&str>, Option<&str>); 5] = [
        // Members are appended to the default.
        (2, Some("compact"), Some("delete,compact")),
        (2, Some("compact,delete"), Some("delete,compact")),
        (3, Some("delete"), Some("compact")),
        (3, Some("compact"), Some("")),
        (1, None, None),
    ];
    for (operation, operand, expected) in steps {
        let changes = [(operation, "cleanup.policy", operand)];
        assert_eq!(cluster.alter_configs((TOPIC, "t"), &changes), NoError);
        assert_eq!(value(&cluster, "cleanup.policy").as_deref(), expected);
    }
}

#[test]
fn unchanged_values_are_written_only_for_brokers() {
    let mut cluster = cluster_with_topic();
    cluster.set_topic_config("t", "retention.ms", "10");
    let names = cluster
        .record_names_written_by(|cluster| cluster.set_topic_config("t", "retention.ms", "10"));
    assert!(names.is_empty());
    for _ in 0..2 {
        let names = cluster.record_names_written_by(|cluster| {
            let changes = [(0, "log.cleaner.threads", Some("2"))];
            assert_eq!(cluster.alter_configs((BROKER, "1"), &changes), NoError);
        });
        assert_eq!(names, ["ConfigRecord"]);
    }
}

/// Changes in this order, and their errors: type and name of the resource, operation,
/// configuration, value.
const CONFIG_CHANGES: &str = "
    2  | t   | 0 | retention.ms                | x                   | INVALID_CONFIG
    2  | t   | 0 | no.such                     | x                   | INVALID_CONFIG
    2  | t   | 0 | min.compaction.lag.ms       | 9223372036854775807 | NONE
    2  | t   | 0 | max.compaction.lag.ms       | 5                   | INVALID_CONFIG
    2  | t   | 0 | remote.storage.enable       | true                | INVALID_CONFIG
    2  | t   | 2 | retention.ms                | 1                   | INVALID_CONFIG
    2  | t   | 2 | cleanup.policy              | null                | INVALID_REQUEST
    2  | t   | 3 | retention.ms                | null                | INVALID_REQUEST
    16 | m   | 2 | match                       | null                | INVALID_REQUEST
    4  |     | 0 | log.retention.ms            | null                | INVALID_REQUEST
    32 | g   | 0 | consumer.session.timeout.ms | null                | INVALID_REQUEST
    2  | t   | 7 | retention.ms                | 1                   | INVALID_REQUEST
    2  |     | 0 | retention.ms                | 1                   | INVALID_REQUEST
    2  | a b | 0 | retention.ms                | 1                   | INVALID_TOPIC_EXCEPTION
    2  | u   | 0 | retention.ms                | 1                   | UNKNOWN_TOPIC_OR_PARTITION
    4  | x   | 0 | a                           | 1                   | INVALID_REQUEST
    4  | -1  | 0 | a                           | 1                   | INVALID_REQUEST
    4  | 9   | 0 | a                           | 1                   | BROKER_ID_NOT_REGISTERED
    4  | 3000 | 0 | a                           | 1                   | NONE
    4  | 1   | 0 | min.insync.replicas         | 1                   | INVALID_CONFIG
    4  |     | 1 | min.insync.replicas         | null                | INVALID_CONFIG
    4  |     | 0 | min.insync.replicas         | 2                   | NONE
    8  | 1   | 0 | kafka                       | INFO                | INVALID_REQUEST
    3  | 1   | 0 | a                           | 1                   | UNSUPPORTED_VERSION
    16 | m   | 0 | interval.ms                 | 99                  | INVALID_REQUEST
    16 | m   | 0 | metrics                     | a.b                 | NONE
    16 | m   | 2 | metrics                     | c                   | INVALID_CONFIG
    16 |     | 0 | interval.ms                 | 100                 | INVALID_REQUEST
    32 | g   | 0 | consumer.session.timeout.ms | 1                   | INVALID_CONFIG
    32 | g   | 0 | consumer.session.timeout.ms | 50000               | NONE
    32 |     | 0 | consumer.session.timeout.ms | 50000               | INVALID_REQUEST
";

#[test]
fn invalid_changes_are_rejected() {
    let mut cluster = cluster_with_topic();
    for row in CONFIG_CHANGES.trim().lines() {
        let fields: Vec<&str> = row.split('|').map(str::trim).collect();
        let [kind, resource, operation, name, value, expected] = fields[..] else {
            panic!("invalid row {row}");
        };
        let end = cluster.node.end();
        let value = Some(value).filter(|value| *value != "null");
        let change = (operation.parse().unwrap(), name, value);
        let error = cluster.alter_configs((kind.parse().unwrap(), resource), &[change]);
        assert_eq!(error.to_string(), expected, "{row}");
        assert_eq!(cluster.node.end() != end, error.is_none(), "{row}");
    }
    let long = "x".repeat(32_768);
    let error = cluster.alter_configs((TOPIC, "t"), &[(0, "compression.type", Some(&long))]);
    assert_eq!(error, ErrorCode::InvalidConfig);
}

#[test]
fn an_invalid_change_rejects_all_changes_of_the_resource() {
    let mut cluster = cluster_with_topic();
    let changes = [(0, "retention.ms", Some("10")), (0, "segment.ms", Some("0"))];
    assert_eq!(cluster.alter_configs((TOPIC, "t"), &changes), ErrorCode::InvalidConfig);
    assert_eq!(cluster.image().configs().topic_config("t", "retention.ms"), None);
}

#[test]
fn the_last_change_of_a_key_counts() {
    let mut cluster = cluster_with_topic();
    let twice = [(0, "retention.ms", Some("soon")), (0, "retention.ms", Some("10"))];
    assert_eq!(cluster.alter_configs((TOPIC, "t"), &twice), NoError);
    let image = cluster.image().clone();
    assert_eq!(image.configs().topic_config("t", "retention.ms"), Some("10"));
}

#[test]
fn a_null_value_is_refused_and_keeps_the_stored_value() {
    let mut cluster = cluster_with_topic();
    cluster.set_topic_config("t", "cleanup.policy", "compact");
    let end = cluster.node.end();

    let null = (0, "cleanup.policy", None);
    for changes in [&[null][..], &[null, (0, "cleanup.policy", Some("delete"))]] {
        assert_eq!(cluster.alter_configs((TOPIC, "t"), changes), ErrorCode::InvalidRequest);
    }

    // Kafka's brokers refuse it in the legacy request too. Ours leave the checks to the controller.
    let mut legacy = replace_configs_request("t", &[("cleanup.policy", "")]);
    legacy.resources[0].configs[0].value = None;
    cluster.request_context.is_forwarded = true;
    let response: AlterConfigsResponse = cluster.send_request(legacy);
    assert_eq!(response.responses[0].error_code, ErrorCode::InvalidRequest);

    assert_eq!(cluster.node.end(), end);
    assert_eq!(cluster.image().configs().topic_config("t", "cleanup.policy"), Some("compact"));
}

/// Older releases stored duplicates in lists, and keys that no longer exist.
#[test]
fn topics_with_configurations_of_older_releases_can_be_changed() {
    let stored = |name: &str, value: &str| {
        let record = ConfigRecord {
            resource_type: TOPIC,
            resource_name: "old".into(),
            name: name.into(),
            value: Some(value.into()),
            unknown_tags: Default::default(),
        };
        VersionedRecord::new(0, record)
    };
    let topic = TopicRecord {
        name: "old".into(),
        topic_id: fixed_uuid(9, 9),
        unknown_tags: Default::default(),
    };
    let mut cluster = TestController::with_config(|config| {
        config.bootstrap_records.as_mut().unwrap().push(VersionedRecord::new(0, topic));
        config
            .bootstrap_records
            .as_mut()
            .unwrap()
            .push(stored("cleanup.policy", "compact,compact"));
        config.bootstrap_records.as_mut().unwrap().push(stored("message.format.version", "2.8"));
    });

    let shown = |cluster: &TestController, name: &str| {
        let all = describe_resource(cluster, TOPIC, "old", None);
        let config = all.configs.iter().find(|config| config.name == name);
        config.map(|it| (it.value.clone(), it.is_sensitive, it.config_source))
    };
    cluster.set_topic_config("old", "retention.ms", " 7000 ");

    let compact = shown(&cluster, "cleanup.policy");
    assert_eq!(compact, Some((Some("compact".into()), false, 1)));
    let retention = shown(&cluster, "retention.ms");
    assert_eq!(retention, Some((Some("7000".into()), false, 1)));

    cluster.set_topic_config("old", "internal.segment.bytes", " 100 ");
    let internal = shown(&cluster, "internal.segment.bytes");
    assert_eq!(internal, Some((Some(" 100 ".into()), false, 1)));
}

#[test]
fn duplicate_resources_have_one_result() {
    use quorate_protocol::messages::incremental_alter_configs::{
        AlterConfigsResource, AlterableConfig,
    };
    let mut cluster = cluster_with_topic();
    cluster.create_assigned_topic("u", &[&[1]]);
    let resource = |name: &str, value: &str| AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: name.into(),
        configs: vec![AlterableConfig {
            name: "retention.ms".into(),
            value: Some(value.into()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource("t", "1"), resource("u", "2"), resource("t", "3")],
        ..Default::default()
    };
    let response: IncrementalAlterConfigsResponse = cluster.send_request(request);
    let mut responses: Vec<_> =
        response.responses.iter().map(|r| (r.resource_name.as_str(), r.error_code)).collect();
    responses.sort();
    assert_eq!(responses, [("t", ErrorCode::InvalidRequest), ("u", NoError)]);
    assert_eq!(cluster.image().configs().topic_config("u", "retention.ms"), Some("2"));
}

#[test]
fn alter_configs_replaces_the_configuration() {
    let mut cluster = cluster_with_topic();
    cluster.set_topic_config("t", "retention.ms", "10");
    cluster.set_topic_config("t", "segment.ms", "10");
    let names = cluster.record_names_written_by(|cluster| {
        let request = replace_configs_request("t", &[("retention.ms", "10"), ("flush.ms", "5")]);
        let response: AlterConfigsResponse = cluster.send_request(request);
        assert_eq!(response.responses[0].error_code, NoError);
    });
    assert_eq!(names, ["ConfigRecord", "ConfigRecord"]);
    let resource = ConfigResource::topic("t");
    let entries: Vec<_> = cluster.image().configs().entries(&resource).collect();
    assert_eq!(entries, [("flush.ms", "5"), ("retention.ms", "10")]);
    let response: AlterConfigsResponse =
        cluster.send_request(replace_configs_request("t", &[("flush.ms", "-1")]));
    assert_eq!(response.responses[0].error_code, ErrorCode::InvalidConfig);
}

#[test]
fn changing_the_clusters_min_insync_replicas_clears_every_elr() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    cluster.fence_broker(2);
    assert_eq!(cluster.partition_state("t"), "1 [1] elr [2]");
    let names = cluster.record_names_written_by(|cluster| {
        let changes = [(0, "min.insync.replicas", Some("2"))];
        assert_eq!(cluster.alter_configs((BROKER, ""), &changes), NoError);
    });
    assert_eq!(names, ["ConfigRecord", "ClearElrRecord"]);
    assert_eq!(cluster.partition_state("t"), "1 [1]");
}

#[test]
fn validate_only_changes_nothing() {
    let mut cluster = cluster_with_topic();
    let mut request = replace_configs_request("t", &[("retention.ms", "10")]);
    request.validate_only = true;
    let names = cluster.record_names_written_by(|cluster| {
        let response: AlterConfigsResponse = cluster.send_request(request);
        assert_eq!(response.responses[0].error_code, NoError);
    });
    assert!(names.is_empty());
    assert_eq!(cluster.image().configs().topic_config("t", "retention.ms"), None);
}

/// The settings of the node that responds.
fn node_settings() -> Vec<NodeSetting> {
    let int = Some(ConfigType::Int);
    let text = Some(ConfigType::String);
    vec![
        NodeSetting::new("delegation.token.secret.key", Some("hush"), true, text),
        NodeSetting::new("message.max.bytes", Some("7"), true, int),
        NodeSetting::new("metadata.log.dir", None, false, text),
        NodeSetting::new("my.own.key", Some("hush"), true, None),
        NodeSetting::new("node.id", Some("1"), true, int),
        NodeSetting::new("num.partitions", Some("1"), false, int),
    ]
}

pub fn describe_resource(
    cluster: &TestController,
    kind: i8,
    name: &str,
    keys: Option<&[&str]>,
) -> DescribeConfigsResult {
    let resource = DescribeConfigsResource {
        resource_type: kind,
        resource_name: name.into(),
        configuration_keys: keys.map(|keys| keys.iter().map(ToString::to_string).collect()),
        ..Default::default()
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        ..Default::default()
    };
    let settings = [("log.retention.hours", "2"), ("log.retention.minutes", "90")];
    let context = DescribeConfigsContext {
        is_broker: false,
        image: cluster.image(),
        node_id: NodeId(1),
        static_configs: &settings.map(|(name, value)| (name.to_string(), value.to_string())).into(),
        described_settings: &node_settings(),
        topic_config_keys: &Default::default(),
        loggers: None,
        authorizer: ClientAuthorizer::allow_all(),
    };
    let mut response = describe_configs(&context, &request);
    response.results.remove(0)
}

#[test]
fn the_size_of_a_describe_response_is_limited() {
    let cluster = cluster_with_topic();
    let again = DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: "t".into(),
        configuration_keys: Some(vec!["segment.ms".into()]),
        ..Default::default()
    };
    let request = DescribeConfigsRequest { resources: vec![again; 4000], ..Default::default() };
    let context = DescribeConfigsContext {
        is_broker: false,
        image: cluster.image(),
        node_id: NodeId(1),
        static_configs: &Default::default(),
        described_settings: &[],
        topic_config_keys: &Default::default(),
        loggers: None,
        authorizer: ClientAuthorizer::allow_all(),
    };
    let response = describe_configs(&context, &request);
    let refused = |result: &DescribeConfigsResult| result.error_code == ErrorCode::PolicyViolation;
    assert_eq!(response.results.len(), 4000);
    assert_eq!(response.results.iter().position(refused), Some(2703));
    assert!(response.results[2703..].iter().all(refused));
}

#[test]
fn a_topic_is_described_with_values_and_sources() {
    let mut cluster = cluster_with_topic();
    cluster.set_topic_config("t", "segment.ms", "10");
    let changes = [(0, "log.roll.ms", Some("20"))];
    assert_eq!(cluster.alter_configs((BROKER, "1"), &changes), NoError);
    assert_eq!(cluster.alter_configs((BROKER, ""), &changes), NoError);

    let all = describe_resource(&cluster, TOPIC, "t", None);
    assert_eq!((all.error_code, all.configs.len()), (NoError, 37));
    let find = |name: &str| all.configs.iter().find(|config| config.name == name).expect(name);

    let segment = find("segment.ms");
    assert_eq!((segment.value.as_deref(), segment.config_source), (Some("10"), 1));
    let synonyms: Vec<_> = segment
        .synonyms
        .iter()
        .map(|synonym| (synonym.name.as_str(), synonym.value.as_deref(), synonym.source))
        .collect();
    assert_eq!(
        synonyms,
        [
            ("segment.ms", Some("10"), 1),
            ("log.roll.ms", Some("20"), 2),
            ("log.roll.ms", Some("20"), 3),
            ("log.roll.hours", Some("168"), 5),
        ]
    );

    // Minutes take precedence over hours, and both are converted to milliseconds. Kafka reports the
    // source as a default, because the first synonym, `log.retention.ms`, is not set.
    let retention = find("retention.ms");
    assert_eq!((retention.value.as_deref(), retention.config_source), (Some("5400000"), 5));
    assert_eq!(find("min.insync.replicas").config_source, 3);
    assert_eq!(find("cleanup.policy").config_type, 7);

    let one = describe_resource(&cluster, TOPIC, "t", Some(&["segment.ms", "no.such"]));
    assert_eq!(one.configs.len(), 1);
    assert_eq!(
        describe_resource(&cluster, TOPIC, "u", None).error_code,
        ErrorCode::UnknownTopicOrPartition
    );
    assert_eq!(
        describe_resource(&cluster, TOPIC, "", None).error_code,
        ErrorCode::InvalidTopicException
    );
}

/// The expected values are those of Kafka 4.4.
#[test]
fn the_default_of_a_group_is_the_setting_of_the_node_within_its_limits() {
    let mut cluster = cluster_with_topic();
    let changes = [(0, "group.share.assignment.interval.ms", Some("99999"))];
    assert_eq!(cluster.alter_configs((BROKER, ""), &changes), NoError);

    let group = describe_resource(&cluster, GROUP, "g", None);
    let described = |name| {
        let config = group.configs.iter().find(|config| config.name == name)?;
        Some((config.value.as_deref()?, config.config_source))
    };
    assert_eq!(described("share.assignment.interval.ms"), Some(("15000", 3)));
    assert_eq!(described("streams.assignor.name"), Some(("sticky", 5)));
    assert_eq!(described("streams.num.warmup.replicas"), None, "it is internal");
}

/// The expected values are those of Kafka 4.4.
#[test]
fn a_throttled_rate_is_described_as_it_was_set_and_without_a_default() {
    let mut cluster = cluster_with_topic();
    let name = "leader.replication.throttled.rate";
    assert_eq!(cluster.alter_configs((BROKER, "1"), &[(0, name, Some("+7"))]), NoError);

    let node = describe_resource(&cluster, BROKER, "1", None);
    let rate = node.configs.iter().find(|config| config.name == name).unwrap();
    assert_eq!((rate.value.as_deref(), rate.read_only), (Some("+7"), false));
    assert!(rate.synonyms.iter().all(|synonym| synonym.source == 2), "{rate:?}");
}

/// The expected value is that of Kafka 4.4.
#[test]
fn dynamic_config_providers_are_described_without_duplicates() {
    let mut cluster = cluster_with_topic();
    let name = "config.providers";
    assert_eq!(cluster.alter_configs((BROKER, "1"), &[(0, name, Some("c, a, c"))]), NoError);

    let node = describe_resource(&cluster, BROKER, "1", None);
    let providers = node.configs.iter().find(|config| config.name == name).unwrap();
    assert_eq!(providers.value.as_deref(), Some("c,a"));
}

#[test]
fn groups_metrics_and_nodes_are_described() {
    let mut cluster = cluster_with_topic();
    let group = describe_resource(&cluster, GROUP, "g", None);
    assert_eq!(group.configs.len(), 21);
    let metrics = describe_resource(&cluster, METRICS, "m", None);
    assert_eq!(metrics.configs.len(), 3);

    let changes = [
        (0, "ssl.key.password", Some("hush")),
        (0, "message.max.bytes", Some("1000")),
        (0, "rsm.config.s3.access.key.id", Some("hush")),
    ];
    assert_eq!(cluster.alter_configs((BROKER, "1"), &changes), NoError);

    let broker = describe_resource(&cluster, BROKER, "1", None);
    let names = [
        "delegation.token.secret.key",
        "message.max.bytes",
        "metadata.log.dir",
        "min.insync.replicas",
        "my.own.key",
        "node.id",
        "num.partitions",
        "rsm.config.s3.access.key.id",
        "ssl.key.password",
    ];
    assert!(broker.configs.len() > 300);
    let named = names.map(|name| broker.configs.iter().find(|it| it.name == name).unwrap());
    let shown: Vec<_> = named
        .iter()
        .map(|config| {
            (
                config.name.as_str(),
                config.value.as_deref(),
                config.config_source,
                config.is_sensitive,
            )
        })
        .collect();
    assert_eq!(
        shown,
        [
            ("delegation.token.secret.key", None, 4, true),
            ("message.max.bytes", Some("1000"), 2, false),
            ("metadata.log.dir", None, 5, false),
            ("min.insync.replicas", Some("1"), 3, false),
            ("my.own.key", None, 4, true),
            ("node.id", Some("1"), 4, false),
            ("num.partitions", Some("1"), 5, false),
            ("rsm.config.s3.access.key.id", None, 2, true),
            // Nodes accept it only for a listener.
            ("ssl.key.password", None, 5, true),
        ]
    );

    let bytes = named[1];
    let synonyms = bytes.synonyms.iter();
    let synonyms: Vec<_> = synonyms.map(|it| (it.value.as_deref(), it.source)).collect();
    assert_eq!(synonyms, [(Some("1000"), 2), (Some("7"), 4), (Some("1048588"), 5)]);
    assert_eq!(
        named.map(|it| it.read_only),
        [true, false, true, false, true, true, true, true, false]
    );

    // A node does not describe other nodes.
    let other = describe_resource(&cluster, BROKER, "2", None);
    assert_eq!(other.error_code, ErrorCode::InvalidRequest);
    assert_eq!(
        other.error_message.as_deref(),
        Some("Unexpected broker id, expected 1 or empty string, but received 2")
    );
    let none = describe_resource(&cluster, BROKER, "one", None);
    assert_eq!(none.error_code, ErrorCode::InvalidRequest);
    let all = describe_resource(&cluster, BROKER, "", None);
    assert_eq!(all.configs[0].name, "min.insync.replicas");
    assert_eq!(describe_resource(&cluster, 3, "x", None).error_code, ErrorCode::InvalidRequest);
    assert_eq!(ConfigKind(GROUP), ConfigKind::GROUP);
}

#[test]
fn describe_cluster_lists_the_controllers_with_a_listener() {
    let mut cluster = TestController::new();
    for (id, name) in [(100, "CONTROLLER"), (101, "CONTROLLER"), (102, "OTHER")] {
        let listener = Listener {
            name: name.into(),
            host: format!("host-{id}"),
            port: 9093,
            ..Default::default()
        };
        let _: ControllerRegistrationResponse =
            cluster.send_request(ControllerRegistrationRequest {
                controller_id: id,
                listeners: vec![listener],
                ..Default::default()
            });
    }

    let describe_controllers = |image: &MetadataImage, endpoint_type, version, leader| {
        let request = DescribeClusterRequest { endpoint_type, ..Default::default() };
        let context = DescribeClusterContext {
            image,
            cluster_id: "stories",
            listener: "CONTROLLER",
            leader: Some(NodeId(leader)),
            authorizer: ClientAuthorizer::allow_all(),
        };
        describe_cluster(&context, &request, version)
    };
    let response = describe_controllers(cluster.image(), 2, 1, 101);
    let nodes: Vec<_> = response.brokers.iter().map(|node| node.broker_id).collect();
    assert_eq!(
        (response.error_code, response.controller_id, nodes),
        (NoError, 101, vec![100, 101])
    );

    use ErrorCode::*;
    let current = cluster.image();
    let empty = MetadataImage::default();
    let older = TestController::at_metadata_version(14);
    let older = older.image();
    for (image, endpoint_type, version, leader, error) in [
        // Clients retry after this error, but not if the controller id is -1.
        (current, 2, 1, 102, NotController),
        (current, 1, 1, 100, MismatchedEndpointType),
        (current, 3, 1, 100, UnsupportedEndpointType),
        (current, 1, 0, 100, InvalidRequest),
        (older, 2, 1, 100, UnsupportedVersion),
        // A controller that has just started: clients retry.
        (&empty, 2, 1, 100, NotController),
    ] {
        let response = describe_controllers(image, endpoint_type, version, leader);
        assert_eq!(response.error_code, error, "{endpoint_type} {version}");
    }
}

#[test]
fn tls_and_sasl_settings_can_be_changed_only_for_brokers() {
    const CONTROLLER: &str = "3000";
    let mut cluster = TestController::new();
    cluster.start_brokers(1);

    for key in [
        "listener.name.controller.ssl.keystore.location",
        "ssl.truststore.location",
        "listener.name.controller.plain.sasl.jaas.config",
        "listener.name.controller.sasl.enabled.mechanisms",
        "sasl.jaas.config",
    ] {
        let set = [(0, key, Some("/new.pem"))];
        assert_eq!(cluster.alter_configs((BROKER, "1"), &set), NoError);
        for name in [CONTROLLER, ""] {
            assert_eq!(cluster.alter_configs((BROKER, name), &set), ErrorCode::InvalidConfig);
            assert_eq!(cluster.alter_configs((BROKER, name), &[(1, key, None)]), NoError);
        }
    }

    for key in ["listener.name.ssl.max.connections", "listener.name.sasl.max.connections"] {
        assert_eq!(cluster.alter_configs((BROKER, CONTROLLER), &[(0, key, Some("100"))]), NoError);
    }
}

/// The first key is one of Kafka 4.4.1-rc1, whose brokers apply it for the whole cluster.
#[test]
fn an_unknown_tls_or_sasl_key_is_stored_like_any_unknown_key() {
    let mut cluster = TestController::new();
    cluster.start_brokers(1);

    for key in ["ssl.max.net.write.buffer.bytes", "listener.name.a.ssl.new.key", "sasl.new.key"] {
        for name in ["", "1", "3000"] {
            let error = cluster.alter_configs((BROKER, name), &[(0, key, Some("131072"))]);
            assert_eq!(error, NoError, "{key} of {name:?}");
        }
    }
}

#[test]
fn a_protection_that_nodes_read_only_at_their_start_is_not_stored() {
    let mut cluster = cluster_with_topic();
    for (key, value) in [
        ("quorate.protected.topics", "orders"),
        ("delete.topic.enable", "false"),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "false"),
        ("super.users", "User:admin"),
        ("quorate.open.access", "false"),
    ] {
        for node in ["3000", "1", ""] {
            let error = cluster.alter_configs((BROKER, node), &[(0, key, Some(value))]);
            assert_eq!(error, ErrorCode::InvalidConfig, "{key} of {node:?}");
            assert_eq!(cluster.alter_configs((BROKER, node), &[(1, key, None)]), NoError);
        }
    }
}

/// A request that validates one new value.
pub fn validation_request(
    resource: (i8, &str),
    key: &str,
    value: &str,
) -> IncrementalAlterConfigsRequest {
    use quorate_protocol::messages::incremental_alter_configs::{
        AlterConfigsResource, AlterableConfig,
    };
    let config = AlterableConfig::set_or_delete(key, Some(value.into()));
    let resources = vec![AlterConfigsResource {
        resource_type: resource.0,
        resource_name: resource.1.into(),
        configs: vec![config],
        ..Default::default()
    }];
    IncrementalAlterConfigsRequest { resources, validate_only: true, ..Default::default() }
}

#[test]
fn values_are_checked_for_their_length_their_owner_and_whether_brokers_can_load_them() {
    let mut cluster = cluster_with_topic();
    cluster.node.log_mut().other_voters = Some(vec![NodeId(101)]);
    let observer = ControllerRegistrationRequest { controller_id: 102, ..Default::default() };
    let _: ControllerRegistrationResponse = cluster.send_request(observer);

    let long = "x".repeat(32_768);
    for (resource, key, value, refusal) in [
        ((BROKER, "101"), "a", &long[1..], None),
        ((BROKER, "102"), "a", "1", None),
        ((BROKER, "101"), "a", &long, Some("maximum value size")),
        ((BROKER, "101"), "quorate.registered.weight", "1", Some("Only the node itself")),
        ((BROKER, "101"), "ssl.protocol", "TLS", Some("SIGHUP")),
        ((BROKER, "101"), "sasl.jaas.config", "x", Some("restart it")),
        ((BROKER, ""), "ssl.protocol", "TLS", Some("whole cluster")),
        ((TOPIC, "t"), "segment.index.bytes", "11", Some("less than 12 bytes")),
        ((TOPIC, "t"), "cordoned.log.dirs", "/a", Some("Unknown topic config")),
    ] {
        let request = validation_request(resource, key, value);
        let response: IncrementalAlterConfigsResponse = cluster.send_request(request);
        let message = response.responses[0].error_message.as_ref();
        match refusal {
            Some(reason) => assert!(message.unwrap().contains(reason), "{message:?}"),
            None => assert_eq!(message, None),
        }
    }
}

#[test]
fn appended_members_are_split_as_in_java() {
    let mut cluster = TestController::new();
    for (stored, appended, expected) in [("", "a", "a"), ("a", ",", "a"), ("a", "", "a,")] {
        cluster.alter_configs((BROKER, ""), &[(0, "metric.reporters", Some(stored))]);
        cluster.alter_configs((BROKER, ""), &[(2, "metric.reporters", Some(appended))]);
        assert_eq!(cluster.image().configs().cluster_config("metric.reporters"), Some(expected));
    }
}

#[test]
fn a_node_shows_no_secrets_and_no_unset_internal_keys_or_quotas() {
    let mut cluster = cluster_with_topic();
    for node in ["", "1"] {
        let code = cluster.alter_configs((BROKER, node), &[(0, "plugin.key", Some("hush"))]);
        assert_eq!(code, NoError);

        let shown = format!("{:?}", describe_resource(&cluster, BROKER, node, None));
        assert!(shown.contains("plugin.key"));
        for hidden in ["hush", "log.initial.task.delay.ms", "leader.replication.throttled.rate"] {
            assert!(!shown.contains(hidden), "{hidden}");
        }
    }
    assert!(!format!("{:?}", node_settings()).contains("hush"));
}

#[test]
fn the_cluster_is_described_with_only_its_own_values_that_take_effect() {
    let mut cluster = TestController::without_elr(0);
    let paused = quorate_metadata::balancing::PAUSED_CONFIG;
    let changes =
        [(0, "message.max.bytes", Some("9")), (0, "node.id", Some("9")), (0, paused, Some("true"))];
    assert_eq!(cluster.alter_configs((BROKER, ""), &changes), NoError);

    let configs = describe_resource(&cluster, BROKER, "", None).configs;
    let shown = configs.iter().map(|key| (&*key.name, key.read_only, key.synonyms.len()));
    assert_eq!(Vec::from_iter(shown), [("message.max.bytes", false, 1), (paused, false, 1)]);

    // Other resources have no such defaults.
    for kind in [GROUP, METRICS] {
        let result = describe_resource(&cluster, kind, "", None);
        assert_eq!(result.error_code, ErrorCode::InvalidRequest);
    }
}

#[test]
fn an_internal_key_of_a_group_is_described_if_the_group_or_the_node_sets_it() {
    let key = "share.assignor.offload.enable";
    for (resource, name) in [((GROUP, "g"), key), ((BROKER, ""), &format!("group.{key}"))] {
        let mut cluster = TestController::new();
        cluster.alter_configs(resource, &[(0, name, Some("false"))]);
        let configs = describe_resource(&cluster, GROUP, "g", Some(&[key])).configs;
        assert_eq!(configs[0].value.as_deref(), Some("false"));
    }
}
