//! Helpers: clients and metadata responses.

use quorate_client::*;
use quorate_protocol::messages::metadata::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use quorate_protocol::messages::{MetadataRequest, MetadataResponse};
use quorate_types::{ErrorCode, MonoTime, Rng, Uuid};

pub(super) const LATEST_VERSION: i16 = 13;

pub(super) fn at(millis: u64) -> MonoTime {
    MonoTime(millis * 1000)
}

pub(super) fn client() -> ClientMetadata {
    ClientMetadata::new(ClientMetadataConfig::new([Address::new("bootstrap", 9092)]), Rng::new(7))
}

pub(super) fn brokers(ids: &[i32]) -> Vec<MetadataResponseBroker> {
    ids.iter()
        .map(|id| MetadataResponseBroker {
            node_id: *id,
            host: format!("broker-{id}"),
            port: 9092,
            ..Default::default()
        })
        .collect()
}

/// A topic whose partitions have these leaders and epochs.
pub(super) fn topic(name: &str, id: u8, leaders: &[(i32, i32)]) -> MetadataResponseTopic {
    let partition = |(index, (leader, epoch)): (usize, &(i32, i32))| MetadataResponsePartition {
        error_code: match leader {
            -1 => ErrorCode::LeaderNotAvailable,
            _ => ErrorCode::None,
        },
        partition_index: i32::try_from(index).expect("small"),
        leader_id: *leader,
        leader_epoch: *epoch,
        ..Default::default()
    };
    MetadataResponseTopic {
        name: Some(name.to_owned()),
        topic_id: Uuid::from_bytes([id; 16]),
        partitions: leaders.iter().enumerate().map(partition).collect(),
        ..Default::default()
    }
}

pub(super) fn topic_error(name: &str, error_code: ErrorCode) -> MetadataResponseTopic {
    MetadataResponseTopic { error_code, name: Some(name.to_owned()), ..Default::default() }
}

pub(super) fn response(topics: Vec<MetadataResponseTopic>) -> MetadataResponse {
    MetadataResponse {
        brokers: brokers(&[1, 2, 3]),
        controller_id: 2,
        topics,
        ..Default::default()
    }
}

pub(super) fn requested_topics(request: &MetadataRequest) -> Option<Vec<&str>> {
    let topics = request.topics.as_ref()?;
    Some(topics.iter().filter_map(|topic| topic.name.as_deref()).collect())
}

/// Responds to the client's next request, which must be due, and returns the request.
pub(super) fn respond_to_next_request(
    client: &mut ClientMetadata,
    millis: u64,
    topics: Vec<MetadataResponseTopic>,
) -> MetadataRequest {
    let outbound = client.next_request(at(millis)).expect("an update is due");
    client.on_response(at(millis), outbound.id, LATEST_VERSION, &response(topics));
    outbound.request
}

/// A client that knows the topic `orders` since time 0. Its leader is broker 1 in epoch 5.
pub(super) fn client_with_topic() -> ClientMetadata {
    let mut client = client();
    client.add_topic(at(0), "orders");
    respond_to_next_request(&mut client, 0, vec![topic("orders", 1, &[(1, 5)])]);
    client
}

pub(super) fn leader(
    client: &ClientMetadata,
    topic: &str,
    partition: i32,
) -> (Option<i32>, Option<i32>) {
    let current = client.leader(topic, partition);
    (current.node.map(|node| node.id.0), current.epoch.map(|epoch| epoch.0))
}
