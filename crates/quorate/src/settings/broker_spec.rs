//! Reads a broker's configuration, and that of a controller in the same process.

use std::path::Path;

use super::authorizer::{OPEN_ACCESS, read_authorizer, read_plugin_settings};
use super::controller::read_data_directories;
use super::controller_spec::{
    apply_log_settings, apply_quorum_settings, connection_limits, controller_spec, timeout_value,
};
use super::listeners::read_listeners;
use super::security::{listener_security, read_client_security};
use super::sockets::open_listeners;
use super::tls_settings::{watch_client_tls, watch_server_tls};
use super::{
    ControllerSettings, NodeSettings, ProcessRoles, Settings, SettingsError, read_cluster_id, sasl,
};
use crate::{BrokerListener, BrokerSpec, ListenerSpec};

/// The keys of topics that are created automatically. If they are not set, the controller's values
/// apply.
const AUTO_CREATION_KEYS: [&str; 2] = ["num.partitions", "default.replication.factor"];

/// Keys that an operator may rely on, and that the broker's listeners do not obey.
const QUOTA_KEYS: [&str; 3] =
    ["max.connections", "max.connections.per.ip", "max.connection.creation.rate"];

impl BrokerSpec {
    /// Reads a broker's properties file with Kafka's keys, and opens its listeners. Unknown keys
    /// are logged as warnings.
    ///
    /// With `process.roles=broker,controller`, the broker has a
    /// [controller](BrokerSpec::controller_mut) in its process. The directories must be formatted,
    /// by `quorate format` or by Kafka's tool; the cluster's id comes from them.
    ///
    /// # Errors
    /// Invalid settings, with file and line; a directory that is not formatted; a port that is in
    /// use.
    pub fn from_properties(file: impl AsRef<Path>) -> Result<BrokerSpec, SettingsError> {
        let settings = Settings::load_file(file.as_ref(), &[])?;
        for warning in settings.warnings() {
            tracing::warn!("{warning}");
        }
        BrokerSpec::from_settings(&settings)
    }

    /// Like [`from_properties`](Self::from_properties), but for settings that you have loaded, for
    /// example to read keys of your own.
    ///
    /// # Errors
    /// As [`from_properties`](BrokerSpec::from_properties).
    pub fn from_settings(settings: &Settings) -> Result<BrokerSpec, SettingsError> {
        let roles = ProcessRoles::read(settings)?;
        if roles == ProcessRoles::Controller {
            return Err(settings.setting_error("process.roles", "must contain broker"));
        }
        let node = NodeSettings::new(settings)?;
        let cluster_id = read_cluster_id(&node.metadata_log_dir)?;

        let bootstrap = node.quorum.bootstrap_servers;
        let mut spec =
            BrokerSpec::formatted(node.node, &cluster_id, node.metadata_log_dir, bootstrap);
        spec.static_voters = node.quorum.static_voters;
        spec.log_dirs = read_data_directories(settings);
        spec.limits = connection_limits(settings, &[])?;
        spec.router.authorizer = read_authorizer(settings)?;
        spec.plugin_settings = read_plugin_settings(settings);
        spec.has_open_access = settings.boolean_value(OPEN_ACCESS);
        apply_broker_settings(&mut spec, settings);
        add_listeners(&mut spec, settings, roles)?;
        if roles == ProcessRoles::Broker {
            return Ok(spec);
        }

        spec.is_from_combined_file = true;
        let controller = ControllerSettings::with_roles(settings, roles)?;
        Ok(spec.with_controller(controller_spec(settings, controller, roles, &cluster_id)?))
    }
}

/// Opens the broker's listeners, and reads how it authenticates itself to controllers and other
/// brokers.
fn add_listeners(
    spec: &mut BrokerSpec,
    settings: &Settings,
    roles: ProcessRoles,
) -> Result<(), SettingsError> {
    let mut listeners = read_listeners(settings, roles)?;
    let (name, protocol) = listeners.to_controllers;
    spec.client_security = read_client_security(
        settings,
        &name,
        protocol,
        sasl::CONTROLLER_MECHANISM,
        watch_client_tls,
    )?;
    spec.controller_listener = name;
    if let Some(first) = listeners.of_broker.first() {
        let name = &first.endpoint.name;
        let mechanism = sasl::INTER_BROKER_MECHANISM;
        spec.inter_broker_security =
            read_client_security(settings, name, first.protocol, mechanism, watch_client_tls)?;
    }

    let sockets = open_listeners(&mut listeners.of_broker, settings)?;
    for (listener, socket) in listeners.of_broker.into_iter().zip(sockets) {
        let security = listener_security(settings, &listener, watch_server_tls)?;
        let listener = ListenerSpec { endpoint: listener.endpoint, security };
        spec.listeners.push(BrokerListener::new(listener, socket));
    }

    for key in QUOTA_KEYS.into_iter().filter(|key| settings.is_set(key)) {
        tracing::warn!("{}", settings.setting_error(key, "has no effect on a broker's listeners"));
    }
    Ok(())
}

fn apply_broker_settings(spec: &mut BrokerSpec, settings: &Settings) {
    apply_quorum_settings(&mut spec.raft, settings);
    spec.raft.auto_join = false;
    apply_log_settings(&mut spec.log, &mut spec.snapshots, settings);

    spec.rack = settings.text_value("broker.rack").map(str::to_owned);
    spec.heartbeat_interval = timeout_value(settings, "broker.heartbeat.interval.ms");
    spec.directory_failure_timeout = timeout_value(settings, "log.dir.failure.timeout.ms");
    spec.max_replica_lag_time = timeout_value(settings, "replica.lag.time.max.ms");

    let cache = &mut spec.metadata_cache;
    cache.auto_create_topics = settings.boolean_value("auto.create.topics.enable");
    if let Some(limit) = settings.integer_value("max.request.partition.size.limit") {
        cache.max_partitions_per_response = limit;
    }

    spec.topic_defaults = settings.static_configs();
    for key in AUTO_CREATION_KEYS.into_iter().filter(|key| settings.is_set(key)) {
        spec.topic_defaults
            .extend(settings.text_value(key).map(|value| (key.into(), value.into())));
    }
    spec.router.described_settings = settings.described_settings();
    spec.router.token_key =
        settings.text_value("delegation.token.secret.key").map(quorate_types::Secret::new);
}
