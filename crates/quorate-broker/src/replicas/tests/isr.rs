//! The rules of the ISR and the high watermark.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_metadata::balancing::OUT_OF_SPACE_CONFIG;
use quorate_metadata::{ConfigKind, LeaderRecovery};
use quorate_protocol::records::{ConfigRecord, MetadataRecord, PartitionChangeRecord};
use quorate_types::{ErrorCode, LeaderEpoch, PartitionEpoch};

use super::*;
use crate::isr::{CommittedIsr, IsrChange};
use crate::replicas::partition_isr::StateReadiness;
use crate::testing::{WakeCounter, partition_id};

/// Broker 1, which leads a partition with replicas on brokers 1, 2 and 3.
struct Leader {
    test: TestReplicas,
    isr: SharedIsr,
    now: MonoTime,
}

impl Leader {
    fn new(isr: &[i32]) -> Leader {
        Leader::with_log_end(isr, 0)
    }

    fn with_log_end(isr: &[i32], end: i64) -> Leader {
        let mut test = TestReplicas::new();
        test.storage.log_end = Offset(end);
        test.log.add_topic(1, "t").add_partition(1, 0, &[1, 2, 3], isr);
        test.publish();
        Leader { isr: test.isr_of(partition_id(1, 0)), test, now: MonoTime::ZERO }
    }

    fn change_metadata(
        &mut self,
        change: impl FnOnce(&mut TestMetadataLog) -> &mut TestMetadataLog,
    ) {
        change(&mut self.test.log);
        self.test.publish();
    }

    fn broker_epoch(&self, id: i32) -> BrokerEpoch {
        BrokerEpoch(self.test.log.broker_epoch(id))
    }

    fn fetch(&mut self, follower: i32, offset: i64) {
        let id = NodeId(follower);
        let epoch = self.broker_epoch(follower);
        let result =
            self.isr.on_follower_fetch(self.now, id, epoch, LeaderEpoch(0), Offset(offset));
        assert_eq!(result, Ok(()));
    }

    fn append(&mut self, end: i64) {
        self.isr.on_append(Offset(end));
    }

    fn high_watermark(&self) -> i64 {
        self.isr.high_watermark().0
    }

    fn advance_to(&mut self, millis: u64) {
        self.now = at(millis);
        self.test.replicas.tick(self.now);
    }

    fn respond(&mut self, result: Result<CommittedIsr, ErrorCode>) {
        self.test.replicas.on_isr_response(partition_id(1, 0), &result);
    }

    fn take_changes(&mut self) -> Vec<IsrChange> {
        let change = |output| match output {
            ReplicasOutput::ProposeIsr(_, change) => Some(change),
            _ => None,
        };
        self.test.take_outputs().into_iter().filter_map(change).collect()
    }

    /// The ISR that was proposed since the last call; empty if there is none.
    fn take_proposed(&mut self) -> Vec<i32> {
        let changes = self.take_changes();
        changes.iter().flat_map(|change| &change.isr).map(|(id, _)| id.0).collect()
    }
}

const NOTHING: [i32; 0] = [];

fn committed(partition_epoch: i32, isr: &[i32]) -> CommittedIsr {
    CommittedIsr {
        leader: Some(LOCAL_BROKER),
        leader_epoch: LeaderEpoch(0),
        isr: isr.iter().copied().map(NodeId).collect(),
        leader_recovery: LeaderRecovery::Recovered,
        partition_epoch: PartitionEpoch(partition_epoch),
    }
}

#[test]
fn a_follower_that_was_fenced_does_not_join_on_its_old_fetch() {
    let mut leader = Leader::new(&[1, 2]);
    leader.fetch(2, 0);
    leader
        .change_metadata(|log| log.change_partition(1, 0, &[1], None).change_registration(2, 1, 0));
    leader.append(1);
    assert_eq!(leader.high_watermark(), 1, "acknowledged by the leader alone");

    leader.change_metadata(|log| log.unfence_broker(2));
    assert_eq!(leader.take_proposed(), NOTHING, "it has not fetched");
    leader.fetch(2, 0);
    assert_eq!(leader.take_proposed(), NOTHING, "it lacks the record");
    leader.fetch(2, 1);
    assert_eq!(leader.take_proposed(), [1, 2]);
}

#[test]
fn a_proposed_member_holds_the_high_watermark_until_the_metadata_tells() {
    let mut leader = Leader::new(&[1, 2]);
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), [1, 2, 3]);

    // The controller has accepted the proposal, but the response is lost. Follower 3 stops
    // fetching.
    leader.append(5);
    leader.advance_to(60_000);
    leader.fetch(2, 5);
    assert_eq!(leader.high_watermark(), 0);

    // The retried request has an old partition epoch.
    leader.respond(Err(ErrorCode::InvalidUpdateVersion));
    assert_eq!(leader.high_watermark(), 0);
    leader.change_metadata(|log| log.change_partition(1, 0, &[1, 2, 3], None));
    assert_eq!(leader.high_watermark(), 0);
    leader.change_metadata(|log| log.change_partition(1, 0, &[1, 2], None));
    assert_eq!(leader.high_watermark(), 5);
}

#[test]
fn the_high_watermark_is_the_lowest_log_end_in_the_isr_and_never_decreases() {
    let mut leader = Leader::new(&[1, 2, 3]);
    leader.append(10);
    leader.fetch(2, 10);
    assert_eq!(leader.high_watermark(), 0, "follower 3 has not fetched");
    leader.fetch(3, 7);
    assert_eq!(leader.high_watermark(), 7);
    leader.fetch(3, 2);
    assert_eq!(leader.high_watermark(), 7);
}

#[test]
fn the_high_watermark_stands_still_below_the_minimum_isr() {
    let mut leader = Leader::new(&[1]);
    leader.change_metadata(|log| log.set_topic_config("t", "min.insync.replicas", "2"));
    assert_eq!(leader.isr.check_append(true), Err(ErrorCode::NotEnoughReplicas));
    assert_eq!(leader.isr.check_append(false), Ok(()));

    leader.append(4);
    leader.fetch(2, 4);
    assert_eq!(leader.take_proposed(), [1, 2]);
    assert_eq!(leader.high_watermark(), 0, "a proposal does not end the ELR");
    leader.respond(Ok(committed(1, &[1, 2])));
    assert_eq!(leader.high_watermark(), 4);
}

#[test]
fn the_minimum_isr_is_at_most_the_number_of_replicas() {
    let mut leader = Leader::new(&[1, 2, 3]);
    leader.change_metadata(|log| log.set_topic_config("t", "min.insync.replicas", "4"));
    assert_eq!(leader.isr.check_append(true), Ok(()));
}

#[test]
fn a_follower_must_reach_the_start_of_the_leader_epoch() {
    let mut leader = Leader::with_log_end(&[1, 2], 10);
    leader.fetch(3, 9);
    assert_eq!((leader.high_watermark(), leader.take_proposed()), (0, vec![]));
    leader.fetch(3, 10);
    assert_eq!(leader.take_proposed(), [1, 2, 3]);
}

#[test]
fn a_follower_joins_under_steady_load() {
    let mut leader = Leader::new(&[1]);
    for end in 1..=3 {
        leader.append(end);
        leader.fetch(2, end - 1);
    }
    assert_eq!(leader.take_proposed(), [1, 2]);
}

#[test]
fn a_follower_that_returns_far_behind_delays_no_commit_and_joins_under_steady_load() {
    let outages: [fn(&mut Leader); 5] = [
        |leader| (1..=240).for_each(|check| leader.advance_to(check * 15_000)),
        // The lag check has not run since the fetch became too old.
        |leader| [29_000, 31_000].into_iter().for_each(|millis| leader.advance_to(millis)),
        |leader| {
            leader.change_metadata(|log| log.change_registration(2, 1, 0));
            leader.change_metadata(|log| log.unfence_broker(2));
        },
        |leader| {
            leader.change_metadata(|log| {
                log.change_registration(2, 1, 0).add_broker(2).unfence_broker(2)
            })
        },
        // Its last fetch is within the lag time, but it was found to lag after that fetch.
        |leader| {
            leader.fetch(2, 10);
            leader.append(20);
            leader.advance_to(20_000);
            leader.fetch(2, 10);
            leader.advance_to(35_000);
        },
    ];
    for (number, outage) in outages.into_iter().enumerate() {
        let mut leader = Leader::new(&[1]);
        leader.advance_to(0);
        leader.append(10);
        leader.fetch(2, 0);
        outage(&mut leader);
        if !leader.take_changes().is_empty() {
            leader.respond(Err(ErrorCode::IneligibleReplica));
        }
        leader.append(1_000_000);

        leader.fetch(2, 20);
        leader.append(1_000_001);
        assert_eq!(leader.high_watermark(), 1_000_001, "outage {number}");

        for end in 1_000_002..=1_000_004 {
            leader.append(end);
            leader.fetch(2, end - 1);
        }
        assert_eq!(leader.take_proposed(), [1, 2], "outage {number}");
    }
}

#[test]
fn a_follower_is_proposed_once_with_the_known_broker_epochs() {
    let mut leader = Leader::new(&[1, 2]);
    let epoch = leader.broker_epoch(3);
    assert_eq!(
        leader.isr.on_follower_caught_up(at(0), NodeId(3), epoch, LeaderEpoch(0), Offset(0)),
        Ok(())
    );
    let change = IsrChange {
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        isr: vec![
            (LOCAL_BROKER, Some(leader.broker_epoch(1))),
            (NodeId(2), None),
            (NodeId(3), Some(epoch)),
        ],
        leader_recovery: LeaderRecovery::Recovered,
    };
    assert_eq!(leader.take_changes(), [change]);

    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), NOTHING, "one change is pending");
    leader.respond(Ok(committed(1, &[1, 2, 3])));
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), NOTHING, "all replicas are in sync");
}

#[test]
fn followers_that_are_fenced_shutting_down_or_restarted_neither_join_nor_delay_commits() {
    type Case = (&'static str, fn(&mut TestMetadataLog) -> &mut TestMetadataLog);
    let cases: [Case; 3] = [
        ("fenced", |log| log.change_registration(3, 1, 0)),
        ("shutting down", |log| log.change_registration(3, 0, 1)),
        ("restarted", |log| log.add_broker(3).unfence_broker(3)),
    ];
    for (case, change) in cases {
        let mut leader = Leader::new(&[1]);
        let before = leader.broker_epoch(3);
        leader.change_metadata(change);

        let result =
            leader.isr.on_follower_caught_up(at(0), NodeId(3), before, LeaderEpoch(0), Offset(0));
        assert_eq!(result.is_err(), case == "restarted");
        assert_eq!(leader.take_proposed(), NOTHING, "{case}");
        leader.append(1);
        assert_eq!(leader.high_watermark(), 1, "{case}");
    }
}

#[test]
fn a_follower_with_a_newer_broker_epoch_waits_for_the_metadata() {
    let mut leader = Leader::new(&[1, 2]);
    leader.test.log.add_broker(3).unfence_broker(3);
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), NOTHING);

    leader.test.publish();
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), [1, 2, 3]);
}

#[test]
fn a_lagging_member_counts_until_it_is_removed_and_can_join_again() {
    let mut leader = Leader::new(&[1, 2, 3]);
    leader.fetch(2, 0);
    leader.append(1);
    leader.fetch(3, 1);
    leader.advance_to(30_000);
    assert_eq!(leader.take_proposed(), NOTHING);

    leader.advance_to(45_000);
    assert_eq!((leader.take_proposed(), leader.high_watermark()), (vec![1, 3], 0));
    leader.respond(Ok(committed(1, &[1, 3])));
    assert_eq!(leader.high_watermark(), 1);

    leader.fetch(2, 1);
    assert_eq!(leader.take_proposed(), [1, 3, 2]);
}

#[test]
fn a_member_that_keeps_up_under_steady_load_stays() {
    let mut leader = Leader::new(&[1, 2]);
    for second in 1..100 {
        leader.append(second);
        leader.advance_to(second as u64 * 1000);
        leader.fetch(2, second - 1);
    }
    assert_eq!(leader.take_proposed(), NOTHING);
}

#[test]
fn a_member_that_never_fetches_is_removed() {
    let mut leader = Leader::new(&[1, 2, 3]);
    leader.fetch(2, 0);
    for millis in [15_000, 30_000, 45_000] {
        leader.advance_to(millis);
        assert_eq!(leader.take_proposed(), NOTHING);
    }
    leader.advance_to(60_000);
    assert_eq!(leader.take_proposed(), [1, 2]);
}

#[test]
fn a_rejected_member_is_not_proposed_again_before_its_next_fetch() {
    let mut leader = Leader::new(&[1, 2]);
    leader.fetch(3, 0);
    leader.take_proposed();
    leader.respond(Err(ErrorCode::IneligibleReplica));
    assert_eq!(leader.take_proposed(), NOTHING);
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), [1, 2, 3]);
}

#[test]
fn with_old_metadata_nothing_is_proposed_until_the_next_image() {
    let mut leader = Leader::new(&[1, 2]);
    leader.fetch(3, 0);
    leader.take_proposed();
    leader.respond(Err(ErrorCode::InvalidUpdateVersion));
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), NOTHING);

    leader.change_metadata(|log| log.change_partition(1, 0, &[1], None));
    assert!(leader.test.take_outputs().contains(&ReplicasOutput::WithdrawIsr(partition_id(1, 0))));
    leader.fetch(3, 0);
    assert_eq!(leader.take_changes()[0].partition_epoch, PartitionEpoch(1));
}

#[test]
fn metadata_older_than_the_controllers_response_is_ignored() {
    let mut leader = Leader::new(&[1, 2]);
    leader.fetch(3, 0);
    leader.take_proposed();
    leader.respond(Ok(committed(2, &[1, 2, 3])));

    leader.change_metadata(|log| log.change_partition(1, 0, &[1, 2], None));
    assert_eq!(leader.isr.update(|isr| isr.members().len()), 3);
}

#[test]
fn responses_for_other_epochs_are_ignored() {
    let mut leader = Leader::new(&[1, 2]);
    leader.change_metadata(|log| log.change_partition(1, 0, &[1, 2], None));
    leader.fetch(3, 0);
    leader.take_proposed();

    let other_epoch = CommittedIsr { leader_epoch: LeaderEpoch(9), ..committed(8, &[1]) };
    for stale in [other_epoch, committed(0, &[1])] {
        leader.respond(Ok(stale));
        leader.fetch(3, 0);
        assert_eq!(leader.take_proposed(), NOTHING, "the change is still pending");
    }
    leader.respond(Ok(committed(1, &[1, 2])));
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), [1, 2, 3], "the same epoch: nothing has changed");
}

#[test]
fn losing_the_leadership_withdraws_the_change() {
    let mut leader = Leader::new(&[1, 2]);
    leader.fetch(3, 0);
    leader.take_proposed();
    leader.change_metadata(|log| log.change_partition(1, 0, &[2], Some(2)));
    assert!(leader.test.take_outputs().contains(&ReplicasOutput::WithdrawIsr(partition_id(1, 0))));
}

#[test]
fn a_fetch_is_checked() {
    let mut leader = Leader::new(&[1, 2, 3]);
    leader.change_metadata(|log| log.change_partition(1, 0, &[1, 2, 3], Some(1)));
    let isr = leader.test.isr_of(partition_id(1, 0));
    let fetch = |isr: &SharedIsr, follower, epoch, offset| {
        let follower = NodeId(follower);
        let epoch = LeaderEpoch(epoch);
        isr.on_follower_fetch(at(0), follower, BrokerEpoch(-1), epoch, Offset(offset))
    };

    assert_eq!(fetch(&isr, 2, 1, 0), Ok(()));
    assert_eq!(fetch(&isr, 2, 0, 0), Err(ErrorCode::FencedLeaderEpoch));
    assert_eq!(fetch(&isr, 2, 2, 0), Err(ErrorCode::UnknownLeaderEpoch));
    assert_eq!(fetch(&isr, 4, 1, 0), Err(ErrorCode::UnknownLeaderEpoch), "not a replica yet");
    assert_eq!(fetch(&isr, 2, 1, -1), Err(ErrorCode::OffsetOutOfRange));
    assert_eq!(fetch(&isr, 2, 1, 1), Err(ErrorCode::OffsetOutOfRange));
    assert_eq!(fetch(&leader.isr, 2, 0, 0), Err(ErrorCode::NotLeaderOrFollower), "the old epoch");
}

#[test]
fn a_proposal_wakes_the_broker_and_other_calls_do_not() {
    let mut leader = Leader::new(&[1, 2]);
    let wakes = Arc::new(WakeCounter::default());
    leader.test.replicas.set_waker(Waker::from(wakes.clone()));

    leader.append(1);
    leader.fetch(2, 1);
    assert_eq!(wakes.count(), 0);
    leader.fetch(3, 1);
    assert_eq!(wakes.count(), 1);
}

#[test]
fn waiters_are_woken_by_a_commit_and_by_the_end_of_the_epoch() {
    let mut leader = Leader::new(&[1, 2]);
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(wakes.clone());
    let context = &mut Context::from_waker(&waker);
    leader.append(1);
    let mut first = pin!(leader.isr.committed(Offset(1)));
    let mut second = pin!(leader.isr.committed(Offset(2)));
    assert!(
        first.as_mut().poll(context).is_pending() && second.as_mut().poll(context).is_pending()
    );

    assert!(pin!(leader.isr.committed(Offset(3))).poll(context).is_pending());

    leader.change_metadata(|log| log.change_partition(1, 0, &[1], None));
    assert_eq!(wakes.count(), 1);
    assert_eq!(first.poll(context), Poll::Ready(Ok(())));

    leader.change_metadata(|log| log.change_partition(1, 0, &[1], Some(-1)));
    assert_eq!(wakes.count(), 2, "the third waiter was dropped");
    assert_eq!(second.poll(context), Poll::Ready(Err(ErrorCode::NotLeaderOrFollower)));
}

#[test]
fn a_report_does_not_count_records_that_were_appended_after_it_was_sent() {
    let mut leader = Leader::with_log_end(&[1, 2], 5);
    leader.append(8);

    let epoch = leader.broker_epoch(2);
    let result =
        leader.isr.on_follower_caught_up(at(0), NodeId(2), epoch, LeaderEpoch(0), Offset(5));
    assert_eq!((result, leader.high_watermark()), (Ok(()), 5));
}

#[test]
fn a_proposal_keeps_the_broker_epoch_of_the_fetch_that_caused_it() {
    let mut leader = Leader::with_log_end(&[1], 5);
    let before = leader.broker_epoch(2);
    leader.fetch(2, 5);

    // The follower restarts without its records before the broker sends the proposal.
    leader.test.log.add_broker(2).unfence_broker(2);
    leader.fetch(2, 0);
    assert_eq!(leader.take_changes()[0].isr[1], (NodeId(2), Some(before)));
}

#[test]
fn a_broker_that_is_dropped_ends_its_leaderships() {
    let Leader { test, isr, .. } = Leader::new(&[1, 2]);
    isr.on_append(Offset(1));
    let mut committed = pin!(isr.committed(Offset(1)));
    let mut context = Context::from_waker(Waker::noop());
    assert!(committed.as_mut().poll(&mut context).is_pending());

    drop(test);
    let refused = Err(ErrorCode::NotLeaderOrFollower);
    assert_eq!(committed.poll(&mut context), Poll::Ready(refused));
    assert_eq!(isr.check_append(false), refused);
}

#[test]
fn a_pending_proposal_survives_unrelated_metadata_and_a_lagging_member() {
    let mut leader = Leader::new(&[1, 2]);
    leader.fetch(2, 0);
    leader.fetch(3, 0);
    leader.respond(Err(ErrorCode::IneligibleReplica));
    assert_eq!(leader.take_proposed(), [1, 2, 3], "the response was for an earlier proposal");

    leader.append(1);
    leader.change_metadata(|log| log.add_broker(5));
    leader.advance_to(60_000);
    let outputs = leader.test.take_outputs();
    assert!(matches!(outputs[..], [ReplicasOutput::Applied { .. }]), "{outputs:?}");
    assert_eq!(leader.isr.update(PartitionIsr::take_proposal), None);
}

#[test]
fn a_leader_that_sees_a_newer_epoch_neither_commits_nor_proposes() {
    let mut leader = Leader::with_log_end(&[1], 5);
    assert_eq!(leader.high_watermark(), 5);
    leader.fetch(2, 5);

    // A fenced follower does not hold the high watermark back.
    leader.test.log.change_registration(2, 1, 0);
    leader.test.apply_metadata();
    let image = &leader.test.log.change_partition(1, 0, &[1], Some(1)).image;
    let partition = image.topics().partition(partition_id(1, 0)).unwrap();
    leader.isr.update(|isr| isr.apply_metadata(&partition, image, 1));
    leader.advance_to(60_000);
    leader.append(6);
    assert_eq!((leader.high_watermark(), leader.take_proposed()), (5, vec![]));
}

#[test]
fn a_follower_outside_the_isr_delays_commits_only_while_it_may_join() {
    let ends: [fn(&mut Leader); 3] = [
        |leader| leader.advance_to(60_000),
        |leader| {
            leader.change_metadata(|log| {
                log.add_partition_with(1, 0, &[1, 3], &[1], |record| record.partition_epoch = 1)
            })
        },
        |leader| {
            leader.change_metadata(|log| log.change_registration(2, 1, 0));
            leader.change_metadata(|log| log.unfence_broker(2));
        },
    ];
    for end_wait in ends {
        // An old version of Fetch has no broker epoch.
        let mut leader = Leader::new(&[1]);
        let isr = &leader.isr;
        isr.on_follower_fetch(at(0), NodeId(2), BrokerEpoch(-1), LeaderEpoch(0), Offset(0))
            .unwrap();
        assert_eq!(leader.take_proposed(), [1, 2]);
        leader.respond(Err(ErrorCode::IneligibleReplica));
        leader.append(1);
        assert_eq!(leader.high_watermark(), 0);

        end_wait(&mut leader);
        assert_eq!(leader.high_watermark(), 1);
        leader.append(2);
        assert_eq!(leader.high_watermark(), 2);
    }
}

#[test]
fn a_new_minimum_isr_of_the_cluster_or_the_broker_applies_at_once() {
    for resource in ["", "1"] {
        let mut leader = Leader::new(&[1]);
        let record = ConfigRecord {
            resource_type: ConfigKind::BROKER.0,
            resource_name: resource.into(),
            name: "min.insync.replicas".into(),
            value: Some("2".into()),
            ..Default::default()
        };
        leader.change_metadata(|log| log.push_record(record.into()));

        let mut replica = replication::replica(Vec::new(), ReplicaRole::Leader(leader.isr));
        assert_eq!(replica.append("a".into()).err(), Some(ErrorCode::NotEnoughReplicas));
        assert_eq!(replica.append_all(["a".into()]).err(), Some(ErrorCode::NotEnoughReplicas));
    }
}

#[test]
fn all_waiters_for_the_same_offset_are_woken() {
    let mut leader = Leader::new(&[1]);
    let wakes = Arc::new(WakeCounter::default());
    let mut waiters = [1, 1].map(|end| Box::pin(leader.isr.committed(Offset(end))));
    for waiter in &mut waiters {
        assert!(waiter.as_mut().poll(&mut Context::from_waker(&wakes.clone().into())).is_pending());
    }

    leader.append(1);
    assert_eq!(wakes.count(), 2);
}

/// Broker 1 leads a partition whose minimum ISR is 2, and which moves to the brokers 2 and 3.
fn moving_leader() -> Leader {
    let mut test = TestReplicas::new();
    test.log.add_topic(1, "t").set_topic_config("t", "min.insync.replicas", "2");
    test.log.add_partition(1, 0, &[1], &[1]);
    test.log.push_record(MetadataRecord::PartitionChange(PartitionChangeRecord {
        topic_id: partition_id(1, 0).topic.0,
        partition_id: 0,
        replicas: Some(vec![2, 3, 1]),
        directories: Some([2, 3, 1].map(|broker| broker_directory(broker).0).into()),
        adding_replicas: Some(vec![2, 3]),
        removing_replicas: Some(vec![1]),
        ..Default::default()
    }));
    test.publish();
    Leader { isr: test.isr_of(partition_id(1, 0)), test, now: MonoTime::ZERO }
}

#[test]
fn unfinished_copies_do_not_raise_the_minimum_isr() {
    let mut leader = moving_leader();
    assert_eq!(leader.isr.check_append(true), Ok(()));
    leader.append(5);
    assert_eq!(leader.high_watermark(), 5);

    leader.fetch(2, 5);
    assert_eq!(leader.take_proposed(), [1, 2]);
    leader.append(6);
    assert_eq!((leader.isr.check_append(true), leader.high_watermark()), (Ok(()), 5));
    leader.fetch(2, 6);
    assert_eq!(leader.high_watermark(), 6, "the controller may be down");
}

#[test]
fn a_copy_that_has_left_the_isr_counts_before_the_metadata_shows_it_in_the_elr() {
    let mut leader = moving_leader();
    leader.fetch(2, 0);
    assert_eq!(leader.take_proposed(), [1, 2]);
    leader.respond(Ok(committed(2, &[1, 2])));

    leader.append(5);
    leader.advance_to(60_000);
    assert_eq!(leader.take_proposed(), [1]);
    leader.respond(Ok(committed(3, &[1])));
    leader.change_metadata(|log| log.set_topic_config("t", "retention.ms", "1"));
    assert_eq!(leader.high_watermark(), 0);
}

#[test]
fn a_follower_that_is_out_of_space_leaves_the_isr_as_soon_as_it_stores_nothing() {
    let mut leader = Leader::new(&[1, 2, 3]);
    leader.change_metadata(|log| {
        log.push_record(MetadataRecord::Config(ConfigRecord {
            resource_type: ConfigKind::BROKER.0,
            resource_name: "3".to_owned(),
            name: OUT_OF_SPACE_CONFIG.to_owned(),
            value: Some(broker_directory(3).to_string()),
            ..Default::default()
        }))
    });
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), NOTHING);

    leader.append(5);
    leader.fetch(2, 5);
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), NOTHING, "the metadata may be outdated");
    leader.fetch(3, 0);
    assert_eq!((leader.take_proposed(), leader.high_watermark()), (vec![1, 2], 0));
    leader.respond(Ok(committed(1, &[1, 2])));
    assert_eq!(leader.high_watermark(), 5, "no commit waits for the next lag check");

    leader.append(6);
    leader.fetch(3, 0);
    assert_eq!(leader.take_proposed(), NOTHING);
    leader.fetch(3, 5);
    assert_eq!(leader.take_proposed(), [1, 2, 3]);
}

#[test]
fn a_follower_whose_replica_has_failed_delays_no_commit() {
    let mut leader = Leader::new(&[1, 2, 3]);
    [2, 3].into_iter().for_each(|follower| leader.fetch(follower, 0));
    leader.change_metadata(|log| {
        let directories = [broker_directory(1), broker_directory(2), DirectoryId::LOST];
        let topic_id = partition_id(1, 0).topic.0;
        log.push_record(MetadataRecord::PartitionChange(PartitionChangeRecord {
            topic_id,
            partition_id: 0,
            isr: Some(vec![1, 2]),
            directories: Some(directories.map(|directory| directory.0).into()),
            ..Default::default()
        }))
    });

    leader.append(5);
    leader.fetch(2, 5);
    assert_eq!(leader.high_watermark(), 5);
}

impl Leader {
    /// A leader of a store, whose log has one synced entry that its followers have not fetched yet.
    fn waiting(isr: &[i32], min_isr: &str) -> Leader {
        let mut leader = Leader::new(isr);
        leader.change_metadata(|log| log.set_topic_config("t", "min.insync.replicas", min_isr));
        leader.append(1);
        leader.isr.on_synced(Offset(1));
        leader
    }

    /// Returns whether followers stall within so many milliseconds. Only broker 2 confirms a check.
    fn find_stall(&mut self, millis: u64, check: u64) -> bool {
        (0..=millis / 100).any(|step| {
            self.now = self.now + Duration::from_millis(100 * step.min(1));
            let echo_of = |id| if id == NodeId(2) { check } else { 0 };
            let stall =
                self.isr.update(|isr| isr.find_stall(self.now, Duration::ZERO, check, echo_of));
            self.test.replicas.tick(self.now);
            stall
        })
    }
}

#[test]
fn late_followers_are_removed_only_if_the_leader_has_synced_and_the_minimum_remains() {
    let cases: [(&[i32], _, &[i32], _); 8] = [
        (&[1, 2, 3], "2", &[1, 2], vec![1, 2]),
        (&[1, 2, 3], "1", &[1, 3], vec![1, 3]),
        (&[1, 2], "1", &[1], vec![1]),
        (&[1, 2, 3], "2", &[1], vec![]),
        (&[1, 2, 3], "3", &[1, 2], vec![]),
        (&[1, 2, 3], "2", &[], vec![]),
        (&[1, 2, 3], "1", &[2], vec![]),
        (&[1], "2", &[1], vec![]),
    ];
    for (isr, min_isr, answered, proposed) in cases {
        let mut leader = Leader::waiting(isr, min_isr);
        leader.append(2);
        for &id in answered {
            if id == 1 { leader.isr.on_synced(Offset(2)) } else { leader.fetch(id, 2) }
        }
        assert!(!leader.find_stall(900, 0));
        let found = (leader.find_stall(12_000, 0), leader.take_proposed());
        assert_eq!(
            found,
            (!proposed.is_empty(), proposed),
            "{isr:?} of {min_isr}, {answered:?} answer"
        );
    }
}

#[test]
fn a_leader_that_no_follower_answers_leaves_the_controller_time_before_it_commits_alone() {
    let mut leader = Leader::waiting(&[1, 2, 3], "1");
    assert!(!leader.find_stall(7000, 0));
    assert!(leader.find_stall(2000, 0));
    assert_eq!(leader.take_proposed(), [1]);
}

#[test]
fn a_follower_with_the_whole_log_is_removed_if_it_alone_confirms_no_read() {
    let mut leader = Leader::waiting(&[1, 2, 3], "2");
    [2, 3].into_iter().for_each(|id| leader.fetch(id, 1));
    assert!(!leader.find_stall(5000, 0));
    assert!(leader.find_stall(1000, 1));
    assert_eq!(leader.take_proposed(), [1, 2]);
}

#[test]
fn a_stalled_follower_holds_up_nothing_during_its_pause_unless_it_is_needed() {
    let mut leader = Leader::waiting(&[1, 2], "2");
    leader.fetch(2, 1);

    // It fetches as soon as its pause is over, and then is silent again.
    let mut pauses = Vec::new();
    for end in 1..9 {
        let paused_at = leader.now;
        leader.append(end + 1);
        leader.isr.on_synced(Offset(end + 1));
        leader.fetch(2, end + 1);
        while leader.take_proposed().is_empty() {
            leader.fetch(3, end + 1);
            leader.find_stall(0, 1);
            leader.now = leader.now + Duration::from_millis(100);
        }
        pauses.push(leader.now.since(paused_at).as_secs());
        leader.respond(Ok(committed(2 * end as i32, &[1, 2, 3])));

        assert!(leader.find_stall(1000, 1));
        assert_eq!(leader.take_proposed(), [1, 2]);
        leader.respond(Ok(committed(2 * end as i32 + 1, &[1, 2])));
    }
    assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 32, 60]);

    leader.append(10);
    leader.isr.on_synced(Offset(10));
    leader.fetch(3, 10);
    assert_eq!(leader.take_proposed(), NOTHING);
    leader.find_stall(1500, 0);
    leader.fetch(3, 10);
    leader.test.replicas.tick(leader.now);
    assert_eq!(leader.take_proposed(), [1, 2, 3]);
}

#[test]
fn a_follower_joins_however_far_its_state_lags_but_never_without_its_checkpoint() {
    for (isr, readiness, proposed) in [
        (&[1, 2][..], StateReadiness::Ready, &[1, 2, 3][..]),
        (&[1, 2], StateReadiness::Cold, &[1, 2, 3]),
        (&[1], StateReadiness::Incomplete, &[]),
    ] {
        let mut leader = Leader::waiting(isr, "2");
        leader.isr.update(|isr| isr.set_state(NodeId(3), readiness, None));
        leader.fetch(3, 1);
        assert_eq!(leader.take_proposed(), proposed, "{readiness:?} beside {isr:?}");
    }
}

#[test]
fn a_copy_with_a_lagging_state_waits_if_the_move_could_remove_the_last_state_that_serves() {
    use StateReadiness::{Cold, Ready};
    for (removing, of_member, of_copy, proposed) in [
        (&[1, 2][..], Ready, Cold, &[][..]),
        (&[1, 2], Ready, Ready, &[1, 2, 3]),
        (&[], Cold, Cold, &[]),
        (&[], Ready, Cold, &[1, 2, 3]),
    ] {
        let mut leader = Leader::waiting(&[1, 2], "2");
        leader.change_metadata(|log| {
            log.push_record(MetadataRecord::PartitionChange(PartitionChangeRecord {
                topic_id: partition_id(1, 0).topic.0,
                partition_id: 0,
                adding_replicas: Some(vec![3]),
                removing_replicas: Some(removing.to_vec()),
                ..Default::default()
            }))
        });
        for (id, readiness) in [(2, of_member), (3, of_copy)] {
            leader.isr.update(|isr| isr.set_state(NodeId(id), readiness, Some(Offset(0))));
        }
        leader.fetch(3, 1);
        assert_eq!(leader.take_proposed(), proposed, "{removing:?}, {of_member:?}, {of_copy:?}");
    }
}

#[test]
fn the_successors_are_the_members_that_keep_up_and_have_applied_more_the_furthest_first() {
    use StateReadiness::{Cold, Ready};
    for (isr, states, expected) in [
        (&[1, 2, 3][..], [(Ready, Some(6)), (Ready, Some(7))], &[3, 2][..]),
        (&[1, 2], [(Ready, Some(6)), (Ready, Some(7))], &[2]),
        (&[1, 2, 3], [(Ready, Some(5)), (Ready, Some(6))], &[3]),
        (&[1, 2, 3], [(Ready, None), (Cold, Some(7))], &[]),
    ] {
        let successors = Leader::waiting(isr, "2").isr.update(|isr| {
            for (id, (readiness, applied)) in [2, 3].into_iter().zip(states) {
                isr.set_state(NodeId(id), readiness, applied.map(Offset));
            }
            isr.successors(Some(Offset(5)))
        });
        assert_eq!(Vec::from_iter(successors.iter().map(|id| id.0)), expected, "{states:?}");
    }
}
