//! The settings that would reach only the nodes of a store.

use quorate_metadata::__private::store_settings::StoreSettings;
use quorate_metadata::ConfigResource;
use quorate_protocol::messages::AlterConfigsResponse;
use quorate_types::ErrorCode;

use crate::cluster::{TestController, assigned_topic, replace_configs_request};
use crate::configs::describe_resource;
use crate::sick_nodes::store;

fn retention_ms(cluster: &TestController, topic: &str) -> Option<u128> {
    let configs = cluster.image().configs().values(&ConfigResource::topic(topic));
    StoreSettings::of_topic(&configs).retention_time.map(|time| time.as_millis())
}

#[test]
fn a_setting_that_only_stores_would_ignore_is_refused_with_its_name() {
    let mut cluster = store();
    for (key, value, is_obeyed) in [
        ("cleanup.policy", "compact,delete", false),
        ("max.message.bytes", "4194305", false),
        ("compression.type", "zstd", false),
        ("delete.retention.ms", "1", false),
        ("cleanup.policy", "delete", true),
        ("compression.type", "producer", true),
        ("max.message.bytes", "1000", true),
        ("leader.replication.throttled.replicas", "*", true),
    ] {
        let expected = if is_obeyed { ErrorCode::None } else { ErrorCode::InvalidConfig };
        assert_eq!(cluster.alter_configs((2, "t"), &[(0, key, Some(value))]), expected, "{key}");
        let created = cluster.create_topic(assigned_topic(key, &[&[1]], &[(key, value)]));
        assert_eq!(created.error_code, expected, "{key}");
        assert!(is_obeyed || created.error_message.unwrap().contains(key));
    }

    let set = [(0, "log.retention.bytes", Some("1"))];
    let alter =
        |cluster: &mut TestController| ["", "1"].map(|node| cluster.alter_configs((4, node), &set));
    assert_eq!(alter(&mut cluster), [ErrorCode::InvalidConfig; 2]);

    let for_ever = [(0, "log.retention.ms", Some("-1"))];
    assert_eq!(cluster.alter_configs((4, ""), &for_ever), ErrorCode::InvalidConfig);

    let unclean = [(0, "unclean.leader.election.enable", Some("false"))];
    let errors = ["", "1"].map(|node| cluster.alter_configs((4, node), &unclean));
    assert_eq!(errors, [ErrorCode::None, ErrorCode::InvalidConfig]);

    cluster.register_broker(4);
    cluster.unfence_broker(4);
    assert_eq!(alter(&mut cluster), [ErrorCode::None, ErrorCode::InvalidConfig]);
    cluster.create_topic_with_configs("stock", &[&[4]], &[("cleanup.policy", "compact")]);
}

#[test]
fn a_retention_from_before_the_upgrade_counts_only_when_it_is_set_again() {
    let mut cluster = store();
    cluster.create_topic_with_configs("u", &[&[1]], &[("retention.ms", "5")]);
    assert_eq!(retention_ms(&cluster, "u"), Some(5));

    cluster.alter_configs((2, "u"), &[(1, "quorate.store.retention.ms", None)]);
    cluster.set_topic_config("u", "retention.bytes", "1");
    assert_eq!(retention_ms(&cluster, "u"), None);
    cluster.set_topic_config("u", "retention.ms", "5");
    assert_eq!(retention_ms(&cluster, "u"), Some(5));

    let _: AlterConfigsResponse =
        cluster.send_request(replace_configs_request("u", &[("retention.ms", "5")]));
    assert_eq!(retention_ms(&cluster, "u"), Some(5));
    cluster.alter_configs((2, "u"), &[(1, "retention.ms", None)]);
    assert_eq!(cluster.image().configs().entries(&ConfigResource::topic("u")).count(), 0);
}

#[test]
fn a_topic_is_described_with_the_defaults_that_a_store_uses() {
    let mut cluster = store();
    let created = cluster.create_topic(assigned_topic("u", &[&[1, 2, 3]], &[])).configs.unwrap();
    let created = created.into_iter().map(|config| (config.name, config.value.unwrap()));
    let described = describe_resource(&cluster, 2, "u", None).configs;
    let described = described.into_iter().map(|config| (config.name, config.value.unwrap()));

    let expected = [
        ("cleanup.policy", "delete"),
        ("max.message.bytes", "4194304"),
        ("min.insync.replicas", "2"),
        ("retention.bytes", "-1"),
        ("unclean.leader.election.enable", "false"),
    ];
    let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(Vec::from_iter(created), expected);
    assert_eq!(Vec::from_iter(described), expected);
}
