//! Takes the place of a store's event loop and of its pool of threads.
//!
//! A job runs some time after the node has emitted it, and its result arrives later still. So
//! appends, truncations and changes of the role fall before a sync, and between a sync and its
//! result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use quorate_broker::replicas::ReplicaLog;
use quorate_metadata::PartitionId;
use quorate_store::{
    HostedReplicas, Peer, StoreCaller, StoreJob, StoreJobResult, StoreNode, StoreOutput,
    StoreRequest,
};
use quorate_types::{LeaderEpoch, MonoTime, NodeId, Offset};

use super::reads::SentRead;
use super::writes::SentWrite;
use super::{Store, StoreEvent};
use crate::data::brokers::WakeFlag;
use crate::data::invariants::violation;
use crate::data::simulation::DataSimulation;
use crate::violation::{CheckResult, InvariantViolation};

const ONE_RESPONSE: &str = "each request gets exactly one response";
const HIGH_WATERMARK_KEPT: &str = "a high watermark falls only if entries are lost";

/// The inputs of this time share one round.
const MAX_DRIVE_DELAY: Duration = Duration::from_micros(500);

/// The usual time before a job runs, and again before its result arrives.
const JOB_DELAY: (Duration, Duration) = (Duration::from_micros(50), Duration::from_millis(3));

/// A frozen store resumes this long before its broker, so it still believes in its old roles.
const RESUME_LEAD: Duration = Duration::from_millis(20);

/// The store of a running broker.
pub(super) struct StoreProcess {
    pub(super) node: StoreNode,
    pub(super) replicas: HostedReplicas,
    /// The connection that this process uses for each peer.
    pub(super) connections: BTreeMap<Peer, u64>,
    /// The leaders to which the process is connecting, each with the number of that attempt.
    pub(super) attempts: BTreeMap<NodeId, u64>,
    is_woken: Arc<WakeFlag>,
    drive_at: Option<MonoTime>,
    jobs: BTreeMap<u64, StoreJob>,
    results: BTreeMap<u64, StoreJobResult>,
    requests: BTreeMap<u64, SentRequest>,
    observed: BTreeMap<PartitionId, ObservedReplica>,
}

/// A request without a response.
pub(super) enum SentRequest {
    Write(SentWrite),
    Read(SentRead),
    /// The read stores the state's digest there.
    State(SentRead, Arc<AtomicU64>),
}

#[derive(Clone, Copy)]
struct ObservedReplica {
    start: Offset,
    high_watermark: Offset,
    end: Offset,
    is_offline: bool,
}

impl DataSimulation<Store> {
    /// Starts the store of a broker's new process.
    pub(in crate::data) fn start_store(&mut self, broker: NodeId) {
        let (max_segment_bytes, min_shared_syncs) =
            (self.store.max_segment_bytes, self.store.min_shared_syncs);
        let capacity = self.choose_capacity(broker);
        let states = self.state_config(broker);
        let has_damage = self.store.damaged_disks.contains(&broker);
        let Some(process) = self.process(broker) else {
            return;
        };
        process.has_storage_fault = has_damage;
        process.storage.max_segment_bytes = max_segment_bytes;
        process.storage.min_shared_syncs = min_shared_syncs;
        process.storage.capacity = capacity;
        process.storage.states = states;

        let replicas = process.storage.replicas().clone();
        let is_woken = Arc::new(WakeFlag::default());
        replicas.set_waker(Waker::from(is_woken.clone()));
        let process = StoreProcess {
            node: StoreNode::new(replicas.clone()),
            replicas,
            connections: BTreeMap::new(),
            attempts: BTreeMap::new(),
            is_woken,
            drive_at: None,
            jobs: BTreeMap::new(),
            results: BTreeMap::new(),
            requests: BTreeMap::new(),
            observed: BTreeMap::new(),
        };
        self.store.processes.insert(broker, process);
    }

    /// The jobs and the requests end with the process. Its frames may still arrive.
    pub(in crate::data) fn stop_store(&mut self, broker: NodeId) {
        self.store.processes.remove(&broker);
    }

    /// Checks the disks, and schedules the stores whose storage has changed a replica.
    pub(in crate::data) fn serve_stores(&mut self) -> CheckResult {
        self.check_disks()?;
        let woken = self.store.processes.iter().filter(|(_, process)| process.is_woken.take());
        for broker in Vec::from_iter(woken.map(|(broker, _)| *broker)) {
            self.observe_replicas(broker)?;
            self.wake_store(broker);
        }
        Ok(())
    }

    /// Drives the store soon, because it has an input.
    pub(super) fn wake_store(&mut self, broker: NodeId) {
        self.drive_store_after(broker, self.nodes.now);
    }

    fn drive_store_after(&mut self, broker: NodeId, earliest: MonoTime) {
        let earliest = earliest.max(self.nodes.now);
        let Some(process) = self.store.processes.get_mut(&broker) else {
            return;
        };
        if process.drive_at.is_some_and(|at| at <= earliest + MAX_DRIVE_DELAY) {
            return;
        }

        let at = earliest + self.nodes.rng.duration(Duration::from_micros(2), MAX_DRIVE_DELAY);
        process.drive_at = Some(at);
        self.schedule_store_event(at.since(self.nodes.now), StoreEvent::Drive { broker, at });
    }

    pub(super) fn drive_store(&mut self, broker: NodeId, at: MonoTime) -> CheckResult {
        let now = self.clock(broker);
        let process = self.store.processes.get_mut(&broker);
        let Some(process) = process.filter(|process| process.drive_at == Some(at)) else {
            return Ok(());
        };
        process.drive_at = None;

        let machine = &self.nodes.machines[&broker];
        let frozen_for = machine.busy_until.since(self.nodes.now + RESUME_LEAD);
        if !frozen_for.is_zero() {
            self.drive_store_after(broker, self.nodes.now + frozen_for);
            return Ok(());
        }

        process.node.drive(now.mono, now.wall);
        let outputs = Vec::from_iter(std::iter::from_fn(|| process.node.poll()));
        if let Some(deadline) = process.node.deadline() {
            self.drive_store_after(broker, machine.clock_rate.to_virtual(deadline));
        }

        self.observe_replicas(broker)?;
        outputs.into_iter().try_for_each(|output| self.execute(broker, output))
    }

    fn execute(&mut self, broker: NodeId, output: StoreOutput) -> CheckResult {
        match output {
            StoreOutput::Respond { request, result } => {
                let process = self.store.processes.get_mut(&broker);
                match process.and_then(|process| process.requests.remove(&request)) {
                    Some(SentRequest::Write(write)) => self.on_write_response(write, result),
                    Some(SentRequest::Read(read)) => self.on_read_response(read, result),
                    Some(SentRequest::State(read, digest)) => {
                        self.on_state_response(read, digest.load(Ordering::Relaxed), result)
                    }
                    None => {
                        let detail = format!("{broker} responds again, with {result:?}");
                        Err(InvariantViolation::new(ONE_RESPONSE, detail))
                    }
                }
            }
            StoreOutput::Send { to, message, is_copy } => {
                self.send_frame(broker, to, message.encode(), is_copy);
                Ok(())
            }
            StoreOutput::Connect(peer) => {
                self.begin_to_connect(broker, peer, Duration::ZERO);
                Ok(())
            }
            StoreOutput::Run(work) => {
                let job = self.store.next_number();
                let mut delay = self.job_delay(broker, work.is_sync() || work.is_of_state());
                delay += self.store.sickness.map_or(Duration::ZERO, |it| it.job_delay(broker));

                // The write of a job may be long before its sync, and a crash may come in between.
                if let Some(id) = work.partition().filter(|_| work.is_sync())
                    && self.nodes.rng.one_in(2)
                {
                    let replicas = &self.store.processes[&broker].replicas;
                    replicas.with_replica(id, |replica| replica.log().flush());
                }
                self.schedule_store_event(delay, StoreEvent::JobRuns { broker, job });
                if let Some(process) = self.store.processes.get_mut(&broker) {
                    process.jobs.insert(job, work);
                }
                Ok(())
            }
        }
    }

    /// While there are faults, some syncs and some work of a state outlast a leadership.
    fn job_delay(&mut self, broker: NodeId, may_be_slow: bool) -> Duration {
        let rng = &mut self.nodes.rng;
        if may_be_slow && self.faults.are_active && rng.one_in(200) {
            return rng.duration(Duration::ZERO, self.nodes.cluster.spec.session_timeout * 2);
        }
        rng.duration(JOB_DELAY.0, JOB_DELAY.1) * self.brokers[&broker].job_slowdown
    }

    pub(super) fn run_store_job(&mut self, broker: NodeId, job: u64) -> CheckResult {
        let waiting = self.store.processes.get(&broker).and_then(|process| process.jobs.get(&job));
        if let Some((work, sickness)) = waiting.zip(self.store.sickness)
            && sickness.holds_job(broker, work.partition())
        {
            self.schedule_store_event(Duration::from_secs(1), StoreEvent::JobRuns { broker, job });
            return Ok(());
        }

        let process = self.store.processes.get_mut(&broker);
        let Some(work) = process.and_then(|process| process.jobs.remove(&job)) else {
            return Ok(());
        };

        let (is_sync, is_of_state) = (work.is_sync(), work.is_of_state());
        let mut result = None;
        if is_sync {
            result = Some(self.run_sync(broker, work));
        } else {
            // The power can fail between the steps of a new segment, a truncation or a reset.
            self.change_files(broker, 200, |_| result = Some(work.run()));
        }

        if let Some((process, result)) = self.store.processes.get_mut(&broker).zip(result) {
            process.results.insert(job, result);
            let delay = self.job_delay(broker, is_sync);
            self.schedule_store_event(delay, StoreEvent::JobResultArrives { broker, job });
        }
        if is_of_state {
            self.check_states(broker)?;
        }
        self.observe_replicas(broker)
    }

    pub(super) fn deliver_job_result(&mut self, broker: NodeId, job: u64) {
        let now = self.clock(broker).mono;
        if let Some(process) = self.store.processes.get_mut(&broker)
            && let Some(result) = process.results.remove(&job)
        {
            process.node.on_job_done(now, result);
            self.wake_store(broker);
        }
    }

    /// Passes a request to a running store.
    pub(super) fn submit(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        request: StoreRequest,
        sent: SentRequest,
    ) {
        let number = self.store.next_number();
        let now = self.clock(broker).mono;
        if let Some(process) = self.store.processes.get_mut(&broker) {
            process.requests.insert(number, sent);
            process.node.request(now, StoreCaller::new(number), id, request);
            self.wake_store(broker);
        }
    }

    /// Waits for the responses to all requests so far. The store's own timeout is shorter.
    pub(in crate::data) fn wait_for_responses(&mut self) -> CheckResult {
        let last = self.store.last_number;
        self.wait_until(ONE_RESPONSE, |this| {
            let mut processes = this.store.processes.values();
            Ok(processes.all(|process| process.requests.range(..=last).next().is_none()))
        })
    }

    /// The epoch in which the broker believes that it leads the partition.
    pub(super) fn led_epoch(&self, broker: NodeId, id: PartitionId) -> Option<LeaderEpoch> {
        let replicas = &self.store.processes.get(&broker)?.replicas;
        let isr = replicas.with_replica(id, |replica| replica.leader_isr(None))?;
        Some(isr.ok()?.leader_epoch())
    }

    /// Archives the new entries before any replica can trim them, and checks the high watermarks.
    fn observe_replicas(&mut self, broker: NodeId) -> CheckResult {
        for id in self.partitions.clone() {
            let Some(process) = self.store.processes.get_mut(&broker) else {
                return Ok(());
            };
            let archive = self.archives.entry(id).or_default();
            let synced_end = self.store.synced_ends.entry((broker, id)).or_default();
            let Some((now, appended)) = process.replicas.with_replica(id, |replica| {
                let log = replica.log();
                *synced_end = log.end().min(*synced_end).max(log.synced_end().unwrap_or_default());

                let is_offline = super::faults::is_offline(replica);
                let high_watermark = replica.high_watermark();
                let start = log.start().offset;
                let now = ObservedReplica { start, high_watermark, end: log.end(), is_offline };
                (now, archive.add_new_entries(log))
            }) else {
                // A failed replica stays known, so that its successor counts as a rebuild.
                process.observed.retain(|known, replica| *known != id || replica.is_offline);
                continue;
            };

            if let Some(before) = process.observed.insert(id, now) {
                self.compare_observations(broker, id, before, now)?;
            }
            for entry in &appended {
                self.store.permissions.on_stored(id, entry.offset, self.nodes.now);
            }
            appended.iter().try_for_each(|entry| self.on_stored(broker, id, entry))?;
        }
        Ok(())
    }

    fn compare_observations(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        before: ObservedReplica,
        now: ObservedReplica,
    ) -> CheckResult {
        if before.is_offline && !now.is_offline {
            self.store.rebuilt_replicas += 1;
            self.nodes.note(Some(broker), || format!("rebuilds partition {}", id.index));
        }
        if before.is_offline || now.is_offline {
            return Ok(());
        }

        if now.start > before.end {
            self.snapshots += 1;
            let text = || format!("skips to offset {} of partition {}", now.start, id.index);
            self.nodes.note(Some(broker), text);
        }
        if now.high_watermark < before.high_watermark.min(now.end) {
            let detail = format!("{broker} was at {}", before.high_watermark);
            return Err(violation(HIGH_WATERMARK_KEPT, id, detail));
        }
        Ok(())
    }
}
