//! Plans with a placer's rules, with weights, and for the bytes of leaders.

use std::collections::BTreeSet;

use quorate_placement::rebalance::{
    AssignedPartition, Goal, Measure, PlacementRules, RebalanceError, RebalanceOptions, rebalance,
};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber,
    TopicDescription, UsableBroker,
};
use quorate_types::{NodeId, Rng};

fn partition(topic_number: usize, on: &[i32], replica_bytes: u64) -> AssignedPartition {
    let replicas = on.iter().copied().map(NodeId).collect();
    AssignedPartition { topic_number, replicas, replica_bytes, is_movable: true }
}

#[test]
fn a_plan_by_bytes_spreads_the_leaders_of_large_partitions() {
    let on = |index: usize| [[1, 2], [2, 1]][index % 2];
    let mut partitions: Vec<_> = (0..50).map(|index| partition(0, &on(index), 0)).collect();
    partitions.extend((0..12).map(|index| partition(1, &on(index), 1_000_000 + index as u64)));
    let mut options = RebalanceOptions::default();
    options.measure = Measure::Bytes;

    let planned =
        rebalance(&[1, 2, 3].map(|id| UsableBroker::new(id, None)), &partitions, options).unwrap();
    let led = [1, 2, 3].map(|id| planned[50..].iter().filter(|it| it[0] == NodeId(id)).count());
    assert_eq!(led, [4, 4, 4]);
}

/// Plans with the rules of the built-in placer, for a drain of the first `removed` brokers.
fn plan(
    brokers: &[UsableBroker],
    removed: usize,
    topics: &[TopicDescription],
    partitions: &[AssignedPartition],
    (measure, goal): (Measure, Goal),
) -> Result<Vec<Vec<NodeId>>, RebalanceError> {
    let topics: Vec<_> = topics.iter().map(|topic| topic as &dyn TopicDescriber).collect();
    let mut options = RebalanceOptions::default();
    options.measure = measure;
    options.goal = goal;
    options.rules = Some(PlacementRules {
        placer: &LabelPlacer,
        topics: &topics,
        removed: &brokers[..removed],
    });
    rebalance(&brokers[removed..], partitions, options)
}

const COUNTS: (Measure, Goal) = (Measure::Replicas, Goal::Totals);

fn topic(config: &str, value: &str) -> TopicDescription {
    TopicDescription::new("topic").with_config(config, value)
}

/// Brokers with ids from 0 that have these values of a label.
fn labelled(name: &str, values: &[&str]) -> Vec<UsableBroker> {
    values
        .iter()
        .zip(0..)
        .map(|(value, id)| UsableBroker::new(id, None).with_label(name, value))
        .collect()
}

/// The replicas and the preferred leaders of each broker.
fn counts<const N: usize>(planned: &[Vec<NodeId>]) -> [[usize; N]; 2] {
    let mut counts = [[0; N]; 2];
    for replicas in planned {
        replicas.iter().for_each(|id| counts[0][id.0 as usize] += 1);
        counts[1][replicas[0].0 as usize] += 1;
    }
    counts
}

#[test]
fn each_pool_is_balanced_by_itself_and_by_weight() {
    let mut brokers = labelled("disk", &["ssd", "ssd", "hdd", "hdd"]);
    brokers[1].weight = 300;
    let topics = ["disk=ssd", "disk=hdd"].map(|pool| topic(LabelPlacer::POOL_CONFIG, pool));
    // The replicas of the first pool are tiny beside those of the second.
    let mut partitions = vec![partition(0, &[0], 1000); 8];
    partitions.extend(vec![partition(1, &[2], 1 << 30); 8]);
    for measure in [Measure::Replicas, Measure::Bytes] {
        let planned = plan(&brokers, 0, &topics, &partitions, (measure, Goal::Totals)).unwrap();
        assert_eq!(counts(&planned)[0], [2, 6, 4, 4], "{measure:?}");
    }
}

#[test]
fn leaders_follow_the_weights() {
    let brokers = [UsableBroker::new(0, None), UsableBroker::new(1, None).with_weight(200)];
    let planned = plan(&brokers, 0, &[], &vec![partition(0, &[0, 1], 0); 30], COUNTS).unwrap();
    assert_eq!(counts(&planned), [[30, 30], [10, 20]]);
}

#[test]
fn three_misplaced_replicas_are_repaired_one_at_a_time() {
    let brokers = labelled("disk", &["hdd", "hdd", "hdd", "ssd", "ssd", "ssd"]);
    let topics = [topic(LabelPlacer::POOL_CONFIG, "disk=ssd")];
    let planned = plan(&brokers, 0, &topics, &vec![partition(0, &[0, 1, 2], 0); 6], COUNTS);
    assert_eq!(counts(&planned.unwrap()), [[0, 0, 0, 6, 6, 6], [0, 0, 0, 2, 2, 2]]);
}

#[test]
fn a_rule_about_leaders_only_changes_the_order() {
    let brokers = labelled("region", &["us", "eu"]);
    let topics = [topic(LabelPlacer::LEADERS_CONFIG, "region=eu")];
    let planned = plan(&brokers, 0, &topics, &vec![partition(0, &[0, 1], 0); 4], COUNTS);
    assert_eq!(counts(&planned.unwrap()), [[4, 4], [0, 4]]);
}

#[test]
fn a_rule_about_failure_domains_replaces_that_about_racks() {
    let mut brokers = labelled("zone", &["a", "b", "a"]);
    for (broker, rack) in brokers.iter_mut().zip(["1", "1", "2"]) {
        broker.rack = Some(rack.into());
    }
    let topics = [topic(LabelPlacer::SPREAD_CONFIG, "zone")];
    let planned = plan(&brokers, 0, &topics, &vec![partition(0, &[0, 1], 0); 4], COUNTS);
    assert_eq!(counts(&planned.unwrap())[0], [2, 4, 2]);
}

#[test]
fn an_impossible_drain_names_all_its_partitions_and_the_reason() {
    let brokers = labelled("disk", &["ssd", "ssd", "hdd"]);
    let ssd = topic(LabelPlacer::POOL_CONFIG, "disk=ssd");
    let topics = [ssd.clone(), TopicDescription::new("free"), ssd];
    let partitions = [0, 1, 2].map(|number| partition(number, &[0, 1], 0));
    for goal in [Goal::Totals, Goal::EachTopic, Goal::DrainOnly] {
        let result = plan(&brokers, 1, &topics, &partitions, (Measure::Replicas, goal));
        let Err(RebalanceError::Undrainable { partitions }) = result else {
            panic!("{goal:?}: {result:?}");
        };
        assert_eq!(Vec::from_iter(partitions.iter().map(|it| it.partition)), [0, 2]);
        assert!(
            partitions[0].reason.contains("Broker 2 does not match disk=ssd"),
            "{partitions:?}"
        );
    }
}

#[test]
fn no_plan_for_a_random_cluster_raises_the_violations_and_planning_again_changes_nothing() {
    let topics = [
        TopicDescription::new("free"),
        topic(LabelPlacer::POOL_CONFIG, "disk=0"),
        topic(LabelPlacer::SPREAD_CONFIG, "zone"),
        topic(LabelPlacer::LEADERS_CONFIG, "zone=0")
            .with_config(LabelPlacer::POOL_CONFIG, "disk=1"),
    ];
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let brokers = Vec::from_iter((0..4 + rng.below(5) as i32).map(|id| {
            let broker = UsableBroker::new(id, Some(&rng.below(3).to_string()))
                .with_weight(50 << rng.below(3));
            broker
                .with_label("disk", &rng.below(2).to_string())
                .with_label("zone", &rng.below(3).to_string())
        }));
        let mut ids: Vec<i32> = brokers.iter().map(|broker| broker.id.0).collect();
        let partitions = Vec::from_iter((0..rng.index(30)).map(|_| {
            rng.shuffle(&mut ids);
            partition(rng.index(topics.len()), &ids[..1 + rng.index(3)], rng.below(1000))
        }));
        let violations = |it: &AssignedPartition| {
            let replicas = Vec::from_iter(it.replicas.iter().map(|id| &brokers[id.0 as usize]));
            LabelPlacer.check_rules(&topics[it.topic_number], &replicas).map_or(0, |it| it.count)
        };

        let removed = rng.index(2);
        let kind = (
            [Measure::Replicas, Measure::Bytes][rng.index(2)],
            [Goal::Totals, Goal::EachTopic][rng.index(2)],
        );
        let planned = match plan(&brokers, removed, &topics, &partitions, kind) {
            Err(RebalanceError::Undrainable { .. }) => continue,
            result => result.unwrap(),
        };
        let mut next = partitions.clone();
        for ((before, after), replicas) in partitions.iter().zip(&mut next).zip(&planned) {
            after.replicas.clone_from(replicas);
            assert!(
                violations(after) <= violations(before),
                "seed {seed}: {before:?} to {after:?}"
            );
        }
        assert_eq!(plan(&brokers, removed, &topics, &next, kind), Ok(planned), "seed {seed}");
    }
}

/// The partitions that the built-in placer creates; none if it refuses.
fn place(
    rng: &mut Rng,
    topic: &TopicDescription,
    replication_factor: i16,
    brokers: &[UsableBroker],
) -> Vec<AssignedPartition> {
    let spec = PlacementSpec { start_partition: 0, partitions: 24, replication_factor };
    let placed = LabelPlacer.place(rng, topic, spec, brokers).unwrap_or_default();
    placed
        .into_iter()
        .map(|replicas| AssignedPartition { replicas, ..partition(0, &[], rng.below(1000)) })
        .collect()
}

#[test]
fn three_racks_that_grow_keep_one_replica_each() {
    let brokers =
        Vec::from_iter((0..9).map(|id| UsableBroker::new(id, Some(&(id % 3).to_string()))));
    let topics = [topic(LabelPlacer::SPREAD_CONFIG, "rack:2")];
    let partitions = place(&mut Rng::new(1), &topics[0], 3, &brokers[..6]);

    let planned = plan(&brokers, 0, &topics, &partitions, COUNTS).unwrap();
    assert_eq!(counts::<9>(&planned)[0], [8; 9]);
    for replicas in planned {
        assert_eq!(BTreeSet::from_iter(replicas.iter().map(|id| id.0 % 3)).len(), 3);
    }
}

#[test]
fn no_move_for_the_balance_lowers_the_number_of_domains_at_any_level() {
    let mut moved_count = 0;
    for seed in 0..150 {
        let mut rng = Rng::new(seed);
        let brokers = Vec::from_iter((0..12).map(|id| {
            UsableBroker::new(id, Some(&rng.below(3).to_string()))
                .with_label("region", &rng.below(3).to_string())
                .with_weight(50 << rng.below(3))
        }));
        let spread = format!("region:{},rack:{}", 2 + rng.below(3), 1 + rng.below(3));
        let topics = [topic(LabelPlacer::SPREAD_CONFIG, &spread)];
        let replicas = 2 + rng.below(4) as i16;
        let partitions = place(&mut rng, &topics[0], replicas, &brokers[..8]);

        let measure = [Measure::Replicas, Measure::Bytes][rng.index(2)];
        let goal = [Goal::Totals, Goal::EachTopic][rng.index(2)];
        let planned = plan(&brokers, 0, &topics, &partitions, (measure, goal)).unwrap();

        for (before, after) in partitions.iter().zip(&planned) {
            moved_count += usize::from(after.iter().any(|id| id.0 >= 8));
            for labels in [["region", "region"], ["region", "rack"]] {
                let domain = |id: &NodeId| labels.map(|label| brokers[id.0 as usize].label(label));
                let count = |ids: &[NodeId]| BTreeSet::from_iter(ids.iter().map(domain)).len();
                assert!(
                    count(after) >= count(&before.replicas),
                    "seed {seed}: {before:?} to {after:?}"
                );
            }
        }
    }
    assert!(moved_count > 1_000, "{moved_count}");
}

/// Has rules, which say nothing about racks.
struct DefaultRules;

impl ReplicaPlacer for DefaultRules {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        LabelPlacer.place(rng, topic, spec, brokers)
    }

    fn check_rules(&self, _: &dyn TopicDescriber, _: &[&UsableBroker]) -> Option<RuleViolations> {
        Some(RuleViolations::default())
    }
}

#[test]
fn rules_keep_the_racks_by_default() {
    let brokers = [(0, "a"), (1, "b"), (2, "c"), (3, "c"), (4, "c")]
        .map(|(id, rack)| UsableBroker::new(id, Some(rack)));
    let topics: [&dyn TopicDescriber; 1] = [&TopicDescription::new("topic")];
    let mut options = RebalanceOptions::default();
    options.rules = Some(PlacementRules { placer: &DefaultRules, topics: &topics, removed: &[] });

    let planned = rebalance(&brokers, &vec![partition(0, &[0, 1, 2], 0); 120], options).unwrap();
    assert_eq!(counts(&planned)[0], [120, 120, 40, 40, 40]);
}

#[test]
fn all_replicas_that_match_the_rule_for_leaders_come_first() {
    let brokers = labelled("region", &["eu", "us", "eu", "us", "eu", "us"]);
    let topics = [topic(LabelPlacer::LEADERS_CONFIG, "region=eu")
        .with_config(LabelPlacer::SPREAD_CONFIG, "region:2")];
    let has_eu_first = |replicas: &Vec<NodeId>| replicas.is_sorted_by_key(|id| id.0 % 2);

    let spec = PlacementSpec { start_partition: 0, partitions: 100, replication_factor: 4 };
    let placed = LabelPlacer.place(&mut Rng::new(1), &topics[0], spec, &brokers).unwrap();
    assert!(placed.iter().all(has_eu_first));

    // The order alone is no reason to change a list.
    let partitions = [partition(0, &[0, 1, 2, 3], 0), partition(0, &[2, 1, 4, 3], 0)];
    let drained =
        plan(&brokers, 1, &topics, &partitions, (Measure::Replicas, Goal::DrainOnly)).unwrap();
    assert!(has_eu_first(&drained[0]));
    assert_eq!(drained[1], partitions[1].replicas);

    for goal in [Goal::Totals, Goal::EachTopic] {
        let partitions = vec![partition(0, &[1, 3, 0, 2], 0); 30];
        let planned = plan(&brokers, 0, &topics, &partitions, (Measure::Replicas, goal)).unwrap();
        assert!(planned.iter().all(has_eu_first));
    }
}
