//! A new cluster has safer defaults than Kafka's, and an existing cluster keeps its own.

use std::time::Duration;

use quorate_controller::ControllerConfig;
use quorate_kafka_node::health::{HealthReport, HealthRequest};
use quorate_kafka_node::startup::default_bootstrap_records;
use quorate_metadata::ConfigKind;
use quorate_protocol::messages::alter_configs::AlterConfigsResource;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicResult};
use quorate_protocol::messages::incremental_alter_configs::{self, AlterableConfig};
use quorate_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, DescribeQuorumRequest,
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
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let Some(Response::CreateTopics(mut response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    response.topics.remove(0)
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
fn an_existing_cluster_keeps_its_defaults_and_health_names_the_risk() {
    let mut config = ControllerConfig::default();
    config.bootstrap_records = Some(default_bootstrap_records());
    let mut cluster = TestCluster::formatted(3, 3);
    cluster.set_controller_config(config);
    cluster.start_until_ready();

    cluster.set_controller_config(ControllerConfig::default());
    (1..=3).for_each(|n| cluster.kill(controller(n)));
    (1..=3).for_each(|n| cluster.start(controller(n)));
    let active = cluster.wait_until_ready();

    assert_eq!(create(&mut cluster, active, "single", -1).replication_factor, 1);
    assert_eq!(min_isr(&cluster, active), Some("1"));
    assert!(!notes(&mut cluster, active).contains(MIN_ISR));

    create(&mut cluster, active, "orders", 3);
    cluster.run_for(Duration::from_secs(1));
    let notes = notes(&mut cluster, active);
    assert!(
        notes.contains("(orders)") && notes.contains("--cluster --set min.insync.replicas=2"),
        "{notes}"
    );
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
