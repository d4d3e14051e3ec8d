//! The log directories that have failed since the start (KIP-858).

use std::collections::BTreeMap;

use quorate_types::{DirectoryId, MonoTime};

/// Each heartbeat reports all failed directories. The controller must accept a report of each
/// directory before that directory's deadline.
#[derive(Debug, Clone, Default)]
pub(super) struct FailedDirectories {
    /// The deadline for reporting a directory; `None` after the controller has accepted the report.
    deadlines: BTreeMap<DirectoryId, Option<MonoTime>>,
}

impl FailedDirectories {
    /// Adds a directory. A known directory keeps its deadline.
    pub(super) fn add_directory(&mut self, directory: DirectoryId, deadline: MonoTime) {
        self.deadlines.entry(directory).or_insert(Some(deadline));
    }

    /// The controller has accepted a heartbeat that reported these directories.
    pub(super) fn mark_reported(&mut self, directories: &[DirectoryId]) {
        for directory in directories {
            self.deadlines.insert(*directory, None);
        }
    }

    /// All failed directories, ascending.
    pub(super) fn all_directories(&self) -> Vec<DirectoryId> {
        self.deadlines.keys().copied().collect()
    }

    /// A directory that was not reported in time.
    pub(super) fn find_overdue(&self, now: MonoTime) -> Option<DirectoryId> {
        self.deadlines
            .iter()
            .find(|(_, deadline)| deadline.is_some_and(|deadline| deadline <= now))
            .map(|(directory, _)| *directory)
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.deadlines.values().flatten().min().copied()
    }
}
