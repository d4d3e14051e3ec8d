//! The load generator. Each client has one request in flight, and the requests of all clients go to
//! the partitions in turn.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use quorate::routing::{Retry, Route, Routes};
use quorate::store::{Token, WriteIds};
use quorate::types::{LeaderEpoch, Offset};
use quorate_benches::duration_stats::DurationStats;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use crate::connection::Connection;
use crate::protocol::{InsideLoad, Operation, Request, Response};

/// The load ends at the first of its limits, or at SIGTERM.
#[derive(clap::Args)]
pub struct Options {
    #[arg(required = true)]
    topics: Vec<String>,
    /// The addresses of all nodes
    #[arg(long, required = true, value_delimiter = ',')]
    nodes: Vec<String>,
    /// The number of writers or readers
    #[arg(long, default_value_t = 1)]
    clients: usize,
    /// The size of an entry
    #[arg(long, default_value_t = 1000)]
    bytes: usize,
    /// Limits the duration
    #[arg(long)]
    seconds: Option<f64>,
    /// Limits the requests of all clients together
    #[arg(long)]
    requests: Option<u64>,
    /// Writes one entry to the first partition, and reads that entry again and again
    #[arg(long)]
    read: bool,
    /// Measures the time from each write's response until a consumer at this address has the entry
    #[arg(long, conflicts_with = "read")]
    consumer: Option<String>,
    /// Makes each client a consumer that reads a partition from its beginning
    #[arg(long, conflicts_with_all = ["read", "consumer"])]
    catch_up: bool,
    /// Limits the writes a second of all writers together
    #[arg(long, requires = "inside")]
    rate: Option<f64>,
    /// Runs the writers in the process of the node that leads all partitions, and prints only the
    /// rate and the 99th percentile
    #[arg(long, requires = "seconds", conflicts_with_all = ["read", "consumer", "requests"])]
    inside: bool,
}

struct Load {
    routes: Routes,
    /// The connections by the addresses of their nodes.
    connections: BTreeMap<String, Mutex<Arc<Connection>>>,
    /// Each partition's topic and index.
    partitions: Vec<(String, u64)>,
    data: Bytes,
    consumer: Option<String>,
    catches_up: bool,
    consumed_bytes: AtomicU64,
    max_requests: u64,
    started_requests: AtomicU64,
    attempts: AtomicU64,
    is_stopping: AtomicBool,
}

pub async fn run(controller: &str, options: Options) -> anyhow::Result<()> {
    let load = Arc::new(Load::connect(controller, &options).await?);
    if let Some(seconds) = options.seconds.filter(|_| options.inside) {
        println!("READY");
        let inside = InsideLoad {
            writers: options.clients as u32,
            partitions: load.partitions.len() as u32,
            millis: (seconds * 1e3) as u32,
            interval_micros: options.rate.map_or(0.0, |rate| 1e6 * options.clients as f64 / rate)
                as u32,
        };
        let started = Instant::now();
        let response = load.call(0, Operation::WriteInside(inside, load.data.clone())).await?;
        let Response::Measured { writes, p99_micros } = response else {
            bail!("the response has no count");
        };
        let results = serde_json::json!({
            "requests": writes,
            "retries": load.attempts.load(Ordering::Relaxed) - 1,
            "per_second": writes as f64 / started.elapsed().as_secs_f64(),
            "p99_ms": p99_micros as f64 / 1e3,
        });
        println!("{results}");
        return Ok(());
    }

    let read_offset = match options.read {
        true => Some(load.write(0, &mut WriteIds::new()).await?.0),
        false => None,
    };
    load.attempts.store(0, Ordering::Relaxed);

    let mut terminate = signal(SignalKind::terminate())?;
    let limit = options.seconds.map_or(Duration::MAX, Duration::from_secs_f64);
    let stopping = load.clone();
    tokio::spawn(async move {
        let _ = tokio::time::timeout(limit, terminate.recv()).await;
        stopping.is_stopping.store(true, Ordering::Relaxed);
    });
    println!("READY");

    let started = Instant::now();
    let mut clients: JoinSet<_> =
        (0..options.clients).map(|client| load.clone().run_client(client, read_offset)).collect();
    let mut latencies = Vec::new();
    while let Some(result) = clients.join_next().await {
        latencies.push(result??);
    }
    let elapsed = started.elapsed();

    let stats = DurationStats::of(latencies.concat());
    let millis = |share| stats.quantile(share).as_secs_f64() * 1e3;
    let results = serde_json::json!({
        "requests": stats.count(),
        "retries": load.attempts.load(Ordering::Relaxed) - stats.count() as u64,
        "per_second": stats.count() as f64 / elapsed.as_secs_f64(),
        "consumed_mb_per_second": load.consumed_bytes.load(Ordering::Relaxed) as f64 / 1e6 / elapsed.as_secs_f64(),
        "median_ms": millis(0.5),
        "p99_ms": millis(0.99),
        "max_ms": millis(1.0),
    });
    println!("{results}");
    Ok(())
}

impl Load {
    async fn connect(controller: &str, options: &Options) -> anyhow::Result<Load> {
        let routes = Routes::follow(controller).await?;
        let mut partitions = Vec::new();
        for topic in &options.topics {
            let count = routes.owner(topic, 0).await?.partition_count as u64;
            partitions.extend((0..count).map(|index| (topic.clone(), index)));
        }

        let mut connections = BTreeMap::new();
        for address in &options.nodes {
            connections
                .insert(address.clone(), Mutex::new(Arc::new(Connection::open(address).await?)));
        }
        Ok(Load {
            routes,
            connections,
            partitions,
            data: (0..options.bytes).map(|index| index as u8).collect(),
            consumer: options.consumer.clone(),
            catches_up: options.catch_up,
            consumed_bytes: AtomicU64::new(0),
            max_requests: options.requests.unwrap_or(u64::MAX),
            started_requests: AtomicU64::new(0),
            attempts: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Returns the latency of each request.
    async fn run_client(
        self: Arc<Self>,
        client: usize,
        read_offset: Option<Offset>,
    ) -> anyhow::Result<Vec<Duration>> {
        let mut ids = WriteIds::new();
        let (mut latencies, mut token) = (Vec::new(), None);
        loop {
            let number = self.started_requests.fetch_add(1, Ordering::Relaxed);
            if number >= self.max_requests || self.is_stopping.load(Ordering::Relaxed) {
                return Ok(latencies);
            }

            let mut sent = Instant::now();
            if let Some(offset) = read_offset {
                self.read(offset).await?;
            } else if self.catches_up {
                token = self.catch_up(client % self.partitions.len(), token).await?;
            } else if let Some(address) = &self.consumer {
                sent = self.consume(address, &mut ids).await?;
            } else {
                self.write(number as usize % self.partitions.len(), &mut ids).await?;
            }
            latencies.push(sent.elapsed());
        }
    }

    async fn write(
        &self,
        partition: usize,
        ids: &mut WriteIds,
    ) -> anyhow::Result<(Offset, LeaderEpoch)> {
        match self.call(partition, Operation::Write(ids.next_id(), self.data.clone())).await? {
            Response::Written(offset, epoch) => Ok((offset, epoch)),
            _ => bail!("the response to a write has no offset"),
        }
    }

    /// Lets a consumer wait for one write on an otherwise idle partition. Returns when the write
    /// was acknowledged.
    async fn consume(&self, address: &str, ids: &mut WriteIds) -> anyhow::Result<Instant> {
        let (offset, epoch) = self.write(0, ids).await?;
        self.attempts.fetch_sub(1, Ordering::Relaxed);
        let partition = self.routes.owner(&self.partitions[0].0, 0).await?.partition();
        let operation = Operation::Next(Some(Token { partition, offset, epoch }));

        let write = async {
            // The pause varies, so that the writes fall between a node's timers in every way.
            tokio::time::sleep(Duration::from_millis(20 + offset.0.cast_unsigned() % 13)).await;
            self.write(0, ids).await.map(|_| Instant::now())
        };
        let connection = self.connection(address).await?;
        let next = connection.call(Request { partition, operation });
        let (acknowledged_at, response) = tokio::try_join!(write, next)?;
        ensure!(
            matches!(response, Response::Entries(.., data) if data == [self.data.clone()]),
            "no entry has come"
        );
        Ok(acknowledged_at)
    }

    /// Returns the token of the last entry that the consumer has.
    async fn catch_up(&self, index: usize, after: Option<Token>) -> anyhow::Result<Option<Token>> {
        let Response::Entries(offset, epoch, data) =
            self.call(index, Operation::Next(after)).await?
        else {
            return Ok(after);
        };
        self.consumed_bytes.fetch_add(data[0].len() as u64, Ordering::Relaxed);
        let (topic, index) = &self.partitions[index];
        let partition = self.routes.owner(topic, *index as i32).await?.partition();
        Ok(Some(Token { partition, offset, epoch }))
    }

    async fn read(&self, offset: Offset) -> anyhow::Result<()> {
        let response = self.call(0, Operation::Read(offset)).await?;
        let is_correct = matches!(response, Response::Entry(data) if data == self.data);
        ensure!(is_correct, "a read has not returned the entry at offset {offset}");
        Ok(())
    }

    /// Sends the operation to the partition's leader, and retries as a real client does.
    async fn call(&self, partition: usize, operation: Operation) -> anyhow::Result<Response> {
        let (topic, index) = &self.partitions[partition];
        let operation = &operation;
        let attempt = |route| async move {
            match self.send(route, operation.clone()).await {
                Ok(Response::Failed { is_retriable: true, reason }) => Err(Retry::because(reason)),
                Ok(Response::Failed { reason, .. }) => Ok(Err(anyhow!(reason))),
                Ok(response) => Ok(Ok(response)),
                Err(error) => Err(Retry::because(error)),
            }
        };
        self.routes.call(topic, *index, attempt).await?
    }

    async fn send(&self, route: Route, operation: Operation) -> anyhow::Result<Response> {
        self.attempts.fetch_add(1, Ordering::Relaxed);
        let connection = self.connection(&route.address).await?;
        connection.call(Request { partition: route.partition(), operation }).await
    }

    /// Connects again if the node has restarted.
    async fn connection(&self, address: &str) -> anyhow::Result<Arc<Connection>> {
        let slot = self.connections.get(address).context("--nodes lacks a leader")?;
        if slot.lock().unwrap().is_closed() {
            let connection = Arc::new(Connection::open(address).await?);
            *slot.lock().unwrap() = connection;
        }
        Ok(slot.lock().unwrap().clone())
    }
}
