//! Replicas whose files are damaged, lost or restored.

use std::path::PathBuf;

use quorate_broker::replicas::RemovalReason;
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_storage::vfs::OpenMode;
use quorate_types::DiskSpace;

use super::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Flip,
    BadSector,
    /// No write cures it.
    BadBlock,
    Cut,
    Delete,
}

fn text(number: u64) -> String {
    format!("entry {number:03} {}", ".".repeat(100))
}

/// All nodes have 40 entries in segments of about this size, and have flushed their watermarks.
fn written(segment_bytes: u64) -> Cluster {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.nodes.values_mut().for_each(|node| node.storage.max_segment_bytes = segment_bytes);
    cluster.elect(&[A, B, C]);
    for number in 0..40 {
        cluster.commit(A, id(1, number), text(number));
    }
    cluster.advance(300);
    cluster
}

impl Cluster {
    /// The segment that has an entry, and the position of its data.
    fn find(&mut self, node: i32, number: u64) -> (PathBuf, u64) {
        let files = self.node(node).files.files().into_iter();
        let mut segments = files.filter(|(path, _)| path.extension() == Some("segment".as_ref()));
        let text = text(number);
        let position =
            |bytes: &[u8]| bytes.windows(text.len()).position(|it| it == text.as_bytes());
        segments.find_map(|(path, bytes)| Some((path, position(&bytes)? as u64))).unwrap()
    }

    pub(super) fn flip(&mut self, node: i32, path: &Path, position: u64) {
        let disk = &self.node(node).files;
        let byte = disk.read_all(path, u64::MAX).unwrap()[position as usize];
        let file = disk.open(path, OpenMode::Write).unwrap();
        file.write_at(position, &[byte ^ 1]).and_then(|()| file.sync()).unwrap();
    }

    fn damage(&mut self, node: i32, number: u64, fault: Fault) {
        let (path, position) = self.find(node, number);
        let disk = self.node(node).files.clone();
        match fault {
            Fault::Flip => self.flip(node, &path, position),
            Fault::BadSector => disk.make_unreadable(&path, position, true).unwrap(),
            Fault::BadBlock => disk.make_unreadable(&path, position, false).unwrap(),
            Fault::Cut => disk.open(&path, OpenMode::Write).unwrap().truncate(position).unwrap(),
            Fault::Delete => disk.remove(&path).unwrap(),
        }
    }

    /// Kills a node, and opens its replica without a leader.
    fn restart(&mut self, node: i32) {
        self.kill(node);
        self.assign(node, &[]);
    }

    fn trim(&mut self, node: i32, start: i64) {
        let replicas = self.node(node).storage.replicas();
        replicas.with_replica(partition(), |replica| replica.trim(Offset(start)).unwrap());
    }

    fn trust(&mut self, node: i32) -> LogTrust {
        self.describe_log(node).trust.unwrap()
    }

    pub(super) fn files_named(&mut self, node: i32, suffix: &str) -> Vec<(PathBuf, Vec<u8>)> {
        let mut files = self.node(node).files.files();
        files.retain(|(path, _)| path.to_str().unwrap().ends_with(suffix));
        files
    }

    fn read_all(&mut self, node: i32) -> Vec<Bytes> {
        let mut all = Vec::new();
        loop {
            let read = self.read(node, Freshness::Any, all.len() as i64);
            while self.is_waiting(read) {
                self.advance(10);
            }
            match self.data(read) {
                data if data.is_empty() => return all,
                data => all.extend(data),
            }
        }
    }

    pub(super) fn progress(&mut self, node: i32) -> ReplicaProgress {
        self.node(node).storage.replicas().progress(Duration::ZERO).remove(0)
    }
}

#[test]
fn stopped_replicas_mend_each_other_without_a_leader() {
    use Fault::*;
    for (segment_bytes, faults) in [
        (u64::MAX, [Flip; 3]),
        (u64::MAX, [BadSector, BadBlock, Cut]),
        (1000, [Delete, Cut, Delete]),
        (1000, [Flip, BadBlock, Cut]),
    ] {
        let mut cluster = written(segment_bytes);
        let intact = [A, B, C].map(|node| cluster.files_named(node, ".segment"));
        for ((node, number), fault) in [(A, 3), (B, 20), (C, 38)].into_iter().zip(faults) {
            cluster.damage(node, number, fault);
            cluster.restart(node);
        }
        assert_eq!(cluster.trust(C), LogTrust::Mending, "{faults:?}");

        cluster.advance(1000);
        for node in [A, B, C] {
            assert_eq!(cluster.read_all(node), Vec::from_iter((0..40).map(text)), "{faults:?}");
            assert_eq!(cluster.trust(node), LogTrust::Crashed);
            assert!(cluster.files_named(node, ".stray").is_empty());
        }
        assert!([A, B, C].map(|node| cluster.files_named(node, ".segment")) == intact);
    }
}

#[test]
fn a_read_waits_while_running_replicas_mend_each_other() {
    for fault in [Fault::Flip, Fault::BadSector, Fault::BadBlock, Fault::Cut, Fault::Delete] {
        let mut cluster = written(1000);
        for (node, number) in [(A, 3), (B, 12), (C, 25)] {
            cluster.damage(node, number, fault);
        }

        for node in [A, B, C] {
            assert_eq!(cluster.read_all(node), Vec::from_iter((0..40).map(text)), "{fault:?}");
            assert!(cluster.node(node).directory.is_intact());
        }
        cluster.commit(A, id(2, 1), "the leader has stayed");
    }
}

#[test]
fn any_flipped_bit_is_mended_by_the_start_or_the_scrub() {
    let mut cluster = written(2000);
    let intact = cluster.files_named(B, ".segment");
    for (path, bytes) in &intact {
        for position in (0..bytes.len()).filter(|at| *at < 150 && at % 7 == 0 || at % 401 == 0) {
            cluster.flip(B, path, position as u64);
            cluster.restart(B);
            cluster.advance(1200);
            assert!(cluster.files_named(B, ".segment") == intact, "{path:?} at {position}");
            assert_eq!(cluster.trust(B), LogTrust::Crashed);
        }
    }
}

#[test]
fn an_entry_without_a_good_copy_stops_only_its_readers_until_a_copy_returns() {
    let mut cluster = written(1000);
    cluster.isolate(C);
    cluster.elect(&[A, B]);
    [A, B].into_iter().for_each(|node| cluster.damage(node, 3, Fault::Flip));

    let read = cluster.read(A, Freshness::Latest, 3);
    cluster.advance(10_100);
    assert_eq!(cluster.error(read), Some(StoreError::TimedOut));
    assert!(cluster.progress(A).is_damaged && cluster.progress(B).is_damaged);
    cluster.commit(A, id(2, 1), "x");

    cluster.heal();
    assert_eq!(cluster.read_all(A).len(), 41);
    assert!(!cluster.progress(A).is_damaged);
}

#[test]
fn another_entry_at_the_same_offset_mends_nothing() {
    let mut cluster = Cluster::new(&[A]);
    cluster.commit(A, id(1, 0), text(0));
    cluster.advance(300);
    cluster.elect(&[B, C]);
    cluster.commit(B, id(2, 0), text(1));

    cluster.damage(A, 0, Fault::Flip);
    let damaged = cluster.files_named(A, ".segment");
    cluster.restart(A);
    cluster.advance(1000);
    assert_eq!(cluster.trust(A), LogTrust::Mending);
    assert_eq!(cluster.files_named(A, ".segment"), damaged);

    // The leader has gone on without the entry, so the replica cuts its log.
    cluster.epoch += 1;
    cluster.assign(B, &[B, A]);
    cluster.assign(A, &[B]);
    cluster.advance(3000);
    assert_eq!(cluster.read_all(A), [text(1)]);
    assert_eq!(cluster.trust(A), LogTrust::Suspect);
    assert!(damaged[0].1.ends_with(&cluster.files_named(A, ".stray")[0].1));
}

#[test]
fn an_entry_before_the_epochs_of_the_watermark_is_mended() {
    let mut cluster = Cluster::new(&[A, B]);
    for number in 0..40 {
        cluster.elect(&[A, B]);
        cluster.commit(A, id(1, number), text(number));
    }
    cluster.advance(300);
    for (node, number) in [(A, 3), (B, 5)] {
        cluster.damage(node, number, Fault::Flip);
        cluster.restart(node);
    }

    cluster.advance(1000);
    assert_eq!([A, B].map(|node| cluster.read_all(node).len()), [40, 40]);
}

#[test]
fn a_suspect_stays_one_through_crashes_until_it_is_in_the_isr() {
    let mut cluster = written(u64::MAX);
    cluster.remove_watermarks(B);
    cluster.node(B).stored_generation = Some(1);
    for _ in 0..2 {
        cluster.restart(B);
        assert_eq!(cluster.trust(B), LogTrust::Suspect);
        assert!(!cluster.describe_log(B).is_durable);
        cluster.node(B).files.crash(Crash::LoseUnsynced);
    }

    cluster.kill(B);
    cluster.elect(&[A, B]);
    cluster.advance(100);
    cluster.restart(B);
    assert_eq!(cluster.trust(B), LogTrust::Crashed);
}

#[test]
fn a_restored_disk_is_suspect_and_a_directory_of_an_earlier_release_is_not() {
    for (stored_generation, is_upgraded, expected) in [
        (Some(2), false, LogTrust::Crashed),
        (Some(1000), false, LogTrust::Suspect),
        (None, true, LogTrust::Crashed),
    ] {
        let mut cluster = written(u64::MAX);
        cluster.node(B).stored_generation = stored_generation;
        if is_upgraded {
            cluster.remove_watermarks(B);
        }
        for _ in 0..2 {
            cluster.restart(B);
            assert_eq!((cluster.trust(B), cluster.end(B)), (expected, 40));
        }
    }
}

#[test]
fn one_file_of_watermarks_is_enough_and_none_makes_a_suspect() {
    for (damaged, expected) in [(&WATERMARKS[..1], 40), (&WATERMARKS[1..], 40), (&WATERMARKS, 0)] {
        let mut cluster = written(u64::MAX);
        damaged.iter().for_each(|path| cluster.flip(B, path.as_ref(), 70));
        cluster.restart(B);
        assert_eq!(cluster.progress(B).high_watermark, Offset(expected));
        assert_eq!(cluster.progress(B).is_suspect, expected == 0);
    }
}

#[test]
fn a_torn_flush_loses_only_that_flush() {
    let mut cluster = written(u64::MAX);
    let before = cluster.node(A).files.files();
    cluster.commit(A, id(2, 1), "x");
    let mut changed = cluster.node(A).files.files();
    changed.retain(|file| is_watermarks(&file.0) && !before.contains(file));

    let [(path, _)] = &changed[..] else { panic!("a flush writes one file") };
    cluster.flip(A, path, 70);
    cluster.restart(A);
    assert_eq!((cluster.progress(A).high_watermark.0, cluster.trust(A)), (40, LogTrust::Crashed));
}

/// Node B was elected by force, without the 20 entries that only node A has.
fn diverged(is_trimmed: bool) -> Cluster {
    let mut cluster = Cluster::new(&[A]);
    cluster.node(A).storage.max_segment_bytes = 1000;
    cluster.elect(&[A]);
    for number in 0..20 {
        cluster.commit(A, id(1, number), text(number));
    }
    cluster.advance(300);
    cluster.isolate(A);
    cluster.elect(&[B, C]);
    cluster.commit(B, id(2, 0), "x");
    cluster.trim(B, is_trimmed.into());
    cluster.blocked.clear();
    cluster
}

fn with_lost_commits() -> Cluster {
    let mut cluster = diverged(false);
    cluster.elect(&[B, C, A]);
    cluster
}

#[test]
fn lost_commits_are_reported_for_a_week_or_until_their_file_is_deleted() {
    for is_dismissed in [false, true] {
        let mut cluster = with_lost_commits();
        cluster.cut_power(A);
        cluster.elect(&[B, C, A]);
        cluster.skip(6 * 24 * 3_600_000);
        let lost = |cluster: &mut Cluster| [A, B].map(|it| cluster.progress(it).has_lost_entries);
        assert_eq!(lost(&mut cluster), [true, false]);

        let (path, _) = cluster.files_named(A, ".0-20-1.lost.stray").remove(0);
        match is_dismissed {
            true => cluster.node(A).files.remove(&path).unwrap(),
            false => cluster.skip(2 * 24 * 3_600_000),
        }
        cluster.advance(2100);
        assert_eq!(lost(&mut cluster), [false; 2]);
        assert_eq!(cluster.files_named(A, ".lost.stray"), []);
    }
}

#[test]
fn a_move_keeps_the_bytes_of_lost_commits() {
    let mut cluster = with_lost_commits();
    let TestNode { storage, directory, .. } = cluster.node(A);
    storage.remove(partition(), directory, RemovalReason::Moved).unwrap();
    assert_eq!(cluster.disks_with(&text(19)), [A]);
}

#[test]
fn commits_that_a_forced_election_removes_are_kept_for_a_week() {
    let mut cluster = with_lost_commits();

    // No flush has run since the truncation.
    cluster.cut_power(A);
    cluster.assign(A, &[]);
    assert_eq!((cluster.trust(A), cluster.end(A)), (LogTrust::Crashed, 1));

    for (days, expected) in [(0, 20), (6, 20), (2, 0)] {
        cluster.now = cluster.now + Duration::from_hours(24 * days);
        cluster.advance(10);
        let kept = cluster.files_named(A, ".cut.stray");
        let count = |bytes: &[u8]| bytes.windows(6).filter(|it| it == b"entry ").count();
        assert_eq!(kept.iter().map(|(_, bytes)| count(bytes)).sum::<usize>(), expected);
    }
}

#[test]
fn a_follower_cuts_a_hole_that_its_leader_has_trimmed_and_keeps_the_bytes_while_they_may_help() {
    for needs_room in [false, true] {
        let mut cluster = written(1000);
        let directory = cluster.node(B).directory.clone();
        [A, C].into_iter().for_each(|node| cluster.trim(node, 20));
        cluster.damage(B, 9, Fault::Flip);
        cluster.advance(3000);

        cluster.repair(B);
        cluster.advance(5000);
        let progress = cluster.progress(B);
        assert_eq!((progress.start, progress.end), (cluster.progress(A).start, Offset(40)));
        assert!(progress.is_suspect && !progress.is_offline && progress.kept_bytes > 4000);

        if needs_room {
            let node = cluster.node(B);
            node.files.set_space(Some(DiskSpace { available_bytes: 10, total_bytes: 100 }));
            node.storage.measure(&directory, &[]).unwrap();
        } else {
            cluster.assign(B, &[A, B]);
        }
        cluster.advance(2010);
        assert_eq!(cluster.files_named(B, ".stray"), []);
    }
}

#[test]
fn the_first_header_of_a_trimmed_log_is_restored_from_its_copy() {
    for (is_running, is_deleted) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = written(1000);
        let replicas = cluster.node(A).storage.replicas();
        replicas.with_replica(partition(), |replica| replica.trim(Offset(10)).unwrap());
        let start = cluster.progress(A).start;
        let intact = cluster.files_named(A, ".segment");

        let (path, _) = cluster.find(A, start.0 as u64);
        match is_deleted {
            true => cluster.node(A).files.remove(&path).unwrap(),
            false => cluster.flip(A, &path, 20),
        }
        if !is_running {
            cluster.restart(A);
        }
        cluster.advance(3000);
        assert!(cluster.files_named(A, ".segment") == intact, "{is_running} {is_deleted}");
        assert_eq!((cluster.progress(A).start, cluster.progress(A).end), (start, Offset(40)));
        assert!(cluster.node(A).directory.is_intact());
    }
}

#[test]
fn the_only_replica_is_cut_only_with_consent() {
    let mut cluster = written(u64::MAX);
    cluster.damage(A, 30, Fault::Flip);
    cluster.node(A).replicas = vec![A];
    for _ in 0..2 {
        cluster.kill(A);
        let error = cluster.try_assign(A, &[A]).unwrap_err().to_string();
        assert!(error.contains(&format!("{}.salvage", partition())), "{error}");
    }

    let salvage = format!("/data/{}.salvage", partition());
    cluster.node(A).files.open(salvage.as_ref(), OpenMode::Write).unwrap();
    cluster.kill(A);
    cluster.elect(&[A]);
    assert_eq!(cluster.read_all(A).len(), 30);
    assert_eq!(cluster.files_named(A, ".1.stray").len(), 1);
    assert!(cluster.progress(A).has_lost_entries);
}

#[test]
fn the_scrub_reaches_the_end_on_a_node_that_restarts_often() {
    let mut cluster = Cluster::new(&[A, B]);
    for number in 0..6 {
        cluster.commit(A, id(1, number), text(number) + &" ".repeat(300_000));
    }
    cluster.advance(100);
    cluster.damage(B, 3, Fault::Flip);
    let intact = cluster.files_named(A, ".segment");

    // Each process has the time for one step.
    for restart in 0..5 {
        assert_eq!(cluster.files_named(B, ".segment") == intact, restart == 4, "{restart}");
        let node = cluster.node(B);
        node.storage.close(&node.directory).unwrap();
        cluster.restart(B);
        cluster.advance(1500);
    }
    assert_eq!(cluster.node(B).storage.replicas().scrub_progress().0, 0);
    cluster.advance(20_000);
    assert_eq!(cluster.node(B).storage.replicas().scrub_progress().0, 1);
}

#[test]
fn a_replica_is_mended_once_the_metadata_of_its_peers_knows_it() {
    let mut cluster = written(u64::MAX);
    cluster.damage(B, 20, Fault::Flip);
    let mut restart_all = |replicas_at_peers: &[i32]| {
        for node in [A, C] {
            cluster.node(node).replicas = replicas_at_peers.to_vec();
        }
        [A, B, C].into_iter().for_each(|node| cluster.restart(node));
        cluster.advance(5000);
        cluster.trust(B)
    };

    assert_eq!(restart_all(&[A, C]), LogTrust::Mending);
    assert_eq!(restart_all(&[A, B, C]), LogTrust::Crashed);
    assert_eq!(cluster.read_all(B).len(), 40);
}

#[test]
fn reads_that_fail_on_all_nodes_for_a_while_change_no_segment() {
    for (start, part) in [(0, ".segment"), (20, ".segment"), (0, ""), (20, "")] {
        let mut cluster = written(2000);
        [A, B, C].into_iter().for_each(|node| cluster.trim(node, start));
        let intact = cluster.files_named(A, ".segment");

        for (part, millis) in [(Some(part), 5000), (None, 5000)] {
            cluster.nodes.values().for_each(|node| node.files.fail_reads_of(part));
            cluster.advance(millis);
        }
        for node in [A, B, C] {
            let segments = cluster.files_named(node, ".segment");
            assert!(intact.iter().all(|segment| segments.contains(segment)), "{start}");
            assert!(cluster.files_named(node, ".stray").is_empty());
            let progress = cluster.progress(node);
            assert!(!progress.is_damaged && !progress.is_offline);
        }
    }
}

#[test]
fn a_segment_with_unreadable_blocks_is_quarantined_before_it_is_replaced() {
    let mut cluster = Cluster::new(&[A, B]);
    (0..3).for_each(|number| {
        _ = cluster.commit(A, id(1, number), text(number) + &" ".repeat(600_000))
    });
    cluster.advance(300);
    let intact = cluster.files_named(B, ".segment");
    cluster.damage(B, 1, Fault::BadBlock);
    cluster.node(B).files.make_unreadable(&intact[0].0, 10, false).unwrap();
    cluster.restart(B);
    cluster.advance(3000);

    assert_eq!(cluster.read_all(B).len(), 3);
    assert!(cluster.files_named(B, ".segment") == intact);
    assert!(cluster.files_named(B, ".stray").iter().map(|(_, bytes)| bytes).eq([&intact[0].1]));
}

#[test]
fn the_scrub_reads_the_device() {
    let mut cluster = written(2000);
    let intact = cluster.files_named(A, ".segment");
    for node in [A, B, C] {
        let (path, position) = cluster.find(node, 3);
        cluster.node(node).files.flip_below_cache(&path, position).unwrap();
        cluster.advance(3000);
    }
    for node in [A, B, C] {
        cluster.cut_power(node);
        assert!(cluster.files_named(node, ".segment") == intact);
    }
}

#[test]
fn a_summary_of_other_entries_cuts_nothing() {
    let mut cluster = Cluster::new(&[B, A, C]);
    cluster.isolate(B);
    cluster.write(B, id(1, 0), " ".repeat(200_000));
    let node = cluster.node(B);
    node.storage.close(&node.directory).unwrap();
    let (path, summary) = cluster.files_named(B, ".summary").remove(0);

    cluster.restart(B);
    cluster.blocked.clear();
    cluster.elect(&[A, C]);
    cluster.commit(A, id(2, 0), text(0) + &" ".repeat(300_000));
    cluster.elect(&[A, B, C]);
    cluster.commit(A, id(2, 1), text(1));
    cluster.advance(300);

    quorate_storage::vfs::replace_file(&cluster.node(B).files, &path, &summary).unwrap();
    cluster.restart(B);
    assert_eq!((cluster.trust(B), cluster.end(B)), (LogTrust::Crashed, 2));
}

#[test]
fn a_lasting_hole_in_the_last_segment_hides_no_later_entry_after_a_crash() {
    let mut cluster = written(u64::MAX);
    [A, B, C].into_iter().for_each(|node| cluster.damage(node, 3, Fault::Flip));
    cluster.advance(10_000);
    for node in [A, B, C] {
        cluster.node(node).files.crash(Crash::LoseUnsynced);
        cluster.restart(node);
        assert_eq!((cluster.trust(node), cluster.end(node)), (LogTrust::Crashed, 40));
    }
    cluster.elect(&[A, B, C]);
    cluster.commit(A, id(2, 1), "x");
}

impl Cluster {
    /// The broker's steps for a failed replica, which then follows node A.
    pub(super) fn repair(&mut self, node: i32) {
        assert!(self.progress(node).is_offline);
        let TestNode { storage, directory, .. } = self.node(node);
        storage.remove(partition(), directory, RemovalReason::Unknown).unwrap();
        self.assign(node, &[A]);
    }
}

#[test]
fn failed_followers_keep_their_logs_and_mend_their_leader() {
    let mut cluster = written(1000);
    cluster.damage(A, 3, Fault::Flip);
    for node in [B, C] {
        let (path, _) = cluster.find(node, 39);
        let file = cluster.node(node).files.open(&path, OpenMode::Write).unwrap();
        file.truncate(file.len().unwrap() - 1).unwrap();
    }
    cluster.write(A, id(1, 40), text(40));

    [B, C].into_iter().for_each(|node| cluster.repair(node));
    cluster.advance(5000);
    for node in [C, B, A] {
        assert_eq!(cluster.end(node), cluster.end(A));
        assert_eq!(cluster.read_all(node), Vec::from_iter((0..41).map(text)));
        assert_eq!(cluster.files_named(node, ".stray"), []);
    }
}

#[test]
fn a_power_failure_at_any_step_of_a_cut_keeps_the_lost_commits() {
    for (syncs, is_trimmed) in (0..12).flat_map(|syncs| [(syncs, false), (syncs, true)]) {
        let mut cluster = diverged(is_trimmed);
        cluster.node(A).files.fail_syncs(syncs, u64::MAX);
        cluster.epoch += 1;
        [B, C].into_iter().for_each(|node| cluster.assign(node, &[B, C, A]));
        cluster.assign(A, &[B, C]);
        cluster.advance(10);

        cluster.cut_power(A);
        cluster.elect(&[B, C, A]);
        cluster.advance(1000);
        for number in 0..20 {
            assert_eq!(cluster.disks_with(&text(number)), [A], "{syncs} {is_trimmed} {number}");
        }
    }
}

#[test]
fn a_crashed_follower_keeps_the_entries_above_its_watermark_when_it_skips_to_its_leader() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.isolate(A);
    cluster.write(A, id(1, 0), "perhaps committed");
    cluster.kill(A);
    cluster.elect(&[B, C]);
    cluster.commit(B, id(2, 0), "x");
    cluster.trim(B, 1);

    cluster.blocked.clear();
    cluster.epoch += 1;
    [B, C].into_iter().for_each(|node| cluster.assign(node, &[B, C, A]));
    cluster.assign(A, &[B, C]);
    cluster.advance(1000);
    assert_eq!(cluster.progress(A).start, Offset(1));
    assert_eq!(cluster.disks_with("perhaps committed"), [A]);
}
