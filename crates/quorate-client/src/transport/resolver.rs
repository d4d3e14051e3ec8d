//! Looks up host names, so that a slow name server does not make live servers unreachable.
//!
//! If the first of two name servers is silent, every lookup takes 5 s, which is longer than most
//! connect timeouts.
//!
//! 1. Each name has at most one lookup at a time. The lookup outlives its callers, so a retry finds
//!    the result.
//! 2. A new connection starts a new lookup, because the host may have moved, as a replaced pod
//!    does.
//! 3. If that lookup is slow or fails, the connection uses the last known addresses.
//! 4. Each response of a name server replaces those addresses, also the response that the host is
//!    unknown.
//!
//! An old address may belong to another server by now. TLS still verifies the host name, and the
//! cluster id is still checked.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{fmt, io, thread};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::LookupProblem;

/// How long a lookup may delay a connection to a host with known addresses.
const REFRESH_WAIT: Duration = Duration::from_millis(100);

/// A result that is younger than this is used without another lookup.
const MAX_RESULT_AGE: Duration = Duration::from_millis(100);

/// See [`LookupProblem::Slow`].
const SLOW_LOOKUP_TIME: Duration = Duration::from_secs(1);

/// How long a caller waits for a host without known addresses. Each search domain can add 5 s to a
/// lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How many hosts are remembered. Their names can come from the network.
const MAX_HOSTS: usize = 4096;

/// A blocking lookup. An unknown host has no addresses, and is not an error.
type LookUp = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// Looks up host names, and falls back to their last known addresses while the name servers are
/// slow or down.
///
/// All connections of this crate use the [global](Resolver::global) resolver. Call it yourself to
/// keep a lookup out of a timeout of your own, or to look up a host before you need it. An IP
/// address needs no lookup.
pub struct Resolver {
    look_up: Arc<LookUp>,
    hosts: Mutex<BTreeMap<String, watch::Sender<HostState>>>,
}

#[derive(Default)]
struct HostState {
    /// The last response of a name server.
    addresses: Vec<IpAddr>,
    /// The start of the running lookup.
    running_since: Option<Instant>,
    /// The end and the problem of the last complete lookup.
    ended_at: Option<Instant>,
    problem: Option<LookupProblem>,
}

impl HostState {
    fn end_lookup(&mut self, result: io::Result<Vec<IpAddr>>) {
        self.problem = match &result {
            Err(_) => Some(LookupProblem::Failed),
            Ok(addresses) if addresses.is_empty() => Some(LookupProblem::UnknownHost),
            Ok(_) => self.is_overdue().then_some(LookupProblem::Slow),
        };
        if let Ok(addresses) = result {
            self.addresses = addresses;
        }
        self.running_since = None;
        self.ended_at = Some(Instant::now());
    }

    fn is_overdue(&self) -> bool {
        self.running_since.is_some_and(|since| since.elapsed() > SLOW_LOOKUP_TIME)
    }
}

impl Resolver {
    /// The resolver that all clients and nodes of this process share. It uses the system's
    /// configuration.
    pub fn global() -> &'static Resolver {
        static GLOBAL: LazyLock<Resolver> =
            LazyLock::new(|| Resolver::new(Arc::new(look_up_with_system)));
        &GLOBAL
    }

    fn new(look_up: Arc<LookUp>) -> Resolver {
        Resolver { look_up, hosts: Mutex::default() }
    }

    /// Returns the addresses of a host. Waits for at most 100 ms if earlier addresses are known,
    /// and otherwise for at most 30 s.
    ///
    /// # Errors
    /// `NotFound` if no address is known after that time. The message names the [`LookupProblem`].
    pub async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }

        let mut state = self.start_lookup(host, MAX_RESULT_AGE);
        let refresh_start = {
            let state = state.borrow();
            state.running_since.filter(|_| !state.addresses.is_empty())
        };
        let _ = match refresh_start {
            Some(start) => timeout_at(start + REFRESH_WAIT, wait_for_lookup(&mut state)).await,
            None => timeout(LOOKUP_TIMEOUT, wait_for_lookup(&mut state)).await,
        };

        let state = state.borrow();
        if state.addresses.is_empty() {
            let problem = state.problem.unwrap_or(LookupProblem::Failed);
            return Err(io::Error::new(io::ErrorKind::NotFound, problem.describe(host)));
        }
        Ok(state.addresses.clone())
    }

    /// Returns the addresses that the name servers report now, or none if the lookup fails. Use
    /// this method if an outdated address would lead to a wrong decision. It has no timeout.
    pub async fn resolve_current(&self, host: &str) -> Vec<IpAddr> {
        if let Ok(address) = host.parse() {
            return vec![address];
        }

        let mut state = self.start_lookup(host, MAX_RESULT_AGE);
        wait_for_lookup(&mut state).await;
        let state = state.borrow();
        match state.problem {
            Some(LookupProblem::Failed) => Vec::new(),
            _ => state.addresses.clone(),
        }
    }

    /// Starts a lookup in the background, unless the last result is younger than `max_age`.
    pub fn prefetch(&self, host: &str, max_age: Duration) {
        if host.parse::<IpAddr>().is_err() {
            self.start_lookup(host, max_age);
        }
    }

    /// What is wrong with the last lookup of a host, or with the running lookup.
    pub fn problem(&self, host: &str) -> Option<LookupProblem> {
        let hosts = self.hosts.lock();
        let state = hosts.get(host)?.borrow();
        state.problem.or(state.is_overdue().then_some(LookupProblem::Slow))
    }

    /// Starts a lookup unless one is running or has ended within `max_age`.
    fn start_lookup(&self, host: &str, max_age: Duration) -> watch::Receiver<HostState> {
        let state = self.host_state(host);
        let is_due = state.send_if_modified(|state| {
            let is_outdated = state.ended_at.is_none_or(|at| at.elapsed() >= max_age);
            let is_due = is_outdated && state.running_since.is_none();
            if is_due {
                state.running_since = Some(Instant::now());
            }
            is_due
        });

        if is_due {
            let look_up = self.look_up.clone();
            let host = host.to_owned();
            let shared = state.clone();

            // A lookup cannot be cancelled. On one of tokio's threads it would delay the shutdown
            // of the runtime.
            let spawned = thread::Builder::new().name("quorate-lookup".into()).spawn(move || {
                let result = look_up(&host);
                shared.send_modify(|state| state.end_lookup(result));
            });
            if let Err(error) = spawned {
                state.send_modify(|state| state.end_lookup(Err(error)));
            }
        }
        state.subscribe()
    }

    fn host_state(&self, host: &str) -> watch::Sender<HostState> {
        let mut hosts = self.hosts.lock();
        if hosts.len() >= MAX_HOSTS && !hosts.contains_key(host) {
            // Invented names go first, so that they do not displace the addresses of real servers.
            let least_useful = hosts.iter().min_by_key(|(_, state)| {
                let state = state.borrow();
                (state.running_since.is_some(), !state.addresses.is_empty(), state.ended_at)
            });
            if let Some(evicted) = least_useful.map(|(host, _)| host.clone()) {
                hosts.remove(&evicted);
            }
        }
        hosts.entry(host.to_owned()).or_default().clone()
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

async fn wait_for_lookup(state: &mut watch::Receiver<HostState>) {
    // The thread of a running lookup keeps the channel open.
    let _ = state.wait_for(|state| state.running_since.is_none()).await;
}

fn look_up_with_system(host: &str) -> io::Result<Vec<IpAddr>> {
    // The standard library passes on only the text of an error. These are EAI_NONAME and EAI_NODATA
    // in glibc, musl and macOS. Any other text keeps the last known addresses.
    const UNKNOWN_HOST: [&str; 4] =
        ["not known", "No address", "does not resolve", "no usable address"];

    match (host, 0).to_socket_addrs() {
        Ok(addresses) => Ok(addresses.map(|address| address.ip()).collect()),
        Err(error) if UNKNOWN_HOST.iter().any(|text| error.to_string().contains(text)) => {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::mpsc;

    use tokio::time::sleep;

    use super::*;

    pub(in crate::transport) fn addresses(last: u8) -> Vec<IpAddr> {
        vec![IpAddr::from([192, 0, 2, last])]
    }

    /// A resolver that knows address 1 for "host", from an outdated lookup. Each lookup waits for
    /// the next result.
    pub(in crate::transport) async fn scripted_resolver()
    -> (Resolver, mpsc::Sender<io::Result<Vec<IpAddr>>>) {
        let (results, next) = mpsc::channel();
        let next = Mutex::new(next);
        let resolver =
            Resolver::new(Arc::new(move |_| next.lock().recv().map_err(io::Error::other)?));

        results.send(Ok(addresses(1))).unwrap();
        assert_eq!(resolver.resolve("host").await.unwrap(), addresses(1));
        sleep(MAX_RESULT_AGE).await;
        (resolver, results)
    }

    #[tokio::test]
    async fn callers_that_give_up_share_one_lookup_which_is_reported_as_slow() {
        let (resolver, results) = scripted_resolver().await;
        for _ in 0..3 {
            assert!(timeout(SLOW_LOOKUP_TIME / 2, resolver.resolve("new")).await.is_err());
        }
        assert_eq!(Arc::strong_count(&resolver.look_up), 2, "one thread runs");
        assert_eq!(resolver.problem("new"), Some(LookupProblem::Slow));

        results.send(Ok(addresses(2))).unwrap();
        assert_eq!(resolver.resolve("new").await.unwrap(), addresses(2));
        assert_eq!(resolver.problem("new"), Some(LookupProblem::Slow));
    }

    #[tokio::test]
    async fn the_last_address_is_used_until_a_slow_lookup_replaces_it() {
        let (resolver, results) = scripted_resolver().await;
        assert_eq!(resolver.resolve("host").await.unwrap(), addresses(1));

        let respond = async { results.send(Ok(addresses(2))).unwrap() };
        let (current, ()) = tokio::join!(resolver.resolve_current("host"), respond);
        assert_eq!(current, addresses(2));
        assert_eq!(resolver.resolve("host").await.unwrap(), addresses(2));
    }

    #[tokio::test]
    async fn a_failed_lookup_keeps_the_last_address_but_does_not_confirm_it() {
        let (resolver, results) = scripted_resolver().await;
        drop(results);
        assert!(resolver.resolve_current("host").await.is_empty());
        assert_eq!(resolver.resolve("host").await.unwrap(), addresses(1));
        assert_eq!(resolver.problem("host"), Some(LookupProblem::Failed));
    }

    #[tokio::test]
    async fn a_host_that_has_become_unknown_loses_its_address() {
        let (resolver, results) = scripted_resolver().await;
        for _ in 0..2 {
            results.send(Ok(Vec::new())).unwrap();
        }
        assert!(resolver.resolve_current("host").await.is_empty());
        let error = resolver.resolve("host").await.unwrap_err();
        assert_eq!(error.to_string(), "the DNS lookup of host finds no address");
    }
}
