//! Which worker receives an unowned shard, and when.

use quorate_types::ErrorCode;

use super::*;
use crate::ItemError;
use crate::shards::placement::current_candidates;
use crate::shards::successors::SuccessorSearch;

/// The owner of shard 0 after the periodic task. Suspects take turns, which needs two runs.
fn next_owner(cluster: &mut Cluster<'_>) -> Option<WorkerId> {
    end_recovery_lease_wait(cluster).unwrap();
    given(cluster, &[Maintained, Maintained]);
    phase(cluster).owner().map(|owner| owner.0)
}

#[test]
fn a_shard_spills_over_to_an_emptier_worker_unless_that_worker_is_known_to_be_worse() {
    let table: &[(&[Fact], _)] = &[
        (&[], Some(2)),
        (&[FailedOn(3, 0), FailedOn(3, 0)], None),
        (&[FailedOn(3, 60)], Some(1)),
        (&[FailedOn(3, 61)], Some(2)),
        (&[Maintained, Shard(0, Unowned)], None),
        (&[Serves(2, 2)], Some(1)),
        (&[Assigned(2, 0)], None),
        (&[Assigned(2, 0), Leaving(1)], Some(2)),
        (&[FailedOn(3, 1)], Some(1)),
        (&[FailedTrial(2, 1)], Some(1)),
        (&[Fencing(2)], Some(1)),
        (&[Marked(2, "demote")], Some(1)),
        (&[Ejected(2, FailedShards)], Some(1)),
        (&[Ejected(2, CrashLoop)], Some(2)),
        (&[Ejected(2, CrashLoop), Flaky(2)], Some(1)),
        (&[Ejected(2, CrashLoop), FailedTrial(2, 1)], Some(1)),
        (&[Ejected(1, NoLease), Ejected(2, NoLease)], Some(2)),
        (&[FailedTrial(1, 1), FailedTrial(2, 1)], Some(1)),
        // A shard with one crash avoids crash loops, unless half of the workers are in one.
        (&[Ejected(2, CrashLoop), History(Involved, 0)], Some(2)),
        (&[Ejected(2, CrashLoop), History(Involved, 0), Started(3, 9), Serves(3, 2)], Some(1)),
        (&[Ejected(2, CrashLoop), Started(3, 9), Serves(3, 2)], Some(2)),
    ];
    check(&[Trusted(1), Serves(1, 2), Started(2, 9)], next_owner, table);
}

#[test]
fn a_shard_that_keeps_failing_eventually_tries_suspended_and_ejected_workers() {
    let table: &[(&[Fact], _)] = &[
        (&[FailedTrial(2, 1)], Some(1)),
        (&[FailedTrial(2, 1), FailedOn(1, 8)], Some(2)),
        (&[FailedTrial(2, 1), FailedOn(2, 8), FailedOn(1, 7)], Some(2)),
        (&[Ejected(2, CrashLoop), FailedOn(1, 8)], Some(2)),
        (&[Ejected(2, CrashLoop), FailedOn(1, 8), FailedOn(3, 7)], Some(2)),
        (&[Ejected(2, FailedShards), FailedOn(1, 8)], Some(1)),
        (&[Ejected(2, FailedShards), FailedOn(1, 8), FailedOn(1, 7)], Some(2)),
    ];
    check(&[Trusted(1), Started(2, 9), FailedOn(1, 9)], next_owner, table);
}

#[test]
fn a_shard_waits_for_a_test_a_restarting_worker_and_the_leases_from_before_a_recovery() {
    let table: &[(&[Fact], _)] = &[
        (&[Testing(1, 1)], None),
        (&[Fenced(1), Fenced(2), FailOver(0), Returned(1)], None),
        (&[Testing(1, 1), Assigned(1, 10)], Some(1)),
        (&[Testing(1, 1), Opened(1, 1, 0)], Some(1)),
        (&[Testing(1, 1), Shard(1, open(2))], Some(1)),
        (&[Expected(2)], Some(1)),
        (&[Expected(2), Fencing(2)], None),
        (&[Expected(2), Fenced(2)], None),
        (&[RecoveryWait, FailOver(9)], None),
        (&[RecoveryWait, FailOver(10)], Some(1)),
    ];
    check(&[Trusted(1), Trusted(2), Silent(2, 5)], next_owner, table);
}

#[test]
fn a_suspect_is_tested_on_a_quiet_proven_process_that_is_not_overloaded() {
    let table: &[(&[Fact], _)] = &[
        (&[], Some(1)),
        (&[Marked(2, "demote"), Shard(2, preparing(2, 1))], None),
        (&[Shard(2, opening(1))], None),
        (&[Started(1, 1), Proven(1)], None),
        (&[Shard(2, opening(1)), LastCrash(30)], Some(1)),
        (&[Testing(1, 2), LastCrash(30)], None),
        (&[Proven(2), Shard(2, opening(2))], Some(1)),
        (&[Proven(2), Shard(2, opening(2)), Serves(1, 1)], None),
        (&[Proven(2), Shard(2, opening(2)), Serves(2, 2), Serves(1, 4)], Some(1)),
        (&[Serves(1, 1), Serves(2, 1), Marked(2, "demote")], Some(1)),
        (&[Shard(2, opening(1)), Proven(2), Ejected(2, CrashLoop)], None),
        // When the crashes have stopped, a suspect that is not isolated needs no test.
        (&[History(Suspect, 0)], Some(1)),
        (&[History(Suspect, 0), LastCrash(30), LostOnce(2)], Some(2)),
    ];
    check(
        &[Trusted(1), Serves(1, 1), Started(2, 9), History(Isolated, 0), LastCrash(1)],
        next_owner,
        table,
    );
}

#[test]
fn without_a_proven_process_a_suspect_is_tested_on_an_empty_one() {
    let table: &[(&[Fact], _)] = &[
        (&[], Some(1)),
        (&[History(Suspect, 0), Serves(1, 1)], None),
        (&[History(Suspect, 0), Serves(1, 1), Started(2, 2), Ejected(2, CrashLoop)], Some(2)),
        (&[History(Suspect, 0), Serves(1, 1), Started(2, 2), FailedTrial(2, 1)], None),
        (&[Silent(1, 5), Started(11, 1)], None),
        (&[FailedTrial(1, 1)], Some(1)),
        // A repeated test waits while another process may become proven.
        (&[Started(2, 2), Serves(2, 1)], None),
        (&[Started(2, 2), Proven(2), FailedTrial(2, 1)], None),
        (&[Started(2, 2), Serves(2, 1), MaxShards(2, 1)], None),
        (&[Started(2, 9), Serves(2, 1), Silent(2, 5)], None),
    ];
    check(&[Started(1, 2), History(Suspect, 1)], next_owner, table);
}

#[test]
fn the_second_test_starts_at_once_on_an_empty_and_sound_process() {
    let tester = |cluster: &mut Cluster<'_>| {
        given(cluster, &[Expired(1)]);
        let tester = phase(cluster).owner().map(|owner| owner.0);
        assert_eq!(next_owner(cluster), tester);
        tester
    };

    let table: &[(&[Fact], _)] = &[
        (&[], Some(2)),
        (&[Proven(2), Serves(2, 1)], None),
        (&[FailedTrial(2, 1)], None),
        (&[Ejected(2, CrashLoop)], None),
        (&[Fenced(2), Started(11, 2), Ejected(11, CrashLoop)], Some(11)),
    ];
    check(
        &[
            Started(1, 30),
            Proven(1),
            Silent(1, 10),
            Started(2, 2),
            History(Suspect, 0),
            Testing(1, 0),
        ],
        tester,
        table,
    );
}

#[test]
fn quarantines_end_one_at_a_time() {
    let table: &[(&[Fact], _)] = &[
        (&[Quarantined(1)], None),
        (&[Quarantined(0)], Some(1)),
        (&[Quarantined(0), Testing(2, 1)], None),
        (&[Quarantined(1), LastAttempt(2), Fenced(2), Flaky(2)], Some(1)),
        // The worker of the last test was only cut off.
        (&[Quarantined(1), LastAttempt(2)], Some(1)),
    ];
    check(&[Trusted(1), Started(2, 9)], next_owner, table);
}

#[test]
fn the_periodic_task_runs_sooner_while_a_shard_waits_only_for_an_open() {
    let delay_ms =
        |cluster: &mut Cluster<'_>| MANAGER.maintain_shards(cluster).unwrap().as_millis();

    let table: &[(&[Fact], _)] = &[
        (&[], 1000),
        (&[Trusted(1), Serves(1, 1), Started(2, 9), Assigned(2, 0)], 10),
        (&[Trusted(1), Testing(1, 1)], 100),
        (&[Trusted(1), Testing(1, 1), History(Isolated, 0)], 10),
        (&[Trusted(1), History(Isolated, 0)], 100),
        (&[Started(1, 9), Testing(1, 1), History(Isolated, 0)], 100),
    ];
    check(&[], delay_ms, table);
}

#[test]
fn an_election_ends_the_backoff_or_the_quarantine_of_a_shard() {
    let elect = |cluster: &mut Cluster<'_>| {
        let result = ItemError::separate(MANAGER.retry_shard(cluster, shard(0), Unowned)).unwrap();
        assert!(!stored_failure(cluster).is_quarantined());
        result.map(|()| phase(cluster)).map_err(|error| error.code)
    };

    let table: &[(&[Fact], _)] = &[
        (&[FailedOn(1, 0), FailedOn(1, 0)], Ok(opening(1))),
        (&[Quarantined(60)], Ok(opening(1))),
        (&[Quarantined(60), Fenced(1)], Ok(Unowned)),
        (&[Reported(1), Fenced(1)], Err(ErrorCode::EligibleLeadersNotAvailable)),
    ];
    check(&[Trusted(1)], elect, table);
}

#[test]
fn a_second_deletion_abandons_only_unowned_shards_that_cannot_open() {
    let is_abandoned = |cluster: &mut Cluster<'_>| {
        MANAGER.abandon_failing_shards(cluster, TOPIC).unwrap();
        phase(cluster) == ShardPhase::Deleted
    };

    let table: &[(&[Fact], _)] = &[
        (&[], false),
        (&[Reported(1)], true),
        (&[Reported(1), LastAttempt(1)], false),
        (&[Quarantined(60), LastAttempt(1)], true),
    ];
    check(&[Trusted(1), TopicDeleted], is_abandoned, table);
}

#[test]
fn the_search_for_successors_respects_limits_and_explains_a_refusal() {
    let successors_without_3 = |cluster: &mut Cluster<'_>| {
        let image = cluster.image();
        let topic = image.topics().by_id(TOPIC).unwrap();
        let candidates = current_candidates(cluster).without(NodeId(3));
        let mut search = SuccessorSearch::new(candidates, Default::default());
        let found = [0, 1].map(|index| search.find(image, topic, index));
        let names = |id| found[0].as_ref().is_err_and(|reason| reason.to_string().contains(id));
        assert!(!names("worker 3"));
        (found.iter().flatten().count(), names("worker 2"))
    };

    let table: &[(&[Fact], _)] = &[
        (&[], (2, false)),
        (&[MaxShards(2, 1)], (1, false)),
        (&[MaxShards(2, 1), Shard(0, preparing(1, 2))], (1, false)),
        (&[Fenced(2), Fenced(3)], (0, true)),
        (&[Marked(2, "demote")], (2, false)),
        (&[Marked(1, "demote"), Marked(2, "demote")], (0, false)),
    ];
    check(
        &[Trusted(1), Trusted(2), Trusted(3), Shard(0, open(1)), Serves(1, 1)],
        successors_without_3,
        table,
    );
}

#[test]
fn a_cold_start_waits_a_second_for_each_worker_until_the_cluster_has_its_usual_size() {
    // The workers at first, then times in tenths of a second with the workers at each.
    let table: &[(_, &[(u32, usize)], _)] = &[
        (0, &[(0, 1), (9, 1)], true),
        (0, &[(0, 1), (10, 1)], false),
        (0, &[(0, 1), (9, 2), (18, 3), (27, 4), (29, 4)], true),
        (0, &[(0, 1), (9, 2), (18, 3), (27, 4), (30, 4)], false),
        (3, &[(0, 1), (1, 2)], false),
        (2, &[(0, 0), (1, 1), (2, 2)], false),
        (1, &[(0, 2), (1, 0), (2, 1)], true),
        (2, &[(600, 1), (610, 0), (611, 1)], true),
        (2, &[(601, 1), (610, 0), (611, 1)], false),
    ];
    for (count, changes, expected) in table {
        let mut cold_start = ColdStart::new(*count, MonoTime::ZERO);
        for (time, count) in *changes {
            cold_start.update(*count, MonoTime::ZERO + *time * SECOND / 10);
        }
        assert_eq!(cold_start.is_waiting(), *expected, "{count}, {changes:?}");
    }
}
