//! Rules that hold for many APIs: validation without a change, empty requests, and failures.

use std::time::Duration;

use quorate_controller::__private::{queue_deadline, response_if_empty};
use quorate_controller::{ApiError, ControllerCommand, failure_response, feature_upgrade};
use quorate_engine::CommandError;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_protocol::messages::*;
use quorate_types::{ErrorCode, MonoTime, NodeId};

use crate::cluster::{TestController, placed_topic, replace_configs_request};
use crate::configs::{TOPIC, validation_request};

/// A request with these fields, and the defaults in all other fields.
macro_rules! request {
    ($type:ident $(, $field:ident: $value:expr)*) => {
        Request::from($type { $($field: $value,)* ..Default::default() })
    };
}

#[test]
fn valid_changes_are_written_unless_the_request_is_validate_only() {
    let mut cluster = TestController::without_elr(1);
    cluster.create_assigned_topic("t", &[&[1]]);

    for flag in [true, false] {
        let topics = vec![placed_topic("new", 1, 1)];
        let grown = CreatePartitionsTopic {
            name: "t".into(),
            count: 2,
            assignments: None,
            ..Default::default()
        };
        let replaced = replace_configs_request("t", &[("retention.ms", "1")]).resources;
        let changed = validation_request((TOPIC, "t"), "retention.ms", "2").resources;
        let upgrades = vec![feature_upgrade("metadata.version", 26)];

        for request in [
            request!(CreateTopicsRequest, topics: topics, validate_only: flag),
            request!(CreatePartitionsRequest, topics: vec![grown], validate_only: flag),
            request!(AlterConfigsRequest, resources: replaced, validate_only: flag),
            request!(IncrementalAlterConfigsRequest, resources: changed, validate_only: flag),
            request!(UpdateFeaturesRequest, feature_updates: upgrades, validate_only: flag),
        ] {
            let end = cluster.node.end();
            let response =
                cluster.node.execute(ControllerCommand::new(request, cluster.node.now()));
            assert_eq!(cluster.node.end() == end, flag, "{response:?}");
        }
    }
}

fn items<T: Default + Clone>(count: usize) -> Vec<T> {
    vec![T::default(); count]
}

fn requests_with_items(count: usize) -> Vec<Request> {
    vec![
        request!(AlterPartitionRequest, topics: items(count)),
        request!(CreateTopicsRequest, topics: items(count)),
        request!(DeleteTopicsRequest, topics: items(count)),
        request!(DeleteTopicsRequest, topic_names: items(count)),
        request!(CreatePartitionsRequest, topics: items(count)),
        request!(ElectLeadersRequest, topic_partitions: Some(items(count))),
        request!(AlterPartitionReassignmentsRequest, topics: items(count)),
        request!(ListPartitionReassignmentsRequest, topics: Some(items(count))),
        request!(AlterConfigsRequest, resources: items(count)),
        request!(IncrementalAlterConfigsRequest, resources: items(count)),
        request!(AlterClientQuotasRequest, entries: items(count)),
        request!(AlterUserScramCredentialsRequest, deletions: items(count)),
        request!(AlterUserScramCredentialsRequest, upsertions: items(count)),
    ]
}

#[test]
fn only_a_request_without_items_needs_no_active_controller() {
    for count in [0, 1] {
        for request in requests_with_items(count) {
            assert_eq!(response_if_empty(&request).is_some(), count == 0, "{request:?}");
        }
    }

    // No list stands for all partitions.
    assert_eq!(response_if_empty(&request!(ElectLeadersRequest, topic_partitions: None)), None);
}

#[test]
fn a_failure_in_the_engine_reaches_the_client_as_kafkas_error() {
    for (failure, code) in [
        (CommandError::NotActive, ErrorCode::NotController),
        (CommandError::OutcomeUnknown, ErrorCode::NotController),
        (CommandError::Expired, ErrorCode::RequestTimedOut),
        (CommandError::TooLarge, ErrorCode::PolicyViolation),
    ] {
        for request in requests_with_items(1) {
            let response = failure_response(&request, failure, Some(NodeId(7))).unwrap();
            assert_eq!(response.key(), request.key());
            assert!(format!("{response:?}").contains(&format!("{code:?}")), "{response:?}");
        }
    }
}

#[test]
fn a_heartbeat_waits_in_the_queue_for_half_its_interval() {
    let command = ControllerCommand::new(request!(BrokerHeartbeatRequest), MonoTime::ZERO);
    let deadline = queue_deadline(&command, &Default::default());
    assert_eq!(deadline, Some(MonoTime::ZERO + Duration::from_secs(1)));
}

#[test]
fn a_new_command_has_a_size_and_matches_no_acl_of_the_local_host() {
    let command = ControllerCommand::new(request!(BrokerHeartbeatRequest), MonoTime::ZERO);
    assert_eq!(command.context.host, "");
    assert!(command.context.request_bytes > 0);
}

#[test]
fn an_error_message_is_truncated_after_8_kib_between_two_characters() {
    let message = |text: String| ApiError::new(ErrorCode::InvalidRequest, text).message.unwrap();
    assert_eq!(message("x".repeat(8192)), "x".repeat(8192));
    assert_eq!(message("€".repeat(20_000)), "€".repeat(8192 / 3) + "...");
}
