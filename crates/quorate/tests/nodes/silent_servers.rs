//! Clients leave a server that does not respond, whatever their timeout is, and also if their
//! caller stops waiting.
//!
//! A listener that is never served behaves like a process after SIGSTOP: the kernel accepts its
//! connections.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use quorate::client::{Client, ClientError, ConnectionConfig};
use quorate::controller::Plugins;
use quorate::protocol::messages::ApiVersionsRequest;
use quorate::sasl::{Credentials, Mechanism};
use quorate::storage::vfs::MemVfs;
use quorate::{ClientSecurity, ManagerCallError, ManagerClient, ObserverSpec, RunningController};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::common::*;
use crate::manager::Claims;

/// Less than a client waits for one server before it tries the next.
const IMPATIENT: Duration = Duration::from_millis(150);

fn start_controller() -> (TcpQuorum, RunningController) {
    let mut cluster = TcpQuorum::new(1);
    let node = cluster.start_on_disk(1, Arc::new(MemVfs::new()), |mut spec| {
        spec.config.plugins = Plugins::default().with_manager(Claims);
        spec
    });
    cluster.wait_for_active_controller();
    (cluster, node)
}

/// Two silent servers, and a list in which they precede `live`.
fn behind_silent_servers(live: SocketAddr) -> ([TcpListener; 2], String) {
    let silent = [(); 2].map(|()| bind_free_port());
    let [first, second] = silent.each_ref().map(|it| it.local_addr().unwrap());
    (silent, format!("{first},{second},{live}"))
}

/// Whether the work succeeds before its caller drops it.
fn succeeds_within<T, E>(
    cluster: &TcpQuorum,
    patience: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> bool {
    matches!(cluster.runtime.block_on(async { timeout(patience, work).await }), Ok(Ok(_)))
}

/// Passes bytes to a server, but drops those of the connections whose number is below `first_live`.
struct LossyProxy {
    address: SocketAddr,
    accepted: AtomicUsize,
    first_live: AtomicUsize,
}

impl LossyProxy {
    fn start(server: SocketAddr) -> Arc<LossyProxy> {
        let listener = bind_free_port();
        let address = listener.local_addr().unwrap();
        let proxy = Arc::new(LossyProxy { address, accepted: 0.into(), first_live: 0.into() });

        let shared = proxy.clone();
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let Ok(mut server) = TcpStream::connect(server) else { return };
                let mut from = server.try_clone().unwrap();
                let mut to = client.try_clone().unwrap();
                thread::spawn(move || std::io::copy(&mut from, &mut to));

                let proxy = shared.clone();
                let number = shared.accepted.fetch_add(1, Ordering::SeqCst);
                thread::spawn(move || {
                    let mut bytes = [0; 4096];
                    while let Ok(count @ 1..) = client.read(&mut bytes) {
                        if number >= proxy.first_live.load(Ordering::SeqCst) {
                            let _ = server.write_all(&bytes[..count]);
                        }
                    }
                });
            }
        });
        proxy
    }
}

#[test]
fn the_first_call_with_a_short_timeout_passes_silent_controllers() {
    let (cluster, node) = start_controller();
    let (_silent, servers) = behind_silent_servers(node.address());

    // Each attempt has a new client, like a command that is run again.
    assert!(eventually(|| {
        let client = ManagerClient::<Claims>::new(&servers).unwrap();
        let client = client.with_timeout(Duration::from_millis(400));
        cluster.runtime.block_on(client.call(&"a".to_owned())).is_ok()
    }));
}

#[test]
fn calls_that_their_caller_drops_move_on_to_the_next_controller() {
    let (cluster, node) = start_controller();
    let (_silent, servers) = behind_silent_servers(node.address());
    let client = ManagerClient::<Claims>::new(&servers).unwrap();
    assert!(eventually(|| succeeds_within(&cluster, IMPATIENT, client.call(&"a".to_owned()))));
}

#[test]
fn dropped_requests_leave_a_server_that_becomes_silent() {
    let (cluster, node) = start_controller();
    let proxy = LossyProxy::start(node.address());
    let servers = format!("{},{}", proxy.address, node.address());
    let client = Client::connect_lazily(&servers, ConnectionConfig::default()).unwrap();
    let request = ApiVersionsRequest::from_quorate();
    assert!(succeeds_within(&cluster, TIMEOUT, client.send(&request)));

    proxy.first_live.store(usize::MAX, Ordering::SeqCst);
    assert!(eventually(|| succeeds_within(&cluster, IMPATIENT, client.send(&request))));
}

#[test]
fn a_connection_that_loses_its_packets_is_replaced() {
    let (cluster, node) = start_controller();
    let proxy = LossyProxy::start(node.address());
    let client = Client::connect_lazily(&proxy.address.to_string(), ConnectionConfig::default());
    let client = client.unwrap();
    let request = set_config_request("1");
    assert!(succeeds_within(&cluster, TIMEOUT, client.send(&request)));

    proxy.first_live.store(proxy.accepted.load(Ordering::SeqCst), Ordering::SeqCst);
    assert!(eventually(|| succeeds_within(&cluster, IMPATIENT, client.send(&request))));
}

#[test]
fn a_silent_controller_does_not_hide_a_failed_login() {
    let (cluster, node) = start_controller();
    let (_silent, servers) = behind_silent_servers(node.address());

    // The listener has no SASL.
    let credentials = Credentials::new(Mechanism::Plain, "admin", "secret");
    let security = ClientSecurity::default().with_credentials(credentials);
    assert!(eventually(|| {
        let client = ManagerClient::<Claims>::new(&servers)
            .unwrap()
            .with_client_security(security.clone())
            .with_timeout(Duration::from_secs(2));
        matches!(
            cluster.runtime.block_on(client.call(&"a".to_owned())),
            Err(ManagerCallError::Client(
                ClientError::Authentication { .. } | ClientError::Unsupported { .. }
            ))
        )
    }));
}

#[test]
fn an_observer_starts_without_waiting_for_silent_controllers() {
    let (cluster, node) = start_controller();
    let (_silent, servers) = behind_silent_servers(node.address());

    // The timers that leave a silent server take one second in each step. The limit is less than
    // the timeout of one connection or fetch, which a step would otherwise wait for.
    const STEP_LIMIT: Duration = Duration::from_millis(1900);
    let is_prompt = |spec: ObserverSpec| async {
        let Ok(started) = timeout(STEP_LIMIT, spec.start()).await else {
            return false;
        };
        let mut observer = started.unwrap();
        let update = timeout(STEP_LIMIT, observer.next()).await;
        observer.shutdown().await.unwrap();
        matches!(update, Ok(Some(Ok(_))))
    };

    // The first fetch goes to a random server, so one observer in three would pass by chance.
    let are_all_prompt = async || {
        let observers: JoinSet<bool> =
            (0..8).map(|_| is_prompt(ObserverSpec::new(&servers).unwrap())).collect();
        !observers.join_all().await.contains(&false)
    };

    // Only an overloaded machine needs a second attempt.
    assert!(eventually(|| cluster.runtime.block_on(are_all_prompt())));
}
