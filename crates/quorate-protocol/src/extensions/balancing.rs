//! What brokers and workers tell the controller's placer and balancer.

use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// The loads of some of a worker's shards, in the request BrokerHeartbeat. Consecutive heartbeats
/// cycle through all shards of the worker.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ShardLoads {
    /// The number of shards in a whole cycle, so that a new controller knows when it has received
    /// all loads.
    pub shard_count: i32,
    /// At most [`MAX_LOADS`](Self::MAX_LOADS) loads.
    pub loads: Vec<ShardLoad>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ShardLoads {
    /// The maximum number of loads in one heartbeat. Other heartbeats wait while the controller
    /// handles these loads, so the number must stay small.
    pub const MAX_LOADS: usize = 1024;
}

impl Extension for ShardLoads {
    const TAG: u32 = 10_011;
    const MAX_BYTES: usize = ShardLoads::MAX_LOADS * 32;
}

/// The load of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ShardLoad {
    /// The shard's topic.
    pub topic_id: Uuid,
    /// The shard's index.
    pub index: i32,
    /// The shard's average load on this owner, in thousandths of a unit that all workers share; not
    /// negative.
    pub load: i64,
    /// The number of measurements in that average, one for each second; at most
    /// [`MAX_COUNT`](Self::MAX_COUNT).
    pub measurement_count: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ShardLoad {
    /// The value of [`load`](Self::load) that represents a measured load of 1. Fractions are needed
    /// because many shards receive less than one request a second.
    pub const SCALE: u64 = 1000;

    /// The length of the exponential moving average. The nth measurement has the weight 1/n until n
    /// reaches 60, and each later measurement has the weight 1/60.
    pub const WINDOW: i16 = 60;

    /// With this many measurements, the measurements of earlier owners no longer count.
    pub const MAX_COUNT: i16 = 3 * ShardLoad::WINDOW;
}

/// The labels and the weight that a broker or worker sets for itself, in the request
/// BrokerRegistration. The controller stores them apart from the settings of operators, which take
/// precedence.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct BrokerLabels {
    /// The labels, in the form of `quorate.labels`; null for none.
    pub labels: Option<String>,
    /// The weight; 0 for none.
    pub weight: i32,
    /// Where a broker serves a protocol of its own; empty for none.
    #[field(tag = 0)]
    pub address: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for BrokerLabels {
    const TAG: u32 = 10_012;
    const MAX_BYTES: usize = 8 * 1024;
}
