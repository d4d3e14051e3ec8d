//! Handles the requests that the library passes on to this broker. Produce is in `produce.rs`.
//!
//! Files are read and written inside `block_in_place`. The broker's heartbeats use the same tokio
//! runtime, and a slow disk must not occupy its threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::metadata::{AclOperation, PartitionId};
use quorate::protocol::messages::fetch::FetchTopic;
use quorate::protocol::messages::find_coordinator::Coordinator;
use quorate::protocol::messages::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use quorate::protocol::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use quorate::protocol::messages::*;
use quorate::types::{ErrorCode, LeaderEpoch, Offset, TopicId, Uuid};
use quorate::{BrokerHandle, ClientRequest};
use tokio::sync::Notify;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, sleep_until};

use super::replicas::{Replicas, fetching_follower};

/// Limits how long a request may wait, because a client's disconnect goes unnoticed meanwhile.
const MAX_WAIT_MS: i32 = 60_000;
/// The pause between warnings about groups and transactions. Some clients retry many times a
/// second.
const WARNING_INTERVAL: Duration = Duration::from_secs(2);

const NO_GROUPS: &str = "this example broker has no consumer groups; name a partition";
const NO_TRANSACTIONS: &str = "this example broker has no transactions; remove transactional.id";
const INSTEAD_OF_GROUPS: &str = ": run kafka-console-consumer.sh with `--partition 0 \
    --from-beginning` and without `--group`, or kcat with `-C`; in a program, assign the partitions \
    and their offsets";

/// Handles the requests of all connections.
#[derive(Clone)]
pub struct RecordService {
    /// The running broker.
    pub broker: BrokerHandle,
    /// The broker's replicas.
    pub replicas: Replicas,
    /// Wakes the waiting fetches of followers.
    pub appended: Arc<Notify>,
    /// The time of the last warning about groups and transactions.
    pub warned_at: Arc<Mutex<Option<Instant>>>,
}

impl RecordService {
    /// Reads records for a consumer or a follower, and waits if there are too few.
    pub async fn fetch(&self, client: &ClientRequest, request: &FetchRequest) -> FetchResponse {
        let deadline = deadline_in(request.max_wait_ms);

        // A follower's fetch advances the high watermark, and any client can claim a follower's id.
        // So such a fetch requires the permission to replicate.
        let is_follower = fetching_follower(request).is_some();
        let find = |topic: &FetchTopic, index| {
            resolve(client, &topic.topic, topic.topic_id, index, |name| {
                if is_follower { client.can_replicate() } else { client.can_read(name) }
            })
        };

        let mut received_at = Some(client.received_at());
        loop {
            // This starts to listen before the read, so that no append is missed.
            let appended = self.appended.notified();
            let response =
                block_in_place(|| self.replicas.handle_fetch(received_at.take(), request, find));
            if is_complete(&response, request.min_bytes) || Instant::now() >= deadline {
                return response;
            }

            // A follower waits for an append, a consumer for a commit.
            let mut commits = JoinSet::new();
            if !is_follower {
                commits = block_in_place(|| self.next_commits(request, &response, find));
            }
            tokio::select! {
                () = appended, if is_follower => {}
                Some(_) = commits.join_next() => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// A task for each partition of a response, which ends when the high watermark has moved or the
    /// leadership has ended.
    fn next_commits(
        &self,
        request: &FetchRequest,
        response: &FetchResponse,
        find: impl Fn(&FetchTopic, i32) -> Result<PartitionId, ErrorCode>,
    ) -> JoinSet<Result<(), ErrorCode>> {
        // A request can name a partition many times.
        let mut high_watermarks = BTreeMap::new();
        for (topic, fetched) in request.topics.iter().zip(&response.responses) {
            for data in &fetched.partitions {
                if let Ok(id) = find(topic, data.partition_index) {
                    high_watermarks.entry(id).or_insert(Offset(data.high_watermark));
                }
            }
        }

        let mut commits = JoinSet::new();
        for (id, high_watermark) in high_watermarks {
            let isr = self.replicas.get(id).and_then(|replica| replica.lock().leader_isr(-1));
            commits.spawn(async move { isr?.committed(high_watermark + 1).await });
        }
        commits
    }

    /// Handles ListOffsets: finds the earliest offset, the latest offset, or the offset at a time.
    pub fn list_offsets(
        &self,
        client: &ClientRequest,
        request: &ListOffsetsRequest,
    ) -> ListOffsetsResponse {
        let version = client.version();
        let is_follower = request.replica_id >= 0;
        let mut response = ListOffsetsResponse::default();
        for topic in &request.topics {
            let mut partitions = Vec::new();
            for wanted in &topic.partitions {
                let index = wanted.partition_index;
                let epoch = wanted.current_leader_epoch;
                let result = resolve_to_describe(client, &topic.name, index).and_then(|id| {
                    let replica = self.replicas.get(id)?;
                    replica.lock().list_offset(epoch, wanted.timestamp, version, is_follower)
                });

                // Clients know `OffsetNotAvailable` since version 5, and leader epochs since
                // version 4.
                let error_code = match result.as_ref().err() {
                    Some(ErrorCode::OffsetNotAvailable) if version < 5 => {
                        ErrorCode::LeaderNotAvailable
                    }
                    error => error.copied().unwrap_or(ErrorCode::None),
                };
                let found = result.unwrap_or_default();
                partitions.push(ListOffsetsPartitionResponse {
                    partition_index: index,
                    error_code,
                    leader_epoch: if version < 4 { -1 } else { found.leader_epoch },
                    ..found
                });
            }
            let name = topic.name.clone();
            response.topics.push(ListOffsetsTopicResponse {
                name,
                partitions,
                ..Default::default()
            });
        }
        response
    }

    /// Finds the ends of leader epochs.
    pub fn offset_for_leader_epoch(
        &self,
        client: &ClientRequest,
        request: &OffsetForLeaderEpochRequest,
    ) -> OffsetForLeaderEpochResponse {
        let mut response = OffsetForLeaderEpochResponse::default();
        for topic in &request.topics {
            let mut partitions = Vec::new();
            for wanted in &topic.partitions {
                let epoch = LeaderEpoch(wanted.leader_epoch);
                let result =
                    resolve_to_describe(client, &topic.topic, wanted.partition).and_then(|id| {
                        self.replicas
                            .get(id)?
                            .lock()
                            .end_of_epoch(wanted.current_leader_epoch, epoch)
                    });

                let (epoch, end) = result.unwrap_or((LeaderEpoch(-1), Offset(-1)));
                partitions.push(EpochEndOffset {
                    partition: wanted.partition,
                    error_code: result.err().unwrap_or(ErrorCode::None),
                    leader_epoch: epoch.0,
                    end_offset: end.0,
                    ..Default::default()
                });
            }
            let topic = topic.topic.clone();
            response.topics.push(OffsetForLeaderTopicResult {
                topic,
                partitions,
                ..Default::default()
            });
        }
        response
    }

    /// Gives an idempotent producer an id that no other producer of the cluster has.
    pub async fn init_producer_id(
        &self,
        client: &ClientRequest,
        request: &InitProducerIdRequest,
    ) -> InitProducerIdResponse {
        let result = if request.transactional_id.is_some() {
            Err(ErrorCode::UnsupportedVersion)
        } else if !client.can_init_producer_id() {
            Err(ErrorCode::ClusterAuthorizationFailed)
        } else {
            self.broker.next_producer_id().await
        };

        match result {
            Ok(producer_id) => InitProducerIdResponse { producer_id, ..Default::default() },
            Err(error_code) => {
                InitProducerIdResponse { error_code, producer_epoch: -1, ..Default::default() }
            }
        }
    }

    /// Refuses groups and transactions, with an error that clients report instead of trying again.
    pub fn find_coordinator(
        &self,
        client: &ClientRequest,
        request: &FindCoordinatorRequest,
    ) -> FindCoordinatorResponse {
        const TRANSACTION: i8 = 1;
        let (text, advice) = match request.key_type {
            TRANSACTION => (NO_TRANSACTIONS, ""),
            _ => (NO_GROUPS, INSTEAD_OF_GROUPS),
        };

        // Java clients print only "The version of API is not supported", so the log has the text
        // too.
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            let node = self.broker.id();
            tracing::warn!(
                "broker {node}: a client gets UNSUPPORTED_VERSION, because {text}{advice}"
            );
        }

        let error_code = ErrorCode::UnsupportedVersion;
        let error_message = Some(text.to_owned());
        if client.version() < 4 {
            return FindCoordinatorResponse {
                error_code,
                error_message,
                node_id: -1,
                ..Default::default()
            };
        }

        let refusal = Coordinator { error_code, error_message, node_id: -1, ..Default::default() };
        let keys = request.coordinator_keys.iter().cloned();
        let coordinators = keys.map(|key| Coordinator { key, ..refusal.clone() }).collect();
        FindCoordinatorResponse { coordinators, ..Default::default() }
    }
}

/// Whether a response is sent at once: it has enough records, an error, or a reason to truncate.
fn is_complete(response: &FetchResponse, min_bytes: i32) -> bool {
    let mut size = 0;
    for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
        if !data.error_code.is_none() || data.diverging_epoch.end_offset >= 0 {
            return true;
        }
        size += data.records.as_ref().map_or(0, Bytes::len);
    }
    !response.error_code.is_none() || size >= min_bytes.max(0) as usize
}

/// Finds a partition and checks the permission for its topic. Newer versions of requests have the
/// topic's id, older ones its name.
pub fn resolve(
    client: &ClientRequest,
    name: &str,
    id: Uuid,
    index: i32,
    is_allowed: impl Fn(&str) -> bool,
) -> Result<PartitionId, ErrorCode> {
    let topics = client.metadata().topics();
    let topic = match name {
        "" => Some(topics.by_id(TopicId(id)).ok_or(ErrorCode::UnknownTopicId)?),
        name => topics.by_name(name),
    };

    // The permission comes first, so that the error does not reveal whether the topic exists.
    if !is_allowed(topic.map_or(name, |topic| topic.name())) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    match topic {
        Some(topic) if topic.partition(index).is_some() => Ok(PartitionId::new(topic.id(), index)),
        _ => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

fn resolve_to_describe(
    client: &ClientRequest,
    name: &str,
    index: i32,
) -> Result<PartitionId, ErrorCode> {
    // A follower needs no permission on the topic. `can_replicate` would log a denial for each
    // consumer.
    let is_follower = client.authorizer().allows_cluster(AclOperation::CLUSTER_ACTION);
    resolve(client, name, Uuid::default(), index, |name| is_follower || client.can_describe(name))
}

/// The end of a wait that a client has asked for.
pub fn deadline_in(millis: i32) -> Instant {
    Instant::now() + Duration::from_millis(millis.clamp(0, MAX_WAIT_MS) as u64)
}
