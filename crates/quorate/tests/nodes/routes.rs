//! Routers and workers whose metadata differ.

use std::sync::mpsc;
use std::time::Duration;

use quorate::admin::AdminClient;
use quorate::client::Client;
use quorate::protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::protocol::messages::{CreatePartitionsRequest, DeleteTopicsRequest};
use quorate::routing::{Route, RouteError, Routes};
use quorate::shards::{NotOwner, RunningWorker, ShardRef, WorkerSpec};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::common::StandaloneController;

const PATIENCE: Duration = Duration::from_secs(60);

/// A controller, a worker, and routes on a runtime of their own.
struct RoutedWorker {
    admin: AdminClient,
    client: Client,
    routes: Routes,
    routes_runtime: Option<Runtime>,
    worker: RunningWorker<()>,
    _controller: StandaloneController,
}

impl RoutedWorker {
    async fn start() -> RoutedWorker {
        let controller = StandaloneController::start(|mut spec| {
            spec.config.create_partitions_enable = true;
            spec
        })
        .await;
        let address = controller.address.clone();

        let admin = AdminClient::new(&address).unwrap();
        let client = Client::connect_lazily(&address, Default::default()).unwrap();
        let worker = WorkerSpec::new(&address).unwrap().start(()).await.unwrap();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let routes = runtime.spawn(async move { Routes::follow(&address).await.unwrap() });
        RoutedWorker {
            admin,
            client,
            routes: routes.await.unwrap(),
            routes_runtime: Some(runtime),
            worker,
            _controller: controller,
        }
    }

    /// The routes get no new metadata until the result is dropped.
    async fn freeze_routes(&self) -> mpsc::Sender<()> {
        let (freeze, end) = mpsc::channel();
        let (started, start) = oneshot::channel();
        self.routes_runtime.as_ref().unwrap().spawn(async move {
            started.send(()).unwrap();
            let _ = end.recv();
        });
        start.await.unwrap();
        freeze
    }

    /// The retry loop of a client. Returns the route that the worker has accepted.
    async fn send(&self, hash: u64) -> Route {
        let attempts = async {
            loop {
                let route = self.routes.owner_of_hash("t", hash).await.unwrap();
                match self.worker.shard("t", route.shard()) {
                    Ok(_) => return route,
                    Err(_) => self.routes.wait_before_retry(&route).await,
                }
            }
        };
        timeout(PATIENCE, attempts).await.unwrap()
    }

    async fn wait_for_mismatch(&self, shard: ShardRef) {
        let refusal = async {
            while self.worker.shard("t", shard).err() != Some(NotOwner::RouteMismatch) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(PATIENCE, refusal).await.unwrap();
    }

    async fn create_again(&self, shards: i32) {
        let topic = DeleteTopicState { name: Some("t".into()), ..Default::default() };
        let request =
            DeleteTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
        let response = self.client.send_to_controller(&request).await.unwrap();
        assert!(response.responses[0].error_code.is_none());

        let creation = async {
            while self.admin.create_single_owner_topic("t", shards).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, creation).await.unwrap();
    }
}

impl Drop for RoutedWorker {
    fn drop(&mut self) {
        self.routes_runtime.take().unwrap().shutdown_background();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_that_lag_find_a_topic_whose_creation_was_acknowledged() {
    let cluster = RoutedWorker::start().await;
    let freeze = cluster.freeze_routes().await;
    cluster.admin.create_single_owner_topic("t", 2).await.unwrap();

    let mut owner = Box::pin(cluster.routes.owner("t", 1));
    let early = timeout(Duration::from_secs(2), &mut owner).await;
    assert!(early.is_err(), "{early:?}");

    drop(freeze);
    assert_eq!(timeout(PATIENCE, owner).await.unwrap().unwrap().node, cluster.worker.id());

    let routes = &cluster.routes;
    let unknown = async { tokio::join!(routes.owner("t", 2), routes.owner_of_hash("other", 0)) };
    let (shard, topic) = timeout(PATIENCE, unknown).await.unwrap();
    assert_eq!(shard, Err(RouteError::UnknownPartition { topic: "t".into(), index: 2 }));
    assert_eq!(topic, Err(RouteError::UnknownTopic { topic: "other".into() }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_of_a_deleted_topic_is_refused_and_the_retry_computes_the_shard_again() {
    let cluster = RoutedWorker::start().await;
    cluster.admin.create_single_owner_topic("t", 2).await.unwrap();

    for (shards, index) in [(2, 1), (3, 2)] {
        let old = cluster.send(5).await;
        let freeze = cluster.freeze_routes().await;
        cluster.create_again(shards).await;
        cluster.wait_for_mismatch(old.shard()).await;

        // The retries begin while the routes still show the deleted topic.
        let mut retries = Box::pin(cluster.send(5));
        assert!(timeout(Duration::from_millis(300), &mut retries).await.is_err());
        drop(freeze);

        let new = retries.await;
        assert_eq!((new.partition_count, new.index), (shards, index));
        assert_ne!(new.topic_id, old.topic_id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_with_another_number_of_shards_is_refused_whoever_is_behind() {
    let cluster = RoutedWorker::start().await;
    cluster.admin.create_single_owner_topic("t", 2).await.unwrap();
    let old = cluster.send(0).await.shard();
    let new = ShardRef { shard_count: 3, ..old };
    assert_eq!(cluster.worker.shard("t", new).unwrap_err(), NotOwner::RouteMismatch);

    let topic = CreatePartitionsTopic {
        name: "t".into(),
        count: 3,
        assignments: None,
        ..Default::default()
    };
    let request =
        CreatePartitionsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    cluster.client.send_to_controller(&request).await.unwrap();

    cluster.wait_for_mismatch(old).await;
    assert_eq!(cluster.send(0).await.shard(), new);
}
