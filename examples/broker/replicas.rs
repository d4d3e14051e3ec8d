//! All replicas of the broker, and their replication by Fetch.
//!
//! This type has no sockets, tasks or clocks, and its files are behind [`Vfs`]. So both `server.rs`
//! and the simulator can drive it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate::broker::replicas::{
    AssignedReplica, DirectoryUsage, PartitionReplica, RemovalReason, ReplicaDirectory,
    ReplicaFetchResponse, ReplicaStorage,
};
use quorate::metadata::PartitionId;
use quorate::protocol::messages::fetch::{
    FetchTopic, FetchableTopicResponse, PartitionData, ReplicaState,
};
use quorate::protocol::messages::{FetchRequest, FetchResponse};
use quorate::storage::vfs::Vfs;
use quorate::types::{BrokerEpoch, ErrorCode, MonoTime, NodeId, TopicId};

use super::log::PartitionLog;
use super::partition::{
    FetchSender, KafkaReplica, request_from_wire, request_to_wire, response_from_wire,
};

/// The limit on the bytes of records in a response, even if the request asks for more.
const MAX_RESPONSE_BYTES: i32 = 16 << 20;
/// How long a leader without new records delays its response to a follower.
const FOLLOWER_WAIT_MS: i32 = 500;
const FILE_ENDING: &str = ".records";

type SharedReplica = Arc<Mutex<KafkaReplica>>;

/// The replicas of a broker. Clones share them, and each replica has its own lock.
#[derive(Clone)]
pub struct Replicas {
    files: Arc<dyn Vfs>,
    by_id: Arc<RwLock<BTreeMap<PartitionId, SharedReplica>>>,
    on_assign: Arc<dyn Fn() + Send + Sync>,
    /// The bytes that the broker may use in each directory, if it shares the disk with others.
    pub capacity: Option<u64>,
    /// Whether each append is synced, as it is by default. Kafka does not sync, so a power failure
    /// of all its replicas can lose acknowledged records.
    pub syncs_appends: bool,
}

/// The library calls these methods, one at a time.
impl ReplicaStorage for Replicas {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        assigned: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let mut found = Vec::new();
        for entry in self.files.list(directory.path())? {
            if let Some(id) = parse_file_name(&entry.name) {
                // Fail only this replica. Returning the error would fail the whole directory.
                if assigned.contains(&id)
                    && let Err(error) = self.open(id, directory)
                {
                    directory.fail_replica(id, error);
                }
                found.push(id);
            } else if entry.name == "replication-offset-checkpoint" {
                // This directory is Apache Kafka's. We cannot read its logs, but the controller
                // would assume that we have their records.
                return Err(io::Error::other("it belongs to a stock broker; format a new one"));
            }
        }
        Ok(found)
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        self.open(assigned.partition, &assigned.directory)?.lock().replica.assign(assigned);
        (self.on_assign)();
        Ok(())
    }

    fn remove(
        &mut self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        let opened = self.by_id.write().remove(&partition);
        if let Some(opened) = opened {
            opened.lock().replica.close()?;
        }

        let path = directory.path().join(file_name(partition));
        if reason == RemovalReason::Deleted {
            for (_, path) in self.strays(directory)?.iter().filter(|(id, _)| *id == partition) {
                self.files.remove(path)?;
            }
        }

        match reason {
            _ if !self.files.exists(&path) => {}
            RemovalReason::Deleted | RemovalReason::Moved => self.files.remove(&path)?,
            RemovalReason::Unknown => {
                let stray = |number: u32| path.with_extension(format!("{number}-stray"));
                let unused = (1..).find(|number| !self.files.exists(&stray(*number)));
                self.files.rename(&path, &stray(unused.unwrap_or_default()))?;
            }
        }

        // After a power failure, the old log must not take the place of a newer one.
        self.files.sync_dir(directory.path())
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        for (_, replica) in self.all() {
            let replica = &mut replica.lock().replica;
            if replica.directory().id() == directory.id() {
                replica.close()?;
            }
        }
        self.files.sync_dir(directory.path())
    }

    fn measure(
        &mut self,
        directory: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let size = |id: &PartitionId| self.files.file_size(&directory.path().join(file_name(*id)));
        let replica_bytes = replicas.iter().map(size).collect::<io::Result<_>>()?;
        let space = self.files.space_within(directory.path(), self.capacity)?;
        Ok(space.map(|space| DirectoryUsage { space, replica_bytes }))
    }

    fn quarantined(&mut self, directory: &ReplicaDirectory) -> io::Result<Vec<(PartitionId, u64)>> {
        let strays = self.strays(directory)?.into_iter();
        strays.map(|(id, path)| Ok((id, self.files.file_size(&path)?))).collect()
    }
}

impl Replicas {
    fn strays(&self, directory: &ReplicaDirectory) -> io::Result<Vec<(PartitionId, PathBuf)>> {
        let strays = self.files.list(directory.path())?.into_iter().filter_map(|entry| {
            let (stem, _) = entry.name.strip_suffix("-stray")?.rsplit_once('.')?;
            Some((
                parse_file_name(&format!("{stem}{FILE_ENDING}"))?,
                directory.path().join(&entry.name),
            ))
        });
        Ok(strays.collect())
    }

    /// Creates an empty set. `on_assign` is called whenever there may be something new to fetch.
    pub fn new(files: Arc<dyn Vfs>, on_assign: impl Fn() + Send + Sync + 'static) -> Replicas {
        Replicas {
            files,
            by_id: Arc::default(),
            on_assign: Arc::new(on_assign),
            capacity: None,
            syncs_appends: true,
        }
    }

    /// The replica of a partition.
    pub fn get(&self, id: PartitionId) -> Result<SharedReplica, ErrorCode> {
        self.by_id.read().get(&id).cloned().ok_or(ErrorCode::NotLeaderOrFollower)
    }

    /// Answers a Fetch as the leader, without waiting for records. `resolve` finds a partition and
    /// checks the sender's permission. `received_at` is `None` if the request is read again.
    pub fn handle_fetch(
        &self,
        received_at: Option<MonoTime>,
        request: &FetchRequest,
        resolve: impl Fn(&FetchTopic, i32) -> Result<PartitionId, ErrorCode>,
    ) -> FetchResponse {
        // We never create a fetch session (KIP-227). The session id 0 in our responses says so, and
        // the sender then lists all its partitions in every request.
        let mut response = FetchResponse::default();
        if request.session_epoch > 0 {
            response.error_code = ErrorCode::FetchSessionIdNotFound;
            return response;
        }

        let broker_epoch = BrokerEpoch(request.replica_state.replica_epoch);
        let sender = match fetching_follower(request) {
            Some(id) => FetchSender::Follower { id, broker_epoch, received_at },
            None => FetchSender::Consumer,
        };

        let budget = request.max_bytes.clamp(0, MAX_RESPONSE_BYTES) as usize;
        let mut size = 0;
        for topic in &request.topics {
            let mut partitions = Vec::new();
            for wanted in &topic.partitions {
                // The first batch may exceed the limits, or its reader would be stuck (KIP-74).
                let left = budget.saturating_sub(size);
                let max_bytes = left.min(wanted.partition_max_bytes.max(0) as usize);
                let data = resolve(topic, wanted.partition)
                    .and_then(|id| {
                        self.get(id)?.lock().fetch(id, sender, wanted, max_bytes, size == 0)
                    })
                    .unwrap_or_else(fetch_error);

                size += data.records.as_ref().map_or(0, Bytes::len);
                partitions.push(PartitionData { partition_index: wanted.partition, ..data });
            }
            response.responses.push(FetchableTopicResponse {
                topic: topic.topic.clone(),
                topic_id: topic.topic_id,
                partitions,
                ..Default::default()
            });
        }
        response
    }

    /// The brokers that lead the partitions that we follow.
    pub fn leaders(&self) -> BTreeSet<NodeId> {
        let replicas = self.all().into_iter();
        replicas
            .filter_map(|(_, replica)| Some(replica.lock().replica.fetch_request()?.0.id))
            .collect()
    }

    /// The next Fetch to a leader; `None` if we follow none of its partitions.
    pub fn fetch_request(&self, leader: NodeId) -> Option<FetchRequest> {
        let mut request = FetchRequest {
            max_wait_ms: FOLLOWER_WAIT_MS,
            min_bytes: 1,
            max_bytes: MAX_RESPONSE_BYTES,
            ..Default::default()
        };

        for (id, replica) in self.all() {
            let next = replica.lock().replica.fetch_request();
            let Some((_, fetch)) = next.filter(|(followed, _)| followed.id == leader) else {
                continue;
            };
            request.replica_state = ReplicaState {
                replica_id: fetch.follower.0,
                replica_epoch: fetch.follower_epoch.0,
                ..Default::default()
            };
            // A request may name a topic several times.
            request.topics.push(FetchTopic {
                topic_id: id.topic.0,
                partitions: vec![request_to_wire(&fetch)],
                ..Default::default()
            });
        }
        (!request.topics.is_empty()).then_some(request)
    }

    /// Applies a leader's response to our request.
    pub fn handle_fetch_response(&self, request: &FetchRequest, response: &FetchResponse) {
        let follower = NodeId(request.replica_state.replica_id);
        let follower_epoch = BrokerEpoch(request.replica_state.replica_epoch);
        let mut requested = BTreeMap::new();
        for topic in &request.topics {
            for wanted in &topic.partitions {
                let id = PartitionId::new(TopicId(topic.topic_id), wanted.partition);
                requested.insert(id, request_from_wire(id, follower, follower_epoch, wanted));
            }
        }

        for topic in &response.responses {
            for data in &topic.partitions {
                let id = PartitionId::new(TopicId(topic.topic_id), data.partition_index);
                if let (Some(&request), Ok(replica)) = (requested.get(&id), self.get(id)) {
                    // The replica logs any error itself. Continue with the other partitions.
                    let response =
                        ReplicaFetchResponse { request, result: response_from_wire(data) };
                    let _ = replica.lock().replica.handle_fetch_response(response);
                }
            }
        }
    }

    /// Returns the replica in `directory`, opening it if needed. Closes a copy in another
    /// directory.
    fn open(&self, id: PartitionId, directory: &ReplicaDirectory) -> io::Result<SharedReplica> {
        if let Ok(replica) = self.get(id) {
            let opened = &mut replica.lock().replica;
            if opened.directory().id() == directory.id() {
                return Ok(replica.clone());
            }
            if let Err(error) = opened.close() {
                opened.directory().fail(error);
            }
        }

        let path = directory.path().join(file_name(id));
        let mut log = PartitionLog::open(self.files.clone(), path, directory.was_closed_cleanly())?;
        log.syncs_appends = self.syncs_appends;
        let replica = PartitionReplica::new(id, directory, log);
        let replica = Arc::new(Mutex::new(KafkaReplica { replica }));
        self.by_id.write().insert(id, replica.clone());
        Ok(replica)
    }

    /// Copies the list of replicas, so that no caller holds the map's lock while locking a replica.
    fn all(&self) -> Vec<(PartitionId, SharedReplica)> {
        self.by_id.read().iter().map(|(id, replica)| (*id, replica.clone())).collect()
    }
}

/// The follower that has sent a Fetch; `None` for a consumer. Since version 15, the id is in
/// `replica_state` instead of `replica_id`.
pub fn fetching_follower(request: &FetchRequest) -> Option<NodeId> {
    NodeId::from_wire(request.replica_state.replica_id.max(request.replica_id))
}

fn fetch_error(error_code: ErrorCode) -> PartitionData {
    let records = Some(Bytes::new());
    PartitionData { error_code, high_watermark: -1, records, ..Default::default() }
}

/// Uses the topic id, so that a topic that is recreated under the same name gets new files.
fn file_name(id: PartitionId) -> String {
    format!("topic-{}-{}{FILE_ENDING}", id.topic, id.index)
}

fn parse_file_name(name: &str) -> Option<PartitionId> {
    let name = name.strip_prefix("topic-")?.strip_suffix(FILE_ENDING)?;
    let (topic, index) = name.rsplit_once('-')?;
    Some(PartitionId::new(TopicId(topic.parse().ok()?), index.parse().ok()?))
}
