//! Values that Kafka has stored, and that a request to quorate could not create. The expected
//! results are those of Kafka 4.4.0, unless a test says otherwise.

use quorate_metadata::authorizer::{AuthorizerConfig, ClientAuthorizer};
use quorate_metadata::{AclOperation, AclPermission, MetadataVersion};
use quorate_protocol::messages::AlterConfigsResponse;
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::records::{
    AccessControlEntryRecord, ClientQuotaRecord, ConfigRecord, EntityData, TopicRecord,
    VersionedRecord,
};
use quorate_types::ErrorCode::{InvalidConfig, InvalidRequest, None as NoError};

use crate::acls::{cluster_with_authorizer_at, create_acls, topic_read_acl};
use crate::cluster::{TestController, fixed_uuid, placed_topic, replace_configs_request};
use crate::configs::{BROKER, GROUP, METRICS, TOPIC, describe_resource};
use crate::mutation_quota::set_mutation_rate;

const SET: i8 = 0;
const DELETE: i8 = 1;

const CLIENTS: [&str; 6] = [
    "127.0.5.1",
    "127.0.8.1",
    "127.0.10.1",
    "0:0:0:0:0:0:0:1",
    "2001:db8:0:0:0:0:a00:1",
    "fe80:0:0:0:0:0:0:1",
];

fn cluster_with_records(records: Vec<VersionedRecord>) -> TestController {
    TestController::with_config(|config| config.bootstrap_records.as_mut().unwrap().extend(records))
}

/// A cluster with the topic `old`, and one stored configuration.
pub fn cluster_with_value(resource: (i8, &str), key: &str, value: &str) -> TestController {
    let topic =
        TopicRecord { name: "old".into(), topic_id: fixed_uuid(9, 9), ..Default::default() };
    let config = ConfigRecord {
        resource_type: resource.0,
        resource_name: resource.1.into(),
        name: key.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    cluster_with_records(vec![VersionedRecord::new(0, topic), VersionedRecord::new(0, config)])
}

#[test]
fn a_removed_key_is_ignored_and_cannot_be_set_again() {
    for (kind, key, value, other_key, error) in [
        (TOPIC, "message.format.version", "2.8", "retention.ms", InvalidConfig),
        (TOPIC, "message.downconversion.enable", "false", "retention.ms", InvalidConfig),
        (TOPIC, "message.timestamp.difference.max.ms", "1", "retention.ms", InvalidConfig),
        (GROUP, "removed", "1", "consumer.session.timeout.ms", InvalidConfig),
        (METRICS, "removed", "1", "interval.ms", InvalidRequest),
    ] {
        let resource = (kind, "old");
        let mut cluster = cluster_with_value(resource, key, value);
        assert_eq!(cluster.alter_configs(resource, &[(SET, other_key, Some("50000"))]), NoError);

        let described = describe_resource(&cluster, kind, "old", Some(&[key, other_key]));
        let names: Vec<_> = described.configs.iter().map(|config| &config.name).collect();
        assert_eq!(names, [other_key]);

        assert_eq!(cluster.alter_configs(resource, &[(SET, key, Some(value))]), error);
        assert_eq!(cluster.alter_configs(resource, &[(DELETE, key, None)]), NoError);
        assert!(cluster.image().configs().iter().all(|(_, name, _)| name != key));
    }
}

#[test]
fn a_stored_value_blocks_other_changes_only_if_kafka_rejects_it() {
    for (kind, key, value, expected) in [
        (TOPIC, "cleanup.policy", "", NoError),
        (TOPIC, "segment.index.bytes", "4", NoError),
        (TOPIC, "min.insync.replicas", " 2", NoError),
        (TOPIC, "min.cleanable.dirty.ratio", "NaN", NoError),
        (TOPIC, "leader.replication.throttled.replicas", "0:1, 1:2", NoError),
        (TOPIC, "leader.replication.throttled.replicas", "0:1,,0:1", NoError),
        (TOPIC, "segment.bytes", "1000", InvalidConfig),
        (METRICS, "metrics", "a,,b", InvalidConfig),
        (METRICS, "match", "client_id=(?<!a*)b", NoError),
        (METRICS, "match", r"client_id=\N{DIGIT ONE}", NoError),
        (METRICS, "match", "client_id=[a&&]", NoError),
    ] {
        let resource = (kind, "old");
        let mut cluster = cluster_with_value(resource, key, value);
        let change = (SET, if kind == TOPIC { "retention.ms" } else { "interval.ms" }, Some("500"));
        assert_eq!(cluster.alter_configs(resource, &[change]), expected, "{key}={value}");
        assert_eq!(cluster.alter_configs(resource, &[change, (DELETE, key, None)]), NoError);
    }
}

/// This result is not Kafka's. The operator needs to see the value in order to correct it.
#[test]
fn a_value_that_is_no_longer_valid_is_described_as_stored() {
    let cluster = cluster_with_value((TOPIC, "old"), "segment.bytes", "1000");
    let described = describe_resource(&cluster, TOPIC, "old", Some(&["segment.bytes"]));
    assert_eq!(described.configs[0].value.as_deref(), Some("1000"));
}

#[test]
fn a_stored_value_of_nodes_can_be_written_back() {
    for (key, value, expected) in [
        ("log.message.format.version", "2.8", NoError),
        ("log.index.size.max.bytes", "8", NoError),
        ("ssl.protocol", "TLSv1.2", NoError),
        // Kafka accepts this, as a request to reload the store.
        ("ssl.keystore.location", "/key.pem", InvalidConfig),
    ] {
        let mut cluster = cluster_with_value((BROKER, ""), key, value);
        let mut request =
            replace_configs_request("", &[(key, value), ("min.insync.replicas", "2")]);
        request.resources[0].resource_type = BROKER;
        let response: AlterConfigsResponse = cluster.send_request(request);
        assert_eq!(response.responses[0].error_code, expected, "{key}");
    }
}

#[test]
fn blanks_beside_true_do_not_enable_unclean_elections() {
    for (value, expected) in [("TRUE", "2! [2]"), (" true", "- [1]")] {
        let mut cluster = TestController::without_elr(2);
        let configs = [("unclean.leader.election.enable", value)];
        cluster.create_topic_with_configs("t", &[&[1, 2]], &configs);
        cluster.fence_broker(2);
        cluster.unfence_broker(2);
        cluster.fence_broker(1);
        assert_eq!(cluster.partition_state("t"), expected, "{value:?}");
    }
}

#[test]
fn a_quota_that_is_not_finite_limits_nothing_and_can_be_removed() {
    for value in [f64::NAN, f64::INFINITY] {
        let user =
            EntityData { entity_type: "user".into(), entity_name: None, ..Default::default() };
        let key = "controller_mutation_rate".into();
        let quota = ClientQuotaRecord { entity: vec![user], key, value, ..Default::default() };
        let mut cluster = cluster_with_records(vec![VersionedRecord::new(0, quota)]);
        cluster.start_brokers(1);

        for name in ["a", "b"] {
            let response = cluster.create_topics(vec![placed_topic(name, 20, 1)]);
            assert_eq!((response.topics[0].error_code, response.throttle_time_ms), (NoError, 0));
        }
        set_mutation_rate(&mut cluster, &[("user", None)], None);
        assert_eq!(cluster.image().client_quotas().entities().count(), 0);
    }
}

/// An `x` for each of the [`CLIENTS`] to which a stored ACL applies. The metadata.version is older
/// than ACLs for networks.
fn matched_clients(host: &str, permission: AclPermission) -> String {
    let acl = |id, host: &str, permission: AclPermission| {
        let record = AccessControlEntryRecord {
            id: fixed_uuid(9, id),
            resource_type: 2,
            resource_name: "t".into(),
            pattern_type: 3,
            principal: "User:a".into(),
            host: host.into(),
            operation: AclOperation::READ.0,
            permission_type: permission.0,
            ..Default::default()
        };
        VersionedRecord::new(0, record)
    };
    let is_denial = permission == AclPermission::DENY;
    let mut records = vec![acl(1, host, permission)];
    if is_denial {
        records.push(acl(2, "*", AclPermission::ALLOW));
    }

    let cluster = cluster_with_records(records);
    let config = AuthorizerConfig::default();
    let user = "User:a".parse().unwrap();
    String::from_iter(CLIENTS.map(|client| {
        let authorizer = ClientAuthorizer::new(Some(&config), None, cluster.image(), &user, client);
        if authorizer.allows_topic(AclOperation::READ, "t") == is_denial { '-' } else { 'x' }
    }))
}

#[test]
fn networks_are_enforced_and_accepted_as_in_kafka() {
    let lines = include_str!("../data/stock-4.4.0-networks.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#')) {
        let [host, validity, clients] = line.split('|').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        assert_eq!(matched_clients(host, AclPermission::DENY), clients, "{line}");
        assert_eq!(matched_clients(host, AclPermission::ALLOW), clients, "{line}");

        let mut cluster = cluster_with_authorizer_at(MetadataVersion::V4_4_IV1);
        let acl = AclCreation { host: host.into(), ..topic_read_acl(3, "t") };
        let expected = if validity == "valid" { NoError } else { InvalidRequest };
        assert_eq!(create_acls(&mut cluster, vec![acl])[0].0, expected, "{line}");
    }
}

/// Kafka's result depends on the network interfaces of the machine.
#[test]
fn a_denial_for_one_interface_applies_to_all_interfaces() {
    for host in ["fe80::%eth0/64", "[fe80::%eth0]/64"] {
        assert_eq!(matched_clients(host, AclPermission::DENY), "-----x", "{host}");
        assert_eq!(matched_clients(host, AclPermission::ALLOW), "------", "{host}");
    }
}

#[test]
fn a_new_topic_skips_an_invalid_default_and_shows_the_internal_keys_that_it_sets() {
    let mut cluster = cluster_with_value((BROKER, ""), "log.cleanup.policy", "shred");
    cluster.start_brokers(1);
    let own = ("internal.segment.bytes", "100");
    let created = cluster.create_topic(crate::cluster::assigned_topic("t", &[&[1]], &[own]));

    let configs = created.configs.unwrap();
    for (name, value) in [own, ("cleanup.policy", "delete")] {
        assert!(configs.iter().any(|key| key.name == name && key.value.as_deref() == Some(value)));
    }
}
