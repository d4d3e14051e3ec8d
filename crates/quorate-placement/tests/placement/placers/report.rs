//! A user's own cluster in the suite, and the report about it.

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{StripedPlacer, UsableBroker};

use super::check_with_proptest;
use super::faulty::{FnPlacer, place_striped};
use super::sound::{Design, SsdOnly};

/// Brokers with SSDs and ids from 0, in racks of these sizes.
fn brokers(rack_sizes: &[usize]) -> Vec<UsableBroker> {
    let racks =
        ["a", "b", "c", "d"].into_iter().zip(rack_sizes).flat_map(|(rack, size)| vec![rack; *size]);
    (0..)
        .zip(racks)
        .map(|(id, rack)| UsableBroker::new(id, Some(rack)).with_label("disk", "ssd"))
        .collect()
}

#[test]
fn the_loss_probability_equals_an_enumeration_of_all_failures() {
    let suite = PlacerSuite::new().cluster(brokers(&[1, 2, 4, 4]));
    for replicas in 1..=5 {
        let report = suite.report(
            &[("striped", &StripedPlacer), ("copysets", &Design::Copysets)],
            7,
            5,
            replicas,
        );
        for placer in report.unwrap().placers {
            let failures = Vec::from_iter(
                (0..1u32 << 11).filter(|failed| failed.count_ones() == replicas as u32),
            );
            let losses = failures.iter().filter(|failed| {
                placer.partitions.iter().any(|ids| ids.iter().all(|id| *failed >> id.0 & 1 == 1))
            });
            assert_eq!(placer.loss_probability, losses.count() as f64 / failures.len() as f64);
        }
    }
}

#[test]
fn copysets_lose_data_less_often_and_fail_over_less_evenly() {
    let suite = PlacerSuite::new().cluster(brokers(&[4, 4]));
    let report = suite
        .report(&[("striped", &StripedPlacer), ("copysets", &Design::Copysets)], 20, 40, 2)
        .unwrap();
    println!("{report}");
    let [striped, copysets] = &report.placers[..] else { panic!() };
    assert_eq!((striped.replica_sets, copysets.replica_sets), (16, 4));

    // Each broker has one partner, which takes over all its leaderships.
    let most_leaders = copysets.brokers.iter().map(|broker| broker.leaders).max().unwrap();
    let failover = copysets.broker_failure.as_ref().unwrap();
    assert_eq!((failover.added, failover.broker.0), (most_leaders, (failover.failed[0].0 + 4) % 8));
    assert!(striped.broker_failure.as_ref().unwrap().added < most_leaders / 2);

    // Without the other rack, a broker leads all its partitions.
    let failover = striped.rack_failure.as_ref().unwrap();
    let survivor = &striped.brokers[failover.broker.0 as usize];
    assert_eq!((failover.failed.len(), failover.before + failover.added), (4, survivor.replicas));
}

#[test]
fn fair_shares_follow_the_weights_of_the_allowed_brokers() {
    let mut brokers = brokers(&[4]);
    brokers[1].weight = 300;
    brokers[2].fenced = true;
    brokers[3].labels = Default::default();

    let report = PlacerSuite::new()
        .cluster(brokers)
        .report(&[("ssd", &SsdOnly(&StripedPlacer))], 1, 80, 1)
        .unwrap();
    let shares =
        report.placers[0].brokers.iter().map(|broker| (broker.replicas, broker.fair_replicas));
    assert_eq!(Vec::from_iter(shares), [(40, 20.0), (40, 60.0), (0, 0.0), (0, 0.0)]);
    for line in ["█████▒▒▒▒▒▒      40 (fair: 20)", "███████████····· 40 (fair: 60)"]
    {
        assert!(report.to_string().contains(line), "{report}");
    }
}

#[test]
fn a_report_names_what_it_cannot_measure() {
    let error = |suite: PlacerSuite| {
        suite.report(&[("mine", &StripedPlacer)], 1, 1, 3).unwrap_err().details
    };
    assert!(error(PlacerSuite::new()).contains("PlacerSuite::cluster"));
    assert!(
        error(PlacerSuite::new().cluster(brokers(&[2]))).starts_with("mine: the placer refused")
    );
}

#[test]
fn the_suite_uses_the_brokers_and_the_labels_of_an_own_cluster() {
    let placer = SsdOnly(&StripedPlacer);
    let suite = PlacerSuite::new().cluster(brokers(&[1, 2, 3]));
    suite.check(&placer).unwrap();

    let suite = suite.required_only().property("avoids rack a", |placement| {
        let mut replicas = placement.partitions.iter().flatten();
        replicas.any(|broker| broker.rack.as_deref() == Some("a")).then(|| "it is used".to_owned())
    });
    for result in [suite.check(&placer), check_with_proptest(&suite, &placer)] {
        assert_eq!(result.unwrap_err().property, PlacerProperty::Custom);
    }
}

#[test]
fn a_placer_that_stays_in_one_rack_is_offline_with_that_rack() {
    let one_rack = FnPlacer(|rng, spec, brokers| place_striped(rng, spec, &brokers[..3]));
    let suite = PlacerSuite::new().cluster(brokers(&[3, 3, 3]));
    let report =
        suite.report(&[("striped", &StripedPlacer), ("one rack", &one_rack)], 7, 12, 3).unwrap();

    let [striped, one_rack] = &report.placers[..] else { panic!() };
    assert_eq!((&striped.rack_outage, &one_rack.broker_outage), (&None, &None));
    assert_eq!(one_rack.rack_outage.as_ref().unwrap().count, 84);
}

#[test]
fn filling_the_empty_brokers_is_fair_and_ignoring_them_is_not() {
    let mut brokers = brokers(&[3, 3, 3]);
    for broker in brokers.iter_mut().filter(|broker| broker.id.0 % 3 != 0) {
        broker.replica_count = 90;
        broker.leader_count = 30;
    }
    let suite = PlacerSuite::new().cluster(brokers);
    let report = suite
        .report(&[("striped", &StripedPlacer), ("filling", &Design::LeastLoaded)], 1, 90, 3)
        .unwrap();

    let empty = report.placers.iter().map(|placer| &placer.brokers[0]);
    let shares = Vec::from_iter(empty.map(|broker| (broker.replicas, broker.fair_replicas)));
    assert_eq!(shares, [(30, 90.0), (90, 90.0)]);
}

#[test]
fn a_large_cluster_gets_a_summary_with_its_extremes() {
    let suite = PlacerSuite::new().cluster(brokers(&[1, 150, 149]));
    let text = suite.report(&[("striped", &StripedPlacer)], 3, 300, 3).unwrap().to_string();
    assert!(text.lines().count() < 30 && text.contains("900 (fair: 9) on broker 0"), "{text}");
}

#[test]
fn two_replicas_in_one_rack_leave_one_when_that_rack_fails() {
    let two_racks = FnPlacer(|rng, spec, brokers| place_striped(rng, spec, &brokers[..4]));
    let suite = PlacerSuite::new().cluster(brokers(&[3, 3, 3]));
    let report =
        suite.report(&[("striped", &StripedPlacer), ("two racks", &two_racks)], 7, 12, 3).unwrap();

    let counts = report.placers.iter().map(|placer| placer.single_replicas_after_rack_failure);
    assert_eq!(Vec::from_iter(counts), [0, 84]);
}
