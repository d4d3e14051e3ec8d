//! A label within a rack, such as a host, never has one value in two racks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::test_runner::{Config, TestRunner};
use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate_types::{NodeId, Rng};

use super::check_with_proptest;

const HOSTS: &[&str] = &["a", "b", "c"];

/// Places as Kafka does, and notes what kinds of host it has seen.
#[derive(Default)]
struct HostWatcher {
    has_seen_split_host: AtomicBool,
    has_seen_shared_host: AtomicBool,
}

impl ReplicaPlacer for HostWatcher {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let mut racks = BTreeMap::new();
        for broker in brokers {
            if let Some(earlier) =
                broker.label("host").and_then(|host| racks.insert(host, &broker.rack))
            {
                self.has_seen_shared_host.store(true, Ordering::Relaxed);
                self.has_seen_split_host.fetch_or(*earlier != broker.rack, Ordering::Relaxed);
            }
        }
        StripedPlacer.place(rng, topic, spec, brokers)
    }
}

/// Whether the watcher has seen a host in two racks while `run` has used it.
fn splits_a_host(run: impl FnOnce(&HostWatcher)) -> bool {
    let watcher = HostWatcher::default();
    run(&watcher);
    assert!(watcher.has_seen_shared_host.into_inner(), "no two brokers have shared a host");
    watcher.has_seen_split_host.into_inner()
}

#[test]
fn no_case_or_scenario_has_a_host_in_two_racks() {
    let plain = PlacerSuite::new().required_only().label("host", HOSTS);
    assert!(splits_a_host(|watcher| plain.check(watcher).unwrap()));

    let suite = PlacerSuite::new().required_only().label_within_rack("host", HOSTS);
    assert!(!splits_a_host(|watcher| suite.check(watcher).unwrap()));
    assert!(!splits_a_host(|watcher| check_with_proptest(&suite, watcher).unwrap()));
}

#[test]
fn shrinking_keeps_each_host_in_one_rack() {
    // The smallest failing cluster has two brokers on one host, and needs their rack.
    let suite = PlacerSuite::new().required_only().label_within_rack("host", HOSTS);
    let suite = suite.property("no shared host in a rack", |placement| {
        let in_racks = placement.brokers.iter().filter(|broker| broker.rack.is_some());
        let mut hosts = in_racks.filter_map(|broker| broker.label("host"));
        let count_on = |host| {
            placement.brokers.iter().filter(|broker| broker.label("host") == Some(host)).count()
        };
        hosts.find(|host| count_on(*host) > 1).map(str::to_owned)
    });

    assert!(!splits_a_host(|watcher| {
        assert_eq!(suite.check(watcher).unwrap_err().property, PlacerProperty::Custom);
    }));
    assert!(!splits_a_host(|watcher| {
        let mut runner = TestRunner::new(Config { failure_persistence: None, ..Config::default() });
        runner.run(&suite.any_case(), |case| Ok(case.check(watcher)?)).unwrap_err();
    }));
}

#[test]
fn the_built_in_placer_spreads_over_hosts_within_racks() {
    const SPREAD: &str = LabelPlacer::SPREAD_CONFIG;
    let configs: [&[_]; 2] = [&[(SPREAD, "host")], &[(SPREAD, "rack:2,host")]];
    for configs in configs {
        let suite = PlacerSuite::new().topic("orders-*", configs).label_within_rack("host", HOSTS);
        suite.check(&LabelPlacer).unwrap();
    }
}

#[test]
fn a_label_within_a_rack_that_no_generated_broker_gets_is_reported() {
    let cluster = [UsableBroker::new(1, Some("east")).with_label("host", "a")];
    let own = PlacerSuite::new().required_only().cluster(cluster).label_within_rack("host", &[]);
    own.check(&StripedPlacer).unwrap();

    // With a declared label, the generated brokers no longer get the labels of the own cluster.
    for suite in [own.label("disk", &["ssd"]), PlacerSuite::new().label_within_rack("host", &[])] {
        let violation = suite.check(&StripedPlacer).unwrap_err();
        assert!(violation.is_unchecked && violation.details.contains("label host"), "{violation}");
    }
}

/// Places as Kafka does, but if the brokers have loads, a replica in the first rack always leads.
struct FavoursFirstRackUnderLoad;

impl ReplicaPlacer for FavoursFirstRackUnderLoad {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let mut partitions = StripedPlacer.place(rng, topic, spec, brokers)?;
        if brokers.iter().all(|broker| broker.replica_count == brokers[0].replica_count) {
            return Ok(partitions);
        }

        let is_favoured =
            |broker: &&UsableBroker| broker.rack.as_deref() == Some("rack-0") && !broker.fenced;
        let favoured: Vec<_> = brokers.iter().filter(is_favoured).map(|broker| broker.id).collect();
        for replicas in &mut partitions {
            replicas.sort_by_key(|id| !favoured.contains(id));
        }
        Ok(partitions)
    }
}

#[test]
fn racks_with_the_same_hosts_and_loads_are_still_compared() {
    for suite in [PlacerSuite::new(), PlacerSuite::new().label_within_rack("host", HOSTS)] {
        let found = suite.check_property(PlacerProperty::LeaderBalance, &FavoursFirstRackUnderLoad);
        assert!(found.is_err_and(|violation| !violation.is_unchecked));
    }
}
