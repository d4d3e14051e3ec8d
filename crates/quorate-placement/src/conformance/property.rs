//! The properties, and their checks for given replicas.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{NodeId, Violation};

use crate::placer::{InvalidPlacement, UsableBroker};

/// A property of a placer, or of a balanced cluster.
///
/// A controller and the planner rely on the properties up to [`PlacerProperty::Deterministic`]. The
/// recommended ones hold for a good general placer, and
/// [`PlacerSuite::without`](super::PlacerSuite::without) switches each of them off.
///
/// If a placer has [rules](crate::ReplicaPlacer::check_rules), the recommended properties apply as
/// far as the rules permit. Shares are then compared only between brokers that the rules treat
/// alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PlacerProperty {
    /// Required: the placer does not panic.
    NoPanic,
    /// Required: it returns the correct error if no placement is possible, and otherwise none. It
    /// may always refuse with a reason instead, but not in all cases.
    Errors,
    /// Required: the number of partitions and of their replicas is correct.
    Counts,
    /// Required: only the given brokers are used.
    KnownBrokers,
    /// Required: the replicas of a partition are on different brokers.
    DistinctBrokers,
    /// Required: the first replica, which is the preferred leader, is on an unfenced broker.
    UnfencedLeader,
    /// Required: the count of violations does not depend on the state, load or weight of brokers,
    /// each violation has a reason, and a topic has rules for all replicas or for none.
    StableRules,
    /// Required: the result violates the placer's own rules only if every placement does.
    ObeysRules,
    /// Required: the result depends only on the seed and the brokers, and not on their order.
    Deterministic,
    /// The properties that were added with [`PlacerSuite::property`](super::PlacerSuite::property).
    Custom,
    /// Recommended: the placer refuses only if every placement violates its rules. Otherwise it has
    /// a rule that it does not declare, and that the planner will break.
    JustifiedRefusal,
    /// Recommended: the replicas of a partition are distributed evenly among racks, as far as these
    /// have brokers.
    RackSpread,
    /// Recommended: a fenced broker is used only if all unfenced ones of its rack are used.
    UnfencedFirst,
    /// Recommended: every rack has replicas, if there are many partitions.
    AllRacksUsed,
    /// Recommended: of many partitions, each broker leads its share of those that it has replicas
    /// of.
    LeaderBalance,
    /// Recommended: each broker has its share of the replicas of many partitions.
    ReplicaBalance,
    /// Recommended: many topics with one partition are distributed like the partitions of a large
    /// topic.
    TopicBalance,
    /// Recommended: the partitions that a broker leads have their followers on all other brokers,
    /// as far as racks permit. With fixed followers, a few brokers get all the load of a failed
    /// one.
    FollowerSpread,
    /// Recommended: a topic that grows by one partition at a time is distributed like a large
    /// topic.
    GrowthBalance,
    /// Recommended: while a broker is fenced, each of the others leads its share of many
    /// partitions.
    FencedLeaderBalance,
}

impl PlacerProperty {
    /// All properties, in the order in which they are checked. The violation of a property often
    /// causes that of a later one.
    pub const ALL: [PlacerProperty; 20] = [
        PlacerProperty::NoPanic,
        PlacerProperty::Errors,
        PlacerProperty::Counts,
        PlacerProperty::KnownBrokers,
        PlacerProperty::DistinctBrokers,
        PlacerProperty::UnfencedLeader,
        PlacerProperty::StableRules,
        PlacerProperty::ObeysRules,
        PlacerProperty::Deterministic,
        PlacerProperty::Custom,
        PlacerProperty::JustifiedRefusal,
        PlacerProperty::RackSpread,
        PlacerProperty::UnfencedFirst,
        PlacerProperty::AllRacksUsed,
        PlacerProperty::LeaderBalance,
        PlacerProperty::ReplicaBalance,
        PlacerProperty::TopicBalance,
        PlacerProperty::FollowerSpread,
        PlacerProperty::GrowthBalance,
        PlacerProperty::FencedLeaderBalance,
    ];
}

impl From<InvalidPlacement> for Violation<PlacerProperty> {
    fn from(invalid: InvalidPlacement) -> Violation<PlacerProperty> {
        let property = match invalid {
            InvalidPlacement::Partitions { .. } | InvalidPlacement::Replicas { .. } => {
                PlacerProperty::Counts
            }
            InvalidPlacement::Repeated { .. } => PlacerProperty::DistinctBrokers,
            InvalidPlacement::Unknown { .. } => PlacerProperty::KnownBrokers,
            InvalidPlacement::FencedLeader { .. } => PlacerProperty::UnfencedLeader,
        };
        Violation::new(property, invalid)
    }
}

/// Checks the replicas of all partitions of a cluster: [`PlacerProperty::KnownBrokers`],
/// [`PlacerProperty::DistinctBrokers`], [`PlacerProperty::UnfencedLeader`] and
/// [`PlacerProperty::RackSpread`]. If all racks have the same number of brokers, also
/// [`PlacerProperty::LeaderBalance`] and [`PlacerProperty::ReplicaBalance`], where the numbers of
/// two brokers may differ by 1.
///
/// # Errors
/// The first fault. A cluster without partitions also fails, because there is nothing to check.
pub fn check_cluster(
    brokers: &[UsableBroker],
    partitions: &[Vec<NodeId>],
) -> Result<(), Violation<PlacerProperty>> {
    if partitions.is_empty() {
        return Err(Violation::unchecked(PlacerProperty::KnownBrokers, "there are no partitions"));
    }

    let fenced: BTreeMap<NodeId, bool> =
        brokers.iter().map(|broker| (broker.id, broker.fenced)).collect();

    for (partition, replicas) in (0..).zip(partitions) {
        let mut seen = BTreeSet::new();
        for &broker in replicas {
            let fault = match fenced.get(&broker) {
                None => InvalidPlacement::Unknown { partition, broker },
                Some(true) if seen.is_empty() => {
                    InvalidPlacement::FencedLeader { partition, broker }
                }
                Some(_) if !seen.insert(broker) => InvalidPlacement::Repeated { partition, broker },
                Some(_) => continue,
            };
            return Err(fault.into());
        }
        check_partition(PlacerProperty::RackSpread, brokers, replicas)?;
    }

    let mut rack_sizes: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    for broker in brokers {
        *rack_sizes.entry(broker.rack.as_deref()).or_default() += 1;
    }
    if rack_sizes.values().collect::<BTreeSet<_>>().len() != 1 {
        return Ok(());
    }

    let held = BrokerCounts::from_ids(brokers, partitions.iter().flatten());
    let led =
        BrokerCounts::from_ids(brokers, partitions.iter().filter_map(|replicas| replicas.first()));
    let equal =
        |counts: &BrokerCounts| vec![counts.total_count() / brokers.len() as f64; brokers.len()];
    held.check_shares(PlacerProperty::ReplicaBalance, "has", &equal(&held), 0.0)?;
    led.check_shares(PlacerProperty::LeaderBalance, "leads", &equal(&led), 0.0)
}

/// Checks [`PlacerProperty::RackSpread`] or [`PlacerProperty::UnfencedFirst`] for one partition.
pub(super) fn check_partition(
    property: PlacerProperty,
    brokers: &[UsableBroker],
    replicas: &[NodeId],
) -> Result<(), Violation<PlacerProperty>> {
    /// The brokers of a rack, by whether the partition uses them.
    #[derive(Default)]
    struct Rack<'a> {
        used: Vec<&'a UsableBroker>,
        unused: Vec<&'a UsableBroker>,
    }

    let mut racks: BTreeMap<Option<&str>, Rack<'_>> = BTreeMap::new();
    for broker in brokers {
        let rack = racks.entry(broker.rack.as_deref()).or_default();
        if replicas.contains(&broker.id) {
            rack.used.push(broker)
        } else {
            rack.unused.push(broker)
        }
    }
    let ids: Vec<i32> = replicas.iter().map(|id| id.0).collect();

    if property == PlacerProperty::UnfencedFirst {
        for rack in racks.values() {
            let fenced = rack.used.iter().find(|broker| broker.fenced);
            let unfenced = rack.unused.iter().find(|broker| !broker.fenced);
            if let Some((fenced, unfenced)) = fenced.zip(unfenced) {
                let details = format!(
                    "a partition is on {ids:?}, where broker {} is fenced; broker {} in the same rack is not",
                    fenced.id, unfenced.id
                );
                return Err(Violation::new(property, details));
            }
        }
        return Ok(());
    }

    let fullest = racks.iter().max_by_key(|(_, rack)| rack.used.len());
    let free = racks.iter().filter(|(_, rack)| !rack.unused.is_empty());
    let emptiest = free.min_by_key(|(_, rack)| rack.used.len());
    if let Some(((full, most), (empty, least))) = fullest.zip(emptiest)
        && most.used.len() > least.used.len() + 1
    {
        let details = format!(
            "a partition is on {ids:?}, with {} replicas in rack {}, but {} in rack {}, where broker {} is free",
            most.used.len(),
            full.unwrap_or("(none)"),
            least.used.len(),
            empty.unwrap_or("(none)"),
            least.unused[0].id
        );
        return Err(Violation::new(property, details));
    }
    Ok(())
}

/// Checks [`PlacerProperty::FollowerSpread`] for many partitions: the followers of `leaders` among
/// `brokers`.
pub(super) fn check_follower_spread(
    leaders: &[UsableBroker],
    brokers: &[UsableBroker],
    partitions: &[Vec<NodeId>],
) -> Result<(), Violation<PlacerProperty>> {
    /// A smaller share could be missed by chance.
    const SHARE_MIN: f64 = 60.0;
    /// A broker must have this fraction of its share.
    const FRACTION_MIN: f64 = 0.25;

    let followers_of = |leader: Option<NodeId>| {
        let all = partitions.iter().filter_map(|replicas| replicas.split_first());
        let led = all.filter(|(first, _)| leader.is_none_or(|leader| **first == leader));
        BrokerCounts::from_ids(brokers, led.flat_map(|(_, followers)| followers))
    };
    let all = followers_of(None);
    let is_one_rack = brokers.windows(2).all(|pair| pair[0].rack == pair[1].rack);
    for leader in leaders {
        let own = followers_of(Some(leader.id));
        let candidates = (0..brokers.len()).filter(|at| {
            brokers[*at].id != leader.id && (is_one_rack || brokers[*at].rack != leader.rack)
        });

        // A broker that follows more partitions in total has a larger share. So weights do not
        // matter here.
        let sum: usize = candidates.clone().map(|at| all.counts[at]).sum();
        for at in candidates {
            let share = own.total_count() * all.counts[at] as f64 / sum.max(1) as f64;
            if share >= SHARE_MIN && (own.counts[at] as f64) < share * FRACTION_MIN {
                let details = format!(
                    "broker {} follows {} of the partitions that broker {} leads; its share is {share:.0}",
                    brokers[at].id, own.counts[at], leader.id
                );
                return Err(Violation::new(PlacerProperty::FollowerSpread, details));
            }
        }
    }
    Ok(())
}

/// How often each broker occurs.
pub(super) struct BrokerCounts<'a> {
    brokers: &'a [UsableBroker],
    counts: Vec<usize>,
}

impl<'a> BrokerCounts<'a> {
    pub(super) fn from_ids<'b>(
        brokers: &'a [UsableBroker],
        ids: impl Iterator<Item = &'b NodeId>,
    ) -> BrokerCounts<'a> {
        let mut by_id: BTreeMap<NodeId, usize> = BTreeMap::new();
        ids.for_each(|id| *by_id.entry(*id).or_default() += 1);
        let count = |broker: &UsableBroker| by_id.get(&broker.id).copied().unwrap_or(0);
        BrokerCounts { brokers, counts: brokers.iter().map(count).collect() }
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = f64> {
        self.counts.iter().map(|count| *count as f64)
    }

    pub(super) fn total_count(&self) -> f64 {
        self.counts().sum()
    }

    /// Checks that each broker has its share. A difference below 1 is allowed, since shares are not
    /// integers, and so is this fraction of the share.
    pub(super) fn check_shares(
        &self,
        property: PlacerProperty,
        verb: &str,
        shares: &[f64],
        tolerance: f64,
    ) -> Result<(), Violation<PlacerProperty>> {
        let mut worst: Option<(f64, usize)> = None;
        for (at, (count, share)) in self.counts().zip(shares).enumerate() {
            let difference = (count - share).abs();
            // Tolerates rounding errors.
            let is_wrong = difference > 1.0 - 1e-6 && difference > share * tolerance;
            if is_wrong && worst.is_none_or(|(most, _)| difference > most) {
                worst = Some((difference, at));
            }
        }

        let Some((_, wrong)) = worst else {
            return Ok(());
        };
        let details = format!(
            "broker {} {verb} {} of {} partitions; its share is {:.0}",
            self.brokers[wrong].id,
            self.counts[wrong],
            self.total_count(),
            shares[wrong]
        );
        Err(Violation::new(property, details))
    }

    /// Checks that a rack is used if one of its brokers has a share.
    pub(super) fn check_all_racks_used(
        &self,
        shares: &[f64],
    ) -> Result<(), Violation<PlacerProperty>> {
        let mut racks: BTreeMap<Option<&str>, (usize, f64, Vec<i32>)> = BTreeMap::new();
        for ((broker, count), share) in self.brokers.iter().zip(&self.counts).zip(shares) {
            let rack = racks.entry(broker.rack.as_deref()).or_default();
            rack.0 += count;
            rack.1 += share;
            rack.2.push(broker.id.0);
        }
        match racks.iter().find(|(_, (count, share, _))| *count == 0 && *share >= 1.0) {
            Some((name, (_, share, ids))) => {
                let name = name.unwrap_or("(none)");
                let details = format!(
                    "rack {name} with brokers {ids:?} has no replicas; its share is {share:.0}"
                );
                Err(Violation::new(PlacerProperty::AllRacksUsed, details))
            }
            None => Ok(()),
        }
    }
}
