//! Limits on the number, the idle time and the memory of connections, and the events that report
//! them.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::common::*;
use quorate::RunningController;
use quorate::metadata::ConfigKind;
use quorate::protocol::messages::DescribeConfigsRequest;
use quorate::protocol::messages::describe_configs::DescribeConfigsResource;
use quorate::storage::vfs::MemVfs;
use quorate::types::NodeId;
use quorate_node::events::{ConnectionErrorKind, NodeEvent};
use quorate_runtime::{ConnectionQuotaConfig, Limits};

/// The waiting time for events that must not occur.
const SHORT_TIMEOUT: Duration = Duration::from_millis(150);

fn limits_with_quotas(quotas: ConnectionQuotaConfig) -> Limits {
    let mut limits = Limits::default();
    limits.quotas = quotas;
    limits
}

/// The outcome of a request.
#[derive(Debug, PartialEq)]
enum Outcome {
    Response,
    Closed,
    Timeout,
}

fn request(stream: &mut TcpStream, timeout: Duration) -> Outcome {
    // Reading shows whether the connection is closed.
    let _ = stream.write_all(&api_versions_frame(0));
    read_response(stream, timeout)
}

fn read_response(stream: &mut TcpStream, timeout: Duration) -> Outcome {
    stream.set_read_timeout(Some(timeout)).unwrap();
    match read_correlation_id(stream) {
        Ok(_) => Outcome::Response,
        Err(error) if error.kind() == ErrorKind::WouldBlock => Outcome::Timeout,
        Err(_) => Outcome::Closed,
    }
}

/// Waits for an event about a connection with this problem, and returns its text.
fn wait_for_connection_error(cluster: &TcpQuorum, kind: ConnectionErrorKind) -> String {
    let matches = |event: &NodeEvent| matches!(event, NodeEvent::Connection { kind: found, .. } if *found == kind);
    cluster.wait_for_event(matches).1.to_string()
}

#[test]
fn another_connection_from_an_address_at_its_limit_is_closed() {
    let mut quotas = ConnectionQuotaConfig::default();
    quotas.max_per_ip = 2;
    let (cluster, _node) = start_single_controller(limits_with_quotas(quotas));
    let mut first = connect_socket(&cluster);
    let mut second = connect_socket(&cluster);
    assert_eq!(request(&mut first, TIMEOUT), Outcome::Response);
    assert_eq!(request(&mut second, TIMEOUT), Outcome::Response);
    assert_eq!(request(&mut connect_socket(&cluster), TIMEOUT), Outcome::Closed);
    assert_eq!(
        wait_for_connection_error(&cluster, ConnectionErrorKind::TooManyConnections),
        "connection from 127.0.0.1 on CONTROLLER closed: its address has 2 connections, as many as \
         max.connections.per.ip allows"
    );
    assert_eq!(request(&mut first, TIMEOUT), Outcome::Response, "the others stay open");
    drop(second);
    assert!(eventually(|| request(&mut connect_socket(&cluster), TIMEOUT) == Outcome::Response));
}

#[test]
fn a_connection_above_the_limit_waits_until_another_closes_or_the_limit_is_raised() {
    let mut quotas = ConnectionQuotaConfig::default();
    quotas.max_connections = 2;
    let (cluster, node) = start_single_controller(limits_with_quotas(quotas));
    let mut first = connect_socket(&cluster);
    let mut second = connect_socket(&cluster);
    assert_eq!(request(&mut first, TIMEOUT), Outcome::Response);
    assert_eq!(request(&mut second, TIMEOUT), Outcome::Response);
    let mut third = connect_socket(&cluster);
    assert_eq!(request(&mut third, SHORT_TIMEOUT), Outcome::Timeout);
    assert_eq!(
        wait_for_connection_error(&cluster, ConnectionErrorKind::TooManyConnections),
        "connection from 127.0.0.1 on CONTROLLER waits: there are 2 connections, as many as \
         max.connections allows"
    );
    drop(first);
    assert_eq!(read_response(&mut third, TIMEOUT), Outcome::Response);
    let mut fourth = connect_socket(&cluster);
    assert_eq!(request(&mut fourth, SHORT_TIMEOUT), Outcome::Timeout);
    node.set_quotas(ConnectionQuotaConfig::default());
    assert_eq!(read_response(&mut fourth, TIMEOUT), Outcome::Response);
    assert_eq!(request(&mut second, TIMEOUT), Outcome::Response);
}

#[test]
fn lowering_the_limit_closes_the_longest_idle_connections() {
    let (cluster, node) = start_single_controller(Limits::default());
    let mut streams =
        [connect_socket(&cluster), connect_socket(&cluster), connect_socket(&cluster)];
    for stream in &mut streams {
        assert_eq!(request(stream, TIMEOUT), Outcome::Response);
    }
    // Twice, since a response may arrive before the node has recorded that it was written.
    for _ in 0..2 {
        assert_eq!(request(&mut streams[0], TIMEOUT), Outcome::Response);
    }
    let mut quotas = ConnectionQuotaConfig::default();
    quotas.max_connections = 1;
    node.set_quotas(quotas);
    let [first, second, third] = &mut streams;
    assert_eq!(read_response(second, TIMEOUT), Outcome::Closed);
    assert_eq!(read_response(third, TIMEOUT), Outcome::Closed);
    assert_eq!(request(first, TIMEOUT), Outcome::Response);
    assert!(
        wait_for_connection_error(&cluster, ConnectionErrorKind::TooManyConnections)
            .contains("this one was idle for longest")
    );
}

#[test]
fn an_idle_connection_is_closed() {
    let mut limits = Limits::default();
    limits.idle_timeout = Some(Duration::from_millis(100));
    let (cluster, _node) = start_single_controller(limits);
    let mut silent = connect_socket(&cluster);
    let mut half = connect_socket(&cluster);
    half.write_all(&api_versions_frame(0)[..7]).unwrap();
    let mut active = connect_socket(&cluster);
    assert_eq!(request(&mut active, TIMEOUT), Outcome::Response);
    for stream in [&mut silent, &mut half, &mut active] {
        assert_eq!(read_response(stream, TIMEOUT), Outcome::Closed);
    }
}

#[test]
fn a_peer_that_does_not_read_its_responses_is_disconnected() {
    let mut cluster = TcpQuorum::new(1);
    cluster.shrink_send_buffer(1);
    cluster.limits.idle_timeout = Some(Duration::from_millis(300));
    cluster.limits.quotas.max_per_ip = 1;
    let _node = cluster.start_in_memory(1, &MemVfs::new());
    cluster.wait_for_active_controller();
    let mut stuck = connect_with_small_buffer(&cluster);
    stuck.set_nonblocking(false).unwrap();
    stuck.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    // Until all buffers are full, or the node has closed the connection.
    let many = api_versions_frame(0).repeat(1000);
    while stuck.write_all(&many).is_ok() {}
    assert!(eventually(|| request(&mut connect_socket(&cluster), TIMEOUT) == Outcome::Response));
}

/// A connection whose client can receive only a few responses without reading them.
fn connect_with_small_buffer(cluster: &TcpQuorum) -> TcpStream {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let stream = socket.connect(cluster.members[&1].address).await.unwrap();
        stream.into_std().unwrap()
    })
}

#[test]
#[allow(clippy::disallowed_methods)] // It waits for an event.
fn the_memory_limit_closes_peers_that_do_not_read_their_responses() {
    let mut cluster = TcpQuorum::new(1);
    cluster.shrink_send_buffer(1);
    cluster.limits.max_memory_bytes = 256 * 1024;
    let _node = cluster.start_in_memory(1, &MemVfs::new());
    cluster.wait_for_active_controller();
    let mut stuck: Vec<TcpStream> = (0..20).map(|_| connect_with_small_buffer(&cluster)).collect();
    let mut reading = connect_socket(&cluster);
    let many = api_versions_frame(0).repeat(50);
    let matches = |event: &NodeEvent| {
        matches!(event, NodeEvent::Connection { kind: ConnectionErrorKind::MemoryLimit, .. })
    };
    let until = Instant::now() + 2 * TIMEOUT;
    let closed = loop {
        for stream in &mut stuck {
            // Writes what the buffers accept; the connection may be closed already.
            let _ = stream.write(&many);
        }
        assert_eq!(request(&mut reading, TIMEOUT), Outcome::Response);
        if let Some((_, event)) = cluster.find_event(matches) {
            break event;
        }
        assert!(Instant::now() < until, "no connection was closed");
    };
    assert_eq!(
        closed.to_string(),
        "connection from 127.0.0.1 on CONTROLLER closed: requests and responses of all connections take \
         more memory than queued.max.request.bytes allows, and this one has held most for longest"
    );
    assert_eq!(request(&mut reading, TIMEOUT), Outcome::Response);
}

#[test]
fn a_connection_that_waits_for_a_response_is_not_idle() {
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(3);
    cluster.limits.idle_timeout = Some(Duration::from_millis(300));
    let mut nodes: BTreeMap<NodeId, RunningController> =
        (1..=3).map(|id| (NodeId(id), cluster.start(id, data.path()))).collect();
    let active = cluster.wait_for_active_controller();
    // The leader holds the fetches of its followers for longer than the idle timeout.
    std::thread::park_timeout(Duration::from_secs(1));
    let changed = cluster.find_event(|event| matches!(event, NodeEvent::Inactive));
    assert_eq!(changed, None);

    // Without followers, the leader responds only when it resigns after some seconds.
    let leader = nodes.remove(&active).unwrap();
    nodes.into_values().for_each(RunningController::crash);
    let mut stream = TcpStream::connect(cluster.address(active)).unwrap();
    stream.write_all(&encode_frame(1, 0, &set_config_request("1"))).unwrap();
    assert_eq!(read_response(&mut stream, TIMEOUT), Outcome::Response);
    drop(leader);
}

#[test]
fn an_invalid_frame_length_is_reported() {
    let mut limits = Limits::default();
    limits.max_frame_bytes = 1000;
    let (cluster, _node) = start_single_controller(limits);
    let mut stream = connect_socket(&cluster);
    stream.write_all(&1001_i32.to_be_bytes()).unwrap();
    assert_eq!(read_response(&mut stream, TIMEOUT), Outcome::Closed);
    assert_eq!(
        wait_for_connection_error(&cluster, ConnectionErrorKind::InvalidLength),
        "connection from 127.0.0.1 on CONTROLLER closed: the peer announced a frame of 1001 bytes; the \
         limit is 1000"
    );
}

#[test]
fn controllers_and_brokers_describe_the_limit_that_applies_before_a_login() {
    const STATIC_BROKER_CONFIG: i8 = 4;
    const DEFAULT_CONFIG: i8 = 5;

    let mut raised = Limits::default();
    raised.max_login_frame_bytes = 20_000;
    for (limits, value, source) in
        [(Limits::default(), "8192", DEFAULT_CONFIG), (raised, "20000", STATIC_BROKER_CONFIG)]
    {
        let directory = tempfile::tempdir().unwrap();
        let (cluster, _controller) = start_single_controller(limits);
        let broker = cluster.start_broker(11, directory.path());

        for (id, address) in [(1, cluster.address(NodeId(1))), (11, broker.address().to_string())] {
            let resource = DescribeConfigsResource {
                resource_type: ConfigKind::BROKER.0,
                resource_name: id.to_string(),
                configuration_keys: Some(vec!["sasl.server.max.receive.size".into()]),
                ..Default::default()
            };
            let request =
                DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
            let response = connect(&address).unwrap().send(&request).unwrap();

            let config = &response.results[0].configs[0];
            assert_eq!(config.value.as_deref(), Some(value), "node {id}");
            assert_eq!(config.config_source, source, "node {id}");
        }
        broker.crash();
    }
}
