//! Logs the events of a node. Those that any client can cause are limited, as on a controller.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::events::NodeEvent;
use quorate_node::log_rate_limit::{EventKind, EventRateLimiter, RATE_LIMIT_INTERVAL};
use quorate_runtime::Clock;
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::service::event_text;
use crate::state_machine::StateMachine;

/// A tenth of the fetch timeout, so that warnings precede the first election.
const SLOW_CALL_TIME: Duration = Duration::from_millis(200);

/// How often the numbers of suppressed events are checked.
const SUPPRESSED_EVENTS_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the function that logs an event. A task of the current tokio runtime logs the numbers of
/// the suppressed ones until the function is dropped.
pub(crate) fn start(node: NodeId, clock: Clock) -> impl FnMut(NodeEvent) + Send {
    let limiter = Arc::new(Mutex::new(EventRateLimiter::new(EventKind::of_node_event)));

    let weak_limiter = Arc::downgrade(&limiter);
    tokio::spawn(async move {
        while let Some(limiter) = weak_limiter.upgrade() {
            let suppressed = limiter.lock().take_suppressed_events(clock.mono());
            for (last, count) in suppressed {
                let seconds = RATE_LIMIT_INTERVAL.as_secs();
                let last = event_text(&last);
                tracing::info!(target: "quorate.connections", "node {node}: {count} more within {seconds} s, the last: {last}");
            }
            tokio::time::sleep(SUPPRESSED_EVENTS_INTERVAL).await;
        }
    });

    move |event| {
        let passed = limiter.lock().pass_or_suppress(clock.mono(), event);
        if let Some(event) = passed {
            event.log(format_args!("node {node}: {}", event_text(&event)));
        }
    }
}

/// Runs a method of the service on the event loop, and names it in a warning if it was slow. The
/// other nodes can report only that this node was silent.
pub(crate) fn log_if_slow<S: StateMachine, T>(method: impl Display, call: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = call();

    let time = began.elapsed();
    if time >= SLOW_CALL_TIME {
        tracing::warn!(
            target: "quorate.events",
            event = "slow_plugin",
            duration_ms = time.as_millis() as u64,
            "{}::{method} has taken {time:.1?}; Raft waits meanwhile, which can cause an election, \
             so move slow work out of this call",
            S::name()
        );
    }
    result
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[tokio::test]
    async fn a_flood_of_failed_requests_takes_five_lines() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let subscriber = tracing_subscriber::fmt().with_writer(File::create(&path).unwrap());
        let _guard = tracing::subscriber::set_default(subscriber.finish());

        let mut on_event = start(NodeId(1), Clock::new());
        (0..1000).for_each(|_| on_event(NodeEvent::Fault("panicked".to_owned())));
        assert_eq!(fs::read_to_string(path).unwrap().lines().count(), 5);
    }
}
