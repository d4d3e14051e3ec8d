//! SASL on outbound connections: the client side against the server side.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use quorate_node::io::{Address, ConnId, NodeInput, NodeOutput};
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::{
    ApiKey, ApiVersionsResponse, RequestHeader, Response, VoteRequest, VoteResponse,
};
use quorate_sasl::server::{AuthOutcome, SaslServer};
use quorate_sasl::{Credentials, Mechanism, Nonces, SaslConfig};
use quorate_types::MonoTime;

use super::fixture::sasl_config;

/// A connection pool and a peer with SASL that responds to every request.
struct PoolTest {
    pool: ConnectionPool,
    now: MonoTime,
    config: SaslConfig,
    server: SaslServer,
    nonces: Nonces,
    /// The APIs of the received requests.
    received_apis: Vec<ApiKey>,
}

impl PoolTest {
    fn new(user: &str, password: &str, session: Option<Duration>) -> PoolTest {
        let mut nonces = Nonces::new([1; 32]);
        let mut pool =
            ConnectionPool::new("me".into(), Duration::from_millis(50), ConnIdAllocator::default());
        let credentials = Credentials::new(Mechanism::Plain, user, password);
        pool.set_credentials(credentials, nonces.fork());
        PoolTest {
            pool,
            now: MonoTime(1_000_000),
            config: sasl_config(session),
            server: SaslServer::new(),
            nonces,
            received_apis: Vec::new(),
        }
    }

    fn send(&mut self, id: u64) {
        let to = Address::new("peer", 9093);
        let request = VoteRequest::default().into();
        let timeout = Duration::from_secs(2);
        self.pool.send_request(self.now, &to, id, request, timeout);
        self.run();
    }

    fn advance(&mut self, time: Duration) {
        self.now = self.now + time;
        self.pool.tick(self.now);
        self.run();
    }

    /// Delivers frames until both sides are idle.
    fn run(&mut self) {
        loop {
            let mut out = Vec::new();
            self.pool.drain_outputs(&mut out);
            if out.is_empty() {
                return;
            }
            for output in out {
                match output {
                    NodeOutput::Connect { conn, .. } => {
                        self.server = SaslServer::new();
                        self.pool.handle(self.now, NodeInput::Connected { conn });
                    }
                    NodeOutput::Send { conn, frame } => self.serve(conn, &frame),
                    NodeOutput::Close { .. } => {}
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    fn serve(&mut self, conn: ConnId, frame: &Bytes) {
        let header = RequestHeader::read_from(&mut Reader::from_shared(frame)).unwrap();
        let api = ApiKey::from_code(header.api_key);
        self.received_apis.push(api);
        let mut scram_users = BTreeMap::new();
        let outcome = self.server.handle_frame(
            self.now,
            frame,
            &self.config,
            &mut scram_users,
            &mut self.nonces,
        );
        let response = match outcome {
            AuthOutcome::Request => respond(api, &header),
            AuthOutcome::Respond(response) | AuthOutcome::Authenticated { response, .. } => {
                response
            }
            AuthOutcome::Failed { response, .. } => response.expect("no error response"),
            AuthOutcome::Close { reason } => panic!("{reason}"),
        };
        self.pool.handle(self.now, NodeInput::Frame { conn, frame: response });
    }

    fn events(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        while let Some(event) = self.pool.poll() {
            events.push(match event {
                PoolEvent::Response { id, result, .. } => format!("{id} {}", result.is_ok()),
                PoolEvent::LoginFailed { reason, .. } => reason,
                PoolEvent::Receiving { .. } => "receiving".into(),
                PoolEvent::PeerDown { .. } => "down".into(),
            });
        }
        events
    }
}

fn respond(api: ApiKey, header: &RequestHeader) -> Bytes {
    let supported = |api: ApiKey, max_version| ApiVersion {
        api_key: api.code(),
        max_version,
        ..Default::default()
    };
    let response = match api {
        ApiKey::ApiVersions => Response::from(ApiVersionsResponse {
            api_keys: vec![
                supported(ApiKey::Vote, 2),
                supported(ApiKey::SaslHandshake, 1),
                supported(ApiKey::SaslAuthenticate, 2),
            ],
            ..Default::default()
        }),
        _ => Response::from(VoteResponse::default()),
    };
    response.to_frame(header.api_version, header.correlation_id).unwrap()
}

#[test]
fn a_connection_is_authenticated_before_requests_are_sent() {
    let mut test = PoolTest::new("alice", "alice-secret", None);
    test.send(1);
    test.send(2);
    assert_eq!(test.events(), ["1 true", "2 true"]);
    assert_eq!(
        test.received_apis,
        [
            ApiKey::ApiVersions,
            ApiKey::SaslHandshake,
            ApiKey::SaslAuthenticate,
            ApiKey::Vote,
            ApiKey::Vote
        ]
    );
}

#[test]
fn a_failed_login_is_reported_once_and_fails_the_requests() {
    let mut test = PoolTest::new("alice", "wrong", None);
    test.send(1);
    let error = "SASL_AUTHENTICATION_FAILED: Authentication failed: Invalid username or password";
    assert_eq!(test.events(), [error, "1 false"]);
    test.advance(Duration::from_millis(50));
    test.send(2);
    assert_eq!(test.events(), ["2 false"]);
    test.config.mechanisms.clear();
    test.advance(Duration::from_millis(50));
    test.send(3);
    let error = "the server does not support PLAIN (UNSUPPORTED_SASL_MECHANISM); it supports ";
    assert_eq!(test.events(), [error, "3 false"]);
}

#[test]
fn a_login_is_renewed_before_the_session_expires() {
    let mut test = PoolTest::new("alice", "alice-secret", Some(Duration::from_secs(100)));
    test.send(1);
    test.received_apis.clear();
    test.advance(Duration::from_secs(84));
    test.send(2);
    assert_eq!(test.received_apis, [ApiKey::Vote]);
    let due = test.pool.deadline().expect("no renewal is scheduled");
    test.advance(due.since(test.now));
    test.advance(Duration::from_secs(84));
    test.send(3);
    assert_eq!(
        test.received_apis[1..],
        [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate, ApiKey::Vote]
    );
    assert_eq!(test.events(), ["1 true", "2 true", "3 true"]);
}
