//! Services whose own code is slow, or writes records that it cannot read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_service::RequestError;
use quorate_service::prelude::*;
use quorate_types::Epoch;
use tempfile::TempDir;

use crate::bootstrap::{record_warnings, wait_for_warning};
use crate::common::{bootstrap_alone, peers};

/// Twice the fetch timeout.
const BLOCK: Duration = Duration::from_secs(4);

/// A call of `snapshot` for the state `SLOW` blocks while a test holds this lock.
static SNAPSHOT_GATE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
static BLOCKED_SNAPSHOTS: AtomicUsize = AtomicUsize::new(0);
const SLOW: &str = "slow";

/// Remembers the last text.
#[derive(Clone, Default)]
struct Faulty {
    tick_interval: Option<Duration>,
    blocked_epochs: Arc<Mutex<BTreeSet<Epoch>>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Change {
    Set {
        text: String,
    },
    /// serde cannot read integer keys in an internally tagged enum.
    Unreadable {
        by_id: BTreeMap<u32, String>,
    },
}

impl StateMachine for Faulty {
    type State = String;
    type Record = Change;
    type Request = String;
    type Response = ();

    fn apply(state: &mut String, change: &Change) {
        if let Change::Set { text } = change {
            text.clone_into(state);
        }
    }

    fn snapshot(text: String) -> impl Iterator<Item = Change> + Send + 'static {
        if text.starts_with(SLOW) {
            BLOCKED_SNAPSHOTS.fetch_add(1, Ordering::SeqCst);
            drop(SNAPSHOT_GATE.blocking_lock());
        }
        std::iter::once(Change::Unreadable { by_id: [(1, text)].into() })
    }

    #[allow(clippy::disallowed_methods, reason = "blocking is the fault")]
    fn handle(&self, changes: &mut Changes<'_, Self>, text: &String) -> Result<(), EarlyReturn> {
        if text == "block" {
            self.blocked_epochs.lock().insert(changes.epoch());
            std::thread::sleep(BLOCK);
        }
        changes.push(Change::Set { text: text.clone() })
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.tick_interval
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_blocks_and_cannot_be_read_costs_neither_requests_nor_the_log() {
    let directory = TempDir::new().unwrap();
    let peers = peers([1]);
    let path = directory.path().join("1");
    bootstrap_alone(Faulty::default(), &peers, &path).await;
    let start = || ServiceSpec::new(Faulty::default(), NodeId(1), &path, &peers).start();
    let node = start().await.unwrap();

    let gate = SNAPSHOT_GATE.lock().await;
    while BLOCKED_SNAPSHOTS.load(Ordering::SeqCst) == 0 {
        node.submit(SLOW.repeat(250_000)).await.unwrap();
    }
    node.submit("last".into()).await.unwrap();
    drop(gate);

    let backup = directory.path().join("backup");
    let error = node.backup(&backup).await.unwrap_err().to_string();
    assert!(error.contains("cannot read the record"), "{error}");
    assert!(!backup.exists());

    node.shutdown().await.unwrap();
    assert_eq!(start().await.unwrap().read().await.unwrap().state, "last");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_blocks_at_most_three_leaders() {
    record_warnings();
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let service = Faulty::default();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let path = directory.path().join(id.to_string());
        nodes.push(
            ServiceSpec::new(service.clone(), NodeId(id), path, &peers).start().await.unwrap(),
        );
    }
    nodes[0].submit("first".into()).await.unwrap();

    // A leader can also wake up before the others have elected its successor.
    let result = nodes[0].submit("block".into()).await;
    assert!(matches!(result, Ok(()) | Err(RequestError::OutcomeUnknown)), "{result:?}");
    nodes[0].submit("last".into()).await.unwrap();
    assert!(service.blocked_epochs.lock().len() <= 3, "{:?}", service.blocked_epochs);
    wait_for_warning(&["Faulty::handle", "has taken"]).await;
}

#[tokio::test]
async fn a_tick_interval_of_zero_is_refused() {
    let directory = TempDir::new().unwrap();
    let service = Faulty { tick_interval: Some(Duration::ZERO), ..Faulty::default() };
    let spec = ServiceSpec::new(service, NodeId(1), directory.path(), &peers(1..=3));

    let error = spec.start().await.err().unwrap().to_string();
    assert!(error.contains("tick_interval must be at least 1 ms"), "{error}");
}
