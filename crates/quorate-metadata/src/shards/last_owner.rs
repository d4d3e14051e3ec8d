//! The workers that may still serve shards for which no successor was found.
//!
//! The end of a session does not prove that a worker is dead. If all workers lose the controllers
//! while the routers do not, the workers can keep serving, provided that the routers keep asking
//! them. The last owners are in the log, so that a router that starts meanwhile finds them too.

use bytes::Bytes;
use quorate_protocol::codec::{Message, Reader};
use quorate_protocol::extensions::LastOwnerData;
use quorate_protocol::records::TableEntryRecord;
use quorate_types::{LeaderEpoch, NodeId};

use super::{ShardPhase, shard_key};
use crate::{MetadataImage, PartitionId};

/// An entry for each shard that has become unowned after the end of a session, until it is open
/// again. The key is the topic's id and the index.
pub(super) const LAST_OWNERS: &str = "quorate:last-owners";

/// The worker that had a shard open when its session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastOwner {
    /// The worker.
    pub worker: NodeId,
    /// The epoch of the worker's grant.
    pub epoch: LeaderEpoch,
}

/// Last owners.
impl MetadataImage {
    /// The worker that requests for an unowned shard should try. This is only a hint: the worker
    /// may be dead, and it serves a request only if its storage confirms its grant.
    ///
    /// Returns `None` if the shard has an owner or is quarantined, or if that worker has returned
    /// or is unregistered.
    pub fn last_owner(&self, shard: PartitionId) -> Option<LastOwner> {
        let last = decode(&self.tables().get(LAST_OWNERS, &shard_key(shard))?.bytes)?;
        let is_unowned = ShardPhase::of(&self.topics().partition(shard)?) == ShardPhase::Unowned;
        let is_quarantined =
            self.shard_failure(shard).is_some_and(|failure| failure.is_quarantined());

        // A worker that has returned follows the log again, which ends its old grants.
        let is_absent = self.broker(last.worker)?.fenced;
        (is_unowned && !is_quarantined && is_absent).then_some(last)
    }
}

/// Builds the record that stores the last owner of a shard, or with `None` removes it. Returns
/// `None` if the image has nothing to remove.
pub fn last_owner_record(
    image: &MetadataImage,
    shard: PartitionId,
    last: Option<LastOwner>,
) -> Option<TableEntryRecord> {
    let key = shard_key(shard);
    if last.is_none() && image.tables().get(LAST_OWNERS, &key).is_none() {
        return None;
    }

    let data = last.map(|last| LastOwnerData {
        worker_id: last.worker.0,
        leader_epoch: last.epoch.0,
        ..Default::default()
    });
    Some(TableEntryRecord {
        table: LAST_OWNERS.to_owned(),
        topic_id: shard.topic.0,
        key: key.into(),
        value: data.map(|data| data.to_bytes(0).unwrap_or_default()),
        ..Default::default()
    })
}

pub(super) fn describe_entry(key: &[u8], value: &Bytes) -> Option<[String; 2]> {
    let index = i32::from_be_bytes(*key.last_chunk()?);
    Some([format!("shard {index}"), format!("last open on worker {}", decode(value)?.worker)])
}

fn decode(bytes: &Bytes) -> Option<LastOwner> {
    let data = LastOwnerData::decode(0, &mut Reader::new(bytes)).ok()?;
    Some(LastOwner { worker: NodeId(data.worker_id), epoch: LeaderEpoch(data.leader_epoch) })
}
