//! Logs whose syncs all go to the journal.

use quorate_broker::__private::store::ReplicaAccess;
use quorate_broker::replicas::{PartitionReplica, RemovalReason};
use quorate_storage::vfs::replace_file;
use quorate_types::{DiskSpace, Rng};

use super::*;

const ALL: [i32; 3] = [A, B, C];

impl Cluster {
    /// The first entry of each log is in its segment, because it needs a sync of the directory.
    fn with_journals(isr: &[i32]) -> Cluster {
        let mut cluster = Cluster::new(&[]);
        for node in ALL {
            cluster.node(node).storage.min_shared_syncs = 1;
            cluster.kill(node);
        }
        cluster.elect(isr);
        cluster.commit(isr[0], id(9, 1), "first");
        cluster
    }

    fn journals(&mut self, node: i32) -> Vec<(std::path::PathBuf, Vec<u8>)> {
        let files = self.node(node).files.files().into_iter();
        files.filter(|(path, _)| path.to_string_lossy().contains("journal-")).collect()
    }

    fn is_in_segment(&mut self, node: i32, text: &str) -> bool {
        let files = self.node(node).files.files().into_iter();
        let mut segments =
            files.filter(|(path, _)| path.extension().is_some_and(|it| it == "segment"));
        segments.any(|(_, bytes)| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
    }

    /// The entries that a node has after a power failure, before it hears of any other node.
    fn entries_after_power_failure(&mut self, node: i32) -> Vec<Bytes> {
        self.cut_power(node);
        self.assign(node, &[]);
        let entries = self.log(node, log::read_all).0;
        Vec::from_iter(
            entries.iter().filter(|it| !it.data.is_empty()).map(|it| it.data.slice(41..)),
        )
    }
}

#[test]
fn entries_that_only_the_journal_has_are_readable_and_survive_a_power_failure() {
    let mut cluster = Cluster::with_journals(&ALL);
    let entries =
        ["first".to_owned(), "second".to_owned(), "3".repeat(10_000), "fourth".to_owned()];
    for (entry, sequence) in entries[1..].iter().zip(1..) {
        cluster.commit(A, id(1, sequence), entry.clone());
    }
    assert!(!cluster.is_in_segment(A, "second"));
    assert_eq!(cluster.latest(A), entries);

    assert_eq!(cluster.entries_after_power_failure(B), entries);
    assert_eq!(cluster.journals(B), []);
    assert_eq!(cluster.entries_after_power_failure(B), entries);
}

#[test]
fn a_flush_and_a_clean_stop_leave_no_journal_and_lose_nothing() {
    let mut cluster = Cluster::with_journals(&ALL);
    cluster.commit(A, id(1, 1), "second");
    let TestNode { storage, directory, .. } = cluster.node(C);
    storage.close(directory).unwrap();
    assert_eq!([A, C].map(|node| cluster.journals(node).len()), [1, 0]);

    cluster.advance(2010);
    for node in [A, C] {
        assert_eq!(cluster.journals(node), []);
        assert_eq!(cluster.entries_after_power_failure(node), ["first", "second"]);
    }
}

#[test]
fn a_power_failure_at_any_step_of_the_appends_the_flush_or_the_replay_loses_no_commit() {
    for (syncs, syncs_of_replay) in (0..24).flat_map(|syncs| [(syncs, 99), (syncs, syncs % 8)]) {
        let mut cluster = Cluster::with_journals(&[A]);
        cluster.node(A).files.fail_syncs(syncs, u64::MAX);
        let mut committed = vec![Bytes::from("first")];
        for sequence in 0..4 {
            let entry = Bytes::from(vec![b'a' + sequence as u8; 3000]);
            let request = cluster.write(A, id(1, sequence), entry.clone());
            cluster.advance(900);
            committed.extend(cluster.responses[&request].is_ok().then_some(entry));
        }

        let files = cluster.node(A).files.clone();
        files.crash(Crash::Torn(&mut Rng::new(syncs)));
        files.fail_syncs(syncs_of_replay, u64::MAX);
        let directory = conformance::directory("/data", false);
        let _ = StoreStorage::new(Arc::new(files)).recover(&directory, &[partition()].into());
        assert!(cluster.entries_after_power_failure(A).starts_with(&committed), "{syncs}");
    }
}

#[test]
fn a_replay_brings_back_no_entry_that_was_truncated() {
    for replacement in [String::new(), "n".repeat(100_000)] {
        let mut cluster = Cluster::with_journals(&[B, A, C]);
        cluster.commit(B, id(1, 1), "second");
        cluster.isolate(B);
        cluster.write(B, id(1, 2), "lost");
        cluster.elect(&[A, C]);
        let mut expected = vec!["first", "second"];
        if !replacement.is_empty() {
            cluster.commit(A, id(2, 1), replacement.clone());
            expected.push(&replacement);
        }

        cluster.messages.clear();
        cluster.heal();
        cluster.elect(&ALL);
        assert!(cluster.entries_after_power_failure(B) == expected);
    }
}

#[test]
fn a_replay_writes_nothing_into_a_deleted_log_or_its_successor() {
    for has_successor in [false, true] {
        let mut cluster = Cluster::with_journals(&[A]);
        cluster.commit(A, id(1, 1), "deleted");
        let TestNode { storage, directory, .. } = cluster.node(A);
        storage.remove(partition(), directory, RemovalReason::Deleted).unwrap();
        let expected = Vec::from_iter(has_successor.then(|| "new".repeat(100)));
        for entry in &expected {
            cluster.elect(&[A]);
            cluster.commit(A, id(2, 1), entry.clone());
        }

        assert_eq!(cluster.entries_after_power_failure(A), expected);
        assert_eq!(cluster.disks_with("deleted"), [0; 0]);
    }
}

#[test]
fn a_quarantined_log_has_the_entries_of_the_journal() {
    let mut cluster = Cluster::with_journals(&ALL);
    cluster.commit(A, id(1, 1), "last copy");
    let TestNode { storage, directory, .. } = cluster.node(B);
    StoreLink(directory).set_image(NodeId(B), &MetadataImage::default());
    storage.remove(partition(), directory, RemovalReason::Unknown).unwrap();
    cluster.advance(2500);
    assert_eq!((cluster.journals(B), cluster.disks_with("last copy")), (vec![], ALL.into()));
}

#[test]
fn damage_costs_only_its_page_and_the_log_is_mended() {
    for is_unreadable in [false, true] {
        let mut cluster = Cluster::with_journals(&ALL);
        let entries = ["a", "b", "c"].map(|letter| letter.repeat(3000));
        for (entry, sequence) in entries.iter().zip(1..) {
            cluster.commit(A, id(1, sequence), entry.clone());
        }
        cluster.advance(200);

        let (path, mut bytes) = cluster.journals(B).remove(0);
        bytes[100] ^= u8::from(!is_unreadable);
        replace_file(&cluster.node(B).files, &path, &bytes).unwrap();
        if is_unreadable {
            cluster.node(B).files.make_unreadable(&path, 100, false).unwrap();
        }
        assert_eq!(cluster.entries_after_power_failure(B), ["first"]);
        assert!(cluster.progress(B).is_suspect && cluster.is_in_segment(B, &entries[2]));

        cluster.advance(500);
        assert_eq!(cluster.entries_after_power_failure(B)[1..], entries);

        // The file stays until the replica is in sync, and for good if it cannot be read.
        for (isr, expected) in [(&[A][..], 1), (&ALL, usize::from(is_unreadable))] {
            cluster.assign(B, isr);
            cluster.advance(100);
            let TestNode { storage, directory, .. } = cluster.node(B);
            storage.measure(directory, &[partition()]).unwrap();
            assert_eq!(cluster.files_named(B, ".stray").len(), expected);
        }
    }
}

#[test]
fn a_segment_that_moves_to_a_new_file_keeps_the_entries_of_the_journal() {
    let mut cluster = Cluster::with_journals(&[A]);
    cluster.commit(A, id(1, 1), "second");
    let path = format!("/data/{}.0.segment", partition());
    cluster.node(A).files.make_unreadable(path.as_ref(), 10, false).unwrap();

    // The scrub meets the bad sector within this time.
    cluster.advance(1500);
    cluster.commit(A, id(1, 2), "third");
    cluster.advance(3000);
    assert_eq!(cluster.entries_after_power_failure(A), ["first", "second", "third"]);
}

#[test]
fn a_log_whose_last_entries_cannot_be_written_is_not_quarantined_without_them() {
    let mut cluster = Cluster::with_journals(&ALL);
    cluster.commit(A, id(1, 1), "last copy");
    let TestNode { storage, directory, files, .. } = cluster.node(B);
    files.set_space_left(Some(0));
    assert!(storage.remove(partition(), directory, RemovalReason::Unknown).is_err());
    files.set_space_left(None);
    cluster.advance(2500);
    assert_eq!(cluster.entries_after_power_failure(B), ["first", "last copy"]);
}

#[test]
fn while_flushes_hang_the_journal_stays_small_and_commits_go_on() {
    let mut cluster = Cluster::with_journals(&[A]);
    let mut hung = Vec::new();
    for sequence in 0..6 {
        cluster.commit(A, id(1, sequence), "x");
        cluster.now = cluster.now + Duration::from_millis(2100);

        let (now, node) = (cluster.now, cluster.node(A));
        node.is_disk_slow = true;
        node.core.drive(now, node.wall_time(now));
        cluster.settle();
        hung.extend(cluster.node(A).jobs.drain(..));
        cluster.node(A).is_disk_slow = false;
    }
    assert_eq!((hung.len(), cluster.journals(A).len()), (3, 3));
    assert_eq!(cluster.entries_after_power_failure(A).len(), 7);
}

#[test]
fn a_flush_waits_for_room_and_a_nearly_full_disk_needs_no_journal() {
    let mut cluster = Cluster::with_journals(&[A]);
    cluster.commit(A, id(1, 1), "second");
    cluster.node(A).files.set_space_left(Some(0));
    cluster.advance(3000);
    assert_eq!((cluster.journals(A).len(), cluster.latest(A).len()), (1, 2));

    let TestNode { storage, directory, files, .. } = cluster.node(A);
    files.set_space_left(None);
    files.set_space(Some(DiskSpace { available_bytes: 30_000, total_bytes: 1_000_000 }));
    storage.measure(directory, &[]).unwrap();
    cluster.advance(600);
    cluster.commit(A, id(1, 2), "third");
    assert!(cluster.journals(A).is_empty() && cluster.is_in_segment(A, "third"));
}

#[test]
fn a_journal_of_the_first_format_is_replayed() {
    let mut cluster = Cluster::with_journals(&[A]);
    let stored = include_bytes!("journal-1.bin");
    replace_file(&cluster.node(A).files, "/data/journal-67108864".as_ref(), stored).unwrap();
    assert_eq!(cluster.entries_after_power_failure(A), ["first", &"2".repeat(5000)]);
}

#[test]
fn a_sync_that_fails_during_a_trim_is_reported() {
    let mut cluster = Cluster::with_journals(&ALL);
    cluster.commit(A, id(1, 1), "second");
    cluster.node(B).files.fail_syncs(0, 1);

    let replicas = cluster.node(B).storage.replicas();
    let trim = |replica: &mut PartitionReplica<SegmentLog>| {
        let proof = crate::log::Proof::due(replica.directory(), MonoTime::ZERO).unwrap();
        replica.call_log(|log| log.delete_excluded_segments(proof))
    };
    assert!(replicas.with_replica(partition(), trim).unwrap().is_err());
    assert_eq!(cluster.entries_after_power_failure(B), ["first", "second"]);
}

#[test]
fn a_measurement_omits_the_entries_that_are_only_in_memory() {
    let mut cluster = Cluster::with_journals(&[A]);
    let TestNode { storage, directory, files, .. } = cluster.node(A);
    files.set_space(Some(DiskSpace { available_bytes: 1 << 30, total_bytes: 1 << 30 }));
    let replicas = storage.replicas().clone();
    let mut size = || storage.measure(directory, &[partition()]).unwrap().unwrap().replica_bytes[0];

    let before = size();
    let entry = encode_write(id(1, 1), WallTime(0), &[0; 1000]);
    replicas.with_replica(partition(), |replica| replica.append(entry).unwrap());
    assert_eq!(size(), before);

    replicas.with_replica(partition(), |replica| replica.call_log(SegmentLog::sync).unwrap());
    assert!(size() > before + 1000);
}

#[test]
fn a_start_whose_reads_fail_changes_nothing() {
    for part in ["journal-", "watermarks-"] {
        let mut cluster = Cluster::with_journals(&[A]);
        cluster.commit(A, id(1, 1), "second");
        cluster.advance(200);

        let files = cluster.node(A).files.copy();
        let before = files.files();
        files.fail_reads_of(Some(part));
        let directory = conformance::directory("/data", false);
        let mut storage = StoreStorage::new(Arc::new(files.clone()));
        let error = storage.recover(&directory, &[partition()].into()).unwrap_err();
        assert!(error.to_string().contains("cannot read"), "{error}");

        let is_failing =
            |(path, _): &(std::path::PathBuf, _)| path.to_string_lossy().contains(part);
        assert!(
            files.files().into_iter().filter(is_failing).eq(before.into_iter().filter(is_failing))
        );
    }
}

/// Node B has the journal of an entry that it has since replaced by another one of the same size.
fn with_stale_journal() -> Cluster {
    let mut cluster = Cluster::with_journals(&[B, A, C]);
    cluster.advance(200);
    cluster.isolate(B);
    cluster.write(B, id(1, 2), "lost");
    let (path, bytes) = cluster.journals(B).remove(0);

    cluster.elect(&[A, C]);
    cluster.commit(A, id(2, 1), "kept");
    cluster.messages.clear();
    cluster.heal();
    cluster.elect(&ALL);
    cluster.commit(A, id(2, 2), "last");
    cluster.advance(200);

    let TestNode { storage, directory, files, .. } = cluster.node(B);
    storage.close(directory).unwrap();
    replace_file(files, &path, &bytes).unwrap();
    cluster
}

#[test]
fn a_journal_is_quarantined_after_a_clean_stop() {
    let mut cluster = with_stale_journal();
    let mut storage = StoreStorage::new(Arc::new(cluster.node(B).files.clone()));
    let directory = conformance::directory("/data", true);
    storage.recover(&directory, &[partition()].into()).unwrap();

    assert!(cluster.is_in_segment(B, "kept") && !cluster.is_in_segment(B, "lost"));
    assert_eq!(cluster.files_named(B, ".stray").len(), 1);
    assert_eq!(storage.quarantined(&directory).unwrap().len(), 1);
}

#[test]
fn an_entry_that_a_stale_journal_has_replaced_is_mended() {
    let mut cluster = with_stale_journal();
    assert_eq!(cluster.entries_after_power_failure(B), ["first"]);
    cluster.advance(500);
    assert_eq!(cluster.entries_after_power_failure(B), ["first", "kept", "last"]);
}

#[test]
fn a_segment_that_has_lost_its_end_still_gets_the_entries_of_the_journal() {
    let mut cluster = Cluster::with_journals(&ALL);
    cluster.commit(A, id(1, 1), "journaled");
    let (path, bytes) = cluster.files_named(B, ".segment").remove(0);
    replace_file(&cluster.node(B).files, &path, &bytes[..bytes.len() - 1]).unwrap();
    cluster.advance(2500);
    assert!(cluster.journals(B).is_empty() && cluster.is_in_segment(B, "journaled"));

    cluster.repair(B);
    cluster.advance(1000);
    assert_eq!(cluster.files_named(B, ".segment"), cluster.files_named(A, ".segment"));
}

#[test]
fn a_replay_keeps_the_entries_of_a_segment_that_is_lost() {
    for segment_bytes in [1, u64::MAX] {
        let mut cluster = Cluster::with_journals(&ALL);
        cluster.node(B).storage.max_segment_bytes = segment_bytes;
        cluster.elect(&ALL);
        cluster.commit(A, id(1, 1), "x".repeat(100));
        cluster.node(B).storage.max_segment_bytes = u64::MAX;
        cluster.elect(&ALL);
        cluster.commit(A, id(1, 2), "second");
        cluster.commit(A, id(1, 3), "journaled");
        cluster.advance(200);
        assert!(!cluster.is_in_segment(B, "journaled"));

        let (path, _) = cluster.files_named(B, ".segment").pop().unwrap();
        cluster.node(B).files.remove(&path).unwrap();
        cluster.kill(B);
        assert!(cluster.journals(B).is_empty() && cluster.is_in_segment(B, "journaled"));
        cluster.assign(B, &[A]);
        cluster.advance(1000);
        assert_eq!(cluster.entries_after_power_failure(B).len(), 4);
    }
}
