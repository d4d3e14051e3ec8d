//! Plans that balance a cluster.

use std::collections::BTreeMap;

use quorate_placement::conformance::{PlacerProperty, check_cluster};
use quorate_placement::rebalance::{
    AssignedPartition, Goal, Measure, RebalanceError, RebalanceOptions, rebalance,
};
use quorate_placement::{
    PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescription, UsableBroker,
};
use quorate_types::{NodeId, Rng};

fn brokers(ids: impl IntoIterator<Item = i32>, racks: i32) -> Vec<UsableBroker> {
    ids.into_iter()
        .map(|id| {
            UsableBroker::new(id, (racks > 0).then(|| format!("rack-{}", id % racks)).as_deref())
        })
        .collect()
}

/// Partitions of one topic on these brokers in turn.
fn topic_partitions(
    topic: usize,
    partitions: usize,
    factor: usize,
    on: &[i32],
) -> Vec<AssignedPartition> {
    let replicas =
        |first: usize| (0..factor).map(|next| NodeId(on[(first + next) % on.len()])).collect();
    (0..partitions)
        .map(|index| AssignedPartition {
            topic_number: topic,
            replicas: replicas(index),
            replica_bytes: 0,
            is_movable: true,
        })
        .collect()
}

/// The number of replicas that are on other brokers than before.
fn moved_replica_count(before: &[AssignedPartition], after: &[Vec<NodeId>]) -> usize {
    let pairs = before.iter().zip(after);
    pairs
        .map(|(before, after)| after.iter().filter(|id| !before.replicas.contains(id)).count())
        .sum()
}

fn count_difference<'a>(brokers: &[UsableBroker], on: impl Iterator<Item = &'a NodeId>) -> usize {
    let mut counts: BTreeMap<NodeId, usize> = brokers.iter().map(|broker| (broker.id, 0)).collect();
    for id in on {
        *counts.get_mut(id).unwrap() += 1;
    }
    counts.values().max().unwrap() - counts.values().min().unwrap()
}

fn with_replicas(
    partitions: &[AssignedPartition],
    replicas: Vec<Vec<NodeId>>,
) -> Vec<AssignedPartition> {
    let pairs = partitions.iter().cloned().zip(replicas);
    pairs.map(|(partition, replicas)| AssignedPartition { replicas, ..partition }).collect()
}

fn by(measure: Measure) -> RebalanceOptions<'static> {
    let mut options = RebalanceOptions::default();
    options.measure = measure;
    options
}

fn to(receivers: &[NodeId]) -> RebalanceOptions<'_> {
    let mut options = RebalanceOptions::default();
    options.receivers = Some(receivers);
    options
}

fn each_topic(measure: Measure) -> RebalanceOptions<'static> {
    let mut options = by(measure);
    options.goal = Goal::EachTopic;
    options
}

/// The numbers of replicas and of preferred leaders of brokers 1, 2 and 3.
fn counts(planned: &[Vec<NodeId>]) -> [[usize; 3]; 2] {
    let count = |fits: &dyn Fn(&Vec<NodeId>) -> bool| planned.iter().filter(|it| fits(it)).count();
    let ids = [1, 2, 3].map(NodeId);
    [ids.map(|id| count(&|it| it.contains(&id))), ids.map(|id| count(&|it| it[0] == id))]
}

fn plan(brokers: &[UsableBroker], partitions: &[AssignedPartition]) -> Vec<Vec<NodeId>> {
    rebalance(brokers, partitions, by(Measure::Replicas)).unwrap()
}

#[test]
fn a_new_broker_gets_its_share_with_the_fewest_moves() {
    let partitions = topic_partitions(0, 90, 3, &[1, 2, 3]);
    let brokers = brokers(1..=4, 0);
    let planned = plan(&brokers, &partitions);
    // 270 replicas on 4 brokers: two brokers have 67 and two have 68.
    assert_eq!(moved_replica_count(&partitions, &planned), 67);
    assert_eq!(count_difference(&brokers, planned.iter().flatten()), 1);
    assert_eq!(
        count_difference(&brokers, planned.iter().filter_map(|replicas| replicas.first())),
        1
    );
    let next = with_replicas(&partitions, planned.clone());
    assert_eq!(plan(&brokers, &next), planned);
}

#[test]
fn a_broker_is_drained_by_leaving_it_out() {
    let partitions = topic_partitions(0, 60, 3, &[1, 2, 3, 4]);
    let remaining = brokers(1..=3, 0);
    let planned = plan(&remaining, &partitions);
    check_cluster(&remaining, &planned).unwrap();
    assert_eq!(
        moved_replica_count(&partitions, &planned),
        45,
        "only the replicas of broker 4 move"
    );
}

#[test]
fn a_broker_can_be_replaced_without_other_moves() {
    let mut partitions = topic_partitions(0, 30, 2, &[1, 2, 3]);
    partitions.extend(topic_partitions(1, 10, 2, &[1, 2]));
    let planned = rebalance(&brokers([1, 2, 4], 0), &partitions, to(&[NodeId(4)]));
    for (partition, replicas) in partitions.iter().zip(planned.unwrap()) {
        for id in replicas {
            assert!(id == NodeId(4) || partition.replicas.contains(&id));
        }
    }
}

#[test]
fn only_the_leader_changes_if_replicas_are_balanced() {
    let mut partitions = topic_partitions(0, 30, 3, &[1, 2, 3]);
    partitions.iter_mut().for_each(|partition| partition.replicas.sort());
    let brokers = brokers(1..=3, 0);
    let planned = plan(&brokers, &partitions);
    check_cluster(&brokers, &planned).unwrap();
    assert_eq!(moved_replica_count(&partitions, &planned), 0);
    let changed = partitions.iter().zip(&planned).filter(|(old, new)| old.replicas != **new);
    assert_eq!(changed.count(), 20);
}

#[test]
fn replicas_are_moved_to_unused_racks() {
    let brokers = brokers(0..6, 3);
    let partitions = topic_partitions(0, 20, 3, &[0, 3, 1, 4]);
    check_cluster(&brokers, &plan(&brokers, &partitions)).unwrap();
}

#[test]
fn partitions_that_are_not_movable_count_as_load() {
    let mut partitions = topic_partitions(0, 10, 1, &[1]);
    partitions.extend(topic_partitions(1, 10, 1, &[1, 2]));
    partitions[..10].iter_mut().for_each(|partition| partition.is_movable = false);
    let planned = plan(&brokers(1..=2, 0), &partitions);
    assert!(planned[..10].iter().all(|replicas| *replicas == [NodeId(1)]));
    assert!(planned[10..].iter().all(|replicas| *replicas == [NodeId(2)]));
}

#[test]
fn a_new_broker_gets_replicas_of_all_topics_and_its_share_of_bytes() {
    let mut partitions: Vec<AssignedPartition> =
        (0..20).flat_map(|number| topic_partitions(number, 9, 3, &[1, 2, 3])).collect();
    for partition in &mut partitions {
        partition.replica_bytes = 1000 * (1 + partition.topic_number as u64);
    }
    let planned = plan(&brokers(1..=4, 0), &partitions);
    let total: u64 = partitions.iter().map(|partition| 3 * partition.replica_bytes).sum();
    let on_new = partitions.iter().zip(&planned).filter(|(_, ids)| ids.contains(&NodeId(4)));
    let on_new: Vec<&AssignedPartition> = on_new.map(|(partition, _)| partition).collect();
    let bytes: u64 = on_new.iter().map(|partition| partition.replica_bytes).sum();
    assert!(bytes.abs_diff(total / 4) < total / 40, "{bytes} of {total} bytes");
    for number in 0..20 {
        let count = on_new.iter().filter(|partition| partition.topic_number == number).count();
        assert!((4..=9).contains(&count), "{count} of 27 replicas of topic {number}");
    }
}

#[test]
fn bytes_can_be_balanced_instead_of_replicas() {
    let mut partitions = topic_partitions(0, 100, 1, &[1]);
    partitions.extend(topic_partitions(1, 10, 1, &[2]));
    partitions[100..].iter_mut().for_each(|partition| partition.replica_bytes = 1000);
    partitions[..100].iter_mut().for_each(|partition| partition.replica_bytes = 10);
    let planned = rebalance(&brokers(1..=2, 0), &partitions, by(Measure::Bytes)).unwrap();
    assert_eq!(moved_replica_count(&partitions, &planned), 4, "the sizes are then 5000 and 6000");
}

#[test]
fn a_selected_topic_is_spread_although_the_totals_are_uneven() {
    for (factor, measure) in
        [1, 2].into_iter().flat_map(|it| [(it, Measure::Replicas), (it, Measure::Bytes)])
    {
        let mut partitions = topic_partitions(0, 6, factor, &[1, 2]);
        partitions.extend(topic_partitions(1, 24, factor, &[1, 2]));
        for partition in &mut partitions {
            partition.replica_bytes = 1000;
            partition.is_movable = partition.topic_number == 0;
        }
        let planned = rebalance(&brokers(1..=3, 0), &partitions, each_topic(measure)).unwrap();
        assert_eq!(counts(&planned[..6]), [[2 * factor; 3], [2; 3]], "{measure:?}");
        assert_eq!(moved_replica_count(&partitions, &planned), 2 * factor);
    }
}

#[test]
fn the_totals_break_ties_between_equally_spread_topics() {
    let brokers = brokers(1..=3, 0);
    let small: Vec<_> = (0..9).flat_map(|topic| topic_partitions(topic, 1, 2, &[1, 2])).collect();
    let planned = rebalance(&brokers, &small, each_topic(Measure::Replicas)).unwrap();
    assert_eq!(counts(&planned), [[6; 3], [3; 3]]);
    assert_eq!(moved_replica_count(&small, &planned), 6);

    let mut partitions = topic_partitions(0, 7, 1, &[1, 3]);
    partitions.extend(topic_partitions(1, 24, 1, &[1, 3]));
    partitions[7..].iter_mut().for_each(|partition| partition.is_movable = false);
    let planned = rebalance(&brokers, &partitions, each_topic(Measure::Replicas)).unwrap();
    assert_eq!(counts(&planned[..7])[0], [2, 3, 2]);
}

#[test]
fn each_topic_of_a_random_cluster_is_spread_and_planning_again_changes_nothing() {
    for seed in 0..500 {
        let (brokers, partitions) = random_cluster(&mut Rng::new(seed));
        for measure in [Measure::Replicas, Measure::Bytes] {
            let planned = rebalance(&brokers, &partitions, each_topic(measure)).unwrap();
            let next = with_replicas(&partitions, planned.clone());
            assert_eq!(rebalance(&brokers, &next, each_topic(measure)), Ok(planned), "seed {seed}");

            let topics = next.chunk_by(|a, b| a.topic_number == b.topic_number);
            for topic in topics.filter(|it| it[0].is_movable && measure == Measure::Replicas) {
                let replicas: Vec<_> = topic.iter().map(|it| it.replicas.clone()).collect();
                assert_eq!(check_cluster(&brokers, &replicas), Ok(()), "seed {seed}");
            }
        }
    }
}

#[test]
fn draining_alone_moves_only_the_replicas_of_the_removed_broker() {
    let mut partitions = topic_partitions(0, 10, 1, &[1]);
    partitions.extend(topic_partitions(1, 2, 2, &[1, 2]));
    let mut options = to(&[NodeId(3), NodeId(4)]);
    options.goal = Goal::DrainOnly;
    let planned = rebalance(&brokers([1, 3, 4], 0), &partitions, options).unwrap();
    assert_eq!(moved_replica_count(&partitions, &planned), 2);
    assert_eq!(counts(&planned), [[12, 0, 1], [11, 0, 1]]);
}

#[test]
fn a_broker_that_is_no_receiver_gets_nothing_although_its_rack_is_the_best() {
    // Broker 0 is removed, and 3 is the other one of its rack. The second topic should be in two
    // racks.
    let brokers = brokers(1..=4, 3);
    let mut partitions = topic_partitions(0, 6, 2, &[0, 1]);
    partitions.extend(topic_partitions(1, 6, 2, &[1, 4]));
    let planned = rebalance(&brokers, &partitions, to(&[1, 2, 4].map(NodeId))).unwrap();
    assert_eq!(counts(&planned)[0][1..], [12, 0]);

    let error = rebalance(&brokers, &partitions[..1], to(&[NodeId(1)]));
    assert_eq!(error, Err(RebalanceError::NoReceiver { partition: 0 }));
}

#[test]
fn empty_replicas_do_not_all_go_to_the_broker_with_the_fewest_bytes() {
    let mut partitions = topic_partitions(0, 40, 1, &[3]);
    partitions.extend(topic_partitions(1, 2, 1, &[1, 2]));
    partitions[40].replica_bytes = 1000;
    partitions[41].replica_bytes = 1001;
    let planned = rebalance(&brokers(1..=2, 0), &partitions, by(Measure::Bytes)).unwrap();
    assert_eq!(counts(&planned)[0], [21, 21, 0]);
}

#[test]
fn an_impossible_plan_is_an_error() {
    let partitions = topic_partitions(0, 5, 3, &[1, 2, 3]);
    let mut two = brokers(1..=2, 0);
    let error = rebalance(&two, &partitions, by(Measure::Replicas)).unwrap_err();
    let expected = RebalanceError::TooFewBrokers {
        partition: error_partition(&error),
        replicas: 3,
        brokers: 2,
    };
    assert_eq!(error, expected);
    two[1].fenced = true;
    let error = rebalance(&two, &partitions, by(Measure::Replicas)).unwrap_err();
    assert_eq!(error, RebalanceError::Fenced { broker: NodeId(2) });
    assert!(rebalance(&[], &partitions, by(Measure::Replicas)).is_err());
    assert_eq!(rebalance(&[], &[], by(Measure::Bytes)), Ok(vec![]));
}

fn error_partition(error: &RebalanceError) -> usize {
    match *error {
        RebalanceError::TooFewBrokers { partition, .. } => partition,
        _ => usize::MAX,
    }
}

/// A random cluster, in which brokers may be new, removed or without a rack.
fn random_cluster(rng: &mut Rng) -> (Vec<UsableBroker>, Vec<AssignedPartition>) {
    let racks = rng.below(5) as i32;
    let count = 1 + rng.below(9) as i32;
    let brokers = brokers(0..count, racks);
    let first = rng.below(3) as i32;
    let ids: Vec<i32> = (first..first + 1 + rng.below(10) as i32).collect();
    let mut partitions = Vec::new();
    for number in 0..rng.index(8) {
        let factor = 1 + rng.index(ids.len().min(brokers.len()).min(4));
        let mut ids = ids.clone();
        rng.shuffle(&mut ids);
        let is_fixed = rng.one_in(6);
        for mut partition in topic_partitions(number, rng.index(40), factor, &ids) {
            let bits = rng.below(40);
            partition.replica_bytes = rng.below(1 << bits);
            partition.is_movable = !is_fixed;
            partitions.push(partition);
        }
    }
    (brokers, partitions)
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_plans_for_random_clusters_are_balanced_and_planning_again_changes_nothing() {
    for seed in 0..2000 {
        let mut rng = Rng::new(seed);
        let (brokers, mut partitions) = random_cluster(&mut rng);
        for measure in [Measure::Replicas, Measure::Bytes] {
            let planned = rebalance(&brokers, &partitions, by(measure)).unwrap();
            for (partition, replicas) in partitions.iter().zip(&planned) {
                assert_eq!(replicas.len(), partition.replicas.len(), "seed {seed}");
                assert!(partition.is_movable || partition.replicas == *replicas, "seed {seed}");
            }
            let next = with_replicas(&partitions, planned.clone());
            let again = rebalance(&brokers, &next, by(measure)).unwrap();
            assert_eq!(again, planned, "seed {seed}");
        }
        partitions.iter_mut().for_each(|partition| partition.is_movable = true);
        let planned = plan(&brokers, &partitions);
        let Err(fault) = check_cluster(&brokers, &planned) else {
            continue;
        };

        // Some random clusters have no partitions, so there is no balance to check.
        if partitions.is_empty() {
            assert!(fault.is_unchecked, "seed {seed}: {fault}");
            continue;
        }

        // A partition with one replica can only be led where it is.
        let has_single_replicas = planned.iter().any(|replicas| replicas.len() == 1);
        let is_accepted = fault.property == PlacerProperty::LeaderBalance && has_single_replicas;
        assert!(is_accepted, "seed {seed}: {fault}");
    }
}

#[test]
fn a_plan_moves_fewer_replicas_than_a_new_placement() {
    let spec = PlacementSpec { start_partition: 0, partitions: 1000, replication_factor: 3 };
    let place = |seed, count| {
        let topic = TopicDescription::default();
        let brokers = brokers(0..count, 0);
        let placed = StripedPlacer.place(&mut Rng::new(seed), &topic, spec, &brokers);
        placed.unwrap()
    };
    let partitions = with_replicas(&topic_partitions(0, 1000, 3, &[0, 1, 2]), place(1, 10));
    let planned = moved_replica_count(&partitions, &plan(&brokers(0..11, 0), &partitions));
    let placed = moved_replica_count(&partitions, &place(2, 11));
    println!("planned: {planned}, placed again: {placed}");
    assert_eq!(planned, 3000 / 11);
    assert!(placed > 7 * planned);
}

#[test]
fn no_plan_moves_more_replicas_than_necessary() {
    for seed in 0..500 {
        let mut rng = Rng::new(seed);
        let ids: Vec<i32> = (0..2 + rng.below(9) as i32).collect();
        let brokers = brokers(ids.clone(), 0);
        let mut partitions = Vec::new();
        for number in 0..5 {
            let used = 1 + rng.index(ids.len());
            partitions.extend(topic_partitions(
                number,
                rng.index(50),
                1 + rng.index(used),
                &ids[..used],
            ));
        }
        let mut counts = vec![0; ids.len()];
        for id in partitions.iter().flat_map(|partition| &partition.replicas) {
            counts[id.0 as usize] += 1;
        }
        let total: usize = counts.iter().sum();
        let low = total / ids.len();
        let high = total.div_ceil(ids.len());
        let surplus: usize = counts.iter().map(|count| count.saturating_sub(high)).sum();
        let missing: usize = counts.iter().map(|count| low.saturating_sub(*count)).sum();
        let planned = plan(&brokers, &partitions);
        assert!(moved_replica_count(&partitions, &planned) <= surplus.max(missing), "seed {seed}");
    }
}

/// Prints how long plans take:
///
/// ```sh
/// cargo test --release -p quorate-placement --test placement -- \
///     --ignored --nocapture rebalance::
/// ```
#[test]
#[ignore = "measures time"]
#[allow(clippy::disallowed_methods)]
fn time_of_plans_for_100_000_partitions() {
    for (racks, new_brokers) in [(0, 0), (0, 10), (4, 12)] {
        let all = brokers(0..100, racks);
        let mut rng = Rng::new(1);
        let partitions = (0..100_000).map(|index| {
            let mut ids: Vec<i32> = Vec::new();
            while ids.len() < 3 {
                let id = rng.below(100 - new_brokers) as i32;
                if ids
                    .iter()
                    .all(|other| *other != id && (racks == 0 || other % racks != id % racks))
                {
                    ids.push(id);
                }
            }
            AssignedPartition {
                topic_number: index / 100,
                replicas: ids.into_iter().map(NodeId).collect(),
                replica_bytes: rng.below(1 << 30),
                is_movable: true,
            }
        });
        let partitions: Vec<AssignedPartition> = partitions.collect();
        for measure in [Measure::Replicas, Measure::Bytes] {
            let start = std::time::Instant::now();
            let planned = rebalance(&all, &partitions, by(measure)).unwrap();
            let took = start.elapsed();
            println!(
                "{racks} racks, {new_brokers} new brokers, by {measure:?}: {took:?}, {} moves, replicas differ by {}",
                moved_replica_count(&partitions, &planned),
                count_difference(&all, planned.iter().flatten())
            );
        }
    }
}
