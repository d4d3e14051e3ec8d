//! Encodes a response and sends it to the client, either directly or inside the Envelope of the
//! broker that forwarded the request.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{
    AddRaftVoterResponse, ApiKey, DescribeQuorumResponse, EnvelopeResponse,
    RemoveRaftVoterResponse, Request, RequestHeader, Response,
};
use quorate_types::ErrorCode;

use crate::accepted_connections::{AcceptedConnections, ResponseSlot};
use crate::io::ConnId;

/// Responds to one request.
#[derive(Debug, Clone)]
pub struct Responder {
    slot: ResponseSlot,
    header: HeaderFields,
    envelope: Option<HeaderFields>,
}

/// The parts of a request header that a response needs.
#[derive(Debug, Clone, Copy)]
struct HeaderFields {
    api: ApiKey,
    version: i16,
    correlation_id: i32,
}

impl From<&RequestHeader> for HeaderFields {
    fn from(header: &RequestHeader) -> HeaderFields {
        HeaderFields {
            api: ApiKey::from_code(header.api_key),
            version: header.api_version,
            correlation_id: header.correlation_id,
        }
    }
}

impl Responder {
    /// For a request that was received directly.
    pub fn new(slot: ResponseSlot, header: &RequestHeader) -> Responder {
        Responder { slot, header: header.into(), envelope: None }
    }

    /// For the request inside the Envelope that `self` responds to.
    pub fn for_enveloped_request(&self, header: &RequestHeader) -> Responder {
        Responder { slot: self.slot, header: header.into(), envelope: Some(self.header) }
    }

    /// Changes the version of the response to 0.
    pub fn with_version_0(mut self) -> Responder {
        self.header.version = 0;
        self
    }

    /// For an Envelope whose content cannot be decoded.
    pub fn for_invalid_envelope(&self) -> Responder {
        Responder { envelope: Some(self.header), ..self.clone() }
    }

    /// The connection of the request.
    pub fn conn(&self) -> ConnId {
        self.slot.conn()
    }

    /// The place of the response, which identifies the request among all requests of this node.
    pub fn slot(&self) -> ResponseSlot {
        self.slot
    }

    /// The API of the request.
    pub fn api(&self) -> ApiKey {
        self.header.api
    }

    /// The number that the client has given the request. Forwarding preserves it.
    pub fn correlation_id(&self) -> i32 {
        self.header.correlation_id
    }

    /// The version of the request and its response.
    pub fn api_version(&self) -> i16 {
        self.header.version
    }

    /// Decodes a request body of this API and version.
    pub fn decode_request(&self, body: &Bytes) -> Option<Request> {
        let HeaderFields { api, version, .. } = self.header;
        Request::decode(api, version, &mut Reader::from_shared(body)).ok()
    }

    /// Sends the response.
    pub fn send_response(&self, response: &Response, connections: &mut AcceptedConnections) {
        let HeaderFields { api, version, correlation_id } = self.header;

        // A broker looks for another controller only if the Envelope itself has this error
        // (KIP-590).
        if self.envelope.is_some() && is_not_controller_response(response) {
            return self.send_envelope_response(ErrorCode::NotController, None, connections);
        }

        match (response.to_frame(version, correlation_id), self.envelope) {
            (Ok(frame), None) => {
                connections.count_response(self.slot, api, version);
                // A forwarded client is throttled by its broker.
                if let Some(duration) = throttle_time(response) {
                    connections.throttle(self.slot.conn(), duration);
                }
                connections.respond(self.slot, frame);
            }
            (Ok(frame), Some(_)) => {
                connections.count_response(self.slot, api, version);
                self.send_envelope_response(ErrorCode::None, Some(frame), connections);
            }
            // A response that cannot be encoded in this version closes the connection, as in Kafka.
            (Err(_), _) => connections.close_connection(self.slot.conn()),
        }
    }

    /// Responds that this node is not the active controller: to a broker by the error of the
    /// Envelope, to others with `response`.
    pub fn send_not_controller(&self, response: &Response, connections: &mut AcceptedConnections) {
        match self.envelope {
            Some(_) => self.send_envelope_response(ErrorCode::NotController, None, connections),
            None => self.send_response(response, connections),
        }
    }

    /// Responds to the Envelope.
    pub fn send_envelope_response(
        &self,
        error_code: ErrorCode,
        response_data: Option<Bytes>,
        connections: &mut AcceptedConnections,
    ) {
        let Some(HeaderFields { api, version, correlation_id }) = self.envelope else {
            return;
        };

        let response = EnvelopeResponse { response_data, error_code, ..Default::default() };
        match Response::from(response).to_frame(version, correlation_id) {
            Ok(frame) => {
                connections.count_response(self.slot, api, version);
                connections.respond(self.slot, frame);
            }
            Err(_) => connections.close_connection(self.slot.conn()),
        }
    }
}

/// The throttle time of a client that has exceeded its quota of topic changes.
fn throttle_time(response: &Response) -> Option<Duration> {
    let millis = match response {
        Response::CreateTopics(response) => response.throttle_time_ms,
        Response::CreatePartitions(response) => response.throttle_time_ms,
        Response::DeleteTopics(response) => response.throttle_time_ms,
        _ => 0,
    };
    if millis <= 0 {
        return None;
    }
    Some(Duration::from_millis(millis.unsigned_abs().into()))
}

/// Whether a response that does not come from the engine must make a broker look for another active
/// controller.
fn is_not_controller_response(response: &Response) -> bool {
    match response {
        Response::DescribeQuorum(DescribeQuorumResponse { topics, .. }) => topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .any(|partition| partition.error_code == ErrorCode::NotLeaderOrFollower),
        Response::ListPartitionReassignments(response) => {
            response.error_code == ErrorCode::NotController
        }
        Response::UpdateFeatures(response) => response.error_code == ErrorCode::NotController,
        // Kafka's brokers do not retry these with another controller, so the client fails there.
        Response::AddRaftVoter(AddRaftVoterResponse { error_code, .. })
        | Response::RemoveRaftVoter(RemoveRaftVoterResponse { error_code, .. }) => {
            *error_code == ErrorCode::NotLeaderOrFollower
        }
        _ => false,
    }
}
