//! Limits the connections that a node accepts.
//!
//! - If a limit on the number or the rate of connections is reached, the next one waits, and those
//!   behind it wait in the kernel's queue.
//! - A connection from an IP address that has reached its own limit is closed at once.
//! - If there are several listeners, the first one is protected, since controllers reach each other
//!   there. It does not wait for `max.connections`; instead the longest idle connection of another
//!   listener is closed.
//! - The number of connections is always limited by the process's file descriptors, because the
//!   node needs some for its files.
//! - All connections share one [`MemoryLimit`], which closes those of the protected listener last.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::MonoTime;
use tokio::sync::Notify;

use crate::clock::Clock;
use crate::limits::{ConnectionQuotaConfig, Limits, ListenerQuotas};
use crate::memory_limit::{ExceededLimit, MemoryAccount, MemoryLimit};

/// A rate limit that was not used up for this long allows a burst of as many connections.
const BURST_TOLERANCE: Duration = Duration::from_secs(10);

/// The maximum delay of a connection by a rate limit.
const MAX_RATE_DELAY: Duration = Duration::from_secs(1);

/// The quotas of a node; clones share them.
#[derive(Clone)]
pub(crate) struct ConnectionQuotas(Arc<SharedQuotas>);

struct SharedQuotas {
    clock: Clock,
    memory: Arc<MemoryLimit>,
    state: Mutex<QuotaState>,
    /// A connection was closed, or the quotas have changed.
    changed: Notify,
}

struct QuotaState {
    quotas: ConnectionQuotaConfig,
    max_descriptors: usize,
    rate_limiter: RateLimiter,
    listeners: Vec<ListenerUsage>,
    connections_per_ip: BTreeMap<IpAddr, usize>,
    connections: BTreeMap<u64, Arc<CountedConnection>>,
    next_id: u64,
}

#[derive(Default)]
struct ListenerUsage {
    name: String,
    rate_limiter: RateLimiter,
    connection_count: usize,
}

/// An accepted connection.
struct CountedConnection {
    listener_index: usize,
    address: IpAddr,
    memory: MemoryAccount,
}

/// The IP address has reached its limit, which is this number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooManyFromIp(pub(crate) usize);

impl ConnectionQuotas {
    /// Quotas of a node without listeners.
    pub(crate) fn new(clock: Clock, limits: &Limits) -> ConnectionQuotas {
        let state = QuotaState {
            quotas: limits.quotas.clone(),
            max_descriptors: limits.max_accepted_connections,
            rate_limiter: RateLimiter::default(),
            listeners: Vec::new(),
            connections_per_ip: BTreeMap::new(),
            connections: BTreeMap::new(),
            next_id: 0,
        };
        ConnectionQuotas(Arc::new(SharedQuotas {
            clock,
            memory: MemoryLimit::new(clock, limits.max_memory_bytes),
            state: Mutex::new(state),
            changed: Notify::new(),
        }))
    }

    /// Adds a listener and returns its index.
    pub(crate) fn add_listener(&self, name: String) -> usize {
        let listeners = &mut self.0.state.lock().listeners;
        listeners.push(ListenerUsage { name, ..ListenerUsage::default() });
        listeners.len() - 1
    }

    /// Changes the quotas. If there are now too many connections, the longest idle ones are closed.
    pub(crate) fn set_quotas(&self, quotas: ConnectionQuotaConfig) {
        let mut state = self.0.state.lock();
        state.quotas = quotas;
        state.close_idlest_connections();
        drop(state);
        self.0.changed.notify_waiters();
    }

    /// Waits until a listener may have another connection. `on_wait` is called with the reason if
    /// that is not at once.
    pub(crate) async fn acquire_permit(
        &self,
        listener: usize,
        address: IpAddr,
        mut on_wait: impl FnMut(&str),
    ) -> Result<ConnectionPermit, TooManyFromIp> {
        let now = self.0.clock.mono();
        let delay = self.0.state.lock().next_connection_delay(now, listener);
        if !delay.is_zero() {
            on_wait("waits: connections come faster than max.connection.creation.rate");
            tokio::time::sleep(delay).await;
        }

        let mut has_reported = false;
        loop {
            // Created before the check, so that no change after it is missed.
            let changed = self.0.changed.notified();
            let full = self.0.state.lock().wait_reason(listener);
            let Some(reason) = full else {
                return self.add_connection(listener, address);
            };

            if !has_reported {
                on_wait(&reason);
                has_reported = true;
            }
            changed.await;
        }
    }

    /// Adds a connection without waiting.
    fn add_connection(
        &self,
        listener: usize,
        address: IpAddr,
    ) -> Result<ConnectionPermit, TooManyFromIp> {
        // With only one listener, all connections are protected alike.
        let memory = self.0.memory.add_connection(listener == 0);
        let connection = Arc::new(CountedConnection { listener_index: listener, address, memory });

        let mut state = self.0.state.lock();
        let id = state.add_connection(connection.clone())?;
        state.close_idlest_connections();
        drop(state);

        Ok(ConnectionPermit { quotas: self.0.clone(), id, connection })
    }
}

/// Allows one connection, which counts until this is dropped.
pub(crate) struct ConnectionPermit {
    quotas: Arc<SharedQuotas>,
    id: u64,
    connection: Arc<CountedConnection>,
}

impl Deref for ConnectionPermit {
    type Target = MemoryAccount;

    fn deref(&self) -> &MemoryAccount {
        &self.connection.memory
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.quotas.state.lock().remove_connection(self.id);
        self.quotas.changed.notify_waiters();
    }
}

impl QuotaState {
    fn listener_quotas(&self, listener: usize) -> ListenerQuotas {
        let listener = self.listeners.get(listener);
        let quotas = listener.and_then(|listener| self.quotas.listeners.get(&listener.name));
        quotas.copied().unwrap_or_default()
    }

    /// Whether connections of other listeners are closed in favour of this one's.
    fn is_protected(&self, listener: usize) -> bool {
        listener == 0 && self.listeners.len() > 1
    }

    /// The delay of the next connection by the rate limits.
    fn next_connection_delay(&mut self, now: MonoTime, listener: usize) -> Duration {
        let max_rate = self.listener_quotas(listener).max_creation_rate;
        let delay = match self.listeners.get_mut(listener) {
            Some(listener) => listener.rate_limiter.next_delay(now, max_rate),
            None => Duration::ZERO,
        };
        if self.is_protected(listener) {
            return delay;
        }
        delay.max(self.rate_limiter.next_delay(now, self.quotas.max_creation_rate))
    }

    /// The reason why a listener cannot accept a connection now, if there is one.
    fn wait_reason(&self, index: usize) -> Option<String> {
        let full = |count: usize, limit: &str| {
            format!("waits: there are {count} connections, as many as {limit} allows")
        };
        let total = self.connections.len();
        let listener = self.listeners.get(index)?;

        if listener.connection_count >= self.listener_quotas(index).max_connections {
            let name = listener.name.to_lowercase();
            let limit = format!("listener.name.{name}.max.connections");
            return Some(full(listener.connection_count, &limit));
        }

        // Connections of other listeners are closed if a protected one needs their descriptors.
        let count = if self.is_protected(index) { listener.connection_count } else { total };
        if count >= self.max_descriptors {
            return Some(full(count, "the limit of open files (ulimit -n)"));
        }

        let is_full = !self.is_protected(index) && total >= self.quotas.max_connections;
        is_full.then(|| full(total, "max.connections"))
    }

    fn add_connection(&mut self, connection: Arc<CountedConnection>) -> Result<u64, TooManyFromIp> {
        let address = connection.address;
        let own_limit = self.quotas.max_per_ip_overrides.get(&address);
        let max = *own_limit.unwrap_or(&self.quotas.max_per_ip);
        let count = self.connections_per_ip.get(&address).copied().unwrap_or_default();
        if count >= max {
            return Err(TooManyFromIp(max));
        }

        self.connections_per_ip.insert(address, count + 1);
        if let Some(listener) = self.listeners.get_mut(connection.listener_index) {
            listener.connection_count += 1;
        }

        self.next_id += 1;
        self.connections.insert(self.next_id, connection);
        Ok(self.next_id)
    }

    fn remove_connection(&mut self, id: u64) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };
        if let Some(listener) = self.listeners.get_mut(connection.listener_index) {
            listener.connection_count -= 1;
        }
        if let Some(count) = self.connections_per_ip.get_mut(&connection.address) {
            *count -= 1;
            if *count == 0 {
                self.connections_per_ip.remove(&connection.address);
            }
        }
    }

    /// If there are too many connections, closes those that have been idle for longest.
    fn close_idlest_connections(&self) {
        let max = self.quotas.max_connections.min(self.max_descriptors);
        let excess = self.connections.len().saturating_sub(max);
        if excess == 0 {
            return;
        }

        let connections = self.connections.values();
        let closable =
            connections.filter(|connection| !self.is_protected(connection.listener_index));
        let (closing, mut open): (Vec<_>, Vec<_>) =
            closable.partition(|connection| connection.memory.is_closing());

        open.sort_by_cached_key(|connection| connection.memory.last_active());
        for connection in open.iter().take(excess.saturating_sub(closing.len())) {
            connection.memory.request_close(ExceededLimit::TooManyConnections);
        }
    }
}

/// Spreads new connections over time.
#[derive(Default)]
struct RateLimiter {
    /// The time at which the connections so far would have arrived at the allowed rate.
    theoretical_arrival: MonoTime,
}

impl RateLimiter {
    /// Counts a connection, and returns how long it is delayed.
    fn next_delay(&mut self, now: MonoTime, max_per_second: u32) -> Duration {
        let Some(interval) = Duration::from_secs(1).checked_div(max_per_second) else {
            return MAX_RATE_DELAY;
        };
        self.theoretical_arrival =
            self.theoretical_arrival.max(now).min(now + BURST_TOLERANCE + MAX_RATE_DELAY)
                + interval;
        let delay = self.theoretical_arrival.since(now).saturating_sub(BURST_TOLERANCE);
        delay.min(MAX_RATE_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LOCAL_IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const REMOTE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const SHORT_TIME: Duration = Duration::from_millis(20);

    fn connection_quotas(quotas: ConnectionQuotaConfig, listeners: &[&str]) -> ConnectionQuotas {
        let limits = Limits { quotas, ..Limits::default() };
        connection_quotas_with_limits(&limits, listeners)
    }

    fn connection_quotas_with_limits(limits: &Limits, listeners: &[&str]) -> ConnectionQuotas {
        let quotas = ConnectionQuotas::new(Clock::new(), limits);
        for name in listeners {
            quotas.add_listener((*name).to_owned());
        }
        quotas
    }

    /// A permit if there is one at once, or `None` if the connection has to wait.
    async fn try_acquire(
        quotas: &ConnectionQuotas,
        listener: usize,
        address: IpAddr,
    ) -> Option<Result<ConnectionPermit, TooManyFromIp>> {
        let acquire = quotas.acquire_permit(listener, address, |_| {});
        tokio::time::timeout(SHORT_TIME, acquire).await.ok()
    }

    async fn acquire(
        quotas: &ConnectionQuotas,
        listener: usize,
        address: IpAddr,
    ) -> ConnectionPermit {
        let permit = try_acquire(quotas, listener, address).await;
        permit.expect("no wait").expect("below the limit per IP")
    }

    #[tokio::test]
    async fn a_connection_above_the_limit_waits_until_another_is_closed() {
        let quotas =
            ConnectionQuotaConfig { max_connections: 2, ..ConnectionQuotaConfig::default() };
        let quotas = connection_quotas(quotas, &["A"]);
        let first = acquire(&quotas, 0, LOCAL_IP).await;
        let _second = acquire(&quotas, 0, REMOTE_IP).await;
        let mut reasons = Vec::new();
        {
            let third =
                quotas.acquire_permit(0, LOCAL_IP, |reason| reasons.push(reason.to_owned()));
            let mut third = std::pin::pin!(third);
            assert!(tokio::time::timeout(SHORT_TIME, &mut third).await.is_err());
            drop(first);
            assert!(third.await.is_ok());
        }
        assert_eq!(reasons, ["waits: there are 2 connections, as many as max.connections allows"]);
    }

    #[tokio::test]
    async fn the_limit_per_ip_holds_for_each_address_alone() {
        let quotas = ConnectionQuotaConfig {
            max_per_ip: 1,
            max_per_ip_overrides: BTreeMap::from([(REMOTE_IP, 2)]),
            ..ConnectionQuotaConfig::default()
        };
        let quotas = connection_quotas(quotas, &["A", "B"]);
        let local = acquire(&quotas, 0, LOCAL_IP).await;
        let rejected = try_acquire(&quotas, 1, LOCAL_IP).await.unwrap();
        assert_eq!(rejected.err(), Some(TooManyFromIp(1)));
        let _remote = [acquire(&quotas, 0, REMOTE_IP).await, acquire(&quotas, 1, REMOTE_IP).await];
        let rejected = try_acquire(&quotas, 0, REMOTE_IP).await.unwrap();
        assert_eq!(rejected.err(), Some(TooManyFromIp(2)));
        drop(local);
        acquire(&quotas, 1, LOCAL_IP).await;
    }

    #[tokio::test]
    async fn a_listener_has_its_own_limit_and_changed_quotas_apply_at_once() {
        let one = ListenerQuotas { max_connections: 1, ..ListenerQuotas::default() };
        let quotas = ConnectionQuotaConfig {
            listeners: BTreeMap::from([("B".to_owned(), one)]),
            ..ConnectionQuotaConfig::default()
        };
        let quotas = connection_quotas(quotas, &["A", "B"]);
        let _permits = [
            acquire(&quotas, 0, LOCAL_IP).await,
            acquire(&quotas, 0, LOCAL_IP).await,
            acquire(&quotas, 1, LOCAL_IP).await,
        ];
        let waiting = quotas.acquire_permit(1, LOCAL_IP, |_| {});
        let mut waiting = std::pin::pin!(waiting);
        assert!(tokio::time::timeout(SHORT_TIME, &mut waiting).await.is_err());
        quotas.set_quotas(ConnectionQuotaConfig::default());
        assert!(waiting.await.is_ok());
    }

    #[tokio::test]
    async fn the_first_of_several_listeners_does_not_wait_for_the_others() {
        let quotas =
            ConnectionQuotaConfig { max_connections: 1, ..ConnectionQuotaConfig::default() };
        let one_listener = connection_quotas(quotas.clone(), &["A"]);
        let _permit = acquire(&one_listener, 0, LOCAL_IP).await;
        assert!(try_acquire(&one_listener, 0, LOCAL_IP).await.is_none());

        let two_listeners = connection_quotas(quotas, &["A", "B"]);
        let permit = acquire(&two_listeners, 1, LOCAL_IP).await;
        assert!(try_acquire(&two_listeners, 1, LOCAL_IP).await.is_none());
        let _protected = acquire(&two_listeners, 0, LOCAL_IP).await;
        assert_eq!(permit.wait_for_close_request().await, ExceededLimit::TooManyConnections);
    }

    #[tokio::test]
    async fn file_descriptors_limit_the_connections_regardless_of_the_quotas() {
        let limits = Limits { max_accepted_connections: 2, ..Limits::default() };
        let one_listener = connection_quotas_with_limits(&limits, &["A"]);
        let first = acquire(&one_listener, 0, LOCAL_IP).await;
        let _second = acquire(&one_listener, 0, LOCAL_IP).await;
        assert!(try_acquire(&one_listener, 0, LOCAL_IP).await.is_none());
        one_listener.set_quotas(ConnectionQuotaConfig::default());
        assert!(try_acquire(&one_listener, 0, LOCAL_IP).await.is_none());
        drop(first);
        acquire(&one_listener, 0, LOCAL_IP).await;

        // The protected listener waits for its own connections only.
        let two_listeners = connection_quotas_with_limits(&limits, &["A", "B"]);
        let _others = [
            acquire(&two_listeners, 1, LOCAL_IP).await,
            acquire(&two_listeners, 1, LOCAL_IP).await,
        ];
        assert!(try_acquire(&two_listeners, 1, LOCAL_IP).await.is_none());
        let _protected = [
            acquire(&two_listeners, 0, LOCAL_IP).await,
            acquire(&two_listeners, 0, LOCAL_IP).await,
        ];
        assert!(try_acquire(&two_listeners, 0, LOCAL_IP).await.is_none());
    }

    #[test]
    fn a_burst_passes_before_connections_are_delayed() {
        let mut limiter = RateLimiter::default();
        let start = MonoTime(1_000_000);
        let delays: Vec<Duration> = (0..22).map(|_| limiter.next_delay(start, 2)).collect();
        assert!(delays[..20].iter().all(Duration::is_zero));
        let millis: Vec<u128> = delays[20..].iter().map(Duration::as_millis).collect();
        assert_eq!(millis, [500, 1000]);
        // The delay has a maximum, and decreases with time.
        for _ in 0..100 {
            assert!(limiter.next_delay(start, 2) <= MAX_RATE_DELAY);
        }
        let later = start + Duration::from_secs(30);
        assert!(limiter.next_delay(later, 2).is_zero());
        assert_eq!(limiter.next_delay(later, 0), MAX_RATE_DELAY);
        assert!((0..1000).all(|_| limiter.next_delay(later, u32::MAX).is_zero()));
    }
}
