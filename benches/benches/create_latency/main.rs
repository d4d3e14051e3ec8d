//! The latency of creating a topic in a whole cluster, compared with the latency of its disk.
//!
//! Three controllers and three brokers run in this process, with loopback sockets and files in a
//! temporary directory. Creates and flushes are measured in turn, so both see the same load on the
//! machine. A create ends with its response, when the records are on the disks of a majority and
//! applied.
//!
//! The goals are a median create within 6 syncs, a start within 3 s, and 100 MB of resident memory
//! with 1,000 topics. The controllers share one disk, so a create waits for two syncs. The rest of
//! its latency is CPU time, so the ratio is higher on a faster disk. Most of the startup time is
//! the first election, which waits for Kafka's election timeout. Most of the memory consists of
//! unused parts of the huge pages that mimalloc requests.
//!
//! ```text
//! cargo bench -p quorate-benches --bench create_latency -- --max-ratio 6
//! ```
#![allow(clippy::disallowed_methods)] // This program waits and measures time.

mod cluster;
mod disk;
mod topic_creator;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Parser;
use quorate_benches::duration_stats::{DurationStats, Millis};
use quorate_benches::is_measuring;

use crate::cluster::Cluster;
use crate::disk::DiskProbe;
use crate::topic_creator::TopicCreator;

/// Compares the latency of creates with that of the disk.
#[derive(Debug, Parser)]
#[command(name = "create_latency")]
struct Args {
    /// Fail if the median create takes more than this many times the median flush.
    #[arg(long, value_name = "RATIO")]
    max_ratio: Option<f64>,

    /// The number of measured creates through a broker, and at the controller.
    #[arg(long, default_value_t = 300, value_name = "N")]
    creates: usize,

    /// The number of topics when memory is measured.
    #[arg(long, default_value_t = 1000, value_name = "N")]
    topics: usize,

    /// Create the temporary directory in this one, to measure its disk.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Set by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    // `cargo test --benches` runs this without `--bench`. There is nothing to test.
    if !is_measuring() {
        return ExitCode::SUCCESS;
    }
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("create_latency: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The measured durations.
#[derive(Debug, Default)]
struct Measured {
    flushes: Vec<Duration>,
    small_flushes: Vec<Duration>,
    through_broker: Vec<Duration>,
    at_controller: Vec<Duration>,
}

/// The number of measurements of one kind before the next kind follows.
const MEASUREMENTS_PER_ROUND: usize = 20;

/// The number of concurrent clients. Each creates one topic after the other.
const CLIENTS: usize = 16;

fn run(args: &Args) -> anyhow::Result<()> {
    let dir = match &args.dir {
        Some(dir) => tempfile::tempdir_in(dir),
        None => tempfile::tempdir(),
    };
    let dir = dir.context("cannot create a temporary directory")?;
    let mut probe = DiskProbe::new(dir.path(), 4096)?;
    // The size of a create. Most such writes stay within a block, which is faster on some file
    // systems.
    let mut small_probe = DiskProbe::new(dir.path(), 224)?;
    let start = Instant::now();
    let cluster = Cluster::start(dir.path(), Duration::from_secs(30))?;
    let ready = start.elapsed();

    let mut broker = TopicCreator::connect(&cluster.broker_address()?, "broker")?;
    let mut controller = TopicCreator::connect(cluster.active_controller_address(), "controller")?;
    // Warm up.
    broker.create_each(MEASUREMENTS_PER_ROUND)?;
    controller.create_each(MEASUREMENTS_PER_ROUND)?;
    let mut measured = Measured::default();
    while measured.at_controller.len() < args.creates {
        measured.flushes.extend(probe.flush_each(MEASUREMENTS_PER_ROUND)?);
        measured.small_flushes.extend(small_probe.flush_each(MEASUREMENTS_PER_ROUND)?);
        measured.through_broker.extend(broker.create_each(MEASUREMENTS_PER_ROUND)?);
        measured.at_controller.extend(controller.create_each(MEASUREMENTS_PER_ROUND)?);
    }
    let (concurrent, took) = create_concurrently(&cluster)?;
    let created = broker.created_count() + controller.created_count() + concurrent;
    broker.create_in_bulk(args.topics.saturating_sub(created))?;
    cluster.wait_for_topics(args.topics.max(created), Duration::from_secs(10))?;
    let resident_mb = resident_mb()?;
    cluster.stop()?;

    let flush = DurationStats::of(measured.flushes);
    let through_broker = DurationStats::of(measured.through_broker);
    let at_controller = DurationStats::of(measured.at_controller);
    let ratio = |of: &DurationStats| of.median().as_secs_f64() / flush.median().as_secs_f64();
    let worst = ratio(&through_broker).max(ratio(&at_controller));
    println!("fdatasync of 4 KiB appended        {flush}");
    println!("fdatasync of 224 bytes appended    {}", DurationStats::of(measured.small_flushes));
    println!("create at the active controller    {at_controller}");
    println!("create through a broker            {through_broker}");
    println!(
        "times fdatasync of 4 KiB           {:.2} at the controller, {:.2} through a broker",
        ratio(&at_controller),
        ratio(&through_broker)
    );
    println!(
        "creates of {CLIENTS} clients at once       {:.0} a second",
        concurrent as f64 / took.as_secs_f64()
    );
    println!("start to all brokers unfenced      {}", Millis(ready));
    println!("resident, six nodes, {} topics   {resident_mb:.1} MB", args.topics.max(created));
    match args.max_ratio {
        Some(max) if worst > max => anyhow::bail!(
            "a create takes {worst:.2} times as long as a flush of the same disk; the limit is {max}"
        ),
        _ => Ok(()),
    }
}

/// Creates topics with concurrent clients of a broker. Returns their number and the total time.
fn create_concurrently(cluster: &Cluster) -> anyhow::Result<(usize, Duration)> {
    let broker = cluster.broker_address()?;
    let clients: anyhow::Result<Vec<TopicCreator>> =
        (0..CLIENTS).map(|n| TopicCreator::connect(&broker, &format!("client-{n}"))).collect();
    let start = Instant::now();
    let created = std::thread::scope(|scope| {
        let running: Vec<_> = clients?
            .into_iter()
            .map(|mut client| scope.spawn(move || client.create_each(MEASUREMENTS_PER_ROUND)))
            .collect();
        running.into_iter().try_fold(0, |sum, client| {
            let created = client.join().map_err(|_| anyhow::anyhow!("a client panicked"))?;
            Ok::<_, anyhow::Error>(sum + created?.len())
        })
    })?;
    Ok((created, start.elapsed()))
}

/// The resident memory of this process in megabytes (10^6 bytes).
fn resident_mb() -> anyhow::Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB"));
    let kib: f64 = kib.context("no VmRSS in /proc/self/status")?.parse()?;
    Ok(kib * 1024.0 / 1e6)
}
