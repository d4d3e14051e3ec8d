//! Authentication on the listeners of a controller.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_node::io::{ConnId, Node};
use quorate_protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic, ReplicaState};
use quorate_protocol::messages::{
    AlterUserScramCredentialsRequest, ApiKey, ApiVersionsRequest, CreateDelegationTokenRequest,
    DescribeClusterRequest, DescribeClusterResponse, FetchRequest, Request, Response,
    SaslAuthenticateResponse,
};
use quorate_sasl::scram::ScramClient;
use quorate_sasl::{Credentials, Mechanism, ScramHash, Secret};
use quorate_types::{ErrorCode, Uuid};

use super::fixture::*;

const ALICE_PLAIN_MESSAGE: &[u8] = b"\0alice\0alice-secret";

fn describe_cluster_request() -> DescribeClusterRequest {
    DescribeClusterRequest { endpoint_type: 2, ..Default::default() }
}

fn describe_cluster(
    controller: &mut SingleController,
    conn: ConnId,
) -> Option<DescribeClusterResponse> {
    match controller.send_request(conn, 1, describe_cluster_request())? {
        Response::DescribeCluster(response) => Some(response),
        other => panic!("{other:?}"),
    }
}

fn expect_sasl_authenticate(response: Option<Response>) -> SaslAuthenticateResponse {
    match response {
        Some(Response::SaslAuthenticate(response)) => response,
        other => panic!("unexpected response {other:?}"),
    }
}

fn expect_sasl_handshake(response: Option<Response>) -> (ErrorCode, Vec<String>) {
    match response {
        Some(Response::SaslHandshake(response)) => (response.error_code, response.mechanisms),
        other => panic!("unexpected response {other:?}"),
    }
}

/// A connection authenticated as `alice`.
fn connect_as_alice(controller: &mut SingleController) -> ConnId {
    let conn = controller.connect(SASL);
    assert!(controller.api_versions(conn).is_some());
    controller.handshake(conn, 1, "PLAIN");
    let response =
        expect_sasl_authenticate(controller.send_sasl_message(conn, ALICE_PLAIN_MESSAGE));
    assert_eq!(response.error_code, ErrorCode::None);
    conn
}

/// Sends an invalid message. The error response comes after a delay, then the connection is closed.
fn authentication_error(controller: &mut SingleController, conn: ConnId, token: &[u8]) -> String {
    assert_eq!(controller.send_sasl_message(conn, token), None);
    assert!(!controller.is_closed(conn), "the error response is delayed");
    controller.advance(FAILURE_DELAY);
    let response = expect_sasl_authenticate(controller.receive(conn, ApiKey::SaslAuthenticate, 2));
    assert_eq!(response.error_code, ErrorCode::SaslAuthenticationFailed);
    assert!(controller.is_closed(conn));
    response.error_message.expect("no error message")
}

#[test]
fn a_correct_password_authenticates_the_client() {
    let mut controller = SingleController::active(None);
    let conn = controller.connect(SASL);
    let Some(Response::ApiVersions(versions)) = controller.api_versions(conn) else {
        panic!("no response to ApiVersions before the authentication")
    };
    assert!(versions.api_keys.len() > 30);
    let (error, mechanisms) = expect_sasl_handshake(controller.handshake(conn, 1, "PLAIN"));
    assert_eq!(error, ErrorCode::None);
    assert_eq!(mechanisms, ["PLAIN", "SCRAM-SHA-256"]);
    assert!(controller.authenticated_conns.is_empty());
    let response =
        expect_sasl_authenticate(controller.send_sasl_message(conn, ALICE_PLAIN_MESSAGE));
    assert_eq!(response.error_code, ErrorCode::None);
    assert_eq!((response.auth_bytes.len(), response.session_lifetime_ms), (0, 0));
    assert_eq!(controller.authenticated_conns, [conn]);
    assert!(describe_cluster(&mut controller, conn).is_some());
    assert_eq!(controller.node.principal(conn).unwrap().to_string(), "User:alice");
}

#[test]
fn after_a_handshake_of_version_0_messages_have_no_header() {
    let mut controller = SingleController::active(None);
    let conn = controller.connect(SASL);
    expect_sasl_handshake(controller.handshake(conn, 0, "PLAIN"));
    controller.send(conn, Bytes::from_static(ALICE_PLAIN_MESSAGE));
    assert_eq!(controller.receive_frame(conn).unwrap(), "");
    assert!(describe_cluster(&mut controller, conn).is_some());

    let conn = controller.connect(SASL);
    expect_sasl_handshake(controller.handshake(conn, 0, "PLAIN"));
    controller.send(conn, Bytes::from_static(b"\0alice\0wrong"));
    controller.advance(FAILURE_DELAY);
    assert_eq!(controller.receive_frame(conn), None);
    assert!(controller.is_closed(conn));
}

#[test]
fn wrong_passwords_and_unknown_users_get_the_same_error() {
    let mut controller = SingleController::active(None);
    for token in [&b"\0alice\0wrong"[..], b"\0nobody\0alice-secret"] {
        let conn = controller.connect(SASL);
        controller.handshake(conn, 1, "PLAIN");
        let error = authentication_error(&mut controller, conn, token);
        assert_eq!(error, "Authentication failed: Invalid username or password");
    }
    let event = "login from 127.0.0.1 on SASL failed: Authentication failed";
    assert_eq!(controller.events.iter().filter(|it| it.starts_with(event)).count(), 2);
}

#[test]
fn malformed_messages_are_rejected() {
    let mut controller = SingleController::active(None);
    for (mechanism, message, expected) in [
        ("PLAIN", &b""[..], "expected 3 tokens, got 1"),
        ("PLAIN", b"\xff\xfe", "expected 3 tokens, got 1"),
        ("PLAIN", b"\0\0", "username not specified"),
        ("SCRAM-SHA-256", b"", "invalid credentials with SASL mechanism SCRAM-SHA-256"),
        ("SCRAM-SHA-256", b"n,,n=alice", "invalid credentials"),
        ("SCRAM-SHA-256", b"n,,n=alice,r=x", "invalid credentials"),
        ("SCRAM-SHA-256", b"n,,n=\xff,r=x", "invalid credentials"),
    ] {
        let conn = controller.connect(SASL);
        controller.handshake(conn, 1, mechanism);
        let error = authentication_error(&mut controller, conn, message);
        assert!(error.contains(expected), "{expected}\nin\n{error}");
    }
    // A malformed SaslAuthenticate closes the connection at once.
    for frame in [&b""[..], b"\0", b"\0\x24\0\x02\0\0\0\0", &[0xff; 40]] {
        let conn = controller.connect(SASL);
        controller.handshake(conn, 1, "PLAIN");
        controller.send(conn, Bytes::copy_from_slice(frame));
        assert_eq!((controller.receive_frame(conn), controller.is_closed(conn)), (None, true));
    }
}

#[test]
fn the_error_for_a_disabled_mechanism_lists_the_enabled_ones() {
    let mut controller = SingleController::active(None);
    for mechanism in ["GSSAPI", "SCRAM-SHA-512", "", "plain"] {
        let conn = controller.connect(SASL);
        assert_eq!(controller.handshake(conn, 1, mechanism), None);
        controller.advance(FAILURE_DELAY);
        let (error, mechanisms) =
            expect_sasl_handshake(controller.receive(conn, ApiKey::SaslHandshake, 1));
        assert_eq!(error, ErrorCode::UnsupportedSaslMechanism);
        assert_eq!(mechanisms, ["PLAIN", "SCRAM-SHA-256"]);
        assert!(controller.is_closed(conn));
    }
}

#[test]
fn other_requests_before_the_authentication_close_the_connection() {
    let mut controller = SingleController::active(None);
    let requests = [
        Request::from(describe_cluster_request()),
        Request::from(sasl_authenticate_request(ALICE_PLAIN_MESSAGE)),
    ];
    for request in &requests {
        let version = request.key().versions().unwrap().max;
        let conn = controller.connect(SASL);
        assert_eq!(controller.send_request(conn, version, request.clone()), None);
        assert!(controller.is_closed(conn));
    }
    // The same during the authentication.
    let conn = controller.connect(SASL);
    controller.handshake(conn, 1, "PLAIN");
    assert_eq!(controller.send_request(conn, 1, describe_cluster_request()), None);
    assert!(controller.is_closed(conn));
}

#[test]
fn sasl_handshake_and_api_versions_during_the_authentication_are_rejected() {
    let mut controller = SingleController::active(None);
    let conn = controller.connect(SASL);
    controller.handshake(conn, 1, "PLAIN");
    assert_eq!(controller.handshake(conn, 1, "PLAIN"), None);
    controller.advance(FAILURE_DELAY);
    let (error, _) = expect_sasl_handshake(controller.receive(conn, ApiKey::SaslHandshake, 1));
    assert_eq!(error, ErrorCode::IllegalSaslState);
    assert!(controller.is_closed(conn));

    let conn = controller.connect(SASL);
    controller.handshake(conn, 1, "PLAIN");
    assert_eq!(controller.send_request(conn, 0, ApiVersionsRequest::default()), None);
    controller.advance(FAILURE_DELAY);
    assert!(controller.receive(conn, ApiKey::ApiVersions, 0).is_some());
    assert!(controller.is_closed(conn));
}

#[test]
fn a_second_login_is_rejected_if_sessions_do_not_expire() {
    let mut controller = SingleController::active(None);
    let conn = connect_as_alice(&mut controller);
    let (error, _) = expect_sasl_handshake(controller.handshake(conn, 1, "PLAIN"));
    assert_eq!(error, ErrorCode::IllegalSaslState);
    let response =
        expect_sasl_authenticate(controller.send_sasl_message(conn, ALICE_PLAIN_MESSAGE));
    assert_eq!(response.error_code, ErrorCode::IllegalSaslState);
    assert!(describe_cluster(&mut controller, conn).is_some(), "the connection stays open");
}

#[test]
fn requests_after_a_failed_login_are_ignored() {
    let mut controller = SingleController::active(None);
    let conn = controller.connect(SASL);
    controller.handshake(conn, 1, "PLAIN");
    assert_eq!(controller.send_sasl_message(conn, b"\0alice\0wrong"), None);
    assert_eq!(controller.send_sasl_message(conn, ALICE_PLAIN_MESSAGE), None);
    assert_eq!(
        controller.node.deadline().map(|at| at <= controller.now + FAILURE_DELAY),
        Some(true)
    );
    controller.advance(FAILURE_DELAY);
    let response = expect_sasl_authenticate(controller.receive(conn, ApiKey::SaslAuthenticate, 2));
    assert_eq!(response.error_code, ErrorCode::SaslAuthenticationFailed);
    assert_eq!(controller.receive_frame(conn), None);
    assert!(controller.is_closed(conn));
    assert_eq!(controller.authenticated_conns, []);
}

#[test]
fn a_session_expires_unless_the_same_user_renews_it() {
    let session = Duration::from_secs(60);
    let mut controller = SingleController::active(Some(session));
    let conn = connect_as_alice(&mut controller);
    controller.advance(session / 2);
    expect_sasl_handshake(controller.handshake(conn, 1, "PLAIN"));
    let response =
        expect_sasl_authenticate(controller.send_sasl_message(conn, ALICE_PLAIN_MESSAGE));
    assert_eq!(response.session_lifetime_ms, 60_000);
    controller.advance(session - FAILURE_DELAY);
    assert!(describe_cluster(&mut controller, conn).is_some());
    controller.advance(FAILURE_DELAY * 2);
    assert!(describe_cluster(&mut controller, conn).is_none());
    assert!(controller.is_closed(conn));

    let conn = connect_as_alice(&mut controller);
    expect_sasl_handshake(controller.handshake(conn, 1, "PLAIN"));
    let error = authentication_error(&mut controller, conn, b"\0bob\0bob-secret");
    assert!(error.starts_with("Cannot change principals during re-authentication"), "{error}");

    let conn = connect_as_alice(&mut controller);
    expect_sasl_handshake(controller.handshake(conn, 1, "SCRAM-SHA-256"));
    let error = authentication_error(&mut controller, conn, b"n,,n=alice,r=x");
    assert!(error.contains("not supported for re-authentication"), "{error}");
}

#[test]
fn a_session_is_renewed_at_most_once_a_second() {
    let mut controller = SingleController::active(Some(Duration::from_secs(60)));
    let conn = connect_as_alice(&mut controller);
    for (after, expected) in
        [(0, ErrorCode::None), (900, ErrorCode::IllegalSaslState), (100, ErrorCode::None)]
    {
        controller.advance(Duration::from_millis(after));
        let (error, _) = expect_sasl_handshake(controller.handshake(conn, 1, "PLAIN"));
        assert_eq!(error, expected);
        if expected == ErrorCode::None {
            expect_sasl_authenticate(controller.send_sasl_message(conn, ALICE_PLAIN_MESSAGE));
        }
    }
}

#[test]
fn scram_uses_the_credentials_in_the_metadata() {
    let mut controller = SingleController::active(None);
    let salted = ScramHash::Sha256.pbkdf2(b"carol-secret", b"salt", 4096);
    let upsertion = ScramCredentialUpsertion {
        name: "carol".into(),
        mechanism: 1,
        iterations: 4096,
        salt: Bytes::from_static(b"salt"),
        salted_password: salted.into(),
        ..Default::default()
    };
    let request =
        AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
    let conn = connect_as_alice(&mut controller);
    match controller.send_request(conn, 0, request) {
        Some(Response::AlterUserScramCredentials(response)) => {
            assert_eq!(response.results[0].error_code, ErrorCode::None);
        }
        other => panic!("{other:?}"),
    }
    for (password, is_correct) in [("carol-secret", true), ("Carol-secret", false)] {
        let credentials = Credentials {
            mechanism: Mechanism::Scram(ScramHash::Sha256),
            username: "carol".into(),
            password: Secret::new(password),
            by_token: false,
        };
        let mut login = ScramClient::new(ScramHash::Sha256, &credentials, "nonce".into());
        let conn = controller.connect(SASL);
        expect_sasl_handshake(controller.handshake(conn, 1, "SCRAM-SHA-256"));
        let challenge =
            expect_sasl_authenticate(controller.send_sasl_message(conn, &login.first_message()))
                .auth_bytes;
        let proof = login
            .final_message(&challenge, &credentials)
            .expect("invalid first message of the server");
        if is_correct {
            let last =
                expect_sasl_authenticate(controller.send_sasl_message(conn, &proof)).auth_bytes;
            assert!(login.verify_server(&last));
            assert!(describe_cluster(&mut controller, conn).is_some());
            assert_eq!(controller.node.principal(conn).unwrap().to_string(), "User:carol");
        } else {
            let error = authentication_error(&mut controller, conn, &proof);
            assert!(error.ends_with("with SASL mechanism SCRAM-SHA-256"), "{error}");
        }
    }
}

/// Authenticates with SCRAM and returns the last response.
fn authenticate_with_scram(
    controller: &mut SingleController,
    conn: ConnId,
    credentials: &Credentials,
) -> SaslAuthenticateResponse {
    let mut login = ScramClient::new(ScramHash::Sha256, credentials, "nonce".into());
    expect_sasl_handshake(controller.handshake(conn, 1, "SCRAM-SHA-256"));
    let challenge =
        expect_sasl_authenticate(controller.send_sasl_message(conn, &login.first_message()))
            .auth_bytes;
    let proof =
        login.final_message(&challenge, credentials).expect("invalid first message of the server");
    let last = expect_sasl_authenticate(controller.send_sasl_message(conn, &proof));
    assert!(login.verify_server(&last.auth_bytes));
    last
}

#[test]
fn a_delegation_token_authenticates_its_owner_until_it_expires() {
    let mut controller = SingleController::active(None);
    let request = || CreateDelegationTokenRequest { max_lifetime_ms: 60_000, ..Default::default() };
    let conn = connect_as_alice(&mut controller);
    let token = match controller.send_request(conn, 3, request()) {
        Some(Response::CreateDelegationToken(token)) => token,
        other => panic!("{other:?}"),
    };
    assert_eq!(token.error_code, ErrorCode::None);
    let credentials = Credentials {
        mechanism: Mechanism::Scram(ScramHash::Sha256),
        username: token.token_id.clone(),
        password: Secret::new(STANDARD.encode(&token.hmac)),
        by_token: true,
    };
    let conn = controller.connect(SASL);
    let response = authenticate_with_scram(&mut controller, conn, &credentials);
    assert!((1..=60_000).contains(&response.session_lifetime_ms), "{response:?}");
    assert!(describe_cluster(&mut controller, conn).is_some());
    let owner = format!("{}:{}", token.principal_type, token.principal_name);
    assert_eq!(controller.node.principal(conn).unwrap().to_string(), owner);
    match controller.send_request(conn, 3, request()) {
        Some(Response::CreateDelegationToken(rejected)) => {
            assert_eq!(
                rejected.error_code,
                ErrorCode::DelegationTokenRequestNotAllowed,
                "a token cannot create tokens"
            );
        }
        other => panic!("{other:?}"),
    }

    let first = |controller: &mut SingleController, credentials: &Credentials| {
        let conn = controller.connect(SASL);
        expect_sasl_handshake(controller.handshake(conn, 1, "SCRAM-SHA-256"));
        let first =
            ScramClient::new(ScramHash::Sha256, credentials, "nonce".into()).first_message();
        authentication_error(controller, conn, &first)
    };
    for invalid in [
        Credentials { by_token: false, ..credentials.clone() },
        Credentials { username: "no token".into(), ..credentials.clone() },
    ] {
        let error = first(&mut controller, &invalid);
        assert!(error.contains("invalid credentials"), "{error}");
    }
    controller.advance(Duration::from_secs(61));
    assert!(describe_cluster(&mut controller, conn).is_none(), "the session has expired");
    let error = first(&mut controller, &credentials);
    assert!(error.contains("invalid credentials"), "{error}");
}

#[test]
fn describe_cluster_returns_the_endpoint_of_the_same_listener() {
    let mut controller = SingleController::active(None);
    let open = controller.connect(PLAINTEXT);
    let guarded = connect_as_alice(&mut controller);
    for (conn, port) in [(open, 9093), (guarded, 9094)] {
        let response = describe_cluster(&mut controller, conn).unwrap();
        assert_eq!(response.error_code, ErrorCode::None, "{:?}", response.error_message);
        let ports: Vec<i32> = response.brokers.iter().map(|node| node.port).collect();
        assert_eq!(ports, [port]);
    }
}

#[test]
fn a_fetch_error_names_the_leader_only_if_it_has_that_listener() {
    let mut controller = SingleController::active(None);
    let fetch = FetchRequest {
        replica_state: ReplicaState { replica_id: 9, ..Default::default() },
        max_wait_ms: 500,
        topics: vec![FetchTopic {
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![FetchPartition {
                current_leader_epoch: 0,
                last_fetched_epoch: 0,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let open = controller.connect(PLAINTEXT);
    let guarded = connect_as_alice(&mut controller);
    for (conn, leader, ports) in [(open, 1, &[9093][..]), (guarded, -1, &[])] {
        let Some(Response::Fetch(response)) = controller.send_request(conn, 17, fetch.clone())
        else {
            panic!("no response to a fetch with an old epoch")
        };
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.error_code, ErrorCode::FencedLeaderEpoch);
        assert_eq!(partition.current_leader.leader_id, leader);
        let leader_ports: Vec<i32> = response.node_endpoints.iter().map(|it| it.port).collect();
        assert_eq!(leader_ports, ports);
    }
}

#[test]
fn without_sasl_the_principal_is_the_subject_of_the_certificate() {
    let mut controller = SingleController::active(None);
    for (subject, principal) in
        [(None, "User:ANONYMOUS"), (Some("CN=alice,O=quorate"), "User:CN=alice,O=quorate")]
    {
        let conn = controller.connect_as(PLAINTEXT, subject);
        assert!(describe_cluster(&mut controller, conn).is_some());
        assert_eq!(controller.node.principal(conn).unwrap().to_string(), principal);
        let (error, _) = expect_sasl_handshake(controller.handshake(conn, 1, "PLAIN"));
        assert_eq!(error, ErrorCode::IllegalSaslState);
    }
}
