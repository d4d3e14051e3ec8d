//! Sets up the cluster of a [`Plan`], and carries out its events.

use std::time::Duration;

use quorate_placement::LabelPlacer;
use quorate_protocol::messages::ApiKey;
use quorate_types::NodeId;

use super::plan::{Event, LastingFault, POOLS};
use super::{LivenessPhase, Worker};
use crate::kafka::driver::Workload;
use crate::kafka::marks::{default_settings_request, mark_request};
use crate::kafka::shards::ShardWorkload;
use crate::kafka::shards::operator::create_request;
use crate::kafka::shards::run::POOL_LABEL;
use crate::kafka::shards::storage_faults::{POISON_TOPIC, StorageFault};
use crate::violation::CheckResult;

/// The longest time until a supervisor restarts a worker.
pub(super) const MAX_RESTART_DELAY: Duration = Duration::from_secs(1);

/// The shards of each new topic. A worker's share is then well above the one shard of a trial.
const SHARDS_PER_TOPIC: i32 = 8;

impl<W: ShardWorkload> LivenessPhase<'_, W> {
    /// Replaces all workers, so that the controller holds nothing against the core, and creates
    /// topics and marks.
    pub(super) fn set_up(&mut self) -> CheckResult {
        self.sim.faults.lock().is_liveness_phase = true;
        self.sim.has_default_concurrency = self.plan.disk_time.is_some();
        self.sim.heal()?;
        let old_workers = self.sim.running_workers();

        for planned in self.plan.workers.clone() {
            let machine = self.sim.add_machine(None, Some(planned.pool));
            let is_gone = planned.is_new;
            let attempts_before = None;
            self.workers.push(Worker {
                planned,
                machine,
                is_gone,
                attempts_before,
                is_fenced: false,
            });
            if !planned.is_new {
                self.sim.start_worker(machine)?;
            }
        }
        self.sim.worker_count = 0;
        for machine in old_workers {
            self.sim.nodes.shut_down(machine)?;
        }
        self.sim.nodes.send_to_controller(default_settings_request())?;
        self.sim.run_for(self.session)?;

        // All workers meet the second rule, which must then change nothing.
        let rules =
            [POOLS[0].to_owned(), POOLS.join("|")].map(|pool| format!("{POOL_LABEL}={pool}"));
        for (name, rule) in ["one-pool", "all-pools"].into_iter().zip(rules) {
            let config = self.plan.has_rules.then_some((LabelPlacer::POOL_CONFIG, rule.as_str()));
            self.sim.required_topics.insert(name, create_request(name, SHARDS_PER_TOPIC, config));
        }
        self.sim.wait_until_shards_are_open("every shard is open on new workers")?;

        for worker in &self.workers {
            if let Some(time) = self.plan.disk_time.filter(|_| worker.is_core()) {
                let fault = StorageFault::SharedDisk(time);
                self.sim.faults.lock().by_machine.insert(worker.machine, fault);
            }
            if let Some(mark) = worker.planned.mark {
                self.sim.nodes.send_to_controller(mark_request(worker.machine, Some(mark)))?;
            }
        }
        Ok(())
    }

    pub(super) fn schedule(&mut self, after: Duration, event: Event) {
        self.events.push((self.sim.nodes.now + after, event));
    }

    /// Carries out the events that are due, and the kills of poison shards.
    pub(super) fn run_due_events(&mut self) -> CheckResult {
        let now = self.sim.nodes.now;
        while let Some(position) = self.events.iter().position(|(at, _)| *at <= now) {
            let (_, event) = self.events.remove(position);
            self.run_event(event)?;
        }

        let poisoned = std::mem::take(&mut self.sim.faults.lock().poisoned);
        for (machine, shard) in poisoned {
            let index = self.workers.iter().position(|worker| worker.machine == machine);
            if let Some(index) = index.filter(|_| self.sim.worker_process(machine).is_some()) {
                self.sim.nodes.note(Some(machine), || format!("dies of {POISON_TOPIC}-{shard}"));
                self.on_poisoned(index, shard);
                self.crash_and_restart(index);
            }
        }
        Ok(())
    }

    fn run_event(&mut self, event: Event) -> CheckResult {
        let machine = |index: usize| self.workers[index].machine;
        match event {
            Event::Begin(index) => return self.begin(index),
            Event::RepeatFault(index) => self.repeat_fault(index),
            Event::DeliverHeartbeats(index) => {
                self.sim.set_heartbeat_loss(&[machine(index)], false);
            }
            Event::Restart(index) if self.workers[index].is_gone => {}
            Event::Restart(index) => return self.restart(index),
            Event::Kill(index) => {
                self.sim.nodes.kill(machine(index));
                self.remove_worker(index);
            }
            Event::Leave(index) => {
                self.sim.nodes.shut_down(machine(index))?;
                self.remove_worker(index);
            }
            Event::CreatePoison => return self.create_poison(),
            Event::FailController => return self.fail_controller(),
        }
        Ok(())
    }

    fn begin(&mut self, index: usize) -> CheckResult {
        let Worker { planned, machine, .. } = self.workers[index];
        if planned.is_new {
            self.workers[index].is_gone = false;
            self.sim.start_worker(machine)?;
        }
        self.workers[index].attempts_before = Some(self.attempts(machine));

        match planned.fault {
            Some(LastingFault::Storage(fault)) => self.sim.set_storage_fault(machine, fault),
            Some(LastingFault::SlowLink(delay)) => self.sim.nodes.slow_down_link(machine, delay),
            Some(LastingFault::LateRenewals) => self.delay_renewals(machine),
            Some(LastingFault::CrashLoop(interval) | LastingFault::LostSessions(interval)) => {
                self.schedule(interval / 2, Event::RepeatFault(index));
            }
            None => {}
        }
        Ok(())
    }

    fn delay_renewals(&mut self, machine: NodeId) {
        self.sim.delay_responses(machine, ApiKey::BrokerHeartbeat, self.session);
    }

    fn repeat_fault(&mut self, index: usize) {
        let Worker { planned, machine, .. } = self.workers[index];
        self.lost_session_count += 1;

        match planned.fault {
            Some(LastingFault::CrashLoop(interval)) => {
                self.crash_and_restart(index);
                self.schedule(interval + MAX_RESTART_DELAY, Event::RepeatFault(index));
            }
            Some(LastingFault::LostSessions(interval)) => {
                self.sim.set_heartbeat_loss(&[machine], true);
                self.schedule(self.session * 3 / 2, Event::DeliverHeartbeats(index));
                self.schedule(interval, Event::RepeatFault(index));
            }
            _ => {}
        }
    }

    fn crash_and_restart(&mut self, index: usize) {
        self.sim.nodes.kill(self.workers[index].machine);
        let delay = self.sim.nodes.rng.duration(Duration::ZERO, MAX_RESTART_DELAY);
        self.schedule(delay, Event::Restart(index));
    }

    fn restart(&mut self, index: usize) -> CheckResult {
        let Worker { planned, machine, attempts_before, .. } = self.workers[index];
        if self.sim.worker_process(machine).is_some() {
            return Ok(());
        }

        self.sim.restart_worker(machine)?;
        if planned.fault == Some(LastingFault::LateRenewals) && attempts_before.is_some() {
            self.delay_renewals(machine);
        }
        Ok(())
    }

    /// The worker is not restarted, and no longer counts as one that may own shards.
    pub(super) fn remove_worker(&mut self, index: usize) {
        self.workers[index].is_gone = true;
        self.last_loss = self.sim.nodes.now;
    }

    fn create_poison(&mut self) -> CheckResult {
        let Some(poison) = self.plan.poison else {
            return Ok(());
        };
        self.sim.faults.lock().poison_delay = poison.delay;
        self.sim.nodes.send_to_controller(create_request(POISON_TOPIC, poison.shard_count, None))
    }

    fn fail_controller(&mut self) -> CheckResult {
        let nodes = &mut self.sim.nodes;
        let Some(active) = nodes.active_controller() else {
            return Ok(());
        };

        if nodes.cluster.spec.controllers.len() < 3 {
            nodes.kill(active);
            nodes.start(active)?;
        } else if nodes.rng.one_in(2) {
            nodes.kill(active);
        } else {
            nodes.isolate(active);
        }

        // What the old controller has learned about the workers is lost.
        for index in 0..self.workers.len() {
            let attempts = self.attempts(self.workers[index].machine);
            self.workers[index].attempts_before.iter_mut().for_each(|count| *count = attempts);
        }
        Ok(())
    }
}
