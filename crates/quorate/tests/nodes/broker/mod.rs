//! Brokers with a storage of the user's, and what their tests share.

mod address;
mod bootstrap;
mod every_api;
mod lifecycle;
mod memory;
mod properties;
mod publisher;
mod requests;
mod security;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};
use quorate::client::blocking::Connection;
use quorate::metadata::{Partition, PartitionId};
use quorate::protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate::protocol::messages::metadata::MetadataRequestTopic;
use quorate::protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, TopicProduceData, TopicProduceResponse,
};
use quorate::protocol::messages::{
    ApiKey, CreateTopicsRequest, MetadataRequest, ProduceRequest, ProduceResponse, Request,
};
use quorate::storage::vfs::MemVfs;
use quorate::types::{Endpoint, ErrorCode, NodeId, Offset, WallTime};
use quorate::{
    BrokerHandle, BrokerSpec, ClientRequest, FormatOptions, RunningBroker, RunningController,
};

use crate::common::*;

/// A storage without records that remembers its calls. It panics on topics whose names begin with
/// `panic`.
#[derive(Clone, Default)]
pub(crate) struct TestStorage {
    /// The last assignment of each topic's partition.
    replicas: Arc<Mutex<BTreeMap<String, AssignedReplica>>>,
    closed: Arc<Mutex<Vec<PathBuf>>>,
    /// Assignments block while a test holds this.
    gate: Arc<Mutex<()>>,
    /// Whether an assignment has reached the gate.
    is_assigning: Arc<AtomicBool>,
}

impl TestStorage {
    fn replica(&self, topic: &str) -> Option<AssignedReplica> {
        self.replicas.lock().get(topic).cloned()
    }

    fn is_leader(&self, topic: &str) -> bool {
        self.replica(topic).is_some_and(|replica| matches!(replica.role, ReplicaRole::Leader(_)))
    }
}

impl ReplicaStorage for TestStorage {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        // A real storage starts its fetchers as tasks.
        tokio::spawn(async {});
        Ok(Vec::new())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        self.is_assigning.store(true, Ordering::Release);
        let _open = self.gate.lock();
        if let ReplicaRole::Leader(isr) = &replica.role {
            assert!(!replica.topic_name.starts_with("panic"), "a bug in the storage");
            isr.start(Offset::ZERO, Offset::ZERO);
        }
        self.replicas.lock().insert(replica.topic_name.to_string(), replica.clone());
        Ok(())
    }

    fn remove(
        &mut self,
        partition: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.replicas.lock().retain(|_, replica| replica.partition != partition);
        Ok(())
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        self.closed.lock().push(directory.path().to_owned());
        Ok(())
    }
}

fn start_controller() -> (TcpQuorum, RunningController) {
    let mut cluster = TcpQuorum::new(1);
    let controller = cluster.start_in_memory(1, &MemVfs::new());
    (cluster, controller)
}

fn format_directory(path: PathBuf, id: i32) -> PathBuf {
    let options = FormatOptions::new(path, CLUSTER_ID, NodeId(id));
    options.format(WallTime(0)).unwrap();
    options.path
}

/// A broker without a listener and a storage, with two directories below `parent`.
fn worker_spec(cluster: &TcpQuorum, id: i32, parent: &Path) -> BrokerSpec {
    let directories =
        ["a", "b"].map(|name| format_directory(parent.join(format!("{id}{name}")), id));
    let bootstrap = vec![cluster.address(NodeId(1)).parse().unwrap()];
    let mut spec = BrokerSpec::formatted(NodeId(id), CLUSTER_ID, directories[0].clone(), bootstrap);
    spec.log_dirs = directories.into();
    spec.with_heartbeat_interval(Duration::from_millis(50))
}

fn endpoint(name: &str) -> Endpoint {
    Endpoint { name: name.into(), host: "127.0.0.1".into(), port: 0 }
}

/// The same with a listener and a storage.
fn broker_spec(cluster: &TcpQuorum, id: i32, parent: &Path) -> BrokerSpec {
    worker_spec(cluster, id, parent)
        .with_listener(endpoint("PLAINTEXT"), bind_free_port())
        .with_storage(TestStorage::default())
        .with_served_api(ApiKey::Produce, 3..=12)
}

/// Starts a broker and serves its clients.
fn start(cluster: &TcpQuorum, spec: BrokerSpec) -> RunningBroker {
    let started =
        cluster.runtime.block_on(async { tokio::time::timeout(TIMEOUT, spec.start()).await });
    let broker = started.expect("the broker is unfenced in time").unwrap();
    cluster.runtime.spawn(serve(broker.handle()));
    broker
}

async fn serve(broker: BrokerHandle) {
    while let Some(mut connection) = broker.accept().await {
        tokio::spawn(async move {
            while let Some(request) = connection.next_request().await {
                let Ok(Request::Produce(produce)) = request.decode() else { return };
                if produce.acks != 0 {
                    connection.respond(&request, produce_response(&request, &produce)).await;
                }
            }
        });
    }
}

/// Checks the permission, and names the principal in the message.
fn produce_response(request: &ClientRequest, produce: &ProduceRequest) -> ProduceResponse {
    let name = produce.topic_data[0].name.clone();
    let partition = PartitionProduceResponse {
        error_code: match request.can_write(&name) && request.can_init_producer_id() {
            true => ErrorCode::None,
            false => ErrorCode::TopicAuthorizationFailed,
        },
        error_message: Some(request.principal().to_string()),
        ..Default::default()
    };
    let topic =
        TopicProduceResponse { name, partition_responses: vec![partition], ..Default::default() };
    ProduceResponse { responses: vec![topic], ..Default::default() }
}

fn produce_request(topic: &str, acks: i16) -> ProduceRequest {
    let partition =
        PartitionProduceData { records: Some(vec![7; 100_000].into()), ..Default::default() };
    let topic = TopicProduceData {
        name: topic.into(),
        partition_data: vec![partition],
        ..Default::default()
    };
    ProduceRequest { acks, topic_data: vec![topic], ..Default::default() }
}

/// The error code of a Produce, and the principal that the broker has seen.
fn produce(client: &Connection, topic: &str) -> (ErrorCode, String) {
    let response = client.send(&produce_request(topic, 1)).unwrap();
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.error_message.clone().unwrap())
}

fn metadata_request(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic { name: Some(topic.into()), ..Default::default() };
    MetadataRequest {
        topics: Some(vec![topic]),
        allow_auto_topic_creation: true,
        ..Default::default()
    }
}

/// Creates a topic with one partition, which has these replicas.
fn create_topic(client: &Connection, name: &str, replicas: &[i32]) -> ErrorCode {
    let assignment =
        CreatableReplicaAssignment { broker_ids: replicas.to_vec(), ..Default::default() };
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![assignment],
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
    client.send(&request).unwrap().topics[0].error_code
}

/// The first partition of a topic, as a controller has published it.
fn partition(controller: &RunningController, topic: &str) -> Partition {
    let image = controller.metadata().unwrap().image;
    image.topics().by_name(topic).unwrap().partitions().next().unwrap().1
}

fn client_of(broker: &RunningBroker) -> Connection {
    connect(&broker.address().unwrap().to_string()).unwrap()
}
