//! Diverged logs are never mixed: emptied directories, other deployments, old directories.

use std::path::Path;
use std::sync::{Mutex, Once};
use std::time::Duration;
use std::{fs, io};

use quorate_client::{Connection, ConnectionConfig};
use quorate_protocol::codec::Message;
use quorate_protocol::extensions::ServiceRequestData;
use quorate_protocol::messages::EnvelopeRequest;
use quorate_service::prelude::*;
use quorate_service::{DirectoryError, StartError, backup_from_directory, restore};
use quorate_types::ErrorCode;
use tempfile::TempDir;

use crate::common::{Words, bootstrap_alone, peers, read_words, start_node};

/// The warnings of all nodes in this process.
static WARNINGS: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct WarningWriter;

impl io::Write for WarningWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        WARNINGS.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn record_warnings() {
    static INIT: Once = Once::new();
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    INIT.call_once(|| subscriber.with_writer(|| WarningWriter).init());
}

/// Waits for a warning with all of these parts. Returns how many there are.
pub async fn wait_for_warning(parts: &[&str]) -> usize {
    for _ in 0..600 {
        let warnings = String::from_utf8_lossy(&WARNINGS.lock().unwrap()).into_owned();
        let matches = |line: &&str| parts.iter().all(|part| line.contains(part));
        match warnings.lines().filter(matches).count() {
            0 => tokio::time::sleep(Duration::from_millis(50)).await,
            count => return count,
        }
    }
    panic!("no warning with {parts:?} in {}", String::from_utf8_lossy(&WARNINGS.lock().unwrap()));
}

/// The entries of a list with these ids.
fn select(peers: &Peers, ids: &[usize]) -> Peers {
    let text = peers.to_string();
    let entries: Vec<&str> = text.split(',').collect();
    ids.iter().map(|id| entries[id - 1]).collect::<Vec<_>>().join(",").parse().unwrap()
}

fn cluster_id(directory: &Path) -> String {
    let properties = fs::read_to_string(directory.join("meta.properties")).unwrap();
    properties.lines().find_map(|line| line.strip_prefix("cluster.id=")).unwrap().to_owned()
}

async fn start_all(directory: &TempDir, peers: &Peers) -> Vec<RunningService<Words>> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(directory, id, peers).await);
    }
    nodes
}

async fn wait_for_voters(node: &RunningService<Words>, count: usize) {
    let metric = format!("raftmetrics_number_of_voters {count}");
    let joined = async {
        while !node.metrics().await.unwrap().contains(&metric) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), joined).await.unwrap();
}

async fn join(
    id: i32,
    directory: &Path,
    peers: &Peers,
) -> Result<RunningService<Words>, StartError> {
    let spec = ServiceSpec::new(Words, NodeId(id), directory, peers);
    spec.with_start_mode(StartMode::JoinOnly).start().await
}

fn directory_error<T>(result: Result<T, StartError>) -> DirectoryError {
    match result.err().expect("an error") {
        StartError::Directory(error) => error,
        error => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_began_alone_does_not_bootstrap_again_with_an_emptied_directory() {
    let directory = TempDir::new().unwrap();
    let all = peers(1..=3);
    let alone = select(&all, &[1]);
    let files = directory.path().join("1");
    bootstrap_alone(Words, &alone, &files).await;
    let first = ServiceSpec::new(Words, NodeId(1), &files, &alone).start().await.unwrap();
    let mut others = Vec::new();
    for id in 2..=3 {
        let files = directory.path().join(id.to_string());
        others.push(join(id, &files, &select(&all, &[1, id as usize])).await.unwrap());
    }
    for node in &others {
        wait_for_voters(node, 3).await;
    }
    first.submit("alice".into()).await.unwrap();
    drop(first);
    let bootstrapped = cluster_id(&files);
    let standalone = ServiceSpec::new(Words, NodeId(1), &files, &alone);
    let refused = standalone.with_start_mode(StartMode::Standalone).start().await;
    assert!(matches!(refused, Err(StartError::InvalidConfig { .. })), "it has other voters now");
    assert_eq!(cluster_id(&files), bootstrapped, "a member does not bootstrap again");
    fs::remove_dir_all(&files).unwrap();

    let as_always =
        directory_error(ServiceSpec::new(Words, NodeId(1), &files, &alone).start().await);
    assert!(matches!(as_always, DirectoryError::EmptyAndAlone { .. }), "{as_always}");
    assert!(!files.exists(), "a refusal changes nothing");

    // The error says to add the others to the peers.
    let first = ServiceSpec::new(Words, NodeId(1), &files, &all).start().await.unwrap();
    first.submit("bob".into()).await.unwrap();
    for node in others.iter().chain([&first]) {
        assert_eq!(read_words(node).await, ["alice", "bob"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_node_has_no_peers_and_cannot_be_joined() {
    record_warnings();
    let directory = TempDir::new().unwrap();
    let all = peers(1..=2);
    let first_files = directory.path().join("1");
    let second_files = directory.path().join("2");

    let spec = ServiceSpec::new(Words, NodeId(1), &first_files, &all);
    let refused = spec.with_start_mode(StartMode::Standalone).start().await;
    assert!(matches!(refused, Err(StartError::InvalidConfig { .. })));
    assert!(!first_files.exists(), "a refusal changes nothing");

    let _first = start_node(&directory, 1, &select(&all, &[1])).await;
    let _second = join(2, &second_files, &all).await.unwrap();
    wait_for_warning(&["runs standalone", &select(&all, &[1]).to_string()[2..]]).await;
    assert_eq!(cluster_id(&second_files), "Words.empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_other_voters_cannot_run_standalone() {
    let directory = TempDir::new().unwrap();
    let all = peers(1..=2);
    let start = |id| start_node(&directory, id, &all);
    let (first, second) = tokio::join!(start(1), start(2));
    first.submit("shared".into()).await.unwrap();
    drop((first, second));

    let spec = ServiceSpec::new(Words, NodeId(1), directory.path().join("1"), &select(&all, &[1]));
    let refused = spec.with_start_mode(StartMode::Standalone).start().await;
    assert!(refused.is_err_and(|error| error.to_string().contains("node 2 is a voter")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_node_neither_bootstraps_alone_by_itself_nor_joins() {
    let old = TempDir::new().unwrap();
    let new = TempDir::new().unwrap();
    let all = peers(1..=2);
    let alone = select(&all, &[1]);
    let backup = old.path().join("backup");
    let node = start_node(&old, 1, &alone).await;
    node.submit("kept".into()).await.unwrap();
    node.backup(&backup).await.unwrap();
    drop(node);
    let first_files = new.path().join("1");
    let second_files = new.path().join("2");
    restore::<Words>(&backup, NodeId(1), &first_files).unwrap();
    restore::<Words>(&backup, NodeId(2), &second_files).unwrap();

    let error =
        directory_error(ServiceSpec::new(Words, NodeId(1), &first_files, &alone).start().await);
    assert!(matches!(error, DirectoryError::RestoredAndAlone { .. }), "{error}");
    let error = directory_error(join(2, &second_files, &all).await);
    assert!(matches!(error, DirectoryError::RestoredAndJoining { .. }), "{error}");

    // The errors say to bootstrap with the one, and to empty the other.
    bootstrap_alone(Words, &alone, &first_files).await;
    let _first = ServiceSpec::new(Words, NodeId(1), &first_files, &alone).start().await.unwrap();
    fs::remove_dir_all(&second_files).unwrap();
    let second = join(2, &second_files, &all).await.unwrap();
    assert_eq!(read_words(&second).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_a_second_process_that_advertises_the_address_of_a_node_does_not_displace_it() {
    record_warnings();
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let mut nodes = start_all(&directory, &peers).await;
    nodes[2].read().await.unwrap();
    drop(nodes.pop());

    // It runs on another machine, and removes the entry of the node that is down.
    let files = directory.path().join("second");
    let spec = ServiceSpec::new(Words, NodeId(3), files, &peers);
    let _second = spec.with_bind_address("127.0.0.1:0").start().await.unwrap();
    wait_for_voters(&nodes[0], 2).await;

    let _third = start_node(&directory, 3, &peers).await;
    wait_for_warning(&["another process", &select(&peers, &[3]).to_string()[2..]]).await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    wait_for_voters(&nodes[0], 3).await;
    let offset = nodes[0].read().await.unwrap().end;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(nodes[0].read().await.unwrap().end, offset, "the voters still change");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_deployment_at_a_known_address_is_rejected() {
    record_warnings();
    let a_files = TempDir::new().unwrap();
    let b_files = TempDir::new().unwrap();
    let a_peers = peers(1..=3);
    let b_peers = peers(1..=3);
    let mut a = start_all(&a_files, &a_peers).await;
    let mut b = start_all(&b_files, &b_peers).await;
    b[2].submit("b".into()).await.unwrap();
    // The log of A is longer, so its leader could extend that of B.
    for _ in 0..5 {
        a[2].submit("a".into()).await.unwrap();
    }
    assert_eq!(read_words(&b[2]).await, ["b"]);
    drop((a.pop(), b.pop()));

    let moved = format!("{},{}", select(&b_peers, &[1, 2]), select(&a_peers, &[3]));
    let moved = start_node(&b_files, 3, &moved.parse().unwrap()).await;
    let ids = [&a_files, &b_files].map(|files| cluster_id(&files.path().join("1")));
    assert_ne!(ids[0], ids[1]);
    wait_for_warning(&[&ids[0], &ids[1]]).await;

    a[0].submit("a".into()).await.unwrap();
    moved.submit("b".into()).await.unwrap();
    assert_eq!(read_words(&moved).await, ["b", "b"]);
    assert_eq!(read_words(&a[1]).await, ["a"; 6]);
    assert_eq!(wait_for_warning(&[&ids[0], &ids[1]]).await, 1, "once a minute");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_does_not_handle_what_a_node_of_another_deployment_forwards() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=1);
    let leader = start_node(&directory, 1, &peers).await;
    leader.read().await.unwrap();
    let address = peers.to_string().replace("1@", "");
    let connection = Connection::open(&address, &ConnectionConfig::default()).await.unwrap();

    let read = ServiceRequestData { kind: ServiceRequestData::READ, ..Default::default() };
    let own = cluster_id(&directory.path().join("1"));
    for (sender, expected) in [(&*own, ErrorCode::None), ("Words.other", ErrorCode::NotController)]
    {
        let forwarded = EnvelopeRequest {
            request_data: read.to_bytes(0).unwrap(),
            request_principal: Some(format!("client@{sender}").into()),
            ..Default::default()
        };
        assert_eq!(connection.send(&forwarded).await.unwrap().error_code, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_nodes_wait_for_the_one_that_may_hold_data_and_name_it() {
    record_warnings();
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let first = start_node(&directory, 1, &peers).await;
    let _second = start_node(&directory, 2, &peers).await;
    let third = select(&peers, &[3]).to_string().replace('@', " at ");
    wait_for_warning(&[&format!("node {third} does not respond")]).await;

    let _third = start_node(&directory, 3, &peers).await;
    first.submit("in time".into()).await.unwrap();
    assert_eq!(read_words(&first).await, ["in time"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_restore_of_a_backup_is_a_new_deployment_that_rejects_old_directories() {
    record_warnings();
    let original = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let backup = original.path().join("backup");
    let node = start_node(&original, 1, &select(&peers, &[1])).await;
    node.submit("kept".into()).await.unwrap();
    node.backup(&backup).await.unwrap();
    drop(node);

    let monday = TempDir::new().unwrap();
    let friday = TempDir::new().unwrap();
    for (files, word) in [(&monday, "monday"), (&friday, "friday")] {
        for id in 1..=3 {
            restore::<Words>(&backup, NodeId(id), files.path().join(id.to_string())).unwrap();
        }
        let nodes = start_all(files, &peers).await;
        nodes[0].submit(word.into()).await.unwrap();
        for node in &nodes {
            assert_eq!(read_words(node).await, ["kept", word]);
        }
    }

    let first = start_node(&friday, 1, &peers).await;
    let _second = start_node(&friday, 2, &peers).await;
    let old = start_node(&monday, 3, &peers).await;
    let ids = [&monday, &friday].map(|files| cluster_id(&files.path().join("3")));
    wait_for_warning(&[&ids[0], &ids[1]]).await;
    assert_eq!(read_words(&first).await, ["kept", "friday"]);

    // The old directory is as it was.
    drop(old);
    backup_from_directory::<Words>(monday.path().join("3"), &backup).unwrap();
    let copy = TempDir::new().unwrap();
    let alone = crate::common::peers(1..=1);
    restore::<Words>(&backup, NodeId(1), copy.path().join("1")).unwrap();
    bootstrap_alone(Words, &alone, &copy.path().join("1")).await;
    let copy = start_node(&copy, 1, &alone).await;
    assert_eq!(read_words(&copy).await, ["kept", "monday"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_service_or_with_outdated_properties_is_refused() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=1);
    let node = start_node(&directory, 1, &peers).await;
    node.submit("kept".into()).await.unwrap();
    drop(node);
    let files = directory.path().join("1");
    let id = cluster_id(&files);
    let path = files.join("meta.properties");
    let properties = fs::read_to_string(&path).unwrap();

    for (cluster_id, reason) in [
        (&*id.replace("Words", "Numbers"), "belongs to Numbers, not to the service Words"),
        ("Words.empty", "its meta.properties is older"),
    ] {
        fs::write(&path, properties.replace(&id, cluster_id)).unwrap();
        let error =
            directory_error(ServiceSpec::new(Words, NodeId(1), &files, &peers).start().await);
        assert!(error.to_string().contains(reason), "{error}");
    }
}
