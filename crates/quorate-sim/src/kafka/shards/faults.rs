//! The faults of a run with shards. Some are sequences, because a lease fails only if several things go wrong in order.

use std::time::Duration;

use quorate_protocol::messages::ApiKey;
use quorate_types::NodeId;

use super::ShardWorkload;
use super::operator::choose;
use super::run::ShardSimulation;
use super::storage_faults::StorageFault;
use crate::faults::CrashKind;
use crate::kafka::SourceDisk;
use crate::violation::CheckResult;

/// The longest delay of a heartbeat's response. After a second the worker would no longer accept it.
const HEARTBEAT_DELAY_MAX: Duration = Duration::from_millis(950);

/// A delay of the log at which a worker gets no record, because its fetches time out.
const ENDLESS_LAG: Duration = Duration::from_secs(3);

/// A delay of the log at which a worker still knows the active controller.
const UNNOTICED_LAG: Duration = Duration::from_millis(1400);

impl<W: ShardWorkload> ShardSimulation<W> {
    /// Injects a random fault, and lets it last for a while.
    pub(super) fn inject_fault(&mut self) -> CheckResult {
        let workers = self.running_workers();
        let Some(&worker) = choose(&mut self.nodes.rng, &workers) else {
            return self.add_worker(None);
        };
        let time = self.random_time();

        self.nodes.inject_false_crash(&workers);
        match self.nodes.rng.below(24) {
            0 | 1 => self.crash_worker(worker)?,
            2 | 3 => {
                self.invariants.lock().on_code_stopped(worker);
                self.nodes.pause(worker, time);
            }
            4 => self.block_code(worker, time),
            5 => self.nodes.isolate(worker),
            6 => {
                let controller = self.active_or_first_controller();
                self.nodes.block_packets(worker, controller);
            }
            7 | 8 => self.delay_heartbeats(worker)?,
            9 => self.delay_responses(worker, ApiKey::Fetch, time),
            10 => self.nodes.shut_down(worker)?,
            11 => self.replace_workers()?,
            12 => {
                // An orchestrator that cannot reach a worker starts it again elsewhere.
                if self.nodes.rng.one_in(2) {
                    self.nodes.isolate(worker);
                }
                self.add_worker(Some(self.workers[&worker].id))?;
            }
            13 | 14 if self.nodes.cluster.spec.has_idle_records => {
                self.isolate_with_active_controller(&[worker]);
            }
            13 | 14 => self.isolate_idle_controller()?,
            15 => {
                let controller = self.active_or_first_controller();
                self.nodes.pause(controller, time);
            }
            16 => {
                // The successor starts the session of a worker that it never hears from.
                let controller = self.active_or_first_controller();
                self.nodes.isolate(worker);
                self.nodes.kill(controller);
                self.nodes.start(controller)?;
            }
            17 => self.fence_unnoticed(&[worker])?,
            18 => self.fence_unnoticed(&workers)?,
            19 | 20 => self.deliver_old_heartbeats(worker)?,
            _ => self.nodes.inject_random_fault()?,
        }

        let time = self.random_time();
        self.run_for(time)?;

        // Faults that pile up would leave no shard open for the rest of the run.
        if self.nodes.rng.one_in(3) {
            return Ok(());
        }
        self.heal()?;
        let time = self.random_time();
        self.run_for(time / 2)
    }

    /// Ends all faults but pauses, which end by themselves.
    pub(super) fn heal(&mut self) -> CheckResult {
        self.nodes.heal_all()?;
        for worker in self.running_workers() {
            self.worker_process(worker).into_iter().for_each(|process| process.set_delay(None));
        }
        self.add_missing_workers()
    }

    /// Lets a random worker send heartbeats, but get no more records.
    pub(super) fn stop_log_of_one_worker(&mut self) {
        let workers = self.running_workers();
        if let Some(&worker) = choose(&mut self.nodes.rng, &workers) {
            self.delay_responses(worker, ApiKey::Fetch, ENDLESS_LAG);
        }
    }

    /// Loses the quorum and recovers it at once, while a worker with a fresh lease is cut off.
    pub(super) fn lose_and_recover_quorum(&mut self) -> CheckResult {
        let workers = self.running_workers();
        if let Some(&worker) = choose(&mut self.nodes.rng, &workers) {
            self.nodes.isolate(worker);
        }

        let mut sources = Vec::new();
        for id in self.nodes.replicas() {
            self.nodes.kill(id);
            sources.push(SourceDisk::Directory(self.nodes.machines[&id].disk.vfs().copy()));
        }
        self.invariants.lock().on_disaster();
        self.nodes.recover(sources)?;
        self.add_worker(None)
    }

    /// From a moment to more than two sessions.
    fn random_time(&mut self) -> Duration {
        let most =
            self.nodes.cluster.spec.session_timeout * [1, 5, 15, 25][self.nodes.rng.index(4)];
        self.nodes.rng.duration(most / 40, most / 10)
    }

    fn active_or_first_controller(&self) -> NodeId {
        self.nodes.active_controller().unwrap_or(self.nodes.cluster.spec.controllers[0].0)
    }

    fn crash_worker(&mut self, worker: NodeId) -> CheckResult {
        let kind = if self.nodes.rng.one_in(2) { CrashKind::Killed } else { CrashKind::PowerLoss };
        self.nodes.crash(worker, kind);
        if self.nodes.rng.one_in(2) { self.start_worker(worker) } else { Ok(()) }
    }

    pub(super) fn set_storage_fault(&mut self, machine: NodeId, fault: StorageFault) {
        self.nodes.note(Some(machine), || format!("its storage: {fault:?}"));
        self.faults.lock().by_machine.insert(machine, fault);
    }

    fn block_code(&mut self, worker: NodeId, time: Duration) {
        self.nodes.note(Some(worker), || format!("its code is blocked for {time:?}"));
        self.invariants.lock().on_code_stopped(worker);
        self.worker_process(worker).into_iter().for_each(|process| process.block_code(time));
    }

    pub(super) fn delay_responses(&mut self, worker: NodeId, api: ApiKey, time: Duration) {
        self.nodes.note(Some(worker), || format!("gets responses to {} {time:?} late", api.name()));
        self.worker_process(worker).into_iter().for_each(|it| it.set_delay(Some((api, time))));
    }

    /// The worker gets its last renewal late, or sends its reports again.
    fn delay_heartbeats(&mut self, worker: NodeId) -> CheckResult {
        let delay = self.nodes.rng.duration(HEARTBEAT_DELAY_MAX / 4, HEARTBEAT_DELAY_MAX);
        if self.nodes.rng.one_in(2) {
            self.delay_responses(worker, ApiKey::BrokerHeartbeat, delay * 4);
            return Ok(());
        }

        self.delay_responses(worker, ApiKey::BrokerHeartbeat, delay);
        self.run_for(delay)?;
        self.nodes.isolate(worker);
        Ok(())
    }

    /// The workers are fenced and unfenced before their logs tell them of it.
    fn fence_unnoticed(&mut self, workers: &[NodeId]) -> CheckResult {
        let session = self.nodes.cluster.spec.session_timeout;
        self.set_heartbeat_loss(workers, true);
        self.run_for(session / 2)?;

        workers.iter().for_each(|it| self.delay_responses(*it, ApiKey::Fetch, UNNOTICED_LAG));
        self.run_for(session * 6 / 10)?;

        self.set_heartbeat_loss(workers, false);
        self.run_for(UNNOTICED_LAG)
    }

    pub(super) fn set_heartbeat_loss(&mut self, workers: &[NodeId], is_lost: bool) {
        for &worker in workers {
            self.nodes.note(Some(worker), || format!("loses its heartbeats: {is_lost}"));
            self.worker_process(worker).into_iter().for_each(|it| it.loses_heartbeats = is_lost);
        }
    }

    /// Reports arrive very late, as from a connection that the worker has given up.
    fn deliver_old_heartbeats(&mut self, worker: NodeId) -> CheckResult {
        self.nodes.note(Some(worker), || "its old heartbeats arrive again".to_owned());
        let heartbeats = self.worker_process(worker).map(|it| it.kept_heartbeats.clone());
        heartbeats.into_iter().flatten().try_for_each(|it| self.nodes.send_to_controller(it))
    }

    /// Replaces all workers, one after the other. It does not always wait until one has left.
    fn replace_workers(&mut self) -> CheckResult {
        for worker in self.running_workers() {
            self.add_worker(None)?;
            self.nodes.shut_down(worker)?;
            let time = self.random_time();
            self.run_for(time / 2)?;
        }
        Ok(())
    }

    /// The others elect a new controller, while these workers still reach the old one.
    fn isolate_with_active_controller(&mut self, workers: &[NodeId]) {
        let controller = self.active_or_first_controller();
        let minority = [workers, &[controller]].concat();
        for other in Vec::from_iter(self.nodes.machines.keys().copied()) {
            for &id in minority.iter().filter(|_| !minority.contains(&other)) {
                self.nodes.net.block(id, other);
                self.nodes.net.block(other, id);
            }
        }
        self.nodes.counts.network_partitions += 1;
        self.nodes.note(Some(controller), || format!("is isolated with {workers:?}"));
    }

    /// The old controller has no reason to write. A record that it cannot commit would end all renewals at once.
    fn isolate_idle_controller(&mut self) -> CheckResult {
        let spec = &self.nodes.cluster.spec;
        let time = spec.fetch_timeout + spec.session_timeout * 2;

        self.heal()?;
        self.pause_operator(time * 2);
        self.run_for(time)?;

        self.isolate_with_active_controller(&self.running_workers());
        self.run_for(time)
    }
}
