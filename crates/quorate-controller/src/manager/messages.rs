//! The requests and responses of a [`Manager`] as the payloads of CallManager.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::messages::{CallManagerRequest, CallManagerResponse};
use quorate_types::ErrorCode;

use super::Manager;
use crate::ApiError;

/// The error of a controller whose cluster has not finalized the feature for tables yet.
pub(crate) const TABLES_DISABLED: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

/// The maximum size of an encoded request or response. A payload is handled in one piece, on the
/// thread that Raft needs too.
pub const MAX_PAYLOAD_BYTES: usize = 1 << 20;

/// Encodes a request for the manager `M` as a CallManager request.
///
/// `timeout` limits the time that the request waits in the controller's queue.
///
/// # Errors
/// If the request cannot be serialized as JSON, or is too large.
pub fn encode_request<M: Manager>(
    request: &M::Request,
    timeout: Duration,
) -> Result<CallManagerRequest, ApiError> {
    let payload = serde_json::to_vec(request).map_err(|error| {
        let message = format!("the request cannot be encoded as JSON: {error}");
        ApiError::new(ErrorCode::InvalidRequest, message)
    })?;
    check_payload_size("request", &payload)?;

    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    Ok(CallManagerRequest { timeout_ms, payload: payload.into(), ..Default::default() })
}

/// Decodes the response of the manager `M`. To get the argument from a
/// [`Response`](quorate_protocol::messages::Response), use `try_into`.
///
/// # Errors
/// The error in the message, or `CORRUPT_MESSAGE` if the request succeeded and its response cannot
/// be decoded.
pub fn decode_response<M: Manager>(response: CallManagerResponse) -> Result<M::Response, ApiError> {
    if !response.error_code.is_none() {
        return Err(ApiError { code: response.error_code, message: response.error_message });
    }

    serde_json::from_slice(&response.payload).map_err(|error| {
        let message = format!(
            "the request was handled, but its response cannot be decoded: {error}; the controller may run \
             another manager or another version of it"
        );
        ApiError::new(ErrorCode::CorruptMessage, message)
    })
}

/// Whether a client should retry a request after this error: the controller is not active or is
/// overloaded, or a new cluster has not enabled tables yet.
pub fn is_transient(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::NotController | ErrorCode::RequestTimedOut | TABLES_DISABLED)
}

pub(super) fn decode_request<M: Manager>(payload: &[u8]) -> Result<M::Request, ApiError> {
    serde_json::from_slice(payload).map_err(|error| {
        let message = format!(
            "the manager cannot decode the request: {error}; the client may be for another manager or \
             another version of it"
        );
        ApiError::new(ErrorCode::InvalidRequest, message)
    })
}

pub(super) fn encode_response<M: Manager>(response: &M::Response) -> Result<Bytes, ApiError> {
    serde_json::to_vec(response).map(Bytes::from).map_err(|error| {
        let message = format!("the manager's response cannot be encoded as JSON: {error}");
        ApiError::new(ErrorCode::UnknownServerError, message)
    })
}

/// `kind` is "request" or "response".
pub(super) fn check_payload_size(kind: &str, payload: &[u8]) -> Result<(), ApiError> {
    if payload.len() > MAX_PAYLOAD_BYTES {
        let message = format!(
            "the {kind} has {} bytes, and the limit is {MAX_PAYLOAD_BYTES}; split it into several",
            payload.len()
        );
        return Err(ApiError::new(ErrorCode::MessageTooLarge, message));
    }
    Ok(())
}
