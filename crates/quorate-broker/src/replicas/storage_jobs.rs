//! The jobs for a [`ReplicaStorage`], and how they run.

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, catch_panic};

use super::{
    AssignedReplica, DirectoryUsage, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};

/// Work for the storage. [`run`](StorageJob::run) the job and pass the result back to the broker,
/// which issues no other job until then. The [module](super) lists the jobs.
#[derive(Debug)]
#[must_use = "the broker waits for the result"]
pub struct StorageJob(pub(super) Job);

#[derive(Debug)]
pub(super) enum Job {
    Recover { directories: Vec<ReplicaDirectory>, assigned: BTreeSet<PartitionId> },
    Assign { removed: Vec<Removal>, assigned: Vec<AssignedReplica> },
    Measure { directories: Vec<(ReplicaDirectory, Vec<PartitionId>)> },
    Close { directories: Vec<ReplicaDirectory> },
}

pub(super) type Removal = (PartitionId, ReplicaDirectory, RemovalReason);

/// The result of a [`StorageJob`].
#[derive(Debug)]
#[must_use = "the broker waits for the result"]
pub struct StorageJobResult {
    /// The replicas that Recover has found, and where.
    pub(super) found: Vec<(PartitionId, DirectoryId)>,
    /// The replicas that Assign has asked to describe their logs.
    pub(super) described: Vec<AssignedReplica>,
    /// What Measure has found in each of its directories, or why it has failed. `None` if the
    /// storage measures nothing.
    pub(super) measured: Result<Option<Vec<DirectoryUsage>>, String>,
}

impl StorageJob {
    /// Whether this job assigns and removes replicas. The other jobs measure, recover or close the
    /// storage. Recovering and closing can take much longer.
    pub fn is_assignment(&self) -> bool {
        matches!(self.0, Job::Assign { .. })
    }

    /// Calls the methods of `storage` that this job requires, and blocks until they have returned.
    ///
    /// An `assign` that returns an error or panics
    /// [fails its replica](ReplicaDirectory::fail_replica), and any other call except `measure`
    /// [fails its directory](ReplicaDirectory::fail). The remaining calls are still made.
    pub fn run(self, storage: &mut dyn ReplicaStorage) -> StorageJobResult {
        let mut found = Vec::new();
        let mut described = Vec::new();
        let mut measured = Ok(None);

        match self.0 {
            Job::Recover { directories, assigned } => {
                for directory in &directories {
                    let recover = || storage.recover(directory, &assigned);
                    let replicas = call(directory, format_args!("recover it"), recover);
                    let replicas = replicas.into_iter().flatten();
                    found.extend(replicas.map(|partition| (partition, directory.id())));
                }
            }
            Job::Assign { removed, assigned } => {
                // A new topic can have the name of a removed topic, so removals come first.
                for (partition, directory, reason) in &removed {
                    let remove = || storage.remove(*partition, directory, *reason);
                    call(directory, format_args!("remove {partition}"), remove);
                }

                for replica in assigned {
                    assign(storage, &replica);
                    if replica.description.is_some() {
                        described.push(replica);
                    }
                }
            }
            Job::Measure { directories } => {
                let each = directories.iter();
                measured = each.map(|(directory, ids)| measure(storage, directory, ids)).collect();
            }
            Job::Close { directories } => {
                for directory in &directories {
                    call(directory, format_args!("close it"), || storage.close(directory));
                }
            }
        }

        StorageJobResult { found, described, measured }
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

fn measure(
    storage: &mut dyn ReplicaStorage,
    directory: &ReplicaDirectory,
    replicas: &[PartitionId],
) -> Result<Option<DirectoryUsage>, String> {
    let usage = catch_failure(|| match storage.measure(directory, replicas)? {
        Some(usage) if usage.replica_bytes.len() != replicas.len() => {
            let (returned, requested) = (usage.replica_bytes.len(), replicas.len());
            Err(io::Error::other(format!(
                "it has returned {returned} sizes for {requested} replicas"
            )))
        }
        Some(usage) if usage.space.total_bytes == 0 => Err(io::Error::other("its capacity is 0")),
        usage => Ok(usage),
    });
    usage.map_err(|reason| {
        format!("the storage could not measure {}: {reason}", directory.path().display())
    })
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
        match &self.0 {
            Job::Recover { assigned, .. } => write!(f, "recover {} replicas", assigned.len()),
            Job::Assign { removed, assigned } => {
                write!(f, "remove {} and assign {} replicas", removed.len(), assigned.len())
            }
            Job::Measure { .. } => f.write_str("measure"),
            Job::Close { .. } => f.write_str("close"),
        }
    }
}
