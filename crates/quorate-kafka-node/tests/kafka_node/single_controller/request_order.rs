//! The administrative requests of one connection take effect in their order, as in Kafka.

use quorate_controller::ControllerConfig;
use quorate_metadata::ConfigKind;
use quorate_node::io::{ConnId, NodeInput};
use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate_protocol::messages::broker_registration::Feature;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    AlterClientQuotasRequest, ApiKey, BrokerHeartbeatRequest, BrokerRegistrationRequest,
    CreateTopicsRequest, IncrementalAlterConfigsRequest,
};
use quorate_types::{ErrorCode, NodeId, Rng};

use super::fixture::*;

fn controller_with_a_broker() -> SingleController {
    with_a_broker(SingleController::active(None))
}

fn with_a_broker(mut controller: SingleController) -> SingleController {
    let conn = controller.connect(PLAINTEXT);

    let features = ControllerConfig::default().feature_ranges();
    let registration = BrokerRegistrationRequest {
        broker_id: 4,
        cluster_id: controller.node.quorum().config().cluster_id.clone(),
        features: features.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
        log_dirs: vec![Rng::new(1).uuid()],
        ..Default::default()
    };
    controller.send_request(conn, 4, registration).unwrap();

    let (image, end) = controller.node.stable_metadata();
    let heartbeat = BrokerHeartbeatRequest {
        broker_id: 4,
        broker_epoch: image.broker(NodeId(4)).unwrap().epoch.0,
        current_metadata_offset: end.0 - 1,
        ..Default::default()
    };
    controller.send_request(conn, 1, heartbeat).unwrap();
    controller
}

fn set_config_request(kind: ConfigKind, name: &str, key: &str) -> IncrementalAlterConfigsRequest {
    let config =
        AlterableConfig { name: key.into(), value: Some("1000".into()), ..Default::default() };
    let resource = AlterConfigsResource {
        resource_type: kind.0,
        resource_name: name.into(),
        configs: vec![config],
        ..Default::default()
    };
    IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() }
}

fn receive_error(controller: &mut SingleController, conn: ConnId, api: ApiKey) -> ErrorCode {
    let version = if api == ApiKey::CreateTopics { 7 } else { 1 };
    let mut error = ErrorCode::None;
    controller.receive(conn, api, version).unwrap().for_each_error_code(|code| {
        if code != ErrorCode::None {
            error = code;
        }
    });
    error
}

#[test]
fn a_request_waits_for_a_large_request_of_its_own_connection_only() {
    let mut controller = controller_with_a_broker();
    let [own, other] = [(); 2].map(|()| controller.connect(PLAINTEXT));

    let topic = |index| CreatableTopic {
        name: format!("t-{index}"),
        num_partitions: 20,
        replication_factor: 1,
        ..Default::default()
    };
    let topics = (0..300).map(topic).collect();
    let create = CreateTopicsRequest { topics, timeout_ms: 60_000, ..Default::default() };
    controller.input_request(own, 7, create);
    for conn in [own, other] {
        controller.input_request(
            conn,
            1,
            set_config_request(ConfigKind::TOPIC, "t-299", "retention.ms"),
        );
    }
    (0..20).for_each(|_| controller.run_until_idle());

    let alter = ApiKey::IncrementalAlterConfigs;
    assert_eq!(receive_error(&mut controller, own, ApiKey::CreateTopics), ErrorCode::None);
    assert_eq!(receive_error(&mut controller, own, alter), ErrorCode::None);
    assert_eq!(receive_error(&mut controller, other, alter), ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn a_request_waits_for_the_lookups_of_its_own_connection_only() {
    let mut controller = SingleController::active(None);
    let [own, other] = [(); 2].map(|()| controller.connect(PLAINTEXT));

    let quota_request = |value| {
        let host = EntityData {
            entity_type: "ip".into(),
            entity_name: Some("host".into()),
            ..Default::default()
        };
        let rate = OpData { key: "connection_creation_rate".into(), value, ..Default::default() };
        let entry = RequestEntryData { entity: vec![host], ops: vec![rate], ..Default::default() };
        AlterClientQuotasRequest { entries: vec![entry], ..Default::default() }
    };
    let config_request = |key| set_config_request(ConfigKind::BROKER, "", key);
    let start = controller.node.applied_end();

    controller.input_request(own, 1, quota_request(1.0));
    controller.input_request(own, 1, quota_request(2.0));
    controller.input_request(own, 1, config_request("log.retention.ms"));
    controller.input_request(other, 1, config_request("log.roll.ms"));
    controller.run_until_idle();

    // The lookups end in the opposite order.
    for lookup in controller.lookups.clone().into_iter().rev() {
        assert_eq!(controller.node.applied_end(), start + 1);
        controller.input(NodeInput::Resolved { lookup, hosts: ["host".to_owned()].into() });
        controller.run_until_idle();
    }
    assert_eq!(controller.node.applied_end(), start + 4);

    // A value that is stored already needs no record.
    controller.input_request(other, 1, quota_request(2.0));
    controller.run_until_idle();
    let lookup = controller.lookups[2];
    controller.input(NodeInput::Resolved { lookup, hosts: ["host".to_owned()].into() });
    controller.run_until_idle();
    assert_eq!(controller.node.applied_end(), start + 4);
}

#[test]
fn a_flood_of_heartbeats_does_not_end_the_session_of_another_node() {
    let mut config = node_config(None);
    config.engine.max_queued_commands = 1;
    let mut controller = with_a_broker(SingleController::with_config(config));
    let [flooder, broker] = [(); 2].map(|()| controller.connect(PLAINTEXT));

    let registration = |controller: &SingleController| {
        controller.node.stable_metadata().0.broker(NodeId(4)).unwrap().clone()
    };
    let broker_epoch = registration(&controller).epoch.0;
    let heartbeat = BrokerHeartbeatRequest { broker_id: 4, broker_epoch, ..Default::default() };

    // The flood always takes the only place in the queue.
    for _ in 0..20 {
        controller.input_request(flooder, 1, BrokerHeartbeatRequest::default());
        controller.input_request(broker, 1, heartbeat.clone());
        controller.advance(std::time::Duration::from_secs(1));
        assert_ne!(
            receive_error(&mut controller, broker, ApiKey::BrokerHeartbeat),
            ErrorCode::None
        );
    }
    assert!(!registration(&controller).fenced);
}
