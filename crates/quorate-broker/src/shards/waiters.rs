//! Tasks that wait for a condition, on any async runtime.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

/// The tasks that wait for a change. Make the change first, and then call
/// [`wake_all`](Self::wake_all).
#[derive(Default)]
pub(super) struct Waiters(Mutex<Wakers>);

#[derive(Default)]
struct Wakers {
    next_key: u64,
    by_key: BTreeMap<u64, Waker>,
}

/// Removes the waker of a future that is dropped. Every request may wait, and most end before the
/// change.
struct Registration<'a> {
    waiters: &'a Waiters,
    key: u64,
}

impl Waiters {
    /// Waits until `condition` returns a value.
    pub(super) async fn wait_for<T>(&self, mut condition: impl FnMut() -> Option<T>) -> T {
        let registration = self.register();
        poll_fn(|context| {
            // The waker is stored first, so that a change right after the condition is not missed.
            registration.set_waker(context.waker());
            condition().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub(super) fn wake_all(&self) {
        let wakers = std::mem::take(&mut self.0.lock().by_key);
        wakers.into_values().for_each(Waker::wake);
    }

    fn register(&self) -> Registration<'_> {
        let mut wakers = self.0.lock();
        wakers.next_key += 1;
        Registration { waiters: self, key: wakers.next_key }
    }
}

impl Registration<'_> {
    fn set_waker(&self, waker: &Waker) {
        self.waiters.0.lock().by_key.insert(self.key, waker.clone());
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.waiters.0.lock().by_key.remove(&self.key);
    }
}
