//! The threads that work on a node's files.
//!
//! The disk thread owns the log. It writes everything that is queued, syncs once and reports, so
//! jobs that arrive during a sync share the next one. Jobs that can wait run after the others are
//! reported.
//!
//! The background thread runs jobs that no commit waits for, one after the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::Receiver;
use quorate_node::background::BackgroundWorker;
use quorate_node::disk::{DiskJob, DiskWorker};
use quorate_node::io::NodeInput;
use tokio_util::sync::CancellationToken;

use crate::inbox::Inbox;

/// Runs jobs until the queue is closed, and then closes the files. If `crashed` is set, the rest of
/// the queue is dropped and the files are left as they are.
pub(crate) fn run_disk_jobs(
    mut worker: DiskWorker,
    jobs: Receiver<DiskJob>,
    inbox: Inbox,
    crashed: Arc<AtomicBool>,
) {
    while let Ok(first) = jobs.recv() {
        let mut batch = vec![first];
        batch.extend(jobs.try_iter());
        if crashed.load(Ordering::Acquire) {
            return;
        }

        let (deferred, urgent) = batch.into_iter().partition(DiskJob::can_wait);
        for jobs in [urgent, deferred] {
            for done in worker.execute_jobs(jobs) {
                inbox.send_input(NodeInput::Disk(done));
            }
        }
    }

    if !crashed.load(Ordering::Acquire)
        && let Err(error) = worker.close()
    {
        tracing::error!(%error, "the log was not closed cleanly; the next start checks it");
    }
}

/// Runs jobs until the queue is closed or the node stops. The current job is finished first.
pub(crate) fn run_background_jobs(
    worker: BackgroundWorker,
    jobs: Receiver<DiskJob>,
    inbox: Inbox,
    stopping: CancellationToken,
) {
    for job in jobs {
        if stopping.is_cancelled() {
            return;
        }
        if let Some(done) = worker.execute_job(job) {
            inbox.send_input(NodeInput::Disk(done));
        }
    }
}
