//! What the nodes of a store tell the controller about their watermarks and their damaged entries.

use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// The state of a store's disks, in each BrokerHeartbeat request of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct StoreReport {
    /// The controller stores these in the metadata, where the node's next process finds them.
    pub generations: Vec<DirectoryGeneration>,
    /// The first few replicas with a damaged entry that no running replica can supply.
    pub damaged: Vec<DamagedEntry>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl StoreReport {
    /// The most items of each list that count.
    pub const MAX_ITEMS: usize = 64;
}

impl Extension for StoreReport {
    const TAG: u32 = 10_025;
    const MAX_BYTES: usize = 8 * 1024;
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
