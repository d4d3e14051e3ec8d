//! Follows the shards that the balancer has moved, so that it neither flaps nor repeats what fails.
//!
//! A move has failed if its shard does not reach the target, or leaves it within [`SETTLE_TIME`].
//! The shard then gets a pause, which doubles with each further failure. If the cause is the
//! worker, the controller ejects it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{Backoff, MonoTime, NodeId};

/// How long a shard stays after a move.
const SETTLE_TIME: Duration = Duration::from_secs(5);

const FIRST_PAUSE: Duration = Duration::from_secs(10);

/// A failure is forgotten when such a pause has passed without another.
const PAUSE_MAX: Duration = Duration::from_secs(640);

#[derive(Debug, Default)]
pub(super) struct RecentMoves {
    moves: BTreeMap<PartitionId, RecentMove>,
    shard_pauses: BTreeMap<PartitionId, Backoff>,
}

#[derive(Debug)]
struct RecentMove {
    target: NodeId,
    opened_at: Option<MonoTime>,
}

impl RecentMoves {
    pub(super) fn add(&mut self, shard: PartitionId, target: NodeId) {
        self.moves.insert(shard, RecentMove { target, opened_at: None });
    }

    /// Looks at what has become of the moves. Returns how many have failed since the last call.
    pub(super) fn update(&mut self, image: &MetadataImage, now: MonoTime) -> u64 {
        let mut failed = Vec::new();
        self.moves.retain(|id, recent| {
            let Some(phase) = image.topics().partition(*id).as_ref().map(ShardPhase::of) else {
                return false;
            };
            if phase.serving_owner() == Some(recent.target) {
                return now.since(*recent.opened_at.get_or_insert(now)) < SETTLE_TIME;
            }
            if phase.owner() == Some(recent.target) || phase.target() == Some(recent.target) {
                return true;
            }

            // A target that has left, or a topic that is deleted, says nothing about the next
            // attempt. The death of a target does, because the shard may have killed it.
            let has_left = image.broker(recent.target).is_none_or(|it| it.in_controlled_shutdown);
            if !has_left && !image.is_being_deleted(id.topic) {
                failed.push(*id);
            }
            false
        });

        for shard in &failed {
            let pause = self.shard_pauses.entry(*shard);
            pause.or_insert_with(|| Backoff::new(FIRST_PAUSE, PAUSE_MAX)).on_failure(now);
        }
        self.shard_pauses.retain(|_, pause| now.since(pause.retry_at()) <= PAUSE_MAX);
        failed.len() as u64
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.moves.values().filter(|recent| recent.opened_at.is_none()).count()
    }

    /// The shards that do not move now.
    pub(super) fn held_shards(&self, now: MonoTime) -> BTreeSet<PartitionId> {
        let failed = self.shard_pauses.iter().filter(|(_, pause)| now < pause.retry_at());
        self.moves.keys().chain(failed.map(|(id, _)| id)).copied().collect()
    }

    /// A sentence about the pauses, if there are any.
    pub(super) fn obstacles(&self, now: MonoTime) -> Option<String> {
        let shards = self.shard_pauses.values().filter(|pause| now < pause.retry_at()).count();
        (shards > 0).then(|| {
            format!("{shards} shard(s) wait after a failed move; see the logs of the workers.")
        })
    }
}
