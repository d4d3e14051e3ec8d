//! A client leaves a node that accepts connections but does not respond, and stays with one that is
//! only slow. It limits its requests while they wait, and finds the leader if it has many.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_service::prelude::*;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::common::{Response, Words, free_port, on_slow_clock, peers, read_words, start_node};

/// What a proxy does with the bytes of clients.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Forward,
    /// Keeps them, like the sockets of a stopped process.
    Frozen,
    Delay(Duration),
    /// Delays only the requests that a node forwards.
    DelayForwarded(Duration),
}

/// Stands between the clients and one node.
struct Proxy {
    address: String,
    mode: watch::Sender<Mode>,
    received_bytes: Arc<AtomicUsize>,
}

impl Proxy {
    async fn start(node: String) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Proxy {
            address: listener.local_addr().unwrap().to_string(),
            mode: watch::Sender::new(Mode::Forward),
            received_bytes: Arc::default(),
        };
        let mode = proxy.mode.subscribe();
        let received_bytes = Arc::clone(&proxy.received_bytes);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (from_client, mut to_client) = client.into_split();
                let Ok(node) = TcpStream::connect(&node).await else { continue };
                let (mut from_node, to_node) = node.into_split();
                let received_bytes = Arc::clone(&received_bytes);
                tokio::spawn(forward(from_client, to_node, mode.clone(), received_bytes));
                tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_client).await });
            }
        });
        proxy
    }

    fn set_mode(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    /// Whether a client has sent something since the last call.
    fn take_was_used(&self) -> bool {
        self.received_bytes.swap(0, Ordering::Relaxed) > 0
    }
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut mode: watch::Receiver<Mode>,
    received_bytes: Arc<AtomicUsize>,
) -> anyhow::Result<()> {
    // Bytes are counted also while the proxy is frozen.
    let (sender, mut chunks) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            received_bytes.fetch_add(length, Ordering::Relaxed);
            let _ = sender.send(buffer[..length].to_vec());
        }
    });

    while let Some(chunk) = chunks.recv().await {
        let current = *mode.wait_for(|mode| *mode != Mode::Frozen).await?;
        let is_forwarded = chunk.windows(8).any(|bytes| bytes == b"node@");
        match current {
            Mode::Delay(delay) => sleep(delay).await,
            Mode::DelayForwarded(delay) if is_forwarded => sleep(delay).await,
            _ => {}
        }
        to.write_all(&chunk).await?;
    }
    Ok(())
}

/// Three running nodes, each behind a proxy.
struct ProxiedService {
    nodes: Vec<RunningService<Words>>,
    proxies: Vec<Proxy>,
    _directory: TempDir,
}

impl ProxiedService {
    async fn start() -> ProxiedService {
        let directory = TempDir::new().unwrap();
        let peers = peers(1..=3);
        let mut nodes = Vec::new();
        let mut proxies = Vec::new();
        for id in 1..=3 {
            let node = start_node(&directory, id, &peers).await;
            let address = format!("127.0.0.1:{}", free_port());
            node.listen(&address).unwrap();
            nodes.push(node);
            proxies.push(Proxy::start(address).await);
        }
        for node in &nodes {
            node.read().await.unwrap();
        }
        ProxiedService { nodes, proxies, _directory: directory }
    }

    fn client(&self) -> Client<Words> {
        let addresses: Vec<&str> = self.proxies.iter().map(|proxy| &*proxy.address).collect();
        Client::new(&addresses.join(","))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_passes_nodes_that_froze_before_the_client_connected() {
    let service = ProxiedService::start().await;
    on_slow_clock(async {
        for frozen in [&service.proxies[..1], &service.proxies[..2]] {
            frozen.iter().for_each(|proxy| proxy.set_mode(Mode::Frozen));
            let client = service.client().with_timeout(Duration::from_millis(1400));
            assert_eq!(client.submit(String::new()).await, Ok(Response::Rejected));
            assert!(frozen.iter().all(Proxy::take_was_used));

            assert_eq!(client.submit(String::new()).await, Ok(Response::Rejected));
            assert!(!service.proxies[0].take_was_used(), "the next request has started there");
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_leaves_a_node_that_freezes_at_any_position_and_takes_effect_once() {
    let service = ProxiedService::start().await;
    let client = service.client().with_timeout(Duration::from_secs(1));
    let mut words = Vec::new();
    let mut add_word = async || {
        let word = format!("word {}", words.len());
        words.push(word.clone());
        assert_eq!(client.submit(word).await, Ok(Response::Added { count: words.len() }));
    };

    on_slow_clock(async {
        add_word().await;

        // The client moves on in the order of its addresses, so it is connected to each one when
        // that freezes.
        for proxy in &service.proxies {
            proxy.set_mode(Mode::Frozen);
            add_word().await;
            proxy.take_was_used();
            add_word().await;
            assert!(!proxy.take_was_used(), "the next request has started at the frozen node");
            // The node now gets the attempt that the client has given up.
            proxy.set_mode(Mode::Forward);
        }
        add_word().await;
    });
    assert_eq!(read_words(&service.nodes[0]).await, words);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_after_a_cancelled_one_starts_at_another_node() {
    let service = ProxiedService::start().await;
    let client = service.client();
    let first = &service.proxies[0];

    on_slow_clock(async {
        client.submit(String::new()).await.unwrap();
        first.set_mode(Mode::Frozen);
        first.take_was_used();

        // The caller has a timeout of its own, which the client does not know.
        timeout(Duration::from_millis(500), client.submit(String::new())).await.unwrap_err();
        assert!(first.take_was_used());
        assert_eq!(client.submit(String::new()).await, Ok(Response::Rejected));
        assert!(!first.take_was_used());
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_succeeds_if_every_node_needs_much_of_the_timeout() {
    let service = ProxiedService::start().await;
    let client = service.client().with_timeout(Duration::from_millis(1400));
    let [first, _, last] = &service.proxies[..] else { unreachable!() };

    on_slow_clock(async {
        client.submit(String::new()).await.unwrap();
        service.proxies.iter().for_each(|proxy| proxy.set_mode(Mode::Frozen));
        last.take_was_used();

        // The first node responds only after the client has turned to both of the others.
        let respond_late = async {
            while !last.take_was_used() {
                sleep(Duration::from_millis(5)).await;
            }
            first.take_was_used();
            first.set_mode(Mode::Forward);
        };
        let (response, ()) = tokio::join!(client.submit("slow".into()), respond_late);
        assert_eq!(response, Ok(Response::Added { count: 1 }));
        assert!(!first.take_was_used(), "the first attempt was given up");
    });
    assert_eq!(read_words(&service.nodes[0]).await, ["slow"]);
}

/// Connecting takes two round trips, so the first attempts reach their time limit.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_request_takes_effect_once_if_every_round_trip_is_slow() {
    let service = ProxiedService::start().await;
    let delay = Mode::Delay(Duration::from_millis(600));
    service.proxies.iter().for_each(|proxy| proxy.set_mode(delay));

    assert_eq!(service.client().submit("slow".into()).await, Ok(Response::Added { count: 1 }));
    assert_eq!(read_words(&service.nodes[0]).await, ["slow"]);
}

/// Three running nodes that reach each other through proxies.
async fn start_with_proxied_peers(directory: &TempDir) -> (Vec<RunningService<Words>>, Vec<Proxy>) {
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut nodes = Vec::new();
    let mut proxies = Vec::new();
    let mut peers = Vec::new();
    for (id, address) in (1..).zip(&addresses) {
        let proxy = Proxy::start(address.clone()).await;
        peers.push(format!("{id}@{}", proxy.address));
        proxies.push(proxy);
    }

    let peers: Peers = peers.join(",").parse().unwrap();
    for (id, address) in (1..).zip(&addresses) {
        let files = directory.path().join(id.to_string());
        let spec = ServiceSpec::new(Words, NodeId(id), files, &peers);
        nodes.push(spec.with_bind_address(address).start().await.unwrap());
    }
    for node in &nodes {
        node.read().await.unwrap();
    }
    (nodes, proxies)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_succeeds_through_a_follower_if_the_leader_needs_more_than_a_second() {
    let directory = TempDir::new().unwrap();
    let (nodes, proxies) = start_with_proxied_peers(&directory).await;
    let delay = Mode::DelayForwarded(Duration::from_millis(1300));
    proxies.iter().for_each(|proxy| proxy.set_mode(delay));

    for (count, node) in (1..).zip(&nodes) {
        assert_eq!(node.submit(format!("word {count}")).await, Ok(Response::Added { count }));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_beyond_the_limit_of_a_client_wait_or_fail_without_an_effect() {
    let service = ProxiedService::start().await;
    service.proxies.iter().for_each(|proxy| proxy.set_mode(Mode::Frozen));
    let client = service.client();
    let mut patient = JoinSet::new();
    for _ in 0..1000 {
        let client = client.clone();
        patient.spawn(async move { client.submit("patient".into()).await });
    }

    // Until the others have begun, a request fails in another way. An empty word has no effect.
    let impatient = client.with_timeout(Duration::from_millis(100));
    let overloaded =
        async { while impatient.submit(String::new()).await != Err(RequestError::Overloaded) {} };
    timeout(Duration::from_secs(10), overloaded).await.unwrap();
    assert_eq!(impatient.submit("impatient".into()).await, Err(RequestError::Overloaded));

    service.proxies.iter().for_each(|proxy| proxy.set_mode(Mode::Forward));
    for response in patient.join_all().await {
        response.unwrap();
    }
    assert_eq!(read_words(&service.nodes[0]).await, ["patient"; 1000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_client_moves_to_the_leader_although_another_node_is_frozen() {
    let mut service = ProxiedService::start().await;
    let leads = |node: &RunningService<Words>| node.leadership().epoch().is_some();
    let leader = service.nodes.iter().position(leads).unwrap();
    service.proxies.swap(leader, 2);
    service.nodes.swap(leader, 2);
    service.proxies[1].set_mode(Mode::Frozen);

    let client = service.client();
    let moved = async {
        loop {
            let mut requests = JoinSet::new();
            for client in vec![client.clone(); 100] {
                requests.spawn(async move { client.submit(String::new()).await.unwrap() });
            }
            requests.join_all().await;

            let used: Vec<bool> = service.proxies.iter().map(Proxy::take_was_used).collect();
            if used == service.nodes.iter().map(leads).collect::<Vec<_>>() {
                return;
            }
        }
    };
    timeout(Duration::from_secs(60), moved).await.expect("only the leader gets requests");
}
