//! This version continues the store of every release, which is in `tests/formats`.
//!
//! Each store has three nodes, of which the last was killed. Both of its topics have forgotten
//! their first writer. In one of them, the retention has also removed the entries of all writers
//! but the last, so only the header of a segment knows those writers.
//!
//! Those files never change. `RELEASING.md` says how to add the files of a release.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quorate::client::Client;
use quorate::metadata::PartitionId;
use quorate::protocol::messages::CreateTopicsRequest;
use quorate::protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate::store::{Freshness, Store, StoreConfig, StoreError, Token, WriteId, WriteIds};
use quorate::types::{NodeId, Offset, Uuid, WallTime};
use quorate::{BrokerSpec, ControllerSpec, RunningBroker, RunningController};
use quorate_test_support::{TIMEOUT, copy_directory};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::common::eventually;

/// The directories contain the controller's address, so the port is fixed. No other test uses it.
const CONTROLLER: &str = "127.0.0.1:9874";

const WHOLE: &str = "whole";
const TRIMMED: &str = "trimmed";

/// A partition with at most 100 writers forgets none.
const WRITER_COUNT: u8 = 102;
const LAST_WRITER: u8 = WRITER_COUNT - 1;

struct Cluster {
    controller: RunningController,
    nodes: Vec<(Store, RunningBroker)>,
}

impl Cluster {
    async fn start(root: &Path) -> Cluster {
        let mut spec = ControllerSpec::standalone(root.join("controller"), CONTROLLER).unwrap();
        spec.config.broker_session_timeout = Duration::from_secs(3);
        let controller = spec.start().await.unwrap();

        let starts = [11, 12, 13].map(|id| {
            let spec = BrokerSpec::new(NodeId(id), root.join(format!("node-{id}")), CONTROLLER)
                .unwrap()
                .with_address(format!("node-{id}"))
                .with_heartbeat_interval(Duration::from_millis(250));
            tokio::spawn(Store::start(spec, StoreConfig::new("127.0.0.1:0").unwrap()))
        });
        let mut nodes = Vec::new();
        for start in starts {
            nodes.push(start.await.unwrap().unwrap());
        }
        Cluster { controller, nodes }
    }

    fn partition(&self, topic: &str) -> Option<PartitionId> {
        let image = self.controller.metadata()?.image;
        Some(PartitionId::new(image.topics().by_name(topic)?.id(), 0))
    }

    /// Tries the nodes in turn, until the leader decides.
    async fn write(&self, topic: &str, id: WriteId, data: Bytes) -> Result<Token, StoreError> {
        let partition = self.partition(topic).unwrap();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for (store, _) in &self.nodes {
                match store.write(partition, id, data.clone()).await {
                    Err(error) if error.is_retriable() && Instant::now() < deadline => {}
                    result => return result,
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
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

#[tokio::test(flavor = "multi_thread")]
async fn the_stores_of_all_releases_keep_their_entries_and_their_writers() {
    let releases = Vec::from_iter(fs::read_dir(formats()).unwrap().map(Result::unwrap));
    assert!(!releases.is_empty());

    for release in releases {
        let root = TempDir::new().unwrap();
        copy_directory(&release.path(), root.path());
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
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it adds files to the repository"]
async fn write_the_files_of_this_version() {
    let version = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
    let target = formats().join(version);
    assert!(!target.exists(), "{} exists, and its files never change", target.display());

    let root = TempDir::new().unwrap();
    let mut cluster = Cluster::start(root.path()).await;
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

    cluster.nodes.pop().unwrap().1.crash();
    cluster.shutdown().await;
    copy_directory(root.path(), &target);
}
