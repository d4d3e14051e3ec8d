//! This version continues the data nodes and the repair of every release, which are in
//! `tests/formats`.
//!
//! In each release, broker 3 has died, and the controller is replacing its replicas by copies on
//! broker 4, which has not fetched yet. The nodes have then stopped cleanly. Beside the directory
//! of each node is a file `NAME.state` with the metadata that the release has read from it.
//!
//! Those files never change. `RELEASING.md` says how to add the files of a release.
#![allow(clippy::disallowed_methods)] // The tests wait.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use bytes::Bytes;
use quorate::broker::clean_shutdown::{self, ClosedReplicas};
use quorate::broker::replicas::ReplicaLog;
use quorate::engine::StateSnapshot;
use quorate::metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate::metadata::directory::StoredMetadata;
use quorate::metadata::{ConfigKind, MetadataImage, Partition, encode_snapshot};
use quorate::protocol::batch::{UserBatch, split_batches};
use quorate::protocol::messages::create_topics::CreatableTopic;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use quorate::protocol::messages::{IncrementalAlterConfigsRequest, ProduceRequest};
use quorate::storage::vfs::OsVfs;
use quorate::types::{Endpoint, ErrorCode, NodeId, Offset, WallTime};
use quorate::{BrokerSpec, ControllerSpec, RunningBroker, RunningController, StartError};
use quorate_examples::broker::{self, PartitionLog, Replicas};
use quorate_test_support::copy_directory;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::common::{TIMEOUT, connect, send_create_topic};

/// The directories contain the controller's address, so the port is fixed. No other test uses it.
const CONTROLLER: &str = "127.0.0.1:9873";

const SURVIVORS: [NodeId; 2] = [NodeId(1), NodeId(2)];
const DEAD: NodeId = NodeId(3);
const RECEIVER: NodeId = NodeId(4);
const STORED_BROKERS: [NodeId; 3] = [SURVIVORS[0], SURVIVORS[1], RECEIVER];
const STORED_NODES: [&str; 4] = ["controller", "broker-1", "broker-2", "broker-4"];

const TOPIC: &str = "orders";
const PARTITION_COUNT: i32 = 3;
const STORED_RECORDS: i64 = 4;

#[track_caller]
fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(Instant::now() < deadline, "no {what} within {TIMEOUT:?}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// A controller and example brokers, whose directories are in `root`.
struct Cluster {
    root: PathBuf,
    brokers: Vec<RunningBroker>,
    controller: RunningController,
    runtime: Runtime,
}

impl Cluster {
    fn start_controller(root: &Path) -> Cluster {
        let runtime = Runtime::new().unwrap();

        // Another run of this test may have the port.
        let controller = wait_for("free port for the controller", || {
            let mut spec = ControllerSpec::standalone(root.join("controller"), CONTROLLER).unwrap();
            spec.config.broker_session_timeout = Duration::from_secs(3);
            spec.snapshots.max_interval = Duration::from_secs(4);
            match runtime.block_on(spec.start()) {
                Err(StartError::Listen { .. }) => None,
                started => Some(started.unwrap()),
            }
        });
        Cluster { root: root.to_owned(), brokers: Vec::new(), controller, runtime }
    }

    fn broker_spec(&self, id: NodeId) -> BrokerSpec {
        let endpoint = Endpoint { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port: 0 };
        let mut spec = BrokerSpec::new(id, broker_directory(&self.root, id), CONTROLLER)
            .unwrap()
            .with_listener(endpoint, TcpListener::bind("127.0.0.1:0").unwrap())
            .with_heartbeat_interval(Duration::from_millis(250))
            .with_label("disk", "ssd")
            .with_weight(200);
        spec.rack = Some(format!("rack-{id}"));
        spec.snapshots.max_interval = Duration::from_secs(4);
        spec
    }

    /// The brokers have a capacity of their own, so that a full disk does not stop the repair.
    fn start_broker(&mut self, id: NodeId) {
        let start = broker::start_with_capacity(self.broker_spec(id), Some(1 << 24));
        self.brokers.push(self.runtime.block_on(start).unwrap().0);
    }

    fn start_broker_without_fetcher(&mut self, id: NodeId) {
        let mut storage = Replicas::new(Arc::new(OsVfs), || {});
        storage.capacity = Some(1 << 24);
        let start = self.broker_spec(id).with_storage(storage).start();
        self.brokers.push(self.runtime.block_on(start).unwrap());
    }

    #[track_caller]
    fn wait_for(&self, what: &str, condition: impl Fn(&MetadataImage) -> bool) -> MetadataImage {
        wait_for(what, || self.controller.metadata().map(|it| it.image).filter(&condition))
    }

    fn set_repair_delay(&self, delay: Duration) {
        let config = AlterableConfig {
            name: REPLACE_AFTER_CONFIG.into(),
            value: Some(delay.as_millis().to_string()),
            ..Default::default()
        };
        let resource = AlterConfigsResource {
            resource_type: ConfigKind::BROKER.0,
            configs: vec![config],
            ..Default::default()
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = connect(CONTROLLER).unwrap().send(&request).unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::None);
    }

    /// Appends the record with this offset to each partition.
    fn produce(&self, offset: i64) {
        for index in 0..PARTITION_COUNT {
            let batch = UserBatch::encode(None, WallTime(1), &[record(index, offset)]).unwrap();
            let records = Some(batch.bytes().clone());

            let response = wait_for("leader", || {
                let image = self.controller.metadata()?.image;
                let leader = partitions(&image)[index as usize].leader?;
                let topic = TopicProduceData {
                    name: TOPIC.into(),
                    topic_id: image.topics().by_name(TOPIC)?.id().0,
                    partition_data: vec![PartitionProduceData {
                        index,
                        records: records.clone(),
                        ..Default::default()
                    }],
                    ..Default::default()
                };
                let request = ProduceRequest {
                    acks: -1,
                    timeout_ms: 30_000,
                    topic_data: vec![topic],
                    ..Default::default()
                };

                // The leader may not have the controller's metadata yet.
                let connection = connect(&image.display_address(leader)?).unwrap();
                let mut response = connection.send(&request).unwrap();
                let response = response.responses.remove(0).partition_responses.remove(0);
                let is_early = matches!(
                    response.error_code,
                    ErrorCode::NotLeaderOrFollower
                        | ErrorCode::UnknownTopicId
                        | ErrorCode::NotEnoughReplicas
                );
                (!is_early).then_some(response)
            });
            assert_eq!(response.error_code, ErrorCode::None);
        }
    }

    fn shutdown(self) {
        for broker in self.brokers {
            self.runtime.block_on(broker.shutdown()).unwrap();
        }
        self.runtime.block_on(self.controller.shutdown()).unwrap();
    }
}

fn record(partition: i32, offset: i64) -> Bytes {
    format!("record {offset} of partition {partition}").into()
}

fn broker_directory(root: &Path, id: NodeId) -> PathBuf {
    root.join(format!("broker-{id}"))
}

fn partitions(image: &MetadataImage) -> Vec<Partition> {
    let topic = image.topics().by_name(TOPIC).unwrap();
    topic.partitions().map(|(_, partition)| partition.clone()).collect()
}

fn is_repairing(image: &MetadataImage) -> bool {
    let is_moving = |it: &Partition| it.adding[..] == [RECEIVER] && it.removing[..] == [DEAD];
    image.is_dead(DEAD) && partitions(image).iter().all(is_moving)
}

fn is_repaired(image: &MetadataImage) -> bool {
    let is_complete = |ids: &[NodeId]| BTreeSet::from_iter(ids) == STORED_BROKERS.iter().collect();
    partitions(image).iter().all(|it| is_complete(&it.replicas) && is_complete(&it.isr))
}

/// Checks that each replica of a broker has exactly the first `count` records.
fn assert_has_records(root: &Path, image: &MetadataImage, id: NodeId, count: i64) {
    let topic = image.topics().by_name(TOPIC).unwrap().id();
    for index in 0..PARTITION_COUNT {
        let path = broker_directory(root, id).join(format!("topic-{topic}-{index}.records"));
        let log = PartitionLog::open(Arc::new(OsVfs), path, true).unwrap();

        let mut stored = Vec::new();
        for entry in log.read(Offset::ZERO, usize::MAX).unwrap() {
            let batch = UserBatch::first(&entry.data).unwrap().unwrap();
            stored.extend(batch.records().map(|it| (entry.offset.0, it.unwrap().value.unwrap())));
        }

        // The test sends a record again if the leader changes meanwhile.
        stored.dedup_by(|later, earlier| later.1 == earlier.1 && later.0 > STORED_RECORDS);
        let expected: Vec<_> = (0..count).map(|offset| (offset, record(index, offset))).collect();
        assert_eq!(stored, expected, "broker {id}");
    }
}

fn read_metadata(directory: &Path) -> StoredMetadata {
    let metadata = StoredMetadata::read(&OsVfs, directory).unwrap();
    assert!(metadata.problems.is_empty(), "{:?}", metadata.problems);
    metadata
}

/// The whole metadata, as a snapshot.
fn encode_state(metadata: &StoredMetadata) -> Vec<u8> {
    let StoredMetadata { image, end, .. } = metadata;
    encode_snapshot(&StateSnapshot { state: image, end: *end, last_append_time: WallTime(0) })
        .unwrap()
}

/// The records of a snapshot. They stay encoded, because a decoder that loses a field would lose it
/// on both sides of a comparison.
fn snapshot_records(snapshot: Vec<u8>) -> BTreeSet<Bytes> {
    let batches = split_batches(snapshot.into()).map(Result::unwrap);
    let data = batches.filter(|batch| !batch.is_control());
    data.flat_map(|batch| batch.record_values()).map(Result::unwrap).collect()
}

fn formats() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats")
}

/// A temporary copy of the files of each release.
fn releases() -> Vec<TempDir> {
    let copy = |release: PathBuf| {
        let copy = TempDir::new().unwrap();
        copy_directory(&release, copy.path());
        copy
    };
    let releases: Vec<_> =
        fs::read_dir(formats()).unwrap().map(|entry| copy(entry.unwrap().path())).collect();
    assert!(!releases.is_empty());
    releases
}

#[test]
fn every_node_has_the_metadata_that_its_release_has_read() {
    for release in releases() {
        for node in STORED_NODES {
            let metadata = read_metadata(&release.path().join(node));
            assert!(metadata.snapshot_id.is_some() && is_repairing(&metadata.image), "{node}");

            let released = fs::read(release.path().join(format!("{node}.state"))).unwrap();
            let released = snapshot_records(released);
            let read = snapshot_records(encode_state(&metadata));
            let differences: Vec<_> = read.symmetric_difference(&released).collect();
            assert!(differences.is_empty(), "{node}: {differences:#?}");
        }
    }
}

#[test]
fn the_data_nodes_of_all_releases_have_their_records_and_count_as_cleanly_stopped() {
    for release in releases() {
        let root = release.path();
        let image = read_metadata(&root.join("controller")).image;

        for id in SURVIVORS {
            assert_has_records(root, &image, id, STORED_RECORDS);

            let read = |name| fs::read(broker_directory(root, id).join(name)).unwrap();
            let epoch = image.broker(id).unwrap().epoch;
            let file = read(clean_shutdown::FILE_NAME);
            assert_eq!(clean_shutdown::read_broker_epoch([Some(&file[..])]), Some(epoch));

            let file = read(ClosedReplicas::FILE_NAME);
            let closed = ClosedReplicas::decode(&file, epoch).expect("a readable list of replicas");
            assert_ne!(closed, ClosedReplicas::default());
            assert_eq!(closed.encode(epoch).as_bytes(), file);
        }
    }
}

#[test]
fn the_repairs_of_all_releases_are_completed() {
    for release in releases() {
        // The stored delay is an hour, so the repair cannot simply begin again.
        let mut cluster = Cluster::start_controller(release.path());
        cluster.wait_for("stored repair", is_repairing);
        for id in STORED_BROKERS {
            cluster.start_broker(id);
        }
        let image = cluster.wait_for("end of the repair", is_repaired);

        cluster.produce(STORED_RECORDS);
        cluster.shutdown();
        for id in STORED_BROKERS {
            assert_has_records(release.path(), &image, id, STORED_RECORDS + 1);
        }
    }
}

#[test]
#[ignore = "it adds files to the repository"]
fn write_the_files_of_this_version() {
    let version = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
    let target = formats().join(version);
    assert!(
        !target.exists(),
        "{} exists, and the files of a version never change",
        target.display()
    );

    let root = TempDir::new().unwrap();
    let mut cluster = Cluster::start_controller(root.path());
    for id in [SURVIVORS[0], SURVIVORS[1], DEAD] {
        cluster.start_broker(id);
    }
    let topic = CreatableTopic {
        name: TOPIC.into(),
        num_partitions: PARTITION_COUNT,
        replication_factor: 3,
        ..Default::default()
    };
    let created = send_create_topic(&connect(CONTROLLER).unwrap(), topic).unwrap();
    assert_eq!(created.error_code, ErrorCode::None);
    cluster.wait_for("topic", |image| image.topics().by_name(TOPIC).is_some());
    (0..STORED_RECORDS - 1).for_each(|offset| cluster.produce(offset));

    cluster.brokers.pop().unwrap().crash();
    cluster.start_broker_without_fetcher(RECEIVER);
    cluster.set_repair_delay(Duration::from_secs(5));
    cluster.wait_for("repair", is_repairing);
    cluster.set_repair_delay(Duration::from_secs(3600));

    // One partition has a new leader, so its log gets a second epoch.
    cluster.produce(STORED_RECORDS - 1);
    for node in STORED_NODES {
        wait_for("snapshot", || {
            let metadata = StoredMetadata::read(&OsVfs, &root.path().join(node)).ok()?;
            metadata.snapshot_id.filter(|_| is_repairing(&metadata.image))
        });
    }
    cluster.shutdown();

    for node in STORED_NODES {
        let state = encode_state(&read_metadata(&root.path().join(node)));
        copy_directory(&root.path().join(node), &target.join(node));
        fs::write(target.join(format!("{node}.state")), state).unwrap();
    }
}
