//! The balance of a placer with rules, or of brokers with weights.
//!
//! Rules can force any distribution, so there is no expected share for a broker alone. Instead the
//! brokers that the rules treat alike form a pool, and each pool must divide what it got by weight.
//! Brokers are alike if they lead and follow in equally many of the best placements, and their
//! racks have equal weights of allowed brokers.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_types::NodeId;

use super::balance::divide_by_weight;
use super::call::{Checked, PlacerCall};
use super::property::{BrokerCounts, check_follower_spread};
use super::{PlacerProperty, PlacerSuite};
use crate::placer::UsableBroker;

/// In how many of the placements with the fewest violations a broker is the leader, and a follower.
type Roles = [usize; 2];

impl PlacerSuite {
    /// Checks the distribution of many partitions that were placed on the brokers of `call`.
    pub(super) fn check_pools(
        &self,
        property: PlacerProperty,
        call: &PlacerCall<'_>,
        placed: &[Vec<NodeId>],
        tolerance: f64,
    ) -> Checked {
        let roles = count_roles(call);
        let is_allowed = |broker: &&UsableBroker| !broker.fenced && roles.contains_key(&broker.id);
        let allowed: Vec<UsableBroker> = call.brokers.iter().filter(is_allowed).cloned().collect();
        let weight = |broker: &UsableBroker| u64::from((self.replica_weight)(broker));

        if property == PlacerProperty::AllRacksUsed {
            let held = BrokerCounts::from_ids(&allowed, placed.iter().flatten());
            let shares = self.shares(&allowed, held.total_count(), placed.len());
            return held.check_all_racks_used(&shares);
        }

        let mut pools: BTreeMap<_, Vec<UsableBroker>> = BTreeMap::new();
        for broker in &allowed {
            let in_rack = allowed.iter().filter(|other| other.rack == broker.rack);
            let rack_weight: u64 = in_rack.map(weight).sum();
            // A leader or a fenced broker makes its own failure domains differ from the others,
            // also if the rules do not. Only brokers in the same domains are still alike.
            let domains = matches!(
                property,
                PlacerProperty::FollowerSpread | PlacerProperty::FencedLeaderBalance
            )
            .then_some((&broker.rack, &broker.labels));
            // Heavy brokers may need a replica of every partition, which leaves light ones no
            // partition in common.
            let own_weight = (property == PlacerProperty::FollowerSpread).then(|| weight(broker));
            let key = (roles[&broker.id], rack_weight, domains, own_weight);
            pools.entry(key).or_default().push(broker.clone());
        }

        pools.values().try_for_each(|pool| match property {
            PlacerProperty::FollowerSpread => check_follower_spread(&allowed, pool, placed),
            _ => self.check_pool(property, pool, placed, tolerance),
        })
    }

    fn check_pool(
        &self,
        property: PlacerProperty,
        pool: &[UsableBroker],
        placed: &[Vec<NodeId>],
        tolerance: f64,
    ) -> Checked {
        let held = BrokerCounts::from_ids(pool, placed.iter().flatten());
        let led = BrokerCounts::from_ids(pool, placed.iter().filter_map(|ids| ids.first()));
        let check = |counts: &BrokerCounts<'_>, verb, shares: &[f64]| {
            // A pool may get few partitions. The tolerance stays at five standard deviations of a
            // random placement.
            let positive = shares.iter().copied().filter(|share| *share > 0.0);
            let smallest = positive.fold(f64::INFINITY, f64::min);
            counts.check_shares(property, verb, shares, tolerance.max(5.0 / smallest.sqrt()))
        };

        let replica_shares = self.shares(pool, held.total_count(), placed.len());
        let check_replicas = || check(&held, "has", &replica_shares);

        let check_leaders_by = |amounts: Vec<f64>| {
            let weight = |(amount, broker)| amount * f64::from((self.leader_weight)(broker));
            let weights: Vec<f64> = amounts.into_iter().zip(pool).map(weight).collect();
            check(&led, "leads", &divide_by_weight(led.total_count(), &weights, f64::INFINITY))
        };
        // The two differ if a heavy broker has a replica of every partition. Both are reasonable
        // then.
        let check_leaders = || {
            check_leaders_by(self.replica_weights(pool))
                .or_else(|_| check_leaders_by(held.counts().collect()))
        };

        match property {
            PlacerProperty::ReplicaBalance => check_replicas(),
            PlacerProperty::LeaderBalance => check_leaders(),
            // The expected replicas count, since a broker may also get the replicas of the fenced
            // one.
            PlacerProperty::FencedLeaderBalance => check_leaders_by(self.replica_weights(pool))
                .or_else(|_| check_leaders_by(replica_shares.clone())),
            _ => check_replicas().and_then(|()| check_leaders()),
        }
    }

    fn shares(&self, brokers: &[UsableBroker], replicas: f64, partitions: usize) -> Vec<f64> {
        divide_by_weight(replicas, &self.replica_weights(brokers), partitions as f64)
    }

    fn replica_weights(&self, brokers: &[UsableBroker]) -> Vec<f64> {
        brokers.iter().map(|broker| f64::from((self.replica_weight)(broker))).collect()
    }
}

/// The roles of the brokers that are in one of the best placements.
fn count_roles(call: &PlacerCall<'_>) -> BTreeMap<NodeId, Roles> {
    let mut roles: BTreeMap<NodeId, Roles> = BTreeMap::new();
    let mut fewest = u32::MAX;
    call.for_each_placement(|replicas| {
        let count = call.violation_count(replicas);
        if count < fewest {
            fewest = count;
            roles.clear();
        }
        if count == fewest {
            for (at, broker) in replicas.iter().enumerate() {
                roles.entry(broker.id).or_default()[usize::from(at > 0)] += 1;
            }
        }
        ControlFlow::Continue(())
    });
    roles
}
