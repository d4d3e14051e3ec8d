//! Helpers of the tests: log directories that Apache Kafka has written, and batches.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::batch::{BatchView, encode_control_batch, encode_data_batch};
use quorate_protocol::snapshot::{SnapshotHeader, SnapshotWriter};
use quorate_storage::vfs::{MemVfs, OpenMode, Vfs};
use quorate_storage::{LogConfig, LogReader, MetadataLog, RecoveredState, StorageError};
use quorate_types::{ControlRecord, Epoch, KRaftVersion, NodeId, Offset, VoterSet, WallTime};

/// The log directory on simulated disks.
pub const LOG_DIR: &str = "/data";

/// Log directories of Apache Kafka that contain a log.
pub const FIXTURES: [&str; 7] = [
    "dynamic-quorum/broker-4-dir-1",
    "dynamic-quorum/node-1",
    "dynamic-quorum/node-3",
    "static-quorum/node-1",
    "static-quorum/node-3",
    "static-quorum/node-5",
    "static-quorum/node-7",
];

pub fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// A simulated disk with a synced copy of a fixture.
pub fn load_fixture(name: &str) -> MemVfs {
    let disk = MemVfs::new();
    copy_dir(&disk, &fixture_path(name), Path::new(LOG_DIR));
    disk
}

fn copy_dir(disk: &MemVfs, from: &Path, to: &Path) {
    disk.create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(disk, &entry.path(), &target);
        } else {
            write_file(disk, &target, &fs::read(entry.path()).unwrap());
        }
    }
    disk.sync_dir(to).unwrap();
}

/// Writes a file, durably.
pub fn write_file(disk: &MemVfs, path: &Path, bytes: &[u8]) {
    let file = disk.open(path, OpenMode::Truncate).unwrap();
    file.write_at(0, bytes).unwrap();
    file.sync().unwrap();
    disk.sync_dir(path.parent().unwrap()).unwrap();
}

pub fn read_file(disk: &MemVfs, path: &Path) -> Vec<u8> {
    disk.read_all(path, u64::MAX).unwrap()
}

pub fn remove_file(disk: &MemVfs, path: &Path) {
    disk.remove(path).unwrap();
    disk.sync_dir(path.parent().unwrap()).unwrap();
}

/// The path of a file in the metadata log's directory.
pub fn log_path(name: &str) -> PathBuf {
    Path::new(LOG_DIR).join("__cluster_metadata-0").join(name)
}

pub fn segment_path(base: i64) -> PathBuf {
    log_path(&format!("{base:020}.log"))
}

/// The names of the files in the metadata log's directory.
pub fn file_names(disk: &MemVfs) -> Vec<String> {
    let dir = log_path("");
    let entries = disk.list(&dir).unwrap();
    entries.into_iter().map(|entry| entry.name).collect()
}

pub fn open_log(disk: &MemVfs) -> Result<(MetadataLog, RecoveredState), StorageError> {
    open_log_with(disk, LogConfig::default())
}

/// Segments contain only a few batches.
pub fn small_segments() -> LogConfig {
    let mut config = LogConfig::default();
    config.segment_bytes = 300;
    config
}

pub fn open_log_with(
    disk: &MemVfs,
    config: LogConfig,
) -> Result<(MetadataLog, RecoveredState), StorageError> {
    MetadataLog::open(Arc::new(disk.clone()), Path::new(LOG_DIR), config)
}

/// A data batch of `count` records.
pub fn batch(base: i64, epoch: i32, count: usize) -> Bytes {
    let values: Vec<Bytes> =
        (0..count).map(|index| Bytes::from(format!("value {}", base + index as i64))).collect();
    encode_data_batch(Offset(base), Epoch(epoch), WallTime(base), &values).unwrap()
}

/// The control batch at the start of an epoch.
pub fn leader_change_batch(base: i64, epoch: i32) -> Bytes {
    let record = ControlRecord::LeaderChange {
        leader: NodeId(1),
        voters: vec![NodeId(1)],
        granting: vec![NodeId(1)],
    };
    encode_control_batch(Offset(base), Epoch(epoch), WallTime(base), &[record]).unwrap()
}

/// The content of a snapshot, with or without voters.
pub fn snapshot_content(epoch: i32, voters: Option<VoterSet>) -> Bytes {
    snapshot_content_at(WallTime(77), epoch, voters)
}

/// The same with the time of its last record.
pub fn snapshot_content_at(time: WallTime, epoch: i32, voters: Option<VoterSet>) -> Bytes {
    let header = SnapshotHeader {
        last_contained_log_timestamp: time,
        quorum: voters.map(|voters| (KRaftVersion::DYNAMIC, voters)),
        epochs: Vec::new(),
        recoveries: Vec::new(),
    };
    let (mut writer, header) = SnapshotWriter::new(Epoch(epoch), &header, WallTime(80)).unwrap();
    let data = writer.encode_data_batch(WallTime(80), &[Bytes::from_static(b"state")]).unwrap();
    let footer = writer.finish(WallTime(80)).unwrap();
    Bytes::from([header, data, footer].concat())
}

/// All batches of a log.
pub fn read_all_batches(reader: &LogReader) -> Vec<BatchView> {
    let mut from = reader.start();
    let mut all = Vec::new();
    loop {
        let batches = reader.read(from, 1000).unwrap();
        let Some(last) = batches.last() else {
            return all;
        };
        from = last.end_offset();
        all.extend(batches);
    }
}

/// The bytes of all batches.
pub fn concat_batches(batches: &[BatchView]) -> Vec<u8> {
    batches.iter().flat_map(|batch| batch.bytes().to_vec()).collect()
}
