//! Logs on the operating system's file system.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{batch, concat_batches, fixture_path, read_all_batches};
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_storage::{
    FormatSpec, LogConfig, MetaProperties, MetadataLog, QuorumState, RecoveredVote, StorageError,
    format,
};
use quorate_types::{DirectoryId, Epoch, KRaftVersion, NodeId, Offset, Uuid, VoterSet, WallTime};

fn format_spec() -> FormatSpec {
    let mut spec = FormatSpec::new(
        "cluster",
        NodeId(7),
        DirectoryId(Uuid::from_bytes([9; 16])),
        WallTime(1_796_067_860_113),
    );
    spec.features = vec![("metadata.version".into(), 29)];
    spec.initial_voters = Some(VoterSet::of_ids([7]));
    spec
}

#[test]
fn a_directory_can_be_formatted_written_and_reopened() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("not/yet/there");
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    format(&*vfs, &dir, &format_spec()).unwrap();
    let meta = MetaProperties::read(&*vfs, &dir).unwrap();
    meta.check_owner(&dir, "cluster", NodeId(7)).unwrap();
    let open = || MetadataLog::open(Arc::clone(&vfs), &dir, LogConfig::default());
    let (mut log, recovered) = open().unwrap();
    assert_eq!(recovered.vote, RecoveredVote::NeverVoted);
    let vote = QuorumState { epoch: Epoch(1), ..QuorumState::default() };
    log.save_election(&vote, KRaftVersion::DYNAMIC).unwrap();
    log.append(&[batch(0, 1, 2), batch(2, 1, 2)]).unwrap();
    log.sync().unwrap();
    let locked = open().unwrap_err();
    assert!(matches!(locked, StorageError::Locked { .. }), "{locked}");
    log.truncate(Offset(2)).unwrap();
    log.close().unwrap();
    let (log, recovered) = open().unwrap();
    assert_eq!((recovered.end, recovered.notes), (Offset(2), vec![]));
    assert_eq!(concat_batches(&read_all_batches(&log.reader())), batch(0, 1, 2));
    let initial = dir.join("__cluster_metadata-0/00000000000000000000-0000000000.checkpoint");
    assert!(initial.metadata().unwrap().permissions().readonly());
}

/// All files below a directory.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| match path.is_dir() {
            true => files_below(&path),
            false => vec![path],
        })
        .collect()
}

#[test]
fn only_the_owner_has_access_to_files() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("data");
    format(&OsVfs, &dir, &format_spec()).unwrap();
    let (mut log, _) = MetadataLog::open(Arc::new(OsVfs), &dir, LogConfig::default()).unwrap();
    log.save_election(&QuorumState::default(), KRaftVersion::DYNAMIC).unwrap();
    log.append(&[batch(0, 1, 2)]).unwrap();
    log.close().unwrap();
    let files = files_below(&dir);
    assert!(files.len() > 6, "{files:?}");
    for file in files {
        let mode = file.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{} has the mode {mode:o}", file.display());
    }
}

#[test]
fn a_directory_without_meta_properties_is_reported_as_not_formatted() {
    let temporary = tempfile::tempdir().unwrap();
    let error = MetaProperties::read(&OsVfs, temporary.path()).unwrap_err();
    assert!(matches!(error, StorageError::NotFormatted { .. }), "{error}");
    let absent = temporary.path().join("unmounted");
    let error = MetaProperties::read(&OsVfs, &absent).unwrap_err();
    assert!(matches!(error, StorageError::DirectoryNotFound { .. }), "{error}");
}

#[test]
fn log_directories_of_kafka_are_valid() {
    for name in crate::common::FIXTURES {
        let recovered = MetadataLog::verify(&OsVfs, &fixture_path(name)).unwrap();
        assert!(recovered.end > Offset(400), "{name}");
    }
}
