//! `quorate backup` and `quorate recover`. The interop suite `recovery` runs them with brokers.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate::protocol::batch::{encode_control_batch, encode_data_batch};
use quorate::protocol::records::{
    BeginTransactionRecord, FeatureLevelRecord, PartitionRecord, TopicRecord, VersionedRecord,
};
use quorate::storage::vfs::OsVfs;
use quorate::storage::{LogConfig, MetaProperties, MetadataLog};
use quorate::types::{ControlRecord, DirectoryId, Epoch, NodeId, Offset, Uuid, WallTime};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Process, free_port, run_quorate};
use crate::process_cluster::{CLUSTER_ID, ProcessCluster, controller_properties};

const SEGMENT: &str = "__cluster_metadata-0/00000000000000000000.log";

/// A directory with the configuration `c1.properties`, whose log directory `data-1` does not exist.
struct RecoveryDirectory {
    directory: TempDir,
    port: u16,
}

impl RecoveryDirectory {
    fn new() -> RecoveryDirectory {
        let site = RecoveryDirectory { directory: TempDir::new().unwrap(), port: free_port() };
        site.configure("");
        site
    }

    fn configure(&self, more: &str) {
        let servers = format!("controller.quorum.bootstrap.servers=localhost:{}\n", self.port);
        let text = controller_properties(1, self.port) + &servers + more;
        fs::write(self.path("c1.properties"), text).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes the directory of broker 4. Each epoch has its number, the time of its election, and
    /// its topics.
    fn write_log(&self, name: &str, cluster_id: &str, epochs: &[(i32, i64, u32)], partitions: i32) {
        let dir = self.path(name);
        fs::create_dir(&dir).unwrap();
        let properties = MetaProperties {
            cluster_id: Some(cluster_id.to_owned()),
            node: Some(NodeId(4)),
            directory: Some(DirectoryId(Uuid::from_bytes([4; 16]))),
        };
        properties.write(&OsVfs, &dir, WallTime(0)).unwrap();

        let (mut log, _) = MetadataLog::open(Arc::new(OsVfs), &dir, LogConfig::default()).unwrap();
        let mut end = Offset::ZERO;
        for (epoch, time, topics) in epochs.iter().copied() {
            let epoch = Epoch(epoch);
            let time = WallTime(time);
            let leader = NodeId(1);
            let voters = vec![NodeId(1)];
            let change = ControlRecord::LeaderChange { leader, granting: voters.clone(), voters };
            log.append(&[encode_control_batch(end, epoch, time, &[change]).unwrap()]).unwrap();
            end += 1;

            for _ in 0..topics {
                let values = topic_records(&format!("topic-{end}"), end, partitions);
                log.append(&[encode_data_batch(end, epoch, time, &values).unwrap()]).unwrap();
                end += values.len() as i64;
            }
        }
        log.close().unwrap();
    }

    /// Appends a batch to a log, with the records for its offset.
    fn append(&self, name: &str, values: impl FnOnce(Offset) -> Vec<Bytes>) {
        let (mut log, state) =
            MetadataLog::open(Arc::new(OsVfs), &self.path(name), LogConfig::default()).unwrap();
        let batch =
            encode_data_batch(state.end, state.last_epoch(), WallTime(50), &values(state.end));
        log.append(&[batch.unwrap()]).unwrap();
        log.close().unwrap();
    }

    /// Returns whether the command succeeded, and all its output.
    fn recover(&self, arguments: &[&str]) -> (bool, String) {
        recover(self.directory.path(), arguments)
    }

    /// The command fails with this text, and changes no file.
    #[track_caller]
    fn assert_refused(&self, sources: &[&str], text: &str) -> String {
        let before = read_files(self.directory.path());
        let (is_done, output) = self.recover(&[&["--execute", "--from"], sources].concat());
        assert!(!is_done && output.contains(text), "{output}");
        assert!(before == read_files(self.directory.path()), "files have changed: {output}");
        output
    }
}

fn recover(directory: &Path, arguments: &[&str]) -> (bool, String) {
    let command = ["recover", "--config", "c1.properties"];
    let output = run_quorate(directory, &[&command, arguments].concat());
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// A topic at this offset. The first one comes with the `metadata.version`.
fn topic_records(topic: &str, offset: Offset, partitions: i32) -> Vec<Bytes> {
    let topic_id = Uuid::from_bytes((1_000 + offset.0 as u128).to_be_bytes());
    let name = "metadata.version".to_owned();
    let feature = FeatureLevelRecord { name, feature_level: 29, ..Default::default() };
    let topic = TopicRecord { name: topic.to_owned(), topic_id, ..Default::default() };
    let partition = |partition_id| PartitionRecord {
        partition_id,
        topic_id,
        replicas: vec![4, 5, 6],
        isr: vec![4, 5, 6],
        leader: 4,
        ..Default::default()
    };

    let feature = (offset == Offset(1)).then(|| feature.into());
    let records = feature.into_iter().chain([topic.into()]);
    records
        .chain((0..partitions).map(|index| partition(index).into()))
        .map(|data| VersionedRecord { version: 0, data }.encode_frame().unwrap())
        .collect()
}

/// All files and directories below a directory.
fn read_files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(read_files(&path));
        }
        files.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    files
}

fn show(directory: &Path, path: &str) -> Value {
    let output = run_quorate(directory, &["snapshot", "show", path, "--json"]);
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn the_newest_source_is_taken_up_to_its_last_whole_batch() {
    let site = RecoveryDirectory::new();
    site.configure("log.dirs=data-1,other\nmetadata.log.dir=data-1\n");
    site.write_log("uncommitted", CLUSTER_ID, &[(1, 10, 9)], 2);
    site.write_log("newest", CLUSTER_ID, &[(1, 10, 2), (2, 20, 3)], 2);
    let segment = site.path("newest").join(SEGMENT);
    let bytes = fs::read(&segment).unwrap();
    fs::write(&segment, &bytes[..bytes.len() - 5]).unwrap();
    let before = read_files(site.directory.path());

    let sources = ["--from", "uncommitted", "--from", "newest/__cluster_metadata-0"];
    let (is_done, plan) = site.recover(&sources);
    assert!(is_done, "{plan}");
    for text in ["Taking newest", "no whole batch", "May be missing", "never be started again"] {
        assert!(plan.contains(text), "{text}: {plan}");
    }
    assert!(before == read_files(site.directory.path()), "the plan has changed files");

    let (is_done, output) = site.recover(&[&sources[..], &["--execute"]].concat());
    assert!(is_done, "{output}");
    let after = read_files(site.directory.path());
    assert!(before.iter().all(|(path, bytes)| after[path] == *bytes), "a source has changed");
    let recovered = show(site.directory.path(), "data-1");
    assert_eq!(recovered["topics"].as_array().unwrap().len(), 4);
    assert_eq!(recovered["voters"], serde_json::json!([1]));
    site.assert_refused(&["newest"], "holds data");

    let controller = Process::start(site.directory.path(), "c1.properties", &[]);
    assert!(controller.wait_for_log("active controller in epoch"), "{}", controller.log());
    let (is_done, output) = site.recover(&["--from", "newest", "--execute"]);
    assert!(!is_done && output.contains("is locked"), "{output}");
}

#[test]
fn a_source_that_ends_within_a_transaction_keeps_everything_before_it() {
    let site = RecoveryDirectory::new();
    site.write_log("open", CLUSTER_ID, &[(1, 10, 2)], 2);
    let begin = VersionedRecord { version: 0, data: BeginTransactionRecord::default().into() };
    site.append("open", |_| vec![begin.encode_frame().unwrap()]);

    let (is_done, output) = site.recover(&["--from", "open", "--execute"]);
    assert!(is_done, "{output}");
    assert_eq!(show(site.directory.path(), "data-1")["topics"].as_array().unwrap().len(), 2);
}

#[test]
fn a_second_recovery_that_costs_a_topic_needs_consent() {
    let site = RecoveryDirectory::new();
    site.write_log("behind", CLUSTER_ID, &[(1, 10, 1)], 1);
    site.write_log("missed", CLUSTER_ID, &[(1, 10, 1)], 1);
    let (is_done, output) = site.recover(&["--from", "behind", "--execute"]);
    assert!(is_done, "{output}");
    fs::rename(site.path("data-1"), site.path("first")).unwrap();
    for name in ["missed", "first"] {
        site.append(name, |end| topic_records("twice", end, 1));
    }

    let output = site.assert_refused(&["missed", "first"], "--accept-conflicts");
    assert!(output.contains("both logs have created these topics: twice"), "{output}");
    let arguments = ["--from", "missed", "first", "--accept-conflicts", "--execute"];
    let (is_done, output) = site.recover(&arguments);
    assert!(is_done && output.contains("Taking missed") && !output.contains("WARNING"), "{output}");
}

#[test]
fn sources_that_do_not_fit_are_refused() {
    let site = RecoveryDirectory::new();
    site.write_log("good", CLUSTER_ID, &[(1, 10, 3), (2, 20, 3)], 2);
    site.write_log("foreign", "another", &[(1, 10, 3)], 2);
    site.write_log("formatted-again", CLUSTER_ID, &[(1, 11, 3)], 2);
    site.write_log("old-copy-elected", CLUSTER_ID, &[(1, 10, 1), (3, 30, 9)], 2);
    site.write_log("damaged", CLUSTER_ID, &[(1, 10, 9)], 2);
    let segment = site.path("damaged").join(SEGMENT);
    let mut bytes = fs::read(&segment).unwrap();
    bytes[300] ^= 1;
    fs::write(&segment, bytes).unwrap();
    fs::create_dir(site.path("empty")).unwrap();
    site.write_log("only-elected", CLUSTER_ID, &[(1, 10, 0)], 0);
    site.write_log("future", CLUSTER_ID, &[(1, 1 << 50, 1)], 1);

    site.assert_refused(&["good", "foreign"], "but foreign to cluster another");
    site.assert_refused(&["good", "formatted-again"], "have diverged logs");
    site.assert_refused(&["good", "old-copy-elected"], "have diverged logs");
    site.assert_refused(&["only-elected"], "has no metadata.version");
    site.assert_refused(&["future"], "ahead of the clock");
    site.assert_refused(&["good", "empty"], "contains no metadata log");
    site.assert_refused(&["good", "missing"], "No such file");
    site.assert_refused(&["good", "c1.properties"], "is not a valid backup");
    let output = site.assert_refused(&["good", "damaged"], "is corrupt at position");
    assert!(!output.contains("replace the controller"), "{output}");

    site.configure("log.dirs=data-1,good\nmetadata.log.dir=data-1\n");
    site.assert_refused(&["good"], "good holds data");
    site.configure(&format!("controller.quorum.voters=1@localhost:{}\n", site.port));
    site.assert_refused(&["good"], "a recovered quorum is dynamic");
}

#[test]
fn an_old_address_that_accepts_connections_is_an_obstacle_until_the_operator_knows_better() {
    let site = RecoveryDirectory::new();
    site.write_log("good", CLUSTER_ID, &[(1, 10, 1)], 1);
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = frozen.local_addr().unwrap().to_string();
    site.configure(&format!("controller.quorum.bootstrap.servers={address}\n"));

    site.assert_refused(&["good", "--timeout", "3"], "a controller may still run there");
    let arguments = ["--from", "good", "--timeout", "1", "--assume-stopped", &address, "--execute"];
    let (is_done, output) = site.recover(&arguments);
    assert!(is_done, "{output}");
}

#[test]
fn a_quorum_is_recovered_from_its_backup_once_all_controllers_are_stopped() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    let committed = cluster.status()["highWatermark"].as_i64().unwrap();
    let backup = |cluster: &ProcessCluster, name| cluster.run(&["backup", "--output", name]);
    let (code, _, errors) = backup(&cluster, "first");
    assert_eq!(code, Some(0), "{errors}");
    let first = show(cluster.path(), "first");
    assert!(first["end"].as_i64().unwrap() >= committed, "{first}");
    let mode = fs::metadata(cluster.path().join("first")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    let (code, _, errors) = backup(&cluster, "c2.properties");
    assert!(code == Some(1) && errors.contains("only a backup is replaced"), "{errors}");

    cluster.process_mut(1).kill();
    cluster.process_mut(3).kill();
    fs::remove_dir_all(cluster.path().join("data-1")).unwrap();
    let survivor = format!("localhost:{}", cluster.ports[1]);
    assert!(cluster.process(2).wait_for_log("starts as controller"));
    let arguments = ["--from", "first", "--execute", "--timeout", "30"];
    let (is_done, output) =
        recover(cluster.path(), &[&arguments[..], &["--assume-stopped", &survivor]].concat());
    assert!(!is_done && output.contains(&format!("still runs at {survivor}")), "{output}");
    assert!(!cluster.path().join("data-1").exists());

    cluster.process_mut(2).kill();
    let (is_done, output) = recover(cluster.path(), &arguments);
    assert!(is_done && output.contains("Stop ALL brokers"), "{output}");
    cluster.start(1);

    // This backup begins with a snapshot, and replaces the first one.
    let (code, _, errors) = backup(&cluster, "first");
    assert_eq!(code, Some(0), "{errors}");
    let second = show(cluster.path(), "first");
    assert!(second["snapshot"]["end"].as_i64() > first["end"].as_i64(), "{second}");
    assert_eq!(second["voters"], serde_json::json!([1]));
}

#[test]
#[ignore = "a measurement, for a release build"]
#[allow(clippy::disallowed_methods)] // It reads the clock.
fn a_million_partitions_are_recovered_within_30_seconds() {
    let site = RecoveryDirectory::new();
    let sources = ["a", "b", "c", "d"];
    for name in sources {
        site.write_log(name, CLUSTER_ID, &[(1, 10, 10_000)], 100);
    }

    let started = std::time::Instant::now();
    let (is_done, output) = site.recover(&[&["--execute", "--from"], &sources[..]].concat());
    let elapsed = started.elapsed();
    println!("{output}\nrecovered from {} sources in {elapsed:.1?}", sources.len());
    assert!(is_done && output.contains("1000000") && output.contains("MiB written"));
    assert!(elapsed.as_secs() < 30);
}
