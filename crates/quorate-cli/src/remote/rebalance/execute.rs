//! Runs a plan in batches. This module decides on the steps, [`requests`](super::requests) sends
//! them, and [`progress`](super::progress) prints them.
//!
//! 1. Cancel the reassignments that the plan replaces, and print each. A reassignment that cannot
//!    be cancelled without harm gets its new target in step 4 instead.
//! 2. Limit the replication rate of the moved replicas, if requested
//!    ([`throttle`](super::throttle)).
//! 3. [Wait](super::wait) for the moves of the selected topics that are in progress, for example
//!    those of an interrupted run.
//! 4. For each batch: wait for disk space, skip partitions that have changed, choose directories,
//!    reassign the partitions, wait until all new replicas are in sync, check the result, and elect
//!    the preferred leaders. Kafka removes a replica only after its successor is in sync, so no
//!    partition has fewer in-sync replicas than before.
//! 5. Elect the preferred leaders of the other partitions, for example those of an interrupted run.
//! 6. Remove the limits.
//!
//! If the controller refuses a reassignment, for example because of a placer's rule, the rest of
//! that batch is completed and no other batch begins.
//!
//! The state is in the cluster only. A new run plans the rest.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::super::ClientArgs;
use super::cluster::{ClusterLayout, Partition};
use super::plan::RebalancePlan;
use super::progress::{
    CopyProgress, PartitionProblems, print_cancellation, print_throttle,
    print_wait_for_earlier_moves,
};
use super::report::name_partitions;
use super::requests::{PartitionRequests, Refusals};
use super::throttle::{ReplicationThrottle, ThrottledReplicas};
use super::volumes::Volumes;
use super::wait::MoveWait;
use crate::output::ErrorLines;

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

const LIMITS_ARE_SET: &str = "replication limits may still be set; run this command again to continue, which removes them in the end";

pub struct PlanExecution<'a> {
    pub client: &'a ClientArgs,
    pub cluster: &'a ClusterLayout,
    pub plan: &'a RebalancePlan,
    pub volumes: &'a Volumes<'a>,
    /// How many partitions move at a time; at least 1.
    pub batch_size: usize,
    /// The moves to a broker are cancelled if it copies nothing for this long. `None` waits without
    /// a limit.
    pub cancel_after: Option<Duration>,
    /// It is called before each batch and during each wait. An error ends the run; the moves in
    /// progress continue.
    pub check_interrupt: &'a dyn Fn() -> anyhow::Result<()>,
}

impl PlanExecution<'_> {
    /// Returns whether all partitions have their planned replicas and directories. If not, the
    /// reasons are printed.
    pub fn run(&self, rate: Option<u64>) -> anyhow::Result<bool> {
        let Some(rate) = rate else {
            self.cancel_replaced_reassignments()?;
            return self.move_replicas(None);
        };

        // This is the last check that can refuse the command. Nothing changes before it.
        let batches = self
            .plan
            .changed_partitions
            .chunks(self.batch_size)
            .chain([self.plan.moving_partitions.as_slice()])
            .map(|batch| self.replicas_to_throttle(batch));
        let mut throttle = ReplicationThrottle::prepare(self.client, self.cluster, rate, batches)?;

        self.cancel_replaced_reassignments()?;
        let result = self.move_replicas(Some(&mut throttle));
        // The limits stay only for the sake of moves that continue.
        if (result.is_err() || !self.plan.background_partitions.is_empty()) && self.may_be_moving()
        {
            return result.context(LIMITS_ARE_SET);
        }
        match (result, throttle.remove_throttle()) {
            (result, Ok(())) => result,
            (Err(error), Err(_)) | (Ok(_), Err(error)) => Err(error.context(LIMITS_ARE_SET)),
        }
    }

    pub fn requests(&self) -> PartitionRequests<'_> {
        PartitionRequests { client: self.client, cluster: self.cluster }
    }

    fn may_be_moving(&self) -> bool {
        let RebalancePlan { changed_partitions, moving_partitions, background_partitions, .. } =
            self.plan;
        let mut planned =
            changed_partitions.iter().chain(moving_partitions).chain(background_partitions);
        self.requests()
            .read_reassigning()
            .map_or(true, |moving| planned.any(|at| moving.contains(at)))
    }

    fn cancel_replaced_reassignments(&self) -> anyhow::Result<()> {
        let planned: Vec<usize> = self.plan.cancelled_reassignments.keys().copied().collect();
        let kept = self
            .cancel_reassignments(&planned, |at| print_cancellation(self.cluster, self.plan, at))?;

        // The rest of the plan assumes the cancellations.
        if let Some(reason) = kept.values().next() {
            let names: Vec<String> =
                kept.keys().map(|at| self.cluster.partition_name(*at)).collect();
            bail!(
                "the reassignment of {} is not cancelled: {reason}. Run the command again to plan the rest",
                name_partitions(&names)
            );
        }
        Ok(())
    }

    /// Cancels those reassignments for which that [does no harm](Partition::can_cancel). Returns
    /// the reason for each reassignment that continues.
    pub fn cancel_reassignments(
        &self,
        partitions: &[usize],
        on_cancelled: impl Fn(usize),
    ) -> anyhow::Result<Refusals> {
        let mut kept = Refusals::new();
        for batch in partitions.chunks(self.batch_size) {
            // A copy may have caught up, or a leader may have died, since the plan was made. With
            // unclean elections, the controller would then delete even the last copy.
            let mut reassignments = self.cluster.read_reassignments(self.client)?;
            let mut current = self.requests().read_partitions(batch)?;

            let mut harmless = Vec::new();
            for at in batch {
                let Some((ongoing, state)) = reassignments.remove(at).zip(current.remove(at))
                else {
                    continue;
                };
                let mut partition = Partition {
                    leader: state.leader_id,
                    isr: state.isr_nodes,
                    ..Default::default()
                };
                partition.set_reassignment(ongoing);

                if partition.can_cancel() {
                    harmless.push(*at);
                } else {
                    kept.insert(*at, "a cancellation could now delete a needed copy".to_owned());
                }
            }
            kept.extend(self.requests().alter_reassignments(&harmless, |_| None, &on_cancelled)?);
        }
        Ok(kept)
    }

    /// Fails with the first refusal, if there is one.
    fn check_refusals(&self, refusals: &Refusals) -> anyhow::Result<()> {
        let Some(reason) = refusals.values().next() else { return Ok(()) };
        let names: Vec<_> = refusals.keys().map(|at| self.cluster.partition_name(*at)).collect();
        bail!(ErrorLines(vec![
            format!("the controller refuses to reassign {}: {reason}", name_partitions(&names)),
            "No further move begins. If the reason is a placement rule, run this command with --controllers, and \
             from a binary that has the controller's placer."
                .to_owned(),
        ]))
    }

    /// The replicas of partitions that are copied, and their sources. Moves in the background keep
    /// their limits.
    fn replicas_to_throttle(&self, partitions: &[usize]) -> ThrottledReplicas {
        let mut topics = ThrottledReplicas::new();
        for at in partitions.iter().chain(&self.plan.background_partitions) {
            let partition = &self.cluster.partitions[*at];
            let mut brokers: BTreeSet<i32> =
                self.plan.receiving_brokers(self.cluster, *at).collect();
            if !brokers.is_empty() {
                // There is none if a reassignment in progress waits for a broker.
                brokers.extend(Some(partition.leader).filter(|leader| *leader >= 0));
                let replicas = brokers.into_iter().map(|id| (partition.index, id));
                let topic = self.cluster.topics[partition.topic].clone();
                topics.entry(topic).or_default().extend(replicas);
            }
        }
        topics
    }

    fn move_replicas(
        &self,
        mut throttle: Option<&mut ReplicationThrottle<'_>>,
    ) -> anyhow::Result<bool> {
        let moving = &self.plan.moving_partitions;
        let changed = &self.plan.changed_partitions;
        let total_bytes = self.bytes_to_copy(moving).saturating_add(self.bytes_to_copy(changed));
        let mut progress =
            CopyProgress::new(moving.len() + changed.len(), total_bytes, throttle.is_some());

        if let Some(throttle) = &mut throttle {
            throttle.set_throttled_replicas(&self.replicas_to_throttle(moving))?;
            throttle.set_rates()?;
            print_throttle(throttle.rate());
        }
        if !moving.is_empty() {
            print_wait_for_earlier_moves();
            MoveWait::new(self, moving).run(&mut progress)?;
            progress.complete_batch(moving.len(), self.bytes_to_copy(moving));
        }

        let mut is_complete = true;
        for batch in changed.chunks(self.batch_size) {
            let mut problems = PartitionProblems::default();
            let result =
                self.move_batch(batch, throttle.as_deref_mut(), &mut progress, &mut problems);
            is_complete &= problems.is_empty();
            problems.print_problems();
            result?;
            progress.complete_batch(batch.len(), self.bytes_to_copy(batch));
        }
        self.requests().elect_leaders(&self.plan.without_preferred_leader)?.print_problems();
        if is_complete {
            progress.print_done();
        }
        Ok(is_complete)
    }

    fn move_batch(
        &self,
        batch: &[usize],
        throttle: Option<&mut ReplicationThrottle<'_>>,
        progress: &mut CopyProgress,
        problems: &mut PartitionProblems,
    ) -> anyhow::Result<()> {
        (self.check_interrupt)()?;
        self.volumes.wait_for_space(self.client, batch, self.check_interrupt)?;

        let is_blocked = |at| self.plan.blocked_reassignments.contains(&at);

        // For a partition that has changed, the plan could remove replicas that were added since.
        let is_unchanged = |at: usize, replicas: &[i32]| {
            let before = &self.cluster.partitions[at];
            let replica_set = BTreeSet::from_iter(replicas.iter().copied());
            let is_reordered = self.plan.cancelled_reassignments.contains_key(&at)
                && replica_set == before.replicas.iter().copied().collect();
            let is_still_blocked =
                is_blocked(at) && replica_set == before.current_replicas().collect();
            before.replicas == replicas || is_reordered || is_still_blocked
        };
        let [mut batch, skipped] = self.check_replicas(batch, is_blocked, is_unchanged)?;
        for at in skipped {
            let name = self.cluster.partition_name(at);
            problems.add_problem("changed since it was planned, so it is skipped", name);
        }

        if let Some(throttle) = throttle {
            throttle.set_throttled_replicas(&self.replicas_to_throttle(&batch))?;
        }
        self.requests().alter_replica_log_dirs(self.plan, &batch, problems)?;
        let refusals = self.reassign_partitions(&batch)?;
        batch.retain(|at| !refusals.contains_key(at));
        if batch.iter().copied().any(is_blocked) {
            self.undo_endless_reassignments(&mut batch, problems)?;
        }
        MoveWait::new(self, &batch).run(progress)?;

        // A reassignment also ends if another tool cancels or replaces it.
        let is_planned = |at: usize, replicas: &[i32]| self.plan.replicas[at] == replicas;
        let [mut moved, others] = self.check_replicas(&batch, |_| false, is_planned)?;
        for at in others {
            let name = self.cluster.partition_name(at);
            problems.add_problem("another tool has cancelled or changed the reassignment", name);
        }
        let is_avoided =
            |id: &i32| self.cluster.mark(*id).is_some() || self.cluster.is_ejected(*id);
        moved.retain(|at| !self.plan.replicas[*at].first().is_some_and(is_avoided));
        self.requests().elect_leaders(&moved)?.print_problems();
        self.check_refusals(&refusals)
    }

    /// A partition whose new target has made its reassignment [endless](Partition::is_endless) gets
    /// its old target back, and leaves the batch.
    fn undo_endless_reassignments(
        &self,
        batch: &mut Vec<usize>,
        problems: &mut PartitionProblems,
    ) -> anyhow::Result<()> {
        let mut reassignments = self.cluster.read_reassignments(self.client)?;
        let is_endless = |at: &mut usize| {
            reassignments.remove(at).is_some_and(|ongoing| {
                let mut partition = Partition::default();
                partition.set_reassignment(ongoing);
                partition.is_endless()
            })
        };
        let endless: Vec<usize> = batch.extract_if(.., is_endless).collect();

        for at in &endless {
            let problem = "its reassignment is unchanged, because Kafka's controllers can redirect it only to a broker \
                           without a replica of the partition. Start the broker that it waits for, or add a broker";
            problems.add_problem(problem, self.cluster.partition_name(*at));
        }
        let old_target = |at: usize| Some(self.cluster.partitions[at].replicas.clone());
        self.check_refusals(&self.requests().alter_reassignments(&endless, old_target, |_| {})?)
    }

    /// The number of bytes to copy to other brokers.
    fn bytes_to_copy(&self, partitions: &[usize]) -> u64 {
        let copied = partitions.iter().map(|at| {
            let receivers = self.plan.receiving_brokers(self.cluster, *at).count() as u64;
            self.cluster.partitions[*at].bytes.saturating_mul(receivers)
        });
        copied.fold(0, u64::saturating_add)
    }

    /// Returns the partitions that have the expected replicas and no unexpected reassignment, and
    /// the others. Deleted partitions are in neither list.
    fn check_replicas(
        &self,
        batch: &[usize],
        may_be_reassigning: impl Fn(usize) -> bool,
        is_expected: impl Fn(usize, &[i32]) -> bool,
    ) -> anyhow::Result<[Vec<usize>; 2]> {
        let reassigning = self.requests().read_reassigning()?;
        let (mut others, mut open): (Vec<usize>, Vec<usize>) =
            batch.iter().partition(|at| reassigning.contains(at) && !may_be_reassigning(**at));
        let mut expected = Vec::new();

        // Brokers learn of the last change later than the controller, so other replicas count only
        // after a while.
        let until = Instant::now() + self.client.timeout();
        while !open.is_empty() {
            let current = self.requests().read_partitions(&open)?;
            open.retain(|at| current.contains_key(at));
            expected.extend(open.extract_if(.., |at| is_expected(*at, &current[at].replica_nodes)));
            if open.is_empty() || Instant::now() > until {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        others.append(&mut open);
        Ok([expected, others])
    }

    fn reassign_partitions(&self, batch: &[usize]) -> anyhow::Result<Refusals> {
        let is_changed = |at: &usize| {
            self.cluster.partitions[*at].replicas != self.plan.replicas[*at]
                || self.plan.cancelled_reassignments.contains_key(at)
        };
        let changed: Vec<usize> = batch.iter().copied().filter(is_changed).collect();
        self.requests().alter_reassignments(
            &changed,
            |at| Some(self.plan.replicas[at].clone()),
            |_| {},
        )
    }
}
