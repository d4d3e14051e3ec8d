//! One behaviour in each test.

use quorate_client::*;
use quorate_protocol::messages::MetadataResponse;
use quorate_types::{ErrorCode, LeaderEpoch, NodeId, Rng};

use super::support::*;

#[test]
fn a_new_client_sends_a_request_to_its_bootstrap_servers_at_once() {
    let mut client = client();
    assert_eq!(client.servers(), [Address::new("bootstrap", 9092)]);
    assert_eq!(client.deadline(), at(0));
    let outbound = client.next_request(at(0)).expect("due");
    assert_eq!(requested_topics(&outbound.request), Some(vec![]), "only the brokers are requested");
    assert!(client.next_request(at(0)).is_none(), "one request is in flight");
    client.on_response(at(1), outbound.id, LATEST_VERSION, &response(vec![]));
    let servers: Vec<String> = client.servers().iter().map(Address::to_string).collect();
    assert_eq!(servers, ["broker-1:9092", "broker-2:9092", "broker-3:9092"]);
    assert_eq!(client.snapshot().controller, Some(NodeId(2)));
}

#[test]
fn old_metadata_is_requested_again() {
    let mut client = client_with_topic();
    assert_eq!(client.deadline(), at(300_000));
    assert!(client.next_request(at(299_999)).is_none());
    client.add_topic(at(299_000), "orders");
    let request =
        respond_to_next_request(&mut client, 300_000, vec![topic("orders", 1, &[(1, 5)])]);
    assert_eq!(requested_topics(&request), Some(vec!["orders"]));
}

#[test]
fn a_new_topic_is_requested_at_once_and_alone() {
    let mut client = client_with_topic();
    client.add_topic(at(10), "audit");
    let request = respond_to_next_request(&mut client, 10, vec![topic("audit", 2, &[(2, 0)])]);
    assert_eq!(requested_topics(&request), Some(vec!["audit"]));
    assert_eq!(leader(&client, "orders", 0), (Some(1), Some(5)), "other topics are kept");
    assert_eq!(leader(&client, "audit", 0), (Some(2), Some(0)));
    assert_eq!(client.deadline(), at(300_000), "a partial update does not change it");
}

#[test]
#[allow(clippy::disallowed_methods)] // It compares two durations of the same run.
fn a_partial_update_takes_about_as_long_as_a_full_update() {
    let mut client = client();
    let mut update = |prefix: &str| {
        let names: Vec<String> = (0..15_000).map(|number| format!("{prefix}-{number}")).collect();
        for name in &names {
            client.add_topic(at(0), name);
        }
        let topics = names.iter().map(|name| topic(name, 1, &[])).collect();

        let start = std::time::Instant::now();
        let request = respond_to_next_request(&mut client, 0, topics);
        assert_eq!(requested_topics(&request).unwrap().len(), names.len());
        start.elapsed()
    };

    // Searching the response for each known topic takes a hundred times as long.
    let full = update("old");
    let partial = update("new");
    assert!(partial < full * 10 + std::time::Duration::from_millis(500), "{partial:?}, {full:?}");
    assert_eq!(client.snapshot().topics.len(), 30_000);
}

#[test]
fn a_topic_added_after_a_request_is_requested_next() {
    let mut client = client();
    client.add_topic(at(0), "orders");
    let outbound = client.next_request(at(0)).expect("due");
    client.add_topic(at(1), "audit");
    client.on_response(
        at(2),
        outbound.id,
        LATEST_VERSION,
        &response(vec![topic("orders", 1, &[(1, 5)])]),
    );
    assert!(client.needs_update(at(2)));
    let request = respond_to_next_request(&mut client, 200, vec![topic("audit", 2, &[(2, 0)])]);
    assert_eq!(requested_topics(&request), Some(vec!["audit"]));
    assert!(!client.needs_update(at(200)));
}

#[test]
fn an_unused_topic_is_dropped_with_the_next_full_update() {
    let mut client = client_with_topic();
    client.add_topic(at(10), "audit");
    respond_to_next_request(&mut client, 10, vec![topic("audit", 2, &[(2, 0)])]);
    client.add_topic(at(299_000), "audit");
    let request = respond_to_next_request(&mut client, 300_000, vec![topic("audit", 2, &[(2, 0)])]);
    assert_eq!(requested_topics(&request), Some(vec!["audit"]));
    assert_eq!(leader(&client, "orders", 0), (None, None));
}

#[test]
fn all_topics_are_requested_without_names() {
    let mut client = client();
    client.track_all_topics(true);
    let request = respond_to_next_request(&mut client, 0, vec![topic("anything", 1, &[(3, 0)])]);
    assert_eq!(requested_topics(&request), None);
    assert_eq!(leader(&client, "anything", 0), (Some(3), Some(0)));
}

#[test]
fn failures_increase_the_backoff() {
    let mut client = client();
    let mut now = at(0);
    for expected in [100, 200, 400, 800, 1000, 1000] {
        let outbound = client.next_request(now).expect("due");
        client.on_failure(now, outbound.id);
        let wait = client.deadline().since(now).as_millis();
        assert!((expected * 8 / 10..=expected * 12 / 10).contains(&wait), "{wait}");
        now = client.deadline();
    }
    let version = client.version();
    respond_to_next_request(&mut client, now.0 / 1000 + 1, vec![]);
    assert_eq!(
        client.version(),
        UpdateVersion(version.0 + 1),
        "only a response increases the version"
    );
}

#[test]
fn a_new_topic_does_not_end_the_backoff_after_a_failure() {
    let mut client = client();
    let outbound = client.next_request(at(0)).expect("due");
    client.on_failure(at(0), outbound.id);
    client.add_topic(at(1), "orders");
    assert!(client.deadline() >= at(80));
}

#[test]
fn a_response_without_brokers_is_a_failure() {
    let mut client = client();
    let version = client.version();
    let outbound = client.next_request(at(0)).expect("due");
    client.on_response(at(1), outbound.id, LATEST_VERSION, &MetadataResponse::default());
    assert_eq!(client.version(), version);
    assert!(client.needs_update(at(1)));
    assert!(client.deadline() >= at(81));
}

#[test]
fn a_request_without_a_response_times_out() {
    let mut client = client();
    let lost = client.next_request(at(0)).expect("due");
    assert!(client.next_request(at(29_999)).is_none());
    assert!(client.next_request(at(30_000)).is_none(), "the back-off applies");
    let outbound = client.next_request(at(30_200)).expect("due");
    let version = client.version();
    client.on_response(at(30_201), lost.id, LATEST_VERSION, &response(vec![]));
    assert_eq!(client.version(), version, "the late response is ignored");
    client.on_response(at(30_202), outbound.id, LATEST_VERSION, &response(vec![]));
    assert!(client.version() > version);
}

#[test]
fn unchanged_responses_increase_the_backoff_and_changes_reset_it() {
    let mut client = client_with_topic();
    let mut now = at(1000);
    let mut waits = Vec::new();
    for _ in 0..5 {
        client.request_update_on_error(ErrorCode::NotLeaderOrFollower);
        let due = client.deadline().max(now);
        waits.push(due.since(now).as_millis());
        let outbound = client.next_request(due).expect("due");
        let same = response(vec![topic("orders", 1, &[(1, 5)])]);
        client.on_response(due, outbound.id, LATEST_VERSION, &same);
        now = due;
    }
    assert_eq!(waits[0], 0, "there is no back-off before the first");
    for (wait, expected) in waits[1..].iter().zip([100, 200, 400, 800]) {
        assert!((expected * 8 / 10..=expected * 12 / 10).contains(wait), "{waits:?}");
    }
    client.request_update_on_error(ErrorCode::NotLeaderOrFollower);
    let due = client.deadline();
    let outbound = client.next_request(due).expect("due");
    client.on_response(
        due,
        outbound.id,
        LATEST_VERSION,
        &response(vec![topic("orders", 1, &[(2, 6)])]),
    );
    client.request_update_on_error(ErrorCode::NotLeaderOrFollower);
    let wait = client.deadline().since(due).as_millis();
    assert!((80..=120).contains(&wait), "{wait}");
}

#[test]
fn only_errors_about_leaders_and_topics_cause_an_update() {
    for (error, expected) in [
        (ErrorCode::NotLeaderOrFollower, true),
        (ErrorCode::NetworkException, true),
        (ErrorCode::UnknownTopicId, true),
        (ErrorCode::MessageTooLarge, false),
        (ErrorCode::RequestTimedOut, false),
        (ErrorCode::None, false),
    ] {
        let mut client = client_with_topic();
        client.request_update_on_error(error);
        assert_eq!(client.needs_update(at(1)), expected, "{error}");
    }
}

#[test]
fn an_error_in_a_metadata_response_causes_another_update() {
    let mut client = client_with_topic();
    client.request_update();
    respond_to_next_request(&mut client, 1000, vec![topic("orders", 1, &[(-1, 6)])]);
    assert!(client.needs_update(at(1000)), "there is no leader yet");
    respond_to_next_request(
        &mut client,
        2000,
        vec![topic_error("orders", ErrorCode::UnknownTopicOrPartition)],
    );
    assert!(client.needs_update(at(2000)), "the topic does not exist");
}

#[test]
fn an_older_epoch_does_not_replace_a_newer_one() {
    let mut client = client_with_topic();
    client.request_update();
    respond_to_next_request(&mut client, 1000, vec![topic("orders", 1, &[(2, 4)])]);
    assert_eq!(leader(&client, "orders", 0), (Some(1), Some(5)));
}

#[test]
fn a_recreated_topic_may_have_lower_epochs() {
    let mut client = client_with_topic();
    client.request_update();
    respond_to_next_request(&mut client, 1000, vec![topic("orders", 9, &[(3, 0)])]);
    assert_eq!(leader(&client, "orders", 0), (Some(3), Some(0)));
}

#[test]
fn epochs_of_old_brokers_are_ignored() {
    let mut client = client_with_topic();
    client.request_update();
    let outbound = client.next_request(at(1000)).expect("due");
    client.on_response(at(1000), outbound.id, 8, &response(vec![topic("orders", 1, &[(2, 3)])]));
    assert_eq!(leader(&client, "orders", 0), (Some(2), None));
}

#[test]
fn the_leader_is_unknown_after_a_newer_epoch_until_the_next_update() {
    let mut client = client_with_topic();
    assert!(!client.on_leader_epoch("orders", 0, LeaderEpoch(5)));
    assert!(!client.on_leader_epoch("unknown", 0, LeaderEpoch(9)));
    assert!(!client.needs_update(at(1)));
    assert!(client.on_leader_epoch("orders", 0, LeaderEpoch(6)));
    assert_eq!(leader(&client, "orders", 0), (None, Some(6)));
    assert!(client.needs_update(at(1)));
    respond_to_next_request(&mut client, 1000, vec![topic("orders", 1, &[(1, 5)])]);
    assert_eq!(leader(&client, "orders", 0), (None, Some(6)), "the response is outdated");
    client.request_update();
    respond_to_next_request(&mut client, 2000, vec![topic("orders", 1, &[(2, 6)])]);
    assert_eq!(leader(&client, "orders", 0), (Some(2), Some(6)));
}

#[test]
fn the_leader_in_another_response_is_accepted_if_it_is_newer_and_known() {
    let node =
        |id| BrokerEndpoint { id: NodeId(id), address: Address::new("elsewhere", 1), rack: None };
    let current_leader =
        |leader, epoch| LeaderIdAndEpoch { leader: NodeId(leader), epoch: LeaderEpoch(epoch) };
    let rows: [(&str, LeaderIdAndEpoch, Vec<BrokerEndpoint>, bool); 6] = [
        ("orders", current_leader(2, 6), vec![], true),
        ("orders", current_leader(9, 6), vec![node(9)], true),
        ("orders", current_leader(9, 6), vec![], false),
        ("orders", current_leader(2, 5), vec![], false),
        ("orders", current_leader(2, 4), vec![], false),
        ("unknown", current_leader(2, 6), vec![], false),
    ];
    for (topic, current, nodes, is_accepted) in rows {
        let mut client = client_with_topic();
        let version = client.version();
        assert_eq!(client.on_current_leader(topic, 0, current, &nodes), is_accepted);
        let expected = match is_accepted {
            true => (Some(current.leader.0), Some(6)),
            false => (Some(1), Some(5)),
        };
        assert_eq!(leader(&client, "orders", 0), expected);
        assert_eq!(client.version(), version, "the version stays the same");
    }
}

#[test]
fn the_reason_why_a_partition_is_missing_is_known() {
    let mut client = client();
    let check = |client: &ClientMetadata, index| client.snapshot().check_partition("orders", index);
    client.add_topic(at(0), "orders");
    assert_eq!(check(&client, 0), Err(MissingMetadata::Topic));
    let mut millis = 0;
    for (response, expected) in [
        (topic_error("orders", ErrorCode::UnknownTopicOrPartition), Err(MissingMetadata::Topic)),
        (topic("orders", 1, &[(1, 0)]), Err(MissingMetadata::Partition { partitions: 1 })),
        (topic("orders", 1, &[(1, 0), (2, 0)]), Ok(())),
        (
            topic_error("orders", ErrorCode::TopicAuthorizationFailed),
            Err(MissingMetadata::Rejected(ErrorCode::TopicAuthorizationFailed)),
        ),
        (
            topic_error("orders", ErrorCode::InvalidTopicException),
            Err(MissingMetadata::Rejected(ErrorCode::InvalidTopicException)),
        ),
        (topic("orders", 1, &[(1, 0), (2, 0)]), Ok(())),
    ] {
        client.request_update();
        respond_to_next_request(&mut client, millis, vec![response]);
        assert_eq!(check(&client, 1), expected);
        millis += 2000;
    }
}

#[test]
fn without_a_usable_node_a_client_bootstraps_again_and_keeps_its_epochs() {
    let mut client = client_with_topic();
    let version = client.version();
    client.on_no_usable_node(at(1000));
    assert_eq!(client.servers(), [Address::new("bootstrap", 9092)]);
    assert_eq!(client.version(), UpdateVersion(version.0 + 1));
    assert_eq!(leader(&client, "orders", 0), (None, Some(5)));
    let due = client.deadline();
    let outbound = client.next_request(due).expect("due");
    client.on_response(
        due,
        outbound.id,
        LATEST_VERSION,
        &response(vec![topic("orders", 1, &[(3, 7)])]),
    );
    assert_eq!(leader(&client, "orders", 0), (Some(3), Some(7)));
}

#[test]
fn a_client_bootstraps_again_if_a_broker_requires_it() {
    let mut client = client_with_topic();
    client.request_update();
    let outbound = client.next_request(at(1000)).expect("due");
    let rebootstrap =
        MetadataResponse { error_code: ErrorCode::RebootstrapRequired, ..response(vec![]) };
    client.on_response(at(1000), outbound.id, LATEST_VERSION, &rebootstrap);
    assert_eq!(client.servers(), [Address::new("bootstrap", 9092)]);
    assert!(client.needs_update(at(1000)));
}

#[test]
fn a_client_bootstraps_again_after_300_seconds_without_a_response() {
    let mut client = client_with_topic();
    client.request_update();
    let mut now = at(1000);
    let bootstrapped_at = loop {
        if let Some(outbound) = client.next_request(now) {
            if client.servers().len() == 1 {
                break now;
            }
            client.on_failure(now, outbound.id);
        }
        assert!(now < at(400_000), "the client does not bootstrap again");
        now = now.max(client.deadline());
    };
    assert!((at(301_000)..at(302_500)).contains(&bootstrapped_at), "{bootstrapped_at}");
}

#[test]
fn brokers_are_kept_if_rebootstrapping_is_disabled() {
    let mut config = ClientMetadataConfig::new([Address::new("bootstrap", 9092)]);
    config.rebootstrap_after = None;
    let mut client = ClientMetadata::new(config, Rng::new(1));
    respond_to_next_request(&mut client, 0, vec![]);
    client.on_no_usable_node(at(1));
    assert_eq!(client.servers().len(), 3);
}
