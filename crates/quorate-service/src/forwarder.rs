//! Forwards the requests of clients to the leader.
//!
//! A request that is sent is a copy, which no longer counts for the memory of the clients'
//! connections. So only few are sent at a time. The others wait here as they were received, and are
//! dropped if their connection closes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_node::connection_pool::{ConnectionPool, PoolEvent};
use quorate_node::quorum::Quorum;
use quorate_protocol::messages::{EnvelopeRequest, EnvelopeResponse, Response};
use quorate_types::{ErrorCode, MonoTime};

use crate::client_request::{mark_as_forwarded, response_envelope};

/// No further request is sent while those without a response have this size.
const MAX_IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;

/// A smaller request counts like this, which limits their number.
const MIN_REQUEST_BYTES: usize = 4 * 1024;

struct QueuedRequest {
    id: u64,
    envelope: EnvelopeRequest,
    /// Counts from the time at which it is sent.
    timeout: Duration,
}

/// The requests that a node forwards.
pub(crate) struct RequestForwarder {
    /// The connection to the leader.
    pub(crate) pool: ConnectionPool,
    queue: VecDeque<QueuedRequest>,
    /// The size of each request in the pool.
    in_flight: BTreeMap<u64, usize>,
    in_flight_bytes: usize,
}

impl RequestForwarder {
    pub(crate) fn new(pool: ConnectionPool) -> RequestForwarder {
        let (queue, in_flight) = Default::default();
        RequestForwarder { pool, queue, in_flight, in_flight_bytes: 0 }
    }

    /// Queues a request. [`poll`](Self::poll) sends it and returns its response.
    pub(crate) fn forward(&mut self, id: u64, envelope: EnvelopeRequest, timeout: Duration) {
        self.queue.push_back(QueuedRequest { id, envelope, timeout });
    }

    /// Drops the matching requests that are not sent yet.
    pub(crate) fn cancel(&mut self, is_cancelled: impl Fn(u64) -> bool) {
        self.queue.retain(|request| !is_cancelled(request.id));
    }

    /// Sends the requests for which there is room, and returns the next response for a client.
    pub(crate) fn poll(
        &mut self,
        now: MonoTime,
        quorum: &Quorum,
    ) -> Option<(u64, EnvelopeResponse)> {
        if !self.queue.is_empty() {
            let own = quorum.config().raft.local.id;
            let Some((_, leader)) = quorum.leader_address().filter(|(id, _)| *id != own) else {
                let refused = self.queue.pop_front()?;
                return Some((refused.id, response_envelope(Err(ErrorCode::NotController))));
            };

            while self.in_flight_bytes < MAX_IN_FLIGHT_BYTES
                && let Some(QueuedRequest { id, envelope, timeout }) = self.queue.pop_front()
            {
                let bytes = envelope.request_data.len().max(MIN_REQUEST_BYTES);
                self.in_flight.insert(id, bytes);
                self.in_flight_bytes += bytes;
                self.pool.send_request(now, &leader, id, envelope.into(), timeout);
            }
        }

        loop {
            let PoolEvent::Response { id, result, .. } = self.pool.poll()? else {
                continue;
            };
            self.in_flight_bytes -= self.in_flight.remove(&id).unwrap_or(0);

            let response = match result {
                Ok(Response::Envelope(response)) => mark_as_forwarded(response),
                // The leader may have handled the request.
                _ => response_envelope(Err(ErrorCode::NetworkException)),
            };
            return Some((id, response));
        }
    }
}
