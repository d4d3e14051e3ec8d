//! Kafka's controller conforms to the engine's suite for controllers.

use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::SingleNode;
use quorate_engine::conformance::controller::HandlerSuite;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, CreateTopicsRequest, DeleteTopicsRequest, Request,
    UnregisterBrokerRequest,
};
use quorate_types::Rng;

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
