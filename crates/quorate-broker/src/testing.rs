//! Metadata images that are built from records, and a storage without records, for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;

use quorate_engine::ReplicatedState;
use quorate_metadata::{MetadataImage, MetadataStateMachine, PartitionId};
use quorate_protocol::extensions::{Extension, SingleOwnerTopic, WorkerRegistration};
use quorate_protocol::records::{
    BrokerRegistrationChangeRecord, ConfigRecord, FeatureLevelRecord, Listener, MetadataRecord,
    PartitionChangeRecord, PartitionRecord, RegisterBrokerRecord, RemoveTopicRecord, TopicRecord,
    VersionedRecord,
};
use quorate_types::{DirectoryId, NodeId, Offset, TopicId, Uuid};

use crate::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};

/// The only directory of a broker.
pub(crate) fn broker_directory(broker: i32) -> DirectoryId {
    let mut bytes = [0xd0; 16];
    bytes[15] = u8::try_from(broker).expect("a small id");
    DirectoryId(Uuid::from_bytes(bytes))
}

/// The id of the nth topic.
pub(crate) fn topic_id(n: u8) -> TopicId {
    TopicId(Uuid::from_bytes([n; 16]))
}

/// A metadata log and its image.
#[derive(Debug, Clone, Default)]
pub(crate) struct TestMetadataLog {
    pub(crate) image: MetadataImage,
    pub(crate) end: Offset,
}

impl TestMetadataLog {
    /// A log that was bootstrapped with metadata.version 29.
    pub(crate) fn new() -> TestMetadataLog {
        let mut log = TestMetadataLog::default();
        log.set_feature_level("metadata.version", 29);
        log
    }

    pub(crate) fn push_record(&mut self, record: MetadataRecord) -> &mut TestMetadataLog {
        let version = record.versions().max;
        let record = VersionedRecord { version, data: record };
        MetadataStateMachine::apply(&mut self.image, &record, self.end).expect("a valid record");
        self.end += 1;
        self
    }

    pub(crate) fn set_feature_level(&mut self, feature: &str, level: i16) -> &mut TestMetadataLog {
        self.push_record(MetadataRecord::FeatureLevel(FeatureLevelRecord {
            name: feature.to_owned(),
            feature_level: level,
            ..Default::default()
        }))
    }

    /// Registers a broker with a listener `PLAINTEXT` at port 9000 + id, fenced and with one
    /// directory. Its epoch is the record's offset.
    pub(crate) fn add_broker(&mut self, id: i32) -> &mut TestMetadataLog {
        self.add_broker_with(id, |_| {})
    }

    pub(crate) fn add_broker_with(
        &mut self,
        id: i32,
        change: impl FnOnce(&mut RegisterBrokerRecord),
    ) -> &mut TestMetadataLog {
        let mut record = RegisterBrokerRecord {
            broker_id: id,
            incarnation_id: Uuid::from_bytes([u8::try_from(id).expect("a small id"); 16]),
            broker_epoch: self.end.0,
            end_points: vec![Listener {
                name: "PLAINTEXT".to_owned(),
                host: "localhost".to_owned(),
                port: 9000 + u16::try_from(id).expect("a small id"),
                ..Default::default()
            }],
            fenced: true,
            log_dirs: vec![broker_directory(id).0],
            ..Default::default()
        };
        change(&mut record);
        self.push_record(MetadataRecord::RegisterBroker(record))
    }

    pub(crate) fn add_worker(&mut self, id: i32, session_ms: u64) -> &mut TestMetadataLog {
        let worker =
            WorkerRegistration { session_timeout_ms: session_ms as i64, ..Default::default() };
        self.add_broker_with(id, |record| worker.add_to(&mut record.unknown_tags))
    }

    /// Changes a registration: fenced 1 or −1 (unfenced), in controlled shutdown 1.
    pub(crate) fn change_registration(
        &mut self,
        id: i32,
        fenced: i8,
        shutting_down: i8,
    ) -> &mut TestMetadataLog {
        let epoch = self.broker_epoch(id);
        self.push_record(MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
            broker_id: id,
            broker_epoch: epoch,
            fenced,
            in_controlled_shutdown: shutting_down,
            ..Default::default()
        }))
    }

    pub(crate) fn unfence_broker(&mut self, id: i32) -> &mut TestMetadataLog {
        self.change_registration(id, -1, 0)
    }

    pub(crate) fn add_topic(&mut self, n: u8, name: &str) -> &mut TestMetadataLog {
        self.push_record(MetadataRecord::Topic(TopicRecord {
            topic_id: topic_id(n).0,
            name: name.to_owned(),
            ..Default::default()
        }))
    }

    pub(crate) fn add_single_owner_topic(&mut self, n: u8, name: &str) -> &mut TestMetadataLog {
        let mut record =
            TopicRecord { topic_id: topic_id(n).0, name: name.to_owned(), ..Default::default() };
        SingleOwnerTopic::default().add_to(&mut record.unknown_tags);
        self.push_record(MetadataRecord::Topic(record))
    }

    pub(crate) fn set_topic_config(
        &mut self,
        topic: &str,
        name: &str,
        value: &str,
    ) -> &mut TestMetadataLog {
        self.push_record(MetadataRecord::Config(ConfigRecord {
            resource_type: quorate_metadata::ConfigKind::TOPIC.0,
            resource_name: topic.to_owned(),
            name: name.to_owned(),
            value: Some(value.to_owned()),
            ..Default::default()
        }))
    }

    pub(crate) fn remove_topic(&mut self, n: u8) -> &mut TestMetadataLog {
        self.push_record(MetadataRecord::RemoveTopic(RemoveTopicRecord {
            topic_id: topic_id(n).0,
            ..Default::default()
        }))
    }

    /// A partition in epochs 0, led by the first of its ISR.
    pub(crate) fn add_partition(
        &mut self,
        n: u8,
        index: i32,
        replicas: &[i32],
        isr: &[i32],
    ) -> &mut TestMetadataLog {
        self.add_partition_with(n, index, replicas, isr, |_| {})
    }

    pub(crate) fn add_partition_with(
        &mut self,
        n: u8,
        index: i32,
        replicas: &[i32],
        isr: &[i32],
        change: impl FnOnce(&mut PartitionRecord),
    ) -> &mut TestMetadataLog {
        let mut record = PartitionRecord {
            partition_id: index,
            topic_id: topic_id(n).0,
            replicas: replicas.to_vec(),
            isr: isr.to_vec(),
            leader: isr.first().copied().unwrap_or(-1),
            leader_epoch: 0,
            partition_epoch: 0,
            directories: replicas.iter().map(|id| broker_directory(*id).0).collect(),
            ..Default::default()
        };
        change(&mut record);
        self.push_record(MetadataRecord::Partition(record))
    }

    /// Changes a partition's ISR, and its leader if one is given.
    pub(crate) fn change_partition(
        &mut self,
        n: u8,
        index: i32,
        isr: &[i32],
        leader: Option<i32>,
    ) -> &mut TestMetadataLog {
        self.push_record(MetadataRecord::PartitionChange(PartitionChangeRecord {
            partition_id: index,
            topic_id: topic_id(n).0,
            isr: Some(isr.to_vec()),
            leader: leader.unwrap_or(-2),
            ..Default::default()
        }))
    }

    pub(crate) fn broker_epoch(&self, broker: i32) -> i64 {
        self.image.broker(NodeId(broker)).expect("registered").epoch.0
    }
}

pub(crate) fn partition_id(n: u8, index: i32) -> PartitionId {
    PartitionId::new(topic_id(n), index)
}

/// A storage whose replicas have no records.
#[derive(Default)]
pub(crate) struct EmptyStorage {
    pub(crate) replicas: BTreeMap<PartitionId, AssignedReplica>,
    /// The storage cannot open the partitions with this index.
    pub(crate) damaged_index: Option<i32>,
}

impl ReplicaStorage for EmptyStorage {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let here =
            self.replicas.values().filter(|replica| replica.directory.id() == directory.id());
        Ok(here.map(|replica| replica.partition).collect())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        if self.damaged_index == Some(replica.partition.index) {
            return Err(io::Error::other("bad checksum"));
        }
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
        }
        self.replicas.insert(replica.partition, replica.clone());
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.replicas.remove(&id);
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}

/// A waker that counts how often it is woken.
#[derive(Default)]
pub(crate) struct WakeCounter(AtomicUsize);

impl WakeCounter {
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}
