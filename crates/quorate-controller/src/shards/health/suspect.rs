//! Finds the shards that crash their workers, for example by their size.
//!
//! A *test* opens one suspect alone. A *control* is a process that has settled another shard.
//!
//! | From | Event | To |
//! |---|---|---|
//! | clear | it is involved in a crash | involved |
//! | involved | it is involved in another crash | suspect |
//! | suspect | its group crashes a control | isolated |
//! | suspect, isolated | it fails its first test, on a control | failed on a control |
//! | any suspect | it has failed two tests, one of them on a control | isolated, and quarantined |
//! | any | it settles | clear |
//!
//! The two tests exclude different common causes. A release that crashes with every shard never
//! yields a control. A process that dies of its age or of too many shards survives the suspect when
//! that is its first shard, so the test after a control prefers an empty process.
//!
//! Testing a thousand suspects would take longer than most causes last. So when the
//! [crashes have stopped](super::timeline), the suspects open as a *group*, unless they are
//! isolated.

use std::fmt;
use std::time::Duration;

use super::{PROBATION_MARGIN, SETTLE_TIME, WAIT_MAX};

const FIRST_QUARANTINE: Duration = Duration::from_secs(600);

/// The quarantine doubles until it lasts about a week.
const QUARANTINE_DOUBLINGS_MAX: u8 = 10;

/// Isolated shards are unavailable until their turn, so further crashes split a larger group first.
const ISOLATED_GROUP_MAX: usize = 64;

/// After this time a test accepts poor conditions. Some clusters are never quiet.
const TEST_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Suspicion {
    #[default]
    Clear,
    Involved,
    Suspect,
    Isolated,
    FailedOnControl,
}

/// What was known about a process before its crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    Control,
    New,
    /// Its predecessors have crashed without the help of a shard.
    Flaky,
}

/// What the other workers did around a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherWorkers {
    /// So many remain, and nobody restarts those that crash.
    Last(usize),
    /// Another control has crashed at about the same time.
    Crashed,
    /// So many are running.
    Running(usize),
}

/// What one crash says about one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Evidence {
    /// How long the process has survived the `open`; `None` if that was still running.
    pub(crate) survived: Option<Duration>,
    /// The number of possible causes, with this shard.
    pub(crate) among: usize,
    pub(crate) process: Process,
    pub(crate) others: OtherWorkers,
}

/// A process that could run a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tester {
    /// A control on which no other shard is new.
    QuietControl,
    /// A control that receives other shards, and the time since any worker has crashed.
    BusyControl(Duration),
    /// A process that has had no shard, and its age.
    Empty(Duration),
}

/// Whether a suspect can hope for a control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Controls {
    Present,
    /// A process has a shard that may settle, or soon gets one.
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

/// The crashes in which a shard was involved since it last settled. It is stored in the log, so
/// that a failover costs no further workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CrashHistory {
    suspicion: Suspicion,
    failed_tests: u16,
    probation: Duration,
    quarantine_count: u8,
}

impl CrashHistory {
    /// Adds a crash. Returns the reason and the length of the quarantine, if one begins.
    pub(crate) fn on_crash(&mut self, evidence: Evidence) -> Option<(QuarantineReason, Duration)> {
        let reason = self.quarantine_reason(evidence);
        let suspicion = self.suspicion.max(self.suspicion_after(evidence));

        self.failed_tests = self.failed_tests.saturating_add(self.is_test(evidence).into());
        self.suspicion = suspicion;
        if let Some(survived) = evidence.survived {
            self.probation = self.probation.max(survived + PROBATION_MARGIN).min(SETTLE_TIME);
        }

        let reason = reason?;
        assert_eq!(suspicion, Suspicion::FailedOnControl, "a quarantine needs a control");
        self.quarantine_count = self.quarantine_count.saturating_add(1);

        // The next quarantine needs a new control, because the conditions may differ by then.
        self.suspicion = Suspicion::Isolated;
        Some((reason, self.quarantine_length()))
    }

    /// The one function that decides a quarantine.
    fn quarantine_reason(&self, evidence: Evidence) -> Option<QuarantineReason> {
        if !self.is_test(evidence) {
            return None;
        }

        match evidence.process {
            Process::Control if self.failed_tests > 0 => Some(QuarantineReason::FailedBothTests),
            Process::New if self.suspicion == Suspicion::FailedOnControl => {
                Some(QuarantineReason::FailedBothTests)
            }
            Process::Control if matches!(evidence.others, OtherWorkers::Last(_)) => {
                Some(QuarantineReason::NoWorkerToSpare)
            }
            _ => None,
        }
    }

    /// A crash that comes later than all earlier ones does not repeat them, and may be a
    /// coincidence.
    fn is_test(&self, evidence: Evidence) -> bool {
        self.is_suspect()
            && evidence.among == 1
            && evidence.survived.is_none_or(|it| it < self.probation)
    }

    /// Weighs the wait of healthy shards for their tests against the cost of another crash.
    fn suspicion_after(&self, evidence: Evidence) -> Suspicion {
        let is_control = evidence.process == Process::Control;
        let is_opening = evidence.survived.is_none();
        let is_small_group = evidence.among <= ISOLATED_GROUP_MAX;

        // After a crash in `open`, a test takes only as long as an `open`.
        let test_time = evidence.survived.map(|it| self.probation.max(it + PROBATION_MARGIN));
        let are_tests_quick =
            test_time.is_none_or(|time| is_small_group && time * evidence.among as u32 <= WAIT_MAX);

        match (self.suspicion, evidence.others) {
            // A third crash would leave no worker.
            (Suspicion::Clear, OtherWorkers::Last(1..=2))
                if is_control && is_opening && is_small_group =>
            {
                Suspicion::Suspect
            }
            (Suspicion::Clear, _) => Suspicion::Involved,
            _ if !self.is_suspect() || !is_control => Suspicion::Suspect,
            _ if self.is_test(evidence) => Suspicion::FailedOnControl,

            // The tests end before the group could open again.
            _ if are_tests_quick => Suspicion::Isolated,
            // One shard cannot crash two workers, but an overload can.
            (_, OtherWorkers::Crashed) => Suspicion::Suspect,
            (_, OtherWorkers::Running(2..)) if !is_small_group => Suspicion::Suspect,
            _ => Suspicion::Isolated,
        }
    }

    /// The shard had survived its probation when another one crashed the worker, so it need not
    /// wait for a second turn.
    pub(crate) fn on_probation_survived(&mut self) {
        if self.failed_tests == 0 {
            self.suspicion = self.suspicion.min(Suspicion::Involved);
        }
    }

    /// Whether a test on `tester` is worth a crash, `waited` after the shard's last one.
    pub(crate) fn accepts(&self, tester: Tester, controls: Controls, waited: Duration) -> bool {
        // The worker that it has crashed is about to restart, and will be empty.
        if self.suspicion == Suspicion::FailedOnControl && waited < WAIT_MAX {
            return false;
        }

        match (tester, controls) {
            (Tester::QuietControl, _) => true,
            (Tester::BusyControl(since_crash), _) => since_crash >= TEST_WAIT_MAX,

            // An empty process may run a bad release, whose crashes would then never stop.
            (Tester::Empty(_), Controls::Present) => false,
            (Tester::Empty(_), _) if self.failed_tests == 0 => true,

            // Crashing a second empty process proves nothing, but surviving makes it a control.
            (Tester::Empty(age), Controls::Expected) => age >= TEST_WAIT_MAX,
            (Tester::Empty(_), Controls::Missing) => true,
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

    /// The length of its latest quarantine.
    pub(crate) fn quarantine_length(&self) -> Duration {
        let doublings = self.quarantine_count.saturating_sub(1).min(QUARANTINE_DOUBLINGS_MAX);
        FIRST_QUARANTINE * 2u32.pow(doublings.into())
    }

    /// How long a process must survive the `open` before it tests the next suspect. It is zero if
    /// all crashes were during `open`.
    pub(crate) fn probation(&self) -> Duration {
        self.probation
    }

    /// The bytes for the log, which are empty without a crash.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if !self.has_crashes() {
            return Vec::new();
        }

        let mut bytes = vec![self.suspicion as u8, self.quarantine_count];
        bytes.extend(self.failed_tests.to_be_bytes());
        bytes.extend(u16::try_from(self.probation.as_millis()).unwrap_or(u16::MAX).to_be_bytes());
        bytes
    }

    /// What cannot be read counts as no evidence, which only repeats a part of the search.
    pub(crate) fn decode(bytes: &[u8]) -> CrashHistory {
        let Ok(bytes) = <[u8; 6]>::try_from(bytes) else {
            return CrashHistory::default();
        };

        CrashHistory {
            suspicion: match bytes[0] {
                2 => Suspicion::Suspect,
                3 => Suspicion::Isolated,
                4 => Suspicion::FailedOnControl,
                _ => Suspicion::Involved,
            },
            quarantine_count: bytes[1],
            failed_tests: u16::from_be_bytes([bytes[2], bytes[3]]),
            probation: Duration::from_millis(u16::from_be_bytes([bytes[4], bytes[5]]).into()),
        }
    }
}
