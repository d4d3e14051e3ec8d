//! Starts a new cluster of [`RaftController`](crate::RaftController)s from the newest survivor.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use quorate_engine::{AppliedState, StateSnapshot};
use quorate_metadata::__private::ImageRecovery;
use quorate_metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate_metadata::{MetadataImage, MetadataStateMachine, decode_snapshot, encode_snapshot};
use quorate_protocol::records::{PartitionChangeRecord, VersionedRecord};
use quorate_raft::{
    CommittedData, Config, RaftPayload, RaftStorage, RaftStorageError, StorageIdentity, StoredRaft,
    SurvivingLog, Survivors, SurvivorsError,
};
use quorate_types::{NodeId, Offset, RecoveryPoint, Rng, WallTime};

use crate::records::fence_broker_record;
use crate::replication::node_ids_to_wire;

type Cause = Box<dyn Error + Send + Sync>;

/// What [`recover_cluster`] has done. `Display` prints it for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The new storage. All other nodes join with its cluster id.
    pub identity: StorageIdentity,
    /// The source whose metadata was recovered.
    pub source: SurvivingLog,
    /// The registered brokers whose storages were empty, or not among the sources. Each may have
    /// had newer metadata.
    pub missing_brokers: Vec<NodeId>,
    /// Whether the sources include a majority of several voters, so that the ISRs are kept.
    pub is_complete: bool,
    /// The delay of the repair of replicas, if the recovery has switched the repair off.
    pub repair_delay: Option<Duration>,
}

/// Why [`recover_cluster`] has failed. The sources are unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The sources were refused, and nothing was written.
    #[error(transparent)]
    Sources(#[from] SurvivorsError),
    /// The newest source has no usable metadata, and nothing was written.
    #[error(
        "the metadata of {identity} cannot be recovered: {error}. Use the version of your program \
         that has written it. If you leave out this source, the changes that only it has are lost"
    )]
    Metadata {
        /// The newest source.
        identity: Box<StorageIdentity>,
        /// The reason.
        error: Cause,
    },
    /// The new storage cannot be formatted.
    #[error("the recovered metadata cannot be stored: {0}")]
    Target(RaftStorageError),
}

/// Starts a new cluster with the metadata of one that has lost its majority, or whose voters all
/// have new addresses. Needs the feature `raft`.
///
/// 1. Stop all controllers and brokers, and pass the storages of all that survive as `sources`.
///    They are only read. The [newest](Survivors::newest) supplies the metadata.
/// 2. This function formats the empty storage `target` as the only voter of a new cluster, as
///    [`StoredRaft::create`] does with `config` and `rng`. `now` is the system's time.
/// 3. All other nodes [join](StoredRaft::join) with empty storages. **Brokers keep their data
///    directories, and the ids of those directories.** With a new id, each replica would count as a
///    replaced disk without data.
///
/// Offsets, epochs and producer ids continue far beyond those of the source. Shards lose their
/// owners, and the repair of replicas is switched off if the source had it on. A broker does not
/// delete a replica that the recovered metadata lacks, but removes it as `Unknown`.
///
/// A lost change may have removed a replica from an ISR. So the ISRs are kept only if the sources
/// include a majority of several voters. Otherwise each partition with several replicas waits until
/// all of them have reported their logs, and a log that contains the others wins. If a broker is
/// gone, its storage reports no logs, or the logs have diverged, an operator must elect a replica
/// with ElectReplicas or ElectLeaders.
///
/// With eligible leader replicas (ELR), each ISR that is kept becomes the ELR of its partition, so
/// the first of its brokers that returns from a clean shutdown leads. Without that feature, a
/// partition can end up waiting for a lost broker, until an operator elects another replica.
///
/// **The changes that only the lost nodes had are gone:**
///
/// - After a lost reassignment or a lost topic, a broker removes replicas as
///   `RemovalReason::Unknown`. Keep their data, which may be the only copy.
/// - A manager's tables are rolled back too, so a counter in a table can issue the same value
///   twice. If you use a counter as a fencing token, combine it with a broker epoch or a leader
///   epoch, which never repeat.
/// - A lost upgrade lets old versions of your program join again, so finalize its level again when
///   three voters have joined.
///
/// # Errors
/// See [`RecoveryError`].
pub fn recover_cluster(
    sources: &mut [impl RaftStorage],
    target: &mut impl RaftStorage,
    config: &Config,
    now: WallTime,
    rng: &mut Rng,
) -> Result<RecoveryReport, RecoveryError> {
    let mut survivors = Survivors::read(sources, now)?;
    let source = survivors.newest().clone();
    let unusable =
        |error| RecoveryError::Metadata { identity: Box::new(source.identity.clone()), error };
    let image = read_image(&mut survivors).map_err(unusable)?;

    // A storage without records has replaced the one that matters.
    let logs = survivors.logs().iter().filter(|log| log.end.offset > Offset::ZERO);
    let nodes: BTreeSet<NodeId> = logs.clone().map(|log| log.identity.node_id).collect();

    // A majority has every acknowledged change. But the storage of an only voter may be a backup.
    let voters = logs.filter(|log| source.voters.contains(log.identity.replica_key()));
    let voters: BTreeSet<NodeId> = voters.map(|log| log.identity.node_id).collect();
    let is_complete = voters.len() >= source.voters.majority().max(2);

    let point =
        RecoveryPoint { start: survivors.start(), source: source.end, ..Default::default() };
    let snapshot = recovered_snapshot(&image, &point, is_complete, now).map_err(unusable)?;
    let identity = StoredRaft::recover(target, config, &survivors, &snapshot, rng)
        .map_err(RecoveryError::Target)?;

    let brokers = image.brokers().map(|broker| broker.id);
    Ok(RecoveryReport {
        identity,
        source,
        missing_brokers: brokers.filter(|id| !nodes.contains(id)).collect(),
        is_complete,
        repair_delay: image.balancer_settings().replace_after,
    })
}

/// The metadata at the end of the newest log, without a transaction that is still open.
fn read_image(survivors: &mut Survivors<'_, impl RaftStorage>) -> Result<MetadataImage, Cause> {
    let mut applied = AppliedState::<MetadataStateMachine>::new();
    while let Some(data) = survivors.read_newest(applied.end())? {
        match data {
            CommittedData::Snapshot { id, data } => {
                applied =
                    AppliedState::from_snapshot(decode_snapshot(id, data)?.image, id, WallTime(0));
            }
            CommittedData::Batch(batch) => {
                let records = VersionedRecord::decode_all(batch.payload.as_chunk())?;
                applied.apply_batch(&batch.with_payload(records).into())?;
            }
        }
    }

    // Brokers would take an empty image for the loss of all topics.
    let (image, _) = applied.stable_state();
    if !image.features().has_metadata_version() {
        return Err("its log ends before the cluster's first metadata".into());
    }
    Ok(image.clone())
}

/// The `source` `is_complete` if it lacks no acknowledged change.
fn recovered_snapshot(
    source: &MetadataImage,
    point: &RecoveryPoint,
    is_complete: bool,
    now: WallTime,
) -> Result<Vec<u8>, Cause> {
    let mut recovery = ImageRecovery::begin(source, point)?;
    if source.features().is_elr_enabled() {
        fence_all_brokers(source, &mut recovery)?;
    }
    if !is_complete {
        recovery.forget_isrs()?;
        recovery.pause_trimming()?;
    }

    let state = &recovery.finish()?;
    Ok(encode_snapshot(&StateSnapshot { state, end: point.start, last_append_time: now })?)
}

/// Records that all brokers have stopped at the same moment, so that each ISR becomes the ELR.
///
/// Otherwise the controller would remove the stopped brokers from the ISRs one by one, as if the
/// remaining ones still committed records. Only the last would stay eligible, which may be the
/// broker that is lost.
fn fence_all_brokers(source: &MetadataImage, recovery: &mut ImageRecovery) -> Result<(), Cause> {
    for broker in source.data_brokers().filter(|broker| !broker.fenced) {
        recovery.apply(fence_broker_record(broker.id, broker.epoch).data)?;
    }

    for topic in source.topics().iter().filter(|topic| !topic.is_single_owner()) {
        for (index, partition) in topic.partitions().filter(|(_, known)| !known.isr.is_empty()) {
            let mut eligible =
                [node_ids_to_wire(&partition.isr), node_ids_to_wire(&partition.elr)].concat();
            eligible.sort_unstable();
            recovery.apply(PartitionChangeRecord {
                topic_id: topic.id().0,
                partition_id: index,
                leader: NodeId::to_wire(None),
                isr: Some(Vec::new()),
                eligible_leader_replicas: Some(eligible),
                last_known_elr: partition.leader.map(|leader| vec![leader.0]),
                ..Default::default()
            })?;
        }
    }
    Ok(())
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SurvivingLog { identity, end, .. } = &self.source;
        write!(f, "Recovered the metadata of {identity}, whose log ends at {end}. ")?;
        write!(f, "Any later changes are lost. The only voter is now {}.", self.identity)?;

        if !self.is_complete {
            f.write_str(
                "\nThe ISRs may be outdated, so each replicated partition waits until all its replicas \
                 have reported their logs. If one cannot, or the logs have diverged, elect a replica.",
            )?;
        }
        for id in &self.missing_brokers {
            write!(
                f,
                "\nThe storage of broker {id} is missing, and may be newer. If it still exists, \
                 start no node, and recover again with that storage too, into another empty storage. \
                 Otherwise its partitions may wait until you elect another replica."
            )?;
        }
        if let Some(delay) = self.repair_delay {
            write!(
                f,
                "\nThe repair of replicas is switched off, because the recovered ISRs may be stale. \
                 When all brokers that still exist are back, set {REPLACE_AFTER_CONFIG} to {} again.",
                delay.as_millis()
            )?;
        }
        Ok(())
    }
}
