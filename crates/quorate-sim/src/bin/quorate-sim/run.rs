//! `quorate-sim run`: runs seeds on all cores, a given number of them or for a given time.

use std::fmt::Display;
use std::num::NonZero;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use parking_lot::Mutex;
use quorate_sim::__private::Counters;
use quorate_sim::kafka::{self, shards};
use quorate_sim::{EventCounts, Interruption, InterruptionKind, RunOptions, RunReport};
use serde::Serialize;

/// The number of histories between two lines of progress.
const PROGRESS_INTERVAL: u64 = 2_000;

#[derive(Args)]
pub struct RunArgs {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Run as many seeds as possible in this time, and print only those that fail.
    #[arg(long, conflicts_with = "seeds")]
    seconds: Option<u64>,
    /// The number of faults in each run.
    #[arg(long, default_value_t = RunOptions::default().steps)]
    steps: u32,
    /// The number of brokers; by default the seed decides.
    #[arg(long)]
    brokers: Option<usize>,
    /// Let every third fault be an operator error: an emptied disk, an old copy of a directory, or
    /// swapped addresses. Without --shards, voters are removed at any time.
    #[arg(long)]
    operator_errors: bool,
    /// Run workers with shards instead of brokers. Every fourth seed ends with a disaster recovery.
    #[arg(long, conflicts_with = "brokers")]
    shards: bool,
    /// End each run with shards with the liveness phase, in which faults last and no operator
    /// helps.
    #[arg(long, requires = "shards")]
    liveness: bool,
    /// Add a fault that hits all workers, such as a bad release. All shards must be served soon
    /// after it.
    #[arg(long, requires = "shards")]
    common_cause: bool,
    /// End with links or disks that stay slow. Work must complete, without sending much twice.
    #[arg(long, requires = "shards", conflicts_with_all = ["liveness", "common_cause"])]
    slowness: bool,
    /// Repeat each history with one more fault at each event before the faults end: a killed
    /// process, a power failure, a delay. Only failures are printed.
    #[arg(long)]
    interrupt_every_event: bool,
    /// One more fault at the event with that number, such as `1200:kill`, `1200:power-loss` or
    /// `1200:late`.
    #[arg(long, value_name = "EVENT:KIND", conflicts_with = "interrupt_every_event")]
    interrupt: Option<Interruption>,
    /// The number of parallel runs; by default one for each core.
    #[arg(long)]
    threads: Option<NonZero<usize>>,
    /// Print a JSON object for each seed, and a summary.
    #[arg(long)]
    json: bool,
    /// Print the trace of each seed.
    #[arg(long)]
    trace: bool,
}

/// The result of one seed.
struct Outcome {
    has_violation: bool,
    counts: EventCounts,
    /// The trace, and the report in the requested format.
    lines: Vec<String>,
}

/// The sums over all seeds.
#[derive(Default)]
struct SeedTotals {
    histories: u64,
    violations: u64,
    events: u64,
}

#[expect(clippy::disallowed_methods, reason = "measures the speed of the simulation")]
pub fn run_seeds(args: &RunArgs) -> ExitCode {
    let mut options = RunOptions::default();
    options.steps = args.steps;
    options.trace = args.trace;
    options.broker_count = args.brokers;
    options.interruption = args.interrupt;
    options.has_operator_errors = args.operator_errors;
    options.has_liveness_phase = args.liveness;
    options.has_common_cause_phase = args.common_cause;
    options.has_slowness_phase = args.slowness;

    let start = Instant::now();
    let (end, until) = match args.seconds {
        Some(seconds) => (u64::MAX, Some(start + Duration::from_secs(seconds))),
        None => (args.seed.saturating_add(args.seeds), None),
    };

    let seeds = args.seed..end;
    let planned: Box<dyn Iterator<Item = (u64, RunOptions)> + Send + '_> =
        if args.interrupt_every_event {
            Box::new(seeds.flat_map(move |seed| interrupted_runs(args, seed, options)))
        } else {
            Box::new(seeds.map(move |seed| (seed, options)))
        };
    let runs = Mutex::new(planned);

    let only_failures = args.seconds.is_some() || args.interrupt_every_event;
    let totals = Mutex::new(SeedTotals::default());
    let work = || {
        while until.is_none_or(|until| Instant::now() < until) {
            let next = runs.lock().next();
            let Some((seed, options)) = next else {
                break;
            };
            let outcome = run_seed(args, seed, options);

            // Locked while a report is printed, so that its lines stay together.
            let mut totals = totals.lock();
            totals.histories += 1;
            totals.violations += u64::from(outcome.has_violation);
            totals.events += outcome.counts.events;
            if !only_failures || outcome.has_violation {
                outcome.lines.iter().for_each(|line| println!("{line}"));
            }

            let SeedTotals { histories, violations, .. } = *totals;
            if histories.is_multiple_of(PROGRESS_INTERVAL) {
                let seconds = start.elapsed().as_secs();
                eprintln!("after {seconds} s: {histories} histories, {violations} violations");
            }
        }
    };

    let cores = thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
    thread::scope(|scope| {
        for _ in 0..args.threads.unwrap_or(cores).get() {
            scope.spawn(work);
        }
    });

    let totals = totals.into_inner();
    let seconds = start.elapsed().as_secs_f64();
    print_summary(&totals, seconds, cpu_seconds(), args.json);
    ExitCode::from(u8::from(totals.violations > 0))
}

/// The history of a seed with each interruption at each of its events.
fn interrupted_runs(
    args: &RunArgs,
    seed: u64,
    options: RunOptions,
) -> impl Iterator<Item = (u64, RunOptions)> + Send {
    let mut untraced = options;
    untraced.trace = false;
    let events = run_seed(args, seed, untraced).counts.events_before_recovery;
    let interruptions = (0..events)
        .flat_map(|event| InterruptionKind::ALL.map(|kind| Interruption { event, kind }));
    interruptions.map(move |one| {
        let mut interrupted = options;
        interrupted.interruption = Some(one);
        (seed, interrupted)
    })
}

fn run_seed(args: &RunArgs, seed: u64, mut options: RunOptions) -> Outcome {
    if !args.shards {
        return describe(args, kafka::run(seed, options));
    }

    options.reuses_topic_names = true;
    options.has_disaster = seed.is_multiple_of(4);
    let counters = if seed % 8 == 5 { Counters::idle() } else { Counters::default() };
    describe(args, shards::run(seed, options, counters))
}

fn describe(args: &RunArgs, mut report: RunReport<impl Display + Serialize>) -> Outcome {
    let has_violation = report.violation.is_some();

    let mut lines = std::mem::take(&mut report.lines);
    lines.push(if args.json { report.json() } else { report.to_string() });
    if has_violation && !args.trace && !args.json {
        let command = "cargo run -p quorate-sim -F cli -- run";
        let workload = if args.shards { " --shards" } else { "" };
        lines.push(format!("  replay: {command}{workload} {}", report.replay_arguments()));
    }
    Outcome { has_violation, counts: report.counts, lines }
}

/// The CPU time of this process in user mode. Only Linux has this file.
fn cpu_seconds() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name, which is in parentheses, is the second field; the time is the 14th, in 1/100 s.
    let (_, fields) = stat.rsplit_once(") ")?;
    let ticks: f64 = fields.split(' ').nth(11)?.parse().ok()?;
    Some(ticks / 100.0)
}

/// The totals of all seeds in JSON.
#[derive(Serialize)]
struct SummaryJson {
    events_per_s: u64,
    histories: u64,
    histories_per_cpu_s: Option<f64>,
    seconds: f64,
    violations: u64,
}

fn print_summary(totals: &SeedTotals, seconds: f64, cpu_seconds: Option<f64>, as_json: bool) {
    let SeedTotals { histories, violations, events } = totals;
    let events_per_s = (*events as f64 / seconds).round();
    let histories_per_cpu_s =
        cpu_seconds.map(|cpu| (*histories as f64 / cpu * 10.0).round() / 10.0);
    if as_json {
        let line = SummaryJson {
            histories: *histories,
            violations: *violations,
            events_per_s: events_per_s as u64,
            histories_per_cpu_s,
            seconds,
        };
        println!("{}", serde_json::to_string(&line).expect("it contains only numbers"));
    } else if *histories > 1 {
        println!(
            "{histories} histories, {violations} violations, {events_per_s} events/s in {seconds:.1} s"
        );
    }
}
