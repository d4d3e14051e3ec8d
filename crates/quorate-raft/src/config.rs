//! The configuration of a node: its identity, its listeners and its timeouts.

use std::time::Duration;

use quorate_types::{Endpoint, KRaftVersion, ReplicaKey, VersionRange};

use crate::DiskReplacement;

/// The identity and the timeouts of a node. [`Config::new`] uses Kafka's defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// This node and its metadata directory.
    pub local: ReplicaKey,
    /// Whether the node has the controller role. Only such a node campaigns. It acknowledges only
    /// records that are on its disk; a broker fetches on at once.
    pub is_controller: bool,
    /// The listeners for the quorum's RPCs. The first is the default listener.
    pub endpoints: Vec<Endpoint>,
    /// The supported `kraft.version`s.
    pub kraft_versions: VersionRange,
    /// How many bootstrap servers the driver can reach as
    /// [`Destination::Bootstrap`](crate::Destination::Bootstrap). In a static quorum without a list
    /// of its own these are the other voters.
    pub bootstrap_server_count: usize,
    /// Whether a controller outside the voter set requests to join
    /// (`controller.quorum.auto.join.enable`).
    pub auto_join: bool,
    /// Whether a controller without auto-join takes the place of its previous disk among the voters.
    pub disk_replacement: DiskReplacement,
    /// The election timeout of a node without a leader. Each timeout is drawn from one to two times
    /// this.
    pub election_timeout: Duration,
    /// The fetch timeout of a follower. The check-quorum timeout is 1.5 times this.
    pub fetch_timeout: Duration,
    /// The timeout of a request.
    pub request_timeout: Duration,
    /// The delay before a peer that has failed is tried again.
    pub retry_backoff: Duration,
    /// The longest delay before a successor of a resigned leader campaigns.
    pub max_election_backoff: Duration,
    /// The longest time that the leader may hold a fetch without new records.
    pub fetch_max_wait: Duration,
    /// Once the process of the leader is known to be gone, a follower waits this long for each
    /// voter with a smaller id.
    pub failover_election_delay: Duration,
    /// How often a node without the controller role asks all controllers for the leader while it has none that responds.
    /// Its backoff then grows up to this time. With `None` it asks one at a time after its fetch has timed out, as in
    /// Kafka.
    pub leader_search_interval: Option<Duration>,
    /// The leader forgets an observer that has not fetched for this long.
    pub observer_session_timeout: Duration,
    /// While more replicas than this fetch from a leader, it serves its observers after the commit and in small
    /// groups, so that commits do not wait behind them. Up to this number they get records as early as voters.
    pub max_unpaced_replicas: usize,
    /// The number of appends that may wait for the disk before
    /// [`RaftAppendError::Full`](crate::RaftAppendError::Full).
    pub max_unflushed_appends: usize,
    /// The limit in bytes for the records in a fetch response, which the driver applies. A larger
    /// batch is sent alone.
    pub max_fetch_bytes: u32,
    /// The limit in bytes for a chunk of a snapshot.
    pub max_snapshot_fetch_bytes: u32,
}

impl Config {
    /// Kafka's defaults for a controller without bootstrap servers.
    pub fn new(local: ReplicaKey) -> Config {
        Config {
            local,
            is_controller: true,
            endpoints: Vec::new(),
            kraft_versions: VersionRange {
                min: KRaftVersion::STATIC.0,
                max: KRaftVersion::LATEST.0,
            },
            bootstrap_server_count: 0,
            auto_join: false,
            disk_replacement: DiskReplacement::Disabled,
            election_timeout: Duration::from_millis(1000),
            fetch_timeout: Duration::from_millis(2000),
            request_timeout: Duration::from_millis(2000),
            retry_backoff: Duration::from_millis(20),
            max_election_backoff: Duration::from_millis(1000),
            fetch_max_wait: Duration::from_millis(500),
            failover_election_delay: Duration::from_millis(50),
            leader_search_interval: None,
            observer_session_timeout: Duration::from_secs(300),
            max_unpaced_replicas: 16,
            max_unflushed_appends: 1024,
            max_fetch_bytes: 1024 * 1024,
            max_snapshot_fetch_bytes: 1024 * 1024,
        }
    }

    /// How long a leader continues without fetches from a majority.
    pub(crate) fn check_quorum_timeout(&self) -> Duration {
        self.fetch_timeout * 3 / 2
    }

    /// How long a voter change waits for fetches of the new voters. A running voter needs one round
    /// trip and one sync. The refusal must arrive well before the requester's own timeout.
    pub(crate) fn voter_confirmation_timeout(&self) -> Duration {
        self.request_timeout / 4
    }

    /// After this time without a fetch of a voter, the leader sends it BeginQuorumEpoch again.
    pub(crate) fn begin_quorum_epoch_interval(&self) -> Duration {
        self.fetch_timeout / 2
    }
}
