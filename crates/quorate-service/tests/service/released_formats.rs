//! This version opens the log, the snapshot and the backup of every release, which are in
//! `tests/formats`, and refuses a later format.
//!
//! Those files never change, and neither do the service and the requests that have led to them.
//! `RELEASING.md` says how to add the files of a release.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_protocol::batch::encode_data_batch;
use quorate_protocol::snapshot::{SnapshotHeader, SnapshotWriter};
use quorate_runtime::BackupOutput;
use quorate_service::prelude::*;
use quorate_service::{ServiceRequestId, backup_from_directory, restore};
use quorate_storage::vfs::OsVfs;
use quorate_storage::{BatchReader, LogFiles, LogSource};
use quorate_types::WallTime;
use tempfile::TempDir;

use crate::common::peers;

/// A snapshot splits a record of this size into fragments.
const LARGE_BYTES: usize = 270_000;

/// The number of requests in `log` and in `backup`. The directory `snapshot` was restored from that
/// backup, and has one more request in its log.
const BACKED_UP_REQUESTS: usize = 3;

/// Texts by name. A response lists the names.
struct Notes;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum Change {
    Append { name: String, text: String, times: usize },
    Remove { name: String },
}

impl StateMachine for Notes {
    type State = OrdMap<String, String>;
    type Record = Change;
    type Request = Vec<Change>;
    type Response = String;

    fn apply(notes: &mut Self::State, change: &Change) {
        match change {
            Change::Append { name, text, times } => {
                notes.entry(name.clone()).or_default().push_str(&text.repeat(*times));
            }
            Change::Remove { name } => {
                notes.remove(name);
            }
        }
    }

    fn snapshot(notes: Self::State) -> impl Iterator<Item = Change> + Send + 'static {
        notes.into_iter().map(|(name, text)| Change::Append { name, text, times: 1 })
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        request: &Vec<Change>,
    ) -> Result<String, EarlyReturn> {
        for change in request {
            changes.push(change.clone())?;
        }
        let names: Vec<&str> = changes.state().keys().map(String::as_str).collect();
        Ok(names.join(" "))
    }
}

/// The requests, each with its response.
fn requests() -> [(Vec<Change>, &'static str); BACKED_UP_REQUESTS + 1] {
    let append = |name: &str, text: &str, times| Change::Append {
        name: name.to_owned(),
        text: text.to_owned(),
        times,
    };
    [
        (vec![append("first", "één", 1), append("gone", "soon", 1)], "first gone"),
        (vec![append("large", "x", LARGE_BYTES)], "first gone large"),
        (vec![Change::Remove { name: "gone".to_owned() }], "first large"),
        (vec![append("first", "!", 2), append("last", "", 1)], "first large last"),
    ]
}

/// Submits the first requests, always with the same ids. A node that has completed one of them must
/// repeat the stored response, and must not change its state.
async fn submit_requests(node: &RunningService<Notes>, count: usize) {
    for (index, (request, response)) in requests().into_iter().take(count).enumerate() {
        let id: ServiceRequestId = serde_json::from_str(&(1000 + index).to_string()).unwrap();
        assert_eq!(node.submit_with_id(id, request).await.unwrap(), response);
    }
}

/// Checks that a node has the state and the responses of the first requests, and nothing else.
async fn assert_complete(node: &RunningService<Notes>, count: usize) {
    let mut expected = OrdMap::new();
    for change in requests().iter().take(count).flat_map(|(request, _)| request) {
        Notes::apply(&mut expected, change);
    }

    assert!(node.read().await.unwrap().state == expected, "the state differs");
    submit_requests(node, count).await;
    assert!(node.read().await.unwrap().state == expected, "a retry has changed the state");
}

async fn start(directory: &Path) -> RunningService<Notes> {
    let spec = ServiceSpec::new(Notes, NodeId(1), directory, &peers([1]));
    spec.with_start_mode(StartMode::Standalone).start().await.unwrap()
}

fn formats() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats")
}

fn releases() -> Vec<PathBuf> {
    let releases: Vec<_> = fs::read_dir(formats()).unwrap().map(|it| it.unwrap().path()).collect();
    assert!(!releases.is_empty());
    releases
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &target);
        } else if entry.file_name() != ".lock" {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

fn temporary_copy(directory: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    copy_directory(directory, copy.path());
    copy
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_of_any_release_listens_beyond_loopback_only_with_the_consent() {
    for release in releases() {
        let copy = temporary_copy(&release.join("log"));
        let spec = || {
            ServiceSpec::new(Notes, NodeId(1), copy.path(), &peers([1]))
                .with_start_mode(StartMode::Standalone)
        };

        let refused = spec().with_bind_address("0.0.0.0:0").start().await.err();
        assert!(refused.expect("the start fails").to_string().contains("with_open_access"));

        let node = spec().start().await.unwrap();
        assert!(node.listen("0.0.0.0:0").unwrap_err().to_string().contains("with_open_access"));
        node.shutdown().await.unwrap();

        let node = spec().with_open_access().start().await.unwrap();
        node.listen("0.0.0.0:0").unwrap();
        assert_complete(&node, BACKED_UP_REQUESTS).await;
    }
}

/// Writes `log`, `backup` and `snapshot` into a directory.
async fn write_files(target: &Path) {
    let log = TempDir::new().unwrap();
    let node = start(log.path()).await;
    submit_requests(&node, BACKED_UP_REQUESTS).await;
    node.backup(target.join("backup")).await.unwrap();
    node.shutdown().await.unwrap();
    copy_directory(log.path(), &target.join("log"));

    // By itself, a node writes its first snapshot only after 20 MiB of records.
    let snapshot = TempDir::new().unwrap();
    restore::<Notes>(target.join("backup"), NodeId(1), snapshot.path()).unwrap();
    let node = start(snapshot.path()).await;
    submit_requests(&node, BACKED_UP_REQUESTS + 1).await;
    node.shutdown().await.unwrap();
    copy_directory(snapshot.path(), &target.join("snapshot"));
}

/// The paths of the last snapshot and of the segments in a directory or a backup.
fn record_files(source: &LogSource) -> Vec<PathBuf> {
    let files = LogFiles::list(source.vfs(), source.dir()).unwrap();
    let snapshot = files.snapshots().last().map(|id| files.open_snapshot(*id).unwrap());
    let segments = files.segments().iter().map(|base| files.segment_path(*base));
    snapshot.map(|snapshot| snapshot.path().to_owned()).into_iter().chain(segments).collect()
}

/// The bytes of the service's records in a directory or a backup, without the times of requests.
fn stored_records(path: &Path) -> Vec<Vec<u8>> {
    const COMPLETED: u8 = 1;

    let source = LogSource::open(&OsVfs, path).unwrap();
    let mut records = Vec::new();
    for file in record_files(&source) {
        let mut reader = BatchReader::open(source.vfs(), &file).unwrap();
        while let Some((_, batch)) = reader.next_batch().unwrap() {
            if !batch.is_control() {
                records.extend(batch.record_values().map(|value| value.unwrap().to_vec()));
            }
        }
    }

    for record in records.iter_mut().filter(|record| record[0] == COMPLETED) {
        record[17..25].fill(0);
    }
    assert!(!records.is_empty());
    records
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_continues_the_logs_and_snapshots_of_all_releases() {
    for release in releases() {
        for (name, count) in [("log", BACKED_UP_REQUESTS), ("snapshot", BACKED_UP_REQUESTS + 1)] {
            let directory = temporary_copy(&release.join(name));
            let node = start(directory.path()).await;
            assert_complete(&node, count).await;

            submit_requests(&node, BACKED_UP_REQUESTS + 1).await;
            assert_complete(&node, BACKED_UP_REQUESTS + 1).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backups_and_directories_of_all_releases_are_restored_completely() {
    for release in releases() {
        let scratch = TempDir::new().unwrap();
        let of_directory = scratch.path().join("backup");
        let directory = temporary_copy(&release.join("snapshot"));
        backup_from_directory::<Notes>(directory.path(), &of_directory).unwrap();

        for (backup, count) in
            [(release.join("backup"), BACKED_UP_REQUESTS), (of_directory, BACKED_UP_REQUESTS + 1)]
        {
            let restored = TempDir::new().unwrap();
            restore::<Notes>(backup, NodeId(1), restored.path()).unwrap();
            let node = start(restored.path()).await;
            assert_complete(&node, count).await;
            assert!(node.leadership().epoch().unwrap().0 > 1_000, "the epoch has not risen");
        }
    }
}

/// A later version of [`Notes`], which has dropped the field `text` and keeps only the names.
struct Names;

#[derive(Clone, Serialize, Deserialize)]
enum NameChange {
    Append { name: String },
    Remove { name: String },
}

impl StateMachine for Names {
    type State = OrdMap<String, ()>;
    type Record = NameChange;
    type Request = ();
    type Response = ();

    fn apply(names: &mut Self::State, change: &NameChange) {
        match change {
            NameChange::Append { name } => names.insert(name.clone(), ()),
            NameChange::Remove { name } => names.remove(name),
        };
    }

    fn snapshot(names: Self::State) -> impl Iterator<Item = NameChange> + Send + 'static {
        names.into_iter().map(|(name, ())| NameChange::Append { name })
    }

    fn handle(&self, _: &mut Changes<'_, Self>, (): &()) -> Result<(), EarlyReturn> {
        Ok(())
    }

    fn name() -> &'static str {
        Notes::name()
    }
}

/// Up to 0.3, a program could drop a field that its stored records still had.
#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_earlier_releases_open_although_they_have_a_retired_field() {
    for release in ["0.1", "0.2"].map(|name| formats().join(name)) {
        let restored = TempDir::new().unwrap();
        restore::<Names>(release.join("backup"), NodeId(1), restored.path()).unwrap();
        let [log, snapshot] = ["log", "snapshot"].map(|name| temporary_copy(&release.join(name)));
        let scratch = TempDir::new().unwrap();
        backup_from_directory::<Names>(log.path(), scratch.path().join("backup")).unwrap();

        for (directory, count) in [(restored, 2), (log, 2), (snapshot, 3)] {
            let spec = ServiceSpec::new(Names, NodeId(1), directory.path(), &peers([1]));
            let node = spec.with_start_mode(StartMode::Standalone).start().await.unwrap();
            assert_eq!(node.read().await.unwrap().state.len(), count);
        }
    }
}

/// Otherwise a service could not be rolled back.
#[tokio::test(flavor = "multi_thread")]
async fn this_version_writes_the_same_records_as_the_first_release() {
    let written = TempDir::new().unwrap();
    write_files(written.path()).await;

    for name in ["log", "snapshot", "backup"] {
        let released = stored_records(&formats().join("0.1").join(name));
        assert!(stored_records(&written.path().join(name)) == released, "the {name} differs");
    }
}

/// The record that announces version 2 of the format, and a record that version 1 would misread.
const LATER_RECORDS: [&[u8]; 2] = [b"\x1e\x00\x02", b"\x00{\"Remove\":{\"name\":\"first\"}}"];

#[track_caller]
fn assert_names_later_version(error: impl ToString) {
    let error = error.to_string();
    assert!(error.contains("version 2 of the format"), "{error}");
    assert!(error.contains("use the newer release"), "{error}");
}

/// Checks that a directory can neither be backed up nor started, and keeps its records.
async fn assert_is_refused(directory: &Path) {
    let before = stored_records(directory);
    let scratch = TempDir::new().unwrap();
    let backup = scratch.path().join("backup");
    assert_names_later_version(backup_from_directory::<Notes>(directory, &backup).unwrap_err());
    assert!(!backup.exists());

    let node = start(directory).await;
    tokio::time::timeout(Duration::from_secs(60), node.stopped()).await.unwrap();
    assert!(node.local_state().is_none());
    assert_names_later_version(node.shutdown().await.unwrap_err());
    assert!(stored_records(directory) == before, "the records have changed");
}

/// The batches of a snapshot in the later format, which ends where `source` ends.
fn later_snapshot(source: &LogSource) -> [bytes::Bytes; 3] {
    let now = WallTime(1);
    let (mut writer, header) =
        SnapshotWriter::new(source.end().epoch, &SnapshotHeader::default(), now).unwrap();
    [header, writer.encode_data_batch(now, &LATER_RECORDS).unwrap(), writer.finish(now).unwrap()]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_in_a_later_format_is_refused() {
    let directory = temporary_copy(&formats().join("0.1/log"));
    let source = LogSource::open(&OsVfs, directory.path()).unwrap();
    let segment = record_files(&source).pop().unwrap();
    let end = source.end();

    let mut bytes = fs::read(&segment).unwrap();
    bytes.extend(encode_data_batch(end.offset, end.epoch, WallTime(1), &LATER_RECORDS).unwrap());
    fs::write(segment, bytes).unwrap();
    assert_is_refused(directory.path()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_in_a_later_format_is_refused() {
    let directory = temporary_copy(&formats().join("0.1/snapshot"));
    let source = LogSource::open(&OsVfs, directory.path()).unwrap();
    let backup = LogSource::open(&OsVfs, &formats().join("0.1/backup")).unwrap();

    fs::write(&record_files(&source)[0], later_snapshot(&backup).concat()).unwrap();
    assert_is_refused(directory.path()).await;
}

#[test]
fn a_backup_in_a_later_format_is_refused() {
    let scratch = TempDir::new().unwrap();
    let path = scratch.path().join("backup");
    let released = LogSource::open(&OsVfs, &formats().join("0.1/backup")).unwrap();

    let output = BackupOutput::open(&path).unwrap();
    let mut writer = output.begin(Some(released.end())).unwrap();
    for batch in later_snapshot(&released) {
        writer.append_snapshot(&batch).unwrap();
    }
    output.finish(writer, released.cluster_id(), WallTime(1), |_, _| None).unwrap();

    let directory = scratch.path().join("1");
    assert_names_later_version(restore::<Notes>(&path, NodeId(1), &directory).unwrap_err());
    assert!(!directory.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it adds files to the repository"]
async fn write_the_files_of_this_version() {
    let version = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
    let target = formats().join(version);
    assert!(
        !target.exists(),
        "{} exists, and the files of a version never change",
        target.display()
    );

    let written = TempDir::new().unwrap();
    write_files(written.path()).await;
    copy_directory(written.path(), &target);
}
