//! Averages the loads of a worker's shards, and sends them with its heartbeats, a limited number of
//! shards at a time.
//!
//! The owner keeps the average, so a new active controller learns the average from the first
//! report.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use quorate_metadata::PartitionId;
use quorate_protocol::extensions::{Extension, ShardLoad, ShardLoads};
use quorate_protocol::messages::BrokerHeartbeatRequest;

/// A measurement counts as at most this many times the average. Otherwise one absurd value would
/// outweigh the true values for most of an hour.
const MAX_SPIKE_FACTOR: f64 = 1000.0;

/// Smaller averages are rounded up to this value. Such averages come from a few requests a minute,
/// so their differences are noise.
const MIN_AVERAGE: f64 = 0.1;

/// The average of a shard's load since it was opened here, as [`ShardLoad::WINDOW`] defines it.
#[derive(Debug, Clone, Copy, Default)]
struct Average {
    load: f64,
    count: i16,
}

impl Average {
    fn with_measurement(self, load: u64) -> Average {
        let limit = if self.count == 0 { f64::MAX } else { MAX_SPIKE_FACTOR * (self.load + 1.0) };
        let count = (self.count + 1).min(ShardLoad::MAX_COUNT);
        let change =
            ((load as f64).min(limit) - self.load) / f64::from(count.min(ShardLoad::WINDOW));
        Average { load: self.load + change, count }
    }
}

/// The average load of each shard. An average is sent at most once per measurement, because the
/// next measurement makes up for a lost heartbeat.
#[derive(Debug, Default)]
pub(super) struct MeasuredLoads {
    loads: BTreeMap<PartitionId, Average>,
    unsent_count: usize,
    /// Sending resumes after this shard, even after a new measurement. Otherwise the last shards of
    /// a large worker would never be reported.
    last_sent: Option<PartitionId>,
}

impl MeasuredLoads {
    /// Adds a measurement of all shards, and forgets the shards that the measurement omits.
    pub(super) fn add_measurement(&mut self, loads: BTreeMap<PartitionId, u64>) {
        let averages = loads.into_iter().map(|(id, load)| match self.loads.get(&id) {
            Some(average) => (id, average.with_measurement(load)),
            // The shard has been open for only a part of the first second, and its clients are
            // still finding it.
            None => (id, Average::default()),
        });
        self.loads = averages.collect();
        self.unsent_count = self.loads.len();
    }

    pub(super) fn add_to_heartbeat(&mut self, request: &mut BrokerHeartbeatRequest) {
        if self.loads.is_empty() {
            return;
        }

        let rest = self.loads.range((self.last_sent.map_or(Unbounded, Excluded), Unbounded));
        let mut loads = Vec::new();
        for (id, average) in
            rest.chain(&self.loads).take(self.unsent_count.min(ShardLoads::MAX_LOADS))
        {
            loads.push(ShardLoad {
                topic_id: id.topic.0,
                index: id.index,
                load: (average.load.max(MIN_AVERAGE) * ShardLoad::SCALE as f64).round() as i64,
                measurement_count: average.count,
                ..Default::default()
            });
            self.last_sent = Some(*id);
        }
        self.unsent_count -= loads.len();

        let shard_count = i32::try_from(self.loads.len()).unwrap_or(i32::MAX);
        ShardLoads { shard_count, loads, ..Default::default() }.add_to(&mut request.unknown_tags);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_types::{TopicId, Uuid};

    use super::*;

    /// What is sent for a shard after these measurements.
    fn sent_load(loads: impl IntoIterator<Item = u64>) -> i64 {
        let shard = PartitionId::new(TopicId(Uuid::from_bytes([7; 16])), 0);
        let mut measured = MeasuredLoads::default();
        for load in loads {
            measured.add_measurement(BTreeMap::from([(shard, load)]));
        }

        let mut request = BrokerHeartbeatRequest::default();
        measured.add_to_heartbeat(&mut request);
        ShardLoads::find_in(&request.unknown_tags).unwrap().loads[0].load
    }

    #[test]
    fn work_that_comes_in_bursts_is_sent_as_its_average() {
        let bursts = (0..600).map(|second| if second % 10 == 5 { 1000 } else { 0 });
        assert!((90_000..=110_000).contains(&sent_load(bursts)));
    }

    #[test]
    fn the_average_begins_with_the_first_whole_second_and_follows_a_lasting_change() {
        assert_eq!(sent_load([3, 100, 200]), 150_000);
        assert!((190_000..=200_000).contains(&sent_load([[100; 180], [200; 180]].concat())));
    }

    #[test]
    fn a_rate_below_one_is_not_rounded_away() {
        assert_eq!(sent_load([0, 1, 0, 0, 0]), 250);
    }

    #[test]
    fn one_false_measurement_is_forgotten_within_minutes() {
        let loads = [&[100; 60][..], &[u64::MAX], &[100; 300]].concat();
        assert!((100_000..=120_000).contains(&sent_load(loads)));
    }

    #[test]
    fn heartbeats_of_a_bounded_size_go_round_all_shards_while_measurements_arrive() {
        let topic = TopicId(Uuid::from_bytes([7; 16]));
        let loads =
            BTreeMap::from_iter((0..5_000).map(|index| (PartitionId::new(topic, index), u64::MAX)));

        let mut measured = MeasuredLoads::default();
        let mut seen = BTreeSet::new();
        for _ in 0..loads.len().div_ceil(ShardLoads::MAX_LOADS) {
            measured.add_measurement(loads.clone());
            let mut request = BrokerHeartbeatRequest::default();
            measured.add_to_heartbeat(&mut request);

            let sent = ShardLoads::find_in(&request.unknown_tags).expect("it is within the limit");
            seen.extend(sent.loads.iter().map(|load| load.index));
        }
        assert_eq!(seen.len(), loads.len());
    }
}
