//! A controller for a search engine, from the three managers and records of its own. An index is
//! one of Kafka's topics together with a schema.
//!
//! The log is in memory, and the image goes straight to three real `Broker`s. The controller fails
//! over once with the whole log, and once with a snapshot.
//!
//! `cargo run -p quorate-examples --no-default-features --example own_records`

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_broker::lifecycle::LifecycleConfig;
use quorate_broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
    ReplicaStorageConfig,
};
use quorate_broker::{Broker, BrokerInput, BrokerOutput};
use quorate_controller::extension::{
    ControllerExtension, ExtendedCommand, ExtendedController, ExtendedRecord, ExtendedResponse,
    ExtendedState, ExtensionTx,
};
use quorate_controller::manager::TopicSpec;
use quorate_controller::{ControllerCommand, ItemError};
use quorate_engine::{CommandId, Engine, EngineConfig, EngineOutput, MemoryLog, StateSnapshot};
use quorate_metadata::{LoadedSnapshot, PartitionId, decode_snapshot, encode_snapshot};
use quorate_types::{
    DirectoryId, IncarnationId, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng, WallTime,
};

const CLUSTER_ID: &str = "search";

struct Search;

#[derive(Clone)]
struct Index {
    name: String,
    schema: String,
}

impl ControllerExtension for Search {
    /// The schema of each index. A large state would need a persistent map.
    type State = BTreeMap<String, String>;
    type Record = Index;
    type Command = Index;
    type Response = ();

    fn apply(schemas: &mut Self::State, index: &Index) {
        schemas.insert(index.name.clone(), index.schema.clone());
    }

    fn handle(&self, tx: &mut ExtensionTx<'_, Self>, index: &Index) -> Result<(), ItemError> {
        // A client retries after a failover, and its first attempt may have been committed.
        if tx.state().get(&index.name) == Some(&index.schema) {
            return Ok(());
        }

        // Both changes are one batch, so no node ever sees the topic without its schema.
        tx.create_topic(&TopicSpec::new(&index.name, 3, 3))?;
        tx.push(index.clone())
    }
}

type Controller = Engine<ExtendedController<Search>>;

/// The image in Kafka's format, and the schemas as JSON.
struct Snapshot {
    end: OffsetAndEpoch,
    image: Vec<u8>,
    schemas: Vec<u8>,
}

fn write_snapshot(controller: &Controller) -> Result<Snapshot> {
    let StateSnapshot { state, end, last_append_time } =
        controller.snapshot().context("no snapshot")?;
    let image = encode_snapshot(&StateSnapshot { state: &state.image, end, last_append_time })?;
    Ok(Snapshot { end, image, schemas: serde_json::to_vec(&state.own)? })
}

fn load_snapshot(controller: &mut Controller, snapshot: &Snapshot) -> Result<()> {
    let LoadedSnapshot { image, header, .. } = decode_snapshot(snapshot.end, &snapshot.image)?;
    let own = serde_json::from_slice(&snapshot.schemas)?;
    controller.install_snapshot(
        ExtendedState { image, own },
        snapshot.end,
        header.last_contained_log_timestamp,
    );
    Ok(())
}

/// The active controller, a log that commits every append at once, and the running brokers.
struct Cluster {
    controller: Controller,
    log: MemoryLog<ExtendedRecord<Index>>,
    brokers: BTreeMap<i32, (Broker, Leaderships)>,
    rng: Rng,
    now: MonoTime,
}

fn new_controller(rng: &mut Rng) -> Controller {
    let controller = ExtendedController::new(CLUSTER_ID, Search);
    Engine::new(controller, rng.fork(), EngineConfig::default())
}

impl Cluster {
    fn start() -> Result<Cluster> {
        let mut rng = Rng::new(1);
        let now = MonoTime::ZERO;
        let mut brokers = BTreeMap::new();
        for id in 1..=3 {
            let (incarnation, disk) = (IncarnationId(rng.uuid()), DirectoryId(rng.uuid()));
            let config = LifecycleConfig::new(NodeId(id), CLUSTER_ID, incarnation, vec![disk]);
            let storage = ReplicaStorageConfig::new(vec![(disk, "memory".into())]);
            let mut broker = Broker::new(config, Default::default(), storage);
            broker.handle(now, BrokerInput::Start);
            brokers.insert(id, (broker, Leaderships::default()));
        }

        let controller = new_controller(&mut rng);
        let mut cluster = Cluster { controller, log: MemoryLog::new(), brokers, rng, now };
        cluster.fail_over(None)?;
        Ok(cluster)
    }

    /// Elects a new controller, which loads the snapshot and applies the records after it.
    fn fail_over(&mut self, snapshot: Option<&Snapshot>) -> Result<()> {
        self.controller = new_controller(&mut self.rng);
        let mut from = Offset::ZERO;
        if let Some(snapshot) = snapshot {
            load_snapshot(&mut self.controller, snapshot)?;
            from = snapshot.end.offset;
        }
        self.controller.apply_committed(&self.log.read(from, self.log.end()));

        let (epoch, start) = self.log.become_leader();
        self.controller.become_leader(epoch, start);
        self.run_for(Duration::from_secs(1))
    }

    fn create_index(&mut self, name: &str, schema: &str) -> Result<()> {
        let index = Index { name: name.into(), schema: schema.into() };
        match self.execute(ExtendedCommand::Own(index))? {
            ExtendedResponse::Own(result) => Ok(result?),
            ExtendedResponse::Kafka(response) => bail!("an unexpected response: {response:?}"),
        }
    }

    /// Only one command is pending at a time here, so all can have the same id.
    fn execute(&mut self, command: ExtendedCommand<Index>) -> Result<ExtendedResponse<()>> {
        let expires_at = self.controller.controller().expires_at(&command);
        self.controller.submit(CommandId(1), command.priority(), command, expires_at);
        self.run_controller()?.context("no response")
    }

    /// Runs the commands and tasks that are due, and returns the response to a command.
    fn run_controller(&mut self) -> Result<Option<ExtendedResponse<()>>> {
        while self.controller.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.controller.process(self.now, WallTime(0), &mut self.log);
            self.controller.update_high_watermark(self.log.end());
        }

        let mut response = None;
        while let Some(output) = self.controller.poll() {
            match output {
                EngineOutput::Response { result, .. } => response = Some(result?),
                EngineOutput::Error(error) => bail!("{error}"),
                _ => {}
            }
        }
        Ok(response)
    }

    fn run_for(&mut self, duration: Duration) -> Result<()> {
        let end = self.now + duration;
        let mut brokers = std::mem::take(&mut self.brokers);
        while self.now < end {
            self.now = self.now + Duration::from_millis(50);
            self.run_controller()?;
            for (broker, storage) in brokers.values_mut() {
                self.run_broker(broker, storage)?;
            }
        }
        self.brokers = brokers;
        Ok(())
    }

    fn run_broker(&mut self, broker: &mut Broker, storage: &mut Leaderships) -> Result<()> {
        // The engine's state contains only committed records.
        let image = self.controller.state().image.clone();
        broker.publish_image(self.now, image, self.controller.stable_end());
        while let Some(job) = broker.poll_storage_job() {
            broker.on_storage_job_done(self.now, job.run(storage));
        }

        while let Some(output) = broker.poll() {
            if let BrokerOutput::Send { id, request } = output {
                let command = ExtendedCommand::Kafka(ControllerCommand::new(request, self.now));
                if let ExtendedResponse::Kafka(response) = self.execute(command)? {
                    broker.handle(self.now, BrokerInput::Response { id, response: Some(response) });
                }
            }
        }
        Ok(())
    }

    /// How many partitions each running broker knows that it leads.
    fn leaderships(&self) -> BTreeMap<i32, usize> {
        self.brokers.iter().map(|(id, (_, storage))| (*id, storage.0.len())).collect()
    }

    fn report(&self, event: &str) {
        let schemas = &self.controller.state().own;
        println!(
            "{event}\n  schemas: {schemas:?}\n  leaderships by broker: {:?}",
            self.leaderships()
        );
    }
}

/// A storage without data, which only remembers the partitions that its broker leads.
#[derive(Default)]
struct Leaderships(BTreeSet<PartitionId>);

impl ReplicaStorage for Leaderships {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(Vec::new())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        self.0.remove(&replica.partition);
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
            self.0.insert(replica.partition);
        }
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.0.remove(&id);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}

fn run() -> Result<Cluster> {
    let mut cluster = Cluster::start()?;
    cluster.create_index("books", "title")?;
    cluster.fail_over(None)?;
    cluster.report("An index is created, and a second controller has replayed the log.");

    let snapshot = write_snapshot(&cluster.controller)?;
    cluster.create_index("films", "director")?;
    cluster.fail_over(Some(&snapshot))?;
    cluster.report("A third controller has loaded a snapshot, and replayed only the second index.");

    cluster.brokers.remove(&1);
    cluster.run_for(Duration::from_secs(10))?;
    cluster.report("Broker 1 has died, and its session has expired.");
    Ok(cluster)
}

fn main() -> Result<()> {
    run().map(drop)
}

#[test]
fn schemas_and_leaders_survive_two_failovers_and_a_dead_broker() {
    let cluster = run().unwrap();
    let state = cluster.controller.state();
    assert!(state.own.values().eq(["title", "director"]));
    assert!(state.image.broker(NodeId(1)).unwrap().fenced);
    assert_eq!(cluster.leaderships().values().sum::<usize>(), 6);
}
