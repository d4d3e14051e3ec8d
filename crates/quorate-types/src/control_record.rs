//! The data of control records, the part of the log that Raft itself reads.

use crate::{EpochStart, NodeId, RecoveryPoint, VoterSet, WallTime};

/// The version of the quorum's protocol (feature `kraft.version`): 0 with static voters, 1 with the
/// voter set in the log (KIP-853).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct KRaftVersion(pub i16);

impl KRaftVersion {
    /// The voters are those of `controller.quorum.voters`.
    pub const STATIC: KRaftVersion = KRaftVersion(0);
    /// The voters are in the log.
    pub const DYNAMIC: KRaftVersion = KRaftVersion(1);
    /// The highest supported version.
    pub const LATEST: KRaftVersion = KRaftVersion::DYNAMIC;
}

/// The data of one control record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ControlRecord {
    /// The first record of an epoch.
    LeaderChange {
        /// The leader.
        leader: NodeId,
        /// The voters at that time, ascending.
        voters: Vec<NodeId>,
        /// The voters that have granted their vote.
        granting: Vec<NodeId>,
    },
    /// The `kraft.version` of the following records.
    KRaftVersion(KRaftVersion),
    /// The voters from this record on, committed or not.
    Voters(VoterSet),
    /// The first record of a snapshot file.
    SnapshotHeader {
        /// The append time of the last batch that the snapshot contains.
        last_contained_log_timestamp: WallTime,
        /// The starts of the epochs that the snapshot contains. Empty in Kafka's snapshots.
        epochs: Vec<EpochStart>,
        /// The recoveries of the log. Empty in Kafka's snapshots.
        recoveries: Vec<RecoveryPoint>,
    },
    /// The last record of a snapshot file. A file without it is incomplete.
    SnapshotFooter,
}
