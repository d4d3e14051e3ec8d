//! Runs a user's manager for a request or a tick.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::Principal;
use quorate_protocol::extensions::{Extension, ManagerCallId};
use quorate_protocol::messages::{CallManagerRequest, CallManagerResponse};
use quorate_types::{ErrorCode, catch_panic};

use super::applied_calls::Call;
use super::messages::check_payload_size;
use super::{RawManager, Tx};
use crate::error::policy_error;
use crate::features::{TablesDisabled, check_tables_enabled};
use crate::quorum_controller::Proposal;
use crate::{ApiError, QuorumController};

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
    principal: &Principal,
) -> CallManagerResponse {
    let id = ManagerCallId::find_in(&request.unknown_tags);
    let call = id.as_ref().map(Call::new);
    let is_retry = call.as_ref().is_some_and(|call| call.is_applied(proposal.state()));

    let called = catch_panic(|| call_manager(controller, proposal, &request.payload, principal));
    let mut result = called.unwrap_or_else(|panic| {
        let message = format!("the manager {}", panic.summary());
        proposal.report_panic(panic);
        Err(ApiError::new(ErrorCode::UnknownServerError, message))
    });

    // No response is stored, so a retry gets one only if the manager recognizes the retry too.
    let has_changes = !proposal.records().is_empty();
    if let Some(id) = id.filter(|_| is_retry && (has_changes || result.is_err())) {
        proposal.set_dry_run();
        return already_applied_response(&id);
    }
    if let Some(call) = call.filter(|_| has_changes) {
        result =
            result.and_then(|payload| store_call(controller, proposal, &call).map(|()| payload));
    }

    match result {
        Ok(payload) => CallManagerResponse { payload, ..Default::default() },
        Err(error) => {
            // The manager may have pushed records before it failed.
            proposal.set_dry_run();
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

fn store_call(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    call: &Call,
) -> Result<(), ApiError> {
    match check_tables_enabled(controller, proposal) {
        // A proposal that has failed remembers why, and the engine reports that reason.
        Ok(()) => call.store(proposal).map_err(|_| ErrorCode::PolicyViolation.into()),
        // A new cluster has tables as soon as its voters have registered, and clients wait for
        // that.
        Err(reason @ TablesDisabled::NotFinalized) if proposal.state().has_safe_defaults() => {
            Err(reason.into())
        }
        // A manager that only changes topics can run beside Kafka's nodes, which allow no tables.
        Err(_) => Ok(()),
    }
}

fn call_manager(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &Bytes,
    principal: &Principal,
) -> Result<Bytes, ApiError> {
    let Some(installed) = &controller.config().plugins.manager else {
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, "the controller has no manager"));
    };
    check_payload_size("request", request)?;

    let mut tx = Tx::new(controller, proposal.reborrow(), Some(principal));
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
