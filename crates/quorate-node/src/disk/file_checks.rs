//! Executes [`DiskJob::CheckFiles`], and stops writing while the log is not in its directory.

use std::path::PathBuf;

use quorate_raft::DiskSeq;
use quorate_storage::StorageError;

use super::{DiskDone, DiskJob, DiskJobError, DiskWorker};

/// A disk is nearly full if its free space is less than the next snapshot plus this reserve. The
/// reserve is at most a tenth of the disk.
const RESERVE_BYTES: u64 = 64 * 1024 * 1024;

/// A busy observer syncs once in this many checks. Otherwise it would never notice a failing disk.
const OBSERVER_SYNC_CHECKS: u64 = 5;

/// The result of [`DiskJob::CheckFiles`].
#[derive(Debug, Clone)]
pub struct FileCheck {
    pub(crate) directory: PathBuf,
    /// The first file that is not in place or cannot be written.
    pub(crate) error: Option<DiskJobError>,
    /// Whether writes wait until the last segment is back.
    pub(crate) are_writes_suspended: bool,
    pub(crate) available_bytes: Option<u64>,
    pub(crate) is_nearly_full: bool,
}

/// What a [`DiskWorker`] keeps between two checks.
#[derive(Debug, Default)]
pub(super) struct FileChecks {
    /// The jobs that wait until the last segment is back; `None` while it is in place.
    suspended_jobs: Option<Vec<DiskJob>>,
    /// The last write before the previous check.
    checked_write: DiskSeq,
    count: u64,
}

impl DiskWorker {
    /// Keeps in `jobs` only what may be executed now. Returns whether `jobs` contained a check.
    pub(super) fn begin_file_check(&mut self, jobs: &mut Vec<DiskJob>) -> bool {
        let has_check = jobs.extract_if(.., |job| matches!(job, DiskJob::CheckFiles)).count() > 0;

        // Raft counts a reported append towards the majority, but the next start would not find it
        // (Raft, figure 2). The node does not stop, because it may have the last copy of the log,
        // and the file may come back.
        if has_check && !self.is_observer {
            match self.log.check_last_segment() {
                Err(StorageError::FileChanged { .. }) => {
                    self.file_checks.suspended_jobs.get_or_insert_default();
                }
                Err(_) => {}
                Ok(()) => {
                    let earlier = self.file_checks.suspended_jobs.take().unwrap_or_default();
                    jobs.splice(..0, earlier);
                }
            }
        }

        if let Some(suspended) = &mut self.file_checks.suspended_jobs {
            suspended.append(jobs);
        }
        has_check
    }

    /// Checks the files after the other jobs of the round.
    pub(super) fn finish_file_check(&mut self) -> DiskDone {
        // The syncs of a busy voter show by themselves whether the disk works.
        let checks = &mut self.file_checks;
        checks.count += 1;
        let is_probe_due = checks.checked_write == self.last_write
            || (self.is_observer && checks.count.is_multiple_of(OBSERVER_SYNC_CHECKS));
        checks.checked_write = self.last_write;
        let probed = match if is_probe_due { self.log.probe_disk() } else { Ok(()) } {
            Err(error) if self.log.is_stopped() => return self.fail_write(self.last_write, error),
            probed => probed,
        };

        let space = self.log.disk_space();
        let known_space = space.as_ref().ok().copied().flatten();
        let snapshot_bytes = self.log.snapshots().last().map_or(0, |snapshot| snapshot.size);
        let is_nearly_full = known_space.is_some_and(|space| {
            space.available_bytes < snapshot_bytes + RESERVE_BYTES.min(space.total_bytes / 10)
        });

        let result = self.log.check_last_segment().and_then(|()| self.log.check_files());
        DiskDone::FilesChecked(FileCheck {
            directory: self.log.vfs_and_log_dir().1,
            error: result.and(probed).and(space).err().map(DiskJobError::from),
            are_writes_suspended: self.file_checks.suspended_jobs.is_some(),
            available_bytes: known_space.map(|space| space.available_bytes),
            is_nearly_full,
        })
    }
}
