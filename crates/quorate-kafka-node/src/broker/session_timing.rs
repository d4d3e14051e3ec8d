//! The timeouts and limits that follow from a broker's session.
//!
//! A broker may not know the session timeout, but a session spans several heartbeat intervals.

use std::time::Duration;

use quorate_raft::Config;

use crate::observer::LEADER_SEARCH_INTERVAL;

/// The heartbeat interval for which Kafka's defaults are made.
const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Shorter heartbeat intervals are treated like this one. More searches and smaller fetches would
/// only add load.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// The records that a broker can apply in a millisecond with ample reserve, also in a debug build.
const APPLIED_BYTES_PER_MS: u32 = 256;

/// A busy controller gets at least this long to respond to a heartbeat.
const MIN_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// After this time a heartbeat is sent again on a new connection. That fits into a session of three
/// intervals.
pub(super) fn heartbeat_timeout(interval: Duration) -> Duration {
    (interval.saturating_mul(3) / 2).max(MIN_HEARTBEAT_TIMEOUT)
}

/// Tightens the settings of Raft for a broker with this heartbeat interval.
pub(super) fn fit_to_heartbeat_interval(raft: &mut Config, interval: Duration) {
    let interval = interval.max(MIN_HEARTBEAT_INTERVAL);

    // A new active controller gives the broker one session to find it.
    raft.leader_search_interval.get_or_insert(LEADER_SEARCH_INTERVAL.min(interval / 2));

    // The broker applies a whole fetch between two heartbeats.
    if interval < DEFAULT_HEARTBEAT_INTERVAL {
        let bytes = APPLIED_BYTES_PER_MS * interval.as_millis() as u32;
        raft.max_fetch_bytes = raft.max_fetch_bytes.min(bytes);
    }
}
