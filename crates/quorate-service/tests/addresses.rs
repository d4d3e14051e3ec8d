//! IPv6, and replicas that listen on another address than their peers connect to.

mod common;

use std::net::{TcpListener, TcpStream};

use quorate_service::prelude::*;
use quorate_service::{ReplicaOptions, found_alone};
use tempfile::TempDir;

use common::{Words, free_port, peers, read_words, start_replica};

#[tokio::test(flavor = "multi_thread")]
async fn replicas_and_clients_connect_with_ipv6() {
    if TcpListener::bind("[::1]:0").is_err() {
        return eprintln!("this machine has no IPv6");
    }
    let directory = TempDir::new().unwrap();
    let peers: Peers = peers(1..=3).to_string().replace("127.0.0.1", "[::1]").parse().unwrap();
    let mut replicas = Vec::new();
    for id in 1..=3 {
        replicas.push(start_replica(&directory, id, &peers).await);
    }

    let port = free_port();
    replicas[0].listen(&format!(":{port}")).unwrap();
    for host in ["[::1]", "127.0.0.1"] {
        Client::<Words>::new(&format!("{host}:{port}")).submit(host.into()).await.unwrap();
    }
    assert_eq!(read_words(&replicas[2]).await, ["[::1]", "127.0.0.1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_a_host_name_accepts_both_families() {
    let (directory, port) = (TempDir::new().unwrap(), free_port());
    let peers = format!("1@replica.invalid:{port}").parse().unwrap();
    let _replica = start_replica(&directory, 1, &peers).await;

    TcpStream::connect(("127.0.0.1", port)).unwrap();
    if TcpListener::bind("[::1]:0").is_ok() {
        TcpStream::connect(("::1", port)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_listens_on_its_bind_address_and_needs_no_route_to_its_own_name() {
    let directory = TempDir::new().unwrap();
    let peers: Peers = "1@replica.invalid:7101".parse().unwrap();
    found_alone::<Words>(&peers, directory.path()).unwrap();
    let start = async |address: &str| {
        let options = ReplicaOptions::default().with_bind_address(address);
        Service::start_with_options(Words, 1, directory.path(), &peers, options).await
    };

    let error = start("7101").await.err().unwrap().to_string();
    assert!(error.contains("write HOST:PORT"), "{error}");

    let address = format!("127.0.0.1:{}", free_port());
    let replica = start(&address).await.unwrap();
    replica.submit("from within".into()).await.unwrap();
    Client::<Words>::new(&address).submit("from outside".into()).await.unwrap();
}
