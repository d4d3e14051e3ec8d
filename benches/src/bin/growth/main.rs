//! Times the features that no other benchmark covers, at a usual size and at ten times that size.
//!
//! Each row prints both costs and their ratio. A growth well above ten, or above one for an
//! operation that should not depend on the size, is a gap.
#![allow(clippy::disallowed_methods)] // It reads the clock.

mod cluster;
mod commands;
mod library;

use std::path::PathBuf;
use std::time::Instant;

use clap::Parser;

/// The costs of a scenario at one size: each has a name with its unit, and a value.
type Costs = Vec<(&'static str, f64)>;

type Scenario = fn(&Args, usize) -> anyhow::Result<Costs>;

/// Each scenario with the unit of its size, and the usual size.
const SCENARIOS: [(&str, &str, usize, Scenario); 8] = [
    ("tiny", "topics", 1, commands::tiny_cluster),
    ("topics", "topics", 2_000, commands::many_topics),
    ("names", "partitions", 3_000, commands::long_names),
    ("consumer", "partitions", 500, commands::consumer),
    ("plans", "partitions", 20_000, library::plans),
    ("deletion", "shards", 99_000, library::deletion),
    ("tables", "entries", 100_000, library::tables),
    ("stored-raft", "batches", 20_000, library::stored_raft),
];

#[derive(Parser)]
struct Args {
    /// The scenarios [default: all].
    #[arg(value_parser = SCENARIOS.map(|(name, ..)| name))]
    only: Vec<String>,
    /// The program `quorate`.
    #[arg(long, default_value = "target/release/quorate")]
    binary: PathBuf,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    println!("| scenario | cost | usual size | ten times | growth |\n|---|---|--:|--:|--:|");

    for (name, unit, size, run) in SCENARIOS {
        if !args.only.is_empty() && !args.only.iter().any(|wanted| wanted == name) {
            continue;
        }
        let usual = run(&args, size)?;
        let large = run(&args, 10 * size)?;
        for ((cost, usual), (_, large)) in usual.into_iter().zip(large) {
            let growth = large / usual;
            println!("| {name}, {size} {unit} | {cost} | {usual:.2} | {large:.2} | {growth:.1} |");
        }
    }
    Ok(())
}

/// The milliseconds that `work` takes, and its result.
fn timed<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(f64, T)> {
    let started_at = Instant::now();
    let result = work()?;
    Ok((started_at.elapsed().as_secs_f64() * 1000.0, result))
}

/// The median milliseconds of three runs.
fn median_ms<T>(mut work: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<f64> {
    // A result can hold a lock, so each is dropped before the next run.
    let mut run = || timed(&mut work).map(|(ms, _)| ms);
    let mut times = [run()?, run()?, run()?];
    times.sort_by(f64::total_cmp);
    Ok(times[1])
}
