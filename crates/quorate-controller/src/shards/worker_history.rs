//! What the active controller has seen of each worker, and the rank that follows from it.
//!
//! A worker whose storage is broken still sends heartbeats. It has no shards, so it looks like the best place for one.
//! Therefore a worker has to earn its shards (Envoy's *slow start*):
//!
//! | From | Event | To |
//! |---|---|---|
//! | | it registers | unproven: it gets one shard, its *trial* |
//! | unproven | it opens a shard | proven |
//! | unproven | its trial has taken [`TRIAL_WAIT`] | failing, until the trial ends |
//! | unproven, proven | its trial fails, or [`FAILURES_MAX`] shards that were healthy | failing, for [`FAILING_TIME`] |
//! | proven | it has shards to open, and opens none for [`STALL_TIME`] | failing, until it opens one or has none left |
//! | failing | it has no shard left | unproven, after [`FAILING_TIME`] |
//! | any | another worker serves those shards | [ejected](super::ejection) |
//!
//! A new active controller takes each worker with an open shard for proven.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{BrokerRegistration, MetadataImage, PartitionId};
use quorate_types::{MonoTime, NodeId};

use super::candidates::WorkerRank;
use super::quarantine::Death;

/// How long other shards wait for the first trial of a worker.
pub(super) const TRIAL_WAIT: Duration = Duration::from_secs(5);

/// A shard that has been open this long works on its worker, and has not killed it. On a read-only storage `open` succeeds,
/// and only the first write fails.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// A balancer fills a worker this long after its first `open`. A first write that fails then costs one shard, and not a share.
pub(super) const FIRST_WRITE_TIME: Duration = Duration::from_secs(3);

/// A worker that opens none of its new shards for this long probably hangs. It takes a whole timeout until it says so.
pub(super) const STALL_TIME: Duration = Duration::from_secs(10);
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// So many failures are no coincidence. A failed trial counts as many.
pub(super) const FAILURES_MAX: u32 = 3;

/// Time enough for another worker to open the shards that have failed.
const FAILING_TIME: Duration = Duration::from_secs(30);

/// Failures are forgotten after this time without another one.
const FAILURE_MEMORY: Duration = Duration::from_secs(60);

/// The failures in a row, of which each has followed the previous one within [`FAILURE_MEMORY`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RecentFailures {
    count: u32,
    pub(super) last: Option<MonoTime>,
}

impl RecentFailures {
    /// Returns whether there are [`FAILURES_MAX`] now.
    pub(super) fn add(&mut self, count: u32, now: MonoTime) -> bool {
        if self.last.is_some_and(|last| now.since(last) > FAILURE_MEMORY) {
            self.count = 0;
        }
        self.count = self.count.saturating_add(count);
        self.last = Some(now);
        self.count >= FAILURES_MAX
    }
}

/// One registration of a worker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct WorkerHistory {
    /// When it was last unfenced, or this controller has become active.
    pub(super) session_start: MonoTime,
    /// When its session was last extended. It was alive until then.
    pub(super) last_heartbeat: MonoTime,
    pub(super) has_lease: bool,
    /// Since when the heartbeats of its present session have reported no lease.
    pub(super) lacks_lease_since: Option<MonoTime>,
    /// Since when it has been leaving or marked.
    pub(super) drain_start: Option<MonoTime>,

    pub(super) has_opened_shard: bool,
    /// When it has opened its first shard, if this controller has seen that.
    pub(super) first_open: Option<MonoTime>,
    /// Whether a shard has stayed open for [`SETTLE_TIME`]. Until then its only shard is its trial.
    pub(super) has_settled_shard: bool,
    /// Until when others wait for its first trial, while that runs.
    pub(super) trial_deadline: Option<MonoTime>,
    /// When to check whether it is stalled, unless it opens a shard before.
    pub(super) stall_check: Option<MonoTime>,
    pub(super) is_stalled: bool,
    /// The shards that it has opened and that have not settled, in that order.
    pub(super) recent_opens: VecDeque<(MonoTime, PartitionId)>,

    /// The first failures of shards that were healthy before. A corrupt shard adds only one, to one worker.
    pub(super) failures: RecentFailures,
    /// The failures of shards that another worker has served afterwards.
    pub(super) blame: RecentFailures,
    /// When it gets its next trial, if it is ejected.
    pub(super) next_trial: Option<MonoTime>,
    /// Whether it has got such a trial since its last failure.
    pub(super) is_on_trial: bool,
    /// The shard that it has opened since its ejection and its last failure, and when.
    pub(super) open_trial: Option<(MonoTime, PartitionId)>,

    /// The shards with earlier deaths that it has begun to open.
    pub(super) announced: BTreeSet<PartitionId>,
    /// The last suspect that it was given, and the end of its probation once it is open.
    pub(super) suspect: Option<PartitionId>,
    pub(super) probation_end: MonoTime,
    /// What it was doing when its session last ended.
    pub(super) death: Option<Death>,
}

impl WorkerHistory {
    /// What the log tells a controller that becomes active at `now`.
    pub(super) fn from_image(
        image: &MetadataImage,
        worker: &BrokerRegistration,
        now: MonoTime,
    ) -> WorkerHistory {
        let shards = || image.topics().leaders_on(worker.id);
        let is_opening = |shard: &_| matches!(ShardPhase::of(shard), ShardPhase::Opening { .. });
        let is_proven = shards().any(|(_, shard)| !is_opening(&shard));
        let has_shards = image.topics().broker_counts(worker.id).replicas > 0;

        let mut history = WorkerHistory {
            session_start: now,
            last_heartbeat: now,
            has_opened_shard: is_proven,
            has_settled_shard: is_proven,
            // The trial may have run for long already.
            trial_deadline: (has_shards && !is_proven).then_some(now),
            stall_check: has_shards.then_some(now + STALL_TIME),
            ..Default::default()
        };

        // The previous controller may have acknowledged their reports.
        if image.has_shard_failures() {
            for (id, shard) in shards() {
                let Some(failure) = image.shard_failure(id) else {
                    continue;
                };
                if is_opening(&shard) {
                    history.announced.insert(id);
                } else {
                    history.recent_opens.push_back((now, id));
                }

                // Suspects that are open already have mostly passed their probation.
                if failure.is_suspect && (is_opening(&shard) || history.suspect.is_none()) {
                    history.suspect = Some(id);
                }
            }
        }
        history
    }

    /// Its rank, unless it is ejected.
    pub(super) fn rank(&self, now: MonoTime) -> WorkerRank {
        let has_just_failed = self.failures.count >= FAILURES_MAX
            && self.failures.last.is_some_and(|last| now.since(last) < FAILING_TIME);
        if has_just_failed || self.is_stalled {
            return WorkerRank::Failing;
        }

        match self.trial_deadline {
            _ if self.has_opened_shard => WorkerRank::Proven,
            Some(deadline) if now >= deadline => WorkerRank::Failing,
            _ => WorkerRank::Unproven,
        }
    }

    /// Forgets that it has opened shards, so that its next shard is a trial.
    pub(super) fn restart_slow_start(&mut self) {
        self.has_opened_shard = false;
        self.has_settled_shard = false;
    }

    /// Notes that it has got a shard to open.
    pub(super) fn expect_open(&mut self, now: MonoTime) {
        self.stall_check.get_or_insert(now + STALL_TIME);
    }

    /// Looks whether its first trial or its opens take long.
    pub(super) fn check_progress(&mut self, image: &MetadataImage, id: NodeId, now: MonoTime) {
        let has_shards = image.topics().broker_counts(id).replicas > 0;

        // Otherwise it gets a whole share whenever it stops being ranked as failing. If those shards overload the workers
        // to which they return, there is never a witness against it.
        if !has_shards && self.rank(now) == WorkerRank::Failing {
            self.restart_slow_start();
        }

        self.trial_deadline = (has_shards && !self.has_opened_shard)
            .then(|| self.trial_deadline.unwrap_or(now + TRIAL_WAIT));

        if self.stall_check.is_some_and(|at| now >= at) {
            let mut phases = image.topics().leaders_on(id).map(|(_, shard)| ShardPhase::of(&shard));
            self.is_stalled = phases.any(|phase| phase == ShardPhase::Opening { owner: id });
            self.stall_check = self.is_stalled.then_some(now + STALL_CHECK_INTERVAL);
        }
    }

    /// Whether a shard has begun to fail on it at about `time`, or later.
    pub(super) fn has_failed_around(&self, time: MonoTime) -> bool {
        self.failures.last.is_some_and(|last| last + FAILING_TIME > time)
    }
}
