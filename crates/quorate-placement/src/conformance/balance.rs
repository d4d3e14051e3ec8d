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
//! Real loads are never equal, so brokers of one rack that differ only in their loads are also
//! compared in pairs. A placer may ignore that difference or even it out, but not reverse it.
//!
//! Placers may be random, so a difference counts only if it is both large and improbable.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};

use quorate_types::Violation;

use super::call::{Checked, PlacerCall};
use super::{PlacerProperty, PlacerSuite};
use crate::placer::UsableBroker;

/// A broker may differ from its share by this fraction.
const TOLERANCE: f64 = 0.25;

/// A sound placer may be off by this fraction on average, as a hash ring with 256 tokens for each
/// broker is. Chance adds to that bias, so only the rest of a difference has to be improbable.
const MAX_BIAS: f64 = 0.1;

/// A fair random placer exceeds this [`surprise`] about once in a billion comparisons.
const MAX_SURPRISE: f64 = 18.0;

/// Of the partitions of each leader, a broker may follow this multiple of its share. The lower
/// bound is generous, because two brokers on a sound hash ring can have few adjacent tokens.
const FOLLOWER_TOLERANCE: RangeInclusive<f64> = 0.1..=4.0;

/// The replicas of many partitions. A broker is an index into `brokers`.
pub(super) struct Distribution<'a> {
    suite: &'a PlacerSuite,
    brokers: &'a [UsableBroker],
    is_even: bool,
    partition_count: usize,
    /// How often Kafka's stripes can choose the same leader between two shuffles. The leaders of
    /// such a placer vary more than independent random choices do.
    run_length: f64,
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
    /// The same for only the first follower, which takes over when the leader fails.
    successors: Vec<Vec<usize>>,
}

impl RoleCounts {
    fn new(brokers: usize) -> RoleCounts {
        let zeros = vec![0; brokers];
        RoleCounts {
            leaders: zeros.clone(),
            replicas: zeros.clone(),
            followers: vec![zeros.clone(); brokers],
            successors: vec![zeros; brokers],
        }
    }

    fn add(&mut self, replicas: &[usize]) {
        let leader = replicas[0];
        self.leaders[leader] += 1;
        self.replicas[leader] += 1;
        for &follower in &replicas[1..] {
            self.replicas[follower] += 1;
            self.followers[leader][follower] += 1;
            self.successors[leader][follower] += usize::from(follower == replicas[1]);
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
                counts.add(&replicas.iter().map(index).collect::<Vec<_>>());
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
        let racks = group_by(call.brokers, |broker| &broker.rack);
        let run_length = racks.iter().map(Vec::len).max().unwrap_or(1).min(racks.len()) as f64;
        Distribution {
            suite,
            brokers: call.brokers,
            is_even,
            partition_count,
            run_length,
            placed,
            allowed,
        }
    }

    pub fn check(&self, properties: &[PlacerProperty]) -> Checked {
        let pools = self.pools(|broker| (broker.replica_count, broker.leader_count));
        let pools_of_any_load = self.pools(|_| ());
        for &property in properties {
            let problem = match property {
                PlacerProperty::AllRacksUsed => self.find_unused_rack(),
                _ => pools.iter().find_map(|pool| self.find_imbalance(property, pool)).or_else(
                    || {
                        pools_of_any_load
                            .iter()
                            .find_map(|pool| self.find_imbalance_at_any_load(property, pool))
                    },
                ),
            };
            if let Some(details) = problem {
                return Err(Violation::new(property, details));
            }
        }
        Ok(())
    }

    fn find_imbalance(&self, property: PlacerProperty, pool: &[usize]) -> Option<String> {
        let weights = self.weights(pool);
        let held: Vec<_> = pool.iter().map(|at| self.placed.replicas[*at] as f64).collect();
        let shares = divide_by_weight(held.iter().sum(), &weights, self.partition_count as f64);

        // A partition can have only one replica on a heavy broker, so independent draws give light
        // brokers more than their exact share. Any number between the two is fair.
        let of_replicas = || {
            let drawn = divide_by_draws(held.iter().sum(), &weights, self.partition_count as f64);
            let nearest =
                |at: usize| held[at].clamp(shares[at].min(drawn[at]), shares[at].max(drawn[at]));
            let shares: Vec<_> = (0..pool.len()).map(nearest).collect();
            self.find_outlier(pool, "has", &self.placed.replicas, &shares, 1.0)
        };

        // Leaders may follow the weights or the replicas. The two differ if a heavy broker has a
        // replica of every partition, and both are reasonable then.
        let of_leaders = |replicas: &[f64], run_length| {
            self.find_leader_outlier(pool, &weights, run_length)?;
            self.find_leader_outlier(pool, replicas, run_length)
        };

        match property {
            PlacerProperty::ReplicaBalance => of_replicas(),
            PlacerProperty::LeaderBalance => of_leaders(&held, self.run_length),
            // The expected replicas count, since a broker may also get those of the fenced broker.
            PlacerProperty::FencedLeaderBalance => {
                of_leaders(&shares, self.run_length).or_else(|| {
                    // With so few unfenced brokers, random draws cannot follow unequal weights.
                    let has_equal_weights = weights.iter().all(|weight| *weight == weights[0]);
                    of_replicas().filter(|_| has_equal_weights)
                })
            }
            PlacerProperty::FollowerSpread => self.find_uneven_followers(pool, false),
            _ => of_replicas().or_else(|| of_leaders(&held, 1.0)),
        }
    }

    fn find_imbalance_at_any_load(
        &self,
        property: PlacerProperty,
        pool: &[usize],
    ) -> Option<String> {
        if property == PlacerProperty::FollowerSpread {
            return self.find_uneven_followers(pool, true);
        }

        // Uneven replicas also make the leaders uneven, and name the fault better.
        if property == PlacerProperty::LeaderBalance
            && self.find_imbalance_at_any_load(PlacerProperty::ReplicaBalance, pool).is_some()
        {
            return None;
        }

        let load = |at: usize| (self.brokers[at].replica_count, self.brokers[at].leader_count);

        // The other brokers of a rack may explain a difference between two racks. Brokers that are
        // alone in their racks can be compared directly.
        let shared_rack = |at: &usize| {
            let rack = &self.brokers[*at].rack;
            let size = self.brokers.iter().filter(|broker| broker.rack == *rack).count();
            (size > 1).then_some(rack)
        };
        group_by(pool.iter().copied(), shared_rack).iter().find_map(|rack| {
            let pairs = rack.iter().flat_map(|one| rack.iter().map(move |other| [*one, *other]));
            let mut unequal = pairs.filter(|[one, other]| load(*one) < load(*other));
            unequal.find_map(|pair| self.find_unexplained_difference(property, pair))
        })
    }

    /// Compares what two brokers have received with the difference of their loads.
    fn find_unexplained_difference(
        &self,
        property: PlacerProperty,
        pair: [usize; 2],
    ) -> Option<String> {
        let [lighter, heavier] = pair.map(|at| &self.brokers[at]);
        let leader_gap = lighter.leader_count.abs_diff(heavier.leader_count) as f64;
        let gap = (heavier.replica_count - lighter.replica_count) as f64 + leader_gap;

        let compare = |noun: &str, counts: &[usize], lowest: f64, run_length: f64| {
            let [one, other] = pair.map(|at| counts[at] as f64);
            let explained = (one - other).clamp(lowest, gap);
            let shares = [explained, -explained].map(|difference| (one + other + difference) / 2.0);
            self.find_outlier(&pair, noun, counts, &shares, run_length)?;
            Some(format!(
                "broker {} gets {one} new {noun} and broker {} gets {other}, although they are alike, \
                 and had {} and {} replicas with {} and {} leaders",
                lighter.id,
                heavier.id,
                lighter.replica_count,
                heavier.replica_count,
                lighter.leader_count,
                heavier.leader_count
            ))
        };

        let of_replicas = compare("replicas", &self.placed.replicas, -leader_gap, 1.0);
        let of_leaders = compare("leaders", &self.placed.leaders, -gap, self.run_length);
        match property {
            PlacerProperty::LeaderBalance => of_leaders,
            PlacerProperty::ReplicaBalance => of_replicas,
            _ => of_replicas.or(of_leaders),
        }
    }

    /// The usable brokers, in groups of brokers that are alike and have the same `load`.
    fn pools<L: Ord>(&self, load: fn(&UsableBroker) -> L) -> Vec<Vec<usize>> {
        let traits = |at: usize| {
            let broker = &self.brokers[at];
            let weights = (broker.weight, self.weight(at), (self.suite.leader_weight)(broker));
            // A broker that reports no directories still has one.
            let directories = broker.directories.len().max(1);
            let labels = self.suite.labels_without_rack(broker);
            (self.roles(at), labels, weights, directories, load(broker), broker.fenced)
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
                let mut members: Vec<_> = rack.iter().map(|at| traits(*at)).collect();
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
        let weights: Vec<_> =
            pool.iter().zip(amounts).map(|(at, amount)| amount * weight(*at)).collect();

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
            let count = counts[*at] as f64;
            let biased_share = share + (MAX_BIAS * share).copysign(count - share);
            distance((at, share)) > TOLERANCE * share
                && surprise(count, biased_share, total as f64) > MAX_SURPRISE * run_length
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

    /// With `checks_order`, compares how often the brokers are the first of the followers.
    fn find_uneven_followers(&self, pool: &[usize], checks_order: bool) -> Option<String> {
        // A placer avoids the leader's failure domains, which any label may name. Heavy brokers may
        // need a replica of every partition, which leaves light ones no partition in common.
        let traits = |at: &usize| (&self.brokers[*at].labels, self.weight(*at));

        group_by(pool.iter().copied(), traits).iter().find_map(|alike| {
            (0..self.brokers.len())
                .find_map(|leader| self.find_follower_outlier(leader, alike, checks_order))
        })
    }

    fn find_follower_outlier(
        &self,
        leader: usize,
        pool: &[usize],
        checks_order: bool,
    ) -> Option<String> {
        let followers = &self.placed.followers[leader];
        if followers.iter().all(|count| *count == 0) {
            return None;
        }

        let relation = |at: &usize| {
            let broker = &self.brokers[*at];
            let allowed = self
                .allowed
                .as_ref()
                .map(|allowed| (allowed.followers[leader][*at], allowed.successors[leader][*at]));
            (allowed, broker.rack == self.brokers[leader].rack)
        };

        let led = self.placed.leaders[leader];
        let (counts, verb) = if checks_order {
            (&self.placed.successors[leader], "is the first follower, which takes over, in")
        } else {
            (followers, "follows")
        };

        for candidates in group_by(pool.iter().copied().filter(|at| *at != leader), relation) {
            let total: usize = candidates.iter().map(|at| counts[*at]).sum();
            let weight = |at: &usize| if checks_order { followers[*at] as f64 } else { 1.0 };
            let weights: Vec<_> = candidates.iter().map(weight).collect();
            let shares = divide_by_weight(total as f64, &weights, f64::INFINITY);

            // In a large cluster the shares are so small that only an excess is improbable.
            let outlier = candidates.into_iter().zip(shares).find(|&(at, share)| {
                let count = counts[at] as f64;
                share > 0.0
                    && !FOLLOWER_TOLERANCE.contains(&(count / share))
                    && surprise(count, share, led as f64) > MAX_SURPRISE * self.run_length
            });
            if let Some((at, share)) = outlier {
                return Some(format!(
                    "broker {} {verb} {} of the {led} partitions that broker {} leads; its share is {share:.0}",
                    self.brokers[at].id, counts[at], self.brokers[leader].id
                ));
            }
        }
        None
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

/// Divides `total` replicas as weighted draws without replacement do. A partition then contains a
/// broker with a probability of about `1 - exp(-rate * weight)` (Rosén, 1972).
fn divide_by_draws(total: f64, weights: &[f64], partitions: f64) -> Vec<f64> {
    let shares =
        |rate: f64| weights.iter().map(move |weight| -partitions * (-rate * weight).exp_m1());

    // A bisection finds the rate, whose order of magnitude is unknown.
    let mut low = 1e-20_f64;
    let mut high = 1e20;
    for _ in 0..40 {
        let middle = (low * high).sqrt();
        if shares(middle).sum::<f64>() < total {
            low = middle;
        } else {
            high = middle;
        }
    }
    shares(low).collect()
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
