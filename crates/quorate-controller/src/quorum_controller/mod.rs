//! A complete controller: the built-in managers, one placer, and optionally a user's manager.

pub(crate) mod command;
pub mod config_values;
pub(crate) mod extension;
mod handler;
#[cfg(test)]
mod tests;
pub(crate) mod topics;
pub mod wiring;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_placement::{LabelPlacer, ReplicaPlacer};

use crate::ManagerState;
use crate::heartbeat::BrokerSessionConfig;
use crate::manager::leader_state::UserLeaderState;
use crate::manager::{InstalledManager, RawManager};

/// Kafka's default for the intervals of both periodic elections.
const ELECTION_INTERVAL: Duration = Duration::from_secs(300);

/// A controller that registers and fences brokers, creates topics, and elects partition leaders.
///
/// It is a [`CommandHandler`](quorate_engine::CommandHandler), so the engine runs it on any
/// replicated log. The value contains only settings. Give every controller node the same ones,
/// because any node can become active. The [crate's front page](crate) has an example.
///
/// # Requests
///
/// Wrap a request in a [`ControllerCommand`](crate::ControllerCommand), and submit it with the
/// command's [priority](crate::ControllerCommand::priority) and
/// [expiry](crate::ControllerCommand::expires_at). The controller handles these APIs:
///
/// | Sender | APIs |
/// |---|---|
/// | brokers | BrokerRegistration, BrokerHeartbeat, AlterPartition, AssignReplicasToDirs |
/// | administrators | CreateTopics, DeleteTopics, CreatePartitions, ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments, UnregisterBroker |
/// | clients of your [manager](crate::manager) | CallManager |
///
/// The result is Kafka's [`Response`](quorate_protocol::messages::Response) to that API, and a
/// rejected request has an error code in it. Responses to brokers have no field for a message, so
/// their reasons are logged, and kept in [`ManagerState::rejections`]. For any other API, the
/// engine reports an error that names the API, and the command fails.
///
/// # Features
///
/// A new cluster has the default `metadata.version`, eligible leader replicas (KIP-966), and a
/// `min.insync.replicas` of 1. The first active controller with a manager also enables tables.
///
/// # What only the full node has
///
/// `quorate::ControllerSpec` runs the same code, placer and manager on sockets and disks. It adds:
///
/// - Workers and single-owner topics. Their leases depend on rules of that node, so this controller
///   refuses both.
/// - Authentication, authorization, quotas, policies, protected topics and `delete.topic.enable`.
/// - Requests that change configurations, and their full validation. This controller validates each
///   value of Kafka's topic keys by itself. It accepts unknown keys, so that your placer can read
///   them.
/// - Upgrades of feature levels, and the check that all nodes support a level.
/// - The balancer, which moves leaders away from drained and demoted brokers.
/// - The detection of crashed brokers, health checks, metrics, backups and disaster recovery.
#[derive(Clone)]
pub struct QuorumController {
    cluster_id: String,
    placer: Arc<dyn ReplicaPlacer>,
    pub(crate) manager: Option<InstalledManager>,
    sessions: BrokerSessionConfig,
    default_partitions: i32,
    default_replication_factor: i16,
    preferred_election_interval: Option<Duration>,
    unclean_election_interval: Duration,
}

impl QuorumController {
    /// Creates a controller with Kafka's defaults. It rejects brokers with another `cluster_id`.
    pub fn new(cluster_id: impl Into<String>) -> QuorumController {
        controller_with_plugins(cluster_id.into(), Arc::new(LabelPlacer), None)
    }

    /// Chooses the replicas of new partitions with `placer` instead of the [`LabelPlacer`].
    ///
    /// The placer's [rules](ReplicaPlacer::check_rules) also apply to manual assignments and to
    /// reassignments. If the placer panics or returns an invalid result, only that request fails.
    #[must_use]
    pub fn with_placer(self, placer: impl ReplicaPlacer + 'static) -> QuorumController {
        QuorumController { placer: Arc::new(placer), ..self }
    }

    /// Adds your own requests and tables, as a [`Manager`](crate::manager::Manager). A controller
    /// has at most one, so this replaces any earlier one.
    #[must_use]
    pub fn with_manager(self, manager: impl RawManager) -> QuorumController {
        QuorumController { manager: Some(InstalledManager::new(manager)), ..self }
    }

    /// Sets the session timeout and the expected heartbeat interval. The defaults are 9 s and 2 s.
    #[must_use]
    pub fn with_sessions(self, sessions: BrokerSessionConfig) -> QuorumController {
        QuorumController { sessions, ..self }
    }

    /// Sets `num.partitions` and `default.replication.factor`, which apply if a request for a new
    /// topic specifies −1. Both are 1 by default.
    #[must_use]
    pub fn with_topic_defaults(mut self, partitions: i32, replication_factor: i16) -> Self {
        self.default_partitions = partitions;
        self.default_replication_factor = replication_factor;
        self
    }

    /// Sets how often leadership returns to the first replica of each partition. The default is
    /// five minutes, and `None` means never.
    #[must_use]
    pub fn with_preferred_election_interval(self, interval: Option<Duration>) -> QuorumController {
        QuorumController { preferred_election_interval: interval, ..self }
    }

    /// Sets how often the controller looks for leaderless partitions whose topics allow an unclean
    /// election. The default is five minutes.
    #[must_use]
    pub fn with_unclean_election_interval(self, interval: Duration) -> QuorumController {
        QuorumController { unclean_election_interval: interval, ..self }
    }
}

/// Creates a controller from plugins that are already shared.
pub fn controller_with_plugins(
    cluster_id: String,
    placer: Arc<dyn ReplicaPlacer>,
    manager: Option<InstalledManager>,
) -> QuorumController {
    QuorumController {
        cluster_id,
        placer,
        manager,
        sessions: BrokerSessionConfig::default(),
        default_partitions: 1,
        default_replication_factor: 1,
        preferred_election_interval: Some(ELECTION_INTERVAL),
        unclean_election_interval: ELECTION_INTERVAL,
    }
}

impl fmt::Debug for QuorumController {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumController")
            .field("cluster_id", &self.cluster_id)
            .field("sessions", &self.sessions)
            .finish_non_exhaustive()
    }
}

/// The state that a [`QuorumController`] has only while it is active. Read it with
/// [`Engine::soft_state`](quorate_engine::Engine::soft_state).
#[derive(Debug)]
pub struct ControllerSoftState {
    /// The state of the built-in managers, such as sessions and the reasons for rejections.
    pub managers: ManagerState,
    user_state: UserLeaderState,
}
