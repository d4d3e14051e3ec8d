//! Shards with one owner, as the metadata stores them.
//!
//! A shard is a partition of a [single-owner topic](crate::Topic::is_single_owner), and its owner
//! is the leader. So images, deltas and snapshots need nothing new. The fields of the partition
//! hold its [`ShardPhase`]:
//!
//! | Phase | Leader | Recovery | Replicas | ISR | Adding | Removing |
//! |---|---|---|---|---|---|---|
//! | unowned | none | recovering | | | | |
//! | opening | A | recovering | A | A | | |
//! | open | A | recovered | A | A | | |
//! | preparing | A | recovered | A, B | A | B | A |
//! | closing | A | recovered | A, B | A, B | B | A |
//! | closing, without a target | A | recovered | A | A | | A |
//! | deleted | none | recovered | | | | |
//!
//! State that fits no field of a partition is stored in [tables](crate::Tables) whose names begin
//! with `quorate:`.

pub(crate) mod ejection;
pub(crate) mod last_owner;
pub(crate) mod table_records;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::codec::{Message, Reader};
use quorate_protocol::extensions::{ShardFailureData, WorkerLabel, WorkerRegistration};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{BrokerEpoch, NodeId, TopicId, WallTime};

pub use self::ejection::{EjectionCause, WorkerEjection};
pub use self::last_owner::LastOwner;
use crate::{
    BrokerRegistration, LeaderRecovery, MetadataImage, MetadataVersion, Partition, PartitionId,
};

/// A request creates a single-owner topic with this configuration, set to `true`. The value is not
/// stored as a topic configuration, because it cannot change.
pub const SINGLE_OWNER_CONFIG: &str = "quorate.single.owner";

/// The lowest id that a worker draws at random. The value is far above the ids that people choose.
pub const FIRST_DRAWN_ID: NodeId = NodeId(1 << 30);

/// The names of quorate's own tables begin with this prefix. A manager cannot write these tables.
pub const RESERVED_TABLE_PREFIX: &str = "quorate:";

/// An entry for each topic that is being deleted. The key is the topic's id.
const DELETED_TOPICS: &str = "quorate:deleted-topics";

/// An entry for each shard whose last attempt to open has failed. The key is the topic's id and the
/// index.
const SHARD_FAILURES: &str = "quorate:shard-failures";

/// One entry with an empty key. The entry exists from a disaster recovery until all earlier leases
/// have ended.
const RECOVERY: &str = "quorate:recovery";

/// Where a shard is on its way from one owner to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardPhase {
    /// The shard waits for a worker.
    Unowned,
    /// The owner has a new grant, and does not serve yet.
    Opening {
        /// The owner.
        owner: NodeId,
    },
    /// The owner serves the shard.
    Open {
        /// The owner.
        owner: NodeId,
    },
    /// The owner serves the shard, while the target of a move warms up.
    Preparing {
        /// The owner.
        owner: NodeId,
        /// The next owner.
        target: NodeId,
    },
    /// The owner stops serving, and flushes.
    Closing {
        /// The owner.
        owner: NodeId,
        /// The next owner, if one has prepared.
        target: Option<NodeId>,
    },
    /// The last owner has deleted the shard's data, or the deletion was abandoned. The topic is
    /// removed when all its shards are in this phase.
    Deleted,
}

impl ShardPhase {
    /// The phase of a partition of a single-owner topic.
    pub fn of(partition: &Partition) -> ShardPhase {
        let is_recovering = partition.leader_recovery == LeaderRecovery::Recovering;
        let Some(owner) = partition.leader else {
            return if is_recovering { ShardPhase::Unowned } else { ShardPhase::Deleted };
        };

        match partition.adding.first().copied() {
            _ if is_recovering => ShardPhase::Opening { owner },
            _ if partition.removing.is_empty() => ShardPhase::Open { owner },
            Some(target) if !partition.is_in_isr(target) => ShardPhase::Preparing { owner, target },
            target => ShardPhase::Closing { owner, target },
        }
    }

    /// The phase's name in lower case, such as `preparing`.
    pub fn name(self) -> &'static str {
        match self {
            ShardPhase::Unowned => "unowned",
            ShardPhase::Opening { .. } => "opening",
            ShardPhase::Open { .. } => "open",
            ShardPhase::Preparing { .. } => "preparing",
            ShardPhase::Closing { .. } => "closing",
            ShardPhase::Deleted => "deleted",
        }
    }

    /// The worker that has the grant.
    pub fn owner(self) -> Option<NodeId> {
        match self {
            ShardPhase::Opening { owner }
            | ShardPhase::Open { owner }
            | ShardPhase::Preparing { owner, .. }
            | ShardPhase::Closing { owner, .. } => Some(owner),
            ShardPhase::Unowned | ShardPhase::Deleted => None,
        }
    }

    /// The worker that the shard is moving to.
    pub fn target(self) -> Option<NodeId> {
        match self {
            ShardPhase::Preparing { target, .. } => Some(target),
            ShardPhase::Closing { target, .. } => target,
            _ => None,
        }
    }

    /// The owner, if requests should go to it now.
    pub fn serving_owner(self) -> Option<NodeId> {
        match self {
            ShardPhase::Open { owner } | ShardPhase::Preparing { owner, .. } => Some(owner),
            _ => None,
        }
    }

    /// Builds the record that puts a shard into this phase. Applying the record raises the leader
    /// epoch if a grant begins or ends.
    pub fn to_record(self, id: PartitionId, version: MetadataVersion) -> PartitionChangeRecord {
        let owner = Vec::from_iter(self.owner().map(|owner| owner.0));
        let target = Vec::from_iter(self.target().map(|target| target.0));
        let replicas = [owner.as_slice(), &target].concat();

        let mut record = PartitionChangeRecord {
            topic_id: id.topic.0,
            partition_id: id.index,
            isr: Some(replicas.clone()),
            replicas: Some(replicas),
            adding_replicas: Some(target),
            removing_replicas: Some(Vec::new()),
            leader_recovery_state: LeaderRecovery::Recovered.to_wire(),
            // A shard is in no directory.
            directories: version.has_directories().then(Vec::new),
            ..Default::default()
        };
        match self {
            ShardPhase::Unowned | ShardPhase::Opening { .. } => {
                record.leader = NodeId::to_wire(self.owner());
                record.leader_recovery_state = LeaderRecovery::Recovering.to_wire();
            }
            ShardPhase::Open { .. } => {}
            ShardPhase::Preparing { .. } => {
                record.isr = Some(owner.clone());
                record.removing_replicas = Some(owner);
            }
            ShardPhase::Closing { .. } => record.removing_replicas = Some(owner),
            ShardPhase::Deleted => record.leader = NodeId::to_wire(None),
        }
        record
    }
}

/// The registration data that only workers have.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerInfo {
    /// The address at which clients reach the worker, in a format that the worker has chosen, or
    /// empty if there is no address.
    pub address: String,
    /// The labels that the worker has registered. [`MetadataImage::broker_settings`] returns the
    /// effective labels, which include the operator's labels.
    pub labels: Arc<BTreeMap<String, String>>,
    /// The worker's session timeout. Every controller honours this value, regardless of its own
    /// setting.
    pub session_timeout: Duration,
    /// Whether the worker relies on a lease, so that it keeps its shards until its session ends.
    pub has_lease: bool,
    /// Whether the worker drew its id at random. The registration of such a worker is removed when
    /// the worker is gone.
    pub is_ephemeral: bool,
    /// The maximum number of shards that the worker owns and prepares at a time, if it has declared
    /// a limit.
    pub max_shards: Option<usize>,
}

impl From<WorkerRegistration> for WorkerInfo {
    fn from(worker: WorkerRegistration) -> WorkerInfo {
        let labels = worker.labels.into_iter().map(|label| (label.name, label.value));
        WorkerInfo {
            address: worker.address,
            labels: Arc::new(labels.collect()),
            session_timeout: duration_from_ms(worker.session_timeout_ms),
            has_lease: worker.has_lease,
            is_ephemeral: worker.is_ephemeral,
            max_shards: worker.max_shards.try_into().ok(),
        }
    }
}

impl From<&WorkerInfo> for WorkerRegistration {
    fn from(worker: &WorkerInfo) -> WorkerRegistration {
        let labels = worker.labels.iter().map(|(name, value)| WorkerLabel {
            name: name.clone(),
            value: value.clone(),
            ..Default::default()
        });
        WorkerRegistration {
            session_timeout_ms: duration_to_ms(worker.session_timeout),
            has_lease: worker.has_lease,
            is_ephemeral: worker.is_ephemeral,
            address: worker.address.clone(),
            labels: labels.collect(),
            max_shards: worker.max_shards.map_or(-1, |max| max.try_into().unwrap_or(i32::MAX)),
            ..Default::default()
        }
    }
}

/// Why a shard is not open. The failure is cleared when the shard opens, or a few seconds later if
/// owners have died.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ShardFailure {
    /// The attempts that have failed since the shard was last open.
    pub failure_count: u32,
    /// The controller's own notes on the [crashes](Self::has_crashes). Their format is private.
    pub crash_history: Bytes,
    /// Whether the shard is suspected of crashing its owners, and therefore waits for a suitable
    /// worker.
    pub is_suspect: bool,
    /// When the quarantine ends, if the shard is quarantined for crashing its owners. The shard
    /// stays unowned until then, unless it is moved to a worker or an unclean election is requested
    /// for it.
    pub quarantine_end: Option<WallTime>,
    /// The worker of the last attempt, with the epoch of its registration. `None` if no worker may
    /// own the shard.
    pub worker: Option<(NodeId, BrokerEpoch)>,
    /// What has happened in the last attempt. The text can come from the worker's code.
    pub reason: String,
    /// Whether that worker has reported the failure. Otherwise its session has ended.
    pub is_reported: bool,
}

impl ShardFailure {
    /// Whether an owner's session ended while that owner was opening the shard, or a few seconds
    /// later.
    pub fn has_crashes(&self) -> bool {
        !self.crash_history.is_empty()
    }

    /// Whether the shard is kept unowned for now, because it crashes its owners.
    pub fn is_quarantined(&self) -> bool {
        self.quarantine_end.is_some()
    }

    fn decode(bytes: &Bytes) -> Option<ShardFailure> {
        let data = ShardFailureData::decode(0, &mut Reader::new(bytes)).ok()?;
        Some(ShardFailure {
            failure_count: data.failure_count.unsigned_abs(),
            crash_history: data.crash_history,
            is_suspect: data.is_suspect,
            quarantine_end: (data.quarantine_end_ms >= 0)
                .then_some(WallTime(data.quarantine_end_ms)),
            worker: NodeId::from_wire(data.worker_id)
                .map(|id| (id, BrokerEpoch(data.worker_epoch))),
            reason: data.reason,
            is_reported: data.is_reported,
        })
    }

    fn encode(&self) -> Bytes {
        let data = ShardFailureData {
            failure_count: self.failure_count.try_into().unwrap_or(i32::MAX),
            crash_history: self.crash_history.clone(),
            is_suspect: self.is_suspect,
            quarantine_end_ms: self.quarantine_end.map_or(-1, |end| end.0),
            worker_id: NodeId::to_wire(self.worker.map(|(id, _)| id)),
            worker_epoch: self.worker.map_or(-1, |(_, epoch)| epoch.0),
            reason: self.reason.clone(),
            is_reported: self.is_reported,
            ..Default::default()
        };
        data.to_bytes(0).unwrap_or_default()
    }
}

/// The worker, the number of attempts, and the reason, which is not escaped.
impl fmt::Display for ShardFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_quarantined() {
            write!(f, "quarantined; ")?;
        }
        if let Some((worker, _)) = self.worker {
            write!(f, "attempt {} failed on worker {worker}: ", self.failure_count)?;
        }
        f.write_str(&self.reason)
    }
}

/// Workers and shards.
impl MetadataImage {
    /// The broker with that id, if it is a worker.
    pub fn worker(&self, id: NodeId) -> Option<&WorkerInfo> {
        self.broker(id)?.worker.as_deref()
    }

    /// Whether the node with that id is registered as a worker.
    pub fn is_worker(&self, id: NodeId) -> bool {
        self.worker(id).is_some()
    }

    /// The registered workers, including fenced ones, in the order of their ids.
    pub fn workers(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.brokers().filter(|broker| broker.is_worker())
    }

    /// The registered brokers that [hold replicas](BrokerRegistration::holds_replicas), including
    /// fenced ones, in the order of their ids.
    pub fn data_brokers(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.brokers().filter(|broker| broker.holds_replicas())
    }

    /// How many more shards a worker may receive under its [limit](WorkerInfo::max_shards), or
    /// `usize::MAX` if the worker has no limit. A shard that moves counts for both its owner and
    /// its target.
    pub fn shard_room(&self, worker: NodeId) -> usize {
        match self.worker(worker).and_then(|info| info.max_shards) {
            Some(max) => max.saturating_sub(self.topics().broker_counts(worker).replicas),
            None => usize::MAX,
        }
    }

    /// The phase of a shard; `None` if there is no such shard of a single-owner topic.
    pub fn shard_phase(&self, topic: &str, index: i32) -> Option<ShardPhase> {
        let topic = self.topics().by_name(topic).filter(|topic| topic.is_single_owner())?;
        topic.partition(index).as_ref().map(ShardPhase::of)
    }

    /// Why a shard is not open, if an attempt has failed.
    pub fn shard_failure(&self, shard: PartitionId) -> Option<ShardFailure> {
        ShardFailure::decode(&self.tables().get(SHARD_FAILURES, &shard_key(shard))?.bytes)
    }

    /// The [failures](Self::shard_failure) of a topic's shards, by their indexes.
    pub fn shard_failures(&self, topic: TopicId) -> impl Iterator<Item = (i32, ShardFailure)> {
        let entries = self.tables().entries_with_prefix(SHARD_FAILURES, topic.0.as_bytes());
        entries.filter_map(|(entry, value)| {
            let index = i32::from_be_bytes(*entry.key.last_chunk()?);
            Some((index, ShardFailure::decode(&value.bytes)?))
        })
    }

    /// Whether any shard has a [failure](Self::shard_failure).
    pub fn has_shard_failures(&self) -> bool {
        self.tables().entries(SHARD_FAILURES).next().is_some()
    }

    /// Whether a single-owner topic is being deleted, which lasts until the owners have deleted its
    /// shards.
    pub fn is_being_deleted(&self, topic: TopicId) -> bool {
        self.tables().get(DELETED_TOPICS, topic.0.as_bytes()).is_some()
    }

    /// The single-owner topics that are being deleted.
    pub fn topics_being_deleted(&self) -> impl Iterator<Item = TopicId> {
        self.tables().entries(DELETED_TOPICS).filter_map(|(_, value)| value.topic)
    }

    /// Removes the topics that are being deleted from this copy of the image, with their
    /// configurations and table entries. The result shows the cluster as it will be once the
    /// workers have finished the deletions.
    pub fn remove_topics_being_deleted(&mut self) {
        for topic in Vec::from_iter(self.topics_being_deleted()) {
            // The mark is an entry of the topic, so the topic exists.
            if let Ok(name) = self.topics.remove_topic(topic) {
                self.configs.remove_topic(name);
            }
            self.tables.hide_topic(topic);
        }
    }

    /// How long a new active controller waits before it assigns shards to workers. The wait is set
    /// from a disaster recovery until all earlier leases have ended.
    pub fn recovery_lease_wait(&self) -> Option<Duration> {
        let value = &self.tables().get(RECOVERY, &[])?.bytes;
        Some(duration_from_ms(value.first_chunk().map_or(0, |ms| i64::from_be_bytes(*ms))))
    }
}

/// Formats the key and the value of an entry in one of quorate's own tables, for tools that print
/// metadata. Returns `None` for any other entry. The text is meant for people, and may change
/// between releases.
pub fn describe_reserved_entry(table: &str, key: &[u8], value: &Bytes) -> Option<[String; 2]> {
    match table {
        DELETED_TOPICS => Some(["–".to_owned(), "being deleted".to_owned()]),
        SHARD_FAILURES => {
            let index = i32::from_be_bytes(*key.last_chunk()?);
            Some([format!("shard {index}"), ShardFailure::decode(value)?.to_string()])
        }
        RECOVERY => {
            let ms = i64::from_be_bytes(*value.first_chunk()?);
            Some(["–".to_owned(), format!("no shard opens for {ms} ms")])
        }
        last_owner::LAST_OWNERS => last_owner::describe_entry(key, value),
        ejection::EJECTED_WORKERS => ejection::describe_entry(key, value),
        _ => None,
    }
}

fn shard_key(shard: PartitionId) -> Vec<u8> {
    [&shard.topic.0.as_bytes()[..], &shard.index.to_be_bytes()].concat()
}

fn duration_from_ms(ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}

fn duration_to_ms(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use quorate_types::Uuid;

    use super::*;

    #[test]
    fn every_phase_is_read_back_from_its_record_after_any_other() {
        let owner = NodeId(1);
        let target = NodeId(2);
        let phases = [
            ShardPhase::Open { owner },
            ShardPhase::Preparing { owner, target },
            ShardPhase::Closing { owner, target: Some(target) },
            ShardPhase::Closing { owner, target: None },
        ];
        let with_new_epoch =
            [ShardPhase::Unowned, ShardPhase::Opening { owner: target }, ShardPhase::Deleted];

        let id = PartitionId::new(TopicId(Uuid::from_bytes([7; 16])), 0);
        let change = |before: &Partition, phase: ShardPhase| {
            before.merged(&phase.to_record(id, MetadataVersion::LATEST)).unwrap()
        };
        let opening = change(&Partition::default(), ShardPhase::Opening { owner });
        for before in phases.map(|phase| change(&opening, phase)) {
            for phase in phases.into_iter().chain(with_new_epoch) {
                let after = change(&before, phase);
                assert_eq!(ShardPhase::of(&after), phase);
                assert!(after.has_preferred_leader(), "no election of a preferred leader is due");

                let has_new_epoch = after.leader_epoch > before.leader_epoch;
                assert_eq!(has_new_epoch, with_new_epoch.contains(&phase), "{phase:?}");
            }
        }
    }
}
