//! A controller: a [`Replica`] of Kafka's controller logic, and its listeners.

mod api_versions;
mod audit;
mod authentication;
pub(crate) mod authorization;
pub(crate) mod caller;
mod crash_detection;
mod crash_detector;
mod health_checks;
mod kraft_version;
mod metrics;
mod node_permissions;
mod recovered_brokers;
mod registration;
pub(crate) mod request_limits;
mod requests;
pub(crate) mod scram_users;
mod split_brain;
mod tables_feature;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::{CommandError, CommandId, EngineConfig, EngineError, ErrorCause};
use quorate_kafka::balancer::BalancerStatus;
use quorate_kafka::{
    Command, ControllerConfig, ControllerRequest, ControllerResponse, KafkaController, Principal,
    command_api_error,
};
use quorate_metadata::{Delta, ImageSection, InvalidRecord, MetadataImage};
use quorate_node::accepted_connections::AcceptedConnections;
use quorate_node::bootstrap::{Handover, NodeStatus};
use quorate_node::events::NodeEvent;
use quorate_node::io::{Computation, ConnId, Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_node::metrics::EventLoopMetrics;
use quorate_node::quorum::{Quorum, QuorumConfig};
use quorate_node::replica::{Replica, ReplicaEvent};
use quorate_node::responder::Responder;
use quorate_protocol::messages::{ApiKey, Response};
use quorate_raft::{PersistentState, PersistentStateError};
use quorate_sasl::Nonces;
use quorate_types::{MonoTime, Offset, Rng};

use self::audit::{PendingAudits, is_audited};
use self::authentication::Authenticator;
pub use self::authentication::{ListenerConfig, SecurityConfig};
use self::crash_detector::CrashDetector;
use self::health_checks::HealthChecks;
use self::kraft_version::KRaftVersionUpgrades;
pub use self::registration::ControllerRegistrationConfig;
use self::registration::ControllerRegistrationManager;
use self::request_limits::RejectionQuota;
use self::split_brain::SplitBrainDetector;
use crate::audit::RequestOutcome;
use crate::codec::KafkaCodec;
use crate::delta_events::{ReplayFilter, delta_events};
use crate::events::{KafkaEvent, PublishedMetadata};
use crate::health::ShardTimers;
use crate::metrics::{ControllerCounts, KafkaMetrics};

/// The time limit of the leader transfer when a controller stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(900);

/// The configuration of a controller node.
pub struct ControllerNodeConfig {
    /// Raft and its peers.
    pub quorum: QuorumConfig,
    /// The controller logic with its configuration, placer and policies.
    pub controller: KafkaController,
    /// The engine's limits.
    pub engine: EngineConfig,
    /// The registration with the active controller.
    pub registration: ControllerRegistrationConfig,
    /// The listeners and their authentication.
    pub security: SecurityConfig,
}

/// A command that waits for the engine's response.
struct PendingCommand {
    to: Responder,
    /// The request without its header, from which an error response is built. While it is held, the request counts towards
    /// the driver's memory limit.
    request_body: Bytes,
}

/// A controller node. It does no I/O itself.
pub struct ControllerNode {
    replica: Replica<KafkaCodec>,
    connections: AcceptedConnections,
    authenticator: Authenticator,
    registration: ControllerRegistrationManager,
    /// Requests that wait for a response of the quorum.
    quorum_requests: BTreeMap<u64, Responder>,
    pending_commands: BTreeMap<CommandId, PendingCommand>,
    /// Commands that wait for a lookup of the host names in them.
    resolving_commands: BTreeMap<CommandId, Command>,
    kraft_version_upgrades: KRaftVersionUpgrades,
    audits: PendingAudits,
    rejection_quota: RejectionQuota,
    /// Until then, a principal that cannot be decoded is not reported again.
    next_principal_warning: MonoTime,
    /// The pending command that finalizes the feature for users' tables.
    tables_upgrade: Option<CommandId>,
    /// The last id of a request to the quorum or the engine.
    last_request_id: u64,
    published_image: MetadataImage,
    replay: ReplayFilter,
    /// The end of the published image that last changed a feature.
    last_feature_change: Option<Offset>,
    /// What peers with an empty directory are told, and the name of the listener on which they ask.
    status: Option<(NodeStatus, String)>,
    health_checks: HealthChecks,
    shard_timers: ShardTimers,
    split_brain: SplitBrainDetector,
    crash_detector: CrashDetector,
    counts: ControllerCounts,
    is_stopping: bool,
    events: VecDeque<KafkaEvent>,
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

    /// Creates a controller that takes the place of the node that has found its cluster.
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
        let Handover { conn_ids, events, outputs, .. } = handover;

        let mut nonces = Nonces::new(config.security.nonce_key);
        let credentials = config.security.outbound_credentials;
        let (quorum, controller, engine) = (config.quorum, config.controller, config.engine);

        let mut registration = ControllerRegistrationManager::new(
            config.registration,
            &quorum,
            controller.config(),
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

        Ok(ControllerNode {
            replica,
            connections: AcceptedConnections::default(),
            authenticator: Authenticator::new(config.security.listeners, nonces),
            registration,
            quorum_requests: BTreeMap::new(),
            pending_commands: BTreeMap::new(),
            resolving_commands: BTreeMap::new(),
            kraft_version_upgrades: KRaftVersionUpgrades::default(),
            audits: PendingAudits::default(),
            rejection_quota: RejectionQuota::default(),
            next_principal_warning: MonoTime::ZERO,
            tables_upgrade: None,
            last_request_id: 0,
            published_image: MetadataImage::default(),
            replay: ReplayFilter::default(),
            last_feature_change: None,
            status: None,
            health_checks: HealthChecks::default(),
            shard_timers: ShardTimers::default(),
            split_brain,
            crash_detector,
            counts: ControllerCounts::default(),
            is_stopping: false,
            events: events.into_iter().map(KafkaEvent::from).collect(),
            outputs,
        })
    }

    /// Reports this status on that listener, so that controllers with an empty directory
    /// [find the cluster](quorate_node::bootstrap).
    pub fn set_status(&mut self, status: NodeStatus, listener: &str) {
        self.status = Some((status, listener.to_owned()));
    }

    /// The quorum, for inspection.
    pub fn quorum(&self) -> &Quorum {
        &self.replica.quorum
    }

    /// The stable metadata of the engine, and its end.
    pub fn stable_metadata(&self) -> (&MetadataImage, Offset) {
        (self.replica.engine.state(), self.replica.engine.stable_end())
    }

    /// The end of what the engine has applied. On the active controller this includes uncommitted records.
    pub fn applied_end(&self) -> Offset {
        self.replica.engine.last_applied().0
    }

    /// The principal of an accepted connection.
    pub fn principal(&self, conn: ConnId) -> Option<&Principal> {
        Some(&self.authenticator.identity(conn)?.principal)
    }

    /// Whether this is the active controller.
    pub fn is_active(&self) -> bool {
        self.replica.is_active()
    }

    fn config(&self) -> &ControllerConfig {
        self.replica.engine.controller().config()
    }

    fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }

    fn push_event(&mut self, event: impl Into<KafkaEvent>) {
        self.events.push_back(event.into());
    }

    /// Sends the response to a request, and audits it.
    fn respond(&mut self, to: &Responder, response: Response) {
        to.send_response(&response, &mut self.connections);
        self.finish_audit(to, RequestOutcome::Responded(response));
    }

    /// Handles the events of the replica.
    fn process_replica_events(&mut self, now: Now) {
        self.replay.on_leader_high_watermark(self.replica.quorum.raft().leader_high_watermark());
        while let Some(event) = self.replica.poll() {
            match event {
                ReplicaEvent::PeerResponse { token, response } => {
                    if let Some(to) = self.quorum_requests.remove(&token) {
                        to.send_response(&response, &mut self.connections);
                        self.audit_quorum_response(&to, *response);
                    }
                }
                ReplicaEvent::CommandResponse { id, result } => {
                    self.respond_to_command(now, id, result)
                }

                ReplicaEvent::ResponseDropped { id, response } => {
                    self.audit_uncommitted_response(id, response.into())
                }

                ReplicaEvent::Published { state, end } => self.publish_image(now, state, end),
                ReplicaEvent::HighWatermark(offset) => {
                    self.complete_kraft_version_upgrades(offset);
                    self.audit_committed_requests(offset);
                }

                ReplicaEvent::Leader { epoch, leader } => {
                    self.fail_kraft_version_upgrades(now);
                    self.fail_health_confirmations(now);
                    self.audit_uncommitted_requests();
                    self.registration.on_leader_changed(now.mono);
                    self.crash_detector.on_leader_changed();
                    self.counts.new_active_controllers += u64::from(leader.is_some());
                    self.push_event(NodeEvent::QuorumLeader { epoch, leader });
                }
                ReplicaEvent::Active { epoch } => {
                    self.push_event(NodeEvent::Active { epoch });
                    self.continue_session_of_fenced_broker(now.mono);
                    self.check_tables_feature(now);
                }
                ReplicaEvent::Inactive => self.push_event(NodeEvent::Inactive),

                // Kafka's reads use the published metadata without a confirmation.
                ReplicaEvent::ReadConfirmed { upto, .. } => {
                    self.health_checks.on_read_confirmed(upto)
                }
                ReplicaEvent::SnapshotLoaded(id) => {
                    self.push_event(NodeEvent::SnapshotLoaded { id })
                }
                ReplicaEvent::SnapshotWritten(id) => {
                    self.push_event(NodeEvent::SnapshotWritten { id })
                }

                ReplicaEvent::Peer(event) => self.push_event(event),
                ReplicaEvent::Warning(text) => self.push_event(NodeEvent::Warning(text)),
                ReplicaEvent::EngineError(error) => self.handle_engine_error(&error),
                ReplicaEvent::Fatal(reason) => self.stop_with_fault(reason),
                ReplicaEvent::Stopped => {
                    self.audits.is_abandoning = true;
                    self.outputs.push_back(NodeOutput::Stopped { fault: None })
                }
            }
        }

        // The events behind a stop can have the outcomes of requests.
        if std::mem::take(&mut self.audits.is_abandoning) {
            self.audit_abandoned_requests();
        }
    }

    /// Passes a due plan to the driver, and reports the balancer's events.
    fn take_balancer_outputs(&mut self) {
        let Some(balancer) = self.replica.engine.soft_state_mut().map(|soft| &mut soft.balancer)
        else {
            return;
        };

        if let Some(job) = balancer.take_job() {
            self.outputs.push_back(NodeOutput::Compute(Computation(Box::new(|| job.run()))));
        }
        while let Some(event) = balancer.take_event() {
            self.events.push_back(KafkaEvent::Balancer(event));
        }
    }

    /// The state of the balancer, on the active controller.
    fn balancer_status(&self) -> Option<&BalancerStatus> {
        self.replica.engine.soft_state().map(|soft| soft.balancer.status())
    }

    fn stop_with_fault(&mut self, reason: NodeFailure) {
        self.is_stopping = true;
        self.audits.is_abandoning = true;
        self.outputs.push_back(NodeOutput::Stopped { fault: Some(reason) });
    }

    /// Reports a request that failed because of a bug in quorate or in a plugin.
    fn report_failed_request(&mut self, api: ApiKey, cause: &dyn fmt::Display) {
        let text = format!("a {api} request failed with UNKNOWN_SERVER_ERROR: {cause}");
        self.push_event(NodeEvent::Fault(text));
    }

    fn handle_engine_error(&mut self, error: &EngineError<InvalidRecord>) {
        // The tick of a manager has returned an error. That is no bug: brokers may be down, for example.
        if let EngineError::Task { cause: ErrorCause::Abandoned(_), .. } = error {
            return self.push_event(NodeEvent::Warning(error.to_string()));
        }

        self.counts.metadata_errors += 1;
        match error {
            // Continuing would serve wrong metadata.
            EngineError::Committed { .. } => self.stop_with_fault(NodeFailure::CannotApply(error.to_string())),
            EngineError::Command { id, cause, .. } => {
                let pending = self.pending_commands.get(id);
                // Only the commands of this node itself have no pending request.
                let api = match pending {
                    Some(pending) => pending.to.api(),
                    None if self.tables_upgrade == Some(*id) => ApiKey::UpdateFeatures,
                    None => ApiKey::ControllerRegistration,
                };
                self.report_failed_request(api, cause);
            }
            // The next attempt would fail for the same reason, after another election.
            EngineError::Bootstrap { cause, .. } if !matches!(cause, ErrorCause::Panicked(_)) => self
                .stop_with_fault(NodeFailure::InvalidConfig(format!(
                    "{error}; a new cluster starts with the records of bootstrap.checkpoint: restore \
                     that file, or empty the directory and format it again"
                ))),
            other => self.push_event(NodeEvent::Fault(other.to_string())),
        }
    }

    /// Publishes the stable metadata.
    fn publish_image(&mut self, now: Now, image: MetadataImage, end: Offset) {
        let is_new = self.replay.on_published(end);
        // A new log has only the records of Raft at first. Kafka publishes nothing then either.
        if !image.features().has_metadata_version() {
            return;
        }

        let delta = Delta::new(std::mem::take(&mut self.published_image), image);
        if delta.has_changed(ImageSection::Features) {
            self.last_feature_change = Some(end);
        }
        self.crash_detector.on_published(&delta);
        if is_new {
            let mut changes = delta_events(&delta);
            self.explain_fencings(now.mono, &delta, &mut changes.events);
            self.counts.unclean_elections += changes.unclean_elections;
            self.counts.elections_from_elr += changes.elections_from_elr;
            self.events.extend(changes.events);
        }
        self.shard_timers.on_published(now.mono, &delta);
        self.published_image = delta.after().clone();
        if let Some(warning) =
            self.registration.on_metadata_published(now.mono, &self.published_image)
        {
            self.push_event(NodeEvent::Warning(warning));
        }
        let published = PublishedMetadata { image: self.published_image.clone(), end };
        self.push_event(KafkaEvent::Published(Box::new(published)));
        self.check_tables_feature(now);
    }

    fn respond_to_command(
        &mut self,
        now: Now,
        id: CommandId,
        result: Result<ControllerResponse, CommandError>,
    ) {
        if self.tables_upgrade.take_if(|upgrade| *upgrade == id).is_some() {
            return;
        }
        if self.registration.is_registration_command(id) {
            let response = result.ok().and_then(|response| response.try_into().ok());
            return self.registration.on_response(now.mono, response);
        }

        let Some(PendingCommand { to, request_body: body }) = self.pending_commands.remove(&id)
        else {
            return;
        };

        match result {
            Ok(reply) => {
                let response = self.continue_kraft_version_upgrade(now, id, &to, reply.into());
                if let Some(response) = response {
                    self.respond(&to, response);
                }
            }
            Err(error) => {
                self.cancel_kraft_version_upgrade(id);
                self.audit_command_error(&to, error);
                self.respond_with_error(now, &to, &body, error);
            }
        }
    }

    /// Responds to a command that the engine has rejected.
    fn respond_with_error(&mut self, now: Now, to: &Responder, body: &Bytes, error: CommandError) {
        let operation =
            to.decode_request(body).and_then(|request| ControllerRequest::try_from(request).ok());
        let Some(operation) = operation else {
            return self.connections.close_connection(to.conn());
        };
        let leader = self.replica.quorum.live_leader(now.mono);
        let response = Response::from(operation.error_response(&command_api_error(error, leader)));
        match error {
            CommandError::NotActive | CommandError::OutcomeUnknown => {
                to.send_not_controller(&response, &mut self.connections);
            }
            _ => to.send_response(&response, &mut self.connections),
        }
    }

    fn on_connection_closed(&mut self, now: Now, conn: ConnId) {
        self.connections.remove_connection(conn);
        self.authenticator.on_closed(conn);
        self.health_checks.on_connection_closed(conn);

        // A change of the quorum continues without its client, and the audit needs its outcome.
        let pending: Vec<u64> = self
            .quorum_requests
            .iter()
            .filter(|(_, to)| to.conn() == conn && !is_audited(to.api()))
            .map(|(token, _)| *token)
            .collect();
        for token in pending {
            self.quorum_requests.remove(&token);
            self.replica.quorum.cancel_request(now, token);
        }
    }
}

impl Node for ControllerNode {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        self.connections.set_time(now.mono);
        self.rejection_quota.set_time(now.mono);

        match input {
            NodeInput::Accepted { conn, peer } => {
                self.authenticator.on_accepted(conn, &peer);
                self.connections.add_connection(conn, peer);
            }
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
        self.connections.set_time(now.mono);
        self.detect_crashes(now.mono);
        self.replica.begin_round(now);
        self.authenticator.logins.respond_to_failed_logins(now.mono, &mut self.connections);
        while self.replica.continue_round(now) {
            self.process_replica_events(now);
        }
        self.take_balancer_outputs();
        self.confirm_health_checks(now);
        self.run_health_scans(now);
        self.send_due_registration(now);
        self.detect_split_brain(now);
        self.report_authorizer_fault(now.mono);

        self.connections.drain_outputs(&mut self.outputs);
        self.replica.quorum.drain_outputs(&mut self.outputs);
        self.registration.pool.drain_outputs(&mut self.outputs);
        self.split_brain.pool.drain_outputs(&mut self.outputs);
    }

    fn poll_event(&mut self) -> Option<KafkaEvent> {
        self.events.pop_front()
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        [
            self.replica.deadline(),
            self.registration.deadline(),
            self.authenticator.logins.deadline(),
            self.health_checks.deadline(),
            self.split_brain.deadline(),
            self.crash_detector.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<KafkaMetrics> {
        Some(self.metrics_at(now, event_loop))
    }
}
