//! A controller: a [`Replica`] of Kafka's controller logic, and its listeners.
//!
//! [`ControllerNode`] connects parts that own their state, and passes each part what it needs of
//! the others. This file passes inputs and the events of the replica to the parts; `requests.rs`
//! passes admitted requests to their handlers.

mod api_versions;
mod audit;
mod authentication;
pub(crate) mod authorization;
pub(crate) mod caller;
mod clients;
mod confirmed_reads;
mod crash_detection;
mod crash_detector;
mod event_queue;
mod health_checks;
mod kraft_version;
mod metrics;
mod node_permissions;
mod open_access;
mod pending_requests;
mod published_state;
mod reachability;
mod recovered_brokers;
mod redaction;
mod registration;
pub(crate) mod request_limits;
mod requests;
pub(crate) mod scram_users;
mod split_brain;
mod voter_history;

use std::collections::VecDeque;
use std::time::Duration;

use quorate_controller::__private::for_full_node;
use quorate_controller::__private::next_first_level;
use quorate_controller::{ControllerConfig, ControllerTask, QuorumController};
use quorate_engine::{CommandHandler, CommandId, EngineConfig, EngineError, ErrorCause};
use quorate_metadata::authorizer::Principal;
use quorate_metadata::{InvalidRecord, MetadataImage};
use quorate_node::bootstrap::{Handover, NodeStatus};
use quorate_node::certificates::CertificateStatus;
use quorate_node::events::NodeEvent;
use quorate_node::io::{ConnId, Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_node::metrics::EventLoopMetrics;
use quorate_node::quorum::{Quorum, QuorumConfig};
use quorate_node::replica::{Replica, ReplicaEvent};
use quorate_protocol::messages::ApiKey;
use quorate_raft::{PersistentState, PersistentStateError};
use quorate_sasl::{Mechanism, Nonces};
use quorate_types::{MonoTime, Offset, Rng};

use self::authentication::Authenticator;
pub use self::authentication::{ListenerConfig, SecurityConfig};
pub use self::caller::format_host;
use self::clients::Clients;
use self::confirmed_reads::ConfirmedReads;
use self::crash_detector::CrashDetector;
use self::event_queue::EventQueue;
use self::health_checks::{CheckedNode, HealthChecks};
use self::kraft_version::KRaftVersionUpgrades;
use self::metrics::{controller_metrics, node_metrics};
pub use self::open_access::AccessGuard;
use self::pending_requests::PendingRequests;
use self::published_state::{ControllerView, PublishedState};
use self::reachability::WorkerReachability;
pub use self::registration::ControllerRegistrationConfig;
use self::registration::{ControllerRegistrationManager, registered_endpoints};
use self::split_brain::SplitBrainDetector;
pub use self::voter_history::VoterHistory;
use crate::codec::KafkaCodec;
use crate::delta_events::delta_events;
use crate::events::{KafkaEvent, PublishedMetadata};
use crate::metrics::KafkaMetrics;

/// The time limit of the leader transfer when a controller stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(900);

/// The configuration of a controller node.
pub struct ControllerNodeConfig {
    /// Raft and its peers.
    pub quorum: QuorumConfig,
    /// The controller logic with its configuration, placer and policies.
    pub controller: QuorumController,
    /// The engine's limits.
    pub engine: EngineConfig,
    /// The registration with the active controller.
    pub registration: ControllerRegistrationConfig,
    /// The listeners and their authentication.
    pub security: SecurityConfig,
}

/// A controller node. It does no I/O itself.
pub struct ControllerNode {
    replica: Replica<KafkaCodec>,
    published: PublishedState,
    clients: Clients,
    pending: PendingRequests,

    registration: ControllerRegistrationManager,
    kraft_version_upgrades: KRaftVersionUpgrades,
    health_checks: HealthChecks,
    confirmed_reads: ConfirmedReads,
    split_brain: SplitBrainDetector,
    crash_detector: CrashDetector,
    reachability: WorkerReachability,
    voter_history: VoterHistory,

    /// What peers with an empty directory are told, and the name of the listener on which they ask.
    status: Option<(NodeStatus, String)>,
    logs_in_with_scram: bool,
    is_stopping: bool,
    events: EventQueue,
    outputs: VecDeque<NodeOutput>,
}

impl ControllerNode {
    /// Creates a controller from its recovered state.
    ///
    /// # Errors
    /// If the recovered state does not allow this node to take part safely.
    pub fn new(
        config: ControllerNodeConfig,
        recovered: PersistentState,
        rng: Rng,
        now: Now,
    ) -> Result<ControllerNode, PersistentStateError> {
        ControllerNode::after_discovery(config, recovered, rng, Handover::default(), now)
    }

    /// Creates a controller that continues from a completed cluster discovery.
    ///
    /// # Errors
    /// As [`new`](ControllerNode::new).
    pub fn after_discovery(
        config: ControllerNodeConfig,
        recovered: PersistentState,
        mut rng: Rng,
        mut handover: Handover,
        now: Now,
    ) -> Result<ControllerNode, PersistentStateError> {
        // The authenticator has not seen the logins of these connections.
        handover.close_connections();
        let Handover { conn_ids, events: earlier_events, outputs, .. } = handover;

        let mut nonces = Nonces::new(config.security.nonce_key);
        let credentials = config.security.outbound_credentials;
        let logs_in_with_scram = credentials
            .as_ref()
            .is_some_and(|login| matches!(login.mechanism, Mechanism::Scram(_)));
        let quorum = config.quorum;
        let engine = config.engine;

        // The engine sets the id only in a leader, but a standby changes its log levels too.
        let mut controller = for_full_node(config.controller);
        controller.set_node_id(quorum.raft.local.id);

        let mut registration = ControllerRegistrationManager::new(
            config.registration,
            &quorum,
            &controller,
            conn_ids.clone(),
        );
        let mut split_brain = SplitBrainDetector::new(&quorum, conn_ids.clone());
        let crash_detector = CrashDetector::new(controller.config());
        let mut replica =
            Replica::new(quorum, controller, engine, recovered, conn_ids, &mut rng, now)?;
        if let Some(credentials) = credentials {
            replica.quorum.set_credentials(credentials.clone(), nonces.fork());
            registration.pool.set_credentials(credentials.clone(), nonces.fork());
            split_brain.pool.set_credentials(credentials, nonces.fork());
        }

        let mut events = EventQueue::default();
        earlier_events.into_iter().for_each(|event| events.push(event));

        Ok(ControllerNode {
            replica,
            published: PublishedState::default(),
            clients: Clients::new(Authenticator::new(config.security.listeners, nonces)),
            pending: PendingRequests::default(),
            registration,
            kraft_version_upgrades: KRaftVersionUpgrades::default(),
            health_checks: HealthChecks::default(),
            confirmed_reads: ConfirmedReads::default(),
            split_brain,
            crash_detector,
            reachability: WorkerReachability::new(now.mono),
            voter_history: VoterHistory::default(),
            status: None,
            logs_in_with_scram,
            is_stopping: false,
            events,
            outputs,
        })
    }

    /// Reports this status on that listener, so that controllers with an empty directory
    /// [find the cluster](quorate_node::bootstrap).
    pub fn set_status(&mut self, status: NodeStatus, listener: &str) {
        self.status = Some((status, listener.to_owned()));
    }

    /// Protects the quorum from a voter that has lost its log: this controller abstains from
    /// elections if it is such a voter, and tells its peers if they are. Call it before the first
    /// round.
    pub fn set_voter_history(&mut self, now: Now, history: VoterHistory) {
        self.replica.quorum.check_for_lost_log(now, history.is_abstaining);
        self.voter_history = history;
    }

    /// Sets the function that returns the status of the certificates, which `quorate health`
    /// reports. It is called on the event loop and must not block.
    pub fn set_certificates(&mut self, source: impl Fn() -> CertificateStatus + Send + 'static) {
        self.health_checks.certificates = Some(Box::new(source));
    }

    /// Keeps [strangers](AccessGuard) out. Call it before the first round.
    pub fn set_access_guard(&mut self, guard: AccessGuard) {
        // A new voter that then stops could leave the quorum without a majority.
        self.replica.quorum.pause_joining(true);
        self.clients.access_guard = Some(guard);
    }

    /// The quorum, for inspection.
    pub fn quorum(&self) -> &Quorum {
        &self.replica.quorum
    }

    /// The stable metadata of the engine, and its end.
    pub fn stable_metadata(&self) -> (&MetadataImage, Offset) {
        (self.replica.engine.state(), self.replica.engine.stable_end())
    }

    /// The end of what the engine has applied. On the active controller this includes uncommitted
    /// records.
    pub fn applied_end(&self) -> Offset {
        self.replica.engine.last_applied().0
    }

    /// The principal of an accepted connection.
    pub fn principal(&self, conn: ConnId) -> Option<&Principal> {
        Some(&self.clients.authenticator.identity(conn)?.principal)
    }

    /// Whether this is the active controller.
    pub fn is_active(&self) -> bool {
        self.replica.is_active()
    }

    fn config(&self) -> &ControllerConfig {
        self.replica.engine.controller().config()
    }

    fn view(&self) -> ControllerView<'_> {
        self.published.view(&self.replica)
    }

    /// The health checks, and the other parts that they need.
    fn health_checks(&mut self) -> (&mut HealthChecks, CheckedNode<'_>) {
        let node = CheckedNode {
            replica: &mut self.replica,
            published: &self.published,
            split_brain: &self.split_brain,
            incarnation_id: self.registration.incarnation_id(),
            logs_in_with_scram: self.logs_in_with_scram,
            connections: &mut self.clients.connections,
        };
        (&mut self.health_checks, node)
    }

    /// Handles the events of the replica.
    fn process_replica_events(&mut self, now: Now) {
        self.published
            .replay
            .on_leader_high_watermark(self.replica.quorum.raft().leader_high_watermark());

        // An image from the disk can turn out to be current, and then no other image follows.
        if let Err(failure) = self.check_registered_brokers(None) {
            self.stop_with_fault(failure);
        }

        while let Some(event) = self.replica.poll() {
            match event {
                ReplicaEvent::PeerResponse { token, response } => {
                    self.respond_to_quorum_request(token, *response)
                }
                ReplicaEvent::CommandResponse { id, result } => {
                    self.respond_to_command(now, id, result)
                }

                ReplicaEvent::ResponseDropped { id, response } => {
                    self.audit_uncommitted_response(id, response)
                }

                ReplicaEvent::Published { state, end } => self.publish_image(now, state, end),
                ReplicaEvent::HighWatermark(offset) => {
                    for (to, response) in self.kraft_version_upgrades.take_committed(offset) {
                        self.respond(&to, response);
                    }
                    self.clients.audits.on_high_watermark(offset, &mut self.events);
                }

                ReplicaEvent::Leader { epoch, leader } => {
                    self.fail_kraft_version_upgrades(now);
                    let (checks, node) = self.health_checks();
                    checks.on_leader_changed(now, &node);
                    self.confirmed_reads.on_leader_changed();
                    self.clients.audits.on_leader_changed(&mut self.events);

                    self.registration.on_leader_changed(now.mono);
                    self.crash_detector.on_leader_changed();
                    self.reachability = WorkerReachability::new(now.mono);
                    self.events.counts.new_active_controllers += u64::from(leader.is_some());
                    self.events.push(NodeEvent::QuorumLeader { epoch, leader });
                }
                ReplicaEvent::Active { epoch } => {
                    self.events.push(NodeEvent::Active { epoch });
                    self.crash_detector
                        .continue_session_of_fenced_broker(now.mono, &mut self.replica);
                    self.check_first_levels();
                }
                ReplicaEvent::Inactive => self.events.push(NodeEvent::Inactive),

                // Kafka's reads use the published metadata without a confirmation.
                ReplicaEvent::ReadConfirmed { upto, end } => {
                    self.health_checks.on_read_confirmed(upto);
                    self.confirmed_reads.on_confirmed(upto, end);
                }
                ReplicaEvent::SnapshotLoaded(id) => {
                    self.events.push(NodeEvent::SnapshotLoaded { id })
                }
                ReplicaEvent::SnapshotWritten(id) => {
                    self.events.push(NodeEvent::SnapshotWritten { id })
                }

                ReplicaEvent::Job(job) => self.outputs.push_back(NodeOutput::Compute(job)),
                ReplicaEvent::Peer(event) => self.events.push(event),
                ReplicaEvent::Warning(text) => self.events.push(NodeEvent::Warning(text)),
                ReplicaEvent::EngineError(error) => self.handle_engine_error(&error),
                ReplicaEvent::Fatal(reason) => self.stop_with_fault(reason),
                ReplicaEvent::Stopped => {
                    self.clients.audits.is_abandoning = true;
                    self.outputs.push_back(NodeOutput::Stopped { fault: None })
                }
            }
        }

        // The events behind a stop can have the outcomes of requests.
        if std::mem::take(&mut self.clients.audits.is_abandoning) {
            self.audit_abandoned_requests();
        }
    }

    /// Reports the balancer's events.
    fn report_balancer_events(&mut self) {
        let Some(balancer) = self.replica.engine.soft_state_mut().map(|soft| &mut soft.balancer)
        else {
            return;
        };

        while let Some(event) = balancer.take_event() {
            self.events.push(KafkaEvent::Balancer(event));
        }
    }

    fn stop_with_fault(&mut self, reason: NodeFailure) {
        self.is_stopping = true;
        self.clients.audits.is_abandoning = true;
        self.outputs.push_back(NodeOutput::Stopped { fault: Some(reason) });
    }

    fn handle_engine_error(&mut self, error: &EngineError<InvalidRecord, ControllerTask>) {
        // The tick of a manager or a plan of the balancer has failed. That is no error in the
        // metadata: brokers may be down, for example.
        if let EngineError::Task { cause: ErrorCause::Abandoned(_), task, .. } = error {
            // A failed plan has an event of its own, or appears in the status.
            if !matches!(task, ControllerTask::Balance | ControllerTask::MoveReplicas) {
                self.events.push(NodeEvent::Warning(error.to_string()));
            }
            return;
        }

        self.events.counts.metadata_errors += 1;
        match error {
            // Continuing would serve wrong metadata.
            EngineError::Committed { .. } => {
                self.stop_with_fault(NodeFailure::CannotApply(error.to_string()))
            }
            EngineError::Command { id, cause, .. } => {
                let pending = self.pending.commands.get(id);
                // Only the commands of this node itself have no pending request.
                let api = match pending {
                    Some(pending) => pending.to.api(),
                    None => ApiKey::ControllerRegistration,
                };
                self.events.report_failed_request(api, cause);
            }
            // This controller does not support a finalized level.
            EngineError::Bootstrap { cause: ErrorCause::Abandoned(reason), .. } => {
                self.stop_with_fault(NodeFailure::InvalidConfig(reason.clone()))
            }
            // The next attempt would fail for the same reason, after another election.
            EngineError::Bootstrap { .. } if error.is_fatal() => {
                self.stop_with_fault(NodeFailure::InvalidConfig(format!(
                    "{error}; a new cluster starts with the records of bootstrap.checkpoint: {}",
                    crate::startup::BOOTSTRAP_ADVICE
                )))
            }
            other => self.events.push(NodeEvent::Fault(other.to_string())),
        }
    }

    /// Applies the [guard](AccessGuard) to the registered brokers once, when the controller has
    /// caught up. `new_image` is about to replace the published image.
    fn check_registered_brokers(
        &mut self,
        new_image: Option<&MetadataImage>,
    ) -> Result<(), NodeFailure> {
        let Some(guard) = &mut self.clients.access_guard else { return Ok(()) };
        let image = new_image.unwrap_or(&self.published.image);
        let is_current =
            self.published.replay.has_caught_up() && image.features().has_metadata_version();
        if guard.has_checked_brokers || !is_current || self.is_stopping {
            return Ok(());
        }

        if let Some(refusal) = guard.refusal_in(image) {
            return Err(NodeFailure::InvalidConfig(refusal));
        }
        guard.has_checked_brokers = true;
        self.replica.quorum.pause_joining(false);
        Ok(())
    }

    /// Publishes the stable metadata.
    fn publish_image(&mut self, now: Now, image: MetadataImage, end: Offset) {
        let is_new = self.published.replay.on_published(end);
        // A new log has only the records of Raft at first. Kafka publishes nothing then either.
        if !image.features().has_metadata_version() {
            return;
        }

        if let Err(failure) = self.check_registered_brokers(Some(&image)) {
            return self.stop_with_fault(failure);
        }

        let delta = self.published.publish(now.mono, image, end);
        tracing::debug!(
            target: "quorate.requests",
            step = "published",
            end = end.0,
            "the image at {end}"
        );

        if delta.controllers().next().is_some() {
            self.replica.quorum.set_registered_endpoints(registered_endpoints(delta.after()));
        }

        self.crash_detector.on_published(&delta);
        if is_new {
            let mut changes = delta_events(&delta);
            let view = self.published.view(&self.replica);
            self.crash_detector.explain_fencings(now.mono, &delta, view, &mut changes.events);
            self.events.counts.unclean_elections += changes.unclean_elections;
            self.events.counts.elections_from_elr += changes.elections_from_elr;
            changes.events.into_iter().for_each(|event| self.events.push(event));
        }

        if let Some(warning) = self.registration.on_metadata_published(now.mono, &delta) {
            self.events.push(NodeEvent::Warning(warning));
        }
        let published = PublishedMetadata { image: self.published.image.clone(), end };
        self.events.push(KafkaEvent::Published(Box::new(published)));
        self.check_first_levels();
    }

    /// Checks at once whether a first level can be finalized. Called when the published metadata
    /// changes, and when this controller becomes active.
    fn check_first_levels(&mut self) {
        if self.is_stopping {
            return;
        }

        if self.is_active() && next_first_level(self.config(), &self.published.image).is_some() {
            self.replica.engine.make_task_due(ControllerTask::EnableTables);
        }
    }

    fn detect_crashes(&mut self, now: MonoTime) {
        let image = &self.published.image;
        self.crash_detector.drive(
            now,
            &mut self.replica,
            image,
            &mut self.outputs,
            &mut self.events,
        );
    }

    fn run_health_checks(&mut self, now: Now) {
        let (checks, mut node) = self.health_checks();
        let has_begun_read = checks.begin_confirmations(now, &mut node);

        // A single voter confirms a read at once.
        while has_begun_read && self.replica.continue_round(now) {
            self.process_replica_events(now);
        }

        let (checks, mut node) = self.health_checks();
        checks.run_scans(now, &mut node);
    }

    /// Reports a panic of the user's authorizer. The client has seen only a denial.
    fn report_authorizer_fault(&mut self, now: MonoTime) {
        if let Some(fault) =
            self.config().plugins.authorizer().and_then(|authorizer| authorizer.take_fault(now))
        {
            self.events.push(NodeEvent::Fault(fault));
        }
    }

    fn on_connection_closed(&mut self, now: Now, conn: ConnId) {
        self.clients.on_closed(conn);
        self.health_checks.on_connection_closed(conn);
        self.confirmed_reads.on_connection_closed(conn);
        for token in self.pending.cancel_quorum_requests(conn) {
            self.replica.quorum.cancel_request(now, token);
        }
        self.replica.quorum.on_connection_closed(now, conn);
    }
}

impl Node for ControllerNode {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        self.clients.set_time(now.mono);

        match input {
            NodeInput::Accepted { conn, peer } => self.clients.on_accepted(conn, peer),
            NodeInput::Frame { conn: conn @ ConnId::Accepted(_), frame } => {
                self.handle_request_frame(now, conn, &frame);
            }
            NodeInput::Closed { conn: conn @ ConnId::Accepted(_), by_peer } => {
                self.crash_detector.on_closed(now.mono, conn, by_peer);
                self.on_connection_closed(now, conn)
            }
            NodeInput::Probed { probe, result } => {
                self.crash_detector.on_probed(now.mono, probe, result);
                // A later heartbeat of this round must count as one after the crash.
                self.detect_crashes(now.mono);
            }

            NodeInput::Resolved { lookup, hosts } => {
                self.on_hosts_resolved(CommandId(lookup), hosts)
            }
            NodeInput::Shutdown => {
                self.is_stopping = true;
                self.replica.quorum.shut_down(now, SHUTDOWN_TIMEOUT);
            }

            input if self.registration.pool.accepts_input(&input) => {
                self.registration.pool.handle(now.mono, input);
            }
            input if self.split_brain.pool.accepts_input(&input) => {
                self.split_brain.pool.handle(now.mono, input);
            }
            input => self.replica.handle(now, input),
        }
    }

    fn drive(&mut self, now: Now) {
        self.clients.connections.set_time(now.mono);
        self.detect_crashes(now.mono);
        self.replica.begin_round(now);
        self.clients.respond_to_failed_logins(now.mono);
        while self.replica.continue_round(now) {
            self.process_replica_events(now);
        }

        if let Some(report) = self.reachability.take_report(now.mono, &self.published.image) {
            self.replica.quorum.add_to_next_fetch(&report);
        }

        self.report_balancer_events();
        self.run_health_checks(now);
        self.serve_confirmed_read(now);
        self.registration.send_if_due(now, self.is_stopping, &mut self.replica, &mut self.pending);
        self.split_brain.drive(now, self.published.view(&self.replica), &mut self.events);
        self.report_authorizer_fault(now.mono);

        self.clients.connections.drain_outputs(&mut self.outputs);
        self.replica.quorum.drain_outputs(&mut self.outputs);
        self.registration.pool.drain_outputs(&mut self.outputs);
        self.split_brain.pool.drain_outputs(&mut self.outputs);
    }

    fn poll_event(&mut self) -> Option<KafkaEvent> {
        self.events.pop()
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        [
            self.replica.deadline(),
            self.registration.deadline(),
            self.clients.authenticator.logins.deadline(),
            self.health_checks.deadline(),
            self.confirmed_reads
                .has_ready(self.replica.engine.stable_end())
                .then_some(MonoTime::ZERO),
            self.split_brain.deadline(),
            self.crash_detector.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn take_slowest_operation(&mut self) -> Option<(String, Duration)> {
        self.replica.engine.controller().take_slowest_operation()
    }

    fn describe_last_request(&self) -> Option<String> {
        self.clients.describe_last_request()
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<KafkaMetrics> {
        let mut node = node_metrics(now, &self.replica, &self.split_brain, event_loop);
        node.requests = self.clients.connections.request_metrics();

        let controller =
            controller_metrics(now, &self.replica, &self.published, self.events.counts);
        let kraft_version = self.quorum().raft().kraft_version();
        Some(KafkaMetrics {
            controller: Some(controller),
            ..KafkaMetrics::new(node, &self.published.image, kraft_version)
        })
    }
}
