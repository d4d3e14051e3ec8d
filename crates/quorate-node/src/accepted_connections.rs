//! The accepted connections of a node, and the order of their responses.
//!
//! Requests of one connection are handled concurrently, but Kafka's clients rely on responses in
//! the order of the requests. So a response that is ready early waits here.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::messages::ApiKey;
use quorate_types::MonoTime;

use crate::io::{AcceptedPeer, ConnId, NodeOutput};
use crate::metrics::{RequestCounts, RequestMetrics};

/// The place of a response in the order of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResponseSlot {
    conn: ConnId,
    request_index: u64,
    /// When the request was received.
    received_at: MonoTime,
}

impl ResponseSlot {
    /// The connection of the request.
    pub fn conn(&self) -> ConnId {
        self.conn
    }
}

#[derive(Debug)]
struct AcceptedConnection {
    peer: AcceptedPeer,
    request_count: u64,
    response_count: u64,
    ready_responses: BTreeMap<u64, Bytes>,
}

/// The accepted connections of a node.
#[derive(Debug, Default)]
pub struct AcceptedConnections {
    connections: BTreeMap<ConnId, AcceptedConnection>,
    request_counts: RequestCounts,
    /// The current time.
    now: MonoTime,
    outputs: Vec<NodeOutput>,
}

impl AcceptedConnections {
    /// Sets the time for the following calls.
    pub fn set_time(&mut self, now: MonoTime) {
        self.now = now;
    }

    /// Adds a connection.
    pub fn add_connection(&mut self, conn: ConnId, peer: AcceptedPeer) {
        self.connections.insert(
            conn,
            AcceptedConnection {
                peer,
                request_count: 0,
                response_count: 0,
                ready_responses: BTreeMap::new(),
            },
        );
    }

    /// Removes a closed connection. Later responses to it are dropped.
    pub fn remove_connection(&mut self, conn: ConnId) {
        self.connections.remove(&conn);
    }

    /// Reserves the place of the response to a new request. `None` if the connection is closed.
    pub fn begin_request(&mut self, conn: ConnId) -> Option<ResponseSlot> {
        let connection = self.connections.get_mut(&conn)?;
        let request_index = connection.request_count;
        connection.request_count += 1;
        Some(ResponseSlot { conn, request_index, received_at: self.now })
    }

    /// The address of the peer, as 4 or 16 bytes.
    pub fn client_address(&self, conn: ConnId) -> &[u8] {
        self.connections.get(&conn).map_or(&[], |connection| &connection.peer.address)
    }

    /// The index of the listener that accepted the connection.
    pub fn listener_index(&self, conn: ConnId) -> usize {
        self.connections.get(&conn).map_or(0, |connection| connection.peer.listener_index)
    }

    /// The number of open connections.
    pub fn len(&self) -> usize {
        self.connections.len()
    }

    /// Whether there are no open connections.
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Adds a response, and sends it together with the later responses that waited for it.
    pub fn respond(&mut self, slot: ResponseSlot, frame: Bytes) {
        let Some(connection) = self.connections.get_mut(&slot.conn) else {
            return;
        };

        if slot.request_index != connection.response_count {
            connection.ready_responses.insert(slot.request_index, frame);
            return;
        }

        let mut next = Some(frame);
        while let Some(frame) = next {
            self.outputs.push(NodeOutput::Send { conn: slot.conn, frame });
            connection.response_count += 1;
            next = connection.ready_responses.remove(&connection.response_count);
        }
    }

    /// The client of a connection has authenticated, so it may send larger frames.
    pub(crate) fn set_authenticated(&mut self, conn: ConnId) {
        self.outputs.push(NodeOutput::Authenticated { conn });
    }

    /// Stops reading a connection for that time.
    pub fn throttle(&mut self, conn: ConnId, duration: Duration) {
        self.outputs.push(NodeOutput::Throttle { conn, duration });
    }

    /// Counts a response in the request metrics.
    pub(crate) fn count_response(&mut self, slot: ResponseSlot, api: ApiKey, version: i16) {
        let duration = self.now.since(slot.received_at);
        self.request_counts.record_request(api, version, duration);
    }

    /// The request metrics.
    pub fn request_metrics(&self) -> Vec<RequestMetrics> {
        self.request_counts.to_metrics()
    }

    /// Closes a connection, for example after an invalid request.
    pub fn close_connection(&mut self, conn: ConnId) {
        if self.connections.remove(&conn).is_some() {
            self.outputs.push(NodeOutput::Close { conn });
        }
    }

    /// Closes all connections.
    pub(crate) fn close_all(&mut self) {
        let closed = std::mem::take(&mut self.connections).into_keys();
        self.outputs.extend(closed.map(|conn| NodeOutput::Close { conn }));
    }

    /// Moves the outputs to `out`.
    pub fn drain_outputs(&mut self, out: &mut impl Extend<NodeOutput>) {
        out.extend(self.outputs.drain(..));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent_frames(connections: &mut AcceptedConnections) -> Vec<Bytes> {
        let outputs = connections.outputs.drain(..);
        outputs
            .map(|output| match output {
                NodeOutput::Send { frame, .. } => frame,
                other => panic!("{other:?} is not a frame"),
            })
            .collect()
    }

    #[test]
    fn responses_are_sent_in_the_order_of_their_requests() {
        let mut connections = AcceptedConnections::default();
        let conn = ConnId::Accepted(1);
        connections.add_connection(conn, AcceptedPeer::with_address(vec![127, 0, 0, 1]));
        let slots: Vec<ResponseSlot> =
            (0..4).filter_map(|_| connections.begin_request(conn)).collect();
        connections.respond(slots[2], Bytes::from_static(b"2"));
        connections.respond(slots[1], Bytes::from_static(b"1"));
        assert!(sent_frames(&mut connections).is_empty());
        connections.respond(slots[0], Bytes::from_static(b"0"));
        assert_eq!(sent_frames(&mut connections), ["0", "1", "2"]);
        connections.respond(slots[3], Bytes::from_static(b"3"));
        assert_eq!(sent_frames(&mut connections), ["3"]);
    }

    #[test]
    fn responses_to_a_closed_connection_are_dropped() {
        let mut connections = AcceptedConnections::default();
        let conn = ConnId::Accepted(1);
        connections.add_connection(conn, AcceptedPeer::default());
        let slot = connections.begin_request(conn).expect("the connection is open");
        connections.remove_connection(conn);
        connections.respond(slot, Bytes::from_static(b"late"));
        assert!(connections.outputs.is_empty());
        assert_eq!(connections.begin_request(conn), None);
    }
}
