//! The requests that a controller has passed to Raft or to the engine, until their responses
//! arrive.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_controller::ControllerCommand;
use quorate_engine::CommandId;
use quorate_node::io::ConnId;
use quorate_node::responder::Responder;

use super::audit::is_audited;

/// A command that waits for the engine's response.
pub(super) struct PendingCommand {
    pub(super) to: Responder,
    /// The request without its header, from which an error response is built. While it is held, the
    /// request counts towards the driver's memory limit.
    pub(super) request_body: Bytes,
}

/// The requests without a response, by their ids.
#[derive(Default)]
pub(super) struct PendingRequests {
    /// Requests that wait for a response of the quorum.
    pub(super) quorum_requests: BTreeMap<u64, Responder>,
    pub(super) commands: BTreeMap<CommandId, PendingCommand>,
    /// Commands that wait for a lookup of the host names in them.
    pub(super) resolving_commands: BTreeMap<CommandId, ControllerCommand>,
    last_id: u64,
}

impl PendingRequests {
    /// A new id for a request to the quorum or the engine.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Forgets the quorum requests of a closed connection, and returns their ids.
    pub(super) fn cancel_quorum_requests(&mut self, conn: ConnId) -> Vec<u64> {
        // A change of the quorum continues without its client, and the audit needs its outcome.
        let mut cancelled = Vec::new();
        self.quorum_requests.retain(|token, to| {
            let is_cancelled = to.conn() == conn && !is_audited(to.api());
            cancelled.extend(is_cancelled.then_some(*token));
            !is_cancelled
        });
        cancelled
    }
}
