//! The lifecycle of a broker: registration, heartbeats, fencing and controlled shutdown.
//!
//! | State | Actions | Next state |
//! |---|---|---|
//! | `NotRunning` | none | `Starting` on [`LifecycleInput::Start`] |
//! | `Starting` | registers, then sends a heartbeat every 10 ms | `Recovery` when a response says *caught up* |
//! | `Recovery` | sends heartbeats, which request unfencing after [`LifecycleInput::ReadyToUnfence`] | `Running` when a response says *not fenced* |
//! | `Running` | sends heartbeats | `PendingControlledShutdown` on [`LifecycleInput::BeginControlledShutdown`] |
//! | `PendingControlledShutdown` | requests the shutdown at once, 50 ms after the first rejection, then every 200 ms (a worker: every interval) | `ShuttingDown` when a response says *shut down* |
//! | `ShuttingDown` | none | none |
//!
//! A broker goes directly to `ShuttingDown`
//! - on [`LifecycleInput::Stop`];
//! - on [`LifecycleInput::BeginControlledShutdown`] before `Running`, if it is still fenced;
//! - if its first registration, the report of a failed directory or its controlled shutdown takes
//!   too long.
//!
//! Invariants:
//! - One request is pending at a time. An urgent request is sent as soon as the pending request
//!   succeeds. After a failure the broker waits for the heartbeat interval before it retries. After
//!   a timeout the broker retries at once if the interval is shorter than [`REQUEST_TIMEOUT`].
//! - Lost, repeated and late responses only delay the broker. The broker retries its registration
//!   with the same incarnation id, so it receives the same epoch.
//! - The state never goes back. A fenced broker keeps its state. Its heartbeats still report the
//!   offset of its image, and request unfencing unless [`LifecycleInput::WantFence`] is set.
//!
//! ## Registering again
//! A stock broker that gets `STALE_BROKER_EPOCH` repeats its heartbeat forever. This broker
//! registers again, with the same incarnation id, if
//! 1. two heartbeats in a row failed with this error, which rules out a transient state of a new
//!    controller; and
//! 2. the published image is past the offset of the registration, and has no registration with its
//!    epoch. The broker was unregistered, or another process has registered its id.
//!
//! The image alone is not enough, because it may lag. The errors alone are not enough, because a
//! faulty controller must not make every broker give up a valid epoch. If another process has taken
//! the id, the controller responds with `DUPLICATE_BROKER_REGISTRATION` while that process is
//! alive, and this broker keeps trying. A broker that loses its registration during a controlled
//! shutdown has no leaderships to hand over, so it stops.
//!
//! ## Users' tables
//! A cluster with a manager accepts only brokers that list [`Features::TABLES`], so the default
//! configuration lists that feature. To register with the same bytes as a stock broker in all other
//! clusters, remove the feature from [`LifecycleConfig::features`], and send
//! [`LifecycleInput::ManagerFound`] when the log shows a manager. The broker then registers again
//! at once, with the feature. [`Broker`](crate::Broker) sends that input for you.
//!
//! Kafka: `BrokerLifecycleManager`; KIP-631, KIP-841, KIP-858, KIP-966.

mod config;
mod failed_directories;
mod lifecycle_io;
mod request_schedule;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

pub use config::LifecycleConfig;
use failed_directories::FailedDirectories;
pub use lifecycle_io::{BrokerState, LifecycleInput, LifecycleOutput, ShutdownReason};
use quorate_metadata::Features;
use quorate_protocol::extensions::{BrokerSession, Extension};
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationResponse, Request, Response,
};
use quorate_types::{BrokerEpoch, DirectoryId, ErrorCode, MonoTime, Offset};
use request_schedule::RequestSchedule;

use crate::outbound_requests::InFlightRequest;

/// The request that waits for its response.
#[derive(Debug, Clone)]
enum PendingRequest {
    Registration { lists_tables: bool },
    Heartbeat { directories: Vec<DirectoryId>, want_shut_down: bool },
}

/// The timeout of a request. It equals the default heartbeat interval.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(2000);

/// The time between heartbeats until the broker has caught up for the first time.
const STARTING_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);

/// Kafka's default, because Kafka's controllers do not report their session timeout.
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(9);

/// A session spans at least this many heartbeat intervals, so that it survives a lost heartbeat.
const MIN_HEARTBEATS_PER_SESSION: u32 = 3;

/// The delay after the controller has rejected a controlled shutdown for the first time.
const FIRST_SHUTDOWN_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The delay after further rejections. Kafka waits for a whole heartbeat interval, which prolongs
/// each step of a rolling restart.
const SHUTDOWN_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The number of consecutive `STALE_BROKER_EPOCH` errors before the broker may register again.
const MIN_STALE_EPOCH_ERRORS: u32 = 2;

/// A worker reports only every nth rejected registration, where n is this value.
const WORKER_REJECTIONS_PER_EVENT: u32 = 20;

/// The lifecycle of a broker. Pass inputs to [`handle`](BrokerLifecycleManager::handle), take all
/// outputs with [`poll`](BrokerLifecycleManager::poll), and send [`LifecycleInput::Tick`] at the
/// [`deadline`](BrokerLifecycleManager::deadline).
#[derive(Debug)]
pub struct BrokerLifecycleManager {
    config: LifecycleConfig,
    state: BrokerState,
    /// The epoch of the last successful registration.
    epoch: Option<BrokerEpoch>,
    /// Whether the next request is a heartbeat. Otherwise it is a registration.
    is_registered: bool,
    is_fenced: bool,
    is_recovering: bool,
    is_ready_to_unfence: bool,
    wants_fence: bool,
    image: PublishedImage,
    stale_epoch_errors: u32,
    /// Whether the controller has rejected the controlled shutdown before. The first retry comes
    /// sooner.
    is_shutdown_rejected: bool,
    /// Whether registrations list the feature for users' tables.
    lists_tables: bool,
    /// How often the controller has rejected a registration.
    rejection_count: u32,
    failed_directories: FailedDirectories,
    /// The deadline of the first registration.
    registration_deadline: Option<MonoTime>,
    /// The deadline of the controlled shutdown.
    shutdown_deadline: Option<MonoTime>,
    /// When the controlled shutdown ends, unless a controller responds.
    silence_deadline: Option<MonoTime>,
    request_timeout: Duration,
    /// The session timeout that a controller has last reported.
    session_timeout: Option<Duration>,
    schedule: RequestSchedule,
    in_flight: InFlightRequest<PendingRequest>,
    outputs: VecDeque<LifecycleOutput>,
}

/// The end of the last published image, and the epoch of this broker's registration in it.
#[derive(Debug, Clone, Copy, Default)]
struct PublishedImage {
    end: Option<Offset>,
    registered_epoch: Option<BrokerEpoch>,
}

impl BrokerLifecycleManager {
    /// Creates the lifecycle of a broker. It sends nothing until you pass
    /// [`LifecycleInput::Start`].
    ///
    /// The controller unfences the broker only after two further inputs:
    /// [`LifecycleInput::Published`] with an image that contains the broker's registration, and
    /// [`LifecycleInput::ReadyToUnfence`].
    pub fn new(config: LifecycleConfig) -> BrokerLifecycleManager {
        BrokerLifecycleManager {
            lists_tables: config.is_worker() || config.features.contains_key(Features::TABLES),
            config,
            state: BrokerState::NotRunning,
            epoch: None,
            is_registered: false,
            is_fenced: true,
            is_recovering: false,
            is_ready_to_unfence: false,
            wants_fence: false,
            image: PublishedImage::default(),
            stale_epoch_errors: 0,
            is_shutdown_rejected: false,
            rejection_count: 0,
            failed_directories: FailedDirectories::default(),
            registration_deadline: None,
            shutdown_deadline: None,
            silence_deadline: None,
            request_timeout: REQUEST_TIMEOUT,
            session_timeout: None,
            schedule: RequestSchedule::default(),
            in_flight: InFlightRequest::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Handles an input. Take all outputs with [`poll`](BrokerLifecycleManager::poll) afterwards.
    pub fn handle(&mut self, now: MonoTime, input: LifecycleInput) {
        if self.state == BrokerState::ShuttingDown {
            return;
        }

        match input {
            LifecycleInput::Start => self.start(now),
            LifecycleInput::Tick => {}
            // The driver uses the same timeout, and may report it as a failure before the next
            // tick. `check_deadlines` below handles that case as a timeout.
            LifecycleInput::Response { response: None, .. }
                if self.in_flight.deadline().is_some_and(|deadline| deadline <= now) => {}
            LifecycleInput::Response { id, response } => {
                if let Some(pending) = self.in_flight.complete_request(id) {
                    self.on_response(now, pending, response);
                }
            }
            LifecycleInput::Published { end, registered_epoch: registered } => {
                self.on_image_published(end, registered)
            }
            LifecycleInput::RegisterAgain => self.register_again(now),
            LifecycleInput::ManagerFound => self.on_manager_found(now),
            LifecycleInput::RecoveryStarted => self.is_recovering = true,
            LifecycleInput::ReadyToUnfence => {
                self.is_recovering = false;
                self.is_ready_to_unfence = true;
                self.schedule_request_immediately(now);
            }
            // The controller would give a worker's shards away without waiting for its lease.
            LifecycleInput::WantFence(_) if self.config.is_worker() => {}
            LifecycleInput::WantFence(wanted) => {
                if std::mem::replace(&mut self.wants_fence, wanted) != wanted {
                    self.schedule_request_immediately(now);
                }
            }
            LifecycleInput::DirectoryFailed(directory) => {
                self.failed_directories
                    .add_directory(directory, now + self.config.directory_failure_timeout);
                if self.is_registered {
                    self.schedule_request_immediately(now);
                }
            }
            LifecycleInput::BeginControlledShutdown => self.shut_down(now),
            LifecycleInput::Stop => self.stop(ShutdownReason::Requested),
        }

        self.check_deadlines(now);
        self.send_request_if_due(now);
    }

    /// The next output, in order.
    pub fn poll(&mut self) -> Option<LifecycleOutput> {
        self.outputs.pop_front()
    }

    /// The time at which the driver must pass [`LifecycleInput::Tick`], or `None` before the start
    /// and after the stop. Every input can change the deadline.
    pub fn deadline(&self) -> Option<MonoTime> {
        if self.state == BrokerState::ShuttingDown {
            return None;
        }

        // While a request is pending, the next request waits for the response or the timeout.
        let next_request = match self.in_flight.deadline() {
            Some(until) => Some(until),
            None => self.schedule.due(),
        };
        [
            next_request,
            self.registration_deadline,
            self.shutdown_deadline,
            self.silence_deadline,
            self.failed_directories.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The broker's state.
    pub fn state(&self) -> BrokerState {
        self.state
    }

    /// The broker epoch, which identifies this process in requests to the controller. Returns
    /// `None` until the first registration has succeeded.
    pub fn epoch(&self) -> Option<BrokerEpoch> {
        self.epoch
    }

    /// Whether the latest heartbeat response said that the broker is fenced. A broker counts as
    /// fenced until the first response arrives.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// The broker's configuration.
    pub fn config(&self) -> &LifecycleConfig {
        &self.config
    }

    /// The time between heartbeats: the [configured](LifecycleConfig::heartbeat_interval) interval,
    /// but at most a third of the session timeout. quorate's controllers report that timeout in
    /// response to each heartbeat. Kafka's controllers do not.
    pub fn heartbeat_interval(&self) -> Duration {
        let configured = self.config.heartbeat_interval;
        match self.session_timeout {
            Some(timeout) => configured.min(timeout / MIN_HEARTBEATS_PER_SESSION),
            None => configured,
        }
    }

    /// How long the lifecycle waits for a response. A broker uses [`REQUEST_TIMEOUT`], and a worker
    /// derives the timeout from the length of its session.
    pub fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Sets the interval and the timeout from the next heartbeat on.
    pub(crate) fn set_heartbeat_timing(&mut self, interval: Duration, timeout: Duration) {
        self.config.heartbeat_interval = interval;
        self.request_timeout = timeout;
    }

    /// Stops, because the worker's leave timeout has passed.
    pub(crate) fn give_up_controlled_shutdown(&mut self) {
        self.stop(ShutdownReason::ControlledShutdownTimedOut);
    }

    fn start(&mut self, now: MonoTime) {
        if self.state == BrokerState::NotRunning {
            self.set_state(BrokerState::Starting);
            self.registration_deadline = Some(now + self.config.registration_timeout);
            self.schedule.schedule_at(now);
        }
    }

    fn shut_down(&mut self, now: MonoTime) {
        match self.state {
            BrokerState::PendingControlledShutdown | BrokerState::ShuttingDown => {}
            // A response can say both *caught up* and *not fenced*. Then the broker may lead
            // partitions before it is `Running`.
            state if state == BrokerState::Running || !self.is_fenced => {
                self.set_state(BrokerState::PendingControlledShutdown);
                self.shutdown_deadline = Some(now + self.config.controlled_shutdown_timeout);
                self.restart_silence_timer(now);
                self.schedule_request_immediately(now);
            }
            _ => self.stop(ShutdownReason::Requested),
        }
    }

    /// After a session without a heartbeat, a controller that runs has fenced the broker anyway.
    /// A worker's lease has its own limits.
    fn restart_silence_timer(&mut self, now: MonoTime) {
        if self.state == BrokerState::PendingControlledShutdown && !self.config.is_worker() {
            let session = self.session_timeout.unwrap_or(DEFAULT_SESSION_TIMEOUT);
            self.silence_deadline = Some(now + session);
        }
    }

    fn on_image_published(&mut self, end: Offset, registered: Option<BrokerEpoch>) {
        self.image = PublishedImage { end: Some(end), registered_epoch: registered };
        self.check_lost_registration();
    }

    fn register_again(&mut self, now: MonoTime) {
        if self.is_registered && self.state < BrokerState::PendingControlledShutdown {
            self.is_registered = false;
            self.schedule_request_immediately(now);
        }
    }

    fn on_manager_found(&mut self, now: MonoTime) {
        if std::mem::replace(&mut self.lists_tables, true) {
            return;
        }

        // A pending registration is retried when its response arrives.
        if self.is_registered {
            self.register_again(now);
        } else if !self.in_flight.is_pending() {
            self.schedule_request_immediately(now);
        }
    }

    fn on_response(&mut self, now: MonoTime, pending: PendingRequest, response: Option<Response>) {
        match (pending, response) {
            (
                PendingRequest::Registration { lists_tables },
                Some(Response::BrokerRegistration(response)),
            ) => {
                self.on_registration_response(now, lists_tables, &response);
            }
            (
                PendingRequest::Heartbeat { directories, want_shut_down },
                Some(Response::BrokerHeartbeat(response)),
            ) => match response.error_code {
                ErrorCode::None => {
                    self.failed_directories.mark_reported(&directories);
                    self.on_heartbeat_response(now, want_shut_down, &response);
                }
                error => self.on_heartbeat_error(now, error),
            },
            // The request has failed, or the response is of another type.
            _ => self.schedule_retry(now),
        }
    }

    fn on_registration_response(
        &mut self,
        now: MonoTime,
        listed_tables: bool,
        response: &BrokerRegistrationResponse,
    ) {
        let is_outdated = self.lists_tables && !listed_tables;
        if !response.error_code.is_none() {
            let is_expected = if self.config.is_worker() {
                // A worker's first attempt can arrive before the controllers have registered. Its
                // retries are frequent, so only some rejections are reported.
                self.rejection_count % WORKER_REJECTIONS_PER_EVENT != 1
            } else {
                // In a cluster with tables, this is the normal response to the first registration.
                response.error_code == ErrorCode::UnsupportedVersion
                    && !listed_tables
                    && self.rejection_count == 0
            };
            self.rejection_count = self.rejection_count.saturating_add(1);
            if !is_expected {
                self.outputs.push_back(LifecycleOutput::RegistrationRejected(response.error_code));
            }

            if is_outdated {
                return self.schedule.schedule_at(now);
            }
            return self.schedule_retry(now);
        }

        let epoch = BrokerEpoch(response.broker_epoch);
        self.epoch = Some(epoch);
        self.is_registered = true;
        self.stale_epoch_errors = 0;
        self.registration_deadline = None;
        self.outputs.push_back(LifecycleOutput::Registered { epoch });
        self.schedule.schedule_at(now);
        if is_outdated {
            self.register_again(now);
        }
    }

    fn on_heartbeat_response(
        &mut self,
        now: MonoTime,
        requested_shutdown: bool,
        response: &BrokerHeartbeatResponse,
    ) {
        self.stale_epoch_errors = 0;
        if self.is_fenced != response.is_fenced {
            self.is_fenced = response.is_fenced;
            self.outputs.push_back(LifecycleOutput::Fenced(response.is_fenced));
        }

        if let Some(session) = BrokerSession::find_in(&response.unknown_tags)
            && session.timeout_ms > 0
        {
            self.session_timeout = Some(Duration::from_millis(session.timeout_ms.unsigned_abs()));
        }

        self.restart_silence_timer(now);

        let next = match self.state {
            BrokerState::Starting if self.is_recovering && !response.is_caught_up => {
                self.heartbeat_interval()
            }
            BrokerState::Starting => {
                if response.is_caught_up {
                    self.set_state(BrokerState::Recovery);
                }
                STARTING_HEARTBEAT_INTERVAL
            }
            BrokerState::Recovery => {
                if !response.is_fenced {
                    self.set_state(BrokerState::Running);
                }
                self.heartbeat_interval()
            }

            // Only the response to a heartbeat that requested the shutdown can approve or reject
            // it.
            BrokerState::PendingControlledShutdown if requested_shutdown => {
                if response.should_shut_down {
                    return self.stop(ShutdownReason::Controlled);
                }

                // While a controller responds, only the leave timeout limits the handover.
                if self.config.is_worker() {
                    self.shutdown_deadline = Some(now + self.config.controlled_shutdown_timeout);
                }
                if !self.is_shutdown_rejected {
                    self.is_shutdown_rejected = true;
                    FIRST_SHUTDOWN_RETRY_DELAY
                } else if self.config.is_worker() {
                    // A worker reports each step of its handover at once anyway.
                    self.heartbeat_interval()
                } else {
                    self.heartbeat_interval().min(SHUTDOWN_RETRY_DELAY)
                }
            }
            _ => self.heartbeat_interval(),
        };
        self.schedule.schedule_after_success(now, next);
    }

    fn on_heartbeat_error(&mut self, now: MonoTime, error: ErrorCode) {
        self.stale_epoch_errors = match error {
            ErrorCode::StaleBrokerEpoch => self.stale_epoch_errors.saturating_add(1),
            _ => 0,
        };
        self.schedule_retry(now);
        self.check_lost_registration();
    }

    /// Handles a lost registration; see "Registering again" in the module's documentation. The next
    /// request becomes a registration. That request keeps its retry delay, because it follows an
    /// error.
    fn check_lost_registration(&mut self) {
        let Some(epoch) = self.epoch.filter(|_| self.is_registered) else {
            return;
        };

        let is_past_registration = self.image.end.is_some_and(|end| end.0 > epoch.0);
        if self.stale_epoch_errors < MIN_STALE_EPOCH_ERRORS
            || !is_past_registration
            || self.image.registered_epoch == Some(epoch)
        {
            return;
        }

        if self.state == BrokerState::PendingControlledShutdown {
            return self.stop(ShutdownReason::RegistrationLost);
        }
        self.is_registered = false;
        self.stale_epoch_errors = 0;
        if !self.is_fenced {
            self.is_fenced = true;
            self.outputs.push_back(LifecycleOutput::Fenced(true));
        }
    }

    /// Handles passed deadlines.
    fn check_deadlines(&mut self, now: MonoTime) {
        if let Some(expired) = self.in_flight.take_if_expired(now) {
            // Each registration attempt waits for its own commit, so on slow disks every attempt
            // would exceed a fixed timeout. A worker replaces this timeout once it knows its
            // session timeout.
            if matches!(expired, PendingRequest::Registration { .. }) && self.config.is_worker() {
                self.request_timeout = (2 * self.request_timeout).min(4 * REQUEST_TIMEOUT);
            }

            // A short heartbeat interval has already elapsed during the timeout. A further delay
            // could let the session expire.
            if self.heartbeat_interval() < REQUEST_TIMEOUT {
                self.schedule.schedule_at(now);
            } else {
                self.schedule_retry(now);
            }
        }

        if self.registration_deadline.is_some_and(|deadline| deadline <= now) {
            self.stop(ShutdownReason::RegistrationTimedOut);
        } else if [self.shutdown_deadline, self.silence_deadline]
            .into_iter()
            .flatten()
            .any(|at| at <= now)
        {
            self.stop(ShutdownReason::ControlledShutdownTimedOut);
        } else if let Some(directory) = self.failed_directories.find_overdue(now) {
            self.stop(ShutdownReason::DirectoryNotReported(directory));
        }
    }

    pub(crate) fn schedule_request_immediately(&mut self, now: MonoTime) {
        match self.state {
            BrokerState::NotRunning | BrokerState::ShuttingDown => {}
            _ if self.in_flight.is_pending() => self.schedule.make_next_immediate(),
            _ => self.schedule.schedule_at(now),
        }
    }

    fn schedule_retry(&mut self, now: MonoTime) {
        self.schedule.schedule_after_failure(now, self.heartbeat_interval());
    }

    fn send_request_if_due(&mut self, now: MonoTime) {
        if self.in_flight.is_pending() || !self.schedule.take_if_due(now) {
            return;
        }

        let (request, pending) = match self.epoch.filter(|_| self.is_registered) {
            Some(epoch) => self.heartbeat_request(epoch),
            None => {
                let lists_tables = self.lists_tables;
                let request = self.config.registration_request(lists_tables);
                (request.into(), PendingRequest::Registration { lists_tables })
            }
        };
        let id = self.in_flight.start_request(now, self.request_timeout, pending);
        self.outputs.push_back(LifecycleOutput::Send { id, request });
    }

    fn heartbeat_request(&self, epoch: BrokerEpoch) -> (Request, PendingRequest) {
        let directories = self.failed_directories.all_directories();
        let want_shut_down = self.state == BrokerState::PendingControlledShutdown;
        let mut request = BrokerHeartbeatRequest {
            broker_id: self.config.node_id.0,
            broker_epoch: epoch.0,
            // Kafka reports the last offset, not the end.
            current_metadata_offset: self.image.end.map_or(-1, |end| end.0 - 1),
            want_fence: self.wants_fence || !self.is_ready_to_unfence,
            want_shut_down,
            offline_log_dirs: directories.iter().map(|directory| directory.0).collect(),
            ..Default::default()
        };

        // A worker's lease relies on the session timeout in its registration instead.
        if !self.config.is_worker() {
            BrokerSession::default().add_to(&mut request.unknown_tags);
        }

        let pending = PendingRequest::Heartbeat { directories, want_shut_down };
        (request.into(), pending)
    }

    fn set_state(&mut self, to: BrokerState) {
        assert!(self.state < to, "invalid transition from {:?} to {to:?}", self.state);
        let from = std::mem::replace(&mut self.state, to);
        self.outputs.push_back(LifecycleOutput::State { from, to });

        tracing::debug!(
            target: "quorate.requests",
            step = "entered",
            node = self.config.node_id.0,
            "the state {to:?}"
        );
    }

    pub(crate) fn stop(&mut self, reason: ShutdownReason) {
        if self.state != BrokerState::ShuttingDown {
            self.set_state(BrokerState::ShuttingDown);
            self.outputs.push_back(LifecycleOutput::Stopped(reason));
            self.in_flight.cancel_request();
            self.schedule = RequestSchedule::default();
        }
    }
}
