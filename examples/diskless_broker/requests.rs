//! Produce, Fetch and ListOffsets. The library responds to all other requests.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::protocol::messages::fetch::{FetchableTopicResponse, PartitionData};
use quorate::protocol::messages::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use quorate::protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, TopicProduceResponse,
};
use quorate::protocol::messages::*;
use quorate::shards::{OpenShard, WorkerHandle};
use quorate::types::{ErrorCode, Offset};
use quorate::{ClientConnection, ClientRequest};
use quorate_examples::broker::{TopicConfig, validate_batch};
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::{Bucket, SharedLog};

type Worker = WorkerHandle<Bucket>;
type Shard = OpenShard<Mutex<SharedLog>>;

/// The pause before a response without records, so that consumers at the end do not spin.
const EMPTY_FETCH_DELAY: Duration = Duration::from_millis(50);
/// Caps the client's `max_bytes`. A request that repeats a partition could otherwise exhaust
/// memory.
const MAX_FETCH_BYTES: i32 = 8 << 20;

/// The timestamps with which ListOffsets asks for the end and for the start of a log.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Serves one connection.
pub async fn serve(worker: Worker, mut connection: ClientConnection) {
    while let Some(client) = connection.next_request().await {
        let response: Response = match client.decode() {
            Ok(Request::Produce(request)) => {
                let response = block_in_place(|| produce(&worker, &client, &request));
                let mut results =
                    response.responses.iter().flat_map(|topic| &topic.partition_responses);
                match request.acks {
                    // With acks=0 there is no response. A closed connection reports the error.
                    0 if results.any(|result| !result.error_code.is_none()) => return,
                    0 => continue,
                    _ => response.into(),
                }
            }
            Ok(Request::Fetch(request)) => {
                let (response, size) = block_in_place(|| fetch(&worker, &client, &request));
                if size == 0 {
                    sleep(EMPTY_FETCH_DELAY).await;
                }
                response.into()
            }
            Ok(Request::ListOffsets(request)) => {
                block_in_place(|| list_offsets(&worker, &client, &request)).into()
            }
            _ => return,
        };
        connection.respond(&client, response).await;
    }
}

fn find_shard(
    worker: &Worker,
    is_allowed: bool,
    topic: &str,
    index: i32,
) -> Result<Shard, ErrorCode> {
    if !is_allowed {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    // No route check is needed: consumers read every partition, so they find a record wherever its
    // producer has put it. `NotLeaderOrFollower` makes the client look up the leader again.
    worker.shard_without_route_check(topic, index).map_err(|_| ErrorCode::NotLeaderOrFollower)
}

fn append(
    worker: &Worker,
    client: &ClientRequest,
    topic: &str,
    data: &PartitionProduceData,
) -> Result<Offset, ErrorCode> {
    let shard = find_shard(worker, client.can_write(topic), topic, data.index)?;
    let config = TopicConfig::of(client, topic);
    let now = worker.broker().clock().now().wall;
    let records = data.records.clone().unwrap_or_default();
    let batch = validate_batch(&records, client.version(), &config, now)?;

    // The bucket decides whether this broker may still write. After an error the log in memory
    // may lack a batch, so give the shard back. It is then opened again, here or elsewhere.
    shard.lock().append(&batch).map_err(|error| {
        shard.grant().release(error);
        ErrorCode::NotLeaderOrFollower
    })
}

/// The batch that contains an offset, and the end of the log.
fn read(shard: &Shard, offset: Offset) -> Result<(Bytes, Offset), ErrorCode> {
    let log = shard.lock();
    let batch = log.read(offset);
    let end = log.end();

    // Without the lease, another broker may have appended beyond this end.
    shard.grant().check().map_err(|_| ErrorCode::NotLeaderOrFollower)?;
    if offset < Offset::ZERO || offset > end {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    Ok((batch, end))
}

fn produce(worker: &Worker, client: &ClientRequest, request: &ProduceRequest) -> ProduceResponse {
    let mut response = ProduceResponse::default();
    for topic in &request.topic_data {
        let mut results = TopicProduceResponse { name: topic.name.clone(), ..Default::default() };
        for data in &topic.partition_data {
            let mut result = PartitionProduceResponse { index: data.index, ..Default::default() };
            match append(worker, client, &topic.name, data) {
                Ok(offset) => result.base_offset = offset.0,
                Err(error) => result.error_code = error,
            }
            results.partition_responses.push(result);
        }
        response.responses.push(results);
    }
    response
}

/// The response with one batch of each partition, and the size of these batches.
fn fetch(
    worker: &Worker,
    client: &ClientRequest,
    request: &FetchRequest,
) -> (FetchResponse, usize) {
    let size_max = request.max_bytes.clamp(1, MAX_FETCH_BYTES) as usize;
    let mut response = FetchResponse::default();
    let mut size = 0;
    for topic in &request.topics {
        let name = &topic.topic;
        let mut results = FetchableTopicResponse { topic: name.clone(), ..Default::default() };
        for wanted in &topic.partitions {
            let mut result =
                PartitionData { partition_index: wanted.partition, ..Default::default() };
            let shard = find_shard(worker, client.can_read(name), name, wanted.partition);
            let mut records = Bytes::new();
            match shard.and_then(|shard| read(&shard, Offset(wanted.fetch_offset))) {
                Ok((batch, end)) => {
                    result.high_watermark = end.0;
                    result.last_stable_offset = end.0;
                    if size < size_max {
                        records = batch;
                    }
                }
                Err(error) => result.error_code = error,
            }
            size += records.len();
            results.partitions.push(PartitionData { records: Some(records), ..result });
        }
        response.responses.push(results);
    }
    (response, size)
}

fn list_offsets(
    worker: &Worker,
    client: &ClientRequest,
    request: &ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut response = ListOffsetsResponse::default();
    for topic in &request.topics {
        let name = &topic.name;
        let mut results = ListOffsetsTopicResponse { name: name.clone(), ..Default::default() };
        for wanted in &topic.partitions {
            let partition_index = wanted.partition_index;
            let mut result = ListOffsetsPartitionResponse { partition_index, ..Default::default() };
            let shard = find_shard(worker, client.can_describe(name), name, partition_index);
            match (shard.and_then(|shard| read(&shard, Offset::ZERO)), wanted.timestamp) {
                (Ok(_), EARLIEST) => result.offset = 0,
                (Ok((_, end)), LATEST) => result.offset = end.0,
                (Ok(_), _) => result.error_code = ErrorCode::UnsupportedForMessageFormat,
                (Err(error), _) => result.error_code = error,
            }
            results.partitions.push(result);
        }
        response.topics.push(results);
    }
    response
}
