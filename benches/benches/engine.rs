//! Creating topics with the engine and Kafka's controller, on a log in memory that commits at once.
#![allow(missing_docs, clippy::disallowed_methods)]

use std::time::{Duration, Instant};

use criterion::{
    BatchSize, BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main,
};
use quorate_benches::group;
use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::{CommandId, Engine, EngineConfig, EngineOutput, MemoryLog, Priority};
use quorate_metadata::Features;
use quorate_placement::LabelPlacer;
use quorate_protocol::extensions::{BrokerLabels, Extension};
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest, CreateTopicsRequest, Request, Response,
};
use quorate_protocol::records::VersionedRecord;
use quorate_types::{ErrorCode, MonoTime, Rng, WallTime};

const CLUSTER_ID: &str = "benches";
/// The time is constant, so no session expires.
const NOW: MonoTime = MonoTime(3_600_000_000);
const WALL: WallTime = WallTime(1_700_000_000_000);

/// An active controller with unfenced brokers.
struct ActiveController {
    engine: Engine<QuorumController>,
    log: MemoryLog<VersionedRecord>,
    last_command: u64,
    topics: u64,
}

impl ActiveController {
    fn with_brokers(count: i32) -> ActiveController {
        let controller = QuorumController::new(CLUSTER_ID, ControllerConfig::default());
        let mut active = ActiveController {
            engine: Engine::new(controller, Rng::new(7), EngineConfig::default()),
            log: MemoryLog::new(),
            last_command: 0,
            topics: 0,
        };
        let (epoch, start) = active.log.become_leader();
        active.engine.become_leader(epoch, start);
        active.process();
        for id in 0..count {
            active.add_broker(id);
        }
        active
    }

    fn add_broker(&mut self, id: i32) {
        let response = self.handle(registration(id).into());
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
        let response = self.handle(heartbeat.into());
        let Some(Response::BrokerHeartbeat(response)) = response else {
            panic!("the heartbeat of broker {id} got {response:?}");
        };
        assert!(!response.is_fenced, "broker {id} has caught up");
    }

    fn submit(&mut self, operation: Request) {
        self.last_command += 1;
        let context = RequestContext::anonymous(4, NOW);
        let command = ControllerCommand { context, request: operation };
        let id = CommandId(self.last_command);
        self.engine.submit(id, Priority::Admin, command, None);
    }

    fn handle(&mut self, operation: Request) -> Option<Response> {
        self.submit(operation);
        self.process().pop()
    }

    fn has_work(&self) -> bool {
        self.engine.deadline().is_some_and(|due| due <= NOW)
    }

    /// Processes and commits one round. Returns its responses.
    fn process(&mut self) -> Vec<Response> {
        let mut responses = Vec::new();
        self.engine.process(NOW, WALL, &mut self.log);
        self.engine.update_high_watermark(self.log.end());
        while let Some(output) = self.engine.poll() {
            match output {
                EngineOutput::Response { result, .. } => responses.extend(result),
                EngineOutput::Error(error) => panic!("{error}"),
                _ => {}
            }
        }
        responses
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

/// The longest round of a large request to a cluster of 1,000 brokers. Raft waits that long.
fn longest_round(topics: usize, num_partitions: i32, spread: &str) -> Duration {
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

    let mut longest = Duration::ZERO;
    while active.has_work() {
        let began = Instant::now();
        active.process();
        longest = longest.max(began.elapsed());
    }
    assert_eq!(active.engine.state().topics().len(), topics, "all topics were created");
    longest
}

fn bench_large_requests(criterion: &mut Criterion) {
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
                (0..runs).map(|_| longest_round(topics, partitions, spread)).sum()
            });
        });
    }
}

criterion_group!(benches, bench_create_topics, bench_large_requests);
criterion_main!(benches);
