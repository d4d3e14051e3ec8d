//! Replicas that have less at the start than the last clean stop has left.

use quorate_protocol::extensions::{Extension, LogReportsResponse};
use quorate_protocol::messages::BrokerHeartbeatResponse;
use quorate_types::LeaderEpoch;

use super::directories::{add_partition, reported_directories, with_two_directories};
use super::*;
use crate::RequestNumber;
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
    for _recover_and_measure in 0..2 {
        let job = test.replicas.poll_job().unwrap();
        test.finish_job(job);
    }

    let result = test.replicas.poll_job().unwrap().run(&mut test.storage);
    let assigned = &test.storage.replicas[&id];
    let entry =
        LogEntry { offset: Offset(0), end: Offset(end), epoch: LeaderEpoch(0), data: "".into() };
    let mut replica = PartitionReplica::new(id, &assigned.directory, vec![entry]);
    replica.assign(assigned);
    test.replicas.on_job_done(MonoTime::ZERO, result);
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

#[test]
fn a_clean_stop_records_the_present_end_and_not_that_of_an_earlier_close() {
    let (mut test, mut replica) = start(21);
    let id = partition_id(1, 0);
    PartitionReplica::new(id, replica.directory(), Vec::new()).close().unwrap();
    test.take_outputs();

    test.replicas.close();
    let close = test.replicas.poll_job().unwrap();
    replica.close().unwrap();
    test.finish_job(close);
    assert_eq!(test.replicas.closed_replicas().0[&id].end, Offset(21));
    assert_eq!((replica.fetch_request(), test.replicas.deadline()), (None, None));
}

#[test]
fn a_missing_replica_keeps_its_broker_fenced_only_while_the_controller_would_prefer_it() {
    for (version, isr, elr, last_known_elr, is_preferred) in [
        (29, vec![2], vec![1], vec![], true),
        (29, vec![], vec![], vec![1], true),
        (29, vec![], vec![], vec![2], false),
        (29, vec![2], vec![], vec![1], false),
        // This metadata version has no way to report the loss.
        (14, vec![2, 1], vec![], vec![], false),
    ] {
        // Partition 1 is no longer assigned to this broker.
        let closed = ClosedReplica { end: Offset(20), high_watermark: Offset(15) };
        let closed = ClosedReplicas([0, 1].map(|index| (partition_id(1, index), closed)).into());
        let mut test = with_two_directories();
        test.replicas = test.replicas.with_closed_replicas(closed);
        test.log.set_feature_level("metadata.version", version);
        test.log.add_partition_with(1, 0, &[1, 2], &isr, |partition| {
            partition.eligible_leader_replicas = Some(elr);
            partition.last_known_elr = Some(last_known_elr);
        });
        test.publish();

        let outputs = test.take_outputs();
        assert!(outputs.iter().any(|output| matches!(output, ReplicasOutput::EntriesLost(_))));
        assert_eq!(may_be_unfenced(&outputs), !is_preferred);
        assert_eq!(test.replicas.closed_replicas().0.len(), usize::from(is_preferred));

        test.log.remove_topic(1);
        test.publish();
        assert!(may_be_unfenced(&test.take_outputs()));
        assert!(test.replicas.closed_replicas().0.is_empty());
    }
}

#[test]
fn a_broker_stays_fenced_while_the_metadata_shows_a_working_replica_as_lost() {
    let mut test = with_two_directories();
    add_partition(&mut test, 0, DirectoryId::LOST);
    test.storage.on_disk = vec![(partition_id(1, 0), broker_directory(1))];
    test.publish();
    assert!(!may_be_unfenced(&test.take_outputs()) && test.replicas.is_repaired());

    test.log.remove_topic(1);
    test.publish();
    assert!(may_be_unfenced(&test.take_outputs()));
}

#[test]
fn a_log_is_not_reported_if_it_fails_or_its_epoch_changes_during_the_job() {
    for (fails, has_new_epoch) in [(false, false), (true, false), (false, true)] {
        let mut test = TestReplicas::new();
        let mut response = BrokerHeartbeatResponse::default();
        LogReportsResponse::default().add_to(&mut response.unknown_tags);
        test.replicas.log_reporter().add_to_heartbeat(RequestNumber(0), &mut Default::default());
        test.replicas.log_reporter().on_response(RequestNumber(0), &response);

        test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[]);
        test.apply_metadata();
        let job = test.replicas.poll_job().unwrap();
        test.storage.broken = fails.then(|| broker_directory(1));
        test.log.change_partition(1, 0, &[], has_new_epoch.then_some(-1));
        test.apply_metadata();
        test.finish_job(job);
        assert_eq!(test.replicas.has_unsent_log_reports(), !fails && !has_new_epoch);

        test.log.remove_topic(1);
        test.publish();
        assert!(!test.replicas.has_unsent_log_reports());
    }
}

/// The controller keeps the placeholder until there is a leader, which may have to be this broker.
#[test]
fn a_replica_with_a_placeholder_directory_does_not_keep_its_broker_fenced() {
    // The replica is not created again while its entries may be in a failed directory.
    for (broken, reported) in [(None, broker_directory(1)), (Some(9), DirectoryId::LOST)] {
        let closed = ClosedReplica { end: Offset(20), high_watermark: Offset(15) };
        let closed = ClosedReplicas([(partition_id(1, 0), closed)].into());
        let mut test = with_two_directories();
        test.replicas = test.replicas.with_closed_replicas(closed);
        test.storage.broken = broken.map(broker_directory);
        test.log.add_partition_with(1, 0, &[1, 2], &[], |partition| {
            partition.last_known_elr = Some(vec![1]);
            partition.directories[0] = DirectoryId::INCOMPLETE.0;
        });
        test.publish();

        let outputs = test.take_outputs();
        assert!(outputs.contains(&ReplicasOutput::ReportDirectory(partition_id(1, 0), reported)));
        assert!(may_be_unfenced(&outputs));
    }
}

#[test]
fn logs_are_reported_only_after_the_response_to_the_latest_heartbeat_of_this_registration() {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").add_partition(1, 0, &[1], &[]);
    test.publish();
    let mut response = BrokerHeartbeatResponse::default();
    LogReportsResponse::default().add_to(&mut response.unknown_tags);

    let reporter = test.replicas.log_reporter();
    reporter.add_to_heartbeat(RequestNumber(0), &mut Default::default());
    reporter.add_to_heartbeat(RequestNumber(1), &mut Default::default());
    assert!(!reporter.on_response(RequestNumber(0), &response));
    assert!(reporter.on_response(RequestNumber(1), &response));

    for (epoch, is_due) in [(test.log.broker_epoch(1), true), (99, false)] {
        test.replicas.on_registered(BrokerEpoch(epoch));
        assert_eq!(test.replicas.has_unsent_log_reports(), is_due);
    }
}

#[test]
fn a_clean_stop_does_not_record_the_end_of_an_ignored_copy() {
    let mut test = with_two_directories();
    let id = partition_id(1, 0);
    add_partition(&mut test, 0, broker_directory(1));
    test.publish();

    test.replicas.close();
    let close = test.replicas.poll_job().unwrap();
    let directories = Vec::from_iter(test.replicas.directories());
    PartitionReplica::new(id, directories[1], replication::log(&[0])).close().unwrap();
    PartitionReplica::new(id, directories[0], replication::log(&[0, 0])).close().unwrap();
    test.finish_job(close);
    assert_eq!(test.replicas.closed_replicas().0[&id].end, Offset(2));
}
