//! Backups of running and of lost services, on real sockets and files.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_service::prelude::*;
use quorate_service::{BackupError, ServiceRequestId, backup_from_directory, restore};
use tempfile::TempDir;

use crate::common::{Response, Words, peers, read_words, start_node};

/// All files below a directory.
fn read_files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => files.extend(self::read_files(&path)),
            false => drop(files.insert(path.display().to_string(), fs::read(&path).unwrap())),
        }
    }
    files
}

async fn start_all(directory: &TempDir, peers: &Peers) -> Vec<RunningService<Words>> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(directory, id, peers).await);
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_last_node_is_restored_from_a_cut_copy_as_the_error_advises() {
    let old = TempDir::new().unwrap();
    let node = start_node(&old, 1, &peers([1])).await;
    for word in ["kept", "damaged", "later"] {
        node.submit(word.into()).await.unwrap();
    }
    node.shutdown().await.unwrap();

    let left = old.path().join("1");
    let segment = left.join("__cluster_metadata-0/00000000000000000000.log");
    let mut bytes = fs::read(&segment).unwrap();
    let word_position = bytes.windows(7).position(|window| window == b"damaged").unwrap();
    bytes[word_position] ^= 1;
    fs::write(&segment, &bytes).unwrap();

    let backup = old.path().join("words.backup");
    let error = backup_from_directory::<Words>(&left, &backup).unwrap_err().to_string();
    let (_, advice) = error.split_once("`truncate -s ").expect(&error);
    let length: usize = advice.split('`').next().unwrap().parse().unwrap();
    fs::write(&segment, &bytes[..length]).unwrap();
    backup_from_directory::<Words>(&left, &backup).unwrap();

    let new = TempDir::new().unwrap();
    for id in 1..=3 {
        restore::<Words>(&backup, NodeId(id), new.path().join(id.to_string())).unwrap();
    }
    let nodes = start_all(&new, &peers(1..=3)).await;
    assert_eq!(read_words(&nodes[0]).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_restored_from_the_only_node_that_is_left() {
    let old = TempDir::new().unwrap();
    let nodes = start_all(&old, &peers(1..=3)).await;
    let id = ServiceRequestId::random();
    let first = nodes[0].submit_with_id(id, "first".into()).await;
    nodes[1].submit("second".into()).await.unwrap();
    let offset = nodes[2].read().await.unwrap().end;
    // The third node has everything, because it could read it.
    drop(nodes);
    fs::remove_dir_all(old.path().join("1")).unwrap();
    fs::remove_dir_all(old.path().join("2")).unwrap();

    let left = old.path().join("3");
    let backup = old.path().join("words.backup");
    let before = read_files(&left);
    let end = backup_from_directory::<Words>(&left, &backup).unwrap();
    assert!(end.offset >= offset);
    assert_eq!(read_files(&left), before);

    let new = TempDir::new().unwrap();
    for id in 1..=3 {
        restore::<Words>(&backup, NodeId(id), new.path().join(id.to_string())).unwrap();
    }
    let addresses = peers(1..=3);
    let nodes = start_all(&new, &addresses).await;
    assert_eq!(read_words(&nodes[0]).await, ["first", "second"]);
    // Version 0.3 needs the inherited mark to keep strangers out after a rollback.
    let meta = fs::read_to_string(new.path().join("1/meta.properties")).unwrap();
    assert!(meta.contains("~closed~"), "{meta}");
    let refused = nodes[0].listen("0.0.0.0:0").unwrap_err();
    assert!(refused.to_string().contains("with_open_access"), "{refused}");
    // A retried request changes nothing, and offsets continue.
    assert_eq!(nodes[1].submit_with_id(id, "first".into()).await, first);
    let third = nodes[2].submit("third".into()).await;
    assert_eq!(third, Ok(Response::Added { count: 3 }));
    assert!(nodes[0].read().await.unwrap().end > end.offset);

    // Its nodes restart, and can be replaced.
    drop(nodes);
    let mut nodes = start_all(&new, &addresses).await;
    assert_eq!(read_words(&nodes[2]).await, ["first", "second", "third"]);
    drop(nodes.remove(0));
    fs::remove_dir_all(new.path().join("1")).unwrap();
    let replaced = start_node(&new, 1, &addresses).await;
    assert_eq!(read_words(&replaced).await, ["first", "second", "third"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_running_service_has_everything_that_was_acknowledged() {
    let old = TempDir::new().unwrap();
    let nodes = start_all(&old, &peers(1..=3)).await;
    let backup = old.path().join("words.backup");
    for (index, node) in nodes.iter().enumerate() {
        nodes[0].submit(format!("word {index}")).await.unwrap();
        node.backup(&backup).await.unwrap();
        let copy = TempDir::new().unwrap();
        restore::<Words>(&backup, NodeId(1), copy.path()).unwrap();
        let alone = peers(1..=1);
        let restored = ServiceSpec::new(Words, NodeId(1), copy.path(), &alone)
            .with_start_mode(StartMode::Standalone)
            .start()
            .await;
        assert_eq!(read_words(&restored.unwrap()).await.len(), index + 1);
    }
    let running = backup_from_directory::<Words>(old.path().join("1"), &backup);
    assert!(running.unwrap_err().to_string().contains("is locked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_of_empty_nodes_elects_no_leader_beside_a_restored_one() {
    let old = TempDir::new().unwrap();
    let new = TempDir::new().unwrap();
    let node = start_node(&old, 1, &peers(1..=1)).await;
    node.submit("kept".into()).await.unwrap();
    let backup = old.path().join("words.backup");
    node.backup(&backup).await.unwrap();

    restore::<Words>(&backup, NodeId(1), new.path().join("1")).unwrap();
    let addresses = peers(1..=3);
    let mut nodes = start_all(&new, &addresses).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(nodes[1].local_state(), None, "there is no leader");
    drop(nodes.remove(1));
    fs::remove_dir_all(new.path().join("2")).unwrap();
    restore::<Words>(&backup, NodeId(2), new.path().join("2")).unwrap();
    nodes.push(start_node(&new, 2, &addresses).await);
    for node in &nodes {
        assert_eq!(read_words(node).await, ["kept"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_same_or_a_restored_deployment_replaces_a_backup() {
    let [old, empty, restored] = [(); 3].map(|()| TempDir::new().unwrap());
    let backup = old.path().join("words.backup");
    let link = old.path().join("link");
    std::os::unix::fs::symlink(&backup, &link).unwrap();
    let node = start_node(&old, 1, &peers(1..=1)).await;
    node.submit("kept".into()).await.unwrap();
    node.backup(&link).await.unwrap();
    let good = fs::read(&backup).unwrap();

    // The log of a new deployment grows beyond the old one.
    let node = start_node(&empty, 1, &peers(1..=1)).await;
    for number in 0..10 {
        node.submit(number.to_string()).await.unwrap();
    }
    let error = node.backup(&backup).await.unwrap_err();
    assert!(error.to_string().contains("was not restored from it"), "{error}");
    assert_eq!(fs::read(&backup).unwrap(), good);

    let addresses = peers(1..=3);
    for id in 1..=3 {
        restore::<Words>(&backup, NodeId(id), restored.path().join(id.to_string())).unwrap();
    }
    for node in &start_all(&restored, &addresses).await {
        node.backup(&backup).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_was_started_from_an_old_copy_does_not_replace_a_backup() {
    let directory = TempDir::new().unwrap();
    let addresses = peers(1..=1);
    let data = directory.path().join("1");
    let backup = directory.path().join("words.backup");
    let node = start_node(&directory, 1, &addresses).await;
    node.submit("first".into()).await.unwrap();
    node.backup(&backup).await.unwrap();
    drop(node);
    let old_copy = read_files(&data);

    let node = start_node(&directory, 1, &addresses).await;
    node.submit("only in the backup".into()).await.unwrap();
    node.backup(&backup).await.unwrap();
    let good = fs::read(&backup).unwrap();
    drop(node);

    // The copy uses the same epoch again, and its log grows beyond the backup.
    read_files(&data).keys().for_each(|path| fs::remove_file(path).unwrap());
    old_copy.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let node = start_node(&directory, 1, &addresses).await;
    for number in 0..10 {
        node.submit(number.to_string()).await.unwrap();
    }
    let running = node.backup(&backup).await;
    drop(node);
    for result in [running, backup_from_directory::<Words>(&data, &backup)] {
        assert!(result.unwrap_err().to_string().contains("has diverged from it"));
    }
    assert_eq!(fs::read(&backup).unwrap(), good);
}

/// Another service.
struct Numbers;

impl StateMachine for Numbers {
    type State = i64;
    type Record = i64;
    type Request = i64;
    type Response = ();

    fn apply(sum: &mut i64, number: &i64) {
        *sum += number;
    }

    fn snapshot(sum: i64) -> impl Iterator<Item = i64> + Send + 'static {
        std::iter::once(sum)
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, number: &i64) -> Result<(), EarlyReturn> {
        changes.push(*number)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_backup_or_directory_is_rejected_and_nothing_is_lost() {
    let old = TempDir::new().unwrap();
    let node = start_node(&old, 1, &peers(1..=1)).await;
    node.submit("kept".into()).await.unwrap();
    let backup = old.path().join("words.backup");
    node.backup(&backup).await.unwrap();
    drop(node);
    let used = old.path().join("1");
    let before = read_files(&used);

    let error = restore::<Words>(&backup, NodeId(1), &used).unwrap_err();
    assert!(matches!(error, BackupError::NotEmpty { .. }), "{error}");
    let error = backup_from_directory::<Numbers>(&used, old.path().join("other")).unwrap_err();
    assert!(error.to_string().contains("cluster.id=Words"), "{error}");
    assert_eq!(read_files(&used), before);

    let new = old.path().join("new");
    let error = restore::<Numbers>(&backup, NodeId(1), &new).unwrap_err();
    let text = "is a backup of the service Words, not of Numbers";
    assert!(error.to_string().ends_with(text), "{error}");
    let bytes = fs::read(&backup).unwrap();
    let damaged = old.path().join("damaged");
    for length in (0..bytes.len()).step_by(7) {
        fs::write(&damaged, &bytes[..length]).unwrap();
        restore::<Words>(&damaged, NodeId(1), &new).unwrap_err();
        let mut flipped = bytes.clone();
        flipped[length] ^= 0x10;
        fs::write(&damaged, &flipped).unwrap();
        let _ = restore::<Words>(&damaged, NodeId(1), &new).map_err(|error| error.to_string());
        if new.exists() {
            panic!("byte {length} of the backup is not checked");
        }
    }
    restore::<Words>(&backup, NodeId(1), &new).unwrap();
}
