//! Tracks the shards that the balancer has moved, to prevent flapping and endless retries of a
//! failing move.
//!
//! A move has failed if its shard does not reach the target, or leaves the target within
//! [`SETTLE_TIME`]. The shard then waits with exponential backoff. If the cause is the worker, the
//! controller ejects that worker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{Backoff, MonoTime, NodeId};

/// The cooldown of a shard after a move.
const SETTLE_TIME: Duration = Duration::from_secs(5);

const FIRST_PAUSE: Duration = Duration::from_secs(10);

/// The longest backoff. A shard's failures are forgotten this long after its last backoff ended.
const MAX_PAUSE: Duration = Duration::from_secs(640);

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

    /// Checks the progress of the moves. Returns how many moves have failed since the last call.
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

            // The move does not count as failed if the target has left gracefully or the topic is
            // being deleted. A dead target does count, because the shard may have crashed the
            // worker.
            let has_left =
                image.broker(recent.target).is_none_or(|target| target.in_controlled_shutdown);
            if !has_left && !image.is_being_deleted(id.topic) {
                failed.push(*id);
            }
            false
        });

        for shard in &failed {
            let pause = self.shard_pauses.entry(*shard);
            pause.or_insert_with(|| Backoff::new(FIRST_PAUSE, MAX_PAUSE)).on_failure(now);
        }
        self.shard_pauses.retain(|_, pause| now.since(pause.retry_at()) <= MAX_PAUSE);
        failed.len() as u64
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.moves.values().filter(|recent| recent.opened_at.is_none()).count()
    }

    /// The shards that the balancer must not move now: they are in flight, in cooldown or in
    /// backoff.
    pub(super) fn held_shards(&self, now: MonoTime) -> BTreeSet<PartitionId> {
        let failed = self.shard_pauses.iter().filter(|(_, pause)| now < pause.retry_at());
        self.moves.keys().chain(failed.map(|(id, _)| id)).copied().collect()
    }

    /// Explains to the operator how many shards are in backoff, if there are any.
    pub(super) fn obstacles(&self, now: MonoTime) -> Option<String> {
        let shards = self.shard_pauses.values().filter(|pause| now < pause.retry_at()).count();
        (shards > 0).then(|| {
            format!("{shards} shard(s) wait after a failed move; see the logs of the workers.")
        })
    }
}
