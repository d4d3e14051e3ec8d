//! Logs the audit events of a controller, one line for each resource. A thread decodes and formats them.
//!
//! 1. Lines of changes have no rate limit. They are lost only if the thread is far behind, and then they are counted.
//! 2. Any client can cause denials and failures, so their lines are limited for each principal. The others are counted,
//!    and the number is logged at the end of the interval.
//! 3. Rejections have their own memory in the queue, also those of a request with changes, so they displace no change.
//! 4. The levels at the end of a request decide whether it is logged, so a later change of a level erases no line.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use quorate::kafka::Principal;
use quorate::kafka_node::audit::{AuditEntry, AuditEvent, AuditResult, is_administrative};
use quorate::protocol::messages::ApiKey;
use quorate::runtime::Clock;
use quorate::types::MonoTime;
use tracing::{Level, enabled, info, warn};

use super::log_rate_limit::RATE_LIMIT_INTERVAL;
use super::loggers::{AUDIT, AUTHORIZER, CHANGES, MANAGER, REJECTIONS};

/// The memory for changes that wait for the thread.
const QUEUED_BYTES_FOR_CHANGES: usize = 64 << 20;

/// The same for denials and failures.
const QUEUED_BYTES_FOR_REJECTIONS: usize = 8 << 20;

/// How many denials of a principal and an API are logged in an interval, and how many failures.
const LINES_MAX: u32 = 100;

/// The same for reads and the requests of nodes, which their senders repeat without end.
const REPEATED_LINES_MAX: u32 = 5;

/// How many limits there are in an interval. Further lines share one.
const LIMITS_MAX: usize = 50;

/// The thread collects events for this time after the first one. Meanwhile the event loop need not wake it.
const COLLECT_TIME: Duration = Duration::from_millis(10);

/// How often the thread checks whether an interval has ended.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The queue of the thread. The thread ends when this is dropped and all events are logged.
pub struct AuditLog {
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
        let (bytes_max, dropped) = match has_changes {
            true => (QUEUED_BYTES_FOR_CHANGES, &self.dropped_changes),
            false => (QUEUED_BYTES_FOR_REJECTIONS, &self.dropped_rejections),
        };
        if self.bytes(has_changes).load(Ordering::Relaxed) >= bytes_max {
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
    pub fn start(clock: Clock) -> anyhow::Result<(AuditLog, JoinHandle<()>)> {
        let (events, queued) = crossbeam_channel::unbounded();
        let counts = Arc::new(QueueCounts::default());
        let log = AuditLog { events, counts: counts.clone() };

        let thread = thread::Builder::new()
            .name("audit".into())
            .spawn(move || log_events(&queued, &counts, clock))
            .context("cannot start a thread")?;
        Ok((log, thread))
    }

    /// Queues an event. It does not wait.
    pub fn push_event(&self, mut event: Box<AuditEvent>) {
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
    let (principal, entries) = (&event.client.principal, event.entries());

    // The request may have disabled the logger of its own changes.
    let has_changed_levels = entries
        .iter()
        .any(|it| it.result == AuditResult::Succeeded && it.resource.starts_with("BrokerLogger:"));
    for entry in &entries {
        let is_enabled = match entry.result {
            AuditResult::Denied(_) => is_authorizer_enabled,
            _ => is_audit_enabled || has_changed_levels,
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
    let field = |key| fields.iter().find(|it| it.0 == key).map(|it| &*it.1);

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
    for (LimitKey { is_denial, source }, count) in limiter.take_suppressed_lines() {
        let request = source.as_ref().map(|(_, api)| api.name());
        let principal = source.map(|(principal, _)| format!("{:.500}", principal.to_string()));
        let principal = principal.as_deref();
        let seconds = RATE_LIMIT_INTERVAL.as_secs();
        let of_what = match request.zip(principal) {
            Some((request, principal)) => format!("{request} of {principal:?} within {seconds} s"),
            None => format!("other requests within {seconds} s"),
        };

        if is_denial {
            info!(
                target: REJECTIONS, event = "audit_suppressed",
                result = "denied", request, principal, count,
                "audit: {count} more denials for {of_what}"
            );
        } else {
            info!(
                target: REJECTIONS, event = "audit_suppressed",
                result = "failed", request, principal, count,
                "audit: {count} more failures for {of_what}"
            );
        }
    }
}

/// The lines that share a limit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LimitKey {
    is_denial: bool,
    /// `None` for all that have no limit of their own.
    source: Option<(Principal, ApiKey)>,
}

impl LimitKey {
    fn lines_max(&self) -> u32 {
        match self.source {
            Some((_, api)) if !is_administrative(api) => REPEATED_LINES_MAX,
            _ => LINES_MAX,
        }
    }
}

/// Counts the lines of denials and failures in the current interval. Each principal has a limit for each API, so that
/// a misconfigured client does not hide other denials.
#[derive(Debug, Default)]
struct RejectionLimiter {
    started_at: Option<MonoTime>,
    lines: BTreeMap<LimitKey, u32>,
}

impl RejectionLimiter {
    /// Counts a line. Returns whether to log it.
    fn allows_line(
        &mut self,
        now: MonoTime,
        principal: &Principal,
        api: ApiKey,
        result: AuditResult,
    ) -> bool {
        if result.error().is_none() {
            return true;
        }
        self.started_at.get_or_insert(now);

        let is_denial = matches!(result, AuditResult::Denied(_));
        let (lines, lines_max) = self.lines_of(principal, api, is_denial);
        *lines = lines.saturating_add(1);
        *lines <= lines_max
    }

    /// Counts rejections without entries. The lines of the same event come before.
    fn add_omitted_lines(
        &mut self,
        principal: &Principal,
        api: ApiKey,
        is_denial: bool,
        count: usize,
    ) {
        if count > 0 {
            let (lines, lines_max) = self.lines_of(principal, api, is_denial);
            *lines = lines_max.max(*lines).saturating_add(count.try_into().unwrap_or(u32::MAX));
        }
    }

    /// The number of lines so far, and their limit.
    fn lines_of(&mut self, principal: &Principal, api: ApiKey, is_denial: bool) -> (&mut u32, u32) {
        let mut key = LimitKey { is_denial, source: Some((principal.clone(), api)) };
        if self.lines.len() >= LIMITS_MAX && !self.lines.contains_key(&key) {
            key.source = None;
        }

        let lines_max = key.lines_max();
        (self.lines.entry(key).or_default(), lines_max)
    }

    fn has_interval_ended(&self, now: MonoTime) -> bool {
        self.started_at.is_some_and(|start| now.since(start) >= RATE_LIMIT_INTERVAL)
    }

    /// Ends the interval. Returns the numbers of the lines that were not logged.
    fn take_suppressed_lines(&mut self) -> Vec<(LimitKey, u32)> {
        let lines = std::mem::take(self).lines.into_iter();
        let suppressed = lines.map(|(key, all)| (all.saturating_sub(key.lines_max()), key));
        suppressed.filter(|(count, _)| *count > 0).map(|(count, key)| (key, count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate::types::ErrorCode;

    use super::*;

    const DENIED: AuditResult = AuditResult::Denied(ErrorCode::TopicAuthorizationFailed);
    const FAILED: AuditResult = AuditResult::Failed(ErrorCode::TopicAlreadyExists);
    const CREATE: ApiKey = ApiKey::CreateTopics;

    /// How many of a thousand lines are logged.
    fn flood(
        limiter: &mut RejectionLimiter,
        user: &str,
        api: ApiKey,
        result: AuditResult,
    ) -> usize {
        let principal = Principal::user(user);
        (0..1000).filter(|_| limiter.allows_line(MonoTime::ZERO, &principal, api, result)).count()
    }

    fn take_counts(limiter: &mut RejectionLimiter) -> Vec<u32> {
        limiter.take_suppressed_lines().into_iter().map(|(_, count)| count).collect()
    }

    #[test]
    fn a_flood_hides_no_other_lines() {
        let mut limiter = RejectionLimiter::default();
        assert_eq!(flood(&mut limiter, "eve", CREATE, FAILED), 100);
        assert_eq!(flood(&mut limiter, "eve", ApiKey::Fetch, DENIED), 5);
        assert_eq!(flood(&mut limiter, "eve", CREATE, DENIED), 100);
        assert_eq!(flood(&mut limiter, "eve", CREATE, AuditResult::Succeeded), 1000);
        assert_eq!(flood(&mut limiter, "eve", CREATE, AuditResult::Unknown), 1000);
        assert!(limiter.allows_line(MonoTime::ZERO, &Principal::user("bob"), CREATE, DENIED));

        assert!(!limiter.has_interval_ended(MonoTime::ZERO + RATE_LIMIT_INTERVAL / 2));
        assert!(limiter.has_interval_ended(MonoTime::ZERO + RATE_LIMIT_INTERVAL));
        assert_eq!(take_counts(&mut limiter), [900, 995, 900]);
        assert_eq!(flood(&mut limiter, "eve", CREATE, DENIED), 100, "the next interval");
    }

    #[test]
    fn many_principals_share_a_limit_and_every_line_is_counted() {
        let mut limiter = RejectionLimiter::default();
        let logged = (0..100).map(|user| flood(&mut limiter, &user.to_string(), CREATE, DENIED));
        assert_eq!(logged.sum::<usize>(), 5100);
        assert_eq!(take_counts(&mut limiter).iter().sum::<u32>(), 100_000 - 5100);
    }

    #[test]
    fn rejections_that_an_event_has_omitted_are_counted() {
        let mut limiter = RejectionLimiter::default();
        assert_eq!(flood(&mut limiter, "eve", CREATE, DENIED), 100);
        limiter.add_omitted_lines(&Principal::user("eve"), CREATE, true, 5000);
        limiter.add_omitted_lines(&Principal::user("eve"), CREATE, false, 0);
        assert_eq!(take_counts(&mut limiter), [5900]);
    }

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
