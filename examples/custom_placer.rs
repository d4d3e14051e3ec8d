//! A custom placer: leaders are in the rack of the producers. That saves the producers' traffic
//! between racks, but concentrates the leaders' work on few brokers. A report shows both sides.
//!
//! `cargo run --example custom_placer`
//!
//! The example `custom_controller` runs a controller with a placer.
//!
//! The placer declares its preference as a rule. So a rebalance keeps the leaders in the producers'
//! rack, and the conformance suite does not expect leaders in other racks.
//!
//! This part of the report shows the price:
//!
//! ```text
//! All leaders            Kafka's stripes                    Leaders at home
//!   broker 1 in rack-1   █████             40 (fair: 40)    ████████████████ 120 (fair: 120)
//!   broker 3 in rack-2   █████             40 (fair: 40)                       0 (fair: 0)
//!
//! Of the 240 new partitions, at most so many                Kafka's stripes   Leaders at home
//!   go offline when a rack fails                            0                 0
//!   are left with one replica when a rack fails             0                 0
//!   get the same new leader when a broker fails             17                34
//! ```

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate_types::{NodeId, Rng};

/// Chooses leaders in one rack while it has an unfenced broker, and followers in all racks in turn.
/// Of several suitable brokers, the one with the lowest load is chosen.
struct HomeRackPlacer {
    home: &'static str,
}

/// A broker, with the leaders and replicas that it has got in this call.
struct Load<'a> {
    broker: &'a UsableBroker,
    leaders: usize,
    replicas: usize,
}

impl ReplicaPlacer for HomeRackPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        _topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let replicas = spec.validate(brokers)?;

        // Sorted by id, so the result does not depend on the order of `brokers`.
        let mut loads: Vec<Load<'_>> =
            brokers.iter().map(|broker| Load { broker, leaders: 0, replicas: 0 }).collect();
        loads.sort_by_key(|load| load.broker.id);

        let mut placed = Vec::new();
        for _ in 0..spec.partitions {
            // Break ties randomly, or the same brokers would always share their partitions.
            rng.shuffle(&mut loads);
            let mut chosen = self.place_partition(&mut loads, replicas);

            // The first follower takes over when the leader fails, so that role must vary too.
            rng.shuffle(&mut chosen[1..]);
            placed.push(chosen);
        }
        Ok(placed)
    }

    fn check_rules(
        &self,
        _topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        if let Some(leader) = replicas.first()
            && leader.rack.as_deref() != Some(self.home)
        {
            violations
                .add(format_args!("Broker {} leads, but is not in {}.", leader.id, self.home));
        }
        Some(violations)
    }
}

impl HomeRackPlacer {
    fn place_partition(&self, loads: &mut [Load<'_>], replicas: usize) -> Vec<NodeId> {
        let mut chosen: Vec<&UsableBroker> = Vec::new();
        while chosen.len() < replicas {
            let is_free = |id| chosen.iter().all(|broker| broker.id != id);
            let free = loads.iter_mut().filter(|load| is_free(load.broker.id));
            let Some(next) = free.min_by_key(|load| self.cost(load, &chosen)) else { break };

            if chosen.is_empty() {
                next.leaders += 1;
            }
            next.replicas += 1;
            chosen.push(next.broker);
        }
        chosen.iter().map(|broker| broker.id).collect()
    }

    /// The cost of placing the next replica on a broker, with the most important criterion first.
    /// This runs for every broker, so a loop over all brokers here would make the placer quadratic.
    fn cost(&self, load: &Load<'_>, chosen: &[&UsableBroker]) -> (usize, bool, bool, usize) {
        let broker = load.broker;
        if chosen.is_empty() {
            let is_elsewhere = broker.rack.as_deref() != Some(self.home);
            return (0, broker.fenced, is_elsewhere, load.leaders);
        }

        let replicas_in_rack = chosen.iter().filter(|other| other.rack == broker.rack).count();
        (replicas_in_rack, broker.fenced, false, load.replicas)
    }
}

/// The rule is only a preference, so the placer does not refuse while its rack is down.
fn suite() -> PlacerSuite {
    PlacerSuite::new().without(PlacerProperty::StrictRules)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let home_rack = HomeRackPlacer { home: "rack-1" };
    let racks = ["rack-1", "rack-1", "rack-2", "rack-2", "rack-3", "rack-3"];
    let brokers = (1..).zip(racks).map(|(id, rack)| UsableBroker::new(id, Some(rack)));

    // Each placer creates 20 topics with 12 partitions of 3 replicas.
    let placers: [(&str, &dyn ReplicaPlacer); 2] =
        [("Kafka's stripes", &StripedPlacer), ("Leaders at home", &home_rack)];
    let report = PlacerSuite::new().cluster(brokers).report(&placers, 20, 12, 3)?;
    println!("{report}");

    for placer in &report.placers {
        let away =
            placer.brokers.iter().filter(|broker| broker.rack.as_deref() != Some(home_rack.home));
        let remote: usize = away.map(|broker| broker.leaders).sum();
        let busiest = placer.brokers.iter().map(|broker| broker.leaders).max().unwrap_or(0);
        println!(
            "{}: producers in {} write to {remote} leaders in other racks, and the busiest broker leads {busiest} partitions.",
            placer.name, home_rack.home
        );
    }

    suite().check(&home_rack)?;
    println!("\nThe placer with leaders at home passes the conformance suite.");
    Ok(())
}

#[test]
fn it_conforms() {
    main().unwrap();
}

#[test]
#[ignore = "takes minutes, so only the checks before a release run it"]
fn it_conforms_with_100_seeds() {
    suite().seeds(100).check(&HomeRackPlacer { home: "rack-1" }).unwrap();
}
