//! Requests and responses in frames over TCP. A connection carries one request at a time.
//!
//! Nothing is authenticated or encrypted, so add TLS before you leave a trusted network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::{SinkExt, TryStreamExt};
use parking_lot::Mutex;
use quorate_raft::rpc;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::encoding::{decode, encode};

/// Without a limit, a peer could make this node allocate any amount of memory.
pub const MAX_MESSAGE_BYTES: usize = 8 << 20;

/// A request to a node.
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// A request from another node's Raft.
    Raft(rpc::Request),
    /// A request that the application encodes and handles.
    Application(Bytes),
}

/// The content of a request's frame.
#[derive(Serialize, Deserialize)]
struct Envelope {
    cluster_id: String,
    message: Message,
}

/// Dropping it closes the connection, so that the caller tries again.
pub struct Responder(oneshot::Sender<Bytes>);

impl Responder {
    /// Responds to the request.
    pub fn send(self, response: Bytes) {
        // A caller that is gone needs no response.
        let _ = self.0.send(response);
    }
}

type Connection = Framed<TcpStream, LengthDelimitedCodec>;

/// Sends and receives the messages of one cluster. Clones share their connections.
#[derive(Clone)]
pub struct Transport {
    cluster_id: String,
    idle: Arc<Mutex<BTreeMap<String, Vec<Connection>>>>,
}

impl Transport {
    /// Creates a transport without connections.
    pub fn new(cluster_id: &str) -> Transport {
        Transport { cluster_id: cluster_id.to_owned(), idle: Arc::default() }
    }

    /// Sends a request, and waits for its response.
    pub async fn call(self, address: String, message: Message, timeout: Duration) -> Result<Bytes> {
        let exchange = async {
            let idle = self.idle.lock().get_mut(&address).and_then(Vec::pop);
            let mut connection = match idle {
                Some(connection) => connection,
                None => framed(TcpStream::connect(&address).await?)?,
            };

            let envelope = Envelope { cluster_id: self.cluster_id.clone(), message };
            connection.send(encode(&envelope)?).await?;
            let response =
                connection.try_next().await?.context("the peer has closed the connection")?;

            // After a timeout the connection is dropped instead, so no caller gets a late response.
            self.idle.lock().entry(address).or_default().push(connection);
            Ok(response.into())
        };
        tokio::time::timeout(timeout, exchange).await?
    }

    /// Accepts connections forever, and passes on their requests.
    pub async fn listen(self, listener: TcpListener, requests: mpsc::Sender<(Message, Responder)>) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let served = self.clone().serve(stream, requests.clone());
                    tokio::spawn(async move {
                        served.await.inspect_err(|error| tracing::info!("closing {peer}: {error}"))
                    });
                }
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }

    async fn serve(
        self,
        stream: TcpStream,
        requests: mpsc::Sender<(Message, Responder)>,
    ) -> Result<()> {
        let mut connection = framed(stream)?;
        while let Some(frame) = connection.try_next().await? {
            // Another cluster uses the same node ids, epochs and offsets for other records.
            let Envelope { cluster_id, message } = decode(&frame)?;
            ensure!(cluster_id == self.cluster_id, "the peer is in the cluster {cluster_id:.40}");

            let (responder, response) = oneshot::channel();
            requests.send((message, Responder(responder))).await?;
            let Ok(response) = response.await else { break };
            connection.send(response).await?;
        }
        Ok(())
    }
}

fn framed(stream: TcpStream) -> Result<Connection> {
    stream.set_nodelay(true)?;
    Ok(LengthDelimitedCodec::builder().max_frame_length(MAX_MESSAGE_BYTES).new_framed(stream))
}
