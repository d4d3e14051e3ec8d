//! Finds the shards that crash their workers, for example by their size.
//!
//! | A shard that | is | and goes |
//! |---|---|---|
//! | was involved in one crash | no suspect | to any worker |
//! | was involved in two | *withheld* | to a control: a process that has settled another shard |
//! | keeps being involved in crashes of controls | *isolated* | to a control, one at a time |
//! | has crashed a control alone | | to an empty process |
//! | has crashed a control and a second process alone | *quarantined* | nowhere |
//!
//! The two tests exclude different common causes. A release that crashes with every shard never
//! yields a control. A process that dies of its age or of too many shards survives the suspect
//! when that is its first shard.
//!
//! If there is no control, each empty process receives one suspect, and becomes a control if it
//! survives. A shard that settles loses its history.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::MonoTime;

use super::{SETTLE_TIME, WAIT_MAX};

const FIRST_QUARANTINE: Duration = Duration::from_secs(600);

/// The quarantine doubles until it lasts about a week.
const QUARANTINE_DOUBLINGS_MAX: u8 = 10;

/// A worker dies up to a heartbeat interval after its last heartbeat.
const PROBATION_MARGIN: Duration = Duration::from_millis(1500);

/// Isolated shards are unavailable until their turn, so further crashes split a larger group first.
const ISOLATED_GROUP_MAX: usize = 64;

/// Where a shard with earlier crashes may go.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Suspicion {
    #[default]
    None,
    Withheld,
    Isolated,
}

/// The last process that has crashed with no other possible cause than this suspect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FailedTest {
    #[default]
    None,
    WithoutControl,
    OnControl,
}

/// What one crash says about one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Evidence {
    /// How long the process has survived the `open`; `None` if that was still running.
    pub(crate) survived: Option<Duration>,
    /// The number of possible causes, with this shard.
    pub(crate) among: usize,
    pub(crate) process: Process,
    /// The number of remaining workers, if no worker has started since the shard's first crash.
    pub(crate) last_workers: Option<usize>,
}

/// What was known about a process before its crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    Control,
    New,
    /// Its predecessors have crashed without the help of a shard.
    Flaky,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuarantineReason {
    FailedBothTests,
    NoWorkerToSpare,
}

impl fmt::Display for QuarantineReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            QuarantineReason::FailedBothTests => {
                "it has crashed two workers in isolation, while other shards work"
            }
            QuarantineReason::NoWorkerToSpare => {
                "it has crashed a healthy worker in isolation, and no worker has restarted"
            }
        })
    }
}

/// The crashes in which a shard was involved since it last settled. It is stored in the log, so
/// that a failover costs no further workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CrashHistory {
    crash_count: u16,
    suspicion: Suspicion,
    failed_test: FailedTest,
    probation: Duration,
    quarantine_count: u8,
}

impl CrashHistory {
    /// Adds a crash. Returns the reason and the length of the quarantine, if one begins.
    pub(crate) fn on_crash(&mut self, evidence: Evidence) -> Option<(QuarantineReason, Duration)> {
        let is_test = self.is_test(evidence);
        let reason = self.quarantine_reason(evidence);

        self.crash_count = self.crash_count.saturating_add(1);
        if let Some(survived) = evidence.survived {
            self.probation = self.probation.max(survived + PROBATION_MARGIN).min(SETTLE_TIME);
        }

        if let Some(reason) = reason {
            assert!(self.is_suspect(), "only a suspect is quarantined");
            let doublings = self.quarantine_count.min(QUARANTINE_DOUBLINGS_MAX);
            self.quarantine_count = self.quarantine_count.saturating_add(1);

            // The next quarantine needs a new control, because the conditions may differ by then.
            self.suspicion = Suspicion::Isolated;
            self.failed_test = FailedTest::WithoutControl;
            return Some((reason, FIRST_QUARANTINE * 2u32.pow(doublings.into())));
        }

        if is_test && evidence.process == Process::Control {
            self.failed_test = FailedTest::OnControl;
            self.suspicion = Suspicion::Isolated;
        } else if is_test && self.failed_test == FailedTest::None {
            self.failed_test = FailedTest::WithoutControl;
        }
        self.suspicion = self.suspicion.max(self.suspicion_after(evidence));
        None
    }

    /// The one function that decides a quarantine.
    fn quarantine_reason(&self, evidence: Evidence) -> Option<QuarantineReason> {
        if !self.is_test(evidence) {
            return None;
        }

        match (self.failed_test, evidence.process) {
            (FailedTest::WithoutControl, Process::Control)
            | (FailedTest::OnControl, Process::Control | Process::New) => {
                Some(QuarantineReason::FailedBothTests)
            }
            (FailedTest::None, Process::Control) if evidence.last_workers.is_some() => {
                Some(QuarantineReason::NoWorkerToSpare)
            }
            _ => None,
        }
    }

    /// A crash that comes later than all earlier ones does not repeat them, and may be a coincidence.
    fn is_test(&self, evidence: Evidence) -> bool {
        self.is_suspect()
            && evidence.among == 1
            && evidence.survived.is_none_or(|it| it < self.probation)
    }

    /// Weighs the wait of healthy shards for their tests against the cost of another crash.
    fn suspicion_after(&self, evidence: Evidence) -> Suspicion {
        let is_small_group = evidence.among <= ISOLATED_GROUP_MAX;
        let is_opening = evidence.survived.is_none();
        let crashes_to_isolate = match (evidence.process, evidence.last_workers) {
            // A third crash would leave no worker.
            (Process::Control, Some(1..=2)) if is_opening && is_small_group => Some(1),
            (_, Some(_)) if is_opening || is_small_group => Some(2),
            (Process::New | Process::Flaky, _) => None,
            // Each test takes only as long as an `open`.
            (Process::Control, _) if is_opening => Some(2),
            (Process::Control, _) => Some(if is_small_group { 3 } else { 4 }),
        };

        if crashes_to_isolate.is_some_and(|count| self.crash_count >= count) {
            Suspicion::Isolated
        } else if self.crash_count >= 2 {
            Suspicion::Withheld
        } else {
            Suspicion::None
        }
    }

    /// The shard had survived its probation when another one crashed the worker, so it need not
    /// wait for a second turn.
    pub(crate) fn on_probation_survived(&mut self) {
        if self.failed_test == FailedTest::None {
            self.suspicion = self.suspicion.min(Suspicion::Withheld);
        }
    }

    /// Whether its isolation is slow, and has needed more crashes than a single cause usually does.
    /// Such shards are tried together again once the crashes have stopped, but only twice.
    fn has_weak_isolation(&self) -> bool {
        self.suspicion == Suspicion::Isolated
            && self.failed_test == FailedTest::None
            && !self.probation.is_zero()
            && (4..=5).contains(&self.crash_count)
    }

    pub(crate) fn crash_count(&self) -> u16 {
        self.crash_count
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspicion != Suspicion::None
    }

    pub(crate) fn suspicion(&self) -> Suspicion {
        self.suspicion
    }

    pub(crate) fn failed_test(&self) -> FailedTest {
        self.failed_test
    }

    /// How long a process must survive the `open` before it tests the next suspect. It is zero if
    /// all crashes were during `open`.
    pub(crate) fn probation(&self) -> Duration {
        self.probation
    }

    /// The bytes for the log, which are empty without a crash.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.crash_count == 0 {
            return Vec::new();
        }

        let mut bytes = vec![self.suspicion as u8, self.failed_test as u8, self.quarantine_count];
        bytes.extend(self.crash_count.to_be_bytes());
        bytes.extend(u16::try_from(self.probation.as_millis()).unwrap_or(u16::MAX).to_be_bytes());
        bytes
    }

    /// What cannot be read counts as no evidence, which only repeats a part of the search.
    pub(crate) fn decode(bytes: &[u8]) -> CrashHistory {
        let Some(bytes) = bytes.first_chunk::<7>() else {
            return CrashHistory::default();
        };

        CrashHistory {
            suspicion: match bytes[0] {
                1 => Suspicion::Withheld,
                2 => Suspicion::Isolated,
                _ => Suspicion::None,
            },
            failed_test: match bytes[1] {
                1 => FailedTest::WithoutControl,
                2 => FailedTest::OnControl,
                _ => FailedTest::None,
            },
            quarantine_count: bytes[2],
            crash_count: u16::from_be_bytes([bytes[3], bytes[4]]),
            probation: Duration::from_millis(u16::from_be_bytes([bytes[5], bytes[6]]).into()),
        }
    }
}

/// When the crashes have happened, and whether their evidence still holds.
///
/// Evidence is *outdated* when the conditions have changed since: a shard settles that had failed a
/// test, or a worker proves itself that has joined well after the last crash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CrashTimeline {
    /// The first and the last crash of each shard; `None` if the worker was only cut off.
    shards: BTreeMap<PartitionId, Option<(MonoTime, MonoTime)>>,
    /// When the last crash was noticed, and when it has happened.
    last_crash: MonoTime,
    last_death: MonoTime,
    last_change: Option<MonoTime>,
}

impl CrashTimeline {
    /// The crashes that earlier controllers have seen may have lasted until `now`.
    pub(crate) fn new(now: MonoTime) -> CrashTimeline {
        CrashTimeline {
            shards: BTreeMap::new(),
            last_crash: now,
            last_death: now,
            last_change: None,
        }
    }

    /// Returns the time of the shard's first crash. `died_at` is the worker's last heartbeat.
    pub(crate) fn on_crash(
        &mut self,
        id: PartitionId,
        died_at: MonoTime,
        now: MonoTime,
    ) -> MonoTime {
        let times = self.shards.entry(id).or_default();
        let first = times.map_or(died_at, |(first, _)| first);
        *times = Some((first, now));
        self.last_crash = now;
        self.last_death = self.last_death.max(died_at);
        first
    }

    /// A worker whose crash was counted against the shard has returned.
    pub(crate) fn on_crash_revoked(&mut self, id: PartitionId) {
        self.shards.entry(id).and_modify(|times| *times = None);
    }

    pub(crate) fn on_settled(&mut self, id: PartitionId, history: CrashHistory, now: MonoTime) {
        self.shards.remove(&id);

        // While workers keep crashing, the shard has only found a better one.
        if history.failed_test != FailedTest::None && now.since(self.last_death) >= SETTLE_TIME {
            self.last_change = Some(now);
        }
    }

    /// A process has settled its first shard. One that has started soon after a crash is only a restart.
    pub(crate) fn on_new_control(&mut self, started_at: MonoTime, now: MonoTime) {
        if started_at > self.last_crash + WAIT_MAX {
            self.last_change = Some(now);
        }
    }

    pub(crate) fn retain(&mut self, exists: impl Fn(PartitionId) -> bool) {
        self.shards.retain(|id, _| exists(*id));
    }

    /// What still holds of the history in the log. A failed test on a control always does.
    pub(crate) fn current(
        &self,
        id: PartitionId,
        logged: CrashHistory,
        now: MonoTime,
    ) -> CrashHistory {
        let has_control =
            logged.failed_test == FailedTest::OnControl || logged.quarantine_count > 0;
        if self.shards.get(&id) == Some(&None) {
            CrashHistory::default()
        } else if self.is_outdated(id) && !has_control {
            CrashHistory { suspicion: Suspicion::None, failed_test: FailedTest::None, ..logged }
        } else if logged.has_weak_isolation() && now.since(self.last_crash) >= WAIT_MAX {
            CrashHistory { suspicion: Suspicion::Withheld, ..logged }
        } else {
            logged
        }
    }

    /// Whether a quarantine ends early. Only the first one does, so this costs at most one crash.
    /// `is_flaky` says that the worker of the last test has since crashed without the shard.
    pub(crate) fn ends_quarantine(
        &self,
        id: PartitionId,
        history: CrashHistory,
        is_flaky: bool,
    ) -> bool {
        history.quarantine_count <= 1 && (is_flaky || self.is_outdated(id))
    }

    /// The shard's last crash, if this controller has seen it.
    pub(crate) fn last_crash_of(&self, id: PartitionId) -> Option<MonoTime> {
        self.shards.get(&id)?.map(|(_, last)| last)
    }

    fn is_outdated(&self, id: PartitionId) -> bool {
        self.last_crash_of(id) < self.last_change
    }
}
