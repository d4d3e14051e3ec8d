//! The metadata in a log directory is read without changing it, also while a node is running on it.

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
