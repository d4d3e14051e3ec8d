//! The test as a client of its cluster: connections, requests and responses.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::io::{AcceptedPeer, ConnId, NodeInput};
use quorate_protocol::messages::{ApiRequest, Request, RequestHeader, Response};
use quorate_types::NodeId;

use super::{TestCluster, expect_no_violation};
use crate::net::{ConnectionSide, Socket};
use crate::queue::NetworkEvent;

/// The id of the test in the network. Nodes see it as 127.0.0.1.
pub const CLIENT_ID: NodeId = NodeId(i32::MAX);

/// How long the test waits for a response.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

fn client_socket(conn: ConnId) -> Socket {
    Socket { machine: CLIENT_ID, pid: 0, conn }
}

/// The client.
impl TestCluster {
    /// Sends a request in its newest version on a new connection, and waits for the response.
    /// Returns `None` if the connection is closed or [`RESPONSE_TIMEOUT`] passes.
    ///
    /// # Panics
    /// If the node is not running, or the request or the response is invalid.
    pub fn call(&mut self, node: NodeId, request: &Request) -> Option<Response> {
        let versions = request.key().versions().expect("the API of a request is known");
        self.call_version(node, versions.max, request)
    }

    /// Like [`call`](Self::call), in that version.
    pub fn call_version(
        &mut self,
        node: NodeId,
        version: i16,
        request: &Request,
    ) -> Option<Response> {
        let conn = self.connect(node);
        let correlation_id = self.send_request(conn, version, request);
        let frame = self.receive(conn);
        self.close(conn);

        let response = Response::from_frame(request.key(), version, correlation_id, &frame?);
        Some(response.unwrap_or_else(|error| panic!("the response of {node} is invalid: {error}")))
    }

    /// Connects to a node.
    ///
    /// # Panics
    /// If the node is not running.
    pub fn connect(&mut self, node: NodeId) -> ConnId {
        assert!(self.is_running(node), "{node} is not running");
        self.last_conn += 1;
        let conn = ConnId::Outbound(self.last_conn);

        let pid = self.machine(node).pid;
        let (_, accepted) = self.simulation.net.connect(client_socket(conn), node, pid);
        let peer = AcceptedPeer::with_address(vec![127, 0, 0, 1]);
        let input = NodeInput::Accepted { conn: accepted, peer };
        expect_no_violation(self.simulation.send_input(node, pid, input));
        conn
    }

    /// Whether a connection is open, as far as the client knows.
    pub fn is_open(&self, conn: ConnId) -> bool {
        self.simulation.net.connection_of(client_socket(conn)).is_some()
    }

    /// Closes a connection.
    pub fn close(&mut self, conn: ConnId) {
        self.simulation.close(client_socket(conn));
    }

    /// Sends any bytes as a frame. They are lost if the connection is closed.
    pub fn send(&mut self, conn: ConnId, frame: Bytes) {
        if let Some((connection, _)) = self.simulation.net.connection_of(client_socket(conn)) {
            self.simulation.send(connection, ConnectionSide::Acceptor, NetworkEvent::Frame(frame));
        }
    }

    /// Sends a request and returns its correlation id.
    ///
    /// # Panics
    /// If that version cannot express the request.
    pub fn send_request(&mut self, conn: ConnId, version: i16, request: &Request) -> i32 {
        self.last_correlation_id += 1;
        let header = RequestHeader {
            api_key: request.key().code(),
            api_version: version,
            correlation_id: self.last_correlation_id,
            client_id: Some("test".into()),
            ..Default::default()
        };

        match request.to_frame(&header) {
            Ok(frame) => self.send(conn, frame),
            Err(error) => panic!("version {version} cannot express the request: {error}"),
        }
        self.last_correlation_id
    }

    /// The number of frames that have arrived and were not [received](Self::receive) yet.
    pub fn received_count(&self, conn: ConnId) -> usize {
        self.simulation.cluster.inboxes.get(&conn).map_or(0, VecDeque::len)
    }

    /// Waits for the next frame. Returns `None` if the connection is closed or [`RESPONSE_TIMEOUT`]
    /// passes.
    pub fn receive(&mut self, conn: ConnId) -> Option<Bytes> {
        self.run_until(RESPONSE_TIMEOUT, |cluster| {
            cluster.received_count(conn) > 0 || !cluster.is_open(conn)
        });
        self.simulation.cluster.inboxes.get_mut(&conn)?.pop_front()
    }
}
