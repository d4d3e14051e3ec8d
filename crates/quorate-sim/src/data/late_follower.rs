//! The last phase of a run: a follower returns far behind, while the producers keep writing.
//!
//! A leader waits for a follower that is about to join, or that follower would never reach the high
//! watermark. So the leader can err in both directions: it waits for a follower that is far behind,
//! or it lets no follower join under steady writes.

use std::time::Duration;

use quorate_broker::replicas::{ReplicaLog, SharedIsr};
use quorate_metadata::PartitionId;
use quorate_types::Offset;

use super::Replication;
use super::invariants::violation;
use super::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::violation::CheckResult;

const COMMITS_GO_ON: &str = "commits go on while a follower is far behind";
const JOINS: &str = "a follower joins the ISR under steady writes";

/// More than the pause and the round trips of a follower that is in sync.
const MAX_COMMIT_TIME: Duration = Duration::from_millis(250);

impl<R: Replication> DataSimulation<R> {
    /// All replicas must be in sync, and the minimum ISR must allow the loss of one.
    pub(super) fn let_follower_return_late(&mut self) -> CheckResult {
        let late = self.random_broker();
        self.faults.trim_one_in = 0;
        self.producers.iter_mut().for_each(|producer| producer.is_paused = false);
        self.isolate_until_fenced(&[late])?;

        self.nodes.note(Some(late), || "returns, and fetches slowly");
        self.faults.slow_follower = Some((late, 1));
        self.nodes.heal_network();
        let missed = self.led_logs();
        for _ in 0..4 {
            let logs = self.led_logs();
            self.run_for(MAX_COMMIT_TIME)?;

            for (id, isr, end) in logs {
                let late_end = self.log_ends(late).get(&id).map(|ends| ends.end);
                let is_far_behind = missed.iter().any(|(missed, _, end)| {
                    *missed == id && late_end.is_some_and(|late_end| late_end < *end)
                });
                let members = self.image().topics().partition(id).unwrap_or_default().isr;
                let can_commit = members.len() >= 2 && !members.contains(&late);
                if is_far_behind && can_commit && isr.is_committed(end) == Ok(false) {
                    let detail = format!(
                        "{members:?} have not committed up to {end}, as if they waited for {late}"
                    );
                    return Err(violation(COMMITS_GO_ON, id, detail));
                }
            }
        }

        self.faults.slow_follower = None;
        self.wait_until(JOINS, |this| {
            let mut partitions =
                this.partitions.iter().filter_map(|id| this.image().topics().partition(*id));
            Ok(partitions.all(|partition| partition.is_in_isr(late)))
        })
    }

    /// The ISR and the log end of each partition that has a leader.
    fn led_logs(&mut self) -> Vec<(PartitionId, SharedIsr, Offset)> {
        let led = self.partitions.clone().into_iter().filter_map(|id| {
            let leader = self.image().topics().partition(id)?.leader?;
            R::with_replica(&mut self.process(leader)?.storage, id, |replica| {
                Some((id, replica.leader_isr(None).ok()?, replica.log().end()))
            })?
        });
        led.collect()
    }
}
