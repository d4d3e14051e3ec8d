//! `quorate features`, and the program level in `health` and `recover`, with real workers and
//! routers.

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

use quorate::controller::Plugins;
use quorate::metadata::MetadataVersion;
use quorate::routing::{RouteError, Routes};
use quorate::shards::{RunningWorker, WorkerSpec};
use quorate::types::NodeId;
use quorate::{ControllerSpec, ObserverSpec, RunningController, StartError};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::process::{CommandLine, TIMEOUT, free_port, wait_until};
use crate::process_cluster::{ProcessCluster, controller_properties};

struct VersionedProgram {
    runtime: Runtime,
    directory: TempDir,
    port: u16,
}

impl CommandLine for VersionedProgram {
    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn controller_address(&self) -> String {
        self.address()
    }
}

impl VersionedProgram {
    fn new() -> VersionedProgram {
        let runtime = Runtime::new().unwrap();
        let directory = TempDir::new().unwrap();
        VersionedProgram { runtime, directory, port: free_port() }
    }

    fn address(&self) -> String {
        format!("localhost:{}", self.port)
    }

    fn wait_for<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(2 * TIMEOUT, future).await }).unwrap()
    }

    /// Returns when the controller has registered its levels, and the cluster has its first level.
    fn start_controller(&self, level_max: i16) -> RunningController {
        let directory = self.directory.path().join("data-1");
        let mut spec = ControllerSpec::standalone(directory, &self.address()).unwrap();
        let plugins = Plugins::default().with_program_levels(1..=level_max);
        spec.config.plugins = plugins;
        spec.config.shards_enable = true;
        let controller = self.wait_for(spec.start()).unwrap();

        assert!(wait_until(|| controller.metadata().is_some_and(|it| {
            let own = it.image.node_features().next();
            it.image.features().has_tables()
                && own.is_some_and(|own| own.range("quorate.program.version").max == level_max)
        })));
        controller
    }

    fn start_worker(
        &self,
        id: i32,
        levels: RangeInclusive<i16>,
    ) -> Result<RunningWorker<()>, StartError> {
        let spec = WorkerSpec::new(&self.address()).unwrap().with_id(NodeId(id));
        self.wait_for(spec.with_program_levels(levels).start(()))
    }

    fn program_feature(&self) -> Value {
        let (_, text) = self.run("features list --json");
        let features: Vec<Value> = serde_json::from_str(&text).expect(&text);
        features.into_iter().find(|it| it["name"] == "quorate.program.version").unwrap()
    }
}

#[track_caller]
fn assert_output((code, text): (i32, String), expects_success: bool, words: &str) {
    assert!((code == 0) == expects_success && text.contains(words), "{text}");
}

#[test]
fn a_level_is_finalized_after_the_last_old_worker_and_old_nodes_then_stop() {
    let cluster = VersionedProgram::new();
    cluster.wait_for(cluster.start_controller(1).shutdown()).unwrap();
    let _controller = cluster.start_controller(2);
    let old_worker = cluster.start_worker(7, 1..=1).unwrap();
    let new_worker = cluster.start_worker(8, 1..=2).unwrap();
    let old_routes = cluster.wait_for(Routes::follow(&cluster.address())).unwrap();

    let old_nodes = json!([{ "fenced": false, "id": 7, "role": "worker" }]);
    assert_eq!(cluster.program_feature()["supported"][0]["nodes"], old_nodes);
    assert_output(cluster.run("features list"), true, "controller 1, worker 8");
    assert_output(cluster.run("health"), true, "Mixed versions of the program run at level 1");
    assert_output(cluster.run("features finalize 2"), false, "worker 7 supports level 1");
    let early = cluster.start_worker(9, 2..=2).unwrap_err().to_string();
    assert!(early.contains("first deploy a version that supports level 1"), "{early}");

    cluster.wait_for(old_worker.leave()).unwrap();
    cluster.run("brokers unregister 7");
    assert_output(cluster.run("features finalize 2 --dry-run"), true, "can be finalized");
    assert_eq!(cluster.program_feature()["level"], 1);
    assert_output(cluster.run("features finalize 2"), true, "cannot be checked");
    assert_eq!(cluster.program_feature()["level"], 2);
    assert_output(cluster.run("features finalize 1"), false, "cannot be lowered");
    assert!(wait_until(|| new_worker.metadata().image.program_level() == 2));

    let is_stopped = || cluster.wait_for(old_routes.owner("t", 0)) == Err(RouteError::Stopped);
    assert!(wait_until(is_stopped));
    assert_eq!(old_routes.image().program_level(), 1);

    let router = cluster.wait_for(Routes::follow(&cluster.address())).unwrap_err().to_string();
    let worker = cluster.start_worker(7, 1..=1).unwrap_err().to_string();
    for error in [router, worker] {
        assert!(error.contains("start a version that supports level 2"), "{error}");
    }

    // The log of a new process begins at level 1.
    let spec = ObserverSpec::new(&cluster.address()).unwrap().with_program_levels(2..=3);
    assert_eq!(cluster.wait_for(Routes::start(spec)).unwrap().image().program_level(), 2);
    cluster.start_worker(9, 2..=2).unwrap();
}

#[test]
fn a_recovery_keeps_the_level_of_its_source_or_raises_it() {
    let cluster = VersionedProgram::new();
    let controller = cluster.start_controller(2);
    assert_output(cluster.run("backup -o backup"), true, "");
    cluster.wait_for(controller.shutdown()).unwrap();

    let path = cluster.directory.path();
    fs::remove_dir_all(path.join("data-1")).unwrap();
    let servers = format!("controller.quorum.bootstrap.servers={}\n", cluster.address());
    fs::write(path.join("config"), controller_properties(1, cluster.port) + &servers).unwrap();

    assert_output(cluster.run_locally("recover --rehearse --from backup"), true, "is at level 2");
    let recover = "recover --config config --execute --from backup --program-level";
    assert_output(cluster.run_locally(&format!("{recover} 1")), false, "cannot be lowered");
    assert_output(cluster.run_locally(&format!("{recover} 3")), true, "is at level 3");

    let controller = cluster.start_controller(4);
    assert_eq!(controller.metadata().unwrap().image.program_level(), 3);
}

#[test]
fn a_retired_controller_is_unregistered_once_the_metadata_version_allows_it() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    cluster.start_observer("");
    let run = |cluster: &ProcessCluster, command: &str| {
        let (code, printed, errors) = cluster.run(&Vec::from_iter(command.split(' ')));
        (code.unwrap(), printed + &errors)
    };
    let registered = |cluster: &ProcessCluster| {
        let (_, text) = run(cluster, "features list --json");
        let features: Value = serde_json::from_str(&text).unwrap_or_default();
        features[0]["supported"][0]["nodes"].as_array().map_or(0, Vec::len)
    };
    assert!(wait_until(|| registered(&cluster) == 4), "{}", cluster.logs());
    cluster.stop(4);

    assert_output(run(&cluster, "quorum unregister --id 3"), false, "is a voter");
    assert_output(run(&cluster, "quorum unregister --id 4"), false, "replace its registration");

    let level = MetadataVersion::V4_4_IV2.level();
    let finalize = format!("features finalize {level} --feature metadata.version");
    assert_output(run(&cluster, &finalize), true, "is finalized");
    assert_output(run(&cluster, "quorum unregister --id 4"), true, "controller 4 unregistered");
    assert_output(run(&cluster, "quorum unregister --id 4"), false, "not currently registered");
    assert_eq!(registered(&cluster), 3);
}
