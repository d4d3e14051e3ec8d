//! A user's manager in the controllers of a test, and the test as its client.

use std::time::Duration;

use quorate_controller::ApiError;
use quorate_controller::manager::{Manager, decode_response, encode_request, is_transient};
use quorate_protocol::extensions::{Extension, ManagerCallId};
use quorate_protocol::messages::{Request, Response};
use quorate_types::{ErrorCode, NodeId};

use super::TestCluster;
use crate::kafka::process::KafkaProcess;

/// How long a request is retried, as by a real client.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two attempts.
const CALL_BACKOFF: Duration = Duration::from_millis(50);

/// Managers.
impl TestCluster {
    /// Sends a request to the manager of the active controller. Like a real client, it retries the
    /// request for up to 30 s while there is no response or a transient error.
    ///
    /// # Errors
    /// The error of the controller or its manager, or `REQUEST_TIMED_OUT` if there never was a
    /// response.
    pub fn call_manager<M: Manager>(
        &mut self,
        request: &M::Request,
    ) -> Result<M::Response, ApiError> {
        let request = encode_request::<M>(request, CALL_TIMEOUT)?;
        self.last_manager_call += 1;
        let mut call = ManagerCallId { sequence: self.last_manager_call, ..Default::default() };
        let deadline = self.now() + CALL_TIMEOUT;

        let message = "no active controller with a manager has responded";
        let mut result = Err(ApiError::new(ErrorCode::RequestTimedOut, message));
        while self.now() < deadline {
            let response = self.reachable_active_controller().and_then(|id| {
                let mut attempt = request.clone();
                call.add_to(&mut attempt.unknown_tags);
                let response = self.call(id, &Request::from(attempt));
                call.unanswered_attempts += i32::from(response.is_none());
                response
            });
            if let Some(Response::CallManager(response)) = response {
                let is_final = !is_transient(response.error_code);
                result = decode_response::<M>(response);
                if is_final {
                    break;
                }
            }
            self.run_for(CALL_BACKOFF);
        }
        result
    }

    /// A controller that is cut off considers itself active for a while.
    fn reachable_active_controller(&self) -> Option<NodeId> {
        let mut machines = self.simulation.machines.values();
        let found = machines.find(|machine| {
            machine.process.as_ref().is_some_and(KafkaProcess::is_active)
                && !self.simulation.net.is_blocked(super::CLIENT_ID, machine.id)
        });
        found.map(|machine| machine.id)
    }
}
