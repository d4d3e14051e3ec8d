//! Times the writes of the log, and decides whether the disk is slow or hangs.
//!
//! The thread of the log works in *rounds*: it executes all queued jobs and syncs once. A round
//! begins when the idle thread receives a job, or when the previous round ends. The periodic checks
//! of the files count as rounds, because they sync the disk of an idle node.
//!
//! 1. A round is slow if it is still running at [`SLOW_POLLS`] polls. Polls are counted instead of
//!    measuring the time, so that a busy event loop or a paused process is not mistaken for a slow
//!    disk.
//! 2. The disk is slow after [`SLOW_ROUNDS`] slow rounds that are at most [`MAX_GAP`] apart. One
//!    stall is therefore not reported, however long it lasts.
//! 3. The disk is no longer slow after [`CLEAR_DELAY`] without a slow round, so that the report
//!    does not flap.
//! 4. The disk hangs while a round lasts for [`HANGING_TIME`]. A disk that is known to be slow gets
//!    more time, because a round can have several syncs.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::DiskSeq;
use quorate_types::MonoTime;

use crate::metrics::Histogram;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SLOW_POLLS: u32 = 2;
const SLOW_ROUNDS: usize = 4;

pub(crate) const HANGING_TIME: Duration = Duration::from_secs(5);

/// Longer than the time between two syncs of an idle node.
const MAX_GAP: Duration = Duration::from_secs(3);
const CLEAR_DELAY: Duration = Duration::from_secs(10);

/// Times the rounds of the log's thread; see the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SyncTimer {
    /// The last submitted write, until it is durable.
    pending_write: Option<DiskSeq>,
    has_pending_check: bool,
    round: Option<Round>,
    write_durations: Histogram,
    /// The durations of the last slow rounds, at most [`SLOW_ROUNDS`].
    slow_rounds: VecDeque<Duration>,
    last_slow_round_end: MonoTime,
}

#[derive(Debug, Clone, Copy)]
struct Round {
    started_at: MonoTime,
    next_poll_at: MonoTime,
    poll_count: u32,
}

impl Round {
    fn new(now: MonoTime) -> Round {
        Round { started_at: now, next_poll_at: now + POLL_INTERVAL, poll_count: 0 }
    }

    fn is_slow(&self) -> bool {
        self.poll_count >= SLOW_POLLS
    }
}

impl SyncTimer {
    pub(crate) fn on_write_submitted(&mut self, now: MonoTime, seq: DiskSeq) {
        self.pending_write = Some(seq);
        self.round.get_or_insert(Round::new(now));
    }

    pub(crate) fn on_check_submitted(&mut self, now: MonoTime) {
        self.has_pending_check = true;
        self.round.get_or_insert(Round::new(now));
    }

    pub(crate) fn on_durable(&mut self, now: MonoTime, upto: DiskSeq) {
        self.pending_write = self.pending_write.filter(|last| *last > upto);
        if let Some(round) = self.round {
            self.write_durations.record(now.since(round.started_at));
        }
        self.finish_round(now);
    }

    pub(crate) fn on_files_checked(&mut self, now: MonoTime, are_writes_suspended: bool) {
        self.has_pending_check = false;
        if are_writes_suspended {
            // The writes wait for a missing file, which says nothing about the speed of the disk.
            self.round = None;
        } else {
            self.finish_round(now);
        }
    }

    pub(crate) fn tick(&mut self, now: MonoTime) {
        if let Some(round) = &mut self.round
            && now >= round.next_poll_at
        {
            round.poll_count = round.poll_count.saturating_add(1);
            round.next_poll_at = now + POLL_INTERVAL;
        }
    }

    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        self.round.filter(|_| !self.is_hanging()).map(|round| round.next_poll_at)
    }

    pub(crate) fn write_durations(&self) -> Histogram {
        self.write_durations
    }

    /// How long a sync takes, if the disk is slow. This is the shortest of the last slow rounds,
    /// because some rounds sync several files.
    pub(crate) fn slow_sync_duration(&self) -> Option<Duration> {
        self.slow_rounds.iter().copied().min().filter(|_| self.is_disk_slow())
    }

    pub(crate) fn slow_round_age(&self, now: MonoTime) -> Duration {
        let slow = self.round.filter(Round::is_slow);
        slow.map_or(Duration::ZERO, |round| now.since(round.started_at))
    }

    pub(crate) fn is_disk_slow(&self) -> bool {
        self.slow_rounds.len() == SLOW_ROUNDS
    }

    pub(crate) fn is_hanging(&self) -> bool {
        // The election state takes two syncs, in addition to that of the log.
        let extra = (2 * self.slow_sync_duration().unwrap_or_default()).min(HANGING_TIME);
        self.round.is_some_and(|round| POLL_INTERVAL * round.poll_count >= HANGING_TIME + extra)
    }

    pub(crate) fn has_pending_check(&self) -> bool {
        self.has_pending_check
    }

    fn finish_round(&mut self, now: MonoTime) {
        let Some(round) = self.round.take() else {
            return;
        };
        if self.pending_write.is_some() || self.has_pending_check {
            self.round = Some(Round::new(now));
        }

        let max_gap = if self.is_disk_slow() { CLEAR_DELAY } else { MAX_GAP };
        if round.started_at.since(self.last_slow_round_end) > max_gap {
            self.slow_rounds.clear();
        }

        if round.is_slow() {
            if self.is_disk_slow() {
                self.slow_rounds.pop_front();
            }
            self.slow_rounds.push_back(now.since(round.started_at));
            self.last_slow_round_end = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_millis(ms: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_millis(ms)
    }

    /// The reported duration after some checks, each given as the pause before it and its duration
    /// in milliseconds.
    fn reported_ms(checks: &[(u64, u64)]) -> Option<u128> {
        let mut timer = SyncTimer::default();
        let mut ms = 0;
        for (pause, duration) in checks {
            timer.on_check_submitted(at_millis(ms + pause));
            ms += pause + duration;
            while let Some(deadline) = timer.deadline().filter(|at| *at < at_millis(ms)) {
                timer.tick(deadline);
            }
            timer.on_files_checked(at_millis(ms), false);
        }
        timer.slow_sync_duration().map(|duration| duration.as_millis())
    }

    #[test]
    fn only_repeated_slow_rounds_make_a_disk_slow() {
        let slow = (0, 1_000);
        for (case, checks, expected) in [
            ("one long stall", vec![(0, 60_000), (0, 1)], None),
            ("three slow rounds", vec![slow; 3], None),
            ("four slow rounds", vec![slow, slow, slow, (0, 2_000)], Some(1_000)),
            ("below the threshold", vec![(0, 450); 20], None),
            ("occasional stalls", vec![(4_000, 1_000); 20], None),
            ("every other round", [slow, (0, 1)].repeat(4), Some(1_000)),
            ("getting worse", [[slow; 4], [(0, 3_000); 4]].concat(), Some(3_000)),
            ("fast for 9 s", vec![slow, slow, slow, slow, (9_000, 1)], Some(1_000)),
            ("fast for 11 s", vec![slow, slow, slow, slow, (11_000, 1)], None),
        ] {
            assert_eq!(reported_ms(&checks), expected, "{case}");
        }
    }

    #[test]
    fn a_stalling_event_loop_is_not_a_slow_disk() {
        let mut timer = SyncTimer::default();
        for n in 1..20 {
            timer.on_write_submitted(at_millis(n * 1_000), DiskSeq(n));
            timer.tick(at_millis(n * 1_000 + 900));
            timer.tick(at_millis(n * 1_000 + 901));
            timer.on_durable(at_millis(n * 1_000 + 902), DiskSeq(n));
            assert!(!timer.is_disk_slow());
        }
    }

    #[test]
    fn writes_that_share_a_sync_count_once_and_without_their_wait() {
        let mut timer = SyncTimer::default();
        for n in 1..=3 {
            timer.on_write_submitted(at_millis(n), DiskSeq(n));
        }
        timer.on_durable(at_millis(11), DiskSeq(1));
        timer.on_durable(at_millis(21), DiskSeq(3));

        let durations = timer.write_durations();
        assert_eq!((durations.count(), durations.sum()), (2, Duration::from_millis(20)));
        assert_eq!(timer.deadline(), None);
    }
}
