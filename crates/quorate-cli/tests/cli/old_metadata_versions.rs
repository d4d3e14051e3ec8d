//! Many clusters never raise their `metadata.version`, and their files are from before Kafka 3.7.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::BrokerSpec;
use quorate::types::NodeId;
use quorate_test_support::DatalessBroker;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::data_dir::DataDir;
use crate::process::{CommandLine, Process, free_port, run_quorate, wait_until};
use crate::process_cluster::{CLUSTER_ID, ProcessCluster, controller_properties};

/// The oldest version, and the last one without directory ids.
const OLD_VERSIONS: [&str; 2] = ["3.3-IV3", "3.7-IV1"];

/// One controller of a static quorum.
struct OldCluster {
    _controller: Process,
    directory: TempDir,
    port: u16,
    runtime: Runtime,
}

impl CommandLine for OldCluster {
    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn controller_address(&self) -> String {
        format!("localhost:{}", self.port)
    }
}

impl OldCluster {
    fn start(version: &str) -> OldCluster {
        let (directory, port) = (TempDir::new().unwrap(), free_port());
        let more = format!(
            "controller.quorum.voters=1@localhost:{port}\nsuper.users=User:ANONYMOUS\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n"
        );
        fs::write(directory.path().join("c.properties"), controller_properties(1, port) + &more)
            .unwrap();
        let format =
            ["format", "-c", "c.properties", "-t", CLUSTER_ID, "--release-version", version];
        assert!(run_quorate(directory.path(), &format).status.success());

        let controller = Process::start(directory.path(), "c.properties", &[]);
        assert!(controller.wait_for_log("active controller"), "{}", controller.log());
        OldCluster { _controller: controller, directory, port, runtime: Runtime::new().unwrap() }
    }

    fn log_dirs(&self, id: i32, count: usize) -> Vec<PathBuf> {
        (0..count).map(|index| self.directory().join(format!("broker-{id}-{index}"))).collect()
    }

    fn start_broker(&self, id: i32, directory_count: usize) -> Result<DatalessBroker, String> {
        let log_dirs = self.log_dirs(id, directory_count);
        let address = self.controller_address();
        let mut spec = BrokerSpec::new(NodeId(id), log_dirs[0].clone(), &address).unwrap();
        spec.log_dirs = log_dirs;
        spec.snapshots.max_bytes_between_snapshots = 1;
        self.runtime.block_on(DatalessBroker::start(spec)).map_err(|error| error.to_string())
    }
}

#[test]
fn the_commands_work_at_old_versions() {
    for version in OLD_VERSIONS {
        let cluster = OldCluster::start(version);
        let _broker = cluster.start_broker(4, 1).unwrap();

        for command in [
            "brokers demote 4",
            "brokers drain 4",
            "brokers restore 4",
            "topics create t -p 1 -r 1",
            "topics list",
            "topics describe t",
            "topics elect",
            "configs --topic t --set retention.ms=5",
            "configs --cluster --set log.retention.ms=5",
            "acls add --principal User:a --operation Read --topic t",
            "acls list",
            "acls remove --principal User:a --operation Read --topic t",
            "brokers label 4 disk=ssd",
            "brokers pause",
            "brokers resume",
            "brokers list",
            "rebalance",
            "quorum replication",
            "table",
            "features list",
            "health",
            "backup --output backup",
            "topics delete t",
        ] {
            let (code, text) = cluster.run(command);
            assert_eq!(code, 0, "{command} at {version}: {text}");
        }
        assert_eq!(cluster.run_locally("recover --rehearse --from backup").0, 0);

        let (_, status) = cluster.run("quorum status");
        assert!(status.contains(CLUSTER_ID), "{status}");
    }
}

#[test]
fn a_partition_comes_back_empty_at_old_versions() {
    for version in OLD_VERSIONS {
        let cluster = OldCluster::start(version);
        let lost = cluster.start_broker(4, 1).unwrap();
        assert_eq!(cluster.run("topics create t -p 1 -r 1").0, 0);
        cluster.runtime.block_on(lost.shutdown()).unwrap();
        assert_eq!(cluster.run("brokers unregister 4").0, 0);
        let _successor = cluster.start_broker(5, 1).unwrap();

        let (code, text) = cluster.run("topics elect --execute");
        assert!(code == 1 && text.contains("--empty-on"), "{version}: {text}");

        let (code, text) = cluster.run("topics elect t --partition 0 --empty-on 5 --execute");
        assert_eq!(code, 0, "{version}: {text}");
        let (_, text) = cluster.run("topics elect");
        assert!(text.contains("No selected partition is offline"), "{version}: {text}");
    }
}

#[test]
fn a_broker_with_two_directories_is_refused_with_the_version_that_it_needs() {
    for version in OLD_VERSIONS {
        let error = OldCluster::start(version).start_broker(4, 2).err().unwrap();
        assert!(error.contains("several log.dirs need metadata.version 3.7-IV2"), "{error}");
    }
}

#[test]
fn a_broker_with_two_directories_starts_from_a_snapshot_that_is_older_than_the_upgrade() {
    let cluster = OldCluster::start("3.7-IV1");
    let broker = cluster.start_broker(4, 1).unwrap();
    let data = DataDir { dir: cluster.log_dirs(4, 1).remove(0) };
    assert!(wait_until(|| !data.snapshots().is_empty()));
    cluster.runtime.block_on(broker.shutdown()).unwrap();

    // Level 17 is 3.7-IV2.
    let (code, text) = cluster.run("features finalize --feature metadata.version 17");
    assert_eq!(code, 0, "{text}");

    let added = cluster.log_dirs(4, 2).remove(1);
    fs::create_dir(&added).unwrap();
    let properties = format!("version=1\ncluster.id={CLUSTER_ID}\nnode.id=4\n");
    fs::write(added.join("meta.properties"), properties).unwrap();
    cluster.start_broker(4, 2).unwrap();
}

#[test]
fn a_command_that_knows_only_a_standby_says_to_list_all_controllers() {
    let mut cluster = ProcessCluster::new(true);
    for id in 1..=3 {
        fs::remove_dir_all(cluster.path().join(format!("data-{id}"))).unwrap();
        let format = format!("format -c c{id}.properties -t {CLUSTER_ID} --release-version 3.6");
        assert!(run_quorate(cluster.path(), &Vec::from_iter(format.split(' '))).status.success());
        cluster.start(id);
    }

    // On a busy machine, the standby can miss the short timeout, or become the leader.
    for command in ["topics elect", "brokers unregister 9"] {
        let mut errors = String::new();
        let has_advice = wait_until(|| {
            let leader = cluster.status()["leaderId"].as_u64().unwrap() as usize;
            let standby = format!("localhost:{}", cluster.ports[leader % 3]);
            let command = format!("{command} --timeout 1 --bootstrap-controller {standby}");
            let output = run_quorate(cluster.path(), &Vec::from_iter(command.split(' ')));
            errors = String::from_utf8(output.stderr).unwrap();
            errors.contains("list all controllers in --bootstrap-controller")
        });
        assert!(has_advice, "{errors}");
    }
    assert_eq!(cluster.run(&["topics", "elect"]).0, Some(0));
}

#[test]
fn a_copied_directory_id_is_replaced_as_the_errors_advise() {
    let cluster = OldCluster::start("3.7-IV2");
    let broker = cluster.start_broker(4, 2).unwrap();
    cluster.runtime.block_on(broker.shutdown()).unwrap();

    let [first, second] = [0, 1].map(|at| DataDir { dir: cluster.log_dirs(4, 2).remove(at) });
    let path = second.file("meta.properties");
    let original = fs::read_to_string(&path).unwrap();
    let line = original.lines().find(|line| line.starts_with("directory.id=")).unwrap();
    fs::copy(first.file("meta.properties"), &path).unwrap();

    let error = cluster.start_broker(4, 2).err().unwrap();
    assert!(error.contains("remove the line directory.id"), "{error}");
    second.set_property("directory.id", "");

    let error = cluster.start_broker(4, 2).err().unwrap();
    assert!(error.contains(&format!("add the line {line} to")), "{error}");
    fs::write(&path, fs::read_to_string(&path).unwrap() + "\n" + line).unwrap();
    cluster.start_broker(4, 2).unwrap();
}

#[test]
fn a_broker_adds_a_missing_directory_id_unless_it_has_registered_one() {
    for (version, directory_count) in [("3.3-IV3", 1), ("3.7-IV1", 1), ("3.7-IV2", 2)] {
        let cluster = OldCluster::start(version);
        let broker = cluster.start_broker(4, directory_count).unwrap();
        cluster.runtime.block_on(broker.shutdown()).unwrap();

        let data = DataDir { dir: cluster.log_dirs(4, directory_count).pop().unwrap() };
        let properties = || fs::read_to_string(data.file("meta.properties")).unwrap();
        let original = properties();
        let line = original.lines().find(|line| line.starts_with("directory.id=")).unwrap();
        data.set_property("directory.id", "");

        match cluster.start_broker(4, directory_count) {
            Ok(_) => assert!(version != "3.7-IV2" && properties().contains("directory.id=")),
            Err(error) => {
                assert!(
                    version == "3.7-IV2" && error.contains(&format!("line {line} to")),
                    "{error}"
                )
            }
        }
    }
}
