//! The partitions that need attention, now or after some brokers have stopped.
//!
//! The minimum ISR of a partition is `min.insync.replicas` as its leader resolves it: from the
//! topic, the broker, the cluster, or the properties file. It is at most the number of replicas, as
//! in Kafka. The metadata does not contain the files of brokers, so the controller's own file
//! stands in for them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use quorate_controller::__private::SuccessorSearch;
use quorate_controller::ControllerConfig;
use quorate_metadata::__private::{Durability, parse_min_isr};
use quorate_metadata::{ConfigKind, MetadataImage, Partition, Topic};
use quorate_types::NodeId;

use super::shards::{OverdueShards, ShardCheck, ShardHealth};
use super::{MAX_EXAMPLES, Problem, ProblemKind, format_count};

pub(crate) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// `min.insync.replicas` in the controller's properties file, or else Kafka's default.
pub fn default_min_isr(config: &ControllerConfig) -> usize {
    config
        .static_configs
        .get(MIN_INSYNC_REPLICAS)
        .and_then(|value| parse_min_isr(value))
        .unwrap_or(1)
}

/// A partition that needs attention. It is displayed as one line with its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionExample {
    /// The name of its topic.
    pub topic: Arc<str>,
    /// The partition's index.
    pub index: i32,
    /// The partition's leader.
    pub leader: Option<NodeId>,
    /// The partition's replicas.
    pub replicas: Vec<NodeId>,
    /// The partition's in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The partition's effective minimum ISR.
    pub min_isr: usize,
    /// For a shard of a single-owner topic: its phase, its worker and its last failure, in words.
    /// The failure is text from the worker, so it has to be escaped.
    pub shard_state: Option<String>,
    /// What an offline partition waits for, in words. Only the active controller knows that.
    pub offline_reason: Option<String>,
}

impl PartitionExample {
    pub(super) fn new(
        topic: Topic<'_>,
        index: i32,
        partition: &Partition,
        min_isr: usize,
    ) -> PartitionExample {
        PartitionExample {
            topic: topic.name().clone(),
            index,
            leader: partition.leader,
            replicas: partition.replicas.to_vec(),
            isr: partition.isr.to_vec(),
            min_isr,
            shard_state: None,
            offline_reason: None,
        }
    }
}

impl fmt::Display for PartitionExample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &[NodeId]| match ids {
            [] => "none".to_owned(),
            ids => ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(","),
        };
        let PartitionExample { topic, index, leader, replicas, isr, min_isr, .. } = self;
        if let Some(state) = &self.shard_state {
            return write!(f, "{topic}-{index}: {state}");
        }

        let leader = list(leader.as_slice());
        let replicas = list(replicas);
        let isr = list(isr);
        write!(f, "{topic}-{index}: leader {leader}, replicas {replicas}, ")?;
        write!(f, "ISR {isr}, minimum ISR {min_isr}")?;
        self.offline_reason.iter().try_for_each(|reason| write!(f, "; {reason}"))
    }
}

/// The partitions in one state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionList {
    /// Their number.
    pub count: usize,
    /// The first [`MAX_EXAMPLES`] of them, by name and index.
    pub examples: Vec<PartitionExample>,
}

impl PartitionList {
    pub(super) fn add(&mut self, example: impl FnOnce() -> PartitionExample) {
        self.count += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(example());
        }
    }
}

/// The partitions that need attention. Each partition is in one list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionHealth {
    /// Partitions without a leader.
    pub offline: PartitionList,
    /// Partitions with a leader that refuses writes with `acks=all`.
    pub below_min_isr: PartitionList,
    /// Partitions that have their minimum ISR, but fewer in-sync replicas than their replication
    /// factor. As in Kafka, the replicas that a reassignment adds do not raise that factor.
    pub under_replicated: PartitionList,
    /// Partitions of single-owner topics, which are in none of the other lists.
    pub shards: ShardHealth,
}

impl PartitionHealth {
    /// Checks all partitions. `default_min_isr` applies where the metadata sets no
    /// `min.insync.replicas`; see [`default_min_isr`].
    ///
    /// This takes about 1.6 s for ten million partitions or a million topics, unless all replicas
    /// are in sync. Do not call it on the event loop of a node.
    pub fn scan(
        image: &MetadataImage,
        default_min_isr: usize,
        overdue: OverdueShards,
    ) -> PartitionHealth {
        let mut scan = PartitionScan::new(image.clone(), default_min_isr, overdue, None);
        scan.run_step(usize::MAX);
        scan.health
    }

    /// The offline partitions, those that lack in-sync replicas, and the shards that need
    /// attention.
    pub fn problems(&self) -> Vec<Problem> {
        let count =
            |list: &PartitionList| format_count(list.count, "partition is", "partitions are");
        let mut problems = self.problems_with_summaries(
            format!("{} offline", count(&self.offline)),
            format!(
                "{} below the minimum ISR, so writes with acks=all fail",
                count(&self.below_min_isr)
            ),
        );

        if self.under_replicated.count > 0 {
            let summary = format!("{} under-replicated", count(&self.under_replicated));
            problems.push(Problem {
                partitions: self.under_replicated.clone(),
                ..Problem::new(ProblemKind::UnderReplicatedPartitions, None, summary)
            });
        }
        problems.extend(self.shards.problems());
        problems
    }

    /// The same for the result of a scan without `node`.
    pub(crate) fn problems_without(&self, node: NodeId) -> Vec<Problem> {
        let start = |list: &PartitionList| {
            format!("Without node {node}, {}", format_count(list.count, "partition", "partitions"))
        };
        let mut problems = self.problems_with_summaries(
            format!("{} would be offline", start(&self.offline)),
            format!("{} would be below the minimum ISR", start(&self.below_min_isr)),
        );
        problems.extend(self.shards.problems_without(node));
        problems
    }

    fn problems_with_summaries(&self, offline: String, below_min_isr: String) -> Vec<Problem> {
        let lists = [
            (ProblemKind::OfflinePartitions, &self.offline, offline),
            (ProblemKind::PartitionsBelowMinIsr, &self.below_min_isr, below_min_isr),
        ];
        let problems = lists.into_iter().filter(|(_, list, _)| list.count > 0);
        problems
            .map(|(kind, list, summary)| Problem {
                partitions: list.clone(),
                ..Problem::new(kind, None, summary)
            })
            .collect()
    }
}

/// The assumption that only some brokers remain.
#[derive(Debug)]
pub(crate) struct Outage {
    pub(crate) live_brokers: BTreeSet<NodeId>,
    /// Whether the node that stops is a worker.
    pub(crate) stops_worker: bool,
    /// It has only the live workers.
    pub(crate) successors: SuccessorSearch,
    /// Whether to leave out the partitions that need all their replicas.
    pub(crate) ignores_non_redundant: bool,
}

/// A check of all partitions of an image, in steps.
#[derive(Debug)]
pub(crate) struct PartitionScan {
    pub(crate) health: PartitionHealth,
    /// The partitions that need all their replicas and lose one in the outage, ignored or not.
    pub(crate) non_redundant_count: usize,
    image: MetadataImage,
    outage: Option<Outage>,
    shards: ShardCheck,
    cluster_min_isr: usize,
    broker_min_isr: BTreeMap<NodeId, usize>,
    /// The topic and the partition at which the next step begins; `None` at the end.
    next: Option<(Arc<str>, i32)>,
}

impl PartitionScan {
    pub(crate) fn new(
        image: MetadataImage,
        default_min_isr: usize,
        overdue: OverdueShards,
        outage: Option<Outage>,
    ) -> PartitionScan {
        let settings = Durability::new(&image);
        let cluster_min_isr = settings.min_isr(None);
        let broker_min_isr =
            image.configs().resources_of(ConfigKind::BROKER).filter_map(|broker| {
                let id = NodeId(broker.name.parse().ok()?);
                Some((id, settings.of_node(id).min_isr(None)?))
            });

        // The indexes show a healthy cluster without a look at any partition.
        let topics = image.topics();
        let loses_broker = outage.as_ref().is_some_and(|outage| {
            image.brokers().any(|broker| !outage.live_brokers.contains(&broker.id))
        });
        let shards = ShardCheck::new(&image, overdue);
        let is_healthy = !loses_broker
            && !shards.has_candidates(&image)
            && topics.leaderless_count() == 0
            && topics.are_all_in_sync();

        PartitionScan {
            health: PartitionHealth::default(),
            non_redundant_count: 0,
            cluster_min_isr: cluster_min_isr.unwrap_or(default_min_isr),
            broker_min_isr: broker_min_isr.collect(),
            next: (!is_healthy).then(|| ("".into(), 0)),
            image,
            outage,
            shards,
        }
    }

    /// Checks at most `limit` more partitions. Returns whether the scan is complete.
    pub(crate) fn run_step(&mut self, mut limit: usize) -> bool {
        let Some((first_topic, mut first_index)) = self.next.take() else {
            return true;
        };

        let image = self.image.clone();
        for topic in image.topics().iter_from(&first_topic) {
            let topic_min_isr = Durability::new(&image).own_min_isr(topic.name());

            for (index, partition) in topic.partitions_from(std::mem::take(&mut first_index)) {
                if limit == 0 {
                    self.next = Some((topic.name().clone(), index));
                    return false;
                }
                limit -= 1;

                let health = &mut self.health.shards;
                if !topic.is_single_owner() {
                    self.check_partition(topic, index, &partition, topic_min_isr);
                } else if let Some(outage) = &mut self.outage {
                    self.shards.check_shard_in_outage(
                        health,
                        &image,
                        outage,
                        (topic, index, &partition),
                    );
                } else {
                    self.shards.check_shard(health, &image, topic, index, &partition);
                }
            }
        }
        true
    }

    fn check_partition(
        &mut self,
        topic: Topic<'_>,
        index: i32,
        partition: &Partition,
        topic_min_isr: Option<usize>,
    ) {
        let is_live = |id: &&NodeId| {
            self.outage.as_ref().is_none_or(|outage| outage.live_brokers.contains(*id))
        };
        let in_sync = partition.isr.iter().filter(is_live).count();
        let replicas = partition.replicas.len();
        let is_offline = partition.leader.is_none() || in_sync == 0;
        if !is_offline && in_sync >= replicas {
            return;
        }

        // If the leader stops, any replica can succeed it, so the strictest setting counts.
        let of_broker = |id| self.broker_min_isr.get(id).copied().unwrap_or(self.cluster_min_isr);
        let of_leader = || match partition.leader.as_ref().filter(is_live) {
            Some(leader) => of_broker(leader),
            None => partition.replicas.iter().map(of_broker).max().unwrap_or(1),
        };

        // A leader without a Kafka listener is built on the library, and so ignores unfinished
        // copies.
        let leader = partition.leader.and_then(|leader| self.image.broker(leader));
        let is_ignored = |node: &&NodeId| {
            partition.is_unfinished_copy(**node)
                && leader.is_some_and(|broker| broker.endpoints.is_empty())
        };
        let counted = replicas - partition.adding.iter().filter(is_ignored).count();
        let min_isr = topic_min_isr.unwrap_or_else(of_leader).min(counted);

        // Waiting does not help such a partition. It does help one of several replicas that would
        // go offline.
        if let Some(outage) = &self.outage
            && min_isr == counted
            && (!is_offline || replicas == 1)
        {
            self.non_redundant_count += 1;
            if outage.ignores_non_redundant {
                return;
            }
        }

        let list = if is_offline {
            &mut self.health.offline
        } else if in_sync < min_isr {
            &mut self.health.below_min_isr
        } else if in_sync + partition.adding.len() < replicas {
            &mut self.health.under_replicated
        } else {
            return;
        };
        list.add(|| PartitionExample::new(topic, index, partition, min_isr));
    }
}
