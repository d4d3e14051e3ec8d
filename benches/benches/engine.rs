//! The engine with Kafka's controller, on a log in memory that commits at once.
#![allow(missing_docs, clippy::disallowed_methods)]

use std::time::{Duration, Instant};

use criterion::{
    BatchSize, BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main,
};
use quorate_benches::group;
use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::{
    BackgroundJob, CommandId, Engine, EngineConfig, EngineOutput, MemoryLog, Priority,
};
use quorate_metadata::Features;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_placement::LabelPlacer;
use quorate_protocol::extensions::{
    BrokerLabels, Extension, ShardReport, ShardReports, WorkerRegistration,
};
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::delete_acls::DeleteAclsFilter;
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest, CreateAclsRequest, CreateTopicsRequest,
    DeleteAclsRequest, Request, Response,
};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{ErrorCode, MonoTime, NodeId, Rng, WallTime};

const CLUSTER_ID: &str = "benches";
const START: MonoTime = MonoTime(3_600_000_000);
const WALL: WallTime = WallTime(1_700_000_000_000);

/// An active controller with unfenced brokers.
struct ActiveController {
    engine: Engine<QuorumController>,
    log: MemoryLog<VersionedRecord>,
    /// The time stands still unless a benchmark advances it, so no session expires.
    now: MonoTime,
    /// Work that a driver runs on another thread, and that is therefore no part of a round.
    jobs: Vec<BackgroundJob>,
    last_command: u64,
    topics: u64,
}

impl ActiveController {
    fn new(config: ControllerConfig) -> ActiveController {
        let controller = QuorumController::new(CLUSTER_ID, config);
        let mut active = ActiveController {
            engine: Engine::new(controller, Rng::new(7), EngineConfig::default()),
            log: MemoryLog::new(),
            now: START,
            jobs: Vec::new(),
            last_command: 0,
            topics: 0,
        };
        let (epoch, start) = active.log.become_leader();
        active.engine.become_leader(epoch, start);
        active.process();
        active
    }

    fn with_brokers(count: i32) -> ActiveController {
        let mut active = ActiveController::new(ControllerConfig::default());
        for id in 0..count {
            active.add_broker(registration(id));
        }
        active
    }

    /// Registers and unfences a broker. Returns a heartbeat of that broker, without shard reports.
    fn add_broker(&mut self, registration: BrokerRegistrationRequest) -> BrokerHeartbeatRequest {
        let id = registration.broker_id;
        let is_worker = WorkerRegistration::find_in(&registration.unknown_tags).is_some();
        let response = self.handle(registration.into());
        let Some(Response::BrokerRegistration(response)) = response else {
            panic!("broker {id} was not registered: {response:?}");
        };
        assert_eq!(response.error_code, ErrorCode::None);
        let heartbeat = BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: response.broker_epoch,
            current_metadata_offset: self.log.end().0,
            ..Default::default()
        };

        // The controller rejects a worker's heartbeat that has no list of shard reports.
        let mut first_heartbeat = heartbeat.clone();
        if is_worker {
            ShardReports::default().add_to(&mut first_heartbeat.unknown_tags);
        }
        let response = self.handle(first_heartbeat.into());
        let Some(Response::BrokerHeartbeat(response)) = response else {
            panic!("the heartbeat of broker {id} got {response:?}");
        };
        assert!(!response.is_fenced, "broker {id} was not unfenced: {response:?}");
        heartbeat
    }

    fn submit(&mut self, operation: Request) {
        self.last_command += 1;
        let context = RequestContext::anonymous(4, self.now);
        let command = ControllerCommand { context, request: operation };
        let id = CommandId(self.last_command);
        self.engine.submit(id, Priority::Admin, command, None);
    }

    fn handle(&mut self, operation: Request) -> Option<Response> {
        self.submit(operation);
        self.process().pop()
    }

    fn has_work(&self) -> bool {
        self.engine.deadline().is_some_and(|due| due <= self.now)
    }

    /// Processes and commits one round. Returns its responses.
    fn process(&mut self) -> Vec<Response> {
        let mut responses = Vec::new();
        self.engine.process(self.now, WALL, &mut self.log);
        self.engine.update_high_watermark(self.log.end());
        while let Some(output) = self.engine.poll() {
            match output {
                EngineOutput::Response { result, .. } => responses.extend(result),
                EngineOutput::Job(job) => self.jobs.push(job),
                EngineOutput::Error(error) => panic!("{error}"),
                _ => {}
            }
        }
        responses
    }

    /// Runs rounds until nothing is due. Returns the longest, for which Raft would have waited.
    fn finish_work(&mut self) -> Duration {
        let mut longest = Duration::ZERO;
        while self.has_work() {
            let began = Instant::now();
            self.process();
            longest = longest.max(began.elapsed());

            for job in self.jobs.drain(..) {
                job.run();
            }
        }
        longest
    }

    /// Requests to create one new topic each.
    fn create_topics_requests(&mut self, count: usize) -> Vec<Request> {
        let request = |n: u64| CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: format!("topic-{n:09}"),
                num_partitions: 1,
                replication_factor: 3,
                ..Default::default()
            }],
            ..Default::default()
        };
        let first = self.topics;
        self.topics += count as u64;
        (first..self.topics).map(|n| request(n).into()).collect()
    }

    fn create_topics(&mut self, creates: Vec<Request>) {
        let count = creates.len();
        for create in creates {
            self.submit(create);
        }

        let mut responses = 0;
        while self.has_work() {
            responses += self.process().len();
        }
        assert_eq!(responses, count, "each create has a response");
    }
}

fn registration(id: i32) -> BrokerRegistrationRequest {
    let features = Features::supported().into_iter();
    let mut rng = Rng::new(id as u64);
    let mut request = BrokerRegistrationRequest {
        broker_id: id,
        cluster_id: CLUSTER_ID.into(),
        incarnation_id: rng.uuid(),
        listeners: vec![Listener {
            name: "PLAINTEXT".into(),
            host: "broker.example.org".into(),
            port: 9092,
            ..Default::default()
        }],
        features: features.map(|(name, levels)| Feature::new(&name, levels)).collect(),
        log_dirs: vec![rng.uuid()],
        ..Default::default()
    };

    let labels = Some(format!("region={},zone={}", id % 3, id % 9));
    BrokerLabels { labels, ..Default::default() }.add_to(&mut request.unknown_tags);
    request
}

fn worker_registration(id: i32) -> BrokerRegistrationRequest {
    let mut request = registration(id);
    request.features.push(Feature::new(Features::TABLES, Features::TABLES_LEVELS));
    request.log_dirs.clear();

    let worker = WorkerRegistration { has_lease: true, max_shards: -1, ..Default::default() };
    worker.add_to(&mut request.unknown_tags);
    request
}

fn bench_create_topics(criterion: &mut Criterion) {
    let mut group = group(criterion, "engine");
    for count in [1, 256] {
        let mut active = ActiveController::with_brokers(12);
        let first = active.create_topics_requests(1);
        active.create_topics(first);
        assert_eq!(active.engine.state().topics().len(), 1, "the topic was created");
        group.throughput(Throughput::Elements(count as u64));
        group.bench_function(BenchmarkId::new("queued-creates", count), |bencher| {
            // Building the requests is not measured. The state grows with each iteration.
            let active = std::cell::RefCell::new(&mut active);
            bencher.iter_batched(
                || active.borrow_mut().create_topics_requests(count),
                |creates| active.borrow_mut().create_topics(creates),
                BatchSize::SmallInput,
            );
        });
    }
}

/// The longest round while a cluster of 1,000 brokers creates topics in one request.
fn longest_round_of_create(topics: usize, num_partitions: i32, spread: &str) -> Duration {
    let mut active = ActiveController::with_brokers(1_000);
    let config = CreatableTopicConfig {
        name: LabelPlacer::SPREAD_CONFIG.into(),
        value: Some(spread.into()),
        ..Default::default()
    };
    let topic = |index| CreatableTopic {
        name: format!("topic-{index}"),
        num_partitions,
        replication_factor: 3,
        configs: if spread.is_empty() { Vec::new() } else { vec![config.clone()] },
        ..Default::default()
    };
    active.submit(
        CreateTopicsRequest { topics: (0..topics).map(topic).collect(), ..Default::default() }
            .into(),
    );

    let longest = active.finish_work();
    assert_eq!(active.engine.state().topics().len(), topics, "all topics were created");
    longest
}

/// The longest round after all workers of 30,000 shards have fallen silent.
fn longest_round_of_fencing(workers: i32) -> Duration {
    const TOPICS: usize = 10;
    const SHARDS_PER_TOPIC: i32 = 3_000;

    let mut config = ControllerConfig::default();
    config.shards_enable = true;
    let mut active = ActiveController::new(config);
    let heartbeats: Vec<_> =
        (0..workers).map(|id| active.add_broker(worker_registration(id))).collect();

    for index in 0..TOPICS {
        let single_owner = CreatableTopicConfig {
            name: SINGLE_OWNER_CONFIG.into(),
            value: Some("true".into()),
            ..Default::default()
        };
        let topic = CreatableTopic {
            name: format!("topic-{index}"),
            num_partitions: SHARDS_PER_TOPIC,
            replication_factor: 1,
            configs: vec![single_owner],
            ..Default::default()
        };
        active.submit(CreateTopicsRequest { topics: vec![topic], ..Default::default() }.into());
        active.finish_work();
    }

    for mut heartbeat in heartbeats {
        let shards = active.engine.state().topics().leaders_on(NodeId(heartbeat.broker_id));
        let opened = shards.map(|(id, shard)| ShardReport {
            topic_id: id.topic.0,
            index: id.index,
            kind: ShardReport::OPENED,
            epoch: shard.leader_epoch.0,
            ..Default::default()
        });
        ShardReports { reports: opened.collect(), ..Default::default() }
            .add_to(&mut heartbeat.unknown_tags);
        active.submit(heartbeat.into());
        active.finish_work();
    }
    assert_eq!(active.engine.state().topics().leaderless_count(), 0);

    // In small steps, because a controller extends the sessions after a stall of its own.
    let mut longest = Duration::ZERO;
    while active.now < START + Duration::from_secs(20) {
        active.now = active.now + Duration::from_millis(100);
        longest = longest.max(active.finish_work());
    }
    let leaderless = active.engine.state().topics().leaderless_count();
    assert_eq!(leaderless, TOPICS * SHARDS_PER_TOPIC as usize, "all workers were fenced");
    longest
}

/// The longest round while one request deletes the ACLs of 500 principals, among 50,000 ACLs.
fn longest_round_of_delete_acls() -> Duration {
    // Kafka's codes.
    const ANY: i8 = 1;
    const TOPIC: i8 = 2;
    const LITERAL: i8 = 3;
    const READ: i8 = 3;
    const ALLOW: i8 = 3;

    let mut config = ControllerConfig::default();
    let super_user = "User:ANONYMOUS".parse().expect("this is a principal");
    config.authorizer = Some(AuthorizerConfig::new([super_user]));
    let mut active = ActiveController::new(config);

    for topic in 0..10 {
        let creations = (0..5_000).map(|user| AclCreation {
            resource_type: TOPIC,
            resource_name: format!("topic-{topic}"),
            resource_pattern_type: LITERAL,
            principal: format!("User:{user}"),
            host: "*".into(),
            operation: READ,
            permission_type: ALLOW,
            ..Default::default()
        });
        active.submit(
            CreateAclsRequest { creations: creations.collect(), ..Default::default() }.into(),
        );
        active.finish_work();
    }

    let filters = (0..500).map(|user| DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: Some(format!("User:{user}")),
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    });
    active.submit(DeleteAclsRequest { filters: filters.collect(), ..Default::default() }.into());
    let longest = active.finish_work();
    assert_eq!(active.engine.state().acls().len(), 45_000, "each principal had ten ACLs");
    longest
}

fn bench_longest_rounds(criterion: &mut Criterion) {
    let mut group = group(criterion, "longest-round");
    group.sample_size(10).sampling_mode(SamplingMode::Flat);

    for (placer, spread, topics, partitions) in [
        ("striped", "", 5_000, 1),
        ("labels", "region,zone", 3_000, 1),
        ("labels", "region,zone", 100, 90),
        ("labels", "region,zone", 1, 9_990),
    ] {
        group.bench_function(format!("{placer}-{topics}x{partitions}"), |bencher| {
            bencher.iter_custom(|runs| {
                (0..runs).map(|_| longest_round_of_create(topics, partitions, spread)).sum()
            });
        });
    }

    for workers in [300, 999] {
        group.bench_function(format!("fence-{workers}-workers"), |bencher| {
            bencher.iter_custom(|runs| (0..runs).map(|_| longest_round_of_fencing(workers)).sum());
        });
    }

    group.bench_function("delete-acls", |bencher| {
        bencher.iter_custom(|runs| (0..runs).map(|_| longest_round_of_delete_acls()).sum());
    });
}

criterion_group!(benches, bench_create_topics, bench_longest_rounds);
criterion_main!(benches);
