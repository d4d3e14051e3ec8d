//! What a worker's process has done lately, and which shards may have caused its crash.
//!
//! The controller sees only that a session has ended. The shards that were opening then, or had not
//! settled, are *involved* in the crash.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::MonoTime;

use super::{CRASH_DELAY_MARGIN, SETTLE_TIME};

/// A crash involves at most this many shards, because one step has to find them all. A later crash
/// finds a cause that was left out, because the next owners open only a few shards at a time.
const MAX_INVOLVED: usize = 20_000;

/// The recent activity of one process. Its clock is the last heartbeat, because the process is
/// known to have been alive only until then.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Activity {
    session_start: MonoTime,
    last_heartbeat: MonoTime,
    /// The shards with earlier crashes that the process has begun to open.
    announced: BTreeSet<PartitionId>,
    /// The open shards that have not settled yet, in the order in which they were opened.
    unsettled: VecDeque<(MonoTime, PartitionId)>,
    is_proven: bool,
    /// Until this time, a shard that is already open could explain a crash.
    crash_delay_end: MonoTime,
    /// The suspect of the latest test and, once the suspect is open, the end of its crash delay.
    test: Option<(PartitionId, Option<MonoTime>)>,
}

impl Activity {
    pub(crate) fn on_session_started(&mut self, now: MonoTime) {
        self.session_start = now;
        self.last_heartbeat = now;
    }

    pub(crate) fn on_heartbeat(&mut self, now: MonoTime) {
        self.last_heartbeat = now;
    }

    pub(crate) fn set_announced(&mut self, id: PartitionId, is_announced: bool) {
        if is_announced {
            self.announced.insert(id);
        } else {
            self.announced.remove(&id);
        }
    }

    pub(crate) fn on_test_started(&mut self, id: PartitionId) {
        self.test = Some((id, None));
    }

    pub(crate) fn on_opened(&mut self, id: PartitionId, crash_delay: Duration, now: MonoTime) {
        self.unsettled.push_back((now, id));
        self.crash_delay_end = self.crash_delay_end.max(now + crash_delay);
        if self.test == Some((id, None)) {
            self.test = Some((id, Some(now + crash_delay)));
        }
    }

    /// Removes the next shard whose `open` the process has survived for `time`.
    pub(crate) fn pop_survived(&mut self, time: Duration) -> Option<(MonoTime, PartitionId)> {
        let (opened_at, _) = self.unsettled.front()?;
        if self.last_heartbeat.since(*opened_at) < time {
            return None;
        }
        self.unsettled.pop_front()
    }

    /// Returns whether this is the first shard that has settled.
    pub(crate) fn on_settled(&mut self) -> bool {
        if std::mem::replace(&mut self.is_proven, true) {
            return false;
        }

        // A release that crashes about when its first shard settles would fail both kinds of test.
        self.crash_delay_end = self.crash_delay_end.max(self.last_heartbeat + CRASH_DELAY_MARGIN);
        true
    }

    /// Whether an open shard may still crash the process, which would spoil a test that began now.
    pub(crate) fn is_within_crash_delay(&self) -> bool {
        self.last_heartbeat < self.crash_delay_end
    }

    pub(crate) fn session_start(&self) -> MonoTime {
        self.session_start
    }

    pub(crate) fn last_heartbeat(&self) -> MonoTime {
        self.last_heartbeat
    }

    pub(crate) fn session_age(&self) -> Duration {
        self.last_heartbeat.since(self.session_start)
    }

    /// Whether the process is *proven*: it has shown that it does not crash with every shard.
    pub(crate) fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Whether the process has survived for `time` since it last opened a shard that is unsettled.
    pub(crate) fn is_quiet_for(&self, time: Duration) -> bool {
        self.unsettled.back().is_none_or(|(at, _)| self.last_heartbeat.since(*at) >= time)
    }

    pub(crate) fn is_testing(&self, is_opening: impl FnOnce(PartitionId) -> bool) -> bool {
        match self.test {
            Some((id, None)) => is_opening(id),
            Some((_, Some(end))) => self.last_heartbeat < end,
            None => false,
        }
    }

    /// The crash of this process. `owned` lists its shards and whether each was opening.
    /// `crash_delay_of` returns `None` for a shard without earlier crashes.
    pub(crate) fn to_crash(
        &self,
        owned: impl Iterator<Item = (PartitionId, bool)>,
        crash_delay_of: impl Fn(PartitionId) -> Option<Duration>,
    ) -> Crash {
        let latest = self.unsettled.iter().skip(self.unsettled.len().saturating_sub(MAX_INVOLVED));
        let opened = BTreeMap::from_iter(latest.map(|(at, id)| (*id, *at)));
        let recent = owned.filter(|(id, is_opening)| *is_opening || opened.contains_key(id));

        let mut involved = BTreeMap::new();
        for (id, is_opening) in recent.take(MAX_INVOLVED) {
            let survived = opened.get(&id).map(|at| self.last_heartbeat.since(*at));

            // Without the announcement, the worker was dead before the shard arrived.
            if is_opening && (self.announced.contains(&id) || crash_delay_of(id).is_none()) {
                involved.insert(id, None);
            } else if !is_opening && survived.is_some_and(|time| time < SETTLE_TIME) {
                involved.insert(id, survived);
            }
        }

        // A shard with earlier crashes is a likely cause if this crash came within its crash delay.
        let is_likely = |(id, survived): &(&PartitionId, &Option<Duration>)| {
            crash_delay_of(**id).is_some_and(|crash_delay| **survived < Some(crash_delay))
        };
        let likely = BTreeSet::from_iter(involved.iter().filter(is_likely).map(|(id, _)| *id));
        Crash { last_heartbeat: self.last_heartbeat, involved, likely }
    }
}

/// The shards that were involved in one crash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Crash {
    last_heartbeat: MonoTime,
    /// How long the process survived each shard's `open`; `None` if `open` was still running.
    involved: BTreeMap<PartitionId, Option<Duration>>,
    likely: BTreeSet<PartitionId>,
}

/// The part of one shard in a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Involvement {
    /// The shard was open, but other shards with earlier crashes explain this crash. If the crash
    /// counted against this shard, each test of a suspect would create new suspects.
    Unrelated,
    /// The shard is one of `among` possible causes. `survived` is `None` if the shard was opening.
    Cause { survived: Option<Duration>, among: usize },
}

impl Crash {
    pub(crate) fn last_heartbeat(&self) -> MonoTime {
        self.last_heartbeat
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = PartitionId> {
        self.involved.keys().copied()
    }

    /// Whether a shard with earlier crashes explains this crash.
    pub(crate) fn is_repeated(&self) -> bool {
        !self.likely.is_empty()
    }

    /// The shard that explains the crash, if exactly one does.
    pub(crate) fn only_cause(&self) -> Option<PartitionId> {
        self.likely.first().copied().filter(|_| self.likely.len() == 1)
    }

    pub(crate) fn involvement(&self, id: PartitionId) -> Option<Involvement> {
        let survived = *self.involved.get(&id)?;
        Some(if self.likely.contains(&id) {
            Involvement::Cause { survived, among: self.likely.len() }
        } else if survived.is_some() && self.is_repeated() {
            Involvement::Unrelated
        } else {
            Involvement::Cause { survived, among: self.involved.len() }
        })
    }
}
