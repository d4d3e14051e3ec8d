//! The outputs of a controller, round by round.

use bytes::Bytes;
use quorate_node::io::ConnId;
use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic, ReplicaState};
use quorate_protocol::messages::{
    AlterClientQuotasRequest, ApiKey, ElectLeadersRequest, FetchRequest, Response,
};
use quorate_types::{ErrorCode, Uuid};

use super::fixture::*;

/// A controller with connections of an observer and of a client.
fn controller_with_connections() -> (SingleController, ConnId, ConnId) {
    let mut controller = SingleController::active(None);
    let observer = controller.connect(PLAINTEXT);
    let client = controller.connect(PLAINTEXT);
    (controller, observer, client)
}

/// The fetch of an observer that has the whole log.
fn fetch_request(controller: &SingleController) -> FetchRequest {
    let raft = controller.node.quorum().raft();
    FetchRequest {
        replica_state: ReplicaState { replica_id: 9, ..Default::default() },
        max_wait_ms: 500,
        topics: vec![FetchTopic {
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![FetchPartition {
                current_leader_epoch: raft.epoch().0,
                last_fetched_epoch: raft.epoch().0,
                fetch_offset: raft.log_end().0,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn alter_quota_request() -> AlterClientQuotasRequest {
    AlterClientQuotasRequest {
        entries: vec![RequestEntryData {
            entity: vec![EntityData {
                entity_type: "user".into(),
                entity_name: Some("alice".into()),
                ..Default::default()
            }],
            ops: vec![OpData {
                key: "producer_byte_rate".into(),
                value: 1024.0,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn decode(api: ApiKey, version: i16, frame: &Bytes) -> Response {
    Response::from_frame(api, version, 0, frame).expect("cannot decode the response")
}

#[test]
fn followers_get_appended_batches_before_the_leader_syncs_them() {
    let (mut controller, observer, client) = controller_with_connections();
    let fetch = fetch_request(&controller);
    let from = fetch.topics[0].partitions[0].fetch_offset;
    controller.input_request(observer, 17, fetch);
    controller.run_until_idle();
    assert!(controller.sent.is_empty(), "the fetch has no records yet");

    controller.input_request(client, 1, alter_quota_request());
    controller.run_round();
    assert!(!controller.jobs.is_empty(), "the append waits for the disk");
    let [(receiver, frame)] = &controller.sent[..] else {
        panic!("{:?}", controller.sent);
    };
    assert_eq!(*receiver, observer);
    let Response::Fetch(fetched) = decode(ApiKey::Fetch, 17, frame) else {
        panic!("unexpected response");
    };
    let partition = &fetched.responses[0].partitions[0];
    assert!(partition.records.as_ref().is_some_and(|records| !records.is_empty()));
    assert!(partition.high_watermark <= from, "the records are not committed");
}

#[test]
fn a_client_gets_its_response_before_followers_learn_of_the_commit() {
    let (mut controller, observer, client) = controller_with_connections();
    controller.input_request(client, 1, alter_quota_request());
    controller.run_round();
    assert!(controller.sent.is_empty(), "there is no response before the records are synced");
    let mut fetch = fetch_request(&controller);
    let from = controller.node.quorum().raft().high_watermark();
    fetch.topics[0].partitions[0].high_watermark = from.expect("a leader has a high watermark").0;
    controller.input_request(observer, 18, fetch);
    controller.run_until_idle();
    let order: Vec<ConnId> = controller.sent.iter().map(|(conn, _)| *conn).collect();
    assert_eq!(order, [client, observer]);
    let Response::AlterClientQuotas(altered) =
        decode(ApiKey::AlterClientQuotas, 1, &controller.sent[0].1)
    else {
        panic!("unexpected response");
    };
    assert_eq!(altered.entries[0].error_code, ErrorCode::None);
}

#[test]
fn other_requests_are_handled_between_the_steps_of_a_long_one() {
    let (mut controller, other, client) = controller_with_connections();
    let long = ElectLeadersRequest {
        topic_partitions: Some(vec![TopicPartitions {
            topic: "unknown".into(),
            partitions: vec![0; 300_000],
            ..Default::default()
        }]),
        ..Default::default()
    };
    controller.input_request(client, 1, long);
    controller.run_round();
    controller.input_request(other, 1, alter_quota_request());
    controller.run_until_idle();
    let receivers = |controller: &SingleController| -> Vec<ConnId> {
        let conns = controller.sent.iter().map(|(conn, _)| *conn);
        conns.collect()
    };
    assert_eq!(receivers(&controller), [other]);
    let mut rounds = 0;
    while controller.sent.len() < 2 {
        controller.run_round();
        rounds += 1;
        assert!(rounds < 1_000, "there is no response");
    }
    assert_eq!(receivers(&controller), [other, client]);
    assert!(rounds > 100, "{rounds} rounds for 300,000 items");
}
