//! Replicas that have less at the start than the last clean stop has left.

use quorate_types::LeaderEpoch;

use super::directories::{reported_directories, with_two_directories};
use super::*;
use crate::clean_shutdown::{ClosedReplica, ClosedReplicas};
use crate::testing::partition_id;

/// Starts an in-sync replica that had ended at offset 20, with a log that ends at `end`.
fn start(end: i64) -> (TestReplicas, PartitionReplica<Vec<LogEntry>>) {
    let id = partition_id(1, 0);
    let closed = ClosedReplica { end: Offset(20), high_watermark: Offset(15) };
    let mut test = TestReplicas::with_directories(&[1]);
    test.replicas = test.replicas.with_closed_replicas(ClosedReplicas([(id, closed)].into()));
    test.storage.on_disk = vec![(id, broker_directory(1))];
    test.log.add_topic(1, "t").add_partition(1, 0, &[2, 1], &[2, 1]);
    test.apply_metadata();
    let recover = test.replicas.poll_job().unwrap();
    test.finish_job(recover);

    let result = test.replicas.poll_job().unwrap().run(&mut test.storage);
    let assigned = &test.storage.replicas[&id];
    let entry =
        LogEntry { offset: Offset(0), end: Offset(end), epoch: LeaderEpoch(0), data: "".into() };
    let mut replica = PartitionReplica::new(id, &assigned.directory, vec![entry]);
    replica.assign(assigned);
    test.replicas.on_job_done(result);
    (test, replica)
}

fn may_be_unfenced(outputs: &[ReplicasOutput]) -> bool {
    outputs
        .iter()
        .any(|output| matches!(output, ReplicasOutput::Applied { is_recovered: true, .. }))
}

#[test]
fn a_complete_replica_gets_its_high_watermark_back() {
    let (mut test, replica) = start(20);
    assert_eq!(replica.high_watermark(), Offset(15));
    assert!(may_be_unfenced(&test.take_outputs()));
}

#[test]
fn a_shortened_replica_keeps_its_broker_fenced_while_it_could_be_elected() {
    let (mut test, replica) = start(19);
    let outputs = test.take_outputs();
    assert_eq!(replica.high_watermark(), Offset(0));
    assert!(
        outputs.contains(&ReplicasOutput::ReportDirectory(
            partition_id(1, 0),
            DirectoryId::INCOMPLETE
        ))
    );
    assert!(!may_be_unfenced(&outputs));

    test.log.change_partition(1, 0, &[2], None);
    test.publish();
    assert!(may_be_unfenced(&test.take_outputs()));
}

#[test]
fn a_second_clean_stop_does_not_hide_a_loss_that_the_controller_has_not_seen() {
    let (mut test, mut replica) = start(19);
    test.replicas.close();
    let close = test.replicas.poll_job().unwrap();
    replica.close().unwrap();
    test.finish_job(close);

    assert_eq!(test.replicas.closed_replicas().0[&partition_id(1, 0)].end, Offset(20));
}

#[test]
fn a_failed_replica_whose_files_are_gone_is_reported_as_incomplete() {
    let mut test = with_two_directories();
    test.log.add_partition_with(1, 0, &[1, 2], &[1], |partition| {
        partition.directories = vec![DirectoryId::LOST.0, broker_directory(2).0];
    });
    test.publish();
    assert_eq!(reported_directories(&mut test), [(0, DirectoryId::INCOMPLETE)]);
}
