//! The health of workers and shards, as state machines without access to the metadata or the log.
//!
//! The manager reports what it observes, and turns the decisions into records.
//!
//! | Module | decides |
//! |---|---|
//! | [`worker`] | how far a worker is trusted, and whether it is ejected |
//! | [`crash_loop`] | whether the workers at one address keep losing their sessions |
//! | [`shard`] | when a failed shard is retried, and against which workers its failures count |
//! | [`crash`] | which shards may have caused a crash |
//! | [`suspect`] | how such a shard is tested, and whether it is quarantined |
//! | [`timeline`] | whether the cause of the crashes may have ended |
//!
//! One principle holds in all of them: **a finding needs a control.** A worker is ejected, or a
//! shard quarantined, only if others have worked under the same conditions. Without a control the
//! cause may be common to all, such as a bad release, and the finding would outlast that cause.

pub(super) mod crash;
pub(super) mod crash_loop;
pub(super) mod shard;
pub(super) mod suspect;
#[cfg(test)]
mod tests;
pub(super) mod timeline;
pub(super) mod worker;

use std::time::Duration;

/// A shard that has been open this long has *settled*: it works on its worker, and has not crashed
/// that worker. On read-only storage `open` succeeds, and only the first write fails.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The longest time for which an unowned shard waits for a better worker than the available ones.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(10);

/// Failures are forgotten after this time without another one.
const FAILURE_MEMORY: Duration = Duration::from_secs(60);

/// A worker dies up to a heartbeat interval after its last heartbeat.
const PROBATION_MARGIN: Duration = Duration::from_millis(1500);
