//! Starting nodes from directories of stock Kafka and from snapshots.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::clean_shutdown;
use quorate_controller::__private::bootstrap_records;
use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::startup;
use quorate_metadata::{Loader, MetadataImage, MetadataVersion, SnapshotLoader, decode_batch};
use quorate_node::disk::{DiskJob, DiskWorker};
use quorate_node::io::Address;
use quorate_protocol::records::{
    FeatureLevelRecord, MetadataRecord, PartitionRecord, TopicRecord, VersionedRecord,
};
use quorate_protocol::snapshot::{SnapshotHeader, SnapshotWriter};
use quorate_storage::vfs::{MemVfs, OpenMode, Vfs};
use quorate_storage::{LogConfig, MetadataLog};
use quorate_types::{
    BrokerEpoch, ControlRecord, DirectoryId, Epoch, ErrorCode, NodeId, Offset, OffsetAndEpoch,
    Uuid, VersionRange, Voter, VoterSet, WallTime,
};

use crate::fixtures::*;

fn copy_directory(disk: &MemVfs, from: &Path, to: &Path) {
    disk.create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(disk, &entry.path(), &target);
        } else {
            let file = disk.open(&target, OpenMode::Truncate).unwrap();
            file.write_at(0, &fs::read(entry.path()).unwrap()).unwrap();
            file.sync().unwrap();
        }
    }
    disk.sync_dir(to).unwrap();
}

/// A disk with a copy of a stock Kafka directory.
fn stock_disk(name: &str) -> MemVfs {
    let fixtures: PathBuf =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../quorate-storage/tests/fixtures");
    let disk = MemVfs::new();
    copy_directory(&disk, &fixtures.join(name), Path::new(METADATA_LOG_DIR));
    disk
}

/// The image of a disk's log, applied from its newest snapshot on.
fn image_of(disk: &MemVfs) -> (MetadataImage, Offset) {
    let config = LogConfig::default();
    let (log, recovered) =
        MetadataLog::open(Arc::new(disk.clone()), Path::new(METADATA_LOG_DIR), config).unwrap();
    let reader = log.reader();
    let mut loader = Loader::new(Default::default());
    let snapshot = recovered.latest_snapshot().unwrap();
    let mut file = SnapshotLoader::new(snapshot);
    let bytes = reader.open_snapshot(snapshot).unwrap().read_chunk(0, u64::MAX).unwrap();
    file.feed(bytes).unwrap();
    loader.load_snapshot(file.finish().unwrap()).unwrap();
    let mut from = snapshot.offset;
    while from < reader.end() {
        let batches = reader.read(from, usize::MAX).unwrap();
        let decoded: Vec<_> = batches.iter().map(|batch| decode_batch(batch).unwrap()).collect();
        from = decoded.last().unwrap().end;
        loader.apply_committed(&decoded).unwrap();
    }
    loader.update_leader_high_watermark(from);
    let mut published = None;
    loader.publish(&mut |_: &_, image: &MetadataImage, _| published = Some(image.clone())).unwrap();
    let image = published.unwrap();
    (image, from)
}

/// Controllers on copies of the stock directories of one cluster, with the addresses in the log.
fn stock_quorum(fixture: &str, ids: &[i32]) -> TestCluster {
    let mut cluster = TestCluster::empty();
    // The invariants have not seen how these logs were written.
    cluster.disable_invariants();
    for id in ids {
        let id = controller(*id);
        cluster.add_machine(id, stock_disk(&format!("{fixture}/node-{id}")), true);
    }
    add_voter_addresses(&mut cluster, controller(ids[0]));
    cluster
}

/// Maps the addresses of the voters in a machine's log to the machines.
fn add_voter_addresses(cluster: &mut TestCluster, id: NodeId) {
    let disk = Arc::new(cluster.disk(id).clone());
    let (_, found) =
        MetadataLog::open(disk, Path::new(METADATA_LOG_DIR), LogConfig::default()).unwrap();
    let voters = found.control.iter().rev().find_map(|(_, record)| match record {
        ControlRecord::Voters(voters) => Some(voters.clone()),
        _ => None,
    });
    for (id, voter) in voters.unwrap().iter() {
        if cluster.ids().contains(&id) {
            cluster.add_address(id, Address::from(&voter.endpoints[0]));
        }
    }
}

/// All images that a machine has published.
fn published_images(cluster: &TestCluster, id: NodeId) -> Vec<(Offset, MetadataImage)> {
    let images = cluster.events(id).iter().filter_map(|event| match event {
        KafkaEvent::Published(published) => Some((published.end, published.image.clone())),
        _ => None,
    });
    images.collect()
}

/// Asserts that two machines published equal images for the same end, and that there is such an
/// end.
fn assert_equal_images(cluster: &TestCluster, one: NodeId, other: NodeId) {
    let ones = published_images(cluster, one);
    let others = published_images(cluster, other);
    let mut common_ends = 0;
    for (end, image) in &ones {
        for (_, same) in others.iter().filter(|(other, _)| other == end) {
            assert_eq!(image, same, "{one} and {other} at {end}");
            common_ends += 1;
        }
    }
    assert!(common_ends > 0, "{one} and {other} published no common end");
}

fn assert_catches_up(cluster: &mut TestCluster, one: NodeId, other: NodeId) {
    let ends = |cluster: &TestCluster, id: NodeId| cluster.published(id).map(|p| p.end);
    let caught_up = cluster.run_until(Duration::from_secs(30), |cluster| {
        ends(cluster, one).is_some() && ends(cluster, one) == ends(cluster, other)
    });
    assert!(caught_up, "{other} does not catch up with {one}");
    assert_equal_images(cluster, one, other);
}

#[test]
fn a_quorum_starts_from_directories_of_stock_kafka() {
    for (fixture, ids) in [("dynamic-quorum", &[1, 3][..]), ("static-quorum", &[1, 3, 7])] {
        let mut cluster = stock_quorum(fixture, ids);
        let (expected, end) = image_of(&stock_disk(&format!("{fixture}/node-{}", ids[0])));
        ids.iter().for_each(|id| cluster.start(controller(*id)));
        let active = cluster.wait_until_ready();
        // The first image after the recovered log: the only new record is the start of the epoch.
        let later = published_images(&cluster, active).into_iter().find(|(later, _)| *later > end);
        assert_eq!(later.unwrap().1, expected, "{fixture}");
        for id in ids.iter().map(|id| controller(*id)) {
            assert_catches_up(&mut cluster, active, id);
        }
    }
}

#[test]
fn the_image_of_a_stock_log_equals_that_of_the_stock_snapshot() {
    let mut cluster = stock_quorum("dynamic-quorum", &[1, 3]);
    cluster.start(controller(1));
    cluster.start(controller(3));
    let active = cluster.wait_until_ready();
    let mut snapshot = SnapshotLoader::new(OffsetAndEpoch::new(1253, 3));
    let path = Path::new(METADATA_LOG_DIR)
        .join("__cluster_metadata-0/00000000000000001253-0000000003.checkpoint");
    let bytes = stock_disk("dynamic-quorum/node-1").read_all(&path, u64::MAX).unwrap();
    snapshot.feed(bytes.into()).unwrap();
    let expected = snapshot.finish().unwrap().image;
    let published = published_images(&cluster, active);
    let at_snapshot = published.iter().find(|(end, _)| *end == Offset(1253));
    assert_eq!(at_snapshot.unwrap().1, expected);
}

#[test]
fn a_log_that_starts_at_a_snapshot_is_loaded_from_it() {
    let mut cluster = stock_quorum("static-quorum", &[1, 3, 7]);
    cluster.add_machine(NodeId(5), stock_disk("static-quorum/node-5"), false);
    let bootstrap: Vec<Address> = [1, 3, 7].map(|id| address(controller(id))).to_vec();
    cluster.config(NodeId(5)).bootstrap_servers = bootstrap;
    for id in [1, 3, 7, 5] {
        cluster.start(NodeId(id));
    }
    for id in [5, 7] {
        let found = cluster.recovered_state(NodeId(id)).unwrap();
        assert_eq!(found.log_start, Offset(379), "of node {id}");
    }
    let active = cluster.wait_until_ready();
    // Broker 5 can register after the session of its former process has expired.
    assert!(cluster.image(active).unwrap().broker(NodeId(5)).is_some_and(|broker| !broker.fenced));
    assert_catches_up(&mut cluster, active, controller(7));
    assert_catches_up(&mut cluster, active, NodeId(5));
}

#[test]
fn a_loaded_snapshot_is_published_only_after_contact_with_a_leader() {
    let mut cluster = stock_quorum("static-quorum", &[7]);
    cluster.add_machine(NodeId(5), stock_disk("static-quorum/node-5"), false);
    cluster.config(NodeId(5)).bootstrap_servers = vec![address(controller(7))];
    for id in [5, 7] {
        cluster.start(NodeId(id));
    }
    // Without a majority the snapshot may be out of date.
    cluster.run_for(Duration::from_secs(10));
    for id in [5, 7] {
        assert!(cluster.image(NodeId(id)).is_none(), "node {id} has published an image");
    }
}

#[test]
fn an_empty_controller_and_a_new_broker_fetch_the_snapshot() {
    let mut cluster = stock_quorum("static-quorum", &[3, 7]);
    // Controller 2 has lost its files but has the same directory id. Controller 1 does not run.
    let cluster_id = "mTGiFOYvQA-l7MVmesF4UQ";
    let second = controller(2);
    let disk = MemVfs::new();
    format_disk_of(
        cluster_id,
        &disk,
        second,
        DirectoryId("lgMYX6PTrW0O_02sIX6Dqw".parse().unwrap()),
        None,
    );
    cluster.add_machine(second, disk, true);
    add_voter_addresses(&mut cluster, controller(7));

    let new = NodeId(9);
    let disk = MemVfs::new();
    format_disk_of(
        cluster_id,
        &disk,
        new,
        DirectoryId("zayyNKkzRSmbJhXeNMXVPg".parse().unwrap()),
        None,
    );
    cluster.add_machine(new, disk, false);

    let bootstrap: Vec<Address> = [3, 7].map(|id| address(controller(id))).to_vec();
    cluster.config(second).bootstrap_servers.clone_from(&bootstrap);
    cluster.config(new).bootstrap_servers = bootstrap;
    for id in [controller(3), controller(7), second, new] {
        cluster.start(id);
    }

    let active = cluster.wait_until_ready();
    assert_ne!(active, second, "a controller with an empty log cannot win");
    for id in [second, new] {
        assert_catches_up(&mut cluster, active, id);
        let files = cluster.disk(id).files();
        let snapshot = |(path, _): &(PathBuf, Vec<u8>)| {
            path.ends_with("00000000000000000379-0000000001.checkpoint")
        };
        assert!(files.iter().any(snapshot), "{id} has fetched no snapshot");
    }

    // The next process uses the snapshot too.
    cluster.kill(new);
    cluster.start(new);
    assert_eq!(cluster.recovered_state(new).unwrap().log_start, Offset(379));
    assert_catches_up(&mut cluster, active, new);
}

#[test]
fn a_snapshot_that_cannot_be_read_stops_the_node() {
    let mut cluster = stock_quorum("static-quorum", &[7]);
    let id = controller(7);
    cluster.start(id);
    cluster.disk(id).fail_reads_of(Some(".checkpoint"));
    assert!(cluster.run_until(TIMEOUT, |cluster| !cluster.is_running(id)));
    let fault = cluster.failure(id).unwrap().to_string();
    assert!(fault.contains("00000000000000000379-0000000001.checkpoint"), "{fault}");
}

#[test]
fn a_controller_that_lost_its_vote_does_not_start() {
    let mut cluster = stock_quorum("dynamic-quorum", &[1]);
    let path = Path::new(METADATA_LOG_DIR).join("__cluster_metadata-0/quorum-state");
    cluster.disk(controller(1)).remove(&path).unwrap();
    let error = cluster.try_start(controller(1)).unwrap_err().to_string();
    assert!(
        error.contains("quorum-state: the file is missing") && error.contains("epoch 3"),
        "{error}"
    );
}

#[test]
fn a_broker_that_lost_its_vote_starts_because_it_never_votes() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    cluster.kill(broker(1));
    let path = Path::new(METADATA_LOG_DIR).join("__cluster_metadata-0/quorum-state");
    cluster.disk(broker(1)).remove(&path).unwrap();
    cluster.start(broker(1));
    cluster.call(active, &create_topics_request(&["orders"])).unwrap();
    assert!(cluster.run_until(TIMEOUT, |cluster| cluster.has_topic(broker(1), "orders")));
}

#[test]
fn a_static_quorum_starts_and_restarts() {
    let mut cluster = TestCluster::empty();
    let ids = [1, 2, 3].map(controller);
    let voter = |id: &NodeId| {
        let voter = Voter {
            directory: None,
            endpoints: vec![endpoint(*id, "CONTROLLER")],
            kraft_versions: VersionRange { min: 0, max: 1 },
        };
        (*id, voter)
    };
    let voters: VoterSet = ids.iter().map(voter).collect();
    for id in ids.into_iter().chain([broker(1)]) {
        let disk = MemVfs::new();
        format_disk(&disk, id, DirectoryId(Uuid::from_bytes([id.0 as u8; 16])), None);
        cluster.add_machine(id, disk, id != broker(1));
        cluster.config(id).static_voters = Some(voters.clone());
        cluster.config(id).bootstrap_servers = ids.iter().map(|id| address(*id)).collect();
        cluster.start(id);
    }
    let active = cluster.wait_until_ready();
    let response = cluster.call(active, &create_topics_request(&["orders"])).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
    ids.into_iter().for_each(|id| cluster.kill(id));
    ids.into_iter().for_each(|id| cluster.start(id));
    let active = cluster.wait_until_ready();
    assert!(cluster.has_topic(active, "orders"));
}

#[test]
fn a_truncated_bootstrap_file_is_rejected_with_its_name() {
    let mut cluster = TestCluster::new(1, 0);
    let id = controller(1);
    cluster.kill(id);
    let path = Path::new(METADATA_LOG_DIR).join("bootstrap.checkpoint");
    let file = cluster.disk(id).open(&path, OpenMode::Write).unwrap();
    file.truncate(file.len().unwrap() - 10).unwrap();
    let error = cluster.try_start(id).unwrap_err().to_string();
    assert!(error.contains("/data/bootstrap.checkpoint"), "{error}");
}

#[test]
fn bootstrap_features_may_be_in_the_snapshot_before_the_log() {
    let disk = MemVfs::new();
    format_disk(&disk, controller(1), DirectoryId(Uuid::from_bytes([1; 16])), None);
    let dir = Path::new(METADATA_LOG_DIR);
    let records = startup::bootstrap_records(&disk, dir).unwrap();
    assert!(records.as_ref().is_some_and(|records| records.len() > 1));
    // Kafka 4.4 formats directories like this.
    let log = dir.join("__cluster_metadata-0");
    disk.create_dir_all(&log).unwrap();
    let snapshot = log.join("00000000000000000000-0000000000.checkpoint");
    disk.rename(&dir.join("bootstrap.checkpoint"), &snapshot).unwrap();
    assert_eq!(startup::bootstrap_records(&disk, dir).unwrap(), records);
}

/// A formatted controller with this `bootstrap.checkpoint`, not started.
fn write_bootstrap_file(cluster: &mut TestCluster, id: NodeId, file: &[u8]) {
    cluster.kill(id);
    let disk = cluster.disk(id);
    let path = Path::new(METADATA_LOG_DIR).join("bootstrap.checkpoint");
    let bootstrap = disk.open(&path, OpenMode::Truncate).unwrap();
    bootstrap.write_at(0, file).unwrap();
    bootstrap.sync().unwrap();
}

/// A snapshot file with these records.
fn encode_snapshot(records: &[VersionedRecord]) -> Vec<u8> {
    let header = SnapshotHeader::default();
    let values: Vec<_> = records.iter().map(|record| record.encode_frame().unwrap()).collect();
    let (mut writer, header) = SnapshotWriter::new(Epoch(0), &header, WallTime(0)).unwrap();
    let mut bytes = header.to_vec();
    for batch in values.chunks(1000) {
        bytes.extend_from_slice(&writer.encode_data_batch(WallTime(0), batch).unwrap());
    }
    bytes.extend_from_slice(&writer.finish(WallTime(0)).unwrap());
    bytes
}

/// The versions of the partitions' records in the log of a machine.
fn partition_record_versions(disk: &MemVfs) -> Vec<i16> {
    let config = LogConfig::default();
    let (log, _) =
        MetadataLog::open(Arc::new(disk.clone()), Path::new(METADATA_LOG_DIR), config).unwrap();
    let batches = log.reader().read(Offset::ZERO, usize::MAX).unwrap();
    let records = batches.iter().flat_map(|batch| decode_batch(batch).unwrap().records);
    records
        .filter(|record| matches!(record.data, MetadataRecord::Partition(_)))
        .map(|record| record.version)
        .collect()
}

#[test]
fn a_cluster_can_start_from_a_snapshot_that_stock_kafka_wrote() {
    let source = stock_disk("dynamic-quorum/node-3");
    let path = "__cluster_metadata-0/00000000000000001253-0000000003.checkpoint";
    let file = source.read_all(&Path::new(METADATA_LOG_DIR).join(path), 1 << 20).unwrap();
    let mut loader = SnapshotLoader::new(OffsetAndEpoch { offset: Offset(1253), epoch: Epoch(3) });
    loader.feed(file.clone().into()).unwrap();
    let expected = loader.finish().unwrap().image;
    assert!(expected.topics().iter().count() > 3);

    let id = controller(1);
    let mut cluster = TestCluster::new(1, 0);
    write_bootstrap_file(&mut cluster, controller(1), &file);
    cluster.start(id);
    cluster.wait_until_ready();
    let restored = cluster.image(id).unwrap();
    assert_eq!(restored.topics(), expected.topics());
    assert_eq!(restored.configs(), expected.configs());
    cluster.kill(id);
    let versions = partition_record_versions(cluster.disk(id));
    assert!(!versions.is_empty() && versions.iter().all(|version| *version == 2));
}

/// Bootstrap records with the default features and this many topics.
fn bootstrap_records_with_topics(count: u128) -> Vec<VersionedRecord> {
    let topics = (0..count).map(|number| VersionedRecord {
        version: 0,
        data: TopicRecord {
            name: format!("topic-{number}"),
            topic_id: Uuid::from_bytes((number + 100).to_be_bytes()),
            ..Default::default()
        }
        .into(),
    });
    let mut records = bootstrap_records(MetadataVersion::DEFAULT);
    records.extend(topics);
    records
}

#[test]
fn a_bootstrap_file_may_have_several_batches() {
    let mut cluster = TestCluster::new(1, 0);
    write_bootstrap_file(
        &mut cluster,
        controller(1),
        &encode_snapshot(&bootstrap_records_with_topics(25_000)),
    );
    cluster.start(controller(1));
    cluster.wait_until_ready();
    assert!(cluster.has_topic(controller(1), "topic-24999"));
}

#[test]
fn a_bootstrap_file_without_metadata_version_is_rejected() {
    let mut cluster = TestCluster::new(1, 0);
    let records = &bootstrap_records_with_topics(1)[1..];
    write_bootstrap_file(&mut cluster, controller(1), &encode_snapshot(records));
    let error = cluster.try_start(controller(1)).unwrap_err().to_string();
    assert!(error.contains("sets no metadata.version"), "{error}");
    assert!(error.contains("later release") && !error.contains("remove"), "{error}");
}

/// Features, and a partition of a topic that does not exist.
fn inconsistent_records() -> Vec<VersionedRecord> {
    let mut records = bootstrap_records(MetadataVersion::DEFAULT);
    records.push(VersionedRecord {
        version: 0,
        data: PartitionRecord { topic_id: Uuid::from_bytes([9; 16]), ..Default::default() }.into(),
    });
    records
}

#[test]
fn a_controller_that_cannot_become_active_stops_with_the_reason() {
    let id = controller(1);
    let mut cluster = TestCluster::new(1, 0);
    write_bootstrap_file(&mut cluster, id, &encode_snapshot(&inconsistent_records()));
    cluster.start(id);
    cluster.run_for(Duration::from_secs(10));
    let fault = cluster.failure(id).unwrap().to_string();
    assert!(fault.starts_with("cannot become active in epoch 1: "), "{fault}");
}

#[test]
fn no_cluster_starts_with_inconsistent_bootstrap_records() {
    let disk = MemVfs::new();
    let voters = VoterSet::of_ids([1]);
    format_disk(&disk, controller(1), DirectoryId(Uuid::from_bytes([1; 16])), Some(voters));
    let dir = Path::new(METADATA_LOG_DIR);
    let (_, recovered) = MetadataLog::open(Arc::new(disk), dir, LogConfig::default()).unwrap();
    let consistent = bootstrap_records(MetadataVersion::DEFAULT);
    startup::check_bootstrap_records(dir, &recovered, &consistent).unwrap();
    let result = startup::check_bootstrap_records(dir, &recovered, &inconsistent_records());
    let error = result.unwrap_err().to_string();
    assert!(error.contains("PartitionRecord"), "{error}");
}

#[test]
fn a_cluster_with_newer_features_can_be_joined_but_not_created() {
    let newer = FeatureLevelRecord {
        name: "metadata.version".into(),
        feature_level: MetadataVersion::LATEST.level() + 1,
        ..Default::default()
    };
    let newer = [VersionedRecord { version: 0, data: newer.into() }];
    let voter = Voter {
        directory: Some(DirectoryId(Uuid::from_bytes([1; 16]))),
        endpoints: vec![endpoint(controller(1), "CONTROLLER")],
        kraft_versions: VersionRange { min: 0, max: 1 },
    };
    let voters = VoterSet::default().with_voter(controller(1), voter);
    for (voters, creates_cluster) in [(Some(voters), true), (None, false)] {
        let disk = MemVfs::new();
        format_disk(&disk, controller(1), DirectoryId(Uuid::from_bytes([1; 16])), voters);
        let dir = Path::new(METADATA_LOG_DIR);
        let (_, recovered) = MetadataLog::open(Arc::new(disk), dir, LogConfig::default()).unwrap();
        let checked = startup::check_bootstrap_records(dir, &recovered, &newer);
        assert_eq!(checked.is_err(), creates_cluster, "{checked:?}");
    }
}

#[test]
fn a_single_controller_keeps_acknowledged_records_after_restarts() {
    let (mut cluster, only) = TestCluster::running(1, 1);
    for round in 0..5 {
        let topic = format!("topic-{round}");
        let response = cluster.call(only, &create_topics_request(&[&topic])).unwrap();
        assert_eq!(first_topic_error(&response), ErrorCode::None);
        cluster.kill(only);
        cluster.start(only);
        cluster.wait_until_ready();
        for earlier in 0..=round {
            assert!(cluster.has_topic(only, &format!("topic-{earlier}")));
        }
    }
}

#[test]
fn the_clean_shutdown_file_is_read_once() {
    let disk = MemVfs::new();
    let dir = Path::new(METADATA_LOG_DIR);
    let open = || MetadataLog::open(Arc::new(disk.clone()), dir, LogConfig::default());
    let take_file = || startup::take_previous_broker_epoch(&disk, dir).unwrap();
    let epoch = BrokerEpoch(42);
    let mut worker = DiskWorker::for_observer(open().unwrap().0);
    worker.execute_jobs(vec![DiskJob::WriteOnClose {
        name: clean_shutdown::FILE_NAME,
        content: clean_shutdown::encode_broker_epoch(epoch).into(),
    }]);
    worker.close().unwrap();
    assert_eq!(take_file(), Some(epoch));
    assert_eq!(take_file(), None);

    DiskWorker::for_observer(open().unwrap().0).close().unwrap();
    assert_eq!(take_file(), None, "there was no controlled shutdown");
}
