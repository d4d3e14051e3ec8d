//! Writes the backup of a topic.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use bytes::Bytes;
use quorate_metadata::__private::store_settings::{
    is_being_restored, portable_settings, reaches_only_stores,
};
use quorate_metadata::{ConfigResource, PartitionId};
use quorate_runtime::{BackupFile, BackupOutput, Clock, os_seeded_rng};
use quorate_store::{
    BackupHeader, BackupPart, BackupRequest, BackupResponse, StateOutcome, TopicBackupReader,
    TopicBackupWriter,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::nodes::{Nodes, failure};
use super::{
    BackupProgress, BackupStep, CONCURRENCY, TopicBackup, TopicBackupError, refused, with_file,
};
use crate::admin::AdminClient;

type PartSender = mpsc::Sender<Result<BackupPart, TopicBackupError>>;

impl AdminClient {
    /// Copies a topic of a store into one file, beside its writers. This method needs the feature
    /// `store`, and the addresses of controllers.
    ///
    /// Each partition has every write that was acknowledged before the call, but the partitions are
    /// not consistent with each other. Only its owner can read the file. An earlier backup at
    /// `path` is replaced when the new one is complete, and only if it is of the same topic. `-` is
    /// the standard output.
    ///
    /// With TLS, the client needs a certificate, and Read on the topic, on `quorate:router` and on
    /// `quorate:backup`.
    ///
    /// # Errors
    /// See [`TopicBackupError`]. An earlier backup is unchanged then.
    pub async fn backup_topic(
        &self,
        topic: &str,
        path: impl AsRef<Path>,
        mut on_progress: impl FnMut(BackupProgress),
    ) -> Result<TopicBackup, TopicBackupError> {
        let path = path.as_ref();
        let mut nodes = Nodes::follow(self, topic, None).await?;
        let header = describe_topic(&mut nodes).await?;
        let (id, count, owned) = (header.topic_id, header.partition_count, path.to_owned());
        let (mut writer, is_standard_output) =
            with_file(path, move || begin_file(&owned, header)).await?;

        let (sender, mut parts) = mpsc::channel(CONCURRENCY);
        let (next_index, mut tasks) = (Arc::new(AtomicI32::new(0)), JoinSet::new());
        for sender in std::iter::repeat_n(sender, CONCURRENCY) {
            let (mut nodes, next_index) = (nodes.clone(), next_index.clone());
            tasks.spawn(async move {
                while let index = next_index.fetch_add(1, Ordering::Relaxed)
                    && index < count
                {
                    export(&mut nodes, PartitionId::new(id, index), &sender).await;
                }
            });
        }

        while !writer.contents.is_complete() {
            let part = parts
                .recv()
                .await
                .ok_or_else(|| refused("a node has left a partition incomplete"))??;
            writer = with_file(path, move || writer.write(part).map(|()| writer)).await?;
            on_progress(BackupProgress::of(BackupStep::Transferring, &writer.contents));
        }
        let backup = TopicBackup { is_standard_output, ..TopicBackup::of(&writer.contents) };
        with_file(path, move || writer.output.finish()).await?;
        Ok(backup)
    }
}

async fn describe_topic(nodes: &mut Nodes) -> Result<BackupHeader, TopicBackupError> {
    let (image, name) = (nodes.committed_image().await?, nodes.topic().to_owned());
    let resource = ConfigResource::topic(&*name);
    let topic = image.topics().by_name(&name).filter(|_| reaches_only_stores(&image, &resource));
    let topic = topic.ok_or_else(|| refused(format!("no store has a topic {name:?}")))?;
    if is_being_restored(&image, &name) {
        return Err(refused(format!("the restore of {name:?} is unfinished")));
    }

    // A move has more replicas for a while.
    let counts = topic.partitions().map(|(_, partition)| partition.target_replicas().len());
    let (replication_factor, topic_id) = (counts.max().unwrap_or(1) as i16, topic.id());
    let configs = image.configs().values(&resource);
    Ok(BackupHeader {
        id: os_seeded_rng().uuid(),
        topic_id,
        partition_count: topic.partition_count() as i32,
        replication_factor,
        settings: portable_settings(&configs)
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        has_states: nodes.describe(PartitionId::new(topic_id, 0)).await?.state
            != StateOutcome::None,
        topic: name,
    })
}

/// Also returns whether the file is the standard output.
fn begin_file(
    path: &Path,
    header: BackupHeader,
) -> io::Result<(TopicBackupWriter<BackupFile>, bool)> {
    let output = BackupOutput::open_path(path)?;

    // After a deletion, a nightly job would replace the last good backup by that of an empty topic.
    let is_same_topic = |file| {
        TopicBackupReader::new(file).is_ok_and(|it| it.contents.header.topic_id == header.topic_id)
    };
    if !output.open_earlier()?.is_none_or(is_same_topic) {
        return Err(io::Error::other(
            "it is no backup of this topic, though perhaps of an earlier one with the name; move it away, or \
             name another file",
        ));
    }

    let is_standard_output = output.is_standard_output();
    Ok((
        TopicBackupWriter::new(output.into_file(Clock::new().now().wall)?, header)?,
        is_standard_output,
    ))
}

async fn export(nodes: &mut Nodes, partition: PartitionId, parts: &PartSender) {
    let mut cursor = Some(Bytes::new());
    while let Some(after) = cursor.take() {
        let part = match nodes.call(partition, &BackupRequest::Export(after)).await {
            Ok(BackupResponse::Exported { records, cursor: next }) => {
                cursor = Some(next).filter(|next| !next.is_empty());
                Ok(BackupPart { index: partition.index, records })
            }
            other => Err(failure(partition, other)),
        };

        // The task is aborted when nobody receives the parts any more.
        let _ = parts.send(part).await;
    }
}
