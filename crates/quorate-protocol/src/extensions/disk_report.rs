//! What brokers tell the controller about their disks, so that the repair fills no disk, and sees
//! the progress of its copies.

use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// A broker's last measurement, in the request BrokerHeartbeat. A broker adds this field to every
/// heartbeat while it has or expects a measurement, or while its storage hangs or is out of space.
/// The controller does not acknowledge it.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct DiskReport {
    /// The capacity of the directory that has the fewest free bytes beyond its reserve, or 0 if
    /// the last measurement has failed.
    pub total_bytes: i64,
    /// The free bytes of that directory.
    pub free_bytes: i64,
    /// The end of the metadata that the broker had applied when the measurement began.
    pub metadata_end: i64,
    /// How many milliseconds ago the measurement began.
    pub age_ms: i32,
    /// The replicas that reassignments are adding to the broker. While the repair is off, only the
    /// paused replicas are listed, with a size of 0.
    pub copies: Vec<TopicSizes>,
    /// The next few of the partitions that the broker leads. Empty while the repair is off.
    pub led: Vec<TopicSizes>,
    /// Replaces `total_bytes` if the storage measures no replicas. Only paused copies are listed
    /// then.
    #[field(tag = 0)]
    pub total_bytes_without_sizes: i64,
    /// Whether one call of the storage, or one job of a store, has been running for half a minute.
    #[field(tag = 1)]
    pub is_hung: bool,
    /// The directories that store no entries, because they are out of space.
    #[field(tag = 2)]
    pub out_of_space: Vec<Uuid>,
    /// Whether unfinished copies do not raise the minimum ISR of the broker's leaders.
    #[field(tag = 3)]
    pub commits_while_moving: bool,
    /// Whether only a measurement hangs, for which no role waits, or only some topics of a store.
    #[field(tag = 4)]
    pub is_hang_harmless: bool,
    /// The bytes of the replicas that the broker has quarantined, because nothing explains them.
    #[field(tag = 5)]
    pub quarantined_bytes: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl DiskReport {
    /// A broker whose last measurement is older than this counts as one that reports nothing.
    pub const MAX_AGE: std::time::Duration = std::time::Duration::from_secs(60);

    /// The most directories that a report names as out of space.
    pub const MAX_DIRECTORIES: usize = 64;
}

impl Extension for DiskReport {
    const TAG: u32 = 10_019;
    const MAX_BYTES: usize = 8 * 1024;
}

/// The sizes of some replicas of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct TopicSizes {
    /// The topic.
    pub topic_id: Uuid,
    /// Its replicas.
    pub partitions: Vec<ReplicaSize>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The size of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ReplicaSize {
    /// The partition's index.
    pub index: i32,
    /// The bytes that the replica takes on the disk.
    pub bytes: i64,
    /// Whether the broker has paused this copy, because its directory is full.
    #[field(tag = 0)]
    pub is_paused: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
