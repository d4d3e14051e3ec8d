//! A replicated store in virtual time: real brokers, whose storage only counts bytes. A test fails
//! as soon as a directory overflows, because a real node would stop.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use quorate_broker::lifecycle::LifecycleConfig;
use quorate_broker::replicas::{
    AssignedReplica, DirectoryUsage, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
    ReplicaStorageConfig, StorageJob,
};
use quorate_broker::{Broker, BrokerInput, BrokerOutput};
use quorate_controller::__private::bootstrap_records;
use quorate_controller::{BalancerEvent, BalancerStatus, ControllerCommand, Plugins, WaitReason};
use quorate_metadata::balancing::MARK_CONFIG;
use quorate_metadata::{MetadataVersion, Partition, PartitionId};
use quorate_types::{DirectoryId, DiskSpace, ErrorCode, IncarnationId, NodeId, Offset};

use crate::cluster::{CLUSTER_ID, TestController, fixed_uuid};
use crate::marks::set_broker_config;

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;

/// The time after a kill in which the session expires, the broker dies, and its repair begins.
pub const UNTIL_DEAD: u64 = 75;

const STEP: Duration = Duration::from_millis(250);
const STEPS_PER_SECOND: u64 = 4;

/// What a storage does when it is asked to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measuring {
    Works,
    Unsupported,
    /// The storage measures nothing, but its driver measures the disk.
    OnlyDisk,
    Fails,
    Panics,
    /// It does not count what its copies have received.
    HidesCopies,
}

pub struct Disk {
    pub capacity: u64,
    /// The bytes that belong to no replica.
    pub other_bytes: u64,
}

pub struct Storage {
    pub disks: BTreeMap<DirectoryId, Disk>,
    pub measuring: Measuring,
    /// The bytes that each copy receives in a second.
    pub copy_rate: u64,
    /// The seconds that the next job takes longer.
    pub stall: u64,
    /// Whether no job ends that assigns replicas.
    pub hangs_in_assign: bool,
    /// The seconds after which a removed replica frees its bytes.
    pub free_delay: u64,
    /// The bytes that are not free yet, with the steps that are left.
    unfreed: Vec<(u64, u64)>,
    replicas: BTreeMap<PartitionId, (AssignedReplica, u64)>,
}

pub struct Node {
    pub broker: Option<Broker>,
    pub storage: Storage,
    pub warnings: Vec<String>,
    rack: Option<String>,
    /// The running job, and the steps until it ends.
    job: Option<(StorageJob, u64)>,
    published_end: Offset,
}

pub struct Store {
    pub cluster: TestController,
    pub nodes: BTreeMap<i32, Node>,
    /// The size of each partition that is not empty.
    pub sizes: BTreeMap<PartitionId, u64>,
    pub events: Vec<BalancerEvent>,
    /// Whether the brokers' requests get no response.
    pub is_controller_cut_off: bool,
    /// The number of replicas that have been created for reassignments.
    pub copy_count: usize,
    start_count: u64,
}

impl Storage {
    fn space(&self, directory: DirectoryId) -> DiskSpace {
        let here =
            self.replicas.values().filter(|(replica, _)| replica.directory.id() == directory);
        let disk = &self.disks[&directory];
        let unfreed = self.unfreed.iter().map(|(bytes, _)| bytes).sum::<u64>();
        let used = disk.other_bytes + unfreed + here.map(|(_, bytes)| bytes).sum::<u64>();
        assert!(used <= disk.capacity, "a disk has overflowed");
        DiskSpace::of_share(disk.capacity, used)
    }

    /// Gives the first directory a new id, and removes all replicas.
    pub fn replace_disk(&mut self) {
        let (_, disk) = self.disks.pop_first().unwrap();
        self.disks.insert(DirectoryId(fixed_uuid(0x5f, 1)), disk);
        self.replicas.clear();
    }

    /// The first directory.
    pub fn disk(&mut self) -> &mut Disk {
        self.disks.values_mut().next().unwrap()
    }
}

impl ReplicaStorage for Storage {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let here = self
            .replicas
            .iter()
            .filter(|(_, (replica, _))| replica.directory.id() == directory.id());
        Ok(here.map(|(id, _)| *id).collect())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
        }
        let bytes = self.replicas.get(&replica.partition).map_or(0, |(_, bytes)| *bytes);
        self.replicas.insert(replica.partition, (replica.clone(), bytes));
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        if let Some((_, bytes)) = self.replicas.remove(&id).filter(|_| self.free_delay > 0) {
            self.unfreed.push((bytes, self.free_delay * STEPS_PER_SECOND));
        }
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }

    fn measure(
        &mut self,
        directory: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let size = |id| match &self.replicas[id] {
            (replica, _)
                if replica.is_unfinished_copy && self.measuring == Measuring::HidesCopies =>
            {
                0
            }
            (_, bytes) => *bytes,
        };
        match self.measuring {
            Measuring::Unsupported | Measuring::OnlyDisk => Ok(None),
            Measuring::Fails => Err(io::Error::other("no statistics")),
            Measuring::Panics => panic!("a bug"),
            Measuring::Works | Measuring::HidesCopies => Ok(Some(DirectoryUsage {
                space: self.space(directory.id()),
                replica_bytes: replicas.iter().map(size).collect(),
            })),
        }
    }
}

impl Store {
    /// A controller whose repair has a delay of a minute, without brokers.
    pub fn empty() -> Store {
        Store::with_plugins(Plugins::default())
    }

    pub fn with_plugins(plugins: Plugins) -> Store {
        let cluster = TestController::with_config(|config| {
            config.plugins = plugins;
            config.bootstrap_records = Some(bootstrap_records(MetadataVersion::LATEST));
            config.replace_after = Some(Duration::from_secs(60));
        });
        Store {
            cluster,
            nodes: BTreeMap::new(),
            sizes: BTreeMap::new(),
            events: Vec::new(),
            is_controller_cut_off: false,
            copy_count: 0,
            start_count: 0,
        }
    }

    /// A running broker with 100 GiB for each letter, which is its rack. A dash stands for no rack.
    pub fn new(racks: &str) -> Store {
        let mut store = Store::empty();
        for rack in racks.chars() {
            store.add_node(rack, &[100 * GIB]);
        }
        store.run(5);
        store
    }

    /// Starts a broker with directories of these capacities, and returns its id.
    pub fn add_node(&mut self, rack: char, capacities: &[u64]) -> i32 {
        let id = self.nodes.len() as i32 + 1;
        let disks = (0..).zip(capacities).map(|(index, &capacity)| {
            (DirectoryId(fixed_uuid(0x60 + index, id as u64)), Disk { capacity, other_bytes: 0 })
        });
        let storage = Storage {
            disks: disks.collect(),
            measuring: Measuring::Works,
            copy_rate: 100 * MIB,
            stall: 0,
            hangs_in_assign: false,
            free_delay: 0,
            unfreed: Vec::new(),
            replicas: BTreeMap::new(),
        };

        let rack = (rack != '-').then(|| rack.to_string());
        let node = Node {
            broker: None,
            storage,
            warnings: Vec::new(),
            rack,
            job: None,
            published_end: Offset::ZERO,
        };
        self.nodes.insert(id, node);
        self.start(id);
        id
    }

    pub fn start(&mut self, id: i32) {
        self.start_count += 1;
        let incarnation = IncarnationId(fixed_uuid(0x70, self.start_count));
        let mut lifecycle = LifecycleConfig::new(NodeId(id), CLUSTER_ID, incarnation, Vec::new());

        let node = self.nodes.get_mut(&id).unwrap();
        lifecycle.rack = node.rack.clone();
        let directories = node.storage.disks.keys().map(|id| (*id, id.to_string().into()));
        let mut config = ReplicaStorageConfig::new(directories.collect());

        // Followers report only while they are outside the ISR.
        config.max_replica_lag_time = Duration::from_secs(1_000_000);
        let mut broker = Broker::new(lifecycle, Default::default(), config);
        broker.handle(self.cluster.node.now(), BrokerInput::Start);
        node.broker = Some(broker);
        node.published_end = Offset::ZERO;
    }

    pub fn kill(&mut self, id: i32) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.broker = None;
        node.job = None;
        node.storage
            .replicas
            .values_mut()
            .for_each(|(replica, _)| replica.role = ReplicaRole::Idle);
    }

    /// Restarts a broker, whose storage then measures in this way.
    pub fn restart(&mut self, id: i32, measuring: Measuring) {
        self.kill(id);
        self.storage(id).measuring = measuring;
        self.run(12);
        self.start(id);
        self.run(6);
    }

    pub fn is_fenced(&self, id: i32) -> bool {
        self.cluster.image().broker(NodeId(id)).unwrap().fenced
    }

    pub fn storage(&mut self, id: i32) -> &mut Storage {
        &mut self.nodes.get_mut(&id).unwrap().storage
    }

    /// Adds other files to the first directory of a broker, until this share of it is used.
    pub fn fill(&mut self, id: i32, percent: u64) {
        let available = self.space(id).available_bytes;
        let disk = self.storage(id).disk();
        disk.other_bytes += available - disk.capacity * (100 - percent) / 100;
    }

    /// The first directory of a broker.
    pub fn space(&self, id: i32) -> DiskSpace {
        let storage = &self.nodes[&id].storage;
        storage.space(*storage.disks.keys().next().unwrap())
    }

    /// Creates a topic whose partitions have these replicas and this size.
    pub fn create(&mut self, topic: &str, replicas: &[&[i32]], bytes: u64) {
        self.cluster.create_assigned_topic(topic, replicas);
        self.resize(topic, bytes);
    }

    /// Sets the size of each of the topic's partitions, and waits until the leaders have reported.
    pub fn resize(&mut self, topic: &str, bytes: u64) {
        let topic = self.cluster.image().topics().by_name(topic).unwrap();
        let ids = topic.partitions().map(|(index, _)| PartitionId::new(topic.id(), index));
        self.sizes.extend(ids.map(|id| (id, bytes)));
        self.run(4);
    }

    pub fn set(&mut self, name: &str, value: &str) {
        let key = format!("quorate.balancer.{name}");
        assert_eq!(set_broker_config(&mut self.cluster, "", &key, Some(value)), ErrorCode::None);
    }

    pub fn drain(&mut self, id: i32) {
        let error =
            set_broker_config(&mut self.cluster, &id.to_string(), MARK_CONFIG, Some("drain"));
        assert_eq!(error, ErrorCode::None);
    }

    pub fn run(&mut self, seconds: u64) {
        for _ in 0..Duration::from_secs(seconds).as_millis() / STEP.as_millis() {
            self.step();
        }
    }

    /// Runs until `is_reached`, and returns the seconds that this has taken.
    #[track_caller]
    pub fn run_until(&mut self, max_seconds: u64, is_reached: impl Fn(&Store) -> bool) -> u64 {
        for second in 0..=max_seconds {
            if is_reached(self) {
                return second;
            }
            self.run(1);
        }
        panic!(
            "not reached within {max_seconds} s: {:?} {:?}",
            self.counts(),
            self.status().repair
        );
    }

    fn step(&mut self) {
        // A plan ends within the interval at which the controller polls for it.
        for _ in 0..STEP.as_millis() / 50 {
            self.cluster.advance_time(50);
            std::mem::take(self.cluster.node.hold_jobs()).into_iter().for_each(|job| job.run());
        }
        let balancer = &mut self.cluster.node.soft_state_mut().balancer;
        self.events.extend(std::iter::from_fn(|| balancer.take_event()));

        for id in Vec::from_iter(self.nodes.keys().copied()) {
            self.run_broker(id);
            self.replicate(id);
        }
    }

    fn run_broker(&mut self, id: i32) {
        let controller = &mut self.cluster.node;
        let Node { broker: Some(broker), storage, warnings, job, published_end, .. } =
            self.nodes.get_mut(&id).unwrap()
        else {
            return;
        };

        let now = controller.now();
        if !self.is_controller_cut_off && *published_end != controller.end() {
            *published_end = controller.end();
            broker.publish_image(now, controller.state().clone(), controller.end());
        }
        broker.handle(now, BrokerInput::Tick);

        let earlier = BTreeSet::from_iter(
            storage
                .replicas
                .iter()
                .filter(|(_, (replica, _))| replica.is_unfinished_copy)
                .map(|(id, _)| *id),
        );
        loop {
            let stalled = |next| (next, std::mem::take(&mut storage.stall) * STEPS_PER_SECOND);
            let Some((next, steps)) = job.take().or_else(|| broker.poll_storage_job().map(stalled))
            else {
                break;
            };
            if steps > 0 || (storage.hangs_in_assign && next.is_assignment()) {
                *job = Some((next, steps.saturating_sub(1)));
                break;
            }

            let first = *storage.disks.keys().next().unwrap();
            let disk = (storage.measuring == Measuring::OnlyDisk).then(|| storage.space(first));
            broker.on_storage_job_done(
                now,
                next.run_with_disk(storage, |_, space| Ok(space.or(disk))),
            );
        }
        let copies = storage.replicas.iter().filter(|(_, (replica, _))| replica.is_unfinished_copy);
        self.copy_count += copies.filter(|(id, _)| !earlier.contains(id)).count();

        while let Some(output) = broker.poll() {
            match output {
                BrokerOutput::Send { id, request } if !self.is_controller_cut_off => {
                    let response = controller.execute(ControllerCommand::new(request, now)).ok();
                    broker.handle(now, BrokerInput::Response { id, response });
                }
                BrokerOutput::Warning(text) => warnings.push(text),
                _ => {}
            }
        }
    }

    /// Members of the ISR receive all writes at once, and other followers copy at their rate.
    fn replicate(&mut self, id: i32) {
        let now = self.cluster.node.now();
        let mut node = self.nodes.remove(&id).unwrap();
        let step_bytes = node.storage.copy_rate / STEPS_PER_SECOND;
        node.storage.unfreed.retain_mut(|(_, steps)| {
            *steps -= 1;
            *steps > 0
        });

        for (partition, (replica, bytes)) in &mut node.storage.replicas {
            let size = self.sizes.get(partition).copied().unwrap_or(0);
            match &replica.role {
                ReplicaRole::Idle => {}
                ReplicaRole::Follower(leader) if !leader.is_in_isr => {
                    let of_leader = self.nodes[&leader.id.0].storage.replicas.get(partition);
                    let Some(ReplicaRole::Leader(isr)) =
                        of_leader.map(|(replica, _)| &replica.role)
                    else {
                        continue;
                    };

                    *bytes = size.min(*bytes + step_bytes);
                    if *bytes == size && step_bytes > 0 {
                        let (epoch, end) = (replica.leader_epoch, Offset::ZERO);
                        let _ = isr.on_follower_caught_up(
                            now,
                            leader.follower,
                            leader.follower_epoch,
                            epoch,
                            end,
                        );
                    }
                }
                _ => *bytes = size,
            }
        }

        for directory in node.storage.disks.keys() {
            node.storage.space(*directory);
        }
        self.nodes.insert(id, node);
    }

    /// The replicas of the topic's first partition, such as `+4 2 3 -1` while 4 replaces 1.
    pub fn replicas(&self, topic: &str) -> String {
        describe_replicas(&self.cluster.partition(topic, 0))
    }

    #[track_caller]
    pub fn expect(&self, replicas: &str) {
        assert_eq!(self.replicas("t"), replicas, "{:?}", self.status().repair);
    }

    pub fn count(&self, id: i32) -> usize {
        self.cluster.image().topics().broker_counts(NodeId(id)).replicas
    }

    /// The number of replicas on each broker.
    pub fn counts(&self) -> Vec<usize> {
        self.nodes.keys().map(|id| self.count(*id)).collect()
    }

    /// Runs until no copy has begun for two minutes, and none is in progress.
    #[track_caller]
    pub fn run_until_at_rest(&mut self) {
        for _ in 0..30 {
            let before = self.copy_count;
            self.run(120);
            if self.copy_count == before && self.cluster.image().topics().reassigning().count() == 0
            {
                return;
            }
        }
        panic!("the moves do not end: {:?}", self.counts());
    }

    /// The number of partitions that have two replicas in one rack.
    pub fn partitions_sharing_racks(&self) -> usize {
        let shares_rack = |partition: &Partition| {
            let replicas = partition.target_replicas();
            let racks: BTreeSet<_> = replicas.iter().map(|id| &self.nodes[&id.0].rack).collect();
            racks.len() < replicas.len()
        };
        let partitions = self.cluster.image().topics().iter().flat_map(|topic| topic.partitions());
        partitions.filter(|(_, partition)| shares_rack(partition)).count()
    }

    pub fn status(&self) -> &BalancerStatus {
        self.cluster.node.soft_state().balancer.status()
    }

    pub fn waiting(&self, reason: WaitReason) -> usize {
        self.status().repair.waiting.get(&reason).map_or(0, |waiting| waiting.count)
    }
}

/// The replicas of a partition, such as `+4 2 3 -1` while 4 replaces 1.
pub fn describe_replicas(partition: &Partition) -> String {
    let describe = |node: &NodeId| {
        let added = if partition.adding.contains(node) { "+" } else { "" };
        let removed = if partition.removing.contains(node) { "-" } else { "" };
        format!("{added}{removed}{node}")
    };
    partition.replicas.iter().map(describe).collect::<Vec<_>>().join(" ")
}
