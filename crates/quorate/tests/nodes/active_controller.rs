//! `Client::send_to_controller` finds the active controller with few permissions, and leaves frozen
//! ones.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate::client::blocking::Client;
use quorate::client::{ClientError, ConnectionConfig};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::{AclOperation, ResourceType};
use quorate::protocol::messages::{
    AllocateProducerIdsRequest, ApiKey, CreateDelegationTokenRequest,
};
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig};
use quorate::storage::vfs::MemVfs;
use quorate::types::{Endpoint, ErrorCode, Secret};
use quorate::{ListenerSecurity, ListenerSpec, RunningController};

use crate::common::*;

/// Longer than a test may take, so that only a probe can end a wait.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Controllers with a second listener for the user `worker`, who has CLUSTER_ACTION and nothing
/// else. Returns the addresses of those listeners too, that of the active controller last.
fn start_restricted_controllers(count: i32) -> (TcpQuorum, Vec<(RunningController, String)>) {
    let mut cluster = TcpQuorum::new(count);
    let users = [("worker".to_owned(), Secret::new("secret"))];
    let mechanisms = [(Mechanism::Plain, MechanismConfig::new(users))];
    let mut sasl = SaslConfig::new(mechanisms);
    sasl.failure_delay = Duration::ZERO;
    let start = |id| {
        let port = bind_free_port().local_addr().unwrap().port();
        let node = cluster.start_on_disk(id, Arc::new(MemVfs::new()), |mut spec| {
            let endpoint = Endpoint { name: "WORKERS".into(), host: "127.0.0.1".into(), port };
            let security = ListenerSecurity::default().with_sasl(sasl.clone());
            spec.listeners.push(ListenerSpec::new(endpoint, security));
            let super_users = [Principal::anonymous()];
            spec.config.authorizer = Some(AuthorizerConfig::new(super_users));
            spec
        });
        (node, format!("127.0.0.1:{port}"))
    };
    let mut nodes: Vec<_> = (1..=count).map(start).collect();

    let active = cluster.set_config("1");
    let resource = (ResourceType::CLUSTER, "kafka-cluster");
    let acl = allow_request("User:worker", AclOperation::CLUSTER_ACTION, resource);
    assert_eq!(cluster.client(active).send(&acl).unwrap().results[0].error_code, ErrorCode::None);
    let has_acl =
        |node: &RunningController| node.metadata().is_some_and(|it| !it.image.acls().is_empty());
    assert!(eventually(|| nodes.iter().all(|(node, _)| has_acl(node))));
    nodes.sort_by_key(|(node, _)| node.address() == cluster.members[&active.0].address);
    (cluster, nodes)
}

fn connect_client(servers: &[String]) -> Client {
    let credentials = Some(Credentials::new(Mechanism::Plain, "worker", "secret"));
    let mut config = ConnectionConfig::with_timeout(CLIENT_TIMEOUT);
    config.credentials = credentials;
    Client::connect_with(&servers.join(","), config).unwrap()
}

/// Sends a request of an unknown broker, which only the active controller refuses for its epoch.
fn reaches_active_controller(client: &Client) -> Result<bool, ClientError> {
    let response = client.send_to_controller(&AllocateProducerIdsRequest::default())?;
    Ok(response.error_code == ErrorCode::StaleBrokerEpoch)
}

/// Retries the request while the controllers elect a leader or are too busy for a probe.
fn assert_reaches_active_controller(client: &Client) {
    let is_reached = eventually(|| matches!(reaches_active_controller(client), Ok(true)));
    assert!(is_reached, "{:?}", reaches_active_controller(client));
}

/// Passes frames to a server, and can hold them back.
#[derive(Default)]
struct Proxy {
    is_frozen: AtomicBool,
    /// Holds back only AllocateProducerIds.
    is_slow: AtomicBool,
    allocations: AtomicUsize,
    probes: AtomicUsize,
    descriptions: AtomicUsize,
}

impl Proxy {
    fn start(server: SocketAddr) -> (Arc<Proxy>, String) {
        let proxy = Arc::new(Proxy::default());
        let address = proxy.listen(server);
        (proxy, address)
    }

    /// Opens one more address.
    fn listen(self: &Arc<Proxy>, server: SocketAddr) -> String {
        let listener = bind_free_port();
        let address = listener.local_addr().unwrap().to_string();
        let shared = self.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(server) else { return };
                let mut from = server.try_clone().unwrap();
                let mut to = client.try_clone().unwrap();
                thread::spawn(move || std::io::copy(&mut from, &mut to));
                let proxy = shared.clone();
                thread::spawn(move || proxy.pass_requests(client, server));
            }
        });
        address
    }

    fn pass_requests(&self, mut client: TcpStream, mut server: TcpStream) -> std::io::Result<()> {
        loop {
            let mut prefix = [0; 4];
            client.read_exact(&mut prefix)?;
            let mut frame = vec![0; u32::from_be_bytes(prefix) as usize];
            client.read_exact(&mut frame)?;

            let api = ApiKey::from_code(i16::from_be_bytes([frame[0], frame[1]]));
            let counter = match api {
                ApiKey::AllocateProducerIds => &self.allocations,
                ApiKey::DescribeCluster => &self.descriptions,
                _ => &self.probes,
            };
            counter.fetch_add(1, Ordering::SeqCst);
            while self.is_frozen.load(Ordering::SeqCst)
                || api == ApiKey::AllocateProducerIds && self.is_slow.load(Ordering::SeqCst)
            {
                thread::sleep(Duration::from_millis(20));
            }
            server.write_all(&[&prefix[..], &frame].concat())?;
        }
    }
}

#[test]
fn a_request_needs_no_other_permission_than_its_own() {
    let (cluster, mut nodes) = start_restricted_controllers(3);
    let client = connect_client(&Vec::from_iter(nodes.iter().map(|(_, address)| address.clone())));
    assert_reaches_active_controller(&client);

    cluster.shutdown(nodes.pop().unwrap().0).unwrap();
    assert_reaches_active_controller(&client);
}

#[test]
fn a_frozen_controller_is_left_before_and_after_it_was_used() {
    let (_cluster, nodes) = start_restricted_controllers(1);
    let (proxy, through_proxy) = Proxy::start(nodes[0].1.parse().unwrap());
    let servers = [through_proxy, nodes[0].1.clone()];
    let client = connect_client(&servers);
    assert_reaches_active_controller(&client);
    let sent = proxy.allocations.load(Ordering::SeqCst);

    proxy.is_frozen.store(true, Ordering::SeqCst);
    let started = Instant::now();
    thread::scope(|scope| {
        scope.spawn(|| assert_reaches_active_controller(&connect_client(&servers)));
        assert_reaches_active_controller(&client);
    });
    assert!(started.elapsed() < TIMEOUT, "{:?}", started.elapsed());
    assert_eq!(proxy.allocations.load(Ordering::SeqCst), sent, "a frozen server gets no request");
    proxy.is_frozen.store(false, Ordering::SeqCst);
}

#[test]
fn a_slow_request_to_a_live_controller_is_not_retried() {
    let (_cluster, nodes) = start_restricted_controllers(1);
    let (proxy, through_proxy) = Proxy::start(nodes[0].1.parse().unwrap());
    let client = connect_client(&[through_proxy, proxy.listen(nodes[0].1.parse().unwrap())]);
    assert_reaches_active_controller(&client);
    let count = |counter: &AtomicUsize| counter.load(Ordering::SeqCst);
    let sent = count(&proxy.allocations);
    let probes = count(&proxy.probes);
    let descriptions = count(&proxy.descriptions);

    proxy.is_slow.store(true, Ordering::SeqCst);
    thread::scope(|scope| {
        let request = scope.spawn(|| reaches_active_controller(&client));
        // Six probes take longer than the client waits for a frozen server.
        let is_probed = eventually(|| count(&proxy.probes) > probes + 6);
        let has_waited = !request.is_finished();
        proxy.is_slow.store(false, Ordering::SeqCst);
        assert!(is_probed && has_waited);
        assert!(request.join().unwrap().unwrap());
    });
    assert_eq!((count(&proxy.allocations), count(&proxy.descriptions)), (sent + 1, descriptions));
}

#[test]
fn the_remembered_controller_outlives_the_bootstrap_server() {
    let (cluster, mut nodes) = start_restricted_controllers(3);
    let (bootstrap, _) = nodes.remove(0);
    let config = ConnectionConfig::with_timeout(CLIENT_TIMEOUT);
    let client = Client::connect_with(&bootstrap.address().to_string(), config).unwrap();
    assert_reaches_active_controller(&client);

    // After an election on a slow machine, the client may know no other server than this one.
    let active = cluster.set_config("2");
    if cluster.members[&active.0].address != nodes[1].0.address() {
        return;
    }

    bootstrap.crash();
    for _ in 0..3 {
        assert_reaches_active_controller(&client);
    }
}

#[test]
fn a_token_is_requested_only_from_the_active_controller() {
    let (_cluster, nodes) = start_restricted_controllers(3);
    let client = connect_client(&Vec::from_iter(nodes.iter().map(|(_, address)| address.clone())));
    let create = || client.send_to_controller(&CreateDelegationTokenRequest::default());
    let is_refused =
        || create().is_ok_and(|it| it.error_code == ErrorCode::DelegationTokenAuthDisabled);
    assert!(eventually(is_refused), "{:?}", create());
}
