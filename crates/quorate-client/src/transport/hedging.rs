//! Hedged requests: one request is attempted at several servers, and the first response counts.
//!
//! A silent server cannot be told from a slow one before a timeout. So a client starts an attempt
//! at the next server after a short delay, and keeps the earlier attempts open.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// The longest delay between two attempts with which every server is tried within `time_limit`.
///
/// The last server gets twice the delay to respond. For example, three servers and 8 s give a delay
/// of 2 s.
pub fn hedging_delay(time_limit: Duration, server_count: usize) -> Duration {
    let shares = u32::try_from(server_count).unwrap_or(u32::MAX).saturating_add(1);
    time_limit / shares
}

/// The open attempts of a hedged request, for a client that chooses its servers itself.
///
/// Each attempt is a future `F` with a key `K`, such as the address of its server. Dropping the set
/// cancels all attempts.
#[derive(Debug)]
pub struct HedgedAttempts<K, F> {
    open: Vec<(K, Pin<Box<F>>)>,
}

impl<K, F> Default for HedgedAttempts<K, F> {
    fn default() -> Self {
        HedgedAttempts { open: Vec::new() }
    }
}

impl<K, F: Future> HedgedAttempts<K, F> {
    /// Adds an attempt. Attempts make progress only while [`next_ended`](Self::next_ended) is
    /// awaited.
    pub fn push(&mut self, key: K, attempt: F) {
        self.open.push((key, Box::pin(attempt)));
    }

    /// Whether no attempt is open.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// The keys of the open attempts, the oldest first.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.open.iter().map(|(key, _)| key)
    }

    /// Cancels the attempts whose keys match, and returns these keys.
    pub fn cancel_if(&mut self, mut is_match: impl FnMut(&K) -> bool) -> Vec<K> {
        self.open.extract_if(.., |(key, _)| is_match(key)).map(|(key, _)| key).collect()
    }

    /// Waits until an attempt ends, removes it, and returns its key and its result. Waits forever
    /// if none is open.
    ///
    /// This method is cancel safe: after a timeout, all attempts are still open.
    pub async fn next_ended(&mut self) -> (K, F::Output) {
        poll_fn(|context| {
            for index in 0..self.open.len() {
                if let Poll::Ready(result) = self.open[index].1.as_mut().poll(context) {
                    return Poll::Ready((self.open.remove(index).0, result));
                }
            }
            Poll::Pending
        })
        .await
    }
}
