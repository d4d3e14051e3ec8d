//! Follows the shards that the balancer has moved, so that it neither flaps nor repeats what fails.
//!
//! A move has failed if its shard does not reach the target, or leaves it within [`SETTLE_TIME`]. The cause may be the
//! shard or the worker, so both get a pause, which doubles with each further failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{MonoTime, NodeId};

/// How long a shard stays after a move.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The first pauses. That of the worker is shorter, so that it is next tried with other shards.
const FIRST_SHARD_PAUSE: Duration = Duration::from_secs(10);
const FIRST_WORKER_PAUSE: Duration = Duration::from_secs(1);

/// Pauses grow to this many times the first one. A failure is forgotten when such a pause has passed without another.
const PAUSE_FACTOR_MAX: u32 = 64;

#[derive(Debug, Default)]
pub(super) struct RecentMoves {
    moves: BTreeMap<PartitionId, RecentMove>,
    shard_pauses: BTreeMap<PartitionId, Pause>,
    worker_pauses: BTreeMap<NodeId, Pause>,
}

#[derive(Debug)]
struct RecentMove {
    target: NodeId,
    opened_at: Option<MonoTime>,
}

#[derive(Debug, Default)]
struct Pause {
    length: Duration,
    until: MonoTime,
}

impl Pause {
    /// The failures of moves that were in flight together count once.
    fn extend(&mut self, now: MonoTime, first: Duration) {
        if now >= self.until {
            self.length = (2 * self.length).clamp(first, PAUSE_FACTOR_MAX * first);
            self.until = now + self.length;
        }
    }

    fn is_outdated(&self, now: MonoTime, first: Duration) -> bool {
        now.since(self.until) > PAUSE_FACTOR_MAX * first
    }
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

            // A target that has stopped, or a topic that is deleted, says nothing about the next attempt.
            let is_active = image.broker(recent.target).is_some_and(|worker| worker.is_active());
            if is_active && !image.is_being_deleted(id.topic) {
                failed.push((*id, recent.target));
            }
            false
        });

        for (shard, worker) in &failed {
            self.shard_pauses.entry(*shard).or_default().extend(now, FIRST_SHARD_PAUSE);
            self.worker_pauses.entry(*worker).or_default().extend(now, FIRST_WORKER_PAUSE);
        }
        self.shard_pauses.retain(|_, pause| !pause.is_outdated(now, FIRST_SHARD_PAUSE));
        self.worker_pauses.retain(|_, pause| !pause.is_outdated(now, FIRST_WORKER_PAUSE));
        failed.len() as u64
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.moves.values().filter(|recent| recent.opened_at.is_none()).count()
    }

    /// Whether the worker gets no shards now.
    pub(super) fn is_excluded(&self, worker: NodeId, now: MonoTime) -> bool {
        self.worker_pauses.get(&worker).is_some_and(|pause| now < pause.until)
    }

    /// The shards that do not move now.
    pub(super) fn held_shards(&self, now: MonoTime) -> BTreeSet<PartitionId> {
        let failed = self.shard_pauses.iter().filter(|(_, pause)| now < pause.until);
        self.moves.keys().chain(failed.map(|(id, _)| id)).copied().collect()
    }

    /// A sentence about the pauses, if there are any.
    pub(super) fn obstacles(&self, now: MonoTime) -> Option<String> {
        let shards = self.shard_pauses.values().filter(|pause| now < pause.until).count();
        let mut workers = self.worker_pauses.keys().filter(|id| self.is_excluded(**id, now));

        match workers.next() {
            Some(worker) => Some(format!(
                "Moves to worker {worker} have failed, so it and {shards} shard(s) wait before the next attempt; see its log."
            )),
            None if shards > 0 => Some(format!(
                "{shards} shard(s) wait after a failed move; see the logs of the workers."
            )),
            None => None,
        }
    }
}
