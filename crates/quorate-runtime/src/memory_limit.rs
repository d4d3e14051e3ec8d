//! Limits the memory that accepted connections hold in their buffers.
//!
//! - If all connections together hold too much memory, those are closed that have held most for
//!   longest without progress. A peer that reads its responses makes progress, unless it only
//!   trickles. A connection that holds less than an equal share is never closed, and protected ones
//!   are closed last.
//! - A connection frees its memory only when its task runs again. Until then no large frame is read
//!   further.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_types::MonoTime;
use tokio::sync::Notify;

use crate::clock::Clock;
use crate::request_memory::MAX_SMALL_REQUEST_BYTES;

/// So many transferred bytes are progress. If each byte counted, a peer could hold its memory with
/// a trickle, and healthy peers would be closed in its place.
const PROGRESS_BYTES: usize = 16 << 10;

/// The memory that some connections share.
pub(crate) struct MemoryLimit {
    clock: Clock,
    max_bytes: usize,
    /// Bytes that all connections hold, except those that are being closed.
    held_bytes: AtomicUsize,
    /// Bytes of the connections that are being closed to free memory.
    closing_bytes: AtomicUsize,
    connections: Mutex<BTreeMap<u64, Arc<LimitedConnection>>>,
    next_id: AtomicU64,
    /// A connection was closed.
    freed: Notify,
}

/// The memory of one connection, which counts until this is dropped.
pub(crate) struct MemoryAccount {
    limit: Arc<MemoryLimit>,
    id: u64,
    connection: Arc<LimitedConnection>,
}

struct LimitedConnection {
    is_protected: bool,
    usage: Mutex<ConnectionUsage>,
    close_requested: Notify,
}

struct ConnectionUsage {
    last_active: MonoTime,
    last_progress: MonoTime,
    bytes_since_progress: usize,
    memory_bytes: usize,
    /// What it held when it had to be closed to free memory.
    closing_bytes: usize,
    close_reason: Option<ExceededLimit>,
}

/// The limit because of which a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExceededLimit {
    TooManyConnections,
    TooMuchMemory,
}

impl MemoryLimit {
    pub(crate) fn new(clock: Clock, max_bytes: usize) -> Arc<MemoryLimit> {
        Arc::new(MemoryLimit {
            clock,
            max_bytes,
            held_bytes: AtomicUsize::new(0),
            closing_bytes: AtomicUsize::new(0),
            connections: Mutex::new(BTreeMap::new()),
            next_id: AtomicU64::new(0),
            freed: Notify::new(),
        })
    }

    /// Adds a connection that holds no memory yet. A protected connection is closed only after all
    /// others.
    pub(crate) fn add_connection(self: &Arc<Self>, is_protected: bool) -> MemoryAccount {
        let usage = ConnectionUsage {
            last_active: self.clock.mono(),
            last_progress: self.clock.mono(),
            bytes_since_progress: 0,
            memory_bytes: 0,
            closing_bytes: 0,
            close_reason: None,
        };
        let connection = Arc::new(LimitedConnection {
            is_protected,
            usage: Mutex::new(usage),
            close_requested: Notify::new(),
        });

        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.connections.lock().insert(id, connection.clone());
        MemoryAccount { limit: self.clone(), id, connection }
    }

    /// Closes connections until the others hold less memory than allowed.
    fn close_to_free_memory(&self) {
        // The search takes long with many connections, so it makes room for more than the next
        // read.
        let target_bytes = self.max_bytes - self.max_bytes / 16;

        let connections = self.connections.lock();
        let now = self.clock.mono();
        let usage_of = |connection: &Arc<LimitedConnection>| {
            let usage = connection.usage.lock();
            (usage.memory_bytes, usage.memory_times_idle_time(now))
        };
        let all = connections.values().map(|connection| (usage_of(connection), connection));
        let mut holding: Vec<_> = all.filter(|((bytes, _), _)| *bytes > 0).collect();

        // A pending Fetch is idle for long, but closing it frees nothing. All below the share stay
        // within the target.
        let share_bytes = target_bytes / holding.len().max(1);
        holding.retain(|((bytes, _), _)| *bytes > share_bytes);
        holding
            .sort_by_key(|((_, weight), connection)| (connection.is_protected, Reverse(*weight)));

        for ((bytes, _), connection) in holding {
            if self.held_bytes.load(Ordering::Relaxed) <= target_bytes {
                return;
            }
            connection.usage.lock().closing_bytes += bytes;
            self.closing_bytes.fetch_add(bytes, Ordering::Relaxed);
            connection.request_close(ExceededLimit::TooMuchMemory, &self.held_bytes);
        }
    }
}

impl MemoryAccount {
    /// Records that bytes were sent or received.
    pub(crate) fn record_activity(&self, bytes: usize) {
        let mut usage = self.connection.usage.lock();
        usage.last_active = self.limit.clock.mono();

        usage.bytes_since_progress += bytes;
        if usage.bytes_since_progress >= PROGRESS_BYTES || usage.memory_bytes < PROGRESS_BYTES {
            usage.last_progress = usage.last_active;
            usage.bytes_since_progress = 0;
        }
    }

    /// The time when bytes were last sent or received.
    pub(crate) fn last_active(&self) -> MonoTime {
        self.connection.usage.lock().last_active
    }

    /// Counts bytes that the connection holds. If all hold too many, some are closed.
    pub(crate) fn add_memory(&self, bytes: usize) {
        let mut usage = self.connection.usage.lock();
        if usage.close_reason.is_some() {
            return;
        }
        usage.memory_bytes += bytes;
        let total = self.limit.held_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        drop(usage);
        if total > self.limit.max_bytes {
            self.limit.close_to_free_memory();
        }
    }

    /// The connection no longer holds these bytes.
    pub(crate) fn release_memory(&self, bytes: usize) {
        let mut usage = self.connection.usage.lock();
        usage.release_memory(bytes, &self.limit.held_bytes);
    }

    /// Waits until more may be read of a frame of which `received_bytes` have arrived. It never
    /// returns if this connection has to be closed.
    ///
    /// With many busy connections, all others could fill their buffers before a closed one has
    /// dropped its own.
    pub(crate) async fn wait_for_room(&self, received_bytes: usize) {
        if received_bytes <= MAX_SMALL_REQUEST_BYTES {
            return;
        }
        loop {
            // Created before the check, so that no change after it is missed.
            let freed = self.limit.freed.notified();
            let closing_bytes = self.limit.closing_bytes.load(Ordering::Relaxed);
            if closing_bytes <= self.limit.max_bytes / 8 && !self.is_closing() {
                return;
            }
            freed.await;
        }
    }

    /// Waits until the connection has to be closed, and returns the reason.
    pub(crate) async fn wait_for_close_request(&self) -> ExceededLimit {
        loop {
            if let Some(reason) = self.connection.usage.lock().close_reason {
                return reason;
            }
            self.connection.close_requested.notified().await;
        }
    }

    /// Requests that the connection is closed. Its memory does not count from now on.
    pub(crate) fn request_close(&self, reason: ExceededLimit) {
        self.connection.request_close(reason, &self.limit.held_bytes);
    }

    /// Whether the connection has to be closed.
    pub(crate) fn is_closing(&self) -> bool {
        self.connection.usage.lock().close_reason.is_some()
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.release_memory(usize::MAX);
        self.limit.connections.lock().remove(&self.id);

        // Once the connection is removed, nothing adds to these bytes.
        let closing_bytes = self.connection.usage.lock().closing_bytes;
        self.limit.closing_bytes.fetch_sub(closing_bytes, Ordering::Relaxed);
        self.limit.freed.notify_waiters();
    }
}

impl LimitedConnection {
    fn request_close(&self, reason: ExceededLimit, total_bytes: &AtomicUsize) {
        let mut usage = self.usage.lock();
        usage.close_reason.get_or_insert(reason);
        usage.release_memory(usize::MAX, total_bytes);
        self.close_requested.notify_one();
    }
}

impl ConnectionUsage {
    fn release_memory(&mut self, bytes: usize, total_bytes: &AtomicUsize) {
        let released = self.memory_bytes.min(bytes);
        self.memory_bytes -= released;
        total_bytes.fetch_sub(released, Ordering::Relaxed);
    }

    /// The memory of the connection multiplied by the microseconds since its last progress.
    fn memory_times_idle_time(&self, now: MonoTime) -> u128 {
        let idle = now.since(self.last_progress).as_micros().max(1);
        self.memory_bytes as u128 * idle
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SHORT_TIME: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn too_much_memory_closes_the_connection_that_has_held_most_for_longest() {
        let limit = MemoryLimit::new(Clock::new(), 100);
        let stuck = limit.add_connection(false);
        let active = limit.add_connection(false);
        let small = limit.add_connection(false);
        small.add_memory(1);
        stuck.add_memory(40);
        active.add_memory(59);
        tokio::time::sleep(SHORT_TIME).await;
        active.record_activity(1);
        active.add_memory(1);
        assert_eq!(stuck.wait_for_close_request().await, ExceededLimit::TooMuchMemory);
        // What the closed connection held, or holds from now on, does not count.
        stuck.add_memory(1000);
        active.add_memory(39);
        let closed = tokio::time::timeout(SHORT_TIME, active.wait_for_close_request());
        assert!(closed.await.is_err());
        assert!(!small.is_closing());
        drop((stuck, active, small));
        assert_eq!(limit.held_bytes.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_trickle_is_no_progress() {
        let limit = MemoryLimit::new(Clock::new(), 2_000_000);
        let trickling = limit.add_connection(false);
        let healthy = limit.add_connection(false);
        trickling.add_memory(1_000_000);
        healthy.add_memory(1_000_000);

        tokio::time::sleep(SHORT_TIME).await;
        healthy.record_activity(64 << 10);
        tokio::time::sleep(SHORT_TIME).await;
        trickling.record_activity(1);

        healthy.add_memory(1);
        assert!(trickling.is_closing() && !healthy.is_closing());
    }

    #[tokio::test]
    async fn large_frames_are_not_read_until_a_closed_connection_has_freed_its_memory() {
        let limit = MemoryLimit::new(Clock::new(), 100_000);
        let closed = limit.add_connection(false);
        let other = limit.add_connection(false);
        closed.add_memory(90_000);
        other.add_memory(20_000);

        other.wait_for_room(100).await;
        let mut large = std::pin::pin!(other.wait_for_room(20_000));
        assert!(tokio::time::timeout(SHORT_TIME, &mut large).await.is_err());
        drop(closed);
        large.await;
    }
}
