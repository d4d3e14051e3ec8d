//! Controllers with TLS, and SASL authentication over it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::common::*;
use quorate::client::blocking::Connection;
use quorate::client::{ClientError, ConnectionConfig};
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig, Secret};
use quorate::types::{Endpoint, ErrorCode, NodeId};
use quorate::{ClientSecurity, ControllerSpec, ListenerSecurity, ListenerSpec, RunningController};
use quorate_node::events::NodeEvent;
use quorate_runtime::tls::{
    ClientAuth, ClientTls, KeyStore, ServerTls, TlsOptions, TrustStore, trust_from_pem,
};

pub const CA: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/ca.pem");
pub const SERVER: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/server.pem");
const WITHOUT_SUBJECT: &[u8] =
    include_bytes!("../../../quorate-runtime/tests/data/tls/nameless.pem");
const WITHOUT_SUBJECT_CA: &[u8] =
    include_bytes!("../../../quorate-runtime/tests/data/tls/nameless-ca.pem");
const UNTRUSTED: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/stranger.pem");
/// A key that takes milliseconds to sign with.
const SLOW_KEY: &[u8] = include_bytes!("../../../quorate-runtime/tests/data/tls/rsa-4096.pem");

pub fn key_store(pem: &[u8]) -> KeyStore {
    KeyStore::from_pem(pem).unwrap()
}

pub fn trust_store(pem: &[u8]) -> TrustStore {
    trust_from_pem(pem).unwrap()
}

/// Encrypts the connections to the controller's first listener.
fn use_listener_tls(mut spec: ControllerSpec, tls: ServerTls) -> ControllerSpec {
    spec.listeners[0].security = spec.listeners[0].security.clone().with_tls(tls);
    spec
}

/// Trusts the test authority, and presents `certificate` to servers.
fn client_security(certificate: &[u8]) -> ClientSecurity {
    let trust = trust_store(CA);
    let tls =
        ClientTls::new(Some(&key_store(certificate)), Some(&trust), true, &TlsOptions::default());
    ClientSecurity::default().with_tls(tls.unwrap())
}

/// Configures mutual TLS; the controller presents `certificate` when it connects to others.
fn use_mutual_tls(spec: ControllerSpec, certificate: &[u8]) -> ControllerSpec {
    let trust = trust_store(CA);
    let options = TlsOptions::default();
    let server = ServerTls::new(&key_store(SERVER), Some(&trust), ClientAuth::Required, &options);
    use_listener_tls(spec, server.unwrap()).with_client_security(client_security(certificate))
}

/// Waits until this many controllers know the leader.
fn wait_for_leader(cluster: &TcpQuorum, count: usize) {
    let mut informed = std::collections::BTreeSet::new();
    while informed.len() < count {
        let known =
            |event: &NodeEvent| matches!(event, NodeEvent::QuorumLeader { leader: Some(_), .. });
        informed.insert(cluster.wait_for_event(known).0);
    }
}

#[test]
fn controllers_connect_with_mutual_tls() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(3);
    let nodes: Vec<RunningController> = (1..=3)
        .map(|id| cluster.start_with(id, data.path(), |spec| use_mutual_tls(spec, SERVER)))
        .collect();
    wait_for_leader(&cluster, 3);
    // A client without TLS is disconnected.
    let mut stream = TcpStream::connect(cluster.members[&1].address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&[0; 64]).unwrap();
    let mut received = Vec::new();
    // A TLS alert, or nothing.
    assert!(stream.read_to_end(&mut received).is_ok_and(|length| length < 16));
    for node in nodes {
        cluster.shutdown(node).unwrap();
    }
}

#[test]
fn a_controller_with_an_untrusted_certificate_cannot_connect() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(3);
    let mut nodes = vec![
        cluster.start_with(1, data.path(), |spec| use_mutual_tls(spec, UNTRUSTED)),
        cluster.start_with(2, data.path(), |spec| use_mutual_tls(spec, UNTRUSTED)),
    ];
    nodes.push(cluster.start_with(3, data.path(), |spec| use_mutual_tls(spec, SERVER)));
    // Only the third can request votes, so only it can be elected.
    let elected =
        |event: &NodeEvent| matches!(event, NodeEvent::QuorumLeader { leader: Some(_), .. });
    assert_eq!(cluster.wait_for_event(elected).0, NodeId(3));
    drop(nodes);
}

#[test]
#[allow(clippy::disallowed_methods)] // It waits for something that must not happen.
fn repeated_tls_failures_are_reported_once() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(2);
    let _untrusted = cluster.start_with(1, data.path(), |spec| {
        let options = TlsOptions::default();
        let server = ServerTls::new(&key_store(UNTRUSTED), None, ClientAuth::None, &options);
        use_listener_tls(spec, server.unwrap())
    });
    let _node = cluster.start_with(2, data.path(), |spec| use_mutual_tls(spec, SERVER));
    let failed = format!("TLS with {} failed: ", cluster.members[&1].address);
    let is_reported =
        |event: &NodeEvent| matches!(event, NodeEvent::Warning(it) if it.starts_with(&failed));
    cluster.wait_for_event(is_reported);
    thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.find_event(is_reported), None);
}

/// The credentials of all clients and controllers.
pub fn credentials(password: &str) -> Credentials {
    Credentials {
        mechanism: Mechanism::Plain,
        username: "quorum".into(),
        password: Secret::new(password),
        by_token: false,
    }
}

/// Configures mutual TLS and SASL.
pub fn use_tls_and_sasl(spec: ControllerSpec) -> ControllerSpec {
    let mut spec = use_mutual_tls(spec, SERVER);
    let plain = MechanismConfig::new([("quorum".to_owned(), Secret::new("quorum-secret"))]);
    let sasl = SaslConfig::new([(Mechanism::Plain, plain)]);
    spec.listeners[0].security = spec.listeners[0].security.clone().with_sasl(sasl);
    spec.with_client_security(
        client_security(SERVER).with_credentials(credentials("quorum-secret")),
    )
}

#[test]
fn controllers_authenticate_with_sasl_over_tls() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(3);
    let nodes: Vec<RunningController> =
        (1..=3).map(|id| cluster.start_with(id, data.path(), use_tls_and_sasl)).collect();
    wait_for_leader(&cluster, 3);
    drop(nodes);
}

#[test]
fn a_certificate_is_reloaded_while_the_controller_runs() {
    let options = TlsOptions::default();
    let listener = |certificate| {
        ServerTls::new(&key_store(certificate), None, ClientAuth::None, &options).unwrap()
    };
    let tls = listener(UNTRUSTED);
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let _node = cluster.start_with(1, data.path(), |spec| use_listener_tls(spec, tls.clone()));
    let address = cluster.address(cluster.wait_for_active_controller());
    let trust = trust_store(CA);
    let mut config = ConnectionConfig::with_timeout(TIMEOUT);
    config.tls = Some(ClientTls::new(None, Some(&trust), true, &options).unwrap().client_config());
    let connect = || Connection::open(&address, &config);
    assert!(connect().is_err(), "the first certificate is not trusted");
    tls.reload(&listener(SERVER));
    let client = connect().unwrap();
    assert_eq!(set_config(&client, "1").unwrap(), ErrorCode::None);
}

#[test]
fn a_client_authenticates_with_a_certificate_and_sasl() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let _node = cluster.start_with(1, data.path(), use_tls_and_sasl);
    let id = cluster.wait_for_active_controller();
    let address = cluster.address(id);
    let config = |certificate: Option<&[u8]>, password: &str| {
        let trust = trust_store(CA);
        let key = certificate.map(key_store);
        let tls = ClientTls::new(key.as_ref(), Some(&trust), true, &TlsOptions::default());
        let mut config = ConnectionConfig::with_timeout(TIMEOUT);
        config.tls = Some(tls.unwrap().client_config());
        config.credentials = Some(credentials(password));
        config
    };
    let client = Connection::open(&address, &config(Some(SERVER), "quorum-secret")).unwrap();
    assert_eq!(set_config(&client, "1").unwrap(), ErrorCode::None);

    let connect_error = |config: &ConnectionConfig| Connection::open(&address, config).unwrap_err();
    let wrong = connect_error(&config(Some(SERVER), "quorum-guess"));
    assert!(matches!(wrong, ClientError::Authentication { .. }), "{wrong}");
    assert!(!wrong.to_string().contains("quorum-guess"), "{wrong}");
    for insufficient in [config(None, "quorum-secret"), ConnectionConfig::default()] {
        let error = connect_error(&insufficient);
        assert!(matches!(error, ClientError::Connect { .. }), "{error}");
    }
}

#[test]
fn a_certificate_without_a_subject_is_accepted_only_with_sasl() {
    let options = TlsOptions::default();
    for uses_sasl in [false, true] {
        let data = tempfile::tempdir().unwrap();
        let mut cluster = TcpQuorum::new(1);
        let _node = cluster.start_with(1, data.path(), |spec| {
            let spec = if uses_sasl { use_tls_and_sasl(spec) } else { spec };
            let trust = trust_store(&[CA, WITHOUT_SUBJECT_CA].concat());
            let server =
                ServerTls::new(&key_store(SERVER), Some(&trust), ClientAuth::Required, &options);
            use_listener_tls(spec, server.unwrap())
        });
        let trust = trust_store(CA);
        let tls = ClientTls::new(Some(&key_store(WITHOUT_SUBJECT)), Some(&trust), true, &options)
            .unwrap();
        let mut config = ConnectionConfig::with_timeout(TIMEOUT);
        config.tls = Some(tls.client_config());
        config.credentials = uses_sasl.then(|| credentials("quorum-secret"));
        let address = cluster.address(cluster.wait_for_active_controller());
        let connected = Connection::open(&address, &config);
        assert_eq!(connected.is_ok(), uses_sasl, "{:?}", connected.err());
        if !uses_sasl {
            let is_reported = |event: &NodeEvent| event.to_string().contains("has no subject");
            cluster.wait_for_event(is_reported);
        }
    }
}

/// The first message of a TLS handshake.
fn client_hello() -> Vec<u8> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but is easy to build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    let name = "localhost".try_into().unwrap();
    let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();
    hello
}

/// Connects from this local address and sends `bytes`.
fn connect_from(source: [u8; 4], to: SocketAddr, bytes: &[u8]) -> TcpStream {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let stream = runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind((source, 0).into()).unwrap();
        socket.connect(to).await.unwrap().into_std().unwrap()
    });
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    (&stream).write_all(bytes).unwrap();
    stream
}

#[test]
#[cfg(target_os = "linux")] // All of 127.0.0.0/8 is local there.
fn a_flood_of_handshakes_delays_neither_other_listeners_nor_other_addresses() {
    const HANDSHAKE_COUNT: usize = 600;

    // Both ends of each connection are in this process, beside the files of the other tests.
    let needed = 2 * HANDSHAKE_COUNT as u64 + 1024;
    let limit = rlimit::increase_nofile_limit(needed).unwrap();
    assert!(limit >= needed, "this test needs {needed} open files; raise `ulimit -Hn`");

    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let public = bind_free_port().local_addr().unwrap();
    let _node = cluster.start_with(1, data.path(), |mut spec| {
        let options = TlsOptions::default();
        let tls = ServerTls::new(&key_store(SLOW_KEY), None, ClientAuth::None, &options).unwrap();
        spec.listeners.push(ListenerSpec::new(
            Endpoint { name: "PUBLIC".into(), host: public.ip().to_string(), port: public.port() },
            ListenerSecurity::default().with_tls(tls),
        ));
        spec
    });
    let active = cluster.wait_for_active_controller();
    let connected = cluster.client(active);
    let hello = client_hello();
    let flood: Vec<TcpStream> =
        (0..HANDSHAKE_COUNT).map(|_| connect_from([127, 0, 0, 2], public, &hello)).collect();
    // Counts handshakes instead of measuring time, since the machine may be slow.
    let handshakes = || {
        let is_answered = |stream: &&TcpStream| {
            stream.set_nonblocking(true).unwrap();
            stream.peek(&mut [0]).is_ok()
        };
        flood.iter().filter(is_answered).count()
    };
    let before = handshakes();
    assert_eq!(set_config(&connected, "1").unwrap(), ErrorCode::None);
    assert_eq!(set_config(&cluster.client(active), "2").unwrap(), ErrorCode::None);
    let after_others = handshakes();
    let mut other = connect_from([127, 0, 0, 1], public, &hello);
    other.read_exact(&mut [0]).unwrap();
    let after_other = handshakes();
    let counts = [before, after_others, after_other];
    assert!(after_other < before + HANDSHAKE_COUNT / 2, "{counts:?} of {HANDSHAKE_COUNT}");
}
