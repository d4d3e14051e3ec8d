//! The clients of a controller: their connections, the checks before a request reaches its handler,
//! and the responses.
//!
//! A request is admitted in these steps:
//!
//! 1. The connection is authenticated.
//! 2. An Envelope is unwrapped, if its sender is a broker. The next steps apply to the client that
//!    the Envelope names.
//! 3. The body is decoded, if it is within the [limits](super::request_limits) of its sender.
//! 4. The audit of the request begins.
//! 5. The sender's permissions on the cluster are checked, and [strangers](super::open_access) are
//!    refused.
//!
//! Only this module charges the quota for rejected requests.

use std::time::Duration;

use bytes::Bytes;
use quorate_broker::__private::unsupported_version_response;
use quorate_controller::__private::{command_api_error, describe_request};
use quorate_controller::{ApiError, RequestContext};
use quorate_engine::CommandError;
use quorate_metadata::authorizer::Principal;
use quorate_node::accepted_connections::{AcceptedConnections, ResponseSlot};
use quorate_node::events::{ConnectionErrorKind, NodeEvent};
use quorate_node::io::{AcceptedPeer, ConnId, Now};
use quorate_node::quorum::restore_observer_id;
use quorate_node::responder::Responder;
use quorate_protocol::codec::{DecodeErrorKind, Message, Reader};
use quorate_protocol::messages::api_properties::is_forwardable;
use quorate_protocol::messages::{ApiKey, EnvelopeRequest, Request, RequestHeader, Response};
use quorate_types::{ErrorCode, KRaftVersion, MonoTime};

use super::audit::{PendingAudits, Rejection};
use super::authentication::Authenticator;
use super::authorization::{Permissions, error_response};
use super::event_queue::EventQueue;
use super::open_access::AccessGuard;
use super::published_state::ControllerView;
use super::request_limits::{MAX_ENTRIES, RejectionQuota, RequestLimits};
use super::{api_versions, caller};
use crate::audit::{Caller, RequestOutcome};

/// The accepted connections, and what the controller knows about the clients on them.
pub(super) struct Clients {
    pub(super) connections: AcceptedConnections,
    pub(super) authenticator: Authenticator,
    pub(super) audits: PendingAudits,
    pub(super) access_guard: Option<AccessGuard>,
    rejection_quota: RejectionQuota,
    /// Until then, a principal that cannot be decoded is not reported again.
    next_principal_warning: MonoTime,
    /// The request in the last frame, with its client, if the frame was authenticated.
    last_request: Option<(ApiKey, Principal)>,
}

/// A request that its sender may make, as far as the permissions on the cluster decide that.
pub(super) struct AdmittedRequest {
    pub(super) to: Responder,
    /// The encoded request without its header.
    pub(super) body: Bytes,
    pub(super) request: Request,
    pub(super) context: RequestContext,
}

/// Connections and responses.
impl Clients {
    pub(super) fn new(authenticator: Authenticator) -> Clients {
        Clients {
            connections: AcceptedConnections::default(),
            authenticator,
            audits: PendingAudits::default(),
            access_guard: None,
            rejection_quota: RejectionQuota::default(),
            next_principal_warning: MonoTime::ZERO,
            last_request: None,
        }
    }

    /// Call it before each input.
    pub(super) fn set_time(&mut self, now: MonoTime) {
        self.connections.set_time(now);
        self.rejection_quota.set_time(now);
    }

    pub(super) fn describe_last_request(&self) -> Option<String> {
        self.last_request.as_ref().map(|(api, client)| describe_request(*api, client))
    }

    /// Sends the responses to failed logins whose delay is over.
    pub(super) fn respond_to_failed_logins(&mut self, now: MonoTime) {
        self.authenticator.logins.respond_to_failed_logins(now, &mut self.connections);
    }

    pub(super) fn on_accepted(&mut self, conn: ConnId, peer: AcceptedPeer) {
        self.authenticator.on_accepted(conn, &peer);
        self.connections.add_connection(conn, peer);
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.connections.remove_connection(conn);
        self.authenticator.on_closed(conn);
    }

    /// Sends the response to a request, and audits it.
    pub(super) fn respond(&mut self, to: &Responder, response: Response, events: &mut EventQueue) {
        to.send_response(&response, &mut self.connections);
        self.finish_request(to, RequestOutcome::Responded(response), events);
    }

    /// Responds to a request with an error for the whole of it, and audits that.
    pub(super) fn respond_with_error(
        &mut self,
        to: &Responder,
        request: Request,
        error: &ApiError,
        events: &mut EventQueue,
    ) {
        self.finish_request(to, RequestOutcome::Failed(error.code), events);
        match error_response(request, error) {
            Some(response) => to.send_response(&response, &mut self.connections),
            None => self.connections.close_connection(to.conn()),
        }
    }

    /// The same for a request that its sender should not have made, which counts against the
    /// sender's quota.
    pub(super) fn reject(
        &mut self,
        to: &Responder,
        request: Request,
        body: &Bytes,
        principal: &Principal,
        error: &ApiError,
        events: &mut EventQueue,
    ) {
        self.rejection_quota.add_rejection(principal, body.len());
        self.respond_with_error(to, request, error, events);
    }

    /// Audits the outcome of a request, and charges the quota if its handler has rejected it. Only
    /// the first call for a request has an effect.
    pub(super) fn finish_request(
        &mut self,
        to: &Responder,
        outcome: RequestOutcome,
        events: &mut EventQueue,
    ) {
        let rejection = self.audits.finish(to, outcome, events);
        self.charge(rejection);
    }

    /// The same for a command that got no response from the engine.
    pub(super) fn finish_failed_command(
        &mut self,
        to: &Responder,
        error: CommandError,
        events: &mut EventQueue,
    ) {
        let rejection = match error {
            CommandError::NotActive => self.audits.discard(to),
            CommandError::OutcomeUnknown => self.audits.finish(to, RequestOutcome::Unknown, events),
            _ => {
                let outcome = RequestOutcome::Failed(command_api_error(error, None).code);
                self.audits.finish(to, outcome, events)
            }
        };
        self.charge(rejection);
    }

    fn charge(&mut self, rejection: Option<Rejection>) {
        if let Some(Rejection { principal, request_bytes }) = rejection {
            self.rejection_quota.add_rejection(&principal, request_bytes);
        }
    }

    /// Closes a connection because of an invalid or unsupported request, and reports it.
    pub(super) fn close_on_invalid_request(
        &mut self,
        conn: ConnId,
        reason: &str,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) {
        let what = format!("closed: invalid request: {reason}");
        events.push(self.invalid_request_event(conn, what, view));
        self.connections.close_connection(conn);
    }

    fn invalid_request_event(
        &self,
        conn: ConnId,
        what: String,
        view: ControllerView<'_>,
    ) -> NodeEvent {
        NodeEvent::Connection {
            listener: self.listener_name(conn, view),
            from: self.host(conn),
            kind: ConnectionErrorKind::InvalidRequest,
            what,
        }
    }

    /// The name of the listener that accepted a connection.
    fn listener_name(&self, conn: ConnId, view: ControllerView<'_>) -> String {
        let name = self.authenticator.listener_name(self.connections.listener_index(conn));
        name.unwrap_or(&view.replica.quorum.config().listener).to_owned()
    }

    fn host(&self, conn: ConnId) -> String {
        caller::format_host(self.connections.client_address(conn)).unwrap_or_default()
    }
}

/// The admission of requests.
impl Clients {
    /// Takes a frame through the [steps](self). Returns `None` if it has been answered, or its
    /// connection closed. A request that cannot be decoded closes its connection, as in Kafka.
    pub(super) fn admit(
        &mut self,
        now: Now,
        conn: ConnId,
        frame: &Bytes,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) -> Option<AdmittedRequest> {
        self.last_request = None;

        let slot = self.connections.begin_request(conn)?;
        let connections = &mut self.connections;
        if !self.authenticator.authenticate_frame(now, slot, frame, view, connections, events) {
            return None;
        }

        let (header, body) = self.read_header(slot, frame, view, events)?;
        let to = Responder::new(slot, &header);
        let context = self.request_context(now, conn, &header, view)?;
        if to.api() == ApiKey::Envelope {
            return self.admit_forwarded(now, &to, &body, context, view, events);
        }

        let permissions = Permissions::new(view, &context);
        let mut request = match self.decode_body(&to, frame.len(), &body, &permissions, events) {
            Ok(request) => request,
            Err((_, reason)) => {
                self.close_on_invalid_request(conn, &reason, view, events);
                return None;
            }
        };

        // This comes first, because the sender needs the permission to use the id.
        restore_observer_id(&mut request, view.replica.quorum.raft().voters());
        let request = self.authorize(&to, &body, request, &permissions, None, events)?;
        Some(AdmittedRequest { to, body, request, context })
    }

    /// Splits a frame into its header and its body, if the controller supports its API and version.
    fn read_header(
        &mut self,
        slot: ResponseSlot,
        frame: &Bytes,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) -> Option<(RequestHeader, Bytes)> {
        let mut reader = Reader::from_shared(frame);
        let header = match RequestHeader::read_from(&mut reader) {
            Ok(header) => header,
            Err(error) => {
                let reason = format!("malformed header: {error}");
                self.close_on_invalid_request(slot.conn(), &reason, view, events);
                return None;
            }
        };

        let api = ApiKey::from_code(header.api_key);
        if api_versions::is_supported_api(view.config(), api, header.api_version) {
            return Some((header, frame.slice(reader.position()..)));
        }

        if api == ApiKey::ApiVersions {
            // The client cannot know the supported versions yet. Every client can read version
            // 0, and learns from it which version to use (KIP-511).
            let to = Responder::new(slot, &header).with_version_0();
            to.send_response(&unsupported_version_response().into(), &mut self.connections);
        } else {
            let reason = format!("{api} version {} is not supported", header.api_version);
            self.close_on_invalid_request(slot.conn(), &reason, view, events);
        }
        None
    }

    /// The context of a request of an accepted connection; `None` if the connection is closed.
    fn request_context(
        &self,
        now: Now,
        conn: ConnId,
        header: &RequestHeader,
        view: ControllerView<'_>,
    ) -> Option<RequestContext> {
        let identity = self.authenticator.identity(conn)?;
        Some(RequestContext {
            principal: identity.principal.clone(),
            is_token_authenticated: identity.is_token_authenticated,
            host: self.host(conn),
            client_id: header.client_id.clone(),
            listener: self.listener_name(conn, view),
            api_version: header.api_version,
            received_at: now.mono,
            is_forwarded: false,
            connection_id: match conn {
                ConnId::Accepted(number) => Some(number),
                ConnId::Outbound(_) => None,
            },
            is_api_authorized: false,
            kraft_version: KRaftVersion::STATIC,
            resolved_hosts: Default::default(),
            request_bytes: 0,
        })
    }

    /// Admits the request in the Envelope of a broker.
    fn admit_forwarded(
        &mut self,
        now: Now,
        to: &Responder,
        body: &Bytes,
        broker: RequestContext,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) -> Option<AdmittedRequest> {
        // An Envelope has no size limit of its own, so that of a denied caller is not decoded.
        let authorized = events.catch_panic(ApiKey::Envelope, |events| {
            Permissions::new(view, &broker).authorize(ApiKey::Envelope).map_err(|denial| {
                self.audits.report_denial(to, &broker, None, &denial, events);
                denial.error
            })
        });
        authorized.flatten().inspect_err(|error| self.reject_envelope(to, error)).ok()?;

        // The inner request shares the frame, so that it counts towards the memory limit while it
        // is queued.
        let mut reader = Reader::from_shared(body).share_all_bytes().with_max_entries(MAX_ENTRIES);
        let envelope = match EnvelopeRequest::decode(to.api_version(), &mut reader) {
            Ok(envelope) => envelope,
            Err(error) => {
                let reason = format!("malformed Envelope: {error}");
                self.close_on_invalid_request(to.conn(), &reason, view, events);
                return None;
            }
        };

        let forwarder = Caller::from(&broker);
        let unwrapped =
            events.catch_panic(ApiKey::Envelope, |_| unwrap_envelope(to, &envelope, broker));
        let (inner, body, context) = match unwrapped.flatten() {
            Ok(unwrapped) => unwrapped,
            Err(error) => {
                if error.code == ErrorCode::PrincipalDeserializationFailure {
                    self.report_undecodable_principal(now, &forwarder, events);
                } else {
                    self.report_invalid_envelope(to.conn(), &error, view, events);
                }
                self.reject_envelope(to, &error);
                return None;
            }
        };

        // An Envelope must not bypass the limits of its client.
        let permissions = Permissions::new(view, &context);
        let decoded = events.catch_panic(ApiKey::Envelope, |events| {
            self.decode_body(&inner, envelope.request_data.len(), &body, &permissions, events)
                .map_err(|(code, reason)| ApiError::new(code, reason))
        });
        let request = match decoded.flatten() {
            Ok(request) => request,
            Err(error) => {
                self.report_invalid_envelope(to.conn(), &error, view, events);
                self.reject_envelope(to, &error);
                return None;
            }
        };

        let request =
            self.authorize(&inner, &body, request, &permissions, Some(forwarder), events)?;
        Some(AdmittedRequest { to: inner, body, request, context })
    }

    fn reject_envelope(&mut self, to: &Responder, error: &ApiError) {
        to.for_invalid_envelope().send_envelope_response(error.code, None, &mut self.connections);
    }

    /// The response to an Envelope has no message, so only the log can show the reason.
    fn report_invalid_envelope(
        &self,
        conn: ConnId,
        error: &ApiError,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) {
        let what = format!("forwarded a request that was rejected with {error}");
        events.push(self.invalid_request_event(conn, what, view));
    }

    /// The broker tells its client only UNKNOWN_SERVER_ERROR, so the operator must find the cause
    /// in this log.
    fn report_undecodable_principal(&mut self, now: Now, broker: &Caller, events: &mut EventQueue) {
        // Every request of such a broker fails in this way.
        if now.mono < self.next_principal_warning {
            return;
        }
        self.next_principal_warning = now.mono + Duration::from_secs(10);

        events.push(NodeEvent::Warning(format!(
            "a request that the broker at {} has forwarded fails, because its principal cannot be decoded; remove \
             principal.builder.class on that broker, or let that class serialize principals as \
             DefaultKafkaPrincipalBuilder does",
            broker.host
        )));
    }

    /// Decodes the `body` of a request of `frame_bytes`, if it is within the limits of its caller.
    ///
    /// # Errors
    /// The error code for the Envelope of a forwarded request, and the reason.
    fn decode_body(
        &mut self,
        to: &Responder,
        frame_bytes: usize,
        body: &[u8],
        permissions: &Permissions<'_>,
        events: &mut EventQueue,
    ) -> Result<Request, (ErrorCode, String)> {
        let api = to.api();
        self.last_request = Some((api, permissions.context.principal.clone()));

        let limits = RequestLimits::new(api, frame_bytes, permissions);
        if frame_bytes > limits.bytes {
            let reason =
                format!("{api} of {frame_bytes} bytes exceeds the limit of {}", limits.bytes);
            return Err((ErrorCode::InvalidRequest, reason));
        }
        self.rejection_quota
            .check(api, frame_bytes, permissions)
            .map_err(|reason| (ErrorCode::InvalidRequest, reason))?;

        // This reader copies. A value that shared the frame would hold it for as long as it stays
        // in the metadata.
        let mut reader = Reader::new(body).with_max_entries(limits.entries);
        let decoded = events
            .catch_panic(api, |_| Request::decode(api, to.api_version(), &mut reader))
            .map_err(|error| (error.code, format!("{api} cannot be decoded")))?;

        decoded.map_err(|error| {
            self.rejection_quota.add_rejection(&permissions.context.principal, frame_bytes);
            match error.kind() {
                DecodeErrorKind::TooManyEntries { .. } => {
                    (ErrorCode::InvalidRequest, format!("{api} has {}; split it", error.kind()))
                }
                _ => (ErrorCode::UnsupportedVersion, format!("malformed {api}: {error}")),
            }
        })
    }

    /// Begins the audit of a request, and rejects the request unless its sender may make it.
    /// `broker` has forwarded it.
    fn authorize(
        &mut self,
        to: &Responder,
        body: &Bytes,
        mut request: Request,
        permissions: &Permissions<'_>,
        broker: Option<Caller>,
        events: &mut EventQueue,
    ) -> Option<Request> {
        self.audits.begin(to, &request, body, permissions, broker.as_ref());

        let authorized = events.catch_panic(to.api(), |events| {
            let mut check = || {
                permissions.authorize(to.api())?;
                permissions.authorize_sender(&mut request)?;
                self.access_guard.as_ref().map_or(Ok(()), |guard| {
                    guard.check_request(&request, permissions.context, permissions.view.image)
                })
            };
            check().map_err(|denial| {
                self.audits.report_denial(to, permissions.context, broker, &denial, events);
                denial.error
            })
        });
        if let Err(error) = authorized.flatten() {
            self.reject(to, request, body, &permissions.context.principal, &error, events);
            return None;
        }
        Some(request)
    }
}

/// The body of the request in an Envelope of `broker`, and the context of its client.
///
/// # Errors
/// The error of the Envelope itself.
fn unwrap_envelope(
    to: &Responder,
    envelope: &EnvelopeRequest,
    broker: RequestContext,
) -> Result<(Responder, Bytes, RequestContext), ApiError> {
    let sent = envelope.request_principal.as_ref();
    let identity = sent
        .and_then(caller::decode_principal)
        .ok_or(ErrorCode::PrincipalDeserializationFailure)?;
    let host = caller::format_host(&envelope.client_host_address).ok_or_else(|| {
        ApiError::new(ErrorCode::InvalidRequest, "the client's address is no IP address")
    })?;

    let data = &envelope.request_data;
    let mut reader = Reader::from_shared(data);
    let header = RequestHeader::read_from(&mut reader).map_err(|error| {
        ApiError::new(ErrorCode::UnsupportedVersion, format!("malformed header: {error}"))
    })?;
    // An Envelope must not reach an API that brokers do not forward.
    if !is_forwardable(header.api_key) {
        let message = format!("{} cannot be forwarded", ApiKey::from_code(header.api_key));
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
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
