//! This version opens the directory and the backup of every earlier one, which are in
//! `tests/formats`.
//!
//! Those files never change. `RELEASING.md` says how to add the files of a release.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::controller::manager::{Manager, TopicSpec, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::directory::{OsVfs, StoredMetadata};
use quorate::metadata::shards::{EjectionCause, ShardPhase};
use quorate::metadata::{Features, MetadataImage, PartitionId, Table};
use quorate::shards::{
    CloseReason, Grant, RunningWorker, ShardError, ShardInfo, ShardOwner, WorkerSpec,
};
use quorate::storage::{LogFiles, LogSource};
use quorate::types::NodeId;
use quorate::{ControllerSpec, ManagerClient, RunningController};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::crate_directory;
use crate::process::{run_quorate, wait_until};

const HEALTHY: NodeId = NodeId(7);
const BROKEN: NodeId = NodeId(8);
const SHARD_COUNT: i32 = 8;

const SCHEMAS: Table<String, String> = Table::new("schemas");
const COUNTS: Table<String, usize> = Table::new("counts");

/// Creates a single-owner topic, with one entry that belongs to the topic and one that does not.
struct Catalog;

impl Manager for Catalog {
    type Request = (String, i32);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (name, shards): (String, i32)) -> Result<(), ApiError> {
        if tx.get(SCHEMAS, &name)?.is_some() {
            return Ok(());
        }
        let topic = tx.create_topic(&TopicSpec::single_owner(&name, shards))?;
        tx.put_for_topic(SCHEMAS, topic, &name, &format!("schema of {name}"))?;
        tx.put(COUNTS, &"topics".to_owned(), &tx.image().topics().len())
    }
}

struct Owner {
    is_broken: bool,
}

impl ShardOwner for Owner {
    type Shard = ();

    async fn open(&self, shard: &ShardInfo, _: Grant) -> Result<(), ShardError> {
        match (self.is_broken, shard.topic()) {
            (true, _) => Err("the disk is full".into()),
            (false, "damaged") => Err("the file is damaged".into()),
            (false, _) => Ok(()),
        }
    }

    async fn close(&self, (): (), _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }
}

struct CatalogController {
    controller: RunningController,
    runtime: Runtime,
}

impl CatalogController {
    fn start(directory: &Path) -> CatalogController {
        let plugins = Plugins::default().with_manager(Catalog).with_program_levels(1..=2);
        let mut spec = ControllerSpec::standalone(directory, "127.0.0.1:0").unwrap();
        spec.config.plugins = plugins;
        spec.config.broker_session_timeout = Duration::from_secs(3);
        spec.snapshots.max_interval = Duration::from_secs(2);

        let runtime = Runtime::new().unwrap();
        CatalogController { controller: runtime.block_on(spec.start()).unwrap(), runtime }
    }

    fn start_worker(&self, id: NodeId) -> RunningWorker<Owner> {
        let spec = WorkerSpec::new(&self.controller.address().to_string())
            .unwrap()
            .with_id(id)
            .with_address(format!("worker-{id}:7000"))
            .with_label("zone", "a")
            .with_weight(200)
            .with_program_levels(1..=2);
        self.runtime.block_on(spec.start(Owner { is_broken: id == BROKEN })).unwrap()
    }

    fn create(&self, name: &str, shards: i32) {
        let client = ManagerClient::<Catalog>::new(&self.controller.address().to_string()).unwrap();
        self.runtime.block_on(client.call(&(name.to_owned(), shards))).unwrap();
    }

    #[track_caller]
    fn wait_for(&self, condition: impl Fn(&MetadataImage) -> bool) {
        assert!(wait_until(|| self.controller.metadata().is_some_and(|it| condition(&it.image))));
    }
}

fn has_all_users_open_on(image: &MetadataImage, owner: NodeId) -> bool {
    (0..SHARD_COUNT)
        .all(|index| image.shard_phase("users", index) == Some(ShardPhase::Open { owner }))
}

fn damaged_shard(image: &MetadataImage) -> PartitionId {
    PartitionId::new(image.topics().by_name("damaged").unwrap().id(), 0)
}

fn formats() -> PathBuf {
    crate_directory().join("tests/formats")
}

fn released_versions() -> Vec<PathBuf> {
    let versions = Vec::from_iter(fs::read_dir(formats()).unwrap().map(|it| it.unwrap().path()));
    assert!(!versions.is_empty());
    versions
}

fn copy_directory(from: &Path, to: &Path, is_copied: &impl Fn(&str) -> bool) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let source = entry.path();
        let target = to.join(entry.file_name());
        if source.is_dir() {
            copy_directory(&source, &target, is_copied);
        } else if is_copied(&entry.file_name().to_string_lossy()) {
            fs::copy(source, target).unwrap();
        }
    }
}

/// Checks everything that `write_the_files_of_this_version` has stored.
fn assert_complete(metadata: &StoredMetadata) {
    let image = &metadata.image;
    assert!(metadata.problems.is_empty(), "{:?}", metadata.problems);
    assert_eq!(image.program_level(), 2);

    assert_eq!(SCHEMAS.get(image, "users").unwrap().unwrap(), "schema of users");
    assert_eq!(COUNTS.get(image, "topics").unwrap(), Some(2));
    assert!(image.topics().iter().all(|topic| topic.is_single_owner()));
    assert!(has_all_users_open_on(image, HEALTHY));

    let worker = image.worker(HEALTHY).unwrap();
    assert_eq!(
        (&*worker.address, worker.session_timeout),
        ("worker-7:7000", Duration::from_secs(3))
    );
    let settings = image.broker_settings(HEALTHY);
    assert_eq!((&*settings.labels["zone"], settings.weight), ("a", 200));
    assert!(image.node_features().all(|node| node.range(Features::PROGRAM).max == 2));

    let failure = image.shard_failure(damaged_shard(image)).unwrap();
    assert!(
        failure.failure_count > 0 && failure.reason.starts_with("open has failed: the"),
        "{failure:?}"
    );
    assert_eq!(image.worker_ejection(BROKEN).unwrap().cause, EjectionCause::FailedShards);
}

#[test]
fn the_snapshots_logs_and_backups_of_all_versions_are_read_completely() {
    for version in released_versions() {
        let from_snapshot = StoredMetadata::read(&OsVfs, &version.join("directory")).unwrap();
        assert!(from_snapshot.snapshot_id.is_some());
        assert_complete(&from_snapshot);

        let log = TempDir::new().unwrap();
        copy_directory(&version.join("directory"), log.path(), &|it| !it.ends_with(".checkpoint"));
        assert_complete(&StoredMetadata::read(&OsVfs, log.path()).unwrap());

        let backup = LogSource::open(&OsVfs, &version.join("backup")).unwrap();
        assert_complete(&StoredMetadata::read(backup.vfs(), backup.dir()).unwrap());
    }
}

#[test]
fn the_backups_of_all_versions_can_be_recovered() {
    for version in released_versions() {
        let arguments = ["recover", "--rehearse", "--trust-clock", "--from", "backup"];
        let output = run_quorate(&version, &arguments);
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("2 topics, 9 partitions, 3 table entries"), "{output:?}");
    }
}

#[test]
fn a_controller_continues_the_directories_of_all_versions() {
    for version in released_versions() {
        let directory = TempDir::new().unwrap();
        copy_directory(&version.join("directory"), directory.path(), &|_| true);

        let cluster = CatalogController::start(directory.path());
        cluster.create("orders", 1);
        let worker = cluster.start_worker(NodeId(9));
        cluster.wait_for(|image| has_all_users_open_on(image, worker.id()));
        assert_eq!(COUNTS.get(&worker.metadata().image, "topics").unwrap(), Some(3));
    }
}

#[test]
#[ignore = "it adds files to the repository"]
fn write_the_files_of_this_version() {
    let version = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
    let target = formats().join(version);
    assert!(
        !target.exists(),
        "{} exists, and the files of a version never change",
        target.display()
    );

    // The broken worker fails shards that the healthy one then serves, so it is ejected.
    let directory = TempDir::new().unwrap();
    let cluster = CatalogController::start(directory.path());
    let _workers = [HEALTHY, BROKEN].map(|id| cluster.start_worker(id));
    cluster.create("users", SHARD_COUNT);
    cluster.wait_for(|image| image.worker_ejection(BROKEN).is_some());
    cluster.wait_for(|image| has_all_users_open_on(image, HEALTHY));
    cluster.create("damaged", 1);
    cluster.wait_for(|image| image.shard_failure(damaged_shard(image)).is_some());

    // The log and the last snapshot then both have everything.
    let end = cluster.controller.metadata().unwrap().end;
    let last_snapshot =
        || LogFiles::list(&OsVfs, directory.path()).unwrap().snapshots().last().copied();
    assert!(wait_until(|| last_snapshot().is_some_and(|id| id.offset >= end)));

    fs::create_dir_all(&target).unwrap();
    cluster.runtime.block_on(cluster.controller.backup(target.join("backup"))).unwrap();
    cluster.runtime.block_on(cluster.controller.shutdown()).unwrap();
    copy_directory(directory.path(), &target.join("directory"), &|name| name != ".lock");
}
