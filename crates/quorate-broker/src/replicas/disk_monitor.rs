//! Chooses the replicas that a measurement covers, and explains full disks and a storage that
//! hangs. [`DiskReporter`] turns the measurements into the reports of the heartbeats.

use std::collections::BTreeSet;

use quorate_metadata::balancing::{BrokerMark, DISK_RESERVE_CONFIG};
use quorate_types::{MonoTime, Offset};

use super::disk_reporter::{DiskReporter, ReplicaLists, RunningMeasurement};
use super::hang_detector::{Activity, HANG_TIME, Hang, HangDetector};
use super::replica_directory::ReplicaDirectories;
use super::replica_table::ReplicaTable;
use super::storage_jobs::{Job, Measured};
use super::write_budget::Written;
use super::{ReplicaDirectory, ReplicasOutput};

#[derive(Debug, Default)]
pub(super) struct DiskMonitor {
    pub reporter: DiskReporter,
    pub hang_detector: HangDetector,
}

impl DiskMonitor {
    pub(super) fn tick(
        &mut self,
        now: MonoTime,
        activity: Activity,
        directories: &ReplicaDirectories,
    ) -> Vec<ReplicasOutput> {
        self.reporter.tick(now);
        let hang = self.hang_detector.tick(now, activity);
        if std::mem::replace(&mut self.reporter.hang, hang) == hang {
            return Vec::new();
        }

        let mut outputs = vec![ReplicasOutput::HeartbeatNeeded];
        let what = match hang {
            None => return outputs,
            Some(Hang::Store | Hang::Topics) => "a disk operation of the store has not returned",
            Some(Hang::Metadata) => "a write of the metadata log has not returned",
            Some(Hang::Storage(Activity::Measuring { .. })) => {
                "the storage has not returned from `measure`"
            }
            Some(Hang::Storage(_)) => "the storage has not returned from `assign` or `remove`",
        };
        outputs.push(ReplicasOutput::DiskProblem(format!(
            "{what} for {HANG_TIME:?}, so this broker takes no new roles, and may be fenced; check \
             its disks, or restart it"
        )));

        // A measurement may not be able to renew a budget now, although trims keep freeing space.
        for directory in directories.iter() {
            directory.budget().on_measured(Written::default(), None);
        }
        outputs
    }

    /// The storage has done the jobs of the metadata before `applied_end`.
    pub(super) fn begin_measurement(
        &mut self,
        table: &ReplicaTable,
        applied_end: Offset,
    ) -> (Job, RunningMeasurement) {
        let metadata = table.metadata();
        let settings = metadata.image.balancer_settings();
        let in_storage = |id| Some((id, table.open_directory(id)?));

        let mut lists = ReplicaLists::default();
        lists.copies.extend(metadata.unfinished_copies().filter_map(in_storage));
        if settings.replace_after.is_some() {
            let marked = metadata.image.marked_brokers();
            let draining = BTreeSet::from_iter(
                marked.filter(|(_, mark)| *mark == BrokerMark::Drain).map(|(id, _)| id),
            );

            for (id, partition) in metadata.image.topics().leaders_on(metadata.broker) {
                let is_urgent = partition.isr.len() < partition.replicas.len()
                    || partition.replicas.iter().any(|node| draining.contains(node));
                let list = if is_urgent { &mut lists.urgent } else { &mut lists.routine };
                list.extend(in_storage(id));
            }
        }
        for list in [&mut lists.copies, &mut lists.urgent, &mut lists.routine] {
            list.sort_unstable();
        }

        let online = table.directories().iter().filter(|directory| !directory.has_failed());
        self.reporter.begin(online, &lists, settings, applied_end)
    }

    pub(super) fn on_measured(
        &mut self,
        now: MonoTime,
        running: RunningMeasurement,
        result: Measured,
        directories: &ReplicaDirectories,
    ) -> Vec<ReplicasOutput> {
        let were_full = self.reporter.paused.full_directories.clone();
        let mut problems = Vec::from_iter(self.reporter.finish(now, running, result));

        let online = directories.iter().filter(|directory| !directory.has_failed());
        let without_space =
            online.filter(|directory| directory.is_out_of_space()).map(ReplicaDirectory::id);
        let earlier = std::mem::replace(&mut self.reporter.out_of_space, without_space.collect());
        for &directory in self.reporter.out_of_space.iter().filter(|id| !earlier.contains(id)) {
            problems.push(format!(
                "the log directory {} is out of space, so it stores no entries; delete a topic, lower a \
                 retention, or remove other files",
                directories.path(directory).display()
            ));
        }
        for &directory in self.reporter.paused.full_directories.difference(&were_full) {
            problems.push(format!(
                "the log directory {} has less than its reserve free, so copies into it are paused; free some \
                 space, or lower {DISK_RESERVE_CONFIG}",
                directories.path(directory).display()
            ));
        }

        let heartbeat =
            (self.reporter.out_of_space != earlier).then_some(ReplicasOutput::HeartbeatNeeded);
        heartbeat.into_iter().chain(problems.into_iter().map(ReplicasOutput::DiskProblem)).collect()
    }
}
