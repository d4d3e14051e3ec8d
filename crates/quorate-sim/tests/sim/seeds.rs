//! Some hundred random clusters. A failure prints the command that repeats it.
//! `QUORATE_SIM_SEEDS=n` runs n seeds in each slow test, `QUORATE_SIM_FIRST=s` begins with another
//! seed.

use quorate_sim::RunOptions;
use quorate_sim::kafka::run;

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs one of four parts, which can run in parallel.
fn run_part(part: u64) {
    let seeds = env_number("QUORATE_SIM_SEEDS", 51);
    let first = env_number("QUORATE_SIM_FIRST", 1) + part * seeds;
    run_seeds(first, seeds);
}

fn run_seeds(first: u64, seeds: u64) {
    let options = RunOptions::default();
    let mut acknowledged = 0;
    let mut crashes = 0;
    let mut views = 0;
    for seed in first..first + seeds {
        let report = run(seed, options);
        if report.violation.is_some() {
            panic!("{report}\n  replay: quorate-sim run {}", report.replay_arguments());
        }
        acknowledged += report.stats.acknowledged;
        crashes += report.counts.crashes;
        views += report.stats.metadata_responses;
    }
    // Runs without any activity would prove nothing.
    assert!(
        acknowledged as u64 > seeds && crashes > seeds && views > seeds,
        "{acknowledged} {crashes} {views}"
    );
}

#[test]
fn the_first_seeds_violate_no_invariant() {
    run_seeds(1, 5);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_first_quarter_of_the_seeds_violates_no_invariant() {
    run_part(0);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_second_quarter_of_the_seeds_violates_no_invariant() {
    run_part(1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_third_quarter_of_the_seeds_violates_no_invariant() {
    run_part(2);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_last_quarter_of_the_seeds_violates_no_invariant() {
    run_part(3);
}

/// In the first, a controller is formatted as the only voter, and leads while it checks its peers.
/// In the second, two leaders begin the same epoch at different offsets.
#[test]
fn histories_that_have_escaped_the_comparison_of_logs_hold() {
    let mut options = RunOptions::default();
    options.has_operator_errors = true;
    for seed in [110_300, 218_040] {
        let report = run(seed, options);
        assert!(report.violation.is_none(), "{report}");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_operator_errors_violate_no_invariant() {
    let seeds = env_number("QUORATE_SIM_SEEDS", 51);
    let first = env_number("QUORATE_SIM_FIRST", 1);
    let mut options = RunOptions::default();
    options.has_operator_errors = true;

    let mut tolerated = 0;
    let mut conflicts = 0;
    for seed in first..first + seeds {
        let report = run(seed, options);
        if report.violation.is_some() {
            panic!("{report}\n  replay: quorate-sim run {}", report.replay_arguments());
        }
        tolerated +=
            u64::from(report.operator_errors > 0 && report.stats.recovered_after.is_some());
        conflicts += report.counts.diverged_logs;
    }
    assert!(tolerated > 0 && conflicts > 0, "{tolerated} {conflicts}");
}
