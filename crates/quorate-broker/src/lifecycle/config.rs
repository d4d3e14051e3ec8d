//! The broker's registration data, its intervals and its timeouts.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::__private::quorate_version;
use quorate_metadata::balancing::format_labels;
use quorate_metadata::{Features, ProgramLevels, RegisteredListener};
use quorate_protocol::extensions::{BrokerLabels, Extension, WorkerRegistration};
use quorate_protocol::messages::BrokerRegistrationRequest;
use quorate_protocol::records::Feature;
use quorate_types::{BrokerEpoch, DirectoryId, IncarnationId, NodeId, VersionRange};

/// The configuration of the lifecycle.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LifecycleConfig {
    /// `node.id`
    pub node_id: NodeId,
    /// The cluster id in the broker's formatted directories.
    pub cluster_id: String,
    /// Identifies this process. Generate a new random id at **every** start.
    ///
    /// With a reused id, the controller mistakes the new process for the previous process, and does
    /// not notice that a crash may have lost records. After a controlled shutdown, the controller
    /// still considers the broker to be shutting down, and never elects it.
    pub incarnation: IncarnationId,
    /// The listeners that clients and other brokers connect to.
    pub listeners: Vec<RegisteredListener>,
    /// The levels of each feature that this broker supports. The controller rejects the broker
    /// unless these ranges include all levels that the cluster has finalized.
    ///
    /// The default includes [`Features::TABLES`], which a cluster with a manager requires. The
    /// registration lists [`Features::VERSION`] together with that feature.
    pub features: BTreeMap<String, VersionRange>,
    /// The supported levels of the user's program. The registration lists these levels only
    /// together with the feature for tables.
    pub program_levels: ProgramLevels,
    /// Where followers and routers reach this broker with a protocol of your own. Kafka's
    /// controllers ignore this address.
    pub address: Option<String>,
    /// Whether a controller runs in this process, and may share the broker's id.
    pub has_own_controller: bool,
    /// `broker.rack`
    pub rack: Option<String>,
    /// The labels for placers. The labels in `quorate.labels` take precedence.
    pub labels: BTreeMap<String, String>,
    /// The weight for placers. `quorate.weight` takes precedence.
    pub weight: Option<u32>,
    /// The ids of the log directories that were online at the start. A controller requires at least
    /// one id, and the ids must be unique in the cluster and survive restarts.
    ///
    /// Draw a random id for each disk, and store it on that disk. The controller then notices a
    /// replaced disk, and does not elect its empty replicas.
    pub directories: Vec<DirectoryId>,
    /// The epoch of the previous process after a clean shutdown. See
    /// [`clean_shutdown`](crate::clean_shutdown).
    pub previous_broker_epoch: Option<BrokerEpoch>,
    /// The replicas as that clean shutdown has left them. Without this list, a
    /// [`Broker`](crate::Broker) cannot notice that a replica has lost entries since.
    pub closed_replicas: crate::clean_shutdown::ClosedReplicas,
    /// `broker.heartbeat.interval.ms`: the time between heartbeats, and the delay after a failure.
    /// The broker [shortens](super::BrokerLifecycleManager::heartbeat_interval) this interval to
    /// fit its session timeout.
    pub heartbeat_interval: Duration,
    /// `initial.broker.registration.timeout.ms`
    pub registration_timeout: Duration,
    /// `log.dir.failure.timeout.ms`
    pub directory_failure_timeout: Duration,
    /// The timeout of a controlled shutdown. A broker that reaches no controller stops after one
    /// session instead. For a worker, the timeout counts from the last response to a heartbeat.
    pub controlled_shutdown_timeout: Duration,
    /// The registration data of a worker, which quorate's own nodes set. `None` for a broker.
    pub worker: Option<WorkerRegistration>,
}

impl LifecycleConfig {
    pub(crate) fn is_worker(&self) -> bool {
        self.worker.is_some()
    }

    /// Creates a configuration that a controller accepts as it is. The broker uses Kafka's default
    /// intervals, supports [all of Kafka's features](Features::supported) and users' tables.
    /// See [`directories`](Self::directories) for their ids; a worker has none.
    ///
    /// Add [`listeners`](Self::listeners) if clients or other brokers need to find this broker.
    pub fn new(
        broker: NodeId,
        cluster_id: &str,
        incarnation: IncarnationId,
        directories: Vec<DirectoryId>,
    ) -> LifecycleConfig {
        let mut features = Features::supported();
        features.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);

        LifecycleConfig {
            node_id: broker,
            cluster_id: cluster_id.to_owned(),
            incarnation,
            listeners: Vec::new(),
            features,
            program_levels: ProgramLevels::default(),
            rack: None,
            address: None,
            has_own_controller: false,
            labels: BTreeMap::new(),
            weight: None,
            directories,
            previous_broker_epoch: None,
            closed_replicas: Default::default(),
            heartbeat_interval: Duration::from_millis(2000),
            registration_timeout: Duration::from_secs(60),
            directory_failure_timeout: Duration::from_secs(30),
            controlled_shutdown_timeout: Duration::from_secs(300),
            worker: None,
        }
    }

    /// The registration request. Directories are sorted, and features have Kafka's order.
    pub(super) fn registration_request(&self, lists_tables: bool) -> BrokerRegistrationRequest {
        let mut directories = self.directories.clone();
        directories.sort_unstable();

        let mut features = self.features.clone();
        if lists_tables {
            features.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);
            quorate_version::add_features(&mut features, self.program_levels);

            // Level 1 has no record, so for Kafka's controllers it is level 0. They refuse a broker
            // that does not list that level.
            if let Some(levels) =
                features.get_mut(Features::PROGRAM).filter(|levels| levels.min == 1)
            {
                levels.min = 0;
            }
        }
        let mut features: Vec<_> = features.iter().collect();
        Features::sort_supported_like_kafka(&mut features, |(name, _)| name);

        let mut request = BrokerRegistrationRequest {
            broker_id: self.node_id.0,
            cluster_id: self.cluster_id.clone(),
            incarnation_id: self.incarnation.0,
            listeners: self.listeners.iter().map(Into::into).collect(),
            features: features
                .into_iter()
                .map(|(name, levels)| Feature::new(name, *levels))
                .collect(),
            rack: self.rack.clone(),
            log_dirs: directories.into_iter().map(|id| id.0).collect(),
            previous_broker_epoch: self.previous_broker_epoch.map_or(-1, |epoch| epoch.0),
            ..Default::default()
        };
        if let Some(worker) = &self.worker {
            worker.add_to(&mut request.unknown_tags);
        }

        let own = self.own_labels();
        if own.labels.is_some() || self.weight.is_some() || self.address.is_some() {
            own.add_to(&mut request.unknown_tags);
        }
        request
    }

    pub(crate) fn own_labels(&self) -> BrokerLabels {
        BrokerLabels {
            labels: (!self.labels.is_empty()).then(|| format_labels(&self.labels)),
            weight: self.weight.map_or(0, |weight| weight.try_into().unwrap_or(i32::MAX)),
            address: self.address.clone().unwrap_or_default(),
            ..Default::default()
        }
    }
}
