//! The epochs and offsets of a restored service are above those of the earlier deployments.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_service::prelude::*;
use quorate_service::{backup_from_directory, restore};
use tempfile::TempDir;

use crate::common::peers;

/// The smallest margins of a recovery.
const EPOCH_MARGIN: i32 = 1_000;
const OFFSET_MARGIN: i64 = 100_000_000;

/// Hands out fencing tokens, and remembers the last one.
struct Tokens;

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Token {
    epoch: i32,
    offset: i64,
}

impl StateMachine for Tokens {
    type State = Token;
    type Record = Token;
    type Request = ();
    type Response = Token;

    fn apply(last: &mut Token, token: &Token) {
        *last = *token;
    }

    fn snapshot(last: Token) -> impl Iterator<Item = Token> + Send + 'static {
        std::iter::once(last)
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, (): &()) -> Result<Token, EarlyReturn> {
        let token = Token { epoch: changes.epoch().0, offset: changes.next_offset().0 };
        changes.push(token)?;
        Ok(token)
    }
}

async fn start(directory: &Path, id: i32, peers: &Peers) -> RunningService<Tokens> {
    let spec = ServiceSpec::new(Tokens, NodeId(id), directory.join(id.to_string()), peers);
    spec.start().await.unwrap()
}

async fn start_alone(directory: &Path) -> RunningService<Tokens> {
    let spec = ServiceSpec::new(Tokens, NodeId(1), directory, &peers([1]));
    spec.with_start_mode(StartMode::Standalone).start().await.unwrap()
}

async fn restore_alone(backup: &Path, directory: PathBuf) -> RunningService<Tokens> {
    restore::<Tokens>(backup, NodeId(1), &directory).unwrap();
    start_alone(&directory).await
}

/// Takes a backup of a new service, which then continues until epoch 5. Returns its last token.
async fn back_up_and_continue(directory: &Path, backup: &Path) -> Token {
    let mut last = Token::default();
    while last.epoch < 5 {
        let node = start_alone(directory).await;
        last = node.submit(()).await.unwrap();
        if !backup.exists() {
            node.backup(backup).await.unwrap();
        }
        node.shutdown().await.unwrap();
    }
    last
}

#[track_caller]
fn assert_rises(before: Token, after: Token) {
    let has_risen = after.epoch > before.epoch && after.offset > before.offset;
    assert!(has_risen, "{after:?} follows {before:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_agree_on_the_raised_tokens_whenever_they_restore_or_join() {
    let root = TempDir::new().unwrap();
    let root = root.path();
    let backup = root.join("backup");
    let old = back_up_and_continue(&root.join("old"), &backup).await;

    // The margins follow the clock, and these nodes are restored in different seconds.
    let addresses = peers(1..=3);
    let mut nodes = Vec::new();
    for id in [2, 1, 3] {
        restore::<Tokens>(&backup, NodeId(id), root.join(id.to_string())).unwrap();
        nodes.push(start(root, id, &addresses).await);
    }
    let first = nodes[0].submit(()).await.unwrap();
    assert!(first.epoch > old.epoch + EPOCH_MARGIN, "{first:?} follows {old:?}");
    assert!(first.offset > old.offset + OFFSET_MARGIN, "{first:?} follows {old:?}");

    // A node with a new disk loads the restored snapshot from the leader.
    nodes.pop().unwrap().shutdown().await.unwrap();
    fs::remove_dir_all(root.join("3")).unwrap();
    nodes.push(start(root, 3, &addresses).await);
    for node in &nodes {
        let read = node.read().await.unwrap();
        assert!(read.state == first && read.end.0 > first.offset, "{read:?}");
    }

    // The files have the same numbers, and a restart does not raise them again.
    drop(nodes);
    for id in 1..=3 {
        let copy = root.join(format!("backup-{id}"));
        let end = backup_from_directory::<Tokens>(root.join(id.to_string()), copy).unwrap();
        assert!((first.offset..first.offset + 100).contains(&end.offset.0), "{end}");
    }
    let nodes = [start(root, 1, &addresses).await, start(root, 2, &addresses).await];
    let _third = start(root, 3, &addresses).await;
    let second = nodes[1].submit(()).await.unwrap();
    assert_rises(first, second);
    assert!(second.epoch < first.epoch + EPOCH_MARGIN, "{second:?} follows {first:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_further_restore_raises_the_tokens_again() {
    let root = TempDir::new().unwrap();
    let root = root.path();
    let [original, later] = ["original", "later"].map(|name| root.join(name));
    let mut last = back_up_and_continue(&root.join("old"), &original).await;

    // A deployment that was restored from the later backup is ahead of the clock.
    for (index, backup) in [&original, &original, &later, &later].into_iter().enumerate() {
        let node = restore_alone(backup, root.join(index.to_string())).await;
        let token = node.submit(()).await.unwrap();
        assert_rises(last, token);
        assert_eq!(node.leadership().epoch().map(|epoch| epoch.0), Some(token.epoch));
        last = token;

        if index == 1 {
            node.backup(&later).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_start_that_was_interrupted_before_its_last_write_can_be_repeated() {
    let root = TempDir::new().unwrap();
    let root = root.path();
    let backup = root.join("backup");
    let old = back_up_and_continue(&root.join("old"), &backup).await;

    // `meta.properties` is replaced last, so its temporary name makes exactly that write fail.
    let directory = root.join("1");
    restore::<Tokens>(&backup, NodeId(1), &directory).unwrap();
    let obstacle = directory.join("meta.properties.tmp");
    fs::create_dir(&obstacle).unwrap();
    let spec = ServiceSpec::new(Tokens, NodeId(1), &directory, &peers([1]));
    assert!(spec.with_start_mode(StartMode::Standalone).start().await.is_err());
    fs::remove_dir(obstacle).unwrap();

    let node = start_alone(&directory).await;
    assert_eq!(node.read().await.unwrap().state.epoch, 1);
    assert_rises(old, node.submit(()).await.unwrap());
}
