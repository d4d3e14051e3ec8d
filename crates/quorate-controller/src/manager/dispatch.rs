//! Runs a user's manager for a request or a tick.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::EarlyReturn;
use quorate_protocol::extensions::{Extension, ManagerCallId, ManagerCallStatus};
use quorate_protocol::messages::{CallManagerRequest, CallManagerResponse};
use quorate_types::{ErrorCode, catch_panic};

use super::applied_calls::{Call, CallState};
use super::messages::check_payload_size;
use super::{RawManager, Tx};
use crate::error::policy_error;
use crate::features::{TablesDisabled, check_tables_enabled};
use crate::quorum_controller::Proposal;
use crate::{ApiError, QuorumController, RequestContext};

/// Tasks run before requests. Without a minimum interval, the tick would be due again in the same
/// round, and starve the requests.
pub(crate) const MIN_TICK_INTERVAL: Duration = Duration::from_millis(10);

/// A manager among the plugins.
#[derive(Clone)]
pub(crate) struct InstalledManager {
    manager: Arc<dyn RawManager>,
    /// Cached, because the engine reads the interval when a leadership begins, and a panic in the
    /// manager would then end that leadership.
    pub(crate) tick_interval: Duration,
}

impl InstalledManager {
    /// Wraps a manager, and reads its tick interval.
    pub(crate) fn new(manager: impl RawManager) -> InstalledManager {
        let tick_interval = manager.tick_interval_raw().max(MIN_TICK_INTERVAL);
        InstalledManager { manager: Arc::new(manager), tick_interval }
    }
}

/// Handles CallManager.
pub(crate) fn handle_call(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &CallManagerRequest,
    client: &RequestContext,
) -> CallManagerResponse {
    let run = |proposal: &mut Proposal<'_>| {
        let called = catch_panic(|| call_manager(controller, proposal, &request.payload, client));
        called.unwrap_or_else(|panic| {
            let message = format!("the manager {}", panic.summary());
            proposal.report_panic(panic);
            Err(ApiError::new(ErrorCode::UnknownServerError, message))
        })
    };
    let Some(id) = ManagerCallId::find_in(&request.unknown_tags) else {
        let result = run(proposal);
        return finish_call(proposal, result);
    };

    let call = Call::new(&id, &request.payload);
    match call.state(proposal.state()) {
        CallState::Superseded => {
            let message = "another call has used the id of this call, for example in a copy of this \
                           process; send it with a new id";
            let error = ApiError::new(ErrorCode::OutOfOrderSequenceNumber, message);
            let mut response = call_response(Err(error));
            let status = ManagerCallStatus { is_id_reused: true, ..Default::default() };
            status.add_to(&mut response.unknown_tags);
            response
        }

        // Only the hash of the response is stored, so the manager has to repeat the response.
        CallState::Applied { response } => {
            let repeated = proposal.attempt(|proposal| {
                let payload = run(proposal).map_err(drop)?;
                let is_same =
                    proposal.records().is_empty() && response == Some(call.hash(&payload));
                is_same.then_some(payload).ok_or(())
            });
            repeated.map_or_else(
                |()| already_applied_response(&id),
                |payload| call_response(Ok(payload)),
            )
        }

        CallState::Open => {
            // A refusal drops the manager's records, but not the cancellation that follows them.
            let result =
                if call.has_unanswered_attempts() { proposal.attempt(run) } else { run(proposal) };
            store_call(controller, proposal, &call, result)
        }
    }
}

/// Stores that a call is applied or cancelled, if it is either, and returns its response.
fn store_call(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    call: &Call<'_>,
    result: Result<Bytes, ApiError>,
) -> CallManagerResponse {
    let applied_response = result.as_ref().ok().filter(|_| !proposal.records().is_empty());
    let is_cancelled = applied_response.is_none() && call.has_unanswered_attempts();
    if proposal.is_dry_run() || (applied_response.is_none() && !is_cancelled) {
        return finish_call(proposal, result);
    }

    match check_tables_enabled(controller, proposal) {
        Ok(()) => {}
        // A new cluster has tables as soon as its voters have registered, and clients wait for
        // that.
        Err(reason @ TablesDisabled::NotFinalized) if proposal.state().has_safe_defaults() => {
            return finish_call(proposal, Err(reason.into()));
        }
        // A manager that only changes topics can run beside Kafka's nodes, which allow no tables.
        Err(_) => return finish_call(proposal, result),
    }

    // If a push fails, the proposal remembers why, and the engine reports that reason instead.
    let _ = match applied_response {
        Some(response) => call.store_applied(proposal, response),
        None => call.store_cancelled(proposal),
    };
    let mut response = call_response(result);
    if is_cancelled {
        ManagerCallStatus { is_cancelled, ..Default::default() }.add_to(&mut response.unknown_tags);
    }
    response
}

fn finish_call(
    proposal: &mut Proposal<'_>,
    result: Result<Bytes, ApiError>,
) -> CallManagerResponse {
    // The manager may have pushed records before it failed.
    if result.is_err() {
        proposal.set_dry_run();
    }
    call_response(result)
}

fn call_response(result: Result<Bytes, ApiError>) -> CallManagerResponse {
    match result {
        Ok(payload) => CallManagerResponse { payload, ..Default::default() },
        Err(error) => {
            let ApiError { code, message } = policy_error(error);
            // `ApiError::new` truncates long messages, but a manager can build an error without
            // that constructor.
            let error_message = message.and_then(|message| ApiError::new(code, message).message);
            CallManagerResponse { error_code: code, error_message, ..Default::default() }
        }
    }
}

fn already_applied_response(id: &ManagerCallId) -> CallManagerResponse {
    let mut response = CallManagerResponse {
        error_code: ErrorCode::DuplicateSequenceNumber,
        error_message: Some(
            "the request was already applied, but its response was lost".to_owned(),
        ),
        ..Default::default()
    };
    // The field tells this error from one of the manager with the same code.
    id.add_to(&mut response.unknown_tags);
    response
}

fn call_manager(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &Bytes,
    client: &RequestContext,
) -> Result<Bytes, ApiError> {
    let Some(installed) = &controller.config().plugins.manager else {
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, "the controller has no manager"));
    };
    check_payload_size("request", request)?;

    let mut tx = Tx::new(controller, proposal.reborrow(), Some(client));
    let response =
        controller.timer.time_plugin("manager", || installed.manager.handle_raw(&mut tx, request));
    tx.check_entry_bytes()?;

    // The records are not appended yet, so a client that is refused here knows that nothing has
    // changed.
    let response = response?;
    check_payload_size("response", &response)?;
    Ok(response)
}

/// Runs the periodic task, and returns the delay of its next run.
pub(crate) fn run_tick(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
) -> Result<Option<Duration>, EarlyReturn> {
    let Some(installed) = &controller.config().plugins.manager else {
        return Ok(None);
    };
    proposal.soft_state_mut().user_state.on_tick_started();

    let mut tx = Tx::new(controller, proposal.reborrow(), None);
    let result = controller.timer.time_plugin("manager", || installed.manager.tick_raw(&mut tx));
    match tx.check_entry_bytes().and(result) {
        Ok(()) => Ok(Some(installed.tick_interval)),
        Err(error) => Err(proposal.abandon(error)),
    }
}
