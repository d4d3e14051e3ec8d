//! Logs the audit events of a controller, one line for each resource. A thread decodes and formats
//! them.
//!
//! 1. Lines of changes have no rate limit. They are lost only if the thread is far behind, and then
//!    they are counted.
//! 2. Any client can cause denials and failures, so their lines are limited for each principal. The
//!    others are counted, and the number is logged at the end of the interval.
//! 3. Rejections have their own memory in the queue, also those of a request with changes, so they
//!    displace no change.
//! 4. The levels at the end of a request decide whether it is logged, so a later change of a level
//!    erases no line.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use quorate_kafka_node::audit::{AuditEntry, AuditEvent, AuditResult, RejectionLimiter};
use quorate_protocol::messages::ApiKey;
use quorate_runtime::Clock;
use quorate_types::MonoTime;
use tracing::{Level, Span, enabled, info, warn};

use super::event_log::COLLECT_TIME;
use crate::loggers::{AUDIT, AUTHORIZER, CHANGES, MANAGER, REJECTIONS};

/// The memory for changes that wait for the thread.
const QUEUED_BYTES_FOR_CHANGES: usize = 64 << 20;

/// The same for denials and failures.
const QUEUED_BYTES_FOR_REJECTIONS: usize = 8 << 20;

/// How often the thread checks whether an interval has ended.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The queue of the thread. The thread ends when this is dropped and all events are logged.
pub(super) struct AuditLog {
    events: Sender<QueuedEvent>,
    counts: Arc<QueueCounts>,
}

/// An event with the levels at the end of its request.
struct QueuedEvent {
    event: Box<AuditEvent>,
    is_authorizer_enabled: bool,
    /// Whether the logger for the other results is enabled.
    is_audit_enabled: bool,
}

#[derive(Debug, Default)]
struct QueueCounts {
    change_bytes: AtomicUsize,
    rejection_bytes: AtomicUsize,
    dropped_changes: AtomicU64,
    dropped_rejections: AtomicU64,
}

impl QueueCounts {
    fn bytes(&self, has_changes: bool) -> &AtomicUsize {
        if has_changes { &self.change_bytes } else { &self.rejection_bytes }
    }

    /// Returns whether an event may be queued, and counts it either way.
    fn admit(&self, bytes: usize, has_changes: bool) -> bool {
        let (max_bytes, dropped) = match has_changes {
            true => (QUEUED_BYTES_FOR_CHANGES, &self.dropped_changes),
            false => (QUEUED_BYTES_FOR_REJECTIONS, &self.dropped_rejections),
        };
        if self.bytes(has_changes).load(Ordering::Relaxed) >= max_bytes {
            dropped.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        self.bytes(has_changes).fetch_add(bytes, Ordering::Relaxed);
        true
    }

    fn log_dropped_events(&self) {
        let changes = self.dropped_changes.swap(0, Ordering::Relaxed);
        let rejections = self.dropped_rejections.swap(0, Ordering::Relaxed);
        if changes + rejections > 0 {
            warn!(
                target: CHANGES, event = "audit_dropped",
                changes, rejections,
                "audit: {changes} requests with changes and {rejections} rejected ones are not logged, because \
                 they arrived too fast"
            );
        }
    }
}

impl AuditLog {
    /// Starts the thread.
    pub(super) fn start(span: Span, clock: Clock) -> io::Result<(AuditLog, JoinHandle<()>)> {
        let (events, queued) = crossbeam_channel::unbounded();
        let counts = Arc::new(QueueCounts::default());
        let log = AuditLog { events, counts: counts.clone() };

        let thread = thread::Builder::new()
            .name("audit".into())
            .spawn(move || span.in_scope(|| log_events(&queued, &counts, clock)))?;
        Ok((log, thread))
    }

    /// Queues an event. It does not wait.
    pub(super) fn push_event(&self, mut event: Box<AuditEvent>) {
        // Without a reader of the lines, the thread would decode the request in vain.
        if !enabled!(target: CHANGES, Level::INFO) && !enabled!(target: REJECTIONS, Level::INFO) {
            return;
        }

        let is_authorizer_enabled = enabled!(target: AUTHORIZER, Level::INFO);
        let is_audit_enabled = match event.api {
            ApiKey::CallManager => enabled!(target: MANAGER, Level::INFO),
            _ => enabled!(target: AUDIT, Level::INFO),
        };

        let rejections = event.split_off_rejections().map(Box::new);
        for event in [event].into_iter().chain(rejections) {
            if self.counts.admit(event.size_bytes(), event.has_changes()) {
                // The thread does not end before this is dropped.
                let _ = self.events.send(QueuedEvent {
                    event,
                    is_authorizer_enabled,
                    is_audit_enabled,
                });
            }
        }
    }
}

#[allow(clippy::disallowed_methods)] // It pauses to collect events.
fn log_events(events: &Receiver<QueuedEvent>, counts: &QueueCounts, clock: Clock) {
    let mut limiter = RejectionLimiter::default();
    let mut last_check = clock.mono();
    loop {
        let first = match events.recv_timeout(CHECK_INTERVAL) {
            Ok(event) => Some(event),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => break,
        };

        let now = clock.mono();
        if limiter.has_interval_ended(now) {
            log_suppressed_lines(&mut limiter);
        }
        if now.since(last_check) >= CHECK_INTERVAL {
            last_check = now;
            counts.log_dropped_events();
        }

        let Some(first) = first else {
            continue;
        };
        // The number is fixed, so that the checks above also run during a flood.
        for queued in [first].into_iter().chain(events.try_iter().take(events.len())) {
            log_event(&queued, &mut limiter, now);
            let event = queued.event;
            counts.bytes(event.has_changes()).fetch_sub(event.size_bytes(), Ordering::Relaxed);
        }
        thread::sleep(COLLECT_TIME);
    }

    log_suppressed_lines(&mut limiter);
    counts.log_dropped_events();
}

fn log_event(queued: &QueuedEvent, limiter: &mut RejectionLimiter, now: MonoTime) {
    let &QueuedEvent { ref event, is_authorizer_enabled, is_audit_enabled } = queued;
    let principal = &event.client.principal;

    for entry in &event.entries() {
        let is_enabled = match entry.result {
            AuditResult::Denied(_) => is_authorizer_enabled,
            // The request may have disabled the logger of its own changes.
            _ => is_audit_enabled || event.has_changed_log_levels(),
        };
        if is_enabled && limiter.allows_line(now, principal, event.api, entry.result) {
            log_entry(entry);
        }
    }

    if is_authorizer_enabled {
        limiter.add_omitted_lines(principal, event.api, true, event.omitted_denials());
    }
    if is_audit_enabled {
        limiter.add_omitted_lines(principal, event.api, false, event.omitted_failures());
    }
}

fn log_entry(entry: &AuditEntry<'_>) {
    let fields = entry.fields();
    let field = |key| fields.iter().find(|pair| pair.0 == key).map(|pair| &*pair.1);

    // The target of a line must be a constant.
    macro_rules! log_to {
        ($target:expr) => {
            info!(
                target: $target, event = "audit",
                result = field("result"),
                error = field("error"),
                request = field("request"),
                resource = field("resource"),
                principal = field("principal"),
                host = field("host"),
                client_id = field("client_id"),
                broker_principal = field("broker_principal"),
                broker_host = field("broker_host"),
                details = field("details"),
                validate_only = field("validate_only"),
                reason = field("reason"),
                "audit: {entry}"
            )
        };
    }

    match entry.result.error() {
        None => log_to!(CHANGES),
        Some(_) => log_to!(REJECTIONS),
    }
}

fn log_suppressed_lines(limiter: &mut RejectionLimiter) {
    for lines in limiter.take_suppressed_lines() {
        let result = if lines.is_denial { "denied" } else { "failed" };
        let source = lines.source.as_ref();
        let (principal, request) = source.map(|(name, api)| (name.as_str(), api.name())).unzip();
        info!(
            target: REJECTIONS, event = "audit_suppressed",
            result, request, principal, count = lines.count,
            "audit: {lines}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_requests_leave_room_in_the_queue_for_changes() {
        let counts = QueueCounts::default();
        let admitted =
            |has_changes| (0..100).filter(|_| counts.admit(1 << 20, has_changes)).count();
        assert_eq!((admitted(false), admitted(true)), (8, 64));
        assert_eq!(counts.dropped_rejections.load(Ordering::Relaxed), 92);
        assert_eq!(counts.dropped_changes.load(Ordering::Relaxed), 36);

        let counts = QueueCounts::default();
        assert!(counts.admit(2 * QUEUED_BYTES_FOR_CHANGES, false) && counts.admit(1, true));
    }
}
