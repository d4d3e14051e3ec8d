//! The router: it finds the leader of a partition, and retries through failovers.

use quorate::metadata::PartitionId;
use quorate::shards::Routes;
use quorate::types::ErrorCode;
use serde::de::DeserializeOwned;

use super::protocol::{Connection, Request};

/// Sends a request to the partition `hash % partition_count`. The caller sets the time limit.
pub async fn send<T: DeserializeOwned>(
    routes: &Routes,
    bucket: &str,
    hash: u64,
    request: Request,
) -> anyhow::Result<(PartitionId, T)> {
    loop {
        let route = routes.owner_of_hash(bucket, hash).await?;
        let id = PartitionId::new(route.topic_id, route.index);
        let attempt = async { Connection::open(&route.address).await?.call(id, &request).await };
        match attempt.await {
            Ok(Ok(response)) => return Ok((id, response)),
            Ok(Err(ErrorCode::MessageTooLarge)) => anyhow::bail!("the blob is too large"),
            Ok(Err(code)) => tracing::info!("node {} refuses: {code}", route.worker),
            Err(error) => tracing::info!("node {} does not respond: {error}", route.worker),
        }
        routes.wait_before_retry(&route).await;
    }
}
