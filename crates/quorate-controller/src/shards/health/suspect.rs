//! Finds the shards that crash their workers, for example because they do not fit into memory.
//!
//! One crash says little, because a worker opens many shards at once and can die for other reasons.
//! But a bad shard takes its crashes along from worker to worker. So a shard that is
//! [involved](super::crash) in two crashes becomes a *suspect*, and is *tested*: a process opens
//! the suspect and nothing else. The test fails if the process crashes as quickly as in earlier
//! crashes, that is, within the shard's [crash delay](CrashHistory::crash_delay).
//!
//! A quarantine normally takes two failed tests, which rule out different causes. One test must run
//! on a proven process, which a release that crashes with every shard never yields. The test after
//! that prefers an empty process, which cannot die of its age or of too many shards.
//!
//! Testing a thousand suspects would take longer than most causes last. So when the
//! [crashes have stopped](super::timeline), the suspects open as a group. If the group crashes a
//! proven process, its shards are *isolated*: they have to wait for their tests after all.
//!
//! | From | Event | To |
//! |---|---|---|
//! | clear | is involved in a crash | involved (exception 1) |
//! | involved | is involved in another crash | suspect |
//! | suspect | crashes a proven process, but not as a failed test | isolated (exception 2) |
//! | suspect, isolated | first failed test, on a proven process | failed on proven (exception 3) |
//! | any suspect | further failed test, on a proven process | isolated, and quarantined |
//! | failed on proven | failed test, on a new process | isolated, and quarantined |
//! | any suspect, no failed test | outlasts its crash delay; others explain a crash | involved |
//! | any | settles, or the worker of its last crash was only cut off | clear |
//!
//! Any other failed test is counted, but does not change the state. The exceptions are:
//!
//! 1. If only one or two workers remain and none is restarted, the first crash already makes the
//!    shard a suspect. The process must have been proven, and the shard must have been opening, as
//!    one of at most [`MAX_ISOLATED_GROUP`] possible causes.
//! 2. A group that is [slow to test](MAX_GROUP_TEST_TIME) is not isolated in two cases. Either
//!    another proven process has crashed too, which suggests an overload. Or the group exceeds
//!    [`MAX_ISOLATED_GROUP`], workers are restarted, and at least two are running to split it.
//! 3. If crashed workers are not restarted, this single failed test quarantines the shard.

use std::fmt;
use std::time::Duration;

use super::{CRASH_DELAY_MARGIN, SETTLE_TIME};

const FIRST_QUARANTINE: Duration = Duration::from_secs(600);

/// The quarantine doubles until it lasts about a week.
const MAX_QUARANTINE_DOUBLINGS: u8 = 10;

/// Isolated shards are unavailable until their turn, so further crashes split a larger group first.
const MAX_ISOLATED_GROUP: usize = 64;

/// A group is quick to test if all its tests fit into this time. Keep the value close to
/// `CRASH_FREE_TIME` in [`super::timeline`], after which the group could open again anyway.
const MAX_GROUP_TEST_TIME: Duration = Duration::from_secs(10);

/// How long a suspect that has crashed a proven process waits for an empty process to run its
/// second test. The wait should cover the restart of a worker.
const EMPTY_PROCESS_WAIT: Duration = Duration::from_secs(10);

/// After this time, a test may also run on a busy or unproven process, because some clusters never
/// offer a better process.
const MAX_TEST_WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Suspicion {
    #[default]
    Clear,
    Involved,
    Suspect,
    Isolated,
    FailedOnProven,
}

/// What was known about a process before its crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    /// Another shard had settled on the process.
    Proven,
    New,
    /// Earlier processes at the same address have crashed without any new shard.
    Flaky,
}

/// What the other workers did around a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherWorkers {
    /// This many workers remain, and crashed workers are not being restarted.
    Last(usize),
    /// Another proven process has crashed at about the same time.
    Crashed,
    /// This many workers are running.
    Running(usize),
}

/// What one crash says about one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Evidence {
    /// How long the process survived after `open`; `None` if `open` was still running.
    pub(crate) survived: Option<Duration>,
    /// The number of shards that may have caused the crash, including this shard.
    pub(crate) among: usize,
    pub(crate) process: Process,
    pub(crate) others: OtherWorkers,
}

/// A process that could run a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tester {
    /// A proven process on which no other shard is new.
    QuietProven,
    /// A proven process that is receiving other shards, and the time since any worker crashed.
    BusyProven(Duration),
    /// A process that has had no shard, and its age.
    Empty(Duration),
}

/// Whether a proven process exists that could test a suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProvenProcesses {
    Present,
    /// A process may soon be proven, because it owns a shard or is about to receive a shard.
    Expected,
    Missing,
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

/// The crashes in which a shard was involved since it last settled. The history is stored in the
/// log, so that a new active controller need not crash more workers to collect the same evidence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CrashHistory {
    suspicion: Suspicion,
    failed_tests: u16,
    crash_delay: Duration,
    quarantine_count: u8,
}

impl CrashHistory {
    /// Adds a crash. Returns the reason and the length of the quarantine, if one begins.
    pub(crate) fn on_crash(&mut self, evidence: Evidence) -> Option<(QuarantineReason, Duration)> {
        let reason = self.quarantine_reason(evidence);
        let suspicion = self.suspicion.max(self.suspicion_after(evidence));

        self.failed_tests = self.failed_tests.saturating_add(self.is_failed_test(evidence).into());
        self.suspicion = suspicion;
        if let Some(survived) = evidence.survived {
            self.crash_delay = self.crash_delay.max(survived + CRASH_DELAY_MARGIN).min(SETTLE_TIME);
        }

        let reason = reason?;
        assert_eq!(suspicion, Suspicion::FailedOnProven, "a quarantine needs a proven process");
        self.quarantine_count = self.quarantine_count.saturating_add(1);

        // The next quarantine needs another failed test on a proven process, because the conditions
        // may differ by then.
        self.suspicion = Suspicion::Isolated;
        Some((reason, self.quarantine_length()))
    }

    /// The one function that decides a quarantine.
    fn quarantine_reason(&self, evidence: Evidence) -> Option<QuarantineReason> {
        if !self.is_failed_test(evidence) {
            return None;
        }

        match evidence.process {
            Process::Proven if self.failed_tests > 0 => Some(QuarantineReason::FailedBothTests),
            Process::New if self.suspicion == Suspicion::FailedOnProven => {
                Some(QuarantineReason::FailedBothTests)
            }
            Process::Proven if matches!(evidence.others, OtherWorkers::Last(_)) => {
                Some(QuarantineReason::NoWorkerToSpare)
            }
            _ => None,
        }
    }

    /// Whether the crash counts as a failed test. A crash after the shard's crash delay does not
    /// match the earlier crashes, and may be a coincidence.
    fn is_failed_test(&self, evidence: Evidence) -> bool {
        self.is_suspect()
            && evidence.among == 1
            && evidence.survived.is_none_or(|time| time < self.crash_delay)
    }

    /// Weighs the wait of healthy shards for their tests against the cost of another crash.
    fn suspicion_after(&self, evidence: Evidence) -> Suspicion {
        let is_proven = evidence.process == Process::Proven;
        let is_opening = evidence.survived.is_none();
        let is_small_group = evidence.among <= MAX_ISOLATED_GROUP;

        // After a crash in `open`, a test takes only as long as an `open`.
        let test_time =
            evidence.survived.map(|time| self.crash_delay.max(time + CRASH_DELAY_MARGIN));
        let are_tests_quick = test_time.is_none_or(|time| {
            is_small_group && time * evidence.among as u32 <= MAX_GROUP_TEST_TIME
        });

        match (self.suspicion, evidence.others) {
            // A third crash would leave no worker.
            (Suspicion::Clear, OtherWorkers::Last(1..=2))
                if is_proven && is_opening && is_small_group =>
            {
                Suspicion::Suspect
            }
            (Suspicion::Clear, _) => Suspicion::Involved,
            _ if !self.is_suspect() || !is_proven => Suspicion::Suspect,
            _ if self.is_failed_test(evidence) => Suspicion::FailedOnProven,

            // The tests end before the group could open again.
            _ if are_tests_quick => Suspicion::Isolated,
            // One shard cannot crash two workers, but an overload can.
            (_, OtherWorkers::Crashed) => Suspicion::Suspect,
            (_, OtherWorkers::Running(2..)) if !is_small_group => Suspicion::Suspect,
            _ => Suspicion::Isolated,
        }
    }

    /// Another shard has crashed the worker after this shard's crash delay had passed. This shard
    /// therefore need not wait for another test, unless it has failed a test before.
    pub(crate) fn on_crash_delay_survived(&mut self) {
        if self.failed_tests == 0 {
            self.suspicion = self.suspicion.min(Suspicion::Involved);
        }
    }

    /// Whether a test on `tester` is worth the risk of a crash. `waited` is the time since the
    /// shard's last crash.
    pub(crate) fn accepts(
        &self,
        tester: Tester,
        proven: ProvenProcesses,
        waited: Duration,
    ) -> bool {
        // The worker that the shard has crashed is about to restart, and will then be empty.
        if self.suspicion == Suspicion::FailedOnProven && waited < EMPTY_PROCESS_WAIT {
            return false;
        }

        match (tester, proven) {
            (Tester::QuietProven, _) => true,
            (Tester::BusyProven(since_crash), _) => since_crash >= MAX_TEST_WAIT,

            // An empty process may run a bad release, whose crashes would then never stop.
            (Tester::Empty(_), ProvenProcesses::Present) => false,
            (Tester::Empty(_), _) if self.failed_tests == 0 => true,

            // The crash of a second empty process shows nothing, but a process that survives
            // becomes proven.
            (Tester::Empty(age), ProvenProcesses::Expected) => age >= MAX_TEST_WAIT,
            (Tester::Empty(_), ProvenProcesses::Missing) => true,
        }
    }

    pub(crate) fn has_crashes(&self) -> bool {
        self.suspicion != Suspicion::Clear
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspicion >= Suspicion::Suspect
    }

    pub(crate) fn suspicion(&self) -> Suspicion {
        self.suspicion
    }

    pub(crate) fn failed_tests(&self) -> u16 {
        self.failed_tests
    }

    pub(crate) fn quarantine_count(&self) -> u8 {
        self.quarantine_count
    }

    /// The length of the shard's latest quarantine.
    pub(crate) fn quarantine_length(&self) -> Duration {
        let doublings = self.quarantine_count.saturating_sub(1).min(MAX_QUARANTINE_DOUBLINGS);
        FIRST_QUARANTINE * 2u32.pow(doublings.into())
    }

    /// The longest time from `open` to a crash so far, plus a margin. A process must survive this
    /// long before it tests the next suspect. The delay is zero if all crashes were during `open`.
    pub(crate) fn crash_delay(&self) -> Duration {
        self.crash_delay
    }

    /// The bytes for the log, which are empty without a crash.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if !self.has_crashes() {
            return Vec::new();
        }

        let mut bytes = vec![self.suspicion as u8, self.quarantine_count];
        bytes.extend(self.failed_tests.to_be_bytes());
        bytes.extend(u16::try_from(self.crash_delay.as_millis()).unwrap_or(u16::MAX).to_be_bytes());
        bytes
    }

    /// Unreadable bytes count as an empty history, which only repeats a part of the search.
    pub(crate) fn decode(bytes: &[u8]) -> CrashHistory {
        let Ok(bytes) = <[u8; 6]>::try_from(bytes) else {
            return CrashHistory::default();
        };

        CrashHistory {
            suspicion: match bytes[0] {
                2 => Suspicion::Suspect,
                3 => Suspicion::Isolated,
                4 => Suspicion::FailedOnProven,
                _ => Suspicion::Involved,
            },
            quarantine_count: bytes[1],
            failed_tests: u16::from_be_bytes([bytes[2], bytes[3]]),
            crash_delay: Duration::from_millis(u16::from_be_bytes([bytes[4], bytes[5]]).into()),
        }
    }
}
