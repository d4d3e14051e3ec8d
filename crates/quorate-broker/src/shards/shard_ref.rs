//! How a request names its shard, so that the worker can tell whether the router had the same
//! metadata.
//!
//! A router holds no lease, so its metadata can be arbitrarily stale. The worker refuses a request
//! whose topic id or number of shards differs from its own metadata. For the same reason, a router
//! computes the shard's index and its route from the same image.

use std::fmt;
use std::str::FromStr;

use quorate_types::TopicId;

/// The shard that a router has chosen, and what the choice was based on. A `ShardRef` travels with
/// the request.
///
/// A name and an index are not enough. After a topic was created again or has gained more shards,
/// an outdated router sends a key to a shard in which no other router looks for that key.
///
/// Send either the three fields or the text form, which has no spaces:
///
/// ```
/// use quorate_broker::shards::ShardRef;
///
/// let shard: ShardRef = "3/8/mgxhF71nQ-fcl4VzmY5oXg".parse()?;
/// assert_eq!((shard.index, shard.shard_count), (3, 8));
/// assert_eq!(shard.to_string(), "3/8/mgxhF71nQ-fcl4VzmY5oXg");
/// assert!("3".parse::<ShardRef>().is_err());
/// # Ok::<(), quorate_broker::shards::InvalidShardRef>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardRef {
    /// The shard's index in its topic, from 0.
    pub index: i32,
    /// The number of shards that the router has chosen from.
    pub shard_count: i32,
    /// The id of the topic.
    pub topic_id: TopicId,
}

impl fmt::Display for ShardRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.index, self.shard_count, self.topic_id)
    }
}

/// The text is not a valid [`ShardRef`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a shard is written as INDEX/SHARD_COUNT/TOPIC_ID; take it from the shard's route")]
#[non_exhaustive]
pub struct InvalidShardRef;

impl FromStr for ShardRef {
    type Err = InvalidShardRef;

    fn from_str(text: &str) -> Result<ShardRef, InvalidShardRef> {
        let (index, rest) = text.split_once('/').ok_or(InvalidShardRef)?;
        let (shard_count, topic_id) = rest.split_once('/').ok_or(InvalidShardRef)?;
        Ok(ShardRef {
            index: index.parse().map_err(|_| InvalidShardRef)?,
            shard_count: shard_count.parse().map_err(|_| InvalidShardRef)?,
            topic_id: TopicId(topic_id.parse().map_err(|_| InvalidShardRef)?),
        })
    }
}
