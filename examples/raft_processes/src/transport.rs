//! Requests and responses in frames over TCP. A connection carries one request at a time.
//!
//! Nothing is authenticated or encrypted, so add TLS before you leave a trusted network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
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

/// The content of a response's frame: the response, or the reason for a refusal.
type Outcome = Result<Bytes, String>;

/// Dropping it closes the connection, so that the caller tries again.
pub struct Responder(oneshot::Sender<Outcome>);

impl Responder {
    /// Responds to the request.
    pub fn send(self, response: Bytes) {
        // A caller that is gone needs no response.
        let _ = self.0.send(Ok(response));
    }

    /// Makes the call fail with this reason.
    pub fn refuse(self, reason: impl ToString) {
        let _ = self.0.send(Err(reason.to_string()));
    }
}

/// Where received requests wait. Raft has its own queue, so that it never waits behind clients.
#[derive(Clone)]
pub struct Queues {
    /// The requests of other nodes' Rafts.
    pub raft: mpsc::Sender<(rpc::Request, Responder)>,
    /// The requests for the application.
    pub application: mpsc::Sender<(Bytes, Responder)>,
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

    /// The cluster with whose nodes this transport exchanges messages.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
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
            decode::<Outcome>(&response)?.map_err(|reason| anyhow!("refused: {reason:.500}"))
        };
        tokio::time::timeout(timeout, exchange).await.context("no response in time")?
    }

    /// Accepts connections forever, and passes on their requests.
    pub async fn listen(self, listener: TcpListener, queues: Queues) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let served = self.clone().serve(stream, queues.clone());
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

    async fn serve(self, stream: TcpStream, queues: Queues) -> Result<()> {
        let mut connection = framed(stream)?;
        while let Some(frame) = connection.try_next().await? {
            let (sender, outcome) = oneshot::channel();
            let responder = Responder(sender);

            match decode(&frame) {
                // Another cluster uses the same node ids, epochs and offsets for other records.
                Ok(Envelope { cluster_id, .. }) if cluster_id != self.cluster_id => {
                    responder.refuse(format!("it belongs to the cluster {}", self.cluster_id))
                }
                Ok(Envelope { message: Message::Raft(request), .. }) => {
                    queues.raft.send((request, responder)).await?
                }
                Ok(Envelope { message: Message::Application(request), .. }) => {
                    queues.application.send((request, responder)).await?
                }
                Err(error) => responder.refuse(format!("it cannot decode the request: {error}")),
            }

            let Ok(outcome) = outcome.await else { break };
            connection.send(encode(&outcome)?).await?;
        }
        Ok(())
    }
}

fn framed(stream: TcpStream) -> Result<Connection> {
    stream.set_nodelay(true)?;
    Ok(LengthDelimitedCodec::builder().max_frame_length(MAX_MESSAGE_BYTES).new_framed(stream))
}
