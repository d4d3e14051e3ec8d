//! Distributes preferred leaders among the brokers that have the replicas.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::NodeId;

use super::loads::{BalanceLoads, BrokerLoads};
use super::{AssignedPartition, PlannedPartition};

/// The preferred leaders of a cluster.
pub(super) struct LeaderBalancer {
    partitions: Vec<PlannedPartition>,
    /// The movable partitions that each broker leads.
    led_partitions: Vec<BTreeSet<usize>>,
    /// The number of partitions that each broker leads.
    loads: BrokerLoads<usize>,
    /// The number of partitions of each topic that each broker leads.
    topic_leader_counts: BTreeMap<(usize, usize), usize>,
    /// Whether transfers that make the leaders of a topic less even are forbidden.
    keeps_topics_spread: bool,
}

/// A partition that gets another leader.
#[derive(Clone, Copy)]
struct LeaderTransfer {
    partition: usize,
    from: usize,
}

impl LeaderBalancer {
    /// All replicas of movable partitions must be on these brokers.
    pub(super) fn new(ids: &[NodeId], all: &[AssignedPartition]) -> LeaderBalancer {
        let mut partitions = Vec::new();
        let mut led_partitions = vec![BTreeSet::new(); ids.len()];
        let mut counts = vec![0; ids.len()];
        let mut topic_leader_counts = BTreeMap::new();
        let position = |id: &NodeId| ids.binary_search(id).ok();

        for (index, partition) in all.iter().enumerate() {
            let Some(leader) = partition.replicas.first().and_then(position) else {
                continue;
            };
            counts[leader] += 1;
            *topic_leader_counts.entry((partition.topic_number, leader)).or_default() += 1;
            if partition.is_movable {
                led_partitions[leader].insert(partitions.len());
                partitions.push(PlannedPartition {
                    index,
                    topic_number: partition.topic_number,
                    replicas: partition.replicas.iter().filter_map(position).collect(),
                    replica_bytes: partition.replica_bytes,
                });
            }
        }

        LeaderBalancer {
            partitions,
            led_partitions,
            loads: BrokerLoads::new(counts),
            topic_leader_counts,
            keeps_topics_spread: false,
        }
    }

    /// Forbids transfers that make the leaders of a topic less even.
    pub(super) fn keep_topics_spread(&mut self) {
        self.keeps_topics_spread = true;
    }

    fn can_transfer(&self, partition: usize, from: usize, to: usize) -> bool {
        let topic = self.partitions[partition].topic_number;
        let led = |broker| self.topic_leader_counts.get(&(topic, broker)).copied().unwrap_or(0);
        !self.keeps_topics_spread || led(from) > led(to)
    }

    /// Finds a short way to relieve a broker: it transfers a partition to a second broker, which transfers another
    /// one to a third broker, and so on until a broker leads at least two partitions fewer than the first. `lowest`
    /// is the broker that leads the fewest.
    /// Returns the last broker, and the transfer to each broker, or all reached brokers if there is no such way.
    fn find_transfers(
        &self,
        first: usize,
        lowest: usize,
    ) -> Result<(usize, Vec<Option<LeaderTransfer>>), Vec<usize>> {
        let brokers = self.led_partitions.len();
        let mut transfers: Vec<Option<LeaderTransfer>> = vec![None; brokers];
        let mut is_reached = vec![false; brokers];
        is_reached[first] = true;
        let mut reached_last = vec![first];

        while !reached_last.is_empty() {
            let mut reached = Vec::new();
            for from in reached_last {
                for &partition in &self.led_partitions[from] {
                    for &to in &self.partitions[partition].replicas {
                        if !is_reached[to] && self.can_transfer(partition, from, to) {
                            is_reached[to] = true;
                            transfers[to] = Some(LeaderTransfer { partition, from });
                            if to == lowest {
                                return Ok((to, transfers));
                            }
                            reached.push(to);
                        }
                    }
                }
            }

            let least = reached.iter().copied().min_by_key(|to| (self.loads.get(*to), *to));
            if let Some(last) = least.filter(|to| self.loads.get(*to) + 2 <= self.loads.get(first))
            {
                return Ok((last, transfers));
            }
            reached_last = reached;
        }

        // None of them leads fewer than the first one minus 1, so none of them can relieve another one.
        Err((0..brokers).filter(|broker| is_reached[*broker]).collect())
    }

    pub(super) fn into_movable_partitions(self) -> Vec<PlannedPartition> {
        self.partitions
    }
}

impl BalanceLoads for LeaderBalancer {
    type Load = usize;

    fn loads(&self) -> &BrokerLoads<usize> {
        &self.loads
    }

    fn relieve_broker(&mut self, broker: usize) -> Result<(), Vec<usize>> {
        // With a difference of one, a transfer would only swap the loads of the two brokers.
        let lowest = self.loads.next_broker_by_load(None).unwrap_or(broker);
        if self.loads.get(lowest) + 2 > self.loads.get(broker) {
            return Err(vec![broker]);
        }

        let (last, transfers) = self.find_transfers(broker, lowest)?;
        let mut to = last;
        while let Some(LeaderTransfer { partition, from }) = transfers[to] {
            let replicas = &mut self.partitions[partition].replicas;
            let slot = replicas.iter().position(|at| *at == to).unwrap_or(0);
            replicas.swap(0, slot);
            self.led_partitions[from].remove(&partition);
            self.led_partitions[to].insert(partition);

            let topic = self.partitions[partition].topic_number;
            self.topic_leader_counts.entry((topic, from)).and_modify(|count| *count -= 1);
            *self.topic_leader_counts.entry((topic, to)).or_default() += 1;
            to = from;
        }

        self.loads.set_load(broker, self.loads.get(broker) - 1);
        self.loads.set_load(last, self.loads.get(last) + 1);
        Ok(())
    }
}
