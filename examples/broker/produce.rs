//! Produce: checks the batches, appends them, and waits for their commit.

use std::collections::{BTreeMap, VecDeque};

use quorate::ClientRequest;
use quorate::protocol::batch::UserBatchHeader;
use quorate::protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, TopicProduceData, TopicProduceResponse,
};
use quorate::protocol::messages::{ProduceRequest, ProduceResponse};
use quorate::types::{ErrorCode, Uuid};
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout_at};

use super::partition::AppendedBatch;
use super::producers::MAX_IN_FLIGHT;
use super::requests::{RecordService, deadline_in, resolve};
use super::validation::{TopicConfig, validate_batch};

impl RecordService {
    /// Appends the batches, and with acks=all waits until they are committed.
    pub async fn produce(
        &self,
        client: &ClientRequest,
        request: &ProduceRequest,
        refused: &mut RefusedBatches,
    ) -> ProduceResponse {
        let deadline = deadline_in(request.timeout_ms);

        // All batches are appended before the first wait, so that they are replicated together.
        let mut results = Vec::new();
        refused.on_request();
        block_in_place(|| {
            for topic in &request.topic_data {
                for partition in &topic.partition_data {
                    let may_overtake = refused.has_earlier_batch(topic, partition);
                    let result = self.append(client, request.acks, topic, partition, may_overtake);
                    if result.as_ref().is_err_and(|error| is_temporary(*error)) {
                        refused.insert(topic, partition);
                    }
                    results.push(result);
                }
            }
        });
        self.appended.notify_waiters();

        let mut results = results.into_iter();
        let mut response = ProduceResponse::default();
        for topic in &request.topic_data {
            let mut partition_responses = Vec::new();
            for (partition, result) in topic.partition_data.iter().zip(&mut results) {
                let result = match result {
                    Ok(batch) if request.acks == -1 => wait_for_commit(batch, deadline).await,
                    other => other,
                };
                partition_responses.push(partition_response(partition.index, result));
            }
            response.responses.push(TopicProduceResponse {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partition_responses,
                ..Default::default()
            });
        }
        response
    }

    fn append(
        &self,
        client: &ClientRequest,
        acks: i16,
        topic: &TopicProduceData,
        partition: &PartitionProduceData,
        may_overtake: bool,
    ) -> Result<AppendedBatch, ErrorCode> {
        let can_write = |name: &str| client.can_write(name);
        let id = resolve(client, &topic.name, topic.topic_id, partition.index, can_write)?;
        if !(-1..=1).contains(&acks) {
            return Err(ErrorCode::InvalidRequiredAcks);
        }
        let replica = self.replicas.get(id)?;

        // Validation decompresses the batch, which can be slow, so do it before taking the lock.
        let found = client.metadata().topics().by_id(id.topic).ok_or(ErrorCode::UnknownTopicId)?;
        let config = TopicConfig::of(client, found.name());
        let bytes = partition.records.clone().unwrap_or_default();
        let now = || self.broker.clock().now().wall;
        let mut batch = validate_batch(&bytes, client.version(), &config, now())?;

        // The time is read under the lock, so that it grows with the offsets.
        let mut replica = replica.lock();
        if config.has_log_append_time {
            batch = batch.with_log_append_time(now());
        }
        replica.produce(&batch, acks == -1, may_overtake)
    }
}

/// Whether a producer sends the batch again after this error.
fn is_temporary(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::KafkaStorageError
            | ErrorCode::CorruptMessage
    )
}

async fn wait_for_commit(
    batch: AppendedBatch,
    deadline: Instant,
) -> Result<AppendedBatch, ErrorCode> {
    match timeout_at(deadline, batch.isr.committed(batch.header.end_offset())).await {
        Ok(committed) => committed.map(|()| batch),
        Err(_) => Err(ErrorCode::RequestTimedOut),
    }
}

fn partition_response(
    index: i32,
    result: Result<AppendedBatch, ErrorCode>,
) -> PartitionProduceResponse {
    let response = PartitionProduceResponse { index, log_start_offset: 0, ..Default::default() };
    match result {
        Ok(AppendedBatch { header, .. }) => {
            let log_append_time_ms =
                if header.has_log_append_time() { header.max_timestamp.0 } else { -1 };
            let base_offset = header.base_offset.0;
            PartitionProduceResponse { base_offset, log_append_time_ms, ..response }
        }
        Err(error_code) => PartitionProduceResponse { error_code, base_offset: -1, ..response },
    }
}

/// The batches of idempotent producers that recently got a retriable error on one connection.
///
/// A producer's first batch may be refused just before this broker becomes the leader. Its second
/// batch is already in flight, and must not be appended before the retry of the first.
#[derive(Debug, Default)]
pub struct RefusedBatches {
    /// The sequences of the refused batches in each request, newest request first.
    requests: VecDeque<BTreeMap<ProducerAndPartition, i32>>,
}

/// The producer's id and epoch, the topic's name or id, and the partition's number.
type ProducerAndPartition = (i64, i16, String, Uuid, i32);

impl RefusedBatches {
    /// Starts tracking a request, and forgets requests that can no longer be in flight. The
    /// producer has seen their responses, so it orders their retries itself.
    fn on_request(&mut self) {
        self.requests.push_front(BTreeMap::new());
        self.requests.truncate(MAX_IN_FLIGHT);
    }

    fn insert(&mut self, topic: &TopicProduceData, partition: &PartitionProduceData) {
        self.requests[0].extend(key_and_sequence(topic, partition));
    }

    fn has_earlier_batch(
        &self,
        topic: &TopicProduceData,
        partition: &PartitionProduceData,
    ) -> bool {
        let Some((key, sequence)) = key_and_sequence(topic, partition) else {
            return false;
        };
        self.requests.iter().filter_map(|refused| refused.get(&key)).any(|first| *first < sequence)
    }
}

/// `None` unless the batch is from an idempotent producer.
fn key_and_sequence(
    topic: &TopicProduceData,
    partition: &PartitionProduceData,
) -> Option<(ProducerAndPartition, i32)> {
    let sent = UserBatchHeader::parse(partition.records.as_ref()?).ok()??.producer?;

    // The name is copied for each partition of a request, so cap it at the longest valid length.
    let name = topic.name.chars().take(249).collect();
    let key = (sent.producer_id, sent.producer_epoch, name, topic.topic_id, partition.index);
    Some((key, sent.base_sequence))
}
