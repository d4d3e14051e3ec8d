//! The core of `quorate::store` in the simulator with data.

use std::ops::RangeInclusive;

use quorate_sim::RunOptions;
use quorate_sim::data::{DataStats, Disaster, run_store, run_store_with_disaster};

fn options(steps: u32) -> RunOptions {
    let mut options = RunOptions::default();
    options.steps = steps;
    options
}

/// Every second pair of seeds has unsafe settings, and every second seed has states.
fn check_histories(seeds: RangeInclusive<u64>, has_repair: bool) -> Vec<DataStats> {
    let check = |seed| {
        let mut options = options(10);
        options.has_unsafe_settings = seed % 4 >= 2;
        options.has_repair = has_repair;
        options.has_states = seed % 2 == 0;
        let report = run_store(seed, options);
        assert!(report.violation.is_none(), "{report}");
        report.stats
    };
    let stats: Vec<_> = seeds.map(check).collect();

    // Runs without any activity would prove nothing.
    assert!(stats.iter().any(|run| run.acknowledged > 32 && run.consumed > 32));
    stats
}

#[test]
fn histories_of_the_store_violate_no_invariant() {
    check_histories(1..=2, false);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_histories_of_the_store_violate_no_invariant_with_more_seeds() {
    let stats = check_histories(3..=24, false);
    assert!(stats.iter().any(|run| run.unclean_elections > 0));
    assert!(stats.iter().any(|run| run.snapshots > 0));
    assert!(stats.iter().any(|run| run.rebuilt_replicas > 0));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_histories_of_the_store_with_deaths_and_drains_violate_no_invariant() {
    let stats = check_histories(1..=4, true);
    assert!(stats.iter().any(|run| run.replaced_replicas > 0));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_store_loses_no_write_in_a_disaster() {
    for (seed, &disaster) in (1..).zip(Disaster::ALL) {
        let report = run_store_with_disaster(seed, options(2), disaster);
        assert!(report.violation.is_none(), "{report}");
    }
}

#[test]
fn a_seed_repeats_its_history_of_the_store() {
    let hash = || run_store(1, options(2)).history_hash;
    assert_eq!(hash(), hash());
}
