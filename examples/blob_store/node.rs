//! The data node: it passes the requests of clients to a `Store`, which stores and replicates the
//! blobs.

use std::time::Duration;

use quorate::store::{Store, StoreConfig, StoreError};
use quorate::{BrokerSpec, RunningBroker};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::protocol::{MAX_BLOB_BYTES, Request, Response, receive, send};

/// A client that has vanished must not keep its connection open for ever.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn start(
    spec: BrokerSpec,
    config: StoreConfig,
    address: &str,
) -> anyhow::Result<RunningBroker> {
    let listener = TcpListener::bind(address).await?;
    let (store, broker) = Store::start(spec.with_address(address), config).await?;
    tokio::spawn(accept(listener, store));
    Ok(broker)
}

async fn accept(listener: TcpListener, store: Store) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                tokio::spawn(serve(socket, store.clone()));
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(Duration::from_millis(250)).await;
            }
        }
    }
}

async fn serve(mut socket: TcpStream, store: Store) -> anyhow::Result<()> {
    socket.set_nodelay(true)?;
    loop {
        let request = timeout(IDLE_TIMEOUT, receive(&mut socket)).await??;
        let response = handle(&store, request).await.unwrap_or_else(Response::Refused);
        timeout(IDLE_TIMEOUT, send(&mut socket, &response)).await??;
    }
}

async fn handle(store: &Store, request: Request) -> Result<Response, StoreError> {
    match request {
        Request::Put { blob, .. } if blob.len() > MAX_BLOB_BYTES => Ok(Response::TooLarge),
        Request::Put { partition, id, blob } => {
            let token = store.write(partition, id, blob).await?;
            Ok(Response::Stored(token))
        }
        Request::Read { partition, freshness, from, max_bytes } => {
            let max_bytes = max_bytes.min(MAX_BLOB_BYTES);
            let entries = store.entries(partition, freshness, from, max_bytes).await?;
            Ok(Response::Blobs(entries))
        }
    }
}
