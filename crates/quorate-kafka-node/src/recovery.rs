//! Kafka's metadata after the loss of a quorum; see [`quorate_node::recovery`].
//!
//! `quorate-metadata` raises the counters and frees the shards, as in every recovery. This module
//! adds what only the full node can do: it replaces an earlier recovery that has missed records.
//!
//! The followers of a replaced recovery have served clients. So its changes are kept as far as
//! acknowledged records depend on them: new topics, replicas, registrations of brokers, and
//! the entries of users' tables that belong to new topics or that the chosen source lacks.

use std::collections::BTreeSet;

use quorate_engine::ReplicatedState;
use quorate_metadata::__private::{ImageRecovery, ImageRecoveryError, raise_epoch};
use quorate_metadata::__private::{quorate_version, watermarks};
use quorate_metadata::{
    ConfigKind, Features, MetadataImage, MetadataStateMachine, Partition, PartitionId,
    SnapshotRecords, Topic,
};
use quorate_node::recovery::{LogContinuation, RecoveryMargins, SourceSummary};
use quorate_node::replica::{Codec, CodecError};
use quorate_node::snapshots::SnapshotContent;
use quorate_protocol::records::{
    FeatureLevelRecord, MetadataRecord, PartitionRecord, RegisterBrokerRecord, RemoveTopicRecord,
    TopicRecord, VersionedRecord,
};
use quorate_storage::file_names::{INCOMPLETE_MARKER, METADATA_PARTITION_DIR};
use quorate_storage::{LogFiles, LogSource, RecoveredVote, RepairNote, StorageError};
use quorate_types::{NodeId, Offset, RecoveryPoint, TopicId, VoterSet};

use crate::codec::KafkaCodec;

/// Summarizes a surviving log for a [`LogContinuation`], and returns its voters. `image` and
/// `voters` are those at the end of the log. Static voters have neither directories nor endpoints.
///
/// # Errors
/// If the files of the log cannot be listed.
pub fn summarize_source(
    log: &LogSource,
    image: &MetadataImage,
    voters: Option<VoterSet>,
) -> Result<(SourceSummary, VoterSet), StorageError> {
    // The log of a static quorum names no voters, and a backup has no `quorum-state` either.
    let voters = voters.filter(|voters| !voters.is_empty()).unwrap_or_else(|| {
        let ids = match &log.state().vote {
            RecoveredVote::Known(vote) if !vote.voters.is_empty() => vote.voters.clone(),
            _ => image.controllers().map(|controller| controller.id).collect(),
        };
        VoterSet::of_ids(ids.into_iter().map(|id| id.0))
    });

    // A torn write looks the same as an acknowledged batch in which a bit has flipped.
    let is_repaired = log.state().notes.iter().any(|note| {
        use RepairNote::{ClearedLog, LostTail, NoSegments, TornTail};
        matches!(note, TornTail { .. } | LostTail { .. } | ClearedLog { .. } | NoSegments { .. })
    });

    let marker = log.dir().join(METADATA_PARTITION_DIR).join(INCOMPLETE_MARKER);

    let summary = SourceSummary {
        end: log.end(),
        quorum_epoch: log.highest_epoch(),
        is_backup: log.backup().is_some(),
        voters: voters.clone(),
        owner: log.owner().filter(|_| log.end().offset > Offset::ZERO),
        may_lack_tail: is_repaired || log.vfs().exists(&marker),
        recoveries: earlier_recoveries(&LogFiles::list(log.vfs(), log.dir())?),
    };
    Ok((summary, voters))
}

/// The recoveries in the newest snapshot that names any. The snapshots that Kafka writes name none.
fn earlier_recoveries(files: &LogFiles<'_>) -> Vec<RecoveryPoint> {
    let snapshots = files.snapshots().iter().rev();
    snapshots
        .filter_map(|id| files.open_snapshot(*id).and_then(|file| file.header()).ok())
        .map(|header| header.recoveries)
        .find(|recoveries| !recoveries.is_empty())
        .unwrap_or_default()
}

/// The snapshot with which a recovered log begins. `image` and `replaced` are the metadata of the
/// sources that the plan names. `voters` are those of a dynamic quorum.
///
/// # Errors
/// If a counter is too large to be raised, or the metadata cannot be written.
pub fn recovered_snapshot(
    plan: &LogContinuation,
    image: &MetadataImage,
    replaced: Option<&MetadataImage>,
    voters: Option<VoterSet>,
) -> Result<Box<dyn SnapshotContent>, CodecError> {
    let image = recover_image(plan, image, replaced).map_err(CodecError::new)?;
    let header = plan.snapshot_header(voters);
    KafkaCodec::snapshot_content(image, &header, plan.point.start, plan.time)
}

fn recover_image(
    plan: &LogContinuation,
    source: &MetadataImage,
    replaced: Option<&MetadataImage>,
) -> Result<MetadataImage, ImageRecoveryError> {
    let mut recovery = ImageRecovery::begin(source, &plan.point)?;
    if let Some(replaced) = replaced {
        let mut merge = RecoveryMerge { plan, source, recovery: &mut recovery };
        merge.raise_epochs(replaced)?;
        merge.keep_changes(replaced)?;
        merge.keep_table_entries(replaced)?;

        recovery.raise_producer_ids(replaced, RecoveryMargins::MIN.producer_ids)?;
        recovery.wait_for_leases(replaced)?;
        recovery.switch_off_repair(replaced)?;
    }

    if !plan.is_complete {
        recovery.forget_isrs()?;
        recovery.pause_trimming()?;
    }
    recovery.finish()
}

/// Raises the program level in the metadata of a source. The lost records may have finalized a
/// level, and the data of shards may have its form already.
///
/// # Errors
/// If the source has a higher level, or has no manager, no shards and no store.
pub fn raise_program_level(image: &mut MetadataImage, level: i16) -> Result<(), CodecError> {
    let has_level = quorate_version::has_program_level(image);
    if !has_level && !image.brokers().any(|node| watermarks::has_watermarks(image, node.id)) {
        return Err(CodecError::new(
            "the source has no manager, no shards and no store, so it has no program level",
        ));
    }
    if level < image.program_level() {
        let own = image.program_level();
        return Err(CodecError::new(format!(
            "the source is at level {own}, which cannot be lowered"
        )));
    }

    let mut finalize = |name: &str, feature_level| {
        let record = FeatureLevelRecord { name: name.into(), feature_level, ..Default::default() };
        MetadataStateMachine::apply(image, &VersionedRecord::new(0, record), Offset::ZERO)
            .map_err(CodecError::new)
    };

    // A store cannot have reached a later program level without this feature.
    if !has_level && level > 1 {
        finalize(Features::VERSION, 1)?;
    }
    finalize(Features::PROGRAM, level)
}

/// The changes of the chosen source and of a replaced recovery that cannot both be kept.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RecoveryConflicts {
    /// The topic names that were created in both logs. The topic of the replaced recovery is kept,
    /// and a running Kafka broker deletes its replicas of the other topic.
    pub topics: Vec<String>,
    /// The names of topics that the replaced recovery began with, and that the chosen source lacks
    /// but may never have deleted. They are not recovered, so Kafka's brokers delete their
    /// replicas.
    pub dropped_topics: Vec<String>,
    /// The partitions, formatted as `topic-0`, in which no replica is known to hold the records of
    /// both logs. Replicas discard the records that the recovered leader lacks.
    pub partitions: Vec<String>,
}

/// Finds the conflicts that [`recovered_snapshot`] can resolve only by losing records.
pub fn find_conflicts(
    plan: &LogContinuation,
    image: &MetadataImage,
    replaced: &MetadataImage,
) -> RecoveryConflicts {
    // Within one epoch, the source of the replaced recovery is a prefix of the chosen log.
    // Otherwise it may be the log of a deposed leader, with uncommitted topics that only this
    // recovery has made real.
    let first = plan.replaced_points.first();
    let may_have_diverged =
        first.is_some_and(|point| point.source.epoch != plan.point.source.epoch);

    let mut conflicts = RecoveryConflicts::default();
    for topic in replaced.topics().iter() {
        let Some(original) = image.topics().by_id(topic.id()) else {
            let is_new = is_new_topic(plan, topic);
            if is_new && image.topics().by_name(topic.name()).is_some() {
                conflicts.topics.push(topic.name().to_string());
            } else if !is_new && may_have_diverged {
                conflicts.dropped_topics.push(topic.name().to_string());
            }
            continue;
        };

        // Shards have no records that a broker could lose.
        if topic.is_single_owner() {
            continue;
        }
        for (index, other) in topic.partitions() {
            let merged = original.partition(index).map(|own| merge_partition(plan, &own, &other));
            if merged.is_some_and(|merged| merged.is_conflict) {
                conflicts.partitions.push(format!("{}-{index}", topic.name()));
            }
        }
    }
    conflicts
}

/// Adds the changes of a replaced recovery to the recovered metadata of the chosen source.
struct RecoveryMerge<'a> {
    plan: &'a LogContinuation,
    source: &'a MetadataImage,
    recovery: &'a mut ImageRecovery,
}

impl RecoveryMerge<'_> {
    /// Raises the epochs of the partitions that both logs have.
    fn raise_epochs(&mut self, replaced: &MetadataImage) -> Result<(), ImageRecoveryError> {
        for record in records_of(self.recovery.image())? {
            if let MetadataRecord::Partition(mut partition) = record
                && let Some(other) = replaced.topics().partition(id_of(&partition))
            {
                partition.leader_epoch = partition.leader_epoch.max(raise(other.leader_epoch.0)?);
                partition.partition_epoch =
                    partition.partition_epoch.max(raise(other.partition_epoch.0)?);
                self.recovery.apply(partition)?;
            }
        }
        Ok(())
    }

    /// The smallest leader epoch for the shards of a single-owner topic in the chosen source: the
    /// new epoch of the quorum. The topics that only a replaced recovery has keep small epochs, by
    /// which [`is_new_topic`] knows them.
    fn shard_epoch_min(&self, topic: TopicId) -> Option<i32> {
        let topic = self.source.topics().by_id(topic)?;
        topic.is_single_owner().then_some(self.plan.point.start.epoch.0)
    }

    fn keep_changes(&mut self, replaced: &MetadataImage) -> Result<(), ImageRecoveryError> {
        let mut added_topics = BTreeSet::new();
        for record in records_of(replaced)? {
            match record {
                MetadataRecord::RegisterBroker(broker) => self.keep_broker(broker)?,
                MetadataRecord::Topic(topic) => {
                    let id = topic.topic_id.into();
                    let is_new = replaced
                        .topics()
                        .by_id(id)
                        .is_some_and(|topic| is_new_topic(self.plan, topic));
                    if is_new && self.source.topics().by_id(id).is_none() {
                        added_topics.insert(topic.name.clone());
                        self.keep_topic(topic)?;
                    }
                }
                MetadataRecord::Partition(partition) => self.keep_partition(partition, replaced)?,
                MetadataRecord::Config(config)
                    if ConfigKind(config.resource_type) == ConfigKind::TOPIC
                        && added_topics.contains(&config.resource_name) =>
                {
                    self.recovery.apply(config)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A manager describes a topic in its tables, with or without binding the entries to it. So no
    /// entry is dropped that only the replaced log has, at the price that one returns which the
    /// missed records have removed.
    fn keep_table_entries(&mut self, replaced: &MetadataImage) -> Result<(), ImageRecoveryError> {
        for record in records_of(replaced)? {
            match record {
                // The entries may have the form of these levels, and running workers may support no
                // lower ones.
                MetadataRecord::FeatureLevel(feature)
                    if Features::is_own(&feature.name)
                        && feature.feature_level
                            > self.recovery.image().features().level(&feature.name) =>
                {
                    self.recovery.apply(feature)?;
                }
                MetadataRecord::TableEntry(entry) => {
                    let is_missing =
                        self.recovery.image().tables().get(&entry.table, &entry.key).is_none();
                    let is_kept = match entry.topic_id.non_zero().map(TopicId) {
                        Some(topic) if self.recovery.image().topics().by_id(topic).is_none() => {
                            false
                        }
                        Some(topic) => is_missing || self.source.topics().by_id(topic).is_none(),
                        None => is_missing,
                    };
                    if is_kept {
                        self.recovery.apply(entry)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether a registration in the replaced log was made after that recovery, and is newer than
    /// the source's.
    fn has_restarted(&self, broker_id: i32, broker_epoch: i64) -> bool {
        let known = self.source.broker(NodeId(broker_id));
        let first = self.plan.replaced_points.first();
        first.is_some_and(|point| broker_epoch >= point.start.offset.0)
            && known.is_none_or(|known| known.epoch.0 < broker_epoch)
    }

    fn keep_broker(&mut self, broker: RegisterBrokerRecord) -> Result<(), ImageRecoveryError> {
        let known = self.source.broker(NodeId(broker.broker_id));
        let has_restarted = self.has_restarted(broker.broker_id, broker.broker_epoch);
        // It may have been elected since, and a fenced leader would never be replaced.
        let is_unfenced = !broker.fenced
            && known.is_some_and(|known| known.fenced && known.epoch.0 == broker.broker_epoch);

        if has_restarted || is_unfenced { self.recovery.apply(broker) } else { Ok(()) }
    }

    fn keep_topic(&mut self, topic: TopicRecord) -> Result<(), ImageRecoveryError> {
        // A client has created the topic again, because the replaced recovery lacked it.
        if let Some(earlier) = self.source.topics().by_name(&topic.name) {
            self.recovery
                .apply(RemoveTopicRecord { topic_id: earlier.id().0, ..Default::default() })?;
        }
        self.recovery.apply(topic)
    }

    fn keep_partition(
        &mut self,
        partition: PartitionRecord,
        replaced: &MetadataImage,
    ) -> Result<(), ImageRecoveryError> {
        let id = id_of(&partition);
        if self.recovery.image().topics().by_id(id.topic).is_none() {
            return Ok(());
        }
        let versions = [self.source, replaced, self.recovery.image()]
            .map(|image| image.topics().partition(id));
        let [Some(own), Some(other), Some(raised)] = versions else {
            let leader_epoch =
                raise(partition.leader_epoch)?.max(self.shard_epoch_min(id.topic).unwrap_or(0));
            let partition_epoch = raise(partition.partition_epoch)?;
            return self.recovery.apply(PartitionRecord {
                leader_epoch,
                partition_epoch,
                ..partition
            });
        };

        if !merge_partition(self.plan, &own, &other).has_replaced_replicas {
            return Ok(());
        }
        let leader_epoch = raised.leader_epoch.0;
        let partition_epoch = raised.partition_epoch.0;
        self.recovery.apply(PartitionRecord { leader_epoch, partition_epoch, ..partition })
    }
}

/// The margin by which the replaced recoveries have raised the epochs of the partitions that they
/// began with.
fn replaced_margin(plan: &LogContinuation) -> i64 {
    let points = plan.replaced_points.iter();
    points.map(|point| i64::from(point.start.epoch.0) - i64::from(point.source.epoch.0)).sum()
}

/// Whether a topic was created after the replaced recovery. If the chosen source lacks an older
/// one, that counts as deleted, and the source may have another topic with its name.
fn is_new_topic(plan: &LogContinuation, topic: Topic<'_>) -> bool {
    topic.partition(0).is_none_or(|first| i64::from(first.leader_epoch.0) < replaced_margin(plan))
}

/// What becomes of a partition that both the chosen source and a replaced recovery have.
#[derive(Debug, PartialEq, Eq)]
struct MergedPartition {
    /// Whether the assignment is that of the replaced recovery.
    has_replaced_replicas: bool,
    /// Whether no replica is known to have the records of both logs.
    is_conflict: bool,
}

/// The ISR and the ELR of each version have the records that were acknowledged under it. The
/// recovery then forgets both, so they only show whether some replica has all those records.
fn merge_partition(
    plan: &LogContinuation,
    own: &Partition,
    replaced: &Partition,
) -> MergedPartition {
    // The count is negative for a partition that the replaced recovery has created.
    let change_count = i64::from(replaced.partition_epoch.0) - replaced_margin(plan);
    let is_replaced_newer = !(0..=i64::from(own.partition_epoch.0)).contains(&change_count);

    let has_records = |version: &Partition, id| version.is_in_isr(id) || version.is_in_elr(id);
    let is_same = own.isr == replaced.isr && own.elr == replaced.elr;
    if !is_same && !own.isr.iter().chain(&own.elr).any(|id| has_records(replaced, *id)) {
        return MergedPartition {
            has_replaced_replicas: is_replaced_newer && replaced.leader.is_some(),
            is_conflict: !own.has_unknown_isr() && !replaced.has_unknown_isr(),
        };
    }

    // The followers of a leader that lacks records of the chosen log have truncated them too.
    let is_conflict = replaced.leader.is_some_and(|id| !has_records(own, id));
    MergedPartition { has_replaced_replicas: is_replaced_newer, is_conflict }
}

fn records_of(
    image: &MetadataImage,
) -> Result<impl Iterator<Item = MetadataRecord> + use<>, ImageRecoveryError> {
    let records = SnapshotRecords::new(image.clone())?;
    Ok(records.flatten().map(|record| record.data))
}

fn id_of(partition: &PartitionRecord) -> PartitionId {
    PartitionId::new(partition.topic_id.into(), partition.partition_id)
}

/// The followers of a replaced recovery may have reached larger epochs than its log shows.
fn raise(epoch: i32) -> Result<i32, ImageRecoveryError> {
    raise_epoch(epoch, RecoveryMargins::MIN.epochs)
}

#[cfg(test)]
mod tests {
    use quorate_types::{OffsetAndEpoch, PartitionEpoch, WallTime};

    use super::*;

    /// Replaces a recovery with a margin of 1,000.
    fn second_plan() -> LogContinuation {
        let log = |end| SourceSummary { end, ..SourceSummary::default() };
        let first = LogContinuation::new(&[log(OffsetAndEpoch::new(90, 5))], WallTime(0)).unwrap();
        let recoveries = vec![first.point.clone()];
        let follower = SourceSummary { recoveries, ..log(first.point.start) };
        LogContinuation::new(&[follower, log(OffsetAndEpoch::new(95, 5))], WallTime(0)).unwrap()
    }

    /// The first member of the ISR leads.
    fn version(epoch: i32, isr: &[i32], elr: &[i32]) -> Partition {
        Partition {
            isr: isr.iter().copied().map(NodeId).collect(),
            elr: elr.iter().copied().map(NodeId).collect(),
            leader: isr.first().copied().map(NodeId),
            partition_epoch: PartitionEpoch(epoch),
            ..Partition::default()
        }
    }

    #[test]
    fn versions_conflict_if_no_replica_or_not_the_leader_has_the_records_of_both() {
        // The chosen version, the replaced one, whether its replicas stay, and any conflict.
        let cases = [
            (version(0, &[1, 2, 3], &[]), version(1_000, &[1, 2, 3], &[]), false, false),
            (version(2, &[1, 2, 3], &[]), version(1_001, &[3], &[2]), false, false),
            (version(1, &[1, 2], &[]), version(1_003, &[3, 2], &[]), true, true),
            (version(1, &[1, 3], &[]), version(1_001, &[2, 3], &[]), false, true),
            (version(1, &[1, 2, 3], &[]), version(1_003, &[], &[3]), true, false),
            (version(3, &[], &[1, 2]), version(1_003, &[], &[2]), false, false),
            (version(9, &[4], &[]), version(1_000, &[1, 2], &[]), false, true),
            (version(1, &[1], &[]), version(1_002, &[2], &[]), true, true),
            (version(1, &[1], &[]), version(1_002, &[], &[2]), false, true),
        ];
        for (own, replaced, has_replaced_replicas, is_conflict) in cases {
            let merged = merge_partition(&second_plan(), &own, &replaced);
            assert_eq!(merged, MergedPartition { has_replaced_replicas, is_conflict }, "{own:?}");
        }
    }
}
