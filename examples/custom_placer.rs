//! A custom placer: leaders are in the rack of the producers.
//!
//! `cargo run --example custom_placer`
//!
//! The example `custom_controller` runs a controller with a placer.
//!
//! The placer declares its preference as a rule. So a rebalance keeps the leaders at home, and the
//! conformance suite does not expect leaders in other racks.

use std::collections::BTreeMap;

use quorate_placement::conformance::{self, PlacerSuite};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    TopicDescription, UsableBroker,
};
use quorate_types::{NodeId, Rng};

/// Chooses leaders in one rack while it has an unfenced broker, and followers in all racks in turn.
/// Of several suitable brokers, the one with the lowest load is chosen.
struct HomeRackPlacer {
    home: &'static str,
}

/// How many partitions a broker leads and has replicas of, and its random rank among equally loaded
/// brokers.
#[derive(Clone, Copy, Default)]
struct Load {
    leaders: usize,
    replicas: usize,
    tie_breaker: usize,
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
        let mut loads: BTreeMap<NodeId, Load> =
            brokers.iter().map(|broker| (broker.id, Load::default())).collect();

        let mut placed = Vec::new();
        for _ in 0..spec.partitions {
            shuffle_tie_breakers(rng, &mut loads);
            let mut partition: Vec<NodeId> = Vec::new();
            while partition.len() < replicas {
                let free = brokers.iter().filter(|broker| !partition.contains(&broker.id));
                let next = free
                    .min_by_key(|broker| self.cost(broker, loads[&broker.id], &partition, brokers));
                let Some(next) = next else { break };

                if let Some(load) = loads.get_mut(&next.id) {
                    if partition.is_empty() {
                        load.leaders += 1;
                    }
                    load.replicas += 1;
                }
                partition.push(next.id);
            }
            placed.push(partition);
        }
        Ok(placed)
    }

    fn check_rules(
        &self,
        _topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::with_rack_spread();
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
    /// The cost of placing the next replica on a broker, with the most important criterion first.
    fn cost(
        &self,
        broker: &UsableBroker,
        load: Load,
        partition: &[NodeId],
        brokers: &[UsableBroker],
    ) -> impl Ord + use<> {
        let is_leader = partition.is_empty();
        let is_elsewhere = broker.rack.as_deref() != Some(self.home);
        let replicas_in_rack = brokers
            .iter()
            .filter(|other| other.rack == broker.rack && partition.contains(&other.id))
            .count();
        let load_count = if is_leader { load.leaders } else { load.replicas };

        (
            is_leader && broker.fenced,
            is_leader && is_elsewhere,
            replicas_in_rack,
            broker.fenced,
            load_count,
            load.tie_breaker,
        )
    }
}

/// Assigns new random ranks.
fn shuffle_tie_breakers(rng: &mut Rng, loads: &mut BTreeMap<NodeId, Load>) {
    let mut ranks: Vec<usize> = (0..loads.len()).collect();
    rng.shuffle(&mut ranks);
    for (load, rank) in loads.values_mut().zip(ranks) {
        load.tie_breaker = rank;
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let home_rack = HomeRackPlacer { home: "rack-1" };
    let brokers: Vec<UsableBroker> =
        (1..=6).map(|id| UsableBroker::new(id, Some(&format!("rack-{}", (id + 1) / 2)))).collect();
    print_placement("Kafka's stripes", &StripedPlacer, &brokers)?;
    print_placement("Leaders at home", &home_rack, &brokers)?;

    conformance::check(&home_rack)?;
    println!("The placer with leaders at home has all properties of the suite.");

    // It lacks this one, and the suite finds a small case that shows it.
    let suite = PlacerSuite::new().property("leaders are always at home", |placement| {
        let mut leaders = placement.partitions.iter().map(|replicas| replicas[0]);
        let away = leaders.find(|leader| leader.rack.as_deref() != Some("rack-1"))?;
        Some(format!("broker {} leads", away.id))
    });
    if let Err(violation) = suite.check(&home_rack) {
        println!("Without a broker at home, another one leads:\n{violation}");
    }
    Ok(())
}

/// Prints the replicas of a topic's partitions on each broker.
fn print_placement(
    name: &str,
    placer: &dyn ReplicaPlacer,
    brokers: &[UsableBroker],
) -> Result<(), PlacementError> {
    let spec = PlacementSpec { start_partition: 0, partitions: 12, replication_factor: 3 };
    let topic = TopicDescription::new("orders");
    let placed = placer.place(&mut Rng::new(42), &topic, spec, brokers)?;

    println!("{name}: 12 partitions, 3 replicas, the leader in brackets\n");
    println!("             partition");
    for broker in brokers {
        let mark = |partition: &Vec<NodeId>| match partition.iter().position(|id| *id == broker.id)
        {
            Some(0) => "[#]",
            Some(_) => " # ",
            None => " . ",
        };
        let row: String = placed.iter().map(mark).collect();
        let rack = broker.rack.as_deref().unwrap_or("-");
        println!("  {} {rack}  {row}", broker.id);
    }
    println!();
    Ok(())
}

#[test]
#[ignore = "slow without optimization"]
fn it_conforms_with_100_seeds() {
    PlacerSuite::new().seeds(100).check(&HomeRackPlacer { home: "rack-1" }).unwrap();
}
