//! A Kafka broker in one file, which replicates records and survives the crash of a leader.
//! `docs/broker.md` explains its five parts, and how to run it.
//!
//! The logs are in memory, as a placeholder for your storage engine, and are written to files only
//! when the storage is closed. A real engine should sync each append, and say so with
//! `ReplicaLog::syncs_appends`. The example `broker` does that.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::broker::replicas::*;
use quorate::metadata::PartitionId;
use quorate::protocol::batch::UserBatch;
use quorate::protocol::messages::{ApiKey, Request, fetch::*, produce::*};
use quorate::types::{
    BrokerEpoch, DiskSpace, ErrorCode, LeaderEpoch, NodeId, Offset, TopicId, Uuid,
};
use quorate::{BrokerHandle, BrokerSpec, ClientConnection, ClientRequest};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

// 1. The log. Each record batch is one entry.

type Replica = PartitionReplica<Vec<LogEntry>>;

/// The batches in `bytes`, up to the first damaged one.
fn to_entries(bytes: Bytes) -> Vec<LogEntry> {
    let to_entry = |batch: UserBatch| {
        let header = batch.header();
        LogEntry {
            offset: header.base_offset,
            end: header.end_offset(),
            epoch: header.leader_epoch,
            data: batch.bytes().clone(),
        }
    };
    UserBatch::split(bytes).map_while(Result::ok).map(to_entry).collect()
}

fn to_bytes(entries: &[LogEntry]) -> Bytes {
    entries.iter().map(|entry| &entry.data[..]).collect::<Vec<_>>().concat().into()
}

// 2. The storage.

#[derive(Clone)]
struct Storage {
    /// Every request needs this lock, so never wait for the disk while holding it.
    replicas: Arc<Mutex<BTreeMap<PartitionId, Arc<Mutex<Replica>>>>>,
    /// Tells `main` of each new replica.
    opened: mpsc::UnboundedSender<PartitionId>,
}

fn file(directory: &ReplicaDirectory, id: PartitionId) -> PathBuf {
    directory.path().join(format!("{}-{}.batches", id.topic, id.index))
}

fn save(replica: &Mutex<Replica>, path: &Path) -> io::Result<()> {
    replica.lock().close()?;
    let bytes = to_bytes(replica.lock().log());
    fs::write(path, bytes)?;
    fs::File::open(path)?.sync_all()
}

fn partition_of_file(name: &str) -> Option<PartitionId> {
    let (topic, index) = name.strip_suffix(".batches")?.rsplit_once('-')?;
    Some(PartitionId::new(TopicId(topic.parse().ok()?), index.parse().ok()?))
}

impl Storage {
    fn get(&self, id: PartitionId) -> Option<Arc<Mutex<Replica>>> {
        self.replicas.lock().get(&id).cloned()
    }

    fn open(
        &self,
        id: PartitionId,
        directory: &ReplicaDirectory,
    ) -> io::Result<Arc<Mutex<Replica>>> {
        let path = file(directory, id);
        let bytes = Bytes::from(if path.try_exists()? { fs::read(&path)? } else { Vec::new() });
        let log = to_entries(bytes.clone());

        // After a clean stop this replica can be elected, and the others would truncate to match
        // it.
        let size: usize = log.iter().map(|entry| entry.data.len()).sum();
        if size < bytes.len() && directory.was_closed_cleanly() {
            return Err(io::Error::other(format!("{} is damaged at byte {size}", path.display())));
        }

        let replica = Arc::new(Mutex::new(Replica::new(id, directory, log)));
        self.replicas.lock().insert(id, replica.clone());
        let _ = self.opened.send(id);
        Ok(replica)
    }
}

impl ReplicaStorage for Storage {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(directory.path())? {
            // The directory also has files of the library.
            found.extend(entry?.file_name().to_str().and_then(partition_of_file));
        }
        Ok(found)
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        // Only here is it known which copy to use, if several directories have one.
        let replica = match self.get(assigned.partition) {
            Some(replica) => replica,
            None => self.open(assigned.partition, &assigned.directory)?,
        };
        replica.lock().assign(assigned);
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        directory: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        let path = file(directory, id);
        let open = self.replicas.lock().remove(&id);
        match open {
            Some(replica) if reason == RemovalReason::Unknown => save(&replica, &path)?,
            Some(replica) => replica.lock().close()?,
            None => {}
        }

        if !path.try_exists()? {
            return Ok(());
        }
        if reason == RemovalReason::Unknown {
            let stray = (1..)
                .map(|number| path.with_extension(format!("{number}-stray")))
                .find(|stray| !stray.exists());
            fs::rename(&path, stray.unwrap())?;
        } else {
            fs::remove_file(&path)?;
        }

        // After a power failure, the old log must not take the place of a newer one.
        fs::File::open(directory.path())?.sync_all()
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        let replicas = self.replicas.lock().clone();
        for (id, replica) in replicas {
            if replica.lock().directory().id() == directory.id() {
                save(&replica, &file(directory, id))?;
            }
        }
        fs::File::open(directory.path())?.sync_all()
    }

    /// The logs are in memory, so the controller should not give this broker more than a gigabyte.
    fn measure(
        &mut self,
        _: &ReplicaDirectory,
        ids: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let replicas = self.replicas.lock().clone();
        let size = |replica: &Arc<Mutex<Replica>>| {
            replica.lock().log().iter().map(|entry| entry.data.len() as u64).sum::<u64>()
        };
        let replica_bytes = ids.iter().map(|id| replicas.get(id).map_or(0, size)).collect();
        let space = DiskSpace::of_share(1 << 30, replicas.values().map(size).sum());
        Ok(Some(DirectoryUsage { space, replica_bytes }))
    }
}

// 3. The leader. After a restart, its high watermark can be zero until every replica in the ISR
// has fetched.

/// Finds a partition. Newer versions of requests have the topic's id, older ones its name.
fn find(
    client: &ClientRequest,
    name: &str,
    id: Uuid,
    index: i32,
    is_allowed: impl Fn(&str) -> bool,
) -> Result<PartitionId, ErrorCode> {
    let topics = client.metadata().topics();
    match topics.by_id(TopicId(id)).or(topics.by_name(name)) {
        Some(topic) if is_allowed(topic.name()) => Ok(PartitionId::new(topic.id(), index)),
        Some(_) => Err(ErrorCode::TopicAuthorizationFailed),
        None => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

impl Storage {
    /// Runs `action` under the replica's lock.
    fn with_replica<T>(
        &self,
        id: PartitionId,
        action: impl FnOnce(&mut Replica) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        action(&mut self.get(id).ok_or(ErrorCode::NotLeaderOrFollower)?.lock())
    }

    async fn append(
        &self,
        id: PartitionId,
        request: &ProduceRequest,
        bytes: Bytes,
    ) -> Result<Offset, ErrorCode> {
        let batch = UserBatch::from_producer(&bytes).map_err(|_| ErrorCode::InvalidRecord)?;
        let is_acks_all = request.acks == -1;
        let encode = |offset, epoch| batch.with_position(offset, epoch).bytes().clone();
        let appended = self.with_replica(id, |replica| {
            replica.append_batch(batch.header().record_count, is_acks_all, encode)
        })?;
        if !is_acks_all {
            return Ok(appended.offset);
        }

        let limit = Duration::from_millis(request.timeout_ms.max(0) as u64);
        timeout(limit, appended.committed()).await.map_err(|_| ErrorCode::RequestTimedOut)?
    }

    async fn produce(&self, client: &ClientRequest, request: &ProduceRequest) -> ProduceResponse {
        let mut response = ProduceResponse::default();
        for topic in &request.topic_data {
            let name = topic.name.clone();
            let topic_id = topic.topic_id;
            let mut partition_responses = Vec::new();
            for data in &topic.partition_data {
                let result = match find(client, &name, topic_id, data.index, |name| {
                    client.can_write(name)
                }) {
                    Ok(id) => {
                        self.append(id, request, data.records.clone().unwrap_or_default()).await
                    }
                    Err(error) => Err(error),
                };
                let error_code = result.err().unwrap_or(ErrorCode::None);
                let base_offset = Offset::to_wire(result.ok());
                partition_responses.push(PartitionProduceResponse {
                    index: data.index,
                    error_code,
                    base_offset,
                    ..Default::default()
                });
            }
            response.responses.push(TopicProduceResponse {
                name,
                topic_id,
                partition_responses,
                ..Default::default()
            });
        }
        response
    }

    fn read(
        &self,
        client: &ClientRequest,
        request: &FetchRequest,
        topic: &FetchTopic,
        wanted: &FetchPartition,
    ) -> Result<PartitionData, ErrorCode> {
        let follower = NodeId::from_wire(request.replica_state.replica_id);
        let is_allowed = |name: &str| {
            if follower.is_some() { client.can_replicate() } else { client.can_read(name) }
        };
        let id = find(client, &topic.topic, topic.topic_id, wanted.partition, is_allowed)?;
        let offset = Offset(wanted.fetch_offset);
        let leader_epoch = LeaderEpoch(wanted.current_leader_epoch);

        let fetched = self.with_replica(id, |replica| {
            let Some(follower) = follower else {
                replica.leader_isr((leader_epoch.0 >= 0).then_some(leader_epoch))?;
                let entries = replica.read_committed(offset, 1 << 20)?;
                return Ok(FetchedData::Entries {
                    entries,
                    high_watermark: replica.high_watermark(),
                });
            };

            let follower_epoch = BrokerEpoch(request.replica_state.replica_epoch);
            let last_epoch =
                (wanted.last_fetched_epoch >= 0).then_some(LeaderEpoch(wanted.last_fetched_epoch));
            let fetch = ReplicaFetchRequest {
                partition: id,
                follower,
                follower_epoch,
                leader_epoch,
                offset,
                last_epoch,
            };
            replica.handle_fetch(client.received_at(), fetch, 1 << 20).result
        })?;

        Ok(match fetched {
            FetchedData::Entries { entries, high_watermark: Offset(high_watermark) } => {
                let records = Some(to_bytes(&entries));
                PartitionData {
                    high_watermark,
                    last_stable_offset: high_watermark,
                    records,
                    ..Default::default()
                }
            }
            FetchedData::Trimmed { .. } => return Err(ErrorCode::OffsetOutOfRange),
            FetchedData::Diverged { epoch_end: EpochEnd { epoch, end }, .. } => {
                let diverging_epoch =
                    EpochEndOffset { epoch: epoch.0, end_offset: end.0, ..Default::default() };
                PartitionData { diverging_epoch, ..Default::default() }
            }
        })
    }

    fn fetch(&self, client: &ClientRequest, request: &FetchRequest) -> FetchResponse {
        let mut response = FetchResponse::default();
        for topic in &request.topics {
            let mut partitions = Vec::new();
            for wanted in &topic.partitions {
                let result = self.read(client, request, topic, wanted);
                let mut data = result.unwrap_or_else(|error_code| PartitionData {
                    error_code,
                    ..Default::default()
                });
                data.partition_index = wanted.partition;
                data.records.get_or_insert_default();
                partitions.push(data);
            }
            let (topic, topic_id) = (topic.topic.clone(), topic.topic_id);
            response.responses.push(FetchableTopicResponse {
                topic,
                topic_id,
                partitions,
                ..Default::default()
            });
        }
        response
    }
}

// 4. The follower, which translates the same messages in the other direction.

fn to_request(fetch: ReplicaFetchRequest) -> FetchRequest {
    let partition = FetchPartition {
        partition: fetch.partition.index,
        current_leader_epoch: fetch.leader_epoch.0,
        fetch_offset: fetch.offset.0,
        last_fetched_epoch: fetch.last_epoch.map_or(-1, |epoch| epoch.0),
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    FetchRequest {
        replica_state: ReplicaState {
            replica_id: fetch.follower.0,
            replica_epoch: fetch.follower_epoch.0,
            ..Default::default()
        },
        topics: vec![FetchTopic {
            topic_id: fetch.partition.topic.0,
            partitions: vec![partition],
            ..Default::default()
        }],
        max_wait_ms: 500,
        min_bytes: 1,
        ..Default::default()
    }
}

fn from_response(response: FetchResponse) -> Result<FetchedData, ErrorCode> {
    let data = response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .next()
        .ok_or(response.error_code)?;
    let EpochEndOffset { epoch, end_offset, .. } = data.diverging_epoch;
    if !data.error_code.is_none() {
        Err(data.error_code)
    } else if end_offset >= 0 {
        let epoch_end = EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end_offset) };
        Ok(FetchedData::Diverged { epoch_end, snapshot: LogPosition::default() })
    } else {
        Ok(FetchedData::Entries {
            entries: to_entries(data.records.unwrap_or_default()),
            high_watermark: Offset(data.high_watermark),
        })
    }
}

/// Runs until the replica is removed.
async fn follow(broker: BrokerHandle, storage: Storage, id: PartitionId) {
    let next_fetch = || storage.get(id).map(|replica| replica.lock().fetch_request());
    while let Some(fetch) = next_fetch() {
        if let Some((leader, _)) = fetch
            && let Ok(connection) = broker.connect_to_broker(leader.id).await
        {
            while let Some((_, request)) =
                next_fetch().flatten().filter(|(next, _)| next.id == leader.id)
            {
                let Ok(response) = connection.send(&to_request(request)).await else { break };
                let response = ReplicaFetchResponse { request, result: from_response(response) };
                if storage
                    .with_replica(id, |replica| replica.handle_fetch_response(response))
                    .is_err()
                {
                    break;
                }
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

// 5. The program.

async fn serve(mut connection: ClientConnection, storage: Storage) {
    while let Some(client) = connection.next_request().await {
        match client.decode() {
            Ok(Request::Produce(request)) => {
                let response = storage.produce(&client, &request).await;
                if request.acks != 0 {
                    connection.respond(&client, response).await;
                }
            }
            Ok(Request::Fetch(request)) => {
                // A real broker responds at once if it has records, and otherwise waits for an
                // append.
                sleep(Duration::from_millis(5)).await;
                connection.respond(&client, storage.fetch(&client, &request)).await;
            }
            _ => return,
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let (opened, mut new_replicas) = mpsc::unbounded_channel();
    let storage = Storage { replicas: Arc::default(), opened };

    // This waits for the controllers, and returns when the broker may lead partitions.
    let broker =
        BrokerSpec::from_properties(std::env::args().nth(1).ok_or("name a properties file")?)?
            .with_storage(storage.clone())
            .with_served_api(ApiKey::Produce, 3..=13)
            .with_served_api(ApiKey::Fetch, 4..=18)
            .start()
            .await?;

    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let handle = broker.handle();
    let served = storage.clone();
    tokio::spawn(async move {
        while let Some(connection) = handle.accept().await {
            tokio::spawn(serve(connection, served.clone()));
        }
    });
    loop {
        tokio::select! {
            Some(id) = new_replicas.recv() => drop(tokio::spawn(follow(broker.handle(), storage.clone(), id))),
            _ = &mut interrupted => break,
            () = broker.stopped() => break,
        }
    }

    // This moves the leaderships to other brokers, closes the storage, and marks the stop as clean.
    Ok(broker.shutdown().await?)
}
