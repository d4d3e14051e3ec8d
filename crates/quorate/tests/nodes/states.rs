//! Nodes with states through the public API, and the suite for a user's state.

use std::assert_matches;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::health::HealthCheck;
use quorate::metadata::PartitionId;
use quorate::routing::{Retry, Routes};
use quorate::store::{
    CheckpointJob, Entry, Freshness, PartitionState, PartitionStateSuite, StateViolation, States,
    Store, StoreError, WriteIds,
};
use quorate::types::{Address, NodeId, Offset};
use quorate::{HttpServer, RunningBroker};
use quorate_store::Hello;
use quorate_test_support::TIMEOUT;
use tokio::runtime;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::common::eventually;
use crate::store::{Site, greet, http_get, loopback};

const CORRECT: u8 = 0;
const RANDOM: u8 = 1;
const FORGETFUL: u8 = 2;
const SHARED: u8 = 3;
const STRICT: u8 = 4;
const READS_EPOCH: u8 = 5;

/// Counts its commands, with one mistake. The command `fail N` fails on the node N. Each command is
/// also the key that it changes.
struct Counter<const MISTAKE: u8> {
    count: Arc<AtomicU64>,
    scratch: PathBuf,
    last: Bytes,
}

impl<const MISTAKE: u8> PartitionState for Counter<MISTAKE> {
    fn restore(scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Self> {
        assert_eq!(fs::read_dir(scratch)?.count(), 0);
        fs::write(scratch.join("file"), "own bytes")?;
        let mut bytes = [0; 8];
        checkpoint
            .filter(|_| MISTAKE != FORGETFUL)
            .map_or(Ok(()), |it| it.read_exact(&mut bytes))?;
        Ok(Counter {
            count: Arc::new(u64::from_be_bytes(bytes).into()),
            scratch: scratch.into(),
            last: Bytes::new(),
        })
    }

    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        let node = command.data.strip_prefix(b"fail ").map(String::from_utf8_lossy);
        if node.is_some_and(|node| self.scratch.iter().any(|part| *part == *node)) {
            return Err(io::Error::other("this machine is broken"));
        }
        assert!(MISTAKE != STRICT || command.data != "b");
        self.last = command.data.clone();

        let step = if MISTAKE == READS_EPOCH { 1 + command.token.epoch.0 as u64 } else { 1 };
        let count = self.count.fetch_add(step, Ordering::Relaxed) + step;
        Ok(if MISTAKE == RANDOM { format!("{:?}", self.scratch) } else { count.to_string() }.into())
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<MISTAKE>> {
        let count =
            if MISTAKE == SHARED { self.count.clone() } else { Arc::new(self.get().into()) };
        Ok(move |writer: &mut dyn Write| {
            writer.write_all(&count.load(Ordering::Relaxed).to_be_bytes())
        })
    }

    fn take_changed_keys(&mut self) -> Vec<Bytes> {
        vec![std::mem::take(&mut self.last)]
    }
}

impl<const MISTAKE: u8> Counter<MISTAKE> {
    fn get(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

#[test]
fn the_suite_names_the_duty_that_a_state_breaks() {
    fn run<const MISTAKE: u8>() -> Result<(), StateViolation> {
        let directory = tempfile::tempdir().unwrap();
        PartitionStateSuite::new(directory.path(), ["a", "b"], Counter::<MISTAKE>::get).run()
    }
    assert_eq!(run::<CORRECT>(), Ok(()));
    assert_matches!(run::<RANDOM>(), Err(StateViolation::NotDeterministic(_)));
    assert_matches!(run::<FORGETFUL>(), Err(StateViolation::IncompleteCheckpoint(_)));
    assert_matches!(run::<SHARED>(), Err(StateViolation::DisturbedCheckpoint(_)));
    assert_matches!(run::<STRICT>(), Err(StateViolation::Failed(_)));
    assert_matches!(run::<READS_EPOCH>(), Err(StateViolation::DependsOnToken(_)));
}

type Node = (States<Counter<CORRECT>>, RunningBroker);

async fn start(site: &Site, id: i32) -> Node {
    States::start(site.spec(id), loopback()).await.unwrap()
}

/// The nodes have the ids from 11 on.
async fn submit(routes: &Routes, nodes: &[Node], command: impl Into<Bytes>) -> (NodeId, Bytes) {
    let (id, command) = (WriteIds::new().next_id(), command.into());
    let submit = routes.call("t", 0, async |route| {
        let result =
            nodes[route.node.0 as usize - 11].0.submit(route.partition(), id, command.clone());
        Retry::if_retriable(result.await.map(|(_, reply)| (route.node, reply)))
    });
    timeout(TIMEOUT, submit).await.unwrap().unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_state_fails_only_there_hands_over_and_no_command_is_skipped() {
    let site = Site::start().await;
    let server = HttpServer::bind(&Address::new("127.0.0.1", 0)).unwrap();
    let address = server.address();
    let first = States::start(site.spec(11), loopback().with_http_server(server)).await.unwrap();
    let nodes = [first, start(&site, 12).await, start(&site, 13).await];
    let (routes, partition) = site.create_topic(&[11, 12, 13]).await;
    assert_eq!(submit(&routes, &nodes, "a").await, (NodeId(11), "1".into()));

    let alerts = include_str!("../../../../deploy/monitoring/alerts.yml");
    let metrics = http_get(address, "/metrics");
    for name in alerts.split([' ', '(']).filter(|word| word.starts_with("quorate_store_")) {
        assert!(metrics.contains(&format!("\n{name}{{")), "an alert needs {name}");
    }

    let next = routes.call_follower(partition, async |route| {
        let entries = nodes[route.node.0 as usize - 11].0.next(partition, None).await;
        Retry::if_retriable(entries.map(|entries| (route.node, entries)))
    });
    let (follower, entries) = timeout(TIMEOUT, next).await.unwrap().unwrap().unwrap();
    assert_eq!((follower == NodeId(11), &entries[0].data[..]), (false, &b"a"[..]));

    let (leader, reply) = submit(&routes, &nodes, "fail 11").await;
    assert_eq!((leader == NodeId(11), &reply[..]), (false, &b"2"[..]));
    let failed = format!("quorate_store_state_failed{{partition=\"{partition}\"}} 1");
    assert!(http_get(address, "/metrics").contains(&failed));

    // The panic of a read belongs to its caller.
    let states = nodes[leader.0 as usize - 11].0.clone();
    let panics =
        async move { states.read(partition, Freshness::Any, |_| panic!("a bad query")).await };
    assert!(tokio::spawn(panics).await.unwrap_err().is_panic());
    assert_eq!(submit(&routes, &nodes, "b").await, (leader, "3".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_looks_again_only_after_the_commands_that_name_its_key() {
    let site = Site::start().await;
    let nodes = [start(&site, 11).await];
    let (routes, partition) = site.create_topic(&[11]).await;
    submit(&routes, &nodes, "first").await;

    let (looks, mut looked) = mpsc::unbounded_channel();
    let waits = [None, Some(&b"mine"[..])].map(|key| {
        let (states, looks) = (nodes[0].0.clone(), looks.clone());
        let find = move |counter: &Counter<CORRECT>| {
            looks.send((key, counter.get())).unwrap();
            Some(counter.get()).filter(|count| *count > 2)
        };
        tokio::spawn(async move { states.wait(partition, Freshness::Latest, key, find).await })
    });
    for _ in &waits {
        assert_eq!(looked.recv().await.unwrap().1, 1);
    }

    for command in ["other", "other", "mine"] {
        submit(&routes, &nodes, command).await;
    }
    for (wait, count) in waits.into_iter().zip([3, 4]) {
        let (token, found) = wait.await.unwrap().unwrap();
        assert_eq!((token.unwrap().offset, found), (Offset(count - 1), Some(count as u64)));
    }
    let later = Vec::from_iter(std::iter::from_fn(|| looked.try_recv().ok()));
    assert_eq!(later, [(None, 2), (None, 3), (Some(&b"mine"[..]), 4)]);

    let entries = nodes[0].0.entries(partition, Freshness::Latest, Offset(3), 100).await.unwrap();
    assert_eq!(entries[0].data, "mine");
}

#[tokio::test(flavor = "multi_thread")]
async fn random_replies_are_named_and_stop_a_replay_until_the_printed_command_accepts_them() {
    let site = Site::start().await;
    let start =
        async |id| States::<Counter<RANDOM>>::start(site.spec(id), loopback()).await.unwrap();
    let (leader, follower) = (start(11).await, start(12).await);
    let (routes, partition) = site.create_topic(&[11, 12]).await;
    let submit = async |states: &States<Counter<RANDOM>>| {
        let id = WriteIds::new().next_id();
        let call = routes
            .call("t", 0, async |_| Retry::if_retriable(states.submit(partition, id, "a").await));
        timeout(TIMEOUT, call).await.unwrap().unwrap().unwrap()
    };
    let health = HealthCheck::new(&site.controller.address).with_non_redundant_ignored(true);
    let find_problem = async |without: Option<NodeId>, text: &str| loop {
        let found = match without {
            Some(node) => health.without_node(node).await,
            None => health.cluster().await,
        };
        if let Some(problem) = found.problems.into_iter().find(|it| it.summary.contains(text)) {
            return problem.summary;
        }
        sleep(Duration::from_millis(50)).await;
    };

    submit(&leader.0).await;
    timeout(TIMEOUT, find_problem(None, "on broker 12 has given other replies")).await.unwrap();
    timeout(TIMEOUT, find_problem(Some(NodeId(11)), "has the last state")).await.unwrap();

    // The leader has written a checkpoint for the follower, so only a later command is replayed.
    submit(&leader.0).await;
    follower.1.shutdown().await.unwrap();
    leader.1.shutdown().await.unwrap();
    let (states, _broker) = start(11).await;
    let advice = timeout(TIMEOUT, find_problem(None, "on broker 11 has stopped")).await.unwrap();
    let read = states.read(partition, Freshness::Any, Counter::get).await;
    assert_eq!(read, Err(StoreError::StateUnavailable));

    let (key, value) = advice.split("--set ").nth(1).unwrap().split_once('=').unwrap();
    site.set_topic_config(key, value.trim_end_matches(['`', '.'])).await;
    let _follower = start(12).await;
    submit(&states).await;
    assert_eq!(states.read(partition, Freshness::Latest, Counter::get).await.unwrap().1, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_returns_from_its_checkpoint_and_never_mixes_with_a_plain_store() {
    let site = Site::start().await;
    let nodes = [start(&site, 11).await];
    let (routes, partition) = site.create_topic(&[11]).await;
    submit(&routes, &nodes, vec![0; 2 << 20]).await;
    let [(states, broker)] = nodes;
    assert!(eventually(|| states.progress()[0].state.as_ref().unwrap().checkpoint_bytes > 0));

    let _plain_node =
        Store::start(site.spec(12).with_label("kind", "logs"), loopback()).await.unwrap();
    let hello = Hello { has_states: false, ..site.hello(12, 11) };
    let refusal = greet(&broker, None, &hello.encode()).await.err().unwrap();
    assert!(refusal.contains("only one of the two nodes has states"), "{refusal}");

    broker.shutdown().await.unwrap();
    let refusal = Store::start(site.spec(11), loopback()).await.err().unwrap();
    assert!(refusal.to_string().contains("States::start has started"), "{refusal}");

    let nodes = [start(&site, 11).await];
    assert_eq!(submit(&routes, &nodes, "a").await.1, "2");
    let read = nodes[0].0.read(partition, Freshness::Latest, |counter| counter.scratch.clone());
    let (_, scratch) = read.await.unwrap();
    assert_eq!(fs::read_dir(scratch.parent().unwrap()).unwrap().count(), 1);
}

/// The files below a directory that other accounts can reach and read.
#[cfg(unix)]
fn public_files(path: &Path) -> Vec<PathBuf> {
    use std::os::unix::fs::PermissionsExt;

    match fs::metadata(path) {
        Ok(metadata) if metadata.permissions().mode() & 0o077 == 0 => Vec::new(),
        Ok(metadata) if metadata.is_dir() => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.flat_map(|entry| public_files(&entry.path())).collect()
        }
        Ok(_) => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn other_accounts_can_read_no_file_of_a_node_or_of_its_states() {
    use std::os::unix::fs::PermissionsExt;

    let site = Site::start().await;
    let nodes = [start(&site, 11).await];
    let (routes, partition) = site.create_topic(&[11]).await;
    submit(&routes, &nodes, vec![0; 2 << 20]).await;
    let states = &nodes[0].0;
    assert!(eventually(|| states.progress()[0].state.as_ref().unwrap().checkpoint_bytes > 0));

    // These are the modes under a umask of 022.
    let read = states.read(partition, Freshness::Latest, |counter| counter.scratch.join("file"));
    let directory = &site.spec(11).log_dirs[0];
    fs::set_permissions(read.await.unwrap().1, fs::Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(public_files(directory), [] as [PathBuf; 0]);
}

/// Each callback that has run, with the runtime on which its tasks would run.
static RUNTIMES: Mutex<Vec<(&str, Option<runtime::Id>)>> = Mutex::new(Vec::new());

fn note_runtime(callback: &'static str) {
    let runtime = runtime::Handle::try_current().ok().map(|handle| handle.id());
    RUNTIMES.lock().unwrap().push((callback, runtime));
}

struct Spawner;

impl PartitionState for Spawner {
    fn restore(_: &Path, _: Option<&mut dyn Read>) -> io::Result<Spawner> {
        note_runtime("restore");
        Ok(Spawner)
    }

    fn apply(&mut self, _: &Entry) -> io::Result<Bytes> {
        note_runtime("apply");
        Ok(Bytes::new())
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<>> {
        note_runtime("checkpoint");
        Ok(|_: &mut dyn Write| {
            note_runtime("job");
            Ok(())
        })
    }
}

impl Drop for Spawner {
    fn drop(&mut self) {
        note_runtime("drop");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tasks_of_a_state_run_on_the_runtime_that_has_started_the_node() {
    let site = Site::start().await;
    let (states, _broker) = States::<Spawner>::start(site.spec(11), loopback()).await.unwrap();
    let (routes, partition) = site.create_topic(&[11]).await;
    let id = WriteIds::new().next_id();
    let submit = routes.call("t", 0, async |_| {
        Retry::if_retriable(states.submit(partition, id, vec![0; 2 << 20]).await)
    });
    timeout(TIMEOUT, submit).await.unwrap().unwrap().unwrap();
    assert!(eventually(|| states.progress()[0].state.as_ref().unwrap().checkpoint_bytes > 0));
    states.read(partition, Freshness::Latest, |_| note_runtime("read")).await.unwrap();

    // The node drops a refused read with all that it has captured.
    let (unknown, captured) = (PartitionId::new(partition.topic, 9), Spawner);
    states.read(unknown, Freshness::Any, move |_| drop(captured)).await.unwrap_err();

    // The other dropped value is the state that has verified the checkpoint.
    let count = |name| RUNTIMES.lock().unwrap().iter().filter(|(it, _)| *it == name).count();
    assert!(eventually(|| count("drop") == 2));
    assert!(["restore", "apply", "checkpoint", "job", "read"].map(count).iter().all(|it| *it > 0));
    let own = Some(runtime::Handle::current().id());
    let mut elsewhere = RUNTIMES.lock().unwrap().clone();
    elsewhere.retain(|(_, runtime)| *runtime != own);
    assert_eq!(elsewhere, []);
}
