//! Tells a frozen server from a slow request.
//!
//! A server responds to the requests of a connection in order, so a probe needs a connection of its
//! own. It consists of ApiVersions, which needs no login and no permission.
//!
//! All calls of a client share their probes of a server. A slow server has many waiting calls, and
//! one probe for each of them would slow it down further.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::Address;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{ClientError, Connection, ConnectionConfig};

/// The time without a response after which a server is probed, and the time between two probes.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// A server that does not answer a probe within this time counts as frozen.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The running and recent probes of one client.
#[derive(Debug, Default)]
pub(super) struct Probes {
    by_server: Mutex<BTreeMap<Address, Probe>>,
}

/// The value is `None` while the probe runs.
type Probe = watch::Receiver<Option<ProbeResult>>;

#[derive(Debug, Clone, Copy)]
struct ProbeResult {
    started_at: Instant,
    ended_at: Instant,
    has_timed_out: bool,
}

impl Probes {
    /// Waits for `work`, as long as the server answers probes, or shows on `connection` that it is
    /// alive. Returns `None` otherwise.
    pub(super) async fn unless_frozen<T>(
        &self,
        server: &Address,
        config: &ConnectionConfig,
        connection: Option<&Connection>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = self.wait_until_frozen(server, config, connection) => None,
        }
    }

    async fn wait_until_frozen(
        &self,
        server: &Address,
        config: &ConnectionConfig,
        connection: Option<&Connection>,
    ) {
        // A transfer that fills a slow link also delays the probes. And a shared probe may have
        // been lost in an outage that ended before this call began.
        let is_alive = |probe: ProbeResult| {
            connection.is_some_and(|connection| {
                connection.progress().postponed_until(PROBE_TIMEOUT).is_some()
                    || connection.has_responded_since(probe.started_at)
            })
        };

        let mut last_check = Instant::now();
        loop {
            sleep_until(last_check + PROBE_INTERVAL).await;

            // A probe has no result if its runtime has stopped.
            let mut probe = self.join_or_start(server, config);
            let result = probe.wait_for(Option::is_some).await.ok().and_then(|result| *result);
            if result.is_some_and(|result| result.has_timed_out && !is_alive(result)) {
                return;
            }
            last_check = result.map_or_else(Instant::now, |result| result.ended_at);
        }
    }

    fn join_or_start(&self, server: &Address, config: &ConnectionConfig) -> Probe {
        let mut by_server = self.by_server.lock();
        by_server.retain(|_, probe| is_current(probe));

        let start = || {
            // The probe is a task, so that it continues when the call that started it ends.
            let (sender, probe) = watch::channel(None);
            let result = run_probe(server.clone(), config.clone());
            tokio::spawn(async move { sender.send(Some(result.await)) });
            probe
        };
        by_server.entry(server.clone()).or_insert_with(start).clone()
    }
}

/// Whether a probe runs, or has just found the server alive. An earlier timeout does not count,
/// because the server may have recovered since.
fn is_current(probe: &Probe) -> bool {
    let result = *probe.borrow();
    match result {
        Some(result) => !result.has_timed_out && result.ended_at.elapsed() < PROBE_INTERVAL,
        None => probe.has_changed().is_ok(),
    }
}

async fn run_probe(server: Address, config: ConnectionConfig) -> ProbeResult {
    let config = ConnectionConfig {
        credentials: None,
        cluster_id: None,
        connect_timeout: PROBE_TIMEOUT,
        ..config
    };

    // A refused or closed probe proves nothing: the server may have too many connections, or may be
    // finishing its requests before it stops.
    let started_at = Instant::now();
    let has_timed_out = matches!(
        Connection::open_address(&server, &config).await,
        Err(ClientError::Connect { source, .. }) if source.kind() == io::ErrorKind::TimedOut
    );
    ProbeResult { started_at, ended_at: Instant::now(), has_timed_out }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;
    use tokio::task::JoinSet;
    use tokio::time::{sleep, timeout};

    use super::*;

    /// A server that counts its connections. It keeps them open without a response if it is frozen,
    /// and otherwise closes them.
    async fn start_server(is_frozen: bool) -> (Address, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let count = Arc::new(AtomicUsize::new(0));

        let counter = count.clone();
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((stream, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                open.extend(is_frozen.then_some(stream));
            }
        });
        (address, count)
    }

    /// Starts a call every 10 ms for a second. Each gives up after `limit`. Returns how many calls
    /// have found the server frozen before that.
    async fn count_frozen_calls(server: Address, limit: Duration) -> usize {
        let probes = Arc::new(Probes::default());
        let mut calls = JoinSet::new();
        for index in 0..100 {
            let probes = probes.clone();
            let server = server.clone();
            calls.spawn(async move {
                sleep(index * Duration::from_millis(10)).await;
                let config = ConnectionConfig::default();
                timeout(limit, probes.unless_frozen(&server, &config, None, pending::<()>())).await
            });
        }
        calls.join_all().await.iter().filter(|result| result.is_ok()).count()
    }

    #[tokio::test]
    async fn waiting_calls_share_their_probes() {
        let (server, connections) = start_server(false).await;
        let began = Instant::now();
        assert_eq!(count_frozen_calls(server, Duration::from_secs(2)).await, 0);

        let intervals = began.elapsed().div_duration_f64(PROBE_INTERVAL) as usize;
        assert!((1..=intervals + 1).contains(&connections.load(Ordering::Relaxed)));
    }

    #[tokio::test]
    async fn a_probe_finds_a_frozen_server_although_the_call_that_started_it_has_ended() {
        // No call lasts long enough for a probe of its own.
        let (server, connections) = start_server(true).await;
        let limit = PROBE_INTERVAL + PROBE_TIMEOUT - Duration::from_millis(100);
        assert!(count_frozen_calls(server, limit).await > 0);
        assert_eq!(connections.load(Ordering::Relaxed), 1);
    }
}
