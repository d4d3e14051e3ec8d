//! The client: it sends each request to the leader of its partition, and retries.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate::ClientSecurity;
use quorate::routing::{Retry, Route, Routes};
use quorate::store::{Freshness, StoreError, Token, WriteIds};
use quorate::tls::TlsStream;
use quorate::types::{Address, Offset};
use tokio::net::TcpStream;

use super::protocol::{MAX_BLOB_BYTES, Request, Response, Socket, receive, send};

/// Each call retries until it has a result, so the caller sets the time limit. A client makes one
/// put at a time, so concurrent writers each need their own client.
pub struct Client {
    routes: Routes,
    security: ClientSecurity,
    ids: WriteIds,
    /// The idle connections, by their addresses.
    connections: Mutex<BTreeMap<String, Box<dyn Socket>>>,
}

impl Client {
    pub fn new(routes: Routes) -> Client {
        let security = ClientSecurity::default();
        Client { routes, security, ids: WriteIds::new(), connections: Mutex::default() }
    }

    pub fn with_client_security(self, security: ClientSecurity) -> Client {
        Client { security, ..self }
    }

    /// Stores a blob in the partition `hash % partition_count`.
    pub async fn put(&mut self, bucket: &str, hash: u64, blob: Bytes) -> anyhow::Result<Token> {
        ensure!(blob.len() <= MAX_BLOB_BYTES, "a blob has at most {MAX_BLOB_BYTES} bytes");

        // All attempts have the same id, so the blob is stored only once.
        let id = self.ids.next_id();
        let call = self.routes.call(bucket, hash, async |route| {
            let request = Request::Put { partition: route.partition(), id, blob: blob.clone() };
            self.attempt(route, &request).await
        });
        match call.await? {
            Response::Stored(token) => Ok(token),
            Response::Refused(error) => Err(error.into()),
            Response::Denied => bail!("this client needs Write on the topic {bucket}"),
            other => bail!("the response is {other:?}"),
        }
    }

    pub async fn get(&self, bucket: &str, index: u64, offset: Offset) -> anyhow::Result<Bytes> {
        let partition = self.routes.owner(bucket, index.try_into()?).await?.partition();

        // A blob never changes, so any committed copy is right, and a leader serves it even without
        // its followers. Only the latest state proves that a blob does not exist.
        for freshness in [Freshness::Any, Freshness::Latest] {
            let request = Request::Read { partition, freshness, from: offset, max_bytes: 1 };
            let call = self.routes.call_partition(partition, |route| self.attempt(route, &request));
            let entries = match call.await? {
                Response::Blobs(entries) => entries,
                Response::Refused(StoreError::Expired { .. }) => bail!("the blob has expired"),
                Response::Denied => bail!("this client needs Read on the topic {bucket}"),
                other => bail!("the response is {other:?}"),
            };

            // A change of the leader can skip an offset. The read then returns the next blob.
            if let Some(entry) = entries.into_iter().find(|entry| entry.offset == offset) {
                return Ok(entry.data);
            }
        }
        bail!("there is no blob at offset {offset}")
    }

    async fn attempt(&self, route: Route, request: &Request) -> Result<Response, Retry> {
        match self.call_node(&route.address, request).await.map_err(Retry::because)? {
            Response::Refused(error) if error.is_retriable() => Err(Retry::because(error)),
            response => Ok(response),
        }
    }

    /// Sends a request once.
    pub async fn call_node(&self, address: &str, request: &Request) -> anyhow::Result<Response> {
        // If the call fails or is cancelled, the connection is dropped. Otherwise the next call
        // could receive the response to this one.
        let idle = self.connections.lock().remove(address);
        let mut socket = match idle {
            Some(socket) => socket,
            None => self.connect(address).await?,
        };

        send(&mut socket, request).await?;
        let response = receive(&mut socket).await?;

        self.connections.lock().insert(address.to_owned(), socket);
        Ok(response)
    }

    async fn connect(&self, address: &str) -> anyhow::Result<Box<dyn Socket>> {
        let host = address.parse::<Address>()?.host;
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;

        match self.security.tls() {
            Some(tls) => Ok(Box::new(TlsStream::connect(socket, &host, tls).await?)),
            None => Ok(Box::new(socket)),
        }
    }
}
