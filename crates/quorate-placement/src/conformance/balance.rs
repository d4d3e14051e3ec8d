//! The properties that only many partitions show: each broker gets its share of them.
//!
//! Whether a broker in a small rack, or an empty broker, deserves more than another is a matter of
//! policy, and rules can force any distribution. So the suite expects no share of a broker alone.
//! It puts the brokers that are *alike* into a pool, and each pool must divide fairly what it got:
//!
//! - The rules must treat the brokers alike: they lead and follow in equally many of the placements
//!   with the fewest violations.
//! - In an [even](super::scenarios::Scenario::is_even) cluster, their racks must have the same
//!   total weight of allowed brokers. The pool then divides by weight.
//! - In any other cluster, they must have the same labels, weight and load, and so must the brokers
//!   in their racks.
//!
//! Placers may be random, so a difference counts only if it is both large and improbable.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_types::Violation;

use super::call::{Checked, PlacerCall};
use super::{PlacerProperty, PlacerSuite};
use crate::placer::UsableBroker;

/// A broker may differ from its share by this fraction.
const TOLERANCE: f64 = 0.25;

/// A fair random placer exceeds this [`surprise`] about once in a billion comparisons.
const MAX_SURPRISE: f64 = 18.0;

/// Of the partitions of each leader, a broker may follow so many times more or less than its share.
const FOLLOWER_TOLERANCE: f64 = 4.0;

/// The replicas of many partitions. A broker is an index into `brokers`.
pub(super) struct Distribution<'a> {
    suite: &'a PlacerSuite,
    brokers: &'a [UsableBroker],
    is_even: bool,
    partition_count: usize,
    pub placed: RoleCounts,
    /// The roles in all placements that the rules allow; `None` without rules.
    pub allowed: Option<RoleCounts>,
}

/// How often each broker leads and follows.
pub(super) struct RoleCounts {
    pub leaders: Vec<usize>,
    pub replicas: Vec<usize>,
    /// By leader, and then by follower.
    followers: Vec<Vec<usize>>,
}

impl RoleCounts {
    fn new(brokers: usize) -> RoleCounts {
        let zeros = vec![0; brokers];
        RoleCounts {
            leaders: zeros.clone(),
            replicas: zeros.clone(),
            followers: vec![zeros; brokers],
        }
    }

    fn add(&mut self, replicas: &[usize]) {
        let leader = replicas[0];
        self.leaders[leader] += 1;
        self.replicas[leader] += 1;
        for &follower in &replicas[1..] {
            self.replicas[follower] += 1;
            self.followers[leader][follower] += 1;
        }
    }

    /// Counts the placements with the fewest violations. The brokers are sorted by id.
    fn of_allowed_placements(mut call: PlacerCall<'_>) -> Option<RoleCounts> {
        call.placer.check_rules(call.topic, &[])?;

        // A large cluster has too many placements, so its rules are tried with fewer replicas.
        let max_replicas = match call.brokers.len() {
            ..=12 => 4,
            13..=24 => 3,
            _ => 2,
        };
        call.spec.replication_factor = call.spec.replication_factor.min(max_replicas);

        let mut counts = RoleCounts::new(call.brokers.len());
        let mut fewest = u32::MAX;
        call.for_each_placement(|replicas| {
            let violations = call.violation_count(replicas);
            if violations < fewest {
                fewest = violations;
                counts = RoleCounts::new(call.brokers.len());
            }
            if violations == fewest {
                let index = |replica: &&UsableBroker| {
                    call.brokers.partition_point(|broker| broker.id < replica.id)
                };
                counts.add(&Vec::from_iter(replicas.iter().map(index)));
            }
            ControlFlow::Continue(())
        });
        Some(counts)
    }
}

impl<'a> Distribution<'a> {
    /// `call` has the brokers as they were before the `partitions` were placed.
    pub fn new(
        suite: &'a PlacerSuite,
        call: PlacerCall<'a>,
        partitions: &[Vec<usize>],
        is_even: bool,
    ) -> Distribution<'a> {
        let mut placed = RoleCounts::new(call.brokers.len());
        partitions.iter().for_each(|replicas| placed.add(replicas));

        let allowed = RoleCounts::of_allowed_placements(call);
        let partition_count = partitions.len();
        Distribution { suite, brokers: call.brokers, is_even, partition_count, placed, allowed }
    }

    pub fn check(&self, properties: &[PlacerProperty]) -> Checked {
        let pools = self.pools();
        for &property in properties {
            let problem = match property {
                PlacerProperty::AllRacksUsed => self.find_unused_rack(),
                _ => pools.iter().find_map(|pool| self.find_imbalance(property, pool)),
            };
            if let Some(details) = problem {
                return Err(Violation::new(property, details));
            }
        }
        Ok(())
    }

    fn find_imbalance(&self, property: PlacerProperty, pool: &[usize]) -> Option<String> {
        let weights = self.weights(pool);
        let held = Vec::from_iter(pool.iter().map(|at| self.placed.replicas[*at] as f64));
        let shares = divide_by_weight(held.iter().sum(), &weights, self.partition_count as f64);
        let of_replicas = || self.find_outlier(pool, "has", &self.placed.replicas, &shares, 1.0);

        // Leaders may follow the weights or the replicas. The two differ if a heavy broker has a
        // replica of every partition, and both are reasonable then.
        let of_leaders = |replicas: &[f64], run_length| {
            self.find_leader_outlier(pool, &weights, run_length)?;
            self.find_leader_outlier(pool, replicas, run_length)
        };

        match property {
            PlacerProperty::ReplicaBalance => of_replicas(),
            PlacerProperty::LeaderBalance => of_leaders(&held, self.run_length()),
            // The expected replicas count, since a broker may also get those of the fenced broker.
            PlacerProperty::FencedLeaderBalance => {
                of_leaders(&shares, self.run_length()).or_else(|| {
                    // With so few unfenced brokers, random draws cannot follow unequal weights.
                    let has_equal_weights = weights.iter().all(|weight| *weight == weights[0]);
                    of_replicas().filter(|_| has_equal_weights)
                })
            }
            PlacerProperty::FollowerSpread => self.find_uneven_followers(pool),
            _ => of_replicas().or_else(|| of_leaders(&held, 1.0)),
        }
    }

    /// The usable brokers, in groups of brokers that are alike.
    fn pools(&self) -> Vec<Vec<usize>> {
        let traits = |at: usize| {
            let broker = &self.brokers[at];
            let weights = (broker.weight, self.weight(at), (self.suite.leader_weight)(broker));
            (self.roles(at), &broker.labels, weights, broker.replica_count, broker.fenced)
        };

        let mut pools = Vec::new();
        let racks = self.racks();
        if self.is_even {
            let usable_weight = |rack: &Vec<usize>| {
                self.usable(rack).map(|at| u64::from(self.weight(at))).sum::<u64>()
            };
            for equal_racks in group_by(racks, usable_weight) {
                pools.extend(group_by(self.usable(&equal_racks.concat()), |at| self.roles(*at)));
            }
        } else {
            let members = |rack: &Vec<usize>| {
                let mut members = Vec::from_iter(rack.iter().map(|at| traits(*at)));
                members.sort();
                members
            };
            for equal_racks in group_by(racks, members) {
                pools.extend(group_by(self.usable(&equal_racks.concat()), |at| traits(*at)));
            }
        }
        pools
    }

    fn find_unused_rack(&self) -> Option<String> {
        // Without followers, the checks of the shares name the fault better.
        if !self.is_even || self.placed.replicas == self.placed.leaders {
            return None;
        }

        let rack = self.racks().into_iter().find(|rack| {
            let has_share = self.usable(rack).any(|at| self.weight(at) > 0);
            has_share && rack.iter().all(|at| self.placed.replicas[*at] == 0)
        })?;

        let name = self.brokers[rack[0]].rack.as_deref().unwrap_or("(none)");
        Some(format!("rack {name} has no replica of {} partitions", self.partition_count))
    }

    /// The shares of the leaders are in proportion to `amounts`.
    fn find_leader_outlier(
        &self,
        pool: &[usize],
        amounts: &[f64],
        run_length: f64,
    ) -> Option<String> {
        let weight = |at: usize| f64::from((self.suite.leader_weight)(&self.brokers[at]));
        let weights =
            Vec::from_iter(pool.iter().zip(amounts).map(|(at, amount)| amount * weight(*at)));

        // The pool cannot be blamed for its total, even if none of its brokers should lead.
        if weights.iter().all(|weight| *weight == 0.0) {
            return None;
        }
        let total: usize = pool.iter().map(|at| self.placed.leaders[*at]).sum();
        let shares = divide_by_weight(total as f64, &weights, f64::INFINITY);
        self.find_outlier(pool, "leads", &self.placed.leaders, &shares, run_length)
    }

    /// Describes the broker that is furthest from its share, among those that are too far.
    fn find_outlier(
        &self,
        pool: &[usize],
        verb: &str,
        counts: &[usize],
        shares: &[f64],
        run_length: f64,
    ) -> Option<String> {
        let total = self.partition_count;
        let distance = |(at, share): (&usize, &f64)| (counts[*at] as f64 - share).abs();
        let outliers = pool.iter().zip(shares).filter(|&(at, share)| {
            distance((at, share)) > TOLERANCE * share
                && surprise(counts[*at] as f64, *share, total as f64) > MAX_SURPRISE * run_length
        });

        let (&at, share) =
            outliers.max_by(|one, other| distance(*one).total_cmp(&distance(*other)))?;
        Some(format!(
            "broker {} {verb} {} of {total} partitions; its share among {} brokers that are alike is {share:.0}",
            self.brokers[at].id,
            counts[at],
            pool.len()
        ))
    }

    fn find_uneven_followers(&self, pool: &[usize]) -> Option<String> {
        // A placer avoids the leader's failure domains, which any label may name. Heavy brokers may
        // need a replica of every partition, which leaves light ones no partition in common.
        let traits = |at: &usize| (&self.brokers[*at].labels, self.weight(*at));
        let max_surprise = MAX_SURPRISE * self.run_length();

        group_by(pool.iter().copied(), traits).iter().find_map(|alike| {
            (0..self.brokers.len())
                .find_map(|leader| self.find_follower_outlier(leader, alike, max_surprise))
        })
    }

    fn find_follower_outlier(
        &self,
        leader: usize,
        pool: &[usize],
        max_surprise: f64,
    ) -> Option<String> {
        let followers = &self.placed.followers[leader];
        if followers.iter().all(|count| *count == 0) {
            return None;
        }

        let relation = |at: &usize| {
            let broker = &self.brokers[*at];
            let allowed = self.allowed.as_ref().map(|allowed| allowed.followers[leader][*at]);
            (allowed, broker.rack == self.brokers[leader].rack)
        };

        let led = self.placed.leaders[leader];
        for candidates in group_by(pool.iter().copied().filter(|at| *at != leader), relation) {
            let total: usize = candidates.iter().map(|at| followers[*at]).sum();
            let share = total as f64 / candidates.len() as f64;

            // In a large cluster the shares are so small that only an excess is improbable.
            let tolerated = share / FOLLOWER_TOLERANCE..=share * FOLLOWER_TOLERANCE;
            let outlier = candidates.into_iter().find(|at| {
                let count = followers[*at] as f64;
                !tolerated.contains(&count) && surprise(count, share, led as f64) > max_surprise
            });
            if let Some(at) = outlier {
                let count = followers[at];
                return Some(format!(
                    "broker {} follows {count} of the {led} partitions that broker {} leads; its share is {share:.0}",
                    self.brokers[at].id, self.brokers[leader].id
                ));
            }
        }
        None
    }

    /// How often Kafka's stripes can choose the same leader between two shuffles. The leaders of
    /// such a placer vary more than independent random choices do.
    fn run_length(&self) -> f64 {
        let racks = self.racks();
        let largest = racks.iter().map(Vec::len).max().unwrap_or(1);
        racks.len().min(largest) as f64
    }

    pub fn racks(&self) -> Vec<Vec<usize>> {
        group_by(0..self.brokers.len(), |at| &self.brokers[*at].rack)
    }

    /// The unfenced brokers that the rules allow.
    fn usable(&self, brokers: &[usize]) -> impl Iterator<Item = usize> {
        brokers
            .iter()
            .copied()
            .filter(|at| !self.brokers[*at].fenced && self.roles(*at) != Some((0, 0)))
    }

    fn roles(&self, at: usize) -> Option<(usize, usize)> {
        self.allowed.as_ref().map(|allowed| (allowed.leaders[at], allowed.replicas[at]))
    }

    fn weight(&self, at: usize) -> u32 {
        (self.suite.replica_weight)(&self.brokers[at])
    }

    /// Brokers with weight 0 share equally what the other brokers cannot take.
    pub fn weights(&self, brokers: &[usize]) -> Vec<f64> {
        brokers.iter().map(|at| f64::from(self.weight(*at)).max(1e-9)).collect()
    }
}

fn group_by<T, K: Ord>(items: impl IntoIterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<Vec<T>> {
    let mut groups: BTreeMap<K, Vec<T>> = BTreeMap::new();
    for item in items {
        groups.entry(key(&item)).or_default().push(item);
    }
    groups.into_values().collect()
}

/// If `trials` independent choices select a broker `share` times on average, the probability of a
/// result as extreme as `count` is at most `exp(-surprise)` (the Chernoff bound).
fn surprise(count: f64, share: f64, trials: f64) -> f64 {
    let term = |seen: f64, expected: f64| {
        if seen > 0.0 { seen * (seen / expected.max(0.5)).ln() } else { 0.0 }
    };
    term(count, share) + term(trials - count, trials - share)
}

/// Divides `total` in proportion to `weights`. The excess of a share above `share_max` goes to the
/// others.
pub(super) fn divide_by_weight(total: f64, weights: &[f64], share_max: f64) -> Vec<f64> {
    let mut shares = vec![0.0; weights.len()];
    let mut rest = total;
    let mut open: Vec<usize> = (0..weights.len()).collect();
    loop {
        let sum = open.iter().map(|at| weights[*at]).sum::<f64>().max(f64::MIN_POSITIVE);
        let share = |at: &usize| rest * weights[*at] / sum;
        let (full, fitting): (Vec<usize>, Vec<usize>) =
            open.iter().copied().partition(|at| share(at) > share_max);
        if full.is_empty() {
            fitting.iter().for_each(|at| shares[*at] = share(at));
            return shares;
        }
        rest -= share_max * full.len() as f64;
        full.into_iter().for_each(|at| shares[at] = share_max);
        open = fitting;
    }
}
