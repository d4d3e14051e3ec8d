//! Placers with faults that need the clusters of production: uneven racks or loads, empty brokers,
//! or large ids, loads and sizes.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{PlacementSpec, UsableBroker};
use quorate_types::{NodeId, Rng};

use super::assert_both_routes_find;
use super::faulty::{
    FnPlacer, PlacementResult, assert_finds, find_broker, place_modified, place_striped, racks,
    sorted_ids,
};
use super::sound::{Candidate, mix, place_by_score};

/// Uses other brokers than the `preferred` ones only where racks or fencing require them.
fn place_preferring(
    rng: &mut Rng,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
    preferred: impl IntoIterator<Item = NodeId>,
) -> PlacementResult {
    let preferred = BTreeSet::from_iter(preferred);
    if preferred.is_empty() || preferred.len() == brokers.len() {
        return place_striped(rng, spec, brokers);
    }
    place_by_score(spec, brokers, |Candidate { broker, .. }| {
        (!preferred.contains(&broker.id), rng.next_u64())
    })
}

/// Lets the brokers lead in turn. The followers are the next brokers that the racks permit.
fn place_on_next_brokers(
    rng: &mut Rng,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> PlacementResult {
    let ids = sorted_ids(brokers);
    let start = rng.index(ids.len());
    place_by_score(spec, brokers, |Candidate { broker, partition, .. }| {
        broker.id < ids[(start + partition as usize) % ids.len()]
    })
}

#[test]
fn dividing_by_the_load_of_an_empty_broker() {
    assert_finds(PlacerProperty::NoPanic, |rng, spec, brokers| {
        let highest = brokers.iter().map(|broker| broker.replica_count).max().unwrap_or(0);
        if highest < 1_000 {
            return place_striped(rng, spec, brokers);
        }
        place_by_score(spec, brokers, |Candidate { broker, .. }| {
            rng.next_u64() / (1 + highest / broker.replica_count) as u64
        })
    });
}

#[test]
fn storing_ids_in_16_bits() {
    assert_finds(PlacerProperty::KnownBrokers, |rng, spec, brokers| {
        place_modified(rng, spec, brokers, |_, replicas| {
            replicas.iter_mut().for_each(|id| id.0 &= 0xffff)
        })
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_ignoring_racks_to_save_time_on_huge_topics() {
    assert_finds(PlacerProperty::RackSpread, |rng, spec, brokers| {
        let mut brokers = brokers.to_vec();
        if spec.partitions > 4_096 {
            brokers.iter_mut().for_each(|broker| broker.rack = None);
        }
        place_striped(rng, spec, &brokers)
    });
}

/// Counts several times, so that a quadratic placer exceeds the suite's floor of 50 ms also on a
/// fast machine.
fn count_slowly(items: impl Iterator + Clone) -> usize {
    for _ in 0..3 {
        black_box(black_box(items.clone()).count());
    }
    items.count()
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_scanning_all_brokers_for_the_rack_of_each_candidate() {
    assert_finds(PlacerProperty::LinearCost, |rng, spec, brokers| {
        let factor = spec.validate(brokers)?;
        let place_partition = |_| {
            let salt = rng.next_u64();
            let mut replicas = Vec::new();
            while replicas.len() < factor {
                let free = brokers.iter().filter(|broker| !replicas.contains(&broker.id));
                let next = free.min_by_key(|broker| {
                    let in_rack = brokers
                        .iter()
                        .filter(|other| other.rack == broker.rack && replicas.contains(&other.id));
                    (count_slowly(in_rack), broker.fenced, mix(salt, broker.id.0 as u64))
                });
                replicas.push(next.unwrap().id);
            }
            replicas
        };
        Ok((0..spec.partitions).map(place_partition).collect())
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_recounting_the_leaders_for_each_partition() {
    assert_finds(PlacerProperty::LinearCost, |rng, spec, brokers| {
        let mut placed: Vec<Vec<NodeId>> = Vec::new();
        for mut replicas in place_striped(rng, spec, brokers)? {
            replicas.sort_by_cached_key(|id| {
                let led = count_slowly(placed.iter().filter(|earlier| earlier[0] == *id));
                (find_broker(brokers, *id).fenced, led)
            });
            placed.push(replicas);
        }
        Ok(placed)
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_using_only_64_racks() {
    assert_finds(PlacerProperty::AllRacksUsed, |rng, spec, brokers| {
        let used = racks(brokers).into_values().take(64).flatten();
        place_preferring(rng, spec, brokers, used.map(|broker| broker.id))
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_using_only_256_brokers() {
    assert_finds(PlacerProperty::ReplicaBalance, |rng, spec, brokers| {
        place_preferring(rng, spec, brokers, sorted_ids(brokers).into_iter().take(256))
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_letting_the_next_broker_of_another_rack_follow() {
    assert_finds(PlacerProperty::ReplicaBalance, place_on_next_brokers);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_cutting_all_racks_to_the_size_of_the_smallest() {
    assert_finds(PlacerProperty::ReplicaBalance, |rng, spec, brokers| {
        let racks = racks(brokers);
        let smallest = racks.values().map(Vec::len).min().unwrap_or(0);
        let used = racks.values().flat_map(|rack| &rack[..smallest]);
        place_preferring(rng, spec, brokers, used.map(|broker| broker.id))
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_keying_brokers_by_a_float_of_their_id() {
    assert_finds(PlacerProperty::ReplicaBalance, |rng, spec, brokers| {
        let keyed = sorted_ids(brokers).into_iter().map(|id| ((id.0 as f32).to_bits(), id));
        place_preferring(rng, spec, brokers, BTreeMap::from_iter(keyed).into_values())
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_falling_back_to_the_first_broker_if_all_loads_exceed_16_bits() {
    assert_finds(PlacerProperty::ReplicaBalance, |rng, spec, brokers| {
        let is_full = |broker: &&UsableBroker| broker.replica_count > usize::from(u16::MAX);
        let full_racks = racks(brokers).into_values().filter(|rack| rack.iter().all(is_full));
        place_preferring(rng, spec, brokers, full_racks.map(|rack| rack[0].id))
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_filling_only_the_first_new_broker_of_each_rack() {
    assert_finds(PlacerProperty::ReplicaBalance, |rng, spec, brokers| {
        let mut racks = racks(brokers);
        racks.retain(|_, rack| rack.iter().any(|broker| broker.replica_count > 1_000));
        let new =
            racks.values().filter_map(|rack| rack.iter().find(|broker| broker.replica_count == 0));
        place_preferring(rng, spec, brokers, new.map(|broker| broker.id))
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_skipping_one_of_the_most_loaded_brokers_for_a_whole_topic() {
    assert_finds(PlacerProperty::ReplicaBalance, |rng, spec, brokers| {
        let mut used = Vec::from_iter(brokers);
        used.sort_by_key(|broker| (broker.replica_count, broker.id));
        let lowest = used.first().map_or(0, |broker| broker.replica_count);
        used.pop_if(|broker| broker.replica_count > lowest);
        place_preferring(rng, spec, brokers, used.iter().map(|broker| broker.id))
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_starting_small_topics_on_the_first_32_brokers() {
    assert_finds(PlacerProperty::TopicBalance, |rng, spec, brokers| {
        let reachable = 31 + spec.partitions.max(1) as usize;
        place_preferring(rng, spec, brokers, sorted_ids(brokers).into_iter().take(reachable))
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_fixed_followers_in_clusters_without_racks() {
    assert_finds(PlacerProperty::FollowerSpread, |rng, spec, brokers| {
        if brokers.iter().all(|broker| broker.rack.is_none()) {
            return place_on_next_brokers(rng, spec, brokers);
        }
        place_striped(rng, spec, brokers)
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_fixed_followers_in_clusters_with_many_racks() {
    assert_finds(PlacerProperty::FollowerSpread, |rng, spec, brokers| {
        if racks(brokers).len() > 32 {
            return place_on_next_brokers(rng, spec, brokers);
        }
        place_striped(rng, spec, brokers)
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_not_updating_the_loads_within_a_call() {
    assert_finds(PlacerProperty::ReplicaBalance, |rng, spec, brokers| {
        let loads =
            BTreeMap::from_iter(brokers.iter().map(|broker| (broker.id, broker.replica_count)));
        place_by_score(spec, brokers, |Candidate { broker, .. }| {
            (loads[&broker.id], rng.next_u64())
        })
    });
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_giving_up_on_racks_after_50_draws() {
    let placer = FnPlacer(|rng, spec, brokers| {
        // Only three racks with three replicas have the fault, so few random cases can show it.
        let all = racks(brokers).into_values().collect::<Vec<_>>();
        if all.len() != 3
            || spec.replication_factor != 3
            || brokers.iter().any(|broker| broker.fenced)
        {
            return place_striped(rng, spec, brokers);
        }

        let place_partition = |_| {
            let mut free = all.concat();
            let mut chosen: Vec<&UsableBroker> = Vec::new();
            while chosen.len() < 3 {
                let mut draws = (0..50).map(|_| rng.index(free.len()));
                let found =
                    draws.find(|at| chosen.iter().all(|other| other.rack != free[*at].rack));
                chosen.push(free.swap_remove(found.unwrap_or_else(|| rng.index(free.len()))));
            }
            chosen.iter().map(|broker| broker.id).collect()
        };
        Ok((0..spec.partitions).map(place_partition).collect())
    });

    assert_finds(PlacerProperty::RackSpread, placer.0);
    PlacerSuite::new().check_property(PlacerProperty::RackSpread, &placer).unwrap_err();
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_sorting_the_followers_by_id() {
    assert_finds(PlacerProperty::FollowerSpread, |rng, spec, brokers| {
        place_modified(rng, spec, brokers, |_, replicas| replicas[1..].sort())
    });
}

#[test]
fn multiplying_a_straw_by_the_weight() {
    let placer = FnPlacer(|rng, spec, brokers| {
        place_by_score(spec, brokers, |Candidate { broker, .. }| {
            !(rng.below(1 << 32) * u64::from(broker.weight))
        })
    });
    let suite = PlacerSuite::new().weights(&[100, 200]).without(PlacerProperty::LeaderBalance);
    assert_both_routes_find(&suite, &placer, PlacerProperty::ReplicaBalance);
}
