//! The data node: it passes the requests of clients to a `Store`, which stores and replicates the
//! blobs.

use std::time::Duration;

use anyhow::ensure;
use quorate::metadata::AclOperation;
use quorate::metadata::authorizer::{ClientAuthorizer, Principal};
use quorate::store::{Store, StoreConfig, StoreError};
use quorate::tls::{ClientTls, TlsStream};
use quorate::{BrokerHandle, BrokerSpec, RunningBroker};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::authorizer_config;
use super::protocol::{MAX_BLOB_BYTES, Request, Response, Socket, receive, send};

/// A client that has vanished must not keep its connection open for ever.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Server {
    store: Store,
    broker: BrokerHandle,
    tls: Option<ClientTls>,
}

pub async fn start(
    spec: BrokerSpec,
    config: StoreConfig,
    address: &str,
    tls: Option<ClientTls>,
    has_open_access: bool,
) -> anyhow::Result<RunningBroker> {
    let listener = TcpListener::bind(address).await?;
    let is_loopback = listener.local_addr()?.ip().to_canonical().is_loopback();
    ensure!(
        tls.is_some() || is_loopback || has_open_access,
        "anybody who reaches {address} could read and write all blobs; pass --key, or, if only \
         trusted machines reach the port, --open-access"
    );

    let (store, broker) = Store::start(spec.with_address(address), config).await?;
    tokio::spawn(accept(listener, Server { store, broker: broker.handle(), tls }));
    Ok(broker)
}

async fn accept(listener: TcpListener, server: Server) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                tokio::spawn(server.clone().authenticate_and_serve(socket));
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(Duration::from_millis(250)).await;
            }
        }
    }
}

impl Server {
    async fn authenticate_and_serve(self, socket: TcpStream) -> anyhow::Result<()> {
        socket.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return self.serve(socket, |_| Ok(true)).await;
        };

        let host = socket.peer_addr()?.ip().to_canonical().to_string();
        let stream = TlsStream::accept(socket, tls).await?;
        let principal = stream.principal().clone();
        self.serve(stream, |request| self.is_allowed(&principal, &host, request)).await
    }

    async fn serve(
        &self,
        mut socket: impl Socket,
        is_allowed: impl Fn(&Request) -> Result<bool, StoreError>,
    ) -> anyhow::Result<()> {
        loop {
            let request = timeout(IDLE_TIMEOUT, receive(&mut socket)).await??;
            let response = match is_allowed(&request) {
                Ok(true) => handle(&self.store, request).await.unwrap_or_else(Response::Refused),
                Ok(false) => Response::Denied,
                Err(error) => Response::Refused(error),
            };
            timeout(IDLE_TIMEOUT, send(&mut socket, &response)).await??;
        }
    }

    /// Each request is checked, so a removed ACL also takes effect on open connections.
    fn is_allowed(
        &self,
        principal: &Principal,
        host: &str,
        request: &Request,
    ) -> Result<bool, StoreError> {
        let (operation, partition) = match request {
            Request::Put { partition, .. } => (AclOperation::WRITE, partition),
            Request::Read { partition, .. } => (AclOperation::READ, partition),
        };

        // The client may know a new topic before this node does, and then retries.
        let image = self.broker.metadata().image;
        let topic = image.topics().by_id(partition.topic).ok_or(StoreError::NotLeader)?;
        let acls = ClientAuthorizer::new(Some(&authorizer_config()), None, &image, principal, host);
        Ok(acls.allows_topic(operation, topic.name()))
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
