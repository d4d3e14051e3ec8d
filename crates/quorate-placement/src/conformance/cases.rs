//! Random cases for placers, and how a failed one is shrunk.

use std::collections::BTreeMap;

use quorate_types::{DirectoryId, NodeId, Rng, Violation};

use super::call::PlacerCall;
use super::{PlacerProperty, PlacerSuite};
use crate::placer::{PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescription;

/// A broker that existing partitions have replicas on, but that is not available for new ones.
const MISSING_BROKER: NodeId = NodeId(i32::MAX);

/// How many seeds a smaller case is tried with. A placer draws other numbers for it, and may pass
/// by chance.
const SHRINK_SEEDS: u64 = 8;

/// The arguments of a placer.
#[derive(Clone, PartialEq)]
pub(super) struct Case {
    seed: u64,
    topic: TopicDescription,
    spec: PlacementSpec,
    brokers: Vec<UsableBroker>,
}

impl Case {
    pub(super) fn call<'a>(&'a self, placer: &'a dyn ReplicaPlacer) -> PlacerCall<'a> {
        let Case { seed, topic, spec, brokers } = self;
        PlacerCall { placer, seed: *seed, topic, spec: *spec, brokers }
    }

    /// Whether a placer without rules would place at least one partition.
    pub(super) fn needs_placement(&self) -> bool {
        self.spec.partitions > 0 && self.spec.validate(&self.brokers).is_ok()
    }

    /// The cases that are simpler by one step. No step adds anything, so shrinking ends.
    fn simplifications(&self) -> Vec<Case> {
        let mut simpler = Vec::new();
        let mut add = |change: &dyn Fn(&mut Case)| {
            let mut case = self.clone();
            change(&mut case);
            if case != *self {
                simpler.push(case);
            }
        };
        let remove_replica = |case: &mut Case| {
            case.spec.replication_factor -= i16::from(case.spec.replication_factor > 1);
        };

        add(&|case| case.spec.partitions = case.spec.partitions.min(1));
        add(&|case| case.spec.partitions -= i32::from(case.spec.partitions > 1));
        add(&remove_replica);
        add(&|case| {
            case.spec.start_partition = 0;
            case.topic.partitions.clear();
        });
        for at in 0..self.brokers.len() {
            add(&|case| drop(case.brokers.remove(at)));
            add(&|case| {
                case.brokers.remove(at);
                remove_replica(case);
            });
            add(&|case| case.brokers[at].fenced = false);
            add(&|case| case.brokers[at].rack = None);
            add(&|case| case.brokers[at].weight = UsableBroker::DEFAULT_WEIGHT);
            add(&|case| case.brokers[at].directories.clear());
            add(&|case| (case.brokers[at].replica_count, case.brokers[at].leader_count) = (0, 0));
        }
        simpler
    }
}

impl PlacerSuite {
    /// The random cases of a seed. They grow, because a small cluster often shows a violation.
    pub(super) fn random_cases(&self, seed: u64) -> impl Iterator<Item = Case> {
        let mut rng = Rng::new(seed);
        let count = self.cases as u64;
        (0..count).map(move |number| self.random_case(&mut rng, 1 + 9 * number / count, number))
    }

    /// A cluster with up to `size` brokers in up to four racks, and partitions to place, which may
    /// be impossible.
    fn random_case(&self, rng: &mut Rng, size: u64, topic_number: u64) -> Case {
        let racks = rng.below(5);
        let fenced_one_in = rng.below(5);
        // Placers that choose brokers by id usually expect small ids.
        let id_end = if rng.one_in(2) { 20 } else { 1000 };
        let brokers = (0..rng.below(size + 1)).map(|_| {
            let rack = rng.below(racks + 1);
            let broker = UsableBroker {
                rack: (rack > 0).then(|| format!("rack-{rack}").into()),
                fenced: rng.one_in(fenced_one_in),
                directories: (0..rng.below(3)).map(|_| DirectoryId(rng.uuid())).collect(),
                replica_count: rng.index(20),
                ..UsableBroker::new(rng.below(id_end) as i32, None)
            };
            self.with_random_labels(rng, broker)
        });
        let by_id: BTreeMap<NodeId, UsableBroker> = brokers.map(|it| (it.id, it)).collect();
        let mut brokers: Vec<UsableBroker> = by_id.into_values().collect();
        rng.shuffle(&mut brokers);

        let spec = PlacementSpec {
            start_partition: rng.below(3) as i32,
            partitions: rng.below(4 * size) as i32,
            replication_factor: rng.below(6) as i16,
        };
        let partitions = existing_partitions(spec, &mut brokers);
        let topic = TopicDescription { partitions, ..self.new_topic(topic_number) };
        Case { seed: rng.next_u64(), topic, spec, brokers }
    }

    pub(super) fn with_random_labels(
        &self,
        rng: &mut Rng,
        mut broker: UsableBroker,
    ) -> UsableBroker {
        for (name, values) in &self.labels {
            if !rng.one_in(12) {
                broker = broker.with_label(name, values[rng.index(values.len())]);
            }
        }
        if !self.weights.is_empty() {
            broker.weight = self.weights[rng.index(self.weights.len())];
        }
        broker
    }

    /// Simplifies a case that failed the check of `property` while it still fails in the same way.
    pub(super) fn shrink(
        &self,
        property: PlacerProperty,
        placer: &dyn ReplicaPlacer,
        mut case: Case,
        mut violation: Violation<PlacerProperty>,
    ) -> Violation<PlacerProperty> {
        let violated = violation.property;
        let find_failure = |simpler: Case| {
            [simpler.seed].into_iter().chain(1..SHRINK_SEEDS).find_map(|seed| {
                let case = Case { seed, ..simpler.clone() };
                let violation = case.call(placer).check(self, property).err()?;
                (violation.property == violated).then_some((case, violation))
            })
        };
        while let Some(failure) = case.simplifications().into_iter().find_map(find_failure) {
            (case, violation) = failure;
        }
        violation
    }
}

/// The replicas of the partitions before the new ones: on the brokers in turn, and on a missing
/// one. They are added to the load of the brokers.
pub(super) fn existing_partitions(
    spec: PlacementSpec,
    brokers: &mut [UsableBroker],
) -> Vec<Vec<NodeId>> {
    let ids: Vec<NodeId> = brokers.iter().map(|broker| broker.id).chain([MISSING_BROKER]).collect();
    let factor = usize::try_from(spec.replication_factor).unwrap_or(0).clamp(1, ids.len());
    let replicas = |partition| {
        let in_turn = ids.iter().cycle().skip(partition);
        in_turn.take(factor).copied().collect()
    };
    let count = usize::try_from(spec.start_partition).unwrap_or(0);
    let partitions: Vec<Vec<NodeId>> = (0..count).map(replicas).collect();
    add_partition_load(brokers, &partitions);
    partitions
}

/// Adds the replicas and leaders of partitions to those of the brokers.
pub(super) fn add_partition_load(brokers: &mut [UsableBroker], partitions: &[Vec<NodeId>]) {
    for replicas in partitions {
        for (index, id) in replicas.iter().enumerate() {
            if let Some(broker) = brokers.iter_mut().find(|broker| broker.id == *id) {
                broker.replica_count += 1;
                broker.leader_count += usize::from(index == 0 && !broker.fenced);
            }
        }
    }
}
