//! The faults of a run, chosen by the seed. At the end all of them are healed.

use std::time::Duration;

use quorate_types::{NodeId, Rng};

use super::KafkaCluster;
use super::process::KafkaProcess;
use crate::faults::CrashKind;
use crate::machine::{Machine, MachineRole};
use crate::simulation::Simulation;
use crate::violation::CheckResult;

impl Simulation<KafkaCluster> {
    /// Injects a random fault.
    pub fn inject_random_fault(&mut self) -> CheckResult {
        let nodes = self.replicas();
        let id = nodes[self.rng.index(nodes.len())];
        let other = nodes[self.rng.index(nodes.len())];

        match self.rng.below(24) {
            0..=3 => self.crash(id, CrashKind::Killed),
            4 | 5 => self.crash(id, CrashKind::PowerLoss),
            6 => self.crash_leader(),
            7 => self.crash_all_controllers(),
            8..=10 => return self.start_all(),
            11 => self.shut_down(id)?,
            12 | 13 => self.block_packets(id, other),
            14 => self.isolate(id),
            15 | 16 => self.heal_network(),
            17 => self.reset_random_connections(),
            18 => self.set_random_disk_health(id),
            19 => self.fail_disk(id),
            20 => {
                let by = self.rng.below(20_000) as i64 - 10_000;
                let all: Vec<NodeId> = self.machines.keys().copied().collect();
                self.jump_clocks(&all, by);
            }
            21 => {
                let slower = 1 + self.rng.below(2) as u32 * self.rng.below(20) as u32;
                self.net.set_latency_factor(slower);
                self.note(None, || format!("the network is {slower} times as slow"));
            }
            22 => self.isolate_leader(),
            _ => {}
        }

        if self.net.has_blocked_directions() && self.rng.one_in(4) {
            self.heal_network();
        }
        if self.rng.one_in(2) { self.restart_random() } else { Ok(()) }
    }

    /// Ends all faults and starts everything.
    pub fn heal_all(&mut self) -> CheckResult {
        self.note(None, || "all faults are healed");
        self.net.reset_latencies();
        self.heal_network();
        self.correct_addresses();
        for id in self.replicas() {
            self.repair_disk(id);
        }
        self.start_all()?;
        self.end_faults_for_clients()
    }

    /// Lets each client create a topic, which shows that the cluster works.
    pub(super) fn end_faults_for_clients(&mut self) -> CheckResult {
        for id in self.cluster.spec.clients.clone() {
            if let Some(machine) = self.machines.get_mut(&id)
                && let Some(KafkaProcess::Client(client)) = &mut machine.process
            {
                client.on_faults_ended(self.now);
                self.drive(id)?;
            }
        }
        Ok(())
    }

    fn start_all(&mut self) -> CheckResult {
        for id in self.replicas() {
            self.start_if_stopped(id)?;
        }
        Ok(())
    }

    fn restart_random(&mut self) -> CheckResult {
        let replicas = self.replicas().into_iter();
        let down: Vec<NodeId> = replicas.filter(|id| self.machines[id].process.is_none()).collect();
        if down.is_empty() {
            return Ok(());
        }
        let index = self.rng.index(down.len());
        self.start_if_stopped(down[index])
    }

    /// Kills a machine's process, like `kill -9`.
    pub fn kill(&mut self, id: NodeId) {
        self.crash(id, CrashKind::Killed);
    }

    fn crash_leader(&mut self) {
        if let Some(id) = self.active_controller() {
            let kind = if self.rng.one_in(2) { CrashKind::Killed } else { CrashKind::PowerLoss };
            self.crash(id, kind);
        }
    }

    /// Isolates the active controller from the other controllers only. It still receives requests
    /// of clients and brokers, but can commit nothing.
    fn isolate_leader(&mut self) {
        let Some(id) = self.active_controller() else {
            return;
        };
        for (other, _) in &self.cluster.spec.controllers {
            if *other != id {
                self.net.block(*other, id);
                self.net.block(id, *other);
            }
        }
        self.counts.network_partitions += 1;
        self.note(Some(id), || "is isolated from the other controllers");
    }

    /// The first machine whose process considers itself the active controller.
    pub(super) fn active_controller(&self) -> Option<NodeId> {
        let active = |machine: &&Machine<KafkaProcess>| {
            let process = machine.process.as_ref();
            process.is_some_and(|process| process.is_active())
        };
        self.machines.values().find(active).map(|machine| machine.id)
    }

    fn crash_all_controllers(&mut self) {
        let kind = if self.rng.one_in(2) { CrashKind::Killed } else { CrashKind::PowerLoss };
        for id in self.replicas() {
            if matches!(self.machines[&id].role, MachineRole::Controller) || self.rng.one_in(2) {
                self.crash(id, kind);
            }
        }
    }
}

/// The pause between two faults: from 1 ms to a few of the short timeouts.
pub(crate) fn fault_interval(rng: &mut Rng) -> Duration {
    let most = [15, 75, 300, 900][rng.index(4)];
    rng.duration(Duration::from_millis(1), Duration::from_millis(most))
}
