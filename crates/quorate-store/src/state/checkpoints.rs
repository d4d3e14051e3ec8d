//! When a replica writes a checkpoint of its state, and how far its log may then be trimmed.
//!
//! 1. **A checkpoint is due when the entries since the last attempt exceed the last checkpoint's
//!    size.** So checkpoints at most double the written bytes, also if they keep failing.
//! 2. **It is also due a day after an entry,** so that deleted data leaves the disks, and at once
//!    if the directory is full, the last one is damaged, or a follower needs a newer one.
//! 3. **A transfer postpones the next checkpoint,** or a long transfer would never end. That stops
//!    when the new entries have four times the size of the checkpoint. Such a follower could not
//!    catch up anyway, and one that cannot restore would copy for ever.
//! 4. **About one checkpoint's size of older entries stays for a day,** so that a short outage
//!    needs no transfer. So do the entries that a progressing copy lacks.
//! 5. **A full directory ignores rules 3 and 4.**
//! 6. **So does a segment with a lasting hole,** which would stop each copy. A checkpoint after
//!    that segment is due at once. A retention still keeps the segment.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_broker::__private::store::ReplicaAccess;
use quorate_broker::replicas::ReplicaLog;
use quorate_types::{Backoff, MonoTime, Offset, WallTime};

use super::running::{Captured, Restorer, Verified};
use super::{Replica, RoleView};
use crate::log::SegmentLog;
use crate::round::Round;
use crate::tasks::{MAX_SILENCE, Patience, Task};
use crate::turns::{Activity, Turn, Turns};
use crate::user_state::StateConfig;

/// Rule 3.
const MAX_GROWTH: u64 = 4;

const DAY_MS: i64 = 24 * 3_600_000;
const AGE_CHECK_INTERVAL: Duration = Duration::from_hours(1);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(1);
const COPY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Checkpoints {
    /// The bytes and the earliest stamp of the entries since the last attempt.
    new_bytes: u64,
    oldest_new: Option<WallTime>,
    /// A follower needs a checkpoint at this offset or later.
    requested: Offset,
    postponed_until: MonoTime,
    pause: Backoff,
    turn: Option<Turn>,
    task: Option<Task<io::Result<Verified>>>,
    /// The end of the entries in the last attempt.
    captured_at: Offset,
    patience: Patience,
    verified: Option<Verified>,
    has_failed: bool,
    /// Rule 4: the entries before this offset are older than a day.
    old_end: Offset,
    next_age_check: MonoTime,
}

/// Rules 1 and 4.
pub(super) fn checkpoint_bytes(log: &SegmentLog, config: &StateConfig) -> u64 {
    log.usable_checkpoint().unwrap_or_default().bytes.max(config.min_checkpoint_bytes)
}

impl Checkpoints {
    pub(super) fn new(config: &StateConfig) -> Checkpoints {
        let interval = config.min_checkpoint_interval;
        Checkpoints {
            new_bytes: 0,
            oldest_new: None,
            requested: Offset::ZERO,
            postponed_until: MonoTime::ZERO,
            pause: Backoff::new(interval, MAX_RETRY_DELAY.min(6 * interval)),
            turn: None,
            task: None,
            captured_at: Offset::ZERO,
            patience: Patience::default(),
            verified: None,
            has_failed: false,
            old_end: Offset::ZERO,
            next_age_check: MonoTime::ZERO,
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn on_entry(&mut self, bytes: usize, time: WallTime) {
        self.new_bytes += bytes as u64;
        self.oldest_new = Some(self.oldest_new.map_or(time, |oldest| oldest.min(time)));
    }

    pub(super) fn on_requested(&mut self, offset: Offset) {
        self.requested = self.requested.max(offset);
    }

    pub(super) fn on_transfer(&mut self, now: MonoTime) {
        self.postponed_until = now + MAX_SILENCE;
    }

    /// The state is gone, and its successor applies all entries after the checkpoint again.
    pub(super) fn on_state_dropped(&mut self, round: &mut Round) {
        (self.new_bytes, self.oldest_new, self.turn) = (0, None, None);
        self.task.take().into_iter().for_each(|task| task.cancel(round));
        self.verified.take().into_iter().for_each(|verified| round.discard(verified));
    }

    /// Returns whether to capture the state when it has applied the entries before `end`.
    pub(super) fn begin(
        &mut self,
        replica: &Replica,
        end: Offset,
        (config, turns): (&StateConfig, &Turns),
        round: &mut Round,
    ) -> bool {
        if self.task.is_some() || self.verified.is_some() {
            return false;
        }
        if !self.is_due(replica, end, config, round) {
            self.turn = None;
            return false;
        }

        let activity = Activity::Checkpoint(replica.directory().id());
        let turn = self.turn.get_or_insert_with(|| turns.request(activity, round.partition, false));
        if !turn.is_granted() {
            return false;
        }
        (self.new_bytes, self.oldest_new, self.requested) = (0, None, Offset::ZERO);
        self.captured_at = end;
        true
    }

    fn is_due(
        &self,
        replica: &Replica,
        end: Offset,
        config: &StateConfig,
        round: &mut Round,
    ) -> bool {
        let log = replica.log();
        let saved = log.usable_checkpoint().unwrap_or_default().position.offset;
        if end <= saved {
            return false;
        }

        let is_urgent = !log.is_complete()
            || (saved < self.requested && self.requested <= end)
            || replica.directory().is_out_of_space();
        let is_old = self.oldest_new.is_some_and(|it| round.wall.0.saturating_sub(it.0) >= DAY_MS);
        if !is_urgent && !is_old && self.new_bytes <= checkpoint_bytes(log, config) {
            return false;
        }

        let may_wait = !is_urgent && self.new_bytes / MAX_GROWTH <= checkpoint_bytes(log, config);
        let at = self.pause.retry_at().max(if may_wait { self.postponed_until } else { round.now });
        if round.now < at {
            round.wake_at(at);
        }
        at <= round.now
    }

    pub(super) fn on_captured(
        &mut self,
        captured: io::Result<Captured>,
        restorer: &Restorer,
        round: &mut Round,
    ) {
        let (restorer, number) = (restorer.clone(), self.turn.as_ref().map(|turn| turn.number));
        match (captured, number) {
            (Ok(captured), Some(number)) => {
                let write = move |progress: &_| captured.write(&restorer, number, progress);
                self.task = Some(Task::spawn(round, write));
            }
            (Ok(captured), None) => round.discard(captured),
            (Err(error), _) => self.finish(Err(error), round),
        }
    }

    /// The capture hangs or has panicked, so other replicas take the turn.
    pub(super) fn abandon(&mut self, round: &mut Round) {
        if self.turn.take().is_some() && self.task.is_none() {
            self.pause.on_failure(round.now);
        }
    }

    /// Takes the result of the task. A task that makes no progress fails only its checkpoint,
    /// because it works on a copy of the state.
    pub(super) fn poll_task(&mut self, round: &mut Round) {
        let Some(mut task) = self.task.take() else {
            return;
        };
        match task.take_result() {
            Some(Ok(verified)) => return self.verified = Some(verified),
            Some(Err(error)) => return self.finish(Err(error), round),
            None => {}
        }

        let silence = task.watch(round);
        if silence >= MAX_SILENCE && self.turn.take().is_some() {
            tracing::warn!("the checkpoint of {} makes no progress", round.partition);
            self.has_failed = true;
        }
        if self.patience.gives_up(silence) {
            task.cancel(round);
            self.requested = self.requested.max(self.captured_at);
            return self.finish(Err(io::Error::other("it makes no progress")), round);
        }
        self.task = Some(task);
    }

    /// Makes a checkpoint current once it is written and verified, and the replies before its end
    /// are confirmed.
    pub(super) fn install(
        &mut self,
        replica: &mut Replica,
        is_confirmed: impl Fn(Offset) -> bool,
        round: &mut Round,
    ) {
        // The wait can last, so other replicas take the turn.
        if self.verified.is_some() && !is_confirmed(self.captured_at) {
            self.turn = None;
            return;
        }
        if self.verified.is_some() && !round.is_in_job() {
            return round.request_job();
        }
        if let Some(Verified { draft, epochs }) = self.verified.take() {
            assert!(replica.log().continues(epochs.end()), "a checkpoint has left the log");
            let replaced = replica.call_log(|log| log.install_checkpoint(&draft, &epochs));
            self.finish(
                replaced.as_ref().map(drop).map_err(|error| io::Error::other(*error)),
                round,
            );
            round.discard(replaced);
        }
    }

    fn finish(&mut self, result: io::Result<()>, round: &mut Round) {
        self.turn = None;
        self.has_failed = result.is_err();
        match result {
            Ok(()) => self.pause.reset(),
            Err(error) => {
                tracing::warn!("the checkpoint of {} has failed: {error}", round.partition);
                self.oldest_new.get_or_insert(round.wall);
            }
        }
        self.pause.on_failure(round.now);
    }

    /// Rules 4 to 6. Also reserves the room for the next checkpoint.
    pub(super) fn trim_limit(
        &mut self,
        replica: &mut Replica,
        role: RoleView,
        config: &StateConfig,
        round: &mut Round,
    ) -> Offset {
        let log = replica.log();
        let checkpoint = log.usable_checkpoint().unwrap_or_default();
        let saved = checkpoint.position.offset;
        let later_bytes = log.segments.bytes_from(saved);

        // The entries that a retention keeps before a checkpoint must not count as later ones.
        let is_ahead = log.checkpoint.get().is_some_and(|it| it.position.offset > log.end());
        let growth = if log.is_complete() && !is_ahead { later_bytes } else { 0 };
        let reserve = log.sizes().checkpoint.load(Ordering::Relaxed) + growth;
        log.sizes().reserve.store(reserve, Ordering::Relaxed);
        if log.start().offset < log.end() {
            round.wake_at(round.now + AGE_CHECK_INTERVAL);
        }

        let damaged_end = role.lasting_hole.map_or(Offset::ZERO, |at| log.segments.end_after(at));
        self.on_requested(damaged_end);
        if saved <= log.start().offset || replica.directory().is_out_of_space() {
            return saved;
        }

        let by_size = log.start_for_size(later_bytes + checkpoint_bytes(log, config), saved);
        if self.next_age_check <= round.now && !round.is_in_job() {
            round.request_job();
        } else if self.next_age_check <= round.now {
            self.next_age_check = round.now + AGE_CHECK_INTERVAL;
            let cutoff = WallTime(round.wall.0.saturating_sub(DAY_MS));
            let _ = replica.call_log(|log| {
                let old = log.segment_times(saved).map_while(Result::ok);
                let last = old.take_while(|(_, time)| *time <= cutoff).last();
                self.old_end = last.unwrap_or_default().0;
                Ok(())
            });
        }

        let limit = by_size.unwrap_or_default().max(self.old_end).min(saved);
        if role.needed_by_copies < limit {
            round.wake_at(round.now + COPY_CHECK_INTERVAL);
        }
        limit.min(role.needed_by_copies).max(damaged_end.min(saved))
    }
}
