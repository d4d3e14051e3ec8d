//! Converts the settings into the configuration of the controller.

use std::path::Path;
use std::time::Duration;

use quorate_controller::DelegationTokenConfig;
use quorate_node::snapshots::SnapshotConfig;
use quorate_raft::Config;
use quorate_runtime::Limits;
use quorate_storage::{LogConfig, Retention};

use super::authorizer::{OPEN_ACCESS, read_plugin_settings};
use super::quotas::read_quotas;
use super::sockets::open_listeners;
use super::{ControllerSettings, ProcessRoles, Settings, SettingsError};
#[cfg(feature = "key-stores")]
use crate::certificates::StoreWatcher;
use crate::nodes::controller::dynamic_quotas::DYNAMIC_LIMITS_ENABLE;
use crate::{ControllerSpec, ListenerSpec, StartMode};

/// The minimum of timeouts. Kafka accepts 0, with which every request would time out.
const MIN_TIMEOUT: Duration = Duration::from_millis(1);

/// The minimum of `queued.max.request.bytes`, since the largest batch has 8 MiB.
const MIN_QUEUED_REQUEST_BYTES: usize = 16 * 1024 * 1024;

impl ControllerSpec {
    /// Reads a controller's properties file with Kafka's keys, and opens its listeners. It logs
    /// unknown keys as warnings. This method needs the feature `properties`.
    ///
    /// The directories must be formatted, by `quorate format` or by Kafka's tool; the cluster's id
    /// comes from them. The controller reloads its key and trust stores when they change.
    ///
    /// # Errors
    /// Invalid settings, with file and line; a directory that is not formatted; a port that is in
    /// use.
    pub fn from_properties(file: impl AsRef<Path>) -> Result<ControllerSpec, SettingsError> {
        let settings = Settings::load_file(file.as_ref(), &[])?;
        for warning in settings.warnings() {
            tracing::warn!("{warning}");
        }
        ControllerSpec::from_settings(&settings)
    }

    /// Like [`from_properties`](Self::from_properties), but for settings that you have loaded. With
    /// [settings from the environment](Settings::from_environment) the directories may be empty:
    /// the controllers in `controller.quorum.voters` then join their cluster, or bootstrap one if
    /// `quorate.bootstrap.enable` permits that.
    ///
    /// # Errors
    /// As [`from_properties`](ControllerSpec::from_properties).
    pub fn from_settings(settings: &Settings) -> Result<ControllerSpec, SettingsError> {
        let controller = ControllerSettings::new(settings)?;
        let cluster_id = match settings.is_from_environment() {
            true => controller.prepare_log_directories(settings)?,
            false => controller.check_log_directories()?,
        };

        #[cfg(feature = "http")]
        let metrics_address = controller.metrics_address.clone();
        let mut spec =
            controller_spec(settings, controller, ProcessRoles::Controller, &cluster_id)?;
        if settings.is_from_environment() {
            apply_start_mode(&mut spec, settings);
        }

        #[cfg(feature = "http")]
        if let Some(address) = metrics_address {
            let server = quorate_runtime::http::HttpServer::bind(&address);
            spec.http = Some(server.map_err(SettingsError::new)?);
        }
        Ok(spec)
    }
}

/// Without `CLUSTER_ID`, a new cluster would get the id that all such clusters share, and the
/// brokers of each would accept it.
fn apply_start_mode(spec: &mut ControllerSpec, settings: &Settings) {
    let has_id = settings.cluster_id.is_some();
    let may_bootstrap = has_id && settings.boolean_value("quorate.bootstrap.enable");
    let mode = if may_bootstrap { StartMode::BootstrapOrJoin } else { StartMode::JoinOnly };

    spec.start_mode = Some(mode);
    spec.bootstrap_setting = if has_id {
        "KAFKA_QUORATE_BOOTSTRAP_ENABLE=true"
    } else {
        "KAFKA_QUORATE_BOOTSTRAP_ENABLE=true, and give all nodes the same CLUSTER_ID"
    };
}

/// Reads the stores of the controller, and opens its listeners. `controller` was read from
/// `settings` with these `roles`.
pub(super) fn controller_spec(
    settings: &Settings,
    mut controller: ControllerSettings,
    roles: ProcessRoles,
    cluster_id: &str,
) -> Result<ControllerSpec, SettingsError> {
    #[cfg(feature = "key-stores")]
    let (security, watcher) = StoreWatcher::from_settings(settings, &controller, roles)?;
    #[cfg(not(feature = "key-stores"))]
    let security = super::SecuritySettings::new(settings, &controller)?;
    for warning in &security.warnings {
        tracing::warn!("{warning}");
    }
    let broker_file = settings.text_value("quorate.broker.client.config");
    let broker_security =
        broker_file.map(|file| super::load_client_security(Path::new(&file))).transpose()?;
    let limits = connection_limits(settings, &controller.listener_names())?;
    let sockets = open_listeners(&mut controller.listeners, settings)?;

    let endpoint = controller.endpoint().clone();
    let path = controller.metadata_log_dir;
    let mut spec = ControllerSpec::formatted(controller.node, cluster_id, path, endpoint);
    spec.limits = limits;
    spec.applies_dynamic_connection_limits = settings.boolean_value(DYNAMIC_LIMITS_ENABLE);
    spec.sockets = sockets;
    #[cfg(feature = "key-stores")]
    {
        spec.store_watcher = Some(watcher);
    }
    let listeners = controller.listeners.into_iter().zip(security.listeners);
    spec.listeners = listeners
        .map(|(listener, security)| ListenerSpec { endpoint: listener.endpoint, security })
        .collect();
    spec.client_security = security.outgoing;
    spec.broker_security = broker_security;
    spec.bootstrap_servers = controller.quorum.bootstrap_servers;
    spec.static_voters = controller.quorum.static_voters;
    spec.is_from_settings = true;
    spec.is_from_combined_file = roles != ProcessRoles::Controller;
    spec.config.authorizer = controller.authorizer;
    spec.plugin_settings = read_plugin_settings(settings);
    spec.config.protected_topics = controller.protected_topics;
    apply_settings_to_spec(&mut spec, settings);
    Ok(spec)
}

/// Applies numeric and boolean settings.
fn apply_settings_to_spec(spec: &mut ControllerSpec, settings: &Settings) {
    apply_quorum_settings(&mut spec.raft, settings);
    apply_log_settings(&mut spec.log, &mut spec.snapshots, settings);

    const NAMES: &str = "quorate.status.page.names.enable";
    spec.status_page_names = settings.text_value(NAMES).map(|_| settings.boolean_value(NAMES));

    spec.has_open_access = settings.boolean_value(OPEN_ACCESS);

    let controller = &mut spec.config;
    set_if_some(&mut controller.num_partitions, settings.integer_value("num.partitions"));
    const FACTOR: &str = "default.replication.factor";
    let factor = settings.integer_value(FACTOR).filter(|_| settings.is_set(FACTOR));
    set_if_some(&mut controller.default_replication_factor, factor);
    controller.create_partitions_enable =
        settings.boolean_value("quorate.create.partitions.enable");
    controller.delete_topic_enable = settings.boolean_value("delete.topic.enable");
    controller.shards_enable = settings.boolean_value("quorate.shards.enable");
    let level_max = settings.integer_value("quorate.program.level.max");
    set_if_some(&mut controller.max_program_level, level_max);

    controller.broker_session_timeout = timeout_value(settings, "broker.session.timeout.ms");
    controller.broker_heartbeat_interval = timeout_value(settings, "broker.heartbeat.interval.ms");
    controller.fence_crashed_brokers = settings.boolean_value("quorate.fence.crashed.brokers");
    controller.fence_crashed_stores = settings.boolean_value("quorate.store.fence.crashed.nodes");
    controller.store_silence_timeout =
        Some(settings.duration_value("quorate.store.silence.timeout.ms"))
            .filter(|timeout| !timeout.is_zero());
    controller.max_idle_interval = Some(settings.duration_value("metadata.max.idle.interval.ms"))
        .filter(|interval| !interval.is_zero());

    let seconds = settings.integer_value("leader.imbalance.check.interval.seconds");
    controller.leader_imbalance_check_interval = seconds
        .filter(|_| settings.boolean_value("auto.leader.rebalance.enable"))
        .map(Duration::from_secs);
    controller.unclean_recovery_timeout =
        settings.duration_value("quorate.unclean.recovery.timeout.ms");
    controller.unclean_election_interval =
        settings.duration_value("unclean.leader.election.interval.ms");

    controller.static_configs = settings.static_configs();
    controller.described_settings = settings.described_settings();
    controller.delegation_tokens = delegation_tokens(settings);

    let windows = settings.integer_value("controller.quota.window.num").unwrap_or(1);
    let size = settings.integer_value("controller.quota.window.size.seconds").unwrap_or(1);
    controller.mutation_quota_window = Duration::from_secs(size).saturating_mul(windows);
}

/// The configuration of delegation tokens, if there is a secret key.
fn delegation_tokens(settings: &Settings) -> Option<DelegationTokenConfig> {
    let key = settings.text_value("delegation.token.secret.key")?;
    let mut config = DelegationTokenConfig::new(key);
    config.max_lifetime = settings.duration_value("delegation.token.max.lifetime.ms");
    config.expiry_time = settings.duration_value("delegation.token.expiry.time.ms");
    config.check_interval = settings.duration_value("delegation.token.expiry.check.interval.ms");
    Some(config)
}

/// The limits of connections to these listeners.
///
/// # Errors
/// If the quotas are invalid.
pub fn connection_limits(
    settings: &Settings,
    listeners: &[String],
) -> Result<Limits, SettingsError> {
    let mut limits = Limits::default();
    // A negative number means never.
    limits.idle_timeout =
        settings.integer_value("connections.max.idle.ms").map(Duration::from_millis);
    limits.tls_failure_delay = settings.duration_value("connection.failed.authentication.delay.ms");
    limits.quotas = read_quotas(settings, listeners)?;

    set_if_some(&mut limits.max_frame_bytes, settings.integer_value("socket.request.max.bytes"));
    let memory = settings.integer_value("queued.max.request.bytes");
    set_if_some(
        &mut limits.max_memory_bytes,
        memory.map(|bytes: usize| bytes.max(MIN_QUEUED_REQUEST_BYTES)),
    );

    // Kafka's default is meant for the tickets of Kerberos. It would let anybody cause much work
    // without a login.
    let login = "sasl.server.max.receive.size";
    if settings.is_set(login) {
        set_if_some(&mut limits.max_login_frame_bytes, settings.integer_value(login));
    }
    Ok(limits)
}

pub(super) fn apply_quorum_settings(raft: &mut Config, settings: &Settings) {
    raft.election_timeout = timeout_value(settings, "controller.quorum.election.timeout.ms");
    raft.fetch_timeout = timeout_value(settings, "controller.quorum.fetch.timeout.ms");
    raft.request_timeout = timeout_value(settings, "controller.quorum.request.timeout.ms");
    raft.retry_backoff = settings.duration_value("controller.quorum.retry.backoff.ms");
    raft.max_election_backoff =
        settings.duration_value("controller.quorum.election.backoff.max.ms");

    set_if_some(
        &mut raft.max_fetch_bytes,
        settings.integer_value("controller.quorum.fetch.max.bytes"),
    );
    let chunk = settings.integer_value("controller.quorum.fetch.snapshot.max.bytes");
    set_if_some(&mut raft.max_snapshot_fetch_bytes, chunk);

    raft.auto_join = settings.boolean_value("controller.quorum.auto.join.enable");
}

pub(super) fn apply_log_settings(
    log: &mut LogConfig,
    snapshots: &mut SnapshotConfig,
    settings: &Settings,
) {
    let segment = settings
        .integer_value("internal.metadata.log.segment.bytes")
        .filter(|bytes| *bytes > 0)
        .or_else(|| settings.integer_value("metadata.log.segment.bytes"));
    set_if_some(&mut log.segment_bytes, segment);
    let span = settings.integer_value("metadata.log.segment.ms");
    set_if_some(&mut log.segment_ms, span.map(|span: i64| span.max(1)));

    let bytes = settings.integer_value("metadata.log.max.record.bytes.between.snapshots");
    set_if_some(&mut snapshots.max_bytes_between_snapshots, bytes);
    snapshots.max_interval = settings.duration_value("metadata.log.max.snapshot.interval.ms");
    // A negative number means no limit.
    snapshots.retention = Retention::new(
        settings.integer_value("metadata.max.retention.bytes"),
        settings.integer_value("metadata.max.retention.ms").filter(|age| *age >= 0),
    );
}

/// Replaces a default if there is a value.
fn set_if_some<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

pub(super) fn timeout_value(settings: &Settings, key: &str) -> Duration {
    settings.duration_value(key).max(MIN_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use quorate_types::{Endpoint, NodeId};

    use super::*;

    fn configured_spec(text: &str) -> ControllerSpec {
        let settings = Settings::from_text(text).unwrap();
        let mut spec = default_spec();
        apply_settings_to_spec(&mut spec, &settings);
        spec
    }

    fn default_spec() -> ControllerSpec {
        let endpoint = Endpoint { name: "CONTROLLER".into(), host: "localhost".into(), port: 1 };
        ControllerSpec::formatted(NodeId(1), "cluster", PathBuf::new(), endpoint)
    }

    #[test]
    fn the_highest_program_level_applies_without_plugins() {
        let spec = configured_spec("quorate.program.level.max=3");
        assert_eq!(spec.config.program_levels(), quorate_metadata::ProgramLevels::new(1..=3));
    }

    #[test]
    fn without_settings_the_defaults_apply() {
        let default = default_spec();
        let mut configured = configured_spec("");
        // These describe the node's settings, and are never empty.
        assert!(!configured.config.described_settings.is_empty());
        configured.config.described_settings.clear();
        assert_eq!(format!("{configured:?}"), format!("{default:?}"));
        let settings = Settings::from_text("").unwrap();
        let limits = connection_limits(&settings, &[]).unwrap();
        let default = Limits::default();
        assert_eq!(limits.max_frame_bytes, default.max_frame_bytes);
        assert_eq!(
            (limits.idle_timeout, limits.tls_failure_delay),
            (default.idle_timeout, default.tls_failure_delay)
        );
    }

    #[test]
    fn settings_are_applied() {
        let spec = configured_spec(
            "controller.quorum.fetch.timeout.ms=300\ncontroller.quorum.auto.join.enable=true\n\
             num.partitions=7\ndefault.replication.factor=3\ndelete.topic.enable=false\n\
             metadata.log.segment.bytes=8388608\nmetadata.max.retention.bytes=-1\n\
             metadata.log.max.snapshot.interval.ms=5000\nmetadata.max.idle.interval.ms=0\n\
             auto.leader.rebalance.enable=false\nlog.retention.hours=3\nbroker.rack=a\n\
             group.share.max.session.timeout.ms=90000\n",
        );
        assert_eq!(spec.raft.fetch_timeout, Duration::from_millis(300));
        assert!(spec.raft.auto_join);
        assert_eq!(spec.log.segment_bytes, 8_388_608);
        assert_eq!(spec.snapshots.retention.bytes, None);
        assert_eq!(spec.snapshots.max_interval, Duration::from_secs(5));
        let settings = &spec.config;
        assert_eq!((settings.num_partitions, settings.default_replication_factor), (7, 3));
        assert!(!settings.delete_topic_enable);
        assert_eq!(settings.max_idle_interval, None);
        assert_eq!(settings.leader_imbalance_check_interval, None);
        let topics: Vec<_> = settings.static_configs.iter().collect();
        assert!(topics.contains(&(&"log.retention.hours".into(), &"3".into())));
        let bound = "group.share.max.session.timeout.ms";
        assert!(settings.static_configs.contains_key(bound));
        assert!(!settings.static_configs.contains_key("broker.rack"));
    }

    #[test]
    fn delegation_tokens_need_a_secret_key() {
        assert_eq!(configured_spec("").config.delegation_tokens, None);
        let lifetimes = "delegation.token.max.lifetime.ms=9000\ndelegation.token.expiry.time.ms=80\n\
                         delegation.token.expiry.check.interval.ms=700\n";
        let without = format!("{lifetimes}delegation.token.secret.key=\n");
        assert_eq!(configured_spec(&without).config.delegation_tokens, None);
        let spec = configured_spec(&format!("{lifetimes}delegation.token.secret.key= hush \n"));
        let mut expected = DelegationTokenConfig::new("hush");
        expected.max_lifetime = Duration::from_secs(9);
        expected.expiry_time = Duration::from_millis(80);
        expected.check_interval = Duration::from_millis(700);
        assert!(!format!("{spec:?}").contains("hush"));
        assert_eq!(spec.config.delegation_tokens, Some(expected));
    }

    #[test]
    fn the_quota_window_is_the_sum_of_all_windows() {
        let spec = configured_spec(
            "controller.quota.window.num=3\ncontroller.quota.window.size.seconds=20\n",
        );
        let window = spec.config.mutation_quota_window;
        assert_eq!(window, Duration::from_secs(60));
    }

    #[test]
    fn the_internal_segment_size_takes_precedence() {
        let spec = configured_spec(
            "internal.metadata.log.segment.bytes=10240\nmetadata.log.segment.bytes=8388608\n",
        );
        assert_eq!(spec.log.segment_bytes, 10_240);
    }
}
