//! Events with workers that half work, and how many shards are unserved meanwhile. Nobody
//! intervenes.
//!
//! Each event has a cluster of its own, with its own loopback addresses and directory, so several
//! can run side by side. Usually four healthy workers serve 1,000 shards, with a warm-up of 200 ms
//! and a session timeout of 3 s. Clients send 200 requests a second, or 1,000 where a goal depends
//! on the requests. Downtime is measured in shard-seconds: ten shards that are unserved for 3 s add
//! up to 30 shard-seconds.
//!
//! An event's name begins with the number of its row in this list of events and goals:
//!
//! 1. Four workers join whose storage is read-only or hangs. Two minutes may have 300 unserved
//!    shard-seconds, and 10 shards may be interrupted for over a second. With a failover of the
//!    controllers, 20 shards may be interrupted.
//! 2. After such a join, a good worker leaves or is killed. Its shards must be open 2 s after its
//!    leave began or its session ended.
//! 3. The storage of row 1 is repaired. Those workers must have their share within 120 s.
//! 4. A worker's writes begin to fail, and it releases its shards. Each shard must be served 2 s
//!    after its release, and only trials may go back to the worker.
//! 5. A fifth worker crashes every 3 s or 10 s. No shard may be quarantined. The two minutes after
//!    its second lost session may have 600 unserved shard-seconds.
//! 6. One shard, or each of three, kills the workers that open it. Such a shard must be quarantined
//!    and named after at most 5 deaths, and no other shard may be quarantined.
//! 7. 200 shards open on one disk that needs 170 ms for each. All must be open within 80 s.
//! 8. A fifth worker joins, and the shards report either their request rates or 0. The workers must
//!    become even within 10 %, with at most 1.3 times the fewest moves. A shard receives only about
//!    one request a second, so the balancer makes its last moves as the noisy averages converge.
//! 9. The same happens with 200,000 shards, simulated rates, no warm-up and default settings. The
//!    workers must be even within 60 s.
//! 10. No worker is left, opens fail or hang, or no worker has a lease. After the session timeout
//!     and 10 s, `health` must name the shards and the reason.
//! 11. A release crashes all workers for two minutes, and is rolled back. All shards must be served
//!     within 20 s. That usually takes over 10 s, because the controller waits that long without a
//!     crash before it opens all suspects.
//! 12. A worker is killed once, and restarts. It must not be ejected, and must have its share
//!     within 20 s.
//! 13. Four workers have 20 shards each and die above 30. After two or all have restarted, no
//!     further worker may die. If they declare their limit and two stay away, `health` must name
//!     the missing capacity.
//! 14. All workers lose the controllers for three minutes, and a router restarts. Only writes that
//!     are in flight afterwards may fail. The history must be linearizable, and no worker may be
//!     ejected.
//! 15. A rollout of workers whose `open` fails or hangs must stop at the first worker. A good
//!     release must replace all workers, also in an empty cluster and beside a corrupt shard.
//!
//! The goals need a controller that has enough CPU. When several debug clusters share one core,
//! healthy workers lose their leases, and rows 11 and 13 can miss their goals.

mod common_causes;
mod cut;
mod goals;
mod proxy;
mod traffic;
mod watched_cluster;
pub mod worker;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

use anyhow::ensure;
use serde_json::{Value, json};

use self::goals::{Action, Figure, Outage};
use self::watched_cluster::{CHART_INTERVAL, Layout, Restart, WatchedCluster};
use self::worker::{Fault, Loads};
use crate::processes::Setup;

/// An event with more shards needs the whole machine.
const MAX_SHARED_SHARDS: usize = 10_000;

/// The goals of small events depend on their exact number of shards.
const MAX_UNSHRUNK_SHARDS: usize = 100;

#[derive(clap::Args)]
pub struct Options {
    /// Runs only the events whose name begins with one of these
    filters: Vec<String>,
    /// How many events run side by side. Those with 200,000 shards run alone, after the others
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Stores the figures and the data of the chart in this file. It keeps the events that do not
    /// run
    #[arg(long)]
    results: Option<PathBuf>,
    /// How long a lasting fault is watched. The goals are for the default
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Divides the shards and the requests by this, to try the events with a debug build. The goals
    /// are for 1
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=20))]
    shrink: u8,
    /// Prints the names of the events
    #[arg(long)]
    list: bool,
}

struct Event {
    name: String,
    layout: Layout,
    action: Action,
}

fn all_events() -> Vec<Event> {
    let setup = Setup {
        network: 0,
        is_isolated: false,
        has_proxies: false,
        session: Duration::from_secs(3),
        warm_up: Duration::from_millis(200),
        has_lease: true,
        has_shared_directory: false,
    };
    let usual = Layout {
        setup,
        worker_count: 4,
        shard_count: 1000,
        has_rule: false,
        capacity: None,
        max_shards: None,
        loads: Loads::None,
        requests_per_second: 200,
        sample_interval: Duration::from_millis(50),
    };
    let with_rule = Layout { has_rule: true, ..usual };
    let busy = Layout { requests_per_second: 1000, ..usual };

    let mut events = Vec::new();
    let mut add = |name: &str, mut layout: Layout, action: Action| {
        layout.setup.network = 1 + events.len() as u8;
        events.push(Event { name: name.to_owned(), layout, action });
    };

    // Row 3 is the second half of each of these.
    let faults = [("read-only", Fault::ReadOnly), ("open-hangs", Fault::HangingOpens)];
    let join = |fault: &Fault, has_failover| Action::BrokenWorkersJoin {
        fault: fault.clone(),
        has_failover,
    };
    for (name, fault) in &faults {
        add(&format!("1-{name}"), usual, join(fault, false));
        add(&format!("1-{name}-rule"), with_rule, join(fault, false));
        add(&format!("1-{name}-failover"), usual, join(fault, true));
    }
    add("1-prepare-hangs", usual, join(&Fault::Hanging, false));
    add("1-writes-fail", busy, join(&Fault::FailingWrites, false));

    for (end, signal) in [("leave", "TERM"), ("kill", "KILL")] {
        let stop = |fault: &Fault| Action::GoodWorkerStops { fault: fault.clone(), signal };
        for (name, fault) in &faults {
            add(&format!("2-{end}-{name}"), usual, stop(fault));
            add(&format!("2-{end}-{name}-rule"), with_rule, stop(fault));
        }
        add(&format!("2-{end}-prepare-hangs"), usual, stop(&Fault::Hanging));
    }

    add("4-writes-fail", busy, Action::WritesFail);
    for seconds in [3, 10] {
        let period = Duration::from_secs(seconds);
        add(&format!("5-crash-every-{seconds}s"), usual, Action::CrashLoop { period });
    }
    add("6-one-deadly-shard", usual, Action::DeadlyShards { count: 1 });
    add("6-three-deadly-shards", usual, Action::DeadlyShards { count: 3 });

    let without_warm_up = Setup { warm_up: Duration::ZERO, ..setup };
    let two_workers = Layout { setup: without_warm_up, worker_count: 2, shard_count: 400, ..usual };
    add("7-slow-disk", two_workers, Action::SlowDisk);

    let even_within = |seconds| Action::WorkerJoins { time_max: Duration::from_secs(seconds) };
    add("8-join-rates", Layout { loads: Loads::Requests, ..busy }, even_within(120));
    add("8-join-idle", Layout { loads: Loads::Zero, ..usual }, even_within(120));

    let large = Layout {
        setup: Setup { session: Duration::from_secs(9), ..without_warm_up },
        shard_count: 200_000,
        sample_interval: CHART_INTERVAL,
        ..usual
    };
    add("9-large-rates", Layout { loads: Loads::SimulatedRequests, ..large }, even_within(60));
    add("9-large-idle", Layout { loads: Loads::Zero, ..large }, even_within(60));

    add("10-no-worker", usual, Action::Outage(Outage::NoWorker));
    add("10-opens-fail", usual, Action::Outage(Outage::OpensFail));
    add("10-opens-hang", usual, Action::Outage(Outage::OpensHang));
    let proxied = Layout { setup: Setup { has_proxies: true, ..setup }, ..busy };
    add("10-no-lease", proxied, Action::Outage(Outage::NoLease));

    add_crashes(&mut add, usual);
    let setup = Setup { has_proxies: true, has_shared_directory: true, ..setup };
    let stores = Layout { setup, shard_count: 8, requests_per_second: 0, ..usual };
    add("14-workers-cut-off", stores, Action::WorkersCutOff);
    add_rollouts(&mut add, usual);
    events
}

fn add_crashes(add: &mut impl FnMut(&str, Layout, Action), usual: Layout) {
    let soon = Restart::After(Duration::from_secs(1));
    for shard_count in [48, 1000] {
        for (time, fault) in [("in", Fault::CrashInOpen), ("after", Fault::CrashAfterOpen)] {
            for (suffix, restart) in [("", soon), ("-backoff", Restart::WithBackoff)] {
                let name = format!("11-{shard_count}-crash-{time}-open{suffix}");
                let action = Action::BadRelease { fault: fault.clone(), restart };
                add(&name, Layout { shard_count, ..usual }, action);
            }
        }
    }
    add("12-one-kill", usual, Action::OneKill);

    let tight = Layout { shard_count: 80, capacity: Some(30), ..usual };
    let limited = Layout { max_shards: tight.capacity, ..tight };
    let crash = |count, restart| Action::CrashesNearCapacity { count, restart };
    add("13-two-restart", tight, crash(2, soon));
    add("13-all-restart", tight, crash(4, soon));
    add("13-limit-all-restart", limited, crash(4, soon));
    add("13-limit-two-stay-away", limited, crash(2, Restart::Never));
}

fn add_rollouts(add: &mut impl FnMut(&str, Layout, Action), usual: Layout) {
    let small = Layout { shard_count: 48, ..usual };
    let two_shards = Layout { shard_count: 2, ..usual };
    let empty = Layout { shard_count: 0, requests_per_second: 0, ..usual };

    let bad = |fault, is_paused| Action::BadRollout { fault, is_paused };
    add("15-open-fails", small, bad(Fault::ReadOnly, false));
    add("15-open-hangs", small, bad(Fault::HangingOpens, false));
    add("15-open-fails-paused", small, bad(Fault::ReadOnly, true));
    add("15-open-fails-two-shards", two_shards, bad(Fault::ReadOnly, false));

    let good = |fault, is_paused| Action::GoodRollout { fault, is_paused };
    add("15-good", small, good(Fault::None, false));
    add("15-good-paused", small, good(Fault::None, true));
    add("15-good-two-shards", two_shards, good(Fault::None, false));
    add("15-good-empty", empty, good(Fault::None, false));
    add("15-good-corrupt-shard", small, good(Fault::CorruptShard(0), false));
}

/// Runs the events. Returns whether all have met their goals.
pub fn run(options: &Options) -> anyhow::Result<bool> {
    let mut events = all_events();
    if !options.filters.is_empty() {
        events.retain(|event| options.filters.iter().any(|filter| event.name.starts_with(filter)));
    }
    ensure!(!events.is_empty(), "no event has such a name; see `shard_load events --list`");
    if options.list {
        events.iter().for_each(|event| println!("{}", event.name));
        return Ok(true);
    }

    let (shared, alone): (Vec<_>, Vec<_>) =
        events.iter().partition(|event| event.layout.shard_count <= MAX_SHARED_SHARDS);
    let missed = Mutex::new(Vec::new());
    for (events, job_count) in [(shared, options.jobs), (alone, 1)] {
        let queue = Mutex::new(events.into_iter());
        let next_event = || queue.lock().unwrap().next();
        let job = || {
            while let Some(event) = next_event() {
                let is_met = run_event(event, options).unwrap_or_else(|error| {
                    println!("{}\n  FAILED  {error:#}", event.name);
                    false
                });
                missed.lock().unwrap().extend((!is_met).then_some(event.name.as_str()));
            }
        };
        thread::scope(|scope| (0..job_count).for_each(|_| drop(scope.spawn(job))));
    }

    let missed = missed.into_inner().unwrap();
    println!("{} of {} events have met their goals", events.len() - missed.len(), events.len());
    if !missed.is_empty() {
        println!("missed: {}", missed.join(" "));
    }
    Ok(missed.is_empty())
}

/// Runs an event on a runtime of its own, and prints its figures. Returns whether it has met its
/// goals.
fn run_event(event: &Event, options: &Options) -> anyhow::Result<bool> {
    let mut layout = event.layout;
    if layout.shard_count > MAX_UNSHRUNK_SHARDS {
        layout.shard_count /= usize::from(options.shrink);
    }
    layout.requests_per_second /= u32::from(options.shrink);

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut cluster = runtime.block_on(WatchedCluster::start(layout))?;
    let span = Duration::from_secs(options.seconds);
    let figures = runtime.block_on(event.action.clone().run(&mut cluster, span))?;

    // The chart goes on until after the end.
    runtime.block_on(cluster.watch(2 * CHART_INTERVAL))?;

    let mut text = event.name.clone();
    for Figure { name, result, goal, is_met } in &figures {
        let verdict = if *is_met { "ok" } else { "MISSED" };
        write!(text, "\n  {verdict:<7} {name}: {result} (goal: {goal})")?;
    }
    let is_met = figures.iter().all(|figure| figure.is_met);
    if !is_met {
        write!(text, "\n          the logs are in {}", cluster.cluster.keep_directory().display())?;
    }
    println!("{text}");

    if let Some(path) = &options.results {
        let interval_ms = CHART_INTERVAL.as_millis();
        let result =
            json!({ "figures": figures, "interval_ms": interval_ms, "unserved": cluster.chart });
        store_result(path, &event.name, result)?;
    }
    Ok(is_met)
}

/// Replaces the line of one event in a JSON file.
fn store_result(path: &Path, name: &str, result: Value) -> anyhow::Result<()> {
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock().unwrap();

    let mut results: BTreeMap<String, Value> = match path.exists() {
        true => serde_json::from_slice(&fs::read(path)?)?,
        false => BTreeMap::new(),
    };
    results.insert(name.to_owned(), result);

    let lines =
        Vec::from_iter(results.iter().map(|(name, result)| format!("\"{name}\": {result}")));
    Ok(fs::write(path, format!("{{\n{}\n}}\n", lines.join(",\n")))?)
}
