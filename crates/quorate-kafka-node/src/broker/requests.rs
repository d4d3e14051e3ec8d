//! Requests of clients to a broker: decoding, the handler of each API (`BrokerNode::dispatch_request`), and
//! forwarding to the active controller (KIP-590).

use std::time::Duration;

use bytes::Bytes;
use quorate_broker::RequestTarget;
use quorate_broker::cache::{self, ClientContext, FORWARDABLE_API_KEYS};
use quorate_controller::authorizer::ClientAuthorizer;
use quorate_controller::configs::DescribeConfigsContext;
use quorate_controller::{ApiError, ControllerRequest, describe_configs};
use quorate_node::connection_pool::OutboundError;
use quorate_node::io::{ConnId, Now};
use quorate_node::responder::Responder;
use quorate_protocol::DefaultPrincipalData;
use quorate_protocol::codec::{Message, Reader, Sink, Writer};
use quorate_protocol::messages::{
    self, ApiKey, CreateTopicsRequest, DescribeConfigsRequest, DescribeConfigsResponse,
    DescribeQuorumResponse, EnvelopeRequest, EnvelopeResponse, ListOffsetsRequest,
    ListOffsetsResponse, ProduceRequest, ProduceResponse, Request, RequestHeader, Response,
    encode_request,
};
use quorate_types::ErrorCode;

use super::BrokerNode;
use super::forwarder::{OutboundChannel, RequestOrigin};

/// How long a client's request may wait for the active controller.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);

/// The APIs that a broker handles itself.
const LOCAL_APIS: [ApiKey; 9] = [
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::FindCoordinator,
    ApiKey::ApiVersions,
    ApiKey::DescribeConfigs,
    ApiKey::DescribeCluster,
    ApiKey::DescribeTopicPartitions,
];

/// The error message for requests of records.
const NO_DATA_MESSAGE: &str = "this broker serves only metadata and stores no records";

/// The APIs of a broker's listener with their versions: its own and the forwarded ones.
pub(super) fn broker_apis() -> impl Iterator<Item = (i16, quorate_types::VersionRange)> {
    let forwarded = FORWARDABLE_API_KEYS.iter().map(|key| ApiKey::from_code(*key));
    LOCAL_APIS.into_iter().chain(forwarded).filter_map(|api| Some((api.code(), api.versions()?)))
}

impl BrokerNode {
    /// Handles a request. One that cannot be decoded closes its connection, as in Kafka.
    pub(super) fn handle_request_frame(&mut self, now: Now, conn: ConnId, frame: &Bytes) {
        let Some(slot) = self.connections.begin_request(conn) else {
            return;
        };
        let mut reader = Reader::from_shared(frame);
        let Ok(header) = RequestHeader::read_from(&mut reader) else {
            return self.connections.close_connection(conn);
        };
        let to = Responder::new(slot, &header);
        let api = ApiKey::from_code(header.api_key);
        if api == ApiKey::ApiVersions {
            return self.handle_api_versions(to, &header, &mut reader);
        }
        let offered = self.apis.offered_versions(header.api_key);
        if !offered.is_some_and(|range| range.contains(header.api_version)) {
            return self.connections.close_connection(conn);
        }
        let body = frame.slice(reader.position()..);
        match Request::decode(api, header.api_version, &mut reader) {
            Ok(request) => self.dispatch_request(now, to, frame, body, request),
            Err(_) => self.connections.close_connection(conn),
        }
    }

    fn handle_api_versions(
        &mut self,
        to: Responder,
        header: &RequestHeader,
        reader: &mut Reader<'_>,
    ) {
        let version = header.api_version;
        let request = match Request::decode(ApiKey::ApiVersions, version, reader) {
            Ok(Request::ApiVersions(request)) => Some(request),
            _ => None,
        };
        let kraft_version = self.quorum().raft().kraft_version();
        let cache = self.broker.metadata_cache();
        let (version, response) =
            cache.handle_api_versions_request(&self.apis, version, request.as_ref(), kraft_version);
        let to = if version == 0 { to.with_version_0() } else { to };
        to.send_response(&response.into(), &mut self.connections);
    }

    /// Passes a request to the handler of its API.
    fn dispatch_request(
        &mut self,
        now: Now,
        to: Responder,
        frame: &Bytes,
        body: Bytes,
        request: Request,
    ) {
        let version = to.api_version();
        let client = ClientContext::unrestricted(&self.listener, version);
        let cache = self.broker.metadata_cache();
        let response: Response = match request {
            // Reads of the metadata cache.
            Request::Metadata(request) => {
                let metadata = cache.handle_metadata_request(&client, &request, &mut self.rng);
                if !metadata.topics_to_create.is_empty() {
                    self.auto_create_topics(now, metadata.topics_to_create);
                }
                metadata.response.into()
            }
            Request::DescribeCluster(request) => {
                cache.describe_cluster(&client, &request, &mut self.rng).into()
            }
            Request::DescribeTopicPartitions(request) => {
                cache.describe_topic_partitions(&client, &request).into()
            }
            Request::DescribeConfigs(request) => self.describe_configs(&request).into(),

            // Only other brokers can fetch.
            Request::Fetch(request) => self.broker.handle_fetch(now.mono, &request).into(),

            // Rejected: there is no user data and there are no groups.
            Request::ListOffsets(request) => list_offsets_error_response(&request).into(),
            // With acks=0 the client reads no response, so the connection is closed instead.
            Request::Produce(request) if request.acks == 0 => {
                return self.connections.close_connection(to.conn());
            }
            Request::Produce(request) => produce_error_response(&request).into(),
            Request::FindCoordinator(request) => cache::find_coordinator(version, &request).into(),

            // Rejected: clients of a plaintext listener are anonymous and have no tokens.
            Request::CreateDelegationToken(_)
            | Request::RenewDelegationToken(_)
            | Request::ExpireDelegationToken(_) => {
                let error = ErrorCode::DelegationTokenRequestNotAllowed;
                match error_response(request, error) {
                    Some(response) => response,
                    None => return,
                }
            }

            // Forwarded to the active controller.
            _ if FORWARDABLE_API_KEYS.contains(&to.api().code()) => {
                return self.forward_request(now, to, frame.clone(), body);
            }
            _ => {
                return self.connections.close_connection(to.conn());
            }
        };
        to.send_response(&response, &mut self.connections);
    }

    fn describe_configs(&self, request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
        let context = DescribeConfigsContext {
            image: self.broker.metadata_cache().image(),
            node_id: self.node,
            static_configs: &self.static_configs,
            described_settings: &[],
            loggers: None,
            authorizer: ClientAuthorizer::allow_all(),
        };
        describe_configs(&context, request)
    }

    /// Forwards a client's request to the active controller.
    fn forward_request(&mut self, now: Now, to: Responder, frame: Bytes, body: Bytes) {
        let address = self.connections.client_address(to.conn()).to_vec();
        let Some(envelope) = wrap_in_envelope(frame, address) else {
            return self.connections.close_connection(to.conn());
        };
        let origin = RequestOrigin::Client { to, body };
        let timeout = Some(FORWARD_TIMEOUT);
        self.forwarder.send_request(
            now.mono,
            OutboundChannel::Forward,
            RequestTarget::ActiveController,
            envelope.into(),
            origin,
            timeout,
        );
    }

    /// Creates missing topics that a client has requested metadata for.
    fn auto_create_topics(&mut self, now: Now, mut topics: Vec<String>) {
        topics.retain(|topic| self.auto_creating_topics.insert(topic.clone()));
        if topics.is_empty() {
            return;
        }
        let creatable = topics.iter().map(|name| messages::create_topics::CreatableTopic {
            name: name.clone(),
            num_partitions: -1,
            replication_factor: -1,
            ..Default::default()
        });
        let timeout = Duration::from_secs(30);
        let request = CreateTopicsRequest {
            topics: creatable.collect(),
            timeout_ms: 30_000,
            ..Default::default()
        };
        let header = RequestHeader {
            api_key: ApiKey::CreateTopics.code(),
            api_version: 7,
            client_id: Some(self.node.to_string()),
            ..Default::default()
        };
        let frame = encode_request(&header, &request).ok();
        let Some(envelope) = frame.and_then(|frame| wrap_in_envelope(frame, vec![127, 0, 0, 1]))
        else {
            return;
        };
        let origin = RequestOrigin::AutoCreate(topics);
        self.forwarder.send_request(
            now.mono,
            OutboundChannel::Forward,
            RequestTarget::ActiveController,
            envelope.into(),
            origin,
            Some(timeout),
        );
    }

    /// Responds to a client whose forwarded request has ended.
    pub(super) fn relay_controller_response(
        &mut self,
        to: &Responder,
        body: &Bytes,
        result: Result<Response, OutboundError>,
    ) {
        let error = match result {
            Ok(Response::Envelope(EnvelopeResponse {
                error_code: ErrorCode::None,
                response_data: Some(response),
                ..
            })) => {
                // The inner response already has the client's correlation id.
                return to.send_encoded_response(response, &mut self.connections);
            }
            // The controller does not support the version of the request.
            Ok(Response::Envelope(EnvelopeResponse {
                error_code: ErrorCode::UnsupportedVersion,
                ..
            })) => {
                return self.connections.close_connection(to.conn());
            }
            Err(OutboundError::TimedOut) => ErrorCode::RequestTimedOut,
            _ => ErrorCode::UnknownServerError,
        };
        let error_response =
            to.decode_request(body).and_then(|request| error_response(request, error));
        match error_response {
            Some(response) => to.send_response(&response, &mut self.connections),
            None => self.connections.close_connection(to.conn()),
        }
    }
}

/// The error response to a forwarded request.
fn error_response(request: Request, error_code: ErrorCode) -> Option<Response> {
    match ControllerRequest::try_from(request) {
        Ok(operation) => Some(operation.error_response(&ApiError::from(error_code)).into()),
        Err(Request::DescribeQuorum(_)) => {
            Some(DescribeQuorumResponse { error_code, ..Default::default() }.into())
        }
        Err(_) => None,
    }
}

/// Wraps a client's request in an Envelope. Clients are not authenticated, so all have the same principal.
fn wrap_in_envelope(frame: Bytes, client_host_address: Vec<u8>) -> Option<EnvelopeRequest> {
    let principal = DefaultPrincipalData {
        principal_type: "User".into(),
        name: "ANONYMOUS".into(),
        ..Default::default()
    };
    let mut writer = Writer::with_capacity(32);
    writer.put_i16(0);
    principal.encode(0, &mut writer).ok()?;
    Some(EnvelopeRequest {
        request_data: frame,
        request_principal: Some(writer.freeze()),
        client_host_address: client_host_address.into(),
        ..Default::default()
    })
}

fn produce_error_response(request: &ProduceRequest) -> ProduceResponse {
    use messages::produce::{PartitionProduceResponse, TopicProduceResponse};
    let topics = request.topic_data.iter().map(|topic| TopicProduceResponse {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partition_responses: topic
            .partition_data
            .iter()
            .map(|partition| PartitionProduceResponse {
                index: partition.index,
                error_code: ErrorCode::InvalidRequest,
                error_message: Some(NO_DATA_MESSAGE.to_owned()),
                base_offset: -1,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    ProduceResponse { responses: topics.collect(), ..Default::default() }
}

fn list_offsets_error_response(request: &ListOffsetsRequest) -> ListOffsetsResponse {
    use messages::list_offsets::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
    let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
        name: topic.name.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| ListOffsetsPartitionResponse {
                partition_index: partition.partition_index,
                error_code: ErrorCode::InvalidRequest,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
}
