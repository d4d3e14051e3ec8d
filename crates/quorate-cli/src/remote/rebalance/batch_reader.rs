//! Reads how far the moves of a batch are.

use std::collections::BTreeSet;

use quorate::protocol::messages::describe_log_dirs::DescribeLogDirsResponse;
use quorate::types::ErrorCode;

use super::plan::RebalancePlan;
use super::progress::CopyState;
use super::requests::PartitionRequests;

/// A reassignment in progress, and a broker whose replica it is waiting for.
pub struct AwaitedReplica {
    pub partition: usize,
    pub broker: i32,
}

pub struct BatchReader<'a> {
    requests: PartitionRequests<'a>,
    plan: &'a RebalancePlan,
    partitions: BTreeSet<usize>,
    /// The brokers that get a replica, or move one to another directory.
    receivers: BTreeSet<i32>,
}

impl<'a> BatchReader<'a> {
    pub fn new(requests: PartitionRequests<'a>, plan: &'a RebalancePlan, batch: &[usize]) -> Self {
        let mut receivers = BTreeSet::new();
        for at in batch {
            receivers.extend(plan.receiving_brokers(requests.cluster, *at));
            receivers.extend(plan.directories_of(*at).map(|(broker, _)| broker));
            let locations = requests.cluster.partitions[*at].locations.iter();
            receivers.extend(
                locations.filter(|location| location.is_future).map(|future| future.broker),
            );
        }
        BatchReader { requests, plan, partitions: batch.iter().copied().collect(), receivers }
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    pub fn reports_sizes(&self, id: i32) -> bool {
        self.requests.cluster.brokers.get(&id).is_some_and(|broker| !broker.is_without_sizes)
    }

    /// The partitions of the batch that are still being reassigned.
    pub fn read_moving(&self) -> anyhow::Result<Vec<usize>> {
        Ok(self.requests.read_reassigning()?.intersection(&self.partitions).copied().collect())
    }

    pub fn read_awaited_replicas(&self, moving: &[usize]) -> anyhow::Result<Vec<AwaitedReplica>> {
        let BatchReader { requests: PartitionRequests { cluster, .. }, plan, .. } = self;
        let mut awaited = Vec::new();
        if moving.is_empty() {
            return Ok(awaited);
        }

        let current = self.requests.read_partitions(moving)?;
        for (at, state) in moving.iter().filter_map(|at| Some((*at, current.get(at)?))) {
            let is_new =
                |id: &i32| plan.receiving_brokers(cluster, at).any(|receiver| receiver == *id);
            let is_lagging =
                |id: &&i32| plan.replicas[at].contains(id) && !state.isr_nodes.contains(id);
            let (new, old): (Vec<i32>, Vec<i32>) =
                state.replica_nodes.iter().filter(is_lagging).partition(|id| is_new(id));

            // Some releases of Kafka also wait for the replicas that stay.
            let brokers = if new.is_empty() { old } else { new };
            for broker in brokers {
                awaited.push(AwaitedReplica { partition: at, broker });
            }
        }
        Ok(awaited)
    }

    /// What the receivers have of the partitions, and the error of each receiver that does not
    /// respond.
    pub fn read_copy_state(
        &self,
        awaited: &[AwaitedReplica],
    ) -> (CopyState, Vec<(i32, anyhow::Error)>) {
        let mut state = CopyState::default();
        let mut errors = Vec::new();
        for replica in awaited {
            state.pending.entry(replica.broker).or_default().count += 1;
        }
        for id in self.receivers.iter().copied().filter(|id| self.reports_sizes(*id)) {
            match self.requests.read_sizes(id, &self.partitions) {
                Ok(described) => self.add_sizes(&mut state, id, &described, awaited),
                Err(error) => {
                    // It may be moving a replica between its directories.
                    state.pending.entry(id).or_default();
                    errors.push((id, error));
                }
            }
        }
        (state, errors)
    }

    fn add_sizes(
        &self,
        state: &mut CopyState,
        id: i32,
        described: &DescribeLogDirsResponse,
        awaited: &[AwaitedReplica],
    ) {
        let BatchReader { requests: PartitionRequests { cluster, .. }, plan, .. } = self;
        if described.results.iter().any(|directory| directory.error_code != ErrorCode::None) {
            state.broker_with_failed_disk = Some(id);
        }

        let own = awaited.iter().filter(|replica| replica.broker == id);
        let awaited = BTreeSet::from_iter(own.map(|replica| replica.partition));
        for topic in described.results.iter().flat_map(|directory| &directory.topics) {
            for replica in &topic.partitions {
                let at = cluster.partition_position(&topic.name, replica.partition_index);
                let Some(at) = at.filter(|at| self.partitions.contains(at)) else { continue };
                let bytes = u64::try_from(replica.partition_size).unwrap_or(0);

                if plan.receiving_brokers(cluster, at).any(|receiver| receiver == id) {
                    state.copied_bytes = state.copied_bytes.saturating_add(bytes);
                }
                // A replica that is in sync grows with its producers, which would hide a stall of
                // the others.
                if replica.is_future_key || awaited.contains(&at) {
                    let pending = state.pending.entry(id).or_default();
                    pending.bytes = Some(pending.bytes.unwrap_or(0).saturating_add(bytes));
                }
            }
        }
    }
}
