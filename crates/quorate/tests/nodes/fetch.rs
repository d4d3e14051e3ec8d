//! The leader's responses to Fetch requests.

use quorate::protocol::batch::split_batches;
use quorate::protocol::messages::fetch::{FetchPartition, FetchTopic};
use quorate::protocol::messages::{FetchRequest, Request, Response};
use quorate::types::{Epoch, ErrorCode, Uuid};
use quorate_node::events::NodeEvent;

use crate::common::*;

/// The request of an observer with an empty log.
fn first_fetch_request(epoch: Epoch) -> Request {
    Request::from(FetchRequest {
        max_bytes: i32::MAX,
        topics: vec![FetchTopic {
            topic: "__cluster_metadata".into(),
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![FetchPartition {
                current_leader_epoch: epoch.0,
                last_fetched_epoch: 0,
                partition_max_bytes: i32::MAX,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    })
}

/// Stock Kafka stops with a `RecordBatchTooLargeException` if a response does not fit into one of
/// its segments.
#[test]
fn a_fetch_response_is_not_larger_than_a_segment() {
    const SEGMENT_BYTES: usize = 2000;
    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let _node = cluster.start_with(1, data.path(), |mut spec| {
        spec.log.segment_bytes = SEGMENT_BYTES as u64;
        spec
    });
    let active = cluster.wait_for_event(|event| matches!(event, NodeEvent::Active { .. }));
    let (id, NodeEvent::Active { epoch }) = active else {
        unreachable!("only that event matches");
    };
    let client = cluster.client(id);
    for number in 0..50 {
        let error = set_config(&client, &number.to_string()).unwrap();
        assert_eq!(error, ErrorCode::None);
    }
    let Response::Fetch(response) = client.send(&first_fetch_request(epoch)).unwrap() else {
        panic!("unexpected response");
    };
    let partition = &response.responses[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::None);
    let records = partition.records.as_ref().unwrap();
    let batches = split_batches(records.clone()).count();
    assert!(batches > 0, "the log has records");
    assert!(
        batches == 1 || records.len() <= SEGMENT_BYTES,
        "{batches} batches with {} bytes",
        records.len()
    );
}
