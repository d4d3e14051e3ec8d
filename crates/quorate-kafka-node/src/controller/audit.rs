//! Follows each administrative request from its arrival to its outcome, and reports it as an
//! [`AuditEvent`].
//!
//! The outcome does not depend on the client's connection, so it is reported also if the client has
//! disconnected.
//!
//! An unknown result counts as a change, and changes have no rate limit. So it must not stand in
//! for a denial: if a response is never sent, its rejections are still reported as such, and only
//! its changes as unknown.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_controller::__private::required_cluster_operation;
use quorate_controller::RequestContext;
use quorate_metadata::authorizer::Principal;
use quorate_node::accepted_connections::ResponseSlot;
use quorate_node::responder::Responder;
use quorate_protocol::messages::{ApiKey, Request, Response};
use quorate_raft::rpc::VoterChangeResponse;
use quorate_types::{ErrorCode, Offset};

use super::authorization::{Denial, Permissions};
use super::event_queue::EventQueue;
use crate::audit::{AuditEvent, Caller, RequestOutcome, is_administrative};
use crate::events::KafkaEvent;

/// The requests whose outcome is not known yet.
#[derive(Debug, Default)]
pub(super) struct PendingAudits {
    waiting_for_response: BTreeMap<ResponseSlot, PendingAudit>,
    /// Requests that were acknowledged before their commit, with the end of their records.
    waiting_for_commit: Vec<(Offset, Box<AuditEvent>, Response)>,
    /// Whether the node has stopped, and the remaining requests have yet to be reported.
    pub(super) is_abandoning: bool,
}

#[derive(Debug)]
struct PendingAudit {
    event: Box<AuditEvent>,
    /// Whether the client has asked for a response before the commit, as a controller does that
    /// adds itself.
    is_acknowledged_early: bool,
    /// The size of the request, if its permissions are checked for each resource. A rejection
    /// counts against a quota then.
    restricted_bytes: Option<usize>,
}

/// Whether the handler of a read checks permissions, so that its response can contain denials.
fn has_checked_resources(api: ApiKey) -> bool {
    matches!(api, ApiKey::DescribeConfigs | ApiKey::DescribeCluster)
}

/// Whether the responses of an API are audited.
pub(super) fn is_audited(api: ApiKey) -> bool {
    is_administrative(api) || has_checked_resources(api)
}

/// A request of a client with restricted permissions that was denied or has changed nothing.
pub(super) struct Rejection {
    pub(super) principal: Principal,
    pub(super) request_bytes: usize,
}

impl PendingAudits {
    /// Starts to follow a request, if it is audited. `broker` has forwarded it.
    pub(super) fn begin(
        &mut self,
        to: &Responder,
        request: &Request,
        body: &Bytes,
        permissions: &Permissions<'_>,
        broker: Option<&Caller>,
    ) {
        let api = request.key();
        if !is_audited(api) {
            return;
        }

        let view = permissions.view;
        let mut event = Box::new(AuditEvent::new(api, permissions.context, broker.cloned()));
        if is_administrative(api) {
            event.set_request(request, body, view.image, view.replica.engine.soft_state());
        }

        let is_acknowledged_early =
            matches!(request, Request::AddRaftVoter(request) if !request.ack_when_committed);
        let is_restricted =
            required_cluster_operation(api).is_none() && !permissions.is_allowed_as_a_whole(api);
        let restricted_bytes = is_restricted.then_some(body.len());
        let pending = PendingAudit { event, is_acknowledged_early, restricted_bytes };
        self.waiting_for_response.insert(to.slot(), pending);
    }

    /// Reports the outcome of a request. Only the first call for a request has an effect.
    #[must_use]
    pub(super) fn finish(
        &mut self,
        to: &Responder,
        outcome: RequestOutcome,
        events: &mut EventQueue,
    ) -> Option<Rejection> {
        let mut pending = self.take(to)?;
        let describes_nothing = matches!(&outcome, RequestOutcome::Responded(Response::DescribeConfigs(response))
            if response.results.iter().all(|result| !result.error_code.is_none()));
        let is_reported = pending.event.set_outcome(outcome);

        // A caller without permissions can also get other errors than denials, such as for
        // duplicates or a timeout.
        let event = &pending.event;
        let is_rejected = event.has_denials()
            || describes_nothing
            || (is_administrative(event.api) && !event.has_changes());
        let rejection = if is_rejected { pending.rejection() } else { None };

        if is_reported {
            events.push(KafkaEvent::Audit(pending.event));
        }
        rejection
    }

    /// Forgets a request without a report, because this controller is not active.
    #[must_use]
    pub(super) fn discard(&mut self, to: &Responder) -> Option<Rejection> {
        self.take(to)?.rejection()
    }

    /// Reports a request of any API that is denied as a whole.
    pub(super) fn report_denial(
        &mut self,
        to: &Responder,
        context: &RequestContext,
        broker: Option<Caller>,
        denial: &Denial,
        events: &mut EventQueue,
    ) {
        let event = match self.take(to) {
            Some(pending) => pending.event,
            None => Box::new(AuditEvent::new(to.api(), context, broker)),
        };
        let outcome =
            RequestOutcome::Denied { error: denial.error.code, reason: denial.reason.clone() };
        report(event, outcome, events);
    }

    /// The records of a request may or may not be committed.
    pub(super) fn set_uncommitted(&mut self, to: &Responder) {
        if let Some(pending) = self.waiting_for_response.get_mut(&to.slot()) {
            pending.event.set_uncommitted();
        }
    }

    /// Reports a request to which Raft has responded.
    pub(super) fn on_quorum_response(
        &mut self,
        to: &Responder,
        response: Response,
        log_end: Offset,
        events: &mut EventQueue,
    ) {
        let Some(PendingAudit { event, is_acknowledged_early, .. }) = self.take(to) else {
            return;
        };

        let (error, message) = match &response {
            Response::AddRaftVoter(response) => {
                (response.error_code, response.error_message.clone())
            }
            Response::RemoveRaftVoter(response) => {
                (response.error_code, response.error_message.clone())
            }
            _ => return report(event, RequestOutcome::Responded(response), events),
        };
        if error.is_none() && is_acknowledged_early {
            return self.waiting_for_commit.push((log_end, event, response));
        }

        // Our Raft sends NOT_LEADER_OR_FOLLOWER only before it has appended the change.
        let is_known = matches!(error, ErrorCode::None | ErrorCode::NotLeaderOrFollower)
            || VoterChangeResponse { error, message }.is_refusal();
        let outcome =
            if is_known { RequestOutcome::Responded(response) } else { RequestOutcome::Unknown };
        report(event, outcome, events);
    }

    /// Everything before `high_watermark` is committed.
    pub(super) fn on_high_watermark(&mut self, high_watermark: Offset, events: &mut EventQueue) {
        let waiting = &mut self.waiting_for_commit;
        let committed: Vec<_> =
            waiting.extract_if(.., |(end, ..)| *end <= high_watermark).collect();
        for (_, event, response) in committed {
            report(event, RequestOutcome::Responded(response), events);
        }
    }

    /// The leadership has changed, so the records of acknowledged requests may or may not be
    /// committed.
    pub(super) fn on_leader_changed(&mut self, events: &mut EventQueue) {
        for (_, event, _) in std::mem::take(&mut self.waiting_for_commit) {
            report(event, RequestOutcome::Unknown, events);
        }
    }

    /// The node stops, so it will not learn the outcome of the pending requests.
    pub(super) fn abandon_all(&mut self, has_paused_commands: bool, events: &mut EventQueue) {
        // A command that has neither a pending response nor an earlier step has appended nothing.
        for pending in std::mem::take(&mut self.waiting_for_response).into_values() {
            let outcome = match pending.restricted_bytes {
                Some(_) if !has_paused_commands => RequestOutcome::Failed(ErrorCode::NotController),
                _ => RequestOutcome::Unknown,
            };
            report(pending.event, outcome, events);
        }
    }

    fn take(&mut self, to: &Responder) -> Option<PendingAudit> {
        self.waiting_for_response.remove(&to.slot())
    }
}

impl PendingAudit {
    fn rejection(&self) -> Option<Rejection> {
        let request_bytes = self.restricted_bytes?;
        Some(Rejection { principal: self.event.client.principal.clone(), request_bytes })
    }
}

fn report(mut event: Box<AuditEvent>, outcome: RequestOutcome, events: &mut EventQueue) {
    if event.set_outcome(outcome) {
        events.push(KafkaEvent::Audit(event));
    }
}
