//! Requests to a controller: supported and unsupported ones, and forwarded ones in Envelopes.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::{ConnectionErrorKind, NodeEvent};
use quorate_protocol::DefaultPrincipalData;
use quorate_protocol::codec::{Message, Sink, Writer};
use quorate_protocol::messages::describe_quorum::{RequestPartitionData, RequestTopicData};
use quorate_protocol::messages::{
    self, AddRaftVoterRequest, ApiKey, ApiVersionsRequest, BrokerHeartbeatRequest,
    DescribeQuorumRequest, EnvelopeRequest, EnvelopeResponse, ListPartitionReassignmentsRequest,
    RemoveRaftVoterRequest, Request, Response,
};
use quorate_sim::kafka::test_cluster::CLIENT_ID;
use quorate_types::{ErrorCode, NodeId};

use crate::fixtures::*;

/// A request header of version 1 and some bytes.
fn raw_request(api: i16, version: i16, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_i16(api);
    frame.put_i16(version);
    frame.put_i32(7);
    frame.put_i16(-1);
    frame.put_slice(body);
    frame.freeze()
}

fn api_versions_request() -> Request {
    Request::from(ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    })
}

fn describe_quorum_request() -> Request {
    Request::from(DescribeQuorumRequest {
        topics: vec![RequestTopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![RequestPartitionData::default()],
            ..Default::default()
        }],
        ..Default::default()
    })
}

fn principal() -> Bytes {
    let principal = DefaultPrincipalData {
        principal_type: "User".into(),
        name: "alice".into(),
        ..Default::default()
    };
    let mut writer = Writer::with_capacity(32);
    writer.put_i16(0);
    principal.encode(0, &mut writer).unwrap();
    writer.freeze()
}

fn envelope(inner: Bytes) -> EnvelopeRequest {
    EnvelopeRequest {
        request_data: inner,
        request_principal: Some(principal()),
        client_host_address: Bytes::from_static(&[127, 0, 0, 1]),
        ..Default::default()
    }
}

/// Sends an Envelope and returns the response.
fn forward(cluster: &mut TestCluster, node: NodeId, envelope: EnvelopeRequest) -> EnvelopeResponse {
    match cluster.call(node, &envelope.into()) {
        Some(Response::Envelope(response)) => response,
        other => panic!("{other:?} is no Envelope response"),
    }
}

#[test]
fn an_unsupported_api_closes_the_connection() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let produce = raw_request(ApiKey::Produce.code(), 9, &[0; 20]);
    let metadata = raw_request(ApiKey::Metadata.code(), 9, &[0; 20]);
    let unknown_key = raw_request(12_345, 0, &[]);
    let negative_key = raw_request(-1, 0, &[]);
    let old_fetch = raw_request(ApiKey::Fetch.code(), 3, &[0; 60]);
    let new_vote = raw_request(ApiKey::Vote.code(), 99, &[0; 60]);
    let negative_version = raw_request(ApiKey::CreateTopics.code(), -1, &[0; 60]);
    for frame in
        [produce, metadata, unknown_key, negative_key, old_fetch, new_vote, negative_version]
    {
        assert!(cluster.frame_closes_connection(active, frame.clone()), "{frame:?}");
    }
    assert!(
        cluster.call(active, &api_versions_request()).is_some(),
        "the node does not respond any more"
    );
}

#[test]
fn closing_on_a_bad_request_reports_the_reason() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let reported = |cluster: &mut TestCluster, frame| {
        cluster.take_events(active);
        assert!(cluster.frame_closes_connection(active, frame));
        let events = cluster.events(active);
        let reported = events.iter().filter_map(|event| match event {
            KafkaEvent::Node(NodeEvent::Connection { kind, .. }) => {
                Some((*kind, event.to_string()))
            }
            _ => None,
        });
        reported.collect::<Vec<_>>()
    };

    let create_topics = frame(7, 1, &create_topics_request(&["orders"]));
    for (frame, what) in [
        (raw_request(ApiKey::Metadata.code(), 9, &[0; 20]), "Metadata version 9 is not supported"),
        (raw_request(12_345, 0, &[]), "API 12345 version 0 is not supported"),
        (Bytes::from_static(&[0, 1]), "malformed header: "),
        (create_topics.slice(..create_topics.len() - 1), "malformed CreateTopics: "),
        (
            raw_request(ApiKey::DescribeConfigs.code(), 1, &[0; 2 << 20]),
            "DescribeConfigs of 2097162 bytes exceeds the limit of 2097152",
        ),
        (
            raw_request(ApiKey::DeleteTopics.code(), 1, &[0; 2 << 20]),
            "DeleteTopics of 2097162 bytes exceeds the limit of 2097152",
        ),
    ] {
        let [(ConnectionErrorKind::InvalidRequest, event)] = &reported(&mut cluster, frame)[..]
        else {
            panic!("expected one event");
        };
        assert!(event.contains(" on CONTROLLER closed: invalid request: "), "{event}");
        assert!(event.contains(what), "{what} in {event}");
    }
}

#[test]
fn a_client_over_its_quota_is_throttled_but_a_broker_is_not() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    cluster.start_recording();
    set_controller_mutation_rate(&mut cluster, active, 1.0);
    // The first is forwarded for a named user, the second comes from an anonymous client.
    let mut first_requests = ["first", "second"].map(|name| create_topics_request(&[name]));
    for request in &mut first_requests {
        if let Request::CreateTopics(request) = request {
            request.topics[0].num_partitions = 30;
        }
    }
    let more = create_topics_request(&["third"]);
    for (request, expected) in
        [(&first_requests[0], ErrorCode::None), (&more, ErrorCode::ThrottlingQuotaExceeded)]
    {
        let inner = forward(&mut cluster, active, envelope(frame(7, 77, request)));
        let inner = decode(ApiKey::CreateTopics, 7, 77, &inner.response_data.unwrap());
        assert_eq!(first_topic_error(&inner), expected);
    }
    let response = cluster.call(active, &first_requests[1]).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
    assert_eq!(throttle_times(&cluster), [], "the broker throttles its client itself");

    let Some(Response::CreateTopics(rejected)) = cluster.call(active, &more) else {
        panic!("no response");
    };
    assert!(rejected.throttle_time_ms > 1000, "{rejected:?}");
    let throttle_time = Duration::from_millis(rejected.throttle_time_ms as u64);
    assert_eq!(throttle_times(&cluster), [throttle_time]);
    // Throttling starts before the response is sent.
    let recording = cluster.recording();
    let throttled = recording.iter().position(|(_, it)| matches!(it, NodeActivity::Throttled(_)));
    let last_response = recording
        .iter()
        .rposition(|(_, it)| matches!(it, NodeActivity::Response { to: CLIENT_ID, .. }));
    assert!(throttled < last_response);
}

#[test]
fn a_name_that_is_too_long_is_rejected_with_a_message() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let name = "ü".repeat(16_383) + "n";
    let Some(Response::CreateTopics(response)) =
        cluster.call_version(active, 4, &create_topics_request(&[&name, "a"]))
    else {
        panic!("no response");
    };
    assert_eq!(response.topics[0].error_code, ErrorCode::InvalidTopicException);
    let message = response.topics[0].error_message.as_deref().unwrap();
    assert!(message.contains("üüü...") && message.len() < 400, "{} bytes", message.len());
    assert_eq!(response.topics[1].error_code, ErrorCode::InvalidReplicationFactor);
}

/// Sets the quota of partition changes per second.
fn set_controller_mutation_rate(cluster: &mut TestCluster, active: NodeId, rate: f64) {
    use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
    let entry = RequestEntryData {
        entity: vec![EntityData {
            entity_type: "user".into(),
            entity_name: None,
            ..Default::default()
        }],
        ops: vec![OpData {
            key: "controller_mutation_rate".into(),
            value: rate,
            remove: false,
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = messages::AlterClientQuotasRequest { entries: vec![entry], ..Default::default() };
    let Some(Response::AlterClientQuotas(response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    assert_eq!(response.entries[0].error_code, ErrorCode::None);
}

/// Sets or removes the quota of a host name.
fn set_connection_creation_rate(
    cluster: &mut TestCluster,
    active: NodeId,
    host: &str,
    limit: Option<f64>,
) -> ErrorCode {
    use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
    let entry = RequestEntryData {
        entity: vec![EntityData {
            entity_type: "ip".into(),
            entity_name: Some(host.into()),
            ..Default::default()
        }],
        ops: vec![OpData {
            key: "connection_creation_rate".into(),
            value: limit.unwrap_or_default(),
            remove: limit.is_none(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = messages::AlterClientQuotasRequest { entries: vec![entry], ..Default::default() };
    let Some(Response::AlterClientQuotas(response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    response.entries[0].error_code
}

#[test]
fn an_ip_quota_needs_an_address_or_a_resolvable_host_name() {
    let mut cluster = TestCluster::new(1, 0);
    let active = cluster.wait_until_ready();
    for (host, limit, expected) in [
        ("10.1", Some(5.0), ErrorCode::None),
        ("0x7f.1", Some(5.0), ErrorCode::InvalidRequest),
        ("nosuchhost.invalid", Some(5.0), ErrorCode::InvalidRequest),
        ("nosuchhost.invalid", None, ErrorCode::InvalidRequest),
        ("db.example.org", Some(5.0), ErrorCode::None),
        ("db.example.org", None, ErrorCode::None),
    ] {
        assert_eq!(
            set_connection_creation_rate(&mut cluster, active, host, limit),
            expected,
            "{host}"
        );
    }
}

/// The throttle times of connections.
fn throttle_times(cluster: &TestCluster) -> Vec<Duration> {
    let times = cluster.recording().iter().filter_map(|(_, activity)| match activity {
        NodeActivity::Throttled(time) => Some(*time),
        _ => None,
    });
    times.collect()
}

#[test]
fn a_request_that_cannot_be_decoded_closes_the_connection() {
    let (mut cluster, active) = TestCluster::running(1, 0);
    let whole = frame(7, 1, &create_topics_request(&["orders"]));
    for length in 0..whole.len() {
        assert!(cluster.frame_closes_connection(active, whole.slice(..length)), "{length}");
    }
    assert!(!cluster.has_topic(active, "orders"));
}

#[test]
fn an_unknown_version_of_api_versions_gets_a_response_in_version_0() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    for node in [active, broker(1)] {
        let conn = cluster.connect(node);
        let mut newer = BytesMut::from(&raw_request(ApiKey::ApiVersions.code(), 99, &[])[..]);
        newer.put_slice(&[0, 1, 2, 3]);
        cluster.send(conn, newer.freeze());
        let response = cluster.receive(conn).unwrap();
        // The correlation id, the error, and the versions of ApiVersions only.
        assert_eq!(response[..6], [0, 0, 0, 7, 0, 35]);
        let Response::ApiVersions(response) = decode(ApiKey::ApiVersions, 4, 7, &response) else {
            panic!("unexpected response");
        };
        assert_eq!(response.api_keys.len(), 1);
        assert_eq!(response.api_keys[0].api_key, ApiKey::ApiVersions.code());
        // The client retries on the same connection.
        let correlation =
            cluster.send_request(conn, response.api_keys[0].max_version, &api_versions_request());
        let response = cluster.receive(conn).unwrap();
        let version = newest_version(&api_versions_request());
        let response = decode(ApiKey::ApiVersions, version, correlation, &response);
        assert!(
            matches!(response, Response::ApiVersions(response) if response.api_keys.len() > 10)
        );
    }
}

#[test]
fn responses_keep_the_order_of_the_requests_of_a_connection() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let conn = cluster.connect(active);
    // CreateTopics waits for a commit, the others do not wait.
    let slow = cluster.send_request(conn, 7, &create_topics_request(&["orders"]));
    let quick = cluster.send_request(
        conn,
        newest_version(&api_versions_request()),
        &api_versions_request(),
    );
    let quorum = cluster.send_request(conn, 2, &describe_quorum_request());
    for expected in [slow, quick, quorum] {
        let response = cluster.receive(conn).unwrap();
        assert_eq!(response[..4], expected.to_be_bytes());
    }
}

#[test]
fn a_forwarded_request_gets_its_own_response_in_the_envelope() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let response =
        forward(&mut cluster, active, envelope(frame(7, 77, &create_topics_request(&["orders"]))));
    assert_eq!(response.error_code, ErrorCode::None);
    let inner = decode(ApiKey::CreateTopics, 7, 77, &response.response_data.unwrap());
    assert_eq!(first_topic_error(&inner), ErrorCode::None);
    assert!(cluster.has_topic(active, "orders"));
    let response =
        forward(&mut cluster, active, envelope(frame(2, 78, &describe_quorum_request())));
    let inner = decode(ApiKey::DescribeQuorum, 2, 78, &response.response_data.unwrap());
    let Response::DescribeQuorum(inner) = inner else {
        panic!("unexpected response");
    };
    assert_eq!(inner.topics[0].partitions[0].leader_id, active.0);
}

#[test]
fn a_standby_responds_to_an_envelope_with_not_controller() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    for inner in [
        frame(7, 1, &create_topics_request(&["orders"])),
        frame(2, 1, &describe_quorum_request()),
        frame(0, 1, &ListPartitionReassignmentsRequest::default().into()),
        frame(1, 1, &AddRaftVoterRequest::default().into()),
        frame(0, 1, &RemoveRaftVoterRequest::default().into()),
    ] {
        let response = forward(&mut cluster, standby, envelope(inner));
        assert_eq!(response.error_code, ErrorCode::NotController);
        assert_eq!(response.response_data, None);
    }
    // Without an Envelope, the error is in the response itself.
    let response = cluster.call(standby, &create_topics_request(&["orders"])).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::NotController);
    let Some(Response::DescribeQuorum(response)) =
        cluster.call(standby, &describe_quorum_request())
    else {
        panic!("unexpected response");
    };
    let partition = &response.topics[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::NotLeaderOrFollower);
    assert!(!cluster.has_topic(active, "orders"));
}

#[test]
fn a_standby_responds_to_requests_without_items() {
    let (mut cluster, active) = TestCluster::running(3, 0);
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    let empty_requests = [
        Request::from(messages::CreateTopicsRequest::default()),
        messages::DeleteTopicsRequest::default().into(),
        messages::CreatePartitionsRequest::default().into(),
        messages::IncrementalAlterConfigsRequest::default().into(),
        messages::AlterPartitionReassignmentsRequest::default().into(),
        messages::AlterClientQuotasRequest::default().into(),
        messages::AlterUserScramCredentialsRequest::default().into(),
    ];
    for request in empty_requests {
        let standby_response = cluster.call(standby, &request);
        assert!(standby_response.is_some(), "{request:?}");
        let active_response = cluster.call(active, &request);
        assert_eq!(standby_response, active_response);
    }
    let list =
        |topics| Request::from(ListPartitionReassignmentsRequest { topics, ..Default::default() });
    for (topics, expected) in
        [(Some(Vec::new()), ErrorCode::None), (None, ErrorCode::NotController)]
    {
        let response = cluster.call(standby, &list(topics));
        let Some(Response::ListPartitionReassignments(response)) = response else {
            panic!("unexpected response");
        };
        assert_eq!(response.error_code, expected);
    }
}

#[test]
fn an_invalid_envelope_gets_an_error_code() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    let create = || envelope(frame(7, 1, &create_topics_request(&["orders"])));
    let heartbeat = Request::from(BrokerHeartbeatRequest::default());
    let cases = [
        ("not forwardable", envelope(frame(1, 1, &heartbeat)), ErrorCode::InvalidRequest),
        ("an unknown API", envelope(raw_request(12_345, 0, &[])), ErrorCode::InvalidRequest),
        (
            "an address of three bytes",
            EnvelopeRequest { client_host_address: Bytes::from_static(&[1, 2, 3]), ..create() },
            ErrorCode::InvalidRequest,
        ),
        ("no header", envelope(Bytes::from_static(&[0, 19, 0])), ErrorCode::UnsupportedVersion),
        (
            "a cut body",
            envelope(frame(7, 1, &create_topics_request(&["orders"])).slice(..25)),
            ErrorCode::UnsupportedVersion,
        ),
        (
            "an unknown version",
            envelope(raw_request(ApiKey::CreateTopics.code(), 99, &[0; 40])),
            ErrorCode::UnsupportedVersion,
        ),
        (
            "no principal",
            EnvelopeRequest { request_principal: None, ..create() },
            ErrorCode::PrincipalDeserializationFailure,
        ),
        (
            "a principal of another kind",
            EnvelopeRequest {
                request_principal: Some(Bytes::from_static(b"\0\0alice")),
                ..create()
            },
            ErrorCode::PrincipalDeserializationFailure,
        ),
    ];
    for (what, request, error) in cases {
        let response = forward(&mut cluster, active, request);
        assert_eq!((response.error_code, response.response_data), (error, None), "{what}");
    }

    // The response has no message, so the controller logs the reason.
    for reason in ["BrokerHeartbeat cannot be forwarded", "no IP address", "malformed CreateTopics"]
    {
        let is_logged = cluster.events(active).iter().any(|it| it.to_string().contains(reason));
        assert!(is_logged, "{reason}");
    }
    assert!(!cluster.has_topic(active, "orders"));

    let names_the_setting = |event: &&KafkaEvent| match event {
        KafkaEvent::Node(NodeEvent::Warning(text)) => text.contains("principal.builder.class"),
        _ => false,
    };
    let warnings = cluster.events(active).iter().filter(names_the_setting);
    assert_eq!(warnings.count(), 1, "the second one is suppressed");
}

#[test]
fn a_disconnected_client_does_not_affect_others() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let (conn, _) = cluster.start_request(active, &create_topics_request(&["orders"]));
    cluster.close(conn);
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.has_topic(active, "orders")));
    assert!(cluster.call(active, &api_versions_request()).is_some());
}

/// Three controllers with a topic, the active one, and a request that it refuses without a record.
fn cluster_and_refused_request() -> (TestCluster, NodeId, Request) {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let request = create_topics_request(&["orders"]);
    cluster.call(active, &request).unwrap();
    (cluster, active, request)
}

#[test]
fn an_isolated_leader_does_not_refuse_a_change_from_its_own_metadata() {
    let (mut cluster, active, request) = cluster_and_refused_request();
    // For the leader this is the same as a majority that has elected another one and deleted the
    // topic.
    for follower in (1..=3).map(controller).filter(|id| *id != active) {
        cluster.lose_power(follower);
    }
    let response = cluster.call(active, &request).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::NotController);
}

#[test]
fn a_response_without_records_takes_one_round_trip_to_the_followers() {
    let (mut cluster, active, request) = cluster_and_refused_request();
    let start = cluster.now();
    let response = cluster.call(active, &request).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::TopicAlreadyExists);
    assert!(cluster.now().since(start) < FRAME_DELAY * 5);
}

#[test]
fn a_later_commit_confirms_a_response_without_records() {
    let (mut cluster, active, request) = cluster_and_refused_request();
    cluster.drop_requests(Some(ApiKey::BeginQuorumEpoch));
    let (conn, _) = cluster.start_request(active, &request);
    cluster.run_for(FRAME_DELAY * 5);
    assert_eq!(cluster.received_count(conn), 0);
    cluster.call(active, &create_topics_request(&["later"])).unwrap();
    cluster.run_for(FRAME_DELAY);
    assert_eq!(cluster.received_count(conn), 1);
}

#[test]
fn versions_of_raft_requests_without_endpoints_get_a_response() {
    use messages::{begin_quorum_epoch, end_quorum_epoch, fetch_snapshot, vote};

    macro_rules! request {
        ($module:ident :: $request:ident, $topic:ident, $name:ident) => {{
            let topic = $module::$topic {
                $name: "__cluster_metadata".into(),
                partitions: vec![Default::default()],
                ..Default::default()
            };
            Request::from($module::$request { topics: vec![topic], ..Default::default() })
        }};
    }
    let requests = [
        request!(vote::VoteRequest, RequestTopicData, topic_name),
        request!(begin_quorum_epoch::BeginQuorumEpochRequest, RequestTopicData, topic_name),
        request!(end_quorum_epoch::EndQuorumEpochRequest, RequestTopicData, topic_name),
        request!(fetch_snapshot::FetchSnapshotRequest, RequestTopicSnapshot, name),
    ];

    let (mut cluster, active) = TestCluster::running(1, 0);
    let unanswered = requests.iter().filter(|it| cluster.call_version(active, 0, it).is_none());
    assert_eq!(unanswered.map(Request::key).collect::<Vec<_>>(), []);
}
