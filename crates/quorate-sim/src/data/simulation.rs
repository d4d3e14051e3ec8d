//! The events of records, which happen between the steps of the nodes.
//!
//! Writes and fetches are passed as values, without connections. They take the latency of the
//! simulated network, and cannot pass where that is blocked.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_broker::replicas::{ReplicaFetchRequest, ReplicaFetchResponse};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_node::io::Now;
use quorate_protocol::messages::CallManagerRequest;
use quorate_types::{MonoTime, NodeId, Offset};

use super::brokers::{DataBroker, Fetcher};
use super::clients::Producer;
use super::entry_archive::EntryArchive;
use super::faults::FaultState;
use super::invariants::{DataInvariants, LogContents, WriteFormat};
use super::manager_workload::AnyWorkload;
use super::repair_invariants::RepairInvariants;
use super::settings::DurabilitySettings;
use super::state_invariants::StateInvariants;
use super::store::{Store, StoreEvent, StoreState};
use super::trimming::SnapshotTransfer;
use super::{ClientWrite, Replication};
use crate::kafka::KafkaCluster;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// How often the logs are compared if nothing else causes it.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A future event of records. It has no effect if its process has ended.
pub(super) enum DataEvent {
    JobEnds {
        broker: NodeId,
        pid: u64,
    },
    SendFetch(Fetcher),
    /// Without a fetcher, the follower has given up waiting for the response.
    FetchArrives {
        from: NodeId,
        to: NodeId,
        requests: Vec<ReplicaFetchRequest>,
        fetcher: Option<Fetcher>,
    },
    FetchResponseArrives {
        fetcher: Fetcher,
        responses: Vec<ReplicaFetchResponse>,
    },
    /// Has no effect unless `turn` is the producer's current one.
    SendProduce {
        producer: usize,
        turn: u64,
    },
    ProduceArrives {
        producer: usize,
        turn: u64,
        to: NodeId,
        write: ClientWrite,
    },
    Consume,
    ApplyAndTrim,
    SnapshotArrives(SnapshotTransfer),
    CheckLogs,
    CallManager,
    RetryManagerCall(CallManagerRequest),
    Store(StoreEvent),
}

/// Events of the same time keep their order.
#[derive(Default)]
pub(super) struct EventQueue {
    events: BTreeMap<(MonoTime, u64), DataEvent>,
    count: u64,
}

impl EventQueue {
    fn push(&mut self, time: MonoTime, event: DataEvent) {
        self.count += 1;
        self.events.insert((time, self.count), event);
    }

    pub(super) fn next_time(&self) -> Option<MonoTime> {
        self.events.keys().next().map(|(time, _)| *time)
    }

    pub(super) fn pop(&mut self) -> Option<DataEvent> {
        self.events.pop_first().map(|(_, event)| event)
    }
}

/// The identity function, which exists only if `R` is [`Store`].
type StoreCast<R> = fn(&mut DataSimulation<R>) -> &mut DataSimulation<Store>;

pub(super) struct DataSimulation<R: Replication> {
    pub(super) nodes: Simulation<KafkaCluster>,
    pub(super) brokers: BTreeMap<NodeId, DataBroker<R>>,
    pub(super) partitions: Vec<PartitionId>,
    pub(super) producers: Vec<Producer>,
    /// The longest pause of a client or of a follower without new records.
    pub(super) pause_max: Duration,
    pub(super) invariants: DataInvariants,
    pub(super) workload: Option<Box<dyn AnyWorkload>>,
    pub(super) faults: FaultState,
    /// Whether the controller restores replicas.
    pub(super) has_repair: bool,
    pub(super) repair_invariants: RepairInvariants,
    pub(super) state_invariants: StateInvariants,
    /// The number of installed snapshots.
    pub(super) snapshots: u64,
    pub(super) archives: BTreeMap<PartitionId, EntryArchive>,
    /// The end of the metadata that the invariants know.
    checked_end: Offset,
    pub(super) queue: EventQueue,
    pub(super) store: StoreState,
    pub(super) store_cast: Option<StoreCast<R>>,
}

impl<R: Replication> DataSimulation<R> {
    pub(super) fn new(
        mut nodes: Simulation<KafkaCluster>,
        settings: DurabilitySettings,
    ) -> DataSimulation<R> {
        let storages = nodes.cluster.spec.storages.iter();
        let brokers = storages.map(|(id, config)| (*id, DataBroker::new(config))).collect();
        let format = WriteFormat { decode: R::decode, is_idempotent: R::IS_IDEMPOTENT };
        let mut invariants = DataInvariants::new(settings, format);
        invariants.syncs_appends = R::SYNCS_APPENDS;
        DataSimulation {
            brokers,
            partitions: Vec::new(),
            producers: Vec::new(),
            pause_max: Duration::from_millis([25, 50, 80][nodes.rng.index(3)]),
            invariants,
            workload: None,
            faults: FaultState::new(&mut nodes.rng),
            has_repair: false,
            repair_invariants: RepairInvariants::default(),
            state_invariants: StateInvariants::default(),
            snapshots: 0,
            archives: BTreeMap::new(),
            checked_end: Offset::ZERO,
            queue: EventQueue::default(),
            store: StoreState::default(),
            store_cast: None,
            nodes,
        }
    }

    /// This simulation, if it runs `quorate::store`.
    pub(super) fn as_store(&mut self) -> Option<&mut DataSimulation<Store>> {
        self.store_cast.map(|cast| cast(self))
    }

    /// Runs a step that only a run with `quorate::store` has.
    pub(super) fn if_store(
        &mut self,
        step: impl FnOnce(&mut DataSimulation<Store>) -> CheckResult,
    ) -> CheckResult {
        self.as_store().map_or(Ok(()), step)
    }

    /// The committed metadata.
    pub(super) fn image(&self) -> &MetadataImage {
        self.nodes.cluster.invariants.committed_image()
    }

    pub(super) fn schedule(&mut self, after: Duration, event: DataEvent) {
        self.queue.push(self.nodes.now + after, event);
    }

    /// The time that the process of a broker sees.
    pub(super) fn clock(&self, broker: NodeId) -> Now {
        self.nodes.machines[&broker].local_time(self.nodes.clock(broker))
    }

    pub(super) fn latency(&mut self) -> Duration {
        self.nodes.net.latency(&mut self.nodes.rng)
    }

    pub(super) fn pause(&mut self) -> Duration {
        self.nodes.rng.duration(Duration::from_millis(1), self.pause_max)
    }

    /// Handles what the last step or fault has changed.
    pub(super) fn react_to_nodes(&mut self) -> CheckResult {
        self.update_processes();

        // The invariants learn of an unclean election before they see its effects.
        let committed_end = self.nodes.invariants.committed_log().end();
        let checked_end = std::mem::replace(&mut self.checked_end, committed_end);
        if checked_end != committed_end {
            if self.has_repair {
                let images: Vec<_> =
                    self.nodes.cluster.invariants.images_since(checked_end).cloned().collect();
                images.windows(2).try_for_each(|pair| self.check_repair(&pair[0], &pair[1]))?;
            }
            self.on_metadata_committed()?;
        }

        self.check_directories()?;
        self.serve_nodes()?;
        self.if_store(DataSimulation::serve_stores)?;
        self.complete_produces()
    }

    fn on_metadata_committed(&mut self) -> CheckResult {
        let image = self.image().clone();
        if let Some(workload) = &mut self.workload {
            workload.check_image(&image)?;
        }

        // An election is judged by the logs as they are now, after any power failure.
        for id in self.partitions.clone() {
            if self.invariants.is_leaderless(id) {
                self.read_logs(id)?.iter().for_each(|log| self.invariants.remember_log(id, log));
            }
        }

        for change in self.invariants.on_metadata(self.nodes.now, &image)? {
            let id = change.id;
            let partition = &change.partition;
            self.nodes.note(None, || format!("partition {}: {partition:?}", id.index));
            for &broker in self.brokers.keys() {
                if partition.is_in_isr(broker) || !partition.has_replica(broker) {
                    self.store.permissions.set_moved(id, broker, !partition.has_replica(broker));
                }
            }
            self.check_logs(id)?;
            if self.invariants.has_pending_election(id) {
                self.forget_copied_ends(id);
            }
            if self.faults.is_expansion_hidden
                && let (Some(leader), Some(member)) = (partition.leader, change.new_member)
            {
                self.hide_expansion(leader, member);
            }
        }
        Ok(())
    }

    pub(super) fn handle_event(&mut self, event: DataEvent) -> CheckResult {
        match event {
            DataEvent::JobEnds { broker, pid } => return self.finish_job(broker, pid),
            DataEvent::SendFetch(fetcher) => self.send_fetch(fetcher),
            DataEvent::FetchArrives { from, to, requests, fetcher } => {
                self.on_fetch(from, to, requests, fetcher)
            }
            DataEvent::FetchResponseArrives { fetcher, responses } => {
                return self.on_fetch_response(fetcher, responses);
            }
            DataEvent::SendProduce { producer, turn } => self.send_produce(producer, turn),
            DataEvent::ProduceArrives { producer, turn, to, write } => {
                self.on_produce(producer, turn, to, write)
            }
            DataEvent::Consume => return self.consume(),
            DataEvent::ApplyAndTrim => return self.apply_and_trim(),
            DataEvent::SnapshotArrives(transfer) => self.continue_transfer(transfer),
            DataEvent::CallManager => return self.call_manager(),
            DataEvent::RetryManagerCall(message) => return self.nodes.send_to_controller(message),
            DataEvent::Store(event) => return self.if_store(|this| this.handle_store_event(event)),
            DataEvent::CheckLogs => {
                self.schedule(CHECK_INTERVAL, DataEvent::CheckLogs);
                return self.check_all_logs();
            }
        }
        Ok(())
    }

    pub(super) fn check_all_logs(&mut self) -> CheckResult {
        self.partitions.clone().into_iter().try_for_each(|id| self.check_logs(id))
    }

    pub(super) fn check_logs(&mut self, id: PartitionId) -> CheckResult {
        let logs = self.read_logs(id)?;
        self.invariants.check_logs(id, &logs)?;
        self.if_store(|this| this.check_store_logs(id, &logs))
    }

    /// The replicas of a partition that are open.
    pub(super) fn read_logs(
        &mut self,
        id: PartitionId,
    ) -> Result<Vec<LogContents>, InvariantViolation> {
        (0..self.brokers.len())
            .filter_map(|index| self.read_log(self.broker_id(index), id))
            .collect()
    }

    pub(super) fn read_log(
        &mut self,
        broker: NodeId,
        id: PartitionId,
    ) -> Option<Result<LogContents, InvariantViolation>> {
        if let Err(violation) = self.check_log_start(broker, id) {
            return Some(Err(violation));
        }

        let process = self.brokers.get_mut(&broker)?.process.as_mut()?;
        let archive = self.archives.entry(id).or_default();
        let log = R::with_replica(&mut process.storage, id, |replica| {
            LogContents::read(id, broker, process.incarnation, replica, archive)
        });
        let may_be_damaged = process.has_failed_sync || self.store.damaged_disks.contains(&broker);
        log.filter(|log| log.is_ok() || !may_be_damaged)
    }
}
