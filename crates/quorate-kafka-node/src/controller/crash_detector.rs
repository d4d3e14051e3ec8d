//! Notices that the process of a broker is gone, long before its session ends
//! (`quorate.fence.crashed.brokers` and `quorate.store.fence.crashed.nodes`).
//!
//! The operating system closes the sockets of a process that dies. The active controller *watches*
//! each active broker:
//!
//! 1. It notes the connections on which the broker sends heartbeats and fetches.
//! 2. It *probes* the broker's listeners: it connects, and closes the connection at once. A
//!    listener that has accepted a probe is *confirmed*, and is left alone from then on.
//! 3. When the broker has closed all those connections, it is a *suspect*, and its confirmed
//!    listeners are probed again.
//! 4. If all of them refuse, the broker has crashed. Otherwise the probes are repeated a few times,
//!    because a dying process may close its listeners last. A heartbeat or a fetch ends the
//!    suspicion.
//! 5. A suspect has also crashed if another process tries to register with its id. That process
//!    may have opened the listeners before the first probe.
//!
//! # Rules
//!
//! - **Only a connection that the peer has closed counts.** Anybody can make the controller close
//!   others, with a flood.
//! - **Only a confirmed listener counts, at the IP address that has accepted.** A firewall may
//!   refuse the controller all the time, and a host name may already lead to the broker's next
//!   machine.
//! - **If some listeners have the IP address from which the heartbeats come, only those count.**
//!   The others may be behind a proxy, which accepts connections for a dead broker too.
//! - **One broker crashes in a session.** If more look dead, the cause is probably near this
//!   controller.
//! - **A registration crashes once.** If it is still used afterwards, something on its path looks
//!   like a crash.
//! - **A standby takes every fencing for a crash,** because the log does not have the reason. So
//!   the last two rules hold after a failover too. It does that for an hour, or one expired session
//!   would exclude a broker for good.
//!
//! # Limits
//!
//! The controller still waits for the end of the session in these cases:
//!
//! - The broker's machine is powered off, frozen or unreachable, or its IP address has disappeared.
//! - All listeners of the broker are behind a proxy or sidecar that keeps running.
//! - No listener is confirmed yet. That can take two heartbeat intervals after the broker was
//!   unfenced, or after the controller became active.
//! - The process was also the active controller, or was in a controlled shutdown.
//! - The node is a worker that holds a lease.
//! - The address of a node without a Kafka listener is neither `host:port` nor a URL with a port.
//!
//! The controller warns about a broker that it cannot connect to, and retries every few minutes. If
//! a crashed broker restarts at once, it can register one heartbeat interval after the fencing.
//!
//! A client without permissions cannot fake a crash. However, a principal that may register or
//! configure a broker can make the controller probe any address.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use quorate_controller::ControllerConfig;
use quorate_metadata::{BrokerRegistration, Delta, ImageSection};
use quorate_node::io::{Address, ConnId, ProbeResult};
use quorate_types::{Backoff, BrokerEpoch, MonoTime, NodeId};

/// Further listeners of a broker are ignored. Their number comes from the network.
const MAX_LISTENERS: usize = 8;

/// No listener is confirmed while this many probes run. Each holds a socket, and a failover finds
/// all brokers at once.
const MAX_CONFIRMING_PROBES: usize = 64;

/// A broker without a confirmed listener is reported after this many attempts: about a minute, by
/// default.
const ATTEMPTS_BEFORE_WARNING: u32 = 5;

/// The delay between those attempts doubles this often: up to three minutes, by default.
const MAX_ATTEMPT_DOUBLINGS: u32 = 7;

/// How long a fencing by another controller counts as a crash.
const ASSUMED_CRASH_RETENTION: Duration = Duration::from_secs(3600);

/// The delay of the second probe of a suspect. It doubles with each further one.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(5);

/// A suspect is probed again this often, in 1.3 s.
const MAX_RETRIES: u32 = 8;

/// An output of the detector.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DetectorOutput {
    Probe {
        probe: u64,
        to: Address,
    },
    /// The broker has closed its connections.
    Suspected(NodeId),
    /// The broker should be fenced.
    Crashed(NodeId),
    Warning(String),
}

/// The detector of one controller; see the [module](self).
pub(super) struct CrashDetector {
    session_timeout: Duration,
    heartbeat_interval: Duration,
    brokers: BTreeMap<NodeId, WatchedBroker>,
    /// The broker of each watched connection.
    connections: BTreeMap<ConnId, NodeId>,
    suspects: BTreeMap<NodeId, Suspect>,
    /// The running probes of listeners that are not confirmed, also of brokers that are not watched
    /// any more.
    confirming_probes: BTreeMap<u64, (NodeId, BrokerEpoch, Address)>,
    last_probe: u64,
    /// The registrations that have crashed, and are not watched again.
    crashes: BTreeMap<NodeId, Crash>,
    last_crash: Option<(NodeId, MonoTime)>,
    outputs: VecDeque<DetectorOutput>,
}

struct WatchedBroker {
    epoch: BrokerEpoch,
    heartbeats: Connections,
    fetches: Connections,
    /// Where the last heartbeat came from.
    source: Option<IpAddr>,
    /// The advertised addresses that have accepted no probe yet.
    unconfirmed: Vec<Address>,
    confirmed: Vec<Address>,
    /// How often the unconfirmed listeners were probed, and when that may happen again.
    attempts: Backoff,
}

/// A broker's connections for one API.
#[derive(Default)]
struct Connections {
    open: BTreeSet<ConnId>,
    /// Whether the peer has closed the one that ended last.
    is_closed_by_peer: bool,
}

struct Suspect {
    /// The listeners that have to refuse. They are probed one after the other.
    listeners: Vec<Address>,
    refusals: usize,
    retries: Backoff,
    next: NextStep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NextStep {
    SendProbe(MonoTime),
    AwaitProbe(u64),
}

struct Crash {
    epoch: BrokerEpoch,
    /// The listener that has refused this controller, until the broker is reported as alive.
    listener: Option<Address>,
    /// Set if the crash is only assumed.
    expires: Option<MonoTime>,
}

impl Connections {
    fn on_closed(&mut self, conn: ConnId, by_peer: bool) {
        if self.open.remove(&conn) {
            self.is_closed_by_peer = by_peer;
        }
    }

    fn are_gone(&self) -> bool {
        self.open.is_empty() && self.is_closed_by_peer
    }
}

impl WatchedBroker {
    fn new(
        broker: &BrokerRegistration,
        own_address: Option<&str>,
        heartbeat_interval: Duration,
    ) -> WatchedBroker {
        // The first delay is shorter than the interval, so that the next heartbeat repeats the
        // attempt.
        let first_delay = heartbeat_interval.saturating_mul(3) / 4;
        let delay_max = first_delay.saturating_mul(1 << MAX_ATTEMPT_DOUBLINGS);

        WatchedBroker {
            epoch: broker.epoch,
            heartbeats: Connections::default(),
            fetches: Connections::default(),
            source: None,
            unconfirmed: advertised_addresses(broker, own_address),
            confirmed: Vec::new(),
            attempts: Backoff::new(first_delay, delay_max),
        }
    }

    fn confirm(&mut self, advertised: &Address, accepted: Address) {
        if let Some(at) = self.unconfirmed.iter().position(|address| address == advertised) {
            self.unconfirmed.remove(at);
            self.confirmed.push(accepted);
        }
    }

    /// The listeners whose refusal shows a crash.
    fn deciding_listeners(&self) -> Vec<Address> {
        let is_direct =
            |listener: &&Address| self.source.is_some() && parse_ip(&listener.host) == self.source;
        let direct: Vec<Address> = self.confirmed.iter().filter(is_direct).cloned().collect();
        if direct.is_empty() { self.confirmed.clone() } else { direct }
    }
}

/// The inputs.
impl CrashDetector {
    pub(super) fn new(config: &ControllerConfig) -> CrashDetector {
        CrashDetector {
            session_timeout: config.broker_session_timeout,
            heartbeat_interval: config.broker_heartbeat_interval,
            brokers: BTreeMap::new(),
            connections: BTreeMap::new(),
            suspects: BTreeMap::new(),
            confirming_probes: BTreeMap::new(),
            last_probe: 0,
            crashes: BTreeMap::new(),
            last_crash: None,
            outputs: VecDeque::new(),
        }
    }

    /// The active controller has received a heartbeat with the broker's epoch from the IP address
    /// `source`.
    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        broker: &BrokerRegistration,
        own_address: Option<&str>,
        conn: ConnId,
        source: &str,
    ) {
        let id = broker.id;
        if self.crashes.get(&id).and_then(|crash| crash.expires).is_some_and(|at| at <= now) {
            self.crashes.remove(&id);
        }
        if let Some(crash) = self.crashes.get_mut(&id).filter(|crash| crash.epoch == broker.epoch) {
            if let Some(listener) = crash.listener.take() {
                self.warn(format!(
                    "broker {id} is alive, although its connections were closed and {listener} refused a new one; look \
                     for a sidecar or firewall that has restarted; until the broker restarts, only its session fences it"
                ));
            }
            return;
        }
        if !can_be_watched(broker) || *self.connections.entry(conn).or_insert(id) != id {
            return;
        }

        let watched = self
            .brokers
            .entry(id)
            .or_insert_with(|| WatchedBroker::new(broker, own_address, self.heartbeat_interval));
        if watched.heartbeats.open.insert(conn) {
            watched.source = parse_ip(source);
        }
        self.suspects.remove(&id);
        self.confirm_listeners(now, id);
    }

    /// The active controller has received a registration of another process with the broker's id.
    pub(super) fn on_new_process(&mut self, now: MonoTime, id: NodeId) {
        if self.suspects.contains_key(&id) {
            self.on_crashed(now, id);
        }
    }

    pub(super) fn is_watched_broker(&self, id: NodeId) -> bool {
        self.brokers.contains_key(&id)
    }

    pub(super) fn is_watched_connection(&self, conn: ConnId) -> bool {
        self.connections.contains_key(&conn)
    }

    /// The active controller has received a fetch of that node on a connection that is not watched.
    pub(super) fn on_fetch(&mut self, id: NodeId, conn: ConnId) {
        if let Some(watched) = self.brokers.get_mut(&id) {
            watched.fetches.open.insert(conn);
            self.connections.insert(conn, id);
            self.suspects.remove(&id);
        }
    }

    /// Any accepted connection was closed.
    pub(super) fn on_closed(&mut self, now: MonoTime, conn: ConnId, by_peer: bool) {
        let Some(id) = self.connections.remove(&conn) else {
            return;
        };
        let Some(watched) = self.brokers.get_mut(&id) else {
            return;
        };

        watched.heartbeats.on_closed(conn, by_peer);
        watched.fetches.on_closed(conn, by_peer);
        let are_gone = watched.heartbeats.are_gone() && watched.fetches.are_gone();
        if are_gone && !watched.confirmed.is_empty() {
            let listeners = watched.deciding_listeners();
            let next = NextStep::SendProbe(now);
            let retries = Backoff::new(FIRST_RETRY_DELAY, Duration::MAX);
            self.suspects.insert(id, Suspect { listeners, refusals: 0, retries, next });
            self.outputs.push_back(DetectorOutput::Suspected(id));
        }
    }

    /// A probe has ended. It is ignored if its broker is not watched or suspected any more.
    pub(super) fn on_probed(&mut self, now: MonoTime, probe: u64, result: ProbeResult) {
        if let Some((id, epoch, advertised)) = self.confirming_probes.remove(&probe) {
            let watched = self.brokers.get_mut(&id).filter(|watched| watched.epoch == epoch);
            if let (Some(watched), ProbeResult::Accepted(accepted)) = (watched, result) {
                watched.confirm(&advertised, accepted);
            }
            return;
        }

        let suspect = self
            .suspects
            .iter_mut()
            .find(|(_, suspect)| suspect.next == NextStep::AwaitProbe(probe));
        let Some((&id, suspect)) = suspect else {
            return;
        };

        if result == ProbeResult::Refused {
            suspect.refusals += 1;
            suspect.next = NextStep::SendProbe(now);
            if suspect.refusals == suspect.listeners.len() {
                self.on_crashed(now, id);
            }
        } else if suspect.retries.failures() < MAX_RETRIES {
            suspect.next = NextStep::SendProbe(now + suspect.retries.next_delay());
            suspect.refusals = 0;
        } else {
            self.suspects.remove(&id);
        }
    }

    /// Forgets the brokers whose registrations have changed so that the evidence no longer applies.
    pub(super) fn on_published(&mut self, delta: &Delta) {
        let is_idle = self.brokers.is_empty() && self.crashes.is_empty();
        if is_idle || !delta.has_changed(ImageSection::Cluster) {
            return;
        }

        for change in delta.brokers() {
            let id = change.key;
            let epoch = change.after.map(|broker| broker.epoch);
            if self.crashes.get(&id).is_some_and(|crash| Some(crash.epoch) != epoch) {
                self.crashes.remove(&id);
            }

            let is_same = change.before.zip(change.after).is_some_and(|(before, after)| {
                before.epoch == after.epoch
                    && before.endpoints == after.endpoints
                    && can_be_watched(after)
            });
            if !is_same {
                self.forget(id);
            }
        }
    }

    /// Another controller has fenced a broker that was not shutting down.
    pub(super) fn on_fenced_by_other_controller(
        &mut self,
        now: MonoTime,
        broker: &BrokerRegistration,
    ) {
        // A crash that this controller has seen itself does not expire.
        let expires = Some(now + ASSUMED_CRASH_RETENTION);
        if self.crashes.get(&broker.id).is_none_or(|crash| crash.expires.is_some()) {
            self.crashes.insert(broker.id, Crash { epoch: broker.epoch, listener: None, expires });
        }
        self.last_crash = Some((broker.id, now));
    }

    /// Brokers close their connections to a controller that does not lead, so all evidence begins
    /// anew.
    pub(super) fn on_leader_changed(&mut self) {
        self.brokers.clear();
        self.connections.clear();
        self.suspects.clear();
    }

    /// Sends the probes of suspects that are due.
    pub(super) fn tick(&mut self, now: MonoTime) {
        for suspect in self.suspects.values_mut() {
            if matches!(suspect.next, NextStep::SendProbe(at) if at <= now) {
                self.last_probe += 1;
                suspect.next = NextStep::AwaitProbe(self.last_probe);
                let to = suspect.listeners[suspect.refusals].clone();
                self.outputs.push_back(DetectorOutput::Probe { probe: self.last_probe, to });
            }
        }
    }
}

/// The outputs.
impl CrashDetector {
    pub(super) fn poll(&mut self) -> Option<DetectorOutput> {
        self.outputs.pop_front()
    }

    /// When [`tick`](Self::tick) is due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let due = |suspect: &Suspect| match suspect.next {
            NextStep::SendProbe(at) => Some(at),
            NextStep::AwaitProbe(_) => None,
        };
        self.suspects.values().filter_map(due).min()
    }

    /// The registration that has crashed within the last session.
    pub(super) fn recent_crash(&self, now: MonoTime) -> Option<(NodeId, BrokerEpoch)> {
        let (id, _) = self.last_crash.filter(|(_, at)| now.since(*at) <= self.session_timeout)?;
        Some((id, self.crashes.get(&id)?.epoch))
    }
}

/// The steps.
impl CrashDetector {
    /// Probes the unconfirmed listeners of a broker, ever more rarely. A stock broker opens them
    /// only after it is unfenced.
    fn confirm_listeners(&mut self, now: MonoTime, id: NodeId) {
        let Some(watched) = self.brokers.get_mut(&id) else {
            return;
        };
        let is_due = !watched.unconfirmed.is_empty() && watched.attempts.retry_at() <= now;
        if !is_due || self.confirming_probes.len() >= MAX_CONFIRMING_PROBES {
            return;
        }

        if watched.attempts.failures() == ATTEMPTS_BEFORE_WARNING && watched.confirmed.is_empty() {
            let addresses: Vec<String> =
                watched.unconfirmed.iter().map(Address::to_string).collect();
            self.outputs.push_back(DetectorOutput::Warning(format!(
                "this controller cannot connect to broker {id} at {}, so it cannot see a crash at once; allow \
                 those connections, or turn quorate.fence.crashed.brokers and quorate.store.fence.crashed.nodes off",
                addresses.join(", ")
            )));
        }

        watched.attempts.on_failure(now);
        for address in &watched.unconfirmed {
            self.last_probe += 1;
            self.confirming_probes.insert(self.last_probe, (id, watched.epoch, address.clone()));
            self.outputs
                .push_back(DetectorOutput::Probe { probe: self.last_probe, to: address.clone() });
        }
    }

    fn on_crashed(&mut self, now: MonoTime, id: NodeId) {
        let listener = self.suspects.remove(&id).and_then(|mut suspect| suspect.listeners.pop());
        let Some(epoch) = self.brokers.get(&id).map(|watched| watched.epoch) else {
            return;
        };

        if let Some((first, at)) = self.last_crash
            && first != id
            && now.since(at) <= self.session_timeout
        {
            return self.warn(format!(
                "broker {id} seems to have crashed shortly after broker {first}; the network may be at fault, so it is \
                 fenced only when its session expires"
            ));
        }

        self.forget(id);
        self.crashes.insert(id, Crash { epoch, listener, expires: None });
        self.last_crash = Some((id, now));
        self.outputs.push_back(DetectorOutput::Crashed(id));
    }

    fn forget(&mut self, id: NodeId) {
        let Some(watched) = self.brokers.remove(&id) else {
            return;
        };

        for conn in watched.heartbeats.open.iter().chain(&watched.fetches.open) {
            self.connections.remove(conn);
        }
        self.suspects.remove(&id);
    }

    fn warn(&mut self, text: String) {
        self.outputs.push_back(DetectorOutput::Warning(text));
    }
}

/// A broker that starts or shuts down opens and closes its sockets in any order, and leads nothing.
/// The shards of a worker with a lease have to wait for its session anyway.
fn can_be_watched(broker: &BrokerRegistration) -> bool {
    broker.is_active() && !broker.worker.as_ref().is_some_and(|worker| worker.has_lease)
}

/// The addresses of a broker's listeners, and the address for its own protocol.
fn advertised_addresses(broker: &BrokerRegistration, own_address: Option<&str>) -> Vec<Address> {
    let own = own_address.and_then(parse_own_address);
    let listeners =
        broker.endpoints.iter().map(|endpoint| Address::new(endpoint.host.clone(), endpoint.port));
    own.into_iter().chain(listeners).take(MAX_LISTENERS).collect()
}

/// The address in `host:port`, or in a URL with a port.
fn parse_own_address(text: &str) -> Option<Address> {
    let without_scheme = text.split_once("://").map_or(text, |(_, rest)| rest);
    without_scheme.split('/').next()?.parse().ok()
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}
