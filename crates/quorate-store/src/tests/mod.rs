//! Three nodes of a store on simulated disks, whose messages and jobs a test can hold back.

mod backups;
mod damage;
mod file_reads;
mod formats;
mod journal;
mod linger;
mod log;
mod receipts;
mod retention;
mod sick_nodes;
mod states;
mod stories;
mod wakes;
mod writers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::__private::store::{LogDescription, StoreLink};
use quorate_broker::RequestNumber;
use quorate_broker::replicas::{ReplicaDirectory, ReplicaLog, ReplicaStorage, conformance};
use quorate_engine::ReplicatedState;
use quorate_metadata::__private::watermarks;
use quorate_metadata::Features;
use quorate_metadata::{
    ConfigKind, ConfigResource, ConfigValues, MetadataImage, MetadataStateMachine, PartitionId,
};
use quorate_protocol::extensions::ClockError;
use quorate_protocol::records::FeatureLevelRecord;
use quorate_protocol::records::{
    ConfigRecord, Feature, MetadataRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
    VersionedRecord,
};
use quorate_storage::vfs::{Crash, MemVfs, Vfs};
use quorate_types::{LeaderEpoch, MonoTime, NodeId, Offset, TopicId, Uuid, WallTime};

use crate::*;

const A: i32 = 1;
const B: i32 = 2;
const C: i32 = 3;

type Outcome = Result<StoreResponse, StoreError>;

fn partition_id(topic: u8, index: i32) -> PartitionId {
    PartitionId::new(TopicId(Uuid::from_bytes([topic; 16])), index)
}

fn partition() -> PartitionId {
    partition_id(1, 0)
}

fn id(writer: u32, sequence: u64) -> WriteId {
    let writer = Uuid::from_bytes(u128::from(writer).to_be_bytes());
    WriteId { writer, sequence, time: WallTime(0) }
}

const WATERMARKS: [&str; 2] = ["/data/watermarks-1", "/data/watermarks-2"];

fn is_watermarks(path: &Path) -> bool {
    WATERMARKS.iter().any(|name| path == Path::new(name))
}

fn image_of(records: impl IntoIterator<Item = MetadataRecord>) -> MetadataImage {
    let mut image = MetadataImage::default();
    for data in records {
        let record = VersionedRecord { version: 0, data };
        MetadataStateMachine::apply(&mut image, &record, Offset::ZERO).unwrap();
    }
    image
}

struct TestNode {
    files: MemVfs,
    directory: ReplicaDirectory,
    storage: StoreStorage,
    core: StoreNode,
    jobs: VecDeque<StoreJob>,
    /// Whether its jobs wait.
    is_disk_slow: bool,
    are_states_slow: bool,
    clock_error_ms: i64,
    /// What the metadata says at its next start.
    replicas: Vec<i32>,
    stored_generation: Option<i64>,
}

impl TestNode {
    fn wall_time(&self, now: MonoTime) -> WallTime {
        WallTime(now.0 as i64 / 1000 + self.clock_error_ms)
    }

    fn start(
        id: i32,
        files: MemVfs,
        replicas: Vec<i32>,
        stored_generation: Option<i64>,
    ) -> TestNode {
        let storage = StoreStorage::new(Arc::new(files.clone()));
        TestNode::start_with(storage, id, files, replicas, stored_generation)
    }

    fn start_with(
        mut storage: StoreStorage,
        id: i32,
        files: MemVfs,
        replicas: Vec<i32>,
        stored_generation: Option<i64>,
    ) -> TestNode {
        let directory = conformance::directory("/data", false);
        files.create_dir_all(directory.path()).unwrap();

        let topic_id = partition().topic.0;
        let isr = replicas.clone();
        let mut records: Vec<MetadataRecord> = vec![
            TopicRecord { name: "t".into(), topic_id, ..Default::default() }.into(),
            PartitionRecord {
                topic_id,
                replicas: replicas.clone(),
                isr,
                leader: A,
                partition_id: 0,
                ..Default::default()
            }
            .into(),
        ];
        for broker_id in [A, B, C] {
            let features = vec![Feature::new(watermarks::FEATURE, watermarks::LEVELS)];
            records.push(RegisterBrokerRecord { broker_id, features, ..Default::default() }.into());
        }
        let name = Features::VERSION.to_owned();
        records.push(FeatureLevelRecord { name, feature_level: 1, ..Default::default() }.into());
        records.extend(stored_generation.map(|generation| {
            MetadataRecord::from(ConfigRecord {
                resource_type: ConfigKind::BROKER.0,
                resource_name: id.to_string(),
                name: watermarks::GENERATIONS_CONFIG.to_owned(),
                value: Some(watermarks::format_generations(&[(directory.id(), generation)])),
                ..Default::default()
            })
        }));
        StoreLink(&directory).set_image(NodeId(id), &image_of(records));
        StoreLink(&directory).allow_trims_until(MonoTime(u64::MAX));

        storage.recover(&directory, &[partition()].into()).unwrap();
        storage.measure(&directory, &[]).unwrap();
        let core = StoreNode::new(storage.replicas().clone());
        let jobs = VecDeque::new();
        TestNode {
            files,
            directory,
            storage,
            core,
            jobs,
            is_disk_slow: false,
            are_states_slow: false,
            clock_error_ms: 0,
            replicas,
            stored_generation,
        }
    }
}

struct Cluster {
    nodes: BTreeMap<i32, TestNode>,
    now: MonoTime,
    /// The messages in flight, each with its sender.
    messages: Vec<(i32, Peer, PeerMessage)>,
    sent_count: usize,
    /// The frames that have arrived.
    history: Vec<Bytes>,
    /// The messages from the first node to the second one wait.
    blocked: BTreeSet<(i32, i32)>,
    responses: BTreeMap<u64, Outcome>,
    callers: BTreeMap<u64, StoreCaller>,
    request_count: u64,
    epoch: i32,
    configs: ConfigValues,
}

impl Cluster {
    /// The first node of `isr` leads.
    fn new(isr: &[i32]) -> Cluster {
        let nodes =
            [A, B, C].map(|id| (id, TestNode::start(id, MemVfs::new(), vec![A, B, C], None)));
        let mut cluster = Cluster {
            nodes: nodes.into(),
            now: MonoTime::ZERO,
            messages: Vec::new(),
            sent_count: 0,
            history: Vec::new(),
            blocked: BTreeSet::new(),
            responses: BTreeMap::new(),
            callers: BTreeMap::new(),
            request_count: 0,
            epoch: -1,
            configs: ConfigValues::default(),
        };
        [A, B, C].into_iter().for_each(|id| cluster.judge_clock(id, 0, 0));
        cluster.elect(isr);
        cluster
    }

    fn with_configs(isr: &[i32], configs: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::new(isr);
        cluster.configure(isr, configs);
        cluster
    }

    /// Replaces the topic's configuration, in a new epoch.
    fn configure(&mut self, isr: &[i32], configs: &[(&str, &str)]) {
        let records = configs.iter().map(|(name, value)| {
            MetadataRecord::from(ConfigRecord {
                resource_type: ConfigKind::TOPIC.0,
                resource_name: "t".to_owned(),
                name: name.to_string(),
                value: Some(value.to_string()),
                ..Default::default()
            })
        });
        self.configs = image_of(records).configs().values(&ConfigResource::topic("t"));
        self.elect(isr);
    }

    /// Gives a node the controller's verdict on its clock.
    fn judge_clock(&mut self, id: i32, ahead_ms: i64, uncertainty_ms: i64) {
        let (now, node) = (self.now, &self.nodes[&id]);
        let clock = StoreLink(&node.directory).clock();
        clock.correct(now, node.wall_time(now));
        clock.report(now, RequestNumber(0));
        let error = ClockError { ahead_ms, uncertainty_ms, ..Default::default() };
        clock.on_response(now, RequestNumber(0), &error);
    }

    fn node(&mut self, id: i32) -> &mut TestNode {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Begins an epoch, of which only its ISR learns.
    fn elect(&mut self, isr: &[i32]) {
        self.epoch += 1;
        isr.iter().for_each(|node| self.assign(*node, isr));
        self.settle();
    }

    fn assign(&mut self, id: i32, isr: &[i32]) {
        self.try_assign(id, isr).unwrap();
    }

    fn try_assign(&mut self, id: i32, isr: &[i32]) -> io::Result<()> {
        let isr = Vec::from_iter(isr.iter().copied().map(NodeId));
        let node = self.nodes.get_mut(&id).unwrap();
        let epoch = LeaderEpoch(self.epoch);
        let mut assigned =
            conformance::assignment(partition(), &node.directory, NodeId(id), &isr, epoch);
        assigned.configs = self.configs.clone();
        node.storage.assign(&assigned)
    }

    fn kill(&mut self, id: i32) {
        let old = self.nodes.remove(&id).unwrap();
        let mut storage = StoreStorage::new(Arc::new(old.files.clone()));
        storage.min_shared_syncs = old.storage.min_shared_syncs;
        if let Some(states) = old.storage.states.clone() {
            (storage.states, storage.max_segment_bytes) =
                (Some(states), old.storage.max_segment_bytes);
        }
        let node =
            TestNode::start_with(storage, id, old.files, old.replicas, old.stored_generation);
        self.nodes.insert(id, node);
        self.judge_clock(id, 0, 0);
        self.messages.retain(|(from, to, _)| *from != id && receiver(*to) != id);
    }

    fn cut_power(&mut self, id: i32) {
        self.node(id).files.crash(Crash::LoseUnsynced);
        self.kill(id);
    }

    fn remove_watermarks(&mut self, id: i32) {
        WATERMARKS.iter().for_each(|path| self.node(id).files.remove(path.as_ref()).unwrap());
    }

    fn isolate(&mut self, id: i32) {
        self.blocked.extend([A, B, C].into_iter().flat_map(|other| [(id, other), (other, id)]));
    }

    fn heal(&mut self) {
        self.blocked.clear();
        self.nodes
            .values_mut()
            .for_each(|node| (node.is_disk_slow, node.are_states_slow) = (false, false));
        self.advance(100);
    }

    /// Queues a request without running the node.
    fn send(&mut self, to: i32, request: StoreRequest) -> u64 {
        self.request_count += 1;
        let number = self.request_count;
        let (now, caller) = (self.now, StoreCaller::new(number));
        self.callers.insert(number, caller.clone());
        self.node(to).core.request(now, caller, partition(), request);
        number
    }

    fn write(&mut self, to: i32, id: WriteId, data: impl Into<Bytes>) -> u64 {
        let request = self.send(to, StoreRequest::Write(id, data.into()));
        self.settle();
        request
    }

    fn read(&mut self, to: i32, freshness: Freshness, from: i64) -> u64 {
        let read = StoreRequest::Read { freshness, from: Offset(from), max_bytes: 1 << 20 };
        let request = self.send(to, read);
        self.settle();
        request
    }

    fn is_waiting(&self, request: u64) -> bool {
        !self.responses.contains_key(&request)
    }

    #[track_caller]
    fn token(&self, request: u64) -> Token {
        match self.responses.get(&request) {
            Some(Ok(StoreResponse::Written(token))) => *token,
            other => panic!("the write has ended with {other:?}"),
        }
    }

    #[track_caller]
    fn commit(&mut self, to: i32, id: WriteId, data: impl Into<Bytes>) -> Token {
        let request = self.write(to, id, data);
        self.token(request)
    }

    #[track_caller]
    fn data(&self, request: u64) -> Vec<Bytes> {
        match self.responses.get(&request) {
            Some(Ok(StoreResponse::Entries(entries))) => {
                entries.iter().map(|entry| entry.data.clone()).collect()
            }
            other => panic!("the read has ended with {other:?}"),
        }
    }

    #[track_caller]
    fn latest(&mut self, to: i32) -> Vec<Bytes> {
        let request = self.read(to, Freshness::Latest, 0);
        self.data(request)
    }

    fn error(&self, request: u64) -> Option<StoreError> {
        self.responses.get(&request)?.clone().err()
    }

    fn log<T>(&mut self, id: i32, read: impl FnOnce(&SegmentLog) -> T) -> T {
        let replicas = self.node(id).storage.replicas();
        replicas.with_replica(partition(), |replica| read(replica.log())).unwrap()
    }

    fn describe_log(&mut self, id: i32) -> LogDescription {
        self.node(id).storage.replicas().get(partition()).unwrap().lock().describe_log()
    }

    fn end(&mut self, id: i32) -> i64 {
        self.log(id, |log| log.end().0)
    }

    fn advance(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(10) {
            self.now = self.now + Duration::from_millis(10);
            self.settle();
        }
    }

    /// Runs until only time, or what is held back, could change anything.
    fn settle(&mut self) {
        for _ in 0..100_000 {
            let ran_job = [A, B, C].map(|id| self.drive(id)).contains(&true);
            if !self.deliver() && !ran_job {
                return;
            }
        }
        panic!("the nodes never come to rest");
    }

    /// Returns whether a job has run.
    fn drive(&mut self, id: i32) -> bool {
        let node = self.nodes.get_mut(&id).unwrap();
        node.core.drive(self.now, node.wall_time(self.now));
        while let Some(output) = node.core.poll() {
            match output {
                StoreOutput::Respond { request, result } => {
                    assert_eq!(self.responses.insert(request, result), None);
                }
                StoreOutput::Send { to, message, .. } => {
                    self.sent_count += 1;
                    self.messages.push((id, to, message));
                }
                StoreOutput::Connect(_) => {}
                StoreOutput::Run(job) => node.jobs.push_back(job),
            }
        }

        let can_run = |job: &StoreJob| {
            !(node.is_disk_slow && job.is_sync() || node.are_states_slow && job.is_of_state())
        };
        let job = node.jobs.iter().position(can_run).and_then(|index| node.jobs.remove(index));
        job.map(|job| node.core.on_job_done(self.now, job.run())).is_some()
    }

    fn deliver(&mut self) -> bool {
        let can_pass = |(from, to, _): &mut (i32, Peer, PeerMessage)| {
            !self.blocked.contains(&(*from, receiver(*to)))
        };
        let arrived = Vec::from_iter(self.messages.extract_if(.., can_pass));
        for (from, to, message) in &arrived {
            let (sender, follower) = match to {
                Peer::Leader(_) => (Peer::Follower(NodeId(*from)), NodeId(*from)),
                Peer::Follower(follower) => (Peer::Leader(NodeId(*from)), *follower),
            };
            let decoded = PeerMessage::decode(message.encode(), follower).unwrap();
            assert_eq!(decoded, *message);
            self.history.push(message.encode());
            self.node(receiver(*to)).core.on_message(sender, decoded).unwrap();
        }
        !arrived.is_empty()
    }
}

fn receiver(to: Peer) -> i32 {
    let (Peer::Leader(id) | Peer::Follower(id)) = to;
    id.0
}
