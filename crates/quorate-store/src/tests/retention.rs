//! What a topic's settings remove or refuse, and when.

use std::assert_matches;

use quorate_broker::replicas::RemovalReason;
use quorate_storage::vfs::replace_file;
use quorate_types::{DiskSpace, Rng};

use super::*;

const HOUR_MS: u64 = 3_600_000;
const ALL: [i32; 3] = [A, B, C];

fn retention_ms(ms: &str) -> [(&str, &str); 2] {
    [("retention.ms", ms), ("quorate.store.retention.ms", ms)]
}

impl Cluster {
    /// Lets much time pass, in few steps.
    pub(super) fn skip(&mut self, millis: u64) {
        for _ in 0..50 {
            self.now = self.now + Duration::from_millis(millis / 50);
            self.settle();
        }
    }

    fn restart_without_clock(&mut self, id: i32) {
        let TestNode { files, replicas, .. } = self.nodes.remove(&id).unwrap();
        self.nodes.insert(id, TestNode::start(id, files, replicas, None));
    }

    fn starts(&mut self) -> [i64; 3] {
        ALL.map(|node| self.log(node, |log| log.start().offset.0))
    }

    /// The nodes whose disks have these bytes anywhere.
    pub(super) fn disks_with(&self, text: &str) -> Vec<i32> {
        let has_text = |bytes: &[u8]| bytes.windows(text.len()).any(|it| it == text.as_bytes());
        let has_file = |node: &i32| self.nodes[node].files.files().iter().any(|it| has_text(&it.1));
        ALL.into_iter().filter(has_file).collect()
    }
}

#[test]
fn each_entry_leaves_all_disks_soon_after_its_time_also_from_a_late_copy() {
    let mut cluster = Cluster::with_configs(&[A, B], &retention_ms("3600000"));
    let began = cluster.now;
    for sequence in 0..3 {
        cluster.commit(A, id(1, sequence), format!("entry {sequence}"));
        cluster.skip(HOUR_MS / 4);
    }
    cluster.elect(&ALL);

    for sequence in 0..3 {
        let due = began + Duration::from_millis(HOUR_MS + sequence * HOUR_MS / 4);
        cluster.skip(due.since(cluster.now).as_millis() as u64);
        assert_eq!(cluster.disks_with(&format!("entry {sequence}")), ALL);
        cluster.skip(2000);
        assert_eq!(cluster.disks_with(&format!("entry {sequence}")), [0; 0]);
    }
}

#[test]
fn a_new_retention_removes_the_due_entries_of_a_single_segment() {
    let mut cluster = Cluster::new(&ALL);
    for sequence in 0..10 {
        cluster.commit(A, id(1, sequence), format!("entry {sequence}"));
        cluster.skip(HOUR_MS);
    }
    cluster.configure(&ALL, &retention_ms("16200000"));
    assert_eq!((cluster.starts(), cluster.disks_with("entry 5")), ([6; 3], vec![]));

    cluster.skip(HOUR_MS);
    ALL.into_iter().for_each(|node| cluster.cut_power(node));
    cluster.elect(&ALL);
    assert_eq!(cluster.starts(), [7; 3]);
    for offset in 7..10 {
        let read = cluster.read(A, Freshness::Latest, offset);
        assert_eq!(cluster.data(read), [format!("entry {offset}")]);
    }
    assert_eq!(cluster.commit(A, id(1, 9), "a retry").offset, Offset(9));
}

#[test]
fn a_lower_retention_frees_most_of_a_small_log_on_a_full_disk() {
    let mut cluster = Cluster::new(&ALL);
    for sequence in 0..50 {
        cluster.commit(A, id(1, sequence), vec![7; 10_000]);
    }
    cluster.advance(200);
    let full = DiskSpace { available_bytes: 60_000, total_bytes: 3_000_000 };
    cluster.nodes.values().for_each(|node| node.files.set_space(Some(full)));

    cluster.configure(&ALL, &[("retention.bytes", "50000")]);
    assert_eq!(cluster.starts(), [45; 3]);
}

#[test]
fn a_power_failure_in_a_rewrite_leaves_the_old_log_or_the_new_one() {
    for syncs in 0..16 {
        let mut cluster = Cluster::new(&[A]);
        for sequence in 0..20 {
            cluster.commit(A, id(1, sequence), vec![sequence as u8; 2000]);
        }
        cluster.advance(200);
        let entries = cluster.log(A, log::read_all).0;

        cluster.node(A).files.fail_syncs(syncs, u64::MAX);
        cluster.configure(&[A], &[("retention.bytes", "10000")]);
        cluster.node(A).files.crash(Crash::Torn(&mut Rng::new(syncs)));
        cluster.kill(A);
        cluster.configure(&[A], &[]);

        let found = cluster.log(A, log::read_all).0;
        assert!(found == entries || found == entries[15..], "{syncs}: {}", found.len());
    }
}

#[test]
fn nothing_expires_without_a_confirmation_the_policy_or_a_second_clock() {
    let compacted = [("cleanup.policy", "compact"), ("retention.bytes", "0")];
    let changed_by_old_release = [("retention.ms", "1"), ("quorate.store.retention.ms", "2")];
    for configs in [
        &[("retention.ms", "1")][..],
        &changed_by_old_release,
        &[&compacted[..], &retention_ms("1")].concat(),
        &[],
    ] {
        let mut cluster = Cluster::with_configs(&ALL, configs);
        cluster.commit(A, id(1, 1), "x");
        cluster.skip(1000 * HOUR_MS);
        assert_eq!(cluster.starts(), [0; 3], "{configs:?}");
    }

    let mut cluster = Cluster::with_configs(&ALL, &retention_ms("1"));
    cluster.restart_without_clock(B);
    cluster.judge_clock(B, 0, i64::MAX);
    cluster.elect(&ALL);
    cluster.commit(A, id(1, 1), "x");
    cluster.skip(HOUR_MS);
    assert_eq!(cluster.starts(), [1, 0, 1]);
}

#[test]
fn a_wrong_clock_neither_stamps_nor_judges() {
    for (node, error_ms) in
        [(A, -20_000), (A, -86_400_000), (A, 20_000), (A, 86_400_000), (B, 20_000)]
    {
        let mut cluster = Cluster::with_configs(&ALL, &retention_ms("60000"));
        cluster.node(node).clock_error_ms = error_ms;
        cluster.judge_clock(node, error_ms, 0);
        cluster.commit(A, id(1, 1), "x");

        cluster.skip(60_000);
        assert_eq!(cluster.starts(), [0; 3], "{node} {error_ms}");
        cluster.skip(2000);
        assert_eq!(cluster.starts(), [1; 3], "{node} {error_ms}");
    }
}

#[test]
fn a_stamp_in_the_future_delays_its_entries_by_one_retention_at_most() {
    let mut cluster = Cluster::new(&ALL);
    cluster.node(A).clock_error_ms = 1000 * HOUR_MS as i64;
    cluster.judge_clock(A, 0, 0);
    cluster.commit(A, id(1, 1), "x");
    cluster.node(A).clock_error_ms = 0;
    cluster.judge_clock(A, 0, 0);

    cluster.configure(&ALL, &retention_ms("60000"));
    cluster.skip(60_000);
    assert_eq!(cluster.starts(), [0; 3]);
    cluster.skip(3000);
    assert_eq!(cluster.starts(), [1; 3]);
}

#[test]
fn a_stamp_in_the_future_holds_up_no_later_entry_on_nodes_that_restart_often() {
    let mut cluster = Cluster::with_configs(&ALL, &retention_ms("60000"));
    for (error_ms, sequence) in [(365 * 24 * HOUR_MS as i64, 1), (0, 2)] {
        cluster.node(A).clock_error_ms = error_ms;
        cluster.judge_clock(A, 0, 0);
        cluster.commit(A, id(sequence, 1), "x");
    }

    for expected in [0, 0, 2] {
        ALL.into_iter().for_each(|node| cluster.kill(node));
        cluster.elect(&ALL);
        cluster.skip(25_000);
        assert_eq!(cluster.starts().map(|start| start.min(2)), [expected; 3]);
    }
}

#[test]
fn a_clock_that_was_behind_for_a_while_expires_nothing_early() {
    let mut cluster = Cluster::with_configs(&ALL, &retention_ms("3600000"));
    cluster.commit(A, id(1, 1), "x");
    for error_ms in [-1000 * HOUR_MS as i64, 0] {
        cluster.node(B).clock_error_ms = error_ms;
        cluster.judge_clock(B, 0, 0);
        cluster.skip(HOUR_MS / 4);
    }
    assert_eq!(cluster.starts(), [0; 3]);
}

#[test]
fn the_longest_retention_keeps_everything() {
    let mut cluster = Cluster::with_configs(&ALL, &retention_ms("9223372036854775807"));
    cluster.commit(A, id(1, 1), "x");
    cluster.skip(1000 * HOUR_MS);
    assert_eq!(cluster.starts(), [0; 3]);
}

#[test]
fn a_new_retention_also_splits_a_later_segment() {
    let mut cluster = Cluster::new(&ALL);
    cluster.commit(A, id(1, 0), vec![0; 1 << 20]);
    for sequence in 1..4 {
        cluster.commit(A, id(1, sequence), "x");
        cluster.skip(HOUR_MS);
    }
    cluster.configure(&ALL, &retention_ms("14400000"));
    cluster.skip(3 * HOUR_MS / 2);
    assert_eq!(cluster.starts(), [2; 3]);
}

#[test]
fn cut_bytes_leave_after_a_week_although_no_controller_confirms_the_time() {
    let mut cluster = Cluster::new(&ALL);
    let name = format!("/data/{}.0-1.cut.stray", partition());
    replace_file(&cluster.node(B).files, name.as_ref(), b"last copy").unwrap();
    cluster.restart_without_clock(B);
    cluster.elect(&ALL);

    cluster.skip(6 * 24 * HOUR_MS);
    assert_eq!(cluster.disks_with("last copy"), [B]);
    cluster.skip(2 * 24 * HOUR_MS);
    assert_eq!(cluster.disks_with("last copy"), [0; 0]);
}

#[test]
fn a_reader_that_has_missed_only_an_empty_entry_is_not_told_of_an_expiry() {
    let mut cluster = Cluster::new(&ALL);
    cluster.isolate(C);
    cluster.write(A, id(1, 1), "x");
    cluster.configure(&[B, A], &[("retention.bytes", "0")]);
    cluster.advance(100);
    assert_eq!(cluster.log(B, |log| log.start().offset), Offset(2));

    let [missed, complete] = [0, 1].map(|from| cluster.read(B, Freshness::Any, from));
    assert_eq!(cluster.error(missed), Some(StoreError::Expired { start: Offset(2) }));
    assert!(cluster.data(complete).is_empty());
}

#[test]
fn a_lower_limit_refuses_new_writes_but_no_retry() {
    let mut cluster = Cluster::with_configs(&ALL, &[("max.message.bytes", "10")]);
    let token = cluster.commit(A, id(1, 1), vec![0; 11]);
    cluster
        .configure(&ALL, &[("max.message.bytes", "10"), ("quorate.store.max.message.bytes", "10")]);

    assert_eq!(cluster.commit(A, id(1, 1), vec![0; 11]), token);
    let refused = cluster.write(A, id(1, 2), vec![0; 11]);
    assert_eq!(cluster.error(refused), Some(StoreError::TooLarge { bytes: 11 }));
    cluster.commit(A, id(1, 3), vec![0; 10]);
}

#[test]
fn cut_and_quarantined_bytes_expire_and_are_deleted_with_their_topic() {
    let names = ["0-1.cut.stray", "0.segment.1.stray"];
    let by_size = [("retention.bytes", "0")];
    for configs in [&retention_ms("60000")[..], &by_size, &[]] {
        let mut cluster = Cluster::new(&ALL);
        for name in names.map(|name| format!("/data/{}.{name}", partition())) {
            replace_file(&cluster.node(B).files, name.as_ref(), b"last copy").unwrap();
        }
        cluster.kill(B);
        cluster.configure(&ALL, configs);
        cluster.skip(59_000);
        assert_eq!(cluster.files_named(B, ".stray").len(), 2);

        cluster.commit(A, id(1, 1), "x");
        cluster.skip(10_000);
        if configs.is_empty() {
            let TestNode { storage, directory, .. } = cluster.node(B);
            storage.remove(partition(), directory, RemovalReason::Deleted).unwrap();
        }
        assert_eq!(cluster.disks_with("last copy"), [0; 0], "{configs:?}");
    }
}

#[test]
fn a_quarantined_file_does_not_inherit_the_age_of_an_earlier_one() {
    for pause_ms in [40_000, 70_000] {
        let mut cluster = Cluster::new(&ALL);
        let earlier = format!("/data/{}.0-1.cut.stray", partition());
        replace_file(&cluster.node(B).files, earlier.as_ref(), b"earlier").unwrap();
        cluster.kill(B);
        cluster.configure(&ALL, &retention_ms("60000"));
        cluster.skip(pause_ms);

        (0..3).for_each(|number| _ = cluster.commit(A, id(1, number), "x".repeat(600_000)));
        let (path, _) = cluster.files_named(B, ".segment").remove(0);
        for position in [10, 700_000] {
            cluster.node(B).files.make_unreadable(&path, position, false).unwrap();
        }
        cluster.skip(40_000);
        assert_eq!(cluster.files_named(B, ".segment.1.stray").len(), 1, "{pause_ms}");
    }
}

#[test]
fn a_quarantine_is_listed_also_after_a_restart_until_its_topic_is_deleted() {
    let mut cluster = Cluster::new(&ALL);
    cluster.commit(A, id(1, 1), "last copy");
    cluster.node(B).replicas = vec![A, C];
    cluster.kill(B);
    let TestNode { storage, directory, .. } = cluster.node(B);
    storage.remove(partition(), directory, RemovalReason::Unknown).unwrap();
    let listed = storage.quarantined(directory).unwrap();
    assert_matches!(listed[..], [(id, 100..)] if id == partition());

    cluster.kill(B);
    let TestNode { storage, directory, .. } = cluster.node(B);
    assert_eq!(storage.quarantined(directory).unwrap(), listed);
    storage.remove(partition(), directory, RemovalReason::Deleted).unwrap();
    assert_eq!(storage.quarantined(directory).unwrap(), []);
    assert_eq!(cluster.disks_with("last copy"), [A, C]);
}

#[test]
fn nothing_is_trimmed_by_settings_that_may_be_outdated() {
    for configs in [&retention_ms("3600000")[..], &[("retention.bytes", "0")]] {
        let mut cluster = Cluster::with_configs(&ALL, configs);
        StoreLink(&cluster.node(C).directory).allow_trims_until(MonoTime::ZERO);
        cluster.commit(A, id(1, 1), "entry");
        cluster.skip(2 * HOUR_MS);
        assert_eq!(cluster.disks_with("entry"), [C], "{configs:?}");

        StoreLink(&cluster.node(C).directory).allow_trims_until(MonoTime(u64::MAX));
        cluster.advance(2000);
        assert_eq!(cluster.disks_with("entry"), [0; 0], "{configs:?}");
    }
}
