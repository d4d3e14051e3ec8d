//! Limits how fast users and clients create and delete partitions (KIP-599).
//!
//! Each user, client, or pair of both has a token bucket. The quota `controller_mutation_rate`
//! refills it, up to the tokens of all windows (`controller.quota.window.num`). Each partition
//! takes one token. A request may take more tokens than there are; then the bucket is in debt, and
//! the next request must wait.
//!
//! - *Strict* requests are rejected while the bucket is in debt, topic by topic.
//! - Older clients do not know `THROTTLING_QUOTA_EXCEEDED`. Their requests succeed, with a throttle
//!   time.
//!
//! The first quota that is set applies: user and client, user and any client, user, any user and
//! client, any user and any client, any user, client, any client. All clients of a user share the
//! user's quota, and all users of a client share the client's.
//!
//! Only the active controller stores the buckets. It discards full buckets, so only recently used
//! buckets take memory. A client can invent any number of client ids, so the number of buckets and
//! the length of their keys are limited too.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::{ClientQuotas, QuotaEntity};
use quorate_types::{ErrorCode, MonoTime};

use crate::quorum_controller::Proposal;
use crate::{ApiError, ControllerCommand};

/// The key of the quota.
const CONTROLLER_MUTATION_RATE: &str = "controller_mutation_rate";

/// Full buckets are removed only when there are more buckets than this.
const BUCKET_SWEEP_THRESHOLD: usize = 1024;

/// The maximum number of buckets after a sweep. The sweep drops the buckets that are closest to
/// full.
const MAX_BUCKETS: usize = 10_000;

/// Client ids are truncated to this length, so longer ids with the same prefix share a bucket.
const MAX_CLIENT_ID_CHARS: usize = 256;

/// The user and the client id of a bucket. A part is empty if the quota does not depend on that
/// part.
type BucketOwner = (String, String);

/// The tokens of one user or client.
#[derive(Debug, Clone, Copy, PartialEq)]
struct TokenBucket {
    tokens: f64,
    rate: f64,
    refilled_at: MonoTime,
}

impl TokenBucket {
    /// The bucket at `now`, capped at the tokens of one `window`.
    fn refill(self, rate: f64, window: Duration, now: MonoTime) -> TokenBucket {
        let most = rate * window.as_secs_f64();
        let come = rate * now.since(self.refilled_at).as_secs_f64();
        TokenBucket { tokens: (self.tokens + come).min(most), rate, refilled_at: now }
    }

    fn is_full(self, window: Duration, now: MonoTime) -> bool {
        self.refill(self.rate, window, now).tokens >= self.rate * window.as_secs_f64()
    }

    /// The seconds since the bucket was empty; negative if it is in debt.
    fn credit_seconds(self, now: MonoTime) -> f64 {
        self.tokens / self.rate + now.since(self.refilled_at).as_secs_f64()
    }
}

/// The buckets that are not full.
#[derive(Debug, Clone, PartialEq)]
pub struct ControllerMutationQuotaManager {
    window: Duration,
    buckets: BTreeMap<BucketOwner, TokenBucket>,
    /// The previous values of the buckets that can still be rolled back.
    undo_log: Vec<(BucketOwner, Option<TokenBucket>)>,
    /// The number of buckets at which the next sweep runs.
    sweep_threshold: usize,
}

impl ControllerMutationQuotaManager {
    /// Buckets with the capacity of `window`.
    pub(crate) fn new(window: Duration) -> ControllerMutationQuotaManager {
        ControllerMutationQuotaManager {
            window,
            buckets: BTreeMap::new(),
            undo_log: Vec::new(),
            sweep_threshold: BUCKET_SWEEP_THRESHOLD,
        }
    }

    /// Makes all changes so far permanent.
    pub(crate) fn commit_quota_tokens(&mut self) {
        self.undo_log.clear();
    }

    /// Undoes all changes since the last [`commit_quota_tokens`](Self::commit_quota_tokens).
    pub(crate) fn roll_back_quota_tokens(&mut self) {
        for (owner, bucket) in self.undo_log.drain(..).rev() {
            match bucket {
                Some(bucket) => self.buckets.insert(owner, bucket),
                None => self.buckets.remove(&owner),
            };
        }
    }

    fn refilled_bucket(&self, owner: &BucketOwner, rate: f64, now: MonoTime) -> TokenBucket {
        let window = self.window;
        let full = TokenBucket { tokens: rate * window.as_secs_f64(), rate, refilled_at: now };
        let known = self.buckets.get(owner);
        known.map_or(full, |bucket| bucket.refill(rate, window, now))
    }

    fn set_bucket(&mut self, owner: &BucketOwner, bucket: TokenBucket) {
        let before = self.buckets.insert(owner.clone(), bucket);
        self.undo_log.push((owner.clone(), before));
        if self.buckets.len() > self.sweep_threshold {
            self.sweep_buckets(bucket.refilled_at);
        }
    }

    fn sweep_buckets(&mut self, now: MonoTime) {
        self.buckets.retain(|_, bucket| !bucket.is_full(self.window, now));

        if self.buckets.len() > MAX_BUCKETS {
            let mut buckets: Vec<_> = std::mem::take(&mut self.buckets).into_iter().collect();
            buckets
                .sort_by(|(_, a), (_, b)| a.credit_seconds(now).total_cmp(&b.credit_seconds(now)));
            self.buckets = buckets.into_iter().take(MAX_BUCKETS).collect();
        }
        self.sweep_threshold = BUCKET_SWEEP_THRESHOLD.max(self.buckets.len() * 2);
    }
}

/// The quota of one request.
#[derive(Debug, Clone)]
pub(crate) struct ControllerMutationQuota {
    applicable_quota: Option<(BucketOwner, f64)>,
    is_strict: bool,
    throttle_time: Duration,
    /// In a dry run, the tokens that the request would have taken.
    dry_run_tokens: Option<f64>,
}

impl ControllerMutationQuota {
    /// The quota of a request, which is strict from API version `strict_since` on.
    pub(crate) fn for_request(
        proposal: &Proposal<'_>,
        ControllerCommand { context, .. }: &ControllerCommand,
        strict_since: i16,
    ) -> ControllerMutationQuota {
        let client = context.client_id.as_deref().unwrap_or("");
        ControllerMutationQuota {
            applicable_quota: find_mutation_quota(
                proposal.state().client_quotas(),
                &context.principal.name,
                client,
            ),
            is_strict: context.api_version >= strict_since,
            throttle_time: Duration::ZERO,
            dry_run_tokens: None,
        }
    }

    /// A copy that makes the same decisions, but leaves the bucket unchanged.
    pub(crate) fn to_dry_run(&self) -> ControllerMutationQuota {
        ControllerMutationQuota { dry_run_tokens: Some(0.0), ..self.clone() }
    }

    /// Takes a token for each partition.
    pub(crate) fn take_quota_tokens(
        &mut self,
        proposal: &mut Proposal<'_>,
        partitions: usize,
    ) -> Result<(), ApiError> {
        let Some((owner, rate)) = &self.applicable_quota else {
            return Ok(());
        };

        let now = proposal.now();
        let quota = &mut proposal.soft_state_mut().mutation_quota;
        let mut bucket = quota.refilled_bucket(owner, *rate, now);
        bucket.tokens -= self.dry_run_tokens.unwrap_or_default();
        let owes = |bucket: &TokenBucket| bucket.tokens < 0.0;

        // Only an existing debt rejects a request. Otherwise a request that is larger than the
        // bucket could never succeed.
        if self.is_strict && owes(&bucket) {
            self.throttle_time = throttle_time(&bucket);
            let message = "The throttling quota has been exceeded.";
            return Err(ApiError::new(ErrorCode::ThrottlingQuotaExceeded, message));
        }

        bucket.tokens -= partitions as f64;
        if !self.is_strict && owes(&bucket) {
            self.throttle_time = throttle_time(&bucket);
        }
        match &mut self.dry_run_tokens {
            Some(tokens) => *tokens += partitions as f64,
            None => quota.set_bucket(owner, bucket),
        }
        Ok(())
    }

    pub(crate) fn throttle_time_ms(&self) -> i32 {
        i32::try_from(self.throttle_time.as_millis()).unwrap_or(i32::MAX)
    }
}

/// The time until the debt is paid, rounded to milliseconds.
fn throttle_time(bucket: &TokenBucket) -> Duration {
    let millis = (-bucket.tokens / bucket.rate * 1000.0).round();
    // The conversion saturates, also for a rate close to 0.
    Duration::from_millis(millis as u64)
}

/// The quota that applies, and its bucket. Quotas of clients do not apply without a client id.
fn find_mutation_quota(
    quotas: &ClientQuotas,
    user: &str,
    client: &str,
) -> Option<(BucketOwner, f64)> {
    let set = |user: Option<Option<&str>>, client: Option<Option<&str>>| {
        let part = |kind: &str, name: Option<Option<&str>>| {
            name.map(|name| (kind.to_string(), name.map(str::to_string)))
        };
        let parts = [part("user", user), part("client-id", client)];
        let entity: QuotaEntity = parts.into_iter().flatten().collect();
        quotas.get(&entity, CONTROLLER_MUTATION_RATE)
    };

    let one_user = Some(Some(user));
    let any = Some(None);
    let one_client = Some(Some(client));
    let of_both = [
        (one_user, one_client),
        (one_user, any),
        (one_user, None),
        (any, one_client),
        (any, any),
        (any, None),
        (None, one_client),
        (None, any),
    ];

    let concerns =
        |(_, of_client): &(_, Option<Option<&str>>)| !client.is_empty() || of_client.is_none();
    of_both.into_iter().filter(concerns).find_map(|(of_user, of_client)| {
        let rate = set(of_user, of_client)?;
        let name = |part: Option<_>, name: &str| match part {
            Some(_) => name.to_string(),
            None => String::new(),
        };
        let client: String = client.chars().take(MAX_CLIENT_ID_CHARS).collect();
        Some(((name(of_user, user), name(of_client, &client)), rate))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA_WINDOW: Duration = Duration::from_secs(10);

    fn take_quota_tokens(
        quota: &mut ControllerMutationQuotaManager,
        owner: &BucketOwner,
        tokens: f64,
        now: MonoTime,
    ) -> f64 {
        let mut bucket = quota.refilled_bucket(owner, 1.0, now);
        bucket.tokens -= tokens;
        quota.set_bucket(owner, bucket);
        bucket.tokens
    }

    #[test]
    fn tokens_are_returned_after_a_rollback() {
        let owner = ("alice".to_string(), String::new());
        let now = MonoTime(5_000_000);
        let mut quota = ControllerMutationQuotaManager::new(QUOTA_WINDOW);
        take_quota_tokens(&mut quota, &owner, 4.0, now);
        quota.commit_quota_tokens();
        take_quota_tokens(&mut quota, &owner, 3.0, now);
        take_quota_tokens(&mut quota, &owner, 2.0, now);
        quota.roll_back_quota_tokens();
        assert_eq!(take_quota_tokens(&mut quota, &owner, 1.0, now), 5.0);
        quota.roll_back_quota_tokens();
        quota.roll_back_quota_tokens();
        assert_eq!(take_quota_tokens(&mut quota, &owner, 1.0, now), 5.0);
    }

    #[test]
    fn the_number_of_buckets_is_limited_and_the_largest_debts_stay() {
        let mut quota = ControllerMutationQuotaManager::new(QUOTA_WINDOW);
        let owner = ("alice".to_string(), String::new());
        take_quota_tokens(&mut quota, &owner, 10_000.0, MonoTime(0));
        for client in 0..30_000 {
            take_quota_tokens(&mut quota, &(String::new(), client.to_string()), 100.0, MonoTime(0));
            quota.commit_quota_tokens();
            assert!(quota.buckets.len() <= 20_000);
        }
        assert_eq!(quota.refilled_bucket(&owner, 1.0, MonoTime(0)).tokens, -9_990.0);
    }

    #[test]
    fn only_full_buckets_are_removed() {
        let mut quota = ControllerMutationQuotaManager::new(QUOTA_WINDOW);
        let clients =
            |from: usize| (from..from + BUCKET_SWEEP_THRESHOLD).map(|n| format!("client-{n}"));
        for client in clients(0) {
            take_quota_tokens(&mut quota, &(String::new(), client), 3.0, MonoTime(0));
        }
        let owner = (String::new(), "in-debt".to_string());
        take_quota_tokens(&mut quota, &owner, 100.0, MonoTime(0));
        quota.commit_quota_tokens();
        let mut later = MonoTime(0);
        for round in 1..=3 {
            later = MonoTime(round * 4_000_000);
            for client in clients(round as usize * BUCKET_SWEEP_THRESHOLD) {
                take_quota_tokens(&mut quota, &(String::new(), client), 3.0, later);
            }
            quota.commit_quota_tokens();
        }
        assert!(quota.buckets.len() <= 2 * BUCKET_SWEEP_THRESHOLD + 2);
        assert_eq!(quota.refilled_bucket(&owner, 1.0, later).tokens, -78.0);
    }
}
