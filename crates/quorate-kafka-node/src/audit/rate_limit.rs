//! Limits the lines of denials and failures, which any client can cause. The others are counted,
//! and their number is logged at the end of the interval.
//!
//! Each principal and API may log 100 denials and 100 failures in ten seconds. The limit is five
//! lines for reads, for requests from nodes, and for denials on a broker. A node tracks fifty such
//! limits at a time, and all further lines share one limit.
//!
//! Changes are never limited. If the controller loses its leadership before a commit, only the
//! permitted changes of a request are logged as `unknown`, and its denied parts remain limited.

use std::fmt;

use quorate_metadata::authorizer::Principal;
use quorate_node::log_rate_limit::{LineRateLimiter, RATE_LIMIT_INTERVAL};
use quorate_protocol::messages::ApiKey;
use quorate_types::MonoTime;

use super::{AuditResult, is_administrative};

/// How many denials of a principal and an API are logged in an interval, and how many failures.
const MAX_LINES: u32 = 100;

/// The same for reads, the requests of nodes and those that a broker denies, which their senders
/// retry without end.
const MAX_REPEATED_LINES: u32 = 5;

/// How many limits there are in an interval. Further lines share one.
const MAX_LIMITS: usize = 50;

/// The audit lines that one rate limit has suppressed in an interval, displayed as a one-line
/// summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuppressedLines {
    /// Whether the suppressed lines were denials, as opposed to failures.
    pub is_denial: bool,
    /// The principal, truncated to 500 characters, and the API. `None` stands for all principals
    /// and APIs that had no separate limit.
    pub source: Option<(String, ApiKey)>,
    /// The number of lines.
    pub count: u32,
}

impl fmt::Display for SuppressedLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let results = if self.is_denial { "denials" } else { "failures" };
        write!(f, "{} more {results} for ", self.count)?;
        match &self.source {
            Some((principal, api)) => write!(f, "{} of {principal:?}", api.name())?,
            None => f.write_str("other requests")?,
        }
        write!(f, " within {} s", RATE_LIMIT_INTERVAL.as_secs())
    }
}

/// The lines that share a limit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LimitKey {
    is_denial: bool,
    /// `None` for all that have no limit of their own.
    source: Option<(Principal, ApiKey)>,
}

/// Counts the lines of denials and failures in the current interval. Each principal has a limit for
/// each API, so that a misconfigured client does not hide other denials.
#[derive(Debug, Default)]
pub struct RejectionLimiter {
    is_for_broker: bool,
    lines: LineRateLimiter<LimitKey>,
}

impl RejectionLimiter {
    /// A broker only denies requests that clients retry without end, such as Produce, so all its
    /// APIs have the low limit. The default is the limiter of a controller.
    pub(crate) fn for_broker() -> RejectionLimiter {
        RejectionLimiter { is_for_broker: true, ..RejectionLimiter::default() }
    }

    /// Counts a line. Returns whether to log it.
    pub fn allows_line(
        &mut self,
        now: MonoTime,
        principal: &Principal,
        api: ApiKey,
        result: AuditResult,
    ) -> bool {
        if result.error().is_none() {
            return true;
        }

        let is_denial = matches!(result, AuditResult::Denied(_));
        let key = self.key_of(principal, api, is_denial);
        let max_lines = self.max_lines(&key);
        self.lines.allows_line(now, key, max_lines)
    }

    /// Counts the denials or failures that an audit event has omitted from its entries, so that
    /// they appear in the number of suppressed lines. First pass the entries of the same event to
    /// [`allows_line`](Self::allows_line): counting omitted lines uses up the limit, which would
    /// suppress those entries too.
    pub fn add_omitted_lines(
        &mut self,
        principal: &Principal,
        api: ApiKey,
        is_denial: bool,
        count: usize,
    ) {
        if count > 0 {
            let key = self.key_of(principal, api, is_denial);
            self.lines.add_suppressed(key, count.try_into().unwrap_or(u32::MAX));
        }
    }

    fn key_of(&self, principal: &Principal, api: ApiKey, is_denial: bool) -> LimitKey {
        let own = LimitKey { is_denial, source: Some((principal.clone(), api)) };
        if self.lines.has_room_for(&own, MAX_LIMITS) {
            own
        } else {
            LimitKey { is_denial, source: None }
        }
    }

    fn max_lines(&self, key: &LimitKey) -> u32 {
        match key.source {
            Some((_, api)) if self.is_for_broker || !is_administrative(api) => MAX_REPEATED_LINES,
            _ => MAX_LINES,
        }
    }

    /// Whether it is time to call [`take_suppressed_lines`](Self::take_suppressed_lines).
    pub fn has_interval_ended(&self, now: MonoTime) -> bool {
        self.lines.has_interval_ended(now)
    }

    /// Ends the interval. Returns the numbers of the lines that were not logged.
    pub fn take_suppressed_lines(&mut self) -> Vec<SuppressedLines> {
        let mut suppressed = Vec::new();
        for (key, count) in self.lines.take_all() {
            let source =
                key.source.map(|(principal, api)| (format!("{:.500}", principal.to_string()), api));
            suppressed.push(SuppressedLines { is_denial: key.is_denial, source, count });
        }
        suppressed
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::ErrorCode;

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
        limiter.take_suppressed_lines().into_iter().map(|lines| lines.count).collect()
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
}
