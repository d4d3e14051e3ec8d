//! The data node: it serves clients and followers, and fetches from its leaders.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate::broker::replicas::ReplicaLog;
use quorate::storage::vfs::OsVfs;
use quorate::types::{ErrorCode, MonoTime};
use quorate::{BrokerHandle, BrokerSpec, RunningBroker};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::protocol::{self, MAX_BLOB_BYTES, MAX_FETCH_WAIT, Peers, Request, Response, TIMEOUT};
use super::storage::{Replica, Storage};

const PAUSE: Duration = Duration::from_millis(250);
const RETENTION_INTERVAL: Duration = Duration::from_secs(1);

/// Limits how many replicas catch up at once. Their large responses would otherwise delay the
/// fetches of in-sync replicas, and therefore the commits.
static CATCHING_UP: Semaphore = Semaphore::const_new(16);

pub async fn start(
    spec: BrokerSpec,
    address: &str,
    capacity: Option<u64>,
) -> anyhow::Result<RunningBroker> {
    let listener = TcpListener::bind(address).await?;
    let peers = Peers::default();
    let spawn_fetcher = move |replica| Some(tokio::spawn(follow(replica, peers.clone())));
    let mut storage = Storage::new(Arc::new(OsVfs), Arc::new(spawn_fetcher));
    storage.capacity = capacity;
    let broker = spec.with_address(address).with_storage(storage.clone()).start().await?;

    tokio::spawn(accept(listener, storage.clone(), broker.handle()));
    tokio::spawn(async move {
        loop {
            sleep(RETENTION_INTERVAL).await;
            block_in_place(|| storage.expire_blobs());
        }
    });
    Ok(broker)
}

async fn accept(listener: TcpListener, storage: Storage, broker: BrokerHandle) {
    let handler = move |id, request| handle(storage.replica(id), broker.now(), request);
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(tokio::spawn(protocol::serve(socket, handler.clone()))),
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(PAUSE).await;
            }
        }
    }
}

async fn handle(
    replica: Option<Replica>,
    now: MonoTime,
    request: Request,
) -> Result<Response, ErrorCode> {
    let replica = replica.ok_or(ErrorCode::NotLeaderOrFollower)?;
    match request {
        Request::Put(blob) if blob.len() > MAX_BLOB_BYTES => Err(ErrorCode::MessageTooLarge),
        Request::Put(blob) => {
            let appended = replica.append(blob).await?;
            let committed = timeout(TIMEOUT, appended.committed()).await;
            Ok(Response::Stored(committed.map_err(|_| ErrorCode::RequestTimedOut)??))
        }
        Request::Get(offset) => {
            let mut replica = replica.lock();
            let has_expired = offset < replica.log().start().offset;
            match replica.read_committed(offset, 1) {
                Err(ErrorCode::OffsetOutOfRange) if has_expired => Ok(Response::Expired),
                read => Ok(Response::Blob(read?.pop().ok_or(ErrorCode::OffsetNotAvailable)?.data)),
            }
        }
        Request::Fetch(request, max_wait) => {
            // Idle fetches end together, ten times a second, which saves most system calls.
            let max_wait = max_wait.saturating_sub(Duration::from_micros(now.0 % 100_000));
            let fetch = replica.lock().begin_fetch(now, request);
            let _ = timeout(max_wait.min(MAX_FETCH_WAIT), fetch.ready()).await;
            Ok(Response::Fetched(replica.lock().complete_fetch(fetch, MAX_BLOB_BYTES)))
        }
    }
}

/// The storage restarts this task at each `assign`, so no fetch keeps waiting for a former leader.
async fn follow(replica: Replica, peers: Peers) {
    while replica.lock().fetch_request().is_some() {
        if let Err(error) = fetch(&replica, &peers).await {
            tracing::debug!("pausing the fetches: {error}");
            sleep(PAUSE).await;
        }
    }
}

async fn fetch(replica: &Replica, peers: &Peers) -> anyhow::Result<()> {
    let (leader, request) = replica.lock().fetch_request().context("not a follower")?;
    let address = leader.address.context("the leader has no address")?;

    // A follower outside the ISR does not wait, because it joins only when a fetch arrives.
    let max_wait = if leader.is_in_isr { MAX_FETCH_WAIT } else { Duration::ZERO };
    let _turn = if leader.is_in_isr { None } else { Some(CATCHING_UP.acquire().await?) };
    let sent = peers.call(&address, request.partition, Request::Fetch(request, max_wait)).await?;
    let Response::Fetched(response) = sent else { anyhow::bail!("the response is {sent:?}") };

    let uses_disk = !response.is_empty();
    let apply = || {
        let mut replica = replica.lock();
        match replica.handle_fetch_response(response)? {
            // The missing blobs have expired, so the snapshot has no bytes.
            Some(needed) => replica.install_snapshot(needed, needed.position(), |_| Ok(())),
            None => Ok(()),
        }
    };
    if uses_disk { block_in_place(apply) } else { apply() }?;
    anyhow::ensure!(uses_disk || leader.is_in_isr, "caught up, but not in the ISR yet");
    Ok(())
}
