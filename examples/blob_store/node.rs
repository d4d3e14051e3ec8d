//! The data node: it serves clients and followers, and fetches from its leaders.

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use quorate::storage::vfs::OsVfs;
use quorate::types::ErrorCode;
use quorate::{BrokerHandle, BrokerSpec, RunningBroker};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::protocol::{Connection, MAX_BLOB_BYTES, Request, TIMEOUT};
use super::storage::{Replica, Storage};

const PAUSE: Duration = Duration::from_millis(100);
static APPENDED: Notify = Notify::const_new();

pub async fn start(spec: BrokerSpec, address: &str) -> anyhow::Result<RunningBroker> {
    let listener = TcpListener::bind(address).await?;
    let on_open = |replica| drop(tokio::spawn(follow(replica)));
    let storage = Storage { files: Arc::new(OsVfs), replicas: Arc::default(), on_open };
    let broker = spec.with_address(address).with_storage(storage.clone()).start().await?;

    let handle = broker.handle();
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((socket, _)) => {
                    tokio::spawn(serve(Connection::new(socket), storage.clone(), handle.clone()));
                }
                Err(_) => sleep(PAUSE).await,
            }
        }
    });
    Ok(broker)
}

async fn serve(mut peer: Connection, storage: Storage, broker: BrokerHandle) -> anyhow::Result<()> {
    loop {
        let (partition, request) = peer.receive().await?;
        let replica = storage.replicas.lock().get(&partition).context("no replica")?.clone();
        match request {
            Request::Put(blob) if blob.len() > MAX_BLOB_BYTES => {
                peer.send(Err::<(), _>(ErrorCode::MessageTooLarge)).await?;
            }
            Request::Put(blob) => {
                let appended = block_in_place(|| replica.lock().append(blob));
                APPENDED.notify_waiters();
                peer.send(timeout(TIMEOUT, async { appended?.committed().await }).await?).await?;
            }
            Request::Get(offset) => {
                let entries = replica.lock().read_committed(offset, 1);
                let only = |mut entries: Vec<_>| entries.pop().ok_or(ErrorCode::OffsetNotAvailable);
                peer.send(entries.and_then(only)).await?;
            }
            Request::Fetch(request) => {
                let appended = APPENDED.notified();
                let response = replica.lock().handle_fetch(broker.now(), request, MAX_BLOB_BYTES);
                if response.is_empty() {
                    let _ = timeout(PAUSE, appended).await;
                }
                peer.send(response).await?;
            }
        }
    }
}

/// Runs until the replica is removed.
async fn follow(replica: Weak<Replica>) {
    while replica.strong_count() > 0 {
        if let Err(error) = fetch_from_leader(&replica).await {
            tracing::debug!("a fetch has failed: {error}");
        }
        sleep(PAUSE).await;
    }
}

async fn fetch_from_leader(replica: &Weak<Replica>) -> anyhow::Result<()> {
    let next_fetch = || replica.upgrade()?.lock().fetch_request();
    let Some((leader, _)) = next_fetch() else { return Ok(()) };
    let mut connection = Connection::open(&leader.address.context("no address")?).await?;

    while let Some((_, request)) = next_fetch().filter(|(next, _)| next.id == leader.id) {
        let response = connection.call(request.partition, &Request::Fetch(request)).await?;
        let replica = replica.upgrade().context("no replica")?;
        block_in_place(|| replica.lock().handle_fetch_response(response))?;
    }
    Ok(())
}
