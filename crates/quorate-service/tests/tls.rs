//! Nodes and clients with TLS, and those without a trusted certificate.

mod common;

use std::net::TcpListener;
use std::time::Duration;

use quorate_service::Tls;
use quorate_service::prelude::*;
use tempfile::TempDir;

use common::{Response, Words, peers, read_words};

/// The authority of the nodes and a certificate of it.
const REPLICA_CA: &[u8] = include_bytes!("../../quorate-runtime/tests/data/tls/ca.pem");
const REPLICA_CERTIFICATE: &[u8] =
    include_bytes!("../../quorate-runtime/tests/data/tls/server.pem");
/// The authority of the clients and a certificate of it.
const CLIENT_CA: &[u8] = include_bytes!("../../quorate-runtime/tests/data/tls/other-ca.pem");
const CLIENT_CERTIFICATE: &[u8] =
    include_bytes!("../../quorate-runtime/tests/data/tls/stranger.pem");

#[tokio::test(flavor = "multi_thread")]
async fn replicas_and_clients_need_a_certificate_of_their_authority() {
    let (directory, peers) = (TempDir::new().unwrap(), peers(1..=3));
    let tls = Tls::new(REPLICA_CERTIFICATE, REPLICA_CA).unwrap();
    let tls = tls.with_client_authority(CLIENT_CA).unwrap();
    let mut replicas = Vec::new();
    for id in 1..=3 {
        let files = directory.path().join(id.to_string());
        let replica =
            ServiceSpec::new(Words, NodeId(id), files, &peers).with_tls(&tls).start().await;
        replicas.push(replica.unwrap());
    }
    for (index, replica) in replicas.iter().enumerate() {
        let count = index + 1;
        let added = replica.submit(format!("word {count}")).await;
        assert_eq!(added, Ok(Response::Added { count }));
        assert_eq!(read_words(&replicas[2 - index]).await.len(), count);
    }

    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    drop(socket);
    replicas[0].listen(&address).unwrap();
    let client = Client::<Words>::new(&address).with_tls(REPLICA_CA, Some(CLIENT_CERTIFICATE));
    let added = client.unwrap().submit("from a client".into()).await;
    assert_eq!(added, Ok(Response::Added { count: 4 }));

    let peers = peers.to_string();
    let replica = peers.split(['@', ',']).nth(1).unwrap();
    let client = |address: &str| Client::<Words>::new(address);
    for rejected in [
        client(&address),
        client(&address).with_tls(REPLICA_CA, None).unwrap(),
        client(&address).with_tls(REPLICA_CA, Some(REPLICA_CERTIFICATE)).unwrap(),
        client(&address).with_tls(CLIENT_CA, Some(CLIENT_CERTIFICATE)).unwrap(),
        client(replica),
        client(replica).with_tls(REPLICA_CA, None).unwrap(),
        client(replica).with_tls(REPLICA_CA, Some(CLIENT_CERTIFICATE)).unwrap(),
    ] {
        let rejected = rejected.with_timeout(Duration::from_millis(500));
        rejected.submit("rejected".into()).await.unwrap_err();
    }
    assert_eq!(read_words(&replicas[1]).await.len(), 4);
}
