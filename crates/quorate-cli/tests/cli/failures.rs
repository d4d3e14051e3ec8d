//! Frozen, killed and stopped processes, and full disks. Acknowledged changes are never lost, and
//! the other controllers continue.
#![allow(clippy::disallowed_methods)] // It waits for processes.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use quorate::client::ConnectionConfig;
use quorate::client::blocking::Connection;
use quorate::protocol::messages::describe_configs::DescribeConfigsResource;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use quorate::types::ErrorCode;

use crate::process::{Process, TIMEOUT, free_port, run_quorate};
use crate::process_cluster::ProcessCluster;

/// The tests change the cluster-wide default of this config, which needs no brokers.
const KEY: &str = "log.retention.ms";
const BROKER_RESOURCE: i8 = 4;

/// The id of the leader.
fn leader(cluster: &ProcessCluster) -> usize {
    let leader = cluster.status()["leaderId"].as_u64().unwrap();
    usize::try_from(leader).unwrap()
}

fn connect(cluster: &ProcessCluster, id: usize) -> Option<Connection> {
    let address = format!("localhost:{}", cluster.ports[id - 1]);
    let config = ConnectionConfig::with_timeout(Duration::from_secs(2));
    Connection::open(&address, &config).ok()
}

/// Sends a change to a controller. Returns whether it is acknowledged.
fn try_change_config(cluster: &ProcessCluster, id: usize, value: &str) -> bool {
    let config = AlterableConfig {
        name: KEY.into(),
        config_operation: 0,
        value: Some(value.to_owned()),
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: BROKER_RESOURCE,
            configs: vec![config],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = connect(cluster, id).and_then(|client| client.send(&request).ok());
    response.is_some_and(|response| response.responses[0].error_code == ErrorCode::None)
}

/// Sends a change to these controllers until one of them acknowledges it.
fn change_config(cluster: &ProcessCluster, ids: &[usize], value: &str) {
    let until = Instant::now() + TIMEOUT;
    while !ids.iter().any(|id| try_change_config(cluster, *id, value)) {
        assert!(Instant::now() < until, "{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The value that a controller returns.
fn current_value(cluster: &ProcessCluster, id: usize) -> Option<String> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: BROKER_RESOURCE,
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = connect(cluster, id)?.send(&request).ok()?;
    let configs = response.results.into_iter().flat_map(|it| it.configs);
    configs.filter(|it| it.name == KEY).find_map(|it| it.value)
}

/// Waits until these controllers return the value.
fn wait_for_value(cluster: &ProcessCluster, ids: &[usize], value: &str) {
    let until = Instant::now() + TIMEOUT;
    for id in ids {
        while current_value(cluster, *id).as_deref() != Some(value) {
            assert!(Instant::now() < until, "{id}: {}", cluster.logs());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn all_but(id: usize) -> Vec<usize> {
    (1..=3).filter(|it| *it != id).collect()
}

#[test]
fn a_frozen_active_controller_is_replaced_and_acknowledges_nothing_afterwards() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    let frozen = leader(&cluster);
    change_config(&cluster, &[frozen], "1");
    cluster.process(frozen).signal("STOP");
    let others = all_but(frozen);
    change_config(&cluster, &others, "2");
    cluster.process(frozen).signal("CONT");
    // It was active when it was stopped, but must not acknowledge changes any more.
    assert!(!try_change_config(&cluster, frozen, "3"), "{}", cluster.logs());
    wait_for_value(&cluster, &[1, 2, 3], "2");
    change_config(&cluster, &others, "4");
    wait_for_value(&cluster, &[1, 2, 3], "4");
}

#[test]
fn a_full_disk_stops_only_its_controller() {
    let mut cluster = ProcessCluster::new(false);
    for id in 1..=3 {
        // Files of 16 KiB have space for the start and a few changes.
        cluster.start_in_shell(id, "trap '' XFSZ; ulimit -f 16");
    }
    let full = leader(&cluster);
    let others = all_but(full);
    // Restart the others without the limit.
    for id in &others {
        cluster.process_mut(*id).kill();
        cluster.start(*id);
    }
    let until = Instant::now() + TIMEOUT;
    let mut acknowledged = String::new();
    for number in 0.. {
        // The limit applies to stderr too. With long values the segment reaches it first.
        let value = format!("{number:0>2048}");
        if try_change_config(&cluster, full, &value) {
            acknowledged = value;
        } else if !others.iter().any(|id| try_change_config(&cluster, *id, &value)) {
            assert!(Instant::now() < until, "{}", cluster.logs());
        } else {
            acknowledged = value;
            break;
        }
    }
    assert_eq!(cluster.process_mut(full).wait().code(), Some(1), "{}", cluster.logs());
    let log = fs::read_to_string(cluster.log_file(full)).unwrap();
    assert!(log.contains("File too large"), "{log}");
    wait_for_value(&cluster, &others, &acknowledged);
    // Without the limit it starts again, and no acknowledged change is lost.
    cluster.start(full);
    wait_for_value(&cluster, &[1, 2, 3], &acknowledged);
}

#[test]
#[cfg(target_os = "linux")]
fn controllers_continue_if_stderr_cannot_be_written() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start_in_shell(id, "exec 2>/dev/full"));
    change_config(&cluster, &[1, 2, 3], "1");
    let first = leader(&cluster);
    cluster.stop(first);
    change_config(&cluster, &all_but(first), "2");
}

#[test]
fn killing_active_controllers_loses_no_acknowledged_changes() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    for round in 0..4 {
        let value = round.to_string();
        let active = leader(&cluster);
        change_config(&cluster, &[1, 2, 3], &value);
        cluster.process_mut(active).kill();
        wait_for_value(&cluster, &all_but(active), &value);
        cluster.start(active);
        wait_for_value(&cluster, &[active], &value);
    }
}

#[test]
fn a_controller_starts_after_sigterm_during_earlier_starts() {
    let mut cluster = ProcessCluster::new(false);
    (1..=2).for_each(|id| cluster.start(id));
    change_config(&cluster, &[1, 2], "1");
    for millis in [0, 2, 5, 10, 20, 40, 80, 160] {
        let mut process = Process::start(cluster.path(), "c3.properties", &[]);
        std::thread::sleep(Duration::from_millis(millis));
        let status = process.terminate();
        // Before the signal handler is installed, the signal ends the process.
        assert!(status.success() || status.signal() == Some(15), "{status}");
    }
    cluster.start(3);
    wait_for_value(&cluster, &[3], "1");
}

#[test]
fn a_controller_of_another_cluster_is_rejected_and_reports_it() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start(id));
    change_config(&cluster, &[1, 2, 3], "1");
    let before = cluster.status();
    fs::remove_dir_all(cluster.path().join("data-3")).unwrap();
    cluster.process_mut(3).kill();
    let format = ["format", "-c", "c3.properties", "-t", "00000000000000000000AA", "-N"];
    assert!(run_quorate(cluster.path(), &format).status.success());
    cluster.start(3);
    assert!(cluster.process(3).wait_for_log("INCONSISTENT_CLUSTER_ID"), "{}", cluster.logs());
    assert_eq!(current_value(&cluster, 3), None, "it has none of their metadata");
    change_config(&cluster, &[1, 2], "2");

    // The addresses now belong to two clusters.
    let ours = crate::process_cluster::CLUSTER_ID;
    let (_, status, errors) = cluster.run(&["quorum", "status", "--json", "--cluster-id", ours]);
    let after: serde_json::Value = serde_json::from_str(&status).expect(&errors);
    if before["leaderId"] != 3 {
        assert_eq!(before["leaderEpoch"], after["leaderEpoch"]);
    }
}

/// A script that makes stderr a pipe that is full and that nobody reads.
#[cfg(target_os = "linux")]
fn block_stderr(id: usize) -> String {
    let pipe = format!("pipe-{id}");
    let fill = format!("dd if=/dev/zero of={pipe} bs=4096 oflag=nonblock 2>/dev/null");
    format!("mkfifo {pipe}; exec 2<>{pipe}; {fill}")
}

#[test]
#[cfg(target_os = "linux")]
fn a_leader_whose_stderr_is_blocked_works_and_stops_at_sigterm() {
    let mut cluster = ProcessCluster::new(false);
    (1..=3).for_each(|id| cluster.start_in_shell(id, &block_stderr(id)));
    change_config(&cluster, &[1, 2, 3], "1");

    let first = leader(&cluster);
    cluster.stop(first);
    change_config(&cluster, &all_but(first), "2");
}

#[test]
#[cfg(target_os = "linux")]
fn a_controller_that_cannot_start_exits_although_stderr_is_blocked() {
    let mut cluster = ProcessCluster::new(false);
    fs::remove_dir_all(cluster.path().join("data-1")).unwrap();
    cluster.start_in_shell(1, &block_stderr(1));
    assert_eq!(cluster.process_mut(1).wait().code(), Some(1));
}

#[test]
fn a_voter_that_listens_on_another_port_than_its_entry_names_both() {
    let mut cluster = ProcessCluster::new(true);

    // Without a host, a voter advertises its entry, so only its socket shows the mistake.
    for (id, host) in [(1, "localhost"), (2, "")] {
        let listed = cluster.ports[id - 1];
        let bound = free_port();
        let path = cluster.path().join(format!("c{id}.properties"));
        let text = fs::read_to_string(&path).unwrap();
        let text = text.replace(&format!("//localhost:{listed}"), &format!("//{host}:{bound}"));
        fs::write(&path, text).unwrap();

        cluster.start(id);
        let warning =
            format!("port {bound}, but controller.quorum.voters lists it with port {listed}");
        assert!(cluster.process(id).wait_for_log(&warning), "{}", cluster.logs());
    }

    cluster.start(3);
    assert!(cluster.process(3).wait_for_log("epoch"), "{}", cluster.logs());
    assert!(!cluster.process(3).log().contains("lists it with port"));
}
