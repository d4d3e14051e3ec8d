//! FindCoordinator. There are no groups and no transactions, so there are no coordinators.

use quorate_protocol::messages::find_coordinator::Coordinator;
use quorate_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use quorate_types::ErrorCode;

const ERROR: ErrorCode = ErrorCode::CoordinatorNotAvailable;
const ERROR_MESSAGE: &str = "this cluster supports no groups and no transactions";

/// Builds the response to FindCoordinator for a broker that has no coordinators. The error is
/// always `COORDINATOR_NOT_AVAILABLE`, which makes clients retry later.
pub fn find_coordinator(version: i16, request: &FindCoordinatorRequest) -> FindCoordinatorResponse {
    if version < 4 {
        return FindCoordinatorResponse {
            error_code: ERROR,
            error_message: Some(ERROR_MESSAGE.to_owned()),
            node_id: -1,
            port: -1,
            ..Default::default()
        };
    }

    // From version 4 on a request has several keys (KIP-699).
    let error_response = |key: &String| Coordinator {
        key: key.clone(),
        node_id: -1,
        port: -1,
        error_code: ERROR,
        error_message: Some(ERROR_MESSAGE.to_owned()),
        ..Default::default()
    };
    FindCoordinatorResponse {
        coordinators: request.coordinator_keys.iter().map(error_response).collect(),
        ..Default::default()
    }
}
