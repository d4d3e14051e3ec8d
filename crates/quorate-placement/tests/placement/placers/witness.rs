//! The suite demands no replica that the placer's own rules forbid, also if the rules give the
//! replicas different roles.

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate_types::{NodeId, Rng};

/// Places two data replicas in one rack, and exactly one witness.
struct WitnessPlacer {
    /// Whether it prefers a witness outside the rack of the data.
    spreads_witness: bool,
}

fn is_witness(broker: &UsableBroker) -> bool {
    broker.label("role") == Some("witness")
}

impl ReplicaPlacer for WitnessPlacer {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        spec.validate(brokers)?;
        let refused = || PlacementError::refused("it takes two data replicas and a witness");
        if spec.replication_factor != 3 {
            return Err(refused());
        }

        let mut sorted: Vec<&UsableBroker> = brokers.iter().collect();
        sorted.sort_by_key(|broker| (broker.fenced, broker.id));
        let (witnesses, data): (Vec<_>, Vec<_>) =
            sorted.into_iter().partition(|broker| is_witness(broker));

        let pair = data.iter().filter(|leader| !leader.fenced).find_map(|leader| {
            let is_neighbour =
                |other: &&&UsableBroker| other.id != leader.id && other.rack == leader.rack;
            Some((leader, data.iter().find(is_neighbour)?))
        });
        let (leader, follower) = pair.ok_or_else(refused)?;
        let witness = witnesses
            .iter()
            .min_by_key(|witness| self.spreads_witness && witness.rack == leader.rack);

        let replicas = vec![leader.id, follower.id, witness.ok_or_else(refused)?.id];
        Ok(vec![replicas; spec.partitions as usize])
    }

    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let data: Vec<_> = replicas.iter().filter(|broker| !is_witness(broker)).collect();
        let mut violations = RuleViolations::default();
        if replicas.len() != data.len() + 1 {
            violations.add("A partition has exactly one witness.");
        }
        if data.len() != 2 || data[0].rack != data[1].rack {
            violations.add("A partition has two data replicas in one rack.");
        }
        Some(violations)
    }
}

fn suite() -> PlacerSuite {
    PlacerSuite::new().label("role", &["data", "witness"])
}

#[test]
fn a_free_witness_is_no_reason_to_move_a_data_replica() {
    let placer = WitnessPlacer { spreads_witness: true };
    suite().check_property(PlacerProperty::RackSpread, &placer).unwrap();
}

#[test]
fn a_witness_that_could_be_in_another_rack_is_reported() {
    let placer = WitnessPlacer { spreads_witness: false };
    let violation = suite().check_property(PlacerProperty::RackSpread, &placer).unwrap_err();
    assert_eq!((violation.property, violation.is_unchecked), (PlacerProperty::RackSpread, false));
}
