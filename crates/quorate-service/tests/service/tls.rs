//! Nodes and clients with TLS, and those without a trusted certificate.

use std::net::TcpListener;
use std::time::Duration;

use quorate_service::prelude::*;
use quorate_service::{ClientSecurity, Tls};
use tempfile::TempDir;

use crate::common::{Response, Words, peers, read_words};

/// The authority of the nodes and a certificate of it.
const NODE_CA: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/ca.pem");
const NODE_CERTIFICATE: &[u8] =
    include_bytes!("../../../quorate-runtime/tests/data/tls/server.pem");
/// The authority of the clients and a certificate of it.
const CLIENT_CA: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/other-ca.pem");
const CLIENT_CERTIFICATE: &[u8] =
    include_bytes!("../../../quorate-runtime/tests/data/tls/stranger.pem");

/// The settings of a node that requires certificates, and so may listen on all addresses.
pub fn mutual_tls() -> Tls {
    Tls::new(NODE_CERTIFICATE, NODE_CA).unwrap().with_client_authority(CLIENT_CA).unwrap()
}

fn tls_client(address: &str, authority: &[u8], key: Option<&[u8]>) -> Client<Words> {
    Client::new(address).with_client_security(ClientSecurity::from_pem(authority, key).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_clients_need_a_certificate_of_their_authority() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let tls = mutual_tls();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let files = directory.path().join(id.to_string());
        let node = ServiceSpec::new(Words, NodeId(id), files, &peers).with_tls(&tls).start().await;
        nodes.push(node.unwrap());
    }
    for (index, node) in nodes.iter().enumerate() {
        let count = index + 1;
        let added = node.submit(format!("word {count}")).await;
        assert_eq!(added, Ok(Response::Added { count }));
        assert_eq!(read_words(&nodes[2 - index]).await.len(), count);
    }

    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    drop(socket);
    nodes[0].listen(&address).unwrap();
    let client = tls_client(&address, NODE_CA, Some(CLIENT_CERTIFICATE));
    let added = client.submit("from a client".into()).await;
    assert_eq!(added, Ok(Response::Added { count: 4 }));

    let peers = peers.to_string();
    let node = peers.split(['@', ',']).nth(1).unwrap();
    let client = |address: &str| Client::<Words>::new(address);
    for rejected in [
        client(&address),
        tls_client(&address, NODE_CA, None),
        tls_client(&address, NODE_CA, Some(NODE_CERTIFICATE)),
        tls_client(&address, CLIENT_CA, Some(CLIENT_CERTIFICATE)),
        client(node),
        tls_client(node, NODE_CA, None),
        tls_client(node, NODE_CA, Some(CLIENT_CERTIFICATE)),
    ] {
        let rejected = rejected.with_timeout(Duration::from_millis(500));
        rejected.submit("rejected".into()).await.unwrap_err();
    }
    assert_eq!(read_words(&nodes[1]).await.len(), 4);
}
