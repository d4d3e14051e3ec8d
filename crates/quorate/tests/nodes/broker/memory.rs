//! The memory of a broker's client connections.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use quorate::SessionError;
use quorate::protocol::messages::metadata::MetadataRequestTopic;

use super::*;

const MAX_FRAME_BYTES: usize = 1 << 20;

fn spec_with_little_memory(cluster: &TcpQuorum, parent: &Path) -> BrokerSpec {
    let mut spec = broker_spec(cluster, 4, parent);
    spec.limits.max_frame_bytes = MAX_FRAME_BYTES;
    spec.limits.max_memory_bytes = 2 * MAX_FRAME_BYTES;
    spec
}

#[test]
fn incomplete_frames_beyond_the_memory_limit_close_their_connections() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let broker = start(&cluster, spec_with_little_memory(&cluster, data.path()));

    let mut incomplete = (MAX_FRAME_BYTES as u32).to_be_bytes().to_vec();
    incomplete.resize(MAX_FRAME_BYTES * 3 / 4, 0);
    let connect = |_| {
        let mut stream = TcpStream::connect(broker.address().unwrap()).unwrap();
        // The broker may have closed it already.
        let _ = stream.write_all(&incomplete);
        stream.set_nonblocking(true).unwrap();
        stream
    };
    let streams: Vec<TcpStream> = (0..10).map(connect).collect();

    let is_open = |mut stream: &TcpStream| {
        stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    assert!(eventually(|| streams.iter().filter(|stream| is_open(stream)).count() <= 2));
    assert_eq!(produce(&client_of(&broker), "orders").0, ErrorCode::None);
}

#[test]
fn large_requests_wait_while_the_storage_holds_earlier_ones() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let spec =
        spec_with_little_memory(&cluster, data.path()).with_served_api(ApiKey::Produce, 3..=9);
    let broker = cluster.runtime.block_on(spec.start()).unwrap();
    let frame = encode_frame(9, 1, &produce_request("orders", -1).into());

    // Each client disconnects after its request, and the storage keeps that, as if it waited for a
    // follower.
    let mut held = Vec::new();
    let waiting = loop {
        assert!(held.len() * frame.len() <= MAX_FRAME_BYTES, "{} requests are held", held.len());
        let address = broker.address().unwrap();
        let frame = frame.clone();
        cluster.runtime.spawn_blocking(move || TcpStream::connect(address)?.write_all(&frame));

        let mut connection = cluster.runtime.block_on(broker.accept()).unwrap();
        let mut reading =
            cluster.runtime.spawn(async move { (connection.next_request().await, connection) });
        let limited = async { tokio::time::timeout(Duration::from_secs(1), &mut reading).await };
        match cluster.runtime.block_on(limited) {
            Ok(request) => held.push(request.unwrap()),
            Err(_elapsed) => break reading,
        }
    };

    drop(held);
    assert!(cluster.runtime.block_on(waiting).unwrap().0.is_some());
}

#[test]
fn a_request_with_too_many_entries_closes_its_connection() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let broker = start(&cluster, broker_spec(&cluster, 4, data.path()));
    let mut session = broker.session("PLAINTEXT", Ipv4Addr::LOCALHOST.into(), None).unwrap();

    let topic = MetadataRequestTopic { name: Some("orders".into()), ..Default::default() };
    let request = MetadataRequest { topics: Some(vec![topic; 100_001]), ..Default::default() };
    let frame = encode_frame(12, 1, &request.into()).split_off(4);
    let routed = cluster.runtime.block_on(session.route(frame.into()));
    assert!(matches!(routed, Err(SessionError::Malformed(_))));
}
