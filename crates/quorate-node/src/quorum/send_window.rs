//! Decides how many bytes of large responses may be in flight at once.
//!
//! Many responses that share a narrow link are all slow, and Kafka's brokers discard each one after
//! two seconds. The leader does not know its bandwidth, so it adapts as TCP does. The window grows
//! by half of each response that is acknowledged in time, and shrinks by each late response.
//!
//! Each queue can always use the smallest window, whatever the readers of the other queues do.
//! Readers that have given up a transfer are the exception, because they may meet their deadline
//! only with the link to themselves. Their window begins with one transfer, and grows by one with
//! each success from the third on.
//!
//! A response stops counting after its timeout, or when its connection closes. The timeout discards
//! nothing. It only keeps a reader that has stopped from holding up the others.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::MonoTime;

use super::response_budget::QueueId;
use crate::io::ConnId;

/// All queues together can take about half of the default memory for connections.
const MIN_WINDOW: usize = 2 << 20;
const MAX_WINDOW: usize = 8 << 20;

/// So many full responses fill the largest window.
const MAX_RETRIES_IN_FLIGHT: usize = 8;

/// Half of Kafka's request timeout. A fetch also waits for its turn, and the window overshoots.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(1);

/// A reader without such a deadline is also in time at this rate. Its own link may be the limit,
/// and then a smaller window would only make the others wait.
const SUFFICIENT_BYTES_PER_SECOND: u32 = 128 << 10;

/// After this time without a response, the link may have changed.
const IDLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
struct Transfer {
    queue: QueueId,
    bytes: usize,
    /// `None` while the response is read from the disk.
    expires_at: Option<MonoTime>,
}

#[derive(Debug)]
pub(super) struct SendWindow {
    in_flight: BTreeMap<ConnId, Transfer>,
    size: usize,
    /// The recent successes of readers that had given up. From the third on, each admits one more
    /// transfer. A failure cancels two, so a link for only one transfer is rarely shared.
    retries: usize,
    last_sent_at: MonoTime,
}

impl Default for SendWindow {
    fn default() -> SendWindow {
        SendWindow {
            in_flight: BTreeMap::new(),
            size: MIN_WINDOW,
            retries: 0,
            last_sent_at: MonoTime::ZERO,
        }
    }
}

impl SendWindow {
    pub(super) fn has_room(&self, queue: QueueId) -> bool {
        let all = self.in_flight.values();
        let own = all.clone().filter(|transfer| transfer.queue == queue);
        if queue.has_given_up {
            return own.count() < self.retries.saturating_sub(1).max(1);
        }

        all.map(|transfer| transfer.bytes).sum::<usize>() < self.size
            || own.map(|transfer| transfer.bytes).sum::<usize>() < MIN_WINDOW
    }

    /// Reserves room for a response of about `bytes` whose turn has come.
    pub(super) fn reserve(&mut self, now: MonoTime, reader: ConnId, queue: QueueId, bytes: usize) {
        debug_assert!(self.has_room(queue), "a response exceeds the window");
        if now.since(self.last_sent_at) >= IDLE_TIME {
            self.size = MIN_WINDOW;
            self.retries = 0;
        }
        self.last_sent_at = now;
        self.in_flight.insert(reader, Transfer { queue, bytes, expires_at: None });
    }

    /// The size of a response is known only when it has been read from the disk.
    pub(super) fn on_sent(&mut self, reader: ConnId, bytes: usize, expires_at: MonoTime) {
        if let Some(transfer) = self.in_flight.get_mut(&reader) {
            transfer.bytes = bytes;
            transfer.expires_at = Some(expires_at);
        }
    }

    /// Frees the room of a response that says nothing about the link.
    pub(super) fn release(&mut self, reader: ConnId) {
        self.in_flight.remove(&reader);
    }

    /// `has_deadline` says that the reader may be a Kafka node, which discards slow responses.
    pub(super) fn on_acknowledged(&mut self, reader: ConnId, time: Duration, has_deadline: bool) {
        let Some(Transfer { bytes, .. }) = self.in_flight.remove(&reader) else {
            return;
        };

        let has_sufficient_rate =
            time <= Duration::from_secs(bytes as u64) / SUFFICIENT_BYTES_PER_SECOND;
        let is_fast = time <= MAX_TRANSFER_TIME || (has_sufficient_rate && !has_deadline);
        let size = if is_fast { self.size + bytes / 2 } else { self.size.saturating_sub(bytes) };
        self.size = size.clamp(MIN_WINDOW, MAX_WINDOW);
    }

    /// A reader that had given up has now received its response.
    pub(super) fn on_retry_succeeded(&mut self) {
        self.retries = (self.retries + 1).min(MAX_RETRIES_IN_FLIGHT + 1);
    }

    pub(super) fn on_given_up(&mut self) {
        self.retries = self.retries.saturating_sub(2);
    }

    pub(super) fn on_tick(&mut self, now: MonoTime) {
        self.in_flight.retain(|_, transfer| {
            let has_timed_out = transfer.expires_at.is_some_and(|at| at <= now);
            if has_timed_out {
                self.size = self.size.saturating_sub(transfer.bytes).max(MIN_WINDOW);
            }
            !has_timed_out
        });
    }

    /// When the next response times out.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.in_flight.values().filter_map(|transfer| transfer.expires_at).min()
    }
}
