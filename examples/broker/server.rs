//! Starts the broker, and runs a task for each connection and for each leader that it follows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate::client::ClientError;
use quorate::protocol::messages::{ApiKey, FetchResponse, ProduceResponse, Request, Response};
use quorate::storage::vfs::OsVfs;
use quorate::types::NodeId;
use quorate::{BrokerHandle, BrokerSpec, ClientConnection, RunningBroker, StartError};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet, block_in_place};
use tokio::time::sleep;

use super::produce::RefusedBatches;
use super::replicas::Replicas;
use super::requests::RecordService;

/// A follower's pause after an error.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Connections beyond this limit are closed at once. A process is often limited to 1,024 file
/// descriptors, and the logs need some of them.
const MAX_CONNECTIONS: usize = 500;
/// The limit on topics and partitions in a request. Each needs far more memory than its wire size.
const MAX_ENTRIES: usize = 100_000;

/// Starts a broker that stores records, on a multi-threaded tokio runtime. Returns when the broker
/// is unfenced. The returned task serves requests and replicates until the broker has stopped.
pub async fn start(spec: BrokerSpec) -> Result<(RunningBroker, JoinHandle<()>), StartError> {
    start_with_capacity(spec, None).await
}

/// Like [`start`], for a broker that shares its disk with others. It reports that each of its
/// directories has `capacity` bytes, instead of the size of the disk.
pub async fn start_with_capacity(
    spec: BrokerSpec,
    capacity: Option<u64>,
) -> Result<(RunningBroker, JoinHandle<()>), StartError> {
    let (assigned, assignments) = watch::channel(());
    let mut replicas = Replicas::new(Arc::new(OsVfs), move || assigned.send_replace(()));
    replicas.capacity = capacity;

    let broker = spec
        .with_storage(replicas.clone())
        // As in Kafka, versions below 3 are advertised but not served. librdkafka disables
        // compression unless it sees them.
        .with_served_api(ApiKey::Produce, 0..=13)
        .with_served_api(ApiKey::Fetch, 4..=18)
        .with_served_api(ApiKey::ListOffsets, 1..=11)
        .with_served_api(ApiKey::OffsetForLeaderEpoch, 2..=4)
        .with_served_api(ApiKey::InitProducerId, 0..=5)
        .with_served_api(ApiKey::FindCoordinator, 0..=6)
        .start()
        .await?;

    let service = RecordService {
        broker: broker.handle(),
        replicas,
        appended: Arc::default(),
        warned_at: Arc::default(),
    };
    let task = tokio::spawn(async move {
        tokio::join!(accept_connections(&service), follow_leaders(&service, assignments));
    });
    Ok((broker, task))
}

async fn accept_connections(service: &RecordService) {
    let mut tasks = JoinSet::new();
    while let Some(connection) = service.broker.accept().await {
        while tasks.try_join_next().is_some() {}
        if tasks.len() < MAX_CONNECTIONS {
            tasks.spawn(serve_connection(service.clone(), connection));
        }
    }
    tasks.shutdown().await;
}

/// Serves the APIs that `start` has declared. The library handles the others in `next_request`.
async fn serve_connection(service: RecordService, mut connection: ClientConnection) {
    let mut refused = RefusedBatches::default();
    while let Some(client) = connection.next_request().await {
        let response: Response = match client.decode() {
            Ok(request) if entry_count(&request) > MAX_ENTRIES => {
                tracing::info!("closing a connection: {} has too many partitions", client.api());
                return;
            }

            Ok(Request::Produce(request)) => {
                let response = service.produce(&client, &request, &mut refused).await;
                match request.acks {
                    // With acks=0 there is no response. A closed connection reports the error.
                    0 if has_error(&response) => return,
                    0 => continue,
                    _ => response.into(),
                }
            }
            Ok(Request::Fetch(request)) => service.fetch(&client, &request).await.into(),
            Ok(Request::ListOffsets(request)) => {
                block_in_place(|| service.list_offsets(&client, &request)).into()
            }
            Ok(Request::OffsetForLeaderEpoch(request)) => {
                block_in_place(|| service.offset_for_leader_epoch(&client, &request)).into()
            }

            Ok(Request::InitProducerId(request)) => {
                service.init_producer_id(&client, &request).await.into()
            }
            Ok(Request::FindCoordinator(request)) => {
                service.find_coordinator(&client, &request).into()
            }

            other => {
                tracing::debug!("closing a connection after {}: {:?}", client.api(), other.err());
                return;
            }
        };

        connection.respond(&client, response).await;
    }
}

fn entry_count(request: &Request) -> usize {
    match request {
        Request::Produce(request) => {
            request.topic_data.iter().map(|topic| 1 + topic.partition_data.len()).sum()
        }
        Request::Fetch(request) => {
            request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum()
        }
        Request::ListOffsets(request) => {
            request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum()
        }
        Request::OffsetForLeaderEpoch(request) => {
            request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum()
        }
        Request::FindCoordinator(request) => request.coordinator_keys.len(),
        _ => 0,
    }
}

fn has_error(response: &ProduceResponse) -> bool {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    partitions.any(|partition| !partition.error_code.is_none())
}

/// Starts a task for each broker that becomes the leader of one of our partitions.
async fn follow_leaders(service: &RecordService, mut assignments: watch::Receiver<()>) {
    let mut tasks = JoinSet::new();
    let mut followed = BTreeSet::new();
    loop {
        for leader in block_in_place(|| service.replicas.leaders()) {
            if followed.insert(leader) {
                tasks.spawn(follow(service.clone(), leader, assignments.clone()));
            }
        }

        tokio::select! {
            _ = assignments.changed() => {}
            () = service.broker.stopped() => break,
        }
    }
    tasks.shutdown().await;
}

async fn follow(service: RecordService, leader: NodeId, mut assignments: watch::Receiver<()>) {
    loop {
        match fetch_from(&service.broker, &service.replicas, leader).await {
            Ok(()) => drop(assignments.changed().await),
            Err(error) => {
                tracing::debug!("cannot fetch from broker {leader}: {error}");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Fetches on one connection for as long as the broker leads any of our partitions.
async fn fetch_from(
    broker: &BrokerHandle,
    replicas: &Replicas,
    leader: NodeId,
) -> Result<(), ClientError> {
    let mut connection = None;
    let mut round = 0;
    while let Some(mut request) = block_in_place(|| replicas.fetch_request(leader)) {
        // The first partitions can fill the response, so rotate the order to avoid starvation.
        round = (round + 1) % request.topics.len();
        request.topics.rotate_left(round);

        let connection = match &connection {
            Some(open) => open,
            None => &*connection.insert(broker.connect_to_broker(leader).await?),
        };
        let response = connection.send(&request).await?;
        block_in_place(|| replicas.handle_fetch_response(&request, &response));

        // A leader returns errors without waiting, for example until it learns of its election.
        // Back off to avoid a busy loop.
        if has_only_errors(&response) {
            sleep(RETRY_DELAY).await;
        }
    }
    Ok(())
}

/// Whether a response has an error, and no records.
fn has_only_errors(response: &FetchResponse) -> bool {
    let partitions = || response.responses.iter().flat_map(|topic| &topic.partitions);
    let has_error = partitions().any(|data| !data.error_code.is_none());
    let has_records =
        partitions().any(|data| data.records.as_ref().is_some_and(|records| !records.is_empty()));
    !response.error_code.is_none() || (has_error && !has_records)
}
