//! Disk jobs of a node and their execution.
//!
//! A [`DiskWorker`] runs on the disk thread or in the simulator. It writes everything that is
//! queued in order, syncs once, and only then reports. Jobs that arrive during a sync share the
//! next sync. A failed write or sync is final. Jobs that the log must not wait for run in the
//! [background](DiskJob::is_background) on another thread, by a [`BackgroundWorker`].
//!
//! The worker of an observer reports appends before it syncs them, and syncs during some
//! [checks](DiskJob::CheckFiles): nobody relies on the log of an observer, and it can fetch lost
//! records again.

mod file_checks;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{DiskSeq, ElectionState};
use quorate_storage::vfs::replace_file;
use quorate_storage::{MetadataLog, PartialSnapshot, QuorumState, Retention, StorageError};
use quorate_types::{
    EpochStart, KRaftVersion, NodeId, Offset, OffsetAndEpoch, RecoveryPoint, ReplicaKey, VoterSet,
    WallTime,
};

pub use self::file_checks::FileCheck;
use self::file_checks::FileChecks;
use crate::background::BackgroundWorker;
use crate::bootstrap::ClusterBootstrap;
use crate::replica::CodecError;
use crate::snapshots::{SnapshotProgress, SnapshotStep};

/// A request to the disk.
#[derive(Debug)]
pub enum DiskJob {
    /// Change files; completed by [`DiskDone::Durable`].
    Write {
        /// The sequence number of the write.
        seq: DiskSeq,
        /// The change.
        op: DiskWrite,
    },
    /// Read whole batches, at least one; completed by [`DiskDone::Read`].
    Read {
        /// The id of the read.
        token: u64,
        /// The offset to read from.
        from: Offset,
        /// The end of the read, a batch boundary. Concurrent writes may change the log only after
        /// this offset, because reads are not ordered with writes.
        end: Offset,
        /// About how many bytes to read.
        max_bytes: usize,
    },
    /// Read a chunk of a snapshot; completed by [`DiskDone::ReadSnapshot`].
    ReadSnapshot {
        /// The id of the read.
        token: u64,
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The position of the chunk.
        position: u64,
        /// The maximum size of the chunk.
        max_bytes: usize,
        /// Whether the chunk must consist of whole batches, even if the first one is larger.
        has_whole_batches: bool,
    },
    /// Continue writing a snapshot of this node; completed by [`DiskDone::Snapshot`].
    Snapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The change.
        step: SnapshotStep,
    },
    /// Delete old snapshots and the log segments that the remaining snapshots cover; completed by
    /// [`DiskDone::Cleaned`].
    Clean {
        /// The retention limits.
        retention: Retention,
        /// The current time.
        now: WallTime,
    },
    /// Create or delete an empty file in the log directory, durably; only a failure is reported.
    SetMarker {
        /// The path of the file within the log directory.
        name: &'static str,
        /// Whether it exists afterwards.
        exists: bool,
    },
    /// Write a file to the log directory after the log is closed; not reported.
    WriteOnClose {
        /// The name of the file.
        name: &'static str,
        /// Its content.
        content: Bytes,
    },
    /// Check that the files are in place and can be written; completed by
    /// [`DiskDone::FilesChecked`].
    CheckFiles,
    /// Verify the checksums of a few batches; completed by [`DiskDone::Verified`].
    Verify {
        /// The result of the last such job.
        from: Offset,
        /// The end of the records that are committed and durable.
        end: Offset,
    },
}

impl DiskJob {
    /// Whether no other job depends on this job, so that the [`DiskWorker`] may run later jobs
    /// first.
    pub fn can_wait(&self) -> bool {
        matches!(self, DiskJob::Snapshot { .. } | DiskJob::Clean { .. })
    }

    /// Whether a [`BackgroundWorker`] can run this job on another thread, concurrently with the
    /// jobs of the [`DiskWorker`] and in an order of their own.
    pub fn is_background(&self) -> bool {
        match self {
            DiskJob::Read { .. }
            | DiskJob::ReadSnapshot { .. }
            | DiskJob::Clean { .. }
            | DiskJob::Verify { .. } => true,
            // Creating and publishing a snapshot change the directory of the log.
            DiskJob::Snapshot { step, .. } => matches!(step, SnapshotStep::NextBatch),
            DiskJob::Write { .. }
            | DiskJob::SetMarker { .. }
            | DiskJob::WriteOnClose { .. }
            | DiskJob::CheckFiles => false,
        }
    }
}

/// A change of files.
#[derive(Debug, Clone)]
pub enum DiskWrite {
    /// Replace `quorum-state`.
    SaveElection {
        /// The new state.
        state: ElectionState,
        /// Determines the version of the file.
        version: KRaftVersion,
        /// The voters, which version 0 of the file contains.
        voters: Vec<NodeId>,
    },
    /// Make the directory a member of a cluster; see [`ClusterBootstrap::save_with_log`].
    SaveBootstrap {
        /// The cluster.
        bootstrap: ClusterBootstrap,
        /// The node and its directory.
        owner: ReplicaKey,
        /// The timestamp in `meta.properties`.
        at: WallTime,
    },
    /// Append encoded batches.
    Append {
        /// The batches.
        batches: Vec<Bytes>,
    },
    /// Truncate the log.
    Truncate {
        /// The new end of the log.
        end: Offset,
    },
    /// Write a chunk of a snapshot that is being fetched; position 0 starts a new file.
    SnapshotChunk {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The position of the chunk.
        position: u64,
        /// The chunk.
        bytes: Bytes,
    },
    /// Validate and publish the fetched snapshot, and clear the log.
    InstallSnapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
    /// Delete a partially fetched snapshot.
    DropSnapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
    },
}

/// The completion of a [`DiskJob`].
#[derive(Debug, Clone)]
pub enum DiskDone {
    /// Every write up to `upto` is durable. For an observer it may not be synced yet.
    Durable {
        /// The last durable write.
        upto: DiskSeq,
    },
    /// A write failed. No later write was or will be executed.
    Failed {
        /// The failed write.
        seq: DiskSeq,
        /// The file and the error.
        error: DiskJobError,
    },
    /// A snapshot was installed and the log cleared; every write up to `upto` is durable.
    Installed {
        /// The write that installed it.
        upto: DiskSeq,
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The voters in the snapshot, if there are any.
        voters: Option<VoterSet>,
        /// The `kraft.version` in the snapshot.
        version: KRaftVersion,
        /// The starts of the epochs in the snapshot, if its header lists them.
        epochs: Vec<EpochStart>,
        /// The recoveries that its header lists.
        recoveries: Vec<RecoveryPoint>,
    },
    /// Batches were read.
    Read {
        /// The id of the read.
        token: u64,
        /// The batches, or the file that could not be read and the error.
        result: Result<Vec<Bytes>, DiskJobError>,
    },
    /// A chunk of a snapshot was read.
    ReadSnapshot {
        /// The id of the read.
        token: u64,
        /// The chunk, or the file that could not be read and the error.
        result: Result<Bytes, DiskJobError>,
    },
    /// A step of writing a snapshot has finished.
    Snapshot {
        /// The snapshot.
        id: OffsetAndEpoch,
        /// The progress, or the error that ended it.
        result: Result<SnapshotProgress, DiskJobError>,
    },
    /// The cleanup has finished.
    Cleaned {
        /// The earliest remaining snapshot, where the log now starts, if anything was deleted; or
        /// the error.
        result: Result<Option<OffsetAndEpoch>, DiskJobError>,
    },
    /// The files were checked.
    FilesChecked(FileCheck),
    /// Batches were verified.
    Verified {
        /// Where to continue, or the file that is damaged and the error.
        result: Result<Offset, DiskJobError>,
    },
}

/// Why a [`DiskJob`] has failed. The causes are shared, because one failure can be reported twice.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum DiskJobError {
    /// A file cannot be read or written.
    #[error(transparent)]
    Storage(Arc<StorageError>),
    /// The content of a snapshot cannot be encoded.
    #[error(transparent)]
    Content(Arc<CodecError>),
}

impl From<StorageError> for DiskJobError {
    fn from(error: StorageError) -> DiskJobError {
        DiskJobError::Storage(Arc::new(error))
    }
}

impl From<CodecError> for DiskJobError {
    fn from(error: CodecError) -> DiskJobError {
        DiskJobError::Content(Arc::new(error))
    }
}

/// Executes disk jobs on one log.
#[derive(Debug)]
pub struct DiskWorker {
    log: MetadataLog,
    background_worker: BackgroundWorker,
    /// The snapshot that is being fetched.
    incoming_snapshot: Option<PartialSnapshot>,
    /// The names and contents of the files to write after the log is closed.
    write_on_close: BTreeMap<&'static str, Bytes>,
    /// The last executed write.
    last_write: DiskSeq,
    file_checks: FileChecks,
    is_observer: bool,
    has_failed: bool,
}

impl DiskWorker {
    /// A worker for the log of a controller.
    pub fn new(log: MetadataLog) -> DiskWorker {
        DiskWorker {
            background_worker: BackgroundWorker::new(&log),
            log,
            incoming_snapshot: None,
            write_on_close: BTreeMap::new(),
            last_write: DiskSeq::default(),
            file_checks: FileChecks::default(),
            is_observer: false,
            has_failed: false,
        }
    }

    /// A worker for the log of a node that is never a voter.
    pub fn for_observer(log: MetadataLog) -> DiskWorker {
        DiskWorker { is_observer: true, ..DiskWorker::new(log) }
    }

    /// A worker for [background jobs](DiskJob::is_background) on another thread. If you do not use
    /// a background worker, the `DiskWorker` runs those jobs too.
    pub fn background_worker(&self) -> BackgroundWorker {
        self.background_worker.clone()
    }

    /// Executes jobs: the writes in order with one sync, then the reads, then the jobs that can
    /// wait. After a failed write nothing more is written.
    pub fn execute_jobs(&mut self, mut jobs: Vec<DiskJob>) -> Vec<DiskDone> {
        let has_check = self.begin_file_check(&mut jobs);

        let mut done = Vec::new();
        let mut others = Vec::new();
        let mut written = None;

        for job in jobs {
            match job {
                // The state of the files is unknown, so a later write could follow a gap.
                DiskJob::Write { .. } | DiskJob::SetMarker { .. } if self.has_failed => {}
                DiskJob::Write { seq, op } => {
                    self.last_write = seq;
                    match self.apply_write(seq, op) {
                        Ok(Some(installed)) => {
                            // The installation is durable and reports all earlier writes too.
                            written = None;
                            done.push(installed);
                        }
                        Ok(None) => written = Some(seq),
                        Err(error) => done.push(self.fail_write(seq, error)),
                    }
                }
                DiskJob::SetMarker { name, exists } => {
                    if let Err(error) = self.set_marker(name, exists) {
                        done.push(self.fail_write(self.last_write, error));
                    }
                }
                DiskJob::WriteOnClose { name, content } => {
                    self.write_on_close.insert(name, content);
                }
                job => others.push(job),
            }
        }

        // Raft counts a reported append of a voter towards the majority, so the report follows the
        // sync. Otherwise a power failure could lose a committed record (Raft, figure 2).
        if let Some(upto) = written
            && !self.has_failed
        {
            if self.is_observer {
                done.push(DiskDone::Durable { upto });
            } else {
                done.push(self.sync_log(upto));
            }
        }

        // The sort is stable, so the steps of a snapshot keep their order.
        others.sort_by_key(DiskJob::can_wait);
        for job in others {
            match job {
                job if self.has_failed && job.can_wait() => {}
                DiskJob::Snapshot { id, step } => self.execute_snapshot_step(id, step, &mut done),
                job => done.extend(self.background_worker.execute_job(job)),
            }
        }

        if has_check && !self.has_failed {
            done.push(self.finish_file_check());
        }
        done
    }

    /// Closes the log.
    ///
    /// # Errors
    /// If the last sync or one of the final writes fails, or the log is no longer in its directory.
    pub fn close(self) -> Result<(), StorageError> {
        // The failure is already reported. The final files must not suggest a clean shutdown.
        if self.has_failed {
            return Ok(());
        }

        // The directory may belong to another process by now.
        self.log.check_last_segment()?;

        let (vfs, directory) = self.log.vfs_and_log_dir();
        self.log.close()?;

        for (name, content) in self.write_on_close {
            let path = directory.join(name);
            replace_file(&*vfs, &path, &content).map_err(|error| StorageError::Io {
                operation: "write",
                path,
                error,
            })?;
        }
        Ok(())
    }

    fn execute_snapshot_step(
        &mut self,
        id: OffsetAndEpoch,
        step: SnapshotStep,
        done: &mut Vec<DiskDone>,
    ) {
        let result =
            self.background_worker.snapshot_writer().execute_snapshot_step(&mut self.log, id, step);
        done.push(DiskDone::Snapshot { id, result: result.clone() });

        // A failed snapshot is harmless, unless the failure has stopped the log as well.
        if let Err(error) = result
            && self.log.is_stopped()
        {
            self.has_failed = true;
            done.push(DiskDone::Failed { seq: self.last_write, error });
        }
    }

    fn set_marker(&self, name: &str, exists: bool) -> Result<(), StorageError> {
        let (vfs, directory) = self.log.vfs_and_log_dir();
        let path = directory.join(name);
        let directory = path.parent().unwrap_or(&directory);
        let (operation, result) = if exists {
            ("write", replace_file(&*vfs, &path, &[]))
        } else {
            ("remove", vfs.remove(&path).and_then(|()| vfs.sync_dir(directory)))
        };
        result.map_err(|error| StorageError::Io { operation, path, error })
    }

    fn sync_log(&mut self, upto: DiskSeq) -> DiskDone {
        match self.log.sync() {
            Ok(_) => DiskDone::Durable { upto },
            Err(error) => self.fail_write(upto, error),
        }
    }

    fn fail_write(&mut self, seq: DiskSeq, error: StorageError) -> DiskDone {
        self.has_failed = true;
        DiskDone::Failed { seq, error: error.into() }
    }

    fn apply_write(
        &mut self,
        seq: DiskSeq,
        op: DiskWrite,
    ) -> Result<Option<DiskDone>, StorageError> {
        match op {
            DiskWrite::SaveElection { state, version, voters } => {
                let ElectionState { epoch, leader, voted, .. } = state;
                self.log.save_election(&QuorumState { epoch, leader, voted, voters }, version)?;
            }
            DiskWrite::SaveBootstrap { bootstrap, owner, at } => {
                bootstrap.save_with_log(&mut self.log, owner, at)?;
            }

            DiskWrite::Append { batches } => {
                self.log.append(&batches)?;
            }
            DiskWrite::Truncate { end } => {
                self.log.truncate(end)?;
            }

            DiskWrite::SnapshotChunk { id, position, bytes } => {
                self.write_snapshot_chunk(id, position, &bytes)?
            }
            DiskWrite::InstallSnapshot { id } => return self.install_snapshot(seq, id),
            DiskWrite::DropSnapshot { .. } => {
                if let Some(partial) = self.incoming_snapshot.take() {
                    partial.discard()?;
                }
            }
        }
        Ok(None)
    }

    fn write_snapshot_chunk(
        &mut self,
        id: OffsetAndEpoch,
        position: u64,
        bytes: &Bytes,
    ) -> Result<(), StorageError> {
        if position == 0 {
            if let Some(stale) = self.incoming_snapshot.take() {
                stale.discard()?;
            }
            self.incoming_snapshot = self.log.create_snapshot(id)?;
        }

        match &mut self.incoming_snapshot {
            Some(partial) if partial.id() == id => partial.append(bytes),
            // The snapshot already exists.
            _ => Ok(()),
        }
    }

    fn install_snapshot(
        &mut self,
        upto: DiskSeq,
        id: OffsetAndEpoch,
    ) -> Result<Option<DiskDone>, StorageError> {
        let Some(partial) = self.incoming_snapshot.take() else {
            return Ok(None);
        };

        // The snapshot that this node may be writing belongs to the log that is replaced.
        self.background_worker.snapshot_writer().discard_snapshot();
        let (_, header) = self.log.install_snapshot(partial)?;

        let (version, voters) = match header.quorum {
            Some((version, voters)) if !voters.is_empty() => (version, Some(voters)),
            Some((version, _)) => (version, None),
            None => (KRaftVersion::STATIC, None),
        };
        Ok(Some(DiskDone::Installed {
            upto,
            id,
            voters,
            version,
            epochs: header.epochs,
            recoveries: header.recoveries,
        }))
    }
}
