//! Random cases for placers, and how a failed one is shrunk.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::{DirectoryId, NodeId, Rng, Violation};

use super::call::{Checked, PlacerCall};
use super::{DEFAULT_TOPIC, PlacerProperty, PlacerSuite, TOPIC_CONFIGS};
use crate::placer::{PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescription;

/// A broker that existing partitions have replicas on, but that is not available for new ones.
const MISSING_BROKER: NodeId = NodeId(i32::MAX);

/// How many seeds a smaller case is tried with. A placer draws other numbers for it, and may pass
/// by chance.
const SHRINK_SEEDS: u64 = 8;

/// Shrinking ends when its attempts have had so many brokers and partitions in total.
const MAX_SHRINK_WORK: usize = 200_000;

/// How many brokers the message of a violation lists.
const MAX_LISTED_BROKERS: usize = 16;

/// One case in so many is as large as in production.
pub(super) const LARGE_CASE_INTERVAL: u32 = 4;

/// Each cluster has its ids below one of these. Placers that choose brokers by id usually expect
/// small ids, and ids that are derived from addresses are huge.
const ID_ENDS: [u64; 4] = [20, 20, 1000, MISSING_BROKER.0 as u64];

/// Each cluster has its loads below one of these.
pub(super) const LOAD_ENDS: [usize; 4] = [1, 20, 5_000, 200_000];

/// Rack names are free text. These differ only at their end, at their start, in case or in length.
const RACK_NAMES: [&str; 6] = [
    "eu-central-1a",
    "eu-central-1b",
    "us-central-1a",
    "EU-CENTRAL-1A",
    "eu-central-1",
    "/zürich/a",
];

/// The arguments of a placer.
#[derive(Clone, PartialEq)]
pub(super) struct Case {
    pub seed: u64,
    pub topic: TopicDescription,
    pub spec: PlacementSpec,
    pub brokers: Vec<UsableBroker>,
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

    /// Adds these arguments to a violation.
    pub(super) fn add_to(&self, violation: Violation<PlacerProperty>) -> Violation<PlacerProperty> {
        Violation { case: self.describe(MAX_LISTED_BROKERS), ..violation }
    }

    /// The arguments, with one line for each broker.
    pub(super) fn describe(&self, max_brokers: usize) -> String {
        let Case { seed, topic, spec, brokers } = self;
        let mut case = format!("seed {seed}, topic {}", topic.name);
        for (name, [default, ..]) in TOPIC_CONFIGS {
            if let Some(value) = topic.configs.get(name).filter(|value| *value != default) {
                case += &format!(", {name}={value}");
            }
        }
        case += &format!(", {spec:?}, on\n");

        for broker in brokers.iter().take(max_brokers) {
            let rack = broker.rack.as_deref().unwrap_or("(none)");
            case += &format!("  broker {} in rack {rack}", broker.id);
            for (name, value) in broker.labels.iter() {
                case += &format!(", {name}={value}");
            }
            if broker.weight != UsableBroker::DEFAULT_WEIGHT {
                case += &format!(", weight {}", broker.weight);
            }
            if broker.directories.len() != 1 {
                case += &format!(", {} directories", broker.directories.len());
            }
            if broker.fenced {
                case += ", fenced";
            }
            if broker.replica_count > 0 {
                let replicas = broker.replica_count;
                let leaders = broker.leader_count;
                case += &format!(", with {replicas} replicas and {leaders} leaders");
            }
            case += "\n";
        }
        if brokers.len() > max_brokers {
            case += &format!("  and {} more\n", brokers.len() - max_brokers);
        }

        case
    }

    /// Simplifies a case that has failed `check`, while it still violates the same property.
    pub(super) fn shrink(
        mut self: Arc<Case>,
        suite: &PlacerSuite,
        mut violation: Violation<PlacerProperty>,
        check: impl Fn(&Arc<Case>) -> Checked,
    ) -> (Arc<Case>, Violation<PlacerProperty>) {
        let mut work = 0;
        'simplify: loop {
            for change in simplifications(self.brokers.len()) {
                let mut simpler = self.clone();
                change(Arc::make_mut(&mut simpler));

                // A broker that loses its rack must not leave a host in two racks.
                if simpler == self || suite.split_count(&simpler) > suite.split_count(&self) {
                    continue;
                }

                for seed in [self.seed].into_iter().chain(1..SHRINK_SEEDS) {
                    work += simpler.brokers.len() + simpler.spec.partitions.max(0) as usize;
                    if work > MAX_SHRINK_WORK {
                        return (self, violation);
                    }

                    Arc::make_mut(&mut simpler).seed = seed;
                    if let Err(found) = check(&simpler)
                        && found.property == violation.property
                    {
                        (self, violation) = (simpler, found);
                        continue 'simplify;
                    }
                }
            }
            return (self, violation);
        }
    }
}

type Change = Box<dyn Fn(&mut Case)>;

/// The changes that make a case simpler, the largest first. None undoes another, so shrinking ends.
fn simplifications(brokers: usize) -> Vec<Change> {
    let remove_replica = |case: &mut Case| {
        case.spec.replication_factor -= i16::from(case.spec.replication_factor > 1);
    };
    let resets: [fn(&mut UsableBroker); 5] = [
        |broker| broker.fenced = false,
        |broker| broker.rack = None,
        |broker| broker.weight = UsableBroker::DEFAULT_WEIGHT,
        |broker| broker.directories.resize(1, DirectoryId(Rng::new(broker.id.0 as u64).uuid())),
        |broker| (broker.replica_count, broker.leader_count) = (0, 0),
    ];

    let mut changes: Vec<Change> = vec![
        Box::new(|case| case.spec.partitions = case.spec.partitions.min(1)),
        Box::new(move |case| case.brokers.truncate(brokers * 3 / 4)),
        Box::new(remove_replica),
        Box::new(|case| {
            case.spec.start_partition = 0;
            case.topic.partitions.clear();
        }),
        Box::new(|case| case.spec.partitions -= case.spec.partitions / 4),
    ];
    for reset in resets {
        changes.push(Box::new(move |case| case.brokers.iter_mut().for_each(reset)));
    }
    changes.push(Box::new(|case| case.spec.partitions -= i32::from(case.spec.partitions > 1)));

    for at in 0..brokers {
        changes.push(Box::new(move |case| drop(case.brokers.remove(at))));
        changes.push(Box::new(move |case| {
            case.brokers.remove(at);
            remove_replica(case);
        }));
        for reset in resets {
            changes.push(Box::new(move |case| reset(&mut case.brokers[at])));
        }
    }
    changes
}

impl PlacerSuite {
    /// The random cases of a seed. They grow, because a small cluster often shows a violation.
    pub(super) fn random_cases(&self, seed: u64) -> impl Iterator<Item = Arc<Case>> {
        let mut rng = Rng::new(seed);
        let count = self.cases as u64;
        let small_count = count - count / u64::from(LARGE_CASE_INTERVAL);
        (0..count).map(move |number| {
            let (spec, brokers) = if number < small_count {
                self.small_request(&mut rng, 1 + 9 * number / small_count)
            } else {
                self.large_request(&mut rng)
            };
            Arc::new(self.new_case(rng.next_u64(), number, spec, brokers))
        })
    }

    pub(super) fn new_case(
        &self,
        seed: u64,
        topic_number: u64,
        spec: PlacementSpec,
        mut brokers: Vec<UsableBroker>,
    ) -> Case {
        let partitions = existing_partitions(spec, &mut brokers);

        // Half of the cases stay plain, because their violations are easier to read.
        let rng = &mut Rng::new(!seed);
        let mut topic = self.new_topic(topic_number);
        if rng.one_in(2) {
            topic = self.new_topic_with(topic_number, || rng.index(3));
            if self.topic == DEFAULT_TOPIC {
                topic.name =
                    ["t", "__consumer_offsets", "0", &"x".repeat(249)][rng.index(4)].to_owned();
            }
            if brokers != self.cluster {
                brokers.iter_mut().for_each(|broker| self.vary_rack_and_weight(broker));
            }
        }
        Case { seed, topic: TopicDescription { partitions, ..topic }, spec, brokers }
    }

    /// An operator can set weights even if the placer does not claim to follow them.
    fn vary_rack_and_weight(&self, broker: &mut UsableBroker) {
        let number =
            broker.rack.as_ref().and_then(|rack| rack.strip_prefix("rack-")?.parse::<usize>().ok());
        if let Some(name) = number.and_then(|number| RACK_NAMES.get(number.checked_sub(1)?)) {
            broker.rack = Some((*name).into());
        }
        if self.weights.is_empty() && broker.id.0 % 3 == 0 {
            broker.weight = [1, 50, 150, 1000][broker.id.0 as usize % 4];
        }
    }

    /// Up to `size` brokers in up to four racks, and a request that may be impossible.
    fn small_request(&self, rng: &mut Rng, size: u64) -> (PlacementSpec, Vec<UsableBroker>) {
        let spec = PlacementSpec {
            start_partition: rng.below(3) as i32,
            partitions: rng.below(4 * size) as i32,
            replication_factor: rng.below(6) as i16,
        };
        let count = rng.below(size + 1);
        let racks = rng.below(5);
        (spec, self.random_brokers(rng, count, racks))
    }

    /// A request on the user's own brokers, for a long topic, or on dozens or hundreds of brokers.
    pub(super) fn large_request(&self, rng: &mut Rng) -> (PlacementSpec, Vec<UsableBroker>) {
        let mut spec = PlacementSpec {
            start_partition: 0,
            partitions: 1 + rng.below(8) as i32,
            replication_factor: 1 + rng.below(7) as i16,
        };
        if !self.cluster.is_empty() && rng.one_in(8) {
            return (spec, self.cluster.clone());
        }

        if rng.one_in(10) {
            spec.start_partition = [0, 300][rng.index(2)];
            spec.partitions = 300 + rng.below(1_200) as i32;
            return (spec, self.random_brokers(rng, 12, 3));
        }

        // Dozens of brokers leave a choice among several racks, even if rules exclude most brokers.
        let (count, racks) = if rng.one_in(4) {
            (100 + rng.below(500), [0, 3, 100][rng.index(3)])
        } else {
            (10 + rng.below(40), 2 + rng.below(5))
        };
        (spec, self.random_brokers(rng, count, racks))
    }

    /// Up to `count` brokers. Some are fenced, have no rack, or are new and empty.
    fn random_brokers(&self, rng: &mut Rng, count: u64, racks: u64) -> Vec<UsableBroker> {
        let fenced_one_in = if count < 10 { rng.below(5) } else { 5 * rng.below(3) };
        let id_end = ID_ENDS[rng.index(ID_ENDS.len())].max(2 * count);
        let load_end = LOAD_ENDS[rng.index(LOAD_ENDS.len())];

        // Rack 0 stands for no rack. Some placers use racks only if all brokers have one.
        let first_rack = rng.below(2).min(racks);

        let mut by_id = BTreeMap::new();
        for _ in 0..count {
            let rack = first_rack + rng.below(racks + 1 - first_rack);
            let fenced = rng.one_in(fenced_one_in);
            let replica_count = if rng.one_in(5) { 0 } else { rng.index(load_end) };
            let mut broker = UsableBroker {
                rack: (rack > 0).then(|| format!("rack-{rack}").into()),
                fenced,
                directories: (0..rng.below(3)).map(|_| DirectoryId(rng.uuid())).collect(),
                replica_count,
                leader_count: if fenced { 0 } else { rng.index(replica_count + 1) },
                ..UsableBroker::new(rng.below(id_end) as i32, None)
            };
            broker.directories.sort_unstable();
            by_id.insert(broker.id, self.with_random_labels(rng, broker));
        }

        let mut brokers: Vec<_> = by_id.into_values().collect();
        rng.shuffle(&mut brokers);
        brokers
    }

    pub(super) fn with_random_labels(
        &self,
        rng: &mut Rng,
        mut broker: UsableBroker,
    ) -> UsableBroker {
        if self.takes_labels_from_cluster() && !rng.one_in(12) {
            broker.labels = self.cluster[rng.index(self.cluster.len())].labels.clone();
        }
        for (name, values) in &self.labels {
            if !rng.one_in(12) {
                broker = broker.with_label(name, values[rng.index(values.len())]);
            }
        }
        if !self.weights.is_empty() {
            broker.weight = self.weights[rng.index(self.weights.len())];
        }
        self.with_labels_within_rack(broker)
    }

    /// Prefixes the values of the [labels within a rack](Self::label_within_rack) with the rack.
    pub(super) fn with_labels_within_rack(&self, mut broker: UsableBroker) -> UsableBroker {
        for name in &self.labels_within_rack {
            if let Some(value) = broker.labels.get(*name) {
                let value = format!("{}/{value}", broker.rack.as_deref().unwrap_or("no-rack"));
                broker = broker.with_label(name, &value);
            }
        }
        broker
    }

    /// A broker's labels without these prefixes, with which no two racks would look alike.
    pub(super) fn labels_without_rack<'a>(
        &self,
        broker: &'a UsableBroker,
    ) -> Vec<(&'a str, &'a str)> {
        let labels = broker.labels.iter().map(|(name, value)| match value.split_once('/') {
            Some((_rack, value)) if self.labels_within_rack.contains(&**name) => (&**name, value),
            _ => (&**name, &**value),
        });
        labels.collect()
    }

    /// How many brokers share a label within a rack with an earlier broker of another rack. Only
    /// the user's own cluster can begin with any.
    fn split_count(&self, case: &Case) -> usize {
        let mut racks = BTreeMap::new();
        let mut count = 0;
        for name in &self.labels_within_rack {
            for broker in &case.brokers {
                let Some(value) = broker.labels.get(*name) else { continue };
                count += usize::from(
                    *racks.entry((name, value)).or_insert(&broker.rack) != &broker.rack,
                );
            }
        }
        count
    }
}

/// The replicas of the partitions before the new ones: on the brokers in turn, and on a missing
/// one. They are added to the load of the brokers.
fn existing_partitions(spec: PlacementSpec, brokers: &mut [UsableBroker]) -> Vec<Vec<NodeId>> {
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
fn add_partition_load(brokers: &mut [UsableBroker], partitions: &[Vec<NodeId>]) {
    for replicas in partitions {
        for (index, id) in replicas.iter().enumerate() {
            if let Some(broker) = brokers.iter_mut().find(|broker| broker.id == *id) {
                broker.replica_count += 1;
                broker.leader_count += usize::from(index == 0 && !broker.fenced);
            }
        }
    }
}
