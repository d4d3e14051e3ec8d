//! What brokers tell the controller about their disks, so that the repair fills no disk, and sees
//! the progress of its copies.

use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// A broker's last measurement, in the request BrokerHeartbeat. A broker that has a recent
/// measurement adds this field to every heartbeat. The controller does not acknowledge it.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct DiskReport {
    /// The capacity of the directory that has the fewest free bytes beyond its reserve.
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
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl DiskReport {
    /// A broker whose last measurement is older than this counts as one that reports nothing.
    pub const MAX_AGE: std::time::Duration = std::time::Duration::from_secs(60);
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
