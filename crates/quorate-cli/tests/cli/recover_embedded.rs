//! `quorate backup` and `quorate recover` for controllers and brokers that run in a user's program.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use quorate::broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};
use quorate::controller::manager::{Manager, TopicSpec, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate::metadata::{PartitionId, Table};
use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate::protocol::messages::ApiKey;
use quorate::types::{DirectoryId, NodeId, Offset, Rng, Voter, VoterSet, WallTime};
use quorate::{
    BrokerSpec, ControllerSpec, FormatOptions, ManagerClient, RunningBroker, RunningController,
};
use quorate_node::quorum::KRAFT_VERSIONS;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::process::{TIMEOUT, free_port, run_quorate, wait_until};
use crate::process_cluster::{CLUSTER_ID, controller_properties};

const SCHEMAS: Table<String, String> = Table::new("schemas");

/// Creates the topic with the name in a request, and an entry for it.
struct Collections;

impl Manager for Collections {
    type Request = String;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, name: String) -> Result<(), ApiError> {
        if tx.get(SCHEMAS, &name)?.is_some() {
            return Ok(());
        }
        let topic = tx.create_topic(&TopicSpec::new(&name, 1, 1))?;
        tx.put_for_topic(SCHEMAS, topic, &name, &"schema".to_owned())
    }
}

struct LowestId;

impl ReplicaPlacer for LowestId {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        _: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        Ok(vec![brokers.iter().map(|broker| broker.id).min().into_iter().collect()])
    }
}

/// Remembers its replicas across restarts, and why others were removed.
#[derive(Clone, Default)]
struct Storage {
    replicas: Arc<Mutex<BTreeSet<PartitionId>>>,
    removals: Arc<Mutex<Vec<RemovalReason>>>,
}

impl ReplicaStorage for Storage {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(self.replicas.lock().iter().copied().collect())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
        }
        self.replicas.lock().insert(replica.partition);
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        _: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        self.replicas.lock().remove(&id);
        self.removals.lock().push(reason);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}

/// The addresses and directories of three controllers, and the storage of broker 1.
struct Program {
    runtime: Runtime,
    directory: TempDir,
    ports: [u16; 3],
    storage: Storage,
}

impl Program {
    fn new() -> Program {
        let runtime = Runtime::new().unwrap();
        let directory = TempDir::new().unwrap();
        Program {
            runtime,
            directory,
            ports: [(); 3].map(|()| free_port()),
            storage: Storage::default(),
        }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn addresses(&self) -> String {
        self.ports.map(|port| format!("localhost:{port}")).join(",")
    }

    fn wait_for<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(2 * TIMEOUT, future).await }).unwrap()
    }

    fn controller_spec(&self, id: i32) -> ControllerSpec {
        let directory = self.path().join(format!("data-{id}"));
        let mut spec = ControllerSpec::new(NodeId(id), directory, &self.addresses()).unwrap();
        spec.config.plugins = Plugins::default().with_manager(Collections).with_placer(LowestId);
        spec.config.broker_session_timeout = Duration::from_secs(3);
        spec
    }

    fn start_controllers(&self, ids: &[i32]) -> Vec<RunningController> {
        let start = |id: &i32| self.runtime.spawn(self.controller_spec(*id).start());
        let starts = Vec::from_iter(ids.iter().map(start));
        starts.into_iter().map(|start| self.wait_for(start).unwrap().unwrap()).collect()
    }

    fn worker_spec(&self, directory: &str) -> BrokerSpec {
        BrokerSpec::new(NodeId(1), self.path().join(directory), &self.addresses())
            .unwrap()
            .with_heartbeat_interval(Duration::from_millis(100))
            .with_storage(self.storage.clone())
    }

    fn start_worker(&self, directory: &str) -> RunningBroker {
        self.wait_for(self.worker_spec(directory).start()).unwrap()
    }

    /// Creates a collection, and waits for its replica.
    fn create(&self, name: &str) {
        let count = self.storage.replicas.lock().len();
        let client = ManagerClient::<Collections>::new(&self.addresses()).unwrap();
        self.wait_for(client.call(&name.to_owned())).unwrap();
        assert!(wait_until(|| self.storage.replicas.lock().len() > count));
    }

    #[track_caller]
    fn quorate(&self, arguments: &[&str]) -> String {
        let output = run_quorate(self.path(), arguments);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn backup(&self) {
        self.quorate(&[
            "backup",
            "-o",
            "backup",
            "--timeout",
            "30",
            "--bootstrap-controller",
            &self.addresses(),
        ]);
    }

    fn remove(&self, directories: &[&str]) {
        directories.iter().for_each(|name| fs::remove_dir_all(self.path().join(name)).unwrap());
    }

    /// Recovers a controller, and returns the output.
    fn recover(&self, id: usize, sources: &[&str]) -> String {
        let servers = format!("controller.quorum.bootstrap.servers={}\n", self.addresses());
        fs::write(
            self.path().join("config"),
            controller_properties(id, self.ports[id - 1]) + &servers,
        )
        .unwrap();
        self.quorate(&[&["recover", "--config", "config", "--execute", "--from"], sources].concat())
    }
}

fn has_schema(node: &RunningController, name: &str) -> bool {
    node.metadata().is_some_and(|it| SCHEMAS.get(&it.image, name).unwrap().is_some())
}

#[test]
fn a_managers_cluster_is_recovered_from_a_backup_and_its_worker_keeps_newer_replicas() {
    let program = Program::new();
    let controllers = program.start_controllers(&[1, 2, 3]);
    let worker = program.start_worker("worker");
    program.create("older");
    program.backup();
    program.create("newer");
    let rehearsal = program.quorate(&["recover", "--rehearse", "--from", "backup"]);
    assert!(rehearsal.contains("1 topics, 1 partitions, 1 table entries"), "{rehearsal}");
    drop(controllers);
    program.remove(&["data-1", "data-2", "data-3"]);

    let output = program.recover(2, &["backup"]);
    assert!(output.contains("ControllerSpec::new") && !output.contains("also brokers"), "{output}");
    let controllers = program.start_controllers(&[1, 2, 3]);

    // The worker should have been stopped, so it sees the topic vanish.
    assert!(wait_until(|| !program.storage.removals.lock().is_empty()));
    assert_eq!(*program.storage.removals.lock(), [RemovalReason::Unknown]);
    drop(worker);

    let _worker = program.start_worker("worker");
    program.create("last");
    assert!(wait_until(|| controllers
        .iter()
        .all(|it| has_schema(it, "older") && has_schema(it, "last"))));
    let status = ["quorum", "status", "--json", "--bootstrap-controller", &program.addresses()];
    assert!(wait_until(|| {
        let status = serde_json::from_slice(&run_quorate(program.path(), &status).stdout);
        status.is_ok_and(|it: serde_json::Value| it["voters"].as_array().unwrap().len() == 3)
    }));
    program.backup();
}

#[test]
fn a_recovery_switches_the_repair_off_although_the_program_configures_it() {
    let program = Program::new();
    let start = || {
        let mut spec = program.controller_spec(1);
        spec.config.replace_after = Some(Duration::from_secs(90));
        program.runtime.spawn(spec.start())
    };
    let delay = |node: &RunningController| {
        Some(node.metadata()?.image.configs().cluster_config(REPLACE_AFTER_CONFIG)?.to_owned())
    };

    let starting = start();
    let others = program.start_controllers(&[2, 3]);
    let first = program.wait_for(starting).unwrap().unwrap();
    let set = format!("{REPLACE_AFTER_CONFIG}=90000");
    program.quorate(&[
        "configs",
        "--cluster",
        "--set",
        &set,
        "--bootstrap-controller",
        &program.addresses(),
    ]);
    program.backup();
    drop((first, others));
    program.remove(&["data-1", "data-2", "data-3"]);

    let output = program.recover(1, &["backup"]);
    let command =
        format!("quorate configs --cluster --set {set} --bootstrap-controller localhost:");
    assert!(output.contains(&command), "{output}");
    let controller = program.wait_for(start()).unwrap().unwrap();
    let _worker = program.start_worker("worker");
    program.create("later");
    assert_eq!(delay(&controller).unwrap(), "0");
}

#[test]
fn a_running_worker_with_a_newer_log_is_refused_until_it_is_a_source() {
    let program = Program::new();
    let mut controllers = program.start_controllers(&[1, 2, 3]);
    let worker = program.start_worker("worker");
    program.create("older");
    assert!(wait_until(|| has_schema(&controllers[2], "older")));
    drop(controllers.pop());
    program.create("newer");
    drop(controllers);
    program.remove(&["data-1", "data-2"]);

    let end = worker.metadata().end;
    program.recover(1, &["data-3"]);
    let controllers = program.start_controllers(&[1]);
    assert!(wait_until(|| {
        let metrics = program.wait_for(controllers[0].metrics().read()).unwrap();
        let fetches = metrics.node.requests.iter().filter(|it| it.api == ApiKey::Fetch);
        fetches.map(|it| it.count).sum::<u64>() > 6
    }));
    assert!(worker.metadata().end < end + 1_000, "the worker has loaded the recovered log");
    drop(controllers);

    fs::rename(program.path().join("data-1"), program.path().join("first")).unwrap();
    program.recover(1, &["first", "worker"]);
    let controllers = program.start_controllers(&[1]);
    program.create("last");
    assert!(has_schema(&controllers[0], "newer"));
    assert_eq!(*program.storage.removals.lock(), []);
}

#[test]
fn a_combined_node_is_a_source_and_keeps_its_replicas_as_a_broker() {
    let program = Program::new();
    let controller = program.controller_spec(1).with_cluster_id(CLUSTER_ID);
    let own = controller.listeners[0].endpoint.clone();
    let directory = DirectoryId(Rng::new(1).uuid());
    let voter =
        Voter { directory: Some(directory), endpoints: vec![own], kraft_versions: KRAFT_VERSIONS };
    let mut options =
        FormatOptions::new(controller.metadata_log_dir.clone(), CLUSTER_ID, NodeId(1));
    options.initial_voters = Some(VoterSet::default().with_voter(NodeId(1), voter));
    options.directory = directory;
    options.format(WallTime(0)).unwrap();
    let combined =
        program.wait_for(program.worker_spec("data-1").with_controller(controller).start());
    program.create("older");
    program.backup();
    program.wait_for(combined.unwrap().shutdown()).unwrap();

    let output = program.recover(2, &["data-1"]);
    assert!(output.contains("old voters are also brokers"), "{output}");
    program.remove(&["data-1/__cluster_metadata-0"]);
    let controllers = program.start_controllers(&[2]);
    let _broker = program.start_worker("data-1");
    program.create("last");
    assert!(has_schema(&controllers[0], "older"));
    assert_eq!(*program.storage.removals.lock(), []);
}
