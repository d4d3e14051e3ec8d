//! The loads that workers report in their heartbeats. They never reach the log.
//!
//! An owner averages the load of a shard from the moment it opens the shard. The controller
//! combines that average with the average of the earlier owners, so a move does not reset what is
//! known about the shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::{Extension, ShardLoad, ShardLoads};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{LeaderEpoch, NodeId, TopicId};

/// An average load, and the number of its measurements.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Average {
    load: u64,
    count: i16,
}

impl Average {
    /// The average that a single owner would have reported after both series of measurements.
    fn followed_by(self, later: Average) -> Average {
        if later.count >= ShardLoad::MAX_COUNT {
            return later;
        }

        // Up to a full window, measurements have equal weights. Each further measurement reduces
        // the weight of the earlier measurements.
        let earlier_count = self.count.min(ShardLoad::WINDOW);
        let count = earlier_count + later.count;
        let equal_count = count.min(ShardLoad::WINDOW);
        let fading = (1.0 - 1.0 / f64::from(ShardLoad::WINDOW)).powi((count - equal_count).into());
        let weight = f64::from(earlier_count) / f64::from(equal_count) * fading;

        let load = weight * self.load as f64 + (1.0 - weight) * later.load as f64;
        Average { load: load.round() as u64, count }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LoadHistory {
    /// The grant that the last report was about.
    epoch: LeaderEpoch,
    before_grant: Average,
    average: Average,
}

/// The average load of each shard. A clone copies a pointer for each topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReportedLoads {
    by_topic: BTreeMap<TopicId, Arc<Vec<Option<LoadHistory>>>>,
    /// How many loads each worker has sent until its first round was complete; `None` from then on.
    first_rounds: BTreeMap<NodeId, Option<usize>>,
    change_count: u64,
}

impl ReportedLoads {
    /// The load of a shard, in thousandths of the application's unit.
    pub(crate) fn get(&self, shard: PartitionId) -> Option<u64> {
        let history = self.by_topic.get(&shard.topic)?.get(usize::try_from(shard.index).ok()?)?;
        Some(history.as_ref()?.average.load)
    }

    /// The sum of all loads. It visits every shard.
    pub(crate) fn sum(&self) -> u128 {
        let histories = self.by_topic.values().flat_map(|topic| topic.iter().flatten());
        histories.map(|history| u128::from(history.average.load)).sum()
    }

    /// Whether the worker has reported each of its loads to this controller, or that it has none.
    pub(crate) fn has_all_of(&self, worker: NodeId) -> bool {
        self.first_rounds.get(&worker) == Some(&None)
    }

    /// A number that grows whenever a load changes.
    pub(crate) fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Stores the loads in the heartbeat of a worker. Only the owner of a shard knows its load.
    pub(crate) fn on_heartbeat(&mut self, image: &MetadataImage, request: &BrokerHeartbeatRequest) {
        let worker = NodeId(request.broker_id);
        let reported = ShardLoads::find_in(&request.unknown_tags).unwrap_or_default();

        for entry in reported.loads.iter().take(ShardLoads::MAX_LOADS) {
            let id = PartitionId::new(TopicId(entry.topic_id), entry.index);
            if let Some(shard) =
                image.topics().partition(id).filter(|shard| shard.leader == Some(worker))
                && let Ok(load) = u64::try_from(entry.load)
                && entry.measurement_count > 0
            {
                self.set(id, shard.leader_epoch, Average { load, count: entry.measurement_count });
            }
        }

        let round = self.first_rounds.entry(worker).or_insert(Some(0));
        let shard_count = usize::try_from(reported.shard_count).unwrap_or(0);
        *round = round.map(|sent| sent + reported.loads.len()).filter(|sent| *sent < shard_count);
    }

    /// Forgets the topics and workers that are gone.
    pub(super) fn retain_existing(&mut self, image: &MetadataImage) {
        self.by_topic.retain(|topic, _| image.topics().by_id(*topic).is_some());
        self.first_rounds.retain(|worker, _| image.broker(*worker).is_some());
    }

    /// The shard exists, so its index is within the size of its topic.
    fn set(&mut self, shard: PartitionId, epoch: LeaderEpoch, reported: Average) {
        let index = shard.index.unsigned_abs() as usize;
        let histories = Arc::make_mut(self.by_topic.entry(shard.topic).or_default());
        histories.resize(histories.len().max(index + 1), None);

        let last = histories[index];
        let before_grant = match last {
            Some(last) if last.epoch == epoch => last.before_grant,
            Some(last) => last.average,
            None => Average::default(),
        };
        let average = before_grant.followed_by(reported);
        histories[index] = Some(LoadHistory { epoch, before_grant, average });
        self.change_count += u64::from(last.is_none_or(|last| last.average.load != average.load));
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Uuid;

    use super::*;

    /// The load of a shard after its owners have reported these averages and counts, each with its
    /// epoch.
    fn load_after(reports: &[(i32, u64, i16)]) -> u64 {
        let shard = PartitionId::new(TopicId(Uuid::from_bytes([7; 16])), 3);
        let mut loads = ReportedLoads::default();
        for &(epoch, load, count) in reports {
            loads.set(shard, LeaderEpoch(epoch), Average { load, count });
        }
        loads.get(shard).unwrap()
    }

    #[test]
    fn the_average_stays_with_a_shard_that_moves() {
        assert_eq!(load_after(&[(0, 6000, 180), (1, 0, 1)]), 5900);
        assert_eq!(load_after(&[(0, 6000, 180), (1, 0, 1), (1, 0, 1)]), 5900);
        assert_eq!(load_after(&[(0, 6000, 180), (1, 0, 1), (2, 0, 1)]), 5802);
        assert_eq!(load_after(&[(0, 100, 10), (1, 500, 30)]), 400);
    }

    #[test]
    fn a_false_load_of_an_earlier_owner_is_forgotten() {
        assert_eq!(load_after(&[(0, 1 << 62, i16::MAX), (1, 100, ShardLoad::MAX_COUNT)]), 100);
    }
}
