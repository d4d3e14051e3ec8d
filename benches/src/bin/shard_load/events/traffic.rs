//! Clients that send requests at a fixed rate, however many shards are down.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::routing::Routes;
use quorate::types::Rng;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{interval, timeout};

/// The shards of a cluster are numbered through topics of this size.
pub const MAX_TOPIC_SHARDS: usize = 5000;

const MAX_WEIGHT: u64 = 3;
const TICKS_PER_SECOND: u32 = 50;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// On a busy machine, more attempts at a time would all time out together, and open ever more
/// connections.
const MAX_ATTEMPTS: usize = 16;

pub fn topic_name(number: usize) -> String {
    format!("load{number}")
}

/// The index of a shard in its topic.
pub fn index_of(shard: usize) -> i32 {
    (shard % MAX_TOPIC_SHARDS) as i32
}

/// The share of the requests that the shard with this index gets.
pub fn weight_of(index: i32) -> u64 {
    1 + index as u64 % MAX_WEIGHT
}

/// Sends one request on a new connection, and returns the response.
pub async fn send_line(address: &str, request: &str) -> io::Result<String> {
    exchange(&mut BufReader::new(TcpStream::connect(address).await?), request).await
}

async fn exchange(socket: &mut BufReader<TcpStream>, line: &str) -> io::Result<String> {
    socket.write_all(line.as_bytes()).await?;
    socket.lines().next_line().await?.ok_or(io::ErrorKind::UnexpectedEof.into())
}

#[derive(Default)]
struct ShardClient {
    /// A shard has one request at a time, which is retried until it succeeds.
    is_busy: AtomicBool,
    is_failing: AtomicBool,
}

pub struct Traffic {
    routes: Routes,
    shards: Vec<ShardClient>,
    attempts: Semaphore,
    idle_connections: Mutex<BTreeMap<String, Vec<BufReader<TcpStream>>>>,
}

impl Traffic {
    /// Starts as many reads as writes. They end with the runtime.
    pub fn start(routes: &Routes, shard_count: usize, requests_per_second: u32) -> Arc<Traffic> {
        let traffic = Arc::new(Traffic {
            routes: routes.clone(),
            shards: (0..shard_count).map(|_| ShardClient::default()).collect(),
            attempts: Semaphore::new(MAX_ATTEMPTS),
            idle_connections: Mutex::default(),
        });
        tokio::spawn(traffic.clone().generate(requests_per_second.div_ceil(TICKS_PER_SECOND)));
        traffic
    }

    /// Whether a request for the shard has failed, and no retry has succeeded yet.
    pub fn is_failing(&self, shard: usize) -> bool {
        self.shards[shard].is_failing.load(Relaxed)
    }

    async fn generate(self: Arc<Self>, requests_per_tick: u32) {
        let mut rng = Rng::new(1);
        let mut ticks = interval(Duration::from_secs(1) / TICKS_PER_SECOND);

        // Ticks that a busy machine has delayed are made up for, so the rate stays the same.
        loop {
            ticks.tick().await;
            for _ in 0..requests_per_tick {
                let shard = loop {
                    let shard = rng.index(self.shards.len());
                    if rng.below(MAX_WEIGHT) < weight_of(index_of(shard)) {
                        break shard;
                    }
                };
                if !self.shards[shard].is_busy.swap(true, Relaxed) {
                    let verb = if rng.one_in(2) { "PUT" } else { "GET" };
                    tokio::spawn(self.clone().send(verb, shard));
                }
            }
        }
    }

    async fn send(self: Arc<Self>, verb: &str, shard: usize) {
        let topic = topic_name(shard / MAX_TOPIC_SHARDS);
        let index = index_of(shard);
        let client = &self.shards[shard];

        while let Ok(route) = self.routes.owner(&topic, index).await {
            // These workers need a lease. Asking them in vain would load the machine.
            if route.is_last_owner {
                self.routes.wait_before_retry(&route).await;
                continue;
            }

            let request = format!("{verb} {topic} {}\n", route.shard());
            let permit = self.attempts.acquire().await;
            let result = timeout(ATTEMPT_TIMEOUT, self.send_once(&route.address, &request)).await;
            drop(permit);

            match result {
                Ok(Ok(response)) if response == "OK" => {
                    client.is_failing.store(false, Relaxed);
                    return client.is_busy.store(false, Relaxed);
                }
                Ok(Ok(_)) => {}
                // The other connections to a process that has ended are of no use either.
                _ => drop(self.idle_connections.lock().unwrap().remove(&route.address)),
            }
            client.is_failing.store(true, Relaxed);
            self.routes.wait_before_retry(&route).await;
        }
        client.is_failing.store(true, Relaxed);
    }

    async fn send_once(&self, address: &str, request: &str) -> io::Result<String> {
        let idle = self.idle_connections.lock().unwrap().get_mut(address).and_then(Vec::pop);
        let mut socket = match idle {
            Some(socket) => socket,
            None => BufReader::new(TcpStream::connect(address).await?),
        };

        let response = exchange(&mut socket, request).await?;
        self.idle_connections.lock().unwrap().entry(address.to_owned()).or_default().push(socket);
        Ok(response)
    }
}
