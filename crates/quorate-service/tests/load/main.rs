//! The memory of nodes under floods of large requests, on connections that close before the
//! response.
//!
//! Each node is a process of its own. The floods of a minute each run with
//! `cargo test --release -p quorate-service --test load -- --ignored --nocapture for_a_minute`.
#![cfg(target_os = "linux")]
#![allow(clippy::disallowed_methods, reason = "the test runs in real time")]

#[path = "../common/mod.rs"]
mod common;

use std::collections::VecDeque;
use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Instant;
use std::{env, fs};

use quorate_protocol::codec::Message;
use quorate_protocol::extensions::ServiceRequestData;
use quorate_protocol::messages::{ApiKey, ApiRequest, EnvelopeRequest, Request, RequestHeader};
use quorate_service::prelude::*;
use tempfile::TempDir;

use common::{free_port, peers};

/// What the guide promises besides the state, one decoded request and the remembered requests.
const MAX_MEMORY_MIB: usize = 384;

/// A decoded row and its allocation. The request, its record and the copies of the state have about
/// eight of each.
const ROW_BYTES: usize = 8 * 56;

/// The variable with the arguments of a node.
const NODE_VARIABLE: &str = "QUORATE_TEST_NODE";

/// If it is set, the nodes log why a leader was lost.
const LOG_VARIABLE: &str = "QUORATE_TEST_LOG";

/// Stores the last table that it was given.
struct Table;

type Rows = Vec<Vec<u32>>;

#[derive(Serialize, Deserialize)]
enum Work {
    Store(Rows),
    /// Responds with this many bytes.
    Respond(usize),
    /// Responds with the epoch of the leader.
    Epoch,
}

impl StateMachine for Table {
    type State = std::sync::Arc<Rows>;
    type Record = Rows;
    type Request = Work;
    type Response = String;

    fn apply(table: &mut Self::State, rows: &Rows) {
        *table = rows.clone().into();
    }

    fn snapshot(table: Self::State) -> impl Iterator<Item = Rows> + Send + 'static {
        std::iter::once(table.to_vec())
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, work: &Work) -> Result<String, EarlyReturn> {
        match work {
            Work::Store(rows) => changes.push(rows.clone()).map(|()| String::new()),
            Work::Respond(bytes) => Ok("x".repeat(*bytes)),
            Work::Epoch => Ok(changes.epoch().to_string()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the other tests start it"]
async fn node() {
    let Ok(arguments) = env::var(NODE_VARIABLE) else {
        return;
    };
    let [id, peers, address, directory] = arguments.splitn(4, ' ').collect::<Vec<_>>()[..] else {
        panic!("{arguments}");
    };
    if env::var_os(LOG_VARIABLE).is_some() {
        let level = tracing::Level::DEBUG;
        tracing_subscriber::fmt().with_max_level(level).with_writer(io::stderr).init();
    }

    let peers = peers.parse().unwrap();
    let service = ServiceSpec::new(Table, NodeId(id.parse().unwrap()), directory, &peers)
        .start()
        .await
        .unwrap();
    service.listen(address).unwrap();

    // The input ends with the test, also if that is killed.
    tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await.unwrap().ok();
}

struct NodeProcess {
    process: Child,
    address: String,
}

impl NodeProcess {
    fn start(id: i32, peers: &Peers, directory: &TempDir) -> NodeProcess {
        let address = format!("127.0.0.1:{}", free_port());
        let directory = directory.path().join(id.to_string());
        let process = Command::new(env::current_exe().unwrap())
            .args(["--ignored", "--exact", "node"])
            .env(NODE_VARIABLE, format!("{id} {peers} {address} {}", directory.display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn();
        NodeProcess { process: process.unwrap(), address }
    }

    fn peak_memory_mib(&self) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap() / 1024
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Sends a request on one new connection after the other.
struct Flood {
    name: &'static str,
    work: Work,
    /// A connection is half-closed when there are this many newer ones.
    open_connections: usize,
}

fn floods() -> Vec<Flood> {
    let table = || Work::Store(vec![vec![100_000, 200_000, 30_000]; 50_000]);
    vec![
        Flood { name: "1.1 MB, closed at once", work: table(), open_connections: 0 },
        Flood { name: "1.1 MB, closed later", work: table(), open_connections: 150 },
        Flood { name: "unread responses", work: Work::Respond(4 << 20), open_connections: 300 },
    ]
}

impl Flood {
    fn memory_mib_max(&self) -> usize {
        let row_count = if let Work::Store(rows) = &self.work { rows.len() } else { 0 };
        MAX_MEMORY_MIB + row_count * ROW_BYTES / (1024 * 1024)
    }

    /// Floods the nodes in turn, until the time is over or one has too much memory.
    fn run(&self, nodes: &[NodeProcess], time: Duration) {
        let payload = Table::encode(&self.work).unwrap().into();
        let request = ServiceRequestData { payload, ..Default::default() }.to_bytes(0).unwrap();
        let envelope = EnvelopeRequest { request_data: request.clone(), ..Default::default() };
        let header = RequestHeader { api_key: ApiKey::Envelope.code(), ..Default::default() };
        let frame = Request::Envelope(envelope).to_frame(&header).unwrap();
        let id_start = 4 + frame.windows(19).position(|bytes| bytes == &request[..19]).unwrap() + 1;
        let mut bytes = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();

        let end = Instant::now() + time;
        let mut open = VecDeque::new();
        for node in nodes.iter().cycle().take_while(|_| Instant::now() < end) {
            getrandom::fill(&mut bytes[id_start..][..16]).unwrap();
            let mut stream = TcpStream::connect(&node.address).unwrap();
            stream.set_write_timeout(Some(Duration::from_millis(100))).unwrap();

            // A node may stop reading, or close the connection.
            let _ = stream.write_all(&bytes);
            open.push_back(stream);
            if open.len() > self.open_connections * nodes.len() {
                let _ = open.pop_front().unwrap().shutdown(Shutdown::Write);
            }

            let memory = node.peak_memory_mib();
            assert!(memory < self.memory_mib_max(), "{}: a node has {memory} MiB", self.name);
            // The ports of closed connections are not free for a minute.
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Runs each flood on a new service. Returns whether all have kept their leaders.
async fn run_floods(floods: Vec<Flood>, time: Duration) -> bool {
    let mut has_kept_leaders = true;
    for flood in floods {
        let directory = TempDir::new().unwrap();
        let peers = peers(1..=3);
        let nodes = [1, 2, 3].map(|id| NodeProcess::start(id, &peers, &directory));
        let addresses = nodes.each_ref().map(|node| node.address.as_str());
        let client = Client::<Table>::new(&addresses.join(","));

        let epoch = client.submit(Work::Epoch).await.unwrap();
        tokio::task::block_in_place(|| flood.run(&nodes, time));
        let last_epoch = client.submit(Work::Epoch).await.unwrap();

        let memory = nodes.each_ref().map(NodeProcess::peak_memory_mib);
        println!("{}: {memory:?} MiB, epochs {epoch} to {last_epoch}", flood.name);
        assert!(memory.iter().all(|memory| *memory < flood.memory_mib_max()));
        has_kept_leaders &= epoch == last_epoch;
    }
    has_kept_leaders
}

/// An unoptimized build on a busy machine can lose its leader without any flood, so that is not
/// checked.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, so CI runs it"]
async fn slow_nodes_keep_their_memory_limit() {
    run_floods(floods(), Duration::from_secs(6)).await;
}

/// Without optimizations, decoding and encoding 8 MiB takes more than a second, and a leader that
/// is so slow is replaced.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes four minutes, and needs a release build"]
async fn nodes_keep_their_memory_limit_and_their_leader_for_a_minute() {
    let mut floods = floods();
    let work = Work::Store(vec![vec![100_000, 200_000, 30_000]; 380_000]);
    floods.push(Flood { name: "8 MiB, closed later", work, open_connections: 50 });
    assert!(run_floods(floods, Duration::from_secs(60)).await, "a leader was lost");
}
