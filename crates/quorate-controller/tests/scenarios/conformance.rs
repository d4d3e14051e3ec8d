//! Kafka's controller conforms to the engine's suite for controllers, and to that of the managers.

use quorate_controller::conformance::{ContextSuite, ManagerRequest};
use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::SingleNode;
use quorate_engine::conformance::controller::HandlerSuite;
use quorate_metadata::ConfigKind;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, CreateTopicsRequest, DeleteTopicsRequest, Request,
    UnregisterBrokerRequest,
};
use quorate_types::{MonoTime, Rng};

use crate::cluster::{CLUSTER_ID, broker_registration};

/// A random request for a few brokers and topics.
fn random_command(rng: &mut Rng, node: &SingleNode<QuorumController>) -> ControllerCommand {
    let broker_id = 1 + rng.below(4) as i32;
    let topic = ["a", "b", "c"][rng.index(3)].to_owned();
    let operation: Request = match rng.below(12) {
        0..=2 => broker_registration(broker_id, rng.uuid()).into(),
        3 => UnregisterBrokerRequest { broker_id, ..Default::default() }.into(),
        4 => DeleteTopicsRequest { topic_names: vec![topic], ..Default::default() }.into(),
        5..=7 => CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: topic,
                num_partitions: 3,
                replication_factor: 1 + rng.below(3) as i16,
                ..Default::default()
            }],
            ..Default::default()
        }
        .into(),
        _ => {
            let broker = node.state().brokers().find(|broker| broker.id.0 == broker_id);
            BrokerHeartbeatRequest {
                broker_id,
                broker_epoch: broker.map_or(-1, |broker| broker.epoch.0),
                current_metadata_offset: node.end().0 - 1,
                want_fence: rng.one_in(5),
                want_shut_down: rng.one_in(5),
                ..Default::default()
            }
            .into()
        }
    };
    let version = operation.key().versions().map_or(0, |range| range.max);
    let context = RequestContext::anonymous(version, node.now());
    ControllerCommand { context, request: operation }
}

quorate_engine::controller_tests!(HandlerSuite::new(
    || QuorumController::new(CLUSTER_ID, ControllerConfig::default()),
    random_command
));

fn manager_command(request: ManagerRequest, received_at: MonoTime) -> Option<ControllerCommand> {
    let request: Request = match request {
        ManagerRequest::RegisterBroker(request) => request.into(),
        ManagerRequest::Heartbeat(request) => request.into(),
        ManagerRequest::AlterPartition(request) => request.into(),
        ManagerRequest::AssignReplicasToDirs(request) => request.into(),
        ManagerRequest::CreateTopic(topic) => {
            CreateTopicsRequest { topics: vec![topic], ..Default::default() }.into()
        }
        ManagerRequest::SetMinIsr { topic, min_isr } => {
            let change = AlterableConfig {
                name: "min.insync.replicas".into(),
                value: Some(min_isr.to_string()),
                ..Default::default()
            };
            let resource = AlterConfigsResource {
                resource_type: ConfigKind::TOPIC.0,
                resource_name: topic,
                configs: vec![change],
                ..Default::default()
            };
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() }
                .into()
        }
        _ => return None,
    };

    let version = request.key().versions()?.max;
    Some(ControllerCommand { context: RequestContext::anonymous(version, received_at), request })
}

#[test]
fn the_controller_gives_the_managers_all_that_they_need() {
    // A static minimum ISR must reach the brokers through the log.
    for min_isr in ["1", "2"] {
        let mut config = ControllerConfig::default();
        config.static_configs.insert("min.insync.replicas".into(), min_isr.into());

        let new_controller = move || QuorumController::new(CLUSTER_ID, config.clone());
        ContextSuite::new(CLUSTER_ID, new_controller, manager_command).check().unwrap();
    }
}
