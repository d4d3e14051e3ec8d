//! What the runtime and the user's tasks do for a broker: its storage jobs and its fetches.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

use quorate_broker::replicas::{
    PartitionReplica, ReplicaFetchRequest, ReplicaFetchResponse, ReplicaLog, ReplicaStorageConfig,
    StorageJob,
};
use quorate_kafka_node::broker::BrokerNode;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{Crash, MemVfs, Vfs};
use quorate_types::{DiskSpace, IncarnationId, NodeId, Offset, Rng};

use super::Replication;
use super::clients::PendingAppend;
use super::full_disks::SLOW_FETCH_PAUSE;
use super::invariants::violation;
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

const STALL_TIME: Duration = Duration::from_secs(4);

/// A disk that no run fills.
pub(super) const LARGE_DISK: DiskSpace =
    DiskSpace { available_bytes: 1 << 30, total_bytes: 1 << 30 };

/// The records of a broker's machine.
pub(super) struct DataBroker<R: Replication> {
    pub(super) files: MemVfs,
    /// How many times as long as usual its jobs take.
    pub(super) job_slowdown: u32,
    pub(super) measuring: Measuring,
    pub(super) process: Option<DataProcess<R>>,
    /// The last process, if the simulator has seen it stop cleanly.
    stopped_cleanly: Option<IncarnationId>,
    /// Where the logs ended when they were last known to be durable, until the next process has
    /// opened them.
    closed_logs: BTreeMap<PartitionId, LogEnds>,
    /// How far each log was durable at least when a reassignment added it to the ISR.
    pub(super) copied_ends: BTreeMap<PartitionId, Offset>,
    /// The partitions that have been moved off this broker, whose next log may rightly be empty.
    moved: BTreeSet<PartitionId>,
    /// How far any process has trimmed, checkpointed or replaced each log.
    released_ends: BTreeMap<PartitionId, Offset>,
    known_topics: Vec<u8>,
}

/// What happens when a broker measures its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Measuring {
    Works,
    /// The broker's next job takes four seconds. That is usually a measurement.
    StallsOnce,
    Fails,
    /// Nothing can be measured, as on a platform without statistics.
    Absent,
}

#[derive(Clone, Copy)]
pub(super) struct LogEnds {
    pub(super) end: Offset,
    /// The same as `end`, unless the log syncs in the background.
    synced_end: Offset,
    high_watermark: Offset,
}

/// The user's part of a running broker.
pub(super) struct DataProcess<R: Replication> {
    pid: u64,
    pub(super) incarnation: IncarnationId,
    pub(super) storage: R::Storage,
    pub(super) appends: Vec<PendingAppend>,
    job: Option<StorageJob>,
    /// Whether its replicas have got their first roles, so that all of them are open.
    has_recovered: bool,
    /// Where the logs ended before the last job, which may have closed them.
    log_ends: BTreeMap<PartitionId, LogEnds>,
    /// Whether the simulator has failed one of its directories or replicas, or filled its disk.
    pub(super) has_storage_fault: bool,
    /// Whether a failed sync may have dropped entries that its logs still count.
    pub(super) has_failed_sync: bool,
    /// Whether one of its measurements was absent.
    pub(super) lacks_measurement: bool,
    is_woken: Arc<WakeFlag>,
}

/// The loop in which a process fetches from one leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fetcher {
    pub(super) follower: NodeId,
    pid: u64,
    pub(super) leader: NodeId,
}

#[derive(Default)]
pub(super) struct WakeFlag(AtomicBool);

impl WakeFlag {
    /// Whether there was a wakeup since the last call.
    pub(super) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<R: Replication> DataBroker<R> {
    pub(super) fn new(config: &ReplicaStorageConfig) -> DataBroker<R> {
        let files = MemVfs::new();
        files.set_space(Some(LARGE_DISK));
        for (_, path) in &config.directories {
            files.create_dir_all(path).expect("a new disk has no faults");
        }
        DataBroker {
            files,
            job_slowdown: 1,
            measuring: Measuring::Works,
            process: None,
            stopped_cleanly: None,
            closed_logs: BTreeMap::new(),
            copied_ends: BTreeMap::new(),
            moved: BTreeSet::new(),
            released_ends: BTreeMap::new(),
            known_topics: Vec::new(),
        }
    }

    /// A power failure. With `page_bytes`, it also reorders the unsynced pages.
    pub(super) fn crash_files(&self, page_bytes: Option<usize>, rng: &mut Rng) {
        match page_bytes {
            Some(page_bytes) => self.files.crash_with_reordered_pages(page_bytes, rng),
            None => self.files.crash(Crash::Torn(rng)),
        }
    }

    pub(super) fn make_room(&self) {
        self.files.set_space_left(None);
        self.files.set_space(Some(LARGE_DISK));
    }

    /// After a removal, the next log of a partition rightly begins empty.
    pub(super) fn forget_log_ends(&mut self) {
        self.closed_logs.clear();
    }

    pub(super) fn on_replica_moved(&mut self, id: PartitionId) {
        self.moved.insert(id);
        self.copied_ends.remove(&id);
    }

    pub(super) fn on_replica_in_sync(&mut self, id: PartitionId) {
        if self.moved.remove(&id) {
            self.closed_logs.remove(&id);
        }
    }

    /// Deletes the files of all replicas. A replaced disk also lacks the mark of a clean stop.
    pub(super) fn erase_files(&mut self, config: &ReplicaStorageConfig, is_replaced: bool) {
        let stopped_cleanly = self.stopped_cleanly.filter(|_| !is_replaced);
        let moved = std::mem::take(&mut self.moved);
        *self = DataBroker { stopped_cleanly, moved, ..DataBroker::new(config) };
    }
}

fn check_reopened_log(name: &str, closed: LogEnds, found: LogEnds, was_clean: bool) -> CheckResult {
    let durable_end = if was_clean { closed.end } else { closed.synced_end };
    if found.end < durable_end {
        let (invariant, method) = if was_clean {
            ("a clean stop loses no entry", "close")
        } else {
            ("a log that syncs its appends loses no entry", "append")
        };
        let detail = format!(
            "{name} ended at {}, and now ends at {}; `{method}` must sync the log and its directory",
            durable_end, found.end
        );
        return Err(InvariantViolation::new(invariant, detail));
    }

    if was_clean && found.high_watermark < closed.high_watermark {
        let detail = format!(
            "{name} was committed up to {}, and now up to {}; `close` must call `PartitionReplica::close`",
            closed.high_watermark, found.high_watermark
        );
        return Err(InvariantViolation::new("a clean stop keeps the high watermark", detail));
    }
    Ok(())
}

fn check_copied_log(name: &str, copied: Offset, found: Offset) -> CheckResult {
    if found >= copied {
        return Ok(());
    }
    let detail = format!(
        "{name} had copied up to {copied}, and now ends at {found}; `sync` must also make the creation of the log durable"
    );
    Err(InvariantViolation::new("a new replica is durable when it joins the ISR", detail))
}

fn has_role(replica: &PartitionReplica<impl ReplicaLog>) -> bool {
    // A follower has no request while it syncs, and may truncate right afterwards.
    let is_syncing = replica.log().synced_end().is_some_and(|synced| synced < replica.log().end());
    replica.leader_isr(None).is_ok() || replica.fetch_request().is_some() || is_syncing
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

    /// Keeps the logs of a process that has ended, which a later election may ignore.
    pub(super) fn remember_logs(&mut self, broker: NodeId) {
        for id in self.partitions.clone() {
            if let Some(Ok(log)) = self.read_log(broker, id) {
                self.invariants.remember_log(id, &log);
            }
        }
    }

    fn replace_process(&mut self, id: NodeId) {
        self.remember_logs(id);
        let last_ends = self.log_ends(id);
        if let Some(this) = self.as_store() {
            this.stop_store(id);
        }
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
            if !is_intact {
                broker.copied_ends.clear();
            }
            broker.stopped_cleanly = is_clean.then_some(process.incarnation);
            broker.closed_logs = if is_clean {
                process.log_ends.clone()
            } else if R::SYNCS_APPENDS && is_intact {
                last_ends
            } else {
                BTreeMap::new()
            };
        }

        // The power may fail right after a stop, also after one that the broker has marked as
        // clean.
        if broker.process.take().is_some() && self.nodes.rng.one_in(3) {
            broker.crash_files(self.store.page_bytes, &mut self.nodes.rng);
            self.nodes.note(Some(id), || "loses unsynced records");
        }
        let Some((node, pid)) = broker_node(&mut self.nodes, id) else {
            return;
        };

        // The operator has made room on a full disk before the restart.
        broker.make_room();
        let is_woken = Arc::new(WakeFlag::default());
        node.set_waker(Waker::from(is_woken.clone()));
        node.restore_known_topics(&broker.known_topics);
        let config = node.broker().lifecycle().config();
        let is_marked_clean = config.previous_broker_epoch.is_some();
        self.invariants.on_start(config.incarnation, broker.stopped_cleanly, is_marked_clean);
        let files: Arc<dyn Vfs> = match self.store_cast {
            Some(_) => Arc::new(self.store.permissions.watch(id, broker.files.clone())),
            None => Arc::new(broker.files.clone()),
        };
        broker.process = Some(DataProcess {
            pid,
            incarnation: config.incarnation,
            storage: R::new_storage(files),
            appends: Vec::new(),
            job: None,
            has_recovered: false,
            log_ends: BTreeMap::new(),
            has_storage_fault: false,
            has_failed_sync: false,
            lacks_measurement: false,
            is_woken,
        });

        if let Some(this) = self.as_store() {
            return this.start_store(id);
        }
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
            if process.is_some_and(|process| process.is_woken.take()) {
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
        let mut time = self.nodes.rng.duration(JOB_TIME.0, JOB_TIME.1) * slowdown;
        if let Some(state) = self.brokers.get_mut(&broker)
            && state.measuring == Measuring::StallsOnce
        {
            state.measuring = Measuring::Works;
            time += STALL_TIME;
        }
        self.schedule(time, DataEvent::JobEnds { broker, pid });
        if let Some(process) = self.process(broker) {
            process.job = Some(job);
        }
    }

    /// A job has its effect at its end, so the storage keeps its old roles until then.
    pub(super) fn finish_job(&mut self, id: NodeId, pid: u64) -> CheckResult {
        // The job may close a replica, which then no longer says what it has released.
        self.check_log_starts(id)?;
        let log_ends = self.log_ends(id);
        let (files, measuring) = (self.brokers[&id].files.clone(), self.brokers[&id].measuring);
        let Some(process) = self.process(id).filter(|process| process.pid == pid) else {
            return Ok(());
        };
        let Some(mut job) = process.job.take() else {
            return Ok(());
        };

        let text = job.to_string();
        let known_topics = job.take_known_topics();
        process.has_recovered |= job.is_assignment();
        let result = job.run_with_disk(&mut process.storage, |path, space| match measuring {
            Measuring::Works | Measuring::StallsOnce => Ok(space.or(files.space(path)?)),
            Measuring::Fails => Err(io::Error::other("a simulated fault")),
            Measuring::Absent => {
                process.lacks_measurement = true;
                Ok(None)
            }
        });
        process.log_ends = log_ends;
        if let Some((broker, file)) = self.brokers.get_mut(&id).zip(known_topics) {
            broker.known_topics = file;
        }
        self.nodes.note(Some(id), || format!("storage: {text}"));
        self.check_directories()?;
        self.check_log_starts(id)?;
        self.check_reopened_logs(id)?;
        self.check_new_leaders(id)?;

        let now = self.clock(id);
        if let Some((node, _)) = broker_node(&mut self.nodes, id) {
            node.on_storage_job_done(now, result);
        }
        self.nodes.drive(id)
    }

    /// Judges an unclean election before any follower can truncate because of it.
    fn check_new_leaders(&mut self, broker: NodeId) -> CheckResult {
        for id in self.partitions.clone() {
            if self.invariants.has_pending_election(id)
                && let Some(process) = self.process(broker)
                && let Some(Ok(isr)) =
                    R::with_replica(&mut process.storage, id, |replica| replica.leader_isr(None))
            {
                let logs = self.read_logs(id)?;
                self.invariants.on_leader_started(id, broker, isr.leader_epoch(), &logs)?;
            }
        }
        Ok(())
    }

    /// The archive fills in whatever precedes a log's start, so no other check would miss it.
    pub(super) fn check_log_start(&mut self, broker: NodeId, id: PartitionId) -> CheckResult {
        let Some(DataBroker { process: Some(process), released_ends, .. }) =
            self.brokers.get_mut(&broker)
        else {
            return Ok(());
        };

        let released = released_ends.entry(id).or_default();
        let start = R::with_replica(&mut process.storage, id, |replica| {
            *released = replica.released_end().max(*released);
            replica.log().start().offset
        });
        if let Some(start) = start.filter(|start| start > released) {
            let detail =
                format!("{broker} starts at {start}, and has released only up to {released}");
            return Err(violation(
                "a log removes only what was trimmed or checkpointed",
                id,
                detail,
            ));
        }
        Ok(())
    }

    fn check_log_starts(&mut self, broker: NodeId) -> CheckResult {
        self.partitions.clone().into_iter().try_for_each(|id| self.check_log_start(broker, id))
    }

    pub(super) fn log_ends(&mut self, broker: NodeId) -> BTreeMap<PartitionId, LogEnds> {
        let ends = self.partitions.clone().into_iter().filter_map(|id| {
            let storage = &mut self.process(broker)?.storage;
            R::with_replica(storage, id, |replica| {
                let end = replica.log().end();
                let synced_end = replica.log().synced_end().unwrap_or(end);
                (id, LogEnds { end, synced_end, high_watermark: replica.high_watermark() })
            })
        });
        ends.collect()
    }

    /// A missing sync costs an acknowledged record only if the other replicas fail too, which is
    /// rare. This check finds the mistake at the first power failure after a clean stop.
    fn check_reopened_logs(&mut self, broker: NodeId) -> CheckResult {
        // After a fault the replica may start empty in the other directory. Before `assign`, the
        // storage may have opened a copy that such a fault has left behind.
        for (id, found) in self.log_ends(broker) {
            if let Some(state) = self.brokers.get_mut(&broker)
                && let Some(process) = &mut state.process
                && !process.has_storage_fault
                && !state.moved.contains(&id)
                && R::with_replica(&mut process.storage, id, |replica| has_role(replica))
                    == Some(true)
            {
                let name = format!("partition {}: the log of {broker}", id.index);
                if let Some(closed) = state.closed_logs.remove(&id) {
                    check_reopened_log(&name, closed, found, state.stopped_cleanly.is_some())?;
                }
                if let Some(&copied) = state.copied_ends.get(&id) {
                    check_copied_log(&name, copied, found.end)?;
                }
            }
        }
        Ok(())
    }

    /// The library takes a replica offline if its log misbehaves, which must not hide the mistake.
    pub(super) fn check_directories(&mut self) -> CheckResult {
        for (id, broker) in &self.brokers {
            if broker.process.as_ref().is_some_and(|process| !process.has_storage_fault)
                && let Some((node, _)) = broker_node(&mut self.nodes, *id)
                && let Some(failed) =
                    node.broker().replicas().directories().find(|directory| !directory.is_intact())
            {
                let invariant = "a directory or a replica fails only after a fault";
                return Err(InvariantViolation::new(invariant, format!("{failed:?} of {id}")));
            }
        }
        Ok(())
    }

    pub(super) fn follower_of(&mut self, fetcher: Fetcher) -> Option<&mut R::Storage> {
        let process =
            self.process(fetcher.follower).filter(|process| process.pid == fetcher.pid)?;
        Some(&mut process.storage)
    }

    pub(super) fn send_fetch(&mut self, fetcher: Fetcher) {
        let partitions = self.partitions.clone();
        let Some(follower) = self.follower_of(fetcher) else {
            return;
        };

        let requests: Vec<_> = partitions
            .into_iter()
            .filter_map(|id| R::with_replica(follower, id, |replica| replica.fetch_request())?)
            .filter(|(leader, _)| leader.id == fetcher.leader)
            .map(|(_, request)| request)
            .collect();
        if requests.is_empty() {
            let pause = self.pause();
            return self.schedule(pause, DataEvent::SendFetch(fetcher));
        }

        let from = fetcher.follower;
        let to = fetcher.leader;
        let latency = self.latency();
        let fetcher = Some(fetcher);
        self.schedule(latency, DataEvent::FetchArrives { from, to, requests, fetcher });
    }

    fn slow_fetch_bytes(&self, follower: NodeId) -> Option<usize> {
        self.faults.slow_follower.filter(|(slow, _)| *slow == follower).map(|(_, bytes)| bytes)
    }

    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        to: NodeId,
        requests: Vec<ReplicaFetchRequest>,
        fetcher: Option<Fetcher>,
    ) {
        let is_blocked = self.nodes.net.is_blocked(from, to);
        let now = self.clock(to).mono;
        let max_bytes = if self.nodes.rng.one_in(8) { 1 } else { 1 << 20 };
        let max_bytes = self.slow_fetch_bytes(from).unwrap_or(max_bytes);
        let Some(leader) = self.process(to).filter(|_| !is_blocked) else {
            if let Some(fetcher) = fetcher {
                self.schedule(FETCH_TIMEOUT, DataEvent::SendFetch(fetcher));
            }

            // Some requests arrive long after their time, even after their process has ended.
            if is_blocked && (fetcher.is_none() || self.nodes.rng.one_in(4)) {
                let late = DataEvent::FetchArrives { from, to, requests, fetcher: None };
                self.schedule(RETRANSMISSION_DELAY, late);
            }
            return;
        };

        let responses = requests.into_iter().filter_map(|request| {
            R::with_replica(&mut leader.storage, request.partition, |replica| {
                replica.handle_fetch(now, request, max_bytes)
            })
        });
        let responses = responses.collect();
        if let Some(fetcher) = fetcher {
            let latency = self.latency();
            self.schedule(latency, DataEvent::FetchResponseArrives { fetcher, responses });
        }
    }

    pub(super) fn on_fetch_response(
        &mut self,
        fetcher: Fetcher,
        responses: Vec<ReplicaFetchResponse>,
    ) -> CheckResult {
        if self.nodes.net.is_blocked(fetcher.leader, fetcher.follower) {
            self.schedule(FETCH_TIMEOUT, DataEvent::SendFetch(fetcher));
            return Ok(());
        }

        let mut has_progress = false;
        for response in responses {
            let Some(follower) = self.follower_of(fetcher) else {
                return Ok(());
            };
            let id = response.request.partition;
            let is_empty = response.is_empty();

            let result = R::with_replica(follower, id, |replica| {
                let before = replica.high_watermark();
                let result = replica.handle_fetch_response(response);
                if result.is_ok() && replica.high_watermark() < before.min(replica.log().end()) {
                    let invariant = "a high watermark falls only if entries are lost";
                    return Err(violation(invariant, id, format!("{fetcher:?} was at {before}")));
                }
                Ok(result)
            });
            match result.transpose()? {
                Some(Ok(Some(needed))) => self.request_snapshot(fetcher, id, needed),
                Some(Ok(None)) => has_progress |= !is_empty,
                Some(Err(_)) | None => {}
            }
        }

        // The pause takes the place of a leader that waits for new records.
        let pause = if has_progress { Duration::ZERO } else { self.pause() };
        let pause = self.slow_fetch_bytes(fetcher.follower).map_or(pause, |_| SLOW_FETCH_PAUSE);
        self.schedule(pause, DataEvent::SendFetch(fetcher));
        Ok(())
    }
}
