//! The store's protocol: each request and each response is one line of JSON on TCP.

use std::time::Duration;

use bytes::Bytes;
use quorate::broker::replicas::ReplicaFetchRequest;
use quorate::metadata::PartitionId;
use quorate::types::Offset;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a caller waits for a node, which may be frozen.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// A blob must fit into the response to a fetch, where JSON makes it up to four times as large.
pub const MAX_BLOB_BYTES: usize = 8 << 10;
const MAX_LINE_BYTES: u64 = 64 << 10;

/// A request to the leader of a partition.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// The response is a `Result<Offset, ErrorCode>`.
    Put(Bytes),
    /// The response is a `Result<LogEntry, ErrorCode>`.
    Get(Offset),
    /// The response is a `ReplicaFetchResponse`.
    Fetch(ReplicaFetchRequest),
}

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn new(socket: TcpStream) -> Connection {
        Connection(BufReader::new(socket))
    }

    pub async fn open(address: &str) -> anyhow::Result<Connection> {
        Ok(Connection::new(timeout(TIMEOUT, TcpStream::connect(address)).await??))
    }

    pub async fn send(&mut self, message: impl Serialize) -> anyhow::Result<()> {
        let line = serde_json::to_string(&message)? + "\n";
        Ok(timeout(TIMEOUT, self.0.write_all(line.as_bytes())).await??)
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        let mut line = String::new();
        let length = (&mut self.0).take(MAX_LINE_BYTES).read_line(&mut line).await?;
        anyhow::ensure!(length > 0, "the connection is closed");
        Ok(serde_json::from_str(&line)?)
    }

    pub async fn call<T: DeserializeOwned>(
        &mut self,
        partition: PartitionId,
        request: &Request,
    ) -> anyhow::Result<T> {
        self.send((partition, request)).await?;
        timeout(TIMEOUT, self.receive()).await?
    }
}
