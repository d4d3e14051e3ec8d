//! Decision tables of the health state machines.

use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_metadata::shards::EjectionCause;
use quorate_types::{MonoTime, NodeId, Rng, TopicId, Uuid, WallTime};

use super::crash::{Activity, Involvement};
use super::crash_loop::{LossCause, SessionLosses};
use super::shard::ShardHealth;
use super::suspect::OtherWorkers::{Crashed, Last, Running};
use super::suspect::Process::{Flaky, New, Proven};
use super::suspect::{
    CrashHistory, Evidence, OtherWorkers, Process, ProvenProcesses, QuarantineReason, Suspicion,
    Tester,
};
use super::timeline::CrashTimeline;
use super::worker::{WorkerHealth, WorkerRank};

const SECOND: Duration = Duration::from_secs(1);

fn at(seconds: u32) -> MonoTime {
    MonoTime::ZERO + seconds * SECOND
}

fn wall(seconds: u32) -> WallTime {
    WallTime(i64::from(seconds) * 1000)
}

fn shard(index: i32) -> PartitionId {
    PartitionId::new(TopicId(Uuid::from_bytes([7; 16])), index)
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Assign,
    Open,
    Settle,
    Fail,
    FailTrial,
    Confirm,
    Lease(bool),
    Wait(u32),
    Hang(u32),
}

/// A worker with a session timeout of 3 s, after steps that each take at least a second.
fn worker_after(steps: &[Step]) -> WorkerHealth {
    let mut worker = WorkerHealth::default();
    let mut now = at(0);
    for step in steps {
        now = now + SECOND;
        match *step {
            Step::Assign => worker.on_assigned(now),
            Step::Open => worker.on_open_ended(true, now),
            Step::Settle => worker.on_settled(now),
            Step::Fail => worker.on_failure(false, now),
            Step::FailTrial => worker.on_failure(true, now),
            Step::Confirm => worker.on_failure_confirmed(String::new()),
            Step::Lease(is_held) => _ = worker.on_lease_report(is_held, Some(3 * SECOND), now),
            Step::Wait(seconds) | Step::Hang(seconds) => {
                now = now + (seconds - 1) * SECOND;
                worker.on_tick(now, || matches!(step, Step::Hang(_)));
            }
        }
    }
    worker
}

#[test]
fn the_breaker_follows_its_table() {
    use Step::*;
    use WorkerRank::{Probing, Suspended, Trusted};

    let table: &[(&[Step], WorkerRank)] = &[
        (&[Assign, Open], Probing),
        (&[Assign, Assign, Hang(4)], Suspended),
        (&[Assign, Hang(5), Wait(1)], Probing),
        (&[Settle, Fail, Fail, Wait(59), Fail], Suspended),
        (&[FailTrial, Settle, Fail], Trusted),
        (&[Assign, Open, Settle], Trusted),
        (&[Assign, Hang(4)], Probing),
        (&[Assign, Hang(5)], Suspended),
        (&[Assign, Hang(5), Open], Probing),
        (&[Settle, Assign, Hang(9)], Trusted),
        (&[Settle, Assign, Hang(10)], Suspended),
        (&[Settle, Fail, Fail], Trusted),
        (&[Settle, Fail, Fail, Fail], Suspended),
        (&[Settle, Fail, Fail, Wait(60), Fail], Trusted),
        (&[FailTrial, Wait(29)], Suspended),
        (&[FailTrial, Fail, Wait(29)], Probing),
        (&[FailTrial, Settle], Trusted),
        (&[FailTrial, Confirm, Wait(58)], Suspended),
        (&[FailTrial, Confirm, Wait(59)], Probing),
        (&[FailTrial, Confirm, Wait(59), Fail, Wait(59)], Suspended),
        (&[FailTrial, Confirm, Wait(59), Fail, Wait(60)], Probing),
    ];
    for (steps, rank) in table {
        assert_eq!(worker_after(steps).rank(), *rank, "{steps:?}");
    }
}

#[test]
fn the_window_grows_with_each_opened_shard() {
    use Step::*;

    let table: &[(&[Step], usize)] = &[
        (&[], 1),
        (&[Assign], 0),
        (&[Assign, Wait(5)], 1),
        (&[Assign, Open], 4),
        (&[Assign, Open, Assign, Open], 7),
        (&[Assign, Open, FailTrial], 0),
    ];
    for (steps, window) in table {
        assert_eq!(worker_after(steps).window(), *window, "{steps:?}");
    }
}

#[test]
fn the_causes_of_an_ejection_are_independent() {
    use EjectionCause::{FailedShards, NoLease};
    use Step::*;

    let table: &[(&[Step], Option<EjectionCause>)] = &[
        (&[FailTrial], None),
        (&[Lease(true), Wait(9), Lease(false)], None),
        (&[Lease(false), Wait(2), Lease(false)], None),
        (&[Settle, Fail, Confirm], None),
        (&[FailTrial, Confirm, Wait(600)], Some(FailedShards)),
        (&[FailTrial, Confirm, Settle], None),
        (&[Lease(false), Lease(false)], None),
        (&[FailTrial, Confirm, Lease(false), Wait(3), Lease(false)], Some(NoLease)),
        (
            &[FailTrial, Confirm, Lease(false), Wait(3), Lease(false), Lease(true)],
            Some(FailedShards),
        ),
    ];
    for (steps, cause) in table {
        assert_eq!(
            worker_after(steps).ejection(false).map(|ejection| ejection.cause),
            *cause,
            "{steps:?}"
        );
    }
}

#[test]
fn a_crash_loop_needs_two_losses_that_another_worker_survives() {
    let table: &[(&[bool], bool)] =
        &[(&[true], false), (&[true, true], true), (&[false, true, false], false)];
    for (survivors, is_loop) in table {
        let mut losses = SessionLosses::default();
        survivors
            .iter()
            .for_each(|has_survivor| losses.on_loss(*has_survivor, LossCause::Unknown, at(0)));
        assert_eq!(losses.is_crash_loop(), *is_loop, "{survivors:?}");

        losses.on_session_kept(60 * SECOND);
        assert!(!losses.is_crash_loop());
    }
}

#[test]
fn a_corrupt_shard_counts_once_and_only_a_new_worker_confirms_its_failures() {
    let mut health = ShardHealth::default();
    let counted =
        [1, 2, 1, 2].map(|id| health.on_failure(NodeId(id), true, at(0), &mut Rng::new(0)));
    assert_eq!(counted, [true, false, false, false]);

    assert_eq!(health.clone().on_served(NodeId(2)), []);
    let confirmed =
        Vec::from_iter(health.on_served(NodeId(3)).iter().map(|failure| failure.worker.0));
    assert_eq!(confirmed, [1, 2]);
}

#[test]
fn a_crash_involves_the_unsettled_shards_unless_a_repeated_one_explains_it() {
    let mut activity = Activity::default();
    activity.on_opened(shard(0), Duration::ZERO, at(0));
    activity.on_opened(shard(1), Duration::ZERO, at(4));
    activity.on_heartbeat(at(5));

    // Shard 2 is opening, and has earlier crashes.
    let involvements = |activity: &Activity| {
        let owned = (0..3).map(|index| (shard(index), index == 2));
        let crash = activity.to_crash(owned, |id| (id.index == 2).then_some(Duration::ZERO));
        [0, 1, 2].map(|index| crash.involvement(shard(index)))
    };
    let alone = |survived| Some(Involvement::Cause { survived, among: 1 });
    assert_eq!(involvements(&activity), [None, alone(Some(SECOND)), None]);

    activity.set_announced(shard(2), true);
    assert_eq!(involvements(&activity), [None, Some(Involvement::Unrelated), alone(None)]);
}

#[test]
fn a_crash_reads_a_bounded_number_of_failures_but_finds_a_late_opening_shard() {
    let activity = Activity::default();
    let lookups = std::cell::Cell::new(0);
    let crash_delay_of = |_| {
        lookups.set(lookups.get() + 1);
        None
    };

    activity.to_crash((0..200_000).map(|index| (shard(index), true)), crash_delay_of);
    assert!(lookups.get() < 100_000);

    let owned = (0..200_000).map(|index| (shard(index), index == 199_999));
    assert!(activity.to_crash(owned, crash_delay_of).shards().eq([shard(199_999)]));
}

#[test]
fn a_crash_delay_follows_each_shard_with_crashes_and_the_first_settled_shard() {
    let mut activity = Activity::default();
    activity.on_opened(shard(0), 3 * SECOND, at(0));
    activity.on_opened(shard(1), Duration::ZERO, at(1));

    for (now, expected) in [(2, true), (3, false), (5, true), (6, true), (7, false)] {
        activity.on_heartbeat(at(now));
        if now >= 5 {
            activity.on_settled();
        }
        assert_eq!(activity.is_within_crash_delay(), expected, "{now} s");
    }
}

/// Crashes in `open`, each with its process and its number of possible causes.
type Crashes = [(Process, usize)];

fn history_after(
    crashes: &Crashes,
    others: OtherWorkers,
) -> (CrashHistory, Option<QuarantineReason>) {
    let mut history = CrashHistory::default();
    let mut quarantine = None;
    for &(process, among) in crashes {
        assert_eq!(quarantine, None, "{crashes:?}");
        quarantine = history.on_crash(Evidence { survived: None, among, process, others });
        assert_eq!(CrashHistory::decode(&history.encode()), history);
    }
    (history, quarantine.map(|(reason, _)| reason))
}

#[test]
fn a_quarantine_needs_a_proven_process_and_a_second_test_if_workers_restart() {
    use QuarantineReason::{FailedBothTests, NoWorkerToSpare};

    let table: &[(&Crashes, OtherWorkers, Option<QuarantineReason>)] = &[
        (&[(New, 1); 50], Running(3), None),
        (&[(New, 1); 50], Last(1), None),
        (&[(Proven, 2); 50], Running(3), None),
        (&[(Proven, 1); 3], Running(3), None),
        (&[(New, 9), (New, 9), (Proven, 1), (Flaky, 1)], Running(3), None),
        (&[(New, 9), (New, 9), (Proven, 1), (New, 1)], Running(3), Some(FailedBothTests)),
        (&[(New, 9), (New, 9), (New, 1), (Proven, 1)], Running(3), Some(FailedBothTests)),
        (&[(Proven, 9), (Proven, 9), (Proven, 1)], Last(3), Some(NoWorkerToSpare)),
        (&[(Proven, 9), (Proven, 1)], Last(2), Some(NoWorkerToSpare)),
        (&[(Proven, 64), (Proven, 1)], Last(2), Some(NoWorkerToSpare)),
        (&[(Proven, 65), (Proven, 1)], Last(2), None),
        (&[(New, 9), (Proven, 1)], Last(2), None),
    ];
    for (crashes, others, reason) in table {
        assert_eq!(history_after(crashes, *others).1, *reason, "{crashes:?}");
    }
}

#[test]
fn a_crash_that_comes_later_than_the_earlier_ones_is_no_failed_test() {
    let others = Last(2);
    let (mut history, _) = history_after(&[(Proven, 1)], others);
    let late = Evidence { survived: Some(3 * SECOND), among: 1, process: Proven, others };
    assert_eq!(history.on_crash(late), None);
    assert!(history.on_crash(late).is_some());
}

#[test]
fn a_group_is_isolated_if_it_crashes_a_single_proven_process_or_is_quick_to_test() {
    use Suspicion::{Isolated, Suspect};

    let late = Some(SECOND);
    for (survived, among, process, others, expected) in [
        (late, 9, Proven, Running(3), Isolated),
        (late, 9, New, Running(3), Suspect),
        (late, 1, New, Running(3), Suspect),
        (late, 9, Flaky, Running(3), Suspect),
        (late, 9, Proven, Crashed, Suspect),
        (late, 5, Proven, Crashed, Suspect),
        (late, 4, Proven, Crashed, Isolated),
        (late, 99, Proven, Running(3), Suspect),
        (late, 99, Proven, Running(1), Isolated),
        (None, 99, Proven, Crashed, Isolated),
    ] {
        let (mut history, _) = history_after(&[(Proven, 200); 2], Running(3));
        assert_eq!(history.suspicion(), Suspect);

        let evidence = Evidence { survived, among, process, others };
        assert_eq!(
            (history.on_crash(evidence), history.suspicion()),
            (None, expected),
            "{evidence:?}"
        );
    }
}

#[test]
fn a_test_must_bring_new_evidence_or_a_proven_process() {
    use ProvenProcesses::{Expected, Missing, Present};
    use Tester::{BusyProven, Empty, QuietProven};

    let [untested, tested, failed_on_proven] = [(New, 9), (New, 1), (Proven, 1)]
        .map(|last| history_after(&[(New, 9), (New, 9), last], Running(3)).0);
    for row in [
        (untested, QuietProven, Present, 0, true),
        (untested, BusyProven(29 * SECOND), Present, 99, false),
        (untested, BusyProven(30 * SECOND), Present, 99, true),
        (untested, Empty(SECOND), Present, 0, false),
        (untested, Empty(SECOND), Expected, 0, true),
        (tested, Empty(99 * SECOND), Present, 99, false),
        (tested, Empty(29 * SECOND), Expected, 99, false),
        (tested, Empty(30 * SECOND), Expected, 99, true),
        (tested, Empty(SECOND), Missing, 0, true),
        (failed_on_proven, QuietProven, Present, 9, false),
        (failed_on_proven, QuietProven, Present, 10, true),
    ] {
        let (history, tester, proven, waited, expected) = row;
        assert_eq!(history.accepts(tester, proven, waited * SECOND), expected, "{row:?}");
    }
}

#[test]
fn crashes_have_stopped_only_if_a_proven_process_was_running() {
    let mut timeline = CrashTimeline::new(at(0));
    timeline.on_crash(at(7), at(10));
    for (proven_age, now, expected) in [(99, 19, false), (9, 99, false), (10, 20, true)] {
        assert_eq!(timeline.have_crashes_stopped(proven_age * SECOND, at(now)), expected);
    }
}

#[test]
fn a_quarantine_ends_when_the_conditions_change() {
    let (untested, _) = history_after(&[(New, 9); 2], Running(3));
    let (first, _) = history_after(&[(Proven, 1); 4], Running(3));
    let mut second = first;
    second.on_crash(Evidence { survived: None, among: 1, process: Proven, others: Running(3) });

    // The quarantine has begun at 10 s.
    let ends_after = |history: CrashHistory, observe: &dyn Fn(&mut CrashTimeline)| {
        let mut timeline = CrashTimeline::new(at(0));
        timeline.on_crash(at(7), at(10));
        observe(&mut timeline);
        let end = wall(10 + history.quarantine_length().as_secs() as u32);
        timeline.ends_quarantine(history, end, false, wall(30))
    };
    assert!(ends_after(first, &|timeline| timeline.on_settled(first, at(30), wall(30))));
    assert!(!ends_after(first, &|timeline| timeline.on_settled(first, at(11), wall(11))));
    assert!(!ends_after(first, &|timeline| timeline.on_settled(untested, at(30), wall(30))));
    assert!(ends_after(first, &|timeline| timeline.on_new_worker(at(11), wall(11))));
    assert!(!ends_after(first, &|timeline| timeline.on_new_worker(at(9), wall(9))));
    assert!(!ends_after(second, &|timeline| timeline.on_new_worker(at(28), wall(28))));
    assert!(ends_after(second, &|timeline| timeline.on_new_worker(at(29), wall(29))));
}

#[test]
fn only_an_opened_shard_shows_that_a_worker_is_repaired() {
    use Step::*;
    use WorkerRank::{Probing, Suspended, Trusted};

    let table: &[(&[Step], WorkerRank)] = &[
        (&[], Probing),
        (&[Settle, Fail, Wait(99)], Suspended),
        (&[Settle, Fail, Open], Trusted),
        (&[FailTrial, Wait(99)], Suspended),
        (&[FailTrial, Wait(99), Open], Probing),
    ];
    for (steps, rank) in table {
        assert_eq!(worker_after(steps).strict_rank(), *rank, "{steps:?}");
    }
}

#[test]
fn a_shard_that_forgets_its_failures_tries_the_workers_again_without_a_long_backoff() {
    let mut shard = ShardHealth::default();
    let rng = &mut Rng::new(1);
    for _ in 0..20 {
        shard.on_failure(NodeId(1), true, at(0), rng);
    }
    assert!(!shard.is_due(at(7)));

    shard.forget_workers();
    shard.on_failure(NodeId(2), true, at(10), rng);
    assert!(shard.is_due(at(10)));
    assert_eq!(shard.failed_on(), [NodeId(2)]);
}

#[test]
fn isolated_shards_open_together_again_only_after_a_new_worker_has_come() {
    let (isolated, _) = history_after(&[(Proven, 9); 3], Running(3));
    let (tested, _) = history_after(&[(Proven, 1); 3], Running(3));
    for row in [(isolated, 6, false), (isolated, 8, true), (tested, 8, false)] {
        let (history, started, expected) = row;
        let mut timeline = CrashTimeline::new(at(0));
        timeline.on_crash(at(7), at(10));
        timeline.on_new_worker(at(started), wall(started));
        assert_eq!(timeline.admits_to_group(history), expected, "{row:?}");
    }
}

#[test]
fn a_corrupt_shard_keeps_only_a_new_worker_from_confirming_failures() {
    for (steps, expected) in [(&[][..], false), (&[Step::Settle], true)] {
        let mut worker = worker_after(steps);
        worker.on_shared_failure(at(5));
        assert_eq!(worker.is_healthy_since(at(6)), expected);
        assert!(worker.is_healthy_since(at(35)));
    }
}

#[test]
fn a_shard_that_opens_and_fails_again_does_not_show_that_a_worker_is_repaired() {
    let mut worker = worker_after(&[Step::FailTrial, Step::Wait(99), Step::Open]);
    worker.on_shared_failure(at(200));
    assert_eq!(worker.strict_rank(), WorkerRank::Suspended);
}

#[test]
fn a_restart_after_a_shard_has_crashed_it_is_no_new_worker_despite_further_lost_sessions() {
    let mut losses = SessionLosses::default();
    losses.on_loss(true, LossCause::Shard, at(0));
    losses.on_loss(true, LossCause::NoShard, at(5));
    assert!(losses.on_proven());
    assert!(!losses.on_proven());
}

#[test]
fn a_suspect_that_outlasts_its_crash_delay_is_cleared_unless_it_has_failed_a_test() {
    for (among, is_suspect) in [(9, false), (1, true)] {
        let (mut history, _) = history_after(&[(New, among); 3], Running(3));
        history.on_crash_delay_survived();
        assert_eq!(history.is_suspect(), is_suspect);
    }
}

#[test]
fn a_test_explains_a_crash_from_the_open_of_its_suspect_until_the_crash_delay_has_passed() {
    let mut activity = Activity::default();
    activity.on_test_started(shard(0));
    activity.on_opened(shard(1), Duration::ZERO, at(0));
    activity.on_opened(shard(0), 2 * SECOND, at(1));

    for (now, is_testing, cause) in [(1, true, None), (2, true, Some(shard(0))), (3, false, None)] {
        activity.on_heartbeat(at(now));
        let owned = (0..2).map(|index| (shard(index), false));
        assert_eq!(activity.to_crash(owned, |_| Some(2 * SECOND)).only_cause(), cause);
        assert_eq!(activity.is_testing(|_| false), is_testing);
    }
}

#[test]
fn an_address_is_flaky_for_a_minute_after_its_second_loss_without_a_shard() {
    let mut losses = SessionLosses::default();
    for is_flaky in [false, true] {
        losses.on_loss(true, LossCause::NoShard, at(0));
        assert_eq!([59, 60].map(|now| losses.is_flaky(at(now))), [is_flaky, false]);
    }
}
