//! `quorate backup`: copies the committed metadata log of a running quorum into one file.
//!
//! 1. Confirm the leader. One that is cut off lacks what its successor has acknowledged.
//! 2. Fetch from offset 0, without a replica id, so the leader does not take this process for a replica. If the leader
//!    offers a snapshot, fetch it.
//! 3. Fetch the batches after it, up to the high watermark of the first response. That covers every change that was
//!    acknowledged before the command began.
//!
//! All responses are of one epoch. If the leader changes or deletes what is still needed, the backup begins again.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use bytesize::ByteSize;
use clap::Args;
use quorate::backup::reason_to_keep;
use quorate::client::ClientError;
use quorate::client::blocking::Client;
use quorate::protocol::batch::{MAX_BATCH_BYTES, split_batches};
use quorate::protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use quorate::protocol::messages::fetch_snapshot::{RequestPartitionSnapshot, RequestTopicSnapshot};
use quorate::protocol::messages::{FetchRequest, FetchSnapshotRequest};
use quorate::runtime::{BackupOutput, Clock};
use quorate::storage::{BackupInfo, BackupWriter, StorageError};
use quorate::types::{Epoch, ErrorCode, Offset, OffsetAndEpoch, Uuid};

use super::{ClientArgs, RemoteError, error_text};
use crate::output;

const METADATA_TOPIC: &str = "__cluster_metadata";

const PERMISSION_HINT: &str =
    "a backup needs Read on the topic quorate:observer, or ClusterAction and Alter on the cluster";

/// How long the other controllers have to show a second leader. A backup of the wrong one could be empty.
const WAIT_FOR_OTHER_LEADERS: Duration = Duration::from_secs(3);

/// The size of a response.
const FETCH_BYTES_MAX: i32 = MAX_BATCH_BYTES as i32;

/// Copy the metadata of a running quorum into one file.
///
/// The controllers may be Kafka's. The file has every change that was acknowledged before, including
/// credentials, so only its owner can read it. `quorate snapshot show` shows it, and `quorate recover`
/// restores it.
///
/// Use --bootstrap-controller. With ACLs, the principal needs Read on the topic quorate:observer. Kafka's
/// controllers require ClusterAction and Alter on the cluster.
#[derive(Debug, Args)]
pub struct Backup {
    #[command(flatten)]
    client: ClientArgs,
    /// The file, a pipe, or - for the standard output. An earlier backup in the file is replaced when the new one is
    /// complete, and only if the cluster has continued it.
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
}

impl Backup {
    /// Writes the backup and describes it.
    pub fn run(&self) -> anyhow::Result<bool> {
        if !self.client.uses_controllers() {
            bail!("brokers do not serve the metadata log; use --bootstrap-controller");
        }
        let output = BackupOutput::open(&self.output)?;

        let cluster = self.client.describe_cluster()?;
        if cluster.error_code != ErrorCode::None {
            let error = error_text(cluster.error_code, &cluster.error_message);
            bail!("cannot get the cluster id: {error}; {PERMISSION_HINT}");
        }

        let cluster_id = &cluster.cluster_id;
        let (end, info) = self.client.repeat_until_success(|client| {
            copy_log(&LeaderReader::confirm_leader(client, cluster_id)?, &output)
        })?;
        let summary = format!(
            "Wrote {} ({}): the metadata of cluster {cluster_id} up to offset {}, epoch {}.",
            self.output.display(),
            ByteSize(info.size),
            end.offset,
            end.epoch
        );

        // The standard error is no place for it either: after `2>&1` the text would damage the backup.
        if !output.is_standard_output() {
            output::print_line(summary);
        }
        Ok(true)
    }
}

fn copy_log(
    leader: &LeaderReader<'_>,
    output: &BackupOutput,
) -> Result<(OffsetAndEpoch, BackupInfo), RemoteError> {
    let created_at = Clock::new().now().wall;
    let first = leader.fetch(OffsetAndEpoch::default())?;
    let committed_end = Offset(first.high_watermark);
    if committed_end <= Offset::ZERO {
        return Err(retriable("the leader has committed nothing in its epoch yet"));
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
            return Err(retriable("the leader no longer has the records after its snapshot"));
        }
    }
    Ok((writer.end(), output.finish(writer, leader.cluster_id, created_at, reason_to_keep)?))
}

/// Reads the log of the leader of one epoch.
struct LeaderReader<'a> {
    client: &'a Client,
    cluster_id: &'a str,
    epoch: Epoch,
}

impl<'a> LeaderReader<'a> {
    fn confirm_leader(client: &'a Client, cluster_id: &'a str) -> Result<Self, RemoteError> {
        let confirmed = client.committed_metadata_end(cluster_id, WAIT_FOR_OTHER_LEADERS);
        if let Err(ClientError::FetchRefused { error, .. }) = &confirmed {
            check_error(*error)?;
        }
        Ok(LeaderReader { client, cluster_id, epoch: confirmed?.epoch })
    }

    fn fetch(&self, from: OffsetAndEpoch) -> Result<PartitionData, RemoteError> {
        let request = fetch_request(self.cluster_id, self.epoch, from);
        let response = self.client.send_to_controller(&request)?;
        check_error(response.error_code)?;
        let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let partition =
            partitions.next().ok_or_else(|| retriable("the response does not contain the log"))?;
        check_error(partition.error_code)?;
        Ok(partition)
    }

    fn copy_snapshot(
        &self,
        id: OffsetAndEpoch,
        writer: &mut BackupWriter<'_>,
    ) -> Result<(), RemoteError> {
        let mut position = 0;
        loop {
            let response = self.client.send_to_controller(&self.snapshot_request(id, position))?;
            check_error(response.error_code)?;
            let chunk = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
            let chunk = chunk.ok_or_else(|| retriable("the response contains no snapshot"))?;
            check_error(chunk.error_code)?;
            if chunk.position != position || chunk.unaligned_records.is_empty() {
                return Err(retriable("the response does not continue the snapshot"));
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
            max_bytes: FETCH_BYTES_MAX,
            topics: vec![RequestTopicSnapshot {
                name: METADATA_TOPIC.into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

/// A fetch from the metadata log that does not wait, and that no replica has sent.
pub fn fetch_request(cluster_id: &str, epoch: Epoch, from: OffsetAndEpoch) -> FetchRequest {
    FetchRequest {
        cluster_id: Some(cluster_id.to_owned()),
        max_bytes: FETCH_BYTES_MAX,
        topics: vec![FetchTopic {
            topic: METADATA_TOPIC.into(),
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![FetchPartition {
                current_leader_epoch: epoch.0,
                fetch_offset: from.offset.0,
                last_fetched_epoch: from.epoch.0,
                partition_max_bytes: FETCH_BYTES_MAX,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn check_error(code: ErrorCode) -> Result<(), RemoteError> {
    match code {
        ErrorCode::None => Ok(()),
        ErrorCode::ClusterAuthorizationFailed => Err(RemoteError::Permanent(anyhow!(
            "the controller returned {code}; {PERMISSION_HINT}"
        ))),
        ErrorCode::InconsistentClusterId => Err(RemoteError::Permanent(anyhow!(
            "the controllers belong to different clusters; correct --bootstrap-controller"
        ))),
        _ => Err(retriable(&format!("the controller returned {code}"))),
    }
}

fn retriable(problem: &str) -> RemoteError {
    RemoteError::Retriable(anyhow!("{problem}"))
}

impl From<StorageError> for RemoteError {
    fn from(error: StorageError) -> RemoteError {
        RemoteError::Permanent(anyhow::Error::from(error).context("no backup was written"))
    }
}
