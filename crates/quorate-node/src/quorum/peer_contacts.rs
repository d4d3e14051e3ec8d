//! The last contact with each voter that this node expects to hear from. A lost voter is reported
//! once, and so is its return.
//!
//! | This node | watches | A contact is |
//! |---|---|---|
//! | leads | all voters | a fetch of the voter: one that only responds replicates nothing |
//! | has a live leader | the leader | a response |
//! | has none, and is a voter | all voters | a response, or a request of an election |
//! | has none, and is an observer | its last leaders | a response |
//!
//! The silence of a voter counts from the last contact, or from the time at which this node began
//! to watch it. So a new leader also reports a voter that it has never heard from.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{Role, rpc};
use quorate_types::{MonoTime, NodeId};

use super::QuorumEvent;
use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use super::peer_hosts::PeerHosts;
use crate::connection_pool::OutboundError;
use crate::events::NodeEvent;
use crate::io::Address;
use crate::metrics::Readiness;

/// Elections and restarts take less time than this.
const NO_LEADER_WARNING_DELAY: Duration = Duration::from_secs(10);

/// The contacts of a node with its peers.
#[derive(Debug, Default)]
pub(super) struct PeerContacts {
    watched: BTreeMap<NodeId, Contact>,
    /// The addresses whose last request got no response, and their voters if those are known.
    failed_addresses: BTreeMap<Address, Option<NodeId>>,
    /// The failed addresses that have completed the handshake and then let the request time out,
    /// and when. Such a peer runs and can be reached, but its responses wait for its disk.
    stalled_addresses: BTreeMap<Address, MonoTime>,
    leads_since: Option<MonoTime>,
    leaderless_since: Option<MonoTime>,
    has_warned_of_no_leader: bool,
    has_advised_recovery: bool,
}

/// The contact with one voter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contact {
    /// The last contact, or the start of the watch.
    pub(super) last_at: MonoTime,
    /// Whether the voter was reported as lost, and has not been in contact since.
    pub(super) is_lost: bool,
}

impl PeerContacts {
    /// The contact with a voter, if this node watches it.
    pub(super) fn get(&self, voter: NodeId) -> Option<Contact> {
        self.watched.get(&voter).copied()
    }

    /// Whether a request to the voter has got no response since the last contact.
    fn has_failed(&self, voter: NodeId) -> bool {
        self.failed_addresses.values().any(|id| *id == Some(voter))
    }

    /// Whether a request has failed, and the voter is not known to run.
    pub(super) fn is_unreachable(&self, voter: NodeId) -> bool {
        let mut failed = self.failed_addresses.iter();
        failed.any(|(address, id)| {
            *id == Some(voter) && !self.stalled_addresses.contains_key(address)
        })
    }

    fn watch(&mut self, now: MonoTime, voter: NodeId) {
        self.watched.entry(voter).or_insert(Contact { last_at: now, is_lost: false });
    }

    /// Records a request of a peer as a contact, if it counts as one.
    pub(super) fn record_peer_request(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        now: MonoTime,
        request: &rpc::Request,
    ) {
        let leads = local.raft.role() == Role::Leader;
        let sender = match request {
            rpc::Request::Fetch(fetch) if leads => fetch.replica,
            rpc::Request::FetchSnapshot(fetch) if leads => fetch.replica,
            rpc::Request::Vote(vote) if !leads => Some(vote.candidate),
            _ => None,
        };

        // A process with the id of a voter and another disk is not that voter.
        if let Some(voter) = sender.filter(|sender| local.raft.voters().contains(*sender)) {
            self.record_contact(outbox, now, voter.id);
        }
    }

    /// Records the end of a request to `peer`.
    pub(super) fn record_peer_response(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        now: MonoTime,
        (peer, voter): (&Address, Option<NodeId>),
        error: Option<&OutboundError>,
        is_sent: bool,
    ) {
        // A failed probe of a wrong address is no sign that a voter is lost.
        let wrong = local.raft.wrong_addresses();
        let is_wrong = wrong.iter().any(|wrong| Address::from(&wrong.advertised) == *peer);
        if is_wrong
            && local.raft.voters().ids().all(|id| local.voter_address(id).as_ref() != Some(peer))
        {
            self.failed_addresses.remove(peer);
            return;
        }

        // A timeout closes the connection, which fails the other requests at the same time. The
        // next request is sent only after a new handshake, so a peer that cannot be reached counts
        // as stalled only once.
        let stalled = &mut self.stalled_addresses;
        if is_sent && error == Some(&OutboundError::TimedOut) {
            stalled.insert(peer.clone(), now);
        } else if stalled.get(peer) != Some(&now) {
            stalled.remove(peer);
        }

        if matches!(error, Some(OutboundError::TimedOut | OutboundError::Disconnected)) {
            self.failed_addresses.insert(peer.clone(), voter);
            return;
        }

        self.failed_addresses.remove(peer);
        if let Some(voter) = voter
            && local.raft.role() != Role::Leader
        {
            self.record_contact(outbox, now, voter);
        }
    }

    fn record_contact(&mut self, outbox: &mut Outbox, now: MonoTime, id: NodeId) {
        self.failed_addresses.retain(|_, voter| *voter != Some(id));
        let Some(contact) = self.watched.get_mut(&id) else {
            return;
        };

        if contact.is_lost {
            let silent_for = now.since(contact.last_at);
            outbox.report(QuorumEvent::Peer(NodeEvent::PeerBack { id, silent_for }));
        }
        *contact = Contact { last_at: now, is_lost: false };
    }

    /// Reports the peers that have become silent. It needs no timer: Raft sends or retries a
    /// request at least once in each fetch timeout, in every role.
    pub(super) fn check_peer_contacts(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        now: MonoTime,
        has_live_leader: bool,
    ) {
        self.update_watched_voters(local, now, has_live_leader);
        self.report_lost_voters(local, outbox, now);
    }

    /// Applies the table of the [module](self).
    fn update_watched_voters(
        &mut self,
        local: &LocalReplica,
        now: MonoTime,
        has_live_leader: bool,
    ) {
        let own_id = local.config.raft.local.id;
        let voters = local.raft.voters();
        let leads = local.raft.role() == Role::Leader;
        self.leads_since = leads.then(|| self.leads_since.unwrap_or(now));

        let leader = local.raft.leader().filter(|leader| *leader != own_id);
        if leads || (local.raft.is_voter() && !has_live_leader) {
            self.watched.retain(|id, _| voters.contains_id(*id));
            for id in voters.ids().filter(|id| *id != own_id) {
                self.watch(now, id);
            }
        } else if let Some(leader) = leader {
            if has_live_leader {
                self.watched.retain(|id, _| *id == leader);
            }
            self.watch(now, leader);
        }

        // Nothing is sent to the other addresses now, so their failures would become stale.
        if has_live_leader {
            let watched = &self.watched;
            let is_watched =
                |voter: Option<NodeId>| voter.is_some_and(|id| watched.contains_key(&id));
            self.failed_addresses.retain(|_, voter| is_watched(*voter));
        }
    }

    fn report_lost_voters(&mut self, local: &LocalReplica, outbox: &mut Outbox, now: MonoTime) {
        // Longer than an election and the check-quorum timeout: 5 s with Kafka's defaults.
        let timeout = local.config.raft.fetch_timeout * 5 / 2;

        // Only a leader gets requests without sending any. Another node must have tried the voter,
        // because it may itself be the one that was silent, for example while its disk hung.
        let expects_fetches = self.leads_since.is_some_and(|since| now.since(since) >= timeout);
        let lost: Vec<(NodeId, MonoTime)> = self
            .watched
            .iter()
            .filter(|(_, contact)| !contact.is_lost && now.since(contact.last_at) >= timeout)
            .filter(|(id, _)| expects_fetches || self.has_failed(**id))
            .map(|(id, contact)| (*id, contact.last_at))
            .collect();

        for (id, last_at) in lost {
            self.watched.insert(id, Contact { last_at, is_lost: true });
            outbox.report(QuorumEvent::Peer(NodeEvent::PeerLost {
                id,
                address: local.voter_address(id),
                silent_for: now.since(last_at),
                is_unreachable: self.has_failed(id),
            }));
        }
    }

    /// Warns once if there is no leader for long and addresses do not respond, and again if they
    /// become so many that a recovery may be needed.
    ///
    /// Voters reach each other at the addresses in their logs, and only a leader can change those
    /// addresses. So a quorum whose addresses have all changed stays without a leader, and only an
    /// operator can help.
    pub(super) fn report_missing_leader(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        now: MonoTime,
        hosts: &PeerHosts,
        has_live_leader: bool,
    ) {
        if has_live_leader {
            self.leaderless_since = None;
            self.has_warned_of_no_leader = false;
            self.has_advised_recovery = false;
            return;
        }

        let since = *self.leaderless_since.get_or_insert(now);
        let is_due = now.since(since) >= NO_LEADER_WARNING_DELAY;
        if !is_due || (self.failed_addresses.is_empty() && !local.lacks_voters()) {
            return;
        }

        // A recovery can lose records, so it is not advised while a majority responds. A node with
        // a new disk does not count for the voter with its id. A node that knows no voters cannot
        // tell a lost quorum from a mistake in its own settings.
        let voters = local.raft.voters();
        let has_new_disk = voters.contains_id(local.config.raft.local.id) && !local.raft.is_voter();
        let (stalled, unreachable): (Vec<_>, Vec<_>) = self
            .failed_addresses
            .keys()
            .partition(|address| self.stalled_addresses.contains_key(address));
        let lost = unreachable.iter().filter(|address| !hosts.has_name_server_problem(address));
        let missing = lost.count() + usize::from(has_new_disk);

        // A node with an empty log has no sign that the quorum has ever formed.
        let has_formed = local.raft.log_end().0 > 0 || has_new_disk;
        let may_need_recovery =
            has_formed && !voters.is_empty() && missing * 2 >= voters.ids().count();
        if self.has_advised_recovery || (self.has_warned_of_no_leader && !may_need_recovery) {
            return;
        }
        self.has_warned_of_no_leader = true;
        self.has_advised_recovery = may_need_recovery;

        let list = |addresses: &[&Address]| {
            addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        let mut text = "this node reaches no leader".to_owned();
        if !unreachable.is_empty() {
            text += &format!(", and nothing responds at {}", list(&unreachable));
        }
        for (host, problem) in hosts.problems() {
            if unreachable.iter().any(|address| address.host == *host) {
                text += &format!("; {}", problem.describe(host));
            }
        }
        if !stalled.is_empty() {
            text += &format!(
                "; the nodes at {} run but do not vote, so their disks may hang: see their logs",
                list(&stalled)
            );
        }
        if let Some(own) = local.config.raft.endpoints.first()
            && let Some(voter) = voters.get(local.config.raft.local.id)
            && let Some(listed) = voter.endpoint(&own.name).filter(|listed| listed.port != own.port)
        {
            text += &format!(
                "; this node has the port {}, but the voters (controller.quorum.voters, or the \
                 log) list it with the port {}",
                own.port, listed.port
            );
        }
        if local.lacks_voters() {
            text += &format!("; {}", Readiness::VotersUnknown);
        }
        if !unreachable.is_empty() {
            text +=
                ". First check the addresses and the security protocol in this node's own settings";
        }
        if may_need_recovery {
            text += ". If a majority of the voters is lost or has new addresses, recover the quorum from the \
                     directories that are left: with `quorate recover`, or for a service with \
                     backup_from_directory and restore";
        }
        outbox.warn(text);
    }

    /// Whether the last request to that address has got a response.
    pub(super) fn is_responding(&self, peer: &Address) -> bool {
        !self.failed_addresses.contains_key(peer)
    }
}
