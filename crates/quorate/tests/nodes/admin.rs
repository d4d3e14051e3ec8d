//! A program administers workers and shards with `AdminClient`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate::admin::{AdminClient, AdminError};
use quorate::client::Client;
use quorate::controller::Plugins;
use quorate::metadata::authorizer::{Action, AuthorizationResult, Authorizer};
use quorate::metadata::balancing::BrokerMark;
use quorate::metadata::shards::ShardPhase;
use quorate::metadata::{AclOperation, MetadataImage, PartitionId};
use quorate::protocol::messages::DeleteTopicsRequest;
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::shards::{
    CloseReason, Grant, RunningWorker, ShardError, ShardInfo, ShardOwner, WorkerSpec,
};
use quorate::types::ErrorCode;
use quorate::{ControllerSpec, NodeId, ObserverSpec, RunningController};
use tempfile::TempDir;
use tokio::sync::{Notify, RwLock};
use tokio::time::{sleep, timeout};

use crate::common::StandaloneController;

const PATIENCE: Duration = Duration::from_secs(60);

/// Its `open` waits while the test holds the gate.
#[derive(Clone, Default)]
struct GatedOwner {
    gate: Arc<RwLock<()>>,
    open_called: Arc<Notify>,
}

impl ShardOwner for GatedOwner {
    type Shard = ();

    async fn open(&self, shard: &ShardInfo, _: Grant) -> Result<(), ShardError> {
        if shard.topic() == "t" {
            self.open_called.notify_one();
        }
        drop(self.gate.read().await);
        Ok(())
    }

    async fn close(&self, (): (), _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }
}

struct AdministeredCluster {
    controller: RunningController,
    admin: AdminClient,
    owner: GatedOwner,
    _directory: TempDir,
}

impl AdministeredCluster {
    async fn start() -> AdministeredCluster {
        let directory = TempDir::new().unwrap();
        let mut spec =
            ControllerSpec::standalone(directory.path().join("log"), "127.0.0.1:0").unwrap();
        spec.config.shards_enable = true;
        spec.config.broker_session_timeout = Duration::from_secs(3);
        let controller = spec.start().await.unwrap();
        let admin = AdminClient::new(&controller.address().to_string()).unwrap();
        AdministeredCluster {
            controller,
            admin,
            owner: GatedOwner::default(),
            _directory: directory,
        }
    }

    async fn start_worker(&self, id: i32) -> RunningWorker<GatedOwner> {
        let spec = WorkerSpec::new(&self.controller.address().to_string()).unwrap();
        let spec = spec.with_id(NodeId(id)).with_label("zone", "a");
        spec.start(self.owner.clone()).await.unwrap()
    }

    /// Empty workers that have survived other shards, so that a crash counts against a shard.
    async fn start_trusted_workers(&self, ids: [i32; 3]) -> Vec<RunningWorker<GatedOwner>> {
        self.admin.create_single_owner_topic("control", 6).await.unwrap();
        let mut workers = Vec::new();
        for id in ids {
            workers.push(self.start_worker(id).await);
        }
        for worker in &workers {
            let ready = async {
                while !worker.status().await.is_ready() {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            timeout(PATIENCE, ready).await.unwrap();
        }

        let address = self.controller.address().to_string();
        let client = Client::connect_lazily(&address, Default::default()).unwrap();
        let topics = vec![DeleteTopicState { name: Some("control".into()), ..Default::default() }];
        let request = DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
        client.send_to_controller(&request).await.unwrap();
        self.wait_for(|image| image.topics().is_empty()).await;
        workers
    }

    /// Creates the topic `t` with one shard.
    async fn create_topic(&self) {
        self.admin.create_single_owner_topic("t", 1).await.unwrap();
    }

    async fn wait_for(&self, condition: impl Fn(&MetadataImage) -> bool) {
        let mut changes = self.controller.watch();
        let waiting = async { while !condition(&changes.next().await.unwrap().image) {} };
        timeout(PATIENCE, waiting).await.unwrap();
    }

    async fn wait_for_phase(&self, expected: ShardPhase) {
        self.wait_for(|image| {
            let shard = image.topics().by_name("t").and_then(|topic| topic.partition(0));
            shard.is_some_and(|shard| ShardPhase::of(&shard) == expected)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_follows_a_move_a_drain_and_a_demotion() {
    let cluster = AdministeredCluster::start().await;
    let admin = &cluster.admin;
    let first = cluster.start_worker(4).await;
    cluster.create_topic().await;
    cluster.wait_for_phase(ShardPhase::Open { owner: first.id() }).await;

    let refused = admin.move_shard("t", 0, NodeId(5)).await.unwrap_err();
    assert!(refused.to_string().contains("5 is not an active worker"), "{refused}");

    let second = cluster.start_worker(5).await;
    admin.pause_balancer().await.unwrap();
    admin.move_shard("t", 0, second.id()).await.unwrap();
    cluster.wait_for_phase(ShardPhase::Open { owner: second.id() }).await;
    cluster.wait_for(|image| image.balancer_settings().is_paused).await;

    admin.resume_balancer().await.unwrap();
    admin.drain(second.id()).await.unwrap();
    cluster.wait_for_phase(ShardPhase::Open { owner: first.id() }).await;
    cluster.wait_for(|image| image.drain_progress(second.id()).is_done(BrokerMark::Drain)).await;

    admin.restore(second.id()).await.unwrap();
    admin.demote(first.id()).await.unwrap();
    cluster.wait_for_phase(ShardPhase::Open { owner: second.id() }).await;
    cluster.wait_for(|image| image.broker_mark(first.id()) == Some(BrokerMark::Demote)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_exists_or_is_invalid_is_refused() {
    let cluster = AdministeredCluster::start().await;
    let _worker = cluster.start_worker(4).await;
    cluster.create_topic().await;

    for (name, shard_count, expected) in [
        ("t", 2, ErrorCode::TopicAlreadyExists),
        ("empty", 0, ErrorCode::InvalidPartitions),
        ("a b", 1, ErrorCode::InvalidTopicException),
    ] {
        let error = cluster.admin.create_single_owner_topic(name, shard_count).await.unwrap_err();
        assert!(
            matches!(&error, AdminError::Refused(it) if it.code == expected),
            "{name}: {error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_are_merged_and_invalid_settings_are_refused() {
    let cluster = AdministeredCluster::start().await;
    let worker = cluster.start_worker(4).await;
    let id = worker.id();

    // The calls can run in a task of their own.
    let admin = cluster.admin.clone();
    let labelling = tokio::spawn(async move {
        admin.update_labels(id, &[("disk", "ssd"), ("pool", "x")], &[]).await.unwrap();
        admin.set_weight(id, 200).await.unwrap();
        admin.update_labels(id, &[("tier", "gold")], &["pool", "zone"]).await.unwrap()
    });
    let mut expected =
        BTreeMap::from([("disk", "ssd"), ("tier", "gold")].map(|(k, v)| (k.into(), v.into())));
    assert_eq!(labelling.await.unwrap(), expected);

    for refused in [
        cluster.admin.set_weight(id, 0).await.unwrap_err(),
        cluster.admin.update_labels(id, &[("a", "b,c=d")], &[]).await.unwrap_err(),
        cluster.admin.update_labels(id, &[("a", "")], &[]).await.unwrap_err(),
        cluster.admin.update_labels_and_weight(id, &[("a", "b")], &[], Some(0)).await.unwrap_err(),
    ] {
        assert!(matches!(refused, AdminError::InvalidSetting { .. }), "{refused}");
    }

    // The worker has declared the zone itself, so that label stays.
    expected.insert("zone".into(), "a".into());
    let is_labelled = |image: &MetadataImage| {
        let settings = image.broker_settings(id);
        *settings.labels == expected && settings.weight == 200
    };
    cluster.wait_for(is_labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_ends_a_quarantine_and_dead_workers_are_unregistered() {
    let cluster = AdministeredCluster::start().await;
    let admin = cluster.admin.clone();
    let mut workers = cluster.start_trusted_workers([4, 5, 6]).await;

    // Two workers crash while they open the shard.
    let gate = cluster.owner.gate.write().await;
    cluster.create_topic().await;
    let mut crashed = Vec::new();
    for _ in 0..2 {
        // A second crash counts against the shard only if the worker has announced the call, which
        // it does first.
        timeout(PATIENCE, cluster.owner.open_called.notified()).await.unwrap();
        for worker in &workers {
            if worker.status().await.calls["open"].running > 0 {
                crashed.push(worker.id());
            }
        }
        workers.retain(|worker| !crashed.contains(&worker.id()));
    }
    drop(gate);

    let survivor = &workers[0];
    let is_quarantined = |image: &MetadataImage| {
        let shard = PartitionId::new(image.topics().by_name("t").unwrap().id(), 0);
        image.shard_failure(shard).is_some_and(|failure| failure.is_quarantined())
    };
    cluster.wait_for(is_quarantined).await;

    let client = admin.clone();
    let retrying = tokio::spawn(async move { client.retry_quarantined_shards("t").await });
    assert_eq!(retrying.await.unwrap().unwrap(), 1);
    cluster.wait_for_phase(ShardPhase::Open { owner: survivor.id() }).await;
    assert!(!admin.retry_shard("t", 0).await.unwrap());

    admin.unregister(crashed[0]).await.unwrap();
    let Err(AdminError::Refused(error)) = admin.unregister(crashed[0]).await else {
        panic!("the worker is unregistered twice");
    };
    assert_eq!(error.code, ErrorCode::BrokerIdNotRegistered);
}

/// Allows everybody these operations, and no others.
struct AllowOnly(&'static [AclOperation]);

impl Authorizer for AllowOnly {
    fn authorize(&self, action: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
        if self.0.contains(&action.operation) {
            AuthorizationResult::Allowed
        } else {
            AuthorizationResult::Denied
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_may_not_read_the_metadata_names_the_permission() {
    // Alter allows the question for the cluster's id, but no fetch.
    for allowed in [&[AclOperation::ALTER_CONFIGS], &[AclOperation::ALTER]] {
        let controller = StandaloneController::start(|mut spec| {
            spec.config.authorizer = Some(Default::default());
            spec.config.plugins = Plugins::default().with_authorizer(AllowOnly(allowed));
            spec
        })
        .await;
        let cluster_id = controller.node.cluster_id().unwrap();
        let admin = AdminClient::new(&controller.address).unwrap();
        let observer = ObserverSpec::new(&controller.address).unwrap();

        let errors = [
            admin.demote(NodeId(4)).await.unwrap_err().to_string(),
            admin.update_labels(NodeId(4), &[], &[]).await.unwrap_err().to_string(),
            admin.retry_all_quarantined_shards().await.unwrap_err().to_string(),
            observer.with_cluster_id(cluster_id).start().await.err().unwrap().to_string(),
        ];
        for error in errors {
            assert!(error.contains("Read on the topic quorate:observer"), "{error}");
        }
    }
}
