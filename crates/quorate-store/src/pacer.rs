//! Lets the commits of a node go first.
//!
//! Consumers that catch up, backups and restores can each use all of the disk and the processors.
//! So while the node stores writes, their jobs get only a share of the time:
//!
//! 1. **A pause separates the starts of two jobs,** and is a multiple of what the last jobs have
//!    taken. So the share is the same on any machine.
//! 2. **Without a write since the last start, there is no pause.** A rare write costs only one.
//! 3. **No job waits for the end of another topic's job,** which may hang.
//! 4. **Reads may skip the pause for twice the bytes of the writes.** A consumer or a backup could
//!    otherwise never overtake fast writers.
//!
//! The copies that repair a partition are not paced, because they must overtake its writers.

use std::time::Duration;

use quorate_types::{MonoTime, TopicId};

use crate::jobs::{Job, JobQueue};

/// A read is only a part of its cost, because its bytes then cross the network. The job of a
/// restore has its sync, which is most of the cost.
const READ_FACTOR: u32 = 12;
const RESTORE_FACTOR: u32 = 3;

/// One job that has hung must not stop the others for long.
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// A write counts for so long after its sync has begun.
const WRITE_TIME: Duration = Duration::from_millis(5);

/// Timers are late by about this much, which the next pauses make up for.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// Rule 4. A read skips its pause once the writes have earned this much.
const MIN_CREDIT_BYTES: usize = 1 << 20;
const MAX_CREDIT_BYTES: usize = 16 << 20;

const MAX_JOBS_PER_TOPIC: usize = 8;

#[derive(Debug)]
pub(crate) struct Pacer {
    jobs: JobQueue,
    waiting: usize,
    /// The pause that the work since the last start calls for.
    earned: Option<Duration>,
    pause: Duration,
    /// The bytes of rule 4, unless the last job was a restore's.
    credit: Option<usize>,
    writes_until: MonoTime,
    last_start: MonoTime,
    next_start: MonoTime,
}

impl Pacer {
    pub(crate) fn new() -> Pacer {
        Pacer {
            jobs: JobQueue::new(MAX_JOBS_PER_TOPIC),
            waiting: 0,
            earned: None,
            pause: Duration::ZERO,
            credit: None,
            writes_until: MonoTime::ZERO,
            last_start: MonoTime::ZERO,
            next_start: MonoTime::ZERO,
        }
    }

    pub(crate) fn push(&mut self, topic: TopicId, job: Job) {
        self.waiting += 1;
        self.jobs.push(topic, job, 0);
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    pub(crate) fn on_write(&mut self, now: MonoTime, bytes: usize) {
        self.writes_until = now + WRITE_TIME;
        self.credit = self.credit.map(|credit| (credit + 2 * bytes).min(MAX_CREDIT_BYTES));
    }

    pub(crate) fn on_done(&mut self, topic: TopicId, duration: Duration, is_read: bool) {
        self.jobs.on_done(topic);
        self.charge(duration, is_read);
    }

    /// Also counts work that a paced job has left to an ordinary one.
    pub(crate) fn charge(&mut self, duration: Duration, is_read: bool) {
        let factor = if is_read { READ_FACTOR } else { RESTORE_FACTOR };
        *self.earned.get_or_insert_default() += factor * duration;
    }

    /// The next job that may start.
    pub(crate) fn pop(&mut self, now: MonoTime) -> Option<Job> {
        if now < self.next_start && self.credit < Some(MIN_CREDIT_BYTES) {
            return None;
        }
        let job = self.jobs.pop()?;
        self.waiting -= 1;
        self.credit = match job {
            Job::Read(_, _, bytes) => Some(self.credit.unwrap_or_default().saturating_sub(bytes)),
            _ => None,
        };

        if let Some(earned) = self.earned.take() {
            self.pause = earned.min(MAX_PAUSE);
        }
        if self.last_start < self.writes_until {
            let delay = now.since(self.next_start).min(TIMER_SLACK);
            self.next_start = now + self.pause.saturating_sub(delay);
        }
        self.last_start = now;
        Some(job)
    }

    /// The end of the pause, if jobs wait for it.
    pub(crate) fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        Some(self.next_start).filter(|at| self.waiting > 0 && now < *at)
    }
}
