//! BeginQuorumEpoch and EndQuorumEpoch: a leader announces the beginning and the end of its epoch.
//!
//! Followers pull, so a new leader has to tell the voters where to fetch (KIP-595). A leader that
//! resigns tells them too, so that they need not wait for the fetch timeout. The resigning leader
//! lists the voters in the order in which they should campaign.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_types::{Endpoint, Epoch, ErrorCode, NodeId, ReplicaKey};

use crate::explain::explain;
use crate::request_manager::{Peer, RequestKind};
use crate::role::RoleState;
use crate::rpc::{
    BeginQuorumEpochRequest, EndQuorumEpochRequest, LeaderAndEpoch, QuorumEpochResponse, Request,
    Response,
};
use crate::{Raft, RequestId};

/// The leader's side.
impl<P> Raft<P> {
    /// Sends BeginQuorumEpoch to the voters that have not fetched for a while, or that a read waits
    /// for. A silent voter may not know this leader. Or the voter is in a larger epoch, which the
    /// leader then learns from the response.
    pub(crate) fn send_begin_quorum_epoch(&mut self) {
        for id in self.other_voters() {
            let RoleState::Leader(leader_state) = &self.role else {
                return;
            };

            let due = leader_state.begin_quorum_epoch_due(id);
            if due > self.now && !leader_state.reads.is_waiting_for(id) {
                self.schedule_tick(due);
                continue;
            }
            let read = leader_state.reads.last_requested();
            if !self.is_peer_ready(Peer::Node(id)) {
                continue;
            }

            let directory = self.voters().get(id).and_then(|voter| voter.directory);
            let begin = self.begin_quorum_epoch_request(ReplicaKey::new(id, directory));
            let kind = RequestKind::BeginQuorumEpoch { read };
            self.send_request(Peer::Node(id), kind, begin);

            let again = self.now + self.config.begin_quorum_epoch_interval();
            if let RoleState::Leader(leader_state) = &mut self.role {
                leader_state.postpone_begin_quorum_epoch(id, again);
            }
            self.schedule_tick(again);
        }
    }

    pub(crate) fn begin_quorum_epoch_request(&self, voter: ReplicaKey) -> Request {
        Request::BeginQuorumEpoch(BeginQuorumEpochRequest {
            voter: Some(voter),
            leader: self.config.local.id,
            epoch: self.election.epoch,
            endpoints: self.advertised_endpoints(),
        })
    }

    /// The other voters, ordered by the ends of their logs. The longest log comes first, because no
    /// other follower denies its vote to it.
    pub(crate) fn preferred_successors(&self) -> Vec<ReplicaKey> {
        let RoleState::Leader(leader_state) = &self.role else {
            return Vec::new();
        };

        let others = self.other_voters();
        let mut successors: Vec<ReplicaKey> =
            self.voters().replica_keys().filter(|key| others.contains(&key.id)).collect();
        successors.sort_by_key(|key| Reverse(leader_state.progress_of(*key).end));
        successors
    }

    /// Sends EndQuorumEpoch to each voter that has not acknowledged it yet.
    pub(crate) fn send_end_quorum_epoch(&mut self) {
        for id in self.other_voters() {
            let RoleState::Resigned(resigned) = &self.role else {
                return;
            };
            if resigned.acknowledged.contains(&id) {
                continue;
            }

            let end = EndQuorumEpochRequest {
                leader: self.config.local.id,
                epoch: self.election.epoch,
                successors: resigned.successors.clone(),
                endpoints: self.advertised_endpoints(),
            };
            let peer = Peer::Node(id);
            if self.is_peer_ready(peer) {
                self.send_request(peer, RequestKind::EndQuorumEpoch, Request::EndQuorumEpoch(end));
            }
        }
    }

    pub(crate) fn on_end_quorum_epoch_response(&mut self, peer: Peer) {
        if let (Peer::Node(id), RoleState::Resigned(resigned)) = (peer, &mut self.role) {
            resigned.acknowledged.insert(id);
        }
    }
}

/// The voters' side.
impl<P> Raft<P> {
    /// A leader announces itself.
    pub(crate) fn on_begin_quorum_epoch(
        &mut self,
        from: RequestId,
        begin: BeginQuorumEpochRequest,
    ) {
        let BeginQuorumEpochRequest { voter, leader, epoch, endpoints } = begin;
        let followed = self.follow_announced_leader("BeginQuorumEpoch", leader, epoch, endpoints);

        // The addressee is checked last, as in Kafka. A node with a new disk thus finds the leader,
        // but its response does not count as that of the voter with the old disk.
        let error = match (followed, voter) {
            (Err(error), _) => error,
            (Ok(()), Some(voter)) if !voter.matches(self.config.local) => {
                explain!(self, "refused BeginQuorumEpoch: it is for the replica {voter}");
                ErrorCode::InvalidVoterKey
            }
            (Ok(()), _) => {
                self.on_leader_announced();
                ErrorCode::None
            }
        };

        let leadership = self.leadership();
        self.respond(from, Response::BeginQuorumEpoch(QuorumEpochResponse { error, leadership }));
    }

    /// A leader resigns. This node may not have heard of its epoch yet, so the node first becomes a
    /// follower of that leader.
    pub(crate) fn on_end_quorum_epoch(&mut self, from: RequestId, end: EndQuorumEpochRequest) {
        let EndQuorumEpochRequest { leader, epoch, successors, endpoints } = end;
        let error = match self.follow_announced_leader("EndQuorumEpoch", leader, epoch, endpoints) {
            Err(error) => error,
            Ok(()) => {
                self.on_leader_resigned();
                self.schedule_campaign(&successors);
                ErrorCode::None
            }
        };

        let leadership = self.leadership();
        self.respond(from, Response::EndQuorumEpoch(QuorumEpochResponse { error, leadership }));
    }

    /// Follows the leader that a request names, unless the epoch is known to have another leader.
    ///
    /// The lease does not apply to a larger epoch here. A vote request shows only that a node wants
    /// to lead; this request says that a majority has elected it.
    fn follow_announced_leader(
        &mut self,
        request: &str,
        leader: NodeId,
        epoch: Epoch,
        endpoints: Vec<Endpoint>,
    ) -> Result<(), ErrorCode> {
        // The response has the current epoch, which makes the deposed leader step down (Raft, 5.1).
        if epoch < self.election.epoch {
            explain!(self, "refused {request} of node {leader}: its epoch {epoch} is over");
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if leader < NodeId(0) {
            explain!(self, "refused {request}: the id {leader} of its leader is negative");
            return Err(ErrorCode::InvalidRequest);
        }

        // No request can make this node the leader. Only votes can.
        if leader != self.config.local.id {
            let announced = LeaderAndEpoch { epoch, leader: Some(leader), endpoints };
            self.update_leadership(&announced, request);
        }

        // The error is not INVALID_REQUEST, because a Kafka node that gets it ends its process.
        if self.election.epoch != epoch || self.election.leader != Some(leader) {
            explain!(
                self,
                "refused {request}: node {leader} is not accepted to lead epoch {epoch}"
            );
            return Err(ErrorCode::UnknownServerError);
        }
        Ok(())
    }

    /// The leader has resigned. It never leads this epoch again, so the epoch is over.
    pub(crate) fn on_leader_resigned(&mut self) {
        if !matches!(self.role, RoleState::Follower(_)) {
            return;
        }

        if !self.is_leader_gone() {
            explain!(self, "the leader reports that it no longer leads");
        }
        self.gone_leader_epoch = Some(self.election.epoch);
        self.end_leader_lease();
    }

    /// Sets the fetch timeout so that the voters campaign one after the other, in the order of the
    /// successors, and do not split the vote.
    fn schedule_campaign(&mut self, successors: &[ReplicaKey]) {
        if !matches!(self.role, RoleState::Follower(_)) {
            return;
        }

        let position = successors.iter().position(|key| key.matches(self.config.local));
        let delay = campaign_delay(position, successors.len(), self.config.max_election_backoff);
        explain!(self, "waiting {delay:?} to campaign, by the leader's order of successors");
        self.timer.schedule_campaign(self.now + delay);
    }
}

/// The delay before the successor at a position campaigns: none for the first or if the list is
/// empty, then doubling up to `max`. Voters that are not listed wait for `max`.
fn campaign_delay(position: Option<usize>, listed: usize, max: Duration) -> Duration {
    if listed == 0 {
        return Duration::ZERO;
    }

    match position {
        Some(0) => Duration::ZERO,
        Some(position) => {
            // The list comes from a peer and can have any length.
            let halvings = u32::try_from(listed - position).unwrap_or(u32::MAX);
            max.checked_div(2u32.saturating_pow(halvings)).unwrap_or_default()
        }
        None => max,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_campaign_delay_doubles_from_successor_to_successor() {
        let max = Duration::from_millis(1000);
        let ms = |position, listed| campaign_delay(position, listed, max).as_millis();
        assert_eq!(ms(None, 0), 0, "a leader that restarted lists nobody");
        assert_eq!(ms(Some(0), 3), 0);
        assert_eq!((ms(Some(1), 3), ms(Some(2), 3)), (250, 500));
        assert_eq!(ms(Some(1), 2), 500);
        assert_eq!(ms(None, 3), 1000);
        assert_eq!(ms(Some(1), 200), 0, "far from the end of a long list");
    }
}
