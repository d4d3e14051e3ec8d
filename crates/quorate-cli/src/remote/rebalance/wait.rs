//! Waits for the moves of a batch, and says which brokers it waits for.
//!
//! With a time limit for stalls, it cancels the moves to a broker that makes no
//! [progress](super::stall).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::bail;
use quorate::types::MonoTime;

use super::batch_reader::{AwaitedReplica, BatchReader};
use super::cluster::Ejection;
use super::execute::{POLL_INTERVAL, PlanExecution};
use super::plan::join_ids;
use super::progress::{
    CopyProgress, CopyState, PROGRESS_INTERVAL, STALL_TIME, print_failed_poll, print_idle_broker,
};
use super::report::name_partitions;
use super::stall::{StallDetector, Stalled};

/// A wait for the moves of some partitions.
pub struct MoveWait<'a> {
    execution: &'a PlanExecution<'a>,
    batch: BatchReader<'a>,
    started_at: Instant,
    detector: StallDetector,
}

impl<'a> MoveWait<'a> {
    pub fn new(execution: &'a PlanExecution<'a>, batch: &[usize]) -> MoveWait<'a> {
        let PlanExecution { cluster, plan, .. } = execution;
        let new_replicas = batch.iter().flat_map(|at| plan.receiving_brokers(cluster, *at));
        MoveWait {
            execution,
            batch: BatchReader::new(execution.requests(), plan, batch),
            started_at: Instant::now(),
            detector: StallDetector::new(new_replicas),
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
                    print_failed_poll(&error, None);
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
        let moving = self.batch.read_moving()?;
        let is_due = progress.is_due();
        if !moving.is_empty() && !is_due {
            return Ok(false);
        }

        let awaited = self.batch.read_awaited_replicas(&moving)?;
        let (state, errors) = self.batch.read_copy_state(&awaited);
        if moving.is_empty() && state.pending.is_empty() {
            return Ok(true);
        }
        if !is_due {
            return Ok(false);
        }

        for (id, error) in errors {
            print_failed_poll(&error, self.execution.cancel_after.is_none().then_some(id));
        }
        let complete = progress.completed_partitions + self.batch.partition_count() - moving.len();
        progress.print_copy_progress(&state, complete);
        if let Some(limit) = self.execution.cancel_after {
            self.cancel_stalled_moves(&state, &awaited, limit)?;
        }
        Ok(false)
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
        idle_times.retain(|id, _| self.batch.reports_sizes(*id));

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
                print_idle_broker(id, idle_time, limit);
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
