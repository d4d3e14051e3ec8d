//! Connections to servers that misbehave.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::Builder;
use std::time::Duration;

use quorate_client::blocking::Connection;
use quorate_client::{ClientError, ConnectionConfig, ProtocolError};
use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::{
    ApiKey, ApiVersionsResponse, DescribeClusterRequest, DescribeClusterResponse, encode_response,
};
use tokio::time::timeout;

/// Starts a server that reads a request and then calls `respond`. Returns its address.
fn start_server(respond: impl FnOnce(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = move || {
        let (mut stream, _) = listener.accept().unwrap();
        read_request(&mut stream);
        respond(stream);
    };
    Builder::new().spawn(serve).unwrap();
    address
}

fn read_request(stream: &mut TcpStream) {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(prefix) as usize];
    stream.read_exact(&mut frame).unwrap();
}

/// Waits until the client has closed the connection.
fn wait_for_close(mut stream: &TcpStream) {
    while stream.read(&mut [0]).is_ok_and(|read| read > 0) {}
}

/// The timeout of a step that is expected to end by itself.
const LONG: Duration = Duration::from_secs(30);

/// The timeout of a step that is expected to time out.
const SHORT: Duration = Duration::from_millis(500);

fn connect_with(
    address: &str,
    connect_timeout: Duration,
    request_timeout: Duration,
) -> Result<Connection, ClientError> {
    let mut config = ConnectionConfig::with_timeout(request_timeout);
    config.connect_timeout = connect_timeout;
    Connection::open(address, &config)
}

fn connect(address: &str) -> Result<Connection, ClientError> {
    connect_with(address, LONG, LONG)
}

fn connect_error(address: &str, timeout: Duration) -> String {
    match connect_with(address, timeout, timeout) {
        Err(error @ ClientError::Connect { .. }) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_error_names_a_server_that_cannot_be_reached() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let error = connect_error(&address, LONG);
    let expected = format!("cannot connect to {address}: ");
    assert!(error.starts_with(&expected), "{error}");
}

#[test]
fn a_server_that_does_not_respond_causes_a_timeout() {
    let address = start_server(|stream| wait_for_close(&stream));
    let expected = format!("cannot connect to {address}: no response within 500ms");
    assert_eq!(connect_error(&address, SHORT), expected);
}

#[test]
fn a_response_that_arrives_slowly_causes_a_timeout() {
    let (done, finished) = std::sync::mpsc::channel();
    let address = start_server(move |mut stream| {
        // It would take ten seconds, but no pause is longer than the client's timeout.
        let _ = stream.write_all(&[0, 0, 0, 100]);
        while stream.write_all(&[0]).is_ok() {
            if finished.recv_timeout(Duration::from_millis(100)).is_ok() {
                break;
            }
        }
    });
    match connect_with(&address, SHORT, SHORT).unwrap_err() {
        ClientError::Connect { source, .. } => assert_eq!(source.kind(), ErrorKind::TimedOut),
        other => panic!("{other}"),
    }
    let _ = done.send(());
}

#[test]
fn invalid_frames_are_errors() {
    let short: &[u8] = &[0, 0, 0, 10, 0, 0];
    let huge: &[u8] = &[0x7f, 0xff, 0xff, 0xff, 0];
    let negative: &[u8] = &[0xff, 0xff, 0xff, 0xff];
    for (bytes, expected) in [
        (short, "the server closed the connection"),
        (huge, "the server does not use Kafka's protocol"),
        (negative, "the server does not use Kafka's protocol"),
        (&[], "it may require TLS or a login"),
    ] {
        let address = start_server(move |mut stream| stream.write_all(bytes).unwrap());
        let error = connect_error(&address, LONG);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn invalid_responses_are_errors() {
    let other_request: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 99];
    let cut: &[u8] = &[0, 0, 0, 6, 0, 0, 0, 1, 0, 0];
    // INVALID_REQUEST
    let error_response: &[u8] = &[0, 0, 0, 11, 0, 0, 0, 1, 0, 42, 1, 0, 0, 0, 0];
    // It is read completely.
    let mut large = vec![7; 1_000_008];
    large[..8].copy_from_slice(&[0, 15, 66, 68, 0, 0, 0, 1]);
    for bytes in [other_request, cut, error_response, &large] {
        let bytes = bytes.to_vec();
        let address = start_server(move |mut stream| {
            // The client may close the connection before all of it is written.
            let _ = stream.write_all(&bytes);
            wait_for_close(&stream);
        });
        let error = connect(&address).unwrap_err();
        let is_invalid = |error: &ProtocolError| {
            matches!(error, ProtocolError::InvalidResponse { api: ApiKey::ApiVersions, .. })
        };
        assert!(
            matches!(&error, ClientError::Protocol { error, .. } if is_invalid(error)),
            "{error}"
        );
    }
}

/// Responds to ApiVersions, reads a request, and then calls `respond`.
fn start_server_with_handshake(respond: impl FnOnce(TcpStream) + Send + 'static) -> String {
    start_server(|mut stream| {
        let supported =
            ApiVersion { api_key: ApiKey::DescribeCluster.code(), ..Default::default() };
        let response = ApiVersionsResponse { api_keys: vec![supported], ..Default::default() };
        let frame = encode_response(ApiKey::ApiVersions, 4, 1, &response).unwrap();
        let length = u32::try_from(frame.len()).unwrap().to_be_bytes();
        stream.write_all(&[&length[..], &frame].concat()).unwrap();
        read_request(&mut stream);
        respond(stream);
    })
}

#[test]
fn a_request_without_a_response_ends_with_the_connection_or_a_timeout() {
    let request = DescribeClusterRequest::default();
    let address = start_server_with_handshake(drop);
    let connection = connect(&address).unwrap();
    for _ in 0..2 {
        let error = connection.send(&request).unwrap_err();
        assert!(
            matches!(error, ClientError::Disconnected { api: ApiKey::DescribeCluster, .. }),
            "{error}"
        );
    }

    let address = start_server_with_handshake(|stream| wait_for_close(&stream));
    let connection = connect_with(&address, LONG, SHORT).unwrap();
    let error = connection.send(&request).unwrap_err().to_string();
    assert_eq!(
        error,
        format!(
            "{address} did not respond to DescribeCluster within 500ms; the request may have taken effect"
        )
    );
    // After a timeout the connection is closed, because the response could still arrive.
    let error = connection.send(&request).unwrap_err();
    assert!(matches!(error, ClientError::Disconnected { .. }), "{error}");
}

#[test]
fn the_timeout_of_a_request_closes_the_connection_also_if_its_caller_has_given_up() {
    let (closed, wait_until_closed) = tokio::sync::oneshot::channel();
    let address = start_server_with_handshake(|stream| {
        wait_for_close(&stream);
        let _ = closed.send(());
    });

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut config = ConnectionConfig::with_timeout(Duration::from_secs(20));
        config.request_timeout = Duration::from_millis(500);
        let connection = quorate_client::Connection::open(&address, &config).await.unwrap();
        let request = DescribeClusterRequest::default();
        let _ = timeout(Duration::from_millis(10), connection.send(&request)).await;

        timeout(Duration::from_secs(20), wait_until_closed).await.unwrap().unwrap();
        assert!(!connection.is_usable());
    });
}

/// Requests a response of 30 KB. The server sends a chunk every 50 ms, and stops after
/// `chunk_count` chunks.
#[allow(clippy::disallowed_methods)]
fn request_in_chunks(chunk_bytes: usize, chunk_count: usize) -> Result<(), ClientError> {
    let address = start_server_with_handshake(move |mut stream| {
        let response =
            DescribeClusterResponse { cluster_id: "x".repeat(30_000), ..Default::default() };
        let frame = encode_response(ApiKey::DescribeCluster, 0, 2, &response).unwrap();
        stream.write_all(&u32::try_from(frame.len()).unwrap().to_be_bytes()).unwrap();
        for chunk in frame.chunks(chunk_bytes).take(chunk_count) {
            if stream.write_all(chunk).is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        wait_for_close(&stream);
    });
    connect_with(&address, LONG, SHORT)?.send(&DescribeClusterRequest::default()).map(drop)
}

#[test]
fn a_response_that_makes_progress_may_take_longer_than_the_timeout() {
    request_in_chunks(2000, usize::MAX).unwrap();
}

#[test]
fn a_response_that_trickles_or_stops_times_out() {
    for result in [request_in_chunks(200, usize::MAX), request_in_chunks(2000, 14)] {
        assert!(matches!(result, Err(ClientError::TimedOut { .. })), "{result:?}");
    }
}
