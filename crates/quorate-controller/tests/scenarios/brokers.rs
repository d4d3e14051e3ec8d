//! Broker registration, sessions and fencing.

use std::time::Duration;

use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController, RequestContext};
use quorate_engine::CommandHandler as _;
use quorate_protocol::extensions::{BrokerSession, Extension, LogReports, LogReportsResponse};
use quorate_protocol::messages::broker_registration::BrokerRegistrationRequest;
use quorate_protocol::messages::controller_registration::{
    ControllerRegistrationRequest, Listener as ControllerListener,
};
use quorate_protocol::messages::{BrokerHeartbeatRequest, ControllerRegistrationResponse, Request};
use quorate_protocol::records::MetadataRecord;
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{BrokerEpoch, DirectoryId, ErrorCode, NodeId, Offset};

use crate::cluster::{CLUSTER_ID, RejectedCase, TestController, broker_directory, fixed_uuid};

/// The error of a registration after `change`. Checks that a rejected registration writes nothing.
fn register_with(
    cluster: &mut TestController,
    change: impl FnOnce(&mut BrokerRegistrationRequest),
) -> ErrorCode {
    let mut request = cluster.registration_request(7);
    change(&mut request);
    let before = cluster.node.end();
    let code = cluster.send_registration(&request).error_code;
    assert_eq!(cluster.node.end() != before, code.is_none(), "records of a rejected registration");
    code
}

#[test]
fn a_new_process_starts_fenced_with_the_first_offset_of_its_batch_as_epoch() {
    let mut cluster = TestController::new();
    let at = cluster.node.end();
    let records = cluster.records_written_by(|cluster| {
        cluster.register_broker(1);
    });
    let [record] = records.as_slice() else { panic!("{records:?}") };
    assert_eq!(record.version, 3);
    let MetadataRecord::RegisterBroker(registered) = &record.data else { panic!("{record:?}") };
    assert_eq!((registered.broker_epoch, registered.fenced), (at.0, true));
    let broker = cluster.broker(1);
    assert_eq!((broker.epoch, broker.registration_offset), (BrokerEpoch(at.0), at));
}

#[test]
fn invalid_registrations_are_rejected_with_the_first_error() {
    let mut cluster = TestController::with_brokers(1);
    let cluster = &mut cluster;

    let cases: Vec<RejectedCase<BrokerRegistrationRequest>> = vec![
        (ErrorCode::InconsistentClusterId, |r| r.cluster_id = "another".into()),
        (ErrorCode::InconsistentClusterId, |r| {
            r.cluster_id = "another".into();
            r.log_dirs.clear();
        }),
        (ErrorCode::InvalidRequest, |r| r.broker_id = -1),
        (ErrorCode::BrokerIdNotRegistered, |r| r.is_migrating_zk_broker = true),
        (ErrorCode::InvalidRegistration, |r| r.log_dirs.clear()),
        (ErrorCode::InvalidRegistration, |r| r.log_dirs.push(r.log_dirs[0])),
        (ErrorCode::InvalidRegistration, |r| r.log_dirs.push(quorate_types::Uuid::reserved(99))),
        (ErrorCode::InvalidRegistration, |r| r.log_dirs = vec![broker_directory(1)]),
        (ErrorCode::InvalidRequest, |r| r.listeners[0].name.clear()),
        (ErrorCode::InvalidRequest, |r| r.listeners[0].host.clear()),
        (ErrorCode::InvalidRequest, |r| r.listeners[0].port = 0),
        (ErrorCode::InvalidRequest, |r| r.listeners[0].security_protocol = 4),
        (ErrorCode::UnsupportedVersion, |r| r.features[3].max_supported_version = 28),
        (ErrorCode::UnsupportedVersion, |r| r.features[0].max_supported_version = 0),
        (ErrorCode::UnsupportedVersion, |r| r.features[0].min_supported_version = 2),
        // A finalized feature must have a range.
        (ErrorCode::UnsupportedVersion, |r| r.features.retain(|f| f.name != "group.version")),
        (ErrorCode::InvalidRegistration, |r| r.features.retain(|f| f.name != "metadata.version")),
        // The quorum's kraft.version counts as well.
        (ErrorCode::UnsupportedVersion, |r| {
            r.features
                .iter_mut()
                .find(|f| f.name == "kraft.version")
                .unwrap()
                .min_supported_version = 1;
        }),
    ];

    for (at, (expected, change)) in cases.into_iter().enumerate() {
        assert_eq!(register_with(cluster, change), expected, "case {at}");
    }

    // Ranges may start at 0, and unknown features are accepted.
    let code = register_with(cluster, |request| {
        request.features[0].min_supported_version = 0;
        request.features.push(quorate_protocol::messages::broker_registration::Feature {
            name: "future.version".into(),
            max_supported_version: 3,
            ..Default::default()
        });
    });
    assert_eq!(code, NoError);
}

#[test]
fn directories_are_not_required_before_their_metadata_version() {
    let mut cluster = TestController::at_metadata_version(16);
    let mut request = cluster.registration_request(1);
    request.log_dirs.clear();
    let records = cluster.records_written_by(|cluster| {
        assert_eq!(cluster.send_registration(&request).error_code, NoError);
    });
    assert_eq!(records[0].version, 2);
    assert_eq!(register_broker_record_version(7), 1);
}

fn register_broker_record_version(version: i16) -> i16 {
    let records = TestController::at_metadata_version(version).records_written_by(|cluster| {
        cluster.register_broker(1);
    });
    records[0].version
}

#[test]
fn a_second_process_registers_after_the_session_of_the_first_has_expired() {
    let mut cluster = TestController::new();
    let x = cluster.registration_request(1);
    let first = cluster.send_registration(&x).broker_epoch;
    // Before its first heartbeat a broker has no session, so another process may replace it.
    let y = cluster.registration_request(1);
    let second = cluster.send_registration(&y).broker_epoch;
    assert!(second > first);
    cluster.unfence_broker(1);
    // A broker that is fenced at its own request keeps its session.
    cluster.advance_time(2000);
    cluster.fence_broker(1);
    cluster.advance_time(9000);
    let z = cluster.registration_request(1);
    let end = cluster.node.end();
    let response = cluster.send_registration(&z);
    assert_eq!(response.error_code, ErrorCode::DuplicateBrokerRegistration);
    assert_eq!(cluster.node.end(), end);
    cluster.advance_time(10);
    let third = cluster.send_registration(&z);
    assert_eq!(third.error_code, NoError);
    assert!(third.broker_epoch > second);
}

#[test]
fn a_heartbeat_with_a_stale_epoch_does_not_extend_the_session() {
    let mut cluster = TestController::new();
    let old = cluster.register_broker(1);
    let new = cluster.register_broker(1);
    assert!(new > old);
    cluster.unfence_broker(1);
    cluster.advance_time(8000);
    let stale = BrokerHeartbeatRequest { broker_epoch: old, ..cluster.heartbeat_request(1) };
    assert_eq!(cluster.send_heartbeat(stale).error_code, ErrorCode::StaleBrokerEpoch);
    let unknown = BrokerHeartbeatRequest { broker_id: 9, ..cluster.heartbeat_request(1) };
    assert_eq!(cluster.send_heartbeat(unknown).error_code, ErrorCode::StaleBrokerEpoch);
    cluster.advance_time(1500);
    assert!(cluster.is_fenced(1));
}

#[test]
fn a_heartbeat_that_expired_in_the_queue_extends_the_session() {
    let cluster = TestController::with_brokers(1);
    let controller = QuorumController::new(CLUSTER_ID, ControllerConfig::default());
    let image = cluster.node.state();
    let now = cluster.node.now();
    let mut soft = controller.new_soft_state(image, now);
    let received_at = now + Duration::from_secs(5);
    let mut expire = |request: BrokerHeartbeatRequest| {
        let context = RequestContext::anonymous(1, received_at);
        let operation = Request::from(request);
        controller.on_command_expired(
            &mut soft,
            image,
            &ControllerCommand { context, request: operation },
        );
        let state = soft.managers.sessions.get(NodeId(1)).unwrap();
        (state.last_heartbeat, state.applied_offset)
    };
    let request =
        BrokerHeartbeatRequest { current_metadata_offset: 77, ..cluster.heartbeat_request(1) };
    let stale =
        BrokerHeartbeatRequest { broker_epoch: request.broker_epoch - 1, ..request.clone() };
    assert_eq!(expire(stale), (Some(now), None));
    assert_eq!(expire(request), (Some(received_at), Some(Offset(77))));
}

#[test]
fn the_same_process_keeps_its_epoch_and_must_apply_its_new_registration() {
    let mut cluster = TestController::new();
    let request = cluster.registration_request(1);
    let epoch = cluster.send_registration(&request).broker_epoch;
    let registered = cluster.node.end().0 - 1;
    let again = cluster.send_registration(&request);
    assert_eq!(again.broker_epoch, epoch);
    let behind = BrokerHeartbeatRequest {
        current_metadata_offset: registered,
        ..cluster.heartbeat_request(1)
    };
    let response = cluster.send_heartbeat(behind);
    assert_eq!((response.is_caught_up, response.is_fenced), (false, true));
    cluster.unfence_broker(1);
    // Registering again does not fence the broker.
    cluster.send_registration(&request);
    assert!(!cluster.is_fenced(1));
}

#[test]
fn a_broker_one_record_behind_a_busy_log_is_unfenced() {
    let mut cluster = TestController::new();
    cluster.register_broker(1);
    cluster.register_broker(2);
    cluster.unfence_broker(2);
    for at in 0..5 {
        cluster.create_assigned_topic(&format!("busy-{at}"), &[&[2]]);
    }
    let behind = BrokerHeartbeatRequest {
        current_metadata_offset: cluster.node.end().0 - 2,
        ..cluster.heartbeat_request(1)
    };
    let response = cluster.send_heartbeat(behind);
    assert_eq!((response.is_caught_up, response.is_fenced), (true, false));
}

#[test]
fn a_broker_that_has_not_applied_its_registration_stays_fenced() {
    let mut cluster = TestController::new();
    let epoch = cluster.register_broker(1);
    for offset in [-1, epoch - 1] {
        let beat = BrokerHeartbeatRequest {
            current_metadata_offset: offset,
            ..cluster.heartbeat_request(1)
        };
        let response = cluster.send_heartbeat(beat);
        assert_eq!((response.is_caught_up, response.is_fenced), (false, true));
    }
    let beat = BrokerHeartbeatRequest {
        current_metadata_offset: epoch,
        want_fence: true,
        ..cluster.heartbeat_request(1)
    };
    let response = cluster.send_heartbeat(beat);
    assert_eq!((response.is_caught_up, response.is_fenced), (true, true));
}

#[test]
fn brokers_that_stop_together_are_fenced_in_one_check() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    for _ in 0..4 {
        cluster.advance_time(2000);
        cluster.unfence_broker(3);
    }
    assert_eq!(cluster.partition_state("t"), "1 [1,2,3]");
    let names = cluster.record_names_written_by(|cluster| cluster.advance_time(9000 / 8));
    assert_eq!(cluster.partition_state("t"), "3 [3]");
    let expected = ["PartitionChangeRecord", "BrokerRegistrationChangeRecord"];
    assert_eq!(names, [expected, expected].concat());
}

#[test]
fn a_new_controller_starts_a_full_session_for_each_broker() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    cluster.advance_time(8000);
    cluster.node.fail_over();
    for _ in 0..4 {
        cluster.advance_time(2000);
        cluster.unfence_broker(2);
    }
    assert_eq!(cluster.partition_state("t"), "1 [1,2]");
    cluster.advance_time(1125);
    assert_eq!(cluster.partition_state("t"), "2 [2]");
}

#[test]
fn after_a_fail_over_a_fenced_broker_may_register_at_once() {
    let mut cluster = TestController::with_brokers(1);
    cluster.fence_broker(1);
    let request = cluster.registration_request(1);
    let response = cluster.send_registration(&request);
    assert_eq!(response.error_code, ErrorCode::DuplicateBrokerRegistration);
    cluster.node.fail_over();
    assert_eq!(cluster.send_registration(&request).error_code, NoError);
}

#[test]
fn an_unregistered_broker_leaves_isr_and_elr_and_can_register_again() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    cluster.fence_broker(2);
    assert_eq!(cluster.partition_state("t"), "1 [1] elr [2]");
    assert_eq!(cluster.unregister_broker(2), NoError);
    assert_eq!(cluster.partition_state("t"), "1 [1]");
    assert_eq!(cluster.unregister_broker(2), ErrorCode::BrokerIdNotRegistered);
    let names = cluster
        .record_names_written_by(|cluster| assert_eq!(cluster.unregister_broker(1), NoError));
    assert_eq!(names, ["PartitionChangeRecord", "UnregisterBrokerRecord"]);
    assert_eq!(cluster.partition_state("t"), "- [] last [1]");
    cluster.register_broker(1);
    cluster.unfence_broker(1);
    assert_eq!(cluster.partition_state("t"), "1! [1]");
}

#[test]
fn controllers_register_their_listeners() {
    let mut cluster = TestController::new();
    let listener = ControllerListener {
        name: "CONTROLLER".into(),
        host: "localhost".into(),
        port: 9093,
        ..Default::default()
    };
    let request = ControllerRegistrationRequest {
        controller_id: 100,
        incarnation_id: fixed_uuid(0x0c, 1),
        listeners: vec![listener],
        ..Default::default()
    };
    let response: ControllerRegistrationResponse = cluster.send_request(request.clone());
    assert_eq!(response.error_code, NoError);
    let endpoint = cluster.image().controller(NodeId(100)).and_then(|c| c.endpoint("CONTROLLER"));
    assert_eq!(endpoint.map(|endpoint| endpoint.port), Some(9093));
    let mut unnamed = request.clone();
    unnamed.listeners[0].name.clear();
    let response: ControllerRegistrationResponse = cluster.send_request(unnamed);
    assert_eq!(response.error_code, ErrorCode::InvalidRequest);
    let response: ControllerRegistrationResponse =
        TestController::at_metadata_version(14).send_request(request);
    assert_eq!(response.error_code, ErrorCode::UnsupportedVersion);
}

#[test]
fn a_broker_must_support_the_kraft_version() {
    let mut cluster = TestController::new();
    cluster.request_context.kraft_version = quorate_types::KRaftVersion::DYNAMIC;
    let supporting = |cluster: &mut TestController, range: Option<(i16, i16)>| {
        let mut request = cluster.registration_request(1);
        request.features.retain_mut(|feature| {
            if feature.name != "kraft.version" {
                return true;
            }
            if let Some((min, max)) = range {
                feature.min_supported_version = min;
                feature.max_supported_version = max;
            }
            range.is_some()
        });
        cluster.send_registration(&request).error_code
    };
    for range in [None, Some((0, 0)), Some((2, 2))] {
        let code = supporting(&mut cluster, range);
        assert_eq!(code, ErrorCode::UnsupportedVersion, "{range:?}");
    }
    assert_eq!(supporting(&mut cluster, Some((0, 1))), NoError);
}

#[test]
fn only_a_broker_that_asks_is_told_the_session_timeout() {
    let mut cluster = TestController::with_brokers(1);
    let mut request = cluster.heartbeat_request(1);
    assert_eq!(cluster.send_heartbeat(request.clone()).unknown_tags, Default::default());

    BrokerSession::default().add_to(&mut request.unknown_tags);
    let response = cluster.send_heartbeat(request);
    assert_eq!(BrokerSession::find_in(&response.unknown_tags).unwrap().timeout_ms, 9000);
}

#[test]
fn broker_id_0_is_valid_and_a_placeholder_directory_is_not() {
    let mut cluster = TestController::new();
    assert_eq!(register_with(&mut cluster, |request| request.broker_id = 0), NoError);

    let placeholder = DirectoryId(broker_directory(9)).placeholder().0;
    let code = register_with(&mut cluster, |request| request.log_dirs = vec![placeholder]);
    assert_eq!(code, ErrorCode::InvalidRegistration);
}

#[test]
fn a_broker_that_reports_logs_learns_of_a_failover() {
    let mut cluster = TestController::with_brokers(1);
    let mut request = cluster.heartbeat_request(1);
    LogReports::default().add_to(&mut request.unknown_tags);
    cluster.node.fail_over();

    let response = LogReportsResponse::find_in(&cluster.send_heartbeat(request).unknown_tags);
    assert_eq!(response.unwrap().controller_epoch, cluster.node.log().epoch().0);
}

#[test]
fn a_stalled_controller_gives_brokers_time_for_a_heartbeat() {
    let mut cluster = TestController::with_brokers(1);
    cluster.node.stall(Duration::from_secs(60));
    cluster.advance_time(2000);
    assert!(!cluster.is_fenced(1));
}

#[test]
fn an_expired_heartbeat_extends_the_session_only_if_it_is_authorized() {
    let cluster = TestController::with_brokers(1);
    let mut config = ControllerConfig::default();
    config.authorizer = Some(Default::default());
    let controller = QuorumController::new(CLUSTER_ID, config);
    let mut soft = controller.new_soft_state(cluster.image(), cluster.node.now());
    let later = cluster.node.now() + Duration::from_secs(5);

    for is_authorized in [false, true] {
        let mut command = ControllerCommand::new(cluster.heartbeat_request(1), later);
        command.context.is_api_authorized = is_authorized;
        controller.on_command_expired(&mut soft, cluster.image(), &command);

        let session = soft.managers.sessions.get(NodeId(1)).unwrap();
        assert_eq!(session.last_heartbeat == Some(later), is_authorized);
    }
}
