//! The reasons that the storage gets for removed replicas.

use quorate_types::{Epoch, EpochHistory, EpochStart, OffsetAndEpoch, RecoveryPoint};

use super::*;
use crate::replicas::RemovalReason::{Deleted, Moved, Unknown};
use crate::testing::partition_id;

/// Replaces the metadata by metadata in which topic 1 is missing, and topic 2 is on other brokers.
fn remove_both_replicas(test: &mut TestReplicas) {
    test.log.remove_topic(1);
    test.log.add_partition(2, 0, &[2, 3], &[2, 3]);
}

fn add_both_replicas(test: &mut TestReplicas) {
    test.log.add_topic(1, "first").add_partition(1, 0, &[1], &[1]);
    test.log.add_topic(2, "second").add_partition(2, 0, &[1], &[1]);
}

fn reasons(test: &mut TestReplicas) -> Vec<RemovalReason> {
    test.publish();
    let removals = std::mem::take(&mut test.storage.removals);
    let is_reported =
        |output: &ReplicasOutput| matches!(output, ReplicasOutput::UnknownReplicas(_));
    let has_unknown = removals.iter().any(|(_, reason)| *reason == Unknown);
    assert_eq!(test.take_outputs().iter().any(is_reported), has_unknown);
    removals.into_iter().map(|(_, reason)| reason).collect()
}

#[test]
fn a_running_broker_deletes_replicas_unless_a_recovery_has_removed_them() {
    let mut test = TestReplicas::new();
    for (is_recovered, expected) in
        [(false, [Deleted, Moved]), (true, [Unknown; 2]), (false, [Deleted, Moved])]
    {
        add_both_replicas(&mut test);
        test.publish();

        remove_both_replicas(&mut test);
        if is_recovered {
            test.replicas.set_last_recovery(test.log.end);
        }
        assert_eq!(reasons(&mut test), expected);
        test.log.remove_topic(2);
    }
}

#[test]
fn an_image_between_two_recoveries_deletes_nothing() {
    let mut test = TestReplicas::new();
    add_both_replicas(&mut test);
    test.publish();

    remove_both_replicas(&mut test);
    test.replicas.set_last_recovery(test.log.end + 1_000);
    assert_eq!(reasons(&mut test), [Unknown; 2]);
}

#[test]
fn at_the_start_a_move_counts_only_with_evidence_and_without_a_recovery() {
    for (is_known, is_recovered, expected) in
        [(true, false, [Unknown, Moved]), (true, true, [Unknown; 2]), (false, false, [Unknown; 2])]
    {
        let mut test = TestReplicas::with_directories(&[1]);
        if is_known {
            test.replicas.known_topics().insert(partition_id(2, 0).topic);
        }
        test.storage.on_disk =
            [1, 2].map(|topic| (partition_id(topic, 0), broker_directory(1))).into();
        add_both_replicas(&mut test);
        remove_both_replicas(&mut test);
        if is_recovered {
            test.replicas.set_last_recovery(Offset(1));
        }
        assert_eq!(reasons(&mut test), expected);
    }
}

fn epoch(epoch: i32, offset: i64, checksum: u32) -> EpochStart {
    EpochStart { epoch: Epoch(epoch), offset: Offset(offset), checksum }
}

/// Starts a broker that has a replica and a quarantine of the missing topic 1.
fn start_without_topic(prepare: impl FnOnce(&mut LocalReplicas)) -> Vec<RemovalReason> {
    let mut test = TestReplicas::with_directories(&[1]);
    test.storage.on_disk = vec![(partition_id(1, 0), broker_directory(1))];
    test.storage.quarantined = [partition_id(1, 1)].into();
    prepare(&mut test.replicas);
    reasons(&mut test)
}

#[test]
fn a_start_deletes_a_missing_topic_only_if_the_log_continues_what_the_broker_has_known() {
    let known = [epoch(1, 0, 7), epoch(2, 50, 8)];
    let mut test = TestReplicas::new();
    test.replicas.known_topics().set_position(&known.into_iter().collect(), Offset(100));
    add_both_replicas(&mut test);
    test.apply_metadata();
    let file = test.replicas.poll_job().unwrap().take_known_topics().unwrap();

    let recovery = RecoveryPoint { start: OffsetAndEpoch::new(900, 9), ..Default::default() };
    for (epochs, recoveries, end, is_deleted) in [
        (&known[..], &[][..], 1000, true),
        (&[known[1], epoch(3, 100, 9)], &[], 1000, true),
        (&known, &[], 99, false),
        (&[known[1], epoch(3, 99, 9)], &[], 1000, false),
        (&[known[0], epoch(2, 50, 1)], &[], 1000, false),
        (&known, &[recovery], 1000, false),
        (&[], &[], 1000, false),
    ] {
        let found = start_without_topic(|replicas| {
            replicas.known_topics().restore(&file);
            let history = EpochHistory::of_snapshot(epochs, recoveries);
            replicas.known_topics().set_position(&history, Offset(end));
        });
        let expected: &[_] = if is_deleted { &[Deleted; 2] } else { &[Unknown] };
        assert_eq!(found, expected, "{epochs:?} {recoveries:?} {end}");
    }
}

#[test]
fn a_replayed_removal_is_evidence_for_its_own_topic() {
    for (topic, expected) in [(1, &[Deleted; 2][..]), (2, &[Unknown])] {
        let removed = partition_id(topic, 0).topic;
        assert_eq!(start_without_topic(|replicas| replicas.on_topic_removed(removed)), expected);
    }
}
