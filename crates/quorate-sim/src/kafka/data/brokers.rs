//! What the runtime and the user's tasks do for a broker: its storage jobs and its fetches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

use quorate_broker::replicas::{ReplicaStorageConfig, StorageJob};
use quorate_kafka_node::broker::BrokerNode;
use quorate_protocol::messages::{FetchRequest, FetchResponse};
use quorate_storage::vfs::{Crash, MemVfs, Vfs};
use quorate_types::{IncarnationId, NodeId};

use super::Replication;
use super::clients::PendingAppend;
use super::simulation::{DataEvent, DataSimulation};
use crate::kafka::KafkaCluster;
use crate::kafka::process::KafkaProcess;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// How long a follower waits for a response that does not come.
const FETCH_TIMEOUT: Duration = Duration::from_millis(100);
/// How often a blocked request is sent again by TCP.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(200);
/// The usual duration of a job.
const JOB_TIME: (Duration, Duration) = (Duration::from_micros(100), Duration::from_millis(5));

/// The records of a broker's machine.
pub(super) struct DataBroker<R: Replication> {
    pub(super) files: MemVfs,
    /// How many times as long as usual its jobs take.
    pub(super) job_slowdown: u32,
    pub(super) process: Option<DataProcess<R>>,
    /// The last process, if the simulator has seen it stop cleanly.
    stopped_cleanly: Option<IncarnationId>,
}

/// The user's part of a running broker.
pub(super) struct DataProcess<R: Replication> {
    pid: u64,
    pub(super) incarnation: IncarnationId,
    pub(super) replication: R,
    pub(super) appends: Vec<PendingAppend<R>>,
    job: Option<StorageJob>,
    has_recovered: bool,
    /// Whether the simulator has failed one of its directories or replicas, or filled its disk.
    pub(super) has_storage_fault: bool,
    is_woken: Arc<WakeFlag>,
}

/// The loop in which a process fetches from one leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fetcher {
    follower: NodeId,
    pid: u64,
    leader: NodeId,
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<R: Replication> DataBroker<R> {
    pub(super) fn new(config: &ReplicaStorageConfig) -> DataBroker<R> {
        let files = MemVfs::new();
        for (_, path) in &config.directories {
            files.create_dir_all(path).expect("a new disk has no faults");
        }
        DataBroker { files, job_slowdown: 1, process: None, stopped_cleanly: None }
    }
}

/// The node of a running broker, and the id of its process.
pub(super) fn broker_node(
    nodes: &mut Simulation<KafkaCluster>,
    id: NodeId,
) -> Option<(&mut BrokerNode, u64)> {
    let machine = nodes.machines.get_mut(&id)?;
    match &mut machine.process {
        Some(KafkaProcess::Broker(node)) => Some((&mut ***node, machine.pid)),
        _ => None,
    }
}

impl<R: Replication> DataSimulation<R> {
    pub(super) fn broker_id(&self, index: usize) -> NodeId {
        self.nodes.cluster.spec.brokers[index].0
    }

    pub(super) fn random_broker(&mut self) -> NodeId {
        let index = self.nodes.rng.index(self.brokers.len());
        self.broker_id(index)
    }

    pub(super) fn process(&mut self, id: NodeId) -> Option<&mut DataProcess<R>> {
        self.brokers.get_mut(&id)?.process.as_mut()
    }

    /// Starts and ends the user's part of each broker together with its node.
    pub(super) fn update_processes(&mut self) {
        for index in 0..self.brokers.len() {
            let id = self.broker_id(index);
            let pid = broker_node(&mut self.nodes, id).map(|(_, pid)| pid);
            if pid != self.process(id).map(|process| process.pid) {
                self.replace_process(id);
            }
        }
    }

    fn replace_process(&mut self, id: NodeId) {
        let Some(broker) = self.brokers.get_mut(&id) else {
            return;
        };

        // The broker's own mark is not asked: one that never writes it would excuse every unclean
        // election.
        if let Some(process) = &broker.process {
            let has_shut_down = self.nodes.machines[&id].shut_down_pid == Some(process.pid);
            let had_time_to_close = broker.job_slowdown == 1 && process.job.is_none();
            let is_intact = process.has_recovered && !process.has_storage_fault;
            let is_clean = has_shut_down && had_time_to_close && is_intact;
            broker.stopped_cleanly = is_clean.then_some(process.incarnation);
        }

        // The power may fail right after a stop, also after one that the broker has marked as
        // clean.
        if broker.process.take().is_some() && self.nodes.rng.one_in(3) {
            broker.files.crash(Crash::Torn(&mut self.nodes.rng));
            self.nodes.note(Some(id), || "loses unsynced records");
        }
        let Some((node, pid)) = broker_node(&mut self.nodes, id) else {
            return;
        };

        // The operator has made room on a full disk before the restart.
        broker.files.set_space_left(None);
        let is_woken = Arc::new(WakeFlag::default());
        node.set_waker(Waker::from(is_woken.clone()));
        let config = node.broker().lifecycle().config();
        let is_marked_clean = config.previous_broker_epoch.is_some();
        self.invariants.on_start(config.incarnation, broker.stopped_cleanly, is_marked_clean);
        broker.process = Some(DataProcess {
            pid,
            incarnation: config.incarnation,
            replication: R::new(id, Arc::new(broker.files.clone())),
            appends: Vec::new(),
            job: None,
            has_recovered: false,
            has_storage_fault: false,
            is_woken,
        });

        let leaders: Vec<_> = self.brokers.keys().copied().filter(|other| *other != id).collect();
        for leader in leaders {
            let pause = self.pause();
            self.schedule(pause, DataEvent::SendFetch(Fetcher { follower: id, pid, leader }));
        }
    }

    /// Drives the nodes that were woken, and starts their jobs.
    pub(super) fn serve_nodes(&mut self) -> CheckResult {
        for index in 0..self.brokers.len() {
            let id = self.broker_id(index);
            let process = self.process(id);
            if process.is_some_and(|process| process.is_woken.0.swap(false, Ordering::Relaxed)) {
                self.nodes.drive(id)?;
            }
            self.start_job(id);
        }
        Ok(())
    }

    fn start_job(&mut self, broker: NodeId) {
        let Some((node, pid)) = broker_node(&mut self.nodes, broker) else {
            return;
        };
        let Some(job) = node.poll_storage_job() else {
            return;
        };

        let slowdown = self.brokers[&broker].job_slowdown;
        let time = self.nodes.rng.duration(JOB_TIME.0, JOB_TIME.1) * slowdown;
        self.schedule(time, DataEvent::JobEnds { broker, pid });
        if let Some(process) = self.process(broker) {
            process.job = Some(job);
        }
    }

    /// A job has its effect at its end, so the storage keeps its old roles until then.
    pub(super) fn finish_job(&mut self, id: NodeId, pid: u64) -> CheckResult {
        let Some(process) = self.process(id).filter(|process| process.pid == pid) else {
            return Ok(());
        };
        let Some(job) = process.job.take() else {
            return Ok(());
        };

        let text = job.to_string();
        let result = job.run(process.replication.storage());
        process.has_recovered = true;
        let has_storage_fault = process.has_storage_fault;
        self.nodes.note(Some(id), || format!("storage: {text}"));

        let now = self.clock(id);
        if let Some((node, _)) = broker_node(&mut self.nodes, id) {
            let failed = node.broker().replicas().directories().find(|it| !it.is_intact());
            if let Some(directory) = failed.filter(|_| !has_storage_fault) {
                let detail = format!("{directory:?} of {id}, at the job to {text}");
                return Err(InvariantViolation::new(
                    "a directory or a replica fails only after a fault",
                    detail,
                ));
            }
            node.on_storage_job_done(now, result);
        }
        self.nodes.drive(id)
    }

    fn follower_of(&mut self, fetcher: Fetcher) -> Option<&mut R> {
        let process = self.process(fetcher.follower).filter(|it| it.pid == fetcher.pid)?;
        Some(&mut process.replication)
    }

    pub(super) fn send_fetch(&mut self, fetcher: Fetcher) {
        let Some(follower) = self.follower_of(fetcher) else {
            return;
        };
        let Some(request) = follower.fetch_request(fetcher.leader) else {
            let pause = self.pause();
            return self.schedule(pause, DataEvent::SendFetch(fetcher));
        };

        let from = fetcher.follower;
        let to = fetcher.leader;
        let latency = self.latency();
        let fetcher = Some(fetcher);
        self.schedule(latency, DataEvent::FetchArrives { from, to, request, fetcher });
    }

    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        to: NodeId,
        request: FetchRequest,
        fetcher: Option<Fetcher>,
    ) {
        let is_blocked = self.nodes.net.is_blocked(from, to);
        let now = self.clock(to).mono;
        let Some(leader) = self.process(to).filter(|_| !is_blocked) else {
            if let Some(fetcher) = fetcher {
                self.schedule(FETCH_TIMEOUT, DataEvent::SendFetch(fetcher));
            }

            // Some requests arrive long after their time, even after their process has ended.
            if is_blocked && (fetcher.is_none() || self.nodes.rng.one_in(4)) {
                let late = DataEvent::FetchArrives { from, to, request, fetcher: None };
                self.schedule(RETRANSMISSION_DELAY, late);
            }
            return;
        };

        let response = leader.replication.handle_fetch(now, &request);
        if let Some(fetcher) = fetcher {
            let latency = self.latency();
            self.schedule(latency, DataEvent::FetchResponseArrives { fetcher, request, response });
        }
    }

    pub(super) fn on_fetch_response(
        &mut self,
        fetcher: Fetcher,
        request: &FetchRequest,
        response: FetchResponse,
    ) {
        if self.nodes.net.is_blocked(fetcher.leader, fetcher.follower) {
            return self.schedule(FETCH_TIMEOUT, DataEvent::SendFetch(fetcher));
        }
        let Some(follower) = self.follower_of(fetcher) else {
            return;
        };

        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let has_records = partitions.any(|it| it.records.as_ref().is_some_and(|it| !it.is_empty()));
        follower.handle_fetch_response(fetcher.leader, request, response);

        // The pause takes the place of a leader that waits for new records.
        let pause = if has_records { Duration::ZERO } else { self.pause() };
        self.schedule(pause, DataEvent::SendFetch(fetcher));
    }
}
