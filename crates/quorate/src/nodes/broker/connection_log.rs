//! Logs failed logins and closed connections. Any client can cause them, so the number of lines is limited.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_runtime::Clock;
use quorate_types::{MonoTime, NodeId};

const LINES_MAX: u64 = 20;
const INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ConnectionLog {
    node: NodeId,
    clock: Clock,
    /// The start of the current interval, and the number of lines in it.
    interval: Mutex<(MonoTime, u64)>,
}

impl ConnectionLog {
    pub(super) fn new(node: NodeId, clock: Clock) -> ConnectionLog {
        ConnectionLog { node, clock, interval: Mutex::new((clock.mono(), 0)) }
    }

    pub(super) fn log(&self, text: &str) {
        let (node, now) = (self.node, self.clock.mono());
        let mut interval = self.interval.lock();
        if now.since(interval.0) >= INTERVAL {
            *interval = (now, 0);
        }
        interval.1 += 1;
        let lines = interval.1;
        drop(interval);

        if lines < LINES_MAX {
            tracing::info!("broker {node}: {text}");
        } else if lines == LINES_MAX {
            let seconds = INTERVAL.as_secs();
            tracing::info!(
                "broker {node}: {text}; further such lines are left out for up to {seconds} s"
            );
        }
    }
}
