//! Waits for the moves of a batch, and says which brokers it waits for.
//!
//! With a time limit for stalls, it cancels the moves to a broker that makes no
//! [progress](super::stall).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::bail;
use quorate::protocol::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsResponse,
};
use quorate::types::{ErrorCode, MonoTime};

use super::cluster::{Ejection, describe_log_dirs};
use super::execute::{POLL_INTERVAL, PlanExecution};
use super::plan::join_ids;
use super::progress::{CopyProgress, CopyState, PROGRESS_INTERVAL, STALL_TIME, advice_to_remove};
use super::report::name_partitions;
use super::stall::{StallDetector, Stalled};
use crate::output;

/// A wait for the moves of some partitions.
pub struct MoveWait<'a> {
    execution: &'a PlanExecution<'a>,
    partitions: BTreeSet<usize>,
    /// The brokers that get a replica, or move one to another directory.
    receivers: BTreeSet<i32>,
    started_at: Instant,
    detector: StallDetector,
}

/// A reassignment in progress, and a broker whose replica it is waiting for.
struct AwaitedReplica {
    partition: usize,
    broker: i32,
}

impl<'a> MoveWait<'a> {
    pub fn new(execution: &'a PlanExecution<'a>, batch: &[usize]) -> MoveWait<'a> {
        let PlanExecution { cluster, plan, .. } = execution;
        let new_replicas = || batch.iter().flat_map(|at| plan.receiving_brokers(cluster, *at));

        let mut receivers = BTreeSet::from_iter(new_replicas());
        for at in batch {
            receivers.extend(plan.directories_of(*at).map(|(broker, _)| broker));
            let future =
                cluster.partitions[*at].locations.iter().filter(|location| location.is_future);
            receivers.extend(future.map(|location| location.broker));
        }

        MoveWait {
            execution,
            partitions: batch.iter().copied().collect(),
            receivers,
            started_at: Instant::now(),
            detector: StallDetector::new(new_replicas()),
        }
    }

    /// Waits until no partition moves any more. Fails with [`Stalled`] if it gives up.
    pub fn run(mut self, progress: &mut CopyProgress) -> anyhow::Result<()> {
        loop {
            let pause = match self.check(progress) {
                Ok(true) => return Ok(()),
                Ok(false) => POLL_INTERVAL,
                Err(error) if error.is::<Stalled>() => return Err(error),
                // The brokers continue to copy, so the next attempt finds out.
                Err(error) => {
                    let error = output::error_with_causes(&error);
                    output::print_error(format_args!("still waiting: {error}"));
                    PROGRESS_INTERVAL
                }
            };
            (self.execution.check_interrupt)()?;
            std::thread::sleep(pause);
        }
    }

    /// Whether all moves are complete. Otherwise prints the progress and looks for stalls, if it is
    /// time.
    fn check(&mut self, progress: &mut CopyProgress) -> anyhow::Result<bool> {
        let reassigning = self.execution.read_reassigning()?;
        let moving: Vec<_> = reassigning.intersection(&self.partitions).copied().collect();
        let is_due = progress.is_due();
        if !moving.is_empty() && !is_due {
            return Ok(false);
        }

        let awaited = self.read_awaited_replicas(&moving)?;
        let (state, errors) = self.read_copy_state(&awaited);
        if moving.is_empty() && state.pending.is_empty() {
            return Ok(true);
        }
        if !is_due {
            return Ok(false);
        }

        for error in errors {
            output::print_error(format_args!("still waiting: {error}"));
        }
        let complete = progress.completed_partitions + self.partitions.len() - moving.len();
        progress.print_copy_progress(&state, complete);
        if let Some(limit) = self.execution.cancel_after {
            self.cancel_stalled_moves(&state, &awaited, limit)?;
        }
        Ok(false)
    }

    fn read_awaited_replicas(&self, moving: &[usize]) -> anyhow::Result<Vec<AwaitedReplica>> {
        let PlanExecution { cluster, plan, .. } = self.execution;
        let mut awaited = Vec::new();
        if moving.is_empty() {
            return Ok(awaited);
        }

        let current = self.execution.read_partitions(moving)?;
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

    /// What the receivers have of the partitions, and a sentence about each receiver that does not
    /// respond.
    fn read_copy_state(&self, awaited: &[AwaitedReplica]) -> (CopyState, Vec<String>) {
        let execution = self.execution;
        let topics = execution.group_by_topic(self.partitions.iter().copied()).into_iter();
        let topics: Vec<_> = topics
            .map(|(topic, partitions)| DescribableLogDirTopic {
                topic,
                partitions: execution.partition_indices(&partitions),
                ..Default::default()
            })
            .collect();

        let mut state = CopyState::default();
        let mut errors = Vec::new();
        for replica in awaited {
            state.pending.entry(replica.broker).or_default().count += 1;
        }
        for id in self.receivers.iter().copied().filter(|id| self.reports_sizes(*id)) {
            match describe_log_dirs(execution.client, id, Some(topics.clone())) {
                Ok(described) => self.add_sizes(&mut state, id, &described, awaited),
                Err(error) => {
                    // It may be moving a replica between its directories.
                    state.pending.entry(id).or_default();

                    let mut error = output::error_with_causes(&error);
                    if execution.cancel_after.is_none() {
                        error += &format!(". Start the broker, or {}", advice_to_remove(id));
                    }
                    errors.push(error);
                }
            }
        }
        (state, errors)
    }

    fn reports_sizes(&self, id: i32) -> bool {
        self.execution.cluster.brokers.get(&id).is_some_and(|broker| !broker.is_without_sizes)
    }

    fn add_sizes(
        &self,
        state: &mut CopyState,
        id: i32,
        described: &DescribeLogDirsResponse,
        awaited: &[AwaitedReplica],
    ) {
        let PlanExecution { cluster, plan, .. } = self.execution;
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

    /// Fails with [`Stalled`] after it has cancelled the moves to brokers that have been idle for
    /// `limit`.
    fn cancel_stalled_moves(
        &mut self,
        state: &CopyState,
        awaited: &[AwaitedReplica],
        limit: Duration,
    ) -> anyhow::Result<()> {
        let now = MonoTime::ZERO + self.started_at.elapsed();
        let mut idle_times: BTreeMap<i32, Duration> = self.detector.observe(now, &state.pending);
        // Without sizes, a long copy looks like a stalled one.
        idle_times.retain(|id, _| self.reports_sizes(*id));

        let cluster = self.execution.cluster;
        let has_stalled_before =
            |id| matches!(cluster.brokers[&id].ejection, Some(Ejection::NoProgress));
        let mut stalled = BTreeSet::new();
        let mut longest = Duration::ZERO;
        for (id, idle_time) in idle_times {
            // A broker that has stalled once must not delay the next plan for the whole time too.
            if idle_time >= limit || (idle_time >= STALL_TIME && has_stalled_before(id)) {
                stalled.insert(id);
                longest = longest.max(idle_time);
            } else if idle_time >= STALL_TIME {
                output::print_progress(format_args!(
                    "broker {id} has copied nothing for {} s; the moves to it are cancelled after {} s",
                    idle_time.as_secs(),
                    limit.as_secs()
                ));
            }
        }
        if stalled.is_empty() {
            return Ok(());
        }

        let moves = awaited.iter().filter(|replica| stalled.contains(&replica.broker));
        let mut cancelled: Vec<usize> = moves.map(|replica| replica.partition).collect();
        cancelled.dedup();

        // The next plan gives the other moves new targets, once the broker is ejected.
        let kept = self.execution.cancel_reassignments(&cancelled, |_| {})?;
        cancelled.retain(|at| !kept.contains_key(at));

        let partitions: Vec<_> = cancelled.iter().map(|at| cluster.partition_name(*at)).collect();
        let outcome = if partitions.is_empty() {
            "no move can be cancelled".to_owned()
        } else {
            format!("cancelled the move of {}", name_partitions(&partitions))
        };
        let description = format!(
            "broker {} has copied nothing for {} s; {outcome}. Look for errors of the replica fetchers in its log",
            join_ids(&stalled),
            longest.as_secs()
        );

        stalled.retain(|id| !self.detector.has_progressed(*id));
        bail!(Stalled { description, ejected_brokers: stalled, partitions })
    }
}
