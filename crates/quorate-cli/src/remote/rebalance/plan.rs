//! Computes the new replicas.
//!
//! A reassignment in progress may be copying to a removed broker. The plan cancels that
//! reassignment only if the partition has a leader and no new replica is in sync, because a
//! cancellation deletes the new replicas. Otherwise, and if a cancellation would leave more
//! replicas than the target has, the plan replaces only the removed broker in the target.
//!
//! If such a partition has no leader, the command names it and fails. With Kafka's controllers, the
//! command also fails if every running broker already has a replica of the partition.
//!
//! With the controllers' metadata, a plan adds no violation of a placement rule, and corrects
//! existing violations where it can. A move for the balance never lowers the number of a
//! partition's `spread` domains, but a drain or a repair may.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail};
use quorate::controller::Plugins;
use quorate::placement::rebalance::{
    AssignedPartition, Goal, Measure, PlacementRules, RebalanceError, RebalanceOptions, rebalance,
};
use quorate::placement::{TopicDescriber, UsableBroker};
use quorate::types::NodeId;
use quorate_controller::__private::describe_topic;
use regex::Regex;
use serde::Serialize;

use super::cluster::{ClusterLayout, Ejection, Partition};
use super::report::name_partitions;
use crate::output::ErrorLines;

/// The place of a replica that its broker does not have yet. It is none of the directories, so the
/// planner chooses one.
const NO_DIRECTORY: NodeId = NodeId(-1);

/// What the command was asked to do.
#[derive(Default)]
pub struct PlanOptions<'a> {
    pub measure: Measure,
    /// If there are any, replicas are moved to these brokers only.
    pub added: &'a [i32],
    /// The brokers to drain.
    pub removed: &'a [i32],
    /// Dead brokers among the removed ones. If there are any, only their partitions change, and the
    /// plan waits for no other move.
    pub repaired: &'a [i32],
    /// The topics that may change; `None` for all.
    pub topics: Option<&'a Regex>,
    /// Their placer has the rules, which apply if the cluster was read with the controllers.
    pub plugins: Option<&'a Plugins>,
    /// Whether the plan leaves out the partitions that cannot leave a removed broker. Otherwise
    /// they refuse it.
    pub skips_stuck_partitions: bool,
}

impl PlanOptions<'_> {
    pub fn is_selected(&self, topic: &str) -> bool {
        self.topics.is_none_or(|pattern| pattern.is_match(topic))
    }

    /// Whether brokers are replaced by others, so that nothing else changes.
    pub fn is_replacement(&self) -> bool {
        !self.added.is_empty() && !self.removed.is_empty()
    }

    fn goal(&self) -> Goal {
        if self.is_replacement() || !self.repaired.is_empty() {
            Goal::DrainOnly
        } else if self.topics.is_some() {
            Goal::EachTopic
        } else {
            Goal::Totals
        }
    }

    /// The topics as the placer sees them, in the order of the cluster's. Without the controllers
    /// there are none.
    fn placer_topics<'a>(
        &'a self,
        cluster: &'a ClusterLayout,
    ) -> Vec<Box<dyn TopicDescriber + 'a>> {
        // Defaults in the files of the controllers are not known here.
        static NO_DEFAULTS: BTreeMap<String, String> = BTreeMap::new();

        let (Some(image), Some(plugins)) = (&cluster.image, self.plugins) else {
            return Vec::new();
        };
        cluster
            .topics
            .iter()
            .map(|name| describe_topic(image, name, plugins, NodeId(-1), &NO_DEFAULTS))
            .map(|topic| Box::new(topic) as Box<dyn TopicDescriber>)
            .collect()
    }

    /// Whether a broker is one of those that replicas should be moved to.
    fn is_target(&self, broker: i32) -> bool {
        !self.removed.contains(&broker) && (self.added.is_empty() || self.added.contains(&broker))
    }

    /// Whether the plan may change a partition with these replicas.
    fn may_change(&self, cluster: &ClusterLayout, replicas: &[i32]) -> bool {
        if !self.repaired.is_empty() {
            return replicas.iter().any(|id| self.repaired.contains(id));
        }
        // Balancing could make an ejected broker the preferred leader, or move a replica that is in
        // sync while the ejected one is not.
        replicas.iter().any(|id| self.removed.contains(id))
            || !replicas.iter().any(|id| cluster.is_ejected(*id))
    }

    /// Refuses brokers that do not exist, or cannot do what the options ask for.
    fn validate(&self, cluster: &ClusterLayout) -> anyhow::Result<()> {
        for id in self.added {
            match cluster.brokers.get(id) {
                _ if self.removed.contains(id) => bail!("broker {id} cannot be added and removed"),
                None => bail!("broker {id} is not running, so it cannot be added"),
                Some(broker) if broker.is_cordoned() => bail!(
                    "broker {id} is cordoned, so it cannot be added. Change its cordoned.log.dirs first"
                ),
                Some(_) if cluster.mark(*id).is_some() => bail!(
                    "broker {id} is marked, so it cannot be added. Run `quorate brokers restore {id}` first"
                ),
                Some(_) => {}
            }
        }
        if let Some(id) = self.removed.iter().find(|id| !cluster.has_broker(**id)) {
            bail!("there is no broker {id}: it does not run, and no partition has a replica on it");
        }

        if self.measure == Measure::Bytes
            && let Some((id, _)) =
                cluster.brokers.iter().find(|(_, broker)| broker.is_without_sizes)
        {
            bail!("broker {id} does not report the sizes of its replicas. Use --by replicas");
        }

        let stopped = cluster.stopped_brokers();
        if let Some(id) = stopped.iter().find(|id| !self.removed.contains(id)) {
            bail!(
                "broker {id} is not running. Start it, or move its replicas with --remove-brokers {}",
                join_ids(self.removed.iter().chain(&stopped))
            );
        }
        let used = cluster.brokers.iter().filter(|(id, _)| !self.removed.contains(id));
        let (with_rack, without_rack): (Vec<_>, Vec<_>) =
            used.partition(|(_, broker)| broker.rack.is_some());
        if let (Some(_), Some((id, _))) = (with_rack.first(), without_rack.first()) {
            bail!(
                "broker {id} has no broker.rack, but others have one. Set it on all brokers, or on none"
            );
        }
        Ok(())
    }

    /// What to do so that a broker that is no receiver gets replicas.
    fn advice_for(&self, cluster: &ClusterLayout, id: i32) -> String {
        if cluster.brokers[&id].is_cordoned() {
            format!("Broker {id} could take it, but is cordoned: change its cordoned.log.dirs")
        } else if cluster.is_ejected(id) {
            format!("Broker {id} could take it, but does not respond or copy: repair it")
        } else if cluster.mark(id).is_some() {
            format!("Broker {id} could take it, but is marked: run `quorate brokers restore {id}`")
        } else {
            format!(
                "Broker {id} could take it: use --add-brokers {}",
                join_ids(self.added.iter().chain([&id]))
            )
        }
    }
}

/// Ids as the value of an option.
pub fn join_ids<'a>(ids: impl IntoIterator<Item = &'a i32>) -> String {
    let ids: BTreeSet<&i32> = ids.into_iter().collect();
    ids.iter().map(ToString::to_string).collect::<Vec<String>>().join(",")
}

/// The replicas of a balanced cluster.
#[derive(Default)]
pub struct RebalancePlan {
    /// The brokers of each partition, in the order of the cluster's partitions.
    pub replicas: Vec<Vec<i32>>,
    /// The directories that replicas should be in, by partition and broker. Others keep theirs.
    pub target_directories: BTreeMap<(usize, i32), usize>,
    /// The partitions whose reassignment is cancelled first, and the brokers that they were moving
    /// to.
    pub cancelled_reassignments: BTreeMap<usize, Vec<i32>>,
    /// The partitions whose reassignment cannot finish, and cannot be cancelled either. The plan
    /// changes their targets if it can, and does not wait for the old ones.
    pub blocked_reassignments: BTreeSet<usize>,
    /// The selected partitions that are moving already. The plan starts after that.
    pub moving_partitions: Vec<usize>,
    /// The same in a repair, which does not wait for them.
    pub background_partitions: Vec<usize>,
    /// The partitions that change.
    pub changed_partitions: Vec<usize>,
    /// Other partitions that are not led by their preferred leader.
    pub without_preferred_leader: Vec<usize>,
    /// Sentences about the partitions that are left out because they cannot leave a removed broker.
    pub stuck_reasons: Vec<String>,
}

impl RebalancePlan {
    /// Plans the changes. `cluster` gets the state after the plan's cancellations; the real cluster
    /// does not change.
    pub fn new(
        cluster: &mut ClusterLayout,
        options: &PlanOptions<'_>,
    ) -> anyhow::Result<RebalancePlan> {
        options.validate(cluster)?;
        let selected: Vec<bool> =
            cluster.topics.iter().map(|topic| options.is_selected(topic)).collect();
        let mut plan = RebalancePlan::default();
        plan.cancel_reassignments(cluster, options.removed, &selected);
        let cluster = &*cluster;

        plan.replicas =
            cluster.partitions.iter().map(|partition| partition.replicas.clone()).collect();
        plan.change_blocked_reassignments(cluster, options, &selected)?;

        let blocked = plan.blocked_reassignments.clone();
        let is_movable = |at: usize| {
            let partition = &cluster.partitions[at];
            // A reassignment in progress is left alone, and continued if it keeps a removed broker.
            let is_continued = partition.is_reassigning()
                && !blocked.contains(&at)
                && partition.replicas.iter().any(|id| options.removed.contains(id));
            // Without a leader, new replicas cannot be filled.
            selected[partition.topic]
                && partition.leader >= 0
                && (!partition.is_moving || is_continued)
                && options.may_change(cluster, &partition.replicas)
        };
        plan.balance_brokers(cluster, options, options.goal(), is_movable)?;
        plan.check_racks(cluster, options)?;
        plan.balance_directories(cluster, options, is_movable)?;

        for (at, partition) in cluster.partitions.iter().enumerate() {
            if !selected[partition.topic] {
                continue;
            }
            let can_finish = partition.is_moving && !blocked.contains(&at);
            if can_finish && options.repaired.is_empty() {
                plan.moving_partitions.push(at);
            } else if can_finish {
                plan.background_partitions.push(at);
            }
            if partition.replicas != plan.replicas[at] || plan.directories_of(at).next().is_some() {
                plan.changed_partitions.push(at);
            } else if needs_election(cluster, partition, options) {
                plan.without_preferred_leader.push(at);
            }
        }

        // These partitions may be down to one copy.
        plan.changed_partitions.sort_by_key(|at| !blocked.contains(at));
        Ok(plan)
    }

    /// Whether the plan starts or cancels a move.
    pub fn has_changes(&self) -> bool {
        !self.changed_partitions.is_empty() || !self.cancelled_reassignments.is_empty()
    }

    /// Plans to cancel the reassignments that copy to a removed broker, or may wait forever for a
    /// stopped one, if that [does no harm](Partition::can_cancel).
    fn cancel_reassignments(
        &mut self,
        cluster: &mut ClusterLayout,
        removed: &[i32],
        selected: &[bool],
    ) {
        for (at, partition) in cluster.partitions.iter_mut().enumerate() {
            let is_obstacle = |id: &i32| {
                removed.contains(id)
                    && (partition.adding_replicas.contains(id) || !cluster.brokers.contains_key(id))
            };
            if selected[partition.topic]
                && partition.can_cancel()
                && partition.replicas.iter().any(is_obstacle)
            {
                self.cancelled_reassignments.insert(at, partition.replicas.clone());
                partition.revert_reassignment();
            }
        }
    }

    /// Plans new targets for the remaining reassignments that wait for a removed or stalled broker.
    /// Only such brokers are replaced, so the copies on the others stay.
    fn change_blocked_reassignments(
        &mut self,
        cluster: &ClusterLayout,
        options: &PlanOptions<'_>,
        selected: &[bool],
    ) -> anyhow::Result<()> {
        let stalled = cluster
            .brokers
            .iter()
            .filter(|(_, broker)| matches!(broker.ejection, Some(Ejection::NoProgress)));
        let replaced: Vec<i32> =
            stalled.map(|(id, _)| *id).chain(options.removed.iter().copied()).collect();

        for (at, partition) in cluster.partitions.iter().enumerate() {
            let is_obstacle = |id: &i32| replaced.contains(id) && !partition.isr.contains(id);
            let cannot_finish = partition.leader < 0
                || partition.is_endless()
                || partition.replicas.iter().any(is_obstacle);

            // A stalled move that can be cancelled gets another chance, under the limit of the
            // wait.
            if selected[partition.topic]
                && partition.is_reassigning()
                && cannot_finish
                && !partition.can_cancel()
            {
                self.blocked_reassignments.insert(at);
            }
        }

        // Without a leader, new replicas cannot be filled.
        let mut by_sources: BTreeMap<&[i32], BTreeSet<usize>> = BTreeMap::new();
        for at in
            self.blocked_reassignments.iter().filter(|at| cluster.partitions[**at].leader >= 0)
        {
            by_sources.entry(&cluster.partitions[*at].removing_replicas).or_default().insert(*at);
        }

        for (sources, group) in by_sources {
            let is_movable = |at| group.contains(&at);

            // First try without the brokers that the move leaves. The operator wanted to leave
            // them, and on Kafka's controllers a return to them would be endless.
            let avoided = [&replaced, sources].concat();
            let trial_options = PlanOptions { removed: &avoided, ..*options };
            let mut trial = RebalancePlan { replicas: self.replicas.clone(), ..Default::default() };
            if trial.balance_brokers(cluster, &trial_options, Goal::DrainOnly, is_movable).is_ok()
                && trial.check_racks(cluster, options).is_ok()
            {
                self.replicas = trial.replicas;
            }

            let options = PlanOptions { removed: &replaced, ..*options };
            self.balance_brokers(cluster, &options, Goal::DrainOnly, is_movable)?;
        }
        Ok(())
    }

    /// The partitions whose reassignment cannot finish, and for which the plan has no new target.
    pub fn unresolved_reassignments(&self, cluster: &ClusterLayout) -> impl Iterator<Item = usize> {
        let blocked = self.blocked_reassignments.iter().copied();
        blocked.filter(|at| cluster.partitions[*at].replicas == self.replicas[*at])
    }

    /// Changes the brokers of the movable partitions.
    fn balance_brokers(
        &mut self,
        cluster: &ClusterLayout,
        options: &PlanOptions<'_>,
        goal: Goal,
        is_movable: impl Fn(usize) -> bool,
    ) -> anyhow::Result<()> {
        let used = cluster.brokers.iter().filter(|(id, _)| !options.removed.contains(id));
        let brokers: Vec<UsableBroker> =
            used.clone().map(|(id, _)| cluster.usable_broker(*id)).collect();
        let receivers: Vec<NodeId> = used
            .filter(|(id, broker)| {
                let is_usable = !broker.is_cordoned() && broker.ejection.is_none();
                options.is_target(**id) && is_usable && cluster.mark(**id).is_none()
            })
            .map(|(id, _)| NodeId(*id))
            .collect();
        let mut assigned: Vec<AssignedPartition> = cluster
            .partitions
            .iter()
            .enumerate()
            .map(|(at, partition)| AssignedPartition {
                topic_number: partition.topic,
                replicas: self.replicas[at].iter().map(|id| NodeId(*id)).collect(),
                replica_bytes: partition.bytes,
                is_movable: is_movable(at),
            })
            .collect();

        let topics = options.placer_topics(cluster);
        let topics: Vec<_> = topics.iter().map(|topic| &**topic).collect();
        let removed: Vec<_> = options.removed.iter().map(|id| cluster.usable_broker(*id)).collect();
        let mut planner_options = RebalanceOptions::default();
        planner_options.measure = options.measure;
        planner_options.goal = goal;
        planner_options.receivers = Some(&receivers);
        planner_options.rules = options.plugins.map(|plugins| PlacementRules {
            placer: plugins.placer(),
            topics: &topics,
            removed: &removed,
        });

        // This ends: each pass makes another partition immovable.
        loop {
            let error = match rebalance(&brokers, &assigned, planner_options) {
                Ok(balanced) => {
                    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|id| id.0).collect();
                    self.replicas = balanced.into_iter().map(ids).collect();
                    return Ok(());
                }
                Err(error) => error,
            };

            let (stuck, reasons) = explain_planner_error(cluster, options, &receivers, &error);
            if !options.skips_stuck_partitions || !stuck.iter().any(|at| assigned[*at].is_movable) {
                bail!(ErrorLines(reasons));
            }
            stuck.iter().for_each(|at| assigned[*at].is_movable = false);
            self.stuck_reasons.extend(reasons);
        }
    }

    /// Refuses a plan that puts a partition into fewer racks because a broker in another rack gets
    /// no replicas.
    fn check_racks(
        &self,
        cluster: &ClusterLayout,
        options: &PlanOptions<'_>,
    ) -> anyhow::Result<()> {
        // The rack of a stopped broker is not known. It counts as a rack of its own.
        let rack =
            |id: &i32| cluster.brokers.get(id).map(|broker| broker.rack.as_deref()).ok_or(*id);
        // The other rack may have no broker that the rules of a topic allow.
        let topics = options.placer_topics(cluster);
        let has_rules: Vec<_> = topics
            .iter()
            .map(|topic| {
                options
                    .plugins
                    .is_some_and(|plugins| plugins.placer().check_rules(&**topic, &[]).is_some())
            })
            .collect();

        for (at, new) in self.replicas.iter().enumerate() {
            let old = &cluster.partitions[at].replicas;
            let [before, after] =
                [old, new].map(|ids| ids.iter().map(rack).collect::<BTreeSet<_>>());
            if after.len() >= before.len()
                || has_rules.get(cluster.partitions[at].topic) == Some(&true)
            {
                continue;
            }

            // A replica in a worse rack is better than none. A later plan moves it, when the
            // ejected broker works.
            let is_remaining =
                |id: &&i32| !options.removed.contains(id) && !cluster.is_ejected(**id);
            let mut remaining = cluster.brokers.keys().filter(is_remaining);
            if let Some(id) = remaining.find(|id| !after.contains(&rack(id))) {
                bail!(
                    "a replica of {} would move to a rack that has one already. {}",
                    cluster.partition_name(at),
                    options.advice_for(cluster, *id)
                );
            }
        }
        Ok(())
    }

    /// Distributes the replicas of each broker among its directories.
    ///
    /// The planner only knows brokers. So it gets each directory as a broker, whose id is the index
    /// of the directory.
    fn balance_directories(
        &mut self,
        cluster: &ClusterLayout,
        options: &PlanOptions<'_>,
        is_movable: impl Fn(usize) -> bool,
    ) -> anyhow::Result<()> {
        let mut on_broker: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
        for (at, replicas) in self.replicas.iter().enumerate() {
            for id in replicas {
                on_broker.entry(*id).or_default().push(at);
            }
        }

        let brokers = cluster.brokers.iter().filter(|(_, broker)| broker.ejection.is_none());
        for (id, broker) in
            brokers.filter(|(id, broker)| broker.directories.len() > 1 && options.is_target(**id))
        {
            let held = on_broker.remove(id).unwrap_or_default();
            let replicas: Vec<AssignedPartition> =
                held.iter()
                    .map(|at| {
                        let partition = &cluster.partitions[*at];
                        let is_new = !partition.replicas.contains(id);
                        let location = partition.location(*id).filter(|_| !is_new);
                        AssignedPartition {
                            topic_number: partition.topic,
                            replicas: vec![location.map_or(NO_DIRECTORY, |location| {
                                NodeId(location.directory as i32)
                            })],
                            replica_bytes: partition.bytes,
                            is_movable: is_new
                                || is_movable(*at) && !partition.is_moving && location.is_some(),
                        }
                    })
                    .collect();

            let as_brokers: Vec<UsableBroker> = (0..broker.directories.len() as i32)
                .map(|index| UsableBroker::new(index, None))
                .collect();
            let receivers: Vec<NodeId> = as_brokers
                .iter()
                .zip(&broker.directories)
                .filter(|(_, directory)| !directory.is_cordoned)
                .map(|(as_broker, _)| as_broker.id)
                .collect();
            let measure = options.measure;
            let goal = options.goal();
            let mut options = RebalanceOptions::default();
            options.measure = measure;
            options.goal = goal;
            options.receivers = Some(&receivers);
            let balanced = rebalance(&as_brokers, &replicas, options)
                .with_context(|| format!("cannot balance the directories of broker {id}"))?;

            for ((at, old), new) in held.into_iter().zip(&replicas).zip(balanced) {
                if new != old.replicas
                    && let Some(directory) = new.first()
                {
                    self.target_directories.insert((at, *id), directory.0 as usize);
                }
            }
        }
        Ok(())
    }

    /// The brokers and the directories that the plan chooses for replicas of a partition.
    pub fn directories_of(&self, partition: usize) -> impl Iterator<Item = (i32, usize)> {
        let chosen = self.target_directories.range((partition, i32::MIN)..=(partition, i32::MAX));
        chosen.map(|((_, broker), directory)| (*broker, *directory))
    }

    /// The brokers that get a replica of a partition, by this plan or by a reassignment in
    /// progress.
    pub fn receiving_brokers(
        &self,
        cluster: &ClusterLayout,
        partition: usize,
    ) -> impl Iterator<Item = i32> {
        let old = &cluster.partitions[partition];
        self.replicas[partition]
            .iter()
            .copied()
            .filter(|id| !old.replicas.contains(id) || old.adding_replicas.contains(id))
    }

    /// The directories of a broker that have a replica before and after.
    pub fn old_and_new_directory(
        &self,
        cluster: &ClusterLayout,
        partition: usize,
        broker: i32,
    ) -> [Option<usize>; 2] {
        let before = &cluster.partitions[partition];
        let is_new = !before.replicas.contains(&broker);
        let old = before.location(broker).filter(|_| !is_new).map(|location| location.directory);
        let new = match self.target_directories.get(&(partition, broker)) {
            Some(planned) => Some(*planned),
            None if !self.replicas[partition].contains(&broker) => None,
            // The broker has only one directory.
            None if is_new => Some(0),
            None => old,
        };
        [old, new]
    }

    /// The changes in the format of `kafka-reassign-partitions`.
    pub fn reassignment_file<'a>(&'a self, cluster: &'a ClusterLayout) -> ReassignmentFile<'a> {
        let partitions = self.changed_partitions.iter().map(|at| {
            let partition = &cluster.partitions[*at];
            let directories = self.replicas[*at].iter().map(|id| {
                let directory = self.target_directories.get(&(*at, *id));
                directory
                    .map_or("any", |directory| &cluster.brokers[id].directories[*directory].path)
            });
            ReassignedPartition {
                topic: &cluster.topics[partition.topic],
                partition: partition.index,
                replicas: &self.replicas[*at],
                log_dirs: directories.collect(),
            }
        });
        ReassignmentFile { version: 1, partitions: partitions.collect() }
    }
}

/// The JSON that `kafka-reassign-partitions` reads.
#[derive(Serialize)]
pub struct ReassignmentFile<'a> {
    partitions: Vec<ReassignedPartition<'a>>,
    version: i32,
}

/// The new replicas of a partition, and their directories.
#[derive(Serialize)]
struct ReassignedPartition<'a> {
    log_dirs: Vec<&'a str>,
    partition: i32,
    replicas: &'a [i32],
    topic: &'a str,
}

/// The partitions that an error of the planner is about, and sentences that say what to do.
fn explain_planner_error(
    cluster: &ClusterLayout,
    options: &PlanOptions<'_>,
    receivers: &[NodeId],
    error: &RebalanceError,
) -> (Vec<usize>, Vec<String>) {
    // For some errors the planner names only the first partition. Thousands may follow.
    match error {
        RebalanceError::TooFewBrokers { partition, brokers, .. } => {
            let name = cluster.partition_name(*partition);
            let reason = format!(
                "cannot balance {name}: {error}. Add a broker, or lower the replication factor"
            );
            (
                find_partitions(cluster, |partition| partition.replicas.len() > *brokers),
                vec![reason],
            )
        }
        RebalanceError::NoReceiver { partition } => {
            let stuck = find_partitions(cluster, |partition| {
                lacks_receivers(partition, options, receivers)
            });
            (stuck, vec![explain_missing_receiver(cluster, options, receivers, *partition)])
        }
        RebalanceError::Undrainable { partitions } => {
            let stuck =
                partitions.iter().map(|violation| (violation.partition, violation.reason.as_str()));
            (
                partitions.iter().map(|violation| violation.partition).collect(),
                explain_rules(cluster, stuck),
            )
        }
        _ => (Vec::new(), vec![format!("cannot balance the cluster: {error}")]),
    }
}

fn find_partitions(cluster: &ClusterLayout, matches: impl Fn(&Partition) -> bool) -> Vec<usize> {
    (0..cluster.partitions.len()).filter(|at| matches(&cluster.partitions[*at])).collect()
}

/// Whether more replicas of the partition have to move than brokers can take.
fn lacks_receivers(partition: &Partition, options: &PlanOptions<'_>, receivers: &[NodeId]) -> bool {
    let leaving = partition.replicas.iter().filter(|id| options.removed.contains(id)).count();
    let free = receivers.iter().filter(|id| !partition.replicas.contains(&id.0));
    free.take(leaving).count() < leaving
}

fn explain_missing_receiver(
    cluster: &ClusterLayout,
    options: &PlanOptions<'_>,
    receivers: &[NodeId],
    partition: usize,
) -> String {
    let replicas = &cluster.partitions[partition].replicas;
    let mut others = cluster.brokers.keys().filter(|id| !options.removed.contains(id));
    let other = others.find(|id| !receivers.contains(&NodeId(**id)) && !replicas.contains(id));
    format!(
        "there is no broker for a replica of {}. {}",
        cluster.partition_name(partition),
        other.map_or_else(String::new, |id| options.advice_for(cluster, *id))
    )
}

/// A sentence for each placement rule that holds partitions back.
fn explain_rules<'a>(
    cluster: &ClusterLayout,
    stuck: impl Iterator<Item = (usize, &'a str)>,
) -> Vec<String> {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (partition, reason) in stuck {
        by_reason.entry(reason).or_default().push(cluster.partition_name(partition));
    }

    let explain = |(reason, names): (&&str, &Vec<String>)| {
        format!(
            "the placement rules allow no other broker for {}: {reason}",
            name_partitions(names)
        )
    };
    by_reason.iter().map(explain).collect()
}

/// Whether a partition that keeps its replicas should get its preferred leader.
fn needs_election(
    cluster: &ClusterLayout,
    partition: &Partition,
    options: &PlanOptions<'_>,
) -> bool {
    let Some(&preferred) = partition.replicas.first() else { return false };
    // A replacement only completes the elections of an interrupted run.
    let is_asked = !options.is_replacement() || options.added.contains(&preferred);
    is_asked
        && partition.leader >= 0
        && preferred != partition.leader
        && !partition.is_offline(preferred)
        && cluster.mark(preferred).is_none()
}
