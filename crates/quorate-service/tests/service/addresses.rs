//! IPv6, nodes that listen on another address than their peers connect to, and the HTTP listener.

use std::net::{TcpListener, TcpStream};

use quorate_service::prelude::*;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::{Words, free_port, peers, read_words, start_node};
use crate::tls::mutual_tls;

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_clients_connect_with_ipv6() {
    if TcpListener::bind("[::1]:0").is_err() {
        return eprintln!("this machine has no IPv6");
    }
    let directory = TempDir::new().unwrap();
    let peers: Peers = peers(1..=3).to_string().replace("127.0.0.1", "[::1]").parse().unwrap();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(&directory, id, &peers).await);
    }

    let port = free_port();
    for host in ["[::1]", "127.0.0.1"] {
        nodes[0].listen(&format!("{host}:{port}")).unwrap();
        Client::<Words>::new(&format!("{host}:{port}")).submit(host.into()).await.unwrap();
    }
    assert_eq!(read_words(&nodes[2]).await, ["[::1]", "127.0.0.1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_name_and_an_empty_host_accept_both_families() {
    let directory = TempDir::new().unwrap();
    let port = free_port();
    let peers: Peers = format!("1@node.invalid:{port}").parse().unwrap();
    let spec = ServiceSpec::new(Words, NodeId(1), directory.path(), &peers).with_tls(&mutual_tls());
    let node = spec.with_start_mode(StartMode::Standalone).start().await.unwrap();
    let client_port = free_port();
    node.listen(&format!(":{client_port}")).unwrap();

    for port in [port, client_port] {
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        if TcpListener::bind("[::1]:0").is_ok() {
            TcpStream::connect(("::1", port)).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_listens_on_its_bind_address_and_needs_no_route_to_its_own_name() {
    let directory = TempDir::new().unwrap();
    let peers: Peers = "1@node.invalid:7101".parse().unwrap();
    let start = async |address: &str| {
        let spec = ServiceSpec::new(Words, NodeId(1), directory.path(), &peers);
        spec.with_start_mode(StartMode::Standalone).with_bind_address(address).start().await
    };

    let error = start("7101").await.err().unwrap().to_string();
    assert!(error.contains("write HOST:PORT"), "{error}");

    let address = format!("127.0.0.1:{}", free_port());
    let node = start(&address).await.unwrap();
    node.submit("from within".into()).await.unwrap();
    Client::<Words>::new(&address).submit("from outside".into()).await.unwrap();
}

/// Retries a request until the response has this status code and contains this text.
async fn wait_for_response(port: u16, path: &str, code: u16, text: &str) {
    let mut response = String::new();
    let repeat = async {
        while !(response.starts_with(&format!("HTTP/1.1 {code} ")) && response.contains(text)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
            response.clear();
            stream.read_to_string(&mut response).await.unwrap();
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), repeat).await;
    assert!(result.is_ok(), "{path}: {response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_live_without_its_peers_and_ready_only_with_them() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=2);
    let port = free_port();
    let spec = ServiceSpec::new(Words, NodeId(1), directory.path().join("1"), &peers);
    let first = spec.with_http_address(&format!("127.0.0.1:{port}")).start();
    let first = first.await.unwrap();
    wait_for_response(port, "/readyz", 503, "no live leader").await;
    wait_for_response(port, "/livez", 200, "").await;

    let second = start_node(&directory, 2, &peers).await;
    wait_for_response(port, "/readyz", 200, "").await;
    wait_for_response(port, "/metrics", 200, "\nkafka_server_raftmetrics_number_of_voters 2\n")
        .await;
    wait_for_response(port, "/", 404, "/metrics").await;

    second.shutdown().await.unwrap();
    wait_for_response(port, "/readyz", 503, "leader").await;
    wait_for_response(port, "/livez", 200, "the event loop runs").await;

    first.shutdown().await.unwrap();
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "the listener is closed");
}

/// Starts the only node of a deployment. Returns it with its address and its directory.
async fn start_deployment() -> (RunningService<Words>, String, TempDir) {
    let directory = TempDir::new().unwrap();
    let peers = peers([1]);
    let node = start_node(&directory, 1, &peers).await;
    read_words(&node).await;
    (node, peers.to_string().replace("1@", ""), directory)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_refuses_the_addresses_of_two_deployments() {
    let ((ours, our_address, _a), (theirs, their_address, _b)) =
        tokio::join!(start_deployment(), start_deployment());

    let client = Client::<Words>::new(&format!("{their_address},{our_address}"));
    let error = client.submit("lost".into()).await.unwrap_err().to_string();
    assert!(error.contains(&our_address) && error.contains(&their_address), "{error}");
    assert!(read_words(&ours).await.is_empty() && read_words(&theirs).await.is_empty());

    let direct = Client::<Words>::new(&our_address);
    direct.submit("first".into()).await.unwrap();
    let client = client.with_cluster_id(direct.cluster_id().unwrap());
    client.submit("second".into()).await.unwrap();
    assert_eq!(read_words(&ours).await, ["first", "second"]);

    let error = client.with_cluster_id("neither").submit("lost".into()).await.unwrap_err();
    assert!(matches!(error, RequestError::WrongCluster(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_ignores_another_deployment_that_gets_one_of_its_addresses() {
    let ((ours, our_address, _a), (theirs, _, _b)) =
        tokio::join!(start_deployment(), start_deployment());
    let reused = format!("127.0.0.1:{}", free_port());
    let client = Client::<Words>::new(&format!("{reused},{our_address}"));
    client.submit("first".into()).await.unwrap();

    theirs.listen(&reused).unwrap();
    ours.shutdown().await.unwrap();
    let client = client.with_timeout(std::time::Duration::from_millis(500));
    assert!(client.submit("lost".into()).await.is_err());
    assert!(read_words(&theirs).await.is_empty());
}
