//! This version continues the store of every release, which is in `tests/formats`.
//!
//! Each store has three nodes, of which the last was killed. Both of its topics have forgotten
//! their first writer. In one of them, the retention has also removed the entries of all writers
//! but the last, so only the header of a segment knows those writers.
//!
//! Since 0.3, the nodes have watermarks, and the killed node has the only replicas of a third
//! topic, whose last entries are in its journal and in no segment. The subdirectory `states` has a
//! second cluster, with a killed node whose first command is only in a checkpoint.
//!
//! Those files never change. `RELEASING.md` says how to add the files of a release.

use std::assert_matches;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quorate::client::Client;
use quorate::metadata::PartitionId;
use quorate::protocol::messages::CreateTopicsRequest;
use quorate::protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use quorate::store::{
    CheckpointJob, Entry, Freshness, PartitionState, States, Store, StoreError, Token, WriteId,
    WriteIds,
};
use quorate::types::{NodeId, Offset, Uuid, WallTime};
use quorate::{BrokerSpec, ControllerSpec, RunningBroker, RunningController};
use quorate_test_support::{TIMEOUT, copy_directory};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::common::eventually;
use crate::store::loopback;

/// The directories contain the controller's address, so the ports are fixed. No other test uses
/// them.
const CONTROLLER: &str = "127.0.0.1:9874";
const CONTROLLER_OF_STATES: &str = "127.0.0.1:9875";

const WHOLE: &str = "whole";
const TRIMMED: &str = "trimmed";
const JOURNALED: &str = "journaled";
const COMMANDS: &str = "commands";

/// Only concurrent syncs go to the journal.
const JOURNALED_PARTITIONS: i32 = 12;
const JOURNALED_ROUNDS: u64 = 3;

/// A partition with at most 100 writers forgets none.
const WRITER_COUNT: u8 = 102;
const LAST_WRITER: u8 = WRITER_COUNT - 1;

struct Cluster {
    controller: RunningController,
    nodes: Vec<(Store, RunningBroker)>,
}

async fn start_controller(root: &Path, address: &str) -> RunningController {
    let mut spec = ControllerSpec::standalone(root.join("controller"), address).unwrap();
    spec.config.broker_session_timeout = Duration::from_secs(3);
    spec.start().await.unwrap()
}

fn node_spec(root: &Path, id: i32, controller: &str) -> BrokerSpec {
    BrokerSpec::new(NodeId(id), root.join(format!("node-{id}")), controller)
        .unwrap()
        .with_address(format!("node-{id}"))
        .with_heartbeat_interval(Duration::from_millis(250))
}

fn partition(controller: &RunningController, topic: &str, index: i32) -> PartitionId {
    let find = || Some(controller.metadata()?.image.topics().by_name(topic)?.id());
    assert!(eventually(|| find().is_some()));
    PartitionId::new(find().unwrap(), index)
}

async fn with_retries<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if error.is_retriable() && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(Duration::from_millis(10)).await;
    }
}

impl Cluster {
    async fn start(root: &Path) -> Cluster {
        let controller = start_controller(root, CONTROLLER).await;
        let starts = [11, 12, 13]
            .map(|id| tokio::spawn(Store::start(node_spec(root, id, CONTROLLER), loopback())));
        let mut nodes = Vec::new();
        for start in starts {
            nodes.push(start.await.unwrap().unwrap());
        }
        Cluster { controller, nodes }
    }

    /// Tries the nodes in turn, until the leader decides.
    async fn write(&self, topic: &str, id: WriteId, data: Bytes) -> Result<Token, StoreError> {
        let partition = partition(&self.controller, topic, 0);
        let mut nodes = self.nodes.iter().cycle();
        with_retries(|| nodes.next().unwrap().0.write(partition, id, data.clone())).await
    }

    /// Writes an entry to all partitions of the last node at once.
    async fn write_journaled(&self, round: u64) {
        let mut writes = JoinSet::new();
        for index in 0..JOURNALED_PARTITIONS {
            let store = self.nodes[2].0.clone();
            let partition = partition(&self.controller, JOURNALED, index);
            let id = WriteId { sequence: round, ..id(0) };
            writes.spawn(async move {
                with_retries(|| store.write(partition, id, journaled(index, round))).await.unwrap()
            });
        }
        writes.join_all().await;
    }

    async fn shutdown(self) {
        for (_, broker) in self.nodes {
            broker.shutdown().await.unwrap();
        }
        self.controller.shutdown().await.unwrap();
    }
}

fn id(writer: u8) -> WriteId {
    let time = WallTime(i64::from(writer));
    WriteId { writer: Uuid::from_bytes([writer; 16]), sequence: 1, time }
}

fn data(writer: u8) -> Bytes {
    format!("entry of writer {writer}").into()
}

fn journaled(index: i32, round: u64) -> Bytes {
    format!("entry {round} of partition {index:02}").into()
}

/// Whether a file whose name contains `kind` has these bytes.
fn is_stored_in(directory: &Path, kind: &str, data: &[u8]) -> bool {
    let files = fs::read_dir(directory).unwrap().map(Result::unwrap);
    files
        .filter(|file| file.file_name().to_string_lossy().contains(kind))
        .any(|file| fs::read(file.path()).unwrap().windows(data.len()).any(|bytes| bytes == data))
}

fn has_entries_only_in_journal(root: &Path) -> bool {
    let node = root.join("node-13");
    let mut last = (0..JOURNALED_PARTITIONS).map(|index| journaled(index, JOURNALED_ROUNDS - 1));
    last.any(|data| {
        is_stored_in(&node, "journal-", &data) && !is_stored_in(&node, ".segment", &data)
    })
}

/// The text of all commands, which is also the reply to each.
struct Transcript(String);

impl PartitionState for Transcript {
    fn restore(_: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Transcript> {
        checkpoint.map_or(Ok(String::new()), io::read_to_string).map(Transcript)
    }

    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        self.0 += &String::from_utf8_lossy(&command.data);
        Ok(self.0.clone().into())
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<>> {
        let text = self.0.clone();
        Ok(move |writer: &mut dyn Write| writer.write_all(text.as_bytes()))
    }
}

async fn submit(
    controller: &RunningController,
    states: &States<Transcript>,
    writer: u8,
    command: &'static str,
) -> Result<Bytes, StoreError> {
    let partition = partition(controller, COMMANDS, 0);
    with_retries(|| states.submit(partition, id(writer), command)).await.map(|(_, reply)| reply)
}

/// The entries up to `last` on one replica, from the start of its log.
async fn read_until(store: &Store, last: Token) -> Vec<Bytes> {
    let progress = store.progress();
    let replica = progress.iter().find(|replica| replica.partition == last.partition).unwrap();

    let mut from = replica.start;
    let mut all = Vec::new();
    while from <= last.offset {
        let entries = store.entries(last.partition, Freshness::After(last), from, 1 << 20);
        for entry in entries.await.unwrap() {
            from = entry.offset + 1;
            all.push(entry.data);
        }
    }
    all
}

fn formats() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats")
}

fn releases() -> Vec<PathBuf> {
    let releases = Vec::from_iter(fs::read_dir(formats()).unwrap().map(|it| it.unwrap().path()));
    assert!(releases.iter().any(|release| has_journal_and_states(release)));
    releases
}

fn has_journal_and_states(release: &Path) -> bool {
    !release.ends_with("0.2")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stores_of_all_releases_keep_their_entries_and_their_writers() {
    for release in releases() {
        let root = TempDir::new().unwrap();
        copy_directory(&release, root.path());
        let cluster = Cluster::start(root.path()).await;

        for (topic, first_kept) in [(WHOLE, 0), (TRIMMED, LAST_WRITER)] {
            let forgotten = cluster.write(topic, id(0), "again".into()).await;
            assert_eq!(forgotten, Err(StoreError::IdTooOld), "{topic}");
            let remembered = cluster.write(topic, id(1), "again".into()).await;
            assert_eq!(remembered.unwrap().offset, Offset(1), "{topic}");

            let new = cluster.write(topic, WriteIds::new().next_id(), "new".into()).await.unwrap();
            let expected =
                Vec::from_iter((first_kept..WRITER_COUNT).map(data).chain(["new".into()]));
            for (store, _) in &cluster.nodes {
                assert_eq!(read_until(store, new).await, expected, "{topic}");
            }
        }

        if has_journal_and_states(&release) {
            assert!(has_entries_only_in_journal(&release));
            assert!(release.join("node-13/watermarks-1").exists());
            cluster.write_journaled(JOURNALED_ROUNDS).await;

            for index in 0..JOURNALED_PARTITIONS {
                let partition = partition(&cluster.controller, JOURNALED, index);
                let store = &cluster.nodes[2].0;
                let entries = store.entries(partition, Freshness::Latest, Offset(0), 1 << 20);
                let found = Vec::from_iter(entries.await.unwrap().into_iter().map(|it| it.data));
                let expected = (0..=JOURNALED_ROUNDS).map(|round| journaled(index, round));
                assert_eq!(found, Vec::from_iter(expected));
            }
        }
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_states_of_all_releases_continue_from_their_checkpoints() {
    for release in releases().into_iter().filter(|release| has_journal_and_states(release)) {
        let root = TempDir::new().unwrap();
        copy_directory(&release.join("states"), root.path());
        let node = root.path().join("node-11");
        assert!(!is_stored_in(&node, ".segment", b"saved"));
        assert!(!is_stored_in(&node, ".checkpoint", b"logged"));

        let controller = start_controller(root.path(), CONTROLLER_OF_STATES).await;
        let spec = node_spec(root.path(), 11, CONTROLLER_OF_STATES);
        let (states, broker) = States::start(spec, loopback()).await.unwrap();

        // The first command is not applied twice, although its reply may have expired by now.
        let retry = submit(&controller, &states, 1, "again").await;
        assert_matches!(retry.as_deref(), Ok(b"saved") | Err(StoreError::AlreadyApplied { .. }));
        assert_eq!(submit(&controller, &states, 3, " new").await.unwrap(), "saved logged new");
        broker.shutdown().await.unwrap();
        controller.shutdown().await.unwrap();
    }
}

async fn create_topic_on(controller: &str, name: &str, partitions: i32, node: i32) {
    let assignments = (0..partitions).map(|partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![node],
        ..Default::default()
    });
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: assignments.collect(),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    Client::connect(controller).await.unwrap().send_to_controller(&request).await.unwrap();
}

async fn write_states(root: &Path) {
    let controller = start_controller(root, CONTROLLER_OF_STATES).await;
    let start = async |config| {
        States::start(node_spec(root, 11, CONTROLLER_OF_STATES), config).await.unwrap()
    };

    let (states, broker) = start(loopback()).await;
    create_topic_on(CONTROLLER_OF_STATES, COMMANDS, 1, 11).await;
    submit(&controller, &states, 1, "saved").await.unwrap();
    broker.shutdown().await.unwrap();

    // Only a full directory trims a small log up to its checkpoint.
    let (states, broker) = start(loopback().with_capacity(1000)).await;
    assert!(eventually(|| states.progress().iter().any(|replica| replica.start > Offset(0))));
    broker.shutdown().await.unwrap();

    let (states, broker) = start(loopback()).await;
    submit(&controller, &states, 2, " logged").await.unwrap();
    broker.crash();
    controller.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it adds files to the repository"]
async fn write_the_files_of_this_version() {
    let version = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
    let target = formats().join(version);
    assert!(!target.exists(), "{} exists, and its files never change", target.display());

    let root = TempDir::new().unwrap();
    write_states(&root.path().join("states")).await;

    let mut cluster = Cluster::start(root.path()).await;
    create_topic_on(CONTROLLER, JOURNALED, JOURNALED_PARTITIONS, 13).await;
    let topics = [(WHOLE, "-1"), (TRIMMED, "1")].map(|(name, retention)| CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 3,
        configs: vec![CreatableTopicConfig {
            name: "retention.bytes".into(),
            value: Some(retention.into()),
            ..Default::default()
        }],
        ..Default::default()
    });
    let request = CreateTopicsRequest { topics: topics.into(), ..Default::default() };
    Client::connect(CONTROLLER).await.unwrap().send_to_controller(&request).await.unwrap();

    for writer in 0..WRITER_COUNT {
        // The entry before the last one fills a segment, which the retention then removes.
        let filler = (writer == LAST_WRITER - 1).then(|| vec![0; 1 << 20].into());
        cluster.write(WHOLE, id(writer), data(writer)).await.unwrap();
        cluster.write(TRIMMED, id(writer), filler.unwrap_or(data(writer))).await.unwrap();

        // A writer is forgotten after five idle minutes.
        if writer == 0 {
            sleep(Duration::from_secs(301)).await;
        }
    }
    for (store, _) in &cluster.nodes {
        let has_trimmed = || store.progress().iter().any(|replica| replica.start > Offset(0));
        assert!(eventually(has_trimmed));
    }

    for round in 0..JOURNALED_ROUNDS {
        cluster.write_journaled(round).await;
    }
    cluster.nodes.pop().unwrap().1.crash();
    cluster.shutdown().await;

    assert!(has_entries_only_in_journal(root.path()), "the journal was flushed; try again");
    copy_directory(root.path(), &target);
}
