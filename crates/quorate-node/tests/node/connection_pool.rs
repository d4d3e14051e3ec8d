//! Outbound connections of a node and the requests on them.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, OutboundError, PoolEvent};
use quorate_node::io::{Address, ConnId, NodeInput, NodeOutput};
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::{
    ApiKey, ApiVersionsResponse, CreateTopicsRequest, CreateTopicsResponse, Request, RequestHeader,
    Response, VoteRequest, VoteResponse,
};
use quorate_types::{ErrorCode, MonoTime};

const BACKOFF: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection pool and its only peer.
struct PoolTest {
    pool: ConnectionPool,
    now: MonoTime,
    peer: Address,
}

impl PoolTest {
    fn new() -> PoolTest {
        PoolTest {
            pool: ConnectionPool::new("me".into(), BACKOFF, ConnIdAllocator::default()),
            now: MonoTime(1_000_000),
            peer: Address::new("peer", 9093),
        }
    }

    /// An established connection to a peer with these API versions.
    fn with_connection(versions: &[(ApiKey, i16, i16)]) -> (PoolTest, ConnId) {
        let mut test = PoolTest::new();
        test.send(1, vote_request());
        let conn = test.requested_connection();
        test.pool.handle(test.now, NodeInput::Connected { conn });
        let api_versions = test.sent_headers();
        test.respond(conn, &api_versions[0], &api_versions_response(versions));
        (test, conn)
    }

    fn send(&mut self, id: u64, request: Request) {
        self.pool.send_request(self.now, &self.peer, id, request, REQUEST_TIMEOUT);
    }

    fn take_outputs(&mut self) -> Vec<NodeOutput> {
        let mut out = Vec::new();
        self.pool.drain_outputs(&mut out);
        out
    }

    /// The requested connection.
    fn requested_connection(&mut self) -> ConnId {
        match &self.take_outputs()[..] {
            [NodeOutput::Connect { conn, to }] if *to == self.peer => *conn,
            other => panic!("expected Connect, got {other:?}"),
        }
    }

    /// The headers of the sent requests.
    fn sent_headers(&mut self) -> Vec<RequestHeader> {
        let header = |output: &NodeOutput| match output {
            NodeOutput::Send { frame, .. } => {
                RequestHeader::read_from(&mut Reader::from_shared(frame)).unwrap()
            }
            other => panic!("expected Send, got {other:?}"),
        };
        self.take_outputs().iter().map(header).collect()
    }

    fn respond(&mut self, conn: ConnId, to: &RequestHeader, response: &Response) {
        let frame = response.to_frame(to.api_version, to.correlation_id).unwrap();
        self.receive_frame(conn, frame);
    }

    fn receive_frame(&mut self, conn: ConnId, frame: Bytes) {
        self.pool.handle(self.now, NodeInput::Frame { conn, frame });
    }

    fn advance_time(&mut self, time: Duration) {
        self.now = self.now + time;
        self.pool.tick(self.now);
    }

    /// The reported events as text.
    fn events(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        while let Some(event) = self.pool.poll() {
            events.push(match event {
                PoolEvent::Response { id, result, .. } => match result {
                    Ok(_) => format!("{id} succeeded"),
                    Err(error) => format!("{id} {error:?}"),
                },
                PoolEvent::LoginFailed { address, reason } => format!("{address}: {reason}"),
                PoolEvent::Receiving { .. } => continue,
                PoolEvent::PeerDown { address } => format!("{address} is down"),
            });
        }
        events
    }
}

fn vote_request() -> Request {
    VoteRequest::default().into()
}

fn create_topics_request() -> Request {
    CreateTopicsRequest::default().into()
}

fn api_versions_response(versions: &[(ApiKey, i16, i16)]) -> Response {
    let offer = |&(api, min_version, max_version): &(ApiKey, i16, i16)| ApiVersion {
        api_key: api.code(),
        min_version,
        max_version,
        ..Default::default()
    };
    Response::from(ApiVersionsResponse {
        api_keys: versions.iter().map(offer).collect(),
        ..Default::default()
    })
}

const VERSIONS: [(ApiKey, i16, i16); 2] = [(ApiKey::Vote, 0, 1), (ApiKey::CreateTopics, 2, 99)];

#[test]
fn a_connection_starts_with_api_versions_before_requests_are_sent() {
    let mut test = PoolTest::new();
    test.send(1, vote_request());
    test.send(2, create_topics_request());
    let conn = test.requested_connection();
    test.pool.handle(test.now, NodeInput::Connected { conn });
    let api_versions = test.sent_headers();
    assert_eq!(api_versions.len(), 1);
    assert_eq!(api_versions[0].api_key, ApiKey::ApiVersions.code());
    assert_eq!(api_versions[0].client_id.as_deref(), Some("me"));
    assert!(test.pool.api_versions(&test.peer).is_none());
    test.respond(conn, &api_versions[0], &api_versions_response(&VERSIONS));
    let sent: Vec<i16> = test.sent_headers().iter().map(|header| header.api_key).collect();
    assert_eq!(sent, [ApiKey::Vote.code(), ApiKey::CreateTopics.code()]);
    assert_eq!(test.pool.api_versions(&test.peer).unwrap().len(), 2);
}

#[test]
fn a_slow_handshake_leaves_the_first_request_its_whole_timeout() {
    let round_trip = REQUEST_TIMEOUT * 3 / 4;
    let mut test = PoolTest::new();
    test.send(1, vote_request());
    let conn = test.requested_connection();
    test.pool.handle(test.now, NodeInput::Connected { conn });

    let api_versions = test.sent_headers();
    test.advance_time(round_trip);
    test.respond(conn, &api_versions[0], &api_versions_response(&VERSIONS));

    let vote = test.sent_headers();
    test.advance_time(round_trip);
    test.respond(conn, &vote[0], &VoteResponse::default().into());
    assert_eq!(test.events(), ["1 succeeded"]);
}

#[test]
fn a_request_uses_the_newest_common_version() {
    let newest = ApiKey::CreateTopics.versions().unwrap().max;
    for (offered, expected) in [((0, 5), 5), ((5, 99), newest), ((5, 5), 5)] {
        let (mut test, _) = PoolTest::with_connection(&[
            (ApiKey::Vote, 0, 0),
            (ApiKey::CreateTopics, offered.0, offered.1),
        ]);
        test.sent_headers();
        test.send(2, create_topics_request());
        assert_eq!(test.sent_headers()[0].api_version, expected, "{offered:?}");
    }
}

#[test]
fn a_request_without_a_common_version_fails_alone() {
    for versions in [&VERSIONS[..1], &[(ApiKey::Vote, 0, 1), (ApiKey::CreateTopics, 90, 99)][..]] {
        let (mut test, conn) = PoolTest::with_connection(versions);
        let first = test.sent_headers();
        test.send(2, create_topics_request());
        assert_eq!(test.events(), ["2 Unsupported"]);
        test.respond(conn, &first[0], &VoteResponse::default().into());
        assert_eq!(test.events(), ["1 succeeded"]);
    }
}

#[test]
fn a_peer_that_rejects_api_versions_is_disconnected() {
    let mut test = PoolTest::new();
    test.send(1, vote_request());
    let conn = test.requested_connection();
    test.pool.handle(test.now, NodeInput::Connected { conn });
    let api_versions = test.sent_headers();
    let error_response =
        ApiVersionsResponse { error_code: ErrorCode::InvalidRequest, ..Default::default() };
    test.respond(conn, &api_versions[0], &error_response.into());
    assert!(matches!(&test.take_outputs()[..], [NodeOutput::Close { .. }]));
    assert_eq!(test.events(), ["1 Disconnected"]);
}

#[test]
fn responses_complete_requests_in_order() {
    let (mut test, conn) = PoolTest::with_connection(&VERSIONS);
    test.send(2, create_topics_request());
    let sent = test.sent_headers();
    test.respond(conn, &sent[0], &VoteResponse::default().into());
    test.respond(conn, &sent[1], &CreateTopicsResponse::default().into());
    assert_eq!(test.events(), ["1 succeeded", "2 succeeded"]);
}

#[test]
fn an_unexpected_response_closes_the_connection() {
    let (mut test, conn) = PoolTest::with_connection(&VERSIONS);
    test.send(2, create_topics_request());
    let sent = test.sent_headers();
    test.respond(conn, &sent[1], &CreateTopicsResponse::default().into());
    assert_eq!(test.events(), ["1 Malformed", "2 Disconnected"]);
    assert!(
        matches!(&test.take_outputs()[..], [NodeOutput::Close { conn: closed }] if *closed == conn)
    );
    // Later frames of that connection are ignored.
    test.respond(conn, &sent[0], &VoteResponse::default().into());
    assert!(test.events().is_empty() && test.take_outputs().is_empty());

    let (mut test, conn) = PoolTest::with_connection(&VERSIONS);
    let sent = test.sent_headers();
    test.respond(conn, &sent[0], &VoteResponse::default().into());
    test.respond(conn, &sent[0], &VoteResponse::default().into());
    assert_eq!(test.events(), ["1 succeeded"]);
    assert!(matches!(&test.take_outputs()[..], [NodeOutput::Close { .. }]));
}

#[test]
fn a_timeout_closes_the_connection_and_fails_later_requests() {
    let (mut test, conn) = PoolTest::with_connection(&VERSIONS);
    test.advance_time(REQUEST_TIMEOUT / 2);
    test.send(2, create_topics_request());
    test.sent_headers();
    assert_eq!(test.pool.deadline(), Some(test.now + REQUEST_TIMEOUT / 2));
    test.advance_time(REQUEST_TIMEOUT / 2);
    assert_eq!(test.events(), ["1 TimedOut", "2 Disconnected"]);
    assert!(
        matches!(&test.take_outputs()[..], [NodeOutput::Close { conn: closed }] if *closed == conn)
    );
}

#[test]
fn a_timeout_of_api_versions_closes_the_connection() {
    let mut test = PoolTest::new();
    test.send(1, vote_request());
    let conn = test.requested_connection();
    test.advance_time(REQUEST_TIMEOUT / 2);
    test.pool.handle(test.now, NodeInput::Connected { conn });
    test.sent_headers();
    test.advance_time(REQUEST_TIMEOUT / 2);
    assert_eq!(test.events(), ["1 TimedOut"], "the timeout of the request");
    test.advance_time(REQUEST_TIMEOUT / 2);
    assert!(matches!(&test.take_outputs()[..], [NodeOutput::Close { .. }]));
    assert!(test.events().is_empty());
}

#[test]
fn a_request_without_a_connection_times_out() {
    let mut test = PoolTest::new();
    test.send(1, vote_request());
    test.requested_connection();
    assert_eq!(test.pool.deadline(), Some(test.now + REQUEST_TIMEOUT));
    test.advance_time(REQUEST_TIMEOUT);
    assert_eq!(test.events(), ["1 TimedOut"]);
}

#[test]
fn after_a_failure_the_next_connection_waits_for_the_backoff() {
    let mut test = PoolTest::new();
    test.send(1, vote_request());
    let conn = test.requested_connection();
    test.pool.handle(test.now, NodeInput::ConnectFailed { conn, refused: true });
    assert_eq!(test.events(), ["1 Disconnected", "peer:9093 is down"]);
    test.send(2, vote_request());
    assert!(test.take_outputs().is_empty());
    assert_eq!(test.pool.deadline(), Some(test.now + BACKOFF));
    test.advance_time(BACKOFF);
    test.requested_connection();
}

#[test]
fn a_peer_is_down_only_if_it_refuses_a_connection() {
    let outcome = |established: bool, refused: bool| {
        let (mut test, conn) = if established {
            PoolTest::with_connection(&VERSIONS)
        } else {
            let mut test = PoolTest::new();
            test.send(1, vote_request());
            let conn = test.requested_connection();
            test.pool.handle(test.now, NodeInput::Connected { conn });
            (test, conn)
        };
        test.take_outputs();
        test.pool.handle(test.now, NodeInput::Closed { conn, by_peer: true });
        assert_eq!(test.events(), ["1 Disconnected"]);
        if !established {
            // A peer that closes a new connection may only be busy.
            assert!(test.take_outputs().is_empty());
            test.send(2, vote_request());
            test.advance_time(BACKOFF);
        }
        let again = test.requested_connection();
        test.pool.handle(test.now, NodeInput::ConnectFailed { conn: again, refused });
        test.events()
    };
    assert_eq!(outcome(true, true), ["peer:9093 is down"]);
    assert!(outcome(true, false).is_empty());
    assert_eq!(outcome(false, true), ["2 Disconnected", "peer:9093 is down"]);
    assert_eq!(outcome(false, false), ["2 Disconnected"]);
}

#[test]
fn a_dying_peer_that_resets_one_more_connection_is_found_down() {
    for fails_in_tls_handshake in [false, true] {
        let (mut test, conn) = PoolTest::with_connection(&VERSIONS);
        test.take_outputs();
        test.pool.handle(test.now, NodeInput::Closed { conn, by_peer: true });

        // The kernel of the peer still accepts a connection, and then resets it.
        let second = test.requested_connection();
        if fails_in_tls_handshake {
            test.pool.handle(test.now, NodeInput::ConnectFailed { conn: second, refused: false });
        } else {
            test.pool.handle(test.now, NodeInput::Connected { conn: second });
            test.take_outputs();
            test.pool.handle(test.now, NodeInput::Closed { conn: second, by_peer: true });
        }
        assert_eq!(test.events(), ["1 Disconnected"]);

        // Raft retries its request.
        test.send(2, vote_request());
        test.advance_time(BACKOFF);
        let third = test.requested_connection();
        test.pool.handle(test.now, NodeInput::ConnectFailed { conn: third, refused: true });
        assert_eq!(test.events(), ["2 Disconnected", "peer:9093 is down"]);

        // There is no further attempt without a request.
        test.advance_time(BACKOFF);
        assert!(test.take_outputs().is_empty() && test.pool.deadline().is_none());
    }
}

#[test]
fn a_reestablished_connection_is_used_again() {
    let (mut test, conn) = PoolTest::with_connection(&VERSIONS);
    test.take_outputs();
    test.pool.handle(test.now, NodeInput::Closed { conn, by_peer: true });
    assert_eq!(test.events(), ["1 Disconnected"]);
    let again = test.requested_connection();
    test.send(2, vote_request());
    test.pool.handle(test.now, NodeInput::Connected { conn: again });
    let api_versions = test.sent_headers();
    test.respond(again, &api_versions[0], &api_versions_response(&VERSIONS));
    let sent = test.sent_headers();
    test.respond(again, &sent[0], &VoteResponse::default().into());
    assert_eq!(test.events(), ["2 succeeded"]);
}

#[test]
fn a_request_without_an_address_fails_at_once() {
    let mut test = PoolTest::new();
    test.pool.fail_request(9);
    let event = test.pool.poll();
    assert!(matches!(
        event,
        Some(PoolEvent::Response {
            id: 9,
            result: Err(OutboundError::Disconnected),
            is_sent: false
        })
    ));
}

#[test]
fn closing_all_connections_includes_one_that_is_not_established_yet() {
    let (mut test, ready) = PoolTest::with_connection(&[]);
    test.pool.close_all(test.now);
    assert!(matches!(test.take_outputs()[..], [NodeOutput::Close { conn }] if conn == ready));

    let mut test = PoolTest::new();
    test.send(1, vote_request());
    let conn = test.requested_connection();
    test.pool.close_all(test.now);
    test.take_outputs();
    test.pool.handle(test.now, NodeInput::Connected { conn });
    assert!(
        matches!(test.take_outputs()[..], [NodeOutput::Close { conn: closed }] if closed == conn)
    );
}

#[test]
fn a_connection_is_closed_when_the_peer_has_rejected_everything_for_seconds() {
    let (mut test, conn) = PoolTest::with_connection(&[(ApiKey::Vote, 0, 2)]);
    let vote = test.sent_headers().remove(0);
    test.respond(conn, &vote, &VoteResponse::default().into());
    let mut record_after = |seconds, is_rejected| {
        test.advance_time(Duration::from_secs(seconds));
        test.pool.record_outcome(test.now, &test.peer, is_rejected);
        test.take_outputs()
    };

    // Rejections that are rare, or that a success interrupts, come from the right peer.
    for (seconds, is_rejected) in [(0, true), (60, true), (2, false), (2, true), (2, true)] {
        assert!(record_after(seconds, is_rejected).is_empty());
    }
    assert!(
        matches!(record_after(2, true)[..], [NodeOutput::Close { conn: closed }] if closed == conn)
    );
}

#[test]
fn a_slow_response_times_out_only_after_silence_or_below_the_minimum_rate() {
    // The KiB that arrive in each second, and the second in which the request times out.
    let table: [(&[usize], usize); 3] = [(&[16; 60], 61), (&[8; 60], 3), (&[0, 9000], 3)];
    for (arrivals, expected) in table {
        let (mut test, conn) = PoolTest::with_connection(&VERSIONS);
        let mut seconds = 0;
        while test.events().is_empty() {
            if let Some(kib) = arrivals.get(seconds) {
                test.pool.handle(test.now, NodeInput::Receiving { conn, bytes: kib << 10 });
            }
            test.advance_time(Duration::from_secs(1));
            seconds += 1;
        }
        assert_eq!(seconds, expected, "{arrivals:?}");
    }
}
