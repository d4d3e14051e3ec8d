//! The requests that a controller has passed to Raft or to the engine, until their responses
//! arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use bytes::Bytes;
use quorate_controller::{ControllerCommand, QuorumController};
use quorate_engine::{CommandHandler, CommandId};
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

struct DelayedCommand {
    command: ControllerCommand,
    is_resolving: bool,
}

/// The requests without a response, by their ids.
#[derive(Default)]
pub(super) struct PendingRequests {
    /// Requests that wait for a response of the quorum.
    pub(super) quorum_requests: BTreeMap<u64, Responder>,
    /// Those among them whose sender must not learn secrets.
    pub(super) redacted_requests: BTreeSet<u64>,
    /// Those that have waited for a confirmation of this leader.
    pub(super) confirmed_requests: BTreeSet<u64>,
    pub(super) commands: BTreeMap<CommandId, PendingCommand>,
    /// Commands that wait for a lookup of host names: their own, or that of an earlier command of
    /// their connection.
    delayed_commands: BTreeMap<CommandId, DelayedCommand>,
    last_id: u64,
}

impl PendingRequests {
    /// A new id for a request to the quorum or the engine.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Keeps a command that waits for a lookup, or that would overtake such a command of its
    /// connection. Returns any other command.
    pub(super) fn delay_if_needed(
        &mut self,
        id: CommandId,
        command: ControllerCommand,
        is_resolving: bool,
    ) -> Option<ControllerCommand> {
        let key = QuorumController::ordering_key(&command);
        let has_key =
            |other: &DelayedCommand| QuorumController::ordering_key(&other.command) == key;
        if !is_resolving && (key.is_none() || !self.delayed_commands.values().any(has_key)) {
            return Some(command);
        }

        self.delayed_commands.insert(id, DelayedCommand { command, is_resolving });
        None
    }

    /// Ends the lookup of a command. Returns the commands that wait no longer, in their order.
    pub(super) fn on_hosts_resolved(
        &mut self,
        id: CommandId,
        hosts: BTreeSet<String>,
    ) -> Vec<(CommandId, ControllerCommand)> {
        if let Some(delayed) = self.delayed_commands.get_mut(&id) {
            delayed.command.context.resolved_hosts = hosts;
            delayed.is_resolving = false;
        }

        let mut blocked_keys = BTreeSet::new();
        let mut ready = Vec::new();
        for (id, delayed) in mem::take(&mut self.delayed_commands) {
            let key = QuorumController::ordering_key(&delayed.command);
            if delayed.is_resolving || key.is_some_and(|key| blocked_keys.contains(&key)) {
                blocked_keys.extend(key);
                self.delayed_commands.insert(id, delayed);
            } else {
                ready.push((id, delayed.command));
            }
        }
        ready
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
        self.redacted_requests.retain(|token| !cancelled.contains(token));
        self.confirmed_requests.retain(|token| !cancelled.contains(token));
        cancelled
    }
}
