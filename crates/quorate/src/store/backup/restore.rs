//! Fills a topic from its backup.
//!
//! 1. Verify the file, unless it is a stream.
//! 2. Create the topic or check that it is empty, and [mark](super::target) it as *loading*.
//! 3. Move each partition to its leader alone, and send that leader the partition.
//! 4. Mark the topic as *copying*, so that the states run, and move each partition back to all its
//!    replicas.
//! 5. Wait for the minimum ISR and the state of each partition, and end the mark.
//!
//! The mark shows the step, and each step can be repeated. So the same call continues after a kill.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_metadata::__private::store_settings::RestoreMark;
use quorate_metadata::PartitionId;
use quorate_store::{
    BackupPart, BackupRefusal, BackupRequest, ImportedPart, NextStep, StateOutcome,
};
use quorate_types::{NodeId, Offset};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::nodes::{Nodes, RETRY_DELAY};
use super::source::Source;
use super::target::Target;
use super::{BackupProgress, BackupStep, CONCURRENCY, RestoredTopic, TopicBackupError};
use crate::admin::AdminClient;

/// How often a file is sent, if nodes restart meanwhile.
const MAX_ATTEMPTS: usize = 5;

/// A leader whose state has failed gives its partition to a state that runs within this time.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

impl AdminClient {
    /// Creates a topic from a [backup](Self::backup_topic), under its old name unless you give
    /// another one. An existing topic is filled only if it is new and empty. `-` is the standard
    /// input. This method needs the feature `store`, and the addresses of controllers.
    ///
    /// The entries keep their offsets, ids and times, but old tokens belong to the old topic. The
    /// topic serves nobody until it is whole, and gets no retention. The call returns when each
    /// partition has its minimum ISR, and each state has reproduced the backup's replies.
    ///
    /// With TLS, the client needs a certificate, and Write on the topic and on `quorate:backup`.
    /// The controllers require Read on `quorate:router`, Create and AlterConfigs on the topic, and
    /// Alter on the cluster.
    ///
    /// # Errors
    /// See [`TopicBackupError`]. The same call continues a restore that has failed or was dropped.
    pub async fn restore_topic(
        &self,
        path: impl AsRef<Path>,
        name: Option<&str>,
        mut on_progress: impl FnMut(BackupProgress),
    ) -> Result<RestoredTopic, TopicBackupError> {
        let source = Source::open(path.as_ref()).await?;
        let header = source.header();
        let name = name.unwrap_or(&header.topic).to_owned();
        let nodes = Nodes::follow(self, &name, Some(header.has_states)).await?;
        if source.can_rewind() {
            source.verify(&mut on_progress).await?;
        }

        let mut target = Target::prepare(self, nodes, &header).await?;
        if target.mark.is_loading {
            load(&mut target, &source, &mut on_progress).await?;
            target.set_mark(Some(RestoreMark { is_loading: false, ..target.mark })).await?;
        }
        let backup = source.verify(&mut on_progress).await?;

        target.move_replicas().await?;
        let (mut progress, mut failed_state) = (source.progress(BackupStep::Replicating), None);
        for (index, partition) in (0..).zip(&backup.partitions) {
            progress.finished_partitions = index;
            let grace = if failed_state.is_none() { HANDOVER_TIME } else { Duration::ZERO };
            let state = wait_for_replicas(&mut target, index, partition.end, grace, || {
                on_progress(progress)
            })
            .await?;
            failed_state = failed_state.or((state == StateOutcome::Failed).then_some(index));
        }

        // A state that has failed keeps its clients out by itself.
        target.set_mark(None).await?;
        match failed_state {
            Some(index) => {
                Err(TopicBackupError::StateFailed { index, retention: target.retention })
            }
            None => Ok(RestoredTopic { name, backup, retention: target.retention }),
        }
    }
}

/// Step 3.
async fn load(
    target: &mut Target<'_>,
    source: &Source,
    on_progress: &mut impl FnMut(BackupProgress),
) -> Result<(), TopicBackupError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        if source.can_rewind() {
            source.rewind().await?;
        }
        target.move_replicas().await?;
        let Some((index, refusal)) = send_parts(target, source, on_progress).await? else {
            return Ok(());
        };

        if refusal.next != NextStep::BeginAgain || !source.can_rewind() || attempts == MAX_ATTEMPTS
        {
            let advice = if refusal.next == NextStep::GiveUp { "" } else { AGAIN };
            return Err(TopicBackupError::Partition { index, reason: refusal.reason + advice });
        }
    }
}

const AGAIN: &str =
    ". The same command continues the restore; if a node is gone for good, delete the topic first.";

/// Returns the first refusal, with the index of its partition.
async fn send_parts(
    target: &mut Target<'_>,
    source: &Source,
    on_progress: &mut impl FnMut(BackupProgress),
) -> Result<Option<(i32, BackupRefusal)>, TopicBackupError> {
    let mut tasks = JoinSet::new();
    let senders = [(); CONCURRENCY].map(|()| {
        let (sender, mut parts) = mpsc::channel(1);
        let (mut nodes, id, backup) = (target.nodes.clone(), target.id, target.mark.backup);
        tasks.spawn(async move {
            let mut counts = BTreeMap::new();
            while let Some(BackupPart { index, records }) = parts.recv().await {
                let number = *counts.entry(index).and_modify(|number| *number += 1).or_insert(0);
                let request = BackupRequest::Import(ImportedPart { backup, number, records });
                if let Err(refusal) = nodes.call(PartitionId::new(id, index), &request).await {
                    return Some((index, refusal));
                }
            }
            None
        });
        sender
    });

    // A task that has met a refusal takes no further part.
    while let Some(part) = source.read().await?
        && senders[part.index as usize % CONCURRENCY].send(part).await.is_ok()
    {
        on_progress(source.progress(BackupStep::Transferring));
    }
    drop(senders);
    Ok(tasks.join_all().await.into_iter().flatten().next())
}

/// Step 5, for one partition. A copy may take any time, so only an obstacle ends the wait. A state
/// counts as failed after `grace`.
async fn wait_for_replicas(
    target: &mut Target<'_>,
    index: i32,
    end: Offset,
    grace: Duration,
    mut on_progress: impl FnMut(),
) -> Result<StateOutcome, TopicBackupError> {
    let (replicas, mut last_unhindered) = (target.replicas_of(index).to_vec(), Instant::now());
    let fail = |reason| Err(TopicBackupError::Partition { index, reason });
    loop {
        on_progress();
        let leader = target.nodes.describe(PartitionId::new(target.id, index)).await?;
        if leader.end < end {
            return fail("its only replica has lost the restored entries; delete the topic, and restore it again".into());
        }
        if leader.committed >= end
            && leader.replica_count as usize >= replicas.len()
            && leader.state != StateOutcome::Pending
            && (leader.state != StateOutcome::Failed || last_unhindered.elapsed() >= grace)
        {
            return Ok(leader.state);
        }

        let image = target.nodes.image();
        let is_running = |id: &&NodeId| image.broker(**id).is_some_and(|broker| broker.is_active());
        let obstacle = match leader.state {
            StateOutcome::Failed => Some("the program cannot restore its state"),
            _ if replicas.iter().filter(is_running).count() < replicas.len().min(2) => {
                Some("too few of its nodes run")
            }
            _ => None,
        };
        match obstacle {
            None => last_unhindered = Instant::now(),
            Some(obstacle) if last_unhindered.elapsed() >= target.nodes.patience => {
                return fail(format!(
                    "it lacks its replicas, because {obstacle}; see `quorate health`{AGAIN}"
                ));
            }
            Some(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}
