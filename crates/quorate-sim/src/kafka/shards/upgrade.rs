//! Upgrades and rollbacks between the two versions of a workload that has a
//! [next one](ShardWorkload::next_version).
//!
//! A process has the version that is deployed when it starts. So the restarts of the faults mix the
//! versions too.

use std::time::Duration;

use quorate_controller::feature_upgrade;
use quorate_metadata::Features;
use quorate_protocol::messages::{UnregisterBrokerRequest, UpdateFeaturesRequest};
use quorate_types::NodeId;

use super::ShardWorkload;
use super::run::ShardSimulation;
use crate::kafka::driver::Workload;
use crate::violation::{CheckResult, InvariantViolation};

/// How long the last old workers may take to leave before they are killed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// How often the operator tries to finalize the level, and the time between two attempts.
const FINALIZE_ATTEMPTS: usize = 120;
const FINALIZE_INTERVAL: Duration = Duration::from_millis(500);

impl<W: ShardWorkload> ShardSimulation<W> {
    /// Deploys one of the two versions to about half of the controllers, and to one worker.
    pub(super) fn deploy_random_version(&mut self) -> CheckResult {
        let Some(next) = self.workload.next_version() else {
            return Ok(());
        };

        let is_next = self.nodes.rng.one_in(2);
        let name = if is_next { "next" } else { "first" };
        self.nodes.note(None, || format!("the operator deploys the {name} version"));
        self.nodes.cluster.spec.controller =
            if is_next { next } else { self.workload.controller_config() };

        let mut controllers = self.nodes.replicas();
        controllers.retain(|_| self.nodes.rng.one_in(2));
        let oldest_worker = Vec::from_iter(self.running_workers().first().copied());
        self.replace_processes(&controllers, &oldest_worker)?;

        // The next fault should often hit a cluster that serves.
        self.run_for(self.nodes.cluster.spec.session_timeout)
    }

    /// Deploys the next version to all nodes, and finalizes its highest level.
    pub(super) fn complete_upgrade(&mut self) -> CheckResult {
        let Some(next) = self.workload.next_version() else {
            return Ok(());
        };
        let level = next.program_levels().range().max;
        self.nodes.note(None, || format!("the operator completes the upgrade to level {level}"));
        self.nodes.cluster.spec.controller = next;

        let controllers = self.nodes.replicas();
        let workers = self.running_workers();
        self.replace_processes(&controllers, &workers)?;
        self.run_for(GRACE_PERIOD)?;
        workers.into_iter().for_each(|worker| self.nodes.kill(worker));

        for _ in 0..FINALIZE_ATTEMPTS {
            if self.image().program_level() == level {
                return self.wait_until_shards_are_open("every shard is open after an upgrade");
            }
            self.try_to_finalize(level)?;
            self.run_for(FINALIZE_INTERVAL)?;
        }
        let detail = format!("the level is {} instead of {level}", self.image().program_level());
        Err(InvariantViolation::new("the level of the next version is finalized", detail))
    }

    fn replace_processes(&mut self, controllers: &[NodeId], workers: &[NodeId]) -> CheckResult {
        for &controller in controllers {
            self.nodes.kill(controller);
            self.nodes.start_if_stopped(controller)?;
        }
        for &worker in workers {
            self.add_worker(None)?;
            self.nodes.shut_down(worker)?;
        }
        Ok(())
    }

    /// The registrations of dead workers of the old version are removed first.
    fn try_to_finalize(&mut self, level: i16) -> CheckResult {
        self.nodes.start_all()?;

        let image = self.image().clone();
        for node in image.node_features() {
            if node.is_fenced && !node.range(Features::PROGRAM).contains(level) {
                let request =
                    UnregisterBrokerRequest { broker_id: node.id.0, ..Default::default() };
                self.nodes.send_to_controller(request)?;
            }
        }

        let feature_updates = vec![feature_upgrade(Features::PROGRAM, level)];
        self.nodes
            .send_to_controller(UpdateFeaturesRequest { feature_updates, ..Default::default() })
    }
}
