//! Requests to a controller: decoding, authorization, and the handler of each API
//! (`ControllerNode::dispatch_request`).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::cache::{FORWARDABLE_API_KEYS, unsupported_version_response};
use quorate_engine::CommandId;
use quorate_kafka::configs::{DescribeConfigsContext, alter_broker_loggers};
use quorate_kafka::{
    ApiError, Command, ControllerRequest, DescribeClusterContext, RequestContext, describe_acls,
    describe_cluster, describe_configs, hosts_to_resolve, list_reassignments, no_authorizer_error,
    not_controller_error,
};
use quorate_node::bootstrap::{NodeStatus, StatusRequest, add_cluster_identity};
use quorate_node::events::{ConnectionErrorKind, NodeEvent};
use quorate_node::io::{ConnId, NodeOutput, Now};
use quorate_node::quorum::RequestInfo;
use quorate_node::responder::Responder;
use quorate_protocol::codec::{Message, Reader};
use quorate_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, DescribeClusterRequest,
    DescribeClusterResponse, DescribeConfigsRequest, DescribeConfigsResponse, EnvelopeRequest,
    IncrementalAlterConfigsRequest, ListPartitionReassignmentsRequest, Request, RequestHeader,
    Response, UpdateFeaturesRequest,
};
use quorate_types::{ErrorCode, KRaftVersion, NodeId, catch_panic};

use super::authorization::error_response;
use super::caller;
use super::request_limits::ENTRIES_MAX;
use super::{ControllerNode, PendingCommand, api_versions};
use crate::audit::{Caller, RequestOutcome};
use crate::health::HealthRequest;

impl ControllerNode {
    /// Handles a request. One that cannot be decoded closes its connection, as in Kafka.
    pub(super) fn handle_request_frame(&mut self, now: Now, conn: ConnId, frame: &Bytes) {
        let Some(slot) = self.connections.begin_request(conn) else {
            return;
        };
        if !self.authenticate_frame(now, slot, frame) {
            return;
        }

        let mut reader = Reader::from_shared(frame);
        let header = match RequestHeader::read_from(&mut reader) {
            Ok(header) => header,
            Err(error) => {
                return self.close_on_invalid_request(conn, &format!("malformed header: {error}"));
            }
        };

        let to = Responder::new(slot, &header);
        let api = ApiKey::from_code(header.api_key);
        if !api_versions::is_supported_api(self.config(), api, header.api_version) {
            return if api == ApiKey::ApiVersions {
                // The client cannot know the supported versions yet. Every client can read version
                // 0, and learns from it which version to use (KIP-511).
                let to = to.with_version_0();
                let response = Response::from(unsupported_version_response());
                to.send_response(&response, &mut self.connections);
            } else {
                let version = header.api_version;
                self.close_on_invalid_request(
                    conn,
                    &format!("{api} version {version} is not supported"),
                );
            };
        }

        let Some(context) = self.request_context(now, conn, &header) else {
            return;
        };
        let body = frame.slice(reader.position()..);
        if api == ApiKey::Envelope {
            return self.handle_envelope(now, &to, &body, context);
        }

        match self.decode_body(&to, frame.len(), &body, &context) {
            Ok(request) => self.handle_request(now, to, body, request, context, None),
            Err((_, reason)) => self.close_on_invalid_request(conn, &reason),
        }
    }

    /// Runs a part of a request that changes no state; a panic fails this request only.
    pub(super) fn catch_panic<T>(
        &mut self,
        api: ApiKey,
        work: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, ApiError> {
        catch_panic(|| work(self)).map_err(|panic| {
            self.counts.metadata_errors += 1;
            self.report_failed_request(api, &panic);
            ErrorCode::UnknownServerError.into()
        })
    }

    /// Rejects a request as a whole.
    fn reject_request(&mut self, to: &Responder, request: Request, error: &ApiError) {
        self.finish_audit(to, RequestOutcome::Failed(error.code));
        match error_response(request, error) {
            Some(response) => to.send_response(&response, &mut self.connections),
            None => self.connections.close_connection(to.conn()),
        }
    }

    /// Closes a connection because of an invalid or unsupported request, and reports it.
    fn close_on_invalid_request(&mut self, conn: ConnId, reason: &str) {
        let address = self.connections.client_address(conn);
        self.push_event(NodeEvent::Connection {
            listener: self.listener_name(conn),
            from: caller::format_host(address).unwrap_or_default(),
            kind: ConnectionErrorKind::InvalidRequest,
            what: format!("closed: invalid request: {reason}"),
        });
        self.connections.close_connection(conn);
    }

    /// The context of a request of an accepted connection; `None` if the connection is closed.
    fn request_context(
        &self,
        now: Now,
        conn: ConnId,
        header: &RequestHeader,
    ) -> Option<RequestContext> {
        let identity = self.authenticator.identity(conn)?;
        let address = self.connections.client_address(conn);
        Some(RequestContext {
            principal: identity.principal.clone(),
            is_token_authenticated: identity.is_token_authenticated,
            host: caller::format_host(address).unwrap_or_default(),
            client_id: header.client_id.clone(),
            listener: self.listener_name(conn),
            ..RequestContext::anonymous(header.api_version, now.mono)
        })
    }

    /// Unwraps a request that a broker forwards.
    fn handle_envelope(&mut self, now: Now, to: &Responder, body: &Bytes, broker: RequestContext) {
        let reject = |node: &mut Self, error: ApiError| {
            to.for_invalid_envelope().send_envelope_response(
                error.code,
                None,
                &mut node.connections,
            );
        };

        // An Envelope has no size limit of its own, so that of a denied caller is not decoded.
        let authorize = |node: &mut Self| node.authorize_and_audit(to, &broker, None);
        if let Err(error) = self.catch_panic(ApiKey::Envelope, authorize).flatten() {
            return reject(self, error);
        }

        // The inner request shares the frame, so that it counts towards the memory limit while it is queued.
        let mut reader = Reader::from_shared(body).share_all_bytes().with_entries_max(ENTRIES_MAX);
        let envelope = match EnvelopeRequest::decode(to.api_version(), &mut reader) {
            Ok(envelope) => envelope,
            Err(error) => {
                let reason = format!("malformed Envelope: {error}");
                return self.close_on_invalid_request(to.conn(), &reason);
            }
        };

        let forwarder = Caller::from(&broker);
        let unwrapped = self.catch_panic(ApiKey::Envelope, |node| {
            let (inner, inner_body, client) = unwrap_envelope(to, &envelope, broker)?;

            // An Envelope must not bypass the limits of its client.
            let decoded =
                node.decode_body(&inner, envelope.request_data.len(), &inner_body, &client);
            let request = decoded.map_err(|(code, _)| code)?;
            Ok((inner, inner_body, request, client))
        });

        match unwrapped.flatten() {
            Ok((inner, inner_body, request, client)) => {
                self.handle_request(now, inner, inner_body, request, client, Some(forwarder))
            }
            Err(error) => {
                if error.code == ErrorCode::PrincipalDeserializationFailure {
                    self.report_undecodable_principal(now, &forwarder);
                }
                reject(self, error);
            }
        }
    }

    /// The broker tells its client only UNKNOWN_SERVER_ERROR, so the operator must find the cause in this log.
    fn report_undecodable_principal(&mut self, now: Now, broker: &Caller) {
        // Every request of such a broker fails in this way.
        if now.mono < self.next_principal_warning {
            return;
        }
        self.next_principal_warning = now.mono + Duration::from_secs(10);

        self.push_event(NodeEvent::Warning(format!(
            "a request that the broker at {} has forwarded fails, because its principal cannot be decoded; remove \
             principal.builder.class on that broker, or let that class serialize principals as \
             DefaultKafkaPrincipalBuilder does",
            broker.host
        )));
    }

    /// Checks whether the client may call the API of a request, and reports a denial.
    fn authorize_and_audit(
        &mut self,
        to: &Responder,
        context: &RequestContext,
        broker: Option<Caller>,
    ) -> Result<(), ApiError> {
        self.authorize(to.api(), context).map_err(|denial| {
            self.audit_denial(to, context, broker, &denial);
            denial.error
        })
    }

    /// Checks what the caller may do on the cluster, then passes the request to its handler. `broker` has forwarded it.
    fn handle_request(
        &mut self,
        now: Now,
        to: Responder,
        body: Bytes,
        mut request: Request,
        context: RequestContext,
        broker: Option<Caller>,
    ) {
        self.begin_audit(&to, &request, &body, &context, broker.as_ref());

        let authorize = |node: &mut Self| {
            node.authorize_and_audit(&to, &context, broker.clone())?;
            node.authorize_sender(&mut request, &context).map_err(|denial| {
                node.audit_denial(&to, &context, broker, &denial);
                denial.error
            })
        };
        match self.catch_panic(to.api(), authorize).flatten() {
            Ok(()) if self.is_from_broker_before_backup(&request) => {
                self.reject_request(&to, request, &ErrorCode::StaleBrokerEpoch.into());
            }
            Ok(()) => {
                self.watch_sender(now.mono, to.conn(), &request, &context);
                self.dispatch_request(now, to, body, request, context);
            }
            Err(error) => {
                self.rejection_quota.add_rejection(&context.principal, body.len());
                self.reject_request(&to, request, &error);
            }
        }
    }

    /// Passes a request to the handler of its API.
    fn dispatch_request(
        &mut self,
        now: Now,
        to: Responder,
        body: Bytes,
        request: Request,
        context: RequestContext,
    ) {
        let has_authorizer = self.config().has_authorizer();
        match request {
            Request::DescribeQuorum(request) => match HealthRequest::from_request(&request) {
                Some(health) => self.handle_health_request(now, to, health, context),
                None => self.submit_quorum_request(now, to, request.into(), context.listener),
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
                self.submit_quorum_request(now, to, request, context.listener);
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
                    describe_acls(node.published_image.acls(), &request)
                });
            }

            // Rejected by every controller, as by Kafka's, which list these APIs too.
            Request::DescribeAcls(_) | Request::CreateAcls(_) | Request::DeleteAcls(_)
                if !has_authorizer =>
            {
                let error = no_authorizer_error(request.key());
                self.reject_request(&to, request, &error);
            }
            Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
                let message = "SaslAuthenticate request received after successful authentication";
                let error = ApiError::new(ErrorCode::IllegalSaslState, message);
                self.rejection_quota.add_rejection(&context.principal, body.len());
                self.reject_request(&to, request, &error);
            }
            Request::DescribeDelegationToken(_) | Request::DescribeUserScramCredentials(_) => {
                self.rejection_quota.add_rejection(&context.principal, body.len());
                self.reject_request(&to, request, &ErrorCode::UnknownServerError.into());
            }

            // Changes of the metadata, on the active controller.
            Request::UpdateFeatures(request) => {
                self.update_features(now, to, body, request, context);
            }
            Request::IncrementalAlterConfigs(request) => {
                self.alter_configs(to, body, request, context);
            }
            request => match ControllerRequest::try_from(request) {
                Ok(operation) => {
                    let id = CommandId(self.next_request_id());
                    self.submit_operation(id, to, body, operation, context);
                }
                Err(_) => {
                    let api = to.api();
                    self.finish_audit(&to, RequestOutcome::Failed(ErrorCode::UnsupportedVersion));
                    self.close_on_invalid_request(to.conn(), &format!("{api} is not supported"));
                }
            },
        }
    }

    /// Passes a request to Raft, which responds later.
    fn submit_quorum_request(
        &mut self,
        now: Now,
        to: Responder,
        request: Request,
        listener: String,
    ) {
        self.report_fetcher_registration(&request);
        let token = self.next_request_id();
        let info = RequestInfo { token, version: to.api_version(), listener };
        self.quorum_requests.insert(token, to);
        self.replica.quorum.handle_request(now, info, request);
    }

    /// Responds with what `handler` returns; a panic in it fails this request only.
    fn respond_with<R: Into<Response>>(
        &mut self,
        to: &Responder,
        body: &Bytes,
        handler: impl FnOnce(&Self) -> R,
    ) {
        match self.catch_panic(to.api(), |node| handler(node).into()) {
            Ok(response) => self.respond(to, response),
            Err(error) => match to.decode_request(body) {
                Some(request) => self.reject_request(to, request, &error),
                None => self.connections.close_connection(to.conn()),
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
        let id = CommandId(self.next_request_id());
        match self.begin_kraft_version_upgrade(now, id, &mut request) {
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
        let response = self.catch_panic(to.api(), |node| {
            let authorizer =
                node.replica.engine.controller().authorizer_for(&node.published_image, &context);
            alter_broker_loggers(node.config(), &request, &authorizer)
        });
        match response {
            Ok(Some(response)) => self.respond(&to, response.into()),
            Ok(None) => {
                let id = CommandId(self.next_request_id());
                self.submit_operation(id, to, body, request.into(), context);
            }
            Err(error) => self.reject_request(&to, request.into(), &error),
        }
    }

    /// Submits a change of the metadata to the engine.
    fn submit_operation(
        &mut self,
        id: CommandId,
        to: Responder,
        body: Bytes,
        operation: ControllerRequest,
        mut context: RequestContext,
    ) {
        if let Some(response) = operation.response_if_empty() {
            return self.respond(&to, response.into());
        }

        context.request_bytes = body.len();
        context.kraft_version = self.replica.quorum.raft().kraft_version();
        context.voters = self.voter_ids();
        let command = Command { context, request: operation };
        self.pending_commands.insert(id, PendingCommand { to, request_body: body });

        let hosts = match &command.request {
            ControllerRequest::AlterClientQuotas(request) if self.is_active() => {
                hosts_to_resolve(request)
            }
            _ => BTreeSet::new(),
        };
        if hosts.is_empty() {
            return self.submit_command(id, command);
        }

        self.resolving_commands.insert(id, command);
        let lookup = id.0;
        self.outputs.push_back(NodeOutput::Resolve { lookup, hosts });
    }

    /// Submits a command after the lookup of its host names.
    pub(super) fn on_hosts_resolved(&mut self, id: CommandId, hosts: BTreeSet<String>) {
        if let Some(mut command) = self.resolving_commands.remove(&id) {
            command.context.resolved_hosts = hosts;
            self.submit_command(id, command);
        }
    }

    fn submit_command(&mut self, id: CommandId, command: Command) {
        let (priority, expires) = (command.priority(), command.queue_deadline(self.config()));

        // A successor starts the worker's session without knowing of this renewal. It must not be active yet.
        if command.renews_lease() {
            self.replica.require_confirmation(id);
        }
        self.replica.submit(id, priority, command, expires);
    }

    /// The voters of the quorum.
    pub(super) fn voter_ids(&self) -> Vec<NodeId> {
        self.replica.quorum.raft().voters().ids().collect()
    }

    /// The name of the listener that accepted a connection.
    fn listener_name(&self, conn: ConnId) -> String {
        let name = self.authenticator.listener_name(self.connections.listener_index(conn));
        name.unwrap_or(&self.replica.quorum.config().listener).to_owned()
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
            &self.published_image,
            self.last_feature_change,
            self.replica.quorum.raft().kraft_version(),
        );

        let cluster_id = &self.replica.quorum.config().cluster_id;
        let is_login_pending = self.authenticator.logins.is_pending(conn);
        add_cluster_identity(request, &mut response, Some(cluster_id), is_login_pending);

        if let Some((status, listener)) = &self.status
            && *listener == *context.listener
            && StatusRequest::from_request(request).is_some()
            && self.can_read_status(conn, context)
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
        let image = &self.published_image;
        let describe = DescribeClusterContext {
            image,
            cluster_id: &self.config().cluster_id,
            listener: &context.listener,
            leader: self.replica.quorum.live_leader(now.mono),
            authorizer: self.replica.engine.controller().authorizer_for(image, context),
        };
        describe_cluster(&describe, request, context.api_version)
    }

    fn describe_configs(
        &self,
        request: &DescribeConfigsRequest,
        context: &RequestContext,
    ) -> DescribeConfigsResponse {
        let (image, config) = (&self.published_image, self.config());
        let describe = DescribeConfigsContext {
            image,
            node_id: config.node_id,
            static_configs: &config.static_configs,
            described_settings: &config.described_settings,
            topic_config_keys: config.plugins.topic_config_keys(),
            loggers: config.loggers.as_deref(),
            authorizer: self.replica.engine.controller().authorizer_for(image, context),
        };
        describe_configs(&describe, request)
    }

    /// Only the active controller lists reassignments, although any could.
    fn list_reassignments(&self, now: Now, request: ListPartitionReassignmentsRequest) -> Response {
        let operation = ControllerRequest::from(request);
        if let Some(response) = operation.response_if_empty() {
            return response.into();
        }
        match &operation {
            ControllerRequest::ListPartitionReassignments(request) if self.is_active() => {
                list_reassignments(&self.published_image, request).into()
            }
            _ => {
                let error = not_controller_error(self.replica.quorum.live_leader(now.mono));
                operation.error_response(&error).into()
            }
        }
    }
}

/// The body of the request in an Envelope of `broker`, and the context of its client.
///
/// # Errors
/// The error code of the Envelope itself.
fn unwrap_envelope(
    to: &Responder,
    envelope: &EnvelopeRequest,
    broker: RequestContext,
) -> Result<(Responder, Bytes, RequestContext), ErrorCode> {
    let sent = envelope.request_principal.as_ref();
    let identity = sent
        .and_then(caller::decode_principal)
        .ok_or(ErrorCode::PrincipalDeserializationFailure)?;
    let host =
        caller::format_host(&envelope.client_host_address).ok_or(ErrorCode::InvalidRequest)?;

    let data = &envelope.request_data;
    let mut reader = Reader::from_shared(data);
    let header =
        RequestHeader::read_from(&mut reader).map_err(|_| ErrorCode::UnsupportedVersion)?;
    // An Envelope must not reach an API that brokers do not forward.
    if !FORWARDABLE_API_KEYS.contains(&header.api_key) {
        return Err(ErrorCode::InvalidRequest);
    }
    let body = data.slice(reader.position()..);

    let client = RequestContext {
        principal: identity.principal,
        is_token_authenticated: identity.is_token_authenticated,
        is_forwarded: true,
        host,
        client_id: header.client_id.clone(),
        api_version: header.api_version,
        ..broker
    };
    Ok((to.for_enveloped_request(&header), body, client))
}

/// Whether the quorum is known to be dynamic. A static one would count an empty directory as the voter with its id.
fn can_be_joined(status: &NodeStatus, version: KRaftVersion) -> bool {
    version > KRaftVersion::STATIC
        || status.bootstrap().is_some_and(|it| !it.initial_voters.is_empty())
}
