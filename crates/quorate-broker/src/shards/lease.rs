//! The lease of a worker, and the grants that depend on it.
//!
//! The leader epoch fences writes. Reads from memory reach no storage that could reject them, so
//! they need a promise instead: the controller does not reassign the worker's shards before the
//! session ends. The request path compares a deadline with the clock, because a frozen process runs
//! no callback.
//!
//! 1. **A renewal counts from the sending of its heartbeat.** The session counts from the
//!    heartbeat's arrival, which is later. The response can be delayed for any time.
//! 2. **The lease is a tenth shorter than the session,** because the two clocks run at different
//!    rates.
//! 3. **A renewal counts only when the log is applied up to the end that it names,** and the grants
//!    that were lost up to that offset have ended. A fresh lease with an old image would revive
//!    those grants.
//! 4. **An expired lease only suspends the grants.** After an outage of the controllers the grants
//!    are valid again. Meanwhile the storage can [confirm](Grant::confirm) them.
//!
//! A grant ends for good when the shard's leader epoch changes, or when the worker registers again.
//! The controller's rules are in `quorate-controller/src/cluster/worker_heartbeat.rs`.
//!
//! # When to read the clock
//! A process can be frozen between any two statements, so any timestamp can be stale when it is
//! used. The clock is therefore read only where a stale timestamp shortens a lease or prolongs a
//! session. An own driver must follow the same rule:
//!
//! - Read the start of a lease before sending the heartbeat.
//! - Read the start of a session after dequeuing the heartbeat or the last vote, separately for
//!   each input.
//! - Call `Grant::check` after the read from memory.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_metadata::PartitionId;
use quorate_types::{LeaderEpoch, MonoTime, Offset};

use super::confirmation::{ConfirmError, StorageChecks};
use super::waiters::Waiters;

/// The maximum number of renewals that wait for the log to be applied. Each active controller adds
/// at most one renewal.
const MAX_PENDING_RENEWALS: usize = 8;

/// The clock of a lease. The clock must keep counting while the machine is suspended. If the clock
/// cannot be read, it must return the largest time, at which no lease is valid.
pub type LeaseClock = Arc<dyn Fn() -> MonoTime + Send + Sync>;

/// Why this worker must not serve a shard now. The client should look up the owner, and retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotOwner {
    /// The shard is not open on this worker, its grant has ended, or its topic is being deleted.
    #[error("the shard is not open on this worker")]
    NotOpen,
    /// The worker has not reached the controllers for almost a session. The shard may be valid here
    /// again later.
    #[error("the worker's lease has expired, so another worker may own the shard")]
    LeaseExpired,
    /// The request was routed with a different topic id or number of shards than this worker knows.
    /// The router or the worker is behind, so the client has to compute the shard again.
    #[error("the request was routed with another topic id or number of shards than the worker has")]
    RouteMismatch,
}

/// A grant that its holder has given up.
pub(super) struct Release {
    pub(super) shard: PartitionId,
    pub(super) epoch: LeaderEpoch,
    pub(super) reason: String,
}

/// What all grants of a worker share.
struct SharedLease {
    clock: LeaseClock,
    is_required: bool,
    /// When the lease expires, according to `clock`. `u64::MAX` for a worker without a lease.
    deadline: AtomicU64,
    releases: Mutex<(Vec<Release>, Option<Waker>)>,
}

/// The right to serve one shard. Two grants for a shard are never valid at once, if the worker has
/// a lease.
///
/// Clones share the grant.
#[derive(Clone)]
pub struct Grant(Arc<GrantState>);

struct GrantState {
    shard: PartitionId,
    epoch: LeaderEpoch,
    has_ended: AtomicBool,
    is_closing: AtomicBool,
    /// The tasks in [`Grant::closing`].
    closing_waiters: Waiters,
    /// Whether the last request has dropped the shard, so that the owner's `close` runs.
    is_drained: AtomicBool,
    storage_checks: StorageChecks,
    /// The number of shards of the topic in the worker's newest metadata; 0 if the topic is being
    /// deleted.
    shard_count: AtomicI32,
    lease: Arc<SharedLease>,
}

impl Grant {
    /// The fencing token. Every later grant for the shard has a larger epoch, so the storage must
    /// reject a write whose epoch is below the largest epoch seen so far.
    pub fn epoch(&self) -> LeaderEpoch {
        self.0.epoch
    }

    /// Checks that no other worker can own the shard yet. The check reads the clock and two
    /// atomics.
    ///
    /// Call this method **after** a read from memory, and before the response: the process can be
    /// frozen between any two statements. The check does not replace the [fence](Self::epoch) for
    /// writes.
    ///
    /// # Errors
    /// If the grant has ended, or the lease has expired.
    pub fn check(&self) -> Result<(), NotOwner> {
        // A renewal is stored after the grants that were lost before it have ended. So the deadline
        // is read first.
        let deadline = MonoTime(self.0.lease.deadline.load(Ordering::Acquire));
        if self.has_ended() {
            return Err(NotOwner::NotOpen);
        }
        if (self.0.lease.clock)() >= deadline {
            return Err(NotOwner::LeaseExpired);
        }
        Ok(())
    }

    /// Like [`check`](Self::check), but asks the storage if there is no valid lease. So a worker
    /// can keep serving while the controllers are down. This method is safe only if every `open`
    /// fences the storage durably before reading.
    ///
    /// Call this method **after** the read or the durable write, and before every response that
    /// reveals state, which includes "not found" and a failed compare-and-set. Never acknowledge a
    /// write that is only in a buffer.
    ///
    /// `is_newest_fence` reads the storage, bypassing every cache, and returns whether the newest
    /// fence there is the fence that `open` wrote for this grant. For missing or truncated data,
    /// return `false`, which [releases](Self::release) the grant. Give the read a timeout, because
    /// concurrent requests wait for the same read. `is_newest_fence` is not called while the lease
    /// is valid. A worker that is configured without a lease always asks the storage.
    ///
    /// Linearizability holds for a topic id, not for a topic name. If you delete a topic and create
    /// another with the same name, a partitioned worker may still serve the old topic. Its view of
    /// your tables and of the number of shards can be arbitrarily stale too.
    ///
    /// # Errors
    /// If the grant has ended, or the storage has not confirmed the grant. After a durable write,
    /// the outcome of that write is then unknown: the next owner may have read the data. Do not
    /// report the write as refused.
    pub async fn confirm<F, E>(
        &self,
        is_newest_fence: impl FnOnce() -> F,
    ) -> Result<(), ConfirmError>
    where
        F: Future<Output = Result<bool, E>>,
        E: fmt::Display,
    {
        match self.check() {
            Ok(()) if self.0.lease.is_required => return Ok(()),
            Ok(()) | Err(NotOwner::LeaseExpired) => {}
            Err(refusal) => return Err(refusal.into()),
        }

        let check = async {
            let is_newest = is_newest_fence().await;
            if !is_newest.map_err(|error| ConfirmError::Storage(error.to_string()))? {
                self.release("the storage does not show its fence as the newest");
            }
            Ok(())
        };
        self.0.storage_checks.run_or_share(check).await?;

        // The storage has denied the grant, or a write has failed meanwhile and left the in-memory
        // state in doubt.
        if self.has_ended() {
            return Err(NotOwner::NotOpen.into());
        }
        Ok(())
    }

    /// Completes when the shard begins to close, or the grant ends. This method is cancel safe.
    ///
    /// A shard is closed only after its last request, and nobody serves it meanwhile. So a request
    /// that can take long, such as a download or a subscription, should select on this future and
    /// end early.
    pub async fn closing(&self) {
        self.0.closing_waiters.wait_for(|| self.is_closing().then_some(())).await;
    }

    /// Whether [`closing`](Self::closing) has completed. Running requests may still finish, but new
    /// requests are refused.
    pub fn is_closing(&self) -> bool {
        self.0.is_closing.load(Ordering::Acquire)
    }

    /// Gives up a shard that this worker cannot serve any more, for example after a failed write.
    /// The grant ends, the shard is closed as [lost](super::CloseReason::Lost), and the controller
    /// tries another worker.
    pub fn release(&self, reason: impl fmt::Display) {
        if self.0.has_ended.swap(true, Ordering::AcqRel) {
            return;
        }
        self.begin_closing();

        let release =
            Release { shard: self.0.shard, epoch: self.0.epoch, reason: reason.to_string() };
        let mut releases = self.0.lease.releases.lock();
        releases.0.push(release);
        if let Some(waker) = &releases.1 {
            waker.wake_by_ref();
        }
    }

    /// The number of shards that requests must have been routed with; 0 if the topic is being
    /// deleted.
    pub(super) fn shard_count(&self) -> i32 {
        self.0.shard_count.load(Ordering::Acquire)
    }

    pub(super) fn set_shard_count(&self, count: i32) {
        self.0.shard_count.store(count, Ordering::Release);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Acquire)
    }

    pub(super) fn end(&self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.begin_closing();
    }

    pub(super) fn begin_closing(&self) {
        self.0.is_closing.store(true, Ordering::Release);
        self.0.closing_waiters.wake_all();
    }

    pub(super) fn is_drained(&self) -> bool {
        self.0.is_drained.load(Ordering::Acquire)
    }

    pub(super) fn set_drained(&self) {
        self.0.is_drained.store(true, Ordering::Release);
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GrantState { shard, epoch, .. } = &*self.0;
        f.debug_struct("Grant").field("shard", shard).field("epoch", epoch).finish_non_exhaustive()
    }
}

/// A renewal that does not count yet.
#[derive(Debug, Clone, Copy)]
struct Renewal {
    sent_at: MonoTime,
    log_end: Offset,
}

/// The lease of a worker. See the [module](self).
pub(super) struct Lease {
    shared: Arc<SharedLease>,
    pending_renewals: VecDeque<Renewal>,
}

impl Lease {
    /// Creates a lease that starts out expired. If `is_required` is false, the lease never expires
    /// instead.
    pub(super) fn new(clock: LeaseClock, is_required: bool) -> Lease {
        let deadline = AtomicU64::new(if is_required { 0 } else { u64::MAX });
        let shared =
            Arc::new(SharedLease { clock, is_required, deadline, releases: Mutex::default() });
        Lease { shared, pending_renewals: VecDeque::new() }
    }

    pub(super) fn now(&self) -> MonoTime {
        (self.shared.clock)()
    }

    /// When the lease expires, by its own clock; `None` if the worker needs no lease.
    pub(super) fn expires_at(&self) -> Option<MonoTime> {
        self.shared.is_required.then(|| MonoTime(self.shared.deadline.load(Ordering::Acquire)))
    }

    pub(super) fn is_valid(&self) -> bool {
        self.now() < MonoTime(self.shared.deadline.load(Ordering::Acquire))
    }

    pub(super) fn new_grant(
        &self,
        shard: PartitionId,
        epoch: LeaderEpoch,
        shard_count: i32,
    ) -> Grant {
        Grant(Arc::new(GrantState {
            shard,
            epoch,
            has_ended: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            closing_waiters: Waiters::default(),
            is_drained: AtomicBool::new(false),
            storage_checks: StorageChecks::default(),
            shard_count: AtomicI32::new(shard_count),
            lease: self.shared.clone(),
        }))
    }

    /// The controller has renewed the lease for a heartbeat that was sent at `sent_at`.
    pub(super) fn add_renewal(&mut self, sent_at: MonoTime, log_end: Offset) {
        // The clock could not be read. A lease from that time would never end.
        if sent_at == MonoTime(u64::MAX) {
            return;
        }

        if self.pending_renewals.len() == MAX_PENDING_RENEWALS {
            self.pending_renewals.pop_front();
        }
        self.pending_renewals.push_back(Renewal { sent_at, log_end });
    }

    /// Extends the lease by the renewals whose log end is at most `applied_end`. The grants that
    /// were lost before that offset must have ended.
    pub(super) fn apply_renewals(&mut self, applied_end: Offset, session_timeout: Duration) {
        let length = session_timeout - session_timeout / 10;
        self.pending_renewals.retain(|renewal| {
            if renewal.log_end > applied_end {
                return true;
            }
            self.shared.deadline.fetch_max((renewal.sent_at + length).0, Ordering::AcqRel);
            false
        });
    }

    /// Ends the lease, because the session of a new registration does not cover the old lease.
    pub(super) fn reset(&mut self) {
        self.pending_renewals.clear();
        if self.shared.is_required {
            self.shared.deadline.store(0, Ordering::Release);
        }
    }

    /// Sets the waker that [`Grant::release`] wakes.
    pub(super) fn set_waker(&self, waker: Waker) {
        self.shared.releases.lock().1 = Some(waker);
    }

    pub(super) fn has_releases(&self) -> bool {
        !self.shared.releases.lock().0.is_empty()
    }

    pub(super) fn take_releases(&self) -> Vec<Release> {
        std::mem::take(&mut self.shared.releases.lock().0)
    }
}
