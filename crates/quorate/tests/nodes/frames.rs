//! Limits on the requests of one connection, which do not affect other connections.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use crate::common::*;
use quorate::types::{ErrorCode, NodeId};
use quorate_runtime::Limits;

/// Whether the node closes the connection without another response.
fn is_closed(stream: &mut TcpStream) -> bool {
    let mut byte = [0];
    match stream.read(&mut byte) {
        Ok(read) => read == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

#[test]
fn an_invalid_length_closes_the_connection_before_the_frame_arrives() {
    let mut limits = Limits::default();
    limits.max_frame_bytes = 1000;
    let (cluster, _node) = start_single_controller(limits);
    for length in [1001, i32::MAX, -1, i32::MIN] {
        let mut stream = connect_socket(&cluster);
        stream.write_all(&length.to_be_bytes()).unwrap();
        assert!(is_closed(&mut stream), "{length}");
    }
    let mut stream = connect_socket(&cluster);
    stream.write_all(&api_versions_frame(1)).unwrap();
    assert_eq!(read_correlation_id(&mut stream).unwrap(), 1);
}

#[test]
fn a_frame_of_the_maximum_length_is_accepted() {
    let frame = encode_frame(1, 5, &set_config_request(&"9".repeat(500)));
    let fits = frame.len() - 4;
    for (limit, is_accepted) in [(fits, true), (fits - 1, false)] {
        let mut limits = Limits::default();
        limits.max_frame_bytes = limit;
        let (cluster, _node) = start_single_controller(limits);
        let mut stream = connect_socket(&cluster);
        stream.write_all(&frame).unwrap();
        if is_accepted {
            assert_eq!(read_correlation_id(&mut stream).unwrap(), 5);
        } else {
            assert!(is_closed(&mut stream));
        }
    }
}

#[test]
fn idle_connections_and_partial_frames_do_not_delay_others() {
    let (cluster, _node) = start_single_controller(Limits::default());
    let request = api_versions_frame(1);
    let idle: Vec<TcpStream> = (0..100)
        .map(|number| {
            let mut stream = connect_socket(&cluster);
            // Nothing, a part of the length, the length, and so on.
            stream.write_all(&request[..number % request.len()]).unwrap();
            stream
        })
        .collect();
    let client = cluster.client(NodeId(1));
    for number in 0..50 {
        assert_eq!(set_config(&client, &number.to_string()).unwrap(), ErrorCode::None);
    }
    // The responses come when the rest of the frames has arrived.
    for (number, mut stream) in idle.into_iter().enumerate() {
        stream.write_all(&request[number % request.len()..]).unwrap();
        assert_eq!(read_correlation_id(&mut stream).unwrap(), 1);
    }
}

#[test]
fn more_requests_than_the_in_flight_limit_are_answered_in_order() {
    let mut limits = Limits::default();
    limits.max_in_flight_per_connection = 3;
    limits.max_memory_bytes = 40_000;
    let (cluster, _node) = start_single_controller(limits);
    let mut stream = connect_socket(&cluster);
    let mut reader = stream.try_clone().unwrap();
    let expected: Vec<i32> = (0..300).collect();
    let writer = std::thread::Builder::new()
        .spawn(move || {
            for number in 0..300 {
                // Some are larger than the limit for all requests in flight.
                let frame = match number % 10 {
                    0 => encode_frame(1, number, &set_config_request(&"1".repeat(15_000))),
                    5 => encode_frame(1, number, &set_config_request("5")),
                    _ => api_versions_frame(number),
                };
                stream.write_all(&frame).unwrap();
            }
            stream
        })
        .unwrap();
    let received: Vec<i32> =
        expected.iter().map(|_| read_correlation_id(&mut reader).unwrap()).collect();
    assert_eq!(received, expected);
    writer.join().unwrap();
}

#[test]
fn a_malformed_request_closes_only_its_own_connection() {
    let (cluster, _node) = start_single_controller(Limits::default());
    let mut good = connect_socket(&cluster);
    let mut bad = connect_socket(&cluster);
    let malformed = [0, 0, 0, 6, 0x7f, 0xff, 0, 0, 0, 1];
    // The earlier request gets a response, the later one does not.
    let requests = [&api_versions_frame(1)[..], &malformed, &api_versions_frame(2)].concat();
    bad.write_all(&requests).unwrap();
    assert_eq!(read_correlation_id(&mut bad).unwrap(), 1);
    assert!(is_closed(&mut bad));
    good.write_all(&api_versions_frame(3)).unwrap();
    assert_eq!(read_correlation_id(&mut good).unwrap(), 3);
}
