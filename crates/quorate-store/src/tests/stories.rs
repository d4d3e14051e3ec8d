//! For each rule of the store, a history in which a simpler rule fails.

use super::*;
use crate::messages::Body;

const NOTHING: [Bytes; 0] = [];

#[test]
fn a_commit_waits_for_the_sync_of_each_replica() {
    for slow in [A, B, C] {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.node(slow).is_disk_slow = true;
        let write = cluster.write(A, id(1, 1), "x");
        cluster.advance(1000);

        // The syncs overlap.
        assert_eq!([A, B, C].map(|node| cluster.end(node)), [1; 3]);
        assert!(cluster.is_waiting(write), "node {slow} has not synced");
        let read = cluster.read(A, Freshness::Any, 0);
        assert_eq!(cluster.data(read), NOTHING);

        cluster.heal();
        assert_eq!(cluster.token(write).offset, Offset(0));
        cluster.cut_power(slow);
        cluster.elect(&[slow]);
        assert_eq!(cluster.latest(slow), ["x"]);
    }
}

#[test]
fn entries_that_a_killed_process_or_a_former_leader_has_not_synced_are_not_acknowledged() {
    for is_killed in [false, true] {
        let mut cluster = Cluster::new(&[A, B]);
        cluster.node(A).is_disk_slow = true;
        cluster.write(A, id(1, 1), "x");
        if is_killed {
            cluster.log(A, |log| log.flush().unwrap());
            cluster.kill(A);
            cluster.node(A).is_disk_slow = true;
        }

        cluster.elect(&[B, A]);
        cluster.advance(1000);
        assert_eq!(cluster.end(A), 1, "it has fetched, and so has acknowledged x");

        cluster.heal();
        assert_eq!(cluster.latest(B), ["x"]);
    }
}

#[test]
fn a_sync_does_not_count_for_what_was_appended_after_it_began() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.node(B).is_disk_slow = true;
    cluster.write(A, id(1, 1), "x");
    let early = cluster.node(B).jobs.pop_front().unwrap().run();

    // The retry waits for the empty entry that the new leader appends after that sync.
    cluster.elect(&[B]);
    let writes = [cluster.write(B, id(1, 1), "x"), cluster.write(B, id(2, 1), "y")];
    cluster.node(B).core.on_job_done(MonoTime::ZERO, early);
    cluster.advance(100);
    assert!(writes.iter().all(|write| cluster.is_waiting(*write)));

    cluster.heal();
    assert_eq!(writes.map(|write| cluster.token(write).offset.0), [0, 2]);
}

#[test]
fn a_sync_does_not_count_across_a_truncation() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.isolate(A);
    cluster.node(A).is_disk_slow = true;
    cluster.write(A, id(1, 1), "lost");
    let early = cluster.node(A).jobs.pop_front().unwrap().run();

    // A move makes the replica sync without a job, so it fetches while the result is on its way.
    let replicas = cluster.node(A).storage.replicas();
    replicas.with_replica(partition(), |replica| replica.complete_sync(|log| log.sync()).unwrap());
    cluster.elect(&[B, A]);
    let write = cluster.write(B, id(2, 1), "y");
    cluster.blocked.clear();
    cluster.advance(100);
    assert_eq!(cluster.log(A, |log| log.epoch_at(Offset(0))), Some(LeaderEpoch(1)));

    cluster.node(A).core.on_job_done(MonoTime::ZERO, early);
    cluster.advance(100);
    assert!(cluster.is_waiting(write));
    cluster.heal();
    cluster.token(write);
}

#[test]
fn a_failed_sync_fails_the_directory_and_is_not_repeated() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.commit(A, id(1, 1), "x");
    cluster.node(B).is_disk_slow = true;
    let write = cluster.write(A, id(1, 2), "y");

    cluster.node(B).files.fail_syncs(0, 1);
    let failed = cluster.node(B).jobs.pop_front().unwrap().run();
    let replicas = cluster.node(B).storage.replicas();
    let second = replicas.with_replica(partition(), |it| it.complete_sync(|log| log.sync()));
    assert!(second.unwrap().is_err());

    cluster.node(B).core.on_job_done(MonoTime::ZERO, failed);
    cluster.heal();
    assert!(cluster.is_waiting(write) && cluster.node(B).directory.has_failed());
}

#[test]
fn concurrent_writes_share_their_syncs() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.commit(A, id(0, 1), "first");
    let syncs = |cluster: &Cluster| -> u64 {
        cluster.nodes.values().map(|node| node.files.sync_count()).sum()
    };
    let before = syncs(&cluster);

    cluster.node(C).is_disk_slow = true;
    let writes = Vec::from_iter((1..=64).map(|writer| cluster.write(A, id(writer, 1), "x")));
    cluster.node(C).is_disk_slow = false;
    cluster.settle();

    let offsets = writes.iter().map(|write| cluster.token(*write).offset.0);
    assert!(offsets.eq(1..=64));
    assert_eq!(syncs(&cluster) - before, 2 * 3);
}

#[test]
fn a_deposed_leader_serves_no_latest_read() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.commit(A, id(1, 1), "old");
    assert_eq!(cluster.latest(A), ["old"]);

    // No time passes, so a lease would still be valid.
    cluster.elect(&[B, C]);
    cluster.commit(B, id(1, 2), "new");
    let read = cluster.read(A, Freshness::Latest, 0);
    assert!(cluster.is_waiting(read));

    cluster.advance(10_100);
    assert_eq!(cluster.error(read), Some(StoreError::TimedOut));
}

#[test]
fn a_read_waits_for_the_one_follower_that_may_have_been_elected() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.elect(&[C]);
    cluster.commit(C, id(1, 1), "new");
    let read = cluster.read(A, Freshness::Latest, 0);
    cluster.advance(1000);
    assert!(cluster.is_waiting(read));
}

#[test]
fn no_message_from_before_a_read_confirms_it() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.blocked.insert((B, A));
    let write = cluster.write(A, id(1, 1), "old");
    let early = cluster.read(A, Freshness::Latest, 0);

    // The fetch and the echo wait in the socket of the frozen leader.
    cluster.elect(&[B]);
    cluster.commit(B, id(2, 1), "new");
    let late = cluster.read(A, Freshness::Latest, 0);
    cluster.heal();

    cluster.token(write);
    assert_eq!(cluster.data(early), ["old"]);
    assert!(cluster.is_waiting(late));
}

#[test]
fn a_new_leader_serves_no_read_before_it_knows_the_earlier_commits() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.commit(A, id(1, 1), "x");
    cluster.node(C).is_disk_slow = true;
    cluster.elect(&[B, C]);
    let read = cluster.read(B, Freshness::Latest, 0);
    cluster.advance(100);
    assert!(cluster.is_waiting(read));

    cluster.heal();
    assert_eq!(cluster.data(read), ["x"]);
}

#[test]
fn reads_write_nothing_and_share_a_confirmation() {
    let mut cluster = Cluster::new(&[A, B, C]);
    assert_eq!(cluster.latest(A), NOTHING);
    let has_only_watermarks_and_probe = |node: &TestNode| node.files.files().len() == 3;
    assert!(cluster.nodes.values().all(has_only_watermarks_and_probe));

    cluster.commit(A, id(1, 1), "x");
    cluster.advance(100);
    cluster.elect(&[B, A, C]);
    let sent = cluster.sent_count;
    let read =
        || StoreRequest::Read { freshness: Freshness::Latest, from: Offset(0), max_bytes: 0 };
    let reads = Vec::from_iter((0..50).map(|_| cluster.send(B, read())));
    cluster.settle();

    assert!(reads.iter().all(|read| cluster.data(*read) == ["x"]));
    assert_eq!((cluster.sent_count - sent, cluster.end(B)), (4, 1));
}

#[test]
fn a_retry_of_an_uncommitted_write_waits_for_that_entry() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.node(B).is_disk_slow = true;
    let ids = [id(1, 1), id(1, 1), id(2, 1), id(2, 1)];
    let writes = ids.map(|id| cluster.write(A, id, "x"));
    assert!(writes.iter().all(|write| cluster.is_waiting(*write)));

    cluster.heal();
    assert_eq!(writes.map(|write| cluster.token(write).offset.0), [0, 0, 1, 1]);
    assert_eq!(cluster.end(A), 2);
}

#[test]
fn a_retry_that_opens_an_epoch_finds_its_uncommitted_entry() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.blocked.insert((B, A));
    cluster.write(A, id(1, 1), "x");

    // The retry arrives before the new leader has appended its empty entry.
    cluster.epoch += 1;
    cluster.assign(B, &[B]);
    let retry = cluster.commit(B, id(1, 1), "x");
    assert_eq!((retry.offset, cluster.latest(B)), (Offset(0), vec!["x".into()]));
}

/// C has a later epoch than x, and would win a comparison of the logs after B has lost its disk.
#[test]
fn a_retry_from_an_earlier_epoch_waits_for_an_entry_of_this_epoch() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.isolate(C);
    let first = cluster.write(A, id(1, 1), "x");
    cluster.elect(&[C]);
    cluster.node(C).is_disk_slow = true;
    cluster.write(C, id(2, 1), "y");

    cluster.node(A).is_disk_slow = true;
    cluster.elect(&[B, A]);
    assert_eq!(cluster.error(first), Some(StoreError::LeaderChanged));
    let retry = cluster.write(B, id(1, 1), "x");
    let read = cluster.read(B, Freshness::Any, 0);
    assert!(cluster.is_waiting(retry) && cluster.data(read).is_empty());

    cluster.node(A).is_disk_slow = false;
    cluster.settle();
    assert_eq!(cluster.token(retry).epoch, LeaderEpoch(0));
    cluster.cut_power(A);
    cluster.assign(A, &[]);
    assert_eq!(cluster.log(A, |log| log.epoch_at(log.end() - 1)), Some(LeaderEpoch(2)));
}

#[test]
fn readers_see_an_empty_write_but_not_the_entry_that_commits_an_epoch() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.commit(A, id(1, 1), "x");
    cluster.elect(&[B, A]);
    assert_eq!(cluster.commit(B, id(1, 2), "").offset, Offset(2));
    assert_eq!(cluster.latest(B), ["x", ""]);

    let from_gap = StoreRequest::Read { freshness: Freshness::Any, from: Offset(1), max_bytes: 0 };
    let read = cluster.send(B, from_gap);
    cluster.settle();
    assert_eq!(cluster.data(read), [""]);
}

#[test]
fn a_late_copy_of_an_earlier_write_is_refused() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.commit(A, id(1, 1), "x");
    cluster.commit(A, id(1, 2), "y");
    let late = cluster.write(A, id(1, 1), "x");
    assert_eq!(cluster.error(late), Some(StoreError::IdSuperseded));
}

#[test]
fn a_truncation_restores_the_earlier_id_of_a_writer() {
    let mut cluster = Cluster::new(&[A, B]);
    let first = cluster.commit(A, id(1, 1), "x");
    cluster.isolate(A);
    cluster.write(A, id(1, 2), "y");
    cluster.messages.clear();
    cluster.elect(&[B, A]);
    cluster.heal();

    cluster.elect(&[A, B]);
    assert_eq!(cluster.commit(A, id(1, 1), "x"), first);
    cluster.commit(A, id(1, 2), "y");
    assert_eq!(cluster.latest(A), ["x", "y"]);
}

#[test]
fn ids_and_tokens_outlive_trimming_a_restart_and_a_copy_from_the_start_of_the_leader() {
    let mut cluster = Cluster::with_configs(&[A, B], &[("retention.bytes", "10000")]);
    let first = cluster.commit(A, id(1, 1), "x");
    for sequence in 1..=100 {
        cluster.commit(A, id(2, sequence), vec![7; 1000]);
    }
    cluster.elect(&[B, A, C]);
    cluster.advance(100);

    for node in [A, B, C] {
        let mut files = cluster.node(node).files.files();
        files.retain(|(path, _)| !is_watermarks(path));
        let bytes: usize = files.iter().map(|file| file.1.len()).sum();
        assert!((10_000..16_000).contains(&bytes), "{bytes}");

        cluster.cut_power(node);
        cluster.elect(&[node]);
        assert_eq!(cluster.commit(node, id(1, 1), "x"), first);

        let expired = cluster.read(node, Freshness::After(first), 0);
        let start = cluster.log(node, |log| log.start().offset);
        assert_eq!(cluster.error(expired), Some(StoreError::Expired { start }));
        let read = cluster.read(node, Freshness::After(first), 100);
        assert_eq!(cluster.data(read).len(), 1);
    }
}

#[test]
fn a_follower_serves_a_token_when_it_knows_the_commit() {
    let mut cluster = Cluster::new(&[A, B]);
    let token = cluster.commit(A, id(1, 1), "x");
    let reads = [B, C].map(|node| cluster.read(node, Freshness::After(token), 0));
    let latest = cluster.read(B, Freshness::Latest, 0);
    cluster.advance(20);

    assert_eq!(cluster.data(reads[0]), ["x"]);
    assert_eq!(
        [reads[1], latest].map(|read| cluster.error(read).unwrap()),
        [(); 2].map(|()| StoreError::NotLeader)
    );
}

#[test]
fn a_token_that_a_forced_election_has_removed_is_refused() {
    let mut cluster = Cluster::new(&[A]);
    let lost = cluster.commit(A, id(1, 1), "lost");
    cluster.elect(&[B, C]);
    let kept = cluster.commit(B, id(2, 1), "kept");
    cluster.advance(20);

    let elsewhere = Token { partition: partition_id(1, 1), ..kept };
    let beyond = Token { offset: Offset(i64::MAX), ..lost };
    for (node, token) in [(B, lost), (C, lost), (C, beyond), (B, elsewhere)] {
        let read = cluster.read(node, Freshness::After(token), 0);
        assert_eq!(cluster.error(read), Some(StoreError::UnknownToken));
    }

    // The old leader is only behind.
    cluster.assign(A, &[]);
    let read = cluster.read(A, Freshness::After(kept), 0);
    cluster.elect(&[B, C, A]);
    cluster.advance(20);
    assert_eq!(cluster.data(read), ["kept"]);
}

#[test]
fn only_a_follower_outside_the_isr_repeats_its_fetch() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.commit(A, id(1, 1), "x");
    cluster.advance(100);
    let sent = cluster.sent_count;
    cluster.advance(5000);
    assert_eq!(cluster.sent_count, sent);

    // Only the scrub and the pulse have timers, which are due at most twice a second.
    cluster.advance(1000 - cluster.now.0 / 1000 % 1000 + 100);
    let soon = cluster.now + Duration::from_millis(300);
    assert!(cluster.nodes.values().all(|node| node.core.deadline() > Some(soon)));

    // The leader has not heard yet that this follower has left.
    let node = cluster.node(B);
    let isr = [NodeId(A)];
    let outside =
        conformance::assignment(partition(), &node.directory, NodeId(B), &isr, LeaderEpoch(0));
    node.storage.assign(&outside).unwrap();
    cluster.advance(10_000);
    let fetches = (cluster.sent_count - sent) / 2;
    assert!((10..20).contains(&fetches), "{fetches}");
}

#[test]
fn a_new_connection_repeats_the_fetches() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.isolate(B);
    let write = cluster.write(A, id(1, 1), "x");
    cluster.messages.clear();
    cluster.heal();
    assert!(cluster.is_waiting(write));

    cluster.node(B).core.on_connected(NodeId(A));
    cluster.settle();
    cluster.token(write);
}

#[test]
fn copies_take_turns_and_in_sync_replicas_do_not_wait_for_them() {
    let mut cluster = Cluster::new(&[A, B]);
    cluster.isolate(B);
    for index in 1..=100 {
        let node = cluster.node(B);
        let (id, isr) = (partition_id(1, index), [NodeId(A)]);
        let copy = conformance::assignment(id, &node.directory, NodeId(B), &isr, LeaderEpoch(0));
        node.storage.assign(&copy).unwrap();
    }
    cluster.elect(&[A, B]);

    let is_fetch = |(_, _, message): &&(_, _, PeerMessage)| matches!(message.body, Body::Fetch(_));
    let fetched = Vec::from_iter(cluster.messages.iter().filter(is_fetch).map(|it| it.2.partition));
    assert!(fetched.len() == 17 && fetched.contains(&partition()), "{fetched:?}");

    let sent = cluster.sent_count;
    cluster.blocked.clear();
    cluster.settle();
    assert_eq!(cluster.sent_count - sent, 84 + 100);
}

#[test]
fn a_batch_that_finds_no_room_waits_for_it_and_later_writes_are_refused() {
    let mut cluster = Cluster::new(&[A]);
    cluster.commit(A, id(1, 1), "x");
    let files = cluster.node(A).files.clone();
    let before = files.files().remove(0);
    files.set_space_left(Some(10));

    let writes = [(2, "y"), (3, "z")].map(|(writer, data)| cluster.write(A, id(writer, 1), data));
    cluster.advance(1000);
    assert!(cluster.is_waiting(writes[0]));
    assert_eq!(cluster.error(writes[1]), Some(StoreError::OutOfSpace));
    assert_eq!(cluster.latest(A), ["x"]);
    assert_eq!(files.files()[0], before, "a part of the batch has stayed");

    files.set_space_left(None);
    cluster.advance(300);
    cluster.token(writes[0]);
    cluster.cut_power(A);
    cluster.elect(&[A]);
    assert_eq!(cluster.latest(A), ["x", "y"]);
}

#[test]
fn a_log_is_described_as_durable_after_a_power_failure() {
    let mut cluster = Cluster::new(&[A]);
    cluster.commit(A, id(1, 1), "x");
    cluster.cut_power(A);

    cluster.assign(A, &[]);
    let log = cluster.describe_log(A);
    assert!(log.is_durable && log.last_epochs[0].end == Offset(1));
    assert!(log.max_unsynced_entries > 0);

    // Deleted files must not pass for the loss of an unsynced batch.
    cluster.assign(B, &[]);
    assert_eq!(cluster.describe_log(B).max_unsynced_entries, 0);
}

#[test]
fn a_leader_that_a_forced_election_has_bypassed_does_not_judge_later_tokens() {
    let mut cluster = Cluster::new(&[A]);
    cluster.elect(&[B]);
    let token = cluster.commit(B, id(1, 1), "x");

    let read = cluster.read(A, Freshness::After(token), 0);
    cluster.advance(10_100);
    assert_eq!(cluster.error(read), Some(StoreError::TimedOut));
}

#[test]
fn damaged_messages_cause_no_panic() {
    let mut cluster = Cluster::with_configs(&[A, B], &[("retention.bytes", "0")]);
    let mut frames = Vec::new();
    cluster.commit(A, id(1, 1), "x");
    cluster.isolate(C);
    cluster.elect(&[A, B, C]);
    cluster.write(A, id(1, 2), "y");
    cluster.read(A, Freshness::Latest, 0);
    for _ in 0..3 {
        for blocked in [(A, C), (C, A)] {
            frames.extend(cluster.messages.iter().map(|(_, to, message)| (*to, message.encode())));
            cluster.blocked = [blocked].into();
            cluster.settle();
        }
    }
    assert!(frames.len() >= 6);

    for (to, frame) in frames {
        let sender =
            if receiver(to) == A { Peer::Follower(NodeId(C)) } else { Peer::Leader(NodeId(A)) };
        for (index, value) in
            (0..frame.len()).flat_map(|at| [0, 0x3f, 0x7f, 0xff].map(|it| (at, it)))
        {
            assert!(PeerMessage::decode(frame.slice(..index), NodeId(C)).is_err());
            let mut damaged = frame.to_vec();
            damaged[index] = value;
            if let Ok(message) = PeerMessage::decode(damaged.into(), NodeId(C)) {
                let _ = cluster.node(receiver(to)).core.on_message(sender, message);
                cluster.drive(receiver(to));
            }
        }
    }
    assert!(cluster.node(A).directory.is_intact());
}

#[test]
fn a_deposed_leader_does_not_call_a_committed_write_lost() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.isolate(C);
    cluster.write(A, id(1, 1), "x");
    cluster.epoch += 1;
    cluster.assign(C, &[C, B]);

    cluster.elect(&[B, A]);
    let token = cluster.commit(B, id(1, 1), "x");
    let read = cluster.read(C, Freshness::After(token), 0);
    cluster.advance(10_100);
    assert_eq!(cluster.error(read), Some(StoreError::TimedOut));
}

#[test]
fn the_turns_of_copies_end_with_their_connection() {
    let mut cluster = Cluster::new(&[A]);
    cluster.isolate(B);
    for _ in 0..2 {
        for index in 1..=20 {
            let node = cluster.node(B);
            let (id, isr) = (partition_id(1, index), [NodeId(A)]);
            let copy =
                conformance::assignment(id, &node.directory, NodeId(B), &isr, LeaderEpoch(0));
            node.storage.assign(&copy).unwrap();
        }
        cluster.settle();
        assert_eq!(std::mem::take(&mut cluster.messages).len(), 16);
        cluster.node(B).core.on_disconnected(NodeId(A));
    }
}

#[test]
fn no_batch_overfills_the_table_of_writers() {
    let mut cluster = Cluster::new(&[A]);
    let write = |writer| StoreRequest::Write(id(writer, 1), Bytes::new());
    let writes = Vec::from_iter((0..20_050).map(|writer| cluster.send(A, write(writer))));
    cluster.advance(1000);
    let refused =
        writes.iter().filter(|write| cluster.error(**write) == Some(StoreError::Overloaded));
    assert_eq!(refused.count(), 50);
}
