//! What the nodes of a store tell the controller about their disks, their peers and their clocks.

use quorate_types::{Offset, Uuid};

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// The state of a store's node, in each of its BrokerHeartbeat requests. Nodes of 0.3 also send the
/// tags 2, 3, 4 and 7.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct StoreReport {
    /// The controller stores these in the metadata, where the node's next process finds them.
    pub generations: Vec<DirectoryGeneration>,
    /// The first few replicas with a damaged entry that no running replica can supply.
    pub damaged: Vec<DamagedEntry>,
    /// The partitions that another replica should lead, because their states are further there.
    #[field(tag = 0)]
    pub hand_overs: Vec<HandOver>,
    /// The running followers that are outside an ISR of this node, because they have held it up.
    #[field(tag = 1)]
    pub stalled_followers: Vec<i32>,
    /// The node's clock, in milliseconds since 1970, or 0 if it has not been read yet.
    #[field(tag = 5)]
    pub clock_ms: i64,
    /// The first few replicas whose states have a problem.
    #[field(tag = 6)]
    pub states: Vec<StateReport>,
    /// Whether nothing shows that the metadata log continues the one in which this node has known
    /// its replicas. The controller then pauses the trimming.
    #[field(tag = 8)]
    pub doubts_metadata: bool,
    /// The first few ranges of committed entries that this node has cut, and has not got back.
    #[field(tag = 9)]
    pub lost: Vec<LostEntries>,
    /// The topics of the first few quarantined replicas, if those topics still exist.
    #[field(tag = 10)]
    pub quarantined: Vec<Uuid>,
    /// How long the node's last sync has taken, or its oldest unfinished disk operation so far.
    #[field(tag = 11)]
    pub disk_delay_ms: i64,
    /// The running peers to which this node has been unable to connect for two seconds.
    #[field(tag = 12)]
    pub unreachable: Vec<i32>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl StoreReport {
    /// The most items that count in each list except `hand_overs`.
    pub const MAX_ITEMS: usize = 64;

    /// The most `hand_overs` that count.
    pub const MAX_HAND_OVERS: usize = 256;
}

impl Extension for StoreReport {
    const TAG: u32 = 10_025;
    const MAX_BYTES: usize = 16 * 1024;
}

/// The response to a [`StoreReport`] with a clock.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ClockError {
    /// How far the reported clock is ahead of the median of all nodes' clocks, or of the later of
    /// two.
    pub ahead_ms: i64,
    /// How far that time can itself be ahead if one clock is wrong. It is 0 with three nodes.
    pub uncertainty_ms: i64,
    /// Whether a running node has not reported its clock yet.
    pub is_preliminary: bool,
    /// The end of the controller's log. A node trims only with the settings up to there.
    #[field(tag = 0)]
    pub metadata_end: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ClockError {
    /// A clock with a larger error is wrong.
    pub const TOLERANCE_MS: u64 = 30_000;
}

impl Extension for ClockError {
    const TAG: u32 = StoreReport::TAG;
    const MAX_BYTES: usize = 1024;
}

/// A leadership that its node offers to another replica.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct HandOver {
    /// The partition's topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// The epoch in which the node leads.
    pub leader_epoch: i32,
    /// The followers that may take over, the best one first. An empty list allows all.
    #[field(tag = 0)]
    pub successors: Vec<i32>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// How often a directory has synced its watermarks. A directory with a lower count is an old copy.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct DirectoryGeneration {
    /// The directory.
    pub directory_id: Uuid,
    /// The count.
    pub generation: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// An entry that a replica cannot read.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct DamagedEntry {
    /// The partition's topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// The offset of the entry.
    pub offset: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Committed entries that a replica has cut.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct LostEntries {
    /// The partition's topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// The first offset that may be lost.
    pub from: i64,
    /// The end of the entries.
    pub end: i64,
    /// The leader epoch of the last one.
    pub last_epoch: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// What is wrong with the state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateProblem {
    /// The command at this offset has failed, or else the restore.
    Failed(Option<Offset>),
    /// The state makes no progress at or after this offset, or else in its restore.
    Hung(Option<Offset>),
    /// There has been no state for several seconds.
    Restoring,
    /// The state is several seconds behind the commits.
    Lagging,
    /// The last attempt to write a checkpoint has failed.
    FailedCheckpoint,
    /// The replica has quarantined a checkpoint that its log does not continue.
    QuarantinedCheckpoint,
    /// The states of the directory will soon lack the room for a checkpoint. This is the largest.
    TooLarge,
    /// The state has stopped, because its replies before this offset differ from a leader's.
    Differs(Offset),
    /// The state has [differed](Self::Differs) since its node has started, and runs again.
    HasDiffered(Offset),
}

/// A [`StateProblem`] of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct StateReport {
    /// The partition's topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// The number of the variant, from 1 on.
    pub kind: i8,
    /// The offset of the variant, or -1.
    pub offset: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl StateReport {
    /// Encodes a problem.
    pub fn new(topic_id: Uuid, index: i32, problem: StateProblem) -> StateReport {
        let (kind, offset) = match problem {
            StateProblem::Failed(offset) => (1, offset),
            StateProblem::Hung(offset) => (2, offset),
            StateProblem::Restoring => (3, None),
            StateProblem::Lagging => (4, None),
            StateProblem::FailedCheckpoint => (5, None),
            StateProblem::QuarantinedCheckpoint => (6, None),
            StateProblem::TooLarge => (7, None),
            StateProblem::Differs(offset) => (8, Some(offset)),
            StateProblem::HasDiffered(offset) => (9, Some(offset)),
        };
        let offset = offset.map_or(-1, |offset| offset.0);
        StateReport { topic_id, index, kind, offset, ..Default::default() }
    }

    /// The problem, unless only a later release knows it.
    pub fn problem(&self) -> Option<StateProblem> {
        let offset = (self.offset >= 0).then_some(Offset(self.offset));
        match self.kind {
            1 => Some(StateProblem::Failed(offset)),
            2 => Some(StateProblem::Hung(offset)),
            3 => Some(StateProblem::Restoring),
            4 => Some(StateProblem::Lagging),
            5 => Some(StateProblem::FailedCheckpoint),
            6 => Some(StateProblem::QuarantinedCheckpoint),
            7 => Some(StateProblem::TooLarge),
            8 => offset.map(StateProblem::Differs),
            9 => offset.map(StateProblem::HasDiffered),
            _ => None,
        }
    }
}
