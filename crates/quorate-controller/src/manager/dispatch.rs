//! Runs a user's manager for a request or a tick.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::Principal;
use quorate_protocol::messages::{CallManagerRequest, CallManagerResponse};
use quorate_types::{ErrorCode, catch_panic};

use super::messages::check_payload_size;
use super::{RawManager, Tx};
use crate::error::policy_error;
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
    let called = catch_panic(|| call_manager(controller, proposal, &request.payload, principal));
    let result = called.unwrap_or_else(|panic| {
        let message = format!("the manager {}", panic.summary());
        proposal.report_panic(panic);
        Err(ApiError::new(ErrorCode::UnknownServerError, message))
    });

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
