//! The built-in placer follows its settings and the weights, and says why it refuses.

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescription,
    UsableBroker,
};
use quorate_types::{NodeId, Rng};

const POOL: &str = LabelPlacer::POOL_CONFIG;
const SPREAD: &str = LabelPlacer::SPREAD_CONFIG;
const LEADERS: &str = LabelPlacer::LEADERS_CONFIG;

fn topic(configs: &[(&str, &str)]) -> TopicDescription {
    let empty = TopicDescription::new("orders");
    configs.iter().fold(empty, |topic, (name, value)| topic.with_config(name, value))
}

fn spec(partitions: i32, replication_factor: i16) -> PlacementSpec {
    PlacementSpec { start_partition: 0, partitions, replication_factor }
}

fn place(
    configs: &[(&str, &str)],
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Result<Vec<Vec<NodeId>>, PlacementError> {
    LabelPlacer.place(&mut Rng::new(1), &topic(configs), spec, brokers)
}

/// Brokers 0 and 1 are in zone a, 2 and 3 in b, 4 and 5 in c. Even ids have SSDs.
fn six_brokers() -> Vec<UsableBroker> {
    let broker = |id: usize| {
        UsableBroker::new(id as i32, None)
            .with_label("zone", ["a", "b", "c"][id / 2])
            .with_label("disk", ["ssd", "hdd"][id % 2])
    };
    (0..6).map(broker).collect()
}

fn weighted_brokers(weights: &[u32]) -> Vec<UsableBroker> {
    (0..)
        .zip(weights)
        .map(|(id, weight)| UsableBroker::new(id, None).with_weight(*weight))
        .collect()
}

#[test]
fn without_settings_and_weights_it_draws_and_places_like_the_striped_placer() {
    let mut brokers = six_brokers();
    brokers[1].fenced = true;
    brokers[2].rack = Some("r".into());
    for (seed, topic) in
        (0..50).zip([topic(&[]), topic(&[(POOL, ""), (SPREAD, " ")])].iter().cycle())
    {
        let mut ours = Rng::new(seed);
        let mut striped = Rng::new(seed);
        let spec = spec(20, (seed % 8) as i16);
        assert_eq!(
            LabelPlacer.place(&mut ours, topic, spec, &brokers),
            StripedPlacer.place(&mut striped, topic, spec, &brokers)
        );
        assert_eq!(ours.next_u64(), striped.next_u64());
        assert_eq!(LabelPlacer.check_rules(topic, &[&brokers[0]]), None);
    }
}

#[test]
fn a_pool_has_the_brokers_that_match_all_conditions() {
    for (pool, expected) in [
        ("disk=ssd", vec![0, 2, 4]),
        ("disk = ssd , zone != b", vec![0, 4]),
        ("zone=a|c", vec![0, 1, 4, 5]),
        ("zone!=a|c,tier!=test", vec![2, 3]),
    ] {
        let placed = place(&[(POOL, pool)], spec(12, 1), &six_brokers()).unwrap();
        let mut used: Vec<i32> = placed.iter().flatten().map(|id| id.0).collect();
        used.sort_unstable();
        used.dedup();
        assert_eq!(used, expected, "{pool}");
    }
}

#[test]
fn a_refusal_says_what_is_missing() {
    let reason =
        |config, factor, brokers: &[UsableBroker]| match place(&[config], spec(1, factor), brokers)
        {
            Err(PlacementError::Refused { reason }) => reason,
            other => panic!("{other:?}"),
        };
    let mut brokers = six_brokers();
    brokers[..2].iter_mut().for_each(|broker| broker.fenced = true);

    for (config, factor, expected) in [
        (
            (POOL, "disk=sdd"),
            1,
            "matches disk=sdd of quorate.placement.pool. The values of disk are: hdd, ssd.",
        ),
        ((POOL, "dsik=ssd"), 1, "The labels of the brokers are: disk, zone."),
        ((SPREAD, "zoen"), 1, "has the label zoen of quorate.placement.spread. The labels"),
        ((POOL, "disk=ssd"), 4, "Only 3 available broker(s)"),
        ((POOL, "zone=a"), 1, "All 2 broker(s) with the labels of quorate.placement.pool are"),
        ((SPREAD, "zone"), 4, "permits only 3 replica(s)"),
        ((POOL, "ssd"), 1, "'ssd' is not label=value"),
    ] {
        let reason = reason(config, factor, &brokers);
        assert!(reason.contains(expected), "{reason}");
    }
    assert!(reason((POOL, "disk=ssd"), 1, &weighted_brokers(&[1])).ends_with("have no labels."));
}

#[test]
fn invalid_settings_are_rejected() {
    let many = ["zone"; 17].join(",");
    for value in ["disk", "=ssd", "disk=", "disk==ssd", "disk=a|", "disk=ssd,", "!=a"] {
        assert!(LabelPlacer::validate_config(POOL, value).is_err(), "{value}");
        assert!(LabelPlacer::validate_config(LEADERS, value).is_err(), "{value}");
    }
    for value in ["zone:0", "zone:", ":2", "zone=a", "zone,,rack", "zone:-1", &many] {
        assert!(LabelPlacer::validate_config(SPREAD, value).is_err(), "{value}");
    }
    assert_eq!(LabelPlacer::validate_config(SPREAD, "region : 2, rack"), Ok(()));
    assert_eq!(LabelPlacer::validate_config("retention.ms", "="), Ok(()));
}

#[test]
fn each_misplaced_replica_is_counted() {
    let brokers = six_brokers();
    let count = |configs: &[(&str, &str)], ids: &[usize]| {
        let replicas: Vec<&UsableBroker> = ids.iter().map(|id| &brokers[*id]).collect();
        LabelPlacer.check_rules(&topic(configs), &replicas).unwrap().count
    };
    let pool = [[1, 3, 5], [0, 3, 5], [0, 2, 5], [0, 2, 4]];
    assert_eq!(pool.map(|ids| count(&[(POOL, "disk=ssd")], &ids)), [3, 2, 1, 0]);
    assert_eq!(count(&[(SPREAD, "zone")], &[0, 1, 2, 3]), 2);
    assert_eq!(count(&[(SPREAD, "zone:2")], &[0, 1, 2, 3]), 0);
    assert_eq!(count(&[(SPREAD, "rack")], &[0]), 1);
    assert_eq!([[0, 2], [2, 0]].map(|ids| count(&[(LEADERS, "zone=a")], &ids)), [0, 1]);

    // Leaving the pool for a preferred leader is worse than not having one.
    let both = [(POOL, "disk=ssd"), (LEADERS, "zone=a")];
    assert!(count(&both, &[1]) > count(&both, &[2]));
}

#[test]
fn other_brokers_lead_while_the_preferred_ones_are_fenced() {
    let mut brokers = six_brokers();
    let leads_in_a = |brokers: &[UsableBroker]| {
        let placed = place(&[(LEADERS, "zone=a")], spec(20, 2), brokers).unwrap();
        placed.iter().filter(|replicas| replicas[0] < NodeId(2)).count()
    };
    assert_eq!(leads_in_a(&brokers), 20);
    brokers[..2].iter_mut().for_each(|broker| broker.fenced = true);
    assert_eq!(leads_in_a(&brokers), 0);
}

#[test]
fn a_broker_with_weight_0_is_the_last_resort() {
    let brokers = weighted_brokers(&[0, 1, u32::MAX]);
    assert!(!place(&[], spec(50, 2), &brokers).unwrap().concat().contains(&NodeId(0)));
    let placed = place(&[], spec(50, 3), &brokers).unwrap();
    assert!(placed.iter().all(|replicas| replicas[2] == NodeId(0)));
}

#[test]
fn weights_count_across_racks() {
    let mut brokers = weighted_brokers(&[100, 300]);
    brokers[1].rack = Some("large".into());
    let placed = place(&[], spec(400, 1), &brokers).unwrap().concat();
    assert!(placed.iter().filter(|id| id.0 == 0).count().abs_diff(100) <= 1);
}

#[test]
fn shards_that_are_placed_one_by_one_follow_the_weights() {
    for seed in 0..20 {
        let mut workers = weighted_brokers(&[50, 100, 100, 250, 500]);
        let mut rng = Rng::new(seed);
        for _ in 0..1000 {
            let placed = LabelPlacer.place(&mut rng, &topic(&[]), spec(1, 1), &workers).unwrap();
            let owner = &mut workers[placed[0][0].0 as usize];
            owner.replica_count += 1;
            owner.leader_count += 1;
        }

        // The weights add up to the number of shards. The balancer starts at a deviation of a
        // tenth.
        for worker in &workers {
            let share = worker.weight as usize;
            assert!(worker.replica_count.abs_diff(share) <= share / 10, "{seed}: {workers:?}");
        }
    }
}

fn suites() -> [PlacerSuite; 4] {
    let suite = |configs| PlacerSuite::new().topic("topic-*", configs);
    [
        suite(&[(POOL, "disk=ssd")]).label("disk", &["ssd", "hdd"]).weights(&[100, 200]),
        suite(&[(SPREAD, "region:2,zone"), (LEADERS, "region=eu")])
            .label("region", &["eu", "us"])
            .label("zone", &["a", "b"])
            // The labels of the leader are a preference.
            .without(PlacerProperty::StrictRules),
        suite(&[]).weights(&[100, 200]),
        suite(&[(SPREAD, "rack:2")]),
    ]
}

fn check_suites(suites: &[PlacerSuite]) {
    for suite in suites {
        suite.check(&LabelPlacer).unwrap();
    }
}

#[test]
fn it_conforms_with_weights_and_pools() {
    check_suites(&suites()[..1]);
}

#[test]
fn it_conforms_with_spreads_and_leaders() {
    check_suites(&suites()[1..2]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_it_conforms_with_weights_pools_spreads_and_leaders_in_more_combinations() {
    check_suites(&suites()[2..]);
}

#[test]
#[ignore = "takes minutes, so only the checks before a release run it"]
fn it_conforms_with_100_seeds() {
    for suite in suites().into_iter().chain([PlacerSuite::new()]) {
        suite.seeds(100).check(&LabelPlacer).unwrap();
    }
}

#[test]
fn the_counts_for_many_owners_are_those_of_single_checks() {
    let values = [None, Some("a"), Some("b")];
    let mut workers = Vec::new();
    for (id, (zone, rack)) in
        (0..).zip(values.iter().flat_map(|zone| values.map(|rack| (*zone, rack))))
    {
        let worker = UsableBroker::new(id, rack);
        workers.push(zone.into_iter().fold(worker, |worker, zone| worker.with_label("zone", zone)));
    }

    let selectors = ["", "zone=a", "zone!=a|c, rack = b | a", "invalid"];
    for (pool, leaders) in selectors.iter().flat_map(|pool| selectors.map(|other| (*pool, other))) {
        for spread in ["", "zone", "zone:2,rack,zone"] {
            let topic = TopicDescription::new("t")
                .with_config(LabelPlacer::POOL_CONFIG, pool)
                .with_config(LabelPlacer::SPREAD_CONFIG, spread)
                .with_config(LabelPlacer::LEADERS_CONFIG, leaders);

            let single =
                |worker| LabelPlacer.check_rules(&topic, &[worker]).unwrap_or_default().count;
            let expected = Vec::from_iter(workers.iter().map(single));
            assert_eq!(LabelPlacer.count_owner_violations(&topic, &workers), expected, "{topic:?}");
        }
    }
}
