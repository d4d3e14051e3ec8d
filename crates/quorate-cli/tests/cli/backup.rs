//! `quorate backup`: its outputs, a leader that is cut off, and a nightly job that runs through
//! disasters.

use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, MetadataExt, chown, symlink};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use quorate::ObserverSpec;
use tokio::time::timeout;

use crate::environment::Containers;
use crate::process::{TIMEOUT, free_port, run_quorate, wait_until};
use crate::process_cluster::{CLUSTER_ID, ProcessCluster, controller_properties};

/// A user without any rights.
const NOBODY: u32 = 65_534;

#[track_caller]
fn assert_success(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

#[track_caller]
fn assert_restorable(directory: &Path, backup: &str) {
    assert_success(&run_quorate(directory, &["recover", "--rehearse", "--from", backup]));
}

/// Three controllers with further settings.
fn start_cluster(has_static_voters: bool, settings: &str) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(has_static_voters);
    for id in 1..=3 {
        let file = cluster.path().join(format!("c{id}.properties"));
        fs::write(&file, fs::read_to_string(&file).unwrap() + settings).unwrap();
        cluster.start(id);
    }
    cluster
}

#[test]
fn streams_and_links_get_the_backup_and_stay_what_they_are() {
    let cluster = start_cluster(false, "");
    let directory = cluster.path();
    let address = format!("localhost:{}", cluster.ports[0]);
    let backup = |output: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.current_dir(directory).args(["backup", "--timeout", "30", "--output", output]);
        command.args(["--bootstrap-controller", &address]);
        command
    };

    let piped = backup("-").output().unwrap();
    assert_success(&piped);
    fs::write(directory.join("piped"), piped.stdout).unwrap();

    let redirected = File::create(directory.join("redirected")).unwrap();
    let errors = redirected.try_clone().unwrap();
    assert_success(&backup("/dev/fd/1").stdout(redirected).stderr(errors).output().unwrap());

    let fifo = directory.join("fifo");
    assert_success(&Command::new("mkfifo").arg(&fifo).output().unwrap());
    let writer = backup("fifo").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    fs::write(directory.join("from-fifo"), fs::read(&fifo).unwrap()).unwrap();
    assert_success(&writer.wait_with_output().unwrap());
    assert!(fs::metadata(&fifo).unwrap().file_type().is_fifo());

    // A killed process has left a file beside the target.
    symlink("target", directory.join("link")).unwrap();
    let interrupted = directory.join("target.00000000000000ab.tmp");
    fs::write(&interrupted, "quorate backup 1\n").unwrap();
    assert_success(&backup("link").output().unwrap());
    assert!(directory.join("link").is_symlink() && !interrupted.exists());

    let appended = File::options().append(true).open(directory.join("target")).unwrap();
    assert_eq!(backup("-").stdout(appended).output().unwrap().status.code(), Some(1));

    for file in ["piped", "redirected", "from-fifo", "target"] {
        assert_restorable(directory, file);
    }

    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(backup("-").stdout(closed).output().unwrap().status.code(), Some(1));
}

/// Such a leader cannot know whether the others have acknowledged changes.
#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_leader_without_its_followers_gives_neither_a_backup_nor_a_first_image() {
    for idle_interval_ms in [500, 0] {
        let settings = format!(
            "controller.quorum.fetch.timeout.ms=8000\nmetadata.max.idle.interval.ms={idle_interval_ms}\n"
        );
        let cluster = start_cluster(false, &settings);
        let (code, _, errors) =
            cluster.run(&["backup", "--output", "confirmed", "--timeout", "40"]);
        assert_eq!(code, Some(0), "{errors}");

        let leader = cluster.status()["leaderId"].as_u64().unwrap() as usize;
        let address = format!("localhost:{}", cluster.ports[leader - 1]);
        let signal_followers = |name| {
            (1..=3).filter(|id| *id != leader).for_each(|id| cluster.process(id).signal(name));
        };
        signal_followers("STOP");

        let runtime = tokio::runtime::Runtime::new().unwrap();
        let mut observer = runtime.block_on(ObserverSpec::new(&address).unwrap().start()).unwrap();
        let backup =
            ["backup", "--output", "stale", "--timeout", "4", "--bootstrap-controller", &address];
        assert_eq!(run_quorate(cluster.path(), &backup).status.code(), Some(1));
        assert!(!cluster.path().join("stale").exists());
        let mut receive =
            |within| runtime.block_on(async { timeout(within, observer.next()).await });
        assert!(receive(Duration::from_millis(10)).is_err());

        signal_followers("CONT");
        receive(2 * TIMEOUT).unwrap().unwrap().unwrap();
    }
}

#[test]
fn two_quorums_with_one_cluster_id_give_no_backup() {
    let mut cluster = ProcessCluster::new(false);

    // The first controller has another address than in the voters of the others, so they never
    // meet.
    let config = cluster.path().join("c1.properties");
    let port = free_port();
    fs::write(
        config,
        controller_properties(1, port)
            + &format!("controller.quorum.bootstrap.servers=localhost:{port}\n"),
    )
    .unwrap();
    fs::remove_dir_all(cluster.path().join("data-1")).unwrap();
    let format =
        ["format", "--config", "c1.properties", "--cluster-id", CLUSTER_ID, "--standalone"];
    assert_success(&run_quorate(cluster.path(), &format));
    (1..=3).for_each(|id| cluster.start(id));

    let backup = |ports: &[u16], timeout| {
        let addresses = Vec::from_iter(ports.iter().map(|it| format!("localhost:{it}"))).join(",");
        let arguments =
            ["backup", "--output", "-", "--timeout", timeout, "--bootstrap-controller", &addresses];
        run_quorate(cluster.path(), &arguments)
    };
    assert_success(&backup(&[port], "30"));
    assert_success(&backup(&cluster.ports, "30"));

    // A loaded machine can delay one of the two for too long.
    assert!(wait_until(|| {
        let output = backup(&[port, cluster.ports[1], cluster.ports[2]], "3");
        let errors = String::from_utf8_lossy(&output.stderr);
        output.status.code() == Some(1) && errors.contains("lead the cluster")
    }));
}

#[test]
fn a_nightly_job_keeps_the_last_good_backup_of_controllers_from_variables() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Containers::new(&directory);
    let path = directory.path();
    let addresses =
        Vec::from_iter(cluster.ports.iter().map(|port| format!("localhost:{port}"))).join(",");
    let backup_to = |file| {
        run_quorate(
            path,
            &["backup", "--timeout", "30", "--output", file, "--bootstrap-controller", &addresses],
        )
    };
    let assert_kept = |reason: &str| {
        let good = fs::read(path.join("nightly")).unwrap();
        let output = backup_to("nightly");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && errors.contains(reason), "{output:?}");
        assert!(fs::read(path.join("nightly")).unwrap() == good);
    };

    // A new leader and a new disk continue the history.
    let mut processes = [1, 2, 3].map(|id| cluster.start(id));
    cluster.wait_for_voters(&[1, 2, 3]);
    assert_success(&backup_to("older"));
    assert_success(&backup_to("nightly"));
    assert!(wait_until(|| cluster.quorum(1, &["transfer-leader"]).status.success()));
    assert_success(&backup_to("nightly"));
    cluster.lose_disk(2, &mut processes[1]);
    processes[1] = cluster.start(2);
    cluster.wait_for_voters(&[1, 2, 3]);
    assert_success(&backup_to("nightly"));

    // All disks are lost, and the controllers bootstrap an empty cluster with the same id.
    (1..=3).for_each(|id| cluster.lose_disk(id, &mut processes[id - 1]));
    processes = [1, 2, 3].map(|id| cluster.start(id));
    assert_kept("has diverged from it");
    (1..=3).for_each(|id| cluster.lose_disk(id, &mut processes[id - 1]));

    let recover = |file: &str| {
        let mut command = cluster.command(1, &["recover", "--execute", "--from", file]);
        assert_success(&command.current_dir(path).output().unwrap());
        cluster.start(1)
    };
    processes[0] = recover("older");
    assert_kept("was recovered from a log that ends at");
    cluster.lose_disk(1, &mut processes[0]);

    processes = [recover("nightly"), cluster.start(2), cluster.start(3)];
    for id in [2, 3] {
        assert!(wait_until(|| cluster.quorum(id, &["add"]).status.success()));
    }
    cluster.wait_for_voters(&[1, 2, 3]);
    assert_success(&backup_to("nightly"));
    drop(processes);
}

#[test]
fn a_static_quorum_with_tls_and_sasl_is_backed_up_and_recovered_for_the_owner_of_its_directory() {
    const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/tls");
    const LOGIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"a\" password=\"b\"";
    let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={TLS_DIR}/ca.pem\n");
    let security = format!(
        "listener.security.protocol.map=CONTROLLER:SASL_SSL\n{trust}\
         ssl.keystore.type=PEM\nssl.keystore.location={TLS_DIR}/server.pem\n\
         sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
         listener.name.controller.plain.sasl.jaas.config={LOGIN} user_a=\"b\";\n"
    );
    let mut cluster = start_cluster(true, &security);
    let path = &cluster.path().to_owned();
    let client = format!(
        "security.protocol=SASL_SSL\n{trust}sasl.mechanism=PLAIN\nsasl.jaas.config={LOGIN};\n"
    );
    fs::write(path.join("client"), client).unwrap();
    let backup = ["backup", "--output", "backup", "--command-config", "client"];
    let (code, _, errors) = cluster.run(&backup);
    assert_eq!(code, Some(0), "{errors}");

    // Only root can give the directory away, and only root needs the rule.
    cluster.process_mut(1).kill();
    let data = path.join("data-1");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    let _ = chown(&data, Some(NOBODY), Some(NOBODY));

    let config = fs::read_to_string(path.join("c1.properties")).unwrap();
    let config = config.replace("quorum.voters", "quorum.bootstrap.servers");
    let config = ["1@", "2@", "3@"].iter().fold(config, |text, id| text.replace(id, ""));
    fs::write(path.join("c1.properties"), config).unwrap();
    let recover = [
        "recover",
        "--config",
        "c1.properties",
        "--from",
        "backup",
        "--execute",
        "--timeout",
        "30",
    ];
    let refused = run_quorate(path, &recover);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("still runs at"), "{refused:?}");

    (2..=3).for_each(|id| cluster.process_mut(id).kill());
    assert_success(&run_quorate(path, &recover));
    assert_owned_by(&data, fs::metadata(&data).unwrap().uid());
    cluster.start(1);
    let (code, _, errors) = cluster.run(&backup);
    assert_eq!(code, Some(0), "{errors}");
}

fn assert_owned_by(path: &Path, user: u32) {
    assert_eq!(fs::metadata(path).unwrap().uid(), user, "{}", path.display());
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_owned_by(&entry.unwrap().path(), user);
    }
}
