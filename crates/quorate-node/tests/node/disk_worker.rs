//! The durability guarantees of a disk worker.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::disk::{DiskDone, DiskJob, DiskWorker, DiskWrite};
use quorate_protocol::batch::encode_data_batch;
use quorate_raft::DiskSeq;
use quorate_storage::vfs::{Crash, MemVfs, Vfs};
use quorate_storage::{LogConfig, MetadataLog};
use quorate_types::{Epoch, Offset, WallTime};

fn open_log(disk: &MemVfs) -> MetadataLog {
    let opened = MetadataLog::open(Arc::new(disk.clone()), Path::new("/d"), LogConfig::default());
    opened.expect("cannot open the log").0
}

fn append_job(seq: u64, at: i64) -> DiskJob {
    let batch = encode_data_batch(Offset(at), Epoch(1), WallTime(0), &[Bytes::from("record")]);
    DiskJob::Write {
        seq: DiskSeq(seq),
        op: DiskWrite::Append { batches: vec![batch.expect("cannot encode the batch")] },
    }
}

/// Appends two batches in one round and returns the results.
fn append_two(worker: &mut DiskWorker) -> Vec<DiskDone> {
    worker.execute_jobs(vec![append_job(1, 0), append_job(2, 1)])
}

fn end_after_power_failure(disk: &MemVfs, worker: DiskWorker) -> Offset {
    drop(worker);
    disk.crash(Crash::LoseUnsynced);
    open_log(disk).end()
}

#[test]
fn durable_writes_survive_a_power_failure() {
    let disk = MemVfs::new();
    let mut worker = DiskWorker::new(open_log(&disk));
    let syncs = disk.sync_count();
    let done = append_two(&mut worker);
    assert!(matches!(done[..], [DiskDone::Durable { upto: DiskSeq(2) }]));
    assert_eq!(disk.sync_count(), syncs + 1, "one sync for the whole round");
    assert_eq!(end_after_power_failure(&disk, worker), Offset(2));
}

#[test]
fn an_observer_syncs_appends_only_when_idle() {
    let disk = MemVfs::new();
    let mut worker = DiskWorker::for_observer(open_log(&disk));
    let syncs = disk.sync_count();
    let done = append_two(&mut worker);
    assert!(matches!(done[..], [DiskDone::Durable { upto: DiskSeq(2) }]));
    worker.execute_jobs(vec![DiskJob::CheckFiles]);
    assert_eq!(disk.sync_count(), syncs);

    worker.execute_jobs(vec![DiskJob::CheckFiles]);
    assert_eq!(disk.sync_count(), syncs + 1);
    assert_eq!(end_after_power_failure(&disk, worker), Offset(2));
}

#[test]
fn an_observer_restarts_after_losing_unsynced_appends() {
    let disk = MemVfs::new();
    let mut worker = DiskWorker::for_observer(open_log(&disk));
    append_two(&mut worker);
    assert_eq!(end_after_power_failure(&disk, worker), Offset(0));
}

#[test]
fn an_observer_reports_a_failed_sync_and_stops_writing() {
    let disk = MemVfs::new();
    let mut worker = DiskWorker::for_observer(open_log(&disk));
    append_two(&mut worker);
    worker.execute_jobs(vec![DiskJob::CheckFiles]);
    disk.fail_syncs(0, 1);
    let failed = worker.execute_jobs(vec![DiskJob::CheckFiles]).pop();
    assert!(matches!(failed, Some(DiskDone::Failed { seq: DiskSeq(2), .. })), "{failed:?}");
    assert!(worker.execute_jobs(vec![append_job(3, 2)]).is_empty());
}

#[test]
fn files_are_written_after_the_log_is_closed() {
    let disk = MemVfs::new();
    let path = Path::new("/d/note");
    let mut worker = DiskWorker::for_observer(open_log(&disk));
    let note = DiskJob::WriteOnClose { name: "note", content: "closed".into() };
    worker.execute_jobs(vec![append_job(1, 0), note]);
    assert!(!disk.exists(path));
    worker.close().expect("cannot close the log");
    disk.crash(Crash::LoseUnsynced);
    let content = disk.read_all(path, 100).expect("cannot read the file");
    assert_eq!(content, b"closed");
}
