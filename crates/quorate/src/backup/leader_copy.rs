//! Copies the committed metadata log of a running quorum into one file.
//!
//! 1. Confirm the leader. One that is cut off lacks what its successor has acknowledged.
//! 2. Fetch from offset 0, without a replica id, so the leader does not take this process for a
//!    replica. If the leader offers a snapshot, fetch it.
//! 3. Fetch the batches after it, up to the high watermark of the first response. That covers every
//!    change that was acknowledged before the backup began.
//!
//! All responses are of one epoch. If the leader changes or deletes what is still needed, the
//! backup begins again.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, ClientError, ConnectionConfig, RetryPolicy};
use quorate_kafka_node::error_text;
use quorate_protocol::batch::{MAX_BATCH_BYTES, split_batches};
use quorate_protocol::messages::fetch::PartitionData;
use quorate_protocol::messages::fetch_snapshot::{RequestPartitionSnapshot, RequestTopicSnapshot};
use quorate_protocol::messages::{
    ApiRequest, DescribeClusterRequest, FetchRequest, FetchSnapshotRequest,
};
use quorate_runtime::{BackupOutput, Clock};
use quorate_storage::{BackupInfo, BackupWriter, StorageError};
use quorate_types::{Epoch, ErrorCode, METADATA_TOPIC, Offset, OffsetAndEpoch};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::reason_to_keep;
use crate::nodes::observer::{cluster_id_advice, cluster_id_of};
use crate::nodes::run_blocking;

const PERMISSION_HINT: &str =
    "a backup needs Read on the topic quorate:observer, or ClusterAction and Alter on the cluster";

/// How long the other controllers have to show a second leader. A backup of the wrong one could be
/// empty.
const WAIT_FOR_OTHER_LEADERS: Duration = Duration::from_secs(3);

/// The size of a response.
const MAX_FETCH_BYTES: i32 = MAX_BATCH_BYTES as i32;

/// The longest pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A backup that was written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TakenBackup {
    /// The cluster.
    pub cluster_id: String,
    /// The offset after the backup's last record, and the epoch of that record.
    pub end: OffsetAndEpoch,
    /// The size of the backup.
    pub size_bytes: u64,
    /// Whether the backup was written to the standard output. Any other text there would corrupt
    /// the backup.
    pub is_standard_output: bool,
}

/// The reason why no backup was written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TakeBackupError {
    /// The output cannot be opened.
    #[error(transparent)]
    Output(StorageError),
    /// The backup cannot be written, or must not replace the earlier one at its path.
    #[error("no backup was written: {0}")]
    Storage(#[from] StorageError),
    /// The servers are brokers. Only controllers send the metadata log.
    #[error("{servers} is a broker; a backup needs the address of a controller")]
    Broker {
        /// The addresses of the brokers.
        servers: String,
    },
    /// The controller did not return the cluster's id.
    #[error("cannot get the cluster id: {error}")]
    ClusterId {
        /// The error that the controller has returned, and what to do.
        error: String,
    },
    /// The principal may not read the log.
    #[error("the controller returned {}; {PERMISSION_HINT}", ErrorCode::ClusterAuthorizationFailed)]
    Denied,
    /// The controllers belong to another cluster than the expected one.
    #[error("the controllers belong to another cluster; correct their addresses or the cluster id")]
    OtherCluster,
    /// A controller has responded, but no leader has responded within the timeout.
    #[error("no leader was found")]
    NoLeader(#[source] ClientError),
    /// The last attempt within the timeout was interrupted, for example by an election.
    #[error("{reason}")]
    Interrupted {
        /// The cause of the interruption.
        reason: String,
    },
    /// No controller can be reached, a controller rejects this client, there are two leaders, or
    /// the addresses belong to different clusters.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl TakeBackupError {
    /// Whether a later attempt may succeed without any correction.
    pub fn is_retriable(&self) -> bool {
        match self {
            TakeBackupError::Client(error) => !error.is_permanent(),
            TakeBackupError::NoLeader(_) | TakeBackupError::Interrupted { .. } => true,
            _ => false,
        }
    }
}

/// Implements [`AdminClient::backup`](crate::admin::AdminClient::backup). It retries for
/// `config.request_timeout` while controllers are down or elect a leader.
pub(crate) async fn take_backup(
    controllers: &str,
    config: ConnectionConfig,
    path: impl AsRef<Path>,
) -> Result<TakenBackup, TakeBackupError> {
    let path = path.as_ref().to_owned();
    let output = run_blocking(move || BackupOutput::open(&path)).await.map_err(interrupted)?;
    let output = Arc::new(output.map_err(TakeBackupError::Output)?);

    let retries = RetryPolicy::new(config.request_timeout, RETRY_INTERVAL);
    let connect = || async { Ok(Client::connect_with(controllers, config.clone()).await?) };
    let client = retries.run(connect, is_retriable).await?;
    if !client.uses_controllers().await? {
        return Err(TakeBackupError::Broker { servers: controllers.to_owned() });
    }

    let cluster_id = match config.cluster_id {
        Some(expected) => expected,
        None => retries.run(|| request_cluster_id(&client), is_retriable).await?,
    };
    let attempt = || copy_from_leader(client.clone(), cluster_id.clone(), output.clone());
    let (end, info) = retries.run(attempt, is_retriable).await?;

    let is_standard_output = output.is_standard_output();
    Ok(TakenBackup { cluster_id, end, size_bytes: info.size, is_standard_output })
}

fn is_retriable<T>(result: &Result<T, TakeBackupError>) -> bool {
    result.as_ref().is_err_and(TakeBackupError::is_retriable)
}

async fn request_cluster_id(client: &Client) -> Result<String, TakeBackupError> {
    let endpoint_type = DescribeClusterRequest::CONTROLLERS;
    let request = DescribeClusterRequest { endpoint_type, ..Default::default() };
    let cluster = client.send_to_controller(&request).await.map_err(error_of_leader)?;
    let error = error_text(cluster.error_code, &cluster.error_message);
    cluster_id_of(cluster).map_err(|code| {
        let error = format!("{error}; {}", cluster_id_advice(code, PERMISSION_HINT));
        TakeBackupError::ClusterId { error }
    })
}

/// One attempt. The files are written on a thread that may block.
async fn copy_from_leader(
    client: Client,
    cluster_id: String,
    output: Arc<BackupOutput>,
) -> Result<(OffsetAndEpoch, BackupInfo), TakeBackupError> {
    let confirmed = client.committed_metadata_end(&cluster_id, WAIT_FOR_OTHER_LEADERS).await;
    if let Err(ClientError::FetchRefused { error, .. }) = &confirmed {
        check_error(*error)?;
    }
    let epoch = confirmed.map_err(error_of_leader)?.epoch;

    // A runtime that is dropped waits for the thread, which must not wait for that runtime.
    let tokio = Handle::current();
    let cancelled = CancellationToken::new();
    let _cancel_on_drop = cancelled.clone().drop_guard();
    let copy = move || {
        let tokio = &tokio;
        let client = &client;
        let cluster_id = &*cluster_id;
        let cancelled = &cancelled;
        copy_log(&LeaderReader { tokio, client, cluster_id, epoch, cancelled }, &output)
    };
    run_blocking(copy).await.map_err(interrupted)?
}

fn copy_log(
    leader: &LeaderReader<'_>,
    output: &BackupOutput,
) -> Result<(OffsetAndEpoch, BackupInfo), TakeBackupError> {
    let created_at = Clock::new().now().wall;
    let first = leader.fetch(OffsetAndEpoch::default())?;
    let committed_end = Offset(first.high_watermark);
    if committed_end <= Offset::ZERO {
        return Err(interrupted("the leader has committed nothing in its epoch yet"));
    }

    let offered = OffsetAndEpoch::new(first.snapshot_id.end_offset, first.snapshot_id.epoch);
    let snapshot_id = (offered.offset > Offset::ZERO).then_some(offered);
    let mut writer = output.begin(snapshot_id)?;
    if let Some(id) = snapshot_id {
        leader.copy_snapshot(id, &mut writer)?;
    }

    while writer.end().offset < committed_end {
        let start = writer.end();
        for batch in split_batches(leader.fetch(start)?.records.unwrap_or_default()) {
            let batch = batch.map_err(StorageError::from)?;

            // A later leader may replace the batches above the high watermark.
            if batch.base_offset() < committed_end {
                writer.append_batch(&batch)?;
            }
        }
        if writer.end() == start {
            return Err(interrupted("the leader no longer has the records after its snapshot"));
        }
    }
    Ok((writer.end(), output.finish(writer, leader.cluster_id, created_at, reason_to_keep)?))
}

/// Reads the log of the leader of one epoch. It blocks.
struct LeaderReader<'a> {
    tokio: &'a Handle,
    client: &'a Client,
    cluster_id: &'a str,
    epoch: Epoch,
    /// It is cancelled when nobody waits for the backup any more.
    cancelled: &'a CancellationToken,
}

impl LeaderReader<'_> {
    fn send<R: ApiRequest>(&self, request: &R) -> Result<R::Response, TakeBackupError> {
        let sending = self.cancelled.run_until_cancelled(self.client.send_to_controller(request));
        let response =
            self.tokio.block_on(sending).ok_or_else(|| interrupted("it was cancelled"))?;
        response.map_err(error_of_leader)
    }

    fn fetch(&self, from: OffsetAndEpoch) -> Result<PartitionData, TakeBackupError> {
        let mut request = FetchRequest::anonymous(self.cluster_id, self.epoch, from);
        request.max_bytes = MAX_FETCH_BYTES;
        request.topics[0].partitions[0].partition_max_bytes = MAX_FETCH_BYTES;

        let response = self.send(&request)?;
        check_error(response.error_code)?;
        let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let partition = partitions
            .next()
            .ok_or_else(|| interrupted("the response does not contain the log"))?;
        check_error(partition.error_code)?;
        Ok(partition)
    }

    fn copy_snapshot(
        &self,
        id: OffsetAndEpoch,
        writer: &mut BackupWriter<'_>,
    ) -> Result<(), TakeBackupError> {
        let mut position = 0;
        loop {
            let response = self.send(&self.snapshot_request(id, position))?;
            check_error(response.error_code)?;
            let chunk = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
            let chunk = chunk.ok_or_else(|| interrupted("the response contains no snapshot"))?;
            check_error(chunk.error_code)?;
            if chunk.position != position || chunk.unaligned_records.is_empty() {
                return Err(interrupted("the response does not continue the snapshot"));
            }

            writer.append_snapshot(&chunk.unaligned_records)?;
            position += chunk.unaligned_records.len() as i64;
            if position >= chunk.size {
                return Ok(());
            }
        }
    }

    fn snapshot_request(&self, id: OffsetAndEpoch, position: i64) -> FetchSnapshotRequest {
        let mut partition = RequestPartitionSnapshot {
            current_leader_epoch: self.epoch.0,
            position,
            ..Default::default()
        };
        partition.snapshot_id.end_offset = id.offset.0;
        partition.snapshot_id.epoch = id.epoch.0;

        FetchSnapshotRequest {
            cluster_id: Some(self.cluster_id.to_owned()),
            max_bytes: MAX_FETCH_BYTES,
            topics: vec![RequestTopicSnapshot {
                name: METADATA_TOPIC.into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

fn check_error(code: ErrorCode) -> Result<(), TakeBackupError> {
    match code {
        ErrorCode::None => Ok(()),
        ErrorCode::ClusterAuthorizationFailed => Err(TakeBackupError::Denied),
        ErrorCode::InconsistentClusterId => Err(TakeBackupError::OtherCluster),
        _ => Err(interrupted(format!("the controller returned {code}"))),
    }
}

/// A controller has responded before, so the address that happened to fail last is not the cause.
fn error_of_leader(error: ClientError) -> TakeBackupError {
    if error.is_retriable() { TakeBackupError::NoLeader(error) } else { error.into() }
}

fn interrupted(reason: impl ToString) -> TakeBackupError {
    TakeBackupError::Interrupted { reason: reason.to_string() }
}
