//! Requests that a broker sends to the active controller in the name of a client (KIP-590). The
//! controller checks the client's permissions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_node::connection_pool::OutboundError;
use quorate_protocol::DefaultPrincipalData;
use quorate_protocol::codec::{EncodeError, Message, Reader, Sink, Writer};
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::{
    ApiKey, CreateTopicsRequest, EnvelopeRequest, EnvelopeResponse, RequestHeader, Response,
    ResponseHeader, encode_request,
};
use quorate_types::ErrorCode;

use super::client_request::ConnectedClient;
use super::local_requests::unsupported;
use super::{ClientRequest, RequestRouter, SessionError};
use crate::controller::authorization::error_response;

/// The maximum number of topics that are being created automatically. Clients retry their Metadata
/// requests, so the others are created later.
const MAX_CREATING_TOPICS: usize = 1000;

/// A request for the active controller.
#[derive(Debug)]
pub struct ForwardedRequest(pub(super) ClientRequest);

impl ForwardedRequest {
    /// The header of the client's request.
    pub fn header(&self) -> &RequestHeader {
        &self.0.header
    }

    /// The request to send to the controller.
    ///
    /// # Errors
    /// If the client's principal cannot be encoded.
    pub fn to_envelope(&self) -> Result<EnvelopeRequest, SessionError> {
        Ok(wrap_in_envelope(self.0.frame.clone(), &self.0.client)?)
    }

    /// The frame to send to the client, from the result of the Envelope.
    ///
    /// # Errors
    /// If the controller does not support the version of the request. The client reconnects and
    /// learns the versions again.
    pub fn to_response_frame(
        &self,
        result: Result<Response, OutboundError>,
    ) -> Result<Bytes, SessionError> {
        let request = &self.0;
        let error = match result {
            Ok(Response::Envelope(EnvelopeResponse { error_code, response_data, .. })) => {
                match (error_code, response_data) {
                    // The inner response already has the client's correlation id.
                    (ErrorCode::None, Some(frame)) => return Ok(frame),
                    (ErrorCode::UnsupportedVersion, _) => return Err(unsupported(request)),
                    _ => ErrorCode::UnknownServerError,
                }
            }
            Err(OutboundError::TimedOut) => ErrorCode::RequestTimedOut,
            _ => ErrorCode::UnknownServerError,
        };

        let response = error_response(request.decode()?, &error.into());
        Ok(request.encode_response(response.ok_or_else(|| unsupported(request))?)?)
    }

    /// How long the client's next request must wait after this response frame, because the client
    /// has exceeded its `controller_mutation_rate` (KIP-599). The controller cannot enforce the
    /// wait, because it sees only the broker's connection.
    pub fn throttle_time(&self, response: &Bytes) -> Option<Duration> {
        let api = self.0.api();
        if !matches!(api, ApiKey::CreateTopics | ApiKey::CreatePartitions | ApiKey::DeleteTopics) {
            return None;
        }

        // It is the first field of these responses. The rest may be large, and is not decoded.
        let mut reader = Reader::from_shared(response);
        ResponseHeader::decode(api.response_header_version(self.0.version()), &mut reader).ok()?;
        let millis = i32::from_be_bytes(*response.get(reader.position()..)?.first_chunk()?);
        (millis > 0).then(|| Duration::from_millis(millis.unsigned_abs().into()))
    }
}

/// Missing topics that a client has requested metadata for (`auto.create.topics.enable`).
#[derive(Debug)]
pub struct TopicCreation {
    pub(in crate::broker) topics: Vec<String>,
    client: Arc<ConnectedClient>,
}

impl TopicCreation {
    pub(super) fn new(request: &ClientRequest, topics: Vec<String>) -> Option<TopicCreation> {
        (!topics.is_empty()).then(|| TopicCreation { topics, client: request.client.clone() })
    }

    /// Drops the topics that are being created already, and adds the others to `creating`.
    pub(in crate::broker) fn retain_new_topics(&mut self, creating: &mut BTreeSet<String>) {
        self.topics
            .retain(|topic| creating.len() < MAX_CREATING_TOPICS && creating.insert(topic.clone()));
    }

    /// The request to send to the controller. Without settings of the broker, those of the
    /// controller apply.
    pub(in crate::broker) fn to_envelope(
        &self,
        router: &RequestRouter,
    ) -> Result<EnvelopeRequest, EncodeError> {
        let setting = |key: &str| router.static_configs.get(key).map_or("", String::as_str);
        let single_owner =
            router.static_configs.get(SINGLE_OWNER_CONFIG).map(|value| CreatableTopicConfig {
                name: SINGLE_OWNER_CONFIG.to_owned(),
                value: Some(value.clone()),
                ..Default::default()
            });
        let topics = self.topics.iter().map(|name| CreatableTopic {
            name: name.clone(),
            num_partitions: setting("num.partitions").parse().unwrap_or(-1),
            replication_factor: setting("default.replication.factor").parse().unwrap_or(-1),
            configs: single_owner.iter().cloned().collect(),
            ..Default::default()
        });
        let request = CreateTopicsRequest {
            topics: topics.collect(),
            timeout_ms: 30_000,
            ..Default::default()
        };

        let header = RequestHeader {
            api_key: ApiKey::CreateTopics.code(),
            api_version: 7,
            client_id: Some(router.node.to_string()),
            ..Default::default()
        };
        wrap_in_envelope(encode_request(&header, &request)?, &self.client)
    }
}

fn wrap_in_envelope(
    frame: Bytes,
    client: &ConnectedClient,
) -> Result<EnvelopeRequest, EncodeError> {
    let principal = DefaultPrincipalData {
        principal_type: client.principal.kind.clone(),
        name: client.principal.name.clone(),
        token_authenticated: client.is_token_authenticated,
        ..Default::default()
    };

    // The principal follows its version.
    let mut writer = Writer::with_capacity(32);
    writer.put_i16(0);
    principal.encode(0, &mut writer)?;

    Ok(EnvelopeRequest {
        request_data: frame,
        request_principal: Some(writer.freeze()),
        client_host_address: client.address.clone(),
        ..Default::default()
    })
}
