//! Requests that the simulator passes to the active controller itself, without a client on the
//! network.

use bytes::Bytes;
use quorate_node::io::{AcceptedPeer, ConnId, NodeInput};
use quorate_protocol::messages::{ApiKey, ApiRequest, Request, RequestHeader};
use quorate_types::NodeId;

use super::KafkaCluster;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

#[derive(Debug, Default)]
pub(super) struct DirectRequests {
    count: u64,
    /// The request whose response is awaited.
    call: Option<SentRequest>,
    response: Option<Bytes>,
}

#[derive(Debug, Clone, Copy)]
#[cfg_attr(not(feature = "shards"), expect(dead_code))]
struct SentRequest {
    controller: NodeId,
    pid: u64,
    conn: ConnId,
    api: ApiKey,
}

impl DirectRequests {
    pub(super) fn on_response(&mut self, conn: ConnId, frame: Bytes) {
        if self.call.is_some_and(|call| call.conn == conn) {
            self.response = Some(frame);
        }
    }
}

impl Simulation<KafkaCluster> {
    /// Sends a request to the active controller, if there is one. Nobody reads the response.
    pub(crate) fn send_to_controller(&mut self, request: impl Into<Request>) -> CheckResult {
        self.send_directly(request.into(), false).map(|_| ())
    }

    /// Sends a request whose response [`finish_call`](Self::finish_call) returns. Returns whether a
    /// controller is active.
    #[cfg(feature = "shards")]
    pub(super) fn begin_call(
        &mut self,
        request: impl Into<Request>,
    ) -> Result<bool, InvariantViolation> {
        self.cluster.direct_requests.response = None;
        self.send_directly(request.into(), true)
    }

    /// The response to the last call, if it has arrived.
    #[cfg(feature = "shards")]
    pub(super) fn finish_call(
        &mut self,
    ) -> Result<Option<quorate_protocol::messages::Response>, InvariantViolation> {
        let requests = &mut self.cluster.direct_requests;
        let (Some(call), Some(frame)) = (requests.call, requests.response.take()) else {
            return Ok(None);
        };
        let closed = NodeInput::Closed { conn: call.conn, by_peer: true };
        self.send_input(call.controller, call.pid, closed)?;

        let version = call.api.latest_version();
        quorate_protocol::messages::Response::from_frame(call.api, version, 0, &frame)
            .map(Some)
            .map_err(|error| InvariantViolation::new("responses can be decoded", error.to_string()))
    }

    fn send_directly(
        &mut self,
        request: Request,
        is_awaited: bool,
    ) -> Result<bool, InvariantViolation> {
        let Some(controller) = self.active_controller() else {
            return Ok(false);
        };
        let api = request.key();
        let header = RequestHeader {
            api_key: api.code(),
            api_version: api.latest_version(),
            ..Default::default()
        };
        let frame = request.to_frame(&header).expect("the newest version has all fields");

        // The network numbers its connections from zero.
        let requests = &mut self.cluster.direct_requests;
        requests.count += 1;
        let conn = ConnId::Accepted(u64::MAX - requests.count);
        let pid = self.machines[&controller].pid;
        if is_awaited {
            requests.call = Some(SentRequest { controller, pid, conn, api });
        }

        let peer = AcceptedPeer::with_address(vec![0; 4]);
        self.send_input(controller, pid, NodeInput::Accepted { conn, peer })?;
        self.send_input(controller, pid, NodeInput::Frame { conn, frame })?;
        Ok(true)
    }
}
