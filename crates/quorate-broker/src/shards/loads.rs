//! Sends the loads of a worker's shards with its heartbeats, a part at a time.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use quorate_metadata::PartitionId;
use quorate_protocol::extensions::{Extension, ShardLoad, ShardLoads};
use quorate_protocol::messages::BrokerHeartbeatRequest;

/// The last measurement. Each is sent at most once, since the next one makes up for a lost heartbeat.
#[derive(Debug, Default)]
pub(super) struct MeasuredLoads {
    loads: BTreeMap<PartitionId, u64>,
    unsent_count: usize,
    /// A new measurement continues after this shard. Otherwise the last ones of a large worker would never be sent.
    last_sent: Option<PartitionId>,
}

impl MeasuredLoads {
    pub(super) fn replace(&mut self, loads: BTreeMap<PartitionId, u64>) {
        (self.unsent_count, self.loads) = (loads.len(), loads);
    }

    pub(super) fn add_to_heartbeat(&mut self, request: &mut BrokerHeartbeatRequest) {
        if self.loads.is_empty() {
            return;
        }

        let rest = self.loads.range((self.last_sent.map_or(Unbounded, Excluded), Unbounded));
        let mut loads = Vec::new();
        for (id, load) in rest.chain(&self.loads).take(self.unsent_count.min(ShardLoads::LOADS_MAX))
        {
            let load = i64::try_from(*load).unwrap_or(i64::MAX);
            loads.push(ShardLoad {
                topic_id: id.topic.0,
                index: id.index,
                load,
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

    #[test]
    fn heartbeats_of_a_bounded_size_go_round_all_shards_while_measurements_arrive() {
        let topic = TopicId(Uuid::from_bytes([7; 16]));
        let loads = BTreeMap::from_iter(
            (0..50_000).map(|index| (PartitionId::new(topic, index), u64::MAX)),
        );

        let (mut measured, mut seen) = (MeasuredLoads::default(), BTreeSet::new());
        for _ in 0..loads.len().div_ceil(ShardLoads::LOADS_MAX) {
            measured.replace(loads.clone());
            let mut request = BrokerHeartbeatRequest::default();
            measured.add_to_heartbeat(&mut request);

            let sent = ShardLoads::find_in(&request.unknown_tags).expect("it is within the limit");
            seen.extend(sent.loads.iter().map(|load| load.index));
        }
        assert_eq!(seen.len(), loads.len());
    }
}
