//! Follows each administrative request from its arrival to its outcome, and reports it as an [`AuditEvent`].
//!
//! The outcome does not depend on the client's connection, so it is reported also if the client has disconnected.
//!
//! An unknown result counts as a change, and changes have no rate limit. So it must not stand in for a denial: if a
//! response is never sent, its rejections are still reported as such, and only its changes as unknown.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::{CommandError, CommandId};
use quorate_kafka::authorizer::required_cluster_operation;
use quorate_kafka::{RequestContext, command_api_error};
use quorate_node::accepted_connections::ResponseSlot;
use quorate_node::responder::Responder;
use quorate_protocol::messages::{ApiKey, Request, Response};
use quorate_raft::rpc::VoterChangeResponse;
use quorate_types::{ErrorCode, Offset};

use super::ControllerNode;
use super::authorization::Denial;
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
    /// Whether the client has asked for a response before the commit, as a controller does that adds itself.
    is_acknowledged_early: bool,
    /// The size of the request, if its permissions are checked for each resource. A rejection counts against a quota then.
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

impl ControllerNode {
    /// Starts to follow a request, if it is audited. `broker` has forwarded it.
    pub(super) fn begin_audit(
        &mut self,
        to: &Responder,
        request: &Request,
        body: &Bytes,
        context: &RequestContext,
        broker: Option<&Caller>,
    ) {
        let api = request.key();
        if !is_audited(api) {
            return;
        }

        let mut event = Box::new(AuditEvent::new(api, context, broker.cloned()));
        if is_administrative(api) {
            let token_key = self.config().delegation_tokens.as_ref().map(|it| &it.secret_key);
            event.set_request(request, body, &self.published_image, token_key);
        }
        let is_acknowledged_early =
            matches!(request, Request::AddRaftVoter(request) if !request.ack_when_committed);
        let is_restricted =
            required_cluster_operation(api).is_none() && !self.is_allowed_as_a_whole(api, context);
        let restricted_bytes = is_restricted.then_some(body.len());
        let pending = PendingAudit { event, is_acknowledged_early, restricted_bytes };
        self.audits.waiting_for_response.insert(to.slot(), pending);
    }

    /// Reports the outcome of a request. Only the first call for a request has an effect.
    pub(super) fn finish_audit(&mut self, to: &Responder, outcome: RequestOutcome) {
        let Some(PendingAudit { mut event, restricted_bytes, .. }) = self.take_audit(to) else {
            return;
        };
        let describes_nothing = matches!(&outcome, RequestOutcome::Responded(Response::DescribeConfigs(response))
            if response.results.iter().all(|result| !result.error_code.is_none()));
        let is_reported = event.set_outcome(outcome);

        // A caller without permissions can also get other errors than denials, such as for duplicates or a timeout.
        let is_rejected = event.has_denials()
            || describes_nothing
            || (is_administrative(event.api) && !event.has_changes());
        if let Some(bytes) = restricted_bytes.filter(|_| is_rejected) {
            self.rejection_quota.add_rejection(&event.client.principal, bytes);
        }

        if is_reported {
            self.push_event(KafkaEvent::Audit(event));
        }
    }

    /// Reports a request of any API that is denied as a whole.
    pub(super) fn audit_denial(
        &mut self,
        to: &Responder,
        context: &RequestContext,
        broker: Option<Caller>,
        denial: &Denial,
    ) {
        let event = match self.take_audit(to) {
            Some(pending) => pending.event,
            None => Box::new(AuditEvent::new(to.api(), context, broker)),
        };
        let (error, reason) = (denial.error.code, denial.reason.clone());
        self.report_audit(event, RequestOutcome::Denied { error, reason });
    }

    /// Reports a command that got no response from the engine.
    pub(super) fn audit_command_error(&mut self, to: &Responder, error: CommandError) {
        match error {
            CommandError::NotActive => {
                if let Some(PendingAudit { event, restricted_bytes: Some(bytes), .. }) =
                    self.take_audit(to)
                {
                    self.rejection_quota.add_rejection(&event.client.principal, bytes);
                }
            }
            CommandError::OutcomeUnknown => self.finish_audit(to, RequestOutcome::Unknown),
            _ => self.finish_audit(to, RequestOutcome::Failed(command_api_error(error, None).code)),
        }
    }

    /// Reports a command whose response is not sent, because its records may or may not be committed.
    pub(super) fn audit_uncommitted_response(&mut self, id: CommandId, response: Response) {
        let Some(to) = self.pending_commands.get(&id).map(|pending| pending.to.clone()) else {
            return;
        };
        if let Some(pending) = self.audits.waiting_for_response.get_mut(&to.slot()) {
            pending.event.set_uncommitted();
            self.finish_audit(&to, RequestOutcome::Responded(response));
        }
    }

    /// Reports a request to which Raft has responded.
    pub(super) fn audit_quorum_response(&mut self, to: &Responder, response: Response) {
        let Some(PendingAudit { event, is_acknowledged_early, .. }) = self.take_audit(to) else {
            return;
        };

        let (error, message) = match &response {
            Response::AddRaftVoter(it) => (it.error_code, it.error_message.clone()),
            Response::RemoveRaftVoter(it) => (it.error_code, it.error_message.clone()),
            _ => return self.report_audit(event, RequestOutcome::Responded(response)),
        };
        if error.is_none() && is_acknowledged_early {
            let end = self.replica.quorum.raft().log_end();
            return self.audits.waiting_for_commit.push((end, event, response));
        }

        // Our Raft sends NOT_LEADER_OR_FOLLOWER only before it has appended the change.
        let is_known = matches!(error, ErrorCode::None | ErrorCode::NotLeaderOrFollower)
            || VoterChangeResponse { error, message }.is_refusal();
        let outcome =
            if is_known { RequestOutcome::Responded(response) } else { RequestOutcome::Unknown };
        self.report_audit(event, outcome);
    }

    /// Everything before `high_watermark` is committed.
    pub(super) fn audit_committed_requests(&mut self, high_watermark: Offset) {
        let waiting = &mut self.audits.waiting_for_commit;
        let committed: Vec<_> =
            waiting.extract_if(.., |(end, ..)| *end <= high_watermark).collect();
        for (_, event, response) in committed {
            self.report_audit(event, RequestOutcome::Responded(response));
        }
    }

    /// The leadership has changed, so the records of acknowledged requests may or may not be committed.
    pub(super) fn audit_uncommitted_requests(&mut self) {
        for (_, event, _) in std::mem::take(&mut self.audits.waiting_for_commit) {
            self.report_audit(event, RequestOutcome::Unknown);
        }
    }

    /// The node stops, so it will not learn the outcome of the pending requests.
    pub(super) fn audit_abandoned_requests(&mut self) {
        self.audit_uncommitted_requests();

        let responses = self.replica.engine.pending_responses();
        for (id, response) in Vec::from_iter(responses.map(|(id, it)| (id, it.clone()))) {
            self.audit_uncommitted_response(id, response.into());
        }

        // The APIs that check each resource take one step, so without a pending response they have appended nothing.
        for pending in std::mem::take(&mut self.audits.waiting_for_response).into_values() {
            let outcome = match pending.restricted_bytes {
                Some(_) => RequestOutcome::Failed(ErrorCode::NotController),
                None => RequestOutcome::Unknown,
            };
            self.report_audit(pending.event, outcome);
        }
    }

    fn take_audit(&mut self, to: &Responder) -> Option<PendingAudit> {
        self.audits.waiting_for_response.remove(&to.slot())
    }

    fn report_audit(&mut self, mut event: Box<AuditEvent>, outcome: RequestOutcome) {
        if event.set_outcome(outcome) {
            self.push_event(KafkaEvent::Audit(event));
        }
    }
}
