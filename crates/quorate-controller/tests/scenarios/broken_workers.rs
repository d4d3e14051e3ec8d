//! Slow start, ejection and quarantine: shards stay served beside workers that half work, and
//! shards that kill.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_metadata::shards::EjectionCause;
use quorate_protocol::extensions::ShardReport;

use crate::scripted_workers::{Behaviour, CALL_TIMEOUT, MINUTE, ROUND, SECOND, ScriptedWorkers};
use crate::shards::SESSION;

#[test]
fn a_broken_worker_gets_only_trials_and_its_share_after_the_repair() {
    for behaviour in [Behaviour::FailsToOpen, Behaviour::HangsInOpen, Behaviour::ReadOnly] {
        let mut site = ScriptedWorkers::new(40, 2);
        let broken = [site.add(behaviour), site.add(behaviour)];
        site.run(45 * SECOND);
        site.cluster.0.node.fail_over();
        site.run(75 * SECOND);

        // Each has had two trials of 30 s at most.
        assert!(
            site.unserved <= 2 * 2 * (CALL_TIMEOUT + SECOND),
            "{behaviour:?}: {:?}",
            site.unserved
        );
        assert_eq!(
            site.ejected(),
            broken.map(|id| (id, EjectionCause::FailedShards)),
            "{behaviour:?}"
        );

        broken.into_iter().for_each(|id| site.set(id, Behaviour::Good));
        site.run(2 * MINUTE);
        assert_eq!(site.ejected(), []);
        assert!(broken.into_iter().all(|id| site.shards_of(id) >= 9), "{behaviour:?}");
    }
}

#[test]
fn a_failover_around_the_ejection_allows_no_third_trial_in_two_minutes() {
    for seconds in [20, 33, 36, 40] {
        let mut site = ScriptedWorkers::new(8, 2);
        site.add(Behaviour::HangsInOpen);
        site.run(seconds * SECOND);
        site.cluster.0.node.fail_over();
        site.run((120 - seconds) * SECOND);

        let two_trials = 2 * (CALL_TIMEOUT + SECOND);
        assert!(site.unserved <= two_trials, "after {seconds} s: {:?}", site.unserved);
    }
}

#[test]
fn the_shards_of_a_worker_that_dies_or_leaves_go_to_trusted_workers_at_once() {
    for leaves in [false, true] {
        let mut site = ScriptedWorkers::new(40, 2);
        site.add(Behaviour::HangsInOpen);
        site.add(Behaviour::FailsToOpen);
        site.run(15 * SECOND);

        if leaves {
            site.set(1, Behaviour::Leaves);
        } else {
            site.workers.remove(&1);
            site.run(SESSION);
        }
        site.run(SECOND);
        assert_eq!(site.shards_of(2), 39, "all but the trial that hangs");
    }
}

#[test]
fn a_worker_that_is_short_of_time_does_not_wait_for_a_trial() {
    let mut site = ScriptedWorkers::new(40, 2);
    site.add(Behaviour::HangsInPrepare);
    site.run(ROUND);
    site.set(1, Behaviour::Leaves);
    site.run(SECOND);
    assert_eq!(site.shards_of(1), 20);

    site.set(1, Behaviour::LeavesSoon);
    site.run(SECOND);
    assert_eq!(site.shards_of(2), 40);
}

#[test]
fn a_shard_that_closes_before_its_target_has_prepared_goes_to_another_trusted_worker() {
    let mut site = ScriptedWorkers::new(30, 3);
    site.set(2, Behaviour::HangsInPrepare);
    site.set(1, Behaviour::Leaves);
    site.run(SECOND);
    assert!(site.shards_of(1) > 0);

    for index in Vec::from_iter(site.cluster.indexes()) {
        if site.owner_of(index) == 1 {
            site.cluster.report(1, index, ShardReport::CLOSED);
        }
    }
    assert_eq!([site.shards_of(2), site.shards_of(3)], [10, 20]);
}

#[test]
fn a_worker_whose_storage_becomes_read_only_is_ejected_and_gets_nothing_back() {
    let mut site = ScriptedWorkers::new(40, 4);
    site.set(2, Behaviour::ReadOnly);
    for _ in 0..25 {
        site.run(SECOND);
        assert_eq!((site.shards_of(2), site.unserved), (0, Duration::ZERO));
    }
    assert_eq!(site.ejected(), [(2, EjectionCause::FailedShards)]);
}

#[test]
fn a_worker_that_has_lost_all_its_shards_without_a_witness_starts_slowly_again() {
    let mut site = ScriptedWorkers::new(40, 2);
    site.set(1, Behaviour::FailsToOpen);
    site.set(2, Behaviour::ReadOnly);
    site.run(SECOND + ROUND);

    // Worker 1 has failed with the same shards, so it is no witness.
    site.set(1, Behaviour::Good);
    site.run(20 * SECOND);
    assert_eq!((site.shards_of(1), site.ejected()), (40, vec![]));

    site.set(2, Behaviour::HangsInOpen);
    site.run(25 * SECOND);
    assert_eq!(site.shards_of(2), 1, "only a trial");
}

#[test]
fn neither_corrupt_shards_nor_an_outage_of_the_storage_eject_a_worker() {
    let mut site = ScriptedWorkers::new(40, 4);
    site.corrupt.extend(0..40);
    site.restart(1);
    site.run(MINUTE);
    assert_eq!(site.ejected(), []);
    site.corrupt.clear();
    site.run(MINUTE);
    assert_eq!((site.ejected(), site.unserved_shards()), (vec![], vec![]));

    for outage in [2 * SECOND, 40 * SECOND] {
        let ids = Vec::from_iter(site.workers.keys().copied());
        for (behaviour, time) in [(Behaviour::ReadOnly, outage), (Behaviour::Good, 2 * MINUTE)] {
            ids.iter().for_each(|id| site.set(*id, behaviour));
            for _ in 0..time.as_secs() {
                site.run(SECOND);
                assert_eq!(site.ejected(), []);
            }
        }
    }
}

#[test]
fn a_worker_in_a_crash_loop_gets_no_shards_until_it_has_run_for_a_minute() {
    for lifetime in [3 * SECOND, 10 * SECOND] {
        let mut site = ScriptedWorkers::new(40, 3);
        let mut flaky = site.add(Behaviour::Good);
        for crash in 0..20 {
            site.run(lifetime);
            flaky = site.restart(flaky);
            if crash == 9 {
                site.unserved = Duration::ZERO;
            }
            assert_eq!(site.quarantined(), [0; 0]);
        }

        site.run(55 * SECOND);
        assert_eq!(site.unserved, Duration::ZERO);
        assert_eq!(site.ejected(), [(flaky, EjectionCause::CrashLoop)]);
        site.run(15 * SECOND);
        assert!(site.ejected().is_empty() && site.shards_of(flaky) >= 9);
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_shards_that_kill_their_workers_are_quarantined_after_five_deaths_and_no_others() {
    for delay in [Duration::ZERO, SECOND] {
        for killers in [&[0][..], &[0, 17, 33]] {
            let mut site = ScriptedWorkers::new(40, 4);
            site.killers.extend(killers.iter().map(|index| (*index, delay)));
            for owner in BTreeSet::from_iter(killers.iter().map(|index| site.owner_of(*index))) {
                site.restart(owner);
            }
            site.run(3 * MINUTE);

            assert_eq!(site.quarantined(), killers, "{delay:?}");
            assert_eq!(site.unserved_shards(), killers);
            assert!(site.deaths.values().all(|count| *count <= 5), "{delay:?}: {:?}", site.deaths);
        }
    }
}

#[test]
fn a_failed_open_on_a_broken_worker_does_not_clear_a_shard_that_kills() {
    let mut site = ScriptedWorkers::new(8, 1);
    site.add(Behaviour::FailsToOpen);
    site.killers.insert(0, Duration::ZERO);
    site.restart(1);
    site.run(3 * MINUTE);

    assert_eq!(site.quarantined(), [0]);
    assert_eq!(site.unserved_shards(), [0]);
    assert!(site.deaths[&0] <= 5, "{:?}", site.deaths);
}

#[test]
fn workers_that_are_killed_and_replaced_one_after_the_other_make_no_suspects() {
    let mut site = ScriptedWorkers::new(60, 4);
    site.set_config("", "quorate.balancer.paused", "true");

    for killed in 1..=4 {
        site.add(Behaviour::Good);
        site.run(ROUND);
        site.workers.remove(&killed);
        site.run(SESSION + SECOND);
        assert_eq!(site.unserved_shards(), [0; 0], "after worker {killed} was killed");
    }
}

#[test]
fn a_suspect_is_not_blamed_for_a_shard_that_was_opened_just_before_it() {
    let mut site = ScriptedWorkers::new(8, 2);
    let owner = site.owner_of(0);
    let other = 3 - owner;

    // An ordinary crash makes suspects of the shards that were opening.
    site.set(other, Behaviour::HangsInOpen);
    site.restart(owner);
    site.run(SESSION + SECOND);
    site.killers.insert(0, 2 * SECOND);
    site.grants.clear();
    site.restart(other);
    site.run(3 * MINUTE);

    assert_eq!(site.quarantined(), [0]);
}

#[test]
fn a_worker_that_fails_each_move_of_a_single_shard_is_ejected() {
    let mut site = ScriptedWorkers::new(2, 2);
    site.set(2, Behaviour::FailsToOpen);
    site.set_config("1", "quorate.mark", "demote");
    site.run(30 * SECOND);

    assert_eq!(site.ejected(), [(2, EjectionCause::FailedShards)]);
    assert_eq!(site.unserved, Duration::ZERO);
}

#[test]
fn a_failover_does_not_turn_an_unrelated_crash_into_a_failed_test() {
    let mut site = ScriptedWorkers::new(6, 6);
    site.has_supervisor = false;

    // Shard 0 becomes a suspect, and then opens on a proven process.
    site.killers.insert(0, SECOND);
    site.workers.remove(&site.owner_of(0));
    let is_on_test = (0..200).any(|_| {
        site.run(ROUND);
        let is_suspect = site.cluster.failure(0).is_some_and(|it| it.is_suspect);
        is_suspect && !site.unserved_shards().contains(&0)
    });
    assert!(is_on_test);

    // The shard outlasts its crash delay, but has not settled when its worker is killed.
    site.killers.clear();
    site.run(4 * SECOND);
    site.cluster.0.node.fail_over();
    site.run(ROUND);
    site.workers.remove(&site.owner_of(0));

    site.run(MINUTE);
    assert_eq!(site.unserved_shards(), [0; 0]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_quarantine_ends_by_itself_and_doubles_also_across_a_failover() {
    let mut site = ScriptedWorkers::new(4, 4);
    site.killers.insert(0, Duration::ZERO);
    site.restart(site.owner_of(0));
    site.run(MINUTE);
    let deaths = site.deaths[&0];

    site.cluster.0.node.fail_over();
    site.run(9 * MINUTE);
    assert_eq!(site.deaths[&0], deaths);
    site.run(19 * MINUTE);
    assert_eq!((site.deaths[&0], site.quarantined()), (deaths + 1, vec![0]));

    site.killers.clear();
    site.run(3 * MINUTE);
    assert_eq!((site.unserved_shards(), site.cluster.failure(0)), (vec![], None));
}

#[test]
fn a_worker_without_a_lease_loses_its_shards_unless_no_worker_has_one() {
    let mut site = ScriptedWorkers::new(8, 2);
    [1, 2].into_iter().for_each(|id| site.set(id, Behaviour::GetsNoResponses));
    site.run(MINUTE);
    assert_eq!(site.ejected(), [1, 2].map(|id| (id, EjectionCause::NoLease)));
    assert_eq!([1, 2].map(|id| site.shards_of(id)), [4, 4]);

    site.set(1, Behaviour::Good);
    site.run(SESSION + 2 * SECOND);
    assert_eq!((site.shards_of(1), site.ejected()), (8, vec![(2, EjectionCause::NoLease)]));
}

#[test]
fn workers_that_start_together_share_the_shards_and_a_single_one_does_not_wait() {
    let mut site = ScriptedWorkers::new(40, 1);
    site.set(1, Behaviour::Leaves);
    site.run(SECOND);
    let only = site.add(Behaviour::Good);
    site.run(ROUND);
    assert_eq!(site.shards_of(only), 40);

    let mut site = ScriptedWorkers::new(40, 3);
    site.workers.clear();
    site.run(2 * SESSION);
    let ids = [(); 3].map(|()| {
        let id = site.add(Behaviour::Good);
        site.run(ROUND);
        id
    });
    assert!(ids.into_iter().all(|id| site.shards_of(id) >= 10));
}

#[test]
fn a_demoted_worker_gets_the_shards_of_a_pool_that_has_no_other() {
    let mut site = ScriptedWorkers::new(8, 3);
    for id in ["1", "2"] {
        site.set_config(id, "quorate.labels", "disk=ssd");
    }
    site.cluster.0.set_topic_config("t", "quorate.placement.pool", "disk=ssd");
    site.set_config("2", "quorate.mark", "demote");
    site.run(10 * SECOND);
    assert_eq!(site.shards_of(1), 8);

    site.workers.remove(&1);
    site.run(SESSION + SECOND);
    assert_eq!(site.shards_of(2), 8);
}

#[test]
fn a_marked_worker_keeps_its_shards_while_the_only_other_one_is_broken() {
    let mut site = ScriptedWorkers::new(8, 1);
    let other = site.add(Behaviour::FailsToOpen);
    site.set_config("1", "quorate.mark", "demote");
    site.run(MINUTE);
    assert!(site.shards_of(1) == 8 && site.unserved <= SECOND, "{:?}", site.unserved);

    site.set(other, Behaviour::Good);
    site.run(2 * MINUTE);
    assert_eq!(site.shards_of(other), 8);
}

#[test]
fn a_drain_reaches_a_demoted_worker_that_has_never_had_a_shard() {
    let mut site = ScriptedWorkers::new(8, 1);
    let other = site.add(Behaviour::Good);
    site.set_config(&other.to_string(), "quorate.mark", "demote");
    site.set_config("1", "quorate.mark", "drain");
    site.run(10 * SECOND);
    assert_eq!(site.shards_of(other), 8);
}

#[test]
fn a_shard_that_kills_in_prepare_does_not_kill_one_successor_after_the_other() {
    let mut site = ScriptedWorkers::new(12, 4);
    site.killers_in_prepare.insert(0);
    let owner = site.owner_of(0);
    site.set(owner, Behaviour::Leaves);
    site.run(2 * SESSION);
    assert!(!site.workers.contains_key(&owner) && site.deaths[&0] == 1, "{:?}", site.deaths);
}

#[test]
fn corrupt_shards_do_not_keep_a_new_worker_from_its_share() {
    let mut site = ScriptedWorkers::new(40, 2);
    site.corrupt.extend(0..40);
    site.restart(2);
    site.run(SESSION + SECOND);
    site.corrupt = BTreeSet::from_iter(site.unserved_shards());
    site.run(MINUTE);

    let new = site.add(Behaviour::Good);
    site.run(MINUTE);
    assert!(site.shards_of(new) >= 5, "{}", site.shards_of(new));
}

#[test]
fn a_trusted_worker_that_has_begun_to_hang_gets_no_further_shards() {
    let mut site = ScriptedWorkers::new(40, 4);
    site.set(2, Behaviour::HangsInOpen);
    site.workers.remove(&3);
    site.run(SESSION + 2 * SECOND);
    let held = site.shards_of(2);

    site.workers.remove(&4);
    site.run(SESSION + 2 * SECOND);
    assert_eq!(site.shards_of(2), held);
}

#[test]
fn the_only_worker_gets_no_shard_quarantined_by_its_crash_loop() {
    let mut site = ScriptedWorkers::new(8, 1);
    site.set(1, Behaviour::Leaves);
    let mut flaky = site.add(Behaviour::Good);
    for _ in 0..40 {
        site.run(4 * SECOND);
        flaky = site.restart(flaky);
        assert_eq!(site.quarantined(), [0; 0]);
    }
}

#[test]
fn a_drain_does_not_move_a_suspect_during_its_test() {
    let mut site = ScriptedWorkers::new(8, 3);
    site.killers.insert(0, Duration::ZERO);
    site.restart(site.owner_of(0));
    site.run(3 * MINUTE);
    assert_eq!(site.quarantined(), [0]);

    // A new worker ends the quarantine.
    site.killers.clear();
    site.add(Behaviour::Good);
    let is_open = (0..120).any(|_| {
        site.run(ROUND);
        site.unserved_shards().is_empty()
    });
    assert!(is_open);

    let tester = site.owner_of(0);
    site.set_config(&tester.to_string(), "quorate.mark", "demote");
    site.run(2 * SECOND);
    assert_eq!(site.owner_of(0), tester);
    site.run(10 * SECOND);
    assert_ne!(site.owner_of(0), tester);
}

#[test]
fn a_drain_gives_only_single_trials_to_a_worker_that_has_failed_before() {
    let mut site = ScriptedWorkers::new(40, 1);
    site.set_config("", "quorate.balancer.paused", "true");
    let broken = site.add(Behaviour::ReadOnly);

    // Its trial fails everywhere, so the worker is suspended, but not ejected.
    site.corrupt.extend(0..40);
    site.run(10 * SECOND);
    site.corrupt.clear();
    site.set_config("", "quorate.balancer.paused", "false");
    site.set_config("1", "quorate.mark", "demote");

    for _ in 0..200 {
        site.run(ROUND);
        assert!(site.shards_of(broken) <= 1, "{} shards", site.shards_of(broken));
    }
}

#[test]
fn a_failure_on_another_worker_does_not_turn_lost_sessions_into_crashes() {
    let mut site = ScriptedWorkers::new(1, 1);
    let cut_off = site.restart(1);
    site.set(cut_off, Behaviour::HangsInOpen);
    site.run(SESSION + 5 * SECOND);
    site.add(Behaviour::FailsToOpen);
    assert_eq!(site.owner_of(0), cut_off);

    let worker = site.workers.remove(&cut_off).unwrap();
    site.run(SESSION + 2 * SECOND);
    assert!(site.cluster.failure(0).is_some_and(|it| it.has_crashes() && it.is_reported));

    site.workers.insert(cut_off, worker);
    site.set(cut_off, Behaviour::FailsToOpen);
    site.run(20 * SECOND);
    assert!(site.cluster.failure(0).is_some_and(|it| !it.has_crashes()));
}
