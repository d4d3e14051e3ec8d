//! Notices a call of the storage, or a job of a store, that does not return.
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

/// Heartbeats cause more frequent ticks, so a longer gap means that the whole process has paused.
const MAX_TICK_GAP: Duration = Duration::from_secs(10);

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
    /// The topic and the start of each piece, oldest first.
    pieces: BTreeMap<u64, (Option<TopicId>, MonoTime)>,
}

/// A piece of [`StoreWork`], which ends when this value is dropped.
#[derive(Debug)]
pub struct WatchedWork(StoreWork, u64);

impl StoreWork {
    /// Begins work for one topic, or work on which all topics depend.
    pub fn begin(&self, now: MonoTime, topic: Option<TopicId>) -> WatchedWork {
        let Unfinished { count, pieces } = &mut *self.0.lock();
        *count += 1;
        pieces.insert(*count, (topic, now));
        WatchedWork(self.clone(), *count)
    }

    fn older_than(&self, now: MonoTime, age: Duration) -> BTreeSet<Option<TopicId>> {
        let unfinished = self.0.lock();
        let old = unfinished.pieces.values().take_while(|(_, began)| now.since(*began) >= age);
        old.map(|(topic, _)| *topic).collect()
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
    /// Only jobs of single topics, whose partitions the node hands over.
    Topics,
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

        let topics = self.hung_topics(now, HANG_TIME);
        let hangs = [
            topics.contains(&None).then_some(Hang::Store),
            (now.since(self.last_progress) >= HANG_TIME).then_some(Hang::Storage(activity)),
            (!topics.is_empty()).then_some(Hang::Topics),
        ];
        hangs.into_iter().flatten().min_by_key(|hang| hang.is_harmless())
    }

    /// The topics for which the store's work has hung for this long. `None` stands for all topics.
    pub(super) fn hung_topics(&self, now: MonoTime, time: Duration) -> BTreeSet<Option<TopicId>> {
        if now < self.resuming_until { BTreeSet::new() } else { self.store.older_than(now, time) }
    }
}
