//! When a served shard moves: for a drain, a trial, the balancer or a request.

use quorate_types::ErrorCode;

use super::*;

fn drain(cluster: &mut Cluster<'_>) -> ShardPhase {
    MANAGER.drain_worker(cluster, NodeId(1), false).unwrap();
    phase(cluster)
}

#[test]
fn a_leaving_worker_gives_its_shard_to_any_successor_or_closes_it() {
    let table: &[(&[Fact], _)] = &[
        (&[FailedTrial(2, 1)], preparing(1, 2)),
        (&[FailedOn(3, 1)], preparing(1, 2)),
        (&[Silent(2, 5)], open(1)),
        (&[Fenced(2)], closing(1, None)),
        (&[TopicDeleted], closing(1, None)),
        (&[Shard(0, preparing(2, 1))], open(2)),
        (&[BudgetLeft(0)], open(1)),
        // A new worker gets its trial first, for up to 5 s.
        (&[Started(3, 9), DrainStarted(1, 4)], preparing(1, 3)),
        (&[Started(3, 9), DrainStarted(1, 5)], preparing(1, 2)),
        (&[Started(3, 9), Assigned(3, 0)], open(1)),
        (&[Started(3, 9), Shard(1, preparing(2, 3))], open(1)),
        (&[Started(3, 9), Marked(3, "demote")], preparing(1, 2)),
        (&[Started(3, 50), FailedTrial(3, 30), Opened(3, 1, 0), Serves(2, 2)], preparing(1, 3)),
    ];
    check(&[Trusted(1), Trusted(2), Shard(0, open(1)), Leaving(1)], drain, table);
}

#[test]
fn a_marked_worker_moves_a_settled_shard_to_a_trusted_worker_or_as_a_trial() {
    let table: &[(&[Fact], _)] = &[
        (&[History(Involved, 0)], preparing(1, 2)),
        (&[FailedTrial(2, 5), Opened(2, 1, 5), SETTLES], open(1)),
        (&[FailedTrial(2, 6), Opened(2, 1, 5), SETTLES], preparing(1, 2)),
        (&[History(Suspect, 0)], open(1)),
        (&[FailedOn(3, 1)], open(1)),
        (&[Fenced(2)], open(1)),
        (&[FailedTrial(2, 1)], open(1)),
        (&[FailedTrial(2, 30)], preparing(1, 2)),
        (&[FailedTrial(2, 30), Opened(2, 1, 0)], open(1)),
        (&[Started(2, 9), Opened(2, 1, 0), Shard(2, preparing(1, 2))], preparing(1, 2)),
        (&[Started(2, 9), Marked(2, "demote")], preparing(1, 2)),
        (&[Ejected(2, NoLease)], open(1)),
        // A warm-up that may have crashed its target is not repeated.
        (&[Trusted(3), Shard(0, preparing(1, 3)), Expired(3)], closing(1, None)),
        (&[Trusted(3), Shard(0, preparing(1, 3)), Expired(3), FailedTrial(2, 1)], open(1)),
        // Only a trusted worker replaces a target that is not trusted.
        (&[Started(3, 9), Shard(0, preparing(1, 3))], preparing(1, 2)),
        (&[Started(3, 9), Shard(0, preparing(1, 3)), Started(2, 9)], preparing(1, 3)),
        (&[Trusted(3), Shard(0, preparing(1, 3))], preparing(1, 3)),
    ];
    check(
        &[Trusted(1), Trusted(2), Shard(0, open(1)), Marked(1, "drain"), DrainStarted(1, 5)],
        drain,
        table,
    );
}

#[test]
fn a_drain_limits_its_moves_in_flight() {
    let moves = |cluster: &mut Cluster<'_>| {
        drain(cluster);
        drain(cluster);
        cluster.image().topics().broker_counts(NodeId(2)).replicas
    };

    let table: &[(&[Fact], _)] =
        &[(&[], 3), (&[BalancerSetting("worker.moves.max", "2")], 2), (&[MaxShards(2, 1)], 1)];
    check(&[Trusted(1), Trusted(2), Serves(1, 3), Leaving(1)], moves, table);
}

#[test]
fn a_trial_moves_a_healthy_shard_and_is_waived_if_no_shard_can_ever_move() {
    let trial = |cluster: &mut Cluster<'_>| {
        let has_passed = MANAGER.continue_trial(cluster, NodeId(2), true).unwrap();
        if phase(cluster).target().is_some() {
            "starts"
        } else if has_passed {
            "passed"
        } else {
            "waits"
        }
    };

    let table: &[(&[Fact], _)] = &[
        (&[], "starts"),
        (&[Started(2, 1)], "waits"),
        (&[Proven(2)], "passed"),
        (&[Marked(2, "demote")], "passed"),
        (&[Ejected(2, FailedShards)], "starts"),
        (&[Ejected(2, CrashLoop)], "waits"),
        (&[Assigned(2, 0)], "waits"),
        (&[Silent(2, 5)], "waits"),
        (&[TopicDeleted], "passed"),
        (&[Shard(0, open(2))], "passed"),
        (&[Quarantined(60)], "passed"),
        (&[Reported(5)], "waits"),
        (&[FailedOn(3, 3)], "waits"),
        (&[FailedOn(3, 3), Reported(5)], "passed"),
        (&[FailedOn(3, 2), Reported(5)], "waits"),
        (&[Started(1, 9), Opened(1, 0, 4)], "waits"),
    ];
    check(&[Trusted(1), Started(2, 2), Shard(0, open(1))], trial, table);
}

#[test]
fn the_balancer_moves_only_a_settled_shard_and_only_to_a_worker_that_is_ready() {
    let is_started = |cluster: &mut Cluster<'_>| {
        let partition = cluster.image().topics().partition(shard(0)).unwrap();
        MANAGER.balancer_move_record(cluster, shard(0), &partition, NodeId(2)).is_some()
    };

    let table: &[(&[Fact], _)] = &[
        (&[], true),
        (&[Reported(1)], false),
        (&[Silent(2, 5)], false),
        (&[Ejected(2, CrashLoop)], false),
        (&[Opened(2, 1, 4)], false),
        (&[Opened(2, 1, 5)], true),
        (&[Shard(1, preparing(1, 2))], false),
        (&[Proven(2), Testing(2, 1)], false),
        // The shard is the trial of its owner.
        (&[Started(1, 9), Opened(1, 0, 4)], false),
        (&[Started(1, 9), Opened(1, 0, 5)], true),
        (&[Started(1, 9), Opened(1, 0, 4), Serves(1, 1)], true),
        (&[Opened(1, 0, 4)], true),
        // The previous process at the target's address still has its session.
        (&[Returned(12), Silent(12, 3)], false),
        (&[Returned(12), Silent(12, 2)], true),
        (&[Silent(12, 3)], true),
        (&[Started(12, 9), Silent(12, 3)], true),
        (&[Silent(1, 3)], true),
    ];
    check(
        &[Trusted(1), Started(12, 9), Fenced(12), Started(2, 2), Shard(0, open(1))],
        is_started,
        table,
    );
}

#[test]
fn a_requested_move_needs_an_eligible_target_unless_it_cancels_a_move() {
    let refusal = |cluster: &mut Cluster<'_>| {
        let phase = phase(cluster);
        let result = MANAGER.shard_move_record(cluster, shard(0), phase, Some(&[2]));
        result.err().map(|error| error.code)
    };

    let table: &[(&[Fact], _)] = &[
        (&[TopicDeleted], Some(ErrorCode::UnknownTopicOrPartition)),
        (&[RecoveryWait], Some(ErrorCode::ReassignmentInProgress)),
        (&[Marked(2, "demote")], Some(ErrorCode::InvalidReplicaAssignment)),
        (&[Shard(0, preparing(2, 1)), Marked(2, "demote"), MaxShards(2, 1)], None),
    ];
    check(&[Trusted(1), Trusted(2)], refusal, table);
}

#[test]
fn only_the_last_move_to_a_suspended_worker_continues() {
    let continues = |cluster: &mut Cluster<'_>| {
        given(cluster, &[Report(2, ShardReport::PREPARED)]);
        phase(cluster) == closing(1, Some(2))
    };

    let table: &[(&[Fact], _)] = &[
        (&[], true),
        (&[FailedTrial(2, 1)], false),
        (&[FailedTrial(2, 1), Marked(1, "drain")], false),
        (&[FailedTrial(2, 1), Shard(1, open(1))], true),
        (&[FailedTrial(2, 1), Leaving(1)], true),
        (&[FailedTrial(2, 1), Leaving(1), Trusted(3)], false),
    ];
    check(
        &[Trusted(1), Trusted(2), Shard(0, preparing(1, 2)), Shard(1, preparing(1, 2))],
        continues,
        table,
    );
}

#[test]
fn an_interrupted_move_ends_at_its_target_unless_another_worker_is_better() {
    let table: &[(&[Fact], _)] = &[
        (&[FAILS], opening(2)),
        (&[Report(3, ShardReport::CLOSED)], preparing(1, 2)),
        (&[FailedTrial(2, 1), FAILS], opening(3)),
        (&[Proven(3), FAILS], opening(2)),
        (&[CLOSES], opening(2)),
        (&[Proven(3), CLOSES], opening(3)),
        (&[Proven(3), History(Suspect, 0), CLOSES], Unowned),
        (&[Report(2, ShardReport::PREPARE_FAILED)], closing(1, None)),
        (&[Shard(0, closing(1, Some(3))), FAILS], opening(3)),
        (&[Shard(0, closing(1, Some(3))), Report(1, ShardReport::DELETED)], opening(3)),
        (&[Shard(0, closing(1, Some(3))), Fencing(3), CLOSES], opening(2)),
    ];
    check(
        &[Trusted(1), Trusted(2), Started(3, 9), Leaving(1), Shard(0, preparing(1, 2))],
        phase,
        table,
    );
}
