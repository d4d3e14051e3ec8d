//! Backups of a store's topic and their restores, on real nodes.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use quorate::RunningBroker;
use quorate::admin::{AdminClient, TopicSpec};
use quorate::health::HealthCheck;
use quorate::metadata::{AclOperation, Features, PartitionId, ResourceType};
use quorate::routing::{Retry, Routes};
use quorate::store::{
    BackupStep, Freshness, RestoredTopic, Store, StoreError, TopicBackup, TopicBackupError,
    WriteId, WriteIds,
};
use quorate::types::{NodeId, Offset, WallTime};
use quorate_store::{BackupHello, BackupRequest, BackupResponse};
use quorate_test_support::TIMEOUT;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::common::{allow_request, eventually};
use crate::store::{ELSEWHERE, Site, greet};
use crate::tls::SERVER;

struct Cluster {
    site: Site,
    nodes: Vec<(Store, RunningBroker)>,
    admin: AdminClient,
    routes: Routes,
    file: PathBuf,
}

impl Cluster {
    async fn start() -> Cluster {
        let site = Site::start().await;
        let mut nodes = Vec::new();
        for id in [11, 12, 13] {
            nodes.push(site.start_node(id, None).await);
        }
        let admin = AdminClient::new(&site.controller.address).unwrap();
        let routes = Routes::follow(&site.controller.address).await.unwrap();
        assert!(eventually(|| routes.image().features().level(Features::VERSION) == 1));
        Cluster { file: site.data.path().join("backup"), site, nodes, admin, routes }
    }

    /// The topic `t` has two partitions and a retention, and its backup has several parts.
    async fn with_backup() -> Cluster {
        let cluster = Cluster::start().await;
        cluster
            .admin
            .create_topic(TopicSpec::new("t", 2, 3).with_config("retention.ms", "600000"))
            .await
            .unwrap();
        for number in 0..8 {
            cluster.write("t", number % 2, vec![number as u8; 600_000].into()).await;
        }
        cluster.admin.backup_topic("t", &cluster.file, drop).await.unwrap();
        cluster
    }

    fn store(&self, node: NodeId) -> &Store {
        &self.nodes[node.0 as usize - 11].0
    }

    async fn write(&self, topic: &str, index: i32, data: Bytes) -> Offset {
        let id = WriteIds::new().next_id();
        let write = self.routes.call(topic, index as u64, async |route| {
            Retry::if_retriable(
                self.store(route.node).write(route.partition(), id, data.clone()).await,
            )
        });
        timeout(TIMEOUT, write).await.unwrap().unwrap().unwrap().offset
    }

    async fn entries(&self, topic: &str, index: i32) -> Vec<(Offset, WriteId, WallTime, Bytes)> {
        let mut all: Vec<(Offset, _, _, _)> = Vec::new();
        loop {
            let from = all.last().map_or(Offset(0), |last| last.0 + 1);
            let read = self.routes.call(topic, index as u64, async |route| {
                Retry::if_retriable(
                    self.store(route.node)
                        .entries(route.partition(), Freshness::Latest, from, 1 << 20)
                        .await,
                )
            });
            let entries = timeout(TIMEOUT, read).await.unwrap().unwrap().unwrap();
            if entries.is_empty() {
                return all;
            }
            all.extend(
                entries.into_iter().map(|entry| (entry.offset, entry.id, entry.time, entry.data)),
            );
        }
    }

    async fn restore(&self, file: &Path, name: &str) -> Result<RestoredTopic, TopicBackupError> {
        timeout(TIMEOUT, self.admin.restore_topic(file, Some(name), drop)).await.unwrap()
    }

    async fn assert_equals_source(&self, name: &str) {
        for index in 0..2 {
            assert!(self.entries(name, index).await == self.entries("t", index).await);
        }
    }

    async fn replicas(&self, name: &str) -> Vec<Vec<NodeId>> {
        let image = Routes::follow(&self.site.controller.address).await.unwrap().image();
        let partitions =
            image.topics().by_name(name).into_iter().flat_map(|topic| topic.partitions());
        partitions.map(|(_, partition)| partition.replicas.to_vec()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_beside_a_writer_has_each_earlier_write_and_its_restore_keeps_all_entries() {
    let cluster = Cluster::with_backup().await;
    let (acknowledged, has_ended) = (AtomicUsize::new(0), AtomicBool::new(false));
    let writer = async {
        while !has_ended.load(Ordering::Relaxed) {
            acknowledged.store(
                cluster.write("t", 0, "small".into()).await.0 as usize + 1,
                Ordering::Relaxed,
            );
        }
    };
    let backup = async {
        while acknowledged.load(Ordering::Relaxed) < 10 {
            tokio::task::yield_now().await;
        }
        let before = acknowledged.load(Ordering::Relaxed);
        let backup = cluster.admin.backup_topic("t", &cluster.file, drop).await;
        has_ended.store(true, Ordering::Relaxed);
        (before, backup.unwrap())
    };
    let ((), (before, backup)) = tokio::join!(writer, backup);
    let end = backup.partitions[0].end.0 as usize;
    assert!(end >= before);
    assert_eq!(TopicBackup::verify(&cluster.file, drop).await.unwrap(), backup);

    let restored = cluster.restore(&cluster.file, "copy").await.unwrap();
    assert_eq!((&restored.backup, &*restored.retention["retention.ms"]), (&backup, "600000"));
    assert!(cluster.entries("copy", 0).await == cluster.entries("t", 0).await[..end]);
    assert!(cluster.replicas("copy").await.iter().all(|replicas| replicas.len() == 3));
    assert_eq!(cluster.routes.image().configs().topic_config("copy", "retention.ms"), Some("-1"));
    assert!(cluster.write("copy", 0, "new".into()).await.0 as usize >= end);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_fills_an_empty_topic_on_its_own_nodes_and_changes_no_other_topic() {
    let cluster = Cluster::with_backup().await;
    for (name, partitions) in [("empty", 2), ("larger", 3), ("used", 2)] {
        cluster.admin.create_topic(TopicSpec::new(name, partitions, 2)).await.unwrap();
    }
    cluster.write("used", 1, "mine".into()).await;
    for name in ["t", "larger", "used"] {
        assert_matches!(
            cluster.restore(&cluster.file, name).await,
            Err(TopicBackupError::Refused { .. })
        );
        cluster.entries(name, 0).await;
    }
    assert_eq!(cluster.entries("used", 1).await[0].3, "mine");

    let before = cluster.replicas("empty").await;
    cluster.restore(&cluster.file, "empty").await.unwrap();
    assert_eq!(cluster.replicas("empty").await, before);
    cluster.assert_equals_source("empty").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_serves_nobody_and_continues() {
    let cluster = Cluster::with_backup().await;
    for (name, step) in [("early", BackupStep::Transferring), ("late", BackupStep::Replicating)] {
        cluster
            .admin
            .create_topic(TopicSpec::new(name, 2, 3).with_config("retention.bytes", "777"))
            .await
            .unwrap();
        let reached = Notify::new();
        let restore = cluster.admin.restore_topic(&cluster.file, Some(name), |progress| {
            if progress.step == step {
                reached.notify_one();
            }
        });
        tokio::select! {
            biased;
            () = reached.notified() => {}
            result = restore => panic!("{result:?}"),
        }

        let partition = cluster.routes.owner(name, 0).await.unwrap().partition();
        for (store, _) in &cluster.nodes {
            let read = store.entries(partition, Freshness::Any, Offset(0), 1).await;
            assert_matches!(read, Err(StoreError::Restoring | StoreError::NotLeader));
        }
        let problems = HealthCheck::new(&cluster.site.controller.address).cluster().await.problems;
        assert!(problems.iter().any(|problem| problem.summary.contains("restore")), "{problems:?}");

        let retention = cluster.restore(&cluster.file, name).await.unwrap().retention;
        assert_eq!(retention, [("retention.bytes".into(), "777".into())].into());
        cluster.assert_equals_source(name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_mark_on_a_topic_with_writes_costs_no_replica() {
    let cluster = Cluster::with_backup().await;
    let id = quorate_store::TopicBackupReader::new(std::fs::File::open(&cluster.file).unwrap())
        .unwrap()
        .contents
        .header
        .id;
    for (key, value) in [
        ("quorate.store.restore", &*format!("loading:{id}")),
        ("quorate.store.restore.replicas", "11,12,13"),
    ] {
        cluster.site.set_topic_config(key, value).await;
        let error = cluster.restore(&cluster.file, "t").await.unwrap_err().to_string();
        assert!(error.contains("delete the topic's setting quorate.store.restore"), "{error}");
        assert!(cluster.replicas("t").await.iter().all(|replicas| replicas.len() == 3));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_file_creates_no_topic_and_a_backup_replaces_only_one_of_its_topic() {
    let cluster = Cluster::with_backup().await;
    let (good, bad) = (std::fs::read(&cluster.file).unwrap(), cluster.site.data.path().join("bad"));
    let mut flipped = good.clone();
    flipped[good.len() - 100] ^= 1;
    for bytes in [&good[..good.len() - 1], &flipped, b"a letter"] {
        std::fs::write(&bad, bytes).unwrap();
        assert_matches!(cluster.restore(&bad, "copy").await, Err(TopicBackupError::File { .. }));
    }
    assert!(cluster.replicas("copy").await.is_empty());

    cluster.admin.create_topic(TopicSpec::new("other", 1, 3)).await.unwrap();
    for file in [&bad, &cluster.file] {
        assert_matches!(
            cluster.admin.backup_topic("other", file, drop).await,
            Err(TopicBackupError::File { .. })
        );
    }
    assert!(std::fs::read(&cluster.file).unwrap() == good);
    #[cfg(unix)]
    assert_eq!(
        std::os::unix::fs::MetadataExt::mode(&cluster.file.metadata().unwrap()) & 0o777,
        0o600
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_tls_a_backup_needs_its_own_permission_which_grants_nothing_else() {
    let site = Site::start().await;
    let (_store, node) = site.start_node(11, Some(SERVER)).await;
    let (_routes, partition) = site.create_topic(&[11]).await;
    let allow = async |operation, topic| {
        let count = node.metadata().image.acls().iter().count();
        let request =
            allow_request("User:CN=elsewhere,O=quorate", operation, (ResourceType::TOPIC, topic));
        site.client.send_with_retries(&request, |_| false).await.unwrap();
        assert!(eventually(|| node.metadata().image.acls().iter().count() > count));
    };
    let connect = async |topic: &str, restores_states| {
        let cluster_id = site.client.cluster_id().unwrap().to_owned();
        let hello =
            BackupHello { node: NodeId(11), cluster_id, topic: topic.to_owned(), restores_states };
        greet(&node, Some(ELSEWHERE), &hello.encode()).await
    };

    allow(AclOperation::WRITE, "*").await;
    allow(AclOperation::READ, "mine").await;
    for restores_states in [None, Some(false)] {
        assert!(connect("mine", restores_states).await.err().unwrap().contains("quorate:backup"));
    }
    allow(AclOperation::READ, "quorate:backup").await;
    assert!(connect("t", None).await.err().unwrap().contains("Read on the topic t"));
    assert!(connect("mine", Some(false)).await.is_err());
    assert!(greet(&node, Some(ELSEWHERE), &site.hello(11, 11).encode()).await.is_err());

    let export = async |topic, restores_states, partition: PartitionId| {
        let mut stream = connect(topic, restores_states).await.unwrap();
        stream.writer.write(&BackupRequest::Export(Bytes::new()).encode(partition)).await.unwrap();
        stream.writer.flush().await.unwrap();
        BackupResponse::decode(stream.reader.read(1024, TIMEOUT).await.unwrap()).unwrap()
    };
    assert_matches!(export("mine", None, partition).await, BackupResponse::Refused(_));
    allow(AclOperation::WRITE, "quorate:backup").await;
    assert_matches!(export("t", Some(false), partition).await, BackupResponse::Refused(_));
    assert!(connect("t", Some(true)).await.err().unwrap().contains("this node has plain logs"));
    allow(AclOperation::READ, "t").await;
    assert_matches!(export("t", None, partition).await, BackupResponse::Exported { .. });
}
