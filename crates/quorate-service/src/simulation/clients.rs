//! The clients of a simulated service. They decide like a real [`Client`](crate::Client) when to
//! retry a request.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::io::{AcceptedPeer, ConnId, NodeInput};
use quorate_protocol::messages::{ApiKey, ApiRequest, Request, RequestHeader, Response};
use quorate_sim::CheckResult;
use quorate_types::{MonoTime, NodeId, Offset};

use super::linearizability::response_json;
use super::world::{MAX_PAUSE, OPERATIONS_PER_CLIENT, World};
use crate::RequestError;
use crate::client::{ATTEMPT_TIMEOUT, RETRY_BACKOFF};
use crate::client_request::{
    ANY_EPOCH, Attempt, ClientRequest, RequestAttempts, decode_read_response,
};
use crate::completed_requests::ServiceRequestId;
use crate::service::CommittedState;
use crate::state_machine::StateMachine;

/// The connections of clients, which the network does not know, have larger numbers.
const FIRST_CLIENT_CONN_ID: u64 = 1 << 40;

/// A request or a read of a client.
#[derive(Debug)]
pub(super) struct Operation<State> {
    client: usize,
    pub(super) id: ServiceRequestId,
    /// The request as JSON; empty for a read.
    pub(super) request: String,
    /// The request in the encoding of the service.
    encoded_request: Bytes,
    pub(super) began_at: MonoTime,
    pub(super) ended_at: MonoTime,
    pub(super) outcome: Option<Outcome<State>>,
    attempts: RequestAttempts,
    /// The number of the current attempt.
    attempt_id: u64,
    /// A read that waits until a node has applied everything before an offset.
    pending_read: Option<(NodeId, u64, i64)>,
}

#[derive(Debug, Clone)]
pub(super) enum Outcome<State> {
    /// As JSON.
    Response(String),
    Read {
        state: State,
        end: i64,
    },
}

impl<State> Operation<State> {
    /// The request of an operation that is not a read.
    pub(super) fn decode_request<S: StateMachine>(&self) -> S::Request {
        S::decode(&self.encoded_request).expect("a node has decoded it")
    }
}

impl<State> fmt::Display for Outcome<State> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Response(response) => write!(f, "the response {response}"),
            Outcome::Read { end, .. } => write!(f, "the state at offset {end}"),
        }
    }
}

impl<State> fmt::Display for Operation<State> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.request {
            "" => write!(f, "a read of client {}", self.client + 1),
            request => write!(f, "the request {request} of client {}", self.client + 1),
        }
    }
}

/// An attempt that waits for its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingAttempt {
    operation: usize,
    id: u64,
    attempt: Attempt,
}

/// Something that a client does.
#[derive(Debug, Clone, Copy)]
pub(super) enum ClientEvent {
    Begin { client: usize },
    Attempt { operation: usize },
    Timeout { operation: usize, attempt: u64 },
}

impl<S: StateMachine> World<'_, S> {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn schedule(&mut self, within: Duration, event: ClientEvent) {
        let simulation = &mut self.simulation;
        let at = simulation.now + simulation.rng.duration(within / 10, within);
        let id = self.next_id();
        self.client_events.insert((at, id), event);
    }

    pub(super) fn handle_client_event(&mut self, event: ClientEvent) -> CheckResult {
        match event {
            ClientEvent::Begin { client } => self.begin_operation(client),
            // The response to an earlier attempt may have arrived during the backoff.
            ClientEvent::Attempt { operation } if self.operations[operation].outcome.is_some() => {
                Ok(())
            }
            ClientEvent::Attempt { operation } => self.send_operation(operation),
            ClientEvent::Timeout { operation, attempt } => {
                let pending = &self.operations[operation];
                if pending.outcome.is_none() && pending.attempt_id == attempt {
                    let text = pending.to_string();
                    self.note(|| format!("{text} has got no response and is retried"));
                    return self.send_operation(operation);
                }
                Ok(())
            }
        }
    }

    fn begin_operation(&mut self, client: usize) -> CheckResult {
        let state = self.committed_state();
        let rng = &mut self.simulation.rng;
        let request = (!rng.one_in(4)).then(|| (self.new_request)(rng, &state));

        let id = ServiceRequestId(u128::from(self.next_id()));
        let (request, encoded_request, client_request) = match request {
            None => (String::new(), Bytes::new(), ClientRequest::Read),
            Some(request) => {
                let json = serde_json::to_string(&request).expect("a request can be encoded");
                let request = Bytes::from(S::encode(&request).expect("a request can be encoded"));
                (
                    json,
                    request.clone(),
                    ClientRequest::Submit { max_epoch: ANY_EPOCH, id, is_retry: false, request },
                )
            }
        };
        self.operations.push(Operation {
            client,
            id,
            request,
            encoded_request,
            began_at: self.simulation.now,
            ended_at: self.simulation.now,
            outcome: None,
            attempts: RequestAttempts::new(client_request).expect("a small request"),
            attempt_id: 0,
            pending_read: None,
        });
        self.send_operation(self.operations.len() - 1)
    }

    /// Sends an operation to a random node.
    fn send_operation(&mut self, index: usize) -> CheckResult {
        let id = NodeId(1 + self.simulation.rng.index(3) as i32);
        let attempt = self.next_id();
        let operation = &mut self.operations[index];
        let is_first = operation.attempt_id == 0;
        operation.attempt_id = attempt;
        operation.pending_read = None;

        let (sent, request) = operation.attempts.next_attempt();
        let text = operation.to_string();
        let timeout = ClientEvent::Timeout { operation: index, attempt };
        self.schedule(ATTEMPT_TIMEOUT, timeout);
        if is_first {
            self.note(|| format!("{text} is sent to node {id}"));
        }

        let header = RequestHeader { api_key: ApiKey::Envelope.code(), ..Default::default() };
        let frame = Request::Envelope(request).to_frame(&header).expect("an Envelope of any size");
        let conn = ConnId::Accepted(FIRST_CLIENT_CONN_ID + attempt);
        self.pending_attempts
            .insert(conn, PendingAttempt { operation: index, id: attempt, attempt: sent });

        let peer =
            AcceptedPeer { listener_index: 1, ..AcceptedPeer::with_address(vec![127, 0, 0, 1]) };
        let simulation = &mut self.simulation;
        let pid = simulation.machines[&id].pid;
        simulation.send_input(id, pid, NodeInput::Accepted { conn, peer })?;
        simulation.send_input(id, pid, NodeInput::Frame { conn, frame })
    }

    /// Handles the responses of the nodes, and completes the reads whose node has applied enough.
    pub(super) fn handle_responses(&mut self) -> Result<(), String> {
        for (id, conn, frame) in std::mem::take(&mut self.simulation.cluster.responses) {
            if let Some(pending) = self.pending_attempts.remove(&conn) {
                self.on_response(pending, &frame, id)?;
            }
        }
        self.complete_reads();
        Ok(())
    }

    fn on_response(
        &mut self,
        pending: PendingAttempt,
        frame: &Bytes,
        id: NodeId,
    ) -> Result<(), String> {
        let index = pending.operation;
        let operation = &mut self.operations[index];
        // Another attempt may have ended the operation, or the response is lost with the
        // connection.
        if operation.outcome.is_some() || self.simulation.rng.one_in(20) {
            return Ok(());
        }

        let response = Response::from_frame(ApiKey::Envelope, 0, 0, frame);
        let Ok(Response::Envelope(response)) = response else {
            return Err("a node sent an invalid response".to_owned());
        };

        // A simulated caller submits a request again after the client has given it up.
        let response = match operation.attempts.on_response(pending.attempt, response) {
            Err(RequestError::OutcomeUnknown) => Ok(None),
            response => response,
        };
        match response.map_err(|error| format!("{operation} has failed: {error}"))? {
            Some(data) if operation.request.is_empty() => {
                let pid = self.simulation.machines[&id].pid;
                let end = decode_read_response(&data);
                operation.pending_read = end.map(|end| (id, pid, end));
            }
            Some(data) => {
                self.complete_operation(index, Outcome::Response(response_json::<S>(&data)))
            }
            // A later attempt is open already.
            None if operation.attempt_id != pending.id => {}
            None => self.schedule(RETRY_BACKOFF, ClientEvent::Attempt { operation: index }),
        }
        Ok(())
    }

    fn complete_reads(&mut self) {
        for index in 0..self.operations.len() {
            let Some((id, pid, wanted)) = self.operations[index].pending_read else {
                continue;
            };
            let machine = &self.simulation.machines[&id];
            let is_running = machine.process.is_some() && machine.pid == pid;
            let committed = self.simulation.cluster.committed_states[&id].borrow();
            let CommittedState { state, end: Offset(end) } = committed.to_state();
            drop(committed);
            if is_running && end >= wanted {
                self.operations[index].pending_read = None;
                self.complete_operation(index, Outcome::Read { state, end });
            }
        }
    }

    fn complete_operation(&mut self, index: usize, outcome: Outcome<S::State>) {
        let operation = &mut self.operations[index];
        let text = format!("{operation} got {outcome}");
        let client = operation.client;
        operation.outcome = Some(outcome);
        operation.ended_at = self.simulation.now;
        self.note(|| text);
        let begun = self.operations.iter().filter(|operation| operation.client == client);
        if begun.count() < OPERATIONS_PER_CLIENT {
            self.schedule(MAX_PAUSE, ClientEvent::Begin { client });
        }
    }
}
