//! Limits the memory of requests that are being handled.
//!
//! A complete frame waits in its connection until a [`MemoryPool`] has room for it. Until then,
//! closing the connection frees it (`connection_quotas.rs`). Afterwards that frees nothing, because
//! the request stays in the queues of the node. So it counts in its pool until it is dropped,
//! whatever becomes of the connection.
//!
//! The pools are small, because a decoded request and its response take many times the memory of
//! the frame. There are several, so that a request never waits for one that waits for it: a change
//! needs the next Fetch to be committed, and that Fetch may need a login.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::io::{api_of_request, is_urgent_request};
use quorate_protocol::messages::ApiKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size up to which a request is small. Small requests do not wait behind large ones.
pub(crate) const MAX_SMALL_REQUEST_BYTES: usize = 8 * 1024;

/// A smaller request counts like this many bytes, for its entries in the queues.
const MIN_REQUEST_COST: usize = 1024;

/// An amount of memory that requests reserve in the order of their arrival.
#[derive(Clone)]
pub(crate) struct MemoryPool {
    free_bytes: Arc<Semaphore>,
    cost_max: usize,
}

impl MemoryPool {
    pub(crate) fn new(bytes: usize) -> MemoryPool {
        let bytes = bytes.clamp(2 * MIN_REQUEST_COST, 1 << 28);

        // A request that needed the whole pool would wait for the slowest of the others, and hold
        // up all behind it.
        MemoryPool { free_bytes: Arc::new(Semaphore::new(bytes)), cost_max: bytes / 2 }
    }

    /// Waits until there is room for a request of that size. It counts until the result is dropped.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let cost = bytes.clamp(MIN_REQUEST_COST, self.cost_max) as u32;

        // An await would use up the task's budget, and so split the requests that have arrived
        // together.
        if let Ok(reservation) = self.free_bytes.clone().try_acquire_many_owned(cost) {
            return Some(reservation);
        }
        // The semaphore is never closed.
        self.free_bytes.clone().acquire_many_owned(cost).await.ok()
    }
}

/// The pools of a node.
#[derive(Clone)]
pub(crate) struct RequestMemory {
    /// Logins and questions about the node. They wait for no commit, so they are answered also
    /// while the node is stuck.
    immediate: MemoryPool,
    /// Registrations and changes of the ISR, which must not wait for the requests of clients.
    brokers: MemoryPool,
    small: MemoryPool,
    large: MemoryPool,
}

impl RequestMemory {
    pub(crate) fn new(max_memory_bytes: usize) -> RequestMemory {
        RequestMemory {
            immediate: MemoryPool::new(max_memory_bytes / 64),
            brokers: MemoryPool::new(max_memory_bytes / 32),
            small: MemoryPool::new(max_memory_bytes / 16),
            large: MemoryPool::new(max_memory_bytes / 8),
        }
    }

    /// Waits until there is room for a request. It counts until the result, its clones and its
    /// slices are dropped.
    pub(crate) async fn admit(&self, frame: Bytes) -> Bytes {
        // No flood may delay these. They are tiny, and the node takes them first.
        if is_urgent_request(&frame) {
            return frame;
        }

        let pool = match api_of_request(&frame) {
            Some(ApiKey::AlterPartition | ApiKey::BrokerRegistration)
                if frame.len() <= self.brokers.cost_max =>
            {
                &self.brokers
            }
            _ if frame.len() > MAX_SMALL_REQUEST_BYTES => &self.large,
            Some(
                ApiKey::ApiVersions
                | ApiKey::SaslHandshake
                | ApiKey::SaslAuthenticate
                | ApiKey::DescribeCluster
                | ApiKey::DescribeQuorum
                | ApiKey::FetchSnapshot,
            ) => &self.immediate,
            _ => &self.small,
        };
        let reservation = pool.reserve(frame.len()).await;
        Bytes::from_owner(CountedFrame { frame, _reservation: reservation })
    }
}

struct CountedFrame {
    frame: Bytes,
    _reservation: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for CountedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn requests_of_clients_do_not_keep_those_of_brokers_out() {
        let memory = RequestMemory::new(1 << 20);
        let try_admit = |api: ApiKey, bytes: usize| {
            let mut frame = api.code().to_be_bytes().to_vec();
            frame.resize(bytes, 0);
            match pin!(memory.admit(frame.into())).poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(frame) => Some(frame),
                Poll::Pending => None,
            }
        };

        for bytes in [100, 10_000] {
            let _flood =
                Vec::from_iter(std::iter::from_fn(|| try_admit(ApiKey::CreateTopics, bytes)));
            assert!(try_admit(ApiKey::AlterPartition, bytes).is_some());
        }
    }
}
