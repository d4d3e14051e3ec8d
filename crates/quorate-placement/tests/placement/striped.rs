//! The striped placer: Kafka's behaviour, and the conformance suite.

use std::collections::BTreeSet;

use quorate_placement::conformance::PlacerSuite;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescription, UsableBroker,
};
use quorate_types::{NodeId, Rng};

fn spec(partitions: i32, replication_factor: i16) -> PlacementSpec {
    PlacementSpec { start_partition: 0, partitions, replication_factor }
}

fn place(
    seed: u64,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Result<Vec<Vec<i32>>, PlacementError> {
    let topic = TopicDescription::default();
    let placed = StripedPlacer.place(&mut Rng::new(seed), &topic, spec, brokers)?;
    let ids = |partition: Vec<NodeId>| partition.into_iter().map(|id| id.0).collect();
    Ok(placed.into_iter().map(ids).collect())
}

fn fenced(broker: UsableBroker) -> UsableBroker {
    UsableBroker { fenced: true, ..broker }
}

#[test]
fn an_impossible_placement_is_an_error() {
    let brokers = [UsableBroker::new(0, None), fenced(UsableBroker::new(1, None))];
    let error = |spec, brokers: &[UsableBroker]| place(1, spec, brokers).unwrap_err();
    for replication_factor in [0, -1, i16::MIN] {
        assert_eq!(
            error(spec(1, replication_factor), &brokers),
            PlacementError::NotPositive { replication_factor }
        );
    }
    assert_eq!(error(spec(1, 1), &brokers[1..]), PlacementError::AllFenced);
    assert_eq!(error(spec(1, 1), &[]), PlacementError::AllFenced);
    assert_eq!(
        error(spec(1, 3), &brokers),
        PlacementError::TooFewBrokers { replication_factor: 3, brokers: 2 }
    );
}

#[test]
fn placing_zero_partitions_succeeds() {
    let brokers = [UsableBroker::new(0, None)];
    assert_eq!(place(1, spec(0, 1), &brokers), Ok(vec![]));
    assert_eq!(place(1, spec(-3, 1), &brokers), Ok(vec![]));
}

#[test]
fn the_brokers_of_a_rack_are_used_in_rotation() {
    let brokers = [0, 1, 2, 3].map(|id| UsableBroker::new(id, None));
    for seed in 0..20 {
        let placed = place(seed, spec(4, 3), &brokers).unwrap();
        let first = placed[0][0];
        for (step, partition) in placed.iter().enumerate() {
            let expected = [0, 1, 2].map(|next| (first + step as i32 + next) % 4);
            assert_eq!(*partition, expected, "seed {seed}");
        }
    }
}

#[test]
fn the_first_leader_is_random() {
    let brokers = [0, 1, 2, 3].map(|id| UsableBroker::new(id, None));
    let first = |seed| place(seed, spec(1, 1), &brokers).unwrap()[0][0];
    let leaders: BTreeSet<i32> = (0..50).map(first).collect();
    assert_eq!(leaders, BTreeSet::from([0, 1, 2, 3]));
}

#[test]
fn the_order_changes_after_each_round() {
    let brokers = [0, 1, 2, 3].map(|id| UsableBroker::new(id, None));
    let repeats = |seed| {
        let placed = place(seed, spec(8, 3), &brokers).unwrap();
        placed[..4] == placed[4..]
    };
    let repeats = (0..100).filter(|seed| repeats(*seed)).count();
    assert!(repeats < 20, "{repeats} of 100 rounds are like the one before");
}

#[test]
fn leaders_are_distributed_among_racks() {
    let brokers =
        [(0, "a"), (1, "b"), (2, "c")].map(|(id, rack)| UsableBroker::new(id, Some(rack)));
    let placed = place(5, spec(3, 3), &brokers).unwrap();
    let first = placed[0][0];
    for (step, partition) in placed.iter().enumerate() {
        let expected = [0, 1, 2].map(|next| (first + step as i32 + next) % 3);
        assert_eq!(*partition, expected);
    }
}

#[test]
fn brokers_without_a_rack_form_a_rack() {
    let brokers =
        [UsableBroker::new(0, None), UsableBroker::new(1, None), UsableBroker::new(2, Some("a"))];
    for partition in place(3, spec(30, 2), &brokers).unwrap() {
        assert!(partition.contains(&2), "the racks are used evenly");
    }
}

#[test]
fn a_fenced_broker_is_a_follower_if_its_rack_has_no_other() {
    let brokers = [
        UsableBroker::new(0, Some("a")),
        UsableBroker::new(1, Some("b")),
        fenced(UsableBroker::new(2, Some("c"))),
        fenced(UsableBroker::new(3, Some("b"))),
    ];
    for partition in place(3, spec(30, 3), &brokers).unwrap() {
        assert_ne!(partition[0], 2, "the leader is fenced");
        let replicas: BTreeSet<i32> = partition.into_iter().collect();
        assert_eq!(replicas, BTreeSet::from([0, 1, 2]));
    }
}

#[test]
fn all_brokers_are_used_if_necessary() {
    let brokers = [
        UsableBroker::new(0, Some("a")),
        UsableBroker::new(1, Some("b")),
        fenced(UsableBroker::new(2, Some("b"))),
        fenced(UsableBroker::new(3, Some("b"))),
        fenced(UsableBroker::new(4, None)),
    ];
    for mut partition in place(9, spec(200, 5), &brokers).unwrap() {
        partition.sort_unstable();
        assert_eq!(partition, [0, 1, 2, 3, 4]);
    }
}

fn check_conformance(seeds: u64) {
    for seed in 0..seeds {
        PlacerSuite::new().seed(seed).check(&StripedPlacer).unwrap();
    }
}

#[test]
fn it_passes_the_suite() {
    check_conformance(1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_it_passes_the_suite_with_more_seeds() {
    check_conformance(10);
}

mod properties {
    quorate_placement::placer_tests!(quorate_placement::StripedPlacer);
}
