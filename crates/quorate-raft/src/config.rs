//! The configuration of a node: its identity, its listeners and its timeouts.

use std::time::Duration;

use quorate_types::__private::MAX_TIMEOUT;
use quorate_types::{Endpoint, KRaftVersion, ReplicaKey, VersionRange};

use crate::DiskReplacement;

/// The identity and the timeouts of a node. [`Config::new`] uses Kafka's defaults.
///
/// Raft keeps the election, fetch and request timeouts between a millisecond and ten years. For
/// `max_unflushed_appends` and `max_snapshot_fetch_bytes`, a limit of zero counts as one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "QuorumConfig")]
pub struct Config {
    /// This node and its metadata directory.
    pub local: ReplicaKey,
    /// Whether the node can be a voter. A controller syncs fetched records before it acknowledges
    /// them with a fetch. Set this to `false` for a node that only follows the log, such as a
    /// broker.
    pub is_controller: bool,
    /// The listeners for the quorum's RPCs. The first is the default listener.
    pub endpoints: Vec<Endpoint>,
    /// The supported `kraft.version`s.
    pub kraft_versions: VersionRange,
    /// The number of addresses at which a node without a known leader can look for one. Raft refers
    /// to them by index, as [`Destination::Bootstrap`](crate::Destination::Bootstrap), and the
    /// driver knows the addresses. In a static quorum, you can use the addresses of the other
    /// voters.
    pub bootstrap_server_count: usize,
    /// Whether a controller outside the voter set requests to join
    /// (`controller.quorum.auto.join.enable`).
    pub auto_join: bool,
    /// Whether a controller without auto-join takes the place of its previous disk among the
    /// voters.
    pub disk_replacement: DiskReplacement,
    /// How long a voter without a leader waits before it starts an election. The actual wait is
    /// random, between this time and twice this time.
    pub election_timeout: Duration,
    /// How long a follower waits for a successful fetch before it gives up on the leader. The
    /// leader resigns if no majority has fetched for 1.5 times this time, or for 2.5 times this
    /// time if the voters respond and may be receiving a large response.
    pub fetch_timeout: Duration,
    /// The timeout of a request.
    pub request_timeout: Duration,
    /// Whether Raft itself fails a request after its timeout, which is the default. Turn this off
    /// if your transport has its own timeouts, and reports the end of every request.
    pub times_out_requests: bool,
    /// Whether an only voter with an empty log waits for
    /// [`Raft::allow_first_election`](crate::Raft::allow_first_election) before it leads. The
    /// driver can then check that the cluster does not exist already. The default is `false`.
    pub defers_first_election: bool,
    /// The delay before a peer that has failed is tried again.
    pub retry_backoff: Duration,
    /// The longest delay before a successor of a resigned leader campaigns.
    pub max_election_backoff: Duration,
    /// The longest time that the leader may hold a fetch without new records. With a
    /// [window](Self::fetch_window), this is the longest time between two responses.
    pub fetch_max_wait: Duration,
    /// Staggers the elections after [`PeerDown`](crate::RaftInput::PeerDown), to avoid a split
    /// vote. A follower waits this long for each voter with a smaller id.
    pub failover_election_delay: Duration,
    /// Whether a voter ends its own pre-vote when it grants a pre-vote to a voter with a smaller
    /// id, at most once in an epoch. This avoids split votes on links with a high latency.
    pub breaks_election_ties: bool,
    /// How many fetches a voter keeps pending. The smaller value of the voter and its leader
    /// applies. With the default of 1, which is Kafka's protocol, a commit under load takes two
    /// round trips. With 16 it takes about one.
    ///
    /// A larger window is safe with any driver, but is fast only if the driver does the following:
    ///
    /// - It passes each request to Raft at once, also while earlier requests of that peer have no
    ///   response. Otherwise commits stall for seconds.
    /// - It mostly keeps the messages between two nodes in order, as one TCP connection does.
    /// - It reports [`RecordsSent`](crate::RaftInput::RecordsSent).
    /// - It measures a request's timeout, if it has any, from the peer's previous response. In an
    ///   idle quorum a fetch stays pending for this many times `fetch_max_wait`.
    ///
    /// Up to this many times `max_fetch_bytes` can be on their way to each voter.
    pub fetch_window: u8,
    /// Speeds up the search for a new leader on nodes that are not controllers. While its leader
    /// does not respond, such a node asks all controllers at this interval, which also caps its
    /// backoff. With `None`, the node waits for its fetch timeout and then asks one controller at a
    /// time, as Kafka does.
    pub leader_search_interval: Option<Duration>,
    /// The leader forgets an observer that has not fetched for this long.
    pub observer_session_timeout: Duration,
    /// While more replicas than this fetch from a leader, it serves its observers after the commit
    /// and in small groups, so that commits do not wait behind them. Up to this number observers
    /// receive records as early as voters.
    pub max_unpaced_replicas: usize,
    /// The number of appends that may wait for the disk before
    /// [`RaftAppendError::Full`](crate::RaftAppendError::Full).
    pub max_unflushed_appends: usize,
    /// The limit in bytes for the records in a fetch response. A larger batch is sent alone.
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
            times_out_requests: true,
            defers_first_election: false,
            retry_backoff: Duration::from_millis(20),
            max_election_backoff: Duration::from_millis(1000),
            fetch_max_wait: Duration::from_millis(500),
            failover_election_delay: Duration::from_millis(50),
            breaks_election_ties: true,
            fetch_window: 1,
            leader_search_interval: None,
            observer_session_timeout: Duration::from_secs(300),
            max_unpaced_replicas: 16,
            max_unflushed_appends: 1024,
            max_fetch_bytes: 1024 * 1024,
            max_snapshot_fetch_bytes: 1024 * 1024,
        }
    }

    /// Replaces the values with which a node would spin, stall or overflow.
    pub(crate) fn clamped(mut self) -> Config {
        for timeout in
            [&mut self.election_timeout, &mut self.fetch_timeout, &mut self.request_timeout]
        {
            *timeout = (*timeout).clamp(Duration::from_millis(1), MAX_TIMEOUT);
        }
        self.failover_election_delay = self.failover_election_delay.min(MAX_TIMEOUT);
        self.max_unflushed_appends = self.max_unflushed_appends.max(1);
        self.max_snapshot_fetch_bytes = self.max_snapshot_fetch_bytes.max(1);
        self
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
