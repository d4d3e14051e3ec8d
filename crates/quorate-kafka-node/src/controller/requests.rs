//! The handler of each API of a controller (`ControllerNode::dispatch_request`), and the responses
//! of Raft and the engine.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_controller::__private::{
    DescribeClusterContext, DescribeConfigsContext, alter_broker_loggers, command_api_error,
    describe_acls, describe_cluster, describe_configs, error_response, hosts_to_resolve,
    no_authorizer_error, not_controller_error, queue_deadline, response_if_empty,
};
use quorate_controller::replication::list_reassignments;
use quorate_controller::{ApiError, ControllerCommand, RequestContext};
use quorate_engine::{CommandError, CommandId};
use quorate_metadata::AclOperation;
use quorate_node::bootstrap::{NodeStatus, StatusRequest, add_cluster_identity};
use quorate_node::io::{ConnId, NodeOutput, Now};
use quorate_node::quorum::RequestInfo;
use quorate_node::responder::Responder;
use quorate_protocol::extensions::{
    AcceptsRedaction, ConfirmedRead, Extension, RegisteredControllers,
};
use quorate_protocol::messages::api_properties::{ControllerRoute, api_properties};
use quorate_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, DescribeClusterRequest, DescribeClusterResponse,
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, Request, Response,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use quorate_types::{ErrorCode, KRaftVersion, NodeId, catch_panic};

use super::authorization::Permissions;
use super::clients::AdmittedRequest;
use super::confirmed_reads::read_topics;
use super::node_permissions::{fetching_replica, may_follow_metadata, may_read_secrets};
use super::pending_requests::PendingCommand;
use super::recovered_brokers::{broker_from_before_backup, report_fetcher_registration};
use super::redaction::redact;
use super::{ControllerNode, api_versions};
use crate::audit::RequestOutcome;
use crate::health::HealthRequest;

impl ControllerNode {
    /// Handles a frame of an accepted connection.
    pub(super) fn handle_request_frame(&mut self, now: Now, conn: ConnId, frame: &Bytes) {
        let view = self.published.view(&self.replica);
        let Some(admitted) = self.clients.admit(now, conn, frame, view, &mut self.events) else {
            return;
        };

        if let Some(broker) = broker_from_before_backup(&self.replica.quorum, &admitted.request) {
            let message = "the broker registered before the recovery from a backup; restart it";
            let error = ApiError::new(ErrorCode::StaleBrokerEpoch, message);
            if let Some(soft) = self.replica.engine.soft_state_mut() {
                soft.managers.rejections.record(now.mono, admitted.to.api(), broker, error.clone());
            }
            return self.respond_with_error(&admitted.to, admitted.request, &error);
        }

        self.crash_detector.watch_sender(now.mono, &admitted, view, &mut self.events);
        let handover = self.reachability.on_request(now.mono, &admitted, view, &mut self.events);
        if let Some((successor, reason)) = handover {
            self.replica.quorum.hand_over(now, successor, &reason);
        }
        self.report_metadata_fetch(now, &admitted.request);

        // An excerpt shows what a router can fetch.
        if ConfirmedRead::from_request(&admitted.request).is_some()
            && may_follow_metadata(&self.view().authorizer_for(&admitted.context))
            && let Some(read) = self.replica.quorum.begin_linearizable_read(now)
        {
            return self.confirmed_reads.push(read, admitted);
        }
        self.dispatch_request(now, admitted);
    }

    /// Handles one request that has waited for a confirmation. An excerpt can take milliseconds, so
    /// the others wait for later rounds.
    pub(super) fn serve_confirmed_read(&mut self, now: Now) {
        let published_end = self.replica.engine.stable_end();
        let Some((admitted, is_confirmed)) = self.confirmed_reads.pop_ready(published_end) else {
            return;
        };

        match (&admitted.request, ConfirmedRead::from_request(&admitted.request)) {
            (Request::DescribeCluster(request), Some(read)) if is_confirmed => {
                self.respond_with(&admitted.to, &admitted.body, |node| {
                    let mut response = node.describe_cluster(now, request, &admitted.context);
                    if let Some(field) = read_topics(&node.published.image, &read.topics) {
                        field.add_to(&mut response.unknown_tags);
                    }
                    response
                });
            }
            (Request::Fetch(_), _) if is_confirmed => {
                let AdmittedRequest { to, request, context, .. } = admitted;
                let token = self.submit_quorum_request(now, to, request, context);
                self.pending.confirmed_requests.insert(token);
            }
            _ => self.dispatch_request(now, admitted),
        }

        // No deadline would wake an idle node for Raft's response.
        while self.replica.continue_round(now) {
            self.process_replica_events(now);
        }
    }

    /// Tells the active controller which broker fetches. The replica id has been authorized with
    /// the request, and needs the same permission as that broker's heartbeats.
    fn report_metadata_fetch(&mut self, now: Now, request: &Request) {
        let fetcher = match request {
            Request::Fetch(fetch) => fetching_replica(fetch),
            Request::FetchSnapshot(fetch) => NodeId::from_wire(fetch.replica_id),
            _ => None,
        };

        // The controller of a combined node fetches with the same id, whatever its broker does.
        if let Some(id) = fetcher
            && !self.replica.quorum.raft().voters().contains_id(id)
            && let Some(soft) = self.replica.engine.soft_state_mut()
        {
            soft.managers.on_metadata_fetch(&self.published.image, id, now.mono);
        }
    }

    /// Passes a request to the handler of its API.
    fn dispatch_request(&mut self, now: Now, admitted: AdmittedRequest) {
        let AdmittedRequest { to, body, request, context } = admitted;
        let has_authorizer = self.config().has_authorizer();
        match request {
            Request::DescribeQuorum(request) => match HealthRequest::from_request(&request) {
                Some(health) => {
                    let (checks, mut node) = self.health_checks();
                    checks.handle_request(now, to, health, context, &mut node);
                }
                None => {
                    self.submit_quorum_request(now, to, request.into(), context);
                }
            },

            // Raft.
            Request::Vote(_)
            | Request::BeginQuorumEpoch(_)
            | Request::EndQuorumEpoch(_)
            | Request::Fetch(_)
            | Request::FetchSnapshot(_)
            | Request::TransferLeader(_)
            | Request::AddRaftVoter(_)
            | Request::RemoveRaftVoter(_)
            | Request::UpdateRaftVoter(_) => {
                self.submit_quorum_request(now, to, request, context);
            }

            // Reads of the published metadata, on any controller.
            Request::ApiVersions(request) => {
                self.respond_with(&to, &body, |node| {
                    node.api_versions(to.conn(), &request, &context)
                });
            }
            Request::DescribeCluster(request) => {
                self.respond_with(&to, &body, |node| {
                    node.describe_cluster(now, &request, &context)
                });
            }
            Request::DescribeConfigs(request) => {
                self.respond_with(&to, &body, |node| node.describe_configs(&request, &context));
            }
            Request::ListPartitionReassignments(request) => {
                self.respond_with(&to, &body, |node| node.list_reassignments(now, request));
            }
            Request::DescribeAcls(request) if has_authorizer => {
                self.respond_with(&to, &body, |node| {
                    describe_acls(node.published.image.acls(), &request)
                });
            }

            // Rejected by every controller, as by Kafka's, which list these APIs too.
            Request::DescribeAcls(_) | Request::CreateAcls(_) | Request::DeleteAcls(_)
                if !has_authorizer =>
            {
                let error = no_authorizer_error(request.key());
                self.respond_with_error(&to, request, &error);
            }
            Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
                let message = "SaslAuthenticate request received after successful authentication";
                let error = ApiError::new(ErrorCode::IllegalSaslState, message);
                self.clients.reject(
                    &to,
                    request,
                    &body,
                    &context.principal,
                    &error,
                    &mut self.events,
                );
            }
            Request::DescribeDelegationToken(_) | Request::DescribeUserScramCredentials(_) => {
                let error = ErrorCode::UnknownServerError.into();
                self.clients.reject(
                    &to,
                    request,
                    &body,
                    &context.principal,
                    &error,
                    &mut self.events,
                );
            }

            // Changes of the metadata, on the active controller.
            Request::UpdateFeatures(request) => {
                self.update_features(now, to, body, request, context);
            }
            Request::IncrementalAlterConfigs(request) => {
                self.alter_configs(to, body, request, context);
            }
            operation
                if api_properties(operation.key()).controller == Some(ControllerRoute::Command) =>
            {
                let id = CommandId(self.pending.next_id());
                self.submit_operation(id, to, body, operation, context);
            }
            _ => {
                let outcome = RequestOutcome::Failed(ErrorCode::UnsupportedVersion);
                self.clients.finish_request(&to, outcome, &mut self.events);

                let reason = format!("{} is not supported", to.api());
                let view = self.published.view(&self.replica);
                self.clients.close_on_invalid_request(to.conn(), &reason, view, &mut self.events);
            }
        }
    }

    /// Passes a request to Raft, which responds later. Returns the token of the response.
    fn submit_quorum_request(
        &mut self,
        now: Now,
        to: Responder,
        request: Request,
        context: RequestContext,
    ) -> u64 {
        report_fetcher_registration(&mut self.replica.quorum, &self.published.image, &request);
        let token = self.pending.next_id();
        if AcceptsRedaction::is_in(&request)
            && !may_read_secrets(&self.view().authorizer_for(&context))
        {
            self.pending.redacted_requests.insert(token);
        }

        let listener = context.listener;
        let info = RequestInfo { token, conn: to.conn(), version: to.api_version(), listener };
        self.pending.quorum_requests.insert(token, to);
        self.replica.quorum.handle_request(now, info, request);
        token
    }

    /// Responds with what `handler` returns; a panic in it fails this request only.
    fn respond_with<R: Into<Response>>(
        &mut self,
        to: &Responder,
        body: &Bytes,
        handler: impl FnOnce(&Self) -> R,
    ) {
        match self.read(to, |node| handler(node).into()) {
            Ok(response) => self.respond(to, response),
            Err(error) => match to.decode_request(body) {
                Some(request) => self.respond_with_error(to, request, &error),
                None => self.clients.connections.close_connection(to.conn()),
            },
        }
    }

    /// Submits an update of features. Raft handles `kraft.version`.
    fn update_features(
        &mut self,
        now: Now,
        to: Responder,
        body: Bytes,
        mut request: UpdateFeaturesRequest,
        context: RequestContext,
    ) {
        let id = CommandId(self.pending.next_id());
        match self.kraft_version_upgrades.begin(now, id, &mut request, &mut self.replica) {
            Ok(()) => self.submit_operation(id, to, body, request.into(), context),
            Err(response) => self.respond(&to, response.into()),
        }
    }

    /// Sets the levels of this node's loggers, or submits the changes of other configurations.
    fn alter_configs(
        &mut self,
        to: Responder,
        body: Bytes,
        request: IncrementalAlterConfigsRequest,
        context: RequestContext,
    ) {
        let response = self.read(&to, |node| {
            let authorizer = node.view().authorizer_for(&context);
            alter_broker_loggers(node.replica.engine.controller(), &request, &authorizer)
        });
        match response {
            Ok(Some(response)) => self.respond(&to, response.into()),
            Ok(None) => {
                let id = CommandId(self.pending.next_id());
                self.submit_operation(id, to, body, request.into(), context);
            }
            Err(error) => self.respond_with_error(&to, request.into(), &error),
        }
    }

    /// Submits a change of the metadata to the engine.
    fn submit_operation(
        &mut self,
        id: CommandId,
        to: Responder,
        body: Bytes,
        operation: Request,
        mut context: RequestContext,
    ) {
        if let Some(response) = response_if_empty(&operation) {
            return self.respond(&to, response);
        }

        tracing::debug!(
            target: "quorate.requests",
            step = "received",
            command = id.0,
            request = %to.api(),
            correlation_id = to.correlation_id(),
            "{} from {} as command {}",
            to.api(),
            context.host,
            id.0
        );

        context.request_bytes = body.len();
        context.kraft_version = self.replica.quorum.raft().kraft_version();
        context.is_api_authorized = true;
        let command = ControllerCommand { context, request: operation };
        self.pending.commands.insert(id, PendingCommand { to, request_body: body });

        let hosts = match &command.request {
            Request::AlterClientQuotas(request) if self.is_active() => hosts_to_resolve(request),
            _ => BTreeSet::new(),
        };
        let is_resolving = !hosts.is_empty();
        if is_resolving {
            self.outputs.push_back(NodeOutput::Resolve { lookup: id.0, hosts });
        }
        if let Some(command) = self.pending.delay_if_needed(id, command, is_resolving) {
            self.submit_command(id, command);
        }
    }

    /// Submits the commands that have waited for this lookup of host names.
    pub(super) fn on_hosts_resolved(&mut self, id: CommandId, hosts: BTreeSet<String>) {
        for (id, command) in self.pending.on_hosts_resolved(id, hosts) {
            self.submit_command(id, command);
        }
    }

    fn submit_command(&mut self, id: CommandId, command: ControllerCommand) {
        let priority = command.priority();
        let expires = queue_deadline(&command, self.config());
        self.replica.engine.submit(id, priority, command, expires);
    }

    /// Handles the response of the engine to a command.
    pub(super) fn respond_to_command(
        &mut self,
        now: Now,
        id: CommandId,
        result: Result<Response, CommandError>,
    ) {
        if self.registration.is_registration_command(id) {
            let response = result.ok().and_then(|response| response.try_into().ok());
            return self.registration.on_response(now.mono, response);
        }

        let Some(PendingCommand { to, request_body: body }) = self.pending.commands.remove(&id)
        else {
            return;
        };

        tracing::debug!(
            target: "quorate.requests",
            step = "answered",
            command = id.0,
            request = %to.api(),
            correlation_id = to.correlation_id(),
            "{} (command {})",
            to.api(),
            id.0
        );

        match result {
            Ok(reply) => {
                let upgrades = &mut self.kraft_version_upgrades;
                match upgrades.on_engine_response(now, id, &to, reply, &mut self.replica) {
                    Ok(Some(response)) => self.respond(&to, response),
                    Ok(None) => {}
                    Err(response) => {
                        // The response is an error, although the other features of the request are
                        // committed.
                        self.clients.finish_request(&to, RequestOutcome::Unknown, &mut self.events);
                        self.respond(&to, response.into());
                    }
                }
            }
            Err(error) => {
                self.kraft_version_upgrades.cancel(id);
                self.clients.finish_failed_command(&to, error, &mut self.events);
                self.respond_with_command_error(now, &to, &body, error);
            }
        }
    }

    /// Responds to a command that the engine has rejected.
    fn respond_with_command_error(
        &mut self,
        now: Now,
        to: &Responder,
        body: &Bytes,
        error: CommandError,
    ) {
        let api_error = command_api_error(error, self.replica.quorum.live_leader(now.mono));
        let response =
            to.decode_request(body).and_then(|request| error_response(&request, &api_error));
        let Some(response) = response else {
            return self.clients.connections.close_connection(to.conn());
        };

        match error {
            CommandError::NotActive | CommandError::OutcomeUnknown => {
                to.send_not_controller(&response, &mut self.clients.connections);
            }
            _ => to.send_response(&response, &mut self.clients.connections),
        }
    }

    /// Handles the response of Raft to a request.
    pub(super) fn respond_to_quorum_request(&mut self, token: u64, mut response: Response) {
        if self.pending.redacted_requests.remove(&token) {
            redact(&mut response);
        }
        if self.pending.confirmed_requests.remove(&token)
            && let Response::Fetch(fetch) = &mut response
        {
            ConfirmedRead::default().add_to(&mut fetch.unknown_tags);
        }
        if let Some(to) = self.pending.quorum_requests.remove(&token) {
            to.send_response(&response, &mut self.clients.connections);
            let log_end = self.replica.quorum.raft().log_end();
            self.clients.audits.on_quorum_response(&to, response, log_end, &mut self.events);
        }
    }

    /// The leadership has changed, so the pending upgrades of `kraft.version` may or may not be
    /// committed.
    pub(super) fn fail_kraft_version_upgrades(&mut self, now: Now) {
        for to in self.kraft_version_upgrades.take_uncommitted() {
            let error = not_controller_error(self.replica.quorum.live_leader(now.mono));
            let response = Response::from(UpdateFeaturesResponse {
                error_code: error.code,
                error_message: error.message,
                ..Default::default()
            });
            to.send_not_controller(&response, &mut self.clients.connections);
            self.clients.finish_request(&to, RequestOutcome::Unknown, &mut self.events);
        }
    }

    /// Audits a command whose response is not sent, because its records may or may not be
    /// committed.
    pub(super) fn audit_uncommitted_response(&mut self, id: CommandId, response: Response) {
        if let Some(PendingCommand { to, .. }) = self.pending.commands.get(&id) {
            self.clients.audits.set_uncommitted(to);
            self.clients.finish_request(to, RequestOutcome::Responded(response), &mut self.events);
        }
    }

    /// The node stops, so it will not learn the outcome of the pending requests.
    pub(super) fn audit_abandoned_requests(&mut self) {
        self.clients.audits.on_leader_changed(&mut self.events);

        let responses = self.replica.engine.pending_responses();
        for (id, response) in
            responses.map(|(id, response)| (id, response.clone())).collect::<Vec<_>>()
        {
            self.audit_uncommitted_response(id, response);
        }

        let has_paused_commands = self.replica.engine.paused_job_count() > 0;
        self.clients.audits.abandon_all(has_paused_commands, &mut self.events);
    }

    pub(super) fn respond(&mut self, to: &Responder, response: Response) {
        self.clients.respond(to, response, &mut self.events);
    }

    fn respond_with_error(&mut self, to: &Responder, request: Request, error: &ApiError) {
        self.clients.respond_with_error(to, request, error, &mut self.events);
    }

    /// Runs a handler that changes no state; a panic in it fails this request only.
    fn read<T>(&mut self, to: &Responder, handler: impl FnOnce(&Self) -> T) -> Result<T, ApiError> {
        catch_panic(|| handler(self)).map_err(|panic| self.events.report_panic(to.api(), &panic))
    }

    fn api_versions(
        &self,
        conn: ConnId,
        request: &ApiVersionsRequest,
        context: &RequestContext,
    ) -> ApiVersionsResponse {
        let mut response = api_versions::api_versions_response(
            request,
            context.api_version,
            self.config(),
            &self.published.image,
            self.published.last_feature_change,
            self.replica.quorum.raft().kraft_version(),
        );

        let cluster_id = &self.replica.quorum.config().cluster_id;
        let is_login_pending = self.clients.authenticator.logins.is_pending(conn);
        add_cluster_identity(request, &mut response, Some(cluster_id), is_login_pending);

        if let Some((status, listener)) = &self.status
            && *listener == *context.listener
            && StatusRequest::from_request(request).is_some()
            && !is_login_pending
            && Permissions::new(self.view(), context).can_read_status()
            && can_be_joined(status, self.replica.quorum.raft().kraft_version())
        {
            status.add_to_response(&mut response);
        }
        response
    }

    fn describe_cluster(
        &self,
        now: Now,
        request: &DescribeClusterRequest,
        context: &RequestContext,
    ) -> DescribeClusterResponse {
        let image = &self.published.image;
        let describe = DescribeClusterContext {
            image,
            cluster_id: &self.replica.quorum.config().cluster_id,
            listener: &context.listener,
            leader: self.replica.quorum.live_leader(now.mono),
            authorizer: self.view().authorizer_for(context),
        };
        let mut response = describe_cluster(&describe, request, context.api_version);

        // A voter with an empty log asks whether it has run before.
        if RegisteredControllers::find_in(&request.unknown_tags).is_some()
            && describe.authorizer.allows_cluster(AclOperation::CLUSTER_ACTION)
        {
            let mut registered = self.voter_history.registered.clone();
            registered.extend(image.controllers().map(|controller| controller.id));
            let ids = registered.iter().map(|id| id.0).collect();
            RegisteredControllers { ids, ..Default::default() }.add_to(&mut response.unknown_tags);
            response.cluster_id = describe.cluster_id.to_owned();
        }
        response
    }

    fn describe_configs(
        &self,
        request: &DescribeConfigsRequest,
        context: &RequestContext,
    ) -> DescribeConfigsResponse {
        let image = &self.published.image;
        let config = self.config();
        let describe = DescribeConfigsContext {
            image,
            node_id: self.replica.quorum.raft().id(),
            is_broker: false,
            static_configs: &config.static_configs,
            described_settings: &config.described_settings,
            topic_config_keys: config.plugins.topic_config_keys(),
            loggers: config.loggers.as_deref(),
            authorizer: self.view().authorizer_for(context),
        };
        describe_configs(&describe, request)
    }

    /// Only the active controller lists reassignments, although any could.
    fn list_reassignments(&self, now: Now, request: ListPartitionReassignmentsRequest) -> Response {
        let operation = Request::from(request);
        if let Some(response) = response_if_empty(&operation) {
            return response;
        }
        match &operation {
            Request::ListPartitionReassignments(request) if self.is_active() => {
                list_reassignments(&self.published.image, request).into()
            }
            _ => {
                let error = not_controller_error(self.replica.quorum.live_leader(now.mono));
                Response::from(ListPartitionReassignmentsResponse {
                    error_code: error.code,
                    error_message: error.message,
                    ..Default::default()
                })
            }
        }
    }
}

/// Whether the quorum is known to be dynamic. A static one would count an empty directory as the
/// voter with its id.
fn can_be_joined(status: &NodeStatus, version: KRaftVersion) -> bool {
    version > KRaftVersion::STATIC
        || status.bootstrap().is_some_and(|bootstrap| !bootstrap.initial_voters.is_empty())
}
