//! The configurations of simulated controllers and brokers. They have Kafka's defaults, which a
//! random cluster and a test cluster each change.

use std::path::Path;

use quorate_broker::cache::MetadataCacheConfig;
use quorate_broker::lifecycle::LifecycleConfig;
use quorate_controller::{ControllerConfig, QuorumController};
use quorate_engine::EngineConfig;
use quorate_kafka_node::broker::BrokerNodeConfig;
use quorate_kafka_node::controller::{
    ControllerNodeConfig, ControllerRegistrationConfig, SecurityConfig,
};
use quorate_kafka_node::startup::{
    BootstrapError, add_safe_defaults, bootstrap_records, default_bootstrap_records,
    read_clean_shutdown, take_previous_broker_epoch,
};
use quorate_metadata::{RegisteredListener, SecurityProtocol};
use quorate_node::io::Address;
use quorate_node::quorum::{QuorumConfig, default_raft_config};
use quorate_node::snapshots::SnapshotConfig;
use quorate_protocol::messages::controller_registration::Listener;
use quorate_storage::vfs::MemVfs;
use quorate_types::{Endpoint, IncarnationId, ReplicaKey};

use super::spec::{BROKER_LISTENER, CONTROLLER_LISTENER};
use crate::machine::DIRECTORY;

/// The quorum of a controller that listens at `controller_address`, or of a broker if there is
/// none.
pub(super) fn quorum_config(
    local: ReplicaKey,
    cluster_id: String,
    controller_address: Option<Address>,
    bootstrap_servers: Vec<Address>,
) -> QuorumConfig {
    let listener = CONTROLLER_LISTENER.to_owned();
    let endpoint = controller_address.map(|address| Endpoint {
        name: listener.clone(),
        host: address.host,
        port: address.port,
    });

    let mut raft = default_raft_config(local);
    raft.is_controller = endpoint.is_some();
    raft.endpoints = endpoint.into_iter().collect();
    QuorumConfig {
        raft,
        cluster_id,
        listener,
        bootstrap_servers,
        batch_cache_bytes: 1 << 20,
        snapshots: SnapshotConfig::default(),
    }
}

/// A controller with the bootstrap records on its disk.
pub(super) fn new_controller(
    quorum: &QuorumConfig,
    mut config: ControllerConfig,
    vfs: &MemVfs,
) -> Result<QuorumController, BootstrapError> {
    if config.bootstrap_records.is_none() {
        let stored = bootstrap_records(vfs, Path::new(DIRECTORY))?;
        config.bootstrap_records = Some(stored.unwrap_or_else(default_bootstrap_records));
        add_safe_defaults(&mut config);
    }
    Ok(QuorumController::new(&quorum.cluster_id, config))
}

/// A controller's node, which registers with the endpoints that it has in the quorum.
pub(super) fn controller_node_config(
    quorum: QuorumConfig,
    controller: QuorumController,
    incarnation: IncarnationId,
) -> ControllerNodeConfig {
    let to_listener = |endpoint: &Endpoint| Listener {
        name: endpoint.name.clone(),
        host: endpoint.host.clone(),
        port: endpoint.port,
        ..Default::default()
    };
    let listeners = quorum.raft.endpoints.iter().map(to_listener).collect();

    ControllerNodeConfig {
        quorum,
        controller,
        engine: EngineConfig::default(),
        registration: ControllerRegistrationConfig { incarnation, listeners },
        security: SecurityConfig::default(),
    }
}

/// A broker's node. This removes the clean-shutdown file from its disk, as every start does.
pub(super) fn broker_node_config(
    quorum: QuorumConfig,
    address: Address,
    incarnation: IncarnationId,
    vfs: &MemVfs,
) -> Result<BrokerNodeConfig, BootstrapError> {
    let local = quorum.raft.local;
    let listener = RegisteredListener {
        name: BROKER_LISTENER.to_owned(),
        host: address.host,
        port: address.port,
        security_protocol: SecurityProtocol::PLAINTEXT,
    };
    let mut lifecycle = LifecycleConfig::new(
        local.id,
        &quorum.cluster_id,
        incarnation,
        Vec::from_iter(local.directory),
    );
    lifecycle.listeners = vec![listener];
    if let Some((epoch, replicas)) = read_clean_shutdown(vfs, &[DIRECTORY.into()]) {
        lifecycle.previous_broker_epoch = Some(epoch);
        lifecycle.closed_replicas = replicas;
    }
    take_previous_broker_epoch(vfs, Path::new(DIRECTORY))?;

    Ok(BrokerNodeConfig {
        quorum,
        lifecycle,
        cache: MetadataCacheConfig::default(),
        static_configs: Default::default(),
    })
}
