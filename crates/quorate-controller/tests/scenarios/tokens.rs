//! Delegation tokens.

use std::time::Duration;

use bytes::Bytes;
use quorate_controller::{DelegationTokenConfig, RequestContext};
use quorate_metadata::DelegationToken;
use quorate_metadata::authorizer::{AuthorizerConfig, Principal};
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::create_delegation_token::CreatableRenewers;
use quorate_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use quorate_types::ErrorCode::{self, None as NoError};
use quorate_types::{MonoTime, WallTime};

use crate::cluster::{TestController, forwarded_context};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// A cluster with delegation tokens, where alice sends the requests.
fn cluster_with_tokens() -> TestController {
    let mut cluster = TestController::with_config(|config| {
        config.delegation_tokens = Some(DelegationTokenConfig::new("not a secret"));
        // There are no brokers, so days pass quickly without checks of their sessions.
        config.broker_session_timeout = Duration::from_secs(86_400);
    });
    cluster.request_context = forwarded_context("alice", None);
    cluster
}

/// A request for a token with these renewers.
fn token_request(renewers: &[&str]) -> CreateDelegationTokenRequest {
    let renewer = |name: &&str| CreatableRenewers {
        principal_type: "User".into(),
        principal_name: (*name).into(),
        ..Default::default()
    };
    CreateDelegationTokenRequest {
        renewers: renewers.iter().map(renewer).collect(),
        max_lifetime_ms: -1,
        ..Default::default()
    }
}

fn create_token(
    cluster: &mut TestController,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    cluster.send_request(request)
}

/// Creates a token. Returns its id and its secret.
fn create_token_with_renewers(cluster: &mut TestController, renewers: &[&str]) -> (String, Bytes) {
    let response = create_token(cluster, token_request(renewers));
    assert_eq!(response.error_code, NoError);
    (response.token_id, response.hmac)
}

/// Renews a token. Returns the error, and the time until it expires.
fn renew_token(
    cluster: &mut TestController,
    hmac: &Bytes,
    renew_period_ms: i64,
) -> (ErrorCode, i64) {
    let now = cluster.node.wall_time().0;
    let response: RenewDelegationTokenResponse =
        cluster.send_request(RenewDelegationTokenRequest {
            hmac: hmac.clone(),
            renew_period_ms,
            ..Default::default()
        });
    let end = response.expiry_timestamp_ms;
    (response.error_code, if end > 0 { end - now } else { end })
}

/// Expires a token. Returns the error, and the time until it expires.
fn expire_token(
    cluster: &mut TestController,
    hmac: &Bytes,
    expiry_time_period_ms: i64,
) -> (ErrorCode, i64) {
    let now = cluster.node.wall_time().0;
    let response: ExpireDelegationTokenResponse =
        cluster.send_request(ExpireDelegationTokenRequest {
            hmac: hmac.clone(),
            expiry_time_period_ms,
            ..Default::default()
        });
    let end = response.expiry_timestamp_ms;
    (response.error_code, if end > 0 { end - now } else { end })
}

fn stored_token(cluster: &TestController, id: &str) -> Option<DelegationToken> {
    cluster.image().delegation_tokens().get(id).cloned()
}

#[test]
fn a_token_has_the_requested_owner_and_renewers() {
    let mut cluster = cluster_with_tokens();
    let mut response = CreateDelegationTokenResponse::default();
    let names = cluster.record_names_written_by(|cluster| {
        response = create_token(cluster, token_request(&["bob", "carol"]))
    });
    assert_eq!(names, ["DelegationTokenRecord"]);
    let now = cluster.node.wall_time();
    let principal = |kind: &str, name: &str| (kind.to_string(), name.to_string());
    assert_eq!(response.error_code, NoError);
    assert_eq!((response.principal_type, response.principal_name), principal("User", "alice"));
    assert_eq!(
        (response.token_requester_principal_type, response.token_requester_principal_name),
        principal("User", "alice")
    );
    assert_eq!(response.issue_timestamp_ms, now.0);
    assert_eq!(response.expiry_timestamp_ms, now.0 + DAY_MS);
    assert_eq!(response.max_timestamp_ms, now.0 + 7 * DAY_MS);
    // A UUID in Kafka's format.
    assert_eq!(response.token_id.len(), 22);
    assert_eq!(response.hmac.len(), 64);
    let expected = DelegationToken {
        owner: "User:alice".into(),
        requester: "User:alice".into(),
        renewers: vec!["User:bob".into(), "User:carol".into()],
        issue_timestamp: now,
        max_timestamp: WallTime(now.0 + 7 * DAY_MS),
        expiration_timestamp: WallTime(now.0 + DAY_MS),
    };
    assert_eq!(stored_token(&cluster, &response.token_id), Some(expected));
    let (second, secret) = create_token_with_renewers(&mut cluster, &[]);
    assert_ne!(second, response.token_id);
    assert_ne!(secret, response.hmac);
}

#[test]
fn the_maximum_lifetime_is_limited() {
    let mut cluster = cluster_with_tokens();
    for (wanted_ms, max, expiry) in [
        (HOUR_MS, HOUR_MS, HOUR_MS),
        (3 * DAY_MS, 3 * DAY_MS, DAY_MS),
        (100 * DAY_MS, 7 * DAY_MS, DAY_MS),
        (i64::MAX, 7 * DAY_MS, DAY_MS),
        (0, 7 * DAY_MS, DAY_MS),
    ] {
        let request =
            CreateDelegationTokenRequest { max_lifetime_ms: wanted_ms, ..token_request(&[]) };
        let response = create_token(&mut cluster, request);
        let issued = response.issue_timestamp_ms;
        assert_eq!(response.max_timestamp_ms - issued, max, "{wanted_ms}");
        assert_eq!(response.expiry_timestamp_ms - issued, expiry, "{wanted_ms}");
    }
}

#[test]
fn a_token_can_have_another_owner() {
    let mut cluster = cluster_with_tokens();
    let request = CreateDelegationTokenRequest {
        owner_principal_type: Some("User".into()),
        owner_principal_name: Some("dave".into()),
        ..token_request(&[])
    };
    let response = create_token(&mut cluster, request.clone());
    assert_eq!(response.error_code, NoError);
    assert_eq!(response.principal_name, "dave");
    assert_eq!(response.token_requester_principal_name, "alice");
    let token = stored_token(&cluster, &response.token_id).unwrap();
    assert_eq!((&*token.owner, &*token.requester), ("User:dave", "User:alice"));
    // The requester has no permission to renew it.
    assert_eq!(
        renew_token(&mut cluster, &response.hmac, -1),
        (ErrorCode::DelegationTokenOwnerMismatch, 0)
    );
    cluster.request_context = forwarded_context("dave", None);
    assert_eq!(renew_token(&mut cluster, &response.hmac, -1), (NoError, DAY_MS));
    // With empty names the requester is the owner.
    let request = CreateDelegationTokenRequest {
        owner_principal_type: Some("".into()),
        owner_principal_name: Some("".into()),
        ..request
    };
    assert_eq!(create_token(&mut cluster, request).principal_name, "dave");
}

#[test]
fn a_token_for_another_owner_needs_permission() {
    let mut cluster = TestController::with_config(|config| {
        config.delegation_tokens = Some(DelegationTokenConfig::new("not a secret"));
        config.authorizer = Some(AuthorizerConfig::new([Principal::anonymous()]));
    });
    let by_alice = |cluster: &mut TestController, owner: Option<&str>| {
        let before =
            std::mem::replace(&mut cluster.request_context, forwarded_context("alice", None));
        let request = CreateDelegationTokenRequest {
            owner_principal_type: owner.map(|_| "User".into()),
            owner_principal_name: owner.map(Into::into),
            ..token_request(&[])
        };
        let response = create_token(cluster, request);
        cluster.request_context = before;
        (response.error_code, response.max_timestamp_ms > 0)
    };

    let denied = (ErrorCode::DelegationTokenAuthorizationFailed, false);
    assert_eq!(by_alice(&mut cluster, Some("dave")), denied);
    assert_eq!(by_alice(&mut cluster, Some("alice")), (NoError, true));
    assert_eq!(by_alice(&mut cluster, None), (NoError, true));

    let permission = AclCreation {
        resource_type: 7, // USER
        resource_name: "User:dave".into(),
        resource_pattern_type: 3,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: 13, // CREATE_TOKENS
        permission_type: 3,
        ..Default::default()
    };
    let results = crate::acls::create_acls(&mut cluster, vec![permission]);
    assert!(results[0].0.is_none(), "{results:?}");

    assert_eq!(by_alice(&mut cluster, Some("dave")), (NoError, true));
    assert_eq!(by_alice(&mut cluster, Some("carol")), denied);
}

#[test]
fn older_responses_do_not_name_the_requester() {
    let mut cluster = cluster_with_tokens();
    let response =
        cluster.with_request_version(2, |cluster| create_token(cluster, token_request(&[])));
    assert_eq!(response.principal_name, "alice");
    assert_eq!(response.token_requester_principal_type, "");
    assert_eq!(response.token_requester_principal_name, "");
}

#[test]
fn the_owner_and_the_renewers_have_at_most_16_kib() {
    let mut cluster = cluster_with_tokens();
    let room = (16 << 10) - "User:alice".len() - "User:".len();
    for (bytes, expected) in [(room, NoError), (room + 1, ErrorCode::InvalidRequest)] {
        let response = create_token(&mut cluster, token_request(&[&"x".repeat(bytes)]));
        assert_eq!(response.error_code, expected);
    }
}

#[test]
fn invalid_principals_are_rejected() {
    let mut cluster = cluster_with_tokens();
    let mut bad = token_request(&["bob", "carol"]);
    bad.renewers[1].principal_type = "Group".into();
    let owned = |kind: Option<&str>| CreateDelegationTokenRequest {
        owner_principal_type: kind.map(Into::into),
        owner_principal_name: Some("dave".into()),
        ..token_request(&[])
    };
    for request in [bad, owned(None), owned(Some("")), owned(Some("A:B"))] {
        let names = cluster.record_names_written_by(|cluster| {
            let response = create_token(cluster, request);
            assert_eq!(response.error_code, ErrorCode::InvalidPrincipalType);
            assert_eq!((response.issue_timestamp_ms, &*response.token_id), (0, ""));
        });
        assert!(names.is_empty());
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_owner_and_renewers_can_renew_a_token_up_to_its_maximum_lifetime() {
    let mut cluster = cluster_with_tokens();
    let (id, secret) = create_token_with_renewers(&mut cluster, &["bob"]);
    assert_eq!(renew_token(&mut cluster, &secret, HOUR_MS), (NoError, HOUR_MS));
    cluster.request_context = forwarded_context("bob", None);
    let names = cluster.record_names_written_by(|cluster| {
        assert_eq!(renew_token(cluster, &secret, 2 * HOUR_MS), (NoError, 2 * HOUR_MS));
    });
    assert_eq!(names, ["DelegationTokenRecord"]);
    let renewed = stored_token(&cluster, &id).unwrap();
    assert_eq!(renewed.owner, "User:alice");
    assert_eq!(renewed.renewers, ["User:bob"]);
    // A renewed token lives at most for the expiry time.
    assert_eq!(renew_token(&mut cluster, &secret, 3 * DAY_MS), (NoError, DAY_MS));
    cluster.request_context = forwarded_context("carol", None);
    let mismatch = (ErrorCode::DelegationTokenOwnerMismatch, 0);
    assert_eq!(renew_token(&mut cluster, &secret, -1), mismatch);
    assert_eq!(expire_token(&mut cluster, &secret, -1), mismatch);
    cluster.request_context = forwarded_context("alice", None);
    for day in 1..=6 {
        assert_eq!(renew_token(&mut cluster, &secret, -1), (NoError, DAY_MS), "day {day}");
        cluster.advance_time(DAY_MS as u64 - HOUR_MS as u64);
    }
    assert_eq!(renew_token(&mut cluster, &secret, -1), (NoError, DAY_MS));
    cluster.advance_time(20 * HOUR_MS as u64);
    assert_eq!(renew_token(&mut cluster, &secret, -1), (NoError, 10 * HOUR_MS));
}

#[test]
fn a_token_can_be_expired_at_once_or_later() {
    let mut cluster = cluster_with_tokens();
    let (id, secret) = create_token_with_renewers(&mut cluster, &["bob"]);
    assert_eq!(expire_token(&mut cluster, &secret, 2 * DAY_MS), (NoError, 2 * DAY_MS));
    assert_eq!(expire_token(&mut cluster, &secret, i64::MAX), (NoError, 7 * DAY_MS));
    assert_eq!(expire_token(&mut cluster, &secret, 1), (NoError, 1));
    cluster.advance_time(10);
    let expired = (ErrorCode::DelegationTokenExpired, 0);
    assert_eq!(expire_token(&mut cluster, &secret, HOUR_MS), expired);
    assert_eq!(renew_token(&mut cluster, &secret, HOUR_MS), expired);
    // An expired token can still be removed.
    cluster.request_context = forwarded_context("bob", None);
    let names = cluster.record_names_written_by(|cluster| {
        assert_eq!(expire_token(cluster, &secret, -1), (NoError, 0));
    });
    assert_eq!(names, ["RemoveDelegationTokenRecord"]);
    assert_eq!(stored_token(&cluster, &id), None);
    let missing = (ErrorCode::DelegationTokenNotFound, 0);
    assert_eq!(expire_token(&mut cluster, &secret, -1), missing);
    assert_eq!(renew_token(&mut cluster, &secret, -1), missing);
}

#[test]
fn an_unknown_secret_is_not_found() {
    let mut cluster = cluster_with_tokens();
    let (id, secret) = create_token_with_renewers(&mut cluster, &[]);
    let mut other = secret.to_vec();
    other[0] ^= 1;
    let missing = (ErrorCode::DelegationTokenNotFound, 0);
    for bad in [Bytes::new(), Bytes::from(id), other.into(), secret.slice(..63)] {
        assert_eq!(renew_token(&mut cluster, &bad, -1), missing);
        assert_eq!(expire_token(&mut cluster, &bad, -1), missing);
    }
}

#[test]
fn a_new_leader_knows_the_secrets_of_its_tokens() {
    let mut cluster = cluster_with_tokens();
    let (_, secret) = create_token_with_renewers(&mut cluster, &[]);
    cluster.node.fail_over();
    assert_eq!(renew_token(&mut cluster, &secret, -1).0, NoError);
}

#[test]
fn clients_authenticated_by_a_token_and_anonymous_clients_are_rejected() {
    // This error comes first, even if tokens are disabled.
    let mut cluster = TestController::new();
    let by_token =
        RequestContext { is_token_authenticated: true, ..forwarded_context("alice", None) };
    for context in [by_token, RequestContext::anonymous(0, MonoTime::ZERO)] {
        cluster.request_context = context;
        let refused = ErrorCode::DelegationTokenRequestNotAllowed;
        let response = create_token(&mut cluster, token_request(&[]));
        assert_eq!(response.error_code, refused);
        assert_eq!(
            (response.issue_timestamp_ms, response.expiry_timestamp_ms, response.max_timestamp_ms),
            (-1, -1, -1)
        );
        assert_eq!(renew_token(&mut cluster, &Bytes::new(), -1), (refused, -1));
        assert_eq!(expire_token(&mut cluster, &Bytes::new(), -1), (refused, -1));
    }
}

#[test]
fn tokens_need_a_key_and_their_metadata_version() {
    let old = |config: &mut quorate_controller::ControllerConfig| {
        use quorate_controller::__private::bootstrap_records;
        config.bootstrap_records = Some(bootstrap_records(quorate_metadata::MetadataVersion(13)));
        config.delegation_tokens = Some(DelegationTokenConfig::new("not a secret"));
    };
    for (mut cluster, refused) in [
        (TestController::new(), ErrorCode::DelegationTokenAuthDisabled),
        (TestController::with_config(old), ErrorCode::UnsupportedVersion),
    ] {
        cluster.request_context = forwarded_context("alice", None);
        let names = cluster.record_names_written_by(|cluster| {
            // The invalid renewer is not checked.
            let mut request = token_request(&["bob"]);
            request.renewers[0].principal_type = "Group".into();
            assert_eq!(create_token(cluster, request).error_code, refused);
            assert_eq!(renew_token(cluster, &Bytes::new(), -1), (refused, 0));
            assert_eq!(expire_token(cluster, &Bytes::new(), -1), (refused, 0));
        });
        assert!(names.is_empty());
    }
}

#[test]
fn expired_tokens_are_removed_a_thousand_at_a_time() {
    let mut cluster = cluster_with_tokens();
    let short = CreateDelegationTokenRequest { max_lifetime_ms: 1000, ..token_request(&[]) };
    for _ in 0..2100 {
        assert_eq!(create_token(&mut cluster, short.clone()).error_code, NoError);
    }
    let (id, _) = create_token_with_renewers(&mut cluster, &[]);
    let from = cluster.node.end();
    cluster.advance_time(HOUR_MS as u64 + 1000);
    assert_eq!(cluster.image().delegation_tokens().iter().count(), 1);
    assert!(stored_token(&cluster, &id).is_some());
    let removed = cluster.node.log().read(from, cluster.node.end());
    let lengths: Vec<usize> = removed.iter().map(|batch| batch.records.len()).collect();
    assert_eq!(lengths, [1000, 1000, 100]);
}

#[test]
fn a_token_is_valid_in_its_last_millisecond_and_a_stranger_cannot_expire_it() {
    let mut cluster = cluster_with_tokens();
    let request = CreateDelegationTokenRequest { max_lifetime_ms: 10, ..token_request(&[]) };
    let secret = create_token(&mut cluster, request).hmac;
    let (code, _) = cluster.as_user("mallory", |cluster| expire_token(cluster, &secret, -1));
    assert_eq!(code, ErrorCode::DelegationTokenOwnerMismatch);

    cluster.advance_time(10);
    assert_eq!(expire_token(&mut cluster, &secret, 0), (NoError, 0));
    assert_eq!(renew_token(&mut cluster, &secret, 5), (NoError, 0));
}

#[test]
fn a_client_that_is_either_authenticated_or_forwarded_can_create_a_token() {
    let mut cluster = cluster_with_tokens();
    for (user, is_forwarded) in [("alice", false), ("ANONYMOUS", true)] {
        cluster.request_context = RequestContext { is_forwarded, ..forwarded_context(user, None) };
        assert_eq!(create_token(&mut cluster, token_request(&[])).error_code, NoError);
    }
}
