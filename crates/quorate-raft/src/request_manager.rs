//! The pending requests to peers, and the backoff after errors.
//!
//! A peer has at most one pending request for the current role, or one window of fetches. After
//! a change of role, the responses to earlier requests only update the epoch and leader.

use std::collections::BTreeMap;
use std::fmt;

use quorate_types::{MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey};

use crate::{OutboundId, ReadId};

/// A peer that requests can be sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Peer {
    Node(NodeId),
    Bootstrap(usize),
    /// A voter at an address that is being probed. Silence there must not delay other requests.
    NewAddress(NodeId),
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Node(id) => write!(f, "node {id}"),
            Peer::NewAddress(id) => write!(f, "the new address of node {id}"),
            Peer::Bootstrap(index) => write!(f, "the bootstrap server at index {index}"),
        }
    }
}

/// The kind of a request, with the data that its response needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    PreVote,
    Vote,
    /// `read` is the last read that had begun when the request was sent.
    BeginQuorumEpoch {
        read: Option<ReadId>,
    },
    EndQuorumEpoch,
    Fetch {
        offset: Offset,
        sent_at: MonoTime,
    },
    /// See `fetch_window.rs`.
    PipelinedFetch,
    FetchSnapshot {
        id: OffsetAndEpoch,
        position: u64,
    },
    /// A fetch that only asks for the leader.
    LeaderSearch,
    AddVoter,
    RemoveVoter,
    UpdateVoter,
    /// `revision` identifies the probed entry of the voter set.
    IdentityProbe {
        revision: u64,
    },
    /// A probe of the address of this node.
    AddressProbe,
    /// A probe of the new address of a voter, with the number of its check.
    NewAddressProbe {
        voter: NodeId,
        serial: u64,
    },
    ApiVersions {
        voter: ReplicaKey,
    },
}

impl RequestKind {
    /// Whether it is a fetch. Only one fetch or one window is pending at a time, over all peers.
    pub(crate) fn is_fetch(self) -> bool {
        matches!(
            self,
            RequestKind::Fetch { .. }
                | RequestKind::PipelinedFetch
                | RequestKind::FetchSnapshot { .. }
        )
    }
}

/// A pending request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingRequest {
    pub(crate) peer: Peer,
    pub(crate) kind: RequestKind,
    /// Whether the current role has sent the request, and has not abandoned it.
    pub(crate) is_from_current_role: bool,
    /// `None` if the driver reports timeouts.
    expires_at: Option<MonoTime>,
}

/// Whether a request can be sent to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerReadiness {
    Ready,
    InFlight,
    BackingOff { until: MonoTime },
}

/// All pending requests and backoffs.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequestManager {
    last: OutboundId,
    pending: BTreeMap<OutboundId, PendingRequest>,
    backoffs: BTreeMap<Peer, MonoTime>,
}

impl RequestManager {
    /// A manager whose first id follows `last`.
    pub(crate) fn after(last: OutboundId) -> RequestManager {
        RequestManager { last, ..RequestManager::default() }
    }

    pub(crate) fn add_pending_request(
        &mut self,
        peer: Peer,
        kind: RequestKind,
        expires_at: Option<MonoTime>,
    ) -> OutboundId {
        let must_be_alone = kind.is_fetch() && kind != RequestKind::PipelinedFetch;
        assert!(!(must_be_alone && self.is_fetching()), "a second fetch, to {peer}");

        self.last = OutboundId(self.last.0 + 1);
        let id = self.last;
        self.pending
            .insert(id, PendingRequest { peer, kind, is_from_current_role: true, expires_at });
        id
    }

    /// Removes a request. Returns `None` if it is unknown or was removed before.
    pub(crate) fn remove_request(&mut self, call: OutboundId) -> Option<PendingRequest> {
        self.pending.remove(&call)
    }

    /// The request that times out first.
    pub(crate) fn next_expiry(&self) -> Option<(MonoTime, OutboundId)> {
        self.pending.iter().filter_map(|(call, pending)| Some((pending.expires_at?, *call))).min()
    }

    /// Postpones the timeouts of the requests to a peer.
    pub(crate) fn postpone_expiry(&mut self, peer: Peer, until: MonoTime) {
        // An abandoned request must still expire, or a lost request would stay here for ever.
        let current = self.pending.values_mut().filter(|pending| pending.is_from_current_role);
        for pending in current.filter(|pending| pending.peer == peer) {
            pending.expires_at = pending.expires_at.and(Some(until));
        }
    }

    /// Keeps the responses to all pending requests from confirming a read.
    pub(crate) fn forget_reads(&mut self) {
        for pending in self.pending.values_mut() {
            if let RequestKind::BeginQuorumEpoch { read } = &mut pending.kind {
                *read = None;
            }
        }
    }

    /// Sends no requests to a peer until then.
    pub(crate) fn back_off(&mut self, peer: Peer, until: MonoTime) {
        self.backoffs.insert(peer, until);
    }

    /// Allows requests to a peer again.
    pub(crate) fn end_backoff(&mut self, peer: Peer) {
        self.backoffs.remove(&peer);
    }

    /// Marks all pending requests as those of an earlier role, and ends all backoffs. So the new
    /// role does not wait for a fetch that a frozen leader holds until its timeout.
    pub(crate) fn on_role_change(&mut self) {
        for pending in self.pending.values_mut() {
            pending.is_from_current_role = false;
        }
        self.backoffs.clear();
    }

    /// Whether a request can be sent to the peer.
    pub(crate) fn readiness(&self, peer: Peer, now: MonoTime) -> PeerReadiness {
        if self.current_requests().any(|pending| pending.peer == peer) {
            return PeerReadiness::InFlight;
        }
        match self.backoffs.get(&peer) {
            Some(until) if *until > now => PeerReadiness::BackingOff { until: *until },
            _ => PeerReadiness::Ready,
        }
    }

    /// Whether a fetch of records or of a snapshot is pending.
    pub(crate) fn is_fetching(&self) -> bool {
        self.current_requests().any(|pending| pending.kind.is_fetch())
    }

    pub(crate) fn fetch_count(&self) -> usize {
        self.current_requests().filter(|pending| pending.kind.is_fetch()).count()
    }

    /// Whether a fetch that was sent before `call` is still pending.
    pub(crate) fn has_fetch_before(&self, call: OutboundId) -> bool {
        let mut earlier = self.pending.range(..call).map(|(_, pending)| pending);
        earlier.any(|pending| pending.is_from_current_role && pending.kind.is_fetch())
    }

    /// Treats the pending fetches like those of an earlier role.
    pub(crate) fn abandon_fetches(&mut self) {
        for pending in self.pending.values_mut().filter(|pending| pending.kind.is_fetch()) {
            pending.is_from_current_role = false;
        }
    }

    fn current_requests(&self) -> impl Iterator<Item = &PendingRequest> {
        self.pending.values().filter(|pending| pending.is_from_current_role)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_change_makes_peers_ready_and_keeps_pending_requests() {
        let mut calls = RequestManager::default();
        let peer = Peer::Node(NodeId(2));
        let call = calls.add_pending_request(
            peer,
            RequestKind::Fetch { offset: Offset(3), sent_at: MonoTime::ZERO },
            None,
        );
        assert_eq!(calls.readiness(peer, MonoTime(0)), PeerReadiness::InFlight);
        assert!(calls.is_fetching());
        calls.on_role_change();
        assert_eq!(calls.readiness(peer, MonoTime(0)), PeerReadiness::Ready);
        assert!(!calls.is_fetching());
        assert!(!calls.remove_request(call).unwrap().is_from_current_role);
        assert!(calls.remove_request(call).is_none());
        calls.back_off(peer, MonoTime(5));
        let until = MonoTime(5);
        assert_eq!(calls.readiness(peer, MonoTime(4)), PeerReadiness::BackingOff { until });
        assert_eq!(calls.readiness(peer, MonoTime(5)), PeerReadiness::Ready);
    }
}
