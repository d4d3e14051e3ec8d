//! A run is determined by its seed.

use quorate_sim::kafka::run;
use quorate_sim::{Interruption, InterruptionKind, RunOptions};

fn check_same_history(last_seed: u64) {
    for seed in 900..=last_seed {
        let one = run(seed, RunOptions::default());
        let other = run(seed, RunOptions::default());
        assert_eq!(one.history_hash, other.history_hash, "seed {seed}");
        assert_eq!(one.counts, other.counts, "seed {seed}");
    }
}

#[test]
fn the_same_seed_gives_the_same_history() {
    check_same_history(900);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_same_seed_gives_the_same_history_with_more_seeds() {
    check_same_history(903);
}

#[test]
fn another_seed_gives_another_history() {
    let mut options = RunOptions::default();
    options.steps = 2;
    assert_ne!(run(1, options).history_hash, run(2, options).history_hash);
}

#[test]
fn the_trace_does_not_change_the_history() {
    let mut options = RunOptions::default();
    options.steps = 4;
    let silent = run(905, options);
    options.trace = true;
    let traced = run(905, options);
    assert_eq!(silent.history_hash, traced.history_hash);
    assert!(silent.lines.is_empty());
    let text = traced.lines.join("\n");
    for word in
        ["active controller in epoch", "requests", "create c101.t1", "all faults are healed"]
    {
        assert!(text.contains(word), "{word} is missing");
    }
}

#[test]
fn a_report_as_json_has_the_seed() {
    let mut options = RunOptions::default();
    options.steps = 1;
    let json: serde_json::Value = serde_json::from_str(&run(906, options).json()).expect("JSON");
    assert_eq!(json["seed"], 906);
    assert_eq!(json["ok"], true);
    assert_eq!(json["replay"], serde_json::Value::Null);
}

#[test]
fn an_interruption_is_one_more_fault_at_its_event() {
    let mut options = RunOptions::default();
    options.steps = 1;
    options.trace = true;
    let undisturbed = run(907, options);
    let event = undisturbed.counts.events_before_recovery / 2;
    for kind in InterruptionKind::ALL {
        let interruption = Interruption { event, kind };
        options.interruption = Some(interruption);
        let report = run(907, options);
        assert!(report.violation.is_none(), "{interruption}: {report}");
        let first = report.lines.iter().position(|line| line.contains("is interrupted"));
        let first = first.expect("the interruption is in the trace");
        // A crash has a line of its own before that.
        assert_eq!(report.lines[..first - 1], undisturbed.lines[..first - 1], "{interruption}");
        assert_eq!(interruption.to_string().parse(), Ok(interruption));
    }
}
