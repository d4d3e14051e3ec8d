//! Notices another quorum with the id of this cluster, as after `quorate recover` or
//! `format --standalone` on several controllers. Raft never would, because neither quorum sends
//! requests to the other.
//!
//! The leader probes the controllers that it knows and that do not fetch from it as voters:
//! bootstrap servers, registered controllers and silent voters. A probe is a fetch without a
//! replica id. It changes nothing at its receiver, needs no further permission, and Kafka's
//! controllers respond to it too.
//!
//! 1. A fetch in epoch 0 is rejected with the leader and the epoch that the receiver knows.
//! 2. If that is not this leader, the next fetch has that epoch, and the address of that leader is
//!    probed too.
//! 3. Only a leader serves such a fetch. One that was replaced resigns within 1.5 fetch timeouts,
//!    and so does this one. So two served fetches in a row, further apart than that, show two
//!    quorums.
//!
//! Both leaders warn and are not ready. Neither stops, because only an operator knows which log is
//! the right one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use quorate_node::events::NodeEvent;
use quorate_node::io::{Address, Now};
use quorate_node::metrics::EventLoopMetrics;
use quorate_node::quorum::{Quorum, QuorumConfig, raft_client_id};
use quorate_protocol::messages::{FetchRequest, FetchResponse, Response};
use quorate_raft::Role;
use quorate_types::{Epoch, MonoTime, NodeId, OffsetAndEpoch};

use super::event_queue::EventQueue;
use super::published_state::ControllerView;
use crate::health::split_brain_problem;

/// The time between two probes of an address, in fetch timeouts.
const PROBE_FETCH_TIMEOUTS: u32 = 2;

/// The number of probes in a row that another leader has to serve.
const MIN_SERVED_PROBES: u32 = 2;

/// Far more than a cluster has controllers. The addresses come from the network.
const MAX_ADDRESSES: usize = 64;

/// The warning is repeated, because every change until the repair may be lost.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The probes of a leader; see the [module](self).
pub(super) struct SplitBrainDetector {
    /// It is not Raft's pool, so that Raft takes no epoch from another quorum.
    pub(super) pool: ConnectionPool,
    /// The epoch that this controller leads, and the time of the next probes.
    schedule: Option<(Epoch, MonoTime)>,
    peers: BTreeMap<Address, Peer>,
    last_request_id: u64,
    /// When the warning is repeated; `None` if there is no split brain.
    next_warning_at: Option<MonoTime>,
}

/// What the probes of an address have found.
#[derive(Default)]
struct Peer {
    request_id: u64,
    /// The leader that it names, unless that is this controller.
    other_leader: Option<NamedLeader>,
    served_probes: u32,
}

struct NamedLeader {
    id: NodeId,
    epoch: Epoch,
    address: Option<Address>,
}

impl SplitBrainDetector {
    pub(super) fn new(config: &QuorumConfig, conn_ids: ConnIdAllocator) -> SplitBrainDetector {
        let client_id = raft_client_id(config.raft.local.id);
        SplitBrainDetector {
            pool: ConnectionPool::new(client_id, config.raft.fetch_timeout, conn_ids),
            schedule: None,
            peers: BTreeMap::new(),
            last_request_id: 0,
            next_warning_at: None,
        }
    }

    /// The leaders of other quorums. One with several addresses may appear several times.
    pub(super) fn other_leaders(&self) -> impl Iterator<Item = (NodeId, &Address)> {
        let leading = self.peers.iter().filter(|(_, peer)| peer.served_probes >= MIN_SERVED_PROBES);
        leading.filter_map(|(address, peer)| Some((peer.other_leader.as_ref()?.id, address)))
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        [self.schedule.map(|(_, at)| at), self.pool.deadline()].into_iter().flatten().min()
    }

    /// Handles the responses to probes, and sends those that are due.
    pub(super) fn drive(&mut self, now: Now, view: ControllerView<'_>, events: &mut EventQueue) {
        self.pool.tick(now.mono);
        while let Some(event) = self.pool.poll() {
            if let PoolEvent::Response { id, result, .. } = event {
                self.on_probe_response(now.mono, id, result.ok(), view, events);
            }
        }

        let quorum = &view.replica.quorum;
        let led_epoch = (quorum.raft().role() == Role::Leader).then(|| quorum.raft().epoch());
        let next_at = now.mono + quorum.config().raft.fetch_timeout * PROBE_FETCH_TIMEOUTS;
        match self.schedule {
            Some((epoch, at)) if Some(epoch) == led_epoch => {
                if at <= now.mono {
                    self.schedule = Some((epoch, next_at));
                    self.send_probes(now, view);
                    self.report_split_brain(now.mono, view, events);
                }
            }
            // The evidence counts only while this controller leads without a break.
            _ => {
                self.schedule = led_epoch.map(|epoch| (epoch, next_at));
                self.peers.clear();
                self.next_warning_at = None;
            }
        }
    }

    /// The controllers that this one knows apart from the voters, with their addresses on a
    /// listener. They may be gone.
    pub(super) fn known_controllers(
        &self,
        listener: &str,
        view: ControllerView<'_>,
    ) -> BTreeSet<Address> {
        let registered = view.image.controllers().flat_map(|controller| &controller.endpoints);
        let registered = registered.filter(|endpoint| endpoint.name == listener);
        let registered =
            registered.map(|endpoint| Address::new(endpoint.host.clone(), endpoint.port));

        // These addresses are those of the controllers' own listener.
        let config = view.replica.quorum.config();
        let named = self.peers.values().filter_map(|peer| peer.other_leader.as_ref());
        let others = config
            .bootstrap_servers
            .iter()
            .chain(named.filter_map(|leader| leader.address.as_ref()));
        let others = others.filter(|_| listener == config.listener).cloned();
        others.chain(registered).take(MAX_ADDRESSES).collect()
    }

    fn send_probes(&mut self, now: Now, view: ControllerView<'_>) {
        let quorum = &view.replica.quorum;
        let config = view.replica.quorum.config();
        let mut addresses = self.known_controllers(&config.listener, view);
        for voter in quorum.metrics(now, EventLoopMetrics::default()).quorum.voters {
            match voter.address {
                Some(address) if voter.is_silent => drop(addresses.insert(address)),
                Some(address) => drop(addresses.remove(&address)),
                None => {}
            }
        }
        addresses.retain(|address| !is_own_address(quorum, address));

        self.peers.retain(|address, _| addresses.contains(address));
        for address in addresses {
            self.last_request_id += 1;
            let peer = self.peers.entry(address.clone()).or_default();
            peer.request_id = self.last_request_id;

            let epoch = peer.other_leader.as_ref().map_or(Epoch(0), |leader| leader.epoch);
            let request = probe_request(&config.cluster_id, epoch).into();
            let timeout = config.raft.fetch_timeout;
            self.pool.send_request(now.mono, &address, peer.request_id, request, timeout);
        }
    }

    fn on_probe_response(
        &mut self,
        now: MonoTime,
        id: u64,
        response: Option<Response>,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) {
        let fetch = response.and_then(|response| FetchResponse::try_from(response).ok());
        let named = fetch.as_ref().and_then(named_leader);
        let is_served = named.as_ref().is_some_and(|(_, is_served)| *is_served);
        let other_leader = named
            .map(|(leader, _)| leader)
            .filter(|leader| !is_own_leadership(&view.replica.quorum, leader));

        let Some(peer) = self.peers.values_mut().find(|peer| peer.request_id == id) else {
            return;
        };
        if is_served && peer.other_leader.is_some() {
            peer.served_probes = peer.served_probes.saturating_add(1);
        } else {
            *peer = Peer { other_leader, ..Peer::default() };
        }
        self.report_split_brain(now, view, events);
    }

    fn report_split_brain(
        &mut self,
        now: MonoTime,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) {
        let local = view.replica.quorum.raft().id();
        let text = match split_brain_problem(local, self.other_leaders()) {
            Some(problem) if self.next_warning_at.is_none_or(|at| at <= now) => {
                self.next_warning_at = Some(now + WARNING_INTERVAL);
                problem.to_string()
            }
            None if self.next_warning_at.take().is_some() => {
                "no leader of another quorum with this cluster id responds any more".to_owned()
            }
            _ => return,
        };
        events.push(NodeEvent::Warning(text));
    }
}

/// Two controllers that were formatted alike have the same id and epoch, so the address counts too.
fn is_own_leadership(quorum: &Quorum, leader: &NamedLeader) -> bool {
    let raft = quorum.raft();
    (Some(leader.id), leader.epoch) == (raft.leader(), raft.epoch())
        && leader.address.as_ref().is_none_or(|address| is_own_address(quorum, address))
}

fn is_own_address(quorum: &Quorum, address: &Address) -> bool {
    let own = &quorum.config().raft;
    let in_voter_set = quorum.raft().voters().get(own.local.id).map(|voter| &voter.endpoints);
    let mut endpoints = own.endpoints.iter().chain(in_voter_set.into_iter().flatten());
    endpoints.any(|endpoint| Address::from(endpoint) == *address)
}

/// A fetch that returns at once, with one batch at most. A controller of another cluster rejects it
/// without a leader.
fn probe_request(cluster_id: &str, epoch: Epoch) -> FetchRequest {
    let request = FetchRequest::anonymous(cluster_id, epoch, OffsetAndEpoch::default());
    FetchRequest { max_bytes: 1, ..request }
}

/// The leader in a response, and whether the fetch was served.
fn named_leader(response: &FetchResponse) -> Option<(NamedLeader, bool)> {
    let partition = response.responses.first()?.partitions.first()?;
    let id = NodeId::from_wire(partition.current_leader.leader_id)?;
    let endpoint = response.node_endpoints.iter().find(|endpoint| endpoint.node_id == id.0);
    let address = endpoint.and_then(|endpoint| {
        Some(Address::new(endpoint.host.clone(), u16::try_from(endpoint.port).ok()?))
    });

    let leader = NamedLeader { id, epoch: Epoch(partition.current_leader.leader_epoch), address };
    Some((leader, partition.error_code.is_none()))
}
