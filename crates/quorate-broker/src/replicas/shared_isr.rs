//! The ISR of a partition, shared by the broker and its storage.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use quorate_metadata::PartitionId;
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset};

use super::notifications::{Notification, Notifications};
use super::{PartitionIsr, ReplicaDirectory};

/// The [`PartitionIsr`] of a leader epoch, usable from any thread. Clones are equal and refer to
/// the same state.
///
/// The storage reports appends and fetches. The broker applies the metadata, removes followers that
/// lag, sends proposals, and ends the epoch. So the high watermark can move without a call of the
/// storage.
///
/// Each partition has its own lock. The lock covers both the proposals and the high watermark, so
/// the high watermark cannot pass a follower while that follower is being proposed.
///
/// All times come from the broker's monotonic clock.
#[derive(Clone)]
pub struct SharedIsr(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// The broker that sends the proposals.
    broker: Option<(PartitionId, Notifications)>,
    /// The directory of the leader's replica.
    directory: Option<ReplicaDirectory>,
}

struct State {
    isr: PartitionIsr,
    /// The tasks that wait for each [`Stage`], by the awaited end offset and a unique number.
    waiters: [BTreeMap<(Offset, u64), Waker>; 2],
    next_waiter: u64,
}

/// How far the entries before an offset have come.
#[derive(Clone, Copy)]
enum Stage {
    Appended,
    Committed,
}

impl Stage {
    fn is_reached(self, isr: &PartitionIsr, end: Offset) -> Result<bool, ErrorCode> {
        match self {
            Stage::Appended => Ok(end <= isr.log_end()),
            Stage::Committed => isr.is_committed(end),
        }
    }
}

impl SharedIsr {
    pub(super) fn new(
        isr: PartitionIsr,
        broker: Option<(PartitionId, Notifications)>,
        directory: Option<ReplicaDirectory>,
    ) -> Self {
        let state = Mutex::new(State { isr, waiters: Default::default(), next_waiter: 0 });
        SharedIsr(Arc::new(Shared { state, broker, directory }))
    }

    /// See [`PartitionIsr::start`].
    pub fn start(&self, log_end: Offset, high_watermark: Offset) {
        self.update(|isr| isr.start(log_end, high_watermark));
    }

    /// See [`PartitionIsr::leader_epoch`].
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.0.state.lock().isr.leader_epoch()
    }

    /// See [`PartitionIsr::high_watermark`].
    pub fn high_watermark(&self) -> Offset {
        self.0.state.lock().isr.high_watermark()
    }

    /// See [`PartitionIsr::epoch_start`].
    pub fn epoch_start(&self) -> Offset {
        self.0.state.lock().isr.epoch_start()
    }

    /// See [`PartitionIsr::check_leader_epoch`].
    ///
    /// # Errors
    /// The error for the response.
    pub fn check_leader_epoch(&self, requested: Option<LeaderEpoch>) -> Result<(), ErrorCode> {
        self.0.state.lock().isr.check_leader_epoch(requested)
    }

    /// See [`PartitionIsr::check_append`].
    ///
    /// # Errors
    /// The error for the response, which is `KAFKA_STORAGE_ERROR` if the leader's directory is
    /// [out of space](ReplicaDirectory::is_out_of_space).
    pub fn check_append(&self, needs_min_isr: bool) -> Result<(), ErrorCode> {
        self.0.state.lock().isr.check_append(needs_min_isr)?;
        if self.0.directory.as_ref().is_some_and(ReplicaDirectory::is_out_of_space) {
            return Err(ErrorCode::KafkaStorageError);
        }
        Ok(())
    }

    /// See [`PartitionIsr::on_append`].
    pub fn on_append(&self, log_end: Offset) {
        self.update(|isr| isr.on_append(log_end));
    }

    /// See [`PartitionIsr::on_synced`].
    pub fn on_synced(&self, end: Offset) {
        self.update(|isr| isr.on_synced(end));
    }

    /// See [`PartitionIsr::on_follower_fetch`].
    ///
    /// # Errors
    /// The error for the response.
    pub fn on_follower_fetch(
        &self,
        now: MonoTime,
        follower: NodeId,
        broker_epoch: BrokerEpoch,
        leader_epoch: LeaderEpoch,
        offset: Offset,
    ) -> Result<(), ErrorCode> {
        self.update(|isr| isr.on_follower_fetch(now, follower, broker_epoch, leader_epoch, offset))
    }

    /// See [`PartitionIsr::on_follower_caught_up`].
    ///
    /// # Errors
    /// The error for the follower.
    pub fn on_follower_caught_up(
        &self,
        now: MonoTime,
        follower: NodeId,
        broker_epoch: BrokerEpoch,
        leader_epoch: LeaderEpoch,
        offset: Offset,
    ) -> Result<(), ErrorCode> {
        self.update(|isr| {
            isr.on_follower_caught_up(now, follower, broker_epoch, leader_epoch, offset)
        })
    }

    /// See [`PartitionIsr::is_committed`].
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if the epoch has ended first.
    pub fn is_committed(&self, end: Offset) -> Result<bool, ErrorCode> {
        self.0.state.lock().isr.is_committed(end)
    }

    /// Waits until the high watermark reaches `end`. The future has no timeout, works on any
    /// executor, and can be dropped at any time.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if the epoch ends first.
    pub fn committed(
        &self,
        end: Offset,
    ) -> impl Future<Output = Result<(), ErrorCode>> + Send + use<> {
        self.wait_for(Stage::Committed, end)
    }

    /// Waits until the log's end or the high watermark exceeds these values, or the epoch ends.
    pub(super) async fn advanced(&self, log_end: Offset, high_watermark: Offset) {
        let after = |offset: Offset| Offset(offset.0.saturating_add(1));
        let mut appended = pin!(self.wait_for(Stage::Appended, after(log_end)));
        let mut committed = pin!(self.committed(after(high_watermark)));

        std::future::poll_fn(|context| match appended.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(()),
            Poll::Pending => committed.as_mut().poll(context).map(drop),
        })
        .await;
    }

    fn wait_for(&self, stage: Stage, end: Offset) -> StageReached {
        StageReached { isr: self.clone(), stage, end, waiter: None }
    }

    pub(super) fn is_waiting_for_start(&self) -> bool {
        self.0.state.lock().isr.is_waiting_for_start()
    }

    /// Applies `change`, wakes the tasks whose wait is over, and notifies the broker of a new
    /// proposal.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut PartitionIsr) -> T) -> T {
        let mut guard = self.0.state.lock();
        let state = &mut *guard;
        let had_proposal = state.isr.has_proposal_to_take();
        let result = change(&mut state.isr);
        let is_proposed = state.isr.has_proposal_to_take() && !had_proposal;

        let mut finished = Vec::new();
        for stage in [Stage::Appended, Stage::Committed] {
            while let Some(waiter) = state.waiters[stage as usize].first_entry()
                && stage.is_reached(&state.isr, waiter.key().0) != Ok(false)
            {
                finished.push(waiter.remove());
            }
        }

        // A waker may call this type again, so it runs without the lock.
        drop(guard);
        finished.into_iter().for_each(Waker::wake);
        if is_proposed && let Some((partition, notifications)) = &self.0.broker {
            notifications.push(Notification::IsrProposed(*partition));
        }
        result
    }
}

/// An ISR without a broker, for tests and benchmarks of a storage. Its members never change.
impl From<PartitionIsr> for SharedIsr {
    fn from(isr: PartitionIsr) -> SharedIsr {
        SharedIsr::new(isr, None, None)
    }
}

impl PartialEq for SharedIsr {
    fn eq(&self, other: &SharedIsr) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SharedIsr {}

impl fmt::Debug for SharedIsr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let isr = self.0.state.lock().isr.clone();
        isr.fmt(f)
    }
}

/// The future of [`SharedIsr::wait_for`].
struct StageReached {
    isr: SharedIsr,
    stage: Stage,
    end: Offset,
    /// This future's number in `waiters`, assigned when the future first has to wait.
    waiter: Option<u64>,
}

impl Future for StageReached {
    type Output = Result<(), ErrorCode>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let mut state = this.isr.0.state.lock();
        if this.stage.is_reached(&state.isr, this.end)? {
            return Poll::Ready(Ok(()));
        }

        let waiter = *this.waiter.get_or_insert_with(|| {
            state.next_waiter += 1;
            state.next_waiter
        });
        state.waiters[this.stage as usize].insert((this.end, waiter), context.waker().clone());
        Poll::Pending
    }
}

/// Fetches that time out on an idle partition would otherwise leave their wakers behind.
impl Drop for StageReached {
    fn drop(&mut self) {
        if let Some(waiter) = self.waiter {
            self.isr.0.state.lock().waiters[self.stage as usize].remove(&(self.end, waiter));
        }
    }
}
