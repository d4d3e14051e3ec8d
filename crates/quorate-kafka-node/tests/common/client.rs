//! The test as a client: requests and responses.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::io::{ConnId, NodeInput};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    ApiKey, ApiRequest, CreateTopicsRequest, Request, RequestHeader, Response,
};
use quorate_types::{ErrorCode, NodeId};

use super::{FRAME_DELAY, TEST_CLIENT, TestCluster};

/// The timeout for a response.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// A request's frame.
pub fn frame(version: i16, correlation: i32, request: &Request) -> Bytes {
    try_frame(version, correlation, request).unwrap()
}

/// A request's frame, if that version can express the request.
pub fn try_frame(version: i16, correlation: i32, request: &Request) -> Option<Bytes> {
    let header = RequestHeader {
        api_key: request.key().code(),
        api_version: version,
        correlation_id: correlation,
        client_id: Some("test".into()),
        ..Default::default()
    };
    request.to_frame(&header).ok()
}

/// The newest version of a request.
pub fn newest_version(request: &Request) -> i16 {
    request.key().versions().unwrap().max
}

/// A request to create topics of one partition and one replica.
pub fn create_topics_request(topics: &[&str]) -> Request {
    let topic = |name: &&str| CreatableTopic {
        name: (*name).to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    Request::from(CreateTopicsRequest {
        topics: topics.iter().map(topic).collect(),
        timeout_ms: 30_000,
        ..Default::default()
    })
}

/// The result of the first topic of a creation.
pub fn first_topic_error(response: &Response) -> ErrorCode {
    match response {
        Response::CreateTopics(response) => response.topics[0].error_code,
        other => panic!("{other:?} is no CreateTopics response"),
    }
}

impl TestCluster {
    /// Connects to a node.
    pub fn connect(&mut self, to: NodeId) -> ConnId {
        self.last_conn += 1;
        let conn = ConnId::Outbound(self.last_conn);
        let address = self.machines[&to].address.clone();
        self.open_connection(TEST_CLIENT, 0, conn, &address);
        assert!(self.is_open(conn), "{to} does not listen");
        conn
    }

    /// Whether a connection is open.
    pub fn is_open(&self, conn: ConnId) -> bool {
        self.peers.contains_key(&(TEST_CLIENT, conn))
    }

    /// Sends a frame.
    pub fn send(&mut self, conn: ConnId, frame: Bytes) {
        self.deliver(TEST_CLIENT, conn, |conn| NodeInput::Frame { conn, frame });
    }

    /// Closes a connection.
    pub fn close(&mut self, conn: ConnId) {
        self.deliver(TEST_CLIENT, conn, |conn| NodeInput::Closed { conn });
        if let Some(other) = self.peers.remove(&(TEST_CLIENT, conn)) {
            self.peers.remove(&other);
        }
    }

    /// Sends a request and returns its correlation id.
    pub fn send_request(&mut self, conn: ConnId, version: i16, request: &Request) -> i32 {
        self.last_correlation_id += 1;
        self.send(conn, frame(version, self.last_correlation_id, request));
        self.last_correlation_id
    }

    /// The number of received frames that were not taken.
    pub fn received_count(&self, conn: ConnId) -> usize {
        self.inbox.get(&conn).map_or(0, |frames| frames.len())
    }

    /// The next frame; `None` if the connection is closed or the timeout expires.
    pub fn receive(&mut self, conn: ConnId) -> Option<Bytes> {
        self.run_until(TIMEOUT, |cluster| {
            cluster.received_count(conn) > 0 || !cluster.is_open(conn)
        });
        self.inbox.get_mut(&conn)?.pop_front()
    }

    /// Sends a frame. Returns whether that closes the connection without a response.
    pub fn frame_closes_connection(&mut self, node: NodeId, frame: Bytes) -> bool {
        let conn = self.connect(node);
        self.send(conn, frame);
        self.run_until(TIMEOUT, |cluster| {
            cluster.received_count(conn) > 0 || !cluster.is_open(conn)
        });
        self.received_count(conn) == 0 && !self.is_open(conn)
    }

    /// Sends a request in its newest version on a new connection and returns the response.
    pub fn call(&mut self, node: NodeId, request: &Request) -> Option<Response> {
        self.call_version(node, newest_version(request), request)
    }

    /// The same in that version.
    pub fn call_version(
        &mut self,
        node: NodeId,
        version: i16,
        request: &Request,
    ) -> Option<Response> {
        let conn = self.connect(node);
        let correlation = self.send_request(conn, version, request);
        let response = self.receive(conn);
        self.close(conn);
        Some(decode(request.key(), version, correlation, &response?))
    }

    /// Sends a request and returns when the node has received it.
    pub fn start_request(&mut self, node: NodeId, request: &Request) -> (ConnId, i32) {
        let conn = self.connect(node);
        let correlation = self.send_request(conn, newest_version(request), request);
        self.run_for(FRAME_DELAY * 2);
        (conn, correlation)
    }
}

/// Decodes a response.
pub fn decode(api: ApiKey, version: i16, correlation: i32, frame: &Bytes) -> Response {
    Response::from_frame(api, version, correlation, frame).unwrap()
}
