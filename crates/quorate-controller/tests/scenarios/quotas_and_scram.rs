//! Client quotas and SCRAM credentials.

use quorate_controller::__private::hosts_to_resolve;
use quorate_metadata::QuotaEntity;
use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate_protocol::messages::alter_user_scram_credentials::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use quorate_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
};
use quorate_types::{ErrorCode, ScramMechanism};

use crate::cluster::TestController;

/// An entity with its parts and quotas. The value `None` removes a quota.
fn quota_entry(parts: &[(&str, Option<&str>)], ops: &[(&str, Option<f64>)]) -> RequestEntryData {
    let part = |(kind, name): &(&str, Option<&str>)| EntityData {
        entity_type: (*kind).into(),
        entity_name: name.map(Into::into),
        ..Default::default()
    };
    let op = |(key, value): &(&str, Option<f64>)| OpData {
        key: (*key).into(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
        ..Default::default()
    };
    RequestEntryData {
        entity: parts.iter().map(part).collect(),
        ops: ops.iter().map(op).collect(),
        ..Default::default()
    }
}

fn alter_quotas(cluster: &mut TestController, entries: Vec<RequestEntryData>) -> Vec<ErrorCode> {
    let response: AlterClientQuotasResponse =
        cluster.send_request(AlterClientQuotasRequest { entries, ..Default::default() });
    response.entries.into_iter().map(|entry| entry.error_code).collect()
}

fn quota_value(cluster: &TestController, parts: &[(&str, Option<&str>)], key: &str) -> Option<f64> {
    let parts = parts.iter().map(|(kind, name)| (kind.to_string(), name.map(String::from)));
    cluster.image().client_quotas().get(&QuotaEntity::from_iter(parts), key)
}

#[test]
fn quotas_are_set_changed_and_removed() {
    let mut cluster = TestController::new();
    let bob: &[_] = &[("client-id", Some("app")), ("user", Some("bob"))];
    let ops = [("producer_byte_rate", Some(1024.0)), ("request_percentage", Some(12.5))];
    assert_eq!(alter_quotas(&mut cluster, vec![quota_entry(bob, &ops)]), [ErrorCode::None]);
    assert_eq!(quota_value(&cluster, bob, "producer_byte_rate"), Some(1024.0));
    let names = cluster.record_names_written_by(|cluster| {
        let ops = [
            ("producer_byte_rate", Some(1024.0)),
            ("request_percentage", None),
            ("consumer_byte_rate", None),
        ];
        assert_eq!(alter_quotas(cluster, vec![quota_entry(bob, &ops)]), [ErrorCode::None]);
    });
    // An unchanged quota needs no record.
    assert_eq!(names, ["ClientQuotaRecord"]);
    assert_eq!(quota_value(&cluster, bob, "request_percentage"), None);
    let all: &[_] = &[("user", None)];
    let ops = [("controller_mutation_rate", Some(0.5))];
    assert_eq!(alter_quotas(&mut cluster, vec![quota_entry(all, &ops)]), [ErrorCode::None]);
    assert_eq!(quota_value(&cluster, all, "controller_mutation_rate"), Some(0.5));
    let ops = [("request_percentage", Some(f64::MAX))];
    assert_eq!(alter_quotas(&mut cluster, vec![quota_entry(all, &ops)]), [ErrorCode::None]);
}

#[test]
fn quotas_of_a_host_that_no_longer_resolves_can_be_removed() {
    let mut cluster = TestController::new();
    let host: &[_] = &[("ip", Some("gone.example.org"))];
    let key = "connection_creation_rate";
    let removal = || vec![quota_entry(host, &[(key, None)])];
    assert_eq!(alter_quotas(&mut cluster, removal()), [ErrorCode::InvalidRequest]);
    cluster.request_context.resolved_hosts.insert("gone.example.org".to_owned());
    let set = vec![quota_entry(host, &[(key, Some(5.0))])];
    assert_eq!(alter_quotas(&mut cluster, set), [ErrorCode::None]);
    cluster.request_context.resolved_hosts.clear();
    let again = vec![quota_entry(host, &[(key, Some(6.0))])];
    assert_eq!(alter_quotas(&mut cluster, again), [ErrorCode::InvalidRequest]);
    assert_eq!(alter_quotas(&mut cluster, removal()), [ErrorCode::None]);
    assert_eq!(quota_value(&cluster, host, key), None);
}

#[test]
fn invalid_quotas_do_not_affect_other_entities() {
    let mut cluster = TestController::new();
    let user: &[_] = &[("user", Some("bob"))];
    let ip: &[_] = &[("ip", Some("10.0.0.1"))];
    let rate = [("producer_byte_rate", Some(1.0))];
    let bad = vec![
        quota_entry(&[], &rate),
        quota_entry(&[("planet", Some("earth"))], &rate),
        quota_entry(&[("user", Some(""))], &rate),
        quota_entry(&[("ip", Some("10.0.0.1")), ("user", Some("a"))], &rate),
        quota_entry(&[("ip", Some("no address"))], &[("connection_creation_rate", Some(1.0))]),
        quota_entry(ip, &rate),
        quota_entry(user, &[("connection_creation_rate", Some(1.0))]),
        quota_entry(user, &[("producer_byte_rate", Some(0.0))]),
        quota_entry(user, &[("producer_byte_rate", Some(1.5))]),
        quota_entry(user, &[("producer_byte_rate", Some(f64::NAN))]),
        quota_entry(user, &[("request_percentage", Some(f64::INFINITY))]),
        quota_entry(ip, &[("connection_creation_rate", Some(2_147_483_648.0))]),
        quota_entry(user, &[("producer_byte_rate", Some(1.0)), ("producer_byte_rate", None)]),
    ];
    for (at, bad) in bad.into_iter().enumerate() {
        let end = cluster.node.end();
        let good = quota_entry(
            &[("client-id", Some("app"))],
            &[("request_percentage", Some(1.0 + at as f64))],
        );
        let codes = alter_quotas(&mut cluster, vec![bad, good]);
        assert_eq!(codes, [ErrorCode::InvalidRequest, ErrorCode::None], "case {at}");
        assert_eq!(cluster.node.end(), end + 1, "case {at}");
    }
}

#[test]
fn duplicate_entities_have_one_result() {
    let mut cluster = TestController::new();
    let user: &[_] = &[("user", Some("bob"))];
    // The last name of a type counts, so this is the same entity.
    let again: &[_] = &[("user", Some("a")), ("user", Some("bob"))];
    let key = "producer_byte_rate";
    let twice =
        vec![quota_entry(user, &[(key, Some(1.0))]), quota_entry(again, &[(key, Some(2.0))])];
    assert_eq!(alter_quotas(&mut cluster, twice), [ErrorCode::InvalidRequest]);
    assert_eq!(quota_value(&cluster, user, key), Some(1.0));
    let alone = vec![quota_entry(again, &[(key, Some(2.0))])];
    assert_eq!(alter_quotas(&mut cluster, alone), [ErrorCode::None]);
    assert_eq!(quota_value(&cluster, user, key), Some(2.0));
}

/// The credential of the example in RFC 7677, for the user "user" with the password "pencil".
fn rfc7677_credential(name: &str) -> ScramCredentialUpsertion {
    let salted = "c4a49510323ab4f952cac1fa99441939e78ea74d6be81ddf7096e87513dc615d";
    ScramCredentialUpsertion {
        name: name.into(),
        mechanism: 1,
        iterations: 4096,
        salt: b"salt".to_vec().into(),
        salted_password: decode_hex(salted).into(),
        ..Default::default()
    }
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let digits = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
    (0..hex.len()).step_by(2).map(digits).collect()
}

fn alter_credentials(
    cluster: &mut TestController,
    deletions: Vec<ScramCredentialDeletion>,
    upsertions: Vec<ScramCredentialUpsertion>,
) -> Vec<(String, ErrorCode)> {
    let response: AlterUserScramCredentialsResponse =
        cluster.send_request(AlterUserScramCredentialsRequest {
            deletions,
            upsertions,
            ..Default::default()
        });
    response.results.into_iter().map(|result| (result.user, result.error_code)).collect()
}

fn credential_deletion(name: &str) -> ScramCredentialDeletion {
    ScramCredentialDeletion { name: name.into(), mechanism: 1, ..Default::default() }
}

#[test]
fn a_credential_has_the_keys_derived_from_the_salted_password() {
    let mut cluster = TestController::new();
    let set = alter_credentials(&mut cluster, vec![], vec![rfc7677_credential("user")]);
    assert_eq!(set, [("user".to_string(), ErrorCode::None)]);
    let credential =
        cluster.image().scram().get(ScramMechanism::SHA_256, "user").expect("the credential");
    assert_eq!(
        credential.stored_key,
        decode_hex("586e5df283e6dceb5c3e791d8b8528ec191e664045ce971792e2e6b5bb13e2a6")
    );
    assert_eq!(
        credential.server_key,
        decode_hex("c1f3cbc1c13a9d35a14c0990eed97629ea225863e566a4314ab99f3f00e5d9d5")
    );
    assert_eq!((credential.iterations, credential.salt.as_slice()), (4096, &b"salt"[..]));
}

#[test]
fn each_user_is_checked_independently() {
    let mut cluster = TestController::new();
    alter_credentials(
        &mut cluster,
        vec![],
        vec![rfc7677_credential("bob"), rfc7677_credential("carol")],
    );
    let with = |name: &str, change: fn(&mut ScramCredentialUpsertion)| {
        let mut upsertion = rfc7677_credential(name);
        change(&mut upsertion);
        upsertion
    };
    let mut results = alter_credentials(
        &mut cluster,
        vec![
            credential_deletion("bob"),
            credential_deletion("nobody"),
            credential_deletion("carol"),
        ],
        vec![
            with("", |_| {}),
            with("few", |upsertion| upsertion.iterations = 4095),
            with("many", |upsertion| upsertion.iterations = 16_385),
            with("none", |upsertion| upsertion.salted_password.clear()),
            with("odd", |upsertion| upsertion.mechanism = 3),
            with("long", |upsertion| {
                upsertion.mechanism = 2;
                upsertion.salted_password = vec![7; 64].into();
            }),
            with("too long", |upsertion| upsertion.salted_password = vec![7; 64].into()),
            with("too short", |upsertion| upsertion.mechanism = 2),
            with("unhashed", |upsertion| upsertion.salted_password = "pencil".into()),
            with("carol", |_| {}),
            with("twice", |upsertion| upsertion.salted_password.clear()),
            with("twice", |_| {}),
        ],
    );
    results.sort();
    let expected = [
        ("", ErrorCode::UnacceptableCredential),
        ("bob", ErrorCode::None),
        ("carol", ErrorCode::DuplicateResource),
        ("few", ErrorCode::UnacceptableCredential),
        ("long", ErrorCode::None),
        ("many", ErrorCode::UnacceptableCredential),
        ("nobody", ErrorCode::ResourceNotFound),
        ("none", ErrorCode::UnacceptableCredential),
        ("odd", ErrorCode::UnsupportedSaslMechanism),
        ("too long", ErrorCode::UnacceptableCredential),
        ("too short", ErrorCode::UnacceptableCredential),
        ("twice", ErrorCode::DuplicateResource),
        ("unhashed", ErrorCode::UnacceptableCredential),
    ];
    assert_eq!(results, expected.map(|(user, code)| (user.to_string(), code)));
    let scram_of = |user: &str| cluster.image().scram().get(ScramMechanism::SHA_256, user);
    assert!(scram_of("bob").is_none() && scram_of("carol").is_some());
    let long = cluster.image().scram().get(ScramMechanism::SHA_512, "long").expect("set");
    assert_eq!(long.stored_key.len(), 64);
}

#[test]
fn scram_needs_its_metadata_version() {
    let mut cluster = TestController::at_metadata_version(10);
    let results = alter_credentials(&mut cluster, vec![], vec![rfc7677_credential("bob")]);
    assert_eq!(results, [("bob".to_string(), ErrorCode::UnsupportedVersion)]);
}

#[test]
fn validate_only_checks_quotas_without_changing_them() {
    let mut cluster = TestController::new();
    let end = cluster.node.end();
    let entry = |user, rate| quota_entry(&[("user", Some(user))], &[("producer_byte_rate", rate)]);
    let entries = vec![entry("alice", Some(5.0)), entry("bob", Some(0.0))];

    let request = AlterClientQuotasRequest { entries, validate_only: true, ..Default::default() };
    let response: AlterClientQuotasResponse = cluster.send_request(request);

    assert_eq!(response.entries[0].error_code, ErrorCode::None);
    assert_eq!(response.entries[1].error_code, ErrorCode::InvalidRequest);
    assert_eq!(quota_value(&cluster, &[("user", Some("alice"))], "producer_byte_rate"), None);
    assert_eq!(cluster.node.end(), end);
}

#[test]
fn only_the_host_names_of_address_entities_are_resolved() {
    let parts = [("ip", Some("gateway")), ("ip", Some("10.0.0.1")), ("user", Some("alice"))];
    let entries = parts.map(|part| quota_entry(&[part], &[])).into();
    let hosts = hosts_to_resolve(&AlterClientQuotasRequest { entries, ..Default::default() });
    assert_eq!(Vec::from_iter(hosts), ["gateway"]);
}
