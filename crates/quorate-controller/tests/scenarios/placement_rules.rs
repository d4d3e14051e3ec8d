//! Labels and weights of brokers, and the placer's rules in requests that name replicas.

use quorate_metadata::balancing::{LABELS_CONFIG, MARK_CONFIG, PAUSED_CONFIG, WEIGHT_CONFIG};
use quorate_placement::LabelPlacer;
use quorate_protocol::extensions::{BrokerLabels, Extension};
use quorate_protocol::messages::AlterConfigsResponse;
use quorate_types::ErrorCode::{InvalidConfig, InvalidReplicaAssignment, None as NoError};
use quorate_types::{ErrorCode, NodeId};

use crate::cluster::{
    TestController, assigned_topic, placed_topic, replace_configs_request, topic_config,
};
use crate::marks::set_broker_config;
use crate::reassignment::reassign_partition;

const ON_SSD: (&str, &str) = (LabelPlacer::POOL_CONFIG, "disk=ssd");

/// Brokers 1 and 2 have an SSD, and 3 to 5 have none.
fn cluster_with_ssds() -> TestController {
    let mut cluster = TestController::with_brokers(5);
    for broker in ["1", "2"] {
        assert_eq!(
            set_broker_config(&mut cluster, broker, LABELS_CONFIG, Some("disk=ssd")),
            NoError
        );
    }
    cluster
}

#[test]
fn the_placer_sees_labels_and_its_refusal_reaches_the_client() {
    let mut cluster = cluster_with_ssds();
    let mut create = |name, pool| {
        let mut topic = placed_topic(name, 6, 2);
        topic.configs = vec![topic_config(LabelPlacer::POOL_CONFIG, Some(pool))];
        cluster.create_topic(topic)
    };
    assert_eq!(create("fast", "disk=ssd").error_code, NoError);
    assert_eq!(create("malformed", "disk").error_code, InvalidConfig);
    let refused = create("mistyped", "disk=sdd").error_message.unwrap();
    assert!(refused.contains("disk=sdd"), "{refused}");

    let replicas = |id| cluster.image().topics().broker_counts(NodeId(id)).replicas;
    assert_eq!([1, 2, 3, 4, 5].map(replicas), [6, 6, 0, 0, 0]);
}

#[test]
fn a_manual_assignment_must_obey_the_rules() {
    let mut cluster = cluster_with_ssds();
    let refused = cluster.create_topic(assigned_topic("t", &[&[1, 2], &[1, 3]], &[ON_SSD]));
    assert_eq!(refused.error_code, InvalidReplicaAssignment);
    assert!(refused.error_message.unwrap().contains("disk=ssd"));

    cluster.create_topic_with_configs("t", &[&[1, 2]], &[ON_SSD]);
    cluster.create_partitions("t", 2, Some(&[&[2, 3]]));
    assert_eq!(cluster.image().topics().partition_count(), 1);
    cluster.create_partitions("t", 2, Some(&[&[2, 1]]));
    assert_eq!(cluster.image().topics().partition_count(), 2);
}

#[test]
fn a_reassignment_may_not_raise_the_violations_but_can_always_be_cancelled() {
    let mut cluster = cluster_with_ssds();
    cluster.create_assigned_topic("t", &[&[3, 4]]);
    cluster.set_topic_config("t", ON_SSD.0, ON_SSD.1);

    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[3, 5])), NoError);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[3, 1])), NoError);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[3, 5])), InvalidReplicaAssignment);
    assert_eq!(reassign_partition(&mut cluster, "t", None), NoError);
}

#[test]
fn invalid_values_and_values_for_the_wrong_resource_are_refused() {
    let mut cluster = TestController::with_brokers(1);
    for (broker, key, value) in [
        ("1", LABELS_CONFIG, "ssd"),
        ("1", LABELS_CONFIG, "a=1,a=2"),
        ("1", WEIGHT_CONFIG, "0"),
        ("1", MARK_CONFIG, "drained"),
        ("1", PAUSED_CONFIG, "true"),
        ("", MARK_CONFIG, "drain"),
        ("", PAUSED_CONFIG, "yes"),
        ("", "quorate.balancer.pause", "true"),
    ] {
        assert_eq!(
            set_broker_config(&mut cluster, broker, key, Some(value)),
            InvalidConfig,
            "{key}={value}"
        );
    }
}

#[test]
fn labels_outlast_the_old_alter_configs_but_not_an_unregistration() {
    let mut cluster = cluster_with_ssds();
    let mut request = replace_configs_request("1", &[("log.cleaner.threads", "2")]);
    request.resources[0].resource_type = 4;
    let response: AlterConfigsResponse = cluster.send_request(request);
    assert_eq!(response.responses[0].error_code, NoError);
    assert_eq!(cluster.image().broker_settings(NodeId(1)).labels.len(), 1);

    assert_eq!(cluster.unregister_broker(1), NoError);
    assert!(cluster.image().broker_settings(NodeId(1)).labels.is_empty());
}

#[test]
fn a_broker_sets_its_own_labels_and_weight_when_it_registers() {
    let mut cluster = TestController::with_brokers(0);
    for (labels, expected) in [("zone", ErrorCode::InvalidRegistration), ("zone=a", NoError)] {
        let mut request = cluster.registration_request(1);
        BrokerLabels { labels: Some(labels.into()), weight: 250, ..Default::default() }
            .add_to(&mut request.unknown_tags);
        assert_eq!(cluster.send_registration(&request).error_code, expected);
    }

    let settings = cluster.image().broker_settings(NodeId(1));
    assert_eq!((settings.labels["zone"].as_str(), settings.weight), ("a", 250));
}
