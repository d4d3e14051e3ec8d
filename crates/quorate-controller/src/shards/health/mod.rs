//! Decides whether a failure is the fault of a worker, of a shard, or of neither.
//!
//! Suppose that a lamp stays dark. The bulb may be broken, or the socket, or the power may be out.
//! You find out by trying a good bulb in the socket, and the bulb in a good socket. If nothing
//! lights up anywhere, you replace nothing.
//!
//! The controller does the same with shards and workers:
//!
//! - A *trial* checks a worker, by moving one healthy shard to the worker. A worker is ejected if
//!   shards fail there and work elsewhere.
//! - A *test* checks a shard that is suspected of crashing workers, by opening only that shard. The
//!   shard is quarantined if it crashes a worker on which other shards work.
//! - If nothing works anywhere, the cause is probably common to all, such as a bad release. An
//!   ejection or a quarantine would outlast that cause, so the controller only retries.
//!
//! A shard counts as working once it has *settled*, by staying open for [`SETTLE_TIME`]. A worker's
//! process is *proven* once any shard has settled on it.
//!
//! The modules are state machines without access to the metadata or the log. The shard manager
//! reports what it observes, and turns the decisions into records. Thresholds are constants at the
//! top of the module that applies them, and only shared thresholds are defined here.
//!
//! | Module | decides |
//! |---|---|
//! | [`worker`] | how far a worker is trusted, and whether it is ejected |
//! | [`crash_loop`] | whether the workers at one address keep losing their sessions |
//! | [`shard`] | when a failed shard is retried, and against which workers its failures count |
//! | [`crash`] | which shards may have caused a crash |
//! | [`suspect`] | how such a shard is tested, and whether it is quarantined |
//! | [`timeline`] | whether the cause of the crashes may have ended |

pub(super) mod crash;
pub(super) mod crash_loop;
pub(super) mod shard;
pub(super) mod suspect;
#[cfg(test)]
mod tests;
pub(super) mod timeline;
pub(crate) mod worker;

use std::time::Duration;

/// A shard that has been open this long has *settled*: it works on its worker, and has not crashed
/// that worker. On read-only storage `open` succeeds, and only the first write fails.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Failures are forgotten after this time without a further failure.
const FAILURE_MEMORY: Duration = Duration::from_secs(60);

/// Added to the measured time from `open` to a crash, because a worker dies up to a heartbeat
/// interval after its last heartbeat.
const CRASH_DELAY_MARGIN: Duration = Duration::from_millis(1500);
