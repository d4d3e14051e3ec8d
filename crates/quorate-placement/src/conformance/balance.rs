//! The properties that only many partitions show: each broker gets its share of them.
//!
//! Shares are defined only if all racks are alike, so these properties have clusters of their own.
//! Placers may be random or use hashes, so each tolerance is at least five standard deviations of a
//! random placement.

use quorate_types::{NodeId, Rng};

use super::call::{Checked, PlacerCall, without_panic};
use super::cases::add_partition_load;
use super::property::{BrokerCounts, check_follower_spread};
use super::{PlacerProperty, PlacerSuite, Violation};
use crate::placer::{PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};

/// A cluster with racks of the same size, whose brokers have ids from 0, and the replication factor
/// of its topics.
#[derive(Clone, Copy)]
pub(super) struct BalanceCluster {
    racks: usize,
    rack_size: usize,
    replication_factor: i16,
    fenced: &'static [i32],
}

const fn cluster(racks: usize, rack_size: usize, replication_factor: i16) -> BalanceCluster {
    BalanceCluster { racks, rack_size, replication_factor, fenced: &[] }
}

const CLUSTERS: &[BalanceCluster] = &[
    cluster(1, 1, 1),
    cluster(1, 4, 1),
    cluster(1, 4, 3),
    cluster(2, 2, 2),
    cluster(3, 1, 3),
    cluster(3, 2, 2),
    cluster(4, 3, 3),
];

/// Each leader has more brokers to choose from than it needs followers.
const FOLLOWER_CLUSTERS: &[BalanceCluster] =
    &[cluster(1, 6, 2), cluster(1, 6, 3), cluster(3, 2, 3), cluster(4, 1, 2)];

/// These are small, because a placer may read all existing partitions for each new one.
const GROWTH_CLUSTERS: &[BalanceCluster] = &[cluster(1, 4, 1), cluster(1, 4, 2), cluster(2, 2, 2)];

/// All unfenced brokers are in the same situation. Otherwise an even share for each rack would be
/// as right as one for each broker.
const FENCED_CLUSTERS: &[BalanceCluster] = &[
    BalanceCluster { fenced: &[1], ..cluster(1, 4, 1) },
    BalanceCluster { fenced: &[0], ..cluster(1, 4, 3) },
    BalanceCluster { fenced: &[3], ..cluster(1, 4, 4) },
    BalanceCluster { fenced: &[1], ..cluster(3, 1, 3) },
    BalanceCluster { fenced: &[2], ..cluster(4, 1, 2) },
    BalanceCluster { fenced: &[0, 4], ..cluster(2, 3, 2) },
];

/// For a suite with labels or weights. Each broker stands for one broker with each combination of
/// them.
const LABELED_CLUSTERS: &[BalanceCluster] = &[cluster(1, 2, 1), cluster(1, 2, 3), cluster(2, 1, 2)];

const LABELED_FENCED_CLUSTERS: &[BalanceCluster] =
    &[BalanceCluster { fenced: &[0], ..cluster(1, 3, 2) }];

/// The number of partitions for each broker, and the allowed difference from its share.
const SAMPLE: (usize, f64) = (400, 0.25);

/// The same for a growing topic.
const GROWTH_SAMPLE: (usize, f64) = (100, 0.5);

impl PlacerSuite {
    /// The clusters for a property. There are none if one call of a placer shows the property.
    pub(super) fn balance_clusters(&self, property: PlacerProperty) -> &'static [BalanceCluster] {
        let is_labeled = !self.labels.is_empty() || !self.weights.is_empty();
        match property {
            _ if property < PlacerProperty::AllRacksUsed => &[],
            PlacerProperty::FencedLeaderBalance if is_labeled => LABELED_FENCED_CLUSTERS,
            _ if is_labeled => LABELED_CLUSTERS,
            PlacerProperty::FollowerSpread => FOLLOWER_CLUSTERS,
            PlacerProperty::GrowthBalance => GROWTH_CLUSTERS,
            PlacerProperty::FencedLeaderBalance => FENCED_CLUSTERS,
            _ => CLUSTERS,
        }
    }

    fn balance_brokers(&self, cluster: BalanceCluster) -> Vec<UsableBroker> {
        let rack = |index: usize| format!("rack-{}", index / cluster.rack_size);
        let indexes = 0..cluster.racks * cluster.rack_size;
        let mut brokers: Vec<_> = indexes.map(|at| UsableBroker::new(0, Some(&rack(at)))).collect();

        for (name, values) in &self.labels {
            let with_values = |it: UsableBroker| {
                values.iter().map(move |value| it.clone().with_label(name, value))
            };
            brokers = brokers.into_iter().flat_map(with_values).collect();
        }
        if !self.weights.is_empty() {
            let with_weights = |it: UsableBroker| {
                self.weights.iter().map(move |weight| it.clone().with_weight(*weight))
            };
            brokers = brokers.into_iter().flat_map(with_weights).collect();
        }

        for (id, broker) in (0..).zip(&mut brokers) {
            broker.id = NodeId(id);
            broker.fenced = cluster.fenced.contains(&id);
        }
        brokers
    }

    /// Checks the first `count` clusters that the placer accepts, and fails if it accepts none.
    pub(super) fn check_balance(
        &self,
        property: PlacerProperty,
        placer: &dyn ReplicaPlacer,
        seed: u64,
        clusters: &[BalanceCluster],
        count: usize,
    ) -> Checked {
        let mut checked = 0;
        let mut last_refusal = None;
        for cluster in clusters {
            match self.check_cluster_balance(property, placer, seed, *cluster)? {
                None => checked += 1,
                refusal => last_refusal = refusal,
            }
            if checked == count {
                break;
            }
        }

        if checked == 0
            && let Some(error) = last_refusal
        {
            let details = format!(
                "the placer refused all clusters for this property, the last one with \"{error}\"; \
                 add values with PlacerSuite::label, or skip the property with PlacerSuite::without"
            );
            return Err(Violation::unchecked(property, details));
        }
        Ok(())
    }

    /// Places many partitions on a cluster, and checks their distribution. Returns the placer's
    /// error if there was nothing to check because the placer refused.
    fn check_cluster_balance(
        &self,
        property: PlacerProperty,
        placer: &dyn ReplicaPlacer,
        seed: u64,
        cluster: BalanceCluster,
    ) -> Checked<Option<PlacementError>> {
        let brokers = self.balance_brokers(cluster);
        let replication_factor = cluster.replication_factor;
        let (per_broker, tolerance) = match property {
            PlacerProperty::GrowthBalance => GROWTH_SAMPLE,
            // In Kafka's stripes one broker may lead all partitions of its rack in a round. So
            // leaders vary more than random ones, and need a larger sample.
            PlacerProperty::LeaderBalance | PlacerProperty::FencedLeaderBalance
                if cluster.racks > 1 =>
            {
                (SAMPLE.0 * brokers.len() / cluster.racks, SAMPLE.1)
            }
            _ => SAMPLE,
        };
        let total = per_broker * brokers.len();
        let (calls, partitions) = match property {
            PlacerProperty::TopicBalance | PlacerProperty::GrowthBalance => (total, 1),
            _ => (1, total as i32),
        };

        let mut rng = Rng::new(seed);
        let mut call_seed = seed;
        let mut topic = self.new_topic(rng.next_u64());
        let mut spec = PlacementSpec { start_partition: 0, partitions, replication_factor };
        let mut placed = Vec::with_capacity(total);
        // Each call gets the numbers of replicas after the previous one.
        let mut loaded = brokers.clone();
        for _ in 0..calls {
            match property {
                PlacerProperty::TopicBalance => topic.name = self.topic_name(rng.next_u64()),
                PlacerProperty::GrowthBalance => {
                    topic.partitions.extend_from_slice(&placed[topic.partitions.len()..]);
                    spec.start_partition = placed.len() as i32;
                }
                _ => {}
            }
            call_seed = rng.next_u64();
            let call =
                PlacerCall { placer, seed: call_seed, topic: &topic, spec, brokers: &loaded };
            let result = call.place(&loaded).map_err(|failure| call.with_case(failure))?;
            // Other properties check errors and refusals.
            if matches!(result, Err(PlacementError::Refused { .. })) {
                return Ok(result.err());
            }
            let partitions = result.unwrap_or_default();
            add_partition_load(&mut loaded, &partitions);
            placed.extend(partitions);
        }

        let call = PlacerCall { placer, seed: call_seed, topic: &topic, spec, brokers: &brokers };
        let checked = without_panic(|| {
            if placer.check_rules(&topic, &[]).is_some() || !self.weights.is_empty() {
                return self.check_pools(property, &call, &placed, tolerance);
            }
            let requested = (total, replication_factor);
            self.check_distribution(property, &brokers, &placed, requested, tolerance)
        });
        checked.and_then(|checked| checked).map_err(|mut failure| {
            if property == PlacerProperty::TopicBalance && !self.topic.contains('*') {
                failure.details += "; all topics have the same name, unless it contains a *";
            }
            call.with_case(failure)
        })?;
        Ok(None)
    }

    /// Checks the result of requests for `total` partitions with `factor` replicas.
    fn check_distribution(
        &self,
        property: PlacerProperty,
        brokers: &[UsableBroker],
        placed: &[Vec<NodeId>],
        (total, factor): (usize, i16),
        tolerance: f64,
    ) -> Result<(), Violation<PlacerProperty>> {
        let unfenced = brokers.iter().filter(|broker| !broker.fenced).cloned();
        let brokers: &[UsableBroker] = &unfenced.collect::<Vec<_>>();
        let leaders = placed.iter().filter_map(|replicas| replicas.first());
        let led = BrokerCounts::from_ids(brokers, leaders);
        let held = BrokerCounts::from_ids(brokers, placed.iter().flatten());
        let shares = self.replica_shares(brokers, total as f64, f64::from(factor));

        let check_replicas = || held.check_shares(property, "has", &shares, tolerance);
        // A broker leads in proportion to its number of replicas.
        let check_leaders = |replicas: &[f64]| {
            let weight = |broker| f64::from((self.leader_weight)(broker));
            let weighted = replicas.iter().zip(brokers).map(|(count, it)| count * weight(it));
            let sum = weighted.clone().sum::<f64>().max(1.0);
            let shares: Vec<f64> = weighted.map(|part| part / sum * total as f64).collect();
            led.check_shares(property, "leads", &shares, tolerance)
        };
        let replicas: Vec<f64> = held.counts().collect();
        match property {
            PlacerProperty::AllRacksUsed => held.check_all_racks_used(&shares),
            PlacerProperty::LeaderBalance => check_leaders(&replicas),
            PlacerProperty::ReplicaBalance => check_replicas(),
            PlacerProperty::FollowerSpread => check_follower_spread(brokers, brokers, placed),
            // The expected replicas count, since a broker may also get the replicas of the fenced
            // one.
            PlacerProperty::FencedLeaderBalance => check_leaders(&shares),
            _ => check_replicas().and_then(|()| check_leaders(&replicas)),
        }
    }

    /// The expected number of replicas on each broker. A broker cannot have more than one of each
    /// partition.
    fn replica_shares(&self, brokers: &[UsableBroker], partitions: f64, factor: f64) -> Vec<f64> {
        let racks: std::collections::BTreeSet<_> =
            brokers.iter().map(|broker| &broker.rack).collect();
        let in_rack = partitions * factor / racks.len() as f64;

        let mut shares = vec![0.0; brokers.len()];
        for rack in racks {
            let members = (0..brokers.len()).filter(|at| brokers[*at].rack == *rack);
            let weight = |at: usize| f64::from((self.replica_weight)(&brokers[at]));
            let weights: Vec<f64> = members.clone().map(weight).collect();
            for (at, share) in members.zip(divide_by_weight(in_rack, &weights, partitions)) {
                shares[at] = share;
            }
        }
        shares
    }
}

/// Divides `total` in proportion to `weights`. The excess of a share above `share_max` goes to the
/// others.
pub(super) fn divide_by_weight(total: f64, weights: &[f64], share_max: f64) -> Vec<f64> {
    let mut shares = vec![0.0; weights.len()];
    let mut rest = total;
    let mut open: Vec<usize> = (0..weights.len()).collect();
    loop {
        let sum = open.iter().map(|at| weights[*at]).sum::<f64>().max(1.0);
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
