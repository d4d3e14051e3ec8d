//! Every node writes snapshots, deletes the log before them, and serves them to followers that are
//! behind.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::ReplicatedState as _;
use quorate_kafka_node::codec::KafkaCodec;
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::{
    LoadedSnapshot, MetadataImage, MetadataStateMachine, SnapshotLoader, decode_batch,
};
use quorate_node::disk::{DiskDone, DiskJob, DiskWorker, DiskWrite};
use quorate_node::events::NodeEvent;
use quorate_node::replica::Codec;
use quorate_node::snapshots::{SnapshotConfig, SnapshotProgress, SnapshotStep};
use quorate_protocol::batch::{BatchView, encode_data_batch};
use quorate_protocol::snapshot::{SnapshotHeader, SnapshotWriter};
use quorate_raft::DiskSeq;
use quorate_storage::vfs::{MemVfs, OpenMode, Vfs};
use quorate_storage::{LogConfig, LogReader, MetadataLog, Retention};
use quorate_types::{
    DirectoryId, Epoch, ErrorCode, KRaftVersion, NodeId, Offset, OffsetAndEpoch, Uuid, VoterSet,
    WallTime,
};

use crate::fixtures::*;

/// Writes a snapshot after every few topics and deletes the log before it soon after.
fn frequent_snapshots() -> SnapshotConfig {
    let mut snapshots = SnapshotConfig::default();
    snapshots.max_bytes_between_snapshots = 4096;
    snapshots.clean_every = Duration::from_secs(2);
    snapshots.retention = Retention::new(Some(1), None);
    snapshots
}

/// The same without deleting anything.
fn snapshots_without_deletion() -> SnapshotConfig {
    let mut snapshots = frequent_snapshots();
    snapshots.retention = Retention::new(None, None);
    snapshots
}

/// A running cluster whose nodes write snapshots with this configuration.
fn start_cluster(controllers: i32, brokers: i32, snapshots: &SnapshotConfig) -> TestCluster {
    let mut cluster = TestCluster::new(controllers, brokers);
    let ids = cluster.ids();
    for id in &ids {
        cluster.kill(*id);
        cluster.config(*id).snapshot_config = snapshots.clone();
        cluster.config(*id).controller.max_idle_interval = None;
        cluster.config(*id).log_config.segment_bytes = 2048;
    }
    ids.into_iter().for_each(|id| cluster.start(id));
    cluster.wait_until_ready();
    cluster
}

fn create_numbered_topics(cluster: &mut TestCluster, topics: std::ops::Range<usize>) {
    for number in topics {
        let active = cluster.wait_until_ready();
        let response = cluster.call(active, &create_topics_request(&[&format!("topic-{number}")]));
        assert_eq!(first_topic_error(&response.unwrap()), ErrorCode::None);
    }
}

/// The end offsets of the snapshots that a machine has reported.
fn written_snapshots(cluster: &TestCluster, id: NodeId) -> Vec<OffsetAndEpoch> {
    let snapshot = |event: &KafkaEvent| match event {
        KafkaEvent::Node(NodeEvent::SnapshotWritten { id }) => Some(*id),
        _ => None,
    };
    cluster.events(id).iter().filter_map(snapshot).collect()
}

fn log_start(cluster: &TestCluster, id: NodeId) -> Offset {
    cluster.raft(id).unwrap().log_start()
}

fn has_deleted_records(cluster: &TestCluster) -> bool {
    cluster.ids().iter().all(|id| log_start(cluster, *id) > Offset(0))
}

/// Waits until all nodes have published everything; all images are then equal.
fn assert_all_catch_up(cluster: &mut TestCluster) {
    let all_published = |cluster: &TestCluster| {
        let ends = cluster.ids().into_iter().map(|id| Some(cluster.published(id)?.end));
        let ends: Vec<_> = ends.collect();
        ends.iter().all(|end| end.is_some() && *end == ends[0])
    };
    assert!(cluster.run_until(Duration::from_secs(20), all_published), "a node does not catch up");
    let images: Vec<&MetadataImage> =
        cluster.ids().iter().map(|id| cluster.image(*id).unwrap()).collect();
    assert!(images.iter().all(|image| *image == images[0]));
}

/// Opens the log of a stopped machine.
fn open_log(cluster: &TestCluster, id: NodeId) -> LogReader {
    let disk = Arc::new(cluster.disk(id).clone());
    let (log, _) =
        MetadataLog::open(disk, Path::new(METADATA_LOG_DIR), LogConfig::default()).unwrap();
    log.reader()
}

fn batches(reader: &LogReader) -> Vec<BatchView> {
    let mut batches: Vec<BatchView> = Vec::new();
    loop {
        let from = batches.last().map_or(reader.start(), BatchView::end_offset);
        if from >= reader.end() {
            return batches;
        }
        batches.extend(reader.read(from, 1 << 20).unwrap());
    }
}

fn load_snapshot(reader: &LogReader, id: OffsetAndEpoch) -> LoadedSnapshot {
    let file = reader.open_snapshot(id).unwrap();
    let mut loader = SnapshotLoader::new(id);
    loader.feed(file.read_chunk(0, u64::MAX).unwrap()).unwrap();
    loader.finish().unwrap()
}

#[test]
fn every_node_writes_snapshots_that_equal_the_log_up_to_their_id() {
    let mut cluster = start_cluster(3, 2, &snapshots_without_deletion());
    create_numbered_topics(&mut cluster, 0..60);

    let first = cluster.active_controller().unwrap();
    cluster.kill(first);
    cluster.wait_until_ready();
    cluster.start(first);

    create_numbered_topics(&mut cluster, 60..120);
    assert_all_catch_up(&mut cluster);
    cluster.run_for(Duration::from_secs(1));

    for id in cluster.ids() {
        let voters = cluster.raft(id).unwrap().voters().clone();
        let written = written_snapshots(&cluster, id);
        assert!(written.len() >= 3, "{id} wrote {written:?}");

        cluster.kill(id);
        let reader = open_log(&cluster, id);
        let batches = batches(&reader);
        for id in written {
            let snapshot = load_snapshot(&reader, id);
            let contained = batches.iter().filter(|batch| batch.end_offset() <= id.offset);
            let mut image = MetadataImage::default();
            for batch in contained.clone() {
                let batch = decode_batch(batch).unwrap();
                for (n, record) in batch.records.iter().enumerate() {
                    MetadataStateMachine::apply(&mut image, record, batch.base + n as i64).unwrap();
                }
            }
            assert!(snapshot.image == image, "{id}");

            let last = contained.last().unwrap();
            assert_eq!(id.offset, last.end_offset(), "the snapshot ends with a batch");
            assert_eq!(id.epoch, last.epoch());
            assert_eq!(snapshot.header.last_contained_log_timestamp, last.timestamp());
            let quorum = Some((KRaftVersion::DYNAMIC, voters.clone()));
            assert_eq!(snapshot.header.quorum, quorum);
        }
    }
}

#[test]
fn nodes_restart_from_a_snapshot_after_the_log_before_it_is_deleted() {
    let mut cluster = start_cluster(3, 1, &frequent_snapshots());
    create_numbered_topics(&mut cluster, 0..40);
    assert!(cluster.run_until(Duration::from_secs(10), has_deleted_records));
    let before = cluster.ids();
    for id in &before {
        cluster.kill(*id);
    }
    for id in before {
        cluster.start(id);
        let recovered = cluster.recovered_state(id).unwrap();
        assert!(recovered.log_start > Offset(0));
        assert_eq!(recovered.snapshots.len(), 1, "older snapshots are deleted");
    }
    cluster.wait_until_ready();
    create_numbered_topics(&mut cluster, 40..41);
    assert_all_catch_up(&mut cluster);
    let active = cluster.active_controller().unwrap();
    assert!((0..41).all(|number| cluster.has_topic(active, &format!("topic-{number}"))));

    let is_loaded =
        |it: &KafkaEvent| matches!(it, KafkaEvent::Node(NodeEvent::SnapshotLoaded { .. }));
    assert!(cluster.events(controller(1)).iter().any(is_loaded));
}

#[test]
fn a_controller_writes_no_snapshot_before_it_has_loaded_the_whole_log() {
    let mut never = snapshots_without_deletion();
    never.max_bytes_between_snapshots = 0;
    let mut cluster = start_cluster(1, 1, &never);
    // More than one round applies.
    for request in 0..10 {
        let names: Vec<String> = (0..200).map(|topic| format!("{request}-{topic}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let response = cluster.call(controller(1), &create_topics_request(&names));
        assert_eq!(first_topic_error(&response.unwrap()), ErrorCode::None);
    }
    let loaded = cluster.published(controller(1)).unwrap().end;
    cluster.kill(controller(1));
    cluster.config(controller(1)).snapshot_config = snapshots_without_deletion();
    cluster.start(controller(1));
    create_numbered_topics(&mut cluster, 0..1);
    cluster.run_for(Duration::from_secs(1));
    let first = written_snapshots(&cluster, controller(1))[0];
    assert!(first.offset >= loaded, "{first} before {loaded}");
}

#[test]
fn bytes_applied_as_leader_count_towards_the_next_snapshot() {
    let mut rarely = snapshots_without_deletion();
    rarely.max_bytes_between_snapshots = 8_000;
    let mut cluster = start_cluster(3, 1, &rarely);
    create_numbered_topics(&mut cluster, 0..20);
    let first = cluster.active_controller().unwrap();
    assert!(written_snapshots(&cluster, first).is_empty(), "too early");
    let others: Vec<NodeId> = (1..=3).map(controller).filter(|id| *id != first).collect();
    for id in &others {
        cluster.kill(*id);
    }
    let has_resigned = |cluster: &TestCluster| cluster.active_controller() != Some(first);
    assert!(cluster.run_until(Duration::from_secs(10), has_resigned));
    for id in &others {
        cluster.start(*id);
    }
    cluster.wait_until_ready();
    create_numbered_topics(&mut cluster, 20..60);
    cluster.run_for(Duration::from_secs(1));
    let ends = |cluster: &TestCluster, id: NodeId| -> Vec<i64> {
        written_snapshots(cluster, id).iter().map(|id| id.offset.0).collect()
    };
    // All nodes count the same bytes, also restarted ones. The number of batches per image differs
    // a little.
    let resigned = ends(&cluster, first);
    let other = ends(&cluster, others[0]);
    assert_eq!(resigned.len(), other.len(), "{resigned:?} {other:?}");
    assert!(!resigned.is_empty());
    assert!((resigned[0] - other[0]).abs() <= 4, "{resigned:?} {other:?}");
}

/// A newly formatted machine with a directory id of its own.
fn add_formatted(cluster: &mut TestCluster, id: NodeId, directory: u8) {
    let disk = MemVfs::new();
    format_disk(&disk, id, DirectoryId(Uuid::from_bytes([directory; 16])), None);
    let template = cluster.config(controller(1));
    let bootstrap = template.bootstrap_servers.clone();
    let snapshots = template.snapshot_config.clone();
    cluster.add_machine(id, disk, id < broker(0));
    let config = cluster.config(id);
    config.bootstrap_servers = bootstrap;
    config.snapshot_config = snapshots;
    config.controller.max_idle_interval = None;
}

#[test]
fn a_late_node_catches_up_with_an_idle_quorum_through_a_snapshot() {
    let mut cluster = start_cluster(3, 1, &frequent_snapshots());
    create_numbered_topics(&mut cluster, 0..40);
    assert!(cluster.run_until(Duration::from_secs(10), has_deleted_records));
    cluster.run_for(Duration::from_secs(3));
    let active = cluster.wait_until_ready();
    let raft = |cluster: &TestCluster, id: NodeId| {
        let raft = cluster.raft(id).unwrap();
        (raft.log_end(), raft.high_watermark())
    };
    let end = raft(&cluster, active);
    // An observer that is a controller sends no heartbeats.
    let late = controller(7);
    add_formatted(&mut cluster, late, 7);
    cluster.start(late);
    let installed = |cluster: &TestCluster| log_start(cluster, late) > Offset(0);
    assert!(cluster.run_until(Duration::from_secs(5), installed));
    assert_eq!(raft(&cluster, active), end, "the leader appended nothing");
    let has_caught_up = |cluster: &TestCluster| raft(cluster, late).0 >= end.0;
    assert!(cluster.run_until(FRAME_DELAY * 20, has_caught_up));
    assert_all_catch_up(&mut cluster);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_damaged_snapshot_of_the_leader_does_not_stop_its_followers() {
    let mut cluster = start_cluster(3, 1, &frequent_snapshots());
    create_numbered_topics(&mut cluster, 0..40);
    assert!(cluster.run_until(Duration::from_secs(10), has_deleted_records));
    cluster.run_for(Duration::from_secs(3));
    let active = cluster.wait_until_ready();
    let disk = cluster.disk(active).clone();
    for (path, bytes) in disk.files() {
        if path.extension().is_some_and(|kind| kind == "checkpoint") {
            let file = disk.open(&path, OpenMode::Write).unwrap();
            let middle = bytes.len() / 2;
            file.write_at(middle as u64, &[!bytes[middle]]).unwrap();
        }
    }
    let late = controller(7);
    add_formatted(&mut cluster, late, 7);
    cluster.start(late);
    cluster.run_for(Duration::from_secs(3));
    assert_eq!(cluster.failure(late), None);
    let warnings = cluster.events(late).iter().filter(
        |event| matches!(event, KafkaEvent::Node(NodeEvent::Warning(text)) if text.contains("is damaged at")),
    );
    assert_eq!(warnings.count(), 1);
    // The next snapshot of the leader is not damaged.
    create_numbered_topics(&mut cluster, 40..80);
    assert_all_catch_up(&mut cluster);
}

#[test]
fn a_new_broker_and_a_wiped_voter_catch_up_through_a_snapshot() {
    let mut cluster = start_cluster(3, 1, &frequent_snapshots());
    create_numbered_topics(&mut cluster, 0..40);
    assert!(cluster.run_until(Duration::from_secs(10), has_deleted_records));
    let active = cluster.wait_until_ready();
    let wiped = if active == controller(1) { controller(2) } else { controller(1) };
    cluster.kill(wiped);
    // With another directory id the node is an observer.
    add_formatted(&mut cluster, wiped, 9);
    add_formatted(&mut cluster, broker(2), 8);
    cluster.start(wiped);
    cluster.start(broker(2));
    cluster.wait_until_ready();
    create_numbered_topics(&mut cluster, 40..42);
    assert_all_catch_up(&mut cluster);
    for late in [wiped, broker(2)] {
        assert!(log_start(&cluster, late) > Offset(0), "{late} replayed the log");
        let raft = cluster.raft(late).unwrap();
        assert!(!raft.is_voter(), "{late}");
    }
}

#[test]
fn a_broker_that_is_far_behind_replaces_its_log_by_a_snapshot() {
    let mut cluster = start_cluster(1, 2, &frequent_snapshots());
    create_numbered_topics(&mut cluster, 0..2);
    assert_all_catch_up(&mut cluster);
    let stopped = broker(2);
    let old_end = cluster.raft(stopped).unwrap().log_end();
    cluster.kill(stopped);
    create_numbered_topics(&mut cluster, 2..40);
    let dropped = |cluster: &TestCluster| log_start(cluster, controller(1)) > old_end;
    assert!(cluster.run_until(Duration::from_secs(10), dropped));
    cluster.start(stopped);
    cluster.wait_until_ready();
    assert_all_catch_up(&mut cluster);
    assert!(log_start(&cluster, stopped) > old_end);
    // The broker continues with the log and writes its own snapshots.
    let own = written_snapshots(&cluster, stopped).len();
    create_numbered_topics(&mut cluster, 40..100);
    assert_all_catch_up(&mut cluster);
    cluster.run_for(Duration::from_secs(1));
    assert!(written_snapshots(&cluster, stopped).len() > own);
}

#[test]
fn snapshots_are_written_by_age_and_never_if_both_triggers_are_off() {
    let mut by_age = snapshots_without_deletion();
    by_age.max_bytes_between_snapshots = 0;
    by_age.max_interval = Duration::from_secs(10);
    let mut cluster = start_cluster(1, 1, &by_age);
    create_numbered_topics(&mut cluster, 0..1);
    let none: Vec<OffsetAndEpoch> = Vec::new();
    assert_eq!(written_snapshots(&cluster, controller(1)), none, "too early");
    cluster.run_for(Duration::from_secs(11));
    assert_eq!(written_snapshots(&cluster, controller(1)), none, "nothing was published");
    create_numbered_topics(&mut cluster, 1..3);
    cluster.run_for(Duration::from_secs(1));
    for id in cluster.ids() {
        assert_eq!(written_snapshots(&cluster, id).len(), 1, "{id}");
    }

    let mut never = snapshots_without_deletion();
    never.max_bytes_between_snapshots = 0;
    never.max_interval = Duration::ZERO;
    let mut cluster = start_cluster(1, 1, &never);
    create_numbered_topics(&mut cluster, 0..30);
    cluster.run_for(Duration::from_secs(30));
    create_numbered_topics(&mut cluster, 30..31);
    for id in cluster.ids() {
        assert_eq!(written_snapshots(&cluster, id), none, "{id}");
    }
}

/// A worker on a log of three records.
fn worker(disk: &MemVfs) -> DiskWorker {
    let disk = Arc::new(disk.clone());
    let (log, _) =
        MetadataLog::open(disk, Path::new(METADATA_LOG_DIR), LogConfig::default()).unwrap();
    let mut worker = DiskWorker::new(log);
    let done = worker.execute_jobs((0..3).map(append).collect());
    assert!(matches!(done[..], [DiskDone::Durable { .. }]));
    worker
}

fn append(n: i64) -> DiskJob {
    let values = [Bytes::from_static(b"record")];
    let batch = encode_data_batch(Offset(n), Epoch(1), WallTime(5), &values).unwrap();
    DiskJob::Write { seq: DiskSeq(n as u64 + 1), op: DiskWrite::Append { batches: vec![batch] } }
}

const SNAPSHOT_ID: OffsetAndEpoch = OffsetAndEpoch { offset: Offset(3), epoch: Epoch(1) };

/// The content of an empty image's snapshot.
fn begin() -> SnapshotStep {
    let header = SnapshotHeader {
        last_contained_log_timestamp: WallTime(5),
        quorum: Some((KRaftVersion::DYNAMIC, VoterSet::default())),
        epochs: Vec::new(),
        recoveries: Vec::new(),
    };
    let image = MetadataImage::default();
    SnapshotStep::Begin(
        KafkaCodec::snapshot_content(image, &header, SNAPSHOT_ID, WallTime(9)).unwrap(),
    )
}

fn begin_and_complete(worker: &mut DiskWorker) {
    assert_eq!(step(worker, begin()), Ok(SnapshotProgress::Written));
    let next = std::iter::repeat_with(|| step(worker, SnapshotStep::NextBatch).unwrap());
    let last = next.into_iter().find(|progress| *progress != SnapshotProgress::Written);
    assert_eq!(last, Some(SnapshotProgress::Complete));
}

fn step(worker: &mut DiskWorker, step: SnapshotStep) -> Result<SnapshotProgress, String> {
    match worker.execute_jobs(vec![DiskJob::Snapshot { id: SNAPSHOT_ID, step }]).remove(0) {
        DiskDone::Snapshot { id: SNAPSHOT_ID, result } => result.map_err(|error| error.to_string()),
        other => panic!("{other:?}"),
    }
}

fn partial_files(disk: &MemVfs) -> usize {
    let is_part = |path: &Path| path.extension().is_some_and(|extension| extension == "part");
    disk.files().iter().filter(|(path, _)| is_part(path)).count()
}

#[test]
fn a_snapshot_that_cannot_be_written_does_not_affect_the_log() {
    let disk = MemVfs::new();
    let mut worker = worker(&disk);
    assert_eq!(step(&mut worker, begin()), Ok(SnapshotProgress::Written));
    let error = step(&mut worker, SnapshotStep::Finish).unwrap_err();
    assert!(error.contains(".checkpoint"), "{error}");
    let after = step(&mut worker, SnapshotStep::NextBatch);
    assert_eq!(after, Ok(SnapshotProgress::Obsolete));
    assert_eq!(partial_files(&disk), 0, "no leftovers");

    step(&mut worker, begin()).unwrap();
    disk.set_space_left(Some(0));
    step(&mut worker, SnapshotStep::NextBatch).unwrap_err();
    disk.set_space_left(None);
    assert_eq!(partial_files(&disk), 0, "no leftovers");
    let done = worker.execute_jobs(vec![append(3)]);
    assert!(matches!(done[..], [DiskDone::Durable { .. }]), "{done:?}");
}

#[test]
fn a_snapshot_is_not_written_twice_or_after_a_newer_one() {
    let disk = MemVfs::new();
    let mut worker = worker(&disk);
    begin_and_complete(&mut worker);
    let size = partial_file_bytes(&disk);
    let published = step(&mut worker, SnapshotStep::Finish);
    assert_eq!(published, Ok(SnapshotProgress::Published { size }));
    let again = step(&mut worker, begin());
    assert_eq!(again, Ok(SnapshotProgress::Obsolete));
    assert_eq!(partial_files(&disk), 0);
}

fn partial_file_bytes(disk: &MemVfs) -> u64 {
    let files: BTreeMap<_, _> = disk.files().into_iter().collect();
    let part = files.iter().find(|(path, _)| path.to_string_lossy().ends_with(".part"));
    part.unwrap().1.len() as u64
}

#[test]
fn a_snapshot_from_the_leader_cancels_the_one_being_written() {
    let disk = MemVfs::new();
    let mut worker = worker(&disk);
    step(&mut worker, begin()).unwrap();
    let id = OffsetAndEpoch::new(10, 1);
    let header =
        SnapshotHeader { last_contained_log_timestamp: WallTime(5), ..SnapshotHeader::default() };
    let (writer, first) = SnapshotWriter::new(id.epoch, &header, WallTime(9)).unwrap();
    let last = writer.finish(WallTime(9)).unwrap();
    let bytes = Bytes::from([first, last].concat());
    let write = |n, op| DiskJob::Write { seq: DiskSeq(n), op };
    let chunk = DiskWrite::SnapshotChunk { id, position: 0, bytes };
    let install = DiskWrite::InstallSnapshot { id };
    let done = worker.execute_jobs(vec![write(4, chunk), write(5, install)]);
    assert!(matches!(done[..], [DiskDone::Installed { .. }]), "{done:?}");
    assert_eq!(step(&mut worker, SnapshotStep::NextBatch), Ok(SnapshotProgress::Obsolete));
    assert_eq!(
        step(&mut worker, begin()),
        Ok(SnapshotProgress::Obsolete),
        "the snapshot ends before the log starts"
    );
    assert_eq!(partial_files(&disk), 0);
}

#[test]
fn reads_of_deleted_records_return_nothing() {
    let disk = MemVfs::new();
    let mut worker = worker(&disk);
    begin_and_complete(&mut worker);
    step(&mut worker, SnapshotStep::Finish).unwrap();
    drop(worker);
    let files = Arc::new(disk.clone());
    let (log, _) =
        MetadataLog::open(files, Path::new(METADATA_LOG_DIR), LogConfig::default()).unwrap();
    log.cleaner().delete_before_snapshot(SNAPSHOT_ID).unwrap();
    let mut worker = DiskWorker::new(log);
    let read = DiskJob::Read { token: 1, from: Offset(1), end: Offset(3), max_bytes: 1 << 20 };
    match worker.execute_jobs(vec![read]).remove(0) {
        DiskDone::Read { result, .. } => assert!(result.unwrap().is_empty()),
        other => panic!("{other:?}"),
    }
}
