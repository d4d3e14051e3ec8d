//! What lost sessions and failed calls say about shards and workers.

use super::*;
use crate::shards::crashes::{allows_groups, other_workers, record_session_loss};
use crate::shards::failures::settle_shards;
use crate::shards::health::suspect::CrashHistory;
use crate::shards::health::suspect::OtherWorkers::{Crashed, Last, Running};

fn suspicion(cluster: &mut Cluster<'_>) -> Suspicion {
    current_failure(cluster, shard(0)).1.suspicion()
}

#[test]
fn a_worker_that_was_cut_off_is_not_taken_for_crashed() {
    let table: &[(&[Fact], _)] = &[
        (&[Expired(1)], Involved),
        // Its heartbeats have arrived for most of the session.
        (&[Contact(1, 4), Expired(1)], Clear),
        (&[Contact(1, 5), Expired(1)], Involved),
        // The same process is back.
        (&[Expired(1), Returned(1)], Clear),
        (&[Expired(1), FailOver(0), Returned(1)], Clear),
        (&[Expired(1), Returned(1), Leaving(1), Maintained], Clear),
        (&[Expired(1), LastAttempt(2), Reported(2), Returned(1)], Clear),
        (&[Expired(1), Started(1, 0)], Involved),
        (&[Expired(1), LastAttempt(2), Reported(2)], Involved),
        // Another worker has crashed with the shard since.
        (&[Expired(1), LastAttempt(9), Returned(1)], Involved),
        (&[Expired(1), Returned(1), Announced(2, 0), Expired(2)], Involved),
    ];
    check(
        &[Trusted(1), Trusted(2), Trusted(3), Trusted(4), Announced(1, 0), Silent(1, 10)],
        suspicion,
        table,
    );
}

#[test]
fn a_test_fails_on_a_proven_process_only_if_nothing_else_explains_the_crash() {
    let table: &[(&[Fact], _)] = &[
        (&[Announced(1, 0), Expired(1)], FailedOnProven),
        (&[Shard(0, opening(1)), Report(1, ShardReport::OPENING), Expired(1)], FailedOnProven),
        (&[Announced(1, 0), Flaky(1), Expired(1)], Suspect),
        (&[Started(1, 50), Announced(1, 0), Expired(1)], Suspect),
        (&[Shard(0, opening(1)), Expired(1)], Suspect),
        (&[Announced(1, 0), Leaving(2), FAILS, Shard(0, opening(1)), Expired(1)], Suspect),
        (&[Opened(1, 0, 10), Expired(1)], Isolated),
        (&[Announced(1, 0), History(Suspect, 1), Expired(1)], Isolated),
        // A new controller does not know how long the shard has been open.
        (&[Opened(1, 0, 11), Serves(1, 1), FailOver(10), Expired(1)], Suspect),
        (&[Announced(1, 0), Serves(1, 1), FailOver(10), Returned(2), Expired(1)], FailedOnProven),
    ];
    check(&[Trusted(1), Started(2, 0), Silent(1, 10), History(Suspect, 0)], suspicion, table);
}

#[test]
fn a_lost_session_counts_towards_a_crash_loop_once_and_only_beside_an_established_worker() {
    let is_ejected = |cluster: &mut Cluster<'_>| {
        given(cluster, &[Fencing(1)]);
        record_session_loss(cluster, NodeId(1)).unwrap();
        given(cluster, &[Expired(1)]);
        cluster.image().worker_ejection(NodeId(11)).is_some()
    };

    let table: &[(&[Fact], _)] = &[
        (&[], false),
        (&[LostOnce(1)], true),
        (&[LostOnce(1), Fenced(1)], false),
        (&[LostOnce(1), Started(2, 20)], true),
        (&[LostOnce(1), Started(2, 19)], false),
        (&[LostOnce(1), Started(2, 10), Proven(2)], true),
        (&[LostOnce(1), Started(2, 9), Proven(2)], false),
        (&[LostOnce(1), Fenced(2)], false),
        (&[LostOnce(1), Silent(2, 5)], false),
    ];
    check(&[Started(1, 30), Trusted(2), Silent(1, 10), Started(11, 2)], is_ejected, table);
}

#[test]
fn a_repeated_crash_counts_against_the_address_or_else_delays_the_suspects() {
    let is_flaky_and_delays = |cluster: &mut Cluster<'_>| {
        given(cluster, &[Expired(1)]);
        let now = cluster.now();
        (losses(cluster, 1).is_flaky(now), state(cluster).crashes.first_death().is_some())
    };

    let table: &[(&[Fact], _)] = &[
        (&[], (true, false)),
        (&[Trusted(2), Shard(0, preparing(2, 1))], (false, false)),
        (&[Shard(0, opening(1)), Reported(1)], (false, true)),
        (&[Testing(1, 0), History(Suspect, 1)], (false, true)),
        // A third failed test on a new process shows nothing new.
        (&[Testing(1, 0), History(Suspect, 2)], (false, false)),
        (&[Testing(1, 0), History(Suspect, 2), Proven(1)], (false, true)),
        (&[Announced(1, 0), History(Suspect, 2)], (false, true)),
    ];
    check(&[Started(1, 50), Silent(1, 10), LostOnce(1)], is_flaky_and_delays, table);
}

#[test]
fn the_evidence_of_a_crash_includes_simultaneous_crashes_and_missing_restarts() {
    let others = |cluster: &mut Cluster<'_>| other_workers(cluster, NodeId(1), 1);

    let table: &[(&[Fact], _)] = &[
        (&[], Running(1)),
        (&[Silent(2, 14)], Crashed),
        (&[Silent(2, 15)], Running(1)),
        (&[Expired(2)], Crashed),
        (&[Started(2, 50), Silent(2, 10)], Running(1)),
        (&[LastCrash(10), Started(3, 9)], Running(1)),
        (&[LastCrash(10), Started(3, 10)], Last(1)),
        (&[LastCrash(10), Expected(1)], Running(1)),
        (&[LastCrash(10), Expected(9)], Last(1)),
        (&[LastCrash(10), LostOnce(2)], Running(1)),
        (&[LastCrash(10), Expired(1)], Last(1)),
        // A series of crashes ends after a minute without any.
        (&[LastCrash(70), Started(3, 20), LastCrash(10)], Running(1)),
        (&[LastCrash(71), Started(3, 20), LastCrash(10)], Last(1)),
    ];
    check(&[Trusted(1), Trusted(2), Silent(1, 10)], others, table);
}

#[test]
fn suspects_open_as_a_group_only_while_no_worker_seems_to_crash() {
    let is_allowed = |cluster: &mut Cluster<'_>| allows_groups(cluster);

    let table: &[(&[Fact], _)] = &[
        (&[LastCrash(10), Started(3, 1)], true),
        (&[LastCrash(9), Started(3, 1)], false),
        (&[LastCrash(10)], false),
        (&[Expired(1)], false),
        (&[Silent(1, 5)], false),
        (&[Silent(2, 5)], true),
        (&[Silent(2, 5), Serves(2, 1)], false),
        // A restart shows the crash of the previous process.
        (&[Silent(2, 2), Started(12, 1)], false),
        (&[Silent(2, 2), Started(12, 1), Proven(12)], true),
        (&[Silent(2, 2), Started(12, 1), Expired(12)], true),
    ];
    check(&[Trusted(1), Started(2, 50)], is_allowed, table);
}

#[test]
fn a_worker_is_ejected_if_its_failed_shard_settles_under_the_same_conditions() {
    let is_ejected = |cluster: &mut Cluster<'_>| {
        settle_shards(cluster, NodeId(2)).unwrap();
        worker(cluster, 1).health.ejection(false).is_some()
    };

    let table: &[(&[Fact], _)] = &[
        (&[Opened(2, 0, 5)], true),
        (&[Opened(2, 0, 4)], false),
        (&[Opened(2, 0, 5), BudgetLeft(0)], false),
        (&[Opened(2, 0, 5), Shard(0, Unowned)], false),
        (&[Opened(2, 0, 5), FailedOn(3, 4)], false),
        (&[Opened(2, 0, 5), FailedOn(3, 5)], true),
        (&[Started(2, 20), Opened(2, 0, 5)], true),
        (&[Started(2, 19), Opened(2, 0, 5)], false),
        (&[FailedTrial(2, 49), Opened(2, 0, 5)], false),
        (&[Started(1, 19), FailedTrial(1, 0), Opened(2, 0, 5)], false),
        (&[Shard(0, preparing(2, 1)), Report(1, ShardReport::PREPARE_FAILED)], true),
    ];
    check(&[Started(1, 100), Trusted(2), FailedTrial(1, 20), FailedOn(1, 20)], is_ejected, table);
}

#[test]
fn a_failure_counts_once_against_a_worker_and_a_failed_trial_suspends_it() {
    // Three failures suspend a worker.
    let counted_failures = |cluster: &mut Cluster<'_>| {
        let now = cluster.now();
        let health = &mut worker(cluster, 1).health;
        let mut count = 3;
        while !health.was_suspended() {
            health.on_failure(false, now);
            count -= 1;
        }
        count
    };

    let table: &[(&[Fact], _)] = &[
        (&[FAILS], 1),
        (&[Started(1, 50), FAILS], 3),
        (&[Started(1, 50), Serves(1, 1), FAILS], 1),
        (&[Shard(0, preparing(1, 2)), FAILS], 1),
        (&[Started(1, 50), Shard(0, preparing(1, 2)), FAILS], 3),
        (&[Started(1, 50), Shard(0, closing(1, Some(2))), FAILS], 1),
        (&[Shard(0, closing(1, Some(2))), Report(1, ShardReport::CLOSED)], 0),
        // The failure of a shard that was failing already counts when it is confirmed.
        (&[FailedOn(3, 9), FAILS], 0),
        (&[FailedOn(3, 9), FailedOn(1, 8), Opened(2, 0, 5), SETTLES], 1),
        (&[FailedOn(1, 8), Opened(2, 0, 5), SETTLES], 0),
        // After the shard has recovered, only a new attempt counts.
        (&[FailedOn(3, 9), Opened(2, 0, 5), SETTLES, Announced(1, 0), FAILS], 1),
        (&[FailedOn(3, 9), Opened(2, 0, 5), SETTLES, Opened(1, 0, 0), FAILS], 0),
        (&[FailedOn(3, 9), Opened(2, 0, 5), SETTLES, Started(1, 9), Opened(1, 0, 0), FAILS], 3),
    ];
    check(&[Trusted(1), Trusted(2), Shard(0, opening(1))], counted_failures, table);
}

#[test]
fn a_joining_worker_clears_unconfirmed_failures_only_if_no_worker_is_trusted() {
    let rank_and_failures = |cluster: &mut Cluster<'_>| {
        given(cluster, &[Returned(2)]);
        (worker(cluster, 1).health.rank(), state(cluster).shard_mut(shard(0)).failure_count())
    };

    let table: &[(&[Fact], _)] = &[
        (&[], (WorkerRank::Probing, 0)),
        (&[Trusted(3)], (WorkerRank::Suspended, 1)),
        (&[Trusted(3), Expired(3)], (WorkerRank::Probing, 0)),
        (&[Ejected(1, FailedShards)], (WorkerRank::Suspended, 0)),
    ];
    check(
        &[Started(1, 50), FailedTrial(1, 1), FailedOn(1, 1), Started(2, 0)],
        rank_and_failures,
        table,
    );
}

#[test]
fn a_settled_shard_changes_the_conditions_on_a_new_worker_or_after_a_failed_test() {
    let has_changed = |cluster: &mut Cluster<'_>| {
        given(cluster, &[Opened(2, 0, 5), SETTLES]);
        let isolated = CrashHistory::decode(&[Isolated as u8, 0, 0, 0, 0, 0]);
        state(cluster).crashes.admits_to_group(isolated)
    };

    let table: &[(&[Fact], _)] = &[
        (&[], false),
        (&[Started(2, 20)], true),
        (&[Started(2, 20), Proven(2)], false),
        (&[Started(2, 21)], false),
        (&[Started(2, 21), LostOnce(2)], true),
        (&[FailOver(20), Silent(2, 0), LostOnce(2)], false),
        (&[History(Suspect, 1), LastCrash(5)], true),
        (&[History(Suspect, 1), LastAttempt(1), Fenced(1)], true),
        (&[History(Suspect, 1), LastAttempt(1), Fenced(1), Flaky(1)], false),
    ];
    check(&[Trusted(1), Trusted(2), LastCrash(30)], has_changed, table);
}

#[test]
fn the_log_describes_the_last_failure_of_a_shard_until_the_shard_works() {
    let count_and_worker = |cluster: &mut Cluster<'_>| {
        let failure = cluster.image().shard_failure(shard(0))?;
        assert!(!failure.is_quarantined());
        assert_eq!(failure.reason.contains("session has ended"), !failure.is_reported);
        Some((failure.failure_count, failure.worker.map(|(id, _)| id.0)))
    };

    let table: &[(&[Fact], _)] = &[
        (&[Reported(3), FAILS], Some((4, Some(1)))),
        (&[Reported(3), Trusted(2), Opened(2, 0, 5), SETTLES], None),
        (&[FailedOn(2, 9), FailedOn(3, 8), FAILS], Some((3, Some(1)))),
        (&[Reported(3), Expired(1)], Some((4, Some(1)))),
        (&[Quarantined(60), Leaving(1), FAILS], Some((1, Some(1)))),
        (&[MaxShards(1, 1), FAILS], Some((1, Some(1)))),
        (&[MaxShards(1, 1), Serves(1, 1), FAILS], Some((1, None))),
        (&[MaxShards(1, 1), Serves(1, 1), Trusted(2), Silent(2, 5), FAILS], Some((1, Some(1)))),
        (&[Reported(3), Report(1, ShardReport::OPENED)], None),
        (&[Reported(3), History(Involved, 0), Report(1, ShardReport::OPENED)], Some((3, None))),
        (&[Reported(3), Shard(0, open(1)), Report(1, ShardReport::OPENED)], Some((3, None))),
        (&[Reported(3), TopicDeleted, Report(1, ShardReport::DELETED)], None),
        (&[Reported(3), Quarantined(0), Shard(0, Unowned), Maintained], Some((3, None))),
    ];
    check(&[Trusted(1), Shard(0, opening(1))], count_and_worker, table);
}

#[test]
fn a_new_controller_restores_the_health_of_a_worker_from_the_log() {
    let rank_after_10_seconds = |cluster: &mut Cluster<'_>| {
        given(cluster, &[FailOver(10), Maintained]);
        let ejection = cluster.image().worker_ejection(NodeId(1));
        (worker(cluster, 1).health.rank(), ejection.map(|ejection| ejection.cause))
    };

    let table: &[(&[Fact], _)] = &[
        (&[Opened(1, 0, 0)], (WorkerRank::Probing, None)),
        (&[Opened(1, 0, 0), Serves(1, 1)], (WorkerRank::Trusted, None)),
        (&[Announced(1, 0)], (WorkerRank::Suspended, None)),
        (&[Opened(1, 0, 0), Announced(1, 1)], (WorkerRank::Suspended, None)),
        (&[Ejected(1, FailedShards)], (WorkerRank::Suspended, Some(FailedShards))),
        (&[Ejected(1, CrashLoop)], (WorkerRank::Probing, Some(CrashLoop))),
        (&[Ejected(1, NoLease)], (WorkerRank::Probing, Some(NoLease))),
    ];
    check(&[Trusted(1)], rank_after_10_seconds, table);
}

#[test]
fn a_worker_with_ever_new_addresses_leaves_a_bounded_history() {
    let mut state = ShardLeaderState::new(&MetadataImage::default(), MonoTime::ZERO);
    for number in 0..50_000 {
        state.session_losses_mut(WorkerLocation::Address(number.to_string()));
    }
    assert!(state.session_losses.len() <= 20_000);
}
