//! One thing that is wrong.

use std::fmt;
use std::time::Duration;

use quorate_types::NodeId;

use super::PartitionList;

macro_rules! problem_kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// The kind of a [`Problem`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum ProblemKind {
            $($(#[$doc])* $kind,)*
        }

        impl ProblemKind {
            /// The name in JSON, such as `noLeader`.
            pub fn name(self) -> &'static str {
                match self {
                    $(ProblemKind::$kind => $name,)*
                }
            }

            /// The kind with that name. The kinds of later versions are
            /// [`Unknown`](ProblemKind::Unknown).
            pub fn from_name(name: &str) -> ProblemKind {
                match name {
                    $($name => ProblemKind::$kind,)*
                    _ => ProblemKind::Unknown,
                }
            }
        }
    };
}

problem_kinds! {
    /// The quorum has no leader.
    NoLeader = "noLeader",
    /// Several quorums with one cluster id have a leader each.
    SplitBrain = "splitBrain",
    /// The addresses of the check belong to different clusters, so nothing was checked.
    SeveralClusters = "severalClusters",
    /// The disk of a controller hangs, or files of its log are lost or corrupt.
    FailedStorage = "failedStorage",
    /// The disk of a controller is nearly full.
    NearlyFullDisk = "nearlyFullDisk",
    /// The syncs of a controller keep taking more than half a second.
    SlowDisk = "slowDisk",
    /// A network link between a controller and another node is slow.
    SlowLink = "slowLink",
    /// Too few live voters would remain.
    NoMajority = "noMajority",
    /// A voter's peers do not hear from it.
    SilentVoter = "silentVoter",
    /// No controller of the cluster responds at an address.
    UnreachableAddress = "unreachableAddress",
    /// A voter does not respond at the address that it advertises.
    WrongAddress = "wrongAddress",
    /// A controller's DNS lookups of other voters are slow or fail.
    DnsLookup = "dnsLookup",
    /// A voter has lost its directory, or a controller that joins the voters does not vote yet.
    NotVoting = "notVoting",
    /// A controller has not caught up with the leader.
    LaggingController = "laggingController",
    /// A broker or a worker is fenced.
    FencedBroker = "fencedBroker",
    /// A recovered quorum gives no metadata to a broker, for example because its log is newer.
    RefusedBroker = "refusedBroker",
    /// A broker is in controlled shutdown.
    StoppingBroker = "stoppingBroker",
    /// Partitions have no leader.
    OfflinePartitions = "offlinePartitions",
    /// Partitions have a leader, and fewer in-sync replicas than their minimum.
    PartitionsBelowMinIsr = "partitionsBelowMinIsr",
    /// Partitions accept writes, but have fewer in-sync replicas than their replication factor.
    UnderReplicatedPartitions = "underReplicatedPartitions",
    /// Shards have no owner, and no worker may own them.
    UnownedShards = "unownedShards",
    /// Shards have failed to open. The controller keeps trying.
    FailingShards = "failingShards",
    /// Shards are quarantined because they crash their owners.
    QuarantinedShards = "quarantinedShards",
    /// Shards are not served for another reason: a call takes long, or their owner has no lease.
    UnservedShards = "unservedShards",
    /// The controller keeps shards away from a worker that fails.
    EjectedWorker = "ejectedWorker",
    /// Shards are served, but their preparation on another worker is taking too long.
    StuckShards = "stuckShards",
    /// The deletion of a single-owner topic does not finish.
    StuckDeletion = "stuckDeletion",
    /// The last plan of the balancer has panicked, taken too long, or had moves that are not
    /// allowed.
    FailedBalancer = "failedBalancer",
    /// The repair or a drain cannot go on without an operator.
    BlockedRepair = "blockedRepair",
    /// A directory of a broker has less than its reserve free.
    FullBroker = "fullBroker",
    /// A certificate has expired.
    ExpiredCertificate = "expiredCertificate",
    /// A certificate expires soon.
    ExpiringCertificate = "expiringCertificate",
    /// A controller rejects its changed key or trust stores.
    RejectedCertificates = "rejectedCertificates",
    /// A controller logs in to the others with SCRAM, which needs a leader.
    ScramBetweenControllers = "scramBetweenControllers",
    /// Something could not be checked.
    Unknown = "unknown",
    /// A broker stores no entries in a directory, because that directory is out of space.
    OutOfSpace = "outOfSpace",
    /// A call of a broker's storage does not return.
    HungStorage = "hungStorage",
    /// The controller cannot read the logs of a stock broker, which it must compare after a crash.
    UnreadableBroker = "unreadableBroker",
    /// A replica of a store has a damaged entry, and no running replica can supply it.
    DamagedEntry = "damagedEntry",
    /// A running node of a store holds up its partitions, which go on without it.
    SickNode = "sickNode",
    /// The clocks of most nodes of a store contradict a node's clock.
    WrongClock = "wrongClock",
    /// The state of a replica has failed or hangs.
    FailedState = "failedState",
    /// The state of a replica is being restored, lags, or writes no checkpoint.
    SlowState = "slowState",
    /// The stores trim nothing, because a retention may be outdated.
    PausedTrimming = "pausedTrimming",
    /// A node of a store has cut committed entries, and has not got them back.
    LostEntries = "lostEntries",
    /// A node of a store has quarantined a replica of a topic that exists.
    QuarantinedReplica = "quarantinedReplica",
    /// A topic of a store has no clients, because its restore has not ended.
    UnfinishedRestore = "unfinishedRestore",
}

impl ProblemKind {
    /// Whether requests fail or data is lost because of this kind of problem. The other kinds only
    /// make the next failure worse.
    pub fn is_critical(self) -> bool {
        use ProblemKind::*;
        matches!(
            self,
            NoLeader
                | SplitBrain
                | SeveralClusters
                | FailedStorage
                | RefusedBroker
                | OutOfSpace
                | HungStorage
                | DamagedEntry
                | LostEntries
                | FailedState
                | OfflinePartitions
                | PartitionsBelowMinIsr
                | UnownedShards
                | FailingShards
                | QuarantinedShards
                | UnservedShards
                | ExpiredCertificate
        )
    }
}

/// One thing that is wrong. It is displayed as a sentence of the summary and the detail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The kind of the problem.
    pub kind: ProblemKind,
    /// The controller or broker that the problem concerns.
    pub node: Option<NodeId>,
    /// A sentence without the full stop. It contains ids and numbers, but no names of topics, hosts
    /// or principals.
    pub summary: String,
    /// Addresses, subjects and errors. They may come from the network, so they have to be escaped.
    pub detail: Option<String>,
    /// The partitions that the problem concerns.
    pub partitions: PartitionList,
}

impl Problem {
    /// A problem without a detail and without partitions.
    pub fn new(kind: ProblemKind, node: Option<NodeId>, summary: impl Into<String>) -> Problem {
        let partitions = PartitionList::default();
        Problem { kind, node, summary: summary.into(), detail: None, partitions }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.detail {
            Some(detail) => write!(f, "{}: {detail}.", self.summary),
            None => write!(f, "{}.", self.summary),
        }
    }
}

/// A number with the words that fit it.
pub(crate) fn format_count(count: usize, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

/// A duration in the largest unit of which it has two, rounded down.
pub(crate) fn format_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} minutes", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
