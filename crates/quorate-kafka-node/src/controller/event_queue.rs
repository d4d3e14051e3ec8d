//! What the parts of a controller report: events for its user, and counters for its metrics.

use std::collections::VecDeque;
use std::fmt;

use quorate_controller::ApiError;
use quorate_node::events::NodeEvent;
use quorate_protocol::messages::ApiKey;
use quorate_types::{ErrorCode, Panic, catch_panic};

use crate::events::KafkaEvent;
use crate::metrics::ControllerCounts;

/// The events that the driver has not taken yet. All parts share it, so the events keep their
/// order.
#[derive(Default)]
pub(super) struct EventQueue {
    events: VecDeque<KafkaEvent>,
    pub(super) counts: ControllerCounts,
}

impl EventQueue {
    pub(super) fn push(&mut self, event: impl Into<KafkaEvent>) {
        self.events.push_back(event.into());
    }

    pub(super) fn pop(&mut self) -> Option<KafkaEvent> {
        self.events.pop_front()
    }

    /// Reports a request that failed because of a bug in quorate or in a plugin.
    pub(super) fn report_failed_request(&mut self, api: ApiKey, cause: &dyn fmt::Display) {
        let text = format!("a {api} request failed with UNKNOWN_SERVER_ERROR: {cause}");
        self.push(NodeEvent::Fault(text));
    }

    /// Runs a part of a request that changes no state; a panic fails this request only, and is
    /// reported.
    pub(super) fn catch_panic<T>(
        &mut self,
        api: ApiKey,
        work: impl FnOnce(&mut EventQueue) -> T,
    ) -> Result<T, ApiError> {
        catch_panic(|| work(self)).map_err(|panic| self.report_panic(api, &panic))
    }

    /// Reports a panic in a request. Returns the error for the client.
    pub(super) fn report_panic(&mut self, api: ApiKey, panic: &Panic) -> ApiError {
        self.counts.metadata_errors += 1;
        self.report_failed_request(api, panic);
        ErrorCode::UnknownServerError.into()
    }
}
