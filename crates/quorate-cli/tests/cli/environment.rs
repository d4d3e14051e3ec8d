//! Controllers that start from environment variables and empty directories, and their notifications
//! to systemd.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quorate::storage::MetaProperties;
use quorate::storage::vfs::OsVfs;
use serde_json::Value;

use crate::process::{Process, TIMEOUT, free_port, wait_until};
use crate::process_cluster::{CLUSTER_ID, ProcessCluster, controller_properties};

const BOOTSTRAP: &str = "KAFKA_QUORATE_BOOTSTRAP_ENABLE";
const STAYS_OBSERVER: &str = "stays an observer; `quorate quorum add` makes it a voter";

/// The variables and directories of the controllers 1, 2 and 3.
pub struct Containers {
    pub ports: Vec<u16>,
    directory: PathBuf,
}

impl Containers {
    pub fn new(directory: &tempfile::TempDir) -> Containers {
        let ports = (0..3).map(|_| free_port()).collect();
        Containers { ports, directory: directory.path().to_owned() }
    }

    pub fn data(&self, id: usize) -> PathBuf {
        self.directory.join(format!("data-{id}"))
    }

    /// The binary with the variables of a controller's first start, and no others.
    pub fn command(&self, id: usize, arguments: &[&str]) -> Command {
        let voters: Vec<String> =
            (1..).zip(&self.ports).map(|(id, port)| format!("{id}@localhost:{port}")).collect();
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command
            .args(arguments)
            .env_clear()
            .env("CLUSTER_ID", CLUSTER_ID)
            .env(BOOTSTRAP, "true")
            .env("KAFKA_PROCESS_ROLES", "controller")
            .env("KAFKA_NODE_ID", id.to_string())
            .env("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER")
            .env("KAFKA_LISTENERS", format!("CONTROLLER://localhost:{}", self.ports[id - 1]))
            .env("KAFKA_CONTROLLER_QUORUM_VOTERS", voters.join(","))
            .env("KAFKA_LOG_DIRS", self.data(id));
        command
    }

    fn spawn(&self, id: usize, command: &mut Command) -> Process {
        Process::spawn_with_log(command, self.directory.join(format!("{id}.log")))
    }

    pub fn start(&self, id: usize) -> Process {
        self.spawn(id, &mut self.command(id, &["start"]))
    }

    /// Runs `quorate quorum` in the container of a controller.
    pub fn quorum(&self, id: usize, arguments: &[&str]) -> Output {
        let addresses: Vec<String> =
            self.ports.iter().map(|it| format!("localhost:{it}")).collect();
        let options = ["--bootstrap-controller", &addresses.join(","), "--timeout", "20"];
        self.command(id, &["quorum"]).args(arguments).args(options).output().unwrap()
    }

    /// Waits until `quorate health`, sent to one controller, exits with that code and prints all
    /// the phrases.
    #[track_caller]
    fn wait_for_health(&self, id: usize, code: i32, phrases: &[&str]) {
        let address = format!("localhost:{}", self.ports[id - 1]);
        let mut health = self.command(id, &["health", "--bootstrap-controller", &address]);
        let mut printed = String::new();
        let has_printed = wait_until(|| {
            let output = health.output().unwrap();
            printed = String::from_utf8_lossy(&output.stdout).into_owned();
            output.status.code() == Some(code) && phrases.iter().all(|it| printed.contains(it))
        });
        assert!(has_printed, "{phrases:?} are not in\n{printed}");
    }

    /// The id in the directory of a controller, once it is formatted.
    fn directory_id(&self, id: usize) -> Option<String> {
        Some(MetaProperties::read(&OsVfs, &self.data(id)).ok()?.directory?.to_string())
    }

    /// The directory ids of the voters, as the leader has them.
    fn voters(&self) -> Vec<Option<String>> {
        let status = self.quorum(1, &["status", "--json"]).stdout;
        let status: Value = serde_json::from_slice(&status).unwrap_or_default();
        let voters = status["voters"].as_array().into_iter().flatten();
        voters.map(|voter| voter["directoryId"].as_str().map(str::to_owned)).collect()
    }

    /// Waits until the voters are the present directories of these controllers.
    pub fn wait_for_voters(&self, ids: &[usize]) {
        let are_voters = || {
            let expected: Vec<_> = ids.iter().map(|id| self.directory_id(*id)).collect();
            expected.iter().all(Option::is_some) && self.voters() == expected
        };
        let log =
            |id| fs::read_to_string(self.directory.join(format!("{id}.log"))).unwrap_or_default();
        assert!(wait_until(are_voters), "{:?}\n{}", self.voters(), [1, 2, 3].map(log).join("\n"));
    }

    pub fn lose_disk(&self, id: usize, process: &mut Process) {
        process.kill();
        fs::remove_dir_all(self.data(id)).unwrap();
    }
}

/// Whether the log in this directory has the first records of a cluster.
fn has_metadata(directory: &Path) -> bool {
    let segment = fs::read(directory.join("__cluster_metadata-0/00000000000000000000.log"));
    String::from_utf8_lossy(&segment.unwrap_or_default()).contains("metadata.version")
}

fn assert_logs(process: &Process, text: &str) {
    assert!(process.wait_for_log(text), "{text}\nis not in\n{}", process.log());
}

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn three_controllers_start_from_variables_and_one_with_an_empty_disk_becomes_a_voter_again() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    fs::create_dir_all(cluster.data(1).join("lost+found")).unwrap();
    let [mut first, _second, _third] = [1, 2, 3].map(|id| cluster.start(id));
    cluster.wait_for_voters(&[1, 2, 3]);
    let properties = MetaProperties::read(&OsVfs, &cluster.data(1)).unwrap();
    assert_eq!(properties.cluster_id.as_deref(), Some(CLUSTER_ID));

    // This one has bootstrapped the cluster.
    cluster.lose_disk(1, &mut first);
    first = cluster.start(1);

    // A crash in the middle of the replacement does not end it.
    let marker = cluster.data(1).join("replacing-voter");
    assert_logs(&first, "takes the place of the previous one as voter 1");
    assert!(wait_until(|| marker.exists() || cluster.voters().contains(&cluster.directory_id(1))));
    first.kill();
    let _first = cluster.start(1);

    cluster.wait_for_voters(&[1, 2, 3]);
    assert!(wait_until(|| !marker.exists()));
}

#[test]
fn controllers_from_variables_with_tls_and_sasl_replace_a_disk_and_transfer_the_leadership() {
    const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/tls");
    const LOGIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                         username=\"node\" password=\"secret\" user_node=\"secret\";";
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let start = |id| {
        let mut command = cluster.command(id, &["start"]);
        command
            .env("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "CONTROLLER:SASL_SSL")
            .env("KAFKA_SSL_TRUSTSTORE_TYPE", "PEM")
            .env("KAFKA_SSL_TRUSTSTORE_LOCATION", format!("{TLS_DIR}/ca.pem"))
            .env("KAFKA_SSL_KEYSTORE_TYPE", "PEM")
            .env("KAFKA_SSL_KEYSTORE_LOCATION", format!("{TLS_DIR}/server.pem"))
            .env("KAFKA_SASL_ENABLED_MECHANISMS", "PLAIN")
            .env("KAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL", "PLAIN")
            .env("KAFKA_LISTENER_NAME_CONTROLLER_PLAIN_SASL_JAAS_CONFIG", LOGIN);
        cluster.spawn(id, &mut command)
    };

    let config = directory.path().join("admin.properties");
    let text = format!(
        "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={TLS_DIR}/ca.pem\n\
         sasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN}\n"
    );
    fs::write(&config, text).unwrap();
    let transfer_to = |id| {
        let arguments =
            ["transfer-leader", "--to", id, "--command-config", config.to_str().unwrap()];
        let has_succeeded = wait_until(|| cluster.quorum(1, &arguments).status.success());
        assert!(has_succeeded, "{:?}", cluster.quorum(1, &arguments));
    };

    let [_first, _second, mut third] = [1, 2, 3].map(start);
    transfer_to("3");
    cluster.lose_disk(3, &mut third);
    let _third = start(3);
    transfer_to("3");
}

#[test]
fn a_controller_that_was_started_once_without_its_volume_becomes_a_voter_again() {
    let directory = tempfile::tempdir().unwrap();
    let containers = Containers::new(&directory);
    let mut processes = [1, 2, 3].map(|id| containers.start(id));
    containers.wait_for_voters(&[1, 2, 3]);
    containers.wait_for_health(1, 0, &[]);

    let volume = directory.path().join("volume");
    processes[2].kill();
    fs::rename(containers.data(3), &volume).unwrap();
    processes[2] = containers.start(3);
    containers.wait_for_voters(&[1, 2, 3]);

    processes[2].kill();
    fs::remove_dir_all(containers.data(3)).unwrap();
    fs::rename(&volume, containers.data(3)).unwrap();
    processes[2] = containers.start(3);
    containers.wait_for_voters(&[1, 2, 3]);
    containers.wait_for_health(1, 0, &[]);
}

#[test]
fn the_cluster_is_not_healthy_until_a_new_disk_is_a_voter() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let [_first, _second, mut third] = [1, 2, 3].map(|id| cluster.start(id));
    cluster.wait_for_voters(&[1, 2, 3]);

    cluster.lose_disk(3, &mut third);
    let third = cluster.start(3);

    // Between the removal and the addition, controller 3 is neither named nor a voter.
    let first = format!("localhost:{}", cluster.ports[0]);
    let mut health = cluster.command(1, &["health", "--bootstrap-controller", &first]);
    assert!(wait_until(|| health.output().unwrap().status.success()), "{}", third.log());
    assert_eq!(cluster.voters(), [1, 2, 3].map(|id| cluster.directory_id(id)));
}

#[test]
fn health_advises_a_recovery_when_two_of_three_disks_are_lost() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let [mut first, mut second, _third] = [1, 2, 3].map(|id| cluster.start(id));
    cluster.wait_for_voters(&[1, 2, 3]);
    cluster.wait_for_health(3, 0, &[]);

    cluster.lose_disk(1, &mut first);
    cluster.lose_disk(2, &mut second);
    let _empty = [1, 2].map(|id| cluster.start(id));
    let phrases = [
        "3 problems:",
        "a majority of the voters has lost its directories",
        "`quorate recover`",
        "Voter 1 has lost its directory",
        "Voter 2 has lost its directory",
    ];
    cluster.wait_for_health(3, 1, &phrases);
}

#[test]
fn a_removed_voter_joins_neither_after_a_restart_nor_with_an_empty_disk() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let [_first, _second, mut third] = [1, 2, 3].map(|id| cluster.start(id));
    cluster.wait_for_voters(&[1, 2, 3]);

    // A removal is rejected until the remaining voters follow the leader.
    assert!(wait_until(|| cluster.quorum(1, &["status"]).status.success()));
    let old = cluster.directory_id(3).unwrap();
    assert_success(&cluster.quorum(1, &["remove", "--id", "3", "--directory-id", &old]));
    assert_logs(&third, STAYS_OBSERVER);

    third.kill();
    third = cluster.start(3);
    assert_logs(&third, STAYS_OBSERVER);

    cluster.lose_disk(3, &mut third);
    third = cluster.start(3);
    assert_logs(&third, STAYS_OBSERVER);
    assert_eq!(cluster.voters().len(), 2);
    cluster.wait_for_health(1, 0, &["With two voters no failure is tolerated"]);

    // The leader adds it only after a fetch that has found it caught up.
    assert!(wait_until(|| cluster.quorum(3, &["add"]).status.success()), "{}", third.log());
    cluster.wait_for_voters(&[1, 2, 3]);
}

#[test]
fn two_empty_disks_bootstrap_no_cluster_and_a_recovery_from_the_third_is_joined() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let [mut first, mut second, mut third] = [1, 2, 3].map(|id| cluster.start(id));
    cluster.wait_for_voters(&[1, 2, 3]);
    assert!(wait_until(|| has_metadata(&cluster.data(3))));

    third.kill();
    cluster.lose_disk(1, &mut first);
    cluster.lose_disk(2, &mut second);
    let waiting = [1, 2].map(|id| cluster.start(id));
    waiting.iter().for_each(|process| assert_logs(process, "node 3 at localhost"));
    cluster.wait_for_health(1, 1, &["waits for the other initial voters"]);
    for mut process in waiting {
        assert!(process.terminate().success(), "{}", process.log());
    }

    let saved = directory.path().join("saved");
    fs::rename(cluster.data(3), &saved).unwrap();
    let mut recover = cluster.command(3, &["recover", "--execute", "--from"]);
    assert_success(&recover.arg(saved).output().unwrap());

    let [first, _second, _third] = [1, 2, 3].map(|id| cluster.start(id));
    assert_logs(&first, STAYS_OBSERVER);
    cluster.wait_for_voters(&[3]);
    cluster.wait_for_health(1, 1, &["only one voter, and controller 1 does not vote"]);
}

#[test]
fn by_default_one_empty_disk_joins_and_three_wait_for_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let join = |id| cluster.spawn(id, cluster.command(id, &["start"]).env_remove(BOOTSTRAP));

    let [first, _second, third] = [1, 2, 3].map(join);
    assert_logs(&first, "restore a backup");
    assert_logs(&third, &format!("start node 1 once with {BOOTSTRAP}=true"));
    cluster.wait_for_health(1, 1, &["restore a backup"]);

    drop(first);
    let mut first = cluster.start(1);
    cluster.wait_for_voters(&[1, 2, 3]);
    cluster.wait_for_health(1, 0, &[]);

    cluster.lose_disk(1, &mut first);
    let _first = join(1);
    cluster.wait_for_voters(&[1, 2, 3]);
}

#[test]
fn a_controller_takes_no_part_in_a_cluster_with_another_id() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let [mut first, _second] = [1, 2].map(|id| cluster.start(id));
    let mut third = cluster.spawn(3, cluster.command(3, &["start"]).env("CLUSTER_ID", "other"));
    assert_logs(&first, "of cluster other");

    // Tools keep trying, as with any controller that has no leader.
    let mut status =
        cluster.command(1, &["quorum", "status", "--timeout", "1", "--bootstrap-controller"]);
    let output = status.arg(format!("localhost:{}", cluster.ports[0])).output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("no response within 1 s"),
        "{output:?}"
    );

    third.kill();
    let _third = cluster.start(3);
    cluster.wait_for_voters(&[1, 2, 3]);

    first.kill();
    first = cluster.spawn(1, cluster.command(1, &["start"]).env("CLUSTER_ID", "other"));
    assert_eq!(first.wait().code(), Some(1));
    assert_logs(
        &first,
        &format!("CLUSTER_ID=other: {} belongs to the cluster", cluster.data(1).display()),
    );
}

#[test]
fn a_single_controller_starts_only_after_it_is_formatted() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let alone = |arguments: &[&str]| {
        let mut command = cluster.command(1, arguments);
        command.env("KAFKA_CONTROLLER_QUORUM_VOTERS", format!("1@localhost:{}", cluster.ports[0]));
        command
    };

    let mut refused = cluster.spawn(1, &mut alone(&["start"]));
    assert_eq!(refused.wait().code(), Some(1));
    assert_logs(&refused, "quorate format --standalone");
    assert!(!cluster.data(1).exists());

    assert_success(
        &alone(&["format", "--standalone", "--cluster-id", CLUSTER_ID]).output().unwrap(),
    );
    let _process = cluster.spawn(1, &mut alone(&["start"]));
    cluster.wait_for_voters(&[1]);
}

#[test]
fn an_existing_static_quorum_continues_and_an_empty_disk_does_not_vote_in_it() {
    let mut with_files = ProcessCluster::new(true);
    (1..=3).for_each(|id| with_files.start(id));
    let data = |id| with_files.path().join(format!("data-{id}"));
    assert!(wait_until(|| (1..=3).all(|id| has_metadata(&data(id)))));
    (1..=3).for_each(|id| with_files.stop(id));

    let cluster =
        Containers { ports: with_files.ports.clone(), directory: with_files.path().to_owned() };
    fs::remove_dir_all(cluster.data(3)).unwrap();
    let [_first, _second, third] = [1, 2, 3].map(|id| cluster.start(id));
    assert!(wait_until(|| cluster.voters().len() == 3));
    assert_logs(&third, "does not report its state");
}

#[test]
fn a_directory_with_neither_voters_nor_a_log_is_refused_with_the_remedy() {
    let with_files = ProcessCluster::new(true);
    let cluster =
        Containers { ports: with_files.ports.clone(), directory: with_files.path().to_owned() };

    let mut refused = cluster.start(1);
    assert_logs(&refused, "has neither a log nor initial voters");
    assert_logs(&refused, "Empty the directory");
    assert_eq!(refused.wait().code(), Some(1));
}

#[test]
fn a_directory_that_is_formatted_with_the_variables_and_without_voters_joins() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let [_first, _second, mut third] = [1, 2, 3].map(|id| cluster.start(id));
    cluster.wait_for_voters(&[1, 2, 3]);

    cluster.lose_disk(3, &mut third);
    let format = ["format", "--no-initial-controllers", "--cluster-id", CLUSTER_ID];
    assert_success(&cluster.command(3, &format).output().unwrap());
    let _third = cluster.start(3);
    cluster.wait_for_voters(&[1, 2, 3]);
}

#[test]
fn without_a_variable_for_the_directory_nothing_is_formatted() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    for arguments in [&["start"][..], &["format", "--standalone", "--cluster-id", CLUSTER_ID]] {
        let mut command = cluster.command(1, arguments);
        let mut refused = cluster.spawn(1, command.env_remove("KAFKA_LOG_DIRS"));
        assert_logs(&refused, "KAFKA_LOG_DIRS");
        assert_eq!(refused.wait().code(), Some(1));
        assert_logs(&refused, "set it to a directory on a persistent disk");
    }
}

#[test]
fn with_a_file_the_variables_have_no_effect_and_nothing_is_formatted() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let file = directory.path().join("c.properties");
    fs::write(
        &file,
        controller_properties(7, free_port()) + "controller.quorum.bootstrap.servers=a:1",
    )
    .unwrap();

    let mut process =
        cluster.spawn(1, cluster.command(1, &["start"]).arg(file).current_dir(&directory));
    assert_eq!(process.wait().code(), Some(1));
    assert_logs(&process, "these variables have no effect: KAFKA_CONTROLLER_LISTENER_NAMES, ");
    assert_logs(&process, "data-7 does not exist");
    assert!(!cluster.data(1).exists() && !cluster.data(7).exists());
}

/// Receives notifications until one starts with this text.
fn wait_for_notification(socket: &UnixDatagram, expected: &str) {
    let mut buffer = [0; 1024];
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    loop {
        let length =
            socket.recv(&mut buffer).unwrap_or_else(|error| panic!("no {expected}: {error}"));
        if buffer[..length].starts_with(expected.as_bytes()) {
            return;
        }
    }
}

#[test]
fn systemd_is_notified_without_a_quorum_and_learns_the_leader_and_the_stop() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let start = || cluster.spawn(1, cluster.command(1, &["start"]).env("NOTIFY_SOCKET", &path));

    // The other initial voters are started only after the first is ready.
    let mut first = start();
    wait_for_notification(&socket, "READY=1");
    let others = [2, 3].map(|id| cluster.start(id));
    wait_for_notification(&socket, "STATUS=controller ");

    first.signal("TERM");
    wait_for_notification(&socket, "STOPPING=1");
    assert!(first.wait().success());

    drop(others);
    let _first = start();
    wait_for_notification(&socket, "READY=1");
}

#[test]
fn systemd_is_notified_again_if_its_queue_was_full() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();

    // The buffer of one sender can be full before the receiver's queue is.
    let mut senders = Vec::new();
    loop {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        if (0..).take_while(|_| sender.send_to(b"-", &path).is_ok()).count() == 0 {
            break;
        }
        senders.push(sender);
    }

    let first = cluster.spawn(1, cluster.command(1, &["start"]).env("NOTIFY_SOCKET", &path));
    let _others = [2, 3].map(|id| cluster.start(id));
    assert!(first.wait_for_log("leader"), "{}", first.log());
    wait_for_notification(&socket, "READY=1");
}

#[cfg(target_os = "linux")]
#[test]
fn systemd_is_notified_at_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let name = directory.path().display().to_string();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();

    let _first =
        cluster.spawn(1, cluster.command(1, &["start"]).env("NOTIFY_SOCKET", format!("@{name}")));
    wait_for_notification(&socket, "READY=1");
}

#[test]
fn log_lines_have_a_priority_only_if_stderr_is_the_journal() {
    let directory = tempfile::tempdir().unwrap();
    let containers = Containers::new(&directory);
    let stderr = fs::File::create(directory.path().join("1.log")).unwrap().metadata().unwrap();

    for (inode, expected) in [(stderr.ino(), vec!["<4>", "<3>"]), (stderr.ino() + 1, vec![])] {
        let mut command = containers.command(1, &["start"]);
        command.env("JOURNAL_STREAM", format!("{}:{inode}", stderr.dev()));
        command.env("KAFKA_UNKNOWN", "1").env("KAFKA_PROCESS_ROLES", "broker");
        let mut process = containers.spawn(1, &mut command);
        process.wait();

        let log = process.log();
        let priorities = log.lines().filter(|line| line.starts_with('<')).map(|line| &line[..3]);
        assert_eq!((log.lines().count(), Vec::from_iter(priorities)), (2, expected), "{log}");
    }
}

#[test]
fn without_a_cluster_id_the_permission_begins_no_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let [first, _second, _third] = [1, 2, 3].map(|id| {
        let mut command = cluster.command(id, &["start"]);
        cluster.spawn(id, command.env_remove("CLUSTER_ID"))
    });
    assert_logs(&first, "give all nodes the same CLUSTER_ID");
}
