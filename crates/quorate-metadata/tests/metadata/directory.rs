//! The metadata in a log directory is read without changing it, also while a node is running on it.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_metadata::directory::StoredMetadata;
use quorate_protocol::batch::encode_data_batch;
use quorate_protocol::records::{FeatureLevelRecord, MetadataRecord, VersionedRecord};
use quorate_storage::vfs::{MemVfs, OpenMode, Vfs};
use quorate_storage::{LogConfig, MetadataLog, StorageError};
use quorate_types::{Epoch, Offset, OffsetAndEpoch, WallTime};

const DIR: &str = "/data";

/// A batch that sets `metadata.version`.
fn batch(base: i64, level: i16) -> Bytes {
    let record = FeatureLevelRecord {
        name: "metadata.version".into(),
        feature_level: level,
        ..Default::default()
    };
    let record = VersionedRecord::new(0, MetadataRecord::from(record));
    encode_data_batch(Offset(base), Epoch(1), WallTime(7), &[record.encode_frame().unwrap()])
        .unwrap()
}

#[test]
fn a_directory_is_read_while_its_log_is_open() {
    let disk = MemVfs::new();
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    let (mut log, _) = MetadataLog::open(vfs, Path::new(DIR), LogConfig::default()).unwrap();
    log.append(&[batch(0, 20), batch(1, 25)]).unwrap();
    // The node has written only a part of the next batch.
    let segment = Path::new(DIR).join("__cluster_metadata-0/00000000000000000000.log");
    let file = disk.open(&segment, OpenMode::Write).unwrap();
    file.write_at(file.len().unwrap(), &batch(2, 29)[..50]).unwrap();

    let files = disk.files();
    let found = StoredMetadata::read(&disk, Path::new(DIR)).unwrap();
    assert_eq!(found.end, OffsetAndEpoch::new(2, 1));
    assert_eq!(found.image.features().metadata_version().level(), 25);
    assert_eq!(found.problems, Vec::<String>::new());
    let earlier = StoredMetadata::read_until(&disk, Path::new(DIR), Offset(1)).unwrap();
    assert_eq!(earlier.image.features().metadata_version().level(), 20);
    assert_eq!(disk.files(), files, "nothing was changed");
}

#[test]
fn a_directory_without_a_log_is_an_error() {
    let disk = MemVfs::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    let error = StoredMetadata::read(&disk, Path::new(DIR)).unwrap_err();
    assert!(matches!(error, StorageError::NoLog { .. }), "{error}");
}

/// A directory with the files of a stock controller. `edit` can change each file, or omit it.
fn stock_directory(name: &str, edit: impl Fn(&str, Vec<u8>) -> Option<Vec<u8>>) -> MemVfs {
    let disk = MemVfs::new();
    let target = Path::new(DIR).join("__cluster_metadata-0");
    disk.create_dir_all(&target).unwrap();

    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name);
    for entry in fs::read_dir(source).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if let Some(bytes) = edit(&name, fs::read(entry.path()).unwrap()) {
            disk.open(&target.join(name), OpenMode::Write).unwrap().write_at(0, &bytes).unwrap();
        }
    }
    disk
}

fn read_until(disk: &MemVfs, end: i64) -> Result<StoredMetadata, StorageError> {
    StoredMetadata::read_until(disk, Path::new(DIR), Offset(end))
}

#[test]
fn the_newest_snapshot_before_the_limit_gives_the_same_result_as_the_log() {
    let full = stock_directory("dynamic", |_, bytes| Some(bytes));
    let only_log =
        stock_directory("dynamic", |name, bytes| name.ends_with(".log").then_some(bytes));

    for (limit, snapshot) in [(137, None), (138, Some(138)), (200, Some(158))] {
        let found = read_until(&full, limit).unwrap();
        assert_eq!(found.snapshot_id.map(|id| id.offset.0), snapshot);
        assert!(found.problems.is_empty() && found.voters.is_some(), "{:?}", found.problems);

        let replayed = read_until(&only_log, limit).unwrap();
        assert_eq!(
            (found.end, found.voters, found.image),
            (replayed.end, replayed.voters, replayed.image)
        );
    }
}

#[test]
fn a_damaged_file_is_reported_if_it_is_needed() {
    let intact = read_until(&stock_directory("static", |_, bytes| Some(bytes)), 1000).unwrap();

    for (file, is_needed, is_complete) in
        [("124.log", false, true), ("379-", true, true), ("255.log", true, false)]
    {
        let disk = stock_directory("static", |name, mut bytes| {
            *bytes.last_mut()? ^= u8::from(name.contains(file));
            Some(bytes)
        });

        let found = read_until(&disk, 1000).unwrap();
        assert_eq!(found.problems.concat().contains(file), is_needed, "{:?}", found.problems);
        assert_eq!(found.end == intact.end, is_complete, "{file}");
    }
}

#[test]
fn missing_segments_are_never_skipped() {
    let without =
        |file| stock_directory("static", |name, bytes| (!name.ends_with(file)).then_some(bytes));

    let trimmed = without("000.log");
    assert!(matches!(
        read_until(&trimmed, 123),
        Err(StorageError::RecordsDeleted { start: 124, .. })
    ));
    assert_eq!(read_until(&trimmed, 124).unwrap().end.offset, Offset(124));

    let found = read_until(&without("255.log"), 1000).unwrap();
    assert_eq!(found.end.offset, Offset(379));
    assert!(found.problems[0].contains("continues at offset 387"), "{:?}", found.problems);
}
