//! The client's side: finds the leader of a partition, and retries.

use anyhow::{bail, ensure};
use bytes::Bytes;
use quorate::metadata::PartitionId;
use quorate::routing::Routes;
use quorate::types::Offset;
use tokio::time::timeout;

use super::protocol::{MAX_BLOB_BYTES, Peers, Request, Response, TIMEOUT};

/// Each call retries until it has a result, so the caller sets the time limit.
#[derive(Clone)]
pub struct Router {
    pub routes: Routes,
    pub peers: Peers,
}

impl Router {
    /// Stores a blob in the partition `hash % partition_count`.
    pub async fn put(
        &self,
        bucket: &str,
        hash: u64,
        blob: Bytes,
    ) -> anyhow::Result<(PartitionId, Offset)> {
        ensure!(blob.len() <= MAX_BLOB_BYTES, "a blob has at most {MAX_BLOB_BYTES} bytes");
        match self.send(bucket, hash, Request::Put(blob)).await? {
            (id, Response::Stored(offset)) => Ok((id, offset)),
            (_, other) => bail!("the response is {other:?}"),
        }
    }

    pub async fn get(&self, bucket: &str, partition: u64, offset: Offset) -> anyhow::Result<Bytes> {
        match self.send(bucket, partition, Request::Get(offset)).await? {
            (id, _) if id.index as u64 != partition => bail!("there is no partition {partition}"),
            (_, Response::Blob(blob)) => Ok(blob),
            (_, Response::Expired) => bail!("the blob has expired"),
            (_, other) => bail!("the response is {other:?}"),
        }
    }

    async fn send(
        &self,
        bucket: &str,
        hash: u64,
        request: Request,
    ) -> anyhow::Result<(PartitionId, Response)> {
        loop {
            let route = self.routes.owner_of_hash(bucket, hash).await?;
            let id = PartitionId::new(route.topic_id, route.index);
            match timeout(TIMEOUT, self.peers.call(&route.address, id, request.clone())).await {
                Ok(Ok(Response::Refused(code))) => {
                    tracing::info!("{} refuses: {code}", route.address)
                }
                Ok(Ok(response)) => return Ok((id, response)),
                Ok(Err(_)) | Err(_) => tracing::info!("{} does not respond", route.address),
            }
            self.routes.wait_before_retry(&route).await;
        }
    }
}
