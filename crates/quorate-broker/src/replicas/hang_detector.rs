//! Notices a call of the storage, a job of a store, or a write of the metadata log that does not
//! return.
//!
//! Heartbeats go on while a disk hangs, so the controller would keep relying on the broker. The
//! detector runs on the broker's thread, which never waits for the disks of the replicas. Only a
//! single call counts: a job with many calls may rightly take long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::{MonoTime, TopicId};

pub(super) const HANG_TIME: Duration = Duration::from_secs(30);

/// A store's heartbeats cause more frequent ticks, so a longer gap means that the whole process has
/// paused.
const MAX_TICK_GAP: Duration = Duration::from_millis(2500);

/// How long the store's threads get to show that they run again.
const TIME_TO_RESUME: Duration = Duration::from_secs(3);

/// Counts the calls that jobs have begun. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(super) struct CallCounter(Arc<AtomicU64>);

impl CallCounter {
    pub(super) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The work that a store has begun and not finished. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct StoreWork(Arc<Mutex<Unfinished>>);

#[derive(Debug, Default)]
struct Unfinished {
    count: u64,
    /// The topic and the start of each piece, oldest first, and whether the piece reads.
    pieces: BTreeMap<u64, (Option<TopicId>, MonoTime, bool)>,
    sync_time: Duration,
}

/// A piece of [`StoreWork`], which ends when this value is dropped.
#[derive(Debug)]
pub struct WatchedWork(StoreWork, u64);

impl StoreWork {
    /// Begins work for one topic, or work on which all topics depend.
    pub fn begin(&self, now: MonoTime, topic: Option<TopicId>, may_read: bool) -> WatchedWork {
        let Unfinished { count, pieces, .. } = &mut *self.0.lock();
        *count += 1;
        pieces.insert(*count, (topic, now, may_read));
        WatchedWork(self.clone(), *count)
    }

    /// Reports how long the last sync has taken.
    pub fn set_sync_time(&self, time: Duration) {
        self.0.lock().sync_time = time;
    }

    fn older_than(&self, now: MonoTime, age: Duration) -> BTreeSet<Option<TopicId>> {
        let unfinished = self.0.lock();
        let old = unfinished.pieces.values().take_while(|(_, began, _)| now.since(*began) >= age);
        old.map(|(topic, ..)| *topic).collect()
    }
}

impl Drop for WatchedWork {
    fn drop(&mut self) {
        self.0.0.lock().pieces.remove(&self.1);
    }
}

/// What the storage is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// Nothing that should be quick.
    Other,
    Assigning,
    Measuring {
        delays_roles: bool,
    },
}

/// What does not return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hang {
    Storage(Activity),
    /// The store's thread, or a job for all its topics.
    Store,
    /// Only jobs of single topics.
    Topics,
    Metadata,
}

impl Hang {
    /// Whether fencing the broker would help no partition.
    pub(super) fn is_harmless(self) -> bool {
        matches!(self, Hang::Topics | Hang::Storage(Activity::Measuring { delays_roles: false }))
    }
}

#[derive(Debug, Default)]
pub(super) struct HangDetector {
    pub store: StoreWork,
    /// How long the running write of the metadata log has taken so far.
    pub metadata_delay: Duration,
    calls: CallCounter,
    seen_calls: u64,
    last_progress: MonoTime,
    last_tick: MonoTime,
    resuming_until: MonoTime,
}

impl HangDetector {
    /// The counter for a new job, whose start counts as progress.
    pub(super) fn on_job_started(&self) -> CallCounter {
        self.calls.count();
        self.calls.clone()
    }

    /// Returns the worst hang.
    pub(super) fn tick(&mut self, now: MonoTime, activity: Activity) -> Option<Hang> {
        let calls = self.calls.0.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.seen_calls, calls) != calls || activity == Activity::Other {
            self.last_progress = now;
        }

        if now.since(std::mem::replace(&mut self.last_tick, now)) > MAX_TICK_GAP {
            self.resuming_until = now + TIME_TO_RESUME;
        }

        let mut topics = self.store.older_than(now, HANG_TIME);
        topics.retain(|_| self.resuming_until <= now);
        let hangs = [
            (self.metadata_delay >= HANG_TIME).then_some(Hang::Metadata),
            topics.contains(&None).then_some(Hang::Store),
            (now.since(self.last_progress) >= HANG_TIME).then_some(Hang::Storage(activity)),
            (!topics.is_empty()).then_some(Hang::Topics),
        ];
        hangs.into_iter().flatten().min_by_key(|hang| hang.is_harmless())
    }

    /// How long the last sync of the store has taken, or the oldest unfinished work so far. The
    /// controller compares this time with those of the other nodes.
    pub(super) fn disk_delay(&self, now: MonoTime) -> Duration {
        if now < self.resuming_until || now.since(self.last_tick) > MAX_TICK_GAP {
            return Duration::ZERO;
        }
        let store = self.store.0.lock();

        // Only a leader reads much, so the times of the others say nothing about a slow read.
        let ages = store.pieces.values().filter_map(|(_, began, may_read)| {
            Some(now.since(*began)).filter(|age| !may_read || *age >= HANG_TIME)
        });
        ages.fold(store.sync_time.max(self.metadata_delay), Duration::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn a_metadata_log_that_hangs_is_a_delay_at_first_and_later_a_hang() {
        let mut detector = HangDetector::default();
        for seconds in 0..=30 {
            detector.metadata_delay = Duration::from_secs(seconds);
            let hang = detector.tick(at(seconds), Activity::Other);
            assert_eq!(hang, (seconds == 30).then_some(Hang::Metadata));
            assert_eq!(detector.disk_delay(at(seconds)), detector.metadata_delay);
        }
    }

    #[test]
    fn a_read_is_a_delay_only_once_it_hangs() {
        let mut detector = HangDetector::default();
        let _work = detector.store.begin(at(0), None, true);
        let first = (0..60).find(|seconds| {
            detector.tick(at(*seconds), Activity::Other);
            !detector.disk_delay(at(*seconds)).is_zero()
        });
        assert_eq!(first, Some(30));
    }

    #[test]
    fn a_pause_of_the_process_is_no_delay_of_its_disk_unless_the_work_then_stays_unfinished() {
        let mut detector = HangDetector::default();
        let _work = detector.store.begin(at(0), None, false);
        assert_eq!(detector.disk_delay(at(5)), Duration::ZERO);

        let delays = [5, 7, 8].map(|seconds| {
            detector.tick(at(seconds), Activity::Other);
            detector.disk_delay(at(seconds)).as_secs()
        });
        assert_eq!(delays, [0, 0, 8]);
    }
}
