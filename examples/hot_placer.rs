//! A placer with two rules: hot topics stay on NVMe disks, and no host has two replicas of a
//! partition. One deliberately broken variant for each rule proves that the suite tests both.
//!
//! `cargo run -p quorate-examples --no-default-features --example hot_placer`

use std::collections::BTreeSet;

use quorate::controller::{ConfigKey, ConfigType, Plugins};
use quorate::placement::conformance::{PlacerProperty, PlacerSuite};
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate::types::{NodeId, Rng};

struct HotOnNvme;

fn has_allowed_disk(topic: &dyn TopicDescriber, broker: &UsableBroker) -> bool {
    // As in Kafka, the controller also accepts `TRUE`, and spaces around the value.
    let hot = topic.config("store.hot");
    let is_hot = hot.is_some_and(|hot| hot.trim().eq_ignore_ascii_case("true"));
    !is_hot || broker.label("disk") == Some("nvme")
}

/// A broker without the label is a host of its own.
fn host(broker: &UsableBroker) -> Result<&str, NodeId> {
    broker.label("host").ok_or(broker.id)
}

/// The first broker on a free host, in the emptiest rack, and running if possible.
fn next_replica<'a>(
    allowed: &[&'a UsableBroker],
    replicas: &[&UsableBroker],
) -> Option<&'a UsableBroker> {
    let is_free = |broker: &&UsableBroker| replicas.iter().all(|other| host(other) != host(broker));
    let in_rack =
        |broker: &UsableBroker| replicas.iter().filter(|other| other.rack == broker.rack).count();
    let best = allowed
        .iter()
        .copied()
        .filter(is_free)
        .min_by_key(|broker| (in_rack(broker), broker.fenced));

    // The first replica is the leader, which must be running.
    best.filter(|broker| !broker.fenced || !replicas.is_empty())
}

impl ReplicaPlacer for HotOnNvme {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let replica_count = spec.validate(brokers)?;

        // The result must not depend on the order of the brokers.
        let mut allowed: Vec<_> =
            brokers.iter().filter(|broker| has_allowed_disk(topic, broker)).collect();
        allowed.sort_by_key(|broker| broker.id);

        let mut partitions = Vec::new();
        for _ in 0..spec.partitions {
            rng.shuffle(&mut allowed);
            let mut replicas = Vec::new();
            while replicas.len() < replica_count {
                let refusal = || PlacementError::refused("Too few hosts have a suitable disk.");
                replicas.push(next_replica(&allowed, &replicas).ok_or_else(refusal)?);
            }
            partitions.push(replicas.iter().map(|broker| broker.id).collect());
        }
        Ok(partitions)
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        for (at, broker) in replicas.iter().enumerate() {
            if !has_allowed_disk(topic, broker) {
                violations.add(format_args!("Broker {} has no NVMe disk.", broker.id));
            }
            if replicas[..at].iter().any(|other| host(other) == host(broker)) {
                violations.add(format_args!(
                    "Broker {} shares its host with another replica.",
                    broker.id
                ));
            }
        }
        Some(violations)
    }
}

/// What a controller needs to run this placer.
fn plugins() -> Plugins {
    let hot = ConfigKey::new("store.hot", ConfigType::Boolean).with_default("false");
    Plugins::default().with_topic_config(hot).with_placer(HotOnNvme)
}

/// Keeps the rules of the placer, but places replicas as if the brokers had other labels.
struct Broken(fn(UsableBroker) -> UsableBroker);

impl ReplicaPlacer for Broken {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let brokers: Vec<_> = brokers.iter().cloned().map(self.0).collect();
        HotOnNvme.place(rng, topic, spec, &brokers)
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        HotOnNvme.check_rules(topic, replicas)
    }
}

const IGNORES_DISKS: Broken = Broken(|broker| broker.with_label("disk", "nvme"));
const IGNORES_HOSTS: Broken = Broken(|broker| {
    let own_host = broker.id.to_string();
    broker.with_label("host", &own_host)
});

fn suite() -> PlacerSuite {
    PlacerSuite::new()
        .topic("orders-*", &[("store.hot", "true")])
        .label("disk", &["nvme", "hdd"])
        .label_within_rack("host", &["a", "b", "c"])
}

/// States each rule once more, to find a mistake that `place` and `check_rules` share.
fn suite_with_own_properties() -> PlacerSuite {
    suite()
        .property("hot topics are on NVMe", |placement| {
            let mut replicas = placement.partitions.iter().flatten();
            let other = replicas.find(|broker| broker.label("disk") != Some("nvme"))?;
            Some(format!("broker {} has no NVMe disk", other.id))
        })
        .property("no host has two replicas", |placement| {
            let shared = placement.partitions.iter().find(|replicas| {
                let hosts = replicas.iter().filter_map(|broker| broker.label("host"));
                let hosts: Vec<_> = hosts.collect();
                BTreeSet::from_iter(&hosts).len() < hosts.len()
            })?;
            Some(format!("two of {shared:?} are on one host"))
        })
}

fn check_broken_variants() {
    for broken in [IGNORES_DISKS, IGNORES_HOSTS] {
        let violation = suite().required_only().check(&broken).unwrap_err();
        assert_eq!(violation.property, PlacerProperty::ObeysRules);
        assert!(!violation.is_unchecked);
        println!("A broken variant is found: {violation}");
    }
}

fn main() -> anyhow::Result<()> {
    check_broken_variants();

    println!("Checking the placer on generated clusters.");
    suite_with_own_properties().check(plugins().placer())?;
    println!("The placer has all properties.");
    Ok(())
}

#[test]
fn the_suite_finds_a_violation_of_each_rule() {
    check_broken_variants();
}

#[test]
fn a_suite_that_forgets_the_topic_names_its_configuration() {
    let suite =
        PlacerSuite::new().label("disk", &["nvme", "hdd"]).label_within_rack("host", &["a", "b"]);
    let violation = suite.required_only().check(&IGNORES_DISKS).unwrap_err();
    assert!(violation.is_unchecked && violation.details.contains("store.hot"), "{violation}");
}

#[test]
fn a_host_in_two_racks_would_make_the_placer_violate_the_spread_over_racks() {
    const HOSTS: &[&str] = &["a", "b", "c", "d"];
    let check = |suite: PlacerSuite| {
        suite.without_config("store.hot").check_property(PlacerProperty::RackSpread, &HotOnNvme)
    };

    let violation = check(PlacerSuite::new().label("host", HOSTS)).unwrap_err();
    assert!(violation.property == PlacerProperty::RackSpread && !violation.is_unchecked);
    check(PlacerSuite::new().label_within_rack("host", HOSTS)).unwrap();
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_placer_has_all_properties() {
    main().unwrap();
}
