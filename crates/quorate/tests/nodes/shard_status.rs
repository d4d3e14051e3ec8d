//! What workers and routers tell probes and Prometheus.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::admin::AdminClient;
use quorate::routing::Routes;
use quorate::shards::{CloseReason, Grant, ShardError, ShardInfo, ShardOwner, WorkerSpec};
use quorate::{ControllerSpec, RunningController};
use tempfile::TempDir;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(60);
const SESSION: Duration = Duration::from_secs(3);

/// Each call waits for a permit, and the first `open` fails.
struct GatedOwner {
    permits: Semaphore,
    has_failed: AtomicBool,
}

impl ShardOwner for GatedOwner {
    type Shard = ();

    async fn open(&self, _: &ShardInfo, _: Grant) -> Result<(), ShardError> {
        self.permits.acquire().await?.forget();
        match self.has_failed.swap(true, Ordering::SeqCst) {
            true => Ok(()),
            false => Err("the storage is down".into()),
        }
    }

    async fn close(&self, (): (), _: CloseReason) -> Result<(), ShardError> {
        self.permits.acquire().await?.forget();
        Ok(())
    }
}

/// A controller with a topic of one shard, and its address.
async fn start_controller(directory: &TempDir, session: Duration) -> (RunningController, String) {
    let mut spec = ControllerSpec::standalone(directory.path(), "127.0.0.1:0").unwrap();
    spec.config.shards_enable = true;
    spec.config.broker_session_timeout = session;
    let controller = spec.start().await.unwrap();
    let address = controller.address().to_string();

    AdminClient::new(&address).unwrap().create_single_owner_topic("t", 1).await.unwrap();
    (controller, address)
}

async fn wait_for<S>(read: impl AsyncFn() -> S, is_expected: impl Fn(&S) -> bool) -> S {
    let polling = async {
        loop {
            let status = read().await;
            if is_expected(&status) {
                return status;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, polling).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_follows_a_shard_from_a_failed_open_to_the_end_of_its_worker() {
    let directory = TempDir::new().unwrap();
    let (_controller, address) = start_controller(&directory, Duration::from_secs(9)).await;
    let routes = Routes::follow(&address).await.unwrap();
    let owner = GatedOwner { permits: Semaphore::new(0), has_failed: AtomicBool::new(false) };
    let worker = WorkerSpec::new(&address).unwrap().start(owner).await.unwrap();
    let handle = worker.handle();
    let status = async || handle.status().await;

    let opening = wait_for(status, |it| it.calls["open"].running == 1).await;
    assert_eq!((opening.shards.opening, opening.shards.open), (1, 0));
    assert!(opening.has_session && !opening.is_ready(), "{opening:?}");
    assert_eq!(routes.status().await.shards_without_route, 1);

    let delay = Duration::from_millis(50);
    sleep(delay).await;
    handle.owner().permits.add_permits(2);
    let open = wait_for(status, |it| it.shards.open == 1 && it.is_ready()).await;
    let calls = open.calls["open"];
    assert_eq!((calls.running, calls.ended, calls.failed), (0, 2, 1));
    assert!(calls.duration.sum() >= delay, "{open:?}");

    let text = open.to_prometheus();
    for line in [
        "quorate_worker_shards{phase=\"open\"} 1",
        "quorate_worker_call_failures_total{method=\"open\"} 1",
        "quorate_worker_call_failures_total{method=\"close\"} 0",
        "quorate_worker_call_duration_seconds_bucket{method=\"open\",le=\"+Inf\"} 2",
        "quorate_worker_call_duration_seconds_count{method=\"open\"} 2",
    ] {
        assert!(text.lines().any(|it| it == line), "{line} is not in {text}");
    }

    let routed = wait_for(async || routes.status().await, |it| it.shards_with_route == 1).await;
    let documentation = include_str!("../../../../deploy/monitoring/metrics.md");
    for line in (text + &routed.to_prometheus()).lines() {
        if let ["#", "TYPE", name, _] = line.split(' ').collect::<Vec<_>>()[..] {
            assert!(documentation.contains(&format!("`{name}`")), "{name} is not documented");
        }
    }

    let leaving = tokio::spawn(worker.leave());
    let closing = wait_for(status, |it| it.shards.closing == 1).await;
    assert!(closing.is_running && closing.is_leaving && !closing.is_ready(), "{closing:?}");

    handle.owner().permits.add_permits(1);
    leaving.await.unwrap().unwrap();
    let stopped = status().await;
    assert!(!stopped.is_running && !stopped.has_session, "{stopped:?}");
    assert_eq!((stopped.lease_remaining, stopped.calls["close"].ended), (Some(Duration::ZERO), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_the_controllers_shows_in_the_status_but_not_in_the_readiness() {
    let directory = TempDir::new().unwrap();
    let (controller, address) = start_controller(&directory, SESSION).await;
    let routes = Routes::follow(&address).await.unwrap();
    let worker = WorkerSpec::new(&address).unwrap().start(()).await.unwrap();
    let status = async || worker.status().await;
    let router_status = async || routes.status().await;
    wait_for(status, |it| it.is_ready()).await;

    wait_for(router_status, |it| it.shards_with_route == 1).await;
    let healthy = wait_for(status, |it| it.lease_remaining > Some(SESSION / 2)).await;
    assert!(healthy.lease_remaining < Some(SESSION), "{healthy:?}");

    // The age keeps growing when the nodes give up on their leader, and look for another one.
    drop(controller);
    let age = Some(2 * SESSION);
    let cut_off = wait_for(status, |it| it.since_controller_contact > age).await;
    assert_eq!(cut_off.lease_remaining, Some(Duration::ZERO));
    assert!(cut_off.is_ready(), "{cut_off:?}");

    let router = wait_for(router_status, |it| it.since_controller_contact > age).await;
    assert!(router.is_running && router.shards_with_route == 1, "{router:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_in_a_cluster_without_shards_is_ready_without_a_trial() {
    let directory = TempDir::new().unwrap();
    let mut spec = ControllerSpec::standalone(directory.path(), "127.0.0.1:0").unwrap();
    spec.config.shards_enable = true;
    let controller = spec.start().await.unwrap();
    let spec = WorkerSpec::new(&controller.address().to_string()).unwrap();
    let worker = spec.without_lease().with_max_shards(7).start(()).await.unwrap();

    let ready = wait_for(async || worker.status().await, |it| it.is_ready()).await;
    assert_eq!(ready.lease_remaining, None);
    assert_eq!(worker.metadata().image.shard_room(worker.id()), 7);
}
