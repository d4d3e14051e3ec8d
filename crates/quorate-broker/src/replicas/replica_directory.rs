//! The log directories of a broker. This module tracks failed directories and replicas, and chooses
//! the directory for a new replica.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use quorate_metadata::{BrokerRegistration, PartitionId};
use quorate_types::DirectoryId;

use super::LogEntry;
use super::notifications::{Notification, Notifications};
use super::store_link::SharedWithStore;
use super::write_budget::{Append, WriteBudget};
use crate::clean_shutdown::ClosedReplica;

/// One of `log.dirs`. Clones refer to the same directory, and can be used on any thread.
#[derive(Clone)]
pub struct ReplicaDirectory(Arc<Shared>);

struct Shared {
    id: DirectoryId,
    path: PathBuf,
    was_closed_cleanly: bool,
    has_failed: AtomicBool,
    /// Why each replica has first failed. `None` stands for the directory.
    failures: Mutex<BTreeMap<Option<PartitionId>, String>>,
    budget: Mutex<WriteBudget>,
    shared_with_store: Mutex<SharedWithStore>,
    notifications: Notifications,
}

impl ReplicaDirectory {
    pub(super) fn new(
        id: DirectoryId,
        path: PathBuf,
        was_closed_cleanly: bool,
        budget: WriteBudget,
        notifications: Notifications,
    ) -> Self {
        ReplicaDirectory(Arc::new(Shared {
            id,
            path,
            was_closed_cleanly,
            has_failed: AtomicBool::new(false),
            failures: Mutex::default(),
            budget: Mutex::new(budget),
            shared_with_store: Mutex::default(),
            notifications,
        }))
    }

    /// The id in the directory's `meta.properties`.
    pub fn id(&self) -> DirectoryId {
        self.0.id
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Whether the previous process shut down cleanly.
    ///
    /// After a clean shutdown, the controller assumes that this broker has lost no records. If you
    /// find a damaged replica, do not truncate it, but [fail the replica](Self::fail_replica). The
    /// next start then counts as unclean, and may repair the damage.
    pub fn was_closed_cleanly(&self) -> bool {
        self.0.was_closed_cleanly
    }

    /// Takes the directory offline until the broker restarts, for example after a failed append.
    /// The broker logs the first `reason`, and the controller elects other leaders.
    pub fn fail(&self, reason: impl fmt::Display) {
        let reason = reason.to_string();
        self.0.failures.lock().entry(None).or_insert_with(|| reason.clone());
        if !self.0.has_failed.swap(true, Ordering::SeqCst) {
            let directory = self.id();
            self.notify(Notification::DirectoryFailed { directory, reason });
        }
    }

    /// Whether the directory has failed.
    pub fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::SeqCst)
    }

    /// Takes one replica in this directory offline until the broker restarts, for example because
    /// its records are damaged.
    ///
    /// The broker logs the first `reason`, and gives the replica the role
    /// [`Idle`](super::ReplicaRole::Idle). The controller removes the replica from the ISR, and
    /// elects another leader if an eligible replica is running. The broker's next shutdown counts
    /// as unclean.
    ///
    /// Before metadata.version 3.7-IV2, a broker cannot report a single replica, so the whole
    /// directory fails.
    pub fn fail_replica(&self, partition: PartitionId, reason: impl fmt::Display) {
        let directory = self.id();
        let reason = reason.to_string();
        self.0.failures.lock().entry(Some(partition)).or_insert_with(|| reason.clone());
        self.notify(Notification::ReplicaFailed { partition, directory, reason });
    }

    /// Whether a measurement has found the directory
    /// [out of space](quorate_types::DiskSpace::is_out_of_space), and none has found room since.
    ///
    /// A [`PartitionReplica`](super::PartitionReplica) then stores no entries, and
    /// [`SharedIsr::check_append`](super::SharedIsr::check_append) fails. If you replicate in your
    /// own way, let your followers store nothing either.
    pub fn is_out_of_space(&self) -> bool {
        self.budget().is_out_of_space()
    }

    pub(super) fn budget(&self) -> MutexGuard<'_, WriteBudget> {
        self.0.budget.lock()
    }

    pub(super) fn shared_with_store(&self) -> MutexGuard<'_, SharedWithStore> {
        self.0.shared_with_store.lock()
    }

    pub(super) fn notify(&self, notification: Notification) {
        self.0.notifications.push(notification);
    }

    /// Returns whether the directory has room for these entries, and then counts them.
    pub(super) fn admit(&self, append: Append, entries: &[LogEntry]) -> bool {
        // The size of the struct stands for the header that a log adds.
        let bytes = entries.iter().map(|entry| (size_of::<LogEntry>() + entry.data.len()) as u64);
        self.admit_bytes(append, bytes.sum())
    }

    pub(super) fn admit_bytes(&self, append: Append, bytes: u64) -> bool {
        let mut budget = self.budget();
        let is_admitted = bytes == 0 || budget.admit(append, bytes);
        let needs_measurement = budget.take_measurement_request();
        drop(budget);

        if needs_measurement {
            self.notify(Notification::MeasurementNeeded);
        }
        is_admitted
    }

    pub(super) fn on_replica_closed(&self, partition: PartitionId, closed: ClosedReplica) {
        let directory = self.id();
        self.notify(Notification::ReplicaClosed { partition, directory, closed });
    }

    pub(super) fn on_replica_rebuilt(&self, partition: PartitionId) {
        self.0.failures.lock().remove(&Some(partition));
    }

    /// Whether neither the directory nor one of its replicas has failed. A replica that
    /// `quorate::store` has rebuilt does not count.
    pub fn is_intact(&self) -> bool {
        self.0.failures.lock().is_empty()
    }
}

impl fmt::Debug for ReplicaDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaDirectory")
            .field("id", &self.id())
            .field("path", &self.path())
            .field("has_failed", &self.has_failed())
            .field("failures", &*self.0.failures.lock())
            .finish()
    }
}

/// All directories of a broker.
#[derive(Debug)]
pub(super) struct ReplicaDirectories {
    /// Each directory with its number of replicas.
    by_id: BTreeMap<DirectoryId, (ReplicaDirectory, usize)>,
    /// The replicas that have failed while their directory was online.
    failed_replicas: BTreeSet<(PartitionId, DirectoryId)>,
}

impl ReplicaDirectories {
    pub(super) fn new(
        paths: &[(DirectoryId, PathBuf)],
        was_closed_cleanly: bool,
        notifications: &Notifications,
    ) -> Self {
        let shared_budget = WriteBudget::default();
        let directories = paths.iter().map(|(id, path)| {
            let path = path.clone();
            let budget = shared_budget.sibling();
            let notifications = notifications.clone();
            (*id, (ReplicaDirectory::new(*id, path, was_closed_cleanly, budget, notifications), 0))
        });
        ReplicaDirectories { by_id: directories.collect(), failed_replicas: BTreeSet::new() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ReplicaDirectory> {
        self.by_id.values().map(|(directory, _)| directory)
    }

    pub(super) fn get(&self, id: DirectoryId) -> Option<&ReplicaDirectory> {
        self.by_id.get(&id).map(|(directory, _)| directory)
    }

    /// The path of a directory, for messages.
    pub(super) fn path(&self, id: DirectoryId) -> PathBuf {
        self.get(id).map(|directory| directory.path().to_owned()).unwrap_or_default()
    }

    pub(super) fn is_online(&self, id: DirectoryId) -> bool {
        self.get(id).is_some_and(|directory| !directory.has_failed())
    }

    /// Whether neither the replica nor its directory has failed.
    pub(super) fn is_replica_online(&self, partition: PartitionId, id: DirectoryId) -> bool {
        self.is_online(id) && !self.failed_replicas.contains(&(partition, id))
    }

    /// Whether the replica has failed in a directory that still works.
    pub(super) fn has_failed_alone(&self, partition: PartitionId, id: DirectoryId) -> bool {
        self.is_online(id) && self.failed_replicas.contains(&(partition, id))
    }

    /// The directory that the metadata must name for a replica in `id`. For a failed replica the
    /// result is [`DirectoryId::LOST`], which the controller treats as offline (KIP-858).
    pub(super) fn reported(&self, partition: PartitionId, id: DirectoryId) -> DirectoryId {
        if self.failed_replicas.contains(&(partition, id)) { DirectoryId::LOST } else { id }
    }

    /// Returns whether the replica was online until now.
    pub(super) fn on_replica_failed(&mut self, partition: PartitionId, id: DirectoryId) -> bool {
        self.is_online(id) && self.failed_replicas.insert((partition, id))
    }

    /// The directory for a new replica: the directory that the metadata names, or else the
    /// directory with the fewest replicas. Cordoned directories are the last choice (KIP-1066),
    /// and `full` directories the last but one.
    pub(super) fn choose(
        &self,
        named: Option<DirectoryId>,
        registration: Option<&BrokerRegistration>,
        full: &BTreeSet<DirectoryId>,
    ) -> DirectoryId {
        if let Some(named) = named.filter(|named| self.is_online(*named)) {
            return named;
        }

        let cordoned = registration.and_then(|broker| broker.cordoned_directories.as_deref());
        self.by_id
            .iter()
            .filter(|(_, (directory, _))| !directory.has_failed())
            .min_by_key(|(id, (_, count))| {
                (cordoned.unwrap_or_default().contains(id), full.contains(id), *count)
            })
            .map_or(DirectoryId::LOST, |(id, _)| *id)
    }

    pub(super) fn on_replica_added(&mut self, id: DirectoryId) {
        self.by_id.entry(id).and_modify(|(_, count)| *count += 1);
    }

    pub(super) fn on_replica_removed(&mut self, partition: PartitionId, id: DirectoryId) {
        self.failed_replicas.remove(&(partition, id));
        self.by_id.entry(id).and_modify(|(_, count)| *count -= 1);
    }
}
