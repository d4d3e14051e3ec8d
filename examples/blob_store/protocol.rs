//! The protocol between clients and data nodes: frames of CBOR on TCP or TLS, each after its
//! length. A connection carries one request at a time.

use anyhow::ensure;
use bytes::Bytes;
use quorate::metadata::PartitionId;
use quorate::store::{Entry, Freshness, StoreError, Token, WriteId};
use quorate::types::Offset;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub const MAX_BLOB_BYTES: usize = 1 << 20;

/// The last blob of a read can exceed the read's limit, so a frame needs room for more than two.
const MAX_FRAME_BYTES: usize = 3 * MAX_BLOB_BYTES;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Put { partition: PartitionId, id: WriteId, blob: Bytes },
    Read { partition: PartitionId, freshness: Freshness, from: Offset, max_bytes: usize },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    Stored(Token),
    Blobs(Vec<Entry>),
    TooLarge,
    Denied,
    Refused(StoreError),
}

/// A `TcpStream` or a `TlsStream`.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub async fn send(socket: &mut impl Socket, message: &impl Serialize) -> anyhow::Result<()> {
    let mut body = Vec::new();
    ciborium::into_writer(message, &mut body)?;

    let length = u32::try_from(body.len())?.to_be_bytes();
    socket.write_all(&[&length[..], &body].concat()).await?;
    Ok(socket.flush().await?)
}

pub async fn receive<T: DeserializeOwned>(socket: &mut impl Socket) -> anyhow::Result<T> {
    let length = socket.read_u32().await? as usize;
    ensure!(length <= MAX_FRAME_BYTES, "a frame of {length} bytes is too large");

    let mut body = vec![0; length];
    socket.read_exact(&mut body).await?;
    Ok(ciborium::from_reader(&body[..])?)
}
