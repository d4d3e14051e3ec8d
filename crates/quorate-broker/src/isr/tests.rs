//! ISR changes with scripted and random responses of a controller.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_protocol::messages::alter_partition::ResponseTopicData;

use super::*;
use crate::testing::partition_id;

fn at(millis: u64) -> MonoTime {
    MonoTime(millis * 1000)
}

fn isr_change(partition_epoch: i32, isr: &[i32]) -> IsrChange {
    IsrChange {
        leader_epoch: LeaderEpoch(3),
        partition_epoch: PartitionEpoch(partition_epoch),
        isr: isr.iter().map(|id| (NodeId(*id), Some(BrokerEpoch(i64::from(*id) * 10)))).collect(),
        leader_recovery: LeaderRecovery::Recovered,
    }
}

fn registered_manager() -> AlterPartitionManager {
    let mut manager = AlterPartitionManager::new(NodeId(1));
    manager.on_registered(at(0), BrokerEpoch(77));
    manager
}

/// A manager that has sent a change of partition 0.
fn manager_with_pending_request() -> (AlterPartitionManager, RequestNumber, AlterPartitionRequest) {
    let mut manager = registered_manager();
    manager.submit_change(at(0), partition_id(1, 0), isr_change(0, &[1])).expect("nothing pending");
    let (request_id, request) = poll_request(&mut manager).expect("sent");
    (manager, request_id, request)
}

fn poll_request(
    manager: &mut AlterPartitionManager,
) -> Option<(RequestNumber, AlterPartitionRequest)> {
    match manager.poll()? {
        IsrOutput::Send { id, request } => Some((id, request)),
        other => panic!("expected a request, not {other:?}"),
    }
}

fn poll_resolved_change(
    manager: &mut AlterPartitionManager,
) -> Option<(PartitionId, Result<CommittedIsr, ErrorCode>)> {
    match manager.poll()? {
        IsrOutput::Resolved { partition, result } => Some((partition, result)),
        other => panic!("expected a result, not {other:?}"),
    }
}

/// A response with an error for each partition, or without the partition if `error` returns `None`.
fn response_to(
    request: &AlterPartitionRequest,
    error: impl Fn(PartitionId) -> Option<ErrorCode>,
) -> AlterPartitionResponse {
    let topic = |topic: &RequestTopicData| ResponseTopicData {
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .iter()
            .filter_map(|partition| {
                let id = PartitionId::new(TopicId(topic.topic_id), partition.partition_index);
                let isr = &partition.new_isr_with_epochs;
                Some(ResponsePartitionData {
                    partition_index: partition.partition_index,
                    error_code: error(id)?,
                    leader_id: 1,
                    leader_epoch: partition.leader_epoch,
                    isr: isr.iter().map(|member| member.broker_id).collect(),
                    partition_epoch: partition.partition_epoch + 1,
                    ..Default::default()
                })
            })
            .collect(),
        ..Default::default()
    };
    AlterPartitionResponse {
        topics: request.topics.iter().map(topic).collect(),
        ..Default::default()
    }
}

#[test]
fn a_change_is_sent_with_broker_epochs_and_resolved_by_the_response() {
    let mut manager = registered_manager();
    let mut proposal = isr_change(4, &[1, 2]);
    proposal.isr.push((NodeId(3), None));
    manager.submit_change(at(1), partition_id(1, 0), proposal).expect("nothing pending");
    let (request_id, request) = poll_request(&mut manager).expect("sent at once");
    assert_eq!((request.broker_id, request.broker_epoch), (1, 77));
    let partition = &request.topics[0].partitions[0];
    assert_eq!((partition.leader_epoch, partition.partition_epoch), (3, 4));
    let isr: Vec<(i32, i64)> = partition
        .new_isr_with_epochs
        .iter()
        .map(|member| (member.broker_id, member.broker_epoch))
        .collect();
    assert_eq!(isr, [(1, 10), (2, 20), (3, -1)]);

    manager.on_response(at(2), request_id, Some(response_to(&request, |_| Some(ErrorCode::None))));
    let committed = CommittedIsr {
        leader: Some(NodeId(1)),
        leader_epoch: LeaderEpoch(3),
        isr: vec![NodeId(1), NodeId(2), NodeId(3)],
        leader_recovery: LeaderRecovery::Recovered,
        partition_epoch: PartitionEpoch(5),
    };
    assert_eq!(poll_resolved_change(&mut manager), Some((partition_id(1, 0), Ok(committed))));
    assert_eq!(manager.deadline(), None);
}

#[test]
fn nothing_is_sent_before_the_broker_is_registered() {
    let mut manager = AlterPartitionManager::new(NodeId(1));
    manager.submit_change(at(0), partition_id(1, 0), isr_change(0, &[1])).expect("nothing pending");
    assert_eq!((manager.poll(), manager.deadline()), (None, None));
    manager.on_registered(at(5), BrokerEpoch(77));
    assert!(poll_request(&mut manager).is_some());
}

#[test]
fn changes_wait_for_the_pending_request_and_are_sent_together() {
    let mut manager = registered_manager();
    manager.submit_change(at(1), partition_id(1, 0), isr_change(0, &[1])).expect("nothing pending");
    let (request_id, request) = poll_request(&mut manager).expect("sent");
    manager.submit_change(at(2), partition_id(2, 1), isr_change(0, &[1])).expect("nothing pending");
    manager.submit_change(at(3), partition_id(1, 4), isr_change(0, &[1])).expect("nothing pending");
    assert_eq!(manager.poll(), None);
    manager.on_response(at(4), request_id, Some(response_to(&request, |_| Some(ErrorCode::None))));
    assert!(poll_resolved_change(&mut manager).is_some());
    let (_, request) = poll_request(&mut manager).expect("sent at once");
    let partitions: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    assert_eq!((request.topics.len(), partitions), (2, 2));
}

#[test]
fn a_second_change_of_a_partition_is_rejected_while_one_is_pending() {
    let mut manager = registered_manager();
    let id = partition_id(1, 0);
    manager.submit_change(at(1), id, isr_change(0, &[1])).expect("nothing pending");
    assert_eq!(
        manager.submit_change(at(1), id, isr_change(0, &[1, 2])),
        Err(IsrChangePendingError(id))
    );
}

#[test]
fn each_partition_error_has_its_action() {
    use IsrErrorAction::{AwaitMetadata, Retry, Revert};
    let table = [
        (ErrorCode::IneligibleReplica, Revert),
        (ErrorCode::OperationNotAttempted, Revert),
        (ErrorCode::UnknownTopicOrPartition, AwaitMetadata),
        (ErrorCode::UnknownTopicId, AwaitMetadata),
        (ErrorCode::FencedLeaderEpoch, AwaitMetadata),
        (ErrorCode::InvalidUpdateVersion, AwaitMetadata),
        (ErrorCode::InvalidRequest, AwaitMetadata),
        (ErrorCode::NewLeaderElected, AwaitMetadata),
        (ErrorCode::UnknownServerError, Retry),
        (ErrorCode::NotController, Retry),
        (ErrorCode::RequestTimedOut, Retry),
    ];
    for (error, action) in table {
        assert_eq!(IsrErrorAction::for_error(error), action, "{error}");
        let (mut manager, request_id, request) = manager_with_pending_request();
        manager.on_response(at(10), request_id, Some(response_to(&request, |_| Some(error))));
        if action == Retry {
            assert_eq!((manager.poll(), manager.deadline()), (None, Some(at(60))));
            manager.tick(at(60));
            assert_eq!(poll_request(&mut manager).map(|(_, request)| request), Some(request));
        } else {
            assert_eq!(poll_resolved_change(&mut manager), Some((partition_id(1, 0), Err(error))));
            assert!(!manager.pending.contains_key(&partition_id(1, 0)));
        }
    }
}

#[test]
fn a_failed_request_is_retried_after_50_ms() {
    let top = |error_code| Some(AlterPartitionResponse { error_code, ..Default::default() });
    for failure in
        [top(ErrorCode::StaleBrokerEpoch), top(ErrorCode::ClusterAuthorizationFailed), None]
    {
        let (mut manager, request_id, request) = manager_with_pending_request();
        manager.on_response(at(10), request_id, failure);
        manager.tick(at(59));
        assert_eq!(manager.poll(), None);
        manager.on_registered(at(60), BrokerEpoch(99));
        let (_, again) = poll_request(&mut manager).expect("sent again");
        assert_eq!(again.broker_epoch, 99, "with the current epoch");
        assert_eq!(again.topics, request.topics);
    }
}

#[test]
fn a_partition_missing_from_the_response_is_sent_again() {
    let (mut manager, request_id, _) = manager_with_pending_request();
    manager.on_response(at(10), request_id, Some(AlterPartitionResponse::default()));
    manager.tick(at(60));
    assert!(poll_request(&mut manager).is_some());
}

#[test]
fn the_response_to_a_withdrawn_change_does_not_resolve_the_next_one() {
    let mut manager = registered_manager();
    let id = partition_id(1, 0);
    manager.submit_change(at(0), id, isr_change(0, &[1])).expect("nothing pending");
    let (request_id, request) = poll_request(&mut manager).expect("sent");
    manager.withdraw_change(id);
    manager.submit_change(at(1), id, isr_change(5, &[1, 2])).expect("nothing pending");
    manager.on_response(at(2), request_id, Some(response_to(&request, |_| Some(ErrorCode::None))));
    let (_, request) = poll_request(&mut manager).expect("the new change");
    assert_eq!(request.topics[0].partitions[0].partition_epoch, 5);
}

#[test]
fn a_response_with_an_unknown_recovery_state_is_retried() {
    let (mut manager, request_id, request) = manager_with_pending_request();
    let mut broken = response_to(&request, |_| Some(ErrorCode::None));
    broken.topics[0].partitions[0].leader_recovery_state = 9;
    manager.on_response(at(1), request_id, Some(broken));
    assert_eq!(manager.poll(), None);
    assert!(manager.pending.contains_key(&partition_id(1, 0)));
}

#[test]
fn a_request_without_a_response_is_retried() {
    let (mut manager, lost, request) = manager_with_pending_request();
    manager.tick(at(30_000));
    manager.tick(at(30_050));
    let (request_id, _) = poll_request(&mut manager).expect("sent again");
    assert_ne!(request_id, lost);
    manager.on_response(at(30_060), lost, Some(response_to(&request, |_| Some(ErrorCode::None))));
    assert_eq!(manager.poll(), None, "a late response");
}

#[derive(Debug, Clone, Copy)]
enum ManagerEvent {
    Submit(u8),
    Withdraw(u8),
    Respond(i16),
    OmitPartitions,
    Fail,
    RepeatResponse,
    Wait,
}

fn any_event() -> impl Strategy<Value = ManagerEvent> {
    prop_oneof![
        4 => (0_u8..5).prop_map(ManagerEvent::Submit),
        1 => (0_u8..5).prop_map(ManagerEvent::Withdraw),
        4 => prop_oneof![Just(0_i16), Just(107), Just(95), Just(-1), Just(41)].prop_map(ManagerEvent::Respond),
        1 => Just(ManagerEvent::OmitPartitions),
        1 => Just(ManagerEvent::Fail),
        1 => Just(ManagerEvent::RepeatResponse),
        1 => Just(ManagerEvent::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn each_change_is_resolved_once_and_at_most_one_request_is_pending(
        steps in prop::collection::vec(any_event(), 0..60),
    ) {
        let mut manager = registered_manager();
        let mut now = at(0);
        let mut in_flight: Option<(RequestNumber, AlterPartitionRequest)> = None;
        let mut last: Option<(RequestNumber, AlterPartitionRequest)> = None;
        let mut pending = BTreeSet::new();
        let finish = [ManagerEvent::Wait, ManagerEvent::Respond(0), ManagerEvent::Wait, ManagerEvent::Respond(0)];

        for step in steps.into_iter().chain(finish) {
            match step {
                ManagerEvent::Submit(n) => {
                    let id = partition_id(n, 0);
                    let is_accepted = manager.submit_change(now, id, isr_change(0, &[1])).is_ok();
                    prop_assert_eq!(is_accepted, pending.insert(id));
                }
                ManagerEvent::Withdraw(n) => {
                    manager.withdraw_change(partition_id(n, 0));
                    pending.remove(&partition_id(n, 0));
                }
                ManagerEvent::Respond(code) => {
                    if let Some((id, request)) = in_flight.take() {
                        let error = ErrorCode::from_code(code);
                        manager.on_response(now, id, Some(response_to(&request, |_| Some(error))));
                    }
                }
                ManagerEvent::OmitPartitions => {
                    if let Some((id, request)) = in_flight.take() {
                        manager.on_response(now, id, Some(response_to(&request, |_| None)));
                    }
                }
                ManagerEvent::Fail => {
                    if let Some((id, _)) = in_flight.take() {
                        manager.on_response(now, id, None);
                    }
                }
                ManagerEvent::RepeatResponse => {
                    if let Some((id, request)) = last.clone().filter(|_| in_flight.is_none()) {
                        manager.on_response(now, id, Some(response_to(&request, |_| Some(ErrorCode::None))));
                    }
                }
                ManagerEvent::Wait => {
                    now = now + Duration::from_millis(50);
                    manager.tick(now);
                }
            }

            while let Some(output) = manager.poll() {
                match output {
                    IsrOutput::Send { id, request } => {
                        prop_assert!(in_flight.is_none(), "two pending requests");
                        last = Some((id, request.clone()));
                        in_flight = Some((id, request));
                    }
                    IsrOutput::Resolved { partition, .. } => {
                        prop_assert!(pending.remove(&partition), "{} was not pending", partition);
                    }
                }
            }
        }
        prop_assert!(pending.is_empty(), "unresolved: {:?}", pending);
    }
}

#[test]
fn changes_that_do_not_fit_into_a_request_are_sent_with_the_next() {
    let (mut manager, mut request_id, mut request) = manager_with_pending_request();
    for index in 1..=30_000 {
        manager.submit_change(at(0), partition_id(1, index), isr_change(0, &[1, 2, 3])).unwrap();
    }

    let mut sizes = Vec::new();
    loop {
        let sent = &request.topics[0];
        sizes.push(sent.partitions.len());
        let partitions = sent.partitions.iter().map(|partition| ResponsePartitionData {
            partition_index: partition.partition_index,
            ..Default::default()
        });
        let topic = ResponseTopicData {
            topic_id: sent.topic_id,
            partitions: partitions.collect(),
            ..Default::default()
        };
        let response = AlterPartitionResponse { topics: vec![topic], ..Default::default() };
        manager.on_response(at(1), request_id, Some(response));

        let next = std::iter::from_fn(|| manager.poll()).find_map(|output| match output {
            IsrOutput::Send { id, request } => Some((id, request)),
            _ => None,
        });
        let Some(next) = next else { break };
        (request_id, request) = next;
    }
    assert_eq!(sizes, [1, 20_000, 10_000]);
}
