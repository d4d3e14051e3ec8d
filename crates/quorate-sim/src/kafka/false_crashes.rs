//! Runs in which the controllers fence crashed brokers at once, and get false evidence of crashes.

use std::time::Duration;

use quorate_types::NodeId;

use super::KafkaCluster;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// Whether the controllers of a run have `quorate.fence.crashed.brokers`.
pub(super) fn fences_crashed_brokers(seed: u64) -> bool {
    seed % 3 == 1
}

impl Simulation<KafkaCluster> {
    /// In such a run, sometimes lets a broker or worker look crashed: for a moment, or for about a
    /// session.
    pub(super) fn inject_false_crash(&mut self, machines: &[NodeId]) {
        let spec = &self.cluster.spec;
        if !spec.fences_crashed_brokers || machines.is_empty() || !self.rng.one_in(3) {
            return;
        }

        let most = spec.session_timeout / [1, 5, 50][self.rng.index(3)];
        let time = self.rng.duration(Duration::from_millis(1), most);
        let id = machines[self.rng.index(machines.len())];
        self.refuse_connections(id, time);
    }

    /// A controller has published that it has fenced a broker as crashed.
    pub(super) fn on_crash_fencing(&mut self, broker: NodeId) -> CheckResult {
        self.counts.crash_fencings += 1;

        let registered = self.cluster.invariants.committed_image().broker(broker);
        if registered
            .and_then(|broker| broker.worker.as_ref())
            .is_some_and(|worker| worker.has_lease)
        {
            let detail = format!("worker {broker} is fenced as crashed");
            return Err(InvariantViolation::new("a lease is never cut short", detail));
        }

        // The new process of a broker that has really crashed cannot have registered yet.
        let is_running =
            self.machines.get(&broker).is_some_and(|machine| machine.process.is_some());
        let incarnation = self.cluster.incarnations.get(&broker);
        if !is_running
            || incarnation
                .is_none_or(|running| Some(running) != registered.map(|broker| &broker.incarnation))
        {
            return Ok(());
        }

        self.counts.wrong_crash_fencings += 1;
        if self.refusing_until.contains_key(&broker) || self.cluster.spec.has_operator_errors {
            return Ok(());
        }
        let detail = format!("broker {broker} is alive, and has never refused a connection");
        Err(InvariantViolation::new("a broker is fenced as crashed only with evidence", detail))
    }
}
