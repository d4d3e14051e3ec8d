//! The store's protocol: frames of CBOR on TCP. All calls to a node share one connection, and each
//! response carries the number of its request, so that a waiting fetch delays no other call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures_util::{SinkExt, Stream, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate::broker::replicas::{ReplicaFetchRequest, ReplicaFetchResponse};
use quorate::metadata::PartitionId;
use quorate::types::{ErrorCode, Offset};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

/// How long a client waits for a node, which may be frozen.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a fetch waits for new entries. An idle follower sends one fetch per interval.
pub const MAX_FETCH_WAIT: Duration = Duration::from_secs(8);
/// A connection on which nothing arrives for this long is closed, which fails all its calls.
const MAX_SILENCE: Duration = Duration::from_secs(12);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// A blob must fit into a frame, which the codec limits to 8 MiB.
pub const MAX_BLOB_BYTES: usize = 1 << 20;
/// The limit on concurrent calls per connection. A follower needs one call for each partition.
const MAX_CALLS: usize = 100_000;

/// A request to the leader of a partition.
#[derive(Clone, Serialize, Deserialize)]
pub enum Request {
    Put(Bytes),
    Get(Offset),
    /// A follower's fetch, and how long the leader may wait for new entries.
    Fetch(ReplicaFetchRequest, Duration),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    Stored(Offset),
    Blob(Bytes),
    Expired,
    Fetched(ReplicaFetchResponse),
    Refused(ErrorCode),
}

fn receive<T: DeserializeOwned>(socket: OwnedReadHalf) -> impl Stream<Item = anyhow::Result<T>> {
    let frames = FramedRead::new(socket, LengthDelimitedCodec::new());
    stream::try_unfold(frames, |mut frames| async move {
        let frame =
            timeout(MAX_SILENCE, frames.try_next()).await.context("the peer is silent")??;
        let frame = frame.context("the peer has closed the connection")?;
        Ok(Some((ciborium::from_reader(&frame[..])?, frames)))
    })
}

/// Sends each message as a frame. Messages that are ready together share one write.
async fn send(
    socket: OwnedWriteHalf,
    messages: impl Stream<Item = anyhow::Result<impl Serialize>>,
) -> anyhow::Result<()> {
    socket.as_ref().set_nodelay(true)?;
    let frames = messages.map(|message| {
        let mut frame = Vec::new();
        ciborium::into_writer(&message?, &mut frame)?;
        Ok(Bytes::from(frame))
    });
    let sink = FramedWrite::new(socket, LengthDelimitedCodec::new());
    frames.forward(SinkExt::<Bytes>::sink_err_into(sink)).await
}

/// Handles each request of a connection in a task of its own.
pub async fn serve<F>(
    socket: TcpStream,
    handle: impl Fn(PartitionId, Request) -> F,
) -> anyhow::Result<()>
where
    F: Future<Output = Result<Response, ErrorCode>> + Send + 'static,
{
    let (reader, writer) = socket.into_split();
    let responses = receive(reader).map_ok(|(number, partition, request): (u64, _, _)| {
        let task = tokio::spawn(handle(partition, request));
        async move { Ok((number, task.await?.unwrap_or_else(Response::Refused))) }
    });
    send(writer, responses.try_buffer_unordered(MAX_CALLS)).await
}

type Call = (PartitionId, Request, oneshot::Sender<Response>);

/// One connection to each node, by its address. Clones share the connections.
#[derive(Clone, Default)]
pub struct Peers(Arc<Mutex<BTreeMap<String, mpsc::Sender<Call>>>>);

impl Peers {
    pub async fn call(
        &self,
        address: &str,
        partition: PartitionId,
        request: Request,
    ) -> anyhow::Result<Response> {
        let (caller, response) = oneshot::channel();
        self.connection(address).send((partition, request, caller)).await?;
        response.await.with_context(|| format!("the connection to {address} has failed"))
    }

    fn connection(&self, address: &str) -> mpsc::Sender<Call> {
        let connect = |address: &String| {
            let (sender, calls) = mpsc::channel(128);
            let peers = self.clone();
            let address = address.clone();
            tokio::spawn(async move {
                if let Err(error) = run_calls(&address, calls).await {
                    tracing::info!("the connection to {address} has ended: {error}");
                }

                // During this delay, calls to the address fail immediately. Thousands of retries
                // therefore cause only one new connection.
                sleep(RECONNECT_DELAY).await;
                peers.0.lock().remove(&address);
            });
            sender
        };
        self.0.lock().entry(address.to_owned()).or_insert_with_key(connect).clone()
    }
}

async fn run_calls(address: &str, mut calls: mpsc::Receiver<Call>) -> anyhow::Result<()> {
    let (reader, writer) = timeout(TIMEOUT, TcpStream::connect(address)).await??.into_split();
    let callers = Mutex::new(BTreeMap::new());

    let calls = stream::poll_fn(|context| calls.poll_recv(context));
    let requests = calls.enumerate().map(|(number, (partition, request, caller))| {
        callers.lock().insert(number, caller);
        Ok((number, partition, request))
    });
    let responses = receive(reader).try_for_each(|(number, response): (usize, _)| {
        // The caller may have given up.
        if let Some(caller) = callers.lock().remove(&number) {
            let _ = caller.send(response);
        }
        async { Ok(()) }
    });

    tokio::try_join!(send(writer, requests), responses)?;
    Ok(())
}
