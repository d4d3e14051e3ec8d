//! The registered brokers and controllers.

use std::collections::BTreeMap;
use std::sync::Arc;

use im::OrdMap;
use quorate_protocol::extensions::{Extension, WorkerRegistration};
use quorate_protocol::records::{
    self, BrokerRegistrationChangeRecord, RegisterBrokerRecord, RegisterControllerRecord,
    UnregisterBrokerRecord, UnregisterControllerRecord,
};
use quorate_types::{
    BrokerEpoch, DirectoryId, Endpoint, IncarnationId, NodeId, Offset, SecurityProtocol, Uuid,
    VersionRange,
};

use crate::change::{Change, diff_maps};
use crate::shards::WorkerInfo;
use crate::{InvalidRecordKind, MetadataVersion};

/// The registered brokers and controllers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    pub(crate) brokers: OrdMap<NodeId, Arc<BrokerRegistration>>,
    pub(crate) controllers: OrdMap<NodeId, Arc<ControllerRegistration>>,
    /// Counts of the brokers, which only [`Cluster::put_broker`] updates.
    fenced_count: usize,
    shutting_down_count: usize,
}

impl Cluster {
    /// The broker with that id, if it is registered.
    pub fn broker(&self, id: NodeId) -> Option<&BrokerRegistration> {
        self.brokers.get(&id).map(|broker| &**broker)
    }

    /// The registered brokers by id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.brokers.values().map(|broker| &**broker)
    }

    /// The number of fenced brokers, without iterating over them.
    pub fn fenced_count(&self) -> usize {
        self.fenced_count
    }

    /// The number of brokers in controlled shutdown, without iterating over them.
    pub fn shutting_down_count(&self) -> usize {
        self.shutting_down_count
    }

    /// The controller with that id, if it is registered.
    pub fn controller(&self, id: NodeId) -> Option<&ControllerRegistration> {
        self.controllers.get(&id).map(|controller| &**controller)
    }

    /// The registered controllers by id.
    pub fn controllers(&self) -> impl Iterator<Item = &ControllerRegistration> {
        self.controllers.values().map(|controller| &**controller)
    }

    pub(crate) fn broker_changes<'a>(
        &'a self,
        after: &'a Cluster,
    ) -> impl Iterator<Item = Change<NodeId, &'a BrokerRegistration>> {
        diff_maps(&self.brokers, &after.brokers)
            .map(|change| change.map_key(|id| *id).map(|broker| &**broker))
    }

    pub(crate) fn controller_changes<'a>(
        &'a self,
        after: &'a Cluster,
    ) -> impl Iterator<Item = Change<NodeId, &'a ControllerRegistration>> {
        diff_maps(&self.controllers, &after.controllers)
            .map(|change| change.map_key(|id| *id).map(|controller| &**controller))
    }

    /// Registers a broker. Replaces an earlier registration.
    pub(crate) fn register_broker(
        &mut self,
        record: &RegisterBrokerRecord,
        at: Offset,
    ) -> Result<(), InvalidRecordKind> {
        let broker = BrokerRegistration::from_record(record, at)?;
        self.put_broker(broker.id, Some(broker));
        Ok(())
    }

    /// Removes a broker's registration.
    pub(crate) fn unregister_broker(
        &mut self,
        record: &UnregisterBrokerRecord,
    ) -> Result<(), InvalidRecordKind> {
        let id = NodeId(record.broker_id);
        self.registered_broker(id, BrokerEpoch(record.broker_epoch))?;
        self.put_broker(id, None);
        Ok(())
    }

    /// Fences or unfences a broker.
    pub(crate) fn set_broker_fenced(
        &mut self,
        id: i32,
        epoch: i64,
        fenced: bool,
    ) -> Result<(), InvalidRecordKind> {
        let broker = self.registered_broker(NodeId(id), BrokerEpoch(epoch))?;
        if broker.fenced != fenced {
            let next = BrokerRegistration { fenced, ..broker.clone() };
            self.put_broker(next.id, Some(next));
        }
        Ok(())
    }

    /// Changes the registration of a broker.
    pub(crate) fn change_broker(
        &mut self,
        record: &BrokerRegistrationChangeRecord,
    ) -> Result<(), InvalidRecordKind> {
        let unknown =
            |field, value: i8| InvalidRecordKind::UnknownValue { field, value: i64::from(value) };
        let fenced = match record.fenced {
            -1 => Some(false),
            0 => None,
            1 => Some(true),
            other => return Err(unknown("Fenced", other)),
        };
        let shutting_down = match record.in_controlled_shutdown {
            0 => false,
            1 => true,
            other => return Err(unknown("InControlledShutdown", other)),
        };

        let epoch = BrokerEpoch(record.broker_epoch);
        let broker = self.registered_broker(NodeId(record.broker_id), epoch)?;
        let mut next = broker.clone();
        next.fenced = fenced.unwrap_or(next.fenced);
        next.in_controlled_shutdown |= shutting_down;
        if !record.log_dirs.is_empty() {
            next.directories = sorted_directories(&record.log_dirs);
        }
        if let Some(cordoned) = &record.cordoned_log_dirs {
            next.cordoned_directories = Some(sorted_directories(cordoned));
        }

        if next != *broker {
            self.put_broker(next.id, Some(next));
        }
        Ok(())
    }

    /// Registers a controller. Replaces an earlier registration.
    pub(crate) fn register_controller(
        &mut self,
        record: &RegisterControllerRecord,
    ) -> Result<(), InvalidRecordKind> {
        let controller = ControllerRegistration::from_record(record)?;
        self.controllers.insert(controller.id, Arc::new(controller));
        Ok(())
    }

    /// Removes a controller's registration.
    pub(crate) fn unregister_controller(
        &mut self,
        record: &UnregisterControllerRecord,
    ) -> Result<(), InvalidRecordKind> {
        let id = NodeId(record.controller_id);
        let gone = self.controllers.remove(&id);
        gone.map(|_| ()).ok_or(InvalidRecordKind::UnknownController(id))
    }

    /// Replaces or removes the registration of a broker. All changes of the brokers go through this
    /// function.
    fn put_broker(&mut self, id: NodeId, after: Option<BrokerRegistration>) {
        let count = |broker: Option<&BrokerRegistration>, is: fn(&BrokerRegistration) -> bool| {
            usize::from(broker.is_some_and(is))
        };
        self.fenced_count += count(after.as_ref(), |broker| broker.fenced);
        self.shutting_down_count += count(after.as_ref(), |broker| broker.in_controlled_shutdown);
        let before = match after {
            Some(broker) => self.brokers.insert(id, Arc::new(broker)),
            None => self.brokers.remove(&id),
        };
        self.fenced_count -= count(before.as_deref(), |broker| broker.fenced);
        self.shutting_down_count -=
            count(before.as_deref(), |broker| broker.in_controlled_shutdown);
    }

    /// The registration of that broker, which must have that epoch.
    fn registered_broker(
        &self,
        id: NodeId,
        epoch: BrokerEpoch,
    ) -> Result<&BrokerRegistration, InvalidRecordKind> {
        let broker = self.broker(id).ok_or(InvalidRecordKind::UnknownBroker(id))?;
        if broker.epoch != epoch {
            return Err(InvalidRecordKind::OtherBrokerEpoch {
                id,
                registered: broker.epoch,
                named: epoch,
            });
        }
        Ok(broker)
    }
}

/// A registered broker.
///
/// The comparison ignores [`registration_offset`](Self::registration_offset), which is less exact
/// after loading a snapshot.
#[derive(Debug, Clone)]
pub struct BrokerRegistration {
    /// The broker.
    pub id: NodeId,
    /// The broker's epoch.
    pub epoch: BrokerEpoch,
    /// The incarnation id of the broker's process.
    pub incarnation: IncarnationId,
    /// The endpoints by listener name.
    pub endpoints: Vec<RegisteredListener>,
    /// The supported feature levels.
    pub features: BTreeMap<String, VersionRange>,
    /// The broker's rack.
    pub rack: Option<Arc<str>>,
    /// Whether the broker is fenced, so that it cannot lead partitions or join an ISR.
    pub fenced: bool,
    /// Whether the broker is in controlled shutdown.
    pub in_controlled_shutdown: bool,
    /// Whether the broker was registered during a migration from ZooKeeper.
    pub is_migrating_zk_broker: bool,
    /// The online log directories, in ascending order; none below 3.7-IV2.
    pub directories: Vec<DirectoryId>,
    /// The cordoned log directories, which get no new replicas (KIP-1066), in ascending order.
    /// `None` below 4.3-IV0 and until the broker has reported them.
    pub cordoned_directories: Option<Vec<DirectoryId>>,
    /// Set if the node is a worker, which owns [shards](crate::shards) and has no replicas.
    pub worker: Option<Arc<WorkerInfo>>,
    /// The offset of the broker's last RegisterBroker record, which the broker must have applied to
    /// be unfenced. After loading a snapshot, the last offset of the snapshot.
    pub registration_offset: Offset,
}

impl BrokerRegistration {
    /// The endpoint with that listener name.
    pub fn endpoint(&self, listener: &str) -> Option<&RegisteredListener> {
        self.endpoints.iter().find(|endpoint| endpoint.name == listener)
    }

    /// Whether the broker can lead partitions and join an ISR: it is neither fenced nor in
    /// controlled shutdown.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    /// Whether the node is a worker, which owns shards and has no replicas.
    pub fn is_worker(&self) -> bool {
        self.worker.is_some()
    }

    /// Whether the node can have replicas, as Kafka's brokers and data nodes do. A worker cannot.
    pub fn holds_replicas(&self) -> bool {
        !self.is_worker()
    }

    /// Whether a replica in `directory` counts as online on this broker. That is the case if the
    /// broker has registered the directory, if the replica has no assigned directory yet, or if the
    /// registration predates directory ids. [`DirectoryId::LOST`] is never online.
    pub fn has_online_dir(&self, directory: DirectoryId) -> bool {
        match directory {
            DirectoryId::UNASSIGNED | DirectoryId::MIGRATING => true,
            DirectoryId::LOST => false,
            real => self.directories.is_empty() || self.directories.binary_search(&real).is_ok(),
        }
    }

    /// Whether the cordoned log directories of the broker are exactly `directories`, in any order.
    pub fn has_same_cordoned_dirs(&self, directories: &[Uuid]) -> bool {
        self.cordoned_directories.as_ref() == Some(&sorted_directories(directories))
    }

    /// Whether new replicas can be placed on the broker: not all of its directories are cordoned.
    pub fn is_placeable(&self) -> bool {
        self.directories.is_empty() || self.uncordoned_directories().next().is_some()
    }

    /// The online log directories that can get new replicas, in ascending order.
    pub fn uncordoned_directories(&self) -> impl Iterator<Item = DirectoryId> {
        let cordoned = self.cordoned_directories.as_deref().unwrap_or_default();
        let online = self.directories.iter().copied();
        online.filter(|directory| cordoned.binary_search(directory).is_err())
    }

    fn from_record(record: &RegisterBrokerRecord, at: Offset) -> Result<Self, InvalidRecordKind> {
        let id = NodeId(record.broker_id);
        Ok(BrokerRegistration {
            id,
            epoch: BrokerEpoch(record.broker_epoch),
            incarnation: IncarnationId(record.incarnation_id),
            endpoints: listeners_from_records(id, &record.end_points)?,
            features: feature_levels(&record.features),
            rack: record.rack.as_deref().map(Arc::from),
            fenced: record.fenced,
            in_controlled_shutdown: record.in_controlled_shutdown,
            is_migrating_zk_broker: record.is_migrating_zk_broker,
            directories: sorted_directories(&record.log_dirs),
            cordoned_directories: record.cordoned_log_dirs.as_deref().map(sorted_directories),
            worker: WorkerRegistration::find_in(&record.unknown_tags)
                .map(|worker| Arc::new(worker.into())),
            registration_offset: at,
        })
    }

    /// The record for the current registration.
    pub(crate) fn to_record(&self, version: MetadataVersion) -> RegisterBrokerRecord {
        let mut record = RegisterBrokerRecord {
            broker_id: self.id.0,
            is_migrating_zk_broker: self.is_migrating_zk_broker
                && version >= MetadataVersion::V3_4_IV0,
            incarnation_id: self.incarnation.0,
            broker_epoch: self.epoch.0,
            end_points: self.endpoints.iter().map(records::Listener::from).collect(),
            features: feature_records(&self.features),
            rack: self.rack.as_deref().map(str::to_owned),
            fenced: self.fenced,
            in_controlled_shutdown: self.in_controlled_shutdown,
            log_dirs: directory_uuids(&self.directories),
            cordoned_log_dirs: self.cordoned_directories.as_deref().map(directory_uuids),
            ..Default::default()
        };
        if let Some(worker) = &self.worker {
            WorkerRegistration::from(&**worker).add_to(&mut record.unknown_tags);
        }
        record
    }
}

impl PartialEq for BrokerRegistration {
    fn eq(&self, other: &BrokerRegistration) -> bool {
        let BrokerRegistration {
            id,
            epoch,
            incarnation,
            endpoints,
            features,
            rack,
            fenced,
            in_controlled_shutdown,
            is_migrating_zk_broker: migrating_zk_broker,
            directories,
            cordoned_directories: cordoned,
            worker,
            registration_offset: _,
        } = self;

        *id == other.id
            && *epoch == other.epoch
            && *incarnation == other.incarnation
            && *endpoints == other.endpoints
            && *features == other.features
            && *rack == other.rack
            && *fenced == other.fenced
            && *in_controlled_shutdown == other.in_controlled_shutdown
            && *migrating_zk_broker == other.is_migrating_zk_broker
            && *directories == other.directories
            && *cordoned == other.cordoned_directories
            && *worker == other.worker
    }
}

impl Eq for BrokerRegistration {}

/// A registered controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerRegistration {
    /// The controller.
    pub id: NodeId,
    /// The incarnation id of the controller's process.
    pub incarnation: IncarnationId,
    /// Whether the controller was ready for a migration from ZooKeeper; kept because the records
    /// contain this field.
    pub zk_migration_ready: bool,
    /// The endpoints by listener name.
    pub endpoints: Vec<RegisteredListener>,
    /// The supported feature levels.
    pub features: BTreeMap<String, VersionRange>,
}

impl ControllerRegistration {
    /// The endpoint with that listener name.
    pub fn endpoint(&self, listener: &str) -> Option<&RegisteredListener> {
        self.endpoints.iter().find(|endpoint| endpoint.name == listener)
    }

    fn from_record(record: &RegisterControllerRecord) -> Result<Self, InvalidRecordKind> {
        let id = NodeId(record.controller_id);
        Ok(ControllerRegistration {
            id,
            incarnation: IncarnationId(record.incarnation_id),
            zk_migration_ready: record.zk_migration_ready,
            endpoints: listeners_from_records(id, &record.end_points)?,
            features: feature_levels(&record.features),
        })
    }

    /// The record for the current registration.
    pub(crate) fn to_record(&self) -> RegisterControllerRecord {
        RegisterControllerRecord {
            controller_id: self.id.0,
            incarnation_id: self.incarnation.0,
            zk_migration_ready: self.zk_migration_ready,
            end_points: self.endpoints.iter().map(records::Listener::from).collect(),
            features: feature_records(&self.features),
            ..Default::default()
        }
    }
}

/// A named listener of a broker or a controller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegisteredListener {
    /// The name of the listener, which is never empty.
    pub name: String,
    /// The host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The security protocol.
    pub security_protocol: SecurityProtocol,
}

impl From<&records::Listener> for RegisteredListener {
    fn from(listener: &records::Listener) -> RegisteredListener {
        RegisteredListener {
            name: listener.name.clone(),
            host: listener.host.clone(),
            port: listener.port,
            security_protocol: SecurityProtocol(listener.security_protocol),
        }
    }
}

impl From<&RegisteredListener> for records::Listener {
    fn from(listener: &RegisteredListener) -> records::Listener {
        records::Listener {
            name: listener.name.clone(),
            host: listener.host.clone(),
            port: listener.port,
            security_protocol: listener.security_protocol.0,
            ..Default::default()
        }
    }
}

impl From<&RegisteredListener> for Endpoint {
    fn from(listener: &RegisteredListener) -> Endpoint {
        Endpoint { name: listener.name.clone(), host: listener.host.clone(), port: listener.port }
    }
}

/// The endpoints in the order of their names. If two endpoints have the same name, the later
/// endpoint is used.
fn listeners_from_records(
    id: NodeId,
    listeners: &[records::Listener],
) -> Result<Vec<RegisteredListener>, InvalidRecordKind> {
    let mut named = BTreeMap::new();
    for listener in listeners {
        if listener.name.is_empty() {
            return Err(InvalidRecordKind::UnnamedListener(id));
        }
        named.insert(&listener.name, listener);
    }
    Ok(named.into_values().map(RegisteredListener::from).collect())
}

fn feature_levels(features: &[records::Feature]) -> BTreeMap<String, VersionRange> {
    let levels = features.iter().map(|feature| {
        let min = feature.min_supported_version;
        let max = feature.max_supported_version;
        (feature.name.clone(), VersionRange { min, max })
    });
    levels.collect()
}

fn feature_records(features: &BTreeMap<String, VersionRange>) -> Vec<records::Feature> {
    features.iter().map(|(name, levels)| records::Feature::new(name, *levels)).collect()
}

fn directory_uuids(directories: &[DirectoryId]) -> Vec<Uuid> {
    directories.iter().map(|directory| directory.0).collect()
}

fn sorted_directories(directories: &[Uuid]) -> Vec<DirectoryId> {
    let mut sorted: Vec<DirectoryId> = directories.iter().copied().map(DirectoryId).collect();
    sorted.sort_unstable();
    sorted
}
