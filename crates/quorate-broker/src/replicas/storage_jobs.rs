//! The jobs for a [`ReplicaStorage`], and how they run.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;

use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, DiskSpace, catch_panic};

use super::hang_detector::CallCounter;
use super::{
    AssignedReplica, DirectoryUsage, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};

/// Work for the storage. [`run`](StorageJob::run) the job and pass the result back to the broker,
/// which issues no other job until then. The [module](super) lists the jobs.
#[derive(Debug)]
#[must_use = "the broker waits for the result"]
pub struct StorageJob(pub(super) CountedJob);

#[derive(Debug)]
pub(super) struct CountedJob {
    pub job: Job,
    pub calls: CallCounter,
    /// Whether a measurement also lists the quarantined records.
    pub lists_quarantine: bool,
    pub known_topics: Option<Vec<u8>>,
}

#[derive(Debug)]
pub(super) enum Job {
    Recover { directories: Vec<ReplicaDirectory>, assigned: BTreeSet<PartitionId> },
    Assign { roles: Vec<AssignedReplica>, removed: Vec<Removal>, opened: Vec<AssignedReplica> },
    Measure { directories: Vec<(ReplicaDirectory, Vec<PartitionId>)> },
    Close { directories: Vec<ReplicaDirectory> },
}

pub(super) type Removal = (PartitionId, ReplicaDirectory, RemovalReason);

/// A partition with quarantined records, their directory, and their bytes.
pub(super) type Quarantined = (PartitionId, ReplicaDirectory, u64);

/// The measurement of one directory.
#[derive(Debug)]
pub(super) struct MeasuredDirectory {
    pub space: DiskSpace,
    /// `None` if the storage measures nothing itself.
    pub replica_bytes: Option<Vec<u64>>,
}

/// What Measure has found in each of its directories, or why it has failed. `None` if nothing can
/// be measured.
pub(super) type Measured = Result<Option<Vec<MeasuredDirectory>>, String>;

/// The result of a [`StorageJob`].
#[derive(Debug)]
#[must_use = "the broker waits for the result"]
pub struct StorageJobResult {
    /// The replicas that Recover has found, and where.
    pub(super) found: Vec<(PartitionId, DirectoryId)>,
    /// The replicas that Assign has asked to describe their logs.
    pub(super) described: Vec<AssignedReplica>,
    pub(super) measured: Measured,
    /// What Measure has listed, if it was asked to and has succeeded.
    pub(super) quarantined: Option<Vec<Quarantined>>,
}

impl StorageJob {
    /// Whether this job assigns and removes replicas. The other jobs measure, recover or close the
    /// storage. Recovering and closing can take much longer.
    pub fn is_assignment(&self) -> bool {
        matches!(self.0.job, Job::Assign { .. })
    }

    /// New content for the [file of the known topics](crate::Broker::restore_known_topics). Replace
    /// that file before you run the job. If that fails, run the job anyway, and try again later.
    pub fn take_known_topics(&mut self) -> Option<Vec<u8>> {
        self.0.known_topics.take()
    }

    /// Calls the methods of `storage` that this job requires, and blocks until they have returned.
    ///
    /// An `assign` that returns an error or panics
    /// [fails its replica](ReplicaDirectory::fail_replica), and any other call except `measure`
    /// [fails its directory](ReplicaDirectory::fail). The remaining calls are still made.
    pub fn run(self, storage: &mut dyn ReplicaStorage) -> StorageJobResult {
        self.run_with_disk(storage, |_, space| Ok(space))
    }

    /// Like [`run`](Self::run), for a driver that knows the disk of the directories.
    ///
    /// After each [`measure`](ReplicaStorage::measure), `check_disk` receives the directory's path
    /// and the space that the storage has found, if any. It returns the space that counts. Pass
    /// `keep_ballast` of `quorate-storage`, as `BrokerSpec` does. That function measures the disk
    /// of a storage that does not, and keeps the room that a full broker needs for a restart.
    pub fn run_with_disk(
        self,
        storage: &mut dyn ReplicaStorage,
        mut check_disk: impl FnMut(&Path, Option<DiskSpace>) -> io::Result<Option<DiskSpace>>,
    ) -> StorageJobResult {
        let CountedJob { job, calls, lists_quarantine, .. } = self.0;
        let mut found = Vec::new();
        let mut described = Vec::new();
        let mut measured = Ok(None);
        let mut quarantined = None;

        match job {
            Job::Recover { directories, assigned } => {
                for directory in &directories {
                    let recover = || storage.recover(directory, &assigned);
                    let replicas = call(directory, format_args!("recover it"), recover);
                    let replicas = replicas.into_iter().flatten();
                    found.extend(replicas.map(|partition| (partition, directory.id())));
                }
            }
            Job::Assign { roles, removed, opened } => {
                for replica in &roles {
                    calls.count();
                    assign(storage, replica);
                }

                // A new topic can have the name of a removed topic, so removals come before opens.
                for (partition, directory, reason) in &removed {
                    calls.count();
                    let remove = || storage.remove(*partition, directory, *reason);
                    call(directory, format_args!("remove {partition}"), remove);
                }
                for replica in &opened {
                    calls.count();
                    assign(storage, replica);
                }

                let assigned = roles.into_iter().chain(opened);
                described.extend(assigned.filter(|replica| replica.description.is_some()));
            }
            Job::Measure { directories } => {
                if lists_quarantine {
                    quarantined = list_quarantine(storage, directories.iter().map(|(it, _)| it));
                }

                // Each directory needs its budget, also if an earlier one has failed.
                let mut results = Vec::new();
                for (directory, ids) in &directories {
                    calls.count();
                    results.push(measure(storage, &mut check_disk, directory, ids));
                }
                measured = results.into_iter().collect();
            }
            Job::Close { directories } => {
                for directory in &directories {
                    call(directory, format_args!("close it"), || storage.close(directory));
                }
            }
        }

        StorageJobResult { found, described, measured, quarantined }
    }
}

fn assign(storage: &mut dyn ReplicaStorage, replica: &AssignedReplica) {
    // A replica in a failed directory may only stop. The next job makes the replica idle.
    if replica.directory.has_failed() && replica.role != ReplicaRole::Idle {
        return;
    }

    let assigned = catch_failure(|| {
        storage.assign(replica)?;

        // Otherwise the partition would have a leader that refuses everything, and nobody would
        // know why.
        match &replica.role {
            ReplicaRole::Leader(isr) if isr.is_waiting_for_start() => {
                Err(io::Error::other("it did not call SharedIsr::start for the leader"))
            }
            _ => Ok(()),
        }
    });

    if let Err(reason) = assigned {
        let reason = format_args!("the storage could not assign it: {reason}");
        replica.directory.fail_replica(replica.partition, reason);
    }
}

fn list_quarantine<'a>(
    storage: &mut dyn ReplicaStorage,
    directories: impl Iterator<Item = &'a ReplicaDirectory>,
) -> Option<Vec<Quarantined>> {
    let mut all = Vec::new();
    for directory in directories {
        let listed = catch_failure(|| storage.quarantined(directory)).ok()?;
        all.extend(listed.into_iter().map(|(id, bytes)| (id, directory.clone(), bytes)));
    }
    Some(all)
}

fn measure(
    storage: &mut dyn ReplicaStorage,
    check_disk: impl FnOnce(&Path, Option<DiskSpace>) -> io::Result<Option<DiskSpace>>,
    directory: &ReplicaDirectory,
    replicas: &[PartitionId],
) -> Result<Option<MeasuredDirectory>, String> {
    let written = directory.budget().written();
    let measured = catch_failure(|| {
        let usage = storage.measure(directory, replicas)?;
        usage.iter().try_for_each(|usage| check_usage(usage, replicas.len()))?;

        let space = check_disk(directory.path(), usage.as_ref().map(|usage| usage.space))?;
        let replica_bytes = usage.map(|usage| usage.replica_bytes);
        Ok(space.map(|space| MeasuredDirectory { space, replica_bytes }))
    });

    let space = measured.as_ref().ok().and_then(|measured| Some(measured.as_ref()?.space));
    directory.budget().on_measured(written, space);
    measured.map_err(|reason| {
        format!("the storage could not measure {}: {reason}", directory.path().display())
    })
}

fn check_usage(usage: &DirectoryUsage, requested: usize) -> io::Result<()> {
    let returned = usage.replica_bytes.len();
    if returned != requested {
        return Err(io::Error::other(format!(
            "it has returned {returned} sizes for {requested} replicas"
        )));
    }
    if usage.space.total_bytes == 0 {
        return Err(io::Error::other("its capacity is 0"));
    }
    Ok(())
}

/// Makes one call to the storage. If the call fails, marks the directory as failed and returns
/// `None`.
fn call<T>(
    directory: &ReplicaDirectory,
    action: fmt::Arguments<'_>,
    work: impl FnOnce() -> io::Result<T>,
) -> Option<T> {
    let fail = |reason| directory.fail(format_args!("the storage could not {action}: {reason}"));
    catch_failure(work).map_err(fail).ok()
}

/// Turns an error or a panic of the storage into its message.
fn catch_failure<T>(work: impl FnOnce() -> io::Result<T>) -> Result<T, String> {
    catch_panic(work).map_err(|panic| panic.to_string())?.map_err(|error| error.to_string())
}

impl fmt::Display for StorageJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.job {
            Job::Recover { assigned, .. } => write!(f, "recover {} replicas", assigned.len()),
            Job::Assign { roles, removed, opened } => {
                let assigned = roles.len() + opened.len();
                write!(f, "remove {} and assign {assigned} replicas", removed.len())
            }
            Job::Measure { .. } => f.write_str("measure"),
            Job::Close { .. } => f.write_str("close"),
        }
    }
}
