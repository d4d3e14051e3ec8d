//! Limits how fast users and clients create and delete partitions.

use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, CreateTopicsRequest, CreateTopicsResponse,
};
use quorate_types::ErrorCode::{self, None as Good, ThrottlingQuotaExceeded as Exceeded};
use quorate_types::Uuid;

use crate::cluster::{TestController, forwarded_context, placed_topic};

const ALICE: &str = "alice";
const BOB: &str = "bob";

/// Sets or removes a quota. The name `None` is the default for all users or clients.
pub fn set_mutation_rate(
    cluster: &mut TestController,
    parts: &[(&str, Option<&str>)],
    rate: Option<f64>,
) {
    let part = |(kind, name): &(&str, Option<&str>)| EntityData {
        entity_type: (*kind).into(),
        entity_name: name.map(Into::into),
        ..Default::default()
    };
    let op = OpData {
        key: "controller_mutation_rate".into(),
        value: rate.unwrap_or_default(),
        remove: rate.is_none(),
        ..Default::default()
    };
    let entry = RequestEntryData {
        entity: parts.iter().map(part).collect(),
        ops: vec![op],
        ..Default::default()
    };
    let response: AlterClientQuotasResponse = cluster
        .send_request(AlterClientQuotasRequest { entries: vec![entry], ..Default::default() });
    assert_eq!(response.entries[0].error_code, Good);
}

/// Creates topics with these numbers of partitions. Returns the errors and the throttle time.
fn creation_result(cluster: &mut TestController, topics: &[(&str, i32)]) -> (Vec<ErrorCode>, i32) {
    let topics = topics.iter().map(|(name, count)| placed_topic(name, *count, 1)).collect();
    let response = cluster.create_topics(topics);
    let codes = response.topics.iter().map(|topic| topic.error_code);
    (codes.collect(), response.throttle_time_ms)
}

/// Deletes a topic. Returns the error and the throttle time.
fn deletion_result(cluster: &mut TestController, name: &str) -> (ErrorCode, i32) {
    let topics = [(Some(name), Uuid::ZERO)];
    let response = cluster.with_request_version(5, |cluster| cluster.delete_topics(&topics));
    (response.responses[0].error_code, response.throttle_time_ms)
}

/// Increases the number of partitions. Returns the error and the throttle time.
fn partitions_result(cluster: &mut TestController, name: &str, count: i32) -> (ErrorCode, i32) {
    let response = cluster.create_partitions(name, count, None);
    (response.results[0].error_code, response.throttle_time_ms)
}

/// A cluster where alice may change two partitions a second, and sends the requests.
fn cluster_with_quota_for_alice() -> TestController {
    let mut cluster = TestController::with_brokers(1);
    set_mutation_rate(&mut cluster, &[("user", Some("alice"))], Some(2.0));
    cluster.request_context = forwarded_context(ALICE, Some("tool"));
    cluster
}

#[test]
fn requests_are_rejected_after_a_burst_until_the_debt_is_paid() {
    let mut cluster = cluster_with_quota_for_alice();
    // The bucket has the tokens of eleven seconds, 22, and one request may go into debt.
    assert_eq!(creation_result(&mut cluster, &[("a", 30)]), (vec![Good], 0));
    // The debt is 8 tokens.
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Exceeded], 4000));
    cluster.advance_time(3000);
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Exceeded], 1000));
    cluster.advance_time(1000);
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Good], 0));
    assert_eq!(creation_result(&mut cluster, &[("c", 1)]), (vec![Exceeded], 500));
}

#[test]
fn topics_are_checked_one_by_one() {
    let mut cluster = cluster_with_quota_for_alice();
    let both = creation_result(&mut cluster, &[("a", 23), ("b", 1)]);
    assert_eq!(both, (vec![Good, Exceeded], 500));
    assert!(cluster.image().topics().by_name("a").is_some());
    assert!(cluster.image().topics().by_name("b").is_none());
    // A rejected topic takes no tokens.
    cluster.advance_time(500);
    let zero = placed_topic("bad name", 5000, 1);
    assert_eq!(cluster.create_topic(zero).error_code, ErrorCode::InvalidTopicException);
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Good], 0));
}

#[test]
fn deleting_topics_and_creating_partitions_take_tokens() {
    let mut cluster = cluster_with_quota_for_alice();
    assert_eq!(creation_result(&mut cluster, &[("a", 10)]), (vec![Good], 0));
    assert_eq!(partitions_result(&mut cluster, "a", 13), (Good, 0));
    assert_eq!(deletion_result(&mut cluster, "a"), (Good, 0));
    // 22 − 10 − 3 − 13 = −4
    assert_eq!(deletion_result(&mut cluster, "b"), (ErrorCode::UnknownTopicOrPartition, 0));
    cluster.request_context = forwarded_context(BOB, None);
    creation_result(&mut cluster, &[("b", 1)]);
    cluster.request_context = forwarded_context(ALICE, None);
    assert_eq!(deletion_result(&mut cluster, "b"), (Exceeded, 2000));
    assert_eq!(partitions_result(&mut cluster, "b", 2), (Exceeded, 2000));
    assert!(cluster.image().topics().by_name("b").is_some());
}

#[test]
fn older_requests_succeed_with_a_throttle_time() {
    let mut cluster = cluster_with_quota_for_alice();
    let old = |cluster: &mut TestController, topics: &[(&str, i32)]| {
        cluster.with_request_version(5, |cluster| creation_result(cluster, topics))
    };
    assert_eq!(old(&mut cluster, &[("a", 22)]), (vec![Good], 0));
    assert_eq!(old(&mut cluster, &[("b", 2)]), (vec![Good], 1000));
    assert_eq!(old(&mut cluster, &[("c", 2)]), (vec![Good], 2000));
    let grown = cluster.with_request_version(2, |cluster| partitions_result(cluster, "a", 24));
    assert_eq!(grown, (Good, 3000));
}

#[test]
fn validate_only_requests_take_tokens() {
    let mut cluster = cluster_with_quota_for_alice();
    let _: CreateTopicsResponse = cluster.send_request(CreateTopicsRequest {
        topics: vec![placed_topic("a", 24, 1)],
        validate_only: true,
        ..Default::default()
    });
    assert_eq!(creation_result(&mut cluster, &[("a", 1)]), (vec![Exceeded], 1000));
}

#[test]
fn the_most_specific_quota_applies() {
    let alice = ("user", Some("alice"));
    let tool = ("client-id", Some("tool"));
    let any_user = ("user", None);
    let any_client = ("client-id", None);
    // From the least to the most specific quota.
    let ladder: [&[(&str, Option<&str>)]; 8] = [
        &[any_client],
        &[tool],
        &[any_user],
        &[any_client, any_user],
        &[tool, any_user],
        &[alice],
        &[any_client, alice],
        &[tool, alice],
    ];
    for set in 1..=ladder.len() {
        let mut cluster = TestController::with_brokers(1);
        for (parts, rate) in ladder[..set].iter().zip(1..) {
            set_mutation_rate(&mut cluster, parts, Some(f64::from(rate)));
        }
        cluster.request_context = forwarded_context(ALICE, Some("tool"));
        assert_eq!(creation_result(&mut cluster, &[("a", 100)]), (vec![Good], 0));
        let rate = set as f64;
        let wait = ((100.0 - 11.0 * rate) / rate * 1000.0).round();
        let next = creation_result(&mut cluster, &[("b", 1)]);
        assert_eq!(next, (vec![Exceeded], wait as i32), "{:?}", ladder[set - 1]);
    }
}

#[test]
fn clients_of_a_user_share_its_quota_unless_it_is_per_client() {
    let mut cluster = cluster_with_quota_for_alice();
    assert_eq!(creation_result(&mut cluster, &[("a", 23)]), (vec![Good], 0));
    cluster.request_context = forwarded_context(ALICE, Some("other"));
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Exceeded], 500));
    cluster.request_context = forwarded_context(BOB, Some("tool"));
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Good], 0));
    // With a quota for the pair, each client of the user has its own bucket.
    let pair = [("user", Some("alice")), ("client-id", None)];
    set_mutation_rate(&mut cluster, &pair, Some(1.0));
    cluster.request_context = forwarded_context(ALICE, Some("tool"));
    assert_eq!(creation_result(&mut cluster, &[("c", 12)]), (vec![Good], 0));
    assert_eq!(creation_result(&mut cluster, &[("d", 1)]), (vec![Exceeded], 1000));
    cluster.request_context = forwarded_context(ALICE, Some("other"));
    assert_eq!(creation_result(&mut cluster, &[("d", 1)]), (vec![Good], 0));
    // Without a client id only the user's quota applies, which is exhausted.
    cluster.request_context = forwarded_context(ALICE, None);
    assert_eq!(creation_result(&mut cluster, &[("e", 1)]), (vec![Exceeded], 500));
}

#[test]
fn a_changed_or_removed_quota_applies_at_once() {
    let mut cluster = cluster_with_quota_for_alice();
    assert_eq!(creation_result(&mut cluster, &[("a", 26)]), (vec![Good], 0));
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Exceeded], 2000));
    set_mutation_rate(&mut cluster, &[("user", Some("alice"))], Some(4.0));
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Exceeded], 1000));
    set_mutation_rate(&mut cluster, &[("user", Some("alice"))], None);
    assert_eq!(creation_result(&mut cluster, &[("b", 1)]), (vec![Good], 0));
}
