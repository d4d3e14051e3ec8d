//! Mutual TLS on a user's own sockets.

use std::io;

use quorate::ClientSecurity;
use quorate::tls::{ClientTls, TlsStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::tls::{CA, SERVER};

/// Its names do not include the address at which it listens.
const ELSEWHERE: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/elsewhere.pem");
const ALICE: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/alice.pem");
const UNTRUSTED: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/stranger.pem");

fn tls(key: Option<&[u8]>) -> ClientTls {
    ClientSecurity::from_pem(CA, key).unwrap().tls().unwrap().clone()
}

async fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener.accept().await.unwrap().0, client)
}

/// The server's and the client's end of a new connection.
async fn handshake(server: &ClientTls, client: &ClientTls) -> [io::Result<TlsStream>; 2] {
    let (accepted, socket) = socket_pair().await;
    let connect = TlsStream::connect(socket, "127.0.0.1", client);
    tokio::join!(TlsStream::accept(accepted, server), connect).into()
}

#[tokio::test]
async fn both_sides_learn_the_principal_of_the_other() {
    let ends = handshake(&tls(Some(SERVER)), &tls(Some(ALICE))).await;
    let [mut server, mut client] = ends.map(Result::unwrap);
    assert!(server.principal().to_string().starts_with("User:CN=alice,"), "{server:?}");
    assert_eq!(client.principal().to_string(), "User:CN=localhost,O=quorate");

    client.write_all(b"hello").await.unwrap();
    client.shutdown().await.unwrap();
    let mut received = String::new();
    server.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "hello");
}

#[tokio::test]
async fn a_server_accepts_only_trusted_certificates() {
    for key in [None, Some(UNTRUSTED)] {
        let [server, _] = handshake(&tls(Some(SERVER)), &tls(key)).await;
        assert!(server.is_err(), "{server:?}");
    }

    let [server, _] = handshake(&tls(None), &tls(Some(ALICE))).await;
    assert!(server.unwrap_err().to_string().contains("no key"));
}

#[tokio::test]
async fn a_client_checks_the_host_name_and_both_sides_use_reloaded_certificates() {
    let server_tls = tls(Some(ELSEWHERE));
    let client_tls = tls(Some(UNTRUSTED));
    let [_, client] = handshake(&server_tls, &client_tls).await;
    assert!(client.unwrap_err().to_string().contains("not valid for name"));

    server_tls.reload(&tls(Some(SERVER)));
    client_tls.reload(&tls(Some(ALICE)));
    let ends = handshake(&server_tls, &client_tls).await;
    assert!(ends.iter().all(Result::is_ok), "{ends:?}");
}

#[tokio::test]
async fn a_silent_client_is_given_up() {
    let (accepted, _silent) = socket_pair().await;
    tokio::time::pause();
    let error = TlsStream::accept(accepted, &tls(Some(SERVER))).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}
