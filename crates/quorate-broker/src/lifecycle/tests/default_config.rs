//! A real controller accepts the configuration on the crate's front page.

use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::SingleNode;
use quorate_metadata::MetadataVersion;
use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
use quorate_types::{DirectoryId, IncarnationId, NodeId, Rng};

use crate::Broker;
use crate::lifecycle::*;
use crate::replicas::ReplicaStorageConfig;

fn default_config(id: i32, rng: &mut Rng) -> LifecycleConfig {
    LifecycleConfig::new(
        NodeId(id),
        "cluster",
        IncarnationId(rng.uuid()),
        vec![DirectoryId(rng.uuid())],
    )
}

#[test]
fn brokers_with_the_default_configuration_can_register() {
    assert_brokers_register(ControllerConfig::default());
}

#[test]
fn they_can_also_register_in_a_cluster_with_tables() {
    let mut config = ControllerConfig::default();
    config.supported_features.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);
    let name = Features::TABLES.to_owned();
    let level = FeatureLevelRecord { name, feature_level: 1, ..Default::default() };
    let defaults = quorate_controller::__private::bootstrap_records(MetadataVersion::DEFAULT);
    config
        .bootstrap_records
        .insert(defaults)
        .push(VersionedRecord { version: 0, data: level.into() });

    assert_brokers_register(config);
}

fn assert_brokers_register(config: ControllerConfig) {
    let mut controller = SingleNode::new(QuorumController::new("cluster", config), 1);
    let mut rng = Rng::new(1);

    for id in [0, 1, i32::MAX] {
        let request = default_config(id, &mut rng).registration_request(false).into();
        let context = RequestContext::anonymous(4, controller.now());
        let response = controller.execute(ControllerCommand { context, request }).unwrap();

        assert!(controller.state().broker(NodeId(id)).is_some(), "broker {id}: {response:?}");
    }
}

/// Otherwise a controller with a manager would reject its first registration.
#[test]
fn a_whole_broker_keeps_the_default_features() {
    let config = default_config(1, &mut Rng::new(1));
    let storage = ReplicaStorageConfig::new(vec![(config.directories[0], "/data".into())]);
    let broker = Broker::new(config.clone(), Default::default(), storage);
    assert_eq!(broker.lifecycle().config().features, config.features);
}
