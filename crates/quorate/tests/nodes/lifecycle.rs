//! Stopping and starting nodes: clean shutdowns, crashes, and directories that a node must not
//! start with.

use std::collections::BTreeMap;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::common::*;
use quorate::RunningController;
use quorate::types::{ErrorCode, NodeId};
use quorate_runtime::StartError;

fn has_indexes(log: &std::path::Path) -> bool {
    let files = fs::read_dir(log.join("__cluster_metadata-0")).unwrap();
    let mut names = files.map(|file| file.unwrap().path());
    names.any(|path| path.extension().is_some_and(|kind| kind == "index"))
}

#[test]
fn acknowledged_changes_are_published_and_survive_shutdowns_and_crashes() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    for round in 0..6 {
        let node = cluster.start(1, data.path());
        let id = cluster.wait_for_active_controller();
        if round > 0 {
            let last = (round * 10 - 1).to_string();
            assert!(eventually(|| published_config(&node).as_ref() == Some(&last)));
        }
        let client = cluster.client(id);
        for number in round * 10..(round + 1) * 10 {
            let value = number.to_string();
            assert_eq!(set_config(&client, &value).unwrap(), ErrorCode::None);
            assert_eq!(published_config(&node), Some(value), "published before the response");
        }
        if round % 2 == 0 {
            node.crash();
            let closed_before = round > 0;
            assert_eq!(has_indexes(&log_dir(data.path(), 1)), closed_before);
        } else {
            cluster.shutdown(node).unwrap();
            assert!(has_indexes(&log_dir(data.path(), 1)));
        }
    }
}

#[test]
fn a_stopped_node_does_not_listen() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let address = cluster.members[&1].address;
    for is_clean in [true, false] {
        let node = cluster.start(1, data.path());
        let id = cluster.wait_for_active_controller();
        let client = cluster.client(id);
        if is_clean {
            cluster.shutdown(node).unwrap();
        } else {
            node.crash();
        }
        assert!(set_config(&client, "1").is_err(), "its connections are closed");
        assert!(eventually(|| TcpStream::connect(address).is_err()));
    }
}

#[test]
fn the_port_of_a_stopped_node_is_free_even_if_the_runtime_is_busy() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let address = cluster.members[&1].address;
    for is_clean in [true, false] {
        let node = cluster.start(1, data.path());
        cluster.wait_for_active_controller();
        cluster.block_runtime(Duration::from_millis(200));
        if is_clean {
            cluster.shutdown(node).unwrap();
        } else {
            node.crash();
        }
        TcpListener::bind(address).unwrap();
    }
}

#[test]
fn dropping_the_handle_crashes_the_node() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let node = cluster.start(1, data.path());
    cluster.wait_for_active_controller();
    drop(node);
    assert!(!has_indexes(&log_dir(data.path(), 1)));
    let _again = cluster.start(1, data.path());
    cluster.wait_for_active_controller();
}

#[test]
fn another_controller_takes_over_from_a_stopped_one() {
    for is_clean in [true, false] {
        let data = tempfile::tempdir().unwrap();
        let mut cluster = TcpQuorum::new(3);
        let mut nodes: BTreeMap<i32, RunningController> =
            (1..=3).map(|id| (id, cluster.start(id, data.path()))).collect();
        let active = cluster.set_config("1");
        let node = nodes.remove(&active.0).unwrap();
        if is_clean {
            cluster.shutdown(node).unwrap();
        } else {
            node.crash();
        }
        for node in nodes.values() {
            assert!(eventually(|| published_config(node).as_deref() == Some("1")));
        }
        assert_ne!(cluster.set_config("2"), active);
        // The stopped controller restarts and catches up.
        let restarted = cluster.start(active.0, data.path());
        assert!(eventually(|| published_config(&restarted).as_deref() == Some("2")));
    }
}

#[test]
fn a_directory_in_use_is_rejected_and_its_node_keeps_running() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let _node = cluster.start(1, data.path());
    let id = cluster.wait_for_active_controller();
    let mut other = TcpQuorum::new(1);
    other.members.get_mut(&1).unwrap().directory = cluster.members[&1].directory;
    let error = match other.try_start(1, data.path()) {
        Ok(_) => panic!("two nodes use one directory"),
        Err(error) => error.to_string(),
    };
    assert!(error.contains("controller-1") && error.contains("another process"), "{error}");
    assert_eq!(set_config(&cluster.client(id), "1").unwrap(), ErrorCode::None);
}

#[test]
fn a_directory_of_another_node_is_rejected() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let stopped = cluster.start(1, data.path());
    cluster.shutdown(stopped).unwrap();
    cluster.members.get_mut(&1).unwrap().id = NodeId(2);
    let error = cluster.try_start(1, data.path()).err().unwrap();
    assert!(matches!(error, StartError::Storage(_)));
    let text = error.to_string();
    assert!(text.contains("meta.properties") && text.contains("node.id"), "{text}");
}

#[test]
fn an_unformatted_directory_is_rejected() {
    let data = tempfile::tempdir().unwrap();
    let cluster = TcpQuorum::new(1);
    let error = cluster.start_unformatted(data.path());
    assert!(error.to_string().contains("format"), "{error}");
    assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0, "no file was created");
}
