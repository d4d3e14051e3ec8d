//! Timeouts that do not discard a transfer which makes progress.
//!
//! On a slow link a large message can take longer than any fixed timeout, and each retry would fail
//! in the same way. A timeout on silence alone is no solution, because a peer could hold memory
//! forever by sending single bytes.
//!
//! Progress prolongs the running attempt, but not the time for retries. Handshakes and logins keep
//! their fixed timeouts, because they are small and anybody can start them. A retried request to a
//! service keeps its deadline too, because it must arrive while the service remembers the first
//! attempt.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

/// A slower transfer times out.
const MIN_BYTES_PER_SECOND: f64 = 16.0 * 1024.0;

/// A message of this size is a few packets. Such messages do not count, so heartbeats and retries
/// postpone no timeout.
const MAX_SMALL_MESSAGE_BYTES: usize = 4096;

/// The most time that a fast transfer can save up for a slow phase.
const MAX_CREDIT: Duration = Duration::from_secs(30);

/// The progress of large messages on a connection, which postpones timeouts. Clones share their
/// state.
///
/// Every 16 KiB of a message earn a second of credit, up to 30 s. A [timeout](Self::timeout) that
/// has expired waits until the credit is used up, or until the transfer has been silent for the
/// length of the timeout. For example, with a timeout of 2 s, a response of 1 MiB may take a
/// minute, but fails after a pause of 2 s.
#[derive(Debug, Clone, Default)]
pub struct TransferProgress(Arc<Mutex<Option<Credit>>>);

#[derive(Debug, Clone, Copy)]
struct Credit {
    earned_at: Instant,
    ends_at: Instant,
}

impl TransferProgress {
    /// Records that `bytes` of a message were sent or received. A message of at most 4 KiB is
    /// ignored.
    pub fn record(&self, bytes: usize, message_bytes: usize) {
        if message_bytes <= MAX_SMALL_MESSAGE_BYTES {
            return;
        }

        let now = Instant::now();
        let earned = Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND);
        let mut credit = self.0.lock();
        let left =
            credit.map_or(Duration::ZERO, |credit| credit.ends_at.saturating_duration_since(now));
        *credit = Some(Credit { earned_at: now, ends_at: now + MAX_CREDIT.min(left + earned) });
    }

    /// The time until which a timeout of length `limit` is postponed. `None` if no transfer makes
    /// progress now.
    pub fn postponed_until(&self, limit: Duration) -> Option<Instant> {
        let credit = (*self.0.lock())?;
        let until = credit.ends_at.min(credit.earned_at + limit.min(MAX_CREDIT));
        (until > Instant::now()).then_some(until)
    }

    /// Waits for `work` until `limit` after `started_at`, and beyond that time while a transfer
    /// makes progress.
    ///
    /// # Errors
    /// If the timeout expires.
    pub async fn timeout<F: Future>(
        &self,
        started_at: Instant,
        limit: Duration,
        work: F,
    ) -> Result<F::Output, Elapsed> {
        let time_left = limit.saturating_sub(started_at.elapsed());
        timeout_unless_postponed(time_left, || self.postponed_until(limit), work).await
    }
}

/// Waits for `work` for `limit`, and then for as long as `postponed_until` returns later times.
pub(super) async fn timeout_unless_postponed<F: Future>(
    limit: Duration,
    postponed_until: impl Fn() -> Option<Instant>,
    work: F,
) -> Result<F::Output, Elapsed> {
    let mut work = pin!(work);
    let mut elapsed = match timeout(limit, &mut work).await {
        Ok(output) => return Ok(output),
        Err(elapsed) => elapsed,
    };
    while let Some(deadline) = postponed_until() {
        match timeout_at(deadline, &mut work).await {
            Ok(output) => return Ok(output),
            Err(again) => elapsed = again,
        }
    }
    Err(elapsed)
}
