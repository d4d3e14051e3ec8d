//! Numbers the requests of a client, so that a server recognizes their retries.

use std::time::UNIX_EPOCH;

/// A higher number than `last`.
///
/// The clones of a virtual machine share their clients' ids, and even the process id. With the time
/// as their numbers, the request of one clone is not taken for a retry of another's.
pub(crate) fn next_sequence(last: i64) -> i64 {
    let nanos = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    (last + 1).max(i64::try_from(nanos).unwrap_or(0))
}
