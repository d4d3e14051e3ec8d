//! The denials that a broker decides itself, on their way from the sessions of any thread to the
//! events of the node.
//!
//! 1. Only a denied request takes the lock.
//! 2. The rate limit comes before the queue, and only the node ends an interval. So the queue is
//!    bounded, also while the node does not run.
//! 3. A denial does not wake the node. Its next round takes the events, at the latest that of the
//!    next heartbeat.
//!
//! A denial is logged in the controller's audit format, under `kafka.authorizer.logger`. That also
//! happens when a check such as `ClientRequest::authorize` fails in the user's code. As in Kafka,
//! resources that the broker omits from a list are not logged.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_metadata::authorizer::{CLUSTER_NAME, ClientAuthorizer};
use quorate_metadata::{AclOperation, ResourceType};
use quorate_protocol::messages::Response;
use quorate_types::{ErrorCode, MonoTime, TopicId};

use super::ClientRequest;
use crate::audit::{AuditEvent, AuditResult, Caller, MissingPermission, RejectionLimiter};
use crate::events::KafkaEvent;

/// The denials that the node has not reported yet. All routers of a broker share it.
#[derive(Debug)]
pub(in crate::broker) struct DenialQueue(Mutex<QueueState>);

#[derive(Debug)]
struct QueueState {
    limiter: RejectionLimiter,
    events: Vec<KafkaEvent>,
    /// The time of the node's last round.
    drained_at: MonoTime,
}

impl DenialQueue {
    pub(in crate::broker) fn new() -> DenialQueue {
        let limiter = RejectionLimiter::for_broker();
        let state = QueueState { limiter, events: Vec::new(), drained_at: MonoTime::ZERO };
        DenialQueue(Mutex::new(state))
    }

    /// Queues a denial, or only counts it if its limit is reached.
    pub(super) fn push(&self, request: &ClientRequest, permission: MissingPermission<'_>) {
        let api = request.api();
        let principal = request.principal();
        let mut state = self.lock();

        // A handler may check a request long after its arrival. An interval that started then would
        // be over at once.
        let now = request.received_at.max(state.drained_at);
        if !state.limiter.allows_line(now, principal, api, AuditResult::Denied(permission.error()))
        {
            return;
        }

        let client = Caller { principal: principal.clone(), host: request.client.host.clone() };
        let event = AuditEvent::denial(api, client, request.header.client_id.clone(), permission);
        state.events.push(KafkaEvent::Audit(Box::new(event)));
    }

    /// Moves the denials to `events`. The numbers of the others follow when the interval or the
    /// node has ended.
    pub(in crate::broker) fn drain_events(
        &self,
        now: MonoTime,
        has_stopped: bool,
        events: &mut VecDeque<KafkaEvent>,
    ) {
        let mut state = self.lock();
        state.drained_at = now;
        events.extend(state.events.drain(..));

        if has_stopped || state.limiter.has_interval_ended(now) {
            let suppressed = state.limiter.take_suppressed_lines();
            events.extend(suppressed.into_iter().map(KafkaEvent::AuditSuppressed));
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        // The state is valid after each step, so a panic on another thread must not stop the node.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports the denials in a response from the image.
///
/// A listing of all topics or tokens leaves out those that the client may not see. They have no
/// error in the response, so they are not reported, as in Kafka.
pub(super) fn report_denials_in_response(
    request: &ClientRequest,
    authorizer: &ClientAuthorizer<'_>,
    response: &Response,
) {
    const TOPIC_DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;
    match response {
        Response::Metadata(response) => {
            for topic in response.topics.iter().filter(|topic| topic.error_code == TOPIC_DENIED) {
                // The response hides the name of a topic that was requested by its id.
                let by_id = request.metadata().topics().by_id(TopicId(topic.topic_id));
                let name = topic.name.as_deref().or(by_id.map(|topic| &**topic.name()));
                let name = name.unwrap_or_default();

                // A client that may describe the topic was denied its automatic creation.
                let operation = match authorizer.allows_topic(AclOperation::DESCRIBE, name) {
                    true => AclOperation::CREATE,
                    false => AclOperation::DESCRIBE,
                };
                request.report_denial(operation, ResourceType::TOPIC, name);
            }
        }

        Response::DescribeTopicPartitions(response) => {
            for topic in response.topics.iter().filter(|topic| topic.error_code == TOPIC_DENIED) {
                let name = topic.name.as_deref().unwrap_or_default();
                request.report_denial(AclOperation::DESCRIBE, ResourceType::TOPIC, name);
            }
        }

        Response::DescribeConfigs(response) => {
            for result in &response.results {
                let (resource_type, name) = match result.error_code {
                    TOPIC_DENIED => (ResourceType::TOPIC, result.resource_name.as_str()),
                    ErrorCode::GroupAuthorizationFailed => {
                        (ResourceType::GROUP, result.resource_name.as_str())
                    }
                    ErrorCode::ClusterAuthorizationFailed => (ResourceType::CLUSTER, CLUSTER_NAME),
                    _ => continue,
                };
                request.report_denial(AclOperation::DESCRIBE_CONFIGS, resource_type, name);
            }
        }

        Response::DescribeClientQuotas(response)
            if response.error_code == ErrorCode::ClusterAuthorizationFailed =>
        {
            let operation = AclOperation::DESCRIBE_CONFIGS;
            request.report_denial(operation, ResourceType::CLUSTER, CLUSTER_NAME);
        }
        _ => {}
    }
}
