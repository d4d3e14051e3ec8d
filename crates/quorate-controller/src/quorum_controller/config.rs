//! The configuration of a controller, with Kafka's names and defaults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_metadata::__private::quorate_version;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_metadata::balancing::REPAIR_TIMES;
use quorate_metadata::{Features, ProgramLevels};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{Secret, VersionRange};

use crate::heartbeat::BrokerSessionConfig;
use crate::replication::DEFAULT_RECOVERY_TIMEOUT;
use crate::{ApiError, Loggers, NodeSetting, Plugins, ProtectedTopics};

/// The settings and the plugins of the controllers. They do not change while a controller runs.
///
/// Give all controllers of a cluster the same value, because any of them can become active. It
/// configures a [`QuorumController`](crate::QuorumController), a `ManagerHarness` in a unit test,
/// the simulator's `TestCluster`, and the `ControllerSpec` of a full node.
///
/// ```
/// use std::time::Duration;
///
/// use quorate_controller::{ControllerConfig, Plugins};
/// use quorate_placement::StripedPlacer;
///
/// let mut config = ControllerConfig::new(Plugins::default().with_placer(StripedPlacer));
/// config.broker_session_timeout = Duration::from_secs(6);
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ControllerConfig {
    /// The ranges of Kafka's features that this controller supports. See also
    /// [`feature_ranges`](ControllerConfig::feature_ranges).
    pub supported_features: BTreeMap<String, VersionRange>,
    /// The first records of a new log: feature levels and SCRAM credentials, or a whole snapshot of
    /// another cluster. Unless they enable tables, tables follow when all voters have registered.
    ///
    /// With `None`, the log starts with the default features, and with tables if they are
    /// [supported](Self::supports_tables). A full node sets this from its `bootstrap.checkpoint`.
    pub bootstrap_records: Option<Vec<VersionedRecord>>,
    /// `num.partitions`: the number of partitions of a new topic whose request names none.
    pub num_partitions: i32,
    /// `default.replication.factor`: the number of replicas of such a topic. The default, −1, means
    /// three in a cluster with [safe defaults](quorate_metadata::MetadataImage::has_safe_defaults),
    /// and on a full node in any cluster with three usable brokers. Elsewhere it means one.
    pub default_replication_factor: i16,
    /// `quorate.create.partitions.enable`: whether Kafka's request CreatePartitions is allowed
    /// although no node has a Kafka listener. More partitions change the partition of most keys, so
    /// a store would no longer find them.
    pub create_partitions_enable: bool,
    /// `delete.topic.enable`: whether topics can be deleted.
    pub delete_topic_enable: bool,
    /// `quorate.protected.topics`: the topics that must not be deleted.
    pub protected_topics: Option<ProtectedTopics>,
    /// `quorate.shards.enable`: whether workers and single-owner topics are allowed without a
    /// manager. Like a manager, this setting excludes Kafka's own brokers and controllers from the
    /// cluster for good.
    pub shards_enable: bool,
    /// `quorate.program.level.max`: the highest [program level](ProgramLevels) of a controller
    /// whose plugins declare none.
    pub max_program_level: i16,
    /// `broker.session.timeout.ms`: the time without a heartbeat after which a broker is fenced.
    pub broker_session_timeout: Duration,
    /// `broker.heartbeat.interval.ms`: a heartbeat may wait in the queue for half of this interval.
    pub broker_heartbeat_interval: Duration,
    /// `quorate.fence.crashed.brokers`: whether the active controller connects to the listeners of
    /// brokers, and fences a broker whose process is gone before its session ends. This needs
    /// sockets, so only the full node does it.
    pub fence_crashed_brokers: bool,
    /// `quorate.store.fence.crashed.nodes`: the same for the nodes of `quorate::store`, at their
    /// addresses for peers. The default is `true`.
    pub fence_crashed_stores: bool,
    /// See [`BrokerSessionConfig::store_silence_timeout`].
    pub store_silence_timeout: Option<Duration>,
    /// `metadata.max.idle.interval.ms`: the interval of NoOp records; `None` or zero for never.
    pub max_idle_interval: Option<Duration>,
    /// `leader.imbalance.check.interval.seconds` if `auto.leader.rebalance.enable`, else `None`.
    pub leader_imbalance_check_interval: Option<Duration>,
    /// `unclean.leader.election.interval.ms`: how often leaderless partitions that allow an unclean
    /// election are tried again.
    pub unclean_election_interval: Duration,
    /// `quorate.unclean.recovery.timeout.ms`: how long an election that compares the logs of a
    /// partition waits for replicas that are down, if the last leader's log is durable.
    pub unclean_recovery_timeout: Duration,
    /// Switches the repair of replicas on: a broker that is down for this long counts as dead, and
    /// the controller moves the replicas off dead and draining brokers. From one second to one day.
    ///
    /// The active controller stores this delay as `quorate.balancer.replace.after.ms` whenever that
    /// key is absent, and only the stored value counts. So an operator switches the repair off by
    /// setting the key to 0, and a later change of this field has no effect until the key is
    /// deleted.
    pub replace_after: Option<Duration>,
    /// Whether the controller also moves replicas to fill new brokers, to restore racks and to
    /// relieve full brokers. This needs the [repair](Self::replace_after), and brokers that measure
    /// their disks. By default false.
    ///
    /// **It undoes manual assignments, chosen leaders, and placements that the placer's
    /// `check_rules` does not express.** The active controller stores it as
    /// `quorate.balancer.rebalance.enable` whenever that key is absent, and only the stored value
    /// counts.
    pub rebalance: bool,
    /// `controller.quota.window.num` × `controller.quota.window.size.seconds`: the time for which
    /// an unused `controller_mutation_rate` accumulates.
    pub mutation_quota_window: Duration,
    /// The settings of the authorizer. Without these settings and without a
    /// [plugin](Plugins::with_authorizer), everyone may do everything.
    pub authorizer: Option<AuthorizerConfig>,
    /// Delegation tokens; `None` if they are disabled.
    pub delegation_tokens: Option<DelegationTokenConfig>,
    /// The static settings of this node that provide defaults for topics and limits for groups, by
    /// name, for instance `min.insync.replicas`, `log.retention.hours`,
    /// `group.consumer.min.session.timeout.ms`.
    pub static_configs: BTreeMap<String, String>,
    /// All settings of this node as DescribeConfigs shows them: with defaults, but without secrets.
    /// No decision depends on them.
    pub described_settings: Vec<NodeSetting>,
    /// The loggers of this program, whose levels clients may change; `None` if they may not.
    pub loggers: Option<Arc<dyn Loggers>>,
    /// The placer, the policies, the authorizer and the manager.
    pub plugins: Plugins,
}

impl Default for ControllerConfig {
    fn default() -> ControllerConfig {
        ControllerConfig::new(Plugins::default())
    }
}

impl ControllerConfig {
    /// Kafka's default settings with these plugins.
    pub fn new(plugins: Plugins) -> ControllerConfig {
        let sessions = BrokerSessionConfig::default();
        ControllerConfig {
            supported_features: Features::supported(),
            bootstrap_records: None,
            num_partitions: 1,
            default_replication_factor: -1,
            create_partitions_enable: false,
            delete_topic_enable: true,
            protected_topics: None,
            shards_enable: false,
            max_program_level: 1,
            broker_session_timeout: sessions.timeout,
            broker_heartbeat_interval: sessions.heartbeat_interval,
            fence_crashed_brokers: false,
            fence_crashed_stores: true,
            store_silence_timeout: sessions.store_silence_timeout,
            max_idle_interval: Some(Duration::from_millis(500)),
            leader_imbalance_check_interval: Some(Duration::from_secs(300)),
            unclean_election_interval: Duration::from_secs(300),
            unclean_recovery_timeout: DEFAULT_RECOVERY_TIMEOUT,
            replace_after: None,
            rebalance: false,
            mutation_quota_window: Duration::from_secs(11),
            authorizer: None,
            delegation_tokens: None,
            static_configs: BTreeMap::new(),
            described_settings: Vec::new(),
            loggers: None,
            plugins,
        }
    }

    /// Checks that no interval or timeout is zero, except where zero means never, and that
    /// [`replace_after`](Self::replace_after) is in its range. A full node
    /// refuses to start with an invalid value, and any other controller refuses to become active.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn validate(&self) -> Result<(), InvalidInterval> {
        let tokens = self.delegation_tokens.as_ref();
        let intervals = [
            ("broker_session_timeout", Some(self.broker_session_timeout)),
            ("broker_heartbeat_interval", Some(self.broker_heartbeat_interval)),
            ("max_idle_interval", self.no_op_interval()),
            ("leader_imbalance_check_interval", self.leader_imbalance_check_interval),
            ("unclean_election_interval", Some(self.unclean_election_interval)),
            ("unclean_recovery_timeout", Some(self.unclean_recovery_timeout)),
            ("mutation_quota_window", Some(self.mutation_quota_window)),
            ("delegation_tokens.check_interval", tokens.map(|tokens| tokens.check_interval)),
        ];

        for (field, interval) in intervals {
            if interval.is_some_and(|interval| interval.as_millis() == 0) {
                return Err(InvalidInterval { field, expected: "at least 1 ms" });
            }
        }

        if self
            .replace_after
            .is_some_and(|delay| !delay.is_zero() && !REPAIR_TIMES.contains(&delay))
        {
            return Err(InvalidInterval { field: "replace_after", expected: "from 1 s to 1 day" });
        }
        Ok(())
    }

    pub(crate) fn no_op_interval(&self) -> Option<Duration> {
        self.max_idle_interval.filter(|interval| !interval.is_zero())
    }

    /// Whether requests are authorized, by the ACLs or by a plugin.
    pub fn has_authorizer(&self) -> bool {
        self.authorizer.is_some() || self.plugins.authorizer().is_some()
    }

    /// Whether this controller supports the feature for users' tables, which shards need too.
    pub fn supports_tables(&self) -> bool {
        self.plugins.has_manager()
            || self.shards_enable
            || self.supported_features.contains_key(Features::TABLES)
    }

    /// The levels of the user's program that this controller supports.
    pub fn program_levels(&self) -> ProgramLevels {
        let configured = || ProgramLevels::new(1..=self.max_program_level.max(1));
        self.plugins.program_levels().unwrap_or_else(configured)
    }

    /// The ranges of all features that this controller supports and announces.
    pub fn feature_ranges(&self) -> BTreeMap<String, VersionRange> {
        let mut ranges = self.supported_features.clone();
        if self.supports_tables() {
            ranges.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);
            quorate_version::add_features(&mut ranges, self.program_levels());
        }
        ranges
    }

    /// Rejects the deletion of a protected topic.
    pub(crate) fn check_topic_deletion(&self, topic: &str) -> Result<(), ApiError> {
        self.protected_topics.as_ref().map_or(Ok(()), |protected| protected.check_deletion(topic))
    }

    pub(crate) fn session_config(&self) -> BrokerSessionConfig {
        BrokerSessionConfig {
            timeout: self.broker_session_timeout,
            heartbeat_interval: self.broker_heartbeat_interval,
            store_silence_timeout: self.store_silence_timeout,
        }
    }
}

/// The error of [`ControllerConfig::validate`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("ControllerConfig::{field} must be {expected}")]
#[non_exhaustive]
pub struct InvalidInterval {
    /// The name of the field.
    pub field: &'static str,
    /// The valid values, such as `at least 1 ms`.
    pub expected: &'static str,
}

/// The settings of delegation tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DelegationTokenConfig {
    /// `delegation.token.secret.key`: the key from which the secrets of tokens are derived.
    pub secret_key: Secret,
    /// `delegation.token.max.lifetime.ms`: the maximum lifetime of a token.
    pub max_lifetime: Duration,
    /// `delegation.token.expiry.time.ms`: the lifetime of a token that is not renewed.
    pub expiry_time: Duration,
    /// `delegation.token.expiry.check.interval.ms`: the interval at which expired tokens are
    /// removed.
    pub check_interval: Duration,
}

impl DelegationTokenConfig {
    /// Kafka's defaults with this key.
    pub fn new(secret_key: impl Into<String>) -> DelegationTokenConfig {
        const HOUR: Duration = Duration::from_secs(3600);
        DelegationTokenConfig {
            secret_key: Secret::new(secret_key),
            max_lifetime: 7 * 24 * HOUR,
            expiry_time: 24 * HOUR,
            check_interval: HOUR,
        }
    }
}
