//! Faults that hit all workers: the controller must not make such an outage worse.

use std::time::Duration;

use quorate_types::ErrorCode;

use crate::scripted_workers::{Behaviour, MINUTE, SECOND, ScriptedWorkers};
use crate::shards::SESSION;

/// With a session of 3 s, all shards must be served within 20 s.
const RECOVERY_TIME: Duration = SESSION.saturating_add(Duration::from_secs(17));

/// Deploys a release that crashes with the first `count` shards, `delay` after their `open`.
fn deploy(site: &mut ScriptedWorkers, count: i32, delay: Duration) {
    site.killers = (0..count).map(|index| (index, delay)).collect();
    site.restart_all();
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_all_shards_are_served_soon_after_a_bad_release_is_rolled_back() {
    for workers in [1, 4] {
        for delay in [0, 1, 4, 7].map(Duration::from_secs) {
            let mut site = ScriptedWorkers::new(24, workers);
            deploy(&mut site, 24, delay);
            site.run(2 * MINUTE);
            assert_eq!(site.quarantined(), [0; 0], "{workers} workers, {delay:?}");

            deploy(&mut site, 0, delay);
            site.run(RECOVERY_TIME);
            assert_eq!(site.unserved_shards(), [0; 0], "{workers} workers, {delay:?}");
        }
    }
}

#[test]
fn a_rollback_ends_the_quarantines_of_a_release_that_crashes_with_some_shards() {
    let mut site = ScriptedWorkers::new(12, 3);
    deploy(&mut site, 2, Duration::ZERO);
    site.run(3 * MINUTE);
    assert_eq!(site.quarantined(), [0, 1]);

    deploy(&mut site, 0, Duration::ZERO);
    site.run(RECOVERY_TIME);
    assert_eq!(site.unserved_shards(), [0; 0]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_shards_that_crash_are_found_in_a_cold_start_with_one_worker_and_as_the_majority() {
    for (workers, count) in [(1, 1), (4, 1), (1, 5), (4, 5)] {
        for delay in [Duration::ZERO, SECOND] {
            let mut site = ScriptedWorkers::new(8, workers);
            deploy(&mut site, count, delay);
            site.run(5 * MINUTE);

            let case = format!("{workers} workers, {delay:?}: {:?}", site.deaths);
            assert_eq!(site.quarantined(), Vec::from_iter(0..count), "{case}");
            assert_eq!(site.unserved_shards(), site.quarantined(), "{case}");
            assert!(site.deaths.values().all(|deaths| *deaths <= 5), "{case}");
        }
    }
}

#[test]
fn a_shard_crashes_at_most_three_workers_that_nobody_restarts() {
    for delay in [Duration::ZERO, SECOND] {
        let mut site = ScriptedWorkers::new(20, 5);
        site.has_supervisor = false;
        site.killers.insert(0, delay);
        site.workers.remove(&site.owner_of(0));
        site.run(90 * SECOND);

        assert_eq!((site.quarantined(), site.unserved_shards()), (vec![0], vec![0]), "{delay:?}");
        assert!(site.deaths[&0] <= 3);
    }
}

#[test]
fn a_worker_that_is_killed_once_is_not_ejected_and_gets_its_share() {
    let mut site = ScriptedWorkers::new(40, 4);
    let restarted = site.restart(2);
    for _ in 0..20 {
        site.run(SECOND);
        assert_eq!(site.ejected(), []);
    }
    assert!(site.shards_of(restarted) >= 9);
}

#[test]
fn restarts_overload_no_worker_while_others_have_room() {
    for restarted in [3..=4, 2..=4, 1..=4] {
        let mut site = ScriptedWorkers::new(80, 4);
        site.capacity = 30;
        for id in restarted {
            site.restart(id);
        }
        site.run(SESSION + 3 * SECOND);
        assert_eq!((site.overload_count, site.unserved_shards()), (0, vec![]));
    }
}

#[test]
fn a_declared_limit_holds_in_failovers_drains_and_new_topics() {
    let mut site = ScriptedWorkers::new(80, 4);
    site.capacity = 30;
    site.max_shards = 30;
    site.restart_all();
    site.run(RECOVERY_TIME);

    site.workers.remove(&5);
    site.set(6, Behaviour::Leaves);
    site.run(RECOVERY_TIME);
    let unserved = site.unserved_shards();
    assert_eq!((site.overload_count, unserved.len()), (0, 20));
    assert!(site.cluster.failure(unserved[0]).unwrap().reason.starts_with("capacity is missing"));

    let new = site.add(Behaviour::Good);
    site.run(3 * SECOND);
    assert_eq!(site.unserved_shards(), [0; 0]);

    for name in ["partly-placed", "not-placed"] {
        assert_eq!(site.cluster.create(name, 15, 1), ErrorCode::None);
        assert_eq!([7, 8, new].map(|id| site.shards_of(id)), [30; 3]);
    }
}

#[test]
fn repeated_cuts_and_restarts_of_all_workers_eject_none() {
    let mut site = ScriptedWorkers::new(12, 3);
    for is_cut in [true, true, false, false, false] {
        if is_cut {
            site.cluster.run(2 * SESSION, &[]);
        } else {
            site.restart_all();
        }
        site.run(RECOVERY_TIME);
        assert_eq!((site.ejected(), site.unserved_shards()), (vec![], vec![]));
    }
}

#[test]
fn only_a_good_worker_passes_its_trial_even_with_one_shard_and_a_paused_balancer() {
    use Behaviour::{FailsToOpen, Good, HangsInOpen, ReadOnly};

    for behaviour in [Good, FailsToOpen, HangsInOpen, ReadOnly] {
        let mut site = ScriptedWorkers::new(1, 3);
        assert!(site.unready.is_empty());
        site.set_config("", "quorate.balancer.paused", "true");

        let new = site.add(behaviour);
        site.run(2 * MINUTE);
        assert_eq!(site.unready.contains(&new), behaviour != Good, "{behaviour:?}");
    }
}

#[test]
fn a_corrupt_shard_does_not_keep_a_good_worker_from_passing_its_trial() {
    for shards in [1, 8] {
        let mut site = ScriptedWorkers::new(shards, 2);
        site.corrupt.insert(0);
        site.restart(site.owner_of(0));
        site.run(MINUTE);

        let new = site.add(Behaviour::Good);
        site.run(10 * SECOND);
        assert!(!site.unready.contains(&new), "{shards} shards");
    }
}

#[test]
fn an_outage_of_the_storage_lets_no_worker_pass_its_trial() {
    let mut site = ScriptedWorkers::new(4, 2);
    site.corrupt.extend(0..4);
    site.restart_all();
    site.run(30 * SECOND);

    let new = site.add(Behaviour::FailsToOpen);
    site.run(10 * SECOND);
    assert!(site.unready.contains(&new));
}

#[test]
fn an_ejection_ends_while_the_balancer_is_paused() {
    let mut site = ScriptedWorkers::new(8, 2);
    site.set_config("", "quorate.balancer.paused", "true");
    site.set(2, Behaviour::ReadOnly);
    site.run(15 * SECOND);
    assert_eq!(site.ejected().len(), 1);

    site.set(2, Behaviour::Good);
    site.run(MINUTE);
    assert_eq!(site.ejected(), []);
}

#[test]
fn a_rollback_ends_a_quarantine_that_the_bad_rollout_has_repeated() {
    let mut site = ScriptedWorkers::new(9, 3);
    for _ in 0..2 {
        deploy(&mut site, 1, Duration::ZERO);
        site.run(90 * SECOND);
        assert_eq!(site.quarantined(), [0]);
    }

    deploy(&mut site, 0, Duration::ZERO);
    site.run(RECOVERY_TIME);
    assert_eq!(site.unserved_shards(), [0; 0]);
}

#[test]
fn a_shard_that_kills_is_separated_from_its_group_while_its_worker_is_demoted() {
    let mut site = ScriptedWorkers::new(2, 2);
    deploy(&mut site, 2, SECOND);
    site.run(90 * SECOND);

    // The next release repairs only shard 1.
    deploy(&mut site, 1, SECOND);
    for _ in 0..200 {
        if !site.unserved_shards().contains(&1) {
            break;
        }
        site.run(SECOND / 2);
    }

    for id in Vec::from_iter(site.workers.keys().copied()) {
        if site.shards_of(id) > 0 {
            site.set_config(&id.to_string(), "quorate.mark", "demote");
        }
    }
    site.run(2 * MINUTE);
    assert_eq!(site.quarantined(), [0]);
    assert_eq!(site.unserved_shards(), [0]);
}
