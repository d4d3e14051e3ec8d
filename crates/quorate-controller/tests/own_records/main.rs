//! The managers work without `QuorumController`: a controller with its own records, built on the
//! public API alone, goes through a failover and a snapshot.

mod controller;

use std::time::Duration;

use quorate_controller::conformance::{ContextSuite, ManagerRequest};
use quorate_engine::{
    CommandError, CommandId, Engine, EngineConfig, EngineOutput, MemoryLog, Priority,
};
use quorate_metadata::Features;
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest};
use quorate_types::{MonoTime, NodeId, Rng};

use crate::controller::{
    CLUSTER_ID, Command, Record, Response, SearchController, State, decode_snapshot,
    encode_snapshot,
};

#[test]
fn the_controller_gives_the_managers_all_that_they_need() {
    let to_command = |request, received_at| match request {
        ManagerRequest::RegisterBroker(request) => Some(Command::RegisterBroker(request)),
        ManagerRequest::Heartbeat(request) => Some(Command::Heartbeat { request, received_at }),
        ManagerRequest::AlterPartition(request) => Some(Command::AlterPartition(request)),
        ManagerRequest::AssignReplicasToDirs(request) => Some(Command::AssignDirectories(request)),
        ManagerRequest::CreateTopic(topic) => {
            Some(Command::CreateIndex { topic, schema: "title".into() })
        }
        ManagerRequest::SetMinIsr { topic, min_isr } => {
            Some(Command::SetMinIsr { index: topic, min_isr })
        }
        _ => None,
    };
    ContextSuite::new(CLUSTER_ID, || SearchController, to_command).check().unwrap();
}

#[test]
fn a_controller_without_topics_conforms() {
    let to_command = |request, received_at| match request {
        ManagerRequest::RegisterBroker(request) => Some(Command::RegisterBroker(request)),
        ManagerRequest::Heartbeat(request) => Some(Command::Heartbeat { request, received_at }),
        _ => None,
    };
    ContextSuite::new(CLUSTER_ID, || SearchController, to_command).check().unwrap();
}

#[test]
fn a_topic_and_its_schema_are_committed_together_or_not_at_all() {
    let mut cluster = Cluster::with_three_brokers();
    let before = cluster.state().clone();

    // The topic and its three partitions would fit into a batch, but the schema does not.
    cluster.log.max_batch_records = 4;
    assert_eq!(cluster.execute(create_index("books", "title")), Err(CommandError::TooLarge));
    assert_eq!(*cluster.state(), before);

    cluster.log.max_batch_records = 5;
    assert_eq!(cluster.execute(create_index("books", "title")), Ok(Response::Admin(Ok(()))));
    let batch = cluster.log.batches().last().unwrap();
    assert!(matches!(batch.records[..], [Record::Kafka(_), _, _, _, Record::Schema { .. }]));
}

#[test]
fn own_records_survive_a_failover_and_a_snapshot() {
    let mut cluster = Cluster::with_three_brokers();
    cluster.execute(create_index("books", "title")).unwrap();

    // A second controller replays the whole log, and takes over.
    let before = cluster.state().clone();
    cluster.fail_over_to(new_engine());
    assert_eq!(*cluster.state(), before);

    // It writes a snapshot, and creates another index afterwards.
    let snapshot = cluster.leader.snapshot().unwrap();
    let file = encode_snapshot(&snapshot).unwrap();
    let end = snapshot.end;
    let last_append_time = snapshot.last_append_time;
    cluster.execute(create_index("films", "director")).unwrap();

    // A third controller loads the snapshot, so it replays only the second index.
    let mut third = new_engine();
    third.install_snapshot(decode_snapshot(file, end).unwrap(), end, last_append_time);
    assert_eq!(*third.state(), before);
    assert_eq!(third.next_apply_offset(), Some(end.offset));

    cluster.fail_over_to(third);
    assert_eq!(cluster.state().schemas["books"], "title");
    assert_eq!(cluster.state().schemas["films"], "director");

    // Broker 1 has died, and is known to this controller only from the snapshot.
    assert!(!cluster.is_fenced(1));
    for _ in 0..11 {
        cluster.now = cluster.now + Duration::from_secs(1);
        cluster.send_heartbeat(2);
        cluster.send_heartbeat(3);
    }
    assert_eq!([1, 2, 3].map(|id| cluster.is_fenced(id)), [true, false, false]);

    for index in ["books", "films"] {
        for (_, partition) in cluster.state().image.topics().by_name(index).unwrap().partitions() {
            assert!(matches!(partition.leader, Some(NodeId(2 | 3))));
            assert!(!partition.isr.contains(&NodeId(1)));
        }
    }
}

fn create_index(name: &str, schema: &str) -> Command {
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: 3,
        replication_factor: 3,
        ..Default::default()
    };
    Command::CreateIndex { topic, schema: schema.into() }
}

fn register_broker(broker_id: i32, rng: &mut Rng) -> Command {
    let supported = Features::supported();
    let listener = Listener {
        name: "PLAINTEXT".into(),
        host: "localhost".into(),
        port: 9092,
        ..Default::default()
    };
    Command::RegisterBroker(BrokerRegistrationRequest {
        broker_id,
        cluster_id: CLUSTER_ID.into(),
        incarnation_id: rng.uuid(),
        listeners: vec![listener],
        features: supported.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
        log_dirs: vec![rng.uuid()],
        ..Default::default()
    })
}

fn new_engine() -> Engine<SearchController> {
    Engine::new(SearchController, Rng::new(1), EngineConfig::default())
}

/// The active controller, and a log that commits every append at once.
struct Cluster {
    leader: Engine<SearchController>,
    log: MemoryLog<Record>,
    now: MonoTime,
}

impl Cluster {
    fn with_three_brokers() -> Cluster {
        let mut cluster =
            Cluster { leader: new_engine(), log: MemoryLog::new(), now: MonoTime::ZERO };
        cluster.begin_epoch();

        let mut rng = Rng::new(2);
        for id in 1..=3 {
            cluster.execute(register_broker(id, &mut rng)).unwrap();
            cluster.send_heartbeat(id);
        }
        cluster
    }

    fn state(&self) -> &State {
        self.leader.state()
    }

    fn is_fenced(&self, id: i32) -> bool {
        self.state().image.broker(NodeId(id)).unwrap().fenced
    }

    /// Elects `successor`, after it has applied the records that it lacks.
    fn fail_over_to(&mut self, mut successor: Engine<SearchController>) {
        let from = successor.next_apply_offset().unwrap();
        successor.apply_committed(&self.log.read(from, self.log.end()));
        self.leader = successor;
        self.begin_epoch();
    }

    fn begin_epoch(&mut self) {
        let (epoch, start) = self.log.become_leader();
        self.leader.become_leader(epoch, start);
        self.run_until_idle();
        assert_eq!(self.leader.active_epoch(), Some(epoch));
    }

    fn send_heartbeat(&mut self, broker_id: i32) {
        let request = BrokerHeartbeatRequest {
            broker_id,
            broker_epoch: self.state().image.broker(NodeId(broker_id)).unwrap().epoch.0,
            current_metadata_offset: self.log.end().0 - 1,
            ..Default::default()
        };
        self.execute(Command::Heartbeat { request, received_at: self.now }).unwrap();
    }

    fn execute(&mut self, command: Command) -> Result<Response, CommandError> {
        // Only one command is pending at a time, so the id and the priority do not matter.
        self.leader.submit(CommandId(1), Priority::Admin, command, None);
        self.run_until_idle();

        let mut response = None;
        while let Some(output) = self.leader.poll() {
            match output {
                EngineOutput::Response { result, .. } => response = Some(result),
                EngineOutput::Error(error) => panic!("{error}"),
                _ => {}
            }
        }
        response.expect("the engine responds to every command")
    }

    fn run_until_idle(&mut self) {
        while self.leader.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.leader.process(self.now, self.log.wall_time, &mut self.log);
            self.leader.update_high_watermark(self.log.end());
        }
    }
}
