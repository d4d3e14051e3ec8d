//! The lifecycle with scripted responses of a controller.

mod default_config;
mod network_faults;

use quorate_protocol::extensions::BrokerLabels;
use quorate_protocol::messages::{BrokerHeartbeatResponse, BrokerRegistrationResponse};
use quorate_types::{
    BrokerEpoch, DirectoryId, ErrorCode, IncarnationId, MonoTime, NodeId, Offset, Uuid,
};

use super::*;
use crate::outbound_requests::RequestNumber;

const INCARNATION: IncarnationId = IncarnationId(Uuid::from_bytes([7; 16]));

fn at(millis: u64) -> MonoTime {
    MonoTime(millis * 1000)
}

fn directory(n: u8) -> DirectoryId {
    DirectoryId(Uuid::from_bytes([n; 16]))
}

/// A broker with its pending request and its events.
struct TestBroker {
    broker: BrokerLifecycleManager,
    pending_request: Option<(RequestNumber, Request)>,
    events: Vec<LifecycleOutput>,
}

impl TestBroker {
    fn new() -> TestBroker {
        let mut config = LifecycleConfig::new(NodeId(1), "cluster", INCARNATION, Vec::new());
        config.features.remove(Features::TABLES);
        config.directories = vec![directory(9), directory(3)];
        TestBroker {
            broker: BrokerLifecycleManager::new(config),
            pending_request: None,
            events: Vec::new(),
        }
    }

    /// An unfenced broker with epoch 40.
    fn running() -> TestBroker {
        let mut test = TestBroker::new();
        test.handle_input(0, LifecycleInput::Start);
        test.accept_registration(0, 40);
        test.handle_input(0, published_input(41, Some(40)));
        test.handle_input(0, LifecycleInput::ReadyToUnfence);
        test.respond_to_heartbeat(0, true, true);
        test.respond_to_heartbeat(10, true, false);
        assert_eq!(test.broker.state(), BrokerState::Running);
        test.events.clear();
        test
    }

    fn handle_input(&mut self, millis: u64, input: LifecycleInput) {
        self.broker.handle(at(millis), input);
        while let Some(output) = self.broker.poll() {
            match output {
                LifecycleOutput::Send { id, request } => {
                    assert!(self.pending_request.is_none(), "two pending requests");
                    self.pending_request = Some((id, request));
                }
                other => self.events.push(other),
            }
        }
    }

    fn respond(&mut self, millis: u64, response: Response) {
        self.end_request(millis, Some(response));
    }

    fn disconnect(&mut self, millis: u64) {
        self.end_request(millis, None);
    }

    fn end_request(&mut self, millis: u64, response: Option<Response>) {
        let (id, _) = self.pending_request.take().expect("a pending request");
        self.handle_input(millis, LifecycleInput::Response { id, response });
    }

    fn accept_registration(&mut self, millis: u64, epoch: i64) {
        assert!(matches!(self.pending_request, Some((_, Request::BrokerRegistration(_)))));
        self.respond(millis, registration_response(ErrorCode::None, epoch));
    }

    fn respond_to_heartbeat(&mut self, millis: u64, caught_up: bool, fenced: bool) {
        self.tick_if_idle(millis);
        self.respond(millis, heartbeat_response(caught_up, fenced, false));
    }

    fn reject_heartbeat(&mut self, millis: u64, error: ErrorCode) {
        self.respond(millis, heartbeat_error_response(error));
    }

    fn tick_if_idle(&mut self, millis: u64) {
        if self.pending_request.is_none() {
            self.handle_input(millis, LifecycleInput::Tick);
        }
    }

    fn sent_heartbeat(&self) -> &BrokerHeartbeatRequest {
        match &self.pending_request {
            Some((_, Request::BrokerHeartbeat(heartbeat))) => heartbeat,
            other => panic!("expected a pending heartbeat, not {other:?}"),
        }
    }

    fn has_sent_registration(&self) -> bool {
        matches!(self.pending_request, Some((_, Request::BrokerRegistration(_))))
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.broker.deadline().map(|deadline| deadline.0 / 1000)
    }
}

fn published_input(end: i64, registered: Option<i64>) -> LifecycleInput {
    LifecycleInput::Published { end: Offset(end), registered_epoch: registered.map(BrokerEpoch) }
}

fn registration_response(error_code: ErrorCode, broker_epoch: i64) -> Response {
    Response::BrokerRegistration(BrokerRegistrationResponse {
        error_code,
        broker_epoch,
        ..Default::default()
    })
}

fn heartbeat_response(is_caught_up: bool, is_fenced: bool, should_shut_down: bool) -> Response {
    Response::BrokerHeartbeat(BrokerHeartbeatResponse {
        is_caught_up,
        is_fenced,
        should_shut_down,
        ..Default::default()
    })
}

fn heartbeat_error_response(error_code: ErrorCode) -> Response {
    Response::BrokerHeartbeat(BrokerHeartbeatResponse { error_code, ..Default::default() })
}

#[test]
fn a_started_broker_registers_catches_up_and_runs() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    match &test.pending_request {
        Some((_, Request::BrokerRegistration(request))) => {
            assert_eq!(request.incarnation_id, INCARNATION.0);
            assert_eq!(request.previous_broker_epoch, -1);
            assert_eq!(request.log_dirs, [directory(3).0, directory(9).0]);
        }
        other => panic!("expected a registration, not {other:?}"),
    }
    test.accept_registration(5, 40);
    let first = test.sent_heartbeat().clone();
    assert_eq!((first.broker_epoch, first.current_metadata_offset), (40, -1));
    assert!(first.want_fence && !first.want_shut_down);

    test.respond_to_heartbeat(6, false, true);
    assert_eq!(test.deadline_ms(), Some(16), "every 10 ms while starting");
    test.handle_input(8, published_input(41, Some(40)));
    test.handle_input(16, LifecycleInput::Tick);
    assert_eq!(test.sent_heartbeat().current_metadata_offset, 40);
    test.respond_to_heartbeat(17, true, true);
    assert_eq!(test.broker.state(), BrokerState::Recovery);
    assert_eq!(test.deadline_ms(), Some(27), "one more after 10 ms");
    test.respond_to_heartbeat(27, true, true);
    assert_eq!(test.deadline_ms(), Some(2027));

    test.handle_input(500, LifecycleInput::ReadyToUnfence);
    assert!(!test.sent_heartbeat().want_fence, "at once");
    test.respond_to_heartbeat(501, true, false);
    assert_eq!(test.broker.state(), BrokerState::Running);
    assert_eq!(test.deadline_ms(), Some(2501));
    assert_eq!(
        test.events,
        [
            LifecycleOutput::State { from: BrokerState::NotRunning, to: BrokerState::Starting },
            LifecycleOutput::Registered { epoch: BrokerEpoch(40) },
            LifecycleOutput::State { from: BrokerState::Starting, to: BrokerState::Recovery },
            LifecycleOutput::Fenced(false),
            LifecycleOutput::State { from: BrokerState::Recovery, to: BrokerState::Running },
        ]
    );
}

#[test]
fn a_duplicate_registration_is_retried_every_interval() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    let first = test.pending_request.clone().map(|(_, request)| request);
    for round in 0..4 {
        let now = round * 2000;
        test.tick_if_idle(now);
        assert_eq!(test.pending_request.clone().map(|(_, request)| request), first);
        test.respond(now, registration_response(ErrorCode::DuplicateBrokerRegistration, -1));
        assert_eq!(test.deadline_ms(), Some(now + 2000));
    }
    test.handle_input(8000, LifecycleInput::Tick);
    test.accept_registration(8000, 77);
    assert_eq!(test.sent_heartbeat().broker_epoch, 77);
}

#[test]
fn a_registration_without_a_response_is_retried() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    let (lost, _) = test.pending_request.take().expect("a registration");
    test.handle_input(1999, LifecycleInput::Tick);
    assert_eq!(test.pending_request, None);
    test.handle_input(2000, LifecycleInput::Tick);
    assert_eq!(test.deadline_ms(), Some(4000), "the timeout and the interval");
    test.handle_input(4000, LifecycleInput::Tick);
    assert!(test.has_sent_registration());
    test.handle_input(
        4001,
        LifecycleInput::Response {
            id: lost,
            response: Some(registration_response(ErrorCode::None, 40)),
        },
    );
    assert_eq!(test.broker.epoch(), None, "a late response is ignored");
    test.accept_registration(4002, 40);
    assert_eq!(test.broker.epoch(), Some(BrokerEpoch(40)));
}

#[test]
fn a_broker_that_cannot_register_stops() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    for now in (0..60_000).step_by(2000) {
        test.tick_if_idle(now);
        test.disconnect(now);
    }
    test.handle_input(60_000, LifecycleInput::Tick);
    assert_eq!(test.broker.state(), BrokerState::ShuttingDown);
    assert_eq!(
        test.events.last(),
        Some(&LifecycleOutput::Stopped(ShutdownReason::RegistrationTimedOut))
    );
    assert_eq!(test.deadline_ms(), None);
}

#[test]
fn an_urgent_heartbeat_waits_for_the_pending_one_and_is_delayed_if_that_fails() {
    let mut test = TestBroker::running();
    test.handle_input(2010, LifecycleInput::Tick);
    test.handle_input(2011, LifecycleInput::DirectoryFailed(directory(3)));
    assert!(test.sent_heartbeat().offline_log_dirs.is_empty());
    test.respond_to_heartbeat(2012, true, false);
    assert_eq!(test.sent_heartbeat().offline_log_dirs, [directory(3).0]);

    test.handle_input(2013, LifecycleInput::BeginControlledShutdown);
    test.disconnect(2014);
    assert_eq!(test.pending_request, None);
    assert_eq!(test.deadline_ms(), Some(4014), "the whole interval");
}

#[test]
fn a_controlled_shutdown_is_retried_after_50_ms_and_then_every_200_ms() {
    let mut test = TestBroker::running();
    test.handle_input(1000, LifecycleInput::BeginControlledShutdown);
    assert!(test.sent_heartbeat().want_shut_down);
    test.respond(1001, heartbeat_response(true, false, false));
    assert_eq!(test.deadline_ms(), Some(1051));
    test.handle_input(1051, LifecycleInput::Tick);
    test.respond(1052, heartbeat_response(true, false, false));
    assert_eq!(test.deadline_ms(), Some(1252));
    test.handle_input(1252, LifecycleInput::Tick);
    test.respond(1253, heartbeat_response(true, false, true));
    assert_eq!(test.events.last(), Some(&LifecycleOutput::Stopped(ShutdownReason::Controlled)));
    test.handle_input(9999, LifecycleInput::Tick);
    assert_eq!(test.pending_request, None);
}

#[test]
fn the_response_to_an_earlier_heartbeat_does_not_reject_the_shutdown() {
    let mut test = TestBroker::running();
    test.handle_input(2010, LifecycleInput::Tick);
    test.handle_input(2011, LifecycleInput::BeginControlledShutdown);
    assert!(!test.sent_heartbeat().want_shut_down);
    test.respond_to_heartbeat(2012, true, false);
    assert!(test.sent_heartbeat().want_shut_down, "at once");
    test.respond(2013, heartbeat_response(true, false, false));
    assert_eq!(test.deadline_ms(), Some(2063), "this is the first rejection");
}

#[test]
fn a_controlled_shutdown_ends_after_one_session_without_a_controller() {
    let mut test = TestBroker::running();
    test.handle_input(1000, LifecycleInput::BeginControlledShutdown);
    test.respond(1500, heartbeat_response(true, false, false));
    test.handle_input(10_499, LifecycleInput::Tick);
    assert_eq!(test.broker.state(), BrokerState::PendingControlledShutdown);
    assert_eq!(test.deadline_ms(), Some(10_500));
    test.handle_input(10_500, LifecycleInput::Tick);
    assert_eq!(test.broker.state(), BrokerState::ShuttingDown);
}

#[test]
fn a_controlled_shutdown_that_is_always_rejected_times_out() {
    let mut test = TestBroker::running();
    test.handle_input(1000, LifecycleInput::BeginControlledShutdown);
    for now in (1000..301_000).step_by(1000) {
        test.handle_input(now, LifecycleInput::Tick);
        if test.pending_request.is_some() {
            test.respond(now, heartbeat_response(true, false, false));
        }
    }
    assert_eq!(test.broker.state(), BrokerState::PendingControlledShutdown);
    test.handle_input(301_000, LifecycleInput::Tick);
    assert_eq!(
        test.events.last(),
        Some(&LifecycleOutput::Stopped(ShutdownReason::ControlledShutdownTimedOut))
    );
}

#[test]
fn a_broker_that_was_never_unfenced_shuts_down_at_once() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    test.accept_registration(1, 40);
    test.handle_input(2, LifecycleInput::BeginControlledShutdown);
    assert_eq!(test.events.last(), Some(&LifecycleOutput::Stopped(ShutdownReason::Requested)));
}

#[test]
fn a_broker_that_is_unfenced_before_it_runs_needs_a_controlled_shutdown() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    test.accept_registration(1, 7);
    test.handle_input(2, published_input(9, Some(7)));
    test.handle_input(2, LifecycleInput::ReadyToUnfence);
    test.tick_if_idle(12);
    // The controller may now elect the broker as a leader.
    test.respond_to_heartbeat(13, true, false);
    test.handle_input(14, LifecycleInput::BeginControlledShutdown);
    assert_eq!(test.broker.state(), BrokerState::PendingControlledShutdown);
}

#[test]
fn a_fenced_broker_keeps_its_epoch_and_requests_unfencing() {
    let mut test = TestBroker::running();
    test.respond_to_heartbeat(2010, true, true);
    assert!(test.broker.is_fenced());
    assert_eq!(test.broker.state(), BrokerState::Running);
    test.handle_input(4010, LifecycleInput::Tick);
    assert_eq!(test.sent_heartbeat().broker_epoch, 40);
    assert!(!test.sent_heartbeat().want_fence);
    test.respond_to_heartbeat(4011, true, false);
    assert!(!test.broker.is_fenced());
    assert_eq!(test.events, [LifecycleOutput::Fenced(true), LifecycleOutput::Fenced(false)]);
}

#[test]
fn stale_epoch_errors_alone_cause_no_registration() {
    let mut test = TestBroker::running();
    for round in 1..20 {
        let now = 10 + round * 2000;
        test.handle_input(now, LifecycleInput::Tick);
        assert_eq!(test.sent_heartbeat().broker_epoch, 40);
        test.reject_heartbeat(now, ErrorCode::StaleBrokerEpoch);
    }
    assert_eq!(test.events, []);
}

#[test]
fn an_image_without_the_registration_alone_causes_no_registration() {
    let mut test = TestBroker::running();
    test.handle_input(11, published_input(90, None));
    for round in 1..20 {
        let now = 10 + round * 2000;
        test.handle_input(now, LifecycleInput::Tick);
        test.respond_to_heartbeat(now, true, false);
    }
    assert_eq!(test.events, []);
}

#[test]
fn an_unregistered_broker_registers_again_with_the_same_incarnation() {
    let mut test = TestBroker::running();
    test.handle_input(11, published_input(90, None));
    test.handle_input(2010, LifecycleInput::Tick);
    test.reject_heartbeat(2010, ErrorCode::StaleBrokerEpoch);
    test.handle_input(4010, LifecycleInput::Tick);
    test.reject_heartbeat(4010, ErrorCode::StaleBrokerEpoch);
    assert_eq!(test.events, [LifecycleOutput::Fenced(true)]);
    test.handle_input(6010, LifecycleInput::Tick);
    match &test.pending_request {
        Some((_, Request::BrokerRegistration(request))) => {
            assert_eq!(request.incarnation_id, INCARNATION.0);
        }
        other => panic!("expected a registration, not {other:?}"),
    }
    test.accept_registration(6011, 91);
    assert_eq!(test.sent_heartbeat().broker_epoch, 91);
    test.handle_input(6012, published_input(92, Some(91)));
    test.respond_to_heartbeat(6013, true, false);
    assert_eq!(test.broker.state(), BrokerState::Running);
    assert!(!test.broker.is_fenced());
}

#[test]
fn an_image_from_before_the_registration_causes_no_registration() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    test.accept_registration(0, 40);
    test.handle_input(0, published_input(40, None));
    for round in 0..5 {
        let now = round * 2000;
        test.tick_if_idle(now);
        test.reject_heartbeat(now, ErrorCode::StaleBrokerEpoch);
        test.handle_input(now + 2000, LifecycleInput::Tick);
        assert!(!test.has_sent_registration());
    }
}

#[test]
fn a_controlled_shutdown_ends_when_the_registration_is_lost() {
    let mut test = TestBroker::running();
    test.handle_input(11, published_input(90, Some(80)));
    test.handle_input(12, LifecycleInput::BeginControlledShutdown);
    test.reject_heartbeat(13, ErrorCode::StaleBrokerEpoch);
    test.handle_input(2013, LifecycleInput::Tick);
    test.reject_heartbeat(2014, ErrorCode::StaleBrokerEpoch);
    assert_eq!(
        test.events.last(),
        Some(&LifecycleOutput::Stopped(ShutdownReason::RegistrationLost))
    );
}

#[test]
fn every_heartbeat_reports_all_failed_directories() {
    let mut test = TestBroker::running();
    test.handle_input(100, LifecycleInput::DirectoryFailed(directory(9)));
    assert_eq!(test.sent_heartbeat().offline_log_dirs, [directory(9).0]);
    test.respond_to_heartbeat(101, true, false);
    test.handle_input(200, LifecycleInput::DirectoryFailed(directory(3)));
    let both = [directory(3).0, directory(9).0];
    assert_eq!(test.sent_heartbeat().offline_log_dirs, both);
    test.respond_to_heartbeat(201, true, false);
    test.handle_input(2201, LifecycleInput::Tick);
    assert_eq!(test.sent_heartbeat().offline_log_dirs, both);
}

#[test]
fn a_broker_stops_if_it_cannot_report_a_failed_directory() {
    let mut test = TestBroker::running();
    test.handle_input(100, LifecycleInput::DirectoryFailed(directory(9)));
    for now in (100..30_100).step_by(2000) {
        test.tick_if_idle(now);
        test.reject_heartbeat(now, ErrorCode::NotController);
    }
    test.handle_input(30_100, LifecycleInput::Tick);
    let reason = ShutdownReason::DirectoryNotReported(directory(9));
    assert_eq!(test.events.last(), Some(&LifecycleOutput::Stopped(reason)));
}

#[test]
fn registering_again_keeps_the_state() {
    let mut test = TestBroker::running();
    test.handle_input(100, LifecycleInput::RegisterAgain);
    assert!(test.has_sent_registration());
    test.accept_registration(101, 40);
    test.respond_to_heartbeat(102, true, false);
    assert_eq!(test.broker.state(), BrokerState::Running);
}

fn has_sent_tables(test: &TestBroker) -> bool {
    let Some((_, Request::BrokerRegistration(request))) = &test.pending_request else {
        panic!("expected a pending registration");
    };
    request.features.iter().any(|feature| feature.name == quorate_metadata::Features::TABLES)
}

#[test]
fn a_registered_broker_that_finds_a_manager_registers_again_once() {
    let mut test = TestBroker::running();
    test.handle_input(100, LifecycleInput::ManagerFound);
    assert!(has_sent_tables(&test));

    test.accept_registration(101, 40);
    test.respond_to_heartbeat(102, true, false);
    test.handle_input(103, LifecycleInput::ManagerFound);
    assert!(test.pending_request.is_none());
}

#[test]
fn a_pending_registration_without_tables_is_retried_at_once() {
    for error in [ErrorCode::None, ErrorCode::UnsupportedVersion] {
        let mut test = TestBroker::new();
        test.handle_input(0, LifecycleInput::Start);
        test.handle_input(1, LifecycleInput::ManagerFound);
        assert!(!has_sent_tables(&test));

        test.respond(2, registration_response(error, 40));
        assert!(has_sent_tables(&test));
    }
}

#[test]
fn unsupported_features_are_reported_from_the_second_rejection_on() {
    let error = ErrorCode::UnsupportedVersion;
    let rejected = LifecycleOutput::RegistrationRejected(error);
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    test.respond(0, registration_response(error, -1));
    assert!(!test.events.contains(&rejected));

    test.tick_if_idle(2000);
    assert!(!has_sent_tables(&test));
    test.respond(2000, registration_response(error, -1));
    assert!(test.events.contains(&rejected));
}

#[test]
fn a_broker_with_a_short_interval_retries_a_heartbeat_as_soon_as_it_times_out() {
    for is_reported_by_driver in [false, true] {
        let mut test = TestBroker::running();
        test.broker.config.heartbeat_interval = Duration::from_millis(500);
        test.handle_input(3000, LifecycleInput::Tick);

        if is_reported_by_driver {
            test.disconnect(5000);
        } else {
            test.pending_request.take().expect("a pending request");
            test.handle_input(5000, LifecycleInput::Tick);
        }
        assert_eq!(test.sent_heartbeat().broker_epoch, 40);

        // After an earlier failure the broker still waits.
        test.disconnect(5001);
        assert_eq!(test.broker.deadline(), Some(at(5501)));
    }
}

#[test]
fn clearing_the_request_to_be_fenced_does_not_skip_the_recovery() {
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    test.accept_registration(0, 40);

    for (input, want_fence) in [
        (LifecycleInput::WantFence(true), true),
        (LifecycleInput::WantFence(false), true),
        (LifecycleInput::WantFence(true), true),
        (LifecycleInput::ReadyToUnfence, true),
        (LifecycleInput::WantFence(false), false),
    ] {
        test.respond_to_heartbeat(0, true, true);
        test.handle_input(0, input);
        assert_eq!(test.sent_heartbeat().want_fence, want_fence);
    }
}

#[test]
fn a_broker_stops_instead_of_publishing_an_unsupported_level() {
    use quorate_engine::ReplicatedState;
    use quorate_metadata::{MetadataImage, MetadataStateMachine};
    use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};

    let level = FeatureLevelRecord {
        name: Features::PROGRAM.into(),
        feature_level: 2,
        ..Default::default()
    };
    let mut image = MetadataImage::default();
    MetadataStateMachine::apply(&mut image, &VersionedRecord::new(0, level), Offset(0)).unwrap();

    let config = LifecycleConfig::new(NodeId(1), "cluster", INCARNATION, Vec::new());
    let storage = crate::replicas::ReplicaStorageConfig::new(vec![(directory(9), "data".into())]);
    let mut broker = crate::Broker::new(config, Default::default(), storage);
    broker.publish_image(at(0), image, Offset(1));

    assert_eq!(broker.lifecycle().state(), BrokerState::ShuttingDown);
    assert_eq!(broker.metadata_cache().image().program_level(), 1);
}

#[test]
fn a_reported_directory_failure_does_not_stop_the_broker() {
    let mut test = TestBroker::running();
    test.handle_input(100, LifecycleInput::DirectoryFailed(directory(9)));
    test.respond_to_heartbeat(101, true, false);
    test.handle_input(60_000, LifecycleInput::Tick);
    assert_eq!(test.events, []);
}

#[test]
fn a_broker_asks_for_its_session_timeout_and_sends_three_heartbeats_in_that_time() {
    for (timeout_ms, interval_ms) in [(3000, 1000), (9000, 2000), (0, 2000)] {
        let mut test = TestBroker::running();
        test.tick_if_idle(3000);
        assert!(BrokerSession::find_in(&test.sent_heartbeat().unknown_tags).is_some());

        let mut response = BrokerHeartbeatResponse::default();
        BrokerSession { timeout_ms, ..Default::default() }.add_to(&mut response.unknown_tags);
        test.respond(3000, response.into());
        assert_eq!((test.deadline_ms(), test.pending_request), (Some(3000 + interval_ms), None));
    }
}

#[test]
fn only_consecutive_stale_epoch_errors_confirm_an_image_without_the_registration() {
    for (second_error, is_lost) in [(ErrorCode::None, false), (ErrorCode::StaleBrokerEpoch, true)] {
        let mut test = TestBroker::running();
        let errors = [ErrorCode::StaleBrokerEpoch, second_error, ErrorCode::StaleBrokerEpoch];
        for (now, error) in [3000, 5000, 7000].into_iter().zip(errors) {
            test.tick_if_idle(now);
            test.reject_heartbeat(now, error);
        }

        test.handle_input(9000, published_input(90, None));
        assert_eq!((test.has_sent_registration(), test.broker.is_fenced()), (is_lost, true));
    }
}

#[test]
fn repeated_or_late_inputs_do_not_disturb_the_shutdown_of_a_fenced_broker() {
    let mut test = TestBroker::running();
    test.respond_to_heartbeat(3000, true, true);
    test.handle_input(3000, LifecycleInput::BeginControlledShutdown);
    test.respond_to_heartbeat(3000, true, true);

    for input in
        [LifecycleInput::Start, LifecycleInput::WantFence(false), LifecycleInput::RegisterAgain]
    {
        test.handle_input(3001, input);
        assert_eq!(test.deadline_ms(), Some(3050));
    }
}

#[test]
fn a_rejected_registration_is_retried_early_only_if_a_manager_is_found() {
    let error = ErrorCode::DuplicateBrokerRegistration;
    let mut test = TestBroker::new();
    test.handle_input(0, LifecycleInput::Start);
    test.respond(0, registration_response(error, -1));
    assert_eq!(test.events.last(), Some(&LifecycleOutput::RegistrationRejected(error)));

    test.handle_input(1, LifecycleInput::DirectoryFailed(directory(3)));
    test.handle_input(1, LifecycleInput::RegisterAgain);
    assert_eq!(test.pending_request, None);
    test.handle_input(1, LifecycleInput::ManagerFound);
    assert!(has_sent_tables(&test));
}

#[test]
fn a_timeout_doubles_only_for_the_registration_of_a_worker() {
    for (mut test, is_worker, seconds) in [
        (TestBroker::new(), true, 4),
        (TestBroker::new(), false, 2),
        (TestBroker::running(), true, 2),
    ] {
        test.broker.config.worker = is_worker.then(Default::default);
        test.handle_input(3000, LifecycleInput::Start);
        test.disconnect(5000);
        assert_eq!(test.broker.request_timeout(), Duration::from_secs(seconds));
    }
}

#[test]
fn a_registration_differs_from_kafkas_only_with_labels_a_weight_or_an_address() {
    let plain = || TestBroker::new().broker.config;
    for (config, is_sent) in [
        (plain(), false),
        (LifecycleConfig { labels: [("disk".into(), "ssd".into())].into(), ..plain() }, true),
        (LifecycleConfig { weight: Some(2), ..plain() }, true),
        (LifecycleConfig { address: Some("here:1".into()), ..plain() }, true),
    ] {
        let request = config.registration_request(false);
        assert_eq!(BrokerLabels::find_in(&request.unknown_tags).is_some(), is_sent);
    }
}
