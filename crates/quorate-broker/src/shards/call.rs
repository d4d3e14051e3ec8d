//! One call of a [`ShardOwner`](super::ShardOwner), on its way from the broker to the runner and
//! back.

use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;
use quorate_metadata::PartitionId;

use super::{CloseReason, Grant, ShardInfo};

/// A call that is due. Pass the call to [`ShardRunner::run`](super::runner::ShardRunner::run).
#[derive(Debug)]
pub struct ShardCall {
    pub(super) shard: ShardInfo,
    pub(super) method: Method,
    pub(super) cancellation: Cancellation,
}

impl ShardCall {
    /// The shard that the call is for.
    pub fn shard(&self) -> &ShardInfo {
        &self.shard
    }

    /// The name of the owner's method: `prepare`, `discard`, `open` or `close`.
    pub fn method_name(&self) -> &'static str {
        match self.method {
            Method::Prepare => "prepare",
            Method::Discard => "discard",
            Method::Open(_) => "open",
            Method::Close(_) => "close",
        }
    }
}

/// The result of a call. Pass the result to
/// [`Broker::on_shard_call_done`](crate::Broker::on_shard_call_done).
#[derive(Debug)]
pub struct ShardCallResult {
    pub(super) shard: PartitionId,
    pub(super) result: Result<(), String>,
}

impl ShardCallResult {
    /// Whether the call has returned an error, has panicked, or was cancelled.
    pub fn has_failed(&self) -> bool {
        self.result.is_err()
    }
}

/// The method of the owner.
#[derive(Debug, Clone)]
pub(super) enum Method {
    Prepare,
    Discard,
    Open(Grant),
    Close(CloseReason),
}

/// Tells a running call to drop the owner's future.
#[derive(Debug, Clone, Default)]
pub(super) struct Cancellation(Arc<Mutex<CancellationState>>);

#[derive(Debug, Default)]
struct CancellationState {
    is_cancelled: bool,
    waker: Option<Waker>,
}

impl Cancellation {
    pub(super) fn cancel(&self) {
        let waker = {
            let mut state = self.0.lock();
            state.is_cancelled = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Whether the call is cancelled. If not, `waker` is woken on cancellation.
    pub(super) fn poll(&self, waker: &Waker) -> bool {
        let mut state = self.0.lock();
        state.waker = Some(waker.clone());
        state.is_cancelled
    }
}
