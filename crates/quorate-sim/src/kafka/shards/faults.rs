//! The faults of workers.

use std::time::Duration;

use quorate_protocol::messages::ApiKey;
use quorate_types::NodeId;

use super::ShardWorkload;
use super::operator::{RECREATED_TOPIC, choose, create_request, delete_request};
use super::run::ShardSimulation;
use super::storage_faults::StorageFault;
use crate::kafka::SourceDisk;
use crate::kafka::driver::Workload;
use crate::kafka::faults::WorkerFault;
use crate::violation::CheckResult;

/// The longest delay of a heartbeat's response. After a second the worker would no longer accept
/// it.
const MAX_HEARTBEAT_DELAY: Duration = Duration::from_millis(950);

/// A delay of the log at which a worker gets no record, because its fetches time out.
const ENDLESS_LAG: Duration = Duration::from_secs(3);

/// A delay of the log at which a worker still knows the active controller.
const UNNOTICED_LAG: Duration = Duration::from_millis(1400);

/// The crashes of a crash loop outside the liveness phase.
const CRASH_LOOP_LENGTH: usize = 3;

impl<W: ShardWorkload> ShardSimulation<W> {
    pub(super) fn inject(&mut self, fault: WorkerFault, worker: NodeId) -> CheckResult {
        let time = self.fault_time();
        match fault {
            WorkerFault::BreakStorage => {
                let fault = StorageFault::random(&mut self.nodes.rng, self.options.call_timeout);
                self.set_storage_fault(worker, fault);
            }
            WorkerFault::CrashLoop => {
                for _ in 0..CRASH_LOOP_LENGTH {
                    self.nodes.kill(worker);
                    self.restart_worker(worker)?;
                    self.run_for(time)?;
                }
            }
            WorkerFault::BlockCode => self.block_code(worker, time),
            WorkerFault::DelayHeartbeats => self.delay_heartbeats(worker)?,
            WorkerFault::DelayLog => self.delay_responses(worker, ApiKey::Fetch, time),
            WorkerFault::ReplaceAll => self.replace_workers()?,
            WorkerFault::StartTwice => {
                // An orchestrator that cannot reach a worker starts it again elsewhere.
                if self.nodes.rng.one_in(2) {
                    self.nodes.isolate(worker);
                }
                self.add_worker(Some(self.workers[&worker].id))?;
            }
            WorkerFault::DeposeController if self.nodes.cluster.spec.has_idle_records => {
                self.nodes.isolate_with_active_controller(&[worker]);
            }
            WorkerFault::DeposeController => self.isolate_idle_controller()?,
            WorkerFault::FenceUnnoticed => self.fence_unnoticed(&[worker])?,
            WorkerFault::FenceAllUnnoticed => self.fence_unnoticed(&self.running_workers())?,
            WorkerFault::DeliverOldHeartbeats => self.deliver_old_heartbeats(worker)?,
            WorkerFault::RecreateTopic if self.options.reuses_topic_names => {
                self.recreate_topic_without(worker)?
            }
            WorkerFault::RecreateTopic => self.nodes.isolate(worker),
        }
        Ok(())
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
        self.worker_process(worker)
            .into_iter()
            .for_each(|process| process.set_delay(Some((api, time))));
    }

    /// The worker gets its last renewal late, or sends its reports again.
    fn delay_heartbeats(&mut self, worker: NodeId) -> CheckResult {
        let delay = self.nodes.rng.duration(MAX_HEARTBEAT_DELAY / 4, MAX_HEARTBEAT_DELAY);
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

        workers
            .iter()
            .for_each(|worker| self.delay_responses(*worker, ApiKey::Fetch, UNNOTICED_LAG));
        self.run_for(session * 6 / 10)?;

        self.set_heartbeat_loss(workers, false);
        self.run_for(UNNOTICED_LAG)
    }

    pub(super) fn set_heartbeat_loss(&mut self, workers: &[NodeId], is_lost: bool) {
        for &worker in workers {
            self.nodes.note(Some(worker), || format!("loses its heartbeats: {is_lost}"));
            self.worker_process(worker)
                .into_iter()
                .for_each(|process| process.loses_heartbeats = is_lost);
        }
    }

    /// Reports arrive very late, as from a connection that the worker has given up.
    fn deliver_old_heartbeats(&mut self, worker: NodeId) -> CheckResult {
        self.nodes.note(Some(worker), || "its old heartbeats arrive again".to_owned());
        let heartbeats = self.worker_process(worker).map(|process| process.kept_heartbeats.clone());
        heartbeats
            .into_iter()
            .flatten()
            .try_for_each(|heartbeat| self.nodes.send_to_controller(heartbeat))
    }

    /// The worker and its clients still know only the old topic, whose deletion erases the fences
    /// of its shards.
    fn recreate_topic_without(&mut self, worker: NodeId) -> CheckResult {
        let session = self.nodes.cluster.spec.session_timeout;
        let create = create_request(RECREATED_TOPIC, 4, None);
        self.pause_operator(session * 3);
        self.nodes.send_to_controller(create.clone())?;
        self.run_for(session / 2)?;

        let Some(topic) = self.image().topics().by_name(RECREATED_TOPIC).map(|topic| topic.id())
        else {
            return Ok(());
        };
        self.nodes.isolate(worker);
        self.nodes.note(None, || format!("the operator deletes {RECREATED_TOPIC}"));
        self.nodes.send_to_controller(delete_request(topic))?;
        self.run_for(session * 2)?;

        self.nodes.note(None, || format!("the operator creates {RECREATED_TOPIC} again"));
        self.nodes.send_to_controller(create)?;
        self.run_for(session / 2)
    }

    /// Replaces all workers, one after the other. It does not always wait until one has left.
    fn replace_workers(&mut self) -> CheckResult {
        for worker in self.running_workers() {
            self.add_worker(None)?;
            self.nodes.shut_down(worker)?;
            let time = self.fault_time();
            self.run_for(time / 2)?;
        }
        Ok(())
    }

    /// The old controller has no reason to write. A record that it cannot commit would end all
    /// renewals at once.
    fn isolate_idle_controller(&mut self) -> CheckResult {
        let spec = &self.nodes.cluster.spec;
        let time = spec.fetch_timeout + spec.session_timeout * 2;

        self.heal()?;
        self.pause_operator(time * 2);
        self.run_for(time)?;

        self.nodes.isolate_with_active_controller(&self.running_workers());
        self.run_for(time)
    }
}
