//! An `ExtendedController` in a `RaftEngine`, as its documentation recommends for a replicated
//! log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_controller::extension::{
    ControllerExtension, ExtendedCommand, ExtendedController, ExtendedRecord, ExtendedResponse,
    ExtensionTx,
};
use quorate_controller::manager::TopicSpec;
use quorate_controller::{ControllerCommand, ControllerConfig, ItemError};
use quorate_engine::{CommandId, EngineConfig, EngineOutput, RaftEngine};
use quorate_protocol::messages::broker_registration::Feature;
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest, Request};
use quorate_protocol::records::VersionedRecord;
use quorate_raft::{CommittedData, InMemoryCluster};
use quorate_types::{NodeId, Rng, WallTime};

use crate::error_codes;

const CLUSTER_ID: &str = "search";
const BROKER: NodeId = NodeId(11);

/// Creates a topic, and stores its name in a record of its own.
struct Indexes;

impl ControllerExtension for Indexes {
    type State = BTreeSet<String>;
    type Record = String;
    type Command = String;
    type Response = ();

    fn apply(names: &mut Self::State, name: &String) {
        names.insert(name.clone());
    }

    fn handle(&self, tx: &mut ExtensionTx<'_, Self>, name: &String) -> Result<(), ItemError> {
        tx.create_topic(&TopicSpec::new(name, 1, 1))?;
        tx.push(name.clone())
    }
}

/// The frame of one of Kafka's records, or the name of an index.
#[derive(serde::Serialize, serde::Deserialize)]
enum StoredRecord {
    Kafka(Vec<u8>),
    Own(String),
}

fn encode(records: &[ExtendedRecord<String>]) -> Option<Vec<u8>> {
    let store = |record: &ExtendedRecord<String>| match record {
        ExtendedRecord::Kafka(record) => StoredRecord::Kafka(record.encode_frame().unwrap().into()),
        ExtendedRecord::Own(name) => StoredRecord::Own(name.clone()),
    };
    serde_json::to_vec(&records.iter().map(store).collect::<Vec<_>>()).ok()
}

fn decode(payload: &[u8]) -> Vec<ExtendedRecord<String>> {
    // Raft's own batches have an empty payload.
    if payload.is_empty() {
        return Vec::new();
    }

    let load = |record| match record {
        StoredRecord::Kafka(frame) => {
            ExtendedRecord::Kafka(VersionedRecord::decode_frame(&frame).unwrap())
        }
        StoredRecord::Own(name) => ExtendedRecord::Own(name),
    };
    let records: Vec<StoredRecord> = serde_json::from_slice(payload).unwrap();
    records.into_iter().map(load).collect()
}

struct Controllers {
    quorum: InMemoryCluster,
    engines: BTreeMap<NodeId, RaftEngine<ExtendedController<Indexes>>>,
    response: Option<ExtendedResponse<()>>,
}

impl Controllers {
    fn start() -> Controllers {
        let quorum = InMemoryCluster::new([1, 2, 3], 7);
        let mut rng = Rng::new(7);
        let mut engine = || {
            let controller = ExtendedController::new(CLUSTER_ID, Indexes);
            RaftEngine::new(controller, rng.fork(), EngineConfig::default())
        };
        let engines = quorum.running_nodes().map(|id| (id, engine())).collect();
        Controllers { quorum, engines, response: None }
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.quorum.now() + Duration::from_secs(seconds);
        while self.quorum.now() < end {
            self.quorum.step(self.engines.values().filter_map(RaftEngine::deadline).min());
            self.run_engines();
        }
    }

    fn run_engines(&mut self) {
        let now = self.quorum.now();
        for (id, engine) in &mut self.engines {
            while let Some(output) = self.quorum.poll(*id).unwrap() {
                engine.on_raft_output(&output);
            }

            let node = self.quorum.stored_mut(*id).unwrap();
            while let Some(offsets) = engine.unapplied_offsets()
                && let Some(CommittedData::Batch(batch)) =
                    node.read_committed(offsets.start).unwrap()
            {
                engine.apply_committed(vec![batch.with_payload(decode(&batch.payload))]);
            }
            engine.process(now, WallTime(0), node.raft_mut(), encode);

            while let Some(output) = engine.poll() {
                match output {
                    EngineOutput::Response { result, .. } => self.response = Some(result.unwrap()),
                    EngineOutput::Error(error) => panic!("node {id}: {error}"),
                    _ => {}
                }
            }
        }
    }

    fn execute(&mut self, command: ExtendedCommand<String>) -> ExtendedResponse<()> {
        let leader = self.engines.get_mut(&self.quorum.leader().unwrap()).unwrap();
        let expires_at = leader.engine().controller().expires_at(&command);
        leader.submit(CommandId(0), command.priority(), command, expires_at);
        self.run_for(1);
        self.response.take().unwrap()
    }

    fn call(&mut self, request: impl Into<Request>) {
        let command = ControllerCommand::new(request.into(), self.quorum.now());
        let ExtendedResponse::Kafka(response) = self.execute(ExtendedCommand::Kafka(command))
        else {
            panic!("the response is not Kafka's");
        };
        assert_eq!(error_codes(Some(response)), []);
    }

    fn add_broker(&mut self) {
        let ranges = ControllerConfig::default().feature_ranges();
        self.call(BrokerRegistrationRequest {
            broker_id: BROKER.0,
            cluster_id: CLUSTER_ID.into(),
            features: ranges.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
            log_dirs: vec![Rng::new(1).uuid()],
            ..Default::default()
        });

        let leader = self.engines[&self.quorum.leader().unwrap()].engine();
        self.call(BrokerHeartbeatRequest {
            broker_id: BROKER.0,
            broker_epoch: leader.state().image.broker(BROKER).unwrap().epoch.0,
            current_metadata_offset: leader.stable_end().0 - 1,
            ..Default::default()
        });
    }

    fn create_index(&mut self, name: &str) {
        assert_eq!(self.execute(ExtendedCommand::Own(name.into())), ExtendedResponse::Own(Ok(())));
    }
}

#[test]
fn both_kinds_of_records_survive_a_failover_and_the_successor_fences_a_silent_broker() {
    let mut controllers = Controllers::start();
    controllers.run_for(6);
    controllers.add_broker();
    controllers.create_index("books");

    let leader = controllers.quorum.leader().unwrap();
    controllers.quorum.crash(leader);
    controllers.engines.remove(&leader);
    controllers.run_for(6);
    controllers.create_index("films");

    controllers.run_for(10);
    for engine in controllers.engines.values() {
        let state = engine.engine().state();
        assert!(state.own.iter().eq(["books", "films"]));
        assert!(state.own.iter().all(|name| state.image.topics().by_name(name).is_some()));
        assert!(state.image.broker(BROKER).unwrap().fenced);
    }
}
