//! Runs the core of `quorate::store` in the simulator with data.
//!
//! For other storages, the simulator itself appends, fetches and reads. A store does all that on
//! its own, so here the simulator only takes the place of the store's driver. The faults, the
//! phases and the invariants of the other runs stay the same.
//!
//! | Part | Job |
//! |---|---|
//! | [`driver`] | drives each node, and runs its jobs late |
//! | [`connections`] | carries the frames between the nodes |
//! | [`writes`], [`reads`] | send the requests, and check the responses |
//! | [`faults`] | the faults that only a store meets |
//! | [`disk_faults`] | damages and restores disks, and checks that the partitions return |
//! | [`expiry`] | sets a retention by time, and checks what leaves the disks |
//! | [`watched_disk`], [`destruction`] | see each write that leaves a file, and judge whether it may |
//! | [`lost_changes`] | hides the operator's last change from a node |
//! | [`states`] | gives each replica a state, and compares it with a replay |
//! | [`user_states`] | runs a user's state, and compares its replicas |
//! | [`sick_nodes`] | makes one node slow, hung or deaf, and checks that the partitions go on |

mod connections;
mod destruction;
pub(super) mod disk_faults;
mod driver;
mod expiry;
mod faults;
mod lost_changes;
mod reads;
mod sick_nodes;
mod states;
mod user_states;
mod watched_disk;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::replicas::{AppendedEntry, PartitionReplica};
use quorate_controller::ControllerConfig;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::Vfs;
use quorate_store::{SegmentLog, StateWorkload, StoreStorage, encode_write};
use quorate_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use self::connections::{Connection, Direction};
use self::destruction::Permissions;
use self::driver::StoreProcess;
use self::reads::Commits;
use self::sick_nodes::{LastService, Sickness};
use self::states::{StateFaults, random_limits};
use self::user_states::UserRun;
use self::writes::{WriteHistory, decode_user_data, user_data, write_id};
use super::run::new_simulation;
use super::simulation::{DataEvent, DataSimulation};
use super::{ClientWrite, DataStats, Disaster, Replication};
use crate::kafka::driver::Run;
use crate::kafka::{RunOptions, RunReport};
use crate::violation::CheckResult;

/// The bytes of an entry before the user's data.
const WRITE_HEADER_BYTES: usize = 41;

/// Stands for a leader's empty entry, because elections compare that entry like any other.
const EMPTY_ENTRY: ClientWrite = ClientWrite { client: -1, sequence: 0 };

/// Like [`run`](super::run), with the logs and the replication of `quorate::store`. The run also
/// checks [the promises of the store](super#the-store).
pub fn run_store(seed: u64, options: RunOptions) -> RunReport<DataStats> {
    run_seed(seed, options, None, None)
}

/// Like [`run_store`], with your `PartitionState` and your commands, which
/// `quorate::store::state_workload` combines. All replicas must agree after each command, also when
/// they replay it from a checkpoint.
pub fn run_store_with_state(
    seed: u64,
    mut options: RunOptions,
    workload: StateWorkload,
) -> RunReport<DataStats> {
    options.has_states = true;
    run_seed(seed, options, None, Some(workload))
}

/// Like [`run_with_disaster`](super::run_with_disaster), with `quorate::store`.
pub fn run_store_with_disaster(
    seed: u64,
    options: RunOptions,
    disaster: Disaster,
) -> RunReport<DataStats> {
    run_seed(seed, options, Some(disaster), None)
}

fn run_seed(
    seed: u64,
    options: RunOptions,
    disaster: Option<Disaster>,
    workload: Option<StateWorkload>,
) -> RunReport<DataStats> {
    let run = Run { seed, options };
    let mut simulation =
        new_simulation::<Store>(run, ControllerConfig::default(), None, disaster, true);
    simulation.store_cast = Some(|simulation| simulation);
    for config in simulation.nodes.cluster.spec.storages.values_mut() {
        StoreStorage::configure(config, options.has_states);
    }

    // Each directory reserves room for its own checkpoints, and both lie on one disk here.
    if options.has_states && simulation.has_repair {
        let storages = simulation.nodes.cluster.spec.storages.values_mut();
        storages.for_each(|config| config.directories.truncate(1));
    }

    // A copy reads one segment at a time. The last phase of the repair has disks of a few
    // kilobytes, and needs a copy that is slow by comparison. Yet a copy must outrun the writers.
    let segment_sizes: &[u64] =
        if simulation.has_repair { &[600, 1000] } else { &[200, 1000, 5000, u64::MAX] };
    let rng = &mut simulation.nodes.rng;
    simulation.store.max_segment_bytes = segment_sizes[rng.index(segment_sizes.len())];
    simulation.store.page_bytes = Some([8, 32, 128][rng.index(3)]);
    simulation.store.retention_bytes = rng.one_in(4).then(|| [0, 1000, 10_000][rng.index(3)]);
    simulation.store.checkpoint_limits = options.has_states.then(|| random_limits(rng));
    simulation.store.min_shared_syncs = [1, 1, 2, 4][(seed / 2 % 4) as usize];
    simulation.store.user = workload.map(|workload| Arc::new(UserRun::new(seed, workload)));
    run.drive(simulation)
}

/// Gives the shared checks and the duties of the storage access to a store's replicas.
pub(super) struct Store;

impl Replication for Store {
    type Storage = StoreStorage;
    type Log = SegmentLog;

    // A store accepts gaps in a writer's sequence, so `writes` has its own check for duplicates.
    const IS_IDEMPOTENT: bool = false;
    const SYNCS_APPENDS: bool = true;

    fn new_storage(files: Arc<dyn Vfs>) -> StoreStorage {
        StoreStorage::new(files)
    }

    fn with_replica<T>(
        storage: &mut StoreStorage,
        partition: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<SegmentLog>) -> T,
    ) -> Option<T> {
        storage.replicas().with_replica(partition, action)
    }

    /// Only the duties of the storage append in this way. The producers send requests.
    fn append(
        storage: &mut StoreStorage,
        partition: PartitionId,
        write: ClientWrite,
    ) -> Result<AppendedEntry, ErrorCode> {
        let data = encode_write(write_id(write, WallTime(0)), WallTime(0), &user_data(write));
        let append = |replica: &mut PartitionReplica<SegmentLog>| {
            let appended = replica.append(data)?;
            replica.log().flush().map_err(|error| replica.on_log_error(error)).map(|()| appended)
        };
        Self::with_replica(storage, partition, append)
            .unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
    }

    fn decode(data: &Bytes) -> Option<ClientWrite> {
        if data.is_empty() {
            return Some(EMPTY_ENTRY);
        }
        decode_user_data(data.get(WRITE_HEADER_BYTES..)?)
    }
}

/// What only a run with a store uses. The default has no effect on the other runs.
#[derive(Default)]
pub(super) struct StoreState {
    /// The size of the pages that a power failure reorders.
    pub(super) page_bytes: Option<usize>,
    /// `retention.bytes` of the topic.
    pub(super) retention_bytes: Option<u64>,
    /// How often a process has replaced a failed replica.
    pub(super) rebuilt_replicas: u64,
    pub(super) permissions: Permissions,
    /// `None` without states.
    checkpoint_limits: Option<(u64, Duration)>,
    state_faults: BTreeMap<NodeId, StateFaults>,
    /// The nodes whose states compute other digests.
    other_programs: BTreeSet<NodeId>,
    user: Option<Arc<UserRun>>,
    /// The result of a replay up to each entry.
    digests: BTreeMap<(PartitionId, Offset, LeaderEpoch), u64>,
    max_segment_bytes: u64,
    min_shared_syncs: usize,
    processes: BTreeMap<NodeId, StoreProcess>,
    connections: BTreeMap<u64, Connection>,
    writes: BTreeMap<(PartitionId, i64, i32), WriteHistory>,
    commits: BTreeMap<PartitionId, Commits>,
    /// The replicas that the simulator has failed.
    failed_replicas: BTreeSet<(NodeId, PartitionId)>,
    /// The brokers whose files are damaged, and may not be mended yet.
    pub(super) damaged_disks: BTreeSet<NodeId>,
    /// How far any process has synced each log. A process after a crash knows less.
    synced_ends: BTreeMap<(NodeId, PartitionId), Offset>,
    sickness: Option<Sickness>,
    last_services: BTreeMap<PartitionId, LastService>,
    /// The time in the ids of the writes. It is right only while no other fault moves the clocks.
    id_time: WallTime,
    last_number: u64,
}

impl StoreState {
    pub(super) fn has_states(&self) -> bool {
        self.checkpoint_limits.is_some()
    }

    /// Identifies a request, a job or a connection. No two processes share a number.
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

/// A future event of a store. It has no effect if its process or its connection has ended.
pub(super) enum StoreEvent {
    Drive { broker: NodeId, at: MonoTime },
    JobRuns { broker: NodeId, job: u64 },
    JobResultArrives { broker: NodeId, job: u64 },
    Connect { follower: NodeId, leader: NodeId, attempt: u64 },
    FrameArrives { connection: u64, direction: Direction },
    Ping { connection: u64 },
}

impl DataSimulation<Store> {
    fn schedule_store_event(&mut self, after: Duration, event: StoreEvent) {
        self.schedule(after, DataEvent::Store(event));
    }

    pub(super) fn handle_store_event(&mut self, event: StoreEvent) -> CheckResult {
        match event {
            StoreEvent::Drive { broker, at } => return self.drive_store(broker, at),
            StoreEvent::JobRuns { broker, job } => return self.run_store_job(broker, job),
            StoreEvent::JobResultArrives { broker, job } => self.deliver_job_result(broker, job),
            StoreEvent::Connect { follower, leader, attempt } => {
                self.connect(follower, leader, attempt);
            }
            StoreEvent::FrameArrives { connection, direction } => {
                return self.deliver_frame(connection, direction);
            }
            StoreEvent::Ping { connection } => self.ping(connection),
        }
        Ok(())
    }
}
