//! Clients that write and read all the time, and the check of their reads.
//!
//! Each shard has one key, which one client sets to 1, 2, 3 and so on. Such a register is
//! linearizable exactly if each read returns no version that is written later, and none older than
//! a write or read that had ended before it began (Lamport, "On Interprocess Communication"). So
//! two numbers for each key are enough to check every read.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use std::{fmt, io};

use quorate::routing::{Route, Routes};
use quorate::types::Rng;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub const STORE: &str = "load";
pub const SHARDS: i32 = 1000;

/// There are as many readers as writers. Each pauses between two requests, so that the machine is
/// not saturated.
const WRITERS: i32 = 16;
const PAUSE: Duration = Duration::from_millis(10);

/// A request has failed if its retries take longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A client that finds the owner of a shard, and retries.
pub struct Router {
    routes: Routes,
    connections: BTreeMap<String, BufReader<TcpStream>>,
    failed_attempts: u64,
}

impl Router {
    pub fn new(routes: &Routes) -> Router {
        Router { routes: routes.clone(), connections: BTreeMap::new(), failed_attempts: 0 }
    }

    /// The response of the shard's owner; `None` if the request has failed.
    pub async fn send(&mut self, index: i32, request: impl Fn(&Route) -> String) -> Option<String> {
        let attempts = async {
            loop {
                let route = self.routes.owner(STORE, index).await.ok()?;
                let routes = self.routes.clone();
                let line = request(&route);
                let result = tokio::select! {
                    result = self.send_once(&route.address, &line) => result,
                    () = wait_for_other_route(&routes, &route) => Err(io::ErrorKind::TimedOut.into()),
                };

                match result {
                    Ok(response) if response != "NOT_OWNER" => return Some(response),
                    Ok(_) => {}
                    Err(_) => drop(self.connections.remove(&route.address)),
                }
                self.failed_attempts += 1;
                self.routes.wait_before_retry(&route).await;
            }
        };
        timeout(REQUEST_TIMEOUT, attempts).await.ok().flatten()
    }

    async fn send_once(&mut self, address: &str, line: &str) -> io::Result<String> {
        let socket = match self.connections.entry(address.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(BufReader::new(TcpStream::connect(address).await?))
            }
        };
        socket.write_all(line.as_bytes()).await?;
        socket.lines().next_line().await?.ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}

/// A frozen worker responds to nothing, so an attempt ends when the shard has left it.
async fn wait_for_other_route(routes: &Routes, route: &Route) {
    loop {
        sleep(Duration::from_millis(100)).await;
        if Route::find(&routes.image(), STORE, route.index).as_ref() != Some(route) {
            return;
        }
    }
}

pub fn get_request(route: &Route) -> String {
    format!("GET {STORE} {} key\n", route.shard())
}

#[derive(Default)]
struct Register {
    /// The newest version that a finished request has written or read.
    seen: AtomicU64,
    /// The newest version whose write has begun.
    sent: AtomicU64,
}

/// What the clients have seen.
#[derive(Default)]
pub struct Counts {
    pub writes: AtomicU64,
    pub reads: AtomicU64,
    /// Reads that violate linearizability. A lost write shows as one.
    pub stale_reads: AtomicU64,
    pub failed_requests: AtomicU64,
    pub failed_attempts: AtomicU64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { writes, reads, stale_reads, failed_requests, failed_attempts } = self;
        write!(
            f,
            "{writes:?} writes, {reads:?} reads, {stale_reads:?} stale, {failed_requests:?} failed, \
             {failed_attempts:?} retried"
        )
    }
}

struct Shared {
    registers: Vec<Register>,
    counts: Arc<Counts>,
    is_stopped: AtomicBool,
}

impl Shared {
    /// Checks the read that `send` makes.
    async fn check_read(
        &self,
        index: i32,
        send: impl Future<Output = Option<String>>,
    ) -> Option<()> {
        let register = &self.registers[index as usize];
        let oldest = register.seen.load(SeqCst);

        let version = match send.await?.as_str() {
            "NONE" => 0,
            response => response.strip_prefix("VALUE ")?.parse().ok()?,
        };
        self.counts.reads.fetch_add(1, SeqCst);
        if !(oldest..=register.sent.load(SeqCst)).contains(&version) {
            self.counts.stale_reads.fetch_add(1, SeqCst);
        }
        register.seen.fetch_max(version, SeqCst);
        Some(())
    }

    async fn read(&self, router: &mut Router, index: i32) {
        if self.check_read(index, router.send(index, get_request)).await.is_none() {
            self.counts.failed_requests.fetch_add(1, SeqCst);
        }
    }

    async fn write(&self, router: &mut Router, index: i32) {
        let register = &self.registers[index as usize];
        let version = register.sent.fetch_add(1, SeqCst) + 1;

        let request = |route: &Route| format!("PUT {STORE} {} key {version}\n", route.shard());
        let response = router.send(index, request).await;
        if response.is_some_and(|response| response == "OK") {
            register.seen.fetch_max(version, SeqCst);
            self.counts.writes.fetch_add(1, SeqCst);
        } else {
            self.counts.failed_requests.fetch_add(1, SeqCst);
        }
    }
}

/// The running clients.
pub struct Load {
    shared: Arc<Shared>,
    routes: Routes,
    tasks: JoinSet<()>,
}

impl Load {
    pub fn start(routes: &Routes) -> Load {
        let registers = (0..SHARDS).map(|_| Register::default()).collect();
        let shared = Arc::new(Shared {
            registers,
            counts: Arc::default(),
            is_stopped: AtomicBool::new(false),
        });

        let mut tasks = JoinSet::new();
        for number in 0..2 * WRITERS {
            let shared = shared.clone();
            let mut router = Router::new(routes);
            tasks.spawn(async move {
                let mut rng = Rng::new(number as u64);
                let mut own_shards = (number..SHARDS).step_by(WRITERS as usize).cycle();
                while !shared.is_stopped.load(SeqCst) {
                    match own_shards.next().filter(|_| number < WRITERS) {
                        Some(index) => shared.write(&mut router, index).await,
                        None => shared.read(&mut router, rng.index(SHARDS as usize) as i32).await,
                    }
                    sleep(PAUSE).await;
                }
                shared.counts.failed_attempts.fetch_add(router.failed_attempts, SeqCst);
            });
        }
        Load { shared, routes: routes.clone(), tasks }
    }

    /// Connects a client for each shard of a worker. They keep their routes.
    pub async fn connect_to(&self, address: &str) -> io::Result<Vec<(Route, Router)>> {
        let mut clients = Vec::new();
        for route in self.routes.all().into_iter().filter(|route| route.address == address) {
            let mut router = Router::new(&self.routes);
            router.send_once(address, &get_request(&route)).await?;
            clients.push((route, router));
        }
        Ok(clients)
    }

    /// Lets each of those clients read once within that time. They do not wait for each other.
    pub async fn read_with_old_routes(&mut self, clients: Vec<(Route, Router)>, time: Duration) {
        let pause = time / clients.len().max(1) as u32;
        for (route, mut router) in clients {
            let shared = self.shared.clone();
            self.tasks.spawn(async move {
                let request = get_request(&route);
                let send = async {
                    timeout(REQUEST_TIMEOUT, router.send_once(&route.address, &request))
                        .await
                        .ok()?
                        .ok()
                };
                shared.check_read(route.index, send).await;
            });
            sleep(pause).await;
        }
    }

    /// Stops the clients, and reads each key once more.
    pub async fn finish(self) -> Arc<Counts> {
        self.shared.is_stopped.store(true, SeqCst);
        self.tasks.join_all().await;

        let mut router = Router::new(&self.routes);
        for index in 0..SHARDS {
            self.shared.read(&mut router, index).await;
        }
        self.shared.counts.clone()
    }
}
