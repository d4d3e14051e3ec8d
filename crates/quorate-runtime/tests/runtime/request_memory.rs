//! The memory of requests that a node keeps, also after their connections have closed.

#![allow(clippy::disallowed_methods)] // It uses real sockets and waits for them.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::disk::DiskWorker;
use quorate_node::events::NodeEvent;
use quorate_node::io::{Node, NodeInput, NodeOutput, Now};
use quorate_node::metrics::NodeMetrics;
use quorate_protocol::messages::ApiKey;
use quorate_runtime::{
    Clock, FramedStream, Limits, ListenerSocket, NodeHandle, RuntimeConfig, StreamMemory,
};
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetadataLog};
use quorate_types::MonoTime;

const MEMORY_BYTES: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Keeps each CreateTopics request, as a leader without a majority does, and answers all others.
struct StalledNode {
    kept: Arc<Mutex<Vec<Bytes>>>,
    outputs: VecDeque<NodeOutput>,
}

impl Node for StalledNode {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, _: Now, input: NodeInput) {
        let NodeInput::Frame { conn, frame } = input else {
            return;
        };
        if frame.starts_with(&ApiKey::CreateTopics.code().to_be_bytes()) {
            self.kept.lock().push(frame);
        } else {
            self.outputs.push_back(NodeOutput::Send { conn, frame: Bytes::new() });
        }
    }

    fn drive(&mut self, _: Now) {}

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        None
    }
}

/// A request of that size with its prefix.
fn frame(api: ApiKey, bytes: usize) -> Vec<u8> {
    let mut frame = (bytes as u32).to_be_bytes().to_vec();
    frame.extend(api.code().to_be_bytes());
    frame.resize(4 + bytes, 0);
    frame
}

struct Server {
    node: NodeHandle<NodeMetrics>,
    kept: Arc<Mutex<Vec<Bytes>>>,
    _tokio: tokio::runtime::Runtime,
}

impl Server {
    fn start(requires_sasl: bool) -> Server {
        let tokio = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let mut limits = Limits::default();
        limits.max_memory_bytes = MEMORY_BYTES;
        let runtime = RuntimeConfig { tokio: tokio.handle(), clock: Clock::new(), limits };
        let (log, _) =
            MetadataLog::open(Arc::new(MemVfs::new()), Path::new("/"), LogConfig::default())
                .unwrap();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = ListenerSocket { requires_sasl, ..ListenerSocket::plaintext("A", socket) };

        let kept = Arc::<Mutex<Vec<Bytes>>>::default();
        let node = StalledNode { kept: kept.clone(), outputs: VecDeque::new() };
        let disk = DiskWorker::new(log);
        let on_event = Box::new(|_| {});
        let node = NodeHandle::start("stalled", node, disk, listener, &runtime, on_event).unwrap();
        Server { node, kept, _tokio: tokio }
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.node.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Sends a request of that size on a new connection.
    fn send(&self, api: ApiKey, bytes: usize) -> TcpStream {
        let mut stream = self.connect();
        // The server may have closed the connection because of its memory limit.
        let _ = stream.write_all(&frame(api, bytes));
        stream
    }

    fn responds_to(&self, api: ApiKey, bytes: usize) -> bool {
        self.send(api, bytes).read_exact(&mut [0; 4]).is_ok()
    }

    fn kept_bytes(&self) -> usize {
        self.kept.lock().iter().map(Bytes::len).sum()
    }
}

#[test]
fn requests_count_until_the_node_drops_them_although_their_connections_are_closed() {
    for request_bytes in [8_000, 50_000] {
        let server = Server::start(false);
        for _ in 0..4 * MEMORY_BYTES / request_bytes {
            drop(server.send(ApiKey::CreateTopics, request_bytes));
            // This gives the node the time to read the request.
            assert!(server.responds_to(ApiKey::ApiVersions, 100));
        }
        let kept = server.kept_bytes();
        assert!(0 < kept && kept <= MEMORY_BYTES, "{kept} bytes of {request_bytes}");

        // What the cluster depends on does not wait behind them.
        for api in [
            ApiKey::Fetch,
            ApiKey::Vote,
            ApiKey::UpdateRaftVoter,
            ApiKey::BrokerHeartbeat,
            ApiKey::DescribeQuorum,
        ] {
            assert!(server.responds_to(api, 200), "{api}");
        }

        // The others continue as soon as there is room.
        let deadline = Instant::now() + TIMEOUT;
        server.kept.lock().clear();
        while server.kept_bytes() == 0 {
            assert!(Instant::now() < deadline, "no waiting request was passed on");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

#[test]
fn a_client_that_has_not_logged_in_gets_a_few_kilobytes() {
    let server = Server::start(true);
    assert!(server.responds_to(ApiKey::ApiVersions, 4_000));
    assert!(!server.responds_to(ApiKey::ApiVersions, 10_000));
}

#[test]
fn silent_connections_without_a_login_count_towards_the_memory_limit() {
    let server = Server::start(true);
    let mut oldest = server.connect();
    let _others: Vec<TcpStream> = (0..200).map(|_| server.connect()).collect();

    assert_eq!(oldest.read(&mut [0]).unwrap(), 0, "it is closed");
    assert!(server.responds_to(ApiKey::ApiVersions, 100));
}

#[tokio::test]
async fn the_waiting_fetches_of_consumers_hold_up_no_follower() {
    let memory = Arc::new(StreamMemory::new(Clock::new(), MEMORY_BYTES));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();

    // Two of these requests fill a pool, and none gets a response.
    let mut held = Vec::new();
    for (can_replicate, is_read) in [(false, true), (false, true), (false, false), (true, true)] {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        client.write_all(&frame(ApiKey::Fetch, MEMORY_BYTES / 32)).unwrap();
        let mut stream = FramedStream::accept(socket, None, false, memory.clone()).await.unwrap();
        stream.set_can_replicate(can_replicate);

        let wait = if is_read { TIMEOUT } else { Duration::from_millis(100) };
        let read = tokio::time::timeout(wait, stream.read_frame(MEMORY_BYTES)).await;
        assert_eq!(matches!(read, Ok(Ok(Some(_)))), is_read, "request {}", held.len());
        held.push(stream);
    }
}
