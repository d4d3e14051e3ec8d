//! A new cluster has safer defaults than Kafka's. An existing cluster keeps its minimum ISR.

use std::time::Duration;

use quorate_controller::ControllerConfig;
use quorate_kafka_node::health::{HealthReport, HealthRequest, MAX_EXAMPLES};
use quorate_kafka_node::startup::default_bootstrap_records;
use quorate_metadata::ConfigKind;
use quorate_protocol::messages::alter_configs::AlterConfigsResource;
use quorate_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreatableTopicResult,
};
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::incremental_alter_configs::{self, AlterableConfig};
use quorate_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, DescribeConfigsRequest, DescribeQuorumRequest,
    IncrementalAlterConfigsRequest, Response,
};
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

const MIN_ISR: &str = "min.insync.replicas";

fn create(
    cluster: &mut TestCluster,
    active: NodeId,
    name: &str,
    factor: i16,
) -> CreatableTopicResult {
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: factor,
        ..Default::default()
    };
    create_topic(cluster, active, topic)
}

fn create_topic(
    cluster: &mut TestCluster,
    active: NodeId,
    topic: CreatableTopic,
) -> CreatableTopicResult {
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let Some(Response::CreateTopics(mut response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    response.topics.remove(0)
}

/// Runs a cluster that has begun without the marker, as those of Kafka and of 0.1.0 have.
pub fn existing_cluster(broker_count: i32) -> (TestCluster, NodeId) {
    let mut config = ControllerConfig::default();
    config.bootstrap_records = Some(default_bootstrap_records());
    let mut cluster = TestCluster::formatted(3, broker_count);
    cluster.set_controller_config(config);
    cluster.start_until_ready();

    cluster.set_controller_config(ControllerConfig::default());
    (1..=3).for_each(|n| cluster.kill(controller(n)));
    (1..=3).for_each(|n| cluster.start(controller(n)));
    let active = cluster.wait_until_ready();
    (cluster, active)
}

/// Sets a dynamic value of a broker, or without a broker one of the cluster.
fn set(cluster: &mut TestCluster, active: NodeId, node: Option<NodeId>, key: &str, value: &str) {
    let resources = vec![incremental_alter_configs::AlterConfigsResource {
        resource_type: ConfigKind::BROKER.0,
        resource_name: node.map(|id| id.to_string()).unwrap_or_default(),
        configs: vec![AlterableConfig::set_or_delete(key, Some(value.to_owned()))],
        ..Default::default()
    }];
    let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
    let Some(Response::IncrementalAlterConfigs(response)) = cluster.call(active, &request.into())
    else {
        panic!("no response");
    };
    assert_eq!(response.responses[0].error_code, ErrorCode::None);
}

fn described_factor(cluster: &mut TestCluster, node: NodeId) -> String {
    let resources = vec![DescribeConfigsResource {
        resource_type: ConfigKind::BROKER.0,
        resource_name: node.to_string(),
        configuration_keys: Some(vec!["default.replication.factor".to_owned()]),
        ..Default::default()
    }];
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let Some(Response::DescribeConfigs(response)) = cluster.call(node, &request.into()) else {
        panic!("no response");
    };
    response.results[0].configs[0].value.clone().unwrap()
}

fn kill_until_fenced(cluster: &mut TestCluster, active: NodeId, id: NodeId) {
    cluster.kill(id);
    let is_fenced =
        |cluster: &TestCluster| cluster.image(active).unwrap().broker(id).unwrap().fenced;
    assert!(cluster.run_until(Duration::from_mins(1), is_fenced));
}

fn min_isr(cluster: &TestCluster, node: NodeId) -> Option<&str> {
    cluster.image(node).unwrap().configs().cluster_config(MIN_ISR)
}

pub fn notes(cluster: &mut TestCluster, active: NodeId) -> String {
    let mut request = DescribeQuorumRequest::default();
    HealthRequest { checks_metadata: true, ..Default::default() }.add_to_request(&mut request);
    let Some(Response::DescribeQuorum(response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    HealthReport::from_response(&response).unwrap().metadata.notes.join("\n")
}

#[test]
fn a_new_cluster_has_three_replicas_and_a_minimum_isr_of_two() {
    let (mut cluster, active) = TestCluster::running(3, 4);
    assert_eq!(create(&mut cluster, active, "orders", -1).replication_factor, 3);
    assert_eq!(min_isr(&cluster, active), Some("2"));
    assert!(!notes(&mut cluster, active).contains(MIN_ISR));
}

#[test]
fn nodes_describe_the_factor_that_topics_get() {
    let (mut cluster, active) = TestCluster::running(1, 3);
    assert_eq!(described_factor(&mut cluster, active), "3");
    assert_eq!(described_factor(&mut cluster, broker(1)), "3");

    let mut config = ControllerConfig::default();
    config.default_replication_factor = 2;
    cluster.set_controller_config(config);
    cluster.kill(active);
    cluster.start(active);
    cluster.wait_until_ready();
    assert_eq!(described_factor(&mut cluster, active), "2");
}

#[test]
fn a_single_voter_does_not_count_a_drained_broker() {
    let (mut cluster, active) = TestCluster::running(1, 3);
    set(&mut cluster, active, Some(broker(3)), "quorate.mark", "drain");
    assert_eq!(create(&mut cluster, active, "orders", -1).replication_factor, 2);

    let refused = create(&mut cluster, active, "named", 3);
    assert_eq!(refused.error_code, ErrorCode::InvalidReplicationFactor);
}

#[test]
fn only_a_single_voter_accepts_fewer_brokers() {
    let (mut cluster, active) = TestCluster::running(3, 2);
    let refused = create(&mut cluster, active, "orders", -1);
    assert_eq!(refused.error_code, ErrorCode::InvalidReplicationFactor);
    assert!(refused.error_message.unwrap().contains("default.replication.factor"));

    let (mut cluster, active) = TestCluster::running(1, 2);
    assert_eq!(create(&mut cluster, active, "orders", -1).replication_factor, 2);
}

#[test]
fn configured_defaults_take_precedence() {
    let mut config = ControllerConfig::default();
    config.default_replication_factor = 1;
    config.static_configs.insert(MIN_ISR.to_owned(), "1".to_owned());
    let mut cluster = TestCluster::formatted(3, 3);
    cluster.set_controller_config(config);
    let active = cluster.start_until_ready();

    assert_eq!(create(&mut cluster, active, "orders", -1).replication_factor, 1);
    assert_eq!(min_isr(&cluster, active), Some("1"));
}

#[test]
fn an_existing_cluster_gives_three_replicas_and_keeps_its_minimum_isr() {
    let (mut cluster, active) = existing_cluster(3);
    assert!(!notes(&mut cluster, active).contains(MIN_ISR));

    assert_eq!(create(&mut cluster, active, "orders", -1).replication_factor, 3);
    assert_eq!(described_factor(&mut cluster, active), "3");
    assert_eq!(min_isr(&cluster, active), Some("1"));
    assert_eq!(cluster.image(active).unwrap().configs().topic_config("orders", MIN_ISR), None);

    let notes = notes(&mut cluster, active);
    assert!(
        notes.contains("(orders)") && notes.contains("--cluster --set min.insync.replicas=2"),
        "{notes}"
    );
}

#[test]
fn an_existing_cluster_with_two_brokers_keeps_one_replica() {
    let (mut cluster, active) = existing_cluster(2);
    assert_eq!(create(&mut cluster, active, "orders", -1).replication_factor, 1);
    assert_eq!(described_factor(&mut cluster, active), "1");
    assert!(!notes(&mut cluster, active).contains("orders"));
}

#[test]
fn an_existing_cluster_refuses_no_topic_that_one_replica_allows() {
    let (mut cluster, active) = existing_cluster(3);
    set(&mut cluster, active, Some(broker(1)), "quorate.labels", "disk=ssd");
    let pool = CreatableTopicConfig {
        name: "quorate.placement.pool".into(),
        value: Some("disk=ssd".into()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: "fast".into(),
        num_partitions: 1,
        replication_factor: -1,
        configs: vec![pool],
        ..Default::default()
    };
    assert_eq!(create_topic(&mut cluster, active, topic).replication_factor, 1);

    set(&mut cluster, active, Some(broker(3)), "quorate.mark", "drain");
    assert_eq!(create(&mut cluster, active, "orders", -1).replication_factor, 2);
}

/// Kafka keeps the registration of a broker that is gone for good.
#[test]
fn a_new_topic_of_an_existing_cluster_accepts_writes_while_brokers_are_down() {
    let (mut cluster, active) = existing_cluster(3);
    set(&mut cluster, active, None, MIN_ISR, "2");

    kill_until_fenced(&mut cluster, active, broker(3));
    assert_eq!(create(&mut cluster, active, "one-down", -1).replication_factor, 3);

    let own = CreatableTopicConfig {
        name: MIN_ISR.into(),
        value: Some("3".into()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: "strict".into(),
        num_partitions: 1,
        replication_factor: -1,
        configs: vec![own],
        ..Default::default()
    };
    assert!(create_topic(&mut cluster, active, topic).replication_factor < 3);

    kill_until_fenced(&mut cluster, active, broker(2));
    assert_eq!(create(&mut cluster, active, "two-down", -1).replication_factor, 1);
}

#[test]
fn health_names_single_copies_beside_three_brokers() {
    for (mut cluster, active) in [TestCluster::running(1, 3), existing_cluster(3)] {
        // More topics than a note names must not end the search for the other note.
        for n in 0..=MAX_EXAMPLES {
            create(&mut cluster, active, &format!("replicated-{n}"), 3);
        }
        create(&mut cluster, active, "double", 2);
        assert!(!notes(&mut cluster, active).contains("one replica"));

        assert_eq!(create(&mut cluster, active, "single", 1).replication_factor, 1);
        let notes = notes(&mut cluster, active);
        assert!(notes.contains("(single) have only one replica"), "{notes}");
    }
}

#[test]
fn no_request_erases_the_marker() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    for name in ["", "-1"] {
        let (resource_type, resource_name) = (ConfigKind::BROKER.0, name.to_owned());
        let resources = vec![incremental_alter_configs::AlterConfigsResource {
            resource_type,
            resource_name: resource_name.clone(),
            configs: vec![AlterableConfig::set_or_delete("quorate.safe.defaults", None)],
            ..Default::default()
        }];
        let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
        cluster.call(active, &request.into()).unwrap();

        let resources =
            vec![AlterConfigsResource { resource_type, resource_name, ..Default::default() }];
        cluster
            .call(active, &AlterConfigsRequest { resources, ..Default::default() }.into())
            .unwrap();
    }
    cluster.run_for(Duration::from_secs(1));
    assert!(cluster.image(active).unwrap().has_safe_defaults());
}
