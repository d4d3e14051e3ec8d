//! The properties, and their checks for given replicas.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{NodeId, Violation};

use crate::placer::{InvalidPlacement, UsableBroker};

/// A property of a placer, or of a balanced cluster.
///
/// A controller and the planner rely on the properties up to [`PlacerProperty::Deterministic`]. The
/// recommended properties hold for a good general placer, and
/// [`PlacerSuite::without`](super::PlacerSuite::without) switches each of them off.
///
/// If a placer has [rules](crate::ReplicaPlacer::check_rules), the recommended properties apply as
/// far as the rules permit. Shares are then compared only between brokers that the rules treat
/// alike. In a cluster with uneven racks or loads, the brokers must also have the same labels,
/// weight and number of directories, and equal racks. A placer may ignore a difference in load or
/// even it out, but not reverse it. A broker may differ from its share by 25 %, and by as much as
/// chance explains on top of a bias of 10 %.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PlacerProperty {
    /// Required: the placer does not panic.
    NoPanic,
    /// Required: the placer returns the correct error if no placement is possible, and no error
    /// otherwise. The placer may instead refuse any single case with a reason, but must not refuse
    /// every case.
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
    /// Recommended: the placer refuses only if every placement violates its rules. Otherwise the
    /// placer has a rule that it does not declare, and that the planner will break.
    JustifiedRefusal,
    /// Recommended: if every placement violates the placer's rules, the placer refuses. The
    /// controller does not check the result, so a fallback would put data where it must not be.
    /// Switch this property off if one of your rules is only a preference, as
    /// [`LabelPlacer::LEADERS_CONFIG`](crate::LabelPlacer::LEADERS_CONFIG) is.
    StrictRules,
    /// Recommended: if the rules allow a placement, then each partition that violates them has a
    /// move that lowers its count of violations. A move replaces at most one replica, and may
    /// choose another leader. The planner makes only such moves, so it would leave any other
    /// partition where it is. Correct rules over crossing failure domains, such as zones and power
    /// feeds, can violate this property.
    FixableViolations,
    /// Recommended: the replicas of a partition are distributed evenly among racks, as far as the
    /// racks have enough brokers and the placer's rules allow it.
    RackSpread,
    /// Recommended: a fenced broker is used only if all unfenced brokers of its rack are used.
    UnfencedFirst,
    /// Recommended: the CPU time of a call does not grow quadratically with the brokers or with the
    /// partitions. A placer runs on Raft's thread, so a call of seconds deposes the leader. Sorting
    /// all brokers for each partition is fine, and so is any call below 50 ms.
    LinearCost,
    /// Recommended: every rack has replicas, if there are many partitions.
    AllRacksUsed,
    /// Recommended: with many partitions, each broker leads its share of the partitions that it has
    /// replicas of.
    LeaderBalance,
    /// Recommended: each broker has its share of the replicas of many partitions.
    ReplicaBalance,
    /// Recommended: many topics with one partition are distributed like the partitions of a large
    /// topic.
    TopicBalance,
    /// Recommended: the partitions that a broker leads have their followers on all other brokers,
    /// as far as racks permit, and in a varying order. With fixed followers or a fixed first
    /// follower, a few brokers get all the load of a failed broker.
    ///
    /// The price is a large number of different replica sets, and a partition is lost whenever all
    /// brokers of any one set lose their disks together. Fixed groups of brokers (*copysets*) make
    /// such losses rarer but larger. If you prefer that, switch this property off (Cidon et al.,
    /// "Copysets", USENIX ATC 2013).
    FollowerSpread,
    /// Recommended: a topic that grows by one partition at a time is distributed like a large
    /// topic.
    GrowthBalance,
    /// Recommended: while a broker is fenced, each other broker leads its share of many partitions.
    /// Brokers of equal weight also share the replicas equally.
    FencedLeaderBalance,
}

impl PlacerProperty {
    /// All properties, in the order in which they are checked. A placer that violates one property
    /// often violates later properties as a result.
    pub const ALL: [PlacerProperty; 23] = [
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
        PlacerProperty::StrictRules,
        PlacerProperty::FixableViolations,
        PlacerProperty::RackSpread,
        PlacerProperty::UnfencedFirst,
        PlacerProperty::LinearCost,
        PlacerProperty::AllRacksUsed,
        PlacerProperty::LeaderBalance,
        PlacerProperty::ReplicaBalance,
        PlacerProperty::TopicBalance,
        PlacerProperty::FollowerSpread,
        PlacerProperty::GrowthBalance,
        PlacerProperty::FencedLeaderBalance,
    ];

    /// Whether each valid partition either has or lacks the property.
    pub(super) fn is_of_each_partition(self) -> bool {
        use PlacerProperty::*;
        matches!(self, ObeysRules | Custom | StrictRules | RackSpread | UnfencedFirst)
    }

    /// Whether a single call shows the property. The other properties have scenarios.
    pub(super) fn is_of_one_call(self) -> bool {
        self < PlacerProperty::LinearCost
    }

    /// Whether a controller works with a placer that violates this property.
    pub(super) fn is_optional(self) -> bool {
        self > PlacerProperty::Custom
    }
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

    check_equal_counts(
        PlacerProperty::ReplicaBalance,
        "has",
        brokers,
        partitions.iter().flatten(),
    )?;
    let leaders = partitions.iter().filter_map(|replicas| replicas.first());
    check_equal_counts(PlacerProperty::LeaderBalance, "leads", brokers, leaders)
}

/// Checks that each broker occurs in `ids` as often as the others, as far as integers permit.
fn check_equal_counts<'a>(
    property: PlacerProperty,
    verb: &str,
    brokers: &[UsableBroker],
    ids: impl Iterator<Item = &'a NodeId>,
) -> Result<(), Violation<PlacerProperty>> {
    let mut counts = BTreeMap::from_iter(brokers.iter().map(|broker| (broker.id, 0)));
    ids.for_each(|id| *counts.entry(*id).or_default() += 1);

    let total: usize = counts.values().sum();
    let share = total / counts.len()..=total.div_ceil(counts.len());
    match counts.iter().find(|(_, count)| !share.contains(count)) {
        Some((id, count)) => {
            let details =
                format!("broker {id} {verb} {count} partitions; its share is {}", share.start());
            Err(Violation::new(property, details))
        }
        None => Ok(()),
    }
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
