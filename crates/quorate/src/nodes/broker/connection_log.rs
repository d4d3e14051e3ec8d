//! Logs failed logins and closed connections. Any client can cause them, so the number of lines is
//! limited.

use parking_lot::Mutex;
use quorate_node::log_rate_limit::{EventKind, EventRateLimiter};
use quorate_runtime::Clock;
use quorate_types::NodeId;

pub(super) struct ConnectionLog {
    node: NodeId,
    clock: Clock,
    limiter: Mutex<EventRateLimiter<(EventKind, String)>>,
}

impl ConnectionLog {
    pub(super) fn new(node: NodeId, clock: Clock) -> ConnectionLog {
        let limiter = Mutex::new(EventRateLimiter::new(|(kind, _)| Some(*kind)));
        ConnectionLog { node, clock, limiter }
    }

    /// Logs a line unless there were too many of its kind. Their number is logged with the next
    /// line after the interval.
    pub(super) fn log(&self, kind: EventKind, text: String) {
        let node = self.node;
        let now = self.clock.mono();
        let mut limiter = self.limiter.lock();
        let suppressed = limiter.take_suppressed_events(now);
        let passed = limiter.pass_or_suppress(now, (kind, text));
        drop(limiter);

        for ((_, last), count) in suppressed {
            tracing::info!("broker {node}: {count} lines were left out, the last one: {last}");
        }
        match passed {
            Some((EventKind::Fault, text)) => tracing::error!("broker {node}: {text}"),
            Some((_, text)) => tracing::info!("broker {node}: {text}"),
            None => {}
        }
    }
}
