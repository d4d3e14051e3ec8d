//! Workers whose storage fails. These tests need an S3 server and Go, so `check s3` runs them.

use std::time::Duration;

use quorate::routing::Routes;
use quorate::shards::{CloseReason, Grant, ShardError, ShardInfo, ShardOwner, WorkerSpec};
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::clients::Clients;
use crate::storage_proxy::{Fault, StorageProxy};
use crate::{Process, Site, wait_until};

/// Long enough for a worker to time out and retry a request to the storage.
const RETRY_TIME: Duration = Duration::from_secs(12);

struct NeverPrepared;

impl ShardOwner for NeverPrepared {
    type Shard = ();

    async fn prepare(&self, _: &ShardInfo) -> Result<(), ShardError> {
        std::future::pending().await
    }

    async fn open(&self, _: &ShardInfo, _: Grant) -> Result<(), ShardError> {
        Err("this worker has no storage".into())
    }

    async fn close(&self, (): (), _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }
}

fn start_site(shard_count: usize) -> (Site, Process) {
    let site = Site::new();
    let controller = site.controller();
    assert!(site.run("admin", &format!("create demo --shards {shard_count}")));
    (site, controller)
}

fn start_worker(site: &Site, storage: &StorageProxy) -> Process {
    let mut command = site.command("worker", "worker");
    command.env("AWS_ENDPOINT", &storage.endpoint);
    block_in_place(|| Process::spawn(&mut command).started("worker"))
}

/// Returns when the worker serves all shards.
async fn start_clients(site: &Site, worker: &Process) -> Clients {
    let mut clients = Clients::new(site).await;
    clients.send_to(worker);
    clients.wait_for_service(worker).await;
    clients
}

/// The first outage begins under a valid lease.
async fn outlast_outages_without_controllers(outages: &[(Fault, u64)]) {
    let (site, controller) = start_site(2);
    let storage = StorageProxy::start().await;
    let worker = start_worker(&site, &storage);
    let clients = start_clients(&site, &worker).await;

    // This worker looks like a successor in the last metadata, but takes no shard before.
    let _spare = WorkerSpec::new(&site.controller).unwrap().start(NeverPrepared).await.unwrap();
    clients.wait_for_service(&worker).await;

    drop(controller);
    for &(fault, seconds) in outages {
        storage.set(fault);
        sleep(Duration::from_secs(seconds)).await;
        storage.set(Fault::None);

        let time = clients.wait_for_service(&worker).await;
        println!("{fault:?} for {seconds} s: served again after {time:.1?}");
        assert!(time < Duration::from_secs(15));
    }
    clients.assert_linearizable().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs S3"]
async fn shards_outlast_storage_errors_while_the_controllers_are_down() {
    outlast_outages_without_controllers(&[(Fault::Forbidden, 3), (Fault::Forbidden, 30)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs S3"]
async fn shards_outlast_a_slow_storage_while_the_controllers_are_down() {
    outlast_outages_without_controllers(&[(Fault::Hanging, 3), (Fault::Delayed, 20)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs S3"]
async fn a_worker_whose_storage_returns_does_not_disturb_its_successor() {
    let (site, controller) = start_site(2);
    let storage = StorageProxy::start().await;
    let old = start_worker(&site, &storage);
    let mut clients = start_clients(&site, &old).await;

    // The old owner is frozen with writes in flight, so it never learns of its successor.
    storage.set(Fault::Delayed);
    sleep(Duration::from_secs(1)).await;
    old.signal("STOP");
    let successor = block_in_place(|| site.worker());
    clients.send_to(&successor);
    clients.wait_for_service(&successor).await;

    drop(controller);
    old.signal("CONT");
    storage.set(Fault::Forbidden);
    sleep(Duration::from_secs(3)).await;
    storage.set(Fault::None);

    sleep(RETRY_TIME).await;
    clients.wait_for_service(&successor).await;
    clients.assert_linearizable().await;
}

/// The worker cannot know whether the next writer epoch is its own or that of its successor.
async fn lose_claim_beside_successor(reaches_server: bool) {
    let (site, controller) = start_site(1);
    let first = site.worker();
    let mut clients = start_clients(&site, &first).await;
    first.terminate().await;

    let storage = StorageProxy::start().await;
    storage.set(Fault::LostClaim { reaches_server });
    let old = start_worker(&site, &storage);
    wait_until("the claim", async || *storage.fault.borrow() == Fault::Delayed).await;
    old.signal("STOP");

    let successor = block_in_place(|| site.worker());
    clients.send_to(&successor);
    clients.wait_for_service(&successor).await;

    // The successor's lease outlasts the retry. If the retry fenced it, it would never serve again.
    drop(controller);
    storage.set(Fault::None);
    old.signal("CONT");
    clients.send_to(&old);

    sleep(RETRY_TIME).await;
    clients.wait_for_service(&successor).await;
    clients.assert_linearizable().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs S3"]
async fn the_retry_of_a_lost_claim_does_not_fence_the_successor() {
    lose_claim_beside_successor(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs S3"]
async fn the_retry_of_a_claim_whose_response_was_lost_does_not_fence_the_successor() {
    lose_claim_beside_successor(true).await;
}

async fn break_storage_of_one_worker(fault: Fault) {
    let (site, _controller) = start_site(4);
    let storage = StorageProxy::start().await;
    let broken = start_worker(&site, &storage);
    let mut clients = start_clients(&site, &broken).await;

    let healthy = block_in_place(|| site.worker());
    clients.send_to(&healthy);
    healthy.wait_until_ready().await;
    let routes = Routes::follow(&site.controller).await.unwrap();
    assert!(routes.all().iter().any(|route| route.address == broken.address));

    storage.set(fault);
    let time = clients.wait_for_service(&healthy).await;
    println!("{fault:?}: served elsewhere after {time:.1?}");
    assert!(time < Duration::from_secs(45));
    clients.assert_linearizable().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs S3"]
async fn shards_leave_a_worker_whose_storage_hangs() {
    break_storage_of_one_worker(Fault::Hanging).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs S3"]
async fn shards_leave_a_worker_whose_storage_is_read_only() {
    break_storage_of_one_worker(Fault::ReadOnly).await;
}
