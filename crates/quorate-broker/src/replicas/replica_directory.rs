//! The log directories of a broker: their failure, and the choice of one for a new replica.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_metadata::BrokerRegistration;
use quorate_types::DirectoryId;

use super::notifications::{Notification, Notifications};

/// One of `log.dirs`. Clones refer to the same directory, and can be used on any thread.
#[derive(Clone)]
pub struct ReplicaDirectory(Arc<Shared>);

struct Shared {
    id: DirectoryId,
    path: PathBuf,
    was_closed_cleanly: bool,
    has_failed: AtomicBool,
    notifications: Notifications,
}

impl ReplicaDirectory {
    pub(super) fn new(
        id: DirectoryId,
        path: PathBuf,
        was_closed_cleanly: bool,
        notifications: Notifications,
    ) -> Self {
        let has_failed = AtomicBool::new(false);
        ReplicaDirectory(Arc::new(Shared {
            id,
            path,
            was_closed_cleanly,
            has_failed,
            notifications,
        }))
    }

    /// The id in its `meta.properties`.
    pub fn id(&self) -> DirectoryId {
        self.0.id
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Whether the previous process has marked its stop as clean. The controller then trusts that this
    /// broker has all its records, so damage must [fail](Self::fail) the directory instead of being
    /// repaired. The next start is not clean, and may repair it.
    pub fn was_closed_cleanly(&self) -> bool {
        self.0.was_closed_cleanly
    }

    /// Takes the directory offline until the broker restarts, for example after a failed append. The
    /// broker logs the first `reason`, and the controller elects other leaders.
    pub fn fail(&self, reason: impl fmt::Display) {
        let reason = reason.to_string();
        if !self.0.has_failed.swap(true, Ordering::SeqCst) {
            let directory = self.id();
            self.0.notifications.push(Notification::DirectoryFailed { directory, reason });
        }
    }

    /// Whether the directory has failed.
    pub fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::SeqCst)
    }
}

impl fmt::Debug for ReplicaDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaDirectory")
            .field("id", &self.id())
            .field("path", &self.path())
            .field("has_failed", &self.has_failed())
            .finish()
    }
}

/// All directories of a broker, each with its number of replicas.
#[derive(Debug)]
pub(super) struct ReplicaDirectories(BTreeMap<DirectoryId, (ReplicaDirectory, usize)>);

impl ReplicaDirectories {
    pub(super) fn new(
        paths: &[(DirectoryId, PathBuf)],
        was_closed_cleanly: bool,
        notifications: &Notifications,
    ) -> Self {
        let directories = paths.iter().map(|(id, path)| {
            let (path, notifications) = (path.clone(), notifications.clone());
            (*id, (ReplicaDirectory::new(*id, path, was_closed_cleanly, notifications), 0))
        });
        ReplicaDirectories(directories.collect())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ReplicaDirectory> {
        self.0.values().map(|(directory, _)| directory)
    }

    pub(super) fn get(&self, id: DirectoryId) -> Option<&ReplicaDirectory> {
        self.0.get(&id).map(|(directory, _)| directory)
    }

    /// The path of a directory, for messages.
    pub(super) fn path(&self, id: DirectoryId) -> PathBuf {
        self.get(id).map(|directory| directory.path().to_owned()).unwrap_or_default()
    }

    pub(super) fn is_online(&self, id: DirectoryId) -> bool {
        self.get(id).is_some_and(|directory| !directory.has_failed())
    }

    /// The directory for a new replica: the one that the metadata names, or else the emptiest. Cordoned
    /// ones are the last choice (KIP-1066).
    pub(super) fn choose(
        &self,
        named: Option<DirectoryId>,
        registration: Option<&BrokerRegistration>,
    ) -> DirectoryId {
        if let Some(named) = named.filter(|named| self.is_online(*named)) {
            return named;
        }

        let cordoned = registration.and_then(|broker| broker.cordoned_directories.as_deref());
        self.0
            .iter()
            .filter(|(_, (directory, _))| !directory.has_failed())
            .min_by_key(|(id, (_, count))| (cordoned.unwrap_or_default().contains(id), *count))
            .map_or(DirectoryId::LOST, |(id, _)| *id)
    }

    pub(super) fn on_replica_added(&mut self, id: DirectoryId) {
        self.0.entry(id).and_modify(|(_, count)| *count += 1);
    }

    pub(super) fn on_replica_removed(&mut self, id: DirectoryId) {
        self.0.entry(id).and_modify(|(_, count)| *count -= 1);
    }
}
