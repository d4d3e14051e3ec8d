//! The reasons why the controller has rejected requests of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_protocol::messages::ApiKey;
use quorate_types::{ErrorCode, IncarnationId, MonoTime, NodeId};

use crate::error::ApiError;

/// The interval to which the limits on log lines apply.
const INTERVAL: Duration = Duration::from_secs(10);

/// The number of lines that an API can log in an interval.
const MAX_LINES: usize = 10;

/// The number of nodes for which an API keeps a reason. A client can invent any number of node ids.
const MAX_NODES: usize = 128;

/// Logs why requests of nodes were rejected, and keeps the latest reasons.
///
/// Kafka's responses to brokers contain an error code but no message. A code such as
/// `INVALID_REGISTRATION` has many causes, so the managers record the reason here.
///
/// Reasons are logged with `tracing`, at the level `info` and with the target `quorate.brokers`.
/// Rejected nodes keep retrying, so the lines are rate-limited: in ten seconds, each API logs at
/// most ten lines, and only one for the same node and error code. The next line of that API
/// reports how many rejections were not logged.
///
/// Read the reasons inside a command, or through
/// [`Engine::soft_state`](quorate_engine::Engine::soft_state). They are not replicated.
/// The [crate's front page](crate) has an example.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RejectionLog {
    /// Each API has its own limits, so that a flood of stale heartbeats hides no registration.
    apis: BTreeMap<ApiKey, ApiRejections>,
    /// The unregistered processes whose first rejection was expected, and therefore not logged.
    rejected_once: BTreeSet<IncarnationId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ApiRejections {
    /// The latest rejection of each node, oldest first.
    latest: Vec<(NodeId, ApiError)>,
    /// The time of each log line that was written within the last [`INTERVAL`].
    recent_lines: BTreeMap<(NodeId, i16), MonoTime>,
    /// The number of rejections since the last log line.
    suppressed: u64,
}

impl RejectionLog {
    /// Records that a request of `node` was rejected, and returns the error code for the response.
    ///
    /// The error's message is logged, so it must not contain secrets.
    pub fn record(
        &mut self,
        now: MonoTime,
        api: ApiKey,
        node: NodeId,
        error: ApiError,
    ) -> ErrorCode {
        let rejections = self.apis.entry(api).or_default();
        let code = error.code;

        if let Some(suppressed) = rejections.admit_line(now, node, code) {
            log_rejection(api, node, &error, suppressed);
        }

        rejections.set_latest(node, error);
        code
    }

    /// Records a rejected registration that is part of a healthy start. The rejection is logged
    /// only if the same process is rejected again.
    pub(crate) fn record_expected(
        &mut self,
        now: MonoTime,
        node: NodeId,
        process: IncarnationId,
        error: ApiError,
    ) -> ErrorCode {
        let api = ApiKey::BrokerRegistration;
        let is_first = self.rejected_once.len() < MAX_NODES && self.rejected_once.insert(process);
        if !is_first {
            return self.record(now, api, node, error);
        }

        let code = error.code;
        self.apis.entry(api).or_default().set_latest(node, error);
        code
    }

    pub(crate) fn on_registered(&mut self, process: IncarnationId) {
        self.rejected_once.remove(&process);
    }

    /// Returns the error of the latest rejected request of `node` to `api`, even if its log line
    /// was suppressed. If several partitions of that request were rejected, this is the last error.
    ///
    /// A later success does not clear the error. Each API keeps the errors of the 128 nodes that it
    /// has rejected most recently.
    pub fn latest(&self, api: ApiKey, node: NodeId) -> Option<&ApiError> {
        let (_, error) = self.apis.get(&api)?.latest.iter().find(|(other, _)| *other == node)?;
        Some(error)
    }
}

impl ApiRejections {
    fn set_latest(&mut self, node: NodeId, error: ApiError) {
        self.latest.retain(|(other, _)| *other != node);
        if self.latest.len() == MAX_NODES {
            self.latest.remove(0);
        }
        self.latest.push((node, error));
    }

    /// If the limits allow a line, returns the number of lines that were suppressed before it.
    fn admit_line(&mut self, now: MonoTime, node: NodeId, code: ErrorCode) -> Option<u64> {
        self.recent_lines.retain(|_, logged_at| now.since(*logged_at) < INTERVAL);

        let line = (node, code.code());
        if self.recent_lines.len() == MAX_LINES || self.recent_lines.contains_key(&line) {
            self.suppressed += 1;
            return None;
        }

        self.recent_lines.insert(line, now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// The level is not `warn`, because some rejections are routine. For example, a crashed broker is
/// rejected until the session of its previous process has expired.
fn log_rejection(api: ApiKey, node: NodeId, error: &ApiError, suppressed: u64) {
    // A message can quote the request, which must not be able to forge a log line.
    let mut reason = error.to_string().replace(char::is_control, " ");
    if suppressed > 0 {
        reason += &format!(" ({suppressed} earlier rejections were not logged)");
    }

    tracing::info!(
        target: "quorate.brokers",
        event = "request_rejected",
        request = %api,
        from = node.0,
        error = %error.code,
        "rejected {api} of node {node} with {reason}"
    );
}
