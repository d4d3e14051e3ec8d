//! The metrics of controllers and brokers, with Kafka's names.
//!
//! The image counts topics and partitions while it applies records, so a copy of the metrics never
//! iterates over them.
//!
//! [`prometheus_text`] writes all metrics in Prometheus' text format.
//!
//! ```
//! use quorate_kafka_node::metrics::{ControllerMetrics, KafkaMetrics, prometheus_text};
//!
//! // A running node returns them from `Node::metrics`.
//! let mut controller = ControllerMetrics::default();
//! controller.is_active = true;
//! controller.topic_count = 3;
//!
//! let mut metrics = KafkaMetrics::default();
//! metrics.controller = Some(controller);
//! let text = prometheus_text(&metrics);
//! assert!(text.contains("\nkafka_controller_kafkacontroller_activecontrollercount 1\n"));
//! assert!(text.contains("\nkafka_controller_kafkacontroller_globaltopiccount 3\n"));
//! ```

mod definitions;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_controller::{BalancerStatus, PluginTime};
use quorate_engine::EngineStats;
use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::shards::EjectionCause;
use quorate_metadata::{BrokerRegistration, Features, MetadataImage};
use quorate_node::metrics::NodeMetrics;
use quorate_types::{KRaftVersion, NodeId, Offset, WallTime};

pub use self::definitions::{CONTROLLER_METRICS, KAFKA_METRICS, prometheus_text};
use crate::health::OverdueShards;

/// The metrics of a controller or broker at one time.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct KafkaMetrics {
    /// The metrics that all nodes have.
    pub node: NodeMetrics,
    /// The level of `metadata.version`.
    pub metadata_version: i16,
    /// Finalized features with their levels, including `kraft.version`.
    pub features: Vec<(String, i16)>,
    /// The metrics of a controller.
    pub controller: Option<ControllerMetrics>,
}

impl KafkaMetrics {
    /// The metrics of a node whose newest metadata is `image`.
    pub(crate) fn new(
        node: NodeMetrics,
        image: &MetadataImage,
        kraft_version: KRaftVersion,
    ) -> KafkaMetrics {
        let features = image.features();
        let levels = features.iter().map(|(name, level)| (name.to_owned(), level));
        let kraft = (Features::KRAFT.to_owned(), kraft_version.0);
        KafkaMetrics {
            node,
            metadata_version: features.metadata_version().level(),
            features: levels.chain([kraft]).collect(),
            controller: None,
        }
    }
}

/// The metrics of a controller.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ControllerMetrics {
    /// Whether this node is the active controller.
    pub is_active: bool,
    /// The registered brokers.
    pub brokers: Vec<BrokerRegistrationMetrics>,
    /// The number of fenced brokers.
    pub fenced_broker_count: usize,
    /// The number of brokers in controlled shutdown.
    pub shutting_down_broker_count: usize,
    /// The number of topics.
    pub topic_count: usize,
    /// The number of partitions.
    pub partition_count: usize,
    /// The number of partitions without a leader, except the shards of topics that are being
    /// deleted.
    pub leaderless_partition_count: usize,
    /// The number of partitions that have a leader and fewer in-sync replicas than their minimum
    /// ISR. Counting them takes a pass over all partitions, so a node leaves this field `None`; the
    /// HTTP listener fills it in.
    pub under_min_isr_partition_count: Option<usize>,
    /// The partitions that have a leader and lack an in-sync replica, from the same scan.
    pub under_replicated_partition_count: Option<usize>,
    /// The number of shards that are not served, apart from short handovers. The HTTP listener
    /// fills in this field too.
    pub unserved_shard_count: Option<usize>,
    /// The number of unserved shards that are quarantined. The HTTP listener fills in this field
    /// too.
    pub quarantined_shard_count: Option<usize>,
    /// The number of shards whose `prepare` or deletion takes too long. The HTTP listener fills in
    /// this field too.
    pub stuck_shard_count: Option<usize>,
    /// The phases and deletions that take too long, for
    /// [`PartitionHealth::scan`](crate::health::PartitionHealth::scan).
    pub overdue_shards: OverdueShards,
    /// The number of partitions whose leader is not the preferred replica, including those without
    /// a leader.
    pub preferred_replica_imbalance_count: usize,
    /// The number of brokers and workers that are marked for a drain.
    pub draining_broker_count: usize,
    /// The number of brokers and workers that are demoted.
    pub demoted_broker_count: usize,
    /// Whether the balancer is paused.
    pub is_balancer_paused: bool,
    /// The state of the balancer; only on the active controller.
    pub balancer: Option<BalancerStatus>,
    /// The time that each plugin has taken on the event loop, by name.
    pub plugin_times: BTreeMap<&'static str, PluginTime>,
    /// The last applied record, committed or not, and its append time.
    pub last_applied: Option<(Offset, WallTime)>,
    /// Counters since the start.
    pub counts: ControllerCounts,
    /// Counters of the engine since the start.
    pub engine: EngineStats,
    /// Commands and tasks that are paused between two steps.
    pub paused_job_count: usize,
}

impl ControllerMetrics {
    /// The counts of brokers, topics and partitions in an image.
    pub(crate) fn from_image(
        image: &MetadataImage,
        since_heartbeat: impl Fn(NodeId) -> Option<Duration>,
    ) -> ControllerMetrics {
        let cluster = image.cluster();
        let topics = image.topics();
        let brokers = cluster.brokers().map(|broker| BrokerRegistrationMetrics {
            id: broker.id,
            state: BrokerRegistrationState::from_registration(broker),
            since_heartbeat: since_heartbeat(broker.id),
            ejection: image
                .worker_ejection(broker.id)
                .filter(|_| !broker.fenced)
                .map(|ejection| ejection.cause),
        });

        // A deleted shard has no owner while the others of its topic close.
        let deleted = image.topics_being_deleted().filter_map(|id| topics.by_id(id));
        let deleted = deleted.flat_map(|topic| topic.partitions());
        let deleted_count = deleted.filter(|(_, shard)| shard.leader.is_none()).count();
        let marked_count =
            |mark| image.marked_brokers().filter(|(_, other)| *other == mark).count();

        ControllerMetrics {
            brokers: brokers.collect(),
            fenced_broker_count: cluster.fenced_count(),
            shutting_down_broker_count: cluster.shutting_down_count(),
            topic_count: topics.len(),
            partition_count: topics.partition_count(),
            leaderless_partition_count: topics.leaderless_count() - deleted_count,
            preferred_replica_imbalance_count: topics.not_preferred_count(),
            draining_broker_count: marked_count(BrokerMark::Drain),
            demoted_broker_count: marked_count(BrokerMark::Demote),
            is_balancer_paused: image.balancer_settings().is_paused,
            ..ControllerMetrics::default()
        }
    }
}

/// A registered broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerRegistrationMetrics {
    /// The broker.
    pub id: NodeId,
    /// The state of its registration.
    pub state: BrokerRegistrationState,
    /// The time since its last heartbeat, at most a session timeout; only on the active controller.
    pub since_heartbeat: Option<Duration>,
    /// Why the worker is ejected; `None` unless the node is an ejected worker.
    pub ejection: Option<EjectionCause>,
}

/// The state of a broker's registration, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerRegistrationState {
    /// The broker is fenced.
    Fenced = 10,
    /// The broker is in controlled shutdown.
    ControlledShutdown = 20,
    /// The broker is unfenced.
    Active = 30,
}

impl BrokerRegistrationState {
    fn from_registration(broker: &BrokerRegistration) -> BrokerRegistrationState {
        match (broker.fenced, broker.in_controlled_shutdown) {
            (true, _) => BrokerRegistrationState::Fenced,
            (false, true) => BrokerRegistrationState::ControlledShutdown,
            (false, false) => BrokerRegistrationState::Active,
        }
    }
}

/// Counters of a controller beyond those of its engine, since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ControllerCounts {
    /// The number of quorum leaders that this controller has seen, including itself.
    pub new_active_controllers: u64,
    /// Commands, tasks and records that failed because of a bug.
    pub metadata_errors: u64,
    /// Unclean leader elections, which may lose acknowledged records.
    pub unclean_elections: u64,
    /// Leaders elected from the eligible leader replicas (KIP-966).
    pub elections_from_elr: u64,
}
