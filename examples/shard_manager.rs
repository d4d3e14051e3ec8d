//! The control plane of a sharded search engine, which speaks no Kafka to its users.
//!
//! A worker is a broker, a collection is a topic, and a shard is a partition. So sessions, fencing,
//! elections and routing come from the library. This file adds schemas and the placement by load.
//!
//! ```text
//! cargo build --example shard_manager
//! PATH=$PWD/target/debug/examples:$PATH
//! for id in 1 2 3; do shard_manager controller $id data/controller-$id & done
//! for id in 4 5 6; do shard_manager worker $id data/worker-$id & done
//! shard_manager create books 8    # when the workers are ready
//! shard_manager routes --follow   # now stop a worker, with or without -9
//! ```
//!
//! `cargo test --example shard_manager` runs the manager and the storage in the simulator.
//! `docs/manager.md` explains the parts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand};
use parking_lot::Mutex;
use quorate::broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};
use quorate::manager::{
    ApiError, ErrorCode, Manager, ManagerClient, Plugins, Table, TopicSpec, Tx,
};
use quorate::metadata::{Delta, MetadataImage, PartitionId};
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate::types::{NodeId, Offset, Rng};
use quorate::{BrokerSpec, ControllerSpec, ObserverSpec};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

const CONTROLLERS: &str = "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203";
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

const REPLICAS: i16 = 3;
const SHARDS_MAX: i32 = 1_000_000;
/// A request or a tick writes at most 10,000 records and should be quick, so a large collection grows in steps.
const SHARDS_PER_STEP: i32 = 2_000;

/// The schema of each collection.
const SCHEMAS: Table<String, String> = Table::new("schemas");
/// The collections that still lack shards, and how many they will have.
const CREATING: Table<String, i32> = Table::new("creating");

#[derive(Serialize, Deserialize)]
enum Request {
    Create { name: String, shards: i32, schema: String },
    ReportLoad { worker: i32, load: usize },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Response {
    Done,
    /// Send the request again to learn when it is done.
    InProgress,
}

/// The manager. It runs in the active controller.
struct Search;

impl Manager for Search {
    type Request = Request;
    type Response = Response;

    fn handle(&self, tx: &mut Tx<'_>, request: Request) -> Result<Response, ApiError> {
        match request {
            Request::Create { name, shards, schema } => create(tx, &name, shards, &schema),
            Request::ReportLoad { worker, load } => {
                // This stays in the memory of the controller, and never reaches the log.
                tx.leader_state::<Loads>().0.insert(NodeId(worker), load);
                Ok(Response::Done)
            }
        }
    }

    /// Adds shards to the first collection that lacks some and can grow.
    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let image = tx.image().clone();
        for (name, shards) in CREATING.iter(&image).flatten() {
            let count = shard_count(tx, &name);
            if count >= shards {
                tx.remove(CREATING, &name)?;
                continue;
            }

            // This fails while there are too few workers. A later tick tries again.
            let loads = tx.leader_state::<Loads>().clone();
            if tx.add_partitions(&name, shards.min(count + SHARDS_PER_STEP), &loads).is_ok() {
                break;
            }
        }
        Ok(())
    }

    fn tick_interval(&self) -> Duration {
        Duration::from_millis(100)
    }
}

fn create(tx: &mut Tx<'_>, name: &str, shards: i32, schema: &str) -> Result<Response, ApiError> {
    if !(1..=SHARDS_MAX).contains(&shards) {
        let message = format!("a collection has 1 to {SHARDS_MAX} shards");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }

    // A client retries its request if it gets no response, so the collection may be its own.
    if let Some(existing) = tx.get(SCHEMAS, name)? {
        let target = tx.get(CREATING, name)?;
        if existing != schema || target.unwrap_or(shard_count(tx, name)) != shards {
            let message = format!("{name} exists with another schema or number of shards");
            return Err(ApiError::new(ErrorCode::TopicAlreadyExists, message));
        }
        return Ok(if target.is_some() { Response::InProgress } else { Response::Done });
    }

    // On shared storage no replica lacks data, so any may lead if all that were in sync are gone.
    let spec = TopicSpec::new(name, shards.min(SHARDS_PER_STEP), REPLICAS)
        .with_config("unclean.leader.election.enable", "true");

    // The topic and its entries are committed together, and are deleted together.
    let loads = tx.leader_state::<Loads>().clone();
    let topic = tx.create_topic(&spec, &loads)?;
    tx.put_for_topic(SCHEMAS, topic, name, &schema.to_owned())?;
    if shards <= SHARDS_PER_STEP {
        return Ok(Response::Done);
    }

    tx.put_for_topic(CREATING, topic, name, &shards)?;
    Ok(Response::InProgress)
}

fn shard_count(tx: &Tx<'_>, name: &str) -> i32 {
    tx.image().topics().by_name(name).map_or(0, |topic| topic.partition_count() as i32)
}

/// The load that each worker has reported last. As a placer, it prefers the workers with the least.
#[derive(Clone, Default)]
struct Loads(BTreeMap<NodeId, usize>);

impl ReplicaPlacer for Loads {
    fn place(
        &self,
        rng: &mut Rng,
        _: &dyn TopicDescriber,
        spec: PlacementSpec,
        workers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let replicas = spec.validate(workers)?;
        let mut leaders: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut queue = BinaryHeap::new();
        for worker in workers {
            // A report does not include the newest shards yet, so each replica counts too.
            let load = self.0.get(&worker.id).unwrap_or(&0) + worker.replica_count;
            queue.push(Reverse((worker.fenced, load, 0, worker.id)));
            leaders.insert(worker.id, worker.leader_count);
        }

        let mut shards = Vec::new();
        for _ in 0..spec.partitions {
            let mut chosen: Vec<_> = (0..replicas).filter_map(|_| queue.pop()).collect();
            chosen.sort_by_key(|Reverse((fenced, _, _, id))| (*fenced, leaders[id]));

            let mut shard = Vec::new();
            for Reverse((fenced, load, _, id)) in chosen {
                // Random ties give a worker different partners, which share its shards if it fails.
                queue.push(Reverse((fenced, load + 1, rng.next_u64(), id)));
                shard.push(id);
            }

            // The first replica leads.
            *leaders.entry(shard[0]).or_default() += 1;
            shards.push(shard);
        }
        Ok(shards)
    }
}

/// The storage of a worker: what it does with each of its shards. A real one opens their indexes.
#[derive(Clone, Default)]
struct Shards(Arc<Mutex<BTreeMap<PartitionId, &'static str>>>);

impl Shards {
    /// A real worker would count queries or bytes.
    fn load(&self) -> usize {
        self.0.lock().values().filter(|role| **role == "leads").count()
    }
}

impl ReplicaStorage for Shards {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(Vec::new())
    }

    fn assign(&mut self, shard: &AssignedReplica) -> io::Result<()> {
        let role = match &shard.role {
            ReplicaRole::Leader(isr) => {
                // The indexes are in an object store, so every live follower is in sync. If yours
                // keep copies, they report their progress to the leader; see `docs/broker.md`.
                // A leader that is cut off does not learn of its successor, so the store must
                // reject writes with an older `shard.leader_epoch` than the newest it has seen.
                isr.start_on_shared_storage(Offset::ZERO);
                "leads"
            }
            ReplicaRole::Follower(_) => "follows",
            ReplicaRole::Idle => "pauses",
        };

        let previous = self.0.lock().insert(shard.partition, role);
        if previous != Some(role) {
            println!("{role} {} {}", shard.topic_name, shard.partition.index);
        }
        Ok(())
    }

    fn remove(
        &mut self,
        shard: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.0.lock().remove(&shard);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}

/// The control plane of a sharded search engine.
#[derive(Parser)]
struct Args {
    /// The addresses of controllers 1, 2 and 3
    #[arg(long, global = true, default_value = CONTROLLERS)]
    controllers: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs controller 1, 2 or 3. Three empty ones bootstrap a cluster
    Controller { id: i32, directory: PathBuf },
    /// Runs a worker, which prints what it leads and follows. SIGTERM drains it
    Worker { id: i32, directory: PathBuf },
    /// Creates a collection with three replicas of each shard
    Create {
        name: String,
        shards: i32,
        /// The fields of its documents
        #[arg(long, default_value = "title: text, body: text")]
        schema: String,
    },
    /// Prints NAME SHARD LEADER for each shard
    Routes {
        /// Goes on printing the changes
        #[arg(long)]
        follow: bool,
    },
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let Args { controllers, command } = Args::parse();

    match command {
        Command::Controller { id, directory } => run_controller(&controllers, id, directory).await,
        Command::Worker { id, directory } => run_worker(&controllers, id, directory).await,
        Command::Create { name, shards, schema } => {
            let client = ManagerClient::<Search>::new(&controllers)?;
            let request = Request::Create { name, shards, schema };
            while client.call(&request).await? == Response::InProgress {
                sleep(Duration::from_millis(100)).await;
            }
            Ok(())
        }
        Command::Routes { follow } => print_routes(&controllers, follow).await,
    }
}

async fn run_controller(controllers: &str, id: i32, directory: PathBuf) -> anyhow::Result<()> {
    let controller = ControllerSpec::new(NodeId(id), directory, controllers)?
        .with_plugins(Plugins::default().with_manager(Search))
        .with_broker_session_timeout(SESSION_TIMEOUT)
        .with_broker_heartbeat_interval(HEARTBEAT_INTERVAL)
        .start()
        .await?;

    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        () = controller.stopped() => {}
    }
    Ok(controller.shutdown().await?)
}

async fn run_worker(controllers: &str, id: i32, directory: PathBuf) -> anyhow::Result<()> {
    let shards = Shards::default();
    let worker = BrokerSpec::new(NodeId(id), directory, controllers)?
        .with_storage(shards.clone())
        .with_heartbeat_interval(HEARTBEAT_INTERVAL)
        .with_shutdown_timeout(Duration::from_secs(60))
        .start()
        .await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let client = ManagerClient::<Search>::new(controllers)?;
    println!("worker {id} is ready");
    tokio::select! {
        _ = terminate.recv() => {}
        () = worker.stopped() => {}
        () = report_load(&client, id, &shards) => {}
    }

    // This returns when other workers lead the shards.
    Ok(worker.shutdown().await?)
}

/// A new active controller knows no loads, so the reports go on even if nothing changes.
async fn report_load(client: &ManagerClient<Search>, worker: i32, shards: &Shards) {
    loop {
        let request = Request::ReportLoad { worker, load: shards.load() };
        if let Err(error) = client.call(&request).await {
            eprintln!("the load is not reported: {error}");
        }

        // Reports share the controller with heartbeats, so they are rare.
        sleep(Duration::from_secs(5)).await;
    }
}

async fn print_routes(controllers: &str, follow: bool) -> anyhow::Result<()> {
    let start = ObserverSpec::new(controllers)?.start();
    let started = timeout(Duration::from_secs(30), start).await;
    let mut observer = started.context("no controller is active")??;

    // The first update has all shards as changes.
    while let Some(update) = observer.recv().await {
        print_new_leaders(&update?.delta)?;
        if !follow {
            break;
        }
    }
    Ok(())
}

fn print_new_leaders(delta: &Delta) -> io::Result<()> {
    let mut routes = BTreeMap::new();
    for change in delta.partitions() {
        let leader = change.after.as_ref().and_then(|shard| shard.leader);
        if change.before.is_some_and(|shard| shard.leader == leader) {
            continue;
        }

        // A deleted collection has its name only in the metadata from before.
        let find =
            |image: &MetadataImage| Some(image.topics().by_id(change.key.topic)?.name().clone());
        if let Some(name) = find(delta.after()).or_else(|| find(delta.before())) {
            routes.insert((name, change.key.index), leader);
        }
    }

    for ((name, shard), leader) in routes {
        let leader = leader.map_or("none".to_owned(), |id| id.to_string());
        writeln!(io::stdout(), "{name} {shard} {leader}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate::KafkaEvent;
    use quorate::manager::ManagerHarness;
    use quorate::metadata::Partition;
    use quorate::placement::conformance::PlacerSuite;
    use quorate_sim::kafka::test_cluster::{TestCluster, broker, controller};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn create_request(name: &str, shards: i32) -> Request {
        Request::Create { name: name.to_owned(), shards, schema: "title: text".to_owned() }
    }

    /// Three controllers and some workers in virtual time.
    struct Simulated {
        cluster: TestCluster,
        workers: Vec<NodeId>,
        /// The storage of each worker's newest process.
        storages: Arc<Mutex<BTreeMap<NodeId, Shards>>>,
    }

    impl Simulated {
        fn start(workers: i32) -> Simulated {
            let storages = Arc::new(Mutex::new(BTreeMap::new()));
            let started = storages.clone();

            let mut cluster = TestCluster::formatted(3, workers);
            cluster.set_session_timeout(SESSION_TIMEOUT);
            cluster.set_plugins(Plugins::default().with_manager(Search));
            cluster.set_storage(move |id, _| {
                let shards = Shards::default();
                started.lock().insert(id, shards.clone());
                Box::new(shards)
            });
            cluster.start_all();
            cluster.wait_until_ready();
            Simulated { cluster, workers: (1..=workers).map(broker).collect(), storages }
        }

        fn create(&mut self, name: &str, shards: i32) {
            let request = create_request(name, shards);
            while self.cluster.call_manager::<Search>(&request).unwrap() == Response::InProgress {
                self.cluster.run_for(SECOND);
            }
        }

        /// The metadata of the active controller.
        fn image(&self) -> MetadataImage {
            self.cluster.image(self.cluster.active_controller().unwrap()).unwrap().clone()
        }

        fn shards(&self) -> Vec<(PartitionId, Partition)> {
            let mut shards = Vec::new();
            for topic in self.image().topics().iter() {
                let id = |index| PartitionId::new(topic.id(), index);
                shards.extend(topic.partitions().map(|(index, shard)| (id(index), shard)));
            }
            shards
        }

        /// Checks that each shard has a leader other than `absent`, whose storage knows that it leads.
        fn assert_led_without(&self, absent: NodeId) {
            for (id, shard) in self.shards() {
                let leader = shard.leader.expect("a shard has no leader");
                assert_ne!(leader, absent);
                assert_eq!(self.storages.lock()[&leader].0.lock()[&id], "leads");
            }
        }

        fn assert_in_sync(&self) {
            for (id, shard) in self.shards() {
                assert_eq!(shard.isr.len(), 3, "{id}");
            }
        }

        fn drain(&mut self, worker: NodeId) {
            self.cluster.stop(worker);
            assert!(self.cluster.run_until(4 * SECOND, |cluster| !cluster.is_running(worker)));
        }
    }

    #[test]
    fn the_placer_conforms() {
        PlacerSuite::new().required_only().check(&Loads::default()).unwrap();
    }

    #[test]
    fn shards_avoid_a_loaded_worker_and_a_request_can_be_retried() {
        let mut harness = ManagerHarness::new(Search, 4);
        harness.call(&Request::ReportLoad { worker: 2, load: 100 }).unwrap();
        for _ in 0..2 {
            assert_eq!(harness.call(&create_request("books", 8)).unwrap(), Response::Done);
        }
        assert!(harness.call(&create_request("books", 9)).is_err());

        assert_eq!(harness.image().topics().partition_count(), 8);
        assert_eq!(harness.image().topics().replicas_on(NodeId(2)).count(), 0);
        assert_eq!(SCHEMAS.get(harness.image(), "books").unwrap().unwrap(), "title: text");
    }

    #[test]
    fn a_large_collection_is_completed_by_the_next_controller() {
        let mut harness = ManagerHarness::new(Search, 3);
        let request = create_request("logs", 4_001);
        assert_eq!(harness.call(&request).unwrap(), Response::InProgress);

        harness.fail_over();
        harness.advance_time(SECOND);
        assert_eq!(harness.call(&request).unwrap(), Response::Done);
        assert_eq!(harness.image().topics().partition_count(), 4_001);
    }

    #[test]
    fn a_worker_that_is_killed_or_cut_off_is_replaced_within_its_session_and_a_second() {
        let mut test = Simulated::start(4);
        test.create("books", 12);

        for fault in [TestCluster::kill, TestCluster::lose_power, TestCluster::cut_off] {
            let worker = test.shards()[0].1.leader.unwrap();
            fault(&mut test.cluster, worker);
            test.cluster.run_for(SESSION_TIMEOUT + SECOND);
            test.assert_led_without(worker);

            test.cluster.heal_network();
            test.cluster.start_all();
            test.cluster.run_for(10 * SECOND);
            test.assert_in_sync();
        }
    }

    #[test]
    fn collections_are_created_while_controllers_are_killed_or_cut_off() {
        let mut test = Simulated::start(3);
        for (name, fault) in
            [("a", TestCluster::kill as fn(&mut _, _)), ("b", TestCluster::cut_off)]
        {
            let active = test.cluster.active_controller().unwrap();
            fault(&mut test.cluster, active);
            test.create(name, 4);

            test.cluster.heal_network();
            test.cluster.start_all();
            test.cluster.run_for(10 * SECOND);
        }

        assert_eq!(test.shards().len(), 8);
        test.assert_in_sync();
        for worker in test.workers {
            assert_eq!(SCHEMAS.iter(test.cluster.image(worker).unwrap()).count(), 2);
        }
    }

    #[test]
    fn every_shard_is_in_sync_after_a_rolling_restart() {
        let mut test = Simulated::start(5);
        test.create("books", 20);

        for worker in test.workers.clone() {
            test.drain(worker);
            test.assert_led_without(worker);
            test.cluster.start(worker);
            test.cluster.wait_until_ready();
        }
        test.cluster.run_for(SECOND);
        test.assert_in_sync();
    }

    #[test]
    fn shards_get_leaders_although_the_last_worker_to_stop_never_returns() {
        let mut test = Simulated::start(3);
        test.create("books", 6);
        for worker in test.workers.clone() {
            test.drain(worker);
        }

        test.cluster.start(broker(1));
        test.cluster.start(broker(2));
        test.cluster.wait_until_ready();
        test.cluster.run_for(SECOND);
        test.assert_led_without(broker(3));
        assert!(test.shards().iter().all(|(_, shard)| shard.isr.len() == 2));
    }

    #[test]
    fn idle_workers_write_nothing_and_outlast_an_outage_of_all_controllers() {
        check_idle_workers(20);
    }

    #[test]
    fn a_worker_with_more_replicas_than_fit_in_a_batch_drains() {
        check_drain(10_001);
    }

    #[test]
    #[ignore = "takes minutes in a debug build"]
    fn three_hundred_idle_workers_do_the_same() {
        check_idle_workers(300);
    }

    #[test]
    #[ignore = "takes half a minute in a debug build"]
    fn a_worker_with_50_000_replicas_drains() {
        check_drain(50_000);
    }

    fn check_idle_workers(count: i32) {
        let mut test = Simulated::start(count);
        test.create("books", 100);
        test.cluster.run_for(SECOND);

        let active = test.cluster.active_controller().unwrap();
        let (before, start) = (test.cluster.published(active).unwrap().clone(), test.cluster.now());
        for load in 0..2 {
            for worker in &test.workers {
                let request = Request::ReportLoad { worker: worker.0, load };
                test.cluster.call_manager::<Search>(&request).unwrap();
            }
            test.cluster.run_for(SECOND);
        }

        // An idle controller writes a NoOpRecord every 500 ms.
        let after = test.cluster.published(active).unwrap().clone();
        let no_ops = test.cluster.now().since(start).as_millis() as i64 / 500 + 1;
        assert!(after.end.0 - before.end.0 <= no_ops);
        assert!(Delta::new(before.image, after.image).is_empty());

        for id in [1, 2, 3].map(controller) {
            test.cluster.kill(id);
        }
        test.cluster.run_for(10 * SECOND);
        test.cluster.start_all();
        test.cluster.wait_until_ready();
        test.cluster.run_for(SESSION_TIMEOUT + SECOND);
        for id in [1, 2, 3].map(controller) {
            let is_fencing = |event| matches!(event, &KafkaEvent::BrokerFenced { .. });
            assert!(!test.cluster.events(id).iter().any(is_fencing));
        }
    }

    fn check_drain(shards: i32) {
        let mut test = Simulated::start(3);
        test.create("logs", shards);

        test.drain(broker(1));
        test.assert_led_without(broker(1));
        assert_eq!(test.image().topics().isr_members_on(broker(1)).count(), 0);
    }
}
