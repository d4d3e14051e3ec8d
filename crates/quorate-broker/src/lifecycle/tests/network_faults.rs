//! The lifecycle with lost, late, repeated and failed responses.

use proptest::prelude::*;
use quorate_types::{BrokerEpoch, ErrorCode, MonoTime, NodeId};

use super::{
    INCARNATION, heartbeat_error_response, heartbeat_response, published_input,
    registration_response,
};
use crate::lifecycle::*;
use crate::outbound_requests::RequestNumber;

/// What happens to a response.
#[derive(Debug, Clone, Copy)]
enum ResponseFault {
    None,
    Lost,
    Repeated,
    Late,
    Disconnected,
    StaleEpoch,
    DuplicateRegistration,
}

fn any_fault() -> impl Strategy<Value = ResponseFault> {
    prop_oneof![
        Just(ResponseFault::None),
        Just(ResponseFault::Lost),
        Just(ResponseFault::Repeated),
        Just(ResponseFault::Late),
        Just(ResponseFault::Disconnected),
        Just(ResponseFault::StaleEpoch),
        Just(ResponseFault::DuplicateRegistration),
    ]
}

/// A broker, a controller with one registration, and a network with faults.
struct Simulation {
    broker: BrokerLifecycleManager,
    now: MonoTime,
    registered_epoch: Option<BrokerEpoch>,
    end: i64,
    /// The pending request, and when it was sent.
    pending_request: Option<(RequestNumber, MonoTime)>,
    late_responses: Vec<(MonoTime, RequestNumber, Option<Response>)>,
    shutdown_reason: Option<ShutdownReason>,
    /// When a controller has last accepted a heartbeat in time, or the shutdown has begun.
    heard_at: MonoTime,
}

impl Simulation {
    fn new() -> Simulation {
        let mut config = LifecycleConfig::new(NodeId(1), "cluster", INCARNATION, Vec::new());
        config.registration_timeout = Duration::from_secs(100_000);
        Simulation {
            broker: BrokerLifecycleManager::new(config),
            now: MonoTime::ZERO,
            registered_epoch: None,
            end: 5,
            pending_request: None,
            late_responses: Vec::new(),
            shutdown_reason: None,
            heard_at: MonoTime::ZERO,
        }
    }

    fn handle_input(&mut self, input: LifecycleInput) {
        if let LifecycleInput::Response { id, response } = &input
            && let Some((_, sent_at)) = self.pending_request.take_if(|(sent, _)| sent == id)
        {
            let is_accepted =
                matches!(response, Some(Response::BrokerHeartbeat(it)) if it.error_code.is_none());
            if is_accepted && self.now <= sent_at + REQUEST_TIMEOUT {
                self.heard_at = self.now;
            }
        }
        self.broker.handle(self.now, input);
    }

    /// The controller's response.
    fn handle_request(&mut self, request: &Request) -> Response {
        match request {
            Request::BrokerRegistration(_) => {
                let epoch = *self.registered_epoch.get_or_insert_with(|| {
                    self.end += 1;
                    BrokerEpoch(self.end - 1)
                });
                registration_response(ErrorCode::None, epoch.0)
            }
            Request::BrokerHeartbeat(request) => {
                if self.registered_epoch != Some(BrokerEpoch(request.broker_epoch)) {
                    return heartbeat_error_response(ErrorCode::StaleBrokerEpoch);
                }
                let caught_up = request.current_metadata_offset >= request.broker_epoch;
                heartbeat_response(
                    caught_up,
                    !caught_up || request.want_fence,
                    request.want_shut_down,
                )
            }
            other => panic!("unexpected request: {other:?}"),
        }
    }

    fn deliver_response(&mut self, id: RequestNumber, request: &Request, fault: ResponseFault) {
        let response = self.handle_request(request);
        let response = match (fault, request) {
            (ResponseFault::Disconnected, _) => None,
            (ResponseFault::StaleEpoch, Request::BrokerHeartbeat(_)) => {
                Some(heartbeat_error_response(ErrorCode::StaleBrokerEpoch))
            }
            (ResponseFault::DuplicateRegistration, Request::BrokerRegistration(_)) => {
                Some(registration_response(ErrorCode::DuplicateBrokerRegistration, -1))
            }
            _ => Some(response),
        };
        let input = LifecycleInput::Response { id, response: response.clone() };
        match fault {
            ResponseFault::Lost => {}
            ResponseFault::Late => {
                self.late_responses.push((self.now + Duration::from_millis(2500), id, response))
            }
            ResponseFault::Repeated => {
                self.handle_input(input.clone());
                self.handle_input(input);
            }
            _ => self.handle_input(input),
        }
    }

    /// Delivers what is due and lets the broker process it.
    fn step(&mut self, mut next_fault: impl FnMut() -> ResponseFault) {
        let (due, late) = self.late_responses.drain(..).partition(|(at, ..)| *at <= self.now);
        self.late_responses = late;
        for (_, id, response) in due {
            self.handle_input(LifecycleInput::Response { id, response });
        }
        let registered = self.registered_epoch.map(|epoch| epoch.0);
        self.handle_input(published_input(self.end, registered));
        self.handle_input(LifecycleInput::Tick);
        while let Some(output) = self.broker.poll() {
            match output {
                LifecycleOutput::Send { id, request } => {
                    assert!(
                        self.pending_request
                            .is_none_or(|(_, sent_at)| sent_at + REQUEST_TIMEOUT <= self.now),
                        "two pending requests"
                    );
                    self.pending_request = Some((id, self.now));
                    self.deliver_response(id, &request, next_fault());
                }
                LifecycleOutput::Stopped(reason) => self.shutdown_reason = Some(reason),
                _ => {}
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_broker_runs_after_network_faults(
        faults in prop::collection::vec(any_fault(), 0..40),
        unregister_at in prop::option::of(0_usize..60),
    ) {
        let mut simulation = Simulation::new();
        simulation.handle_input(LifecycleInput::Start);
        simulation.handle_input(LifecycleInput::ReadyToUnfence);
        let mut faults = faults.into_iter();
        for step in 0..400 {
            if unregister_at == Some(step) {
                simulation.registered_epoch = None;
                simulation.end += 1;
            }
            simulation.step(|| faults.next().unwrap_or(ResponseFault::None));
            let deadline = simulation.broker.deadline().expect("alive");
            prop_assert!(deadline > simulation.now, "stuck at {}", simulation.now);
            simulation.now = deadline.min(simulation.now + Duration::from_millis(500));
        }
        prop_assert_eq!(simulation.broker.state(), BrokerState::Running);
        prop_assert_eq!(simulation.broker.epoch(), simulation.registered_epoch);
        prop_assert!(!simulation.broker.is_fenced());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_shutdown_ends_after_network_faults(
        before in prop::collection::vec(any_fault(), 0..10),
        during in prop::collection::vec(any_fault(), 0..20),
        unregister: bool,
    ) {
        let mut simulation = Simulation::new();
        simulation.handle_input(LifecycleInput::Start);
        simulation.handle_input(LifecycleInput::ReadyToUnfence);
        let mut before = before.into_iter();
        for _ in 0..100 {
            simulation.step(|| before.next().unwrap_or(ResponseFault::None));
            simulation.now = simulation.now + Duration::from_millis(500);
        }
        prop_assert_eq!(simulation.broker.state(), BrokerState::Running);
        simulation.handle_input(LifecycleInput::BeginControlledShutdown);
        simulation.heard_at = simulation.now;
        if unregister {
            simulation.registered_epoch = None;
            simulation.end += 1;
        }
        let mut during = during.into_iter();
        let mut steps = 0;
        while simulation.broker.state() != BrokerState::ShuttingDown {
            simulation.step(|| during.next().unwrap_or(ResponseFault::None));
            simulation.now = simulation.now + Duration::from_millis(500);
            steps += 1;
            prop_assert!(steps < 300, "stuck in {:?}", simulation.broker.state());
        }
        prop_assert_eq!(simulation.broker.deadline(), None);
        let is_silent = simulation.now.since(simulation.heard_at) > DEFAULT_SESSION_TIMEOUT;
        let expected = match unregister {
            _ if is_silent && simulation.shutdown_reason != Some(ShutdownReason::RegistrationLost) => {
                ShutdownReason::ControlledShutdownTimedOut
            }
            true => ShutdownReason::RegistrationLost,
            false => ShutdownReason::Controlled,
        };
        prop_assert_eq!(simulation.shutdown_reason, Some(expected));
    }
}
