//! Compares placers on a user's own cluster: balance, failover, the risk of data loss, and time.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{NodeId, Violation};

use super::balance::{Distribution, divide_by_weight};
use super::call::Checked;
use super::cases::Case;
use super::runner::Runner;
use super::scenarios::Workload;
use super::timing::cpu_time;
use super::{PlacerProperty, PlacerSuite};
use crate::placer::{PlacementSpec, ReplicaPlacer, UsableBroker};

const BAR_WIDTH: usize = 16;

/// A larger cluster gets only a summary and its extremes.
const MAX_CHART_ROWS: usize = 16;

/// The result of [`PlacerSuite::report`]. Its `Display` shows the placers side by side.
///
/// The brokers' replicas and leaders include those that were there before. The effects of failures
/// are about the new partitions, because a placer neither sees nor changes where the others are.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct PlacementReport {
    /// The number of topics that each placer has placed, one after the other.
    pub topics: usize,
    /// The size of each topic.
    pub spec: PlacementSpec,
    /// The placers, in the given order.
    pub placers: Vec<PlacerReport>,
}

/// How good the placement of one placer is.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct PlacerReport {
    /// The given name of the placer.
    pub name: String,
    /// The replicas of each partition, beginning with the leader.
    pub partitions: Vec<Vec<NodeId>>,
    /// All brokers, sorted by id.
    pub brokers: Vec<BrokerShare>,
    /// The worst effect of the failure of one broker; `None` if no leadership could move.
    pub broker_failure: Option<LeaderIncrease>,
    /// The worst effect of the failure of one rack. The brokers without a rack count as one rack.
    pub rack_failure: Option<LeaderIncrease>,
    /// The broker whose failure takes the most partitions offline, if any does.
    pub broker_outage: Option<OfflinePartitions>,
    /// The rack whose failure takes the most partitions offline, if any does.
    pub rack_outage: Option<OfflinePartitions>,
    /// The largest number of partitions that the failure of one rack reduces to a single unfenced
    /// replica. With a minimum ISR of 2, they refuse writes.
    pub single_replicas_after_rack_failure: usize,
    /// The number of different sets of replicas (*copysets*).
    pub replica_sets: usize,
    /// The probability, from 0 to 1, that a partition loses all its replicas if as many random
    /// brokers as there are replicas are lost at once (Cidon et al., "Copysets", USENIX ATC 2013).
    pub loss_probability: f64,
    /// The mean CPU time of a call. The time depends on the machine and the build, so assert
    /// nothing about it.
    pub call_time: Duration,
}

/// The replicas and leaderships that one broker has afterwards, and its fair share. The fair shares
/// follow the weights of the unfenced brokers that the placer's rules allow. Any other broker's
/// share is what it had before. The shares ignore racks, so they show what uneven racks cost.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct BrokerShare {
    /// The broker's id.
    pub id: NodeId,
    /// The broker's rack.
    pub rack: Option<Arc<str>>,
    /// The number of the broker's replicas, including the leaders.
    pub replicas: usize,
    /// How many of these replicas the placer has added.
    pub new_replicas: usize,
    /// The broker's fair share of the replicas, which is at most one replica of each partition.
    pub fair_replicas: f64,
    /// The number of partitions that the broker leads.
    pub leaders: usize,
    /// The broker's fair share of the leaders.
    pub fair_leaders: f64,
}

/// The largest number of leaderships that one broker gains by a failure. As in a controller, the
/// first remaining unfenced replica of each partition takes over.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderIncrease {
    /// The brokers that fail.
    pub failed: Vec<NodeId>,
    /// The broker that gains the most.
    pub broker: NodeId,
    /// The number of partitions that this broker has led before.
    pub before: usize,
    /// The number of partitions that the broker takes over.
    pub added: usize,
}

/// The partitions that have no unfenced replica left after a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OfflinePartitions {
    /// The brokers that fail.
    pub failed: Vec<NodeId>,
    /// The number of partitions.
    pub count: usize,
}

impl PlacerSuite {
    /// Lets each of the named placers create `topics` topics on [your cluster](Self::cluster), and
    /// measures the results. Each topic has `partitions` partitions of `replication_factor`
    /// replicas.
    ///
    /// The charts include the replicas and leaders that were there before. A cluster of more than
    /// 16 brokers gets only a summary with its extremes.
    ///
    /// ```
    /// use quorate_placement::conformance::PlacerSuite;
    /// use quorate_placement::{StripedPlacer, UsableBroker};
    ///
    /// let racks = ["a", "b", "b", "c", "c"];
    /// let brokers = (1..).zip(racks).map(|(id, rack)| UsableBroker::new(id, Some(rack)));
    /// let suite = PlacerSuite::new().cluster(brokers);
    /// let report = suite.report(&[("Kafka", &StripedPlacer)], 10, 12, 3)?;
    /// println!("{report}");
    ///
    /// // Broker 1 is alone in its rack, so it has a replica of every partition.
    /// let alone = &report.placers[0].brokers[0];
    /// assert_eq!((alone.replicas, alone.fair_replicas), (120, 72.0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the suite has no cluster, there is nothing to place, or a placer refuses, panics or
    /// returns an invalid result. The details name the placer.
    pub fn report(
        &self,
        placers: &[(&str, &dyn ReplicaPlacer)],
        topics: usize,
        partitions: i32,
        replication_factor: i16,
    ) -> Result<PlacementReport, Violation<PlacerProperty>> {
        if self.cluster.is_empty() || placers.is_empty() || topics == 0 || partitions <= 0 {
            let details =
                "a report needs a placer, a partition, and brokers from PlacerSuite::cluster";
            return Err(Violation::unchecked(PlacerProperty::Counts, details));
        }

        let spec = PlacementSpec { start_partition: 0, partitions, replication_factor };
        let case = Arc::new(Case {
            seed: self.seed,
            topic: self.new_topic(self.seed),
            spec,
            brokers: self.cluster.clone(),
        });
        let mut report = PlacementReport { topics, spec, placers: Vec::new() };
        for (name, placer) in placers {
            let measured =
                Runner::run(self, *placer, |runner| measure(runner, name, &case, topics));
            report.placers.push(measured.map_err(|violation| Violation {
                details: format!("{name}: {}", violation.details),
                ..violation
            })?);
        }
        Ok(report)
    }
}

fn measure(
    runner: &Runner<'_>,
    name: &str,
    case: &Arc<Case>,
    topics: usize,
) -> Checked<PlacerReport> {
    let mut time = Duration::ZERO;
    let placed = runner.place_repeatedly(case.clone(), Workload::SmallTopics, topics, |case| {
        runner.call(case, |call| {
            let start = cpu_time();
            let result = call.place(call.brokers)?;
            time += cpu_time() - start;
            call.to_indexes(runner.suite, result)
        })
    })?;
    let partitions = placed.map_err(|error| {
        Violation::unchecked(PlacerProperty::Counts, format!("the placer refused with \"{error}\""))
    })?;

    let brokers = &case.brokers;
    let (shares, racks) = runner.call(case, |call| {
        let distribution = Distribution::new(runner.suite, call, &partitions, false);
        Ok((broker_shares(runner.suite, &distribution), distribution.racks()))
    })?;

    let single_brokers: Vec<_> = (0..brokers.len()).map(|at| vec![at]).collect();
    let worst_outage = |failures: &[Vec<usize>]| {
        let outages =
            failures.iter().filter_map(|failed| find_offline(brokers, &partitions, failed));
        outages.max_by_key(|outage| outage.count)
    };
    let worst = |failures: &[Vec<usize>]| {
        let increases =
            failures.iter().filter_map(|failed| fail_over(brokers, &partitions, failed));
        increases.max_by_key(|increase| increase.added)
    };

    // A partition is lost exactly if the failed brokers are its set of replicas.
    let replica_sets = BTreeSet::from_iter(partitions.iter().map(BTreeSet::from_iter)).len();
    let replicas = case.spec.replication_factor as usize;
    let possible_sets: f64 =
        (0..replicas).map(|at| (brokers.len() - at) as f64 / (at + 1) as f64).product();

    let ids = |replicas: &Vec<usize>| replicas.iter().map(|at| brokers[*at].id).collect();
    Ok(PlacerReport {
        name: name.to_owned(),
        partitions: partitions.iter().map(ids).collect(),
        brokers: shares,
        broker_failure: worst(&single_brokers),
        rack_failure: worst(&racks),
        broker_outage: worst_outage(&single_brokers),
        rack_outage: worst_outage(&racks)
            .filter(|_| brokers.iter().any(|broker| broker.rack.is_some())),
        single_replicas_after_rack_failure: racks
            .iter()
            .map(|failed| count_single_replicas(brokers, &partitions, failed))
            .max()
            .unwrap_or(0),
        replica_sets,
        loss_probability: replica_sets as f64 / possible_sets.round(),
        call_time: time.div_f64(topics as f64),
    })
}

fn broker_shares(suite: &PlacerSuite, distribution: &Distribution<'_>) -> Vec<BrokerShare> {
    let Distribution { placed, allowed, .. } = distribution;
    let brokers = &suite.cluster;
    let mut replica_weights = distribution.weights(&Vec::from_iter(0..brokers.len()));
    let mut leader_weights = replica_weights.clone();
    for (at, broker) in brokers.iter().enumerate() {
        leader_weights[at] *= f64::from((suite.leader_weight)(broker));
        if broker.fenced || allowed.as_ref().is_some_and(|allowed| allowed.replicas[at] == 0) {
            replica_weights[at] = 0.0;
        }
        if broker.fenced || allowed.as_ref().is_some_and(|allowed| allowed.leaders[at] == 0) {
            leader_weights[at] = 0.0;
        }
    }

    // The cluster has at least this many partitions.
    let old_leaders: Vec<_> = brokers.iter().map(|broker| broker.leader_count).collect();
    let old_replicas: Vec<_> = brokers.iter().map(|broker| broker.replica_count).collect();
    let old_partitions = old_replicas.iter().copied().fold(old_leaders.iter().sum(), usize::max);
    let partitions = (old_partitions + placed.leaders.iter().sum::<usize>()) as f64;

    let fair_shares = |old: &[usize], new: &[usize], weights: &[f64]| {
        let kept = |at: usize| if weights[at] == 0.0 { old[at] } else { 0 };
        let shared: usize = (0..brokers.len()).map(|at| old[at] + new[at] - kept(at)).sum();
        let shares = divide_by_weight(shared as f64, weights, partitions);
        (0..brokers.len()).map(|at| shares[at] + kept(at) as f64).collect::<Vec<_>>()
    };
    let fair_replicas = fair_shares(&old_replicas, &placed.replicas, &replica_weights);
    let fair_leaders = fair_shares(&old_leaders, &placed.leaders, &leader_weights);

    let shares = brokers.iter().enumerate().map(|(at, broker)| BrokerShare {
        id: broker.id,
        rack: broker.rack.clone(),
        replicas: broker.replica_count + placed.replicas[at],
        new_replicas: placed.replicas[at],
        fair_replicas: fair_replicas[at],
        leaders: broker.leader_count + placed.leaders[at],
        fair_leaders: fair_leaders[at],
    });
    shares.collect()
}

fn find_offline(
    brokers: &[UsableBroker],
    partitions: &[Vec<usize>],
    failed: &[usize],
) -> Option<OfflinePartitions> {
    let is_down = |at: &usize| failed.contains(at) || brokers[*at].fenced;
    let count = partitions.iter().filter(|replicas| replicas.iter().all(is_down)).count();
    let failed = failed.iter().map(|at| brokers[*at].id).collect();
    (count > 0).then_some(OfflinePartitions { failed, count })
}

fn count_single_replicas(
    brokers: &[UsableBroker],
    partitions: &[Vec<usize>],
    failed: &[usize],
) -> usize {
    let is_reduced = |replicas: &&Vec<usize>| {
        let unfenced = replicas.iter().filter(|at| !brokers[**at].fenced);
        unfenced.clone().count() > 1 && unfenced.filter(|at| !failed.contains(at)).count() == 1
    };
    partitions.iter().filter(is_reduced).count()
}

fn fail_over(
    brokers: &[UsableBroker],
    partitions: &[Vec<usize>],
    failed: &[usize],
) -> Option<LeaderIncrease> {
    let mut before = vec![0; brokers.len()];
    let mut added = vec![0; brokers.len()];
    for replicas in partitions {
        before[replicas[0]] += 1;
        let leader = replicas.iter().find(|at| !failed.contains(at) && !brokers[**at].fenced);
        if let Some(&successor) = leader.filter(|leader| **leader != replicas[0]) {
            added[successor] += 1;
        }
    }

    let at = (0..brokers.len()).filter(|at| added[*at] > 0).max_by_key(|at| added[*at])?;
    let failed = failed.iter().map(|at| brokers[*at].id).collect();
    Some(LeaderIncrease { failed, broker: brokers[at].id, before: before[at], added: added[at] })
}

impl PlacementReport {
    /// A title, and one cell for each placer.
    fn row(&self, title: &str, cell: impl Fn(&PlacerReport) -> String) -> Vec<String> {
        [title.to_owned()].into_iter().chain(self.placers.iter().map(cell)).collect()
    }

    /// One row for each broker, or for the extremes of a large cluster. `values` returns a count
    /// and its fair share.
    fn chart(&self, title: &str, values: fn(&BrokerShare) -> (usize, f64)) -> Vec<Vec<String>> {
        let all = self.placers.iter().flat_map(|placer| &placer.brokers).map(values);
        let largest = all.fold(1.0, |largest, (count, fair)| fair.max(count as f64).max(largest));
        let cells = |value: f64| (value / largest * BAR_WIDTH as f64).round() as usize;
        let digits = format!("{largest:.0}").len();

        let draw = |(count, fair): (usize, f64)| {
            let bar = (0..BAR_WIDTH).map(|at| match (at < cells(count as f64), at < cells(fair)) {
                (true, true) => '█',
                (true, false) => '▒',
                (false, true) => '·',
                (false, false) => ' ',
            });
            format!("{} {count:>digits$} (fair: {fair:.0})", String::from_iter(bar))
        };

        let mut rows = vec![Vec::new(), self.row(title, |placer| placer.name.clone())];
        let brokers = self.placers.first().map_or(&[][..], |placer| &placer.brokers);
        if brokers.len() <= MAX_CHART_ROWS {
            for (at, broker) in brokers.iter().enumerate() {
                let rack =
                    broker.rack.as_ref().map(|rack| format!(" in {rack}")).unwrap_or_default();
                rows.push(self.row(&format!("  broker {}{rack}", broker.id), |placer| {
                    placer.brokers.get(at).map(values).map(draw).unwrap_or_default()
                }));
            }
            return rows;
        }

        let excess = |broker: &BrokerShare| {
            let (count, fair) = values(broker);
            (count as f64 - fair) / fair.max(1.0)
        };
        for (title, sign) in
            [("  furthest above its share", 1.0), ("  furthest below its share", -1.0)]
        {
            rows.push(self.row(title, |placer| {
                let extreme = placer
                    .brokers
                    .iter()
                    .max_by(|one, other| (sign * excess(one)).total_cmp(&(sign * excess(other))));
                extreme
                    .map(|broker| format!("{} on broker {}", draw(values(broker)), broker.id))
                    .unwrap_or_default()
            }));
        }
        rows.push(self.row("  within 10 % of their share", |placer| {
            let near = placer.brokers.iter().filter(|broker| excess(broker).abs() <= 0.1);
            format!("{} of {} brokers", near.count(), brokers.len())
        }));
        rows
    }

    /// The worst cases for the new partitions.
    fn failure_rows(&self) -> Vec<Vec<String>> {
        let offline = |outage: &Option<OfflinePartitions>| {
            outage.as_ref().map_or(0, |outage| outage.count).to_string()
        };
        let increase = |increase: &Option<LeaderIncrease>| {
            increase.as_ref().map_or(0, |increase| increase.added).to_string()
        };
        let loss = |placer: &PlacerReport| match 100.0 * placer.loss_probability {
            percent @ ..0.1 => format!("1 in {:.0}", 100.0 / percent),
            percent => format!("{percent:.1} %"),
        };

        let total = self.placers.first().map_or(0, |placer| placer.partitions.len());
        let replicas = self.spec.replication_factor;
        vec![
            Vec::new(),
            self.row(&format!("Of the {total} new partitions, at most so many"), |placer| {
                placer.name.clone()
            }),
            self.row("  have a replica on the same broker", |placer| {
                placer
                    .brokers
                    .iter()
                    .map(|broker| broker.new_replicas)
                    .max()
                    .unwrap_or(0)
                    .to_string()
            }),
            self.row("  go offline when a broker fails", |placer| offline(&placer.broker_outage)),
            self.row("  go offline when a rack fails", |placer| offline(&placer.rack_outage)),
            self.row("  are left with one replica when a rack fails", |placer| {
                placer.single_replicas_after_rack_failure.to_string()
            }),
            self.row("  get the same new leader when a broker fails", |placer| {
                increase(&placer.broker_failure)
            }),
            self.row("  get the same new leader when a rack fails", |placer| {
                increase(&placer.rack_failure)
            }),
            Vec::new(),
            self.row("Different sets of brokers that hold a new partition", |placer| {
                placer.replica_sets.to_string()
            }),
            self.row(
                &format!("Chance that losing {replicas} random broker(s) loses a new partition"),
                loss,
            ),
            self.row("CPU time to place one topic", |placer| format!("{:.1?}", placer.call_time)),
        ]
    }
}

fn write_table(f: &mut fmt::Formatter<'_>, rows: &[Vec<String>]) -> fmt::Result {
    let width =
        |column: usize| rows.iter().filter_map(|row| Some(row.get(column)?.chars().count())).max();
    let widths: Vec<_> = (0..).map_while(width).collect();
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}   "));
        writeln!(f, "{}", String::from_iter(cells).trim_end())?;
    }
    Ok(())
}

impl fmt::Display for PlacementReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlacementSpec { partitions, replication_factor: replicas, .. } = self.spec;
        let topics = self.topics;
        writeln!(
            f,
            "The cluster after adding {topics} topic(s) with {partitions} partition(s) of {replicas} replica(s)"
        )?;
        writeln!(f, "█ within the broker's fair share   ▒ above it   · missing from it")?;

        let mut charts =
            self.chart("All replicas", |broker| (broker.replicas, broker.fair_replicas));
        charts.extend(self.chart("All leaders", |broker| (broker.leaders, broker.fair_leaders)));
        write_table(f, &charts)?;
        write_table(f, &self.failure_rows())
    }
}
