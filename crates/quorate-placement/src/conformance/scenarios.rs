//! The clusters and workloads for the properties that a single small call does not show.
//!
//! Every [`Scenario`] runs with and without labels. If the suite has labels or weights, the
//! scenario runs in several [`Labeling`]s. In one of them all brokers are equal, so that no rule
//! about labels can excuse an uneven result.

use quorate_types::{DirectoryId, NodeId, Rng};

use super::cases::Case;
use super::{PlacerProperty, PlacerSuite};
use crate::placer::{PlacementSpec, UsableBroker};

/// A larger cluster is not multiplied by the combinations of labels.
const MAX_MULTIPLIED_BROKERS: usize = 24;

/// To save time, a larger cluster gets few partitions for each broker, and only one labeling.
const MAX_SMALL_CLUSTER_BROKERS: usize = 50;

/// The most partitions that a controller creates in one request.
const MAX_PARTITIONS: usize = 10_000;

/// So many different sets of labels are taken from the user's own cluster.
const MAX_OWN_LABEL_SETS: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    /// Timed calls with more and more brokers.
    MoreBrokers,
    /// Timed calls with more and more partitions.
    MorePartitions,
    LargeTopic,
    /// Many topics with one partition each.
    SmallTopics,
    /// One topic that grows by one partition at a time.
    GrowingTopic,
    /// A large topic, while the brokers at these positions are fenced.
    Fenced(&'static [usize]),
    /// Small topics, while the second broker is fenced.
    SmallTopicsWhileFenced,
}

impl Workload {
    /// The properties that this workload shows, in their order.
    pub fn properties(self) -> &'static [PlacerProperty] {
        use PlacerProperty::*;
        match self {
            Workload::MoreBrokers | Workload::MorePartitions => &[LinearCost],
            Workload::LargeTopic => &[AllRacksUsed, LeaderBalance, ReplicaBalance, FollowerSpread],
            Workload::SmallTopics => &[TopicBalance],
            Workload::GrowingTopic => &[GrowthBalance],
            Workload::Fenced(_) | Workload::SmallTopicsWhileFenced => &[FencedLeaderBalance],
        }
    }
}

/// How the combinations of the suite's labels and weights are given to the brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Labeling {
    /// All brokers have the combination with this index.
    Uniform(usize),
    /// Each rack has one combination, as if the labels named regions.
    ByRack,
    /// Each broker is replaced by one broker for each combination.
    Multiplied,
    /// The brokers of each rack take the combinations in turn.
    InTurn,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Scenario {
    pub workload: Workload,
    /// The number of brokers in each rack. Without racks, the cluster is the user's own.
    racks: &'static [usize],
    replication_factor: i16,
    /// The existing replicas, which the brokers of each rack take in turn.
    loads: &'static [usize],
    /// The first id, and the distance to the next.
    ids: (i32, i32),
    variation: Option<Variation>,
    labeling: Labeling,
}

/// One more way in which real clusters differ from tidy ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variation {
    /// The first entry of `racks` stands for brokers without a rack.
    UnnamedRack,
    /// Each broker has one replica and one leader more than the previous broker.
    RisingLoads,
    /// The second broker has just restarted, and leads nothing.
    RestartedBroker,
    /// Every second broker is too old to report its directory.
    UnreportedDirectories,
    /// The suite's weights are a quarter lower, so that they are no round numbers.
    OddWeights,
    /// The user's own cluster is empty, which makes its brokers alike across racks.
    WithoutLoads,
}

const fn scenario(
    workload: Workload,
    racks: &'static [usize],
    replication_factor: i16,
) -> Scenario {
    Scenario {
        workload,
        racks,
        replication_factor,
        loads: &[0],
        ids: (0, 1),
        variation: None,
        labeling: Labeling::Uniform(0),
    }
}

/// The cost comes first, because a quadratic placer would need minutes for the rest. Otherwise
/// small clusters come first, because their violations are the easiest to read.
const SCENARIOS: &[Scenario] = {
    use Variation::*;
    use Workload::*;
    &[
        scenario(MoreBrokers, &[640, 640, 640], 3),
        scenario(MorePartitions, &[3, 3, 3], 3),
        // Racks of equal size that start empty. Two brokers can be multiplied by any labels.
        scenario(LargeTopic, &[4], 1),
        scenario(LargeTopic, &[2], 3),
        scenario(LargeTopic, &[1, 1], 2),
        scenario(LargeTopic, &[4], 3),
        scenario(LargeTopic, &[6], 2),
        scenario(LargeTopic, &[6], 3).with(UnnamedRack),
        scenario(LargeTopic, &[2, 2], 2),
        scenario(LargeTopic, &[3, 3], 3),
        scenario(LargeTopic, &[1, 1, 1], 3),
        scenario(LargeTopic, &[1, 1, 1, 1], 2),
        scenario(LargeTopic, &[2, 2, 2], 2),
        scenario(LargeTopic, &[2, 2, 2], 3),
        scenario(LargeTopic, &[3, 3, 3, 3], 3),
        scenario(LargeTopic, &[3, 3, 3], 5),
        scenario(LargeTopic, &[4], 2).with(UnreportedDirectories),
        scenario(LargeTopic, &[2], 1).with(OddWeights),
        // Uneven racks.
        scenario(LargeTopic, &[2, 5], 1).with_ids(167_772_161, 1),
        scenario(LargeTopic, &[5, 2], 3),
        scenario(LargeTopic, &[4, 2, 2], 2).with(UnnamedRack),
        scenario(LargeTopic, &[1, 10, 10], 3),
        scenario(LargeTopic, &[6, 2], 2).with_ids(1001, 1),
        scenario(LargeTopic, &[2, 4, 2, 3], 3).with_ids(100, 100),
        // Uneven loads, and new brokers.
        scenario(LargeTopic, &[6], 2).with_loads(&[300, 200, 0]).with_ids(10, 10),
        scenario(LargeTopic, &[4, 4, 4], 3).with_loads(&[4_000, 0]),
        scenario(LargeTopic, &[4, 4], 2).with_loads(&[70_000, 70_100]).with_ids(2_000_000_000, 256),
        scenario(LargeTopic, &[3, 6, 6], 3).with_loads(&[900, 0, 900]),
        scenario(LargeTopic, &[5], 2).with_loads(&[500, 500, 500, 500, 0]),
        scenario(LargeTopic, &[4, 4, 4], 3).with_loads(&[900]).with(RisingLoads),
        scenario(LargeTopic, &[1; 6], 2).with_loads(&[900]).with(RisingLoads),
        scenario(LargeTopic, &[5], 3).with_loads(&[300]).with(RestartedBroker),
        // Many racks, and many brokers.
        scenario(LargeTopic, &[2; 18], 3).with_ids(1, 1),
        scenario(LargeTopic, &[1; 70], 2),
        scenario(LargeTopic, &[90, 90, 90], 2).with_ids(1001, 1),
        // These clusters are small, because each partition needs a call.
        scenario(SmallTopics, &[2], 1),
        scenario(SmallTopics, &[4], 3).with(UnnamedRack),
        scenario(SmallTopics, &[2, 2, 2], 2),
        scenario(SmallTopics, &[1, 2, 4], 3).with_ids(100, 100),
        scenario(SmallTopics, &[4], 1).with_loads(&[70_000, 70_100]).with_ids(1001, 1),
        scenario(SmallTopics, &[3, 3], 2).with_loads(&[4_000, 0, 0]),
        scenario(SmallTopics, &[18, 18], 2),
        scenario(GrowingTopic, &[2], 1),
        scenario(GrowingTopic, &[4], 2),
        scenario(GrowingTopic, &[2, 2], 2),
        scenario(GrowingTopic, &[1, 4], 2).with_loads(&[4_000, 0]).with_ids(100, 100),
        scenario(GrowingTopic, &[3, 3, 3], 3),
        scenario(Fenced(&[1]), &[4], 1),
        scenario(Fenced(&[0]), &[4], 3),
        scenario(Fenced(&[3]), &[4], 4),
        scenario(Fenced(&[1]), &[1, 1, 1], 3),
        scenario(Fenced(&[2]), &[1, 1, 1, 1], 2),
        scenario(Fenced(&[0, 4]), &[3, 3], 2),
        scenario(Fenced(&[2, 3]), &[1, 5, 5], 3),
        scenario(SmallTopicsWhileFenced, &[4], 1),
    ]
};

impl Scenario {
    const fn with_loads(self, loads: &'static [usize]) -> Scenario {
        Scenario { loads, ..self }
    }

    const fn with_ids(self, first: i32, distance: i32) -> Scenario {
        Scenario { ids: (first, distance), ..self }
    }

    const fn with(self, variation: Variation) -> Scenario {
        Scenario { variation: Some(variation), ..self }
    }

    /// Large topics on small clusters are cheap, and show a rule that is broken only rarely. So
    /// they run also if no balance is checked.
    pub fn is_needed_for(&self, suite: &PlacerSuite, properties: &[PlacerProperty]) -> bool {
        let is_cheap = matches!(self.workload, Workload::LargeTopic | Workload::Fenced(_))
            && self.racks.iter().sum::<usize>() <= MAX_MULTIPLIED_BROKERS;
        properties.iter().any(|property| {
            let is_unused =
                *property == PlacerProperty::Custom && suite.custom_properties.is_empty();
            self.workload.properties().contains(property)
                || (is_cheap && property.is_of_each_partition() && !is_unused)
        })
    }

    pub fn has_mixed_labels(&self) -> bool {
        !matches!(self.labeling, Labeling::Uniform(_))
    }

    /// Whether all racks are equal, and start empty. Only then does the suite expect shares in
    /// proportion to the weights, and compare brokers with different labels.
    pub fn is_even(&self, suite: &PlacerSuite) -> bool {
        let has_even_labels = match self.labeling {
            Labeling::Uniform(_) => true,
            Labeling::Multiplied => !suite.takes_labels_from_cluster(),
            Labeling::ByRack | Labeling::InTurn => false,
        };
        let has_equal_racks = self.racks.windows(2).all(|pair| pair[0] == pair[1]);
        !self.racks.is_empty() && has_equal_racks && self.loads == [0] && has_even_labels
    }

    /// This scenario in each labeling, grouped as in [`PlacerSuite::scenario_groups`].
    fn groups(self, combinations: usize, rng: &mut Rng) -> Vec<Vec<Scenario>> {
        if combinations == 1 || self.racks.is_empty() {
            return vec![vec![self]];
        }

        let labeled = |labeling| Scenario { labeling, ..self };
        let mut uniform: Vec<_> = (0..combinations).map(Labeling::Uniform).map(labeled).collect();
        rng.shuffle(&mut uniform);

        let brokers: usize = self.racks.iter().sum();
        let can_multiply = brokers <= 2 || brokers * combinations <= MAX_MULTIPLIED_BROKERS;
        let mixed = if can_multiply { Labeling::Multiplied } else { Labeling::InTurn };
        let mut groups = vec![uniform, vec![labeled(mixed)]];
        if self.racks.len() > 1 {
            groups.push(vec![labeled(Labeling::ByRack)]);
        }

        if self.workload == Workload::LargeTopic && brokers > MAX_SMALL_CLUSTER_BROKERS {
            return vec![groups.concat()];
        }
        groups
    }

    /// The first call of the placer, and the number of calls. Of timed calls, it is the largest.
    pub fn first_case(&self, suite: &PlacerSuite, seed: u64) -> (Case, usize) {
        let brokers = self.brokers(suite);
        let count = brokers.len();
        let (partitions, calls) = match self.workload {
            Workload::MoreBrokers => (4, 1),
            Workload::MorePartitions => (MAX_PARTITIONS, 1),
            // Such a sample shows only brokers that get nothing, or twice their share.
            Workload::LargeTopic if count > MAX_SMALL_CLUSTER_BROKERS => (20 * count, 1),
            Workload::LargeTopic | Workload::Fenced(_) => ((600 * count).min(6_000), 1),
            Workload::SmallTopics | Workload::SmallTopicsWhileFenced => {
                (1, (200 * count).clamp(800, 1_200))
            }
            // A placer may read all existing partitions in each call.
            Workload::GrowingTopic => (1, 400),
        };

        let spec = PlacementSpec {
            start_partition: 0,
            partitions: partitions.min(MAX_PARTITIONS) as i32,
            replication_factor: self.replication_factor,
        };
        (Case { seed, topic: suite.new_topic(seed), spec, brokers }, calls)
    }

    /// The brokers, sorted by id.
    fn brokers(&self, suite: &PlacerSuite) -> Vec<UsableBroker> {
        if self.variation == Some(Variation::WithoutLoads) {
            let emptied = |broker| UsableBroker { replica_count: 0, leader_count: 0, ..broker };
            return suite.cluster.iter().cloned().map(emptied).collect();
        }
        if self.racks.is_empty() {
            return suite.cluster.clone();
        }

        let combinations = suite.label_combinations();
        let fenced = match self.workload {
            Workload::Fenced(positions) => positions,
            Workload::SmallTopicsWhileFenced => &[1],
            _ => &[],
        };
        let racks = self.racks.iter().enumerate();
        let slots = racks.flat_map(|(rack, size)| (0..*size).map(move |slot| (rack, slot)));

        let (first_id, id_distance) = self.ids;
        let mut brokers = Vec::new();
        for (position, (rack, slot)) in slots.enumerate() {
            let indexes = match self.labeling {
                Labeling::Uniform(index) => index..=index,
                Labeling::ByRack => rack..=rack,
                Labeling::Multiplied => 0..=combinations.len() - 1,
                Labeling::InTurn => slot..=slot,
            };
            let replica_count = self.loads[slot % self.loads.len()];

            for index in indexes {
                let mut broker = UsableBroker {
                    id: NodeId(first_id + id_distance * brokers.len() as i32),
                    rack: Some(format!("rack-{rack}").into()),
                    directories: vec![DirectoryId(Rng::new(brokers.len() as u64).uuid())],
                    fenced: fenced.contains(&position),
                    replica_count,
                    leader_count: replica_count / 3,
                    ..combinations[index % combinations.len()].clone()
                };

                match self.variation {
                    Some(Variation::UnnamedRack) if rack == 0 => broker.rack = None,
                    Some(Variation::RisingLoads) => {
                        broker.replica_count += position;
                        broker.leader_count += position;
                    }
                    Some(Variation::RestartedBroker) if position == 1 => broker.leader_count = 0,
                    Some(Variation::UnreportedDirectories) => {
                        broker.directories.truncate(position % 2)
                    }
                    Some(Variation::OddWeights) => broker.weight -= broker.weight / 4,
                    _ => {}
                }
                brokers.push(suite.with_labels_within_rack(broker));
            }
        }
        brokers
    }
}

impl PlacerSuite {
    /// The scenarios that show one of these properties. The scenarios of a group differ only in
    /// their labeling, and the first that the placer accepts is checked.
    pub(super) fn scenario_groups(
        &self,
        properties: &[PlacerProperty],
        seed: u64,
    ) -> Vec<Vec<Scenario>> {
        let mut scenarios = SCENARIOS.to_vec();
        if !self.cluster.is_empty() {
            let replicas = self.cluster.len().min(3) as i16;
            let own = scenario(Workload::LargeTopic, &[], replicas);
            scenarios.extend([own, own.with(Variation::WithoutLoads)]);
        }
        scenarios.retain(|scenario| scenario.is_needed_for(self, properties));

        let mut rng = Rng::new(seed);
        let combinations = self.label_combinations().len();
        let groups = scenarios.iter().flat_map(|scenario| scenario.groups(combinations, &mut rng));
        let mut groups: Vec<_> = groups.collect();

        // The uniform labelings show most faults, and a short run of proptest ends early.
        groups.sort_by_key(|group| group[0].has_mixed_labels());
        groups
    }

    pub(super) fn takes_labels_from_cluster(&self) -> bool {
        self.labels.is_empty() && self.cluster.iter().any(|broker| !broker.labels.is_empty())
    }

    /// One broker for each combination of labels and weight. Neighbours differ in the first label.
    fn label_combinations(&self) -> Vec<UsableBroker> {
        let mut brokers = Vec::new();
        if self.takes_labels_from_cluster() {
            for own in &self.cluster {
                let broker =
                    UsableBroker { labels: own.labels.clone(), ..UsableBroker::new(0, None) };
                if brokers.len() < MAX_OWN_LABEL_SETS && !brokers.contains(&broker) {
                    brokers.push(broker);
                }
            }
        } else {
            brokers.push(UsableBroker::new(0, None));
        }

        for (name, values) in &self.labels {
            let with_value = |value: &'static str| {
                brokers.iter().map(move |broker| broker.clone().with_label(name, value))
            };
            brokers = values.iter().copied().flat_map(with_value).collect();
        }
        if !self.weights.is_empty() {
            let with_weight =
                |weight| brokers.iter().map(move |broker| broker.clone().with_weight(weight));
            brokers = self.weights.iter().copied().flat_map(with_weight).collect();
        }
        brokers
    }
}
