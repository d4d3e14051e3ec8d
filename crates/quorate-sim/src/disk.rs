//! A machine's disk, and the threads that execute disk jobs.
//!
//! The files are in a [`MemVfs`], which loses unsynced data in a crash. The workers are those of
//! the runtime, but their rounds take virtual time. Jobs that are submitted during a round wait for
//! the next one. After a crash during a round, any part of its work may be done. The two threads do
//! not wait for each other.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_node::disk::{DiskDone, DiskJob, DiskWorker, DiskWrite};
use quorate_storage::vfs::{Crash, MemVfs};
use quorate_types::Rng;

/// The condition of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskHealth {
    /// Normal latency.
    #[default]
    Good,
    /// So many times the normal latency.
    Slow(u32),
    /// Each sync of the log's thread takes this long, and a round can need several syncs.
    SlowSyncs(Duration),
    /// No job ends.
    Hanging,
}

/// A thread that executes disk jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskThread {
    /// Executes the jobs of the log, all pending ones in each round.
    Log,
    /// Executes background jobs, one in each round.
    Background,
}

/// The jobs of a thread.
#[derive(Debug, Default)]
struct ThreadJobs {
    pending: VecDeque<DiskJob>,
    /// The jobs of the current round.
    running: Option<Vec<DiskJob>>,
    /// Whether a round should have ended while the disk was hanging.
    is_round_overdue: bool,
}

/// The disk of a machine. At first it is empty and has no faults.
#[derive(Debug, Default)]
pub struct SimDisk {
    vfs: MemVfs,
    worker: Option<DiskWorker>,
    log: ThreadJobs,
    background: ThreadJobs,
    health: DiskHealth,
    /// Whether writes or syncs fail, now or soon.
    has_write_fault: bool,
}

impl SimDisk {
    /// A disk that has these files.
    pub fn with_files(vfs: MemVfs) -> SimDisk {
        SimDisk { vfs, ..SimDisk::default() }
    }

    /// The files.
    pub fn vfs(&self) -> &MemVfs {
        &self.vfs
    }

    /// The current condition.
    pub fn health(&self) -> DiskHealth {
        self.health
    }

    /// Whether writes or syncs fail, now or soon.
    pub fn has_write_fault(&self) -> bool {
        self.has_write_fault
    }

    /// Sets the worker of a process that has opened its log.
    pub fn attach(&mut self, worker: DiskWorker) {
        self.worker = Some(worker);
    }

    /// Adds a job; returns the thread if a round starts.
    pub fn submit(&mut self, job: DiskJob) -> Option<DiskThread> {
        let thread = if job.is_background() { DiskThread::Background } else { DiskThread::Log };
        self.jobs_of(thread).pending.push_back(job);
        self.start_round(thread).then_some(thread)
    }

    /// Starts a round if there are jobs and none is running. It ends after [`SimDisk::latency`].
    pub fn start_round(&mut self, thread: DiskThread) -> bool {
        let work = self.jobs_of(thread);
        if work.running.is_some() || work.pending.is_empty() {
            return false;
        }
        let count = match thread {
            DiskThread::Log => work.pending.len(),
            DiskThread::Background => 1,
        };
        work.running = Some(work.pending.drain(..count).collect());
        true
    }

    fn jobs_of(&mut self, thread: DiskThread) -> &mut ThreadJobs {
        match thread {
            DiskThread::Log => &mut self.log,
            DiskThread::Background => &mut self.background,
        }
    }

    /// Executes the current round of a thread.
    fn execute_round(&mut self, thread: DiskThread) -> Option<Vec<DiskDone>> {
        let jobs = self.jobs_of(thread).running.take()?;
        let worker = self.worker.as_mut()?;
        Some(match thread {
            DiskThread::Log => worker.execute_jobs(jobs),
            DiskThread::Background => {
                let background = worker.background_worker();
                jobs.into_iter().filter_map(|job| background.execute_job(job)).collect()
            }
        })
    }

    /// The duration of a round.
    pub fn latency(
        &self,
        thread: DiskThread,
        rng: &mut Rng,
        (from, to): (Duration, Duration),
    ) -> Duration {
        let usual = rng.duration(from, to);
        match self.health {
            DiskHealth::Slow(times) => usual * times,
            DiskHealth::SlowSyncs(time) if thread == DiskThread::Log => {
                usual + time * self.sync_count()
            }
            DiskHealth::Good | DiskHealth::Hanging | DiskHealth::SlowSyncs(_) => usual,
        }
    }

    /// The syncs of the current round: a file and its directory for each election state, and one
    /// sync for all other jobs.
    fn sync_count(&self) -> u32 {
        let jobs = self.log.running.as_deref().unwrap_or_default();
        let saves_election = |job: &&DiskJob| {
            matches!(job, DiskJob::Write { op: DiskWrite::SaveElection { .. }, .. })
        };
        let elections = jobs.iter().filter(saves_election).count();
        2 * elections as u32 + u32::from(elections < jobs.len())
    }

    /// The results of a round that ends now, or `None` if the disk hangs.
    pub fn finish_round(&mut self, thread: DiskThread) -> Option<Vec<DiskDone>> {
        if self.health == DiskHealth::Hanging {
            self.jobs_of(thread).is_round_overdue = true;
            return None;
        }
        self.execute_round(thread)
    }

    /// Changes the condition; returns the threads whose hanging round ends now.
    pub fn set_health(&mut self, health: DiskHealth) -> Vec<DiskThread> {
        self.health = health;
        let mut due = vec![DiskThread::Log, DiskThread::Background];
        due.retain(|thread| {
            health != DiskHealth::Hanging
                && std::mem::take(&mut self.jobs_of(*thread).is_round_overdue)
        });
        due
    }

    /// Makes all syncs fail after `good` more.
    pub fn fail_syncs_after(&mut self, good: u64) {
        self.has_write_fault = true;
        self.vfs.fail_syncs(good, u64::MAX);
    }

    /// Makes the disk full after so many more bytes.
    pub fn fill_after(&mut self, bytes: u64) {
        self.has_write_fault = true;
        self.vfs.set_space_left(Some(bytes));
    }

    /// Executes the remaining jobs of the log and closes the files, as in a clean shutdown.
    pub fn close(&mut self) {
        let mut jobs = self.log.running.take().unwrap_or_default();
        jobs.extend(self.log.pending.drain(..));
        if let Some(mut worker) = self.worker.take() {
            worker.execute_jobs(jobs);
            // If this fails, the next start recovers the log.
            let _ = worker.close();
        }
        self.reset();
    }

    /// Kills the process. The current rounds may be executed or not.
    pub fn kill(&mut self, rng: &mut Rng) {
        for thread in shuffled_threads(rng) {
            if rng.one_in(2) && self.health != DiskHealth::Hanging {
                self.execute_round(thread);
            }
        }
        self.reset();
    }

    /// Simulates a power failure during the current rounds. Afterwards the disk has no faults.
    pub fn power_off(&mut self, rng: &mut Rng) {
        match rng.below(4) {
            0 => {}
            1 => self.vfs.fail_syncs(rng.below(3), u64::MAX),
            // The writes up to a random byte are cached, and none of them is synced.
            _ => self.vfs.set_space_left(Some(rng.below(600))),
        }
        for thread in shuffled_threads(rng) {
            self.execute_round(thread);
        }
        self.reset();
        self.vfs.crash(Crash::Torn(rng));
        self.heal_all();
    }

    /// Ends all faults, for the next process.
    pub fn heal_all(&mut self) {
        self.vfs.set_space_left(None);
        self.vfs.fail_syncs(0, 0);
        self.has_write_fault = false;
        self.health = DiskHealth::Good;
        self.log.is_round_overdue = false;
        self.background.is_round_overdue = false;
    }

    fn reset(&mut self) {
        self.worker = None;
        self.log = ThreadJobs::default();
        self.background = ThreadJobs::default();
    }
}

/// Both threads in random order, because either may be ahead when a process ends.
fn shuffled_threads(rng: &mut Rng) -> [DiskThread; 2] {
    let mut threads = [DiskThread::Log, DiskThread::Background];
    if rng.one_in(2) {
        threads.reverse();
    }
    threads
}
