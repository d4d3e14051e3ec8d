//! The requests of clients to nodes. Kafka's Envelope requests contain them.
//!
//! Their bytes are defined in [`quorate_protocol::extensions`]. The service encodes its own
//! requests and responses.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, Bytes};
use quorate_protocol::codec::{Message, Reader};
use quorate_protocol::extensions::{
    AttemptTimeout, Extension, ForwardedResponse, ServiceReadResponse, ServiceRequestData,
};
use quorate_protocol::messages::{EnvelopeRequest, EnvelopeResponse};
use quorate_types::{Epoch, ErrorCode, Offset, Uuid};

use crate::client::{ATTEMPT_TIMEOUT, MAX_REQUEST_TIMEOUT, RequestError};
use crate::completed_requests::ServiceRequestId;

/// The largest request, as the service has encoded it.
pub(crate) const MAX_REQUEST_BYTES: usize = 8 * 1024 * 1024;

/// The bytes of a [`ServiceRequestData`] besides the largest payload.
const SUBMIT_OVERHEAD_BYTES: usize = 33;

/// The unknown tagged fields that a request may have. Each costs time on the event loop.
const MAX_UNKNOWN_TAGS: usize = 100;

/// The largest response. A node that forwards it accepts frames of 32 MiB.
pub(crate) const MAX_RESPONSE_BYTES: usize = 30 * 1024 * 1024;

/// The error code of [`RequestError::ResponseLost`].
pub(crate) const RESPONSE_LOST: ErrorCode = ErrorCode::DuplicateSequenceNumber;

/// As for the calls of a manager: one or two leaders can fail by coincidence.
const MAX_LEADERS: usize = 3;

/// The `max_epoch` of a first attempt.
pub(crate) const ANY_EPOCH: Epoch = Epoch(i32::MAX);

/// A request to the leader. Other nodes forward it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientRequest {
    /// Handle a request of the service.
    Submit {
        id: ServiceRequestId,
        /// Whether there was an attempt before, which may still arrive.
        is_retry: bool,
        /// The latest epoch whose leader may run the request.
        max_epoch: Epoch,
        /// The encoded request.
        request: Bytes,
    },
    /// Begin a linearizable read. The response is the offset that the state must have reached.
    Read,
    /// Remove a voter. The response is the reason why it was rejected, or empty.
    RemoveVoter {
        id: i32,
        /// Whether an attempt before may have removed it.
        is_retry: bool,
    },
}

impl ClientRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let data = match self {
            ClientRequest::Submit { id, is_retry, max_epoch, request } => ServiceRequestData {
                max_epoch: max_epoch.0,
                kind: ServiceRequestData::SUBMIT,
                request_id: Uuid::from_bytes(id.0.to_be_bytes()),
                is_retry: *is_retry,
                payload: request.clone(),
                ..Default::default()
            },
            ClientRequest::Read => {
                ServiceRequestData { kind: ServiceRequestData::READ, ..Default::default() }
            }
            ClientRequest::RemoveVoter { id, is_retry } => ServiceRequestData {
                kind: ServiceRequestData::REMOVE_VOTER,
                is_retry: *is_retry,
                voter_id: *id,
                ..Default::default()
            },
        };
        data.to_bytes(0).expect("the size of a request is checked before its first attempt")
    }

    /// `None` if the request is malformed.
    pub(crate) fn decode(bytes: Bytes) -> Option<ClientRequest> {
        let mut reader =
            Reader::from_shared(&bytes).share_all_bytes().with_max_entries(MAX_UNKNOWN_TAGS);
        let data = ServiceRequestData::decode(0, &mut reader).ok()?;

        match data.kind {
            ServiceRequestData::SUBMIT => Some(ClientRequest::Submit {
                id: ServiceRequestId(u128::from_be_bytes(*data.request_id.as_bytes())),
                is_retry: data.is_retry,
                max_epoch: Epoch(data.max_epoch),
                request: data.payload,
            }),
            ServiceRequestData::READ => Some(ClientRequest::Read),
            ServiceRequestData::REMOVE_VOTER => {
                Some(ClientRequest::RemoveVoter { id: data.voter_id, is_retry: data.is_retry })
            }
            _ => None,
        }
    }
}

/// The response to a [`ClientRequest::Read`].
pub(crate) fn encode_read_response(end: Offset) -> Bytes {
    let response = ServiceReadResponse { end_offset: end.0, ..Default::default() };
    response.to_bytes(0).expect("every offset can be encoded")
}

/// The offset in the response to a [`ClientRequest::Read`].
pub(crate) fn decode_read_response(bytes: &[u8]) -> Option<i64> {
    Some(ServiceReadResponse::decode(0, &mut Reader::new(bytes)).ok()?.end_offset)
}

/// The attempts of a client to get a response to a request, without I/O. Several may be open at a
/// time.
///
/// A request that blocks its leader causes an election, and so would each retry. The client cannot
/// see which leader an attempt reaches, because nodes forward it. So a leader runs a retry only
/// after the client has counted its epoch.
#[derive(Debug)]
pub(crate) struct RequestAttempts {
    request: ClientRequest,
    /// The number of attempts that were sent and not refused.
    possibly_effective_count: usize,
    /// The leaders that may have run the request, including that of the first attempt.
    leader_count: usize,
    /// The latest epoch that is counted.
    counted_epoch: Epoch,
    attempt_timeout: Duration,
    /// The indexes of the addresses that belong to another deployment.
    pub(crate) foreign_nodes: BTreeSet<usize>,
}

/// An attempt that was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    /// Whether it has told the leader that no other attempt can arrive.
    claims_to_be_alone: bool,
}

impl RequestAttempts {
    pub(crate) fn new(request: ClientRequest) -> Result<RequestAttempts, RequestError> {
        match &request {
            ClientRequest::Submit { request, .. } if request.len() > MAX_REQUEST_BYTES => {
                Err(RequestError::TooLarge)
            }
            _ => Ok(RequestAttempts {
                request,
                possibly_effective_count: 0,
                leader_count: 1,
                counted_epoch: Epoch(0),
                attempt_timeout: ATTEMPT_TIMEOUT,
                foreign_nodes: BTreeSet::new(),
            }),
        }
    }

    /// Whether an attempt may have taken effect, or may still do so.
    pub(crate) fn may_take_effect(&self) -> bool {
        self.possibly_effective_count > 0
    }

    /// Whether the request may have reached the service more than once.
    pub(crate) fn is_retry(&self) -> bool {
        matches!(
            self.request,
            ClientRequest::Submit { is_retry: true, .. }
                | ClientRequest::RemoveVoter { is_retry: true, .. }
        )
    }

    /// The time after which the next attempt is given up.
    pub(crate) fn attempt_timeout(&self) -> Duration {
        self.attempt_timeout
    }

    /// Gives later attempts more time. Otherwise a large response would never arrive on a slow
    /// network.
    pub(crate) fn on_attempt_timeout(&mut self) {
        self.attempt_timeout = self.attempt_timeout.saturating_mul(2);
    }

    /// The next attempt, and the request to send.
    pub(crate) fn next_attempt(&mut self) -> (Attempt, EnvelopeRequest) {
        let has_other_attempts = self.may_take_effect();
        let mut attempt = Attempt { claims_to_be_alone: false };
        if let ClientRequest::Submit { is_retry, .. }
        | ClientRequest::RemoveVoter { is_retry, .. } = &mut self.request
        {
            *is_retry |= has_other_attempts;
            attempt.claims_to_be_alone = !*is_retry;
        }
        if let ClientRequest::Submit { max_epoch, .. } = &mut self.request {
            *max_epoch = if has_other_attempts { self.counted_epoch } else { ANY_EPOCH };
        }
        self.possibly_effective_count += 1;

        let mut envelope = request_envelope(self.request.encode());
        if self.attempt_timeout != ATTEMPT_TIMEOUT {
            let timeout_ms = i32::try_from(self.attempt_timeout.as_millis()).unwrap_or(i32::MAX);
            AttemptTimeout { timeout_ms, ..Default::default() }.add_to(&mut envelope.unknown_tags);
        }
        (attempt, envelope)
    }

    /// Handles the response to an attempt. Returns `None` if that of another attempt is necessary.
    pub(crate) fn on_response(
        &mut self,
        attempt: Attempt,
        response: EnvelopeResponse,
    ) -> Result<Option<Bytes>, RequestError> {
        match response.error_code {
            ErrorCode::NotController | ErrorCode::ThrottlingQuotaExceeded => {
                self.possibly_effective_count -= 1;
                Ok(None)
            }

            ErrorCode::FencedLeaderEpoch => {
                self.possibly_effective_count -= 1;
                let epoch = response.response_data.unwrap_or_default().try_get_i32();
                self.count_leader(Epoch(epoch.map_err(|_| RequestError::OutcomeUnknown)?))?;
                Ok(None)
            }

            // The attempt may have reached the leader, so it still counts as possibly effective.
            ErrorCode::NetworkException => Ok(None),

            // The leader does not remember such an attempt if it had no effect. A later one could
            // then take effect after the caller was told otherwise.
            _ if attempt.claims_to_be_alone && self.possibly_effective_count > 1 => Ok(None),

            ErrorCode::None => {
                let data = response.response_data.unwrap_or_default();
                if matches!(self.request, ClientRequest::RemoveVoter { .. }) && !data.is_empty() {
                    return Err(self.rejected_removal_error(&data));
                }
                Ok(Some(data))
            }

            ErrorCode::MessageTooLarge => Err(RequestError::TooLarge),
            RESPONSE_LOST => Err(RequestError::ResponseLost),
            ErrorCode::InvalidRequest => {
                let reason = "the node cannot read the request".to_owned();
                Err(RequestError::Incompatible(reason))
            }
            _ => Err(RequestError::Failed),
        }
    }

    fn count_leader(&mut self, epoch: Epoch) -> Result<(), RequestError> {
        if epoch > self.counted_epoch && self.may_take_effect() {
            self.counted_epoch = epoch;
            self.leader_count += 1;
        }
        if self.leader_count > MAX_LEADERS { Err(RequestError::OutcomeUnknown) } else { Ok(()) }
    }

    /// The error for a rejected attempt to remove a voter. The rejection says nothing about another
    /// attempt, which another leader may have appended.
    fn rejected_removal_error(&self, reason: &[u8]) -> RequestError {
        if self.possibly_effective_count > 1 {
            return RequestError::OutcomeUnknown;
        }
        RequestError::Rejected(String::from_utf8_lossy(reason).into_owned())
    }
}

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOrigin {
    /// A client.
    Client,
    /// The process of a node.
    Node,
    /// A node that forwards the request of a client or of its own process.
    Forwarded { is_from_node: bool },
}

impl RequestOrigin {
    /// The origin, from the principal of the Envelope. `None` if a client pretends to be a node.
    pub(crate) fn from_envelope(
        envelope: &EnvelopeRequest,
        is_peer_listener: bool,
    ) -> Option<RequestOrigin> {
        match (envelope.request_principal.as_deref(), is_peer_listener) {
            (None, false) => Some(RequestOrigin::Client),
            (None, true) => Some(RequestOrigin::Node),
            (Some(principal), true) => {
                let (sender, _) = split_principal(principal)?;
                Some(RequestOrigin::Forwarded { is_from_node: sender == "node" })
            }
            (Some(_), false) => None,
        }
    }

    /// Whether it may change the voters.
    pub(crate) fn can_change_voters(self) -> bool {
        match self {
            RequestOrigin::Client => false,
            RequestOrigin::Node => true,
            RequestOrigin::Forwarded { is_from_node: is_trusted } => is_trusted,
        }
    }

    /// The Envelope that forwards the request within this deployment. `None` if it was forwarded
    /// before.
    pub(crate) fn forwarding_envelope(
        self,
        request: &Bytes,
        cluster_id: &str,
    ) -> Option<EnvelopeRequest> {
        let sender = match self {
            RequestOrigin::Client => "client",
            RequestOrigin::Node => "node",
            RequestOrigin::Forwarded { .. } => return None,
        };
        Some(EnvelopeRequest {
            request_principal: Some(format!("{sender}@{cluster_id}").into()),
            ..request_envelope(request.clone())
        })
    }
}

/// Whether an Envelope has more than any [`Client`](crate::Client) sends.
pub(crate) fn is_too_large(envelope: &EnvelopeRequest) -> bool {
    envelope.request_data.len() > SUBMIT_OVERHEAD_BYTES + MAX_REQUEST_BYTES
}

/// The time limit of the attempt in an Envelope.
pub(crate) fn attempt_timeout(envelope: &EnvelopeRequest) -> Duration {
    let field = AttemptTimeout::find_in(&envelope.unknown_tags);
    let millis = field.and_then(|field| u64::try_from(field.timeout_ms).ok());
    millis.map_or(ATTEMPT_TIMEOUT, Duration::from_millis)
}

/// How long a node waits for the leader's response to an attempt with this time limit. The rest is
/// for the way to the client. Requests of all clients share the connection to the leader, and a
/// timeout closes it, so no client may choose a very short or long one.
pub(crate) fn forward_timeout(attempt_timeout: Duration) -> Duration {
    attempt_timeout.clamp(ATTEMPT_TIMEOUT, MAX_REQUEST_TIMEOUT) * 2 / 3
}

/// The deployment of the node that has forwarded a request.
pub(crate) fn forwarding_cluster_id(envelope: &EnvelopeRequest) -> Option<&str> {
    let (_, cluster_id) = split_principal(envelope.request_principal.as_deref()?)?;
    Some(cluster_id)
}

/// The sender and the cluster id in the principal of a forwarded request.
fn split_principal(principal: &[u8]) -> Option<(&str, &str)> {
    str::from_utf8(principal).ok()?.split_once('@')
}

/// An Envelope with an encoded [`ClientRequest`].
pub(crate) fn request_envelope(request: Bytes) -> EnvelopeRequest {
    EnvelopeRequest { request_data: request, ..Default::default() }
}

pub(crate) fn response_envelope(result: Result<Bytes, ErrorCode>) -> EnvelopeResponse {
    let (response_data, error_code) = match result {
        Ok(data) => (Some(data), ErrorCode::None),
        Err(error) => (None, error),
    };
    EnvelopeResponse { response_data, error_code, ..Default::default() }
}

/// Tells the client the epoch that it has to count.
pub(crate) fn new_leader_envelope(epoch: Epoch) -> EnvelopeResponse {
    let epoch = Bytes::copy_from_slice(&epoch.0.to_be_bytes());
    EnvelopeResponse { error_code: ErrorCode::FencedLeaderEpoch, ..response_envelope(Ok(epoch)) }
}

/// Tells the client that it does not talk to the leader.
pub(crate) fn mark_as_forwarded(mut response: EnvelopeResponse) -> EnvelopeResponse {
    ForwardedResponse::default().add_to(&mut response.unknown_tags);
    response
}

pub(crate) fn is_forwarded(response: &EnvelopeResponse) -> bool {
    ForwardedResponse::find_in(&response.unknown_tags).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_decoded_as_they_were_encoded() {
        let submit = ClientRequest::Submit {
            id: ServiceRequestId(7),
            is_retry: true,
            max_epoch: Epoch(3),
            request: Bytes::from_static(b"add 1"),
        };
        for request in
            [submit, ClientRequest::Read, ClientRequest::RemoveVoter { id: 2, is_retry: true }]
        {
            assert_eq!(ClientRequest::decode(request.encode()), Some(request));
        }
        assert_eq!(ClientRequest::decode(Bytes::from_static(b"{}")), None);
        assert_eq!(ClientRequest::decode(Bytes::new()), None);
    }

    #[test]
    fn the_largest_request_fits_and_one_more_byte_does_not() {
        for (length, expected) in [(MAX_REQUEST_BYTES, false), (MAX_REQUEST_BYTES + 1, true)] {
            let id = ServiceRequestId(7);
            let request = vec![0; length].into();
            let submit =
                ClientRequest::Submit { id, is_retry: false, max_epoch: Epoch(3), request };
            assert_eq!(is_too_large(&request_envelope(submit.encode())), expected);
        }
    }

    #[test]
    fn the_forward_timeout_grows_with_that_of_the_attempts_up_to_a_limit() {
        let mut attempts = RequestAttempts::new(ClientRequest::Read).unwrap();
        for seconds in [1, 2, 4, 8, 16, 20, 20] {
            let (_, envelope) = attempts.next_attempt();
            assert_eq!(forward_timeout(attempt_timeout(&envelope)), Duration::from_secs(seconds));
            attempts.on_attempt_timeout();
        }
        assert_eq!(forward_timeout(Duration::ZERO), Duration::from_secs(1));
    }

    #[test]
    fn a_request_is_given_up_at_its_fourth_leader() {
        let id = ServiceRequestId(7);
        let submit = ClientRequest::Submit {
            id,
            is_retry: false,
            max_epoch: ANY_EPOCH,
            request: Bytes::new(),
        };
        let mut attempts = RequestAttempts::new(submit).unwrap();
        attempts.next_attempt();

        for (epoch, is_given_up) in [(5, false), (5, false), (9, false), (5, false), (10, true)] {
            let (attempt, _) = attempts.next_attempt();
            let result = attempts.on_response(attempt, new_leader_envelope(Epoch(epoch)));
            assert_eq!(result.is_err(), is_given_up);
        }
    }

    #[test]
    fn a_removal_is_rejected_only_if_no_attempt_can_have_taken_effect() {
        for (first_error, expected) in [
            (ErrorCode::NotController, RequestError::Rejected("no".into())),
            (ErrorCode::NetworkException, RequestError::OutcomeUnknown),
        ] {
            let request = ClientRequest::RemoveVoter { id: 2, is_retry: false };
            let mut attempts = RequestAttempts::new(request).unwrap();
            let (first, _) = attempts.next_attempt();
            assert_eq!(attempts.on_response(first, response_envelope(Err(first_error))), Ok(None));

            let (second, _) = attempts.next_attempt();
            let rejection = response_envelope(Ok("no".into()));
            assert_eq!(attempts.on_response(second, rejection), Err(expected));
        }
    }

    #[test]
    fn the_response_to_the_first_attempt_does_not_count_while_another_may_take_effect() {
        let submit = ClientRequest::Submit {
            id: ServiceRequestId(7),
            is_retry: false,
            max_epoch: ANY_EPOCH,
            request: Bytes::new(),
        };
        let done = || response_envelope(Ok(Bytes::new()));

        let mut attempts = RequestAttempts::new(submit.clone()).unwrap();
        let first = attempts.next_attempt().0;
        let second = attempts.next_attempt().0;
        assert_eq!(attempts.on_response(first, done()), Ok(None));
        assert_eq!(attempts.on_response(second, done()), Ok(Some(Bytes::new())));

        let mut attempts = RequestAttempts::new(submit).unwrap();
        let first = attempts.next_attempt().0;
        let second = attempts.next_attempt().0;
        let refused = response_envelope(Err(ErrorCode::NotController));
        assert_eq!(attempts.on_response(second, refused), Ok(None));
        assert!(attempts.may_take_effect());
        assert_eq!(attempts.on_response(first, done()), Ok(Some(Bytes::new())));
    }
}
