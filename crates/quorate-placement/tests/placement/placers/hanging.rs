//! For a placer that does not return, the suite prints the input and ends the process.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use quorate_placement::conformance::PlacerSuite;
use quorate_placement::{PlacementSpec, ReplicaPlacer, UsableBroker};
use quorate_types::Rng;

use super::check_with_proptest;
use super::faulty::{FnPlacer, PlacementResult, racks};
use super::sound::{SsdOnly, ssd_suite};

/// Tells a child process which check to run.
const MODE_VARIABLE: &str = "QUORATE_TEST_HANGING_PLACER";

/// Draws brokers until one is in an unused rack, which never happens if there are too few racks.
fn draw_until_a_broker_fits(
    rng: &mut Rng,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> PlacementResult {
    let factor = spec.validate(brokers)?;
    let sorted = Vec::from_iter(racks(brokers).into_values().flatten());

    let place_partition = |_| {
        let mut used_racks = BTreeSet::new();
        let mut replicas = Vec::new();
        for _ in 0..100_000 {
            let broker = sorted[rng.index(sorted.len())];
            if !(replicas.is_empty() && broker.fenced) && used_racks.insert(&broker.rack) {
                replicas.push(broker.id);
            }
            if replicas.len() == factor {
                return replicas;
            }
        }

        // The parent needs the true input, and the test harness would capture `println!`.
        let mut stdout = io::stdout();
        writeln!(stdout, "\nexpect: {spec:?}").unwrap();
        for broker in brokers {
            writeln!(stdout, "expect: broker {} in rack", broker.id).unwrap();
        }

        // Further draws would only keep a processor busy.
        loop {
            thread::park();
        }
    };
    Ok((0..spec.partitions).map(place_partition).collect())
}

fn run_child(mode: &str) {
    let placer = FnPlacer(draw_until_a_broker_fits);
    let (suite, placer): (_, &dyn ReplicaPlacer) = if mode.contains("labels") {
        (ssd_suite(), &SsdOnly(&placer))
    } else {
        (PlacerSuite::new(), &placer)
    };

    // The placer also chooses fenced followers, which would end proptest's run early.
    let suite = suite.required_only().time_limit(Duration::from_secs(2));
    let _ = if mode.contains("proptest") {
        check_with_proptest(&suite, placer)
    } else {
        suite.check(placer)
    };
}

#[test]
fn a_hanging_placer_ends_the_process_with_its_input() {
    if let Ok(mode) = env::var(MODE_VARIABLE) {
        return run_child(&mode);
    }

    let children = ["check", "check with labels", "proptest", "proptest with labels"].map(|mode| {
        let child = Command::new(env::current_exe().unwrap())
            .arg("a_hanging_placer_ends_the_process_with_its_input")
            .env(MODE_VARIABLE, mode)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        (mode, child.unwrap())
    });

    for (mode, child) in children {
        let output = child.wait_with_output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(101), "{mode}: {stderr}");
        assert!(stderr.contains("The placer has not returned within"), "{mode}: {stderr}");
        assert_eq!(stderr.contains("disk=ssd"), mode.contains("labels"), "{mode}: {stderr}");

        let input = Vec::from_iter(stdout.lines().filter_map(|line| line.strip_prefix("expect: ")));
        assert!(!input.is_empty(), "{mode}: {stdout}");
        assert!(input.iter().all(|text| stderr.contains(text)), "{mode}: {stdout}{stderr}");
    }
}
