//! Clients of a cluster whose brokers disappear or stop responding.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread::{self, Builder};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::blocking::Client;
use quorate_client::{Address, ClientError, ConnectionConfig};
use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::metadata::MetadataResponseBroker;
use quorate_protocol::messages::{
    ApiKey, ApiVersionsResponse, DescribeClusterRequest, DescribeClusterResponse, MetadataResponse,
    decode_request, encode_response,
};
use quorate_types::ErrorCode;

fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Answers `requests` requests on each connection and then closes it. Metadata contains one broker,
/// at `advertised`.
fn serve(listener: TcpListener, advertised: SocketAddr, requests: usize) {
    let accept = move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let answer = move || (0..requests).for_each(|_| respond(&mut stream, advertised));
            Builder::new().spawn(answer).unwrap();
        }
    };
    Builder::new().spawn(accept).unwrap();
}

/// Responds to the next request, if there is one.
fn respond(stream: &mut TcpStream, advertised: SocketAddr) {
    let mut prefix = [0; 4];
    if stream.read_exact(&mut prefix).is_err() {
        return;
    }

    let mut frame = vec![0; u32::from_be_bytes(prefix) as usize];
    stream.read_exact(&mut frame).unwrap();
    let (header, _) = decode_request(&Bytes::from(frame)).unwrap();

    let api = ApiKey::from_code(header.api_key);
    let version = header.api_version;
    let id = header.correlation_id;
    let frame = match api {
        ApiKey::ApiVersions => {
            let supported = [ApiKey::Metadata, ApiKey::DescribeCluster].map(|api| ApiVersion {
                api_key: api.code(),
                max_version: 9,
                ..Default::default()
            });
            let response = ApiVersionsResponse { api_keys: supported.into(), ..Default::default() };
            encode_response(api, version, id, &response)
        }
        ApiKey::Metadata => {
            let broker = MetadataResponseBroker {
                node_id: 1,
                host: advertised.ip().to_string(),
                port: advertised.port().into(),
                ..Default::default()
            };
            let response = MetadataResponse { brokers: vec![broker], ..Default::default() };
            encode_response(api, version, id, &response)
        }
        _ => encode_response(api, version, id, &DescribeClusterResponse::default()),
    };

    let frame = frame.unwrap();
    let length = u32::try_from(frame.len()).unwrap().to_be_bytes();
    // The client may be gone.
    let _ = stream.write_all(&[&length[..], &frame].concat());
}

fn connect(servers: &str) -> Result<Client, ClientError> {
    Client::connect_with(servers, ConnectionConfig::with_timeout(Duration::from_secs(30)))
}

#[test]
fn bootstrap_servers_are_used_again_if_no_broker_can_be_reached() -> Result<(), ClientError> {
    let (listener, address) = listen();
    let (closed, unreachable) = listen();
    drop(closed);
    serve(listener, unreachable, usize::MAX);
    let client = connect(&address.to_string())?;
    for _ in 0..3 {
        let brokers = client.metadata()?;
        let address = brokers.nodes.values().next().map(|node| &node.address);
        let expected = Address::new("127.0.0.1", unreachable.port());
        assert_eq!(address, Some(&expected));
        // The metadata is requested again.
        client.invalidate_metadata_on_error(ErrorCode::NotLeaderOrFollower);
    }
    Ok(())
}

#[test]
fn metadata_comes_from_another_server_if_one_stops_responding() -> Result<(), ClientError> {
    let (hanging, first) = listen();
    let (listener, second) = listen();
    serve(listener, second, usize::MAX);
    let hang = move || {
        let (mut stream, _) = hanging.accept().unwrap();
        // ApiVersions and DescribeCluster open a connection.
        (0..2).for_each(|_| respond(&mut stream, first));
        // The system still accepts connections.
        thread::park();
    };
    Builder::new().spawn(hang).unwrap();
    let client = connect(&format!("{first},{second}"))?;
    assert_eq!(client.metadata()?.nodes.len(), 1);
    Ok(())
}

#[test]
#[allow(clippy::disallowed_methods)]
fn a_connection_that_was_closed_while_idle_is_replaced() -> Result<(), ClientError> {
    let (listener, address) = listen();
    // The two requests that open a connection, and one more.
    serve(listener, address, 3);
    let client = connect(&address.to_string())?;
    for _ in 0..3 {
        client.send(&DescribeClusterRequest::default())?;
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
