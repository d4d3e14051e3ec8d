//! Decides how many bytes of large responses may be in flight at once.
//!
//! Many responses that share a narrow link are all slow, and Kafka's brokers discard each one after
//! two seconds. The leader does not know its bandwidth, so it adapts as TCP does. The next request
//! of a reader is the acknowledgement.
//!
//! | A response | The window | The timeout of later responses |
//! |---|---|---|
//! | is acknowledged in time | grows by half its size | twice its time |
//! | is acknowledged later | shrinks by its size | twice its time |
//! | times out, and no longer counts | shrinks by its size | twice its timeout |
//!
//! A timeout discards nothing. It only keeps a reader that has stopped from holding up the others.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::MonoTime;

use crate::io::ConnId;

/// Two windows take at most a quarter of the default memory for connections.
const WINDOW_MIN: usize = 2 << 20;
const WINDOW_MAX: usize = 8 << 20;

/// Half of Kafka's request timeout. A fetch also waits for its turn, and the window overshoots.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(1);

/// A reader without such a deadline is also in time at this rate. Its own link may be the limit,
/// and then a smaller window would only make the others wait.
const SUFFICIENT_BYTES_PER_SECOND: u32 = 128 << 10;

const TIMEOUT_MIN: Duration = Duration::from_millis(500);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// After this time without a response, the link may have changed.
const IDLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
struct Transfer {
    bytes: usize,
    sent_at: MonoTime,
    timeout: Duration,
}

#[derive(Debug)]
pub(super) struct SendWindow {
    in_flight: BTreeMap<ConnId, Transfer>,
    size: usize,
    timeout: Duration,
    last_sent_at: MonoTime,
}

impl Default for SendWindow {
    fn default() -> SendWindow {
        SendWindow {
            in_flight: BTreeMap::new(),
            size: WINDOW_MIN,
            timeout: TIMEOUT_MIN,
            last_sent_at: MonoTime::ZERO,
        }
    }
}

impl SendWindow {
    pub(super) fn has_room(&self) -> bool {
        self.in_flight.values().map(|transfer| transfer.bytes).sum::<usize>() < self.size
    }

    /// A response of about so many bytes has its turn.
    pub(super) fn on_sent(&mut self, now: MonoTime, reader: ConnId, bytes: usize) {
        if now.since(self.last_sent_at) >= IDLE_TIME {
            *self = SendWindow::default();
        }
        self.last_sent_at = now;
        self.in_flight.insert(reader, Transfer { bytes, sent_at: now, timeout: self.timeout });
    }

    /// The size of a response is known only when it has been read from the disk.
    pub(super) fn correct_size(&mut self, reader: ConnId, bytes: usize) {
        if let Some(transfer) = self.in_flight.get_mut(&reader) {
            transfer.bytes = bytes;
        }
    }

    /// `has_deadline` says that the reader may be one of Kafka's.
    pub(super) fn on_acknowledged(&mut self, now: MonoTime, reader: ConnId, has_deadline: bool) {
        let Some(Transfer { bytes, sent_at, .. }) = self.in_flight.remove(&reader) else {
            return;
        };

        let time = now.since(sent_at);
        let has_sufficient_rate =
            time <= Duration::from_secs(bytes as u64) / SUFFICIENT_BYTES_PER_SECOND;
        let is_fast = time <= TRANSFER_TIME_MAX || (has_sufficient_rate && !has_deadline);
        let size = if is_fast { self.size + bytes / 2 } else { self.size.saturating_sub(bytes) };
        self.size = size.clamp(WINDOW_MIN, WINDOW_MAX);
        self.timeout = (2 * time).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
    }

    pub(super) fn on_tick(&mut self, now: MonoTime) {
        self.in_flight.retain(|_, transfer| {
            let has_timed_out = now.since(transfer.sent_at) >= transfer.timeout;
            if has_timed_out {
                self.size = self.size.saturating_sub(transfer.bytes).max(WINDOW_MIN);
                self.timeout = self.timeout.max(2 * transfer.timeout).min(TIMEOUT_MAX);
            }
            !has_timed_out
        });
    }

    /// When the next response times out.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.in_flight.values().map(|transfer| transfer.sent_at + transfer.timeout).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const STEP: Duration = Duration::from_millis(10);

    /// Sends 100 responses of 512 KiB over a shared link. Returns the longest transfer after the
    /// first 20, and the total time.
    fn send_over_link(bytes_per_second: usize) -> (Duration, Duration) {
        let mut window = SendWindow::default();
        let mut readers = 0..100;
        let mut transfers = Vec::new();
        let mut now = MonoTime::ZERO;
        let mut longest = Duration::ZERO;
        while !readers.is_empty() || !transfers.is_empty() {
            window.on_tick(now);
            while window.has_room()
                && let Some(reader) = readers.next()
            {
                window.on_sent(now, ConnId::Accepted(reader), MIB / 2);
                transfers.push((reader, now, 0));
            }

            now = now + STEP;
            let share = bytes_per_second / 100 / transfers.len();
            transfers.iter_mut().for_each(|(_, _, received)| *received += share);
            for (reader, sent_at, _) in transfers.extract_if(.., |it| it.2 >= MIB / 2) {
                window.on_acknowledged(now, ConnId::Accepted(reader), true);
                if reader >= 20 {
                    longest = longest.max(now.since(sent_at));
                }
            }
        }
        (longest, now.since(MonoTime::ZERO))
    }

    #[test]
    fn a_narrow_link_stays_busy_with_transfers_that_meet_the_timeout_of_kafka() {
        for mib_per_second in [2, 5, 20] {
            let (longest, total) = send_over_link(mib_per_second * MIB);
            assert!(longest < Duration::from_secs(2), "{longest:?} at {mib_per_second} MiB/s");
            assert!(total.as_secs_f64() < 1.1 * 50.0 / mib_per_second as f64, "{total:?}");
        }
    }
}
