//! Placers with faults that were reported for other systems. Each comment names the report on
//! GitHub. The placers transfer the idea of a fault to partitions and brokers, and share no code.

use std::collections::{BTreeMap, BTreeSet};

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, TopicDescription, UsableBroker,
};
use quorate_types::{NodeId, Rng};

use super::assert_both_routes_find;
use super::faulty::{
    FnPlacer, assert_finds, find_broker, place_modified, place_striped, racks, sorted_ids,
};
use super::sound::{Candidate, SsdOnly, mix, place_by_score, ssd_suite};

/// sysown/proxysql#1977: products of the load and the weight exceeded 32 bits.
#[test]
fn a_score_that_overflows_with_large_loads() {
    assert_finds(PlacerProperty::NoPanic, |rng, spec, brokers| {
        place_by_score(spec, brokers, |Candidate { broker, .. }| {
            let score = (broker.replica_count as u32).checked_mul(1_000 * broker.weight);
            (score.expect("overflow"), rng.next_u64())
        })
    });
}

/// cortexproject/cortex#5411: with more replicas than zones, each zone silently got only one.
#[test]
fn at_most_one_replica_in_each_rack() {
    assert_finds(PlacerProperty::Counts, |rng, spec, brokers| {
        place_modified(rng, spec, brokers, |_, replicas| {
            let mut used = BTreeSet::new();
            replicas.retain(|id| {
                find_broker(brokers, *id).rack.as_ref().is_none_or(|rack| used.insert(rack))
            });
        })
    });
}

/// banzaicloud/koperator#263: the operator assumed that the ids of brokers are consecutive.
#[test]
fn assuming_consecutive_ids() {
    assert_finds(PlacerProperty::KnownBrokers, |rng, spec, brokers| {
        let ids = sorted_ids(brokers);
        place_modified(rng, spec, brokers, |_, replicas| {
            for id in replicas {
                *id = NodeId(ids[0].0 + ids.binary_search(id).unwrap() as i32);
            }
        })
    });
}

/// clohfink/RendezvousHash#1: of two nodes with the same hash, the first in the list won.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_resolving_hash_collisions_by_the_order_of_the_input() {
    assert_finds(PlacerProperty::Deterministic, |rng, spec, brokers| {
        let positions = BTreeMap::from_iter(brokers.iter().map(|broker| broker.id).zip(0..));
        place_by_score(spec, brokers, |Candidate { broker, .. }| {
            (rng.below(1_024), positions[&broker.id])
        })
    });
}

/// TencentBlueKing/blueking-dbm#14096: planning failed while only some brokers had a rack.
#[test]
fn refusing_clusters_in_which_only_some_brokers_have_a_rack() {
    assert_finds(PlacerProperty::JustifiedRefusal, |rng, spec, brokers| {
        let racks = racks(brokers);
        if racks.len() > 1 && racks.contains_key(&None) {
            return Err(PlacementError::refused("Some brokers have no rack."));
        }
        place_striped(rng, spec, brokers)
    });
}

/// yugabyte/yugabyte-db#5426: five replicas in three zones could end up as 3, 1 and 1.
#[test]
fn spreading_only_the_first_replica_of_each_rack() {
    assert_finds(PlacerProperty::RackSpread, |rng, spec, brokers| {
        let ids = sorted_ids(brokers);
        let rack_count = racks(brokers).len();
        let mut placed = place_striped(rng, spec, brokers)?;
        for replicas in &mut placed {
            for at in rack_count.max(4)..replicas.len() {
                let drawn = ids[rng.index(ids.len())];
                if !replicas.contains(&drawn) {
                    replicas[at] = drawn;
                }
            }
        }
        Ok(placed)
    });
}

/// troubling/hummingbird#644: replicas were poorly dispersed over few zones of unequal size.
#[test]
fn preferring_balance_to_spread_in_uneven_racks() {
    assert_finds(PlacerProperty::RackSpread, |rng, spec, brokers| {
        let sizes = Vec::from_iter(racks(brokers).values().map(Vec::len));
        let mut brokers = brokers.to_vec();
        if sizes.len() <= spec.validate(&brokers)? && sizes.iter().any(|size| *size != sizes[0]) {
            brokers.iter_mut().for_each(|broker| broker.rack = None);
        }
        place_striped(rng, spec, &brokers)
    });
}

/// everpeace/kafka-reassign-optimizer#2: sorting the replicas changed the preferred leader.
#[test]
fn sorting_the_replicas_by_id() {
    assert_finds(PlacerProperty::LeaderBalance, |rng, spec, brokers| {
        place_modified(rng, spec, brokers, |_, replicas| {
            replicas.sort_by_key(|id| (find_broker(brokers, *id).fenced, *id));
        })
    });
}

/// antirez/disque#36: the first version of a Fisher-Yates shuffle drew from the wrong range.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_shuffle_that_is_off_by_one() {
    assert_finds(PlacerProperty::LeaderBalance, |rng, spec, brokers| {
        let mut placed = place_striped(rng, spec, brokers)?;
        for replicas in &mut placed {
            replicas.sort();
            for at in (1..replicas.len()).rev() {
                replicas.swap(at, rng.index(at));
            }
            replicas.sort_by_key(|id| find_broker(brokers, *id).fenced);
        }
        Ok(placed)
    });
}

/// golang/groupcache#29: three points for each node divided a hash ring unevenly.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_hash_ring_with_three_points_for_each_broker() {
    assert_finds(PlacerProperty::LeaderBalance, |rng, spec, brokers| {
        let topic = rng.next_u64();
        place_by_score(spec, brokers, |Candidate { broker, partition, .. }| {
            let key = mix(topic, partition as u64);
            (0..3).map(|point| mix(point << 32, broker.id.0 as u64).wrapping_sub(key)).min()
        })
    });
}

/// redis/redis#4941: the shares were rounded down, and the first node kept the whole remainder.
#[test]
fn giving_the_remainder_to_the_first_brokers() {
    assert_finds(PlacerProperty::TopicBalance, |rng, spec, brokers| {
        let mut placed = place_striped(rng, spec, brokers)?;
        let remainder = PlacementSpec { partitions: (placed.len() % brokers.len()) as i32, ..spec };
        placed.splice(..remainder.partitions as usize, place_by_score(remainder, brokers, |_| 0)?);
        Ok(placed)
    });
}

/// vespa-engine/vespa#13612: with only two nodes, a tie always went to the first.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_no_randomness_with_two_brokers() {
    assert_finds(PlacerProperty::TopicBalance, |rng, spec, brokers| match brokers.len() {
        2 => place_striped(&mut Rng::new(0), spec, brokers),
        _ => place_striped(rng, spec, brokers),
    });
}

/// openresty/lua-resty-balancer#47: a weighted round robin always began with the heaviest node.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_always_starting_with_the_heaviest_brokers() {
    let placer = FnPlacer(|rng, spec, brokers| {
        let mut placed = LabelPlacer.place(rng, &TopicDescription::default(), spec, brokers)?;
        if let Some(first) = placed.first_mut() {
            let spec = PlacementSpec { partitions: 1, ..spec };
            let lightness = |broker: &UsableBroker| u32::MAX - broker.weight;
            *first = place_by_score(spec, brokers, |Candidate { broker, .. }| {
                (lightness(broker), rng.next_u64())
            })?
            .remove(0);
        }
        Ok(placed)
    });

    let expected = PlacerProperty::TopicBalance;
    assert_both_routes_find(&PlacerSuite::new().weights(&[100, 200]), &placer, expected);
    assert_both_routes_find(&ssd_suite().weights(&[100, 200]), &SsdOnly(&placer), expected);
}

/// redpanda-data/redpanda#4974: ties went to the lowest id, so six nodes had two replica sets.
#[test]
fn least_loaded_with_ties_by_id() {
    assert_finds(PlacerProperty::FollowerSpread, |_, spec, brokers| {
        place_by_score(spec, brokers, |Candidate { broker, is_leader, .. }| {
            if is_leader { broker.leader_count } else { broker.replica_count }
        })
    });
}

/// palantir/dialogue#510: a round robin overloaded the nodes that came after an excluded one.
#[test]
fn replacing_a_fenced_follower_by_the_next_broker() {
    assert_finds(PlacerProperty::FencedLeaderBalance, |rng, spec, brokers| {
        let racks = racks(brokers);
        let mut placed = place_striped(rng, spec, brokers)?;
        for replicas in &mut placed {
            for at in 1..replicas.len() {
                let rack = &racks[&find_broker(brokers, replicas[at]).rack.as_deref()];
                let (before, from_drawn) = rack.split_at(rng.index(rack.len()));
                let next = from_drawn.iter().chain(before).find(|broker| !broker.fenced);
                if let Some(next) = next.filter(|next| !replicas.contains(&next.id)) {
                    replicas[at] = next.id;
                }
            }
        }
        Ok(placed)
    });
}
