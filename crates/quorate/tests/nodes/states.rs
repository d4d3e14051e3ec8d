//! Nodes with states through the public API, and the suite for a user's state.

use std::assert_matches;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate::metadata::PartitionId;
use quorate::routing::{Retry, Routes};
use quorate::store::{
    CheckpointJob, Entry, Freshness, PartitionState, PartitionStateSuite, StateViolation, States,
    Store, WriteIds,
};
use quorate::types::{Address, NodeId};
use quorate::{HttpServer, RunningBroker};
use quorate_store::Hello;
use quorate_test_support::TIMEOUT;
use tokio::runtime;
use tokio::time::timeout;

use crate::common::eventually;
use crate::store::{Site, greet, http_get, loopback};

const CORRECT: u8 = 0;
const RANDOM: u8 = 1;
const FORGETFUL: u8 = 2;
const SHARED: u8 = 3;
const STRICT: u8 = 4;

/// Counts its commands, with one mistake. The command `fail N` fails on the node N.
struct Counter<const MISTAKE: u8> {
    count: Arc<AtomicU64>,
    scratch: PathBuf,
}

impl<const MISTAKE: u8> PartitionState for Counter<MISTAKE> {
    fn restore(scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Self> {
        assert_eq!(fs::read_dir(scratch)?.count(), 0);
        fs::write(scratch.join("file"), "own bytes")?;
        let mut bytes = [0; 8];
        checkpoint
            .filter(|_| MISTAKE != FORGETFUL)
            .map_or(Ok(()), |it| it.read_exact(&mut bytes))?;
        Ok(Counter { count: Arc::new(u64::from_be_bytes(bytes).into()), scratch: scratch.into() })
    }

    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        let node = command.data.strip_prefix(b"fail ").map(String::from_utf8_lossy);
        if node.is_some_and(|node| self.scratch.iter().any(|part| *part == *node)) {
            return Err(io::Error::other("this machine is broken"));
        }
        assert!(MISTAKE != STRICT || !command.data.is_empty());

        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        Ok(if MISTAKE == RANDOM { format!("{:?}", self.scratch) } else { count.to_string() }.into())
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<MISTAKE>> {
        let count =
            if MISTAKE == SHARED { self.count.clone() } else { Arc::new(self.get().into()) };
        Ok(move |writer: &mut dyn Write| {
            writer.write_all(&count.load(Ordering::Relaxed).to_be_bytes())
        })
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
