//! Flow control of an accepted connection: limits its requests in flight and its memory.
//!
//! A request is *unanswered* until the node responds, and *in flight* until the response is
//! written. The next request is passed to the node as soon as all of these hold:
//!
//! 1. The connection is not throttled (KIP-219).
//! 2. The requests in flight, the next one among them, stay within
//!    [`Limits::max_in_flight_per_connection`] and a quarter of [`Limits::max_memory_bytes`]. The
//!    largest requests are in flight alone. With [`Limits::initial_response_bytes`] a request
//!    counts at least like the recent responses.
//! 3. If its response may be large, no other request is unanswered. So the response is written at
//!    once and never waits in memory for earlier ones.
//! 4. No other request of the connection is unanswered, or there is room in
//!    [`Limits::max_unanswered_requests`], which all connections share. So a flood on some
//!    connections does not make the others wait for long.
//!
//! Rules 2 to 4 do not apply to the few fetches that the node lets a voter pipeline. Each of
//! those fetches carries an acknowledgement, for which a commit may wait.
//!
//! These limits only delay requests. `connection_quotas.rs` closes connections if all of them
//! together hold too much memory, and [`FlowControl`] tells it how much this one holds.
//! `request_memory.rs` limits the requests in the node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::io::api_of_request;
use quorate_protocol::messages::ApiKey;
use quorate_types::MonoTime;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::clock::Clock;
use crate::connection_quotas::ConnectionPermit;
use crate::limits::Limits;

/// A connection counts like this much memory until its peer has logged in. That limits the number
/// of such connections, which anybody can open.
const LOGIN_BYTES: usize = 16 * 1024;

/// A voter's fetch is far smaller.
const MAX_PIPELINED_REQUEST_BYTES: usize = 16 * 1024;

pub(crate) struct FlowControl {
    clock: Clock,
    permit: ConnectionPermit,
    /// Whether the peer has logged in, or need not.
    is_authenticated: AtomicBool,
    max_frame_bytes: usize,
    max_login_frame_bytes: usize,
    /// The maximum total cost of the requests in flight, and the minimum cost of one.
    max_in_flight_cost: usize,
    min_request_cost: usize,
    /// [`Limits::max_unanswered_requests`]
    shared_request_permits: Arc<Semaphore>,
    state: Mutex<FlowState>,
    /// Notified when a response is sent or written.
    progress: Notify,
}

#[derive(Default)]
struct FlowState {
    throttled_until: MonoTime,
    in_flight: VecDeque<InFlightRequest>,
    /// The total cost of the requests in flight.
    in_flight_cost: usize,
    unanswered_request_count: usize,
    /// How many requests may be in flight regardless of rules 2 to 4.
    max_pipelined_requests: usize,
    /// The permits of unanswered requests, except the first.
    shared_permits: Vec<OwnedSemaphorePermit>,
    /// Bytes of responses that are queued because the peer does not read them yet.
    unsent_bytes: usize,
    /// Rises to a large response at once, and falls by an eighth with each smaller one.
    expected_response_bytes: Option<usize>,
}

struct InFlightRequest {
    cost: usize,
    bytes: usize,
}

impl FlowControl {
    /// Flow control of a new connection; peers that have to authenticate may only send small frames
    /// before.
    pub(crate) fn new(
        clock: Clock,
        limits: &Limits,
        shared_requests: Arc<Semaphore>,
        permit: ConnectionPermit,
        requires_authentication: bool,
    ) -> FlowControl {
        if requires_authentication {
            permit.add_memory(LOGIN_BYTES);
        }

        let max_in_flight = limits.max_in_flight_per_connection.max(1);
        let min_cost = (limits.max_memory_bytes / 4 / max_in_flight).max(1);

        FlowControl {
            clock,
            permit,
            is_authenticated: AtomicBool::new(!requires_authentication),
            max_frame_bytes: limits.max_frame_bytes,
            max_login_frame_bytes: limits.max_login_frame_bytes.min(limits.max_frame_bytes),
            max_in_flight_cost: min_cost.saturating_mul(max_in_flight),
            min_request_cost: min_cost,
            shared_request_permits: shared_requests,
            state: Mutex::new(FlowState {
                expected_response_bytes: limits.initial_response_bytes,
                ..FlowState::default()
            }),
            progress: Notify::new(),
        }
    }

    /// The largest frame that is accepted now.
    pub(crate) fn max_frame_bytes(&self) -> usize {
        if self.is_authenticated.load(Ordering::Acquire) {
            self.max_frame_bytes
        } else {
            self.max_login_frame_bytes
        }
    }

    /// Accepts frames of any allowed size, since the peer has authenticated.
    pub(crate) fn set_authenticated(&self) {
        // A login can be renewed.
        if !self.is_authenticated.swap(true, Ordering::AcqRel) {
            self.permit.release_memory(LOGIN_BYTES);
        }
    }

    pub(crate) fn allow_pipelining(&self, requests: usize) {
        self.state.lock().max_pipelined_requests = requests;
    }

    /// Passes no request to the node for a while.
    pub(crate) fn throttle(&self, time: Duration) {
        let until = self.clock.mono() + time;
        let mut state = self.state.lock();
        state.throttled_until = state.throttled_until.max(until);
    }

    /// Waits until a request may be passed to the node.
    pub(crate) async fn admit_request(&self, request: &[u8]) {
        while let Some(time) = self.remaining_throttle_time() {
            tokio::time::sleep(time).await;
        }

        // Including the length prefix.
        let bytes = 4 + request.len();
        let is_large = has_large_response(request);
        let cost = if is_large {
            self.max_in_flight_cost.div_ceil(2)
        } else {
            let response_bytes = self.state.lock().expected_response_bytes.unwrap_or(0);
            bytes.max(response_bytes).clamp(self.min_request_cost, self.max_in_flight_cost)
        };

        let is_small_fetch =
            bytes <= MAX_PIPELINED_REQUEST_BYTES && api_of_request(request) == Some(ApiKey::Fetch);
        let may_pipeline = |state: &FlowState| {
            is_small_fetch && state.in_flight.len() < state.max_pipelined_requests
        };
        let has_room = |state: &FlowState| {
            state.in_flight_cost + cost <= self.max_in_flight_cost
                && (state.unanswered_request_count == 0 || !is_large)
        };
        self.wait_until(|state| may_pipeline(state) || has_room(state)).await;

        let is_exempt =
            |state: &FlowState| may_pipeline(state) || state.unanswered_request_count == 0;
        let shared_permit = tokio::select! {
            biased;
            () = self.wait_until(is_exempt) => None,
            // The semaphore is never closed.
            permit = self.shared_request_permits.clone().acquire_owned() => permit.ok(),
        };

        // A window must leave room for the voter's other requests.
        let mut state = self.state.lock();
        let cost = if may_pipeline(&state) { 0 } else { cost };
        state.in_flight.push_back(InFlightRequest { cost, bytes });
        state.in_flight_cost += cost;
        state.unanswered_request_count += 1;
        state.shared_permits.extend(shared_permit);
    }

    /// Only one task may wait at a time.
    async fn wait_until(&self, holds: impl Fn(&FlowState) -> bool) {
        while !holds(&self.state.lock()) {
            self.progress.notified().await;
        }
    }

    /// Counts received bytes. They do not keep a connection open whose peer does not read its
    /// responses.
    pub(crate) fn record_received_bytes(&self, bytes: usize) {
        self.permit.add_memory(bytes);
        if self.state.lock().unsent_bytes == 0 {
            self.permit.record_activity(bytes);
        }
    }

    /// The node has responded to a request. This many bytes of the response are queued.
    pub(crate) fn record_response(&self, queued_bytes: usize) {
        {
            let mut state = self.state.lock();
            state.unanswered_request_count = state.unanswered_request_count.saturating_sub(1);
            state.shared_permits.pop();
            state.unsent_bytes += queued_bytes;
            // Large responses are always queued.
            if let Some(expected) = &mut state.expected_response_bytes {
                *expected = queued_bytes.max(*expected - *expected / 8);
            }
        }
        self.progress.notify_one();
        if queued_bytes > 0 {
            self.permit.add_memory(queued_bytes);
        }
    }

    /// Responses were written, this many bytes of them from the queue.
    pub(crate) fn record_written_responses(&self, responses: usize, queued_bytes: usize) {
        let mut released = queued_bytes;
        {
            let mut state = self.state.lock();
            state.unsent_bytes = state.unsent_bytes.saturating_sub(queued_bytes);
            for _ in 0..responses {
                let Some(request) = state.in_flight.pop_front() else {
                    break;
                };
                state.in_flight_cost -= request.cost;
                released += request.bytes;
            }
        }
        self.permit.record_activity(queued_bytes);
        self.permit.release_memory(released);
        self.progress.notify_one();
    }

    /// Notes that a part of a response was written.
    pub(crate) fn record_activity(&self, bytes: usize) {
        self.permit.record_activity(bytes);
    }

    /// Counts no request as unanswered, since the node sends no more responses on this connection.
    pub(crate) fn clear_unanswered_requests(&self) {
        let mut state = self.state.lock();
        state.unanswered_request_count = 0;
        state.shared_permits.clear();
    }

    /// The limits of the node's connections that this one counts for.
    pub(crate) fn permit(&self) -> &ConnectionPermit {
        &self.permit
    }

    /// Waits until nothing was sent or received for `timeout`. A connection is not idle while it is
    /// throttled or has unanswered requests.
    pub(crate) async fn wait_until_idle(&self, timeout: Duration) {
        let timeout = timeout.max(Duration::from_millis(1));
        loop {
            let idle = self.clock.mono().since(self.permit.last_active());
            let left = timeout.saturating_sub(idle);
            if !left.is_zero() {
                tokio::time::sleep(left).await;
            } else if self.state.lock().unanswered_request_count > 0
                || self.remaining_throttle_time().is_some()
            {
                // The response will be activity, so it is early enough to check after another
                // timeout.
                tokio::time::sleep(timeout).await;
            } else {
                return;
            }
        }
    }

    fn remaining_throttle_time(&self) -> Option<Duration> {
        let until = self.state.lock().throttled_until;
        let left = until.since(self.clock.mono());
        (!left.is_zero()).then_some(left)
    }
}

/// Whether the response may be far larger than the request: megabytes of the log or of a snapshot.
fn has_large_response(request: &[u8]) -> bool {
    matches!(api_of_request(request), Some(ApiKey::Fetch | ApiKey::FetchSnapshot))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::connection_quotas::ConnectionQuotas;

    const SHORT_TIME: Duration = Duration::from_millis(20);

    async fn flow_control(limits: &Limits, shared_requests: &Arc<Semaphore>) -> FlowControl {
        let clock = Clock::new();
        let quotas = ConnectionQuotas::new(clock, limits);
        let listener = quotas.add_listener("A".into());
        let address = Ipv4Addr::LOCALHOST.into();
        let permit = quotas.acquire_permit(listener, address, |_| {}).await.unwrap();
        FlowControl::new(clock, limits, shared_requests.clone(), permit, true)
    }

    /// Flow control with default limits, and room for this many shared requests.
    async fn flow_control_with_permits(shared_requests: usize) -> FlowControl {
        let shared_requests = Arc::new(Semaphore::new(shared_requests));
        flow_control(&Limits::default(), &shared_requests).await
    }

    /// Whether something completes within a short time.
    async fn future_completes_soon(future: impl Future<Output = ()>) -> bool {
        tokio::time::timeout(SHORT_TIME, future).await.is_ok()
    }

    #[tokio::test]
    async fn a_throttled_connection_is_not_read() {
        let flow = flow_control_with_permits(1).await;
        flow.throttle(SHORT_TIME * 10);
        flow.throttle(Duration::ZERO);
        assert!(!future_completes_soon(flow.admit_request(&[0])).await);
        flow.admit_request(&[0]).await;
    }

    #[tokio::test]
    async fn only_the_allowed_number_of_fetches_is_pipelined() {
        let request = |api: ApiKey| [&api.code().to_be_bytes()[..], &[0; 20]].concat();
        let flow = flow_control_with_permits(0).await;
        let is_admitted =
            async |api| future_completes_soon(flow.admit_request(&request(api))).await;
        assert!(is_admitted(ApiKey::Fetch).await);
        assert!(!is_admitted(ApiKey::Fetch).await);

        flow.allow_pipelining(2);
        assert!(!is_admitted(ApiKey::FetchSnapshot).await);
        assert!(is_admitted(ApiKey::Fetch).await);
        assert!(!is_admitted(ApiKey::Fetch).await);
    }

    #[tokio::test]
    async fn larger_frames_are_accepted_after_authentication() {
        let flow = flow_control_with_permits(1).await;
        let limits = Limits::default();
        assert_eq!(flow.max_frame_bytes(), limits.max_login_frame_bytes);
        flow.set_authenticated();
        assert_eq!(flow.max_frame_bytes(), limits.max_frame_bytes);
    }

    #[tokio::test]
    async fn small_requests_are_limited_by_number_and_large_ones_by_size() {
        let limits = Limits {
            max_in_flight_per_connection: 4,
            max_memory_bytes: 16_000,
            ..Limits::default()
        };
        let flow = flow_control(&limits, &Arc::new(Semaphore::new(100))).await;
        let small = vec![0; 10];
        let large = vec![0; 2996];
        let huge = vec![0; 1_000_000];
        for _ in 0..4 {
            assert!(future_completes_soon(flow.admit_request(&small)).await);
        }
        assert!(!future_completes_soon(flow.admit_request(&small)).await);
        flow.record_written_responses(4, 0);
        assert!(future_completes_soon(flow.admit_request(&large)).await);
        assert!(future_completes_soon(flow.admit_request(&small)).await);
        assert!(!future_completes_soon(flow.admit_request(&small)).await);
        flow.record_written_responses(2, 0);
        assert!(future_completes_soon(flow.admit_request(&huge)).await);
        assert!(!future_completes_soon(flow.admit_request(&small)).await);
    }

    #[tokio::test]
    async fn the_requests_in_flight_follow_the_size_of_the_responses() {
        let limits = Limits {
            max_in_flight_per_connection: 40,
            max_memory_bytes: 16_000,
            initial_response_bytes: Some(1000),
            ..Limits::default()
        };
        let flow = flow_control(&limits, &Arc::new(Semaphore::new(100))).await;

        // The number of requests that are admitted, and the size of their responses.
        for (count, response_bytes) in [(4, 2000), (2, 2000), (2, 0), (2, 0), (3, 0)] {
            for _ in 0..count {
                assert!(future_completes_soon(flow.admit_request(&[0])).await);
            }
            assert!(!future_completes_soon(flow.admit_request(&[0])).await);
            (0..count).for_each(|_| flow.record_response(response_bytes));
            flow.record_written_responses(count, count * response_bytes);
        }
    }

    #[tokio::test]
    async fn each_connection_may_have_one_unanswered_request_without_a_permit() {
        let shared = Arc::new(Semaphore::new(1));
        let limits = Limits::default();
        let first = flow_control(&limits, &shared).await;
        assert!(future_completes_soon(first.admit_request(&[0])).await);
        assert!(future_completes_soon(first.admit_request(&[0])).await);
        assert!(!future_completes_soon(first.admit_request(&[0])).await);
        let second = flow_control(&limits, &shared).await;
        assert!(future_completes_soon(second.admit_request(&[0])).await);
        assert!(!future_completes_soon(second.admit_request(&[0])).await);
        second.record_response(0);
        assert!(
            future_completes_soon(second.admit_request(&[0])).await,
            "the first request needs no shared permit"
        );
        first.record_response(0);
        assert!(
            future_completes_soon(second.admit_request(&[0])).await,
            "there is a shared permit"
        );
        drop(second);
        assert_eq!(shared.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_request_with_a_large_response_waits_for_earlier_responses() {
        let flow = flow_control_with_permits(100).await;
        let fetch = ApiKey::Fetch.code().to_be_bytes();
        assert!(future_completes_soon(flow.admit_request(&fetch)).await);
        assert!(future_completes_soon(flow.admit_request(&[0; 2])).await, "others do not wait");
        assert!(!future_completes_soon(flow.admit_request(&fetch)).await);
        flow.record_response(0);
        flow.record_written_responses(1, 0);
        assert!(
            !future_completes_soon(flow.admit_request(&fetch)).await,
            "a request is unanswered"
        );
        flow.record_response(0);
        assert!(future_completes_soon(flow.admit_request(&fetch)).await);
    }

    #[tokio::test]
    async fn a_connection_is_idle_unless_it_is_throttled_or_waits_for_a_response() {
        let shared = Arc::new(Semaphore::new(1));
        let flow = flow_control(&Limits::default(), &shared).await;
        let idle = || flow.wait_until_idle(Duration::from_millis(1));
        assert!(future_completes_soon(idle()).await);
        flow.admit_request(&[0]).await;
        flow.admit_request(&[0]).await;
        assert!(!future_completes_soon(idle()).await, "two responses are missing");
        flow.clear_unanswered_requests();
        assert!(future_completes_soon(idle()).await);
        assert_eq!(shared.available_permits(), 1);
        flow.admit_request(&[0]).await;
        flow.record_response(100);
        assert!(future_completes_soon(idle()).await, "the peer does not read");
        flow.throttle(SHORT_TIME * 10);
        assert!(!future_completes_soon(idle()).await);
    }
}
