//! The simulation of disk work: when rounds of disk jobs start, and how their results are reported.

use quorate_node::disk::DiskDone;
use quorate_node::io::NodeInput;
use quorate_types::NodeId;

use crate::cluster::SimulatedCluster;
use crate::disk::DiskThread;
use crate::queue::QueuedEvent;
use crate::simulation::Simulation;
use crate::violation::CheckResult;

impl<C: SimulatedCluster> Simulation<C> {
    /// A round of disk jobs ends.
    pub(crate) fn on_disk_round_end(
        &mut self,
        id: NodeId,
        pid: u64,
        thread: DiskThread,
    ) -> CheckResult {
        let Some(machine) = self.machines.get_mut(&id).filter(|m| m.pid == pid) else {
            return Ok(());
        };
        let Some(results) = machine.disk.finish_round(thread) else {
            return Ok(());
        };
        self.on_disk_results(id, results)?;
        self.start_disk_round(id, thread);
        self.drive(id)
    }

    fn on_disk_results(&mut self, id: NodeId, results: Vec<DiskDone>) -> CheckResult {
        let now = self.clock(id);
        for done in results {
            self.invariants.on_disk_done(id, &done)?;
            let Some(machine) = self.machines.get_mut(&id) else {
                return Ok(());
            };
            let fetched = matches!(done, DiskDone::Installed { .. });
            self.counts.fetched_snapshots += u64::from(fetched);
            if let DiskDone::Failed { error, .. } = &done {
                machine.write_failed = true;
                self.counts.disk_failures += 1;
                self.history.note(self.now, Some(id), || format!("a write failed: {error}"));
            }
            if machine.process.is_some() {
                machine.deliver(now, self.timing.costs, NodeInput::Disk(done));
            }
        }
        Ok(())
    }

    /// Starts a round of a disk thread if there are jobs.
    fn start_disk_round(&mut self, id: NodeId, thread: DiskThread) {
        let Some(machine) = self.machines.get_mut(&id) else {
            return;
        };
        if machine.disk.start_round(thread) {
            self.schedule_disk_round_end(id, thread);
        }
    }

    /// A round of a disk thread has started.
    pub(crate) fn schedule_disk_round_end(&mut self, id: NodeId, thread: DiskThread) {
        if let Some(machine) = self.machines.get(&id) {
            let after = machine.disk.latency(thread, &mut self.rng, self.timing.disk_latency);
            let event = QueuedEvent::DiskRoundEnd { machine: id, pid: machine.pid, thread };
            let starts_at = self.now.max(self.sends_at);
            self.queue.schedule_at(starts_at + after, event);
        }
    }
}
