//! Tells a controller that starts for the first time from a controller that has lost its log.
//!
//! Both are voters with an empty log, because `format --initial-controllers` writes the same
//! directory id each time, and a static voter has none. The first must vote, or a new cluster would
//! survive no failure. The second must not, because it has forgotten what it has acknowledged.
//!
//! A controller registers (KIP-919) only after it has stored records. So a registration of its id
//! proves that an empty log is a lost log:
//!
//! 1. While its log is empty, a voter asks the other voters and the bootstrap servers for the
//!    registered controllers, until each has responded. It asks each new leader again, because
//!    Kafka's controllers can tell only then. The request is DescribeCluster, which they serve too.
//! 2. The voter takes no records from another voter that has not responded, because with records it
//!    would no longer ask. It does not vote for such a voter either, unless that log is empty too.
//!    A candidate that is not among its voters cannot be asked, and waits for any peer's response.
//! 3. If a peer names the voter, the voter [abstains](quorate_raft::Raft::abstain_until_caught_up)
//!    from elections. A marker file keeps that decision across restarts.
//! 4. An only voter needs no vote, and would lead a second, empty cluster. So it leads only after
//!    all bootstrap servers have responded, or after [`MAX_FIRST_ELECTION_DELAY`]. If a peer names
//!    it, it stops.
//!
//! A silent peer proves nothing, and neither does an error. Waiting for such a peer would keep a
//! new cluster from starting without its last voter. `docs/guarantees.md` lists the consequences.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_protocol::extensions::{Extension, RegisteredControllers};
use quorate_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse, Response};
use quorate_raft::rpc::VoteRequest;
use quorate_storage::vfs::Vfs;
use quorate_types::{MonoTime, NodeId, Offset};

use super::conversions::pick_endpoint;
use super::local_replica::LocalReplica;
use super::outbound_requests::PeerClient;
use super::outbox::Outbox;
use crate::connection_pool::OutboundError;
use crate::disk::DiskJob;
use crate::io::{Address, NodeFailure, NodeOutput};

/// The file that exists while the voter abstains. It is beside the log, so that it cannot outlive
/// the log and keep the voters of a new cluster from voting.
const MARKER_FILE: &str = "__cluster_metadata-0/abstaining-voter";

/// Kafka's recipe for a new quorum starts the first voter before its bootstrap servers exist, so an
/// only voter cannot wait for them without a limit.
const MAX_FIRST_ELECTION_DELAY: Duration = Duration::from_secs(5);

/// What happens to a voter that has lost its log, and what the operator can do.
pub const LOST_LOG_ADVICE: &str = "it does not vote until it has caught up with a leader, which \
    the other voters must elect, so start them. If a majority has lost its logs, run `quorate \
    recover` with the directory of a controller that still has its log, with that of a broker, or \
    with a backup. If none is left, stop all nodes and format a new cluster with a new id";

/// Whether the voter of this directory had lost its log, and had not caught up when it stopped.
pub fn has_abstention_marker(vfs: &dyn Vfs, log_dir: &Path) -> bool {
    vfs.exists(&log_dir.join(MARKER_FILE))
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Peer {
    Voter(NodeId),
    /// The voters may have changed since the list for `format` was written.
    BootstrapServer(Address),
}

/// The questions of a voter with an empty log; see the [module](self).
#[derive(Debug, Default)]
pub(super) struct LostLogCheck {
    /// The peers that have not responded, each with the id of its pending request.
    silent_peers: BTreeMap<Peer, Option<u64>>,
    /// Until then, any silent peer may only be slower than a candidate.
    silent_after: MonoTime,
    /// When an only voter stops waiting for the silent peers.
    first_election_at: MonoTime,
    /// Whether a peer has named this voter.
    is_named: bool,
    /// Whether the log is empty, and no peer has named this voter.
    is_in_doubt: bool,
    has_response: bool,
    asked_leader: Option<NodeId>,
    has_marker: bool,
}

impl LostLogCheck {
    pub(super) fn new(local: &LocalReplica, has_marker: bool, now: MonoTime) -> LostLogCheck {
        let raft = &local.raft;
        let is_in_doubt = raft.is_voter() && raft.log_end() == Offset::ZERO;
        let voters = raft.voters().ids().filter(|id| *id != raft.id()).map(Peer::Voter);
        let known: Vec<_> = raft.voters().ids().filter_map(|id| local.voter_address(id)).collect();
        let servers = local.config.bootstrap_servers.iter().filter(|to| !known.contains(to));
        let peers = voters.chain(servers.cloned().map(Peer::BootstrapServer));

        LostLogCheck {
            silent_peers: peers.filter(|_| is_in_doubt).map(|peer| (peer, None)).collect(),
            silent_after: now + local.config.raft.election_timeout / 2,
            first_election_at: now + MAX_FIRST_ELECTION_DELAY,
            is_named: false,
            is_in_doubt,
            has_response: false,
            asked_leader: None,
            has_marker,
        }
    }

    /// Whether a peer has yet to say if it knows this voter.
    pub(super) fn is_waiting_for(&self, peer: NodeId) -> bool {
        self.silent_peers.contains_key(&Peer::Voter(peer))
    }

    /// Whether a candidate has to repeat its request later.
    pub(super) fn delays_vote(
        &self,
        local: &LocalReplica,
        vote: &VoteRequest,
        now: MonoTime,
    ) -> bool {
        let is_unasked = match local.raft.voters().get(vote.candidate.id) {
            Some(_) => self.is_waiting_for(vote.candidate.id),
            None => self.is_in_doubt && !self.has_response,
        };
        let may_know = vote.last.offset > Offset::ZERO && is_unasked;
        may_know || (!self.silent_peers.is_empty() && now < self.silent_after)
    }

    /// When an only voter with an empty log may lead, if it waits for that.
    pub(super) fn first_election_due(&self, local: &LocalReplica) -> Option<MonoTime> {
        if self.is_named || !local.raft.is_first_election_deferred() {
            return None;
        }
        Some(if self.silent_peers.is_empty() { MonoTime::ZERO } else { self.first_election_at })
    }

    /// Stores Raft's decision, and sends the requests that are due.
    pub(super) fn update(
        &mut self,
        local: &LocalReplica,
        peers: &mut PeerClient,
        outbox: &mut Outbox,
        now: MonoTime,
    ) {
        // The disk executes its jobs in order, so the marker is durable before the first record.
        let exists = local.raft.is_abstaining();
        if exists != self.has_marker {
            self.has_marker = exists;
            outbox.outputs.push(NodeOutput::Disk(DiskJob::SetMarker { name: MARKER_FILE, exists }));
        }

        if exists || local.raft.log_end() > Offset::ZERO {
            self.is_in_doubt = false;
            self.silent_peers.clear();
        }
        if self.is_in_doubt
            && let Some(leader) = local.raft.leader().filter(|leader| *leader != local.raft.id())
            && self.asked_leader.replace(leader) != Some(leader)
        {
            self.silent_peers.insert(Peer::Voter(leader), None);
        }

        // The pool's backoff spaces the requests to a peer that is down.
        for (peer, pending) in &mut self.silent_peers {
            if pending.is_none()
                && let Some(address) = peer_address(local, peer)
            {
                let mut request = DescribeClusterRequest {
                    endpoint_type: DescribeClusterRequest::CONTROLLERS,
                    ..Default::default()
                };
                RegisteredControllers::default().add_to(&mut request.unknown_tags);

                let id = *pending.insert(peers.next_check_id().0);
                let timeout = local.config.raft.request_timeout;
                peers.pool.send_request(now, &address, id, request.into(), timeout);
            }
        }
    }

    /// Handles the result of any request to a peer. Returns whether it proves that the log is lost.
    pub(super) fn on_response(
        &mut self,
        local: &LocalReplica,
        id: u64,
        result: &Result<Response, OutboundError>,
    ) -> bool {
        let asked = self.silent_peers.iter().find(|(_, pending)| **pending == Some(id));
        let Some(peer) = asked.map(|(peer, _)| peer.clone()) else {
            return false;
        };
        if !matches!(result, Ok(_) | Err(OutboundError::Unsupported)) {
            self.silent_peers.insert(peer, None);
            return false;
        }

        self.silent_peers.remove(&peer);
        self.has_response = true;
        let is_named = matches!(result, Ok(Response::DescribeCluster(response))
            if is_registered(response, &local.config.cluster_id, local.raft.id()));
        self.is_named |= is_named;
        is_named
    }
}

fn peer_address(local: &LocalReplica, peer: &Peer) -> Option<Address> {
    match peer {
        // A leader may have moved since the voters were formatted.
        Peer::Voter(id) if local.raft.leader() == Some(*id) => {
            let endpoints = local.raft.leader_endpoints();
            pick_endpoint(&endpoints, &local.config.listener).map(Address::from)
        }
        Peer::Voter(id) => local.voter_address(*id),
        Peer::BootstrapServer(address) => Some(address.clone()),
    }
}

/// The error of an only voter that a peer has named.
pub(super) fn second_cluster_error(local: &LocalReplica) -> NodeFailure {
    NodeFailure::InvalidConfig(format!(
        "controller {} was formatted as the only voter of a new cluster, but another controller knows \
         it from the existing cluster {cluster_id}. It stops, because it would lead a second, empty \
         cluster. To join the existing one, move the metadata directory that `format` has just written \
         away, and run `quorate format --config FILE --cluster-id {cluster_id} --no-initial-controllers`; \
         see docs/operations/running.md#replacing-a-damaged-controller. If the other voters are no \
         majority, see docs/recovery.md",
        local.raft.id(),
        cluster_id = local.config.cluster_id,
    ))
}

/// Kafka's controllers list the controllers as the response's brokers.
fn is_registered(response: &DescribeClusterResponse, cluster_id: &str, id: NodeId) -> bool {
    let is_listed = response.brokers.iter().any(|controller| controller.broker_id == id.0);
    let in_log = RegisteredControllers::find_in(&response.unknown_tags).unwrap_or_default();
    response.cluster_id == cluster_id && (is_listed || in_log.ids.contains(&id.0))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::messages::describe_cluster::DescribeClusterBroker;

    use super::*;

    #[test]
    fn the_list_of_a_kafka_controller_counts_only_in_its_own_cluster() {
        let response = DescribeClusterResponse {
            cluster_id: "ours".into(),
            brokers: vec![DescribeClusterBroker { broker_id: 2, ..Default::default() }],
            ..Default::default()
        };
        assert!(is_registered(&response, "ours", NodeId(2)));
        assert!(!is_registered(&response, "ours", NodeId(3)));
        assert!(!is_registered(&response, "other", NodeId(2)));
    }
}
