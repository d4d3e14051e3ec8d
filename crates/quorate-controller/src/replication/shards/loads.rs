//! The loads that workers report in their heartbeats. They never reach the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::{Extension, ShardLoads};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{NodeId, TopicId};

/// The last reported load of each shard. It stays when the shard moves. A clone copies a pointer for each topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReportedLoads {
    by_topic: BTreeMap<TopicId, Arc<Vec<Option<u64>>>>,
    /// How many loads each worker has sent until its first round was complete; `None` from then on.
    first_rounds: BTreeMap<NodeId, Option<usize>>,
    change_count: u64,
}

impl ReportedLoads {
    /// The load of a shard.
    pub fn get(&self, shard: PartitionId) -> Option<u64> {
        *self.by_topic.get(&shard.topic)?.get(usize::try_from(shard.index).ok()?)?
    }

    /// Whether the worker has reported each of its loads to this controller, or that it has none.
    pub fn has_all_of(&self, worker: NodeId) -> bool {
        self.first_rounds.get(&worker) == Some(&None)
    }

    /// A number that grows whenever a load changes.
    pub fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Stores the loads in the heartbeat of a worker. Only the owner of a shard knows its load.
    pub(crate) fn on_heartbeat(&mut self, image: &MetadataImage, request: &BrokerHeartbeatRequest) {
        let worker = NodeId(request.broker_id);
        let reported = ShardLoads::find_in(&request.unknown_tags).unwrap_or_default();

        for entry in reported.loads.iter().take(ShardLoads::LOADS_MAX) {
            let id = PartitionId::new(TopicId(entry.topic_id), entry.index);
            let is_owner = image.topics().partition(id).is_some_and(|it| it.leader == Some(worker));
            if is_owner && let Ok(load) = u64::try_from(entry.load) {
                self.set(id, load);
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
    fn set(&mut self, shard: PartitionId, load: u64) {
        if self.get(shard) == Some(load) {
            return;
        }

        let index = shard.index.unsigned_abs() as usize;
        let loads = Arc::make_mut(self.by_topic.entry(shard.topic).or_default());
        loads.resize(loads.len().max(index + 1), None);
        loads[index] = Some(load);
        self.change_count += 1;
    }
}
