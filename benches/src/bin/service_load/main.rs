//! Compares the puts of a key-value service with those of etcd on this machine, and prints the
//! results as JSON.
//!
//! ```text
//! cargo run --profile dist -p quorate-benches --bin service_load > benches/results/service.json
//! ```
//!
//! In each round both, and the [`floor`], get three new processes with empty directories and their
//! default settings. Tasks share one client and put values of 256 bytes under random keys, each one
//! after the other. The results are the medians of the rounds, and their lowest and highest
//! figures.
//!
//! Both systems sync a put to a majority before they respond. The service is not tuned: it uses an
//! `OrdMap<String, String>`, JSON, and a client that has to discover the leader. etcd's official Go
//! client connects directly to the leader. The goal is 3 times etcd's throughput with 64 or more
//! tasks.
//!
//! Each load runs for three seconds. A service remembers the requests of the last minute to detect
//! retries, so a longer load would need more memory.
//!
//! This program does not link the library of the benchmarks, so that it uses the system's
//! allocator. It needs Linux, and for the comparison etcd and Go.
#![allow(clippy::disallowed_methods)] // This program waits and measures time.

#[allow(dead_code)]
#[path = "../../duration_stats.rs"]
mod duration_stats;
mod etcd;
mod floor;
mod key_value;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Parser, Subcommand, ValueEnum};
use quorate_service::Client;
use quorate_types::Rng;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::duration_stats::DurationStats;
use crate::etcd::EtcdClient;
use crate::floor::{FloorArgs, FloorClient};
use crate::key_value::{KeyValue, NodeArgs, Put};

const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 256;

/// How long each load runs before it is measured.
const WARM_UP: Duration = Duration::from_millis(500);

/// The time limit for the start of three servers.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The unit of CPU time in `/proc`.
const CLOCK_TICK_US: f64 = 10_000.0;

/// Compares the puts of a key-value service with those of etcd.
#[derive(Debug, Parser)]
#[command(name = "service_load")]
struct Args {
    /// The numbers of concurrent tasks.
    #[arg(long, value_delimiter = ',', default_value = "1,8,64,512", value_name = "N,…")]
    tasks: Vec<usize>,

    /// How long each number of tasks is measured.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,

    /// How often each system is started and measured.
    #[arg(long, default_value = "3", value_name = "N")]
    rounds: NonZeroUsize,

    /// The number of different keys.
    #[arg(long, default_value_t = 100_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,

    /// The systems to measure.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "quorate,etcd,floor",
        value_name = "SYSTEM,…"
    )]
    systems: Vec<System>,

    /// Create the temporary directories in this one, to measure its disk.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// Run one node of the service.
    #[command(hide = true)]
    Node(NodeArgs),
    /// Run one server of the floor.
    #[command(hide = true)]
    Floor(FloorArgs),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum System {
    /// The key-value service.
    Quorate,
    /// The program `etcd`.
    Etcd,
    /// Servers that do nothing but the syncs and the round trips.
    Floor,
}

enum StoreClient {
    Quorate(Client<KeyValue>),
    Etcd(EtcdClient),
    Floor(FloorClient),
}

impl StoreClient {
    /// A put that fails ends the benchmark.
    async fn run_load(&self, load: Load, rng: &mut Rng) -> anyhow::Result<LoadResult> {
        match self {
            StoreClient::Quorate(client) => run_tasks(client, load, rng).await,
            StoreClient::Etcd(client) => client.run_load(load),
            StoreClient::Floor(client) => run_tasks(client, load, rng).await,
        }
    }
}

/// A client that the tasks of this process share.
trait SharedClient: Clone + Send + 'static {
    fn send(&self, put: Put) -> impl Future<Output = anyhow::Result<()>> + Send;
}

impl SharedClient for Client<KeyValue> {
    async fn send(&self, put: Put) -> anyhow::Result<()> {
        Ok(self.submit(put).await?)
    }
}

impl SharedClient for FloorClient {
    async fn send(&self, put: Put) -> anyhow::Result<()> {
        self.put(put.key, &put.value).await
    }
}

#[derive(Clone, Copy)]
struct Load {
    tasks: usize,
    keys: u64,
    duration: Duration,
}

struct LoadResult {
    elapsed: Duration,
    latencies: Vec<Duration>,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct Measurement {
    tasks: usize,
    puts_per_s: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    /// The CPU time of the three servers and the client.
    cpu_us_per_put: f64,
    /// The resident memory of the largest server afterwards.
    rss_mib: f64,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = Args::parse();
    match args.role.take() {
        Some(Role::Node(node)) => return key_value::run_node(node).await,
        Some(Role::Floor(server)) => return floor::run_server(server),
        None => {}
    }

    let etcd_version = args.systems.contains(&System::Etcd).then(etcd::version).transpose()?;
    if etcd_version.is_some() {
        etcd::build_client()?;
    }

    let mut rounds: BTreeMap<System, Vec<Vec<Measurement>>> = BTreeMap::new();
    for _ in 0..args.rounds.get() {
        for system in &args.systems {
            rounds.entry(*system).or_default().push(run_round(*system, &args).await?);
        }
    }

    let of_rank = |rank: usize| -> BTreeMap<System, Vec<Measurement>> {
        rounds.iter().map(|(system, rounds)| (*system, figures_of_rank(rounds, rank))).collect()
    };
    let count = args.rounds.get();
    let lowest = of_rank(0);
    let medians = of_rank(count / 2);
    let highest = of_rank(count - 1);
    for (system, loads) in &medians {
        for ((median, low), high) in loads.iter().zip(&lowest[system]).zip(&highest[system]) {
            eprintln!(
                "{system:?}, {} tasks: {} puts a second ({} to {})",
                median.tasks, median.puts_per_s, low.puts_per_s, high.puts_per_s
            );
        }
    }

    let results = serde_json::json!({
        "value_bytes": VALUE_BYTES,
        "keys": args.keys,
        "seconds": args.seconds,
        "etcd_version": etcd_version,
        "medians": medians,
        "lowest": lowest,
        "highest": highest,
        "rounds": rounds,
    });
    println!("{results:#}");
    Ok(())
}

/// Starts a system and measures each number of tasks.
async fn run_round(system: System, args: &Args) -> anyhow::Result<Vec<Measurement>> {
    let directory = tempfile::tempdir_in(args.dir.clone().unwrap_or_else(std::env::temp_dir));
    let directory = directory.context("cannot create a temporary directory")?;
    let mut rng = Rng::new(1);
    let warm_up = Load { tasks: 1, keys: args.keys, duration: WARM_UP };
    let start = async {
        let (servers, client) = match system {
            System::Quorate => {
                let (servers, client) = key_value::start(directory.path())?;
                (servers, StoreClient::Quorate(client))
            }
            System::Etcd => {
                let (servers, client) = etcd::start(directory.path())?;
                (servers, StoreClient::Etcd(client))
            }
            System::Floor => {
                let (servers, client) = floor::start(directory.path()).await?;
                (servers, StoreClient::Floor(client))
            }
        };
        client.run_load(warm_up, &mut rng).await?;
        anyhow::Ok((servers, client))
    };
    let started = tokio::time::timeout(START_TIMEOUT, start).await;
    let (servers, client) = started.with_context(|| format!("{system:?} has no leader"))??;

    let mut measurements = Vec::new();
    for &tasks in &args.tasks {
        client.run_load(Load { tasks, ..warm_up }, &mut rng).await?;

        let cpu_before_us = servers.cpu_us()?;
        let duration = Duration::try_from_secs_f64(args.seconds)?;
        let load = Load { tasks, keys: args.keys, duration };
        let LoadResult { elapsed, latencies } = client.run_load(load, &mut rng).await?;
        let puts = latencies.len() as f64;
        let puts_per_s = (puts / elapsed.as_secs_f64()).round();
        let cpu_us_per_put = ((servers.cpu_us()? - cpu_before_us) / puts).round();

        let latencies = DurationStats::of(latencies);
        let millis = |share| latencies.quantile(share).as_micros() as f64 / 1e3;
        let measured = Measurement {
            tasks,
            puts_per_s,
            p50_ms: millis(0.5),
            p99_ms: millis(0.99),
            max_ms: millis(1.0),
            cpu_us_per_put,
            rss_mib: servers.rss_mib_max()?,
        };
        eprintln!("{system:?}: {}", serde_json::to_string(&measured)?);
        measurements.push(measured);
    }
    Ok(measurements)
}

async fn run_tasks(
    client: &impl SharedClient,
    load: Load,
    rng: &mut Rng,
) -> anyhow::Result<LoadResult> {
    let load_start = Instant::now();
    let end = load_start + load.duration;
    let mut running = JoinSet::new();
    for _ in 0..load.tasks {
        let client = client.clone();
        let mut rng = rng.fork();
        running.spawn(async move {
            let mut latencies = Vec::new();
            let mut start = Instant::now();
            while start < end {
                let key = format!("{:0KEY_BYTES$}", rng.below(load.keys));
                client.send(Put { key, value: "v".repeat(VALUE_BYTES) }).await?;
                let now = Instant::now();
                latencies.push(now - start);
                start = now;
            }
            anyhow::Ok(latencies)
        });
    }

    let mut latencies = Vec::new();
    while let Some(of_task) = running.join_next().await {
        latencies.extend(of_task??);
    }
    Ok(LoadResult { elapsed: load_start.elapsed(), latencies })
}

/// Each figure with this rank among the rounds, for each number of tasks. The lowest has rank 0.
fn figures_of_rank(rounds: &[Vec<Measurement>], rank: usize) -> Vec<Measurement> {
    let of_load = |load: usize| {
        let select = |figure: fn(&Measurement) -> f64| {
            let mut values: Vec<f64> = rounds.iter().map(|round| figure(&round[load])).collect();
            values.sort_by(f64::total_cmp);
            values[rank]
        };
        Measurement {
            tasks: rounds[0][load].tasks,
            puts_per_s: select(|it| it.puts_per_s),
            p50_ms: select(|it| it.p50_ms),
            p99_ms: select(|it| it.p99_ms),
            max_ms: select(|it| it.max_ms),
            cpu_us_per_put: select(|it| it.cpu_us_per_put),
            rss_mib: select(|it| it.rss_mib),
        }
    };
    (0..rounds[0].len()).map(of_load).collect()
}

/// The processes of the servers, which are killed when this is dropped.
#[derive(Default)]
struct Servers(Vec<Child>);

impl Servers {
    /// The CPU time of the servers and of this process so far.
    fn cpu_us(&self) -> anyhow::Result<f64> {
        let mut ticks = 0.0;
        for id in self.0.iter().map(Child::id).chain([std::process::id()]) {
            let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
            let (_, after_name) = stat.rsplit_once(") ").context("/proc has another format")?;
            // The user and the system time, and those of the children that have ended, such as
            // etcd's client.
            for field in after_name.split(' ').skip(11).take(4) {
                ticks += field.parse::<f64>()?;
            }
        }
        Ok(ticks * CLOCK_TICK_US)
    }

    fn rss_mib_max(&self) -> anyhow::Result<f64> {
        let mut max_kib = 0.0_f64;
        for server in &self.0 {
            let status = std::fs::read_to_string(format!("/proc/{}/status", server.id()))?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
            let kib = line.context("a server has ended")?.trim_end_matches("kB").trim();
            max_kib = max_kib.max(kib.parse()?);
        }
        Ok((max_kib / 1024.0).round())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for server in &mut self.0 {
            // It may have ended already.
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

/// Three addresses for the servers among themselves, and three for clients.
fn free_addresses() -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let sockets = (0..6).map(|_| TcpListener::bind("127.0.0.1:0"));
    let sockets = sockets.collect::<Result<Vec<_>, _>>()?;
    let addresses = sockets.iter().map(|socket| Ok(socket.local_addr()?.to_string()));
    let mut peers = addresses.collect::<anyhow::Result<Vec<_>>>()?;
    let listeners = peers.split_off(3);
    Ok((peers, listeners))
}
