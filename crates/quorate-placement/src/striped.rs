//! Kafka's placement, which distributes replicas in stripes across racks and across the brokers of
//! each rack.
//!
//! Goals, by priority:
//! 1. Leaders are on unfenced brokers.
//! 2. The replicas of a partition are distributed evenly among all racks.
//! 3. Within a rack, unfenced brokers are used before fenced ones.
//! 4. Many partitions are distributed evenly among the brokers, if the racks have the same size.
//!
//! Algorithm:
//! - Brokers without a rack form a rack of their own, which is the first one.
//! - Each rack has a rotation of its unfenced brokers and one of its fenced brokers. For each
//!   partition, a rotation starts one broker later than for the previous partition.
//! - The leader is from the next rack with an unfenced broker. The other replicas are from all
//!   racks in turn, without the leader's rack in the first round.
//! - The rotations start at random positions, so small topics are not all on the same brokers.
//!   After as many partitions as there are unfenced brokers, all rotations are shuffled, so
//!   different brokers share partitions.
//!
//! Each rack gets the same number of replicas, so brokers in small racks get more. If the number of
//! racks and the number of brokers in each have a common divisor, some brokers lead more partitions
//! until the next shuffle.

use std::collections::BTreeMap;

use quorate_types::{NodeId, Rng};

use crate::placer::{PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescriber;

/// Places replicas in stripes, like Kafka's controller. Existing replicas do not matter.
///
/// ```
/// use quorate_placement::{
///     PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescription, UsableBroker,
/// };
/// use quorate_types::Rng;
///
/// let brokers = [(0, "a"), (1, "a"), (2, "b"), (3, "b")]
///     .map(|(id, rack)| UsableBroker::new(id, Some(rack)));
/// let spec = PlacementSpec { start_partition: 0, partitions: 8, replication_factor: 2 };
/// let topic = TopicDescription::new("orders");
/// let placed = StripedPlacer.place(&mut Rng::new(1), &topic, spec, &brokers).unwrap();
/// // Each partition has one replica in rack a (0, 1) and one in rack b (2, 3).
/// assert!(placed.iter().all(|replicas| replicas.iter().filter(|id| id.0 < 2).count() == 1));
/// ```
#[derive(Debug, Clone, Copy, Default)]
#[doc(alias = "StripedReplicaPlacer")]
pub struct StripedPlacer;

impl ReplicaPlacer for StripedPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        _topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let replicas = spec.validate(brokers)?;
        let mut stripes = RackList::new(rng, brokers);
        let partitions = 0..spec.partitions;
        Ok(partitions.map(|_| stripes.place(rng, replicas)).collect())
    }
}

/// The racks in their current order.
struct RackList {
    racks: Vec<Rack>,
    /// The index of the rack that the next partition starts with.
    offset: usize,
    /// The number of partitions since the last shuffle.
    partitions_since_shuffle: usize,
    unfenced_count: usize,
}

impl RackList {
    fn new(rng: &mut Rng, brokers: &[UsableBroker]) -> RackList {
        let mut by_rack: BTreeMap<Option<&str>, [Vec<NodeId>; 2]> = BTreeMap::new();
        for broker in brokers {
            let rotations = by_rack.entry(broker.rack.as_deref()).or_default();
            rotations[usize::from(broker.fenced)].push(broker.id);
        }
        let racks: Vec<Rack> = by_rack
            .into_values()
            .map(|[unfenced, fenced]| Rack {
                fenced: BrokerList::new(rng, fenced),
                unfenced: BrokerList::new(rng, unfenced),
            })
            .collect();
        RackList {
            offset: rng.index(racks.len()),
            racks,
            partitions_since_shuffle: 0,
            unfenced_count: brokers.iter().filter(|broker| !broker.fenced).count(),
        }
    }

    /// The replicas of the next partition.
    ///
    /// This terminates because there is an unfenced broker, and there are at least as many brokers
    /// as `replicas`.
    fn place(&mut self, rng: &mut Rng, replicas: usize) -> Vec<NodeId> {
        if self.partitions_since_shuffle == self.unfenced_count && self.unfenced_count > 1 {
            self.shuffle(rng);
        }

        let racks = self.racks.len();
        let mut placed = Vec::with_capacity(replicas);
        let mut leader_rack = self.offset;
        while placed.is_empty() {
            match self.racks[leader_rack].unfenced.next(self.partitions_since_shuffle) {
                Some(leader) => placed.push(leader),
                None => leader_rack = (leader_rack + 1) % racks,
            }
        }

        // The leader's rack is passed over once, because it already has a replica of this round.
        let mut rack = self.offset;
        let mut skipped_rack = Some(leader_rack);
        while placed.len() < replicas {
            if skipped_rack == Some(rack) {
                skipped_rack = None;
            } else {
                placed.extend(self.racks[rack].next(self.partitions_since_shuffle));
            }
            rack = (rack + 1) % racks;
        }

        self.partitions_since_shuffle += 1;
        self.offset = (self.offset + 1) % racks;
        placed
    }

    fn shuffle(&mut self, rng: &mut Rng) {
        rng.shuffle(&mut self.racks);
        for rack in &mut self.racks {
            rack.fenced.shuffle(rng);
            rack.unfenced.shuffle(rng);
        }
        self.partitions_since_shuffle = 0;
    }
}

/// The brokers of a rack.
struct Rack {
    fenced: BrokerList,
    unfenced: BrokerList,
}

impl Rack {
    fn next(&mut self, partition: usize) -> Option<NodeId> {
        let unfenced = self.unfenced.next(partition);
        unfenced.or_else(|| self.fenced.next(partition))
    }
}

/// The brokers in rotation. Each is returned once for a partition.
struct BrokerList {
    brokers: Vec<NodeId>,
    /// The index of the first broker for the current partition.
    offset: usize,
    /// The number of brokers returned for the current partition.
    returned_count: usize,
    /// The number of the current partition since the last shuffle; `None` after a shuffle.
    partition: Option<usize>,
}

impl BrokerList {
    fn new(rng: &mut Rng, mut brokers: Vec<NodeId>) -> BrokerList {
        brokers.sort_unstable();
        BrokerList {
            offset: rng.index(brokers.len()),
            brokers,
            returned_count: 0,
            partition: Some(0),
        }
    }

    fn next(&mut self, partition: usize) -> Option<NodeId> {
        if self.brokers.is_empty() {
            return None;
        }

        if self.partition != Some(partition) {
            self.partition = Some(partition);
            self.returned_count = 0;
            self.offset = (self.offset + 1) % self.brokers.len();
        }

        if self.returned_count == self.brokers.len() {
            return None;
        }
        let next = (self.offset + self.returned_count) % self.brokers.len();
        self.returned_count += 1;
        self.brokers.get(next).copied()
    }

    fn shuffle(&mut self, rng: &mut Rng) {
        rng.shuffle(&mut self.brokers);
        self.partition = None;
    }
}
