//! The listener of a simulated broker, which has no logins. It answers the fetches of followers
//! without records, and refuses producers and consumers.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kafka_node::broker::BrokerNode;
use quorate_kafka_node::broker::routing::{
    ClientRequest, ClientSession, ForwardedRequest, RequestRoute, RouterConfig,
};
use quorate_node::accepted_connections::{AcceptedConnections, ResponseSlot};
use quorate_node::io::{AcceptedPeer, ConnId, Now};
use quorate_protocol::messages::{
    self, ApiKey, ListOffsetsRequest, ListOffsetsResponse, ProduceRequest, ProduceResponse,
    Request, Response,
};
use quorate_sasl::Nonces;
use quorate_types::{ErrorCode, Rng};

use super::dataless_replicas::DatalessReplicas;
use crate::kafka::spec::BROKER_LISTENER;

/// The error message for requests of records.
const NO_DATA_MESSAGE: &str = "this broker serves only metadata and stores no records";

/// The APIs for records are served, and everything is allowed.
pub(super) fn router_config() -> RouterConfig {
    let apis = [ApiKey::Produce, ApiKey::Fetch, ApiKey::ListOffsets];
    let mut config = RouterConfig::default();
    config.served_apis = apis.into_iter().filter_map(|api| Some((api, api.versions()?))).collect();
    config
}

/// The accepted connections and their sessions.
pub(super) struct Listener {
    pub(super) connections: AcceptedConnections,
    sessions: BTreeMap<ConnId, ClientSession>,
    /// The requests that wait for the active controller, by their ids.
    forwarded: BTreeMap<u64, (ResponseSlot, ForwardedRequest)>,
    last_request_id: u64,
    rng: Rng,
}

impl Listener {
    pub(super) fn new(rng: Rng) -> Listener {
        Listener {
            connections: AcceptedConnections::default(),
            sessions: BTreeMap::new(),
            forwarded: BTreeMap::new(),
            last_request_id: 0,
            rng,
        }
    }

    pub(super) fn on_accepted(&mut self, node: &BrokerNode, conn: ConnId, peer: AcceptedPeer) {
        let session = ClientSession::new(
            node.router(),
            BROKER_LISTENER,
            &peer.address,
            peer.certificate_subject.clone(),
            self.rng.fork(),
            Nonces::new([0; 32]),
        );
        self.sessions.insert(conn, session);
        self.connections.add_connection(conn, peer);
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.sessions.remove(&conn);
        self.connections.remove_connection(conn);
    }

    /// Handles a frame of a client. An invalid one closes its connection, as in Kafka.
    pub(super) fn handle_frame(
        &mut self,
        now: Now,
        conn: ConnId,
        frame: Bytes,
        node: &mut BrokerNode,
        replicas: &DatalessReplicas,
    ) {
        let Some(session) = self.sessions.get_mut(&conn) else {
            return;
        };
        let Some(slot) = self.connections.begin_request(conn) else {
            return;
        };

        let response = match session.route(now, node.router().clone(), frame) {
            Ok(RequestRoute::Storage(request)) => storage_response(now, &request, replicas),
            Ok(RequestRoute::Respond(local)) => {
                let frame = local.to_frame().ok();
                if let Some(creation) = local.creation {
                    node.auto_create_topics(now, creation);
                }
                frame
            }
            Ok(RequestRoute::Forward(request)) => return self.forward(now, slot, request, node),
            Ok(RequestRoute::Login(frame)) => Some(frame),
            Ok(RequestRoute::LoginFailed { .. }) | Err(_) => None,
        };
        self.respond_or_close(slot, response);
    }

    /// Sends the responses of the active controller to their clients.
    pub(super) fn relay_responses(&mut self, node: &mut BrokerNode) {
        while let Some((id, result)) = node.poll_controller_response() {
            let Some((slot, request)) = self.forwarded.remove(&id) else {
                continue;
            };

            let frame = request.to_response_frame(result).ok();
            if let Some(duration) = frame.as_ref().and_then(|frame| request.throttle_time(frame)) {
                self.connections.throttle(slot.conn(), duration);
            }
            self.respond_or_close(slot, frame);
        }
    }

    fn forward(
        &mut self,
        now: Now,
        slot: ResponseSlot,
        request: ForwardedRequest,
        node: &mut BrokerNode,
    ) {
        let Ok(envelope) = request.to_envelope() else {
            return self.respond_or_close(slot, None);
        };
        self.last_request_id += 1;
        self.forwarded.insert(self.last_request_id, (slot, request));
        node.send_to_controller(now, self.last_request_id, envelope.into());
    }

    fn respond_or_close(&mut self, slot: ResponseSlot, frame: Option<Bytes>) {
        match frame {
            Some(frame) => self.connections.respond(slot, frame),
            None => {
                self.sessions.remove(&slot.conn());
                self.connections.close_connection(slot.conn());
            }
        }
    }
}

/// The response to a request for records; `None` if the connection must be closed.
fn storage_response(
    now: Now,
    request: &ClientRequest,
    replicas: &DatalessReplicas,
) -> Option<Bytes> {
    let response: Response = match request.decode().ok()? {
        Request::Fetch(fetch) => replicas.handle_fetch(now.mono, &fetch).into(),
        Request::ListOffsets(list) => list_offsets_error_response(&list).into(),
        Request::Produce(produce) if produce.acks != 0 => produce_error_response(&produce).into(),
        // With acks=0 the client reads no response.
        _ => return None,
    };
    request.encode_response(response).ok()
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
