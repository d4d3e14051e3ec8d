//! The reasons that the storage gets for removed replicas.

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
fn at_the_start_a_missing_topic_is_unknown_and_so_is_a_move_in_a_recovered_log() {
    for (is_recovered, expected) in [(false, [Unknown, Moved]), (true, [Unknown; 2])] {
        let mut test = TestReplicas::with_directories(&[1]);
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
