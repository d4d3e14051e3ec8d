//! Comparison with recorded responses of a Kafka 4.2.0 broker.

use bytes::Bytes;
use quorate_metadata::{Delta, MetadataPublisher};
use quorate_protocol::messages::{
    DescribeClusterRequest, MetadataRequest, MetadataResponse, decode_response, encode_response,
};
use quorate_types::{Rng, Uuid};

use super::PLAINTEXT;
use super::topic_pages::paged_request;
use crate::cache::{ClientContext, MetadataCache, MetadataCacheConfig};
use crate::testing::TestMetadataLog;

/// A recorded response.
struct RecordedResponse {
    version: i16,
    response: Bytes,
}

fn read_recorded_response(case: &str) -> RecordedResponse {
    let lines = include_str!("../../../tests/data/kafka-responses.jsonl").lines();
    let line = lines
        .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("json"))
        .find(|line| line["case"] == case)
        .expect("a recorded case");
    let hex = line["response"].as_str().expect("hex");
    let bytes = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"))
        .collect::<Vec<u8>>();
    RecordedResponse {
        version: i16::try_from(line["version"].as_i64().expect("a version")).expect("an i16"),
        response: Bytes::from(bytes),
    }
}

fn correlation_id(frame: &Bytes) -> i32 {
    i32::from_be_bytes(frame[..4].try_into().expect("a header"))
}

/// The cluster of the recordings: brokers 4, 5 and 6, topics `audit` and `orders`.
fn recorded_cluster() -> TestMetadataLog {
    let mut log = TestMetadataLog::new();
    for id in [4, 5, 6] {
        log.add_broker_with(id, |broker| {
            broker.rack = Some(format!("rack-{id}"));
            broker.end_points[0].port = 29090 + u16::try_from(id).expect("small");
        });
        log.unfence_broker(id);
    }
    log
}

fn add_topic(log: &mut TestMetadataLog, name: &str, id: &str, replicas: &[&[i32]]) {
    let id: Uuid = id.parse().expect("a uuid");
    log.push_record(quorate_protocol::records::MetadataRecord::Topic(
        quorate_protocol::records::TopicRecord {
            name: name.to_owned(),
            topic_id: id,
            ..Default::default()
        },
    ));
    for (index, replicas) in replicas.iter().enumerate() {
        let index = i32::try_from(index).expect("small");
        log.add_partition_with(0, index, replicas, replicas, |partition| partition.topic_id = id);
    }
}

fn add_recorded_topics(log: &mut TestMetadataLog) {
    add_topic(log, "audit", "WH5Y8u8QRXydMaXM2NDmlg", &[&[4, 5], &[5, 6], &[6, 4]]);
    add_topic(
        log,
        "orders",
        "MRaAxNUZR8e6R461h7Ux8g",
        &[
            &[5, 6, 4],
            &[6, 4, 5],
            &[4, 5, 6],
            &[6, 5, 4],
            &[5, 4, 6],
            &[4, 6, 5],
            &[5, 6, 4],
            &[6, 4, 5],
            &[4, 5, 6],
        ],
    );
}

fn recorded_cache(log: &TestMetadataLog) -> MetadataCache {
    let mut cache = MetadataCache::new("mTGiFOYvQA-l7MVmesF4UQ", MetadataCacheConfig::default());
    cache.on_metadata_update(&Delta::default(), &log.image, log.end);
    cache
}

#[test]
fn descriptions_of_topics_equal_kafkas() {
    let mut log = recorded_cluster();
    add_recorded_topics(&mut log);
    let recorded = read_recorded_response("topics-of-three");
    let client = ClientContext::unrestricted(PLAINTEXT, recorded.version);
    let request = paged_request(&["audit", "orders"], 2000, None);
    let response = recorded_cache(&log).describe_topic_partitions(&client, &request);
    let id = correlation_id(&recorded.response);
    let frame = encode_response(75, recorded.version, id, &response).expect("encodable");
    assert_eq!(frame, recorded.response);
}

#[test]
fn the_description_of_the_cluster_equals_kafkas() {
    let log = recorded_cluster();
    let recorded = read_recorded_response("cluster-of-three");
    let client = ClientContext::unrestricted(PLAINTEXT, recorded.version);
    let request = DescribeClusterRequest::default();
    let mut response = recorded_cache(&log).describe_cluster(&client, &request, &mut Rng::new(1));
    assert!((4..=6).contains(&response.controller_id));
    response.controller_id = 5;
    let id = correlation_id(&recorded.response);
    let frame = encode_response(60, recorded.version, id, &response).expect("encodable");
    assert_eq!(frame, recorded.response);
}

#[test]
fn metadata_after_a_crash_equals_kafkas() {
    let mut log = recorded_cluster();
    add_topic(&mut log, "audit", "WH5Y8u8QRXydMaXM2NDmlg", &[]);
    let client = ClientContext::unrestricted(PLAINTEXT, 13);
    let recorded = read_recorded_response("metadata-after-a-crash");
    let (_, mut theirs): (_, MetadataResponse) =
        decode_response(recorded.version, &recorded.response).expect("readable");
    theirs.topics.retain(|topic| topic.name.as_deref() == Some("audit"));
    // Kafka returns the partitions in the order of a hash map.
    theirs.topics[0].partitions.sort_by_key(|partition| partition.partition_index);
    theirs.controller_id = 4;
    let audit: Uuid = "WH5Y8u8QRXydMaXM2NDmlg".parse().expect("a uuid");
    // (replicas, ISR, leader epoch)
    let partitions: [(&[i32], &[i32], i32); 3] =
        [(&[6, 5], &[5], 2), (&[4, 6], &[4], 1), (&[6, 4], &[4], 1)];
    for (index, (replicas, isr, leader_epoch)) in partitions.into_iter().enumerate() {
        log.add_partition_with(
            0,
            i32::try_from(index).expect("small"),
            replicas,
            isr,
            |partition| {
                partition.topic_id = audit;
                partition.leader_epoch = leader_epoch;
            },
        );
    }
    log.change_registration(6, 1, 0);
    let request = MetadataRequest { topics: None, ..Default::default() };
    let mut ours =
        recorded_cache(&log).handle_metadata_request(&client, &request, &mut Rng::new(1)).response;
    ours.controller_id = 4;
    assert_eq!(ours, theirs);
}
