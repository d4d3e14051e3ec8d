//! The latency of a request to a service, compared with the latency of creating a topic.
//!
//! Three controllers and the three nodes of a lock service run in this process, with loopback
//! sockets and files in a temporary directory. Creates and acquires are measured in turn, so both
//! see the same load on the machine. Both are sent to the leader on a connection that stays open.
//! The goal is that an acquire takes at most 1.2 times as long as a create.
//!
//! ```text
//! cargo bench -p quorate-benches --bench service_latency -- --max-ratio 1.2
//! ```
#![allow(clippy::disallowed_methods)] // This program waits and measures time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Parser;
use quorate_benches::duration_stats::DurationStats;
use quorate_benches::is_measuring;
use quorate_benches::quorum::{Quorum, create_topics_request};
use quorate_client::{Connection, ConnectionConfig};
use quorate_service::prelude::*;
use quorate_test_support::{CLUSTER_ID, TIMEOUT, TcpQuorum, bind_free_port};
use quorate_types::ErrorCode;
use tokio::task::JoinSet;

/// Compares the latency of acquiring a lock with that of creating a topic.
#[derive(Debug, Parser)]
#[command(name = "service_latency")]
struct Args {
    /// Fail if the median acquire takes more than this many times the median create.
    #[arg(long, value_name = "RATIO")]
    max_ratio: Option<f64>,

    /// The number of measured requests of each kind.
    #[arg(long, default_value_t = 1000, value_name = "N")]
    requests: usize,

    /// Create the temporary directory in this one, to measure its disk.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Set by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The number of measurements of one kind before the next kind follows.
const MEASUREMENTS_PER_ROUND: usize = 20;

/// The number of concurrent reads.
const READERS: usize = 64;

/// The number of requests by which a leader has checked that it still leads.
const LEADER_CHECKS_METRIC: &str =
    "kafka_network_requestmetrics_requests_total{request=\"BeginQuorumEpoch\",version=\"1\"} ";

/// The lock service of `examples/lock_service.rs`, without releases.
struct Locks;

/// The owner of a lock, the end of its lease in milliseconds, and its fencing token.
type Lease = (String, i64, i64);

impl StateMachine for Locks {
    type State = OrdMap<String, Lease>;
    type Record = (String, Lease);
    /// The lock, its owner, and the duration of the lease in milliseconds.
    type Request = (String, String, i64);
    /// The fencing token, or the current owner.
    type Response = Result<i64, String>;

    fn apply(locks: &mut Self::State, (name, lease): &Self::Record) {
        locks.insert(name.clone(), lease.clone());
    }

    fn snapshot(locks: Self::State) -> impl Iterator<Item = Self::Record> + Send + 'static {
        locks.into_iter()
    }

    fn handle(
        &self,
        tx: &mut Changes<'_, Self>,
        (name, owner, ttl_ms): &Self::Request,
    ) -> Result<Self::Response, EarlyReturn> {
        let now = tx.now_ms();
        let token = tx.next_offset().0;
        match tx.state().get(name) {
            Some((other, ends_ms, _)) if *ends_ms > now && other != owner => {
                return Ok(Err(other.clone()));
            }
            _ => {}
        }
        tx.push((name.clone(), (owner.clone(), now + ttl_ms, token)))?;
        Ok(Ok(token))
    }
}

fn main() -> anyhow::Result<()> {
    // `cargo test --benches` runs this without `--bench`. There is nothing to test.
    if !is_measuring() {
        return Ok(());
    }
    let args = Args::parse();
    let dir = match &args.dir {
        Some(dir) => tempfile::tempdir_in(dir),
        None => tempfile::tempdir(),
    };
    let dir = dir.context("cannot create a temporary directory")?;

    let mut cluster = TcpQuorum::new(3);
    let controllers: Vec<_> = (1..=3).map(|id| cluster.start(id, dir.path())).collect();
    let active = cluster.address(cluster.wait_for_active_controller());
    let mut quorum = Quorum::new(vec![active.clone()], CLUSTER_ID.into());
    quorum.register_brokers(3)?;
    let heartbeats = quorum.start_heartbeats();

    cluster.runtime.block_on(async {
        let mut nodes = Vec::new();
        let addresses: Vec<String> = (1..=3)
            .map(|id| Ok(format!("{id}@{}", bind_free_port().local_addr()?)))
            .collect::<anyhow::Result<_>>()?;
        let peers: Peers = addresses.join(",").parse()?;
        for id in 1..=3 {
            let directory = dir.path().join(format!("node-{id}"));
            let node = ServiceSpec::new(Locks, NodeId(id), directory, &peers).start().await?;
            nodes.push(Arc::new(node));
        }
        measure(&args, &active, &nodes).await
    })?;
    drop(heartbeats);
    for controller in controllers {
        cluster.shutdown(controller)?;
    }
    Ok(())
}

async fn measure(
    args: &Args,
    active: &str,
    nodes: &[Arc<RunningService<Locks>>],
) -> anyhow::Result<()> {
    let controller = Connection::open(active, &ConnectionConfig::with_timeout(TIMEOUT)).await?;
    acquire(&nodes[0], 0).await?;
    let leader = metric(&nodes[0], "kafka_server_raftmetrics_current_leader ").await? as usize;
    let follower = &nodes[leader % 3];
    let leader = &nodes[leader - 1];

    let mut creates = Vec::new();
    let mut acquires = Vec::new();
    let mut forwarded = Vec::new();
    let mut reads = Vec::new();
    let mut shared_reads = Vec::new();
    let mut round_trips = 0.0;
    // The first round warms up.
    let rounds = 1 + args.requests.div_ceil(MEASUREMENTS_PER_ROUND);
    for round in 0..rounds {
        let numbers = round * MEASUREMENTS_PER_ROUND..(round + 1) * MEASUREMENTS_PER_ROUND;
        for number in numbers.clone() {
            creates.push(create_topic(&controller, number).await?);
        }
        for number in numbers.clone() {
            acquires.push(acquire(leader, number).await?);
        }
        for number in numbers {
            forwarded.push(acquire(follower, number).await?);
        }
        for _ in 0..MEASUREMENTS_PER_ROUND {
            reads.push(read_concurrently(leader, 1).await?);
        }
        let before = metric(follower, LEADER_CHECKS_METRIC).await?;
        for _ in 0..MEASUREMENTS_PER_ROUND {
            shared_reads.push(read_concurrently(leader, READERS).await?);
        }
        round_trips += metric(follower, LEADER_CHECKS_METRIC).await? - before;
    }
    let [creates, acquires, forwarded, reads, shared_reads] =
        [creates, acquires, forwarded, reads, shared_reads]
            .map(|durations| DurationStats::of(durations[MEASUREMENTS_PER_ROUND..].to_vec()));
    let ratio = acquires.median().as_secs_f64() / creates.median().as_secs_f64();
    let round_trips = round_trips / (rounds * MEASUREMENTS_PER_ROUND) as f64;
    println!("create at the active controller    {creates}");
    println!("acquire at the leader              {acquires}");
    println!("acquire at another node         {forwarded}");
    println!("acquire at the leader / create     {ratio:.2}");
    println!("linearizable read                  {reads}");
    println!("{READERS} linearizable reads at once      {shared_reads}");
    println!("round trips of {READERS} reads at once    {round_trips:.1}");
    match args.max_ratio {
        Some(max) if ratio > max => anyhow::bail!(
            "an acquire takes {ratio:.2} times as long as a create; the limit is {max}"
        ),
        _ => Ok(()),
    }
}

/// Creates a topic with one partition and three nodes.
async fn create_topic(controller: &Connection, number: usize) -> anyhow::Result<Duration> {
    let request = create_topics_request(&format!("topic-{number:06}"), 1, 3, false);
    let start = Instant::now();
    let response = controller.send(&request).await?;
    let took = start.elapsed();
    let error = response.topics.first().map(|topic| topic.error_code);
    ensure!(error == Some(ErrorCode::None), "{response:?}");
    Ok(took)
}

async fn acquire(node: &RunningService<Locks>, number: usize) -> anyhow::Result<Duration> {
    let request = (format!("lock-{number:06}"), "alice".to_owned(), 60_000);
    let start = Instant::now();
    let response = node.submit(request).await?;
    let took = start.elapsed();
    ensure!(response.is_ok(), "{response:?}");
    Ok(took)
}

/// Reads the state several times at once. Returns the time until all reads have ended.
async fn read_concurrently(
    node: &Arc<RunningService<Locks>>,
    readers: usize,
) -> anyhow::Result<Duration> {
    let start = Instant::now();
    let mut reads = JoinSet::new();
    for _ in 0..readers {
        let node = Arc::clone(node);
        reads.spawn(async move { node.read().await.map(|_| ()) });
    }
    while let Some(read) = reads.join_next().await {
        read??;
    }
    Ok(start.elapsed())
}

/// A metric of a node.
async fn metric(node: &RunningService<Locks>, name: &str) -> anyhow::Result<f64> {
    let metrics = node.metrics().await.context("the node has stopped")?;
    let line = metrics.lines().find_map(|line| line.strip_prefix(name));
    Ok(line.with_context(|| format!("no metric {name}"))?.parse()?)
}
