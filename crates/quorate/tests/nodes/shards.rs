//! Workers with shards, on a real controller.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate::admin::AdminClient;
use quorate::client::Client;
use quorate::metadata::ConfigKind;
use quorate::metadata::balancing::PAUSED_CONFIG;
use quorate::protocol::messages::delete_topics::DeleteTopicState;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{
    DeleteTopicsRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    UnregisterBrokerRequest,
};
use quorate::routing::{RouteError, Routes};
use quorate::shards::{
    CloseReason, Grant, NotOwner, RunningWorker, ShardError, ShardInfo, ShardOwner, WorkerSpec,
};
use quorate::types::ErrorCode;
use quorate::{ControllerSpec, StartError};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::common::StandaloneController;

const SESSION: Duration = Duration::from_secs(3);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(6);
const PATIENCE: Duration = Duration::from_secs(60);

/// The calls of all workers in the order of their ends: the worker, the call and the shard.
type Calls = Arc<Mutex<Vec<(&'static str, String, i32)>>>;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    OpenFails(i32),
    OpenPanics(i32),
    OpenHangs(i32),
    CloseHangs(i32),
    PrepareHangs,
}

pub struct Recorder {
    name: &'static str,
    calls: Calls,
    fault: Fault,
}

impl Recorder {
    pub fn faultless(name: &'static str) -> Recorder {
        Recorder { name, calls: Calls::default(), fault: Fault::None }
    }

    fn record(&self, call: impl Into<String>, shard: i32) {
        self.calls.lock().push((self.name, call.into(), shard));
    }
}

impl ShardOwner for Recorder {
    type Shard = i32;

    /// The first shard has as much as nine others.
    fn load(&self, index: &i32) -> Option<u64> {
        Some(if *index == 0 { 900 } else { 100 })
    }

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        if self.fault == Fault::PrepareHangs {
            std::future::pending::<()>().await;
        }
        sleep(Duration::from_millis(20)).await;
        self.record("prepare", shard.index());
        Ok(())
    }

    async fn open(&self, shard: &ShardInfo, _: Grant) -> Result<i32, ShardError> {
        match self.fault {
            Fault::OpenFails(index) if index == shard.index() => return Err("no such file".into()),
            Fault::OpenPanics(index) if index == shard.index() => panic!("a damaged file"),
            Fault::OpenHangs(index) if index == shard.index() => std::future::pending().await,
            _ => {}
        }
        self.record("open", shard.index());
        Ok(shard.index())
    }

    async fn close(&self, index: i32, reason: CloseReason) -> Result<(), ShardError> {
        if self.fault == Fault::CloseHangs(index) {
            std::future::pending::<()>().await;
        }
        sleep(Duration::from_millis(20)).await;
        self.record(format!("close {reason:?}"), index);
        Ok(())
    }
}

struct ShardController {
    controller: StandaloneController,
    admin: AdminClient,
    client: Client,
    routes: Routes,
    calls: Calls,
}

impl ShardController {
    /// The balancer is paused, so shards stay where they are.
    async fn start() -> ShardController {
        ShardController::start_with(|mut spec| {
            spec.config.broker_session_timeout = SESSION;
            spec
        })
        .await
    }

    async fn start_with(
        configure: impl FnOnce(ControllerSpec) -> ControllerSpec,
    ) -> ShardController {
        let controller = StandaloneController::start(configure).await;
        let admin = AdminClient::new(&controller.address).unwrap();
        let client = Client::connect_lazily(&controller.address, Default::default()).unwrap();
        let routes = Routes::follow(&controller.address).await.unwrap();

        let cluster =
            ShardController { controller, admin, client, routes, calls: Calls::default() };
        cluster.set_balancer_paused(true).await;
        cluster
    }

    async fn set_balancer_paused(&self, is_paused: bool) {
        let config = AlterableConfig {
            name: PAUSED_CONFIG.to_owned(),
            value: Some(is_paused.to_string()),
            ..Default::default()
        };
        let resource = AlterConfigsResource {
            resource_type: ConfigKind::BROKER.0,
            configs: vec![config],
            ..Default::default()
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let is_refused = |response: &IncrementalAlterConfigsResponse| {
            response.responses.iter().any(|it| !it.error_code.is_none())
        };
        assert!(!is_refused(&self.client.send_with_retries(&request, is_refused).await.unwrap()));
    }

    async fn start_worker(&self, name: &'static str, fault: Fault) -> RunningWorker<Recorder> {
        let spec = WorkerSpec::new(&self.controller.address).unwrap().with_address(name);
        let owner = Recorder { name, calls: self.calls.clone(), fault };
        let hangs =
            matches!(fault, Fault::OpenHangs(_) | Fault::CloseHangs(_) | Fault::PrepareHangs);
        let call_timeout = if hangs { Duration::from_secs(2) } else { PATIENCE };
        spec.with_call_timeout(call_timeout).start(owner).await.unwrap()
    }

    /// A worker whose calls time out only after its leave timeout.
    async fn start_hurried_worker(
        &self,
        fault: Fault,
        calls_max: usize,
    ) -> RunningWorker<Recorder> {
        let spec = WorkerSpec::new(&self.controller.address).unwrap().with_address("a");
        let spec = spec.with_leave_timeout(LEAVE_TIMEOUT).with_max_concurrent_calls(calls_max);
        spec.start(Recorder { name: "a", calls: self.calls.clone(), fault }).await.unwrap()
    }

    /// Creates the topic `t`, and waits until its shards are open.
    async fn open_topic(&self, shards: i32) {
        self.admin.create_single_owner_topic("t", shards).await.unwrap();
        wait_until("all shards are open", || self.routes.all().len() == shards as usize).await;
    }

    async fn wait_for_all_on(&self, name: &str, shards: usize) {
        let count = || self.routes.all().iter().filter(|route| route.address == name).count();
        wait_until("one worker has all shards", || count() == shards).await;
    }

    /// All shards have gone from `a` to `b` without a handover, apart from the trial of `b`.
    fn assert_failed_over(&self, shards: i32) {
        // The record of calls has no topics, and another topic may have a shard 0.
        let calls = (1..shards).map(|shard| self.calls_for(shard));
        let others = Vec::from_iter(calls.filter(|calls| calls != &["a open", "b open"]));
        assert!(others.len() <= 1, "{others:?}");
    }

    fn calls_for(&self, shard: i32) -> Vec<String> {
        let calls = self.calls.lock();
        let of_shard = calls.iter().filter(|(_, _, index)| *index == shard);
        of_shard.map(|(worker, call, _)| format!("{worker} {call}")).collect()
    }
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < PATIENCE, "timed out before {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_leaves_closes_each_shard_between_its_prepare_and_its_open() {
    let cluster = ShardController::start_with(|spec| spec).await;
    let a = cluster.start_worker("a", Fault::None).await;
    cluster.open_topic(600).await;
    let b = cluster.start_worker("b", Fault::None).await;

    let id = a.id();
    a.leave().await.unwrap();
    cluster.wait_for_all_on("b", 600).await;
    assert!(cluster.routes.image().broker(id).is_none(), "it is unregistered");

    b.leave().await.unwrap();
    for shard in 0..600 {
        let expected = ["a open", "b prepare", "a close Moved", "b open", "b close WorkerStops"];
        assert_eq!(cluster.calls_for(shard), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_closes_its_shards_in_time_although_their_successor_never_prepares() {
    let cluster = ShardController::start().await;
    let a = cluster.start_hurried_worker(Fault::None, 256).await;
    cluster.open_topic(20).await;
    let _b = cluster.start_worker("b", Fault::PrepareHangs).await;

    let request = a.shard_without_route_check("t", 0).unwrap();
    let download = tokio::spawn(async move { request.grant().closing().await });
    let id = a.id();
    timeout(PATIENCE, a.leave()).await.unwrap().unwrap();
    download.await.unwrap();

    cluster.wait_for_all_on("b", 20).await;
    wait_until("it is unregistered", || cluster.routes.image().broker(id).is_none()).await;
    for shard in 0..20 {
        assert_eq!(cluster.calls_for(shard), ["a open", "a close WorkerStops", "b open"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_names_the_shards_that_are_open_at_its_timeout_and_closes_the_others() {
    let cluster = ShardController::start().await;
    let a = cluster.start_hurried_worker(Fault::CloseHangs(0), 1).await;
    cluster.open_topic(3).await;

    let request = a.shard_without_route_check("t", 1).unwrap();
    let error = timeout(LEAVE_TIMEOUT * 3, a.leave()).await.unwrap().unwrap_err().to_string();
    assert!(error.contains(": t-0 (close is running), t-1 (a request still uses it)."), "{error}");
    assert_eq!(cluster.calls_for(2), ["a open", "a close WorkerStops"]);
    assert_eq!(request.grant().check(), Err(NotOwner::NotOpen));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_leaves_gives_back_the_shards_that_it_has_not_opened() {
    let cluster = ShardController::start().await;
    let a = cluster.start_hurried_worker(Fault::OpenHangs(1), 1).await;
    cluster.admin.create_single_owner_topic("t", 3).await.unwrap();
    cluster.wait_for_all_on("a", 1).await;
    let _b = cluster.start_worker("b", Fault::None).await;

    timeout(PATIENCE, a.leave()).await.unwrap().unwrap();
    cluster.wait_for_all_on("b", 3).await;
    assert!(cluster.calls_for(0).iter().any(|call| call.starts_with("a close")));
    assert_eq!([cluster.calls_for(1), cluster.calls_for(2)], [["b open"]; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_balancer_evens_out_the_loads_that_workers_report() {
    let cluster = ShardController::start().await;
    let a = cluster.start_worker("a", Fault::None).await;
    cluster.open_topic(10).await;
    let b = cluster.start_worker("b", Fault::None).await;
    cluster.set_balancer_paused(false).await;

    let counts = || BTreeSet::from([a.open_shards().len(), b.open_shards().len()]);
    wait_until("the first shard is alone", || counts() == BTreeSet::from([1, 9])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_registers_with_its_labels_and_its_weight() {
    let cluster = ShardController::start().await;
    let spec = || WorkerSpec::new(&cluster.controller.address).unwrap().with_label("zone", "a");
    assert!(spec().with_weight(0).start(()).await.is_err());

    let spec = spec().with_weight(300).with_broker(|broker| broker.with_label("disk", "ssd"));
    let worker = spec.start(()).await.unwrap();
    let settings = worker.metadata().image.broker_settings(worker.id());
    assert_eq!((settings.labels.len(), settings.weight), (2, 300));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_is_closed_only_when_its_last_request_has_ended() {
    let cluster = ShardController::start().await;
    let a = cluster.start_worker("a", Fault::None).await;
    cluster.open_topic(1).await;

    let request = a.shard_without_route_check("t", 0).unwrap();
    let handle = a.handle();
    let leaving = tokio::spawn(a.leave());
    wait_until("new requests are refused", || handle.shard_without_route_check("t", 0).is_err())
        .await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(cluster.calls_for(0), ["a open"]);
    assert_eq!(request.grant().check(), Ok(()));

    let grant = request.grant().clone();
    drop(request);
    leaving.await.unwrap().unwrap();
    assert_eq!(cluster.calls_for(0), ["a open", "a close WorkerStops"]);
    assert_eq!(grant.check(), Err(NotOwner::NotOpen));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shards_of_a_dead_worker_open_elsewhere_and_it_cannot_be_unregistered_before() {
    let cluster = ShardController::start().await;
    let a = cluster.start_worker("a", Fault::None).await;
    cluster.open_topic(20).await;
    let _b = cluster.start_worker("b", Fault::None).await;

    let unregister = UnregisterBrokerRequest { broker_id: a.id().0, ..Default::default() };
    let refused = cluster.client.send_to_controller(&unregister).await.unwrap();
    assert!(refused.error_message.unwrap().contains("lease"));

    drop(a);
    cluster.wait_for_all_on("b", 20).await;
    cluster.assert_failed_over(20);

    let accepted = cluster.client.send_to_controller(&unregister).await.unwrap();
    assert_eq!(accepted.error_code, ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_crashed_worker_without_a_lease_is_replaced_before_its_session_ends() {
    // No session ends during this test.
    let cluster = ShardController::start_with(|mut spec| {
        spec.config.broker_session_timeout = PATIENCE * 10;
        spec.config.fence_crashed_brokers = true;
        spec
    })
    .await;
    let start = async |name, has_lease| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let spec = WorkerSpec::new(&cluster.controller.address).unwrap().with_address(address);
        let spec = if has_lease { spec } else { spec.without_lease() };
        let owner = Recorder { name, calls: cluster.calls.clone(), fault: Fault::None };
        (spec.start(owner).await.unwrap(), listener)
    };

    let (a, a_listener) = start("a", false).await;
    cluster.open_topic(20).await;
    let (b, b_listener) = start("b", true).await;

    // The controller learns of the Fetch connection with the next fetch after its probe.
    timeout(PATIENCE, a_listener.accept()).await.expect("it is probed").unwrap();
    cluster.admin.create_single_owner_topic("other", 1).await.unwrap();
    assert!(timeout(Duration::from_secs(2), b_listener.accept()).await.is_err());

    // The listeners close first, because stopping a worker can take longer than the controller
    // probes.
    let b_id = b.id();
    drop((a_listener, a));
    wait_until("b has all shards", || b.open_shards().len() == 21).await;
    cluster.assert_failed_over(20);

    drop((b_listener, b));
    sleep(Duration::from_millis(500)).await;
    assert!(!cluster.routes.image().broker(b_id).unwrap().fenced);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_that_fails_panics_or_hangs_costs_only_its_shard() {
    for fault in [Fault::OpenFails(1), Fault::OpenPanics(1), Fault::OpenHangs(1)] {
        let cluster = ShardController::start().await;
        let a = cluster.start_worker("a", fault).await;
        cluster.admin.create_single_owner_topic("t", 3).await.unwrap();

        let failure = || {
            let image = cluster.routes.image();
            let topic = image.topics().by_name("t")?.id();
            image.shard_failure(quorate::metadata::PartitionId::new(topic, 1))
        };
        wait_until("the failure is recorded", || failure().is_some()).await;
        assert!(failure().unwrap().reason.starts_with("open has"), "{:?}", failure());
        cluster.wait_for_all_on("a", 2).await;
        assert_eq!(a.shard_without_route_check("t", 1).unwrap_err(), NotOwner::NotOpen);

        let _b = cluster.start_worker("b", Fault::None).await;
        let route = timeout(PATIENCE, cluster.routes.owner("t", 1)).await.unwrap().unwrap();
        assert_eq!((route.address.as_str(), failure()), ("b", None));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_close_that_hangs_ends_its_grant_before_the_next_owner_opens() {
    let cluster = ShardController::start().await;
    let a = cluster.start_worker("a", Fault::CloseHangs(0)).await;
    cluster.open_topic(2).await;
    let _b = cluster.start_worker("b", Fault::None).await;

    let grant = a.shard_without_route_check("t", 0).unwrap().grant().clone();
    let leaving = tokio::spawn(a.leave());
    cluster.wait_for_all_on("b", 2).await;
    assert_eq!(grant.check(), Err(NotOwner::NotOpen));

    let error = leaving.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("t-0 (close has timed out)") && !error.contains("t-1"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_shard_is_closed_as_lost_and_opens_on_another_worker() {
    let cluster = ShardController::start().await;
    let a = cluster.start_worker("a", Fault::None).await;
    cluster.open_topic(1).await;
    let _b = cluster.start_worker("b", Fault::None).await;

    a.shard_without_route_check("t", 0).unwrap().grant().release("the disk is full");
    cluster.wait_for_all_on("b", 1).await;

    // The next owner does not wait for the close, which may hang on the broken storage.
    a.leave().await.unwrap();
    let mut calls = cluster.calls_for(0);
    calls[1..].sort();
    assert_eq!(calls, ["a open", "a close Lost", "b open"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_is_removed_after_an_owner_has_deleted_each_shard() {
    let cluster = ShardController::start().await;
    cluster.admin.create_single_owner_topic("t", 5).await.unwrap();

    let topic = DeleteTopicState { name: Some("t".into()), ..Default::default() };
    let request =
        DeleteTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let response = cluster.client.send_to_controller(&request).await.unwrap();
    assert_eq!(response.responses[0].error_code, ErrorCode::None);
    let again = cluster.admin.create_single_owner_topic("t", 5).await.unwrap_err();
    assert!(again.to_string().contains("is being deleted"), "{again}");

    let _a = cluster.start_worker("a", Fault::None).await;
    wait_until("the shards are deleted", || cluster.calls.lock().len() == 10).await;
    wait_until("the topic is removed", || cluster.routes.image().topics().is_empty()).await;
    assert_eq!(cluster.calls_for(4), ["a open", "a close Deleted"]);
    assert!(cluster.routes.image().tables().is_empty());

    let unknown = cluster.routes.owner("t", 0).await;
    assert!(matches!(unknown, Err(RouteError::UnknownTopic { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_controllers_a_worker_with_a_lease_serves_only_what_its_storage_confirms() {
    let cluster = ShardController::start().await;
    let with_lease = WorkerSpec::new(&cluster.controller.address).unwrap().start(()).await.unwrap();
    let without_lease = WorkerSpec::new(&cluster.controller.address)
        .unwrap()
        .without_lease()
        .start(())
        .await
        .unwrap();
    cluster.open_topic(2).await;
    let workers = BTreeSet::from_iter(cluster.routes.all().into_iter().map(|route| route.node));
    assert_eq!(workers.len(), 2);

    cluster.controller.node.shutdown().await.unwrap();
    sleep(SESSION).await;

    let first = |worker: &RunningWorker<()>| {
        worker.shard_without_route_check("t", worker.open_shards()[0].1).map(|_| ())
    };
    assert_eq!(first(&with_lease), Err(NotOwner::LeaseExpired));
    assert_eq!(first(&without_lease), Ok(()));

    // The storage can stand in for the lease.
    let route = cluster.routes.all().into_iter().find(|it| it.node == with_lease.id()).unwrap();
    let shard = with_lease.unconfirmed_shard("t", route.shard()).unwrap();
    assert_eq!(shard.grant().check(), Err(NotOwner::LeaseExpired));
    assert_eq!(shard.grant().confirm(|| async { Ok::<_, ShardError>(true) }).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_reaches_no_controller_flushes_and_reports_that_it_has_not_left() {
    let cluster = ShardController::start().await;
    let spec = WorkerSpec::new(&cluster.controller.address).unwrap();
    let spec = spec.with_broker(|broker| broker.with_shutdown_timeout(SESSION));
    let owner = Recorder { name: "a", calls: cluster.calls.clone(), fault: Fault::None };
    let a = spec.start(owner).await.unwrap();
    cluster.open_topic(1).await;

    let calls = cluster.calls.clone();
    cluster.controller.node.shutdown().await.unwrap();
    let error = a.leave().await.unwrap_err();
    assert!(error.to_string().contains("without a handover"), "{error}");
    assert_eq!(calls.lock().last().unwrap().1, "close WorkerStops");
}

#[tokio::test(flavor = "multi_thread")]
async fn controllers_without_the_setting_refuse_workers_and_shards_and_name_it() {
    let directory = TempDir::new().unwrap();
    let spec = ControllerSpec::standalone(directory.path(), "127.0.0.1:0").unwrap();
    let controller = spec.start().await.unwrap();
    let address = controller.address().to_string();

    let refused = WorkerSpec::new(&address).unwrap().start(()).await.unwrap_err();
    assert!(matches!(refused, StartError::Rejected(_)), "{refused}");
    assert!(refused.to_string().contains("quorate.shards.enable"), "{refused}");

    let admin = AdminClient::new(&address).unwrap();
    let refused = admin.create_single_owner_topic("t", 1).await.unwrap_err();
    assert!(refused.to_string().contains("quorate.shards.enable"), "{refused}");
}
